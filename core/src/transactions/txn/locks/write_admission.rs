//! Write admission: the conditions that delay a write, such as table locks, global snapshots and
//! replication backpressure.

use std::rc::Weak;
use std::time::Duration;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState, TableId, TransactionId};
use basalt_plan::TableAccess;
use basalt_runtime::Mono;
use basalt_session::Interrupt;
use basalt_shard::transactions::Transactions;
use basalt_shard::write_buffer::WriteBuffer;

use super::freeze::note_delayed_writer;
use super::reached_tables::ReachedTables;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::no_leader;
use crate::persistence::cold::admission::are_cold_buffers_full;
use crate::persistence::cold::state::ColdState;
use crate::services::wait::{self, INTERRUPT_POLL_INTERVAL, unless_interrupted};

/// The resolution of the pauses with which a migration or a cold table paces its writers.
const PACING_INTERVAL: Duration = Duration::from_millis(1);

/// The reason that a write must wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteDelay {
    /// A long-running statement has locked one of the tables.
    ExclusiveStatement,
    /// Too much of the log is waiting for replication.
    Replication,
    /// A large transaction is committing and has locked one of the tables.
    LargeTransaction,
    /// A transaction that has read one of the tables is committing a schema change.
    SchemaChange,
    /// A global snapshot has frozen one of the tables.
    GlobalSnapshot,
    /// A bucket migration is throttling writers in order to catch up.
    Migration,
    /// The flushes or compactions of cold tables are behind, so writes to them are paced.
    ColdThrottle,
    /// The write buffers of cold tables are full.
    ColdBuffersFull,
}

impl WriteDelay {
    /// Returns whether a write that waits for this reason eventually fails. Pacing and a large
    /// transaction that is not in doubt make progress for as long as they take.
    pub fn has_timeout(self, replicas: &Replicas) -> bool {
        match self {
            WriteDelay::Migration | WriteDelay::ColdThrottle => false,
            WriteDelay::LargeTransaction => has_large_in_doubt(replicas),
            _ => true,
        }
    }

    /// Returns the error for a write that timed out for this reason: `53200` for backpressure, and
    /// otherwise `55P03`, or `57P03` if only the ring can end the wait.
    pub fn error(self) -> SqlError {
        let (state, message) = match self {
            WriteDelay::ExclusiveStatement => (
                SqlState::LockNotAvailable,
                "a long-running statement is modifying the same tables",
            ),
            WriteDelay::LargeTransaction => {
                (SqlState::LockNotAvailable, "a large transaction is writing to the same tables")
            }
            WriteDelay::SchemaChange => return no_leader(GroupId::RING),
            WriteDelay::GlobalSnapshot => {
                (SqlState::LockNotAvailable, "a snapshot of the same tables is being taken")
            }
            WriteDelay::Migration => {
                (SqlState::LockNotAvailable, "a bucket migration is catching up with writes")
            }
            WriteDelay::ColdThrottle | WriteDelay::ColdBuffersFull => {
                (SqlState::OutOfMemory, "too many writes are waiting to be flushed to disk")
            }
            WriteDelay::Replication => {
                (SqlState::OutOfMemory, "too many writes are waiting for replication")
            }
        };
        SqlError::new(state, message)
            .with_detail("Nothing was done.")
            .with_hint("Retry the statement.")
    }
}

/// A read-only view of the parts of an instance that decide whether a write must wait.
pub struct WriteAdmission<'a> {
    pub env: &'a Env,
    pub replicas: &'a Replicas,
    pub transactions: &'a Transactions,
    pub cold: &'a ColdState,
}

impl State {
    /// Returns the view that decides whether a write must wait.
    #[inline(always)]
    pub fn admission(&self) -> WriteAdmission<'_> {
        let State { env, replicas, transactions, cold, .. } = self;
        WriteAdmission { env, replicas, transactions, cold }
    }
}

impl WriteAdmission<'_> {
    /// Returns the reason that a statement's writes or row locks must wait, or `None` if they may
    /// proceed.
    #[inline(always)]
    pub fn write_delay(&self, access: &TableAccess, reached: &ReachedTables) -> Option<WriteDelay> {
        // A large commit checks for row locks only once, so it would overwrite rows locked later.
        if access.locks_any_rows()
            && reached.all_reads(access).any(|table| self.replicas.is_table_locked(table))
        {
            return Some(WriteDelay::LargeTransaction);
        }
        if reached.writes.is_empty() {
            return self.write_delay_for_tables(access.relations.unconditional_writes());
        }
        self.write_delay_for_tables(&reached.all_writes(access).collect::<Vec<_>>())
    }

    /// Returns the reason that writes to the tables `writes` must wait, or `None` if they may
    /// proceed.
    #[inline(always)]
    pub fn write_delay_for_tables(&self, writes: &[TableId]) -> Option<WriteDelay> {
        if writes.is_empty() {
            return None;
        }
        if writes.iter().any(|table| self.replicas.is_table_locked(*table)) {
            return Some(WriteDelay::LargeTransaction);
        }
        if self.has_drafts() && writes.iter().any(|table| self.replicas.is_table_held(*table)) {
            return Some(WriteDelay::SchemaChange);
        }
        if self.has_freeze() && writes.iter().any(|table| self.is_frozen(*table)) {
            return Some(WriteDelay::GlobalSnapshot);
        }
        if self.is_log_full() {
            return Some(WriteDelay::Replication);
        }
        if self.cold.is_write_delayed(self.replicas, writes.iter().copied()) {
            return Some(match are_cold_buffers_full(self.env, self.replicas) {
                true => WriteDelay::ColdBuffersFull,
                false => WriteDelay::ColdThrottle,
            });
        }
        let mut exclusive = self.env.scheduler.exclusive.iter().filter_map(Weak::upgrade);
        let is_locked_by_other =
            exclusive.any(|tables| writes.iter().any(|table| tables.contains(table)));
        let exclusive = is_locked_by_other.then_some(WriteDelay::ExclusiveStatement);
        exclusive.or_else(|| self.is_throttled().then_some(WriteDelay::Migration))
    }

    /// Returns whether any schema change has state on this replica set, and so may hold tables.
    fn has_drafts(&self) -> bool {
        self.replicas.shard.as_ref().is_some_and(|shard| !shard.drafts().is_empty())
    }

    /// Returns whether the uncommitted part of the log exceeds the backpressure limit.
    pub fn is_log_full(&self) -> bool {
        let limit = self.env.config.limits.uncommitted;
        let is_full =
            self.replicas.shard.as_ref().is_some_and(|shard| shard.uncommitted_bytes() > limit);
        if is_full {
            basalt_runtime::sometimes!("statement: write delayed by replication backpressure");
        }
        is_full
    }

    /// Returns whether a global snapshot currently blocks commits to `table`.
    #[inline(always)]
    pub fn is_frozen(&self, table: TableId) -> bool {
        let Some(leader) = self.replicas.current_leader_state() else { return false };
        leader.freezes.active(self.env.now.mono).any(|coverage| coverage.has_table(table))
    }

    /// Returns whether a global snapshot currently blocks commits to any table.
    #[inline(always)]
    pub fn has_freeze(&self) -> bool {
        let Some(leader) = self.replicas.current_leader_state() else { return false };
        leader.freezes.has_active(self.env.now.mono)
    }

    /// Returns whether a global snapshot is being taken that cannot wait for `decider` to settle
    /// the outcome of a transaction. The other participants then hold back their votes instead.
    pub fn has_freeze_without(&self, decider: GroupId) -> bool {
        let Some(leader) = self.replicas.current_leader_state() else { return false };
        let mut freezes = leader.freezes.active(self.env.now.mono);
        freezes.any(|coverage| decider == GroupId::RING || coverage.omitted.contains(&decider))
    }

    /// Fails if `deadline` has passed and a transaction that blocks whole tables is in doubt: with
    /// `55P03` if it is [a large one](has_large_in_doubt), and with `57P03` if it is a schema
    /// change.
    pub fn check_blocker_in_doubt(&self, deadline: Mono) -> SqlResult<()> {
        let mut drafts = self.replicas.shard.iter().flat_map(|shard| shard.drafts().values());
        if self.env.now.mono < deadline {
            Ok(())
        } else if has_large_in_doubt(self.replicas) {
            Err(WriteDelay::LargeTransaction.error())
        } else if drafts.any(|draft| !draft.held.is_empty())
            && self.replicas.leader_of(GroupId::RING).is_none()
        {
            Err(WriteDelay::SchemaChange.error())
        } else {
            Ok(())
        }
    }

    /// Returns whether the transaction `id` has buffered writes to a table that a large transaction
    /// has locked, or that a schema change holds.
    pub fn is_commit_locked_out(&self, id: TransactionId) -> bool {
        let writes = self.transactions.writes_of(id);
        let has_drafts = self.has_drafts();
        let is_blocked = |table: TableId| {
            self.replicas.is_table_locked(table) || has_drafts && self.replicas.is_table_held(table)
        };
        writes.is_some_and(|writes| writes.tables().any(|table| is_blocked(table.id)))
    }

    /// Returns whether a single-participant commit of the transaction `id` must wait for a table
    /// lock or a freeze.
    pub fn is_commit_delayed(&self, id: TransactionId) -> bool {
        let writes = self.transactions.writes_of(id);
        let is_frozen =
            |writes: &WriteBuffer| writes.tables().any(|table| self.is_frozen(table.id));
        self.is_commit_locked_out(id) || self.has_freeze() && writes.is_some_and(is_frozen)
    }
}

/// Returns whether a large prepared transaction is in doubt and its primary is being queried. Its
/// tables may then stay locked for a long time.
pub fn has_large_in_doubt(replicas: &Replicas) -> bool {
    let prepared = replicas.shard.iter().flat_map(|shard| shard.ledger.prepared());
    let mut large = prepared.filter(|(_, prepared)| !prepared.intents.is_empty());
    large.any(|(id, _)| is_resolving(replicas, id))
}

/// Returns whether an outcome query or a decision redelivery is in flight for transaction `id`.
fn is_resolving(replicas: &Replicas, id: TransactionId) -> bool {
    replicas.current_leader_state().is_some_and(|leader| leader.two_phase.resolving.contains(&id))
}

/// Makes a writer [wait](wait::for_release) while `is_delayed`, which must be true, or until this
/// instance gains or loses the leadership.
pub async fn wait_while(instance: &InstanceHandle, is_delayed: impl Fn(&State) -> bool + 'static) {
    let (was_leader, deadline) = {
        let state = &mut *instance.borrow_mut();
        note_delayed_writer(&mut state.replicas);
        // Only time ends the pause of a paced writer, and time alone starts no turn.
        let is_paced = state.admission().is_throttled() || state.cold.is_delaying_writes();
        let deadline = if is_paced { state.env.now.mono + PACING_INTERVAL } else { Mono::NEVER };
        (state.is_shard_leader(), deadline)
    };
    let is_blocked =
        move |state: &State| state.is_shard_leader() == was_leader && is_delayed(state);
    wait::for_release(instance, deadline, is_blocked).await;
}

/// Like [`wait_while`], for the reason that now delays writes to `tables`. There must be one.
pub async fn wait_for_writes_to(instance: &InstanceHandle, tables: Vec<TableId>) {
    let delay = move |state: &State| state.admission().write_delay_for_tables(&tables);
    let reason = delay(&instance.borrow()).expect("the writes are delayed");
    wait_while(instance, move |state| delay(state) == Some(reason)).await;
}

/// Like [`wait_while`], for a statement that has a [delay](WriteAdmission::write_delay).
pub async fn wait_for_statement(
    instance: &InstanceHandle,
    access: &TableAccess,
    reached: &ReachedTables,
) {
    let is_locked = |table: &TableId| instance.borrow().replicas.is_table_locked(*table);
    match reached.all_reads(access).filter(|_| access.locks_any_rows()).find(is_locked) {
        Some(table) => {
            wait_while(instance, move |state| state.replicas.is_table_locked(table)).await
        }
        None => wait_for_writes_to(instance, reached.all_writes(access).collect()).await,
    }
}

/// Like [`wait_while`], for a transaction `id` whose [commit is
/// delayed](WriteAdmission::is_commit_delayed).
pub async fn wait_for_commit_of(instance: &InstanceHandle, id: TransactionId) {
    wait_while(instance, move |state| state.admission().is_commit_delayed(id)).await;
}

/// Waits until no freeze is active, so that this replica set may prepare as a primary participant.
pub async fn wait_until_thawed(instance: &InstanceHandle) {
    let is_frozen = |state: &State| state.admission().has_freeze();
    while is_frozen(&instance.borrow()) {
        wait_while(instance, is_frozen).await;
    }
}

/// Waits until the prepared transaction `id` is resolved on this replica set, or for one polling
/// interval.
///
/// # Errors
/// `57P03` if `deadline` has passed and a replica set that knows the outcome is not responding.
pub async fn wait_for_resolution(
    instance: &InstanceHandle,
    id: TransactionId,
    deadline: Mono,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let (ended, timer) = {
        let state = &mut *instance.borrow_mut();
        let Some(primary) = state.replicas.primary_of(id) else { return Ok(()) };
        if state.env.now.mono >= deadline && is_resolving(&state.replicas, id) {
            basalt_runtime::sometimes!("transaction: timed out waiting for an in-doubt outcome");
            let mut voters =
                state.replicas.final_vote(id).into_iter().flat_map(|vote| &vote.writers);
            return Err(no_leader(
                *voters.find(|of| state.replicas.is_down(**of)).unwrap_or(&primary),
            ));
        }
        let spawner = state.env.spawner.clone();
        let ended = state.replicas.current_leader_state_mut().map(|leader| {
            let (ended, resolver) = spawner.completion();
            leader.two_phase.waiting.push((id, resolver));
            ended
        });
        let poll_at = state.env.now.mono + INTERRUPT_POLL_INTERVAL;
        (ended, state.env.deadline(poll_at))
    };
    match ended {
        Some(ended) => unless_interrupted(interrupt, wait::with_timeout(ended, timer)).await,
        // A deposed leader is not notified of outcomes, so it can only poll.
        None => unless_interrupted(interrupt, timer).await,
    };
    Ok(())
}
