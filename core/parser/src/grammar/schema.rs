//! Parsing of `CREATE SCHEMA`, `ALTER SCHEMA` and `ALTER TABLE … SET SCHEMA`.

use basalt_base::{SqlError, SqlResult, SqlState};
use sqlparser::tokenizer::Token;

use crate::ast::{Definition, RoleName, SchemaDefinition};
use crate::identifiers::QualifiedName;
use crate::token_cursor::Cursor;

/// The leading keywords of each kind of statement within `CREATE SCHEMA`. As in PostgreSQL, the
/// kinds run in this order, so that a view can precede its table.
const ELEMENTS: [&[&str]; 6] = [
    &["CREATE SEQUENCE"],
    &["CREATE TABLE", "CREATE UNLOGGED TABLE"],
    &["CREATE VIEW", "CREATE OR REPLACE VIEW", "CREATE RECURSIVE VIEW"],
    &["CREATE INDEX", "CREATE UNIQUE INDEX"],
    &["CREATE TRIGGER", "CREATE OR REPLACE TRIGGER", "CREATE CONSTRAINT TRIGGER"],
    &["GRANT"],
];

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if cursor.consume_keywords(&["CREATE", "SCHEMA"]) {
        return Ok(Some(Definition::Schema(create_schema(cursor)?)));
    }
    if cursor.consume_keywords(&["ALTER", "SCHEMA"]) {
        return Ok(Some(Definition::Schema(alter_schema(cursor)?)));
    }
    set_schema(cursor)
}

/// Parses the rest of `CREATE SCHEMA`: `[IF NOT EXISTS] name [AUTHORIZATION role] [statement …]`.
/// If the name is omitted, the schema is named after the role.
fn create_schema(cursor: &mut Cursor<'_>) -> SqlResult<SchemaDefinition> {
    let if_not_exists = cursor.consume_keywords(&["IF", "NOT", "EXISTS"]);
    let name = if cursor.peek_keywords(&["AUTHORIZATION"]) { None } else { Some(cursor.name()?) };
    let owner = if cursor.consume_keyword("AUTHORIZATION") { Some(role(cursor)?) } else { None };
    let elements = elements(cursor);
    if if_not_exists && !elements.is_empty() {
        let message = "CREATE SCHEMA IF NOT EXISTS cannot include schema elements";
        return Err(SqlError::new(SqlState::FeatureNotSupported, message));
    }
    let name = match (name, &owner) {
        (Some(name), _) => name,
        (None, Some(RoleName::Named(role))) => role.clone(),
        (None, _) => return Err(SqlError::unsupported("CREATE SCHEMA AUTHORIZATION CURRENT_USER")),
    };
    Ok(SchemaDefinition::Create { name, owner, if_not_exists, elements })
}

/// Consumes the statements within `CREATE SCHEMA`, and returns their texts in the order of
/// [`ELEMENTS`].
fn elements(cursor: &mut Cursor<'_>) -> Vec<String> {
    let kind_of_next = |cursor: &Cursor<'_>| {
        let is_next = |words: &&str| cursor.peek_keywords(&Vec::from_iter(words.split(' ')));
        ELEMENTS.iter().position(|forms| forms.iter().any(is_next))
    };
    let mut elements = Vec::new();
    while let Some(kind) = kind_of_next(cursor) {
        let (start, mut depth) = (cursor.offset(), 0usize);
        loop {
            let is_label = cursor.peek().token == Token::Period || cursor.peek_keywords(&["AS"]);
            match cursor.peek().token {
                Token::EOF | Token::SemiColon => break,
                Token::LParen => depth += 1,
                Token::RParen => depth = depth.saturating_sub(1),
                _ => {}
            }
            cursor.advance();
            let is_option = cursor.peek_keywords(&["GRANT", "OPTION"]);
            if depth == 0 && !is_label && !is_option && kind_of_next(cursor).is_some() {
                break;
            }
        }
        elements.push((kind, cursor.text_from(start).to_owned()));
    }
    elements.sort_by_key(|(kind, _)| *kind);
    elements.into_iter().map(|(_, text)| text).collect()
}

fn alter_schema(cursor: &mut Cursor<'_>) -> SqlResult<SchemaDefinition> {
    let name = cursor.name()?;
    if cursor.consume_keywords(&["RENAME", "TO"]) {
        return Ok(SchemaDefinition::Rename { name, to: cursor.name()? });
    }
    if cursor.consume_keywords(&["OWNER", "TO"]) {
        return Ok(SchemaDefinition::OwnerTo { name, owner: role(cursor)? });
    }
    Err(cursor.unexpected())
}

/// Returns the number of tokens in the upcoming `ALTER TABLE [IF EXISTS] [ONLY] name`, or `None`
/// for any other statement. Consumes nothing.
pub fn alter_table_prefix_length(cursor: &Cursor<'_>) -> Option<usize> {
    if !cursor.peek_keywords(&["ALTER", "TABLE"]) {
        return None;
    }
    let mut offset = 2;
    for optional in [&["IF", "EXISTS"] as &[&str], &["ONLY"]] {
        offset += if cursor.peek_keywords_at(offset, optional) { optional.len() } else { 0 };
    }
    Some(offset + cursor.name_length(offset))
}

/// Parses `ALTER TABLE [IF EXISTS] [ONLY] name`, and returns the name and whether `IF EXISTS` was
/// given.
pub fn alter_table_prefix(cursor: &mut Cursor<'_>) -> SqlResult<(QualifiedName, bool)> {
    cursor.consume_keywords(&["ALTER", "TABLE"]);
    let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
    cursor.consume_keyword("ONLY");
    Ok((cursor.qualified_name()?, if_exists))
}

/// Parses `ALTER TABLE … SET SCHEMA name`, or returns `None` for any other statement.
fn set_schema(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let Some(offset) = alter_table_prefix_length(cursor) else { return Ok(None) };
    if !cursor.peek_keywords_at(offset, &["SET", "SCHEMA"]) {
        return Ok(None);
    }
    let (name, if_exists) = alter_table_prefix(cursor)?;
    cursor.consume_keywords(&["SET", "SCHEMA"]);
    Ok(Some(Definition::SetSchema { name, if_exists, to: cursor.name()? }))
}

/// Parses the role after `OWNER TO` or `AUTHORIZATION`.
pub fn role(cursor: &mut Cursor<'_>) -> SqlResult<RoleName> {
    if cursor.consume_keyword("CURRENT_USER") || cursor.consume_keyword("CURRENT_ROLE") {
        return Ok(RoleName::Current);
    }
    if cursor.consume_keyword("SESSION_USER") {
        return Ok(RoleName::Session);
    }
    cursor.name().map(RoleName::Named)
}
