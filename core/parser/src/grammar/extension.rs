//! Parsing of `CREATE`, `ALTER` and `DROP EXTENSION`.

use basalt_base::{SqlError, SqlResult};

use crate::ast::{Definition, ExtensionStmt};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let stmt = if cursor.consume_keywords(&["CREATE", "EXTENSION"]) {
        create(cursor)?
    } else if let Some(stmt) = create_language(cursor) {
        stmt
    } else if cursor.consume_keywords(&["ALTER", "EXTENSION"]) {
        alter(cursor)?
    } else if cursor.consume_keywords(&["DROP", "EXTENSION"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        let names = cursor.names()?;
        let cascade = !cursor.consume_keyword("RESTRICT") && cursor.consume_keyword("CASCADE");
        ExtensionStmt::Drop { names, if_exists, cascade }
    } else {
        return Ok(None);
    };
    Ok(Some(Definition::Extension(stmt)))
}

fn create(cursor: &mut Cursor<'_>) -> SqlResult<ExtensionStmt> {
    let if_not_exists = cursor.consume_keywords(&["IF", "NOT", "EXISTS"]);
    let (name, mut schema, mut version) = (cursor.name()?, None, None);
    cursor.consume_keyword("WITH");
    loop {
        if schema.is_none() && cursor.consume_keyword("SCHEMA") {
            schema = Some(cursor.name()?);
        } else if version.is_none() && cursor.consume_keyword("VERSION") {
            version = Some(version_name(cursor)?);
        } else if !cursor.consume_keyword("CASCADE") {
            // `CASCADE` has no effect, because no extension requires another.
            return Ok(ExtensionStmt::Create { name, schema, version, if_not_exists });
        }
    }
}

/// Parses `CREATE [OR REPLACE] [PROCEDURAL] LANGUAGE plpgsql`, with which older schemas and dumps
/// begin. As in PostgreSQL, it stands for `CREATE EXTENSION [IF NOT EXISTS]`.
fn create_language(cursor: &mut Cursor<'_>) -> Option<ExtensionStmt> {
    const FORMS: [&[&str]; 4] = [
        &["CREATE", "LANGUAGE", "PLPGSQL"],
        &["CREATE", "PROCEDURAL", "LANGUAGE", "PLPGSQL"],
        &["CREATE", "OR", "REPLACE", "LANGUAGE", "PLPGSQL"],
        &["CREATE", "OR", "REPLACE", "PROCEDURAL", "LANGUAGE", "PLPGSQL"],
    ];
    let form = FORMS.into_iter().find(|form| cursor.consume_keywords(form))?;
    let (name, if_not_exists) = ("plpgsql".to_owned(), form.contains(&"REPLACE"));
    Some(ExtensionStmt::Create { name, schema: None, version: None, if_not_exists })
}

fn alter(cursor: &mut Cursor<'_>) -> SqlResult<ExtensionStmt> {
    let name = cursor.name()?;
    if cursor.consume_keywords(&["SET", "SCHEMA"]) {
        return Ok(ExtensionStmt::SetSchema { name, schema: cursor.name()? });
    }
    if cursor.peek_keywords(&["ADD"]) || cursor.peek_keywords(&["DROP"]) {
        return Err(SqlError::unsupported("changing the members of an extension"));
    }
    cursor.expect_keyword("UPDATE")?;
    let version = cursor.consume_keyword("TO").then(|| version_name(cursor)).transpose()?;
    Ok(ExtensionStmt::Update { name, version })
}

fn version_name(cursor: &mut Cursor<'_>) -> SqlResult<String> {
    cursor.optional_string().map_or_else(|| cursor.name(), Ok)
}
