//! The built-in operator classes of GiST and SP-GiST, which are built as
//! [inverted indexes](crate::inverted).
//!
//! A range or a network is an interval of integers. The integers are divided into *cells* on
//! several levels, each 16 times as wide as those below. A row *occupies* the few cells that cover
//! its interval on the lowest level at which a few suffice, and is *inside* their ancestors:
//!
//! ```text
//!   level 2   │               inside               │                │
//!   level 1   │      │ occupies │ occupies │       │                │
//!   level 0                 ├───────────┤ the interval
//! ```
//!
//! A search covers its own interval in the same way. An overlapping row is either inside one of
//! these cells, or occupies one of them or one of their ancestors. Each of the terms is looked up
//! directly, so a search for a narrow interval also has a narrow read set.
//!
//! A few cells of one level would cover far more than an interval that is unbounded on one side.
//! Such a search uses all levels instead: on each, it takes the siblings of the cell that contains
//! the bound, on the unbounded side.

use core::net::IpAddr;

use crate::extension::{ClassDef, Declaration, Support, TokenSink};
use crate::inet::Inet;
use crate::inverted::InvertedMethod::{Gist, SpGist};
use crate::inverted::Strategy::{
    AfterLower, AfterUpper, BeforeLower, BeforeUpper, ContainedBy, Contains, Equals, Overlaps,
};
use crate::inverted::{InvertedColumn, Strategy, TermQuery};
use crate::range::Bounds;
use crate::{Datum, Numeric, SqlType};

const RANGES: &[Declaration] = &[
    Declaration::new(Gist, 10_078, "range_ops").by_default(),
    Declaration::new(SpGist, 10_079, "range_ops").by_default(),
];
const MULTIRANGES: &[Declaration] =
    &[Declaration::new(Gist, 10_082, "multirange_ops").by_default()];
const NETWORKS: &[Declaration] = &[
    Declaration::new(Gist, 10_017, "inet_ops"),
    Declaration::new(SpGist, 10_018, "inet_ops").by_default(),
];
const POINTS: &[Declaration] = &[
    Declaration::new(Gist, 10_061, "point_ops").by_default(),
    Declaration::new(SpGist, 10_084, "quad_point_ops").by_default(),
];
const KD_POINTS: &[Declaration] = &[Declaration::new(SpGist, 10_085, "kd_point_ops")];
const QUERIES: &[Declaration] = &[Declaration::new(Gist, 10_075, "tsquery_ops").by_default()];
const STRINGS: &[Declaration] = &[Declaration::new(SpGist, 10_086, "text_ops").by_default()];

/// The classes that belong to no extension.
pub(crate) static CLASSES: &[ClassDef] = &[
    ClassDef::new(7, SqlType::AnyRange, RANGES, BY_CELLS),
    ClassDef::new(8, SqlType::AnyMultirange, MULTIRANGES, BY_CELLS),
    ClassDef { coercible: &[SqlType::Cidr], ..ClassDef::new(9, SqlType::Inet, NETWORKS, BY_CELLS) },
    ClassDef::inert(10, SqlType::Point, POINTS, "the operators of points"),
    ClassDef::inert(11, SqlType::Point, KD_POINTS, "the operators of points"),
    ClassDef::inert(12, SqlType::TsQuery, QUERIES, "@> or <@"),
    ClassDef {
        coercible: &[SqlType::Varchar],
        unserved: Some("operators other than ="),
        ..ClassDef::new(13, SqlType::Text, STRINGS, BY_STRING)
    },
];

const BY_STRING: Support = Support::Terms {
    supports: |strategy| strategy == Equals,
    tokens: |_, value, add| {
        if let Datum::Text(text) = value {
            add(text.as_bytes());
        }
    },
    query: InvertedColumn::query_by_tokens,
};

const BY_CELLS: Support = Support::Terms {
    supports: |strategy| {
        matches!(strategy, Equals | Contains | ContainedBy | Overlaps)
            || matches!(strategy, BeforeLower | BeforeUpper | AfterLower | AfterUpper)
    },
    tokens,
    query,
};

/// The base-2 logarithm of the number of cells that a cell of the next level contains.
const LEVEL_BITS: usize = 4;
/// The most cells that a row occupies for one interval.
const OCCUPIED_CELLS_MAX: u128 = 4;
/// The most cells with which a search covers one interval.
const SEARCHED_CELLS_MAX: u128 = 8;
/// The number of ranges in a multirange beyond which one interval stands for all of them.
const INTERVALS_MAX: usize = 8;

/// The kinds of tokens. The empty token stands for an empty range.
const OCCUPIES: u8 = b'O';
const INSIDE: u8 = b'I';

/// A closed interval of the unsigned integers that have `bits` bits.
#[derive(Clone, Copy)]
struct Interval {
    bits: usize,
    first: u128,
    last: u128,
}

impl Interval {
    fn levels(self) -> std::ops::Range<usize> {
        0..self.bits / LEVEL_BITS
    }

    fn cells(self, level: usize) -> std::ops::RangeInclusive<u128> {
        self.first >> (level * LEVEL_BITS)..=self.last >> (level * LEVEL_BITS)
    }

    /// Returns the lowest level on which at most `count` cells cover the interval, or else the top.
    fn level(self, count: u128) -> usize {
        let is_enough =
            |level: &usize| self.cells(*level).end() - self.cells(*level).start() < count;
        self.levels().find(is_enough).unwrap_or(self.levels().end - 1)
    }

    /// Returns the greatest integer that has `bits` bits.
    fn domain_end(self) -> u128 {
        u128::MAX >> (128 - self.bits)
    }

    /// Returns whether the interval is unbounded on exactly one side.
    fn is_half_open(self) -> bool {
        (self.first == 0) != (self.last == self.domain_end())
    }

    fn add_token(self, kind: u8, level: usize, cell: u128, add: TokenSink<'_>) {
        let bytes = (self.bits - level * LEVEL_BITS).div_ceil(8);
        // The number of bits separates the two families of addresses.
        let header = [kind, self.bits as u8, level as u8 + 2];
        add(&[&header[..], &cell.to_be_bytes()[16 - bytes..]].concat());
    }

    /// Passes on a token of this `kind` for each cell of `level` that the interval touches.
    fn add_tokens(self, kind: u8, level: usize, add: TokenSink<'_>) {
        for cell in self.cells(level) {
            self.add_token(kind, level, cell, add);
        }
    }

    /// Passes on the tokens of the rows that overlap a few cells that cover the interval.
    fn add_search_tokens(self, add: TokenSink<'_>) {
        let own = self.level(SEARCHED_CELLS_MAX);
        if own > 0 {
            self.add_tokens(INSIDE, own, add);
        }
        for level in self.levels().skip(own) {
            self.add_tokens(OCCUPIES, level, add);
        }
    }

    /// Passes on the tokens of the rows whose cells overlap the interval, which must be
    /// [half-open](Interval::is_half_open). There are up to 31 tokens per level.
    fn add_half_open_search_tokens(self, add: TokenSink<'_>) {
        let (is_upward, last_child) = (self.first > 0, (1 << LEVEL_BITS) - 1);
        for level in self.levels() {
            let bound = (if is_upward { self.first } else { self.last }) >> (level * LEVEL_BITS);
            let siblings =
                if is_upward { bound..=bound | last_child } else { bound & !last_child..=bound };
            for cell in siblings {
                self.add_token(OCCUPIES, level, cell, add);
                if cell != bound && level > 0 {
                    self.add_token(INSIDE, level, cell, add);
                }
            }
        }
    }
}

/// Maps a value of the subtype of a range to 64 bits. A greater value never gets a lesser result.
fn position(value: &Datum) -> Option<u64> {
    let of_float = |float: f64| {
        let magnitude = float.abs().to_bits().cast_signed();
        if float < 0.0 { -magnitude } else { magnitude }
    };
    let leading = |bytes: &[u8]| bytes.first_chunk().copied().map(u64::from_be_bytes);
    let signed = match value {
        Datum::Int2(number) => i64::from(*number),
        Datum::Int4(number) | Datum::Date(number) => i64::from(*number),
        Datum::Int8(number) | Datum::Timestamp(number) | Datum::Time(number) => *number,
        Datum::Numeric(Numeric::NaN) => i64::MAX,
        // This also rounds a number that is out of range to zero or to infinity.
        Datum::Numeric(number) => of_float(number.to_string().parse().ok()?),
        Datum::Float4(number) if number.is_nan() => i64::MAX,
        Datum::Float8(number) if number.is_nan() => i64::MAX,
        Datum::Float4(number) => of_float(f64::from(*number)),
        Datum::Float8(number) => of_float(*number),
        Datum::Interval(length) => length.span().clamp(i64::MIN.into(), i64::MAX.into()) as i64,
        Datum::Uuid(bytes) => return leading(bytes),
        Datum::Bytea(address) => return leading(address),
        _ => return None,
    };
    Some(signed.cast_unsigned() ^ 1 << 63)
}

/// Returns the interval from the start of the range `lower` to the end of `upper`. It includes both
/// bounds, so that adjacent ranges overlap.
fn span(lower: &Bounds, upper: &Bounds) -> Interval {
    let first = lower.lower.value.as_ref().and_then(position).unwrap_or(0);
    let last = upper.upper.value.as_ref().and_then(position).unwrap_or(u64::MAX);
    Interval { bits: 64, first: first.into(), last: last.max(first).into() }
}

fn network(stored: &[u8]) -> Option<Interval> {
    let inet = Inet::from_bytes(stored).ok()?;
    let (bits, first) = match inet.network() {
        IpAddr::V4(address) => (32, u128::from(address.to_bits())),
        IpAddr::V6(address) => (128, address.to_bits()),
    };
    let hosts = u128::MAX.checked_shr(128 - bits + u32::from(inet.bits)).unwrap_or(0);
    Some(Interval { bits: bits as usize, first, last: first | hosts })
}

/// Returns intervals that cover a range, a multirange, a network or an element of a range.
fn intervals(column: InvertedColumn, value: &Datum) -> Option<Vec<Interval>> {
    Some(match value {
        Datum::Ranges(ranges) if ranges.len() > INTERVALS_MAX => {
            vec![span(ranges.first()?, ranges.last()?)]
        }
        Datum::Ranges(ranges) => ranges.iter().map(|range| span(range, range)).collect(),
        Datum::Bytea(stored) if column.ty.subtype().is_none() => vec![network(stored)?],
        element => {
            let point = u128::from(position(element)?);
            vec![Interval { bits: 64, first: point, last: point }]
        }
    })
}

fn tokens(column: InvertedColumn, value: &Datum, add: TokenSink<'_>) {
    let intervals = intervals(column, value).unwrap_or_default();
    if intervals.is_empty() {
        add(&[]);
    }
    for interval in intervals {
        let own = interval.level(OCCUPIED_CELLS_MAX);
        for level in interval.levels().skip(own) {
            interval.add_tokens(if level == own { OCCUPIES } else { INSIDE }, level, add);
        }
    }
}

fn query(column: InvertedColumn, strategy: Strategy, value: &Datum) -> Option<TermQuery> {
    let mut intervals = intervals(column, value)?;
    let mut terms = Vec::new();
    let hull = intervals.first().zip(intervals.last());
    match (strategy, hull.map(|(start, end)| Interval { last: end.last, ..*start })) {
        (Contains, None) => return None,
        (Equals, None) | (ContainedBy, _) => terms.push(column.term(&[])),
        // A row that contains the value contains each of its points.
        (Equals | Contains, Some(hull)) => intervals = vec![Interval { last: hull.first, ..hull }],
        (BeforeLower | BeforeUpper, Some(hull)) => {
            let last = if strategy == BeforeLower { hull.first } else { hull.last };
            intervals = vec![Interval { first: 0, last, ..hull }];
        }
        (AfterLower | AfterUpper, Some(hull)) => {
            let first = if strategy == AfterLower { hull.first } else { hull.last };
            intervals = vec![Interval { first, last: hull.domain_end(), ..hull }];
        }
        _ => {}
    }
    // Hundreds of terms do not pay if an earlier column narrows the search, as it does when an
    // exclusion constraint on `(room, during)` checks a row that has no end.
    let is_coarse = column.position > 0 && strategy == Overlaps;
    let mut add = |token: &[u8]| terms.push(column.term(token));
    for interval in intervals {
        if interval.is_half_open() && interval.first < interval.last && !is_coarse {
            interval.add_half_open_search_tokens(&mut add);
        } else {
            interval.add_search_tokens(&mut add);
        }
    }
    TermQuery::any(terms)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{
        AfterLower, AfterUpper, BeforeLower, BeforeUpper, CLASSES, Contains, InvertedColumn,
        Overlaps, SqlType,
    };
    use crate::inverted::OperatorClass;
    use crate::text_format;

    fn is_selected(strategy: super::Strategy, row: (i64, i64), operand: (i64, i64)) -> bool {
        let (ty, class) = (SqlType::Int8Range, OperatorClass::Defined(CLASSES[0].tag));
        let range = |(low, high)| text_format::parse(ty, -1, &format!("[{low},{high}]")).unwrap();
        let (column, mut terms) = (InvertedColumn { position: 0, ty, class }, Vec::new());
        column.add_terms(&range(row), &mut terms);
        column.query(strategy, &range(operand)).unwrap().selects(&terms)
    }

    fn bounds() -> impl Strategy<Value = (i64, i64)> {
        (any::<i64>(), any::<i64>(), 2..64_u32, 2..64_u32).prop_map(
            |(start, length, a, b): (i64, i64, u32, u32)| {
                (start >> a, (start >> a) + (length >> b).abs())
            },
        )
    }

    proptest! {
        #[test]
        fn searches_find_the_ranges_that_overlap_and_none_far_away(a in bounds(), b in bounds()) {
            let gap = i128::from(a.0.max(b.0)) - i128::from(a.1.min(b.1));
            let length = i128::from((a.1 - a.0).max(b.1 - b.0) + 2);
            prop_assert!(gap > 0 || is_selected(Overlaps, a, b));
            prop_assert!(gap < 16 * length || !is_selected(Overlaps, a, b));
            prop_assert!(a.0 > b.0 || a.1 < b.1 || is_selected(Contains, a, b));
        }

        #[test]
        fn searches_find_the_ranges_on_one_side_and_none_far_away(a in bounds(), b in bounds()) {
            let distance = |from: i64, to: i64| i128::from(to) - i128::from(from);
            for (strategy, gap) in [
                (BeforeLower, distance(b.0, a.0)),
                (BeforeUpper, distance(b.1, a.0)),
                (AfterLower, distance(a.1, b.0)),
                (AfterUpper, distance(a.1, b.1)),
            ] {
                prop_assert!(gap > 0 || is_selected(strategy, a, b));
                prop_assert!(gap < 16 * (distance(a.0, a.1) + 2) || !is_selected(strategy, a, b));
            }
        }
    }
}
