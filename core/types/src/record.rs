//! Row values and their text, wire and stored formats.
//!
//! A [`Record`] has its own type, so it can be compared, formatted and sent even where the query
//! knows it only as `record`.
//!
//! ```text
//!   CREATE TYPE pair AS (n int2, name text)       ROW(1, 'b,c')              ROW(NULL, 'd')
//!   text                                          (1,"b,c")                  (,d)
//!   stored: ID, length and value of each field    01 02 0001  02 03 622c63   02 01 64
//! ```
//!
//! The stored format omits NULL fields, and decoding skips IDs that the type does not have. A value
//! therefore stays readable after attributes are added or dropped. IDs and lengths are LEB128
//! integers. A value of the type `record` is preceded by the length and encoding of its own type.

use std::sync::Arc;

use basalt_base::codec::{Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{SqlError, SqlResult, SqlState};
use bytes::Bytes;

use crate::byte_codec::{take, take_word, too_short, wrong_length};
use crate::composite::{
    CompositeField, CompositeShape, CompositeType, DEPTH_MAX, KeptShape, decode_nested, write_field,
};
use crate::datum::Allocation;
use crate::{Datum, FormatSettings, SqlType, TextContext, binary_format, text_format, typmod};

/// A row value.
#[derive(Clone, Debug, PartialEq)]
pub struct Record(Arc<RecordData>);

#[derive(Debug, PartialEq)]
struct RecordData {
    ty: CompositeType,
    shape: KeptShape,
    /// One value per field of `ty`.
    fields: Vec<Datum>,
    // Rows can share nested rows, so computing these on demand could take exponential time.
    depth: usize,
    data_bytes: usize,
    memory_bytes: usize,
}

impl Record {
    pub(crate) fn allocation(&self) -> Allocation {
        Allocation::of(&self.0)
    }

    /// Creates a value of type `ty`. Missing `fields` are NULL, and extra ones are dropped.
    pub fn new(ty: CompositeType, mut fields: Vec<Datum>) -> Record {
        let shape = ty.keep();
        fields.resize(shape.fields.len(), Datum::Null);
        let depth = 1 + fields.iter().map(Datum::row_depth).max().unwrap_or(0);
        let total =
            |size: fn(&Datum) -> usize| fields.iter().map(size).fold(0, usize::saturating_add);
        // Each level of nesting doubles the quotation marks in the text of the levels below.
        let quotes = if depth > 1 { total(Datum::quotes) } else { 0 };
        let data_bytes = total(Datum::nested_bytes).saturating_add(quotes);
        let memory_bytes = total(Datum::memory_bytes).saturating_add(size_of::<RecordData>());
        Record(Arc::new(RecordData { ty, shape, fields, depth, data_bytes, memory_bytes }))
    }

    #[inline]
    pub fn ty(&self) -> CompositeType {
        self.0.ty
    }

    /// Returns the definition of the value's type.
    #[inline]
    pub fn shape(&self) -> &CompositeShape {
        &self.0.shape
    }

    #[inline]
    pub fn fields(&self) -> &[Datum] {
        &self.0.fields
    }

    /// Returns each field's definition and value.
    pub fn entries(&self) -> impl Iterator<Item = (&CompositeField, &Datum)> {
        self.shape().fields.iter().zip(self.fields())
    }

    /// Returns the field with this ID, or NULL if the value's type does not have it.
    #[inline]
    pub fn field(&self, id: u32) -> Datum {
        self.shape().position(id).map_or(Datum::Null, |at| self.0.fields[at].clone())
    }

    /// Returns the fields for `ty`, which is another version of the value's own type or has fields
    /// of the same types.
    pub fn fields_as(&self, ty: CompositeType) -> Vec<Datum> {
        if ty == self.ty() {
            return ty.shape().field_ids.iter().map(|id| self.field(*id)).collect();
        }
        let mut fields = self.0.fields.clone();
        fields.resize(ty.shape().fields.len(), Datum::Null);
        fields
    }

    pub(crate) fn data_bytes(&self) -> usize {
        self.0.data_bytes
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.memory_bytes
    }

    /// Checks that rows are not nested so deeply that processing them could overflow the stack.
    /// Types limit the depth too, but not through fields of the type `record`.
    ///
    /// # Errors
    /// `54001`.
    pub fn check_depth(&self) -> SqlResult<()> {
        if self.0.depth <= DEPTH_MAX {
            return Ok(());
        }
        Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
            .with_detail(format!("Rows can be nested at most {DEPTH_MAX} levels deep.")))
    }

    /// Parses a record literal.
    ///
    /// # Errors
    /// `22P02` for a malformed literal, or the input error of a field's type.
    pub fn parse(ty: CompositeType, text: &str, context: &TextContext<'_>) -> SqlResult<Record> {
        let fields = &ty.try_shape()?.fields;
        let parse = |(field, text): (&CompositeField, Option<String>)| match text {
            None => Ok(Datum::Null),
            Some(text) => text_format::parse_in(field.ty, field.typmod, &text, context),
        };
        let values = fields.iter().zip(split(text, fields.len())?).map(parse);
        Ok(Record::new(ty, values.collect::<SqlResult<_>>()?))
    }

    /// Returns the text format.
    pub fn to_text(&self, style: &FormatSettings) -> String {
        let mut text = String::from("(");
        for (at, (field, value)) in self.entries().enumerate() {
            text.extend((at > 0).then_some(','));
            if !value.is_null() {
                write_field(&text_format::to_string_in(field.ty, value, style), &mut text);
            }
        }
        text + ")"
    }

    /// Appends the stored format of a value of type `ty`.
    pub(crate) fn encode(&self, ty: SqlType, out: &mut Vec<u8>) -> SqlResult<()> {
        if ty == SqlType::Record {
            let mut own_type = Writer::new();
            self.ty().write(&mut own_type);
            let own_type = own_type.into_bytes();
            out.extend(leb128(own_type.len()));
            out.extend_from_slice(&own_type);
        }
        for ((field, value), id) in self.entries().zip(self.shape().field_ids.iter()) {
            if !value.is_null() {
                out.extend(leb128(*id as usize));
                let start = out.len();
                binary_format::encode(field.ty, value, out)?;
                let length = leb128(out.len() - start);
                out.splice(start..start, length);
            }
        }
        Ok(())
    }

    /// Decodes the stored format of a value of type `ty`.
    pub(crate) fn decode(ty: SqlType, mut bytes: &[u8]) -> SqlResult<Record> {
        let ty = match ty {
            SqlType::Composite(ty) => ty,
            _ => {
                let own_type = Bytes::copy_from_slice(take_sized(&mut bytes)?);
                let own_type = CompositeType::read(&mut Reader::new(own_type, "record type"));
                own_type.map_err(|_| wrong_length())?
            }
        };
        let shape = ty.try_shape()?;
        let mut fields = vec![Datum::Null; shape.fields.len()];
        while !bytes.is_empty() {
            let (id, value) = (take_leb128(&mut bytes)?, take_sized(&mut bytes)?);
            if let Some(at) = shape.position(id) {
                let decode = || binary_format::decode(shape.fields[at].ty, value);
                fields[at] = decode_nested(decode).ok_or_else(wrong_length)??;
            }
        }
        Ok(Record::new(ty, fields))
    }

    /// Appends PostgreSQL's binary format: the number of fields, and then the type OID, length and
    /// value of each.
    pub(crate) fn send(&self, out: &mut Vec<u8>) -> SqlResult<()> {
        out.extend((self.fields().len() as u32).to_be_bytes());
        for (field, value) in self.entries() {
            out.extend(field.ty.info().oid.to_be_bytes());
            let start = out.len();
            out.extend((-1i32).to_be_bytes());
            if !value.is_null() {
                binary_format::send(field.ty, value, out)?;
                let length = (out.len() - start - 4) as u32;
                out[start..start + 4].copy_from_slice(&length.to_be_bytes());
            }
        }
        Ok(())
    }

    /// Decodes and validates PostgreSQL's binary format.
    pub(crate) fn receive(ty: CompositeType, mut bytes: &[u8]) -> SqlResult<Record> {
        let mismatch = |message| Err(SqlError::new(SqlState::DatatypeMismatch, message));
        let shape = ty.try_shape()?;
        let (count, expected) = (take_word(&mut bytes)?, shape.fields.len());
        if count as usize != expected {
            return mismatch(format!("wrong number of columns: {count}, expected {expected}"));
        }
        let mut values = Vec::with_capacity(expected);
        for (number, field) in (1..).zip(shape.fields.iter()) {
            let (oid, wanted) = (take_word(&mut bytes)?, field.ty.info());
            // Only the OIDs of built-in types are the same in every database.
            let given = SqlType::from_oid(oid).filter(|_| SqlType::from_oid(wanted.oid).is_some());
            if let Some(given) = given.filter(|_| oid != wanted.oid) {
                return mismatch(format!(
                    "binary data has type {oid} ({}) instead of expected {} ({}) in record column \
                     {number}",
                    given.sql_name(),
                    wanted.oid,
                    field.ty.sql_name()
                ));
            }
            values.push(match take_word(&mut bytes)? {
                u32::MAX => Datum::Null,
                length => {
                    let value = binary_format::receive(field.ty, take(&mut bytes, length)?)?;
                    typmod::apply(field.ty, field.typmod, value, false)?
                }
            });
        }
        if bytes.is_empty() { Ok(Record::new(ty, values)) } else { Err(wrong_length()) }
    }
}

impl Datum {
    /// Returns the number of levels of rows in the value.
    fn row_depth(&self) -> usize {
        match self {
            Datum::Record(record) => record.0.depth,
            Datum::Array(array) => array.iter().map(Datum::row_depth).max().unwrap_or(0),
            _ => 0,
        }
    }

    /// Returns an upper bound on the quotation marks and backslashes in the text of the value, as
    /// a field or element.
    fn quotes(&self) -> usize {
        let count = |bytes: &[u8]| bytes.iter().filter(|byte| b"\"\\".contains(byte)).count();
        let total =
            |parts: &[Datum]| parts.iter().map(Datum::quotes).fold(0, usize::saturating_add);
        let inner = match self {
            Datum::Null | Datum::Bool(_) | Datum::Int2(_) | Datum::Int4(_) | Datum::Int8(_) => {
                return 0;
            }
            Datum::Text(text) | Datum::Object { name: text, .. } => count(text.as_bytes()),
            Datum::Bytea(bytes) => 1 + count(bytes),
            Datum::Record(record) => total(&record.0.fields),
            Datum::Array(array) => total(array),
            _ => 0,
        };
        inner.saturating_mul(2).saturating_add(2)
    }
}

fn leb128(value: usize) -> impl Iterator<Item = u8> {
    let rests = std::iter::successors(Some(value), |rest| (*rest >= 0x80).then_some(rest >> 7));
    rests.map(|rest| if rest >= 0x80 { rest as u8 | 0x80 } else { rest as u8 })
}

fn take_leb128(bytes: &mut &[u8]) -> SqlResult<u32> {
    let mut value = 0;
    for shift in (0..32).step_by(7) {
        let byte = *bytes.split_off_first().ok_or_else(too_short)?;
        value |= u32::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(wrong_length())
}

fn take_sized<'a>(bytes: &mut &'a [u8]) -> SqlResult<&'a [u8]> {
    let length = take_leb128(bytes)?;
    take(bytes, length)
}

/// A cursor over the unparsed remainder of a record literal.
struct RecordParser<'t>(&'t str);

impl RecordParser<'_> {
    /// Consumes one field, up to but excluding the next comma or closing parenthesis. Returns
    /// `Some(None)` for an empty field, which is NULL, and `None` if the input ends prematurely.
    fn next_field(&mut self) -> Option<Option<String>> {
        if self.0.starts_with([',', ')']) {
            return Some(None);
        }
        let (mut field, mut is_quoted) = (String::new(), false);
        let mut chars = self.0.char_indices().peekable();
        while let Some((at, c)) = chars.next() {
            match c {
                ',' | ')' if !is_quoted => {
                    self.0 = &self.0[at..];
                    return Some(Some(field));
                }
                '\\' => field.push(chars.next()?.1),
                '"' if is_quoted && chars.next_if(|(_, next)| *next == '"').is_some() => {
                    field.push('"');
                }
                '"' => is_quoted = !is_quoted,
                c => field.push(c),
            }
        }
        None
    }
}

/// Splits a record literal into exactly `count` unquoted fields, with `None` for NULL. Errors:
/// 22P02.
fn split(text: &str, count: usize) -> SqlResult<Vec<Option<String>>> {
    let malformed = |detail: &str| {
        let message = format!("malformed record literal: \"{text}\"");
        SqlError::new(SqlState::InvalidTextRepresentation, message).with_detail(detail)
    };
    let rest = text.trim_start().strip_prefix('(');
    let mut parts = RecordParser(rest.ok_or_else(|| malformed("Missing left parenthesis."))?);
    let mut fields = Vec::with_capacity(count);
    for at in 0..count {
        if at > 0 {
            let rest = parts.0.strip_prefix(',').ok_or_else(|| malformed("Too few columns."))?;
            parts.0 = rest;
        }
        let field = parts.next_field();
        fields.push(field.ok_or_else(|| malformed("Unexpected end of input."))?);
    }
    let rest = parts.0.strip_prefix(')').ok_or_else(|| malformed("Too many columns."))?;
    if rest.trim_start().is_empty() {
        Ok(fields)
    } else {
        Err(malformed("Junk after right parenthesis."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::composite::CompositeDef;
    use crate::{KeyOrder, memcomparable};

    /// Returns a named type with a `text` field for each ID.
    fn version(field_ids: &[u32]) -> SqlType {
        let field = |id| CompositeField { name: format!("f{id}"), ty: SqlType::Text, typmod: -1 };
        let def = CompositeDef::anonymous(field_ids.iter().map(field).collect());
        let def =
            CompositeDef { oid: 1, relation_oid: 2, field_ids: field_ids.to_vec().into(), ..def };
        SqlType::Composite(CompositeType::intern(def))
    }

    #[test]
    fn fields_are_split_and_quoted() {
        let (ty, text) = (version(&[1, 2, 3, 4]), r#"(1,"a ""b"", \\c",,"")"#);
        let value = text_format::parse(ty, -1, text).unwrap();
        let Datum::Record(record) = &value else { panic!("{value:?}") };
        let expected =
            [Datum::text("1"), Datum::text(r#"a "b", \c"#), Datum::Null, Datum::text("")];
        assert_eq!(record.fields(), expected);
        assert_eq!(text_format::to_string(ty, &value), text);
    }

    #[test]
    fn stored_values_and_keys_survive_changes_of_attributes() {
        let old = version(&[1, 2, 3]);
        let value = text_format::parse(old, -1, "(a,bc,d)").unwrap();
        let mut stored = Vec::new();
        binary_format::encode(old, &value, &mut stored).unwrap();
        assert_eq!(stored, b"\x01\x01a\x02\x02bc\x03\x01d");
        let dropped = version(&[1, 3, 4]);
        let read = binary_format::decode(dropped, &stored).unwrap();
        assert_eq!(text_format::to_string(dropped, &read), "(a,d,)");

        let added = version(&[1, 2, 3, 4]);
        let read = binary_format::decode(added, &stored).unwrap();
        let key =
            |ty, value| memcomparable::encode_key([(ty, value, KeyOrder::ASCENDING)]).unwrap();
        assert_eq!(key(added, &read), key(old, &value));
    }
}
