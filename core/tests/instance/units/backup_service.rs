//! Tests of the conversion of restored rows.

use basalt_base::codec::FormatVersion;
use basalt_exec::key_encoding;
use basalt_plan::layout_of;
use basalt_testkit::database::TestDb;
use basalt_types::Datum;
use basalt_types::byte_arena::ByteArena;
use bytes::Bytes;

use basalt_core::internals::{Converter, Row, Rows, Shape, has_outdated_keys};

#[test]
fn array_keys_of_release_0_1_are_encoded_again() {
    let mut db = TestDb::new();
    db.run("create table tagged (tags int[] primary key)");
    let table = db.tables.last().unwrap();
    let (layout, values) = (&layout_of(table), [Datum::Array(vec![Datum::Int4(1)].into())]);
    let key = key_encoding::primary_key(table, &values).unwrap();
    let bucket = key_encoding::bucket(table, |_| &values[0]).unwrap();
    let mut encoded = Vec::new();
    layout.encode(&values, &mut encoded).unwrap();

    // The old key lacks the final byte, and so has another hash.
    let buckets = table.buckets();
    let row = Row {
        bucket: buckets.id(buckets.number(bucket).unwrap() % buckets.count() + 1),
        key: Bytes::copy_from_slice(&key[..key.len() - 1]),
        is_delete: false,
        values: encoded.into(),
    };
    let shape = Shape::of(table);
    let source = &Rows { table: table.id, shape, buckets, is_fill: false, rows: Vec::new() };
    let keeps_keys = !has_outdated_keys(FormatVersion::RELEASE_0_1, table);
    let converter = Converter { table, layout, source, keeps_keys };
    let write = converter.convert(&row, &mut ByteArena::default()).unwrap();
    assert_eq!((write.bucket, &write.key[..]), (bucket, &key[..]));
}
