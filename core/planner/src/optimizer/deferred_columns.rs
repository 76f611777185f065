//! Deferral of the columns of a view or subquery that divide or convert, and so fail for some rows.
//!
//! PostgreSQL substitutes such a column where it is used. It is therefore not computed for the rows
//! that a join discards, or in a branch of `CASE` that is not taken.
//!
//! ```text
//!   Join  o.st = st.id                      Project  total / qty, …
//!   ├── Project  total / qty, st     ──►    └── Join  o.st = st.id
//!   │   └── Scan o                              ├── Scan o
//!   └── Scan st                                 └── Scan st
//! ```

use basalt_catalog::ddl::remap_columns;
use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_plan::logical::JoinKind;

use super::decorrelate::can_fail;
use super::inlines_within_limits;
use super::predicate_pushdown::substitute;

/// Moves the projections that [may fail](converts_or_divides) above joins, and into conditional
/// expressions.
pub fn defer_failing_columns(plan: &mut Logical) {
    plan.inputs_mut().into_iter().for_each(defer_failing_columns);
    match plan {
        Logical::Join(join) if join.arguments.is_empty() => {
            let kind = join.kind;
            lift_above_join(plan, kind);
        }
        Logical::Mark(_) | Logical::Filter { .. } => lift_above_test(plan),
        Logical::Project { input, exprs } => merge_into(input, exprs.iter_mut().collect()),
        Logical::Aggregate(group) => {
            let in_calls = group.calls.iter_mut().flat_map(|call| call.exprs_mut());
            merge_into(&mut group.input, group.keys.iter_mut().chain(in_calls).collect());
        }
        _ => {}
    }
}

/// Returns whether `expr` has a division or a cast that can fail for some rows.
pub(super) fn converts_or_divides(expr: &Expr) -> bool {
    let mut is_found = false;
    expr.walk(&mut |part| {
        is_found |= match part {
            Expr::Call { function, args } => {
                (function.name.ends_with("div") || function.name.ends_with("mod"))
                    && args.last().is_some_and(Expr::reads_columns)
            }
            Expr::Cast { input, .. } => input.ty().info().category == 'S' && can_fail(part),
            _ => false,
        };
    });
    is_found
}

/// Returns the expressions of `plan` if it is a projection that should be deferred, and can be.
fn deferred_projection(plan: &Logical) -> Option<&[Expr]> {
    let Logical::Project { input, exprs } = plan else { return None };
    let is_movable = |expr: &Expr| !expr.is_volatile() && !expr.calls_user_code();
    (!input.is_one_row() && exprs.iter().any(converts_or_divides) && exprs.iter().all(is_movable))
        .then_some(exprs)
}

/// Replaces the projection `plan` with its input.
fn remove_projection(plan: &mut Logical) {
    if let Logical::Project { input, .. } = plan {
        *plan = std::mem::replace(input, Logical::one_row());
    }
}

/// Substitutes the projection `input` into its `readers` if it is deferred.
fn merge_into(input: &mut Logical, readers: Vec<&mut Expr>) {
    let Some(exprs) = deferred_projection(input) else { return };
    if !readers.iter().all(|reader| inlines_within_limits(reader, exprs)) {
        return;
    }
    for reader in readers {
        *reader = substitute(std::mem::replace(reader, Expr::bool(true)), exprs);
    }
    remove_projection(input);
}

/// Moves a deferred projection above `plan`, a mark join or a filter, unless that computes it
/// anyway.
fn lift_above_test(plan: &mut Logical) {
    let deferred = |input: &Logical| deferred_projection(input).map(<[Expr]>::to_vec);
    let (exprs, readers) = match plan {
        Logical::Mark(mark) => (deferred(&mark.input), mark.input_exprs_mut()),
        Logical::Filter { input, conditions } => (deferred(input), conditions.iter_mut().collect()),
        _ => return,
    };
    let Some(mut exprs) = exprs else { return };
    let is_computed = |at: usize| exprs[at].column_position().is_none();
    if readers.iter().any(|reader| reader.columns().any(is_computed)) {
        return;
    }
    for reader in readers {
        *reader = substitute(std::mem::replace(reader, Expr::bool(true)), &exprs);
    }
    match plan {
        Logical::Mark(mark) => {
            remove_projection(&mut mark.input);
            exprs.push(Expr::column(mark.input.width(), mark.ty));
        }
        Logical::Filter { input, .. } => remove_projection(input),
        _ => {}
    }
    *plan =
        Logical::Project { input: Box::new(std::mem::replace(plan, Logical::one_row())), exprs };
}

/// Returns whether `expr` is NULL in a row whose columns are all NULL.
fn is_strict(expr: &Expr) -> bool {
    match expr {
        Expr::Column { .. } => true,
        Expr::Call { function, args } => function.strict && args.iter().any(is_strict),
        Expr::Cast { .. } | Expr::Collate { .. } | Expr::Compare { .. } | Expr::Not(_) => {
            expr.children().into_iter().any(is_strict)
        }
        _ => false,
    }
}

/// Splits the deferred projection `plan` in two, of which the upper one computes only [strict
/// expressions](is_strict), and so can move above an outer join.
fn separate_strict_columns(plan: &mut Logical) {
    if deferred_projection(plan).is_none_or(|exprs| exprs.iter().all(is_strict)) {
        return;
    }
    let Logical::Project { input, exprs } = plan else { return };
    let columns = (0..).zip(input.types()).map(|(at, ty)| Expr::column(at, ty));
    let mut below = Vec::from_iter(columns);
    for expr in exprs.iter_mut().filter(|expr| !is_strict(expr)) {
        let column = Expr::Column { index: below.len(), ty: expr.ty(), typmod: expr.typmod() };
        below.push(std::mem::replace(expr, column));
    }
    let rows = Box::new(std::mem::replace(&mut **input, Logical::one_row()));
    **input = Logical::Project { input: rows, exprs: below };
}

/// Moves the deferred projections of the inputs of the join `plan` above it, unless the join
/// computes them anyway. On a side that it extends with NULLs, only strict expressions move.
fn lift_above_join(plan: &mut Logical, kind: JoinKind) {
    let may_lift = [true, !kind.is_left_only()];
    let Logical::Join(join) = plan else { return };
    if deferred_projection(&join.left).or(deferred_projection(&join.right)).is_none() {
        return;
    }
    if kind == JoinKind::Full {
        separate_strict_columns(&mut join.left);
    }
    if matches!(kind, JoinKind::Left | JoinKind::Full) {
        separate_strict_columns(&mut join.right);
    }
    let (mut outputs, mut width, mut is_lifted) = (Vec::new(), 0, false);
    for (side, may_lift) in [&mut join.left, &mut join.right].into_iter().zip(may_lift) {
        let first = outputs.len();
        let is_unread = |exprs: &&[Expr]| {
            let mut read = join.on.iter().flat_map(Expr::columns);
            read.all(|at| {
                let own = at.checked_sub(first).and_then(|at| exprs.get(at));
                own.is_none_or(|expr| expr.column_position().is_some())
            })
        };
        let exprs = match deferred_projection(side).filter(|_| may_lift).filter(is_unread) {
            Some(exprs) => {
                let exprs = exprs.to_vec();
                remove_projection(side);
                is_lifted = true;
                exprs
            }
            None => (0..).zip(side.types()).map(|(at, ty)| Expr::column(at, ty)).collect(),
        };
        outputs.extend(exprs.into_iter().map(|expr| remap_columns(expr, |at| at + width)));
        width += side.width();
    }
    if is_lifted {
        join.on = join.on.drain(..).map(|condition| substitute(condition, &outputs)).collect();
        if kind.is_left_only() {
            outputs.truncate(outputs.len() - join.right.width());
        }
        let input = Box::new(std::mem::replace(plan, Logical::one_row()));
        *plan = Logical::Project { input, exprs: outputs };
    }
}
