//! Functions with which tools describe objects and the server. Those without a body are evaluated
//! through [`crate::context::CatalogFunctions`].

use basalt_base::{SqlError, SqlResult};
use basalt_types::{Datum, SqlType};

use super::{integer, invalid_parameter, text};
use crate::function::{ANY, Function, row};

const TEXT: SqlType = SqlType::Text;
const TEXTS: SqlType = SqlType::TextArray;
const OID: SqlType = SqlType::Oid;
const INT4: SqlType = SqlType::Int4;
const BOOL: SqlType = SqlType::Bool;
const REGCLASS: SqlType = SqlType::Regclass;

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    // The conversions to arrays of OID alias types apply the element type's function to each
    // element.
    Function::catalog(15701, "_regclassin", &[SqlType::TextArray], SqlType::RegclassArray),
    Function::catalog(15702, "_regclassout", &[SqlType::OidArray], SqlType::RegclassArray),
    Function::catalog(15703, "_regtypein", &[SqlType::TextArray], SqlType::RegtypeArray),
    Function::catalog(15704, "_regtypeout", &[SqlType::OidArray], SqlType::RegtypeArray),
    Function::catalog(15705, "_regprocin", &[SqlType::TextArray], SqlType::RegprocArray),
    Function::catalog(15706, "_regprocout", &[SqlType::OidArray], SqlType::RegprocArray),
    Function::catalog(15707, "_regprocedurein", &[SqlType::TextArray], SqlType::RegprocedureArray),
    Function::catalog(15708, "_regprocedureout", &[SqlType::OidArray], SqlType::RegprocedureArray),
    Function::catalog(15709, "_regoperatorin", &[SqlType::TextArray], SqlType::RegoperatorArray),
    Function::catalog(15710, "_regoperatorout", &[SqlType::OidArray], SqlType::RegoperatorArray),
    Function::catalog(15711, "_regnamespacein", &[SqlType::TextArray], SqlType::RegnamespaceArray),
    Function::catalog(15712, "_regnamespaceout", &[SqlType::OidArray], SqlType::RegnamespaceArray),
    Function::catalog(15713, "_regrolein", &[SqlType::TextArray], SqlType::RegroleArray),
    Function::catalog(15714, "_regroleout", &[SqlType::OidArray], SqlType::RegroleArray),
    Function::catalog(3476, "to_regoperator", &[TEXT], SqlType::Regoperator),
    Function::catalog(3537, "pg_describe_object", &[OID, OID, INT4], TEXT),
    // Each output column of `pg_identify_object` is a function that returns an array of one value.
    Function::catalog(3839, "pg_identify_object_type", &[OID, OID, INT4], TEXTS),
    Function::catalog(15_715, "pg_identify_object_schema", &[OID, OID, INT4], TEXTS),
    Function::catalog(15_716, "pg_identify_object_name", &[OID, OID, INT4], TEXTS),
    Function::catalog(15_717, "pg_identify_object_identity", &[OID, OID, INT4], TEXTS),
    // The result is the text of a record, which the binder converts.
    Function::catalog(3078, "pg_sequence_parameters", &[OID], TEXT),
    Function::catalog(1573, "pg_get_ruledef", &[OID], TEXT),
    Function::catalog(2504, "pg_get_ruledef", &[OID, BOOL], TEXT),
    Function::catalog(3159, "pg_get_viewdef", &[OID, INT4], TEXT),
    Function::catalog(3808, "pg_get_function_arg_default", &[OID, INT4], TEXT),
    Function::catalog(636, "pg_indexam_has_property", &[OID, TEXT], BOOL),
    Function::catalog(637, "pg_index_has_property", &[REGCLASS, TEXT], BOOL),
    Function::catalog(638, "pg_index_column_has_property", &[REGCLASS, INT4, TEXT], BOOL),
    Function::catalog(2332, "pg_relation_size", &[REGCLASS, TEXT], SqlType::Int8).volatile(),
    Function::catalog(817, "current_query", &[], TEXT),
    Function::catalog(2196, "inet_client_addr", &[], SqlType::Inet),
    Function::catalog(2197, "inet_client_port", &[], INT4),
    Function::catalog(2198, "inet_server_addr", &[], SqlType::Inet),
    Function::catalog(2199, "inet_server_port", &[], INT4),
    // These belong to `information_schema`.
    Function::catalog(15_718, "_pg_char_max_length", &[OID, INT4], INT4),
    Function::catalog(15_719, "_pg_char_octet_length", &[OID, INT4], INT4),
    Function::catalog(15_720, "_pg_numeric_precision", &[OID, INT4], INT4),
    Function::catalog(15_721, "_pg_numeric_precision_radix", &[OID, INT4], INT4),
    Function::catalog(15_722, "_pg_numeric_scale", &[OID, INT4], INT4),
    Function::catalog(15_723, "_pg_datetime_precision", &[OID, INT4], INT4),
    Function::catalog(15_726, "_pg_interval_type", &[OID, INT4], TEXT),
    Function::catalog(15_724, "_pg_index_position", &[OID, SqlType::Int2], INT4),
    row(1268, "parse_ident", &[TEXT, BOOL], TEXTS, |a, _| parse_ident(text(a, 0)?, a[1] == Datum::Bool(true))),
    row(15_725, "parse_ident", &[TEXT], TEXTS, |a, _| parse_ident(text(a, 0)?, true)),
    row(710, "getpgusername", &[], SqlType::Name, |_, c| Ok(Datum::Text(c.session.current_user.clone()))).stable(),
    row(2319, "pg_encoding_max_length", &[INT4], INT4, |a, _| Ok(if integer(a, 0)? == 6 { Datum::Int4(4) } else { Datum::Null })),
    // There are no extended statistics, compressed values, log files, JIT compiler, stored
    // notifications or cached statistics.
    row(3415, "pg_get_statisticsobjdef", &[OID], TEXT, |_, _| Ok(Datum::Null)).stable(),
    row(6173, "pg_get_statisticsobjdef_expressions", &[OID], TEXTS, |_, _| Ok(Datum::Null)).stable(),
    row(2121, "pg_column_compression", &[ANY], TEXT, |_, _| Ok(Datum::Null)).stable(),
    row(3800, "pg_current_logfile", &[], TEXT, |_, _| Ok(Datum::Null)).stable(),
    row(315, "pg_jit_available", &[], BOOL, |_, _| Ok(Datum::Bool(false))).stable(),
    row(3296, "pg_notification_queue_usage", &[], SqlType::Float8, |_, _| Ok(Datum::Float8(0.0))).stable(),
    row(2230, "pg_stat_clear_snapshot", &[], SqlType::Void, |_, _| Ok(Datum::text(""))).volatile(),
    row(2137, "pg_stat_force_next_flush", &[], SqlType::Void, |_, _| Ok(Datum::text(""))).volatile(),
];

/// Splits a qualified name into its identifiers. Unless `is_strict`, any text may follow them.
fn parse_ident(name: &str, is_strict: bool) -> SqlResult<Datum> {
    let invalid = || invalid_parameter(format!("string is not a valid identifier: \"{name}\""));
    let (mut parts, mut rest) = (Vec::new(), name);
    loop {
        let (part, after) = identifier(rest.trim_start(), invalid)?;
        if part.is_empty() {
            return Err(match (rest.trim_start().starts_with('.'), parts.is_empty()) {
                (true, _) => invalid().with_detail("No valid identifier before \".\"."),
                (false, false) => invalid().with_detail("No valid identifier after \".\"."),
                (false, true) => invalid(),
            });
        }
        parts.push(Datum::text(part));
        match after.trim_start().strip_prefix('.') {
            Some(next) if parts.len() < basalt_base::limits::ARRAY_ELEMENTS_MAX => rest = next,
            _ if is_strict && !after.trim_start().is_empty() => return Err(invalid()),
            _ => return Ok(Datum::Array(parts.into())),
        }
    }
}

/// Returns the identifier at the start of `text`, which is empty if there is none, and the rest.
fn identifier(text: &str, invalid: impl Fn() -> SqlError) -> SqlResult<(String, &str)> {
    let Some(mut rest) = text.strip_prefix('"') else {
        let is_part = |at, c: char| {
            c.is_ascii_alphabetic()
                || c == '_'
                || !c.is_ascii()
                || at > 0 && (c.is_ascii_digit() || c == '$')
        };
        let end =
            text.char_indices().find(|(at, c)| !is_part(*at, *c)).map_or(text.len(), |(at, _)| at);
        return Ok((text[..end].to_ascii_lowercase(), &text[end..]));
    };
    let mut name = String::new();
    loop {
        let unclosed = || invalid().with_detail("String has unclosed double quotes.");
        let (before, after) = rest.split_once('"').ok_or_else(unclosed)?;
        name.push_str(before);
        match after.strip_prefix('"') {
            Some(more) => rest = more,
            None if name.is_empty() => {
                return Err(invalid().with_detail("Quoted identifier must not be empty."));
            }
            None => return Ok((name, after)),
        }
        name.push('"');
    }
}
