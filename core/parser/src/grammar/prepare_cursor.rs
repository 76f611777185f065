//! Parsing of `PREPARE`, `EXECUTE`, `DECLARE`, `FETCH`, `MOVE` and `LOCK TABLE`.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult};
use sqlparser::tokenizer::Token;

use super::query_text;
use crate::ast::{CursorOptions, Fetch, SessionStmt};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<SessionStmt>> {
    if cursor.peek_keywords(&["PREPARE", "TRANSACTION"]) {
        return Err(SqlError::unsupported("two-phase commit by the client"));
    }
    Ok(Some(if cursor.consume_keyword("PREPARE") {
        prepare(cursor)?
    } else if let Some(before) = tokens_before_execute(cursor) {
        execute(cursor, before)?
    } else if cursor.consume_keyword("DECLARE") {
        declare(cursor)?
    } else if cursor.consume_keyword("FETCH") {
        fetch(cursor, false)?
    } else if cursor.consume_keyword("MOVE") {
        fetch(cursor, true)?
    } else if cursor.consume_keyword("LOCK") {
        lock(cursor)?
    } else {
        return Ok(None);
    }))
}

fn prepare(cursor: &mut Cursor<'_>) -> SqlResult<SessionStmt> {
    let name = cursor.name()?;
    let mut types = Vec::new();
    if cursor.consume_token(&Token::LParen) {
        types.push(cursor.type_name()?);
        while cursor.consume_token(&Token::Comma) {
            types.push(cursor.type_name()?);
        }
        cursor.expect_token(&Token::RParen)?;
    }
    cursor.expect_keyword("AS")?;
    let statement = query_text(cursor, true)?;
    Ok(SessionStmt::Prepare { name, types, statement })
}

/// Returns the number of tokens before `EXECUTE` if the upcoming statement is
/// `[EXPLAIN [options]] EXECUTE`, or `None` for any other statement.
fn tokens_before_execute(cursor: &Cursor<'_>) -> Option<usize> {
    /// A lookahead limit that exceeds the length of any valid `EXPLAIN` option list.
    const OPTION_TOKENS_MAX: usize = 64;
    if !cursor.peek_keywords(&["EXPLAIN"]) {
        return cursor.peek_keywords(&["EXECUTE"]).then_some(0);
    }
    let mut offset = 1;
    if cursor.peek_token_at(offset) == &Token::LParen {
        offset = 1
            + (offset..OPTION_TOKENS_MAX)
                .find(|offset| cursor.peek_token_at(*offset) == &Token::RParen)?;
    }
    for option in ["ANALYZE", "VERBOSE"] {
        offset += usize::from(cursor.peek_keywords_at(offset, &[option]));
    }
    cursor.peek_keywords_at(offset, &["EXECUTE"]).then_some(offset)
}

fn execute(cursor: &mut Cursor<'_>, tokens_before: usize) -> SqlResult<SessionStmt> {
    let start = cursor.offset();
    for _ in 0..tokens_before {
        cursor.with_sqlparser(|parser| Ok(parser.next_token()))?;
    }
    let explain = (tokens_before > 0).then(|| start..cursor.offset());
    cursor.expect_keyword("EXECUTE")?;
    Ok(SessionStmt::Execute { name: cursor.name()?, arguments: arguments(cursor)?, explain })
}

fn arguments(cursor: &mut Cursor<'_>) -> SqlResult<Vec<Range<usize>>> {
    let mut arguments = Vec::new();
    if !cursor.consume_token(&Token::LParen) {
        return Ok(arguments);
    }
    loop {
        let start = cursor.offset();
        cursor.with_sqlparser(|parser| parser.parse_expr().map(drop))?;
        arguments.push(cursor.range_from(start));
        if !cursor.consume_token(&Token::Comma) {
            break;
        }
    }
    cursor.expect_token(&Token::RParen)?;
    Ok(arguments)
}

fn declare(cursor: &mut Cursor<'_>) -> SqlResult<SessionStmt> {
    let name = cursor.name()?;
    let mut options = CursorOptions { scroll: None, is_binary: false, with_hold: false };
    while !cursor.consume_keyword("CURSOR") {
        if cursor.consume_keyword("BINARY") {
            options.is_binary = true;
        } else if cursor.consume_keywords(&["NO", "SCROLL"]) {
            options.scroll = Some(false);
        } else if cursor.consume_keyword("SCROLL") {
            options.scroll = Some(true);
        } else if !cursor.consume_keyword("INSENSITIVE") && !cursor.consume_keyword("ASENSITIVE") {
            return Err(cursor.unexpected());
        }
    }
    if cursor.consume_keywords(&["WITH", "HOLD"]) {
        options.with_hold = true;
    } else {
        cursor.consume_keywords(&["WITHOUT", "HOLD"]);
    }
    cursor.expect_keyword("FOR")?;
    let query = query_text(cursor, false)?;
    Ok(SessionStmt::Declare { name, options, query })
}

fn fetch(cursor: &mut Cursor<'_>, is_move: bool) -> SqlResult<SessionStmt> {
    let fetch = if cursor.consume_keyword("NEXT") {
        Fetch::Forward(1)
    } else if cursor.consume_keyword("PRIOR") {
        Fetch::Forward(-1)
    } else if cursor.consume_keyword("FIRST") {
        Fetch::Absolute(1)
    } else if cursor.consume_keyword("LAST") {
        Fetch::Absolute(-1)
    } else if cursor.consume_keyword("ABSOLUTE") {
        Fetch::Absolute(number(cursor)?)
    } else if cursor.consume_keyword("RELATIVE") {
        Fetch::Relative(number(cursor)?)
    } else if cursor.consume_keyword("BACKWARD") {
        Fetch::Forward(count(cursor)?.saturating_neg())
    } else {
        cursor.consume_keyword("FORWARD");
        Fetch::Forward(count(cursor)?)
    };
    if !cursor.consume_keyword("FROM") {
        cursor.consume_keyword("IN");
    }
    Ok(SessionStmt::Fetch { name: cursor.name()?, fetch, is_move })
}

fn lock(cursor: &mut Cursor<'_>) -> SqlResult<SessionStmt> {
    cursor.consume_keyword("TABLE");
    let mut tables = Vec::new();
    loop {
        cursor.consume_keyword("ONLY");
        tables.push(cursor.qualified_name()?);
        cursor.consume_token(&Token::Mul);
        if !cursor.consume_token(&Token::Comma) {
            break;
        }
    }
    let mut mode = Vec::new();
    if cursor.consume_keyword("IN") {
        while !cursor.consume_keyword("MODE") {
            mode.push(cursor.name()?.to_uppercase());
        }
    }
    let waits = !cursor.consume_keyword("NOWAIT");
    let mode = if mode.is_empty() { "ACCESS EXCLUSIVE".into() } else { mode.join(" ") };
    Ok(SessionStmt::Lock { tables, mode, waits })
}

/// Parses the row count of `FETCH` or `MOVE`. `ALL` is `i64::MAX`, and the default is 1.
fn count(cursor: &mut Cursor<'_>) -> SqlResult<i64> {
    if cursor.consume_keyword("ALL") {
        return Ok(i64::MAX);
    }
    if cursor.peek_is_number() { number(cursor) } else { Ok(1) }
}

fn number(cursor: &mut Cursor<'_>) -> SqlResult<i64> {
    let is_negative = cursor.consume_token(&Token::Minus);
    if !is_negative {
        cursor.consume_token(&Token::Plus);
    }
    let unexpected = cursor.unexpected();
    let digits = cursor.optional_number().and_then(|digits| digits.parse::<i64>().ok());
    digits.map(|value| if is_negative { -value } else { value }).ok_or(unexpected)
}
