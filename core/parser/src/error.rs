//! Conversion of sqlparser's errors to PostgreSQL's syntax errors.
//!
//! sqlparser reports `Expected: …, found: x at Line: 1, Column: 8`, whereas PostgreSQL reports
//! `syntax error at or near "x"` with the position of `x`. The location is parsed from sqlparser's
//! message and used to find the offending token.

use basalt_base::{SqlError, SqlState};
use sqlparser::parser::ParserError;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, TokenizerError};

use crate::span::Source;

/// Returns `syntax error at or near "x"` for `token`, or `syntax error at end of input` for EOF.
pub fn unexpected(source: &Source<'_>, token: &TokenWithSpan) -> SqlError {
    let text = source.token_text(token.span);
    if token.token == Token::EOF || text.is_empty() {
        return SqlError::new(SqlState::SyntaxError, "syntax error at end of input")
            .at(source.end_position());
    }
    let error = SqlError::new(SqlState::SyntaxError, format!("syntax error at or near \"{text}\""));
    match source.position(token.span.start) {
        Some(position) => error.at(position),
        None => error,
    }
}

/// Converts the position of an error from the substring of `text` that starts at byte `start` to
/// the whole of `text`.
pub fn offset_error_position(error: SqlError, text: &str, start: usize) -> SqlError {
    if error.fields.position.is_none() {
        return error;
    }
    let before = text.get(..start).map_or(0, |text| text.chars().count());
    offset_position(error, u32::try_from(before).unwrap_or(u32::MAX))
}

/// Moves the position of an error, if it has one, `characters` further.
pub fn offset_position(mut error: SqlError, characters: u32) -> SqlError {
    if let Some(position) = &mut error.fields.position {
        *position = position.saturating_add(characters);
    }
    error
}

/// Returns the `54001` error for a list with more than [`LIST_ITEMS_MAX`](crate::LIST_ITEMS_MAX)
/// items.
pub fn list_too_long() -> SqlError {
    let limit = crate::LIST_ITEMS_MAX;
    let message = format!("a CASE or a chain of operators can have at most {limit} items");
    SqlError::new(SqlState::StatementTooComplex, message)
        .with_hint("Split the statement, or join a VALUES list or an array instead.")
}

/// Returns the `54001` error for a statement that is too long or too deeply nested, with `hint` as
/// the advice shown to the user.
pub fn too_complex(hint: &str) -> SqlError {
    SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded").with_hint(hint)
}

/// Converts a sqlparser parser error. `tokens` are the statement's tokens, and `next` is the token
/// at which parsing stopped, which is reported if the message has no usable location.
pub fn from_parser(
    source: &Source<'_>,
    tokens: &[TokenWithSpan],
    next: &TokenWithSpan,
    error: &ParserError,
) -> SqlError {
    let text = match error {
        ParserError::RecursionLimitExceeded => {
            return too_complex("Simplify the statement: it is nested too deeply.");
        }
        ParserError::TokenizerError(text) | ParserError::ParserError(text) => text,
    };
    let Some(location) = parse_location(text) else { return unexpected(source, next) };
    let found = tokens.iter().find(|token| token.span.start == location);
    unexpected(source, found.unwrap_or(next))
}

/// Converts a sqlparser tokenizer `error` to a syntax error with PostgreSQL's wording. `source` is
/// the query text, which supplies the quoted excerpt and the error position.
pub fn from_tokenizer(source: &Source<'_>, error: &TokenizerError) -> SqlError {
    let problem = tokenizer_message(&error.message);
    let near = source.text().get(source.byte(error.location)..).unwrap_or("");
    let near = if problem.is_none() {
        near.get(..near.chars().next().map_or(0, char::len_utf8)).unwrap_or("")
    } else {
        near
    };
    let problem = problem.unwrap_or("syntax error");
    let result = if near.is_empty() {
        SqlError::new(SqlState::SyntaxError, format!("{problem} at end of input"))
    } else {
        SqlError::new(SqlState::SyntaxError, format!("{problem} at or near \"{near}\""))
    };
    match source.position(error.location) {
        Some(position) => result.at(position),
        None => result,
    }
}

fn tokenizer_message(message: &str) -> Option<&'static str> {
    let has = |part: &str| message.contains(part);
    if has("close delimiter") {
        Some("unterminated quoted identifier")
    } else if has("dollar") {
        Some("unterminated dollar-quoted string")
    } else if has("comment") {
        Some("unterminated /* comment")
    } else if has("nterminated") {
        Some("unterminated quoted string")
    } else {
        None
    }
}

/// Parses the trailing ` at Line: 3, Column: 8` of a sqlparser error message.
fn parse_location(message: &str) -> Option<Location> {
    let (_, location) = message.rsplit_once(" at Line: ")?;
    let (line, column) = location.split_once(", Column: ")?;
    let digits = column.find(|c: char| !c.is_ascii_digit()).unwrap_or(column.len());
    Some(Location { line: line.parse().ok()?, column: column.get(..digits)?.parse().ok()? })
}
