//! The statements that manage plugins, in Picodata's syntax.
//!
//! ```text
//! CREATE PLUGIN [IF NOT EXISTS] name version [options]
//! DROP PLUGIN [IF EXISTS] name version [WITH DATA] [options]
//! ALTER PLUGIN name MIGRATE TO version [options]
//! ALTER PLUGIN name version { ENABLE | DISABLE | SET entity.key = 'value' [, …]
//!     | ADD SERVICE service TO TIER tier | REMOVE SERVICE service FROM TIER tier } [options]
//!
//! options: OPTION ( { TIMEOUT | ROLLBACK_TIMEOUT } = seconds [, …] )
//! ```

use std::time::Duration;

use basalt_base::SqlResult;
use sqlparser::tokenizer::Token;

use crate::plugin_ast::{PluginAction, PluginSetting, PluginStmt};
use crate::token_cursor::Cursor;

/// Parses a plugin statement, or returns `None` if the statement is of another kind.
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<PluginStmt>> {
    let (name, version, action) = if cursor.consume_keywords(&["CREATE", "PLUGIN"]) {
        let if_not_exists = cursor.consume_keywords(&["IF", "NOT", "EXISTS"]);
        (cursor.name()?, cursor.version()?, PluginAction::Create { if_not_exists })
    } else if cursor.consume_keywords(&["DROP", "PLUGIN"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        let (name, version) = (cursor.name()?, cursor.version()?);
        let with_data = cursor.consume_keywords(&["WITH", "DATA"]);
        (name, version, PluginAction::Drop { if_exists, with_data })
    } else if cursor.consume_keywords(&["ALTER", "PLUGIN"]) {
        let name = cursor.name()?;
        match cursor.consume_keywords(&["MIGRATE", "TO"]) {
            true => (name, cursor.version()?, PluginAction::Migrate),
            false => (name, cursor.version()?, alteration(cursor)?),
        }
    } else {
        return Ok(None);
    };
    Ok(Some(PluginStmt { name, version, action, timeout: timeout(cursor)? }))
}

fn alteration(cursor: &mut Cursor<'_>) -> SqlResult<PluginAction> {
    let tier = |cursor: &mut Cursor<'_>, preposition| {
        cursor.expect_keyword(preposition)?;
        cursor.expect_keyword("TIER")?;
        cursor.name()
    };
    if cursor.consume_keyword("ENABLE") {
        Ok(PluginAction::Enable)
    } else if cursor.consume_keyword("DISABLE") {
        Ok(PluginAction::Disable)
    } else if cursor.consume_keywords(&["ADD", "SERVICE"]) {
        Ok(PluginAction::AddService { service: cursor.name()?, tier: tier(cursor, "TO")? })
    } else if cursor.consume_keywords(&["REMOVE", "SERVICE"]) {
        Ok(PluginAction::RemoveService { service: cursor.name()?, tier: tier(cursor, "FROM")? })
    } else {
        cursor.expect_keyword("SET")?;
        cursor.list(setting).map(PluginAction::Set)
    }
}

fn setting(cursor: &mut Cursor<'_>) -> SqlResult<PluginSetting> {
    let entity = cursor.name()?;
    cursor.expect_token(&Token::Period)?;
    let key = cursor.name()?;
    cursor.expect_token(&Token::Eq)?;
    Ok(PluginSetting { entity, key, value: cursor.string()? })
}

fn timeout(cursor: &mut Cursor<'_>) -> SqlResult<Option<Duration>> {
    if !cursor.consume_keyword("OPTION") {
        return Ok(None);
    }
    cursor.expect_token(&Token::LParen)?;
    let timeouts = cursor.list(|cursor| {
        // A rollback takes no time, so it meets every limit.
        let is_rollback = cursor.consume_keyword("ROLLBACK_TIMEOUT");
        if !is_rollback {
            cursor.expect_keyword("TIMEOUT")?;
        }
        cursor.expect_token(&Token::Eq)?;
        Ok((!is_rollback).then_some(cursor.seconds()?))
    })?;
    cursor.expect_token(&Token::RParen)?;
    Ok(timeouts.into_iter().flatten().next_back())
}
