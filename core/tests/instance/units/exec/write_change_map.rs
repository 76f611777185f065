//! Tests of [`basalt_exec::write::change_map`].

use std::collections::BTreeMap;

use basalt_base::BucketId;
use basalt_exec::write::change_map::*;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

fn value_length() -> impl Strategy<Value = usize> {
    prop_oneof![30 => 0..40_usize, 1 => 0..20_000_usize]
}

proptest! {
    #[test]
    fn matches_an_ordered_map(
        keys in vec((0..3_u16, vec(0..6_u8, 0..6), value_length()), 0..1_000),
        limit in 1..20_usize,
    ) {
        let (mut map, mut model) = (ChangeMap::default(), BTreeMap::new());
        for (row, (bucket, key, length)) in (0..).zip(keys) {
            let (bucket, value) = (BucketId(bucket), vec![row as u8; length]);
            let found = map.get(bucket, &key);
            let found = found.and_then(|old| Some((old.unchecked_row?, old.value?.to_vec())));
            let mut entry = map.entry(bucket, &key, length);
            entry.change.unchecked_row = Some(row);
            entry.set_value(&value);
            map.note_unchecked();
            assert_eq!(found, model.insert((bucket, key), (row, value)));
        }
        assert_eq!(map.count(), model.len());
        let (mut unchecked, mut popped) = (Vec::new(), Vec::new());
        while map.has_unchecked() {
            let keys = map.take_unchecked(limit);
            assert!(keys.len() < limit + LEAF_CHANGES);
            unchecked.extend(keys.iter().map(|new| (new.key.to_vec(), new.row)));
        }
        let mut pop = |bucket, change: KeyChange<Bytes>| {
            popped.push(((bucket, change.key.to_vec()), change.value.unwrap().to_vec()));
        };
        while map.pop_leaf(&mut pop).is_some() {}
        let rows = model.iter().map(|((_, key), (row, _))| (key.clone(), *row));
        assert_eq!(unchecked, Vec::from_iter(rows));
        assert_eq!(popped, Vec::from_iter(model.into_iter().map(|(key, (_, value))| (key, value))));
    }
}
