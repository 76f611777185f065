//! Binding of `GROUP BY`, including `GROUPING SETS`, `ROLLUP` and `CUBE`.
//!
//! ```text
//!   GROUP BY a, ROLLUP (b, c)         keys a, b, c       sets (a b c) (a b) (a)
//! ```
//!
//! With several items, the grouping sets are the cross product of the items' sets. Each
//! written key is bound once, however many sets have it.

use std::collections::BTreeSet;

use basalt_ast::{self as ast, GroupItem};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_fiber::preemption::{charge, retain};
use basalt_plan::GroupingSet;

use super::{SelectList, check_target_count};
use crate::bind::scope::ColumnLookup;
use crate::bind::{AGGREGATE_COLUMN, Binder, ExprBinder, SET_COLUMN, WINDOW_COLUMN};

const SETS_MAX: usize = 4_096;
const CUBE_MAX: usize = 12;
/// The planning steps of comparing two expressions, most of which differ at once.
pub(super) const COMPARISON_STEPS: usize = 4;

/// A bound `GROUP BY` clause. The keys are expressions over the ungrouped rows.
#[derive(Default)]
pub(in crate::bind) struct GroupBy {
    pub keys: Vec<Expr>,
    /// The output column that each key stands for, if there are grouping sets. Two output columns
    /// with one expression are separate keys, because a set can include only one of them.
    pub outputs: Vec<Option<usize>>,
    /// The grouping sets, which have indexes into `keys`. `None` for a plain `GROUP BY`.
    pub sets: Option<Vec<GroupingSet>>,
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
        let has_sets = select.group_by.iter().any(|item| !matches!(item, GroupItem::Expr(_)));
        let mut bind = |items: &[ast::Expr]| -> SqlResult<GroupingSet> {
            let mut set = GroupingSet::default();
            for item in items {
                let (keys, named) = self.group_keys(item, outputs, at)?;
                for key in keys {
                    charge(COMPARISON_STEPS * (outputs.exprs.len() + group_by.keys.len()));
                    let is_key = |index: &usize| outputs.exprs[*index].is_identical(&key);
                    let mut candidates = named.into_iter().chain(0..outputs.exprs.len());
                    let output = has_sets.then(|| candidates.find(is_key)).flatten();
                    check_grouping_key(&key, at)?;
                    set.insert(self.add_group_key(key, output, &mut group_by)?);
                }
            }
            Ok(set)
        };
        let mut sets = vec![GroupingSet::default()];
        for item in &select.group_by {
            sets = cross_product(&sets, &expand_item(item, &mut bind)?)?;
        }
        if select.has_distinct_groups {
            let mut seen = BTreeSet::new();
            sets.retain(|set| seen.insert(set.clone()));
        }
        retain(sets.len() * (size_of::<GroupingSet>() + group_by.keys.len() / 8));
        at.aggregates = aggregates;
        at.column_refs.truncate(column_ref_count);
        Ok(Some(GroupBy { sets: has_sets.then_some(sets), ..group_by }))
    }

    /// Returns the index in `group_by` of `key`, which stands for `output`, appending it if it is
    /// new.
    fn add_group_key(
        &mut self,
        mut key: Expr,
        output: Option<usize>,
        group_by: &mut GroupBy,
    ) -> SqlResult<usize> {
        let GroupBy { keys, outputs, .. } = group_by;
        self.unknown_to_text(&mut key)?;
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
        // Grouping sets can repeat a key, and compare it with the select list.
        let marks = at.marks.len();
        let mut key = self.expr(item, at)?;
        at.dedup_marks(marks, [&mut key]);
        Ok((vec![key], None))
    }
}

/// A function that binds a list of keys.
type KeyBinder<'b> = dyn FnMut(&[ast::Expr]) -> SqlResult<GroupingSet> + 'b;

/// Returns the grouping sets that `item` stands for.
/// Rejects a `key` of the clause `at` that needs the result of an aggregate or window function.
fn check_grouping_key(key: &Expr, at: &mut ExprBinder<'_>) -> SqlResult<()> {
    let needed = at.with_dependencies(key.columns());
    if needed.range(WINDOW_COLUMN..SET_COLUMN).next().is_some() {
        let message = "window functions are not allowed in GROUP BY";
        return Err(SqlError::new(SqlState::WindowingError, message));
    }
    if needed.range(AGGREGATE_COLUMN..).next().is_some() {
        let message = "aggregate functions are not allowed in GROUP BY";
        return Err(SqlError::new(SqlState::GroupingError, message));
    }
    Ok(())
}

fn expand_item(item: &GroupItem, bind: &mut KeyBinder<'_>) -> SqlResult<Vec<GroupingSet>> {
    let mut bind_all = |groups: &[Vec<ast::Expr>]| -> SqlResult<Vec<GroupingSet>> {
        groups.iter().map(|group| bind(group)).collect()
    };
    match item {
        GroupItem::Rollup(groups) => rollup(&bind_all(groups)?),
        GroupItem::Cube(groups) => cube(&bind_all(groups)?),
        GroupItem::Expr(key) => Ok(vec![bind(std::slice::from_ref(key))?]),
        GroupItem::List(keys) => Ok(vec![bind(keys)?]),
        GroupItem::Sets(items) => {
            let mut sets = Vec::new();
            for item in items {
                sets.extend(expand_item(item, bind)?);
                check_set_count(sets.len())?;
            }
            Ok(sets)
        }
    }
}

/// Returns the grouping sets of `ROLLUP`: every prefix of `groups`, from the longest to the empty
/// one.
fn rollup(groups: &[GroupingSet]) -> SqlResult<Vec<GroupingSet>> {
    check_set_count(groups.len() + 1)?;
    let mut sets = vec![GroupingSet::default()];
    for (at, group) in groups.iter().enumerate() {
        sets.push(sets[at].union(group));
    }
    sets.reverse();
    Ok(sets)
}

/// Returns the grouping sets of `CUBE`: every subset of `groups`, starting with all of them.
fn cube(groups: &[GroupingSet]) -> SqlResult<Vec<GroupingSet>> {
    if groups.len() > CUBE_MAX {
        let message = format!("CUBE is limited to {CUBE_MAX} elements");
        return Err(SqlError::new(SqlState::TooManyColumns, message));
    }
    groups.iter().try_fold(vec![GroupingSet::default()], |sets, group| {
        cross_product(&[group.clone(), GroupingSet::default()], &sets)
    })
}

/// Returns the cross product of two lists of grouping sets: the union of each left set with each
/// right set. Fails like [`check_set_count`].
fn cross_product(left: &[GroupingSet], right: &[GroupingSet]) -> SqlResult<Vec<GroupingSet>> {
    check_set_count(left.len().saturating_mul(right.len()))?;
    Ok(left.iter().flat_map(|left| right.iter().map(move |right| left.union(right))).collect())
}

/// Fails with `54001` if a query cannot have `count` grouping sets.
fn check_set_count(count: usize) -> SqlResult<()> {
    if count > SETS_MAX {
        let message = format!("too many grouping sets present (maximum {SETS_MAX})");
        return Err(SqlError::new(SqlState::StatementTooComplex, message));
    }
    Ok(())
}
