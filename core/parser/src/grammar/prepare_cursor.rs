//! Parsing of `PREPARE`, `EXECUTE`, `DECLARE`, `FETCH`, `MOVE` and `LOCK TABLE`.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::query_text;
use crate::ast::{CursorOptions, Fetch, SessionStmt};
use crate::cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<SessionStmt>> {
    if cursor.sees(&["PREPARE", "TRANSACTION"]) {
        return Err(SqlError::unsupported("two-phase commit by the client"));
    }
    Ok(Some(if cursor.word("PREPARE") {
        prepare(cursor)?
    } else if let Some(before) = words_before_execute(cursor) {
        execute(cursor, before)?
    } else if cursor.word("DECLARE") {
        declare(cursor)?
    } else if cursor.word("FETCH") {
        fetch(cursor, false)?
    } else if cursor.word("MOVE") {
        fetch(cursor, true)?
    } else if cursor.word("LOCK") {
        lock(cursor)?
    } else {
        return Ok(None);
    }))
}

fn prepare(cursor: &mut Cursor<'_>) -> SqlResult<SessionStmt> {
    let name = cursor.name()?;
    let mut types = Vec::new();
    if cursor.token(&Token::LParen) {
        types.push(cursor.foreign(Parser::parse_data_type)?);
        while cursor.token(&Token::Comma) {
            types.push(cursor.foreign(Parser::parse_data_type)?);
        }
        cursor.expect_token(&Token::RParen)?;
    }
    cursor.expect_word("AS")?;
    let statement = query_text(cursor, true)?;
    Ok(SessionStmt::Prepare { name, types, statement })
}

/// Returns the number of tokens before the keyword in `[EXPLAIN [options]] EXECUTE`, or `None` for
/// any other statement.
fn words_before_execute(cursor: &Cursor<'_>) -> Option<usize> {
    /// A lookahead limit that exceeds the length of any valid `EXPLAIN` option list.
    const OPTION_TOKENS_MAX: usize = 64;
    if !cursor.sees(&["EXPLAIN"]) {
        return cursor.sees(&["EXECUTE"]).then_some(0);
    }
    let mut at = 1;
    if cursor.token_behind(at) == &Token::LParen {
        at = 1 + (at..OPTION_TOKENS_MAX).find(|at| cursor.token_behind(*at) == &Token::RParen)?;
    }
    for option in ["ANALYZE", "VERBOSE"] {
        at += usize::from(cursor.sees_behind(at, &[option]));
    }
    cursor.sees_behind(at, &["EXECUTE"]).then_some(at)
}

fn execute(cursor: &mut Cursor<'_>, tokens_before: usize) -> SqlResult<SessionStmt> {
    let start = cursor.offset();
    for _ in 0..tokens_before {
        cursor.foreign(|parser| Ok(parser.next_token()))?;
    }
    let explain = (tokens_before > 0).then(|| start..cursor.offset());
    cursor.expect_word("EXECUTE")?;
    Ok(SessionStmt::Execute { name: cursor.name()?, arguments: arguments(cursor)?, explain })
}

fn arguments(cursor: &mut Cursor<'_>) -> SqlResult<Vec<Range<usize>>> {
    let mut arguments = Vec::new();
    if !cursor.token(&Token::LParen) {
        return Ok(arguments);
    }
    loop {
        let start = cursor.offset();
        cursor.foreign(|parser| parser.parse_expr().map(drop))?;
        arguments.push(start..cursor.offset());
        if !cursor.token(&Token::Comma) {
            break;
        }
    }
    cursor.expect_token(&Token::RParen)?;
    Ok(arguments)
}

fn declare(cursor: &mut Cursor<'_>) -> SqlResult<SessionStmt> {
    let name = cursor.name()?;
    let mut options = CursorOptions { scrolls: None, is_binary: false, is_held: false };
    while !cursor.word("CURSOR") {
        if cursor.word("BINARY") {
            options.is_binary = true;
        } else if cursor.words(&["NO", "SCROLL"]) {
            options.scrolls = Some(false);
        } else if cursor.word("SCROLL") {
            options.scrolls = Some(true);
        } else if !cursor.word("INSENSITIVE") && !cursor.word("ASENSITIVE") {
            return Err(cursor.unexpected());
        }
    }
    if cursor.words(&["WITH", "HOLD"]) {
        options.is_held = true;
    } else {
        cursor.words(&["WITHOUT", "HOLD"]);
    }
    cursor.expect_word("FOR")?;
    let query = query_text(cursor, false)?;
    Ok(SessionStmt::Declare { name, options, query })
}

fn fetch(cursor: &mut Cursor<'_>, moves: bool) -> SqlResult<SessionStmt> {
    let fetch = if cursor.word("NEXT") {
        Fetch::Forward(1)
    } else if cursor.word("PRIOR") {
        Fetch::Forward(-1)
    } else if cursor.word("FIRST") {
        Fetch::Absolute(1)
    } else if cursor.word("LAST") {
        Fetch::Absolute(-1)
    } else if cursor.word("ABSOLUTE") {
        Fetch::Absolute(number(cursor)?)
    } else if cursor.word("RELATIVE") {
        Fetch::Relative(number(cursor)?)
    } else if cursor.word("BACKWARD") {
        Fetch::Forward(count(cursor)?.saturating_neg())
    } else {
        cursor.word("FORWARD");
        Fetch::Forward(count(cursor)?)
    };
    if !cursor.word("FROM") {
        cursor.word("IN");
    }
    Ok(SessionStmt::Fetch { name: cursor.name()?, fetch, moves })
}

fn lock(cursor: &mut Cursor<'_>) -> SqlResult<SessionStmt> {
    cursor.word("TABLE");
    let mut tables = Vec::new();
    loop {
        cursor.word("ONLY");
        tables.push(cursor.qualified_name()?);
        cursor.token(&Token::Mul);
        if !cursor.token(&Token::Comma) {
            break;
        }
    }
    let mut mode = Vec::new();
    if cursor.word("IN") {
        while !cursor.word("MODE") {
            mode.push(cursor.name()?.to_uppercase());
        }
    }
    let waits = !cursor.word("NOWAIT");
    let mode = if mode.is_empty() { "ACCESS EXCLUSIVE".into() } else { mode.join(" ") };
    Ok(SessionStmt::Lock { tables, mode, waits })
}

/// Parses the row count of `FETCH` or `MOVE`. `ALL` is `i64::MAX`, and the default is 1.
fn count(cursor: &mut Cursor<'_>) -> SqlResult<i64> {
    if cursor.word("ALL") {
        return Ok(i64::MAX);
    }
    if cursor.sees_number() { number(cursor) } else { Ok(1) }
}

fn number(cursor: &mut Cursor<'_>) -> SqlResult<i64> {
    let is_negative = cursor.token(&Token::Minus);
    if !is_negative {
        cursor.token(&Token::Plus);
    }
    let unexpected = cursor.unexpected();
    let digits = cursor.optional_number().and_then(|digits| digits.parse::<i64>().ok());
    digits.map(|value| if is_negative { -value } else { value }).ok_or(unexpected)
}
