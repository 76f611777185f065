//! Parsing of `CREATE TABLE … AS`. sqlparser supports neither a column list without types nor
//! `WITH NO DATA`. As for a view, the byte range of the query is recorded.

use basalt_base::{SqlError, SqlResult, SqlState};
use sqlparser::tokenizer::Token;

use crate::ast::{CreateTableAsStmt, Definition};
use crate::ddl_options::{ON_COMMIT, distributed, engine, on_commit};
use crate::table_ast::{OnCommit, StorageParameter};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if !is_create_table_as(cursor) {
        return Ok(None);
    }
    cursor.consume_keyword("CREATE");
    let _ = cursor.consume_keyword("LOCAL") || cursor.consume_keyword("GLOBAL");
    let is_temporary = cursor.consume_keyword("TEMP") || cursor.consume_keyword("TEMPORARY");
    let unlogged = cursor.consume_keyword("UNLOGGED");
    cursor.consume_keyword("TABLE");
    let if_not_exists = cursor.consume_keywords(&["IF", "NOT", "EXISTS"]);
    let name = cursor.qualified_name()?;
    let mut columns = Vec::new();
    if cursor.consume_token(&Token::LParen) {
        columns = cursor.names()?;
        cursor.expect_token(&Token::RParen)?;
    }
    let engine = cursor.consume_keyword("USING").then(|| engine(cursor)).transpose()?;
    let parameters = storage_parameters(cursor)?;
    let on_commit = on_commit(cursor);
    let distribution =
        cursor.consume_keyword("DISTRIBUTED").then(|| distributed(cursor)).transpose()?;
    cursor.expect_keyword("AS")?;
    let query = cursor.query()?;
    let with_data = with_data(cursor);
    if on_commit.is_some() && !is_temporary {
        let message = "ON COMMIT can only be used on temporary tables";
        return Err(SqlError::new(SqlState::InvalidTableDefinition, message));
    }
    let stmt = CreateTableAsStmt {
        variables: None,
        name,
        if_not_exists,
        unlogged,
        temporary: is_temporary.then(|| on_commit.unwrap_or(OnCommit::PreserveRows)),
        columns,
        engine,
        distribution,
        parameters,
        query,
        is_select_into: false,
        is_view: false,
        with_data,
    };
    Ok(Some(Definition::CreateTableAs(stmt)))
}

/// Parses an optional `WITH (…)` clause.
pub(super) fn storage_parameters(cursor: &mut Cursor<'_>) -> SqlResult<Vec<StorageParameter>> {
    if cursor.consume_keyword("WITH") { super::parameter_list(cursor) } else { Ok(Vec::new()) }
}

/// Parses an optional `WITH [NO] DATA` clause. Returns false only for `WITH NO DATA`.
pub(super) fn with_data(cursor: &mut Cursor<'_>) -> bool {
    if cursor.consume_keywords(&["WITH", "NO", "DATA"]) {
        return false;
    }
    cursor.consume_keywords(&["WITH", "DATA"]);
    true
}

/// Returns whether `CREATE TABLE name [(column, …)] [clause …] AS` comes next.
fn is_create_table_as(cursor: &Cursor<'_>) -> bool {
    if !cursor.peek_keywords(&["CREATE"]) {
        return false;
    }
    let mut offset = 1;
    for optional in ["LOCAL", "GLOBAL", "TEMP", "TEMPORARY", "UNLOGGED"] {
        offset += usize::from(cursor.peek_keywords_at(offset, &[optional]));
    }
    if !cursor.peek_keywords_at(offset, &["TABLE"]) {
        return false;
    }
    offset += 1;
    offset += if cursor.peek_keywords_at(offset, &["IF", "NOT", "EXISTS"]) { 3 } else { 0 };
    offset += cursor.name_length(offset);
    if cursor.peek_token_at(offset) == &Token::LParen {
        offset += 1;
        while matches!(cursor.peek_token_at(offset), Token::Word(_) | Token::Comma) {
            offset += 1;
        }
        if cursor.peek_token_at(offset) != &Token::RParen {
            return false;
        }
        offset += 1;
    }
    offset += if cursor.peek_keywords_at(offset, &["USING"]) { 2 } else { 0 };
    if cursor.peek_keywords_at(offset, &["WITH"]) {
        while !matches!(cursor.peek_token_at(offset), Token::RParen | Token::EOF) {
            offset += 1;
        }
        offset += 1;
    }
    offset += ON_COMMIT
        .iter()
        .find(|(words, _)| cursor.peek_keywords_at(offset, words))
        .map_or(0, |(words, _)| words.len());
    if cursor.peek_keywords_at(offset, &["DISTRIBUTED"]) {
        let is_in_clause = |offset: usize| match cursor.peek_token_at(offset) {
            Token::Word(_) => !cursor.peek_keywords_at(offset, &["AS"]),
            token => matches!(token, Token::LParen | Token::Comma | Token::RParen),
        };
        while is_in_clause(offset) {
            offset += 1;
        }
    }
    cursor.peek_keywords_at(offset, &["AS"])
}
