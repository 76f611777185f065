//! Late projection: computes expressions that the sort does not need after the sort, in sorted
//! order and only for the rows that are returned.
//!
//! ```text
//!   Limit 20                                        Limit 20
//!   └─ Sort by created                              └─ Project  id, name, created
//!      └─ Project  id, #mark, created                  └─ Mark name, sets $1 = author
//!         └─ Mark name, sets $1 = author     ──►          └─ Sort by created
//!            ├─ Scan post                                    └─ Project  id, NULL, created, author
//!            └─ Scan author  id = $1                            └─ Scan post
//! ```
//!
//! PostgreSQL does the same for subqueries under a LIMIT. The binder also moves volatile functions
//! after any ORDER BY, so that `SELECT nextval('s') … ORDER BY name` numbers the rows in name
//! order.

use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_plan::logical::{Mark, SortKey};
use basalt_types::SqlType;

use super::cardinality::Estimator;
use super::decorrelate::as_left_join;
use super::mark_columns;

/// The expressions and subqueries of a projection that are postponed, typically until after a sort,
/// so that they are computed only for the rows that are returned.
pub struct LateProjection {
    marks: Vec<Mark>,
    exprs: Vec<Expr>,
}

impl LateProjection {
    /// Splits a projection into the expressions to compute before a sort and the ones to postpone,
    /// which `is_late` selects. `types` are the input column types.
    ///
    /// The early expressions keep every output position, with NULL for the postponed ones, and
    /// append the inputs that the postponed ones need. The result columns of the subqueries in
    /// `marks` follow the input columns, and only postponed expressions may read them.
    pub fn split(
        exprs: Vec<Expr>,
        is_late: &[bool],
        types: &[SqlType],
        mut marks: Vec<Mark>,
    ) -> (Vec<Expr>, LateProjection) {
        let mut needed = vec![false; types.len() + marks.len()];
        let late = exprs.iter().zip(is_late).filter(|(_, is_late)| **is_late);
        late.for_each(|(expr, _)| mark_columns(expr, &mut needed));
        let in_marks = marks.iter_mut().flat_map(Mark::input_exprs_mut);
        in_marks.for_each(|expr| mark_columns(expr, &mut needed));
        needed[types.len()..].fill(true);
        let mut next = exprs.len();
        let positions = needed.iter().map(|needed| {
            next += usize::from(*needed);
            next - 1
        });
        let positions: Vec<usize> = positions.collect();
        marks
            .iter_mut()
            .flat_map(Mark::input_exprs_mut)
            .for_each(|expr| renumber(expr, &positions));

        let (mut first, mut second) = (Vec::with_capacity(next), Vec::with_capacity(exprs.len()));
        for (index, (mut expr, is_late)) in exprs.into_iter().zip(is_late).enumerate() {
            let (ty, typmod) = (expr.ty(), expr.typmod());
            if *is_late {
                renumber(&mut expr, &positions);
                first.push(Expr::null(ty));
                second.push(expr);
            } else {
                first.push(expr);
                second.push(Expr::Column { index, ty, typmod });
            }
        }
        let passed = types.iter().enumerate().filter(|(at, _)| needed[*at]);
        first.extend(passed.map(|(at, ty)| Expr::column(at, *ty)));
        (first, LateProjection { marks, exprs: second })
    }

    /// Adds the postponed subqueries and expressions on top of `plan`, which must output the early
    /// expressions returned by [`LateProjection::split`].
    pub fn apply(self, plan: Logical) -> Logical {
        let input = Box::new(self.marks.into_iter().fold(plan, with_mark));
        Logical::Project { input, exprs: self.exprs }
    }
}

fn with_mark(input: Logical, mark: Mark) -> Logical {
    Logical::Mark(Mark { input: Box::new(input), ..mark })
}

fn renumber(expr: &mut Expr, positions: &[usize]) {
    expr.rewrite(&mut |part| {
        if let Expr::Column { index, .. } = part {
            *index = positions[*index];
        }
    });
}

/// Moves select list subqueries above the sort under each LIMIT in a plan, so that they run only
/// for the rows that are returned.
pub fn postpone_subqueries(mut plan: Logical, estimator: &Estimator<'_>) -> Logical {
    for input in plan.inputs_mut() {
        let taken = std::mem::replace(input, Logical::one_row());
        *input = postpone_subqueries(taken, estimator);
    }
    if let Logical::Limit { input, limit: Some(limit), offset } = &mut plan {
        let wanted = estimator.limit_rows(limit, offset.as_ref());
        let taken = std::mem::replace(&mut **input, Logical::one_row());
        **input = below_limit(taken, wanted, estimator);
    }
    plan
}

/// Moves select list subqueries above the sort in a plan of which only the first `wanted` rows are
/// needed.
fn below_limit(plan: Logical, wanted: f64, estimator: &Estimator<'_>) -> Logical {
    match plan {
        Logical::Project { input, exprs } => {
            Logical::Project { input: Box::new(below_limit(*input, wanted, estimator)), exprs }
        }
        Logical::LockRows { input, tables } => {
            Logical::LockRows { input: Box::new(below_limit(*input, wanted, estimator)), tables }
        }
        Logical::Sort { input, keys } => match *input {
            Logical::Project { input, exprs } if matches!(*input, Logical::Mark(_)) => {
                move_above_sort(*input, exprs, keys, wanted, estimator)
            }
            input => Logical::Sort { input: Box::new(input), keys },
        },
        other => other,
    }
}

/// Builds a plan that projects `exprs` from `plan` and sorts by `keys`, with the per-row subqueries
/// (mark joins) at the top of `plan` postponed until after the sort. A subquery stays below the
/// sort if a key depends on it, or if it is cheaper as a join even when only `wanted` rows are
/// returned.
fn move_above_sort(
    mut plan: Logical,
    mut exprs: Vec<Expr>,
    keys: Vec<SortKey>,
    wanted: f64,
    estimator: &Estimator<'_>,
) -> Logical {
    let mut marks = Vec::new();
    while let Logical::Mark(mut mark) = plan {
        let is_join = as_left_join(&mark, wanted, estimator).is_some();
        plan = std::mem::replace(&mut *mark.input, Logical::one_row());
        marks.push((mark, !is_join));
    }
    marks.reverse();
    let width = plan.width();
    // Determine which columns are computed before the sort, starting from the choice made for each
    // mark join.
    let mut is_early = vec![true; width];
    is_early.extend(marks.iter().map(|(_, is_late)| !is_late));
    let of_keys = keys.iter().flat_map(|key| key.expr.columns());
    of_keys.for_each(|column| mark_columns(&exprs[column], &mut is_early));
    for (at, (mark, _)) in marks.iter_mut().enumerate().rev() {
        if is_early[width + at] {
            mark.input_exprs_mut().iter().for_each(|expr| mark_columns(expr, &mut is_early));
        }
    }
    let early = is_early.iter().filter(|is_early| **is_early).count();
    let (mut next_early, mut next_late) = (0, early);
    let positions = is_early.iter().map(|is_early| {
        let next = if *is_early { &mut next_early } else { &mut next_late };
        *next += 1;
        *next - 1
    });
    let positions: Vec<usize> = positions.collect();
    let is_late: Vec<bool> =
        exprs.iter().map(|expr| expr.columns().any(|column| !is_early[column])).collect();
    exprs.iter_mut().for_each(|expr| renumber(expr, &positions));
    let mut late = Vec::new();
    for (at, (mut mark, _)) in marks.into_iter().enumerate() {
        mark.input_exprs_mut().into_iter().for_each(|expr| renumber(expr, &positions));
        match is_early[width + at] {
            true => plan = with_mark(plan, mark),
            false => late.push(mark),
        }
    }
    if late.is_empty() {
        let input = Box::new(Logical::Project { input: Box::new(plan), exprs });
        return Logical::Sort { input, keys };
    }
    let (first, late) = LateProjection::split(exprs, &is_late, &plan.types(), late);
    let input = Box::new(Logical::Project { input: Box::new(plan), exprs: first });
    late.apply(Logical::Sort { input, keys })
}
