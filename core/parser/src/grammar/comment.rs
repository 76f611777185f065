//! Parsing of `COMMENT ON … IS 'text'`.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::object_kind::ObjectKind;
use sqlparser::tokenizer::Token;

use super::function::signature;
use super::sequence::column_name;
use crate::ast::{CommentOn, CommentStmt, Definition};
use crate::token_cursor::Cursor;

/// The object types that are identified by an optionally qualified name, with their keywords.
const KINDS: &[(&[&str], ObjectKind)] = &[
    (&["TABLE"], ObjectKind::Table),
    (&["INDEX"], ObjectKind::Index),
    (&["SEQUENCE"], ObjectKind::Sequence),
    (&["VIEW"], ObjectKind::View),
    (&["MATERIALIZED", "VIEW"], ObjectKind::MaterializedView),
    (&["SCHEMA"], ObjectKind::Schema),
    (&["TYPE"], ObjectKind::Type),
    (&["DOMAIN"], ObjectKind::Type),
];

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    if !cursor.consume_keywords(&["COMMENT", "ON"]) {
        return Ok(None);
    }
    let on = object(cursor)?;
    cursor.expect_keyword("IS")?;
    let text = if cursor.consume_keyword("NULL") { None } else { Some(cursor.string()?) };
    Ok(Some(Definition::Comment(CommentStmt { on, text })))
}

fn object(cursor: &mut Cursor<'_>) -> SqlResult<CommentOn> {
    if let Some((_, kind)) = KINDS.iter().find(|(words, _)| cursor.consume_keywords(words)) {
        return Ok(CommentOn::Object(*kind, cursor.qualified_name()?));
    }
    if cursor.consume_keyword("COLUMN") {
        let column = column_name(cursor)?
            .ok_or_else(|| SqlError::new(SqlState::SyntaxError, "column name must be qualified"))?;
        return Ok(CommentOn::Column(column));
    }
    if cursor.consume_keyword("TRIGGER") {
        let trigger = cursor.name()?;
        cursor.expect_keyword("ON")?;
        return Ok(CommentOn::Trigger { trigger, table: cursor.qualified_name()? });
    }
    if cursor.consume_keyword("POLICY") {
        let policy = cursor.name()?;
        cursor.expect_keyword("ON")?;
        return Ok(CommentOn::Policy { policy, table: cursor.qualified_name()? });
    }
    if cursor.consume_keyword("CONSTRAINT") {
        let constraint = cursor.name()?;
        cursor.expect_keyword("ON")?;
        if cursor.peek_keywords(&["DOMAIN"]) {
            return Err(SqlError::unsupported("a comment on a constraint of a domain"));
        }
        return Ok(CommentOn::Constraint { constraint, table: cursor.qualified_name()? });
    }
    if ["FUNCTION", "PROCEDURE", "ROUTINE", "AGGREGATE"]
        .iter()
        .any(|word| cursor.consume_keyword(word))
    {
        return Ok(CommentOn::Function(signature(cursor)?));
    }
    if cursor.consume_keyword("COLLATION") {
        return Ok(CommentOn::Collation(cursor.qualified_name()?));
    }
    if cursor.consume_keyword("ROLE") {
        return Ok(CommentOn::Role(cursor.name()?));
    }
    if cursor.consume_keyword("EXTENSION") {
        return Ok(CommentOn::Extension(cursor.name()?));
    }
    if cursor.consume_keyword("DATABASE") {
        return Ok(CommentOn::Database(cursor.name()?));
    }
    match &cursor.peek().token {
        Token::Word(word) if word.quote_style.is_none() => {
            let object_type = word.value.to_uppercase();
            Err(SqlError::unsupported(format_args!("COMMENT ON {object_type}")))
        }
        _ => Err(cursor.unexpected()),
    }
}
