//! The input, output and send functions of the built-in types, such as `uuid_send`.
//!
//! They use `text` where PostgreSQL has the pseudo-type `cstring`. The polymorphic ones are bound
//! as calls of functions that also take the OID of the value's type.

use basalt_base::{SqlError, SqlResult};
use basalt_types::extension::ExtensionSet;
use basalt_types::{Datum, SqlType, binary_format, text_format};

use super::{integer, text};
use crate::context::EvalContext;
use crate::function::{ANY, Function, row};

macro_rules! input {
    ($oid:literal, $name:literal, $ty:ident) => {
        row($oid, $name, &[SqlType::Text], SqlType::$ty, |a, c| parse(SqlType::$ty, a, c))
    };
}

macro_rules! input_with_typmod {
    ($oid:literal, $name:literal, $ty:ident) => {{
        let args = &[SqlType::Text, SqlType::Oid, SqlType::Int4];
        row($oid, $name, args, SqlType::$ty, |a, c| parse(SqlType::$ty, a, c))
    }};
}

macro_rules! output {
    ($oid:literal, $name:literal, $ty:ident) => {
        row($oid, $name, &[SqlType::$ty], SqlType::Text, |a, c| Ok(print(SqlType::$ty, a, c)))
    };
}

macro_rules! send {
    ($oid:literal, $name:literal, $ty:ident) => {
        row($oid, $name, &[SqlType::$ty], SqlType::Bytea, |a, _| send(SqlType::$ty, a))
    };
}

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(16_317, "basalt_output", &[ANY, SqlType::Oid], SqlType::Text, |a, c| Ok(print(type_of(a)?, a, c))).stable(),
    row(16_318, "basalt_send", &[ANY, SqlType::Oid], SqlType::Bytea, |a, _| send(type_of(a)?, a)),
    input!(1242, "boolin", Bool),
    send!(2437, "boolsend", Bool),
    input!(38, "int2in", Int2),
    output!(39, "int2out", Int2),
    send!(2405, "int2send", Int2),
    input!(42, "int4in", Int4),
    output!(43, "int4out", Int4),
    send!(2407, "int4send", Int4),
    input!(460, "int8in", Int8),
    output!(461, "int8out", Int8),
    send!(2409, "int8send", Int8),
    input!(200, "float4in", Float4),
    output!(201, "float4out", Float4),
    send!(2425, "float4send", Float4),
    input!(214, "float8in", Float8),
    output!(215, "float8out", Float8),
    send!(2427, "float8send", Float8),
    input_with_typmod!(1701, "numeric_in", Numeric),
    output!(1702, "numeric_out", Numeric),
    send!(2461, "numeric_send", Numeric),
    input!(46, "textin", Text),
    output!(47, "textout", Text),
    send!(2415, "textsend", Text),
    input_with_typmod!(1046, "varcharin", Varchar),
    output!(1047, "varcharout", Varchar),
    send!(2433, "varcharsend", Varchar),
    input_with_typmod!(1044, "bpcharin", Bpchar),
    output!(1045, "bpcharout", Bpchar),
    send!(2431, "bpcharsend", Bpchar),
    input!(34, "namein", Name),
    output!(35, "nameout", Name),
    send!(2423, "namesend", Name),
    input!(1244, "byteain", Bytea),
    output!(31, "byteaout", Bytea),
    send!(2413, "byteasend", Bytea),
    input!(1084, "date_in", Date).stable(),
    output!(1085, "date_out", Date).stable(),
    send!(2469, "date_send", Date),
    input_with_typmod!(1312, "timestamp_in", Timestamp).stable(),
    output!(1313, "timestamp_out", Timestamp).stable(),
    send!(2475, "timestamp_send", Timestamp),
    input_with_typmod!(1150, "timestamptz_in", TimestampTz).stable(),
    output!(1151, "timestamptz_out", TimestampTz).stable(),
    send!(2477, "timestamptz_send", TimestampTz),
    input_with_typmod!(1143, "time_in", Time).stable(),
    output!(1144, "time_out", Time).stable(),
    send!(2471, "time_send", Time),
    input_with_typmod!(1350, "timetz_in", TimeTz).stable(),
    output!(1351, "timetz_out", TimeTz).stable(),
    send!(2473, "timetz_send", TimeTz),
    input_with_typmod!(1160, "interval_in", Interval).stable(),
    output!(1161, "interval_out", Interval).stable(),
    send!(2479, "interval_send", Interval),
    input!(2952, "uuid_in", Uuid),
    output!(2953, "uuid_out", Uuid),
    send!(2962, "uuid_send", Uuid),
    input!(321, "json_in", Json),
    output!(322, "json_out", Json),
    send!(324, "json_send", Json),
    input!(3806, "jsonb_in", Jsonb),
    output!(3804, "jsonb_out", Jsonb),
    send!(3803, "jsonb_send", Jsonb),
    input!(4001, "jsonpath_in", Jsonpath),
    output!(4003, "jsonpath_out", Jsonpath),
    send!(4004, "jsonpath_send", Jsonpath),
    input!(910, "inet_in", Inet),
    output!(911, "inet_out", Inet),
    send!(2497, "inet_send", Inet),
    input!(1267, "cidr_in", Cidr),
    output!(1427, "cidr_out", Cidr),
    send!(2499, "cidr_send", Cidr),
    input!(3229, "pg_lsn_in", PgLsn),
    output!(3230, "pg_lsn_out", PgLsn),
    send!(3239, "pg_lsn_send", PgLsn),
    input!(5070, "xid8in", Xid8),
    output!(5081, "xid8out", Xid8),
    send!(5083, "xid8send", Xid8),
    input!(5055, "pg_snapshot_in", PgSnapshot),
    output!(5056, "pg_snapshot_out", PgSnapshot),
    send!(5058, "pg_snapshot_send", PgSnapshot),
    input!(2939, "txid_snapshot_in", TxidSnapshot),
    output!(2940, "txid_snapshot_out", TxidSnapshot),
    send!(2942, "txid_snapshot_send", TxidSnapshot),
    input!(1798, "oidin", Oid),
    output!(1799, "oidout", Oid),
    send!(2419, "oidsend", Oid),
    input!(50, "xidin", Xid),
    output!(51, "xidout", Xid),
    send!(2441, "xidsend", Xid),
    input!(52, "cidin", Cid),
    output!(53, "cidout", Cid),
    send!(2443, "cidsend", Cid),
    input!(2893, "xml_in", Xml),
    output!(2894, "xml_out", Xml),
    send!(2899, "xml_send", Xml),
    input!(48, "tidin", Tid),
    output!(49, "tidout", Tid),
    send!(2439, "tidsend", Tid),
    input!(1245, "charin", Char),
    output!(33, "charout", Char),
    send!(2435, "charsend", Char),
    output!(2291, "record_out", Record).stable(),
    send!(2403, "record_send", Record),
    send!(2453, "regclasssend", Regclass),
    send!(2455, "regtypesend", Regtype),
    send!(2445, "regprocsend", Regproc),
    send!(2447, "regproceduresend", Regprocedure),
    send!(2449, "regopersend", Regoper),
    send!(2451, "regoperatorsend", Regoperator),
    send!(4088, "regnamespacesend", Regnamespace),
    send!(4095, "regrolesend", Regrole),
    input!(1564, "bit_in", Bit),
    output!(1565, "bit_out", Bit),
    send!(2457, "bit_send", Bit),
    input!(1579, "varbit_in", Varbit),
    output!(1580, "varbit_out", Varbit),
    send!(2459, "varbit_send", Varbit),
    input!(436, "macaddr_in", Macaddr),
    output!(437, "macaddr_out", Macaddr),
    send!(2495, "macaddr_send", Macaddr),
    input!(4110, "macaddr8_in", Macaddr8),
    output!(4111, "macaddr8_out", Macaddr8),
    send!(3447, "macaddr8_send", Macaddr8),
    input!(886, "cash_in", Money).stable(),
    output!(887, "cash_out", Money).stable(),
    send!(2493, "cash_send", Money),
    input!(3610, "tsvectorin", TsVector),
    output!(3611, "tsvectorout", TsVector),
    send!(3638, "tsvectorsend", TsVector),
    input!(3612, "tsqueryin", TsQuery),
    output!(3613, "tsqueryout", TsQuery),
    send!(3640, "tsquerysend", TsQuery),
    output!(3737, "regconfigout", Regconfig).stable(),
    send!(3739, "regconfigsend", Regconfig),
    output!(3772, "regdictionaryout", Regdictionary).stable(),
    send!(3774, "regdictionarysend", Regdictionary),
    output!(11_003, "citextout", Citext),
    send!(11_005, "citextsend", Citext),
    input!(117, "point_in", Point),
    output!(118, "point_out", Point),
    send!(2429, "point_send", Point),
    input!(40, "int2vectorin", Int2Vector),
    output!(41, "int2vectorout", Int2Vector),
    send!(2411, "int2vectorsend", Int2Vector),
    input!(54, "oidvectorin", OidVector),
    output!(55, "oidvectorout", OidVector),
    send!(2421, "oidvectorsend", OidVector),
];

/// Returns the function that implements the polymorphic output or send function `name` for a value
/// of `ty`, or `None` if `name` is no such function or does not accept that type.
pub(crate) fn polymorphic(name: &str, ty: SqlType) -> Option<&'static str> {
    if let Some(own) = ["basalt_output", "basalt_send"].into_iter().find(|own| *own == name) {
        return Some(own);
    }
    let (family, action) = name.split_once('_')?;
    let is_accepted = match family {
        "array" => ty.element().is_some(),
        "enum" => matches!(ty, SqlType::Enum(_)),
        "multirange" => ty.is_multirange(),
        "range" => ty.subtype().is_some() && !ty.is_multirange(),
        _ => false,
    };
    match action {
        "out" if is_accepted => Some("basalt_output"),
        "send" if is_accepted => Some("basalt_send"),
        _ => None,
    }
}

/// Returns the type of an `installed` extension whose input, output or send function is `name`,
/// with the function that implements it. That is `None` for the input function, which is a cast.
pub(crate) fn of_extension(
    name: &str,
    installed: ExtensionSet,
) -> Option<(SqlType, Option<&'static str>)> {
    let actions = [("in", None), ("out", Some("basalt_output")), ("send", Some("basalt_send"))];
    let (prefix, function) = actions
        .into_iter()
        .find_map(|(suffix, function)| Some((name.strip_suffix(suffix)?, function)))?;
    let ty = SqlType::ALL.into_iter().find(|ty| {
        ty.provided().is_some_and(|def| def.io_prefix == prefix)
            && ty.extension().is_some_and(|extension| installed.contains(extension))
    })?;
    Some((ty, function))
}

/// Returns the built-in type whose OID is the second of `args`.
fn type_of(args: &[Datum]) -> SqlResult<SqlType> {
    let ty = u32::try_from(integer(args, 1)?).ok().and_then(SqlType::from_oid);
    ty.ok_or_else(|| SqlError::unsupported("the input or output function of this type"))
}

fn parse(ty: SqlType, args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    if args.len() > 2 && integer(args, 2)? != -1 {
        return Err(SqlError::unsupported("a type modifier in a call of an input function"));
    }
    text_format::parse_in(ty, -1, text(args, 0)?, &context.text())
}

fn print(ty: SqlType, args: &[Datum], context: &EvalContext) -> Datum {
    Datum::text(text_format::to_string_in(ty, &args[0], context.session.current_style()))
}

fn send(ty: SqlType, args: &[Datum]) -> SqlResult<Datum> {
    let mut bytes = Vec::new();
    binary_format::send(ty, &args[0], &mut bytes)?;
    Ok(Datum::Bytea(bytes.into()))
}
