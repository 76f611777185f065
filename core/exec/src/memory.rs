//! The bounds on what one statement keeps in memory, and on what all of them do.

use std::cell::Cell;
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_storage::{TemporaryFile, TemporarySpace};
use basalt_types::Datum;

/// Bytes of the vector that holds a row, and of its place in a list or tree.
const ROW_BYTES: usize = 48;
/// An operator keeps at least this part of what a statement may before it writes to the disk, whatever others keep.
const SMALLEST_PART: usize = 16;

/// Counts what sorts, groups, joins and changes of one statement keep. What an operator drops
/// early may be counted until the statement ends.
#[derive(Debug)]
pub struct Memory {
    used: Cell<usize>,
    limit: usize,
    pool: Rc<Pool>,
    spill: Option<Spill>,
    /// More may be counted now than there is.
    overcommits: Cell<bool>,
    waits_for_disk: Cell<bool>,
}

/// Where operators write what they have no room for.
#[derive(Debug)]
pub struct Spill {
    space: TemporarySpace,
    /// Operators that can do with less memory do so from so many bytes on. Others go on up to the limit.
    from: usize,
}

impl Spill {
    pub fn file(&self) -> TemporaryFile {
        self.space.file()
    }

    /// Bytes that are written or read at once.
    pub fn block_bytes(&self) -> usize {
        (self.from / 64).clamp(64, 256 << 10)
    }

    /// Files that are read at the same time. Of each a block is used while the next one comes: together that is no more
    /// than a quarter of `from`.
    pub fn files_at_once(&self) -> usize {
        (self.from / 4 / (2 * self.block_bytes())).clamp(2, 64)
    }
}

/// Counts what all statements of an instance keep together, of one kind.
#[derive(Debug)]
pub struct Pool {
    used: Cell<usize>,
    limit: Cell<usize>,
    /// What is kept, as an error names it.
    what: &'static str,
}

impl Pool {
    pub fn new(limit: usize, what: &'static str) -> Rc<Pool> {
        Rc::new(Pool { used: Cell::new(0), limit: Cell::new(limit), what })
    }

    pub fn used(&self) -> usize {
        self.used.get()
    }

    /// From now on; what is kept beyond it stays.
    pub fn set_limit(&self, limit: usize) {
        self.limit.set(limit);
    }
}

/// Bytes that are counted for rows or groups which go on one after the other.
#[derive(Debug, Default)]
pub struct HeldBytes {
    bytes: usize,
    count: usize,
}

impl HeldBytes {
    pub fn add(&mut self, bytes: usize, count: usize) {
        self.bytes += bytes;
        self.count += count;
    }

    /// Gives back what so many of them take on average.
    pub fn release(&mut self, count: usize, memory: &Memory) {
        let bytes = if count < self.count { self.bytes / self.count * count } else { self.bytes };
        self.bytes -= bytes;
        self.count = self.count.saturating_sub(count);
        memory.give(bytes);
    }
}

/// Bytes that a kept row is counted with.
pub fn row_bytes(row: &[Datum]) -> usize {
    ROW_BYTES + row.iter().map(Datum::memory_bytes).sum::<usize>()
}

impl Memory {
    /// The memory of a statement that may keep `limit` bytes, as long as the pool has them.
    pub fn new(limit: usize, pool: &Rc<Pool>) -> Memory {
        Memory {
            used: Cell::new(0),
            limit,
            pool: pool.clone(),
            spill: None,
            overcommits: Cell::new(false),
            waits_for_disk: Cell::new(false),
        }
    }

    /// From so many bytes on, operators that can write what they keep to temporary files.
    #[must_use]
    pub fn spilling(mut self, space: &TemporarySpace, from: usize) -> Memory {
        self.spill = Some(Spill { space: space.clone(), from });
        self
    }

    /// Where operators write what they have no room for; `None`: they fail.
    pub fn spill(&self) -> Option<&Spill> {
        self.spill.as_ref()
    }

    /// Whether an operator that keeps so many bytes is to write them to the disk: there is little left, and they are worth
    /// it. Never where it cannot.
    pub fn is_short(&self, kept: usize) -> bool {
        let Some(Spill { from, .. }) = self.spill else { return false };
        // Other statements need some, too.
        let of_all = self.pool.limit.get() / 4 * 3;
        let is_much = self.used.get() > from || self.pool.used.get() > of_all;
        (is_much && kept > from / SMALLEST_PART)
            || (kept > 0 && basalt_runtime::buggify!("exec: memory is short"))
    }

    /// Runs `keep` with the limits lifted, if there are temporary files: the caller has to ask [`Memory::is_short`] soon, and
    /// to spill then. Without temporary files the limits hold.
    pub fn overcommit<T>(&self, keep: impl FnOnce() -> T) -> T {
        let before = self.overcommits.replace(self.spill.is_some());
        let kept = keep();
        self.overcommits.set(before);
        kept
    }

    /// Runs `work`, and adds to `kept` what it has counted, less what it has given back.
    pub fn measured<T>(&self, kept: &mut usize, work: impl FnOnce() -> T) -> T {
        let before = self.used();
        let done = work();
        *kept = (*kept + self.used()).saturating_sub(before);
        done
    }

    /// Notes that the statement has nothing to do until an operation on a temporary file ends, which wakes its task.
    pub fn wait_for_disk(&self) {
        self.waits_for_disk.set(true);
    }

    /// Whether it was noted since the last call.
    pub fn takes_disk_wait(&self) -> bool {
        self.waits_for_disk.take()
    }

    /// Counts bytes about to be kept; 53200 when they are too many.
    pub fn take(&self, bytes: usize) -> SqlResult<()> {
        let used = self.used.get().saturating_add(bytes);
        let overcommits = self.overcommits.get();
        if used > self.limit && !overcommits {
            let detail = format!("The statement needs more than {} bytes of memory.", self.limit);
            return Err(out_of_memory().with_detail(detail));
        }
        let together = self.pool.used.get().saturating_add(bytes);
        if together > self.pool.limit.get() && !overcommits {
            let (limit, what) = (self.pool.limit.get(), self.pool.what);
            let detail = format!("{what} need more than {limit} bytes together.");
            return Err(out_of_memory().with_detail(detail).with_hint("Retry the statement."));
        }
        self.used.set(used);
        self.pool.used.set(together);
        Ok(())
    }

    /// Counts a row about to be kept.
    pub fn take_row(&self, row: &[Datum]) -> SqlResult<()> {
        self.take(row_bytes(row))
    }

    /// Counts an entry of a tree keyed by bytes.
    pub fn take_key(&self, key: &[u8]) -> SqlResult<()> {
        self.take(ROW_BYTES + key.len())
    }

    /// Gives back what was counted.
    pub fn give(&self, bytes: usize) {
        let given = bytes.min(self.used.get());
        self.used.set(self.used.get() - given);
        self.pool.used.set(self.pool.used.get() - given);
    }

    /// Gives back what is counted beyond so many bytes.
    pub fn keep_at_most(&self, bytes: usize) {
        self.give(self.used().saturating_sub(bytes));
    }

    /// Takes over so many bytes, or all there are, of what another one of the same pool has counted.
    pub fn take_over(&self, other: &Memory, bytes: usize) {
        assert!(Rc::ptr_eq(&self.pool, &other.pool), "bytes of another pool");
        let bytes = bytes.min(other.used());
        other.used.set(other.used() - bytes);
        self.used.set(self.used() + bytes);
    }

    pub fn used(&self) -> usize {
        self.used.get()
    }

    pub fn pool(&self) -> &Rc<Pool> {
        &self.pool
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.give(self.used());
    }
}

fn out_of_memory() -> SqlError {
    SqlError::new(SqlState::OutOfMemory, "out of memory")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_share_what_there_is() {
        let pool = Pool::new(100, "All");
        let one = Memory::new(80, &pool);
        one.take(80).unwrap();
        assert!(one.take(1).unwrap_err().fields.detail.unwrap().contains("more than 80 bytes"));
        let other = Memory::new(80, &pool);
        other.take(20).unwrap();
        assert!(other.take(1).unwrap_err().fields.detail.unwrap().contains("100 bytes together"));
        one.give(10);
        other.take(10).unwrap();
        drop(one);
        assert_eq!((pool.used(), other.used()), (30, 30));
        let third = Memory::new(80, &pool);
        third.take_over(&other, usize::MAX);
        third.keep_at_most(20);
        assert_eq!((pool.used(), other.used(), third.used()), (20, 0, 20));
        third.give(1_000);
        assert_eq!(pool.used(), 0);
    }
}
