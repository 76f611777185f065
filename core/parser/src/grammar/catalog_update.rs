//! The one update of a system catalog that has an effect: `UPDATE pg_constraint SET convalidated =
//! false`. PostgreSQL has no other way to make `VALIDATE CONSTRAINT` check the rows again, so Rails
//! uses it to verify test fixtures.

use basalt_base::SqlResult;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::token_cursor::Cursor;

/// Parses that statement, and returns the body of a `DO` block that alters each matching
/// constraint. Returns `None` for any other statement.
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<String>> {
    if !cursor.peek_keywords(&["UPDATE"]) {
        return Ok(None);
    }
    let is_qualified =
        cursor.peek_keywords_at(1, &["PG_CATALOG"]) && *cursor.peek_token_at(2) == Token::Period;
    let table = if is_qualified { 3 } else { 1 };
    let is_invalidation = cursor.peek_keywords_at(table, &["PG_CONSTRAINT", "SET", "CONVALIDATED"])
        && *cursor.peek_token_at(table + 3) == Token::Eq
        && cursor.peek_keywords_at(table + 4, &["FALSE", "WHERE"]);
    if !is_invalidation {
        return Ok(None);
    }
    (0..table + 6).for_each(|_| cursor.advance());
    let start = cursor.offset();
    cursor.with_sqlparser(Parser::parse_expr)?;
    let condition = cursor.text_from(start);
    Ok(Some(format!(
        "DECLARE _statement pg_catalog.text; BEGIN FOR _statement IN \
         SELECT pg_catalog.format('ALTER TABLE %s ALTER CONSTRAINT %I NOT VALID', \
         conrelid::pg_catalog.regclass, conname) FROM pg_catalog.pg_constraint WHERE ({condition}) \
         LOOP EXECUTE _statement; END LOOP; END"
    )))
}
