//! Locks writers out of the tables of an online change, so that it can commit.
//!
//! Ordinary locks are taken one table at a time, and queue for as long as it takes. One idle
//! transaction would then stop all writes, and one that writes to two of the tables could deadlock.
//! These locks are requested together, after the open writers have ended, and are given up again
//! if they are not granted soon. A transaction that already uses one of the tables may go on to
//! use all of them.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{SqlResult, TableId, TransactionId};
use basalt_cluster::activity::WaitEvent;
use basalt_cluster::rewrite_progress::RewritePhase;
use basalt_runtime::Mono;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::TableRef;

use super::copier::Copier;
use super::participants::Participants;
use crate::services::wait;
use crate::statements::ddl::yielding_lock::try_lock_together;
use crate::transactions::txn::locks::table_admission::lock_timeout;

/// How long the first attempts keep new writers waiting for the open ones.
const FIRST_QUEUE_TIME: Duration = Duration::from_millis(80);
/// The number of attempts after which that time doubles, so that long transactions which always
/// overlap cannot starve the change.
const ATTEMPTS_PER_DOUBLING: u32 = 5;
/// How long the change also waits for the transactions that have only read a converted table. Such a
/// transaction fails if it continues after the switch, but a long report must not prevent that.
const READER_WAIT: Duration = Duration::from_secs(5);

/// Locks the writers out, and keeps the copies of `copier` nearly current while it waits. The
/// `converted` tables have columns whose values change.
///
/// # Errors
/// `55P03` after `lock_timeout`, or the errors of catching up.
pub async fn lock(copier: &mut Copier<'_>, converted: &BTreeSet<TableId>) -> SqlResult<()> {
    let Participants { call, switch, .. } = copier.participants;
    let (context, locks) = (call.context, &switch.locks[..]);
    copier.converge().await?;
    let timeout = context.settings.borrow().timeouts().lock;
    let mut with_readers = locks.to_vec();
    for (_, mode) in with_readers.iter_mut().filter(|(table, _)| converted.contains(&table.id)) {
        *mode = TableLockMode::AccessExclusive;
    }
    if !converted.is_empty() {
        let patience = timeout.map_or(READER_WAIT, |timeout| timeout.min(READER_WAIT));
        match lock_within(copier, &with_readers, Some(patience), u32::MAX).await {
            Err(error) if error == lock_timeout() => {}
            locked => return locked,
        }
    }
    lock_within(copier, locks, timeout, ATTEMPTS_PER_DOUBLING).await
}

/// Takes `locks` within `timeout`, or fails like [`lock`]. The time for which writers must queue
/// doubles after each `attempts_per_doubling`.
async fn lock_within(
    copier: &mut Copier<'_>,
    locks: &[(TableRef, TableLockMode)],
    timeout: Option<Duration>,
    attempts_per_doubling: u32,
) -> SqlResult<()> {
    let Participants { owners, call, .. } = copier.participants;
    let (instance, pid) = (owners.instance, call.context.values.backend_pid);
    let deadline = timeout.map_or(Mono::NEVER, |timeout| instance.borrow().env.now.mono + timeout);
    let (mut attempts, mut queue_time) = (0_u32, FIRST_QUEUE_TIME);
    loop {
        copier.set_phase(RewritePhase::WaitingForTransactions);
        instance.borrow_mut().begin_wait(pid, WaitEvent::TableLock, None);
        let awaited = await_users(copier, locks, deadline).await;
        instance.borrow_mut().end_wait(pid);
        if awaited? {
            copier.converge().await?;
        }
        copier.set_phase(RewritePhase::Switching);
        let done = owners.transaction.completed_statements();
        let locked = try_lock_together(owners, pid, locks, queue_time).await;
        if copier.participants.survive(locked).await? == Some(true) {
            copier.participants.locked_after = Some(done);
            return Ok(());
        }
        basalt_runtime::sometimes!("schema: an online change lets writers pass, and tries again");
        copier.refresh_transaction().await?;
        if instance.borrow().env.now.mono >= deadline {
            return Err(lock_timeout());
        }
        wait::pause_for(instance, FIRST_QUEUE_TIME).await;
        copier.converge().await?;
        attempts += 1;
        if attempts.is_multiple_of(attempts_per_doubling) {
            queue_time = queue_time.saturating_mul(2);
        }
    }
}

/// Waits for the end of the transactions whose current use of a table conflicts with `locks`,
/// without blocking any. Returns whether there were any.
async fn await_users(
    copier: &mut Copier<'_>,
    locks: &[(TableRef, TableLockMode)],
    deadline: Mono,
) -> SqlResult<bool> {
    let Participants { owners, call, .. } = copier.participants;
    let (pid, mut has_waited) = (call.context.values.backend_pid, false);
    for (table, mode) in locks {
        let mut among: Option<Vec<TransactionId>> = None;
        loop {
            let users = owners.remaining_users(pid, table, *mode, among.clone()).await;
            let Some(users) = copier.participants.survive(users).await? else { continue };
            if users.is_empty() {
                break;
            }
            has_waited = true;
            if among.replace(users).is_some() {
                if owners.instance.borrow().env.now.mono >= deadline {
                    return Err(lock_timeout());
                }
                copier.catch_up().await?;
            }
        }
    }
    Ok(has_waited)
}
