//! The 32-bit x86 variant of MurmurHash3, computed incrementally.
//!
//! Source: MurmurHash3_x86_32 by Austin Appleby (public domain).

/// The state of a hash computation. The result does not depend on how the input is split.
#[derive(Clone, Debug)]
pub(crate) struct Murmur3 {
    hash: u32,
    /// The last `length % 4` bytes, which do not fill a block yet, in little-endian order.
    tail: u32,
    /// The number of bytes written, modulo 2^32 as the algorithm specifies.
    length: u32,
}

impl Murmur3 {
    #[inline]
    pub(crate) fn new(seed: u32) -> Murmur3 {
        Murmur3 { hash: seed, tail: 0, length: 0 }
    }

    #[inline]
    pub(crate) fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.tail |= u32::from(*byte) << (self.length % 4 * 8);
            self.length = self.length.wrapping_add(1);
            if self.length.is_multiple_of(4) {
                let mixed = (self.hash ^ scramble(self.tail)).rotate_left(13);
                self.hash = mixed.wrapping_mul(5).wrapping_add(0xe654_6b64);
                self.tail = 0;
            }
        }
    }

    #[inline]
    pub(crate) fn finish(&self) -> u32 {
        let mut hash = self.hash ^ scramble(self.tail) ^ self.length;
        hash = (hash ^ hash >> 16).wrapping_mul(0x85eb_ca6b);
        hash = (hash ^ hash >> 13).wrapping_mul(0xc2b2_ae35);
        hash ^ hash >> 16
    }
}

#[inline]
fn scramble(block: u32) -> u32 {
    block.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593)
}
