//! Blocks, exception handlers, branches and loops.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::Fetch;
use basalt_types::composite::CompositeType;
use basalt_types::{Array, Datum, SqlType};

use super::batches::groupable;
use super::sql::LoopRows;
use super::{Flow, Interpreter};
use crate::ast::{
    Block, Handlers, LabelId, LoopKind, Query, Slot, Sql, Statement, StatementKind, Target,
};
use crate::conditions;
use crate::sql_runner::TransactionEnd;
use crate::trace::Location;
use crate::value::Value;

/// A loop that is running.
struct Iteration<'s> {
    id: LabelId,
    body: &'s [Statement],
    /// The way in which the loop ends.
    flow: Flow,
    has_run: bool,
}

impl Interpreter<'_> {
    pub(super) fn block(&mut self, block: &Block) -> SqlResult<Flow> {
        for slot in &block.declared {
            self.initialize(*slot)?;
        }
        let flow = match &block.handlers {
            None => self.statements(&block.statements)?,
            Some(handlers) => self.guarded(&block.statements, handlers)?,
        };
        Ok(if flow == Flow::Exit(block.id) { Flow::Next } else { flow })
    }

    fn initialize(&mut self, slot: Slot) -> SqlResult<()> {
        let variable = &self.program.variables[slot];
        let activity = "during statement block local variable initialization";
        self.trace.location.set(Location::During(variable.line, activity));
        self.reset_variable(slot)?;
        match &variable.default {
            Some(default) => {
                self.evaluate(default).and_then(|value| self.assign_variable(slot, value))
            }
            // A domain may forbid NULL.
            None if self.types[slot].domain.is_some() => {
                self.assign_variable(slot, self.values[slot].clone())
            }
            None => Ok(()),
        }
    }

    /// Runs `statements` in a subtransaction. After an error, rolls it back and runs the first
    /// handler that matches. Variables keep their values.
    fn guarded(&mut self, statements: &[Statement], handlers: &Handlers) -> SqlResult<Flow> {
        self.sql_runner.begin_subtransaction()?;
        let error = match self.statements(statements) {
            Ok(flow) => {
                self.sql_runner.commit_subtransaction();
                return Ok(flow);
            }
            Err(error) => error,
        };
        if self.sql_runner.roll_back_subtransaction().is_err() {
            return Err(error);
        }
        let catches = |condition: &Option<SqlState>| match condition {
            Some(condition) => conditions::covers(*condition, error.state),
            None => !matches!(error.state, SqlState::QueryCanceled | SqlState::AssertFailure),
        };
        let Some((_, body)) = handlers.arms.iter().find(|(caught, _)| caught.iter().any(catches))
        else {
            return Err(error);
        };
        basalt_runtime::sometimes!("routine: an exception is handled");
        self.values[handlers.sqlstate] = Value::text(error.state.code());
        self.values[handlers.sqlerrm] = Value::text(error.message.as_str());
        let outer = self.handled.replace(error);
        let flow = self.statements(body);
        self.handled = outer;
        flow
    }

    fn statements(&mut self, statements: &[Statement]) -> SqlResult<Flow> {
        let outer = self.trace.location.get();
        let mut next_group = 0;
        for (at, Statement { line, name, kind }) in statements.iter().enumerate() {
            self.trace.location.set(match self.program.options.is_sql {
                true => Location::SqlStatement(*line),
                false => Location::Statement(*line, name),
            });
            if self.may_batch && groupable(kind).is_some() && at >= next_group {
                next_group = at + self.run_ahead(&statements[at..]);
            }
            let flow = self.sql_runner.charge().and_then(|()| self.statement(kind));
            let fail = |error| {
                self.early_results.clear();
                self.trace.locate(error)
            };
            match flow.map_err(fail)? {
                Flow::Next => {}
                flow => {
                    self.trace.location.set(outer);
                    return Ok(flow);
                }
            }
        }
        self.trace.location.set(outer);
        Ok(Flow::Next)
    }

    fn statement(&mut self, kind: &StatementKind) -> SqlResult<Flow> {
        match kind {
            StatementKind::Block(block) => return self.block(block),
            StatementKind::Branch { operand, arms, otherwise } => {
                if let Some((slot, operand)) = operand {
                    let value = self.evaluate(operand)?.expanded()?;
                    self.set_value(*slot, value)?;
                }
                return self.branch(arms, otherwise.as_deref());
            }
            StatementKind::Loop { id, kind, body } => {
                let mut iteration = Iteration { id: *id, body, flow: Flow::Next, has_run: false };
                self.run_loop(kind, &mut iteration)?;
                return Ok(iteration.flow);
            }
            StatementKind::Jump { to, is_exit, condition } => {
                if condition.as_ref().map_or(Ok(true), |condition| self.holds(condition))? {
                    return Ok(if *is_exit { Flow::Exit(*to) } else { Flow::Continue(*to) });
                }
            }
            StatementKind::Return(value) => {
                self.returned =
                    value.as_ref().map(|value| self.evaluate_last(value)).transpose()?;
                return Ok(Flow::Return);
            }
            StatementKind::Assign { target, value } => {
                self.evaluate(value).and_then(|value| self.assign(target, value))?;
            }
            StatementKind::ReturnNext(value) => self.return_next(value.as_ref())?,
            StatementKind::ReturnQuery(query) => self.return_query(query)?,
            StatementKind::ReturnRows(sql) => self.return_rows(sql)?,
            StatementKind::Raise(raise) => self.raise(raise)?,
            StatementKind::Reraise => return Err(self.reraise()),
            StatementKind::Assert { condition, message } => {
                self.assert(condition, message.as_deref())?
            }
            StatementKind::Perform(sql) => self.perform(sql)?,
            StatementKind::Run { query, into } => self.run_query(query, into.as_ref())?,
            StatementKind::Call { sql, arguments } => self.call(sql, arguments)?,
            StatementKind::GetDiagnostics { is_stacked, items } => {
                self.get_diagnostics(*is_stacked, items)?
            }
            StatementKind::Open { cursor, source } => self.open(*cursor, source)?,
            StatementKind::Fetch { cursor, direction, targets } => {
                self.fetch(*cursor, direction, targets)?
            }
            StatementKind::Close(cursor) => {
                self.cursor_name(*cursor).and_then(|name| self.sql_runner.close_cursor(&name))?;
            }
            StatementKind::EndTransaction { commits, chains } => {
                self.sql_runner
                    .restart_transaction(TransactionEnd { commits: *commits, chains: *chains })?;
            }
            StatementKind::Null => {}
        }
        Ok(Flow::Next)
    }

    fn branch(
        &mut self,
        arms: &[(Sql, Vec<Statement>)],
        otherwise: Option<&[Statement]>,
    ) -> SqlResult<Flow> {
        for (condition, body) in arms {
            if self.holds(condition)? {
                return self.statements(body);
            }
        }
        let missing = || {
            SqlError::new(SqlState::CaseNotFound, "case not found")
                .with_hint("CASE statement is missing ELSE part.")
        };
        self.statements(otherwise.ok_or_else(missing)?)
    }

    /// Runs the body of a loop once. Returns whether the loop continues.
    fn iterate(&mut self, iteration: &mut Iteration<'_>) -> SqlResult<bool> {
        self.sql_runner.charge()?;
        iteration.has_run = true;
        match self.statements(iteration.body)? {
            Flow::Next => return Ok(true),
            Flow::Continue(id) if id == iteration.id => return Ok(true),
            Flow::Exit(id) if id == iteration.id => {}
            flow => iteration.flow = flow,
        }
        Ok(false)
    }

    fn run_loop(&mut self, kind: &LoopKind, iteration: &mut Iteration<'_>) -> SqlResult<()> {
        match kind {
            LoopKind::Forever => while self.iterate(iteration)? {},
            LoopKind::While(condition) => {
                while self.holds(condition)? && self.iterate(iteration)? {}
            }
            LoopKind::Integers { variable, from, to, step, is_reversed } => {
                let (from, to) = (self.bound("lower bound", from)?, self.bound("upper bound", to)?);
                let step = step.as_ref().map_or(Ok(1), |step| self.bound("BY value", step))?;
                if step <= 0 {
                    let message = "BY value of FOR loop must be greater than zero";
                    return Err(SqlError::new(SqlState::InvalidParameterValue, message));
                }
                let is_within = |at: &i32| if *is_reversed { *at >= to } else { *at <= to };
                let next = |at: &i32| at.checked_add(if *is_reversed { -step } else { step });
                for at in std::iter::successors(Some(from), next).take_while(is_within) {
                    self.values[*variable] = Value::Plain(SqlType::Int4, Datum::Int4(at));
                    if !self.iterate(iteration)? {
                        break;
                    }
                }
            }
            LoopKind::Rows { targets, query } => self.loop_over_rows(targets, query, iteration)?,
            LoopKind::Cursor { record, cursor, arguments } => {
                let unnamed = self.values[*cursor].is_null().then(|| self.values[*cursor].clone());
                self.open_bound(*cursor, arguments, true)?;
                let name = self.cursor_name(*cursor)?;
                let done = self.loop_over_cursor(*record, &name, iteration);
                let closed = match self.sql_runner.close_cursor(&name) {
                    // The body may have closed the cursor.
                    Err(error) if error.state == SqlState::InvalidCursorName => Ok(()),
                    closed => closed,
                };
                unnamed.into_iter().for_each(|null| self.values[*cursor] = null);
                done.and(closed)?;
            }
            LoopKind::Elements { targets, slice, array } => {
                self.loop_over_array(targets, *slice, array, iteration)?;
            }
        }
        if !matches!(kind, LoopKind::Forever | LoopKind::While(_)) {
            self.set_found(iteration.has_run);
        }
        Ok(())
    }

    /// Evaluates the part `name` of an integer `FOR` loop.
    fn bound(&mut self, name: &str, sql: &Sql) -> SqlResult<i32> {
        let message = || format!("{name} of FOR loop cannot be null");
        self.integer(sql)?.ok_or_else(|| SqlError::new(SqlState::NullValueNotAllowed, message()))
    }

    fn loop_over_rows(
        &mut self,
        targets: &[Target],
        query: &Query,
        iteration: &mut Iteration<'_>,
    ) -> SqlResult<()> {
        let (plan, rows) = self.start_loop(query)?;
        let ty = plan.row_type()?;
        match rows {
            LoopRows::Buffered(buffer) => {
                let mut rows = buffer.rows.into_iter();
                self.loop_while(targets, ty, iteration, |_| Ok(rows.next()))
            }
            LoopRows::Cursor(name) => {
                let next = |this: &mut Self| {
                    Ok(this.sql_runner.fetch_cursor(&name, Fetch::Forward(1))?.row)
                };
                let done = self.loop_while(targets, ty, iteration, next);
                done.and(self.sql_runner.close_cursor(&name))
            }
        }
    }

    /// Runs an iteration for each row of type `ty` that `next` returns.
    fn loop_while(
        &mut self,
        targets: &[Target],
        ty: CompositeType,
        iteration: &mut Iteration<'_>,
        mut next: impl FnMut(&mut Self) -> SqlResult<Option<Vec<Datum>>>,
    ) -> SqlResult<()> {
        while let Some(row) = next(self)? {
            self.assign_row(targets, ty, Some(row))?;
            if !self.iterate(iteration)? {
                break;
            }
        }
        if iteration.has_run { Ok(()) } else { self.assign_row(targets, ty, None) }
    }

    fn loop_over_cursor(
        &mut self,
        record: Slot,
        name: &str,
        iteration: &mut Iteration<'_>,
    ) -> SqlResult<()> {
        loop {
            let fetched = self.sql_runner.fetch_cursor(name, Fetch::Forward(1))?;
            let Some(row) = fetched.row else { return Ok(()) };
            self.set_value(record, Value::row(fetched.query.row_type()?, row))?;
            if !self.iterate(iteration)? {
                return Ok(());
            }
        }
    }

    fn loop_over_array(
        &mut self,
        targets: &[Target],
        slice: usize,
        array: &Sql,
        iteration: &mut Iteration<'_>,
    ) -> SqlResult<()> {
        let value = self.evaluate(array)?;
        let (array, element) = self.check_foreach(&value, targets, slice)?;
        let (lengths, ty) = (array.lengths(), if slice == 0 { element } else { value.ty() });
        let inner = lengths.inner(lengths.len() - slice);
        for items in array.chunks(if slice == 0 { 1 } else { inner.element_count() }) {
            let item = match slice {
                0 => items[0].clone(),
                _ => Datum::Array(Array::new(inner, items.to_vec())),
            };
            match (targets, item) {
                ([target], item) => self.assign(target, Value::Plain(ty, item))?,
                (_, Datum::Record(row)) => {
                    self.assign_row(targets, row.ty(), Some(row.fields().to_vec()))?
                }
                _ => {
                    for target in targets {
                        self.assign(target, Value::null(SqlType::Text))?;
                    }
                }
            }
            if !self.iterate(iteration)? {
                break;
            }
        }
        Ok(())
    }

    /// Checks the operands of `FOREACH`, and returns the array and the type of its elements.
    fn check_foreach(
        &self,
        value: &Value,
        targets: &[Target],
        slice: usize,
    ) -> SqlResult<(Array, SqlType)> {
        let mismatch = |message: String| Err(SqlError::new(SqlState::DatatypeMismatch, message));
        if value.is_null() {
            let message = "FOREACH expression must not be null";
            return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
        }
        let (Value::Plain(_, Datum::Array(array)), Some(element)) = (value, value.ty().element())
        else {
            let ty = value.ty().sql_name();
            return mismatch(format!("FOREACH expression must yield an array, not type {ty}"));
        };
        let dimensions = array.lengths().len();
        if slice > dimensions {
            let message =
                format!("slice dimension ({slice}) is out of the valid range 0..{dimensions}");
            return Err(SqlError::new(SqlState::ArraySubscriptError, message));
        }
        let [target] = targets else {
            if slice == 0 && element.is_row() {
                return Ok((array.clone(), element));
            }
            return mismatch("cannot assign non-composite value to a row variable".into());
        };
        match (slice, self.types[target.slot].ty.element().is_some()) {
            _ if !target.path.is_empty() => Ok((array.clone(), element)),
            (0, true) => mismatch("FOREACH loop variable must not be of an array type".into()),
            (1.., false) => {
                mismatch("FOREACH ... SLICE loop variable must be of an array type".into())
            }
            _ => Ok((array.clone(), element)),
        }
    }
}
