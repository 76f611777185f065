//! The fast path for `numeric` values whose unscaled digits fit in 64 bits, which is the common
//! case.
//!
//! The functions return `None` if an operand is not [`Numeric::Small`] or an intermediate result
//! overflows 128 bits. The caller then falls back to arbitrary precision.

use std::cmp::Ordering;

use super::{Numeric, SCALE_MAX};

/// Converts the unscaled value `digits` from `scale` fractional digits to `larger` fractional
/// digits. Returns `None` if the result overflows.
fn at_scale(digits: i64, scale: u16, larger: u16) -> Option<i128> {
    10i128.checked_pow(u32::from(larger - scale))?.checked_mul(digits.into())
}

/// Rescales both operands to the larger of their scales, and returns their unscaled values and that
/// scale. Returns `None` if an operand is not `Numeric::Small` or rescaling overflows.
fn aligned(a: &Numeric, b: &Numeric) -> Option<(i128, i128, u16)> {
    match (a, b) {
        (Numeric::Small { digits: a, scale }, Numeric::Small { digits: b, scale: other }) => {
            if scale == other {
                return Some(((*a).into(), (*b).into(), *scale));
            }
            let larger = *scale.max(other);
            Some((at_scale(*a, *scale, larger)?, at_scale(*b, *other, larger)?, larger))
        }
        _ => None,
    }
}

pub fn add(a: &Numeric, b: &Numeric) -> Option<Numeric> {
    let (a, b, scale) = aligned(a, b)?;
    Some(Numeric::from_digits(a.checked_add(b)?, scale))
}

pub fn multiply(a: &Numeric, b: &Numeric) -> Option<Numeric> {
    match (a, b) {
        (Numeric::Small { digits: a, scale }, Numeric::Small { digits: b, scale: other })
            if i64::from(*scale) + i64::from(*other) <= SCALE_MAX =>
        {
            Some(Numeric::from_digits(i128::from(*a) * i128::from(*b), scale + other))
        }
        _ => None,
    }
}

pub fn compare(a: &Numeric, b: &Numeric) -> Option<Ordering> {
    let (a, b, _) = aligned(a, b)?;
    Some(a.cmp(&b))
}

/// Returns true if `value` satisfies `numeric(precision, scale)` without rounding. False means that
/// the slow path must decide.
pub fn fits(value: &Numeric, precision: i32, scale: i32) -> bool {
    match value {
        Numeric::Small { digits, scale: value_scale } => {
            i32::from(*value_scale) == scale
                && 10u64
                    .checked_pow(precision.unsigned_abs())
                    .is_none_or(|bound| digits.unsigned_abs() < bound)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bigdecimal::BigDecimal;
    use proptest::prelude::*;

    fn large(digits: i64, scale: u16) -> Numeric {
        Numeric::Large(Box::new(BigDecimal::new(digits.into(), scale.into())))
    }

    proptest! {
        /// The fast path gives the same results as arbitrary-precision arithmetic.
        #[test]
        fn fast_path_matches_arbitrary_precision(a: i64, b: i64, short in -1000i64..1000, scales in prop::array::uniform2(0u16..45)) {
            for b in [b, short, a] {
                let small = [Numeric::from_parts(a, scales[0]), Numeric::from_parts(b, scales[1])];
                let general = [large(a, scales[0]), large(b, scales[1])];
                let to_text = |value: Option<Numeric>| value.map(|value| value.to_string());
                if let Some(sum) = to_text(add(&small[0], &small[1])) {
                    prop_assert_eq!(sum, general[0].add(&general[1]).unwrap().to_string());
                }
                prop_assert_eq!(to_text(multiply(&small[0], &small[1])), to_text(general[0].multiply(&general[1]).ok()));
                prop_assert_eq!(small[0].cmp(&small[1]), general[0].cmp(&general[1]));
            }
        }
    }
}
