//! Composite types and the text format of their values. Besides user-defined types, they describe
//! the rows of tables and, anonymously, those of queries.
//!
//! Like an enum type, a [`CompositeType`] is a reference to an interned definition that is never
//! freed. A value is stored as its text output under default session settings:
//!
//! ```text
//!   CREATE TYPE pair AS (n int, name text)      ROW(1, 'b, c')     (1,"b, c")
//!                                               ROW(2, NULL)       (2,)
//! ```

use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::{SqlError, SqlResult, SqlState, wire_struct};

use super::{Datum, FormatSettings, TextContext, quote_identifier, text_format};
use crate::sql_type::{SqlType, TypeInfo};

/// The catalog definition of a composite type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CompositeDef {
    pub oid: u32,
    pub array_oid: u32,
    /// The OID of the `pg_class` entry whose columns describe the type's fields.
    pub relation_oid: u32,
    pub name: String,
    pub fields: Vec<CompositeField>,
}

/// An attribute of a composite type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CompositeField {
    pub name: String,
    /// The field's type. In a user-defined type, it must be a built-in one.
    pub ty: SqlType,
    pub typmod: i32,
}

/// A handle to an interned composite type. Equality, ordering and hashing use only the OID,
/// except that anonymous types are told apart by their fields.
#[derive(Clone, Copy)]
pub struct CompositeType(&'static InternedComposite);

struct InternedComposite {
    def: CompositeDef,
    info: TypeInfo,
    /// The number of levels of composite types, including this one.
    depth: usize,
}

/// The maximum nesting depth of composite types.
const DEPTH_MAX: usize = 8;
/// The maximum total number of fields in a thread's anonymous types, which are never freed.
const ANONYMOUS_FIELDS_MAX: usize = 1 << 20;

thread_local! {
    static INTERNED: RefCell<BTreeMap<CompositeDef, CompositeType>> =
        const { RefCell::new(BTreeMap::new()) };
    static ANONYMOUS_FIELDS: Cell<usize> = const { Cell::new(0) };
    /// The nesting depth of the type that is being decoded.
    static DECODED_DEPTH: Cell<usize> = const { Cell::new(0) };
}

impl CompositeType {
    /// Interns `def` for the current thread and returns its handle.
    pub fn intern(def: CompositeDef) -> CompositeType {
        if let Some(interned) = INTERNED.with_borrow(|all| all.get(&def).copied()) {
            return interned;
        }
        let leak = |text: String| -> &'static str { Box::leak(text.into_boxed_str()) };
        let info = TypeInfo {
            oid: def.oid,
            name: leak(def.name.clone()),
            sql_name: leak(quote_identifier(&def.name)),
            len: -1,
            category: 'C',
            preferred: false,
            array_oid: def.array_oid,
        };
        let interned = InternedComposite { depth: depth_of(&def.fields), def: def.clone(), info };
        let ty = CompositeType(Box::leak(Box::new(interned)));
        INTERNED.with_borrow_mut(|all| all.insert(def, ty));
        ty
    }

    /// Returns the type of a row with `fields`, which clients see as `record`.
    ///
    /// # Errors
    /// `54000` if rows are nested too deeply, or if too many such types exist.
    pub fn anonymous(fields: Vec<CompositeField>) -> SqlResult<CompositeType> {
        let TypeInfo { oid, name, .. } = *SqlType::Record.info();
        let def = CompositeDef { oid, array_oid: 0, relation_oid: 0, name: name.into(), fields };
        if let Some(interned) = INTERNED.with_borrow(|all| all.get(&def).copied()) {
            return Ok(interned);
        }
        let total = ANONYMOUS_FIELDS.get() + def.fields.len() + 1;
        if total > ANONYMOUS_FIELDS_MAX || depth_of(&def.fields) > DEPTH_MAX {
            let message = "too many record types, or a record type is nested too deeply";
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
        }
        ANONYMOUS_FIELDS.set(total);
        Ok(CompositeType::intern(def))
    }

    /// Returns an anonymous type with a text field for each field of the record `value`.
    ///
    /// # Errors
    /// As [`CompositeType::anonymous`].
    pub fn untyped(value: &str) -> SqlResult<CompositeType> {
        let (mut parts, mut fields) = (RecordParser(value), Vec::new());
        while let Some(rest) = parts.0.strip_prefix(['(', ',']) {
            parts.0 = rest;
            parts.next_field().ok_or_else(|| SqlError::internal("malformed record value"))?;
            let name = format!("f{}", fields.len() + 1);
            fields.push(CompositeField { name, ty: SqlType::Text, typmod: -1 });
        }
        CompositeType::anonymous(fields)
    }

    pub fn is_anonymous(self) -> bool {
        self.def().relation_oid == 0
    }

    /// Returns whether two types also have the same definition, which a table's row type does not
    /// keep.
    pub fn is_identical(self, other: CompositeType) -> bool {
        std::ptr::eq(self.0, other.0)
    }

    /// Returns the value that has `values` in its fields.
    pub fn encode(self, values: &[Datum]) -> Datum {
        let mut text = String::from("(");
        for (at, (field, value)) in self.def().fields.iter().zip(values).enumerate() {
            text.push_str(if at > 0 { "," } else { "" });
            if !value.is_null() {
                write_field(&text_format::to_string(field.ty, value), &mut text);
            }
        }
        text.push(')');
        Datum::text(text)
    }

    /// Returns the fields of the canonical text `value`.
    ///
    /// # Errors
    /// `22P02` if it does not have this type's fields.
    pub fn decode(self, value: &str) -> SqlResult<Vec<Datum>> {
        let fields = &self.def().fields;
        let decode = |(field, text): (&CompositeField, Option<String>)| match text {
            None => Ok(Datum::Null),
            Some(text) if field.ty.is_row() => Ok(Datum::text(text)),
            Some(text) => text_format::parse(field.ty, field.typmod, &text),
        };
        fields.iter().zip(split(value, fields.len())?).map(decode).collect()
    }

    /// Returns the properties by which types are compared.
    fn identity(self) -> (u32, &'static [CompositeField]) {
        (self.def().oid, if self.is_anonymous() { &self.def().fields } else { &[] })
    }

    pub fn def(self) -> &'static CompositeDef {
        &self.0.def
    }

    pub fn info(self) -> &'static TypeInfo {
        &self.0.info
    }

    /// Parses a record literal and returns the value in its canonical text form.
    ///
    /// # Errors
    /// `22P02` for a malformed literal, or the input error of a field's type.
    pub fn parse(self, text: &str, context: &TextContext<'_>) -> SqlResult<Datum> {
        let fields = &self.def().fields;
        let texts = split(text, fields.len())?;
        let mut value = String::from("(");
        for (at, (field, text)) in fields.iter().zip(texts).enumerate() {
            value.push_str(if at > 0 { "," } else { "" });
            if let (Some(text), SqlType::Record) = (&text, field.ty) {
                write_field(text, &mut value);
            } else if let Some(text) = text {
                let parsed = text_format::parse_in(field.ty, field.typmod, &text, context)?;
                write_field(&text_format::to_string(field.ty, &parsed), &mut value);
            }
        }
        value.push(')');
        Ok(Datum::text(value))
    }

    /// Converts `value`, the stored canonical text of a record of this type, to output text in the
    /// session's format settings `style`.
    pub fn format(self, value: &str, style: &FormatSettings) -> String {
        let is_plain = |field: &CompositeField| !depends_on_style(field.ty);
        let fields = &self.def().fields;
        if style == FormatSettings::defaults() || fields.iter().all(is_plain) {
            return value.to_owned();
        }
        let Ok(texts) = split(value, fields.len()) else { return value.to_owned() };
        let mut formatted = String::from("(");
        for (at, (field, text)) in fields.iter().zip(texts).enumerate() {
            formatted.push_str(if at > 0 { "," } else { "" });
            let Some(text) = text else { continue };
            let value = text_format::parse(field.ty, field.typmod, &text);
            let styled = value.map(|value| text_format::to_string_in(field.ty, &value, style));
            write_field(&styled.unwrap_or(text), &mut formatted);
        }
        formatted.push(')');
        formatted
    }
}

fn depth_of(fields: &[CompositeField]) -> usize {
    let depth = |field: &CompositeField| match field.ty {
        SqlType::Composite(ty) => ty.0.depth,
        _ => 0,
    };
    1 + fields.iter().map(depth).max().unwrap_or(0)
}

/// Returns whether the text output of `ty` depends on session settings such as `DateStyle`.
pub fn depends_on_style(ty: SqlType) -> bool {
    match ty {
        SqlType::Composite(ty) => ty.def().fields.iter().any(|field| depends_on_style(field.ty)),
        ty => {
            let ty = ty.element().unwrap_or(ty);
            matches!(ty.info().category, 'D' | 'T')
                || matches!(ty, SqlType::Float4 | SqlType::Float8 | SqlType::Bytea)
        }
    }
}

/// Returns the text of the zero-based field `at` of a record value, or `None` if the field is NULL
/// or does not exist.
pub fn field(value: &str, at: usize) -> Option<String> {
    let mut parts = RecordParser(value.strip_prefix('(')?);
    for _ in 0..at {
        parts.next_field()?;
        parts.0 = parts.0.strip_prefix(',')?;
    }
    parts.next_field()?
}

/// Appends a field to a record literal, quoting it if necessary.
pub fn write_field(field: &str, out: &mut String) {
    let is_special = |c: char| c.is_whitespace() || matches!(c, '(' | ')' | ',' | '"' | '\\');
    if !field.is_empty() && !field.contains(is_special) {
        out.push_str(field);
        return;
    }
    out.push('"');
    for c in field.chars() {
        if matches!(c, '"' | '\\') {
            out.push(c);
        }
        out.push(c);
    }
    out.push('"');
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

impl PartialEq for CompositeType {
    fn eq(&self, other: &CompositeType) -> bool {
        self.is_identical(*other) || self.identity() == other.identity()
    }
}

impl Eq for CompositeType {}

impl PartialOrd for CompositeType {
    fn partial_cmp(&self, other: &CompositeType) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for CompositeType {
    fn cmp(&self, other: &CompositeType) -> Ordering {
        self.identity().cmp(&other.identity())
    }
}

impl Hash for CompositeType {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.def().oid.hash(state);
    }
}

impl std::fmt::Debug for CompositeType {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}#{}", self.def().name, self.def().oid)
    }
}

impl Wire for CompositeType {
    fn write(&self, w: &mut Writer) {
        self.def().write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Self> {
        let depth = DECODED_DEPTH.get();
        if depth >= DEPTH_MAX {
            return r.invalid("composite type is nested too deeply");
        }
        DECODED_DEPTH.set(depth + 1);
        let def = CompositeDef::read(r);
        DECODED_DEPTH.set(depth);
        // The row type of a table is identified by that table.
        let def = def?;
        let (oid, relation_oid) = (r.relocate(def.oid), r.relocate(def.relation_oid));
        Ok(CompositeType::intern(CompositeDef { oid, relation_oid, ..def }))
    }
}

wire_struct!(CompositeDef { oid, array_oid, relation_oid, name, fields });
wire_struct!(CompositeField { name, ty, typmod });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_fields_are_split_and_quoted() {
        let text = |text: &str| Some(text.to_owned());
        let value = r#"(1,"a ""b"", \\c",,"")"#;
        let fields = [text("1"), text(r#"a "b", \c"#), None, text("")];
        assert_eq!(split(value, 4).unwrap(), fields);
        for (at, expected) in fields.iter().enumerate() {
            assert_eq!(field(value, at), *expected);
        }
        assert_eq!(field(value, 4), None);
        let mut written = String::new();
        write_field(r#"a "b", \c"#, &mut written);
        assert_eq!(written, r#""a ""b"", \\c""#);
    }
}
