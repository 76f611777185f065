//! Functions and operators of the `inet` and `cidr` types.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::inet::Inet;
use basalt_types::{Datum, SqlType};

use super::{bytes, integer, invalid_parameter};
use crate::function::{Function, row};

const INET: SqlType = SqlType::Inet;
const TEXT: SqlType = SqlType::Text;
const INT4: SqlType = SqlType::Int4;
const INT8: SqlType = SqlType::Int8;
const BOOL: SqlType = SqlType::Bool;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(699, "host", &[INET], TEXT, |a, _| Ok(Datum::text(inet(a)?.address_text()))),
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
    row(2627, "inetnot", &[INET], INET, |a, _| inet(a).map(|of| with_number(of, !number(of)))),
    row(2628, "inetand", &[INET, INET], INET, |a, _| combine(a, "AND", |left, right| left & right)),
    row(2629, "inetor", &[INET, INET], INET, |a, _| combine(a, "OR", |left, right| left | right)),
    row(2630, "inetpl", &[INET, INT8], INET, |a, _| add(inet(a)?, integer(a, 1)?.into())),
    row(2631, "int8pl_inet", &[INT8, INET], INET, |a, _| add(inet(&a[1..])?, integer(a, 0)?.into())),
    row(2632, "inetmi_int8", &[INET, INT8], INET, |a, _| add(inet(a)?, -i128::from(integer(a, 1)?))),
    row(2633, "inetmi", &[INET, INET], INT8, |a, _| distance(a)),
];

fn number(inet: Inet) -> u128 {
    match inet.address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Returns `inet` with the low bits of `number` as its address.
fn with_number(inet: Inet, number: u128) -> Datum {
    let address = match inet.address {
        IpAddr::V4(_) => Ipv4Addr::from_bits(number as u32).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(number).into(),
    };
    Datum::Bytea(Inet { address, ..inet }.to_bytes().into())
}

/// Returns both arguments of `operation`. Fails with 22023 unless they have the same IP version.
fn same_family(args: &[Datum], operation: &str) -> SqlResult<(Inet, Inet)> {
    let (left, right) = (inet(args)?, inet(&args[1..])?);
    if left.version() != right.version() {
        return Err(invalid_parameter(format!(
            "cannot {operation} inet values of different sizes"
        )));
    }
    Ok((left, right))
}

fn combine(args: &[Datum], operation: &str, apply: fn(u128, u128) -> u128) -> SqlResult<Datum> {
    let (left, right) = same_family(args, operation)?;
    let bits = left.bits.max(right.bits);
    Ok(with_number(Inet { bits, ..left }, apply(number(left), number(right))))
}

fn add(inet: Inet, offset: i128) -> SqlResult<Datum> {
    let fits = |sum: &u128| inet.address.is_ipv6() || u32::try_from(*sum).is_ok();
    let sum = number(inet).checked_add_signed(offset).filter(fits).ok_or_else(out_of_range)?;
    Ok(with_number(inet, sum))
}

fn distance(args: &[Datum]) -> SqlResult<Datum> {
    let (left, right) = same_family(args, "subtract")?;
    // As in PostgreSQL, the difference of IPv6 addresses wraps around.
    let difference = number(left).wrapping_sub(number(right)).cast_signed();
    i64::try_from(difference).map(Datum::Int8).map_err(|_| out_of_range())
}

fn out_of_range() -> SqlError {
    SqlError::new(SqlState::NumericValueOutOfRange, "result is out of range")
}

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
