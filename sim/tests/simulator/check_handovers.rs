//! Tests of [`basalt_sim::check::handovers`].

use std::collections::BTreeMap;

use basalt_core::base::{BucketId, CatalogVersion, GroupId, TableId};
use basalt_core::views::handover_view::{FinalRows, HandoverView};
use basalt_sim::check::disturbances::Period;
use basalt_sim::check::handovers::*;

fn rows(version: u64, digest: u64) -> FinalRows {
    bucket_rows(version, &[(7, digest)])
}

fn bucket_rows(version: u64, buckets: &[(u16, u64)]) -> FinalRows {
    let buckets: BTreeMap<_, _> =
        buckets.iter().map(|(bucket, digest)| (BucketId(*bucket), *digest)).collect();
    let digests = [((TableId(9), CatalogVersion(version)), buckets)].into();
    let (source, destination) = (GroupId(1), GroupId(2));
    FinalRows { source, destination, attempt: 1, bucket: BucketId(7), digests }
}

#[test]
fn compares_the_remaining_buckets_of_a_partly_superseded_attempt() {
    let mut check = HandoverCheck::default();
    let frozen = Some(bucket_rows(1, &[(7, 1), (8, 2), (12, 3)]));
    check.record(10, 0, HandoverView { frozen, ..HandoverView::default() }).unwrap();
    check.compare(&bucket_rows(1, &[(7, 1), (8, 2)])).unwrap();
    assert!(check.compare(&bucket_rows(1, &[(7, 1), (8, 4)])).is_err());
    assert!(check.compare(&bucket_rows(1, &[(7, 1), (9, 2)])).is_err());
}

#[test]
fn detects_different_rows_and_measures_the_freeze() {
    let mut check = HandoverCheck::default();
    let view = |group| HandoverView { group: GroupId(group), ..HandoverView::default() };
    let received = |rows| HandoverView { received: vec![rows], ..view(2) };
    check.record(10, 0, HandoverView { frozen: Some(rows(1, 5)), ..view(1) }).unwrap();
    check.record(11, 1, received(rows(1, 5))).unwrap();
    check.record(12, 1, received(rows(2, 6))).unwrap();
    assert!(check.record(13, 1, received(rows(1, 6))).is_err());
    check.record(14, 2, HandoverView { served: vec![BucketId(7)], ..view(1) }).unwrap();
    assert!(check.ended.is_empty(), "a follower of the source knows nothing of the freeze");
    check.record(15, 1, HandoverView { served: vec![BucketId(7)], ..view(2) }).unwrap();
    assert_eq!(check.ended, [Period { from_ns: 10, until_ns: 15 }]);
}
