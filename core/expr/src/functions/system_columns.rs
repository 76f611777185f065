//! The functions behind the system columns `ctid` and `xmax`.

use basalt_base::SqlResult;
use basalt_types::SqlType::{Bool, Int4, Int8, Text, Tid, Uuid, Xid};
use basalt_types::{Datum, tid};

use super::{bytes, integer};
use crate::function::{ANY, Function, row};

/// The function that computes `ctid` from the columns of a primary key.
pub static ROW_IDENTIFIER: &Function = &ROWS[0];

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(16_310, "row_identifier", &[ANY], Tid, |a, _| Ok(tid::from_key(a))).variadic(),
    row(16_311, "row_identifier_int8", &[Tid, Int4], Int8, |a, _| key_column(a, |v| matches!(v, Datum::Int8(_)))),
    row(16_312, "row_identifier_text", &[Tid, Int4], Text, |a, _| key_column(a, |v| matches!(v, Datum::Text(_)))),
    row(16_313, "row_identifier_uuid", &[Tid, Int4], Uuid, |a, _| key_column(a, |v| matches!(v, Datum::Uuid(_)))),
    row(1319, "xideqint4", &[Xid, Int4], Bool, |a, _| is_same_xid(a).map(Datum::Bool)),
    row(3309, "xidneqint4", &[Xid, Int4], Bool, |a, _| is_same_xid(a).map(|is_same| Datum::Bool(!is_same))),
];

/// Returns a key column of a row identifier, or NULL if the identifier has no such column of the
/// wanted type. The arguments are the identifier and the zero-based position of the column.
fn key_column(args: &[Datum], is_wanted: fn(&Datum) -> bool) -> SqlResult<Datum> {
    let value = tid::key_column(bytes(args, 0)?, integer(args, 1)? as usize);
    Ok(value.filter(is_wanted).unwrap_or(Datum::Null))
}

fn is_same_xid(args: &[Datum]) -> SqlResult<bool> {
    Ok(integer(args, 0)? as u32 == integer(args, 1)? as u32)
}
