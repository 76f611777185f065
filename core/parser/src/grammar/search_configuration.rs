//! Parsing of `CREATE`, `ALTER` and `DROP TEXT SEARCH CONFIGURATION`.

use basalt_ast::QualifiedName;
use basalt_base::{SqlError, SqlResult};
use sqlparser::tokenizer::Token;

use super::user_type::{drop_list, name_or_owner_change};
use crate::ast::{ConfigurationAction, Definition, FunctionStmt, MappingChange};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let words = |verb| [verb, "TEXT", "SEARCH", "CONFIGURATION"];
    let (name, action) = if cursor.consume_keywords(&words("CREATE")) {
        (cursor.qualified_name()?, create(cursor)?)
    } else if cursor.consume_keywords(&words("ALTER")) {
        (cursor.qualified_name()?, alter(cursor)?)
    } else if cursor.consume_keywords(&words("DROP")) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        let (mut names, cascade) = drop_list(cursor)?;
        if names.len() > 1 {
            return Err(SqlError::unsupported("dropping several configurations in one statement"));
        }
        (names.remove(0), ConfigurationAction::Drop { if_exists, cascade })
    } else {
        return Ok(None);
    };
    Ok(Some(Definition::Function(FunctionStmt::SearchConfiguration(name, Box::new(action)))))
}

/// Parses `(COPY = name)` or `(PARSER = name)`.
fn create(cursor: &mut Cursor<'_>) -> SqlResult<ConfigurationAction> {
    cursor.expect_token(&Token::LParen)?;
    let is_copy = cursor.consume_keyword("COPY");
    if !is_copy {
        cursor.expect_keyword("PARSER")?;
    }
    cursor.expect_token(&Token::Eq)?;
    let source = match cursor.optional_string() {
        Some(name) => QualifiedName::plain(&name),
        None => cursor.qualified_name()?,
    };
    cursor.expect_token(&Token::RParen)?;
    Ok(if is_copy {
        ConfigurationAction::Copy(source)
    } else {
        ConfigurationAction::CreateEmpty(source)
    })
}

fn alter(cursor: &mut Cursor<'_>) -> SqlResult<ConfigurationAction> {
    if cursor.consume_keywords(&["DROP", "MAPPING"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        cursor.expect_keyword("FOR")?;
        return Ok(ConfigurationAction::Map(cursor.names()?, MappingChange::Drop { if_exists }));
    }
    let is_added = cursor.consume_keywords(&["ADD", "MAPPING"]);
    if !is_added && !cursor.consume_keywords(&["ALTER", "MAPPING"]) {
        return name_or_owner_change(cursor).map(ConfigurationAction::Alter);
    }
    let kinds = if cursor.consume_keyword("FOR") { cursor.names()? } else { Vec::new() };
    if !is_added && cursor.consume_keyword("REPLACE") {
        let old = cursor.qualified_name()?;
        cursor.expect_keyword("WITH")?;
        let change = MappingChange::Replace { old, new: cursor.qualified_name()? };
        return Ok(ConfigurationAction::Map(kinds, change));
    }
    if kinds.is_empty() {
        return Err(cursor.unexpected());
    }
    cursor.expect_keyword("WITH")?;
    let dictionaries = cursor.list(Cursor::qualified_name)?;
    let change =
        if is_added { MappingChange::Add(dictionaries) } else { MappingChange::Set(dictionaries) };
    Ok(ConfigurationAction::Map(kinds, change))
}
