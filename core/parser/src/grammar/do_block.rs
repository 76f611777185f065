//! Parsing of `DO`.

use basalt_base::{SqlError, SqlResult, SqlState};

use super::function::{language_name, unknown_language};
use crate::token_cursor::Cursor;

/// Parses `DO [LANGUAGE name] code [LANGUAGE name]`, and returns the code.
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<String>> {
    if !cursor.consume_keyword("DO") {
        return Ok(None);
    }
    let mut language =
        cursor.consume_keyword("LANGUAGE").then(|| language_name(cursor)).transpose()?;
    let body = cursor.string()?;
    if language.is_none() && cursor.consume_keyword("LANGUAGE") {
        language = Some(language_name(cursor)?);
    }
    match language.as_deref() {
        None | Some("plpgsql") => Ok(Some(body)),
        Some(name @ ("sql" | "c" | "internal" | "plugin")) => {
            let message = format!("language \"{name}\" does not support inline code execution");
            Err(SqlError::new(SqlState::FeatureNotSupported, message))
        }
        Some(name) => Err(unknown_language(name)),
    }
}
