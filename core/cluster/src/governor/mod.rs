//! The governor: a reconciliation loop that moves the cluster's actual state toward the desired
//! state stored in the ring.
//!
//! The governor runs only on the ring leader. [`plan`] is a pure function of a [`GovernorView`],
//! which combines the ring's state with the leader's observations: which instances are reachable,
//! each group's leader and members, and each shard's schema version. Planning is *level-triggered*
//! and keeps no state between calls. After a lost step, a leader change or a crash, the same step
//! is planned again, and every step is idempotent.
//!
//! ```text
//!   join      Offline/Offline ─ reachable ─► target Online ─► learner in its group and the ring
//!             ─ caught up ─► voter in its group ─► current Online ─► ring voter, if chosen
//!   failure   Online/Online ─ timeout ─► Offline/Offline; it remains a voter until replaced
//!   expel     target Expelled ─► transfer leadership ─► remove from groups ─► current Expelled
//!   drain     weight 0 ─► MoveBuckets until the replica set has none ─► expel its instances
//!   retire    last instances become ring learners ─ no commit decisions left, or down too long
//!             ─► replica set Expelled ─► continue as for expel
//! ```
//!
//! Failover within a replica set is handled by Raft and does not involve the governor, which only
//! [rebalances leaders](balance_leaders) across failure domains afterward.
//!
//! The caller executes the steps and plans again when something has changed, at most once per turn.
//! A step that is still in flight is planned again, so the caller must skip duplicates.

pub mod cluster_view;
mod global_copies;
mod home_placement;
mod leader_balancing;
mod load_balancing;
mod membership;
mod rebalance;
mod removal;
mod state_transitions;
mod witnesses;

use basalt_base::{GroupId, InstanceId};

use crate::ring_entry::RingEntry;
pub use cluster_view::{
    CLOCK_TOLERANCE_US, DRAIN_STALL_TIME, DiskUse, GovernorView, ObservedGroup, ObservedInstance,
    RESTART_GRACE, auto_offline_timeout,
};
pub use home_placement::{HomeSpread, SPREAD_PERCENT, home_spreads};
pub use leader_balancing::{
    FULL_LEADER_PERIOD, balance_leaders, balancing_period, replace_full_leaders,
};
pub use load_balancing::{balance_load, oversized_hot_spots};
pub use rebalance::reason_for_move;
pub use removal::{Removal, check_removal};

use std::collections::BTreeSet;
use std::fmt;

/// The maximum number of steps in one plan. Any remaining steps appear in the next plan.
pub const STEPS_MAX: usize = 200;

/// A change to a Raft group's membership, applied as a single joint consensus change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipChange {
    pub add_learners: BTreeSet<InstanceId>,
    /// The learners to promote to voters.
    pub promote: BTreeSet<InstanceId>,
    /// The voters to demote to learners.
    pub demote: BTreeSet<InstanceId>,
    /// The voters or learners to remove from the group.
    pub remove: BTreeSet<InstanceId>,
}

impl MembershipChange {
    pub fn is_empty(&self) -> bool {
        [&self.add_learners, &self.promote, &self.demote, &self.remove]
            .into_iter()
            .all(BTreeSet::is_empty)
    }
}

/// An action that the governor asks its caller to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    ProposeRing(RingEntry),
    /// Asks the group's leader to change its membership. For the ring, that leader is the local
    /// instance.
    ChangeMembership {
        group: GroupId,
        change: MembershipChange,
    },
    TransferLeader {
        group: GroupId,
        to: InstanceId,
    },
    /// Asks the leader of `from` to move the buckets with the ids `first..=last` to `to`.
    MoveBuckets {
        from: GroupId,
        to: GroupId,
        first: u16,
        last: u16,
    },
    /// Asks the leader of `from` to copy the global tables to `to`.
    CopyGlobalTables {
        from: GroupId,
        to: GroupId,
    },
    /// Asks the leader of a drained replica set to drop its copy of the global tables.
    DropGlobalTables {
        set: GroupId,
    },
}

/// Returns the next steps to execute, most urgent first and at most [`STEPS_MAX`].
pub fn plan(view: &GovernorView<'_>) -> Vec<Step> {
    let mut steps = Vec::new();
    if view.ring.cluster.is_none() {
        return steps;
    }
    state_transitions::plan(view, &mut steps);
    membership::plan(view, &mut steps);
    witnesses::plan(view, &mut steps);
    rebalance::plan_assignments(view.ring, &mut steps);
    match global_copies::plan(view) {
        // A replica set must have the global tables before it receives buckets.
        Some(copy @ Step::CopyGlobalTables { .. }) => steps.push(copy),
        drop => {
            steps.extend(drop);
            rebalance::plan(view, &mut steps);
        }
    }
    steps.truncate(STEPS_MAX);
    steps
}

impl fmt::Display for MembershipChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            ("add learner", &self.add_learners),
            ("promote", &self.promote),
            ("demote", &self.demote),
            ("remove", &self.remove),
        ];
        for (name, ids) in parts {
            if !ids.is_empty() {
                let ids: Vec<String> = ids.iter().map(|id| id.to_string()).collect();
                write!(f, " {name} {}", ids.join(","))?;
            }
        }
        Ok(())
    }
}

/// Formats a step as a one-line summary for operators and golden tests.
impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::ProposeRing(entry) => write!(f, "propose {}", cluster_view::describe(entry)),
            Step::ChangeMembership { group, change } => write!(f, "group {group}{change}"),
            Step::TransferLeader { group, to } => {
                write!(f, "group {group} transfer leadership to {to}")
            }
            Step::MoveBuckets { from, to, first, last } => {
                write!(f, "move buckets {first}..={last} from {from} to {to}")
            }
            Step::CopyGlobalTables { from, to } => {
                write!(f, "copy global tables from {from} to {to}")
            }
            Step::DropGlobalTables { set } => write!(f, "drop global tables on {set}"),
        }
    }
}
