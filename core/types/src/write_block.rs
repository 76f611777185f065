//! Blocks of encoded row writes, for bulk loads.
//!
//! A block has the encoding of a list of [`RowWrite`]s, so requests and log entries contain it as
//! it is. Its writes are read in place. They cost no allocation and no reference count on their way
//! from a sorter, through the log, into the leaves of a tree.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::ids::{BucketId, TableId};
use bytes::Bytes;

use crate::RowWrite;

/// The largest size of a write's encoding apart from its key and row, in bytes.
const OVERHEAD_BYTES_MAX: usize = 19;

/// An immutable list of encoded writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBlock {
    count: usize,
    /// Exactly `count` valid encodings.
    bytes: Bytes,
}

/// A [`RowWrite`] that is borrowed from a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockWrite<'a> {
    pub table: TableId,
    pub bucket: BucketId,
    pub key: &'a [u8],
    pub row: Option<&'a [u8]>,
    encoded: &'a [u8],
}

/// A [`WriteBlock`] to which writes can be appended.
#[derive(Debug, Default)]
pub struct BlockBuilder {
    count: usize,
    bytes: Vec<u8>,
}

impl WriteBlock {
    /// Returns the block with `writes`.
    pub fn of(writes: &[RowWrite]) -> WriteBlock {
        let size = |write: &RowWrite| write.key.len() + write.row_len();
        let bytes = writes.iter().map(size).sum::<usize>() + writes.len() * OVERHEAD_BYTES_MAX;
        let mut block = BlockBuilder::with_capacity(bytes);
        for group in writes.chunks(RowWrite::PREFETCHED) {
            RowWrite::prefetch(group);
            for write in group {
                block.push(write.table, write.bucket, &write.key, write.row.as_deref());
            }
        }
        block.finish()
    }

    /// Returns the block that has these [bytes](WriteBlock::as_bytes), or `None` if they are
    /// invalid.
    pub fn from_bytes(bytes: Bytes) -> Option<WriteBlock> {
        let (mut count, mut size) = (0, 0);
        while size < bytes.len() {
            size += BlockWrite::parse(&bytes[size..])?.size();
            count += 1;
        }
        Some(WriteBlock { count, bytes })
    }

    /// Returns the encoded writes, without their number.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the number of writes.
    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the size of the encoded writes in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the write whose encoding starts at the byte `offset`, or `None` at the end.
    #[inline]
    pub fn write_at(&self, offset: usize) -> Option<BlockWrite<'_>> {
        BlockWrite::parse(&self.bytes[offset..])
    }

    /// Returns whether the block deletes rows. It must not mix deletes with other writes.
    pub fn has_deletes(&self) -> bool {
        self.write_at(0).is_some_and(|write| write.row.is_none())
    }

    /// Iterates over the writes in order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = BlockWrite<'_>> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let write = BlockWrite::parse(rest)?;
            rest = &rest[write.size()..];
            Some(write)
        })
    }

    /// Returns the writes in order.
    pub fn writes(&self) -> Vec<BlockWrite<'_>> {
        let mut writes = Vec::with_capacity(self.count);
        writes.extend(self.iter());
        writes
    }

    /// Returns `write`, which must belong to this block, as a value that shares its memory.
    pub fn share(&self, write: &BlockWrite<'_>) -> RowWrite {
        let (key, row) = (self.bytes.slice_ref(write.key), write.row);
        let row = row.map(|row| self.bytes.slice_ref(row).into());
        RowWrite { table: write.table, bucket: write.bucket, key, row }
    }

    /// Returns all writes as values that share the memory of the block.
    pub fn to_row_writes(&self) -> Vec<RowWrite> {
        let mut writes = Vec::with_capacity(self.count);
        writes.extend(self.iter().map(|write| self.share(&write)));
        writes
    }
}

impl<'a> BlockWrite<'a> {
    /// Returns the write at the start of `bytes`, or `None` if that is not a valid encoding.
    #[inline(always)]
    fn parse(bytes: &'a [u8]) -> Option<BlockWrite<'a>> {
        let mut at = 0;
        let table = TableId(u32::try_from(read_varint(bytes, &mut at)?).ok()?);
        let bucket = BucketId(u16::try_from(read_varint(bytes, &mut at)?).ok()?);
        let key = read_bytes(bytes, &mut at)?;
        at += 1;
        let row = match *bytes.get(at - 1)? {
            0 => None,
            1 => Some(read_bytes(bytes, &mut at)?),
            _ => return None,
        };
        Some(BlockWrite { table, bucket, key, row, encoded: &bytes[..at] })
    }

    /// Returns the size of the write's encoding in bytes.
    #[inline]
    pub fn size(&self) -> usize {
        self.encoded.len()
    }
}

impl BlockBuilder {
    pub fn with_capacity(bytes: usize) -> BlockBuilder {
        BlockBuilder { count: 0, bytes: Vec::with_capacity(bytes) }
    }

    /// Returns the number of writes.
    #[inline]
    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the size of the encoded writes in bytes.
    #[inline]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether `write` can be appended without another allocation.
    #[inline]
    pub fn has_room_for(&self, write: &BlockWrite<'_>) -> bool {
        self.bytes.capacity() - self.bytes.len() >= write.size()
    }

    /// Appends the write of `row` at `key`, or a deletion for `None`.
    #[inline]
    pub fn push(&mut self, table: TableId, bucket: BucketId, key: &[u8], row: Option<&[u8]>) {
        let out = &mut self.bytes;
        write_varint(table.0 as usize, out);
        write_varint(usize::from(bucket.0), out);
        write_varint(key.len(), out);
        out.extend_from_slice(key);
        out.push(u8::from(row.is_some()));
        if let Some(row) = row {
            write_varint(row.len(), out);
            out.extend_from_slice(row);
        }
        self.count += 1;
    }

    /// Appends a `write` of another block.
    #[inline]
    pub fn push_copy(&mut self, write: &BlockWrite<'_>) {
        self.bytes.extend_from_slice(write.encoded);
        self.count += 1;
    }

    pub fn finish(self) -> WriteBlock {
        WriteBlock { count: self.count, bytes: self.bytes.into() }
    }
}

#[inline(always)]
fn write_varint(mut value: usize, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Reads a varint of at most five bytes at the position `at`, and advances that position.
#[inline(always)]
fn read_varint(bytes: &[u8], at: &mut usize) -> Option<usize> {
    let (mut value, mut shift) = (0, 0);
    while shift < 35 {
        let byte = *bytes.get(*at)?;
        *at += 1;
        value |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
        shift += 7;
    }
    None
}

#[inline(always)]
fn read_bytes<'a>(bytes: &'a [u8], at: &mut usize) -> Option<&'a [u8]> {
    let length = read_varint(bytes, at)?;
    *at += length;
    bytes.get(*at - length..*at)
}

impl Wire for WriteBlock {
    fn write(&self, w: &mut Writer) {
        w.varint(self.count as u64);
        w.raw(&self.bytes);
    }

    fn read(r: &mut Reader) -> CodecResult<WriteBlock> {
        let (count, mut size): (usize, usize) = (r.varint_as()?, 0);
        for _ in 0..count {
            match BlockWrite::parse(&r.peek()[size..]) {
                Some(write) => size += write.size(),
                None => return r.invalid("invalid row write"),
            }
        }
        Ok(WriteBlock { count, bytes: r.raw(size)? })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn encoded(value: &impl Wire) -> Bytes {
        let mut w = Writer::new();
        value.write(&mut w);
        w.into_bytes()
    }

    proptest! {
        #[test]
        fn block_is_encoded_like_a_list_of_writes(
            writes in vec((any::<u32>(), any::<u16>(), 0..200_usize, prop::option::of(0..20_000_usize)), 0..6),
            cut in any::<prop::sample::Index>(),
        ) {
            let write = |(table, bucket, key, row): (u32, u16, usize, Option<usize>)| RowWrite {
                table: TableId(table),
                bucket: BucketId(bucket),
                key: vec![0x80; key].into(),
                row: row.map(|row| vec![1; row].into()),
            };
            let writes: Vec<RowWrite> = writes.into_iter().map(write).collect();
            let (block, bytes) = (WriteBlock::of(&writes), encoded(&writes));
            assert_eq!(encoded(&block), bytes);
            assert_eq!(block.to_row_writes(), writes);
            assert_eq!(WriteBlock::from_bytes(block.bytes.clone()).as_ref(), Some(&block));
            let read = |bytes| WriteBlock::read(&mut Reader::new(bytes, "block")).ok();
            assert_eq!(read(bytes.slice(..cut.index(bytes.len()))), None);
            assert_eq!(read(bytes), Some(block));
        }
    }
}
