//! Buffers and sorts for rows that may not fit in memory, and their temporary files.

pub(super) mod external_sort;
pub(super) mod key_set;
pub(super) mod record_queue;
pub(super) mod row_store;
pub mod spill_file;
pub mod spool;

use std::task::Poll;

use basalt_base::SqlResult;

/// A function that suspends a routine until temporary file I/O may have made progress.
pub type DiskWait<'a> = &'a dyn Fn() -> SqlResult<()>;

/// Calls `poll` until it is ready, with a `wait` between two calls.
pub fn wait_for<T>(
    wait: DiskWait<'_>,
    mut poll: impl FnMut() -> Poll<SqlResult<T>>,
) -> SqlResult<T> {
    loop {
        match poll() {
            Poll::Ready(result) => return result,
            Poll::Pending => wait()?,
        }
    }
}
