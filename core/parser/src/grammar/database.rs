//! The statements with which `pg_dump --create` recreates the one database.
//!
//! A dump has the database's privileges and settings only with that option, so its other statements
//! must succeed too. They are accepted only in the form that matches the existing database.

use sqlparser::tokenizer::Token;

use crate::ast::SessionStmt;
use crate::token_cursor::Cursor;

/// The command tags and tokens of the statements, the latter separated by spaces.
const STATEMENTS: [(&str, &str); 2] = [
    (
        "CREATE DATABASE",
        "CREATE DATABASE basalt WITH TEMPLATE = template0 ENCODING = 'UTF8' \
         LOCALE_PROVIDER = libc LOCALE = 'C'",
    ),
    ("ALTER DATABASE", "ALTER DATABASE basalt OWNER TO admin"),
];

/// Parses one of these statements, or returns `None` for any other.
pub fn parse(cursor: &mut Cursor<'_>) -> Option<SessionStmt> {
    if !cursor.peek_keywords_at(1, &["DATABASE"]) {
        return None;
    }
    let comes_next = |text: &str| {
        let mut tokens = text.split(' ').enumerate();
        matches!(cursor.peek_token_at(text.split(' ').count()), Token::SemiColon | Token::EOF)
            && tokens.all(|(at, token)| cursor.peek_token_at(at).to_string() == token)
    };
    let (tag, _) = STATEMENTS.into_iter().find(|(_, text)| comes_next(text))?;
    cursor.skip_statement();
    Some(SessionStmt::DescribeDatabase { tag })
}
