//! User-defined composite types and the text format of their values.
//!
//! Like an enum type, a [`CompositeType`] is a reference to an interned definition that is never
//! freed. A value is stored as its text output under default session settings:
//!
//! ```text
//!   CREATE TYPE pair AS (n int, name text)      ROW(1, 'b, c')     (1,"b, c")
//!                                               ROW(2, NULL)       (2,)
//! ```

use std::cell::RefCell;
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
    /// The field's type, which must be a built-in type.
    pub ty: SqlType,
    pub typmod: i32,
}

/// A handle to an interned composite type. Equality, ordering and hashing use only the OID.
#[derive(Clone, Copy)]
pub struct CompositeType(&'static InternedComposite);

struct InternedComposite {
    def: CompositeDef,
    info: TypeInfo,
}

thread_local! {
    static INTERNED: RefCell<BTreeMap<CompositeDef, CompositeType>> =
        const { RefCell::new(BTreeMap::new()) };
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
        let ty = CompositeType(Box::leak(Box::new(InternedComposite { def: def.clone(), info })));
        INTERNED.with_borrow_mut(|all| all.insert(def, ty));
        ty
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
            if let Some(text) = text {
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
            let text = value.map(|value| text_format::to_string_in(field.ty, &value, style));
            write_field(&text.unwrap_or_default(), &mut formatted);
        }
        formatted.push(')');
        formatted
    }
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
        self.def().oid == other.def().oid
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
        self.def().oid.cmp(&other.def().oid)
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
        let def = CompositeDef::read(r)?;
        if def.fields.iter().any(|field| SqlType::from_oid(field.ty.info().oid).is_none()) {
            return r.invalid("composite field has a user-defined type");
        }
        Ok(CompositeType::intern(def))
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
