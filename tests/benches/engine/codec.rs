//! Benchmarks for encoding and decoding messages, rows and keys.

use std::hint::black_box;

use basalt_core::Msg;
use basalt_core::base::codec::{Reader, Writer};
use basalt_core::base::{GroupId, Timestamp};
use basalt_core::consensus::raft::Message;
use basalt_core::message::Body;
use basalt_core::shard::txn::entry::ShardEntry;
use basalt_core::types::{KeyOrder, RowRef, SqlType, memcomparable};
use bytes::Bytes;
use criterion::{BenchmarkGroup, Criterion, Throughput, measurement::WallTime};

use crate::accounts::{Accounts, values};

/// The number of log entries in the benchmarked Raft append message.
const ENTRIES: u64 = 16;

pub fn codec(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("codec");
    messages(&mut group);
    rows(&mut group);
    keys(&mut group);
    group.finish();
}

fn messages(group: &mut BenchmarkGroup<'_, WallTime>) {
    let msg = Msg::new(3, Body::Raft(vec![(GroupId(1), append())]));
    let mut encoded = Vec::new();
    msg.encode(&mut encoded);
    let encoded = Bytes::from(encoded);
    assert_eq!(Msg::decode(encoded.clone()).as_ref(), Ok(&msg));
    group.throughput(Throughput::Bytes(encoded.len() as u64));
    let mut out = Vec::with_capacity(encoded.len());
    group.bench_function("append of 16 entries, encode", |bencher| {
        bencher.iter(|| {
            out.clear();
            black_box(&msg).encode(&mut out);
            assert_eq!(out.len(), encoded.len());
        });
    });
    group.bench_function("append of 16 entries, decode", |bencher| {
        bencher.iter(|| Msg::decode(black_box(encoded.clone())).expect("encoded above"));
    });
}

/// Builds the Raft append message that a leader sends for 16 single-row inserts.
fn append() -> Message {
    const VERSION: u8 = 1;
    const APPEND: u8 = 3;
    const NORMAL: u8 = 0;
    let (term, before) = (12, 1_000_000);
    let accounts = Accounts::new();
    let mut w = Writer::new();
    w.raw(&[VERSION, APPEND, 0]);
    // The fields are to, from, term, log term, index, commit, commit term, reject hint, request and
    // priority.
    for field in [2, 1, term, term, before, before, 0, 0, 0, 0] {
        w.varint(field);
    }
    w.varint(ENTRIES);
    for k in 1..=ENTRIES {
        let write = accounts.write(k.cast_signed());
        w.u8(NORMAL);
        w.varint(term);
        w.varint(before + k);
        w.bytes(&ShardEntry::encode_write(Timestamp(1 << 62 | k), &[write], &Default::default()));
    }
    let mut r = Reader::new(w.into_bytes(), "raft message");
    let message = Message::decode(&mut r).expect("valid Raft message");
    r.finish().expect("no trailing bytes");
    message
}

fn rows(group: &mut BenchmarkGroup<'_, WallTime>) {
    let layout = Accounts::new().layout;
    let values = values(1_234_567);
    let mut row = Vec::new();
    layout.encode(&values, &mut row).expect("values match the column types");
    let decode = |row: &[u8]| RowRef::new(&layout, row).and_then(|row| row.datums());
    assert_eq!(decode(&row).as_deref(), Ok(values.as_slice()));
    group.throughput(Throughput::Bytes(row.len() as u64));
    let mut out = Vec::with_capacity(row.len());
    group.bench_function("row of 4 columns, encode", |bencher| {
        bencher.iter(|| {
            out.clear();
            layout.encode(black_box(&values), &mut out).expect("as above");
            assert_eq!(out.len(), row.len());
        });
    });
    group.bench_function("row of 4 columns, decode", |bencher| {
        bencher.iter(|| decode(black_box(&row)).expect("encoded above"));
    });
}

fn keys(group: &mut BenchmarkGroup<'_, WallTime>) {
    let [id, owner, _, since] = values(1_234_567);
    let descending = KeyOrder { descending: true, nulls_first: true };
    let one = [(SqlType::Int8, &id, KeyOrder::ASCENDING)];
    let two = [(SqlType::Text, &owner, descending), (SqlType::TimestampTz, &since, descending)];
    for (name, columns) in [("key of bigint", one.as_slice()), ("key of text and timestamp", &two)]
    {
        let encode = || memcomparable::encode_key(black_box(columns).iter().copied());
        let key = encode().expect("key is within the size limit");
        let mut rest = key.as_slice();
        for (ty, value, order) in columns {
            assert_eq!(memcomparable::decode(*ty, *order, &mut rest).as_ref(), Ok(*value));
        }
        group.throughput(Throughput::Bytes(key.len() as u64));
        group.bench_function(format!("{name}, encode"), |bencher| {
            bencher.iter(|| encode().expect("key is within the size limit"));
        });
    }
}
