//! The leader lease: the period during which no other member can have been elected.
//!
//! The lease reads of raft-rs only check the role, so a partitioned leader could serve stale reads
//! for almost an election timeout. Instead, the leader periodically runs a read-index round whose
//! context is its own monotonic clock reading, `sent_at`. A member that responds will not vote for
//! another candidate for one election timeout after it received the request, which is later than
//! `sent_at`. Once a quorum has responded, no other leader can therefore be elected before
//!
//! ```text
//!     lease_until = sent_at + 0.8 · election_timeout
//! ```
//!
//! The factor 0.8 allows for one tick of granularity and for far more clock drift than the assumed
//! 0.05%. Only clock *rates* matter, not clock offsets, but the clock must keep running while the
//! machine is suspended. See section 6.4.1 of Ongaro's dissertation, "Consensus: Bridging Theory
//! and Practice".
//!
//! Safety depends on three rules:
//!
//! - A member votes only after an election timeout without contact from a leader. `Group` enforces
//!   this itself, because raft-rs does so only while it knows the leader, and forgets the leader
//!   on any message of a higher term, such as the refusal of a pre-vote.
//! - A restarted member refuses to vote for one election timeout, because the time of its last
//!   response is not durable.
//! - A leader revokes its lease for the rest of the term before it transfers leadership, because a
//!   transfer bypasses the first rule and its message may be delayed.
//!
//! If round trips take longer than 0.8 election timeouts, the leader never holds a lease, yet its
//! followers still receive heartbeats and start no election. Such a leader steps down after several
//! election timeouts, as does a leader whose lossy links often leave it without a lease
//! ([`LeaseGaps`]).

use std::time::Duration;

use basalt_base::Term;
use basalt_runtime::Mono;

/// The leader lease of one member of a Raft group.
#[derive(Debug, Default)]
pub struct Lease {
    /// The expiration time (exclusive) on this instance's monotonic clock.
    until: Mono,
    /// The term in which the lease was acquired.
    term: Term,
    /// The latest term in which the lease was revoked for a leadership transfer.
    revoked_term: Option<Term>,
}

/// The lease duration as a fraction (numerator, denominator) of the election timeout.
const LEASE_FRACTION: (u32, u32) = (8, 10);

impl Lease {
    /// Extends the lease after a quorum acknowledged the read-index round sent at `sent_at` in
    /// `term`. The lease then lasts for [`LEASE_FRACTION`] of `election_timeout` from `sent_at`.
    /// Does nothing if the lease was revoked in that term.
    pub fn renew(&mut self, term: Term, sent_at: Mono, election_timeout: Duration) {
        if self.revoked_term == Some(term) || basalt_runtime::buggify!("lease: skip a renewal") {
            return;
        }
        let until = if basalt_runtime::canary!(LeaseTooLong) {
            sent_at + election_timeout * 2
        } else {
            sent_at + election_timeout * LEASE_FRACTION.0 / LEASE_FRACTION.1
        };
        if self.term != term {
            self.term = term;
            self.until = until;
        }
        self.until = self.until.max(until);
    }

    /// Returns whether reads may be served in `term` at `now`. The caller must read `now` after the
    /// request arrived.
    pub fn is_valid(&self, term: Term, now: Mono) -> bool {
        self.term == term && now < self.until
    }

    /// Revokes the lease for the rest of `term`. Must precede a leadership transfer.
    pub fn revoke(&mut self, term: Term) {
        self.revoked_term = Some(term);
        self.until = Mono::default();
    }

    /// Returns whether the lease was revoked in `term` for a leadership transfer.
    pub fn is_revoked(&self, term: Term) -> bool {
        self.revoked_term == Some(term)
    }

    /// Returns the expiration time of the lease.
    pub fn until(&self) -> Mono {
        self.until
    }
}

/// A leaky bucket that accumulates the time a leader spends without a lease. Time with a lease
/// drains the bucket at a third of the fill rate, so the level rises if the lease is missing more
/// than a quarter of the time.
#[derive(Debug, Default)]
pub struct LeaseGaps {
    thirds_of_ticks: u64,
    /// The ticks that have elapsed since the last [`LeaseGaps::update`], which will classify them
    /// as spent with or without a lease.
    pending_ticks: u64,
}

impl LeaseGaps {
    pub fn add_ticks(&mut self, ticks: u64) {
        self.pending_ticks += ticks;
    }

    /// Adds the ticks elapsed since the last call to the measure of time spent without a lease,
    /// given that the lease expired `lapsed_ticks` ago (0 if it is valid). Ticks with a lease
    /// reduce the measure. Returns the new measure in ticks.
    pub fn update(&mut self, lapsed_ticks: u64) -> u64 {
        let ticks = std::mem::take(&mut self.pending_ticks);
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
    fn lease_expires_before_the_election_timeout() {
        let mut lease = Lease::default();
        lease.renew(Term(3), Mono(1_000_000_000), TIMEOUT);
        assert!(lease.is_valid(Term(3), Mono(1_079_999_999)));
        assert!(!lease.is_valid(Term(3), Mono(1_080_000_000)));
        assert!(!lease.is_valid(Term(4), Mono(1_000_000_001)), "a lease is valid for one term");
    }

    #[test]
    fn gaps_accumulate_above_a_quarter_of_the_time() {
        let level_after = |ticks_without: u64, ticks_with: u64| {
            let mut gaps = LeaseGaps::default();
            for _ in 0..100 {
                gaps.add_ticks(ticks_with + ticks_without);
                gaps.update(ticks_without);
            }
            gaps.update(0)
        };
        assert_eq!(level_after(1, 0), 100);
        assert_eq!(level_after(3, 6), 102);
        assert_eq!(level_after(2, 6), 2);
    }

    #[test]
    fn stale_response_keeps_lease_and_transfer_revokes_it() {
        let mut lease = Lease::default();
        lease.renew(Term(3), Mono(1_000_000_000), TIMEOUT);
        lease.renew(Term(3), Mono(900_000_000), TIMEOUT);
        assert!(lease.is_valid(Term(3), Mono(1_079_999_999)));
        lease.revoke(Term(3));
        lease.renew(Term(3), Mono(1_010_000_000), TIMEOUT);
        assert!(!lease.is_valid(Term(3), Mono(1_010_000_001)));
        lease.renew(Term(4), Mono(1_020_000_000), TIMEOUT);
        assert!(lease.is_valid(Term(4), Mono(1_020_000_001)));
    }
}
