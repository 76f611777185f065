//! Parsing of `CREATE SEQUENCE` and `ALTER SEQUENCE`, whose options may come in any order, and of
//! the identity column syntax that sqlparser lacks: `SEQUENCE NAME`, and altering an existing
//! identity.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::schema::Identity;
use basalt_types::sequence::SequenceOptions;
use sqlparser::tokenizer::Token;

use super::schema::{alter_table_prefix, alter_table_prefix_length, role};
use crate::ast::{ColumnName, Definition, SequenceChange, SequenceStmt};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let is_unlogged = cursor.consume_keywords(&["CREATE", "UNLOGGED", "SEQUENCE"]);
    let mut spellings = ["TEMPORARY", "TEMP"].into_iter();
    let is_temporary = !is_unlogged
        && spellings.any(|word| cursor.consume_keywords(&["CREATE", word, "SEQUENCE"]));
    if is_unlogged || is_temporary || cursor.consume_keywords(&["CREATE", "SEQUENCE"]) {
        let if_not_exists = cursor.consume_keywords(&["IF", "NOT", "EXISTS"]);
        let name = cursor.qualified_name()?;
        let stmt = options(cursor)?;
        return Ok(Some(Definition::CreateSequence {
            name,
            if_not_exists,
            is_temporary,
            is_unlogged,
            stmt,
        }));
    }
    if cursor.consume_keywords(&["ALTER", "SEQUENCE"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        let name = cursor.qualified_name()?;
        let change = change(cursor)?;
        return Ok(Some(Definition::AlterSequence { name, if_exists, change }));
    }
    match alter_column_prefix_length(cursor) {
        Some(offset) if adds_named_identity(cursor, offset) => add_identity(cursor).map(Some),
        Some(offset) if alters_identity(cursor, offset) => alter_identity(cursor).map(Some),
        _ => Ok(None),
    }
}

/// Returns the number of tokens in the upcoming `ALTER TABLE … ALTER [COLUMN] column`, or `None`
/// for any other statement.
fn alter_column_prefix_length(cursor: &Cursor<'_>) -> Option<usize> {
    let offset = alter_table_prefix_length(cursor)
        .filter(|offset| cursor.peek_keywords_at(*offset, &["ALTER"]))?;
    Some(offset + if cursor.peek_keywords_at(offset + 1, &["COLUMN"]) { 3 } else { 2 })
}

/// Returns whether an identity option (`RESTART`, `SET GENERATED`, `SET INCREMENT` and so on)
/// starts `offset` tokens ahead.
fn alters_identity(cursor: &Cursor<'_>, offset: usize) -> bool {
    let set = ["GENERATED", "INCREMENT", "MINVALUE", "MAXVALUE", "NO", "START", "CACHE", "CYCLE"];
    cursor.peek_keywords_at(offset, &["RESTART"])
        || set.iter().any(|word| cursor.peek_keywords_at(offset, &["SET", word]))
}

fn alter_identity(cursor: &mut Cursor<'_>) -> SqlResult<Definition> {
    let (name, if_exists) = alter_table_prefix(cursor)?;
    cursor.consume_keyword("ALTER");
    cursor.consume_keyword("COLUMN");
    let column = cursor.name()?;
    let (mut identity, mut stmt) = (None, SequenceStmt::default());
    while alters_identity(cursor, 0) {
        cursor.consume_keyword("SET");
        if cursor.consume_keywords(&["GENERATED", "ALWAYS"]) {
            set_once(&mut identity, Identity::Always)?;
        } else if cursor.consume_keywords(&["GENERATED", "BY", "DEFAULT"]) {
            set_once(&mut identity, Identity::ByDefault)?;
        } else if !option(cursor, &mut stmt)? {
            return Err(cursor.unexpected());
        }
    }
    if cursor.consume_token(&Token::Comma) {
        return Err(SqlError::unsupported(
            "altering an identity column together with other actions",
        )
        .with_hint("Use a separate statement for each action."));
    }
    Ok(Definition::AlterIdentity { name, if_exists, column, identity, options: stmt.options })
}

/// Returns whether `ADD GENERATED … AS IDENTITY (SEQUENCE NAME` starts `offset` tokens ahead.
fn adds_named_identity(cursor: &Cursor<'_>, mut offset: usize) -> bool {
    if !cursor.peek_keywords_at(offset, &["ADD", "GENERATED"]) {
        return false;
    }
    offset += if cursor.peek_keywords_at(offset + 2, &["ALWAYS"]) { 3 } else { 4 };
    cursor.peek_keywords_at(offset, &["AS", "IDENTITY"])
        && cursor.peek_token_at(offset + 2) == &Token::LParen
        && cursor.peek_keywords_at(offset + 3, &["SEQUENCE", "NAME"])
}

fn add_identity(cursor: &mut Cursor<'_>) -> SqlResult<Definition> {
    let (name, if_exists) = alter_table_prefix(cursor)?;
    cursor.consume_keyword("ALTER");
    cursor.consume_keyword("COLUMN");
    let column = cursor.name()?;
    cursor.consume_keywords(&["ADD", "GENERATED"]);
    let identity = match cursor.consume_keywords(&["BY", "DEFAULT"]) {
        true => Identity::ByDefault,
        false => Identity::Always,
    };
    cursor.consume_keyword("ALWAYS");
    cursor.consume_keywords(&["AS", "IDENTITY"]);
    cursor.expect_token(&Token::LParen)?;
    cursor.consume_keywords(&["SEQUENCE", "NAME"]);
    let sequence = cursor.qualified_name()?;
    let stmt = options(cursor)?;
    cursor.expect_token(&Token::RParen)?;
    Ok(Definition::AddIdentity { name, if_exists, column, identity, sequence, stmt })
}

fn change(cursor: &mut Cursor<'_>) -> SqlResult<SequenceChange> {
    if cursor.consume_keywords(&["RENAME", "TO"]) {
        return Ok(SequenceChange::Rename(cursor.name()?));
    }
    if cursor.consume_keywords(&["OWNER", "TO"]) {
        return Ok(SequenceChange::OwnerTo(role(cursor)?));
    }
    if cursor.consume_keywords(&["SET", "SCHEMA"]) {
        return Ok(SequenceChange::SetSchema(cursor.name()?));
    }
    let stmt = options(cursor)?;
    if stmt == SequenceStmt::default() {
        return Err(cursor.unexpected());
    }
    Ok(SequenceChange::Options(Box::new(stmt)))
}

/// Stores an option's value, or returns `42601` if the option was already specified.
fn set_once<T>(slot: &mut Option<T>, value: T) -> SqlResult<()> {
    if slot.replace(value).is_some() {
        return Err(SqlError::new(SqlState::SyntaxError, "conflicting or redundant options"));
    }
    Ok(())
}

fn options(cursor: &mut Cursor<'_>) -> SqlResult<SequenceStmt> {
    let mut stmt = SequenceStmt::default();
    while option(cursor, &mut stmt)? {}
    Ok(stmt)
}

/// Parses one sequence option into `stmt`. Returns false if no option comes next.
fn option(cursor: &mut Cursor<'_>, stmt: &mut SequenceStmt) -> SqlResult<bool> {
    let SequenceStmt { data_type, options, owned_by } = stmt;
    let SequenceOptions { increment, min, max, start, restart, cache, cycle, .. } = options;
    if cursor.consume_keyword("AS") {
        set_once(data_type, cursor.type_name()?)?;
    } else if cursor.consume_keyword("INCREMENT") {
        cursor.consume_keyword("BY");
        set_once(increment, number(cursor)?)?;
    } else if cursor.consume_keywords(&["NO", "MINVALUE"]) {
        set_once(min, None)?;
    } else if cursor.consume_keyword("MINVALUE") {
        set_once(min, Some(number(cursor)?))?;
    } else if cursor.consume_keywords(&["NO", "MAXVALUE"]) {
        set_once(max, None)?;
    } else if cursor.consume_keyword("MAXVALUE") {
        set_once(max, Some(number(cursor)?))?;
    } else if cursor.consume_keyword("START") {
        cursor.consume_keyword("WITH");
        set_once(start, number(cursor)?)?;
    } else if cursor.consume_keyword("RESTART") {
        let has_value = cursor.consume_keyword("WITH") || cursor.peek_is_number();
        set_once(restart, if has_value { Some(number(cursor)?) } else { None })?;
    } else if cursor.consume_keyword("CACHE") {
        set_once(cache, number(cursor)?)?;
    } else if cursor.consume_keywords(&["NO", "CYCLE"]) {
        set_once(cycle, false)?;
    } else if cursor.consume_keyword("CYCLE") {
        set_once(cycle, true)?;
    } else if cursor.consume_keywords(&["OWNED", "BY", "NONE"]) {
        set_once(owned_by, None)?;
    } else if cursor.consume_keywords(&["OWNED", "BY"]) {
        let column = column_name(cursor)?.ok_or_else(|| {
            SqlError::new(SqlState::SyntaxError, "invalid OWNED BY option")
                .with_hint("Specify OWNED BY table.column or OWNED BY NONE.")
        })?;
        set_once(owned_by, Some(column))?;
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// Parses `table.column` or `schema.table.column`. Returns `None` for an unqualified name.
pub(super) fn column_name(cursor: &mut Cursor<'_>) -> SqlResult<Option<ColumnName>> {
    let mut parts = vec![cursor.name()?];
    while cursor.consume_token(&Token::Period) {
        parts.push(cursor.name()?);
    }
    let mut parts = parts.into_iter().rev();
    Ok(match (parts.next(), parts.next()) {
        (Some(column), Some(table)) => Some(ColumnName { schema: parts.next(), table, column }),
        _ => None,
    })
}

fn number(cursor: &mut Cursor<'_>) -> SqlResult<i64> {
    let is_negative = cursor.consume_token(&Token::Minus);
    if !is_negative {
        cursor.consume_token(&Token::Plus);
    }
    let Some(digits) = cursor.optional_number() else { return Err(cursor.unexpected()) };
    let signed = if is_negative { format!("-{digits}") } else { digits };
    signed.parse().map_err(|_| {
        let message = format!("value \"{signed}\" is out of range for type bigint");
        SqlError::new(SqlState::NumericValueOutOfRange, message)
    })
}
