//! The prefix that gives names to the parameters of a statement in a routine.
//!
//! ```text
//! USING VARIABLES transfer (source, amount) UPDATE account SET … - amount WHERE id = source
//! ```
//!
//! A name that is not a column then stands for the parameter at its position, optionally qualified
//! by the routine's name. The names are part of the text so that the statement can be cached,
//! forwarded and planned on another instance like any other.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::quote_identifier;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::identifiers::fold;
use crate::lexer::is_word;

/// The names of a statement's parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Variables {
    /// The name of the routine, which can qualify a variable.
    pub scope: String,
    /// The name of `$1`, `$2` and so on.
    pub names: Vec<String>,
}

impl Variables {
    /// Returns the text of `statement` with the prefix that declares these variables.
    pub fn declare_in(&self, statement: &str) -> String {
        let names: Vec<String> = self.names.iter().map(|name| quote_identifier(name)).collect();
        let scope = quote_identifier(&self.scope);
        format!("USING VARIABLES {scope} ({}) {statement}", names.join(", "))
    }
}

/// Removes the prefix from the start of `tokens`, if there is one, and returns its variables.
pub(crate) fn extract(tokens: &mut Vec<TokenWithSpan>) -> SqlResult<Option<Variables>> {
    if !tokens.first().is_some_and(|first| is_word(first, "USING")) {
        return Ok(None);
    }
    let end = tokens.iter().position(|token| token.token == Token::RParen).unwrap_or(0);
    let mut words = tokens[..end].iter().filter_map(|token| match &token.token {
        Token::Word(word) => Some(fold(&word.to_ident(token.span))),
        _ => None,
    });
    let (Some("variables"), Some(scope)) = (words.nth(1).as_deref(), words.next()) else {
        return Err(SqlError::new(SqlState::SyntaxError, "syntax error at or near \"USING\"").at(1));
    };
    let variables = Variables { scope, names: words.collect() };
    let is_blank = |token: &&TokenWithSpan| matches!(token.token, Token::Whitespace(_));
    let blanks = tokens[end + 1..].iter().take_while(is_blank).count();
    tokens.drain(..=end + blanks);
    Ok(Some(variables))
}
