//! The parts of a plan that are specific to the `sql` scenario, whose clients run generated programs.
//!
//! | share of seeds | faults |
//! |---|---|
//! | 2 in 8 | none, so that sequences must have no gaps |
//! | 1 in 8 | bucket migrations only |
//! | 5 in 8 | migrations, network and client faults, kills, and crashes at commit steps |
//!
//! A fifth of the plans with three unreplicated replica sets instead test the outage of one of them.

use std::collections::BTreeSet;

use basalt_core::runtime::Rng;
use basalt_sqlgen::program::{self, Kind};

use crate::faults::FaultKind;
use crate::plan::{Fault, Plan, SPILL_BYTES, TIGHT_LIMITS, TIMEOUT_MS};
use crate::workload::program::{Markers, SqlPlan};

/// The name of the scenario.
pub const NAME: &str = "sql";

/// The (instance count, replication factor) pairs to choose from: one to three replica sets.
pub const TOPOLOGIES: &[(usize, usize)] =
    &[(1, 1), (3, 3), (2, 1), (2, 1), (3, 1), (3, 1), (3, 1), (3, 1), (3, 1), (6, 3)];

/// The parts of the scenario that can be switched off in addition to the kinds of statement.
pub const SWITCHES: [(&str, &str); 2] = [
    (OUTAGE, "the test of the service while a replica set is down"),
    (SEVERAL_CLIENTS, "concurrent clients, each with its own schemas"),
];
const OUTAGE: &str = "outage";
const SEVERAL_CLIENTS: &str = "several-clients";

/// The number of transactions in all programs of a plan together.
const TRANSACTIONS: usize = 90;
/// The approximate number of requests per transaction.
const REQUESTS_PER_TRANSACTION: u64 = 4;
const OUTAGE_START_MS: u64 = 3_000;
const OUTAGE_MS: u64 = 14_000;

/// Checks that each of `names` is a kind of statement, a group of kinds or one of the [`SWITCHES`].
pub fn validate_switches(names: &[String]) -> Result<(), String> {
    let is_unknown = |name: &&String| {
        Kind::named(name).is_empty() && !SWITCHES.iter().any(|(switch, _)| switch == name)
    };
    match names.iter().find(is_unknown) {
        Some(name) => Err(format!("unknown statement kind {name}; see basalt-sim list")),
        None => Ok(()),
    }
}

/// Replaces the clients of `plan` by generated programs that leave out the kinds named in `without`,
/// and adapts its limits and faults to them.
pub fn use_programs(plan: &mut Plan, without: &[String]) {
    let root = Rng::from_u64(plan.seed).fork("plan/programs");
    let omitted: BTreeSet<Kind> = without.iter().flat_map(|name| Kind::named(name)).collect();
    let allows = |switch: &str| !without.iter().any(|name| name == switch);
    let mut rng = root.fork("options");
    choose_limits(plan, &mut root.fork("limits"));
    let checks_outage = choose_faults(plan, allows(OUTAGE), &mut root.fork("faults"));
    let several = rng.range(2, 3) as usize;
    let clients =
        if rng.below(4) == 0 && allows(SEVERAL_CLIENTS) && !checks_outage { several } else { 1 };
    let markers = match rng.below(3) {
        0 => Markers::None,
        // A marker would put DDL into a transaction with another statement.
        _ if omitted.contains(&Kind::DdlInTransaction) => Markers::Dml,
        _ => Markers::All,
    };
    let length = TRANSACTIONS / clients;
    let generate = |number| {
        program::generate(root.fork(&format!("program/{number}")).next_u64(), length, &omitted)
    };
    // Faults also take time, so pauses fill at most half of the fault phase.
    let think_us =
        plan.chaos_ms * 1_000 / (length as u64 * REQUESTS_PER_TRANSACTION) / rng.range(2, 6);
    plan.clients.clear();
    plan.passwords = false;
    plan.heal_ms = 600_000;
    plan.sql = Some(SqlPlan {
        without: without.to_vec(),
        markers,
        checks_outage,
        uses_extended_protocol: rng.below(3) == 0,
        reads_from_followers: false,
        think_us,
        hang_up_percent: [0, 5, 20][rng.below(3) as usize],
        reply_timeout_ms: if checks_outage || rng.below(2) == 0 {
            30_000
        } else {
            rng.range(1_000, 5_000)
        },
        programs: (0..clients).map(generate).collect(),
    });
}

/// Makes time slices and the memory before spilling small, so that tables of a few rows exceed them.
/// Removes the limits that reject statements, because the reference instance has none.
fn choose_limits(plan: &mut Plan, rng: &mut Rng) {
    let rejects =
        |name: &str| TIGHT_LIMITS.contains(&name) || [TIMEOUT_MS, "connections"].contains(&name);
    plan.limits.retain(|name, _| !rejects(name) && name != "slice_rows");
    if rng.below(4) != 0 {
        plan.limits.insert("slice_rows".to_owned(), 4 << rng.below(6));
    }
    if rng.below(3) == 0 {
        plan.limits.insert(SPILL_BYTES.to_owned(), 2 << (10 + rng.below(5)));
    }
}

/// Keeps some or all of the faults of `plan`, or replaces them by the outage of a replica set if
/// `allows_outage` is set. Returns whether it did the latter.
fn choose_faults(plan: &mut Plan, allows_outage: bool, rng: &mut Rng) -> bool {
    let share = rng.below(8);
    let fits_outage = (plan.topology.nodes.len(), plan.topology.replica_set_size()) == (3, 1);
    if rng.below(5) == 0 && fits_outage && allows_outage {
        plan.faults = vec![Fault {
            kind: FaultKind::ProcessKill,
            at_ms: OUTAGE_START_MS,
            for_ms: Some(OUTAGE_MS),
            nodes: vec![rng.below(3) as u16],
            peers: Vec::new(),
            amount: 1,
        }];
        plan.chaos_ms = OUTAGE_START_MS + OUTAGE_MS;
        return true;
    }
    match share {
        0 | 1 => plan.faults.clear(),
        2 => plan.faults.retain(|fault| fault.kind == FaultKind::MoveBuckets),
        _ => {}
    }
    false
}
