//! Parsing of `COPY`, with either a parenthesized option list or the syntax from before PostgreSQL
//! 9.0 (`CSV HEADER DELIMITER ','`).

use basalt_base::{SqlError, SqlResult, SqlState};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Span, Token};

use super::query_text;
use crate::ast::{Copied, CopyOption, CopyPlace, CopyStmt, CopyValue};
use crate::cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<CopyStmt>> {
    if !cursor.word("COPY") {
        return Ok(None);
    }
    let mut options = Vec::new();
    let span = cursor.next().span;
    if cursor.word("BINARY") {
        options.push(format_option("binary", span));
    }
    let what = copied(cursor)?;
    let is_from = matches!(what, Copied::Table { .. }) && cursor.word("FROM");
    if !is_from {
        cursor.expect_word("TO")?;
    }
    let place = place(cursor)?;
    let span = cursor.next().span;
    if cursor.words(&["USING", "DELIMITERS"]) || cursor.word("DELIMITERS") {
        options.push(text_option("delimiter", cursor, span)?);
    }
    cursor.word("WITH");
    if cursor.token(&Token::LParen) {
        options.push(option(cursor)?);
        while cursor.token(&Token::Comma) {
            options.push(option(cursor)?);
        }
        cursor.expect_token(&Token::RParen)?;
    } else {
        while let Some(option) = old_option(cursor)? {
            options.push(option);
        }
    }
    let condition = condition(cursor, is_from)?;
    Ok(Some(CopyStmt { what, is_from, place, options, condition }))
}

fn copied(cursor: &mut Cursor<'_>) -> SqlResult<Copied> {
    if cursor.token(&Token::LParen) {
        let text = query_text(cursor, true)?;
        cursor.expect_token(&Token::RParen)?;
        return Ok(Copied::Query(text));
    }
    let name = cursor.qualified_name()?;
    let mut columns = Vec::new();
    if cursor.token(&Token::LParen) {
        columns = cursor.names()?;
        cursor.expect_token(&Token::RParen)?;
    }
    Ok(Copied::Table { name, columns })
}

fn place(cursor: &mut Cursor<'_>) -> SqlResult<CopyPlace> {
    if cursor.word("STDIN") || cursor.word("STDOUT") {
        return Ok(CopyPlace::Client);
    }
    if cursor.word("PROGRAM") {
        cursor.string()?;
        return Ok(CopyPlace::Program);
    }
    cursor.string()?;
    Ok(CopyPlace::File)
}

/// Parses one entry of a parenthesized option list: a name, optionally followed by a word, string,
/// number, `*` or column list.
fn option(cursor: &mut Cursor<'_>) -> SqlResult<CopyOption> {
    let span = cursor.next().span;
    let name = cursor.name()?;
    let value = if cursor.token(&Token::Mul) {
        CopyValue::All
    } else if cursor.token(&Token::LParen) {
        let columns = cursor.names()?;
        cursor.expect_token(&Token::RParen)?;
        CopyValue::Columns(columns)
    } else if let Some(text) = cursor.optional_string().or_else(|| cursor.optional_number()) {
        CopyValue::Text(text)
    } else if matches!(cursor.next().token, Token::Word(_)) {
        CopyValue::Text(cursor.name()?)
    } else {
        CopyValue::None
    };
    Ok(CopyOption { name, value, span })
}

fn old_option(cursor: &mut Cursor<'_>) -> SqlResult<Option<CopyOption>> {
    let span = cursor.next().span;
    for format in ["binary", "csv"] {
        if cursor.word(format) {
            return Ok(Some(format_option(format, span)));
        }
    }
    for name in ["freeze", "header"] {
        if cursor.word(name) {
            return Ok(Some(CopyOption { name: name.into(), value: CopyValue::None, span }));
        }
    }
    for name in ["delimiter", "null", "quote", "escape", "encoding"] {
        if cursor.word(name) {
            return text_option(name, cursor, span).map(Some);
        }
    }
    let forced = [
        (&["FORCE", "QUOTE"][..], "force_quote"),
        (&["FORCE", "NOT", "NULL"], "force_not_null"),
        (&["FORCE", "NULL"], "force_null"),
    ];
    for (words, name) in forced {
        if cursor.words(words) {
            let value = match cursor.token(&Token::Mul) {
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
    cursor.word("AS");
    Ok(CopyOption { name: name.into(), value: CopyValue::Text(cursor.string()?), span })
}

fn condition(
    cursor: &mut Cursor<'_>,
    is_from: bool,
) -> SqlResult<Option<(sqlparser::ast::Expr, std::ops::Range<usize>)>> {
    if !cursor.sees(&["WHERE"]) {
        return Ok(None);
    }
    if !is_from {
        let position = cursor.unexpected().fields.position;
        let mut error =
            SqlError::new(SqlState::SyntaxError, "WHERE clause not allowed with COPY TO");
        error.fields.position = position;
        return Err(error);
    }
    cursor.word("WHERE");
    let start = cursor.offset();
    let condition = cursor.foreign(Parser::parse_expr)?;
    Ok(Some((condition, start..cursor.offset())))
}
