//! The built-in scalar and set-returning functions, grouped by data type. Each module declares its
//! entries of the function table and implements them.

pub(crate) mod array;
pub mod bit_string;
pub(crate) mod c_locale;
mod catalog;
pub mod collated_case;
mod concat;
pub mod domain;
mod encode;
pub(crate) mod extensions;
mod format;
mod formatting;
pub mod hash;
mod inet;
mod introspection;
pub mod json;
pub(crate) mod later_versions;
mod lsn;
pub mod macaddr;
mod math;
pub mod money;
pub mod point;
mod privileges;
pub mod range;
pub mod record;
pub mod record_sets;
pub(crate) mod regexp;
mod replication;
mod series;
mod session;
mod size_functions;
pub mod system_columns;
mod text;
pub(crate) mod text_search;
mod time;
mod transaction_snapshot;
mod trigonometry;
pub(crate) mod type_io;
pub mod unsupported;
mod uuid;

pub(super) use array::ARRAY_TO_STRING;
pub(super) use encode::BOOL_OUTPUT;
pub(super) use regexp::{REGEX_SUBSTRING, SIMILAR_SUBSTRING, SIMILAR_TO_ESCAPE};
pub(super) use size_functions::COLUMN_SIZE;
pub(super) use text::{lower, upper};

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use basalt_types::datetime::{Interval, TimeTz};
use basalt_types::{Array, Datum, Numeric};

use super::function::Function;

/// The function tables of all modules.
pub(super) static TABLES: &[&[Function]] = &[
    math::ROWS,
    trigonometry::ROWS,
    text::ROWS,
    encode::ROWS,
    time::ROWS,
    time::arithmetic::ROWS,
    time::zone::ROWS,
    formatting::ROWS,
    session::ROWS,
    array::ROWS,
    later_versions::ROWS,
    series::ROWS,
    format::ROWS,
    json::TABLES[0],
    json::TABLES[1],
    json::TABLES[2],
    json::TABLES[3],
    json::TABLES[4],
    json::TABLES[5],
    json::TABLES[6],
    uuid::ROWS,
    regexp::ROWS,
    catalog::ROWS,
    privileges::ROWS,
    introspection::ROWS,
    replication::ROWS,
    domain::ROWS,
    record::ROWS,
    inet::ROWS,
    lsn::ROWS,
    bit_string::ROWS,
    macaddr::ROWS,
    money::ROWS,
    point::ROWS,
    range::ROWS,
    text_search::documents::ROWS,
    text_search::inspection::ROWS,
    text_search::queries::ROWS,
    text_search::vectors::ROWS,
    hash::ROWS,
    size_functions::ROWS,
    system_columns::ROWS,
    transaction_snapshot::ROWS,
    type_io::ROWS,
    super::like::BYTEA_ROWS,
    super::expansion::ROWS,
];

/// Returns the internal error for an argument whose datum does not match its declared type.
fn unexpected(args: &[Datum], at: usize) -> SqlError {
    // A client can call the functions that implement assignments with NULLs that the binder avoids.
    if matches!(args.get(at), Some(Datum::Null)) {
        let message = format!("function argument {} must not be null", at + 1);
        return SqlError::new(SqlState::NullValueNotAllowed, message);
    }
    SqlError::internal(format!("function argument {at} has unexpected value {:?}", args.get(at)))
}

/// Returns the argument at index `at`, which is an integer of any width or an OID.
fn integer(args: &[Datum], at: usize) -> SqlResult<i64> {
    match args.get(at) {
        Some(Datum::Int2(v)) => Ok(i64::from(*v)),
        Some(Datum::Int4(v)) => Ok(i64::from(*v)),
        Some(Datum::Int8(v)) => Ok(*v),
        Some(Datum::Oid(v)) => Ok(i64::from(*v)),
        _ => Err(unexpected(args, at)),
    }
}

/// Returns the argument at index `at`, which is a `float4` or `float8`.
fn float(args: &[Datum], at: usize) -> SqlResult<f64> {
    match args.get(at) {
        Some(Datum::Float4(v)) => Ok(f64::from(*v)),
        Some(Datum::Float8(v)) => Ok(*v),
        _ => Err(unexpected(args, at)),
    }
}

fn numeric(args: &[Datum], at: usize) -> SqlResult<&Numeric> {
    match args.get(at) {
        Some(Datum::Numeric(v)) => Ok(v),
        _ => Err(unexpected(args, at)),
    }
}

fn text(args: &[Datum], at: usize) -> SqlResult<&str> {
    match args.get(at) {
        Some(Datum::Text(v)) => Ok(v),
        _ => Err(unexpected(args, at)),
    }
}

fn bytes(args: &[Datum], at: usize) -> SqlResult<&[u8]> {
    match args.get(at) {
        Some(Datum::Bytea(v)) => Ok(v),
        _ => Err(unexpected(args, at)),
    }
}

fn date(args: &[Datum], at: usize) -> SqlResult<i32> {
    match args.get(at) {
        Some(Datum::Date(v)) => Ok(*v),
        _ => Err(unexpected(args, at)),
    }
}

fn timestamp(args: &[Datum], at: usize) -> SqlResult<i64> {
    match args.get(at) {
        Some(Datum::Timestamp(v)) => Ok(*v),
        _ => Err(unexpected(args, at)),
    }
}

fn time(args: &[Datum], at: usize) -> SqlResult<i64> {
    match args.get(at) {
        Some(Datum::Time(v)) => Ok(*v),
        _ => Err(unexpected(args, at)),
    }
}

fn timetz(args: &[Datum], at: usize) -> SqlResult<TimeTz> {
    match args.get(at) {
        Some(Datum::TimeTz(v)) => Ok(*v),
        _ => Err(unexpected(args, at)),
    }
}

fn interval(args: &[Datum], at: usize) -> SqlResult<Interval> {
    match args.get(at) {
        Some(Datum::Interval(v)) => Ok(*v),
        _ => Err(unexpected(args, at)),
    }
}

fn array(args: &[Datum], at: usize) -> SqlResult<&Array> {
    match args.get(at) {
        Some(Datum::Array(v)) => Ok(v),
        _ => Err(unexpected(args, at)),
    }
}

/// Returns the elements of the array argument at index `at`, flattened across all dimensions.
fn elements(args: &[Datum], at: usize) -> SqlResult<&[Datum]> {
    array(args, at).map(|array| &**array)
}

/// Converts a length to an `integer` datum. Fails with 22003 if it does not fit.
fn count(length: usize) -> SqlResult<Datum> {
    match i32::try_from(length) {
        Ok(length) => Ok(Datum::Int4(length)),
        Err(_) => Err(basalt_types::numeric::out_of_range("integer")),
    }
}

/// The memory of a short string in an array, in bytes.
const ELEMENT_BYTES: usize = size_of::<Datum>() + 32;

/// Fails with 54000 if a value of `bytes` bytes would exceed the size limit. Call it before
/// allocating the value.
fn check_length(bytes: usize) -> SqlResult<()> {
    if bytes > limits::VALUE_BYTES_MAX {
        return Err(SqlError::new(SqlState::ProgramLimitExceeded, "requested length too large"));
    }
    Ok(())
}

fn invalid_parameter(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::InvalidParameterValue, message)
}
