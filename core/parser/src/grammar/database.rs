//! Parsing of `CREATE DATABASE`, `DROP DATABASE` and `ALTER DATABASE`, except for the latter's
//! `SET` and `RESET` of a parameter.
//!
//! All databases have the same encoding and tablespace. An option that asks for those is accepted,
//! and one that asks for others is refused.

use std::collections::BTreeSet;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::collation::LocaleOptions;
use sqlparser::tokenizer::Token;

use super::{role, schema};
use crate::ast::Definition;
use crate::database_ast::{DatabaseChange, DatabaseOptions, DatabaseStmt};
use crate::token_cursor::Cursor;

/// Parses one of these statements, or returns `None` for any other.
pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let is_setting = cursor.peek_keywords_at(3, &["RESET"])
        || cursor.peek_keywords_at(3, &["SET"]) && !cursor.peek_keywords_at(4, &["TABLESPACE"]);
    let (name, change) = if cursor.consume_keywords(&["CREATE", "DATABASE"]) {
        (cursor.name()?, DatabaseChange::Create(options(cursor, true)?))
    } else if !is_setting && cursor.consume_keywords(&["ALTER", "DATABASE"]) {
        (cursor.name()?, alteration(cursor)?)
    } else if cursor.consume_keywords(&["DROP", "DATABASE"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        (cursor.name()?, DatabaseChange::Drop { if_exists, force: force(cursor)? })
    } else {
        return Ok(None);
    };
    Ok(Some(Definition::Database(DatabaseStmt { name, change })))
}

/// Parses the rest of `ALTER DATABASE name`.
fn alteration(cursor: &mut Cursor<'_>) -> SqlResult<DatabaseChange> {
    Ok(if cursor.consume_keywords(&["RENAME", "TO"]) {
        DatabaseChange::RenameTo(cursor.name()?)
    } else if cursor.consume_keywords(&["OWNER", "TO"]) {
        DatabaseChange::OwnerTo(schema::role(cursor)?)
    } else if cursor.consume_keywords(&["REFRESH", "COLLATION", "VERSION"]) {
        DatabaseChange::RefreshCollationVersion
    } else if cursor.consume_keywords(&["SET", "TABLESPACE"]) {
        check_tablespace(&cursor.name()?)?;
        DatabaseChange::Set(DatabaseOptions::default())
    } else {
        DatabaseChange::Set(options(cursor, false)?)
    })
}

/// Parses `[WITH] (FORCE)` if it comes next, and returns whether it did.
fn force(cursor: &mut Cursor<'_>) -> SqlResult<bool> {
    if !cursor.consume_keyword("WITH") && cursor.peek().token != Token::LParen {
        return Ok(false);
    }
    cursor.expect_token(&Token::LParen)?;
    cursor.list(|cursor| cursor.expect_keyword("FORCE"))?;
    cursor.expect_token(&Token::RParen).map(|()| true)
}

/// Parses `[WITH] name [=] value …`. `is_new` tells whether the statement creates the database.
fn options(cursor: &mut Cursor<'_>, is_new: bool) -> SqlResult<DatabaseOptions> {
    cursor.consume_keyword("WITH");
    let (mut options, mut seen) = (DatabaseOptions::default(), BTreeSet::new());
    let (mut provider, mut builtin_locale) = (None, None);
    while matches!(cursor.peek().token, Token::Word(_)) {
        let position = cursor.unexpected().fields.position;
        let syntax_error = |message: String| {
            let mut error = SqlError::new(SqlState::SyntaxError, message);
            error.fields.position = position;
            Err(error)
        };
        let name = match cursor.consume_keywords(&["CONNECTION", "LIMIT"]) {
            true => "connection_limit".to_owned(),
            false => cursor.name()?,
        };
        cursor.consume_token(&Token::Eq);
        let value = value(cursor)?;
        if !seen.insert(name.clone()) {
            return syntax_error("conflicting or redundant options".to_owned());
        }
        let value = value.as_deref();
        match &*name {
            "is_template" => options.is_template = boolean(&name, value)?,
            "allow_connections" => options.allows_connections = boolean(&name, value)?,
            "connection_limit" => options.connection_limit = integer(&name, value)?,
            "tablespace" => value.map_or(Ok(()), check_tablespace)?,
            "owner" if is_new => options.owner = value.map(str::to_owned),
            "template" if is_new => options.template = value.map(str::to_owned),
            "locale" if is_new => options.locale.locale = value.map(str::to_owned),
            "lc_collate" if is_new => options.locale.lc_collate = value.map(str::to_owned),
            "lc_ctype" if is_new => options.locale.lc_ctype = value.map(str::to_owned),
            "icu_locale" if is_new => options.locale.icu_locale = value.map(str::to_owned),
            "locale_provider" if is_new => provider = value.map(str::to_ascii_lowercase),
            "builtin_locale" if is_new => builtin_locale = value.map(str::to_owned),
            // The version only records the rules that another server used.
            "collation_version" if is_new => {}
            "encoding" | "icu_rules" | "strategy" | "oid" if is_new => {
                value.map_or(Ok(()), |value| check_fixed(&name, value))?;
            }
            _ => return syntax_error(format!("option \"{name}\" not recognized")),
        }
    }
    set_provider(&mut options.locale, provider.as_deref(), builtin_locale)?;
    Ok(options)
}

/// Applies the options `LOCALE_PROVIDER` and `BUILTIN_LOCALE` to `locale`.
fn set_provider(
    locale: &mut LocaleOptions,
    provider: Option<&str>,
    builtin_locale: Option<String>,
) -> SqlResult<()> {
    let invalid = |message: &str| Err(SqlError::new(SqlState::InvalidObjectDefinition, message));
    locale.uses_icu = provider.map(|name| name == "icu");
    match provider {
        // The locales of this provider sort by code point, as those of the same names in libc do.
        Some("builtin") => {
            let Some(name) = builtin_locale.or_else(|| locale.locale.clone()) else {
                return invalid("LOCALE or BUILTIN_LOCALE must be specified");
            };
            check_fixed("builtin_locale", &name)?;
            (locale.lc_collate, locale.lc_ctype) = (Some(name.clone()), Some(name));
            Ok(())
        }
        _ if builtin_locale.is_some() => {
            invalid("BUILTIN_LOCALE cannot be specified unless locale provider is builtin")
        }
        None | Some("icu" | "libc") => Ok(()),
        Some(other) => invalid(&format!("unrecognized locale provider: {other}")),
    }
}

/// Parses the value of an option, which is `None` for `DEFAULT`.
fn value(cursor: &mut Cursor<'_>) -> SqlResult<Option<String>> {
    if cursor.consume_keyword("DEFAULT") {
        return Ok(None);
    }
    if cursor.peek_is_number() {
        return role::integer(cursor).map(|number| Some(number.to_string()));
    }
    cursor.optional_string().map_or_else(|| cursor.name(), Ok).map(Some)
}

fn boolean(name: &str, value: Option<&str>) -> SqlResult<Option<bool>> {
    match value.map(str::to_ascii_lowercase).as_deref() {
        None => Ok(None),
        Some("true" | "on" | "1") => Ok(Some(true)),
        Some("false" | "off" | "0") => Ok(Some(false)),
        _ => Err(SqlError::new(SqlState::SyntaxError, format!("{name} requires a Boolean value"))),
    }
}

fn integer(name: &str, value: Option<&str>) -> SqlResult<Option<i32>> {
    let invalid =
        |_| SqlError::new(SqlState::SyntaxError, format!("{name} requires an integer value"));
    value.map(|text| text.parse().map_err(invalid)).transpose()
}

/// Fails with 0A000 unless `value` is a supported setting of the option `name`.
fn check_fixed(name: &str, value: &str) -> SqlResult<()> {
    let plain: String = value.chars().filter(char::is_ascii_alphanumeric).collect();
    let hint = match (name, &*plain.to_ascii_lowercase()) {
        ("encoding", "utf8" | "unicode" | "6")
        | ("builtin_locale", "c" | "cutf8")
        | ("strategy", "wallog" | "filecopy") => return Ok(()),
        ("strategy", _) => {
            let message = format!("invalid create database strategy \"{value}\"");
            return Err(SqlError::new(SqlState::InvalidParameterValue, message)
                .with_hint("Valid strategies are \"wal_log\", and \"file_copy\"."));
        }
        ("encoding", _) => {
            "Use ENCODING 'UTF8', and client_encoding for clients that need another."
        }
        ("builtin_locale", _) => "Use BUILTIN_LOCALE 'C.UTF-8'.",
        _ => "Omit the option.",
    };
    let option = name.to_ascii_uppercase();
    Err(SqlError::unsupported(format_args!("a database with {option} \"{value}\"")).with_hint(hint))
}

fn check_tablespace(name: &str) -> SqlResult<()> {
    let (state, message) = match name {
        "pg_default" => return Ok(()),
        "pg_global" => (
            SqlState::InvalidParameterValue,
            "pg_global cannot be used as default tablespace".to_owned(),
        ),
        _ => (SqlState::UndefinedObject, format!("tablespace \"{name}\" does not exist")),
    };
    Err(SqlError::new(state, message))
}
