//! Arithmetic operators and mathematical functions.
//!
//! Integer operations fail on overflow (22003) and division by zero (22012). As in PostgreSQL,
//! floating-point operations fail if finite operands produce infinity (overflow) or nonzero
//! operands produce zero (underflow).
//!
//! The floating-point `power`, `exp`, `ln` and `cbrt` use the platform's math library, so their
//! last digit can differ between platforms. Replicas cannot diverge because of this, since the log
//! contains the computed rows.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::numeric::{bucket_error, division_by_zero, out_of_range};
use basalt_types::{Datum, Numeric, SqlType};

use super::{float, integer, invalid_parameter, numeric};
use crate::cast::{float_overflow, float_underflow};
use crate::context::EvalContext;
use crate::function::{Function, row};

const INT2: SqlType = SqlType::Int2;
const INT4: SqlType = SqlType::Int4;
const INT8: SqlType = SqlType::Int8;
const FLOAT4: SqlType = SqlType::Float4;
const FLOAT8: SqlType = SqlType::Float8;
const NUMERIC: SqlType = SqlType::Numeric;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(176, "int2pl", &[INT2, INT2], INT2, |a, _| arithmetic::<i16>(a, i64::checked_add)),
    row(178, "int24pl", &[INT2, INT4], INT4, |a, _| arithmetic::<i32>(a, i64::checked_add)),
    row(841, "int28pl", &[INT2, INT8], INT8, |a, _| arithmetic::<i64>(a, i64::checked_add)),
    row(179, "int42pl", &[INT4, INT2], INT4, |a, _| arithmetic::<i32>(a, i64::checked_add)),
    row(177, "int4pl", &[INT4, INT4], INT4, |a, _| arithmetic::<i32>(a, i64::checked_add)),
    row(1278, "int48pl", &[INT4, INT8], INT8, |a, _| arithmetic::<i64>(a, i64::checked_add)),
    row(837, "int82pl", &[INT8, INT2], INT8, |a, _| arithmetic::<i64>(a, i64::checked_add)),
    row(1274, "int84pl", &[INT8, INT4], INT8, |a, _| arithmetic::<i64>(a, i64::checked_add)),
    row(463, "int8pl", &[INT8, INT8], INT8, |a, _| arithmetic::<i64>(a, i64::checked_add)),
    row(180, "int2mi", &[INT2, INT2], INT2, |a, _| arithmetic::<i16>(a, i64::checked_sub)),
    row(182, "int24mi", &[INT2, INT4], INT4, |a, _| arithmetic::<i32>(a, i64::checked_sub)),
    row(942, "int28mi", &[INT2, INT8], INT8, |a, _| arithmetic::<i64>(a, i64::checked_sub)),
    row(183, "int42mi", &[INT4, INT2], INT4, |a, _| arithmetic::<i32>(a, i64::checked_sub)),
    row(181, "int4mi", &[INT4, INT4], INT4, |a, _| arithmetic::<i32>(a, i64::checked_sub)),
    row(1279, "int48mi", &[INT4, INT8], INT8, |a, _| arithmetic::<i64>(a, i64::checked_sub)),
    row(838, "int82mi", &[INT8, INT2], INT8, |a, _| arithmetic::<i64>(a, i64::checked_sub)),
    row(1275, "int84mi", &[INT8, INT4], INT8, |a, _| arithmetic::<i64>(a, i64::checked_sub)),
    row(464, "int8mi", &[INT8, INT8], INT8, |a, _| arithmetic::<i64>(a, i64::checked_sub)),
    row(152, "int2mul", &[INT2, INT2], INT2, |a, _| arithmetic::<i16>(a, i64::checked_mul)),
    row(170, "int24mul", &[INT2, INT4], INT4, |a, _| arithmetic::<i32>(a, i64::checked_mul)),
    row(943, "int28mul", &[INT2, INT8], INT8, |a, _| arithmetic::<i64>(a, i64::checked_mul)),
    row(171, "int42mul", &[INT4, INT2], INT4, |a, _| arithmetic::<i32>(a, i64::checked_mul)),
    row(141, "int4mul", &[INT4, INT4], INT4, |a, _| arithmetic::<i32>(a, i64::checked_mul)),
    row(1280, "int48mul", &[INT4, INT8], INT8, |a, _| arithmetic::<i64>(a, i64::checked_mul)),
    row(839, "int82mul", &[INT8, INT2], INT8, |a, _| arithmetic::<i64>(a, i64::checked_mul)),
    row(1276, "int84mul", &[INT8, INT4], INT8, |a, _| arithmetic::<i64>(a, i64::checked_mul)),
    row(465, "int8mul", &[INT8, INT8], INT8, |a, _| arithmetic::<i64>(a, i64::checked_mul)),
    row(153, "int2div", &[INT2, INT2], INT2, |a, _| division::<i16>(a)),
    row(172, "int24div", &[INT2, INT4], INT4, |a, _| division::<i32>(a)),
    row(948, "int28div", &[INT2, INT8], INT8, |a, _| division::<i64>(a)),
    row(173, "int42div", &[INT4, INT2], INT4, |a, _| division::<i32>(a)),
    row(154, "int4div", &[INT4, INT4], INT4, |a, _| division::<i32>(a)),
    row(1281, "int48div", &[INT4, INT8], INT8, |a, _| division::<i64>(a)),
    row(840, "int82div", &[INT8, INT2], INT8, |a, _| division::<i64>(a)),
    row(1277, "int84div", &[INT8, INT4], INT8, |a, _| division::<i64>(a)),
    row(466, "int8div", &[INT8, INT8], INT8, |a, _| division::<i64>(a)),
    row(155, "int2mod", &[INT2, INT2], INT2, |a, _| remainder::<i16>(a)),
    row(156, "int4mod", &[INT4, INT4], INT4, |a, _| remainder::<i32>(a)),
    row(945, "int8mod", &[INT8, INT8], INT8, |a, _| remainder::<i64>(a)),
    row(940, "mod", &[INT2, INT2], INT2, |a, _| remainder::<i16>(a)),
    row(941, "mod", &[INT4, INT4], INT4, |a, _| remainder::<i32>(a)),
    row(947, "mod", &[INT8, INT8], INT8, |a, _| remainder::<i64>(a)),
    row(1911, "int2up", &[INT2], INT2, |a, _| Ok(a[0].clone())),
    row(1912, "int4up", &[INT4], INT4, |a, _| Ok(a[0].clone())),
    row(1910, "int8up", &[INT8], INT8, |a, _| Ok(a[0].clone())),
    row(213, "int2um", &[INT2], INT2, |a, _| unary::<i16>(a, i64::checked_neg)),
    row(212, "int4um", &[INT4], INT4, |a, _| unary::<i32>(a, i64::checked_neg)),
    row(462, "int8um", &[INT8], INT8, |a, _| unary::<i64>(a, i64::checked_neg)),
    row(1253, "int2abs", &[INT2], INT2, |a, _| unary::<i16>(a, i64::checked_abs)),
    row(1251, "int4abs", &[INT4], INT4, |a, _| unary::<i32>(a, i64::checked_abs)),
    row(1230, "int8abs", &[INT8], INT8, |a, _| unary::<i64>(a, i64::checked_abs)),
    row(1398, "abs", &[INT2], INT2, |a, _| unary::<i16>(a, i64::checked_abs)),
    row(1397, "abs", &[INT4], INT4, |a, _| unary::<i32>(a, i64::checked_abs)),
    row(1396, "abs", &[INT8], INT8, |a, _| unary::<i64>(a, i64::checked_abs)),
    row(1892, "int2and", &[INT2, INT2], INT2, |a, _| bits::<i16>(a, |x, y| x & y)),
    row(1898, "int4and", &[INT4, INT4], INT4, |a, _| bits::<i32>(a, |x, y| x & y)),
    row(1904, "int8and", &[INT8, INT8], INT8, |a, _| bits::<i64>(a, |x, y| x & y)),
    row(1893, "int2or", &[INT2, INT2], INT2, |a, _| bits::<i16>(a, |x, y| x | y)),
    row(1899, "int4or", &[INT4, INT4], INT4, |a, _| bits::<i32>(a, |x, y| x | y)),
    row(1905, "int8or", &[INT8, INT8], INT8, |a, _| bits::<i64>(a, |x, y| x | y)),
    row(1894, "int2xor", &[INT2, INT2], INT2, |a, _| bits::<i16>(a, |x, y| x ^ y)),
    row(1900, "int4xor", &[INT4, INT4], INT4, |a, _| bits::<i32>(a, |x, y| x ^ y)),
    row(1906, "int8xor", &[INT8, INT8], INT8, |a, _| bits::<i64>(a, |x, y| x ^ y)),
    row(1895, "int2not", &[INT2], INT2, |a, _| unary::<i16>(a, |x| Some(!x))),
    row(1901, "int4not", &[INT4], INT4, |a, _| unary::<i32>(a, |x| Some(!x))),
    row(1907, "int8not", &[INT8], INT8, |a, _| unary::<i64>(a, |x| Some(!x))),
    row(1896, "int2shl", &[INT2, INT4], INT2, |a, _| shift2(a, |x, by| x.wrapping_shl(by))),
    row(1902, "int4shl", &[INT4, INT4], INT4, |a, _| shift4(a, i32::wrapping_shl)),
    row(1908, "int8shl", &[INT8, INT4], INT8, |a, _| shift8(a, i64::wrapping_shl)),
    row(1897, "int2shr", &[INT2, INT4], INT2, |a, _| shift2(a, |x, by| x.wrapping_shr(by))),
    row(1903, "int4shr", &[INT4, INT4], INT4, |a, _| shift4(a, i32::wrapping_shr)),
    row(1909, "int8shr", &[INT8, INT4], INT8, |a, _| shift8(a, i64::wrapping_shr)),
    row(5044, "gcd", &[INT4, INT4], INT4, |a, _| gcd::<i32>(a)),
    row(5045, "gcd", &[INT8, INT8], INT8, |a, _| gcd::<i64>(a)),
    row(5046, "lcm", &[INT4, INT4], INT4, |a, _| lcm::<i32>(a)),
    row(5047, "lcm", &[INT8, INT8], INT8, |a, _| lcm::<i64>(a)),
    row(1376, "factorial", &[INT8], NUMERIC, |a, _| Numeric::factorial(integer(a, 0)?).map(Datum::Numeric)),
    row(204, "float4pl", &[FLOAT4, FLOAT4], FLOAT4, |a, _| float4(a, |x, y| x + y, false)),
    row(205, "float4mi", &[FLOAT4, FLOAT4], FLOAT4, |a, _| float4(a, |x, y| x - y, false)),
    row(202, "float4mul", &[FLOAT4, FLOAT4], FLOAT4, |a, _| float4(a, |x, y| x * y, true)),
    row(203, "float4div", &[FLOAT4, FLOAT4], FLOAT4, |a, _| { check_divisor(a)?; float4(a, |x, y| x / y, true) }),
    row(281, "float48pl", &[FLOAT4, FLOAT8], FLOAT8, |a, _| float8(a, |x, y| x + y, false)),
    row(285, "float84pl", &[FLOAT8, FLOAT4], FLOAT8, |a, _| float8(a, |x, y| x + y, false)),
    row(218, "float8pl", &[FLOAT8, FLOAT8], FLOAT8, |a, _| float8(a, |x, y| x + y, false)),
    row(282, "float48mi", &[FLOAT4, FLOAT8], FLOAT8, |a, _| float8(a, |x, y| x - y, false)),
    row(286, "float84mi", &[FLOAT8, FLOAT4], FLOAT8, |a, _| float8(a, |x, y| x - y, false)),
    row(219, "float8mi", &[FLOAT8, FLOAT8], FLOAT8, |a, _| float8(a, |x, y| x - y, false)),
    row(279, "float48mul", &[FLOAT4, FLOAT8], FLOAT8, |a, _| float8(a, |x, y| x * y, true)),
    row(283, "float84mul", &[FLOAT8, FLOAT4], FLOAT8, |a, _| float8(a, |x, y| x * y, true)),
    row(216, "float8mul", &[FLOAT8, FLOAT8], FLOAT8, |a, _| float8(a, |x, y| x * y, true)),
    row(280, "float48div", &[FLOAT4, FLOAT8], FLOAT8, |a, _| { check_divisor(a)?; float8(a, |x, y| x / y, true) }),
    row(284, "float84div", &[FLOAT8, FLOAT4], FLOAT8, |a, _| { check_divisor(a)?; float8(a, |x, y| x / y, true) }),
    row(217, "float8div", &[FLOAT8, FLOAT8], FLOAT8, |a, _| { check_divisor(a)?; float8(a, |x, y| x / y, true) }),
    row(1913, "float4up", &[FLOAT4], FLOAT4, |a, _| Ok(a[0].clone())),
    row(1914, "float8up", &[FLOAT8], FLOAT8, |a, _| Ok(a[0].clone())),
    row(206, "float4um", &[FLOAT4], FLOAT4, |a, _| Ok(Datum::Float4(-float(a, 0)? as f32))),
    row(220, "float8um", &[FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(-float(a, 0)?))),
    row(207, "float4abs", &[FLOAT4], FLOAT4, |a, _| Ok(Datum::Float4(float(a, 0)?.abs() as f32))),
    row(221, "float8abs", &[FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(float(a, 0)?.abs()))),
    row(1394, "abs", &[FLOAT4], FLOAT4, |a, _| Ok(Datum::Float4(float(a, 0)?.abs() as f32))),
    row(1395, "abs", &[FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(float(a, 0)?.abs()))),
    row(2308, "ceil", &[FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(float(a, 0)?.ceil()))),
    row(2320, "ceiling", &[FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(float(a, 0)?.ceil()))),
    row(2309, "floor", &[FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(float(a, 0)?.floor()))),
    row(1342, "round", &[FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(float(a, 0)?.round_ties_even()))),
    row(1343, "trunc", &[FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(float(a, 0)?.trunc()))),
    row(2310, "sign", &[FLOAT8], FLOAT8, |a, _| float_sign(a)),
    row(1344, "sqrt", &[FLOAT8], FLOAT8, |a, _| float_sqrt(a)),
    row(230, "dsqrt", &[FLOAT8], FLOAT8, |a, _| float_sqrt(a)),
    row(1345, "cbrt", &[FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(float(a, 0)?.cbrt()))),
    row(231, "dcbrt", &[FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(float(a, 0)?.cbrt()))),
    row(232, "dpow", &[FLOAT8, FLOAT8], FLOAT8, |a, _| float_power(a)),
    row(1368, "power", &[FLOAT8, FLOAT8], FLOAT8, |a, _| float_power(a)),
    row(1346, "pow", &[FLOAT8, FLOAT8], FLOAT8, |a, _| float_power(a)),
    row(1347, "exp", &[FLOAT8], FLOAT8, |a, _| float_exp(a)),
    row(1341, "ln", &[FLOAT8], FLOAT8, |a, _| float_log(a, f64::ln)),
    row(1340, "log", &[FLOAT8], FLOAT8, |a, _| float_log(a, f64::log10)),
    row(1194, "log10", &[FLOAT8], FLOAT8, |a, _| float_log(a, f64::log10)),
    row(320, "width_bucket", &[FLOAT8, FLOAT8, FLOAT8, INT4], INT4, |a, _| float_bucket(a)),
    row(1610, "pi", &[], FLOAT8, |_, _| Ok(Datum::Float8(std::f64::consts::PI))),
    row(16_357, "basalt_sample_blocks", &[FLOAT8], SqlType::Bool, is_sampled).volatile(),
    row(1598, "random", &[], FLOAT8, |_, context| random(context)).volatile(),
    row(1724, "numeric_add", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::add)),
    row(1725, "numeric_sub", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::subtract)),
    row(1726, "numeric_mul", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::multiply)),
    row(1727, "numeric_div", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::divide)),
    row(1729, "numeric_mod", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::remainder)),
    row(1728, "mod", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::remainder)),
    row(1973, "div", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::divide_integer)),
    row(1739, "numeric_power", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::power)),
    row(2169, "power", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::power)),
    row(1738, "pow", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::power)),
    row(1732, "exp", &[NUMERIC], NUMERIC, |a, _| numeric(a, 0)?.exp().map(Datum::Numeric)),
    row(1734, "ln", &[NUMERIC], NUMERIC, |a, _| numeric(a, 0)?.ln().map(Datum::Numeric)),
    row(1741, "log", &[NUMERIC], NUMERIC, |a, _| decimal_log(a)),
    row(1481, "log10", &[NUMERIC], NUMERIC, |a, _| decimal_log(a)),
    row(1736, "log", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::log)),
    row(5048, "gcd", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::gcd)),
    row(5049, "lcm", &[NUMERIC, NUMERIC], NUMERIC, |a, _| numeric_binary(a, Numeric::lcm)),
    row(3281, "scale", &[NUMERIC], INT4, |a, _| scale_datum(numeric(a, 0)?.scale())),
    row(5042, "min_scale", &[NUMERIC], INT4, |a, _| scale_datum(numeric(a, 0)?.min_scale())),
    row(5043, "trim_scale", &[NUMERIC], NUMERIC, |a, _| numeric(a, 0)?.trim_scale().map(Datum::Numeric)),
    row(2170, "width_bucket", &[NUMERIC, NUMERIC, NUMERIC, INT4], INT4, |a, _| numeric_bucket(a)),
    row(1915, "numeric_uplus", &[NUMERIC], NUMERIC, |a, _| Ok(a[0].clone())),
    row(1771, "numeric_uminus", &[NUMERIC], NUMERIC, |a, _| Ok(Datum::Numeric(numeric(a, 0)?.negate()))),
    row(1704, "numeric_abs", &[NUMERIC], NUMERIC, |a, _| Ok(Datum::Numeric(numeric(a, 0)?.abs()))),
    row(1705, "abs", &[NUMERIC], NUMERIC, |a, _| Ok(Datum::Numeric(numeric(a, 0)?.abs()))),
    row(1711, "ceil", &[NUMERIC], NUMERIC, |a, _| numeric(a, 0)?.ceil().map(Datum::Numeric)),
    row(2167, "ceiling", &[NUMERIC], NUMERIC, |a, _| numeric(a, 0)?.ceil().map(Datum::Numeric)),
    row(1712, "floor", &[NUMERIC], NUMERIC, |a, _| numeric(a, 0)?.floor().map(Datum::Numeric)),
    row(1706, "sign", &[NUMERIC], NUMERIC, |a, _| Ok(Datum::Numeric(numeric(a, 0)?.sign()))),
    row(1730, "sqrt", &[NUMERIC], NUMERIC, |a, _| numeric(a, 0)?.sqrt().map(Datum::Numeric)),
    row(1708, "round", &[NUMERIC], NUMERIC, |a, _| numeric(a, 0)?.round(0).map(Datum::Numeric)),
    row(1707, "round", &[NUMERIC, INT4], NUMERIC, |a, _| numeric(a, 0)?.round(scale(a)?).map(Datum::Numeric)),
    row(1710, "trunc", &[NUMERIC], NUMERIC, |a, _| numeric(a, 0)?.truncate(0).map(Datum::Numeric)),
    row(1709, "trunc", &[NUMERIC, INT4], NUMERIC, |a, _| numeric(a, 0)?.truncate(scale(a)?).map(Datum::Numeric)),
    row(2557, "bool", &[INT4], SqlType::Bool, |a, _| Ok(Datum::Bool(integer(a, 0)? != 0))),
];

/// An SQL integer type, with its name for error messages and its conversion to a datum.
trait SqlInteger: TryFrom<i64> {
    const TYPE_NAME: &'static str;
    fn datum(self) -> Datum;
}

impl SqlInteger for i16 {
    const TYPE_NAME: &'static str = "smallint";
    fn datum(self) -> Datum {
        Datum::Int2(self)
    }
}

impl SqlInteger for i32 {
    const TYPE_NAME: &'static str = "integer";
    fn datum(self) -> Datum {
        Datum::Int4(self)
    }
}

impl SqlInteger for i64 {
    const TYPE_NAME: &'static str = "bigint";
    fn datum(self) -> Datum {
        Datum::Int8(self)
    }
}

/// Converts `result` to the integer type `W`. Fails with 22003 if it is `None` (overflow) or out of
/// range.
fn to_integer_datum<W: SqlInteger>(result: Option<i64>) -> SqlResult<Datum> {
    match result.map(W::try_from) {
        Some(Ok(value)) => Ok(value.datum()),
        _ => Err(out_of_range(W::TYPE_NAME)),
    }
}

fn arithmetic<W: SqlInteger>(args: &[Datum], op: fn(i64, i64) -> Option<i64>) -> SqlResult<Datum> {
    to_integer_datum::<W>(op(integer(args, 0)?, integer(args, 1)?))
}

fn unary<W: SqlInteger>(args: &[Datum], op: fn(i64) -> Option<i64>) -> SqlResult<Datum> {
    to_integer_datum::<W>(op(integer(args, 0)?))
}

fn bits<W: SqlInteger>(args: &[Datum], op: fn(i64, i64) -> i64) -> SqlResult<Datum> {
    to_integer_datum::<W>(Some(op(integer(args, 0)?, integer(args, 1)?)))
}

fn division<W: SqlInteger>(args: &[Datum]) -> SqlResult<Datum> {
    let divisor = integer(args, 1)?;
    if divisor == 0 {
        return Err(division_by_zero());
    }
    to_integer_datum::<W>(integer(args, 0)?.checked_div(divisor))
}

fn remainder<W: SqlInteger>(args: &[Datum]) -> SqlResult<Datum> {
    let divisor = integer(args, 1)?;
    if divisor == 0 {
        return Err(division_by_zero());
    }
    to_integer_datum::<W>(Some(integer(args, 0)?.wrapping_rem(divisor)))
}

fn gcd<W: SqlInteger>(args: &[Datum]) -> SqlResult<Datum> {
    let (mut a, mut b) = (integer(args, 0)?.unsigned_abs(), integer(args, 1)?.unsigned_abs());
    while b != 0 {
        (a, b) = (b, a % b);
    }
    to_integer_datum::<W>(i64::try_from(a).ok())
}

fn lcm<W: SqlInteger>(args: &[Datum]) -> SqlResult<Datum> {
    let (a, b) = (i128::from(integer(args, 0)?), i128::from(integer(args, 1)?));
    let (mut divisor, mut rest) = (a.abs(), b.abs());
    while rest != 0 {
        (divisor, rest) = (rest, divisor % rest);
    }
    let multiple = if divisor == 0 { 0 } else { (a / divisor * b).abs() };
    to_integer_datum::<W>(i64::try_from(multiple).ok())
}

/// Returns the second argument as the bit count of a shift operator. Large counts are later masked
/// to the operand's width, matching the hardware behavior that PostgreSQL exposes.
fn shift_count(args: &[Datum]) -> SqlResult<u32> {
    Ok(integer(args, 1)? as u32)
}

/// Applies the shift `op` to the `smallint` `args[0]` with the bit count `args[1]`. The shift is
/// done in 32 bits, following C's integer promotion, and the result is truncated to 16 bits.
fn shift2(args: &[Datum], op: fn(i32, u32) -> i32) -> SqlResult<Datum> {
    Ok(Datum::Int2(op(integer(args, 0)? as i32, shift_count(args)?) as i16))
}

fn shift4(args: &[Datum], op: fn(i32, u32) -> i32) -> SqlResult<Datum> {
    Ok(Datum::Int4(op(integer(args, 0)? as i32, shift_count(args)?)))
}

fn shift8(args: &[Datum], op: fn(i64, u32) -> i64) -> SqlResult<Datum> {
    Ok(Datum::Int8(op(integer(args, 0)?, shift_count(args)?)))
}

/// Fails with a division-by-zero error if the floating-point divisor `args[1]` is zero, unless the
/// dividend `args[0]` is NaN.
fn check_divisor(args: &[Datum]) -> SqlResult<()> {
    if float(args, 1)? == 0.0 && !float(args, 0)?.is_nan() {
        return Err(division_by_zero());
    }
    Ok(())
}

/// Applies `op` in double precision and checks for overflow. With `may_underflow`, a zero result
/// from nonzero operands is an error too.
fn float8(args: &[Datum], op: fn(f64, f64) -> f64, may_underflow: bool) -> SqlResult<Datum> {
    let (a, b) = (float(args, 0)?, float(args, 1)?);
    let result = op(a, b);
    check_float(result, a, b, may_underflow)?;
    Ok(Datum::Float8(result))
}

fn float4(args: &[Datum], op: fn(f32, f32) -> f32, may_underflow: bool) -> SqlResult<Datum> {
    let (a, b) = (float(args, 0)?, float(args, 1)?);
    let result = op(a as f32, b as f32);
    check_float(result, a, b, may_underflow)?;
    Ok(Datum::Float4(result))
}

fn check_float(result: impl Into<f64>, a: f64, b: f64, may_underflow: bool) -> SqlResult<()> {
    let result: f64 = result.into();
    if result.is_infinite() && !a.is_infinite() && !b.is_infinite() {
        return Err(float_overflow());
    }
    // Division by infinity yields an exact zero, not an underflow.
    if may_underflow && result == 0.0 && a != 0.0 && b != 0.0 && !b.is_infinite() {
        return Err(float_underflow());
    }
    Ok(())
}

fn float_sign(args: &[Datum]) -> SqlResult<Datum> {
    let value = float(args, 0)?;
    let sign = if value > 0.0 {
        1.0
    } else if value < 0.0 {
        -1.0
    } else {
        0.0
    };
    Ok(Datum::Float8(sign))
}

fn float_sqrt(args: &[Datum]) -> SqlResult<Datum> {
    let value = float(args, 0)?;
    if value < 0.0 {
        return Err(power_error("cannot take square root of a negative number"));
    }
    Ok(Datum::Float8(value.sqrt()))
}

fn power_error(message: &str) -> SqlError {
    SqlError::new(SqlState::InvalidArgumentForPower, message)
}

fn float_power(args: &[Datum]) -> SqlResult<Datum> {
    let (base, exponent) = (float(args, 0)?, float(args, 1)?);
    if base == 0.0 && exponent < 0.0 {
        return Err(power_error("zero raised to a negative power is undefined"));
    }
    if base < 0.0 && exponent.is_finite() && exponent.fract() != 0.0 {
        return Err(power_error(
            "a negative number raised to a non-integer power yields a complex result",
        ));
    }
    let result = base.powf(exponent);
    check_finite(result, &[base, exponent], base == 0.0)?;
    Ok(Datum::Float8(result))
}

/// Fails with an overflow error if `result` is infinite, or with an underflow error if it is zero
/// and `may_be_zero` is false. Any result is accepted if one of the operation's `arguments` was
/// infinite or NaN.
fn check_finite(result: f64, arguments: &[f64], may_be_zero: bool) -> SqlResult<()> {
    let finite = arguments.iter().all(|argument| argument.is_finite());
    if finite && result.is_infinite() {
        return Err(float_overflow());
    }
    if finite && result == 0.0 && !may_be_zero {
        return Err(float_underflow());
    }
    Ok(())
}

fn float_exp(args: &[Datum]) -> SqlResult<Datum> {
    let value = float(args, 0)?;
    let result = value.exp();
    check_finite(result, &[value], false)?;
    Ok(Datum::Float8(result))
}

fn float_log(args: &[Datum], log: fn(f64) -> f64) -> SqlResult<Datum> {
    let value = float(args, 0)?;
    let domain_error = |problem: &str| {
        let message = format!("cannot take logarithm of {problem}");
        Err(SqlError::new(SqlState::InvalidArgumentForLogarithm, message))
    };
    if value == 0.0 {
        return domain_error("zero");
    }
    if value < 0.0 {
        return domain_error("a negative number");
    }
    Ok(Datum::Float8(log(value)))
}

/// Implements the condition of `TABLESAMPLE SYSTEM`, whose argument is the percentage. It selects
/// single rows, unless a scan recognizes it and selects whole blocks instead.
fn is_sampled(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let percent = float(args, 0)?;
    Ok(Datum::Bool(matches!(random(context)?, Datum::Float8(drawn) if drawn * 100.0 < percent)))
}

/// Returns a uniformly distributed value in [0, 1) with 53 random bits.
fn random(context: &EvalContext) -> SqlResult<Datum> {
    let Ok(mut rng) = context.rng.try_borrow_mut() else {
        return Err(SqlError::internal("random number generator is already borrowed"));
    };
    let fresh = rng.next_u64();
    let bits = context.catalog.map_or(fresh, |functions| functions.draw_random(fresh));
    Ok(Datum::Float8((bits >> 11) as f64 / (1u64 << 53) as f64))
}

fn numeric_binary(
    args: &[Datum],
    op: fn(&Numeric, &Numeric) -> SqlResult<Numeric>,
) -> SqlResult<Datum> {
    op(numeric(args, 0)?, numeric(args, 1)?).map(Datum::Numeric)
}

fn decimal_log(args: &[Datum]) -> SqlResult<Datum> {
    Numeric::log(&Numeric::from(10), numeric(args, 0)?).map(Datum::Numeric)
}

fn scale_datum(scale: Option<i64>) -> SqlResult<Datum> {
    scale.map_or(Ok(Datum::Null), |scale| to_integer_datum::<i32>(Some(scale)))
}

fn bucket_count(args: &[Datum]) -> SqlResult<i32> {
    match i32::try_from(integer(args, 3)?) {
        Ok(count) if count > 0 => Ok(count),
        _ => Err(bucket_error("count must be greater than zero")),
    }
}

fn numeric_bucket(args: &[Datum]) -> SqlResult<Datum> {
    let count = bucket_count(args)?;
    to_integer_datum::<i32>(Some(numeric(args, 0)?.width_bucket(
        numeric(args, 1)?,
        numeric(args, 2)?,
        count,
    )?))
}

fn float_bucket(args: &[Datum]) -> SqlResult<Datum> {
    let count = bucket_count(args)?;
    let (value, low, high) = (float(args, 0)?, float(args, 1)?, float(args, 2)?);
    if value.is_nan() || low.is_nan() || high.is_nan() {
        return Err(bucket_error("operand, lower bound, and upper bound cannot be NaN"));
    }
    if low.is_infinite() || high.is_infinite() {
        return Err(bucket_error("lower and upper bounds must be finite"));
    }
    if low == high {
        return Err(bucket_error("lower bound cannot equal upper bound"));
    }
    let (below, above) =
        if low < high { (value < low, value >= high) } else { (value > low, value <= high) };
    let bucket = match (below, above) {
        (true, _) => 0,
        (_, true) => i64::from(count) + 1,
        // The values are halved so that the difference of distant bounds cannot overflow.
        _ => {
            let fraction = (value / 2.0 - low / 2.0) / (high / 2.0 - low / 2.0);
            ((f64::from(count) * fraction) as i64).min(i64::from(count) - 1) + 1
        }
    };
    to_integer_datum::<i32>(Some(bucket))
}

fn scale(args: &[Datum]) -> SqlResult<i32> {
    i32::try_from(integer(args, 1)?).map_err(|_| invalid_parameter("scale out of range"))
}
