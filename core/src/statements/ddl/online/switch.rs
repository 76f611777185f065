//! Locks writers out of the tables of an online change, so that it can commit.
//!
//! Ordinary locks are taken one table at a time, and queue for as long as it takes. One idle
//! transaction would then stop all writes, and one that writes to two of the tables could deadlock.
//! These locks are requested together, after the open writers have ended, and are given up again
//! if they are not granted soon. A transaction that already uses one of the tables may go on to
//! use all of them.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{GroupId, SqlResult, TableId, TransactionId};
use basalt_cluster::activity::WaitEvent;
use basalt_cluster::rewrite_progress::RewritePhase;
use basalt_runtime::Mono;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::TableRef;

use super::copier::Copier;
use super::participants::Participants;
use crate::services::wait;
use crate::statements::ddl::message::DraftRequest;
use crate::transactions::txn::locks::table_admission::lock_timeout;
use crate::transactions::txn::locks::table_owners::Owners;

/// How long the first attempts keep new writers waiting for the open ones.
const FIRST_QUEUE_TIME: Duration = Duration::from_millis(80);
/// The number of attempts after which that time doubles, so that long transactions which always
/// overlap cannot starve the change.
const ATTEMPTS_PER_DOUBLING: u32 = 5;
/// The number of attempts that also wait for the transactions that have only read a converted table.
/// Such a transaction fails if it continues after the switch, but a long report must not delay that.
const ATTEMPTS_WITH_READERS: u32 = 2;

/// Locks the writers out, and keeps the copies of `copier` nearly current while it waits. The
/// `converted` tables have columns whose values change.
///
/// # Errors
/// `55P03` after `lock_timeout`, or the errors of catching up.
pub async fn lock(copier: &mut Copier<'_>, converted: &BTreeSet<TableId>) -> SqlResult<()> {
    let Participants { owners, call, switch, .. } = copier.participants;
    let (context, locks) = (call.context, &switch.locks[..]);
    let (instance, pid) = (owners.instance, context.values.backend_pid);
    copier.converge().await?;
    let timeout = context.settings.borrow().timeouts().lock;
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
        let mut wanted = locks.to_vec();
        for (table, mode) in &mut wanted {
            if attempts < ATTEMPTS_WITH_READERS && converted.contains(&table.id) {
                *mode = TableLockMode::AccessExclusive;
            }
        }
        let locked = try_lock(owners, pid, &wanted, queue_time).await;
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
        if attempts.is_multiple_of(ATTEMPTS_PER_DOUBLING) {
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

/// Requests `locks` in rounds, and returns whether they were all granted within `queue_time`. If
/// not, the next attempt of the transaction releases them.
///
/// The transaction's weaker locks already keep out other schema changes, and keep the buckets on
/// their replica sets.
async fn try_lock(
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
