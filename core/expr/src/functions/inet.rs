//! Functions and containment operators of the `inet` and `cidr` types.

use basalt_base::SqlResult;
use basalt_types::inet::Inet;
use basalt_types::{Datum, SqlType};

use super::bytes;
use crate::function::{Function, row};

const INET: SqlType = SqlType::Inet;
const TEXT: SqlType = SqlType::Text;
const INT4: SqlType = SqlType::Int4;
const BOOL: SqlType = SqlType::Bool;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(699, "host", &[INET], TEXT, |a, _| Ok(Datum::text(inet(a)?.address.to_string()))),
    row(711, "family", &[INET], INT4, |a, _| Ok(Datum::Int4(inet(a)?.version()))),
    row(697, "masklen", &[INET], INT4, |a, _| Ok(Datum::Int4(i32::from(inet(a)?.bits)))),
    row(683, "network", &[INET], SqlType::Cidr, |a, _| {
        let inet = inet(a)?;
        Ok(Datum::Bytea(Inet { address: inet.network(), ..inet }.to_bytes().into()))
    }),
    row(927, "network_sub", &[INET, INET], BOOL, |a, _| Ok(Datum::Bool(is_within(a, 0, 1, false)?))),
    row(928, "network_subeq", &[INET, INET], BOOL, |a, _| Ok(Datum::Bool(is_within(a, 0, 1, true)?))),
    row(929, "network_sup", &[INET, INET], BOOL, |a, _| Ok(Datum::Bool(is_within(a, 1, 0, false)?))),
    row(930, "network_supeq", &[INET, INET], BOOL, |a, _| Ok(Datum::Bool(is_within(a, 1, 0, true)?))),
    row(3551, "network_overlap", &[INET, INET], BOOL, |a, _| {
        Ok(Datum::Bool(is_within(a, 0, 1, true)? || is_within(a, 1, 0, true)?))
    }),
];

/// Returns whether the argument at index `inner` is a subnet of the argument at index `outer`.
/// Equal networks match only if `or_equal` is set.
fn is_within(args: &[Datum], inner: usize, outer: usize, or_equal: bool) -> SqlResult<bool> {
    let at = |at: usize| Inet::from_bytes(bytes(args, at)?);
    let (inner, outer) = (at(inner)?, at(outer)?);
    let is_smaller = inner.bits > outer.bits || or_equal && inner.bits == outer.bits;
    let is_same_family = inner.version() == outer.version();
    Ok(is_same_family
        && is_smaller
        && Inet { bits: outer.bits, ..inner }.network() == outer.network())
}

fn inet(args: &[Datum]) -> SqlResult<Inet> {
    Inet::from_bytes(bytes(args, 0)?)
}
