//! Tests of [`basalt_exec::write::change_map`].

use std::collections::BTreeMap;

use basalt_base::BucketId;
use basalt_exec::write::change_map::*;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

proptest! {
    #[test]
    fn matches_an_ordered_map(
        keys in vec((0..3_u16, vec(0..6_u8, 0..6)), 0..1_000),
        limit in 1..20_usize,
    ) {
        let (mut map, mut model) = (ChangeMap::default(), BTreeMap::new());
        for (row, (bucket, key)) in (0..).zip(keys) {
            let bucket = BucketId(bucket);
            let found = map.get(bucket, &key).and_then(|change| change.unchecked_row);
            map.entry(bucket, &key).unchecked_row = Some(row);
            map.note_unchecked();
            assert_eq!(found, model.insert((bucket, Bytes::from(key)), row));
        }
        assert_eq!(map.count(), model.len());
        let (mut unchecked, mut popped) = (Vec::new(), Vec::new());
        while map.has_unchecked() {
            let keys = map.take_unchecked(limit);
            assert!(keys.len() < limit + LEAF_CHANGES);
            unchecked.extend(keys.into_iter().map(|new| ((new.bucket, new.key), new.row)));
        }
        while let Some((bucket, leaf)) = map.pop_leaf() {
            popped.extend(leaf.into_iter().map(|change| (bucket, change.key)));
        }
        assert!(popped.iter().eq(model.keys()));
        assert_eq!(unchecked, Vec::from_iter(model));
    }
}
