//! The plans that test partitioned tables, exclusion constraints, deferred keys and row-level
//! security. Like those of [`super::routines`], they reuse the clients and checks of plugin tests.
//!
//! Wallets move between partitions while money moves between wallets, and one partition is split off
//! the default partition and merged back. No query may ever miss a wallet or see it twice.

use basalt_core::plugin::abi::simulation::{ClientSpec, SimulationSpec};

use super::routines::{READ_COMMITTED, sql_client};

const INVARIANTS: [&str; 5] = [
    "SELECT (count(*), count(DISTINCT id), sum(balance)) = (6, 6, 600) FROM wallet",
    "SELECT count(*) FILTER (WHERE zone = 3) = (SELECT count(*) FROM wallet WHERE zone = 3) \
     FROM wallet",
    "SELECT count(*) = 0 FROM booking a JOIN booking b \
     ON a.id < b.id AND a.room = b.room AND a.during && b.during",
    "SELECT count(DISTINCT place) = 3 FROM seat",
    "SELECT sum(edits) = 0 FROM note WHERE owner IS NULL",
];

/// The requests that run at both isolation levels.
const CHANGES: [&str; 8] = [
    "UPDATE wallet SET zone = $3 WHERE id = $1",
    "UPDATE wallet SET balance = balance + CASE id WHEN $1 THEN -$3 ELSE $3 END \
     WHERE id IN ($1, 1 + $1 % 6)",
    "DELETE FROM booking WHERE room = $3 % 2 AND lower(during) = $2; \
     INSERT INTO booking VALUES ($0, $3 % 2, int4range($1, $1 + 2))",
    "INSERT INTO booking VALUES ($0, $3 % 2, int4range($1, $1 + 2)) ON CONFLICT DO NOTHING",
    "DELETE FROM booking WHERE room = $3 % 2",
    "UPDATE seat SET place = $1 WHERE id = $3",
    "UPDATE seat SET place = $1 WHERE id = $3; UPDATE seat SET place = $2 WHERE id <> $3 AND place = $1",
    "SET LOCAL ROLE tenant; UPDATE note SET edits = edits + 1 WHERE id IN ($1, $2)",
];

const SPLIT: &str = "CREATE TABLE wallet_3 (LIKE wallet); \
    WITH moved AS (DELETE FROM wallet WHERE zone = 3 RETURNING *) \
    INSERT INTO wallet_3 SELECT * FROM moved; \
    ALTER TABLE wallet ATTACH PARTITION wallet_3 FOR VALUES IN (3)";

const MERGE: &str = "ALTER TABLE wallet DETACH PARTITION wallet_3; \
    INSERT INTO wallet SELECT * FROM wallet_3; DROP TABLE wallet_3";

/// The violations of the constraints, and the errors of a split or merge that is not due.
const EXPECTED_ERRORS: [&str; 5] = ["23505", "23514", "23P01", "42P01", "42P07"];

/// Returns the schema, clients and invariants of the test. Odd seeds also change the partitions.
pub fn spec(seed: u64) -> SimulationSpec {
    let at_both_levels =
        |text: &str| [sql_client(text), sql_client(&format!("{READ_COMMITTED}; {text}"))];
    let mut clients: Vec<ClientSpec> = CHANGES.into_iter().flat_map(at_both_levels).collect();
    if seed % 2 == 1 {
        clients.extend([SPLIT, MERGE].map(sql_client));
    }
    SimulationSpec {
        has_faults: true,
        setup: vec![include_str!("partitions.sql").to_owned()],
        clients,
        expected_errors: EXPECTED_ERRORS.map(str::to_owned).into(),
        always: INVARIANTS.map(str::to_owned).into(),
        ..SimulationSpec::default()
    }
}
