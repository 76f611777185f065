//! Parsing of `DO`. The only supported block is the idiom that migration tools use to create an
//! enum type if it does not exist:
//!
//! ```text
//!   DO $$ BEGIN
//!       CREATE TYPE mood AS ENUM ('sad', 'ok');
//!   EXCEPTION WHEN duplicate_object THEN null; END $$
//! ```

use basalt_base::{SqlError, SqlResult};
use sqlparser::tokenizer::Span;

use crate::ast::{Definition, Stmt, TypeStmt};
use crate::parse_only;
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if !cursor.consume_keyword("DO") {
        return Ok(None);
    }
    let names_language = cursor.consume_keywords(&["LANGUAGE", "plpgsql"]);
    let body = cursor.string()?;
    if !names_language {
        cursor.consume_keywords(&["LANGUAGE", "plpgsql"]);
    }
    let unsupported = || SqlError::unsupported("DO");
    let text = guarded_create_type(&body).ok_or_else(unsupported)?;
    match parse_only(text)?.map(|parsed| parsed.stmt) {
        Some(Stmt::Definition(definition, _)) => match *definition {
            Definition::Type(TypeStmt::CreateEnum { mut name, labels, .. }) => {
                // Clear the span, because it refers to the block's body rather than the statement's
                // text.
                name.span = Span::empty();
                let stmt = TypeStmt::CreateEnum { name, labels, if_not_exists: true };
                Ok(Some(Definition::Type(stmt)))
            }
            _ => Err(unsupported()),
        },
        _ => Err(unsupported()),
    }
}

/// Returns the text of the `CREATE TYPE` statement if the `body` of a `DO` block only runs that
/// statement and ignores `duplicate_object` errors. Returns `None` for any other block.
fn guarded_create_type(body: &str) -> Option<&str> {
    // ASCII case conversion preserves byte offsets.
    let words = body.to_ascii_uppercase();
    let begin = words.find("BEGIN").filter(|at| words[..*at].trim().is_empty())? + "BEGIN".len();
    let handler = words.rfind("EXCEPTION").filter(|at| *at > begin)?;
    let is_end = |c: char| c.is_whitespace() || c == ';';
    let handler_words: Vec<&str> =
        words[handler..].split(is_end).filter(|word| !word.is_empty()).collect();
    let statement = body[begin..handler].trim();
    let matches = handler_words == ["EXCEPTION", "WHEN", "DUPLICATE_OBJECT", "THEN", "NULL", "END"]
        && words[begin..handler].trim_start().starts_with("CREATE TYPE");
    matches.then_some(statement)
}
