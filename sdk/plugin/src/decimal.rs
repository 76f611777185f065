//! The Rust type of `numeric` values.

use std::cmp::{Ordering, Reverse};
use std::fmt;
use std::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::Error;

/// A `numeric` value in decimal notation, without an exponent. It has no arithmetic: compute in
/// SQL, or parse the text with a library.
///
/// Values compare as in SQL, so `1.50` equals `1.5`, and `NaN` is the greatest.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Decimal(pub String);

/// The number of integer digits, those digits and the fractional digits, all without outer zeros.
type Magnitude<'a> = (usize, &'a str, &'a str);

/// A form of a [`Decimal`] whose derived order is that of the values.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
enum SortKey<'a> {
    NegativeInfinity,
    Negative(Reverse<Magnitude<'a>>),
    Nonnegative(Magnitude<'a>),
    Infinity,
    /// `NaN`, or any other text that is not a number.
    Other(&'a str),
}

impl Decimal {
    fn sort_key(&self) -> SortKey<'_> {
        let text = self.0.as_str();
        let is_negative = text.starts_with('-');
        let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (integer, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        if digits == "Infinity" {
            return if is_negative { SortKey::NegativeInfinity } else { SortKey::Infinity };
        }
        if !integer.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
            return SortKey::Other(text);
        }
        let (integer, fraction) = (integer.trim_start_matches('0'), fraction.trim_end_matches('0'));
        let magnitude = (integer.len(), integer, fraction);
        if is_negative && magnitude != (0, "", "") {
            SortKey::Negative(Reverse(magnitude))
        } else {
            SortKey::Nonnegative(magnitude)
        }
    }
}

impl PartialEq for Decimal {
    fn eq(&self, other: &Decimal) -> bool {
        self.sort_key() == other.sort_key()
    }
}

impl Eq for Decimal {}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Decimal) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Decimal) -> Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

impl Hash for Decimal {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.sort_key().hash(state);
    }
}

impl TryFrom<f64> for Decimal {
    type Error = Error;

    /// Returns the shortest decimal that converts back to `value`, or `22003` if that is not
    /// finite.
    fn try_from(value: f64) -> Result<Decimal, Error> {
        if !value.is_finite() {
            return Err(Error::with_sqlstate("22003", format!("{value} is not a finite number")));
        }
        Ok(Decimal(value.to_string()))
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn decimals(texts: &str) -> Vec<Decimal> {
        texts.split(' ').map(|text| Decimal(text.to_owned())).collect()
    }

    #[test]
    fn values_compare_and_hash_as_numbers() {
        let ascending = decimals("-Infinity -10 -9.5 -0.05 0 0.05 0.5 2 10.01 Infinity NaN");
        assert!(ascending.windows(2).all(|pair| pair[0] < pair[1]));
        let distinct: HashSet<Decimal> = decimals("1.5 1.50 01.5 0 -0.00").into_iter().collect();
        assert_eq!(distinct.len(), 2);
    }

    #[test]
    fn only_finite_floats_convert() {
        assert_eq!(Decimal::try_from(-1e-7).unwrap().0, "-0.0000001");
        assert_eq!(Decimal::try_from(f64::NAN).unwrap_err().sqlstate(), "22003");
    }
}
