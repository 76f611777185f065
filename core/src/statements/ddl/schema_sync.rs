//! Keeps a replica set's stored tables in step with the catalog.
//!
//! Every instance has a replica of the ring, so a replica set's leader needs no message to learn of
//! a new table or of a draft's outcome. A replica set that was down catches up in the same way.

use basalt_base::{CatalogVersion, GroupId, Timestamp, TransactionId};
use basalt_cluster::RingState;
use basalt_runtime::Mono;
use basalt_shard::ShardReplica;

use super::message::DraftRequest;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{ResponseKind, ShardRequest};
use crate::services::rpc::client::call_shard;

/// Waits until the replica set `group` has reached the schema `version`. Returns `false` if that is
/// not confirmed by `deadline`, which moves while the replica set applies deferred writes.
pub async fn wait_for_schema(
    instance: &InstanceHandle,
    group: GroupId,
    version: CatalogVersion,
    mut deadline: Mono,
) -> bool {
    let timeout = deadline.since(instance.borrow().env.now.mono);
    loop {
        let request = ShardRequest::Draft(DraftRequest::WaitForSchema { version });
        match call_shard(instance, group, request, deadline).await {
            RpcOutcome::Response(ResponseKind::Draft(status)) if status.is_ready => {
                let state = &mut *instance.borrow_mut();
                state.rpc.record_confirmation(group, status.schema, state.env.now.mono);
                return true;
            }
            RpcOutcome::Response(ResponseKind::Draft(status)) if status.is_queued => {
                deadline = instance.borrow().env.now.mono + timeout;
            }
            RpcOutcome::Response(ResponseKind::Draft(_)) => {}
            _ => return false,
        }
    }
}

impl State {
    /// Applies the outcomes of closed drafts and the changes to the catalog, if this instance
    /// leads a replica set.
    pub fn sync_schema(&mut self) {
        let (Some(ring), Some(shard)) = (&self.replicas.ring, &self.replicas.shard) else { return };
        if !self.is_shard_leader() || shard.has_pending_schema_change() {
            return;
        }
        for (id, commit) in decided_transactions(shard, &ring.state) {
            // If leadership is lost, the next leader applies the outcome.
            let _ = self.apply_outcome(id, commit, false);
        }
        let (now, has_buckets) = (self.env.now, self.replicas.has_buckets());
        let (Some(ring), Some(shard)) = (&self.replicas.ring, &mut self.replicas.shard) else {
            return;
        };
        let version = ring.state.catalog.schema_version;
        // Rows must follow the creation of their table in the feed, even if clocks disagree.
        if shard.feed.is_recording()
            && shard.advance_stamp(now, ring.state.slots.catalog_stamp).is_err()
        {
            return;
        }
        if shard.schema >= version && shard.drafts().is_empty() {
            return;
        }
        // No schema entry is pending, so one that this leader has proposed in its term is applied.
        let (catalog, term) = (&ring.state.catalog, shard.group.term());
        let synced = self.schema_sync.synced_catalog.as_ref().filter(|(at, _)| *at == term);
        let changed = synced.map(|(_, old)| catalog.databases.tables_changed_since(&old.databases));
        let Some(change) = shard.plan_sync(&ring.state, has_buckets, changed) else { return };
        if basalt_runtime::buggify!("schema: a sync is compared with that of all tables") {
            assert_eq!(shard.plan_sync(&ring.state, has_buckets, None).as_ref(), Some(&change));
        }
        if shard.propose_schema(now, version, &change).is_ok() {
            self.schema_sync.synced_catalog = Some((term, catalog.clone()));
        }
    }
}

/// Returns the transactions with state on `shard` whose outcome `ring` has decided, each with
/// its stamp if it committed.
fn decided_transactions(
    shard: &ShardReplica,
    ring: &RingState,
) -> Vec<(TransactionId, Option<Timestamp>)> {
    let closed = shard.closed_drafts(ring).map(|(id, _)| (id, ring.drafts.stamp_of(id)));
    // A draft's state is deleted only after it was closed, so a prepare that follows is too late.
    let late = shard.ledger.prepared().filter(|(id, prepared)| {
        prepared.primary == GroupId::RING && !shard.drafts().contains_key(id)
    });
    closed.chain(late.map(|(id, _)| (id, None))).collect()
}
