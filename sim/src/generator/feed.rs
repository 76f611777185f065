//! The plans that test the change feed and logical replication. The writers are those of a plugin
//! test without a plugin, and the readers are in [`crate::workload::feed`].
//!
//! Every table has the columns `id`, `version` and `value`, and every update increments `version`.

use basalt_core::plugin::abi::simulation::{ClientSpec, SimulationSpec};
use basalt_core::runtime::Rng;

use crate::feature::Feature;
use crate::plan::Plan;

const TRANSFER: &str = "UPDATE account SET version = version + 1, \
    value = value + CASE id WHEN $1 THEN -$2 ELSE $2 END WHERE id IN ($1, 1 + ($1 + $2) % 12); \
    INSERT INTO transfer VALUES ($0, 0, $2)";

const INCREMENT: &str = "UPDATE counter SET version = version + 1, value = $0 WHERE id = $2";

/// The statement that each focused plan runs besides [`INCREMENT`], with one that must follow it.
/// Most of their transactions stay in one replica set, so the clocks of the replica sets drift
/// apart.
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
const WRITES: [&str; 13] = [
    TRANSFER,
    TRANSFER,
    TRANSFER,
    TRANSFER,
    INCREMENT,
    INCREMENT,
    "INSERT INTO observation SELECT $0, version, id FROM counter WHERE id = $2",
    "DELETE FROM observation WHERE value = $2",
    "UPDATE batch SET version = version + 1, value = $0",
    "UPDATE gauge SET version = version + 1, value = nullif($1, 9), \
     id = CASE WHEN $1 % 4 = 0 THEN -id ELSE id END WHERE id IN ($2, -$2)",
    "UPDATE seat SET version = version + 1, value = value + 1",
    "DELETE FROM sheet; INSERT INTO sheet SELECT id, 0, $0 FROM generate_series($2, $2 + 4) id",
    "UPDATE batch SET version = -1; SELECT 1 / count(*) FROM batch WHERE id < 0",
];

/// The row filters with which the subscription receives `gauge`. Updates move rows in and out.
const FILTERS: [&str; 4] =
    ["value > 6", "value % 2 = 0 OR id < 0", "value IS NULL OR value < id * 2", "id > 0"];

/// The additional statements of the plans with schema changes.
const SCHEMA_CHANGES: [&str; 14] = [
    "UPDATE batch SET version = version + 1, value = $0; ALTER TABLE batch REPLICA IDENTITY FULL",
    "ALTER TABLE batch REPLICA IDENTITY DEFAULT; ALTER TABLE transfer REPLICA IDENTITY FULL",
    "TRUNCATE sheet; INSERT INTO sheet SELECT id, 0, $0 FROM generate_series($2, $2 + 4) id",
    "CREATE TABLE IF NOT EXISTS extra_$2 (id bigint PRIMARY KEY, version bigint, value bigint)",
    "INSERT INTO extra_$2 VALUES ($0, 0, 0)",
    "INSERT INTO extra_$2 VALUES ($0, 0, 0)",
    "UPDATE extra_$2 SET version = version + 1",
    "ALTER TABLE IF EXISTS extra_1 ADD IF NOT EXISTS note float8 DEFAULT random()",
    "ALTER TABLE IF EXISTS extra_1 DROP IF EXISTS note",
    "UPDATE counter SET version = version + 1, value = $0 WHERE id = $2; \
     ALTER TABLE counter ALTER value TYPE bigint USING value + 0",
    "UPDATE counter SET version = version + 1, value = $0 WHERE id = $2; \
     DROP INDEX IF EXISTS by_call; CREATE INDEX by_call ON counter (negated(id))",
    "CREATE INDEX CONCURRENTLY IF NOT EXISTS by_call ON counter (negated(id))",
    "DROP INDEX IF EXISTS by_call",
    "ALTER PUBLICATION everything SET TABLES IN SCHEMA feed; \
     ALTER PUBLICATION mirrored SET (publish_via_partition_root = true)",
];

/// The tables and the statements of the feature `change-order`, in the notation that
/// [`check_order`](crate::workload::feed::replica::check_order) describes.
const ORDERED_TABLES: &str = "CREATE TABLE outbox (id bigint PRIMARY KEY, version bigint); \
    CREATE TABLE ticket (id bigint PRIMARY KEY, value bigint UNIQUE); \
    INSERT INTO ticket VALUES (1, 1), (2, 2)";
const ORDERED_WRITES: [&str; 6] = [
    "INSERT INTO outbox VALUES ($0 * 4, 113); INSERT INTO outbox VALUES ($0 * 4 + 1); \
     DELETE FROM outbox WHERE id = $0 * 4 + 1",
    "INSERT INTO outbox VALUES ($0 * 4, 111); INSERT INTO outbox VALUES ($0 * 4 + 1); \
     INSERT INTO outbox VALUES ($0 * 4 + 2)",
    "INSERT INTO outbox VALUES ($0 * 4, 12); UPDATE outbox SET version = 0 WHERE id = $0 * 4",
    "INSERT INTO outbox VALUES ($0 * 4, 122); UPDATE ticket SET value = value + 1",
    "INSERT INTO outbox VALUES ($0 * 4, 1123); INSERT INTO outbox VALUES ($0 * 4 + 1); \
     UPDATE outbox SET id = id + 1 WHERE id = $0 * 4 + 1; DELETE FROM outbox WHERE id = $0 * 4 + 2",
    "INSERT INTO outbox VALUES ($0 * 4, 1141); CREATE TABLE outbox_$0 (id bigint); \
     INSERT INTO outbox_$0 VALUES ($0 * 4 + 1); TRUNCATE outbox_$0; \
     INSERT INTO outbox_$0 VALUES ($0 * 4 + 2); DROP TABLE outbox_$0",
];

/// Generates the tables and the writers.
pub(super) fn writers(plan: &Plan, rng: &mut Rng) -> SimulationSpec {
    let engine = if plan.has(Feature::ColdTables) { "USING vinyl" } else { "" };
    let filter = rng.choose(&FILTERS).expect("not empty");
    let tables = include_str!("feed.sql").replace("$ENGINE", engine).replace("$FILTER", filter);
    let mut setup = vec!["CREATE SCHEMA feed".to_owned(), tables];
    setup.extend(plan.has(Feature::ChangeOrder).then(|| ORDERED_TABLES.to_owned()));
    if plan.has(Feature::Subscription) {
        setup.push("CREATE DATABASE mirror".to_owned());
        setup.push("SELECT pg_create_logical_replication_slot('mirror', 'pgoutput')".to_owned());
    }
    let mut clients =
        if plan.has(Feature::Clocks) && plan.has(Feature::Sharded) && rng.below(2) == 0 {
            let (text, check) = *rng.choose(&FOCUSED).expect("not empty");
            let own = ClientSpec { check: check.map(str::to_owned), ..client(text) };
            vec![client(INCREMENT), client(INCREMENT), client(INCREMENT), own]
        } else {
            let changes_schema = !plan.has_light_feed() && rng.below(2) == 0;
            WRITES
                .iter()
                .chain(SCHEMA_CHANGES.iter().filter(|_| changes_schema))
                .copied()
                .map(client)
                .collect()
        };
    clients
        .extend(ORDERED_WRITES.into_iter().filter(|_| plan.has(Feature::ChangeOrder)).map(client));
    // Concurrent clients create the same table, write to one that does not exist yet, and drop an
    // index during its build. One statement divides by zero to roll its transaction back.
    let expected_errors =
        ["42P01", "42P07", "42701", "42703", "42704", "22012"].map(str::to_owned).into();
    SimulationSpec {
        has_faults: !plan.has(Feature::Calm),
        setup,
        clients,
        expected_errors,
        ..SimulationSpec::default()
    }
}

fn client(text: &str) -> ClientSpec {
    let arguments = vec![1..=12, 1..=4];
    ClientSpec { method: None, tcp: None, text: text.to_owned(), arguments, check: None }
}
