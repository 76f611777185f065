//! The generators of `uuid-ossp`, as RFC 4122 defines them.

use basalt_base::SqlResult;
use basalt_types::{Datum, SqlType};

use super::module::Module;
use super::pgcrypto::hash;
use crate::context::EvalContext;
use crate::function::{Function, row};
use crate::functions::session::{random_bytes, random_uuid, versioned_uuid};
use crate::functions::uuid::GREGORIAN_MICROS;
use crate::functions::{text, unexpected};

const UUID: SqlType = SqlType::Uuid;

pub(super) static MODULE: Module = Module { functions: ROWS, ..Module::EMPTY };

#[rustfmt::skip]
static ROWS: &[Function] = &[
    row(11_400, "uuid_nil", &[], UUID, |_, _| Ok(Datum::Uuid([0; 16]))),
    row(11_401, "uuid_ns_dns", &[], UUID, |_, _| Ok(namespace(0))),
    row(11_402, "uuid_ns_url", &[], UUID, |_, _| Ok(namespace(1))),
    row(11_403, "uuid_ns_oid", &[], UUID, |_, _| Ok(namespace(2))),
    row(11_404, "uuid_ns_x500", &[], UUID, |_, _| Ok(namespace(4))),
    row(11_405, "uuid_generate_v1", &[], UUID, |_, c| from_time(c)).volatile(),
    row(11_406, "uuid_generate_v1mc", &[], UUID, |_, c| from_time(c)).volatile(),
    row(11_407, "uuid_generate_v3", &[UUID, SqlType::Text], UUID, |a, _| from_name(3, "md5", a)),
    row(11_408, "uuid_generate_v4", &[], UUID, |_, c| random_uuid(c)).volatile(),
    row(11_409, "uuid_generate_v5", &[UUID, SqlType::Text], UUID, |a, _| from_name(5, "sha1", a)),
];

fn namespace(number: u128) -> Datum {
    Datum::Uuid((0x6ba7_b810_9dad_11d1_80b4_00c0_4fd4_30c8 + (number << 96)).to_be_bytes())
}

fn from_name(version: u8, algorithm: &str, args: &[Datum]) -> SqlResult<Datum> {
    let Datum::Uuid(namespace) = &args[0] else { return Err(unexpected(args, 0)) };
    let hash = hash(algorithm, &[&namespace[..], text(args, 1)?.as_bytes()].concat())?;
    Ok(versioned_uuid(version, std::array::from_fn(|at| hash[at])))
}

/// Returns a version 1 UUID with a random clock sequence and a random multicast address, which
/// reveals nothing about the machine.
fn from_time(context: &EvalContext) -> SqlResult<Datum> {
    let ticks = context.clock_time().wrapping_add(GREGORIAN_MICROS).wrapping_mul(10).to_be_bytes();
    let mut uuid = [0; 16];
    uuid[..8].copy_from_slice(&[4, 5, 6, 7, 2, 3, 0, 1].map(|at| ticks[at]));
    random_bytes(&mut uuid[8..], context)?;
    uuid[10] |= 0x03;
    Ok(versioned_uuid(1, uuid))
}
