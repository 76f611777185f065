//! Replies that wait for a Raft log entry to commit.
//!
//! Each waiter names an entry by index and term, in the log of a replica set or of the ring. While
//! the member that proposed the entry is the leader, its commit index releases the waiters. After
//! it loses leadership, the next leader may either commit the entry or overwrite it. The term of
//! the entry that is eventually applied at that index shows which happened, so waiters are kept
//! until a deadline before their outcome is reported as unknown:
//!
//! ```text
//!   waiters, by index:   [5 t2]     [6 t2]   [7 t2]    the leader of term 2 steps down
//!   applied next:         5 t2       6 t3              replicated by the leader of term 3
//!   outcome:             Committed  Overwritten        7 too, because terms never decrease
//! ```

use std::collections::VecDeque;

use basalt_base::{LogIndex, Term};
use basalt_runtime::{Mono, Resolver};

/// The outcome of waiting for a log entry to commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryOutcome {
    Committed,
    /// A different entry was committed at this index, so the awaited entry has no effect.
    Overwritten,
    /// The entry may or may not have been committed, and this member cannot find out.
    Unknown,
}

/// A callback that receives the outcome of a log entry.
pub trait CommitWaiter {
    /// Reports that leadership was lost, so the entry is in doubt. The wait continues.
    fn mark_in_doubt(&self) {}

    /// Ends the wait with the entry's outcome.
    fn release(self: Box<Self>, release: EntryOutcome);
}

impl CommitWaiter for Resolver<EntryOutcome> {
    fn release(self: Box<Self>, release: EntryOutcome) {
        self.resolve(release);
    }
}

struct PendingWaiter {
    index: LogIndex,
    /// The term of the entry at `index`.
    term: Term,
    waiter: Box<dyn CommitWaiter>,
    /// The deadline of the wait. `Mono::NEVER` until the proposing leader steps down.
    deadline: Mono,
}

/// The waiters for uncommitted entries of one Raft log.
#[derive(Default)]
pub struct CommitWaiters {
    /// Waiters for entries of the current leadership term, ordered by log index.
    waiting: VecDeque<PendingWaiter>,
    /// In-doubt waiters, whose entries were still uncommitted when this member lost leadership.
    in_doubt: Vec<PendingWaiter>,
}

impl CommitWaiters {
    /// Registers `waiter` for the outcome of the entry at `index` and `term`. This member must be
    /// the leader.
    pub fn add(&mut self, index: LogIndex, term: Term, waiter: Box<dyn CommitWaiter>) {
        // Indexes mostly arrive in ascending order, but a read may wait for an earlier write.
        let at = self.waiting.partition_point(|other| other.index <= index);
        self.waiting.insert(at, PendingWaiter { index, term, waiter, deadline: Mono::NEVER });
    }

    /// Notifies and removes the waiters for the entries up to `index`, which the caller has seen
    /// commit. Only valid while this member is the leader, because its entries may otherwise have
    /// been overwritten.
    pub fn committed(&mut self, index: LogIndex) {
        while let Some(first) = self.waiting.pop_front_if(|first| first.index <= index) {
            first.waiter.release(EntryOutcome::Committed);
        }
    }

    /// Handles the loss of leadership. `retained` is the highest log index known to be committed:
    /// waiters up to it are released as committed. The rest become in-doubt, and wait for their
    /// outcome until `deadline`.
    pub fn leadership_lost(&mut self, retained: LogIndex, deadline: Mono) {
        self.committed(retained);
        if self.waiting.is_empty() {
            return;
        }
        basalt_runtime::sometimes!("commit waiters: leader stepped down with pending replies");
        if basalt_runtime::canary!(AckAfterStepDown) {
            return self.committed(LogIndex(u64::MAX));
        }
        self.waiting.iter().for_each(|waiting| waiting.waiter.mark_in_doubt());
        self.in_doubt
            .extend(self.waiting.drain(..).map(|waiting| PendingWaiter { deadline, ..waiting }));
    }

    /// Resolves the in-doubt waiters whose outcome follows from applying the entry at `index` and
    /// `term`. Must be called for every entry, in log order.
    pub fn applied(&mut self, index: LogIndex, term: Term) {
        if self.in_doubt.is_empty() {
            return;
        }
        let is_decided =
            |waiting: &mut PendingWaiter| waiting.index <= index || waiting.term < term;
        for waiting in self.in_doubt.extract_if(.., is_decided) {
            let same = (waiting.index, waiting.term) == (index, term);
            let release = if same {
                basalt_runtime::sometimes!("commit waiters: entry committed by the next leader");
                EntryOutcome::Committed
            } else {
                basalt_runtime::sometimes!("commit waiters: entry overwritten by the next leader");
                EntryOutcome::Overwritten
            };
            waiting.waiter.release(release);
        }
    }

    /// Releases the in-doubt waiters up to `index` with an unknown outcome after a snapshot was
    /// installed, because a snapshot does not record which entries it covers.
    pub fn snapshot_installed(&mut self, index: LogIndex) {
        self.release_unknown(|waiting| waiting.index <= index);
    }

    /// Releases the in-doubt waiters whose deadline has passed, with an unknown outcome.
    pub fn expire(&mut self, now: Mono) {
        self.release_unknown(|waiting| waiting.deadline <= now);
    }

    /// Returns the earliest deadline, at which [`CommitWaiters::expire`] should be called.
    pub fn next_wake(&self) -> Mono {
        self.in_doubt.iter().map(|waiting| waiting.deadline).min().unwrap_or(Mono::NEVER)
    }

    fn release_unknown(&mut self, predicate: impl Fn(&PendingWaiter) -> bool) {
        for waiting in self.in_doubt.extract_if(.., |waiting| predicate(waiting)) {
            basalt_runtime::sometimes!("commit waiters: outcome unknown");
            waiting.waiter.release(EntryOutcome::Unknown);
        }
    }

    /// Returns the number of waiters, including in-doubt ones.
    pub fn count(&self) -> usize {
        self.waiting.len() + self.in_doubt.len()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    #[derive(Clone, Default)]
    struct Outcomes(Rc<RefCell<Vec<(u64, EntryOutcome)>>>);

    struct Waiter(u64, Outcomes);

    impl CommitWaiter for Waiter {
        fn release(self: Box<Self>, release: EntryOutcome) {
            self.1.0.borrow_mut().push((self.0, release));
        }
    }

    /// Returns waiters for entries of term 2 at the given log indexes, and a shared record of the
    /// outcomes that they receive.
    fn waiters_at(positions: &[u64]) -> (CommitWaiters, Outcomes) {
        let (mut gates, outcomes) = (CommitWaiters::default(), Outcomes::default());
        for index in positions {
            let waiter = Box::new(Waiter(*index, outcomes.clone()));
            gates.add(LogIndex(*index), Term(2), waiter);
        }
        (gates, outcomes)
    }

    #[test]
    fn committed_entries_are_released_on_step_down() {
        let (mut gates, outcomes) = waiters_at(&[7, 5, 6]);
        gates.committed(LogIndex(5));
        assert_eq!(outcomes.0.take(), [(5, EntryOutcome::Committed)]);
        gates.leadership_lost(LogIndex(6), Mono(90));
        assert_eq!(outcomes.0.take(), [(6, EntryOutcome::Committed)]);
        assert_eq!((gates.count(), gates.next_wake()), (1, Mono(90)));
    }

    #[test]
    fn next_leaders_log_resolves_in_doubt_waiters() {
        let (mut gates, outcomes) = waiters_at(&[5, 6, 7]);
        gates.leadership_lost(LogIndex(4), Mono(90));
        gates.applied(LogIndex(5), Term(2));
        gates.applied(LogIndex(6), Term(3));
        let expected = [
            (5, EntryOutcome::Committed),
            (6, EntryOutcome::Overwritten),
            (7, EntryOutcome::Overwritten),
        ];
        assert_eq!(outcomes.0.take(), expected, "no entry of an older term can follow 6");
        assert_eq!((gates.count(), gates.next_wake()), (0, Mono::NEVER));
    }

    #[test]
    fn reelected_leader_resolves_waiters_of_both_terms() {
        let (mut gates, outcomes) = waiters_at(&[5, 6]);
        gates.leadership_lost(LogIndex(4), Mono(90));
        gates.add(LogIndex(6), Term(4), Box::new(Waiter(60, outcomes.clone())));
        gates.leadership_lost(LogIndex(4), Mono(95));
        assert_eq!(gates.next_wake(), Mono(90), "the first term's deadline is not extended");
        gates.expire(Mono(89));
        gates.applied(LogIndex(5), Term(2));
        gates.applied(LogIndex(6), Term(4));
        let expected = [
            (5, EntryOutcome::Committed),
            (6, EntryOutcome::Overwritten),
            (60, EntryOutcome::Committed),
        ];
        assert_eq!(outcomes.0.take(), expected);
    }

    #[test]
    fn outcome_is_unknown_after_snapshot_or_timeout() {
        let (mut gates, outcomes) = waiters_at(&[5, 6, 7]);
        gates.leadership_lost(LogIndex(4), Mono(90));
        gates.snapshot_installed(LogIndex(6));
        assert_eq!(outcomes.0.take(), [(5, EntryOutcome::Unknown), (6, EntryOutcome::Unknown)]);
        gates.expire(Mono(90));
        assert_eq!(outcomes.0.take(), [(7, EntryOutcome::Unknown)]);
    }
}
