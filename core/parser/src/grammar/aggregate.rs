//! Parsing of `CREATE AGGREGATE`. The other statements on aggregates are those of functions.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::function_def::{ParallelSafety, ParameterMode};
use sqlparser::tokenizer::Token;

use super::function::{parameters, signature_type};
use crate::ast::{CreateAggregateStmt, ParameterStmt};
use crate::token_cursor::Cursor;

/// Parses the statement after its keyword `AGGREGATE`.
pub(super) fn create(cursor: &mut Cursor<'_>, or_replace: bool) -> SqlResult<CreateAggregateStmt> {
    let mut stmt = CreateAggregateStmt {
        name: cursor.qualified_name()?,
        or_replace,
        parameters: Vec::new(),
        transition: None,
        state: None,
        initial: None,
        finalizer: None,
        has_extra_arguments: false,
        combiner: None,
        parallel: ParallelSafety::Unsafe,
    };
    cursor.expect_token(&Token::LParen)?;
    // The old syntax has no list of arguments, and gives the input type as `BASETYPE`.
    if *cursor.peek_token_at(1) != Token::Eq {
        stmt.parameters = parameters(cursor)?;
        cursor.expect_token(&Token::LParen)?;
    }
    cursor.list(|cursor| attribute(cursor, &mut stmt))?;
    cursor.expect_token(&Token::RParen).map(|()| stmt)
}

/// Parses one `name = value` into `stmt`.
fn attribute(cursor: &mut Cursor<'_>, stmt: &mut CreateAggregateStmt) -> SqlResult<()> {
    let name = cursor.name()?;
    let has_value = cursor.consume_token(&Token::Eq);
    match name.as_str() {
        "finalfunc_extra" => {
            stmt.has_extra_arguments = !has_value || matches!(&*word(cursor)?, "true" | "on" | "1");
        }
        _ if !has_value && name != "hypothetical" => return Err(cursor.unexpected()),
        "sfunc" => stmt.transition = Some(cursor.qualified_name()?),
        "finalfunc" => stmt.finalizer = Some(cursor.qualified_name()?),
        "combinefunc" => stmt.combiner = Some(cursor.qualified_name()?),
        "stype" => stmt.state = Some(signature_type(cursor)?),
        "initcond" => stmt.initial = Some(constant(cursor)?),
        "basetype" => {
            let (name, ty, mode) = (String::new(), signature_type(cursor)?, ParameterMode::In);
            stmt.parameters.push(ParameterStmt { name, ty, default: None, mode });
        }
        "parallel" => {
            stmt.parallel = match &*word(cursor)? {
                "safe" => ParallelSafety::Safe,
                "restricted" => ParallelSafety::Restricted,
                "unsafe" => ParallelSafety::Unsafe,
                _ => {
                    let message = "parameter \"parallel\" must be SAFE, RESTRICTED, or UNSAFE";
                    return Err(SqlError::new(SqlState::SyntaxError, message));
                }
            }
        }
        "finalfunc_modify" if word(cursor)? == "read_only" => {}
        other => {
            return Err(SqlError::unsupported(format_args!("aggregate attribute \"{other}\"")));
        }
    }
    Ok(())
}

/// Parses a string, a signed number or a name, and returns its text.
fn constant(cursor: &mut Cursor<'_>) -> SqlResult<String> {
    let sign = if cursor.consume_token(&Token::Minus) { "-" } else { "" };
    match cursor.optional_number() {
        Some(digits) => Ok(format!("{sign}{digits}")),
        None if sign.is_empty() => cursor.optional_string().map_or_else(|| cursor.name(), Ok),
        None => Err(cursor.unexpected()),
    }
}

fn word(cursor: &mut Cursor<'_>) -> SqlResult<String> {
    constant(cursor).map(|text| text.to_ascii_lowercase())
}
