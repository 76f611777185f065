//! A change of one row: what statements produce, log entries carry and storage applies.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::ids::{BucketId, TableId};
use bytes::Bytes;

/// Puts or deletes one row.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RowWrite {
    pub table: TableId,
    pub bucket: BucketId,
    /// The primary key, memcomparable.
    pub key: Bytes,
    /// The new row image; `None` deletes.
    pub row: Option<Bytes>,
}

/// Table, bucket, key bytes, row as optional bytes.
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
