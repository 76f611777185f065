//! Row-level writes, which statements produce, log entries replicate and storage applies.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::ids::{BucketId, TableId};
use bytes::Bytes;

use crate::row::parts::RowBytes;

/// An upsert or deletion of one row.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RowWrite {
    pub table: TableId,
    pub bucket: BucketId,
    /// The primary key, in memcomparable encoding.
    pub key: Bytes,
    /// The new encoded row, or `None` to delete the row.
    pub row: Option<RowBytes>,
}

impl RowWrite {
    /// The number of writes whose [prefetched](RowWrite::prefetch) bytes stay in the CPU cache.
    pub const PREFETCHED: usize = 64;

    /// Loads the keys of `writes` and the start of their rows into the CPU cache. The writes of a
    /// large statement are sorted, but their bytes lie in the order of its source. Nothing depends
    /// on these loads, so their cache misses overlap.
    pub fn prefetch(writes: &[RowWrite]) {
        const CACHE_LINE_BYTES: usize = 64;
        let mut bits = 0;
        for write in writes {
            let row = write.row.as_ref().map_or(&[][..], |row| row.parts().head());
            for byte in [write.key.last(), row.first(), row.get(CACHE_LINE_BYTES), row.last()] {
                bits |= byte.copied().unwrap_or(0);
            }
        }
        std::hint::black_box(bits);
    }

    /// Returns the size of the new row in bytes, which is 0 for a delete.
    #[inline]
    pub fn row_len(&self) -> usize {
        self.row.as_ref().map_or(0, RowBytes::len)
    }

    /// Returns the table, bucket and key of the row, by which the writes of a transaction are
    /// sorted.
    #[inline]
    pub fn place(&self) -> (TableId, BucketId, &[u8]) {
        (self.table, self.bucket, &self.key)
    }
}

/// Encodes the table, bucket, key and optional row, in that order.
impl Wire for RowWrite {
    fn write(&self, w: &mut Writer) {
        self.table.write(w);
        self.bucket.write(w);
        w.bytes(&self.key);
        w.option(self.row.as_deref(), Writer::bytes);
    }

    fn read(r: &mut Reader) -> CodecResult<RowWrite> {
        let (table, bucket) = Wire::read(r)?;
        Ok(RowWrite {
            table,
            bucket,
            key: r.bytes()?,
            row: r.option(Reader::bytes)?.map(Into::into),
        })
    }
}
