//! Reference-counted copies of many short byte strings that share a few allocations.

use bytes::{Bytes, BytesMut};

/// The sizes in bytes of the first and of the largest shared allocation.
const BLOCK_BYTES_MIN: usize = 512;
const BLOCK_BYTES_MAX: usize = 32 << 10;

/// A source of [`Bytes`] that are carved out of blocks of growing size. A block is freed when the
/// last copy in it is dropped, so the copies should have similar lifetimes.
#[derive(Debug, Default)]
pub struct ByteArena {
    /// The unused part of the current block.
    free: BytesMut,
    block_bytes: usize,
}

impl ByteArena {
    /// Returns a copy of `bytes`.
    #[inline]
    pub fn copy(&mut self, bytes: &[u8]) -> Bytes {
        self.concat([bytes])
    }

    /// Returns the concatenation of `parts`.
    #[inline]
    pub fn concat<const N: usize>(&mut self, parts: [&[u8]; N]) -> Bytes {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if length > self.free.capacity() {
            self.block_bytes = (2 * self.block_bytes).clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX);
            if length > self.block_bytes / 2 {
                return parts.concat().into();
            }
            self.free = BytesMut::with_capacity(self.block_bytes);
        }
        parts.iter().for_each(|part| self.free.extend_from_slice(part));
        self.free.split().freeze()
    }
}
