//! The memcomparable encoding of `jsonb`, following PostgreSQL's sort order.
//!
//! | value | bytes |
//! |---|---|
//! | top-level `[]` | `00`, because PostgreSQL sorts it first for historical reasons |
//! | null | `01` |
//! | string | `02`, then the text encoding |
//! | number | `03`, then the numeric encoding |
//! | false, true | `04 00`, `04 01` |
//! | array | `05`, the 4-byte element count, then the elements |
//! | object | `06`, the 4-byte member count, then each key and value |
//!
//! Because the count comes first, a longer array sorts after a shorter one regardless of its
//! elements. Under a collation, each string and key follows its sort key.

use basalt_base::{SqlError, SqlResult};
use basalt_fiber::garbage::List;

use super::{KeyReader, corrupt, decode_numeric, encode_bytes, encode_numeric};
use crate::collation::CollatedType;
use crate::json::{self, Json};
use crate::{Datum, Numeric, binary_format};

const EMPTY_ARRAY: u8 = 0;
const NULL: u8 = 1;
const STRING: u8 = 2;
const NUMBER: u8 = 3;
const BOOL: u8 = 4;
const ARRAY: u8 = 5;
const OBJECT: u8 = 6;

/// Appends an encoding of the `jsonb` value `text` whose byte order matches the sort order of
/// `jsonb`.
pub(crate) fn encode(
    text: &str,
    collated: Option<CollatedType>,
    out: &mut Vec<u8>,
) -> SqlResult<()> {
    match json::parse_canonical(text)? {
        Json::Array(elements) if elements.is_empty() => {
            out.push(EMPTY_ARRAY);
            Ok(())
        }
        value => encode_value(&value, collated, out),
    }
}

fn encode_string(text: &str, collated: Option<CollatedType>, out: &mut Vec<u8>) {
    if let Some(ty) = collated {
        super::encode_sort_key(ty, text, out);
    }
    encode_bytes(text.as_bytes(), out);
}

fn encode_value(value: &Json, collated: Option<CollatedType>, out: &mut Vec<u8>) -> SqlResult<()> {
    match value {
        Json::Null => out.push(NULL),
        Json::Bool(value) => out.extend([BOOL, u8::from(*value)]),
        Json::Number(digits) => {
            out.push(NUMBER);
            encode_numeric(&Numeric::parse(digits)?, out);
        }
        Json::String(text) => {
            out.push(STRING);
            encode_string(text, collated, out);
        }
        Json::Array(elements) => {
            out.push(ARRAY);
            out.extend(count(elements.len())?);
            for element in elements {
                encode_value(element, collated, out)?;
            }
        }
        Json::Object(fields) => {
            out.push(OBJECT);
            out.extend(count(fields.len())?);
            for (key, value) in fields {
                encode_string(key, collated, out);
                encode_value(value, collated, out)?;
            }
        }
    }
    Ok(())
}

fn count(parts: usize) -> SqlResult<[u8; 4]> {
    match u32::try_from(parts) {
        Ok(parts) => Ok(parts.to_be_bytes()),
        Err(_) => Err(SqlError::internal("JSON value has too many elements")),
    }
}

pub(super) fn decode(input: &mut KeyReader, is_collated: bool) -> SqlResult<Datum> {
    let value = match input.byte()? {
        EMPTY_ARRAY => Json::Array(List::default()),
        tag => decode_value(tag, 0, input, is_collated)?,
    };
    Ok(Datum::text(value.to_string()))
}

fn decode_value(
    tag: u8,
    depth: usize,
    input: &mut KeyReader,
    is_collated: bool,
) -> SqlResult<Json> {
    if depth > json::JSON_DEPTH_MAX {
        return Err(corrupt("JSON value in key is nested too deeply"));
    }
    let text = |input: &mut KeyReader| {
        if is_collated {
            input.skip_bytes()?;
        }
        let bytes = input.bytes()?;
        binary_format::decode_text(&bytes).map(str::to_owned)
    };
    Ok(match tag {
        NULL => Json::Null,
        BOOL => Json::Bool(input.byte()? != 0),
        NUMBER => match decode_numeric(input)? {
            number if number.is_finite() => Json::Number(number.to_string()),
            _ => return Err(corrupt("JSON number in key is not finite")),
        },
        STRING => Json::String(text(input)?),
        ARRAY => {
            let mut elements = List::default();
            for _ in 0..u32::from_be_bytes(input.take()?) {
                let tag = input.byte()?;
                elements.push(decode_value(tag, depth + 1, input, is_collated)?);
            }
            Json::Array(elements)
        }
        OBJECT => {
            let mut fields = List::default();
            for _ in 0..u32::from_be_bytes(input.take()?) {
                let key = text(input)?;
                let tag = input.byte()?;
                fields.push((key, decode_value(tag, depth + 1, input, is_collated)?));
            }
            Json::Object(fields)
        }
        _ => return Err(corrupt("invalid JSON type tag in key")),
    })
}

#[cfg(test)]
mod tests {
    use super::super::{KeyOrder, decode as decode_column, encode as encode_column};
    use crate::{Datum, SqlType};

    /// Checks that encoded `jsonb` values sort bytewise in the order in which PostgreSQL 15 sorts
    /// the values.
    #[test]
    fn encoding_follows_postgres_order() {
        let values = [
            "[]",
            "null",
            r#""""#,
            r#""a""#,
            r#""b""#,
            "-1",
            "0",
            "1.5",
            "10",
            "false",
            "true",
            "[null]",
            "[[]]",
            "[{}]",
            "[1, 2]",
            "{}",
            r#"{"a": 1}"#,
            r#"{"a": 2}"#,
            r#"{"aa": 1}"#,
            r#"{"b": 1}"#,
            r#"{"a": 1, "b": 1}"#,
        ];
        let key = |text: &str| {
            let mut key = Vec::new();
            encode_column(SqlType::Jsonb, &Datum::text(text), KeyOrder::DESCENDING, &mut key)
                .unwrap();
            key
        };
        for pair in values.windows(2) {
            assert!(key(pair[0]) > key(pair[1]), "{} is below {}", pair[0], pair[1]);
        }
        for text in values {
            let decoded =
                decode_column(SqlType::Jsonb, KeyOrder::DESCENDING, &mut key(text).as_slice());
            assert_eq!(decoded.unwrap(), Datum::text(text));
        }
        assert_eq!(key("[1.0]"), key("[1.00]"));
    }
}
