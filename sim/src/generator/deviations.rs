//! Draws deviations at random [points](crate::faults::points), for the families of faults that aim
//! at protocols. The [explorer](crate::explore) enumerates the same deviations in short scenarios.

use basalt_core::runtime::Rng;

use crate::faults::FaultKind;
use crate::faults::points::{ELECTION, RESTART, Trigger};
use crate::feature::Feature::*;
use crate::plan::{Fault, Plan, ServerTimeouts, Topology};

/// A pattern of points, and the approximate number of names that it matches in a run.
type Pattern = (&'static str, u64);

const ANY_REQUEST: Pattern = ("*", 8);
const STATEMENTS: &[Pattern] = &[("Write*", 3), ("Execute*", 2)];
/// The steps of a distributed commit that append to a log.
const COMMITS: &[Pattern] =
    &[("Shard.Prepare*", 2), ("Shard.Apply+*", 2), ("Shard.Decide*", 2), ("Shard.Outcomes+*", 2)];
const MIGRATIONS: &[Pattern] = &[("Shard.IngestRows*", 2), ("Shard.TakeOwnership*", 2)];
const SCHEMA_CHANGES: &[Pattern] =
    &[("CommitDraft*", 2), ("Shard.Draft.*", 6), ("Shard.Draft.Source*", 2)];
const RESOLUTIONS: &[Pattern] = &[("Shard.Resolve*", 2), ("Shard.QueryVote*", 2), ("WriteO*", 2)];

/// The maximum time that a target keeps running after its point: a few round trips.
const STRIKE_MS_MAX: u64 = 30;
/// The interval between short delays, each of which lasts up to twice as long.
const SHORT_DELAY_GAP_MS: u64 = 40;
/// The interval between the deviations that replace a leader.
const FAILOVER_GAP_MS: u64 = 500;

/// Returns the patterns of the protocols that log something in `plan`.
fn logged_steps(plan: &Plan) -> Vec<Pattern> {
    let changes_schema =
        plan.has_op(|op| op.is_ddl()) || plan.has(Programs) || plan.has(Maintenance);
    let groups = [
        (true, STATEMENTS),
        (plan.has(Plugin), &[("Plugin.*", 2)]),
        (plan.has(Sharded), COMMITS),
        (plan.has(Moves), MIGRATIONS),
        (plan.has(Moves), MIGRATIONS),
        (changes_schema, SCHEMA_CHANGES),
    ];
    groups.iter().filter(|(occurs, _)| *occurs).flat_map(|(_, steps)| *steps).copied().collect()
}

/// Returns the patterns of all requests in `plan`.
fn all_steps(plan: &Plan) -> Vec<Pattern> {
    let others = [ANY_REQUEST, if plan.has(Sharded) { ("Shard.*", 12) } else { ANY_REQUEST }];
    [logged_steps(plan), others.repeat(2)].concat()
}

/// Draws a deviation of `kind` at one of `patterns`.
fn draw(kind: FaultKind, patterns: &[Pattern], at_ms: u64, for_ms: u64, rng: &mut Rng) -> Fault {
    let (point, names) = *rng.choose(patterns).expect("there is a pattern");
    let (skip, hits_recipient) = (rng.below(names) as u32, rng.below(2) == 0);
    let trigger = Trigger { point: point.to_owned(), skip, hits_recipient };
    let amount = if rng.below(3) == 0 { 0 } else { rng.below(STRIKE_MS_MAX) };
    Fault { at_ms, amount, ..Fault::at_point(kind, trigger, for_ms) }
}

/// Picks a kind of deviation that can have an effect on `topology`.
fn draw_kind(topology: &Topology, rng: &mut Rng) -> FaultKind {
    match rng.below(10) {
        0 | 1 if topology.replica_set_size() > 1 => FaultKind::StepMute,
        0..=2 => FaultKind::StepPowerLoss,
        3 if topology.has_several_sets() => FaultKind::StepPartition,
        4 => FaultKind::StepPause,
        5 => FaultKind::StepCut,
        6 => FaultKind::StepIsolate,
        _ => FaultKind::StepDelay,
    }
}

/// Returns `fault`, often with delays that start at the same time. Copies of a delay strike other
/// participants and retries, and one more delay may strike the query for the outcome.
fn burst(fault: Fault, rng: &mut Rng) -> Vec<Fault> {
    let copies = if fault.kind == FaultKind::StepDelay { rng.range(1, 4) } else { 1 };
    let for_ms = fault.for_ms.unwrap_or(0);
    let recovery = draw(FaultKind::StepDelay, RESOLUTIONS, fault.at_ms, for_ms, rng);
    let mut faults = vec![fault; copies as usize];
    faults.extend((rng.below(2) == 0).then_some(recovery));
    faults
}

/// Generates deviations about `gap_ms` apart, of which the longest outlast `timeout_ms`. About half
/// of them repeat one deviation, so that a run explores the timings around one step in depth.
pub(super) fn steps(plan: &Plan, gap_ms: u64, timeout_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let patterns = all_steps(plan);
    let any = |rng: &mut Rng| draw(draw_kind(&plan.topology, rng), &patterns, 0, 0, rng);
    let (favorite, mut faults, mut at_ms) = (any(rng), Vec::new(), rng.below(gap_ms));
    while at_ms < plan.chaos_ms {
        let fault = if rng.below(2) == 0 { favorite.clone() } else { any(rng) };
        // Other kinds stop many clients, so they are mostly just long enough for an election.
        let is_long = fault.kind == FaultKind::StepDelay || rng.below(8) == 0;
        let (low, high) = if is_long { (timeout_ms / 8, timeout_ms * 3 / 2) } else { (150, 600) };
        faults.extend(burst(Fault { at_ms, for_ms: Some(rng.range(low, high)), ..fault }, rng));
        at_ms += rng.range(gap_ms / 2, gap_ms * 3 / 2);
    }
    faults
}

/// Generates deviations at two steps, which outlast the timeouts by up to three times. Delays of
/// single messages overlap, but only one instance at a time is struck.
pub(super) fn timeouts(plan: &Plan, gap_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let candidates = [&logged_steps(plan)[..], COMMITS, &[("Shard.PinSnapshot*", 2); 2]].concat();
    let patterns = [(); 2].map(|()| *rng.choose(&candidates).expect("there is a pattern"));
    let timeout_ms = ServerTimeouts::of(&plan.limits).leader_wait_ms;
    let (mut faults, mut recovered_ms) = (Vec::new(), 0);
    for at_ms in (rng.below(gap_ms)..plan.chaos_ms).step_by(gap_ms as usize) {
        let is_recovered = at_ms >= recovered_ms;
        let kind = if is_recovered { draw_kind(&plan.topology, rng) } else { FaultKind::StepDelay };
        let for_ms = rng.range(timeout_ms / 2, timeout_ms * 3);
        if kind != FaultKind::StepDelay {
            recovered_ms = at_ms + for_ms + gap_ms;
        }
        faults.extend(burst(draw(kind, &patterns, at_ms, for_ms, rng), rng));
    }
    faults
}

/// Generates power failures before which the disk stalls for up to three in-doubt timeouts. They
/// expose any action that relies on an uncommitted log entry.
pub(super) fn stalls(plan: &Plan, gap_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let (patterns, timeout_ms) = (logged_steps(plan), ServerTimeouts::of(&plan.limits).in_doubt_ms);
    let (mut faults, mut at_ms) = (Vec::new(), rng.below(gap_ms));
    while at_ms + 3 * timeout_ms < plan.chaos_ms {
        let (amount, for_ms) = (rng.range(timeout_ms, 3 * timeout_ms), rng.range(50, 200));
        faults.push(Fault {
            amount,
            ..draw(FaultKind::StepPowerLoss, &patterns, at_ms, for_ms, rng)
        });
        at_ms += amount + for_ms + gap_ms;
    }
    faults
}

/// Generates frequent delays of a few round trips, which cause no timeouts.
pub(super) fn short_delays(plan: &Plan, rng: &mut Rng) -> Vec<Fault> {
    let patterns = all_steps(plan);
    let favorite = [*rng.choose(&patterns).expect("there is a pattern")];
    let delay = |at_ms| {
        let patterns = if rng.below(2) == 0 { &favorite[..] } else { &patterns };
        let for_ms = rng.range(SHORT_DELAY_GAP_MS / 4, SHORT_DELAY_GAP_MS * 2);
        draw(FaultKind::StepDelay, patterns, at_ms, for_ms, rng)
    };
    (0..plan.chaos_ms).step_by(SHORT_DELAY_GAP_MS as usize).map(delay).collect()
}

/// Generates deviations that replace the leader of a replica set while it replicates. Most only
/// outlast an election. The others can last until the leader needs a snapshot to catch up.
pub(super) fn failovers(plan: &Plan, rng: &mut Rng) -> Vec<Fault> {
    let triggers = [Trigger::sender_of("Raft.Append"), Trigger::recipient_of("Raft.Append/reply")];
    let (mut faults, mut at_ms) = (Vec::new(), rng.below(FAILOVER_GAP_MS));
    while at_ms < plan.chaos_ms {
        let kind = if rng.below(4) == 0 { FaultKind::StepMute } else { FaultKind::StepIsolate };
        let longest_ms = if rng.below(8) == 0 { plan.chaos_ms / 2 } else { 400 };
        let for_ms = rng.range(50, longest_ms);
        let trigger = rng.choose(&triggers).expect("there is a trigger").clone();
        faults.push(Fault { at_ms, ..Fault::at_point(kind, trigger, for_ms) });
        at_ms += FAILOVER_GAP_MS.max(for_ms) + rng.below(100);
    }
    faults
}

/// Generates chains of two or three faults, about `gap_ms` apart. The first deposes or restarts an
/// instance, and each other one waits for the next election or restart.
pub(super) fn chains(plan: &Plan, gap_ms: u64, rng: &mut Rng) -> Vec<Fault> {
    let (topology, mut faults, mut at_ms) = (&plan.topology, Vec::new(), rng.below(gap_ms / 2));
    while at_ms < plan.chaos_ms {
        let isolates = topology.replica_set_size() > 1 && rng.below(2) == 0;
        let kind = if isolates { FaultKind::NetIsolateLeader } else { FaultKind::ProcessKill };
        let node = rng.below(topology.nodes.len() as u64) as u16;
        let first = Fault::new(kind, at_ms, rng.range(20, gap_ms / 2), &[node]);
        faults.push(Fault { amount: rng.range(1, 3), ..first });
        let patterns = &[(ELECTION, 1), (RESTART, 1)][..if isolates { 1 } else { 2 }];
        for _ in 0..rng.range(1, 2) {
            let kind = match draw_kind(topology, rng) {
                FaultKind::StepDelay => FaultKind::StepPowerLoss,
                kind => kind,
            };
            let for_ms = rng.range(20, 250);
            faults.push(draw(kind, patterns, at_ms, for_ms, rng));
        }
        at_ms += rng.range(gap_ms / 2, gap_ms * 3 / 2);
    }
    faults
}
