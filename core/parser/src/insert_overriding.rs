//! Parsing of `INSERT … OVERRIDING {SYSTEM | USER} VALUE`, which sqlparser does not support.
//!
//! The clause is removed from the token stream and stored in the `settings` of the `INSERT`, an AST
//! field that only the ClickHouse dialect uses.

use basalt_base::SqlResult;
use sqlparser::ast::{Expr, Ident, Insert, Setting, Statement, Value};
use sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use crate::lexer::is_word;
use crate::nested_inserts::insert_before;

/// The `OVERRIDING` clause of an `INSERT`, which selects the source of identity column values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Overriding {
    /// `SYSTEM VALUE`: use the supplied values, even for a `GENERATED ALWAYS` column.
    System,
    /// `USER VALUE`: ignore the supplied values and use the sequence.
    User,
}

const KEY: &str = "overriding";

/// Removes the `OVERRIDING` clauses from `tokens`. Returns the remaining tokens, and each clause
/// with its position in the text.
pub fn extract(
    mut tokens: Vec<TokenWithSpan>,
) -> (Vec<TokenWithSpan>, Vec<(Location, Overriding)>) {
    let (mut found, mut begin) = (Vec::new(), 0);
    while begin < tokens.len() {
        if let Some((overriding, end)) = clause_at(&tokens, begin) {
            found.push((tokens[begin].span.start, overriding));
            tokens.drain(begin..=end);
        }
        begin += 1;
    }
    (tokens, found)
}

/// Returns the clause that starts at the token `begin`, if any, and the index of its last token.
fn clause_at(tokens: &[TokenWithSpan], begin: usize) -> Option<(Overriding, usize)> {
    if !is_word(&tokens[begin], "OVERRIDING") {
        return None;
    }
    let is_blank = |index: &usize| matches!(tokens[*index].token, Token::Whitespace(_));
    let mut next = (begin + 1..tokens.len()).filter(|index| !is_blank(index));
    let (kind, end) = (next.next()?, next.next()?);
    let overriding = match &tokens[kind] {
        token if is_word(token, "SYSTEM") => Overriding::System,
        token if is_word(token, "USER") => Overriding::User,
        _ => return None,
    };
    is_word(&tokens[end], "VALUE").then_some((overriding, end))
}

/// Stores the `OVERRIDING` clause that was written at `position` in the settings list of its
/// `INSERT`, because sqlparser's AST has no field for it.
pub fn attach(
    statement: &mut Statement,
    position: Location,
    overriding: Overriding,
) -> SqlResult<()> {
    let insert = insert_before(statement, position, "OVERRIDING")?;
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
