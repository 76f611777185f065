//! When something is due by itself, and what the housekeeping has seen.

use basalt_base::{CatalogVersion, InstanceId, LogIndex, Term};
use basalt_consensus::group::Group;
use basalt_runtime::Mono;

use crate::membership::phase::Phase;

/// When something is due by itself, and what the housekeeping saw last.
#[derive(Debug, Default)]
pub struct Dues {
    /// As of the end of the last turn, nothing is due before.
    pub by_itself: Mono,
    pub housekeeping: Mono,
    pub seen: HousekeepingView,
}

/// What the housekeeping goes by, besides the time, as far as others may wait for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HousekeepingView {
    pub phase: Option<Phase>,
    pub ring: Option<GroupView>,
    pub ring_applied: LogIndex,
    pub leads_ring: bool,
    pub shard: Option<GroupView>,
    /// The schema version of the rows, and the newest that was refused.
    pub schema: (CatalogVersion, Option<CatalogVersion>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupView {
    term: Term,
    leader: Option<InstanceId>,
    voters: usize,
    learners: usize,
    /// Two sets of voters decide.
    is_joint: bool,
    /// A change of the members is on its way.
    is_changing: bool,
}

impl GroupView {
    pub fn of(group: &Group, applied: LogIndex) -> GroupView {
        let known = group.membership();
        GroupView {
            term: group.term(),
            leader: group.leader(),
            voters: known.voters.len(),
            learners: known.learners.len(),
            is_joint: known.is_joint(),
            is_changing: group.change_pending(applied),
        }
    }
}
