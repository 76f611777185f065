//! How the entries of a leaf are written.
//!
//! Most rows are *settled*: everybody sees them, there is nothing older under their keys, and nothing was deleted. Such a
//! row is an entry by itself if the leaf has its stamp, and knows where in it the key is. Any other begins with:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | [flags](HAS_ROW), and the number of the stamp; 0 if it follows |
//! | varint, … | length of the key behind the prefix, and these bytes; not there if they are [in the row](HAS_KEY) |
//! | varints | commit timestamp, less that of the first stamp: microseconds, and the counter within one if it is not 0 |
//! | varint | log index, less that of the first stamp |
//!
//! An intent has no timestamp. Differences are zigzag numbers: 0, −1, 1, −2, ….

use basalt_base::{LogIndex, Timestamp};

use super::record::Record;
use crate::key::KeyRef;
use crate::version::{AsOf, VersionRef};

/// The number of the stamp: below this.
pub const STAMPS: usize = 8;
/// There is a row: it is no delete.
pub const HAS_ROW: u8 = 8;
/// Older versions of the row are beside the tree.
pub const HAS_OLDER: u8 = 16;
/// An intent: it has no timestamp yet.
pub const IS_INTENT: u8 = 32;
/// The row has the key behind the prefix where the leaf says.
pub const HAS_KEY: u8 = 64;

/// Bits of a timestamp that count within a microsecond.
const COUNTER_BITS: u32 = 12;

impl Record<'_> {
    /// Whether everybody who is late enough sees this row, and nobody else anything.
    pub fn is_settled(&self) -> bool {
        self.version.row.is_some() && !self.has_older && !self.version.is_intent()
    }
}

/// What is written of an entry besides its row.
pub struct Form {
    /// The number of its stamp if the row is all there is, otherwise 0.
    pub plain: u8,
    head: Varints,
    /// Bytes of the key; none if the row has them.
    key_bytes: usize,
    written: Varints,
}

impl Form {
    /// The form of an entry whose stamp has this number, or 0, in a leaf with this first stamp.
    pub fn new(
        rest: KeyRef<'_>,
        has_key: bool,
        record: Record<'_>,
        (number, first): (u8, AsOf),
    ) -> Form {
        let nothing = Varints::default();
        if number > 0 && has_key && record.is_settled() {
            return Form { plain: number, head: nothing, key_bytes: 0, written: nothing };
        }
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = flag(record.version.row.is_some(), HAS_ROW)
            | flag(record.has_older, HAS_OLDER)
            | flag(record.version.is_intent(), IS_INTENT)
            | flag(has_key, HAS_KEY);
        let head = nothing.byte(flags | number);
        Form {
            plain: 0,
            head: if has_key { head } else { head.varint(rest.len() as u64) },
            key_bytes: if has_key { 0 } else { rest.len() },
            written: if number > 0 { nothing } else { differences(record.version, first) },
        }
    }

    /// Bytes of everything but the row.
    pub fn len(&self) -> usize {
        self.head.len() + self.key_bytes + self.written.len()
    }

    /// Appends everything but the row.
    pub fn append_to(&self, rest: KeyRef<'_>, out: &mut Vec<u8>) {
        out.extend_from_slice(self.head.as_slice());
        rest.truncated(self.key_bytes).append_to(out);
        out.extend_from_slice(self.written.as_slice());
    }

    /// Writes everything but the row, to the front of `out`.
    pub fn write(&self, rest: &[u8], out: &mut [u8]) {
        let (head, out) = out.split_at_mut(self.head.len());
        head.copy_from_slice(self.head.as_slice());
        let (key, out) = out.split_at_mut(self.key_bytes);
        key.copy_from_slice(&rest[..self.key_bytes]);
        out[..self.written.len()].copy_from_slice(self.written.as_slice());
    }
}

/// How a version was written, less than a leaf's first stamp.
fn differences(version: VersionRef<'_>, first: AsOf) -> Varints {
    let mut written = Varints::default();
    if !version.is_intent() {
        let since = version.ts.0.wrapping_sub(first.ts.0).cast_signed();
        let counter = since & ((1 << COUNTER_BITS) - 1);
        let micros = zigzag(since >> COUNTER_BITS) << 1;
        written = match counter {
            0 => written.varint(micros),
            _ => written.varint(micros | 1).varint(counter.cast_unsigned()),
        };
    }
    written.varint(zigzag(version.log_index.0.wrapping_sub(first.log_index.0).cast_signed()))
}

/// Reads what [`differences`] wrote, and goes behind it.
pub fn read_written(bytes: &[u8], at: &mut usize, is_intent: bool, first: AsOf) -> AsOf {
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

fn zigzag(number: i64) -> u64 {
    (number << 1 ^ number >> 63).cast_unsigned()
}

fn unzigzag(number: u64) -> u64 {
    number >> 1 ^ (number & 1).wrapping_neg()
}

/// Numbers on their way into an entry: at most 8, 2 and 10 bytes.
#[derive(Clone, Copy, Default)]
struct Varints {
    bytes: [u8; 20],
    len: u8,
}

impl Varints {
    fn byte(mut self, byte: u8) -> Varints {
        self.bytes[self.len()] = byte;
        self.len += 1;
        self
    }

    fn varint(mut self, mut value: u64) -> Varints {
        while value >= 0x80 {
            self = self.byte(value as u8 | 0x80);
            value >>= 7;
        }
        self.byte(value as u8)
    }

    fn len(&self) -> usize {
        usize::from(self.len)
    }

    fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len()]
    }
}

/// Reads what [`Varints::varint`] wrote, and goes behind it.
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
