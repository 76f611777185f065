//! The operators for DISTINCT, INTERSECT and EXCEPT.

use std::collections::BTreeMap;
use std::task::{Poll, ready};

use basalt_base::SqlResult;
use basalt_expr::context::ColumnSource;
use basalt_plan::logical::SetKind;
use basalt_types::{Datum, SqlType};

use super::ExecContext;
use super::key::group_key;
use super::operator::{Input, Opened, Operator, Row};
use crate::distinct::{Firsts, InOrder};
use crate::external_sort::{Keyed, Sorted, Sorter};

/// Encodes a whole row as a grouping key, so that rows that are not distinct have equal keys.
pub fn row_key(types: &[SqlType], row: &Row) -> SqlResult<Vec<u8>> {
    let mut key = Vec::new();
    for (ty, value) in types.iter().zip(row) {
        group_key(*ty, value, &mut key)?;
    }
    Ok(key)
}

/// The operator for DISTINCT and DISTINCT ON. It returns the first row for each combination of
/// values in `columns`.
pub struct Distinguishing<'p> {
    /// The input, or `None` once it is exhausted.
    input: Option<Opened<'p>>,
    columns: &'p [(usize, SqlType)],
    firsts: Firsts,
}

impl<'p> Distinguishing<'p> {
    pub fn new(input: Opened<'p>, columns: &'p [(usize, SqlType)]) -> Distinguishing<'p> {
        Distinguishing { input: Some(input), columns, firsts: Firsts::default() }
    }
}

impl Operator for Distinguishing<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        while let Some(input) = &mut self.input {
            ready!(self.firsts.poll_room(context))?;
            let Some(batch) = ready!(input.next(context))? else {
                self.input = None;
                break;
            };
            let mut kept = Vec::new();
            for mut row in batch {
                let mut key = Vec::new();
                for (column, ty) in self.columns {
                    group_key(*ty, &row.datum(*column)?, &mut key)?;
                }
                if self.firsts.take(key, || std::mem::take(&mut row), context)? {
                    kept.push(row);
                }
            }
            if !kept.is_empty() {
                return Poll::Ready(Ok(Some(kept)));
            }
        }
        let rest = ready!(self.firsts.poll_rest(context))?;
        Poll::Ready(Ok((!rest.is_empty()).then_some(rest)))
    }

    fn disk_bytes(&self) -> u64 {
        self.firsts.disk_bytes()
    }
}

/// The operator for INTERSECT and EXCEPT. It counts the right rows by key and then filters the left
/// rows.
pub struct SetMerging<'p> {
    kind: SetKind,
    all: bool,
    /// The left input, or `None` once it is exhausted.
    left: Option<Input<'p>>,
    right: Option<Input<'p>>,
    types: &'p [SqlType],
    counts: BTreeMap<Vec<u8>, u64>,
    /// The bytes reserved for `counts`.
    bytes: usize,
    given: Firsts,
    /// The sort-based fallback, once `counts` has exceeded the memory budget.
    sorted: Option<SortedSides>,
}

impl<'p> SetMerging<'p> {
    pub fn new(
        kind: SetKind,
        all: bool,
        left: Opened<'p>,
        right: Opened<'p>,
        types: &'p [SqlType],
    ) -> SetMerging<'p> {
        SetMerging {
            kind,
            all,
            left: Some(Input::new(left)),
            right: Some(Input::new(right)),
            types,
            counts: BTreeMap::new(),
            bytes: 0,
            given: Firsts::default(),
            sorted: None,
        }
    }

    fn count_right(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while let Some(right) = &mut self.right {
            if self.sorted.is_none() && context.memory.is_short(self.bytes) {
                basalt_runtime::sometimes!("exec: set operation spills to disk");
                self.sorted = Some(SortedSides::new());
            }
            if let Some(sorted) = &mut self.sorted {
                ready!(sorted.take_counts(&mut self.counts, context))?;
                context.memory.give(std::mem::take(&mut self.bytes));
            }
            let has_more = ready!(right.take_some(context, |row| {
                let key = row_key(self.types, &row)?;
                if let Some(sorted) = &mut self.sorted {
                    return sorted.add_right(key, 1, context);
                }
                if let Some(count) = self.counts.get_mut(&key) {
                    *count += 1;
                    return Ok(());
                }
                let memory = context.memory;
                memory.measured(&mut self.bytes, || memory.overcommit(|| memory.take_key(&key)))?;
                self.counts.insert(key, 1);
                Ok(())
            }))?;
            if !has_more {
                self.right = None;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Returns whether to emit a left row now. If duplicate elimination is spilling, the row is
    /// obtained from `row` and may be emitted later.
    fn picks(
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
        Ok(self.counts.contains_key(&key) == wants_match && self.given.take(key, row, context)?)
    }

    /// Feeds the remaining left rows to the sort-based fallback and returns its next batch.
    fn next_sorted(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Vec<Row>>> {
        let Some(sorted) = &mut self.sorted else { return Poll::Ready(Ok(Vec::new())) };
        while let Some(left) = &mut self.left {
            ready!(sorted.by_key.poll_room(context))?;
            let has_more = ready!(left.take_some(context, |row| {
                sorted.add_left(row_key(self.types, &row)?, row, context)
            }))?;
            if !has_more {
                self.left = None;
            }
        }
        sorted.poll_batch(self.kind == SetKind::Intersect, self.all, context)
    }
}

impl Operator for SetMerging<'_> {
    fn next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Vec<Row>>>> {
        ready!(self.count_right(context))?;
        if self.sorted.is_some() {
            let batch = ready!(self.next_sorted(context))?;
            return Poll::Ready(Ok((!batch.is_empty()).then_some(batch)));
        }
        while let Some(left) = &mut self.left {
            ready!(self.given.poll_room(context))?;
            let Some(batch) = ready!(left.operator.next(context))? else {
                self.left = None;
                break;
            };
            let mut kept = Vec::new();
            for mut row in batch {
                let key = row_key(self.types, &row)?;
                if self.picks(key, || std::mem::take(&mut row), context)? {
                    kept.push(row);
                }
            }
            if !kept.is_empty() {
                return Poll::Ready(Ok(Some(kept)));
            }
        }
        let rest = ready!(self.given.poll_rest(context))?;
        Poll::Ready(Ok((!rest.is_empty()).then_some(rest)))
    }

    fn disk_bytes(&self) -> u64 {
        let sorted = self.sorted.as_ref().map_or(0, |sorted| sorted.disk_bytes);
        self.given.disk_bytes() + sorted
    }
}

/// The sort-based fallback of a set operation. For each key, the counts of right rows sort before
/// the left rows.
struct SortedSides {
    by_key: Sorter,
    left_rows: i64,
    sorted: Option<Sorted>,
    matching: Matching,
    found: InOrder,
    is_found: bool,
    disk_bytes: u64,
}

/// The matching state for the current key of the sorted rows.
#[derive(Default)]
struct Matching {
    key: Option<Datum>,
    /// The number of right rows that have not matched a left row yet.
    right: i64,
    is_given: bool,
}

impl Matching {
    /// Consumes the next sorted row and returns whether it belongs to the result. Right rows never
    /// do.
    fn picks(&mut self, key: Datum, is_left: bool, row: &Row, kind: (bool, bool)) -> bool {
        let (wants_match, all) = kind;
        if self.key.as_ref() != Some(&key) {
            *self = Matching { key: Some(key), ..Matching::default() };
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
        is_matched == wants_match && !std::mem::replace(&mut self.is_given, true)
    }
}

impl SortedSides {
    fn new() -> SortedSides {
        SortedSides {
            by_key: Sorter::by_keys([SqlType::Bytea, SqlType::Int8]),
            left_rows: 0,
            sorted: None,
            matching: Matching::default(),
            found: InOrder::default(),
            is_found: false,
            disk_bytes: 0,
        }
    }

    /// Drains the in-memory counts into the sort. Ready when more right rows can be added.
    fn take_counts(
        &mut self,
        counts: &mut BTreeMap<Vec<u8>, u64>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<()>> {
        loop {
            ready!(self.by_key.poll_room(context))?;
            for _ in 0..context.slice.batch_rows() {
                let Some((key, count)) = counts.pop_first() else { return Poll::Ready(Ok(())) };
                self.add_right(key, count as i64, context)?;
                context.slice.look_at(1);
            }
            if context.slice.is_spent() {
                return Poll::Pending;
            }
        }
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
    fn poll_batch(
        &mut self,
        wants_match: bool,
        all: bool,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Vec<Row>>> {
        let by_key = match &mut self.sorted {
            Some(sorted) => sorted,
            None => {
                let sorted = ready!(self.by_key.poll_end(context))?;
                self.disk_bytes = sorted.disk_bytes();
                self.sorted.insert(sorted)
            }
        };
        if !self.is_found {
            let matching = &mut self.matching;
            ready!(self.found.poll_take(by_key, context, |(mut keys, row): Keyed| {
                let number = keys.split_off(1);
                let key = keys.pop().unwrap_or(Datum::Null);
                let is_left = number != [Datum::Int8(0)];
                let is_picked = matching.picks(key, is_left, &row, (wants_match, all));
                Ok(is_picked.then_some((number, row)))
            }))?;
            self.is_found = true;
        }
        self.found.poll_batch(context)
    }
}
