//! The rows of `pg_depend`, from which `pg_dump` derives the order in which objects are created,
//! refreshed and dropped.

use std::collections::BTreeSet;

use basalt_base::TableId;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::sequences::referenced_sequences;
use basalt_catalog::ddl::{PG_CLASS, PG_EXTENSION, PG_NAMESPACE, bound_objects, literal_objects};
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::{CheckDef, TableDef, ViewDef};
use basalt_types::user_type::{DomainDef, TypeKind};
use basalt_types::{Datum, SqlType, stored_name};

use super::relations::{default_oid, rule_oid};
use super::{schema_oid, visible_indexes};
use crate::virtual_table::{VirtualTableContext, letter, user_relations};

const PG_TYPE: u32 = 1247;
const PG_PROC: u32 = 1255;
const PG_COLLATION: u32 = 3456;
const PG_ATTRDEF: u32 = 2604;
const PG_CONSTRAINT: u32 = 2606;
const PG_REWRITE: u32 = 2618;
const PG_TRIGGER: u32 = 2620;
const PG_POLICY: u32 = 3256;

/// An object, as `pg_depend` identifies it.
#[derive(Clone, Copy)]
struct Address {
    /// The OID of the system catalog that lists the object.
    class: u32,
    oid: u32,
    /// The one-based column number, or 0 for the whole object.
    column: i32,
}

impl Address {
    fn new(class: u32, oid: u32) -> Address {
        Address { class, oid, column: 0 }
    }

    fn column(table: &TableDef, position: u16) -> Address {
        Address { class: PG_CLASS, oid: table.id.0, column: table.attnum(position).into() }
    }
}

/// Returns the rows of `pg_depend`.
pub(super) fn dependencies(view: &VirtualTableContext<'_>) -> Vec<Vec<Datum>> {
    let catalog = &view.ring.catalog;
    let mut all = Dependencies { catalog, rows: Vec::new() };
    for relation in user_relations(view) {
        all.add_relation(relation);
    }
    for domain in catalog.types.iter().filter_map(|def| def.domain()) {
        all.add_domain(domain);
    }
    for def in catalog.types.iter() {
        if let TypeKind::Composite(def) = &def.kind {
            let used = def.fields.iter().filter_map(|field| field.ty.definition_oid());
            all.add_normal(Address::new(PG_TYPE, def.oid), used);
        }
    }
    for function in catalog.functions.iter() {
        all.add_function(function);
    }
    for (class, oid) in super::extensions::members() {
        if let Some(def) = catalog.extension_of(oid) {
            all.add(Address::new(class, oid), Address::new(PG_EXTENSION, def.oid), 'e');
        }
    }
    all.rows
}

struct Dependencies<'a> {
    catalog: &'a Catalog,
    rows: Vec<Vec<Datum>>,
}

impl Dependencies<'_> {
    /// Adds a row. `kind` is its `deptype`.
    fn add(&mut self, dependent: Address, referenced: Address, kind: char) {
        let columns =
            |at: Address| [Datum::Oid(at.class), Datum::Oid(at.oid), Datum::Int4(at.column)];
        let addresses = [dependent, referenced].into_iter().flat_map(columns);
        self.rows.push(addresses.chain([letter(kind)]).collect());
    }

    /// Adds a normal dependency on each of the user-defined relations, types and functions `oids`.
    fn add_normal(&mut self, dependent: Address, oids: impl IntoIterator<Item = u32>) {
        let catalog = self.catalog;
        for oid in oids.into_iter().collect::<BTreeSet<u32>>() {
            let class = match oid {
                _ if catalog.by_id(TableId(oid)).is_some() => PG_CLASS,
                _ if catalog.functions.by_oid(oid).is_some() => PG_PROC,
                _ if catalog.types.by_oid(oid).is_some_and(|def| def.collation().is_some()) => {
                    PG_COLLATION
                }
                _ if catalog.types.by_oid(oid).is_some() => PG_TYPE,
                _ => continue,
            };
            self.add(dependent, Address::new(class, oid), 'n');
        }
    }

    fn add_relation(&mut self, relation: &TableDef) {
        let own = Address::new(PG_CLASS, relation.id.0);
        if let Some(owner) = relation.sequence().and_then(|sequence| sequence.owner)
            && let Some(table) = self.catalog.by_id(owner.table)
        {
            let column = Address::column(table, owner.column);
            self.add(own, column, if owner.identity { 'i' } else { 'a' });
        }
        if let Some(query) = relation.query() {
            // `pg_dump` finds the materialized views to refresh in order by their own rows.
            let schema = Address::new(PG_NAMESPACE, schema_oid(self.catalog, &relation.schema));
            self.add(own, schema, 'n');
            self.add_rule(relation, query);
        }
        // A foreign key depends on the referenced index, which in turn depends on its constraint,
        // so that a parallel restore creates them in order.
        for key in visible_indexes(relation).iter().filter(|index| index.is_constraint) {
            self.add(Address::new(PG_CLASS, key.oid), Address::new(PG_CONSTRAINT, key.oid), 'i');
        }
        for key in &relation.constraints.foreign_keys {
            let index = Address::new(PG_CLASS, key.index.0);
            self.add(Address::new(PG_CONSTRAINT, key.id.0), index, 'n');
        }
        self.add_checks(&relation.constraints.checks);
        for trigger in &relation.constraints.triggers {
            self.add(Address::new(PG_TRIGGER, trigger.oid), own, 'a');
            self.add_normal(Address::new(PG_TRIGGER, trigger.oid), [trigger.function]);
        }
        for policy in &relation.security.policies {
            self.add(Address::new(PG_POLICY, policy.oid), own, 'a');
            self.add_normal(Address::new(PG_POLICY, policy.oid), policy.sources().map(|id| id.0));
        }
        for (position, column) in relation.columns.iter().enumerate().filter(|(_, c)| !c.hidden) {
            let ty = column.domain.as_ref().map(|domain| domain.oid).into_iter();
            self.add_normal(
                Address::column(relation, position as u16),
                ty.chain(column.ty.definition_oid()),
            );
            let text = column.default.iter().filter(|_| column.identity.is_none());
            let used = text.flat_map(|text| referenced(text)).chain(column.calls.iter().copied());
            self.add_normal(Address::new(PG_ATTRDEF, default_oid(relation, position)), used);
        }
    }

    fn add_rule(&mut self, view: &TableDef, query: &ViewDef) {
        let rule = Address::new(PG_REWRITE, rule_oid(view));
        self.add(rule, Address::new(PG_CLASS, view.id.0), 'i');
        self.add_normal(rule, query.sources.iter().map(|source| source.0));
        // A query that groups by a primary key may select the table's other columns. This can also
        // match a string literal, but a spurious dependency is harmless.
        if !mentions(&query.query, "group") {
            return;
        }
        let catalog = self.catalog;
        let tables = query.sources.iter().filter_map(|source| catalog.by_id(*source));
        for key in tables.flat_map(|table| visible_indexes(table)).filter(|key| key.primary) {
            self.add(rule, Address::new(PG_CONSTRAINT, key.oid), 'n');
        }
    }

    fn add_checks(&mut self, checks: &[CheckDef]) {
        for check in checks {
            let used = check.calls.iter().copied().chain(literal_objects(check));
            self.add_normal(Address::new(PG_CONSTRAINT, check.id.0), used);
        }
    }

    fn add_domain(&mut self, domain: &DomainDef) {
        let default = domain.default.iter().flat_map(|text| referenced(text));
        self.add_normal(Address::new(PG_TYPE, domain.oid), default);
        self.add_normal(Address::new(PG_TYPE, domain.oid), domain.ty.definition_oid());
        self.add_checks(&domain.checks);
    }

    fn add_function(&mut self, function: &FunctionDef) {
        let returned = function.returns.relation.iter().flat_map(|text| referenced(text));
        let types = function.signature_types().filter_map(SqlType::definition_oid);
        let used = returned.chain(types).chain(bound_objects(function));
        self.add_normal(Address::new(PG_PROC, function.oid), used);
        if function.has_standard_body() {
            self.add_required_keys(function);
        }
    }

    /// Adds the constraints that the body of `function` may need for `GROUP BY` or for
    /// `ON CONFLICT ON CONSTRAINT`. The text is only searched for their names, so a dump can create
    /// the function later than necessary.
    fn add_required_keys(&mut self, function: &FunctionDef) {
        let (catalog, own) = (self.catalog, Address::new(PG_PROC, function.oid));
        let has = |word: &str| mentions(&function.query, word);
        let oids: BTreeSet<u32> = stored_name::referenced_oids(&function.query).collect();
        for table in oids.into_iter().filter_map(|oid| catalog.by_id(TableId(oid))) {
            for key in visible_indexes(table).iter().filter(|key| key.is_constraint) {
                let mut columns =
                    key.columns.iter().map(|of| &table.columns[usize::from(of.column)]);
                let is_grouped = key.primary && has("group") && columns.all(|of| has(&of.name));
                if is_grouped || has("constraint") && has(key.name) {
                    self.add(own, Address::new(PG_CONSTRAINT, key.oid), 'n');
                }
            }
        }
    }
}

/// Returns the OIDs of the objects that the stored `text` refers to.
fn referenced(text: &str) -> impl Iterator<Item = u32> {
    stored_name::referenced_oids(text).chain(referenced_sequences(text).map(|id| id.0))
}

/// Returns whether `text` contains the keyword or identifier `word`, ignoring case.
fn mentions(text: &str, word: &str) -> bool {
    let (text, word) = (text.to_ascii_lowercase(), word.replace('"', "\"\"").to_ascii_lowercase());
    let is_letter = |c: char| c.is_ascii_alphabetic() || c == '_';
    text.match_indices(word.as_str()).any(|(at, found)| {
        !text[..at].ends_with(is_letter) && !text[at + found.len()..].starts_with(is_letter)
    })
}
