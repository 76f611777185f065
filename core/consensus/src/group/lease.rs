//! The leader's lease: until when no other member can have been elected.
//!
//! raft-rs' own lease reads only check the role, so an old leader could serve for almost an election
//! timeout after a partition. Here the leader asks a quorum "do I still lead?", in a read-index round with
//! its own clock reading `asked` as its context. A member that answers will not vote for anyone else for
//! one election timeout *after* it was asked, hence after `asked`. So once a quorum has
//! answered, nobody else leads before
//!
//! ```text
//!     lease_until = asked + 0.8 · election_timeout
//! ```
//!
//! 0.8 leaves room for one tick of granularity and for clocks that differ in rate by far more than
//! the 0.05 % that is assumed. Only the *rate* of clocks matters, never what they show.
//!
//! Three promises make it true: votes need an election timeout of silence (`check_quorum` and
//! `pre_vote`); a member that restarts refuses to vote for one election timeout, since the promise
//! was not on disk; and a leader drops its lease before it hands leadership over, for the rest of
//! the term, because a transfer forces votes and its message may arrive late.
//!
//! Where answers take longer than 0.8 election timeouts there is never a lease, though the followers hear the
//! leader and elect nobody else. Such a leader steps down after some election timeouts, and so does one whose lossy links
//! leave it without a lease for much of the time ([`LeaseGaps`]).

use std::time::Duration;

use basalt_base::Term;
use basalt_runtime::Mono;

/// The lease of one member of one group.
#[derive(Debug, Default)]
pub struct Lease {
    /// Valid strictly before this time of this instance's monotonic clock.
    until: Mono,
    /// The term in which `until` was earned.
    term: Term,
    /// A term in which leadership was offered to somebody else.
    given_up: Option<Term>,
}

/// Numerator and denominator of the safe part of an election timeout.
const SAFE_PART: (u32, u32) = (8, 10);

impl Lease {
    /// A quorum confirmed, in `term`, the read-index round that began at `asked`.
    pub fn renew(&mut self, term: Term, asked: Mono, election_timeout: Duration) {
        if self.given_up == Some(term)
            || basalt_runtime::buggify!("lease: an answer renews nothing")
        {
            return;
        }
        let until = if basalt_runtime::canary!(LeaseTooLong) {
            asked + election_timeout * 2
        } else {
            asked + election_timeout * SAFE_PART.0 / SAFE_PART.1
        };
        if self.term != term {
            self.term = term;
            self.until = until;
        }
        self.until = self.until.max(until);
    }

    /// Whether reads may be served in `term` at `now`, a time read after the request arrived.
    pub fn is_valid(&self, term: Term, now: Mono) -> bool {
        self.term == term && now < self.until
    }

    /// Leadership is about to be offered to somebody else: no lease again in this term.
    pub fn give_up(&mut self, term: Term) {
        self.given_up = Some(term);
        self.until = Mono::default();
    }

    /// Whether leadership was offered to somebody else in `term`.
    pub fn is_given_up(&self, term: Term) -> bool {
        self.given_up == Some(term)
    }

    /// The end of the lease, for checks and metrics.
    pub fn until(&self) -> Mono {
        self.until
    }
}

/// A leaky bucket of the time that a leader is without a lease. Time with a lease drains it at a third of the rate, so it fills up
/// where the lease is missing for more than a quarter of the time.
#[derive(Debug, Default)]
pub struct LeaseGaps {
    thirds_of_ticks: u64,
    /// Ticks that are not yet accounted for.
    unsettled: u64,
}

impl LeaseGaps {
    pub fn count(&mut self, ticks: u64) {
        self.unsettled += ticks;
    }

    /// Accounts for the ticks counted since the last call, given for how many the lease has been missing now. Returns the
    /// level of the bucket in ticks.
    pub fn settle(&mut self, lapsed_ticks: u64) -> u64 {
        let ticks = std::mem::take(&mut self.unsettled);
        let without = ticks.min(lapsed_ticks);
        self.thirds_of_ticks = self.thirds_of_ticks.saturating_sub(ticks - without) + 3 * without;
        self.thirds_of_ticks / 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(100);

    #[test]
    fn it_ends_before_the_election_timeout_after_the_round_began() {
        let mut lease = Lease::default();
        lease.renew(Term(3), Mono(1_000_000_000), TIMEOUT);
        assert!(lease.is_valid(Term(3), Mono(1_079_999_999)));
        assert!(!lease.is_valid(Term(3), Mono(1_080_000_000)));
        assert!(!lease.is_valid(Term(4), Mono(1_000_000_001)), "a lease is of one term");
    }

    #[test]
    fn gaps_add_up_where_the_lease_is_missing_for_more_than_a_quarter_of_the_time() {
        let level_after = |ticks_without: u64, ticks_with: u64| {
            let mut gaps = LeaseGaps::default();
            for _ in 0..100 {
                gaps.count(ticks_with + ticks_without);
                gaps.settle(ticks_without);
            }
            gaps.settle(0)
        };
        assert_eq!(level_after(1, 0), 100);
        assert_eq!(level_after(3, 6), 102);
        assert_eq!(level_after(2, 6), 2);
    }

    #[test]
    fn an_old_answer_does_not_shorten_it_and_a_transfer_ends_it_for_the_term() {
        let mut lease = Lease::default();
        lease.renew(Term(3), Mono(1_000_000_000), TIMEOUT);
        lease.renew(Term(3), Mono(900_000_000), TIMEOUT);
        assert!(lease.is_valid(Term(3), Mono(1_079_999_999)));
        lease.give_up(Term(3));
        lease.renew(Term(3), Mono(1_010_000_000), TIMEOUT);
        assert!(!lease.is_valid(Term(3), Mono(1_010_000_001)));
        lease.renew(Term(4), Mono(1_020_000_000), TIMEOUT);
        assert!(lease.is_valid(Term(4), Mono(1_020_000_001)));
    }
}
