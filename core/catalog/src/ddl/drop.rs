//! `DROP`: dependency tracking and `CASCADE`.
//!
//! ```text
//!   DROP SCHEMA s ──► its relations (need CASCADE) ──► their owned sequences (dropped silently)
//!                          │
//!                          └──► defaults of other tables that reference them (need CASCADE)
//! ```
//!
//! All objects of one statement are dropped atomically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_expr::Expr;
use basalt_types::extension::{Extension, ExtensionDef};
use basalt_types::function_def::FunctionDef;
use basalt_types::object_kind::ObjectKind;
use basalt_types::policy::PolicyDef;
use basalt_types::schema::{CheckDef, IndexColumn, IndexDef, RelationKind, TableDef, TableRef};
use basalt_types::stored_tree::{Dependency, StoredTree};
use basalt_types::trigger::TriggerDef;
use basalt_types::user_type::{DomainDef, TypeDef, TypeKind};
use basalt_types::{SqlType, stored_name};

use super::constraints::{drop_indexes, literal_objects};
use super::extensions::Dependence;
use super::functions::bound_objects;
use super::namespaces::{self, Namespace};
use super::readers::TablePart;
use super::type_dependents::{find_type, stored_expressions};
use super::{DropRequest, ObjectName, PUBLIC_SCHEMA, Relation, Resolver, SchemaOp};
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
            [one] => format!("function {}", one.signature()),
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
        let (mut dependents, mut columns) = (named, Vec::new());
        self.add_users_of_extensions(&mut dropped, &mut dependents);
        self.add_domains(&mut dropped, &mut dependents);
        self.add_functions_of_row_types(&mut dropped, &mut dependents);
        gone.extend(dropped.extensions.iter().flat_map(|def| def.extension.oids()).map(TableId));
        let (mut dependent_types, mut dependent_views) = (Vec::new(), Vec::new());
        let mut dependent_functions = Vec::new();
        // Views and functions can depend on each other in turn. Each round drops another function.
        loop {
            let (types, functions) = self.add_callers(&mut dropped);
            dependent_types.extend(types);
            dependent_functions.extend(functions);
            // A view also depends on the functions and types that it uses.
            gone.extend(dropped.functions.iter().map(|def| TableId(def.oid)));
            gone.extend(dropped.types.iter().map(|def| TableId(def.oid())));
            self.add_views(&mut gone, &mut dependent_views);
            let bound = self.bound_functions(&gone, &mut dependent_functions);
            if bound.is_empty() {
                break;
            }
            dropped.functions.extend(bound);
        }
        let DropSet { functions, types, extensions, .. } = dropped;
        let dependent_columns = self.columns_of_types(&gone);
        if cascade && !dependent_columns.is_empty() {
            return Err(SqlError::unsupported(
                "dropping a type or collation together with the columns that use it",
            )
            .with_hint("Drop the columns first."));
        }
        dependent_types.extend(dependent_columns);
        dependents.extend(self.blocking_dependents(&gone, cascade)?);
        let mut changed = Vec::new();
        for table in self.possible_dependents(&gone) {
            let without = self.without_defaults(table, &gone, &mut dependents)?;
            let without = self.without_foreign_keys(table, without, &gone, &mut dependents);
            let without =
                self.without_calls(table, without, &functions, &mut dependents, &mut columns);
            let without = self.without_checks(table, without, &gone, &mut dependents);
            let without = self.without_policies(table, without, &gone, &mut dependents);
            let without =
                without_extensions(table, without, &extensions, &mut dependents, &mut columns);
            changed.extend(without.map(|without| SchemaOp::AlterTable(Arc::new(without))));
        }
        dependents
            .extend(dependent_types.into_iter().chain(dependent_views).chain(dependent_functions));
        if !cascade && !dependents.is_empty() {
            return Err(dependent_objects_error(description, &dependents));
        }
        if let Some(column) = columns.first() {
            let description = format_args!("dropping a function together with generated {column}");
            return Err(SqlError::unsupported(description).with_hint("Drop the column first."));
        }
        self.notices.extend(cascade_notice(&dependents));
        let is_relation = |id: &TableId| self.catalog.tables.get(*id).is_some();
        let relations = gone.into_iter().filter(is_relation).map(SchemaOp::DropTable);
        let types = types.iter().map(|def| SchemaOp::DropType(def.oid()));
        let functions = functions.iter().map(|def| SchemaOp::DropFunction(def.oid));
        let extensions = extensions.iter().map(|def| SchemaOp::DropExtension(def.oid));
        Ok(changed
            .into_iter()
            .chain(relations)
            .chain(types)
            .chain(functions)
            .chain(extensions)
            .collect())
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
        let dropped = DropSet { extensions, ..DropSet::default() };
        self.drop_with_dependents(dropped, &description, cascade, Vec::new())
    }

    /// Adds the domains and functions that need a dropped extension to `dropped` and `dependents`.
    fn add_users_of_extensions(&self, dropped: &mut DropSet<'a>, dependents: &mut Vec<Dependent>) {
        for extension in dropped.extensions.iter().map(|def| def.extension) {
            let (needs, on) = (Dependence(extension), describe_extension(extension));
            let mut add = |object| dependents.push(Dependent { object, depends_on: on.clone() });
            for def in self.catalog.types.iter() {
                if def.domain().is_some_and(|of| needs.on_domain(of))
                    && !dropped.types.contains(&def)
                {
                    add(format!("type {}", def.name()));
                    dropped.types.push(def);
                }
            }
            for def in self.catalog.functions.iter().filter(|def| needs.on_function(def)) {
                if !dropped.functions.contains(&def) {
                    add(format!("function {}", def.signature()));
                    dropped.functions.push(def);
                }
            }
        }
    }

    /// Adds the domains whose base type or collation is dropped to `dropped` and `dependents`.
    fn add_domains(&self, dropped: &mut DropSet<'a>, dependents: &mut Vec<Dependent>) {
        for def in self.catalog.types.iter() {
            let Some(base) = def.domain().and_then(|domain| domain.ty.definition_oid()) else {
                continue;
            };
            let is_lost = dropped.types.iter().any(|other| other.oid() == base)
                || dropped.relations.iter().any(|table| table.id.0 == base);
            if is_lost && !dropped.types.contains(&def) {
                let object = format!("type {}", def.name());
                dependents.push(Dependent { object, depends_on: describe_definition(def.ty()) });
                dropped.types.push(def);
            }
        }
    }

    /// Adds the functions whose signatures mention the row type of a dropped relation to
    /// `dropped` and `dependents`.
    fn add_functions_of_row_types(
        &self,
        dropped: &mut DropSet<'a>,
        dependents: &mut Vec<Dependent>,
    ) {
        let types: Vec<(u32, &str)> =
            dropped.relations.iter().map(|table| (table.id.0, &*table.name)).collect();
        for def in self.catalog.functions.iter() {
            let named = def.signature_types().filter_map(SqlType::definition_oid);
            let returned =
                def.returns.relation.iter().flat_map(|text| stored_name::referenced_oids(text));
            let used =
                named.chain(returned).find_map(|oid| types.iter().find(|(known, _)| *known == oid));
            if let Some((_, name)) = used.filter(|_| !dropped.functions.contains(&def)) {
                let object = format!("function {}", def.signature());
                dependents.push(Dependent { object, depends_on: format!("type {name}") });
                dropped.functions.push(def);
            }
        }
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

    /// Adds to `dropped` the functions with a dropped type in their signature, and the domains that
    /// call a dropped function. Returns the dependent domains and the dependent functions.
    fn add_callers(&self, dropped: &mut DropSet<'a>) -> (Vec<Dependent>, Vec<Dependent>) {
        let catalog = self.catalog;
        let (mut dependent_types, mut dependent_functions) = (Vec::new(), Vec::new());
        for def in catalog.functions.iter() {
            let is_used = |dropped: &&&Arc<TypeDef>| {
                def.signature_types()
                    .any(|ty| ty.element().unwrap_or(ty).info().oid == dropped.oid())
            };
            if let Some(ty) = dropped.types.iter().find(is_used)
                && !dropped.functions.contains(&def)
            {
                let object = format!("function {}", def.signature());
                dependent_functions
                    .push(Dependent { object, depends_on: format!("type {}", ty.name()) });
                dropped.functions.push(def);
            }
        }
        for called in &dropped.functions {
            let on = format!("function {}", called.signature());
            for def in catalog.types.iter() {
                let Some(domain) = def.domain() else { continue };
                let mut calls = domain.checks.iter().flat_map(|check| &check.calls);
                let is_caller = calls.any(|oid| *oid == called.oid)
                    || domain
                        .default
                        .as_ref()
                        .is_some_and(|default| calls_function(default, called));
                if is_caller && !dropped.types.contains(&def) {
                    let description = format!("type {}", def.name());
                    dependent_types.push(Dependent { object: description, depends_on: on.clone() });
                    dropped.types.push(def);
                }
            }
        }
        (dependent_types, dependent_functions)
    }

    /// Returns the remaining functions whose SQL-standard bodies or defaults name a `dropped` object,
    /// and lists them in `dependents`.
    fn bound_functions(
        &self,
        dropped: &BTreeSet<TableId>,
        dependents: &mut Vec<Dependent>,
    ) -> Vec<&'a Arc<FunctionDef>> {
        let mut found = Vec::new();
        for def in self.catalog.functions.iter().filter(|def| !dropped.contains(&TableId(def.oid)))
        {
            if let Some(source) = bound_objects(def).map(TableId).find(|id| dropped.contains(id)) {
                let object = format!("function {}", def.signature());
                dependents.push(Dependent { object, depends_on: self.describe_source(source) });
                found.push(def);
            }
        }
        found
    }

    /// Describes a `dropped` object that a literal of `check` refers to, if any.
    fn lost_object(&self, check: &CheckDef, dropped: &BTreeSet<TableId>) -> Option<String> {
        let mut relations = literal_objects(check).into_iter().map(TableId);
        relations.find(|id| dropped.contains(id)).map(|id| self.describe_source(id))
    }

    /// Returns the dependents of the `dropped` objects that the user must drop separately.
    ///
    /// # Errors
    /// `0A000` if there are any and `cascade` is set.
    fn blocking_dependents(
        &self,
        dropped: &BTreeSet<TableId>,
        cascade: bool,
    ) -> SqlResult<Vec<Dependent>> {
        let mut found = Vec::new();
        let types = self.catalog.types.iter().filter(|def| !dropped.contains(&TableId(def.oid())));
        for check in types.filter_map(|def| def.domain()).flat_map(|domain| &domain.checks) {
            if let Some(depends_on) = self.lost_object(check, dropped) {
                found.push(Dependent { object: format!("constraint {}", check.name), depends_on });
            }
        }
        for table in self.possible_dependents(dropped) {
            let keys = table.partition_columns().iter().map(|at| &table.columns[usize::from(*at)]);
            let mut calls = keys.flat_map(|key| &key.calls).copied().map(TableId);
            if let Some(function) = calls.find(|id| dropped.contains(id)) {
                let depends_on = self.describe_source(function);
                found.push(Dependent { object: describe_relation(table), depends_on });
            }
        }
        if cascade && let Some(Dependent { object, depends_on }) = found.first() {
            let operation = format!("dropping {depends_on} together with {object}");
            return Err(SqlError::unsupported(operation).with_hint(format!("Drop {object} first.")));
        }
        Ok(found)
    }

    /// Removes the `CHECK` constraints that use a `dropped` enum or relation from `changed`, or
    /// else from `table`, and lists them in `dependents`. Returns `None` if nothing is modified.
    fn without_checks(
        &self,
        table: &TableDef,
        mut changed: Option<TableDef>,
        dropped: &BTreeSet<TableId>,
        dependents: &mut Vec<Dependent>,
    ) -> Option<TableDef> {
        let is_lost = |ty: SqlType| {
            ty.element().unwrap_or(ty).is_enum()
                && ty.definition_oid().is_some_and(|oid| dropped.contains(&TableId(oid)))
        };
        // A column of a dropped type is itself a dependent.
        if table.columns.iter().any(|column| !column.hidden && is_lost(column.ty)) {
            return changed;
        }
        for check in &table.constraints.checks {
            let condition = Expr::from_bytes(check.condition.clone()).ok();
            let ty = condition.and_then(|expr| find_type(&expr, is_lost));
            let source = ty.map(describe_definition).or_else(|| self.lost_object(check, dropped));
            let Some(depends_on) = source else { continue };
            let object = format!("constraint {} on {}", check.name, describe_relation(table));
            dependents.push(Dependent { object, depends_on });
            let fresh = || TableDef { version: self.version, ..table.clone() };
            changed.get_or_insert_with(fresh).constraints.checks.retain(|kept| kept.id != check.id);
        }
        changed
    }

    /// Returns the definition of `table` without the defaults, `CHECK` constraints and indexes that
    /// call one of the dropped `functions`, and lists those objects in `dependents`. `changed` is
    /// the definition as already modified by this statement, if any, and is the starting point.
    /// Returns `None` if the table is unmodified. Generated columns that call the functions are
    /// kept, and their descriptions are appended to `columns`.
    fn without_calls(
        &self,
        table: &TableDef,
        mut changed: Option<TableDef>,
        functions: &[&Arc<FunctionDef>],
        dependents: &mut Vec<Dependent>,
        columns: &mut Vec<String>,
    ) -> Option<TableDef> {
        for def in functions {
            let calls = |calls: &[u32]| calls.contains(&def.oid);
            let on = format!("function {}", def.signature());
            let mut depends = |description| {
                dependents.push(Dependent { object: description, depends_on: on.clone() })
            };
            let existing = changed.as_ref().unwrap_or(table);
            let mut without = TableDef { version: self.version, ..existing.clone() };
            for (column, new) in existing.columns.iter().zip(&mut without.columns) {
                let description = format!("column {} of {}", column.name, describe_relation(table));
                if calls(&column.calls) && !column.hidden {
                    columns.push(description.clone());
                    depends(description);
                } else if column
                    .default
                    .as_ref()
                    .is_some_and(|default| calls_function(default, def))
                {
                    depends(format!("default value for {description}"));
                    new.default = None;
                }
            }
            let mut checks: Vec<&CheckDef> = existing.constraints.checks.iter().collect();
            checks.sort_by_key(|check| check.id);
            for check in checks.into_iter().filter(|check| calls(&check.calls)) {
                depends(format!("constraint {} on {}", check.name, describe_relation(table)));
            }
            without.constraints.checks.retain(|check| !calls(&check.calls));
            let runs_function = |trigger: &TriggerDef| {
                let mut conditions = trigger.condition.iter();
                trigger.function == def.oid
                    || conditions.any(|when| calls_function(&when.tree, def))
            };
            let mut triggers: Vec<_> =
                existing.constraints.triggers.iter().filter(|of| runs_function(of)).collect();
            triggers.sort_by_key(|trigger| trigger.oid);
            triggers.into_iter().for_each(|trigger| depends(describe_trigger(table, trigger)));
            without.constraints.triggers.retain(|trigger| !runs_function(trigger));
            let is_caller = |index: &IndexDef| {
                let column = |key: &IndexColumn| &existing.columns[usize::from(key.column)];
                index.columns.iter().map(column).any(|c| c.hidden && calls(&c.calls))
            };
            for index in drop_indexes(&mut without, is_caller) {
                depends(format!("index {}", index.name));
            }
            let is_same = without.columns == existing.columns
                && without.constraints == existing.constraints
                && without.indexes == existing.indexes;
            if !is_same {
                changed = Some(without);
            }
        }
        changed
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

    /// Describes the relation, type or function `id` that a view or policy depends on.
    fn describe_source(&self, id: TableId) -> String {
        if let Some(extension) = Extension::of_oid(id.0) {
            return describe_extension(extension);
        }
        let function = || self.catalog.functions.by_oid(id.0).map(|def| def.signature());
        match (self.catalog.tables.get(id), self.catalog.types.by_oid(id.0)) {
            (Some(table), _) => describe_relation(table),
            (None, Some(def)) => format!("{} {}", def.noun(), def.name()),
            (None, None) => format!("function {}", function().unwrap_or_default()),
        }
    }

    /// Returns the definition of `table` without the policies that name a `dropped` object, and
    /// lists them in `dependents`. `changed` is as for [`Resolver::without_foreign_keys`].
    fn without_policies(
        &self,
        table: &TableDef,
        mut changed: Option<TableDef>,
        dropped: &BTreeSet<TableId>,
        dependents: &mut Vec<Dependent>,
    ) -> Option<TableDef> {
        for policy in &table.security.policies {
            let Some(source) = policy.sources().find(|id| dropped.contains(id)) else { continue };
            let object = describe_policy(table, policy);
            dependents.push(Dependent { object, depends_on: self.describe_source(source) });
            let changed = changed.get_or_insert_with(|| table.clone());
            changed.security.policies.retain(|other| other.oid != policy.oid);
        }
        changed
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
        let has_function = !self.bound_functions(&dropped, &mut dependents).is_empty()
            || dropped.iter().any(is_function);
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

    /// Returns the definition of `table` without its foreign key links to and from the `dropped`
    /// tables, and lists the removed foreign keys in `dependents`. `changed` is the definition as
    /// already modified by this statement, if any, and is the starting point. Returns `None` if the
    /// table is unmodified.
    fn without_foreign_keys(
        &self,
        table: &TableRef,
        changed: Option<TableDef>,
        dropped: &BTreeSet<TableId>,
        dependents: &mut Vec<Dependent>,
    ) -> Option<TableDef> {
        let constraints = &table.constraints;
        let lost = constraints.foreign_keys.iter().filter(|key| dropped.contains(&key.references));
        let mut is_affected = constraints.referenced_by.iter().any(|child| dropped.contains(child));
        for key in lost {
            let depends_on = self.catalog.tables.get(key.references);
            let depends_on = depends_on.map_or(String::new(), |table| describe_relation(table));
            let description = format!("constraint {} on {}", key.name, describe_relation(table));
            dependents.push(Dependent { object: description, depends_on });
            is_affected = true;
        }
        if !is_affected {
            return changed;
        }
        let fresh = || TableDef { version: self.version, ..TableDef::clone(table) };
        let mut changed = changed.unwrap_or_else(fresh);
        changed.constraints.foreign_keys.retain(|key| !dropped.contains(&key.references));
        changed.constraints.referenced_by.retain(|child| !dropped.contains(child));
        Some(changed)
    }

    /// Returns a table's definition without the column defaults that reference a sequence or type in
    /// `dropped`, and lists those defaults in `dependents`. Returns `None` if the table has no such
    /// defaults. Fails with 2BP01 if an identity column needs the sequence.
    fn without_defaults(
        &self,
        table: &TableRef,
        dropped: &BTreeSet<TableId>,
        dependents: &mut Vec<Dependent>,
    ) -> SqlResult<Option<TableDef>> {
        let mut changed = None;
        for (k, column) in table.columns.iter().enumerate() {
            let Some(default) = &column.default else { continue };
            // A column of a dropped type is itself a dependent.
            let own = [column.ty.definition_oid(), column.domain.as_ref().map(|of| of.oid)];
            let mut named = default.objects().filter(|oid| {
                self.catalog.functions.by_oid(oid.0).is_none()
                    && *oid >= TableId::FIRST_USER
                    && !own.contains(&Some(oid.0))
            });
            let Some(sequence) = named.find(|id| dropped.contains(id)) else { continue };
            let sequence = self.describe_source(sequence);
            let (column, of) = (&column.name, describe_relation(table));
            if table.columns[k].identity.is_some() {
                let message =
                    format!("cannot drop {sequence} because column {column} of {of} requires it");
                return Err(SqlError::new(SqlState::DependentObjectsStillExist, message)
                    .with_hint(format!("You can drop column {column} of {of} instead.")));
            }
            dependents.push(Dependent {
                object: format!("default value for column {column} of {of}"),
                depends_on: sequence,
            });
            let fresh = || TableDef { version: self.version, ..TableDef::clone(table) };
            changed.get_or_insert_with(fresh).columns[k].default = None;
        }
        Ok(changed)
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
        let mut gone = DropSet::default();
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
            object: format!("function {}", def.signature()),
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
        let gone = DropSet { relations, functions, types, extensions };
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

    /// Describes each remaining column, attribute and stored expression whose type or collation is
    /// `dropped`, for the error or `CASCADE` notice.
    fn columns_of_types(&self, dropped: &BTreeSet<TableId>) -> Vec<Dependent> {
        let is_dropped = |oid: u32| dropped.contains(&TableId(oid));
        let lost = |ty: SqlType| {
            let oid = ty.definition_oid().or(ty.extension().map(Extension::first_oid));
            oid.is_some_and(is_dropped).then(|| describe_definition(ty))
        };
        let lost_domain = |domain: &Option<Arc<DomainDef>>| {
            let domain = domain.as_ref().filter(|domain| is_dropped(domain.oid))?;
            Some(format!("type {}{}", domain.name, if domain.is_array { "[]" } else { "" }))
        };
        let types = &self.catalog.types;
        let drops_collation =
            types.with_collations().any(|def| def.collation().is_some() && is_dropped(def.oid()));
        let mut dependents = Vec::new();
        for table in self.possible_dependents(dropped) {
            for column in table.columns.iter().filter(|column| !column.hidden) {
                let domain = lost_domain(&column.domain);
                let Some(depends_on) = domain.or_else(|| lost(column.ty)) else { continue };
                let object = format!("column {} of {}", column.name, describe_relation(table));
                dependents.push(Dependent { object, depends_on });
            }
            let mut found = None;
            for expr in drops_collation.then(|| stored_expressions(table)).into_iter().flatten() {
                expr.walk(&mut |node| {
                    if let Expr::Collate { ty, explicit: true, .. } = node {
                        found = found.take().or_else(|| lost(*ty));
                    }
                });
            }
            dependents.extend(found.map(|depends_on| Dependent {
                object: format!("an index or constraint of {}", describe_relation(table)),
                depends_on,
            }));
        }
        for def in types.iter().filter(|def| !is_dropped(def.oid())) {
            let TypeDef { kind: TypeKind::Composite(def), field_domains, .. } = &**def else {
                continue;
            };
            dependents.extend(def.fields.iter().zip(&def.field_ids).filter_map(|(field, id)| {
                let domain = field_domains.get(id).and_then(|oid| types.domain(*oid));
                let object = format!("column {} of composite type {}", field.name, def.name);
                Some(Dependent {
                    object,
                    depends_on: lost_domain(&domain).or_else(|| lost(field.ty))?,
                })
            }));
        }
        dependents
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

/// Returns the definition of `table` without its parts that need one of the dropped `extensions`. The
/// other arguments are as for [`Resolver::without_calls`].
fn without_extensions(
    table: &TableDef,
    mut changed: Option<TableDef>,
    extensions: &[&ExtensionDef],
    dependents: &mut Vec<Dependent>,
    columns: &mut Vec<String>,
) -> Option<TableDef> {
    for def in extensions {
        let (needs, on) = (Dependence(def.extension), describe_extension(def.extension));
        let (rest, removed) = needs.remove_from(changed.as_ref().unwrap_or(table));
        if !removed.is_empty() {
            changed = Some(rest);
        }
        columns.extend(needs.generated_columns(table));
        let objects = needs.generated_columns(table).chain(removed);
        dependents.extend(objects.map(|object| Dependent { object, depends_on: on.clone() }));
    }
    changed
}

/// Describes the user-defined type or collation that `ty` refers to.
fn describe_definition(ty: SqlType) -> String {
    match ty.collation() {
        Some(collation) => format!("collation {}", collation.def().name),
        None => format!("type {}", ty.info().sql_name),
    }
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

fn calls_function(tree: &StoredTree, def: &FunctionDef) -> bool {
    tree.needs(&Dependency::Object(TableId(def.oid)))
}

/// Describes a trigger for an error message, as in `trigger audit on table account`.
pub(super) fn describe_trigger(table: &TableDef, trigger: &TriggerDef) -> String {
    format!("trigger {} on {}", trigger.name, describe_relation(table))
}

pub(crate) fn describe_policy(table: &TableDef, policy: &PolicyDef) -> String {
    format!("policy {} on {}", policy.name, describe_relation(table))
}
