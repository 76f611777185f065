//! Parsing of `CREATE TABLE … AS`. sqlparser supports neither a column list without types nor
//! `WITH NO DATA`. As for a view, the byte range of the query is recorded.

use basalt_base::SqlResult;
use sqlparser::ast::OnCommit;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::ast::{CreateTableAsStmt, Definition};
use crate::cursor::Cursor;

const ON_COMMIT: [(&[&str], OnCommit); 3] = [
    (&["ON", "COMMIT", "PRESERVE", "ROWS"], OnCommit::PreserveRows),
    (&["ON", "COMMIT", "DELETE", "ROWS"], OnCommit::DeleteRows),
    (&["ON", "COMMIT", "DROP"], OnCommit::Drop),
];

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if !is_next(cursor) {
        return Ok(None);
    }
    cursor.word("CREATE");
    let _ = cursor.word("LOCAL") || cursor.word("GLOBAL");
    let is_temporary = cursor.word("TEMP") || cursor.word("TEMPORARY");
    let unlogged = cursor.word("UNLOGGED");
    cursor.word("TABLE");
    let if_not_exists = cursor.words(&["IF", "NOT", "EXISTS"]);
    let name = cursor.qualified_name()?;
    let mut columns = Vec::new();
    if cursor.token(&Token::LParen) {
        columns = cursor.names()?;
        cursor.expect_token(&Token::RParen)?;
    }
    let on_commit = ON_COMMIT.iter().find(|(words, _)| cursor.words(words)).map(|(_, what)| *what);
    cursor.expect_word("AS")?;
    let start = cursor.offset();
    let query = cursor.foreign(Parser::parse_query)?;
    let text = start..cursor.offset();
    let with_data = with_data(cursor);
    let stmt = CreateTableAsStmt {
        name,
        if_not_exists,
        unlogged,
        temporary: is_temporary.then(|| on_commit.unwrap_or(OnCommit::PreserveRows)),
        columns,
        query,
        text,
        into: None,
        is_view: false,
        with_data,
    };
    Ok(Some(Definition::CreateTableAs(stmt)))
}

/// Parses an optional `WITH [NO] DATA` clause. Returns false only for `WITH NO DATA`.
pub(super) fn with_data(cursor: &mut Cursor<'_>) -> bool {
    if cursor.words(&["WITH", "NO", "DATA"]) {
        return false;
    }
    cursor.words(&["WITH", "DATA"]);
    true
}

/// Returns whether `CREATE TABLE name [(column, …)] AS` comes next.
fn is_next(cursor: &Cursor<'_>) -> bool {
    if !cursor.sees(&["CREATE"]) {
        return false;
    }
    let mut at = 1;
    for optional in ["LOCAL", "GLOBAL", "TEMP", "TEMPORARY", "UNLOGGED"] {
        at += usize::from(cursor.sees_behind(at, &[optional]));
    }
    if !cursor.sees_behind(at, &["TABLE"]) {
        return false;
    }
    at += 1;
    at += if cursor.sees_behind(at, &["IF", "NOT", "EXISTS"]) { 3 } else { 0 };
    at += cursor.name_length(at);
    if cursor.token_behind(at) == &Token::LParen {
        at += 1;
        while matches!(cursor.token_behind(at), Token::Word(_) | Token::Comma) {
            at += 1;
        }
        if cursor.token_behind(at) != &Token::RParen {
            return false;
        }
        at += 1;
    }
    at += ON_COMMIT
        .iter()
        .find(|(words, _)| cursor.sees_behind(at, words))
        .map_or(0, |(words, _)| words.len());
    cursor.sees_behind(at, &["AS"])
}
