//! The building blocks of operators whose inputs are sorted: merging, and division into runs.
//!
//! An order is a list of sort keys that are plain columns. See
//! [`Physical::ordered_prefix`](basalt_plan::Physical::ordered_prefix).

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::rc::Rc;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_plan::logical::SortKey;
use basalt_types::{Datum, KeyOrder, SqlType, compare};

use crate::ExecContext;
use crate::memory::row_bytes;
use crate::operator::{BATCH_BYTES, BatchSize, Operator, Row};

/// The number of inputs up to which the batches of a merge are not charged to the statement's
/// memory, like those that are on their way between any operators.
const UNCHARGED_INPUTS_MAX: usize = 16;

/// One key of an order.
struct OrderColumn {
    position: usize,
    ty: SqlType,
    order: KeyOrder,
}

impl OrderColumn {
    fn new(key: &SortKey) -> OrderColumn {
        let Expr::Column { index, ty, .. } = key.expr else {
            unreachable!("an order has only columns")
        };
        OrderColumn { position: index, ty, order: key.order() }
    }

    fn compare(&self, row: &Row, value: &Datum) -> Ordering {
        compare::compare_ordered(self.ty, &row[self.position], value, self.order)
    }
}

/// The division of sorted rows into *runs*, each of which has all rows that tie with its last one.
pub struct Runs {
    columns: Vec<OrderColumn>,
    /// The sort keys of the latest row, or none before the first.
    last: Row,
    /// The number of rows that the current run needs before it may end.
    missing: usize,
    /// Whether the current run has ended with the input.
    pub is_last: bool,
}

impl Runs {
    pub fn new(order: &[SortKey]) -> Runs {
        let columns = order.iter().map(OrderColumn::new).collect();
        Runs { columns, last: Row::new(), missing: 1, is_last: false }
    }

    /// Starts a run of at least this many `rows`.
    pub fn start(&mut self, rows: usize) {
        self.missing = rows.max(1);
    }

    /// Adds the next `row` to the current run. Returns false if it belongs to the next run instead.
    ///
    /// # Errors
    /// An internal error if the row is out of order, as it could be in a damaged index.
    pub fn admit(&mut self, row: &Row) -> SqlResult<bool> {
        let mut orders =
            self.columns.iter().zip(&self.last).map(|(column, last)| column.compare(row, last));
        match orders.find(|order| order.is_ne()) {
            Some(Ordering::Less) => {
                return Err(SqlError::internal("presorted input is out of order"));
            }
            Some(_) if self.missing == 0 => return Ok(false),
            None if !self.last.is_empty() => {}
            _ => {
                self.last.clear();
                self.last.extend(self.columns.iter().map(|column| row[column.position].clone()));
            }
        }
        self.missing = self.missing.saturating_sub(1);
        Ok(true)
    }
}

/// A merge of inputs that are sorted in one order. Among equal rows, those of earlier inputs come
/// first.
pub struct Merge<'p> {
    columns: Rc<[OrderColumn]>,
    inputs: Vec<MergeInput<'p>>,
    heads: BinaryHeap<Head>,
    /// The inputs whose next row must be read into `heads`, last first.
    unread: Vec<usize>,
    size: BatchSize,
    ready: Vec<Row>,
    ready_bytes: usize,
    /// The length of the rows that are [markers](Merge::with_markers).
    marker_len: Option<usize>,
    /// The greatest number of batches that any input has been asked for.
    round: usize,
    has_output: bool,
}

struct MergeInput<'p> {
    operator: Box<dyn Operator + 'p>,
    pending: std::vec::IntoIter<Row>,
    reserved_bytes: usize,
    /// The number of batches that the input has returned.
    batches: usize,
}

impl MergeInput<'_> {
    /// Sizes the input's next batch for a merge that has `found` rows of a batch of this `size`. An
    /// input knows only its own share, so it would continue after the others have found the rest.
    fn follow(&mut self, found: usize, size: BatchSize, context: &ExecContext<'_>) {
        if let Some(wanted) = size.wanted().filter(|_| self.batches > 0) {
            self.operator.follow_merge(found, wanted, context);
        }
    }
}

/// The next row of an input. The greatest is the first in the sort order.
struct Head {
    row: Row,
    input: usize,
    columns: Rc<[OrderColumn]>,
}

impl Ord for Head {
    fn cmp(&self, other: &Head) -> Ordering {
        let mut orders = self
            .columns
            .iter()
            .map(|column| column.compare(&other.row, &self.row[column.position]));
        orders.find(|order| order.is_ne()).unwrap_or(other.input.cmp(&self.input))
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Head) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Head) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head {}

impl<'p> Merge<'p> {
    /// Creates a merge of `inputs`, which are sorted in `order`, into batches of this `size`.
    pub fn new(
        inputs: Vec<Box<dyn Operator + 'p>>,
        order: &[SortKey],
        size: BatchSize,
    ) -> Merge<'p> {
        basalt_runtime::sometimes!("exec: sorted inputs are merged");
        let input = |operator| MergeInput {
            operator,
            pending: Vec::new().into_iter(),
            reserved_bytes: 0,
            batches: 0,
        };
        Merge {
            columns: order.iter().map(OrderColumn::new).collect(),
            heads: BinaryHeap::with_capacity(inputs.len()),
            unread: (0..inputs.len()).rev().collect(),
            inputs: inputs.into_iter().map(input).collect(),
            size,
            ready: Vec::new(),
            ready_bytes: 0,
            marker_len: None,
            round: 1,
            has_output: false,
        }
    }

    /// Treats the rows with one more value than `width` as *markers*, which take part in the merge
    /// but are not output. An input can thus report how far it has read without finding a row, and
    /// need not search further until the others have caught up.
    #[must_use]
    pub fn with_markers(self, width: usize) -> Merge<'p> {
        Merge { marker_len: Some(width + 1), ..self }
    }

    /// Lets the next batches of the inputs share a round trip, unless the first ones have nearly
    /// sufficed.
    fn start_round(&mut self, context: &ExecContext<'_>) {
        if self.round > 1 || !self.has_output && 2 * self.ready.len() < self.size.rows() {
            for input in self.inputs.iter_mut().filter(|input| input.batches == self.round) {
                input.follow(self.ready.len(), self.size, context);
                input.operator.announce_next(context);
            }
        }
        self.round += 1;
    }

    fn read_heads(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        let is_charged = self.inputs.len() > UNCHARGED_INPUTS_MAX;
        while let Some(&at) = self.unread.last() {
            if self.inputs[at].pending.len() == 0 && self.inputs[at].batches == self.round {
                self.start_round(context);
            }
            let input = &mut self.inputs[at];
            if input.pending.len() == 0 {
                input.follow(self.ready.len(), self.size, context);
                let batch = ready!(input.operator.next(context))?.unwrap_or_default();
                context.slice.charge_rows(1);
                if is_charged {
                    context.memory.release(input.reserved_bytes);
                    input.reserved_bytes = batch.iter().map(|row| row_bytes(row)).sum();
                    context.memory.reserve(input.reserved_bytes)?;
                }
                (input.pending, input.batches) = (batch.into_iter(), input.batches + 1);
            }
            if let Some(row) = input.pending.next() {
                self.heads.push(Head { row, input: at, columns: self.columns.clone() });
            }
            self.unread.pop();
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the next batch, as [`Operator::next`] does.
    pub fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        while self.ready.len() < self.size.rows() && self.ready_bytes < BATCH_BYTES {
            ready!(self.read_heads(context))?;
            let Some(Head { row, input, .. }) = self.heads.pop() else { break };
            if Some(row.len()) != self.marker_len {
                self.ready_bytes += row_bytes(&row);
                self.ready.push(row);
            }
            self.unread.push(input);
        }
        self.size.advance(context);
        (self.ready_bytes, self.has_output) = (0, true);
        Poll::Ready(Ok(Some(std::mem::take(&mut self.ready)).filter(|rows| !rows.is_empty())))
    }
}
