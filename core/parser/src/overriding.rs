//! `INSERT … OVERRIDING SYSTEM VALUE`, which sqlparser does not know.
//!
//! The words are taken out of the tokens, and what they say is put into a field of the tree that only ClickHouse's
//! grammar fills: the settings of an INSERT.

use basalt_base::{SqlError, SqlResult};
use sqlparser::ast::{Expr, Ident, Insert, Setting, Statement, Value};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::lexer::is_word;

/// Whose values the identity columns of an INSERT get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Overriding {
    /// `SYSTEM VALUE`: those given, also where the column is `GENERATED ALWAYS`.
    System,
    /// `USER VALUE`: those of the sequence, whatever is given.
    User,
}

const KEY: &str = "overriding";

/// The tokens without the clause, and what it says.
pub fn taken_out(mut tokens: Vec<TokenWithSpan>) -> (Vec<TokenWithSpan>, Option<Overriding>) {
    let Some(begin) = tokens.iter().position(|token| is_word(token, "OVERRIDING")) else {
        return (tokens, None);
    };
    let is_blank = |at: &usize| matches!(tokens[*at].token, Token::Whitespace(_));
    let mut next = (begin + 1..tokens.len()).filter(|at| !is_blank(at));
    let (Some(whose), Some(end)) = (next.next(), next.next()) else { return (tokens, None) };
    let overriding = match &tokens[whose] {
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

/// Puts the clause into the tree of its INSERT. Error: 0A000 where that is not the statement itself.
pub fn put_into(statement: &mut Statement, overriding: Overriding) -> SqlResult<()> {
    let Statement::Insert(insert) = statement else {
        return Err(SqlError::unsupported("OVERRIDING in anything but a plain INSERT"));
    };
    let value = Expr::Value(Value::Boolean(overriding == Overriding::System).into());
    insert.settings.get_or_insert_default().push(Setting { key: Ident::new(KEY), value });
    Ok(())
}

/// What the clause of an INSERT says, if it has one.
pub fn of(insert: &Insert) -> Option<Overriding> {
    let setting = insert.settings.as_ref()?.iter().find(|setting| setting.key.value == KEY)?;
    let is_system = setting.value == Expr::Value(Value::Boolean(true).into());
    Some(if is_system { Overriding::System } else { Overriding::User })
}
