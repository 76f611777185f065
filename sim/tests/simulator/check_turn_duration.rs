//! Tests of [`basalt_sim::check::turn_duration`].

use basalt_core::base::Term;
use basalt_core::runtime::{WorkKind, WorkMeter};
use basalt_sim::check::turn_duration::*;
use basalt_sim::node::GroupView;

use crate::follower_view;

#[test]
fn long_turn_reports_its_dominant_work() {
    let meter = WorkMeter::default();
    meter.add(WorkKind::Scan, 10);
    assert_eq!(TurnCheck::check_cost(0, &meter.take()), Ok(()));
    meter.add(WorkKind::Scan, 10);
    meter.add(WorkKind::Apply, 100_000);
    let error = TurnCheck::check_cost(0, &meter.take()).unwrap_err();
    assert!(error.ends_with("60 ms, mostly for 100000 units of apply"), "{error}");
}

#[test]
fn leader_may_change_only_under_faults() {
    let leads = |term| GroupView { term: Term(term), is_leader: true, ..follower_view() };
    let mut check = TurnCheck::default();
    assert_eq!([1, 2].map(|term| check.observe(0, &[leads(term)])), [Ok(()), Ok(())]);
    check.expect_faults(false);
    assert_eq!([2, 2].map(|term| check.observe(0, &[leads(term)])), [Ok(()), Ok(())]);
    assert!(check.observe(1, &[leads(3)]).is_err());
}
