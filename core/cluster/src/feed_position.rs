//! Positions in the change feed, which clients see as PostgreSQL's log sequence numbers.
//!
//! A position is a stamp, counted from 2020 so that it fits a signed 64-bit integer. Transactions
//! whose stamps differ only in the last three bits form a *group*, and are sent as one:
//!
//! ```text
//!   g - 2n   Begin, and the first of a transaction's n changes
//!   g - 2    its last change
//!   g        the group
//!   g + 4    the commit
//!   g + 6    the end of the commit; the next group is at g + 8 or later
//! ```
//! The gaps are needed because several clients acknowledge a message by its position plus one, even
//! within a transaction. A group is sent again unless a position after its commit was confirmed.
//!
//! Consumers keep the change with the highest position for each key. A transaction's stamp
//! therefore exceeds the clocks of its replica sets by enough to [leave room](room_for) for its
//! changes, which thus follow the commits of all earlier changes of their keys.

use basalt_base::Timestamp;
use basalt_runtime::Wall;

/// The stamp of 2020-01-01 00:00 UTC, which has position 0.
pub const EPOCH: Timestamp = Timestamp(1_577_836_800_000_000 << Timestamp::COUNTER_BITS);
/// The bits in which the stamps of one group differ.
const GROUP_BITS: u64 = 7;

/// The distance between the positions of consecutive changes.
const CHANGE_STRIDE: u64 = 2;

/// The highest number of changes that a participant with a final vote may have. It cannot know the
/// changes of the others, and leaves room for this many of each.
pub const FINAL_VOTE_CHANGES_MAX: u64 = 1_024;

/// Returns the amount by which the stamp of a transaction with this number of `changes` must exceed
/// the stamps that its replica sets have assigned so far.
pub fn room_for(changes: u64) -> u64 {
    // Both stamps are rounded to their groups.
    changes.saturating_mul(CHANGE_STRIDE).saturating_add(2 * (GROUP_BITS + 1))
}

/// Returns the last stamp of the group that has `stamp`.
pub fn group_end(stamp: Timestamp) -> Timestamp {
    Timestamp(stamp.max(EPOCH).0 | GROUP_BITS)
}

/// A log sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(pub u64);

impl Position {
    /// Returns the position of the first message of the group that has `stamp`.
    pub fn of_group(stamp: Timestamp) -> Position {
        Position(stamp.0.saturating_sub(EPOCH.0) & !GROUP_BITS)
    }

    /// Returns the position that follows the group that has `stamp`.
    pub fn after_group(stamp: Timestamp) -> Position {
        Position(Position::of_group(stamp).0 + GROUP_BITS + 1)
    }

    /// Returns the position of the first of a transaction's `changes`, in the group that starts
    /// here.
    pub fn first_of(self, changes: u64) -> Position {
        Position(self.0.saturating_sub(changes.saturating_mul(CHANGE_STRIDE)))
    }

    /// Returns the position of the change that follows the one at this position.
    pub fn next_change(self) -> Position {
        Position(self.0 + CHANGE_STRIDE)
    }

    /// Returns the position of a truncation that precedes the change at this position.
    pub fn truncation_before(self) -> Position {
        Position(self.0.saturating_sub(1))
    }

    /// Returns the position of the commit of the group that starts here.
    pub fn commit(self) -> Position {
        Position(self.0 + 4)
    }

    /// Returns the position of the end of the commit of the group that starts here.
    pub fn commit_end(self) -> Position {
        Position(self.0 + 6)
    }

    /// Returns the stamp up to which a client has received all transactions if it confirms this
    /// position.
    pub fn confirmed_stamp(self) -> Timestamp {
        match self.0.checked_sub(Position(0).commit().0 + 1) {
            Some(within) => Timestamp((within | GROUP_BITS).saturating_add(EPOCH.0)),
            None => Timestamp(0),
        }
    }

    /// Returns the time of this position, in microseconds since 2000-01-01 UTC.
    pub fn time(self) -> i64 {
        Wall(Timestamp(self.0.saturating_add(EPOCH.0)).micros()).since_2000()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_follow_the_commit_of_an_earlier_stamp() {
        for (earlier, changes) in (80..88).flat_map(|at| (0..9).map(move |count| (at, count))) {
            let earlier = Timestamp(EPOCH.0 + earlier);
            let group = Position::of_group(Timestamp(earlier.0 + room_for(changes)));
            let first = group.first_of(changes).truncation_before();
            assert!(first > Position::of_group(earlier).commit_end());
        }
    }

    #[test]
    fn only_a_position_after_its_commit_confirms_a_group() {
        let stamp = Timestamp(EPOCH.0 + 83);
        let (group, next) = (Position::of_group(stamp), Position::after_group(stamp));
        let confirms = |position: u64| Position(position).confirmed_stamp() >= stamp;
        assert!(![0, 1, group.0, group.0 + 1, group.commit().0].into_iter().any(confirms));
        for position in [group.commit().0 + 1, group.commit_end().0 + 1, next.0, next.0 + 1] {
            assert_eq!(Position(position).confirmed_stamp(), group_end(stamp));
        }
    }
}
