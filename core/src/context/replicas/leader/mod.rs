//! The volatile state of a replica set's leader. None of it needs to survive a leader change.

pub mod drain;
pub mod gates;
pub mod migration;
pub mod throttle;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};

use basalt_base::{TableId, TransactionId};
use basalt_runtime::{Mono, Resolver};

use self::drain::Drain;
use self::gates::Gates;
use self::migration::MigrationState;
use crate::transactions::txn::message::SnapshotCoverage;

/// The state of a replica set's leader for one term. It is dropped when the term ends, which wakes
/// its waiters and releases its locks and freezes, so a reelected leader starts like any other.
#[derive(Debug, Default)]
pub struct LeaderState {
    pub two_phase: TwoPhaseState,
    pub deadlocks: DeadlockDetectorState,
    pub freezes: CommitFreezes,
    pub large_commit_lock: LockedTables,
    pub gates: Gates,
    pub migration: MigrationState,
    /// The wait for open transactions that precedes a planned end of this term, if one has begun.
    pub resignation: Option<Drain>,
    /// The number of log entries with rows that a restore has loaded without a transaction.
    pub load_entries: u64,
}

/// The leader's volatile state for the two-phase commit records in its ledger.
#[derive(Debug, Default)]
pub struct TwoPhaseState {
    /// For each prepared transaction, when this leader first saw it or last heard from its
    /// coordinator.
    pub last_contact: BTreeMap<TransactionId, Mono>,
    pub decisions: CommitDecisions,
    /// The transactions for which an outcome query or a decision redelivery is in flight.
    pub resolving: BTreeSet<TransactionId>,
    /// The tasks waiting for a prepared transaction to be resolved.
    pub waiting: Vec<(TransactionId, Resolver<()>)>,
    pub next_poll: Mono,
}

/// The commits that this replica set remembers until other participants have them. There can be
/// very many, so they are kept in queues ordered by due time.
///
/// ```text
///   decided in this term ─┬─► undelivered ─► redelivered if necessary ─► retained for retries ─► forgotten
///   by earlier leaders ───┘
/// ```
#[derive(Debug)]
pub struct CommitDecisions {
    /// The cursor of the ledger scan for earlier leaders' decisions: `Some(None)` at the start,
    /// `Some(Some(id))` to continue after `id`, and `None` when the scan is done.
    pub scan_cursor: Option<Option<TransactionId>>,
    /// The decisions that some participant may not have received, with the time at which each was
    /// queued, oldest first.
    pub undelivered: VecDeque<(Mono, TransactionId)>,
    /// The decisions that all participants have applied.
    pub delivered: BTreeSet<TransactionId>,
    /// The commit decisions that all participants have applied, with the time of delivery, oldest
    /// first. Each is retained for a while in case its coordinator asks again, and is then deleted.
    pub retained: VecDeque<(Mono, TransactionId)>,
}

impl Default for CommitDecisions {
    fn default() -> CommitDecisions {
        CommitDecisions {
            scan_cursor: Some(None),
            undelivered: VecDeque::new(),
            delivered: BTreeSet::new(),
            retained: VecDeque::new(),
        }
    }
}

impl CommitDecisions {
    pub fn enqueue(&mut self, now: Mono, id: TransactionId) {
        self.undelivered.push_back((now, id));
    }

    pub fn delivered(&mut self, now: Mono, id: TransactionId) {
        if self.delivered.insert(id) {
            self.retained.push_back((now, id));
        }
    }
}

/// The state of a leader's distributed deadlock detector between searches.
#[derive(Debug, Default)]
pub struct DeadlockDetectorState {
    pub next_search: Mono,
    pub is_searching: bool,
    /// The sequence number of the latest lock wait that the last search covered.
    pub last_wait_seen: u64,
}

/// The commit freezes imposed on a leader by global snapshots.
#[derive(Debug, Default)]
pub struct CommitFreezes {
    /// The freezes, by the transaction that is taking the snapshot.
    pub by_transaction: BTreeMap<TransactionId, Freeze>,
    /// The earliest time for the next freeze.
    pub not_before: Mono,
}

impl CommitFreezes {
    /// Returns the coverage of each freeze that is in force at `now`.
    pub fn active(&self, now: Mono) -> impl Iterator<Item = &SnapshotCoverage> {
        let is_active = move |freeze: &&Freeze| freeze.until > now;
        self.by_transaction.values().filter(is_active).map(|freeze| &freeze.coverage)
    }

    /// Returns whether any freeze is [active](Self::active).
    #[inline(always)]
    pub fn has_active(&self, now: Mono) -> bool {
        !self.by_transaction.is_empty() && self.active(now).next().is_some()
    }
}

/// A temporary block on the commits that a global snapshot covers.
#[derive(Debug)]
pub struct Freeze {
    pub coverage: SnapshotCoverage,
    pub since: Mono,
    pub until: Mono,
    pub has_delayed_writer: bool,
    /// The transactions of this primary that the freeze has not waited for, because they need the
    /// vote of an omitted replica set. None of them may commit during the freeze.
    pub in_doubt: Vec<TransactionId>,
}

/// The tables locked by the large transaction that is committing, of which there is at most one.
/// The lock is released when its owner drops the `Rc`.
#[derive(Debug, Default)]
pub struct LockedTables(pub Weak<BTreeSet<TableId>>);

impl LockedTables {
    pub fn contains(&self, table: TableId) -> bool {
        self.0.upgrade().is_some_and(|tables| tables.contains(&table))
    }

    /// Returns whether the lock is free or already held by the owner of `tables`.
    pub fn is_free_for(&self, tables: &Rc<BTreeSet<TableId>>) -> bool {
        self.0.upgrade().is_none_or(|locked| Rc::ptr_eq(&locked, tables))
    }

    /// Returns whether the owner of `tables` holds the lock.
    pub fn is_held_by(&self, tables: &Rc<BTreeSet<TableId>>) -> bool {
        self.0.upgrade().is_some_and(|locked| Rc::ptr_eq(&locked, tables))
    }

    /// Releases the lock if it is held by the owner of `tables`, and returns whether it was.
    pub fn release(&mut self, tables: &Rc<BTreeSet<TableId>>) -> bool {
        let is_owner = self.is_held_by(tables);
        if is_owner {
            self.0 = Weak::new();
        }
        is_owner
    }

    pub fn is_free(&self) -> bool {
        self.0.strong_count() == 0
    }
}
