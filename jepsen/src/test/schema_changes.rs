//! A client that changes the catalog during an upgrade, which replicas of both releases must apply
//! in the same way.

use std::cell::Cell;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::session::Session;

const INTERVAL: Duration = Duration::from_millis(500);
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Lists the tables of the rounds with their columns and privileges.
const CATALOG: &str = "SELECT concat_ws(' ', relname, relnatts, relacl) FROM pg_class \
                       WHERE relname LIKE 'round%' AND relkind = 'r' ORDER BY oid";

/// Runs rounds of DDL through the admin sockets in `node_dirs`, and never returns. Each round is
/// one transaction that replaces the table and role of the last one. `acknowledged` receives the
/// number of the last round that is known to have committed.
pub async fn run(node_dirs: Vec<PathBuf>, acknowledged: &Cell<u64>) -> Infallible {
    for (round, folder) in (1..).zip(node_dirs.iter().cycle()) {
        // A round whose outcome is unknown leaves its table behind, which is harmless.
        let last = acknowledged.get();
        let statements = format!(
            "DROP TABLE IF EXISTS round_{last}; DROP ROLE IF EXISTS round_{last}; \
             CREATE TABLE round_{round} AS SELECT generate_series(1, 20) AS id; \
             ALTER TABLE round_{round} ADD note text DEFAULT 'n'; CREATE INDEX ON round_{round} (id); \
             CREATE ROLE round_{round}; GRANT SELECT ON round_{round} TO round_{round}"
        );
        let attempt = async { Session::open_admin(folder).await?.execute(&statements).await };
        if let Ok(Ok(())) = timeout(STATEMENT_TIMEOUT, attempt).await {
            acknowledged.set(round);
        }
        sleep(INTERVAL).await;
    }
    std::future::pending().await
}

/// Checks that all nodes come to have the same catalog, which reflects the round `acknowledged` or
/// a later one.
pub async fn check(cluster: &Cluster, acknowledged: u64) -> Result<(), String> {
    let mut catalogs = Vec::new();
    for _ in 0..20 {
        catalogs.clear();
        for node in cluster.servers() {
            catalogs.push(Session::open_admin(&node.folder).await?.query_texts(CATALOG).await?);
        }
        let round = |table: &String| table["round_".len()..].split(' ').next()?.parse::<u64>().ok();
        let newest = catalogs[0].iter().filter_map(round).max();
        if newest >= Some(acknowledged) && catalogs.iter().all(|other| *other == catalogs[0]) {
            return Ok(());
        }
        sleep(INTERVAL).await;
    }
    Err(format!("after round {acknowledged} of schema changes, the nodes have {catalogs:?}"))
}
