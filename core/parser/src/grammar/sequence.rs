//! Parsing of `CREATE SEQUENCE` and `ALTER SEQUENCE`, whose options may come in any order, and of
//! the identity column syntax that sqlparser lacks: `SEQUENCE NAME`, and altering an existing
//! identity.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::schema::Identity;
use basalt_types::sequence::SequenceOptions;
use sqlparser::tokenizer::Token;

use super::schema::{altered_table, altered_table_length, role};
use crate::ast::{ColumnName, Definition, SequenceChange, SequenceStmt};
use crate::cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    for temporary in ["TEMPORARY", "TEMP"] {
        if cursor.sees(&["CREATE", temporary, "SEQUENCE"]) {
            return Err(SqlError::unsupported("a temporary sequence"));
        }
    }
    if cursor.sees(&["CREATE", "UNLOGGED", "SEQUENCE"]) {
        return Err(SqlError::unsupported("an unlogged sequence"));
    }
    if cursor.words(&["CREATE", "SEQUENCE"]) {
        let if_not_exists = cursor.words(&["IF", "NOT", "EXISTS"]);
        let name = cursor.qualified_name()?;
        let stmt = options(cursor)?;
        return Ok(Some(Definition::CreateSequence { name, if_not_exists, stmt }));
    }
    if cursor.words(&["ALTER", "SEQUENCE"]) {
        let if_exists = cursor.words(&["IF", "EXISTS"]);
        let name = cursor.qualified_name()?;
        let change = change(cursor)?;
        return Ok(Some(Definition::AlterSequence { name, if_exists, change }));
    }
    match action_on_column(cursor) {
        Some(at) if names_identity(cursor, at) => add_identity(cursor).map(Some),
        Some(at) if alters_identity(cursor, at) => alter_identity(cursor).map(Some),
        _ => Ok(None),
    }
}

/// Returns the number of tokens in the upcoming `ALTER TABLE … ALTER [COLUMN] column`, or `None`
/// for any other statement.
fn action_on_column(cursor: &Cursor<'_>) -> Option<usize> {
    let at = altered_table_length(cursor).filter(|at| cursor.sees_behind(*at, &["ALTER"]))?;
    Some(at + if cursor.sees_behind(at + 1, &["COLUMN"]) { 3 } else { 2 })
}

/// Returns whether an identity option (`RESTART`, `SET GENERATED`, `SET INCREMENT` and so on)
/// starts `offset` tokens ahead.
fn alters_identity(cursor: &Cursor<'_>, at: usize) -> bool {
    let set = ["GENERATED", "INCREMENT", "MINVALUE", "MAXVALUE", "NO", "START", "CACHE", "CYCLE"];
    cursor.sees_behind(at, &["RESTART"])
        || set.iter().any(|word| cursor.sees_behind(at, &["SET", word]))
}

fn alter_identity(cursor: &mut Cursor<'_>) -> SqlResult<Definition> {
    let (name, if_exists) = altered_table(cursor)?;
    cursor.word("ALTER");
    cursor.word("COLUMN");
    let column = cursor.name()?;
    let (mut identity, mut stmt) = (None, SequenceStmt::default());
    while alters_identity(cursor, 0) {
        cursor.word("SET");
        if cursor.words(&["GENERATED", "ALWAYS"]) {
            once(&mut identity, Identity::Always)?;
        } else if cursor.words(&["GENERATED", "BY", "DEFAULT"]) {
            once(&mut identity, Identity::ByDefault)?;
        } else if !option(cursor, &mut stmt)? {
            return Err(cursor.unexpected());
        }
    }
    if cursor.token(&Token::Comma) {
        return Err(SqlError::unsupported(
            "altering an identity column together with other actions",
        )
        .with_hint("Use a separate statement for each action."));
    }
    Ok(Definition::AlterIdentity { name, if_exists, column, identity, options: stmt.options })
}

/// Returns whether `ADD GENERATED … AS IDENTITY (SEQUENCE NAME` starts `offset` tokens ahead.
fn names_identity(cursor: &Cursor<'_>, mut at: usize) -> bool {
    if !cursor.sees_behind(at, &["ADD", "GENERATED"]) {
        return false;
    }
    at += if cursor.sees_behind(at + 2, &["ALWAYS"]) { 3 } else { 4 };
    cursor.sees_behind(at, &["AS", "IDENTITY"])
        && cursor.token_behind(at + 2) == &Token::LParen
        && cursor.sees_behind(at + 3, &["SEQUENCE", "NAME"])
}

fn add_identity(cursor: &mut Cursor<'_>) -> SqlResult<Definition> {
    let (name, if_exists) = altered_table(cursor)?;
    cursor.word("ALTER");
    cursor.word("COLUMN");
    let column = cursor.name()?;
    cursor.words(&["ADD", "GENERATED"]);
    let identity = match cursor.words(&["BY", "DEFAULT"]) {
        true => Identity::ByDefault,
        false => Identity::Always,
    };
    cursor.word("ALWAYS");
    cursor.words(&["AS", "IDENTITY"]);
    cursor.expect_token(&Token::LParen)?;
    cursor.words(&["SEQUENCE", "NAME"]);
    let sequence = cursor.qualified_name()?;
    let stmt = options(cursor)?;
    cursor.expect_token(&Token::RParen)?;
    Ok(Definition::AddIdentity { name, if_exists, column, identity, sequence, stmt })
}

fn change(cursor: &mut Cursor<'_>) -> SqlResult<SequenceChange> {
    if cursor.words(&["RENAME", "TO"]) {
        return Ok(SequenceChange::Rename(cursor.name()?));
    }
    if cursor.words(&["OWNER", "TO"]) {
        return Ok(SequenceChange::OwnerTo(role(cursor)?));
    }
    if cursor.words(&["SET", "SCHEMA"]) {
        return Ok(SequenceChange::SetSchema(cursor.name()?));
    }
    let stmt = options(cursor)?;
    if stmt == SequenceStmt::default() {
        return Err(cursor.unexpected());
    }
    Ok(SequenceChange::Options(Box::new(stmt)))
}

/// Stores an option's value, or returns `42601` if the option was already specified.
fn once<T>(place: &mut Option<T>, value: T) -> SqlResult<()> {
    if place.replace(value).is_some() {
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
    if cursor.word("AS") {
        once(data_type, cursor.foreign(|parser| parser.parse_data_type())?)?;
    } else if cursor.word("INCREMENT") {
        cursor.word("BY");
        once(increment, number(cursor)?)?;
    } else if cursor.words(&["NO", "MINVALUE"]) {
        once(min, None)?;
    } else if cursor.word("MINVALUE") {
        once(min, Some(number(cursor)?))?;
    } else if cursor.words(&["NO", "MAXVALUE"]) {
        once(max, None)?;
    } else if cursor.word("MAXVALUE") {
        once(max, Some(number(cursor)?))?;
    } else if cursor.word("START") {
        cursor.word("WITH");
        once(start, number(cursor)?)?;
    } else if cursor.word("RESTART") {
        let is_followed = cursor.word("WITH") || cursor.sees_number();
        once(restart, if is_followed { Some(number(cursor)?) } else { None })?;
    } else if cursor.word("CACHE") {
        once(cache, number(cursor)?)?;
    } else if cursor.words(&["NO", "CYCLE"]) {
        once(cycle, false)?;
    } else if cursor.word("CYCLE") {
        once(cycle, true)?;
    } else if cursor.words(&["OWNED", "BY", "NONE"]) {
        once(owned_by, None)?;
    } else if cursor.words(&["OWNED", "BY"]) {
        let column = column_name(cursor)?.ok_or_else(|| {
            SqlError::new(SqlState::SyntaxError, "invalid OWNED BY option")
                .with_hint("Specify OWNED BY table.column or OWNED BY NONE.")
        })?;
        once(owned_by, Some(column))?;
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// Parses `table.column` or `schema.table.column`. Returns `None` for an unqualified name.
pub(super) fn column_name(cursor: &mut Cursor<'_>) -> SqlResult<Option<ColumnName>> {
    let mut parts = vec![cursor.name()?];
    while cursor.token(&Token::Period) {
        parts.push(cursor.name()?);
    }
    let mut parts = parts.into_iter().rev();
    Ok(match (parts.next(), parts.next()) {
        (Some(column), Some(table)) => Some(ColumnName { schema: parts.next(), table, column }),
        _ => None,
    })
}

fn number(cursor: &mut Cursor<'_>) -> SqlResult<i64> {
    let is_negative = cursor.token(&Token::Minus);
    if !is_negative {
        cursor.token(&Token::Plus);
    }
    let Some(digits) = cursor.optional_number() else { return Err(cursor.unexpected()) };
    let signed = if is_negative { format!("-{digits}") } else { digits };
    signed.parse().map_err(|_| {
        let message = format!("value \"{signed}\" is out of range for type bigint");
        SqlError::new(SqlState::NumericValueOutOfRange, message)
    })
}
