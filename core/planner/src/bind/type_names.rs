//! Resolution of built-in type names and type modifiers.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::identifiers::QualifiedName;
use basalt_parser::object_name;
use basalt_types::SqlType;
use basalt_types::bit_string::BITS_MAX;
use basalt_types::datetime::interval_fields::IntervalFields;
use sqlparser::ast::{
    ArrayElemTypeDef, CharacterLength, DataType, ExactNumberInfo, GeometricTypeKind, ObjectName,
    TimezoneInfo,
};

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
pub fn resolve(ty: &DataType) -> SqlResult<(SqlType, i32)> {
    let plain = |ty: SqlType| Ok((ty, NO_TYPMOD));
    match ty {
        DataType::Bool | DataType::Boolean => plain(SqlType::Bool),
        DataType::SmallInt(None) | DataType::Int2(None) => plain(SqlType::Int2),
        DataType::Int(None) | DataType::Integer(None) | DataType::Int4(None) => {
            plain(SqlType::Int4)
        }
        DataType::BigInt(None) | DataType::Int8(None) => plain(SqlType::Int8),
        DataType::Real | DataType::Float4 => plain(SqlType::Float4),
        DataType::Float(precision) => float(precision),
        DataType::Float8 | DataType::DoublePrecision => plain(SqlType::Float8),
        DataType::Numeric(info) | DataType::Decimal(info) | DataType::Dec(info) => numeric(info),
        DataType::Text => plain(SqlType::Text),
        DataType::Varchar(length)
        | DataType::CharacterVarying(length)
        | DataType::CharVarying(length) => characters(SqlType::Varchar, "varchar", length, None),
        DataType::Char(length) | DataType::Character(length) => {
            characters(SqlType::Bpchar, "char", length, Some(1))
        }
        DataType::Bytea => plain(SqlType::Bytea),
        DataType::Bit(length) => bits(SqlType::Bit, length.or(Some(1))),
        DataType::BitVarying(length) | DataType::VarBit(length) => bits(SqlType::Varbit, *length),
        DataType::GeometricType(GeometricTypeKind::Point) => plain(SqlType::Point),
        DataType::Date => plain(SqlType::Date),
        DataType::Timestamp(precision, zone) => timestamp(*precision, zone),
        DataType::Time(precision, zone) => {
            let (ty, typmod) = timestamp(*precision, zone)?;
            let is_zoned = ty == SqlType::TimestampTz;
            Ok((if is_zoned { SqlType::TimeTz } else { SqlType::Time }, typmod))
        }
        DataType::Interval { fields, precision } => {
            let fields = fields.as_ref().map(|fields| fields.to_string().to_lowercase());
            interval(fields.as_deref(), *precision)
        }
        DataType::Uuid => plain(SqlType::Uuid),
        DataType::JSON => plain(SqlType::Json),
        DataType::JSONB => plain(SqlType::Jsonb),
        DataType::TsVector => plain(SqlType::TsVector),
        DataType::TsQuery => plain(SqlType::TsQuery),
        DataType::Regclass => plain(SqlType::Regclass),
        DataType::Array(element) => array(element),
        DataType::Custom(name, arguments) => custom(name, arguments),
        other => Err(SqlError::unsupported(format_args!("type {}", lower(other)))),
    }
}

fn lower(ty: &DataType) -> String {
    ty.to_string().to_lowercase()
}

fn float(precision: &ExactNumberInfo) -> SqlResult<(SqlType, i32)> {
    match precision {
        ExactNumberInfo::None => Ok((SqlType::Float8, NO_TYPMOD)),
        ExactNumberInfo::Precision(1..=24) => Ok((SqlType::Float4, NO_TYPMOD)),
        ExactNumberInfo::Precision(25..=53) => Ok((SqlType::Float8, NO_TYPMOD)),
        ExactNumberInfo::Precision(0) => Err(SqlError::new(
            SqlState::InvalidParameterValue,
            "precision for type float must be at least 1 bit",
        )),
        _ => Err(SqlError::new(
            SqlState::InvalidParameterValue,
            "precision for type float must be less than 54 bits",
        )),
    }
}

fn numeric(info: &ExactNumberInfo) -> SqlResult<(SqlType, i32)> {
    let (precision, scale) = match info {
        ExactNumberInfo::None => return Ok((SqlType::Numeric, NO_TYPMOD)),
        ExactNumberInfo::Precision(precision) => (*precision, 0),
        ExactNumberInfo::PrecisionAndScale(precision, scale) => (*precision, *scale),
    };
    if !(1..=PRECISION_MAX).contains(&precision) {
        let message =
            format!("NUMERIC precision {precision} must be between 1 and {PRECISION_MAX}");
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    }
    if !(-(PRECISION_MAX as i64)..=PRECISION_MAX as i64).contains(&scale) {
        let message = format!("NUMERIC scale {scale} must be between -1000 and 1000");
        return Err(SqlError::new(SqlState::InvalidParameterValue, message));
    }
    Ok((SqlType::Numeric, ((precision as i32) << 16 | scale as i32 & 0x7ff) + TYPMOD_HEADER))
}

fn characters(
    ty: SqlType,
    name: &str,
    length: &Option<CharacterLength>,
    default: Option<i32>,
) -> SqlResult<(SqlType, i32)> {
    let invalid = |message: String| Err(SqlError::new(SqlState::InvalidParameterValue, message));
    match length {
        None => Ok((ty, default.map_or(NO_TYPMOD, |n| n + TYPMOD_HEADER))),
        Some(CharacterLength::Max) => Err(SqlError::unsupported("a length of MAX")),
        Some(CharacterLength::IntegerLength { length: 0, .. }) => {
            invalid(format!("length for type {name} must be at least 1"))
        }
        Some(CharacterLength::IntegerLength { length, .. }) if *length > CHARACTERS_MAX => {
            invalid(format!("length for type {name} cannot exceed {CHARACTERS_MAX}"))
        }
        Some(CharacterLength::IntegerLength { length, .. }) => {
            Ok((ty, *length as i32 + TYPMOD_HEADER))
        }
    }
}

fn bits(ty: SqlType, length: Option<u64>) -> SqlResult<(SqlType, i32)> {
    let limit = match length {
        None => return Ok((ty, NO_TYPMOD)),
        Some(0) => "must be at least 1".to_owned(),
        Some(length) if length > BITS_MAX as u64 => format!("cannot exceed {BITS_MAX}"),
        Some(length) => return Ok((ty, length as i32)),
    };
    let message = format!("length for type {} {limit}", ty.info().name);
    Err(SqlError::new(SqlState::InvalidParameterValue, message))
}

fn timestamp(precision: Option<u64>, zone: &TimezoneInfo) -> SqlResult<(SqlType, i32)> {
    let ty = match zone {
        TimezoneInfo::None | TimezoneInfo::WithoutTimeZone => SqlType::Timestamp,
        TimezoneInfo::WithTimeZone | TimezoneInfo::Tz => SqlType::TimestampTz,
    };
    match precision {
        None => Ok((ty, NO_TYPMOD)),
        Some(digits) => Ok((ty, digits.min(6) as i32)),
    }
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

fn array(element: &ArrayElemTypeDef) -> SqlResult<(SqlType, i32)> {
    let (ArrayElemTypeDef::SquareBracket(inner, _) | ArrayElemTypeDef::Qualified(inner, _)) =
        element
    else {
        return Err(SqlError::unsupported("this array type"));
    };
    // An array has the type modifier of its elements, and its type does not depend on the number of
    // dimensions.
    let (inner, typmod) = resolve(inner)?;
    let inner = if inner.is_vector() { inner } else { inner.element().unwrap_or(inner) };
    match inner.array() {
        Some(ty) => Ok((ty, typmod)),
        None => Err(SqlError::unsupported(format_args!("type {}[]", inner.info().sql_name))),
    }
}

fn custom(name: &ObjectName, arguments: &[String]) -> SqlResult<(SqlType, i32)> {
    let qualified = object_name(name)?;
    if qualified.schema.as_deref() == Some("information_schema")
        && let Some(base) = standard_domain(&qualified.name)
    {
        return Ok(base);
    }
    let undefined = || Err(undefined_type(&qualified));
    if qualified.schema.as_deref().is_some_and(|schema| schema != super::CATALOG_SCHEMA) {
        return undefined();
    }
    if let ("datetime", [digits]) = (qualified.name.as_str(), arguments)
        && let Ok(digits) = digits.parse()
    {
        return timestamp(Some(digits), &TimezoneInfo::Tz);
    }
    let (name, is_array) = match qualified.name.strip_prefix('_') {
        Some(element) if !is_own_name(element) => (element, true),
        _ => (qualified.name.as_str(), false),
    };
    let known = match name {
        "name" => Some(SqlType::Name),
        "oid" => Some(SqlType::Oid),
        "xid" => Some(SqlType::Xid),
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
            let typmod = modifier(ty, arguments)?;
            Ok((ty.array().filter(|_| is_array).unwrap_or(ty), typmod))
        }
        None if is_unsupported_type(&qualified.name) => {
            Err(SqlError::unsupported(format_args!("type {}", qualified.name)))
        }
        None => undefined(),
    }
}

/// Returns the type modifier for the `arguments` after the catalog name of `ty`, as in `bpchar(3)`.
fn modifier(ty: SqlType, arguments: &[String]) -> SqlResult<i32> {
    use SqlType::{Bit, Bpchar, Numeric, Time, TimeTz, Timestamp, TimestampTz, Varbit, Varchar};
    let numbers: Option<Vec<u64>> = arguments.iter().map(|text| text.parse().ok()).collect();
    let length = |length| Some(CharacterLength::IntegerLength { length, unit: None });
    let (_, typmod) = match (ty, numbers.as_deref()) {
        (_, Some([])) => return Ok(NO_TYPMOD),
        (Bpchar, Some(&[count])) => characters(ty, "char", &length(count), None)?,
        (Varchar, Some(&[count])) => characters(ty, "varchar", &length(count), None)?,
        (Bit | Varbit, Some(&[count])) => bits(ty, Some(count))?,
        (Time | TimeTz | Timestamp | TimestampTz, Some(&[digits])) => {
            timestamp(Some(digits), &TimezoneInfo::None)?
        }
        (Numeric, Some(&[precision])) => numeric(&ExactNumberInfo::Precision(precision))?,
        (Numeric, Some(&[precision, scale])) => {
            let scale = i64::try_from(scale).unwrap_or(i64::MAX);
            numeric(&ExactNumberInfo::PrecisionAndScale(precision, scale))?
        }
        _ => return Err(SqlError::unsupported(format_args!("type {}", ty.info().name))),
    };
    Ok(typmod)
}

/// Returns the `42704` error for a type `name` that does not exist.
pub fn undefined_type(name: &QualifiedName) -> SqlError {
    SqlError::new(SqlState::UndefinedObject, format!("type \"{}\" does not exist", name.display()))
}

/// Returns whether `name` is a type name of Picodata that PostgreSQL does not have.
pub fn is_own_name(name: &str) -> bool {
    matches!(name, "datetime" | "double" | "string" | "unsigned")
}

/// Returns the base type and modifier of the domain `name` in `information_schema`, if there is one.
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
        "xml",
        "line",
        "lseg",
        "box",
        "path",
        "polygon",
        "circle",
        "regoperator",
        "refcursor",
        "regcollation",
        "txid_snapshot",
        "pg_snapshot",
        "unsigned",
        "xid",
        "cid",
        "anyelement",
        "anycompatiblerange",
        "anymultirange",
        "anycompatiblemultirange",
    ];
    NAMES.contains(&name)
}
