//! Tests of [`basalt_exec::write::write_sorter`].

use basalt_base::{BucketId, TableId};
use basalt_exec::write::write_sorter::*;
use basalt_types::RowWrite;
use basalt_types::write_block::{BlockBuilder, WriteBlock};
use proptest::collection::vec;
use proptest::prelude::*;

fn write() -> impl Strategy<Value = RowWrite> {
    let row = prop_oneof![8 => 0..150_usize, 1 => 5_000..10_000_usize];
    let (bucket, prefix) =
        (prop_oneof![0..3_u16, Just(2_999)], prop_oneof![Just(0_usize), Just(11)]);
    (bucket, prefix, vec(0..3_u8, 0..4), prop::option::of(row)).prop_map(
        |(bucket, prefix, key, row)| RowWrite {
            table: TableId(1),
            bucket: BucketId(bucket),
            key: [vec![0; prefix], key].concat().into(),
            row: row.map(|length| vec![length as u8; length].into()),
        },
    )
}

proptest! {
    /// With many copies, the writes of a bucket fill several runs.
    #[test]
    fn matches_a_sort(
        writes in vec(write(), 0..200),
        copies in prop_oneof![15 => Just(1), 1 => Just(60)],
        limit in 1..30_usize,
    ) {
        let mut writes = vec![writes; copies].concat();
        let (mut sorter, mut found) = (WriteSorter::default(), Vec::new());
        for write in WriteBlock::of(&writes).writes() {
            sorter.push(&write);
        }
        while sorter.bytes() > 0 {
            let mut block = BlockBuilder::default();
            while !sorter.drain(&mut block, limit, 8_000) {}
            assert!((1..=limit).contains(&block.len()));
            found.extend(block.finish().to_row_writes());
        }
        assert!(found.is_sorted_by(|a, b| a.place() <= b.place()));
        for list in [&mut found, &mut writes] {
            list.sort_by(|a, b| (a.place(), a.row.as_deref()).cmp(&(b.place(), b.row.as_deref())));
        }
        assert_eq!(found, writes);
    }
}
