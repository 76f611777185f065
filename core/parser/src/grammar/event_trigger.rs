//! Parsing of `CREATE`, `ALTER`, `COMMENT ON` and `DROP EVENT TRIGGER`.

use basalt_base::SqlResult;
use basalt_types::trigger::TriggerFiring;
use sqlparser::tokenizer::Token;

use super::schema::role;
use crate::ast::Definition;
use crate::event_trigger_ast::{EventTriggerAction, EventTriggerStmt};
use crate::token_cursor::Cursor;

/// The keywords of each firing mode. A phrase comes before its own prefix.
const FIRINGS: [(&[&str], TriggerFiring); 4] = [
    (&["DISABLE"], TriggerFiring::Disabled),
    (&["ENABLE", "ALWAYS"], TriggerFiring::Always),
    (&["ENABLE", "REPLICA"], TriggerFiring::Replica),
    (&["ENABLE"], TriggerFiring::Origin),
];

/// Parses one of these statements, or returns `None` for any other.
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let stmt = if cursor.consume_keywords(&["CREATE", "EVENT", "TRIGGER"]) {
        create(cursor)?
    } else if cursor.consume_keywords(&["ALTER", "EVENT", "TRIGGER"]) {
        EventTriggerStmt::Alter { name: cursor.name()?, action: action(cursor)? }
    } else if cursor.consume_keywords(&["COMMENT", "ON", "EVENT", "TRIGGER"]) {
        let name = cursor.name()?;
        cursor.expect_keyword("IS")?;
        let text = if cursor.consume_keyword("NULL") { None } else { Some(cursor.string()?) };
        EventTriggerStmt::Alter { name, action: EventTriggerAction::Comment(text) }
    } else if cursor.consume_keywords(&["DROP", "EVENT", "TRIGGER"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        let names = cursor.names()?;
        // Nothing can depend on an event trigger.
        let _ = cursor.consume_keyword("CASCADE") || cursor.consume_keyword("RESTRICT");
        EventTriggerStmt::Drop { names, if_exists }
    } else {
        return Ok(None);
    };
    Ok(Some(Definition::EventTrigger(stmt)))
}

fn create(cursor: &mut Cursor<'_>) -> SqlResult<EventTriggerStmt> {
    let name = cursor.name()?;
    cursor.expect_keyword("ON")?;
    let (event, mut filters) = (cursor.name()?, Vec::new());
    while cursor.consume_keyword(if filters.is_empty() { "WHEN" } else { "AND" }) {
        let variable = cursor.name()?;
        cursor.expect_keyword("IN")?;
        cursor.expect_token(&Token::LParen)?;
        filters.push((variable, cursor.list(|cursor| cursor.string())?));
        cursor.expect_token(&Token::RParen)?;
    }
    cursor.expect_keyword("EXECUTE")?;
    if !cursor.consume_keyword("PROCEDURE") {
        cursor.expect_keyword("FUNCTION")?;
    }
    let function = cursor.qualified_name()?;
    cursor.expect_token(&Token::LParen)?;
    cursor.expect_token(&Token::RParen)?;
    Ok(EventTriggerStmt::Create { name, event, filters, function })
}

fn action(cursor: &mut Cursor<'_>) -> SqlResult<EventTriggerAction> {
    if cursor.consume_keywords(&["RENAME", "TO"]) {
        return cursor.name().map(EventTriggerAction::RenameTo);
    }
    if cursor.consume_keywords(&["OWNER", "TO"]) {
        return role(cursor).map(EventTriggerAction::OwnerTo);
    }
    let found = FIRINGS.into_iter().find(|(words, _)| cursor.consume_keywords(words));
    let (_, firing) = found.ok_or_else(|| cursor.unexpected())?;
    Ok(EventTriggerAction::SetFiring(firing))
}
