//! Binding of `GROUP BY`, including `GROUPING SETS`, `ROLLUP` and `CUBE`.
//!
//! ```text
//!   GROUP BY a, ROLLUP (b, c)         keys a, b, c       sets (a b c) (a b) (a)
//! ```
//!
//! With several items, the grouping sets are the cross product of the items' sets.

use std::collections::BTreeSet;

use basalt_ast::{self as ast, GroupItem};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;

use super::{SelectList, check_target_count};
use crate::bind::scope::ColumnLookup;
use crate::bind::{Binder, ExprBinder};

const SETS_MAX: usize = 4_096;
const CUBE_MAX: usize = 12;

/// A bound `GROUP BY` clause. The keys are expressions over the ungrouped rows.
#[derive(Default)]
pub(in crate::bind) struct GroupBy {
    pub keys: Vec<Expr>,
    /// The output column that each key stands for, if there are grouping sets. Two output columns
    /// with one expression are separate keys, because a set can include only one of them.
    pub outputs: Vec<Option<usize>>,
    /// The grouping sets, each a list of indexes into `keys`. `None` for a plain `GROUP BY`.
    pub sets: Option<Vec<Vec<usize>>>,
}

/// An unbound item of a `GROUP BY` list.
enum GroupByItem<'q> {
    Key(&'q ast::Expr),
    /// The grouping sets that the item expands to, each a list of key expressions.
    Sets(Vec<Vec<&'q ast::Expr>>),
}

impl Binder<'_> {
    /// Binds a `GROUP BY` clause, whose items may refer to the select list `outputs`. Returns
    /// `None` if the query has no such clause.
    pub(in crate::bind) fn group_by(
        &mut self,
        select: &ast::Select,
        outputs: &SelectList,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<GroupBy>> {
        if select.group_by.is_empty() {
            return Ok(None);
        }
        let (aggregates, column_ref_count) = (at.aggregates.take(), at.column_refs.len());
        at.clause = "GROUP BY";
        let mut group_by = GroupBy::default();
        let mut sets = vec![Vec::new()];
        let has_sets = select.group_by.iter().any(|item| !matches!(item, GroupItem::Expr(_)));
        for item in &select.group_by {
            let alternatives = match expand_item(item)? {
                GroupByItem::Key(key) => vec![vec![key]],
                GroupByItem::Sets(sets) => sets,
            };
            let mut bound = Vec::with_capacity(alternatives.len());
            for set in alternatives {
                let mut key_indexes = Vec::with_capacity(set.len());
                for item in set {
                    let (keys, named) = self.group_keys(item, outputs, at)?;
                    for key in keys {
                        let is_key = |index: &usize| outputs.exprs[*index].is_identical(&key);
                        let mut candidates = named.into_iter().chain(0..outputs.exprs.len());
                        let output = has_sets.then(|| candidates.find(is_key)).flatten();
                        key_indexes.push(self.add_group_key(key, output, &mut group_by)?);
                    }
                }
                bound.push(key_indexes);
            }
            sets = cross_product(&sets, &bound)?;
        }
        if select.has_distinct_groups {
            let mut seen = BTreeSet::new();
            sets.retain(|set| seen.insert(set.iter().copied().collect::<BTreeSet<usize>>()));
        }
        at.aggregates = aggregates;
        at.column_refs.truncate(column_ref_count);
        Ok(Some(GroupBy { sets: has_sets.then_some(sets), ..group_by }))
    }

    /// Returns the index in `group_by` of `key`, which stands for `output`, appending it if it is
    /// new. Rejects keys that contain aggregates or window functions.
    fn add_group_key(
        &mut self,
        mut key: Expr,
        output: Option<usize>,
        group_by: &mut GroupBy,
    ) -> SqlResult<usize> {
        let GroupBy { keys, outputs, .. } = group_by;
        self.unknown_to_text(&mut key)?;
        let has = |columns: std::ops::Range<usize>| key.columns().any(|at| columns.contains(&at));
        if has(crate::bind::WINDOW_COLUMN..crate::bind::SET_COLUMN) {
            let message = "window functions are not allowed in GROUP BY";
            return Err(SqlError::new(SqlState::WindowingError, message));
        }
        if has(crate::bind::AGGREGATE_COLUMN..usize::MAX) {
            let message = "aggregate functions are not allowed in GROUP BY";
            return Err(SqlError::new(SqlState::GroupingError, message));
        }
        check_target_count(keys.len())?;
        let existing =
            (0..keys.len()).find(|at| outputs[*at] == output && keys[*at].is_identical(&key));
        Ok(existing.unwrap_or_else(|| {
            outputs.push(output);
            keys.push(key);
            keys.len() - 1
        }))
    }

    /// Binds one `GROUP BY` item and returns its grouping keys. The item is interpreted, in order
    /// of preference, as a position in the select list `outputs`, an input column, an output column
    /// name or an expression. It yields one key, or one per field if it names an output that is a
    /// row constructor. Also returns the index of the output that it names.
    fn group_keys(
        &mut self,
        item: &ast::Expr,
        outputs: &SelectList,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<(Vec<Expr>, Option<usize>)> {
        let item = item.without_parens();
        if let Some(index) = self.output_position(item, &outputs.columns, at.clause)? {
            return Ok((outputs.comparison_exprs(index), Some(index)));
        }
        if let ast::Expr::Identifier(ident) = item
            && at.scope.column(&ident.value) == ColumnLookup::NotFound
            && let Some(index) = self.output_named(ident, outputs)?
        {
            self.record_output_name(ident, index);
            return Ok((outputs.comparison_exprs(index), Some(index)));
        }
        Ok((vec![self.expr(item, at)?], None))
    }
}

fn expand_item(item: &GroupItem) -> SqlResult<GroupByItem<'_>> {
    Ok(GroupByItem::Sets(match item {
        GroupItem::Expr(key) => return Ok(GroupByItem::Key(key)),
        GroupItem::List(keys) => vec![keys.iter().collect()],
        GroupItem::Rollup(groups) => rollup(&by_reference(groups)),
        GroupItem::Cube(groups) => cube(&by_reference(groups))?,
        GroupItem::Sets(items) => {
            let mut sets = Vec::new();
            for item in items {
                match expand_item(item)? {
                    GroupByItem::Key(key) => sets.push(vec![key]),
                    GroupByItem::Sets(inner) => sets.extend(inner),
                }
            }
            sets
        }
    }))
}

fn by_reference(groups: &[Vec<ast::Expr>]) -> Vec<Vec<&ast::Expr>> {
    groups.iter().map(|group| group.iter().collect()).collect()
}

/// Returns the grouping sets of `ROLLUP`: every prefix of `groups`, from the longest to the empty
/// one.
fn rollup<'q>(groups: &[Vec<&'q ast::Expr>]) -> Vec<Vec<&'q ast::Expr>> {
    (0..=groups.len()).rev().map(|count| groups[..count].concat()).collect()
}

/// Returns the grouping sets of `CUBE`: every subset of `groups`.
fn cube<'q>(groups: &[Vec<&'q ast::Expr>]) -> SqlResult<Vec<Vec<&'q ast::Expr>>> {
    if groups.len() > CUBE_MAX {
        let message = format!("CUBE is limited to {CUBE_MAX} elements");
        return Err(SqlError::new(SqlState::TooManyColumns, message));
    }
    let chosen = |choice: usize| {
        let groups = groups.iter().enumerate().filter(|(at, _)| choice & (1 << at) != 0);
        groups.flat_map(|(_, group)| group.iter().copied()).collect()
    };
    Ok((0..1 << groups.len()).rev().map(chosen).collect())
}

/// Returns the cross product of two lists of grouping sets: the union of each left set with each
/// right set. Returns `54001` if there would be more than [`SETS_MAX`].
fn cross_product(left: &[Vec<usize>], right: &[Vec<usize>]) -> SqlResult<Vec<Vec<usize>>> {
    if left.len().saturating_mul(right.len()) > SETS_MAX {
        let message = format!("too many grouping sets present (maximum {SETS_MAX})");
        return Err(SqlError::new(SqlState::StatementTooComplex, message));
    }
    let pairs = left.iter().flat_map(|l| right.iter().map(move |r| (l, r)));
    let joined = pairs.map(|(l, r)| {
        let mut set = l.clone();
        for key in r {
            if !set.contains(key) {
                set.push(*key);
            }
        }
        set
    });
    Ok(joined.collect())
}
