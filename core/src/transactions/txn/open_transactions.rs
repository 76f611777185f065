//! Operations on the open transactions that this instance holds as a replica set's leader.
//!
//! The shard's [`Transactions`] stores their state. This module adds the parts that need the
//! catalog, the clock or memory accounting.

use basalt_session::Transaction;

use basalt_base::{
    CatalogVersion, DatabaseId, LogIndex, SqlError, SqlResult, SqlState, TableId, Timestamp,
    TransactionId, TransactionProgress,
};
use basalt_exec::{ConstraintName, Memory};
use basalt_parser::identifiers::QualifiedName;
use basalt_runtime::{PeerAddr, WorkKind};
use basalt_shard::ShardReplica;
use basalt_shard::feed::LoggedWrites;
use basalt_shard::row_locks::Locker;
use basalt_shard::transactions::{Transactions, Turn, transaction_lost};
use basalt_shard::txn::ReadSet;
use basalt_shard::txn::receipts::Receipt;
use basalt_types::schema::{Deferral, TableRef};

use super::history;
use crate::context::replicas::Replicas;
use crate::context::replicas::ring_view::RingView;
use crate::context::state::State;

/// When memory is short, a snapshot may retain old row versions up to the memory limit divided by
/// this number.
const GARBAGE_DIVISOR: u64 = 16;

/// Returns the definition through which the transaction `id` reads `table` at `version`, or `None`
/// if this leader has another version. Its ID is that of the stored table.
pub fn stored_table(
    replicas: &Replicas,
    transactions: &Transactions,
    id: TransactionId,
    table: TableId,
    version: CatalogVersion,
) -> Option<TableRef> {
    let is_wanted = |found: &&TableRef| found.version == version;
    if let Some(own) = transactions.draft_definition(id, table) {
        return Some(own).filter(is_wanted).cloned();
    }
    let shard = replicas.shard.as_ref()?;
    let stored = shard.store.table(table).filter(is_wanted)?;
    // The stored definition may have the columns of another transaction's schema change.
    let committed = || replicas.ring.as_ref()?.state.catalog.by_id(table).filter(is_wanted);
    if shard.is_claimed(table) { committed().cloned() } else { Some(stored.clone()) }
}

/// Returns the `40001` error for the transaction `id`, whose reads are invalid.
pub fn explain_conflict(
    replicas: &Replicas,
    transactions: &Transactions,
    id: TransactionId,
) -> SqlError {
    match &replicas.shard {
        Some(shard) => transactions.explain_conflict(shard, id),
        None => basalt_shard::transactions::transaction_lost(),
    }
}

/// Validates a transaction that commits or prepares in one log entry, and returns that entry.
///
/// # Errors
/// `40001` if the transaction cannot commit.
#[inline(always)]
pub fn validated_entry(
    replicas: &mut Replicas,
    transactions: &mut Transactions,
    progress: TransactionProgress,
) -> SqlResult<LoggedWrites> {
    let shard = replicas.shard.as_mut().ok_or_else(transaction_lost)?;
    let buffer = transactions.validate(shard, progress)?;
    let entry = history::of_transaction(replicas, progress.id, buffer)?;
    let shard = replicas.shard.as_ref().ok_or_else(transaction_lost)?;
    transactions.check_writes(shard, &entry.writes, progress.id)?;
    Ok(entry)
}

/// Resolves the constraint `names` of a `SET CONSTRAINTS` statement.
///
/// # Errors
/// `42704` or `42809` for a name that is not a deferrable constraint.
pub fn resolve_deferrable(
    replicas: &Replicas,
    database: DatabaseId,
    transaction: Option<&Transaction>,
    names: &[QualifiedName],
) -> SqlResult<Vec<ConstraintName>> {
    let named = |name: &QualifiedName| {
        check_deferrable(replicas, database, transaction, name)?;
        Ok(ConstraintName { schema: name.schema.clone(), name: name.name.clone() })
    };
    names.iter().map(named).collect()
}

fn check_deferrable(
    replicas: &Replicas,
    database: DatabaseId,
    transaction: Option<&Transaction>,
    name: &QualifiedName,
) -> SqlResult<()> {
    let ring = RingView::of(replicas.ring.as_ref(), database, transaction)?;
    let constraint = ConstraintName { schema: name.schema.clone(), name: name.name.clone() };
    let tables = || ring.catalog.tables.iter();
    let has_constraint =
        |table: &&TableRef| table.constraint_names().any(|known| constraint.matches(table, known));
    let triggers = tables().flat_map(|t| t.constraints.triggers.iter().map(move |of| (t, of)));
    let triggers = triggers.filter(|(table, of)| constraint.matches(table, &of.name));
    let mut deferrals: Vec<Deferral> = triggers.filter_map(|(_, of)| of.constraint).collect();
    if deferrals.is_empty() && tables().find(has_constraint).is_none() {
        let message = format!("constraint \"{}\" does not exist", name.display());
        return Err(SqlError::new(SqlState::UndefinedObject, message));
    }
    let indexes = tables().flat_map(|table| table.indexes.iter().map(move |of| (table, of)));
    let indexes = indexes.filter(|(table, of)| constraint.matches(table, &of.name));
    deferrals.extend(indexes.map(|(_, index)| index.deferral()));
    let keys = tables().flat_map(|t| t.constraints.foreign_keys.iter().map(move |k| (t, k)));
    let keys = keys.filter(|(table, key)| constraint.matches(table, &key.name));
    deferrals.extend(keys.map(|(_, key)| key.deferral));
    if deferrals.iter().all(|deferral| *deferral == Deferral::NotDeferrable) {
        let message = format!("constraint \"{}\" is not deferrable", name.name);
        return Err(SqlError::new(SqlState::WrongObjectType, message));
    }
    Ok(())
}

impl State {
    /// Starts a statement that accesses `tables` in the transaction that `progress` identifies, and
    /// returns the MVCC timestamp at which the statement reads.
    ///
    /// # Errors
    /// `40001` if the transaction cannot continue.
    pub fn begin_statement(
        &mut self,
        progress: TransactionProgress,
        tables: impl Iterator<Item = TableId>,
    ) -> SqlResult<Timestamp> {
        self.begin_statement_in(None, &progress, tables)
    }

    /// Like [`State::begin_statement`]. If the statement opens its transaction on this instance,
    /// the transaction is charged to the budget of its `session`, or to the instance's for `None`.
    pub fn begin_statement_in(
        &mut self,
        session: Option<&std::rc::Rc<basalt_exec::Budget>>,
        progress: &TransactionProgress,
        tables: impl Iterator<Item = TableId>,
    ) -> SqlResult<Timestamp> {
        let shard = self.replicas.shard.as_mut().ok_or_else(transaction_lost)?;
        let budget = session.unwrap_or(&self.memory.budgets.instance);
        let memory = || Memory::new(self.env.config.limits.statement_memory, budget);
        let before = shard.store.work().units(WorkKind::Validate);
        let at =
            self.transactions.begin_statement(shard, progress, tables, self.env.now.mono, memory);
        // Charge the snapshot refresh to the turn, because it examines every write since the
        // snapshot. Transactions that waited for the same large commit then refresh in separate
        // turns.
        let compared = shard.store.work().units(WorkKind::Validate) - before;
        self.env.scheduler.rows_this_turn.update(|rows| rows.saturating_add(compared as usize));
        at
    }

    /// Pins a transaction's snapshot on this replica set at the current timestamp, as part of a
    /// global snapshot.
    ///
    /// # Errors
    /// The errors of [`State::begin_statement`].
    pub fn pin_global_snapshot(&mut self, progress: TransactionProgress) -> SqlResult<()> {
        let shard = self.replicas.shard.as_mut().ok_or_else(transaction_lost)?;
        let memory =
            || Memory::new(self.env.config.limits.statement_memory, &self.memory.budgets.instance);
        self.transactions.pin_snapshot(shard, progress, self.env.now.mono, memory)
    }

    /// Returns whether a transaction may still write, which requires that none of its reads has
    /// been overwritten.
    #[inline(always)]
    pub fn may_write(&mut self, id: TransactionId) -> bool {
        let Ok((transactions, shard)) = self.transactions_and_shard() else { return false };
        transactions.may_write(shard, id)
    }

    /// Reserves the `reads` of a statement, as [`Transactions::reserve`] does.
    #[inline]
    pub fn reserve(
        &mut self,
        progress: &TransactionProgress,
        reads: &ReadSet,
        may_wait: bool,
    ) -> Option<Turn> {
        let shard = self.replicas.shard.as_ref().filter(|_| progress.reservation.is_some())?;
        self.transactions.reserve(shard, progress, reads, may_wait, self.env.now.mono)
    }

    /// Returns whether the statement of `progress` has waited for its turn on this leader. Its reads
    /// on other replica sets may then be outdated, so its coordinator must validate them.
    pub fn has_queued(&self, progress: TransactionProgress) -> bool {
        self.transactions.has_queued(Locker::for_statement(progress))
    }

    /// Aborts the open transactions of the sessions on the instance at `peer`.
    pub fn abort_transactions_of(&mut self, peer: &PeerAddr) {
        let Some(id) = self.rpc.instance_at(&self.replicas, peer) else { return };
        self.transactions.close_if(|transaction| transaction.instance == id);
    }

    /// Aborts the transactions that cannot finish, because they belong to an earlier term or to a
    /// disconnected instance, and those whose snapshots retain too many old row versions.
    pub fn expire_transactions(&mut self) {
        let now = self.env.now.mono;
        self.transactions.drop_old_pins(now);
        for peer in self.rpc.take_lost_peers(now) {
            self.abort_transactions_of(&peer);
        }
        if self.transactions.count() == 0 {
            return;
        }
        self.transactions
            .retain_term(self.replicas.shard.as_ref().and_then(ShardReplica::leader_term));
        let garbage_bytes_max = self
            .memory
            .is_short(&self.env, &self.replicas)
            .then_some(self.env.config.limits.memory / GARBAGE_DIVISOR);
        if let Some(shard) = &self.replicas.shard {
            self.transactions.abort_oldest_if_lagging(shard, garbage_bytes_max);
        }
    }

    /// Validates and commits a single-participant transaction. Returns the result and the log index
    /// that must commit before it is acknowledged.
    pub fn commit_transaction(
        &mut self,
        progress: TransactionProgress,
        receipt: Option<&Receipt>,
    ) -> (SqlResult<()>, Option<LogIndex>) {
        self.transactions.rollback_to_savepoint(progress);
        let done = self.validate_and_commit(progress, receipt);
        self.transactions.end_commit(&progress, done.as_ref().err());
        match done {
            Ok(index) => (Ok(()), index),
            Err(error) => (Err(error), None),
        }
    }

    fn validate_and_commit(
        &mut self,
        progress: TransactionProgress,
        receipt: Option<&Receipt>,
    ) -> SqlResult<Option<LogIndex>> {
        let (transactions, shard) = self.transactions_and_shard()?;
        if !transactions.has_written(progress.id) {
            // A read-only transaction needs no validation, because it read one consistent snapshot.
            return transactions.check_intact(shard, progress).map(|()| None);
        }
        let entry = validated_entry(&mut self.replicas, &mut self.transactions, progress)?;
        if entry.is_empty() {
            return Ok(None);
        }
        basalt_runtime::sometimes!("transaction: multi-statement commit");
        self.commit(&entry.writes, &entry.history, receipt).map(Some)
    }
}
