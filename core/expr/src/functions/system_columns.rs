//! The functions behind the system columns `ctid` and `xmax`.

use basalt_base::SqlResult;
use basalt_types::SqlType::{Bool, Int4, Int8, Text, Tid, Uuid, Xid};
use basalt_types::{Datum, tid};

use super::session::random_bytes;
use super::{bytes, integer};
use crate::context::EvalContext;
use crate::function::{ANY, Function, row};
use crate::hidden_key::{KeySequence, tick_of};
use crate::{CaseArm, CompareOp, Expr};

/// The function that computes `ctid` from the columns of a primary key.
pub static ROW_IDENTIFIER: &Function = &ROWS[0];
/// The function that generates the [hidden key](crate::hidden_key) of a new row.
pub static HIDDEN_KEY: &Function = &ROWS[1];

#[rustfmt::skip]
pub(super) static ROWS: &[Function] = &[
    row(16_310, "row_identifier", &[ANY], Tid, |a, _| Ok(tid::from_key(a))).variadic(),
    row(16_319, "basalt_hidden_key", &[], Uuid, |_, c| hidden_key(c)).volatile(),
    row(16_311, "row_identifier_int8", &[Tid, Int4], Int8, |a, _| key_column(a, |v| matches!(v, Datum::Int8(_)))),
    row(16_312, "row_identifier_text", &[Tid, Int4], Text, |a, _| key_column(a, |v| matches!(v, Datum::Text(_)))),
    row(16_313, "row_identifier_uuid", &[Tid, Int4], Uuid, |a, _| key_column(a, |v| matches!(v, Datum::Uuid(_)))),
    row(1319, "xideqint4", &[Xid, Int4], Bool, |a, _| is_same_xid(a).map(Datum::Bool)),
    row(3309, "xidneqint4", &[Xid, Int4], Bool, |a, _| is_same_xid(a).map(|is_same| Datum::Bool(!is_same))),
    row(15_410, "basalt_row_version", &[], Xid, |_, c| row_version(c)).volatile(),
];

/// Returns the comparison `left op right`. If it compares `ctid` with a bound in the last block,
/// that bound follows all rows as in PostgreSQL, although long identifiers sort after that block.
pub(crate) fn compare_with_ctid(op: CompareOp, left: Expr, right: Expr) -> Expr {
    let compare =
        |op, left, right| Expr::Compare { op, left: Box::new(left), right: Box::new(right) };
    let is_ctid =
        |expr: &Expr| matches!(expr, Expr::Call { function, .. } if **function == *ROW_IDENTIFIER);
    let widen = |bound: Expr| {
        if is_ctid(&bound) || bound.is_volatile() {
            return bound;
        }
        let [first, last] = tid::last_block().map(|value| Expr::constant(value, Tid));
        let when = Expr::and(vec![
            compare(CompareOp::Ge, bound.clone(), first),
            compare(CompareOp::Le, bound.clone(), last),
        ]);
        let arms = vec![CaseArm { when, then: Expr::constant(tid::after_all_rows(), Tid) }];
        Expr::Case { operand: None, arms, otherwise: Some(Box::new(bound)), ty: Tid }
    };
    match op {
        CompareOp::Eq | CompareOp::Ne => compare(op, left, right),
        _ if is_ctid(&left) || is_ctid(&right) => compare(op, widen(left), widen(right)),
        _ => compare(op, left, right),
    }
}

/// Returns a random value for `xmin`. PostgreSQL reserves the transaction IDs below 3.
fn row_version(context: &EvalContext) -> SqlResult<Datum> {
    let mut random = [0; 4];
    random_bytes(&mut random, context)?;
    Ok(Datum::Oid(u32::from_be_bytes(random).max(3)))
}

fn hidden_key(context: &EvalContext) -> SqlResult<Datum> {
    let mut random = [0; 16];
    super::session::fresh_random_bytes(&mut random, context)?;
    let random = u128::from_be_bytes(random);
    let next = context.catalog.and_then(|functions| functions.next_hidden_key(random));
    // The rows of a fragment have no order within their statement.
    let key = next
        .unwrap_or_else(|| KeySequence::default().next(tick_of(context.statement_time), random));
    Ok(Datum::Uuid(key.to_be_bytes()))
}

/// Returns a key column of a row identifier, or NULL if the identifier has no such column of the
/// wanted type. The arguments are the identifier and the zero-based position of the column.
fn key_column(args: &[Datum], is_wanted: fn(&Datum) -> bool) -> SqlResult<Datum> {
    let value = tid::key_column(bytes(args, 0)?, integer(args, 1)? as usize);
    Ok(value.filter(is_wanted).unwrap_or(Datum::Null))
}

fn is_same_xid(args: &[Datum]) -> SqlResult<bool> {
    Ok(integer(args, 0)? as u32 == integer(args, 1)? as u32)
}
