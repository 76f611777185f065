//! Picodata's transactional blocks, which unlike PostgreSQL's `DO` take parameters and return rows.
//!
//! ```text
//! DO $$ BEGIN                                           0 Let    SELECT (SELECT n FROM …)
//!     LET old = (SELECT n FROM t WHERE id = $1);        1 If     SELECT (old > 0) IS TRUE
//!     IF old > 0 THEN                                   2 Change UPDATE t …
//!         UPDATE t SET n = n - 1 WHERE id = $1;         3 Return SELECT old
//!     END IF;
//!     RETURN QUERY SELECT old;
//! END $$
//! ```

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::charge;

use super::options::StatementOptions;
use crate::TOKEN_STEPS;
use crate::split::{Lexeme, lexeme};

/// The body of a `DO` statement in Picodata's dialect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Block {
    /// The statements in the order of the text, including those inside `IF`.
    pub steps: Vec<BlockStep>,
    /// The highest `n` of any `$n` in the body.
    pub param_count: usize,
}

/// One statement of a [`Block`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockStep {
    pub kind: StepKind,
    /// The query or data change to run, with the options of the block. It has not been parsed.
    pub sql: String,
}

/// The use that a block makes of the result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// `INSERT`, `UPDATE` or `DELETE`, whose result is not used.
    Change,
    /// `LET`, whose query returns one value for the variable of this name.
    Let(String),
    /// `RETURN QUERY`, whose rows are added to the result of the block.
    Return,
    /// `IF`, whose query returns one Boolean. If it is false, the step `end` runs next.
    If { end: usize },
}

/// Parses the `body` of a `DO` whose statements are to have `options`. Unless it `must_be_block`,
/// returns `None` for a body that may be PL/pgSQL.
///
/// # Errors
/// `42601` if it must be a block and is not.
pub fn parse(
    body: &str,
    must_be_block: bool,
    options: StatementOptions,
) -> SqlResult<Option<Block>> {
    let mut parser = BlockParser { body, next: 0..0, end: 0, block: Block::default() };
    parser.advance();
    let is_valid = parser.statements(&options.to_string()).is_some();
    // No `DO` in PL/pgSQL can have these statements, so its errors would be misleading.
    let is_own = |step: &BlockStep| matches!(step.kind, StepKind::Let(_) | StepKind::Return);
    let must_be_block = must_be_block || parser.block.steps.iter().any(is_own);
    if !is_valid && must_be_block {
        let message = match parser.peek() {
            "" => "syntax error at end of input".to_owned(),
            text => format!("syntax error at or near \"{text}\""),
        };
        return Err(SqlError::new(SqlState::SyntaxError, message).with_hint(
            "This block can have only LET, IF, RETURN QUERY, INSERT, UPDATE and DELETE.",
        ));
    }
    let is_block = must_be_block || parser.block.param_count > 0;
    Ok((is_valid && is_block).then_some(parser.block))
}

struct BlockParser<'a> {
    body: &'a str,
    /// The byte range of the next lexeme that is not blank. It is empty at the end of the body.
    next: Range<usize>,
    /// The byte offset after the last consumed lexeme.
    end: usize,
    block: Block,
}

impl<'a> BlockParser<'a> {
    fn peek(&self) -> &'a str {
        self.body.get(self.next.clone()).unwrap_or("")
    }

    fn advance(&mut self) {
        if let Some(Ok(number)) = self.peek().strip_prefix('$').map(str::parse::<usize>) {
            self.block.param_count = self.block.param_count.max(number);
        }
        self.end = self.next.end;
        let mut start = self.end;
        while let Some((kind, end)) = lexeme(self.body, start) {
            charge(TOKEN_STEPS + end - start);
            if !matches!(kind, Lexeme::Blank) {
                self.next = start..end;
                return;
            }
            start = end;
        }
        self.next = start..start;
    }

    fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.peek().eq_ignore_ascii_case(word))
    }

    fn consume(&mut self, word: &str) -> bool {
        let is_next = self.is_any(&[word]);
        if is_next {
            self.advance();
        }
        is_next
    }

    fn expect(&mut self, word: &str) -> Option<()> {
        self.consume(word).then_some(())
    }

    /// Consumes the text up to and including the `terminator` that is outside parentheses and
    /// `CASE`, and returns the text before it.
    fn until(&mut self, terminator: &str) -> Option<&'a str> {
        let (start, mut depth, mut cases) = (self.next.start, 0_usize, 0_usize);
        while depth > 0 || cases > 0 || !self.is_any(&[terminator]) {
            // Within a query, `CASE` and `END` can also be the names of columns.
            let is_in_condition = depth == 0 && terminator == "THEN";
            if self.is_any(&["", ";"]) {
                return None;
            } else if self.is_any(&["("]) {
                depth += 1;
            } else if self.is_any(&[")"]) {
                depth = depth.checked_sub(1)?;
            } else if is_in_condition && self.is_any(&["CASE"]) {
                cases += 1;
            } else if is_in_condition && self.is_any(&["END"]) {
                cases = cases.checked_sub(1)?;
            }
            self.advance();
        }
        let text = self.body.get(start..self.end)?;
        self.advance();
        Some(text)
    }

    /// Parses the whole body, and appends `suffix` to each statement. Returns `None` at the first
    /// lexeme that a block cannot have.
    fn statements(&mut self, suffix: &str) -> Option<()> {
        self.expect("BEGIN")?;
        // The steps of the `IF` statements that have not ended, innermost last.
        let mut open: Vec<usize> = Vec::new();
        loop {
            if self.consume("END") {
                let Some(at) = open.pop() else { break };
                self.expect("IF")?;
                self.expect(";")?;
                self.block.steps[at].kind = StepKind::If { end: self.block.steps.len() };
                continue;
            }
            let (kind, sql) = self.statement()?;
            if matches!(kind, StepKind::If { .. }) {
                open.push(self.block.steps.len());
            }
            self.block.steps.push(BlockStep { kind, sql: sql + suffix });
        }
        self.consume(";");
        self.expect("")
    }

    fn statement(&mut self) -> Option<(StepKind, String)> {
        if self.consume("IF") {
            let condition = self.until("THEN")?;
            return Some((StepKind::If { end: 0 }, format!("SELECT ({condition}) IS TRUE")));
        }
        if self.consume("LET") {
            let name = crate::parse_names(self.peek()).ok()?.pop()?;
            self.advance();
            self.expect("=")?;
            self.expect("(")?;
            let query = self.until(")")?;
            self.expect(";")?;
            return Some((StepKind::Let(name), format!("SELECT ({query})")));
        }
        let (kind, first_words) = if self.consume("RETURN") {
            self.expect("QUERY")?;
            (StepKind::Return, &["SELECT", "VALUES", "WITH", "("][..])
        } else {
            (StepKind::Change, &["INSERT", "UPDATE", "DELETE"][..])
        };
        if !self.is_any(first_words) {
            return None;
        }
        Some((kind, self.until(";")?.to_owned()))
    }
}
