//! The plans that test PL/pgSQL and triggers. They reuse the clients and checks of plugin tests,
//! but install no plugin.
//!
//! Triggers keep an audit table of accounts and a log of entries, which must match their tables at
//! all times. A trigger that fires twice, not at all, or for a change that was rolled back breaks
//! that.

use basalt_core::plugin::abi::simulation::{ClientSpec, SimulationSpec};

pub const READ_COMMITTED: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED";

const INVARIANTS: [&str; 4] = [
    "SELECT sum(balance) = 600 FROM account",
    "SELECT bool_and((version, version, balance) = (changes, versions, 100 + moved)) FROM ( \
     SELECT a.version, a.balance, count(l.delta) AS changes, count(DISTINCT l.version) AS versions, \
     coalesce(sum(l.delta), 0) AS moved FROM account a LEFT JOIN audit l ON l.account = a.id \
     GROUP BY a.id, a.version, a.balance) s",
    "SELECT count(*) = 0 FROM (SELECT id FROM (SELECT id, delta FROM entry_log \
     UNION ALL SELECT id, -1 FROM entry) s GROUP BY id HAVING sum(delta) <> 0) s",
    "SELECT count(*) = 0 FROM entry WHERE folder NOT IN (SELECT id FROM folder)",
];

/// Returns a client that repeats `text`, in which `$1` and `$2` are 1 to 6, and `$3` is 1 to 3.
pub fn sql_client(text: &str) -> ClientSpec {
    ClientSpec {
        method: None,
        tcp: None,
        text: text.to_owned(),
        arguments: vec![1..=6, 1..=6, 1..=3],
        check: None,
    }
}

/// Returns the schema, clients and invariants of the test.
pub fn spec() -> SimulationSpec {
    let both_levels = [
        "UPDATE account SET balance = balance + CASE id WHEN $1 THEN -$3 ELSE $3 END \
         WHERE id IN ($1, 1 + $1 % 6)",
        "INSERT INTO account VALUES ($1, 0, 0) ON CONFLICT (id) DO UPDATE SET version = 0",
        "WITH gone AS (DELETE FROM folder WHERE id = $3 RETURNING id) SELECT id FROM gone",
    ];
    let logged_once = "SELECT count(*) = 1 FROM entry_log WHERE id = $0 AND delta = 1";
    let add_entry =
        |text: &str| ClientSpec { check: Some(logged_once.to_owned()), ..sql_client(text) };
    let mut clients = vec![
        sql_client("SELECT transfer($1, $2, $3)"),
        sql_client("CALL retry_transfer($0, $1, $2)"),
        sql_client("INSERT INTO folder VALUES (1), (2), (3) ON CONFLICT DO NOTHING"),
        add_entry("INSERT INTO entry VALUES ($0, $3)"),
        add_entry(&format!("{READ_COMMITTED}; INSERT INTO entry VALUES ($0, $3)")),
    ];
    for text in both_levels {
        clients.extend([sql_client(text), sql_client(&format!("{READ_COMMITTED}; {text}"))]);
    }
    SimulationSpec {
        has_faults: true,
        setup: vec![include_str!("routines.sql").to_owned()],
        clients,
        always: INVARIANTS.map(str::to_owned).into(),
        ..SimulationSpec::default()
    }
}
