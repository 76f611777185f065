//! The encoding of leaf entries.
//!
//! Most entries are *all-visible*: a committed row without older versions, which every snapshot
//! after its commit sees. Such an entry consists of the bare row if its stamp is in the leaf's
//! stamp table and the row contains the key suffix at the leaf's key offset. Every other entry has
//! this header:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | [flags](HAS_ROW) and the stamp number, which is 0 if the stamp follows inline |
//! | varint, … | length and bytes of the key suffix; omitted if it is [in the row](HAS_KEY) |
//! | varints | commit timestamp delta: microseconds, then the logical counter unless it is 0 |
//! | varint | log index delta |
//!
//! Deltas are relative to the leaf's first stamp and zigzag-encoded (0, −1, 1, −2, …). An intent
//! has no timestamp.

use basalt_base::{LogIndex, Timestamp};

use super::record::Record;
use crate::inline_key::KeyRef;
use crate::version::{AsOf, VersionRef};

/// The exclusive upper bound of stamp numbers. A stamp number, stored in the low bits of an entry's
/// flags byte, selects a commit timestamp and log index from the leaf's table of shared ones.
pub const STAMPS: usize = 8;
/// Flag: the entry has a row and is not a tombstone.
pub const HAS_ROW: u8 = 8;
/// Flag: older versions of the row are stored outside the tree.
pub const HAS_OLDER: u8 = 16;
/// Flag: the entry is an intent and has no commit timestamp yet.
pub const IS_INTENT: u8 = 32;
/// Flag: the entry's header omits the key suffix, because the row itself contains it at an offset
/// recorded in the leaf header.
pub const HAS_KEY: u8 = 64;

/// The number of low timestamp bits that form the logical counter within a microsecond.
const COUNTER_BITS: u32 = 12;

impl Record<'_> {
    /// Returns whether the record is a committed row without older versions, so that later
    /// snapshots see it and earlier snapshots see no row.
    #[inline]
    pub fn is_all_visible(&self) -> bool {
        self.version.row.is_some() && !self.has_older && !self.version.is_intent()
    }
}

/// The encoded header of a leaf entry, that is, everything except the row.
pub struct EntryHeader {
    /// For an entry that is stored as a bare row without a header, the 1-based position of its
    /// commit timestamp and log index in the leaf's stamp table. Otherwise 0.
    pub bare_stamp_number: u8,
    /// The fields other than the key suffix.
    fields: Varints,
    /// The position of the key suffix among the `fields`.
    key_at: u8,
    /// The length of the key suffix in the header, or 0 if the row contains the suffix.
    key_bytes: usize,
}

impl EntryHeader {
    /// Encodes the header of a leaf entry with the key suffix `rest`, which the row contains if
    /// `has_key`. `number` is the 1-based position of the record's stamp (commit timestamp and log
    /// index) in the leaf's stamp table, or 0 if it is absent, in which case it is encoded as a
    /// delta from `first`, the leaf's first stamp.
    #[inline(always)]
    pub fn new(
        rest: KeyRef<'_>,
        has_key: bool,
        record: Record<'_>,
        number: u8,
        first: AsOf,
    ) -> EntryHeader {
        let mut fields = Varints::default();
        if number > 0 && has_key && record.is_all_visible() {
            return EntryHeader { bare_stamp_number: number, fields, key_at: 0, key_bytes: 0 };
        }
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = flag(record.version.row.is_some(), HAS_ROW)
            | flag(record.has_older, HAS_OLDER)
            | flag(record.version.is_intent(), IS_INTENT)
            | flag(has_key, HAS_KEY);
        fields.byte(flags | number);
        let key_bytes = if has_key { 0 } else { rest.len() };
        if !has_key {
            fields.varint(key_bytes as u64);
        }
        let key_at = fields.len;
        if number == 0 {
            encode_deltas(record.version, first, &mut fields);
        }
        EntryHeader { bare_stamp_number: 0, fields, key_at, key_bytes }
    }

    /// Returns the length of the header in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        usize::from(self.fields.len) + self.key_bytes
    }

    /// Appends the header to `out`. `rest` is the key suffix.
    #[inline]
    pub fn append_to(&self, rest: KeyRef<'_>, out: &mut Vec<u8>) {
        if self.bare_stamp_number != 0 {
            return;
        }
        let (before, after) = self.fields.as_slice().split_at(usize::from(self.key_at));
        out.extend_from_slice(before);
        rest.truncated(self.key_bytes).append_to(out);
        out.extend_from_slice(after);
    }

    /// Writes the header to the start of `out`. `rest` is the key suffix.
    #[inline(always)]
    pub fn write(&self, rest: &[u8], out: &mut [u8]) {
        let (fields, out) = (self.fields.as_slice(), &mut out[..self.len()]);
        if self.key_bytes == 0 {
            return out.copy_from_slice(fields);
        }
        let key_at = usize::from(self.key_at);
        let key_end = key_at + self.key_bytes;
        out[..key_at].copy_from_slice(&fields[..key_at]);
        out[key_at..key_end].copy_from_slice(rest);
        out[key_end..].copy_from_slice(&fields[key_at..]);
    }
}

/// Appends a version's timestamp and log index to `out` as varint deltas from `first`, the leaf's
/// base timestamp and log index. An intent (provisional row) has no timestamp, so only its log
/// index is encoded.
#[inline]
fn encode_deltas(version: VersionRef<'_>, first: AsOf, out: &mut Varints) {
    if !version.is_intent() {
        let since = version.ts.0.wrapping_sub(first.ts.0).cast_signed();
        let counter = since & ((1 << COUNTER_BITS) - 1);
        out.varint(zigzag(since >> COUNTER_BITS) << 1 | u64::from(counter != 0));
        if counter != 0 {
            out.varint(counter.cast_unsigned());
        }
    }
    out.varint(zigzag(version.log_index.0.wrapping_sub(first.log_index.0).cast_signed()));
}

/// Decodes an entry's commit timestamp and log index, which are stored at offset `at` as deltas
/// from the leaf's base pair `first`, and advances `at`. If `is_intent` is set, no timestamp is
/// stored and the result has `Timestamp::MAX`.
#[inline(always)]
pub fn decode_deltas(bytes: &[u8], at: &mut usize, is_intent: bool, first: AsOf) -> AsOf {
    let mut ts = Timestamp::MAX;
    if !is_intent {
        let micros = varint(bytes, at);
        let counter = if micros & 1 == 1 { varint(bytes, at) } else { 0 };
        let since = unzigzag(micros >> 1) << COUNTER_BITS | counter;
        ts = Timestamp(first.ts.0.wrapping_add(since));
    }
    let log_index = first.log_index.0.wrapping_add(unzigzag(varint(bytes, at)));
    AsOf { ts, log_index: LogIndex(log_index) }
}

/// Advances `at` as [`decode_deltas`] does.
#[inline]
pub fn skip_deltas(bytes: &[u8], at: &mut usize, is_intent: bool) {
    let mut varints = if is_intent { 1 } else { 2 + (bytes[*at] & 1) };
    while varints > 0 {
        varints -= u8::from(bytes[*at] < 0x80);
        *at += 1;
    }
}

fn zigzag(number: i64) -> u64 {
    (number << 1 ^ number >> 63).cast_unsigned()
}

fn unzigzag(number: u64) -> u64 {
    number >> 1 ^ (number & 1).wrapping_neg()
}

/// A stack buffer for the flags and varints of an entry header, which take at most 1, 10, 8, 2 and
/// 10 bytes.
#[derive(Default)]
struct Varints {
    bytes: [u8; 31],
    len: u8,
}

impl Varints {
    #[inline(always)]
    fn byte(&mut self, byte: u8) {
        self.bytes[usize::from(self.len)] = byte;
        self.len += 1;
    }

    #[inline(always)]
    fn varint(&mut self, mut value: u64) {
        let mut at = usize::from(self.len);
        while value >= 0x80 {
            self.bytes[at] = value as u8 | 0x80;
            value >>= 7;
            at += 1;
        }
        self.bytes[at] = value as u8;
        self.len = at as u8 + 1;
    }

    #[inline]
    fn as_slice(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// Decodes a varint at offset `at`, and advances `at`.
#[inline]
pub fn varint(bytes: &[u8], at: &mut usize) -> u64 {
    let (mut value, mut shift) = (0, 0);
    loop {
        let byte = bytes[*at];
        *at += 1;
        value |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return value;
        }
        shift += 7;
    }
}
