//! The prefix that gives names to the parameters of a statement in a routine.
//!
//! ```text
//! USING VARIABLES transfer (source, amount) UPDATE account SET … - amount WHERE id = source
//! ```
//!
//! A name that is not a column then stands for the parameter at its position, optionally qualified
//! by the routine's name. The names are part of the text so that the statement can be cached,
//! forwarded and planned on another instance like any other.
//!
//! `CONFLICT ERROR` or `CONFLICT USE_VARIABLE` after the list selects how to resolve a name that
//! matches both a variable and a column. The name of a variable may contain periods, and then
//! matches a qualified name. `STORED` in place of that clause marks a statement of an SQL-standard
//! body.
//!
//! `USING CURSOR` before a query, with or without variables, asks for a plan that computes its rows
//! only as they are fetched.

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
    pub conflict: VariableConflict,
    /// Whether the statement's names were resolved when the routine was created. `conflict` then
    /// has its default value.
    pub is_stored: bool,
    /// Whether the statement has the prefix `USING CURSOR`.
    pub is_lazy: bool,
}

/// The meaning of a name that is both a variable and a column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VariableConflict {
    #[default]
    UseColumn,
    UseVariable,
    Error,
}

impl VariableConflict {
    /// Parses a value of `plpgsql.variable_conflict`.
    pub fn from_name(name: &str) -> Option<VariableConflict> {
        match name {
            "use_column" => Some(VariableConflict::UseColumn),
            "use_variable" => Some(VariableConflict::UseVariable),
            "error" => Some(VariableConflict::Error),
            _ => None,
        }
    }
}

impl Variables {
    /// Returns the text of `statement` with the prefix that declares these variables.
    pub fn declare_in(&self, statement: &str) -> String {
        let names: Vec<String> = self.names.iter().map(|name| quote_identifier(name)).collect();
        let scope = quote_identifier(&self.scope);
        let conflict = match self.conflict {
            VariableConflict::UseColumn if self.is_stored => "STORED ",
            VariableConflict::UseColumn => "",
            VariableConflict::UseVariable => "CONFLICT USE_VARIABLE ",
            VariableConflict::Error => "CONFLICT ERROR ",
        };
        format!("USING VARIABLES {scope} ({}) {conflict}{statement}", names.join(", "))
    }

    /// Returns `text` without the prefixes that [`Variables::declare_in`] and
    /// [`Variables::lazy_text`] have added, which is the statement as its author wrote it.
    pub fn statement_of(text: &str) -> &str {
        let text = text.strip_prefix("USING CURSOR ").unwrap_or(text);
        let Some(declared) = text.strip_prefix("USING VARIABLES ") else { return text };
        let mut is_quoted = false;
        let ends_names = |c: char| {
            is_quoted ^= c == '"';
            c == ')' && !is_quoted
        };
        let Some((_, rest)) = declared.split_once(ends_names) else { return text };
        let clauses = [" STORED ", " CONFLICT USE_VARIABLE ", " CONFLICT ERROR ", " "];
        clauses.into_iter().find_map(|clause| rest.strip_prefix(clause)).unwrap_or(text)
    }

    /// Returns the text of `query`, which may declare variables, with the prefix `USING CURSOR`.
    pub fn lazy_text(query: &str) -> String {
        format!("USING CURSOR {query}")
    }

    /// Returns the names of the two parameters that make `table` a relation. The first has its row
    /// type, and the second is an array of its rows as text.
    pub fn table_parameters(table: &str) -> [String; 2] {
        [format!("{table} type"), format!("{table} rows")]
    }

    /// Returns the error for the prefix on a statement that cannot have parameters.
    pub fn not_allowed() -> SqlError {
        SqlError::unsupported("USING VARIABLES with this statement")
    }
}

/// Removes the prefix from the start of `tokens`, if there is one, and returns its variables.
pub(crate) fn extract(tokens: &mut Vec<TokenWithSpan>) -> SqlResult<Option<Variables>> {
    let mut words =
        (0..tokens.len()).filter(|at| !matches!(tokens[*at].token, Token::Whitespace(_)));
    let is_lazy = ["USING", "CURSOR"]
        .into_iter()
        .all(|word| words.next().is_some_and(|at| is_word(&tokens[at], word)));
    if !is_lazy {
        return extract_names(tokens);
    }
    let start = words.next().unwrap_or(tokens.len());
    tokens.drain(..start);
    Ok(Some(Variables { is_lazy, ..extract_names(tokens)?.unwrap_or_default() }))
}

fn extract_names(tokens: &mut Vec<TokenWithSpan>) -> SqlResult<Option<Variables>> {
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
    let mut variables = Variables { scope, names: words.collect(), ..Variables::default() };
    let next_after = |at: usize| {
        (at + 1..tokens.len()).find(|at| !matches!(tokens[*at].token, Token::Whitespace(_)))
    };
    let mut start = next_after(end);
    if let Some(at) = start.filter(|at| is_word(&tokens[*at], "CONFLICT")).and_then(next_after) {
        let conflict = VariableConflict::from_name(&tokens[at].to_string().to_lowercase());
        (variables.conflict, start) =
            (conflict.ok_or_else(Variables::not_allowed)?, next_after(at));
    }
    if let Some(at) = start.filter(|at| is_word(&tokens[*at], "STORED")) {
        (variables.is_stored, start) = (true, next_after(at));
    }
    tokens.drain(..start.unwrap_or(tokens.len()));
    Ok(Some(variables))
}
