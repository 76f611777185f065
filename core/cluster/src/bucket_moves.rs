//! The moves of chosen buckets and homes, as opposed to those that even out their numbers.
//!
//! An operator or the [load balancer](crate::governor::balance_load) records a move in the ring,
//! which *pins* its buckets to the destination. The governor brings pinned buckets there, and takes
//! others when it evens out the numbers. A move that is no longer pinned remains as history.

use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_base::{BucketId, GroupId, SqlError, SqlResult, SqlState, wire_enum, wire_struct};
use basalt_runtime::Wall;

use crate::ring::{Applied, ApplyOutcome, RingState};
use crate::topology::ReplicasetState;

/// The number of moves that the ring keeps although they are no longer pinned.
const HISTORY_MAX: usize = 50;

/// The decision that the buckets `first..=last`, which are one bucket or a home, belong on `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketMove {
    pub first: BucketId,
    pub last: BucketId,
    /// The owner of `first` at the time of the decision.
    pub from: GroupId,
    pub to: GroupId,
    pub reason: MoveReason,
    /// The time of the decision, which together with `first` identifies it.
    pub at: Wall,
    /// Whether the decision still holds. Pinned moves have no bucket in common.
    pub is_pinned: bool,
}

/// The cause of a [`BucketMove`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveReason {
    Operator,
    /// The source had `percent` of its share of the load, and the buckets `accesses` per second.
    Load {
        accesses: u64,
        percent: u64,
    },
}

wire_struct!(BucketMove { first, last, from, to, reason, at, is_pinned });
wire_enum!(MoveReason {
    0 = Operator,
    1 = Load { accesses, percent },
});

impl BucketMove {
    /// The first format in which the ring records moves, and leaders report their load.
    pub const FORMAT: FormatVersion = FormatVersion(4);

    /// Returns whether the move includes any of the buckets `first..=last`.
    pub fn overlaps(&self, first: BucketId, last: BucketId) -> bool {
        self.first <= last && first <= self.last
    }

    /// Returns the whole seconds between the decision and `now`, also if the clock has been set back.
    pub fn age_seconds(&self, now: Wall) -> u64 {
        now.0.abs_diff(self.at.0) / 1_000_000
    }
}

impl std::fmt::Display for MoveReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            MoveReason::Operator => f.write_str("an operator's command"),
            MoveReason::Load { accesses, percent } => write!(
                f,
                "{accesses} accesses per second, on a replica set with {percent}% of its share of \
                 the load"
            ),
        }
    }
}

impl RingState {
    /// Iterates over the moves that still hold, oldest first.
    pub fn pins(&self) -> impl Iterator<Item = &BucketMove> {
        self.moves.iter().filter(|planned| planned.is_pinned)
    }

    /// Returns a pinned move of any of the buckets `first..=last`.
    pub fn pin_among(&self, first: BucketId, last: BucketId) -> Option<&BucketMove> {
        self.pins().find(|pin| pin.overlaps(first, last))
    }

    /// Returns the owner of the buckets `first..=last`, or `None` if they have several or none.
    pub fn owner_of_all(&self, first: BucketId, last: BucketId) -> Option<GroupId> {
        self.buckets.range_of(first).filter(|range| last <= range.last).map(|range| range.owner)
    }

    /// Returns whether the destination of `planned` owns all of its buckets.
    pub fn has_arrived(&self, planned: &BucketMove) -> bool {
        self.owner_of_all(planned.first, planned.last) == Some(planned.to)
    }

    /// Returns whether the replica set `id` is ready and is not being drained.
    pub fn accepts_buckets(&self, id: GroupId) -> bool {
        let set = self.replicasets.get(&id);
        set.is_some_and(|set| set.state == ReplicasetState::Ready && set.weight > 0)
    }

    /// Returns a name for the buckets `first..=last`, such as `the home of database shop`.
    pub fn describe_buckets(&self, first: BucketId, last: BucketId) -> String {
        if first == last {
            return format!("bucket {}", first.0);
        }
        let homes = self.homes().into_iter();
        let matching =
            homes.filter(|(_, home)| (home.buckets.first(), home.buckets.last()) == (first, last));
        let names: Vec<&str> = matching.map(|(id, _)| self.catalog.databases.name(id)).collect();
        if names.is_empty() {
            format!("buckets {} to {}", first.0, last.0)
        } else {
            format!("the home of database {}", names.join(", "))
        }
    }

    /// Applies [`RingEntry::PinBuckets`](crate::RingEntry::PinBuckets).
    pub(crate) fn pin_buckets(&mut self, new: &[BucketMove]) -> ApplyOutcome {
        let is_known = |planned: &BucketMove| {
            self.moves.iter().any(|old| (old.first, old.at) == (planned.first, planned.at))
        };
        if new.iter().any(is_known) {
            return Ok(Applied::NoChange(String::new()));
        }
        new.iter().try_for_each(|planned| self.check_move(planned))?;
        let moves = Arc::make_mut(&mut self.moves);
        for planned in new {
            for old in moves.iter_mut().filter(|old| old.overlaps(planned.first, planned.last)) {
                old.is_pinned = false;
            }
            moves.push(BucketMove { is_pinned: true, ..*planned });
        }
        forget_oldest(moves);
        Ok(Applied::Done)
    }

    /// Fails with `55000` unless `planned` is possible. Only an operator may replace a pin.
    fn check_move(&self, planned: &BucketMove) -> SqlResult<()> {
        let BucketMove { first, last, to, reason, .. } = *planned;
        let tier = self.buckets_in_tier_of(to);
        let problem = if !self.accepts_buckets(to) {
            "the destination is not ready, or is being drained"
        } else if !tier.contains(first) || !tier.contains(last) || first > last {
            "the destination is in another tier"
        } else if reason != MoveReason::Operator && self.pin_among(first, last).is_some() {
            "it has been moved recently"
        } else {
            return Ok(());
        };
        let message = format!("cannot move {}: {problem}", self.describe_buckets(first, last));
        Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message))
    }

    /// Applies [`RingEntry::UnpinBuckets`](crate::RingEntry::UnpinBuckets).
    pub(crate) fn unpin_buckets(&mut self, first: BucketId, at: Wall) -> Applied {
        let is_meant = |old: &BucketMove| old.is_pinned && (old.first, old.at) == (first, at);
        let Some(position) = self.moves.iter().position(is_meant) else {
            return Applied::NoChange(String::new());
        };
        let moves = Arc::make_mut(&mut self.moves);
        moves[position].is_pinned = false;
        forget_oldest(moves);
        Applied::Done
    }
}

/// Removes the oldest of the `moves` that are not pinned, until [`HISTORY_MAX`] of them remain.
fn forget_oldest(moves: &mut Vec<BucketMove>) {
    let mut unpinned = moves.iter().filter(|old| !old.is_pinned).count();
    moves.retain(|old| {
        let is_kept = old.is_pinned || unpinned <= HISTORY_MAX;
        unpinned -= usize::from(!is_kept);
        is_kept
    });
}
