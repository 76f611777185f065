//! The plans that test inverted indexes. Like those of [`super::routines`], they reuse the clients and
//! checks of plugin tests.
//!
//! Documents change while queries compare the result of each index with that of a scan. Clients also
//! insert a claim only if a search finds none, so a phantom makes a claim appear twice. The audit of
//! each replica checks the index entries against the rows.

use basalt_core::plugin::abi::simulation::SimulationSpec;

use super::plugin::plugin_plan;
use super::routines::{READ_COMMITTED, sql_client};
use crate::plan::{FLUSH_BYTES, Plan};

/// A condition for each operator class and for each kind of query on terms.
const SEARCHES: [&str; 7] = [
    "to_tsvector('simple', body) @@ 'w1 & v2 | w3 <-> v1'",
    "to_tsvector('simple', body) @@ 'v:* & !w2'",
    "tags <@ '{1,2,3}'",
    "data @> '{\"n\": 2}'",
    "data ? 'k1' OR pairs @> 'k=>2'",
    "body LIKE '%w2 v%'",
    "body % 'w1 v1'",
];

const INVARIANTS: [&str; 2] = [
    "SELECT count(*) = count(DISTINCT body) FROM doc WHERE id < 0",
    "SELECT count(*) = 0 FROM missed",
];

/// The requests that run at both isolation levels.
const CHANGES: [&str; 5] = [
    "INSERT INTO doc VALUES ($1, 'w$2 v$3', '{$2,$3}', '{\"n\": $3, \"k$2\": 0}', 'k=>$3') \
     ON CONFLICT (id) DO UPDATE SET body = excluded.body, data = excluded.data",
    "UPDATE doc SET tags = '{$1}', pairs = 'k=>$2' WHERE tags && '{$3}'",
    "DELETE FROM doc WHERE to_tsvector('simple', body) @@ 'w$1 & v$3'",
    "UPDATE doc SET body = 'w$2 v$3 m$0' WHERE id = $1; \
     INSERT INTO missed SELECT $0 FROM doc WHERE id = $1 AND body = 'w$2 v$3 m$0' \
     AND NOT EXISTS (SELECT FROM doc WHERE to_tsvector('simple', body) @@ 'm$0')",
    "UPDATE doc SET body = 'w1 v2', tags = '{1}' WHERE id = $1; SELECT 1 / (id - id) FROM doc",
];

const CLAIM: &str = "INSERT INTO doc (id, body) SELECT -1 - $0, 'claim$3' \
    WHERE NOT EXISTS (SELECT FROM doc WHERE to_tsvector('simple', body) @@ 'claim$3'); \
    SELECT pg_sleep(0.02)";
const RELEASE: &str = "DELETE FROM doc WHERE to_tsvector('simple', body) @@ 'claim$3'";
const REBUILD: &str = "DROP INDEX doc_tags; CREATE INDEX doc_tags ON doc USING gin (tags)";

/// Returns the plan for `seed`. A third of the seeds use a cold table, and a quarter rebuild an index.
pub(super) fn plan(scenario: &str, seed: u64, capabilities: super::Capabilities) -> Plan {
    let at_both_levels =
        |text: &str| [sql_client(text), sql_client(&format!("{READ_COMMITTED}; {text}"))];
    let others =
        [CLAIM, CLAIM, CLAIM, RELEASE].into_iter().chain((seed % 4 == 1).then_some(REBUILD));
    let agrees = |search: &str| {
        format!(
            "SELECT (SELECT array_agg(id ORDER BY id) FROM doc WHERE {search}) IS NOT DISTINCT FROM \
             (SELECT array_agg(id ORDER BY id) FILTER (WHERE {search}) FROM doc)"
        )
    };
    let is_cold = seed % 3 == 2;
    let engine = if is_cold { "vinyl" } else { "memtx" };
    let spec = SimulationSpec {
        has_faults: true,
        setup: vec![include_str!("search.sql").replace("memtx", engine)],
        clients: CHANGES
            .into_iter()
            .flat_map(at_both_levels)
            .chain(others.map(sql_client))
            .collect(),
        expected_errors: vec!["22012".to_owned()],
        always: SEARCHES.map(agrees).into_iter().chain(INVARIANTS.map(str::to_owned)).collect(),
        ..SimulationSpec::default()
    };
    let mut plan = Plan { scenario: scenario.to_owned(), ..plugin_plan(spec, seed, capabilities) };
    plan.limits.extend(is_cold.then(|| (FLUSH_BYTES.to_owned(), 2_048)));
    plan
}
