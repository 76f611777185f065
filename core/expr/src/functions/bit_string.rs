//! Functions and operators of the `bit` and `varbit` types.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::Charging;
use basalt_types::bit_string::{to_datum, unpack};
use basalt_types::{Datum, SqlType};

use super::{bytes, count, integer, invalid_parameter};
use crate::function::{Function, row};
use crate::operator::TypeOperators;

const BIT: SqlType = SqlType::Bit;
const VARBIT: SqlType = SqlType::Varbit;
const INT4: SqlType = SqlType::Int4;

#[rustfmt::skip]
pub(crate) const OPERATORS: TypeOperators =
    &[("&", 1673), ("|", 1674), ("#", 1675), ("~", 1676), ("<<", 1677), (">>", 1678), ("||", 1679)];

#[rustfmt::skip]
pub(crate) static ROWS: &[Function] = &[
    row(1673, "bitand", &[BIT, BIT], BIT, |a, _| and(bytes(a, 0)?, bytes(a, 1)?)),
    row(1674, "bitor", &[BIT, BIT], BIT, |a, _| or(bytes(a, 0)?, bytes(a, 1)?)),
    row(1675, "bitxor", &[BIT, BIT], BIT, |a, _| xor(bytes(a, 0)?, bytes(a, 1)?)),
    row(1676, "bitnot", &[BIT], BIT, |a, _| to_datum(&bits(a, 0)?.iter().map(|bit| !bit).collect::<Vec<_>>())),
    row(1677, "bitshiftleft", &[BIT, INT4], BIT, |a, _| shift_left(&bits(a, 0)?, integer(a, 1)?)),
    row(1678, "bitshiftright", &[BIT, INT4], BIT, |a, _| shift_left(&bits(a, 0)?, -integer(a, 1)?)),
    row(1679, "bitcat", &[VARBIT, VARBIT], VARBIT, |a, _| to_datum(&[bits(a, 0)?, bits(a, 1)?].concat())),
    row(1680, "substring", &[BIT, INT4, INT4], BIT, |a, _| substring(a, Some(integer(a, 2)?))),
    row(1699, "substring", &[BIT, INT4], BIT, |a, _| substring(a, None)),
    row(3030, "overlay", &[BIT, BIT, INT4, INT4], BIT, |a, _| overlay(a, Some(integer(a, 3)?))),
    row(3031, "overlay", &[BIT, BIT, INT4], BIT, |a, _| overlay(a, None)),
    row(1681, "length", &[BIT], INT4, |a, _| count(bits(a, 0)?.len())),
    row(1812, "bit_length", &[BIT], INT4, |a, _| count(bits(a, 0)?.len())),
    row(1682, "octet_length", &[BIT], INT4, |a, _| count(bits(a, 0)?.len().div_ceil(8))),
    row(6162, "bit_count", &[BIT], SqlType::Int8, |a, _| Ok(Datum::Int8(bits(a, 0)?.into_iter().map(i64::from).sum()))),
    row(1698, "position", &[BIT, BIT], INT4, |a, _| position(&bits(a, 0)?, &bits(a, 1)?)),
    row(3032, "get_bit", &[BIT, INT4], INT4, |a, _| {
        let bits = bits(a, 0)?;
        Ok(Datum::Int4(bits[index(&bits, integer(a, 1)?)?].into()))
    }),
    row(3033, "set_bit", &[BIT, INT4, INT4], BIT, |a, _| set_bit(a)),
];

fn bits(args: &[Datum], at: usize) -> SqlResult<Vec<bool>> {
    bytes(args, at).map(unpack)
}

pub(crate) fn and(a: &[u8], b: &[u8]) -> SqlResult<Datum> {
    combine("AND", a, b, |a, b| a & b)
}

pub(crate) fn or(a: &[u8], b: &[u8]) -> SqlResult<Datum> {
    combine("OR", a, b, |a, b| a | b)
}

pub(crate) fn xor(a: &[u8], b: &[u8]) -> SqlResult<Datum> {
    combine("XOR", a, b, |a, b| a ^ b)
}

fn combine(name: &str, a: &[u8], b: &[u8], op: fn(bool, bool) -> bool) -> SqlResult<Datum> {
    let (a, b) = (unpack(a), unpack(b));
    if a.len() != b.len() {
        let message = format!("cannot {name} bit strings of different sizes");
        return Err(SqlError::new(SqlState::StringDataLengthMismatch, message));
    }
    to_datum(&a.into_iter().zip(b).map(|(a, b)| op(a, b)).collect::<Vec<_>>())
}

/// Shifts the bits and keeps their number. A negative `distance` shifts to the right.
fn shift_left(bits: &[bool], distance: i64) -> SqlResult<Datum> {
    let bit = |at: i64| usize::try_from(at + distance).is_ok_and(|at| bits.get(at) == Some(&true));
    to_datum(&(0..bits.len() as i64).map(bit).collect::<Vec<_>>())
}

/// Returns the bits whose one-based positions are in `range`.
fn slice(bits: &[bool], range: Range<i64>) -> &[bool] {
    let clamp = |position: i64| (position - 1).clamp(0, bits.len() as i64) as usize;
    &bits[clamp(range.start)..clamp(range.end.max(range.start))]
}

fn negative_length() -> SqlError {
    SqlError::new(SqlState::SubstringError, "negative substring length not allowed")
}

fn substring(args: &[Datum], length: Option<i64>) -> SqlResult<Datum> {
    if length.is_some_and(|length| length < 0) {
        return Err(negative_length());
    }
    let start = integer(args, 1)?;
    to_datum(slice(&bits(args, 0)?, start..length.map_or(i64::MAX, |length| start + length)))
}

fn overlay(args: &[Datum], length: Option<i64>) -> SqlResult<Datum> {
    let (old, new, start) = (bits(args, 0)?, bits(args, 1)?, integer(args, 2)?);
    if start <= 0 {
        return Err(negative_length());
    }
    let end = start + length.unwrap_or(new.len() as i64);
    i32::try_from(end).map_err(|_| basalt_types::numeric::out_of_range("integer"))?;
    to_datum(&[slice(&old, 1..start), &new, slice(&old, end..i64::MAX)].concat())
}

fn position(bits: &[bool], wanted: &[bool]) -> SqlResult<Datum> {
    // The search of strings takes linear time.
    let text = |bits: &[bool]| {
        bits.iter().charging(2).map(|bit| if *bit { '1' } else { '0' }).collect::<String>()
    };
    let found = text(bits).find(&text(wanted)).filter(|_| !bits.is_empty());
    count(found.map_or(0, |at| at + 1))
}

fn index(bits: &[bool], at: i64) -> SqlResult<usize> {
    usize::try_from(at).ok().filter(|at| *at < bits.len()).ok_or_else(|| {
        let message = format!("bit index {at} out of valid range (0..{})", bits.len() as i64 - 1);
        SqlError::new(SqlState::ArraySubscriptError, message)
    })
}

fn set_bit(args: &[Datum]) -> SqlResult<Datum> {
    let mut bits = bits(args, 0)?;
    let at = index(&bits, integer(args, 1)?)?;
    bits[at] = match integer(args, 2)? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(invalid_parameter("new bit must be 0 or 1")),
    };
    to_datum(&bits)
}
