//! Conversion of sqlparser's tree to Basalt's.
//!
//! sqlparser's tree is the union of many dialects, and lacks some of PostgreSQL's clauses, which
//! the token passes therefore encode as [sentinels](crate::sentinels). Lowering decodes the
//! sentinels, and rejects everything that the new tree has no place for: with `42601` if PostgreSQL
//! would report a syntax error, and with `0A000` if Basalt lacks the feature. No clause can be
//! ignored by a later stage, because none sees sqlparser's tree.
//!
//! The functions take the old nodes by mutable reference and move their strings and lists out. Long
//! literals are then not copied, and a long list is freed as it is converted.

mod ddl;
mod dml;
mod expr;
mod json;
mod query;
mod types;

use basalt_ast::{DEPTH_MAX, Ident, Overriding, QualifiedName, Span};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_fiber::preemption::charge;
use basalt_types::schema::Deferral;
use sqlparser::ast as sql;
use sqlparser::tokenizer::Location;

use crate::conflict_target::ConflictInference;
use crate::error;
use crate::identifiers::{fold, truncate_name};
use crate::span::Source;

/// The [steps](basalt_fiber::preemption) of converting and freeing one node.
const NODE_STEPS: usize = 40;

/// The clauses that were removed from the tokens of `INSERT` statements, each with the location of
/// its keyword `INSERT`.
#[derive(Default)]
pub struct InsertClauses {
    pub overriding: Vec<(Location, Overriding)>,
    pub conflict_targets: Vec<(Location, ConflictInference)>,
}

/// The state of converting one tree.
pub struct Lowering<'a> {
    /// The text that the old tree's spans refer to.
    source: &'a Source<'a>,
    /// The number of characters of the statement that precede `source`.
    offset: u32,
    /// The number of enclosing expressions and set operations.
    depth: usize,
    /// The clauses that no `INSERT` has claimed yet.
    inserts: InsertClauses,
    /// The number of enclosing queries.
    query_level: usize,
    /// The number of subqueries in `FROM` that have been given an alias in the innermost query.
    unnamed_subqueries: usize,
}

impl<'a> Lowering<'a> {
    pub fn new(source: &'a Source<'a>) -> Lowering<'a> {
        Lowering::at_depth(source, 0)
    }

    /// Creates a converter for nodes that are inside `depth` expressions and set operations.
    pub fn at_depth(source: &'a Source<'a>, depth: usize) -> Lowering<'a> {
        let inserts = InsertClauses::default();
        Lowering { source, offset: 0, depth, inserts, query_level: 0, unnamed_subqueries: 0 }
    }

    /// Runs `lower` one level deeper. Fails with `54001` beyond [`DEPTH_MAX`] levels.
    fn nested<T>(&mut self, lower: impl FnOnce(&mut Self) -> SqlResult<T>) -> SqlResult<T> {
        if self.depth >= DEPTH_MAX {
            return Err(error::too_complex("Simplify the statement: it is nested too deeply."));
        }
        charge(NODE_STEPS);
        self.depth += 1;
        let lowered = lower(self);
        self.depth -= 1;
        lowered
    }

    /// Converts the items of a list, and leaves it empty.
    fn list<A, B>(
        &mut self,
        items: &mut Vec<A>,
        mut lower: impl FnMut(&mut Self, &mut A) -> SqlResult<B>,
    ) -> SqlResult<Vec<B>> {
        let mut lowered = Vec::with_capacity(items.len());
        for mut item in std::mem::take(items) {
            lowered.push(lower(self, &mut item)?);
        }
        Ok(lowered)
    }

    pub fn span(&self, span: sqlparser::tokenizer::Span) -> Span {
        match (self.source.position(span.start), self.source.position(span.end)) {
            (Some(start), Some(end)) => Span { start: start + self.offset, end: end + self.offset },
            _ => Span::EMPTY,
        }
    }

    /// Folds and truncates an identifier. Rejects a string such as `'t'` (`42601`), which sqlparser
    /// accepts in its place.
    pub fn ident(&mut self, ident: &mut sql::Ident) -> SqlResult<Ident> {
        if ident.quote_style == Some('\'') {
            return Err(syntax_error(format!("syntax error at or near \"{ident}\"")));
        }
        let (mut value, is_quoted) =
            (std::mem::take(&mut ident.value), ident.quote_style.is_some());
        if !is_quoted {
            value.make_ascii_lowercase();
        }
        Ok(Ident {
            value: truncate_name(value),
            is_quoted,
            span: self.span(ident.span),
            referent: None,
        })
    }

    fn idents(&mut self, idents: &mut Vec<sql::Ident>) -> SqlResult<Vec<Ident>> {
        self.list(idents, Self::ident)
    }

    /// Returns the folded value of an identifier.
    fn word(&mut self, ident: &mut sql::Ident) -> SqlResult<String> {
        self.ident(ident).map(|ident| ident.value)
    }

    fn parts(&mut self, name: &mut sql::ObjectName) -> SqlResult<Vec<Ident>> {
        self.list(&mut name.0, |this, part| match part {
            sql::ObjectNamePart::Identifier(ident) => this.ident(ident),
            sql::ObjectNamePart::Function(_) => {
                Err(SqlError::unsupported("a function in place of a name"))
            }
        })
    }

    /// Converts `name`, `schema.name` or `database.schema.name`.
    pub fn name(&mut self, name: &mut sql::ObjectName) -> SqlResult<QualifiedName> {
        qualified_name(self.parts(name)?)
    }
}

/// Returns whether [`Lowering::table_statement`] converts `statement`.
pub fn is_ddl(statement: &sql::Statement) -> bool {
    use sql::Statement as S;
    matches!(statement, S::CreateTable(_) | S::CreateIndex(_) | S::Drop { .. } | S::Truncate(_))
}

/// Returns the name or value of a storage parameter as text. As in PostgreSQL, a bare word is the
/// same as a string.
pub fn parameter_text(value: &sql::Expr) -> String {
    match value {
        sql::Expr::Identifier(ident) => fold(ident),
        sql::Expr::Value(literal) => {
            literal.value.clone().into_string().unwrap_or_else(|| literal.to_string())
        }
        other => other.to_string(),
    }
}

/// Combines one to three parts into a name. Fails with `42601` for any other number.
fn qualified_name(parts: Vec<Ident>) -> SqlResult<QualifiedName> {
    if !(1..=3).contains(&parts.len()) {
        let name = Vec::from_iter(parts.iter().map(|part| part.value.as_str())).join(".");
        return Err(syntax_error(format!(
            "improper qualified name (too many dotted names): {name}"
        )));
    }
    let span = parts.iter().fold(Span::EMPTY, |span, part| span.union(part.span));
    let mut values = parts.into_iter().rev().map(|part| part.value);
    let (name, schema) = (values.next().expect("a name has a part"), values.next());
    Ok(QualifiedName { database: values.next(), schema, name, span })
}

fn syntax_error(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::SyntaxError, message)
}

/// Gives `error` the position of `span`, unless it has one.
fn at(error: SqlError, span: Span) -> SqlError {
    match span.position() {
        Some(position) if error.fields.position.is_none() => error.at(position),
        _ => error,
    }
}

/// Returns `42601` for the first of `clauses` that is present. Each entry holds whether the
/// statement contains the clause, and its description.
fn reject(clauses: &[(bool, &str)]) -> SqlResult<()> {
    match clauses.iter().find(|(is_present, _)| *is_present) {
        Some((_, clause)) => Err(syntax_error(format!("syntax error: {clause} is not allowed"))),
        None => Ok(()),
    }
}

/// Like [`reject`], but returns `0A000`.
fn unsupported(clauses: &[(bool, &str)]) -> SqlResult<()> {
    match clauses.iter().find(|(is_present, _)| *is_present) {
        Some((_, clause)) => Err(SqlError::unsupported(clause)),
        None => Ok(()),
    }
}

/// Combines a constraint's `[NOT] DEFERRABLE` clause, if any, with whether it is `INITIALLY
/// DEFERRED`.
pub fn deferral_of(is_deferrable: Option<bool>, is_deferred: bool) -> SqlResult<Deferral> {
    match (is_deferrable, is_deferred) {
        (Some(false), true) => {
            let message = "constraint declared INITIALLY DEFERRED must be DEFERRABLE";
            Err(SqlError::new(SqlState::SyntaxError, message))
        }
        (_, true) => Ok(Deferral::InitiallyDeferred),
        (Some(true), false) => Ok(Deferral::InitiallyImmediate),
        (_, false) => Ok(Deferral::NotDeferrable),
    }
}
