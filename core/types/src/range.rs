//! Range types: `int4range`, `numrange`, `tsrange` and so on.
//!
//! A value is stored as its canonical text under default format settings. Ranges of integers and
//! dates are canonicalized to an inclusive lower bound and an exclusive upper bound:
//!
//! ```text
//!   '[1,5]'::int4range     [1,6)          '(,5)'::numrange     (,5)          '[3,3)'::numrange     empty
//! ```
//! Multiranges are not supported.

use std::cmp::Ordering;

use basalt_base::{SqlError, SqlResult, SqlState};

use super::{
    Datum, FormatSettings, SqlType, TextContext, binary_format, compare as order, composite,
    datetime, text_format,
};

/// A parsed range value. `None` is the empty range.
#[derive(Clone, Debug, PartialEq)]
pub struct Range(pub Option<Bounds>);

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

/// A point in the subtype's order: just before, at or just after a value. Lets inclusive, exclusive
/// and infinite bounds be compared uniformly.
struct BoundPoint<'b> {
    /// The value, or `Err(Less)` and `Err(Greater)` for negative and positive infinity.
    value: Result<&'b Datum, Ordering>,
    shift: Ordering,
}

impl BoundPoint<'_> {
    fn compare(&self, other: &BoundPoint<'_>, subtype: SqlType) -> Ordering {
        match (&self.value, &other.value) {
            (Ok(a), Ok(b)) => order::compare(subtype, a, b).then(self.shift.cmp(&other.shift)),
            (Err(a), Err(b)) => a.cmp(b),
            (Err(a), Ok(_)) => *a,
            (Ok(_), Err(b)) => b.reverse(),
        }
    }
}

fn invalid_data(message: &str) -> SqlError {
    SqlError::new(SqlState::DataException, message)
}

impl Bounds {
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

    /// Returns whether this range starts immediately after the bound `upper`, with no gap or
    /// overlap.
    fn follows(&self, upper: &Bound, subtype: SqlType) -> bool {
        match (&upper.value, &self.lower.value) {
            (Some(a), Some(b)) => {
                order::equal(subtype, a, b) && upper.is_inclusive != self.lower.is_inclusive
            }
            _ => false,
        }
    }
}

/// Returns the successor of a value of a discrete subtype. Infinite dates and other types are
/// unchanged.
fn successor(value: Datum) -> SqlResult<Datum> {
    match value {
        Datum::Int4(value) => value.checked_add(1).map(Datum::Int4),
        Datum::Int8(value) => value.checked_add(1).map(Datum::Int8),
        Datum::Date(i32::MAX | i32::MIN) => return Ok(value),
        Datum::Date(days) if !datetime::date_is_valid(days + 1) => {
            return Err(datetime::out_of_range("date"));
        }
        Datum::Date(days) => Some(Datum::Date(days + 1)),
        other => return Ok(other),
    }
    .ok_or_else(|| match value {
        Datum::Int4(_) => super::numeric::out_of_range("integer"),
        _ => super::numeric::out_of_range("bigint"),
    })
}

impl Range {
    /// Creates a range in canonical form.
    ///
    /// Errors: 22000 if the lower bound is greater than the upper bound, 22003 or 22008 if
    /// canonicalizing a bound overflows.
    pub fn new(subtype: SqlType, mut lower: Bound, mut upper: Bound) -> SqlResult<Range> {
        if let (Some(a), Some(b)) = (&lower.value, &upper.value) {
            match order::compare(subtype, a, b) {
                Ordering::Greater => {
                    let message =
                        "range lower bound must be less than or equal to range upper bound";
                    return Err(invalid_data(message));
                }
                Ordering::Equal if !lower.is_inclusive || !upper.is_inclusive => {
                    return Ok(Range(None));
                }
                _ => {}
            }
        }
        if matches!(subtype, SqlType::Int4 | SqlType::Int8 | SqlType::Date) {
            for (bound, canonical_inclusive) in [(&mut lower, true), (&mut upper, false)] {
                let is_finite =
                    !matches!(bound.value, None | Some(Datum::Date(i32::MAX | i32::MIN)));
                if is_finite && bound.is_inclusive != canonical_inclusive {
                    bound.value = bound.value.take().map(successor).transpose()?;
                    bound.is_inclusive = canonical_inclusive;
                }
            }
        }
        let bounds = Bounds { lower, upper };
        let is_empty = match (&bounds.lower.value, &bounds.upper.value) {
            (Some(_), Some(_)) => bounds.first().compare(&bounds.last(), subtype).is_gt(),
            _ => false,
        };
        Ok(Range((!is_empty).then_some(bounds)))
    }

    /// Parses a range literal. Errors: 22P02 for a malformed literal, or the input error of the
    /// subtype.
    pub fn parse(subtype: SqlType, text: &str, context: &TextContext<'_>) -> SqlResult<Range> {
        let malformed = |detail: &str| {
            let message = format!("malformed range literal: \"{text}\"");
            SqlError::new(SqlState::InvalidTextRepresentation, message).with_detail(detail)
        };
        let body = text.trim_matches(|c: char| c.is_ascii_whitespace());
        if body.get(..5).is_some_and(|word| word.eq_ignore_ascii_case("empty")) {
            let is_alone = body.len() == 5;
            let junk = || malformed("Junk after \"empty\" key word.");
            return is_alone.then_some(Range(None)).ok_or_else(junk);
        }
        let is_lower_inclusive = match body.chars().next() {
            Some('[') => true,
            Some('(') => false,
            _ => return Err(malformed("Missing left parenthesis or bracket.")),
        };
        let too_short = || malformed("Unexpected end of input.");
        let (lower, rest) = parse_bound(&body[1..]).ok_or_else(too_short)?;
        let rest =
            rest.strip_prefix(',').ok_or_else(|| malformed("Missing comma after lower bound."))?;
        let (upper, rest) = parse_bound(rest).ok_or_else(too_short)?;
        let is_upper_inclusive = match rest.chars().next() {
            Some(']') => true,
            Some(')') => false,
            _ => return Err(malformed("Too many commas.")),
        };
        if rest.len() > 1 {
            return Err(malformed("Junk after right parenthesis or bracket."));
        }
        let bound = |text: Option<String>, is_inclusive: bool| -> SqlResult<Bound> {
            let value = text.map(|text| text_format::parse_in(subtype, -1, &text, context));
            let value = value.transpose()?;
            Ok(Bound { is_inclusive: is_inclusive && value.is_some(), value })
        };
        Range::new(subtype, bound(lower, is_lower_inclusive)?, bound(upper, is_upper_inclusive)?)
    }

    /// Parses the stored canonical text of a range whose bounds have the type `subtype`, using the
    /// default format settings.
    pub fn from_canonical(subtype: SqlType, text: &str) -> SqlResult<Range> {
        Range::parse(subtype, text, &TextContext::new(FormatSettings::defaults(), 0))
    }

    pub fn to_text(&self, subtype: SqlType, style: &FormatSettings) -> String {
        let Some(bounds) = &self.0 else { return "empty".to_owned() };
        let format_bound = |bound: &Bound| {
            let value = bound.value.as_ref();
            value.map_or_else(String::new, |value| {
                quoted(&text_format::to_string_in(subtype, value, style))
            })
        };
        let open = if bounds.lower.is_inclusive { '[' } else { '(' };
        let close = if bounds.upper.is_inclusive { ']' } else { ')' };
        format!("{open}{},{}{close}", format_bound(&bounds.lower), format_bound(&bounds.upper))
    }

    /// Compares two ranges. The empty range sorts first, and other ranges sort by lower bound and
    /// then by upper bound.
    pub fn compare(&self, other: &Range, subtype: SqlType) -> Ordering {
        match (&self.0, &other.0) {
            (Some(a), Some(b)) => a
                .first()
                .compare(&b.first(), subtype)
                .then_with(|| a.last().compare(&b.last(), subtype)),
            (a, b) => a.is_some().cmp(&b.is_some()),
        }
    }

    pub fn contains_value(&self, value: &Datum, subtype: SqlType) -> bool {
        let point = BoundPoint { value: Ok(value), shift: Ordering::Equal };
        self.0.as_ref().is_some_and(|bounds| {
            bounds.first().compare(&point, subtype).is_le()
                && bounds.last().compare(&point, subtype).is_ge()
        })
    }

    pub fn contains(&self, other: &Range, subtype: SqlType) -> bool {
        match (&self.0, &other.0) {
            (_, None) => true,
            (None, _) => false,
            (Some(a), Some(b)) => {
                a.first().compare(&b.first(), subtype).is_le()
                    && a.last().compare(&b.last(), subtype).is_ge()
            }
        }
    }

    /// Returns whether `relation`, such as overlap, holds between this range and `other`, whose
    /// bounds have the type `subtype`. Returns false if either range is empty.
    pub fn has_relation(&self, other: &Range, relation: RangeRelation, subtype: SqlType) -> bool {
        let (Some(a), Some(b)) = (&self.0, &other.0) else { return false };
        let order = |a: BoundPoint<'_>, b: BoundPoint<'_>| a.compare(&b, subtype);
        match relation {
            RangeRelation::Overlaps => {
                order(a.first(), b.last()).is_le() && order(b.first(), a.last()).is_le()
            }
            RangeRelation::Before => order(a.last(), b.first()).is_lt(),
            RangeRelation::After => order(a.first(), b.last()).is_gt(),
            RangeRelation::EndsNoLater => order(a.last(), b.last()).is_le(),
            RangeRelation::BeginsNoEarlier => order(a.first(), b.first()).is_ge(),
            RangeRelation::Adjacent => b.follows(&a.upper, subtype) || a.follows(&b.upper, subtype),
        }
    }

    /// Returns the smallest range that contains both ranges.
    pub fn span(&self, other: &Range, subtype: SqlType) -> Range {
        let (Some(a), Some(b)) = (&self.0, &other.0) else {
            return if self.0.is_some() { self } else { other }.clone();
        };
        let lower = if a.first().compare(&b.first(), subtype).is_le() { a } else { b };
        let upper = if a.last().compare(&b.last(), subtype).is_ge() { a } else { b };
        Range(Some(Bounds { lower: lower.lower.clone(), upper: upper.upper.clone() }))
    }

    /// Returns the union. Errors: 22000 if the result would not be contiguous.
    pub fn union(&self, other: &Range, subtype: SqlType) -> SqlResult<Range> {
        let is_contiguous = self.0.is_none()
            || other.0.is_none()
            || self.has_relation(other, RangeRelation::Overlaps, subtype)
            || self.has_relation(other, RangeRelation::Adjacent, subtype);
        if is_contiguous {
            return Ok(self.span(other, subtype));
        }
        Err(invalid_data("result of range union would not be contiguous"))
    }

    pub fn intersection(&self, other: &Range, subtype: SqlType) -> Range {
        let (Some(a), Some(b)) = (&self.0, &other.0) else { return Range(None) };
        if !self.has_relation(other, RangeRelation::Overlaps, subtype) {
            return Range(None);
        }
        let lower = if a.first().compare(&b.first(), subtype).is_ge() { a } else { b };
        let upper = if a.last().compare(&b.last(), subtype).is_le() { a } else { b };
        Range(Some(Bounds { lower: lower.lower.clone(), upper: upper.upper.clone() }))
    }

    /// Returns the part of this range that is not in `other`. Errors: 22000 if the result would not
    /// be contiguous.
    pub fn difference(&self, other: &Range, subtype: SqlType) -> SqlResult<Range> {
        let (Some(a), Some(b)) = (&self.0, &other.0) else { return Ok(self.clone()) };
        if !self.has_relation(other, RangeRelation::Overlaps, subtype) {
            return Ok(self.clone());
        }
        let begins_before = a.first().compare(&b.first(), subtype).is_lt();
        let ends_after = a.last().compare(&b.last(), subtype).is_gt();
        let complement = |bound: &Bound| Bound {
            is_inclusive: !bound.is_inclusive && bound.value.is_some(),
            value: bound.value.clone(),
        };
        match (begins_before, ends_after) {
            (true, true) => Err(invalid_data("result of range difference would not be contiguous")),
            (true, false) => Range::new(subtype, a.lower.clone(), complement(&b.lower)),
            (false, true) => Range::new(subtype, complement(&b.upper), a.upper.clone()),
            (false, false) => Ok(Range(None)),
        }
    }

    /// Appends PostgreSQL's binary format: a flags byte, then each finite bound with a length
    /// prefix.
    pub fn encode(&self, subtype: SqlType, out: &mut Vec<u8>) -> SqlResult<()> {
        let Some(bounds) = &self.0 else {
            out.push(EMPTY);
            return Ok(());
        };
        let flags = [
            (LOWER_INCLUSIVE, bounds.lower.is_inclusive),
            (UPPER_INCLUSIVE, bounds.upper.is_inclusive),
            (NO_LOWER, bounds.lower.value.is_none()),
            (NO_UPPER, bounds.upper.value.is_none()),
        ];
        out.push(flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum());
        for value in [&bounds.lower.value, &bounds.upper.value].into_iter().flatten() {
            let start = out.len();
            out.extend([0; 4]);
            binary_format::encode(subtype, value, out)?;
            let length = (out.len() - start - 4) as u32;
            out[start..start + 4].copy_from_slice(&length.to_be_bytes());
        }
        Ok(())
    }

    /// Decodes PostgreSQL's binary format. Errors: 22P03 for malformed input, or the decoding error
    /// of the subtype.
    pub fn decode(subtype: SqlType, bytes: &[u8]) -> SqlResult<Range> {
        let invalid = || {
            let message = "incorrect binary data format";
            SqlError::new(SqlState::InvalidBinaryRepresentation, message)
        };
        let (flags, mut rest) = bytes.split_first().ok_or_else(invalid)?;
        if flags & EMPTY != 0 {
            return Ok(Range(None));
        }
        let mut bound = |absent: u8, inclusive: u8| -> SqlResult<Bound> {
            if flags & absent != 0 {
                return Ok(Bound { value: None, is_inclusive: false });
            }
            let (length, after) = rest.split_first_chunk::<4>().ok_or_else(invalid)?;
            let length = u32::from_be_bytes(*length) as usize;
            let (value, after) = after.split_at_checked(length).ok_or_else(invalid)?;
            rest = after;
            let value = Some(binary_format::decode(subtype, value)?);
            Ok(Bound { value, is_inclusive: flags & inclusive != 0 })
        };
        let lower = bound(NO_LOWER, LOWER_INCLUSIVE)?;
        let upper = bound(NO_UPPER, UPPER_INCLUSIVE)?;
        if rest.is_empty() { Range::new(subtype, lower, upper) } else { Err(invalid()) }
    }
}

const EMPTY: u8 = 1;
const LOWER_INCLUSIVE: u8 = 2;
const UPPER_INCLUSIVE: u8 = 4;
const NO_LOWER: u8 = 8;
const NO_UPPER: u8 = 16;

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

/// Converts `value`, the stored canonical text of a range of type `ty`, to output text in the
/// session's format settings `style`.
pub fn format(ty: SqlType, value: &str, style: &FormatSettings) -> String {
    let subtype = ty.subtype().unwrap_or(ty);
    if style == FormatSettings::defaults() || !composite::depends_on_style(subtype) {
        return value.to_owned();
    }
    Range::from_canonical(subtype, value)
        .map_or_else(|_| value.to_owned(), |range| range.to_text(subtype, style))
}

/// Compares two stored values of the range type `ty`.
pub fn compare(ty: SqlType, a: &str, b: &str) -> Ordering {
    let subtype = ty.subtype().unwrap_or(ty);
    match (Range::from_canonical(subtype, a), Range::from_canonical(subtype, b)) {
        (Ok(a), Ok(b)) => a.compare(&b, subtype),
        // Not reached for valid values, because ranges are validated on input.
        _ => a.cmp(b),
    }
}

/// Parses one bound and returns its unquoted text (`None` if unbounded) and the remaining input.
/// Returns `None` if the input ends prematurely.
fn parse_bound(text: &str) -> Option<(Option<String>, &str)> {
    if text.starts_with([',', ')', ']']) {
        return Some((None, text));
    }
    let (mut value, mut is_quoted) = (String::new(), false);
    let mut chars = text.char_indices().peekable();
    while let Some((at, c)) = chars.next() {
        match c {
            ',' | ')' | ']' if !is_quoted => return Some((Some(value), &text[at..])),
            '\\' => value.push(chars.next()?.1),
            '"' if is_quoted && chars.next_if(|(_, next)| *next == '"').is_some() => {
                value.push('"')
            }
            '"' => is_quoted = !is_quoted,
            c => value.push(c),
        }
    }
    None
}

fn quoted(text: &str) -> String {
    let is_plain = |c: char| !"\"\\()[],".contains(c) && !c.is_ascii_whitespace();
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\"\""))
}
