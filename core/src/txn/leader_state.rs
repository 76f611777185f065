//! What the leader of a replica set remembers besides its rows: nothing that the next one would miss.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};

use basalt_base::{GroupId, TableId, Term, TransactionId};
use basalt_runtime::{Mono, Resolver};

/// What a leader remembers of the transactions in its ledger.
#[derive(Debug, Default)]
pub struct TwoPhase {
    /// Since when it knows those that are prepared.
    pub seen: BTreeMap<TransactionId, Mono>,
    pub decisions: Decisions,
    /// Somebody is being asked, or reminded.
    pub asking: BTreeSet<TransactionId>,
    /// Who waits for the end of a prepared one.
    pub waiting: Vec<(TransactionId, Resolver<()>)>,
    pub next_look: Mono,
    /// Nobody prepares until then, so that a schema change finds a moment in which nothing is prepared.
    pub paused_until: Mono,
}

/// What the leader of an anchor remembers of its decisions. There may be very many: each is looked at when its time has come.
///
/// ```text
///   decided ───────────┬─► waiting ─► do others have to be reminded? ─► kept, as somebody may ask again ─► forgotten
///   by earlier leaders ┘
/// ```
#[derive(Debug, Default)]
pub struct Decisions {
    /// The term in which this instance leads. A new term starts from nothing.
    pub term: Option<Term>,
    /// Where the search of the ledger for earlier leaders' decisions goes on: after this id, or (`Some(None)`) at its
    /// beginning. `None`: it is done.
    pub inherits_after: Option<Option<TransactionId>>,
    /// Decisions that some participant may not know, each with the time since which it waits for a reminder; oldest first.
    pub waiting: VecDeque<(Mono, TransactionId)>,
    /// Decisions that all participants have carried out.
    pub carried_out: BTreeSet<TransactionId>,
    /// The same, each with the time since which that is known; oldest first. They are forgotten in this order.
    pub kept: VecDeque<(Mono, TransactionId)>,
}

impl Decisions {
    /// Begins anew where this instance leads in another term than before.
    pub fn follow(&mut self, term: Option<Term>) {
        if self.term != term {
            *self = Decisions { term, inherits_after: Some(None), ..Decisions::default() };
        }
    }

    pub fn decided(&mut self, now: Mono, id: TransactionId) {
        self.waiting.push_back((now, id));
    }

    pub fn carried_out(&mut self, now: Mono, id: TransactionId) {
        if self.carried_out.insert(id) {
            self.kept.push_back((now, id));
        }
    }
}

/// What a leader remembers between two searches.
#[derive(Debug, Default)]
pub struct Deadlocks {
    pub next_search: Mono,
    pub is_searching: bool,
    /// The number of the latest wait that the last search has seen.
    pub seen: u64,
}

/// What keeps a leader from committing.
#[derive(Debug, Default)]
pub struct Frozen {
    /// The freezes, by the transactions that take their snapshots.
    pub by: BTreeMap<TransactionId, Freeze>,
    /// Nobody freezes before: writers have as much time as they have lost.
    pub not_before: Mono,
}

impl Frozen {
    pub fn tables(&self, now: Mono) -> impl Iterator<Item = &BTreeSet<TableId>> {
        let holds = move |freeze: &&Freeze| {
            freeze.until > now && !basalt_runtime::canary!(SnapshotWithoutFreeze)
        };
        self.by.values().filter(holds).map(|freeze| &freeze.tables)
    }
}

/// Nobody commits to these tables, or to any if none is named.
#[derive(Debug)]
pub struct Freeze {
    pub tables: BTreeSet<TableId>,
    /// The term in which this instance led then. Other leaders know nothing of the freeze.
    pub term: Option<Term>,
    pub since: Mono,
    pub until: Mono,
}

/// The tables of the large transaction that commits here. There is one at a time.
#[derive(Debug, Default)]
pub struct LockedTables(pub Weak<BTreeSet<TableId>>);

impl LockedTables {
    pub fn contains(&self, table: TableId) -> bool {
        self.0.upgrade().is_some_and(|tables| tables.contains(&table))
    }

    /// Whether nobody else has locked tables.
    pub fn is_free_for(&self, tables: &Rc<BTreeSet<TableId>>) -> bool {
        self.0.upgrade().is_none_or(|locked| Rc::ptr_eq(&locked, tables))
    }

    /// Unlocks tables; `false` if it was not these that were locked.
    pub fn let_go(&mut self, tables: &Rc<BTreeSet<TableId>>) -> bool {
        let is_it = self.0.upgrade().is_some_and(|locked| Rc::ptr_eq(&locked, tables));
        if is_it {
            self.0 = Weak::new();
        }
        is_it
    }

    pub fn is_free(&self) -> bool {
        self.0.strong_count() == 0
    }
}

/// What a leader does about the buckets that leave.
#[derive(Debug, Default)]
pub struct Moving {
    pub is_busy: bool,
    /// Nobody took the last ones: no others leave before.
    pub not_before: Mono,
    /// Since when they stay for transactions that have written much.
    pub postponed_since: Option<Mono>,
    /// Buckets are about to leave: the log says so, or will.
    pub begins: bool,
    pub next_try: Mono,
    /// The takers that this leader has registered with the ring, and the term in which it did.
    pub announced: Option<(Term, BTreeSet<GroupId>)>,
    /// Replica sets that may still hold rows of failed transfers: they have not confirmed the cleanup.
    pub uncleaned_takers: BTreeSet<GroupId>,
    pub is_cleaning_up: bool,
    /// Earliest time of the next cleanup. Transfers come in series, and one cleanup after the last is enough.
    pub clean_up_at: Mono,
    /// Attempts in this life of the instance.
    pub attempts: u64,
    /// What each replica set is sending here: the attempt, and the part that is to come next.
    pub appended: BTreeMap<GroupId, (u64, u32)>,
}
