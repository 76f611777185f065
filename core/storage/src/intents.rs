//! Write intents: the provisional rows of a transaction that is too large for one log entry.
//!
//! The rows arrive in several entries and are inserted as invisible versions. A final entry commits
//! or aborts all of them atomically, and readers then use its timestamp for every intent. Once that
//! decision is committed, the intents are resolved incrementally, by stamping or removing them:
//!
//! ```text
//!   log        I  I  I  …  I  D          I: intents     D: the decision, commit timestamp 70
//!   readers    see none of them │ see all of them, at timestamp 70
//!   versions   –  –  –  …  –    │ 70 70 –  …  –         resolved in batches, one per turn
//! ```
//!
//! A store has intents of at most one transaction, and no other transaction may write to a table
//! that contains intents ([`Store::has_intents_in`]). An intent is therefore always the newest
//! version of its key. The intents of a [cold table](crate::cold) can also be *staged* on disk, and
//! those are not resolved individually. Writes to a table in memory can be
//! [deferred](crate::deferred_writes) instead.

use std::collections::BTreeSet;

use basalt_base::{LogIndex, TableId, Timestamp};
use basalt_runtime::WorkKind;
use basalt_types::RowWrite;
use bytes::Bytes;

use super::store::{Store, WrittenKey, pop_above, sorted_runs};
use super::version::AsOf;
use crate::deque::SegmentedQueue;

/// The commit or abort decision for all intents, logged at index `at`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Decision {
    at: LogIndex,
    /// The commit timestamp, or `None` if the transaction aborted.
    commit: Option<Timestamp>,
}

/// The unresolved intents of a store.
#[derive(Debug, Default)]
pub(super) struct Intents {
    pub tables: BTreeSet<TableId>,
    /// Whether the transaction also has [deferred writes](crate::deferred_writes).
    pub has_deferred_writes: bool,
    decision: Option<Decision>,
    /// The keys with an unresolved intent, in log order.
    pub keys: SegmentedQueue<WrittenKey>,
    /// The keys whose intent is resolved and that garbage collection or read validation still
    /// needs.
    pub resolved: SegmentedQueue<WrittenKey>,
}

impl Intents {
    /// Returns the commit position, or `None` if the intents are undecided or aborted.
    pub fn commit(&self) -> Option<AsOf> {
        let Decision { at, commit } = self.decision?;
        Some(AsOf { ts: commit?, log_index: at })
    }
}

/// The write history of a large transaction whose intents are all committed and resolved.
#[derive(Debug)]
pub(super) struct LargeWrite {
    pub commit: AsOf,
    pub tables: BTreeSet<TableId>,
    /// The written keys that garbage collection has not processed yet.
    pub keys: SegmentedQueue<WrittenKey>,
}

impl Store {
    /// Applies the log entry at `log_index` by storing `writes` as intents: provisional rows that
    /// are invisible until their transaction commits. Returns `false` and does nothing if the entry
    /// was already applied.
    pub fn put_intents(&mut self, log_index: LogIndex, writes: &[RowWrite]) -> bool {
        if !self.advance_applied(log_index) {
            return false;
        }
        self.defer_directories(writes);
        self.add_intent_runs(sorted_runs(writes).map(|run| (log_index, run)));
        true
    }

    /// Inserts intents, each with the index of its log entry. The transaction must be undecided.
    pub(super) fn add_intents<'a>(
        &mut self,
        writes: impl Iterator<Item = (LogIndex, &'a RowWrite)>,
    ) {
        self.add_intent_runs(writes.map(|(index, write)| (index, std::slice::from_ref(write))));
    }

    fn add_intent_runs<'a>(&mut self, runs: impl Iterator<Item = (LogIndex, &'a [RowWrite])>) {
        let mut intents = self.intents.take().unwrap_or_default();
        assert!(intents.decision.is_none(), "intent written after the decision");
        for (log_index, run) in runs {
            assert!(
                intents.keys.back().is_none_or(|last| last.log_index <= log_index),
                "entry {log_index} writes intents out of log order"
            );
            let (table, written) = (run[0].table, AsOf { ts: Timestamp::MAX, log_index });
            self.work().add(WorkKind::Apply, run.len());
            if self.change(table, |rows| rows.put_writes(written, run)).is_none() {
                continue;
            }
            intents.tables.insert(table);
            for write in run {
                let touched = WrittenKey::new(log_index, Timestamp::MAX, write);
                self.queued_bytes += touched.bytes();
                intents.keys.push_back(touched);
            }
        }
        self.intents = Some(intents);
    }

    /// Returns the log index of the first intent, if there are intents without a committed
    /// decision.
    pub(super) fn first_pending_intent(&self) -> Option<LogIndex> {
        let intents = self.intents.as_ref().filter(|_| !self.can_resolve_intents())?;
        intents.keys.front().map(|first| first.log_index)
    }

    /// Returns the unresolved intents (provisional rows) in log order, each as a write with the
    /// index of its log entry. Skips the first `done` intents, so that a caller can resume. The
    /// write is `None` if its table has been dropped.
    pub(super) fn intents_after(
        &self,
        done: usize,
    ) -> impl Iterator<Item = (LogIndex, Option<RowWrite>)> {
        let keys = self.intents.iter().flat_map(|intents| intents.keys.iter());
        keys.skip(done).map(|touched| {
            let WrittenKey { log_index, table, bucket, ref key, .. } = *touched;
            let write = self.versions(table, bucket, key.as_slice()).next_back().map(|newest| {
                let row = newest.row.map(basalt_types::RowBytes::copy_from_slice);
                RowWrite { table, bucket, key: Bytes::copy_from_slice(key.as_slice()), row }
            });
            (log_index, write)
        })
    }

    /// Applies the entry that commits all intents at the timestamp `commit`, or aborts them if it
    /// is `None`. Returns `false` and does nothing if the entry was already applied.
    pub fn decide_intents(&mut self, log_index: LogIndex, commit: Option<Timestamp>) -> bool {
        if !self.advance_applied(log_index) {
            return false;
        }
        let Some(intents) = &mut self.intents else { return true };
        intents.decision = Some(Decision { at: log_index, commit });
        let (tables, is_deferred) = (intents.tables.clone(), intents.has_deferred_writes);
        if let Some(commit) = self.commit_of_intents() {
            let deferred = if is_deferred { commit.ts } else { Timestamp(0) };
            self.newest_deferred_commit = self.newest_deferred_commit.max(deferred);
            for table in tables {
                self.change(table, |rows| {
                    rows.intents_committed(commit);
                    rows.newest_deferred_commit = rows.newest_deferred_commit.max(deferred);
                });
            }
        }
        true
    }

    /// Returns the commit position of the unresolved intents, if their transaction has committed.
    pub(super) fn commit_of_intents(&self) -> Option<AsOf> {
        self.intents.as_ref()?.commit()
    }

    /// Returns whether the store has unresolved intents.
    pub fn has_intents(&self) -> bool {
        self.intents.is_some()
    }

    /// Returns the tables that contain intents.
    pub fn tables_with_intents(&self) -> BTreeSet<TableId> {
        self.intents.as_ref().map(|intents| intents.tables.clone()).unwrap_or_default()
    }

    /// Returns whether the store has intents without a commit or abort decision.
    pub fn has_undecided_intents(&self) -> bool {
        self.intents.as_ref().is_some_and(|intents| intents.decision.is_none())
    }

    /// Returns whether `table` contains intents, in which case no other transaction may write to
    /// it.
    pub fn has_intents_in(&self, table: TableId) -> bool {
        self.intents.as_ref().is_some_and(|intents| intents.tables.contains(&table))
    }

    /// Returns whether the store has intents whose decision entry is committed.
    pub fn can_resolve_intents(&self) -> bool {
        let decision = self.intents.as_ref().and_then(|intents| intents.decision);
        decision.is_some_and(|decision| decision.at <= self.committed)
    }

    /// Returns the log index of the decision on the store's intents, or `None` if there is none.
    pub fn intents_decided_at(&self) -> Option<LogIndex> {
        Some(self.intents.as_ref()?.decision?.at)
    }

    /// Returns the log index of the latest commit or abort decision of a large transaction whose
    /// intents the store has started to resolve.
    pub fn last_resolved_decision(&self) -> LogIndex {
        self.last_resolved_decision
    }

    /// Resolves up to `budget` intents if their decision is committed, and returns how many.
    pub fn resolve_intents(&mut self, budget: usize) -> usize {
        if !self.can_resolve_intents() {
            return 0;
        }
        let Some(mut intents) = self.intents.take() else { return 0 };
        assert!(!intents.has_deferred_writes, "intents are resolved before the deferred writes");
        if let Some(decision) = intents.decision {
            assert!(
                decision.at >= self.last_resolved_decision,
                "decision at {} is resolved out of log order",
                decision.at
            );
            self.last_resolved_decision = decision.at;
        }
        let commit = intents.commit();
        intents.tables.iter().for_each(|table| self.resolve_staged_intents(*table, commit));
        let (mut resolved, mut run) = (0, Vec::new());
        while resolved < budget
            && let Some(touched) = intents.keys.pop_front()
        {
            resolved += 1;
            self.queued_bytes -= touched.bytes();
            let Some(commit) = commit else {
                self.remove_versions(touched, |version| !version.is_intent());
                continue;
            };
            if self.has_cold_tables() && self.resolve_flushed_intent(&touched, commit) {
                continue;
            }
            let WrittenKey { table, bucket, key, .. } = &touched;
            let newest = || self.versions(*table, *bucket, key.as_slice()).next_back()?.row;
            let row_bytes = || newest().map_or(0, <[u8]>::len);
            self.changes.record(*table, *bucket, key.as_slice(), row_bytes);
            let is_continued = intents.keys.front().is_some_and(|next| touched.precedes(next));
            run.push(touched);
            if !is_continued || resolved == budget {
                self.commit_intents(&mut run, commit, &mut intents.resolved);
            }
        }
        self.work().add(WorkKind::Apply, resolved);
        if !intents.keys.is_empty() {
            self.intents = Some(intents);
        } else if let Some(commit) = commit {
            let Intents { tables, resolved: keys, .. } = intents;
            self.large_writes.push_back(LargeWrite { commit, tables, keys });
        }
        resolved
    }

    /// Converts the intents at the keys of the nonempty sorted `run` to versions committed at
    /// `commit`. Empties `run`, and moves the keys that are still needed to `resolved`.
    fn commit_intents(
        &mut self,
        run: &mut Vec<WrittenKey>,
        commit: AsOf,
        resolved: &mut SegmentedQueue<WrittenKey>,
    ) {
        let WrittenKey { table, bucket, .. } = run[0];
        let keys: Vec<&[u8]> = run.iter().map(|touched| touched.key.as_slice()).collect();
        let needs_gc = self.change(table, |rows| rows.resolve_run(bucket, &keys, commit));
        for (mut touched, needs_gc) in run.drain(..).zip(needs_gc.unwrap_or_default()) {
            touched.needs_gc = needs_gc;
            // As in `put`, remember the key only if garbage collection or read validation needs it.
            if needs_gc || self.tracks_write_history() {
                self.queued_bytes += touched.bytes();
                resolved.push_back(touched);
            }
        }
    }

    /// Rolls back the decision about the intents if it was logged after `index`. Does not remove
    /// intents.
    pub(super) fn undo_decision_above(&mut self, index: LogIndex) {
        if let Some(intents) = &mut self.intents {
            intents.decision.take_if(|decision| decision.at > index);
        }
    }

    /// Removes the newest intent if it was logged after `index`, and returns whether it did.
    pub(super) fn undo_intent_above(&mut self, index: LogIndex) -> bool {
        let Some(intents) = &mut self.intents else { return false };
        let Some(touched) = pop_above(&mut intents.keys, index) else { return false };
        if intents.keys.is_empty() && intents.resolved.is_empty() && self.staged_since().is_none() {
            self.intents = None;
        }
        self.queued_bytes -= touched.bytes();
        self.remove_versions(touched, |version| version.log_index <= index);
        true
    }
}
