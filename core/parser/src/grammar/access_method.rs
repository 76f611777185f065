//! `ALTER TABLE name SET ACCESS METHOD method`, which moves a table to another engine.

use basalt_base::SqlResult;

use super::schema::{alter_table_prefix, alter_table_prefix_length};
use crate::ast::Definition;
use crate::ddl_options::engine;
use crate::token_cursor::Cursor;

const KEYWORDS: [&str; 3] = ["SET", "ACCESS", "METHOD"];

/// Parses this form, or returns `None` for any other statement.
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if !alter_table_prefix_length(cursor).is_some_and(|at| cursor.peek_keywords_at(at, &KEYWORDS)) {
        return Ok(None);
    }
    let (name, if_exists) = alter_table_prefix(cursor)?;
    cursor.consume_keywords(&KEYWORDS);
    Ok(Some(Definition::SetAccessMethod { name, if_exists, engine: engine(cursor)? }))
}
