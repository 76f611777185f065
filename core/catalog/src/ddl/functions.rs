//! User-defined functions: their catalog storage, `CREATE FUNCTION` and
//! `ALTER FUNCTION … OWNER TO`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{SqlError, SqlResult, SqlState, UserId, Wire};
use basalt_expr::Expr;
use basalt_types::function_def::{
    FunctionDef, FunctionReturn, FunctionVolatility, Parameter, ParameterMode,
};
use basalt_types::schema::{CheckDef, ColumnDef, TableRef};

use super::inlined_calls::{copies_in, has_copy, has_marked_call};
use super::namespaces::TEMPORARY_PREFIX;
use super::{Resolver, SchemaOp, check_name};
use crate::catalog::{Access, Catalog};

/// All user-defined functions, operators and casts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Functions {
    by_oid: BTreeMap<u32, Arc<FunctionDef>>,
    /// The OIDs of the operators and casts, which the binder looks through for every operator.
    aliases: BTreeSet<u32>,
}

impl Functions {
    pub fn is_empty(&self) -> bool {
        self.by_oid.is_empty()
    }

    pub fn by_oid(&self, oid: u32) -> Option<&Arc<FunctionDef>> {
        self.by_oid.get(&oid)
    }

    /// Returns the user-defined function or the [built-in routine](super::built_in_routines) with
    /// this OID.
    pub fn callable(&self, oid: u32) -> Option<&Arc<FunctionDef>> {
        self.by_oid(oid).or_else(|| super::built_in_routines::all().find(|def| def.oid == oid))
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<FunctionDef>> {
        self.by_oid.values()
    }

    /// Iterates over the functions, procedures and aggregates.
    pub fn routines(&self) -> impl Iterator<Item = &Arc<FunctionDef>> {
        self.iter().filter(|def| def.alias.is_none())
    }

    /// Iterates over the operators, casts and text search configurations.
    pub fn aliases(&self) -> impl Iterator<Item = &Arc<FunctionDef>> {
        self.aliases.iter().filter_map(|oid| self.by_oid(*oid))
    }

    /// Returns all overloads of the function `schema.name`.
    pub fn named(&self, schema: &str, name: &str) -> impl Iterator<Item = &Arc<FunctionDef>> {
        self.iter().filter(move |def| def.schema == schema && def.name == name)
    }

    /// Adds a function or replaces its definition.
    pub(crate) fn put(&mut self, def: Arc<FunctionDef>) {
        self.aliases.extend(def.alias.map(|_| def.oid));
        self.by_oid.insert(def.oid, def);
    }

    pub(crate) fn remove(&mut self, oid: u32) {
        self.aliases.remove(&oid);
        self.by_oid.remove(&oid);
    }
}

/// Returns the OIDs of the relations, functions and types that the defaults and the SQL-standard
/// body of `def` name, of the domains in its signature, and of an aggregate's support functions. A
/// body that is given as a string is resolved at run time and depends on nothing.
pub fn bound_objects(def: &FunctionDef) -> impl Iterator<Item = u32> {
    let named = def.trees().flat_map(|tree| tree.objects()).map(|oid| oid.0);
    named.chain(def.domains().map(|domain| domain.oid)).chain(def.support_functions())
}

impl Wire for Functions {
    fn write(&self, w: &mut Writer) {
        w.varint(self.by_oid.len() as u64);
        for def in self.by_oid.values() {
            def.write(w);
        }
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let mut functions = Functions::default();
        for def in r.list(Arc::<FunctionDef>::read)? {
            functions.put(def);
        }
        Ok(functions)
    }
}

impl Resolver<'_> {
    /// Returns the schema change that implements `CREATE [OR REPLACE] FUNCTION`. `def` has no OID
    /// yet: a new function is assigned one, and a replaced function keeps its OID and owner.
    pub(super) fn create_function(
        &mut self,
        def: &FunctionDef,
        or_replace: bool,
    ) -> SqlResult<Option<SchemaOp>> {
        let catalog = self.catalog;
        let temp_schema = self.prepare_schema(&def.schema)?.map(SchemaOp::PutNamespace);
        check_name(&def.name)?;
        for ty in def.signature_types() {
            self.check_type_usage(ty)?;
        }
        def.domains().try_for_each(|domain| self.check_type_oid(domain.oid))?;
        let mut existing = catalog.functions.named(&def.schema, &def.name);
        let existing = existing.find(|existing| existing.types() == def.types());
        let (oid, owner) = match existing {
            // Calls are resolved by base types, so they could not choose between the two.
            Some(existing) if !input_types(existing).eq(input_types(def)) => {
                let feature = "overloading a function by a domain and its base type";
                return Err(SqlError::unsupported(feature)
                    .with_detail(format!("Function {} exists.", existing.signature())));
            }
            Some(existing) if or_replace => {
                catalog.check(self.requester, Access::OwnFunction(existing))?;
                check_replaceable(existing, def)?;
                check_not_inlined(catalog, existing, def)?;
                (existing.oid, existing.owner)
            }
            Some(_) => {
                let message = match def.alias {
                    Some(_) => format!("{} {} already exists", def.noun(), def.name),
                    None => {
                        format!("function \"{}\" already exists with same argument types", def.name)
                    }
                };
                return Err(SqlError::new(SqlState::DuplicateFunction, message));
            }
            // The owner is the requesting user, because `def.owner` may come from a plan that was
            // cached for another user.
            None => (self.allocate_oid(), self.requester),
        };
        let def = FunctionDef { oid, owner, version: self.version, ..def.clone() };
        let ops = temp_schema.into_iter().chain([SchemaOp::PutFunction(def.into())]);
        Ok(SchemaOp::batch(ops.collect()))
    }

    pub(super) fn alter_functions_owner(
        &self,
        oids: &[u32],
        owner: UserId,
    ) -> SqlResult<Option<SchemaOp>> {
        let mut ops = Vec::with_capacity(oids.len());
        for def in oids.iter().filter_map(|oid| self.catalog.functions.by_oid(*oid)) {
            if def.owner == owner {
                continue;
            }
            self.catalog.check(self.requester, Access::OwnFunction(def))?;
            self.check_new_owner(owner, &def.schema)?;
            let def = FunctionDef { owner, version: self.version, ..FunctionDef::clone(def) };
            ops.push(SchemaOp::PutFunction(def.into()));
        }
        Ok(SchemaOp::batch(ops))
    }

    /// Renames a function, or moves it to another schema.
    pub(super) fn move_function(
        &self,
        oid: u32,
        to: &super::ObjectName,
    ) -> SqlResult<Option<SchemaOp>> {
        let catalog = self.catalog;
        let Some(def) = catalog.functions.by_oid(oid) else {
            return Err(SqlError::new(
                SqlState::UndefinedFunction,
                format!("function with OID {oid} does not exist"),
            ));
        };
        catalog.check(self.requester, Access::OwnFunction(def))?;
        let is_temporary = |schema: &str| schema.starts_with(TEMPORARY_PREFIX);
        if def.schema != to.schema && (is_temporary(&def.schema) || is_temporary(&to.schema)) {
            let message = "cannot move objects into or out of temporary schemas";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        catalog.check(self.requester, Access::CreateIn(catalog.namespaces.require(&to.schema)?))?;
        check_name(&to.name)?;
        let (schema, name) = (to.schema.clone(), to.name.clone());
        let moved = FunctionDef { schema, name, version: self.version, ..FunctionDef::clone(def) };
        if catalog
            .functions
            .named(&to.schema, &to.name)
            .any(|other| other.oid != oid && other.types() == def.types())
        {
            let message = format!(
                "function {} already exists in schema \"{}\"",
                moved.signature(),
                to.schema
            );
            return Err(SqlError::new(SqlState::DuplicateFunction, message));
        }
        Ok(Some(SchemaOp::PutFunction(moved.into())))
    }
}

/// Returns the OIDs of the declared types of the input parameters of `def`.
fn input_types(def: &FunctionDef) -> impl Iterator<Item = u32> {
    def.inputs().map(Parameter::type_oid)
}

/// Returns whether the indexes of `table` can be rebuilt when a function that they call changes.
fn can_rebuild_indexes(table: &TableRef) -> bool {
    !table.is_partitioned() && !table.is_partition()
}

impl Catalog {
    /// Returns the tables whose expressions must be bound again if the function `oid` changes.
    pub fn tables_bound_to(&self, oid: u32) -> Vec<TableRef> {
        let calls = |column: &ColumnDef| column.hidden && column.calls.contains(&oid);
        let is_bound = |table: &&TableRef| {
            can_rebuild_indexes(table) && table.columns.iter().any(calls)
                || copies_in(table, oid).next().is_some()
        };
        self.tables.referrers([oid]).filter(is_bound).cloned().collect()
    }
}

/// Fails with 0A000 if `new` can return other results than `existing`, and a stored expression has
/// a copy of the old body that would stay in force.
fn check_not_inlined(
    catalog: &Catalog,
    existing: &FunctionDef,
    new: &FunctionDef,
) -> SqlResult<()> {
    // Trees also differ in the names that their objects had when they were stored.
    let body = |def: &FunctionDef| match &def.tree {
        Some(tree) => {
            let text = crate::stored_tree::text(tree, catalog);
            basalt_types::stored_name::display(&text, |oid| Some(format!("${oid}")))
        }
        None => def.query.trim().to_owned(),
    };
    if body(existing) == body(new) && existing.is_strict == new.is_strict {
        return Ok(());
    }
    let oid = existing.oid;
    let in_check = |check: &CheckDef| has_copy(&check.condition, &check.calls, oid);
    // The statement goes on to bind the copies again, which needs a mark on each call.
    let is_marked = existing.alias.is_none()
        && existing.inputs().all(|input| input.mode != ParameterMode::Variadic);
    let in_table = |table: &&TableRef| {
        // It also rebuilds the indexes, whose expressions are hidden columns.
        let is_rebound = |column: &ColumnDef| {
            if column.hidden {
                can_rebuild_indexes(table)
            } else {
                existing.volatility == FunctionVolatility::Immutable
            }
        };
        let in_column = |column: &ColumnDef| {
            column.generated.is_some() && column.calls.contains(&oid) && !is_rebound(column)
        };
        let has_marks = |encoded: &bytes::Bytes| {
            is_marked && Expr::from_bytes(encoded.clone()).is_ok_and(|expr| has_marked_call(&expr))
        };
        table.columns.iter().any(in_column) || !copies_in(table, oid).all(has_marks)
    };
    let mut domains = catalog.types.iter().filter_map(|def| def.domain());
    let user = if let Some(table) = catalog.tables.referrers([oid]).find(in_table) {
        format!("table {}", table.name)
    } else if let Some(domain) = domains.find(|domain| domain.checks.iter().any(in_check)) {
        format!("domain {}", domain.name)
    } else {
        return Ok(());
    };
    let message = format!("cannot change {} because {user} uses it", existing.description());
    Err(SqlError::new(SqlState::FeatureNotSupported, message).with_hint(
        "Drop the constraint, index or generated column first, and add it again afterward.",
    ))
}

/// Checks that `CREATE OR REPLACE` keeps the function's return type and parameter names and removes
/// no parameter defaults. Fails with 42P13 otherwise.
fn check_replaceable(existing: &FunctionDef, new: &FunctionDef) -> SqlResult<()> {
    let kind = existing.noun().to_uppercase();
    let invalid = |message: String| {
        Err(SqlError::new(SqlState::InvalidFunctionDefinition, message)
            .with_hint(format!("Use DROP {kind} {} first.", existing.signature())))
    };
    if existing.is_procedure != new.is_procedure
        || existing.alias != new.alias
        || existing.aggregate.is_some() != new.aggregate.is_some()
    {
        let kind = if existing.aggregate.is_some() { "an aggregate" } else { "a" };
        return Err(SqlError::new(SqlState::WrongObjectType, "cannot change routine kind")
            .with_detail(format!("\"{}\" is {kind} {}.", existing.name, existing.noun())));
    }
    // The columns of a table's row type may have changed since the function was created.
    let shape = |returns: &FunctionReturn| {
        let relation = returns
            .relation
            .as_deref()
            .and_then(|text| basalt_types::stored_name::referenced_oids(text).next());
        let domains = returns.domains.iter().enumerate();
        let domains =
            Vec::from_iter(domains.filter_map(|(at, of)| Some((at, of.as_ref()?.type_oid))));
        (returns.is_set, returns.ty, domains, relation.ok_or_else(|| returns.columns.clone()))
    };
    if shape(&existing.returns) != shape(&new.returns) {
        return invalid("cannot change return type of existing function".into());
    }
    for (old, new) in existing.inputs().zip(new.inputs()) {
        if !old.name.is_empty() && old.name != new.name {
            return invalid(format!("cannot change name of input parameter \"{}\"", old.name));
        }
        if old.default.is_some() && new.default.is_none() {
            return invalid("cannot remove parameter defaults from existing function".into());
        }
    }
    Ok(())
}
