//! Table locks for statements such as `DROP INDEX CONCURRENTLY`, which must not keep writers
//! waiting.
//!
//! An ordinary lock makes new writers queue while it waits for the open ones, so one idle
//! transaction stops all writes. This lock first waits for the open writers without a place in the
//! queue. It then queues only briefly, and starts over if another long transaction has begun.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{GroupId, SqlResult, SqlState, TableId, TransactionId};
use basalt_cluster::activity::WaitEvent;
use basalt_plan::Plan;
use basalt_runtime::Mono;
use basalt_session::{Call, LockWait};
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::{TableDef, TableRef};

use super::message::DraftRequest;
use crate::context::replicas::ring_replica::RingReplica;
use crate::services::wait;
use crate::transactions::txn::commit::rollback_to_savepoint;
use crate::transactions::txn::locks::table_admission::lock_timeout;
use crate::transactions::txn::locks::table_owners::Owners;

/// How long the first attempt keeps new writers waiting. The time doubles with each attempt, so
/// that transactions which always overlap cannot starve the lock.
const FIRST_QUEUE_TIME: Duration = Duration::from_millis(50);

impl Owners<'_> {
    /// Locks `table` in `mode` for the session `pid`, and lets writers pass while it waits.
    ///
    /// # Errors
    /// `55P03` after `timeout`, or as [`Owners::lock`].
    pub(super) async fn lock_yielding(
        &self,
        pid: i32,
        table: &TableDef,
        mode: TableLockMode,
        timeout: Option<Duration>,
    ) -> SqlResult<()> {
        let deadline = timeout.map(|timeout| self.instance.borrow().env.now.mono + timeout);
        let mut queue_time = FIRST_QUEUE_TIME;
        loop {
            self.await_users(pid, table, mode, deadline).await?;
            let (done, now) =
                (self.transaction.completed_statements(), self.instance.borrow().env.now);
            let wait = deadline.map_or(queue_time, |end| queue_time.min(end.since(now.mono)));
            match self.lock(pid, table, mode, LockWait::AtMost(Some(wait))).await {
                Err(error) if error.state == SqlState::LockNotAvailable && wait == queue_time => {}
                locked => return locked.map(drop),
            }
            self.transaction.roll_back_to(done);
            rollback_to_savepoint(self.instance, self.transaction);
            queue_time = queue_time.saturating_mul(2);
        }
    }

    /// Waits for the end of the transactions whose current use of `table` conflicts with `mode`.
    async fn await_users(
        &self,
        pid: i32,
        table: &TableDef,
        mode: TableLockMode,
        deadline: Option<Mono>,
    ) -> SqlResult<()> {
        let wait = async {
            let mut among = None;
            loop {
                let users = self.remaining_users(pid, table, mode, among).await?;
                if users.is_empty() {
                    return Ok(());
                }
                if deadline.is_some_and(|end| self.instance.borrow().env.now.mono >= end) {
                    return Err(lock_timeout());
                }
                among = Some(users);
            }
        };
        self.instance.borrow_mut().begin_wait(pid, WaitEvent::TableLock, None);
        let awaited = wait.await;
        self.instance.borrow_mut().end_wait(pid);
        awaited
    }

    /// Waits briefly for the transactions, all or those `among`, whose use of `table` conflicts
    /// with `mode`. Returns those that are still open.
    pub(super) async fn remaining_users(
        &self,
        pid: i32,
        table: &TableDef,
        mode: TableLockMode,
        among: Option<Vec<TransactionId>>,
    ) -> SqlResult<Vec<TransactionId>> {
        self.transaction.next_attempt();
        let request = |group| {
            let (transaction, among) = (self.transaction.progress(group), among.clone());
            DraftRequest::AwaitUsers { transaction, pid, table: table.id, mode, among }
        };
        let statuses = self.round(&self.groups(&self.placement([table])), request).await?;
        let users: BTreeSet<_> = statuses.into_values().flat_map(|status| status.users).collect();
        Ok(Vec::from_iter(users))
    }
}

/// Waits for the other schema changes of the tables of `locks`, which the change of `call` is about
/// to take one by one. It would otherwise keep the writers of the first table out for as long as
/// another table is copied.
///
/// # Errors
/// `55P03` after `lock_timeout`, or `40P01` for a deadlock.
pub async fn await_other_changes(
    owners: Owners<'_>,
    call: &Call<'_>,
    locks: &[(TableRef, TableLockMode)],
) -> SqlResult<()> {
    let Some(first) = locks.iter().position(|(_, mode)| mode.blocks_writes()) else {
        return Ok(());
    };
    let instance = owners.instance;
    let is_alone = |ring: &RingReplica| ring.state.drafts.open.len() <= 1;
    if instance.borrow().replicas.ring.as_ref().is_none_or(is_alone) {
        return Ok(());
    }
    let (pid, timeout) =
        (call.context.values.backend_pid, call.context.settings.borrow().timeouts().lock);
    let deadline = timeout.map(|timeout| instance.borrow().env.now.mono + timeout);
    for (table, _) in &locks[first + 1..] {
        owners.await_users(pid, table, TableLockMode::ShareUpdateExclusive, deadline).await?;
    }
    Ok(())
}

/// Locks `table` in `mode` for the schema change of `call`. A `CONCURRENTLY` statement lets writers
/// pass while it waits.
pub async fn lock(
    owners: Owners<'_>,
    call: &Call<'_>,
    table: &TableDef,
    mode: TableLockMode,
) -> SqlResult<()> {
    match &call.prepared.plan {
        Plan::Ddl(_, options) if options.is_concurrent && mode.blocks_writes() => {
            let timeout = call.context.settings.borrow().timeouts().lock;
            owners.lock_yielding(call.context.values.backend_pid, table, mode, timeout).await
        }
        _ => owners.lock_for_change(call.context, table, mode).await,
    }
}

/// Takes `locks` together if they include a partitioned table and some of its partitions. One at a
/// time, they would deadlock with every transaction that has changed one partition and goes on to
/// use the parent or another partition.
///
/// # Errors
/// `55P03` after `lock_timeout`, or `40P01` for a deadlock.
pub async fn lock_with_partitions(
    owners: Owners<'_>,
    call: &Call<'_>,
    locks: &[(TableRef, TableLockMode)],
) -> SqlResult<()> {
    let blocking = || locks.iter().filter(|(_, mode)| mode.blocks_writes()).map(|(table, _)| table);
    let ancestors = BTreeSet::from_iter(blocking().flat_map(|table| &table.partitioning.ancestors));
    let Some(parent) = blocking().find(|table| ancestors.contains(&table.id)) else {
        return Ok(());
    };
    let Owners { instance, transaction, .. } = owners;
    let (pid, timeout) =
        (call.context.values.backend_pid, call.context.settings.borrow().timeouts().lock);
    let deadline = timeout.map(|timeout| instance.borrow().env.now.mono + timeout);
    owners.lock_for_change(call.context, parent, TableLockMode::ShareUpdateExclusive).await?;
    let mut queue_time = FIRST_QUEUE_TIME;
    loop {
        let done = transaction.completed_statements();
        if try_lock_together(owners, pid, locks, queue_time).await? {
            return Ok(());
        }
        basalt_runtime::sometimes!("schema: a change waits for the users of partitions");
        transaction.roll_back_to(done);
        rollback_to_savepoint(instance, transaction);
        if deadline.is_some_and(|end| instance.borrow().env.now.mono >= end) {
            return Err(lock_timeout());
        }
        // Unlike the requests for several locks, this wait is visible to deadlock detection.
        for (table, mode) in locks {
            owners.await_users(pid, table, *mode, deadline).await?;
        }
        queue_time = queue_time.saturating_mul(2);
    }
}

/// Requests `locks` in rounds, and returns whether they were all granted within `queue_time`. If
/// not, the next attempt of the transaction releases them. A transaction that already uses one of
/// the tables may go on to use all of them.
///
/// The transaction's weaker locks already keep out other schema changes, and keep the buckets on
/// their replica sets.
pub async fn try_lock_together(
    owners: Owners<'_>,
    pid: i32,
    locks: &[(TableRef, TableLockMode)],
    queue_time: Duration,
) -> SqlResult<bool> {
    let transaction = owners.transaction;
    let mut targets: Vec<(GroupId, TableId, TableLockMode)> = Vec::new();
    for (table, mode) in locks {
        let groups = owners.groups(&owners.placement([&**table]));
        targets.extend(groups.into_iter().map(|group| (group, table.id, *mode)));
    }
    let deadline = owners.instance.borrow().env.now.mono + queue_time;
    let mut exempt: Vec<TransactionId> = Vec::new();
    transaction.next_attempt();
    loop {
        let request = |&(group, table, mode): &(GroupId, TableId, TableLockMode)| {
            let (transaction, exempt) = (transaction.progress(group), exempt.clone());
            owners.call(group, DraftRequest::Lock { transaction, pid, table, mode, exempt })
        };
        let (mut users, mut is_ready) = (BTreeSet::new(), true);
        for status in wait::join(targets.iter().map(request)).await {
            let status = status?;
            is_ready &= status.is_ready;
            users.extend(status.users);
        }
        // An exempt transaction may have started to use a table after that table's response.
        if is_ready && exempt.is_empty() {
            // The locks of a completed statement outlast later attempts.
            transaction.next_attempt();
            transaction.next_statement();
            return Ok(true);
        }
        if !is_ready && owners.instance.borrow().env.now.mono >= deadline {
            return Ok(false);
        }
        exempt = Vec::from_iter(users);
    }
}
