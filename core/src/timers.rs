//! Timers for tasks, exposed as completions.

use std::collections::{BTreeMap, BTreeSet};

use basalt_runtime::{Completion, Mono, Resolver, Spawner};

/// The purpose of a timer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TimerKind {
    /// A sleep: the task waits only for the timer.
    Sleep,
    /// A timeout on a wait for something else.
    Deadline,
}

#[derive(Debug)]
struct Timer {
    kind: TimerKind,
    resolver: Resolver<()>,
}

/// The pending timers, ordered by expiration time.
#[derive(Debug, Default)]
pub struct Timers {
    /// The timers by expiration time and sequence number, so that simultaneous timers fire in
    /// creation order.
    queue: BTreeMap<(Mono, u64), Timer>,
    next: u64,
    /// The number of timers that survived the last sweep for abandoned ones.
    live_after_sweep: usize,
}

/// The number of timers below which abandoned ones are not swept.
const SWEEP_MIN_TIMERS: usize = 64;

impl Timers {
    /// Returns a completion that resolves at `at`, or in the next turn if that time has passed. The
    /// awaiting task counts as asleep.
    pub fn sleep_until(&mut self, spawner: &Spawner, at: Mono) -> Completion<()> {
        self.add(spawner, at, TimerKind::Sleep)
    }

    /// Returns a completion that resolves at `at`, for use as the timeout of another wait. The
    /// awaiting task is not counted by [`Timers::sleeping_tasks`].
    pub fn deadline(&mut self, spawner: &Spawner, at: Mono) -> Completion<()> {
        self.add(spawner, at, TimerKind::Deadline)
    }

    fn add(&mut self, spawner: &Spawner, at: Mono, kind: TimerKind) -> Completion<()> {
        self.clear_abandoned();
        let (completion, resolver) = spawner.completion();
        self.queue.insert((at, self.next), Timer { kind, resolver });
        self.next += 1;
        completion
    }

    /// Removes abandoned timers, which are mostly the timeouts of statements that finished in time.
    /// The sweep runs whenever the queue has doubled, so the amortized cost per timer is constant
    /// and the queue stays within about twice the live timers of the last sweep.
    fn clear_abandoned(&mut self) {
        if self.queue.len() < SWEEP_MIN_TIMERS + 2 * self.live_after_sweep {
            return;
        }
        self.queue.retain(|_, timer| !timer.resolver.is_abandoned());
        self.live_after_sweep = self.queue.len();
    }

    /// Fires all timers that have expired by `now`.
    pub fn fire(&mut self, now: Mono) {
        while let Some(entry) = self.queue.first_entry() {
            if entry.key().0 > now {
                break;
            }
            entry.remove().resolver.resolve(());
        }
    }

    /// Returns the number of tasks that are waiting only for sleep timers.
    pub fn sleeping_tasks(&self) -> usize {
        let sleepers = self.queue.values().filter(|timer| timer.kind == TimerKind::Sleep);
        sleepers.filter_map(|timer| timer.resolver.waiter()).collect::<BTreeSet<_>>().len()
    }

    /// Returns the time at which [`Timers::fire`] must be called next.
    pub fn next_wake(&self) -> Mono {
        self.queue.first_key_value().map_or(Mono::NEVER, |((at, _), _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait;
    use basalt_runtime::Executor;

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
            assert!(timers.queue.len() <= SWEEP_MIN_TIMERS + 2 * 102, "{}", timers.queue.len());
        }
        assert_eq!(
            timers.sleeping_tasks(),
            1,
            "one task sleeps on two timers, and deadlines do not count"
        );
        drop(executor);
        assert_eq!(timers.sleeping_tasks(), 0);
        waited.truncate(1);
        timers.clear_abandoned();
        timers.fire(Mono(4 << 40));
        assert_eq!(timers.next_wake(), Mono::NEVER);
    }
}
