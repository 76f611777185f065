//! The clause `OPTION (name = value, …)` at the end of a query, a data change, `CALL` or `DO`.

use std::fmt;

use basalt_base::{SqlError, SqlResult};
use basalt_fiber::preemption::Charging;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::lexer::is_word;
use crate::span::Source;
use crate::{TOKEN_STEPS, error};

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

/// The replicas that may serve a query, from the `read_preference` setting or option.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReadPreference {
    #[default]
    Leader,
    /// The nearest follower, or the leader if no follower can serve the read.
    Replica,
    /// The nearest replica, which may be the leader.
    Any,
}

impl ReadPreference {
    /// Looks up a value by its name in SQL, ignoring case.
    pub fn from_name(name: &str) -> Option<ReadPreference> {
        match name.to_ascii_lowercase().as_str() {
            "leader" => Some(ReadPreference::Leader),
            "replica" => Some(ReadPreference::Replica),
            "any" => Some(ReadPreference::Any),
            _ => None,
        }
    }
}

/// The contents of an `OPTION` clause.
#[derive(Clone, Copy, Debug, Default)]
pub struct StatementOptions {
    pub forward: Option<ForwardMode>,
    pub read_preference: Option<ReadPreference>,
}

impl StatementOptions {
    /// Returns whether an option affects the instances on which the statement runs.
    pub fn chooses_instances(self) -> bool {
        self.forward.is_some() || self.read_preference.is_some()
    }
}

impl fmt::Display for StatementOptions {
    /// Writes the clause for the statements of a block, after a space, or nothing if they need
    /// none. They are part of a transaction, in which `read_preference` has no effect.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.forward {
            Some(mode) => write!(f, " OPTION (FORWARD = {})", mode.name()),
            None => Ok(()),
        }
    }
}

/// The limits of Picodata's executor. Basalt has neither, so they are accepted and have no effect.
const LIMITS: [&str; 2] = ["SQL_MOTION_ROW_MAX", "SQL_VDBE_OPCODE_MAX"];

/// The first keywords of the statements that accept the clause. `USING` starts one in a routine.
const STATEMENTS: [&str; 11] = [
    "SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH", "VALUES", "EXPLAIN", "CALL", "DO",
    "USING",
];

/// Removes the clause from the end of `tokens`, which have no whitespace, and returns it, or `None`
/// if there is no clause.
///
/// # Errors
/// `42601` for an unknown option or value, and `0A000` if a value is a parameter.
pub fn extract(
    tokens: &mut Vec<TokenWithSpan>,
    source: &Source<'_>,
) -> SqlResult<Option<StatementOptions>> {
    let accepts_clause = tokens.first().is_some_and(|first| {
        first.token == Token::LParen || STATEMENTS.iter().any(|word| is_word(first, word))
    });
    let end =
        tokens.len() - usize::from(tokens.last().is_some_and(|of| of.token == Token::SemiColon));
    let is_open = |at: &usize| tokens[*at].token == Token::LParen;
    let Some(open) = (1..end).rev().charging(TOKEN_STEPS).find(is_open) else { return Ok(None) };
    // Each item has a name, an equals sign, a value, and a comma or the closing parenthesis.
    let items = tokens[open + 1..end].chunks(4);
    let is_item =
        |item: &[TokenWithSpan]| matches!(item, [_, equals, _, _] if equals.token == Token::Eq);
    let mut separators = items.clone().rev().skip(1).map(|item| &item[3].token);
    let is_clause = is_word(&tokens[open - 1], "OPTION")
        && tokens[end - 1].token == Token::RParen
        && items.clone().all(is_item)
        && separators.all(|separator| *separator == Token::Comma);
    if !accepts_clause || !is_clause {
        return Ok(None);
    }
    let mut options = StatementOptions::default();
    for item in items {
        let (name, value) = (&item[0], &item[2]);
        let text = source.token_text(value.span);
        let invalid = |hint: &'static str| error::unexpected(source, value).with_hint(hint);
        if matches!(value.token, Token::Placeholder(_)) {
            return Err(SqlError::unsupported("a parameter in OPTION"));
        } else if is_word(name, "FORWARD") {
            let hint = "The values of FORWARD are ON, RO_TO_RW and OFF.";
            options.forward = Some(ForwardMode::from_name(text).ok_or_else(|| invalid(hint))?);
        } else if is_word(name, "READ_PREFERENCE") {
            let hint = "The values of READ_PREFERENCE are LEADER, REPLICA and ANY.";
            options.read_preference =
                Some(ReadPreference::from_name(text).ok_or_else(|| invalid(hint))?);
        } else if !LIMITS.iter().any(|limit| is_word(name, limit)) {
            return Err(error::unexpected(source, name));
        } else if text.parse::<u64>().is_err() {
            return Err(invalid("The limit must be a nonnegative integer."));
        }
    }
    tokens.drain(open - 1..end);
    Ok(Some(options))
}
