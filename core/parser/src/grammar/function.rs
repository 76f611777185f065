//! Parsing of `CREATE FUNCTION` for SQL-language functions, `DROP FUNCTION` and
//! `ALTER FUNCTION … OWNER TO`.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::function_def::{FunctionBody, FunctionVolatility};
use sqlparser::ast::DataType;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::schema::role;
use crate::ast::{
    CreateFunctionStmt, Definition, FunctionName, FunctionStmt, FunctionText, ParameterStmt,
    ReturnsStmt,
};
use crate::token_cursor::Cursor;

/// The first keywords of multiword type names, which must not be mistaken for parameter names.
const MULTIWORD_TYPES: &[&str] =
    &["DOUBLE", "CHARACTER", "CHAR", "NATIONAL", "BIT", "TIMESTAMP", "TIME", "INTERVAL"];

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    let or_replace = cursor.consume_keywords(&["CREATE", "OR", "REPLACE", "FUNCTION"]);
    if or_replace || cursor.consume_keywords(&["CREATE", "FUNCTION"]) {
        let create = create(cursor, or_replace)?;
        return Ok(Some(Definition::Function(FunctionStmt::Create(Box::new(create)))));
    }
    if cursor.consume_keywords(&["DROP", "FUNCTION"]) {
        return drop_functions(cursor).map(|stmt| Some(Definition::Function(stmt)));
    }
    if cursor.consume_keywords(&["ALTER", "FUNCTION"]) {
        let function = signature(cursor)?;
        if !cursor.consume_keywords(&["OWNER", "TO"]) {
            return Err(cursor
                .unsupported_clause("ALTER FUNCTION")
                .with_hint("Use CREATE OR REPLACE FUNCTION to redefine the function."));
        }
        let stmt = FunctionStmt::OwnerTo { function, owner: role(cursor)? };
        return Ok(Some(Definition::Function(stmt)));
    }
    Ok(None)
}

fn create(cursor: &mut Cursor<'_>, or_replace: bool) -> SqlResult<CreateFunctionStmt> {
    let mut create = CreateFunctionStmt {
        name: cursor.qualified_name()?,
        or_replace,
        parameters: Vec::new(),
        returns: None,
        volatility: FunctionVolatility::Volatile,
        is_strict: false,
        text: None,
    };
    let mut outputs = Vec::new();
    cursor.expect_token(&Token::LParen)?;
    while !cursor.consume_token(&Token::RParen) {
        if !create.parameters.is_empty() || !outputs.is_empty() {
            cursor.expect_token(&Token::Comma)?;
        }
        parameter(cursor, &mut create.parameters, &mut outputs)?;
    }
    if cursor.consume_keyword("RETURNS") {
        create.returns = Some(returns(cursor)?);
    }
    if !outputs.is_empty() {
        let is_set = matches!(create.returns, Some(ReturnsStmt::Type { is_set: true, .. }));
        create.returns = Some(match outputs.as_slice() {
            [(_, ty)] => ReturnsStmt::Type { is_set, ty: ty.clone() },
            _ => ReturnsStmt::Columns { is_set, columns: outputs },
        });
    }
    let mut language = None;
    while !cursor.at_end() && cursor.peek().token != Token::SemiColon {
        option(cursor, &mut create, &mut language)?;
    }
    match language.as_deref() {
        Some("sql") => Ok(create),
        None if matches!(create.text, Some(FunctionText::Query { .. })) => Ok(create),
        None => {
            let message = "no language specified";
            Err(SqlError::new(SqlState::InvalidFunctionDefinition, message))
        }
        Some(other) => Err(SqlError::unsupported(format_args!("a function in {other}"))),
    }
}

/// Parses `[IN | OUT | INOUT] [name] type [DEFAULT value]` and appends it to `inputs`, `outputs` or
/// both.
fn parameter(
    cursor: &mut Cursor<'_>,
    inputs: &mut Vec<ParameterStmt>,
    outputs: &mut Vec<(String, DataType)>,
) -> SqlResult<()> {
    if cursor.peek_keywords(&["VARIADIC"]) {
        return Err(SqlError::unsupported("a VARIADIC parameter"));
    }
    let is_both = cursor.consume_keyword("INOUT");
    let is_output = is_both || cursor.consume_keyword("OUT");
    if !is_output {
        cursor.consume_keyword("IN");
    }
    let name = if has_name(cursor) { cursor.name()? } else { String::new() };
    let ty = cursor.with_sqlparser(Parser::parse_data_type)?;
    if is_output {
        let column = match name.is_empty() {
            true => format!("column{}", outputs.len() + 1),
            false => name.clone(),
        };
        outputs.push((column, ty.clone()));
    }
    if is_output && !is_both {
        return Ok(());
    }
    let has_default = cursor.consume_keyword("DEFAULT") || cursor.consume_token(&Token::Eq);
    let default = match has_default {
        true => {
            let start = cursor.offset();
            cursor.with_sqlparser(Parser::parse_expr)?;
            Some(start..cursor.offset())
        }
        false => None,
    };
    inputs.push(ParameterStmt { name, ty, default });
    Ok(())
}

/// Returns whether the upcoming parameter has a name before its type.
fn has_name(cursor: &Cursor<'_>) -> bool {
    let is_type = MULTIWORD_TYPES.iter().any(|word| cursor.peek_keywords(&[word]));
    let ends = ["DEFAULT", "ARRAY"].iter().any(|word| cursor.peek_keywords_at(1, &[word]));
    !is_type && !ends && matches!(cursor.peek_token_at(1), Token::Word(_))
}

fn returns(cursor: &mut Cursor<'_>) -> SqlResult<ReturnsStmt> {
    if !cursor.consume_keyword("TABLE") {
        let is_set = cursor.consume_keyword("SETOF");
        return Ok(ReturnsStmt::Type {
            is_set,
            ty: cursor.with_sqlparser(Parser::parse_data_type)?,
        });
    }
    cursor.expect_token(&Token::LParen)?;
    let mut columns = Vec::new();
    while !cursor.consume_token(&Token::RParen) {
        if !columns.is_empty() {
            cursor.expect_token(&Token::Comma)?;
        }
        columns.push((cursor.name()?, cursor.with_sqlparser(Parser::parse_data_type)?));
    }
    Ok(ReturnsStmt::Columns { is_set: true, columns })
}

fn option(
    cursor: &mut Cursor<'_>,
    create: &mut CreateFunctionStmt,
    language: &mut Option<String>,
) -> SqlResult<()> {
    for (word, volatility) in [
        ("IMMUTABLE", FunctionVolatility::Immutable),
        ("STABLE", FunctionVolatility::Stable),
        ("VOLATILE", FunctionVolatility::Volatile),
    ] {
        if cursor.consume_keyword(word) {
            create.volatility = volatility;
            return Ok(());
        }
    }
    if cursor.consume_keyword("LANGUAGE") {
        let name = match cursor.optional_string() {
            Some(name) => name,
            None => cursor.name()?,
        };
        *language = Some(name.to_ascii_lowercase());
    } else if cursor.consume_keyword("STRICT")
        || cursor.consume_keywords(&["RETURNS", "NULL", "ON", "NULL", "INPUT"])
    {
        create.is_strict = true;
    } else if cursor.consume_keywords(&["CALLED", "ON", "NULL", "INPUT"]) {
        create.is_strict = false;
    } else if cursor.consume_keyword("PARALLEL") {
        cursor.name()?;
    } else if cursor.consume_keyword("COST") || cursor.consume_keyword("ROWS") {
        if cursor.optional_number().is_none() {
            return Err(cursor.unexpected());
        }
    } else if cursor.consume_keywords(&["SECURITY", "INVOKER"])
        || cursor.consume_keywords(&["EXTERNAL", "SECURITY", "INVOKER"])
        || cursor.consume_keywords(&["NOT", "LEAKPROOF"])
        || cursor.consume_keyword("LEAKPROOF")
    {
        // These options restate the default or have no effect.
    } else if cursor.peek_keywords(&["SECURITY"]) || cursor.peek_keywords(&["EXTERNAL"]) {
        return Err(SqlError::unsupported("SECURITY DEFINER"));
    } else if cursor.peek_keywords(&["SET"])
        || cursor.peek_keywords(&["WINDOW"])
        || cursor.peek_keywords(&["SUPPORT"])
    {
        return Err(cursor.unsupported_clause("CREATE FUNCTION"));
    } else {
        create.text = Some(text(cursor)?);
    }
    Ok(())
}

/// Parses a function body: `AS '…'`, `RETURN …` or `BEGIN ATOMIC … END`.
fn text(cursor: &mut Cursor<'_>) -> SqlResult<FunctionText> {
    if cursor.consume_keyword("AS") {
        return Ok(FunctionText::String(cursor.string()?));
    }
    if cursor.consume_keyword("RETURN") {
        let start = cursor.offset();
        cursor.with_sqlparser(Parser::parse_expr)?;
        let text = start..cursor.offset();
        return Ok(FunctionText::Query { text, body: FunctionBody::Return });
    }
    if !cursor.consume_keywords(&["BEGIN", "ATOMIC"]) {
        return Err(cursor.unexpected());
    }
    let start = cursor.offset();
    cursor.with_sqlparser(|parser| parser.parse_statement().map(drop))?;
    let text: Range<usize> = start..cursor.offset();
    cursor.expect_token(&Token::SemiColon)?;
    if !cursor.consume_keyword("END") {
        return Err(SqlError::unsupported("a function of several statements"));
    }
    Ok(FunctionText::Query { text, body: FunctionBody::Atomic })
}

/// Parses a function signature, `name [(type, …)]`. Output parameters are ignored.
pub(super) fn signature(cursor: &mut Cursor<'_>) -> SqlResult<FunctionName> {
    let name = cursor.qualified_name()?;
    if !cursor.consume_token(&Token::LParen) {
        return Ok((name, None));
    }
    let (mut inputs, mut outputs) = (Vec::new(), Vec::new());
    while !cursor.consume_token(&Token::RParen) {
        if !inputs.is_empty() || !outputs.is_empty() {
            cursor.expect_token(&Token::Comma)?;
        }
        parameter(cursor, &mut inputs, &mut outputs)?;
    }
    Ok((name, Some(inputs.into_iter().map(|input| input.ty).collect())))
}

/// Parses the rest of `DROP FUNCTION`: `[IF EXISTS] name [(type, …)] [, …] [CASCADE | RESTRICT]`.
fn drop_functions(cursor: &mut Cursor<'_>) -> SqlResult<FunctionStmt> {
    let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
    let mut functions = Vec::new();
    loop {
        functions.push(signature(cursor)?);
        if !cursor.consume_token(&Token::Comma) {
            break;
        }
    }
    let cascade = cursor.consume_keyword("CASCADE");
    if !cascade {
        cursor.consume_keyword("RESTRICT");
    }
    Ok(FunctionStmt::Drop { functions, if_exists, cascade })
}
