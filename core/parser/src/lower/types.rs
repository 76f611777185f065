//! Lowering of type names.

use basalt_ast::{QualifiedName, TypeName};
use basalt_base::{SqlError, SqlResult, SqlState};
use sqlparser::ast::{
    self as sql, ArrayElemTypeDef, CharacterLength, DataType, ExactNumberInfo, TimezoneInfo,
};

use super::{Lowering, qualified_name, syntax_error};

impl Lowering<'_> {
    pub fn type_name(&mut self, mut ty: &mut DataType) -> SqlResult<TypeName> {
        let mut is_array = false;
        while let DataType::Array(array) = ty {
            let (ArrayElemTypeDef::SquareBracket(element, _)
            | ArrayElemTypeDef::Qualified(element, _)) = array
            else {
                return Err(SqlError::unsupported("this array type"));
            };
            (ty, is_array) = (&mut **element, true);
        }
        let element = match ty {
            DataType::Custom(name, modifiers) => {
                let modifiers = modifiers.drain(..).map(modifier_text).collect();
                TypeName { modifiers, ..TypeName::new(self.name(name)?) }
            }
            DataType::Interval { fields, precision } => TypeName {
                interval_fields: fields.as_ref().map(|fields| fields.to_string().to_lowercase()),
                ..standard("interval", *precision)
            },
            other => keyword_type(other)?,
        };
        Ok(TypeName { is_array, ..element })
    }

    /// Converts the type in `type 'text'`, where `character` and `bit` have no default length.
    pub fn literal_type(&mut self, ty: &mut DataType) -> SqlResult<TypeName> {
        match ty {
            DataType::Char(None) | DataType::Character(None) => Ok(standard("bpchar", None)),
            DataType::Bit(None) => Ok(standard("bit", None)),
            other => self.type_name(other),
        }
    }

    /// Converts the `name` in `name%TYPE`.
    pub fn column_type(&mut self, name: &mut sql::ObjectName) -> SqlResult<TypeName> {
        let mut parts = self.parts(name)?;
        let column = parts.pop().expect("a name has a part");
        if parts.is_empty() {
            let name = column.value;
            return Err(syntax_error(format!(
                "improper %TYPE reference (too few dotted names): {name}"
            )));
        }
        Ok(TypeName { column: Some(column), ..TypeName::new(qualified_name(parts)?) })
    }
}

fn modifier_text(modifier: sql::TypeModifier) -> String {
    match modifier {
        sql::TypeModifier::Identifier(name) => name.to_string(),
        sql::TypeModifier::Number(text, _) | sql::TypeModifier::String(text) => text,
    }
}

/// Returns the built-in type `name`, for a spelling that is a keyword in PostgreSQL.
fn standard(name: &str, modifier: Option<u64>) -> TypeName {
    let modifiers = modifier.iter().map(u64::to_string).collect();
    TypeName { modifiers, ..TypeName::new(QualifiedName::built_in(name)) }
}

/// Returns the type `name`, for a spelling that is a keyword only in sqlparser. As in PostgreSQL,
/// the search path applies to it.
fn ordinary(name: &str, modifier: Option<u64>) -> TypeName {
    TypeName { name: QualifiedName::plain(name), ..standard(name, modifier) }
}

/// Converts a type for which sqlparser has a keyword.
fn keyword_type(ty: &DataType) -> SqlResult<TypeName> {
    use DataType as T;
    use TimezoneInfo::{Tz, WithTimeZone};
    let length = |length: &Option<CharacterLength>| match length {
        Some(CharacterLength::IntegerLength { length, .. }) => Ok(Some(*length)),
        Some(CharacterLength::Max) => Err(SqlError::unsupported("a length of MAX")),
        None => Ok(None),
    };
    Ok(match ty {
        T::Boolean => standard("bool", None),
        T::SmallInt(None) => standard("int2", None),
        T::Int(None) | T::Integer(None) => standard("int4", None),
        T::BigInt(None) => standard("int8", None),
        T::Real => standard("float4", None),
        T::DoublePrecision => standard("float8", None),
        T::Float(precision) => standard(float_name(precision)?, None),
        T::Numeric(digits) | T::Decimal(digits) | T::Dec(digits) => numeric(digits),
        T::Varchar(limit) | T::CharacterVarying(limit) | T::CharVarying(limit) => {
            standard("varchar", length(limit)?)
        }
        T::Char(count) | T::Character(count) => standard("bpchar", length(count)?.or(Some(1))),
        T::Bit(count) => standard("bit", count.or(Some(1))),
        T::BitVarying(limit) => standard("varbit", *limit),
        T::VarBit(limit) => ordinary("varbit", *limit),
        T::Time(precision, Tz) => ordinary("timetz", *precision),
        T::Time(precision, WithTimeZone) => standard("timetz", *precision),
        T::Time(precision, _) => standard("time", *precision),
        T::Timestamp(precision, Tz) => ordinary("timestamptz", *precision),
        T::Timestamp(precision, WithTimeZone) => standard("timestamptz", *precision),
        T::Timestamp(precision, _) => standard("timestamp", *precision),
        T::Bool
        | T::Bytea
        | T::Date
        | T::Float4
        | T::Float8
        | T::GeometricType(_)
        | T::Int2(None)
        | T::Int4(None)
        | T::Int8(None)
        | T::JSON
        | T::JSONB
        | T::Regclass
        | T::Text
        | T::TsQuery
        | T::TsVector
        | T::Uuid => ordinary(&ty.to_string().to_ascii_lowercase(), None),
        other => {
            let name = other.to_string().to_lowercase();
            return Err(SqlError::unsupported(format_args!("type {name}")));
        }
    })
}

fn numeric(digits: &ExactNumberInfo) -> TypeName {
    let modifiers = match digits {
        ExactNumberInfo::None => Vec::new(),
        ExactNumberInfo::Precision(precision) => vec![precision.to_string()],
        ExactNumberInfo::PrecisionAndScale(precision, scale) => {
            vec![precision.to_string(), scale.to_string()]
        }
    };
    TypeName { modifiers, ..standard("numeric", None) }
}

/// Returns the type that `float(precision)` stands for. The precision is in bits.
fn float_name(precision: &ExactNumberInfo) -> SqlResult<&'static str> {
    let limit = match precision {
        ExactNumberInfo::Precision(1..=24) => return Ok("float4"),
        ExactNumberInfo::None | ExactNumberInfo::Precision(25..=53) => return Ok("float8"),
        ExactNumberInfo::Precision(0) => "at least 1 bit",
        _ => "less than 54 bits",
    };
    let message = format!("precision for type float must be {limit}");
    Err(SqlError::new(SqlState::InvalidParameterValue, message))
}
