//! The UUID functions of PostgreSQL 17 and 18, as RFC 9562 defines them.
//!
//! As in PostgreSQL, a version 7 UUID has the milliseconds since 1970 in its first 48 bits, and the
//! fraction of the millisecond in the next 12 free bits. The other 62 bits are random.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::{Datum, SqlType};

use super::session::{random_bytes, random_uuid, versioned_uuid};
use super::unexpected;
use crate::context::EvalContext;
use crate::function::{self, Function, row};

const UUID: SqlType = SqlType::Uuid;
/// The microseconds from 1582-10-15, at which the time of a version 1 UUID starts, to 2000-01-01.
pub(super) const GREGORIAN_MICROS: i64 = 13_165_977_600_000_000;
/// The milliseconds from 1970-01-01 to 2000-01-01.
const UNIX_MILLIS: i64 = 946_684_800_000;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(6428, "uuidv4", &[], UUID, |_, c| random_uuid(c)).volatile(),
    row(6429, "uuidv7", &[], UUID, version_7).volatile(),
    row(6430, "uuidv7", &[SqlType::Interval], UUID, version_7).volatile(),
    row(6342, "uuid_extract_timestamp", &[UUID], SqlType::TimestampTz, |a, _| timestamp(a)),
    row(6343, "uuid_extract_version", &[UUID], SqlType::Int2, |a, _| {
        Ok(version(number(a)?).map_or(Datum::Null, Datum::Int2))
    }),
];

/// Returns a version 7 UUID for the current time, shifted by the interval in `args` if there is
/// one.
fn version_7(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let mut micros = context.clock_time();
    if let [shift] = args {
        let args = [Datum::Timestamp(micros), shift.clone()];
        let add = function::named("timestamptz_pl_interval").next();
        let add = add.ok_or_else(|| unexpected(&args, 1))?;
        micros = super::timestamp(&[crate::eval::apply(add, &args, context)?], 0)?;
    }
    let millis = u128::try_from(micros.div_euclid(1_000) + UNIX_MILLIS).ok();
    let millis = millis.filter(|millis| millis >> 48 == 0).ok_or_else(|| {
        SqlError::new(SqlState::DatetimeFieldOverflow, "timestamp out of range for UUID version 7")
    })?;
    let fraction = (micros.rem_euclid(1_000) << 12) as u128 / 1_000;
    let mut uuid = ((millis << 80) | (fraction << 64)).to_be_bytes();
    random_bytes(&mut uuid[8..], context)?;
    Ok(versioned_uuid(7, uuid))
}

fn number(args: &[Datum]) -> SqlResult<u128> {
    let Datum::Uuid(bytes) = &args[0] else { return Err(unexpected(args, 0)) };
    Ok(u128::from_be_bytes(*bytes))
}

/// Returns the version of `uuid`, or `None` if it has another variant than that of RFC 9562.
fn version(uuid: u128) -> Option<i16> {
    ((uuid >> 62) & 3 == 2).then_some((uuid >> 76) as i16 & 0xf)
}

fn timestamp(args: &[Datum]) -> SqlResult<Datum> {
    let uuid = number(args)?;
    Ok(match version(uuid) {
        Some(1) => {
            let ticks =
                (((uuid >> 64) & 0xfff) << 48) | (((uuid >> 80) & 0xffff) << 32) | (uuid >> 96);
            Datum::Timestamp((ticks / 10) as i64 - GREGORIAN_MICROS)
        }
        Some(7) => Datum::Timestamp(((uuid >> 80) as i64 - UNIX_MILLIS) * 1_000),
        _ => Datum::Null,
    })
}
