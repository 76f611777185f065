//! `numeric` functions based on integer arithmetic: `gcd`, `lcm`, `factorial`, the scale functions
//! and `width_bucket`.

use basalt_base::{SqlError, SqlResult, SqlState};
use bigdecimal::num_bigint::BigInt;
use bigdecimal::num_traits::{Signed, Zero};

use super::{Decimal, pow10};
use crate::Numeric;

/// The largest argument whose factorial fits in a `numeric`.
const FACTORIAL_MAX: i64 = 32_177;

impl Numeric {
    /// Returns the number of fractional digits, or `None` for NaN and infinities.
    pub fn scale(&self) -> Option<i64> {
        self.decimal().map(|value| value.scale)
    }

    /// Returns the smallest scale that represents the value exactly, or `None` for NaN and
    /// infinities.
    pub fn min_scale(&self) -> Option<i64> {
        self.decimal().map(|value| trim_trailing_zeros(value).scale)
    }

    /// Removes trailing fractional zeros.
    pub fn trim_scale(&self) -> SqlResult<Numeric> {
        self.decimal().map_or_else(|| Ok(self.clone()), |value| trim_trailing_zeros(value).finish())
    }

    /// Returns the non-negative greatest common divisor, with the larger of the two scales.
    pub fn gcd(&self, other: &Numeric) -> SqlResult<Numeric> {
        let (Some(a), Some(b)) = (self.decimal(), other.decimal()) else { return Ok(Numeric::NaN) };
        common_divisor(&a, &b).finish()
    }

    /// Returns the non-negative least common multiple, with the larger of the two scales.
    pub fn lcm(&self, other: &Numeric) -> SqlResult<Numeric> {
        let (Some(a), Some(b)) = (self.decimal(), other.decimal()) else { return Ok(Numeric::NaN) };
        let scale = a.scale.max(b.scale);
        let divisor = common_divisor(&a, &b).digits;
        if divisor.is_zero() || a.digits.is_zero() || b.digits.is_zero() {
            return Decimal { digits: BigInt::zero(), scale }.finish();
        }
        let digits = (a.digits_at(scale) / divisor * b.digits_at(scale)).abs();
        Decimal { digits, scale }.finish()
    }

    /// Returns `n!`. Errors: 22003 if `n` is negative or the result overflows.
    pub fn factorial(n: i64) -> SqlResult<Numeric> {
        if n < 0 {
            let message = "factorial of a negative number is undefined";
            return Err(SqlError::new(SqlState::NumericValueOutOfRange, message));
        }
        if n > FACTORIAL_MAX {
            return Err(super::overflow());
        }
        Decimal { digits: product(1, n.max(1)), scale: 0 }.finish()
    }

    /// Implements `width_bucket`: divides the range from `low` to `high` into `count` equal buckets
    /// and returns the one-based bucket that contains `self`. Values outside the range give 0 or
    /// `count + 1`. If `low` is greater than `high`, the buckets are numbered in descending order.
    ///
    /// Errors: 2201G if the bounds are equal or infinite, or an argument is NaN.
    pub fn width_bucket(&self, low: &Numeric, high: &Numeric, count: i32) -> SqlResult<i64> {
        if [self, low, high].contains(&&Numeric::NaN) {
            return Err(bucket_error("operand, lower bound, and upper bound cannot be NaN"));
        }
        let (Some(_), Some(_)) = (low.decimal(), high.decimal()) else {
            return Err(bucket_error("lower and upper bounds must be finite"));
        };
        if low == high {
            return Err(bucket_error("lower bound cannot equal upper bound"));
        }
        let (below, above) =
            if low < high { (self < low, self >= high) } else { (self > low, self <= high) };
        if below {
            return Ok(0);
        }
        if above {
            return Ok(i64::from(count) + 1);
        }
        let (offset, width) = (self.subtract(low)?, high.subtract(low)?);
        let scaled = offset.multiply(&Numeric::from(i64::from(count)))?;
        Ok(scaled.divide_integer(&width)?.to_i64("integer")? + 1)
    }
}

/// Returns an `invalid_argument_for_width_bucket_function` error (2201G).
pub fn bucket_error(message: &str) -> SqlError {
    SqlError::new(SqlState::InvalidArgumentForWidthBucket, message)
}

fn trim_trailing_zeros(mut value: Decimal) -> Decimal {
    if value.digits.is_zero() {
        return Decimal { digits: value.digits, scale: 0 };
    }
    // Halve the step size, so that thousands of trailing zeros need only a few divisions.
    let mut step = value.scale;
    while step > 0 {
        let power = pow10(step);
        if value.scale >= step && (&value.digits % &power).is_zero() {
            value = Decimal { digits: value.digits / power, scale: value.scale - step };
        } else {
            step /= 2;
        }
    }
    value
}

fn common_divisor(a: &Decimal, b: &Decimal) -> Decimal {
    let scale = a.scale.max(b.scale);
    let (mut a, mut b) = (a.digits_at(scale).abs(), b.digits_at(scale).abs());
    while !b.is_zero() {
        let rest = &a % &b;
        (a, b) = (b, rest);
    }
    Decimal { digits: a, scale }
}

/// Returns the product of `first..=last`. Splits the range in half, because multiplying operands of
/// similar size is faster.
fn product(first: i64, last: i64) -> BigInt {
    if last - first < 8 {
        return (first..=last).map(BigInt::from).product();
    }
    let middle = first + (last - first) / 2;
    product(first, middle) * product(middle + 1, last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bigdecimal::num_traits::ToPrimitive;

    fn n(text: &str) -> Numeric {
        Numeric::parse(text).unwrap()
    }

    /// Checks that `gcd` and `lcm` return the same results as in PostgreSQL 15.
    #[test]
    fn divisors_and_multiples() {
        for (a, b, gcd, lcm) in [
            ("1.5", "2.25", "0.75", "4.50"),
            ("-4", "6", "2", "12"),
            ("0", "5", "5", "0"),
            ("-3.0", "0", "3.0", "0.0"),
            ("NaN", "3", "NaN", "NaN"),
        ] {
            assert_eq!(n(a).gcd(&n(b)).unwrap().to_string(), gcd, "gcd({a}, {b})");
            assert_eq!(n(a).lcm(&n(b)).unwrap().to_string(), lcm, "lcm({a}, {b})");
        }
    }

    #[test]
    fn scales_factorials_and_buckets() {
        assert_eq!(n("8.4100").min_scale(), Some(2));
        assert_eq!(n("100.00").trim_scale().unwrap().to_string(), "100");
        assert_eq!(n("NaN").scale(), None);
        assert_eq!(Numeric::factorial(20).unwrap().to_string(), "2432902008176640000");
        assert_eq!(Numeric::factorial(0).unwrap().to_string(), "1");
        assert_eq!(
            Numeric::factorial(40_000).unwrap_err().message,
            "value overflows numeric format"
        );
        assert_eq!(n("5.35").width_bucket(&n("0.024"), &n("10.06"), 5).unwrap(), 3);
        assert_eq!(n("5.35").width_bucket(&n("10.06"), &n("0.024"), 5).unwrap(), 3);
        assert_eq!(n("100").width_bucket(&n("1"), &n("10"), 3).unwrap(), 4);
        assert_eq!(
            n("1").width_bucket(&n("2"), &n("2"), 3).unwrap_err().message,
            "lower bound cannot equal upper bound"
        );
    }

    #[test]
    fn many_trailing_zeros_are_trimmed() {
        let value = Decimal { digits: BigInt::from(12).pow(1) * pow10(9_001), scale: 9_000 };
        let cut = trim_trailing_zeros(value);
        assert_eq!((cut.digits.to_i64(), cut.scale), (Some(120), 0));
    }
}
