//! The choice between a built-in and a user-defined function or type of the same name.
//!
//! As in PostgreSQL (manual, "Type Conversion: Functions"), all visible functions compete by their
//! argument types, and the search path decides only between equal signatures. A name that
//! PostgreSQL does not have, such as `datetime` or `bucket_id`, never hides a user's object.
//!
//! A [stored tree](super::resolved_tree) refers to every user-defined object by OID. An unqualified
//! name in it is therefore built in, and no function or type that is created later can capture it.

use basalt_ast::{Arguments, QualifiedName, TypeName};
use basalt_base::SqlResult;
use basalt_expr::overload::{self, OverloadChoice};
use basalt_expr::{Expr, aggregate, function};
use basalt_types::SqlType;
use basalt_types::extension::Extension;

use super::expr::arguments::{Notation, strip_void_params};
use super::expr::sql_function::call_signature;
use super::query::row_functions::json_record_signature;
use super::{Binder, CATALOG_SCHEMA, ExprBinder, type_names};

/// The lowest OID of the functions that PostgreSQL's catalog does not list.
const FIRST_OWN_OID: u32 = 15_000;
/// The cost of binding the arguments of a call twice, in expression nodes beyond their own.
const TRIAL_NODES: usize = 16;

/// Returns whether `name(…)` is a construct of PostgreSQL's grammar and not a function call.
fn is_special_form(name: &str) -> bool {
    matches!(
        name,
        "coalesce"
            | "greatest"
            | "least"
            | "nullif"
            | "current_time"
            | "current_timestamp"
            | "localtime"
            | "localtimestamp"
    )
}

/// Returns whether PostgreSQL 15 has no built-in function called `name`, although Basalt does.
fn is_own_function(name: &str) -> bool {
    let aggregates = aggregate::AGGREGATES.iter().filter(|aggregate| aggregate.name == name);
    let oids = function::named(name).map(|function| function.oid);
    let lowest = oids.chain(aggregates.map(|aggregate| aggregate.oid)).min();
    lowest.is_some_and(|oid| oid >= FIRST_OWN_OID || function::is_later_addition(oid))
        && !name.starts_with("pg_")
}

impl Binder<'_> {
    /// Returns whether the names in the text being bound were resolved when it was stored.
    pub(super) fn has_resolved_names(&self) -> bool {
        let is_stored_statement = self.variables.is_stored && self.function_stack.is_empty();
        self.in_resolved_text || is_stored_statement || self.is_in_stored_text()
    }

    /// Runs `bind` on stored or generated text, in which unqualified names are built in.
    pub(super) fn with_resolved_names<T>(&mut self, bind: impl FnOnce(&mut Self) -> T) -> T {
        let saved = std::mem::replace(&mut self.in_resolved_text, true);
        let bound = bind(self);
        self.in_resolved_text = saved;
        bound
    }

    /// Returns the position of `schema` in the search path, or `usize::MAX` if it is not listed.
    fn path_position(&self, schema: &str) -> usize {
        self.schemas().position(|listed| listed == schema).unwrap_or(usize::MAX)
    }

    /// Returns whether a user-defined function competes with the built-in function `name`.
    pub(super) fn has_user_overload(&self, name: &QualifiedName) -> bool {
        !self.has_resolved_names()
            && !is_special_form(&name.name)
            && !self.sql_functions(name).is_empty()
    }

    /// Returns whether a call of `name`, which is also built in, means a user-defined function.
    ///
    /// # Errors
    /// `42725` if no function matches `args` best.
    pub(super) fn prefers_user_function(
        &self,
        name: &QualifiedName,
        args: &[Expr],
        notation: Notation<'_>,
    ) -> SqlResult<bool> {
        if !self.has_user_overload(name) {
            return Ok(false);
        }
        let types: Vec<SqlType> = args.iter().map(Expr::ty).collect();
        let mut candidates = Vec::new();
        for def in self.sql_functions(name) {
            let position = self.path_position(&def.schema);
            let signature = call_signature(&def, &types, notation);
            candidates.extend(signature.map(|signature| (signature, position, true)));
        }
        if candidates.is_empty() || !notation.names.is_empty() || is_own_function(&name.name) {
            return Ok(!candidates.is_empty());
        }
        let mut built_in = overload::built_in_signatures(&name.name, &types, self.exprs.installed);
        built_in.extend(aggregate::signatures(&name.name, &types));
        // The binder implements `unnest` of an array without an entry in the function table.
        if name.name == "unnest" && matches!(types[..], [ty] if ty.element().is_some()) {
            built_in.push((0, vec![SqlType::AnyElement]));
        }
        built_in.extend(json_record_signature(&name.name, &types).map(|signature| (0, signature)));
        // Applications define their own `random(int, int)` where PostgreSQL lacks it.
        built_in.retain(|(oid, _)| !function::is_later_addition(*oid));
        for (oid, signature) in built_in {
            let mut installed = self.context.catalog.extensions().iter();
            let extension = installed.find(|def| Some(def.extension) == Extension::of_oid(oid));
            let schema = extension.map_or(CATALOG_SCHEMA, |def| &def.schema);
            candidates.push((signature, self.path_position(schema), false));
        }
        // An earlier schema hides a later one that has the same signature.
        candidates.sort();
        candidates.dedup_by(|later, earlier| later.0 == earlier.0);
        let candidates = candidates.into_iter().map(|(signature, _, is_user)| (is_user, signature));
        match overload::choose_overload(candidates.collect(), &types, &types) {
            OverloadChoice::One(is_user) => Ok(is_user),
            OverloadChoice::None => Ok(false),
            OverloadChoice::Ambiguous => Err(overload::ambiguous_function(&name.name, &types)),
        }
    }

    /// Like [`Binder::prefers_user_function`], for a call whose `arguments` are bound differently
    /// if it is built in, as those of an aggregate are. Binds them in a copy of the clause `at`.
    pub(super) fn is_user_call(
        &mut self,
        name: &QualifiedName,
        arguments: &Arguments,
        at: &ExprBinder<'_>,
    ) -> SqlResult<bool> {
        if arguments.star || !self.has_user_overload(name) {
            return Ok(false);
        }
        let args = self.trial_arguments(arguments, at)?;
        self.prefers_user_function(name, &args, Notation::of(arguments))
    }

    /// Binds `arguments` in a copy of the clause `at`, in order to learn their types.
    pub(super) fn trial_arguments(
        &mut self,
        arguments: &Arguments,
        at: &ExprBinder<'_>,
    ) -> SqlResult<Vec<Expr>> {
        let mut trial = ExprBinder::new(at.scope, at.clause);
        (trial.aggregates, trial.allows_marks) = (Some(Vec::new()), true);
        trial.named_windows = at.named_windows;
        let subqueries = self.subqueries.len();
        let passed = Vec::from_iter(self.outer.iter().map(|outer| outer.arguments.len()));
        let args = arguments.exprs.iter().map(|arg| self.expr(arg, &mut trial));
        let args = strip_void_params(args.collect::<SqlResult<_>>()?);
        self.subqueries.truncate(subqueries);
        // An enclosing query would have to group by the columns that only the trial has read.
        for (outer, count) in self.outer.iter_mut().zip(passed) {
            outer.arguments.truncate(count);
        }
        // The work doubles with each level of nested calls.
        self.charge_inlined_nodes(TRIAL_NODES + args.iter().map(Expr::node_count).sum::<usize>())?;
        Ok(args)
    }

    /// Returns the name of the user-defined type that `ty`, which is not an array, means although
    /// it is also built in. Returns `None` if there is no such type.
    pub(super) fn preferred_user_type(&self, ty: &TypeName) -> Option<QualifiedName> {
        if self.has_resolved_names() || ty.name.schema.is_some() || !ty.modifiers.is_empty() {
            return None;
        }
        let (name, catalog_position) = (&ty.name, self.path_position(CATALOG_SCHEMA));
        let limit = if type_names::is_own_name(&name.name) { usize::MAX } else { catalog_position };
        let is_preferred = limit > 0
            && self
                .type_schema(&name.name)
                .is_some_and(|schema| self.path_position(schema) < limit);
        is_preferred.then(|| name.clone())
    }
}
