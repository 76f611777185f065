//! Lowering of the calls that [`crate::sql_json`] has hidden from sqlparser.

use basalt_ast::{Expr, NodeMut, Span, TableFactor, TableSource, Visit};
use basalt_base::SqlResult;
use sqlparser::ast as sql;

use super::{Lowering, reject, syntax_error};
use crate::error::offset_position;
use crate::span::Source;
use crate::sql_json::{self, JsonCall};
use crate::token_cursor::Cursor;

/// The levels that one call counts toward the depth limit, because parsing it takes much stack.
const CALL_DEPTH: usize = 12;

impl<'a> Lowering<'a> {
    /// Returns the text of the call that the sentinel `name` stands for, and its position.
    pub(super) fn json_text(&self, name: &sql::ObjectName) -> (&'a str, Span) {
        let ident = name.0.first().and_then(|part| part.as_ident());
        let span = ident.expect("a sentinel is an identifier").span;
        (self.source.token_text(span), self.span(span))
    }

    /// Parses the call that the sentinel `name` stands for. Its spans are relative to the call's
    /// text, which follows the returned number of characters.
    fn json_call(&self, name: &sql::ObjectName) -> SqlResult<(JsonCall, u32)> {
        let (text, span) = self.json_text(name);
        let (source, offset) = (Source::new(text), span.start.saturating_sub(1));
        let parse = || -> SqlResult<JsonCall> {
            let mut tokens = crate::table_query::expand(crate::lexer::tokens(&source)?, &source)?;
            // Without the function's name, only the calls within this one are hidden.
            let arguments = crate::encode_clauses(tokens.split_off(1));
            tokens.extend(arguments);
            let mut cursor = Cursor::new(crate::bounded_parser(&tokens)?, &tokens, &source);
            cursor.depth = self.depth + CALL_DEPTH;
            sql_json::parse(&mut cursor)
        };
        Ok((parse().map_err(|error| offset_position(error, offset))?, offset))
    }

    /// Converts the sentinel `call` in an expression.
    #[inline(never)]
    pub(super) fn json_expr(&mut self, call: &mut sql::Function) -> SqlResult<Expr> {
        let (parsed, offset) = self.json_call(&call.name)?;
        let clauses = *self.function(call)?;
        match parsed {
            JsonCall::Expr(mut expr) => {
                let is_aggregated = clauses.filter.is_some() || clauses.over.is_some();
                reject(&[(is_aggregated, "FILTER or OVER after this function")])?;
                shift(&mut expr, offset);
                if let Expr::Json(_, span) = &mut expr {
                    *span = clauses.name.span;
                }
                Ok(expr)
            }
            JsonCall::Aggregate(mut expr) => {
                shift(&mut expr, offset);
                let (span, mut filter, mut over) =
                    (clauses.name.span, clauses.filter, clauses.over);
                expr.visit_while(&mut |node| {
                    let NodeMut::Expr(Expr::Function(aggregate)) = node else { return true };
                    aggregate.name.span = span;
                    (aggregate.filter, aggregate.over) = (filter.take(), over.take());
                    false
                });
                Ok(expr)
            }
            JsonCall::Table(_) => Err(syntax_error("JSON_TABLE is allowed only in FROM")),
        }
    }

    /// Converts the sentinel `name` in `FROM`.
    #[inline(never)]
    pub(super) fn json_source(&mut self, name: &sql::ObjectName) -> SqlResult<TableSource> {
        let (parsed, offset) = self.json_call(name)?;
        let source = match parsed {
            JsonCall::Table(table) => TableSource::JsonTable(table),
            JsonCall::Expr(call) => {
                TableSource::RowsFrom { calls: vec![call], with_ordinality: false }
            }
            JsonCall::Aggregate(..) => return Err(syntax_error("FROM cannot have an aggregate")),
        };
        let mut factor = TableFactor { source, alias: None };
        shift(&mut factor, offset);
        Ok(factor.source)
    }
}

/// Moves all spans in `tree` by `offset` characters.
fn shift(tree: &mut impl Visit, offset: u32) {
    tree.visit(&mut |node| {
        if let NodeMut::Span(span) | NodeMut::Expr(Expr::Row(_, span)) = node
            && !span.is_empty()
        {
            *span = Span { start: span.start + offset, end: span.end + offset };
        }
    });
}
