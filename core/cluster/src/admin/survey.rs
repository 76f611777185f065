//! The live status that an instance other than the ring leader can establish by asking all others.
//!
//! Status reports go only to the ring leader. When the ring has lost its quorum, its state also
//! stops changing, so it lists the lost instances as Online and their replica sets as led.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId};

use crate::RingState;
use crate::activity::Activity;
use crate::governor::{ObservedGroup, ObservedInstance};

/// Adds to `instances` and `groups` which instances have contributed to `activity`, and which
/// replica sets they lead. Their other properties stay unknown.
pub fn add_survey(
    ring: &RingState,
    activity: &Activity,
    instances: &mut BTreeMap<InstanceId, ObservedInstance>,
    groups: &mut BTreeMap<GroupId, ObservedGroup>,
) {
    for instance in ring.instances.values().filter(|of| of.is_member() && of.is_online()) {
        instances.entry(instance.id).or_insert(ObservedInstance {
            reachable: activity.has_report_of(instance.id),
            unchanged_for: Duration::ZERO,
            memory: Default::default(),
            disk: None,
            health: Default::default(),
            has_duplicate: false,
            clock_offset_us: 0,
        });
    }
    if ring.format() >= Activity::LEADERS_FORMAT {
        for set in ring.replicasets.keys() {
            let leader = activity.leaders.get(set).copied();
            groups.entry(*set).or_insert_with(|| ObservedGroup { leader, ..Default::default() });
        }
    }
}
