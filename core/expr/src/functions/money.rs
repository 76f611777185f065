//! Functions and operators of the `money` type.

use basalt_base::SqlResult;
use basalt_types::money::{self, to_datum};
use basalt_types::numeric::division_by_zero;
use basalt_types::{Datum, SqlType};

use super::{bytes, float, integer};
use crate::function::{Function, row};
use crate::operator::TypeOperators;

const MONEY: SqlType = SqlType::Money;

#[rustfmt::skip]
pub(crate) const OPERATORS: TypeOperators = &[
    ("+", 894), ("-", 895), ("/", 3822),
    ("*", 866), ("*", 863), ("/", 867),
    ("*", 864), ("*", 862), ("/", 865),
    ("*", 3344), ("*", 3399), ("/", 3345),
    ("*", 846), ("*", 848), ("/", 847),
    ("*", 896), ("*", 919), ("/", 897),
];

#[rustfmt::skip]
pub(crate) static ROWS: &[Function] = &[
    row(894, "cash_pl", &[MONEY, MONEY], MONEY, |a, _| add(bytes(a, 0)?, bytes(a, 1)?)),
    row(895, "cash_mi", &[MONEY, MONEY], MONEY, |a, _| to_datum(cents(a, 0)?.checked_sub(cents(a, 1)?))),
    row(3822, "cash_div_cash", &[MONEY, MONEY], SqlType::Float8, |a, _| match cents(a, 1)? {
        0 => Err(division_by_zero()),
        divisor => Ok(Datum::Float8(cents(a, 0)? as f64 / divisor as f64)),
    }),
    row(898, "cashlarger", &[MONEY, MONEY], MONEY, |a, _| to_datum(Some(cents(a, 0)?.max(cents(a, 1)?)))),
    row(899, "cashsmaller", &[MONEY, MONEY], MONEY, |a, _| to_datum(Some(cents(a, 0)?.min(cents(a, 1)?)))),
    row(866, "cash_mul_int2", &[MONEY, SqlType::Int2], MONEY, |a, _| multiply_by_integer(cents(a, 0)?, integer(a, 1)?)),
    row(863, "int2_mul_cash", &[SqlType::Int2, MONEY], MONEY, |a, _| multiply_by_integer(cents(a, 1)?, integer(a, 0)?)),
    row(867, "cash_div_int2", &[MONEY, SqlType::Int2], MONEY, |a, _| divide_by_integer(a)),
    row(864, "cash_mul_int4", &[MONEY, SqlType::Int4], MONEY, |a, _| multiply_by_integer(cents(a, 0)?, integer(a, 1)?)),
    row(862, "int4_mul_cash", &[SqlType::Int4, MONEY], MONEY, |a, _| multiply_by_integer(cents(a, 1)?, integer(a, 0)?)),
    row(865, "cash_div_int4", &[MONEY, SqlType::Int4], MONEY, |a, _| divide_by_integer(a)),
    row(3344, "cash_mul_int8", &[MONEY, SqlType::Int8], MONEY, |a, _| multiply_by_integer(cents(a, 0)?, integer(a, 1)?)),
    row(3399, "int8_mul_cash", &[SqlType::Int8, MONEY], MONEY, |a, _| multiply_by_integer(cents(a, 1)?, integer(a, 0)?)),
    row(3345, "cash_div_int8", &[MONEY, SqlType::Int8], MONEY, |a, _| divide_by_integer(a)),
    row(846, "cash_mul_flt4", &[MONEY, SqlType::Float4], MONEY, |a, _| multiply_by_float(cents(a, 0)?, float(a, 1)?)),
    row(848, "flt4_mul_cash", &[SqlType::Float4, MONEY], MONEY, |a, _| multiply_by_float(cents(a, 1)?, float(a, 0)?)),
    row(847, "cash_div_flt4", &[MONEY, SqlType::Float4], MONEY, |a, _| divide_by_float(a)),
    row(896, "cash_mul_flt8", &[MONEY, SqlType::Float8], MONEY, |a, _| multiply_by_float(cents(a, 0)?, float(a, 1)?)),
    row(919, "flt8_mul_cash", &[SqlType::Float8, MONEY], MONEY, |a, _| multiply_by_float(cents(a, 1)?, float(a, 0)?)),
    row(897, "cash_div_flt8", &[MONEY, SqlType::Float8], MONEY, |a, _| divide_by_float(a)),
];

fn cents(args: &[Datum], at: usize) -> SqlResult<i64> {
    money::cents(bytes(args, at)?)
}

pub(crate) fn add(a: &[u8], b: &[u8]) -> SqlResult<Datum> {
    to_datum(money::cents(a)?.checked_add(money::cents(b)?))
}

fn multiply_by_integer(cents: i64, factor: i64) -> SqlResult<Datum> {
    to_datum(cents.checked_mul(factor))
}

fn multiply_by_float(cents: i64, factor: f64) -> SqlResult<Datum> {
    rounded(cents as f64 * factor)
}

/// Divides and truncates, whereas a division by a float rounds.
fn divide_by_integer(args: &[Datum]) -> SqlResult<Datum> {
    match integer(args, 1)? {
        0 => Err(division_by_zero()),
        divisor => to_datum(cents(args, 0)?.checked_div(divisor)),
    }
}

fn divide_by_float(args: &[Datum]) -> SqlResult<Datum> {
    let divisor = float(args, 1)?;
    if divisor == 0.0 { Err(division_by_zero()) } else { rounded(cents(args, 0)? as f64 / divisor) }
}

fn rounded(cents: f64) -> SqlResult<Datum> {
    let cents = cents.round_ties_even();
    to_datum((i64::MIN as f64..i64::MAX as f64).contains(&cents).then_some(cents as i64))
}
