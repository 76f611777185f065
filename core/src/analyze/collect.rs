//! The sampling of a table on all of its replica sets.
//!
//! One round trip counts the keys. A second has each replica set sample the same fraction of its
//! rows, so that their union is a sample of the table.

use std::time::Duration;

use basalt_base::{GroupId, TableId};
use basalt_catalog::statistics::TableSample;
use basalt_types::schema::TableDef;

use super::refresh::PEER_TIMEOUT;
use super::sample::{SampleScope, sample_table};
use crate::rpc::client::call_leader;
use crate::rpc::message::{RequestKind, ResponseKind};
use crate::rpc::pending_requests::RpcOutcome;
use crate::state::{InstanceHandle, State};
use crate::wait;

/// The time for which a replica set may scan its rows, which can be on disk.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(30);

impl State {
    /// Returns whether the replica sets of `table` can have very different rows, because many rows
    /// can share a value of its distribution key. One large tenant is on one replica set.
    pub fn may_be_skewed(&self, table: &TableDef) -> bool {
        table.has_rows()
            && !table.is_global()
            && table.distribution_columns().len() < table.primary_key.len()
            && self.bucket_map.groups_in(table.buckets()).len() > 1
    }
}

/// Sends a [`RequestKind::Sample`] to each of `groups`, and returns the samples that arrive.
async fn request_samples(
    instance: &InstanceHandle,
    groups: Vec<GroupId>,
    table: TableId,
    total_keys: Option<u64>,
) -> Vec<(GroupId, TableSample)> {
    let timeout = if total_keys.is_some() { SAMPLE_TIMEOUT } else { PEER_TIMEOUT };
    let deadline = instance.borrow().now.mono + timeout;
    let request = async |group| match call_leader(
        instance,
        group,
        RequestKind::Sample { table, total_keys },
        deadline,
    )
    .await
    {
        RpcOutcome::Response(ResponseKind::Sample(sample)) => Some((group, *sample?)),
        _ => None,
    };
    wait::join(groups.into_iter().map(request)).await.into_iter().flatten().collect()
}

/// Returns the replica sets of `table` that respond, and the number of keys that they have together.
pub async fn count_keys(instance: &InstanceHandle, table: &TableDef) -> (Vec<GroupId>, u64) {
    let groups = {
        let state = instance.borrow();
        let owners = state.bucket_map.groups_in(table.buckets()).iter().copied();
        owners.filter(|group| !state.is_down(*group)).collect()
    };
    let counts = request_samples(instance, groups, table.id, None).await;
    let total = counts.iter().map(|(_, count)| count.rows).fold(0, u64::saturating_add);
    (counts.into_iter().map(|(group, _)| group).collect(), total)
}

/// Returns the union of the samples of `table` from the replica sets that respond, if any do.
pub async fn collect(instance: &InstanceHandle, table: &TableDef) -> Option<TableSample> {
    let (groups, total_keys) = count_keys(instance, table).await;
    let samples = request_samples(instance, groups, table.id, Some(total_keys)).await;
    let samples = samples.into_iter().map(|(_, sample)| sample);
    basalt_runtime::sometimes!("analyze: samples of several replica sets are merged");
    samples.filter(|sample| sample.describes(table)).reduce(TableSample::merge)
}

/// Serves a [`RequestKind::Sample`]. Returns `None` if this replica cannot sample `table`.
pub async fn serve(
    instance: &InstanceHandle,
    table: TableId,
    total_keys: Option<u64>,
) -> Option<TableSample> {
    let Some(total_keys) = total_keys else {
        let rows = instance.borrow().shard.as_ref()?.store.table_keys(table);
        return Some(TableSample { rows, ..TableSample::default() });
    };
    sample_table(instance, table, SampleScope::Share { total_keys }).await
}
