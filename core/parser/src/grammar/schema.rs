//! Parsing of `CREATE SCHEMA`, `ALTER SCHEMA` and `ALTER TABLE … SET SCHEMA`.

use basalt_base::{SqlError, SqlResult};

use crate::ast::{Definition, RoleName, SchemaDefinition};
use crate::cursor::Cursor;
use crate::names::QualifiedName;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if cursor.words(&["CREATE", "SCHEMA"]) {
        return Ok(Some(Definition::Schema(create_schema(cursor)?)));
    }
    if cursor.words(&["ALTER", "SCHEMA"]) {
        return Ok(Some(Definition::Schema(alter_schema(cursor)?)));
    }
    set_schema(cursor)
}

/// Parses the rest of `CREATE SCHEMA`: `[IF NOT EXISTS] name [AUTHORIZATION role]`. If the name is
/// omitted, the schema is named after the role.
fn create_schema(cursor: &mut Cursor<'_>) -> SqlResult<SchemaDefinition> {
    let if_not_exists = cursor.words(&["IF", "NOT", "EXISTS"]);
    let name = if cursor.sees(&["AUTHORIZATION"]) { None } else { Some(cursor.name()?) };
    let owner = if cursor.word("AUTHORIZATION") { Some(role(cursor)?) } else { None };
    if cursor.sees(&["CREATE"]) || cursor.sees(&["GRANT"]) {
        return Err(SqlError::unsupported("a statement within CREATE SCHEMA")
            .with_hint("Run it as a separate statement after CREATE SCHEMA."));
    }
    let name = match (name, &owner) {
        (Some(name), _) => name,
        (None, Some(RoleName::Named(role))) => role.clone(),
        (None, _) => return Err(SqlError::unsupported("CREATE SCHEMA AUTHORIZATION CURRENT_USER")),
    };
    Ok(SchemaDefinition::Create { name, owner, if_not_exists })
}

fn alter_schema(cursor: &mut Cursor<'_>) -> SqlResult<SchemaDefinition> {
    let name = cursor.name()?;
    if cursor.words(&["RENAME", "TO"]) {
        return Ok(SchemaDefinition::Rename { name, to: cursor.name()? });
    }
    if cursor.words(&["OWNER", "TO"]) {
        return Ok(SchemaDefinition::OwnerTo { name, owner: role(cursor)? });
    }
    Err(cursor.unexpected())
}

/// Returns the number of tokens in the upcoming `ALTER TABLE [IF EXISTS] [ONLY] name`, or `None`
/// for any other statement. Consumes nothing.
pub fn altered_table_length(cursor: &Cursor<'_>) -> Option<usize> {
    if !cursor.sees(&["ALTER", "TABLE"]) {
        return None;
    }
    let mut at = 2;
    for optional in [&["IF", "EXISTS"] as &[&str], &["ONLY"]] {
        at += if cursor.sees_behind(at, optional) { optional.len() } else { 0 };
    }
    Some(at + cursor.name_length(at))
}

/// Parses `ALTER TABLE [IF EXISTS] [ONLY] name`, and returns the name and whether `IF EXISTS` was
/// given.
pub fn altered_table(cursor: &mut Cursor<'_>) -> SqlResult<(QualifiedName, bool)> {
    cursor.words(&["ALTER", "TABLE"]);
    let if_exists = cursor.words(&["IF", "EXISTS"]);
    cursor.word("ONLY");
    Ok((cursor.qualified_name()?, if_exists))
}

/// Parses `ALTER TABLE … SET SCHEMA name`, or returns `None` for any other statement.
fn set_schema(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let Some(at) = altered_table_length(cursor) else { return Ok(None) };
    if !cursor.sees_behind(at, &["SET", "SCHEMA"]) {
        return Ok(None);
    }
    let (name, if_exists) = altered_table(cursor)?;
    cursor.words(&["SET", "SCHEMA"]);
    Ok(Some(Definition::SetSchema { name, if_exists, to: cursor.name()? }))
}

/// Parses the role after `OWNER TO` or `AUTHORIZATION`.
pub fn role(cursor: &mut Cursor<'_>) -> SqlResult<RoleName> {
    let current = ["CURRENT_USER", "CURRENT_ROLE", "SESSION_USER"];
    if current.iter().any(|word| cursor.word(word)) {
        return Ok(RoleName::Current);
    }
    cursor.name().map(RoleName::Named)
}
