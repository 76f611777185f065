//! `exp`, `ln`, `log` and non-integer powers for `numeric`, with the same result scales as
//! PostgreSQL.
//!
//! As in PostgreSQL's `numeric.c`, the result scale is derived from an estimate of the result's
//! magnitude. It gives at least 16 significant digits and is never less than the scale of an
//! argument. The value is then computed in binary fixed point with guard digits and rounded once:
//!
//! | function | range reduction | series |
//! |---|---|---|
//! | `exp x` | `x = n ln 2 + r`, then `r / 2^k`, squared `k` times | Taylor |
//! | `ln y` | `y = m 2^e` with `m` near 1, then `k` square roots of `m` | `2 atanh((m-1)/(m+1))` |
//!
//! Results are rounded to nearest, whereas PostgreSQL's last digit is off by one in rare cases. The
//! working precision is at most a few thousand digits, because results above `e^6000` are rejected.

use basalt_base::{SqlError, SqlResult, SqlState};
use bigdecimal::num_bigint::BigInt;
use bigdecimal::num_traits::{One, Signed, ToPrimitive, Zero};

use super::{
    Decimal, GROUP_DIGITS, RESULT_SCALE_MAX, SCALE_MAX, SIGNIFICANT_DIGITS_MIN, digit_count,
    divide_rounded, division_by_zero, overflow, pow10, quotient,
};
use crate::Numeric;

/// The limit on the argument of `exp`. Larger arguments overflow, and arguments below its negation
/// give zero.
const EXPONENT_MAX: f64 = 6_000.0;
/// The number of extra digits computed beyond the result scale.
const GUARD_DIGITS: i64 = 10;

/// Returns the error "cannot take logarithm of ..." (2201E), where `of` describes the invalid
/// argument.
fn logarithm_error(of: &str) -> SqlError {
    let message = format!("cannot take logarithm of {of}");
    SqlError::new(SqlState::InvalidArgumentForLogarithm, message)
}

impl Numeric {
    /// Returns `e ^ self`. Errors: 22003 on overflow.
    pub fn exp(&self) -> SqlResult<Numeric> {
        let Some(value) = self.decimal() else {
            return Ok(match self {
                Numeric::NegInfinity => Numeric::from(0),
                other => other.clone(),
            });
        };
        let scale = result_scale(value.approximate() * std::f64::consts::LOG10_E, &[&value]);
        exp(&value, scale)?.finish()
    }

    /// Returns the natural logarithm. Errors: 2201E for zero or a negative value.
    pub fn ln(&self) -> SqlResult<Numeric> {
        self.check_logarithm()?;
        let Some(value) = self.decimal() else { return Ok(self.clone()) };
        let scale = result_scale(f64::from(ln_weight(&value)), &[&value]);
        ln(&value, scale).rounded(scale).finish()
    }

    /// Returns the logarithm of `value` to `base`. Errors: 2201E if either is zero or negative,
    /// 22012 if the base is 1.
    pub fn log(base: &Numeric, value: &Numeric) -> SqlResult<Numeric> {
        if matches!(base, Numeric::NaN) || matches!(value, Numeric::NaN) {
            return Ok(Numeric::NaN);
        }
        base.check_logarithm()?;
        value.check_logarithm()?;
        let (Some(b), Some(v)) = (base.decimal(), value.decimal()) else {
            return Ok(match (base, value) {
                (Numeric::Infinity, Numeric::Infinity) => Numeric::NaN,
                (Numeric::Infinity, _) => Numeric::from(0),
                _ => Numeric::Infinity,
            });
        };
        let (base_weight, value_weight) = (ln_weight(&b), ln_weight(&v));
        let weight = value_weight - base_weight;
        let scale = result_scale(f64::from(weight), &[&b, &v]);
        // Compute both logarithms with as many significant digits as the quotient needs.
        let digits = scale + i64::from(weight.max(0)) + GUARD_DIGITS;
        let scale_of = |weight: i32| (digits - i64::from(weight)).max(0);
        let divisor = ln(&b, scale_of(base_weight));
        if divisor.digits.is_zero() {
            return Err(division_by_zero());
        }
        quotient(&ln(&v, scale_of(value_weight)), &divisor, scale).finish()
    }

    fn check_logarithm(&self) -> SqlResult<()> {
        match self.signum() {
            0 => Err(logarithm_error("zero")),
            sign if sign < 0 => Err(logarithm_error("a negative number")),
            _ => Ok(()),
        }
    }
}

/// Returns `base ^ exponent` for a nonzero base and an exponent that is not a 32-bit integer.
/// Errors: 2201F for a negative base with a non-integer exponent, 22003 on overflow.
pub(super) fn general_power(base: &Decimal, exponent: &Decimal) -> SqlResult<Decimal> {
    let mut negative = false;
    if base.digits.is_negative() {
        let whole = exponent.truncated(0);
        if whole.digits_at(exponent.scale) != exponent.digits {
            return Err(SqlError::new(SqlState::InvalidArgumentForPower, super::COMPLEX_POWER));
        }
        negative = whole.digits.bit(0);
    }
    let magnitude = Decimal { digits: base.digits.abs(), scale: base.scale };
    let rough_scale = i64::from((8 - ln_weight(&magnitude)).max(0));
    let estimate = times(&ln(&magnitude, rough_scale), exponent).approximate();
    if estimate.abs() > EXPONENT_MAX * 1.003_3 {
        if estimate > 0.0 {
            return Err(overflow());
        }
        return Ok(Decimal { digits: BigInt::zero(), scale: RESULT_SCALE_MAX });
    }
    let weight = estimate * std::f64::consts::LOG10_E;
    let scale = result_scale(weight, &[base, exponent]);
    // The error in the logarithm is amplified by the exponent and by the magnitude of the result.
    let digits = scale + (weight as i64).max(0) + exponent.integer_digits().max(0) + GUARD_DIGITS;
    let mut power = exp(&times(&ln(&magnitude, digits), exponent), scale)?;
    if negative {
        power.digits = -power.digits;
    }
    Ok(power)
}

fn times(a: &Decimal, b: &Decimal) -> Decimal {
    Decimal { digits: &a.digits * &b.digits, scale: a.scale + b.scale }
}

/// Returns the number of fractional digits for a result of approximately `10^weight`: enough for 16
/// significant digits and at least the scale of each argument, up to `RESULT_SCALE_MAX`.
fn result_scale(weight: f64, arguments: &[&Decimal]) -> i64 {
    let limit = 2 * RESULT_SCALE_MAX as i32;
    let weight = weight.clamp(f64::from(-limit), f64::from(limit)) as i64;
    let argument_scale = arguments.iter().map(|argument| argument.scale).max().unwrap_or(0);
    (SIGNIFICANT_DIGITS_MIN - weight).max(argument_scale).clamp(0, RESULT_SCALE_MAX)
}

/// Estimates the decimal exponent of `ln value` from the leading digits, like PostgreSQL's
/// `estimate_ln_dweight`.
fn ln_weight(value: &Decimal) -> i32 {
    let tenths = |tenths: i64| Decimal { digits: BigInt::from(tenths), scale: 1 };
    let scale = value.scale.max(1);
    let digits = value.digits_at(scale);
    if digits >= tenths(9).digits_at(scale) && digits <= tenths(11).digits_at(scale) {
        let rest = Decimal { digits: digits - pow10(scale), scale };
        let (weight, first) = rest.leading_group();
        if first == 0 {
            return 0;
        }
        return (weight * GROUP_DIGITS) as i32 + first.ilog10() as i32;
    }
    let (weight, _) = value.leading_group();
    // Take the two leading base-10,000 digits as an integer.
    let places = (weight - 1) * GROUP_DIGITS;
    let first = Decimal { digits: value.digits.clone(), scale: value.scale + places };
    let first = if first.scale >= 0 { first.truncated(0) } else { first.normalize_scale() };
    let first = first.digits.to_f64().unwrap_or(1.0);
    (first.ln() + places as f64 * std::f64::consts::LN_10).abs().log10() as i32
}

impl Decimal {
    /// Returns an `f64` approximation, which is infinite if the value is too large.
    fn approximate(&self) -> f64 {
        let count = digit_count(&self.digits);
        let dropped = (count - 20).max(0);
        let leading = (&self.digits / pow10(dropped)).to_f64().unwrap_or(0.0);
        let power = (dropped - self.scale).clamp(-100_000, 1_000_000);
        leading * 10f64.powi(power as i32)
    }
}

/// Returns the number of bits needed for `digits` decimal digits.
fn bits_for(digits: i64) -> u64 {
    // 3.322 is slightly more than log2(10).
    (digits.max(1) as u64) * 3_322 / 1_000 + 1
}

/// Converts to binary fixed point with `bits` fractional bits.
fn to_fixed(value: &Decimal, bits: u64) -> BigInt {
    (&value.digits << bits) / pow10(value.scale)
}

fn from_fixed(value: &BigInt, bits: u64, scale: i64) -> Decimal {
    Decimal { digits: divide_rounded(&(value * pow10(scale)), &(BigInt::one() << bits)), scale }
}

/// Returns `e ^ value`, rounded to `scale`.
fn exp(value: &Decimal, scale: i64) -> SqlResult<Decimal> {
    let estimate = value.approximate();
    if estimate.abs() >= EXPONENT_MAX {
        if estimate > 0.0 {
            return Err(overflow());
        }
        return Ok(Decimal { digits: BigInt::zero(), scale });
    }
    let weight = (estimate * std::f64::consts::LOG10_E) as i64;
    let needed = bits_for(scale + weight.max(0) + GUARD_DIGITS);
    // Each squaring doubles the error, and the rest of the range reduction doubles it once more.
    let squarings = needed.isqrt() / 2 + 1;
    let bits = needed + 2 * squarings + 32;
    let ln2 = ln2(bits);
    let fixed = to_fixed(value, bits);
    let mut binary_exponent = &fixed / &ln2;
    if fixed.is_negative() {
        binary_exponent -= 1;
    }
    let rest: BigInt = (fixed - &binary_exponent * ln2) >> squarings;
    let one = BigInt::one() << bits;
    let (mut sum, mut term, mut at) = (one.clone(), one, 1u32);
    loop {
        term = ((term * &rest) >> bits) / at;
        if term.is_zero() {
            break;
        }
        sum += &term;
        at += 1;
    }
    for _ in 0..squarings {
        sum = (&sum * &sum) >> bits;
    }
    let binary_exponent =
        binary_exponent.to_i64().expect("binary exponent is bounded by EXPONENT_MAX");
    let power = if binary_exponent >= 0 { sum << binary_exponent } else { sum >> -binary_exponent };
    Ok(from_fixed(&power, bits, scale))
}

/// Returns `ln value` with `scale + GUARD_DIGITS` fractional digits.
fn ln(value: &Decimal, scale: i64) -> Decimal {
    let needed = bits_for(scale + GUARD_DIGITS) + 32;
    let roots = needed.isqrt() / 6 + 1;
    let bits = needed + 2 * roots;
    let unit = pow10(value.scale);
    let mut binary_exponent = value.digits.bits() as i64 - unit.bits() as i64;
    let mantissa = |binary_exponent: i64| {
        let shift = bits as i64 - binary_exponent;
        if shift >= 0 {
            (&value.digits << shift) / &unit
        } else {
            &value.digits / (&unit << -shift)
        }
    };
    // Normalize the mantissa to [3/4, 3/2), so that values near 1 have a binary exponent of zero.
    let mut near_one = mantissa(binary_exponent);
    if near_one >= BigInt::from(3) << (bits - 1) {
        binary_exponent += 1;
        near_one = mantissa(binary_exponent);
    } else if near_one < BigInt::from(3) << (bits - 2) {
        binary_exponent -= 1;
        near_one = mantissa(binary_exponent);
    }
    let one = BigInt::one() << bits;
    let mut taken = 0;
    // A value that is already near 1 needs no square roots, because its series converges quickly.
    while taken < roots && (&near_one - &one).bits() + roots > bits {
        near_one = (near_one << bits).sqrt();
        taken += 1;
    }
    let argument = ((&near_one - &one) << bits) / (&near_one + &one);
    let logarithm = (atanh(&argument, bits) << (taken + 1)) + ln2(bits) * binary_exponent;
    from_fixed(&logarithm, bits, scale + GUARD_DIGITS)
}

/// Computes the inverse hyperbolic tangent from the series `x + x³/3 + x⁵/5 + …`. `x` and the
/// result are binary fixed-point numbers with `bits` fractional bits.
fn atanh(x: &BigInt, bits: u64) -> BigInt {
    let square: BigInt = (x * x) >> bits;
    let (mut sum, mut power, mut at) = (x.clone(), x.clone(), 3u32);
    loop {
        power = (power * &square) >> bits;
        // Right shifts round down, so a negative term converges to -1 instead of 0.
        if power.bits() <= 1 {
            return sum;
        }
        sum += &power / at;
        at += 2;
    }
}

/// Computes `ln 2 = 18 atanh(1/26) - 2 atanh(1/4801) + 8 atanh(1/8749)` with `bits` fractional
/// bits.
fn ln2(bits: u64) -> BigInt {
    let guarded = bits + 16;
    let atanh_inverse = |n: u32| {
        let mut power = (BigInt::one() << guarded) / n;
        let (mut sum, mut at) = (power.clone(), 3u32);
        let square = u64::from(n) * u64::from(n);
        while !power.is_zero() {
            power /= square;
            sum += &power / at;
            at += 2;
        }
        sum
    };
    let sum = atanh_inverse(26) * 18 - atanh_inverse(4_801) * 2 + atanh_inverse(8_749) * 8;
    sum >> 16
}

const _: () = assert!(SCALE_MAX < 1 << 14, "the scale of a product must be a valid exponent");

#[cfg(test)]
mod tests {
    use super::*;

    fn n(text: &str) -> Numeric {
        Numeric::parse(text).unwrap()
    }

    fn shown(result: SqlResult<Numeric>) -> String {
        result.map_or_else(|error| error.message, |value| value.to_string())
    }

    /// Checks that `exp` and `ln` return the same results as in PostgreSQL 15.
    #[test]
    fn exp_and_ln_match_postgres() {
        for (input, exp, ln) in [
            ("1.0", "2.7182818284590452", "0.0000000000000000"),
            ("2", "7.3890560989306502", "0.6931471805599453"),
            ("0", "1.0000000000000000", "cannot take logarithm of zero"),
            ("-10.5", "0.00002753644934974716", "cannot take logarithm of a negative number"),
            ("100.0", "26881171418161354484126255515800135873611118.8", "4.6051701859880914"),
            ("1.00001", "2.7183090114132444", "0.000009999950000333331"),
            ("6000", "value overflows numeric format", "8.6995147482101921"),
            ("NaN", "NaN", "NaN"),
            ("Infinity", "Infinity", "Infinity"),
            ("-Infinity", "0", "cannot take logarithm of a negative number"),
        ] {
            assert_eq!(shown(n(input).exp()), exp, "exp({input})");
            assert_eq!(shown(n(input).ln()), ln, "ln({input})");
        }
    }

    #[test]
    fn log_with_base() {
        for (base, value, expected) in [
            ("2.0", "64.0", "6.0000000000000000"),
            ("10", "2.0", "0.3010299956639812"),
            ("1.0", "5.0", "division by zero"),
            ("0.5", "0", "cannot take logarithm of zero"),
            ("-1", "0", "cannot take logarithm of a negative number"),
            ("Infinity", "5", "0"),
            ("5", "Infinity", "Infinity"),
            ("Infinity", "Infinity", "NaN"),
        ] {
            assert_eq!(shown(Numeric::log(&n(base), &n(value))), expected, "log({base}, {value})");
        }
    }

    #[test]
    fn non_integer_powers() {
        for (base, exponent, expected) in [
            ("2.0", "0.5", "1.4142135623730950"),
            ("0.5", "100.5", "0.0000000000000000000000000000005578088954947358"),
            ("0", "0.5", "0.0000000000000000"),
            ("-1.0", "7000000001", "-1.0000000000000000"),
            (
                "-2",
                "0.5",
                "a negative number raised to a non-integer power yields a complex result",
            ),
            ("-2.0", "7000000001", "value overflows numeric format"),
        ] {
            assert_eq!(shown(n(base).power(&n(exponent))), expected, "{base} ^ {exponent}");
        }
    }
}
