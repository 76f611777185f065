//! Fuzzes the decoders for messages, log entries and files.
//!
//! ```text
//! kind u8   0 message · 1 ring entry · 2 shard entry · 3 snapshot chunks · 4 recording
//!           5 ring snapshot · 6 expression · 7 schema change
//!           bit 0x80 recomputes the checksums for kinds 3 and 4
//! bytes
//! ```
//!
//! Any input that decodes must round-trip. Types that support equality must decode to an equal
//! value, and for all types, encoding a second time must produce the same bytes as the first time.

mod seeds;

use basalt_core::base::codec::{CodecResult, Reader, Writer};
use basalt_core::cluster::{RingEntry, RingState};
use basalt_core::expr::Expr;
use basalt_core::message::Msg;
use basalt_core::runtime::{RecordingItem, RecordingReader, RecordingWriter};
use basalt_core::shard::schema_change::SchemaChange;
use basalt_core::shard::txn::entry::ShardEntry;
use basalt_core::storage::Store;
use basalt_core::storage::snapshot::{SnapshotLoad, SnapshotMeta};
use bytes::Bytes;
pub use seeds::seeds;

use crate::schema::Schema;

const REPAIR: u8 = 0x80;

/// Fuzzes a decoder for messages, log entries or files, and checks that any decoded value
/// round-trips. The first byte of `data` selects the decoder, and the rest is its input.
pub fn run(data: &[u8]) {
    let Some((kind, bytes)) = data.split_first() else { return };
    let mut bytes = bytes.to_vec();
    let repair = kind & REPAIR != 0;
    match kind & !REPAIR {
        0 => check_round_trip(bytes.into(), Msg::decode, |msg| {
            let mut out = Vec::new();
            msg.encode(&mut out);
            out.into()
        }),
        1 => check_round_trip(bytes.into(), RingEntry::decode, RingEntry::encode),
        2 => check_round_trip(bytes.into(), ShardEntry::decode, ShardEntry::encode),
        3 => {
            if repair {
                repair_chunks(&mut bytes);
            }
            chunks(&bytes.into());
        }
        4 => {
            if repair {
                repair_recording(&mut bytes);
            }
            recording(&bytes);
        }
        5 => check_round_trip(bytes.into(), RingState::decode_snapshot, RingState::encode_snapshot),
        6 => check_stable_encoding(bytes.into(), decode_expr, encode_expr),
        7 => check_round_trip(bytes.into(), SchemaChange::decode, SchemaChange::encode),
        _ => {}
    }
}

/// Decodes `bytes` and asserts that encoding and decoding the value again gives an equal value and
/// the same encoding. Does nothing if `bytes` does not decode.
fn check_round_trip<T: PartialEq + std::fmt::Debug>(
    bytes: Bytes,
    decode: impl Fn(Bytes) -> CodecResult<T>,
    encode: impl Fn(&T) -> Bytes,
) {
    let Ok(value) = decode(bytes.clone()) else { return };
    let decoded = decode(encode(&value)).expect("an encoded value must decode");
    assert_eq!(value, decoded, "value changed in round trip");
    check_stable_encoding(bytes, decode, encode);
}

/// Decodes `bytes` and asserts that the value's encoding is unchanged by a further round trip. It
/// compares bytes, so it also works for values that contain NaN. Does nothing if `bytes` does not
/// decode.
fn check_stable_encoding<T>(
    bytes: Bytes,
    decode: impl Fn(Bytes) -> CodecResult<T>,
    encode: impl Fn(&T) -> Bytes,
) {
    let Ok(value) = decode(bytes) else { return };
    let first = encode(&value);
    let decoded = decode(first.clone()).expect("an encoded value must decode");
    assert_eq!(first, encode(&decoded), "encoding is not stable");
}

fn decode_expr(bytes: Bytes) -> CodecResult<Expr> {
    let mut r = Reader::new(bytes, "expression");
    let expr = Expr::decode(&mut r)?;
    r.finish()?;
    Ok(expr)
}

fn encode_expr(expr: &Expr) -> Bytes {
    let mut w = Writer::new();
    expr.encode(&mut w);
    w.into_bytes()
}

const CHUNK_HEADER: usize = 24;

/// Splits the serialized snapshot `bytes` into chunks, using the length in each chunk header, and
/// returns their byte ranges.
fn split_chunks(bytes: &[u8]) -> Vec<std::ops::Range<usize>> {
    let (mut ranges, mut start) = (Vec::new(), 0);
    while let Some(len) = bytes.get(start + 16..start + 20) {
        let len = u32::from_le_bytes([len[0], len[1], len[2], len[3]]) as usize;
        let end = bytes.len().min(start + CHUNK_HEADER + len);
        ranges.push(start..end);
        start = end;
    }
    ranges
}

fn repair_chunks(bytes: &mut [u8]) {
    for range in split_chunks(bytes) {
        let chunk = &mut bytes[range];
        if chunk.len() < CHUNK_HEADER {
            continue;
        }
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&chunk[..20]);
        hasher.update(&chunk[CHUNK_HEADER..]);
        chunk[20..24].copy_from_slice(&hasher.finalize().to_le_bytes());
    }
}

/// Fuzzes snapshot loading with `bytes`, read as a metadata chunk followed by row chunks. Invalid
/// input may be rejected but must not cause a panic.
fn chunks(bytes: &Bytes) {
    let mut chunks = split_chunks(bytes).into_iter().map(|range| bytes.slice(range));
    let Some(meta) = chunks.next() else { return };
    let Ok(mut load) = SnapshotLoad::start(&meta) else { return };
    assert_eq!(SnapshotMeta::from_chunk(&load.meta().to_chunk()).as_ref(), Ok(load.meta()));
    let mut store = Store::new();
    store.create_table(Schema::get().accounts().clone());
    for chunk in chunks {
        if load.chunk(&mut store, &chunk).is_err() {
            return;
        }
    }
    let index = load.meta().index;
    load.finish(&mut store);
    assert_eq!(store.applied(), index, "applied index after loading a snapshot");
}

/// The size in bytes of the magic number and version at the start of a recording.
const RECORDING_PROLOGUE: usize = 9;
const RECORD_FRAME: usize = 12;

fn repair_recording(bytes: &mut [u8]) {
    let mut start = RECORDING_PROLOGUE;
    while let Some(len) = bytes.get(start..start + 4) {
        let len = u32::from_le_bytes([len[0], len[1], len[2], len[3]]) as usize;
        let body = start + RECORD_FRAME..start + RECORD_FRAME + len;
        let end = body.end;
        let Some(body) = bytes.get(body) else { return };
        let crc = crc32fast::hash(body);
        bytes[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
        let check = crc32fast::hash(&bytes[start..start + 8]);
        bytes[start + 8..start + RECORD_FRAME].copy_from_slice(&check.to_le_bytes());
        start = end;
    }
}

/// Decodes `bytes` as a recording of an instance's events and re-encodes it, then asserts that
/// doing so again gives the same bytes. Ignores input with an invalid header.
fn recording(bytes: &[u8]) {
    let Some(first) = rewrite_recording(bytes) else { return };
    let second = rewrite_recording(&first).expect("a rewritten recording must be readable");
    assert_eq!(first, second, "rewriting a recording is not idempotent");
}

/// Re-encodes a recording up to its first unreadable record, dropping effects. Returns `None` if
/// the header is invalid.
fn rewrite_recording(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut reader = RecordingReader::new();
    reader.feed(bytes);
    let mut writer = RecordingWriter::new(&reader.header().ok()??).ok()?;
    while let Ok(Some(item)) = reader.next_item::<Msg>() {
        match item {
            RecordingItem::Event(now, event) => {
                writer.event(now, &event).expect("a decoded event fits in a record")
            }
            RecordingItem::EndOfTurn(now, _) => writer.end_turn::<Msg>(now, &[]),
        }
    }
    Some(writer.bytes().to_vec())
}
