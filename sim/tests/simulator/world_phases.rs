//! Tests of [`basalt_sim::world::phases`].

use basalt_core::base::GroupId;
use basalt_sim::faults::FaultKind;
use basalt_sim::feature::Feature;
use basalt_sim::node::GroupView;
use basalt_sim::plan::Fault;
use basalt_sim::world::World;
use basalt_sim::world::phases::*;

use crate::follower_view;

#[test]
fn setup_does_not_dial_an_instance_that_joins_late() {
    let mut plan = crate::runs::plan_of(&[Feature::Registers, Feature::Replicated], 2);
    plan.faults = vec![Fault::new(FaultKind::LateJoin, 0, 1, &[1])];
    assert!(!World::new(&plan, None, &[]).reachable().contains(&1));
}

#[test]
fn only_one_replica_set_may_be_smaller() {
    let formed = |members: &[(u64, usize)], copies: usize| {
        let view =
            |&(group, voters)| GroupView { group: GroupId(group), voters, ..follower_view() };
        let views: Vec<GroupView> = members.iter().map(view).collect();
        are_replica_sets_complete(views.iter(), copies, views.len())
    };
    assert!(formed(&[(1, 3), (1, 3), (1, 3), (2, 1)], 3));
    assert!(!formed(&[(1, 1), (2, 1), (3, 1), (4, 1)], 3), "each alone");
    assert!(!formed(&[(1, 2), (1, 2), (2, 2), (2, 2)], 3), "two by two");
    assert!(formed(&[(1, 2), (1, 2), (2, 1)], 2));
    assert!(formed(&[(1, 1), (2, 1)], 1));
}
