//! Write admission: the conditions that delay a write, such as table locks, global snapshots and
//! replication backpressure.

use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, TransactionId};
use basalt_catalog::ddl::SchemaChange;
use basalt_plan::Prepared;
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_storage::Store;

use crate::errors::no_leader;
use crate::state::{Shared, State};
use crate::wait::{self, LOCK_LOOK, unless_interrupted};

/// The interval at which a delayed writer checks whether it may proceed.
const PAUSE: Duration = Duration::from_millis(1);
/// How long a schema change waits for open transactions that have written to its tables.
const WRITERS_PATIENCE: Duration = Duration::from_secs(1);

/// The reason that a write must wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeldBack {
    /// A long-running statement has locked one of the tables.
    Statement,
    /// A unique index is being built on one of the tables and cannot enforce uniqueness yet.
    UniqueIndex,
    /// Too much of the log is waiting for replication.
    Log,
    /// A large transaction is committing and has locked one of the tables.
    LargeTransaction,
    /// A global snapshot has frozen one of the tables.
    Snapshot,
}

impl HeldBack {
    /// Returns the error for a write that timed out for this reason: `53200` for replication
    /// backpressure, and `55P03` otherwise.
    pub fn error(self) -> SqlError {
        let (state, message) = match self {
            HeldBack::Statement => (
                SqlState::LockNotAvailable,
                "a long-running statement is modifying the same tables",
            ),
            HeldBack::UniqueIndex => {
                (SqlState::LockNotAvailable, "a unique index of the same table is being built")
            }
            HeldBack::LargeTransaction => {
                (SqlState::LockNotAvailable, "a large transaction is writing to the same tables")
            }
            HeldBack::Snapshot => {
                (SqlState::LockNotAvailable, "a snapshot of the same tables is being taken")
            }
            HeldBack::Log => (SqlState::OutOfMemory, "too many writes are waiting for replication"),
        };
        SqlError::new(state, message)
            .with_detail("Nothing was done.")
            .with_hint("Retry the statement.")
    }
}

impl State {
    /// Returns the reason that a statement's writes must wait, or `None` if they may proceed.
    pub fn is_held_back(&self, prepared: &Prepared) -> Option<HeldBack> {
        self.is_writing_held_back(&prepared.touches.writes)
    }

    /// Returns the reason that writes to the tables `writes` must wait, or `None` if they may
    /// proceed.
    pub fn is_writing_held_back(&self, writes: &[TableId]) -> Option<HeldBack> {
        if writes.is_empty() {
            return None;
        }
        let shard = self.shard.as_ref()?;
        if writes.iter().any(|table| shard.is_closed_to_writers(*table)) {
            return Some(HeldBack::UniqueIndex);
        }
        if writes.iter().any(|table| self.is_locked(*table)) {
            return Some(HeldBack::LargeTransaction);
        }
        if writes.iter().any(|table| self.is_frozen(*table)) {
            return Some(HeldBack::Snapshot);
        }
        if self.is_log_full() {
            return Some(HeldBack::Log);
        }
        let mut exclusive = self.slices.exclusive.iter().filter_map(Weak::upgrade);
        let others = exclusive.any(|tables| writes.iter().any(|table| tables.contains(table)));
        others.then_some(HeldBack::Statement)
    }

    /// Returns whether the uncommitted part of the log exceeds the backpressure limit.
    pub fn is_log_full(&self) -> bool {
        let limit = self.config.limits.uncommitted;
        let is_full = self.shard.as_ref().is_some_and(|shard| shard.uncommitted_bytes() > limit);
        if is_full {
            basalt_runtime::sometimes!("statement: write delayed by replication backpressure");
        }
        is_full
    }

    /// Returns whether `table` is locked by a committing large transaction, or still has unresolved
    /// write intents of one.
    pub fn is_locked(&self, table: TableId) -> bool {
        self.large.contains(table)
            || self.shard.as_ref().is_some_and(|shard| shard.store.has_intents_in(table))
    }

    /// Returns whether a global snapshot currently blocks commits to `table`.
    pub fn is_frozen(&self, table: TableId) -> bool {
        let mut frozen = self.frozen.tables(self.now.mono);
        frozen.any(|tables| tables.is_empty() || tables.contains(&table))
    }

    /// Returns whether a large prepared transaction is in doubt and its primary is being queried.
    /// Its tables may then stay locked for a long time.
    pub fn has_large_in_doubt(&self) -> bool {
        let prepared = self.shard.iter().flat_map(|shard| shard.ledger.prepared());
        let mut large = prepared.filter(|(_, prepared)| !prepared.intents.is_empty());
        large.any(|(id, _)| self.two_phase.asking.contains(&id))
    }

    /// Fails with SQLSTATE `55P03` if `deadline` has passed and [a large transaction is in
    /// doubt](State::has_large_in_doubt).
    pub fn check_large_in_doubt(&self, deadline: Mono) -> SqlResult<()> {
        match self.now.mono >= deadline && self.has_large_in_doubt() {
            true => Err(HeldBack::LargeTransaction.error()),
            false => Ok(()),
        }
    }

    /// Returns whether the transaction `id` has buffered writes to a table that a large transaction
    /// has locked.
    pub fn is_commit_locked_out(&self, id: TransactionId) -> bool {
        let writes = self.transactions.writes_of(id);
        writes.is_some_and(|writes| writes.tables().any(|table| self.is_locked(table.id)))
    }

    /// Returns whether a single-participant commit of the transaction `id` must wait for a table
    /// lock or a freeze.
    pub fn is_commit_held_back(&self, id: TransactionId) -> bool {
        let writes = self.transactions.writes_of(id);
        let is_frozen = |writes: &Store| writes.tables().any(|table| self.is_frozen(table.id));
        self.is_commit_locked_out(id) || writes.is_some_and(is_frozen)
    }
}

/// Sleeps briefly before a delayed writer checks again. The sleep is shorter during a freeze,
/// because freezes are brief.
pub async fn pause(me: &Shared) {
    if me.borrow().frozen.by.is_empty() {
        wait::pause(me).await;
    } else {
        wait::pause_for(me, PAUSE).await;
    }
}

/// Waits up to [`WRITER_DRAIN_TIMEOUT`] for the open transactions that `change` would abort,
/// because they have written to tables that it redefines incompatibly.
///
/// Until the returned guard is dropped, these tables are locked against new writers, but not
/// against transactions that already hold row locks. Returns `None` if there is nothing to wait
/// for.
pub async fn let_writers_end(me: &Shared, change: &SchemaChange) -> Option<Rc<BTreeSet<TableId>>> {
    let (tables, deadline) = {
        let state = &mut *me.borrow_mut();
        let shard = state.shard.as_ref().filter(|shard| shard.schema == change.previous)?;
        let is_under_way =
            shard.building().is_some() || state.changing_rows == Some(change.version);
        let tables = shard.tables_redefined_by(&change.op);
        if is_under_way || !state.transactions.are_writing_to(&tables) {
            return None;
        }
        basalt_runtime::sometimes!("schema: a change waits for open transactions");
        (state.slices.lock_tables(tables), state.now.mono + WRITERS_PATIENCE)
    };
    let is_waiting = |state: &State| {
        state.now.mono < deadline
            && state.leads_rows()
            && state.transactions.are_writing_to(&tables)
    };
    while is_waiting(&me.borrow()) {
        wait::pause_for(me, PAUSE).await;
    }
    Some(tables)
}

/// Waits until no freeze is active, so that this replica set may log commit decisions.
pub async fn until_thawed(me: &Shared) {
    loop {
        let is_frozen = {
            let state = me.borrow();
            state.frozen.tables(state.now.mono).next().is_some()
        };
        if !is_frozen {
            return;
        }
        wait::pause_for(me, PAUSE).await;
    }
}

/// Waits until the prepared transaction `id` is resolved on this replica set, or for one polling
/// interval.
///
/// # Errors
/// `57P03` if `deadline` has passed and the transaction's primary is not responding.
pub async fn wait_for_end(
    me: &Shared,
    id: TransactionId,
    deadline: Mono,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let ended = {
        let state = &mut *me.borrow_mut();
        let Some(anchor) = state.anchor_of(id) else { return Ok(()) };
        if state.now.mono >= deadline && state.two_phase.asking.contains(&id) {
            basalt_runtime::sometimes!("transaction: timed out waiting for an in-doubt outcome");
            return Err(no_leader(anchor));
        }
        let (ended, resolver) = state.spawner.completion();
        state.two_phase.waiting.push((id, resolver));
        let late = state.now.mono + LOCK_LOOK;
        (ended, state.deadline(late))
    };
    unless_interrupted(interrupt, wait::in_time(ended.0, ended.1)).await;
    Ok(())
}
