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
pub enum Release {
    Committed,
    /// A different entry was committed at this index, so the awaited entry has no effect.
    Undone,
    /// The entry may or may not have been committed, and this member cannot find out.
    Lost,
}

/// A callback that receives the outcome of a log entry.
pub trait Gated {
    /// Reports that leadership was lost, so the entry is in doubt. The wait continues.
    fn doubt(&self) {}

    /// Ends the wait with the entry's outcome.
    fn release(self: Box<Self>, release: Release);
}

impl Gated for Resolver<Release> {
    fn release(self: Box<Self>, release: Release) {
        self.resolve(release);
    }
}

struct Waiting {
    index: LogIndex,
    /// The term of the entry at `index`.
    term: Term,
    waiter: Box<dyn Gated>,
    /// The deadline of the wait. `Mono::NEVER` until the proposing leader steps down.
    until: Mono,
}

/// The waiters for uncommitted entries of one Raft log.
#[derive(Default)]
pub struct Gates {
    /// Waiters for entries of the current leadership term, ordered by log index.
    waiting: VecDeque<Waiting>,
    /// In-doubt waiters, whose entries were still uncommitted when this member lost leadership.
    orphaned: Vec<Waiting>,
}

impl Gates {
    /// Registers `waiter` for the outcome of the entry at `index` and `term`. This member must be
    /// the leader.
    pub fn add(&mut self, index: LogIndex, term: Term, waiter: Box<dyn Gated>) {
        // Indexes mostly arrive in ascending order, but a read may wait for an earlier write.
        let at = self.waiting.partition_point(|other| other.index <= index);
        self.waiting.insert(at, Waiting { index, term, waiter, until: Mono::NEVER });
    }

    /// Releases the waiters up to `index` as committed. Only valid while this member is the leader.
    pub fn committed(&mut self, index: LogIndex) {
        while self.waiting.front().is_some_and(|first| first.index <= index) {
            let Some(first) = self.waiting.pop_front() else { break };
            first.waiter.release(Release::Committed);
        }
    }

    /// Handles the loss of leadership. Waiters up to `kept` are released as committed, and the rest
    /// become in-doubt with the deadline `until`.
    pub fn lead_lost(&mut self, kept: LogIndex, until: Mono) {
        self.committed(kept);
        if self.waiting.is_empty() {
            return;
        }
        basalt_runtime::sometimes!("commit waiters: leader stepped down with pending replies");
        if basalt_runtime::canary!(AckAfterStepDown) {
            return self.committed(LogIndex(u64::MAX));
        }
        self.waiting.iter().for_each(|waiting| waiting.waiter.doubt());
        self.orphaned.extend(self.waiting.drain(..).map(|waiting| Waiting { until, ..waiting }));
    }

    /// Resolves the in-doubt waiters whose outcome follows from applying the entry at `index` and
    /// `term`. Must be called for every entry, in log order.
    pub fn applied(&mut self, index: LogIndex, term: Term) {
        if self.orphaned.is_empty() {
            return;
        }
        let is_decided = |waiting: &mut Waiting| waiting.index <= index || waiting.term < term;
        for waiting in self.orphaned.extract_if(.., is_decided) {
            let same = (waiting.index, waiting.term) == (index, term);
            let release = if same || basalt_runtime::canary!(AckReplaced) {
                basalt_runtime::sometimes!("commit waiters: entry committed by the next leader");
                Release::Committed
            } else {
                basalt_runtime::sometimes!("commit waiters: entry overwritten by the next leader");
                Release::Undone
            };
            waiting.waiter.release(release);
        }
    }

    /// Releases the in-doubt waiters up to `index` with an unknown outcome after a snapshot was
    /// installed, because a snapshot does not record which entries it covers.
    pub fn restored(&mut self, index: LogIndex) {
        self.give_up(|waiting| waiting.index <= index);
    }

    /// Releases the in-doubt waiters whose deadline has passed, with an unknown outcome.
    pub fn expire(&mut self, now: Mono) {
        self.give_up(|waiting| waiting.until <= now);
    }

    /// Returns the earliest deadline, at which [`CommitWaiters::expire`] should be called.
    pub fn next_wake(&self) -> Mono {
        self.orphaned.iter().map(|waiting| waiting.until).min().unwrap_or(Mono::NEVER)
    }

    fn give_up(&mut self, which: impl Fn(&Waiting) -> bool) {
        for waiting in self.orphaned.extract_if(.., |waiting| which(waiting)) {
            basalt_runtime::sometimes!("commit waiters: outcome unknown");
            waiting.waiter.release(Release::Lost);
        }
    }

    /// Returns the number of waiters, including in-doubt ones.
    pub fn count(&self) -> usize {
        self.waiting.len() + self.orphaned.len()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    #[derive(Clone, Default)]
    struct Heard(Rc<RefCell<Vec<(u64, Release)>>>);

    struct Waiter(u64, Heard);

    impl Gated for Waiter {
        fn release(self: Box<Self>, release: Release) {
            self.1.0.borrow_mut().push((self.0, release));
        }
    }

    /// Returns waiters for entries of term 2 at the given indexes, and a record of their outcomes.
    fn gates(positions: &[u64]) -> (Gates, Heard) {
        let (mut gates, heard) = (Gates::default(), Heard::default());
        for index in positions {
            let waiter = Box::new(Waiter(*index, heard.clone()));
            gates.add(LogIndex(*index), Term(2), waiter);
        }
        (gates, heard)
    }

    #[test]
    fn what_was_committed_before_the_lead_was_lost_is_told_at_once() {
        let (mut gates, heard) = gates(&[7, 5, 6]);
        gates.committed(LogIndex(5));
        assert_eq!(heard.0.take(), [(5, Release::Committed)]);
        gates.lead_lost(LogIndex(6), Mono(90));
        assert_eq!(heard.0.take(), [(6, Release::Committed)]);
        assert_eq!((gates.count(), gates.next_wake()), (1, Mono(90)));
    }

    #[test]
    fn the_next_leaders_log_tells_what_became_of_the_rest() {
        let (mut gates, heard) = gates(&[5, 6, 7]);
        gates.lead_lost(LogIndex(4), Mono(90));
        gates.applied(LogIndex(5), Term(2));
        gates.applied(LogIndex(6), Term(3));
        let expected = [(5, Release::Committed), (6, Release::Undone), (7, Release::Undone)];
        assert_eq!(heard.0.take(), expected, "no entry of an older term can follow 6");
        assert_eq!((gates.count(), gates.next_wake()), (0, Mono::NEVER));
    }

    #[test]
    fn a_member_that_leads_again_tells_those_of_both_leads() {
        let (mut gates, heard) = gates(&[5, 6]);
        gates.lead_lost(LogIndex(4), Mono(90));
        gates.add(LogIndex(6), Term(4), Box::new(Waiter(60, heard.clone())));
        gates.lead_lost(LogIndex(4), Mono(95));
        assert_eq!(gates.next_wake(), Mono(90), "the first term's deadline is not extended");
        gates.expire(Mono(89));
        gates.applied(LogIndex(5), Term(2));
        gates.applied(LogIndex(6), Term(4));
        let expected = [(5, Release::Committed), (6, Release::Undone), (60, Release::Committed)];
        assert_eq!(heard.0.take(), expected);
    }

    #[test]
    fn behind_a_snapshot_or_after_a_while_nobody_can_tell() {
        let (mut gates, heard) = gates(&[5, 6, 7]);
        gates.lead_lost(LogIndex(4), Mono(90));
        gates.restored(LogIndex(6));
        assert_eq!(heard.0.take(), [(5, Release::Lost), (6, Release::Lost)]);
        gates.expire(Mono(90));
        assert_eq!(heard.0.take(), [(7, Release::Lost)]);
    }
}
