//! The sampling of a table on all of its replica sets.
//!
//! One round trip counts the keys. A second has each replica set sample the same fraction of its
//! rows, so that their union is a sample of the table.

use std::time::Duration;

use basalt_base::{GroupId, TableId};
use basalt_catalog::statistics::TableSample;
use basalt_types::schema::TableDef;

use super::sample::{SampleScope, sample_table};
use crate::replicas::Replicas;
use crate::rpc::client::call_leader;
use crate::rpc::message::{RequestKind, ResponseKind};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::InstanceHandle;
use crate::wait;

/// The time for which `ANALYZE` waits for other instances. A slower one finishes by itself.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which a replica set may scan its rows, which can be on disk.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(30);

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
    let timeout = if total_keys.is_some() { SAMPLE_TIMEOUT } else { PEER_TIMEOUT };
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
