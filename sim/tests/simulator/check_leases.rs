//! Tests of [`basalt_sim::check::leases`].

use basalt_core::runtime::Mono;
use basalt_sim::check::leases::*;
use basalt_sim::clock::Clock;
use basalt_sim::node::GroupView;

use crate::follower_view;

#[test]
fn detects_overlapping_and_expired_leases() {
    let clock = Clock::new(0, 0);
    let observe = |check: &mut LeaseCheck, now_ns, host, lease| {
        let view = GroupView { lease_until: Option::map(lease, Mono), ..follower_view() };
        check.observe(now_ns, host, &[view], &clock)
    };
    let mut check = LeaseCheck::default();
    observe(&mut check, 100, 0, Some(500)).unwrap();
    assert!(observe(&mut check, 100, 0, Some(50)).unwrap_err().contains("has expired"));
    observe(&mut check, 100, 1, None).unwrap();
    assert!(observe(&mut check, 499, 1, Some(900)).unwrap_err().contains("n1 holds one"));
    observe(&mut check, 500, 1, Some(900)).unwrap();
    check.process_changed(1);
    observe(&mut check, 600, 0, Some(900)).unwrap();
    observe(&mut check, 700, 0, None).unwrap();
    observe(&mut check, 700, 1, Some(900)).unwrap();
}
