//! The plans whose rows a coordinator can compute on demand.
//!
//! A fragment runs to its end. For a large result to stream, the coordinator instead fetches the
//! pages of the *driving* scan as they are needed, and runs the joins above it itself:
//!
//! ```text
//!   Gather                              Join                         on the coordinator
//!   └─ Join                    ──►      ├─ Scan orders               page by page
//!      ├─ Scan orders                   └─ Gather
//!      └─ Broadcast                        └─ Scan part              on each replica set
//!         └─ Scan part
//! ```
//!
//! The coordinator handles every row of the result anyway. The plan is therefore paged unless that
//! brings many more rows to the coordinator than the result has.

use std::collections::{BTreeMap, BTreeSet};

use basalt_types::Datum;

use crate::physical::{HashJoin, NestedLoop, Physical};
use crate::{Plan, Prepared, SubqueryKind};

/// The smallest ratio of a paged plan's result to the rows that its coordinator has to request.
const RESULT_FRACTION_MIN: f64 = 0.1;

/// The estimated sizes of a plan that has no blocking operator above its driving scans.
#[derive(Clone, Copy)]
struct Sizes {
    result: f64,
    /// The rows that the driving scans examine, and those of the other sides of joins.
    requested: f64,
}

impl Prepared {
    /// Returns the estimated number of rows of a query, or `None` unless it can be paged.
    pub fn paged_rows(&self) -> Option<f64> {
        let Plan::Query(plan) = &self.plan else { return None };
        let mut ctes = BTreeMap::new();
        for (param, subquery) in (self.params.len()..).zip(&self.subqueries) {
            if let (Plan::Query(plan), SubqueryKind::Rows) = (&subquery.plan, subquery.kind) {
                ctes.extend(sizes(plan, &ctes).map(|sizes| (param, sizes)));
            }
        }
        sizes(plan, &ctes)?.paged_rows()
    }

    /// Makes the coordinator fetch the driving scans of a query that has [paged
    /// rows](Prepared::paged_rows), including those of its driving CTEs.
    pub(super) fn page_driving_scans(&mut self) {
        let mut ctes = BTreeSet::new();
        self.plan.source_mut().into_iter().for_each(|plan| page_driving_scans(plan, &mut ctes));
        // A CTE reads only earlier ones.
        while let Some(param) = ctes.pop_last() {
            let plan = self.subqueries[param - self.params.len()].plan.source_mut();
            plan.into_iter().for_each(|plan| page_driving_scans(plan, &mut ctes));
        }
    }
}

impl Sizes {
    fn paged_rows(self) -> Option<f64> {
        (self.result >= self.requested * RESULT_FRACTION_MIN).then_some(self.result)
    }
}

impl Physical {
    /// Returns whether the plan can be paged without paging a CTE.
    pub(super) fn may_be_paged(&self) -> bool {
        sizes(self, &BTreeMap::new()).and_then(Sizes::paged_rows).is_some()
    }
}

/// Returns the sizes of `plan`, given those of the `ctes` that can be paged, by parameter number.
fn sizes(plan: &Physical, ctes: &BTreeMap<usize, Sizes>) -> Option<Sizes> {
    match plan {
        Physical::CteScan(scan) => ctes.get(&scan.param).copied(),
        Physical::Scan(scan) => {
            // A fragment is faster at discarding rows.
            let result = scan.estimate.rows;
            let requested = if scan.filter.is_some() { scan.table_rows } else { result };
            scan.spans_replica_sets().then_some(Sizes { result, requested })
        }
        Physical::Project { input, .. } => sizes(input, ctes),
        Physical::Sort { input, .. } if !plan.presorted_keys().is_empty() => sizes(input, ctes),
        Physical::Filter { input, condition } => {
            let input = sizes(input, ctes)?;
            Some(Sizes { result: input.result * super::operators::selectivity(condition), ..input })
        }
        Physical::Limit { input, limit, .. } => {
            let input = sizes(input, ctes)?;
            let result = match limit.as_ref().map(|limit| limit.as_constant()) {
                None | Some(Some(Datum::Null)) => input.result,
                Some(Some(Datum::Int8(count))) => input.result.min(*count as f64),
                Some(_) => return None,
            };
            Some(Sizes { result, ..input })
        }
        Physical::HashJoin(HashJoin { left, right, rows, .. })
        | Physical::NestedLoop(NestedLoop { left, right, rows, .. }) => {
            let requested = sizes(left, ctes)?.requested + right.estimated_rows();
            Some(Sizes { result: *rows, requested })
        }
        Physical::DependentJoin(join) if is_batched(&join.right) => {
            let left = sizes(&join.left, ctes)?;
            Some(Sizes { result: join.rows, requested: left.requested + left.result })
        }
        Physical::Mark(mark) if mark.arguments.is_empty() || is_batched(&mark.subquery) => {
            let input = sizes(&mark.input, ctes)?;
            let runs = if mark.arguments.is_empty() { 1.0 } else { input.result };
            let requested = input.requested + runs * mark.subquery.estimated_rows();
            Some(Sizes { requested, ..input })
        }
        Physical::Append { left, right } => {
            let (left, right) = (sizes(left, ctes)?, sizes(right, ctes)?);
            let requested = left.requested + right.requested;
            Some(Sizes { result: left.result + right.result, requested })
        }
        _ => None,
    }
}

/// Returns whether the coordinator can fetch the rows of the correlated `subplan` for many outer
/// rows together. It would otherwise need a round trip for each.
fn is_batched(subplan: &Physical) -> bool {
    match subplan {
        Physical::Scan(scan) => scan.is_batched(),
        _ => subplan.inputs().into_iter().all(is_batched),
    }
}

/// Makes the coordinator fetch the driving scans of `plan`, and adds its driving CTEs to `ctes`.
fn page_driving_scans(plan: &mut Physical, ctes: &mut BTreeSet<usize>) {
    match plan {
        Physical::Scan(scan) => scan.is_paged = true,
        Physical::CteScan(scan) => ctes.extend([scan.param]),
        Physical::Append { left, right } => {
            page_driving_scans(left, ctes);
            page_driving_scans(right, ctes);
        }
        _ => {
            plan.inputs_mut().into_iter().take(1).for_each(|input| page_driving_scans(input, ctes))
        }
    }
}

/// Returns whether the coordinator fetches a driving scan of `plan` in pages.
pub fn is_paged(plan: &mut Physical) -> bool {
    plan.driving_scans().iter().any(|scan| scan.is_paged)
}
