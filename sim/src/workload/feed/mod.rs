//! The consumers of logical replication in the `feed` workload.
//!
//! - `subscriber`: a client that streams a slot, crashes at any point, and compares what it has
//!   received with snapshots.
//! - `replica`: its copy of the tables, with the rules that every stream must obey.
//! - `history`: the committed states, with which copies and the subscription are compared.
//! - `mirror`: a client that watches a subscription of a second database to the first.

pub mod history;
mod mirror;
pub mod replica;
mod subscriber;

use basalt_core::runtime::Rng;
use basalt_core::types::lsn;
use basalt_sqlgen::program::Reply;

use super::{Client, Problem, Session};
use crate::feature::Feature;
use crate::plan::Plan;
use history::SharedHistory;
use replica::Tables;

/// The SQLSTATE for reading a slot that has been invalidated.
const SLOT_LOST: &str = "55000";

/// Returns the consumers that `plan` asks for.
pub fn clients(plan: &Plan, history: &SharedHistory, rng: &Rng) -> Vec<Client> {
    let subscriber = |number: u64| {
        Client::new(
            plan,
            Feature::Feed,
            rng.fork(&format!("subscriber/{number}")),
            move |session| subscriber::run(session, number, history.clone()),
        )
    };
    let count = if plan.has_light_feed() { 1 } else { rng.fork("readers").range(1, 2) };
    let mut clients: Vec<_> = (0..count).map(subscriber).collect();
    if plan.has(Feature::Subscription) {
        clients.push(Client::new(plan, Feature::Feed, rng.fork("mirror"), |session| {
            mirror::run(session, history.clone())
        }));
    }
    clients
}

/// Sends `sql` once. Returns `None` if it has failed in a way that a fault explains.
pub async fn send_once(session: &mut Session, sql: &str) -> Result<Option<Reply>, Problem> {
    let Ok(reply) = session.send(&session.simple_query(sql)).await? else { return Ok(None) };
    match reply.sqlstate() {
        None => Ok(Some(reply)),
        // A slot that is being created is dropped when its instance is considered offline.
        Some("55006" | "42704") => Ok(None),
        Some(_) => Err(Problem::Feed(format!("{sql} failed with: {reply}"))),
    }
}

/// Creates a slot with the name and attributes `definition`, and begins a transaction that reads
/// its snapshot. Returns the slot's position, or `None` after a fault. `session` must have the
/// setting `replication`.
pub async fn begin_at_slot(
    session: &mut Session,
    definition: &str,
) -> Result<Option<u64>, Problem> {
    session.connect().await?;
    if send_once(session, "BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ").await?.is_none() {
        return Ok(None);
    }
    let create = format!("CREATE_REPLICATION_SLOT {definition} LOGICAL pgoutput (SNAPSHOT 'use')");
    let Some(reply) = send_once(session, &create).await? else { return Ok(None) };
    let position = reply.results[0].rows[0][1].as_deref().and_then(|text| lsn::parse(text).ok());
    position.map(Some).ok_or_else(|| Problem::Feed(format!("no position: {reply}")))
}

/// Returns a query for the rows of the tables `names`, whose reply [`parse_tables`] reads.
pub fn select_tables(names: &[impl AsRef<str>]) -> String {
    let select = |name: &str| format!("SELECT '{name}', id, version, value FROM feed.{name}");
    union_all(names.iter().map(|name| select(name.as_ref())))
}

/// Returns a query for the rows of all `selects`. A plan can create more tables than one statement
/// may read, so there is a statement for every 100.
pub fn union_all(selects: impl Iterator<Item = String>) -> String {
    let selects: Vec<_> = selects.collect();
    selects.chunks(100).map(|chunk| chunk.join(" UNION ALL ")).collect::<Vec<_>>().join("; ")
}

/// Returns the rows in the reply to [`select_tables`].
pub fn parse_tables(reply: &Reply) -> Tables {
    let mut tables = Tables::new();
    for row in reply.results.iter().flat_map(|result| &result.rows) {
        let number = |at: usize| row[at].as_ref().and_then(|text| text.parse().ok()).unwrap_or(-1);
        tables.insert((row[0].clone().unwrap_or_default(), number(1)), [number(2), number(3)]);
    }
    tables
}

/// Drops the slots whose names start with `prefix`, so that the replica sets release their changes.
pub async fn drop_slots(session: &mut Session, prefix: &str) -> Result<(), Problem> {
    let sql = format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
         WHERE slot_name LIKE '{prefix}%' AND NOT temporary"
    );
    session.require(&session.simple_query(&sql)).await.map(drop)
}
