//! Tests of [`basalt_sim::check::replicas`].

use basalt_core::base::{GroupId, InstanceId, LogIndex, Term};
use basalt_sim::check::replicas::*;
use basalt_sim::node::{GroupView, Inspectable, StateDigest};

use crate::follower_view;

struct FakeReplica(u64, u64);

impl Inspectable for FakeReplica {
    fn digests(&self, wanted: &dyn Fn(GroupId, LogIndex) -> bool) -> Vec<StateDigest> {
        let (group, applied) = (GroupId(1), LogIndex(self.0));
        Vec::from_iter(wanted(group, applied).then_some((group, applied, self.1)))
    }
}

#[test]
fn equal_index_means_equal_state() {
    let mut check = ReplicaCheck::default();
    check.sample(0, &FakeReplica(5, 50)).unwrap();
    check.sample(1, &FakeReplica(6, 60)).unwrap();
    check.sample(2, &FakeReplica(5, 50)).unwrap();
    check.sample(2, &FakeReplica(5, 51)).unwrap();
    check.process_started(2);
    assert!(check.sample(2, &FakeReplica(5, 51)).is_err());
    assert!(check.sample(1, &FakeReplica(5, 51)).is_err());
    let mut shadow = |at: FakeReplica| check.check_shadow(0, &at, &|_| LogIndex(6));
    shadow(FakeReplica(6, 60)).unwrap();
    assert!(shadow(FakeReplica(6, 61)).is_err(), "every shadow recovery is checked");
    shadow(FakeReplica(7, 70)).unwrap();
    check.sample(1, &FakeReplica(7, 71)).unwrap();
}

#[test]
fn recovered_member_keeps_its_term_and_vote() {
    let view =
        |term, vote| GroupView { term: Term(term), vote: Some(InstanceId(vote)), ..view(7, 5, 3) };
    let before = [view(4, 1)];
    assert_eq!(check_vote(&before, &before), Ok(()));
    assert_eq!(check_vote(&before, &[view(5, 2)]), Ok(()));
    assert!(check_vote(&before, &[view(4, 2)]).is_err());
    assert!(check_vote(&before, &[view(3, 1)]).is_err());
}

fn view(member: u64, applied: u64, voters: usize) -> GroupView {
    let (member, applied) = (InstanceId(member), LogIndex(applied));
    GroupView { member, commit: applied, applied, voters, ..follower_view() }
}

#[test]
fn recovered_member_keeps_its_voter_config() {
    let before = [view(7, 5, 3)];
    check_voter_config(&before, &[view(7, 4, 3)]).unwrap();
    let forgot = check_voter_config(&before, &[view(7, 4, 2)]).unwrap_err();
    assert!(forgot.contains("voters: 2"), "{forgot}");
    check_voter_config(&before, &[view(7, 6, 4)]).unwrap();
    check_voter_config(&before, &[GroupView { commit: LogIndex(5), ..view(7, 4, 2) }]).unwrap();
    check_voter_config(&before, &[view(8, 4, 2)]).unwrap();
    check_voter_config(&[], &[view(7, 4, 2)]).unwrap();
}
