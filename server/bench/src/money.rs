//! Amounts of money as `numeric` parameters and results. A decimal library would take longer to
//! build than the rest of this crate.

use std::error::Error;
use std::fmt::{self, Write};

use basalt_client::types::{Format, FromSql, IsNull, ToSql, Type, accepts, to_sql_checked};
use bytes::BytesMut;

type ConversionResult<T> = Result<T, Box<dyn Error + Sync + Send>>;

/// A non-negative amount in cents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Money(pub i64);

impl fmt::Display for Money {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:02}", self.0 / 100, self.0 % 100)
    }
}

impl ToSql for Money {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> ConversionResult<IsNull> {
        write!(out, "{self}")?;
        Ok(IsNull::No)
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    accepts!(NUMERIC);
    to_sql_checked!();
}

impl FromSql<'_> for Money {
    /// Decodes 16-bit words: the digit count, the first digit's power of 10,000, the sign, the
    /// scale, and then base-10,000 digits.
    fn from_sql(_: &Type, raw: &[u8]) -> ConversionResult<Money> {
        let words: Vec<i16> =
            raw.as_chunks().0.iter().map(|word| i16::from_be_bytes(*word)).collect();
        let [_, weight @ ..=2, 0, _, digits @ ..] = &words[..] else {
            return Err("not an amount of money".into());
        };
        let digit = |power: i16| usize::try_from(weight - power).ok().and_then(|at| digits.get(at));
        let digits = (-1..=*weight).rev().map(|power| i64::from(*digit(power).unwrap_or(&0)));
        Ok(Money(digits.fold(0, |value, digit| value * 10_000 + digit) / 100))
    }

    accepts!(NUMERIC);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numerics_are_decoded_to_cents() {
        let decode = |words: &[i16]| {
            let raw: Vec<u8> = words.iter().flat_map(|word| word.to_be_bytes()).collect();
            Money::from_sql(&Type::NUMERIC, &raw).map(|money| money.to_string()).ok()
        };
        assert_eq!(decode(&[3, 1, 0, 2, 1, 2345, 6700]).unwrap(), "12345.67");
        assert_eq!(decode(&[1, 1, 0, 2, 3]).unwrap(), "30000.00");
        assert_eq!(decode(&[1, -1, 0, 2, 500]).unwrap(), "0.05");
        assert_eq!(decode(&[0, 0, 0, 2]).unwrap(), "0.00");
        assert_eq!(decode(&[1, 0, 0x4000, 2, 1]), None);
    }
}
