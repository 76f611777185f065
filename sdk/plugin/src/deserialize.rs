//! The reading of result rows into any type that implements `Deserialize`.

use basalt_plugin_abi::protocol::Value;
use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use uuid::Uuid;

/// A row, which can be read as a sequence or as a map.
pub(crate) struct RowDeserializer<'a> {
    pub columns: &'a [String],
    pub values: Vec<Value>,
}

struct ValueDeserializer(Value);

impl RowDeserializer<'_> {
    fn visit_map<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let values = self.values.into_iter().map(ValueDeserializer);
        MapDeserializer::new(self.columns.iter().cloned().zip(values)).deserialize_any(visitor)
    }
}

impl<'de> Deserializer<'de> for RowDeserializer<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        SeqDeserializer::new(self.values.into_iter().map(ValueDeserializer))
            .deserialize_any(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.visit_map(visitor)
    }

    /// Matches fields by name if the columns have their names, and otherwise by position.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let has_names =
            fields.iter().all(|field| self.columns.iter().any(|column| column == field));
        match has_names || fields.len() != self.columns.len() {
            true => self.visit_map(visitor),
            false => self.deserialize_any(visitor),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct enum identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for ValueDeserializer {
    type Deserializer = ValueDeserializer;

    fn into_deserializer(self) -> ValueDeserializer {
        self
    }
}

impl<'de> Deserializer<'de> for ValueDeserializer {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_unit(),
            Value::Bool(flag) => visitor.visit_bool(flag),
            Value::Int(number) | Value::Timestamp(number) => visitor.visit_i64(number),
            Value::Float(number) => visitor.visit_f64(number),
            Value::Numeric(text) => match (text.parse(), text.parse()) {
                (Ok(integer), _) => visitor.visit_i64(integer),
                (_, Ok(fraction)) => visitor.visit_f64(fraction),
                _ => visitor.visit_string(text),
            },
            Value::Text(text) => visitor.visit_string(text),
            Value::Bytes(bytes) => SeqDeserializer::new(bytes.into_iter()).deserialize_any(visitor),
            Value::Uuid(bytes) => visitor.visit_string(Uuid::from_bytes(bytes).to_string()),
            Value::Array(values) => {
                RowDeserializer { columns: &[], values }.deserialize_any(visitor)
            }
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0 == Value::Null { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Numeric(text) => visitor.visit_string(text),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.0 {
            Value::Text(label) => visitor.visit_enum(label.into_deserializer()),
            _ => self.deserialize_any(visitor),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str bytes byte_buf unit
        unit_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Pair {
        a: u8,
        b: Option<f64>,
    }

    fn read<T: for<'de> Deserialize<'de>>(
        columns: [&str; 2],
        values: [Value; 2],
    ) -> Result<T, Error> {
        T::deserialize(RowDeserializer {
            columns: &columns.map(str::to_owned),
            values: values.into(),
        })
    }

    #[test]
    fn uuid_of_picodata_is_read_from_a_row_and_written_as_text() {
        use crate::system::tarantool::uuid::Uuid;
        let (id, _): (Uuid, i64) =
            read(["a", "b"], [Value::Uuid([0xab; 16]), Value::Int(1)]).unwrap();
        assert_eq!(id, Uuid::from_bytes([0xab; 16]));
        assert_eq!(serde_json::to_string(&id).unwrap(), "\"abababab-abab-abab-abab-abababababab\"");
    }

    #[test]
    fn structs_are_read_by_name_or_else_by_position() {
        let half = || Value::Numeric("0.5".into());
        assert_eq!(read(["b", "a"], [half(), Value::Int(1)]), Ok(Pair { a: 1, b: Some(0.5) }));
        assert_eq!(read(["x", "y"], [Value::Int(1), Value::Null]), Ok(Pair { a: 1, b: None }));
        assert_eq!(
            read(["x", "y"], [half(), Value::Bytes(vec![1])]),
            Ok(("0.5".to_owned(), vec![1_u8]))
        );
        assert!(read::<Pair>(["a", "b"], [Value::Int(256), Value::Null]).is_err());
    }
}
