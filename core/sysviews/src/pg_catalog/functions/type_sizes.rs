//! The functions with which `information_schema` derives lengths and precisions from a type and its
//! modifier. Some drivers call them directly.

use basalt_types::{Datum, SqlType};

use crate::pg_catalog::information_schema::{
    character_lengths, datetime_precision, interval_type, numeric_sizes,
};

/// Evaluates one of these functions. Returns `None` for any other function.
pub(super) fn evaluate(function: &str, args: &[Datum]) -> Option<Datum> {
    let [Datum::Oid(oid), Datum::Int4(typmod)] = args else { return None };
    let (ty, typmod) = (SqlType::from_oid(*oid).unwrap_or(SqlType::Unknown), *typmod);
    let [precision, radix, scale] = numeric_sizes(ty, typmod);
    Some(match function {
        "_pg_char_max_length" => character_lengths(ty, typmod).0,
        "_pg_char_octet_length" => character_lengths(ty, typmod).1,
        "_pg_numeric_precision" => precision,
        "_pg_numeric_precision_radix" => radix,
        "_pg_numeric_scale" => scale,
        "_pg_datetime_precision" => datetime_precision(ty, typmod),
        "_pg_interval_type" => interval_type(ty, typmod),
        _ => return None,
    })
}
