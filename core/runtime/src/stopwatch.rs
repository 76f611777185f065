//! An optional clock for the times of plan nodes in `EXPLAIN ANALYZE`.
//!
//! The time of [`Now`](crate::Now) stands still during a turn, in which many nodes run. A host may
//! therefore lend its monotonic clock to the thread of an instance. The readings are only printed,
//! and no decision depends on them. The simulator and a host that records a run lend none, because
//! the printed times would differ in a replay.

use std::cell::Cell;

use crate::time::Mono;

/// A function that reads a monotonic clock.
pub type Clock = fn() -> Mono;

thread_local! {
    static CLOCK: Cell<Option<Clock>> = const { Cell::new(None) };
}

/// Makes `clock` the stopwatch of this thread, or removes the stopwatch for `None`.
pub fn install(clock: Option<Clock>) {
    CLOCK.set(clock);
}

/// Returns the current time, or `None` if this thread has no stopwatch.
pub fn read() -> Option<Mono> {
    CLOCK.get().map(|clock| clock())
}
