//! The `numeric` type: exact decimals with PostgreSQL's scale rules, limits and special values.
//!
//! A finite value is an unscaled integer and a scale: `1.50` is 150 with scale 2. The scale is the
//! number of fractional digits displayed, and each operation derives it as PostgreSQL does, so
//! `1.50 + 1` is `2.50` and `1.50 * 2.0` is `3.000`. Addition and multiplication are exact.
//! Division, roots and powers choose a scale that gives at least 16 significant digits (see
//! [`division_scale`]) and round half away from zero. PostgreSQL estimates magnitudes in
//! base-10,000 digits when it chooses a scale, so this module also counts groups of four decimal
//! digits.
//!
//! A value has at most 131,072 digits before the decimal point and 16,383 after it. NaN equals
//! itself and is greater than all other values, including Infinity.
//!
//! Source: PostgreSQL's `numeric.c` and manual section 8.1.2.

use std::cmp::Ordering;

use basalt_base::{SqlError, SqlResult, SqlState};
use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::{BigInt, Sign};
use bigdecimal::num_traits::{Signed, ToPrimitive, Zero};

use super::Numeric;

mod fast_path;
mod integer_functions;
mod transcendental;

pub use integer_functions::bucket_error;

/// The maximum number of digits after the decimal point.
const SCALE_MAX: i64 = 16_383;
/// The maximum number of digits before the decimal point.
const INTEGER_DIGITS_MAX: i64 = 131_072;
/// The minimum number of significant digits in an inexact result.
const SIGNIFICANT_DIGITS_MIN: i64 = 16;
/// The maximum scale of an inexact result.
const RESULT_SCALE_MAX: i64 = 1_000;
const COMPLEX_POWER: &str =
    "a negative number raised to a non-integer power yields a complex result";
/// The number of decimal digits in one base-10,000 digit (PostgreSQL's `DEC_DIGITS`).
const GROUP_DIGITS: i64 = 4;

fn overflow() -> SqlError {
    SqlError::new(SqlState::NumericValueOutOfRange, "value overflows numeric format")
}

/// Returns the `division_by_zero` error (22012).
pub fn division_by_zero() -> SqlError {
    SqlError::new(SqlState::DivisionByZero, "division by zero")
}

fn pow10(power: i64) -> BigInt {
    BigInt::from(10u8).pow(u32::try_from(power).expect("scales are bounded by SCALE_MAX"))
}

/// Returns `value / divisor`, rounded half away from zero.
fn divide_rounded(value: &BigInt, divisor: &BigInt) -> BigInt {
    let doubled: BigInt = value.abs() * 2u8 + divisor.abs();
    let quotient = doubled / (divisor.abs() * 2u8);
    if value.is_negative() == divisor.is_negative() { quotient } else { -quotient }
}

/// Returns the number of decimal digits in `|value|`, which is 0 for zero.
fn digit_count(value: &BigInt) -> i64 {
    if value.is_zero() {
        return 0;
    }
    // The bit length narrows the digit count to two candidates.
    let low = ((value.bits() - 1) as f64 * std::f64::consts::LOG10_2) as i64;
    let reaches = value.magnitude() >= pow10(low).magnitude();
    let reaches_next = value.magnitude() >= pow10(low + 1).magnitude();
    low + i64::from(reaches) + i64::from(reaches_next)
}

/// A finite value `digits × 10^-scale`. The scale is negative only in intermediate results.
#[derive(Clone, Debug)]
struct Decimal {
    digits: BigInt,
    scale: i64,
}

impl Decimal {
    fn from_big_decimal(value: &BigDecimal) -> Decimal {
        let (digits, scale) = value.as_bigint_and_scale();
        let mut decimal = Decimal { digits: digits.into_owned(), scale };
        if decimal.scale < 0 {
            decimal.digits *= pow10(-decimal.scale);
            decimal.scale = 0;
        }
        decimal
    }

    /// Returns the unscaled value at `scale`, which must be at least the current scale.
    fn digits_at(&self, scale: i64) -> BigInt {
        if scale == self.scale {
            self.digits.clone()
        } else {
            &self.digits * pow10(scale - self.scale)
        }
    }

    /// Returns the value at `scale`, rounded half away from zero if digits are dropped.
    fn rounded(&self, scale: i64) -> Decimal {
        if scale >= self.scale {
            return Decimal { digits: self.digits_at(scale), scale };
        }
        let dropped_digits = self.scale - scale;
        // The value is less than a tenth of the rounding unit, so it rounds to zero.
        if dropped_digits > digit_count(&self.digits) + 1 {
            return Decimal { digits: BigInt::zero(), scale };
        }
        Decimal { digits: divide_rounded(&self.digits, &pow10(dropped_digits)), scale }
    }

    fn truncated(&self, scale: i64) -> Decimal {
        if scale >= self.scale {
            return Decimal { digits: self.digits_at(scale), scale };
        }
        let dropped_digits = self.scale - scale;
        if dropped_digits > digit_count(&self.digits) {
            return Decimal { digits: BigInt::zero(), scale };
        }
        Decimal { digits: &self.digits / pow10(dropped_digits), scale }
    }

    /// Rescales a value with a negative scale to scale 0.
    fn normalize_scale(self) -> Decimal {
        if self.scale >= 0 {
            return self;
        }
        Decimal { digits: self.digits * pow10(-self.scale), scale: 0 }
    }

    /// Returns the number of digits before the decimal point. Leading fractional zeros count
    /// negatively, so 0.01 gives -1.
    fn integer_digits(&self) -> i64 {
        digit_count(&self.digits) - self.scale
    }

    /// Returns the weight and value of the most significant base-10,000 digit, or `(0, 0)` for
    /// zero.
    fn leading_group(&self) -> (i64, i64) {
        if self.digits.is_zero() {
            return (0, 0);
        }
        let weight = (self.integer_digits() - 1).div_euclid(GROUP_DIGITS);
        let unit = Decimal { digits: self.digits.abs(), scale: self.scale + weight * GROUP_DIGITS };
        let first = if unit.scale >= 0 {
            unit.truncated(0).digits
        } else {
            unit.digits * pow10(-unit.scale)
        };
        (weight, first.to_i64().expect("a group of four digits"))
    }

    fn finish(self) -> SqlResult<Numeric> {
        if self.scale > SCALE_MAX {
            return Err(overflow());
        }
        let value = Numeric::from(BigDecimal::new(self.digits, self.scale));
        if let Numeric::Large(large) = &value
            && Decimal::from_big_decimal(large).integer_digits() > INTEGER_DIGITS_MAX
        {
            return Err(overflow());
        }
        Ok(value)
    }
}

/// Returns the scale of a quotient: enough for 16 significant digits and at least the scale of
/// either operand, like PostgreSQL's `select_div_scale`.
fn division_scale(dividend: &Decimal, divisor: &Decimal) -> i64 {
    let (dividend_weight, dividend_first) = dividend.leading_group();
    let (divisor_weight, divisor_first) = divisor.leading_group();
    let mut weight = dividend_weight - divisor_weight;
    if dividend_first <= divisor_first {
        weight -= 1;
    }
    (SIGNIFICANT_DIGITS_MIN - weight * GROUP_DIGITS)
        .max(dividend.scale)
        .max(divisor.scale)
        .clamp(0, RESULT_SCALE_MAX)
}

impl From<i64> for Numeric {
    fn from(value: i64) -> Numeric {
        Numeric::Small { digits: value, scale: 0 }
    }
}

impl From<BigDecimal> for Numeric {
    fn from(value: BigDecimal) -> Numeric {
        let (digits, scale) = value.as_bigint_and_scale();
        match (digits.to_i64(), u16::try_from(scale)) {
            (Some(digits), Ok(scale)) => Numeric::Small { digits, scale },
            _ if scale < 0 => Numeric::from(value.with_scale(0)),
            _ => Numeric::Large(Box::new(value)),
        }
    }
}

impl Numeric {
    /// Converts an integer to a `numeric` with scale 0.
    pub fn from_i128(value: i128) -> Numeric {
        Numeric::from_digits(value, 0)
    }

    /// Returns `digits × 10^-scale` for a 128-bit unscaled value.
    pub fn from_digits(digits: i128, scale: u16) -> Numeric {
        match i64::try_from(digits) {
            Ok(digits) => Numeric::Small { digits, scale },
            Err(_) => Numeric::Large(Box::new(BigDecimal::new(digits.into(), scale.into()))),
        }
    }

    /// Returns `digits × 10^-scale` for a 64-bit unscaled value.
    pub fn from_parts(digits: i64, scale: u16) -> Numeric {
        Numeric::Small { digits, scale }
    }

    /// Returns whether the value is neither infinite nor NaN.
    pub fn is_finite(&self) -> bool {
        matches!(self, Numeric::Small { .. } | Numeric::Large(_))
    }

    /// Converts the value to a `BigDecimal`. Returns `None` for NaN and infinities.
    pub fn to_big_decimal(&self) -> Option<BigDecimal> {
        self.decimal().map(|value| BigDecimal::new(value.digits, value.scale))
    }

    /// Implements `sign`: returns -1, 0 or 1 with scale 0, or NaN for NaN.
    pub fn sign(&self) -> Numeric {
        match self {
            Numeric::NaN => Numeric::NaN,
            other => Numeric::from(other.signum()),
        }
    }

    /// Returns -1, 0 or 1. NaN gives 1 because it sorts above all other values.
    fn signum(&self) -> i64 {
        match self {
            Numeric::NegInfinity => -1,
            Numeric::Infinity | Numeric::NaN => 1,
            Numeric::Small { digits, .. } => digits.signum(),
            Numeric::Large(v) => match v.sign() {
                Sign::Minus => -1,
                Sign::NoSign => 0,
                Sign::Plus => 1,
            },
        }
    }

    pub fn is_zero(&self) -> bool {
        self.signum() == 0
    }

    fn decimal(&self) -> Option<Decimal> {
        match self {
            Numeric::Small { digits, scale } => {
                Some(Decimal { digits: BigInt::from(*digits), scale: i64::from(*scale) })
            }
            Numeric::Large(v) => Some(Decimal::from_big_decimal(v)),
            _ => None,
        }
    }

    #[must_use]
    pub fn negate(&self) -> Numeric {
        match self {
            Numeric::NegInfinity => Numeric::Infinity,
            Numeric::Infinity => Numeric::NegInfinity,
            Numeric::NaN => Numeric::NaN,
            Numeric::Small { digits, scale } => Numeric::from_digits(-i128::from(*digits), *scale),
            Numeric::Large(v) => Numeric::from(-v.as_ref()),
        }
    }

    #[must_use]
    pub fn abs(&self) -> Numeric {
        if self.signum() < 0 { self.negate() } else { self.clone() }
    }

    pub fn add(&self, other: &Numeric) -> SqlResult<Numeric> {
        if let Some(sum) = fast_path::add(self, other) {
            return Ok(sum);
        }
        let (Some(a), Some(b)) = (self.decimal(), other.decimal()) else {
            return Ok(match (self, other) {
                (Numeric::NaN, _) | (_, Numeric::NaN) => Numeric::NaN,
                (Numeric::Infinity, Numeric::NegInfinity)
                | (Numeric::NegInfinity, Numeric::Infinity) => Numeric::NaN,
                (finite, infinite) if finite.is_finite() => infinite.clone(),
                (infinite, _) => infinite.clone(),
            });
        };
        let scale = a.scale.max(b.scale);
        Decimal { digits: a.digits_at(scale) + b.digits_at(scale), scale }.finish()
    }

    pub fn subtract(&self, other: &Numeric) -> SqlResult<Numeric> {
        self.add(&other.negate())
    }

    pub fn multiply(&self, other: &Numeric) -> SqlResult<Numeric> {
        if let Some(product) = fast_path::multiply(self, other) {
            return Ok(product);
        }
        let (Some(a), Some(b)) = (self.decimal(), other.decimal()) else {
            return Ok(match self.special_sign(other) {
                Some(0) | None => Numeric::NaN,
                Some(sign) => infinity(sign),
            });
        };
        let product = Decimal { digits: a.digits * b.digits, scale: a.scale + b.scale };
        if product.scale > SCALE_MAX {
            product.rounded(SCALE_MAX).finish()
        } else {
            product.finish()
        }
    }

    /// Returns the product of the operands' signs, or `None` if either is NaN.
    fn special_sign(&self, other: &Numeric) -> Option<i64> {
        if matches!(self, Numeric::NaN) || matches!(other, Numeric::NaN) {
            return None;
        }
        Some(self.signum() * other.signum())
    }

    /// Returns the quotient, or the remainder if `remainder` is set, when at least one operand is
    /// NaN or infinite.
    fn divide_special(&self, other: &Numeric, remainder: bool) -> SqlResult<Numeric> {
        let Some(_) = self.special_sign(other) else { return Ok(Numeric::NaN) };
        if other.is_zero() {
            return Err(division_by_zero());
        }
        match (self.is_finite(), other.is_finite()) {
            (true, _) if remainder => Ok(self.clone()),
            (true, _) => Ok(Numeric::from(0)),
            (_, true) if !remainder => Ok(infinity(self.signum() * other.signum())),
            _ => Ok(Numeric::NaN),
        }
    }

    pub fn divide(&self, other: &Numeric) -> SqlResult<Numeric> {
        let (Some(a), Some(b)) = (self.decimal(), other.decimal()) else {
            return self.divide_special(other, false);
        };
        if b.digits.is_zero() {
            return Err(division_by_zero());
        }
        let scale = division_scale(&a, &b);
        quotient(&a, &b, scale).finish()
    }

    /// Implements `div(a, b)`: the quotient truncated to an integer.
    pub fn divide_integer(&self, other: &Numeric) -> SqlResult<Numeric> {
        let (Some(a), Some(b)) = (self.decimal(), other.decimal()) else {
            return self.divide_special(other, false);
        };
        if b.digits.is_zero() {
            return Err(division_by_zero());
        }
        let scale = a.scale.max(b.scale);
        Decimal { digits: a.digits_at(scale) / b.digits_at(scale), scale: 0 }.finish()
    }

    /// Implements `%`. The result has the sign of the dividend.
    pub fn remainder(&self, other: &Numeric) -> SqlResult<Numeric> {
        let (Some(a), Some(b)) = (self.decimal(), other.decimal()) else {
            return self.divide_special(other, true);
        };
        if b.digits.is_zero() {
            return Err(division_by_zero());
        }
        let scale = a.scale.max(b.scale);
        Decimal { digits: a.digits_at(scale) % b.digits_at(scale), scale }.finish()
    }

    /// Rounds half away from zero to `scale` fractional digits. A negative scale rounds to the left
    /// of the decimal point.
    pub fn round(&self, scale: i32) -> SqlResult<Numeric> {
        let Some(value) = self.decimal() else { return Ok(self.clone()) };
        let scale = i64::from(scale).clamp(-INTEGER_DIGITS_MAX, SCALE_MAX);
        value.rounded(scale).normalize_scale().finish()
    }

    /// Truncates toward zero to `scale` fractional digits.
    pub fn truncate(&self, scale: i32) -> SqlResult<Numeric> {
        let Some(value) = self.decimal() else { return Ok(self.clone()) };
        let scale = i64::from(scale).clamp(-INTEGER_DIGITS_MAX, SCALE_MAX);
        value.truncated(scale).normalize_scale().finish()
    }

    /// Returns the largest integer less than or equal to the value.
    pub fn floor(&self) -> SqlResult<Numeric> {
        let Some(value) = self.decimal() else { return Ok(self.clone()) };
        let mut truncated = value.truncated(0);
        if value.digits.is_negative() && truncated.digits_at(value.scale) != value.digits {
            truncated.digits -= 1;
        }
        truncated.finish()
    }

    /// Returns the smallest integer greater than or equal to the value.
    pub fn ceil(&self) -> SqlResult<Numeric> {
        Ok(self.negate().floor()?.negate())
    }

    pub fn sqrt(&self) -> SqlResult<Numeric> {
        let Some(value) = self.decimal() else {
            return match self {
                Numeric::NegInfinity => Err(negative_root()),
                other => Ok(other.clone()),
            };
        };
        if value.digits.is_negative() {
            return Err(negative_root());
        }
        let (weight, _) = value.leading_group();
        let root_weight = (weight + 1) * GROUP_DIGITS / 2 - 1;
        let scale = (SIGNIFICANT_DIGITS_MIN - root_weight).max(value.scale);
        root(&value, scale.clamp(0, RESULT_SCALE_MAX))
    }

    /// Returns the square root with the same scale as the input. Errors: 2201F for a negative
    /// input.
    pub fn sqrt_preserving_scale(&self) -> SqlResult<Numeric> {
        match self.decimal() {
            Some(value) if !value.digits.is_negative() => root(&value, value.scale),
            _ => self.sqrt(),
        }
    }

    /// Returns `self ^ exponent`. Errors: 2201F if zero is raised to a negative power or the result
    /// is complex.
    pub fn power(&self, exponent: &Numeric) -> SqlResult<Numeric> {
        let undefined = |message| Err(SqlError::new(SqlState::InvalidArgumentForPower, message));
        if self.is_zero() && !matches!(exponent, Numeric::NaN) && exponent.signum() < 0 {
            return undefined("zero raised to a negative power is undefined");
        }
        let has_fraction = |exp: &Decimal| exp.truncated(0).digits_at(exp.scale) != exp.digits;
        if matches!(self, Numeric::NegInfinity)
            && exponent.decimal().is_some_and(|exp| has_fraction(&exp))
        {
            return undefined(COMPLEX_POWER);
        }
        let (Some(base), Some(exp)) = (self.decimal(), exponent.decimal()) else {
            return Ok(self.power_special(exponent));
        };
        let whole = exp.truncated(0);
        let is_integral = whole.digits_at(exp.scale) == exp.digits;
        match whole.digits.to_i32() {
            Some(exp) if is_integral => {
                let scale = SIGNIFICANT_DIGITS_MIN.max(base.scale).min(RESULT_SCALE_MAX);
                integer_power(&base, exp, scale)?.finish()
            }
            _ if base.digits.is_zero() => {
                Decimal { digits: BigInt::zero(), scale: SIGNIFICANT_DIGITS_MIN }.finish()
            }
            _ => transcendental::general_power(&base, &exp)?.finish(),
        }
    }

    fn power_special(&self, exponent: &Numeric) -> Numeric {
        let one = Numeric::from(1);
        // x^0 and 1^x are 1 even for NaN.
        if exponent.is_zero() || *self == one {
            return one;
        }
        if matches!(self, Numeric::NaN) || matches!(exponent, Numeric::NaN) {
            return Numeric::NaN;
        }
        let diverges = match exponent.is_finite() {
            true => exponent.signum() > 0,
            false => {
                let order = self.abs().cmp(&one);
                if order.is_eq() {
                    return one;
                }
                order.is_gt() == (exponent.signum() > 0)
            }
        };
        if !diverges {
            return Numeric::from(0);
        }
        let odd = exponent.decimal().is_some_and(|e| e.truncated(0).digits.bit(0));
        infinity(if self.signum() < 0 && odd { -1 } else { 1 })
    }

    /// Applies a `numeric(p,s)` type modifier: rounds to scale `s` and checks precision `p`. A
    /// modifier of -1 has no effect. Errors: 22003 if the value does not fit.
    pub fn apply_typmod(self, typmod: i32) -> SqlResult<Numeric> {
        let Some((precision, scale)) = typmod_parts(typmod) else { return Ok(self) };
        if fast_path::fits(&self, precision, scale) || matches!(self, Numeric::NaN) {
            return Ok(self);
        }
        let Some(value) = self.decimal() else {
            return Err(field_overflow(format!(
                "A field with precision {precision}, scale {scale} cannot hold an infinite value."
            )));
        };
        let rounded = value.rounded(i64::from(scale)).normalize_scale();
        let digits_max = i64::from(precision - scale);
        if !rounded.digits.is_zero() && rounded.integer_digits() > digits_max {
            let bound = if digits_max == 0 { "1".to_owned() } else { format!("10^{digits_max}") };
            return Err(field_overflow(format!(
                "A field with precision {precision}, scale {scale} must round to an absolute \
                 value less than {bound}."
            )));
        }
        rounded.finish()
    }

    /// Rounds half away from zero to an `i64`. `type_name` names the target type in error messages.
    pub fn to_i64(&self, type_name: &str) -> SqlResult<i64> {
        let unsupported = |feature| {
            let message = format!("cannot convert {feature} to {type_name}");
            Err(SqlError::new(SqlState::FeatureNotSupported, message))
        };
        let value = match self.decimal() {
            Some(value) => value.rounded(0),
            None if matches!(self, Numeric::NaN) => return unsupported("NaN"),
            None => return unsupported("infinity"),
        };
        value.digits.to_i64().ok_or_else(|| out_of_range(type_name))
    }

    /// Returns the value as an `i128`, or `None` if it is not an integer or does not fit.
    pub fn to_i128(&self) -> Option<i128> {
        let value = self.decimal()?;
        let whole = value.truncated(0);
        (whole.digits_at(value.scale) == value.digits).then(|| whole.digits.to_i128()).flatten()
    }

    /// Converts to the nearest `f64`. Errors: 22003 if the value is out of range.
    pub fn to_f64(&self) -> SqlResult<f64> {
        let value = match self {
            Numeric::NegInfinity => return Ok(f64::NEG_INFINITY),
            Numeric::Infinity => return Ok(f64::INFINITY),
            Numeric::NaN => return Ok(f64::NAN),
            _ => super::float::parse_f64(&self.to_string())?,
        };
        Ok(value)
    }

    /// Converts to the nearest `f32`. Errors: 22003 if the value is out of range.
    pub fn to_f32(&self) -> SqlResult<f32> {
        match self.is_finite() {
            true => super::float::parse_f32(&self.to_string()),
            false => Ok(self.to_f64()? as f32),
        }
    }

    /// Converts a double using 15 significant digits, as PostgreSQL's cast does.
    pub fn from_f64(value: f64) -> Numeric {
        from_float(value, 14)
    }

    /// Converts a float using 6 significant digits, as PostgreSQL's cast does.
    pub fn from_f32(value: f32) -> Numeric {
        from_float(f64::from(value), 5)
    }

    /// Parses digits with an optional decimal point and exponent, or `NaN`, `[+-]Infinity` or
    /// `[+-]inf`. Errors: 22P02 for invalid syntax, 22003 for overflow.
    pub fn parse(text: &str) -> SqlResult<Numeric> {
        let invalid = || {
            let message = format!("invalid input syntax for type numeric: \"{text}\"");
            SqlError::new(SqlState::InvalidTextRepresentation, message)
        };
        let trimmed = text.trim_matches(|c: char| c.is_ascii_whitespace() || c == '\u{b}');
        let (negative, body) = match trimmed.as_bytes().first() {
            Some(b'-') => (true, &trimmed[1..]),
            Some(b'+') => (false, &trimmed[1..]),
            _ => (false, trimmed),
        };
        if body.eq_ignore_ascii_case("infinity") || body.eq_ignore_ascii_case("inf") {
            return Ok(infinity(if negative { -1 } else { 1 }));
        }
        if trimmed.eq_ignore_ascii_case("nan") {
            return Ok(Numeric::NaN);
        }
        let (mantissa, exponent) = match body.find(['e', 'E']) {
            Some(at) => (&body[..at], parse_exponent(&body[at + 1..]).ok_or_else(invalid)?),
            None => (body, 0),
        };
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all_digits = |s: &str| s.bytes().all(|b| b.is_ascii_digit());
        if whole.len() + fraction.len() == 0 || !all_digits(whole) || !all_digits(fraction) {
            return Err(invalid());
        }
        let digits = format!("{whole}{fraction}");
        let digits = digits.trim_start_matches('0');
        let mut scale = fraction.len() as i64 - exponent;
        if digits.is_empty() {
            scale = scale.max(0);
        }
        // Check the limits first, because parsing the digits takes quadratic time.
        if scale.max(0) > SCALE_MAX || digits.len() as i64 - scale > INTEGER_DIGITS_MAX {
            return Err(overflow());
        }
        let mut digits = digits.parse::<BigInt>().unwrap_or_default();
        if negative {
            digits = -digits;
        }
        Decimal { digits, scale }.normalize_scale().finish()
    }
}

/// Parses an exponent, saturating at ±2^40, which is far beyond any valid value.
fn parse_exponent(text: &str) -> Option<i64> {
    let (sign, digits) = match text.as_bytes().first()? {
        b'-' => (-1, &text[1..]),
        b'+' => (1, &text[1..]),
        _ => (1, text),
    };
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    Some(sign * digits.parse::<i64>().map_or(1 << 40, |v| v.min(1 << 40)))
}

fn from_float(value: f64, digits_after_first: usize) -> Numeric {
    if value.is_nan() {
        return Numeric::NaN;
    }
    if value.is_infinite() {
        return infinity(if value > 0.0 { 1 } else { -1 });
    }
    let text = format!("{value:.digits_after_first$e}");
    let (mantissa, exponent) = text.split_once('e').expect("exponent form has an e");
    let mantissa = mantissa.trim_end_matches('0').trim_end_matches('.');
    Numeric::parse(&format!("{mantissa}e{exponent}")).expect("a formatted float is a valid numeric")
}

fn infinity(sign: i64) -> Numeric {
    if sign < 0 { Numeric::NegInfinity } else { Numeric::Infinity }
}

fn negative_root() -> SqlError {
    SqlError::new(SqlState::InvalidArgumentForPower, "cannot take square root of a negative number")
}

/// Returns the error (22003) for a value that is out of range for `type_name`.
pub fn out_of_range(type_name: &str) -> SqlError {
    SqlError::new(SqlState::NumericValueOutOfRange, format!("{type_name} out of range"))
}

fn field_overflow(detail: String) -> SqlError {
    SqlError::new(SqlState::NumericValueOutOfRange, "numeric field overflow").with_detail(detail)
}

/// Decodes a `numeric` type modifier into its precision and scale, or returns `None` if there is no
/// modifier. The scale may be negative.
pub fn typmod_parts(typmod: i32) -> Option<(i32, i32)> {
    if typmod < 4 {
        return None;
    }
    let packed = typmod - 4;
    // The scale is an 11-bit two's complement number.
    let scale = ((packed & 0x7ff) ^ 1024) - 1024;
    Some(((packed >> 16) & 0xffff, scale))
}

/// Returns the square root of a non-negative value, rounded to `scale`.
fn root(value: &Decimal, scale: i64) -> SqlResult<Numeric> {
    // Compute one extra digit for rounding.
    let root = value.truncated(2 * (scale + 1)).digits.sqrt();
    Decimal { digits: (root + 5_i32) / 10_i32, scale }.finish()
}

fn quotient(dividend: &Decimal, divisor: &Decimal, scale: i64) -> Decimal {
    let shift = scale + divisor.scale - dividend.scale;
    let digits = if shift >= 0 {
        divide_rounded(&(&dividend.digits * pow10(shift)), &divisor.digits)
    } else {
        divide_rounded(&dividend.digits, &(&divisor.digits * pow10(-shift)))
    };
    Decimal { digits, scale }
}

/// Returns `base ^ exponent` rounded to `scale`, using guard digits as PostgreSQL's `power_var_int`
/// does.
fn integer_power(base: &Decimal, exponent: i32, scale: i64) -> SqlResult<Decimal> {
    match exponent {
        0 => return Ok(Decimal { digits: pow10(scale), scale }),
        1 => return Ok(base.rounded(scale)),
        -1 => return Ok(quotient(&Decimal { digits: BigInt::from(1), scale: 0 }, base, scale)),
        2 => {
            let square = Decimal { digits: &base.digits * &base.digits, scale: base.scale * 2 };
            return Ok(square.rounded(scale));
        }
        _ if base.digits.is_zero() => return Ok(Decimal { digits: BigInt::zero(), scale }),
        _ => {}
    }
    let magnitude = (base.integer_digits() - 1) as f64 + significand(base).log10();
    let result_magnitude = f64::from(exponent) * magnitude;
    if result_magnitude > INTEGER_DIGITS_MAX as f64 + 1.0 {
        return Err(overflow());
    }
    if result_magnitude + 1.0 < -(scale as f64) {
        return Ok(Decimal { digits: BigInt::zero(), scale });
    }
    let significant =
        1 + scale + result_magnitude as i64 + exponent.unsigned_abs().ilog10() as i64 + 8;
    let power = power_by_squaring(base, exponent.unsigned_abs(), significant.max(9) + 8);
    if exponent < 0 {
        let one = Decimal { digits: BigInt::from(1), scale: 0 };
        return Ok(quotient(&one, &power, scale));
    }
    Ok(if power.scale >= 0 { power.rounded(scale) } else { power.normalize_scale().rounded(scale) })
}

/// Returns the significand of `|value|`, in the range [1, 10).
fn significand(value: &Decimal) -> f64 {
    let count = digit_count(&value.digits);
    let leading = value.digits.abs() / pow10((count - 16).max(0));
    leading.to_f64().expect("sixteen digits fit a double") / 10f64.powi(count.min(16) as i32 - 1)
}

/// Computes `base ^ exponent`, truncating intermediate results to `significant` digits. The scale
/// of the result may be negative.
fn power_by_squaring(base: &Decimal, exponent: u32, significant: i64) -> Decimal {
    let trim = |value: Decimal| {
        let excess = digit_count(&value.digits) - significant;
        if excess <= 0 {
            return value;
        }
        Decimal { digits: value.digits / pow10(excess), scale: value.scale - excess }
    };
    let mut result = Decimal { digits: BigInt::from(1), scale: 0 };
    let mut square = base.clone();
    let mut rest = exponent;
    while rest > 0 {
        if rest & 1 == 1 {
            result = trim(Decimal {
                digits: &result.digits * &square.digits,
                scale: result.scale + square.scale,
            });
        }
        rest >>= 1;
        if rest > 0 {
            square =
                trim(Decimal { digits: &square.digits * &square.digits, scale: square.scale * 2 });
        }
    }
    result
}

impl PartialEq for Numeric {
    fn eq(&self, other: &Numeric) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Numeric {}

impl PartialOrd for Numeric {
    fn partial_cmp(&self, other: &Numeric) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Numeric {
    /// Orders -Infinity, then finite values, then Infinity, then NaN. Values that differ only in
    /// scale are equal.
    fn cmp(&self, other: &Numeric) -> Ordering {
        let rank = |n: &Numeric| match n {
            Numeric::NegInfinity => 0,
            Numeric::Small { .. } | Numeric::Large(_) => 1,
            Numeric::Infinity => 2,
            Numeric::NaN => 3,
        };
        if let Some(order) = fast_path::compare(self, other) {
            return order;
        }
        match (self.to_big_decimal(), other.to_big_decimal()) {
            (Some(a), Some(b)) => a.cmp(&b),
            _ => rank(self).cmp(&rank(other)),
        }
    }
}

impl std::fmt::Display for Numeric {
    /// Formats the value with as many fractional digits as its scale, never using an exponent.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = match self {
            Numeric::NegInfinity => return f.write_str("-Infinity"),
            Numeric::Infinity => return f.write_str("Infinity"),
            Numeric::NaN => return f.write_str("NaN"),
            Numeric::Small { digits, scale } => {
                (*digits < 0, digits.unsigned_abs().to_string(), usize::from(*scale))
            }
            Numeric::Large(v) => {
                let Decimal { digits, scale } = Decimal::from_big_decimal(v);
                let scale = usize::try_from(scale).expect("the scale is not negative");
                (digits.is_negative(), digits.magnitude().to_string(), scale)
            }
        };
        let (is_negative, digits, scale) = value;
        if is_negative {
            f.write_str("-")?;
        }
        if scale == 0 {
            return f.write_str(&digits);
        }
        let padded = format!("{digits:0>width$}", width = scale + 1);
        let (whole, fraction) = padded.split_at(padded.len() - scale);
        write!(f, "{whole}.{fraction}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn n(text: &str) -> Numeric {
        Numeric::parse(text).unwrap()
    }

    /// Checks that arithmetic results have the same values and scales as in PostgreSQL 15.
    #[test]
    fn arithmetic_keeps_postgresql_scales() {
        let cases = [
            ("1.0", "/", "3", "0.33333333333333333333"),
            ("1", "/", "3.0", "0.33333333333333333333"),
            ("10000.0", "/", "3", "3333.3333333333333333"),
            ("0.0001", "/", "3", "0.000033333333333333333333"),
            ("1e10", "/", "3", "3333333333.33333333"),
            ("2.5", "/", "1.25", "2.0000000000000000"),
            ("7", "/", "7", "1.00000000000000000000"),
            ("-7", "/", "2", "-3.5000000000000000"),
            ("1.50", "+", "1", "2.50"),
            ("1.50", "*", "2.0", "3.000"),
            ("1.50", "-", "1.5", "0.00"),
            ("-7.5", "%", "2", "-1.5"),
            ("Infinity", "+", "-Infinity", "NaN"),
            ("Infinity", "*", "0", "NaN"),
            ("Infinity", "*", "-2", "-Infinity"),
            ("5", "/", "Infinity", "0"),
            ("5", "%", "Infinity", "5"),
            ("Infinity", "/", "-2", "-Infinity"),
            ("NaN", "/", "0", "NaN"),
            ("2", "^", "3", "8.0000000000000000"),
            ("2.5", "^", "2", "6.2500000000000000"),
            ("2", "^", "-1", "0.5000000000000000"),
            ("10", "^", "20", "100000000000000000000.0000000000000000"),
            ("1.0001", "^", "1000", "1.1051653926032327"),
            ("0", "^", "0", "1.0000000000000000"),
            ("NaN", "^", "0", "1"),
            ("-Infinity", "^", "3", "-Infinity"),
        ];
        for (left, op, right, expected) in cases {
            let (a, b) = (n(left), n(right));
            let result = match op {
                "+" => a.add(&b),
                "-" => a.subtract(&b),
                "*" => a.multiply(&b),
                "/" => a.divide(&b),
                "%" => a.remainder(&b),
                _ => a.power(&b),
            };
            assert_eq!(result.unwrap().to_string(), expected, "{left} {op} {right}");
        }
        assert_eq!(n("Infinity").divide(&n("0")).unwrap_err().state, SqlState::DivisionByZero);
    }

    #[test]
    fn roots_have_sixteen_digits() {
        let cases = [
            ("2", "1.414213562373095"),
            ("0.0001", "0.01000000000000000"),
            ("10000", "100.0000000000000"),
            ("123456789012", "351364.18288152252"),
            ("2.00000000000000000000000", "1.41421356237309504880169"),
            ("0", "0.000000000000000"),
            ("5e-10", "0.000022360679774997897"),
        ];
        for (input, expected) in cases {
            assert_eq!(n(input).sqrt().unwrap().to_string(), expected, "sqrt({input})");
        }
    }

    #[test]
    fn rounding_is_half_away_from_zero() {
        let cases = [
            ("2.5", 0, "3"),
            ("-2.5", 0, "-3"),
            ("0.05", 1, "0.1"),
            ("0.049", 1, "0.0"),
            ("1250", -2, "1300"),
            ("1.5", 3, "1.500"),
            ("0.4", -3, "0"),
        ];
        for (input, scale, expected) in cases {
            assert_eq!(n(input).round(scale).unwrap().to_string(), expected, "{input}");
        }
        assert_eq!(n("-2.5").floor().unwrap().to_string(), "-3");
        assert_eq!(n("-2.5").ceil().unwrap().to_string(), "-2");
        assert_eq!(n("2.0").floor().unwrap().to_string(), "2");
        assert_eq!(n("-1.29").truncate(1).unwrap().to_string(), "-1.2");
    }

    #[test]
    fn typmod_rounds_and_rejects_overflow() {
        let typmod = |p: i32, s: i32| ((p << 16) | (s & 0x7ff)) + 4;
        assert_eq!(n("99.994").apply_typmod(typmod(4, 2)).unwrap().to_string(), "99.99");
        assert_eq!(n("12345").apply_typmod(typmod(3, -2)).unwrap().to_string(), "12300");
        let error = n("99.995").apply_typmod(typmod(4, 2)).unwrap_err();
        assert_eq!(
            error.fields.detail.as_deref(),
            Some(
                "A field with precision 4, scale 2 must round to an absolute value less than 10^2."
            )
        );
        let error = n("0.9999").apply_typmod(typmod(3, 3)).unwrap_err();
        assert!(error.fields.detail.unwrap().ends_with("less than 1."));
        assert_eq!(n("NaN").apply_typmod(typmod(3, 3)).unwrap(), Numeric::NaN);
        assert!(n("inf").apply_typmod(typmod(3, 3)).is_err());
    }

    #[test]
    fn input_forms() {
        for (input, expected) in [
            (" 1.50 ", "1.50"),
            ("-.5", "-0.5"),
            ("5.", "5"),
            ("1e3", "1000"),
            ("1.5e-3", "0.0015"),
            ("-0", "0"),
            ("-iNf", "-Infinity"),
            ("nan", "NaN"),
            ("000123", "123"),
            ("0e999999", "0"),
            ("0.001e5", "100"),
            (&format!("0.{}1e200001", "0".repeat(200_000)), "1"),
            (&format!("0.{}e131072", "9".repeat(131_072)), &"9".repeat(131_072)),
        ] {
            assert_eq!(n(input).to_string(), expected);
        }
        for input in ["", ".", "1e", "1e+", "--1", "1 2", "0x1", "-nan", "1e1e1"] {
            let error = Numeric::parse(input).unwrap_err();
            assert_eq!(error.state, SqlState::InvalidTextRepresentation, "{input}");
        }
        // The last input must be rejected before its digits are parsed, which would take minutes.
        let long = format!("0.{}e16000000", "9".repeat(16_000_000));
        for input in ["1e1000000", "1e3000000000000000000000", "1e-20000", &long] {
            assert_eq!(Numeric::parse(input).unwrap_err().state, SqlState::NumericValueOutOfRange);
        }
    }

    #[test]
    fn float_casts_use_the_type_precision() {
        assert_eq!(Numeric::from_f64(0.1 + 0.2).to_string(), "0.3");
        assert_eq!(Numeric::from_f64(1e20).to_string(), "100000000000000000000");
        assert_eq!(Numeric::from_f32(0.1).to_string(), "0.1");
        assert_eq!(Numeric::from_f32(16_777_216.0).to_string(), "16777200");
        assert_eq!(n("0.1").to_f64().unwrap(), 0.1);
        assert_eq!(n("2.5").to_i64("integer").unwrap(), 3);
        assert_eq!(n("1e30").to_i64("bigint").unwrap_err().message, "bigint out of range");
    }

    #[test]
    fn order_puts_nan_last() {
        let sorted = ["-Infinity", "-1", "0.00", "0.5", "1e10", "Infinity", "NaN"].map(n);
        assert!(sorted.windows(2).all(|w| w[0] < w[1]));
        assert_eq!(n("1.0").cmp(&n("1.000")), Ordering::Equal);
    }
}
