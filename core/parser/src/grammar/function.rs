//! Parsing of `CREATE`, `ALTER` and `DROP` for functions, procedures and aggregates.

use basalt_ast::{QualifiedName, TypeName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::function_def::{FunctionBody, FunctionVolatility, ParallelSafety, ParameterMode};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::aggregate;
use super::schema::role;
use crate::ast::{
    CreateFunctionStmt, Definition, FunctionName, FunctionStmt, FunctionText, ParameterStmt,
    ReturnsStmt, RoutineKind, RoutineOption, SetValue,
};
use crate::ddl_options;
use crate::token_cursor::Cursor;

/// The first keywords of multiword type names, which must not be mistaken for parameter names.
const MULTIWORD_TYPES: &[&str] =
    &["DOUBLE", "CHARACTER", "CHAR", "NATIONAL", "BIT", "TIMESTAMP", "TIME", "INTERVAL"];

pub fn parse(cursor: &mut Cursor<'_>) -> SqlResult<Option<Definition>> {
    for (word, kind) in [
        ("FUNCTION", RoutineKind::Function),
        ("PROCEDURE", RoutineKind::Procedure),
        ("ROUTINE", RoutineKind::Routine),
        ("AGGREGATE", RoutineKind::Aggregate),
    ] {
        let may_create = kind != RoutineKind::Routine;
        let or_replace = may_create && cursor.consume_keywords(&["CREATE", "OR", "REPLACE", word]);
        let stmt = if or_replace || may_create && cursor.consume_keywords(&["CREATE", word]) {
            match kind {
                RoutineKind::Aggregate => {
                    FunctionStmt::CreateAggregate(Box::new(aggregate::create(cursor, or_replace)?))
                }
                _ => FunctionStmt::Create(Box::new(create(cursor, or_replace, kind)?)),
            }
        } else if cursor.consume_keywords(&["DROP", word]) {
            drop_functions(cursor, kind)?
        } else if cursor.consume_keywords(&["ALTER", word]) {
            alter(cursor, kind)?
        } else {
            continue;
        };
        return Ok(Some(Definition::Function(stmt)));
    }
    Ok(None)
}

/// Parses the rest of `ALTER FUNCTION`, `PROCEDURE` or `ROUTINE`.
fn alter(cursor: &mut Cursor<'_>, kind: RoutineKind) -> SqlResult<FunctionStmt> {
    let function = signature(cursor)?;
    if cursor.consume_keywords(&["OWNER", "TO"]) {
        return Ok(FunctionStmt::OwnerTo { function, owner: role(cursor)?, kind });
    }
    if cursor.consume_keywords(&["RENAME", "TO"]) {
        return Ok(FunctionStmt::Move { function, schema: None, name: Some(cursor.name()?), kind });
    }
    if cursor.consume_keywords(&["SET", "SCHEMA"]) {
        return Ok(FunctionStmt::Move { function, schema: Some(cursor.name()?), name: None, kind });
    }
    let mut options = Vec::new();
    while let Some(option) = option(cursor)? {
        options.push(option);
    }
    if options.is_empty() {
        return Err(cursor.unsupported_clause("ALTER FUNCTION"));
    }
    cursor.consume_keyword("RESTRICT");
    Ok(FunctionStmt::Alter { function, options, kind })
}

fn create(
    cursor: &mut Cursor<'_>,
    or_replace: bool,
    kind: RoutineKind,
) -> SqlResult<CreateFunctionStmt> {
    let (name, is_procedure) = (cursor.qualified_name()?, kind == RoutineKind::Procedure);
    cursor.expect_token(&Token::LParen)?;
    let parameters = parameters(cursor)?;
    let has_result = !is_procedure
        && !cursor.peek_keywords(&["RETURNS", "NULL"])
        && cursor.consume_keyword("RETURNS");
    let returns = has_result.then(|| returns(cursor)).transpose()?;
    let (mut options, mut language, mut body) = (Vec::new(), None, None);
    while !cursor.at_end()
        && cursor.peek().token != Token::SemiColon
        && !ddl_options::is_next(cursor)
    {
        if cursor.consume_keyword("LANGUAGE") {
            language = Some(language_name(cursor)?);
        } else if let Some(option) = option(cursor)? {
            options.push(option);
        } else {
            body = Some(text(cursor)?);
        }
    }
    let invalid = |message| Err(SqlError::new(SqlState::InvalidFunctionDefinition, message));
    let language = match (language.as_deref(), matches!(body, Some(FunctionText::Query { .. }))) {
        (Some("sql"), _) | (None, true) => FunctionBody::Text,
        (None, false) => return invalid("no language specified"),
        (Some("plpgsql" | "plugin"), true) => {
            return invalid("inline SQL function body only valid for language SQL");
        }
        (Some("plpgsql"), _) => FunctionBody::Plpgsql,
        (Some("plugin"), _) if is_procedure => FunctionBody::Plugin,
        (Some(other), _) => return Err(unknown_language(other)),
    };
    Ok(CreateFunctionStmt {
        name,
        or_replace,
        if_not_exists: false,
        parameters,
        returns,
        options,
        text: body,
        is_procedure,
        language,
    })
}

pub(super) fn language_name(cursor: &mut Cursor<'_>) -> SqlResult<String> {
    let name = cursor.optional_string().map_or_else(|| cursor.name(), Ok)?;
    Ok(name.to_ascii_lowercase())
}

pub(super) fn unknown_language(name: &str) -> SqlError {
    SqlError::unsupported(format_args!("a function in {name}"))
}

/// Parses a list of parameters after its opening parenthesis. An aggregate without any has `(*)`.
pub(super) fn parameters(cursor: &mut Cursor<'_>) -> SqlResult<Vec<ParameterStmt>> {
    let mut all = Vec::new();
    if cursor.consume_token(&Token::Mul) {
        return cursor.expect_token(&Token::RParen).map(|()| all);
    }
    while !cursor.consume_token(&Token::RParen) {
        if !all.is_empty() {
            cursor.expect_token(&Token::Comma)?;
        }
        all.push(parameter(cursor)?);
    }
    Ok(all)
}

/// Parses `[mode] [name] type [DEFAULT value]`. The mode may also follow the name.
fn parameter(cursor: &mut Cursor<'_>) -> SqlResult<ParameterStmt> {
    let before = parameter_mode(cursor);
    let name = if has_name(cursor) { cursor.name()? } else { String::new() };
    let mode = before.or_else(|| parameter_mode(cursor)).unwrap_or(ParameterMode::In);
    let (ty, mut default) = (signature_type(cursor)?, None);
    if cursor.consume_keyword("DEFAULT") || cursor.consume_token(&Token::Eq) {
        let start = cursor.offset();
        cursor.with_sqlparser(Parser::parse_expr)?;
        default = Some(cursor.range_from(start));
    }
    Ok(ParameterStmt { name, ty, default, mode })
}

fn parameter_mode(cursor: &mut Cursor<'_>) -> Option<ParameterMode> {
    if cursor.consume_keywords(&["IN", "OUT"]) {
        return Some(ParameterMode::InOut);
    }
    let modes =
        [ParameterMode::In, ParameterMode::Out, ParameterMode::InOut, ParameterMode::Variadic];
    modes.into_iter().find(|mode| cursor.consume_keyword(mode.keyword()))
}

/// Parses a type, which may have the form `table.column%TYPE`.
pub(super) fn signature_type(cursor: &mut Cursor<'_>) -> SqlResult<TypeName> {
    if cursor.consume_keyword("TRIGGER") {
        return Ok(TypeName::new(QualifiedName::plain("trigger")));
    }
    match &mut cursor.with_sqlparser(Parser::parse_data_type)? {
        sqlparser::ast::DataType::Custom(name, _) if cursor.consume_token(&Token::Mod) => {
            cursor.expect_keyword("TYPE")?;
            cursor.lowering().column_type(name)
        }
        ty => cursor.lowering().type_name(ty),
    }
}

/// Returns whether the upcoming parameter has a name before its type.
fn has_name(cursor: &Cursor<'_>) -> bool {
    let continues = [
        "PRECISION",
        "VARYING",
        "WITH",
        "WITHOUT",
        "CHARACTER",
        "CHAR",
        "YEAR",
        "MONTH",
        "DAY",
        "HOUR",
        "MINUTE",
        "SECOND",
    ];
    let is_followed_by =
        |words: &[&str]| words.iter().any(|word| cursor.peek_keywords_at(1, &[word]));
    let is_type = MULTIWORD_TYPES.iter().any(|word| cursor.peek_keywords(&[word]))
        && is_followed_by(&continues);
    !is_type
        && !is_followed_by(&["DEFAULT", "ARRAY"])
        && matches!(cursor.peek_token_at(1), Token::Word(_))
}

fn returns(cursor: &mut Cursor<'_>) -> SqlResult<ReturnsStmt> {
    if !cursor.consume_keyword("TABLE") {
        let is_set = cursor.consume_keyword("SETOF");
        return Ok(ReturnsStmt::Type { is_set, ty: signature_type(cursor)? });
    }
    cursor.expect_token(&Token::LParen)?;
    let mut columns = Vec::new();
    while columns.is_empty() || cursor.consume_token(&Token::Comma) {
        columns.push((cursor.name()?, signature_type(cursor)?));
    }
    cursor.expect_token(&Token::RParen).map(|()| ReturnsStmt::Columns(columns))
}

/// Parses an option, if one is next.
fn option(cursor: &mut Cursor<'_>) -> SqlResult<Option<RoutineOption>> {
    cursor.consume_keyword("EXTERNAL");
    let fixed: [(&[&str], RoutineOption); 14] = [
        (&["IMMUTABLE"], RoutineOption::Volatility(FunctionVolatility::Immutable)),
        (&["STABLE"], RoutineOption::Volatility(FunctionVolatility::Stable)),
        (&["VOLATILE"], RoutineOption::Volatility(FunctionVolatility::Volatile)),
        (&["STRICT"], RoutineOption::Strict(true)),
        (&["RETURNS", "NULL", "ON", "NULL", "INPUT"], RoutineOption::Strict(true)),
        (&["CALLED", "ON", "NULL", "INPUT"], RoutineOption::Strict(false)),
        (&["SECURITY", "INVOKER"], RoutineOption::SecurityDefiner(false)),
        (&["SECURITY", "DEFINER"], RoutineOption::SecurityDefiner(true)),
        (&["NOT", "LEAKPROOF"], RoutineOption::Leakproof(false)),
        (&["LEAKPROOF"], RoutineOption::Leakproof(true)),
        (&["PARALLEL", "SAFE"], RoutineOption::Parallel(ParallelSafety::Safe)),
        (&["PARALLEL", "RESTRICTED"], RoutineOption::Parallel(ParallelSafety::Restricted)),
        (&["PARALLEL", "UNSAFE"], RoutineOption::Parallel(ParallelSafety::Unsafe)),
        (&["RESET", "ALL"], RoutineOption::ResetAll),
    ];
    if let Some((_, option)) = fixed.into_iter().find(|(words, _)| cursor.consume_keywords(words)) {
        return Ok(Some(option));
    }
    Ok(Some(if cursor.consume_keyword("PARALLEL") {
        let message = "parameter \"parallel\" must be SAFE, RESTRICTED, or UNSAFE";
        return Err(SqlError::new(SqlState::SyntaxError, message));
    } else if cursor.consume_keyword("COST") {
        RoutineOption::Cost(estimate(cursor, "COST")?)
    } else if cursor.consume_keyword("ROWS") {
        RoutineOption::Rows(estimate(cursor, "ROWS")?)
    } else if cursor.consume_keyword("RESET") {
        RoutineOption::Set(setting_name(cursor)?, SetValue::Default)
    } else if cursor.consume_keyword("SET") {
        setting(cursor)?
    } else if cursor.peek_keywords(&["WINDOW"]) || cursor.peek_keywords(&["SUPPORT"]) {
        return Err(cursor.unsupported_clause("CREATE FUNCTION"));
    } else {
        return Ok(None);
    }))
}

/// Parses the positive number after `keyword`, and returns it in its shortest form.
fn estimate(cursor: &mut Cursor<'_>, keyword: &str) -> SqlResult<String> {
    let is_negative = cursor.consume_token(&Token::Minus);
    let digits = cursor.optional_number().ok_or_else(|| cursor.unexpected())?;
    match digits.parse::<f32>() {
        Ok(value) if value > 0.0 && value.is_finite() && !is_negative => Ok(value.to_string()),
        _ => Err(SqlError::new(
            SqlState::InvalidParameterValue,
            format!("{keyword} must be positive"),
        )),
    }
}

/// Parses the rest of a `SET` clause.
fn setting(cursor: &mut Cursor<'_>) -> SqlResult<RoutineOption> {
    if cursor.consume_keywords(&["TIME", "ZONE"]) {
        return Ok(RoutineOption::Set("timezone".into(), super::session::set_value(cursor)?));
    }
    let name = setting_name(cursor)?;
    if cursor.consume_keywords(&["FROM", "CURRENT"]) {
        return Ok(RoutineOption::SetFromCurrent(name));
    }
    if !cursor.consume_keyword("TO") {
        cursor.expect_token(&Token::Eq)?;
    }
    Ok(RoutineOption::Set(name, super::session::set_value(cursor)?))
}

fn setting_name(cursor: &mut Cursor<'_>) -> SqlResult<String> {
    let mut name = cursor.name()?;
    while cursor.consume_token(&Token::Period) {
        name = format!("{name}.{}", cursor.name()?);
    }
    Ok(name.to_lowercase())
}

/// Parses a function body: `AS '…'`, `RETURN …` or `BEGIN ATOMIC … END`.
fn text(cursor: &mut Cursor<'_>) -> SqlResult<FunctionText> {
    if cursor.consume_keyword("AS") {
        return Ok(FunctionText::String(cursor.string()?));
    }
    let is_block = cursor.consume_keywords(&["BEGIN", "ATOMIC"]);
    if cursor.consume_keyword("RETURN") {
        let start = cursor.offset();
        cursor.with_sqlparser(Parser::parse_expr)?;
        let text = cursor.range_from(start);
        if is_block {
            cursor.expect_token(&Token::SemiColon)?;
            cursor.expect_keyword("END")?;
        }
        return Ok(FunctionText::Query { text, body: FunctionBody::Return });
    }
    if !is_block {
        return Err(cursor.unexpected());
    }
    let mut text = cursor.offset()..cursor.offset();
    while !cursor.consume_keyword("END") {
        if !cursor.consume_token(&Token::SemiColon) {
            let start = cursor.offset();
            cursor.with_sqlparser(|parser| parser.parse_statement().map(drop))?;
            text.end = cursor.range_from(start).end;
            cursor.expect_token(&Token::SemiColon)?;
        }
    }
    Ok(FunctionText::Query { text, body: FunctionBody::Atomic })
}

/// Parses a function signature, `name [(type, …)]`. Output parameters are ignored.
pub(super) fn signature(cursor: &mut Cursor<'_>) -> SqlResult<FunctionName> {
    let name = cursor.qualified_name()?;
    if !cursor.consume_token(&Token::LParen) {
        return Ok((name, None));
    }
    let inputs = parameters(cursor)?.into_iter().filter(|input| input.mode != ParameterMode::Out);
    Ok((name, Some(inputs.map(|input| input.ty).collect())))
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
