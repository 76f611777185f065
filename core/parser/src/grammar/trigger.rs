//! Parsing of `CREATE`, `ALTER` and `DROP TRIGGER`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::trigger::{TriggerDef, TriggerEvent, TriggerFiring, TriggerTiming};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::alter_table::deferral;
use crate::ast::Definition;
use crate::token_cursor::Cursor;
use crate::trigger_ast::{CreateTriggerStmt, TriggerStmt};

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    for words in [&["CREATE"][..], &["CREATE", "OR", "REPLACE"]] {
        let is_constraint = cursor.consume_keywords(&[words, &["CONSTRAINT", "TRIGGER"]].concat());
        if is_constraint || cursor.consume_keywords(&[words, &["TRIGGER"]].concat()) {
            let create =
                CreateTriggerStmt { or_replace: words.len() > 1, ..create(cursor, is_constraint)? };
            return Ok(Some(Definition::Trigger(TriggerStmt::Create(Box::new(create)))));
        }
    }
    let is_drop = cursor.consume_keywords(&["DROP", "TRIGGER"]);
    if !is_drop && !cursor.consume_keywords(&["ALTER", "TRIGGER"]) {
        return Ok(None);
    }
    let (if_exists, name) = (is_drop && cursor.consume_keywords(&["IF", "EXISTS"]), cursor.name()?);
    cursor.expect_keyword("ON")?;
    let table = cursor.qualified_name()?;
    Ok(Some(Definition::Trigger(if is_drop {
        // Nothing can depend on a trigger.
        let _ = cursor.consume_keyword("CASCADE") || cursor.consume_keyword("RESTRICT");
        TriggerStmt::Drop { name, table, if_exists }
    } else if cursor.consume_keywords(&["RENAME", "TO"]) {
        TriggerStmt::Rename { name, table, to: cursor.name()? }
    } else {
        return Err(cursor.unsupported_clause("ALTER TRIGGER"));
    })))
}

fn create(cursor: &mut Cursor<'_>, is_constraint: bool) -> SqlResult<CreateTriggerStmt> {
    let mut def = TriggerDef {
        oid: 0,
        name: cursor.name()?,
        timing: timing(cursor, is_constraint)?,
        events: Vec::new(),
        columns: Vec::new(),
        is_per_row: false,
        condition: None,
        function: 0,
        arguments: Vec::new(),
        old_table: None,
        new_table: None,
        constraint: None,
        firing: TriggerFiring::Origin,
    };
    events(cursor, &mut def)?;
    cursor.expect_keyword("ON")?;
    let table = cursor.qualified_name()?;
    if is_constraint {
        if cursor.peek_keywords(&["FROM"]) {
            return Err(SqlError::unsupported("CREATE CONSTRAINT TRIGGER … FROM"));
        }
        def.constraint = Some(deferral(cursor)?);
    } else if cursor.consume_keyword("REFERENCING") {
        transition_tables(cursor, &mut def)?;
    }
    if cursor.consume_keyword("FOR") || is_constraint {
        cursor.consume_keyword("EACH");
        def.is_per_row = is_constraint || !cursor.consume_keyword("STATEMENT");
        if def.is_per_row {
            cursor.expect_keyword("ROW")?;
        }
    }
    let mut condition = None;
    if cursor.consume_keyword("WHEN") {
        cursor.expect_token(&Token::LParen)?;
        let start = cursor.offset();
        cursor.with_sqlparser(Parser::parse_expr)?;
        condition = Some(cursor.range_from(start));
        cursor.expect_token(&Token::RParen)?;
    }
    cursor.expect_keyword("EXECUTE")?;
    if !cursor.consume_keyword("PROCEDURE") {
        cursor.expect_keyword("FUNCTION")?;
    }
    let function = cursor.qualified_name()?;
    def.arguments = arguments(cursor)?;
    Ok(CreateTriggerStmt { or_replace: false, table, function, condition, def })
}

fn timing(cursor: &mut Cursor<'_>, is_constraint: bool) -> SqlResult<TriggerTiming> {
    if !is_constraint && cursor.consume_keyword("BEFORE") {
        return Ok(TriggerTiming::Before);
    }
    if !is_constraint && cursor.consume_keywords(&["INSTEAD", "OF"]) {
        return Ok(TriggerTiming::InsteadOf);
    }
    cursor.expect_keyword("AFTER").map(|()| TriggerTiming::After)
}

fn events(cursor: &mut Cursor<'_>, def: &mut TriggerDef) -> SqlResult<()> {
    while def.events.is_empty() || cursor.consume_keyword("OR") {
        let event =
            TriggerEvent::ALL.into_iter().find(|event| cursor.consume_keyword(event.keyword()));
        let event = event.ok_or_else(|| cursor.unexpected())?;
        if event == TriggerEvent::Update && cursor.consume_keyword("OF") {
            def.columns = cursor.names()?;
        }
        if def.events.contains(&event) {
            let mut error = cursor.unexpected();
            error.message =
                error.message.replacen("syntax error", "duplicate trigger events specified", 1);
            return Err(error);
        }
        def.events.push(event);
    }
    def.events.sort_unstable();
    Ok(())
}

/// Parses the list after `REFERENCING`.
fn transition_tables(cursor: &mut Cursor<'_>, def: &mut TriggerDef) -> SqlResult<()> {
    while let Some(age) = ["OLD", "NEW"].into_iter().find(|age| cursor.consume_keyword(age)) {
        if cursor.peek_keywords(&["ROW"]) {
            return Err(SqlError::unsupported("ROW variable naming in the REFERENCING clause")
                .with_hint("Use OLD TABLE or NEW TABLE for naming transition tables."));
        }
        cursor.expect_keyword("TABLE")?;
        cursor.consume_keyword("AS");
        let name = if age == "OLD" { &mut def.old_table } else { &mut def.new_table };
        if name.replace(cursor.name()?).is_some() {
            let message = format!("{age} TABLE cannot be specified multiple times");
            return Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
        }
    }
    if def.old_table.is_none() && def.new_table.is_none() {
        Err(cursor.unexpected())
    } else {
        Ok(())
    }
}

/// Parses the arguments of the function, which are strings whatever their form.
fn arguments(cursor: &mut Cursor<'_>) -> SqlResult<Vec<String>> {
    cursor.expect_token(&Token::LParen)?;
    let mut all = Vec::new();
    while !cursor.consume_token(&Token::RParen) {
        if !all.is_empty() {
            cursor.expect_token(&Token::Comma)?;
        }
        // As in PostgreSQL, only a number that fits in an `integer` loses its leading zeros.
        let normalize = |digits: String| digits.parse::<i32>().map_or(digits, |n| n.to_string());
        let literal = cursor.optional_string().or_else(|| cursor.optional_number().map(normalize));
        all.push(literal.map_or_else(|| cursor.name(), Ok)?);
    }
    Ok(all)
}
