//! The conditions on a primary key that follow from an equality on `ctid`, the statements that
//! depend on the order of `ctid`, and the form of the handles that a session gives to postgres_fdw
//! in place of long identifiers.

use basalt_base::{SqlError, SqlResult};
use basalt_expr::operator::OperatorAction;
use basalt_expr::{CompareOp, Expr, ROW_IDENTIFIER, function};
use basalt_plan::Logical;
use basalt_plan::logical::SortKey;
use basalt_plan::window::{WindowCall, WindowKind};
use basalt_types::{Datum, SqlType};

use crate::reserved_params::{OUTER_PARAM, SUBQUERY_PARAM};

/// The offsets of handles. The identifier of a row has an offset of at most `0x8000`, and
/// PostgreSQL gives the highest offsets special meanings.
const HANDLE_OFFSETS: std::ops::Range<u16> = 0xA000..0xE000;

/// The bytes of a `tid` that has PostgreSQL's form: a block number and an offset.
pub type RowHandle = [u8; 6];

/// Returns the handle for 46 of the bits of `number`.
pub fn handle_from(number: u64) -> RowHandle {
    let offset = HANDLE_OFFSETS.start + (number >> 32) as u16 % HANDLE_OFFSETS.len() as u16;
    let ([a, b, c, d], [e, f]) = ((number as u32).to_be_bytes(), offset.to_be_bytes());
    [a, b, c, d, e, f]
}

/// Returns the `tid` `value` as a handle, or `None` if it does not have the form of one.
pub fn as_handle(value: &Datum) -> Option<RowHandle> {
    let Datum::Bytea(bytes) = value else { return None };
    let handle = RowHandle::try_from(&bytes[..]).ok()?;
    HANDLE_OFFSETS.contains(&u16::from_be_bytes([handle[4], handle[5]])).then_some(handle)
}

/// Fails with `0A000` if `value` is a constant that is or contains a handle. Plans are shared among
/// sessions, so the constant could not be resolved, and would silently match no row.
pub(crate) fn reject_constant_handle(value: &Expr) -> SqlResult<()> {
    let Expr::Constant { value, ty: SqlType::Tid | SqlType::TidArray, .. } = value else {
        return Ok(());
    };
    let values = if let Datum::Array(elements) = value {
        &elements[..]
    } else {
        std::slice::from_ref(value)
    };
    if values.iter().any(|value| as_handle(value).is_some()) {
        return Err(SqlError::unsupported("a temporary row identifier in a constant")
            .with_hint("Select the row by its primary key."));
    }
    Ok(())
}

/// Returns the key columns from which `ctid` is computed, each with an expression for its value in
/// the row that `identifier` names. There are none if `ctid` is any other expression.
pub fn identified_key<'e>(
    ctid: &'e Expr,
    identifier: &'e Expr,
) -> impl Iterator<Item = (&'e Expr, Expr)> {
    let key = match ctid {
        Expr::Call { function, args } if **function == *ROW_IDENTIFIER => &args[..],
        _ => &[],
    };
    (0..).zip(key).filter_map(move |(position, column)| {
        let name = match column.ty().equality_type() {
            SqlType::Int2 | SqlType::Int4 | SqlType::Int8 => "row_identifier_int8",
            SqlType::Text | SqlType::Varchar => "row_identifier_text",
            SqlType::Uuid => "row_identifier_uuid",
            _ => return None,
        };
        let args = vec![identifier.clone(), Expr::constant(Datum::Int4(position), SqlType::Int4)];
        let value = Expr::Call { function: function::named(name).next()?.into(), args };
        Some((column, value.with_collation(column.ty().collation())))
    })
}

/// Returns whether the result of `plan` depends on the order of two rows' identifiers. A comparison
/// with a bound does not count, because it only divides a table into ranges.
pub(crate) fn orders_identifiers(plan: &mut Logical) -> bool {
    let is_sorted = |keys: &[SortKey]| keys.iter().any(|key| key.expr.ty() == SqlType::Tid);
    // These are `min` and `max`.
    let is_extreme = |call: &WindowCall| {
        call.ty == SqlType::Tid && matches!(call.kind, WindowKind::Aggregate(_))
    };
    let mut is_ordered = match &*plan {
        Logical::Sort { keys, .. } => is_sorted(keys),
        Logical::Window { windows, .. } => {
            is_sorted(&windows.order) || windows.calls.iter().any(is_extreme)
        }
        Logical::Aggregate(group) => (group.calls.iter())
            .any(|call| call.aggregate.result == SqlType::Tid || is_sorted(&call.order)),
        _ => false,
    };
    let reads_subquery = plan.inputs_mut().into_iter().any(appends_identifiers);
    for expr in plan.exprs_mut() {
        expr.walk(&mut |part| is_ordered |= compares_identifiers(part, reads_subquery));
    }
    is_ordered || plan.inputs_mut().into_iter().any(orders_identifiers)
}

/// Returns whether `plan` appends the identifiers that a correlated subquery finds to its rows.
fn appends_identifiers(plan: &mut Logical) -> bool {
    let Logical::Mark(mark) = plan else { return false };
    matches!(mark.ty, SqlType::Tid | SqlType::TidArray) || appends_identifiers(&mut mark.input)
}

/// Returns whether `expr` compares the order of two rows' identifiers. `reads_subquery` is whether
/// its columns include identifiers from a correlated subquery.
fn compares_identifiers(expr: &Expr, reads_subquery: bool) -> bool {
    let is_of_row = |operand: &Expr| match operand {
        Expr::Call { function, .. } if **function == *ROW_IDENTIFIER => true,
        Expr::Column { ty: SqlType::Tid, .. } => true,
        _ => is_from_subquery(operand, reads_subquery),
    };
    match expr {
        Expr::Compare { op: CompareOp::Eq | CompareOp::Ne, .. }
        | Expr::AnyArray { op: OperatorAction::Compare(CompareOp::Eq | CompareOp::Ne), .. } => {
            false
        }
        Expr::Compare { left, right, .. } | Expr::AnyArray { left, array: right, .. } => {
            is_of_row(left) && is_of_row(right)
        }
        Expr::Greatest { args, .. } | Expr::Least { args, .. } => args.iter().all(is_of_row),
        _ => false,
    }
}

/// Returns whether `operand` has identifiers that a subquery has found, as opposed to a bound that
/// the statement or its client supplies.
fn is_from_subquery(operand: &Expr, reads_subquery: bool) -> bool {
    let mut is_found = false;
    operand.walk(&mut |part| {
        is_found |= match part {
            Expr::Column { .. } => reads_subquery,
            Expr::Param { index, .. } => (SUBQUERY_PARAM..OUTER_PARAM).contains(index),
            _ => false,
        }
    });
    is_found && matches!(operand.ty(), SqlType::Tid | SqlType::TidArray)
}

/// Returns the `0A000` error for a statement that orders the identifiers of the table `name`.
pub(crate) fn unordered_identifiers(name: &str) -> SqlError {
    SqlError::unsupported(format_args!("ordering the rows of table \"{name}\" by ctid"))
        .with_detail("Its ctid is computed from the primary key, not from the order of insertion.")
        .with_hint("Order by the primary key, or by a column that has the time of insertion.")
}
