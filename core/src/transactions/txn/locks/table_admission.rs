//! The wait of ordinary statements for table locks, and for schema changes that are committing.

use std::time::Duration;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState, TableId, TransactionId};
use basalt_cluster::activity::WaitEvent;
use basalt_plan::TableAccess;
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::table_locks::TableRequest;
use basalt_types::lock_tag::TableLockMode;

use super::reached_tables::ReachedTables;
use super::write_admission::WriteAdmission;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::no_leader;
use crate::foundations::message::WaitingSession;
use crate::services::wait;

/// A table and the lock mode that a statement's use of it corresponds to.
pub type TableUse = (TableId, TableLockMode);

/// Returns the tables that a statement with `access` is known to use, each with its implicit lock
/// mode.
pub fn uses_of<'a>(
    access: &'a TableAccess,
    reached: &'a ReachedTables,
) -> impl Iterator<Item = TableUse> + Clone {
    let read = if access.locks_any_rows() { TableLockMode::RowShare } else { TableLockMode::Read };
    let writes =
        reached.all_writes(access).chain(access.effects.advanced_sequences.iter().copied());
    let writes = writes.map(|table| (table, TableLockMode::RowExclusive));
    writes.chain(reached.all_reads(access).map(move |table| (table, read)))
}

impl WriteAdmission<'_> {
    /// Returns whether a statement with `access` must wait for one of its tables before it starts.
    #[inline(always)]
    pub fn waits_for_table(
        &self,
        transaction: Option<TransactionId>,
        access: &TableAccess,
        reached: &ReachedTables,
    ) -> bool {
        (self.has_table_locks() || transaction.is_some_and(|id| self.holds_back(id)))
            && self.blocked_table(transaction, uses_of(access, reached)).is_some()
    }

    #[inline]
    fn has_table_locks(&self) -> bool {
        !self.transactions.table_locks.is_empty()
            || self.replicas.shard.as_ref().is_some_and(|shard| !shard.drafts().is_empty())
    }

    /// Returns the first of `uses` for which `transaction` must wait, and the transactions that it
    /// waits for. `None` stands for a statement outside a transaction. There are no blockers if it
    /// waits for a bucket handover.
    #[inline(always)]
    pub fn blocked_table(
        &self,
        transaction: Option<TransactionId>,
        mut uses: impl Iterator<Item = TableUse>,
    ) -> Option<(TableUse, Vec<TransactionId>)> {
        if transaction.is_some_and(|id| self.holds_back(id)) {
            return uses.next().map(|used| (used, Vec::new()));
        }
        let (shard, locks) = (self.replicas.shard.as_ref()?, &self.transactions.table_locks);
        if !self.has_table_locks() {
            return None;
        }
        uses.find_map(|(table, mode)| {
            // The locks of a table also cover its index tables.
            let table = shard.store.table(table).and_then(|t| t.indexed_table()).unwrap_or(table);
            let fence = shard.fenced_by(table).filter(|owner| Some(*owner) != transaction);
            let blockers: Vec<_> =
                locks.holders_against(transaction, table, mode).chain(fence).collect();
            (!blockers.is_empty()).then_some(((table, mode), blockers))
        })
    }
}

impl State {
    /// Starts or renews the wait of `request` for `blockers`.
    ///
    /// # Errors
    /// `40P01` for a deadlock, with the table and the processes that are known to this leader.
    pub fn wait_for_table(
        &mut self,
        request: TableRequest,
        blockers: &[TransactionId],
    ) -> SqlResult<()> {
        let locks = &mut self.transactions.table_locks;
        let Err(mut error) = locks.wait(request, blockers.to_vec(), self.env.now) else {
            return Ok(());
        };
        let blocker = locks.status().into_iter().find(|lock| blockers.contains(&lock.transaction));
        let store = self.replicas.shard.as_ref().map(|shard| &shard.store);
        if let Some(table) = store.and_then(|store| store.table(request.table)) {
            let blocked =
                blocker.map_or(String::new(), |lock| format!("; blocked by process {}", lock.pid));
            let (pid, mode, name) = (request.pid, request.mode.name(), &table.name);
            error.add_detail(&format!(
                "Process {pid} waits for {mode} on relation \"{name}\"{blocked}."
            ));
        }
        Err(error)
    }
}

/// Waits until `transaction` may use the tables in `uses`, or until this instance stops leading its
/// replica set. `None` stands for a statement outside a transaction, which must hold no row locks.
///
/// # Errors
/// `55P03` after `lock_timeout`, `40P01` for a deadlock, `57P03` if a schema change is in doubt and
/// the ring has no leader, or the error of `interrupt`.
pub async fn wait_for_tables(
    instance: &InstanceHandle,
    transaction: Option<TransactionId>,
    uses: impl Iterator<Item = TableUse> + Clone,
    waiter: WaitingSession,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    if instance.borrow().admission().blocked_table(transaction, uses.clone()).is_none() {
        return Ok(());
    }
    basalt_runtime::sometimes!("statement: waits for a table lock");
    let (id, began, ring_deadline) = {
        let state = &mut *instance.borrow_mut();
        state.begin_wait(waiter.pid, WaitEvent::TableLock, None);
        let id = transaction.unwrap_or_else(|| state.transactions.next_id(state.env.instance_id()));
        (id, state.env.now.mono, state.env.leader_wait_deadline())
    };
    let deadline = waiter.timeout_ms.map_or(Mono::NEVER, |ms| began + Duration::from_millis(ms));
    let obstacle = move |state: &State, uses: &mut dyn Iterator<Item = TableUse>| {
        let blocked = state.admission().blocked_table(transaction, uses);
        blocked.filter(|_| state.replicas.leading_term().is_ok())
    };
    let waited = loop {
        let Some((used, blockers)) = obstacle(&instance.borrow(), &mut uses.clone()) else {
            break Ok(());
        };
        let (table, mode) = used;
        let request = TableRequest { transaction: id, pid: waiter.pid, table, mode };
        let register = |state: &mut State| {
            interrupt.check()?;
            let now = state.env.now;
            if blockers.is_empty() {
                // The wait for a handover is short, and is not subject to `lock_timeout`.
                Ok(Mono::NEVER)
            } else if now.mono >= deadline {
                Err(lock_timeout())
            } else if now.mono >= ring_deadline && state.replicas.leader_of(GroupId::RING).is_none()
            {
                Err(no_leader(GroupId::RING))
            } else {
                state.wait_for_table(request, &blockers).map(|()| deadline)
            }
        };
        let until = match register(&mut instance.borrow_mut()) {
            Ok(until) => until,
            Err(error) => break Err(error),
        };
        // Any change of the blockers ends the wait, because the deadlock detector must learn of it.
        let is_unchanged = move |state: &State| {
            obstacle(state, &mut std::iter::once(used)).is_some_and(|(_, now)| now == blockers)
        };
        wait::unless_interrupted(interrupt, wait::for_release(instance, until, is_unchanged)).await;
    };
    let state = &mut *instance.borrow_mut();
    state.transactions.table_locks.stop_waiting(id);
    state.end_wait(waiter.pid);
    waited
}

/// Returns the error (`55P03`) for a lock wait that has outlasted `lock_timeout`.
pub fn lock_timeout() -> SqlError {
    SqlError::new(SqlState::LockNotAvailable, "canceling statement due to lock timeout")
}
