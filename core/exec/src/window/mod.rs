//! The window function operator.
//!
//! The input is sorted by partition and window order. The operator buffers one partition at a time,
//! computes each call for all its rows, and emits the rows with the results appended:
//!
//! ```text
//!   buffer rows ──partition ends──► compute call 0, 1, … ──► emit
//!      ▲                                                      │
//!      └──────────────────────────────────────────────────────┘
//! ```

mod frame;
mod moving_aggregate;

use std::collections::VecDeque;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_expr::window::WindowFunction;
use basalt_plan::Physical;
use basalt_plan::logical::SortKey;
use basalt_plan::window::{WindowCall, WindowKind, Windows};
use basalt_types::Datum;

use super::ExecContext;
use super::memory::{HeldBytes, row_bytes};
use super::operator::{BATCH_ROWS, Opened, Operator, Row, evaluated, open};
use crate::external_sort::Order;
use frame::{Distances, FrameRows, Partition, Place};
use moving_aggregate::Running;

/// The operator that appends one column per window function call.
pub struct Windowing<'p> {
    windows: &'p Windows,
    input: Opened<'p>,
    /// The input rows of the current batch that have not been buffered yet.
    rest: std::vec::IntoIter<Row>,
    input_is_over: bool,
    partition_keys: Keys,
    order_keys: Keys,
    partition: Partition,
    /// The bytes reserved for `partition`.
    bytes: usize,
    /// The progress of computing the partition, or `None` while it is being buffered.
    computing: Option<Computing>,
    /// The frame offsets of each call, evaluated when the call sees its first row.
    distances: Vec<Distances>,
    /// The finished rows that have not been returned yet.
    ready: VecDeque<Row>,
    ready_held: HeldBytes,
}

/// The key values of the previous row, for detecting partition and peer group boundaries.
struct Keys {
    order: Order,
    values: Row,
}

impl Keys {
    fn are(&self, values: &Row) -> bool {
        self.order.compare(&self.values, values).is_eq()
    }
}

/// The call and row at which the computation of a partition resumes.
#[derive(Default)]
struct Computing {
    call: usize,
    place: Place,
    running: Option<Running>,
}

impl<'p> Windowing<'p> {
    pub fn new(input: &'p Physical, windows: &'p Windows) -> Windowing<'p> {
        let keys = |order| Keys { order, values: Row::new() };
        let partition = Order::default().then(windows.partition.iter().map(Expr::ty));
        Windowing {
            windows,
            input: open(input),
            rest: Vec::new().into_iter(),
            input_is_over: false,
            partition_keys: keys(partition),
            order_keys: keys(Order::new(&windows.order)),
            partition: Partition::default(),
            bytes: 0,
            computing: None,
            distances: Vec::new(),
            ready: VecDeque::new(),
            ready_held: HeldBytes::default(),
        }
    }

    /// Buffers the next partition, stopping before the first row of the following one.
    fn take_partition(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        let windows = self.windows;
        loop {
            while let Some(row) = self.rest.as_slice().first() {
                let partition = evaluated(windows.partition.iter(), row, context)?;
                let order = evaluated(windows.order.iter().map(|key| &key.expr), row, context)?;
                let is_first = self.partition.rows.is_empty();
                if !is_first && !self.partition_keys.are(&partition) {
                    return Poll::Ready(Ok(()));
                }
                if is_first || !self.order_keys.are(&order) {
                    self.partition.groups.push(self.partition.rows.len());
                }
                (self.partition_keys.values, self.order_keys.values) = (partition, order);
                let Some(mut row) = self.rest.next() else { break };
                let bytes = row_bytes(&row);
                context.memory.take(bytes)?;
                self.bytes += bytes;
                row.reserve_exact(windows.calls.len());
                self.partition.rows.push(row);
            }
            match ready!(self.input.next(context))? {
                Some(batch) => self.rest = batch.into_iter(),
                None => {
                    self.input_is_over = true;
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }

    /// Computes every call for all rows of the partition.
    fn compute(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        let windows = self.windows;
        let computing = self.computing.get_or_insert_default();
        while let Some(call) = windows.calls.get(computing.call) {
            if self.distances.len() == computing.call {
                self.distances.push(Distances::of(&call.frame, context)?);
            }
            let distances = &self.distances[computing.call];
            while computing.place.row < self.partition.rows.len() {
                if context.slice.is_spent() {
                    return Poll::Pending;
                }
                let view = View {
                    call,
                    order: &windows.order,
                    distances,
                    partition: &self.partition,
                    place: computing.place,
                };
                let value = ready!(view.value(&mut computing.running, context))?;
                let bytes = value.memory_bytes();
                context.memory.take(bytes)?;
                self.bytes += bytes;
                self.partition.rows[computing.place.row].push(value);
                computing.place = self.partition.behind(computing.place);
                context.slice.look_at(1);
                context.slice.charge();
            }
            *computing = Computing { call: computing.call + 1, ..Computing::default() };
        }
        Poll::Ready(Ok(()))
    }
}

impl Operator for Windowing<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        while self.ready.len() < BATCH_ROWS {
            if self.computing.is_none() {
                if !self.input_is_over {
                    ready!(self.take_partition(context))?;
                }
                if self.partition.rows.is_empty() {
                    break;
                }
            }
            ready!(self.compute(context))?;
            self.computing = None;
            let rows = std::mem::take(&mut self.partition).rows;
            self.ready_held.add(std::mem::take(&mut self.bytes), rows.len());
            self.ready.extend(rows);
        }
        if context.slice.is_spent() {
            return Poll::Pending;
        }
        let batch: Vec<Row> = self.ready.drain(..self.ready.len().min(BATCH_ROWS)).collect();
        context.slice.look_at(batch.len());
        self.ready_held.release(batch.len(), context.memory);
        Poll::Ready(Ok((!batch.is_empty()).then_some(batch)))
    }
}

/// The context for evaluating one window function call at one row.
struct View<'a> {
    call: &'a WindowCall,
    order: &'a [SortKey],
    distances: &'a Distances,
    partition: &'a Partition,
    place: Place,
}

impl View<'_> {
    fn value(
        &self,
        running: &mut Option<Running>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Datum>> {
        match self.call.kind {
            WindowKind::Function(function) => Poll::Ready(self.function(function, context)),
            WindowKind::Aggregate(aggregate) => {
                let frame = self.frame(context)?;
                let running = running.get_or_insert_with(|| Running::new(aggregate, &frame));
                running.value(self.call, frame, &self.partition.rows, context)
            }
        }
    }

    fn frame(&self, context: &ExecContext<'_>) -> SqlResult<FrameRows> {
        let frame = &self.call.frame;
        self.partition.frame(frame, self.distances, self.order, self.place, context)
    }

    fn function(&self, function: WindowFunction, context: &ExecContext<'_>) -> SqlResult<Datum> {
        let (Place { row, group }, count) = (self.place, self.partition.rows.len());
        let peers = self.partition.group(group);
        let share = |part: usize, whole: usize| Datum::Float8(part as f64 / whole as f64);
        Ok(match function {
            WindowFunction::RowNumber => Datum::Int8(row as i64 + 1),
            WindowFunction::Rank => Datum::Int8(peers.start as i64 + 1),
            WindowFunction::DenseRank => Datum::Int8(group as i64 + 1),
            WindowFunction::PercentRank => share(peers.start, (count - 1).max(1)),
            WindowFunction::CumeDist => share(peers.end, count),
            WindowFunction::Ntile => match self.integer(1, 0, context)? {
                None => Datum::Null,
                Some(tiles) if tiles < 1 => {
                    let message = "argument of ntile must be greater than zero";
                    return Err(SqlError::new(SqlState::InvalidArgumentForNtile, message));
                }
                Some(tiles) => Datum::Int4(tile(row, count, tiles as usize) as i32),
            },
            WindowFunction::Lag => self.at_distance(-1, context)?,
            WindowFunction::Lead => self.at_distance(1, context)?,
            WindowFunction::FirstValue => self.value_at(self.frame(context)?.nth(0), context)?,
            WindowFunction::LastValue => {
                let frame = self.frame(context)?;
                let last = frame.len().checked_sub(1).and_then(|last| frame.nth(last));
                self.value_at(last, context)?
            }
            WindowFunction::NthValue => match self.integer(2, row, context)? {
                None => Datum::Null,
                Some(nth) if nth < 1 => {
                    let message = "argument of nth_value must be greater than zero";
                    return Err(SqlError::new(SqlState::InvalidArgumentForNthValue, message));
                }
                Some(nth) => self.value_at(self.frame(context)?.nth(nth as usize - 1), context)?,
            },
        })
    }

    /// Evaluates the 1-based integer `argument` at `row`. Returns `None` for NULL.
    fn integer(
        &self,
        argument: usize,
        row: usize,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<i64>> {
        match self.call.args[argument - 1].eval(&self.partition.rows[row], &context.eval)? {
            Datum::Null => Ok(None),
            Datum::Int4(value) => Ok(Some(value.into())),
            other => {
                Err(SqlError::internal(format!("unexpected window function argument {other:?}")))
            }
        }
    }

    /// Evaluates the first argument at `row`, or returns NULL if there is no row.
    fn value_at(&self, row: Option<usize>, context: &ExecContext<'_>) -> SqlResult<Datum> {
        match row {
            Some(row) => self.call.args[0].eval(&self.partition.rows[row], &context.eval),
            None => Ok(Datum::Null),
        }
    }

    /// Evaluates `lag` (`direction` is -1) or `lead` (1). Returns the default argument, or NULL, if
    /// the target row is outside the partition.
    fn at_distance(&self, direction: i64, context: &ExecContext<'_>) -> SqlResult<Datum> {
        let (args, row) = (&self.call.args, self.place.row);
        let distance = if args.len() > 1 { self.integer(2, row, context)? } else { Some(1) };
        let Some(distance) = distance else { return Ok(Datum::Null) };
        let target = usize::try_from(row as i64 + direction * distance);
        match (target.ok().filter(|target| *target < self.partition.rows.len()), args.get(2)) {
            (None, Some(default)) => default.eval(&self.partition.rows[row], &context.eval),
            (target, _) => self.value_at(target, context),
        }
    }
}

/// Returns the 1-based `ntile` bucket of `row` when `count` rows are divided into `tiles` buckets.
/// The earlier buckets get the extra rows.
fn tile(row: usize, count: usize, tiles: usize) -> usize {
    let (size, larger) = (count / tiles, count % tiles);
    let in_larger = larger * (size + 1);
    if row < in_larger { row / (size + 1) + 1 } else { larger + (row - in_larger) / size + 1 }
}
