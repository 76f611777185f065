//! Outer join simplification: a join whose padded rows are all filtered out need not produce them.
//!
//! ```text
//!   a LEFT JOIN b ON … WHERE b.x = 1        ──►        a JOIN b ON … WHERE b.x = 1
//! ```
//!
//! Source: C. Galindo-Legaria and A. Rosenthal, "Outerjoin Simplification and Reordering for Query
//! Optimization", 1997.

use std::collections::BTreeSet;

use basalt_expr::Expr;
use basalt_expr::operator::OperatorAction;
use basalt_plan::Logical;
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{Join, JoinKind, Scan};

use super::search::renumber;

type Columns = BTreeSet<usize>;

/// Sets of columns. A row is needed only if each set has a column that is not NULL. For example,
/// `a = 1 AND (b = 2 OR c = 3)` requires `{a}` and `{b, c}`.
type Required = Vec<Columns>;

/// The number of sets that each side of an `OR` contributes, because their pairs multiply.
const SETS_MAX: usize = 8;

/// Turns outer joins into inner joins, and full joins into left joins, where no result changes.
pub fn simplify_outer_joins(plan: &mut Logical) {
    simplify(plan, Required::new());
}

/// Simplifies `plan`, of which only the rows with the `required` columns are needed.
fn simplify(plan: &mut Logical, mut required: Required) {
    match plan {
        Logical::Filter { input, conditions } => {
            required.extend(conditions.iter().flat_map(required_by));
            simplify(input, required);
        }
        Logical::Project { input, exprs } if !exprs.iter().any(Expr::is_volatile) => {
            let below = |set: &Columns| any_of(set.iter().map(|at| each_of(&exprs[*at])));
            simplify(input, required.iter().flat_map(below).collect());
        }
        Logical::Mark(mark) => {
            let column = mark.input.width();
            required.retain(|set| !set.contains(&column));
            simplify(&mut mark.input, required);
            simplify_outer_joins(&mut mark.subquery);
        }
        Logical::Sort { input, .. } => simplify(input, required),
        Logical::Join(join) if join.kind == JoinKind::Full && needs_only_right(join, &required) => {
            let (width, right_width) = (join.left.width(), join.right.width());
            let swapped = |at: usize| at.checked_sub(width).unwrap_or(at + right_width);
            let types = join.left.types().into_iter().chain(join.right.types());
            let exprs = types.enumerate().map(|(at, ty)| Expr::column(swapped(at), ty)).collect();
            join.on.iter_mut().for_each(|condition| renumber(condition, swapped));
            std::mem::swap(&mut join.left, &mut join.right);
            join.kind = JoinKind::Left;
            *plan = Logical::Project {
                input: Box::new(std::mem::replace(plan, Logical::one_row())),
                exprs,
            };
            simplify(plan, required);
        }
        Logical::Join(join) => simplify_join(join, required),
        other => other.inputs_mut().into_iter().for_each(simplify_outer_joins),
    }
}

fn needs_only_right(join: &Join, required: &Required) -> bool {
    let width = join.left.width();
    let needs =
        |is_right: bool| required.iter().any(|set| set.iter().all(|at| (*at >= width) == is_right));
    join.arguments.is_empty() && needs(true) && !needs(false)
}

fn simplify_join(join: &mut Join, mut required: Required) {
    let width = join.left.width();
    let is_left = |set: &Columns| set.iter().all(|at| *at < width);
    let is_right = |set: &Columns| set.iter().all(|at| *at >= width);
    let (needs_left, needs_right) = (required.iter().any(is_left), required.iter().any(is_right));
    join.kind = match join.kind {
        JoinKind::Left if needs_right => JoinKind::Inner,
        JoinKind::Full if needs_left && needs_right => JoinKind::Inner,
        JoinKind::Full if needs_left => JoinKind::Left,
        kind => kind,
    };
    // The conditions remove rows only from a side that the join does not preserve.
    let removes = |set: &Columns| match join.kind {
        JoinKind::Inner | JoinKind::Semi => true,
        JoinKind::Left | JoinKind::Anti => is_right(set),
        JoinKind::Full => false,
    };
    if join.kind == JoinKind::Full {
        required.clear();
    }
    required.extend(join.on.iter().flat_map(required_by).filter(removes));
    let right = required.iter().filter(|set| is_right(set));
    let right = right.map(|set| set.iter().map(|at| at - width).collect()).collect();
    required.retain(is_left);
    simplify(&mut join.left, required);
    simplify(&mut join.right, right);
}

/// Returns whether `expr` is a column that is certain not to be NULL in any row of `plan`.
pub fn is_never_null(plan: &Logical, expr: &Expr) -> bool {
    let Expr::Column { index: at, ty, .. } = *expr else { return false };
    match plan {
        Logical::Scan(Scan { relation: Relation::Table(table), columns, .. }) => {
            !table.columns[columns[at]].nullable
        }
        Logical::Filter { input, conditions } => {
            conditions.iter().flat_map(required_by).any(|set| set == Columns::from([at]))
                || is_never_null(input, expr)
        }
        Logical::Project { input, exprs } => is_never_null(input, &exprs[at]),
        Logical::Mark(mark) => at < mark.input.width() && is_never_null(&mark.input, expr),
        Logical::Distinct { input, .. }
        | Logical::Sort { input, .. }
        | Logical::Limit { input, .. } => is_never_null(input, expr),
        Logical::Join(join) => match at.checked_sub(join.left.width()) {
            None => join.kind != JoinKind::Full && is_never_null(&join.left, expr),
            Some(at) => {
                join.kind == JoinKind::Inner && is_never_null(&join.right, &Expr::column(at, ty))
            }
        },
        _ => false,
    }
}

/// Returns the requirements that a row meets if `condition` is true.
fn required_by(condition: &Expr) -> Required {
    match condition {
        Expr::And(all) => all.iter().flat_map(required_by).collect(),
        Expr::Or(any) => any_of(any.iter().map(required_by)),
        Expr::IsNull { input, negated: true }
        | Expr::AnyArray { left: input, op: OperatorAction::Compare(_), all: false, .. } => {
            each_of(input)
        }
        other => each_of(other),
    }
}

/// Returns the requirements that a row meets if `expr` is not NULL.
fn each_of(expr: &Expr) -> Required {
    nulled_by(expr).into_iter().map(|at| Columns::from([at])).collect()
}

/// Returns the requirements that a row meets if it meets any of the `alternatives`.
fn any_of(alternatives: impl Iterator<Item = Required>) -> Required {
    let smallest = |mut sets: Required| {
        sets.sort_by(|a, b| a.len().cmp(&b.len()).then_with(|| a.cmp(b)));
        sets.dedup();
        sets.truncate(SETS_MAX);
        sets
    };
    let either = |first: Required, second: Required| {
        smallest(first.iter().flat_map(|a| second.iter().map(move |b| a | b)).collect())
    };
    alternatives.map(smallest).reduce(either).unwrap_or_default()
}

/// Returns the columns that make `expr` NULL if they are NULL.
fn nulled_by(expr: &Expr) -> Columns {
    match expr {
        Expr::Column { index, .. } => Columns::from([*index]),
        Expr::Compare { left, right, .. } | Expr::Like { input: left, pattern: right, .. } => {
            &nulled_by(left) | &nulled_by(right)
        }
        Expr::Call { function, args } if function.strict => {
            args.iter().flat_map(nulled_by).collect()
        }
        Expr::Cast { input, .. }
        | Expr::Collate { input, .. }
        | Expr::Not(input)
        | Expr::InList { input, .. } => nulled_by(input),
        _ => Columns::new(),
    }
}
