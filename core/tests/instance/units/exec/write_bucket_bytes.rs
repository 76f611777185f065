//! Tests of [`basalt_exec::write::bucket_bytes`].

use basalt_exec::write::bucket_bytes::*;

#[test]
fn rows_of_a_bucket_are_adjacent_and_leave_little_space_unused() {
    let mut source = ExtentSource::default();
    let mut buckets: Vec<BucketBytes> = (0..8).map(|_| BucketBytes::default()).collect();
    for row in 0..8_000 {
        let bucket = &mut buckets[row % 8];
        bucket.push(&[row as u8; 100], &mut source);
        let unused = bucket.open.capacity() - bucket.open.len();
        assert!(unused <= bucket.closed_bytes / EXTENT_DIVISOR, "row {row}");
    }
    assert!(buckets.iter().all(|bucket| bucket.closed.len() < 60));
}
