//! Memory accounts, which are the leaves of the hierarchy of [budgets](crate::budget).

use std::cell::Cell;
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult};
use basalt_storage::{SpillFile, SpillSpace};
use basalt_types::Datum;

use crate::budget::{Budget, SIZE_LIMIT_HINT, out_of_memory};
use crate::spill::spool::{Spool, SpoolSpace};

/// The estimated overhead in bytes of a buffered row: its `Vec` and its entry in a list or tree.
const ROW_BYTES: usize = 48;
/// The ratios of an account's limit and of its budget's free memory to [`Memory::buffer_bytes`],
/// and the size in bytes below which a lack of free memory does not shrink that.
const BUFFERS_PER_LIMIT: usize = 8;
const BUFFERS_PER_FREE: usize = 6;
const BUFFER_BYTES_MIN: usize = 256 << 10;
/// The maximum size of a procedural statement's batch of changes, in bytes. Each batch visits all
/// buckets, so a few large batches cost less than many small ones.
const BATCH_BYTES_MAX: usize = 32 << 20;
/// Prevents small operators from spilling. An operator spills only if it holds more than
/// `1 / MIN_SPILL_DIVISOR` of the spill threshold, regardless of the memory that other operators
/// hold.
const MIN_SPILL_DIVISOR: usize = 16;

/// The memory account of one statement. It tracks the bytes held by sorts, aggregations, joins and
/// write sets. Memory that an operator frees early may stay reserved until the statement ends.
#[derive(Debug)]
pub struct Memory {
    used: Cell<usize>,
    /// The further bytes that are reserved, but [detached](Memory::detach) from `used`.
    detached: Cell<usize>,
    limit: usize,
    budget: Rc<Budget>,
    spill: Option<Spill>,
    /// Whether reservations may currently exceed the limits.
    overcommits: Cell<bool>,
    waits_for_disk: Cell<bool>,
}

/// The temporary file space and threshold for spilling operators.
#[derive(Debug)]
pub struct Spill {
    space: SpillSpace,
    /// The statement memory in bytes above which operators spill. Operators that cannot spill
    /// continue up to the limit.
    threshold: usize,
}

impl Spill {
    pub fn file(&self) -> SpillFile {
        self.space.file()
    }

    /// Returns the size in bytes of one read or write of a temporary file.
    pub fn block_bytes(&self) -> usize {
        (self.threshold / 64).clamp(64, 256 << 10)
    }

    /// Returns the maximum number of files to merge at once. Each file needs two blocks, one in use
    /// and one being read, and together they should take at most a quarter of the spill threshold.
    pub fn merge_fan_in(&self) -> usize {
        (self.threshold / 4 / (2 * self.block_bytes())).clamp(2, 64)
    }
}

/// The memory reserved for buffered rows or groups, released gradually as they are emitted.
#[derive(Debug, Default)]
pub struct OutputReservation {
    bytes: usize,
    count: usize,
}

impl OutputReservation {
    pub fn add(&mut self, bytes: usize, count: usize) {
        self.bytes += bytes;
        self.count += count;
    }

    /// Returns the share of `count` emitted rows or groups to the statement's `memory` account,
    /// assuming that they are of average size.
    pub fn release(&mut self, count: usize, memory: &Memory) {
        let bytes = if count < self.count { self.bytes / self.count * count } else { self.bytes };
        self.bytes -= bytes;
        self.count = self.count.saturating_sub(count);
        memory.release(bytes);
    }
}

/// Returns the bytes to reserve for a buffered row.
pub fn row_bytes(row: &[Datum]) -> usize {
    ROW_BYTES + row.iter().map(Datum::memory_bytes).sum::<usize>()
}

impl Memory {
    /// Creates an account that can reserve up to `limit` bytes, subject to `budget`.
    #[inline]
    pub fn new(limit: usize, budget: &Rc<Budget>) -> Memory {
        Memory {
            used: Cell::new(0),
            detached: Cell::new(0),
            limit,
            budget: budget.clone(),
            spill: None,
            overcommits: Cell::new(false),
            waits_for_disk: Cell::new(false),
        }
    }

    /// Enables spilling to temporary files in `space` once the statement holds more than
    /// `threshold` bytes, or half of its role's limit.
    #[must_use]
    pub fn with_spill(mut self, space: &SpillSpace, threshold: usize) -> Memory {
        let threshold = threshold.min(self.budget.role_limit() / 2);
        let space = space.limited_by(self.budget.temp_file_limit());
        self.spill = Some(Spill { space, threshold });
        self
    }

    /// Returns the number of bytes that the account can reserve in all.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the size in bytes of each of the few buffers through which a large write passes its
    /// rows. It shrinks with the free memory of the budget.
    pub fn buffer_bytes(&self) -> usize {
        let share = (self.budget.free() / BUFFERS_PER_FREE).max(BUFFER_BYTES_MIN);
        share.min(self.limit / BUFFERS_PER_LIMIT)
    }

    /// Returns the size of the rows at which a procedural statement writes a batch, in bytes.
    pub(crate) fn batch_bytes(&self) -> usize {
        self.buffer_bytes().clamp(1, BATCH_BYTES_MAX)
    }

    /// Returns the spill configuration, or `None` if operators must fail instead of spilling.
    pub fn spill(&self) -> Option<&Spill> {
        self.spill.as_ref()
    }

    /// Returns an empty spool that continues in a temporary file, or `None` if spilling is not
    /// enabled.
    pub fn spool(&self) -> Option<Spool> {
        let Spill { space, threshold } = self.spill.as_ref()?;
        Some(SpoolSpace::new(&self.budget, space, *threshold).spool())
    }

    /// Returns whether an operator that holds `held` bytes should spill, because memory is running
    /// short and its share is large enough to matter. Requires temporary files to be enabled.
    pub fn should_spill(&self, held: usize) -> bool {
        self.is_short(held)
            || (self.spill.is_some()
                && held > 0
                && basalt_runtime::buggify!("exec: memory is short"))
    }

    /// Like [`Memory::should_spill`], but the simulator never forces the result.
    pub fn is_short(&self, held: usize) -> bool {
        let Some(Spill { threshold, .. }) = self.spill else { return false };
        // Leave a quarter of each budget for other statements.
        let is_under_pressure =
            || self.used.get() + self.detached.get() > threshold || self.budget.exceeds_quarters(3);
        held > threshold / MIN_SPILL_DIVISOR && is_under_pressure()
    }

    /// Runs `reserve` and returns its result. If spilling is enabled, its reservations may exceed
    /// the memory limits, so the caller must check [`Memory::should_spill`] soon afterward and
    /// spill if necessary.
    pub fn overcommit<T>(&self, reserve: impl FnOnce() -> T) -> T {
        let before = self.overcommits.replace(self.spill.is_some());
        let held = reserve();
        self.overcommits.set(before);
        held
    }

    /// Runs `work` and returns its result. Adjusts `held`, an operator's count of its own reserved
    /// bytes, by the net number of bytes that `work` reserved.
    pub fn track<T>(&self, held: &mut usize, work: impl FnOnce() -> T) -> T {
        let before = self.used();
        let done = work();
        *held = (*held + self.used()).saturating_sub(before);
        done
    }

    /// Like [`Memory::track`], for `work` whose reservations outlive the operator that calls it.
    /// The `held` bytes count toward the limits, but only such work can see or release them.
    pub fn detach<T>(&self, held: &mut usize, work: impl FnOnce() -> T) -> T {
        self.detached.set(self.detached.get() - *held);
        self.used.set(self.used.get() + *held);
        let done = self.track(held, work);
        self.used.set(self.used.get() - *held);
        self.detached.set(self.detached.get() + *held);
        done
    }

    /// Records that the statement is blocked on temporary file I/O or on the rows of a motion,
    /// whose arrival wakes its task.
    pub fn wait_for_disk(&self) {
        self.waits_for_disk.set(true);
    }

    /// Returns whether the statement has blocked on temporary file I/O since the last call, and
    /// resets that flag.
    pub fn take_disk_wait(&self) -> bool {
        self.waits_for_disk.take()
    }

    /// Reserves `bytes`. Fails with 53200 if that exceeds the account's limit or its budget.
    pub fn reserve(&self, bytes: usize) -> SqlResult<()> {
        if self.overcommits.get() {
            self.charge(bytes);
            return Ok(());
        }
        let used = self.used.get().saturating_add(bytes);
        let total = used.saturating_add(self.detached.get());
        if total > self.limit {
            return Err(self.limit_error());
        }
        self.budget.reserve(bytes, total)?;
        self.used.set(used);
        Ok(())
    }

    #[cold]
    fn limit_error(&self) -> SqlError {
        let detail = format!("The statement needs more than {} bytes of memory.", self.limit);
        out_of_memory().with_detail(detail).with_hint(SIZE_LIMIT_HINT)
    }

    /// Reserves `bytes` regardless of all limits, for memory that is bounded by other means.
    pub fn charge(&self, bytes: usize) {
        self.budget.charge(bytes);
        self.used.set(self.used.get() + bytes);
    }

    /// Returns another account in the same budget, with `bytes` reserved for values that pass
    /// through an operator. They cannot spill, so they do not count toward this account's limit.
    pub fn reserve_separately(&self, bytes: usize) -> SqlResult<Memory> {
        let memory = Memory::new(usize::MAX, &self.budget);
        memory.reserve(bytes).map(|()| memory)
    }

    /// Reserves memory for a buffered row.
    pub fn reserve_row(&self, row: &[Datum]) -> SqlResult<()> {
        self.reserve(row_bytes(row))
    }

    /// Reserves memory for a map entry: the length of its encoded `key` plus a fixed overhead.
    /// Fails with 53200 if that exceeds a memory limit.
    pub fn reserve_key(&self, key: &[u8]) -> SqlResult<()> {
        self.reserve(ROW_BYTES + key.len())
    }

    /// Releases `bytes`, or all reserved bytes if there are fewer.
    #[inline]
    pub fn release(&self, bytes: usize) {
        let released = bytes.min(self.used.get());
        if released > 0 {
            self.used.set(self.used.get() - released);
            self.budget.release(released);
        }
    }

    /// Releases any reserved memory above `bytes`.
    pub fn shrink_to(&self, bytes: usize) {
        self.release(self.used().saturating_sub(bytes));
    }

    /// Moves up to `bytes` of reserved memory from `other` to this account. Panics if they use
    /// different budgets.
    pub fn transfer_from(&self, other: &Memory, bytes: usize) {
        assert!(Rc::ptr_eq(&self.budget, &other.budget), "the accounts have different budgets");
        let bytes = bytes.min(other.used());
        other.used.set(other.used() - bytes);
        self.used.set(self.used() + bytes);
    }

    pub fn used(&self) -> usize {
        self.used.get()
    }

    pub fn budget(&self) -> &Rc<Budget> {
        &self.budget
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        *self.used.get_mut() += self.detached.take();
        self.release(self.used());
    }
}
