//! A leader's checks before it stores a patch of an online change.
//!
//! A change can produce rows faster than the replica set can replicate or flush them. If it ran into
//! the ordinary backpressure, it would take all writers with it. A patch therefore waits much
//! earlier than they do.

use std::time::Duration;

use basalt_base::{SqlResult, TransactionId};
use basalt_session::Interrupt;
use basalt_shard::transactions::transaction_lost;
use basalt_storage::Store;
use basalt_types::write_block::WriteBlock;

use crate::context::state::{InstanceHandle, State};
use crate::persistence::cold::admission::FULL;
use crate::persistence::cold::read::find_existing;
use crate::services::memory::wait_for_memory;
use crate::services::wait;

/// The size in bytes of the uncommitted log above which a patch waits. The commit of a writer waits
/// for at most this much of a copy to be synced and replicated.
const UNCOMMITTED_BYTES_MAX: u64 = 2 << 20;
/// The backlog of the cold tables above which a patch to one of them waits.
const COLD_BACKLOG_MAX: u64 = FULL / 8;
/// The longest that a patch waits, so that busy writers cannot stop the change.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// The size in bytes below which a patch never waits, because writers may be waiting for it.
const PACED_BYTES_MIN: usize = 16 << 10;

/// Waits until the transaction `id` may store `block`. Returns the positions of its rows whose keys
/// are taken, in ascending order.
///
/// # Errors
/// The errors of reading a cold table.
pub async fn admit(
    instance: &InstanceHandle,
    id: TransactionId,
    block: &WriteBlock,
    interrupt: &Interrupt,
) -> SqlResult<Vec<u32>> {
    let Some(table) = block.write_at(0).map(|write| write.table) else { return Ok(Vec::new()) };
    let is_cold = instance.borrow().replicas.shard.as_ref().is_some_and(|s| s.store.is_cold(table));
    if block.size() >= PACED_BYTES_MIN {
        let deadline = instance.borrow().env.now.mono + WAIT_MAX;
        let is_busy = move |state: &State| {
            let State { env, replicas, cold, .. } = state;
            replicas.shard.as_ref().is_some_and(|s| s.uncommitted_bytes() > UNCOMMITTED_BYTES_MAX)
                || is_cold && cold.backlog(env, replicas) > COLD_BACKLOG_MAX
        };
        wait::while_blocked(instance, deadline, is_busy).await;
    }
    if !is_cold {
        // The attempt reports a shortage that remains.
        wait_for_memory(instance, Store::memory_to_fill(block), interrupt).await.ok();
    }
    if block.has_deletes() {
        return Ok(Vec::new());
    }
    let writes = block.writes();
    let mut is_duplicate = vec![false; writes.len()];
    for at in 1..writes.len() {
        let (previous, write) = (&writes[at - 1], &writes[at]);
        is_duplicate[at] = (previous.bucket, previous.key) == (write.bucket, write.key);
    }
    let cold_writes = if is_cold { block.to_row_writes() } else { Vec::new() };
    let mut start = 0;
    while start < writes.len() {
        let found = if is_cold {
            find_existing(instance, id, &cold_writes[start..]).await?
        } else {
            let state = instance.borrow();
            let shard = state.replicas.shard.as_ref().ok_or_else(transaction_lost)?;
            shard.store.find_duplicate(&writes[start..])
        };
        let Some(offset) = found else { break };
        is_duplicate[start + offset] = true;
        start += offset + 1;
    }
    Ok((0..)
        .zip(is_duplicate)
        .filter_map(|(at, is_duplicate)| is_duplicate.then_some(at))
        .collect())
}
