//! The moves of chosen buckets and homes, as opposed to those that even out their numbers.
//!
//! An operator or the [load balancer](crate::governor::balance_load) records a move in the ring,
//! which *pins* its buckets to the destination. The governor brings pinned buckets there, and takes
//! others when it evens out the numbers. A move that is no longer pinned remains as history.

use basalt_base::format::FormatVersion;
use basalt_base::{BucketId, GroupId, wire_enum, wire_struct};
use basalt_runtime::Wall;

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

    /// Returns the whole seconds between the decision and `now`, also if the clock has been set
    /// back.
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
