//! The cancellation of background jobs. See [`PicoContext::register_job`](crate::PicoContext::register_job).

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::{Rc, Weak};
use std::time::Duration;

use crate::fiber::Signal;
use crate::time::Instant;

/// The reason why a wait ended without a cancellation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The time has passed.
    Timeout,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("timeout")
    }
}

impl std::error::Error for Error {}

/// The means by which a job learns that it should return.
///
/// ```no_run
/// # use std::time::Duration;
/// # fn job(token: basalt_plugin::background::CancellationToken) {
/// while token.wait_timeout(Duration::from_secs(1)).is_err() {
///     // Do one round of work.
/// }
/// # }
/// ```
pub struct CancellationToken(Rc<Job>);

struct Job {
    tag: String,
    is_cancelled: Cell<bool>,
    is_running: Cell<bool>,
    /// The signal of a change in either flag.
    changed: Signal,
}

/// The jobs of one service.
#[derive(Default)]
pub(crate) struct Jobs(RefCell<Vec<Weak<Job>>>);

impl CancellationToken {
    /// Waits until the job is canceled, and then returns `Ok`.
    ///
    /// # Errors
    /// [`Error::Timeout`] if `timeout` passes first.
    pub fn wait_timeout(&self, timeout: Duration) -> Result<(), Error> {
        let is_cancelled =
            self.0.changed.wait_until(Some(Instant::now() + timeout), || self.is_cancelled());
        if is_cancelled { Ok(()) } else { Err(Error::Timeout) }
    }

    /// Returns whether the job has been canceled.
    pub fn is_cancelled(&self) -> bool {
        self.0.is_cancelled.get()
    }

    /// Runs `job` unless it has been canceled before its start.
    pub(crate) fn run(&self, job: impl FnOnce(CancellationToken)) {
        struct Running<'a>(&'a Job);

        impl Drop for Running<'_> {
            fn drop(&mut self) {
                self.0.is_running.set(false);
                self.0.changed.wake();
            }
        }

        if !self.is_cancelled() {
            self.0.is_running.set(true);
            let _running = Running(&self.0);
            job(CancellationToken(self.0.clone()));
        }
    }
}

impl Jobs {
    pub fn add(&self, tag: &str) -> CancellationToken {
        let (is_cancelled, is_running) = Default::default();
        let job =
            Rc::new(Job { tag: tag.to_owned(), is_cancelled, is_running, changed: Signal::new() });
        let jobs = &mut *self.0.borrow_mut();
        jobs.retain(|job| job.strong_count() > 0);
        jobs.push(Rc::downgrade(&job));
        CancellationToken(job)
    }

    /// Cancels the jobs with `tag`, or all jobs. Returns whether they have ended within `timeout`.
    pub fn cancel(&self, tag: Option<&str>, timeout: Duration) -> bool {
        let mut jobs: Vec<Rc<Job>> = self.0.borrow().iter().filter_map(Weak::upgrade).collect();
        jobs.retain(|job| tag.is_none_or(|tag| tag == job.tag));
        for job in &jobs {
            job.is_cancelled.set(true);
            job.changed.wake();
        }
        let deadline = Some(Instant::now() + timeout);
        jobs.iter().all(|job| job.changed.wait_until(deadline, || !job.is_running.get()))
    }
}
