//! The values of range and multirange types, and the operations on them.
//!
//! Both kinds of value are a [`Datum::Ranges`]: a list of non-empty ranges in ascending order, none
//! of which overlap or touch. Each operation therefore has one implementation for all combinations
//! of ranges and multiranges. Ranges of integers and dates are canonicalized to an inclusive lower
//! bound and an exclusive upper bound:
//!
//! ```text
//!   '[1,5]'::int4range    [1,6)       '[3,3)'::numrange    no ranges
//!   '{[7,9), [1,3], [4,5)}'::int4multirange                [1,5) [7,9)
//! ```

use std::cmp::Ordering;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::charge;

use super::{Datum, SqlType, compare as order, datetime};

/// The bounds of a non-empty range.
#[derive(Clone, Debug, PartialEq)]
pub struct Bounds {
    pub lower: Bound,
    pub upper: Bound,
}

/// The lower or upper bound of a range.
#[derive(Clone, Debug, PartialEq)]
pub struct Bound {
    /// The bound's value, or `None` if the range is unbounded on this side.
    pub value: Option<Datum>,
    /// Whether the range includes `value`.
    pub is_inclusive: bool,
}

impl Bound {
    /// Creates a bound. A missing or NULL `value` is unbounded, and never inclusive.
    pub fn new(value: Option<Datum>, is_inclusive: bool) -> Bound {
        let value = value.filter(|value| !value.is_null());
        Bound { is_inclusive: is_inclusive && value.is_some(), value }
    }

    /// Returns the opposite bound of the adjacent range.
    fn complement(&self) -> Bound {
        Bound::new(self.value.clone(), !self.is_inclusive)
    }
}

/// A point in the subtype's order: just before, at or just after a value. Lets inclusive, exclusive
/// and infinite bounds be compared uniformly.
#[derive(Clone, Copy)]
struct BoundPoint<'b> {
    /// The value, or `Err(Less)` and `Err(Greater)` for negative and positive infinity.
    value: Result<&'b Datum, Ordering>,
    shift: Ordering,
}

impl BoundPoint<'_> {
    fn compare(self, other: BoundPoint<'_>) -> Ordering {
        match (self.value, other.value) {
            (Ok(a), Ok(b)) => compare_values(a, b).then(self.shift.cmp(&other.shift)),
            (Err(a), Err(b)) => a.cmp(&b),
            (Err(a), Ok(_)) => a,
            (Ok(_), Err(b)) => b.reverse(),
        }
    }
}

/// Compares two bound values. The representation of each subtype determines its order.
fn compare_values(a: &Datum, b: &Datum) -> Ordering {
    charge(10);
    order::compare(SqlType::Unknown, a, b)
}

impl Bounds {
    /// Creates a range in canonical form. Returns `None` if it is empty.
    ///
    /// Errors: 22000 if the lower bound is greater than the upper bound, 22003 or 22008 if
    /// canonicalizing a bound overflows.
    pub fn new(mut lower: Bound, mut upper: Bound) -> SqlResult<Option<Bounds>> {
        if let (Some(a), Some(b)) = (&lower.value, &upper.value) {
            match compare_values(a, b) {
                Ordering::Greater => {
                    let message =
                        "range lower bound must be less than or equal to range upper bound";
                    return Err(SqlError::new(SqlState::DataException, message));
                }
                Ordering::Equal if !lower.is_inclusive || !upper.is_inclusive => return Ok(None),
                _ => {}
            }
        }
        for (bound, is_inclusive) in [(&mut lower, true), (&mut upper, false)] {
            if bound.is_inclusive != is_inclusive
                && let Some(value) = &bound.value
                && let Some(next) = successor(value)?
            {
                *bound = Bound { value: Some(next), is_inclusive };
            }
        }
        Ok(Bounds::between(lower, upper))
    }

    /// Returns the range between two canonical bounds, or `None` if it is empty.
    fn between(lower: Bound, upper: Bound) -> Option<Bounds> {
        Some(Bounds { lower, upper }).filter(|bounds| bounds.first().compare(bounds.last()).is_le())
    }

    /// Returns the lowest point in the range.
    fn first(&self) -> BoundPoint<'_> {
        let shift = if self.lower.is_inclusive { Ordering::Equal } else { Ordering::Greater };
        BoundPoint { value: self.lower.value.as_ref().ok_or(Ordering::Less), shift }
    }

    /// Returns the highest point in the range.
    fn last(&self) -> BoundPoint<'_> {
        let shift = if self.upper.is_inclusive { Ordering::Equal } else { Ordering::Less };
        BoundPoint { value: self.upper.value.as_ref().ok_or(Ordering::Greater), shift }
    }

    /// Returns whether this range ends before `other` begins.
    fn is_before(&self, other: &Bounds) -> bool {
        self.last().compare(other.first()).is_lt()
    }

    /// Returns whether `other` begins immediately after this range, with no gap or overlap.
    fn meets(&self, other: &Bounds) -> bool {
        match (&self.upper.value, &other.lower.value) {
            (Some(a), Some(b)) => {
                compare_values(a, b).is_eq() && self.upper.is_inclusive != other.lower.is_inclusive
            }
            _ => false,
        }
    }

    fn compare(&self, other: &Bounds) -> Ordering {
        self.first().compare(other.first()).then_with(|| self.last().compare(other.last()))
    }

    /// Returns the values of the finite bounds.
    pub fn values(&self) -> impl Iterator<Item = &Datum> {
        self.lower.value.iter().chain(&self.upper.value)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let heap_bytes = |value: &Datum| value.memory_bytes() - size_of::<Datum>();
        size_of::<Bounds>() + self.values().map(heap_bytes).sum::<usize>()
    }

    pub(crate) fn data_bytes(&self) -> usize {
        self.values().map(|value| value.nested_bytes().max(8)).sum()
    }
}

/// Returns the next value of a discrete subtype, or `None` for an infinite date and other types.
fn successor(value: &Datum) -> SqlResult<Option<Datum>> {
    let overflow = super::numeric::out_of_range;
    Ok(Some(match value {
        Datum::Int4(value) => Datum::Int4(value.checked_add(1).ok_or_else(|| overflow("integer"))?),
        Datum::Int8(value) => Datum::Int8(value.checked_add(1).ok_or_else(|| overflow("bigint"))?),
        Datum::Date(i32::MAX | i32::MIN) => return Ok(None),
        Datum::Date(days) if datetime::date_is_valid(days + 1) => Datum::Date(days + 1),
        Datum::Date(_) => return Err(datetime::out_of_range("date")),
        _ => return Ok(None),
    }))
}

/// Returns the value that consists of `ranges`, which must already be normalized.
pub fn to_datum(ranges: impl IntoIterator<Item = Bounds>) -> Datum {
    Datum::Ranges(ranges.into_iter().collect())
}

/// Sorts `ranges`, and merges those that overlap or touch.
pub fn normalize(mut ranges: Vec<Bounds>) -> Vec<Bounds> {
    ranges.sort_by(Bounds::compare);
    ranges.dedup_by(|next, merged| {
        let is_joined = !merged.is_before(next) || merged.meets(next);
        if is_joined && merged.last().compare(next.last()).is_le() {
            merged.upper = next.upper.clone();
        }
        is_joined
    });
    ranges
}

/// Compares two values range by range: by lower bound, and then by upper bound. The empty value
/// sorts first.
pub fn compare(a: &[Bounds], b: &[Bounds]) -> Ordering {
    let mut orders = a.iter().zip(b).map(|(a, b)| a.compare(b));
    orders.find(|order| order.is_ne()).unwrap_or(a.len().cmp(&b.len()))
}

/// Returns the first of `ranges` that does not end before `point`.
fn find<'r>(ranges: &'r [Bounds], point: BoundPoint<'_>) -> Option<&'r Bounds> {
    ranges.get(ranges.partition_point(|range| range.last().compare(point).is_lt()))
}

pub fn contains_value(ranges: &[Bounds], value: &Datum) -> bool {
    let point = BoundPoint { value: Ok(value), shift: Ordering::Equal };
    find(ranges, point).is_some_and(|range| range.first().compare(point).is_le())
}

pub fn contains(whole: &[Bounds], parts: &[Bounds]) -> bool {
    parts.iter().all(|part| {
        find(whole, part.last()).is_some_and(|range| range.first().compare(part.first()).is_le())
    })
}

/// Returns whether `relation` holds between `a` and `b`. None holds for an empty value.
pub fn has_relation(a: &[Bounds], b: &[Bounds], relation: RangeRelation) -> bool {
    let (Some((a_first, a_last)), Some((b_first, b_last))) =
        (a.first().zip(a.last()), b.first().zip(b.last()))
    else {
        return false;
    };
    match relation {
        RangeRelation::Overlaps => {
            b.iter().any(|part| find(a, part.first()).is_some_and(|range| !part.is_before(range)))
        }
        RangeRelation::Before => a_last.is_before(b_first),
        RangeRelation::After => b_last.is_before(a_first),
        RangeRelation::EndsNoLater => a_last.last().compare(b_last.last()).is_le(),
        RangeRelation::BeginsNoEarlier => a_first.first().compare(b_first.first()).is_ge(),
        RangeRelation::Adjacent => a_last.meets(b_first) || b_last.meets(a_first),
    }
}

/// Returns the smallest range that contains all of `ranges`, or `None` if there are none.
pub fn hull(ranges: &[Bounds]) -> Option<Bounds> {
    Some(Bounds { lower: ranges.first()?.lower.clone(), upper: ranges.last()?.upper.clone() })
}

pub fn union(a: &[Bounds], b: &[Bounds]) -> Vec<Bounds> {
    normalize([a, b].concat())
}

pub fn intersection(mut a: &[Bounds], mut b: &[Bounds]) -> Vec<Bounds> {
    let mut common = Vec::new();
    while let (Some(left), Some(right)) = (a.first(), b.first()) {
        let lower = if left.first().compare(right.first()).is_ge() { left } else { right };
        let ends_first = left.last().compare(right.last()).is_le();
        let upper = if ends_first { left } else { right };
        common.extend(Bounds::between(lower.lower.clone(), upper.upper.clone()));
        if ends_first {
            a = &a[1..];
        } else {
            b = &b[1..];
        }
    }
    common
}

/// Returns the parts of `a` that are not in `b`.
pub fn difference(a: &[Bounds], b: &[Bounds]) -> Vec<Bounds> {
    let unbounded = || Bound::new(None, false);
    let (mut gaps, mut start) = (Vec::with_capacity(b.len() + 1), Some(unbounded()));
    for range in b {
        if let Some(lower) = start.filter(|_| range.lower.value.is_some()) {
            gaps.push(Bounds { lower, upper: range.lower.complement() });
        }
        start = range.upper.value.is_some().then(|| range.upper.complement());
    }
    gaps.extend(start.map(|lower| Bounds { lower, upper: unbounded() }));
    intersection(a, &gaps)
}

/// A positional relationship between two ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeRelation {
    Overlaps,
    Before,
    After,
    /// The `&<` operator: does not extend to the right of the other range.
    EndsNoLater,
    /// The `&>` operator: does not extend to the left of the other range.
    BeginsNoEarlier,
    Adjacent,
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns the multirange of the integers whose bits are set in `set`.
    fn ranges(set: u16) -> Vec<Bounds> {
        let bound = |value| Bound::new(Some(Datum::Int4(value)), true);
        let members = (0..16).filter(|bit| (set >> bit) & 1 == 1);
        normalize(members.filter_map(|bit| Bounds::new(bound(bit), bound(bit)).unwrap()).collect())
    }

    proptest! {
        #[test]
        fn operations_match_those_of_sets(a in any::<u16>(), b in any::<u16>(), mask in any::<u16>()) {
            let b = b & mask;
            let (left, right) = (ranges(a), ranges(b));
            prop_assert_eq!(union(&left, &right), ranges(a | b));
            prop_assert_eq!(intersection(&left, &right), ranges(a & b));
            prop_assert_eq!(difference(&left, &right), ranges(a & !b));
            prop_assert_eq!(contains(&left, &right), a & b == b);
            prop_assert_eq!(has_relation(&left, &right, RangeRelation::Overlaps), a & b != 0);
            for bit in 0..16 {
                prop_assert_eq!(contains_value(&left, &Datum::Int4(bit)), (a >> bit) & 1 == 1);
            }
        }
    }
}
