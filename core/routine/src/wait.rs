//! The waits of user code that depend only on time and on the scheduler.

use std::time::Duration;

use crate::engine::RoutineEngine;

/// Sleeps for `time`.
pub async fn pause_for(engine: &dyn RoutineEngine, time: Duration) {
    engine.timer(engine.now() + time).await;
}

/// Yields until the scheduler gives this task a time slice in a later turn.
pub async fn next_turn(engine: &dyn RoutineEngine) {
    engine.enqueue().await;
}
