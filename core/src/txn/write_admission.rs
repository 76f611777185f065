//! What makes those wait who want to write: other statements, a large transaction, a snapshot of all replica sets, the log.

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

/// Between two looks whether writers may go on.
const PAUSE: Duration = Duration::from_millis(1);
/// For how long a schema change waits for transactions that have written to its tables.
const WRITERS_PATIENCE: Duration = Duration::from_secs(1);

/// What makes a change of rows wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeldBack {
    /// Another statement.
    Statement,
    /// A unique index of one of its tables that is being built: it would not know of the rule yet.
    UniqueIndex,
    /// What was written before and is not confirmed by a majority.
    Log,
    /// A large transaction that commits and has written to one of its tables.
    LargeTransaction,
    /// Somebody takes a snapshot of all replica sets.
    Snapshot,
}

impl HeldBack {
    /// `55P03`, or `53200` where the log is full of what nobody confirms.
    pub fn error(self) -> SqlError {
        let (state, message) = match self {
            HeldBack::Statement => {
                (SqlState::LockNotAvailable, "a long change of the same tables is under way")
            }
            HeldBack::UniqueIndex => {
                (SqlState::LockNotAvailable, "a unique index of the same table is being built")
            }
            HeldBack::LargeTransaction => {
                (SqlState::LockNotAvailable, "a large transaction is writing to the same tables")
            }
            HeldBack::Snapshot => {
                (SqlState::LockNotAvailable, "a snapshot of the same tables is being taken")
            }
            HeldBack::Log => (
                SqlState::OutOfMemory,
                "too much was written that a majority of the replica set has not confirmed yet",
            ),
        };
        SqlError::new(state, message)
            .with_detail("Nothing was done.")
            .with_hint("Retry the statement.")
    }
}

impl State {
    /// What makes a statement wait, if anything does.
    pub fn is_held_back(&self, prepared: &Prepared) -> Option<HeldBack> {
        self.is_writing_held_back(&prepared.touches.writes)
    }

    /// What makes those wait who want to write to these tables, if anything does.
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

    /// Whether too much was written that no majority has confirmed.
    pub fn is_log_full(&self) -> bool {
        let limit = self.config.limits.uncommitted;
        let is_full = self.shard.as_ref().is_some_and(|shard| shard.uncommitted_bytes() > limit);
        if is_full {
            basalt_runtime::sometimes!("statement: too much is unconfirmed for a write");
        }
        is_full
    }

    /// Whether a large transaction commits that has locked this table, or its intents there are not resolved yet.
    pub fn is_locked(&self, table: TableId) -> bool {
        self.large.contains(table)
            || self.shard.as_ref().is_some_and(|shard| shard.store.has_intents_in(table))
    }

    /// Whether nobody may commit to a table now.
    pub fn is_frozen(&self, table: TableId) -> bool {
        let mut frozen = self.frozen.tables(self.now.mono);
        frozen.any(|tables| tables.is_empty() || tables.contains(&table))
    }

    /// Whether nobody says how a large transaction has ended that is prepared here: its tables may stay locked for long.
    pub fn has_large_in_doubt(&self) -> bool {
        let prepared = self.shard.iter().flat_map(|shard| shard.ledger.prepared());
        let mut large = prepared.filter(|(_, prepared)| !prepared.intents.is_empty());
        large.any(|(id, _)| self.two_phase.asking.contains(&id))
    }

    /// `55P03` from `deadline` on, while [that](State::has_large_in_doubt) is so.
    pub fn check_large_in_doubt(&self, deadline: Mono) -> SqlResult<()> {
        match self.now.mono >= deadline && self.has_large_in_doubt() {
            true => Err(HeldBack::LargeTransaction.error()),
            false => Ok(()),
        }
    }

    /// Whether a transaction that is kept here has written to a table that a large one has locked.
    pub fn is_commit_locked_out(&self, id: TransactionId) -> bool {
        let writes = self.transactions.writes_of(id);
        writes.is_some_and(|writes| writes.tables().any(|table| self.is_locked(table.id)))
    }

    /// Whether a transaction that is kept here has to wait before it commits without others.
    pub fn is_commit_held_back(&self, id: TransactionId) -> bool {
        let writes = self.transactions.writes_of(id);
        let is_frozen = |writes: &Store| writes.tables().any(|table| self.is_frozen(table.id));
        self.is_commit_locked_out(id) || writes.is_some_and(is_frozen)
    }
}

/// A short wait of somebody who may not write.
pub async fn pause(me: &Shared) {
    if me.borrow().frozen.by.is_empty() {
        wait::pause(me).await;
    } else {
        wait::pause_for(me, PAUSE).await;
    }
}

/// Waits up to [`WRITERS_PATIENCE`] for the open transactions that the schema change would abort: they have written to tables
/// that it redefines incompatibly. Until the returned guard is dropped these tables are locked against new writers, but not
/// against transactions that hold row locks.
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

/// Waits until anchors may decide.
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

/// Waits until a prepared transaction has ended here, or for a short while.
///
/// # Errors
/// `57P03` behind `deadline`, where its anchor does not say how it has ended.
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
            basalt_runtime::sometimes!("transaction: nobody says in time how it has ended");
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
