//! Trigonometric and hyperbolic functions of `double precision`.
//!
//! The variants in degrees return exact results for special angles: `sind(30)` is 0.5. To achieve
//! this, each is computed in the first quadrant only and scaled by its own value at 30, 45 or 60
//! degrees.
//!
//! An argument outside a function's domain, which may exclude infinity, fails with 22003. NaN
//! yields NaN. The last digit can differ between platforms, but replicas cannot diverge, because
//! the log contains the computed rows.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::{Datum, SqlType};

use super::float;
use crate::cast::{float_overflow, float_underflow};
use crate::function::{Function, row};

const FLOAT8: SqlType = SqlType::Float8;
const ONE: &[SqlType] = &[FLOAT8];
const RADIANS_PER_DEGREE: f64 = 0.017_453_292_519_943_295;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(1604, "sin", ONE, FLOAT8, |a, _| apply_in_domain(a, f64::is_finite, f64::sin)),
    row(1605, "cos", ONE, FLOAT8, |a, _| apply_in_domain(a, f64::is_finite, f64::cos)),
    row(1606, "tan", ONE, FLOAT8, |a, _| apply_in_domain(a, f64::is_finite, f64::tan)),
    row(1607, "cot", ONE, FLOAT8, |a, _| apply_in_domain(a, f64::is_finite, |x| 1.0 / x.tan())),
    row(1600, "asin", ONE, FLOAT8, |a, _| apply_in_domain(a, is_ratio, f64::asin)),
    row(1601, "acos", ONE, FLOAT8, |a, _| apply_in_domain(a, is_ratio, f64::acos)),
    row(1602, "atan", ONE, FLOAT8, |a, _| apply_in_domain(a, any, f64::atan)),
    row(1603, "atan2", &[FLOAT8, FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(float(a, 0)?.atan2(float(a, 1)?)))),
    row(2735, "sind", ONE, FLOAT8, |a, _| apply_in_domain(a, f64::is_finite, sind)),
    row(2736, "cosd", ONE, FLOAT8, |a, _| apply_in_domain(a, f64::is_finite, cosd)),
    row(2737, "tand", ONE, FLOAT8, |a, _| apply_in_domain(a, f64::is_finite, tand)),
    row(2738, "cotd", ONE, FLOAT8, |a, _| apply_in_domain(a, f64::is_finite, cotd)),
    row(2731, "asind", ONE, FLOAT8, |a, _| apply_in_domain(a, is_ratio, asind)),
    row(2732, "acosd", ONE, FLOAT8, |a, _| apply_in_domain(a, is_ratio, |x| 90.0 - asind(x))),
    row(2733, "atand", ONE, FLOAT8, |a, _| apply_in_domain(a, any, |x| atan_to_degrees(x.atan()))),
    row(2734, "atan2d", &[FLOAT8, FLOAT8], FLOAT8, |a, _| Ok(Datum::Float8(atan_to_degrees(float(a, 0)?.atan2(float(a, 1)?))))),
    row(2462, "sinh", ONE, FLOAT8, |a, _| apply_in_domain(a, any, f64::sinh)),
    row(2463, "cosh", ONE, FLOAT8, |a, _| apply_in_domain(a, any, f64::cosh)),
    row(2464, "tanh", ONE, FLOAT8, |a, _| apply_in_domain(a, any, f64::tanh)),
    row(2465, "asinh", ONE, FLOAT8, |a, _| apply_in_domain(a, any, libm::asinh)),
    row(2466, "acosh", ONE, FLOAT8, |a, _| apply_in_domain(a, |x| x >= 1.0, libm::acosh)),
    row(2467, "atanh", ONE, FLOAT8, |a, _| apply_in_domain(a, is_ratio, f64::atanh)),
    row(1608, "degrees", ONE, FLOAT8, |a, _| degrees(float(a, 0)?)),
    row(1609, "radians", ONE, FLOAT8, |a, _| radians(float(a, 0)?)),
];

fn any(_: f64) -> bool {
    true
}

fn is_ratio(x: f64) -> bool {
    (-1.0..=1.0).contains(&x)
}

fn apply_in_domain(
    args: &[Datum],
    domain: fn(f64) -> bool,
    function: fn(f64) -> f64,
) -> SqlResult<Datum> {
    let value = float(args, 0)?;
    if value.is_nan() {
        return Ok(Datum::Float8(value));
    }
    if !domain(value) {
        return Err(SqlError::new(SqlState::NumericValueOutOfRange, "input is out of range"));
    }
    Ok(Datum::Float8(function(value)))
}

fn degrees(radians: f64) -> SqlResult<Datum> {
    let result = radians / RADIANS_PER_DEGREE;
    if result.is_infinite() && radians.is_finite() {
        return Err(float_overflow());
    }
    Ok(Datum::Float8(result))
}

fn radians(degrees: f64) -> SqlResult<Datum> {
    let result = degrees * RADIANS_PER_DEGREE;
    if result == 0.0 && degrees != 0.0 {
        return Err(float_underflow());
    }
    Ok(Datum::Float8(result))
}

/// Returns the sine of an angle from 0 to 30 degrees, exact at 30.
fn sine_to_30(x: f64) -> f64 {
    (x * RADIANS_PER_DEGREE).sin() / (30.0 * RADIANS_PER_DEGREE).sin() / 2.0
}

/// Returns the cosine of an angle from 0 to 60 degrees, exact at 60.
fn cosine_to_60(x: f64) -> f64 {
    let versine = |x: f64| 1.0 - (x * RADIANS_PER_DEGREE).cos();
    1.0 - versine(x) / versine(60.0) / 2.0
}

/// Returns the sine of an angle from 0 to 90 degrees.
fn sine_in_quadrant(x: f64) -> f64 {
    if x <= 30.0 { sine_to_30(x) } else { cosine_to_60(90.0 - x) }
}

/// Returns the cosine of an angle from 0 to 90 degrees.
fn cosine_in_quadrant(x: f64) -> f64 {
    if x <= 60.0 { cosine_to_60(x) } else { sine_to_30(90.0 - x) }
}

/// Reduces an angle in degrees to the first quadrant. Also returns whether the sine and the cosine
/// of the original angle are negative.
fn first_quadrant(x: f64) -> (f64, bool, bool) {
    let x = x % 360.0;
    let (x, below) = (x.abs(), x.is_sign_negative());
    let (x, beyond) = if x > 180.0 { (360.0 - x, true) } else { (x, false) };
    let (x, obtuse) = if x > 90.0 { (180.0 - x, true) } else { (x, false) };
    (x, below != beyond, obtuse)
}

fn signed(value: f64, negative: bool) -> f64 {
    // The result is never negative zero.
    if negative && value != 0.0 { -value } else { value }
}

fn sind(x: f64) -> f64 {
    let (x, negative, _) = first_quadrant(x);
    // As in PostgreSQL, `sind` can return negative zero, unlike `cosd` and `tand`.
    if negative { -sine_in_quadrant(x) } else { sine_in_quadrant(x) }
}

fn cosd(x: f64) -> f64 {
    let (x, _, negative) = first_quadrant(x);
    signed(cosine_in_quadrant(x), negative)
}

fn tand(x: f64) -> f64 {
    let (x, sine, cosine) = first_quadrant(x);
    let tangent = |x: f64| sine_in_quadrant(x) / cosine_in_quadrant(x);
    signed(tangent(x) / tangent(45.0), sine != cosine)
}

fn cotd(x: f64) -> f64 {
    if x == 0.0 {
        // The infinity takes the sign of the zero.
        return 1.0 / x;
    }
    let (x, sine, cosine) = first_quadrant(x);
    let cotangent = |x: f64| cosine_in_quadrant(x) / sine_in_quadrant(x);
    signed(cotangent(x) / cotangent(45.0), sine != cosine)
}

fn asind(x: f64) -> f64 {
    let magnitude = x.abs();
    let angle = if magnitude <= 0.5 {
        magnitude.asin() / 0.5f64.asin() * 30.0
    } else {
        90.0 - magnitude.acos() / 0.5f64.acos() * 60.0
    };
    angle.copysign(x)
}

/// Converts the result of an arctangent to degrees, exactly at multiples of 45.
fn atan_to_degrees(radians: f64) -> f64 {
    radians / 1f64.atan() * 45.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_angles_in_degrees_are_exact() {
        for (value, expected) in [
            (sind(30.0), 0.5),
            (sind(-150.0), -0.5),
            (sind(270.0), -1.0),
            (cosd(60.0), 0.5),
            (cosd(240.0), -0.5),
            (cosd(90.0), 0.0),
            (tand(45.0), 1.0),
            (tand(135.0), -1.0),
            (tand(180.0), 0.0),
            (tand(90.0), f64::INFINITY),
            (cotd(45.0), 1.0),
            (asind(0.5), 30.0),
            (asind(-1.0), -90.0),
            (90.0 - asind(0.5), 60.0),
            (atan_to_degrees(1f64.atan()), 45.0),
        ] {
            assert_eq!(value, expected);
        }
    }
}
