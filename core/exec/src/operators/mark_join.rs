//! Mark joins, which evaluate an `IN` subquery or a correlated subquery for each row.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_plan::is_hashable;
use basalt_plan::logical::{MarkKind, SortKey};
use basalt_plan::physical::MarkJoin;
use basalt_types::{Datum, SqlType, compare};

use super::hash_table::KeyTable;
use super::row_input::RowInput;
use super::subplan::{RowsWanted, Subplan, SubplanRun};
use super::subquery::SubqueryExec;
use crate::ExecContext;
use crate::key_encoding::hash_key;
use crate::operator::{BATCH_BYTES, BatchSize, DeferredError, ExecNode, Operator, Row};

/// The mark join operator. It appends the subquery's result to each input row as an extra column.
pub struct MarkJoinExec<'p> {
    plan: &'p MarkJoin,
    input: ExecNode<'p>,
    /// The cached result of an uncorrelated subquery, once a row has needed it.
    cached: Option<MarkResult>,
    /// The input rows of the current batch whose subquery result has not been computed yet.
    pending: std::vec::IntoIter<Row>,
    /// The output rows, each with its subquery result appended, that have not been returned yet.
    marked: Vec<Row>,
    marked_bytes: usize,
    /// The subquery execution in progress, if any.
    running: Option<SubqueryRun<'p>>,
    deferred_error: DeferredError,
    /// Whether to return one row per call, so that a LIMIT above does not run a correlated subquery
    /// for extra rows.
    row_at_a_time: bool,
    subplan: Subplan<'p>,
    /// For the first `pending` rows, whether they pass the guard. The subplan
    /// [expects](Subplan::expect) the ones that do.
    guards: VecDeque<bool>,
    /// The number of rows to expect at once if the consumer may stop early.
    window: BatchSize,
}

/// The result of one execution of the subquery.
enum MarkResult {
    Value(Datum),
    Set(MatchSet),
}

/// One execution of the subquery.
struct SubqueryRun<'p> {
    subquery: MarkSubquery<'p>,
    /// The parameters, with the outer row's values bound.
    params: Vec<Datum>,
    reserved_bytes: usize,
}

#[expect(clippy::large_enum_variant, reason = "a box would cost an allocation per outer row")]
enum MarkSubquery<'p> {
    Value(SubqueryExec<'p>),
    Set { rows: RowInput<'p>, set: MatchSet, matches: &'p [Expr] },
}

impl<'p> MarkSubquery<'p> {
    fn new(plan: &'p MarkJoin, node: ExecNode<'p>) -> MarkSubquery<'p> {
        match &plan.kind {
            MarkKind::Scalar => MarkSubquery::Value(SubqueryExec::scalar(node)),
            MarkKind::Exists => MarkSubquery::Value(SubqueryExec::exists(node)),
            MarkKind::In { keys, matches } => MarkSubquery::Set {
                rows: RowInput::new(node),
                set: MatchSet::new(keys, matches),
                matches,
            },
        }
    }

    fn poll_result(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<MarkResult>> {
        Poll::Ready(Ok(match self {
            MarkSubquery::Value(subquery) => MarkResult::Value(ready!(subquery.value(context))?),
            MarkSubquery::Set { rows, set, matches } => {
                let add = |row| set.add(matches, &row, context);
                ready!(rows.drain(context, add))?;
                MarkResult::Set(std::mem::take(set))
            }
        }))
    }
}

impl<'p> MarkJoinExec<'p> {
    /// Creates the operator. `is_limited` means that the consumer may stop before the last row.
    pub fn new(plan: &'p MarkJoin, input: ExecNode<'p>, is_limited: bool) -> MarkJoinExec<'p> {
        let wanted =
            if plan.kind == MarkKind::Exists { RowsWanted::First } else { RowsWanted::All };
        MarkJoinExec {
            plan,
            input,
            cached: None,
            pending: Vec::new().into_iter(),
            marked: Vec::new(),
            marked_bytes: 0,
            running: None,
            subplan: Subplan::new(&plan.subquery, &plan.arguments, wanted, plan.is_volatile),
            guards: VecDeque::new(),
            window: BatchSize::full(),
            deferred_error: DeferredError::default(),
            row_at_a_time: is_limited && !plan.arguments.is_empty(),
        }
    }

    /// Computes the subquery's result (the mark) for the next input row.
    fn value(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Datum>> {
        let needs_subquery = match self.guards.front() {
            Some(passes) => *passes,
            None => self.running.is_some() || passes_guard(self.plan, self.next_row()?, context),
        };
        if !needs_subquery {
            return Poll::Ready(Ok(Datum::Null));
        }
        if !self.plan.arguments.is_empty() {
            let result = ready!(self.run_subquery(context))?;
            return Poll::Ready(self.mark(&result, context));
        }
        let cached = match self.cached.take() {
            Some(cached) => cached,
            None => ready!(self.run_subquery(context))?,
        };
        let value = self.mark(&cached, context);
        self.cached = Some(cached);
        Poll::Ready(value)
    }

    fn next_row(&self) -> SqlResult<&Row> {
        self.pending
            .as_slice()
            .first()
            .ok_or_else(|| SqlError::internal("mark join has no current row"))
    }

    /// Runs the subquery for the next input row, from which any correlated parameters are bound,
    /// and returns its result. After `Pending`, the next call resumes the same execution.
    fn run_subquery(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<MarkResult>> {
        if self.running.is_none() {
            let row = self.pending.as_slice().first().expect("a row needs the subquery");
            let SubplanRun { params, node, reserved_bytes } =
                ready!(self.subplan.start(row, context))?;
            let subquery = MarkSubquery::new(self.plan, node);
            self.running = Some(SubqueryRun { subquery, params, reserved_bytes });
        }
        let Some(running) = &mut self.running else {
            return Poll::Ready(Err(SqlError::internal("mark join subquery was not started")));
        };
        let SubqueryRun { subquery, params, reserved_bytes } = running;
        let inner_context = self.subplan.context(params, context);
        let result =
            ready!(context.memory.track(reserved_bytes, || subquery.poll_result(&inner_context)));
        if !self.plan.arguments.is_empty() {
            context.memory.release(*reserved_bytes);
        }
        self.running = None;
        Poll::Ready(result)
    }

    /// Lets the subquery's executions for the next input rows share round trips.
    fn expect_window(&mut self, context: &ExecContext<'_>) {
        let count = if self.row_at_a_time { self.window.rows() } else { usize::MAX };
        self.window.advance(context);
        let rows = self.pending.as_slice().iter().take(count);
        self.guards.extend(rows.clone().map(|row| passes_guard(self.plan, row, context)));
        let rows = rows.zip(&self.guards).filter_map(|(row, passes)| passes.then_some(row));
        self.subplan.expect(rows, context);
    }

    fn mark(&self, result: &MarkResult, context: &ExecContext<'_>) -> SqlResult<Datum> {
        match (result, &self.plan.kind) {
            (MarkResult::Value(value), _) => Ok(value.clone()),
            (MarkResult::Set(set), MarkKind::In { keys, .. }) => {
                set.find(keys, self.next_row()?, context)
            }
            _ => Err(SqlError::internal("mark join has a match set but no keys")),
        }
    }
}

/// Returns whether the subquery must run for the input `row`, according to the plan's guard:
/// the condition under which the enclosing expression uses the subquery's value. A guard that
/// raises an error counts as false, because the enclosing expression evaluates the same
/// condition first and reports the error.
fn passes_guard(plan: &MarkJoin, row: &Row, context: &ExecContext<'_>) -> bool {
    let Some(guard) = &plan.guard else { return true };
    !matches!(guard.eval(row, &context.eval), Ok(Datum::Bool(false)) | Err(_))
}

impl Operator for MarkJoinExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        self.deferred_error.raise()?;
        if self.pending.len() == 0 {
            match ready!(self.input.next(context))? {
                Some(batch) => self.pending = batch.into_iter(),
                None => return Poll::Ready(Ok(None)),
            }
        } else if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        let is_batched = context.reader.is_remote()
            && !self.plan.arguments.is_empty()
            && !self.plan.guard.as_ref().is_some_and(Expr::is_volatile);
        while self.pending.len() > 0 && self.marked_bytes < BATCH_BYTES {
            if is_batched && self.guards.is_empty() {
                self.expect_window(context);
            }
            let value = match ready!(self.value(context)) {
                Ok(value) => value,
                Err(error) => {
                    self.deferred_error.defer(error, self.marked.len())?;
                    break;
                }
            };
            self.guards.pop_front();
            self.marked_bytes += value.memory_bytes();
            self.marked.extend(self.pending.next().map(|mut row| {
                row.push(value);
                row
            }));
            // A subquery that may see the statement's writes must see those of this row next.
            if context.slice.check_steps() || self.row_at_a_time || context.procedural.is_some() {
                break;
            }
        }
        self.marked_bytes = 0;
        Poll::Ready(Ok(Some(std::mem::take(&mut self.marked))))
    }

    fn start_small(&mut self, count: usize) {
        self.window = BatchSize::starting_at(count);
        self.input.start_small(count);
    }

    fn require_order(&mut self, order: &[SortKey]) {
        self.input.require_order(order);
    }
}

/// The materialized rows of an `IN` subquery.
#[derive(Default)]
struct MatchSet {
    types: Vec<SqlType>,
    /// Whether equal values have equal hash keys, so that `keys` can be used.
    hashable: bool,
    /// The hash keys of the rows without NULLs, if `hashable`.
    keys: KeyTable,
    rows: Vec<Row>,
    /// The indexes of the rows that contain a NULL.
    with_null: Vec<usize>,
    /// A buffer for the hash key of one row.
    sought: RefCell<Vec<u8>>,
}

impl MatchSet {
    fn new(keys: &[Expr], matches: &[Expr]) -> MatchSet {
        let types = keys.iter().zip(matches).map(|(key, found)| (key.ty(), found.ty()));
        MatchSet {
            types: types.clone().map(|(key, found)| compare::common_type(key, found)).collect(),
            hashable: types.clone().all(|(key, found)| is_hashable(key, found)),
            ..MatchSet::default()
        }
    }

    fn add(&mut self, exprs: &[Expr], row: &Row, context: &ExecContext<'_>) -> SqlResult<()> {
        let values = eval_keys(exprs, row, context)?;
        context.memory.reserve_row(&values)?;
        let key = self.sought.get_mut();
        if !write_key(exprs, &values, key)? {
            self.with_null.push(self.rows.len());
        } else if self.hashable {
            context.memory.reserve_key(key)?;
            self.keys.insert(key);
        }
        self.rows.push(values);
        Ok(())
    }

    /// Evaluates `(keys) IN (subquery)` for the outer `row` against this set of subquery rows.
    /// Returns true if a subquery row equals the values of `keys`, NULL if one could equal them
    /// depending on NULLs on either side, and false otherwise.
    fn find(&self, keys: &[Expr], row: &Row, context: &ExecContext<'_>) -> SqlResult<Datum> {
        // The usual key is one column, which need not be copied.
        let values = match keys {
            [Expr::Column { index, .. }] => Cow::Borrowed(&row[*index..=*index]),
            _ => Cow::Owned(eval_keys(keys, row, context)?),
        };
        let key = &mut *self.sought.borrow_mut();
        let maybe = if write_key(keys, &values, key)? && self.hashable {
            if self.keys.find(key).is_some() {
                return Ok(Datum::Bool(true));
            }
            self.with_null.iter().any(|at| self.may_equal(&values, &self.rows[*at]))
        } else {
            let mut candidates = self.rows.iter().filter(|row| self.may_equal(&values, row));
            let has_null = |row: &Row| row.iter().chain(values.iter()).any(Datum::is_null);
            if candidates.clone().any(|row| !has_null(row)) {
                return Ok(Datum::Bool(true));
            }
            candidates.next().is_some()
        };
        Ok(if maybe { Datum::Null } else { Datum::Bool(false) })
    }

    /// Returns whether rows `a` and `b` are equal in every column where neither is NULL, so that
    /// comparing them yields true or NULL rather than false.
    fn may_equal(&self, a: &[Datum], b: &[Datum]) -> bool {
        let mut columns = self.types.iter().zip(a.iter().zip(b));
        columns.all(|(ty, (a, b))| a.is_null() || b.is_null() || compare::equal(*ty, a, b))
    }
}

fn eval_keys(exprs: &[Expr], row: &Row, context: &ExecContext<'_>) -> SqlResult<Row> {
    exprs.iter().map(|expr| expr.eval(row, &context.eval)).collect()
}

/// Replaces `key` with the hash key of `values`, which are those of `exprs`. Returns false if there
/// is none because a value is NULL.
fn write_key(exprs: &[Expr], values: &[Datum], key: &mut Vec<u8>) -> SqlResult<bool> {
    key.clear();
    for (expr, value) in exprs.iter().zip(values) {
        if !hash_key(expr.ty(), value, key)? {
            return Ok(false);
        }
    }
    Ok(true)
}
