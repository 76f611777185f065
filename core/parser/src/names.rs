//! Identifiers as PostgreSQL stores them.

use std::iter::Peekable;

use basalt_base::{SqlError, SqlResult, SqlState};
use sqlparser::ast::{Ident, ObjectName, ObjectNamePart};
use sqlparser::tokenizer::{Token, TokenWithSpan};

/// The longest identifier, in bytes (`NAMEDATALEN` - 1). Longer ones are cut.
pub const NAME_BYTES_MAX: usize = 63;

/// The stored spelling: lower case unless quoted, at most [`NAME_BYTES_MAX`] bytes.
pub fn fold(ident: &Ident) -> String {
    let name = match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_lowercase(),
    };
    cut(name)
}

/// Cuts a name to [`NAME_BYTES_MAX`] bytes, between characters.
pub fn cut(mut name: String) -> String {
    if name.len() > NAME_BYTES_MAX {
        let end = (0..=NAME_BYTES_MAX).rev().find(|at| name.is_char_boundary(*at)).unwrap_or(0);
        name.truncate(end);
    }
    name
}

/// `42601` for what sqlparser takes as a name though it is a string: `'t'`.
pub fn no_string(ident: &Ident) -> SqlResult<()> {
    if ident.quote_style != Some('\'') {
        return Ok(());
    }
    Err(SqlError::new(SqlState::SyntaxError, format!("syntax error at or near \"{ident}\"")))
}

/// A possibly qualified name, with the place of its first part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QualifiedName {
    pub schema: Option<String>,
    pub name: String,
    pub span: sqlparser::tokenizer::Span,
}

impl QualifiedName {
    /// A name without a schema that stands nowhere in the text.
    pub fn plain(name: &str) -> QualifiedName {
        let span = sqlparser::tokenizer::Span::empty();
        QualifiedName { schema: None, name: name.to_owned(), span }
    }

    /// As PostgreSQL prints it in messages.
    pub fn display(&self) -> String {
        match &self.schema {
            Some(schema) => format!("{schema}.{}", self.name),
            None => self.name.clone(),
        }
    }
}

/// Takes a name with its qualifiers from tokens without blanks. Error: a token that is no name.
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

/// Reads `name`, `schema.name` or `database.schema.name`.
pub fn object_name(name: &ObjectName) -> SqlResult<QualifiedName> {
    let mut parts = Vec::with_capacity(name.0.len());
    for part in &name.0 {
        match part {
            ObjectNamePart::Identifier(ident) => {
                no_string(ident)?;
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
    Ok(QualifiedName { schema, name: fold(name), span: parts[0].span })
}
