//! `IS NULL` and `IS NOT NULL` for rows, which test each field.

use basalt_types::{Datum, SqlType};

use crate::function::{Function, row};

/// The OID of the internal function for `row IS NULL`.
pub const IS_NULL: u32 = 15_150;
/// The OID of the internal function for `row IS NOT NULL`.
pub const IS_NOT_NULL: u32 = 15_151;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(IS_NULL, "record_is_null", &[SqlType::Record], SqlType::Bool, |a, _| Ok(Datum::Bool(match &a[0] {
        Datum::Record(record) => record.fields().iter().all(Datum::is_null),
        _ => true,
    }))).non_strict(),
    row(IS_NOT_NULL, "record_is_not_null", &[SqlType::Record], SqlType::Bool, |a, _| Ok(Datum::Bool(match &a[0] {
        Datum::Record(record) => !record.fields().iter().any(Datum::is_null),
        _ => false,
    }))).non_strict(),
];

pub fn is_null_test(function: &Function) -> bool {
    matches!(function.oid, IS_NULL | IS_NOT_NULL)
}
