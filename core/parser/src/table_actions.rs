//! The actions of `ALTER TABLE` that sqlparser lacks.
//!
//! Each is parsed separately, and replaced in the token stream with a placeholder action, so that it
//! can be combined with the actions that sqlparser knows.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::schema::Deferral;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::ast::ParameterChange;
use crate::bounded_parser;
use crate::grammar::{DISTRIBUTION_PARAMETERS, alter_table_prefix_length};
use crate::lexer::is_word;
use crate::lower::parameter_text;
use crate::sentinels::{ACTION, sentinel};
use crate::span::Source;
use crate::table_ast::TableAction;
use crate::token_cursor::Cursor;

/// Replaces the actions in `tokens` with placeholders, and returns them in order.
pub(crate) fn extract(
    mut tokens: Vec<TokenWithSpan>,
    source: &Source<'_>,
) -> SqlResult<(Vec<TokenWithSpan>, Vec<TableAction>)> {
    if !tokens
        .iter()
        .find(|token| !matches!(token.token, Token::Whitespace(_)))
        .is_some_and(|first| is_word(first, "ALTER"))
    {
        return Ok((tokens, Vec::new()));
    }
    let (mut actions, mut ranges) = (Vec::new(), Vec::new());
    let mut cursor = Cursor::new(bounded_parser(&tokens)?, &tokens, source);
    let Some(prefix) = alter_table_prefix_length(&cursor) else {
        return Ok((tokens, Vec::new()));
    };
    if DISTRIBUTION_PARAMETERS.iter().any(|name| cursor.peek_keywords_at(prefix + 2, &[name])) {
        return Ok((tokens, Vec::new()));
    }
    (0..prefix).for_each(|_| cursor.advance());
    while !cursor.at_end() {
        let start = cursor.peek().span.start;
        if let Some(action) = action(&mut cursor)? {
            actions.push(action);
            ranges.push((start, (!cursor.at_end()).then(|| cursor.peek().span.start)));
        }
        skip_action(&mut cursor);
    }
    for (start, end) in ranges.into_iter().rev() {
        let index = |at| tokens.partition_point(|token| token.span.start < at);
        let range = index(start)..end.map_or(tokens.len(), index);
        let span = tokens[range.start].span;
        let words =
            [Token::make_keyword("VALIDATE"), Token::make_keyword("CONSTRAINT"), sentinel(ACTION)];
        tokens.splice(range, words.map(|token| TokenWithSpan { token, span }));
    }
    Ok((tokens, actions))
}

/// Consumes the rest of the current action, and the comma after it.
fn skip_action(cursor: &mut Cursor<'_>) {
    let mut depth = 0;
    while !cursor.at_end() {
        match cursor.peek().token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth -= 1,
            Token::Comma if depth == 0 => return cursor.advance(),
            _ => {}
        }
        cursor.advance();
    }
}

/// Parses the next action. If it is another kind of action, consumes only some of its words.
fn action(cursor: &mut Cursor<'_>) -> SqlResult<Option<TableAction>> {
    let redundant: [&[&str]; 4] = [
        &["SET", "LOGGED"],
        &["SET", "WITHOUT", "OIDS"],
        &["SET", "WITHOUT", "CLUSTER"],
        &["SET", "TABLESPACE", "PG_DEFAULT"],
    ];
    Ok(Some(if redundant.iter().any(|words| cursor.consume_keywords(words)) {
        TableAction::Redundant
    } else if cursor.consume_keywords(&["SET", "UNLOGGED"]) {
        TableAction::SetUnlogged
    } else if cursor.consume_keywords(&["CLUSTER", "ON"]) {
        TableAction::ClusterOn(cursor.name()?)
    } else if let Some(parameters) = parameters(cursor)? {
        TableAction::Parameters(parameters.into_iter().map(|(name, _)| name).collect())
    } else if cursor.consume_keywords(&["ALTER", "CONSTRAINT"]) {
        let constraint = cursor.name()?;
        if cursor.consume_keywords(&["NOT", "VALID"]) {
            TableAction::Invalidate(constraint)
        } else {
            TableAction::SetDeferral { constraint, deferral: deferral(cursor)? }
        }
    } else if cursor.consume_keyword("ALTER") {
        cursor.consume_keyword("COLUMN");
        return column_action(cursor.name()?, cursor);
    } else {
        return Ok(None);
    }))
}

fn column_action(column: String, cursor: &mut Cursor<'_>) -> SqlResult<Option<TableAction>> {
    if cursor.consume_keywords(&["DROP", "EXPRESSION"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        return Ok(Some(TableAction::DropExpression { column, if_exists }));
    }
    if cursor.consume_keywords(&["SET", "STATISTICS"]) {
        statistics_target(cursor)?;
    } else if cursor.consume_keywords(&["SET", "STORAGE"]) {
        one_of(cursor.name()?, &["plain", "external", "extended", "main"], "invalid storage type")?;
    } else if cursor.consume_keywords(&["SET", "COMPRESSION"]) {
        one_of(cursor.name()?, &["default", "pglz", "lz4"], "invalid compression method")?;
    } else if let Some(parameters) = parameters(cursor)? {
        for (name, _) in parameters {
            one_of(
                name,
                &["n_distinct", "n_distinct_inherited", "pg_attver"],
                "unrecognized parameter",
            )?;
        }
    } else {
        return Ok(None);
    }
    Ok(Some(TableAction::TuneColumn(column)))
}

/// Parses the number after `SET STATISTICS`.
pub(crate) fn statistics_target(cursor: &mut Cursor<'_>) -> SqlResult<()> {
    let is_negative = cursor.consume_token(&Token::Minus);
    match cursor.optional_number() {
        Some(digits) if is_negative && digits != "1" => {
            let message = format!("statistics target -{digits} is too low");
            Err(SqlError::new(SqlState::InvalidParameterValue, message))
        }
        Some(_) => Ok(()),
        None => Err(cursor.unexpected()),
    }
}

/// Fails with 22023 and the message `problem` unless `word` is one of `known`.
fn one_of(word: String, known: &[&str], problem: &str) -> SqlResult<()> {
    if known.contains(&word.as_str()) {
        return Ok(());
    }
    Err(SqlError::new(SqlState::InvalidParameterValue, format!("{problem} \"{word}\"")))
}

/// Parses `SET (…)` or `RESET (…)`, and returns each parameter's name and, for `SET`, its value.
/// Returns `None` if neither follows.
pub(crate) fn parameters(cursor: &mut Cursor<'_>) -> SqlResult<Option<Vec<ParameterChange>>> {
    let (has_list, is_set) =
        (*cursor.peek_token_at(1) == Token::LParen, cursor.peek_keywords(&["SET"]));
    if !has_list || !cursor.consume_keyword("SET") && !cursor.consume_keyword("RESET") {
        return Ok(None);
    }
    cursor.advance();
    let parameters = cursor.list(|cursor| {
        let mut name = cursor.name()?;
        if name == "toast" && cursor.consume_token(&Token::Period) {
            name = cursor.name()?;
        }
        let value = if !cursor.consume_token(&Token::Eq) {
            "true".to_owned()
        } else if cursor.consume_keyword("ON") {
            "on".to_owned()
        } else {
            parameter_text(&cursor.with_sqlparser(Parser::parse_expr)?)
        };
        Ok((name, is_set.then_some(value)))
    })?;
    cursor.expect_token(&Token::RParen).map(|()| Some(parameters))
}

fn deferral(cursor: &mut Cursor<'_>) -> SqlResult<Deferral> {
    let (mut is_deferrable, mut is_deferred) = (None, false);
    loop {
        if cursor.consume_keyword("DEFERRABLE") {
            is_deferrable = Some(true);
        } else if cursor.consume_keywords(&["NOT", "DEFERRABLE"]) {
            is_deferrable = Some(false);
        } else if cursor.consume_keywords(&["INITIALLY", "DEFERRED"]) {
            is_deferred = true;
        } else if !cursor.consume_keywords(&["INITIALLY", "IMMEDIATE"]) {
            break;
        }
    }
    deferral_of(is_deferrable, is_deferred)
}

/// Combines a constraint's `[NOT] DEFERRABLE` clause, if any, with whether it is `INITIALLY
/// DEFERRED`.
pub(crate) fn deferral_of(is_deferrable: Option<bool>, is_deferred: bool) -> SqlResult<Deferral> {
    match (is_deferrable, is_deferred) {
        (Some(false), true) => {
            let message = "constraint declared INITIALLY DEFERRED must be DEFERRABLE";
            Err(SqlError::new(SqlState::SyntaxError, message))
        }
        (_, true) => Ok(Deferral::InitiallyDeferred),
        (Some(true), false) => Ok(Deferral::InitiallyImmediate),
        (_, false) => Ok(Deferral::NotDeferrable),
    }
}
