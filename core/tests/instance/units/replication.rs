//! Tests of log retention for followers.

use basalt_base::{InstanceId, LogIndex};

use basalt_core::internals::replication::state::snapshot_progress::{
    RetentionNeed, compaction_index,
};

#[test]
fn log_is_retained_for_followers_within_bounds() {
    let need = |after, is_receiver| RetentionNeed {
        id: InstanceId(2),
        after: LogIndex(after),
        is_receiver,
    };
    let (near, far, sent) = (need(95, false), need(50, false), need(60, true));
    // The log starts at index 41, and a snapshot covers it up to 90.
    let compact_to = |needs: &[RetentionNeed], bytes| {
        compaction_index(needs, LogIndex(41), LogIndex(90), bytes, 100).0
    };
    assert_eq!(compact_to(&[near], 10), 90);
    assert_eq!(compact_to(&[near, far], 200), 50, "retained for a lagging follower");
    assert_eq!(compact_to(&[near, far], 201), 90, "up to a bound");
    assert_eq!(compact_to(&[near, far, sent], 200), 50);
    assert_eq!(compact_to(&[near, far, sent], 201), 60, "a snapshot receiver has a higher bound");
    assert_eq!(compact_to(&[near, sent], 400), 60);
    assert_eq!(compact_to(&[near, sent], 401), 90);
    assert_eq!(compact_to(&[near, need(39, true), need(20, false)], 10), 90, "too far behind");
    assert_eq!(compact_to(&[near, need(40, true)], 10), 40, "exactly at the start of the log");
    assert_eq!(compact_to(&[near, need(0, false)], 200), 40, "follower with unknown progress");
    assert_eq!(compact_to(&[near, need(0, false)], 201), 90);
    assert_eq!(compact_to(&[], 10), 90);
    assert_eq!(
        compaction_index(&[], LogIndex(96), LogIndex(90), 10, 100).0,
        95,
        "never before the start"
    );
}
