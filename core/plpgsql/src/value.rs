//! The values and types of variables.

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_plan::Prepared;
use basalt_types::composite::{CompositeType, KeptShape};
use basalt_types::{Datum, Record, SqlType};

/// The declared type of a variable, field or result.
#[derive(Clone, Debug)]
pub struct Type {
    /// `Record` accepts a row of any type, and `Unknown` accepts any value.
    pub ty: SqlType,
    pub typmod: i32,
    /// The cast that checks the constraints, if the type is a domain.
    pub domain: Option<Arc<Prepared>>,
}

impl From<SqlType> for Type {
    fn from(ty: SqlType) -> Type {
        Type { ty, typmod: -1, domain: None }
    }
}

/// A value with its type.
#[derive(Clone, Debug)]
pub enum Value {
    /// A scalar, an array, a NULL of any type, or a row.
    Plain(SqlType, Datum),
    /// A row whose fields can be assigned. It keeps the definition of its type, which the routine
    /// may drop.
    Row(CompositeType, Vec<Datum>, KeptShape),
}

impl Value {
    pub fn text(text: impl Into<Arc<str>>) -> Value {
        Value::Plain(SqlType::Text, Datum::text(text))
    }

    pub fn null(ty: SqlType) -> Value {
        Value::Plain(ty, Datum::Null)
    }

    #[inline]
    pub fn row(ty: CompositeType, fields: Vec<Datum>) -> Value {
        Value::Row(ty, fields, ty.keep())
    }

    /// Returns a row of NULLs, as opposed to a NULL row.
    pub fn nulls(ty: CompositeType) -> Value {
        Value::row(ty, vec![Datum::Null; ty.shape().fields.len()])
    }

    pub fn ty(&self) -> SqlType {
        match self {
            Value::Plain(ty, _) => *ty,
            Value::Row(ty, ..) => SqlType::Composite(*ty),
        }
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Value::Plain(_, Datum::Null))
    }

    /// Returns the value as a statement parameter.
    pub fn to_datum(&self) -> Datum {
        match self {
            Value::Plain(_, datum) => datum.clone(),
            Value::Row(ty, fields, _) => Datum::Record(Record::new(*ty, fields.clone())),
        }
    }

    /// Like [`Value::to_datum`], without a copy.
    #[inline]
    pub fn into_datum(self) -> Datum {
        match self {
            Value::Plain(_, datum) => datum,
            Value::Row(ty, fields, _) => Datum::Record(Record::new(ty, fields)),
        }
    }

    /// Returns the value as a [`Value::Row`], if it is a row that is not NULL.
    #[inline(always)]
    pub fn expanded(self) -> SqlResult<Value> {
        let Value::Plain(declared, Datum::Record(record)) = &self else { return Ok(self) };
        record.check_depth()?;
        let ty = if let SqlType::Composite(ty) = declared { *ty } else { record.ty() };
        Ok(Value::row(ty, record.fields_as(ty)))
    }

    /// Returns the position of the field `name` in a value that has a composite type.
    pub fn position_of(&self, name: &str) -> Option<(CompositeType, usize)> {
        let SqlType::Composite(ty) = self.ty() else { return None };
        Some((ty, ty.shape().fields.iter().position(|field| field.name == name)?))
    }

    /// Returns the field `name` of an expanded row. All fields of a NULL row are NULL.
    pub fn field(&self, name: &str) -> Option<Value> {
        if let Value::Row(_, fields, shape) = self {
            let at = shape.fields.iter().position(|field| field.name == name)?;
            return Some(Value::Plain(shape.fields[at].ty, fields[at].clone()));
        }
        let (ty, at) = self.position_of(name)?;
        Some(Value::null(ty.shape().fields[at].ty))
    }
}
