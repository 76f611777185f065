//! Scopes of variables and labels, and the resolution of the names in embedded SQL.
//!
//! Any name in a statement that matches a variable is a possible reference. The SQL binder decides
//! whether it is one, because only it knows where columns are allowed.

use std::collections::BTreeMap;
use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::plpgsql_lexer;

use super::{Parser, Scope, ScopeKind};
use crate::ast::{LabelId, Reference, Selector, Slot, Sql, Target, TypeSpec};

/// The first words of the statements that can have parameters.
const PARAMETERIZED: [&str; 10] =
    ["select", "insert", "update", "delete", "merge", "with", "values", "call", "explain", "("];

impl Parser<'_> {
    pub(super) fn push_scope(&mut self, kind: ScopeKind, label: Option<String>) -> LabelId {
        self.label_count += 1;
        self.scopes.push(Scope { id: self.label_count, kind, label, names: BTreeMap::new() });
        self.label_count
    }

    pub(super) fn add_name(&mut self, name: &str, slot: Slot) {
        let scope = self.scopes.last_mut().expect("the routine's scope is always open");
        scope.names.insert(name.to_owned(), slot);
    }

    /// Returns the parts of the qualified name that starts at position `at`.
    pub(super) fn name_chain(&self, at: usize) -> Vec<&str> {
        let mut parts: Vec<&str> = self.token(at).name().into_iter().collect();
        while let Some(dot) = (2 * parts.len()).checked_sub(1).map(|offset| at + offset)
            && self.is_at(dot, ".")
            && let Some(part) = self.token(dot + 1).name()
        {
            parts.push(part);
        }
        parts
    }

    /// Returns the variable that a qualified name starts with, and the number of parts that name
    /// it.
    pub(super) fn lookup(&self, parts: &[&str]) -> Option<(Slot, usize)> {
        self.scopes.iter().rev().find_map(|scope| {
            let named = |name: &str| scope.names.get(name).copied();
            let unqualified = named(parts.first()?).filter(|slot| match self.variables[*slot].ty {
                TypeSpec::Known(ty) => parts.len() == 1 || ty.is_row() || ty.is_polymorphic(),
                _ => true,
            });
            let qualified = parts.get(1).filter(|_| scope.label.as_deref() == Some(parts[0]));
            let qualified = qualified.and_then(|name| named(name)).map(|slot| (slot, 2));
            qualified.or(unqualified.map(|slot| (slot, 1)))
        })
    }

    /// Parses the name of a variable, followed by any names of fields.
    ///
    /// # Errors
    /// `42601` if there is no such variable.
    pub(super) fn variable(&mut self) -> SqlResult<Target> {
        let parts = self.name_chain(self.at);
        if parts.is_empty() {
            return Err(self.unexpected());
        }
        let Some((slot, used)) = self.lookup(&parts) else {
            let message = format!("\"{}\" is not a known variable", parts.join("."));
            return Err(self.error_at(SqlState::SyntaxError, message, self.at));
        };
        let path = parts[used..].iter().map(|name| Selector::Field((*name).to_owned())).collect();
        self.at += 2 * parts.len() - 1;
        Ok(Target { slot, path })
    }

    /// Parses a variable or field that is about to be assigned.
    pub(super) fn target(&mut self) -> SqlResult<Target> {
        let (first, target) = (self.at, self.variable()?);
        let variable = &self.variables[target.slot];
        if variable.is_constant {
            let message = format!("variable \"{}\" is declared CONSTANT", variable.name);
            return Err(self.error_at(SqlState::ErrorInAssignment, message, first));
        }
        Ok(target)
    }

    /// Parses a comma-separated list of [targets](Parser::target).
    pub(super) fn targets(&mut self) -> SqlResult<Vec<Target>> {
        let mut targets = vec![self.target()?];
        while self.consume(",") {
            targets.push(self.target()?);
        }
        Ok(targets)
    }

    /// Parses an expression up to, but excluding, one of `ends`.
    pub(super) fn expression(&mut self, ends: &[&'static str]) -> SqlResult<Sql> {
        let tokens = self.skip_until(ends)?;
        self.expression_sql(tokens)
    }

    /// Returns the query that computes the expression at the positions `tokens`.
    pub(super) fn expression_sql(&mut self, tokens: Range<usize>) -> SqlResult<Sql> {
        if tokens.is_empty() {
            return Err(self.error_near("missing expression"));
        }
        let mut sql = self.embedded("SELECT ", tokens.clone(), None);
        let name_length = 2 * self.name_chain(tokens.start).len();
        sql.is_reference = sql.references.len() == 1 && tokens.len() + 1 == name_length;
        sql.kind = "SQL expression";
        self.checked(sql)
    }

    /// Returns the statement at the positions `tokens`, without its INTO clause at `into`.
    pub(super) fn statement_sql(
        &mut self,
        tokens: Range<usize>,
        into: Option<Range<usize>>,
    ) -> SqlResult<Sql> {
        if tokens.is_empty() {
            return Err(self.error_near("missing SQL statement"));
        }
        let takes_parameters = PARAMETERIZED.iter().any(|word| self.is_at(tokens.start, word))
            || self.is_create_table_as(tokens.clone());
        let mut sql = self.embedded("", tokens, into);
        if !takes_parameters {
            sql.references.clear();
            sql.text = sql.source.to_string();
        }
        self.checked(sql)
    }

    fn is_create_table_as(&self, tokens: Range<usize>) -> bool {
        let is_query =
            |at| ["select", "with", "values", "("].iter().any(|word| self.is_at(at, word));
        let first = tokens.start;
        self.is_at(first, "create")
            && (first + 1..first + 4).any(|at| self.is_at(at, "table"))
            && self.top_level(tokens).any(|at| self.is_at(at, "as") && is_query(at + 1))
    }

    /// Iterates over the positions among `tokens` that are outside parentheses.
    pub(super) fn top_level(&self, tokens: Range<usize>) -> impl Iterator<Item = usize> {
        let mut depth = 0_usize;
        tokens.filter(move |at| {
            depth += usize::from(self.is_at(*at, "("));
            let is_outside = depth == 0;
            depth = depth.saturating_sub(usize::from(self.is_at(*at, ")")));
            is_outside
        })
    }

    /// Returns the SQL that consists of `prefix` and the tokens at the positions `tokens`, with
    /// those at `omitted` replaced by spaces.
    pub(super) fn embedded(
        &self,
        prefix: &str,
        tokens: Range<usize>,
        omitted: Option<Range<usize>>,
    ) -> Sql {
        let start = self.token(tokens.start).range.start;
        let (mut source, mut text, mut end) = (String::new(), prefix.to_owned(), start);
        let (mut references, mut offsets) = (Vec::new(), Vec::with_capacity(tokens.len()));
        // Each open bracket has the text that closes it.
        let mut brackets: Vec<&str> = Vec::new();
        for at in tokens.clone() {
            let (token, written) = (self.token(at), self.source(at..at + 1));
            source.push_str(&self.text[end..token.range.start]);
            text.push_str(&self.text[end..token.range.start]);
            offsets.push(text.len());
            end = token.range.end;
            if omitted.as_ref().is_some_and(|omitted| omitted.contains(&at)) {
                let blanks = " ".repeat(written.chars().count());
                source.push_str(&blanks);
                text.push_str(&blanks);
                continue;
            }
            source.push_str(written);
            let reference = self.reference_at(at);
            match written {
                // Arrays start at 1, but `TG_ARGV` starts at 0.
                "[" if self.is_trigger_arguments(at.saturating_sub(1)) => {
                    text.push_str("[1 + (");
                    brackets.push(")]");
                }
                "[" => {
                    text.push('[');
                    brackets.push("]");
                }
                "]" => text.push_str(brackets.pop().unwrap_or("]")),
                // Parameters are numbered per statement, so `$1` must become a name.
                _ if written.starts_with('$') && token.name().is_some() => {
                    text.push_str(&format!("\"{written}\""));
                }
                _ => text.push_str(written),
            }
            if let Some(reference) = reference.filter(|found| !references.contains(found)) {
                references.push(reference);
            }
        }
        let limit_at = self.limit_position(tokens.clone());
        Sql {
            source: source.trim_end().into(),
            kind: "SQL statement",
            limit_at: limit_at
                .map(|at| offsets.get(at - tokens.start).copied().unwrap_or(text.len())),
            text,
            references,
            is_reference: false,
            origin: (prefix.len(), start),
            plan: Default::default(),
        }
    }

    fn is_trigger_arguments(&self, at: usize) -> bool {
        let slot = self.reference_at(at).map(|reference| reference.slot);
        slot.is_some() && slot == self.trigger_arguments
    }

    /// Returns the position before which a `LIMIT` can be added to the statement at `tokens`, or
    /// `None` if it has one or is not a query.
    fn limit_position(&self, tokens: Range<usize>) -> Option<usize> {
        let is_any = |at, words: &[&str]| words.iter().any(|word| self.is_at(at, word));
        let is_limited = |at| is_any(at, &["limit", "offset", "fetch"]);
        if !self.is_at(tokens.start, "select") || self.top_level(tokens.clone()).any(is_limited) {
            return None;
        }
        Some(self.top_level(tokens.clone()).find(|at| self.is_at(*at, "for")).unwrap_or(tokens.end))
    }

    /// Returns the variable or field that the qualified name at position `at` refers to, if any.
    fn reference_at(&self, at: usize) -> Option<Reference> {
        let parts = self.name_chain(at);
        let is_continued = at > 0 && [".", "::"].iter().any(|symbol| self.is_at(at - 1, symbol));
        if parts.is_empty() || is_continued {
            return None;
        }
        let (slot, used) = self.lookup(&parts).filter(|(_, used)| parts.len() <= used + 1)?;
        let field = parts.get(used).map(|field| (*field).to_owned());
        Some(Reference { name: parts.join("."), slot, field })
    }

    /// Checks the syntax of `sql` if the routine is being validated. As in PostgreSQL, all other
    /// errors are left until the statement runs.
    pub(super) fn checked(&self, sql: Sql) -> SqlResult<Sql> {
        let is_syntax_error = |error: &SqlError| error.state == SqlState::SyntaxError;
        let parsed = self.validation.as_ref().map(|_| basalt_parser::parse_only(&sql.text));
        let Some(mut error) = parsed.and_then(Result::err).filter(is_syntax_error) else {
            return Ok(sql);
        };
        let (prefix, start) = sql.origin;
        let within = error.fields.position.take().unwrap_or(0).saturating_sub(prefix as u32 + 1);
        Err(error.at(plpgsql_lexer::position(self.text, start) + within))
    }
}
