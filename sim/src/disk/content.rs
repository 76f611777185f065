//! Sparse file contents. Blocks that were never written read as zeros and use no memory.

use std::collections::BTreeMap;
use std::sync::Arc;

pub const PAGE_BYTES: u64 = 4_096;
pub const SECTOR_BYTES: u64 = 512;

/// The unit of copy-on-write sharing, chosen to be slightly larger than a typical WAL write.
const BLOCK_BYTES: u64 = 1_024;

type Block = [u8; BLOCK_BYTES as usize];

/// The contents of a file: its length and its allocated blocks. Clones share blocks until one of
/// them writes.
///
/// Invariant: in every allocated block, the bytes at or after `len` are zero.
#[derive(Clone, Debug, Default)]
pub struct FileContent {
    len: u64,
    blocks: BTreeMap<u64, Arc<Block>>,
}

impl FileContent {
    pub fn len(&self) -> u64 {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn write(&mut self, offset: u64, data: &[u8]) {
        let mut done = 0;
        while done < data.len() {
            let (block, start, count) = first_piece(offset + done as u64, data.len() - done);
            let part = &data[done..done + count];
            done += count;
            // Skip zeros written to an unallocated block, so that zero-filling a file uses no
            // memory.
            if !self.blocks.contains_key(&block) && *part == [0; BLOCK_BYTES as usize][..count] {
                continue;
            }
            let held =
                self.blocks.entry(block).or_insert_with(|| Arc::new([0; BLOCK_BYTES as usize]));
            Arc::make_mut(held)[start..start + count].copy_from_slice(part);
        }
        if !data.is_empty() {
            self.len = self.len.max(offset + data.len() as u64);
        }
    }

    /// Reads up to `len` bytes at `offset`. The result is shorter if the file ends first.
    pub fn read(&self, offset: u64, len: usize) -> Vec<u8> {
        let left = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut out = vec![0; len.min(left)];
        let mut done = 0;
        while done < out.len() {
            let (block, start, count) = first_piece(offset + done as u64, out.len() - done);
            if let Some(held) = self.blocks.get(&block) {
                out[done..done + count].copy_from_slice(&held[start..start + count]);
            }
            done += count;
        }
        out
    }

    /// Grows the file to at least `len` bytes, padding it with zeros.
    pub fn extend(&mut self, len: u64) {
        self.len = self.len.max(len);
    }

    /// Sets the file length to `len` bytes, discarding any data after that or padding the file with
    /// zeros.
    pub fn truncate(&mut self, len: u64) {
        self.zero(len, self.len);
        self.len = len;
        self.blocks.retain(|block, _| block * BLOCK_BYTES < len);
    }

    /// Zeroes the byte range `from..to`, without growing the file.
    pub fn zero(&mut self, from: u64, to: u64) {
        let to = to.min(self.len);
        let mut at = from;
        while at < to {
            let (block, start, count) =
                first_piece(at, usize::try_from(to - at).unwrap_or(usize::MAX));
            if let Some(held) = self.blocks.get_mut(&block) {
                Arc::make_mut(held)[start..start + count].fill(0);
            }
            at += count as u64;
        }
    }

    pub fn flip_bit(&mut self, offset: u64, bit: u8) {
        let byte = self.read(offset, 1).first().copied().unwrap_or(0);
        self.write(offset, &[byte ^ (1 << (bit % 8))]);
    }

    /// Returns the numbers of the pages that have an allocated block, in ascending order. These are
    /// the candidates for bit rot.
    pub fn pages_written(&self) -> impl Iterator<Item = u64> + use<> {
        let mut pages: Vec<u64> =
            self.blocks.keys().map(|block| block * BLOCK_BYTES / PAGE_BYTES).collect();
        pages.dedup();
        pages.into_iter()
    }
}

/// Locates the part of the `len` bytes at file `offset` that lies in the first block that they
/// touch. Returns its block number, offset within the block, and length.
fn first_piece(offset: u64, len: usize) -> (u64, usize, usize) {
    let start = (offset % BLOCK_BYTES) as usize;
    (offset / BLOCK_BYTES, start, len.min(BLOCK_BYTES as usize - start))
}
