//! Identifier handling that follows PostgreSQL: case folding, truncation and qualified names.

use std::iter::Peekable;

use basalt_base::{SqlError, SqlResult, SqlState};
use sqlparser::ast::{Ident, ObjectName, ObjectNamePart};
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// The maximum length of an identifier in bytes (`NAMEDATALEN` - 1). Longer ones are truncated.
pub const NAME_BYTES_MAX: usize = 63;

/// Returns an identifier as the catalog stores it: in lowercase unless quoted, and truncated to
/// [`NAME_BYTES_MAX`] bytes. As in PostgreSQL, only ASCII letters are folded.
pub fn fold(ident: &Ident) -> String {
    let name = match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_ascii_lowercase(),
    };
    truncate_name(name)
}

/// Truncates a name to at most [`NAME_BYTES_MAX`] bytes at a character boundary.
pub fn truncate_name(mut name: String) -> String {
    if name.len() > NAME_BYTES_MAX {
        let end = (0..=NAME_BYTES_MAX).rev().find(|at| name.is_char_boundary(*at)).unwrap_or(0);
        name.truncate(end);
    }
    name
}

/// Rejects a single-quoted string such as `'t'` (`42601`), which sqlparser accepts as an
/// identifier.
pub fn reject_string_ident(ident: &Ident) -> SqlResult<()> {
    if ident.quote_style != Some('\'') {
        return Ok(());
    }
    Err(SqlError::new(SqlState::SyntaxError, format!("syntax error at or near \"{ident}\"")))
}

/// An optionally schema-qualified name, with the source span of its first part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QualifiedName {
    /// The database, which the binder requires to be the current one.
    pub database: Option<String>,
    pub schema: Option<String>,
    pub name: String,
    pub span: sqlparser::tokenizer::Span,
}

impl QualifiedName {
    /// Creates an unqualified name with an empty source span.
    pub fn plain(name: &str) -> QualifiedName {
        let span = sqlparser::tokenizer::Span::empty();
        QualifiedName { database: None, schema: None, name: name.to_owned(), span }
    }

    /// Formats the name as PostgreSQL does in messages: `schema.name` or `name`, without quotes.
    pub fn display(&self) -> String {
        match &self.schema {
            Some(schema) => format!("{schema}.{}", self.name),
            None => self.name.clone(),
        }
    }
}

/// Parses a dotted name from a token stream without whitespace. On failure, returns the token that
/// is not a word.
pub fn next_name<'t>(
    tokens: &mut Peekable<impl Iterator<Item = &'t TokenWithSpan>>,
) -> Result<ObjectName, &'t TokenWithSpan> {
    let mut parts: Vec<Ident> = Vec::new();
    while let Some(token) = tokens.next() {
        let Token::Word(word) = &token.token else { return Err(token) };
        parts.push(word.to_ident(token.span));
        if tokens.next_if(|next| next.token == Token::Period).is_none() {
            break;
        }
    }
    Ok(ObjectName::from(parts))
}

/// Converts `name`, `schema.name` or `database.schema.name` to a case-folded [`QualifiedName`].
pub fn object_name(name: &ObjectName) -> SqlResult<QualifiedName> {
    let mut parts = Vec::with_capacity(name.0.len());
    for part in &name.0 {
        match part {
            ObjectNamePart::Identifier(ident) => {
                reject_string_ident(ident)?;
                parts.push(ident);
            }
            ObjectNamePart::Function(_) => {
                return Err(SqlError::unsupported("a function in place of a name"));
            }
        }
    }
    let (schema, name) = match parts.as_slice() {
        [name] => (None, *name),
        [schema, name] | [_, schema, name] => (Some(fold(schema)), *name),
        _ => {
            return Err(SqlError::new(
                SqlState::SyntaxError,
                format!("improper qualified name (too many dotted names): {name}"),
            ));
        }
    };
    let database = (parts.len() == 3).then(|| fold(parts[0]));
    Ok(QualifiedName { database, schema, name: fold(name), span: parts[0].span })
}
