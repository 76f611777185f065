//! Waits for the blocks that a read of a cold table needs.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use basalt_base::{SqlError, SqlResult, SqlState, Timestamp, TransactionId};
use basalt_runtime::DiskErrorKind;
use basalt_storage::cold::ColdWait;
use basalt_storage::lsm::{Access, LsmError, Pins};
use basalt_types::RowWrite;

use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::starting;
use crate::services::fiber::StatementFiber;
use crate::services::wait;

/// The number of disk reads that one request has in flight at most.
pub const CONCURRENT_READS: usize = 64;
/// The disk is stalled if the oldest load makes no progress for this many election timeouts.
const STALLED_TIMEOUTS: u32 = 2;
/// The number of election timeouts after which a leader gives up a large transaction for that
/// reason. The transaction's own files can keep a healthy disk busy for longer than
/// `STALLED_TIMEOUTS`.
const STALLED_TIMEOUTS_WITH_LARGE_WRITE: u32 = 16;

/// Starts the disk reads of `wait`, and returns a future for their blocks. The reads fill the cache
/// even if the future is dropped, so that a statement that restarts does not miss again.
///
/// # Errors
/// `XX001` for a corrupt or missing file, or `58030` for an I/O error.
pub fn load(
    instance: &InstanceHandle,
    wait: ColdWait,
) -> impl Future<Output = SqlResult<Pins>> + use<> {
    basalt_runtime::sometimes!("cold: a read waits for the disk");
    let state = &mut *instance.borrow_mut();
    let (loaded, resolver) = state.env.spawner.completion();
    let (space, retry_at) = (state.cold.space.clone(), state.env.now.mono + wait::RETRY_DELAY);
    let pause = wait.needs_pause.then(|| state.env.sleep_until(retry_at));
    let instance = instance.clone();
    state.env.spawner.spawn(async move {
        if let Some(pause) = pause {
            pause.await;
        }
        let number = begin_load(&mut instance.borrow_mut());
        resolver.resolve(wait.load(&space).await);
        end_load(&mut instance.borrow_mut(), number);
    });
    async { loaded.await.ok_or_else(starting)?.map_err(read_error) }
}

/// Registers a load, and returns its number.
fn begin_load(state: &mut State) -> u64 {
    let number = state.cold.pending_loads.last().map_or(0, |last| last + 1);
    if number == 0 {
        state.cold.read_progress_at = state.env.now.mono;
    }
    state.cold.pending_loads.insert(number);
    number
}

/// Only the end of the oldest load counts as progress, because the operating system's cache can
/// serve later ones while the disk hangs. On a disk that is merely overloaded, the oldest ones keep
/// ending.
fn end_load(state: &mut State, number: u64) {
    if state.cold.pending_loads.first() == Some(&number) {
        state.cold.read_progress_at = state.env.now.mono;
    }
    state.cold.pending_loads.remove(&number);
}

/// Returns whether the oldest load has made no progress for this number of election `timeouts`.
fn is_disk_stalled(state: &State, timeouts: u32) -> bool {
    let timeout = state.env.config.times.group.election_timeout() * timeouts;
    !state.cold.pending_loads.is_empty()
        && state.env.now.mono >= state.cold.read_progress_at + timeout
}

/// Runs a follower's `read`, or abandons it and returns `None` if the disk stops answering. The
/// follower still answers its peers then, so nothing else would move the read to another replica.
pub async fn unless_disk_stalls<T>(
    instance: &InstanceHandle,
    read: impl Future<Output = T>,
) -> Option<T> {
    let has_cold_tables = instance.borrow().replicas.has_cold_tables();
    let mut read = pin!(read);
    let mut stall = pin!(async {
        let interval = instance.borrow().env.config.times.group.election_timeout();
        while !is_disk_stalled(&instance.borrow(), STALLED_TIMEOUTS) {
            wait::pause_for(instance, interval).await;
        }
        basalt_runtime::sometimes!("cold: a follower with stalled reads declines a query");
    });
    poll_fn(|context| match read.as_mut().poll(context) {
        Poll::Pending if has_cold_tables => stall.as_mut().poll(context).map(|()| None),
        polled => polled.map(Some),
    })
    .await
}

/// Transfers leadership if the disk has stopped answering reads. Raft cannot detect this, because
/// the statements that wait for blocks append nothing to the log.
pub fn transfer_if_disk_stalled(state: &mut State) {
    if !is_disk_stalled(state, STALLED_TIMEOUTS) {
        return;
    }
    let has_large_write =
        state.transactions.has_spilled_writes() || state.replicas.has_large_commit();
    if has_large_write && !is_disk_stalled(state, STALLED_TIMEOUTS_WITH_LARGE_WRITE) {
        return;
    }
    let Some(shard) = state.replicas.shard.as_mut().filter(|shard| shard.group.is_leader()) else {
        return;
    };
    if let Some(successor) = shard.group.successor() {
        basalt_runtime::sometimes!("cold: a leader with stalled reads transfers leadership");
        tracing::warn!("reads of cold tables are stalled, transferring leadership");
        state.cold.read_progress_at = state.env.now.mono;
        shard.group.transfer_leader(successor);
    }
}

/// Converts a failed read to the error that its statement reports.
pub fn read_error(error: LsmError) -> SqlError {
    tracing::error!(%error, "could not read a file of a cold table");
    let state = match &error {
        LsmError::Disk(error) if error.kind != DiskErrorKind::NotFound => SqlState::IoError,
        _ => SqlState::DataCorrupted,
    };
    SqlError::new(state, format!("could not read rows from disk: {error}"))
        .with_hint("If the replica set has another replica, the statement may succeed if retried.")
}

impl StatementFiber<'_> {
    /// Calls `read` until it has a result, and waits for the blocks that it asks for in between.
    pub fn read_rows<T>(
        &self,
        mut read: impl FnMut() -> SqlResult<Result<T, ColdWait>>,
    ) -> SqlResult<T> {
        let mut pins = Pins::default();
        loop {
            match read()? {
                Ok(found) => return Ok(found),
                Err(wait) => pins.absorb(self.wait(load(self.config.instance, wait))?),
            }
        }
    }
}

/// Returns the position of the first write whose key already has a row in a cold table, or among
/// the writes of the transaction `id`. Nothing else may write to the tables meanwhile.
pub async fn find_existing(
    instance: &InstanceHandle,
    id: TransactionId,
    writes: &[RowWrite],
) -> SqlResult<Option<usize>> {
    let (mut checked, mut pins) = (0, Pins::default());
    while checked < writes.len() {
        let (batch, mut wait) = (writes.iter().enumerate().skip(checked), ColdWait::default());
        {
            let state = instance.borrow();
            let store = &state.replicas.shard.as_ref().ok_or_else(starting)?.store;
            let own = state.transactions.writes_of(id).and_then(|own| own.built_store());
            for (at, write) in batch.take(CONCURRENT_READS) {
                let RowWrite { table, bucket, ref key, .. } = *write;
                let mut exists =
                    own.is_some_and(|own| own.get(table, bucket, key, Timestamp::MAX).is_some());
                let spilled = own.and_then(|own| own.spilled_writes(table));
                match spilled.map(|spilled| spilled.get(bucket, key, Timestamp::MAX)) {
                    Some(Ok(row)) => exists |= row.is_some(),
                    Some(Err(more)) => wait.absorb(more),
                    None => {}
                }
                let reader = store.cold_reader(table, Timestamp::MAX, Access::Background);
                match reader.and_then(Result::ok).map(|cold| cold.get(bucket, key)) {
                    Some(Ok(seen)) => exists |= seen.row.is_some(),
                    Some(Err(more)) => wait.absorb(more),
                    None => {}
                }
                // A key that is still on disk may precede this one.
                if exists && wait.reads() == 0 {
                    return Ok(Some(at));
                }
            }
        }
        match wait.reads() {
            0 => (checked, pins) = (checked + CONCURRENT_READS, Pins::default()),
            _ => pins.absorb(load(instance, wait).await?),
        }
    }
    Ok(None)
}
