//! Formats expressions for EXPLAIN.

use basalt_expr::Expr;
use basalt_expr::deparse::{Deparser, Style};

use crate::point::{KeySlot, SlotSource};

/// Formats an expression, using `columns` as the names of its input columns.
pub fn shown(expr: &Expr, columns: &[String]) -> String {
    let column = |at: usize| columns.get(at).cloned().unwrap_or_else(|| format!("#{at}"));
    Deparser { column: &column, style: Style::Plan }.text(expr)
}

/// Formats each expression, using `columns` as the names of the input columns.
pub fn shown_all(exprs: &[Expr], columns: &[String]) -> Vec<String> {
    exprs.iter().map(|e| shown(e, columns)).collect()
}

/// Formats the parameter or constant for one key column of a point plan.
pub fn slot(slot: &KeySlot) -> String {
    match &slot.source {
        SlotSource::Param(index) => format!("${}", index + 1),
        SlotSource::Constant(value) => shown(&Expr::constant(value.clone(), slot.ty), &[]),
    }
}
