//! The syntax of declarative partitioning, which sqlparser supports only in part.
//!
//! The clauses of `CREATE TABLE` are taken out of its tokens, so that sqlparser sees an ordinary
//! table. The columns of a partition have no types, so each gets a placeholder:
//!
//! ```text
//!   CREATE TABLE p PARTITION OF t (a NOT NULL) FOR VALUES IN (1) PARTITION BY HASH (b) USING vinyl
//!   CREATE TABLE p                (a int NOT NULL)                                     USING vinyl
//! ```
//!
//! Expressions are kept as text, because the tokens have not been rewritten for sqlparser yet.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::partition::PartitionStrategy;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::identifiers::QualifiedName;
use crate::lexer::is_word;
use crate::span::Source;
use crate::token_cursor::Cursor;

/// The words that begin a table constraint.
const CONSTRAINTS: [&str; 6] = ["CONSTRAINT", "CHECK", "UNIQUE", "PRIMARY", "FOREIGN", "EXCLUDE"];

/// The partitioning clauses of a `CREATE TABLE`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionClauses {
    /// `PARTITION OF`, with the parent and the bound.
    pub of: Option<(QualifiedName, BoundClause)>,
    /// `PARTITION BY`, with the text of each key element.
    pub by: Option<(PartitionStrategy, Vec<String>)>,
}

/// A partition bound, with the text of each expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BoundClause {
    Default,
    List(Vec<String>),
    Range { from: Vec<String>, to: Vec<String> },
    Hash { modulus: u32, remainder: u32 },
}

/// An `ALTER TABLE` or `ALTER INDEX` that attaches `partition` to `parent`, or detaches it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachStmt {
    pub parent: QualifiedName,
    pub if_exists: bool,
    pub partition: QualifiedName,
    pub action: AttachAction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttachAction {
    Attach(BoundClause),
    Detach { is_concurrent: bool },
    AttachIndex,
}

/// Returns whether `tokens` begin with the word `first` and have the word `PARTITION`.
pub fn may_apply(tokens: &[TokenWithSpan], first: &str) -> bool {
    let mut visible = tokens.iter().filter(|token| !matches!(token.token, Token::Whitespace(_)));
    visible.next().is_some_and(|token| is_word(token, first))
        && visible.any(|token| is_word(token, "PARTITION"))
}

/// Parses `ATTACH PARTITION` or `DETACH PARTITION`, or returns `None` for any other statement.
pub fn parse_attach(cursor: &mut Cursor<'_>, source: &Source<'_>) -> SqlResult<Option<AttachStmt>> {
    let is_index = cursor.consume_keywords(&["ALTER", "INDEX"]);
    if !is_index && !cursor.consume_keywords(&["ALTER", "TABLE"]) {
        return Ok(None);
    }
    let if_exists = cursor.consume_keywords(&["IF", "EXISTS"]);
    cursor.consume_keyword("ONLY");
    let Ok(parent) = cursor.qualified_name() else { return Ok(None) };
    let is_detach = !is_index && cursor.consume_keywords(&["DETACH", "PARTITION"]);
    if !is_detach && !cursor.consume_keywords(&["ATTACH", "PARTITION"]) {
        return Ok(None);
    }
    let partition = cursor.qualified_name()?;
    let action = if is_detach {
        // Detaching never waits for readers, and leaves nothing to finalize.
        AttachAction::Detach { is_concurrent: cursor.consume_keyword("CONCURRENTLY") }
    } else if is_index {
        AttachAction::AttachIndex
    } else {
        AttachAction::Attach(bound(cursor, source)?)
    };
    Ok(Some(AttachStmt { parent, if_exists, partition, action }))
}

/// Returns the tokens at `cursor` without the partitioning clauses of a `CREATE TABLE`, and those
/// clauses. Returns `None` if there are none.
pub fn extract(
    cursor: &mut Cursor<'_>,
    source: &Source<'_>,
) -> SqlResult<Option<(Vec<TokenWithSpan>, PartitionClauses)>> {
    if !(1..=3).any(|at| cursor.peek_keywords_at(at, &["TABLE"])) {
        return Ok(None);
    }
    let (mut kept, mut clauses) = (Vec::new(), PartitionClauses::default());
    while !cursor.at_end() && !cursor.peek_keywords(&["AS"]) {
        if clauses.of.is_none() && cursor.consume_keywords(&["PARTITION", "OF"]) {
            let parent = cursor.qualified_name()?;
            kept.extend(typed_elements(cursor)?);
            clauses.of = Some((parent, bound(cursor, source)?));
        } else if clauses.by.is_none() && cursor.consume_keywords(&["PARTITION", "BY"]) {
            clauses.by = Some((strategy(cursor)?, texts(cursor, source)?));
        } else {
            take_group(cursor, &mut kept)?;
        }
    }
    match (clauses == PartitionClauses::default(), cursor.at_end()) {
        (true, _) => Ok(None),
        (false, true) => Ok(Some((kept, clauses))),
        (false, false) => Err(cursor.unexpected()),
    }
}

/// Moves the next token to `into`, or a whole group if it is an opening bracket.
fn take_group(cursor: &mut Cursor<'_>, into: &mut Vec<TokenWithSpan>) -> SqlResult<()> {
    let mut depth = 0usize;
    loop {
        let next = cursor.peek().clone();
        depth = match next.token {
            Token::EOF => return Err(cursor.unexpected()),
            Token::LParen | Token::LBracket => depth + 1,
            Token::RParen | Token::RBracket => depth.saturating_sub(1),
            _ => depth,
        };
        cursor.expect_token(&next.token)?;
        into.push(next);
        if depth == 0 {
            return Ok(());
        }
    }
}

/// Moves the rest of an element of a parenthesized list to `into`.
fn take_element(cursor: &mut Cursor<'_>, into: &mut Vec<TokenWithSpan>) -> SqlResult<()> {
    while !matches!(cursor.peek().token, Token::Comma | Token::RParen) {
        take_group(cursor, into)?;
    }
    Ok(())
}

/// Parses a parenthesized list, and returns the text of each element.
fn texts(cursor: &mut Cursor<'_>, source: &Source<'_>) -> SqlResult<Vec<String>> {
    cursor.expect_token(&Token::LParen)?;
    let texts = cursor.list(|cursor| {
        let (start, mut tokens) = (cursor.offset(), Vec::new());
        take_element(cursor, &mut tokens)?;
        let text = source.part(cursor.range_from(start)).to_owned();
        if tokens.is_empty() { Err(cursor.unexpected()) } else { Ok(text) }
    })?;
    cursor.expect_token(&Token::RParen).map(|()| texts)
}

/// Returns the optional element list of a partition as that of an ordinary table.
fn typed_elements(cursor: &mut Cursor<'_>) -> SqlResult<Vec<TokenWithSpan>> {
    let span = cursor.peek().span;
    let token = |token| TokenWithSpan { token, span };
    let mut tokens = vec![token(Token::LParen)];
    if cursor.consume_token(&Token::LParen) {
        let elements = cursor.list(|cursor| {
            let mut element = Vec::new();
            if !CONSTRAINTS.iter().any(|word| cursor.peek_keywords(&[word])) {
                take_group(cursor, &mut element)?;
                element.push(token(Token::make_keyword("INT")));
                cursor.consume_keywords(&["WITH", "OPTIONS"]);
            }
            take_element(cursor, &mut element).map(|()| element)
        })?;
        cursor.expect_token(&Token::RParen)?;
        tokens.extend(elements.join(&token(Token::Comma)));
    }
    tokens.push(token(Token::RParen));
    Ok(tokens)
}

fn strategy(cursor: &mut Cursor<'_>) -> SqlResult<PartitionStrategy> {
    let name = cursor.name()?;
    let all = [PartitionStrategy::Range, PartitionStrategy::List, PartitionStrategy::Hash];
    all.into_iter().find(|known| known.keyword().eq_ignore_ascii_case(&name)).ok_or_else(|| {
        let message = format!("unrecognized partitioning strategy \"{name}\"");
        SqlError::new(SqlState::InvalidParameterValue, message)
    })
}

fn bound(cursor: &mut Cursor<'_>, source: &Source<'_>) -> SqlResult<BoundClause> {
    if cursor.consume_keyword("DEFAULT") {
        return Ok(BoundClause::Default);
    }
    cursor.expect_keyword("FOR")?;
    cursor.expect_keyword("VALUES")?;
    if cursor.consume_keyword("IN") {
        return texts(cursor, source).map(BoundClause::List);
    }
    if cursor.consume_keyword("WITH") {
        return hash_bound(cursor);
    }
    cursor.expect_keyword("FROM")?;
    let from = texts(cursor, source)?;
    cursor.expect_keyword("TO")?;
    Ok(BoundClause::Range { from, to: texts(cursor, source)? })
}

/// Parses `(MODULUS m, REMAINDER r)`, in either order.
fn hash_bound(cursor: &mut Cursor<'_>) -> SqlResult<BoundClause> {
    cursor.expect_token(&Token::LParen)?;
    let options = cursor.list(|cursor| {
        let name = cursor.name()?;
        let number = cursor.optional_number().and_then(|number| number.parse::<i32>().ok());
        let number = number.and_then(|number| u32::try_from(number).ok());
        Ok((name, number.ok_or_else(|| cursor.unexpected())?))
    })?;
    cursor.expect_token(&Token::RParen)?;
    let syntax_error = |message: String| SqlError::new(SqlState::SyntaxError, message);
    if let Some((name, _)) =
        options.iter().find(|(name, _)| name != "modulus" && name != "remainder")
    {
        return Err(syntax_error(format!(
            "unrecognized hash partition bound specification \"{name}\""
        )));
    }
    let value = |wanted: &str| {
        let mut given = options.iter().filter(|(name, _)| name == wanted);
        match (given.next(), given.next()) {
            (Some((_, value)), None) => Ok(*value),
            (None, _) => {
                Err(syntax_error(format!("{wanted} for hash partition must be specified")))
            }
            _ => {
                let message = format!("{wanted} for hash partition provided more than once");
                Err(SqlError::new(SqlState::DuplicateObject, message))
            }
        }
    };
    Ok(BoundClause::Hash { modulus: value("modulus")?, remainder: value("remainder")? })
}
