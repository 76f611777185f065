//! Greedy join ordering for inner joins.
//!
//! ```text
//!   FROM a, b, c WHERE a.k = c.k AND b.k = c.k
//!
//!   Join                                   Join  b.k = c.k
//!   ├── Join  (cross product)         ──►  ├── Join  a.k = c.k
//!   │   ├── a                              │   ├── a
//!   │   └── b                              │   └── c
//!   └── c                                  └── b
//! ```
//!
//! The pair of inputs with the smallest estimated result is joined repeatedly until one plan
//! remains. Cross joins come last. The larger input goes on the left, because a hash join builds on
//! the right. The exception is an index join, where the small outer input goes on the left.
//!
//! A column that is equated with a unique key, directly or transitively, is assumed to reference it
//! and to have as many distinct values. For example, joining customers and suppliers on their
//! nation is estimated to be large, because there are few nations.

use std::collections::{BTreeMap, BTreeSet};

use basalt_expr::{CompareOp, Expr};
use basalt_plan::Logical;
use basalt_plan::logical::{Join, JoinKind};

use super::cardinality::{CardinalityEstimator, JoinInput};
use super::index_join;

/// The maximum number of inputs to reorder. While more remain, they are joined in the order
/// written.
const INPUTS_MAX: usize = 40;

/// A flattened tree of inner joins: its inputs and join conditions.
#[derive(Default)]
pub struct JoinGraph {
    /// Each input, with the positions of its columns in the concatenation of all inputs.
    pub inputs: Vec<(Logical, Vec<usize>)>,
    /// The join conditions, over the concatenated columns of all inputs.
    pub conditions: Vec<Expr>,
}

impl JoinGraph {
    /// Flattens the inner joins of `plan` into the graph, from left to right. `first` is the
    /// position of the plan's first column.
    pub fn flatten(&mut self, plan: Logical, first: usize) {
        match plan {
            Logical::Join(Join { kind: JoinKind::Inner, left, right, on, arguments })
                if arguments.is_empty() =>
            {
                let width = left.width();
                self.flatten(*left, first);
                self.flatten(*right, first + width);
                self.conditions.extend(on.into_iter().map(|mut on| {
                    on.rewrite(&mut |part| {
                        if let Expr::Column { index, .. } = part {
                            *index += first;
                        }
                    });
                    on
                }));
            }
            input => {
                let columns = (first..first + input.width()).collect();
                self.inputs.push((input, columns));
            }
        }
    }

    /// Builds the join tree. Also returns, for each of its output columns, the position in the
    /// concatenation of all inputs.
    pub fn join(self, estimator: CardinalityEstimator<'_>) -> (Logical, Vec<usize>) {
        let values = self.reference_cardinalities(estimator);
        let JoinGraph { mut inputs, mut conditions } = self;
        let mut rows: Vec<f64> = inputs.iter().map(|(input, _)| estimator.rows(input)).collect();
        while inputs.len() > 1 {
            let (left, right, result) = match inputs.len() <= INPUTS_MAX {
                true => smallest_pair(&inputs, &rows, &conditions, estimator, &values),
                false => (0, 1, rows[0].max(rows[1])),
            };
            rows.remove(left.max(right));
            rows[left.min(right)] = result.max(1.0);
            let (second, first) = if left < right {
                (inputs.remove(right), inputs.remove(left))
            } else {
                let first = inputs.remove(left);
                (inputs.remove(right), first)
            };
            let joined = join_pair(first, second, &mut conditions, estimator);
            inputs.insert(left.min(right), joined);
        }
        inputs.pop().unwrap_or((Logical::one_row(), Vec::new()))
    }

    /// Estimates the number of distinct values of columns that act as foreign keys, meaning non-key
    /// columns that the join conditions equate with a unique key. The result is keyed by column
    /// position.
    fn reference_cardinalities(&self, estimator: CardinalityEstimator<'_>) -> BTreeMap<usize, f64> {
        let mut classes: Vec<BTreeSet<usize>> = Vec::new();
        for condition in &self.conditions {
            let Expr::Compare { op: CompareOp::Eq, left, right } = condition else { continue };
            let (Expr::Column { index: left, .. }, Expr::Column { index: right, .. }) =
                (&**left, &**right)
            else {
                continue;
            };
            let mut class = BTreeSet::from([*left, *right]);
            classes.retain(|other| {
                let is_disjoint = other.is_disjoint(&class);
                if !is_disjoint {
                    class.extend(other);
                }
                is_disjoint
            });
            classes.push(class);
        }
        let key = |column: &usize| {
            let at = |columns: &[usize]| columns.iter().position(|known| known == column);
            let (input, at) =
                self.inputs.iter().find_map(|(input, columns)| Some((input, at(columns)?)))?;
            estimator.key_cardinality(input, at)
        };
        let mut values = BTreeMap::new();
        for class in classes {
            let fewest = class.iter().filter_map(key).reduce(f64::min);
            let references = class.iter().filter(|column| key(column).is_none());
            values.extend(references.filter_map(|column| Some((*column, fewest?))));
        }
        values
    }
}

/// Returns whether a condition reads only columns from the two lists.
fn reads_only(condition: &Expr, columns: [&[usize]; 2]) -> bool {
    condition.columns().all(|at| columns.iter().any(|known| known.contains(&at)))
}

/// Chooses the two `inputs` to join next, preferring the smallest estimated result under
/// `conditions`. Returns the left index, the right index and the estimated row count. `rows` holds
/// the estimated size of each input, and `values` overrides the estimated number of distinct values
/// of some columns.
fn smallest_pair(
    inputs: &[(Logical, Vec<usize>)],
    rows: &[f64],
    conditions: &[Expr],
    estimator: CardinalityEstimator<'_>,
    values: &BTreeMap<usize, f64>,
) -> (usize, usize, f64) {
    let mut best = (f64::INFINITY, true, (0, 1));
    for left in 0..inputs.len() {
        for right in left + 1..inputs.len() {
            let columns = [inputs[left].1.as_slice(), &inputs[right].1];
            let between: Vec<&Expr> =
                conditions.iter().filter(|condition| reads_only(condition, columns)).collect();
            let position = |side: usize| {
                move |column: usize| columns[side].iter().position(|known| *known == column)
            };
            let distinct = |column: usize| {
                if let Some(values) = values.get(&column) {
                    return *values;
                }
                let side = usize::from(!columns[0].contains(&column));
                let input = &inputs[[left, right][side]].0;
                position(side)(column).map_or(1.0, |at| estimator.distinct(input, at))
            };
            let sides: [JoinInput<'_>; 2] =
                [(&inputs[left].0, &position(0)), (&inputs[right].0, &position(1))];
            let selectivity = estimator.join_selectivity(&between, &distinct, sides);
            let result = rows[left] * rows[right] * selectivity;
            let is_cross = between.is_empty();
            if (is_cross, result) < (best.1, best.0) {
                let sides = if rows[left] < rows[right] { (right, left) } else { (left, right) };
                best = (result, is_cross, sides);
            }
        }
    }
    let (result, _, (left, right)) = best;
    (left, right, result)
}

/// Builds an inner join of two inputs, and moves into it all `conditions` that it can evaluate.
/// Each input, and the result, is a plan paired with the positions by which `conditions` refer to
/// its output columns.
fn join_pair(
    (left, mut columns): (Logical, Vec<usize>),
    (right, right_columns): (Logical, Vec<usize>),
    conditions: &mut Vec<Expr>,
    estimator: CardinalityEstimator<'_>,
) -> (Logical, Vec<usize>) {
    columns.extend(right_columns);
    let (mut on, rest): (Vec<Expr>, Vec<Expr>) =
        std::mem::take(conditions).into_iter().partition(|c| reads_only(c, [&columns, &[]]));
    *conditions = rest;
    for condition in &mut on {
        condition.rewrite(&mut |part| {
            if let Expr::Column { index, .. } = part {
                let at = columns.iter().position(|known| known == index);
                *index = at.expect("the column belongs to one of the join inputs");
            }
        });
    }
    let mut join = Join::new(JoinKind::Inner, left, right, on);
    swap_sides(&mut join, &mut columns);
    if !index_join::prefers_index_join(&join, estimator) {
        swap_sides(&mut join, &mut columns);
    }
    (Logical::Join(join), columns)
}

/// Swaps the sides of `join` and renumbers its conditions. `columns`, which has one entry per
/// output column of the join, is reordered to match.
fn swap_sides(join: &mut Join, columns: &mut [usize]) {
    let (left_width, right_width) = (join.left.width(), join.right.width());
    std::mem::swap(&mut join.left, &mut join.right);
    columns.rotate_left(left_width);
    renumber(&mut join.on, |at| if at < left_width { at + right_width } else { at - left_width });
}

/// Pushes a semi or anti join below the projection or join that produces its left input, if that
/// does not increase the rows to probe. Otherwise returns the join unchanged as `Err`.
pub fn push_down_semi_join(
    mut join: Join,
    estimator: CardinalityEstimator<'_>,
) -> Result<Logical, Join> {
    let width = join.left.width();
    let columns: Vec<usize> =
        join.on.iter().flat_map(Expr::columns).filter(|column| *column < width).collect();
    match *join.left {
        // Decorrelating an earlier subquery leaves such a projection.
        Logical::Project { input, exprs }
            if columns.iter().all(|at| matches!(exprs[*at], Expr::Column { .. })) =>
        {
            let inner_width = input.width();
            renumber(&mut join.on, |column| match (column.checked_sub(width), exprs.get(column)) {
                (None, Some(Expr::Column { index, .. })) => *index,
                (right, _) => inner_width + right.unwrap_or(0),
            });
            join.left = input;
            Ok(Logical::Project { input: Box::new(Logical::Join(join)), exprs })
        }
        // Never push one semi-join below another, because they would swap forever.
        Logical::Join(mut inner)
            if inner.kind != JoinKind::Full
                && !inner.kind.is_left_only()
                && inner.arguments.is_empty() =>
        {
            let split = inner.left.width();
            let to_left = columns.iter().all(|column| *column < split);
            let to_right = inner.kind == JoinKind::Inner && columns.iter().all(|at| *at >= split);
            let rows = estimator.rows(&Logical::Join(inner.clone()));
            let is_no_larger = |side: &Logical| estimator.rows(side) <= rows;
            if to_left && is_no_larger(&inner.left) {
                renumber(&mut join.on, |at| if at < width { at } else { at - width + split });
                join.left = inner.left;
                inner.left = Box::new(Logical::Join(join));
            } else if to_right && !to_left && is_no_larger(&inner.right) {
                renumber(&mut join.on, |column| column - split);
                join.left = inner.right;
                inner.right = Box::new(Logical::Join(join));
            } else {
                join.left = Box::new(Logical::Join(inner));
                return Err(join);
            }
            Ok(Logical::Join(inner))
        }
        left => {
            join.left = Box::new(left);
            Err(join)
        }
    }
}

fn renumber(exprs: &mut [Expr], position: impl Fn(usize) -> usize) {
    for expr in exprs {
        expr.rewrite(&mut |part| {
            if let Expr::Column { index, .. } = part {
                *index = position(*index);
            }
        });
    }
}
