//! Tests of [`basalt_sim::check::raft`].

use basalt_core::base::{GroupId, InstanceId, LogIndex, Term};
use basalt_sim::check::raft::*;
use basalt_sim::node::{GroupView, Inspectable};

use crate::follower_view;

/// A fake member whose log is a list of (term, digest) pairs.
struct Log(Vec<(u64, u64)>);

impl Inspectable for Log {
    fn entry(&self, _: GroupId, index: LogIndex) -> Option<(Term, u64)> {
        let (term, digest) = *self.0.get(index.0.checked_sub(1)? as usize)?;
        Some((Term(term), digest))
    }

    fn acknowledged(&self, _: GroupId, visit: &mut dyn FnMut(InstanceId, LogIndex)) {
        visit(InstanceId(8), LogIndex(9));
    }
}

fn view(term: u64, is_leader: bool, last: u64, commit: u64) -> GroupView {
    let (last, commit) = (LogIndex(last), LogIndex(commit));
    GroupView { term: Term(term), is_leader, last, commit, ..follower_view() }
}

fn observe(
    check: &mut RaftCheck,
    host: u16,
    v: GroupView,
    log: &[(u64, u64)],
) -> Result<(), String> {
    check.observe(host, &[v], &Log(log.to_vec()))
}

#[test]
fn correct_group_passes_and_each_violation_is_reported() {
    let log = [(1, 10), (1, 11)];
    let healthy = || {
        let mut check = RaftCheck::default();
        observe(&mut check, 0, view(1, true, 2, 2), &log).unwrap();
        observe(&mut check, 1, view(1, false, 2, 1), &log).unwrap();
        check
    };
    let broken = |host, v, log: &[(u64, u64)]| observe(&mut healthy(), host, v, log).unwrap_err();
    assert!(broken(1, view(1, true, 2, 2), &log).contains("leads"));
    assert!(broken(1, view(1, false, 2, 2), &[(1, 10), (1, 99)]).contains("elsewhere"));
    assert!(broken(2, view(2, true, 1, 1), &log[..1]).contains("committed"));
    assert!(broken(2, view(2, true, 2, 1), &[(1, 10), (2, 9)]).contains("leader whose"));
    assert!(broken(0, view(1, true, 2, 1), &log).contains("went back"));
}

#[test]
fn member_must_keep_acknowledged_committed_entries() {
    let log = [(1, 10), (1, 11)];
    let of = |member, view| GroupView { member: InstanceId(member), ..view };
    let mut check = RaftCheck::default();
    observe(&mut check, 0, view(1, true, 2, 1), &log).unwrap();
    observe(&mut check, 1, of(8, view(1, false, 1, 1)), &log).unwrap();
    observe(&mut check, 0, view(1, true, 2, 2), &log).unwrap();
    check.process_ended(1);
    let back = view(1, false, 1, 1);
    observe(&mut check, 1, of(9, back), &log).unwrap();
    let lost = observe(&mut check, 1, of(8, back), &log).unwrap_err();
    assert!(lost.contains("acknowledged"), "{lost}");
    let recovered = |last, log: &[(u64, u64)]| {
        let views = [of(8, view(1, false, last, 1))];
        check.check_acknowledged(&views, &Log(log.to_vec()))
    };
    recovered(2, &log).unwrap();
    assert!(recovered(1, &log[..1]).unwrap_err().contains("acknowledged"));
    assert!(recovered(2, &[(1, 10), (1, 12)]).unwrap_err().contains("entry 2"));
}

#[test]
fn late_leader_of_an_earlier_term_may_lack_later_commits() {
    let mut check = RaftCheck::default();
    observe(&mut check, 0, view(4, true, 2, 2), &[(1, 10), (4, 11)]).unwrap();
    observe(&mut check, 1, view(3, true, 2, 1), &[(1, 10), (3, 12)]).unwrap();
    let late = observe(&mut check, 2, view(5, true, 2, 1), &[(1, 10), (3, 12)]);
    assert!(late.unwrap_err().contains("leader whose"));
}
