//! Parsing of `OPTION (FORWARD = ON | RO_TO_RW | OFF)`, which may end a query or a DML statement.
//!
//! The clause is removed from the token stream, because sqlparser would take `OPTION` for an alias.

use basalt_base::SqlResult;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::error;
use crate::lexer::is_word;
use crate::span::Source;

/// The other instances that a statement may involve, from the `forward` setting or option. The
/// names of the values are Picodata's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ForwardMode {
    /// `on`: any instances.
    #[default]
    On,
    /// `ro_to_rw`: one replica set, to which the statement may be forwarded.
    OneReplicaSet,
    /// `off`: none.
    Off,
}

impl ForwardMode {
    /// Returns the value's name in SQL.
    pub fn name(self) -> &'static str {
        match self {
            ForwardMode::On => "on",
            ForwardMode::OneReplicaSet => "ro_to_rw",
            ForwardMode::Off => "off",
        }
    }

    /// Looks up a value by its name in SQL, ignoring case.
    pub fn from_name(name: &str) -> Option<ForwardMode> {
        let all = [ForwardMode::On, ForwardMode::OneReplicaSet, ForwardMode::Off];
        all.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(name))
    }
}

/// The first keywords of the statements that accept the clause.
const STATEMENTS: [&str; 8] =
    ["SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH", "VALUES", "EXPLAIN"];

/// Removes the clause from the end of `tokens` and returns its value, or `None` if there is no
/// clause. Fails with `42601` if the value is unknown.
pub fn extract(
    tokens: &mut Vec<TokenWithSpan>,
    source: &Source<'_>,
) -> SqlResult<Option<ForwardMode>> {
    let is_visible =
        |at: &usize| !matches!(tokens[*at].token, Token::Whitespace(_) | Token::SemiColon);
    let mut visible = (0..tokens.len()).filter(is_visible);
    let accepts_clause = visible.next().is_some_and(|first| {
        let first = &tokens[first];
        first.token == Token::LParen || STATEMENTS.iter().any(|word| is_word(first, word))
    });
    let tail: Vec<usize> = visible.rev().take(6).collect();
    let [close, value, equals, name, open, option] = tail[..] else { return Ok(None) };
    let is_clause = is_word(&tokens[option], "OPTION")
        && tokens[open].token == Token::LParen
        && is_word(&tokens[name], "FORWARD")
        && tokens[equals].token == Token::Eq
        && tokens[close].token == Token::RParen;
    if !accepts_clause || !is_clause {
        return Ok(None);
    }
    let Some(mode) = ForwardMode::from_name(source.token_text(tokens[value].span)) else {
        return Err(error::unexpected(source, &tokens[value])
            .with_hint("The values of FORWARD are ON, RO_TO_RW and OFF."));
    };
    tokens.drain(option..=close);
    Ok(Some(mode))
}
