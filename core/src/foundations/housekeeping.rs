//! The deadlines and change detection that let most turns skip timers and housekeeping.

use basalt_base::{CatalogVersion, InstanceId, LogIndex, Term};
use basalt_consensus::group::Group;
use basalt_runtime::Mono;

use crate::foundations::phase::Phase;

/// The times at which timers and housekeeping are next due, and the state that housekeeping last
/// saw.
#[derive(Debug, Default)]
pub struct Deadlines {
    /// The earliest time at which any timed work is due, as of the end of the last turn.
    pub next_timer: Mono,
    pub housekeeping: Mono,
    pub last_view: HousekeepingView,
}

/// A summary of the state that housekeeping depends on. Housekeeping runs immediately when it
/// changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HousekeepingView {
    pub phase: Option<Phase>,
    pub ring: Option<GroupView>,
    pub ring_applied: LogIndex,
    pub leads_ring: bool,
    pub shard: Option<GroupView>,
    /// The replica set's schema version, and whether it can take another schema entry.
    pub schema: (CatalogVersion, bool),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupView {
    term: Term,
    leader: Option<InstanceId>,
    voters: usize,
    learners: usize,
    /// Whether the group is in a joint consensus configuration.
    is_joint: bool,
    /// Whether a membership change is pending.
    is_changing: bool,
}

impl GroupView {
    pub fn new(group: &Group, applied: LogIndex) -> GroupView {
        let membership = group.membership();
        GroupView {
            term: group.term(),
            leader: group.leader(),
            voters: membership.voters.len(),
            learners: membership.learners.len(),
            is_joint: membership.is_joint(),
            is_changing: group.change_pending(applied),
        }
    }
}
