//! Parsing of `COPY`, with either a parenthesized option list or the syntax from before PostgreSQL
//! 9.0 (`CSV HEADER DELIMITER ','`).

use basalt_ast::{Expr, Span};
use basalt_base::{SqlError, SqlResult, SqlState};
use sqlparser::tokenizer::Token;

use super::query_text;
use crate::ast::{CopyEndpoint, CopyOption, CopyStmt, CopySubject, CopyValue};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<CopyStmt>> {
    if !cursor.consume_keyword("COPY") {
        return Ok(None);
    }
    let mut options = Vec::new();
    let span = cursor.span();
    if cursor.consume_keyword("BINARY") {
        options.push(format_option("binary", span));
    }
    let subject = copy_subject(cursor)?;
    let is_from = matches!(subject, CopySubject::Table { .. }) && cursor.consume_keyword("FROM");
    if !is_from {
        cursor.expect_keyword("TO")?;
    }
    let place = endpoint(cursor)?;
    let span = cursor.span();
    if cursor.consume_keywords(&["USING", "DELIMITERS"]) || cursor.consume_keyword("DELIMITERS") {
        options.push(text_option("delimiter", cursor, span)?);
    }
    cursor.consume_keyword("WITH");
    if cursor.consume_token(&Token::LParen) {
        options.push(option(cursor)?);
        while cursor.consume_token(&Token::Comma) {
            options.push(option(cursor)?);
        }
        cursor.expect_token(&Token::RParen)?;
    } else {
        while let Some(option) = legacy_option(cursor)? {
            options.push(option);
        }
    }
    let condition = condition(cursor, is_from)?;
    Ok(Some(CopyStmt { subject, is_from, endpoint: place, options, condition }))
}

fn copy_subject(cursor: &mut Cursor<'_>) -> SqlResult<CopySubject> {
    if cursor.consume_token(&Token::LParen) {
        let text = query_text(cursor, true)?;
        cursor.expect_token(&Token::RParen)?;
        return Ok(CopySubject::Query(text));
    }
    let name = cursor.qualified_name()?;
    let mut columns = Vec::new();
    if cursor.consume_token(&Token::LParen) {
        columns = cursor.names()?;
        cursor.expect_token(&Token::RParen)?;
    }
    Ok(CopySubject::Table { name, columns })
}

fn endpoint(cursor: &mut Cursor<'_>) -> SqlResult<CopyEndpoint> {
    if cursor.consume_keyword("STDIN") || cursor.consume_keyword("STDOUT") {
        return Ok(CopyEndpoint::Client);
    }
    if cursor.consume_keyword("PROGRAM") {
        cursor.string()?;
        return Ok(CopyEndpoint::Program);
    }
    cursor.string()?;
    Ok(CopyEndpoint::File)
}

/// Parses one entry of a parenthesized option list: a name, optionally followed by a word, string,
/// number, `*` or column list.
fn option(cursor: &mut Cursor<'_>) -> SqlResult<CopyOption> {
    let span = cursor.span();
    let name = cursor.name()?;
    let value = if cursor.consume_token(&Token::Mul) {
        CopyValue::All
    } else if cursor.consume_token(&Token::LParen) {
        let columns = cursor.names()?;
        cursor.expect_token(&Token::RParen)?;
        CopyValue::Columns(columns)
    } else if let Some(text) = cursor.optional_string().or_else(|| cursor.optional_number()) {
        CopyValue::Text(text)
    } else if matches!(cursor.peek().token, Token::Word(_)) {
        CopyValue::Text(cursor.name()?)
    } else {
        CopyValue::None
    };
    Ok(CopyOption { name, value, span })
}

fn legacy_option(cursor: &mut Cursor<'_>) -> SqlResult<Option<CopyOption>> {
    let span = cursor.span();
    for format in ["binary", "csv"] {
        if cursor.consume_keyword(format) {
            return Ok(Some(format_option(format, span)));
        }
    }
    for name in ["freeze", "header"] {
        if cursor.consume_keyword(name) {
            return Ok(Some(CopyOption { name: name.into(), value: CopyValue::None, span }));
        }
    }
    for name in ["delimiter", "null", "quote", "escape", "encoding"] {
        if cursor.consume_keyword(name) {
            return text_option(name, cursor, span).map(Some);
        }
    }
    let forced = [
        (&["FORCE", "QUOTE"][..], "force_quote"),
        (&["FORCE", "NOT", "NULL"], "force_not_null"),
        (&["FORCE", "NULL"], "force_null"),
    ];
    for (words, name) in forced {
        if cursor.consume_keywords(words) {
            let value = match cursor.consume_token(&Token::Mul) {
                true => CopyValue::All,
                false => CopyValue::Columns(cursor.names()?),
            };
            return Ok(Some(CopyOption { name: name.into(), value, span }));
        }
    }
    Ok(None)
}

fn format_option(format: &str, span: Span) -> CopyOption {
    CopyOption { name: "format".into(), value: CopyValue::Text(format.into()), span }
}

fn text_option(name: &str, cursor: &mut Cursor<'_>, span: Span) -> SqlResult<CopyOption> {
    cursor.consume_keyword("AS");
    Ok(CopyOption { name: name.into(), value: CopyValue::Text(cursor.string()?), span })
}

fn condition(
    cursor: &mut Cursor<'_>,
    is_from: bool,
) -> SqlResult<Option<(Expr, std::ops::Range<usize>)>> {
    if !cursor.peek_keywords(&["WHERE"]) {
        return Ok(None);
    }
    if !is_from {
        let position = cursor.unexpected().fields.position;
        let mut error =
            SqlError::new(SqlState::SyntaxError, "WHERE clause not allowed with COPY TO");
        error.fields.position = position;
        return Err(error);
    }
    cursor.consume_keyword("WHERE");
    let start = cursor.offset();
    let condition = cursor.expr()?;
    Ok(Some((condition, cursor.range_from(start))))
}
