//! Parsing of view and materialized view DDL. sqlparser parses the query.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::schema::{CheckOption, ViewOptions};
use sqlparser::tokenizer::Token;

use super::create_table_as::with_data;
use super::schema::role;
use crate::ast::{CreateTableAsStmt, CreateViewStmt, Definition, ViewChange};
use crate::ddl_options::engine;
use crate::identifiers::QualifiedName;
use crate::token_cursor::Cursor;

/// The optional words between `CREATE` and `VIEW`, in order.
const MODIFIERS: [&[&str]; 4] = [&["OR", "REPLACE"], &["TEMP"], &["TEMPORARY"], &["RECURSIVE"]];

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if cursor.consume_keywords(&["CREATE", "MATERIALIZED", "VIEW"]) {
        return create_materialized_view(cursor).map(Some);
    }
    if let Some(definition) = alter_view(cursor)? {
        return Ok(Some(definition));
    }
    if cursor.consume_keywords(&["REFRESH", "MATERIALIZED", "VIEW"]) {
        cursor.consume_keyword("CONCURRENTLY");
        let (name, with_data) = (cursor.qualified_name()?, with_data(cursor));
        return Ok(Some(Definition::RefreshMaterializedView { name, with_data }));
    }
    let mut length = 1;
    let [or_replace, is_temp, is_temporary, is_recursive] = MODIFIERS.map(|words| {
        let is_present = cursor.peek_keywords_at(length, words);
        length += if is_present { words.len() } else { 0 };
        is_present
    });
    if !cursor.peek_keywords(&["CREATE"]) || !cursor.peek_keywords_at(length, &["VIEW"]) {
        return Ok(None);
    }
    (0..=length).for_each(|_| cursor.advance());
    let is_temporary = is_temp || is_temporary;
    let (name, columns) = name_with_columns(cursor)?;
    if is_recursive && columns.is_empty() {
        return Err(cursor.unexpected());
    }
    let options = cursor.consume_keyword("WITH").then(|| options(cursor, false)).transpose()?;
    let mut options = options.unwrap_or_default();
    cursor.expect_keyword("AS")?;
    let query = cursor.query()?;
    if cursor.consume_keyword("WITH") {
        let is_local = !cursor.consume_keyword("CASCADED") && cursor.consume_keyword("LOCAL");
        cursor.expect_keyword("CHECK")?;
        cursor.expect_keyword("OPTION")?;
        options.check_option =
            Some(if is_local { CheckOption::Local } else { CheckOption::Cascaded });
    }
    let stmt =
        CreateViewStmt { name, or_replace, is_temporary, is_recursive, columns, options, query };
    Ok(Some(Definition::CreateView(stmt)))
}

/// Parses `ALTER [MATERIALIZED] VIEW`, or returns `None` for any other statement.
fn alter_view(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let is_materialized = cursor.consume_keywords(&["ALTER", "MATERIALIZED", "VIEW"]);
    if !is_materialized && !cursor.consume_keywords(&["ALTER", "VIEW"]) {
        return Ok(None);
    }
    let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
    let name = cursor.qualified_name()?;
    let change = if cursor.consume_keywords(&["RENAME", "TO"]) {
        ViewChange::Rename(cursor.name()?)
    } else if cursor.consume_keyword("RENAME") {
        cursor.consume_keyword("COLUMN");
        let from = cursor.name()?;
        cursor.expect_keyword("TO")?;
        ViewChange::RenameColumn { from, to: cursor.name()? }
    } else if cursor.consume_keywords(&["OWNER", "TO"]) {
        ViewChange::OwnerTo(role(cursor)?)
    } else if cursor.consume_keywords(&["SET", "SCHEMA"]) {
        ViewChange::SetSchema(cursor.name()?)
    } else if !is_materialized && cursor.consume_keyword("SET") {
        ViewChange::SetOptions { options: options(cursor, false)?, is_reset: false }
    } else if !is_materialized && cursor.consume_keyword("RESET") {
        ViewChange::SetOptions { options: options(cursor, true)?, is_reset: true }
    } else if !is_materialized && cursor.peek_keywords(&["ALTER"]) {
        return Err(SqlError::unsupported("setting or dropping the default of a view column")
            .with_hint("Set the default on the column of the underlying table."));
    } else {
        let command = if is_materialized { "ALTER MATERIALIZED VIEW" } else { "ALTER VIEW" };
        return Err(cursor.unsupported_clause(command));
    };
    Ok(Some(Definition::AlterView { name, if_exists, is_materialized, change }))
}

/// Parses `(option [= value], …)`. With `is_reset`, the values do not matter.
fn options(cursor: &mut Cursor<'_>, is_reset: bool) -> SqlResult<ViewOptions> {
    let invalid = |message: String| SqlError::new(SqlState::InvalidParameterValue, message);
    let mut options = ViewOptions::default();
    cursor.expect_token(&Token::LParen)?;
    for (name, value) in cursor.list(option)? {
        let option = match name.as_str() {
            "security_barrier" => &mut options.security_barrier,
            "security_invoker" => &mut options.security_invoker,
            "check_option" => {
                let mut all = [CheckOption::Local, CheckOption::Cascaded].into_iter();
                let found = all.find(|of| is_reset || value.eq_ignore_ascii_case(of.name()));
                let message = || format!("invalid value for enum option \"{name}\": {value}");
                options.check_option = Some(found.ok_or_else(|| invalid(message()))?);
                continue;
            }
            _ => return Err(invalid(format!("unrecognized parameter \"{name}\""))),
        };
        let is_on = match value.to_ascii_lowercase().as_str() {
            "true" | "t" | "on" | "yes" | "y" | "1" => true,
            "false" | "f" | "off" | "no" | "n" | "0" => false,
            _ => {
                let message = format!("invalid value for boolean option \"{name}\": {value}");
                return Err(invalid(message));
            }
        };
        if option.replace(is_on).is_some() {
            return Err(invalid(format!("parameter \"{name}\" specified more than once")));
        }
    }
    cursor.expect_token(&Token::RParen).map(|()| options)
}

/// Parses one option, and returns its name and value. The value defaults to `true`.
fn option(cursor: &mut Cursor<'_>) -> SqlResult<(String, String)> {
    let name = cursor.name()?;
    if !cursor.consume_token(&Token::Eq) {
        return Ok((name, "true".into()));
    }
    let value = cursor.optional_string().or_else(|| cursor.optional_number());
    Ok((name, value.map_or_else(|| cursor.name(), Ok)?))
}

/// Parses `name [(column, …)]`.
fn name_with_columns(cursor: &mut Cursor<'_>) -> SqlResult<(QualifiedName, Vec<String>)> {
    let name = cursor.qualified_name()?;
    let mut columns = Vec::new();
    if cursor.consume_token(&Token::LParen) {
        columns = cursor.names()?;
        cursor.expect_token(&Token::RParen)?;
    }
    Ok((name, columns))
}

/// Parses the rest of `CREATE MATERIALIZED VIEW`.
fn create_materialized_view(cursor: &mut Cursor<'_>) -> SqlResult<Definition> {
    let if_not_exists = cursor.consume_keywords(&["IF", "NOT", "EXISTS"]);
    let (name, columns) = name_with_columns(cursor)?;
    let engine = cursor.consume_keyword("USING").then(|| engine(cursor)).transpose()?;
    let parameters = super::create_table_as::storage_parameters(cursor)?;
    if cursor.peek_keywords(&["TABLESPACE"]) {
        return Err(cursor.unsupported_clause("CREATE MATERIALIZED VIEW"));
    }
    cursor.expect_keyword("AS")?;
    let query = cursor.query()?;
    Ok(Definition::CreateTableAs(CreateTableAsStmt {
        variables: None,
        name,
        if_not_exists,
        unlogged: false,
        temporary: None,
        columns,
        engine,
        distribution: None,
        parameters,
        query,
        is_select_into: false,
        is_view: true,
        with_data: with_data(cursor),
    }))
}
