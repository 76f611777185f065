//! Clauses that sqlparser lacks, encoded as syntax that it accepts. Each encoding contains a
//! *sentinel*, a name or string that starts with `$`, by which [lowering](crate::lower)
//! recognizes it. Such a name has a quote style that the lexer never produces, so no user's name
//! can be taken for it. This module lists the sentinels of all passes, and encodes these clauses:
//!
//! | input | encoded as |
//! |---|---|
//! | `(f(x)).*` | `"$fields"((f(x)), "$fields")` |
//! | `ROWS FROM (f(), g())` | `"$rows from"(f(), g())` |
//! | `GROUP BY DISTINCT a` | `GROUP BY "$distinct", a` |
//! | `AS IDENTITY (SEQUENCE NAME s START 2)` | `AS IDENTITY (START 2) COMMENT '$sequence s'` |
//! | `REFERENCES p (a) ON DELETE SET NULL (b)` | `REFERENCES p (a, "$set b") ON DELETE SET NULL` |
//! | `INDEX ON t (a class (siglen = 8))` | `INDEX ON t (a class."$parameter siglen=8")` |
//! | `TABLESAMPLE system_rows (n)` | `TABLESAMPLE SYSTEM ("$row count"(n))` |
//! | `PRIMARY KEY (a) WITH (fillfactor = 70)` | `PRIMARY KEY (a)` |

use std::ops::Range;

use basalt_ast::Exclusion;
use sqlparser::ast::{Expr, Function, Ident, ObjectName};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::identifiers::fold;
use crate::lexer::is_word;

/// The quote style of the names that the parser generates or marks.
const SENTINEL_QUOTE: char = '`';
/// The quote style that marks a table name after `ONLY`. The lexer never produces it.
pub const ONLY_QUOTE: char = '[';

pub const ROWS_FROM: &str = "$rows from";
pub const ROW_COUNT: &str = "$row count";
pub const FIELDS: &str = "$fields";
/// The function that stands for an [SQL/JSON call](crate::sql_json).
pub const JSON: &str = "$json";
pub const DISTINCT: &str = "$distinct";
pub const SEQUENCE: &str = "$sequence ";
const CLASS_PARAMETER: &str = "$parameter ";
pub const SET_COLUMN: &str = "$set ";
/// The table name in the locking clause that precedes `FOR KEY SHARE` and `FOR NO KEY UPDATE`.
pub const KEY_LOCK: &str = "$key";
/// The function that wraps the cursor of `WHERE CURRENT OF`. It stays in the syntax tree, so it has
/// ordinary quotes.
pub const CURRENT_OF: &str = "$current of";
/// The function that wraps the row count of `WITH TIES`.
pub const WITH_TIES: &str = "$with ties";
/// The limit of a [group](crate::flat_lists::group_unions) of the operands of a long `UNION`.
pub const UNION_GROUP: &str = "$union group";
/// The only column that the `DO UPDATE` for `DO REPLACE` assigns.
pub const REPLACE: &str = "$replace";
/// The name that precedes a `DROP INDEX` in place of its keyword `CONCURRENTLY`.
pub const CONCURRENTLY: &str = "$concurrently";
/// The defaults that an `ALTER COLUMN` sets in place of the actions with these words.
pub const DROP_IDENTITY: &str = "$drop identity";
pub const DROP_IDENTITY_IF_EXISTS: &str = "$drop identity if exists";
/// The words of each frame exclusion. After `$`, they name the parameter that stands for the clause
/// as the last sort key of its window.
pub const EXCLUSIONS: &[(&str, Exclusion)] = &[
    ("exclude no others", Exclusion::Nothing),
    ("exclude current row", Exclusion::CurrentRow),
    ("exclude group", Exclusion::Group),
    ("exclude ties", Exclusion::Ties),
];

/// Returns the token of the sentinel `name`.
pub(crate) fn sentinel(name: &str) -> Token {
    Token::make_word(name, Some(SENTINEL_QUOTE))
}

/// Returns the name of `ident` if it is a sentinel.
pub fn sentinel_name(ident: &Ident) -> Option<&str> {
    (ident.quote_style == Some(SENTINEL_QUOTE)).then_some(&ident.value)
}

/// Returns the sentinel that `name` starts with, if any.
pub fn name_sentinel(name: &ObjectName) -> Option<&str> {
    sentinel_name(name.0.first()?.as_ident()?)
}

/// Returns the name of the function in `call` if it is a sentinel.
pub fn call_sentinel(call: &Function) -> Option<&str> {
    name_sentinel(&call.name)
}

/// Returns whether `expr` is the sentinel `name`.
pub fn is_sentinel(expr: &Expr, name: &str) -> bool {
    matches!(expr, Expr::Identifier(ident) if sentinel_name(ident) == Some(name))
}

/// Returns whether `ONLY` precedes the table `name`.
pub fn is_only(name: &ObjectName) -> bool {
    let last = name.0.last().and_then(|part| part.as_ident());
    last.is_some_and(|ident| ident.quote_style == Some(ONLY_QUOTE))
}

/// Removes the parameter from the name of an operator `class`, and returns its name and value.
pub fn take_class_parameter(class: &mut ObjectName) -> Option<(String, String)> {
    let parameter = sentinel_name(class.0.last()?.as_ident()?)?.strip_prefix(CLASS_PARAMETER)?;
    let (name, value) = parameter.rsplit_once('=')?;
    let parameter = (name.to_owned(), value.to_owned());
    class.0.pop();
    Some(parameter)
}

/// The visible tokens of a statement, and the edits to apply to them.
struct Encoder<'t> {
    tokens: Vec<&'t TokenWithSpan>,
    /// For each parenthesis, the index of its partner.
    partners: Vec<Option<usize>>,
    /// The ranges of tokens to replace. They do not overlap.
    edits: Vec<(Range<usize>, Vec<Token>)>,
}

/// Encodes all clauses in the tokens of a statement.
pub(crate) fn encode(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let may_begin = |token: &TokenWithSpan| {
        token.token == Token::Mul
            || ["ROWS", "DISTINCT", "TABLE", "INDEX", "TABLESAMPLE"]
                .iter()
                .any(|word| is_word(token, word))
    };
    if !tokens.iter().any(may_begin) {
        return tokens;
    }
    let is_visible = |token: &&TokenWithSpan| !matches!(token.token, Token::Whitespace(_));
    let mut encoder = Encoder::new(tokens.iter().filter(is_visible).collect());
    let defines_table = encoder.defines_table();
    if encoder.has_words(0, &["CREATE"]) && (1..3).any(|at| encoder.has_words(at, &["INDEX"])) {
        encoder.class_parameters();
    }
    for at in 1..encoder.tokens.len() {
        encoder.query_clause(at);
        if defines_table {
            encoder.table_clause(at);
        }
    }
    if encoder.edits.is_empty() { tokens } else { encoder.finish() }
}

impl<'t> Encoder<'t> {
    fn new(tokens: Vec<&'t TokenWithSpan>) -> Encoder<'t> {
        let (mut partners, mut open) = (vec![None; tokens.len()], Vec::new());
        for (at, token) in tokens.iter().enumerate() {
            if token.token == Token::LParen {
                open.push(at);
            } else if token.token == Token::RParen
                && let Some(first) = open.pop()
            {
                (partners[first], partners[at]) = (Some(at), Some(first));
            }
        }
        Encoder { tokens, partners, edits: Vec::new() }
    }

    fn finish(mut self) -> Vec<TokenWithSpan> {
        self.edits.sort_by_key(|(range, _)| (range.start, range.end));
        let (mut result, mut from) = (Vec::with_capacity(self.tokens.len()), 0);
        for (range, tokens) in self.edits {
            let Some(kept) = self.tokens.get(from..range.start) else { continue };
            result.extend(kept.iter().copied().cloned());
            let span = self.tokens[range.start.min(self.tokens.len() - 1)].span;
            result.extend(tokens.into_iter().map(|token| TokenWithSpan { token, span }));
            from = range.end;
        }
        result.extend(self.tokens[from..].iter().copied().cloned());
        result
    }

    fn is(&self, at: usize, token: &Token) -> bool {
        self.tokens.get(at).is_some_and(|found| found.token == *token)
    }

    fn has_words(&self, at: usize, words: &[&str]) -> bool {
        (at..).zip(words).all(|(at, word)| self.tokens.get(at).is_some_and(|t| is_word(t, word)))
    }

    fn is_any(&self, at: usize, words: &[&str]) -> bool {
        words.iter().any(|word| self.has_words(at, &[word]))
    }

    /// Returns the case-folded identifier at `at`.
    fn identifier(&self, at: usize) -> Option<String> {
        let TokenWithSpan { token: Token::Word(word), span } = self.tokens.get(at)? else {
            return None;
        };
        Some(fold(&word.to_ident(*span)))
    }

    /// Returns the index after the possibly qualified name that starts at `at`.
    fn after_name(&self, mut at: usize) -> usize {
        while self.is(at + 1, &Token::Period) {
            at += 2;
        }
        at + 1
    }

    /// Returns the index of the closing parenthesis, if there is an opening one at `at`.
    fn closing(&self, at: usize) -> Option<usize> {
        self.partners.get(at).copied().flatten().filter(|close| *close > at)
    }

    fn defines_table(&self) -> bool {
        self.is_any(0, &["CREATE", "ALTER"]) && (1..4).any(|at| self.has_words(at, &["TABLE"]))
    }

    fn query_clause(&mut self, at: usize) {
        match &self.tokens[at].token {
            Token::RParen if self.is(at + 1, &Token::Period) && self.is(at + 2, &Token::Mul) => {
                self.fields(at);
            }
            Token::Word(_) if self.has_words(at, &["ROWS", "FROM"]) => self.rows_from(at),
            Token::Word(_) if self.has_words(at, &["TABLESAMPLE"]) => self.sample_method(at + 1),
            Token::Word(_) if self.has_words(at, &["GROUP", "BY", "DISTINCT"]) => {
                self.edits.push((at + 2..at + 3, vec![sentinel(DISTINCT), Token::Comma]));
            }
            _ => {}
        }
    }

    /// Encodes the method of `TABLESAMPLE` whose name starts at `at`, if it is `system_rows`.
    fn sample_method(&mut self, at: usize) {
        let open = self.after_name(at);
        if self.identifier(open - 1).is_some_and(|name| name == "system_rows")
            && let Some(close) = self.closing(open)
        {
            let start = vec![Token::make_keyword("SYSTEM"), Token::LParen, sentinel(ROW_COUNT)];
            self.edits.extend([(at..open, start), (close..close + 1, vec![Token::RParen; 2])]);
        }
    }

    /// Encodes the `(name = value)` after each operator class of `CREATE INDEX`. No class has more
    /// than one parameter.
    fn class_parameters(&mut self) {
        let Some(open) = (0..self.tokens.len()).find(|at| self.is(*at, &Token::LParen)) else {
            return;
        };
        let (mut at, end) = (open + 1, self.closing(open).unwrap_or(open));
        while at < end {
            let close = self.closing(at).unwrap_or(at);
            // The class follows a key, whereas the name of a function starts one.
            let follows_key = at > open + 2 && !self.is(at - 2, &Token::Comma);
            let is_class = self.identifier(at - 1).is_some_and(|name| name.ends_with("_ops"));
            if close == at + 4
                && follows_key
                && is_class
                && self.is(at + 2, &Token::Eq)
                && let Some(name) = self.identifier(at + 1)
                && let Token::Number(value, _) | Token::SingleQuotedString(value) =
                    &self.tokens[at + 3].token
            {
                let parameter = sentinel(&format!("{CLASS_PARAMETER}{name}={value}"));
                self.edits.push((at..close + 1, vec![Token::Period, parameter]));
            }
            at = close + 1;
        }
    }

    fn table_clause(&mut self, at: usize) {
        if self.has_words(at, &["AS", "IDENTITY"]) {
            self.identity(at);
        } else if self.has_words(at, &["REFERENCES"]) {
            self.references(at);
        } else if self.has_words(at, &["WITH"]) {
            self.key_parameters(at);
        }
    }

    /// Encodes the `(row).*` whose closing parenthesis is at `close`. A single name or parameter
    /// needs no sentinel.
    fn fields(&mut self, close: usize) {
        let Some(open) = self.partners[close].filter(|open| *open > 0 && close > open + 2) else {
            return;
        };
        if self.is(open - 1, &Token::Comma)
            || self.is(open - 1, &Token::RParen)
            || self.is_any(open - 1, &["SELECT", "DISTINCT", "ALL", "RETURNING"])
        {
            self.edits.push((open..open, vec![sentinel(FIELDS), Token::LParen]));
            self.edits.push((close + 1..close + 2, vec![Token::Comma]));
            self.edits.push((close + 2..close + 3, vec![sentinel(FIELDS), Token::RParen]));
        }
    }

    fn rows_from(&mut self, at: usize) {
        // In `SELECT a, rows FROM (SELECT …)`, the word is a column name.
        let has_call = self.is(at + 2, &Token::LParen)
            && self.identifier(at + 3).is_some()
            && !self.is_any(at + 3, &["SELECT", "VALUES"])
            && self.is(self.after_name(at + 3), &Token::LParen);
        if has_call {
            self.edits.push((at..at + 2, vec![sentinel(ROWS_FROM)]));
        }
    }

    fn identity(&mut self, at: usize) {
        // The grammar of sequences parses `ALTER COLUMN … ADD GENERATED`.
        let adds =
            |back| at.checked_sub(back).is_some_and(|at| self.has_words(at, &["ADD", "GENERATED"]));
        let Some(close) = self.closing(at + 2).filter(|_| !adds(3) && !adds(4)) else { return };
        let Some(start) = (at + 3..close).find(|at| self.has_words(*at, &["SEQUENCE", "NAME"]))
        else {
            return;
        };
        let end = self.after_name(start + 2);
        let Some(sequence) = self.identifier(end - 1).filter(|_| end <= close) else { return };
        let is_only_option = start == at + 3 && end == close;
        self.edits.push((if is_only_option { at + 2..close + 1 } else { start..end }, Vec::new()));
        self.edits.push((close + 1..close + 1, comment(format!("{SEQUENCE}{sequence}"))));
    }

    fn references(&mut self, at: usize) {
        /// The most tokens that `MATCH` and `ON UPDATE` can put before `ON DELETE`.
        const PRECEDING_MAX: usize = 6;
        let list = self.after_name(at + 1);
        let list_end = self.closing(list);
        let first = list_end.map_or(list, |close| close + 1);
        let mut clause = (first..=first + PRECEDING_MAX).take_while(|at| {
            self.identifier(*at).is_some() && !self.has_words(*at, &["REFERENCES"])
        });
        let Some(on) = clause.find(|at| self.has_words(*at, &["ON", "DELETE", "SET"])) else {
            return;
        };
        let Some(close) = self.closing(on + 4).filter(|close| *close > on + 5) else { return };
        let column = |at: usize| match self.identifier(at) {
            Some(column) => sentinel(&format!("{SET_COLUMN}{column}")),
            None => self.tokens[at].token.clone(),
        };
        let columns = (on + 5..close).map(column);
        let edit = match list_end {
            Some(end) => (end..end, [Token::Comma].into_iter().chain(columns).collect()),
            None => (
                list..list,
                [Token::LParen].into_iter().chain(columns).chain([Token::RParen]).collect(),
            ),
        };
        self.edits.extend([edit, (on + 4..close + 1, Vec::new())]);
    }

    /// Removes the storage parameters of a key's index, which have no effect.
    fn key_parameters(&mut self, at: usize) {
        let is_key = |at: usize| self.is_any(at, &["KEY", "UNIQUE", "DISTINCT", "INCLUDE"]);
        let columns = self.partners[at - 1].filter(|open| (1..at - 1).contains(open));
        let follows_key = is_key(columns.unwrap_or(at) - 1);
        if follows_key
            && self.is_any(at + 2, &["FILLFACTOR", "DEDUPLICATE_ITEMS"])
            && let Some(close) = self.closing(at + 1)
        {
            self.edits.push((at..close + 1, Vec::new()));
        }
    }
}

fn comment(text: String) -> Vec<Token> {
    vec![Token::make_keyword("COMMENT"), Token::SingleQuotedString(text)]
}
