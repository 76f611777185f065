//! Type modifiers, such as the `(3)` in `varchar(3)`: their integer encoding and their effect on
//! values.
//!
//! | type | modifier |
//! |---|---|
//! | `varchar(n)`, `char(n)` | n + 4, with n in characters |
//! | `bit(n)`, `varbit(n)`, and the types of extensions, such as `vector(n)` | n |
//! | `numeric(p,s)` | (p << 16 \| s & 0x7ff) + 4 |
//! | `timestamp(p)`, `timestamptz(p)`, `time(p)`, `timetz(p)` | p |
//! | `interval` with fields or a precision | see [`interval_fields`] |
//!
//! -1 means no modifier. The modifier of an array type applies to its elements.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};

use super::datetime::{self, interval_fields};
use super::{Datum, SqlType, bit_string, numeric};

/// Coerces `value` of type `ty` to the type modifier `typmod`, such as the length in `varchar(3)`,
/// by rounding, padding or truncating it. An `explicit` cast truncates strings silently. Otherwise
/// only trailing spaces may be removed, and a longer string fails with 22001.
pub fn apply(ty: SqlType, typmod: i32, value: Datum, explicit: bool) -> SqlResult<Datum> {
    let ty = ty.uncollated();
    match value {
        Datum::Bytea(bits) if typmod > 0 && matches!(ty, SqlType::Bit | SqlType::Varbit) => {
            bit_string::fit(ty, typmod as usize, &bits, explicit)
        }
        Datum::Bytea(bytes) if typmod >= 0 => {
            if let Some(modifier) = ty.provided().and_then(|def| def.modifier) {
                (modifier.enforce)(ty, typmod, &bytes)?;
            }
            Ok(Datum::Bytea(bytes))
        }
        Datum::Text(text) if ty == SqlType::Varchar || ty == SqlType::Bpchar => {
            fit_text(ty, typmod, text, explicit).map(Datum::Text)
        }
        Datum::Numeric(n) if typmod >= 4 => n.apply_typmod(typmod).map(Datum::Numeric),
        Datum::Timestamp(micros) if typmod >= 0 => {
            datetime::round_timestamp(micros, typmod).map(Datum::Timestamp)
        }
        Datum::Time(micros) if typmod >= 0 => {
            Ok(Datum::Time(datetime::round_half_away(micros, typmod)))
        }
        Datum::TimeTz(mut time) if typmod >= 0 => {
            time.micros = datetime::round_half_away(time.micros, typmod);
            Ok(Datum::TimeTz(time))
        }
        Datum::Interval(interval) if typmod >= 0 => {
            Ok(Datum::Interval(interval_fields::apply_typmod(interval, typmod)))
        }
        Datum::Array(elements) if typmod >= 0 => {
            let element = ty.element().unwrap_or(ty);
            let fitted = elements.map(|value| apply(element, typmod, value.clone(), explicit));
            Ok(Datum::Array(fitted?))
        }
        other => Ok(other),
    }
}

/// Returns whether every value of type `ty` with the modifier `old` is certain to remain the same
/// when the modifier `new` is [applied](apply) to it.
pub fn keeps_values(ty: SqlType, old: i32, new: i32) -> bool {
    let ty = ty.uncollated();
    let digits = |typmod: i32| if typmod < 0 { interval_fields::FRACTION_DIGITS } else { typmod };
    match ty {
        _ if old == new => true,
        SqlType::Varchar | SqlType::Varbit => new < 0 || (0..new).contains(&old),
        SqlType::Bpchar => new < 0,
        SqlType::Numeric => match (numeric::typmod_parts(old), numeric::typmod_parts(new)) {
            (Some((old_digits, old_scale)), Some((new_digits, new_scale))) => {
                old_scale == new_scale && old_digits <= new_digits
            }
            (_, new) => new.is_none(),
        },
        SqlType::Timestamp | SqlType::TimestampTz | SqlType::Time | SqlType::TimeTz => {
            digits(old) <= digits(new)
        }
        SqlType::Interval => interval_fields::keeps_values(old, new),
        _ => ty.element().is_some_and(|element| keeps_values(element, old, new)),
    }
}

fn fit_text(ty: SqlType, typmod: i32, text: Arc<str>, explicit: bool) -> SqlResult<Arc<str>> {
    let Some(length) = usize::try_from(typmod - 4).ok() else { return Ok(text) };
    if ty == SqlType::Varchar && text.len() <= length {
        return Ok(text);
    }
    let mut ends = text.char_indices().skip(length);
    let Some((end, _)) = ends.next() else {
        let missing = length - text.chars().count();
        if ty == SqlType::Varchar || missing == 0 {
            return Ok(text);
        }
        let mut padded = vec![b' '; text.len() + missing];
        padded[..text.len()].copy_from_slice(text.as_bytes());
        return Ok(str::from_utf8(&padded).expect("spaces follow a string").into());
    };
    let (prefix, excess) = text.split_at(end);
    if !explicit && excess.bytes().any(|b| b != b' ') {
        return Err(SqlError::new(
            SqlState::StringDataRightTruncation,
            format!("value too long for type {}({length})", ty.sql_name()),
        ));
    }
    Ok(prefix.into())
}

/// Returns the text that follows the name of an extension's type with this modifier, such as `(3)`.
pub fn provided_suffix(typmod: i32) -> String {
    if typmod < 0 { String::new() } else { format!("({typmod})") }
}

/// Formats a type and its modifier like PostgreSQL's `format_type`, for example
/// `character varying(3)`.
pub fn format_type(ty: SqlType, typmod: i32) -> String {
    let (ty, name) = (ty.uncollated(), ty.sql_name());
    if let Some(element) = ty.element().filter(|_| typmod >= 0) {
        return format!("{}[]", format_type(element, typmod));
    }
    if typmod < 0 {
        // Plain `character` and `bit` would mean `character(1)` and `bit(1)`.
        return match ty {
            SqlType::Bpchar => "bpchar",
            SqlType::BpcharArray => "bpchar[]",
            SqlType::Bit => "\"bit\"",
            SqlType::BitArray => "\"bit\"[]",
            _ => &name,
        }
        .to_owned();
    }
    match ty {
        SqlType::Varchar | SqlType::Bpchar => format!("{name}({})", typmod - 4),
        SqlType::Bit | SqlType::Varbit => format!("{name}({typmod})"),
        _ if ty.provided().is_some() => format!("{name}{}", provided_suffix(typmod)),
        SqlType::Numeric => match numeric::typmod_parts(typmod) {
            Some((precision, scale)) => format!("numeric({precision},{scale})"),
            None => name.into_owned(),
        },
        SqlType::Timestamp => format!("timestamp({typmod}) without time zone"),
        SqlType::TimestampTz => format!("timestamp({typmod}) with time zone"),
        SqlType::Time => format!("time({typmod}) without time zone"),
        SqlType::TimeTz => format!("time({typmod}) with time zone"),
        SqlType::Interval => format!("interval{}", interval_fields::suffix(typmod)),
        _ => name.into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fitted(ty: SqlType, length: i32, text: &str, explicit: bool) -> SqlResult<String> {
        match apply(ty, length + 4, Datum::text(text), explicit)? {
            Datum::Text(t) => Ok(t.to_string()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn padding_cannot_grow_an_array_beyond_the_size_limit() {
        let padded = |count: usize| {
            let array = Datum::Array(vec![Datum::text("x"); count].into());
            apply(SqlType::BpcharArray, 6_000_000, array, true).map(drop)
        };
        assert!(padded(2).is_ok());
        assert_eq!(padded(3).unwrap_err().state.code(), "54000");
    }

    #[test]
    fn strings_are_truncated_padded_or_rejected() {
        assert_eq!(fitted(SqlType::Varchar, 3, "abc   ", false).unwrap(), "abc");
        assert_eq!(fitted(SqlType::Varchar, 3, "abcdef", true).unwrap(), "abc");
        assert_eq!(fitted(SqlType::Varchar, 3, "äöü", false).unwrap(), "äöü");
        assert_eq!(fitted(SqlType::Bpchar, 4, "äö", false).unwrap(), "äö  ");
        let error = fitted(SqlType::Varchar, 3, "abcd", false).unwrap_err();
        assert_eq!(error.message, "value too long for type character varying(3)");
        assert_eq!(error.state.code(), "22001");
        let error = fitted(SqlType::Bpchar, 3, "abcd", false).unwrap_err();
        assert_eq!(error.message, "value too long for type character(3)");
    }

    #[test]
    fn types_are_named_with_their_modifiers() {
        assert_eq!(format_type(SqlType::Varchar, 7), "character varying(3)");
        assert_eq!(format_type(SqlType::Bpchar, 5), "character(1)");
        assert_eq!(format_type(SqlType::Bpchar, -1), "bpchar");
        assert_eq!(format_type(SqlType::BpcharArray, -1), "bpchar[]");
        assert_eq!(format_type(SqlType::Numeric, ((4 << 16) | 2) + 4), "numeric(4,2)");
        assert_eq!(format_type(SqlType::TimestampTz, 3), "timestamp(3) with time zone");
        assert_eq!(format_type(SqlType::Int4, -1), "integer");
    }
}
