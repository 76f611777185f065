//! Tests of the handover of buckets.

use basalt_base::BucketId;

use basalt_core::internals::rebalance::handover::contiguous_ranges;

#[test]
fn consecutive_buckets_form_ranges() {
    let buckets = [3, 4, 5, 9, 11, 12].map(BucketId);
    assert_eq!(contiguous_ranges(&buckets), [(3, 5), (9, 9), (11, 12)]);
}
