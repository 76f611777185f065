//! Reads entries from the WAL of a running instance, for verification and for lagging followers.

use basalt_base::GroupId;
use basalt_base::codec::Reader;
use basalt_runtime::{FileId, OpenMode};
use bytes::Bytes;

use super::batch::{BatchRead, SECTOR, SegmentIdentity, claimed_size, read_at};
use super::record::{BatchItem, LogEntry, Record, read_item};
use super::{WalError, WalPosition, segment_path};
use crate::DiskHandle;

/// Consecutive durable batches of one segment.
#[derive(Clone, Copy, Debug)]
pub struct WalExtent {
    pub start: WalPosition,
    /// The offset after the last batch.
    pub(super) end: u64,
    pub(super) salt: u64,
}

impl WalExtent {
    /// Reads the first batches, which are at least one and otherwise fit in `bytes`. Returns their
    /// entries of `group`, including any that were overwritten later, and the position after them.
    ///
    /// # Errors
    /// The segment is corrupt, unreadable, or has been recycled.
    pub async fn read(
        self,
        disk: &DiskHandle,
        group: GroupId,
        bytes: usize,
    ) -> Result<(Vec<LogEntry>, WalPosition), WalError> {
        let path = segment_path(self.start.segment_seq);
        let (file, _) = disk.open(&path, OpenMode::Existing).await?;
        let block = self.read_block(disk, file, bytes).await;
        disk.close(file).await?;
        let (block, mut entries, mut taken) = (block?, Vec::new(), 0);
        let corrupt = |reason: String| WalError::Corrupt { at: self.start, reason };
        while let BatchRead::Batch(batch) = read_at(&block, taken, self.identity()) {
            let mut reader = Reader::new(batch.payload, "log batch");
            for _ in 0..batch.header.records {
                let item = read_item(&mut reader).map_err(|error| corrupt(error.to_string()))?;
                if let BatchItem::Record(Record::Entry(owner, entry)) = item
                    && owner == group
                {
                    entries.push(entry);
                }
            }
            taken += batch.bytes_on_disk;
        }
        if taken == 0 {
            return Err(corrupt("invalid batch".into()));
        }
        Ok((entries, WalPosition { offset: self.start.offset + taken as u64, ..self.start }))
    }

    /// Returns the path of the segment, relative to the data directory.
    pub fn path(&self) -> String {
        segment_path(self.start.segment_seq)
    }

    /// Returns the batches from `start` on, which a read has returned, or `None` if none is left.
    pub fn starting_at(self, start: WalPosition) -> Option<WalExtent> {
        (start.offset < self.end).then_some(WalExtent { start, ..self })
    }

    fn identity(&self) -> SegmentIdentity {
        SegmentIdentity { segment_seq: self.start.segment_seq, salt: Some(self.salt) }
    }

    /// Reads `bytes` from the start, or more if the first batch is larger.
    async fn read_block(
        &self,
        disk: &DiskHandle,
        file: FileId,
        bytes: usize,
    ) -> Result<Bytes, WalError> {
        let offset = self.start.offset;
        let length = |wanted: usize| {
            u32::try_from((self.end - offset).min(wanted as u64)).unwrap_or(u32::MAX)
        };
        let block = disk.read_at(file, offset, length(bytes.max(SECTOR))).await?;
        match claimed_size(&block, self.identity()).filter(|size| *size > block.len()) {
            Some(size) => Ok(disk.read_at(file, offset, length(size)).await?),
            None => Ok(block),
        }
    }
}
