//! The placement of operators that process groups of rows: aggregation, `DISTINCT`, window
//! functions and `INTERSECT` or `EXCEPT`.
//!
//! Such an operator runs on the replica sets if each group is on one of them, because the grouping
//! keys include the keys that the rows are partitioned by. Otherwise each replica set reduces its
//! rows as far as it can, and the remainder is repartitioned or, if it is small, gathered.

use basalt_expr::Expr;
use basalt_types::SqlType;

use super::partitioning::{Partitioning, is_hash_key};
use super::planner::{Demand, Locus, Output, Planner, gather, repartition, wrap};
use super::shipping::Mobility;
use crate::logical::AggregateCall;
use crate::physical::{AggregatePhase, HashAggregate, Physical};
use crate::window::Windows;

/// The assumed number of rows per distinct value.
const ROWS_PER_GROUP: f64 = 4.0;

impl Planner<'_> {
    pub fn place_aggregate(&self, node: &mut HashAggregate, mobility: Mobility) -> Output {
        let mut input = self.place(&mut node.input, &Demand::All);
        if !input.is_sharded() || mobility == Mobility::CoordinatorOnly || node.sets.is_some() {
            gather(&mut node.input, &mut input, &Demand::All);
        } else if !input.is_grouped_by(&node.keys) {
            self.bring_groups_together(node, &mut input);
        }
        Output::new(input.project(&node.keys).locus, node.rows)
    }

    /// Rewrites an aggregation over the sharded rows `input`, whose groups span replica sets.
    fn bring_groups_together(&self, node: &mut HashAggregate, input: &mut Output) {
        if !has_local_duplicates(node, input) {
            remove_duplicates(node, input);
        }
        if node.calls.iter().all(has_partial_state) {
            if !has_local_duplicates(node, input)
                && let Some(argument) = common_distinct_argument(node)
                && node.keys.is_empty()
                && self.prefers_repartition(input)
            {
                repartition(&mut node.input, input, vec![argument]);
            }
            if has_local_duplicates(node, input) {
                split(node);
            }
        }
        self.group(&mut node.input, input, &node.keys);
    }

    /// Brings the rows of `plan` that agree in `keys` to one place, which is the coordinator if the
    /// rows are few.
    fn group(&self, plan: &mut Physical, rows: &mut Output, keys: &[Expr]) {
        let key: Vec<Expr> = keys.iter().filter(|key| is_hash_key(key)).cloned().collect();
        if !key.is_empty() && self.prefers_repartition(rows) {
            repartition(plan, rows, key);
        } else {
            gather(plan, rows, &Demand::All);
        }
    }

    pub fn place_distinct(
        &self,
        input: &mut Physical,
        columns: &[(usize, SqlType)],
        demand: &Demand,
    ) -> Output {
        let distinct = |input| Physical::Distinct { input, columns: columns.to_vec(), rows: 0 };
        let mobility = Mobility::of_node(input);
        // DISTINCT ON keeps the first row of each group in the sort order, and its result is
        // sorted.
        if let Physical::Sort { input: unsorted, keys, top: None } = input {
            let mut output = self.place(unsorted, &Demand::All);
            if output.is_sharded() && mobility == Mobility::Anywhere {
                wrap(unsorted, |input| Physical::Sort { input, keys: keys.clone(), top: None });
                wrap(unsorted, distinct);
            }
            gather(unsorted, &mut output, &Demand::All);
            return Output::new(output.locus, output.rows / ROWS_PER_GROUP);
        }
        let mut output = self.place(input, &Demand::All);
        let keys: Vec<Expr> = columns.iter().map(|(at, ty)| Expr::column(*at, *ty)).collect();
        if !output.is_sharded() {
            output.locus = Locus::Coordinator;
        } else if !output.is_grouped_by(&keys) {
            wrap(input, distinct);
            match demand {
                // That many distinct rows from any one replica set are enough.
                Demand::First(_) => gather(input, &mut output, demand),
                _ => self.group(input, &mut output, &keys),
            }
        }
        Output::new(output.locus, output.rows / ROWS_PER_GROUP)
    }

    pub fn place_window(
        &self,
        input: &mut Physical,
        windows: &Windows,
        mobility: Mobility,
    ) -> Output {
        let mobility = mobility.max(Mobility::of_node(input));
        let (Physical::Sort { input: unsorted, top: None, .. }, Mobility::Anywhere) =
            (&mut *input, mobility)
        else {
            return self.place_on_coordinator(input, &Demand::All);
        };
        let mut output = self.place(unsorted, &Demand::All);
        if !output.is_sharded() {
            output.locus = Locus::Coordinator;
        } else if !output.is_grouped_by(&windows.partition) {
            self.group(unsorted, &mut output, &windows.partition);
        }
        output
    }

    pub fn place_set_operation(&self, mut inputs: [&mut Physical; 2], types: &[SqlType]) -> Output {
        let mut sides = inputs.each_mut().map(|input| self.place(input, &Demand::All));
        let columns = types.iter().enumerate().map(|(at, ty)| Expr::column(at, *ty));
        let key: Vec<Expr> = columns.filter(is_hash_key).collect();
        let common = match sides.each_ref().map(|side| side.locus.partitioning()) {
            [Some(left), Some(right)] => Some(left.common(right)),
            _ => None,
        };
        let locus = match common {
            Some(common) if common.is_within(&key) => Locus::Sharded(common),
            Some(_) if !key.is_empty() && sides.iter().any(|s| self.prefers_repartition(s)) => {
                for (input, side) in inputs.into_iter().zip(&mut sides) {
                    repartition(input, side, key.clone());
                }
                Locus::Sharded(Partitioning::by(&key))
            }
            _ => {
                for (input, side) in inputs.into_iter().zip(&mut sides) {
                    gather(input, side, &Demand::All);
                }
                Locus::Coordinator
            }
        };
        Output::new(locus, sides[0].rows)
    }
}

/// Returns whether the results of `call` over parts of a group can be merged, provided that no two
/// parts share a `DISTINCT` argument.
fn has_partial_state(call: &AggregateCall) -> bool {
    call.order.is_empty()
        && !call.aggregate.is_ordered_set()
        && !(call.distinct && call.aggregate.depends_on_order())
}

/// Returns whether the `input` rows that a `DISTINCT` aggregate of `node` treats as duplicates are
/// always on the same replica set.
fn has_local_duplicates(node: &HashAggregate, input: &Output) -> bool {
    let is_local =
        |call: &AggregateCall| input.is_grouped_by(&[&node.keys[..], &call.args].concat());
    node.calls.iter().filter(|call| call.distinct).all(is_local)
}

/// Returns the argument that all `DISTINCT` aggregates of `node` share, if rows can be
/// repartitioned by it.
fn common_distinct_argument(node: &HashAggregate) -> Option<Expr> {
    let mut calls = node.calls.iter().filter(|call| call.distinct).peekable();
    let argument = calls.peek()?.args.first().filter(|argument| is_hash_key(argument))?.clone();
    // A FILTER clause may exist to keep the argument from being evaluated for some rows.
    let is_column = matches!(argument, Expr::Column { .. });
    let shares = |call: &AggregateCall| {
        call.args.first() == Some(&argument) && (is_column || call.filter.is_none())
    };
    calls.all(shares).then_some(argument)
}

/// Has each replica set remove the duplicates from its `input` rows, if all aggregates of `node`
/// ignore them.
fn remove_duplicates(node: &mut HashAggregate, input: &mut Output) {
    let ignores_duplicates =
        |call: &AggregateCall| call.distinct && call.filter.is_none() && call.order.is_empty();
    let arguments = node.calls.iter().flat_map(|call| &call.args);
    if !node.calls.iter().all(ignores_duplicates)
        || !node.keys.iter().chain(arguments).all(is_hash_key)
    {
        return;
    }
    let mut exprs: Vec<Expr> = Vec::new();
    for expr in node.keys.iter_mut().chain(node.calls.iter_mut().flat_map(|call| &mut call.args)) {
        let at = exprs.iter().position(|known| known.is_identical(expr)).unwrap_or_else(|| {
            exprs.push(expr.clone());
            exprs.len() - 1
        });
        *expr = Expr::column(at, expr.ty());
    }
    let columns = exprs.iter().map(Expr::ty).enumerate().collect();
    *input = input.clone().project(&exprs);
    wrap(&mut node.input, |input| Physical::Project { input, exprs });
    wrap(&mut node.input, |input| Physical::Distinct { input, columns, rows: 0 });
}

/// Turns `node` into the final phase of an aggregation, and inserts the partial phase below it.
fn split(node: &mut HashAggregate) {
    let (keys, calls, rows) = (node.keys.clone(), node.calls.clone(), node.rows);
    wrap(&mut node.input, |input| {
        let phase = AggregatePhase::Partial;
        Physical::Aggregate(HashAggregate { input, keys, calls, phase, sets: None, rows })
    });
    node.phase = AggregatePhase::Final;
    node.keys.iter_mut().enumerate().for_each(|(at, key)| *key = Expr::column(at, key.ty()));
    node.calls.iter_mut().for_each(|call| call.distinct = false);
}
