//! SQL statements, `EXECUTE`, `CALL` and cursors.

use std::rc::Rc;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{NullSink, RowBuffer, RowSink};
use basalt_parser::{Fetch, split_statements};
use basalt_plan::Plan;
use basalt_types::function_def::FunctionDef;
use basalt_types::{Datum, SqlType};

use super::Interpreter;
use super::batches::replay;
use super::plans::{Bound, FirstRow};
use crate::ast::{
    CachedPlan, Count, CursorSource, Direction, DirectionKind, IntoClause, Query, Slot, Sql, Target,
};
use crate::sql_runner::OpenCursor;
use crate::value::Value;

/// The rows of a `FOR` loop over a query.
pub enum LoopRows {
    Buffered(RowBuffer),
    /// The name of the cursor that computes them.
    Cursor(Arc<str>),
}

/// A statement that has run.
pub struct Executed {
    /// Its plan, or `None` if the text of `EXECUTE` was empty.
    pub plan: Option<Rc<CachedPlan>>,
    pub count: u64,
    /// The parameters of `EXECUTE`.
    using: Vec<Value>,
}

impl Interpreter<'_> {
    /// Runs a statement of the body. With `rows_needed`, it may stop after that many rows.
    pub(super) fn run_static(
        &mut self,
        sql: &Sql,
        rows_needed: Option<u64>,
        rows: &mut dyn RowSink,
    ) -> SqlResult<Executed> {
        self.quoting(sql.kind, &sql.source, |this| {
            if let Some((plan, result)) = this.early_results.pop_front() {
                let count = replay(result, rows)?;
                return Ok(Executed { plan: Some(plan), count, using: Vec::new() });
            }
            let bound = this.bind(sql, rows_needed)?;
            let count = this.execute(&bound, rows)?;
            this.recycle(bound.params);
            Ok(Executed { plan: Some(bound.plan), count, using: Vec::new() })
        })
    }

    /// Runs the statements in the text that `text` evaluates to. `rows` gets those of the last one.
    fn run_dynamic(
        &mut self,
        text: &Sql,
        using: &[Sql],
        rows: &mut dyn RowSink,
    ) -> SqlResult<Executed> {
        let (text, using) = self.evaluate_dynamic(text, using)?;
        self.quoting("SQL statement", &Rc::from(&*text), |this| {
            let mut executed = Executed { plan: None, count: 0, using };
            for span in split_statements(&text)? {
                this.sql_runner.charge()?;
                let bound = this.bind_dynamic(&text[span.range], &executed.using)?;
                rows.restart();
                executed.count = this.execute(&bound, rows)?;
                executed.plan = Some(bound.plan);
            }
            Ok(executed)
        })
    }

    /// Evaluates the query string and the parameters of `EXECUTE`.
    fn evaluate_dynamic(&mut self, text: &Sql, using: &[Sql]) -> SqlResult<(Arc<str>, Vec<Value>)> {
        let Datum::Text(text) = self.evaluate_as(text, SqlType::Text)? else {
            let message = "query string argument of EXECUTE is null";
            return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
        };
        let using = using.iter().map(|value| self.evaluate(value)).collect::<SqlResult<_>>()?;
        Ok((text, using))
    }

    /// Runs a query to its end, and returns its plan and rows.
    pub(super) fn buffer(&mut self, query: &Query) -> SqlResult<(Rc<CachedPlan>, RowBuffer)> {
        match query {
            Query::Static(sql) => self.buffer_static(sql, None),
            Query::Dynamic { text, using } => {
                let mut buffer = RowBuffer { rows: Vec::new(), memory: self.sql_runner.memory() };
                Ok((query_plan(self.run_dynamic(text, using, &mut buffer)?.plan)?, buffer))
            }
        }
    }

    pub(super) fn buffer_static(
        &mut self,
        sql: &Sql,
        rows_needed: Option<u64>,
    ) -> SqlResult<(Rc<CachedPlan>, RowBuffer)> {
        let mut buffer = RowBuffer { rows: Vec::new(), memory: self.sql_runner.memory() };
        Ok((query_plan(self.run_static(sql, rows_needed, &mut buffer)?.plan)?, buffer))
    }

    pub(super) fn perform(&mut self, sql: &Sql) -> SqlResult<()> {
        self.row_count = self.run_static(sql, None, &mut NullSink)?.count;
        self.set_found(self.row_count > 0);
        Ok(())
    }

    /// Runs an SQL statement or `EXECUTE`.
    pub(super) fn run_query(&mut self, query: &Query, into: Option<&IntoClause>) -> SqlResult<()> {
        let (mut first, is_strict) = (FirstRow::default(), into.is_some_and(|into| into.is_strict));
        let executed = match query {
            Query::Static(sql) => {
                self.run_static(sql, Some(1 + u64::from(is_strict)), &mut first)?
            }
            Query::Dynamic { text, using } => self.run_dynamic(text, using, &mut first)?,
        };
        let plan = executed.plan.as_ref().map(|plan| &plan.prepared.plan);
        let is_static = matches!(query, Query::Static(_));
        let is_query = matches!(plan, Some(Plan::Query(_) | Plan::Point(_)));
        let modifies = matches!(
            plan,
            Some(Plan::Insert(_) | Plan::Update(_) | Plan::Delete(_) | Plan::Merge(_))
        );
        self.row_count = executed.count;
        if is_static && (is_query || modifies) {
            self.set_found(executed.count > 0);
        }
        let with_rows = executed.plan.as_ref().filter(|plan| plan.prepared.columns.is_some());
        let (into, plan) = match (into, with_rows) {
            (Some(into), Some(plan)) => (into, plan),
            (Some(_), None) => {
                let message = "INTO used with a command that cannot return data";
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
            (None, Some(_)) if is_static => return Err(no_destination(is_query)),
            (None, _) => return Ok(()),
        };
        let error = match first.count {
            0 if is_strict => SqlError::new(SqlState::NoDataFound, "query returned no rows"),
            2.. if is_strict || is_static && modifies => too_many_rows(is_static),
            _ => return self.assign_row(&into.targets, plan.row_type()?, first.row),
        };
        Err(self.with_parameters(error, query, &executed.using))
    }

    /// Adds the values of the parameters of `query` to `error`, if `print_strict_params` is on.
    fn with_parameters(&self, error: SqlError, query: &Query, using: &[Value]) -> SqlError {
        let is_set = || self.sql_runner.setting("plpgsql.print_strict_params");
        if !self.program.options.prints_strict_params && is_set().as_deref() != Some("on") {
            return error;
        }
        let mut values: Vec<(String, &Value)> =
            (1..).map(|at| format!("${at}")).zip(using).collect();
        if let Query::Static(sql) = query {
            let mut slots: Vec<Slot> =
                sql.references.iter().map(|reference| reference.slot).collect();
            slots.sort_unstable();
            slots.dedup();
            let named =
                |slot: Slot| (self.program.variables[slot].name.clone(), &self.values[slot]);
            values = slots.into_iter().map(named).collect();
        }
        let shown = values.iter().map(|(name, value)| match self.output(value).ok().flatten() {
            Some(text) => format!("{name} = '{}'", text.replace('\'', "''")),
            None => format!("{name} = NULL"),
        });
        match shown.collect::<Vec<_>>().join(", ") {
            list if list.is_empty() => error,
            list => error.with_detail(format!("parameters: {list}")),
        }
    }

    /// Calls a procedure, and assigns its output parameters to the variables that were passed for
    /// them.
    pub(super) fn call(
        &mut self,
        sql: &Sql,
        arguments: &[(Option<String>, Option<Target>)],
    ) -> SqlResult<()> {
        let bound = self.quoting(sql.kind, &sql.source, |this| this.bind(sql, None))?;
        let Plan::Call(call) = &bound.plan.prepared.plan else {
            return Err(SqlError::internal("CALL was planned as another statement"));
        };
        let (targets, mut first) =
            (self.output_targets(&call.procedure, arguments)?, FirstRow::default());
        self.quoting(sql.kind, &sql.source, |this| this.execute(&bound, &mut first))?;
        let outputs = call.procedure.returns.columns.iter().zip(first.row.into_iter().flatten());
        for (target, ((_, ty), datum)) in targets.into_iter().zip(outputs) {
            self.assign(target, Value::Plain(*ty, datum))?;
        }
        Ok(())
    }

    fn output_targets<'t>(
        &self,
        procedure: &FunctionDef,
        arguments: &'t [(Option<String>, Option<Target>)],
    ) -> SqlResult<Vec<&'t Target>> {
        let mut targets = Vec::new();
        for (at, parameter) in
            procedure.parameters.iter().enumerate().filter(|(_, of)| of.mode.is_output())
        {
            let positional = arguments.get(at).filter(|(name, _)| name.is_none());
            let named =
                || arguments.iter().find(|(name, _)| name.as_ref() == Some(&parameter.name));
            let Some((_, Some(target))) = positional.or_else(named) else {
                let name = match parameter.name.as_str() {
                    "" => (at + 1).to_string(),
                    name => format!("\"{name}\""),
                };
                let message = format!(
                    "procedure parameter {name} is an output parameter but corresponding argument is not writable"
                );
                return Err(SqlError::new(SqlState::SyntaxError, message));
            };
            self.check_not_constant(target.slot)?;
            targets.push(target);
        }
        Ok(targets)
    }

    fn check_not_constant(&self, slot: Slot) -> SqlResult<()> {
        let variable = &self.program.variables[slot];
        if !variable.is_constant {
            return Ok(());
        }
        let message = format!("variable \"{}\" is declared CONSTANT", variable.name);
        Err(SqlError::new(SqlState::ErrorInAssignment, message))
    }

    pub(super) fn open(&mut self, cursor: Slot, source: &CursorSource) -> SqlResult<()> {
        match source {
            CursorSource::Bound(arguments) => self.open_bound(cursor, arguments, false),
            CursorSource::Query { query, scroll } => {
                let (bound, ..) = self.bind_query(query)?;
                self.register(cursor, new_cursor(bound, *scroll)?)
            }
        }
    }

    /// Plans the `query` of a cursor or a loop. Also returns its kind and text, for error reports.
    fn bind_query(&mut self, query: &Query) -> SqlResult<(Bound, &'static str, Rc<str>)> {
        let (text, using) = match query {
            Query::Static(sql) => {
                let bound = self.quoting(sql.kind, &sql.source, |this| this.bind(sql, None))?;
                return Ok((bound, sql.kind, sql.source.clone()));
            }
            Query::Dynamic { text, using } => self.evaluate_dynamic(text, using)?,
        };
        let (kind, source) = ("SQL statement", Rc::from(&*text));
        let bound = self.quoting(kind, &source, |this| {
            match &Vec::from_iter(split_statements(&text)?.take(2))[..] {
                [span] => this.bind_dynamic(&text[span.range.clone()], &using),
                _ => Err(SqlError::new(
                    SqlState::InvalidCursorDefinition,
                    "cannot open multi-query plan as cursor",
                )),
            }
        })?;
        Ok((bound, kind, source))
    }

    /// Starts the `query` of a `FOR` loop. It needs a cursor only if it matters when its rows are
    /// computed.
    pub(super) fn start_loop(&mut self, query: &Query) -> SqlResult<(Rc<CachedPlan>, LoopRows)> {
        let (bound, kind, source) = self.bind_query(query)?;
        let plan = query_plan(Some(bound.plan.clone()))?;
        let rows = self.quoting(kind, &source, |this| {
            if !plan.needs_cursor() {
                let mut buffer = RowBuffer { rows: Vec::new(), memory: this.sql_runner.memory() };
                return this.execute(&bound, &mut buffer).map(|_| LoopRows::Buffered(buffer));
            }
            this.check_volatility(&plan.prepared)?;
            let cursor = new_cursor(bound, None)?;
            let cursor = OpenCursor { is_pinned: true, is_query_loop: true, ..cursor };
            this.sql_runner.open_cursor(cursor).map(LoopRows::Cursor)
        })?;
        Ok((plan, rows))
    }

    /// Opens a cursor with the query of its declaration.
    pub(super) fn open_bound(
        &mut self,
        cursor: Slot,
        arguments: &[Sql],
        is_pinned: bool,
    ) -> SqlResult<()> {
        let Some(bound) = &self.program.variables[cursor].cursor else {
            return Err(SqlError::internal("the cursor has no query"));
        };
        for (slot, argument) in bound.parameters.iter().zip(arguments) {
            self.reset_variable(*slot)?;
            self.evaluate(argument).and_then(|value| self.assign_variable(*slot, value))?;
        }
        let sql = &bound.query;
        let query = self.quoting(sql.kind, &sql.source, |this| this.bind(sql, None))?;
        self.register(cursor, OpenCursor { is_pinned, ..new_cursor(query, bound.scroll)? })
    }

    /// Registers `cursor` under the name in its variable, which gets a generated name if it is
    /// NULL.
    fn register(&mut self, slot: Slot, cursor: OpenCursor) -> SqlResult<()> {
        let name = self.cursor_name(slot).ok();
        if name.is_none() {
            self.check_not_constant(slot)?;
        }
        self.check_volatility(&cursor.query)?;
        let name = self.sql_runner.open_cursor(OpenCursor { name, ..cursor })?;
        self.values[slot] = Value::Plain(SqlType::Refcursor, Datum::Text(name));
        Ok(())
    }

    pub(super) fn cursor_name(&self, slot: Slot) -> SqlResult<Arc<str>> {
        let Value::Plain(_, Datum::Text(name)) = &self.values[slot] else {
            let message =
                format!("cursor variable \"{}\" is null", self.program.variables[slot].name);
            return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
        };
        Ok(name.clone())
    }

    /// Runs `FETCH`, or `MOVE` if there are no `targets`.
    pub(super) fn fetch(
        &mut self,
        cursor: Slot,
        direction: &Direction,
        targets: &[Target],
    ) -> SqlResult<()> {
        let name = self.cursor_name(cursor)?;
        let message = "relative or absolute cursor position is null";
        let missing = || SqlError::new(SqlState::NullValueNotAllowed, message);
        let count = match &direction.count {
            Count::Constant(count) => *count,
            Count::Computed(count) => self.integer(count)?.ok_or_else(missing)?.into(),
        };
        let fetch = match direction.kind {
            DirectionKind::Forward => Fetch::Forward(count),
            DirectionKind::Backward => Fetch::Forward(-count),
            DirectionKind::Absolute => Fetch::Absolute(count),
            DirectionKind::Relative => Fetch::Relative(count),
        };
        let fetched = self.sql_runner.fetch_cursor(&name, fetch)?;
        if !targets.is_empty() {
            self.assign_row(targets, fetched.query.row_type()?, fetched.row)?;
        }
        self.row_count = fetched.count;
        self.set_found(fetched.count > 0);
        Ok(())
    }
}

fn new_cursor(bound: Bound, scroll: Option<bool>) -> SqlResult<OpenCursor> {
    let query = query_plan(Some(bound.plan))?.prepared.clone();
    Ok(OpenCursor {
        name: None,
        query,
        params: bound.params,
        scroll,
        is_pinned: false,
        is_query_loop: false,
    })
}

/// Returns the plan of a statement that was expected to return rows.
fn query_plan(plan: Option<Rc<CachedPlan>>) -> SqlResult<Rc<CachedPlan>> {
    let command = match plan {
        Some(plan) if plan.prepared.columns.is_some() => return Ok(plan),
        Some(plan) => super::plans::volatile_command(&plan.prepared).unwrap_or_default(),
        None => "empty".to_owned(),
    };
    let message = format!("cannot open {command} query as cursor");
    Err(SqlError::new(SqlState::InvalidCursorDefinition, message))
}

fn no_destination(is_query: bool) -> SqlError {
    let error = SqlError::new(SqlState::SyntaxError, "query has no destination for result data");
    let hint = "If you want to discard the results of a SELECT, use PERFORM instead.";
    if is_query { error.with_hint(hint) } else { error }
}

fn too_many_rows(is_static: bool) -> SqlError {
    let error = SqlError::new(SqlState::TooManyRows, "query returned more than one row");
    let hint = "Make sure the query returns a single row, or use LIMIT 1.";
    if is_static { error.with_hint(hint) } else { error }
}
