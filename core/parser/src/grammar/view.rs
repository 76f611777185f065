//! Parsing of view and materialized view DDL. sqlparser parses the query, whose byte range is
//! recorded because a view is stored as text.

use basalt_base::{SqlError, SqlResult};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::schema::role;
use super::table_as::with_data;
use crate::ast::{CreateTableAsStmt, CreateViewStmt, Definition, ViewChange};
use crate::cursor::Cursor;
use crate::names::QualifiedName;

/// The accepted forms of `CREATE VIEW`, as (keywords, `OR REPLACE`, temporary).
const BEGINNINGS: [(&[&str], bool, bool); 6] = [
    (&["CREATE", "VIEW"], false, false),
    (&["CREATE", "OR", "REPLACE", "VIEW"], true, false),
    (&["CREATE", "TEMP", "VIEW"], false, true),
    (&["CREATE", "TEMPORARY", "VIEW"], false, true),
    (&["CREATE", "OR", "REPLACE", "TEMP", "VIEW"], true, true),
    (&["CREATE", "OR", "REPLACE", "TEMPORARY", "VIEW"], true, true),
];

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if cursor.sees(&["CREATE", "RECURSIVE", "VIEW"]) {
        return Err(SqlError::unsupported("a recursive view"));
    }
    if cursor.words(&["CREATE", "MATERIALIZED", "VIEW"]) {
        return materialized(cursor).map(Some);
    }
    if let Some(definition) = altered(cursor)? {
        return Ok(Some(definition));
    }
    if cursor.words(&["REFRESH", "MATERIALIZED", "VIEW"]) {
        cursor.word("CONCURRENTLY");
        let (name, with_data) = (cursor.qualified_name()?, with_data(cursor));
        return Ok(Some(Definition::RefreshMaterializedView { name, with_data }));
    }
    let beginning = BEGINNINGS.iter().find(|(words, ..)| cursor.words(words));
    let Some((_, or_replace, is_temporary)) = beginning else { return Ok(None) };
    let (or_replace, is_temporary) = (*or_replace, *is_temporary);
    let (name, columns) = name_with_columns(cursor)?;
    if cursor.sees(&["WITH"]) {
        return Err(SqlError::unsupported("CREATE VIEW … WITH (options)"));
    }
    cursor.expect_word("AS")?;
    let start = cursor.offset();
    let query = cursor.foreign(Parser::parse_query)?;
    let text = start..cursor.offset();
    if cursor.sees(&["WITH"]) {
        return Err(SqlError::unsupported("WITH CHECK OPTION"));
    }
    let stmt = CreateViewStmt { name, or_replace, is_temporary, columns, query, text };
    Ok(Some(Definition::CreateView(stmt)))
}

/// Parses `ALTER [MATERIALIZED] VIEW`, or returns `None` for any other statement.
fn altered(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let is_materialized = cursor.words(&["ALTER", "MATERIALIZED", "VIEW"]);
    if !is_materialized && !cursor.words(&["ALTER", "VIEW"]) {
        return Ok(None);
    }
    let if_exists = cursor.words(&["IF", "EXISTS"]);
    let name = cursor.qualified_name()?;
    let change = if cursor.words(&["RENAME", "TO"]) {
        ViewChange::Rename(cursor.name()?)
    } else if cursor.word("RENAME") {
        cursor.word("COLUMN");
        let from = cursor.name()?;
        cursor.expect_word("TO")?;
        ViewChange::RenameColumn { from, to: cursor.name()? }
    } else if cursor.words(&["OWNER", "TO"]) {
        ViewChange::OwnerTo(role(cursor)?)
    } else if cursor.words(&["SET", "SCHEMA"]) {
        ViewChange::SetSchema(cursor.name()?)
    } else {
        return Err(cursor.unsupported_clause("ALTER VIEW"));
    };
    Ok(Some(Definition::AlterView { name, if_exists, is_materialized, change }))
}

/// Parses `name [(column, …)]`.
fn name_with_columns(cursor: &mut Cursor<'_>) -> SqlResult<(QualifiedName, Vec<String>)> {
    let name = cursor.qualified_name()?;
    let mut columns = Vec::new();
    if cursor.token(&Token::LParen) {
        columns = cursor.names()?;
        cursor.expect_token(&Token::RParen)?;
    }
    Ok((name, columns))
}

/// Parses the rest of `CREATE MATERIALIZED VIEW`.
fn materialized(cursor: &mut Cursor<'_>) -> SqlResult<Definition> {
    let if_not_exists = cursor.words(&["IF", "NOT", "EXISTS"]);
    let (name, columns) = name_with_columns(cursor)?;
    if cursor.sees(&["USING"]) || cursor.sees(&["WITH"]) || cursor.sees(&["TABLESPACE"]) {
        return Err(cursor.unsupported_clause("CREATE MATERIALIZED VIEW"));
    }
    cursor.expect_word("AS")?;
    let start = cursor.offset();
    let query = cursor.foreign(Parser::parse_query)?;
    let text = start..cursor.offset();
    Ok(Definition::CreateTableAs(CreateTableAsStmt {
        name,
        if_not_exists,
        unlogged: false,
        temporary: None,
        columns,
        query,
        text,
        into: None,
        is_view: true,
        with_data: with_data(cursor),
    }))
}
