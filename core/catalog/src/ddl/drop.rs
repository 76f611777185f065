//! `DROP`: dependency tracking and `CASCADE`.
//!
//! ```text
//!   DROP SCHEMA s ──► its relations (need CASCADE) ──► their owned sequences (dropped silently)
//!                          │
//!                          └──► defaults of other tables that reference them (need CASCADE)
//! ```
//!
//! The dependents are found in the lists of [`dependencies`]. All objects of one statement are
//! dropped atomically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::{IndexId, NamespaceId, SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_types::extension::{Extension, ExtensionDef, cron};
use basalt_types::function_def::FunctionDef;
use basalt_types::object_kind::ObjectKind;
use basalt_types::policy::PolicyDef;
use basalt_types::schema::{RelationKind, TableDef, TableRef};
use basalt_types::stored_tree::Dependency;
use basalt_types::trigger::TriggerDef;
use basalt_types::user_type::{TypeDef, TypeKind};

use super::constraints::drop_indexes;
use super::dependencies::{self, Need, Part};
use super::namespaces::{self, Namespace, TEMPORARY_PREFIX};
use super::readers::TablePart;
use super::triggers::mentions_column;
use super::{
    DdlRequest, DropRequest, ObjectName, PUBLIC_SCHEMA, Relation, Resolver, SchemaOp,
    TableAlteration,
};
use crate::catalog::{Access, relation_kind_name};

/// The maximum number of dependent objects listed in a message. The rest are only counted.
const REPORTED_DEPENDENTS_MAX: usize = 100;
/// How PostgreSQL's messages refer to the targets of a statement that drops more than one object.
const SEVERAL_OBJECTS: &str = "desired object(s)";

/// An object that depends on a dropped object, as described in error details and notices.
struct Dependent {
    /// The description of the dependent object, such as `table t`.
    object: String,
    /// The description of the object that it depends on, such as `schema s`.
    depends_on: String,
}

/// The objects that one statement drops.
#[derive(Default)]
struct DropSet<'a> {
    relations: Vec<&'a TableRef>,
    functions: Vec<&'a Arc<FunctionDef>>,
    types: Vec<&'a Arc<TypeDef>>,
    extensions: Vec<&'a ExtensionDef>,
    schemas: Vec<NamespaceId>,
    /// The OIDs of the event triggers.
    event_triggers: Vec<u32>,
}

/// The dependents of one statement's objects, in the groups and the order in which they are listed.
#[derive(Default)]
struct Dependents {
    types: Vec<Dependent>,
    parts: Vec<Dependent>,
    views: Vec<Dependent>,
    functions: Vec<Dependent>,
    /// The error for the first dependent that `CASCADE` cannot drop.
    obstacle: Option<SqlError>,
}

impl Dependents {
    /// Lists `dependent`, which is the `part` of a remaining table or type. The user must drop it
    /// separately unless it `is_removed`.
    fn add_part(&mut self, part: Part, dependent: Dependent, is_removed: bool) {
        if !is_removed && self.obstacle.is_none() {
            let Dependent { object, depends_on } = &dependent;
            let (operation, hint) = match part {
                Part::Column(_) => (
                    "dropping a type or collation together with the columns that use it".to_owned(),
                    "Drop the columns first.".to_owned(),
                ),
                Part::Generation(_) => (
                    format!("dropping {depends_on} together with generated {object}"),
                    "Drop the column first.".to_owned(),
                ),
                _ => (
                    format!("dropping {depends_on} together with {object}"),
                    format!("Drop {object} first."),
                ),
            };
            self.obstacle = Some(SqlError::unsupported(operation).with_hint(hint));
        }
        self.parts.push(dependent);
    }
}

impl<'a> Resolver<'a> {
    pub(super) fn drop(&mut self, request: &DropRequest) -> SqlResult<Option<SchemaOp>> {
        let ops = match request.kind {
            ObjectKind::Index => self.drop_indexes(request)?,
            ObjectKind::Schema => self.drop_namespaces(request)?,
            ObjectKind::Type => self.drop_types(request)?,
            ObjectKind::Table
            | ObjectKind::Sequence
            | ObjectKind::View
            | ObjectKind::MaterializedView => self.drop_relations(request)?,
        };
        Ok(SchemaOp::batch(ops))
    }

    fn drop_relations(&mut self, request: &DropRequest) -> SqlResult<Vec<SchemaOp>> {
        let mut dropped = Vec::with_capacity(request.names.len());
        for name in &request.names {
            match self.catalog.tables.relation(&name.schema, &name.name) {
                Some(Relation::Table(id)) => {
                    let Some(table) = self.catalog.tables.get(id) else { continue };
                    check_kind(request.kind, table)?;
                    self.check_drop(&table.schema, Access::DropTable(table))?;
                    dropped.push(table);
                }
                Some(Relation::Index(..)) => {
                    return Err(wrong_kind_error(request.kind, &name.name, "index"));
                }
                None => self.handle_missing_object(request, name)?,
            }
        }
        let description = match dropped.as_slice() {
            [one] => describe_relation(one),
            _ => SEVERAL_OBJECTS.into(),
        };
        let gone = DropSet { relations: dropped, ..DropSet::default() };
        self.drop_with_dependents(gone, &description, request.cascade, Vec::new())
    }

    pub(super) fn drop_functions(
        &mut self,
        oids: &[u32],
        cascade: bool,
    ) -> SqlResult<Option<SchemaOp>> {
        let mut functions = Vec::with_capacity(oids.len());
        for oid in oids {
            let Some(def) = self.catalog.functions.by_oid(*oid) else {
                let message = format!("function with OID {oid} does not exist");
                return Err(SqlError::new(SqlState::UndefinedFunction, message));
            };
            self.check_drop(&def.schema, Access::OwnFunction(def))?;
            functions.push(def);
        }
        let description = match functions.as_slice() {
            [one] => one.description(),
            _ => SEVERAL_OBJECTS.into(),
        };
        let dropped = DropSet { functions, ..DropSet::default() };
        Ok(SchemaOp::batch(self.drop_with_dependents(
            dropped,
            &description,
            cascade,
            Vec::new(),
        )?))
    }

    /// Returns the changes that drop the objects in `dropped`, their owned sequences and, with
    /// `cascade`, all dependent objects. `named` lists dependents that the caller has already
    /// found. Without `cascade`, fails with 2BP01 if there are any dependents.
    fn drop_with_dependents(
        &mut self,
        mut dropped: DropSet<'a>,
        description: &str,
        cascade: bool,
        named: Vec<Dependent>,
    ) -> SqlResult<Vec<SchemaOp>> {
        let mut gone: BTreeSet<TableId> = dropped.relations.iter().map(|table| table.id).collect();
        let mut next = 0;
        while let Some(table) = dropped.relations.get(next) {
            let partitions =
                table.partitioning.partitions.iter().filter(|of| gone.insert(of.table));
            let partitions: Vec<_> =
                partitions.filter_map(|of| self.catalog.tables.get(of.table)).collect();
            dropped.relations.extend(partitions);
            next += 1;
        }
        for table in &dropped.relations {
            self.check_unreferenced(table, |id| gone.contains(&id))?;
            gone.extend(self.owned_sequences(table.id).map(|sequence| sequence.id));
        }
        gone.extend(dropped.extensions.iter().flat_map(|def| def.extension.oids()).map(TableId));
        gone.extend(dropped.functions.iter().map(|def| TableId(def.oid)));
        gone.extend(dropped.types.iter().map(|def| TableId(def.oid())));
        gone.extend(dropped.schemas.iter().map(|id| TableId(id.0)));
        let mut found = Dependents::default();
        // Types, views and functions can depend on each other in turn.
        loop {
            let count = gone.len();
            dropped.types.extend(self.add_types(&mut gone, &mut found.types));
            self.add_views(&mut gone, &mut found.views);
            dropped.functions.extend(self.add_functions(&mut gone, &mut found.functions));
            if gone.len() == count {
                break;
            }
        }
        let mut ops = Vec::new();
        for table in self.possible_dependents(&gone) {
            let rest = self.without_lost_parts(table, &gone, &mut found)?;
            ops.extend(rest.map(|rest| SchemaOp::AlterTable(Arc::new(rest))));
        }
        self.add_parts_of_types(&gone, &mut found);
        self.add_event_triggers(&gone, &mut dropped.event_triggers, &mut found.functions);
        let Dependents { types, parts, views, functions, obstacle } = found;
        let dependents =
            Vec::from_iter([named, types, parts, views, functions].into_iter().flatten());
        if !cascade && !dependents.is_empty() {
            return Err(dependent_objects_error(description, &dependents));
        }
        obstacle.map_or(Ok(()), Err)?;
        self.notices.extend(cascade_notice(&dependents));
        let is_relation = |id: &TableId| self.catalog.tables.get(*id).is_some();
        ops.extend(gone.into_iter().filter(is_relation).map(SchemaOp::DropTable));
        ops.extend(dropped.types.iter().map(|def| SchemaOp::DropType(def.oid())));
        ops.extend(dropped.functions.iter().map(|def| SchemaOp::DropFunction(def.oid)));
        ops.extend(dropped.extensions.iter().map(|def| SchemaOp::DropExtension(def.oid)));
        ops.extend(dropped.event_triggers.into_iter().map(SchemaOp::DropEventTrigger));
        Ok(ops)
    }

    /// Adds to `op`, the change for `request`, the removal of the objects that need a sequence,
    /// view or key that an `ALTER TABLE` drops. `op` must include the changes of partitions, whose
    /// defaults use the sequences of their parent.
    ///
    /// # Errors
    /// `2BP01` if there are such objects and `CASCADE` is missing, or `0A000` if one of them is a
    /// type, a function or a column.
    pub(super) fn with_indirect_dependents(
        &mut self,
        request: &DdlRequest,
        op: SchemaOp,
    ) -> SqlResult<SchemaOp> {
        let Some((description, cascade)) = self.describe_dropped_parts(request) else {
            return Ok(op);
        };
        let mut ops = op.ops().to_vec();
        let mut gone = BTreeSet::new();
        for change in &ops {
            if let SchemaOp::DropTable(id) = change {
                gone.insert(*id);
            }
        }
        let (listed, mut found) = (gone.clone(), Dependents::default());
        self.add_users_of_lost_keys(&ops, &mut gone, &mut found.functions);
        self.add_views(&mut gone, &mut found.views);
        self.add_types(&mut gone, &mut found.types);
        self.add_functions(&mut gone, &mut found.functions);
        let refusal = |object: &str| {
            SqlError::unsupported(format_args!("dropping {description} together with {object}"))
                .with_hint(format!("Drop {object} first."))
        };
        let undroppable = found.types.first().or(found.functions.first());
        found.obstacle = undroppable.map(|dependent| refusal(&dependent.object));
        for table in self.possible_dependents(&gone) {
            let at = ops.iter().rposition(|change| change.relation() == Some(table.id));
            let current = at.and_then(|at| ops[at].new_definition()).unwrap_or(table).clone();
            let Some(rest) = self.without_lost_parts(&current, &gone, &mut found)? else {
                continue;
            };
            // The links from a partition to the constraints of its parent are already final.
            if rest.is_partition() && rest.constraints != current.constraints {
                let object = format!("a constraint or trigger of {}", describe_relation(&rest));
                found.obstacle = Some(refusal(&object));
            }
            let rest = Arc::new(rest);
            match at {
                Some(at) => ops[at].change_definitions(&|table| *table = rest.clone()),
                None => ops.push(SchemaOp::AlterTable(rest)),
            }
        }
        self.add_parts_of_types(&gone, &mut found);
        let Dependents { types, parts, views, functions, obstacle } = found;
        let dependents = Vec::from_iter([types, parts, views, functions].into_iter().flatten());
        if !cascade && !dependents.is_empty() {
            return Err(dependent_objects_error(&description, &dependents));
        }
        obstacle.map_or(Ok(()), Err)?;
        self.notices.extend(cascade_notice(&dependents));
        ops.extend(gone.difference(&listed).copied().map(SchemaOp::DropTable));
        Ok(SchemaOp::batch(ops).unwrap_or(op))
    }

    /// Describes the columns, constraints and identities that `request` drops, and returns whether
    /// all of those actions have `CASCADE`. Returns `None` if it drops none.
    fn describe_dropped_parts(&self, request: &DdlRequest) -> Option<(String, bool)> {
        let DdlRequest::AlterTable(request) = request else { return None };
        let table = self.catalog.tables.by_name(&request.schema, &request.name)?;
        let relation = describe_relation(table);
        let parts = request.alterations.iter().filter_map(|action| match action {
            TableAlteration::DropColumn { column, cascade, .. } => {
                Some((format!("column {column} of {relation}"), *cascade))
            }
            TableAlteration::DropConstraint { name, cascade, .. } => {
                Some((format!("constraint {name} on {relation}"), *cascade))
            }
            TableAlteration::DropIdentity { column, .. } => {
                Some((format!("the sequence of column {column} of {relation}"), false))
            }
            _ => None,
        });
        parts.reduce(|first, second| (SEVERAL_OBJECTS.to_owned(), first.1 && second.1))
    }

    /// Adds the functions whose `ON CONFLICT ON CONSTRAINT` names a key that `ops` remove to
    /// `dropped`, and lists them in `dependents`.
    fn add_users_of_lost_keys(
        &self,
        ops: &[SchemaOp],
        dropped: &mut BTreeSet<TableId>,
        dependents: &mut Vec<Dependent>,
    ) {
        for def in self.catalog.functions.iter() {
            for dependency in def.trees().flat_map(|tree| &tree.dependencies) {
                let Dependency::Constraint { table, id } = dependency else { continue };
                let mut changed = ops.iter().filter_map(SchemaOp::new_definition);
                if let Some(new) = changed.rfind(|new| new.id == *table)
                    && key_name(new, *id).is_none()
                    && let Some(old) = self.catalog.tables.get(*table)
                    && let Some(name) = key_name(old, *id)
                    && dropped.insert(TableId(def.oid))
                {
                    let object = def.description();
                    let depends_on = format!("constraint {name} on {}", describe_relation(old));
                    dependents.push(Dependent { object, depends_on });
                }
            }
        }
    }

    /// Adds the remaining event triggers whose functions are `dropped` to `triggers`, and lists
    /// them in `dependents`.
    fn add_event_triggers(
        &self,
        dropped: &BTreeSet<TableId>,
        triggers: &mut Vec<u32>,
        dependents: &mut Vec<Dependent>,
    ) {
        let mut all = Vec::from_iter(&self.catalog.event_triggers);
        all.sort_by_key(|def| def.oid);
        for def in all {
            let function = TableId(def.function);
            if dropped.contains(&function) && !triggers.contains(&def.oid) {
                let object = format!("event trigger {}", def.name);
                dependents.push(Dependent { object, depends_on: self.describe_source(function) });
                triggers.push(def.oid);
            }
        }
    }

    /// Returns the remaining relations that may depend on an object in `dropped`, in ID order. The
    /// users of an extension's objects are not indexed, so dropping one makes this all relations.
    fn possible_dependents(&self, dropped: &BTreeSet<TableId>) -> Vec<&'a TableRef> {
        let tables = &self.catalog.tables;
        let remains = |table: &&TableRef| !dropped.contains(&table.id);
        if dropped.iter().any(|id| self.catalog.extension_of(id.0).is_some()) {
            return tables.iter().filter(remains).collect();
        }
        tables.referrers(dropped.iter().map(|id| id.0)).filter(remains).collect()
    }

    pub(super) fn drop_extensions(
        &mut self,
        extensions: Vec<&'a ExtensionDef>,
        cascade: bool,
    ) -> SqlResult<Vec<SchemaOp>> {
        let description = match extensions.as_slice() {
            [one] => describe_extension(one.extension),
            _ => SEVERAL_OBJECTS.into(),
        };
        let catalog = self.catalog;
        let has_cron = extensions.iter().any(|def| def.extension == Extension::PgCron);
        let mut dropped = DropSet { extensions, ..DropSet::default() };
        if has_cron {
            dropped.relations.extend(catalog.cron_relations());
            dropped.functions.extend(catalog.cron_functions());
            // The schema stays if a user has put other objects into it.
            let functions = catalog.functions.iter().filter(|def| def.schema == cron::SCHEMA);
            let is_emptied = catalog.tables.in_schema(cron::SCHEMA).count()
                == dropped.relations.len()
                && functions.count() == dropped.functions.len()
                && catalog.types.in_schema(cron::SCHEMA).next().is_none()
                && catalog.extensions.iter().all(|def| def.schema != cron::SCHEMA);
            dropped.schemas.extend(
                catalog.namespaces.get(cron::SCHEMA).filter(|_| is_emptied).map(|of| of.id),
            );
        }
        let schemas = dropped.schemas.clone();
        let mut ops = self.drop_with_dependents(dropped, &description, cascade, Vec::new())?;
        ops.extend(schemas.into_iter().map(SchemaOp::DropNamespace));
        Ok(ops)
    }

    /// Reports that the described `objects` are dropped together with `depends_on`.
    ///
    /// # Errors
    /// `2BP01` if there are any and `cascade` is not set.
    pub(super) fn drop_described(
        &mut self,
        depends_on: &str,
        objects: Vec<String>,
        cascade: bool,
    ) -> SqlResult<()> {
        let dependent = |object| Dependent { object, depends_on: depends_on.to_owned() };
        let dependents: Vec<Dependent> = objects.into_iter().map(dependent).collect();
        if !cascade && !dependents.is_empty() {
            return Err(dependent_objects_error(depends_on, &dependents));
        }
        self.notices.extend(cascade_notice(&dependents));
        Ok(())
    }

    /// Returns the remaining types that need an object in `dropped`, adds them to it, and lists
    /// them in `dependents`.
    fn add_types(
        &self,
        dropped: &mut BTreeSet<TableId>,
        dependents: &mut Vec<Dependent>,
    ) -> Vec<&'a Arc<TypeDef>> {
        // The end of a session must not fail because a column has a domain that it would drop.
        let is_permanent = |need: &Need| {
            let relation = self.catalog.tables.get(need.oid());
            !matches!(need, Need::Object(_))
                || relation.is_none_or(|relation| !relation.schema.starts_with(TEMPORARY_PREFIX))
        };
        let mut found = Vec::new();
        for def in self.catalog.types.iter() {
            let needs = dependencies::of_type(def).into_iter().filter(is_permanent);
            if let Some(depends_on) = self.describe_lost(needs, dropped)
                && dropped.insert(TableId(def.oid()))
            {
                dependents.push(Dependent { object: format!("type {}", def.name()), depends_on });
                found.push(def);
            }
        }
        found
    }

    /// Like [`Resolver::add_types`], for functions.
    fn add_functions(
        &self,
        dropped: &mut BTreeSet<TableId>,
        dependents: &mut Vec<Dependent>,
    ) -> Vec<&'a Arc<FunctionDef>> {
        let mut found = Vec::new();
        for def in self.catalog.functions.iter() {
            if let Some(depends_on) = self.describe_lost(dependencies::of_function(def), dropped)
                && dropped.insert(TableId(def.oid))
            {
                let object = def.description();
                dependents.push(Dependent { object, depends_on });
                found.push(def);
            }
        }
        found
    }

    /// Lists the checks and fields of the remaining types that need a `dropped` object.
    fn add_parts_of_types(&self, dropped: &BTreeSet<TableId>, found: &mut Dependents) {
        for def in self.catalog.types.iter().filter(|def| !dropped.contains(&TableId(def.oid()))) {
            for (part, needs) in dependencies::of_type_parts(def, self.catalog) {
                let Some(depends_on) = self.describe_lost(needs, dropped) else { continue };
                let object = describe_type_part(def, part).expect("the part is one of the type");
                found.add_part(part, Dependent { object, depends_on }, false);
            }
        }
    }

    /// Returns `table` without the parts that need a `dropped` object, or `None` if it does not
    /// change. Lists those parts in `found`.
    ///
    /// # Errors
    /// `2BP01` if an identity column needs a dropped sequence.
    fn without_lost_parts(
        &self,
        table: &TableDef,
        dropped: &BTreeSet<TableId>,
        found: &mut Dependents,
    ) -> SqlResult<Option<TableDef>> {
        let parts = dependencies::of_table(table);
        // A column of a dropped type stands for its uses in defaults, checks and indexes.
        let columns = parts.iter().filter(|(part, _)| matches!(part, Part::Column(_)));
        let column_types = Vec::from_iter(columns.flat_map(|(_, needs)| needs).map(|of| of.oid()));
        let (mut changed, fresh) = (None, || TableDef { version: self.version, ..table.clone() });
        for (part, mut needs) in parts {
            if !matches!(
                part,
                Part::Column(_) | Part::Policy(_) | Part::ForeignKey(_) | Part::Trigger(_)
            ) {
                needs.retain(|need| !column_types.contains(&need.oid()));
            }
            let Some(depends_on) = self.describe_lost(needs, dropped) else { continue };
            if let Part::Default(at) = part
                && table.columns[at].identity.is_some()
            {
                let column = describe_column(table, at);
                let message = format!("cannot drop {depends_on} because {column} requires it");
                return Err(SqlError::new(SqlState::DependentObjectsStillExist, message)
                    .with_hint(format!("You can drop {column} instead.")));
            }
            let object = describe_part(table, part).expect("the part is one of the table");
            let rest = changed.get_or_insert_with(fresh);
            let is_removed = remove_part(rest, part);
            found.add_part(part, Dependent { object, depends_on }, is_removed);
            if let Part::Column(at) = part {
                self.remove_triggers_of_column(rest, at, found);
            }
        }
        if table.constraints.referenced_by.iter().any(|child| dropped.contains(child)) {
            let children = &mut changed.get_or_insert_with(fresh).constraints.referenced_by;
            children.retain(|child| !dropped.contains(child));
        }
        Ok(changed)
    }

    /// Removes the triggers that mention the column at `position` from `table`, and lists them in
    /// `found`.
    fn remove_triggers_of_column(
        &self,
        table: &mut TableDef,
        position: usize,
        found: &mut Dependents,
    ) {
        let (column, mut lost) = (&table.columns[position].name, BTreeMap::new());
        for trigger in &table.constraints.triggers {
            if mentions_column(self.catalog, trigger, column) {
                lost.insert(trigger.oid, describe_trigger(table, trigger));
            }
        }
        for (oid, object) in lost {
            let (part, depends_on) = (Part::Trigger(oid), describe_column(table, position));
            found.add_part(part, Dependent { object, depends_on }, remove_part(table, part));
        }
    }

    /// Describes the first of `needs` that is `dropped`, if there is one.
    fn describe_lost(
        &self,
        needs: impl IntoIterator<Item = Need>,
        dropped: &BTreeSet<TableId>,
    ) -> Option<String> {
        Some(match needs.into_iter().find(|need| dropped.contains(&need.oid()))? {
            Need::Object(oid) => self.describe_source(oid),
            Need::Type(ty) => match ty.collation() {
                Some(collation) => format!("collation {}", collation.def().name),
                None => format!("type {}", ty.sql_name()),
            },
            Need::Domain { oid, is_array } => {
                self.describe_source(oid) + if is_array { "[]" } else { "" }
            }
            Need::RowType(oid) => match self.catalog.tables.get(oid) {
                Some(table) => format!("type {}", table.name),
                None => self.describe_source(oid),
            },
        })
    }

    /// Finds the views that depend, directly or transitively, on an object in `dropped`. Adds their
    /// IDs to `dropped`, and their descriptions for the error or `CASCADE` notice to `dependents`.
    fn add_views(&self, dropped: &mut BTreeSet<TableId>, dependents: &mut Vec<Dependent>) {
        let mut pending: Vec<TableId> = dropped.iter().copied().collect();
        while let Some(id) = pending.pop() {
            for view in self.dependent_views(id) {
                if dropped.contains(&view.id) {
                    continue;
                }
                let depends_on = self.describe_source(id);
                dependents.push(Dependent { object: describe_relation(view), depends_on });
                dropped.insert(view.id);
                pending.push(view.id);
            }
        }
    }

    /// Describes the relation, type, function, schema or member of an extension with the OID `id`.
    fn describe_source(&self, id: TableId) -> String {
        if let Some(extension) = Extension::of_oid(id.0) {
            return describe_extension(extension);
        }
        if let Some(schema) = self.catalog.namespaces.by_id(NamespaceId(id.0)) {
            return format!("schema {}", schema.name);
        }
        let function = || self.catalog.functions.by_oid(id.0).map(|def| def.description());
        match (self.catalog.tables.get(id), self.catalog.types.by_oid(id.0)) {
            (Some(table), _) => describe_relation(table),
            (None, Some(def)) => format!("{} {}", def.noun(), def.name()),
            (None, None) => function().unwrap_or_default(),
        }
    }

    /// Returns the changes that drop the `readers` of the dropped `part`, and the views that
    /// depend on them. Without `cascade`, fails with 2BP01 if there are any. A function that
    /// needs the part gives 2BP01 too, or 0A000 with `cascade`.
    pub(super) fn drop_dependent_views(
        &mut self,
        readers: &[TableId],
        part: TablePart,
        description: &str,
        cascade: bool,
    ) -> SqlResult<Vec<SchemaOp>> {
        let (mut dropped, mut dependents) = (BTreeSet::new(), Vec::new());
        for id in readers {
            let (object, depends_on) = (self.describe_source(*id), description.to_owned());
            dependents.push(Dependent { object, depends_on });
            dropped.insert(*id);
        }
        self.add_views(&mut dropped, &mut dependents);
        let is_function = |id: &TableId| self.catalog.functions.by_oid(id.0).is_some();
        self.add_functions(&mut dropped, &mut dependents);
        let has_function = dropped.iter().any(is_function);
        if !cascade && !dependents.is_empty() {
            return Err(dependent_objects_error(description, &dependents));
        }
        if has_function {
            let operation = match part {
                TablePart::Column(_) => "dropping a column together with the functions that use it",
                TablePart::PrimaryKey => "dropping a key together with the functions that use it",
            };
            return Err(SqlError::unsupported(operation).with_hint("Drop the functions first."));
        }
        self.notices.extend(cascade_notice(&dependents));
        Ok(dropped.into_iter().map(SchemaOp::DropTable).collect())
    }

    /// Checks that the user may drop an object in `schema`, which requires `access` unless the user
    /// owns the schema.
    fn check_drop(&self, schema: &str, access: Access<'_>) -> SqlResult<()> {
        if self.owns_schema(schema) { Ok(()) } else { self.catalog.check(self.requester, access) }
    }

    fn owns_schema(&self, schema: &str) -> bool {
        let rights = self.catalog.rights(self.requester);
        self.catalog.namespaces.get(schema).is_some_and(|schema| rights.includes(schema.owner))
    }

    /// Returns the schema change that implements `DROP OWNED BY roles`, except for the revocation
    /// of their privileges.
    pub(super) fn drop_owned(
        &mut self,
        roles: &[UserId],
        cascade: bool,
    ) -> SqlResult<Option<SchemaOp>> {
        let catalog = self.catalog;
        roles.iter().try_for_each(|role| catalog.check_may_drop_owned(self.requester, *role))?;
        let schemas: Vec<&Namespace> =
            catalog.namespaces.iter().filter(|schema| roles.contains(&schema.owner)).collect();
        // The objects of other roles in a dropped schema need CASCADE.
        let mut named = Vec::new();
        let mut is_dropped = |owner: UserId, schema: &str, object: String| {
            let is_foreign = !roles.contains(&owner);
            let is_inside = schemas.iter().any(|dropped| dropped.name == schema);
            if is_foreign && is_inside {
                named.push(Dependent { object, depends_on: format!("schema {schema}") });
            }
            !is_foreign || is_inside
        };
        let ids = schemas.iter().map(|schema| schema.id).collect();
        let mut gone = DropSet { schemas: ids, ..DropSet::default() };
        let relations = catalog.tables.iter();
        let relations = relations.filter(|t| t.sequence().is_none_or(|s| s.owner.is_none()));
        gone.relations
            .extend(relations.filter(|t| is_dropped(t.owner, &t.schema, describe_relation(t))));
        gone.types.extend(catalog.types.with_collations().filter(|def| {
            let name = qualified_name(&def.schema, def.name());
            is_dropped(def.owner, &def.schema, format!("{} {name}", def.noun()))
        }));
        gone.functions.extend(catalog.functions.iter().filter(|def| {
            let name = qualified_name(&def.schema, &def.signature());
            is_dropped(def.owner, &def.schema, format!("function {name}"))
        }));
        let extensions = catalog.extensions.iter();
        gone.extensions.extend(
            extensions.filter(|def| {
                is_dropped(def.owner, &def.schema, describe_extension(def.extension))
            }),
        );
        let triggers = catalog.event_triggers.iter().filter(|def| roles.contains(&def.owner));
        gone.event_triggers.extend(triggers.map(|def| def.oid));
        let mut ops = self.drop_with_dependents(gone, SEVERAL_OBJECTS, cascade, named)?;
        self.remove_roles_from_policies(roles, &mut ops);
        ops.extend(self.drop_owned_publications(roles));
        ops.extend(schemas.iter().map(|schema| SchemaOp::DropNamespace(schema.id)));
        Ok(SchemaOp::batch(ops))
    }

    fn drop_indexes(&mut self, request: &DropRequest) -> SqlResult<Vec<SchemaOp>> {
        let mut changed: BTreeMap<TableId, TableDef> = BTreeMap::new();
        for object in &request.names {
            let name = &object.name;
            let Some(relation) = self.catalog.tables.relation(&object.schema, name) else {
                self.handle_missing_object(request, object)?;
                continue;
            };
            let (table, index) = self.index(name, relation)?;
            if !self.owns_schema(&table.schema) {
                self.check_index_owner(&table, name)?;
            }
            if table.is_constraint(index) {
                return Err(needed_by_constraint(name, &table.name));
            }
            let table = changed.remove(&table.id).unwrap_or(table);
            let mut table =
                self.without_foreign_keys_on(table, index, &mut changed, request.cascade)?;
            drop_indexes(&mut table, |other| other.id == index);
            changed.insert(table.id, table);
        }
        Ok(changed.into_values().map(|table| SchemaOp::AlterTable(Arc::new(table))).collect())
    }

    fn drop_namespaces(&mut self, request: &DropRequest) -> SqlResult<Vec<SchemaOp>> {
        let catalog = self.catalog;
        let mut dropped: Vec<&Namespace> = Vec::with_capacity(request.names.len());
        for object in &request.names {
            if namespaces::is_built_in(&object.name) {
                let message = format!(
                    "cannot drop schema {} because it is required by the database system",
                    object.name
                );
                return Err(SqlError::new(SqlState::DependentObjectsStillExist, message));
            }
            match catalog.namespaces.get(&object.name) {
                Some(found) if dropped.contains(&found) => {}
                Some(found) => {
                    catalog.check(self.requester, Access::OwnSchema(found))?;
                    dropped.push(found);
                }
                None => self.handle_missing_object(request, object)?,
            }
        }
        let relations: Vec<&TableRef> =
            dropped.iter().flat_map(|schema| catalog.tables.in_schema(&schema.name)).collect();
        let description = match dropped.as_slice() {
            [one] => format!("schema {}", one.name),
            _ => SEVERAL_OBJECTS.into(),
        };
        // An owned sequence is part of its table and is not listed as a separate dependent.
        let is_standalone =
            |table: &&&TableRef| table.sequence().is_none_or(|sequence| sequence.owner.is_none());
        let types: Vec<&Arc<TypeDef>> =
            dropped.iter().flat_map(|schema| catalog.types.in_schema(&schema.name)).collect();
        let named = relations.iter().filter(is_standalone).map(|table| Dependent {
            object: describe_relation(table),
            depends_on: format!("schema {}", table.schema),
        });
        let named = named.chain(types.iter().map(|def| Dependent {
            object: format!("{} {}", def.noun(), def.name()),
            depends_on: format!("schema {}", def.schema),
        }));
        let functions = catalog.functions.iter();
        let functions: Vec<&Arc<FunctionDef>> = functions
            .filter(|def| dropped.iter().any(|schema| schema.name == def.schema))
            .collect();
        let named = named.chain(functions.iter().map(|def| Dependent {
            object: def.description(),
            depends_on: format!("schema {}", def.schema),
        }));
        let extensions = catalog.extensions.iter();
        let extensions: Vec<&ExtensionDef> = extensions
            .filter(|def| dropped.iter().any(|schema| schema.name == def.schema))
            .collect();
        let named = named.chain(extensions.iter().map(|def| Dependent {
            object: describe_extension(def.extension),
            depends_on: format!("schema {}", def.schema),
        }));
        let named = named.collect();
        let schemas = dropped.iter().map(|schema| schema.id).collect();
        let gone =
            DropSet { relations, functions, types, extensions, schemas, ..DropSet::default() };
        let mut ops = self.drop_with_dependents(gone, &description, request.cascade, named)?;
        ops.extend(dropped.iter().map(|namespace| SchemaOp::DropNamespace(namespace.id)));
        Ok(ops)
    }

    fn drop_types(&mut self, request: &DropRequest) -> SqlResult<Vec<SchemaOp>> {
        let mut dropped: Vec<&Arc<TypeDef>> = Vec::with_capacity(request.names.len());
        for object in &request.names {
            match self.catalog.types.get(&object.schema, &object.name) {
                Some(found) => dropped.push(found),
                None => self.handle_missing_object(request, object)?,
            }
        }
        self.drop_definitions(dropped, request.cascade)
    }

    /// Returns the changes that drop the types or collations `dropped`.
    pub(super) fn drop_definitions(
        &mut self,
        dropped: Vec<&'a Arc<TypeDef>>,
        cascade: bool,
    ) -> SqlResult<Vec<SchemaOp>> {
        dropped.iter().try_for_each(|def| self.check_drop(&def.schema, Access::OwnType(def)))?;
        let description = match dropped.as_slice() {
            [one] => format!("{} {}", one.noun(), one.name()),
            _ => SEVERAL_OBJECTS.into(),
        };
        let gone = DropSet { types: dropped, ..DropSet::default() };
        self.drop_with_dependents(gone, &description, cascade, Vec::new())
    }

    /// Reports that `object`, a target of a `DROP`, does not exist: as a notice if the request has
    /// `IF EXISTS`, and as an error otherwise.
    fn handle_missing_object(
        &mut self,
        request: &DropRequest,
        object: &ObjectName,
    ) -> SqlResult<()> {
        let message = format!("{} \"{}\" does not exist", request.kind.noun(), object.name);
        if request.if_exists {
            self.skip(SqlState::SuccessfulCompletion, message);
            return Ok(());
        }
        Err(SqlError::new(request.kind.undefined_sqlstate(), message))
    }
}

fn describe_extension(extension: Extension) -> String {
    format!("extension {}", extension.name())
}

/// Removes `part` from `table`. Returns false if it cannot be removed by itself.
fn remove_part(table: &mut TableDef, part: Part) -> bool {
    match part {
        Part::Column(_) | Part::Generation(_) | Part::PartitionKey => return false,
        Part::Default(at) => table.columns[at].default = None,
        Part::ForeignKey(id) => table.constraints.foreign_keys.retain(|key| key.id != id),
        Part::Check(id) => table.constraints.checks.retain(|check| check.id != id),
        Part::Trigger(oid) => table.constraints.triggers.retain(|trigger| trigger.oid != oid),
        Part::Index(id) => _ = drop_indexes(table, |index| index.id == id),
        Part::Policy(oid) => table.security.policies.retain(|policy| policy.oid != oid),
    }
    true
}

/// Returns the name of the primary key or index `id` of `table`, or `None` if it has no such one.
fn key_name(table: &TableDef, id: IndexId) -> Option<&str> {
    if table.has_primary_key() && table.primary_key_id == id {
        return Some(table.primary_key_name.as_str());
    }
    table.indexes.iter().find(|index| index.id == id).map(|index| index.name.as_str())
}

fn describe_column(table: &TableDef, position: usize) -> String {
    format!("column {} of {}", table.columns[position].name, describe_relation(table))
}

/// Describes `part` for a message. Returns `None` if `table` does not have it.
fn describe_part(table: &TableDef, part: Part) -> Option<String> {
    let constraints = &table.constraints;
    let constraint = |name: &str| format!("constraint {name} on {}", describe_relation(table));
    Some(match part {
        Part::Column(at) | Part::Generation(at) => describe_column(table, at),
        Part::Default(at) => format!("default value for {}", describe_column(table, at)),
        Part::PartitionKey => describe_relation(table),
        Part::ForeignKey(id) => {
            constraint(&constraints.foreign_keys.iter().find(|key| key.id == id)?.name)
        }
        Part::Check(id) => constraint(&constraints.checks.iter().find(|of| of.id == id)?.name),
        Part::Trigger(oid) => {
            describe_trigger(table, constraints.triggers.iter().find(|of| of.oid == oid)?)
        }
        Part::Index(id) => format!("index {}", table.indexes.iter().find(|of| of.id == id)?.name),
        Part::Policy(oid) => {
            describe_policy(table, table.security.policies.iter().find(|of| of.oid == oid)?)
        }
    })
}

/// Like [`describe_part`], for a part of the type `def`.
fn describe_type_part(def: &TypeDef, part: Part) -> Option<String> {
    Some(match (&def.kind, part) {
        (TypeKind::Composite(row), Part::Column(at)) => {
            format!("column {} of composite type {}", row.fields[at].name, row.name)
        }
        (TypeKind::Domain(domain), Part::Check(id)) => {
            format!("constraint {}", domain.checks.iter().find(|check| check.id == id)?.name)
        }
        _ => return None,
    })
}

/// Returns the 2BP01 error for dropping an index that backs a constraint.
pub fn needed_by_constraint(index: &str, table: &str) -> SqlError {
    let constraint = format!("constraint {index} on table {table}");
    let message = format!("cannot drop index {index} because {constraint} requires it");
    SqlError::new(SqlState::DependentObjectsStillExist, message)
        .with_hint(format!("You can drop {constraint} instead."))
}

/// Fails with 42809 if a relation is not of the kind that the statement names.
fn check_kind(kind: ObjectKind, table: &TableDef) -> SqlResult<()> {
    let matches_kind = match table.kind {
        RelationKind::Table => kind == ObjectKind::Table,
        RelationKind::IndexTable { .. } => false,
        RelationKind::Sequence(_) => kind == ObjectKind::Sequence,
        RelationKind::View(_) => kind == ObjectKind::View,
        RelationKind::MaterializedView { .. } => kind == ObjectKind::MaterializedView,
    };
    if matches_kind {
        Ok(())
    } else {
        Err(wrong_kind_error(kind, &table.name, relation_kind_name(table)))
    }
}

fn wrong_kind_error(kind: ObjectKind, name: &str, is: &str) -> SqlError {
    let message = format!("\"{name}\" is not a {}", kind.noun());
    let article = if is == "index" { "an" } else { "a" };
    SqlError::new(SqlState::WrongObjectType, message)
        .with_hint(format!("Use DROP {} to remove {article} {is}.", is.to_uppercase()))
}

/// Describes a relation for a message, such as `table t`. The name is schema-qualified unless it is
/// in `public`.
pub(crate) fn describe_relation(table: &TableDef) -> String {
    format!("{} {}", relation_kind_name(table), qualified_name(&table.schema, &table.name))
}

/// Returns `name` for a message, qualified with `schema` unless that is `public`.
pub(crate) fn qualified_name(schema: &str, name: &str) -> String {
    if schema == PUBLIC_SCHEMA { name.to_owned() } else { format!("{schema}.{name}") }
}

/// Returns the 2BP01 error for a drop that `dependents` block. `description` names the object being
/// dropped, such as `table t`.
fn dependent_objects_error(description: &str, dependents: &[Dependent]) -> SqlError {
    let pronoun = if description == SEVERAL_OBJECTS { "them" } else { "it" };
    let message = format!("cannot drop {description} because other objects depend on {pronoun}");
    let line =
        |dependent: &Dependent| format!("{} depends on {}", dependent.object, dependent.depends_on);
    SqlError::new(SqlState::DependentObjectsStillExist, message)
        .with_detail(format_dependents(dependents.iter().map(line).collect()))
        .with_hint("Use DROP ... CASCADE to drop the dependent objects too.")
}

/// Returns the notice that reports the objects dropped by `CASCADE`, or `None` if there are none. A
/// single object is named in the message, and several are listed in the detail.
fn cascade_notice(dependents: &[Dependent]) -> Option<SqlError> {
    let line = |dependent: &Dependent| format!("drop cascades to {}", dependent.object);
    let notice = |message: String| SqlError::new(SqlState::SuccessfulCompletion, message);
    match dependents {
        [] => None,
        [one] => Some(notice(line(one))),
        several => {
            let message = format!("drop cascades to {} other objects", several.len());
            Some(notice(message).with_detail(format_dependents(several.iter().map(line).collect())))
        }
    }
}

/// Joins the descriptions of dependent objects into an error detail of bounded length.
pub(crate) fn format_dependents(mut lines: Vec<String>) -> String {
    let more = lines.len().saturating_sub(REPORTED_DEPENDENTS_MAX);
    lines.truncate(REPORTED_DEPENDENTS_MAX);
    if more > 0 {
        lines.push(format!("and {more} other objects"));
    }
    lines.join("\n")
}

/// Describes a trigger for an error message, as in `trigger audit on table account`.
pub(super) fn describe_trigger(table: &TableDef, trigger: &TriggerDef) -> String {
    format!("trigger {} on {}", trigger.name, describe_relation(table))
}

pub(crate) fn describe_policy(table: &TableDef, policy: &PolicyDef) -> String {
    format!("policy {} on {}", policy.name, describe_relation(table))
}
