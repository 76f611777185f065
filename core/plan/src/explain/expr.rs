//! Formats expressions for EXPLAIN.

use basalt_expr::Expr;
use basalt_expr::deparse::{DeparseStyle, Deparser};

/// Formats an expression, using `columns` as the names of its input columns.
pub fn format_expr(expr: &Expr, columns: &[String]) -> String {
    let column = |at: usize| columns.get(at).cloned().unwrap_or_else(|| format!("#{at}"));
    Deparser { column: &column, style: DeparseStyle::Plan }.text(expr)
}

/// Formats each expression, using `columns` as the names of the input columns.
pub fn format_exprs(exprs: &[Expr], columns: &[String]) -> Vec<String> {
    exprs.iter().map(|e| format_expr(e, columns)).collect()
}
