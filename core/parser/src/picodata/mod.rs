//! The syntax of Picodata that PostgreSQL rejects.
//!
//! A statement is first parsed as PostgreSQL's. Only if that fails are its tokens
//! [translated](translate) and parsed again, so no valid statement changes its meaning or takes
//! longer to parse.
//!
//! | Picodata | translation |
//! |---|---|
//! | `OPTION (…)` after a query, a data change, `CALL` or `DO` | [`options`] |
//! | `ON CONFLICT DO REPLACE` | `DO UPDATE` without assignments, which the binder supplies |
//! | `ON CONFLICT DO FAIL`, `INDEXED BY name` | nothing |
//! | `ASC` and `DESC` in a primary key, the tuning parameters of tables and indexes | nothing |
//! | `CREATE PROCEDURE` without `LANGUAGE` | `LANGUAGE sql` |
//! | `BEGIN ATOMIC statement END` | a semicolon after the statement |
//! | `CREATE PROCEDURE IF NOT EXISTS` | a flag of the statement |
//! | `DO` with `LET`, `RETURN QUERY` or parameters | a [`block`] |
//!
//! Whether a name such as `total` or `bucket_id` is Picodata's depends on the catalog, so the
//! planner's `bind::picodata` decides that. The SQL of plugins has [further rules](plugin_sql).

mod block;
mod options;
mod plugin_sql;

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::Charging;
use basalt_types::schema::Engine;
use sqlparser::tokenizer::{Token, TokenWithSpan};

pub use self::block::{Block, BlockStep, StepKind};
pub use self::options::{ForwardMode, ReadPreference, StatementOptions};
pub use self::plugin_sql::translate_plugin_sql;
use crate::TOKEN_STEPS;
use crate::ast::{Definition, FunctionStmt, Stmt};
use crate::lexer::is_word;
use crate::sentinels::{REPLACE, sentinel};
use crate::span::Source;
use crate::table_ast::TableStmt;

/// The parameters that tune Picodata's storage engines. They do not affect any result.
const TUNING_PARAMETERS: [&str; 7] = [
    "bloom_fpr",
    "compression_level",
    "hint",
    "page_size",
    "range_size",
    "run_count_per_level",
    "run_size_ratio",
];

/// The Picodata clauses of a statement that its translated tokens no longer show.
#[derive(Default)]
pub struct Clauses {
    pub options: StatementOptions,
    /// Whether a `DO` has a clause that only a [`Block`] can have.
    is_block: bool,
    if_not_exists: bool,
}

/// Returns whether `error`, from parsing a statement as PostgreSQL's, can be due to this dialect.
pub fn may_explain(error: &SqlError) -> bool {
    matches!(
        error.state,
        SqlState::SyntaxError | SqlState::FeatureNotSupported | SqlState::InvalidFunctionDefinition
    )
}

/// Replaces Picodata's clauses in the `tokens` of a statement. Returns `None` if there are none.
///
/// # Errors
/// `42601` for an invalid `OPTION` clause.
pub fn translate(
    mut tokens: Vec<TokenWithSpan>,
    source: &Source<'_>,
) -> SqlResult<Option<(Vec<TokenWithSpan>, Clauses)>> {
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let options = options::extract(&mut tokens, source)?;
    let mut translator = Translator { tokens, edits: Vec::new(), clauses: Clauses::default() };
    translator.statement();
    let Translator { tokens, edits, mut clauses } = translator;
    if edits.is_empty() && options.is_none() {
        return Ok(None);
    }
    clauses.options = options.unwrap_or_default();
    clauses.is_block |= options.is_some();
    let (mut translated, mut from) = (Vec::with_capacity(tokens.len()), 0);
    for (range, new) in edits {
        // Clauses overlap only in a statement that is invalid in any case.
        let Some(kept) = tokens.get(from..range.start) else { continue };
        translated.extend(kept.iter().charging(TOKEN_STEPS).cloned());
        let span = tokens[range.start].span;
        translated.extend(new.into_iter().map(|token| TokenWithSpan { token, span }));
        from = range.end;
    }
    translated.extend(tokens[from..].iter().charging(TOKEN_STEPS).cloned());
    Ok(Some((translated, clauses)))
}

/// Applies `clauses` to the parsed `stmt`, and interprets the parts of it that PostgreSQL parses
/// but rejects later.
///
/// # Errors
/// `42601` if a `DO` must be a [`Block`] and is not, and `0A000` for an option that the statement
/// cannot obey.
pub fn finish(stmt: &mut Stmt, clauses: &mut Clauses) -> SqlResult<()> {
    let chooses_instances = clauses.options.chooses_instances();
    match stmt {
        Stmt::Do(body) => {
            if let Some(block) = block::parse(body, clauses.is_block, clauses.options)? {
                *stmt = Stmt::Block(block);
            }
        }
        Stmt::Sql(statement) | Stmt::InRoutine(statement, _)
            if chooses_instances && matches!(**statement, basalt_ast::Statement::Call(_)) =>
        {
            return Err(SqlError::unsupported("FORWARD or READ_PREFERENCE as an option of CALL")
                .with_hint("Use the setting of the same name."));
        }
        Stmt::Ddl(ddl) => {
            let parameters = match &mut ddl.base {
                TableStmt::CreateIndex(create) => &mut create.parameters,
                TableStmt::CreateTable(create) if ddl.engine == Some(Engine::Vinyl) => {
                    &mut create.parameters
                }
                _ => return Ok(()),
            };
            parameters.retain(|(name, _)| !TUNING_PARAMETERS.contains(&name.as_str()));
        }
        Stmt::Definition(definition, _) => match &mut **definition {
            Definition::Function(FunctionStmt::Create(create)) => {
                create.if_not_exists = clauses.if_not_exists;
            }
            _ if chooses_instances => {
                return Err(SqlError::unsupported("this option in SELECT INTO"));
            }
            _ => {}
        },
        _ => {}
    }
    Ok(())
}

/// The visible tokens of a statement, and the edits that translate them.
struct Translator {
    tokens: Vec<TokenWithSpan>,
    /// The ranges of tokens to replace, in ascending order. Each starts at an existing token.
    edits: Vec<(Range<usize>, Vec<Token>)>,
    clauses: Clauses,
}

impl Translator {
    fn has_words(&self, at: usize, words: &[&str]) -> bool {
        (at..).zip(words).all(|(at, word)| self.tokens.get(at).is_some_and(|t| is_word(t, word)))
    }

    fn is_any(&self, at: usize, words: &[&str]) -> bool {
        words.iter().any(|word| self.has_words(at, &[word]))
    }

    fn is(&self, at: usize, token: &Token) -> bool {
        self.tokens.get(at).is_some_and(|found| found.token == *token)
    }

    fn is_name(&self, at: usize) -> bool {
        self.tokens.get(at).is_some_and(|found| matches!(found.token, Token::Word(_)))
    }

    /// Returns the index after a list that starts at `open` and contains no parentheses, or `None`
    /// if there is no such list.
    fn after_list(&self, open: usize) -> Option<usize> {
        if !self.is(open, &Token::LParen) {
            return None;
        }
        let is_paren = |at: &usize| self.is(*at, &Token::LParen) || self.is(*at, &Token::RParen);
        let close = (open + 1..self.tokens.len()).charging(TOKEN_STEPS).find(is_paren)?;
        self.is(close, &Token::RParen).then_some(close + 1)
    }

    fn remove(&mut self, range: Range<usize>) {
        self.edits.push((range, Vec::new()));
    }

    fn statement(&mut self) {
        let creates_procedure = self.has_words(0, &["CREATE", "PROCEDURE"]);
        if self.has_words(0, &["DO", "LANGUAGE", "SQL"]) {
            self.clauses.is_block = true;
            self.remove(1..3);
        } else if creates_procedure {
            self.procedure();
        }
        let creates_table =
            self.has_words(0, &["CREATE"]) && (1..3).any(|at| self.has_words(at, &["TABLE"]));
        for at in 0..self.tokens.len() {
            if self.has_words(at, &["ON", "CONFLICT"]) {
                self.conflict_action(at);
            } else if self.has_words(at, &["INDEXED", "BY"]) && self.is_name(at + 2) {
                self.remove(at..at + 3);
            } else if creates_table && self.has_words(at, &["PRIMARY", "KEY"]) {
                self.key_order(at + 2);
            }
        }
        if creates_procedure {
            self.atomic_body();
        }
    }

    fn procedure(&mut self) {
        if self.has_words(2, &["IF", "NOT", "EXISTS"]) {
            self.clauses.if_not_exists = true;
            self.remove(2..5);
        }
        let all = || 0..self.tokens.len();
        let is_body = |at: &usize| {
            self.has_words(*at, &["AS"])
                && matches!(
                    self.tokens.get(at + 1).map(|body| &body.token),
                    Some(Token::DollarQuotedString(_))
                )
        };
        let Some(at) = all().find(is_body) else { return };
        // The procedure or a parameter can be called `language`, so skip the parameter list.
        let clauses = (0..at).rfind(|at| self.is(*at, &Token::RParen)).unwrap_or(0);
        if !(clauses..self.tokens.len()).any(|at| self.has_words(at, &["LANGUAGE"])) {
            let language = vec![Token::make_keyword("LANGUAGE"), Token::make_keyword("SQL")];
            self.edits.push((at..at, language));
        }
    }

    /// Ends the last statement of a `BEGIN ATOMIC` body with a semicolon, if it has none.
    fn atomic_body(&mut self) {
        let all = || 0..self.tokens.len();
        let Some(begin) = all().find(|at| self.has_words(*at, &["BEGIN", "ATOMIC"])) else {
            return;
        };
        let end = all().rfind(|at| self.has_words(*at, &["END"])).filter(|end| *end > begin + 2);
        if let Some(end) = end.filter(|end| !self.is(end - 1, &Token::SemiColon)) {
            self.edits.push((end..end, vec![Token::SemiColon]));
        }
    }

    /// Translates the action of the `ON CONFLICT` that starts at `on`.
    fn conflict_action(&mut self, on: usize) {
        let action = self.after_list(on + 2).unwrap_or(on + 2);
        if self.has_words(action, &["DO", "FAIL"]) {
            self.remove(on..action + 2);
        } else if self.has_words(action, &["DO", "REPLACE"]) {
            let [update, set, null] = ["UPDATE", "SET", "NULL"].map(Token::make_keyword);
            let assignment = vec![update, set, sentinel(REPLACE), Token::Eq, null];
            self.edits.push((action + 1..action + 2, assignment));
        }
    }

    /// Removes the directions from a primary key whose keywords end before `at`. They determine
    /// only the order of rows that a query does not sort.
    fn key_order(&mut self, at: usize) {
        for at in at..self.after_list(at).unwrap_or(at + 1) {
            if self.is_any(at, &["ASC", "DESC"]) {
                self.remove(at..at + 1);
            }
        }
    }
}
