//! The task that [spills](basalt_storage::cold::Spill) the writes of a large transaction to disk on
//! its leader, and compacts and indexes the resulting files.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, TableId, TransactionId};
use basalt_runtime::DiskErrorKind;
use basalt_runtime::memory::{MemoryDemand, MemoryRequest, MemoryUse};
use basalt_session::{Interrupt, SessionContext};
use basalt_shard::transactions::{SpillLimits, SpillTask};
use basalt_storage::cold::{Spill, SpillWork};
use basalt_storage::lsm::{Compaction, LsmError, Merge};

use super::compaction::{BYTES_PER_KEY, next_slice};
use super::read::read_error;
use crate::context::state::{InstanceHandle, State};
use crate::services::memory::with_size_hint;
use crate::services::wait;

/// The interval at which a write checks whether its transaction's spill has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The interval at which a wait for a temporary file checks whether its transaction has ended.
const END_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The factor by which a time slice exceeds that of a flush, because a statement waits for the
/// result.
const SLICE_FACTOR: usize = 4;

/// Waits until the transaction `id` has no spill due, so that it may buffer more writes.
///
/// # Errors
/// `53100` or `58030` if the writes cannot be written to disk, `53200` if their result would not
/// fit in memory, or the error of `interrupt`.
pub async fn wait_until_spilled(
    instance: &InstanceHandle,
    id: TransactionId,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    if has_many_ranks(&instance.borrow(), id) {
        wait::boxed(|| spool_ranks(instance, id, interrupt)).await?;
    }
    if !is_spill_due(&instance.borrow(), id) {
        return Ok(());
    }
    finish_due_spills(instance, id, interrupt).await?;
    if check_growth(&instance.borrow(), id).is_ok() {
        return Ok(());
    }
    // The writes that are still in memory may be deletes that make room. They count, and are
    // applied in time, only if they are spilled too.
    instance.borrow_mut().transactions.spill_all_writes(id);
    finish_due_spills(instance, id, interrupt).await?;
    check_growth(&instance.borrow(), id)
}

async fn spool_ranks(
    instance: &InstanceHandle,
    id: TransactionId,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    basalt_runtime::sometimes!("transaction: the ranks of its writes are spooled");
    let space = {
        let state = instance.borrow();
        state.env.spool_space(&state.memory.budgets.instance)
    };
    let spool = || instance.borrow_mut().transactions.poll_spool_ranks(id, &space);
    wait_for_ranks(instance, interrupt, spool).await
}

/// Waits until `poll`, which accesses the temporary file with the ranks of an open transaction, is
/// ready. It must fail once that transaction has ended.
///
/// # Errors
/// The error of `poll` or of `interrupt`.
pub async fn wait_for_ranks(
    instance: &InstanceHandle,
    interrupt: &Interrupt,
    mut poll: impl FnMut() -> Poll<SqlResult<()>>,
) -> SqlResult<()> {
    let mut result = poll();
    loop {
        if let Poll::Ready(result) = result {
            return result;
        }
        interrupt.check()?;
        // The file goes away with its transaction, which wakes no task.
        let timer = {
            let env = &mut instance.borrow_mut().env;
            env.deadline(env.now.mono + END_CHECK_INTERVAL)
        };
        let polled = wait::with_timeout(poll_fn(|_| poll().map(Some)), timer).await;
        result = polled.map_or(Poll::Pending, Poll::Ready);
    }
}

async fn finish_due_spills(
    instance: &InstanceHandle,
    id: TransactionId,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    while is_spill_due(&instance.borrow(), id) {
        interrupt.check()?;
        let Some(task) = start(instance, id) else { break };
        wait::pause_for(instance, POLL_INTERVAL).await;
        task.error.take().map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// Fails with SQLSTATE `53200` if the rows that the transaction `id` has spilled would not fit in
/// memory even if everything but the current rows were freed. Its commit makes the exact check.
fn check_growth(state: &State, id: TransactionId) -> SqlResult<()> {
    let Some(store) = state.replicas.shard.as_ref().map(|shard| &shard.store) else {
        return Ok(());
    };
    let bytes = u64::try_from(state.transactions.spilled_growth(id)).unwrap_or(0);
    // The tables may be larger than they will be.
    if bytes == 0 || store.has_intents() || store.retains_replaced_rows() {
        return Ok(());
    }
    let in_memory = store.tables().filter(|table| !store.is_cold(table.id));
    let stored: u64 = in_memory.map(|table| store.table_bytes(table.id)).sum();
    let held = stored.saturating_sub(state.transactions.replaceable_bytes(store, id));
    let kept = MemoryUse { limit: state.env.config.limits.memory, held, ..MemoryUse::default() };
    let admitted = kept.admit(MemoryRequest { bytes, demand: MemoryDemand::Growth });
    admitted.map_err(|error| with_size_hint(error, held + bytes))
}

/// Starts the tasks of transactions whose spilled writes need work that no write waits for, such as
/// a new index.
pub fn resume_idle(instance: &InstanceHandle) {
    let idle = instance.borrow().transactions.with_idle_spills();
    idle.into_iter().for_each(|id| drop(start(instance, id)));
}

/// Returns the task of the transaction `id`, which is started unless it is running.
fn start(instance: &InstanceHandle, id: TransactionId) -> Option<Rc<SpillTask>> {
    let state = &mut *instance.borrow_mut();
    let (task, is_new) = state.transactions.spill_task(id)?;
    if is_new {
        state.env.spawner.spawn(Spiller { instance: instance.clone(), task: task.clone() }.run());
    }
    Some(task)
}

struct Spiller {
    instance: InstanceHandle,
    task: Rc<SpillTask>,
}

impl Spiller {
    async fn run(self) {
        let result = self.work().await;
        let state = &mut *self.instance.borrow_mut();
        state.transactions.end_spill_task(&self.task);
        self.task.error.replace(result.err().map(|error| state.spill_error(error)));
    }

    async fn work(&self) -> Result<(), LsmError> {
        loop {
            let next = {
                let state = &mut *self.instance.borrow_mut();
                let limits = spill_limits(state);
                state.transactions.next_spill_work(&self.task, &state.cold.space, limits)
            };
            match next {
                Some((table, SpillWork::Write(spill))) => self.write(table, *spill).await?,
                Some((table, SpillWork::Compact(plan, at))) => {
                    self.compact(table, &plan, at).await?
                }
                None => return Ok(()),
            }
        }
    }

    /// Waits for the next time slice, and returns its number of keys, or `None` if the transaction
    /// has ended.
    async fn next_slice(&self) -> Option<usize> {
        next_slice(&self.instance).await;
        let state = &mut *self.instance.borrow_mut();
        state.transactions.spilling_buffer(&self.task)?;
        Some(SLICE_FACTOR * state.cold.slice_keys(&state.env, &state.replicas, 0))
    }

    async fn write(&self, table: TableId, mut spill: Spill) -> Result<(), LsmError> {
        let (space, limits) = {
            let state = self.instance.borrow();
            (state.cold.space.clone(), spill_limits(&state))
        };
        let mut is_last = false;
        while !is_last {
            let budget = self.next_slice().await.filter(|_| !self.task.is_outdated());
            let scanned = budget.and_then(|budget| {
                let state = &mut *self.instance.borrow_mut();
                let (transactions, shard) = state.transactions_and_shard().ok()?;
                let buffer = transactions.spilling_buffer(&self.task)?;
                Some(spill.scan(buffer, &shard.store, budget, limits.cold_writes))
            });
            match scanned {
                None => return Ok(()),
                Some(Ok(has_ended)) => is_last = has_ended,
                Some(Err(wait)) => spill.hold(wait.load(&space).await?),
            }
            spill.write_rows(is_last).await?;
        }
        while let Some(budget) = self.next_slice().await {
            if spill.write_indexes(budget).await? {
                if let Ok((transactions, shard)) =
                    self.instance.borrow_mut().transactions_and_shard()
                {
                    transactions.install_spill(shard, &self.task, table, spill, limits);
                }
                break;
            }
        }
        Ok(())
    }

    async fn compact(&self, table: TableId, plan: &Compaction, at: usize) -> Result<(), LsmError> {
        let mut merge = Merge::new(&self.instance.borrow().cold.space, plan);
        loop {
            let Some(budget) = self.next_slice().await else { return Ok(()) };
            if merge.advance(budget * BYTES_PER_KEY).await? {
                break;
            }
        }
        let outputs = merge.finish().await?;
        if let Some(buffer) = self.instance.borrow_mut().transactions.spilling_buffer(&self.task) {
            basalt_runtime::sometimes!("cold: spilled writes are compacted");
            buffer.install_spill_compaction(table, plan, at, outputs);
        }
        Ok(())
    }
}

fn spill_limits(state: &State) -> SpillLimits {
    let limits = &state.env.config.limits;
    SpillLimits {
        cold_writes: limits.cold.spill_at,
        // The writes and the locks together stay below the limit of a transaction.
        writes: limits.spill_from as u64 / 3 * 2,
        locks: limits.statement_memory as u64 / 3,
        free: state.memory.usage(&state.env, &state.replicas).available(MemoryDemand::Growth),
    }
}

#[inline(always)]
fn is_spill_due(state: &State, id: TransactionId) -> bool {
    state.transactions.may_spill() && state.transactions.is_spill_due(id, spill_limits(state))
}

#[inline(always)]
fn has_many_ranks(state: &State, id: TransactionId) -> bool {
    state.transactions.may_spill() && state.transactions.has_many_ranks(id)
}

impl State {
    /// Returns the transaction of `context` if it must spill before it buffers more writes.
    #[inline]
    pub fn transaction_to_spill(&self, context: &SessionContext) -> Option<TransactionId> {
        let id = context.transaction.as_ref().filter(|_| self.transactions.may_spill())?.id();
        (is_spill_due(self, id) || has_many_ranks(self, id)).then_some(id)
    }

    /// Converts the failure of a spill to the error that the waiting statement reports.
    fn spill_error(&mut self, error: LsmError) -> SqlError {
        self.disk_space.note_write_error(&error);
        match &error {
            LsmError::Disk(disk) if disk.kind == DiskErrorKind::NoSpace => {
                self.disk_space.full_error()
            }
            LsmError::Disk(_) => {
                SqlError::new(SqlState::IoError, format!("could not spill rows to disk: {error}"))
            }
            _ => read_error(error),
        }
    }
}
