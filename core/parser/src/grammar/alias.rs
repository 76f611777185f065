//! Parsing of the statements on user-defined operators and casts, which are
//! [aliases](basalt_types::function_def::Alias) of functions.

use basalt_ast::{QualifiedName, TypeName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::function_def::AliasKind;
use sqlparser::tokenizer::Token;

use super::function::{signature, signature_type};
use super::schema::role;
use crate::ast::{AliasAction, AliasName, AliasStmt, Definition, FunctionStmt};
use crate::token_cursor::Cursor;

/// The characters of which the symbol of an operator consists.
const SYMBOL_CHARACTERS: &str = "+-*/<>=~!@#%^&|`?";
/// The attributes of an operator that only guide PostgreSQL's optimizer.
const HINTS: [&str; 6] = ["commutator", "negator", "restrict", "join", "hashes", "merges"];

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let is_class = ["CLASS", "FAMILY"].iter().any(|word| cursor.peek_keywords_at(2, &[word]));
    let stmt = if is_class {
        return Ok(None);
    } else if cursor.consume_keywords(&["CREATE", "OPERATOR"]) {
        create_operator(cursor)?
    } else if cursor.consume_keywords(&["CREATE", "CAST"]) {
        create_cast(cursor)?
    } else if cursor.consume_keywords(&["DROP", "OPERATOR"]) {
        drop_alias(cursor, operator_name)?
    } else if cursor.consume_keywords(&["DROP", "CAST"]) {
        drop_alias(cursor, cast_name)?
    } else if cursor.consume_keywords(&["ALTER", "OPERATOR"]) {
        let name = operator_name(cursor)?;
        if !cursor.consume_keywords(&["OWNER", "TO"]) {
            return Err(cursor.unsupported_clause("ALTER OPERATOR"));
        }
        AliasStmt { name, action: AliasAction::OwnerTo(role(cursor)?) }
    } else {
        return Ok(None);
    };
    Ok(Some(Definition::Function(FunctionStmt::Alias(Box::new(stmt)))))
}

/// Parses `[schema.]symbol` and the parenthesis after it.
fn symbol(cursor: &mut Cursor<'_>) -> SqlResult<QualifiedName> {
    let mut schema = None;
    if *cursor.peek_token_at(1) == Token::Period {
        schema = Some(cursor.name()?);
        cursor.advance();
    }
    let (start, invalid) = (cursor.offset(), cursor.unexpected());
    cursor.advance();
    let symbol = cursor.text_from(start).to_owned();
    if symbol.is_empty() || !symbol.chars().all(|c| SYMBOL_CHARACTERS.contains(c)) {
        return Err(invalid);
    }
    cursor.expect_token(&Token::LParen)?;
    Ok(QualifiedName {
        schema,
        ..QualifiedName::plain(if symbol == "!=" { "<>" } else { &symbol })
    })
}

fn prefix_operator() -> SqlError {
    SqlError::unsupported("a user-defined prefix operator")
}

/// Parses `symbol (left, right)`.
fn operator_name(cursor: &mut Cursor<'_>) -> SqlResult<AliasName> {
    let symbol = Some(symbol(cursor)?);
    if cursor.peek_keywords(&["NONE"]) {
        return Err(prefix_operator());
    }
    let left = signature_type(cursor)?;
    cursor.expect_token(&Token::Comma)?;
    let types = [left, signature_type(cursor)?];
    cursor.expect_token(&Token::RParen).map(|()| AliasName { symbol, types })
}

/// Parses `(source AS target)`.
fn cast_name(cursor: &mut Cursor<'_>) -> SqlResult<AliasName> {
    cursor.expect_token(&Token::LParen)?;
    let source = cursor.type_name()?;
    cursor.expect_keyword("AS")?;
    let types = [source, cursor.type_name()?];
    cursor.expect_token(&Token::RParen).map(|()| AliasName { symbol: None, types })
}

fn create_operator(cursor: &mut Cursor<'_>) -> SqlResult<AliasStmt> {
    let symbol = Some(symbol(cursor)?);
    let (mut left, mut right, mut function) = (None::<TypeName>, None, None);
    cursor.list(|cursor| {
        let attribute = cursor.name()?;
        if HINTS.contains(&attribute.as_str()) {
            skip_value(cursor);
            return Ok(());
        }
        cursor.expect_token(&Token::Eq)?;
        match attribute.as_str() {
            "leftarg" => left = Some(signature_type(cursor)?),
            "rightarg" => right = Some(signature_type(cursor)?),
            "function" | "procedure" => function = Some(cursor.qualified_name()?),
            other => return Err(SqlError::unsupported(format!("operator attribute \"{other}\""))),
        }
        Ok(())
    })?;
    cursor.expect_token(&Token::RParen)?;
    let missing = |part: &str| {
        let message = format!("operator {part} must be specified");
        SqlError::new(SqlState::InvalidFunctionDefinition, message)
    };
    let function = Some(function.ok_or_else(|| missing("function"))?);
    let right = right.ok_or_else(|| missing("right argument type"))?;
    let name = AliasName { symbol, types: [left.ok_or_else(prefix_operator)?, right] };
    Ok(AliasStmt { name, action: AliasAction::Create { kind: AliasKind::Operator, function } })
}

/// Skips the tokens up to the end of an item in a list.
fn skip_value(cursor: &mut Cursor<'_>) {
    let mut depth = 0usize;
    loop {
        match cursor.peek().token {
            Token::EOF => return,
            Token::Comma | Token::RParen if depth == 0 => return,
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ => {}
        }
        cursor.advance();
    }
}

fn create_cast(cursor: &mut Cursor<'_>) -> SqlResult<AliasStmt> {
    let name = cast_name(cursor)?;
    if cursor.peek_keywords(&["WITHOUT", "FUNCTION"]) {
        return Err(SqlError::unsupported("a cast WITHOUT FUNCTION"));
    }
    cursor.expect_keyword("WITH")?;
    let mut function = None;
    if !cursor.consume_keyword("INOUT") {
        cursor.expect_keyword("FUNCTION")?;
        let written = signature(cursor)?;
        if written.1.as_ref().is_some_and(|parameters| parameters.len() > 1) {
            return Err(SqlError::unsupported("a cast function with several arguments"));
        }
        function = Some(written.0);
    }
    let kind = if cursor.consume_keywords(&["AS", "IMPLICIT"]) {
        AliasKind::ImplicitCast
    } else if cursor.consume_keywords(&["AS", "ASSIGNMENT"]) {
        AliasKind::AssignmentCast
    } else {
        AliasKind::ExplicitCast
    };
    Ok(AliasStmt { name, action: AliasAction::Create { kind, function } })
}

fn drop_alias(
    cursor: &mut Cursor<'_>,
    name: fn(&mut Cursor<'_>) -> SqlResult<AliasName>,
) -> SqlResult<AliasStmt> {
    let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
    let name = name(cursor)?;
    if cursor.peek().token == Token::Comma {
        return Err(SqlError::unsupported("dropping several operators in one statement"));
    }
    let cascade = cursor.consume_keyword("CASCADE");
    if !cascade {
        cursor.consume_keyword("RESTRICT");
    }
    Ok(AliasStmt { name, action: AliasAction::Drop { if_exists, cascade } })
}
