//! Applies log entries to the store: committed entries and, on a new leader, the uncommitted tail.

use std::collections::BTreeSet;

use basalt_base::{LogIndex, Timestamp};
use basalt_consensus::raft::{Entry, EntryKind};
use basalt_runtime::{Mono, WorkKind};

use super::{ShardReplica, ShardSnapshotState, UncommittedEntries};
use crate::feed::FeedChange;
use crate::txn::ShardEntry;
use crate::txn::ledger::{BucketChange, MigrationPart, PreparedTransaction};
use crate::write_buffer::size_of_write;

impl ShardReplica {
    /// Queues committed entries, in log order, for [`ShardReplica::advance`] to apply.
    pub fn enqueue_committed(&mut self, entries: Vec<Entry>) {
        if self.next_unloaded().is_some() {
            self.after_unloaded.extend(entries);
        } else {
            self.backlog.extend(entries);
        }
    }

    /// Returns the first entry that recovery has left in the WAL and that is not queued yet.
    #[inline]
    pub fn next_unloaded(&self) -> Option<LogIndex> {
        let last = self.group.node().last_unloaded()?;
        Some(LogIndex(self.last_queued().0 + 1)).filter(|next| *next <= last)
    }

    /// Queues consecutive entries from the WAL, which start at [`ShardReplica::next_unloaded`].
    pub fn enqueue_unloaded(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            assert_eq!(Some(entry.index), self.next_unloaded(), "entry is read out of order");
            self.backlog.push_back(entry);
        }
        if self.next_unloaded().is_none() {
            self.backlog.extend(std::mem::take(&mut self.after_unloaded));
        }
    }

    /// Returns the index of the last entry that is applied or queued.
    pub fn last_queued(&self) -> LogIndex {
        self.backlog.back().map_or(self.applied, |entry| entry.index)
    }

    /// Returns whether this replica is a follower whose whole state precedes the entry at `index`.
    pub fn may_skip_to(&self, index: LogIndex) -> bool {
        self.follower_position().is_some_and(|position| position < index)
    }

    /// Replaces the state of this follower with a snapshot from the leader at `index`, which must
    /// be queued and satisfy [`ShardReplica::may_skip_to`]. The entries up to it are skipped, apart
    /// from membership changes. Raft is not involved, so the replica keeps its log and its vote.
    /// The rows must then be loaded, as after [`ShardReplica::restore`].
    pub fn skip_to(&mut self, index: LogIndex, position: ShardSnapshotState) {
        assert!(self.may_skip_to(index) && index <= self.last_queued(), "cannot skip to {index}");
        let later = self.backlog.split_off((index.0 - self.applied.0) as usize);
        let mut term = self.applied_term;
        for entry in std::mem::take(&mut self.backlog) {
            let is_normal = entry.kind == EntryKind::Normal;
            if !is_normal && let Err(error) = self.group.apply_change(&entry) {
                tracing::warn!(%error, index = %entry.index, "rejected membership change");
            }
            self.receipts
                .record(entry.index, ShardEntry::receipt(&entry.data).filter(|_| is_normal));
            self.commit_waiters.applied(entry.index, entry.term);
            term = entry.term;
        }
        self.restore(index, term, position);
        self.backlog = later;
    }

    /// Returns whether the turn's budget ran out with entries left to apply, roll back or resolve.
    pub fn has_backlog(&self) -> bool {
        let is_lagging = self.leader_term.is_some() && self.speculated < self.group.last_index();
        self.budget.is_spent()
            && (self.rollback_target.is_some()
                || !self.backlog.is_empty()
                || self.store.can_resolve_intents()
                || is_lagging)
    }

    /// Applies queued entries within the turn's budget and releases the replies for committed
    /// entries.
    pub fn advance(&mut self) {
        self.is_out_of_memory = false;
        if self.is_loading || !self.continue_rollback() {
            return;
        }
        while !self.budget.is_spent() && self.resolve_intents() && self.apply_next() {}
        if self.leader_term.is_some() {
            self.release_committed();
            self.resolve_intents();
            self.speculate();
            self.release_committed();
        }
    }

    /// Returns whether log entries wait because their rows or an index do not fit in memory.
    #[inline]
    pub fn is_out_of_memory(&self) -> bool {
        self.is_out_of_memory
    }

    /// Returns whether the store may not grow.
    pub(super) fn exceeds_row_limit(&self) -> bool {
        self.store.bytes() > self.row_bytes_max && !basalt_runtime::canary!(OverfillFollower)
    }

    /// Continues rolling back speculative writes after a step-down. Returns `false` if more remain.
    fn continue_rollback(&mut self) -> bool {
        let Some(keep) = self.rollback_target else { return true };
        assert!(keep >= self.applied, "rollback to {keep} would undo applied entries");
        let is_done = self.store.undo_above(keep, self.budget.rows);
        if is_done {
            self.rollback_target = None;
            self.speculated = keep;
        } else {
            basalt_runtime::sometimes!("shard: rollback spans several turns");
            self.budget.rows = 0;
        }
        is_done
    }

    /// Resolves intents whose decision is committed. Returns `false` if more remain, in which case
    /// later entries must wait.
    fn resolve_intents(&mut self) -> bool {
        self.store.committed(self.applied);
        // The feed has yet to read the rows that the intents replace, or writes have yet to be
        // stored.
        if (self.feed.is_recording() || self.store.has_deferred_writes())
            && self.store.intents_decided_at() > Some(self.applied)
        {
            return true;
        }
        if self.store.can_resolve_intents() {
            if self.store.has_deferred_writes() && !self.resolve_deferred_writes() {
                return false;
            }
            self.deferred = Default::default();
            let resolved = self.store.resolve_intents(self.budget.rows);
            self.budget.spend(resolved, 0);
            // The buffer of a cold table counts toward a pause only while it has no intents, so a
            // follower must not begin the next large transaction in this turn.
            let is_behind = self.leader_term.is_none() && !self.backlog.is_empty();
            if is_behind && self.store.has_cold_tables() {
                self.budget.rows = 0;
                return false;
            }
        }
        !self.store.can_resolve_intents()
    }

    /// Applies the next committed entry. Returns `false` if there is none or it has to wait.
    fn apply_next(&mut self) -> bool {
        let Some(next) = self.backlog.front() else { return false };
        // The rows of a former leader's speculated entries are already in the write buffers, and
        // cannot be flushed until the entries are applied.
        if self.is_apply_paused && self.leader_term.is_none() && next.index > self.speculated {
            basalt_runtime::sometimes!("cold: a follower pauses applying its log");
            return false;
        }
        if next.index > self.speculated && self.lacks_memory_for(next) {
            self.is_out_of_memory = true;
            return false;
        }
        let is_change = next.kind == EntryKind::Normal && ShardEntry::is_schema(&next.data);
        let starts_large_transaction =
            ShardEntry::is_intents(&next.data) && !self.store.has_intents();
        if starts_large_transaction && self.snapshot_is_due && next.index > self.speculated {
            basalt_runtime::sometimes!("shard: a large transaction waits for a snapshot");
            return false;
        }
        if let Some(data) = is_change.then(|| next.data.clone())
            && self.waits_for_index_build(&data)
        {
            basalt_runtime::sometimes!("shard: a schema entry waits for an index build");
            return false;
        }
        if !self.is_mirror && !self.record_next_entry() {
            return false;
        }
        let Some(entry) = self.backlog.pop_front() else { return false };
        self.apply(&entry);
        true
    }

    fn lacks_memory_for(&self, entry: &Entry) -> bool {
        self.exceeds_row_limit()
            && entry.kind == EntryKind::Normal
            && ShardEntry::adds_rows(&entry.data)
    }

    fn apply(&mut self, entry: &Entry) {
        assert_eq!(entry.index.0, self.applied.0 + 1, "entries must be applied in log order");
        let is_committed = self.is_mirror || entry.index <= self.group.committed();
        assert!(is_committed, "entry {} is not committed", entry.index);
        assert!(
            entry.term >= self.applied_term,
            "entry {} of term {} is applied after term {}",
            entry.index,
            entry.term,
            self.applied_term
        );
        assert!(
            self.rollback_target.is_none(),
            "entry {} is applied during a rollback",
            entry.index
        );
        match entry.kind {
            EntryKind::Config => {
                if let Err(error) = self.group.apply_change(entry) {
                    tracing::warn!(%error, index = %entry.index, "rejected membership change");
                }
                self.budget.spend(1, 0);
            }
            EntryKind::Normal if entry.index <= self.speculated => self.confirm_speculated(entry),
            EntryKind::Normal => {
                // The entry is committed, so the store needs no undo information for it.
                self.store.committed(entry.index);
                self.apply_effects(entry);
            }
        }
        if ShardEntry::is_buckets(&entry.data) {
            self.apply_buckets(entry);
        }
        let is_normal = entry.kind == EntryKind::Normal;
        if is_normal && ShardEntry::is_deferred_writes(&entry.data) {
            self.store.store_deferred_writes(entry.index, entry.data.clone());
            self.budget.spend(1, entry.data.len());
        }
        if !self.is_mirror {
            let receipt = ShardEntry::receipt(&entry.data).filter(|_| is_normal);
            self.receipts.record(entry.index, receipt);
        }
        if let Some(log) = &mut self.mirror_log {
            log.push(entry);
        }
        if is_normal && ShardEntry::is_schema(&entry.data) && self.apply_schema(&entry.data) {
            self.schema_changed_at = entry.index;
        }
        self.ledger.committed(entry.index);
        self.log_late_commits(entry.index);
        self.applied = entry.index;
        self.applied_term = entry.term;
        self.speculated = self.speculated.max(entry.index);
        self.commit_waiters.applied(entry.index, entry.term);
    }

    /// Applies a committed bucket change. Bucket changes are never applied speculatively.
    fn apply_buckets(&mut self, entry: &Entry) {
        let Ok(ShardEntry::Buckets(change)) = ShardEntry::decode(entry.data.clone()) else {
            panic!("log entry {} is not a valid bucket change", entry.index);
        };
        let (emptied, arrived) = self.ledger.change_buckets(&change);
        if let BucketChange::Own { buckets, .. } | BucketChange::Adopt { buckets, .. } = &change {
            self.history.note_arrival(buckets);
        }
        emptied.into_iter().for_each(|bucket| self.store.drop_bucket(bucket));
        if let BucketChange::Arrive(MigrationPart { cleared, mut rows, .. }) = change {
            for table in cleared {
                arrived.iter().for_each(|bucket| self.store.drop_bucket_of(table, *bucket));
            }
            rows.retain(|row| arrived.contains(&row.bucket));
            self.store.ingest_rows(entry.index, &rows);
            self.budget.spend(rows.len(), 0);
        }
    }

    /// Records the commit of an entry that was already applied speculatively.
    fn confirm_speculated(&mut self, entry: &Entry) {
        self.budget.spend(1, 0);
        if let Some(timestamp) = ShardEntry::timestamp(&entry.data) {
            self.applied_at = timestamp;
        }
    }

    /// Applies an entry's effects to the store, the ledger and the clock.
    fn apply_effects(&mut self, entry: &Entry) {
        if entry.data.is_empty() {
            self.abort_orphaned_intents(entry);
            return self.budget.spend(1, 0);
        }
        let (decoded, omitted) = self.decode_whole(entry);
        self.omitted_bytes += omitted as u64;
        let bytes = match &decoded {
            ShardEntry::Fill { writes, .. } => entry.data.len().max(writes.size()),
            ShardEntry::Intents { writes, is_compressed: true, .. } => {
                entry.data.len().max(writes.iter().map(size_of_write).sum())
            }
            _ => entry.data.len() + omitted,
        };
        let rows = self.apply_decoded(entry, decoded);
        self.store.work().add(WorkKind::Code, bytes);
        self.budget.spend(rows, bytes);
    }

    /// Applies `decoded`, which is `entry` or one of its steps, and returns the number of its rows.
    fn apply_decoded(&mut self, entry: &Entry, decoded: ShardEntry) -> usize {
        let index = entry.index;
        match decoded {
            ShardEntry::Forwarded { timestamp, writes: None, .. } => {
                self.clock.observe(timestamp);
                self.store.decide_intents(index, Some(timestamp));
                self.applied_at = timestamp;
                1
            }
            ShardEntry::Write { timestamp, writes, .. }
            | ShardEntry::Forwarded { timestamp, writes: Some(writes), .. } => {
                self.clock.observe(timestamp);
                self.store.apply(index, timestamp, &writes);
                self.applied_at = timestamp;
                writes.len()
            }
            ShardEntry::Fill { timestamp, writes, .. } => {
                self.clock.observe(timestamp);
                self.store_fill(index, timestamp, &writes);
                self.applied_at = timestamp;
                writes.len()
            }
            ShardEntry::Intents { writes, .. } => {
                self.intents_term = entry.term;
                self.store.put_intents(index, &writes);
                writes.len()
            }
            ShardEntry::StagedIntents { writes, .. } => {
                self.intents_term = entry.term;
                self.store.put_staged_intents(index, &writes);
                writes.len()
            }
            ShardEntry::DeferredWrites { .. } => {
                self.intents_term = entry.term;
                self.store.announce_deferred_writes(index);
                1
            }
            ShardEntry::Decision { commit } => {
                if let Some(timestamp) = commit {
                    self.clock.observe(timestamp);
                    self.applied_at = timestamp;
                }
                self.store.decide_intents(index, commit);
                1
            }
            ShardEntry::Prepare { transaction, primary, final_vote, writes, .. } => {
                let (rows, intents) = (writes.len(), BTreeSet::new());
                let prepared = PreparedTransaction { primary, writes, intents, final_vote };
                self.ledger.prepare(index, transaction, prepared);
                rows
            }
            ShardEntry::PrepareIntents { transaction, primary } => {
                self.record_prepared_intents(index, transaction, primary);
                1
            }
            end @ ShardEntry::End { commit, .. } => {
                if let Some(timestamp) = commit {
                    self.clock.observe(timestamp);
                    self.applied_at = timestamp;
                }
                self.end_transaction(index, &end)
            }
            ShardEntry::Steps(steps) => {
                steps.into_iter().map(|step| self.apply_decoded(entry, step)).sum()
            }
            ShardEntry::Patched { .. } => unreachable!("the rows of entry {index} are restored"),
            ShardEntry::Forget { transactions } => {
                self.ledger.forget(index, &transactions);
                1
            }
            ShardEntry::Feed(FeedChange::Tick(stamp)) => {
                self.clock.observe(stamp);
                1
            }
            ShardEntry::Feed(FeedChange::Retain(_)) => {
                self.last_retention = index;
                1
            }
            ShardEntry::Format(format) => {
                self.formats.switch(index, format);
                1
            }
            ShardEntry::CatalogFence(version) => {
                self.catalog_fence = self.catalog_fence.max(version);
                1
            }
            ShardEntry::Buckets(_) | ShardEntry::Schema { .. } | ShardEntry::Feed(_) => 1,
        }
    }

    /// Aborts the undecided intents of earlier terms when the no-op entry of a new term is applied.
    /// Their leader is gone, so they can never commit unless they are prepared.
    fn abort_orphaned_intents(&mut self, entry: &Entry) {
        let are_orphaned = self.intents_term < entry.term && !self.ledger.has_prepared_intents();
        if self.store.has_undecided_intents() && are_orphaned {
            basalt_runtime::sometimes!("shard: orphaned large transaction is aborted");
            self.store.decide_intents(entry.index, None);
        }
    }

    /// Handles a gain or loss of leadership. In-doubt replies wait for their outcome until `until`.
    /// Must run before the turn's committed entries are applied, because those entries may
    /// overwrite speculatively applied ones.
    pub fn handle_role_change(&mut self, until: Mono) {
        let leads = self.group.is_leader().then(|| self.group.term());
        if self.leader_term == leads {
            return;
        }
        assert!(leads.is_none() || leads > self.leader_term, "leader term decreased to {leads:?}");
        if self.leader_term.is_some() {
            self.step_down(until);
        }
        self.leader_term = leads;
    }

    /// Handles a loss of leadership: starts rolling back the entries not known to be committed, and
    /// marks their replies as in-doubt. The replies wait for their outcome until the time `until`.
    fn step_down(&mut self, until: Mono) {
        self.uncommitted = UncommittedEntries::default();
        self.read_index_min = LogIndex(0);
        self.last_presumed_abort = LogIndex(0);
        (self.last_tick, self.intent_changes) = (Timestamp(0), 0);
        self.unlisted_changes.clear();
        self.shared_entry = Default::default();
        let keep = self.rollback_target.unwrap_or(self.committed_as_leader.max(self.applied));
        // An entry up to `keep` is not speculated again. If it gives up the frozen buckets, they
        // must stay frozen until it is applied, because this replica could be reelected before
        // that.
        if self.last_release <= self.applied || self.last_release > keep {
            self.last_release = LogIndex(0);
            self.ledger.thaw();
        }
        self.deferred.spilled = None;
        self.deferred.ended.take_if(|(index, _)| *index > keep);
        if !self.store.has_unapplied_writes() {
            self.promise_bytes(0);
        }
        // For the same reason, a schema entry up to `keep` stays pending.
        if self.last_schema_entry > keep {
            self.last_schema_entry = LogIndex(0);
        }
        if self.speculated > keep {
            basalt_runtime::sometimes!("shard: speculative writes rolled back on step-down");
            self.ledger.undo_above(keep);
            self.history.undo_above(keep);
            self.fills.undo_above(keep);
            self.formats.undo_above(keep);
            self.rollback_target = Some(keep);
            self.continue_rollback();
        }
        self.commit_waiters.leadership_lost(keep, until);
    }

    /// Propagates the leader's commit index to the store and releases the replies up to it.
    fn release_committed(&mut self) {
        let committed = self.group.committed().min(self.speculated);
        self.committed_as_leader = self.committed_as_leader.max(committed);
        self.store.committed(committed);
        self.uncommitted.committed(committed);
        self.commit_waiters.committed(committed);
    }

    /// Speculatively applies the uncommitted log tail. Stops at the first unapplied schema or
    /// bucket change, because later writes must not overtake it.
    fn speculate(&mut self) {
        while !self.budget.is_spent() && self.speculated < self.group.last_index() {
            let next = LogIndex(self.speculated.0 + 1);
            let Some(entry) = self.group.node().entry(next) else { break };
            if entry.kind == EntryKind::Normal {
                let is_change =
                    ShardEntry::is_schema(&entry.data) || ShardEntry::is_buckets(&entry.data);
                if is_change || self.waits_for_intents(&entry) {
                    break;
                }
                if self.lacks_memory_for(&entry) {
                    self.is_out_of_memory = true;
                    break;
                }
                basalt_runtime::sometimes!("shard: new leader applies its log tail");
                self.uncommitted.push(next, entry.data.len());
                let applied_at = self.applied_at;
                self.apply_effects(&entry);
                self.applied_at = applied_at;
            }
            self.speculated = next;
        }
    }

    /// Returns whether `entry` must wait for intents that are decided but not yet resolved.
    fn waits_for_intents(&self, entry: &Entry) -> bool {
        self.store.has_intents() && !self.store.has_undecided_intents() && !entry.data.is_empty()
    }
}
