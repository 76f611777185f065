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

use super::disk::{DiskHandle, bytes_read, ended};

/// A sequential reader that prefetches the next block. The caller opens and closes the file.
#[derive(Debug)]
pub struct ReadAhead {
    disk: DiskHandle,
    file: FileId,
    /// The size of each read in bytes.
    piece_bytes: usize,
    /// The buffered blocks in file order. None of them is empty.
    pieces: VecDeque<Bytes>,
    /// The file offset at which the buffered blocks end.
    read_to: u64,
    /// The pending read of the next block.
    under_way: Option<Completion<DiskResult>>,
    /// The file offset at which reading stops.
    end: u64,
}

impl ReadAhead {
    /// Creates a reader for the first `end` bytes of a file.
    pub fn new(disk: &DiskHandle, file: FileId, end: u64, piece_bytes: usize) -> ReadAhead {
        ReadAhead::of_part(disk, file, 0..end, piece_bytes)
    }

    /// Creates a reader for a byte range of a file.
    pub fn of_part(
        disk: &DiskHandle,
        file: FileId,
        part: std::ops::Range<u64>,
        piece_bytes: usize,
    ) -> ReadAhead {
        let (pieces, disk) = (VecDeque::new(), disk.clone());
        ReadAhead {
            disk,
            file,
            piece_bytes,
            pieces,
            read_to: part.start,
            under_way: None,
            end: part.end,
        }
    }

    /// Returns at least the next `count` bytes without consuming them. Returns fewer only at the
    /// end.
    ///
    /// # Errors
    /// Fails if one of these `count` bytes is unreadable.
    pub async fn peek(&mut self, count: usize) -> Result<Bytes, DiskError> {
        let mut held: usize = self.pieces.iter().map(Bytes::len).sum();
        while held < count && self.read_to < self.end {
            held += self.read_more(count - held).await?;
        }
        match self.pieces.front() {
            Some(first) if first.len() >= count || self.pieces.len() == 1 => Ok(first.clone()),
            Some(_) => Ok(self.joined(count.min(held))),
            None => Ok(Bytes::new()),
        }
    }

    /// Consumes the next `count` bytes, whether or not they were read.
    pub fn skip(&mut self, mut count: usize) {
        while let Some(first) = self.pieces.front_mut()
            && count > 0
        {
            let taken = count.min(first.len());
            count -= taken;
            if taken < first.len() {
                drop(first.split_to(taken));
            } else {
                self.pieces.pop_front();
            }
        }
        if count > 0 {
            // Discard the pending read, because it starts before the new position.
            self.under_way = None;
            self.read_to = self.end.min(self.read_to + count as u64);
        }
    }

    fn joined(&self, count: usize) -> Bytes {
        let mut bytes = Vec::with_capacity(count);
        for piece in &self.pieces {
            bytes.extend_from_slice(&piece[..piece.len().min(count - bytes.len())]);
        }
        bytes.into()
    }

    /// Buffers the next block, prefetches the following one, and returns the number of bytes added.
    /// After an I/O error, retries with smaller blocks, so that only the next `needed` bytes must
    /// be readable.
    async fn read_more(&mut self, needed: usize) -> Result<usize, DiskError> {
        loop {
            let under_way = self.under_way.take().unwrap_or_else(|| self.ask());
            let piece = match bytes_read(ended(under_way.await)) {
                Ok(piece) => piece,
                Err(error) if self.piece_bytes <= needed => return Err(error),
                Err(_) => {
                    self.piece_bytes = (self.piece_bytes / 2).max(needed);
                    continue;
                }
            };
            if piece.is_empty() {
                // The file was truncated after it was opened.
                self.end = self.read_to;
                return Ok(0);
            }
            let len = piece.len();
            self.read_to += len as u64;
            self.pieces.push_back(piece);
            self.under_way = (self.read_to < self.end).then(|| self.ask());
            return Ok(len);
        }
    }

    fn ask(&self) -> Completion<DiskResult> {
        let len = (self.end - self.read_to).min(self.piece_bytes as u64);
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
        let asked = handle.clone();
        let task = async move {
            let (file, len) = asked.open("f", OpenMode::Existing).await.unwrap();
            let (mut rng, mut all) = (Rng::from_u64(seed), Vec::new());
            let mut file = ReadAhead::new(&asked, file, len, 1 << rng.range(5, 13));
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
                let left_out = if skips { rng.range(0, 1_000) as usize } else { 0 };
                file.skip(taken + left_out);
                all.resize(LEN.min(all.len() + left_out), 0);
            }
        };
        disk.block_on(&mut executor, &handle, task).expect("no crash point is set")
    }

    #[test]
    fn a_file_comes_whole_in_whatever_parts_and_up_to_what_cannot_be_read() {
        let content: Vec<u8> = (0..LEN).map(|at| (at * 7 / 3) as u8).collect();
        let mut disk = ModelDisk::default();
        disk.put("f", content.clone());
        for seed in 0..50 {
            assert_eq!(read(&mut disk, seed, false), (content.clone(), None));
        }
        disk.spoil("f", 10_300);
        for seed in 0..50 {
            let (found, error) = read(&mut disk, seed, false);
            assert_eq!(error.map(|error| error.kind), Some(DiskErrorKind::Io));
            assert_eq!(found, content[..found.len()]);
            // The whole request that overlaps the bad sector fails.
            assert!((10_240 - 3_000..=10_240).contains(&found.len()), "{}", found.len());
        }
    }

    #[test]
    fn what_follows_is_in_its_place_though_bytes_are_left_out_and_a_read_fails() {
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
