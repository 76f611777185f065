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

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_expr::function;
use basalt_types::SqlType;
use basalt_types::function_def::{FunctionBody, FunctionDef};
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{
    CheckDef, ColumnDef, IndexColumn, IndexDef, RelationKind, TableDef, TableRef,
};
use basalt_types::user_type::TypeDef;

use super::constraints::forget_expressions;
use super::namespaces::{self, Namespace};
use super::pending_drop::is_set_aside;
use super::table_builder::Draft;
use super::types::is_over;
use super::{
    DropRequest, ObjectName, PUBLIC_SCHEMA, Relation, Resolver, SchemaOp, ViewAfter, sequences,
};
use crate::catalog::{Access, kind_word};

/// The maximum number of dependent objects listed in a message. The rest are only counted.
const DEPENDENTS_SHOWN: usize = 100;
/// How PostgreSQL's messages refer to the targets of a statement that drops more than one object.
const SEVERAL_OBJECTS: &str = "desired object(s)";

/// An object that depends on a dropped object, as described in error details and notices.
struct Dependent {
    /// The description of the dependent object, such as `table t`.
    what: String,
    /// The description of the object that it depends on, such as `schema s`.
    on: String,
}

/// The objects that one statement drops.
#[derive(Default)]
struct Gone<'a> {
    relations: Vec<&'a TableRef>,
    functions: Vec<&'a Arc<FunctionDef>>,
    types: Vec<&'a Arc<TypeDef>>,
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
        Ok(SchemaOp::of(ops))
    }

    fn drop_relations(&mut self, request: &DropRequest) -> SqlResult<Vec<SchemaOp>> {
        let mut dropped = Vec::with_capacity(request.names.len());
        for name in &request.names {
            match self.catalog.tables.relation(&name.schema, &name.name) {
                Some(Relation::Table(id)) => {
                    let Some(table) = self.catalog.tables.get(id) else { continue };
                    check_kind(request.kind, table)?;
                    self.check_drop(table)?;
                    dropped.push(table);
                }
                Some(Relation::Index(..)) => {
                    return Err(other_kind(request.kind, &name.name, "index"));
                }
                None => self.missing(request, name)?,
            }
        }
        let what = match dropped.as_slice() {
            [one] => shown(one),
            _ => SEVERAL_OBJECTS.into(),
        };
        let gone = Gone { relations: dropped, ..Gone::default() };
        self.drop_with_dependents(gone, &what, request.cascade, Vec::new())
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
            self.catalog.check(self.by, Access::OwnFunction(def))?;
            functions.push(def);
        }
        let what = match functions.as_slice() {
            [one] => format!("function {}", one.signature()),
            _ => SEVERAL_OBJECTS.into(),
        };
        let gone = Gone { functions, ..Gone::default() };
        Ok(SchemaOp::of(self.drop_with_dependents(gone, &what, cascade, Vec::new())?))
    }

    /// Returns the changes that drop the objects in `dropped`, their owned sequences and, with
    /// `cascade`, all dependent objects. `named` lists dependents that the caller has already
    /// found. Without `cascade`, fails with 2BP01 if there are any dependents.
    fn drop_with_dependents(
        &mut self,
        mut dropped: Gone<'a>,
        what: &str,
        cascade: bool,
        named: Vec<Dependent>,
    ) -> SqlResult<Vec<SchemaOp>> {
        let mut gone: BTreeSet<TableId> = dropped.relations.iter().map(|table| table.id).collect();
        for table in &dropped.relations {
            gone.extend(self.sequences_of(table.id).map(|sequence| sequence.id));
        }
        let (mut dependents, mut columns) = (named, Vec::new());
        let (mut of_types, of_functions) = self.add_callers(&mut dropped);
        let Gone { functions, types, .. } = dropped;
        gone.extend(self.set_aside_with(&types, &functions));
        let of_columns = self.columns_of_types(&types, &gone);
        if cascade && !of_columns.is_empty() {
            return Err(SqlError::unsupported(
                "dropping a type together with the columns that use it",
            )
            .with_hint("Drop the columns first."));
        }
        of_types.extend(of_columns);
        // A view's `sources` also contains the OIDs of the functions that it calls.
        gone.extend(functions.iter().map(|def| TableId(def.oid)));
        let mut of_views = Vec::new();
        self.add_views(&mut gone, &mut of_views);
        let mut changed = Vec::new();
        // Tables that are pending drop are skipped, because their foreign keys are checked again if
        // the dropping transaction rolls back.
        let stays = |table: &&TableRef| !gone.contains(&table.id) && !is_set_aside(table);
        for table in self.catalog.tables.iter().filter(stays) {
            let without = self.without_defaults(table, &gone, &mut dependents)?;
            let without = self.without_keys(table, without, &gone, &mut dependents);
            let found = (&mut dependents, &mut columns);
            let without = self.without_calls(table, without, &functions, found);
            changed.extend(without.map(|without| SchemaOp::AlterTable(Arc::new(without))));
        }
        dependents.extend(of_types.into_iter().chain(of_views).chain(of_functions));
        if !cascade && !dependents.is_empty() {
            return Err(still_needed(what, &dependents));
        }
        if let Some(column) = columns.first() {
            let what = format_args!("dropping a function together with generated {column}");
            return Err(SqlError::unsupported(what).with_hint("Drop the column first."));
        }
        self.notices.extend(cascades(&dependents));
        let is_relation = |id: &TableId| functions.iter().all(|def| def.oid != id.0);
        let relations = gone.into_iter().filter(is_relation).map(SchemaOp::DropTable);
        let types = types.iter().map(|def| SchemaOp::DropType(def.oid()));
        let functions = functions.iter().map(|def| SchemaOp::DropFunction(def.oid));
        Ok(changed.into_iter().chain(relations).chain(types).chain(functions).collect())
    }

    /// Returns the pending-drop tables that use one of the dropped types or functions, along with
    /// their sequences. Such tables do not block the drop, but they cannot be restored afterward.
    fn set_aside_with(
        &self,
        types: &[&Arc<TypeDef>],
        functions: &[&Arc<FunctionDef>],
    ) -> Vec<TableId> {
        let needs = |table: &&TableRef| {
            let calls = (&mut Vec::new(), &mut Vec::new());
            types.iter().any(|def| table.columns.iter().any(|column| is_over(column, def)))
                || self.without_calls(table, None, functions, calls).is_some()
        };
        let tables = self.catalog.tables.iter().filter(|table| is_set_aside(table)).filter(needs);
        let with_sequences = |table: &TableRef| {
            let sequences = self.sequences_of(table.id).map(|sequence| sequence.id);
            sequences.chain([table.id]).collect::<Vec<TableId>>()
        };
        tables.flat_map(with_sequences).collect()
    }

    /// Adds the domains and functions that call a dropped function, directly or transitively, to
    /// `dropped`. Returns the dependent domains and the dependent functions.
    fn add_callers(&self, gone: &mut Gone<'a>) -> (Vec<Dependent>, Vec<Dependent>) {
        let catalog = self.catalog;
        let (mut of_types, mut of_functions) = (Vec::new(), Vec::new());
        let mut open = gone.functions.clone();
        while let Some(called) = open.pop() {
            let on = format!("function {}", called.signature());
            for def in catalog.types.iter() {
                let Some(domain) = def.domain() else { continue };
                let mut calls = domain.checks.iter().flat_map(|check| &check.calls);
                let is_made = calls.any(|oid| *oid == called.oid)
                    || domain
                        .default
                        .as_ref()
                        .is_some_and(|default| self.may_call(default, called));
                if is_made && !gone.types.contains(&def) {
                    let what = format!("type {}", def.name());
                    of_types.push(Dependent { what, on: on.clone() });
                    gone.types.push(def);
                }
            }
            for def in catalog.functions.iter() {
                // A function body given as a string is resolved at run time and creates no
                // dependency.
                let is_bound = def.body != FunctionBody::Text && self.may_call(&def.query, called);
                if is_bound && !gone.functions.contains(&def) {
                    let what = format!("function {}", def.signature());
                    of_functions.push(Dependent { what, on: on.clone() });
                    gone.functions.push(def);
                    open.push(def);
                }
            }
        }
        (of_types, of_functions)
    }

    /// Removes the defaults, `CHECK` constraints and indexes that call a dropped function from a
    /// table's definition, starting from `changed` if it is set. Returns `None` if the table is
    /// unmodified. Dependent generated columns are not removed but are appended to `columns`.
    fn without_calls(
        &self,
        table: &TableDef,
        mut changed: Option<TableDef>,
        functions: &[&Arc<FunctionDef>],
        (dependents, columns): (&mut Vec<Dependent>, &mut Vec<String>),
    ) -> Option<TableDef> {
        for def in functions {
            let calls = |calls: &[u32]| calls.contains(&def.oid);
            let on = format!("function {}", def.signature());
            let mut depends = |what| dependents.push(Dependent { what, on: on.clone() });
            let known = changed.as_ref().unwrap_or(table);
            let mut without = TableDef { version: self.version, ..known.clone() };
            for (column, new) in known.columns.iter().zip(&mut without.columns) {
                let what = format!("column {} of {}", column.name, shown(table));
                if calls(&column.calls) && !column.hidden {
                    columns.push(what.clone());
                    depends(what);
                } else if column.default.as_ref().is_some_and(|default| self.may_call(default, def))
                {
                    depends(format!("default value for {what}"));
                    new.default = None;
                }
            }
            let mut checks: Vec<&CheckDef> = known.constraints.checks.iter().collect();
            checks.sort_by_key(|check| check.id);
            for check in checks.into_iter().filter(|check| calls(&check.calls)) {
                depends(format!("constraint {} on {}", check.name, shown(table)));
            }
            without.constraints.checks.retain(|check| !calls(&check.calls));
            let is_made = |index: &IndexDef| {
                let column = |key: &IndexColumn| &known.columns[usize::from(key.column)];
                index.columns.iter().map(column).any(|c| c.hidden && calls(&c.calls))
            };
            for index in known.indexes.iter().filter(|index| is_made(index)) {
                depends(format!("index {}", index.name));
            }
            without.indexes.retain(|index| !is_made(index));
            forget_expressions(&mut without);
            let is_same = without.columns == known.columns
                && without.constraints == known.constraints
                && without.indexes == known.indexes;
            if !is_same {
                changed = Some(without);
            }
        }
        changed
    }

    /// Adds the views that depend on a dropped object, directly or transitively, to `dropped` and
    /// `dependents`.
    fn add_views(&self, gone: &mut BTreeSet<TableId>, dependents: &mut Vec<Dependent>) {
        let mut open: Vec<TableId> = gone.iter().copied().collect();
        while let Some(id) = open.pop() {
            for view in self.views_of(id) {
                if gone.contains(&view.id) {
                    continue;
                }
                let function = || self.catalog.functions.by_oid(id.0).map(|def| def.signature());
                let on = match self.catalog.tables.get(id) {
                    Some(table) => shown(table),
                    None => format!("function {}", function().unwrap_or_default()),
                };
                dependents.push(Dependent { what: shown(view), on });
                gone.insert(view.id);
                open.push(view.id);
            }
        }
    }

    /// Returns the changes that drop the views that read a dropped column, and the views that
    /// depend on those views. Without `cascade`, fails with 2BP01 if there are any.
    pub(super) fn drop_readers(
        &mut self,
        draft: &Draft,
        column: &str,
        cascade: bool,
    ) -> SqlResult<Vec<SchemaOp>> {
        let column_of_table = format!("column {column} of {}", shown(&draft.table));
        let reads = |view: &&ViewAfter| view.reads.iter().any(|read| read == column);
        let readers = draft.views.iter().filter(reads);
        let readers = readers.filter_map(|view| self.catalog.tables.get(view.id));
        let (mut gone, mut dependents) = (BTreeSet::new(), Vec::new());
        for view in readers {
            dependents.push(Dependent { what: shown(view), on: column_of_table.clone() });
            gone.insert(view.id);
        }
        self.add_views(&mut gone, &mut dependents);
        if !cascade && !dependents.is_empty() {
            return Err(still_needed(&column_of_table, &dependents));
        }
        self.notices.extend(cascades(&dependents));
        Ok(gone.into_iter().map(SchemaOp::DropTable).collect())
    }

    /// Removes the foreign keys to dropped tables, and the back-references from dropped tables,
    /// from a table's definition, starting from `changed` if it is set. Returns `None` if the table
    /// is unmodified.
    fn without_keys(
        &self,
        table: &TableRef,
        changed: Option<TableDef>,
        gone: &BTreeSet<TableId>,
        dependents: &mut Vec<Dependent>,
    ) -> Option<TableDef> {
        let constraints = &table.constraints;
        let lost = constraints.foreign_keys.iter().filter(|key| gone.contains(&key.references));
        let mut is_concerned = constraints.referenced_by.iter().any(|child| gone.contains(child));
        for key in lost {
            let on = self.catalog.tables.get(key.references);
            let on = on.map_or(String::new(), |table| shown(table));
            let what = format!("constraint {} on {}", key.name, shown(table));
            dependents.push(Dependent { what, on });
            is_concerned = true;
        }
        if !is_concerned {
            return changed;
        }
        let fresh = || TableDef { version: self.version, ..TableDef::clone(table) };
        let mut changed = changed.unwrap_or_else(fresh);
        changed.constraints.foreign_keys.retain(|key| !gone.contains(&key.references));
        changed.constraints.referenced_by.retain(|child| !gone.contains(child));
        Some(changed)
    }

    /// Returns a table's definition without the defaults that reference a dropped sequence, or
    /// `None` if it has no such defaults. Fails with 2BP01 if an identity column needs the
    /// sequence.
    fn without_defaults(
        &self,
        table: &TableRef,
        gone: &BTreeSet<TableId>,
        dependents: &mut Vec<Dependent>,
    ) -> SqlResult<Option<TableDef>> {
        let mut changed = None;
        for (k, column) in table.columns.iter().enumerate() {
            let mut named = column.default.iter().flat_map(|default| sequences::named_in(default));
            let Some(sequence) = named.find(|id| gone.contains(id)) else { continue };
            let sequence = self.catalog.tables.get(sequence).map_or(String::new(), |s| shown(s));
            let (column, of) = (&column.name, shown(table));
            if table.columns[k].identity.is_some() {
                let message =
                    format!("cannot drop {sequence} because column {column} of {of} requires it");
                return Err(SqlError::new(SqlState::DependentObjectsStillExist, message)
                    .with_hint(format!("You can drop column {column} of {of} instead.")));
            }
            dependents.push(Dependent {
                what: format!("default value for column {column} of {of}"),
                on: sequence,
            });
            let fresh = || TableDef { version: self.version, ..TableDef::clone(table) };
            changed.get_or_insert_with(fresh).columns[k].default = None;
        }
        Ok(changed)
    }

    /// Checks that the user may drop a relation. A schema's owner may drop any relation in the
    /// schema.
    fn check_drop(&self, table: &TableRef) -> SqlResult<()> {
        let catalog = self.catalog;
        let namespace = catalog.namespaces.get(&table.schema);
        if namespace.is_some_and(|n| catalog.check(self.by, Access::Own(n)).is_ok()) {
            return Ok(());
        }
        catalog.check(self.by, Access::DropTable(table))
    }

    fn drop_indexes(&mut self, request: &DropRequest) -> SqlResult<Vec<SchemaOp>> {
        let mut changed: BTreeMap<TableId, TableDef> = BTreeMap::new();
        for object in &request.names {
            let name = &object.name;
            let Some(relation) = self.catalog.tables.relation(&object.schema, name) else {
                self.missing(request, object)?;
                continue;
            };
            let (table, index) = self.index(name, relation)?;
            if table.is_constraint(index) {
                return Err(needed_by_constraint(name, &table.name));
            }
            let table = changed.entry(table.id).or_insert(table);
            table.indexes.retain(|i| i.id != index);
            forget_expressions(table);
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
                    catalog.check(self.by, Access::Own(found))?;
                    dropped.push(found);
                }
                None => self.missing(request, object)?,
            }
        }
        let relations: Vec<&TableRef> =
            dropped.iter().flat_map(|schema| catalog.tables.in_schema(&schema.name)).collect();
        let what = match dropped.as_slice() {
            [one] => format!("schema {}", one.name),
            _ => SEVERAL_OBJECTS.into(),
        };
        // An owned sequence is part of its table and is not listed as a separate dependent.
        let stands_alone =
            |table: &&&TableRef| table.sequence().is_none_or(|sequence| sequence.owner.is_none());
        let types: Vec<&Arc<TypeDef>> =
            dropped.iter().flat_map(|schema| catalog.types.in_schema(&schema.name)).collect();
        let named = relations
            .iter()
            .filter(stands_alone)
            .map(|table| Dependent { what: shown(table), on: format!("schema {}", table.schema) });
        let named = named.chain(types.iter().map(|def| Dependent {
            what: format!("type {}", def.name()),
            on: format!("schema {}", def.schema),
        }));
        let functions = catalog.functions.iter();
        let functions: Vec<&Arc<FunctionDef>> = functions
            .filter(|def| dropped.iter().any(|schema| schema.name == def.schema))
            .collect();
        let named = named.chain(functions.iter().map(|def| Dependent {
            what: format!("function {}", def.signature()),
            on: format!("schema {}", def.schema),
        }));
        let named = named.collect();
        let gone = Gone { relations, functions, types };
        let mut ops = self.drop_with_dependents(gone, &what, request.cascade, named)?;
        ops.extend(dropped.iter().map(|namespace| SchemaOp::DropNamespace(namespace.id)));
        Ok(ops)
    }

    fn drop_types(&mut self, request: &DropRequest) -> SqlResult<Vec<SchemaOp>> {
        let mut dropped: Vec<&Arc<TypeDef>> = Vec::with_capacity(request.names.len());
        for object in &request.names {
            match self.catalog.types.get(&object.schema, &object.name) {
                Some(found) => {
                    self.catalog.check(self.by, Access::OwnType(found))?;
                    dropped.push(found);
                }
                None => self.missing(request, object)?,
            }
        }
        let what = match dropped.as_slice() {
            [one] => format!("type {}", one.name()),
            _ => SEVERAL_OBJECTS.into(),
        };
        let gone = Gone { types: dropped, ..Gone::default() };
        self.drop_with_dependents(gone, &what, request.cascade, Vec::new())
    }

    /// Returns the columns that use one of `types` as dependents, skipping the tables in `dropped`.
    fn columns_of_types(
        &self,
        types: &[&Arc<TypeDef>],
        gone: &BTreeSet<TableId>,
    ) -> Vec<Dependent> {
        let mut dependents = Vec::new();
        for def in types {
            let columns = self.columns_of_type(def, gone);
            dependents.extend(columns.map(|(column, table)| Dependent {
                what: format!("column {} of {}", column.name, shown(table)),
                on: format!("type {}{}", def.name(), brackets(column)),
            }));
        }
        dependents
    }

    /// Returns whether SQL text appears to call a function. The function's name must be followed by
    /// a parenthesis, and must be schema-qualified unless no other function has the same name.
    fn may_call(&self, text: &str, def: &FunctionDef) -> bool {
        let others = self.catalog.functions.iter().filter(|other| other.name == def.name);
        let is_only = others.count() == 1 && function::named(&def.name).next().is_none();
        let (text, name) = (text.to_lowercase(), def.name.to_lowercase());
        let schema = def.schema.to_lowercase();
        let means_it = |before: &str| match before.trim_end_matches('"').strip_suffix('.') {
            Some(before) => before.trim_end_matches('"').ends_with(&schema),
            None => is_only,
        };
        text.match_indices(&name).any(|(at, _)| {
            let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
            let behind = text[at + name.len()..].trim_start_matches('"').trim_start();
            !text[..at].ends_with(is_word) && behind.starts_with('(') && means_it(&text[..at])
        })
    }

    /// Handles a missing object: emits a notice with `IF EXISTS`, and fails otherwise.
    fn missing(&mut self, request: &DropRequest, object: &ObjectName) -> SqlResult<()> {
        let message = format!("{} \"{}\" does not exist", request.kind.word(), object.name);
        if request.if_exists {
            self.skip(SqlState::SuccessfulCompletion, message);
            return Ok(());
        }
        Err(SqlError::new(request.kind.undefined(), message))
    }
}

/// Returns the suffix for a column's type name: `[]` for an array of an enum, and otherwise
/// nothing.
fn brackets(column: &ColumnDef) -> &'static str {
    if matches!(column.ty, SqlType::EnumArray(_)) { "[]" } else { "" }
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
    let fits = match table.kind {
        RelationKind::Table => kind == ObjectKind::Table,
        RelationKind::Sequence(_) => kind == ObjectKind::Sequence,
        RelationKind::View(_) => kind == ObjectKind::View,
        RelationKind::MaterializedView { .. } => kind == ObjectKind::MaterializedView,
    };
    if fits { Ok(()) } else { Err(other_kind(kind, &table.name, kind_word(table))) }
}

fn other_kind(kind: ObjectKind, name: &str, is: &str) -> SqlError {
    let message = format!("\"{name}\" is not a {}", kind.word());
    let article = if is == "index" { "an" } else { "a" };
    SqlError::new(SqlState::WrongObjectType, message)
        .with_hint(format!("Use DROP {} to remove {article} {is}.", is.to_uppercase()))
}

/// Describes a relation for a message, such as `table t`. The name is schema-qualified unless it is
/// in `public`.
pub(super) fn shown(table: &TableDef) -> String {
    let word = kind_word(table);
    match table.schema.as_str() {
        PUBLIC_SCHEMA => format!("{word} {}", table.name),
        schema => format!("{word} {schema}.{}", table.name),
    }
}

/// Returns the 2BP01 error that lists the dependent objects that block a drop.
fn still_needed(what: &str, dependents: &[Dependent]) -> SqlError {
    let pronoun = if what == SEVERAL_OBJECTS { "them" } else { "it" };
    let message = format!("cannot drop {what} because other objects depend on {pronoun}");
    let line = |dependent: &Dependent| format!("{} depends on {}", dependent.what, dependent.on);
    SqlError::new(SqlState::DependentObjectsStillExist, message)
        .with_detail(listed(dependents.iter().map(line).collect()))
        .with_hint("Use DROP ... CASCADE to drop the dependent objects too.")
}

/// Returns the notice that reports the objects dropped by `CASCADE`, or `None` if there are none. A
/// single object is named in the message, and several are listed in the detail.
fn cascades(dependents: &[Dependent]) -> Option<SqlError> {
    let line = |dependent: &Dependent| format!("drop cascades to {}", dependent.what);
    let notice = |message: String| SqlError::new(SqlState::SuccessfulCompletion, message);
    match dependents {
        [] => None,
        [one] => Some(notice(line(one))),
        several => {
            let message = format!("drop cascades to {} other objects", several.len());
            Some(notice(message).with_detail(listed(several.iter().map(line).collect())))
        }
    }
}

fn listed(mut lines: Vec<String>) -> String {
    let more = lines.len().saturating_sub(DEPENDENTS_SHOWN);
    lines.truncate(DEPENDENTS_SHOWN);
    if more > 0 {
        lines.push(format!("and {more} other objects"));
    }
    lines.join("\n")
}
