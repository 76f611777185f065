//! The files that an instance contributes to `basalt debug bundle`.
//!
//! A bundle is meant to be sent to other people, so it must contain no secrets, row values or
//! statement parameters. The views are therefore chosen by name, and so are the log fields that the
//! process keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use basalt_catalog::roles::ADMIN;
use basalt_cluster::RingState;
use basalt_cluster::activity::Activity;
use basalt_plugin_abi::network::NetworkRequest;
use basalt_plugin_abi::protocol::{Reply, decode};
use basalt_runtime::Inspect;
use basalt_sysviews::virtual_table::{self, VirtualTable, VirtualTableContext};
use basalt_types::{Datum, text_format};
use serde_json::{Value, json};

use crate::context::state::{InstanceHandle, State};
use crate::entry::inspect::describe_cluster;
use crate::foundations::config::Config;
use crate::foundations::message::DescribeFormat;
use crate::services::outbound;
use crate::services::wait;
use crate::topology::membership::message::DiagnosisScope;
use crate::transactions::monitor::activity;

/// The system views in a bundle. `pg_locks` is missing because it has the keys of advisory locks.
const VIEWS: [&str; 18] = [
    "_pico_bucket",
    "_pico_db_config",
    "_pico_instance",
    "_pico_peer_address",
    "_pico_replicaset",
    "_pico_tier",
    "basalt_stat_backup",
    "basalt_stat_cold_storage",
    EXPIRY_VIEW,
    "basalt_stat_in_doubt",
    "basalt_stat_lock_waits",
    "basalt_stat_routing",
    "pg_replication_slots",
    "pg_stat_activity",
    "pg_stat_database",
    "pg_stat_progress_rebalance",
    "pg_stat_progress_rewrite",
    "pg_stat_subscription_stats",
];
/// The only one of those views that shows just the current database.
const EXPIRY_VIEW: &str = "basalt_stat_expiry";
/// The columns of those views that contain the text of statements, or errors that can quote a row.
const PRIVATE_COLUMNS: [&str; 3] = ["query", "blocking_query", "last_error"];
/// How long the process may take to provide its files.
const HOST_TIMEOUT: Duration = Duration::from_secs(1);

/// The contents of files, by name.
type Files = BTreeMap<String, String>;

/// Returns the files for `scope` as a JSON object of their names and contents.
pub async fn collect(instance: &InstanceHandle, scope: DiagnosisScope) -> String {
    let files = match scope {
        DiagnosisScope::Cluster => cluster_files(instance).await,
        DiagnosisScope::Instance => instance_files(instance).await,
    };
    json!(files).to_string()
}

async fn cluster_files(instance: &InstanceHandle) -> Files {
    let mut files = Files::new();
    for (name, page) in
        [("status.txt", DescribeFormat::Status), ("cluster.json", DescribeFormat::Cluster)]
    {
        files.insert(name.to_owned(), describe_cluster(instance, page).await);
    }
    let (activity, _) = activity::collect_from_all(instance).await;
    for table in VIEWS.into_iter().filter_map(|name| virtual_table::find(None, name)) {
        wait::next_turn(instance).await;
        let state = instance.borrow();
        let Some(ring) = &state.replicas.ring else { break };
        let rows = if table.name == EXPIRY_VIEW {
            expiry_rows(&state, &ring.state, table, &activity)
        } else {
            view_rows(&state, &ring.state, table, &activity)
        };
        let lines = rows.iter().map(|row| format!("{row}\n"));
        files.insert(format!("views/{}.jsonl", table.name), lines.collect());
    }
    files
}

/// Returns the rows of the expiry view `table` in every database, with the further column
/// `datname`.
fn expiry_rows(
    state: &State,
    ring: &RingState,
    table: &VirtualTable,
    activity: &Activity,
) -> Vec<Value> {
    let (databases, mut rows) = (&ring.catalog.databases, Vec::new());
    let expiring = activity.expiry.tables.iter().map(|progress| progress.table);
    for database in expiring.filter_map(|id| databases.database_of(id)).collect::<BTreeSet<_>>() {
        for mut row in view_rows(state, &ring.in_database(database), table, activity) {
            row["datname"] = json!(databases.name(database));
            rows.push(row);
        }
    }
    rows
}

/// Returns the rows of the view `table` as a superuser sees them in the database of `ring`.
fn view_rows(
    state: &State,
    ring: &RingState,
    table: &VirtualTable,
    activity: &Activity,
) -> Vec<Value> {
    let rows = (table.rows)(&VirtualTableContext {
        pid: 0,
        ring,
        user: ADMIN,
        search_path: &[],
        settings: &[],
        session: &Default::default(),
        activity,
        statistics: state.analyze.tables(),
        now: state.env.now.wall.since_2000(),
        keys: None,
    });
    rows.iter().map(|row| row_json(table, row)).collect()
}

/// Returns `row` as an object with the text of each column, except for the private ones.
fn row_json(table: &VirtualTable, row: &[Datum]) -> Value {
    let columns = table.columns.iter().zip(row);
    let columns = columns.filter(|((name, _), _)| !PRIVATE_COLUMNS.contains(name));
    let text = |ty, value: &Datum| (!value.is_null()).then(|| text_format::to_string(ty, value));
    columns.map(|((name, ty), value)| (*name, text(*ty, value))).collect()
}

async fn instance_files(instance: &InstanceHandle) -> Files {
    let (number, reply, timer) = {
        let state = &mut *instance.borrow_mut();
        let (number, reply) = outbound::start(state, &NetworkRequest::Diagnostics);
        (number, reply, state.env.deadline(state.env.now.mono + HOST_TIMEOUT))
    };
    let mut files: Files = match wait::with_timeout(reply, timer).await {
        Some(Ok(Reply::Bytes(files))) => decode(&files).unwrap_or_default(),
        _ => Files::new(),
    };
    let state = &mut *instance.borrow_mut();
    outbound::forget(state, number);
    // The host-based rules can contain the password of an LDAP directory.
    let config = Config { access_rules: None, ..state.env.config.clone() };
    files.insert("configuration.json".to_owned(), format!("{:#}\n", json!(config)));
    files.insert("health.json".to_owned(), state.inspect(Inspect::Health));
    files.entry("metrics.txt".to_owned()).or_default().push_str(&state.inspect(Inspect::Metrics));
    files
}
