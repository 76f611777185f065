//! The copies of function bodies in the generated columns and `CHECK` constraints of tables.
//!
//! When a function is replaced, the same transaction binds these expressions again from their
//! [marks](basalt_expr::expansion). As in PostgreSQL, the stored rows are neither computed nor
//! checked again.

use basalt_base::ConstraintId;
use basalt_expr::Expr;
use basalt_expr::expansion::ExpansionKind;
use basalt_types::schema::{ColumnIndex, TableDef};
use bytes::Bytes;

use super::IndexExpression;

/// Returns whether the `encoded` expression, which uses the functions `calls`, has a copy of the
/// body of the function `oid` in place of a call.
pub(super) fn has_copy(encoded: &Bytes, calls: &[u32], oid: u32) -> bool {
    let is_called = |expr: Expr| expr.has_call(|function| function.oid == oid);
    calls.contains(&oid) && !Expr::from_bytes(encoded.clone()).is_ok_and(is_called)
}

/// Returns whether `expr` records how one of its inlined calls was written.
pub fn has_marked_call(expr: &Expr) -> bool {
    let mut is_found = false;
    expr.walk(&mut |part| {
        is_found |= part.as_expansion().is_some_and(|mark| mark.kind == ExpansionKind::Call);
    });
    is_found
}

/// Returns the encoded expressions of the declared columns and constraints of `table` that have a
/// copy of the function `oid`.
pub fn copies_in(table: &TableDef, oid: u32) -> impl Iterator<Item = &Bytes> {
    let columns = table.columns.iter().filter(|column| !column.hidden);
    let columns = columns.filter_map(|column| Some((column.generated.as_ref()?, &column.calls)));
    let checks = table.constraints.checks.iter().map(|check| (&check.condition, &check.calls));
    let all = columns.chain(checks);
    all.filter_map(move |(encoded, calls)| has_copy(encoded, calls, oid).then_some(encoded))
}

/// Replaces the expressions of the generated `columns` and of the `checks` of `table`.
pub(super) fn rebind_calls(
    table: &mut TableDef,
    columns: &[(ColumnIndex, IndexExpression)],
    checks: &[(ConstraintId, IndexExpression)],
) {
    for (position, new) in columns {
        if let Some(column) = table.columns.get_mut(usize::from(*position)) {
            (column.generated, column.calls) = (Some(new.value.clone()), new.calls.clone());
        }
    }
    for (id, new) in checks {
        if let Some(check) = table.constraints.checks.iter_mut().find(|check| check.id == *id) {
            (check.condition, check.calls) = (new.value.clone(), new.calls.clone());
        }
    }
}
