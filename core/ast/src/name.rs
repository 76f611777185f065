//! Names, and positions in the text of a statement.

/// The schema of the built-in types, functions and operators.
pub const CATALOG_SCHEMA: &str = "pg_catalog";

/// A part of a statement's text, in the 1-based character positions that error messages report.
///
/// All spans compare as equal, so that the equality of two trees does not depend on the layout of
/// their texts.
#[derive(Clone, Copy, Debug, Default, Eq)]
pub struct Span {
    /// The position of the first character, or 0 if the span is empty.
    pub start: u32,
    /// The position after the last character.
    pub end: u32,
}

impl PartialEq for Span {
    fn eq(&self, _: &Span) -> bool {
        true
    }
}

impl Span {
    /// The span of a node that does not occur in the text.
    pub const EMPTY: Span = Span { start: 0, end: 0 };

    pub fn is_empty(self) -> bool {
        self.start == 0
    }

    /// Returns the position to report in an error, or `None` if the span is empty.
    pub fn position(self) -> Option<u32> {
        (!self.is_empty()).then_some(self.start)
    }

    /// Returns the smallest span that contains both spans.
    pub fn union(self, other: Span) -> Span {
        match (self.is_empty(), other.is_empty()) {
            (true, _) => other,
            (_, true) => self,
            _ => Span { start: self.start.min(other.start), end: self.end.max(other.end) },
        }
    }
}

/// An unqualified name, such as that of a column or an alias.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ident {
    /// The name after case folding and truncation.
    pub value: String,
    /// Whether the name is written in double quotes.
    pub is_quoted: bool,
    pub span: Span,
}

impl Ident {
    /// Creates a quoted name that does not occur in the text.
    pub fn new(value: impl Into<String>) -> Ident {
        Ident { value: value.into(), is_quoted: true, span: Span::EMPTY }
    }
}

/// The name of a relation, function, type or collation, with an optional schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QualifiedName {
    /// The database, which the binder requires to be the current one.
    pub database: Option<String>,
    pub schema: Option<String>,
    pub name: String,
    /// The span of all parts.
    pub span: Span,
}

impl QualifiedName {
    /// Creates an unqualified name that does not occur in the text.
    pub fn plain(name: &str) -> QualifiedName {
        QualifiedName { database: None, schema: None, name: name.to_owned(), span: Span::EMPTY }
    }

    /// Creates a name in [`CATALOG_SCHEMA`] that does not occur in the text.
    pub fn built_in(name: &str) -> QualifiedName {
        QualifiedName { schema: Some(CATALOG_SCHEMA.to_owned()), ..QualifiedName::plain(name) }
    }

    /// Returns whether this is `name` without a schema.
    pub fn is_plain(&self, name: &str) -> bool {
        self.schema.is_none() && self.name == name
    }

    /// Formats the name as PostgreSQL does in messages: `schema.name` or `name`, without quotes.
    pub fn display(&self) -> String {
        match &self.schema {
            Some(schema) => format!("{schema}.{}", self.name),
            None => self.name.clone(),
        }
    }
}
