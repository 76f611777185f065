//! The ring's record of [moves](crate::bucket_moves): its queries, and the entries that change it.

use std::sync::Arc;

use basalt_base::{BucketId, GroupId, SqlError, SqlResult, SqlState};
use basalt_runtime::Wall;

use crate::bucket_moves::{BucketMove, MoveReason};
use crate::ring::{Applied, ApplyOutcome, RingState};
use crate::topology::ReplicasetState;

/// The number of moves that the ring keeps although they are no longer pinned.
const HISTORY_MAX: usize = 50;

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
