//! Execution of plan fragments on a replica set's leader, on behalf of a distributed statement's
//! coordinator.
//!
//! A fragment reads at the transaction's local snapshot, in time slices like any statement, and its
//! reads are added to the transaction's read set. Its output is returned in a single response.

use crate::txn::table_admission::wait_for_tables;
use basalt_types::lock_tag::TableLockMode;
use std::cell::RefCell;
use std::task::Poll;

use basalt_base::{
    CatalogVersion, LogIndex, SqlError, SqlResult, SqlState, TableId, Term, Timestamp,
    TransactionId, TransactionProgress, UserId,
};
use basalt_exec::operator::{ExecNode, open};
use basalt_exec::{Memory, RowSink, Slice};
use basalt_plan::ColumnsRead;
use basalt_plan::fragment::Fragment;
use basalt_session::Interrupt;
use basalt_shard::ShardReplica;
use basalt_shard::reader::{BucketCoverage, StoreReader, TxnOverlay};
use basalt_shard::transactions::{BucketHold, transaction_lost};
use basalt_shard::txn::ReadSet;
use basalt_storage::{AsOf, GcPin};
use bytes::Bytes;

use crate::rpc::message::{ResponseKind, WaitingSession};
use crate::rpc::row_codec::{ResultRows, ResultWriter};
use crate::state::{InstanceHandle, State};
use crate::txn::write_admission::wait_for_resolution;
use crate::wait::{self, next_turn, respond_when_committed, yield_if_slice_spent};

/// Executes an encoded plan fragment in a transaction, waiting for conflicting prepared
/// transactions to be resolved.
pub async fn run(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    waiter: WaitingSession,
    fragment: &Bytes,
    interrupt: &Interrupt,
) -> ResponseKind {
    let deadline = instance.borrow().leader_wait_deadline();
    loop {
        yield_if_slice_spent(instance).await;
        let uses =
            Fragment::table_of(fragment).map(|table| (table, TableLockMode::Read)).into_iter();
        if let Err(error) =
            wait_for_tables(instance, Some(progress.id), uses, waiter, interrupt).await
        {
            return ResponseKind::Failed(error);
        }
        match run_once(instance, progress, fragment, interrupt).await {
            Ok(FragmentOutcome::Finished { rows, buckets, schema, observed }) => {
                let index = instance.borrow().uncommitted_index(observed);
                return respond_when_committed(
                    instance,
                    index,
                    ResponseKind::FragmentRows { rows, buckets, schema },
                )
                .await;
            }
            Ok(FragmentOutcome::InDoubt(id)) => {
                if let Err(error) = wait_for_resolution(instance, id, deadline, interrupt).await {
                    return ResponseKind::Failed(error);
                }
            }
            Err(error) => return ResponseKind::Failed(error),
        }
        if !instance.borrow().is_shard_leader() {
            return ResponseKind::NotLeader(None);
        }
    }
}

enum FragmentOutcome {
    Finished {
        rows: ResultRows,
        buckets: u16,
        schema: CatalogVersion,
        observed: LogIndex,
    },
    /// The fragment read rows that this prepared transaction may change.
    InDoubt(TransactionId),
}

/// The snapshot that a fragment reads, and the versions that must not change while it runs.
struct FragmentSnapshot {
    progress: TransactionProgress,
    table: TableId,
    columns: ColumnsRead,
    at: Timestamp,
    _hold: GcPin,
    _buckets: BucketHold,
    term: Option<Term>,
    /// The table's definition version (`Store::definition_epoch`) when the fragment started.
    table_version: Option<u64>,
    /// The bucket ownership change count when the fragment started.
    ownership_changes: u64,
}

async fn run_once(
    instance: &InstanceHandle,
    progress: TransactionProgress,
    fragment: &Bytes,
    interrupt: &Interrupt,
) -> SqlResult<FragmentOutcome> {
    let (fragment, snapshot) = instance.borrow_mut().begin_fragment(progress, fragment)?;
    let (mut rows, memory, slice_rows) = {
        let state = instance.borrow();
        let memory = state.statement_memory();
        let rows = ResultWriter::new(fragment.types(), &state.query.resources.results);
        (rows, memory, state.config.limits.slice_rows)
    };
    let plan = fragment.into_physical();
    let mut operator = open(&plan);
    let reads = RefCell::default();
    let mut observed = LogIndex(0);
    loop {
        interrupt.check()?;
        let slice = Slice::new(slice_rows);
        let (advanced, seen) = instance.borrow().advance_fragment(
            &snapshot,
            &mut operator,
            &memory,
            &slice,
            &reads,
            &mut rows,
        )?;
        observed = observed.max(seen);
        match advanced {
            Poll::Ready(ended) => break ended?,
            Poll::Pending => {
                if memory.take_disk_wait() {
                    wait::suspend_once().await;
                }
                next_turn(instance).await;
                if slice_rows < basalt_exec::time_slice::SLICE_ROWS {
                    // With a reduced slice size, let time pass to simulate a full slice.
                    wait::pause(instance).await;
                }
            }
        }
    }
    instance.borrow_mut().end_fragment(&snapshot, reads.into_inner(), rows, observed)
}

impl State {
    fn begin_fragment(
        &mut self,
        progress: TransactionProgress,
        fragment: &Bytes,
    ) -> SqlResult<(Fragment, FragmentSnapshot)> {
        let find = |id, version| self.stored_table(progress.id, id, version);
        let fragment = Fragment::from_bytes(fragment.clone(), find)
            .map_err(|error| SqlError::new(SqlState::ProtocolViolation, error.to_string()))?;
        let fragment = fragment.ok_or_else(SqlError::table_changed)?;
        let table = fragment.scan.table.id;
        let at = self.begin_statement(progress, [table].into_iter())?;
        let shard = self.shard.as_mut().ok_or_else(transaction_lost)?;
        let mut columns = ColumnsRead::default();
        columns.add_scan(&fragment.scan);
        let snapshot = FragmentSnapshot {
            progress,
            table,
            columns,
            at,
            _hold: shard.store.pin(AsOf::ts(at)),
            _buckets: self.transactions.hold_buckets(progress.id, self.now.mono),
            term: shard.leader_term(),
            table_version: shard.store.definition_epoch(table),
            ownership_changes: shard.ledger.changes(),
        };
        Ok((fragment, snapshot))
    }

    /// Returns the local shard, after checking that the term, the transaction, the table definition
    /// and bucket ownership are unchanged since the fragment started.
    fn checked_shard(&self, snapshot: &FragmentSnapshot) -> SqlResult<&ShardReplica> {
        let shard = self.shard.as_ref().filter(|shard| shard.leader_term() == snapshot.term);
        let shard = shard
            .filter(|_| self.transactions.is_latest_attempt(snapshot.progress))
            .ok_or_else(transaction_lost)?;
        if shard.store.definition_epoch(snapshot.table) != snapshot.table_version {
            return Err(SqlError::table_changed());
        }
        if shard.ledger.changes() != snapshot.ownership_changes {
            return Err(SqlError::bucket_not_owned());
        }
        Ok(shard)
    }

    fn advance_fragment(
        &self,
        snapshot: &FragmentSnapshot,
        operator: &mut ExecNode<'_>,
        memory: &Memory,
        slice: &Slice,
        reads: &RefCell<ReadSet>,
        rows: &mut ResultWriter,
    ) -> SqlResult<(Poll<SqlResult<()>>, LogIndex)> {
        let shard = self.checked_shard(snapshot)?;
        let ring = &self.ring.as_ref().ok_or_else(transaction_lost)?.state;
        let writes =
            self.transactions.writes_of(snapshot.progress.id).ok_or_else(transaction_lost)?;
        let overlay = TxnOverlay { writes, reads, locking: None };
        let reader = StoreReader::new(Some(shard), ring, UserId(0), &[], snapshot.at);
        let reader = reader.with_overlay(Some(overlay)).with_coverage(BucketCoverage::Owned);
        let reader = reader.with_columns(&snapshot.columns);
        let advanced = self.with_reader(&reader, memory, slice, |context| {
            loop {
                match operator.next(context) {
                    Poll::Ready(Ok(Some(batch))) => {
                        if let Err(error) = batch.iter().try_for_each(|row| rows.row(row)) {
                            return Poll::Ready(Err(error));
                        }
                    }
                    Poll::Ready(Ok(None)) => return Poll::Ready(Ok(())),
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                    Poll::Pending => return Poll::Pending,
                }
            }
        });
        self.charge_slice(slice);
        Ok((advanced, reader.observed()))
    }

    fn end_fragment(
        &mut self,
        snapshot: &FragmentSnapshot,
        reads: ReadSet,
        rows: ResultWriter,
        observed: LogIndex,
    ) -> SqlResult<FragmentOutcome> {
        let shard = self.checked_shard(snapshot)?;
        let id = snapshot.progress.id;
        if !self.transactions.has_pinned_snapshot(id) {
            let all = self.transactions.reads_of(id).chain([(&reads, snapshot.at)]);
            if let Some(other) = shard.conflicting_prepared(Some(id), all) {
                return Ok(FragmentOutcome::InDoubt(other));
            }
        }
        let all = self.ring.as_ref().map_or(0, |ring| ring.state.default_bucket_count());
        let buckets = u16::try_from(shard.ledger.owned_count(all)).unwrap_or(u16::MAX);
        let schema = shard.schema;
        let (transactions, shard) = self.transactions_and_shard()?;
        transactions.record_reads(shard, snapshot.progress, reads)?;
        Ok(FragmentOutcome::Finished { rows: rows.finish().0, buckets, schema, observed })
    }
}
