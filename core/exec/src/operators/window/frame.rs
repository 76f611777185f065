//! Window frames: computes the rows of a partition that are in the current row's frame.

use std::cmp::Ordering;
use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::context::NoRow;
use basalt_parser::Exclusion;
use basalt_plan::logical::SortKey;
use basalt_plan::window::{Frame, FrameBound, FrameOffset, FrameUnit};
use basalt_types::{Datum, compare};

use crate::ExecContext;
use crate::operator::Row;

/// The rows of one window partition, in window order.
#[derive(Default)]
pub struct Partition {
    pub rows: Vec<Row>,
    /// The index of the first row of each peer group.
    pub groups: Vec<usize>,
}

/// The indexes of a row and of its peer group within a partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct WindowPosition {
    pub row: usize,
    pub group: usize,
}

/// The evaluated start and end offsets of a frame, in rows or peer groups. An offset is 0 for RANGE
/// frames and for bounds without one.
pub struct FrameOffsets {
    start: usize,
    end: usize,
}

impl FrameOffsets {
    /// Evaluates the offsets of a frame. Fails with 22004 for a NULL offset and 22013 for a
    /// negative one.
    pub fn evaluate(frame: &Frame, context: &ExecContext<'_>) -> SqlResult<FrameOffsets> {
        let distance = |bound: &FrameBound, which: &str| match bound {
            FrameBound::Unbounded | FrameBound::Current => Ok(0),
            FrameBound::Offset(offset) => {
                let value = offset.distance.eval(&NoRow, &context.eval)?;
                checked_distance(&value, frame.unit, which)
            }
        };
        let start = distance(&frame.start, "starting")?;
        Ok(FrameOffsets { start, end: distance(&frame.end, "ending")? })
    }
}

fn is_nan(value: &Datum) -> bool {
    match value {
        Datum::Float4(value) => value.is_nan(),
        Datum::Float8(value) => value.is_nan(),
        other => matches!(other, Datum::Numeric(basalt_types::Numeric::NaN)),
    }
}

fn checked_distance(value: &Datum, unit: FrameUnit, which: &str) -> SqlResult<usize> {
    let is_negative = match value {
        Datum::Null => {
            let message = format!("frame {which} offset must not be null");
            return Err(SqlError::new(SqlState::NullValueNotAllowed, message));
        }
        Datum::Int2(value) => *value < 0,
        Datum::Int4(value) => *value < 0,
        Datum::Int8(value) => *value < 0,
        Datum::Float8(value) => value.is_nan() || *value < 0.0,
        Datum::Numeric(basalt_types::Numeric::NaN) => true,
        Datum::Numeric(value) => value.sign() == basalt_types::Numeric::from(-1_i64),
        Datum::Interval(value) => value.span() < 0,
        other => return Err(SqlError::internal(format!("unexpected frame offset {other:?}"))),
    };
    let invalid = |message| Err(SqlError::new(SqlState::InvalidPrecedingOrFollowingSize, message));
    match (value, unit) {
        (_, FrameUnit::Range) if is_negative => {
            invalid("invalid preceding or following size in window function".to_owned())
        }
        (_, FrameUnit::Range) => Ok(0),
        _ if is_negative => invalid(format!("frame {which} offset must not be negative")),
        (Datum::Int8(value), _) => Ok(usize::try_from(*value).unwrap_or(usize::MAX)),
        (other, _) => Err(SqlError::internal(format!("unexpected frame row count {other:?}"))),
    }
}

/// The rows of a frame, as up to three ascending index ranges. An EXCLUDE clause can split the
/// frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameRows([Range<usize>; 3]);

impl FrameRows {
    pub fn len(&self) -> usize {
        self.0.iter().map(ExactSizeIterator::len).sum()
    }

    /// Returns the partition index of the frame's 0-based `nth` row, or `None` if the frame is
    /// shorter.
    pub fn nth(&self, mut nth: usize) -> Option<usize> {
        for piece in &self.0 {
            if nth < piece.len() {
                return Some(piece.start + nth);
            }
            nth -= piece.len();
        }
        None
    }

    /// Returns the frame as one contiguous range, or `None` if an exclusion has split it.
    pub fn contiguous(&self) -> Option<Range<usize>> {
        let [whole, rest @ ..] = &self.0;
        rest.iter().all(Range::is_empty).then(|| whole.clone())
    }

    pub fn from_range(range: Range<usize>) -> FrameRows {
        FrameRows([range, 0..0, 0..0])
    }
}

impl Partition {
    /// Returns the range of partition row indexes in the 0-based peer `group`, a run of rows with
    /// equal ORDER BY keys. The range is empty if the group is past the end.
    pub fn group(&self, group: usize) -> Range<usize> {
        let bound = |group: usize| self.groups.get(group).copied().unwrap_or(self.rows.len());
        bound(group)..bound(group.saturating_add(1))
    }

    /// Returns the row index and peer group index of the row that follows `position` in the
    /// partition.
    pub fn next_position(&self, position: WindowPosition) -> WindowPosition {
        let row = position.row + 1;
        let is_peer = self.group(position.group).contains(&row);
        WindowPosition { row, group: position.group + usize::from(!is_peer) }
    }

    pub fn frame(
        &self,
        frame: &Frame,
        offsets: &FrameOffsets,
        order: &[SortKey],
        position: WindowPosition,
        context: &ExecContext<'_>,
    ) -> SqlResult<FrameRows> {
        let search = RangeSearch { partition: self, order, position, context };
        let start = match (&frame.start, frame.unit) {
            (FrameBound::Unbounded, _) => 0,
            (FrameBound::Current, FrameUnit::Rows) => position.row,
            (FrameBound::Current, _) => self.group(position.group).start,
            (FrameBound::Offset(offset), FrameUnit::Range) => search.find_bound(offset, false)?,
            (FrameBound::Offset(offset), unit) => {
                self.at_offset(position, offsets.start, offset.follows, unit).start
            }
        };
        let end = match (&frame.end, frame.unit) {
            (FrameBound::Unbounded, _) => self.rows.len(),
            (FrameBound::Current, FrameUnit::Rows) => position.row + 1,
            (FrameBound::Current, _) => self.group(position.group).end,
            (FrameBound::Offset(offset), FrameUnit::Range) => search.find_bound(offset, true)?,
            (FrameBound::Offset(offset), unit) => {
                self.at_offset(position, offsets.end, offset.follows, unit).end
            }
        };
        let start = start.min(end);
        Ok(self.apply_exclusion(start..end, frame.exclusion, position))
    }

    /// Returns the row indexes of the row or peer group, depending on `unit`, that is `distance`
    /// after `position` if `follows` is set, and before it otherwise. If that is outside the
    /// partition, returns an empty range at the corresponding end.
    fn at_offset(
        &self,
        position: WindowPosition,
        distance: usize,
        follows: bool,
        unit: FrameUnit,
    ) -> Range<usize> {
        let is_rows = unit == FrameUnit::Rows;
        let from = if is_rows { position.row } else { position.group };
        let to =
            if follows { Some(from.saturating_add(distance)) } else { from.checked_sub(distance) };
        match to {
            None => 0..0,
            Some(row) if is_rows => {
                row.min(self.rows.len())..row.saturating_add(1).min(self.rows.len())
            }
            Some(group) => self.group(group),
        }
    }

    fn apply_exclusion(
        &self,
        frame: Range<usize>,
        exclusion: Exclusion,
        position: WindowPosition,
    ) -> FrameRows {
        let row = position.row..position.row + 1;
        let (excluded, retained) = match exclusion {
            Exclusion::Nothing => return FrameRows::from_range(frame),
            Exclusion::CurrentRow => (row, 0..0),
            Exclusion::Group => (self.group(position.group), 0..0),
            Exclusion::Ties => (self.group(position.group), row),
        };
        let within = |range: Range<usize>| {
            let start = range.start.max(frame.start);
            start..range.end.min(frame.end).max(start)
        };
        FrameRows([within(0..excluded.start), within(retained), within(excluded.end..usize::MAX)])
    }
}

/// A binary search for the bounds of a RANGE frame.
struct RangeSearch<'a> {
    partition: &'a Partition,
    order: &'a [SortKey],
    position: WindowPosition,
    context: &'a ExecContext<'a>,
}

impl RangeSearch<'_> {
    /// Returns the partition row index at which a RANGE frame with the bound `offset`
    /// (`n PRECEDING` or `n FOLLOWING`) starts, or its exclusive end if `is_end` is set. If the
    /// current row's sort key is NULL, the bound is that of its peer group.
    fn find_bound(&self, offset: &FrameOffset, is_end: bool) -> SqlResult<usize> {
        let ([key], Some(limit)) = (self.order, &offset.limit) else {
            return Err(SqlError::internal("RANGE frame offset requires one sort key"));
        };
        let eval = &self.context.eval;
        let row = &self.partition.rows[self.position.row];
        let current = key.expr.eval(row, eval)?;
        if current.is_null() {
            let peers = self.partition.group(self.position.group);
            return Ok(if is_end { peers.end } else { peers.start });
        }
        let order = key.order();
        let ty = compare::common_type(key.expr.ty(), limit.ty());
        // NaN and NULL sort outside the range of the other values.
        let beyond_values = |is_after: bool| {
            self.partition_point(|value| {
                Ok(match value {
                    Datum::Null => key.nulls_first,
                    value if is_nan(value) => key.descending,
                    _ => is_after,
                })
            })
        };
        let limit = match limit.eval(row, eval) {
            // Every value is within an infinite distance of infinity.
            Ok(limit) if is_nan(&limit) && !is_nan(&current) => return beyond_values(is_end),
            Ok(limit) => limit,
            // The bound overflowed, so it is beyond all values of the type.
            Err(error) if error.state == SqlState::NumericValueOutOfRange => {
                return beyond_values(offset.follows);
            }
            Err(error) => return Err(error),
        };
        self.partition_point(|value| {
            Ok(match compare::compare_ordered(ty, value, &limit, order) {
                Ordering::Less => true,
                Ordering::Equal => is_end,
                Ordering::Greater => false,
            })
        })
    }

    /// Returns the index of the first row whose sort key does not satisfy `is_before`.
    fn partition_point(&self, is_before: impl Fn(&Datum) -> SqlResult<bool>) -> SqlResult<usize> {
        let (mut low, mut high) = (0, self.partition.rows.len());
        while low < high {
            let middle = low + (high - low) / 2;
            let value =
                self.order[0].expr.eval(&self.partition.rows[middle], &self.context.eval)?;
            if is_before(&value)? { low = middle + 1 } else { high = middle }
        }
        Ok(low)
    }
}
