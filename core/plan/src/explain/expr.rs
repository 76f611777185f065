//! Formats expressions for EXPLAIN.

use basalt_expr::Expr;
use basalt_expr::deparse::{DeparseStyle, Deparser};

use crate::point_query::{KeySlot, SlotSource};

/// Formats an expression, using `columns` as the names of its input columns.
pub fn format_expr(expr: &Expr, columns: &[String]) -> String {
    let column = |at: usize| columns.get(at).cloned().unwrap_or_else(|| format!("#{at}"));
    Deparser { column: &column, style: DeparseStyle::Plan }.text(expr)
}

/// Formats each expression, using `columns` as the names of the input columns.
pub fn format_exprs(exprs: &[Expr], columns: &[String]) -> Vec<String> {
    exprs.iter().map(|e| format_expr(e, columns)).collect()
}

/// Formats the value that a primary key lookup uses for one key column, as `$n` or as a constant.
pub fn format_slot(slot: &KeySlot) -> String {
    match &slot.source {
        SlotSource::Param(index) => format!("${}", index + 1),
        SlotSource::Constant(value) => format_expr(&Expr::constant(value.clone(), slot.ty), &[]),
    }
}
