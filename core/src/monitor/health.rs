//! Measures the [health](InstanceHealth) of this instance, for its reports and its metrics.

use basalt_cluster::health::InstanceHealth;
use basalt_storage::Store;

use crate::state::State;

/// Returns the current health of this instance.
pub fn measure(state: &State) -> InstanceHealth {
    let store = state.replicas.shard.as_ref().map(|shard| &shard.store);
    InstanceHealth {
        bucket_bytes: store.map_or(0, bucket_bytes),
        machine: state.env.config.host.machine,
    }
}

/// Returns the memory of the rows that a drain would move. Every replica set has the global tables,
/// and the rows of cold tables are only buffered in memory.
fn bucket_bytes(store: &Store) -> u64 {
    let global = store.tables().filter(|table| table.is_global());
    let global_bytes: u64 = global.map(|table| store.table_bytes(table.id)).sum();
    store.bytes().saturating_sub(global_bytes + store.cold_buffer_bytes())
}
