//! Interval type modifiers: the field restriction and precision in `INTERVAL DAY TO SECOND(3)`.
//!
//! The type modifier is `fields << 16 | precision`, where `fields` has one bit per field. A
//! `fields` value of 7FFF means all fields, and a precision of FFFF means unspecified. The modifier
//! is -1 if neither is restricted.

use super::interval::Interval;
use super::keywords::Unit;
use super::{HOUR_MICROS, MINUTE_MICROS, round_half_away};

/// The set of fields to which an interval type is restricted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntervalFields(u16);

const MONTH: u16 = 1 << 1;
const YEAR: u16 = 1 << 2;
const DAY: u16 = 1 << 3;
const HOUR: u16 = 1 << 10;
const MINUTE: u16 = 1 << 11;
const SECOND: u16 = 1 << 12;
const NO_PRECISION: i32 = 0xFFFF;
/// The number of fractional second digits that a time or interval has without a type modifier.
pub const FRACTION_DIGITS: i32 = 6;

/// The field restrictions that SQL allows, with their spelling in a type name.
const NAMES: &[(u16, &str)] = &[
    (YEAR, "year"),
    (MONTH, "month"),
    (DAY, "day"),
    (HOUR, "hour"),
    (MINUTE, "minute"),
    (SECOND, "second"),
    (YEAR | MONTH, "year to month"),
    (DAY | HOUR, "day to hour"),
    (DAY | HOUR | MINUTE, "day to minute"),
    (DAY | HOUR | MINUTE | SECOND, "day to second"),
    (HOUR | MINUTE, "hour to minute"),
    (HOUR | MINUTE | SECOND, "hour to second"),
    (MINUTE | SECOND, "minute to second"),
];

impl IntervalFields {
    pub const ALL: IntervalFields = IntervalFields(0x7FFF);
    pub(super) const MINUTE_TO_SECOND: IntervalFields = IntervalFields(MINUTE | SECOND);

    /// Looks up a lowercase field restriction such as `day to second`.
    pub fn from_name(name: &str) -> Option<IntervalFields> {
        NAMES.iter().find(|(_, known)| *known == name).map(|(bits, _)| IntervalFields(*bits))
    }

    pub fn from_typmod(typmod: i32) -> IntervalFields {
        if typmod < 0 {
            IntervalFields::ALL
        } else {
            IntervalFields((typmod >> 16) as u16 & 0x7FFF)
        }
    }

    /// Encodes the fields and `precision` as a type modifier. Returns -1 if neither is restricted.
    pub fn typmod(self, precision: Option<i32>) -> i32 {
        if self == IntervalFields::ALL && precision.is_none() {
            return -1;
        }
        i32::from(self.0) << 16 | precision.unwrap_or(NO_PRECISION)
    }

    /// Returns the least significant field, which is the unit of a number without a unit in
    /// interval input.
    pub(super) fn last_unit(self) -> Unit {
        match self.0 {
            YEAR => Unit::Year,
            bits if bits & SECOND != 0 => Unit::Second,
            bits if bits & MINUTE != 0 => Unit::Minute,
            bits if bits & HOUR != 0 => Unit::Hour,
            bits if bits & DAY != 0 => Unit::Day,
            _ => Unit::Month,
        }
    }
}

/// Returns the number of fractional second digits that the interval type modifier `typmod`
/// specifies, or `None` if it specifies none.
fn precision(typmod: i32) -> Option<i32> {
    Some(typmod & 0xFFFF).filter(|precision| typmod >= 0 && *precision != NO_PRECISION)
}

/// Formats a type modifier as the suffix of the type name `interval`, such as ` day to second(3)`.
pub fn suffix(typmod: i32) -> String {
    let fields = IntervalFields::from_typmod(typmod);
    let name = NAMES.iter().find(|(bits, _)| *bits == fields.0);
    let name = name.map_or(String::new(), |(_, name)| format!(" {name}"));
    precision(typmod).map_or(name.clone(), |digits| format!("{name}({digits})"))
}

/// Returns whether the type modifier `new` keeps all fields and digits that `old` does.
pub fn keeps_values(old: i32, new: i32) -> bool {
    let resolution = |typmod: i32| match IntervalFields::from_typmod(typmod).last_unit() {
        Unit::Year => -5,
        Unit::Month => -4,
        Unit::Day => -3,
        Unit::Hour => -2,
        Unit::Minute => -1,
        _ => precision(typmod).unwrap_or(FRACTION_DIGITS),
    };
    resolution(old) <= resolution(new)
}

/// Applies a type modifier: discards fields below the least significant allowed field and rounds
/// the seconds to the precision.
pub fn apply_typmod(interval: Interval, typmod: i32) -> Interval {
    let Interval { mut months, mut days, mut micros } = interval;
    match IntervalFields::from_typmod(typmod).last_unit() {
        Unit::Year => (months, days, micros) = (months / 12 * 12, 0, 0),
        Unit::Month => (days, micros) = (0, 0),
        Unit::Day => micros = 0,
        Unit::Hour => micros = micros / HOUR_MICROS * HOUR_MICROS,
        Unit::Minute => micros = micros / MINUTE_MICROS * MINUTE_MICROS,
        _ => {}
    }
    if let Some(digits) = precision(typmod) {
        micros = round_half_away(micros, digits);
    }
    Interval::new(months, days, micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that interval field restrictions and precisions encode to PostgreSQL 15's `atttypmod`
    /// values.
    #[test]
    fn type_modifiers() {
        for (name, precision, typmod, shown) in [
            ("day to second", Some(3), 470_286_339, " day to second(3)"),
            ("year to month", None, 458_751, " year to month"),
        ] {
            let fields = IntervalFields::from_name(name).unwrap();
            assert_eq!((fields.typmod(precision), &*suffix(typmod)), (typmod, shown));
            assert_eq!(IntervalFields::from_typmod(typmod), fields);
        }
        assert_eq!(IntervalFields::ALL.typmod(None), -1);
        assert_eq!(suffix(IntervalFields::ALL.typmod(Some(2))), "(2)");
    }
}
