//! The conditions that may be evaluated on rows that a policy or a security barrier view hides.
//!
//! A function can reveal its arguments through a side effect or an error, as `secret::int` does.
//! Comparisons cannot, and they are all that an index lookup needs (PostgreSQL manual, "Rules and
//! Privileges").

use basalt_expr::Expr;
use basalt_expr::operator::OperatorAction;
use basalt_types::SqlType;

/// Returns whether evaluating `expr` reveals nothing about the row other than through its result.
pub fn is_leakproof(expr: &Expr) -> bool {
    if !expr.reads_columns() {
        return !expr.is_volatile();
    }
    let is_silent = match expr {
        Expr::Column { .. }
        | Expr::Collate { .. }
        | Expr::Compare { .. }
        | Expr::And(_)
        | Expr::Or(_)
        | Expr::Not(_)
        | Expr::IsNull { .. }
        | Expr::IsTruth { .. }
        | Expr::IsDistinct { .. }
        | Expr::InList { .. }
        | Expr::AnyArray { op: OperatorAction::Compare(_), .. } => true,
        Expr::Cast { input, ty, typmod: -1, .. } => is_widening(input.ty(), *ty),
        _ => false,
    };
    is_silent && expr.children().into_iter().all(is_leakproof)
}

fn is_widening(from: SqlType, to: SqlType) -> bool {
    use SqlType::{Int2, Int4, Int8, Name, Numeric, Text, Varchar};
    matches!(
        (from.uncollated(), to.uncollated()),
        (Int2, Int4) | (Int2 | Int4, Int8) | (Int2 | Int4 | Int8, Numeric) | (Varchar | Name, Text)
    )
}
