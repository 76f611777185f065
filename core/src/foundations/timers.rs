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
pub const SWEEP_MIN_TIMERS: usize = 64;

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

    /// Returns the number of timers, including abandoned ones that have not been swept.
    #[cfg(feature = "testing")]
    pub fn count(&self) -> usize {
        self.queue.len()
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
