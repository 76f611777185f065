//! The plans that test the change feed and logical replication. The writers are those of a plugin
//! test without a plugin, and the readers are in [`crate::workload::feed`].
//!
//! Every table has the columns `id`, `version` and `value`, and every update increments `version`.

use basalt_core::plugin::abi::simulation::{ClientSpec, SimulationSpec};
use basalt_core::runtime::Rng;

use super::{Capabilities, plugin_plan};
use crate::faults::FaultKind;
use crate::plan::{
    FEED_BACKUP, FEED_FOCUS, FEED_READERS, FEED_SCHEMA_CHANGES, FEED_SUBSCRIPTION, FLUSH_BYTES,
    Fault, Plan,
};

const TRANSFER: &str = "UPDATE account SET version = version + 1, \
    value = value + CASE id WHEN $1 THEN -$2 ELSE $2 END WHERE id IN ($1, 1 + ($1 + $2) % 12); \
    INSERT INTO transfer VALUES ($0, 0, $2)";

const INCREMENT: &str = "UPDATE counter SET version = version + 1, value = $0 WHERE id = $2";

/// The statement that each focused plan runs besides [`INCREMENT`], with one that must follow it. Most
/// of their transactions stay in one replica set, so the clocks of the replica sets drift apart.
const FOCUSED: [(&str, Option<&str>); 3] = [
    (INCREMENT, None),
    ("UPDATE counter SET version = version + 1, value = $0", None),
    (
        "CREATE TABLE extra_$0 (id bigint PRIMARY KEY, version bigint, value bigint)",
        Some(
            "WITH added AS (INSERT INTO extra_$0 VALUES ($1, 0, 0) ON CONFLICT DO NOTHING \
             RETURNING id) SELECT true",
        ),
    ),
];

/// The statements of every other plan. `$1` is between 1 and 12, and `$2` between 1 and 4.
const WRITES: [&str; 12] = [
    TRANSFER,
    TRANSFER,
    TRANSFER,
    TRANSFER,
    INCREMENT,
    INCREMENT,
    "INSERT INTO observation SELECT $0, version, id FROM counter WHERE id = $2",
    "DELETE FROM observation WHERE value = $2",
    "UPDATE batch SET version = version + 1, value = $0",
    "UPDATE seat SET version = version + 1, value = 3 - value",
    "DELETE FROM scratch; INSERT INTO scratch SELECT id, 0, $0 FROM generate_series($2, $2 + 4) id",
    "UPDATE batch SET version = -1; SELECT 1 / count(*) FROM batch WHERE id < 0",
];

/// The additional statements of the plans with schema changes.
const SCHEMA_CHANGES: [&str; 7] = [
    "TRUNCATE scratch; INSERT INTO scratch SELECT id, 0, $0 FROM generate_series($2, $2 + 4) id",
    "CREATE TABLE IF NOT EXISTS extra_$2 (id bigint PRIMARY KEY, version bigint, value bigint)",
    "INSERT INTO extra_$2 VALUES ($0, 0, 0)",
    "INSERT INTO extra_$2 VALUES ($0, 0, 0)",
    "UPDATE extra_$2 SET version = version + 1",
    "ALTER TABLE IF EXISTS extra_1 ADD IF NOT EXISTS note float8 DEFAULT random()",
    "ALTER TABLE IF EXISTS extra_1 DROP IF EXISTS note",
];

/// Generates the plan for `seed`.
pub(super) fn plan(name: &str, seed: u64, capabilities: Capabilities) -> Plan {
    let rng = &mut Rng::from_u64(seed).fork("plan/feed");
    let (is_cold, changes_schema, has_subscription) =
        (rng.below(4) == 0, rng.below(3) == 0, rng.below(3) == 0);
    let engine = if is_cold { "USING vinyl" } else { "" };
    let mut setup = vec![include_str!("feed.sql").replace("$ENGINE", engine)];
    if has_subscription {
        setup.push("CREATE DATABASE mirror".to_owned());
        setup.push("SELECT pg_create_logical_replication_slot('mirror', 'pgoutput')".to_owned());
    }
    let statements = WRITES.iter().chain(SCHEMA_CHANGES.iter().filter(|_| changes_schema));
    let spec = SimulationSpec {
        has_faults: true,
        setup,
        clients: statements.copied().map(client).collect(),
        // Concurrent clients create the same table, and write to one that does not exist yet.
        expected_errors: ["42P01", "42P07", "42701", "42703"].map(str::to_owned).into(),
        ..SimulationSpec::default()
    };
    let mut plan = Plan { scenario: name.to_owned(), ..plugin_plan(spec, seed, capabilities) };
    let options = [
        (FEED_READERS, Some(rng.range(1, 2))),
        (FEED_SCHEMA_CHANGES, changes_schema.then_some(1)),
        (FEED_BACKUP, (rng.fork("backup").below(2) == 0).then_some(1)),
        (FEED_SUBSCRIPTION, has_subscription.then_some(1)),
        (FLUSH_BYTES, is_cold.then_some(256 << rng.below(5))),
    ];
    plan.limits.extend(options.iter().filter_map(|(name, of)| Some(((*name).to_owned(), (*of)?))));
    if rng.below(2) == 0 {
        plan.faults.extend(clock_steps(&plan, rng));
        if !has_subscription && plan.topology.has_several_sets() && rng.below(2) == 0 {
            focus(&mut plan, rng.below(FOCUSED.len() as u64));
        }
    }
    plan
}

fn client(text: &str) -> ClientSpec {
    let arguments = vec![1..=12, 1..=4];
    ClientSpec { method: None, tcp: None, text: text.to_owned(), arguments, check: None }
}

/// Replaces the workload of `plan` with the one at `position` in [`FOCUSED`].
fn focus(plan: &mut Plan, position: u64) {
    let (text, check) = FOCUSED[position as usize];
    let own = ClientSpec { check: check.map(str::to_owned), ..client(text) };
    if let Some(spec) = &mut plan.plugin {
        spec.clients = vec![client(INCREMENT), client(INCREMENT), client(INCREMENT), own];
    }
    // Each reader advances the clocks.
    plan.limits.retain(|name, _| ![FEED_BACKUP, FEED_SCHEMA_CHANGES].contains(&name.as_str()));
    plan.limits.extend([(FEED_READERS.to_owned(), 1), (FEED_FOCUS.to_owned(), position)]);
}

/// Generates jumps of wall clocks, so that only the protocol can keep the stamps in order.
fn clock_steps(plan: &Plan, rng: &mut Rng) -> Vec<Fault> {
    let step = |_| Fault {
        kind: [FaultKind::ClockStepForward, FaultKind::ClockStepBack][rng.below(2) as usize],
        at_ms: rng.below(plan.chaos_ms),
        for_ms: Some(1),
        nodes: vec![rng.below(plan.topology.nodes.len() as u64) as u16],
        peers: Vec::new(),
        amount: rng.range(100_000, 5_000_000),
    };
    (0..12).map(step).collect()
}
