//! Blocks: the sorted, compressed and checksummed units in which files are read.
//!
//! A file is a sequence of frames, each of which holds one block:
//!
//! | bytes | field   | meaning                                                                  |
//! |-------|---------|--------------------------------------------------------------------------|
//! | 4     | len     | bytes of payload                                                         |
//! | 1     | codec   | 0: the payload is the block; 1: the block's length (4 bytes) and its LZ4 |
//! | len   | payload |                                                                          |
//! | 4     | crc     | CRC-32 (IEEE) of the file's name, the frame's offset and the bytes above |
//!
//! A block keeps lengths, keys and values apart, because similar bytes compress better together:
//!
//! ```text
//!   count │ count × (shared prefix, suffix length, value length + 1) │ key suffixes │ values
//! ```
//! These integers are varints, and a value length field of 0 marks a tombstone. Fixed-size integers
//! are little-endian.

use basalt_base::codec::Writer;
use basalt_runtime::memory::allocation_bytes;
use bytes::Bytes;

const HEADER_BYTES: usize = 5;
const CHECKSUM_BYTES: usize = 4;
const PLAIN: u8 = 0;
const LZ4: u8 = 1;
/// The highest ratio by which LZ4 can compress.
const LZ4_RATIO_MAX: usize = 255;
/// The number of consecutive blocks that must fail to shrink before some are no longer tried.
const FAILED_BLOCKS_MIN: u32 = 8;
/// From then on, compression is tried for one block in this many, until it succeeds.
const TRIAL_INTERVAL_BLOCKS: u32 = 16;
/// The largest total length of a block's keys, which bounds the memory that decoding takes.
const KEY_BYTES_MAX: usize = 16 << 20;
/// The bit of [`EntryEnds::value`] that marks a tombstone.
const TOMBSTONE: u32 = 1 << 31;

/// The location of a frame in its file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BlockHandle {
    pub offset: u64,
    /// The length of the whole frame in bytes.
    pub len: u32,
}

impl BlockHandle {
    /// Returns the offset of the next frame.
    pub fn end(self) -> u64 {
        self.offset.saturating_add(u64::from(self.len))
    }

    /// Encodes the handle as the value of an entry in an index block.
    pub fn encode(self) -> Vec<u8> {
        let mut w = Writer::new();
        w.varint(self.offset);
        w.varint(u64::from(self.len));
        w.into_vec()
    }

    /// Decodes the value of an entry in an index block. A malformed value yields a handle outside
    /// every file, so that reading it reports corruption.
    pub fn decode(mut value: &[u8]) -> BlockHandle {
        let mut parse = || {
            let offset = take_varint(&mut value)?;
            Some(BlockHandle { offset, len: u32::try_from(take_varint(&mut value)?).ok()? })
        };
        parse().unwrap_or(BlockHandle { offset: u64::MAX, len: 0 })
    }
}

/// The position of a frame, which its checksum covers so that a misdirected write is detected.
#[derive(Clone, Copy, Debug)]
pub struct FramePosition {
    /// The name of the file.
    pub file: u64,
    pub offset: u64,
}

impl FramePosition {
    fn checksum(self, bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
        let mut crc = crc32fast::Hasher::new();
        crc.update(&self.file.to_le_bytes());
        crc.update(&self.offset.to_le_bytes());
        crc.update(bytes);
        crc.finalize().to_le_bytes()
    }

    /// Appends a frame with `codec` and `payload` to `out`, and returns its handle.
    pub fn write(self, codec: u8, payload: &[u8], out: &mut Vec<u8>) -> BlockHandle {
        let start = out.len();
        let len = u32::try_from(payload.len()).expect("a block is far below 4 GiB");
        out.extend_from_slice(&len.to_le_bytes());
        out.push(codec);
        out.extend_from_slice(payload);
        let checksum = self.checksum(&out[start..]);
        out.extend_from_slice(&checksum);
        BlockHandle { offset: self.offset, len: (out.len() - start) as u32 }
    }

    /// Returns whether `frame` is exactly one frame that was written at this position.
    pub fn verifies(self, frame: &[u8]) -> bool {
        frame_len(frame) == Some(frame.len()) && {
            let (covered, checksum) = frame.split_at(frame.len() - CHECKSUM_BYTES);
            self.checksum(covered) == checksum
        }
    }
}

/// Returns the length of the frame at the start of `bytes`, or `None` if its length field is cut
/// off.
pub fn frame_len(bytes: &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.first_chunk()?) as usize + HEADER_BYTES + CHECKSUM_BYTES)
}

/// An encoder of one block at a time.
#[derive(Debug, Default)]
pub struct BlockBuilder {
    count: u64,
    lengths: Writer,
    suffixes: Vec<u8>,
    values: Vec<u8>,
    last_key: Vec<u8>,
    /// The total length of the keys before prefix compression.
    key_bytes: usize,
    /// The number of blocks since the last compressed one.
    plain_blocks: u32,
}

impl BlockBuilder {
    /// Adds an entry, or a tombstone if `value` is `None`. Keys must ascend.
    pub fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        let previous = if self.count == 0 { &[][..] } else { &self.last_key };
        let shared = key.iter().zip(previous).take_while(|(a, b)| a == b).count();
        self.lengths.varint(shared as u64);
        self.lengths.varint((key.len() - shared) as u64);
        self.lengths.varint(value.map_or(0, |value| value.len() as u64 + 1));
        self.suffixes.extend_from_slice(&key[shared..]);
        self.values.extend_from_slice(value.unwrap_or_default());
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(&key[shared..]);
        self.key_bytes += key.len();
        self.count += 1;
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the total length of the keys and values.
    pub fn bytes(&self) -> usize {
        self.key_bytes + self.values.len()
    }

    /// Returns the key that was added last, even if its block has been finished.
    pub fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    /// Appends the block's frame to `out`, returns its handle, and starts a new block.
    pub fn finish(&mut self, position: FramePosition, out: &mut Vec<u8>) -> BlockHandle {
        assert!(self.count > 0 && self.key_bytes <= KEY_BYTES_MAX, "the block cannot be decoded");
        let mut block = Writer::with_capacity(self.lengths.len() + self.bytes() + 10);
        block.varint(self.count);
        block.raw(std::mem::take(&mut self.lengths).as_slice());
        block.raw(&self.suffixes);
        block.raw(&self.values);
        self.suffixes.clear();
        self.values.clear();
        (self.count, self.key_bytes) = (0, 0);
        match self.compress(block.as_slice()) {
            Some(compressed) => position.write(LZ4, &compressed, out),
            None => position.write(PLAIN, block.as_slice(), out),
        }
    }

    /// Returns the compressed form of `block`, unless it or the blocks before it hardly shrink.
    fn compress(&mut self, block: &[u8]) -> Option<Vec<u8>> {
        let is_tried = self.plain_blocks < FAILED_BLOCKS_MIN
            || self.plain_blocks.is_multiple_of(TRIAL_INTERVAL_BLOCKS);
        // A small saving is not worth decompressing the block on every read.
        let compressed = is_tried
            .then(|| lz4_flex::block::compress_prepend_size(block))
            .filter(|compressed| compressed.len() < block.len() - block.len() / 16);
        self.plain_blocks = if compressed.is_some() { 0 } else { self.plain_blocks + 1 };
        compressed
    }
}

/// The offsets at which an entry's key and value end.
#[derive(Clone, Copy, Debug, Default)]
struct EntryEnds {
    key: u32,
    value: u32,
}

/// A decoded block. It has at least one entry.
#[derive(Debug)]
pub struct Block {
    keys: Vec<u8>,
    values: Bytes,
    /// A zero element, followed by one for each entry.
    ends: Vec<EntryEnds>,
    memory: u64,
}

impl Block {
    /// Verifies and decodes `frame`. Returns `None` if it is corrupt.
    pub fn decode(position: FramePosition, frame: &[u8]) -> Option<Block> {
        if !position.verifies(frame) {
            return None;
        }
        let payload = &frame[HEADER_BYTES..frame.len() - CHECKSUM_BYTES];
        match frame[HEADER_BYTES - 1] {
            PLAIN => Block::parse(payload.to_vec()),
            LZ4 => {
                let (len, compressed) = payload.split_first_chunk()?;
                let len = u32::from_le_bytes(*len) as usize;
                let len = Some(len).filter(|len| len / LZ4_RATIO_MAX <= compressed.len())?;
                Block::parse(lz4_flex::block::decompress(compressed, len).ok()?)
            }
            _ => None,
        }
    }

    fn parse(bytes: Vec<u8>) -> Option<Block> {
        let mut rest = bytes.as_slice();
        let count = take_len(&mut rest).filter(|count| (1..=bytes.len() / 3).contains(count))?;
        let mut ends = Vec::with_capacity(count + 1);
        let mut shared_lengths = Vec::with_capacity(count);
        let (mut key_end, mut value_end) = (0, 0);
        ends.push(EntryEnds::default());
        for _ in 0..count {
            let (shared, suffix) = (take_len(&mut rest)?, take_len(&mut rest)?);
            let value = take_len(&mut rest)?;
            key_end += shared + suffix;
            value_end += value.saturating_sub(1);
            if key_end > KEY_BYTES_MAX || value_end >= TOMBSTONE as usize {
                return None;
            }
            let flag = if value == 0 { TOMBSTONE } else { 0 };
            ends.push(EntryEnds { key: key_end as u32, value: value_end as u32 | flag });
            shared_lengths.push(shared);
        }
        let (mut keys, mut previous) = (Vec::with_capacity(key_end), 0);
        for (shared, ends) in shared_lengths.into_iter().zip(&ends[1..]) {
            let start = keys.len();
            if shared > start - previous {
                return None;
            }
            keys.extend_from_within(previous..previous + shared);
            keys.extend_from_slice(rest.split_off(..ends.key as usize - keys.len())?);
            previous = start;
        }
        if rest.len() != value_end {
            return None;
        }
        let parts = [bytes.capacity(), key_end, size_of_val(ends.as_slice())];
        let (memory, values_at) = (parts.map(allocation_bytes), bytes.len() - value_end);
        let values = Bytes::from(bytes).slice(values_at..);
        Some(Block { keys, values, ends, memory: memory.iter().sum() })
    }

    /// Returns the number of entries.
    pub fn count(&self) -> usize {
        self.ends.len() - 1
    }

    /// Returns the bytes that the block has allocated.
    pub fn memory(&self) -> u64 {
        self.memory
    }

    /// Returns the key of the entry at position `at`.
    #[inline]
    pub fn key(&self, at: usize) -> &[u8] {
        &self.keys[self.ends[at].key as usize..self.ends[at + 1].key as usize]
    }

    #[inline]
    fn value_range(&self, at: usize) -> Option<std::ops::Range<usize>> {
        let (start, end) = (self.ends[at].value & !TOMBSTONE, self.ends[at + 1].value);
        (end & TOMBSTONE == 0).then_some(start as usize..end as usize)
    }

    /// Returns the value of the entry at position `at`, or `None` for a tombstone.
    #[inline]
    pub fn value(&self, at: usize) -> Option<&[u8]> {
        self.value_range(at).map(|range| &self.values[range])
    }

    /// Returns the same value as [`Block::value`], sharing the block's memory.
    #[inline]
    pub fn shared_value(&self, at: usize) -> Option<Bytes> {
        self.value_range(at).map(|range| self.values.slice(range))
    }

    /// Returns the handle that the entry at position `at` of an index block holds.
    pub fn handle(&self, at: usize) -> BlockHandle {
        BlockHandle::decode(self.value(at).unwrap_or_default())
    }

    /// Returns the position of the first entry whose key is at least `key`, or the number of
    /// entries.
    pub fn lower_bound(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.count());
        while low < high {
            let middle = low.midpoint(high);
            if self.key(middle) < key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}

#[inline]
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let (mut value, mut shift) = (0, 0);
    while shift < u64::BITS {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
        shift += 7;
    }
    None
}

#[inline]
fn take_len(bytes: &mut &[u8]) -> Option<usize> {
    u32::try_from(take_varint(bytes)?).ok().map(|len| len as usize)
}
