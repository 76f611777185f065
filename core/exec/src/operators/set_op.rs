//! The operators for DISTINCT, INTERSECT and EXCEPT.

use std::collections::BTreeMap;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::context::ColumnSource;
use basalt_plan::logical::{SetKind, SortKey};
use basalt_types::{Datum, SqlType};

use super::distinct::SpillingDistinct;
use super::row_input::RowInput;
use crate::ExecContext;
use crate::key_encoding::group_key;
use crate::operator::{ExecNode, Operator, Row, rows_for_groups};
use crate::spill::external_sort::{SortedRows, Sorter};

/// Encodes a whole row as a grouping key, so that rows that are not distinct have equal keys.
pub fn row_key(types: &[SqlType], row: &Row) -> SqlResult<Vec<u8>> {
    let mut key = Vec::with_capacity(16 * types.len());
    for (ty, value) in types.iter().zip(row) {
        group_key(*ty, value, &mut key)?;
    }
    Ok(key)
}

/// The operator for DISTINCT and DISTINCT ON. It returns the first row for each combination of
/// values in `columns`.
pub struct DistinctExec<'p> {
    /// The input, or `None` once it is exhausted.
    input: Option<ExecNode<'p>>,
    columns: &'p [(usize, SqlType)],
    distinct: SpillingDistinct,
    /// The estimated number of output rows, or 0 if there is no estimate.
    rows: usize,
    /// Whether the input is sorted, so that each output row is followed by its duplicates.
    is_ordered: bool,
}

impl<'p> DistinctExec<'p> {
    /// Creates the operator, which is expected to return this many `rows`, or 0 if that is unknown.
    pub fn new(
        input: ExecNode<'p>,
        columns: &'p [(usize, SqlType)],
        rows: usize,
    ) -> DistinctExec<'p> {
        let distinct = SpillingDistinct::default();
        DistinctExec { input: Some(input), columns, distinct, rows, is_ordered: false }
    }
}

impl Operator for DistinctExec<'_> {
    fn start_small(&mut self, count: usize) {
        let groups = if self.is_ordered { self.rows as f64 } else { 0.0 };
        if let Some(input) = &mut self.input {
            input.start_small(rows_for_groups(count, input.plan(), groups));
        }
    }

    fn require_order(&mut self, order: &[SortKey]) {
        self.is_ordered = !order.is_empty();
        self.input.iter_mut().for_each(|input| input.require_order(order));
    }

    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        while let Some(input) = &mut self.input {
            self.distinct.make_room(context)?;
            let Some(batch) = ready!(input.next(context))? else {
                self.input = None;
                break;
            };
            let (mut output, mut key) = (Vec::with_capacity(batch.len()), Vec::new());
            for mut row in batch {
                key.clear();
                for (column, ty) in self.columns {
                    group_key(*ty, &row.datum(*column)?, &mut key)?;
                }
                if self.distinct.insert(&key, || std::mem::take(&mut row), context)? {
                    output.push(row);
                }
            }
            if !output.is_empty() {
                return Poll::Ready(Ok(Some(output)));
            }
        }
        let spilled = self.distinct.next_spilled(context)?;
        Poll::Ready(Ok((!spilled.is_empty()).then_some(spilled)))
    }

    fn disk_bytes(&self) -> u64 {
        self.distinct.disk_bytes()
    }
}

/// The operator for INTERSECT and EXCEPT. It counts the right rows by key and then filters the left
/// rows.
pub struct SetOpExec<'p> {
    kind: SetKind,
    all: bool,
    /// The left input, or `None` once it is exhausted.
    left: Option<RowInput<'p>>,
    right: Option<RowInput<'p>>,
    types: &'p [SqlType],
    counts: BTreeMap<Vec<u8>, u64>,
    /// The bytes reserved for `counts`.
    bytes: usize,
    distinct: SpillingDistinct,
    /// The sort-based fallback, once `counts` has exceeded the memory budget.
    sorted: Option<SortedSetOp>,
}

impl<'p> SetOpExec<'p> {
    pub fn new(
        kind: SetKind,
        all: bool,
        left: ExecNode<'p>,
        right: ExecNode<'p>,
        types: &'p [SqlType],
    ) -> SetOpExec<'p> {
        SetOpExec {
            kind,
            all,
            left: Some(RowInput::new(left)),
            right: Some(RowInput::new(right)),
            types,
            counts: BTreeMap::new(),
            bytes: 0,
            distinct: SpillingDistinct::default(),
            sorted: None,
        }
    }

    fn count_right(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while let Some(right) = &mut self.right {
            if self.sorted.is_none() && context.memory.should_spill(self.bytes) {
                basalt_runtime::sometimes!("exec: set operation spills to disk");
                self.sorted = Some(SortedSetOp::new());
            }
            if let Some(sorted) = &mut self.sorted {
                sorted.drain_counts(&mut self.counts, context)?;
                context.memory.release(std::mem::take(&mut self.bytes));
            }
            let has_more = ready!(right.consume_batch(context, |row| {
                let key = row_key(self.types, &row)?;
                if let Some(sorted) = &mut self.sorted {
                    return sorted.add_right(key, 1, context);
                }
                if let Some(count) = self.counts.get_mut(&key) {
                    *count += 1;
                    return Ok(());
                }
                let memory = context.memory;
                memory.track(&mut self.bytes, || memory.overcommit(|| memory.reserve_key(&key)))?;
                self.counts.insert(key, 1);
                Ok(())
            }))?;
            if !has_more {
                self.right = None;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Returns whether the left row with this `key` belongs in the INTERSECT or EXCEPT result and
    /// should be emitted now. If duplicate elimination is spilling, the row is built by calling
    /// `row` and may be emitted later instead.
    fn should_emit(
        &mut self,
        key: Vec<u8>,
        row: impl FnOnce() -> Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let wants_match = self.kind == SetKind::Intersect;
        if self.all {
            // With ALL, each right row matches at most one left row.
            let left = self.counts.get_mut(&key).filter(|count| **count > 0);
            let matched = left.is_some();
            if let Some(count) = left {
                *count -= 1;
            }
            return Ok(matched == wants_match);
        }
        Ok(self.counts.contains_key(&key) == wants_match
            && self.distinct.insert(&key, row, context)?)
    }

    /// Feeds the remaining left rows to the sort-based fallback and returns its next batch.
    fn next_sorted(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Vec<Row>>> {
        let Some(sorted) = &mut self.sorted else { return Poll::Ready(Ok(Vec::new())) };
        while let Some(left) = &mut self.left {
            sorted.by_key.make_room(context)?;
            let has_more = ready!(left.consume_batch(context, |row| {
                sorted.add_left(row_key(self.types, &row)?, row, context)
            }))?;
            if !has_more {
                self.left = None;
            }
        }
        Poll::Ready(sorted.next_batch(self.kind, self.all, context))
    }
}

impl Operator for SetOpExec<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        ready!(self.count_right(context))?;
        if self.sorted.is_some() {
            let batch = ready!(self.next_sorted(context))?;
            return Poll::Ready(Ok((!batch.is_empty()).then_some(batch)));
        }
        while let Some(left) = &mut self.left {
            self.distinct.make_room(context)?;
            let Some(batch) = ready!(left.operator.next(context))? else {
                self.left = None;
                break;
            };
            let mut output = Vec::new();
            for mut row in batch {
                let key = row_key(self.types, &row)?;
                if self.should_emit(key, || std::mem::take(&mut row), context)? {
                    output.push(row);
                }
            }
            if !output.is_empty() {
                return Poll::Ready(Ok(Some(output)));
            }
        }
        let spilled = self.distinct.next_spilled(context)?;
        Poll::Ready(Ok((!spilled.is_empty()).then_some(spilled)))
    }

    fn disk_bytes(&self) -> u64 {
        let sorted = self.sorted.as_ref().map_or(0, |sorted| sorted.by_key.disk_bytes());
        self.distinct.disk_bytes() + sorted
    }
}

/// The fallback for an INTERSECT or EXCEPT that exceeds its memory budget. It sorts both inputs
/// together by key, so that the number of right rows with a key is known before the left rows with
/// that key are read.
struct SortedSetOp {
    by_key: Sorter,
    left_rows: i64,
    /// The result, once both inputs have been added.
    output: Option<SortedRows>,
}

/// The matching state for the current key of the sorted rows.
#[derive(Default)]
struct KeyMatchState {
    key: Option<Datum>,
    /// The number of right rows that have not matched a left row yet.
    right: i64,
    is_emitted: bool,
}

impl KeyMatchState {
    /// Consumes the next `row` in `key` order, and returns whether it belongs to the result of the
    /// INTERSECT or EXCEPT given by `kind`. `is_left` identifies the row's input; rows of the right
    /// input are only counted and never emitted. `all` keeps duplicates.
    fn should_emit(
        &mut self,
        key: Datum,
        is_left: bool,
        row: &Row,
        kind: SetKind,
        all: bool,
    ) -> bool {
        let wants_match = kind == SetKind::Intersect;
        if self.key.as_ref() != Some(&key) {
            *self = KeyMatchState { key: Some(key), ..KeyMatchState::default() };
        }
        if !is_left {
            self.right += if let Some(Datum::Int8(count)) = row.first() { *count } else { 0 };
            return false;
        }
        let is_matched = self.right > 0;
        if all {
            self.right -= i64::from(is_matched);
            return is_matched == wants_match;
        }
        is_matched == wants_match && !std::mem::replace(&mut self.is_emitted, true)
    }
}

impl SortedSetOp {
    fn new() -> SortedSetOp {
        SortedSetOp {
            by_key: Sorter::by_keys([SqlType::Bytea, SqlType::Int8]),
            left_rows: 0,
            output: None,
        }
    }

    /// Moves `counts`, the number of right input rows per key, into the sort, and makes room for
    /// more.
    fn drain_counts(
        &mut self,
        counts: &mut BTreeMap<Vec<u8>, u64>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        while let Some((key, count)) = counts.pop_first() {
            context.slice.spend(1)?;
            self.add_right(key, count as i64, context)?;
            if counts.len().is_multiple_of(context.slice.batch_rows()) {
                self.by_key.make_room(context)?;
            }
        }
        self.by_key.make_room(context)
    }

    fn add_right(&mut self, key: Vec<u8>, count: i64, context: &ExecContext<'_>) -> SqlResult<()> {
        let keys = vec![Datum::Bytea(key.into()), Datum::Int8(0)];
        self.by_key.add(keys, vec![Datum::Int8(count)], context.memory)
    }

    fn add_left(&mut self, key: Vec<u8>, row: Row, context: &ExecContext<'_>) -> SqlResult<()> {
        self.left_rows += 1;
        let keys = vec![Datum::Bytea(key.into()), Datum::Int8(self.left_rows)];
        self.by_key.add(keys, row, context.memory)
    }

    /// Returns the next result rows in the order of the left input, or an empty batch at the end.
    fn next_batch(
        &mut self,
        kind: SetKind,
        all: bool,
        context: &ExecContext<'_>,
    ) -> SqlResult<Vec<Row>> {
        let output = match &mut self.output {
            Some(output) => output,
            output => {
                let mut matching = KeyMatchState::default();
                output.insert(self.by_key.select(context, |key, position, row| {
                    matching.should_emit(key, position != 0, row, kind, all)
                })?)
            }
        };
        output.next_batch(context)
    }
}
