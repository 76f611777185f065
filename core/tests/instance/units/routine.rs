//! Tests of the snapshots that are built from transaction IDs.

use basalt_routine::snapshot_of;

#[test]
fn snapshot_ends_after_the_highest_finished_id() {
    let shown = |ids: &[i64], own| {
        snapshot_of(ids, own).map(|found| (found.xmin, found.xmax, found.running))
    };
    assert_eq!(shown(&[], None), None);
    assert_eq!(shown(&[9], None), Some((9, 9, vec![])));
    assert_eq!(shown(&[7, 8, 9], Some(7)), Some((7, 7, vec![])));
    assert_eq!(shown(&[1, 2, 4, 7, 8, 9], None), Some((1, 7, vec![1, 2, 4])));
    assert_eq!(shown(&[1, 4, 9], Some(1)), Some((1, 9, vec![4])));
    let (invalid, next) = (1 << 32, (1 << 32) + 1);
    assert_eq!(shown(&[invalid, invalid + 1], None), Some((next, next, vec![])));
    assert_eq!(shown(&[invalid, invalid + 5], None), Some((next, next + 4, vec![])));
}
