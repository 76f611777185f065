//! Waiting for a time, as a completion.

use std::collections::{BTreeMap, BTreeSet};

use basalt_runtime::{Completion, Mono, Resolver, Spawner};

/// Who waits for a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// A task that waits for nothing else.
    Sleep,
    /// A task that waits for something, but no longer than until then.
    Deadline,
}

#[derive(Debug)]
struct Timer {
    kind: Kind,
    resolver: Resolver<()>,
}

/// Timers that somebody waits for, by time.
#[derive(Debug, Default)]
pub struct Timers {
    /// The second part of the key keeps two timers of one time apart, first asked first woken.
    queue: BTreeMap<(Mono, u64), Timer>,
    next: u64,
    /// Timers that were still waited for when the rest was cleared away.
    kept: usize,
}

/// Fewer timers than this are not worth a look at who still waits.
const FEW: usize = 64;

impl Timers {
    /// A completion that resolves at `at`, or in the next turn if that has passed. The task that awaits it
    /// waits for nothing else.
    pub fn sleep_until(&mut self, spawner: &Spawner, at: Mono) -> Completion<()> {
        self.add(spawner, at, Kind::Sleep)
    }

    /// As [`Timers::sleep_until`], for a task that waits for something else too.
    pub fn deadline(&mut self, spawner: &Spawner, at: Mono) -> Completion<()> {
        self.add(spawner, at, Kind::Deadline)
    }

    fn add(&mut self, spawner: &Spawner, at: Mono, kind: Kind) -> Completion<()> {
        self.clear_abandoned();
        let (completion, resolver) = spawner.completion();
        self.queue.insert((at, self.next), Timer { kind, resolver });
        self.next += 1;
        completion
    }

    /// Lets timers go that nobody waits for any more, most of them deadlines of statements that ended in
    /// time. It looks at all of them, each time they have doubled: so there are at most twice as many as are
    /// waited for, and a few, and a timer costs two looks.
    fn clear_abandoned(&mut self) {
        if self.queue.len() < FEW + 2 * self.kept {
            return;
        }
        self.queue.retain(|_, timer| !timer.resolver.is_abandoned());
        self.kept = self.queue.len();
    }

    /// Wakes everyone whose time has come.
    pub fn fire(&mut self, now: Mono) {
        while let Some(entry) = self.queue.first_entry() {
            if entry.key().0 > now {
                break;
            }
            entry.remove().resolver.resolve(());
        }
    }

    /// Tasks asleep: those that wait for nothing but a time, or for several.
    pub fn asleep(&self) -> usize {
        let sleepers = self.queue.values().filter(|timer| timer.kind == Kind::Sleep);
        sleepers.filter_map(|timer| timer.resolver.waiter()).collect::<BTreeSet<_>>().len()
    }

    /// When [`Timers::fire`] should be called next.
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
    fn timers_that_nobody_waits_for_are_let_go() {
        let (mut timers, mut executor) = (Timers::default(), Executor::new());
        let spawner = executor.spawner();
        let slept = [1, 2].map(|at| timers.sleep_until(&spawner, Mono(at << 40)));
        spawner.spawn(async move { drop(wait::join(slept).await) });
        executor.run_until_stalled();
        let mut waited: Vec<_> =
            (0..100).map(|at| timers.deadline(&spawner, Mono((2 << 40) + at))).collect();
        for at in 0..10_000 {
            drop(timers.deadline(&spawner, Mono((3 << 40) + at)));
            assert!(timers.queue.len() <= FEW + 2 * 102, "{}", timers.queue.len());
        }
        assert_eq!(
            timers.asleep(),
            1,
            "one task waits for two of them, the others wait for something else"
        );
        drop(executor);
        assert_eq!(timers.asleep(), 0);
        waited.truncate(1);
        timers.clear_abandoned();
        timers.fire(Mono(4 << 40));
        assert_eq!(timers.next_wake(), Mono::NEVER);
    }
}
