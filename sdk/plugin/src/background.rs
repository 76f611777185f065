//! The cancellation of background jobs. See
//! [`PicoContext::register_job`](crate::PicoContext::register_job).

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::{Rc, Weak};
use std::time::Duration;

use crate::ServiceId;
use crate::fiber::Signal;
use crate::runtime::context_of;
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

/// The outcome of [`cancel_jobs_by_tag`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct JobCancellationResult {
    /// The number of jobs that were canceled.
    pub n_total: u32,
    /// The number of those jobs that were still running when the time had passed.
    pub n_timeouts: u32,
}

/// Calls [`PicoContext::register_job`](crate::PicoContext::register_job) for `service`.
///
/// # Errors
/// `55000` unless the caller is code of that service.
pub fn register_job<F>(service: &ServiceId, job: F) -> Result<(), crate::Error>
where
    F: FnOnce(CancellationToken) + 'static,
{
    context_of(service)?.register_job(job)
}

/// Like [`register_job`], for a job that can be canceled by its `tag`.
pub fn register_tagged_job<F>(service: &ServiceId, job: F, tag: &str) -> Result<(), crate::Error>
where
    F: FnOnce(CancellationToken) + 'static,
{
    context_of(service)?.register_tagged_job(job, tag)
}

/// Cancels the jobs of `service` that have `tag`, and waits up to `timeout` for them to return.
///
/// # Errors
/// `55000` if that is not a running service of this plugin.
pub fn cancel_jobs_by_tag(
    service: &ServiceId,
    tag: &str,
    timeout: Duration,
) -> Result<JobCancellationResult, crate::Error> {
    Ok(context_of(service)?.jobs().cancel(Some(tag), timeout))
}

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

    /// Cancels the jobs with `tag`, or all jobs, and waits up to `timeout` for them to end.
    pub fn cancel(&self, tag: Option<&str>, timeout: Duration) -> JobCancellationResult {
        let mut jobs: Vec<Rc<Job>> = self.0.borrow().iter().filter_map(Weak::upgrade).collect();
        jobs.retain(|job| tag.is_none_or(|tag| tag == job.tag));
        for job in &jobs {
            job.is_cancelled.set(true);
            job.changed.wake();
        }
        let deadline = Some(Instant::now() + timeout);
        let late =
            jobs.iter().filter(|job| !job.changed.wait_until(deadline, || !job.is_running.get()));
        JobCancellationResult { n_total: jobs.len() as u32, n_timeouts: late.count() as u32 }
    }
}
