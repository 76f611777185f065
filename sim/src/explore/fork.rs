//! Runs work in copies of this process, so that every run starts from one prepared cluster.
//!
//! A cluster contains suspended tasks, and so cannot be cloned in any other way.

#![allow(unsafe_code, reason = "the process is forked")]

use std::collections::VecDeque;
use std::io::{self, PipeReader, Read, Write};
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The real time after which a child is taken to be in an endless loop, in seconds.
const SECONDS_MAX: u32 = 600;

/// A running copy of this process. Dropping it ends the copy.
struct Child {
    pid: libc::pid_t,
    output: PipeReader,
}

impl Child {
    /// Starts a copy of this process, which sends the result of `work` to its parent and exits.
    fn start<R: Serialize>(work: impl FnOnce() -> R) -> io::Result<Child> {
        let (output, mut input) = io::pipe()?;
        // SAFETY: The caller of `for_each` has no other running thread, so no lock is held.
        match unsafe { libc::fork() } {
            -1 => Err(io::Error::last_os_error()),
            0 => {
                // SAFETY: The call has no precondition.
                unsafe { libc::alarm(SECONDS_MAX) };
                let report = || input.write_all(&serde_json::to_vec(&work())?);
                let is_reported = matches!(catch_unwind(AssertUnwindSafe(report)), Ok(Ok(())));
                // SAFETY: The child must not run the parent's destructors, or flush its buffers.
                unsafe { libc::_exit((!is_reported).into()) }
            }
            pid => Ok(Child { pid, output }),
        }
    }

    /// Waits for the child's result. Returns `None` if it has died without one.
    fn result<R: DeserializeOwned>(mut self) -> io::Result<Option<R>> {
        let mut bytes = Vec::new();
        self.output.read_to_end(&mut bytes)?;
        Ok(serde_json::from_slice(&bytes).ok())
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // SAFETY: The ID is that of a child that has not been waited for, so it cannot be reused.
        unsafe {
            libc::kill(self.pid, libc::SIGKILL);
            libc::waitpid(self.pid, std::ptr::null_mut(), 0);
        }
    }
}

/// Calls `work` for each of `items` in a new copy of this process, up to `jobs` at a time. Passes
/// the results to `on_result` in order, with `None` for a copy that has died.
///
/// Every other thread of the process must be blocked outside the allocator, as in a `join`.
pub fn for_each<T, R: Serialize + DeserializeOwned>(
    items: Vec<T>,
    jobs: usize,
    mut work: impl FnMut(&T) -> R,
    mut on_result: impl FnMut(T, Option<R>) -> ControlFlow<()>,
) -> io::Result<()> {
    let (mut items, mut running) = (items.into_iter(), VecDeque::new());
    loop {
        while running.len() < jobs.max(1)
            && let Some(item) = items.next()
        {
            running.push_back((Child::start(|| work(&item))?, item));
        }
        let Some((child, item)) = running.pop_front() else { return Ok(()) };
        if on_result(item, child.result()?).is_break() {
            return Ok(());
        }
    }
}
