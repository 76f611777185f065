//! The second step of a DML fragment, which locks and buffers the writes that the leader holds. It
//! takes the same steps as for the writes of a coordinator, without sending the rows anywhere.

use basalt_base::{SqlResult, TransactionProgress};
use basalt_exec::ConstraintLocks;
use basalt_exec::constraint_locks::REMOVED_KEYS;
use basalt_plan::RowLock;
use basalt_session::Interrupt;
use basalt_shard::transactions::transaction_lost;
use basalt_types::RowWrite;
use bytes::Bytes;

use super::held_writes::HeldWrites;
use crate::rpc::message::{ResponseKind, ShardRequest, WaitingSession};
use crate::state::{InstanceHandle, State};
use crate::txn::large_commit::entry_batch_len;
use crate::txn::participant;
use crate::wait::yield_if_slice_spent;

/// The number of rows that are locked in one step.
const LOCKS_PER_STEP: usize = 1_000;

/// Buffers the writes that the latest attempt of `transaction` has computed on this leader.
pub async fn run(
    instance: &InstanceHandle,
    transaction: TransactionProgress,
    waiter: WaitingSession,
    interrupt: &Interrupt,
) -> ResponseKind {
    let held = instance.borrow_mut().take_held_writes(transaction);
    let Some(HeldWrites { writes, locks, memory: _reservation, .. }) = held else {
        return ResponseKind::Failed(transaction_lost());
    };
    let applier = Applier { instance, transaction, waiter, interrupt };
    let applied = async {
        applier.lock(locks).await?;
        applier.buffer(writes).await
    };
    applied.await.map_or_else(ResponseKind::Failed, |()| ResponseKind::Done)
}

struct Applier<'a> {
    instance: &'a InstanceHandle,
    transaction: TransactionProgress,
    waiter: WaitingSession,
    interrupt: &'a Interrupt,
}

impl Applier<'_> {
    async fn lock(&self, locks: ConstraintLocks) -> SqlResult<()> {
        let Applier { transaction, waiter, .. } = *self;
        // Otherwise, validating the reads that searched for children detects new ones.
        let checks_removed_keys = transaction.is_read_committed && transaction.has_global_snapshot;
        let mut locks = locks.into_iter().peekable();
        while locks.peek().is_some() {
            let mut rows = Vec::new();
            for (table, bucket, key) in locks.by_ref().take(LOCKS_PER_STEP) {
                if bucket != REMOVED_KEYS || checks_removed_keys {
                    rows.push((table, (bucket, Bytes::from(key))));
                }
            }
            if !rows.is_empty() {
                let mode = RowLock::KeyShare;
                self.step(ShardRequest::Lock { transaction, waiter, mode, rows }).await?;
            }
        }
        Ok(())
    }

    async fn buffer(&self, writes: Vec<RowWrite>) -> SqlResult<()> {
        let Applier { transaction, waiter, .. } = *self;
        let entry_rows = self.instance.borrow().config.limits.entry_rows;
        let (mut part, mut rest) = (0, writes.into_iter());
        while !rest.as_slice().is_empty() {
            let batch_len = entry_batch_len(rest.as_slice(), entry_rows);
            let writes = rest.by_ref().take(batch_len).collect();
            let is_last = rest.as_slice().is_empty();
            self.step(ShardRequest::BufferWrites { transaction, waiter, part, is_last, writes })
                .await?;
            part += 1;
        }
        Ok(())
    }

    async fn step(&self, request: ShardRequest) -> SqlResult<()> {
        yield_if_slice_spent(self.instance).await;
        self.interrupt.check()?;
        match participant::handle_request(self.instance, request, self.interrupt).await {
            ResponseKind::Done => Ok(()),
            ResponseKind::Failed(error) => Err(error),
            _ => Err(transaction_lost()),
        }
    }
}

impl State {
    fn take_held_writes(&mut self, progress: TransactionProgress) -> Option<HeldWrites> {
        let held = &mut self.query.held_writes;
        // A late request of an earlier attempt must not take them.
        held.get(&progress.id).filter(|held| held.progress.attempt == progress.attempt)?;
        held.remove(&progress.id).filter(|_| self.transactions.is_latest_attempt(progress))
    }

    /// Discards the held writes of attempts that have ended.
    pub fn expire_held_writes(&mut self) {
        self.query.held_writes.retain(|_, held| self.transactions.is_latest_attempt(held.progress));
    }
}
