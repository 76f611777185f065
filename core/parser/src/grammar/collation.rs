//! Parsing of `CREATE`, `ALTER` and `DROP COLLATION`.

use basalt_base::SqlResult;
use sqlparser::tokenizer::Token;

use super::user_type::{drop_list, name_or_owner_change};
use crate::ast::{CollationStmt, Definition, TypeStmt};
use crate::token_cursor::Cursor;

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let stmt = if cursor.consume_keywords(&["CREATE", "COLLATION"]) {
        create(cursor)?
    } else if cursor.consume_keywords(&["ALTER", "COLLATION"]) {
        let name = cursor.qualified_name()?;
        match cursor.consume_keywords(&["REFRESH", "VERSION"]) {
            true => CollationStmt::RefreshVersion(name),
            false => CollationStmt::Alter { name, change: name_or_owner_change(cursor)? },
        }
    } else if cursor.consume_keywords(&["DROP", "COLLATION"]) {
        let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
        let (names, cascade) = drop_list(cursor)?;
        CollationStmt::Drop { names, if_exists, cascade }
    } else {
        return Ok(None);
    };
    Ok(Some(Definition::Type(TypeStmt::Collation(stmt))))
}

fn create(cursor: &mut Cursor<'_>) -> SqlResult<CollationStmt> {
    let if_not_exists = cursor.consume_keywords(&["IF", "NOT", "EXISTS"]);
    let name = cursor.qualified_name()?;
    if cursor.consume_keyword("FROM") {
        return Ok(CollationStmt::Copy { name, if_not_exists, from: cursor.qualified_name()? });
    }
    cursor.expect_token(&Token::LParen)?;
    let mut options = vec![option(cursor)?];
    while cursor.consume_token(&Token::Comma) {
        options.push(option(cursor)?);
    }
    cursor.expect_token(&Token::RParen)?;
    Ok(CollationStmt::Create { name, if_not_exists, options })
}

/// Parses `name [= value]`. An omitted value is `true`.
fn option(cursor: &mut Cursor<'_>) -> SqlResult<(String, String)> {
    let name = cursor.name()?;
    if !cursor.consume_token(&Token::Eq) {
        return Ok((name, "true".to_owned()));
    }
    let literal = cursor.optional_string().or_else(|| cursor.optional_number());
    Ok((name, literal.map_or_else(|| cursor.name(), Ok)?))
}
