//! Measures the [health](InstanceHealth) of this instance, for its reports and its metrics.

use std::time::Duration;

use basalt_base::LogIndex;
use basalt_catalog::ddl::import::is_local_schema;
use basalt_cluster::activity::InDoubtTransaction;
use basalt_cluster::health::{InDoubtSummary, InstanceHealth, RowBytes};
use basalt_plugin_abi::network::NetworkRequest;
use basalt_plugin_abi::protocol::{Reply, decode};
use basalt_storage::Store;

use crate::context::state::{InstanceHandle, State};
use crate::services::outbound;
use crate::services::wait;

/// The interval at which the expiry of the TLS certificate is read, which a reload can change.
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the current health of this instance.
pub fn measure(state: &State) -> InstanceHealth {
    let store = state.replicas.shard.as_ref().map(|shard| &shard.store);
    InstanceHealth {
        bucket_bytes: store.map_or(0, bucket_bytes),
        machine: state.env.config.host.machine,
        in_doubt: summarize_in_doubt(state),
        certificate_expiry: state.monitor.certificate_expiry,
        has_damaged_wal: has_damaged_wal(state),
        damaged_relations: state.verify.damaged_relations(),
        is_replica_full: state.replication.needs_more_memory(),
        blocked_move_seconds: (state.replicas.outbound_migration())
            .and_then(|outbound| outbound.blocked_since)
            .map_or(0, |since| state.env.now.mono.since(since).as_secs()),
        is_draining: state.clients.is_draining(),
        mirror: state.replicas.mirror_summary(),
    }
}

/// Returns the lasting rows of the replica set if this instance leads it, and if homes could move
/// to another one.
pub fn measure_rows(state: &State) -> Option<RowBytes> {
    let ring = state.replicas.ring.as_ref().filter(|ring| ring.state.replicasets.len() > 1)?;
    let shard = state.replicas.shard.as_ref().filter(|shard| shard.group.is_leader())?;
    if ring.homes().is_empty() {
        return None;
    }
    let (store, databases) = (&shard.store, &ring.state.catalog.databases);
    let mut rows =
        RowBytes { is_committing: shard.has_short_lived_intents(), ..RowBytes::default() };
    for table in store.tables().filter(|table| !store.is_cold(table.id)) {
        let bytes = store.table_bytes(table.id);
        if bytes == 0 || databases.table(table.id).is_none() || is_local_schema(&table.schema) {
            continue;
        }
        rows.total += bytes;
        if table.is_at_home() {
            *rows.by_home.entry(table.buckets()).or_default() += bytes;
        }
    }
    let garbage = store.garbage_bytes_per_write().saturating_mul(store.superseded() as u64);
    rows.total = rows.total.saturating_sub(garbage);
    for bytes in rows.by_home.values_mut() {
        *bytes = rows.total.min(*bytes);
    }
    Some(rows)
}

/// Returns the memory of the rows that a drain would move. Every replica set has the global tables,
/// and the rows of cold tables are only buffered in memory.
fn bucket_bytes(store: &Store) -> u64 {
    let global = store.tables().filter(|table| table.is_global());
    let global_bytes: u64 = global.map(|table| store.table_bytes(table.id)).sum();
    store.bytes().saturating_sub(global_bytes + store.cold_buffer_bytes())
}

/// Returns the prepared transactions whose outcome is overdue, if this instance leads their replica
/// set.
pub fn in_doubt_transactions(state: &State) -> impl Iterator<Item = InDoubtTransaction> {
    let led = state.replicas.shard.as_ref().zip(state.replicas.current_leader_state());
    led.into_iter().flat_map(move |(shard, leader)| {
        shard.ledger.prepared().filter_map(move |(transaction, prepared)| {
            let age = state.env.now.mono.since(*leader.two_phase.last_contact.get(&transaction)?);
            if age < state.env.config.times.in_doubt_timeout {
                return None;
            }
            let replicaset = shard.group.id();
            let mut awaited = prepared.deciders().to_vec();
            awaited.retain(|group| *group != replicaset);
            awaited.sort_by_key(|group| {
                let leader = state.replicas.leader_of(*group);
                leader.is_some_and(|leader| !state.rpc.reachability.is_cut_off_from(leader))
            });
            let age_ms = age.as_millis() as u64;
            Some(InDoubtTransaction { transaction, replicaset, age_ms, awaited })
        })
    })
}

fn summarize_in_doubt(state: &State) -> Option<InDoubtSummary> {
    let oldest = in_doubt_transactions(state).max_by_key(|transaction| transaction.age_ms)?;
    Some(InDoubtSummary {
        count: in_doubt_transactions(state).count() as u64,
        age_seconds: oldest.age_ms / 1_000,
        awaited: oldest.awaited.first().copied().unwrap_or(oldest.replicaset),
    })
}

/// Returns whether a segment that a verification has found damaged is still part of the WAL.
fn has_damaged_wal(state: &State) -> bool {
    let damaged = state.verify.damaged_segments();
    let Some(wal) = state.replication.persistence.wal().filter(|_| !damaged.is_empty()) else {
        return false;
    };
    let origins = state.replicas.applied_positions().map(|(group, _)| (group, LogIndex(0)));
    let segments = wal.extents_after(&origins.collect::<Vec<_>>());
    segments.iter().any(|segment| damaged.contains(&segment.path()))
}

/// Keeps asking the process when its TLS certificate expires, until it no longer answers.
pub async fn follow_certificate(instance: InstanceHandle) {
    loop {
        let request = NetworkRequest::CertificateExpiry;
        let (_, reply) = outbound::start(&mut instance.borrow_mut(), &request);
        let Some(Ok(Reply::Bytes(expiry))) = reply.await else { return };
        instance.borrow_mut().monitor.certificate_expiry = decode(&expiry).flatten();
        wait::pause_for(&instance, CERTIFICATE_POLL_INTERVAL).await;
    }
}
