//! Parsing of `CREATE FUNCTION` for SQL-language functions, `DROP FUNCTION` and
//! `ALTER FUNCTION … OWNER TO`.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::function_def::{FunctionBody, FunctionVolatility, ParameterMode, ROUTE_BY};
use sqlparser::ast::DataType;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::schema::role;
use crate::ast::{
    CreateFunctionStmt, Definition, FunctionName, FunctionStmt, FunctionText, ParameterStmt,
    ReturnsStmt, RoutineKind,
};
use crate::token_cursor::Cursor;

/// The first keywords of multiword type names, which must not be mistaken for parameter names.
const MULTIWORD_TYPES: &[&str] =
    &["DOUBLE", "CHARACTER", "CHAR", "NATIONAL", "BIT", "TIMESTAMP", "TIME", "INTERVAL"];

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    for (word, kind) in [
        ("FUNCTION", RoutineKind::Function),
        ("PROCEDURE", RoutineKind::Procedure),
        ("ROUTINE", RoutineKind::Routine),
    ] {
        let may_create = kind != RoutineKind::Routine;
        let or_replace = may_create && cursor.consume_keywords(&["CREATE", "OR", "REPLACE", word]);
        let stmt = if or_replace || may_create && cursor.consume_keywords(&["CREATE", word]) {
            FunctionStmt::Create(Box::new(create(cursor, or_replace, kind)?))
        } else if cursor.consume_keywords(&["DROP", word]) {
            drop_functions(cursor, kind)?
        } else if cursor.consume_keywords(&["ALTER", word]) {
            alter(cursor, word, kind)?
        } else {
            continue;
        };
        return Ok(Some(Definition::Function(stmt)));
    }
    Ok(None)
}

/// Parses the rest of `ALTER FUNCTION`, `PROCEDURE` or `ROUTINE`, whose second keyword is `word`.
fn alter(cursor: &mut Cursor<'_>, word: &str, kind: RoutineKind) -> SqlResult<FunctionStmt> {
    let function = signature(cursor)?;
    if cursor.consume_keywords(&["OWNER", "TO"]) {
        return Ok(FunctionStmt::OwnerTo { function, owner: role(cursor)?, kind });
    }
    let is_set = cursor.peek_keywords(&["SET"]) && !cursor.peek_keywords(&["SET", "SCHEMA"]);
    if kind == RoutineKind::Procedure && is_set {
        return Ok(FunctionStmt::SetRoute { procedure: function, route_by: Some(route(cursor)?) });
    }
    if kind == RoutineKind::Procedure && cursor.consume_keyword("RESET") {
        if !cursor.consume_keyword("ALL") {
            route_setting_name(cursor)?;
        }
        return Ok(FunctionStmt::SetRoute { procedure: function, route_by: None });
    }
    let created = if kind == RoutineKind::Procedure { "PROCEDURE" } else { "FUNCTION" };
    let hint =
        format!("Use CREATE OR REPLACE {created} to redefine the {}.", created.to_lowercase());
    Err(cursor.unsupported_clause(&format!("ALTER {word}")).with_hint(hint))
}

/// Parses `SET basalt.route_by = 'value'` and returns the value.
fn route(cursor: &mut Cursor<'_>) -> SqlResult<String> {
    cursor.expect_keyword("SET")?;
    route_setting_name(cursor)?;
    if !cursor.consume_keyword("TO") {
        cursor.expect_token(&Token::Eq)?;
    }
    cursor.string()
}

fn route_setting_name(cursor: &mut Cursor<'_>) -> SqlResult<()> {
    let mut name = cursor.name()?;
    if cursor.consume_token(&Token::Period) {
        name = format!("{name}.{}", cursor.name()?);
    }
    match name == ROUTE_BY {
        true => Ok(()),
        false => Err(SqlError::unsupported(format_args!("setting \"{name}\" for a procedure"))),
    }
}

/// Parses the rest of `CREATE PROCEDURE` after the name.
fn procedure(cursor: &mut Cursor<'_>, create: &mut CreateFunctionStmt) -> SqlResult<()> {
    cursor.expect_token(&Token::LParen)?;
    while !cursor.consume_token(&Token::RParen) {
        if !create.parameters.is_empty() {
            cursor.expect_token(&Token::Comma)?;
        }
        let (count, mut outputs) = (create.parameters.len(), Vec::new());
        parameter(cursor, &mut create.parameters, &mut outputs)?;
        // Unlike a function, a procedure is called with arguments for its output parameters.
        if let Some((name, ty)) = outputs.pop().filter(|_| create.parameters.len() == count) {
            let mode = ParameterMode::Out;
            create.parameters.push(ParameterStmt { name, ty, default: None, mode });
        }
    }
    let invalid = |message| Err(SqlError::new(SqlState::InvalidFunctionDefinition, message));
    let mut language = None;
    while !cursor.at_end() && cursor.peek().token != Token::SemiColon {
        let is_one_of = |words: &[&str]| words.iter().any(|word| cursor.peek_keywords(&[word]));
        if is_one_of(&["LANGUAGE", "SECURITY", "EXTERNAL", "AS"]) {
            option(cursor, create, &mut language)?;
        } else if is_one_of(&["SET"]) {
            create.route_by = Some(route(cursor)?);
        } else if is_one_of(&["IMMUTABLE", "STABLE", "VOLATILE", "STRICT", "COST", "PARALLEL"]) {
            return invalid("invalid attribute in procedure definition");
        } else if cursor.peek_keywords(&["BEGIN", "ATOMIC"]) {
            // Its names would have to be resolved now, and its tables kept from being dropped.
            return Err(SqlError::unsupported("BEGIN ATOMIC in a procedure")
                .with_hint("Give the body as a string, with LANGUAGE sql."));
        } else {
            return Err(cursor.unexpected());
        }
    }
    match language.as_deref() {
        Some(language @ ("sql" | "plugin")) => {
            create.is_plugin = language == "plugin";
            Ok(())
        }
        None => invalid("no language specified"),
        Some(other) => Err(SqlError::unsupported(format_args!("a procedure in {other}"))),
    }
}

fn create(
    cursor: &mut Cursor<'_>,
    or_replace: bool,
    kind: RoutineKind,
) -> SqlResult<CreateFunctionStmt> {
    let mut create = CreateFunctionStmt {
        name: cursor.qualified_name()?,
        or_replace,
        parameters: Vec::new(),
        returns: None,
        volatility: FunctionVolatility::Volatile,
        is_strict: false,
        text: None,
        is_procedure: kind == RoutineKind::Procedure,
        is_plugin: false,
        route_by: None,
    };
    if create.is_procedure {
        return procedure(cursor, &mut create).map(|()| create);
    }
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
    let mode = if is_both { ParameterMode::InOut } else { ParameterMode::In };
    inputs.push(ParameterStmt { name, ty, default, mode });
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
fn drop_functions(cursor: &mut Cursor<'_>, kind: RoutineKind) -> SqlResult<FunctionStmt> {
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
    Ok(FunctionStmt::Drop { functions, if_exists, cascade, kind })
}
