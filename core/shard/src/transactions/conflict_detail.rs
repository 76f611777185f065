//! The detail of a serialization failure, which names the row and the other transaction.
//!
//! The row is searched only after validation has failed, so a commit does not pay for it. The
//! description travels in [`QuotedValues`], and becomes the error's detail only after the client's
//! instance has found that the user may read the key. Other users are told only the table.

use basalt_base::error::QuotedValues;
use basalt_base::{BucketId, SqlError, TableId, Timestamp, TransactionId};
use basalt_types::{RowWrite, lsn, text_format};

use super::{
    OpenTransaction, Transactions, conflict, not_repeatable, read_conflict, rows_moved,
    transaction_lost,
};
use crate::replica::ShardReplica;
use crate::txn::read_set::ReadSet;

/// The number of writes of each kind that are searched for the row.
const WRITES_SEARCHED_MAX: usize = 10_000;

/// The write of another transaction that has caused a serialization failure.
struct ConflictingWrite<'a> {
    table: TableId,
    bucket: BucketId,
    key: &'a [u8],
    /// The new row, if it is not in the store yet.
    row: Option<&'a [u8]>,
    writer: Writer,
}

/// The transaction that has a conflicting write.
#[derive(Clone, Copy)]
enum Writer {
    Prepared(TransactionId),
    /// A transaction whose commit has not reached a quorum, so that a new leader may discard it.
    Committing(Timestamp),
    Committed(Timestamp),
}

impl<'a> ConflictingWrite<'a> {
    /// Returns a write in the store that is newer than `at` and conflicts with `reads`.
    fn stored(shard: &'a ShardReplica, reads: &'a ReadSet, at: Timestamp) -> Option<Self> {
        let (table, bucket, key) = reads.first_conflict(&shard.store, at, WRITES_SEARCHED_MAX)?;
        // A row of a cold table that has been flushed since has no stamp in memory.
        let commit = shard.store.last_commit(table, bucket, key)?;
        let writer = match commit.log_index <= shard.group.committed() {
            true => Writer::Committed(commit.ts),
            false => Writer::Committing(commit.ts),
        };
        Some(ConflictingWrite { table, bucket, key, row: None, writer })
    }

    fn prepared(id: TransactionId, write: &'a RowWrite) -> ConflictingWrite<'a> {
        let RowWrite { table, bucket, .. } = *write;
        let (key, row) = (&write.key[..], write.row.as_deref());
        ConflictingWrite { table, bucket, key, row, writer: Writer::Prepared(id) }
    }

    /// Returns a write that stands for the intents of a large transaction, which block all of
    /// `table`.
    fn intents(id: TransactionId, table: TableId) -> ConflictingWrite<'a> {
        ConflictingWrite {
            table,
            bucket: BucketId::GLOBAL,
            key: &[],
            row: None,
            writer: Writer::Prepared(id),
        }
    }

    fn to_error(&self, shard: &ShardReplica) -> SqlError {
        let (mut error, store) = (read_conflict(), &shard.store);
        let committed = match self.writer {
            Writer::Prepared(_) => Timestamp::MAX,
            Writer::Committing(stamp) | Writer::Committed(stamp) => stamp,
        };
        error.fields.rival = shard.recent_writers.find(self.table, self.key, committed);
        let Some(table) = store.table(self.table) else { return error };
        let mut versions = store.versions(self.table, self.bucket, self.key);
        let row = self.row.or_else(|| versions.find_map(|version| version.row));
        let row = row.and_then(|row| store.decode_row(self.table, row));
        // The entries of a global index are in a hidden table, whose columns have no names.
        let named = table.indexed_table().and_then(|id| store.table(id)).unwrap_or(table);
        let global = named.global_indexes.iter().find(|global| global.table().id == table.id);
        let key = table.declared_key().iter().map(|at| {
            let source = global.map_or(Some(at), |of| of.columns().get(usize::from(*at)))?;
            let column = named.columns.get(usize::from(*source)).filter(|column| !column.hidden)?;
            let value =
                row.as_ref()?.datum(usize::from(*at)).ok().filter(|value| !value.is_null())?;
            Some((column.name.clone(), text_format::to_string(column.ty, &value)))
        });
        let (subject, columns) = match key.collect::<Option<(Vec<String>, Vec<String>)>>() {
            Some((names, values)) => {
                (format!("Key ({})=({})", names.join(", "), values.join(", ")), names)
            }
            // The table has no primary key, or the deleted row is on disk.
            None => (
                "A row".to_owned(),
                table.columns.iter().map(|column| column.name.clone()).collect(),
            ),
        };
        let writer = match self.writer {
            Writer::Prepared(id) => format!(
                "is being changed by a transaction that instance {} is committing",
                id.instance
            ),
            Writer::Committing(stamp) => format!(
                "is being changed by a transaction that is committing at {}",
                lsn::format(stamp.0)
            ),
            Writer::Committed(stamp) => {
                format!("was changed by a transaction that committed at {}", lsn::format(stamp.0))
            }
        };
        let table = named;
        let values = vec![format!("{subject} of relation \"{}\" {writer}.", table.name)];
        let redacted_detail = Some(changed_table(&table.name));
        error.with_quoted_values(QuotedValues {
            table: table.id,
            owner: table.owner,
            columns,
            values,
            redacted_detail,
        })
    }
}

impl OpenTransaction {
    /// Returns the `40001` error for the invalid reads of this transaction, whose ID is `id`.
    pub(super) fn explain_conflict(&self, shard: &ShardReplica, id: TransactionId) -> SqlError {
        let (store, at, read_sets) =
            (&shard.store, self.snapshot_ts, [&self.reads, &self.latest.reads]);
        let committed =
            read_sets.into_iter().find_map(|reads| ConflictingWrite::stored(shard, reads, at));
        let prepared = || {
            let others = shard.ledger.prepared().filter(|(other, _)| *other != id);
            let writes = others.flat_map(|(other, prepared)| {
                prepared.writes.iter().map(move |write| (other, write))
            });
            let (other, write) = writes.take(WRITES_SEARCHED_MAX).find(|(_, write)| {
                read_sets.iter().any(|reads| reads.conflicts_with(store, write, at))
            })?;
            Some(ConflictingWrite::prepared(other, write))
        };
        let has_read = |table: &TableId| read_sets.iter().any(|reads| reads.has_read(*table));
        let large = || {
            shard.ledger.prepared().filter(|(other, _)| *other != id).find_map(
                |(other, prepared)| {
                    Some(ConflictingWrite::intents(
                        other,
                        prepared.intents.iter().copied().find(has_read)?,
                    ))
                },
            )
        };
        let is_read = |bucket| read_sets.iter().any(|reads| reads.depends_on(bucket));
        match committed.or_else(prepared).or_else(large) {
            Some(write) => write.to_error(shard),
            None if shard.ledger.changed_since(self.bucket_changes, is_read) => rows_moved(),
            None if shard.tables_being_replaced().any(|table| has_read(&table)) => {
                conflict("a table that it read is being rewritten")
            }
            // The reads may have been found invalid during a rewrite that has ended since.
            None if let Err(error) = self.check_table_versions(store) => error,
            None if read_sets
                .iter()
                .flat_map(|reads| reads.tables())
                .any(|table| store.is_flushed_after(table, at)) =>
            {
                conflict("a table that it read has since been written, and the writes flushed")
            }
            // Validation is less exact than the search, for example if a row's old version is on
            // disk.
            None => {
                let written = store.written_after(at, |table| has_read(&table));
                let mut tables = written.take(WRITES_SEARCHED_MAX).map(|(table, ..)| table);
                match tables.find(has_read).and_then(|table| store.table(table)) {
                    Some(table) => {
                        let named = table.indexed_table().and_then(|id| store.table(id));
                        read_conflict().with_detail(changed_table(&named.unwrap_or(table).name))
                    }
                    None => read_conflict(),
                }
            }
        }
    }
}

/// Returns the detail of a conflict on an unnamed row of the table `name`.
fn changed_table(name: &str) -> String {
    format!("A row of relation \"{name}\" was changed by another transaction.")
}

impl Transactions {
    /// Returns the `40001` error for the transaction `id`, whose reads are invalid. It names the
    /// row, or else another cause, such as a bucket move or a flush.
    pub fn explain_conflict(&self, shard: &ShardReplica, id: TransactionId) -> SqlError {
        self.open.get(&id).map_or_else(transaction_lost, |open| open.explain_conflict(shard, id))
    }
}

impl ShardReplica {
    /// Returns the `40001` error for a statement whose `reads` at the stamp `at` have become
    /// invalid, and that cannot run again.
    pub fn explain_outdated(&self, reads: &ReadSet, at: Timestamp) -> SqlError {
        match ConflictingWrite::stored(self, reads, at) {
            Some(write) => write.to_error(self),
            None => not_repeatable(SqlError::statement_outdated()),
        }
    }

    /// Returns the `40001` error for the transaction `id`, which cannot commit `writes`.
    pub(super) fn write_conflict(&self, writes: &[RowWrite], id: TransactionId) -> SqlError {
        let found = writes.iter().take(WRITES_SEARCHED_MAX).find_map(|write| {
            let other = self.ledger.conflicting_writer(std::slice::from_ref(write), Some(id))?;
            // A large transaction blocks whole tables, and need not have written this row.
            let is_small = self
                .ledger
                .prepared()
                .any(|(id, prepared)| id == other && prepared.intents.is_empty());
            Some(if is_small {
                ConflictingWrite::prepared(other, write)
            } else {
                ConflictingWrite::intents(other, write.table)
            })
        });
        match found {
            Some(write) => write.to_error(self),
            None if writes.iter().all(|write| self.ledger.owns(write.bucket)) => read_conflict(),
            None => rows_moved(),
        }
    }
}
