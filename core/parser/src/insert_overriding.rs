//! Parsing of `INSERT … OVERRIDING {SYSTEM | USER} VALUE`, which sqlparser does not support.
//!
//! The clause is removed from the token stream and stored in the `settings` of the `INSERT`, an AST
//! field that only the ClickHouse dialect uses.

use basalt_base::{SqlError, SqlResult};
use sqlparser::ast::{Expr, Ident, Insert, Setting, Statement, Value};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::lexer::is_word;

/// The `OVERRIDING` clause of an `INSERT`, which selects the source of identity column values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Overriding {
    /// `SYSTEM VALUE`: use the supplied values, even for a `GENERATED ALWAYS` column.
    System,
    /// `USER VALUE`: ignore the supplied values and use the sequence.
    User,
}

const KEY: &str = "overriding";

/// Removes an `OVERRIDING` clause from `tokens`. Returns the remaining tokens and the clause, if
/// any.
pub fn extract(mut tokens: Vec<TokenWithSpan>) -> (Vec<TokenWithSpan>, Option<Overriding>) {
    let Some(begin) = tokens.iter().position(|token| is_word(token, "OVERRIDING")) else {
        return (tokens, None);
    };
    let is_blank = |index: &usize| matches!(tokens[*index].token, Token::Whitespace(_));
    let mut next = (begin + 1..tokens.len()).filter(|index| !is_blank(index));
    let (Some(kind), Some(end)) = (next.next(), next.next()) else { return (tokens, None) };
    let overriding = match &tokens[kind] {
        token if is_word(token, "SYSTEM") => Overriding::System,
        token if is_word(token, "USER") => Overriding::User,
        _ => return (tokens, None),
    };
    if !is_word(&tokens[end], "VALUE") {
        return (tokens, None);
    }
    tokens.drain(begin..=end);
    (tokens, Some(overriding))
}

/// Stores the `OVERRIDING` clause in the settings list of an `INSERT`, because sqlparser's AST has
/// no field for it. Returns `0A000` if `statement` is not a top-level `INSERT`.
pub fn attach(statement: &mut Statement, overriding: Overriding) -> SqlResult<()> {
    let Statement::Insert(insert) = statement else {
        return Err(SqlError::unsupported("OVERRIDING in anything but a plain INSERT"));
    };
    let value = Expr::Value(Value::Boolean(overriding == Overriding::System).into());
    insert.settings.get_or_insert_default().push(Setting { key: Ident::new(KEY), value });
    Ok(())
}

/// Returns the `OVERRIDING SYSTEM VALUE` or `OVERRIDING USER VALUE` clause of `insert`, or `None`
/// if it has neither.
pub fn get(insert: &Insert) -> Option<Overriding> {
    let setting = insert.settings.as_ref()?.iter().find(|setting| setting.key.value == KEY)?;
    let is_system = setting.value == Expr::Value(Value::Boolean(true).into());
    Some(if is_system { Overriding::System } else { Overriding::User })
}
