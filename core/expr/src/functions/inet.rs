//! Functions and operators of the `inet` and `cidr` types.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::inet::Inet;
use basalt_types::{Datum, SqlType};

use super::{bytes, integer, invalid_parameter};
use crate::function::{Function, row};

const INET: SqlType = SqlType::Inet;
const CIDR: SqlType = SqlType::Cidr;
const TEXT: SqlType = SqlType::Text;
const INT4: SqlType = SqlType::Int4;
const INT8: SqlType = SqlType::Int8;
const BOOL: SqlType = SqlType::Bool;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(699, "host", &[INET], TEXT, |a, _| Ok(Datum::text(inet(a)?.address_text()))),
    row(711, "family", &[INET], INT4, |a, _| Ok(Datum::Int4(inet(a)?.version()))),
    row(697, "masklen", &[INET], INT4, |a, _| Ok(Datum::Int4(i32::from(inet(a)?.bits)))),
    row(683, "network", &[INET], CIDR, |a, _| inet(a).map(network)),
    row(605, "set_masklen", &[INET, INT4], INET, |a, _| Ok(to_datum(with_length(a)?))),
    row(635, "set_masklen", &[CIDR, INT4], CIDR, |a, _| Ok(network(with_length(a)?))),
    row(598, "abbrev", &[INET], TEXT, |a, _| Ok(Datum::text(inet(a)?.text(INET)))),
    row(599, "abbrev", &[CIDR], TEXT, |a, _| Ok(Datum::text(abbreviate(inet(a)?)))),
    row(698, "broadcast", &[INET], INET, |a, _| inet(a).map(|net| with_number(net, number(net) | host_bits(net)))),
    row(696, "netmask", &[INET], INET, |a, _| inet(a).map(|net| with_number(host(net), !host_bits(net)))),
    row(1362, "hostmask", &[INET], INET, |a, _| inet(a).map(|net| with_number(host(net), host_bits(net)))),
    row(4071, "inet_same_family", &[INET, INET], BOOL, |a, _| Ok(Datum::Bool(inet(a)?.version() == inet(&a[1..])?.version()))),
    row(4063, "inet_merge", &[INET, INET], CIDR, |a, _| merge(a)),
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
    to_datum(Inet { address, ..inet })
}

fn to_datum(inet: Inet) -> Datum {
    Datum::Bytea(inet.to_bytes().into())
}

fn network(inet: Inet) -> Datum {
    to_datum(Inet { address: inet.network(), ..inet })
}

/// Returns the address of `inet` with the longest possible prefix.
fn host(inet: Inet) -> Inet {
    Inet { bits: if inet.address.is_ipv6() { 128 } else { 32 }, ..inet }
}

/// Returns a number in which the bits after the prefix of `inet` are set.
fn host_bits(inet: Inet) -> u128 {
    u128::MAX.checked_shr(128 - u32::from(host(inet).bits - inet.bits)).unwrap_or(0)
}

/// Returns the first argument with the prefix length in the second, where -1 means the longest.
fn with_length(args: &[Datum]) -> SqlResult<Inet> {
    let (longest, length) = (host(inet(args)?), integer(args, 1)?);
    match u8::try_from(length) {
        Ok(bits) if bits <= longest.bits => Ok(Inet { bits, ..longest }),
        _ if length == -1 => Ok(longest),
        _ => Err(invalid_parameter(format!("invalid mask length: {length}"))),
    }
}

/// Returns the text of a network without the octets that follow its prefix.
fn abbreviate(inet: Inet) -> String {
    let IpAddr::V4(address) = inet.address else { return inet.text(CIDR) };
    let octets = address.octets().map(|octet| octet.to_string());
    format!("{}/{}", octets[..usize::from(inet.bits.div_ceil(8).max(1))].join("."), inet.bits)
}

/// Returns the smallest network that contains both arguments.
fn merge(args: &[Datum]) -> SqlResult<Datum> {
    let (left, right) = (inet(args)?, inet(&args[1..])?);
    if left.version() != right.version() {
        return Err(invalid_parameter("cannot merge addresses from different families"));
    }
    let differing = 128 - (number(left) ^ number(right)).leading_zeros() as u8;
    let bits = left.bits.min(right.bits).min(host(left).bits - differing);
    Ok(network(Inet { bits, ..left }))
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
