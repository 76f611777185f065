//! How much memory an instance uses, and what is refused for want of it.
//!
//! ```text
//!   0          counted                 uncounted           85 %     95 %   limit
//!   ├──────────────────────────┬─────────────────────────┬──┴────────┴───────┤
//!   │ rows · logs · statements │ sessions, plans, buffers │   growth, then deletes and statements
//! ```
//! The instance counts its rows, the logs it keeps in memory and what statements hold. The shell measures what
//! the process holds ([`HeldMemory`]). The difference changes slowly, so the last one known is added to what is
//! counted now: a write counts at once, and so does a row that garbage collection frees.
//!
//! Freed blocks between others stay in physical memory until their neighbours are free, too. New rows fill them
//! where they fit; where they do not and the process has grown to its limit, growth is refused as well.

use std::time::Duration;

use basalt_base::SqlResult;
use basalt_consensus::group::Group;
use basalt_exec::Memory;
use basalt_runtime::HeldMemory;
use basalt_runtime::memory::{Demand, MemoryUse, Wanted};
use basalt_session::Interrupt;
use basalt_shard::ShardMember;

use super::state::{Shared, State};
use super::wait;
use crate::query::resources::Measured;

/// However full the memory is, the statements under way may hold so many bytes together: enough to read rows
/// and to delete some.
const STATEMENTS_MIN: usize = 16 << 20;
/// What a session takes in memory.
const SESSION_BYTES: u64 = 32 << 10;
/// For so long after a write was refused, logs are cut early.
const WANTED_FOR: Duration = Duration::from_secs(1);
/// The part of the limit that a log may then take before a snapshot is taken of all rows.
const SHORT_LOG_PART: u64 = 32;
/// Rows with old versions that are worth waiting for. Under constant updates there are always some.
const GARBAGE_ROWS: usize = 1_000;

impl State {
    /// Bytes of the rows, of the logs and of what statements hold, as they are counted. Writes that are not
    /// committed count twice: they are on their way to the disk and to followers, too.
    pub fn counted_bytes(&self) -> u64 {
        let logs = self.groups().map(|group| group.node().log_bytes() as u64);
        let rows = self.shard.as_ref().map_or(0, |s| s.store.bytes() + s.uncommitted_bytes());
        let statements = self.workbench.memory.used() + self.workbench.results.used();
        logs.sum::<u64>() + rows + statements as u64
    }

    fn groups(&self) -> impl Iterator<Item = &Group> {
        let ring = self.ring.as_ref().map(|ring| &ring.group);
        ring.into_iter().chain(self.shard.as_ref().map(|shard| &shard.group))
    }

    /// What is in use, and the limit.
    pub fn memory_use(&self) -> MemoryUse {
        let counted = self.counted_bytes();
        let Measured { uncounted, resident, .. } = self.measured;
        let limit = self.config.limits.memory;
        MemoryUse { limit, counted, held: counted + uncounted, resident }
    }

    /// Takes a measurement, and lets statements hold what is left. Where nothing is, kept plans go first.
    pub fn memory_measured(&mut self, held: HeldMemory) {
        let uncounted = held.allocated.saturating_sub(self.counted_bytes());
        self.measured = Measured { uncounted, resident: held.resident, ..self.measured };
        if self.memory_use().room(Demand::Delete) == 0 {
            self.workbench.plans.clear();
        }
        let left = usize::try_from(self.memory_use().room(Demand::Delete)).unwrap_or(usize::MAX);
        let most = self.config.limits.statements_memory;
        for pool in [&self.workbench.memory, &self.workbench.results] {
            let room = pool.used().saturating_add(left).max(STATEMENTS_MIN);
            pool.set_limit(room.min(most));
        }
    }

    /// What a statement that runs in slices may keep. More goes to temporary files, where its operators can do that.
    pub fn statement_memory(&self) -> Memory {
        let limits = &self.config.limits;
        let memory = Memory::new(limits.statement_memory, &self.workbench.memory);
        memory.spilling(&self.temporary, limits.spill_from)
    }

    /// Whether so much may be added.
    ///
    /// # Errors
    /// `53200`; where [`State::frees_memory`], there may be room soon.
    pub fn admit(&mut self, wanted: Wanted) -> SqlResult<()> {
        self.memory_use().admit(wanted).inspect_err(|_| {
            self.measured.wanted_until = self.now.mono + WANTED_FOR;
        })
    }

    /// Whether sessions may keep more: another of them, or a prepared statement. They are not counted, so only what
    /// was measured speaks against it.
    ///
    /// # Errors
    /// `53200`.
    pub fn admit_session(&self) -> SqlResult<()> {
        if self.measured.resident == 0 {
            return Ok(());
        }
        self.memory_use().admit(Wanted { bytes: SESSION_BYTES, demand: Demand::Delete })
    }

    /// Whether a write was refused a moment ago.
    pub fn is_short_of_memory(&self) -> bool {
        self.now.mono < self.measured.wanted_until
    }

    /// Bytes of a group's log in memory beyond which a snapshot is taken and the log cut: fewer where rows have
    /// no room.
    pub fn log_limit(&self) -> u64 {
        let limits = &self.config.limits;
        let part =
            if self.is_short_of_memory() { limits.memory / SHORT_LOG_PART } else { u64::MAX };
        limits.log_before_snapshot.min(part)
    }

    /// Whether memory is being given back: by a snapshot, behind which the log is cut, or by garbage collection.
    pub fn frees_memory(&self) -> bool {
        let limit = self.log_limit();
        let will_be_cut = |group: &Group| {
            group.node().log_bytes_to_free() as u64 > limit
                && !self.snapshots.failures.contains_key(&group.id())
        };
        let has_garbage = |shard: &ShardMember| {
            shard.store.superseded() > GARBAGE_ROWS && shard.store.holds() == 0
        };
        self.snapshots.under_way() > 0
            || self.groups().any(will_be_cut)
            || self.shard.as_ref().is_some_and(has_garbage)
    }
}

/// Waits until so much may be added, as long as memory is being freed.
///
/// # Errors
/// `53200`; that of `interrupt`.
pub async fn wait_for_room(me: &Shared, wanted: Wanted, interrupt: &Interrupt) -> SqlResult<()> {
    let deadline = me.borrow().now.mono + me.borrow().config.times.statement_patience;
    loop {
        let refused = me.borrow_mut().admit(wanted);
        let is_hopeless = !me.borrow().frees_memory() || me.borrow().now.mono >= deadline;
        if refused.is_ok() || is_hopeless {
            return refused;
        }
        basalt_runtime::sometimes!("memory: a write waits for what is being freed");
        interrupt.check()?;
        wait::pause(me).await;
    }
}
