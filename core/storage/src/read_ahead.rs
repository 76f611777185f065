//! Sequential file reading with read-ahead.
//!
//! ```text
//!   consumed │ buffered blocks │ in flight │ not requested yet
//!   ─────────┴─────────────────┴───────────┴──────────────────
//! ```
//! The round trip of submitting a read costs more than reading a few hundred KiB. The file is
//! therefore read in large blocks, and the next block is fetched while the current one is consumed.

use std::collections::VecDeque;

use basalt_runtime::{Completion, DiskError, DiskOp, DiskResult, FileId};
use bytes::Bytes;

use super::disk::{DiskHandle, bytes_read, result_or_canceled};

/// A sequential reader that prefetches the next block. The caller opens and closes the file.
#[derive(Debug)]
pub struct ReadAhead {
    disk: DiskHandle,
    file: FileId,
    /// The size of each read in bytes.
    block_bytes: usize,
    /// The buffered blocks in file order. None of them is empty.
    blocks: VecDeque<Bytes>,
    /// The file offset at which the buffered blocks end.
    read_to: u64,
    /// The pending read of the next block.
    in_flight: Option<Completion<DiskResult>>,
    /// The file offset at which reading stops.
    end: u64,
}

impl ReadAhead {
    /// Creates a reader for the first `end` bytes of `file`, which reads `block_bytes` bytes at a
    /// time.
    pub fn new(disk: &DiskHandle, file: FileId, end: u64, block_bytes: usize) -> ReadAhead {
        ReadAhead::for_range(disk, file, 0..end, block_bytes)
    }

    /// Creates a reader for the byte range `part` of `file`, which reads `block_bytes` bytes at a
    /// time.
    pub fn for_range(
        disk: &DiskHandle,
        file: FileId,
        part: std::ops::Range<u64>,
        block_bytes: usize,
    ) -> ReadAhead {
        let (blocks, disk) = (VecDeque::new(), disk.clone());
        ReadAhead {
            disk,
            file,
            block_bytes,
            blocks,
            read_to: part.start,
            in_flight: None,
            end: part.end,
        }
    }

    /// Returns at least the next `count` bytes without consuming them. Returns fewer only at the
    /// end.
    ///
    /// # Errors
    /// Fails if one of these `count` bytes is unreadable.
    pub async fn peek(&mut self, count: usize) -> Result<Bytes, DiskError> {
        let mut buffered: usize = self.blocks.iter().map(Bytes::len).sum();
        while buffered < count && self.read_to < self.end {
            buffered += self.read_more(count - buffered).await?;
        }
        match self.blocks.front() {
            Some(first) if first.len() >= count || self.blocks.len() == 1 => Ok(first.clone()),
            Some(_) => Ok(self.joined(count.min(buffered))),
            None => Ok(Bytes::new()),
        }
    }

    /// Consumes the next `count` bytes, whether or not they were read.
    pub fn skip(&mut self, mut count: usize) {
        while let Some(first) = self.blocks.front_mut()
            && count > 0
        {
            let taken = count.min(first.len());
            count -= taken;
            if taken < first.len() {
                drop(first.split_to(taken));
            } else {
                self.blocks.pop_front();
            }
        }
        if count > 0 {
            // Discard the pending read, because it starts before the new position.
            self.in_flight = None;
            self.read_to = self.end.min(self.read_to + count as u64);
        }
    }

    fn joined(&self, count: usize) -> Bytes {
        let mut bytes = Vec::with_capacity(count);
        for block in &self.blocks {
            bytes.extend_from_slice(&block[..block.len().min(count - bytes.len())]);
        }
        bytes.into()
    }

    /// Buffers the next block, prefetches the following one, and returns the number of bytes added.
    /// After an I/O error, retries with smaller blocks, so that only the next `needed` bytes must
    /// be readable.
    async fn read_more(&mut self, needed: usize) -> Result<usize, DiskError> {
        loop {
            let in_flight = self.in_flight.take().unwrap_or_else(|| self.start_read());
            let block = match bytes_read(result_or_canceled(in_flight.await)) {
                Ok(block) => block,
                Err(error) if self.block_bytes <= needed => return Err(error),
                Err(_) => {
                    self.block_bytes = (self.block_bytes / 2).max(needed);
                    continue;
                }
            };
            if block.is_empty() {
                // The file was truncated after it was opened.
                self.end = self.read_to;
                return Ok(0);
            }
            let len = block.len();
            self.read_to += len as u64;
            self.blocks.push_back(block);
            self.in_flight = (self.read_to < self.end).then(|| self.start_read());
            return Ok(len);
        }
    }

    fn start_read(&self) -> Completion<DiskResult> {
        let len = (self.end - self.read_to).min(self.block_bytes as u64);
        let len = u32::try_from(len).unwrap_or(u32::MAX);
        self.disk.start(DiskOp::ReadAt { file: self.file, offset: self.read_to, len })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model_disk::ModelDisk;
    use basalt_runtime::{DiskErrorKind, Executor, OpenMode, Rng};

    const LEN: usize = 20_000;

    /// Reads a file in pieces of random length, skipping some bytes after each if `skips` is set.
    /// Returns the data, with zeros for skipped bytes, and the error that ended the read, if any.
    fn read(disk: &mut ModelDisk, seed: u64, skips: bool) -> (Vec<u8>, Option<DiskError>) {
        disk.close_all();
        let mut executor = Executor::new();
        let handle = DiskHandle::new(executor.spawner());
        let task_disk = handle.clone();
        let task = async move {
            let (file, len) = task_disk.open("f", OpenMode::Existing).await.unwrap();
            let (mut rng, mut all) = (Rng::from_u64(seed), Vec::new());
            let mut file = ReadAhead::new(&task_disk, file, len, 1 << rng.range(5, 13));
            loop {
                let count = rng.range(1, 3_000) as usize;
                let bytes = match file.peek(count).await {
                    Ok(bytes) => bytes,
                    Err(error) => return (all, Some(error)),
                };
                assert!(bytes.len() >= count.min(LEN - all.len()));
                if bytes.is_empty() {
                    return (all, None);
                }
                let taken = count.min(bytes.len());
                all.extend_from_slice(&bytes[..taken]);
                let skipped = if skips { rng.range(0, 1_000) as usize } else { 0 };
                file.skip(taken + skipped);
                all.resize(LEN.min(all.len() + skipped), 0);
            }
        };
        disk.block_on(&mut executor, &handle, task).expect("no crash point is set")
    }

    #[test]
    fn reads_whole_file_or_stops_at_bad_sector() {
        let content: Vec<u8> = (0..LEN).map(|at| (at * 7 / 3) as u8).collect();
        let mut disk = ModelDisk::default();
        disk.put("f", content.clone());
        for seed in 0..50 {
            assert_eq!(read(&mut disk, seed, false), (content.clone(), None));
        }
        disk.mark_bad_sector("f", 10_300);
        for seed in 0..50 {
            let (found, error) = read(&mut disk, seed, false);
            assert_eq!(error.map(|error| error.kind), Some(DiskErrorKind::Io));
            assert_eq!(found, content[..found.len()]);
            // The whole request that overlaps the bad sector fails.
            assert!((10_240 - 3_000..=10_240).contains(&found.len()), "{}", found.len());
        }
    }

    #[test]
    fn offsets_stay_correct_after_skips_and_read_errors() {
        let content: Vec<u8> = (0..LEN).map(|at| (at * 7 / 3) as u8 | 1).collect();
        let mut disk = ModelDisk::default();
        disk.put("f", content.clone());
        let mut whole = 0;
        for seed in 0..200 {
            disk.fail_read_after = Some(seed / 4);
            let (found, error) = read(&mut disk, seed, true);
            let is_in_place = |(at, byte): (usize, &u8)| *byte == 0 || *byte == content[at];
            assert!(found.iter().enumerate().all(is_in_place), "{seed}");
            whole += usize::from(error.is_none() && found.len() == LEN);
        }
        assert!(whole > 100, "{whole} of 200");
    }
}
