//! Faults that are aimed at one message of a distributed protocol.
//!
//! The window for most protocol bugs is a single round trip, which a fault at a random time almost
//! never hits. A *step fault* waits for a request of a chosen kind, and strikes when that request
//! or its response is sent:
//!
//! ```text
//!   caller ──── Decide ────► callee      step.delay      the message arrives after a timeout
//!          ◄─── Done ───────             step.isolate    the target cannot replicate its log
//!                                        step.partition  the target's replica set is cut off
//!                                        step.pause      the target stops for a while
//!                                        step.power-loss the target loses its unsynced writes
//! ```
//!
//! A *chained* fault waits for an election or a restart instead, and so strikes the recovery from
//! an earlier fault.

use basalt_core::runtime::Rng;

use self::ProtocolStep::*;
use super::FaultKind;
use crate::plan::{Fault, Topology};

/// A kind of request between instances, or a step of the recovery from a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProtocolStep {
    /// A statement that is forwarded to a leader.
    Statement,
    /// The commit of a transaction with a single participant.
    Commit,
    /// A remote read or plan fragment of a distributed statement, or a request for a read index.
    Read,
    /// A request that locks rows or buffers writes.
    Write,
    Prepare,
    Validate,
    Decide,
    /// The delivery of a commit decision.
    End,
    /// The delivery of an abort, or the query for an in-doubt outcome.
    Resolve,
    /// A freeze, pin or thaw for a global snapshot.
    Snapshot,
    IngestRows,
    TakeOwnership,
    /// A proposal to the ring, which changes the catalog or the bucket map.
    Ring,
    /// The delivery of a schema change to a replica set, or its commit.
    Schema,
    /// The pin of a global snapshot, which must fall between the freeze and the thaw.
    PinSnapshot,
    /// The request to the ring to commit a schema change.
    CommitSchema,
    /// The turn in which an instance becomes a leader. It counts as the callee, and another member
    /// of its replica set as the caller.
    Election,
    /// The turn in which a restarted instance has recovered its groups, with the same roles.
    Restart,
    /// Any other request, so that no protocol is exempt from step faults.
    Other,
    /// A read or a patch of a schema change that copies a table online.
    OnlineCopy,
}

impl ProtocolStep {
    /// All steps, in the order of their discriminants.
    pub const ALL: [ProtocolStep; 20] = [
        Statement,
        Commit,
        Read,
        Write,
        Prepare,
        Validate,
        Decide,
        End,
        Resolve,
        Snapshot,
        IngestRows,
        TakeOwnership,
        Ring,
        Schema,
        PinSnapshot,
        CommitSchema,
        Election,
        Restart,
        Other,
        OnlineCopy,
    ];
    /// The steps of a transaction on one replica set.
    pub const OF_FORWARDING: &[ProtocolStep] = &[Statement, Statement, Commit, Read, Other];
    /// The steps of a distributed transaction. The steps of its commit are listed twice, to make
    /// them twice as likely.
    pub const OF_TRANSACTIONS: &[ProtocolStep] =
        &[Read, Write, Validate, Resolve, Snapshot, Prepare, Prepare, Decide, Decide, End, End];
    pub const OF_MIGRATIONS: &[ProtocolStep] = &[IngestRows, IngestRows, TakeOwnership, Ring];
    pub const OF_SCHEMA_CHANGES: &[ProtocolStep] = &[Ring, Schema, Schema, Prepare, Decide];

    /// Returns whether a fault that is aimed at this step strikes a request of the kind `other`.
    pub fn includes(self, other: ProtocolStep) -> bool {
        self == other
            || matches!(
                (self, other),
                (Snapshot, PinSnapshot) | (Schema, CommitSchema | OnlineCopy)
            )
    }
}

/// The role of a message in a remote call. `id` is unique among the caller's requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RpcMessage {
    Request { id: u64, step: ProtocolStep },
    Response { id: u64 },
}

/// The moment and target of a step fault, which a plan stores in [`Fault::amount`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StepTrigger {
    pub step: ProtocolStep,
    /// Whether the fault strikes when the response is sent, instead of the request.
    pub on_response: bool,
    /// Whether the target is the instance that executes the request, instead of its caller.
    pub hits_callee: bool,
    /// How long the target keeps running before it pauses, loses power or is partitioned.
    pub delay_ms: u64,
}

/// The number of values that [`Fault::amount`] reserves for the step, so that saved plans survive
/// the addition of steps.
const STEP_CODES: u64 = 100;
/// The maximum of [`StepTrigger::delay_ms`], which covers a few round trips in a nearby cluster.
const DELAY_MS_MAX: u64 = 30;
/// The maximum duration of a short delay, and the interval between two of them.
const SHORT_DELAY_MS_MAX: u64 = 80;
const SHORT_DELAY_GAP_MS: usize = 40;

impl StepTrigger {
    /// Returns the trigger of the step fault `fault`.
    pub fn of(fault: &Fault) -> StepTrigger {
        let (code, rest) = (fault.amount % STEP_CODES, fault.amount / STEP_CODES);
        StepTrigger {
            step: ProtocolStep::ALL[code as usize % ProtocolStep::ALL.len()],
            on_response: rest & 1 != 0,
            hits_callee: rest & 2 != 0,
            delay_ms: rest >> 2,
        }
    }

    /// Returns the step fault with this trigger.
    pub fn fault(self, kind: FaultKind, at_ms: u64, for_ms: u64) -> Fault {
        let flags = u64::from(self.on_response) | u64::from(self.hits_callee) << 1;
        let amount = self.step as u64 + STEP_CODES * (flags | self.delay_ms << 2);
        // The instance is a placeholder, because the message determines the target.
        Fault { amount, ..Fault::new(kind, at_ms, for_ms, &[0]) }
    }

    pub fn generate(steps: &[ProtocolStep], rng: &mut Rng) -> StepTrigger {
        StepTrigger {
            step: *rng.choose(steps).expect("there is a step to aim at"),
            on_response: rng.below(3) == 0,
            hits_callee: rng.below(3) != 0,
            delay_ms: if rng.below(3) == 0 { 0 } else { rng.below(DELAY_MS_MAX) },
        }
    }
}

/// The parameters for generating the step faults of a run.
#[derive(Clone, Copy, Debug)]
pub struct StepSchedule<'a> {
    pub steps: &'a [ProtocolStep],
    pub chaos_ms: u64,
    /// The average interval between faults.
    pub gap_ms: u64,
    /// The longest of the instances' timeouts that the faults should outlast.
    pub timeout_ms: u64,
}

/// Generates step faults over a fault phase. About half of them repeat one combination of kind and
/// trigger, so that a run explores the timings around one step in depth.
pub fn generate(schedule: StepSchedule<'_>, topology: &Topology, rng: &mut Rng) -> Vec<Fault> {
    let draw =
        |rng: &mut Rng| (choose_kind(topology, rng), StepTrigger::generate(schedule.steps, rng));
    let favorite = draw(rng);
    let mut faults = Vec::new();
    let mut at_ms = rng.below(schedule.gap_ms);
    while at_ms < schedule.chaos_ms {
        let (kind, trigger) = if rng.below(2) == 0 { favorite } else { draw(rng) };
        // Other kinds stop many clients, so they are mostly just long enough for an election.
        let is_long = kind == FaultKind::StepDelay || rng.below(8) == 0;
        let timeout_ms = schedule.timeout_ms;
        let (low, high) = if is_long { (timeout_ms / 8, timeout_ms * 3 / 2) } else { (150, 600) };
        faults.extend(burst(trigger.fault(kind, at_ms, rng.range(low, high)), rng));
        at_ms += rng.range(schedule.gap_ms / 2, schedule.gap_ms * 3 / 2);
    }
    faults
}

/// Generates step faults that mostly outlast the timeout of `schedule`, by up to three times.
/// Delays of single messages overlap, but only one instance at a time is struck.
pub fn long_faults(schedule: StepSchedule<'_>, topology: &Topology, rng: &mut Rng) -> Vec<Fault> {
    let StepSchedule { steps, chaos_ms, gap_ms, timeout_ms } = schedule;
    let (mut faults, mut recovered_ms) = (Vec::new(), 0);
    for at_ms in (rng.below(gap_ms)..chaos_ms).step_by(gap_ms as usize) {
        let kind =
            if at_ms < recovered_ms { FaultKind::StepDelay } else { choose_kind(topology, rng) };
        let for_ms = rng.range(timeout_ms / 2, timeout_ms * 3);
        if kind != FaultKind::StepDelay {
            recovered_ms = at_ms + for_ms + gap_ms;
        }
        faults.extend(burst(StepTrigger::generate(steps, rng).fault(kind, at_ms, for_ms), rng));
    }
    faults
}

/// Returns `fault`, often with delays that start at the same time. Up to three copies of a delay
/// strike other participants and retries, and one more delay may strike the query for the outcome.
fn burst(fault: Fault, rng: &mut Rng) -> Vec<Fault> {
    let repetitions = if fault.kind == FaultKind::StepDelay { rng.below(4) } else { 0 };
    let recovery = StepTrigger::generate(&[ProtocolStep::Resolve], rng);
    let recovery = recovery.fault(FaultKind::StepDelay, fault.at_ms, fault.for_ms.unwrap_or(0));
    let mut faults = vec![fault; 1 + repetitions as usize];
    faults.extend((rng.below(4) >= 2).then_some(recovery));
    faults
}

/// Generates power failures before which the target's disk has been stalled, since the step, for
/// up to three times the timeout of `schedule`.
pub fn long_stalls(schedule: StepSchedule<'_>, rng: &mut Rng) -> Vec<Fault> {
    let StepSchedule { steps, chaos_ms, gap_ms, timeout_ms } = schedule;
    let (mut faults, mut at_ms) = (Vec::new(), rng.below(gap_ms));
    while at_ms + 3 * timeout_ms < chaos_ms {
        let (delay_ms, for_ms) = (rng.range(timeout_ms, 3 * timeout_ms), rng.range(50, 200));
        let trigger = StepTrigger { delay_ms, ..StepTrigger::generate(steps, rng) };
        faults.push(trigger.fault(FaultKind::StepPowerLoss, at_ms, for_ms));
        at_ms += delay_ms + for_ms + gap_ms;
    }
    faults
}

/// Generates frequent delays of a few round trips, which cause no timeouts. About half of them
/// affect the requests of one of `steps`.
pub fn short_delays(steps: &[ProtocolStep], chaos_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let favorite = StepTrigger { on_response: false, ..StepTrigger::generate(steps, rng) };
    let delay = |at_ms| {
        let trigger = if rng.below(2) == 0 { favorite } else { StepTrigger::generate(steps, rng) };
        let for_ms = rng.range(SHORT_DELAY_MS_MAX / 8, SHORT_DELAY_MS_MAX);
        trigger.fault(FaultKind::StepDelay, at_ms, for_ms)
    };
    (0..chaos_ms).step_by(SHORT_DELAY_GAP_MS).map(delay).collect()
}

/// Generates chains of two or three faults, about `gap_ms` apart. The first deposes or restarts an
/// instance, and each other one waits for the next election or restart.
pub fn chains(topology: &Topology, chaos_ms: u64, gap_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let (mut faults, mut at_ms) = (Vec::new(), rng.below(gap_ms / 2));
    while at_ms < chaos_ms {
        let isolates = topology.replica_set_size() > 1 && rng.below(2) == 0;
        let kind = if isolates { FaultKind::NetIsolateLeader } else { FaultKind::ProcessKill };
        let node = rng.below(topology.nodes.len() as u64) as u16;
        let first = Fault::new(kind, at_ms, rng.range(20, gap_ms / 2), &[node]);
        faults.push(Fault { amount: rng.range(1, 3), ..first });
        let steps = [ProtocolStep::Election, ProtocolStep::Restart];
        for _ in 0..rng.range(1, 2) {
            let kind = match choose_kind(topology, rng) {
                FaultKind::StepDelay => FaultKind::StepPowerLoss,
                kind => kind,
            };
            let trigger = StepTrigger::generate(&steps[..if isolates { 1 } else { 2 }], rng);
            faults.push(trigger.fault(kind, at_ms, rng.range(20, 250)));
        }
        at_ms += rng.range(gap_ms / 2, gap_ms * 3 / 2);
    }
    faults
}

/// Picks a kind of step fault that can have an effect on `topology`.
fn choose_kind(topology: &Topology, rng: &mut Rng) -> FaultKind {
    match rng.below(8) {
        0 | 1 if topology.replica_set_size() > 1 => FaultKind::StepIsolate,
        0..=2 => FaultKind::StepPowerLoss,
        3 if topology.has_several_sets() => FaultKind::StepPartition,
        4 => FaultKind::StepPause,
        _ => FaultKind::StepDelay,
    }
}
