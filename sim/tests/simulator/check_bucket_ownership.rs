//! Tests of [`basalt_sim::check::bucket_ownership`].

use basalt_core::base::{BucketId, GroupId, LogIndex};
use basalt_sim::check::bucket_ownership::*;
use basalt_sim::node::Ownership;

fn owns(group: u64, applied: u64, buckets: &[u16]) -> Ownership {
    let buckets = buckets.iter().copied().map(BucketId).collect();
    Ownership { group: GroupId(group), applied: LogIndex(applied), buckets }
}

#[test]
fn detects_double_ownership_and_ignores_lagging_replicas() {
    let mut check = OwnershipCheck::default();
    check.record(owns(1, 5, &[1, 2])).unwrap();
    assert!(check.record(owns(2, 3, &[2])).unwrap_err().starts_with("bucket 2 is owned"));
    check.record(owns(1, 6, &[1])).unwrap();
    check.record(owns(2, 3, &[2])).unwrap();
    check.record(owns(1, 5, &[1, 2])).unwrap();
    assert!(check.record(owns(1, 7, &[1, 2])).is_err());
}
