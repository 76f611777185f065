//! The pull-based (Volcano-style) operator interface, and the simple operators.
//!
//! Each operator returns a batch of rows per call and pulls from its inputs. When the statement's
//! time slice runs out, an operator returns `Pending` and keeps its state, so that the next call
//! resumes where it stopped.

use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_expr::context::{ColumnSource, NoRow};
use basalt_plan::Physical;
use basalt_plan::fragment::FragmentRef;
use basalt_plan::logical::SortKey;
use basalt_plan::physical::{LockPhase, TableScan, TopN};
use basalt_types::Datum;

use super::ExecContext;
use super::memory::row_bytes;
use crate::operators::adaptive_sort::AdaptiveSortExec;
use crate::operators::aggregate::HashAggregateExec;
use crate::operators::append::AppendExec;
use crate::operators::apply::ApplyExec;
use crate::operators::count_star::CountExec;
use crate::operators::cte::CteScanExec;
use crate::operators::cursor_locks::CursorLocksExec;
use crate::operators::join::{HashJoinExec, NestedLoopJoinExec};
use crate::operators::key_filter::KeyFilter;
use crate::operators::lock_rows::LockRowsExec;
use crate::operators::mark_join::MarkJoinExec;
use crate::operators::ordered::Runs;
use crate::operators::project_set::ProjectSetExec;
use crate::operators::recursive_cte::RecursiveUnionExec;
use crate::operators::scan::{SeriesScanExec, TableScanExec, VirtualScanExec};
use crate::operators::set_op::{DistinctExec, SetOpExec};
use crate::operators::sort::SortExec;
use crate::operators::vectorized_plan::BatchOutput;
use crate::operators::window::WindowExec;
use crate::remote::exchange::{GatherExec, ReceiveExec};
use crate::remote::prefetch::{Lookahead, announce_nextval};
use crate::vectorized::RowCopies;

/// The maximum number of rows per batch.
pub const BATCH_ROWS: usize = 1_024;

/// The size in bytes at which a batch ends early. A single value can be as large as 16 MiB.
pub const BATCH_BYTES: usize = 4 << 20;

/// The minimum size of a batch that costs a further round trip, or whose rows others may have
/// locked.
pub const COSTLY_BATCH_ROWS_MIN: usize = 16;

/// The sizes of the successive batches for a consumer that may stop early.
#[derive(Clone, Copy, Debug)]
pub struct BatchSize {
    rows: usize,
    rows_max: usize,
    /// Whether the next batch is expected to satisfy the consumer.
    is_first: bool,
}

impl BatchSize {
    /// The sizes for a consumer that reads all rows.
    pub const FULL: BatchSize =
        BatchSize { rows: BATCH_ROWS, rows_max: BATCH_ROWS, is_first: false };

    /// Returns the sizes for a consumer that will probably stop after `count` rows.
    pub fn starting_at(count: usize) -> BatchSize {
        BatchSize {
            rows: count.clamp(1, BATCH_ROWS),
            is_first: count < BATCH_ROWS,
            ..BatchSize::FULL
        }
    }

    /// Returns the sizes for each of `count` inputs that are merged.
    #[must_use]
    pub fn divided(self, count: usize) -> BatchSize {
        BatchSize {
            rows: self.rows.div_ceil(count),
            rows_max: self.rows_max.div_ceil(count),
            ..self
        }
    }

    /// Returns the sizes for each of `count` remote inputs that are merged. Hashing spreads the
    /// rows evenly, so a share with a margin of two standard deviations rarely needs a second round
    /// trip.
    #[must_use]
    pub fn shared(self, count: usize) -> BatchSize {
        let share = self.rows.div_ceil(count);
        BatchSize { rows: self.rows.min(share + 2 * share.isqrt()), ..self }
    }

    /// Returns the number of rows that are expected to satisfy the consumer, or `None` once it has
    /// asked for more.
    pub fn wanted(self) -> Option<usize> {
        self.is_first.then_some(self.rows)
    }

    /// Returns the size of the next batch.
    pub fn rows(self) -> usize {
        self.rows
    }

    /// Moves on to the next batch. After the first, usually only a few rows are missing, so the
    /// doubling starts from a smaller size, though less so if each batch costs a round trip.
    pub fn advance(&mut self, context: &ExecContext<'_>) {
        let rows = match std::mem::take(&mut self.is_first) {
            true if context.reader.is_remote() => self.rows.max(COSTLY_BATCH_ROWS_MIN / 2),
            true => self.rows.div_ceil(4),
            false => self.rows * 2,
        };
        self.rows = rows.min(self.rows_max);
    }

    /// Sizes the next batch of a filtered scan so that it finds the missing rows if the filter keeps
    /// its rate. The scan's total grows by a quarter at least, and at most fourfold.
    pub fn extrapolate(&mut self, progress: FilterProgress, context: &ExecContext<'_>) {
        let FilterProgress { wanted, examined, found } = progress;
        if found >= wanted {
            return;
        }
        let expected = ((wanted - found) * examined / found.max(1)).min(3 * examined);
        let least = if found == 0 { self.rows } else { examined.div_ceil(4) };
        let costly = if context.reader.is_remote() { COSTLY_BATCH_ROWS_MIN / 2 } else { 1 };
        self.rows = expected.max(least).max(costly).min(self.rows_max);
    }
}

/// The progress of a filtered scan toward the rows after which its consumer will probably stop.
#[derive(Clone, Copy, Debug, Default)]
pub struct FilterProgress {
    /// The number of those rows, or 0 if the consumer has not named one.
    wanted: usize,
    examined: usize,
    /// The number of examined rows that have passed the filter.
    pub found: usize,
}

impl FilterProgress {
    /// Records that a batch with this `size` has examined `rows` rows.
    pub fn add_batch(&mut self, size: BatchSize, rows: usize) {
        if size.is_first {
            self.wanted = size.rows;
        }
        self.examined += rows;
    }

    /// Returns the progress of a scan whose merge has `found` of its `wanted` rows. The target has
    /// a margin of two standard deviations, because a further page costs a round trip. Before the
    /// first row is found, the rate is unknown, and a margin would only make the pages grow faster.
    #[must_use]
    pub fn of_merge(self, found: usize, wanted: usize) -> FilterProgress {
        let margin = if found == 0 { 0 } else { 2 * wanted.saturating_sub(found).isqrt() };
        FilterProgress { wanted: wanted + margin, found, ..self }
    }
}

/// The greatest number of rows per group that the first batch of a sorted input allows for, because
/// the estimate may be far too high.
const GROUP_ROWS_MAX: f64 = 4.0;

/// Returns the number of rows of the sorted `input` that are expected to fill `count` of its
/// estimated `groups`, which are 0 if there is no estimate.
pub fn rows_for_groups(count: usize, input: &Physical, groups: f64) -> usize {
    let per_group = if groups < 1.0 { 1.0 } else { input.estimated_rows() / groups };
    (count as f64 * per_group.clamp(1.0, GROUP_ROWS_MAX)) as usize
}

/// A row of decoded values.
pub type Row = Vec<Datum>;

/// A node of an executing query plan.
pub trait Operator {
    /// Returns the next batch of 1 to [`BATCH_ROWS`] rows, `None` at the end, or `Pending` if the
    /// statement must yield.
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>>;

    /// Returns the next batch like [`Operator::next`]. A table scan may instead return its rows as
    /// they are stored, before their projection, and such a batch may be empty.
    fn next_encoded(
        &mut self,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<BatchOutput<RowCopies>>>> {
        self.next(context).map_ok(|rows| rows.map(BatchOutput::Rows))
    }

    /// Tells the operator that its consumer will read at least `count` further rows if there are that
    /// many. Only a cursor repeats this call after the first call of [`Operator::next`].
    fn expect_rows(&mut self, _count: usize) {}

    /// Tells the operator, before the first call of [`Operator::next`], that its consumer will
    /// probably stop after `count` rows, so that scans start with batches of that size.
    fn start_small(&mut self, _count: usize) {}

    /// Requires the operator, before any other call, to return its rows in an order that its plan
    /// [can provide](Physical::ordered_prefix). `order` is the corresponding [order of its
    /// input](Physical::input_order).
    fn require_order(&mut self, _order: &[SortKey]) {}

    /// Tells the operator, before the first call of [`Operator::next`], that it may omit all but
    /// its first `wanted` rows. This does not pass through operators that remove rows.
    fn keep_first(&mut self, _wanted: usize) {}

    /// Asks the operator, before the first call of [`Operator::next`], to omit its first `count` rows
    /// without building them, and returns whether it will.
    fn skip_first(&mut self, _count: usize, _context: &ExecContext<'_>) -> SqlResult<bool> {
        Ok(false)
    }

    /// Tells the operator that its consumer ignores the rows whose `column` fails `filter`, so that
    /// those may be missing or have wrong values in other columns.
    fn keep_keys(&mut self, _column: usize, _filter: KeyFilter) {}

    /// Returns the operator to the state in which it was opened, but keeps its buffers. Returns
    /// false if it must be opened again instead.
    fn rewind(&mut self) -> bool {
        false
    }

    /// Tells an input of a merge that the rows which all inputs have examined so far have yielded
    /// `found` of the `wanted` rows.
    fn follow_merge(&mut self, _found: usize, _wanted: usize, _context: &ExecContext<'_>) {}

    /// [Announces](crate::remote::prefetch) the remote read that the next batch will need.
    fn announce_next(&mut self, _context: &ExecContext<'_>) {}

    /// Returns the number of bytes that the operator has written to temporary files.
    fn disk_bytes(&self) -> u64 {
        0
    }
}

/// An error that is deferred until the preceding rows have been returned, because a LIMIT may never
/// ask for the row that failed.
#[derive(Default)]
pub struct DeferredError(Option<SqlError>);

impl DeferredError {
    /// Returns the deferred error, if any, and clears it.
    pub fn raise(&mut self) -> SqlResult<()> {
        self.0.take().map_or(Ok(()), Err)
    }

    pub fn is_pending(&self) -> bool {
        self.0.is_some()
    }

    /// Saves `error` for later if `rows_before`, the number of rows already in the current batch,
    /// is nonzero, so that the batch can be returned first. Otherwise returns the error
    /// immediately.
    pub fn defer(&mut self, error: SqlError, rows_before: usize) -> SqlResult<()> {
        if rows_before == 0 {
            return Err(error);
        }
        self.0 = Some(error);
        Ok(())
    }
}

/// An operator together with its plan node. It records row counts for `EXPLAIN ANALYZE`.
pub struct ExecNode<'p> {
    plan: &'p Physical,
    operator: Box<dyn Operator + 'p>,
    started: bool,
}

impl<'p> ExecNode<'p> {
    /// Creates the node for an `operator` that returns the rows of `plan`.
    pub fn new(plan: &'p Physical, operator: Box<dyn Operator + 'p>) -> ExecNode<'p> {
        ExecNode { plan, operator, started: false }
    }

    /// Returns the operator, whose rows are then no longer counted.
    pub fn into_operator(self) -> Box<dyn Operator + 'p> {
        self.operator
    }

    /// Returns the node's plan if it is a table scan.
    pub fn as_scan(&self) -> Option<&'p TableScan> {
        if let Physical::Scan(scan) = self.plan { Some(scan) } else { None }
    }

    /// See [`Operator::next_encoded`].
    pub fn next_encoded(
        &mut self,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<BatchOutput<RowCopies>>>> {
        match context.instrumentation {
            None => self.operator.next_encoded(context),
            Some(_) => self.next(context).map_ok(|rows| rows.map(BatchOutput::Rows)),
        }
    }

    /// Tells the operator that its consumer will read at least `count` rows if there are that many.
    pub fn expect_rows(&mut self, count: usize) {
        self.operator.expect_rows(count);
    }

    /// See [`Operator::skip_first`].
    pub fn skip_first(&mut self, count: usize, context: &ExecContext<'_>) -> SqlResult<bool> {
        self.operator.skip_first(count, context)
    }

    /// See [`Operator::start_small`].
    pub fn start_small(&mut self, count: usize) {
        self.operator.start_small(count);
    }

    /// Requires the rows in `order`, which the plan must be [able to
    /// provide](Physical::ordered_prefix).
    pub fn require_order(&mut self, order: &[SortKey]) {
        self.operator.require_order(&self.plan.input_order(order));
    }

    pub fn plan(&self) -> &'p Physical {
        self.plan
    }

    /// See [`Operator::keep_keys`].
    pub fn keep_keys(&mut self, column: usize, filter: KeyFilter) {
        self.operator.keep_keys(column, filter);
    }

    /// Prepares another execution of a plan that was [opened](open) without a limit.
    pub fn rewind(&mut self) {
        self.started = false;
        if !self.operator.rewind() {
            *self = open(self.plan);
        }
    }

    /// See [`Operator::keep_first`].
    pub fn keep_first(&mut self, wanted: usize) {
        self.operator.keep_first(wanted);
    }

    /// Returns the operator's next batch of rows, `None` at the end, or `Pending` if the statement
    /// must yield. Under `EXPLAIN ANALYZE`, also records the row count and spilled bytes.
    pub fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let Some(instrumentation) = context.instrumentation else {
            return self.operator.next(context);
        };
        if !std::mem::replace(&mut self.started, true) {
            instrumentation.start_loop(self.plan);
        }
        let batch = ready!(self.operator.next(context))?;
        instrumentation.add_rows(self.plan, batch.as_ref().map_or(0, Vec::len));
        instrumentation.record_disk_bytes(self.plan, self.operator.disk_bytes());
        Poll::Ready(Ok(batch))
    }
}

/// Builds the operator tree for a plan.
pub fn open(plan: &Physical) -> ExecNode<'_> {
    open_with_limit(plan, false)
}

/// Builds the operator tree for a plan. `is_limited` means that the consumer may stop early. The
/// topmost scans, filters, projections and mark joins then evaluate volatile expressions and
/// correlated subqueries only for requested rows, so that `SELECT nextval('s') FROM t LIMIT 1`
/// consumes one value.
pub fn open_with_limit(plan: &Physical, is_limited: bool) -> ExecNode<'_> {
    let operator: Box<dyn Operator + '_> = match plan {
        Physical::Scan(scan) => Box::new(TableScanExec::new(scan, is_limited)),
        Physical::VirtualScan(scan) => Box::new(VirtualScanExec::new(scan)),
        Physical::Series(series) => Box::new(SeriesScanExec::new(series)),
        Physical::CteScan(shared) => Box::new(CteScanExec::new(shared.param)),
        Physical::RecursiveUnion(node) => Box::new(RecursiveUnionExec::new(node)),
        Physical::Values { rows } => {
            Box::new(ValuesExec { rows, at: 0, deferred_error: DeferredError::default() })
        }
        Physical::Filter { input, condition }
            if !condition.reads_columns() && !condition.is_volatile() =>
        {
            Box::new(crate::operators::gate::GateExec::new(input, condition, is_limited))
        }
        Physical::Filter { input, condition } => {
            Box::new(FilterExec::new(input, condition, is_limited))
        }
        Physical::Project { input, exprs } => {
            // The `currval` of a row must see the `nextval` that this node calls for earlier rows.
            let is_limited = is_limited
                || exprs.iter().any(Expr::has_side_effects) && reads_sequence_state(input);
            Box::new(ProjectExec {
                input: open_with_limit(input, is_limited),
                exprs,
                pending: Vec::new().into_iter(),
                deferred_error: DeferredError::default(),
                row_at_a_time: is_limited && exprs.iter().any(Expr::is_volatile),
                lookahead: None,
            })
        }
        Physical::HashJoin(join) => Box::new(HashJoinExec::new(join)),
        Physical::NestedLoop(join) => Box::new(NestedLoopJoinExec::new(join)),
        Physical::DependentJoin(join) => Box::new(ApplyExec::new(join)),
        Physical::Mark(mark) => {
            Box::new(MarkJoinExec::new(mark, open_with_limit(&mark.input, is_limited), is_limited))
        }
        Physical::ProjectSet(expand) => Box::new(ProjectSetExec::new(expand)),
        Physical::Aggregate(node) => match CountExec::new(node) {
            Some(count) => Box::new(count),
            None => Box::new(HashAggregateExec::new(node)),
        },
        Physical::Motion(motion) => Box::new(GatherExec::new(FragmentRef::Motion(motion))),
        Physical::Receive(receive) => Box::new(ReceiveExec::new(receive)),
        Physical::Window { input, windows } => Box::new(WindowExec::new(input, windows)),
        Physical::Distinct { input, columns, rows } => {
            Box::new(DistinctExec::new(open(input), columns, *rows))
        }
        Physical::Sort { input, keys, top: Some(top @ TopN { alternative: Some(other), .. }) } => {
            Box::new(AdaptiveSortExec::new(input, keys, top, other))
        }
        Physical::Sort { input, keys, top } => {
            Box::new(SortExec::new(open(input), keys.into(), top.as_ref()))
        }
        Physical::LockRows { input, tables, phase: LockPhase::Fetch, .. } => {
            Box::new(CursorLocksExec::new(input, tables))
        }
        Physical::LockRows { input, tables, top, phase } => {
            Box::new(LockRowsExec::new(input, tables, top.as_ref(), *phase))
        }
        Physical::Limit { input, limit, offset } => {
            let expected = if is_limited { 0 } else { usize::MAX };
            let (input, limit, offset) =
                (open_with_limit(input, true), limit.as_ref(), offset.as_ref());
            Box::new(LimitExec { input, limit, offset, remaining: None, expected })
        }
        Physical::Append { left, right } => Box::new(AppendExec::new(plan, [&**left, &**right])),
        Physical::SetOperation { kind, all, left, right, types } => {
            Box::new(SetOpExec::new(*kind, *all, open(left), open(right), types))
        }
    };
    ExecNode::new(plan, operator)
}

/// An adapter that consumes an operator's output row by row and can yield in the middle of a batch.
pub struct RowInput<'p> {
    pub operator: ExecNode<'p>,
    /// The rows of the current batch that have not been consumed yet.
    pending: std::vec::IntoIter<Row>,
    /// The runs of a sorted input. The input then appears to end after each of them.
    pub runs: Option<Box<Runs>>,
}

impl<'p> RowInput<'p> {
    pub fn new(operator: ExecNode<'p>) -> RowInput<'p> {
        RowInput { operator, pending: Vec::new().into_iter(), runs: None }
    }

    /// Requires the input in `order`, and divides it into runs.
    pub fn divide(&mut self, order: &[SortKey]) {
        self.operator.require_order(order);
        self.runs = Some(Box::new(Runs::new(order)));
    }

    /// Starts a run of at least this many `rows`. Returns false if the input has no further run.
    pub fn start_run(&mut self, rows: usize) -> bool {
        self.runs.iter_mut().for_each(|runs| runs.start(rows));
        self.runs.as_ref().is_some_and(|runs| !runs.is_last)
    }

    /// Passes every remaining row to `consume`. Returns `Pending` if the slice runs out first.
    pub fn drain(
        &mut self,
        context: &ExecContext<'_>,
        mut consume: impl FnMut(Row) -> SqlResult<()>,
    ) -> Poll<SqlResult<()>> {
        while ready!(self.consume_batch(context, &mut consume))? {}
        Poll::Ready(Ok(()))
    }

    /// Passes up to one batch of rows to `consume`. Returns false at the end of the input.
    pub fn consume_batch(
        &mut self,
        context: &ExecContext<'_>,
        mut consume: impl FnMut(Row) -> SqlResult<()>,
    ) -> Poll<SqlResult<bool>> {
        if self.pending.len() == 0 {
            match ready!(self.operator.next(context))? {
                Some(batch) => self.pending = batch.into_iter(),
                None => {
                    self.runs.iter_mut().for_each(|runs| runs.is_last = true);
                    return Poll::Ready(Ok(false));
                }
            }
        } else if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        while let Some(row) = self.pending.as_slice().first() {
            if let Some(runs) = &mut self.runs
                && !runs.admit(row)?
            {
                return Poll::Ready(Ok(false));
            }
            self.pending.next().map_or(Ok(()), &mut consume)?;
            if context.slice.check_steps() {
                break;
            }
        }
        Poll::Ready(Ok(true))
    }
}

/// Evaluates `exprs` over `row`. The result is allocated once, which collecting an iterator of
/// `Result`s would not guarantee.
pub fn eval_exprs<'e>(
    exprs: impl ExactSizeIterator<Item = &'e Expr>,
    row: &dyn ColumnSource,
    context: &ExecContext<'_>,
) -> SqlResult<Row> {
    let mut values = Vec::with_capacity(exprs.len());
    for expr in exprs {
        expr.eval_into(row, &context.eval, &mut values)?;
    }
    Ok(values)
}

/// Returns whether `plan` calls `currval` or `lastval` in a projection whose rows it streams.
fn reads_sequence_state(plan: &Physical) -> bool {
    let is_read =
        |expr: &Expr| expr.has_call(|called| matches!(&*called.name, "currval" | "lastval"));
    std::iter::successors(Some(plan), |plan| plan.streamed_input())
        .any(|plan| matches!(plan, Physical::Project { exprs, .. } if exprs.iter().any(is_read)))
}

struct ValuesExec<'p> {
    rows: &'p [Vec<Expr>],
    at: usize,
    deferred_error: DeferredError,
}

impl Operator for ValuesExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        self.deferred_error.raise()?;
        let rows = &self.rows[self.at..];
        if !rows.is_empty() && context.slice.is_exhausted() {
            return Poll::Pending;
        }
        if self.at == 0 && context.reader.is_remote() {
            announce_nextval(rows.iter().flatten(), 1, context);
        }
        let mut rows = rows.iter().take(context.slice.batch_rows());
        let batch = collect_batch(rows.len(), context, &mut self.deferred_error, || {
            let row = rows.next()?;
            Some(eval_exprs(row.iter(), &NoRow, context))
        })?;
        self.at += batch.len();
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }
}

struct FilterExec<'p> {
    input: ExecNode<'p>,
    condition: &'p Expr,
    /// The input rows of the current batch that have not been tested yet.
    pending: std::vec::IntoIter<Row>,
    deferred_error: DeferredError,
    row_at_a_time: bool,
    /// The part of `condition` whose first failure [ends the input](Physical::stop_condition).
    stop_condition: Option<&'p Expr>,
    has_stopped: bool,
}

impl<'p> FilterExec<'p> {
    fn new(plan: &'p Physical, condition: &'p Expr, is_limited: bool) -> FilterExec<'p> {
        let (mut input, stop_condition) =
            (open_with_limit(plan, is_limited), plan.stop_condition(condition));
        if stop_condition.is_some() {
            input.start_small(COSTLY_BATCH_ROWS_MIN);
        }
        FilterExec {
            input,
            condition,
            pending: Vec::new().into_iter(),
            deferred_error: DeferredError::default(),
            row_at_a_time: is_limited && condition.is_volatile(),
            stop_condition,
            has_stopped: false,
        }
    }
}

impl Operator for FilterExec<'_> {
    fn start_small(&mut self, count: usize) {
        if self.stop_condition.is_none() {
            self.input.start_small(count);
        }
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        self.deferred_error.raise()?;
        loop {
            if self.has_stopped {
                return Poll::Ready(Ok(None));
            }
            if self.pending.len() == 0 {
                match ready!(self.input.next(context))? {
                    Some(batch) => self.pending = batch.into_iter(),
                    None => return Poll::Ready(Ok(None)),
                }
            } else if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            let row_at_a_time = self.row_at_a_time || context.is_row_by_row();
            let mut retained =
                Vec::with_capacity(if row_at_a_time { 1 } else { self.pending.len() });
            for row in self.pending.by_ref() {
                match self.condition.eval_condition(&row, &context.eval) {
                    Ok(true) => retained.push(row),
                    Ok(false) => {
                        let holds = self
                            .stop_condition
                            .map(|part| part.eval_condition(&row, &context.eval));
                        self.has_stopped |= matches!(holds, Some(Ok(false)));
                    }
                    Err(error) => {
                        self.deferred_error.defer(error, retained.len())?;
                        break;
                    }
                }
                if context.slice.check_steps() || row_at_a_time && !retained.is_empty() {
                    break;
                }
            }
            if !retained.is_empty() {
                return Poll::Ready(Ok(Some(retained)));
            }
        }
    }

    fn require_order(&mut self, order: &[SortKey]) {
        self.input.require_order(order);
    }
}

struct ProjectExec<'p> {
    input: ExecNode<'p>,
    exprs: &'p [Expr],
    /// The input rows of the current batch that have not been projected yet.
    pending: std::vec::IntoIter<Row>,
    deferred_error: DeferredError,
    row_at_a_time: bool,
    /// The input rows that were read ahead, to fetch their values of a remote sequence together.
    lookahead: Option<Box<Lookahead>>,
}

impl ProjectExec<'_> {
    fn next_input(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let exprs = self.exprs;
        if self.row_at_a_time || !context.reader.is_remote() || !announce_nextval(exprs, 0, context)
        {
            return self.input.next(context);
        }
        self.lookahead.get_or_insert_default().next(&mut self.input, context, |batch| {
            announce_nextval(exprs, batch.len(), context);
        })
    }
}

impl Operator for ProjectExec<'_> {
    fn start_small(&mut self, count: usize) {
        self.input.start_small(count);
    }

    fn expect_rows(&mut self, count: usize) {
        self.input.expect_rows(count);
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        self.deferred_error.raise()?;
        if self.pending.len() == 0 {
            let Some(batch) = ready!(self.next_input(context))? else {
                return Poll::Ready(Ok(None));
            };
            self.pending = batch.into_iter();
        } else if context.slice.is_exhausted() {
            return Poll::Pending;
        }
        if (self.row_at_a_time || context.is_row_by_row())
            && let Some(row) = self.pending.next()
        {
            context.slice.check_steps();
            return Poll::Ready(Ok(Some(vec![eval_exprs(self.exprs.iter(), &row, context)?])));
        }
        let batch = collect_batch(self.pending.len(), context, &mut self.deferred_error, || {
            let row = self.pending.next()?;
            Some(eval_exprs(self.exprs.iter(), &row, context))
        });
        Poll::Ready(batch.map(Some))
    }

    fn require_order(&mut self, order: &[SortKey]) {
        self.input.require_order(order);
    }

    fn skip_first(&mut self, count: usize, context: &ExecContext<'_>) -> SqlResult<bool> {
        // As in PostgreSQL, the expressions of a skipped row can still raise errors.
        let is_plain = self.exprs.iter().all(|expr| expr.column_position().is_some());
        Ok(is_plain && self.input.skip_first(count, context)?)
    }

    fn keep_first(&mut self, wanted: usize) {
        self.input.keep_first(wanted);
    }
}

/// Collects a batch of up to `count` rows from `next` until there are no more, the batch reaches
/// [`BATCH_BYTES`], or the slice's step budget runs out. An error after the first row ends the
/// batch and is saved in `deferred_error`.
///
/// A batch that reaches the byte limit is charged as a full batch, because large values cost as
/// much as many rows.
fn collect_batch(
    count: usize,
    context: &ExecContext<'_>,
    deferred_error: &mut DeferredError,
    mut next: impl FnMut() -> Option<SqlResult<Row>>,
) -> SqlResult<Vec<Row>> {
    let mut batch = Vec::with_capacity(count);
    let mut bytes = 0;
    while let Some(row) = next() {
        let row = match row {
            Ok(row) => row,
            Err(error) => {
                deferred_error.defer(error, batch.len())?;
                break;
            }
        };
        bytes += row_bytes(&row);
        batch.push(row);
        if bytes >= BATCH_BYTES {
            check_full_batch(bytes, context)?;
            context.slice.charge_rows(BATCH_ROWS.saturating_sub(batch.len()));
            break;
        }
        if context.slice.check_steps() {
            break;
        }
    }
    Ok(batch)
}

/// Fails with 53200 if the last row has made a batch of `bytes` too large for a consumer to encode.
/// The columns of that row may share one value, so computing it has proved nothing.
pub fn check_full_batch(bytes: usize, context: &ExecContext<'_>) -> SqlResult<()> {
    if bytes > BATCH_BYTES + basalt_base::limits::VALUE_BYTES_MAX {
        context.memory.reserve_separately(bytes)?;
    }
    Ok(())
}

struct LimitExec<'p> {
    input: ExecNode<'p>,
    limit: Option<&'p Expr>,
    offset: Option<&'p Expr>,
    /// The remaining rows to skip and to return, or `None` before OFFSET and LIMIT are evaluated.
    remaining: Option<(u64, u64)>,
    /// The number of rows that the consumer is certain to read, if there are that many.
    expected: usize,
}

/// Evaluates a LIMIT expression. Returns `u64::MAX` if it is absent or NULL.
pub fn limit_value(expr: Option<&Expr>, context: &ExecContext<'_>) -> SqlResult<u64> {
    let negative = || SqlError::new(SqlState::InvalidRowCountInLimit, "LIMIT must not be negative");
    Ok(row_count(expr, context, negative)?.unwrap_or(u64::MAX))
}

/// Evaluates an OFFSET expression. Returns 0 if it is absent or NULL.
pub fn offset_value(expr: Option<&Expr>, context: &ExecContext<'_>) -> SqlResult<u64> {
    let negative =
        || SqlError::new(SqlState::InvalidRowCountInOffset, "OFFSET must not be negative");
    Ok(row_count(expr, context, negative)?.unwrap_or(0))
}

/// Evaluates the sum of a LIMIT and its OFFSET, which saturates at `u64::MAX`.
pub fn top_rows(top: &TopN, context: &ExecContext<'_>) -> SqlResult<u64> {
    let limit = limit_value(Some(&top.limit), context)?;
    Ok(limit.saturating_add(offset_value(top.offset.as_ref(), context)?))
}

fn row_count(
    expr: Option<&Expr>,
    context: &ExecContext<'_>,
    negative: impl FnOnce() -> SqlError,
) -> SqlResult<Option<u64>> {
    let Some(expr) = expr else { return Ok(None) };
    match expr.eval(&NoRow, &context.eval)? {
        Datum::Int8(count) => u64::try_from(count).map(Some).map_err(|_| negative()),
        Datum::Null => Ok(None),
        other => Err(SqlError::internal(format!("unexpected row count {other:?}"))),
    }
}

impl Operator for LimitExec<'_> {
    fn expect_rows(&mut self, count: usize) {
        self.expected = count;
        if let Some((skip, to_return)) = self.remaining {
            let count = skip.saturating_add(to_return.min(count as u64));
            self.input.expect_rows(usize::try_from(count).unwrap_or(usize::MAX));
        }
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let (skip, to_return) = match &mut self.remaining {
            Some(left) => left,
            None => {
                let skip = offset_value(self.offset, context)?;
                let limit = limit_value(self.limit, context)?;
                let count = usize::try_from(skip.saturating_add(limit)).unwrap_or(usize::MAX);
                self.input.expect_rows(count.min(self.expected.saturating_add(skip as usize)));
                self.input.start_small(count);
                let is_skipped = skip > 0
                    && limit > 0
                    && self
                        .input
                        .skip_first(usize::try_from(skip).unwrap_or(usize::MAX), context)?;
                self.remaining.insert((if is_skipped { 0 } else { skip }, limit))
            }
        };
        while *to_return > 0 {
            let Some(mut batch) = ready!(self.input.next(context))? else { break };
            let skipped = (*skip).min(batch.len() as u64);
            *skip -= skipped;
            batch.drain(..skipped as usize);
            batch.truncate(usize::try_from(*to_return).unwrap_or(usize::MAX));
            *to_return -= batch.len() as u64;
            if !batch.is_empty() {
                return Poll::Ready(Ok(Some(batch)));
            }
        }
        Poll::Ready(Ok(None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_has_a_margin_only_after_its_first_row() {
        let target = |found, wanted| FilterProgress::default().of_merge(found, wanted).wanted;
        assert_eq!([target(0, 1), target(4, 20)], [1, 28]);
    }
}
