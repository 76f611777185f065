//! The sampling of a table on all of its replica sets, and the statistics that summarize a sample.
//!
//! One round trip counts the keys. A second has each replica set sample the same fraction of its
//! rows, so that their union is a sample of the table.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{GroupId, TableId};
use basalt_catalog::statistics::{Population, PrefixStatistics, TableSample, TableStatistics};
use basalt_exec::time_slice::SLICE_ROWS;
use basalt_types::schema::{ColumnIndex, TableDef};
use xxhash_rust::xxh3::xxh3_64;

use super::sample::{SampleScope, key_prefixes, sample_table};
use super::state::SampleOrigin;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::context::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::client::call_leader;
use crate::services::wait;

/// The time for which `ANALYZE` waits for other instances. A slower one finishes by itself.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether the replica sets of `table` can have very different rows, because many rows can
/// share a value of its distribution key. One large tenant is on one replica set.
pub fn may_be_skewed(replicas: &Replicas, table: &TableDef) -> bool {
    table.has_rows()
        && !table.is_global()
        && table.distribution_columns().len() < table.primary_key.len()
        && replicas.bucket_map.groups_in(table.buckets()).len() > 1
}

/// Sends a [`RequestKind::Sample`] to each replica set of `table`. Returns `None` unless all
/// respond, because the others say nothing about the rows of a missing one.
async fn request_samples(
    instance: &InstanceHandle,
    table: &TableDef,
    total_keys: Option<u64>,
) -> Option<Vec<TableSample>> {
    // A scan can take long, but its keepalives extend the wait.
    let timeout = if total_keys.is_some() { KEEPALIVE_TIMEOUT } else { PEER_TIMEOUT };
    let (groups, deadline) = {
        let state = instance.borrow();
        let owners = state.replicas.bucket_map.groups_in(table.buckets()).iter();
        let groups: Option<Vec<GroupId>> =
            owners.map(|group| (!state.replicas.is_down(*group)).then_some(*group)).collect();
        (groups?, state.env.now.mono + timeout)
    };
    let call = async |group| {
        let request = RequestKind::Sample { table: table.id, total_keys };
        match call_leader(instance, group, request, deadline).await {
            RpcOutcome::Response(ResponseKind::Sample(sample)) => Some(*sample?),
            _ => None,
        }
    };
    wait::join(groups.into_iter().map(call)).await.into_iter().collect()
}

/// Returns the number of keys of `table`, or `None` if a replica set is unavailable.
pub async fn count_keys(instance: &InstanceHandle, table: &TableDef) -> Option<u64> {
    let counts = request_samples(instance, table, None).await?;
    Some(counts.iter().map(|count| count.rows).fold(0, u64::saturating_add))
}

/// Returns a sample of `table`, or `None` if it is altered or a replica set is unavailable.
pub async fn collect(instance: &InstanceHandle, table: &TableDef) -> Option<TableSample> {
    let total_keys = count_keys(instance, table).await?;
    let samples = request_samples(instance, table, Some(total_keys)).await?;
    samples.iter().all(|sample| sample.describes(table)).then_some(())?;
    basalt_runtime::sometimes!("analyze: samples of several replica sets are merged");
    samples.into_iter().reduce(TableSample::merge)
}

/// Serves a [`RequestKind::Sample`]. Returns `None` if this replica cannot sample `table`.
pub async fn serve(
    instance: &InstanceHandle,
    table: TableId,
    total_keys: Option<u64>,
) -> Option<TableSample> {
    let Some(total_keys) = total_keys else {
        let rows = instance.borrow().replicas.shard.as_ref()?.store.table_keys(table);
        return Some(TableSample { rows, ..TableSample::default() });
    };
    sample_table(instance, table, SampleScope::Share { total_keys }).await
}

/// Samples the table `id` and stores its statistics. Returns `None` if there is no sample.
pub async fn analyze_table(instance: &InstanceHandle, id: TableId) -> Option<()> {
    let (table, origin, may_be_skewed) = {
        let state = instance.borrow();
        let store = &state.replicas.shard.as_ref()?.store;
        let table = store.table(id).filter(|table| state.replicas.scale_of(table).is_some())?;
        (
            table.clone(),
            SampleOrigin::new(store, table, state.env.now.mono),
            may_be_skewed(&state.replicas, table),
        )
    };
    let sample = if may_be_skewed {
        Box::pin(collect(instance, &table)).await?
    } else {
        sample_table(instance, id, SampleScope::Whole).await?
    };
    let all_buckets = f64::from(table.buckets().count().max(1));
    let rows = sample.rows as f64 * all_buckets / sample.buckets.max(1) as f64;
    let scale = (rows / sample.scanned_rows.max(1) as f64).max(1.0);
    let (rows, sampled_rows, mut columns) = (rows.round(), sample.size(), Vec::new());
    for (at, sample) in sample.columns.into_iter().enumerate().filter(|_| sampled_rows > 0) {
        if sampled_rows > SLICE_ROWS / table.columns.len() {
            wait::next_turn(instance).await;
        }
        // All rows with one value of the distribution key are in one bucket.
        let is_key = matches!(table.distribution_columns(), [only] if usize::from(*only) == at);
        let population = Population { rows, coverage: if is_key { 1.0 / scale } else { 1.0 } };
        let (id, ty) = (table.column_id(at as ColumnIndex), table.columns[at].ty);
        columns.push(Arc::new(sample.summarize(id, ty, population)));
    }
    let sampled_at = Some(instance.borrow().env.now.wall.since_2000());
    let mut statistics = TableStatistics { rows, columns, prefixes: Vec::new(), sampled_at };
    let keys: BTreeSet<_> = key_prefixes(&table).collect();
    for (key, hashes) in keys.into_iter().zip(sample.prefixes).filter(|_| sampled_rows > 0) {
        if hashes.len() > SLICE_ROWS {
            wait::next_turn(instance).await;
        }
        let has_key = table.distribution_columns().iter().all(|column| key.contains(column));
        let population = Population { rows, coverage: if has_key { 1.0 / scale } else { 1.0 } };
        let ids = key.iter().map(|at| table.column_id(*at)).collect();
        statistics.prefixes.push(PrefixStatistics::new(ids, hashes, population));
    }
    basalt_runtime::sometimes!("analyze: a table is sampled");
    if basalt_runtime::buggify!("analyze: random statistics") {
        randomize(&mut statistics, origin.writes ^ origin.bytes);
    }
    instance.borrow_mut().analyze.insert(id, origin, Arc::new(statistics));
    Some(())
}

/// Replaces the estimates with arbitrary ones that `seed` determines. No result may depend on them.
fn randomize(statistics: &mut TableStatistics, mut seed: u64) {
    let mut next = || {
        seed = xxh3_64(&seed.to_le_bytes());
        1.0 / (1_u64 << (seed % 12)) as f64
    };
    statistics.rows = (1e7 * next()).round();
    for column in statistics.columns.iter_mut().map(Arc::make_mut) {
        (column.null_fraction, column.distinct) = (next(), -next() * next());
        column.common.iter_mut().for_each(|(_, fraction)| *fraction = next());
    }
}
