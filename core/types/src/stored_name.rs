//! References to user-defined objects in the SQL text that Basalt generates, such as a printed
//! [definition](crate::stored_tree).
//!
//! Such *stored text* must keep its meaning under any search path. It therefore has the object's
//! OID in place of its schema:
//!
//! ```text
//!   written   next_code('new'::state)
//!   stored    "$16391".next_code('new'::"$16388".state)
//!   shown     shop.next_code('new'::shop.state)           if shop is not on the search path
//! ```
//!
//! Only the OID identifies the object. The name may be one that it had earlier. An operator
//! has an OID of its extension, as in `OPERATOR("$11000".=)`.
//!
//! A literal of an OID alias type has the OID in place of the name, and always a cast:
//! `'16390'::regclass`, `'{16390,16395}'::regclass[]`, or `'16388[]'::regtype` for an array type.

use std::ops::Range;

use basalt_base::TableId;

use super::array::ArrayDims;
use super::collation::CollationDef;
use super::extension::Extension;
use super::quoted_tokens::quoted_tokens;
use super::{SqlType, array_text, quote_identifier, typmod};

/// The start of every stored reference.
pub const PREFIX: &str = "\"$";

/// Returns the quoted qualifier that stands for the object `oid`.
pub fn qualifier(oid: u32) -> String {
    format!("{PREFIX}{oid}\"")
}

/// Returns the stored reference to the object `oid`, which is called `name`.
pub fn reference(oid: u32, name: &str) -> String {
    format!("{}.{}", qualifier(oid), quote_identifier(name))
}

/// Returns the OID that the unquoted qualifier `schema` stands for, or `None` for a schema name.
pub fn qualifier_oid(schema: &str) -> Option<u32> {
    schema.strip_prefix('$')?.parse().ok()
}

/// Formats a type like [`typmod::format_type`], but as a reference if it is user-defined or
/// belongs to an extension.
pub fn type_name(ty: SqlType, typmod: i32) -> String {
    match ty {
        SqlType::Enum(of) => reference(of.oid(), &of.def().name),
        SqlType::EnumArray(of) => reference(of.oid(), &of.def().name) + "[]",
        SqlType::Composite(of) if !of.is_anonymous() => reference(of.oid(), &of.shape().name),
        SqlType::CompositeArray(of) => reference(of.oid(), &of.shape().name) + "[]",
        SqlType::Range(of) => reference(of.oid(), &of.def().name),
        SqlType::RangeArray(of) => reference(of.oid(), &of.def().name) + "[]",
        ty if ty.extension().is_some() => match ty.element() {
            Some(element) => type_name(element, typmod) + "[]",
            None => reference(ty.info().oid, &ty.name()) + &typmod::provided_suffix(typmod),
        },
        ty => typmod::format_type(ty, typmod),
    }
}

/// Returns the comparison operator `name` for values of `ty`, in a form that any search path finds.
pub fn operator(name: &str, ty: SqlType) -> String {
    extension_operator(name, ty.operator_extension())
}

/// Returns the operator `name`, as a reference if it belongs to an `extension`.
pub fn extension_operator(name: &str, extension: Option<Extension>) -> String {
    match extension {
        Some(extension) => format!("OPERATOR({}.{name})", qualifier(extension.first_oid())),
        None => name.to_owned(),
    }
}

/// Returns the name of a collation, as a reference if it is user-defined.
pub fn collation_name(def: &CollationDef) -> String {
    match def.oid >= TableId::FIRST_USER.0 {
        true => reference(def.oid, &def.name),
        false => quote_identifier(&def.name),
    }
}

/// Returns the OIDs of the objects that `text` refers to: first its references in order of
/// appearance, and then the types and functions in its literals. A `regclass` literal may be any
/// number, and an array literal creates no dependency, as in PostgreSQL.
pub fn referenced_oids(text: &str) -> impl Iterator<Item = u32> {
    let literals = quoted_tokens(text).filter_map(|token| {
        let literal = ObjectLiteral::parse(&text[token.clone()], &text[token.end..])?;
        let (oid, _) = literal_oid(literal.items.first()?.as_ref()?)?;
        let is_dependency = literal.ty != SqlType::Regclass && !literal.is_array;
        (is_dependency && oid >= TableId::FIRST_USER.0).then_some(oid)
    });
    references(text).map(|found| found.oid).chain(literals)
}

/// Replaces each reference in `text` with `name(oid)`, or with its stored name if that is `None`.
/// A reference to an operator becomes its plain name. A text search configuration is stored as a
/// call without arguments, which is replaced as a whole if its name is a `regconfig` literal.
pub fn display(text: &str, name: impl Fn(u32) -> Option<String>) -> String {
    let plain = with_operator_schemas(text, |_| None);
    let text = plain.as_str();
    let (mut result, mut from) = (String::with_capacity(text.len()), 0);
    for found in references(text) {
        let Some(before) = text.get(from..found.start) else { continue };
        result.push_str(before);
        let shown = name(found.oid);
        result.push_str(shown.as_deref().unwrap_or(&text[found.name.clone()]));
        from = found.name.end;
        if shown.is_some_and(|shown| shown.starts_with('\'')) && text[from..].starts_with("()") {
            from += "()".len();
        }
    }
    result + &text[from..]
}

/// Qualifies each operator that `text` refers to with `schema(oid)`, or replaces the reference with
/// the operator's plain name if that is `None`.
pub fn with_operator_schemas(text: &str, schema: impl Fn(u32) -> Option<String>) -> String {
    let (mut result, mut from) = (String::with_capacity(text.len()), 0);
    for Range { start, .. } in quoted_tokens(text) {
        let before = text.get(from..start).and_then(|before| before.strip_suffix("OPERATOR("));
        let Some(before) = before else { continue };
        let Some((oid, name, following)) = split_operator(&text[start..]) else { continue };
        result.push_str(before);
        from = text.len() - following.len();
        match schema(oid) {
            Some(schema) => result += &format!("OPERATOR({}.{name})", quote_identifier(&schema)),
            // PostgreSQL prints an unqualified `= ANY (subquery)` as `IN (subquery)`.
            None if name == "=" && starts_with_any_subquery(following) => {
                result.push_str("IN");
                from += " ANY".len();
            }
            None => result.push_str(name),
        }
    }
    result + &text[from..]
}

/// Splits `text` into the OID, the operator's name and the rest, if it starts like `"$11000".=)`.
fn split_operator(text: &str) -> Option<(u32, &str, &str)> {
    let (digits, rest) = text.strip_prefix(PREFIX)?.split_once('"')?;
    let (name, following) = rest.strip_prefix('.')?.split_once(')')?;
    let is_symbol = !name.is_empty() && name.chars().all(|c| "+-*/<>=~!@#%^&|`?".contains(c));
    is_symbol.then_some((digits.parse().ok()?, name, following))
}

fn starts_with_any_subquery(text: &str) -> bool {
    let operand = text.strip_prefix(" ANY (").unwrap_or_default().trim_start();
    operand.starts_with("SELECT ") || operand.starts_with("WITH ")
}

/// Returns `text` with `new(oid)` in place of the OID of each reference, and of each literal such
/// as `'16390'::regclass`.
pub fn with_oids(text: &str, new: impl Fn(u32) -> u32) -> String {
    replace_quoted(text, |token, following| match token.strip_prefix(PREFIX) {
        Some(rest) => Some(qualifier(new(rest.strip_suffix('"')?.parse().ok()?))),
        None => ObjectLiteral::parse(token, following)?
            .replace_oids(|oid| Some(new(oid).to_string()))
            .map(quoted),
    })
}

/// Returns `text` with `name(type, oid)` in each literal such as `'16390'::regclass`, unless that
/// is `None`.
pub fn with_literal_names(text: &str, name: impl Fn(SqlType, u32) -> Option<String>) -> String {
    replace_quoted(text, |token, following| {
        let literal = ObjectLiteral::parse(token, following)?;
        let ty = literal.ty;
        literal.replace_oids(|oid| name(ty, oid)).map(quoted)
    })
}

/// The OID alias types whose literals are stored as OIDs. A name comes before its own prefix.
const LITERAL_TYPES: [SqlType; 5] = [
    SqlType::Regclass,
    SqlType::Regnamespace,
    SqlType::Regtype,
    SqlType::Regprocedure,
    SqlType::Regproc,
];

/// A literal of one of the [`LITERAL_TYPES`], or of a one-dimensional array of it.
pub struct ObjectLiteral {
    /// The type of each item.
    pub ty: SqlType,
    is_array: bool,
    /// The first and last subscript of an array that does not start at 1.
    bounds: Option<(i32, i32)>,
    /// The names or OIDs, with `None` for NULL.
    items: Vec<Option<String>>,
}

impl ObjectLiteral {
    /// Splits `value`, the input of type `ty`. Returns `None` if it is not such a literal.
    pub fn new(value: &str, ty: SqlType) -> Option<ObjectLiteral> {
        let (is_array, ty) = (ty.element().is_some(), ty.element().unwrap_or(ty));
        let (dims, items) = match is_array {
            _ if !LITERAL_TYPES.contains(&ty) => return None,
            true => array_text::split(value).ok().filter(|(dims, _)| dims.len() == 1)?,
            false => (ArrayDims::default(), vec![Some(value.to_owned())]),
        };
        let bounds = dims.bounds(0).filter(|(first, _)| *first != 1);
        Some(ObjectLiteral { ty, is_array, bounds, items })
    }

    /// Parses the quoted `token` if the `following` text starts with its cast.
    fn parse(token: &str, following: &str) -> Option<ObjectLiteral> {
        let cast = following.strip_prefix("::")?;
        let ty = LITERAL_TYPES.into_iter().find(|ty| cast.starts_with(&*ty.name()))?;
        let ty = if cast[ty.name().len()..].starts_with("[]") { ty.array()? } else { ty };
        ObjectLiteral::new(&token.strip_prefix('\'')?.strip_suffix('\'')?.replace("''", "'"), ty)
    }

    /// Returns the value with `new(item)` in place of each item, unless that is `None`.
    /// Returns `None` if it is for all items.
    pub fn replace(self, new: impl Fn(&str) -> Option<String>) -> Option<String> {
        let (mut value, mut has_changed) = (Vec::new(), false);
        if let Some((first, last)) = self.bounds {
            value = format!("[{first}:{last}]=").into_bytes();
        }
        for (at, item) in self.items.into_iter().enumerate() {
            let replaced = item.as_deref().and_then(&new);
            has_changed |= replaced.is_some();
            let item = replaced.or(item).map(String::into_bytes);
            if self.is_array {
                value.push(if at == 0 { b'{' } else { b',' });
                array_text::write_element(item.as_ref(), &mut value);
            } else {
                value = item?;
            }
        }
        value.extend(self.is_array.then_some(b'}'));
        has_changed.then(|| String::from_utf8_lossy(&value).into_owned())
    }

    /// Like [`ObjectLiteral::replace`], for the items that are OIDs.
    pub fn replace_oids(self, new: impl Fn(u32) -> Option<String>) -> Option<String> {
        self.replace(|item| literal_oid(item).and_then(|(oid, suffix)| Some(new(oid)? + suffix)))
    }
}

fn quoted(value: String) -> String {
    format!("'{}'", value.replace('\'', "''"))
}

/// Returns the OID in the `item` of a stored literal, and the `[]` after it if there is one.
pub fn literal_oid(item: &str) -> Option<(u32, &str)> {
    let digits = item.strip_suffix("[]").unwrap_or(item);
    Some((digits.parse().ok()?, &item[digits.len()..]))
}

/// Replaces each of the [`quoted_tokens`] with `new(token, following text)`, unless that is `None`.
fn replace_quoted(text: &str, new: impl Fn(&str, &str) -> Option<String>) -> String {
    let (mut result, mut from) = (String::with_capacity(text.len()), 0);
    for token in quoted_tokens(text) {
        if let Some(new) = new(&text[token.clone()], &text[token.end..]) {
            result.extend([&text[from..token.start], &new]);
            from = token.end;
        }
    }
    result + &text[from..]
}

/// A reference in a text, with its byte offsets.
struct Reference {
    oid: u32,
    start: usize,
    name: Range<usize>,
}

fn references(text: &str) -> impl Iterator<Item = Reference> {
    // In `(value)."$1".x`, the token is the name of a field.
    let starts_name = |token: &Range<usize>| !text[..token.start].ends_with('.');
    quoted_tokens(text).filter(starts_name).filter_map(move |Range { start, .. }| {
        let (digits, rest) = text[start..].strip_prefix(PREFIX)?.split_once('"')?;
        let oid = digits.parse().ok()?;
        let name = rest.trim_start().strip_prefix('.')?.trim_start();
        let name_start = text.len() - name.len();
        Some(Reference { oid, start, name: name_start..name_start + identifier_length(name)? })
    })
}

/// Returns the length in bytes of the identifier at the start of `text`, or `None` if there is
/// none.
fn identifier_length(text: &str) -> Option<usize> {
    if !text.starts_with('"') {
        let is_part = |c: char| c.is_ascii_alphanumeric() || !c.is_ascii() || c == '_' || c == '$';
        return Some(text.len() - text.trim_start_matches(is_part).len()).filter(|len| *len > 0);
    }
    let mut end = 0;
    // A doubled quote looks like two adjacent quoted identifiers.
    while text[end..].starts_with('"') {
        end += text[end + 1..].find('"')? + 2;
    }
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_oids_are_replaced() {
        let text = r#"f(7, '7', nextval('7'::regclass), NULL::"$7".t7)"#;
        let replaced = r#"f(7, '7', nextval('70'::regclass), NULL::"$70".t7)"#;
        assert_eq!(with_oids(text, |oid| 10 * oid), replaced);
    }

    #[test]
    fn literals_of_other_types_and_arrays_hold_oids() {
        let text = "'17000[]'::regtype, '{17001,NULL,pg_class}'::regclass[], '23'::regtype";
        assert_eq!(referenced_oids(text).collect::<Vec<_>>(), [17_000]);
        let shown = with_literal_names(text, |_, oid| (oid > 23).then(|| "\"it's\"".into()));
        let names = r#"'"it''s"[]'::regtype, '{"\"it''s\"",NULL,pg_class}'::regclass[]"#;
        assert_eq!(shown, format!("{names}, '23'::regtype"));
    }

    #[test]
    fn contents_of_strings_and_comments_are_not_references() {
        for text in [
            r#"'a''"$7".f'"#,
            r#"e'\'"$7".f'"#,
            "E'a' -- b\n'\\'\"$7\".f'",
            r#""a""$7".f"#,
            r#"$a$ $$ "$7".f '7'::regclass $a$"#,
            r#"/* /* */ "$7".f */"#,
            "-- it's '7'::regclass\n",
            r"$1 || a$b$ || date'\' || é",
        ] {
            let stored = format!("{text}, \"$7\".f('7'::regclass)");
            let shown = with_literal_names(&stored, |_, _| Some("t".into()));
            assert_eq!(display(&shown, |_| Some("g".into())), format!("{text}, g('t'::regclass)"));
            assert_eq!(with_oids(&stored, |_| 8), format!("{text}, \"$8\".f('8'::regclass)"));
        }
    }

    #[test]
    fn operators_are_shown_with_or_without_a_schema() {
        let equals = operator("=", SqlType::Citext);
        let text = format!("a {equals} '{equals}' OR a {equals} ANY (SELECT b)");
        assert_eq!(display(&text, |_| None), format!("a = '{equals}' OR a IN (SELECT b)"));
        let shown = format!("a OPERATOR(s.=) '{equals}' OR a OPERATOR(s.=) ANY (SELECT b)");
        assert_eq!(with_operator_schemas(&text, |_| Some("s".into())), shown);
    }

    #[test]
    fn references_are_replaced_by_current_names() {
        let text = format!("{}('\"$'::{}[]) || \"$9\"", reference(7, "f"), reference(8, "a\"b"));
        assert_eq!(referenced_oids(&text).collect::<Vec<_>>(), [7, 8]);
        let shown = display(&text, |oid| (oid == 7).then(|| "s.g".to_owned()));
        assert_eq!(shown, "s.g('\"$'::\"a\"\"b\"[]) || \"$9\"");
    }
}
