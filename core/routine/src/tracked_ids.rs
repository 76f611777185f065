//! This instance's knowledge of tracked transaction IDs. None of it is durable, and losing it only
//! delays the removal of IDs or fails a commit.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{DatabaseId, TableId, TransactionId};
use basalt_runtime::Mono;

/// How long an ID must have been running before other instances are asked whether they hold it.
/// The delay lets the response to its `nextval` reach the instance of its transaction.
const SUSPICION_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of IDs that one request asks about.
const SUSPECTS_MAX: usize = 10_000;

/// The tracked IDs that concern this instance.
#[derive(Default)]
pub struct TransactionIds {
    /// For each table of IDs in use, a bound below which all IDs have had a row.
    pub(crate) issued_below: BTreeMap<TableId, i64>,
    /// The IDs that were assigned on this instance, with their transactions.
    held: BTreeMap<(DatabaseId, i64), TransactionId>,
    /// The IDs that a snapshot has listed as running, with the time of that snapshot.
    suspects: BTreeMap<DatabaseId, (Mono, Vec<i64>)>,
    /// Whether the task that removes the rows of ended transactions is running.
    pub(crate) is_collecting: bool,
}

impl TransactionIds {
    /// Records that `id` belongs to a `transaction` that has begun on this instance.
    pub fn hold(&mut self, database: DatabaseId, id: i64, transaction: TransactionId) {
        self.held.insert((database, id), transaction);
    }

    /// Returns the subset of `ids` that this instance holds.
    pub fn held_among(&self, database: DatabaseId, mut ids: Vec<i64>) -> Vec<i64> {
        ids.retain(|id| self.held.contains_key(&(database, *id)));
        ids
    }

    /// Forgets and returns the held IDs, except those for which `keeps` is true.
    pub fn take_unless(
        &mut self,
        keeps: impl Fn(DatabaseId, TransactionId) -> bool,
    ) -> BTreeMap<DatabaseId, Vec<i64>> {
        let mut ended: BTreeMap<DatabaseId, Vec<i64>> = BTreeMap::new();
        self.held.retain(|(database, id), transaction| {
            let is_kept = keeps(*database, *transaction);
            if !is_kept {
                ended.entry(*database).or_default().push(*id);
            }
            is_kept
        });
        ended
    }

    /// Records the `running` IDs of a snapshot as suspects, which may have been abandoned by a
    /// failed instance. Does nothing while earlier suspects of `database` await their check.
    pub fn suspect(&mut self, database: DatabaseId, running: &[i64], now: Mono) {
        let ids = &running[..running.len().min(SUSPECTS_MAX)];
        self.suspects.entry(database).or_insert_with(|| (now, ids.to_vec()));
    }

    /// Forgets and returns the suspects of one database whose check is due.
    pub fn take_due_suspects(&mut self, now: Mono) -> Option<(DatabaseId, Vec<i64>)> {
        let mut all = self.suspects.iter();
        let database = *all.find(|(_, (since, _))| *since + SUSPICION_DELAY <= now)?.0;
        self.suspects.remove(&database).map(|(_, ids)| (database, ids))
    }

    /// Returns whether no ID is held or suspected.
    pub fn is_idle(&self) -> bool {
        self.held.is_empty() && self.suspects.is_empty()
    }
}
