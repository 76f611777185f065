//! Memory accounting and admission control.
//!
//! ```text
//!   0          counted                  uncounted           85 %     95 %   limit
//!   ├──────────────────────────┬──────────────────────────┬──┴────────┴───────┤
//!   │ rows · logs · statements │ sessions, plans, buffers │   refused: growth, then deletes and statements
//! ```
//! The instance counts the memory of its rows, in-memory Raft logs and running statements. The host
//! periodically measures the whole process ([`AllocatorMemory`]). The difference changes slowly, so
//! current use is estimated as the current count plus the last measured difference. Writes and
//! garbage collection therefore affect the estimate immediately.
//!
//! Because of fragmentation, freed blocks stay resident until their neighbors are freed too. New
//! rows reuse such blocks if they fit. If they do not, and the resident size reaches the limit,
//! growth is refused as well.
//!
//! Sessions reserve their memory in a [hierarchy of budgets](self::state::budgets). Each
//! measurement resizes its root to the capacity that the rows and logs leave. The instance
//! interrupts the sessions whose memory has been revoked, either by a budget or for a write that
//! does not fit.
//!
//! A follower cannot refuse a write, but it stops taking log entries while its disk is behind, and
//! gets them later from the leader's WAL.
//! [`memory_limits`](crate::persistence::replication::memory_limits) stops a replica whose limit is
//! too low for the rows in its log.
//!
//! A [mirror](crate::statements::follower::mirror) is counted, but is dropped as soon as memory is
//! short.
//!
//! The block cache of cold tables and the old row versions for reads of the past count as free
//! memory, because they shrink when other uses grow.

pub mod state;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{GroupId, SqlError, SqlResult, SqlState};
use basalt_consensus::group::Group;
use basalt_exec::{Budget, Memory};
use basalt_plan::Prepared;
use basalt_runtime::AllocatorMemory;
use basalt_runtime::memory::{MemoryDemand, MemoryRequest, MemoryUse};
use basalt_session::{Interrupt, SessionHandle, StatementMemory};
use basalt_shard::ShardReplica;

use self::state::budgets::Budgets;
use self::state::{MemorySample, MemoryState};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::entry::clients::state::Clients;
use crate::foundations::message::charged_session::ChargedSession;
use crate::services::wait;
use crate::topology::membership::message::ReplicaMemory;

/// The memory, in bytes, that running statements may always use together, even when the instance is
/// full. It is enough to read and delete rows.
const WORKING_BYTES_MIN: usize = 16 << 20;
/// The memory, in bytes, that parsing and planning take at their peak for each token of a
/// statement.
const TOKEN_BYTES: usize = 400;
/// The peak memory, in bytes, for each white space character, which only the tokenizer keeps.
const BLANK_TOKEN_BYTES: usize = 100;
/// The number of copies of a literal that exist at once, as text, tokens, syntax and a value.
const LITERAL_COPIES: usize = 4;
/// The estimated memory of one session, in bytes.
const SESSION_BYTES: u64 = 32 << 10;
/// How long memory pressure lasts after a write is refused. Logs are compacted early during that
/// time.
const PRESSURE_DURATION: Duration = Duration::from_secs(1);
/// Under memory pressure, a log is compacted when it exceeds the memory limit divided by this
/// number.
const PRESSURE_LOG_DIVISOR: u64 = 32;
/// The number of rows with obsolete versions above which a write waits for garbage collection.
/// Constant updates always leave a few.
const GARBAGE_ROWS: usize = 1_000;
/// The share of the memory limit, in percent, above which no deferred key directory grows.
const DIRECTORY_MEMORY_PERCENT: u64 = 80;
/// The share of the memory limit, in percent, above which the sessions that hold much memory fail,
/// so that the others can still write.
const SHORTAGE_PERCENT: u64 = 75;
/// The share of the memory limit, in percent, that lies between the thresholds for growth and for
/// deletes. It is meant for sessions, so that much of their memory does not count against growth.
const WORKING_PERCENT: u64 = 10;
/// The share of the memory limit, in percent, that sessions leave for writes.
const WRITE_MARGIN_PERCENT: u64 = 5;
/// A session counts as a cause of a shortage of memory if it holds more than the memory limit
/// divided by this number, and more than `LARGE_SESSION_BYTES_MIN`.
const LARGE_SESSION_DIVISOR: u64 = 32;
const LARGE_SESSION_BYTES_MIN: u64 = 1 << 20;
/// A follower's entries that are not synced yet may take the memory limit divided by this number,
/// or a quarter of its free memory if that is less, but always `UNSYNCED_BYTES_MIN`. Each of their
/// bytes is in the Raft log and in a WAL buffer, twice while that grows, and later in a row version.
const UNSYNCED_DIVISOR: u64 = 16;
const UNSYNCED_BYTES_MIN: u64 = 1 << 20;
/// The free memory that a follower with a long log keeps for costs that do not shrink with its
/// limit: the allocator's metadata and freed pages, and the entries that arrive between two
/// measurements. It is at most the memory limit divided by `BURST_DIVISOR`.
const BURST_BYTES: u64 = 16 << 20;
const BURST_DIVISOR: u64 = 4;

/// The share of the memory limit, in percent, that a hint recommends for rows and indexes.
const RECOMMENDED_ROWS_PERCENT: u64 = 70;
/// The start of that hint.
const SIZE_HINT: &str =
    "With the rows that the transaction has written so far, the tables need about";

/// Returns whether `error` says that the result of a transaction does not fit in memory.
pub fn has_size_hint(error: &SqlError) -> bool {
    error.fields.hint.as_ref().is_some_and(|hint| hint.starts_with(SIZE_HINT))
}

/// Makes `error`, if it is for lack of memory, name the limit under which an instance could hold
/// `row_bytes` of rows and indexes.
pub fn with_size_hint(error: SqlError, row_bytes: u64) -> SqlError {
    if error.state != SqlState::OutOfMemory {
        return error;
    }
    let rows = row_bytes.div_ceil(1 << 20);
    let limit = (rows * 100).div_ceil(RECOMMENDED_ROWS_PERCENT);
    error.with_hint(format!(
        "{SIZE_HINT} {rows} MB. Start the instances with --memory {limit}M plus room for the \
         remaining rows, add replica sets, or create the table with USING vinyl."
    ))
}

/// Returns the estimated peak memory of parsing and planning `sql`, in bytes.
pub fn planning_bytes(sql: &str) -> usize {
    let is_blank = |token: &str| token.trim_ascii().is_empty();
    let token_bytes = |token| if is_blank(token) { BLANK_TOKEN_BYTES } else { TOKEN_BYTES };
    basalt_parser::split::lexemes(sql).map(token_bytes).sum::<usize>() + LITERAL_COPIES * sql.len()
}

impl MemoryState {
    /// Returns the budget of `session`, wherever its client is connected.
    pub fn budget_of(
        &self,
        replicas: &Replicas,
        clients: &Clients,
        session: &ChargedSession,
    ) -> Rc<Budget> {
        let ChargedSession { pid, user, session_user } = session;
        match (clients.session(*pid).and_then(|local| local.budget()), &replicas.ring) {
            (Some(budget), _) => budget,
            (None, Some(ring)) => {
                self.budgets.guest(&ring.state.catalog, pid.cast_signed(), *user, session_user)
            }
            (None, None) => self.budgets.instance.clone(),
        }
    }

    /// Returns the accounted memory of rows, logs and sessions, in bytes. Uncommitted writes
    /// count twice, because they are also buffered for the disk and the followers.
    pub fn counted_bytes(&self, replicas: &Replicas) -> u64 {
        let logs = replicas.groups().map(|group| group.node().log_bytes() as u64);
        let rows = replicas.shard.as_ref().map_or(0, |s| s.store.bytes() + s.uncommitted_bytes());
        logs.sum::<u64>() + rows + replicas.mirror_bytes() + self.budgets.instance.used() as u64
    }

    /// Returns the current memory use and the limit.
    pub fn usage(&self, env: &Env, replicas: &Replicas) -> MemoryUse {
        let counted = self.counted_bytes(replicas);
        let MemorySample { uncounted, resident, .. } = self.sample;
        let limit = env.config.limits.memory;
        MemoryUse { limit, counted, held: counted + uncounted, resident }
    }

    /// Checks that there is memory for another session. An idle session is not
    /// accounted, so the check passes until the host has supplied a measurement.
    ///
    /// # Errors
    /// `53200`.
    pub fn admit_session(&self, env: &Env, replicas: &Replicas) -> SqlResult<()> {
        if self.sample.resident == 0 {
            return Ok(());
        }
        self.usage(env, replicas)
            .admit(MemoryRequest { bytes: SESSION_BYTES, demand: MemoryDemand::Delete })
    }

    /// Checks that there is memory to parse and plan `sql` in one turn. The syntax tree is not
    /// accounted, because it is freed within that turn.
    ///
    /// # Errors
    /// `53200`.
    #[inline]
    pub fn admit_text(&self, env: &Env, replicas: &Replicas, sql: &str) -> SqlResult<()> {
        let is_short = sql.len() <= WORKING_BYTES_MIN / TOKEN_BYTES;
        if is_short {
            Ok(())
        } else {
            self.admit_planning(env, replicas, planning_bytes(sql), None)
        }
    }

    /// Checks that the `needed` bytes for planning a statement are free. If planning takes several
    /// turns, also reserves them in the session's `memory`.
    ///
    /// # Errors
    /// `53200`.
    pub fn admit_planning(
        &self,
        env: &Env,
        replicas: &Replicas,
        needed: usize,
        memory: Option<&Memory>,
    ) -> SqlResult<()> {
        let fits = || needed as u64 <= self.usage(env, replicas).available(MemoryDemand::Delete);
        if needed <= WORKING_BYTES_MIN
            || fits() && memory.is_none_or(|memory| memory.reserve(needed).is_ok())
        {
            return Ok(());
        }
        let detail = format!("Planning the statement needs about {needed} bytes.");
        Err(SqlError::new(SqlState::OutOfMemory, "out of memory")
            .with_detail(detail)
            .with_hint("Split the statement, pass its values as arrays, or load them with COPY."))
    }

    /// Reserves the memory of a named statement with the plan `prepared` in a session's `budget`.
    /// It is held indefinitely, so a large session gets no more while writes may soon need it.
    ///
    /// # Errors
    /// `53200`.
    pub fn reserve_statement(
        &self,
        env: &Env,
        replicas: &Replicas,
        budget: &Rc<Budget>,
        prepared: &Arc<Prepared>,
    ) -> SqlResult<StatementMemory> {
        if is_large(env, budget) && self.is_short(env, replicas) {
            let detail =
                format!("Memory is short, and this session holds {} bytes.", budget.used());
            return Err(SqlError::new(SqlState::OutOfMemory, "out of memory")
                .with_detail(detail)
                .with_hint("Deallocate the statements that are no longer needed."));
        }
        self.budgets.plans.reserve(budget, prepared)
    }

    /// Returns whether memory use is close to the level at which writes fail.
    pub fn is_short(&self, env: &Env, replicas: &Replicas) -> bool {
        self.usage(env, replicas).held > env.config.limits.memory / 100 * SHORTAGE_PERCENT
    }

    /// Continues building the key directories that scans have requested, while memory use is below
    /// `DIRECTORY_MEMORY_PERCENT`.
    pub fn build_directories(&self, env: &Env, replicas: &mut Replicas) {
        let has_memory =
            replicas.shard.as_ref().is_some_and(|shard| shard.store.wants_directories())
                && self.usage(env, replicas).held
                    < env.config.limits.memory / 100 * DIRECTORY_MEMORY_PERCENT;
        replicas.shard.iter_mut().for_each(|shard| shard.build_directories(has_memory));
    }

    /// Starts or extends a period in which logs are compacted early.
    pub fn begin_pressure(&mut self, env: &Env) {
        self.sample.pressure_until = env.now.mono + PRESSURE_DURATION;
    }

    /// Tells a replica how much memory its deferred writes may take while readers retain the rows
    /// that they replace.
    pub fn limit_deferred_writes(&self, env: &Env, replicas: &mut Replicas) {
        if replicas.shard.as_ref().is_some_and(|shard| shard.store.has_deferred_writes()) {
            let current = self.usage(env, replicas);
            let margin = current.limit / 100 * WRITE_MARGIN_PERCENT;
            let room = current.available(MemoryDemand::Delete).saturating_sub(margin);
            replicas.shard.iter_mut().for_each(|own| own.limit_deferred_writes(room));
        }
    }

    /// Tells a replica how much memory its index builds may take beside the logs and the sessions.
    pub fn limit_index_builds(&self, env: &Env, replicas: &mut Replicas) {
        let is_building = replicas.shard.as_ref().is_some_and(ShardReplica::is_building_indexes);
        let bytes_max = if is_building {
            let current = self.usage(env, replicas);
            let held = current.held - replicas.row_bytes();
            MemoryUse { held, ..current }.available(MemoryDemand::Delete)
        } else {
            u64::MAX
        };
        if let Some(shard) = &mut replicas.shard {
            shard.index_bytes_max = bytes_max;
        }
    }

    /// Returns whether a write was recently refused for lack of memory.
    pub fn is_under_pressure(&self, env: &Env) -> bool {
        env.now.mono < self.sample.pressure_until
    }

    /// Returns the in-memory size of a Raft log, in bytes, above which it is compacted. The
    /// threshold is lower under memory pressure.
    pub fn log_limit(&self, env: &Env) -> u64 {
        let limits = &env.config.limits;
        let pressure_limit = if self.is_under_pressure(env) {
            limits.memory / PRESSURE_LOG_DIVISOR
        } else {
            u64::MAX
        };
        limits.log_before_snapshot.min(pressure_limit)
    }
}

/// Checks that the other `replica` has room for the local rows and the allocation `wanted`.
///
/// # Errors
/// `53200`.
#[cold]
fn admit_on(replica: &ReplicaMemory, replicas: &Replicas, wanted: MemoryRequest) -> SqlResult<()> {
    let counted = replicas.row_bytes();
    let promised = replicas.shard.as_ref().map_or(0, ShardReplica::promised_bytes);
    let promised = if wanted.demand == MemoryDemand::Growth { promised } else { 0 };
    let held = counted.saturating_add(replica.uncounted).saturating_add(promised);
    MemoryUse { limit: replica.limit, counted, held, resident: 0 }.admit(wanted).map_err(|error| {
        error.with_hint(
            "The quorum needs a replica with a lower --memory than the leader's. Raise it, or \
             delete rows.",
        )
    })
}

/// Returns whether `budget` holds enough to be the cause of a shortage of memory.
fn is_large(env: &Env, budget: &Budget) -> bool {
    let share = env.config.limits.memory / LARGE_SESSION_DIVISOR;
    budget.used() as u64 > share.max(LARGE_SESSION_BYTES_MIN)
}

impl State {
    /// Records `held`, the host's measurement of allocated and resident memory, and resizes the
    /// instance's budget to the remaining capacity. Clears the plan cache if no capacity
    /// remains, or if it may be the reason that writes are about to fail.
    pub fn record_memory_sample(&mut self, held: AllocatorMemory) {
        let history = self.replicas.shard.as_ref().map_or(0, |own| own.store.old_versions.bytes());
        let uncounted = held.allocated.saturating_sub(
            self.memory.counted_bytes(&self.replicas) + self.cold.space.cache_bytes() + history,
        );
        self.memory.sample =
            MemorySample { uncounted, resident: held.resident, ..self.memory.sample };
        let current = self.memory.usage(&self.env, &self.replicas);
        let may_block_writes = current.is_nearly_full() && uncounted > current.limit / 8;
        if may_block_writes || current.available(MemoryDemand::Delete) == 0 {
            self.query.clear_plans();
        }
        let available = usize::try_from(
            self.memory.usage(&self.env, &self.replicas).available(MemoryDemand::Delete),
        )
        .unwrap_or(usize::MAX);
        let Budgets { instance, plans, .. } = &self.memory.budgets;
        let capacity = instance.used().saturating_add(available);
        // Sessions that took all of it would stop the writes. They leave a margin for writes,
        // unless the rows leave them little more than the share that does not count against growth.
        let percent =
            |percent| usize::try_from(current.limit / 100 * percent).unwrap_or(usize::MAX);
        let capacity = (capacity.saturating_sub(percent(WRITE_MARGIN_PERCENT)))
            .max(capacity.min(percent(WORKING_PERCENT - WRITE_MARGIN_PERCENT)));
        let capacity = capacity.max(plans.bytes().min(WORKING_BYTES_MIN) + WORKING_BYTES_MIN);
        instance.set_limit(capacity.min(self.env.config.limits.working_memory));
    }

    /// Checks that there is memory for the allocation `wanted`. A refusal starts a period of memory
    /// pressure.
    ///
    /// # Errors
    /// `53200`. A retry may succeed soon if [`State::is_reclaiming_memory`]. Every write passes
    /// this check, so it also fails as [`Replicas::check_redundancy`] does.
    pub fn admit(&mut self, wanted: MemoryRequest) -> SqlResult<()> {
        self.replicas.check_redundancy()?;
        if let Some(replica) = self.replication.smallest_needed_replica() {
            admit_on(replica, &self.replicas, wanted)?;
        }
        let mut current = self.memory.usage(&self.env, &self.replicas);
        let Budgets { instance, plans, .. } = &self.memory.budgets;
        current.held -= match wanted.demand {
            // Even a full instance prepares statements, which must not take the room for deletes.
            MemoryDemand::Delete => plans.bytes().min(WORKING_BYTES_MIN) as u64,
            MemoryDemand::Growth => {
                (instance.used() as u64).min(current.limit / 100 * WORKING_PERCENT)
            }
        };
        if wanted.demand == MemoryDemand::Growth {
            current.held += self.replicas.shard.as_ref().map_or(0, ShardReplica::promised_bytes);
        }
        current.admit(wanted).inspect_err(|_| {
            self.memory.begin_pressure(&self.env);
            self.revoke_for(wanted);
        })
    }

    /// Revokes the memory of a session if the sessions are the reason that `wanted` does not fit.
    /// A large one that waits for its client is preferred, because it frees nothing by itself.
    fn revoke_for(&self, wanted: MemoryRequest) {
        let (current, sessions) =
            (self.memory.usage(&self.env, &self.replicas), &self.memory.budgets.instance);
        let held = current.held - sessions.used() as u64;
        let fits_alone = MemoryUse { held, ..current }.available(wanted.demand) >= wanted.bytes;
        if !fits_alone || !is_large(&self.env, sessions) || self.is_reclaiming_memory() {
            return;
        }
        let waiting = self.clients.handles().filter(|session| session.waits_for_client());
        let is_cause = |budget: &Rc<Budget>| {
            budget.used() as u64 > (2 * wanted.bytes).max(LARGE_SESSION_BYTES_MIN)
        };
        let largest_waiting = (waiting.filter_map(SessionHandle::budget))
            .filter(|budget| is_cause(budget) && is_large(&self.env, budget))
            .max_by_key(|budget| budget.used());
        // The session that makes a large write is likely to be the largest one itself.
        let largest = || {
            let is_small = wanted.bytes <= LARGE_SESSION_BYTES_MIN / 16;
            let all = sessions.sessions().into_iter();
            all.filter(|budget| is_small && is_cause(budget)).max_by_key(|budget| budget.used())
        };
        if let Some(budget) = largest_waiting.or_else(largest) {
            budget.revoke();
        }
    }

    /// Updates the limits of roles, and interrupts the sessions whose memory has been revoked. A
    /// session on another instance loses its transaction on this one.
    pub fn enforce_budgets(&mut self) {
        self.replicas.ring.iter().for_each(|ring| self.memory.budgets.refresh(&ring.state.catalog));
        if !self.memory.budgets.instance.has_revoked_sessions() {
            return;
        }
        for session in self.clients.handles() {
            if session.budget().is_some_and(|budget| budget.is_revoked()) {
                session.reclaim_memory();
            }
        }
        let own_id = self.env.instance_id();
        self.transactions.close_revoked(|id| id.instance != own_id);
    }

    /// Returns whether this follower of `group` must ignore new log entries until its disk has
    /// freed memory, by syncing earlier entries or by completing a snapshot. The leader sends them
    /// again.
    ///
    /// Neither depends on further entries, so a follower that the quorum needs always continues.
    pub fn awaits_disk(&self, group: GroupId) -> bool {
        let unsynced = self.replication.persistence.unsynced_bytes();
        let is_compacting = self.replication.is_creating_snapshot(&self.replicas);
        if group == GroupId::RING || unsynced <= UNSYNCED_BYTES_MIN && !is_compacting {
            return false;
        }
        let current = self.memory.usage(&self.env, &self.replicas);
        let mut available = current.available(MemoryDemand::Delete);
        // A short log gets no reserve, or rows near the limit would stop every follower for the
        // duration of every snapshot.
        let log_bytes = self.replicas.shard.as_ref().map_or(0, |s| s.group.node().log_bytes());
        if log_bytes as u64 > self.env.config.limits.log_before_snapshot {
            available = available.saturating_sub(BURST_BYTES.min(current.limit / BURST_DIVISOR));
        }
        let allowed = (current.limit / UNSYNCED_DIVISOR).min(available / 4).max(UNSYNCED_BYTES_MIN);
        let awaits = unsynced > allowed || is_compacting && available == 0;
        if awaits {
            basalt_runtime::sometimes!(
                "memory: a follower ignores entries until its disk catches up"
            );
        }
        awaits
    }

    /// Returns whether log compaction, a flush, MVCC garbage collection, a bucket move or a
    /// revocation is about to free memory.
    pub fn is_reclaiming_memory(&self) -> bool {
        let limit = self.memory.log_limit(&self.env);
        let will_be_compacted = |group: &Group| {
            group.node().log_bytes_to_free() as u64 > limit
                && !self.replication.snapshots.is_failing(group.id())
        };
        let has_garbage = |shard: &ShardReplica| {
            shard.store.superseded() > GARBAGE_ROWS && shard.store.pins() == 0
                || shard.store.has_unapplied_writes()
        };
        // A refused allocation evicts the mirror, and discards the entries kept for others.
        self.replicas.mirror_bytes() > 0
            || self.replication.snapshots.in_progress() > 0
            || self.memory.budgets.instance.has_revoked_sessions()
            || self
                .replicas
                .current_leader_state()
                .is_some_and(|leader| leader.migration.outbound.is_some())
            || self.cold.is_freeing_memory(&self.env, &self.replicas, PRESSURE_DURATION)
            || self.replicas.groups().any(will_be_compacted)
            || self.replicas.shard.as_ref().is_some_and(has_garbage)
    }
}

/// Waits until there is memory for the allocation `wanted`, but only while memory is being
/// reclaimed and no longer than the leader wait timeout.
///
/// # Errors
/// `53200`, or the error of `interrupt`.
pub async fn wait_for_memory(
    instance: &InstanceHandle,
    wanted: MemoryRequest,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let deadline =
        instance.borrow().env.now.mono + instance.borrow().env.config.times.leader_wait_timeout;
    loop {
        let admitted = instance.borrow_mut().admit(wanted);
        let should_give_up =
            !instance.borrow().is_reclaiming_memory() || instance.borrow().env.now.mono >= deadline;
        if admitted.is_ok() || should_give_up {
            return admitted;
        }
        basalt_runtime::sometimes!("memory: write waits for reclamation");
        interrupt.check()?;
        wait::pause(instance).await;
    }
}
