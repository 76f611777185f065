//! Tests of the timer queue.

use basalt_runtime::{Executor, Mono};

use basalt_core::internals::{SWEEP_MIN_TIMERS, Timers, wait};

#[test]
fn abandoned_timers_are_removed() {
    let (mut timers, mut executor) = (Timers::default(), Executor::new());
    let spawner = executor.spawner();
    let slept = [1, 2].map(|at| timers.sleep_until(&spawner, Mono(at << 40)));
    spawner.spawn(async move { drop(wait::join(slept).await) });
    executor.run_until_stalled();
    let mut waited: Vec<_> =
        (0..100).map(|at| timers.deadline(&spawner, Mono((2 << 40) + at))).collect();
    for at in 0..10_000 {
        drop(timers.deadline(&spawner, Mono((3 << 40) + at)));
        assert!(timers.count() <= SWEEP_MIN_TIMERS + 2 * 102, "{}", timers.count());
    }
    assert_eq!(
        timers.sleeping_tasks(),
        1,
        "one task sleeps on two timers, and deadlines do not count"
    );
    drop(executor);
    assert_eq!(timers.sleeping_tasks(), 0);
    waited.truncate(1);
    // Adding a timer sweeps the abandoned ones if a sweep is due.
    drop(timers.deadline(&spawner, Mono(3 << 40)));
    timers.fire(Mono(4 << 40));
    assert_eq!(timers.next_wake(), Mono::NEVER);
}
