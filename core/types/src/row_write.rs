//! Row-level writes, which statements produce, log entries replicate and storage applies.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::ids::{BucketId, TableId};
use bytes::Bytes;

/// An upsert or deletion of one row.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RowWrite {
    pub table: TableId,
    pub bucket: BucketId,
    /// The primary key, in memcomparable encoding.
    pub key: Bytes,
    /// The new encoded row, or `None` to delete the row.
    pub row: Option<Bytes>,
}

impl RowWrite {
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
        Ok(RowWrite { table, bucket, key: r.bytes()?, row: r.option(Reader::bytes)? })
    }
}
