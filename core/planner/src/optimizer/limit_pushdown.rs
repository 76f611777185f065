//! Limit pushdown: makes a top-N query read few rows if a key already provides the sort order.
//!
//! ```text
//!   Limit 20                                       Limit 20
//!   └─ Sort by post.created                        └─ Sort by post.created
//!      └─ Join  author.id = post.author   ──►         └─ Join, sets $1 = post.author
//!         ├─ Scan post                                   ├─ Scan post, by its index on created
//!         └─ Scan author                                 └─ Scan author  id = $1
//! ```
//!
//! The sort stays in the plan, because it passes the scan a bound beyond which no rows are needed.
//! `min` and `max` are optimized as top-1 queries.

use std::cell::Cell;

use basalt_expr::Expr;
use basalt_plan::Logical;
use basalt_plan::access_path::{self, matching_key_order};
use basalt_plan::catalog::Relation;
use basalt_plan::logical::{AggregateCall, Join, JoinKind, LogicalAggregate, Scan, SortKey};
use basalt_plan::physical::{Access, TOP_ROWS_MAX};
use basalt_types::{Datum, KeyOrder, SqlType};

use super::cardinality::{CardinalityEstimator, ROWS_PER_LOOKUP, block_read_cost, limit_rows};
use super::index_join::{join_lookup_cost, to_index_join};

/// Applies limit pushdown to each top-N, `min` and `max` in a plan. `params` is the next unused
/// parameter number.
pub fn push_down_limits(
    mut plan: Logical,
    estimator: CardinalityEstimator<'_>,
    params: &Cell<usize>,
) -> Logical {
    for input in plan.inputs_mut() {
        let taken = std::mem::replace(input, Logical::one_row());
        *input = push_down_limits(taken, estimator, params);
    }
    match plan {
        Logical::Limit { mut input, limit: Some(limit), offset } => {
            if let Some((input, keys)) = find_sort(&mut input) {
                let wanted = limit_rows(&limit, offset.as_ref());
                if wanted <= TOP_ROWS_MAX as f64 {
                    let pushdown = TopNPushdown::new(input, wanted, estimator);
                    keys.first().and_then(|key| pushdown.push(input, column_of(key)?, params));
                }
            }
            Logical::Limit { input, limit: Some(limit), offset }
        }
        Logical::Aggregate(group) => rewrite_min_max(group, estimator, params),
        other => other,
    }
}

/// Returns the input and keys of the sort that determines the plan's row order, looking through
/// projections, mark joins and row locking.
fn find_sort(plan: &mut Logical) -> Option<(&mut Logical, &[SortKey])> {
    match plan {
        Logical::Sort { input, keys } => Some((&mut **input, keys.as_slice())),
        Logical::Project { input, .. } | Logical::LockRows { input, .. } => find_sort(input),
        Logical::Mark(mark) => find_sort(&mut mark.input),
        _ => None,
    }
}

/// A column position and its sort order.
type OrderedColumn = (usize, KeyOrder);

fn column_of(key: &SortKey) -> Option<OrderedColumn> {
    match key.expr {
        Expr::Column { index, .. } => Some((index, key.order())),
        _ => None,
    }
}

/// The estimates for pushing one top-N down into its input.
struct TopNPushdown<'a> {
    limit: f64,
    /// The fraction of the plan's estimated rows that the top-N needs.
    fraction: f64,
    estimator: CardinalityEstimator<'a>,
}

impl<'a> TopNPushdown<'a> {
    fn new(plan: &Logical, limit: f64, estimator: CardinalityEstimator<'a>) -> TopNPushdown<'a> {
        TopNPushdown { limit, fraction: (limit / estimator.rows(plan)).min(1.0), estimator }
    }

    /// Makes `plan` read its table in the order of `column`, if a key provides that order. Returns
    /// the estimated number of rows read, or `None`, leaving the plan unchanged, if there is no
    /// such key. `params` is the next unused parameter number, for index joins that this
    /// introduces.
    fn push(&self, plan: &mut Logical, column: OrderedColumn, params: &Cell<usize>) -> Option<f64> {
        match plan {
            Logical::Scan(scan) => self.push_into_scan(scan, column),
            Logical::Filter { input, conditions } if !conditions.iter().any(Expr::is_volatile) => {
                self.push(input, column, params)
            }
            Logical::Project { input, exprs } => match exprs[column.0] {
                Expr::Column { index, .. } => self.push(input, (index, column.1), params),
                _ => None,
            },
            Logical::Mark(mark) => {
                let may_pass = column.0 < mark.input.width() && !mark.subquery.is_volatile();
                if may_pass { self.push(&mut mark.input, column, params) } else { None }
            }
            Logical::Join(join) => {
                let is_left = column.0 < join.left.width() && join.kind != JoinKind::Full;
                if !is_left || self.estimator.0.is_distributed() {
                    return None;
                }
                let rows_read = self.push(&mut join.left, column, params)?;
                let cost = join_lookup_cost(join).filter(|_| join.arguments.is_empty());
                let right = self.estimator.rows(&join.right);
                if cost.is_some_and(|cost| rows_read * cost * ROWS_PER_LOOKUP < right) {
                    let placeholder =
                        Join::new(join.kind, Logical::one_row(), Logical::one_row(), vec![]);
                    *join = to_index_join(std::mem::replace(join, placeholder), params);
                }
                Some(rows_read)
            }
            _ => None,
        }
    }

    fn push_into_scan(&self, scan: &mut Scan, (column, order): OrderedColumn) -> Option<f64> {
        let Relation::Table(table) = &scan.relation else { return None };
        if scan.conditions.iter().any(Expr::is_volatile) {
            return None;
        }
        let rows = self.estimator.table_rows(table);
        let rows_read = (rows * self.fraction).max(self.limit);
        let conditions = access_path::substitute_index_exprs(table, scan.conditions.clone());
        let path = access_path::choose(table, &conditions).access;
        let column = || [(scan.columns[column] as u16, order)].into_iter();
        if matching_key_order(table, &path, column()).is_some() {
            return Some(rows_read);
        }
        let equal = match &path {
            Access::Full => 0,
            Access::Index { range, .. } | Access::KeyRange { range, .. } => range.equal.len(),
            Access::Get { .. } | Access::Inverted { .. } => return None,
        };
        let lookup_cost = rows_read * (ROWS_PER_LOOKUP + block_read_cost(table));
        if equal == 0 && (path != Access::Full || lookup_cost >= rows) {
            return None;
        }
        // Look for an index that provides the order and has at least as long an equality prefix as
        // the chosen path.
        let in_order = |index: &usize| {
            let def = &table.indexes[*index];
            if !def.is_tree() || def.predicate().is_some() {
                return false;
            }
            let access = access_path::ordered_index_path(table, *index, &conditions).access;
            let finds =
                matches!(&access, Access::Index { range, .. } if range.equal.len() >= equal);
            finds && matching_key_order(table, &access, column()).is_some()
        };
        scan.index = Some((0..table.indexes.len()).find(in_order)?);
        Some(rows_read)
    }
}

/// Rewrites an ungrouped aggregation of only `min` and `max` calls so that each call reads one row
/// from an index or the primary key. Returns the aggregation unchanged if any call cannot do so.
/// `params` is the next unused parameter number.
fn rewrite_min_max(
    group: LogicalAggregate,
    estimator: CardinalityEstimator<'_>,
    params: &Cell<usize>,
) -> Logical {
    if !group.keys.is_empty() || group.sets.is_some() {
        return Logical::Aggregate(group);
    }
    let parts = group.calls.iter().map(|call| min_max_plan(&group.input, call, estimator, params));
    let parts = parts.collect::<Option<Vec<Logical>>>();
    let pair = |left, right| Logical::Join(Join::new(JoinKind::Inner, left, right, vec![]));
    let joined = parts.and_then(|parts| parts.into_iter().reduce(pair));
    joined.unwrap_or(Logical::Aggregate(group))
}

/// Plans the aggregate `call` over `input` as `SELECT min(a) FROM (… WHERE a IS NOT NULL ORDER BY a
/// LIMIT
/// 1)`. Returns `None` if the call is not a plain `min` or `max`, or no key provides the order. `params`
/// is the next unused parameter number.
fn min_max_plan(
    input: &Logical,
    call: &AggregateCall,
    estimator: CardinalityEstimator<'_>,
    params: &Cell<usize>,
) -> Option<Logical> {
    let descending = match call.aggregate.name {
        "min" => false,
        "max" => true,
        _ => return None,
    };
    let [Expr::Column { index, ty, .. }] = call.args[..] else { return None };
    if call.filter.is_some() {
        return None;
    }
    let mut input = Box::new(input.clone());
    let key = SortKey { expr: Expr::column(index, ty), descending, nulls_first: descending };
    TopNPushdown::new(&input, 1.0, estimator).push(&mut input, (index, key.order()), params)?;
    exclude_nulls(&mut input, index);
    let input = Box::new(Logical::Limit {
        input: Box::new(Logical::Sort { input, keys: vec![key] }),
        limit: Some(Expr::constant(Datum::Int8(1), SqlType::Int8)),
        offset: None,
    });
    let calls = vec![call.clone()];
    Some(Logical::Aggregate(LogicalAggregate { input, keys: Vec::new(), calls, sets: None }))
}

/// Adds an `IS NOT NULL` condition for output column `column` of `plan` to the table scan that
/// produces the column. The plan must already have been rewritten by [`TopNPushdown::push`] to read
/// in that column's order.
fn exclude_nulls(plan: &mut Logical, column: usize) {
    match plan {
        Logical::Scan(scan) => {
            let at = scan.columns[column];
            if let Relation::Table(table) = &scan.relation
                && table.columns[at].nullable
            {
                let input = Box::new(Expr::column(at, table.columns[at].ty));
                scan.conditions.push(Expr::IsNull { input, negated: true });
            }
        }
        Logical::Project { input, exprs } => {
            if let Expr::Column { index, .. } = exprs[column] {
                exclude_nulls(input, index);
            }
        }
        Logical::Filter { input, .. } => exclude_nulls(input, column),
        Logical::Mark(mark) => exclude_nulls(&mut mark.input, column),
        Logical::Join(join) => exclude_nulls(&mut join.left, column),
        _ => {}
    }
}
