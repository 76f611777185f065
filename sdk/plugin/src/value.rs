//! The Rust types of SQL values.

use basalt_plugin_abi::protocol::{Value, ValueKind};
use uuid::Uuid;

use crate::runtime::next_column;
use crate::{Decimal, Error, Timestamp, serde_uuid};

/// A Rust type that represents an SQL value.
///
/// | Rust | SQL |
/// |---|---|
/// | `bool` | `boolean` |
/// | `i16`, `i32`, `i64`, `u16`, `u32`, `u64` | any integer type, if the value fits |
/// | `f32`, `f64` | `real`, `double precision`, `numeric` |
/// | [`Decimal`] | `numeric` |
/// | `String` | `text`, and the text form of every type that is not listed here |
/// | `serde_json::Value` | `json`, `jsonb` |
/// | `Vec<u8>` | `bytea` |
/// | [`Timestamp`] | `timestamptz`, `timestamp` |
/// | `uuid::Uuid`, [`tarantool::uuid::Uuid`](crate::system::tarantool::uuid::Uuid) | `uuid` |
/// | `Vec<T>` | an array |
/// | `Option<T>` | a value that may be null |
pub trait Column: Sized {
    /// The kind of SQL type that this type needs.
    const KIND: ValueKind;

    /// Converts a value for the database.
    fn to_value(&self) -> Value;

    /// Converts a value from the database.
    ///
    /// # Errors
    /// Fails if the value is null, out of range or of another kind.
    fn from_value(value: Value) -> Result<Self, Error>;
}

/// A list of values, such as a primary key or the arguments of a procedure: `()`, one [`Column`],
/// or a tuple of up to 12.
pub trait Columns: Sized {
    /// Returns the kind of each value.
    fn kinds() -> Vec<ValueKind>;

    /// Appends the values to `values`.
    fn append_to(&self, values: &mut Vec<Value>);

    /// Takes the values from `values`.
    ///
    /// # Errors
    /// As [`Column::from_value`].
    fn take_from(values: &mut impl Iterator<Item = Value>) -> Result<Self, Error>;
}

fn mismatch<T>(value: &Value) -> Error {
    let ty = std::any::type_name::<T>();
    match value {
        Value::Null => {
            Error::with_sqlstate("22004", format!("a null value cannot be read as {ty}"))
        }
        Value::Int(_) | Value::Numeric(_) => {
            Error::with_sqlstate("22003", format!("the number cannot be read as {ty}"))
        }
        _ => Error::with_sqlstate("42804", format!("the value cannot be read as {ty}")),
    }
}

/// Implements `Column` from a conversion in each direction.
macro_rules! column {
    ($ty:ty, $kind:ident, |$own:ident| $to:expr, $($pattern:pat => $from:expr),+) => {
        impl Column for $ty {
            const KIND: ValueKind = ValueKind::$kind;

            fn to_value(&self) -> Value {
                let $own = self;
                $to
            }

            fn from_value(value: Value) -> Result<Self, Error> {
                match value {
                    $($pattern => $from,)+
                    other => Err(mismatch::<Self>(&other)),
                }
            }
        }
    };
}

macro_rules! integers {
    ($($ty:ty),*) => {$(
        column!($ty, Int,
            |own| i64::try_from(i128::from(*own)).map_or_else(|_| Value::Numeric(own.to_string()), Value::Int),
            Value::Int(n) => Self::try_from(i128::from(n)).map_err(|_| mismatch::<Self>(&Value::Int(n))));
    )*};
}

integers!(i16, i32, i64, u16, u32, u64);
column!(bool, Bool, |own| Value::Bool(*own), Value::Bool(flag) => Ok(flag));
column!(f64, Float, |own| Value::Float(*own),
    Value::Float(x) => Ok(x), Value::Numeric(text) => text.parse().map_err(Error::invalid));
column!(f32, Float, |own| Value::Float(f64::from(*own)),
    Value::Float(x) => Ok(x as f32), Value::Numeric(text) => text.parse().map_err(Error::invalid));
column!(Decimal, Numeric, |own| Value::Numeric(own.0.clone()), Value::Numeric(text) => Ok(Decimal(text)));
column!(String, Text, |own| Value::Text(own.clone()), Value::Text(text) | Value::Numeric(text) => Ok(text));
column!(serde_json::Value, Text, |own| Value::Text(own.to_string()),
    Value::Text(text) => serde_json::from_str(&text).map_err(Error::invalid));
column!(Vec<u8>, Bytes, |own| Value::Bytes(own.clone()), Value::Bytes(bytes) => Ok(bytes));
column!(Timestamp, Timestamp, |own| Value::Timestamp(own.0), Value::Timestamp(us) => Ok(Timestamp(us)));
column!(Uuid, Uuid, |own| Value::Uuid(own.into_bytes()), Value::Uuid(bytes) => Ok(Uuid::from_bytes(bytes)));
column!(serde_uuid::Uuid, Uuid, |own| Value::Uuid(own.into_bytes()),
    Value::Uuid(bytes) => Ok(serde_uuid::Uuid::from_bytes(bytes)));

impl Column for Value {
    const KIND: ValueKind = ValueKind::Any;

    fn to_value(&self) -> Value {
        self.clone()
    }

    fn from_value(value: Value) -> Result<Value, Error> {
        Ok(value)
    }
}

impl<T: Column> Column for Option<T> {
    const KIND: ValueKind = T::KIND;

    fn to_value(&self) -> Value {
        self.as_ref().map_or(Value::Null, T::to_value)
    }

    fn from_value(value: Value) -> Result<Self, Error> {
        if matches!(value, Value::Null) { Ok(None) } else { T::from_value(value).map(Some) }
    }
}

impl<T: Column> Column for Vec<T> {
    const KIND: ValueKind = ValueKind::Array;

    fn to_value(&self) -> Value {
        Value::Array(self.iter().map(T::to_value).collect())
    }

    fn from_value(value: Value) -> Result<Self, Error> {
        match value {
            Value::Array(elements) => elements.into_iter().map(T::from_value).collect(),
            other => Err(mismatch::<Self>(&other)),
        }
    }
}

impl Columns for () {
    fn kinds() -> Vec<ValueKind> {
        Vec::new()
    }

    fn append_to(&self, _: &mut Vec<Value>) {}

    fn take_from(_: &mut impl Iterator<Item = Value>) -> Result<(), Error> {
        Ok(())
    }
}

impl<T: Column> Columns for T {
    fn kinds() -> Vec<ValueKind> {
        vec![T::KIND]
    }

    fn append_to(&self, values: &mut Vec<Value>) {
        values.push(self.to_value());
    }

    fn take_from(values: &mut impl Iterator<Item = Value>) -> Result<T, Error> {
        next_column(values)
    }
}

/// Implements `Columns` for a tuple and for each of its suffixes.
macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        tuples!(@one $first $($rest)*);
        tuples!($($rest)*);
    };
    (@one $($ty:ident)+) => {
        impl<$($ty: Column),+> Columns for ($($ty,)+) {
            fn kinds() -> Vec<ValueKind> {
                vec![$($ty::KIND),+]
            }

            #[allow(non_snake_case, reason = "the variables are named after their types")]
            fn append_to(&self, values: &mut Vec<Value>) {
                let ($($ty,)+) = self;
                values.extend([$($ty.to_value()),+]);
            }

            fn take_from(values: &mut impl Iterator<Item = Value>) -> Result<Self, Error> {
                Ok(($(next_column::<$ty>(values)?,)+))
            }
        }
    };
}

tuples!(A B C D E F G H I J K L);
