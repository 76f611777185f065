//! Parsing of `ALTER SYSTEM`.

use basalt_base::SqlResult;
use sqlparser::tokenizer::Token;

use super::session::{set_value, setting_name};
use crate::ast::{AlterSystem, SystemScope};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<AlterSystem>> {
    if !cursor.consume_keywords(&["ALTER", "SYSTEM"]) {
        return Ok(None);
    }
    if cursor.consume_keyword("RESET") {
        if cursor.consume_keyword("ALL") {
            return Ok(Some(AlterSystem::ResetAll { scope: scope(cursor)? }));
        }
        let name = setting_name(cursor)?;
        return Ok(Some(AlterSystem::Reset { name, scope: scope(cursor)? }));
    }
    cursor.expect_keyword("SET")?;
    let name = setting_name(cursor)?;
    if !cursor.consume_keyword("TO") {
        cursor.expect_token(&Token::Eq)?;
    }
    let value = set_value(cursor)?;
    Ok(Some(AlterSystem::Set { name, value, scope: scope(cursor)? }))
}

fn scope(cursor: &mut Cursor<'_>) -> SqlResult<SystemScope> {
    if cursor.consume_keywords(&["FOR", "ALL", "TIERS"]) {
        Ok(SystemScope::AllTiers)
    } else if cursor.consume_keywords(&["FOR", "TIER"]) {
        Ok(SystemScope::Tier(cursor.name()?))
    } else {
        Ok(SystemScope::Cluster)
    }
}
