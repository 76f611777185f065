//! Session and system information functions, and UUID generation.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult};
use basalt_types::{Datum, SqlType, typmod};

use super::{integer, text};
use crate::context::EvalContext;
use crate::function::{ANY, Function, named, row};

const TEXT: SqlType = SqlType::Text;
const NAME: SqlType = SqlType::Name;
const INT4: SqlType = SqlType::Int4;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(89, "version", &[], TEXT, |_, c| Ok(Datum::Text(c.session.version.clone()))).stable(),
    row(745, "current_user", &[], NAME, |_, c| Ok(Datum::Text(c.session.current_user.clone()))).stable(),
    row(746, "session_user", &[], NAME, |_, c| Ok(Datum::Text(c.session.session_user.clone()))).stable(),
    row(16_303, "user", &[], NAME, |_, c| Ok(Datum::Text(c.session.current_user.clone()))).stable(),
    row(16_304, "current_role", &[], NAME, |_, c| Ok(Datum::Text(c.session.current_user.clone()))).stable(),
    row(861, "current_database", &[], NAME, |_, c| Ok(Datum::Text(c.session.database.clone()))).stable(),
    row(16_305, "current_catalog", &[], NAME, |_, c| Ok(Datum::Text(c.session.database.clone()))).stable(),
    row(2026, "pg_backend_pid", &[], INT4, |_, c| Ok(Datum::Int4(c.session.backend_pid))).stable(),
    row(1039, "getdatabaseencoding", &[], NAME, |_, _| Ok(Datum::text("UTF8"))).stable(),
    row(1597, "pg_encoding_to_char", &[INT4], NAME, |a, _| Ok(Datum::text(encoding_name(integer(a, 0)?)))).stable(),
    row(1264, "pg_char_to_encoding", &[NAME], INT4, |a, _| Ok(Datum::Int4(encoding_number(text(a, 0)?)))).stable(),
    row(3432, "gen_random_uuid", &[], SqlType::Uuid, |_, c| random_uuid(c)).volatile(),
    row(1081, "format_type", &[SqlType::Oid, INT4], TEXT, format_type).non_strict().stable(),
    row(1349, "oidvectortypes", &[SqlType::OidVector], TEXT, type_names).stable(),
    // The age is always 0, because Basalt has no transaction ID wraparound.
    row(1181, "age", &[SqlType::Xid], INT4, |_, _| Ok(Datum::Int4(0))).stable(),
    // Tables are never vacuumed, so these times are also NULL in `pg_stat_all_tables`.
    row(2781, "pg_stat_get_last_vacuum_time", &[SqlType::Oid], SqlType::TimestampTz, |_, _| Ok(Datum::Null)).stable(),
    row(2782, "pg_stat_get_last_autovacuum_time", &[SqlType::Oid], SqlType::TimestampTz, |_, _| Ok(Datum::Null)).stable(),
    Function::catalog(2783, "pg_stat_get_last_analyze_time", &[SqlType::Oid], SqlType::TimestampTz),
    Function::catalog(2784, "pg_stat_get_last_autoanalyze_time", &[SqlType::Oid], SqlType::TimestampTz),
    // The result has the text of each record, which the binder converts.
    Function::catalog(3354, "pg_ls_waldir", &[], SqlType::TextArray),
    row(3939, "mxid_age", &[SqlType::Xid], INT4, |_, _| Ok(Datum::Int4(0))).stable(),
    row(440, "num_nonnulls", &[ANY], INT4, |a, _| super::count(a.iter().filter(|v| !v.is_null()).count())).non_strict().variadic(),
    row(438, "num_nulls", &[ANY], INT4, |a, _| super::count(a.iter().filter(|v| v.is_null()).count())).non_strict().variadic(),
];

/// Returns the name of a PostgreSQL encoding number, or an empty string for anything but 6 (UTF8),
/// the only supported encoding.
fn encoding_name(encoding: i64) -> &'static str {
    if encoding == 6 { "UTF8" } else { "" }
}

/// Returns PostgreSQL's number for the encoding `name`, or -1 unless it is UTF8.
fn encoding_number(name: &str) -> i32 {
    let is_utf8 = ["UTF8", "UTF-8"].iter().any(|utf8| name.eq_ignore_ascii_case(utf8));
    if is_utf8 { 6 } else { -1 }
}

/// Fills `bytes` with random bits, which a replay of the transaction repeats.
pub(super) fn random_bytes(bytes: &mut [u8], context: &EvalContext) -> SqlResult<()> {
    fresh_random_bytes(bytes, context)?;
    let Some(functions) = context.catalog else { return Ok(()) };
    for chunk in bytes.chunks_mut(size_of::<u64>()) {
        let (mut word, length) = ([0; size_of::<u64>()], chunk.len());
        word[..length].copy_from_slice(chunk);
        let drawn = functions.draw_random(u64::from_le_bytes(word));
        chunk.copy_from_slice(&drawn.to_le_bytes()[..length]);
    }
    Ok(())
}

/// Fills `bytes` with random bits that are not recorded for a replay.
pub(super) fn fresh_random_bytes(bytes: &mut [u8], context: &EvalContext) -> SqlResult<()> {
    let Ok(mut rng) = context.rng.try_borrow_mut() else {
        return Err(SqlError::internal("random number generator is already borrowed"));
    };
    rng.fill(bytes);
    Ok(())
}

/// Returns a version 4 UUID, which is random except for the version and variant bits.
pub(super) fn random_uuid(context: &EvalContext) -> SqlResult<Datum> {
    let mut uuid = [0; 16];
    random_bytes(&mut uuid, context)?;
    Ok(versioned_uuid(4, uuid))
}

/// Returns `uuid` with the bits for its `version` and for the variant of RFC 4122.
pub(super) fn versioned_uuid(version: u8, mut uuid: [u8; 16]) -> Datum {
    uuid[6] = uuid[6] & 0x0f | version << 4;
    uuid[8] = uuid[8] & 0x3f | 0x80;
    Datum::Uuid(uuid)
}

/// Looks up the name of a user-defined type in the catalog. Returns `None` if there is no such type
/// or no catalog.
fn user_type_name(oid: u32, context: &EvalContext) -> SqlResult<Option<Arc<str>>> {
    let (Some(catalog), Some(function)) = (context.catalog, named("regtypeout").next()) else {
        return Ok(None);
    };
    match catalog.call(function, &[Datum::Oid(oid)])? {
        Datum::Object { name, .. } if name.parse::<u32>().is_err() && oid != 0 => Ok(Some(name)),
        _ => Ok(None),
    }
}

/// Implements `oidvectortypes(types)`, which returns a list such as `integer, text`.
fn type_names(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let Datum::Array(types) = &args[0] else { return Ok(Datum::Null) };
    let mut names = Vec::new();
    for oid in types.iter() {
        if let Datum::Text(name) = format_type(&[oid.clone(), Datum::Null], context)? {
            names.push(name.to_string());
        }
    }
    Ok(Datum::text(names.join(", ")))
}

fn format_type(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    if args[0].is_null() {
        return Ok(Datum::Null);
    }
    let oid = u32::try_from(integer(args, 0)?).unwrap_or(0);
    let given = if args[1].is_null() { None } else { Some(integer(args, 1)?) };
    let Some(ty) = SqlType::from_oid(oid) else {
        return Ok(Datum::text(match user_type_name(oid, context)? {
            Some(name) => name,
            None if oid == 0 => "-".into(),
            None => "???".into(),
        }));
    };
    let modifier = given.and_then(|m| i32::try_from(m).ok()).unwrap_or(-1);
    if ty.extension().is_some()
        && let Some(name) = user_type_name(oid, context)?
    {
        // The name may be qualified, and the modifier precedes the brackets of an array.
        let (element, brackets) = name.split_at(name.trim_end_matches("[]").len());
        return Ok(Datum::text(format!(
            "{element}{}{brackets}",
            typmod::provided_suffix(modifier)
        )));
    }
    // With a NULL type modifier, PostgreSQL shows `bpchar` as `character`, and `bit` unquoted.
    let plain = given.is_none();
    let shown = if plain { ty.sql_name().into_owned() } else { typmod::format_type(ty, modifier) };
    Ok(Datum::text(shown))
}
