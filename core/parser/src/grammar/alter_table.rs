//! Parsing of `ALTER TABLE` with a list of actions. sqlparser parses the actions that it knows.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::schema::Deferral;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::ast::ParameterChange;
use crate::lower::{deferral_of, parameter_text};
use crate::table_ast::{AlterTable, StorageParameter, TableAction};
use crate::token_cursor::Cursor;

/// Parses the statement up to Basalt's own clauses, or returns `None` for any other statement.
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<AlterTable>> {
    if !cursor.consume_keywords(&["ALTER", "TABLE"]) {
        return Ok(None);
    }
    let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
    let (is_only, name) = (cursor.consume_keyword("ONLY"), cursor.qualified_name()?);
    let actions = cursor.list(|cursor| {
        if let Some(action) = own_action(cursor)? {
            return Ok(vec![action]);
        }
        let mut parsed = cursor.with_sqlparser(Parser::parse_alter_table_operation)?;
        cursor.lower_element(|of| of.table_actions(&mut parsed))
    })?;
    Ok(Some(AlterTable { name, if_exists, is_only, actions: actions.concat() }))
}

/// Parses the next action if sqlparser lacks it, and otherwise consumes nothing.
fn own_action(cursor: &mut Cursor<'_>) -> SqlResult<Option<TableAction>> {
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
    } else if cursor.consume_keywords(&["REFRESH", "EXPRESSIONS"]) {
        TableAction::RefreshExpressions
    } else if cursor.consume_keywords(&["CLUSTER", "ON"]) {
        TableAction::ClusterOn(cursor.name()?)
    } else if let Some(parameters) = parameters(cursor)? {
        TableAction::Parameters(parameters)
    } else if cursor.consume_keywords(&["ALTER", "CONSTRAINT"]) {
        let constraint = cursor.name()?;
        if cursor.consume_keywords(&["NOT", "VALID"]) {
            TableAction::Invalidate(constraint)
        } else {
            TableAction::SetDeferral { constraint, deferral: deferral(cursor)? }
        }
    } else if is_own_column_action(cursor) {
        cursor.advance();
        cursor.consume_keyword("COLUMN");
        column_action(cursor.name()?, cursor)?
    } else {
        return Ok(None);
    }))
}

/// Returns whether the next action is a form of `ALTER COLUMN` that sqlparser lacks.
fn is_own_column_action(cursor: &Cursor<'_>) -> bool {
    let forms: [&[&str]; 4] = [
        &["DROP", "EXPRESSION"],
        &["SET", "STATISTICS"],
        &["SET", "STORAGE"],
        &["SET", "COMPRESSION"],
    ];
    let offset = 2 + usize::from(cursor.peek_keywords_at(1, &["COLUMN"]));
    let has_parameters = *cursor.peek_token_at(offset + 1) == Token::LParen
        && ["SET", "RESET"].iter().any(|verb| cursor.peek_keywords_at(offset, &[verb]));
    cursor.peek_keywords(&["ALTER"])
        && (has_parameters || forms.iter().any(|words| cursor.peek_keywords_at(offset, words)))
}

fn column_action(column: String, cursor: &mut Cursor<'_>) -> SqlResult<TableAction> {
    if cursor.consume_keywords(&["DROP", "EXPRESSION"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        return Ok(TableAction::DropExpression { column, if_exists });
    }
    if cursor.consume_keywords(&["SET", "STATISTICS"]) {
        statistics_target(cursor)?;
    } else if cursor.consume_keywords(&["SET", "STORAGE"]) {
        one_of(cursor.name()?, &["plain", "external", "extended", "main"], "invalid storage type")?;
    } else if cursor.consume_keywords(&["SET", "COMPRESSION"]) {
        one_of(cursor.name()?, &["default", "pglz", "lz4"], "invalid compression method")?;
    } else {
        for (name, _) in parameters(cursor)?.unwrap_or_default() {
            one_of(
                name,
                &["n_distinct", "n_distinct_inherited", "pg_attver"],
                "unrecognized parameter",
            )?;
        }
    }
    Ok(TableAction::TuneColumn(column))
}

/// Parses the number after `SET STATISTICS`.
pub(super) fn statistics_target(cursor: &mut Cursor<'_>) -> SqlResult<()> {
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
pub(super) fn parameters(cursor: &mut Cursor<'_>) -> SqlResult<Option<Vec<ParameterChange>>> {
    let (has_list, is_set) =
        (*cursor.peek_token_at(1) == Token::LParen, cursor.peek_keywords(&["SET"]));
    if !has_list || !cursor.consume_keyword("SET") && !cursor.consume_keyword("RESET") {
        return Ok(None);
    }
    let parameters = parameter_list(cursor)?.into_iter();
    Ok(Some(parameters.map(|(name, value)| (name, is_set.then_some(value))).collect()))
}

/// Parses `(name [= value], …)`. A parameter without a value is `true`.
pub fn parameter_list(cursor: &mut Cursor<'_>) -> SqlResult<Vec<StorageParameter>> {
    cursor.expect_token(&Token::LParen)?;
    let parameters = cursor.list(|cursor| {
        let mut name = cursor.name()?;
        if name == "toast" && cursor.consume_token(&Token::Period) {
            name = format!("toast.{}", cursor.name()?);
        }
        let value = if !cursor.consume_token(&Token::Eq) {
            "true".to_owned()
        } else if cursor.consume_keyword("ON") {
            "on".to_owned()
        } else {
            parameter_text(&cursor.with_sqlparser(Parser::parse_expr)?)
        };
        Ok((name, value))
    })?;
    cursor.expect_token(&Token::RParen).map(|()| parameters)
}

/// Parses a constraint's optional `[NOT] DEFERRABLE` and `INITIALLY` clauses, in any order.
pub(super) fn deferral(cursor: &mut Cursor<'_>) -> SqlResult<Deferral> {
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
