//! The statements that define triggers.

use std::ops::Range;

use basalt_base::SqlResult;
use basalt_types::trigger::{TriggerCondition, TriggerDef};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::identifiers::{QualifiedName, fold};
use crate::lexer;
use crate::span::Source;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TriggerStmt {
    Create(Box<CreateTriggerStmt>),
    Drop { name: String, table: QualifiedName, if_exists: bool },
    Rename { name: String, table: QualifiedName, to: String },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateTriggerStmt {
    pub or_replace: bool,
    pub table: QualifiedName,
    pub function: QualifiedName,
    /// The byte range of the `WHEN` condition in the statement's text.
    pub condition: Option<Range<usize>>,
    /// The definition, without its OIDs and its condition.
    pub def: TriggerDef,
}

/// Splits the `WHEN` condition `text` at the column names that follow `OLD.` and `NEW.`.
///
/// # Errors
/// `42601` for an invalid token.
pub fn split_trigger_condition(text: &str) -> SqlResult<TriggerCondition> {
    let source = Source::new(text);
    let mut tokens = lexer::tokens(&source)?;
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let name = |token: &TokenWithSpan| match &token.token {
        Token::Word(word) => Some(fold(&word.to_ident(token.span))),
        _ => None,
    };
    let (mut parts, mut columns, mut from) = (Vec::new(), Vec::new(), 0);
    for window in tokens.windows(3) {
        if let (Some("old" | "new"), Token::Period, Some(column)) =
            (name(&window[0]).as_deref(), &window[1].token, name(&window[2]))
        {
            parts.push(text[from..source.byte(window[2].span.start)].to_owned());
            columns.push(column);
            from = source.byte(window[2].span.end);
        }
    }
    parts.push(text[from..].to_owned());
    Ok(TriggerCondition { parts, columns })
}
