//! Calls of user-defined functions that are not inlined. A statement with such a call is
//! [procedural](basalt_plan::procedural).

use basalt_ast::{Query, Statement, TableAlias};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::transaction_ids::{
    CURRENT_SNAPSHOT, CURRENT_XACT_ID, SCHEMA, SET_TRACKING, TABLE_NAME, TXID_CURRENT,
    TXID_CURRENT_SNAPSHOT,
};
use basalt_expr::function::{Body, UserBody};
use basalt_expr::{Expr, user_function};
use basalt_parser::{Stmt, parse_cached, split_statements};
use basalt_plan::logical::{ProjectSet, SetExpansion};
use basalt_plan::{Logical, ResultColumn};
use basalt_types::composite::{CompositeField, CompositeType};
use basalt_types::function_def::{DomainRef, FunctionBody, FunctionDef, FunctionVolatility};
use basalt_types::{SqlType, quote_identifier};

use super::sql_function::{SqlCall, reads_outer_row, set_result_domains};
use super::subquery::Correlation;
use crate::bind::query::{BoundQuery, as_dml};
use crate::bind::{Binder, ExprBinder, Scope};

impl Binder<'_> {
    /// Returns whether the calls of `def` can be replaced with its body.
    pub(in crate::bind) fn may_inline(&self, def: &FunctionDef) -> bool {
        let is_plain = |ty: SqlType| !ty.is_row() && ty != SqlType::Void;
        let needs_own_snapshot =
            self.choices.calls_volatile_functions && def.volatility == FunctionVolatility::Volatile;
        let is_simple = !self.forbids_inlining
            && !needs_own_snapshot
            && !def.domains().any(|domain| self.restricts_values(domain))
            && !self.has_inlined_enough()
            && !matches!(def.body, FunctionBody::Plugin | FunctionBody::Plpgsql)
            && !def.is_procedure
            && !def.is_security_definer
            && def.settings.is_empty()
            && def.returns.ty.is_none_or(is_plain)
            && def.inputs().all(|input| input.ty != SqlType::Record)
            // The body may return such an argument as its only column.
            && (def.returns.relation.is_none() || def.inputs().all(|input| !input.ty.is_row()))
            && !self.function_stack.contains(&def.oid);
        is_simple && !mentions_itself(def) && is_one_query(&def.query)
    }

    /// Returns whether `domain` rejects or changes any value of its base type.
    fn restricts_values(&self, domain: &DomainRef) -> bool {
        let def = self.context.catalog.user_type_by_oid(domain.oid);
        let def = def.as_ref().and_then(|def| def.domain());
        def.is_none_or(|def| !def.nullable || !def.checks.is_empty() || def.typmod >= 0)
    }

    /// Returns whether `value` calls a routine that is declared `VOLATILE` and is not inlined.
    pub(in crate::bind) fn calls_volatile_routine(&self, value: &Expr) -> bool {
        value.has_call(|function| {
            let def = self.context.catalog.function_by_oid(function.oid);
            matches!(function.body, Body::User(_))
                && def.is_some_and(|def| def.volatility == FunctionVolatility::Volatile)
        })
    }

    /// Returns the type of the result of `def`, or of each of its rows.
    pub(in crate::bind) fn result_type(&mut self, def: &FunctionDef) -> SqlResult<SqlType> {
        if let Some(row) = self.returned_row_type(def) {
            return Ok(SqlType::Composite(row));
        }
        match (def.returns.ty, def.returns.columns.as_slice()) {
            (Some(SqlType::Trigger | SqlType::EventTrigger), _) => {
                let message = "trigger functions can only be called as triggers";
                Err(SqlError::new(SqlState::FeatureNotSupported, message))
            }
            (Some(ty), _) | (None, &[(_, ty)]) => Ok(ty),
            (None, columns) => {
                let field = |(name, ty): &(String, SqlType)| CompositeField {
                    name: name.clone(),
                    ty: *ty,
                    typmod: -1,
                };
                CompositeType::anonymous(columns.iter().map(field).collect())
                    .map(SqlType::Composite)
            }
        }
    }

    pub(super) fn user_call(&mut self, call: SqlCall, row: SqlType) -> Expr {
        let SqlCall { def, args, checked_domain: domain, .. } = call;
        let name = format!("{}.{}", quote_identifier(&def.schema), quote_identifier(&def.name));
        self.calls_user_code = true;
        self.access.effects.calls_volatile_routine |=
            def.volatility == FunctionVolatility::Volatile;
        self.access.effects.calls_stable_routine |= def.volatility == FunctionVolatility::Stable;
        user_function::call(
            def.oid,
            name,
            args,
            UserBody { row, is_set: def.returns.is_set, domain },
        )
    }

    /// Binds `pg_trigger_depth()`. Only the routine context of the triggers knows the answer, so it
    /// counts as user code, with the OID 0.
    pub(super) fn trigger_depth(&mut self) -> Expr {
        self.calls_user_code = true;
        let body = UserBody { row: SqlType::Int4, is_set: false, domain: None };
        user_function::call(0, "pg_trigger_depth".into(), Vec::new(), body)
    }

    /// Turns `value` into a call of user code if it calls a built-in function that runs statements
    /// on the table of [transaction IDs](basalt_catalog::transaction_ids).
    pub(super) fn with_transaction_ids(
        &mut self,
        value: Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let Expr::Call { function, args } = &value else { return Ok(value) };
        let is_stored = self.is_printed || self.needs_inlining;
        let uses_table = match function.oid {
            // A constraint keeps the built-in function, which returns an ID but cannot assign one.
            TXID_CURRENT | CURRENT_XACT_ID if is_stored => false,
            TXID_CURRENT | CURRENT_XACT_ID => {
                self.context.catalog.relation(SCHEMA, TABLE_NAME).is_some()
            }
            TXID_CURRENT_SNAPSHOT | CURRENT_SNAPSHOT | SET_TRACKING => true,
            _ => false,
        };
        if !uses_table || matches!(function.body, Body::User(_)) {
            return Ok(value);
        }
        if is_stored {
            return Err(user_function::not_procedural(function));
        }
        self.calls_user_code = true;
        let body = UserBody { row: function.result, is_set: false, domain: None };
        let call = user_function::call(function.oid, function.name.to_string(), args.clone(), body);
        if args.is_empty() && self.may_evaluate_once(at) {
            self.evaluated_once(call, at)
        } else {
            Ok(call)
        }
    }

    /// Binds a call within the clause `at`.
    pub(super) fn user_call_value(
        &mut self,
        call: SqlCall,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let (ty, is_set) = (self.result_type(&call.def)?, call.def.returns.is_set);
        let is_fixed =
            call.def.volatility != FunctionVolatility::Volatile && call.args.iter().all(is_fixed);
        let value = self.user_call(call, ty);
        if is_set {
            return self.expansion_in_expr(at, |_| Ok(SetExpansion { array: value, ty }));
        }
        if is_fixed && self.may_evaluate_once(at) {
            self.evaluated_once(value, at)
        } else {
            Ok(value)
        }
    }

    /// Returns whether a value in the clause `at` may be [evaluated once](Self::evaluated_once).
    pub(super) fn may_evaluate_once(&self, at: &ExprBinder<'_>) -> bool {
        (at.clause == "WHERE" || at.clause.starts_with("JOIN")) && !self.in_branch
    }

    /// Wraps a [fixed](is_fixed) `value` in a subquery, so that it is evaluated once and an index
    /// can look it up.
    pub(super) fn evaluated_once(
        &mut self,
        value: Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let ty = value.ty();
        let columns =
            vec![ResultColumn { name: String::new(), ty, typmod: -1, origin: None, domain: None }];
        let plan = Logical::Project { input: Box::new(Logical::one_row()), exprs: vec![value] };
        let correlation = Correlation { arguments: Vec::new(), is_correlated: false };
        self.bound_scalar_subquery(BoundQuery { plan, columns }, correlation, at)
    }

    /// Binds a call in `FROM`. Returns the plan of its rows, and a scope with its columns.
    pub(super) fn user_call_rows(
        &mut self,
        call: SqlCall,
        alias: Option<&TableAlias>,
        with_ordinality: bool,
    ) -> SqlResult<(Logical, Scope)> {
        let def = call.def.clone();
        let declared = self.result_type(&def)?;
        let ty = self.with_column_definitions(declared, alias)?;
        let value = self.user_call(call, ty);
        let mut plan = match def.returns.is_set {
            true => elements_of(value, ty),
            false => Logical::Project { input: Box::new(Logical::one_row()), exprs: vec![value] },
        };
        match (&mut plan, with_ordinality) {
            (Logical::ProjectSet(set), true) => set.with_ordinality = true,
            (Logical::Project { exprs, .. }, true) => {
                exprs.push(Expr::constant(basalt_types::Datum::Int8(1), SqlType::Int8))
            }
            _ => {}
        }
        let name = super::sql_function::scalar_column_name(&def, alias);
        let mut bound = self.expand_rows(plan, &name)?;
        set_result_domains(&mut bound, &def);
        let (plan, mut scope) = self.aliased(bound, &def.name, alias)?;
        scope
            .tables
            .iter_mut()
            .for_each(|table| table.is_scalar = !ty.is_row() && !with_ordinality);
        Ok((plan, scope))
    }

    /// Returns the type of a function's rows in `FROM`, which `alias` must define if it is
    /// `record`.
    pub(in crate::bind) fn with_column_definitions(
        &mut self,
        declared: SqlType,
        alias: Option<&TableAlias>,
    ) -> SqlResult<SqlType> {
        let mut fields = Vec::new();
        for column in alias.iter().flat_map(|alias| &alias.columns) {
            let Some(ty) = &column.data_type else { continue };
            let resolved = self.resolve_type(ty)?;
            fields.push(CompositeField {
                name: column.name.value.clone(),
                ty: resolved.ty,
                typmod: resolved.typmod,
            });
        }
        let message = match (declared, fields.is_empty()) {
            (SqlType::Record, false) => {
                return CompositeType::anonymous(fields).map(SqlType::Composite);
            }
            (SqlType::Record, true) => {
                "a column definition list is required for functions returning \"record\""
            }
            (_, true) => return Ok(declared),
            (SqlType::Composite(row), _) if row.is_anonymous() => {
                "a column definition list is redundant for a function with OUT parameters"
            }
            (SqlType::Composite(_), _) => {
                "a column definition list is redundant for a function returning a named composite type"
            }
            _ => "a column definition list is only allowed for functions returning \"record\"",
        };
        Err(SqlError::new(SqlState::SyntaxError, message))
    }

    /// Replaces the first column of `plan` with its fields, or calls it `name` if it has none. A
    /// second column is the ordinality.
    pub(super) fn expand_rows(&mut self, plan: Logical, name: &str) -> SqlResult<BoundQuery> {
        let types = plan.types();
        self.record_expanded_row(0, types[0]);
        let mut named = match Expr::column(0, types[0]) {
            row if matches!(types[0], SqlType::Composite(_)) => self.exprs.fields(&row)?,
            value => vec![(name.to_owned(), value)],
        };
        named.extend(types.get(1).map(|ty| ("ordinality".to_owned(), Expr::column(1, *ty))));
        let column = |(name, value): &(String, Expr)| ResultColumn {
            name: name.clone(),
            ty: value.ty(),
            typmod: value.typmod(),
            origin: None,
            domain: None,
        };
        let columns = named.iter().map(column).collect();
        let exprs = named.into_iter().map(|(_, value)| value).collect();
        Ok(BoundQuery { plan: Logical::Project { input: Box::new(plan), exprs }, columns })
    }
}

/// Returns whether `value` is the same for all rows of a statement.
pub(super) fn is_fixed(value: &Expr) -> bool {
    !value.reads_columns() && !value.is_volatile() && !reads_outer_row(std::slice::from_ref(value))
}

/// Returns a plan with one row per element of `array`. The elements have the type `ty`.
pub(super) fn elements_of(array: Expr, ty: SqlType) -> Logical {
    let (input, sets) = (Box::new(Logical::one_row()), vec![SetExpansion { array, ty }]);
    Logical::ProjectSet(ProjectSet { input, sets, with_ordinality: false, keeps_empty: false })
}

/// Returns whether the body of `def` seems to call `def` itself.
fn mentions_itself(def: &FunctionDef) -> bool {
    let body = def.query.to_lowercase();
    body.match_indices(&def.name.to_lowercase()).any(|(at, name)| {
        let is_continued = body[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        !is_continued
            && body[at + name.len()..].trim_start_matches('"').trim_start().starts_with('(')
    }) && !super::function::is_built_in(&def.name)
}

/// Returns whether `text` has no more than one statement, which is a query that writes nothing. An
/// invalid text counts as one, so that inlining reports its error.
fn is_one_query(text: &str) -> bool {
    if split_statements(text).is_ok_and(|all| all.count() > 1) {
        return false;
    }
    let writes = |query: &Query| {
        let mut ctes = query.with.iter().flat_map(|with| &with.ctes);
        as_dml(query).is_some() || ctes.any(|cte| as_dml(&cte.query).is_some())
    };
    match parse_cached(text).ok().flatten().as_deref().map(|parsed| &parsed.stmt) {
        Some(Stmt::Sql(statement)) => {
            matches!(&**statement, Statement::Query(query) if !writes(query))
        }
        Some(_) => false,
        None => true,
    }
}
