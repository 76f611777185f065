//! The search by cost, which chooses access paths, join orders and join methods.
//!
//! A node is planned for a [`Goal`]: the order in which its consumer wants the rows, and the
//! fraction of them that it needs. A `LIMIT` thus favors a plan that starts quickly, and a top-N
//! sort favors a key in its order:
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
//! The order of a key therefore affects only the cost of a plan, never its result.
//!
//! Source: P. Selinger et al., "Access Path Selection in a Relational Database Management System",
//! 1979.

use std::cell::Cell;

use basalt_expr::Expr;
use basalt_plan::access_path::{ScanChoice, substitute_index_exprs};
use basalt_plan::catalog::Relation;
use basalt_plan::cost::{self, Estimate};
use basalt_plan::logical::{
    AggregateCall, Join, JoinKind, LogicalAggregate, Mark, MarkKind, Scan, SetKind, SortKey,
};
use basalt_plan::spans::equal_value;
use basalt_plan::{Logical, plain_columns};
use basalt_types::schema::{ColumnIndex, TableRef};
use basalt_types::{Datum, KeyOrder, SqlType};

use super::cardinality::{Estimator, joined_rows};
use super::lookup::push_to_scans;
use super::{join_order, or_expansion, partition_expansion};

/// The number of nodes that are planned before alternatives that plan a subtree again are no longer
/// tried. Nested alternatives would otherwise multiply.
const STEPS_MAX: usize = 2_000;
/// The fraction of its rows up to which an ordered scan is expected to stop early.
const EARLY_STOP_FRACTION: f64 = 0.25;

/// The rows that the consumer of a plan needs.
#[derive(Clone, Debug)]
pub struct Goal {
    /// The leading output columns by which a top-N sort orders the rows.
    pub order: Vec<(usize, KeyOrder)>,
    /// The fraction of the rows after which the consumer stops, if they arrive in that order.
    pub fraction: f64,
    consumer: Consumer,
}

/// The node that receives all rows of a plan, after projections at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Consumer {
    /// A `LIMIT`, which makes a sort a top-N sort.
    Limit,
    /// A top-N sort, which lets an aggregation stop after its first groups.
    TopNSort,
    Other,
}

impl Goal {
    /// The goal of a consumer that reads all rows.
    pub const ALL: Goal = Goal { order: Vec::new(), fraction: 1.0, consumer: Consumer::Other };

    /// Returns the goal for an input, in which `position` locates each sort column that it
    /// supplies. Returns `None` if the input cannot provide the order.
    pub fn for_input(&self, position: impl Fn(usize) -> Option<usize>) -> Option<Goal> {
        let order = self.order.iter().map_while(|(at, order)| Some((position(*at)?, *order)));
        let order: Vec<_> = order.collect();
        (order.is_empty() == self.order.is_empty()).then_some(Goal {
            order,
            fraction: self.fraction,
            consumer: Consumer::Other,
        })
    }

    /// Returns the cost of reaching the goal with a plan that has this `estimate`.
    pub fn cost(&self, estimate: Estimate, is_ordered: bool) -> f64 {
        match is_ordered {
            true => estimate.cost_of(self.fraction),
            false => estimate.total + estimate.rows * cost::TOP_N_ROW,
        }
    }
}

/// The properties of a node whose plan has been chosen.
#[derive(Clone, Copy, Debug)]
pub struct Planned {
    pub estimate: Estimate,
    /// Whether the consumer can stop after the goal's fraction of the rows.
    pub is_ordered: bool,
}

impl Planned {
    /// Returns the properties of these rows followed by the `other` ones.
    fn followed_by(self, other: Planned) -> Planned {
        let estimate = self.estimate.followed_by(other.estimate);
        Planned { estimate, is_ordered: self.is_ordered && other.is_ordered }
    }
}

/// The state of the search for one plan.
pub struct Search<'a> {
    pub estimator: &'a Estimator<'a>,
    /// The next unused parameter number.
    params: &'a Cell<usize>,
    steps: Cell<usize>,
}

/// Chooses how to execute `plan`, whose conditions must have been pushed down. `params` is the next
/// unused parameter number.
pub fn search(plan: &mut Logical, estimator: &Estimator<'_>, params: &Cell<usize>) {
    let first = params.get();
    let planned = Search { estimator, params, steps: Cell::new(0) }.plan(plan, &Goal::ALL);
    estimator.record_cost(planned.estimate.total);
    // Every lookup copies all parameters, so those of rejected alternatives must not remain.
    let mut used = Vec::new();
    plan.rewrite_exprs(&mut |expr| {
        expr.rewrite(&mut |part| match part {
            Expr::Param { index, .. } if *index >= first => {
                let known = used.iter().position(|known| known == index);
                used.extend(known.is_none().then_some(*index));
                *index = first + known.unwrap_or(used.len() - 1);
            }
            _ => {}
        });
    });
    params.set(first + used.len());
}

impl Search<'_> {
    /// Returns a new parameter of type `ty`.
    pub fn new_param(&self, ty: SqlType) -> Expr {
        Expr::Param { index: self.params.replace(self.params.get() + 1), ty }
    }

    /// Returns whether `plan` may be planned once more, in another form.
    pub fn may_try_again(&self, plan: &Logical) -> bool {
        self.steps.get() < STEPS_MAX
            || matches!(plan, Logical::Scan(Scan { relation: Relation::Table(table), .. })
                if !table.is_partitioned())
    }

    /// Turns `plan` into the cheapest equivalent for `goal`.
    pub fn plan(&self, plan: &mut Logical, goal: &Goal) -> Planned {
        self.steps.update(|steps| steps + 1);
        match plan {
            Logical::Scan(_) => self.plan_scan(plan, goal),
            _ if join_order::is_reorderable(plan) => join_order::plan_joins(self, plan, goal),
            Logical::Join(join) => self.plan_fixed_join(join, goal),
            Logical::Project { input, exprs } => self.plan_project(input, exprs, goal),
            Logical::Mark(mark) => self.plan_mark(mark, goal),
            Logical::Sort { input, keys } => self.plan_sort(input, keys, goal),
            Logical::Limit { .. } => self.plan_limit(plan, goal),
            Logical::Aggregate(_) => self.plan_aggregate(plan, goal),
            Logical::Barrier { input } => self.plan(input, goal),
            Logical::LockRows { input, .. } if goal.order.is_empty() => self.plan(input, goal),
            _ => self.plan_other(plan, goal),
        }
    }

    /// Plans `input` for `below`, or for all of its rows if it cannot serve its consumer's `goal`.
    fn plan_input(&self, input: &mut Logical, below: Option<Goal>, goal: &Goal) -> Planned {
        match below {
            Some(below) => self.plan(input, &below),
            None => Planned { is_ordered: goal.order.is_empty(), ..self.plan(input, &Goal::ALL) },
        }
    }

    fn plan_other(&self, plan: &mut Logical, goal: &Goal) -> Planned {
        let (below, per_row) = match plan {
            Logical::Filter { conditions, .. } if !conditions.iter().any(Expr::is_volatile) => {
                (goal.for_input(Some), cost::ROW)
            }
            Logical::Distinct { columns, .. } => {
                (goal.for_input(|at| columns.contains(&at).then_some(at)), cost::HASH_ROW)
            }
            Logical::SetOperation { kind: SetKind::Union, all, .. } => {
                (goal.for_input(Some), if *all { 0.0 } else { cost::HASH_ROW })
            }
            _ => (None, cost::HASH_ROW),
        };
        let inputs = plan.inputs_mut().into_iter();
        let inputs = inputs.map(|input| self.plan_input(input, below.clone(), goal));
        let inputs = inputs.reduce(Planned::followed_by);
        let rows = self.estimator.rows(plan);
        if let Logical::CteScan(scan) = plan {
            scan.rows = rows as u64;
        }
        match inputs {
            Some(inputs) => Planned { estimate: inputs.estimate.streamed(per_row, rows), ..inputs },
            None => Planned {
                estimate: Estimate::new(rows, 0.0, rows),
                is_ordered: goal.order.is_empty(),
            },
        }
    }

    fn plan_scan(&self, plan: &mut Logical, goal: &Goal) -> Planned {
        let Logical::Scan(scan) = plan else { unreachable!("the plan is a scan") };
        let table = match scan.relation.clone() {
            Relation::Table(table) => table,
            Relation::Virtual(table) => {
                let keys =
                    scan.conditions.iter().find_map(|condition| table.lookup_values(condition));
                let count =
                    keys.map(|keys| self.estimator.catalog.known_values().list_length(keys));
                let startup =
                    count.map_or(cost::VIRTUAL_TABLE, |count| count * cost::VIRTUAL_LOOKUP);
                let estimate = Estimate::new(self.estimator.rows(plan), startup, 0.0);
                return Planned { estimate, is_ordered: goal.order.is_empty() };
            }
        };
        if table.is_partitioned() {
            return partition_expansion::plan_partitions(self, plan, goal);
        }
        self.plan_stored_scan(plan, &table, goal)
    }

    /// Plans a scan of the rows that `table` itself stores.
    pub fn plan_stored_scan(&self, plan: &mut Logical, table: &TableRef, goal: &Goal) -> Planned {
        let Logical::Scan(scan) = plan else { unreachable!("the plan is a scan") };
        let (mut best, mut best_rank) = self.choose_path(scan, table, goal);
        for mut branches in or_expansion::expansions(scan, table) {
            self.estimator.record_choice();
            let all = branches.iter_mut().map(|branch| self.choose_path(branch, table, goal));
            let union = all.reduce(|(first, first_rank), (second, second_rank)| {
                (first.followed_by(second), first_rank + second_rank)
            });
            if let Some(union) = union.filter(|(_, rank)| *rank < best_rank) {
                (best, best_rank) = union;
                *plan = union_all(branches.into_iter().map(Logical::Scan).collect());
            }
        }
        best
    }

    /// Chooses the access path of `scan`. Also returns the cost by which it was chosen.
    fn choose_path(&self, scan: &mut Scan, table: &TableRef, goal: &Goal) -> (Planned, f64) {
        let conditions = substitute_index_exprs(table, scan.conditions.clone());
        let may_stop = !conditions.iter().any(Expr::is_volatile);
        let order = goal.order.iter().map(|(at, order)| (scan.columns[*at] as ColumnIndex, *order));
        let order: Vec<_> = order.filter(|_| may_stop).collect();
        let profile = self.estimator.table_profile(table);
        let mut chooser = self.estimator.path_chooser(table, &conditions, &profile);
        (chooser.order, chooser.fraction) = (&order, goal.fraction);
        // As in PostgreSQL, a row that is to be locked is fetched.
        chooser.output = scan.locking.is_none().then_some(&scan.columns[..]);
        let best = chooser.choose();
        if best.has_alternatives {
            self.estimator.record_choice();
        }
        self.estimator.guard_conditions(table, &conditions);
        let is_ordered = best.is_ordered && order.len() == goal.order.len();
        let stops_early = is_ordered && !order.is_empty() && goal.fraction < EARLY_STOP_FRACTION;
        let (key, estimate, table_rows) = (best.key, best.estimate, profile.rows);
        let is_index_only = best.is_index_only;
        scan.choice = Some(ScanChoice { key, stops_early, is_index_only, estimate, table_rows });
        (Planned { estimate, is_ordered }, best.rank)
    }

    fn plan_project(&self, input: &mut Logical, exprs: &mut [Expr], goal: &Goal) -> Planned {
        if let Logical::Scan(scan) = input {
            goal.order.iter().for_each(|(at, _)| read_indexed_expr(scan, &mut exprs[*at]));
        }
        let source = |at: usize| exprs[at].column_position();
        let may_skip_rows = goal.order.is_empty() || !exprs.iter().any(Expr::is_volatile);
        let below = goal.for_input(source).filter(|_| may_skip_rows);
        let below = below.map(|below| Goal { consumer: goal.consumer, ..below });
        let planned = self.plan_input(input, below, goal);
        absorb_projection(input, exprs.iter_mut());
        Planned { estimate: planned.estimate.streamed(cost::ROW, planned.estimate.rows), ..planned }
    }

    fn plan_mark(&self, mark: &mut Mark, goal: &Goal) -> Planned {
        let width = mark.input.width();
        let may_skip_rows = goal.order.is_empty() || !mark.subquery.is_volatile();
        let below = goal.for_input(|at| (at < width).then_some(at)).filter(|_| may_skip_rows);
        let consumer =
            if goal.consumer == Consumer::Limit { goal.consumer } else { Consumer::Other };
        let below = below.map(|below| Goal { consumer, ..below });
        let input = self.plan_input(&mut mark.input, below, goal);
        let (subquery, rows) = (self.plan(&mut mark.subquery, &Goal::ALL), input.estimate.rows);
        let estimate = match mark.kind {
            _ if mark.arguments.is_empty() => input.estimate.hash_join(subquery.estimate, rows),
            MarkKind::Exists => {
                input.estimate.dependent_join(subquery.estimate.limited(1.0).total, rows)
            }
            _ => input.estimate.dependent_join(subquery.estimate.total, rows),
        };
        Planned { estimate, ..input }
    }

    /// Plans a full or lateral join, whose sides keep their places.
    fn plan_fixed_join(&self, join: &mut Join, goal: &Goal) -> Planned {
        let width = join.left.width();
        let below = goal.for_input(|at| (at < width).then_some(at));
        let below = below.filter(|_| join.kind != JoinKind::Full);
        let left = self.plan_input(&mut join.left, below, goal);
        let right = self.plan(&mut join.right, &Goal::ALL).estimate;
        let column = |at: usize| match at.checked_sub(width) {
            None => self.estimator.column(&join.left, at),
            Some(at) => self.estimator.column(&join.right, at),
        };
        let selectivity = self.estimator.join_selectivity(&join.on, &column, &|at| at < width);
        let rows = joined_rows(join.kind, [left.estimate.rows, right.rows], selectivity);
        join.rows = Some(rows);
        let estimate = match join.arguments.is_empty() {
            true => left.estimate.hash_join(right, rows),
            false => left.estimate.dependent_join(right.total, rows),
        };
        Planned { estimate, ..left }
    }

    fn plan_limit(&self, plan: &mut Logical, goal: &Goal) -> Planned {
        let Logical::Limit { input, limit, offset } = plan else { unreachable!("it is a limit") };
        let Some(limit) = limit else { return self.plan_input(input, None, goal) };
        let wanted = self.estimator.limit_rows(limit, offset.as_ref());
        let fraction = (wanted.max(1.0) / self.estimator.rows(input)).min(1.0);
        let below = Goal { order: Vec::new(), fraction, consumer: Consumer::Limit };
        let estimate = self.plan(input, &below).estimate.limited(wanted);
        Planned { estimate, is_ordered: goal.order.is_empty() }
    }

    fn plan_sort(&self, input: &mut Logical, keys: &mut Vec<SortKey>, goal: &Goal) -> Planned {
        // A leading key with a single value would hide the order of the others from the scans.
        if let Some(first) = keys.iter().position(|key| !is_constant(input, &key.expr)) {
            keys.drain(..first);
        }
        let order = keys.iter().map_while(|key| Some((key.expr.column_position()?, key.order())));
        let below =
            Goal { order: order.collect(), fraction: goal.fraction, consumer: Consumer::TopNSort };
        let estimate = if goal.consumer == Consumer::Limit && !below.order.is_empty() {
            let Planned { estimate, is_ordered } = self.plan(input, &below);
            Estimate::new(
                estimate.rows,
                below.cost(estimate, is_ordered),
                estimate.rows * cost::ROW,
            )
        } else {
            self.plan(input, &Goal::ALL).estimate.sorted()
        };
        Planned { estimate, is_ordered: goal.order.is_empty() }
    }

    fn plan_aggregate(&self, plan: &mut Logical, goal: &Goal) -> Planned {
        let is_ordered = goal.order.is_empty();
        let Logical::Aggregate(group) = plan else { unreachable!("the plan is an aggregation") };
        if let Some((extremes, estimate)) = self.plan_extremes(group) {
            *plan = extremes;
            return Planned { estimate, is_ordered };
        }
        let may_stop = goal.consumer == Consumer::TopNSort
            && goal.fraction < EARLY_STOP_FRACTION
            && group.sets.is_none();
        let below = goal.for_input(|at| group.keys.get(at)?.column_position()).filter(|_| may_stop);
        let input = self.plan(&mut group.input, below.as_ref().unwrap_or(&Goal::ALL));
        let calls = group.calls.iter_mut().flat_map(AggregateCall::exprs_mut);
        absorb_projection(&mut group.input, group.keys.iter_mut().chain(calls));
        let rows = self.estimator.groups(&group.input, group.keys.iter().flat_map(Expr::columns));
        group.rows = Some(rows);
        if below.is_some() && input.is_ordered {
            return Planned { estimate: input.estimate.streamed(cost::HASH_ROW, rows), ..input };
        }
        Planned { estimate: input.estimate.consumed(cost::HASH_ROW, rows), is_ordered }
    }

    /// Plans an ungrouped aggregation of only `min` and `max` calls so that each call reads one row
    /// in the order of a key. Returns `None` if that is not the best way for every call.
    fn plan_extremes(&self, group: &LogicalAggregate) -> Option<(Logical, Estimate)> {
        if !group.keys.is_empty() || group.sets.is_some() || !self.may_try_again(&group.input) {
            return None;
        }
        let parts = group.calls.iter().map(|call| self.plan_extreme(&group.input, call));
        parts.collect::<Option<Vec<_>>>()?.into_iter().reduce(|(left, first), (right, second)| {
            let join = Join { rows: Some(1.0), ..Join::new(JoinKind::Inner, left, right, vec![]) };
            (Logical::Join(join), first.nested_loop(second, 1.0))
        })
    }

    /// Plans `call` over `input` as
    /// `SELECT min(a) FROM (… WHERE a IS NOT NULL ORDER BY a LIMIT 1)`.
    fn plan_extreme(&self, input: &Logical, call: &AggregateCall) -> Option<(Logical, Estimate)> {
        let descending = match call.aggregate.name {
            "min" => false,
            "max" => true,
            _ => return None,
        };
        let ([column @ Expr::Column { index, .. }], None) = (&call.args[..], &call.filter) else {
            return None;
        };
        let mut input = Box::new(input.clone());
        let not_null = Expr::IsNull { input: Box::new(column.clone()), negated: true };
        if input.is_volatile() || input.strongest_lock().is_some() {
            return None;
        }
        push_to_scans(&mut input, &not_null).then_some(())?;
        let key = SortKey { expr: column.clone(), descending, nulls_first: descending };
        let fraction = 1.0 / self.estimator.rows(&input);
        // If a condition fixes the value, any row has the extreme one.
        let needs_order = !is_constant(&input, column);
        let order = Vec::from_iter(needs_order.then(|| (*index, key.order())));
        let goal = Goal { order, fraction, consumer: Consumer::Other };
        let planned = Some(self.plan(&mut input, &goal)).filter(|planned| planned.is_ordered)?;
        let first = Logical::Limit {
            input: if needs_order {
                Box::new(Logical::Sort { input, keys: vec![key] })
            } else {
                input
            },
            limit: Some(Expr::constant(Datum::Int8(1), SqlType::Int8)),
            offset: None,
        };
        let group = LogicalAggregate::new(first, Vec::new(), vec![call.clone()]);
        Some((
            Logical::Aggregate(group),
            Estimate::new(1.0, goal.cost(planned.estimate, true), 0.0),
        ))
    }
}

/// Returns whether `expr` is a column that has equal values in all rows of `plan`.
fn is_constant(plan: &Logical, expr: &Expr) -> bool {
    let Expr::Column { index: at, ty, .. } = *expr else { return false };
    let through = |input, below: Option<&Expr>| {
        below.is_some_and(|below| below.ty() == ty && is_constant(input, below))
    };
    match plan {
        Logical::Scan(Scan { relation: Relation::Table(table), columns, conditions, .. }) => {
            table.columns[columns[at]].ty == ty
                && equal_value(table, columns[at] as ColumnIndex, conditions).is_some()
        }
        Logical::Filter { input, .. } | Logical::Distinct { input, .. } => is_constant(input, expr),
        Logical::Project { input, exprs } => through(input, exprs.get(at)),
        Logical::Aggregate(group) if group.sets.is_none() => {
            through(&group.input, group.keys.get(at))
        }
        Logical::Join(join) => match at.checked_sub(join.left.width()) {
            None => join.kind != JoinKind::Full && is_constant(&join.left, expr),
            Some(at) => {
                join.kind == JoinKind::Inner
                    && join.arguments.is_empty()
                    && is_constant(&join.right, &Expr::column(at, ty))
            }
        },
        _ => false,
    }
}

/// Replaces `expr`, which is over the output of `scan`, with the hidden column that stores it for
/// an expression index, if there is one.
fn read_indexed_expr(scan: &mut Scan, expr: &mut Expr) {
    let Relation::Table(table) = &scan.relation else { return };
    if matches!(expr, Expr::Column { .. }) || table.is_partitioned() {
        return;
    }
    let mut over_table = expr.clone();
    renumber(&mut over_table, |at| scan.columns[at]);
    if let [Expr::Column { index, ty, typmod }] =
        substitute_index_exprs(table, vec![over_table])[..]
        && ty == expr.ty()
        && table
            .indexes
            .iter()
            .flat_map(|of| &of.columns)
            .any(|key| usize::from(key.column) == index)
    {
        *expr = Expr::Column { index: scan.columns.len(), ty, typmod };
        scan.columns.push(index);
    }
}

/// Removes the projection at the top of `input` if it only restores the column order after joins
/// were reordered, and renumbers the `exprs` that read its rows.
fn absorb_projection<'e>(input: &mut Logical, exprs: impl Iterator<Item = &'e mut Expr>) {
    if let Logical::Project { input: below, exprs: projected } = input
        && matches!(**below, Logical::Join(_) | Logical::Filter { .. })
        && let Some(columns) = plain_columns(projected)
    {
        exprs.for_each(|expr| renumber(expr, |at| columns[at]));
        *input = std::mem::replace(below, Logical::one_row());
    }
}

/// Replaces the position of each column that `expr` reads.
pub fn renumber(expr: &mut Expr, position: impl Fn(usize) -> usize) {
    expr.rewrite(&mut |part| {
        if let Expr::Column { index, .. } = part {
            *index = position(*index);
        }
    });
}

/// Returns the rows of all `branches`, of which there must be at least one.
pub fn union_all(mut branches: Vec<Logical>) -> Logical {
    let union = |left: Logical, right: Option<Logical>| match right {
        None => left,
        Some(right) => Logical::SetOperation {
            kind: SetKind::Union,
            all: true,
            left: Box::new(left),
            right: Box::new(right),
        },
    };
    // A balanced tree keeps the plan shallow.
    while branches.len() > 1 {
        let mut pairs = branches.into_iter();
        branches = std::iter::from_fn(|| Some(union(pairs.next()?, pairs.next()))).collect();
    }
    branches.pop().expect("a union has a branch")
}
