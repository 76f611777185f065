//! Names, and positions in the text of a statement.

use basalt_types::{quote_identifier, stored_name};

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
    /// The meaning of the name in a stored definition, or `None` if that does not depend on the
    /// names of catalog objects.
    pub referent: Option<Referent>,
}

/// The object to which an [`Ident`] was resolved when its definition was stored.
///
/// An `owner` is the OID of a relation or of a composite type, and an `id` is the identifier of one
/// of its columns or fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Referent {
    /// A column or field, whose current name replaces the stored one.
    Column { owner: u32, id: u32 },
    /// The column to which an entry of an alias list gives its name.
    AliasedColumn { owner: u32, id: u32 },
    /// The table of a policy, which cannot have an alias.
    Relation(u32),
    /// The primary key, unique or exclusion constraint of `table` that has the index `id`.
    Constraint { table: u32, id: u32 },
    /// The whole row of a `FROM` item, although a column may since have taken its name.
    Row,
    /// The parameter with this one-based number, although a column may since have taken its name.
    Parameter(u32),
}

impl Ident {
    /// Creates a quoted name that does not occur in the text.
    pub fn new(value: impl Into<String>) -> Ident {
        Ident { value: value.into(), is_quoted: true, span: Span::EMPTY, referent: None }
    }

    /// Like [`Ident::new`], but quotes the name only if that is necessary.
    pub fn printable(value: impl Into<String>) -> Ident {
        let mut ident = Ident::new(value);
        ident.quote_as_needed();
        ident
    }

    /// Quotes the name if it could be read as anything else, and otherwise removes the quotes.
    pub fn quote_as_needed(&mut self) {
        // `psql` counts the word `begin` to find the end of a function's body.
        self.is_quoted = self.value == "begin" || quote_identifier(&self.value) != self.value;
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

    /// Creates a [reference](stored_name) to the object `oid`, which is now called `name`.
    pub fn resolved(oid: u32, name: &str) -> QualifiedName {
        QualifiedName { schema: Some(format!("${oid}")), ..QualifiedName::plain(name) }
    }

    /// Returns the OID of the object if the name is resolved, or `None` if it is as written.
    pub fn oid(&self) -> Option<u32> {
        stored_name::qualifier_oid(self.schema.as_deref()?)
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
