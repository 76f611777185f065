//! Distributed planning: decides where each operator runs, and inserts the *motions* that move rows
//! between instances.
//!
//! The rows of every plan node have a *locus*. They are on the coordinator, available on every
//! replica set, or divided among the replica sets, possibly by known keys. An operator runs where
//! its input is if that gives the right result. Otherwise a motion brings the rows that belong
//! together to one place:
//!
//! ```text
//!   Aggregate                        Finalize Aggregate                    on the coordinator
//!   └─ Join  o.part = p.id           └─ Gather
//!      ├─ Scan orders o        ►        └─ Partial Aggregate               on each replica set
//!      └─ Scan part p                      └─ Join
//!                                             ├─ Scan orders o
//!                                             └─ Broadcast
//!                                                └─ Scan part p            on each replica set
//! ```
//!
//! The operators between two motions form a [fragment](crate::fragment). A scan that is confined to
//! known buckets stays on the coordinator, which fetches its rows from their owners alone.
//!
//! Source: G. Graefe, "Encapsulation of Parallelism in the Volcano Query Processing System", 1990.

mod correlated;
mod dml;
mod grouping;
mod join;
mod operators;
mod paging;
mod partitioning;
mod planner;
mod shipping;

pub use join::{JoinMotion, JoinSide, join_motions};
pub(crate) use operators::selectivity;
pub use partitioning::hashes_alike;
pub use planner::ClusterLayout;
pub use shipping::is_closed;

use basalt_base::TierBuckets;
use basalt_types::schema::Distribution;

use crate::fragment::PLAN_DEPTH_MAX;
use crate::physical::Physical;
use crate::{Plan, Prepared, SubqueryKind};
use planner::{Demand, Planner};

impl Prepared {
    /// Returns a copy of the statement with the motions that it needs in a cluster of this
    /// `layout`, or `None` if the coordinator should execute it as it is.
    pub fn distributed(&self, layout: ClusterLayout<'_>) -> Option<Prepared> {
        let survey = self.survey();
        // A locking clause needs the keys of the scanned rows on the coordinator.
        if !survey.spans_replica_sets || survey.is_unsuitable || self.access.locks_any_rows() {
            return None;
        }
        let allows_remote_writes =
            layout.allows_remote_writes && survey.tier.is_some_and(|tier| self.writes_within(tier));
        let layout = ClusterLayout { allows_remote_writes, ..layout };
        let (planner, mut prepared) = (Planner::new(layout), self.clone());
        if layout.pages_result {
            prepared.page_driving_scans();
        }
        for subquery in &mut prepared.subqueries {
            let demand = match subquery.kind {
                SubqueryKind::Exists => Demand::first(1),
                SubqueryKind::Scalar => Demand::first(2),
                SubqueryKind::Rows => Demand::All,
            };
            if let Some(source) = subquery.plan.source_mut() {
                planner.place_on_coordinator(source, &demand);
            }
        }
        planner.place_statement(&mut prepared);
        Some(prepared)
    }

    /// Returns the buckets of the tier in which the statement's fragments would run, or `None` if
    /// it reads no sharded table.
    pub fn fragment_tier(&self) -> Option<TierBuckets> {
        self.survey().tier
    }

    fn survey(&self) -> Survey {
        let mut survey = Survey::default();
        let plans = self.subqueries.iter().map(|subquery| &subquery.plan).chain([&self.plan]);
        plans.filter_map(Plan::source).for_each(|source| survey.add(source, 0));
        survey
    }
}

/// The properties of a statement's plans that decide whether it is worth distributing.
#[derive(Default)]
struct Survey {
    spans_replica_sets: bool,
    /// Whether a plan is too deep for a fragment, or reads tables of several tiers.
    is_unsuitable: bool,
    tier: Option<TierBuckets>,
}

impl Survey {
    fn add(&mut self, plan: &Physical, depth: usize) {
        // Planning adds at most three nodes per level.
        self.is_unsuitable |= depth >= PLAN_DEPTH_MAX / 4;
        if let Physical::Scan(scan) = plan
            && let Distribution::Sharded { tier, .. } = &scan.table.distribution
        {
            self.spans_replica_sets |= scan.spans_replica_sets();
            self.is_unsuitable |= *self.tier.get_or_insert(tier.buckets) != tier.buckets;
        }
        if let Physical::DependentJoin(_) | Physical::Mark(_) = plan
            && let [outer, subplan] = plan.inputs()[..]
        {
            // The rows of global tables can look up rows on any replica set.
            self.spans_replica_sets |= !reads_sharded_table(outer) && reads_sharded_table(subplan);
        }
        plan.inputs().into_iter().for_each(|input| self.add(input, depth + 1));
    }
}

fn reads_sharded_table(plan: &Physical) -> bool {
    matches!(plan, Physical::Scan(scan) if !scan.table.is_global())
        || plan.inputs().into_iter().any(reads_sharded_table)
}
