//! Key expressions of partial indexes that must not be evaluated for rows outside the index.
//!
//! ```text
//!   CREATE INDEX ON event ((value::int)) WHERE kind = 'n'
//!   hidden column    value::int if kind = 'n', and otherwise NULL
//! ```
//!
//! The predicate, or *guard*, is part of the column's stored expression, so all code that computes
//! the column respects it, and only indexes with the same predicate share the column. The guard is
//! the operand of a `CASE` that tests it without a comparison. SQL cannot express that form, so it
//! is never confused with a `CASE` that the user wrote.

use basalt_base::{SqlError, SqlResult};
use basalt_expr::index_expression::is_always_computable;
use basalt_expr::{CaseArm, Expr};
use basalt_types::SqlType;
use basalt_types::schema::ColumnDef;

use super::{IndexExpression, generation_expr};

/// Returns an expression that is `key` if `predicate` is true, and otherwise NULL.
pub fn add_guard(key: Expr, predicate: Expr) -> Expr {
    let (ty, when) = (key.ty(), Expr::CaseOperand { ty: SqlType::Bool });
    let arms = vec![CaseArm { when, then: key }];
    Expr::Case { operand: Some(Box::new(predicate)), arms, otherwise: None, ty }
}

/// Reverses [`add_guard`]. Returns any other expression unchanged, without a predicate.
pub fn split_guard(value: Expr) -> (Expr, Option<Expr>) {
    match value {
        Expr::Case { operand: Some(predicate), mut arms, otherwise: None, .. }
            if matches!(arms[..], [CaseArm { when: Expr::CaseOperand { .. }, .. }]) =>
        {
            (arms.remove(0).then, Some(*predicate))
        }
        value => (value, None),
    }
}

/// Like [`generation_expr`], but returns an index key as it was declared, without its guard.
pub fn declared_expr(column: &ColumnDef) -> SqlResult<Option<Expr>> {
    Ok(generation_expr(column)?.map(|value| split_guard(value).0))
}

/// Returns whether `column` holds an index key that has a guard.
pub fn is_guarded(column: &ColumnDef) -> bool {
    column.hidden
        && generation_expr(column).ok().flatten().and_then(|value| split_guard(value).1).is_some()
}

/// Returns the expression to store for the `key` of an index with `predicate`. A key that cannot
/// fail gets no guard, so that its column serves all indexes and queries.
pub(super) fn guarded_key(
    key: &IndexExpression,
    predicate: Option<&IndexExpression>,
) -> SqlResult<IndexExpression> {
    let (generated, calls) = (Some(key.value.clone()), key.calls.clone());
    let column = ColumnDef { hidden: true, generated, calls, ..ColumnDef::plain("", key.ty, -1) };
    let Some(predicate) = predicate.filter(|_| !is_always_computable(&column)) else {
        return Ok(key.clone());
    };
    let decode = |expression: &IndexExpression| {
        Expr::from_bytes(expression.value.clone())
            .map_err(|error| SqlError::internal(format!("invalid index expression: {error}")))
    };
    let value = add_guard(decode(key)?, decode(predicate)?).to_bytes();
    let mut calls = [&key.calls[..], &predicate.calls[..]].concat();
    calls.sort_unstable();
    calls.dedup();
    Ok(IndexExpression { value, ty: key.ty, typmod: key.typmod, calls })
}
