//! Identifier handling that follows PostgreSQL: case folding, truncation and qualified names.

use std::iter::Peekable;

pub use basalt_ast::QualifiedName;
use basalt_base::SqlResult;
use sqlparser::ast::{Ident, ObjectName};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::error;
use crate::lower::Lowering;
use crate::span::Source;

/// The maximum length of an identifier in bytes (`NAMEDATALEN` - 1). Longer ones are truncated.
pub const NAME_BYTES_MAX: usize = 63;

/// Returns an identifier as the catalog stores it: in lowercase unless quoted, and truncated to
/// [`NAME_BYTES_MAX`] bytes. As in PostgreSQL, only ASCII letters are folded.
pub(crate) fn fold(ident: &Ident) -> String {
    let name = match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_ascii_lowercase(),
    };
    truncate_name(name)
}

/// Truncates a name to at most [`NAME_BYTES_MAX`] bytes at a character boundary.
pub fn truncate_name(mut name: String) -> String {
    name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
    name
}

/// Parses a dotted name from a stream of the tokens of `source`, without whitespace.
pub(crate) fn next_name<'t>(
    tokens: &mut Peekable<impl Iterator<Item = &'t TokenWithSpan>>,
    source: &Source<'_>,
) -> SqlResult<QualifiedName> {
    let mut parts: Vec<Ident> = Vec::new();
    while let Some(token) = tokens.next() {
        let Token::Word(word) = &token.token else { return Err(error::unexpected(source, token)) };
        parts.push(word.to_ident(token.span));
        if tokens.next_if(|next| next.token == Token::Period).is_none() {
            break;
        }
    }
    Lowering::new(source).name(&mut ObjectName::from(parts))
}
