//! The rows of `pg_depend`, from which `pg_dump` derives the order in which objects are created,
//! refreshed and dropped, and those of `pg_shdepend`.

use std::collections::BTreeSet;

use basalt_base::{NamespaceId, TableId, UserId};
use basalt_catalog::access::AclObject;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::{
    PG_AUTHID, PG_CLASS, PG_EVENT_TRIGGER, PG_EXTENSION, PG_NAMESPACE, bound_objects,
    check_condition, generation_expr, literal_objects,
};
use basalt_catalog::index_deparse::{generation_inputs, plain_column};
use basalt_catalog::replication::PublicationDef;
use basalt_catalog::roles::{ADMIN, PUBLIC};
use basalt_catalog::stored_tree::column_names;
use basalt_expr::Expr;
use basalt_fiber::preemption::charge;
use basalt_types::composite::ROW_ARRAY_OID_OFFSET;
use basalt_types::extension::Extension;
use basalt_types::function_def::{FunctionBody, FunctionDef};
use basalt_types::schema::{CheckDef, ColumnDef, ColumnIndex, TableDef, ViewDef};
use basalt_types::stored_tree::{Dependency, StoredTree};
use basalt_types::user_type::{TypeDef, TypeKind};
use basalt_types::{Datum, SqlType};

use super::acl::default_acls;
use super::constraints::check_columns;
use super::operator_classes::operator_class;
use super::publications::publications;
use super::relations::{default_oid, rule_oid};
use super::types_and_functions::{PLPGSQL, PLPGSQL_HANDLERS, all_parameters, result_oid};
use super::{IndexInfo, schema_oid, visible_indexes};
use crate::virtual_table::{VirtualTableContext, letter, user_relations};

pub(super) const PG_DEFAULT_ACL: u32 = 826;
const PG_DATABASE: u32 = 1262;
const PG_LANGUAGE: u32 = 2612;
const PG_OPCLASS: u32 = 2616;
const PG_OPERATOR: u32 = 2617;
const PG_CAST: u32 = 2605;
const PG_TS_CONFIG: u32 = 3602;
pub(super) const PG_PUBLICATION: u32 = 6104;
pub(super) const PG_PUBLICATION_REL: u32 = 6106;
pub(super) const PG_PUBLICATION_NAMESPACE: u32 = 6237;
pub(super) const PG_TYPE: u32 = 1247;
pub(super) const PG_PROC: u32 = 1255;
pub(super) const PG_COLLATION: u32 = 3456;
pub(super) const PG_ATTRDEF: u32 = 2604;
pub(super) const PG_CONSTRAINT: u32 = 2606;
pub(super) const PG_REWRITE: u32 = 2618;
pub(super) const PG_TRIGGER: u32 = 2620;
pub(super) const PG_POLICY: u32 = 3256;

/// The evaluation steps for finding one dependency.
const EDGE_STEPS: usize = 20;

/// An object, as `pg_depend` identifies it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    /// The OID of the system catalog that lists the object.
    pub class: u32,
    pub oid: u32,
    /// The one-based column number, or 0 for the whole object.
    pub column: i32,
}

impl Address {
    pub fn new(class: u32, oid: u32) -> Address {
        Address { class, oid, column: 0 }
    }

    pub fn column(table: &TableDef, position: u16) -> Address {
        Address { class: PG_CLASS, oid: table.id.0, column: table.attnum(position).into() }
    }

    fn of_function(def: &FunctionDef) -> Address {
        let class = match def.alias {
            Some(_) if def.is_cast() => PG_CAST,
            Some(_) if def.is_search_configuration() => PG_TS_CONFIG,
            Some(_) => PG_OPERATOR,
            None => PG_PROC,
        };
        Address::new(class, def.oid)
    }

    pub fn of_type(def: &TypeDef) -> Address {
        Address::new(if def.collation().is_some() { PG_COLLATION } else { PG_TYPE }, def.oid())
    }

    /// Returns the values of `classid`, `objid` and `objsubid`.
    pub fn columns(self) -> [Datum; 3] {
        [Datum::Oid(self.class), Datum::Oid(self.oid), Datum::Int4(self.column)]
    }
}

/// Returns the rows of `pg_depend`.
pub(super) fn dependencies(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let catalog = &view.ring.catalog;
    let mut all = Dependencies::new(catalog);
    user_relations(view).for_each(|relation| all.add_relation(relation));
    catalog.types.with_collations().for_each(|def| all.add_type(def));
    catalog.functions.iter().for_each(|function| all.add_function(function));
    publications(view).for_each(|publication| all.add_publication(publication));
    for def in &catalog.event_triggers {
        all.add(Address::new(PG_EVENT_TRIGGER, def.oid), Address::new(PG_PROC, def.function), 'n');
    }
    for (oid, scope, _) in default_acls(catalog) {
        if let Some(schema) = scope.schema {
            all.add(Address::new(PG_DEFAULT_ACL, oid), Address::new(PG_NAMESPACE, schema.0), 'a');
        }
    }
    for (class, oid) in super::extensions::members() {
        if let Some(def) = catalog.extension_of(oid) {
            all.add(Address::new(class, oid), Address::new(PG_EXTENSION, def.oid), 'e');
        }
    }
    if let Some(def) = catalog.extension(Extension::PgCron) {
        let schema = catalog.namespaces.get(basalt_types::extension::cron::SCHEMA);
        let members = (catalog.cron_relations().map(|table| Address::new(PG_CLASS, table.id.0)))
            .chain(catalog.cron_functions().map(|function| Address::new(PG_PROC, function.oid)))
            .chain(schema.map(|schema| Address::new(PG_NAMESPACE, schema.id.0)));
        for member in members {
            all.add(member, Address::new(PG_EXTENSION, def.oid), 'e');
        }
    }
    let plpgsql = Address::new(PG_EXTENSION, basalt_catalog::ddl::PLPGSQL.2);
    all.add(Address::new(PG_LANGUAGE, PLPGSQL), plpgsql, 'e');
    for handler in PLPGSQL_HANDLERS {
        all.add(Address::new(PG_PROC, handler), plpgsql, 'e');
    }
    let row = |Edge { dependent, referenced, kind }: Edge| {
        [&dependent.columns()[..], &referenced.columns(), &[letter(kind)]].concat()
    };
    all.edges.into_iter().map(row).collect()
}

/// Returns the rows of `pg_shdepend` for the databases, and for the objects of the current one.
pub(super) fn shared_dependencies(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let (catalog, mut rows) = (&view.ring.catalog, Vec::new());
    let mut add = |at: Address, role: UserId, kind: char| {
        // Built-in roles cannot be dropped, so nothing is recorded for them.
        if ![ADMIN, PUBLIC].contains(&role) && !catalog.users.name(role).starts_with("pg_") {
            let database = if at.class == PG_DATABASE { 0 } else { catalog.database_id().0 };
            let (object, role) = (at.columns(), [PG_AUTHID, role.0].map(Datum::Oid));
            rows.push([&[Datum::Oid(database)][..], &object, &role, &[letter(kind)]].concat());
        }
    };
    let mut objects: Vec<(Address, UserId, AclObject)> = Vec::new();
    for def in catalog.databases.iter() {
        objects.push((Address::new(PG_DATABASE, def.id.0), def.owner, AclObject::Database(def.id)));
    }
    for def in catalog.namespaces.iter() {
        objects.push((Address::new(PG_NAMESPACE, def.id.0), def.owner, AclObject::Schema(def.id)));
    }
    for def in catalog.types.with_collations() {
        objects.push((Address::of_type(def), def.owner, AclObject::Type(def.oid())));
    }
    for def in catalog.functions.iter().filter(|def| !def.is_cast()) {
        objects.push((Address::of_function(def), def.owner, AclObject::Function(def.oid)));
    }
    for (oid, scope, _) in default_acls(catalog) {
        objects.push((Address::new(PG_DEFAULT_ACL, oid), scope.creator, AclObject::Default(scope)));
    }
    for table in user_relations(view) {
        let own = Address::new(PG_CLASS, table.id.0);
        objects.push((own, table.owner, AclObject::Relation(table.id)));
        let column = |id: u32| {
            (Address { column: id as i32, ..own }, table.owner, AclObject::Column(table.id, id))
        };
        objects.extend(table.column_ids().map(column));
        for policy in &table.security.policies {
            policy
                .roles
                .iter()
                .for_each(|role| add(Address::new(PG_POLICY, policy.oid), *role, 'r'));
        }
    }
    publications(view).for_each(|def| add(Address::new(PG_PUBLICATION, def.oid), def.owner, 'o'));
    for def in &catalog.event_triggers {
        add(Address::new(PG_EVENT_TRIGGER, def.oid), def.owner, 'o');
    }
    for (at, owner, object) in objects {
        if at.column == 0 {
            add(at, owner, 'o');
        }
        let items = catalog.acls_of(object).stored(object).into_iter().flat_map(|acl| &acl.items);
        let roles: BTreeSet<UserId> = items.flat_map(|item| [item.grantee, item.grantor]).collect();
        roles.into_iter().filter(|role| *role != owner).for_each(|role| add(at, role, 'a'));
    }
    rows
}

/// A row of `pg_depend`.
#[derive(Clone, Copy)]
pub(super) struct Edge {
    pub dependent: Address,
    pub referenced: Address,
    /// The value of `deptype`.
    pub kind: char,
}

/// The dependencies of some of the objects in a catalog.
pub(super) struct Dependencies<'a> {
    catalog: &'a Catalog,
    pub edges: Vec<Edge>,
}

impl<'a> Dependencies<'a> {
    pub fn new(catalog: &'a Catalog) -> Dependencies<'a> {
        Dependencies { catalog, edges: Vec::new() }
    }

    fn add(&mut self, dependent: Address, referenced: Address, kind: char) {
        charge(EDGE_STEPS);
        self.edges.push(Edge { dependent, referenced, kind });
    }

    /// Adds a normal dependency on each of the user-defined objects `oids`.
    fn add_normal(&mut self, dependent: Address, oids: impl IntoIterator<Item = u32>) {
        let catalog = self.catalog;
        for oid in oids.into_iter().collect::<BTreeSet<u32>>() {
            let referenced = match catalog.types.by_oid(oid) {
                _ if catalog.by_id(TableId(oid)).is_some() => Address::new(PG_CLASS, oid),
                _ if catalog
                    .functions
                    .by_oid(oid)
                    .is_some_and(|def| def.is_search_configuration()) =>
                {
                    Address::new(PG_TS_CONFIG, oid)
                }
                _ if catalog.functions.by_oid(oid).is_some() => Address::new(PG_PROC, oid),
                Some(def) => Address::of_type(def),
                None if catalog.namespaces.by_id(NamespaceId(oid)).is_some() => {
                    Address::new(PG_NAMESPACE, oid)
                }
                None => continue,
            };
            self.add(dependent, referenced, 'n');
        }
    }

    /// Adds a normal dependency on each of the objects `oids` in the catalog `class` that is
    /// user-defined or belongs to an extension.
    fn add_unless_built_in(
        &mut self,
        dependent: Address,
        class: u32,
        oids: impl IntoIterator<Item = u32>,
    ) {
        for oid in oids.into_iter().collect::<BTreeSet<u32>>() {
            if oid >= TableId::FIRST_USER.0 || Extension::of_oid(oid).is_some() {
                self.add(dependent, Address::new(class, oid), 'n');
            }
        }
    }

    /// Adds the dependencies of a column, field or domain on its type `ty` and its collation. The
    /// type is the base type of `domain` if there is one.
    fn add_value_type(&mut self, dependent: Address, ty: SqlType, domain: Option<u32>) {
        self.add_unless_built_in(dependent, PG_TYPE, [domain.unwrap_or(ty.info().oid)]);
        self.add_unless_built_in(dependent, PG_COLLATION, [ty.collation_oid()]);
    }

    /// Adds a dependency of the `kind` on each of the `columns` of `table`.
    fn add_columns(
        &mut self,
        dependent: Address,
        table: &TableDef,
        columns: impl IntoIterator<Item = ColumnIndex>,
        kind: char,
    ) {
        for column in columns.into_iter().collect::<BTreeSet<_>>() {
            self.add(dependent, Address::column(table, column), kind);
        }
    }

    /// Adds the dependencies of a stored text on the `columns` that it reads, and on those of its
    /// `sources` that have none of them.
    fn add_reads(&mut self, dependent: Address, tree: &StoredTree) {
        let is_whole = |id: &TableId| tree.columns().all(|(relation, _)| relation != *id);
        self.add_normal(dependent, tree.objects().filter(is_whole).map(|id| id.0));
        for (table, at) in read_columns(self.catalog, tree) {
            self.add(dependent, Address::column(table, at), 'n');
        }
        self.add_keys(dependent, tree);
    }

    /// Adds the constraints that `tree` needs for `GROUP BY` or for `ON CONFLICT ON CONSTRAINT`.
    fn add_keys(&mut self, dependent: Address, tree: &StoredTree) {
        for dependency in &tree.dependencies {
            let key = match dependency {
                Dependency::PrimaryKey(id) => self.catalog.by_id(*id).map(|of| of.primary_key_id),
                Dependency::Constraint { id, .. } => Some(*id),
                _ => None,
            };
            key.into_iter()
                .for_each(|key| self.add(dependent, Address::new(PG_CONSTRAINT, key.0), 'n'));
        }
    }

    fn add_schema(&mut self, dependent: Address, schema: &str) {
        self.add(dependent, Address::new(PG_NAMESPACE, schema_oid(self.catalog, schema)), 'n');
    }

    /// Adds the dependencies of an index, constraint or trigger of `table` that is a copy of its
    /// parent table's, if it is one.
    fn add_partition_copy(&mut self, copy: Address, table: &TableDef) {
        if let Some(source) = table.partitioning.source_of(copy.oid) {
            self.add(copy, Address::new(copy.class, source), 'P');
            self.add(copy, Address::new(PG_CLASS, table.id.0), 'S');
        }
    }

    pub fn add_relation(&mut self, relation: &TableDef) {
        let own = Address::new(PG_CLASS, relation.id.0);
        self.add_schema(own, &relation.schema);
        if let Some(sequence) = relation.sequence() {
            if let Some(owner) = sequence.owner
                && let Some(table) = self.catalog.by_id(owner.table)
            {
                self.add_columns(
                    own,
                    table,
                    [owner.column],
                    if owner.identity { 'i' } else { 'a' },
                );
            }
            return;
        }
        let row_type = Address::new(PG_TYPE, relation.id.0);
        self.add(row_type, own, 'i');
        self.add(Address::new(PG_TYPE, relation.id.0 + ROW_ARRAY_OID_OFFSET), row_type, 'i');
        if let Some(parent) = relation.partitioning.parent() {
            self.add(own, Address::new(PG_CLASS, parent.0), 'a');
        }
        for key in relation.partition_columns() {
            let columns = source_columns(relation, *key).into_iter();
            columns.for_each(|column| self.add(Address::column(relation, column), own, 'i'));
        }
        if let Some(query) = relation.query() {
            self.add_rule(relation, query);
        }
        visible_indexes(relation).iter().for_each(|index| self.add_index(relation, index));
        self.add_constraints(relation);
        for trigger in &relation.constraints.triggers {
            let at = Address::new(PG_TRIGGER, trigger.oid);
            self.add(at, own, 'a');
            self.add_normal(at, [trigger.function]);
            self.add_columns(
                at,
                relation,
                trigger.columns.iter().filter_map(|of| relation.column(of)),
                'n',
            );
            if let Some(when) = &trigger.condition {
                let read = column_names(&when.tree, self.catalog).into_iter();
                self.add_columns(at, relation, read.filter_map(|name| relation.column(name)), 'n');
                let ancestors = &relation.partitioning.ancestors;
                let is_other = |id: &TableId| *id != relation.id && !ancestors.contains(id);
                self.add_normal(at, when.tree.objects().filter(is_other).map(|id| id.0));
            }
            self.add_partition_copy(at, relation);
            if trigger.constraint.is_some() {
                self.add(Address::new(PG_CONSTRAINT, trigger.oid), own, 'a');
                self.add(Address::new(PG_CONSTRAINT, trigger.oid), at, 'i');
            }
        }
        for policy in &relation.security.policies {
            self.add(Address::new(PG_POLICY, policy.oid), own, 'a');
            for condition in policy.conditions() {
                self.add_reads(Address::new(PG_POLICY, policy.oid), &condition.tree);
            }
        }
        for (position, _) in (0..).zip(&relation.columns).filter(|(_, column)| !column.hidden) {
            self.add_column(relation, position);
        }
    }

    fn add_column(&mut self, table: &TableDef, position: ColumnIndex) {
        let (column, own) =
            (&table.columns[usize::from(position)], Address::column(table, position));
        self.add_value_type(own, column.ty, column.domain.as_ref().map(|domain| domain.type_oid()));
        let default = Address::new(PG_ATTRDEF, default_oid(table, position.into()));
        if column.generated.is_some() {
            self.add(default, own, 'i');
            self.add_columns(default, table, generation_inputs(table, position), 'n');
            self.add_normal(default, generation_objects(column));
        } else if let (Some(tree), None) = (&column.default, column.identity) {
            self.add(default, own, 'a');
            self.add_normal(default, referenced(tree).chain(column.calls.iter().copied()));
        }
    }

    fn add_index(&mut self, table: &TableDef, index: &IndexInfo<'_>) {
        let own = Address::new(PG_CLASS, index.oid);
        let keys = index.columns.iter().map(|key| key.column);
        let listed: Vec<ColumnIndex> = keys.clone().chain(index.include.iter().copied()).collect();
        let plain = || listed.iter().filter_map(|column| plain_column(table, *column));
        let mut computed = Vec::from_iter(listed.iter().copied().chain(index.predicate));
        computed.retain(|column| plain_column(table, *column).is_none());
        let holder = if index.is_constraint { Address::new(PG_CONSTRAINT, index.oid) } else { own };
        self.add_columns(holder, table, plain(), 'a');
        if plain().next().is_none() {
            self.add(holder, Address::new(PG_CLASS, table.id.0), 'a');
        }
        // A foreign key depends on the referenced index, which in turn depends on its constraint,
        // so that a parallel restore creates them in order.
        if index.is_constraint {
            self.add(own, holder, 'i');
            self.add_partition_copy(holder, table);
        }
        self.add_partition_copy(own, table);
        self.add_columns(
            own,
            table,
            computed.iter().flat_map(|of| generation_inputs(table, *of)),
            'a',
        );
        let definition = |column: ColumnIndex| &table.columns[usize::from(column)];
        self.add_normal(own, computed.iter().flat_map(|of| generation_objects(definition(*of))));
        let types = keys.map(|column| definition(column).ty);
        let classes = types.clone().enumerate().map(|(at, ty)| operator_class(ty, index, at));
        self.add_unless_built_in(own, PG_OPCLASS, classes);
        self.add_unless_built_in(own, PG_COLLATION, types.map(SqlType::collation_oid));
    }

    /// Adds the dependencies of the foreign keys and `CHECK` constraints of `table`.
    fn add_constraints(&mut self, table: &TableDef) {
        for key in &table.constraints.foreign_keys {
            let own = Address::new(PG_CONSTRAINT, key.id.0);
            self.add_columns(own, table, key.columns.iter().copied(), 'a');
            self.add(own, Address::new(PG_CLASS, key.index.0), 'n');
            if let Some(parent) = self.catalog.by_id(key.references) {
                self.add_columns(own, parent, key.referenced.iter().copied(), 'n');
            }
            self.add_partition_copy(own, table);
        }
        for check in &table.constraints.checks {
            let (own, columns) = (Address::new(PG_CONSTRAINT, check.id.0), check_columns(check));
            if columns.is_empty() {
                self.add(own, Address::new(PG_CLASS, table.id.0), 'a');
            }
            for kind in ['a', 'n'] {
                self.add_columns(own, table, columns.iter().map(|at| *at as ColumnIndex), kind);
            }
        }
        self.add_checks(&table.constraints.checks);
    }

    pub fn add_publication(&mut self, publication: &PublicationDef) {
        let whole = Address::new(PG_PUBLICATION, publication.oid);
        for (id, published) in &publication.tables {
            let (own, table) =
                (Address::new(PG_PUBLICATION_REL, published.oid), Address::new(PG_CLASS, id.0));
            self.add(own, whole, 'a');
            self.add(own, table, 'a');
            let filter = published.filter.clone().and_then(|bytes| Expr::from_bytes(bytes).ok());
            let tested =
                BTreeSet::from_iter(filter.iter().flat_map(Expr::columns).map(|id| id as u32));
            for column in published.columns.iter().flatten().chain(&tested) {
                self.add(own, Address { column: *column as i32, ..table }, 'n');
            }
        }
        for (schema, oid) in &publication.schemas {
            self.add(Address::new(PG_PUBLICATION_NAMESPACE, *oid), whole, 'a');
            self.add(
                Address::new(PG_PUBLICATION_NAMESPACE, *oid),
                Address::new(PG_NAMESPACE, schema.0),
                'a',
            );
        }
    }

    fn add_rule(&mut self, view: &TableDef, query: &ViewDef) {
        let rule = Address::new(PG_REWRITE, rule_oid(view));
        self.add(rule, Address::new(PG_CLASS, view.id.0), 'i');
        self.add(rule, Address::new(PG_CLASS, view.id.0), 'n');
        self.add_reads(rule, &query.query);
    }

    fn add_checks(&mut self, checks: &[CheckDef]) {
        for check in checks {
            let types = check_condition(check).into_iter().flat_map(|expr| constant_types(&expr));
            let used = check.calls.iter().copied().chain(literal_objects(check)).chain(types);
            self.add_normal(Address::new(PG_CONSTRAINT, check.id.0), used);
        }
    }

    pub fn add_type(&mut self, def: &TypeDef) {
        let own = Address::of_type(def);
        self.add_schema(own, &def.schema);
        if def.collation().is_none() {
            self.add(Address::new(PG_TYPE, def.array_oid()), own, 'i');
        }
        if let Some(domain) = def.domain() {
            self.add_normal(own, domain.default.iter().flat_map(referenced));
            match domain.base {
                Some(base) => self.add(own, Address::new(PG_TYPE, base.oid), 'n'),
                None => self.add_value_type(own, domain.ty, None),
            }
            for check in domain.own_checks() {
                self.add(Address::new(PG_CONSTRAINT, check.id.0), own, 'a');
            }
            self.add_checks(domain.own_checks());
        }
        if let TypeDef { kind: TypeKind::Composite(def), field_domains, .. } = def {
            let relation = Address::new(PG_CLASS, def.relation_oid);
            self.add(relation, own, 'i');
            for (id, field) in def.field_ids.iter().zip(def.fields.iter()) {
                self.add_value_type(
                    Address { column: *id as i32, ..relation },
                    field.ty,
                    field_domains.get(id).copied(),
                );
            }
        }
    }

    pub fn add_function(&mut self, function: &FunctionDef) {
        let own = Address::of_function(function);
        if !function.is_cast() {
            self.add_schema(own, &function.schema);
        }
        if function.body == FunctionBody::Plpgsql {
            self.add(own, Address::new(PG_LANGUAGE, PLPGSQL), 'n');
        }
        let parameters = all_parameters(function).into_iter().map(|parameter| parameter.type_oid);
        let state = function.aggregate.as_ref().map(|aggregate| aggregate.state.info().oid);
        self.add_unless_built_in(
            own,
            PG_TYPE,
            parameters.chain([result_oid(function)]).chain(state),
        );
        let is_declared = |oid: &u32| function.domains().any(|domain| domain.oid == *oid);
        self.add_normal(own, bound_objects(function).filter(|oid| !is_declared(oid)));
        function.tree.iter().for_each(|tree| self.add_keys(own, tree));
    }
}

/// Returns the user-defined relation and the position of each column that `tree` needs.
pub(super) fn read_columns<'a>(
    catalog: &'a Catalog,
    tree: &StoredTree,
) -> impl Iterator<Item = (&'a TableDef, ColumnIndex)> {
    tree.columns().filter_map(|(relation, id)| {
        let table = catalog.by_id(relation)?;
        Some((&**table, table.position_of_attnum(id as i32)? as ColumnIndex))
    })
}

/// Returns the visible columns that the key `column` of `table` is, or is computed from.
fn source_columns(table: &TableDef, column: ColumnIndex) -> Vec<ColumnIndex> {
    plain_column(table, column).map_or_else(|| generation_inputs(table, column), |own| vec![own])
}

/// Returns the OIDs of the functions that the expression of the generated `column` calls, and of
/// the types of its constants.
fn generation_objects(column: &ColumnDef) -> Vec<u32> {
    let expr = generation_expr(column).ok().flatten();
    column.calls.iter().copied().chain(expr.iter().flat_map(constant_types)).collect()
}

/// Returns the OIDs of the types of the constants in `expr`. An array counts as its elements,
/// because `IN` and `ARRAY[]` over constants can be stored as one constant.
fn constant_types(expr: &Expr) -> Vec<u32> {
    let mut oids = Vec::new();
    expr.walk(&mut |node| {
        if let Expr::Constant { ty, .. } = node {
            oids.push(ty.element().unwrap_or(*ty).info().oid);
        }
    });
    oids
}

/// Returns the OIDs of the objects that `tree` needs.
fn referenced(tree: &StoredTree) -> impl Iterator<Item = u32> {
    tree.objects().map(|id| id.0)
}
