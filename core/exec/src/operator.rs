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
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, KeyOrder, RowRef};

use super::ExecContext;
use super::aggregate::Aggregation;
use super::apply::Applying;
use super::count::RowCounting;
use super::join::{HashJoining, LoopJoining};
use super::lock_rows::RowLocking;
use super::memory::row_bytes;
use super::scan::{SeriesScan, TableScanning, VirtualScanning};
use super::sort::Sorting;
use super::window::Windowing;
use crate::exchange::Gathering;
use crate::mark_join::Marking;
use crate::project_set::Expanding;
use crate::recursive_cte::Recursing;
use crate::set_op::{Distinguishing, SetMerging};

/// The maximum number of rows per batch.
pub const BATCH_ROWS: usize = 1_024;

/// The size in bytes at which a batch ends early. A single value can be as large as 16 MiB.
pub const BATCH_BYTES: usize = 4 << 20;

/// A row of decoded values.
pub type Row = Vec<Datum>;

/// A node of an executing query plan.
pub trait Operator {
    /// Returns the next batch of 1 to [`BATCH_ROWS`] rows, `None` at the end, or `Pending` if the
    /// statement must yield.
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>>;

    /// Tells the operator, before the first call of [`Operator::next`], that its consumer needs
    /// only the first `wanted` rows in the order of `columns`. Returns the number of leading
    /// columns that [`Operator::narrow_range`] can use, or 0 if narrowing has no effect.
    fn push_top_n(&mut self, _columns: &[(usize, KeyOrder)], _wanted: usize) -> usize {
        0
    }

    /// Allows the operator to skip rows that sort after `values` in the columns accepted by
    /// [`Operator::push_top_n`], and also rows equal to them if `excludes_equal`. It may still
    /// return such rows.
    fn narrow_range(&mut self, _values: &[Datum], _excludes_equal: bool) {}

    /// Returns the number of bytes that the operator has written to temporary files.
    fn disk_bytes(&self) -> u64 {
        0
    }
}

/// An error that is deferred until the preceding rows have been returned, because a LIMIT may never
/// ask for the row that failed.
#[derive(Default)]
pub struct HeldError(Option<SqlError>);

impl HeldError {
    /// Returns the deferred error, if any, and clears it.
    pub fn raise(&mut self) -> SqlResult<()> {
        self.0.take().map_or(Ok(()), Err)
    }

    pub fn is_held(&self) -> bool {
        self.0.is_some()
    }

    /// Defers `error` if `rows_before` is nonzero, and returns it immediately otherwise.
    pub fn hold(&mut self, error: SqlError, rows_before: usize) -> SqlResult<()> {
        if rows_before == 0 {
            return Err(error);
        }
        self.0 = Some(error);
        Ok(())
    }
}

/// An operator together with its plan node. It records row counts for `EXPLAIN ANALYZE`.
pub struct Opened<'p> {
    plan: &'p Physical,
    operator: Box<dyn Operator + 'p>,
    has_begun: bool,
}

impl Opened<'_> {
    /// Forwards to [`Operator::push_top_n`].
    pub fn push_top_n(&mut self, columns: &[(usize, KeyOrder)], wanted: usize) -> usize {
        self.operator.push_top_n(columns, wanted)
    }

    /// Forwards to [`Operator::narrow_range`].
    pub fn narrow_range(&mut self, values: &[Datum], excludes_equal: bool) {
        self.operator.narrow_range(values, excludes_equal);
    }

    /// Forwards to [`Operator::next`], recording the row count if the statement is instrumented.
    pub fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let Some(instrumentation) = context.instrumentation else {
            return self.operator.next(context);
        };
        if !std::mem::replace(&mut self.has_begun, true) {
            instrumentation.begin(self.plan);
        }
        let batch = ready!(self.operator.next(context))?;
        instrumentation.add(self.plan, batch.as_ref().map_or(0, Vec::len));
        instrumentation.note_disk(self.plan, self.operator.disk_bytes());
        Poll::Ready(Ok(batch))
    }
}

/// Builds the operator tree for a plan.
pub fn open(plan: &Physical) -> Opened<'_> {
    open_for(plan, false)
}

/// Builds the operator tree for a plan. `is_limited` means that the consumer may stop early. The
/// topmost scans, filters, projections and mark joins then evaluate volatile expressions and
/// correlated subqueries only for requested rows, so that `SELECT nextval('s') FROM t LIMIT 1`
/// consumes one value.
fn open_for(plan: &Physical, is_limited: bool) -> Opened<'_> {
    let operator: Box<dyn Operator + '_> = match plan {
        Physical::Scan(scan) => Box::new(TableScanning::new(scan, is_limited)),
        Physical::VirtualScan(scan) => Box::new(VirtualScanning::new(scan)),
        Physical::Series(series) => Box::new(SeriesScan::new(series)),
        Physical::Shared(shared) => Box::new(SharedScan { param: shared.param, at: 0 }),
        Physical::Recursion(node) => Box::new(Recursing::new(node)),
        Physical::Values { rows } => {
            Box::new(Literals { rows, at: 0, failed: HeldError::default() })
        }
        Physical::Filter { input, condition } => Box::new(Filtering {
            input: open_for(input, is_limited),
            condition,
            rest: Vec::new().into_iter(),
            failed: HeldError::default(),
            one_by_one: is_limited && condition.is_volatile(),
        }),
        Physical::Project { input, exprs } => Box::new(Projecting {
            input: open_for(input, is_limited),
            exprs,
            kept: Vec::new().into_iter(),
            failed: HeldError::default(),
            one_by_one: is_limited && exprs.iter().any(Expr::is_volatile),
        }),
        Physical::HashJoin(join) => Box::new(HashJoining::new(join)),
        Physical::NestedLoop(join) => Box::new(LoopJoining::new(join)),
        Physical::DependentJoin(join) => Box::new(Applying::new(join)),
        Physical::Mark(mark) => {
            Box::new(Marking::new(mark, open_for(&mark.input, is_limited), is_limited))
        }
        Physical::Expand(expand) => Box::new(Expanding::new(expand)),
        Physical::Aggregate(node) => match RowCounting::new(node) {
            Some(counting) => Box::new(counting),
            None => Box::new(Aggregation::new(node)),
        },
        Physical::Gather(gather) => Box::new(Gathering::new(gather)),
        Physical::Window { input, windows } => Box::new(Windowing::new(input, windows)),
        Physical::Distinct { input, columns } => {
            Box::new(Distinguishing::new(open(input), columns))
        }
        Physical::Sort { input, keys, top } => {
            Box::new(Sorting::new(open(input), keys, top.as_ref()))
        }
        Physical::LockRows { input, tables } => Box::new(RowLocking::new(open(input), tables)),
        Physical::Limit { input, limit, offset } => {
            Box::new(Limiting::new(open_for(input, true), limit.as_ref(), offset.as_ref()))
        }
        Physical::Append { left, right } => {
            Box::new(Appending { inputs: [Some(open(left)), Some(open(right))] })
        }
        Physical::SetOperation { kind, all, left, right, types } => {
            Box::new(SetMerging::new(*kind, *all, open(left), open(right), types))
        }
    };
    Opened { plan, operator, has_begun: false }
}

/// An adapter that consumes an operator's output row by row and can yield in the middle of a batch.
pub struct Input<'p> {
    pub operator: Opened<'p>,
    /// The rows of the current batch that have not been consumed yet.
    rest: std::vec::IntoIter<Row>,
}

impl<'p> Input<'p> {
    pub fn new(operator: Opened<'p>) -> Input<'p> {
        Input { operator, rest: Vec::new().into_iter() }
    }

    /// Passes every remaining row to `consume`. Returns `Pending` if the slice runs out first.
    pub fn drain(
        &mut self,
        context: &ExecContext<'_>,
        mut take: impl FnMut(Row) -> SqlResult<()>,
    ) -> Poll<SqlResult<()>> {
        while ready!(self.take_some(context, &mut take))? {}
        Poll::Ready(Ok(()))
    }

    /// Passes up to one batch of rows to `consume`. Returns false at the end of the input.
    pub fn take_some(
        &mut self,
        context: &ExecContext<'_>,
        mut take: impl FnMut(Row) -> SqlResult<()>,
    ) -> Poll<SqlResult<bool>> {
        if self.rest.len() == 0 {
            match ready!(self.operator.next(context))? {
                Some(batch) => self.rest = batch.into_iter(),
                None => return Poll::Ready(Ok(false)),
            }
        } else if context.slice.is_spent() {
            return Poll::Pending;
        }
        for row in self.rest.by_ref() {
            take(row)?;
            if context.slice.charge() {
                break;
            }
        }
        Poll::Ready(Ok(true))
    }
}

/// Evaluates `exprs` over `row`. The result is allocated once, which collecting an iterator of
/// `Result`s would not guarantee.
pub fn evaluated<'e>(
    exprs: impl ExactSizeIterator<Item = &'e Expr>,
    row: &dyn ColumnSource,
    context: &ExecContext<'_>,
) -> SqlResult<Row> {
    let mut values = Vec::with_capacity(exprs.len());
    for expr in exprs {
        values.push(expr.eval(row, &context.eval)?);
    }
    Ok(values)
}

/// Decodes the given columns of a stored row into an exactly sized row.
pub fn project(row: RowRef<'_>, columns: &[ColumnIndex]) -> SqlResult<Row> {
    let mut values = Vec::with_capacity(columns.len());
    for column in columns {
        values.push(row.datum(usize::from(*column))?);
    }
    Ok(values)
}

/// The operator that scans the rows of a materialized CTE.
struct SharedScan {
    param: usize,
    at: usize,
}

impl Operator for SharedScan {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let failures = context.eval.failures;
        if let Some(failure) = failures.iter().find(|failure| failure.param == self.param) {
            return Poll::Ready(Err(failure.error.clone()));
        }
        let Some(rows) = context.shared.get(&self.param) else {
            return Poll::Ready(Err(SqlError::internal("WITH query was not materialized")));
        };
        let rest = &rows[self.at..];
        if !rest.is_empty() && context.slice.is_spent() {
            return Poll::Pending;
        }
        let batch = rest[..rest.len().min(context.slice.batch_rows())].to_vec();
        self.at += batch.len();
        context.slice.look_at(batch.len());
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }
}

struct Literals<'p> {
    rows: &'p [Vec<Expr>],
    at: usize,
    failed: HeldError,
}

impl Operator for Literals<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        self.failed.raise()?;
        let rows = &self.rows[self.at..];
        if !rows.is_empty() && context.slice.is_spent() {
            return Poll::Pending;
        }
        let mut rows = rows.iter().take(BATCH_ROWS);
        let batch = computed(context, &mut self.failed, || {
            let row = rows.next()?;
            Some(evaluated(row.iter(), &NoRow, context))
        })?;
        self.at += batch.len();
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }
}

struct Filtering<'p> {
    input: Opened<'p>,
    condition: &'p Expr,
    /// The input rows of the current batch that have not been tested yet.
    rest: std::vec::IntoIter<Row>,
    failed: HeldError,
    one_by_one: bool,
}

impl Operator for Filtering<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        self.failed.raise()?;
        loop {
            if self.rest.len() == 0 {
                match ready!(self.input.next(context))? {
                    Some(batch) => self.rest = batch.into_iter(),
                    None => return Poll::Ready(Ok(None)),
                }
            } else if context.slice.is_spent() {
                return Poll::Pending;
            }
            let mut kept = Vec::with_capacity(self.rest.len());
            for row in self.rest.by_ref() {
                match self.condition.eval_condition(&row, &context.eval) {
                    Ok(true) => kept.push(row),
                    Ok(false) => {}
                    Err(error) => {
                        self.failed.hold(error, kept.len())?;
                        break;
                    }
                }
                if context.slice.charge() || self.one_by_one && !kept.is_empty() {
                    break;
                }
            }
            if !kept.is_empty() {
                return Poll::Ready(Ok(Some(kept)));
            }
        }
    }

    fn push_top_n(&mut self, columns: &[(usize, KeyOrder)], wanted: usize) -> usize {
        if self.condition.is_volatile() { 0 } else { self.input.push_top_n(columns, wanted) }
    }

    fn narrow_range(&mut self, values: &[Datum], excludes_equal: bool) {
        self.input.narrow_range(values, excludes_equal);
    }
}

struct Projecting<'p> {
    input: Opened<'p>,
    exprs: &'p [Expr],
    /// The input rows of the current batch that have not been projected yet.
    kept: std::vec::IntoIter<Row>,
    failed: HeldError,
    one_by_one: bool,
}

impl Operator for Projecting<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        self.failed.raise()?;
        if self.kept.len() == 0 {
            let Some(batch) = ready!(self.input.next(context))? else {
                return Poll::Ready(Ok(None));
            };
            self.kept = batch.into_iter();
        } else if context.slice.is_spent() {
            return Poll::Pending;
        }
        if self.one_by_one
            && let Some(row) = self.kept.next()
        {
            context.slice.charge();
            return Poll::Ready(Ok(Some(vec![evaluated(self.exprs.iter(), &row, context)?])));
        }
        let batch = computed(context, &mut self.failed, || {
            let row = self.kept.next()?;
            Some(evaluated(self.exprs.iter(), &row, context))
        });
        Poll::Ready(batch.map(Some))
    }

    fn push_top_n(&mut self, columns: &[(usize, KeyOrder)], wanted: usize) -> usize {
        if self.exprs.iter().any(Expr::is_volatile) {
            return 0;
        }
        let below = columns.iter().map_while(|(at, order)| match &self.exprs[*at] {
            Expr::Column { index, .. } => Some((*index, *order)),
            _ => None,
        });
        self.input.push_top_n(&below.collect::<Vec<_>>(), wanted)
    }

    fn narrow_range(&mut self, values: &[Datum], excludes_equal: bool) {
        self.input.narrow_range(values, excludes_equal);
    }
}

/// Collects a batch from `next` until it is exhausted, the batch reaches [`BATCH_BYTES`], or the
/// slice's step budget runs out. A batch that reaches the byte limit is charged as a full batch,
/// because large values cost as much as many rows.
fn computed(
    context: &ExecContext<'_>,
    failed: &mut HeldError,
    mut next: impl FnMut() -> Option<SqlResult<Row>>,
) -> SqlResult<Vec<Row>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(row) = next() {
        let row = match row {
            Ok(row) => row,
            Err(error) => {
                failed.hold(error, batch.len())?;
                break;
            }
        };
        bytes += row_bytes(&row);
        batch.push(row);
        if bytes >= BATCH_BYTES {
            context.slice.look_at(BATCH_ROWS.saturating_sub(batch.len()));
            break;
        }
        if context.slice.charge() {
            break;
        }
    }
    Ok(batch)
}

struct Limiting<'p> {
    input: Opened<'p>,
    limit: Option<&'p Expr>,
    offset: Option<&'p Expr>,
    /// The remaining rows to skip and to return, or `None` before OFFSET and LIMIT are evaluated.
    left: Option<(u64, u64)>,
}

impl<'p> Limiting<'p> {
    fn new(input: Opened<'p>, limit: Option<&'p Expr>, offset: Option<&'p Expr>) -> Limiting<'p> {
        Limiting { input, limit, offset, left: None }
    }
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

impl Operator for Limiting<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        let (skip, give) = match &mut self.left {
            Some(left) => left,
            None => {
                let skip = offset_value(self.offset, context)?;
                self.left.insert((skip, limit_value(self.limit, context)?))
            }
        };
        while *give > 0 {
            let Some(mut batch) = ready!(self.input.next(context))? else { break };
            let skipped = (*skip).min(batch.len() as u64);
            *skip -= skipped;
            batch.drain(..skipped as usize);
            batch.truncate(usize::try_from(*give).unwrap_or(usize::MAX));
            *give -= batch.len() as u64;
            if !batch.is_empty() {
                return Poll::Ready(Ok(Some(batch)));
            }
        }
        Poll::Ready(Ok(None))
    }
}

struct Appending<'p> {
    inputs: [Option<Opened<'p>>; 2],
}

impl Operator for Appending<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        for input in &mut self.inputs {
            let Some(open) = input else { continue };
            if let Some(batch) = ready!(open.next(context))? {
                return Poll::Ready(Ok(Some(batch)));
            }
            *input = None;
        }
        Poll::Ready(Ok(None))
    }
}
