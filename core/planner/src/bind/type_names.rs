//! Resolution of built-in type names and type modifiers.

use basalt_ast::{Expr, QualifiedName, TypeName, Value};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::SqlType;
use basalt_types::bit_string::BITS_MAX;
use basalt_types::datetime::interval_fields::IntervalFields;

/// The type modifier that means "unspecified", as in PostgreSQL.
pub const NO_TYPMOD: i32 = -1;
/// The offset that PostgreSQL adds to a length or precision to form a type modifier (`VARHDRSZ`).
const TYPMOD_HEADER: i32 = 4;
const CHARACTERS_MAX: u64 = 10_485_760;
const PRECISION_MAX: u64 = 1_000;

/// Resolves the name of a built-in type to the type and its type modifier.
///
/// # Errors
/// `42704` for an unknown name, `0A000` for a PostgreSQL type that is not supported, `22023` for a
/// length or precision out of range.
pub fn resolve(ty: &TypeName) -> SqlResult<(SqlType, i32)> {
    let (element, typmod) = element_type(ty)?;
    if !ty.is_array {
        return Ok((element, typmod));
    }
    // An array has the type modifier of its elements, and its type does not depend on the number of
    // dimensions.
    let element = if element.is_vector() { element } else { element.element().unwrap_or(element) };
    match element.array() {
        Some(array) => Ok((array, typmod)),
        None => Err(SqlError::unsupported(format_args!("type {}[]", element.sql_name()))),
    }
}

/// Returns the type to cast `value` to in place of `ty`, if `text` stands for `ty` in the system
/// catalogs and `value` is NULL or a column that has this type already. Tools write such casts to
/// get the same columns from each version of PostgreSQL.
pub fn stand_in(value: &Expr, value_type: SqlType, ty: &TypeName) -> Option<TypeName> {
    let value_type = value_type.with_collation(None);
    let is_array = match (ty.name.schema.as_deref(), ty.name.name.as_str()) {
        (Some(super::CATALOG_SCHEMA), "aclitem" | "pg_node_tree") => ty.is_array,
        (Some(super::CATALOG_SCHEMA), "anyarray") => value_type != SqlType::Text,
        _ => return None,
    };
    let text = if is_array { SqlType::Text.array()? } else { SqlType::Text };
    let is_unchanged = match value {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) => value_type == text,
        other => matches!(other, Expr::Value(Value::Null, _)),
    };
    is_unchanged.then(|| TypeName { name: QualifiedName::built_in("text"), is_array, ..ty.clone() })
}

fn numeric(precision: u64, scale: i64) -> SqlResult<i32> {
    if !(1..=PRECISION_MAX).contains(&precision) {
        let message =
            format!("NUMERIC precision {precision} must be between 1 and {PRECISION_MAX}");
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    }
    if !(-(PRECISION_MAX as i64)..=PRECISION_MAX as i64).contains(&scale) {
        let message = format!("NUMERIC scale {scale} must be between -1000 and 1000");
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    }
    Ok(((precision as i32) << 16 | scale as i32 & 0x7ff) + TYPMOD_HEADER)
}

/// Returns the typmod for a `length` in characters. `name` is the type's name in error messages.
fn characters(name: &str, length: u64) -> SqlResult<i32> {
    checked_length(name, length, CHARACTERS_MAX).map(|length| length + TYPMOD_HEADER)
}

/// Fails with `22023` unless the `length` of the type `name` is between 1 and `max`.
fn checked_length(name: &str, length: u64, max: u64) -> SqlResult<i32> {
    let limit = match length {
        0 => "must be at least 1".to_owned(),
        _ if length > max => format!("cannot exceed {max}"),
        _ => return Ok(length as i32),
    };
    let message = format!("length for type {name} {limit}");
    Err(SqlError::new(SqlState::InvalidParameterValue, message))
}

/// Returns the `interval` type and its modifier for an optional field restriction, such as
/// `day to second`, and an optional fractional precision.
pub fn interval(fields: Option<&str>, precision: Option<u64>) -> SqlResult<(SqlType, i32)> {
    let fields = match fields {
        None => IntervalFields::ALL,
        Some(name) => IntervalFields::from_name(name)
            .ok_or_else(|| SqlError::new(SqlState::SyntaxError, "invalid fields of an interval"))?,
    };
    Ok((SqlType::Interval, fields.typmod(precision.map(|digits| digits.min(6) as i32))))
}

/// Resolves the name and the modifiers of `ty`, without its array bounds.
fn element_type(ty: &TypeName) -> SqlResult<(SqlType, i32)> {
    let (qualified, fields) = (&ty.name, ty.interval_fields.as_deref());
    let modifiers = &ty.modifiers;
    if qualified.schema.as_deref() == Some("information_schema")
        && let Some(base) = standard_domain(&qualified.name)
    {
        return Ok(base);
    }
    let undefined = || Err(undefined_type(qualified));
    if qualified.schema.as_deref().is_some_and(|schema| schema != super::CATALOG_SCHEMA) {
        return undefined();
    }
    let (name, is_array) = match qualified.name.strip_prefix('_') {
        Some(element) if !is_own_name(element) => (element, true),
        _ => (qualified.name.as_str(), false),
    };
    let known = match name {
        "name" => Some(SqlType::Name),
        "oid" => Some(SqlType::Oid),
        "xid" => Some(SqlType::Xid),
        "cid" => Some(SqlType::Cid),
        "xml" => Some(SqlType::Xml),
        "tid" => Some(SqlType::Tid),
        "char" => Some(SqlType::Char),
        "bpchar" => Some(SqlType::Bpchar),
        "timestamptz" | "datetime" => Some(SqlType::TimestampTz),
        "timestamp" => Some(SqlType::Timestamp),
        "date" => Some(SqlType::Date),
        "time" => Some(SqlType::Time),
        "timetz" => Some(SqlType::TimeTz),
        "interval" => Some(SqlType::Interval),
        "uuid" => Some(SqlType::Uuid),
        "json" => Some(SqlType::Json),
        "jsonb" => Some(SqlType::Jsonb),
        "jsonpath" => Some(SqlType::Jsonpath),
        "int4range" => Some(SqlType::Int4Range),
        "int8range" => Some(SqlType::Int8Range),
        "numrange" => Some(SqlType::NumRange),
        "daterange" => Some(SqlType::DateRange),
        "tsrange" => Some(SqlType::TsRange),
        "tstzrange" => Some(SqlType::TstzRange),
        "inet" => Some(SqlType::Inet),
        "cidr" => Some(SqlType::Cidr),
        "pg_lsn" => Some(SqlType::PgLsn),
        "xid8" => Some(SqlType::Xid8),
        "pg_snapshot" => Some(SqlType::PgSnapshot),
        "txid_snapshot" => Some(SqlType::TxidSnapshot),
        "bit" => Some(SqlType::Bit),
        "varbit" => Some(SqlType::Varbit),
        "macaddr" => Some(SqlType::Macaddr),
        "macaddr8" => Some(SqlType::Macaddr8),
        "money" => Some(SqlType::Money),
        "point" => Some(SqlType::Point),
        "record" => Some(SqlType::Record),
        "int4multirange" => Some(SqlType::Int4Multirange),
        "int8multirange" => Some(SqlType::Int8Multirange),
        "nummultirange" => Some(SqlType::NumMultirange),
        "datemultirange" => Some(SqlType::DateMultirange),
        "tsmultirange" => Some(SqlType::TsMultirange),
        "tstzmultirange" => Some(SqlType::TstzMultirange),
        "bytea" => Some(SqlType::Bytea),
        "int2" => Some(SqlType::Int2),
        "int4" => Some(SqlType::Int4),
        "int8" => Some(SqlType::Int8),
        "float4" => Some(SqlType::Float4),
        "float8" | "double" => Some(SqlType::Float8),
        "numeric" => Some(SqlType::Numeric),
        "bool" => Some(SqlType::Bool),
        "text" | "string" => Some(SqlType::Text),
        "varchar" => Some(SqlType::Varchar),
        "void" => Some(SqlType::Void),
        "refcursor" => Some(SqlType::Refcursor),
        "regclass" => Some(SqlType::Regclass),
        "regtype" => Some(SqlType::Regtype),
        "regproc" => Some(SqlType::Regproc),
        "regprocedure" => Some(SqlType::Regprocedure),
        "regoper" => Some(SqlType::Regoper),
        "regoperator" => Some(SqlType::Regoperator),
        "regnamespace" => Some(SqlType::Regnamespace),
        "tsvector" => Some(SqlType::TsVector),
        "tsquery" => Some(SqlType::TsQuery),
        "regconfig" => Some(SqlType::Regconfig),
        "regdictionary" => Some(SqlType::Regdictionary),
        "regrole" => Some(SqlType::Regrole),
        "int2vector" => Some(SqlType::Int2Vector),
        "oidvector" => Some(SqlType::OidVector),
        _ => None,
    };
    match known {
        Some(ty) if is_array && ty.array().is_none() => undefined(),
        Some(ty) => {
            let typmod = modifier(ty, modifiers, fields)?;
            Ok((ty.array().filter(|_| is_array).unwrap_or(ty), typmod))
        }
        None if is_unsupported_type(&qualified.name) => {
            Err(SqlError::unsupported(format_args!("type {}", qualified.name)))
        }
        None => undefined(),
    }
}

/// Returns the typmod of `ty` for its `modifiers` and, if it is an interval, its `fields`.
fn modifier(ty: SqlType, modifiers: &[String], fields: Option<&str>) -> SqlResult<i32> {
    use SqlType::{
        Bit, Bpchar, Interval, Numeric, Time, TimeTz, Timestamp, TimestampTz, Varbit, Varchar,
    };
    let unsupported = || SqlError::unsupported(format_args!("type {}", ty.name()));
    let number = |text: &String| text.parse::<u64>().map_err(|_| unsupported());
    match (ty, modifiers) {
        (Interval, [] | [_]) => Ok(interval(fields, modifiers.first().map(number).transpose()?)?.1),
        (_, []) => Ok(NO_TYPMOD),
        (Bpchar, [length]) => characters("char", number(length)?),
        (Varchar, [length]) => characters("varchar", number(length)?),
        (Bit | Varbit, [length]) => checked_length(&ty.name(), number(length)?, BITS_MAX as u64),
        // As in PostgreSQL, a precision beyond microseconds is reduced.
        (Time | TimeTz | Timestamp | TimestampTz, [digits]) => Ok(number(digits)?.min(6) as i32),
        (Numeric, [precision]) => numeric(number(precision)?, 0),
        (Numeric, [precision, scale]) => {
            numeric(number(precision)?, scale.parse().map_err(|_| unsupported())?)
        }
        _ => Err(unsupported()),
    }
}

/// Returns the typmod of a type `ty` of an extension for its `modifiers`, of which there is one at
/// least.
///
/// # Errors
/// `42601` if the type has no modifier, and `22023` if they are invalid.
pub fn provided_modifier(ty: SqlType, modifiers: &[String]) -> SqlResult<i32> {
    let Some(modifier) = ty.provided().and_then(|def| def.modifier) else {
        let message = format!("type modifier is not allowed for type \"{}\"", ty.name());
        return Err(SqlError::new(SqlState::SyntaxError, message));
    };
    let number = modifiers[0].parse::<i32>().ok().filter(|_| modifiers.len() == 1);
    let number = number
        .ok_or_else(|| SqlError::new(SqlState::InvalidParameterValue, "invalid type modifier"))?;
    (modifier.validate)(ty, number).map(|()| number)
}

/// Returns the `42704` error for a type `name` that does not exist.
pub fn undefined_type(name: &QualifiedName) -> SqlError {
    SqlError::new(SqlState::UndefinedObject, format!("type \"{}\" does not exist", name.display()))
}

/// Returns whether `name` is a type name of Picodata that PostgreSQL does not have.
pub fn is_own_name(name: &str) -> bool {
    matches!(name, "datetime" | "double" | "string" | "unsigned")
}

/// Returns the base type and modifier of the domain `name` in `information_schema`, if there is
/// one.
fn standard_domain(name: &str) -> Option<(SqlType, i32)> {
    Some(match name {
        "cardinal_number" => (SqlType::Int4, NO_TYPMOD),
        "character_data" => (SqlType::Varchar, NO_TYPMOD),
        "sql_identifier" => (SqlType::Name, NO_TYPMOD),
        "time_stamp" => (SqlType::TimestampTz, 2),
        "yes_or_no" => (SqlType::Varchar, 3 + TYPMOD_HEADER),
        _ => return None,
    })
}

/// Returns whether `name` is a PostgreSQL or Picodata type that Basalt does not support.
fn is_unsupported_type(name: &str) -> bool {
    const NAMES: &[&str] = &[
        "serial",
        "serial2",
        "serial4",
        "serial8",
        "bigserial",
        "smallserial",
        "line",
        "lseg",
        "box",
        "path",
        "polygon",
        "circle",
        "regoperator",
        "refcursor",
        "regcollation",
        "unsigned",
        "xid",
        "anyelement",
        "anycompatiblerange",
        "anymultirange",
        "anycompatiblemultirange",
    ];
    NAMES.contains(&name)
}
