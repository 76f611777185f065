//! Conversions between the values and errors of the database and those of the plugin interface.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plugin_abi::protocol::{Failure, Value, ValueKind};
use basalt_types::typmod::format_type;
use basalt_types::{Datum, SqlType, text_format};
use uuid::Uuid;

/// The microseconds from 1970-01-01, the epoch of plugins, to 2000-01-01, that of the database.
pub const EPOCH_OFFSET_US: i64 = 946_684_800_000_000;

/// Returns the variant that represents values of `ty`.
pub fn kind_of(ty: SqlType) -> ValueKind {
    match ty {
        SqlType::Bool => ValueKind::Bool,
        SqlType::Int2 | SqlType::Int4 | SqlType::Int8 => ValueKind::Int,
        SqlType::Float4 | SqlType::Float8 => ValueKind::Float,
        SqlType::Numeric => ValueKind::Numeric,
        SqlType::Bytea => ValueKind::Bytes,
        SqlType::Timestamp | SqlType::TimestampTz => ValueKind::Timestamp,
        SqlType::Uuid => ValueKind::Uuid,
        _ if ty.element().is_some() => ValueKind::Array,
        _ => ValueKind::Text,
    }
}

/// Returns whether a Rust type of `kind` can hold the values of `ty`.
pub fn is_compatible(kind: ValueKind, ty: SqlType) -> bool {
    let holds_numeric = matches!(kind, ValueKind::Text | ValueKind::Float);
    kind == ValueKind::Any || kind == kind_of(ty) || holds_numeric && ty == SqlType::Numeric
}

/// Returns the SQL type of `value`, or `Unknown` if its context should decide.
pub fn natural_type(value: &Value) -> SqlType {
    match value {
        Value::Bool(_) => SqlType::Bool,
        Value::Int(_) => SqlType::Int8,
        Value::Float(_) => SqlType::Float8,
        Value::Numeric(_) => SqlType::Numeric,
        Value::Bytes(_) => SqlType::Bytea,
        Value::Timestamp(_) => SqlType::TimestampTz,
        Value::Uuid(_) => SqlType::Uuid,
        Value::Null | Value::Text(_) | Value::Array(_) => SqlType::Unknown,
    }
}

/// Converts a `datum` of type `ty` for a plugin.
pub fn to_value(ty: SqlType, datum: &Datum) -> Value {
    match datum {
        Datum::Null => Value::Null,
        Datum::Bool(value) => Value::Bool(*value),
        Datum::Int2(value) => Value::Int(i64::from(*value)),
        Datum::Int4(value) => Value::Int(i64::from(*value)),
        Datum::Int8(value) => Value::Int(*value),
        Datum::Float4(value) => Value::Float(f64::from(*value)),
        Datum::Float8(value) => Value::Float(*value),
        Datum::Numeric(_) => Value::Numeric(text_format::to_string(ty, datum)),
        Datum::Bytea(bytes) if ty == SqlType::Bytea => Value::Bytes(bytes.to_vec()),
        Datum::Timestamp(time) => Value::Timestamp(shift(*time, EPOCH_OFFSET_US)),
        Datum::Uuid(bytes) => Value::Uuid(*bytes),
        Datum::Array(elements) if ty.element().is_some() => {
            let element = ty.element().unwrap_or(ty);
            Value::Array(elements.iter().map(|datum| to_value(element, datum)).collect())
        }
        _ => Value::Text(text_format::to_string(ty, datum)),
    }
}

/// Converts a plugin's `value` to the type `ty`. A string is parsed like a literal.
///
/// # Errors
/// A data error if the value is out of range or malformed, or `42804` if it is of another kind.
pub fn to_datum(ty: SqlType, value: Value) -> SqlResult<Datum> {
    let parse = |text: &str| text_format::parse(ty, -1, text);
    match (value, kind_of(ty)) {
        (Value::Null, _) => Ok(Datum::Null),
        (Value::Bool(value), ValueKind::Bool) => Ok(Datum::Bool(value)),
        (Value::Int(value), ValueKind::Int | ValueKind::Float | ValueKind::Numeric) => {
            match (ty, i32::try_from(value)) {
                (SqlType::Int8, _) => Ok(Datum::Int8(value)),
                (SqlType::Int4, Ok(value)) => Ok(Datum::Int4(value)),
                _ => parse(&value.to_string()),
            }
        }
        (Value::Float(value), _) if ty == SqlType::Float8 => Ok(Datum::Float8(value)),
        (Value::Float(value), ValueKind::Float | ValueKind::Numeric) => parse(&value.to_string()),
        (Value::Text(text), _) if text.contains('\0') => {
            let message = "invalid byte sequence for encoding \"UTF8\": 0x00";
            Err(SqlError::new(SqlState::CharacterNotInRepertoire, message))
        }
        (Value::Text(text) | Value::Numeric(text), _) => parse(&text),
        (Value::Bytes(bytes), ValueKind::Bytes) => Ok(Datum::Bytea(bytes.into())),
        (Value::Timestamp(time), ValueKind::Timestamp) => {
            // The binary input function checks the range.
            basalt_types::binary_format::decode(ty, &shift(time, -EPOCH_OFFSET_US).to_be_bytes())
        }
        (Value::Uuid(bytes), ValueKind::Uuid) => Ok(Datum::Uuid(bytes)),
        (Value::Uuid(bytes), ValueKind::Text) => parse(&Uuid::from_bytes(bytes).to_string()),
        (Value::Array(values), ValueKind::Array) => {
            let element = ty.element().unwrap_or(ty);
            let elements = values.into_iter().map(|value| to_datum(element, value));
            Ok(Datum::Array(elements.collect::<SqlResult<_>>()?))
        }
        (value, _) => {
            let given = match natural_type(&value) {
                SqlType::Unknown => "array".to_owned(),
                given => format_type(given, -1),
            };
            let message =
                format!("a value of type {given} cannot be used as {}", format_type(ty, -1));
            Err(SqlError::new(SqlState::DatatypeMismatch, message))
        }
    }
}

/// Converts a plugin's `values` to the corresponding `types`.
///
/// # Errors
/// As [`to_datum`], or `42601` if their numbers differ.
pub fn to_datums(types: &[SqlType], values: Vec<Value>) -> SqlResult<Vec<Datum>> {
    if types.len() != values.len() {
        let message = format!(
            "the plugin supplies {} values, but {} are required",
            values.len(),
            types.len()
        );
        return Err(SqlError::new(SqlState::SyntaxError, message));
    }
    types.iter().zip(values).map(|(ty, value)| to_datum(*ty, value)).collect()
}

/// Moves a timestamp to another epoch, keeping the infinities.
fn shift(time: i64, offset_us: i64) -> i64 {
    if time == i64::MIN || time == i64::MAX { time } else { time.saturating_add(offset_us) }
}

/// Converts an error for a plugin.
pub fn to_failure(error: SqlError) -> Failure {
    Failure { detail: error.fields.detail, ..Failure::new(error.state.code(), error.message) }
}

/// Converts the error or panic of `plugin`. An SQLSTATE that Basalt does not define becomes P0001.
pub fn to_error(plugin: &str, failure: Failure) -> SqlError {
    let Failure { code, message, detail, is_panic } = failure;
    let state =
        SqlState::from_code(&code).filter(|_| !code.starts_with('0') || code.as_str() >= "08");
    let message =
        if is_panic { format!("plugin \"{plugin}\" panicked: {message}") } else { message };
    // A zero byte would end the field in the client's error message.
    let mut error =
        SqlError::new(state.unwrap_or(SqlState::RaiseException), message.replace('\0', " "));
    error.fields.detail = detail.map(|detail| detail.replace('\0', " "));
    error
}
