//! Execution of plan fragments on a replica set's leader, on behalf of a distributed statement's
//! coordinator.
//!
//! A fragment reads at the transaction's local snapshot, in time slices like any statement, and its
//! reads are added to the transaction's read set. Its output is returned in a single response.

use std::cell::RefCell;
use std::task::Poll;

use basalt_base::{
    CatalogVersion, LogIndex, SqlError, SqlResult, SqlState, TableId, Term, Timestamp,
    TransactionId, TransactionProgress, UserId,
};
use basalt_exec::operator::{Opened, open};
use basalt_exec::{Memory, RowSink, Slice};
use basalt_plan::fragment::Part;
use basalt_session::Interrupt;
use basalt_shard::ShardMember;
use basalt_shard::reader::{Coverage, Own, StoreReader};
use basalt_shard::transactions::lost;
use basalt_shard::txn::ReadSet;
use basalt_storage::{AsOf, Hold};
use bytes::Bytes;

use crate::rpc::message::ResponseKind;
use crate::rpc::row_codec::{ResultRows, ResultWriter};
use crate::state::{Shared, State};
use crate::txn::write_admission::wait_for_end;
use crate::wait::{self, next_turn, settled, share_turn};

/// Executes an encoded plan fragment in a transaction, waiting for conflicting prepared
/// transactions to be resolved.
pub async fn run(
    me: &Shared,
    progress: TransactionProgress,
    part: &Bytes,
    interrupt: &Interrupt,
) -> ResponseKind {
    let deadline = me.borrow().patience_ends();
    loop {
        share_turn(me).await;
        match run_once(me, progress, part, interrupt).await {
            Ok(Ended::Ran { rows, buckets, schema, observed }) => {
                let index = me.borrow().unsettled(observed);
                return settled(me, index, ResponseKind::Part { rows, buckets, schema }).await;
            }
            Ok(Ended::InDoubt(id)) => {
                if let Err(error) = wait_for_end(me, id, deadline, interrupt).await {
                    return ResponseKind::Failed(error);
                }
            }
            Err(error) => return ResponseKind::Failed(error),
        }
        if !me.borrow().leads_rows() {
            return ResponseKind::NotLeader(None);
        }
    }
}

enum Ended {
    Ran {
        rows: ResultRows,
        buckets: u16,
        schema: CatalogVersion,
        observed: LogIndex,
    },
    /// The fragment read rows that this prepared transaction may change.
    InDoubt(TransactionId),
}

/// The snapshot that a fragment reads, and the versions that must not change while it runs.
struct View {
    progress: TransactionProgress,
    table: TableId,
    at: Timestamp,
    _hold: Hold,
    term: Option<Term>,
    /// The table's definition version (`Store::shape_of`) when the fragment started.
    table_version: Option<u64>,
    /// The bucket ownership change count when the fragment started.
    moves: u64,
}

async fn run_once(
    me: &Shared,
    progress: TransactionProgress,
    part: &Bytes,
    interrupt: &Interrupt,
) -> SqlResult<Ended> {
    let (part, view) = me.borrow_mut().begin_part(progress, part)?;
    let (mut rows, memory, slice_rows) = {
        let state = me.borrow();
        let memory = state.statement_memory();
        let rows = ResultWriter::new(part.types(), &state.workbench.results);
        (rows, memory, state.config.limits.slice_rows)
    };
    let plan = part.into_physical();
    let mut operator = open(&plan);
    let reads = RefCell::default();
    let mut observed = LogIndex(0);
    loop {
        interrupt.check()?;
        let slice = Slice::new(slice_rows);
        let run = (&mut operator, &memory, &slice);
        let (advanced, seen) = me.borrow().advance_part(&view, run, &reads, &mut rows)?;
        observed = observed.max(seen);
        match advanced {
            Poll::Ready(ended) => break ended?,
            Poll::Pending => {
                if memory.takes_disk_wait() {
                    wait::woken().await;
                }
                next_turn(me).await;
                if slice_rows < basalt_exec::slice::SLICE_ROWS {
                    // With a reduced slice size, let time pass to simulate a full slice.
                    wait::pause(me).await;
                }
            }
        }
    }
    me.borrow_mut().end_part(&view, reads.into_inner(), rows, observed)
}

impl State {
    fn begin_part(
        &mut self,
        progress: TransactionProgress,
        part: &Bytes,
    ) -> SqlResult<(Part, View)> {
        let shard = self.shard.as_ref().ok_or_else(lost)?;
        let find =
            |id, version| shard.store.table(id).filter(|table| table.version == version).cloned();
        let part = Part::from_bytes(part.clone(), find)
            .map_err(|error| SqlError::new(SqlState::ProtocolViolation, error.to_string()))?;
        let part = part.ok_or_else(SqlError::table_changed)?;
        let table = part.scan.table.id;
        let at = self.begin_statement(progress, [table].into_iter())?;
        let shard = self.shard.as_mut().ok_or_else(lost)?;
        let view = View {
            progress,
            table,
            at,
            _hold: shard.store.hold(AsOf::ts(at)),
            term: shard.leading(),
            table_version: shard.store.shape_of(table),
            moves: shard.ledger.changes(),
        };
        Ok((part, view))
    }

    /// Returns the local shard, after checking that the term, the transaction, the table definition
    /// and bucket ownership are unchanged since the fragment started.
    fn part_shard(&self, view: &View) -> SqlResult<&ShardMember> {
        let shard = self.shard.as_ref().filter(|shard| shard.leading() == view.term);
        let shard =
            shard.filter(|_| self.transactions.is_within(view.progress)).ok_or_else(lost)?;
        if shard.store.shape_of(view.table) != view.table_version {
            return Err(SqlError::table_changed());
        }
        if shard.ledger.changes() != view.moves {
            return Err(SqlError::rows_elsewhere());
        }
        Ok(shard)
    }

    fn advance_part(
        &self,
        view: &View,
        (operator, memory, slice): (&mut Opened<'_>, &Memory, &Slice),
        reads: &RefCell<ReadSet>,
        rows: &mut ResultWriter,
    ) -> SqlResult<(Poll<SqlResult<()>>, LogIndex)> {
        let shard = self.part_shard(view)?;
        let ring = &self.ring.as_ref().ok_or_else(lost)?.state;
        let writes = self.transactions.writes_of(view.progress.id).ok_or_else(lost)?;
        let own = Own { writes, reads, locking: None };
        let reader = StoreReader::new(Some(shard), ring, UserId(0), &[], view.at);
        let reader = reader.within(Some(own)).covering(Coverage::Owned);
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
        self.looked_at(slice);
        Ok((advanced, reader.observed()))
    }

    fn end_part(
        &mut self,
        view: &View,
        reads: ReadSet,
        rows: ResultWriter,
        observed: LogIndex,
    ) -> SqlResult<Ended> {
        let shard = self.part_shard(view)?;
        let id = view.progress.id;
        if !self.transactions.has_fixed_snapshot(id) {
            let all = self.transactions.reads_of(id).chain([(&reads, view.at)]);
            if let Some(other) = shard.prepared_over(Some(id), all) {
                return Ok(Ended::InDoubt(other));
            }
        }
        let all = self.ring.as_ref().map_or(0, |ring| ring.state.default_bucket_count());
        let buckets = u16::try_from(shard.ledger.owned(all)).unwrap_or(u16::MAX);
        let schema = shard.schema;
        let (transactions, shard) = self.kept_transactions()?;
        transactions.note_reads(shard, view.progress, reads)?;
        Ok(Ended::Ran { rows: rows.finish().0, buckets, schema, observed })
    }
}
