//! Constant folding: evaluates constant subexpressions once, during planning, instead of once per
//! row.

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use basalt_fiber::preemption::charge;
use basalt_types::{Datum, SqlType};

use super::cast;
use super::context::{NoRow, with_detached_context};
use super::function::by_oid;
use super::functions::{REGEX_SUBSTRING, SIMILAR_SUBSTRING, SIMILAR_TO_ESCAPE};
use super::operator::OperatorAction;
use super::step_budget::COMPARISON_STEPS;
use super::tree::{CompareOp, Expr};

/// The number of bytes by which a folded value may exceed the constants that it replaces.
const GROWTH_BYTES_MAX: usize = 256;
/// The step budget for folding one node. More expensive work is left to execution, which can be
/// interrupted.
const STEPS_MAX: u64 = 100_000;
/// The length up to which an `IN` list keeps its form, in which the planner examines each value.
const IN_LIST_MAX: usize = 100;

impl Expr {
    /// Replaces each subexpression that does not depend on the row, parameters, session or time
    /// with its value. A subexpression that fails is left in place, so that it raises its error
    /// only if execution reaches it.
    #[must_use]
    pub fn fold(mut self) -> Expr {
        fold_tree(&mut self);
        self
    }

    /// Rewrites a long `IN` list as `= ANY (ARRAY[…])`, or `NOT IN` as `<> ALL`, if `is_fixed`
    /// holds for all of its elements. Returns the array, or `None` if the expression is unchanged.
    pub fn long_list_to_array(&mut self, is_fixed: impl Fn(&Expr) -> bool) -> Option<&mut Expr> {
        let Expr::InList { input, list, negated } = self else { return None };
        let element = list.get(IN_LIST_MAX)?.ty();
        let ty = element.array().filter(|ty| ty.element() == Some(element))?;
        let fits = |value: &Expr| {
            (value.ty() == element || cast::is_relabel(value.ty(), element)) && is_fixed(value)
        };
        if element.element().is_some()
            || list.len() > limits::ARRAY_ELEMENTS_MAX
            || !list.iter().all(fits)
        {
            return None;
        }
        let op = OperatorAction::Compare(if *negated { CompareOp::Ne } else { CompareOp::Eq });
        let array = Box::new(Expr::Array { elements: std::mem::take(list), ty });
        *self = Expr::AnyArray { left: input.clone(), op, array, all: *negated };
        self.children_mut().pop()
    }

    /// Returns the value if the expression is a constant, for example after [`Expr::fold`].
    pub fn as_constant(&self) -> Option<&Datum> {
        match self {
            Expr::Constant { value, .. } => Some(value),
            _ => None,
        }
    }

    /// Returns the position of the column if the expression is a plain column reference.
    pub fn column_position(&self) -> Option<usize> {
        match self {
            Expr::Column { index, .. } => Some(*index),
            _ => None,
        }
    }
}

/// Returns whether `expr` yields NULL whenever any operand is NULL.
fn is_strict(expr: &Expr) -> bool {
    match expr {
        Expr::Call { function, .. } => function.strict,
        Expr::Compare { .. } | Expr::Like { .. } | Expr::Field { .. } => true,
        _ => false,
    }
}

/// Folds `expr` bottom-up. Returns whether the tree still contains an operation on constants that
/// fails.
fn fold_tree(expr: &mut Expr) -> bool {
    expr.remove_mark();
    let mut has_failing = false;
    for child in expr.children_mut() {
        has_failing |= fold_tree(child);
    }
    // PostgreSQL evaluates all constant operands first, so a NULL does not hide a sibling's error.
    if !has_failing && is_strict(expr) && has_null_operand(expr) {
        *expr = Expr::null(expr.ty());
        return false;
    }
    inline_similar_substring(expr);
    simplify_collation(expr);
    if let Some(array) = expr.long_list_to_array(|value| value.as_constant().is_some()) {
        has_failing |= fold_node(array).is_err();
    }
    let fails = fold_node(expr).is_err_and(|error| is_planning_error(&error));
    (has_failing || fails) && expr.as_constant().is_none()
}

/// Folds one node whose operands are already folded. If evaluation fails, returns the error and
/// leaves the node unchanged.
fn fold_node(expr: &mut Expr) -> SqlResult<()> {
    if !is_immutable_operation(expr) {
        return Ok(());
    }
    match expr {
        Expr::And(operands) => fold_junction(operands, false),
        Expr::Or(operands) => fold_junction(operands, true),
        _ => {}
    }
    if let Expr::And(operands) | Expr::Or(operands) = expr
        && operands.len() == 1
    {
        *expr = operands.remove(0);
        return Ok(());
    }
    if expr.children().iter().any(|c| c.as_constant().is_none()) {
        return Ok(());
    }
    // Work in proportion to the statement's text is always allowed.
    let steps = STEPS_MAX + COMPARISON_STEPS * expr.children().len() as u64;
    let value = with_detached_context(steps, |context| {
        let value = expr.eval(&NoRow, context);
        // The steps count toward the planning of the statement, which has any number of nodes.
        charge(context.budget.spent().min(limits::VALUE_BYTES_MAX as u64) as usize);
        value
    })?;
    if may_replace(&value, expr) {
        *expr = Expr::Constant { value, ty: expr.ty() };
    }
    Ok(())
}

/// Returns whether PostgreSQL would also raise `error` while folding constants. That excludes
/// domain constraint violations, which PostgreSQL detects at execution time, and errors from
/// Basalt's own resource limits.
fn is_planning_error(error: &SqlError) -> bool {
    !matches!(
        error.state,
        SqlState::ProgramLimitExceeded | SqlState::CheckViolation | SqlState::NotNullViolation
    )
}

fn has_null_operand(expr: &Expr) -> bool {
    expr.children().iter().any(|operand| operand.as_constant() == Some(&Datum::Null))
}

/// Rewrites `substring(text, pattern, escape)` to `substring(text, similar_to_escape(pattern,
/// escape))`, as PostgreSQL's planner does. A constant pattern is then translated only once, and an
/// invalid escape is an error even if the text is NULL.
fn inline_similar_substring(expr: &mut Expr) {
    let Expr::Call { function, args } = expr else { return };
    if function.oid != SIMILAR_SUBSTRING || args.len() != 3 {
        return;
    }
    let (Some(substring), Some(translate)) = (by_oid(REGEX_SUBSTRING), by_oid(SIMILAR_TO_ESCAPE))
    else {
        return;
    };
    let mut pattern = Expr::Call { function: translate.into(), args: args.split_off(1) };
    // The error can be ignored, because execution raises it again.
    let _ = fold_node(&mut pattern);
    args.push(pattern);
    *function = substring.into();
}

/// Reduces nested [`Expr::Collate`] nodes to at most one, which is implicit. The difference matters
/// only during type checking, and would keep indexes from matching.
fn simplify_collation(expr: &mut Expr) {
    // A document has a collation only from this node.
    if let Expr::Collate { input, ty, .. } = expr
        && !ty.is_document()
    {
        let collation = ty.collation();
        *expr = std::mem::replace(&mut **input, Expr::bool(true)).with_collation(collation);
    }
}

/// Returns whether `expr` is an operation whose result depends only on its operands.
pub(crate) fn is_immutable_operation(expr: &Expr) -> bool {
    match expr {
        Expr::Constant { .. }
        | Expr::Column { .. }
        | Expr::Param { .. }
        | Expr::CaseOperand { .. } => false,
        Expr::Call { .. } | Expr::Cast { .. } => !expr.depends_on_session(),
        Expr::AnyArray { op: OperatorAction::Call(_), .. } => !expr.depends_on_session(),
        _ => true,
    }
}

/// Returns whether `value` is small enough to replace `expr`. Plans are cached, so they should not
/// hold the result of something like `repeat('x', 16000000)`.
fn may_replace(value: &Datum, expr: &Expr) -> bool {
    let constants = expr.children();
    let constants = constants.iter().filter_map(|child| child.as_constant());
    value.memory_bytes() <= GROWTH_BYTES_MAX + constants.map(Datum::memory_bytes).sum::<usize>()
}

/// Simplifies the operands of an AND (`decisive` is false) or an OR (`decisive` is true). A boolean
/// constant equal to `decisive` determines the result and replaces all operands. The opposite
/// constant has no effect and is dropped.
fn fold_junction(operands: &mut Vec<Expr>, decisive: bool) {
    let is = |e: &Expr, wanted: bool| e.as_constant() == Some(&Datum::Bool(wanted));
    if operands.iter().any(|e| is(e, decisive)) {
        *operands = vec![Expr::bool(decisive)];
        return;
    }
    operands.retain(|e| !is(e, !decisive));
    if operands.is_empty() {
        operands.push(Expr::constant(Datum::Bool(!decisive), SqlType::Bool));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ExprBuilder;

    fn int(v: i32) -> Expr {
        Expr::constant(Datum::Int4(v), SqlType::Int4)
    }

    #[test]
    fn only_constant_subexpressions_fold() {
        let mut b = ExprBuilder::default();
        let sum = b.binary("+", int(1), int(2)).unwrap();
        assert_eq!(sum.fold(), int(3));
        let column = Expr::column(0, SqlType::Int4);
        let two = b.binary("*", int(1), int(2)).unwrap();
        let mixed = b.binary("+", column.clone(), two).unwrap().fold();
        assert_eq!(mixed, b.binary("+", column, int(2)).unwrap());
        let now = b.call("now", vec![]).unwrap();
        assert_eq!(now.clone().fold(), now);
    }

    /// Checks that constant folding skips a call whose result would make the plan much larger than
    /// the query text.
    #[test]
    fn long_values_are_not_folded() {
        let mut b = ExprBuilder::default();
        let text = |length| Expr::constant(Datum::text("x".repeat(length)), SqlType::Text);
        let mut repeat = |text, times| b.call("repeat", vec![text, int(times)]).unwrap();
        assert_eq!(repeat(text(1), 200).fold(), text(200));
        assert!(repeat(text(1), 10_000).fold().as_constant().is_none());
        assert_eq!(repeat(text(10_000), 1).fold(), text(10_000));
        let nested = repeat(text(100), 100);
        assert!(repeat(nested, 100).fold().as_constant().is_none());
    }

    #[test]
    fn failing_parts_fail_only_when_reached() {
        let mut b = ExprBuilder::default();
        let bad = b.binary("/", int(1), int(0)).unwrap();
        assert_eq!(bad.clone().fold(), bad);
        let guarded = b.case(None, vec![(Expr::bool(true), int(1))], Some(bad)).unwrap().fold();
        assert!(guarded.as_constant().is_none());
        assert_eq!(
            with_detached_context(STEPS_MAX, |c| guarded.eval(&NoRow, c)).unwrap(),
            Datum::Int4(1)
        );
    }

    #[test]
    fn strict_functions_of_null_fold_to_null() {
        let mut b = ExprBuilder::default();
        let constant = b.binary("/", int(1), int(0)).unwrap();
        let failing = b.binary("+", constant, Expr::null(SqlType::Int4)).unwrap();
        assert_eq!(failing.clone().fold(), failing);
        let bad = b.binary("/", Expr::column(0, SqlType::Int4), int(0)).unwrap();
        let sum = b.binary("+", bad.clone(), Expr::null(SqlType::Int4)).unwrap();
        assert_eq!(sum.fold(), Expr::null(SqlType::Int4));
        let comparison = b.binary("<", bad, Expr::null(SqlType::Int4)).unwrap();
        assert_eq!(comparison.fold(), Expr::null(SqlType::Bool));
    }

    #[test]
    fn and_or_drop_redundant_operands() {
        let column = Expr::column(0, SqlType::Bool);
        let and = |others: Vec<Expr>| Expr::And(others).fold();
        assert_eq!(and(vec![Expr::bool(true), column.clone()]), column);
        assert_eq!(and(vec![Expr::bool(false), column.clone()]), Expr::bool(false));
        assert_eq!(Expr::Or(vec![Expr::bool(true), column.clone()]).fold(), Expr::bool(true));
        let null = Expr::null(SqlType::Bool);
        assert_eq!(and(vec![null.clone(), column.clone()]), Expr::And(vec![null, column]));
    }
}
