//! The fast path for primary key lookups, which bypasses the operator tree and does not copy the
//! row.
//!
//! Pipelined statements before a `Sync` form an implicit transaction, so the fast path also
//! supports transactions. It performs only the steps of the general path that such a statement
//! needs: refresh the snapshot, read the row, and add the key to the read set.

use std::cell::RefCell;

use basalt_base::{Timestamp, UserId};
use basalt_exec::{CommandTag, RowSink, key_encoding};
use basalt_plan::{Plan, PointPlan, Prepared};
use basalt_session::{Call, Transaction};
use basalt_shard::reader::StoreReader;
use basalt_types::Datum;

use super::attempt::StatementResult;
use crate::context::replicas::Replicas;
use crate::context::state::State;
use crate::foundations::errors::starting;
use crate::statements::query::state::QueryState;
use crate::transactions::txn::locks::reached_tables::ReachedTables;

/// Returns whether a prepared transaction may change the row that `plan` finds with `params`.
fn is_row_in_doubt(
    replicas: &Replicas,
    query: &mut QueryState,
    plan: &PointPlan,
    params: &[Datum],
) -> bool {
    let Some(shard) = replicas.shard.as_ref().filter(|shard| shard.ledger.has_prepared()) else {
        return false;
    };
    let buffer = &mut query.resources.key;
    match key_encoding::locate(&plan.table, &plan.key, params, buffer) {
        Ok(Some(bucket)) => shard.ledger.writer_of(plan.table.id, bucket, buffer).is_some(),
        Ok(None) | Err(_) => false,
    }
}

/// Executes the primary key lookup `plan` with `params` at the timestamp `at`, without regard to
/// transactions, and sends the row to `sink`. Returns `None` if the row must be read from disk.
pub fn point(
    replicas: &Replicas,
    query: &mut QueryState,
    plan: &PointPlan,
    params: &[Datum],
    at: Timestamp,
    sink: &mut dyn RowSink,
) -> Option<StatementResult> {
    let (Some(ring), Some(shard)) = (&replicas.ring, &replicas.shard) else {
        return Some((Err(starting()), None));
    };
    let reader = StoreReader::new(Some(shard), &ring.state, UserId(0), &[], at);
    let sent = reader.point(plan, params, &mut query.resources.key, sink);
    let observed = reader.observed();
    let is_done = sent.is_ok() || reader.take_wait().is_none();
    is_done.then(|| (sent.map(CommandTag::Select), replicas.uncommitted_index(observed)))
}

impl State {
    /// Executes a primary key lookup without the general executor, and sends the row to `sink`.
    /// [`State::can_run_locally`] must hold. Returns `None`, without side effects, if `call` is
    /// another kind of statement or needs the general path, for example because a prepared
    /// transaction has written the row, or the row must be read from disk.
    pub fn try_point(
        &mut self,
        call: &Call<'_>,
        sink: &mut dyn RowSink,
    ) -> Option<StatementResult> {
        let Plan::Point(plan) = &call.prepared.plan else { return None };
        let touches = &call.prepared.access;
        match &call.context.transaction {
            _ if call.prepared.analyze.is_some() => None,
            _ if is_row_in_doubt(&self.replicas, &mut self.query, plan, call.params) => None,
            _ if basalt_runtime::buggify!("statement: a point read takes the general path") => None,
            None => point(&self.replicas, &mut self.query, plan, call.params, Timestamp::MAX, sink),
            Some(_) if touches.locks_any_rows() || touches.relations.reads_sequence => None,
            Some(transaction) if transaction.reserves() => None,
            Some(transaction) => self.point_in_transaction(transaction, plan, call, sink),
        }
    }

    /// Executes `prepared` outside any transaction, if it is a primary key lookup whose result this
    /// instance has, and is committed. Otherwise returns `false`, and the caller must discard any
    /// row that `sink` has received.
    pub fn try_committed_point(
        &mut self,
        prepared: &Prepared,
        params: &[Datum],
        sink: &mut dyn RowSink,
    ) -> bool {
        let Plan::Point(plan) = &prepared.plan else { return false };
        self.is_shard_leader()
            && !self.replicas.is_catalog_behind()
            && !is_row_in_doubt(&self.replicas, &mut self.query, plan, params)
            && !self.admission().waits_for_table(None, &prepared.access, &ReachedTables::default())
            && matches!(
                point(&self.replicas, &mut self.query, plan, params, Timestamp::MAX, sink),
                Some((Ok(_), None))
            )
    }

    /// Executes the primary key lookup `plan`, with the parameters of `call`, and sends the row to
    /// `sink`. The lookup sees the snapshot of `transaction`, overlaid with the transaction's own
    /// writes.
    fn point_in_transaction(
        &mut self,
        transaction: &Transaction,
        plan: &PointPlan,
        call: &Call<'_>,
        sink: &mut dyn RowSink,
    ) -> Option<StatementResult> {
        let group = self.replicas.own_group();
        let progress = transaction.progress(group);
        let tables = call.prepared.access.tables();
        let at = match self.begin_statement_in(Some(&call.context.memory), &progress, tables) {
            Ok(at) => at,
            Err(error) => return Some((Err(error), None)),
        };
        let (Some(ring), Some(shard)) = (&self.replicas.ring, &self.replicas.shard) else {
            return Some((Err(starting()), None));
        };
        let earlier = || self.transactions.reads_of(progress.id);
        if shard.ledger.has_prepared()
            && shard.conflicting_prepared(Some(progress.id), earlier()).is_some()
        {
            // The row might not be consistent with an earlier one that is about to change.
            return None;
        }
        let reads = RefCell::new(self.transactions.take_reads(progress.id));
        let own = self.transactions.overlay(&progress, &reads);
        let reader =
            StoreReader::new(Some(shard), &ring.state, UserId(0), &[], at).with_overlay(own);
        let reader = reader.with_columns(&call.prepared.access.relations.columns_read);
        let sent = reader.point(plan, call.params, &mut self.query.resources.key, sink);
        let observed = reader.observed();
        let is_done = sent.is_ok() || reader.take_wait().is_none();
        let written = sent.is_ok().then_some(&[][..]);
        let recorded = self.transactions.record(shard, &progress, reads.take(), written);
        match (&sent, &recorded) {
            (Ok(_), Ok(())) => transaction.advance(group, false, None),
            (Ok(_), Err(_)) => {}
            (Err(_), _) if !is_done => return None,
            // A failed statement still counts as a read, because its error may depend on rows.
            (Err(_), _) => transaction.record_response(group),
        }
        let tag = sent.and_then(|rows| recorded.map(|()| CommandTag::Select(rows)));
        Some((tag, self.replicas.uncommitted_index(observed)))
    }
}
