//! The plans that expose each planted bug soonest.
//!
//! An aim only filters the seeds of a scenario, so every plan that detects a bug is one that a sweep
//! also runs. Most of the plans of an aim should detect its bug. Detection then takes a run or two,
//! and does not depend on the schedule of a lucky seed, which any change to the code alters.

use crate::faults::FaultArea;
use crate::faults::FaultKind::{self, *};
use crate::faults::steps::{ProtocolStep, StepTrigger};
use crate::plan::{ENTRY_ROWS, KEYLESS, Plan, SLICE_ROWS, SPREADS_ITEMS};
use crate::workload::Contention::{self, *};

/// A subset of the plans of a scenario.
#[derive(Clone, Copy, Debug)]
pub struct Aim {
    pub scenario: &'static str,
    /// The workload, if the scenario is a hot one.
    contention: Option<Contention>,
    accepts: fn(&Plan) -> bool,
}

/// The number of seeds that are searched for the plans of an aim.
const SEEDS_SEARCHED: u64 = 1_000_000;

impl Aim {
    /// Returns the aim of the bug called `name`. A bug that is not listed uses `everything`.
    pub fn of(name: &str) -> Aim {
        let listed = AIMS.iter().find(|(_, names)| names.contains(&name));
        listed.map_or(ordinary("everything", |_| true), |(aim, _)| *aim)
    }

    /// Returns the plans of this aim, in the order of their seeds. `make` builds the plan for a seed
    /// and scenario name.
    pub fn plans(self, make: &dyn Fn(u64, &str) -> Plan) -> impl Iterator<Item = Plan> {
        let has_workload =
            move |seed: &u64| self.contention.is_none_or(|c| c == Contention::of_seed(*seed));
        let plans =
            (0..SEEDS_SEARCHED).filter(has_workload).map(move |seed| make(seed, self.scenario));
        plans.filter(move |plan| (self.accepts)(plan))
    }
}

const fn hot(scenario: &'static str, contention: Contention, accepts: fn(&Plan) -> bool) -> Aim {
    Aim { scenario, contention: Some(contention), accepts }
}

const fn ordinary(scenario: &'static str, accepts: fn(&Plan) -> bool) -> Aim {
    Aim { scenario, contention: None, accepts }
}

/// Each aim, with the names of the bugs that it exposes.
pub(super) const AIMS: &[(Aim, &[&str])] = &[
    // One instance without faults.
    (
        hot("hot-calm", Lists, |plan| is_alone(plan) && is_plain(plan)),
        &[
            "CommitUnvalidated",
            "RefreshBlindly",
            "ForgetReadRanges",
            "ForgetFailedReads",
            "UseOldestSavepoint",
            "LockNothing",
            "KeepRowLock",
            "FindDeletedByIndex",
        ],
    ),
    (
        hot("hot-calm", Items, |plan| is_alone(plan) && is_plain(plan)),
        &["KeepIndexEntry", "SkipUniqueCheck", "CollectDeleteAlone"],
    ),
    (hot("hot-calm", Inserts, is_alone), &["CommitEachStatement", "KeepLocalSetting"]),
    (hot("hot-calm", Bank, is_alone), &["LoseLastRow"]),
    (
        hot("hot-calm", Bank, |plan| is_alone(plan) && plan.limits.get(SLICE_ROWS) == Some(&2)),
        &["SliceReadsNewest", "SliceWritesBlindly", "KeepMemory"],
    ),
    (hot("hot-calm", Schema, is_alone), &["BuildUniqueBlindly"]),
    (
        ordinary("bulk", |plan| is_alone(plan) && plan.has_op(|op| op.rows_added() > 20_000)),
        &["CommitInOneTurn"],
    ),
    // Replication and recovery.
    (
        hot("hot-failover", Inserts, |plan| is_one_set(plan) && has(plan, NetIsolateLeader)),
        &[
            "AckBeforeCommit",
            "AckAfterStepDown",
            "AckReplaced",
            "KeepSpeculation",
            "SkipTail",
            "ReadUncommitted",
            "LeaseTooLong",
            "ForgetVote",
            "ForgetMembership",
        ],
    ),
    (
        hot("hot-failover", Registers, |plan| is_one_set(plan) && has(plan, NetOneWay)),
        &["ServeWithoutLease"],
    ),
    (
        hot("hot-failover", Registers, |plan| is_one_set(plan) && count(plan, NetDelay) > 5),
        &["KeepLeaseOnTransfer"],
    ),
    (
        hot("hot-failover", Registers, |plan| is_one_set(plan) && has(plan, NetDuplicate)),
        &["ExecuteTwice"],
    ),
    (
        hot("hot-failover", SlowLists, |plan| {
            is_one_set(plan) && plan.clients[0].stays_on.is_some()
        }),
        &["CommitHalf"],
    ),
    (
        hot("hot-failover", Inserts, |plan| {
            is_one_set(plan) && has(plan, NetIsolateLeader) && plan.limits.contains_key(KEYLESS)
        }),
        &["SameRandomNumbers"],
    ),
    (
        hot("hot-disk", Inserts, |plan| is_replicated(plan) && count(plan, DiskStall) > 2),
        &["AckBeforePersist", "SkipSync", "SkipSyncDir", "SnapshotDropsRow", "LeakGcPin"],
    ),
    (
        hot("hot-disk", Inserts, |plan| {
            plan.faults.iter().any(|fault| fault.kind == DiskSyncError && fault.amount > 200_000)
        }),
        &["IgnoreSyncError"],
    ),
    (
        hot("hot-disk", Inserts, |plan| count(plan, DiskBitRot) > 4),
        &["IgnoreBatchChecksum", "KeepIdentity"],
    ),
    // Schema changes.
    (
        hot("hot-outage", Schema, |plan| {
            is_one_set(plan) && has(plan, NetHalves) && plan.faults[0].at_ms == 0
        }),
        &["ServeOldCatalog"],
    ),
    (hot("hot-calm", Schema, |plan| is_sharded(plan) && is_plain(plan)), &["RunOldPlan"]),
    // Distributed transactions.
    (
        hot("hot-calm", Bank, |plan| is_sharded(plan) && is_plain(plan)),
        &["TornSnapshot", "ReadPastPrepared", "SnapshotWithoutFreeze", "SnapshotWithoutDrain"],
    ),
    (
        hot("hot-calm", Lists, |plan| is_sharded(plan) && is_plain(plan)),
        &["SkipReadValidation", "IgnoreDistributedDeadlock"],
    ),
    (
        hot("hot-calm", Items, |plan| is_sharded(plan) && plan.limits.contains_key(SPREADS_ITEMS)),
        &["LocalIndexOnly"],
    ),
    (
        hot("hot-commit", Bank, |plan| strikes_callee(plan, StepIsolate, ProtocolStep::Prepare)),
        &["VoteBeforeDurable", "KeepUncommittedPrepare"],
    ),
    (
        hot("hot-commit", Bank, |plan| strikes_callee(plan, StepIsolate, ProtocolStep::Decide)),
        &["DecideBeforeDurable"],
    ),
    (
        hot("hot-commit", Bank, |plan| {
            is_sharded(plan) && strikes_callee(plan, StepPartition, ProtocolStep::End)
        }),
        &["AbortUnilaterally", "ForgetDecisionEarly"],
    ),
    (
        hot("hot-commit", Bank, |plan| {
            is_sharded(plan) && strikes_callee(plan, StepDelay, ProtocolStep::Decide)
        }),
        &["PresumeCommit"],
    ),
    (
        hot("hot-commit", Bank, |plan| is_sharded(plan) && count(plan, StepPowerLoss) > 4),
        &["NeverResolveInDoubt"],
    ),
    (
        hot("hot-commit", Bank, |plan| {
            is_sharded(plan) && plan.limits.contains_key("log_before_snapshot_bytes")
        }),
        &["SnapshotOmitsTransactions"],
    ),
    // Bucket migrations.
    (
        hot("hot-moves", Inserts, only_migrates),
        &["ServeLeavingBucket", "OwnBeforeHandoff", "MoveDropsRow", "SendRowsEarly"],
    ),
    (hot("hot-moves", Bank, only_migrates), &["ServeForeignBucket", "ScanMissesBuckets"]),
    (hot("hot-moves", SlowLists, only_migrates), &["IgnoreBucketMoves"]),
    (
        hot("hot-moves", Bulk, |plan| {
            is_sharded(plan) && count_at(plan, ProtocolStep::IngestRows) > 5
        }),
        &["KeepRowsOfFailedMove"],
    ),
];

fn is_alone(plan: &Plan) -> bool {
    plan.topology.nodes.len() == 1
}

fn is_one_set(plan: &Plan) -> bool {
    !plan.topology.has_several_sets()
}

fn is_replicated(plan: &Plan) -> bool {
    plan.topology.replica_set_size() > 1
}

/// Returns whether the cluster has several replica sets of one instance each, which is the cheapest
/// cluster with distributed transactions.
fn is_sharded(plan: &Plan) -> bool {
    plan.topology.has_several_sets() && !is_replicated(plan)
}

/// Returns whether no option slows statements down or excuses their errors.
fn is_plain(plan: &Plan) -> bool {
    !plan.buggify && !plan.limits.contains_key(SLICE_ROWS) && !plan.limits.contains_key(ENTRY_ROWS)
}

fn only_migrates(plan: &Plan) -> bool {
    is_sharded(plan) && is_plain(plan) && count(plan, MoveBuckets) == plan.faults.len()
}

fn has(plan: &Plan, kind: FaultKind) -> bool {
    count(plan, kind) > 0
}

fn count(plan: &Plan, kind: FaultKind) -> usize {
    plan.faults.iter().filter(|fault| fault.kind == kind).count()
}

/// Returns the number of step faults that are aimed at `step`.
fn count_at(plan: &Plan, step: ProtocolStep) -> usize {
    let faults = plan.faults.iter().filter(|fault| fault.kind.area() == FaultArea::Protocol);
    faults.filter(|fault| StepTrigger::of(fault).step == step).count()
}

/// Returns whether several faults of `kind` strike the recipient of a request of the kind `step`.
fn strikes_callee(plan: &Plan, kind: FaultKind, step: ProtocolStep) -> bool {
    let triggers = plan.faults.iter().filter(|fault| fault.kind == kind).map(StepTrigger::of);
    let strikes =
        |trigger: &StepTrigger| trigger.step == step && trigger.hits_callee && !trigger.on_response;
    is_plain(plan) && triggers.filter(strikes).count() > 3
}
