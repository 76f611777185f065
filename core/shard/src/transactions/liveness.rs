//! Ends the transactions that were abandoned by their clients or whose snapshots are too old.

use std::time::Duration;

use basalt_base::{InstanceId, TransactionId};
use basalt_runtime::Mono;

use super::{IDLE_PROBE_INTERVAL, Transactions};
use crate::replica::ShardReplica;

/// A transaction is aborted if more than this many row writes follow its snapshot.
const SNAPSHOT_LAG_MAX: usize = 1_000_000;
/// Replaces [`SNAPSHOT_LAG_MAX`] when memory is short, unless the rows are large.
const SNAPSHOT_LAG_LOW_MEMORY_MAX: u64 = 10_000;

/// The idle time after which the leader asks whether a transaction is still open, if it blocks
/// others or its instance may have failed. Replaces the longer [`IDLE_PROBE_INTERVAL`].
const URGENT_PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// The number of unanswered liveness probes after which a transaction is considered abandoned.
const UNANSWERED_MAX: u32 = 2;

impl Transactions {
    /// Returns the idle transactions that are due for a liveness probe at `now`, and restarts their
    /// idle timers. Transactions started by this instance, `local`, are never probed. `is_suspect`
    /// selects the instances that may have failed.
    pub fn due_for_probe(
        &mut self,
        local: InstanceId,
        now: Mono,
        is_suspect: impl Fn(InstanceId) -> bool,
    ) -> Vec<TransactionId> {
        let others = self.open.iter_mut().filter(|(id, _)| id.instance != local);
        // The wait-for graph is expensive to build, and only silent transactions need it.
        let others = others.filter(|(_, open)| open.last_contact + URGENT_PROBE_INTERVAL <= now);
        let blocking = std::cell::LazyCell::new(|| {
            let mut blocking = self.locks.blocking();
            blocking.extend(self.table_locks.blocking());
            blocking
        });
        let is_urgent = |id: &TransactionId| is_suspect(id.instance) || blocking.contains(id);
        let interval = |id| if is_urgent(id) { URGENT_PROBE_INTERVAL } else { IDLE_PROBE_INTERVAL };
        let silent = others.filter(|(id, open)| open.last_contact + interval(id) <= now);
        silent.map(|(id, open)| (open.last_contact = now, *id).1).collect()
    }

    /// Records that a liveness probe confirmed that the transaction is still open.
    pub fn confirm_alive(&mut self, id: TransactionId) {
        if let Some(open) = self.open.get_mut(&id) {
            open.unanswered = 0;
        }
    }

    /// Records an unanswered liveness probe and returns whether the transaction should be aborted.
    /// An abandoned transaction would otherwise pin its snapshot forever.
    pub fn record_failed_probe(&mut self, id: TransactionId) -> bool {
        let Some(open) = self.open.get_mut(&id) else { return false };
        open.unanswered += 1;
        open.unanswered >= UNANSWERED_MAX
    }

    /// Returns whether a transaction at READ COMMITTED is open.
    pub fn has_read_committed(&self) -> bool {
        self.open.values().any(|open| open.is_read_committed)
    }

    /// Frees the row versions that only snapshots from before the last applied write need. Their
    /// transactions are aborted, but one at READ COMMITTED only loses those snapshots.
    pub fn revoke_old_snapshots(&mut self, shard: &mut ShardReplica) {
        let newest = shard.applied_at;
        shard.store.revoke_readers_before(newest);
        let mut aborted = Vec::new();
        for (id, open) in self.open.iter_mut() {
            let is_old = open.snapshot_ts < newest;
            let parked = open.retained.parked.iter_mut();
            let mut old_parked = parked.filter(|parked| parked.snapshot_ts < newest).peekable();
            if open.is_read_committed {
                old_parked.for_each(|parked| parked.gc_pin = None);
                self.revocations += u64::from(open.gc_pin.take_if(|_| is_old).is_some());
            } else if is_old || old_parked.peek().is_some() {
                aborted.push(*id);
            }
        }
        self.revocations += aborted.len() as u64;
        aborted.into_iter().for_each(|id| self.close(id));
    }

    /// Returns how often an open transaction has lost its snapshot because that was too old.
    pub fn revocations(&self) -> u64 {
        self.revocations
    }

    /// Aborts the transaction with the oldest snapshot if too many writes follow that snapshot.
    /// When memory is short, a lower limit applies, and `garbage_bytes_max` is the size of the old
    /// versions that a snapshot may retain. A transaction that is still in its first statement is
    /// exempt, like an autocommit statement, because a retry would be no faster.
    ///
    /// A transaction at READ COMMITTED only loses the snapshot of its current statement, and only
    /// if memory is short.
    pub fn abort_oldest_if_lagging(
        &mut self,
        shard: &ShardReplica,
        garbage_bytes_max: Option<u64>,
    ) {
        let low_memory_lag_max = garbage_bytes_max.map(|bytes| {
            let writes = bytes / shard.store.garbage_bytes_per_write().max(1);
            writes.min(SNAPSHOT_LAG_LOW_MEMORY_MAX) as usize
        });
        if let Some(lag_max) = low_memory_lag_max {
            for open in self.open.values_mut().filter(|open| open.is_read_committed) {
                let had_snapshot = open.gc_pin.is_some();
                open.revoke_snapshot_if_lagging(shard, lag_max);
                self.revocations += u64::from(had_snapshot && open.gc_pin.is_none());
            }
        }
        let open = self.open.iter().filter(|(_, open)| !open.is_new() && !open.is_read_committed);
        let last = open.min_by_key(|(_, open)| open.snapshot_ts);
        let Some((id, open)) = last else { return };
        let lag_max = match low_memory_lag_max {
            // Only affect some transactions, because a statement queued on a hot row would
            // otherwise be aborted on every attempt.
            _ if basalt_runtime::buggify!("transactions: tiny snapshot lag limit")
                && id.number % 3 == 0 =>
            {
                16
            }
            Some(lag_max) => lag_max,
            None => SNAPSHOT_LAG_MAX,
        };
        if shard.store.writes_after(open.snapshot_ts) > lag_max {
            basalt_runtime::sometimes!("transaction: aborted because its snapshot is too old");
            let id = *id;
            self.revocations += 1;
            self.close(id);
        }
    }
}
