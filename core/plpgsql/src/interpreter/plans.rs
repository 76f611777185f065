//! Planning of embedded SQL, and evaluation of expressions.
//!
//! Each statement keeps its last plan. The plan is replaced when the catalog, the role or the
//! search path changes, or when a variable that it refers to has another definition of its type.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::RowSink;
use basalt_parser::Variables;
use basalt_plan::{Plan, Prepared};
use basalt_types::composite::CompositeType;
use basalt_types::{Datum, SqlType};

use super::Interpreter;
use crate::ast::{CachedPlan, Reference, Sql};
use crate::value::Value;

/// The number of uses after which a plan is requested again, because its tables may have grown.
const USES_MAX: u32 = 256;
/// The number of parameters for which a statement reserves space, so that later ones can reuse it.
const PARAMS_RESERVED: usize = 8;

/// The names, row types and parameter types of the transition tables that a statement mentions.
type TransitionTypes = Vec<(String, CompositeType, SqlType)>;

/// A statement that is ready to run.
pub struct Bound {
    pub plan: Rc<CachedPlan>,
    pub params: Vec<Datum>,
}

/// A sink that keeps the first row and counts all.
#[derive(Default)]
pub struct FirstRow {
    pub row: Option<Vec<Datum>>,
    pub count: u64,
}

impl RowSink for FirstRow {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        self.row.get_or_insert_with(|| values.to_vec());
        self.count += 1;
        Ok(())
    }

    fn restart(&mut self) {
        *self = FirstRow::default();
    }
}

impl Interpreter<'_> {
    /// Returns the value of `reference`, or `None` if its variable has no such field.
    fn referenced(&self, reference: &Reference) -> Option<(SqlType, Datum)> {
        let value = &self.values[reference.slot];
        match &reference.field {
            None => Some((value.ty(), value.to_datum())),
            Some(name) => value.field(name).map(|field| (field.ty(), field.to_datum())),
        }
    }

    /// Returns the error for using the field `name` of the variable in `slot`, which has none.
    pub(super) fn missing_field(&self, slot: usize, name: &str) -> SqlError {
        let record = &self.program.variables[slot].name;
        if self.values[slot].ty() == SqlType::Record {
            let message = format!("record \"{record}\" is not assigned yet");
            return SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_detail("The tuple structure of a not-yet-assigned record is indeterminate.");
        }
        SqlError::new(
            SqlState::UndefinedColumn,
            format!("record \"{record}\" has no field \"{name}\""),
        )
    }

    /// Plans `sql` unless its plan is current, and collects its parameters. With `rows_needed`, the
    /// statement may stop after that many rows.
    #[inline(always)]
    pub(super) fn bind(&mut self, sql: &Sql, rows_needed: Option<u64>) -> SqlResult<Bound> {
        let (current, mut params) = self.collect(sql);
        let plan = match current {
            Ok(plan) => plan,
            Err(tables) => {
                let plan = Rc::new(self.plan(sql, tables, rows_needed)?);
                sql.plan.replace(Some(plan.clone()));
                plan
            }
        };
        params.truncate(plan.prepared.params.len());
        Ok(Bound { plan, params })
    }

    /// Like [`Interpreter::bind`], but returns `None` instead of planning.
    pub(super) fn bind_if_planned(&mut self, sql: &Sql) -> Option<Bound> {
        let (current, mut params) = self.collect(sql);
        let plan = current.ok()?;
        params.truncate(plan.prepared.params.len());
        Some(Bound { plan, params })
    }

    /// Returns the plan of `sql` if that is current, or else the transition tables to plan it with.
    /// Also returns the values of its references and of those tables.
    #[inline(always)]
    fn collect(&mut self, sql: &Sql) -> (Result<Rc<CachedPlan>, TransitionTypes>, Vec<Datum>) {
        let cached = sql.plan.borrow().clone();
        let (mut params, mut is_same) = (std::mem::take(&mut self.spare_params), true);
        if params.capacity() < sql.references.len() {
            params = Vec::with_capacity(sql.references.len().max(PARAMS_RESERVED));
        }
        let planned = cached.as_ref().map_or(&[][..], |plan| &plan.types);
        for (at, reference) in sql.references.iter().enumerate() {
            let ty = match (&self.values[reference.slot], &reference.field) {
                (Value::Plain(ty, datum), None) => {
                    params.push(datum.clone());
                    Some(*ty)
                }
                _ => self.referenced(reference).map(|(ty, datum)| {
                    params.push(datum);
                    ty
                }),
            };
            is_same &= planned.get(at).is_some_and(|planned| is_identical(*planned, ty));
        }
        // A generated query has no source, and may use `$1` for its own purposes.
        let text = if sql.source.is_empty() { "" } else { &sql.text };
        let tables = self.add_transition_tables(text, &mut params);
        let plan = match cached {
            Some(plan)
                if is_same
                    && plan.uses.replace(plan.uses.get() + 1) < USES_MAX
                    && plan.tables == tables
                    && plan.tables.iter().zip(&tables).all(|(a, b)| a.1.is_identical(b.1))
                    && plan.user == self.sql_runner.user()
                    && self.sql_runner.is_current(&plan.prepared) =>
            {
                Ok(plan)
            }
            _ => Err(tables),
        };
        (plan, params)
    }

    /// Keeps the allocation of a finished statement's `params` for the next statement.
    #[inline(always)]
    pub(super) fn recycle(&mut self, mut params: Vec<Datum>) {
        params.clear();
        self.spare_params = params;
    }

    /// Returns the transition tables that `text` may mention, and appends their parameters.
    #[inline(always)]
    fn add_transition_tables(&self, text: &str, params: &mut Vec<Datum>) -> TransitionTypes {
        let Some(row_type) = self.row_type.filter(|_| !self.transition_tables.is_empty()) else {
            return Vec::new();
        };
        let (text, mut tables) = (text.to_lowercase(), Vec::new());
        for table in self.transition_tables {
            if text.contains(&table.name.to_lowercase()) {
                params.extend([Datum::Null, table.rows.clone()]);
                tables.push((table.name.clone(), row_type, table.rows_type));
            }
        }
        tables
    }

    fn plan(
        &mut self,
        sql: &Sql,
        tables: TransitionTypes,
        rows_needed: Option<u64>,
    ) -> SqlResult<CachedPlan> {
        let type_of = |reference| self.referenced(reference).map(|(ty, _)| ty);
        let types: Vec<Option<SqlType>> = sql.references.iter().map(type_of).collect();
        let resolved = sql.references.iter().zip(&types);
        let named = resolved.filter_map(|(reference, ty)| Some((reference.name.clone(), (*ty)?)));
        let named: Vec<(String, SqlType)> = named.collect();
        let planned = self.prepare_with(&sql.text, &named, &tables);
        let mut prepared = planned.map_err(|error| self.explain_missing_field(sql, error))?;
        // A lookup by key is faster without a limit.
        if let (Some(at), Some(count), Plan::Query(_)) = (sql.limit_at, rows_needed, &prepared.plan)
            && prepared.sole_expression().is_none()
        {
            let (before, after) = sql.text.split_at(at);
            let limited = format!("{before} LIMIT {count} {after}");
            prepared = self.prepare_with(&limited, &named, &tables).unwrap_or(prepared);
        }
        Ok(self.cached(prepared, types, tables))
    }

    fn cached(
        &self,
        prepared: Arc<Prepared>,
        types: Vec<Option<SqlType>>,
        tables: TransitionTypes,
    ) -> CachedPlan {
        let (user, is_expression) = (self.sql_runner.user(), prepared.is_expression());
        let (row_type, needs_cursor, uses) = (Cell::new(None), Cell::new(None), Cell::new(0));
        let (batch_misses, batch_skips) = (Cell::new(0), Cell::new(0));
        CachedPlan {
            prepared,
            user,
            types,
            tables,
            is_expression,
            row_type,
            needs_cursor,
            uses,
            batch_misses,
            batch_skips,
        }
    }

    /// Plans `text` with one parameter for each of the variables `named`, followed by two for each
    /// of the transition `tables`.
    fn prepare_with(
        &mut self,
        text: &str,
        named: &[(String, SqlType)],
        tables: &[(String, CompositeType, SqlType)],
    ) -> SqlResult<Arc<Prepared>> {
        let (mut names, mut types): (Vec<String>, Vec<SqlType>) = named.iter().cloned().unzip();
        for (name, row_type, rows_type) in tables {
            names.extend(Variables::table_parameters(name));
            types.extend([SqlType::Composite(*row_type), *rows_type]);
        }
        let variables = Variables {
            scope: "$".into(),
            names,
            conflict: self.program.options.conflict,
            is_stored: self.program.options.is_stored,
            is_lazy: false,
        };
        match self.sql_runner.prepare(&variables.declare_in(text), &types) {
            // A statement without a query may mention a name that happens to be a variable's.
            Err(error) if error == Variables::not_allowed() => self.sql_runner.prepare(text, &[]),
            planned => planned,
        }
    }

    /// Plans a statement of `EXECUTE`, whose parameters are numbered.
    pub(super) fn bind_dynamic(&mut self, text: &str, using: &[Value]) -> SqlResult<Bound> {
        let mut params: Vec<Datum> = using.iter().map(Value::to_datum).collect();
        let tables = self.add_transition_tables(text, &mut params);
        let prepared = if tables.is_empty() {
            self.sql_runner.prepare(text, &using.iter().map(Value::ty).collect::<Vec<_>>())?
        } else {
            let named = (1..).zip(using).map(|(number, value)| (format!("${number}"), value.ty()));
            self.prepare_with(text, &named.collect::<Vec<_>>(), &tables)?
        };
        if prepared.params.len() > params.len() {
            let message = format!("there is no parameter ${}", prepared.params.len());
            return Err(SqlError::new(SqlState::UndefinedParameter, message));
        }
        params.truncate(prepared.params.len());
        Ok(Bound { plan: Rc::new(self.cached(prepared, Vec::new(), tables)), params })
    }

    /// Replaces the binder's `error` about a name in `sql` if that name was meant to be a variable.
    fn explain_missing_field(&self, sql: &Sql, error: SqlError) -> SqlError {
        if let Some(number) =
            error.message.strip_prefix("column \"$").and_then(|rest| rest.split_once('"'))
        {
            let message = format!("there is no parameter ${}", number.0);
            return SqlError::new(SqlState::UndefinedParameter, message);
        }
        for reference in sql.references.iter().filter(|known| self.referenced(known).is_none()) {
            let (Some((record, field)), true) =
                (reference.name.rsplit_once('.'), self.values[reference.slot].ty().is_row())
            else {
                continue;
            };
            let record = record.rsplit('.').next().unwrap_or(record);
            let is_meant = match error.state {
                SqlState::UndefinedTable => error.message.ends_with(&format!("table \"{record}\"")),
                SqlState::UndefinedColumn => {
                    error.message.contains(&format!("\"{field}\" not found"))
                }
                _ => false,
            };
            if is_meant {
                return self.missing_field(reference.slot, field);
            }
        }
        error
    }

    /// Runs `body`, during which error reports quote `source`.
    pub(super) fn quoting<T>(
        &mut self,
        kind: &'static str,
        source: &Rc<str>,
        body: impl FnOnce(&mut Self) -> SqlResult<T>,
    ) -> SqlResult<T> {
        self.trace.sql.replace(Some((kind, source.clone())));
        let result = body(self).map_err(|error| {
            // As in PostgreSQL, an error with a position does not repeat the statement.
            if error.fields.position.is_some() { error } else { self.trace.locate(error) }
        });
        self.trace.sql.replace(None);
        result
    }

    /// Evaluates an expression.
    pub(super) fn evaluate(&mut self, sql: &Sql) -> SqlResult<Value> {
        if let (true, [Reference { slot, field, .. }]) = (sql.is_reference, &sql.references[..]) {
            let variable = &self.values[*slot];
            let value =
                field.as_ref().map_or_else(|| Some(variable.clone()), |name| variable.field(name));
            if let Some(value) = value {
                return Ok(value);
            }
        }
        let bound = self.quoting(sql.kind, &sql.source, |this| this.bind(sql, None))?;
        let Bound { plan, params } = &bound;
        let columns = plan.prepared.columns.as_deref().unwrap_or_default();
        let subject = if sql.kind == "SQL expression" { "query" } else { "assignment source" };
        let [column] = columns else {
            let message = format!("{subject} returned {} columns", columns.len());
            return Err(SqlError::new(SqlState::SyntaxError, message));
        };
        if plan.is_expression {
            let value = Value::Plain(column.ty, self.sql_runner.evaluate(&plan.prepared, params)?);
            self.recycle(bound.params);
            return Ok(value);
        }
        let mut first = FirstRow::default();
        self.quoting(sql.kind, &sql.source, |this| this.execute(&bound, &mut first))?;
        if first.count > 1 {
            let message = "query returned more than one row";
            return Err(SqlError::new(SqlState::CardinalityViolation, message));
        }
        Ok(Value::Plain(column.ty, first.row.and_then(|mut row| row.pop()).unwrap_or(Datum::Null)))
    }

    /// Evaluates the expression of `RETURN`. If that is a variable, takes its value instead of
    /// copying it.
    pub(super) fn evaluate_last(&mut self, sql: &Sql) -> SqlResult<Value> {
        match &sql.references[..] {
            [Reference { slot, field: None, .. }] if sql.is_reference => {
                Ok(std::mem::replace(&mut self.values[*slot], Value::null(SqlType::Unknown)))
            }
            _ => self.evaluate(sql),
        }
    }

    /// Evaluates an expression and casts it to `ty`.
    pub(super) fn evaluate_as(&mut self, sql: &Sql, ty: SqlType) -> SqlResult<Datum> {
        let value = self.evaluate(sql)?;
        Ok(self.cast(value, &ty.into())?.into_datum())
    }

    pub(super) fn holds(&mut self, condition: &Sql) -> SqlResult<bool> {
        Ok(self.evaluate_as(condition, SqlType::Bool)? == Datum::Bool(true))
    }

    /// Evaluates an expression as an `integer`. Returns `None` for NULL.
    pub(super) fn integer(&mut self, sql: &Sql) -> SqlResult<Option<i32>> {
        // A subscript is usually the variable of a loop.
        if let (true, [Reference { slot, field: None, .. }]) =
            (sql.is_reference, &sql.references[..])
            && let Value::Plain(SqlType::Int4, Datum::Int4(value)) = self.values[*slot]
        {
            return Ok(Some(value));
        }
        Ok(if let Datum::Int4(value) = self.evaluate_as(sql, SqlType::Int4)? {
            Some(value)
        } else {
            None
        })
    }

    /// Runs a query with one row and column that the interpreter has generated.
    pub(super) fn evaluate_prepared(
        &mut self,
        prepared: &Arc<Prepared>,
        params: &[Datum],
    ) -> SqlResult<Datum> {
        if prepared.is_expression() {
            return self.sql_runner.evaluate(prepared, params);
        }
        let mut first = FirstRow::default();
        self.sql_runner.execute(prepared, params, &mut first)?;
        Ok(first.row.and_then(|mut row| row.pop()).unwrap_or(Datum::Null))
    }

    /// Runs a statement, and returns the number of rows that it returned or changed.
    #[inline(always)]
    pub(super) fn execute(&mut self, bound: &Bound, rows: &mut dyn RowSink) -> SqlResult<u64> {
        let Bound { plan, params } = bound;
        if plan.is_expression {
            return rows.row(&[self.sql_runner.evaluate(&plan.prepared, params)?]).map(|()| 1);
        }
        self.check_volatility(&plan.prepared)?;
        self.sql_runner.execute(&plan.prepared, params, rows)
    }

    /// Fails with SQLSTATE 0A000 if only a volatile routine may run `prepared`, and this is not
    /// one.
    #[inline(always)]
    pub(super) fn check_volatility(&self, prepared: &Prepared) -> SqlResult<()> {
        if self.program.options.is_read_only
            && let Some(command) = volatile_command(prepared)
        {
            let message = format!("{command} is not allowed in a non-volatile function");
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        Ok(())
    }
}

/// Returns whether two types are [identical](SqlType::is_identical), or both missing.
#[inline(always)]
fn is_identical(a: Option<SqlType>, b: Option<SqlType>) -> bool {
    match (a, b) {
        (Some(a), Some(b)) => a.is_identical(b),
        _ => a == b,
    }
}

/// Returns the name of a statement that only a volatile routine may run.
pub fn volatile_command(prepared: &Prepared) -> Option<String> {
    let access = &prepared.access;
    Some(match &prepared.plan {
        Plan::Query(_) | Plan::Point(_) | Plan::Explain(_) if access.locks_any_rows() => {
            format!("SELECT {}", access.locking.strongest_lock?.clause())
        }
        Plan::Query(_) | Plan::Point(_) | Plan::Explain(_)
            if access.relations.writes.is_empty() =>
        {
            return None;
        }
        Plan::Query(_) => "SELECT".to_owned(),
        Plan::Insert(_) => "INSERT".to_owned(),
        Plan::Update(_) => "UPDATE".to_owned(),
        Plan::Delete(_) => "DELETE".to_owned(),
        Plan::Merge(_) => "MERGE".to_owned(),
        Plan::Call(_) => "CALL".to_owned(),
        Plan::Ddl(ddl, _) => ddl.tag.to_owned(),
        _ => prepared.text.split_whitespace().next()?.to_uppercase(),
    })
}
