//! Intents: what a transaction writes that is too large for one entry of the log.
//!
//! Its rows come in several entries and are put in their places as they come; nobody sees them there. The last
//! entry decides: all of them were written at that moment, or none ever was. A reader then takes that one moment
//! for all of them. The versions themselves get it, or go, some at a time, once the decision is committed:
//!
//! ```text
//!   log        I  I  I  …  I  D          I: rows        D: the decision, committed as of 70
//!   readers    see none of them │ see all of them, as of 70
//!   versions   –  –  –  …  –    │ 70 70 –  …  –         resolved, as many a turn as there is time for
//! ```
//!
//! There is one such transaction at a time, and while it has intents in a table nobody else writes to that table
//! ([`Store::has_intents_in`]): an intent is always the newest version of its key.

use std::collections::BTreeSet;

use basalt_base::{LogIndex, TableId, Timestamp};
use basalt_runtime::WorkKind;
use basalt_types::RowWrite;
use bytes::Bytes;

use super::store::{Store, Touched, pop_above};
use super::version::{AsOf, VersionRef};
use crate::deque::SegmentedQueue;

/// What the entry at `at` says of all intents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Decision {
    at: LogIndex,
    /// `None`: they were never written.
    commit: Option<Timestamp>,
}

/// The intents there are.
#[derive(Debug, Default)]
pub(super) struct Intents {
    tables: BTreeSet<TableId>,
    decision: Option<Decision>,
    /// Keys with an intent, in log order.
    pub keys: SegmentedQueue<Touched>,
    /// Keys whose intent has been resolved, and that are of interest to garbage collection.
    pub resolved: SegmentedQueue<Touched>,
}

impl Intents {
    /// When they were written, if they were.
    pub fn commit(&self) -> Option<AsOf> {
        let Decision { at, commit } = self.decision?;
        Some(AsOf { ts: commit?, log_index: at })
    }
}

/// What a transaction with intents has written, after all of them were resolved.
#[derive(Debug)]
pub(super) struct LargeWrite {
    pub commit: AsOf,
    pub tables: BTreeSet<TableId>,
    /// Those that garbage collection has not looked at.
    pub keys: SegmentedQueue<Touched>,
}

impl Store {
    /// Applies an entry with rows of a transaction that is still to be decided. `false` and no effect if the entry
    /// was applied before.
    pub fn put_intents(&mut self, log_index: LogIndex, writes: &[RowWrite]) -> bool {
        if !self.advance_applied(log_index) {
            return false;
        }
        self.add_intents(writes.iter().map(|write| (log_index, write)));
        true
    }

    /// Puts rows of a transaction that is still to be decided in their places, each by the entry at its index.
    pub(super) fn add_intents<'a>(
        &mut self,
        writes: impl Iterator<Item = (LogIndex, &'a RowWrite)>,
    ) {
        let mut intents = self.intents.take().unwrap_or_default();
        assert!(intents.decision.is_none(), "intents behind a decision");
        for (log_index, write) in writes {
            let RowWrite { table, bucket, .. } = *write;
            let version = VersionRef::intent(log_index, write.row.as_deref());
            let put = self.change(table, |rows| rows.put(bucket, &write.key, version));
            self.work().add(WorkKind::Apply, 1);
            if put.is_some() {
                let touched = Touched::new(log_index, Timestamp::MAX, write);
                self.queued_bytes += touched.bytes();
                intents.keys.push_back(touched);
                intents.tables.insert(table);
            }
        }
        self.intents = Some(intents);
    }

    /// The first entry with intents that nothing was decided about.
    pub(super) fn open_intents_begin(&self) -> Option<LogIndex> {
        let intents = self.intents.as_ref().filter(|intents| intents.decision.is_none())?;
        intents.keys.front().map(|first| first.log_index)
    }

    /// The intents that nothing was decided about behind the first `done`, in log order.
    pub(super) fn intents_behind(&self, done: usize) -> impl Iterator<Item = (LogIndex, RowWrite)> {
        let keys = self.intents.iter().flat_map(|intents| intents.keys.iter());
        keys.skip(done).filter_map(|touched| {
            let Touched { log_index, table, bucket, ref key, .. } = *touched;
            let newest = self.versions(table, bucket, key.as_slice()).next_back()?;
            let row = newest.row.map(Bytes::copy_from_slice);
            let key = Bytes::copy_from_slice(key.as_slice());
            Some((log_index, RowWrite { table, bucket, key, row }))
        })
    }

    /// Applies the entry that decides what becomes of all intents: written as of `commit`, or never. `false` and no
    /// effect if the entry was applied before.
    pub fn decide_intents(&mut self, log_index: LogIndex, commit: Option<Timestamp>) -> bool {
        if !self.advance_applied(log_index) {
            return false;
        }
        let Some(intents) = &mut self.intents else { return true };
        intents.decision = Some(Decision { at: log_index, commit });
        let tables = intents.tables.clone();
        if let Some(commit) = self.commit_of_intents() {
            for table in tables {
                self.change(table, |rows| rows.intents_committed(commit));
            }
        }
        true
    }

    /// When the intents were written, if they were.
    pub(super) fn commit_of_intents(&self) -> Option<AsOf> {
        self.intents.as_ref()?.commit()
    }

    /// Whether a transaction has intents that are not resolved yet.
    pub fn has_intents(&self) -> bool {
        self.intents.is_some()
    }

    /// The tables with intents.
    pub fn tables_with_intents(&self) -> BTreeSet<TableId> {
        self.intents.as_ref().map(|intents| intents.tables.clone()).unwrap_or_default()
    }

    /// Whether there are intents that nothing was decided about.
    pub fn has_open_intents(&self) -> bool {
        self.intents.as_ref().is_some_and(|intents| intents.decision.is_none())
    }

    /// Whether there are intents in a table: nobody else may write to it.
    pub fn has_intents_in(&self, table: TableId) -> bool {
        self.intents.as_ref().is_some_and(|intents| intents.tables.contains(&table))
    }

    /// Whether there are intents whose decision is committed.
    pub fn can_resolve_intents(&self) -> bool {
        let decision = self.intents.as_ref().and_then(|intents| intents.decision);
        decision.is_some_and(|decision| decision.at <= self.committed)
    }

    /// The entry with the newest decision by which intents were resolved.
    pub fn last_resolved_decision(&self) -> LogIndex {
        self.last_resolved_decision
    }

    /// Resolves up to `budget` intents, if the decision about them is committed; gives how many.
    pub fn resolve_intents(&mut self, budget: usize) -> usize {
        if !self.can_resolve_intents() {
            return 0;
        }
        let Some(mut intents) = self.intents.take() else { return 0 };
        if let Some(decision) = intents.decision {
            self.last_resolved_decision = decision.at;
        }
        let commit = intents.commit();
        let mut resolved = 0;
        while resolved < budget
            && let Some(touched) = intents.keys.pop_front()
        {
            resolved += 1;
            self.queued_bytes -= touched.bytes();
            let Some(commit) = commit else {
                self.take_out(touched, |version| !version.is_intent());
                continue;
            };
            let Touched { table, bucket, key, .. } = &touched;
            let resolve =
                self.change(*table, |rows| rows.resolve_intent(*bucket, key.as_slice(), commit));
            // As in `put`.
            if resolve.is_some_and(|collect| collect || self.may_be_asked()) {
                self.queued_bytes += touched.bytes();
                intents.resolved.push_back(touched);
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

    /// Takes back the decision about intents, if it is above `index`. Intents stay as far as they are not above it.
    pub(super) fn undo_decision_above(&mut self, index: LogIndex) {
        if let Some(intents) = &mut self.intents {
            intents.decision.take_if(|decision| decision.at > index);
        }
    }

    /// Takes out the newest intent above `index`, if there is one.
    pub(super) fn undo_intent_above(&mut self, index: LogIndex) -> bool {
        let Some(intents) = &mut self.intents else { return false };
        let Some(touched) = pop_above(&mut intents.keys, index) else { return false };
        if intents.keys.is_empty() && intents.resolved.is_empty() {
            self.intents = None;
        }
        self.queued_bytes -= touched.bytes();
        self.take_out(touched, |version| version.log_index <= index);
        true
    }
}
