//! Blocking calls and long computations, on a thread of their own.

use std::panic::resume_unwind;
use std::time::Duration;

use crate::{Error, fiber, internal};

/// The longest interval at which a fiber checks whether its thread has finished.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(10);

/// Runs `work` on a new thread, and pauses the current fiber until it returns. `work` cannot use
/// the database. Its panic continues in the caller. If the fiber is canceled, the thread runs on.
///
/// In a simulation, `work` runs on the calling fiber, so that runs stay repeatable.
///
/// # Errors
/// `53000` if no thread can be started.
pub fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    if internal::info()?.is_simulated {
        fiber::yield_now();
        return Ok(work());
    }
    let thread = std::thread::Builder::new().name("plugin-worker".to_owned()).spawn(work);
    let thread = thread.map_err(|error| {
        Error::with_sqlstate("53000", format!("cannot start a thread: {error}"))
    })?;
    let mut interval = Duration::from_micros(100);
    while !thread.is_finished() {
        fiber::sleep(interval);
        interval = POLL_INTERVAL_MAX.min(interval * 2);
    }
    Ok(thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
}
