//! The keys and values of a write set, grouped by bucket.
//!
//! ```text
//!   blocks   [bucket 1│bucket 2│bucket 1  │bucket 3] [bucket 2  │bucket 1      │…
//! ```
//! A statement produces its rows in any order of buckets, but all later steps visit them one bucket
//! at a time. Each bucket therefore appends to an *extent* of its own, and those steps read
//! adjacent bytes. The extents grow with their bucket, and are cut from shared blocks. A [`Span`]
//! has no reference count, because an atomic update would wait for the cache misses of the
//! preceding copy.

use bytes::{Bytes, BytesMut};

/// The sizes in bytes of the first and of the largest block.
const BLOCK_BYTES_MIN: usize = 512;
const BLOCK_BYTES_MAX: usize = 32 << 10;
/// The largest size in bytes of an extent with several rows.
const EXTENT_BYTES_MAX: usize = 4 << 10;
/// The size of a bucket as a multiple of its next extent, which limits the unused space.
pub const EXTENT_DIVISOR: usize = 4;

/// The source of the extents of several buckets.
#[derive(Default)]
pub struct ExtentSource {
    /// The unused part of the current block.
    free: BytesMut,
    block_bytes: usize,
}

impl ExtentSource {
    /// Returns an empty buffer whose capacity is between `needed` and `wanted` bytes.
    fn take(&mut self, needed: usize, wanted: usize) -> BytesMut {
        if needed > self.free.capacity() {
            self.block_bytes = (2 * self.block_bytes).clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX);
            if needed > self.block_bytes / 2 {
                return BytesMut::with_capacity(needed);
            }
            self.free = BytesMut::with_capacity(self.block_bytes);
        }
        let rest = self.free.split_off(wanted.min(self.free.capacity()));
        let mut extent = std::mem::replace(&mut self.free, rest);
        if extent.capacity() > needed {
            // The CPU cannot foresee appends to so many places, and each would miss its cache. One
            // sequential write loads the whole extent for a fraction of that cost.
            extent.resize(extent.capacity(), 0);
            extent.clear();
        }
        extent
    }
}

/// The position of a key or value in the [`BucketBytes`] of its bucket.
#[derive(Clone, Copy, Default)]
pub struct Span {
    extent: u32,
    start: u32,
    end: u32,
}

impl Span {
    fn range(self) -> std::ops::Range<usize> {
        self.start as usize..self.end as usize
    }
}

/// The extents of one bucket.
#[derive(Default)]
pub struct BucketBytes {
    pub closed: Vec<Bytes>,
    /// The extent after the closed ones, to which bytes are appended.
    pub open: BytesMut,
    pub closed_bytes: usize,
}

impl BucketBytes {
    /// Makes room for `bytes` in the open extent.
    #[inline]
    pub fn reserve(&mut self, bytes: usize, source: &mut ExtentSource) {
        if bytes > self.open.capacity() - self.open.len() {
            self.close();
            // Further rows of the same size fill the extent exactly.
            let rows = (self.closed_bytes / EXTENT_DIVISOR).min(EXTENT_BYTES_MAX) / bytes;
            self.open = source.take(bytes, rows.max(1) * bytes);
        }
    }

    /// Appends a copy of `bytes`.
    #[inline]
    pub fn push(&mut self, bytes: &[u8], source: &mut ExtentSource) -> Span {
        self.reserve(bytes.len(), source);
        let narrow = |number: usize| u32::try_from(number).expect("a value has less than 4 GB");
        let (extent, start) = (narrow(self.closed.len()), narrow(self.open.len()));
        self.open.extend_from_slice(bytes);
        Span { extent, start, end: narrow(self.open.len()) }
    }

    #[inline]
    pub fn get(&self, span: Span) -> &[u8] {
        let closed = self.closed.get(span.extent as usize);
        &closed.map_or(&self.open[..], |extent| &extent[..])[span.range()]
    }

    /// Ends the open extent, so that all spans so far can be [shared](BucketBytes::share).
    pub fn close(&mut self) {
        if !self.open.is_empty() {
            self.closed_bytes += self.open.len();
            self.closed.push(self.open.split().freeze());
        }
    }

    /// Returns the bytes at `span` without copying them. Panics if their extent is open.
    #[inline]
    pub fn share(&self, span: Span) -> Bytes {
        if span.start == span.end {
            return Bytes::new();
        }
        self.closed[span.extent as usize].slice(span.range())
    }
}
