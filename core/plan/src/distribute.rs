//! Distributed planning: pushes parts of a plan down to the replica sets that store the rows.
//!
//! ```text
//!   Aggregate                     Aggregate, final
//!   └─ Scan t                ►    └─ Gather ◄── Scan t, Aggregate, partial   at each replica set
//!
//!   Limit 10                      Limit 10
//!   └─ Sort by a, top        ►    └─ Sort by a, top
//!      └─ Scan t                     └─ Gather ◄── Scan t, Sort by a, top
//! ```
//!
//! A fragment is created only for operators that reduce the number of rows: aggregation, top-N,
//! LIMIT and DISTINCT. The rest of the plan fetches table rows and runs on the coordinator.

use basalt_expr::Expr;

use super::logical::AggregateCall;
use super::physical::{
    Access, AggregatePhase, Buckets, Gather, HashAggregate, Physical, TableScan,
};
use super::{Plan, Prepared};
use crate::fragment::{Fragment, FragmentStep};

impl Prepared {
    /// Returns a copy of the statement with fragments pushed down to the replica sets, or `None` if
    /// nothing can be pushed down.
    pub fn distributed(&self) -> Option<Prepared> {
        let mut found = FragmentPlanner {
            known_params: self.params.len() + self.subqueries.len(),
            fragments: 0,
        };
        let mut prepared = self.clone();
        for subquery in &mut prepared.subqueries {
            found.distribute_source(&mut subquery.plan);
        }
        found.distribute_source(&mut prepared.plan);
        (found.fragments > 0).then_some(prepared)
    }
}

struct FragmentPlanner {
    /// The number of parameters whose values are known before the plan runs and can therefore be
    /// sent with a fragment. Parameters with higher indexes take their values from an outer row.
    known_params: usize,
    fragments: usize,
}

impl FragmentPlanner {
    /// Rewrites a query, or the source of an INSERT, so that the replica sets execute parts of it
    /// as fragments. Other DML is unchanged, because it needs the complete target rows.
    fn distribute_source(&mut self, plan: &mut Plan) {
        match plan {
            Plan::Query(plan) => self.distribute(plan),
            Plan::Insert(insert) => self.distribute(&mut insert.source),
            _ => {}
        }
    }

    fn distribute(&mut self, plan: &mut Physical) {
        if let Some(gathered) = self.push_down(plan) {
            self.fragments += 1;
            *plan = gathered;
            return;
        }
        plan.inputs_mut().into_iter().for_each(|input| self.distribute(input));
    }

    /// Returns the replacement for a node that can be executed at least partly on the replica sets,
    /// or `None` if it cannot.
    fn push_down(&self, plan: &Physical) -> Option<Physical> {
        let gather = |mut fragment: Fragment, step: FragmentStep| {
            fragment.steps.push(step);
            let fallback = Box::new(fragment.clone().into_physical());
            Box::new(Physical::Gather(Gather { types: fragment.types(), fragment, fallback }))
        };
        Some(match plan {
            Physical::Aggregate(HashAggregate { input, keys, calls, sets: None, .. }) => {
                let fragment = self.to_fragment(input)?;
                let can_split = |call: &AggregateCall| {
                    let mut exprs = call.args.iter().chain(&call.filter);
                    !call.distinct && call.order.is_empty() && exprs.all(|e| self.is_shippable(e))
                };
                if !calls.iter().all(can_split) || !keys.iter().all(|key| self.is_shippable(key)) {
                    return None;
                }
                let column = |(at, key): (usize, &Expr)| Expr::column(at, key.ty());
                let step = FragmentStep::Aggregate { keys: keys.clone(), calls: calls.clone() };
                Physical::Aggregate(HashAggregate {
                    input: gather(fragment, step),
                    keys: keys.iter().enumerate().map(column).collect(),
                    calls: calls.clone(),
                    phase: AggregatePhase::Final,
                    sets: None,
                })
            }
            Physical::Sort { input, keys, top: Some(top) } => {
                let fragment = self.to_fragment(input)?;
                let bounds = [&top.limit].into_iter().chain(&top.offset);
                if !keys.iter().map(|key| &key.expr).chain(bounds).all(|e| self.is_shippable(e)) {
                    return None;
                }
                let step = FragmentStep::TopN { keys: keys.clone(), top: top.clone() };
                let (keys, top) = (keys.clone(), Some(top.clone()));
                Physical::Sort { input: gather(fragment, step), keys, top }
            }
            Physical::Limit { input, limit: Some(limit), offset: None } => {
                let fragment = self.to_fragment(input).filter(|_| self.is_shippable(limit))?;
                let input = gather(fragment, FragmentStep::Limit(limit.clone()));
                Physical::Limit { input, limit: Some(limit.clone()), offset: None }
            }
            Physical::Distinct { input, columns } => {
                let fragment = self.to_fragment(input)?;
                let input = gather(fragment, FragmentStep::Distinct(columns.clone()));
                Physical::Distinct { input, columns: columns.clone() }
            }
            _ => return None,
        })
    }

    /// Converts a plan to a fragment, or returns `None` if a replica set cannot execute it alone.
    fn to_fragment(&self, plan: &Physical) -> Option<Fragment> {
        match plan {
            Physical::Scan(scan) if self.is_distributable(scan) => {
                Some(Fragment { scan: scan.clone(), steps: Vec::new() })
            }
            Physical::Filter { input, condition } if self.is_shippable(condition) => {
                let mut fragment = self.to_fragment(input)?;
                fragment.steps.push(FragmentStep::Filter(condition.clone()));
                Some(fragment)
            }
            Physical::Project { input, exprs } if exprs.iter().all(|e| self.is_shippable(e)) => {
                let mut fragment = self.to_fragment(input)?;
                fragment.steps.push(FragmentStep::Project(exprs.clone()));
                Some(fragment)
            }
            _ => None,
        }
    }

    /// Returns whether a scan covers all buckets of a sharded table and its expressions can be
    /// evaluated remotely.
    fn is_distributable(&self, scan: &TableScan) -> bool {
        let range = match &scan.access {
            Access::Full => None,
            Access::KeyRange { range, buckets: Buckets::All }
            | Access::Index { range, buckets: Buckets::All, .. } => Some(range),
            Access::Get { .. } | Access::KeyRange { .. } | Access::Index { .. } => return false,
        };
        let limits = range.iter().flat_map(|range| range.lower.iter().chain(&range.upper));
        let of_range = range.iter().flat_map(|range| range.equal.iter().chain(&range.in_list));
        let mut exprs = of_range.chain(limits.map(|limit| &limit.value)).chain(&scan.filter);
        !scan.table.distribution_columns().is_empty()
            && !scan.sees_own_writes
            && exprs.all(|expr| self.is_shippable(expr))
    }

    /// Returns whether an expression has the same value on every instance once parameters and
    /// session values are inlined.
    fn is_shippable(&self, expr: &Expr) -> bool {
        if let Expr::Param { index, .. } = expr {
            return *index < self.known_params;
        }
        !expr.is_volatile_call()
            && (!expr.depends_on_session() || expr.is_row_independent())
            && expr.children().into_iter().all(|child| self.is_shippable(child))
    }
}
