//! Splits a query string into statements, given as byte ranges.
//!
//! Almost every query string is a single statement with no embedded semicolon, which is detected
//! without parsing. Any other string is split into pieces that are parsed one at a time.

use std::ops::Range;

use basalt_base::SqlResult;
use basalt_parser::StatementSplitter;

use crate::fairness::is_long_text;

/// The statements of a query string, in order.
pub(super) enum QueryStatements<'a> {
    /// A single statement that was identified without parsing, or `None` if the string is blank.
    One(Option<Range<usize>>),
    /// An iterator over any number of statements.
    Pieces(StatementSplitter<'a>),
}

/// Splits `sql` into statements without parsing them. Fails with SQLSTATE 54001 if it is too long.
pub(super) fn statements(sql: &str) -> SqlResult<QueryStatements<'_>> {
    Ok(match single_statement_range(sql) {
        Some(only) => QueryStatements::One((!only.is_empty()).then_some(only)),
        None => QueryStatements::Pieces(basalt_parser::split_statements(sql)?),
    })
}

/// Returns the range of the only statement in `sql`, or `None` if it has only whitespace and
/// comments. Fails with SQLSTATE 42601 if it has several statements.
pub(super) fn only_statement(sql: &str) -> SqlResult<Option<Range<usize>>> {
    if let Some(only) = single_statement_range(sql) {
        return Ok((!only.is_empty()).then_some(only));
    }
    if is_long_text(sql) {
        // Planning reports its syntax errors, without blocking the instance.
        return basalt_parser::split_only(sql);
    }
    Ok(basalt_parser::parse_only(sql)?.map(|parsed| parsed.range.clone()))
}

/// Returns the range of the statement if `sql` clearly has at most one. Returns `None` if a
/// semicolon, comment or quote makes that uncertain.
fn single_statement_range(sql: &str) -> Option<Range<usize>> {
    let blank = |c: char| c.is_ascii_whitespace();
    let text = sql.trim_end_matches(|c| blank(c) || c == ';');
    let start = text.len() - text.trim_start_matches(blank).len();
    let body = &text[start..];
    let hidden = body.contains(';') || body.starts_with("--") || body.starts_with("/*");
    // A trimmed trailing semicolon may have been part of a comment or string.
    let cut_open = text.len() < sql.len() && (body.contains("--") || body.contains("/*"));
    (!hidden && !cut_open && !ends_inside_quotes(body)).then_some(start..text.len())
}

/// Returns whether the SQL text `body` may end inside a quoted string or identifier, because it has
/// an odd number of single or double quotes or contains `$$`.
fn ends_inside_quotes(body: &str) -> bool {
    let odd = |quote: u8| body.bytes().filter(|b| *b == quote).count() % 2 == 1;
    odd(b'\'') || odd(b'"') || body.contains('$') && body.contains("$$")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(sql: &str) -> Vec<&str> {
        match statements(sql).unwrap() {
            QueryStatements::One(only) => only.into_iter().map(|range| &sql[range]).collect(),
            QueryStatements::Pieces(pieces) => pieces.map(|piece| &sql[piece.range]).collect(),
        }
    }

    #[test]
    fn statements_are_found() {
        assert_eq!(split("SELECT 1"), ["SELECT 1"]);
        assert_eq!(split("  SELECT 1 ;; \n"), ["SELECT 1"]);
        assert_eq!(split("SELECT 1; SELECT 2;"), ["SELECT 1", "SELECT 2"]);
        assert_eq!(split("SELECT ';'; SELECT 2"), ["SELECT ';'", "SELECT 2"]);
        assert_eq!(split("SELECT ';'"), ["SELECT ';'"]);
        for empty in ["", " ;; ", "-- nothing", "/* ; */"] {
            assert_eq!(split(empty), [""; 0], "{empty}");
        }
    }

    #[test]
    fn only_one_statement_may_be_prepared() {
        assert_eq!(only_statement("SELECT 1;"), Ok(Some(0..8)));
        assert_eq!(only_statement(";"), Ok(None));
        let error = only_statement("SELECT 1; SELECT 2").unwrap_err();
        assert_eq!(error.message, "cannot insert multiple commands into a prepared statement");
    }
}
