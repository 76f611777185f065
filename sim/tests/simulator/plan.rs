//! Tests of [`basalt_sim::plan`].

use basalt_sim::plan::*;

#[test]
fn smallest_replica_set_determines_tolerated_failures() {
    let tolerated = |instances, factor| Topology::local(instances, factor).tolerated_failures();
    assert_eq!([1, 2, 3, 4, 5].map(|n| tolerated(n, n as u8)), [0, 0, 1, 1, 2]);
    assert_eq!([4, 5, 6, 7].map(|n| tolerated(n, 3)), [0, 0, 1, 0]);
    assert_eq!([tolerated(3, 1), tolerated(8, 5), tolerated(2, 5)], [0, 1, 0]);
}
