//! The choice of the tables whose [history](basalt_shard::feed::WriteHistory) a commit logs.
//!
//! A history is needed only for a table that is [decoded](basalt_cluster::RingState::is_decoded),
//! and only while a slot for logical decoding exists. The leader looks that up in its replica of
//! the ring. It logs the history of every table if that replica is known to be behind, or if the
//! transaction changes the catalog, which may publish a table for only some of its statements.

use std::cell::Cell;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, TransactionId};
use basalt_catalog::replication::is_decodable;
use basalt_cluster::RingState;
use basalt_exec::RowOrder;
use basalt_shard::ShardReplica;
use basalt_shard::feed::{CommitContext, EntryBuilder, LoggedWrites, Previous};
use basalt_shard::transactions::transaction_lost;
use basalt_shard::write_buffer::WriteBuffer;
use basalt_types::RowWrite;
use bytes::Bytes;

use crate::context::replicas::Replicas;
use crate::context::state::State;

/// The tables whose history is logged.
#[derive(Clone, Copy)]
enum Tables<'a> {
    None,
    Decoded(&'a RingState),
    All,
}

/// The context of a commit on this leader, which is valid for one turn.
pub struct HistoryScope<'a> {
    shard: &'a ShardReplica,
    tables: Tables<'a>,
    /// The last table that was looked up, with the result.
    last: Cell<Option<(TableId, bool)>>,
}

impl<'a> HistoryScope<'a> {
    /// Returns the scope for the transaction `id`, or for an autocommit statement with `None`.
    ///
    /// # Errors
    /// `40001` if there is no local shard.
    pub fn new(replicas: &'a Replicas, id: Option<TransactionId>) -> SqlResult<HistoryScope<'a>> {
        let shard = replicas.shard.as_ref().ok_or_else(transaction_lost)?;
        let is_behind = |ring: &RingState, ring_index| {
            ring.applied < ring_index
                || ring.catalog.schema_version < shard.schema
                || replicas.is_catalog_behind()
        };
        let ring = replicas.ring.as_ref().map(|ring| &ring.state);
        let tables = match (shard.feed.inherited_retention(), ring) {
            (None, _) => Tables::None,
            (Some(retention), Some(ring)) if !is_behind(ring, retention.ring_index) => {
                match ring.slots.has_decoding_slot() {
                    false => Tables::None,
                    true if id.is_some_and(|id| shard.drafts().contains_key(&id)) => Tables::All,
                    true => Tables::Decoded(ring),
                }
            }
            _ => Tables::All,
        };
        Ok(HistoryScope { shard, tables, last: Cell::new(None) })
    }

    /// Returns whether no table has a history.
    pub fn is_empty(&self) -> bool {
        matches!(self.tables, Tables::None)
    }

    /// Checks that none of the `unordered` tables, whose writes lack [ranks](RowOrder::Unknown),
    /// has become decoded since they were written. Fails with `40001` otherwise.
    pub fn check_order(&self, mut unordered: impl Iterator<Item = TableId>) -> SqlResult<()> {
        if !matches!(self.tables, Tables::Decoded(_)) || !unordered.any(|id| self.has_history(id)) {
            return Ok(());
        }
        let message = "could not serialize access due to a concurrent change of a publication";
        Err(SqlError::new(SqlState::SerializationFailure, message)
            .with_detail("A table was published after the transaction had changed its keys.")
            .with_hint("The transaction might succeed if retried."))
    }

    /// Adds the `writes` of an autocommit statement to `builder`, each with the next of `orders`.
    ///
    /// # Errors
    /// As [`HistoryScope::check_order`].
    pub fn add_statement(
        &self,
        builder: &mut EntryBuilder,
        writes: impl Iterator<Item = RowWrite>,
        orders: &mut impl Iterator<Item = RowOrder>,
    ) -> SqlResult<()> {
        for write in writes {
            let order = orders.next().unwrap_or_default();
            if order == RowOrder::Unknown {
                self.check_order(std::iter::once(write.table))?;
            }
            builder.add_write(self, write, order);
        }
        Ok(())
    }
}

impl CommitContext for HistoryScope<'_> {
    fn has_history(&self, id: TableId) -> bool {
        if let Some((_, has_history)) = self.last.get().filter(|(last, _)| *last == id) {
            return has_history;
        }
        let has_history = self.shard.store.table(id).is_some_and(|table| match self.tables {
            Tables::None => false,
            Tables::Decoded(ring) => ring.is_decoded(table),
            Tables::All => is_decodable(table),
        });
        self.last.set(Some((id, has_history)));
        has_history
    }

    fn is_noop_delete(&self, write: &RowWrite) -> bool {
        self.shard.is_noop_delete(write)
    }

    fn previous(&self, write: &RowWrite, old: Option<Bytes>) -> Previous {
        self.shard.previous(write, old)
    }
}

/// Returns whether the transaction `id` must commit in several log entries, because of its writes
/// or its history.
#[inline]
pub fn needs_several_entries(state: &State, id: TransactionId) -> bool {
    let State { replicas, transactions, .. } = state;
    let has_long_history = |buffer: &WriteBuffer| {
        buffer.has_many_versions()
            && HistoryScope::new(replicas, Some(id))
                .is_ok_and(|scope| buffer.tables().any(|table| scope.has_history(table.id)))
    };
    transactions.is_large(id)
        || replicas.shard.as_ref().is_some_and(|shard| shard.feed.is_recording())
            && transactions.writes_of(id).is_some_and(has_long_history)
}

/// Returns the only log entry of the transaction `id`, whose writes are in `buffer`.
///
/// # Errors
/// `40001` if one of its tables has been published since it was written, and now needs ranks or
/// several entries.
#[inline]
pub fn of_transaction(
    replicas: &Replicas,
    id: TransactionId,
    buffer: &WriteBuffer,
) -> SqlResult<LoggedWrites> {
    let shard = replicas.shard.as_ref().ok_or_else(transaction_lost)?;
    let mut writes = buffer.newest_writes();
    if shard.feed.is_recording() {
        let scope = HistoryScope::new(replicas, Some(id))?;
        if buffer.tables().any(|table| scope.has_history(table.id)) {
            return with_history(&scope, buffer, writes);
        }
    }
    writes.retain(|write| !shard.is_noop_delete(write));
    Ok(LoggedWrites { writes, ..LoggedWrites::default() })
}

fn with_history(
    scope: &HistoryScope<'_>,
    buffer: &WriteBuffer,
    writes: Vec<RowWrite>,
) -> SqlResult<LoggedWrites> {
    scope.check_order(buffer.orders.unordered_tables())?;
    if buffer.has_many_versions() {
        return Err(transaction_lost());
    }
    let mut builder = EntryBuilder::default();
    let added = builder.add_buffered(scope, Some(buffer), &mut writes.into())?;
    assert!(added.is_ready(), "the ranks of a few versions are in memory");
    Ok(builder.take_entry().unwrap_or_default())
}

/// Returns the only log entry of an autocommit statement, whose `writes` have `orders`.
///
/// # Errors
/// As [`HistoryScope::check_order`].
#[cold]
pub fn of_statement(
    replicas: &Replicas,
    writes: &[RowWrite],
    orders: Vec<RowOrder>,
) -> SqlResult<LoggedWrites> {
    let (scope, mut builder) = (HistoryScope::new(replicas, None)?, EntryBuilder::default());
    scope.add_statement(&mut builder, writes.iter().cloned(), &mut orders.into_iter())?;
    Ok(builder.take_entry().unwrap_or_default())
}
