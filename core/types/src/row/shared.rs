//! Rows that share their large values with other versions of the same row.
//!
//! A reader needs a row in one piece, but an update of a counter should not copy the document
//! beside it. The large values therefore lie in an allocation that never changes and has a *margin*
//! on each side. Each version keeps only the rest of its row. One of them, normally the newest, owns
//! the margins and has written its rest there, so that it can be read in place:
//!
//! ```text
//!   allocation   ···· views = 8 │ document │ title ····
//!   version 8    views = 8, title     owns the margins
//!   version 7    views = 7, title     is copied into one piece if it is read
//! ```

#![allow(unsafe_code, reason = "the margins change while other rows read the values between them")]

use std::cell::UnsafeCell;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// The size in bytes from which it pays to share the values of a row. It exceeds that of any key.
pub const SHARED_VALUE_BYTES: usize = 16 << 10;
/// The room in bytes that each margin has for the growth of a row.
const GROWTH_BYTES: usize = 512;

const _: () = assert!(SHARED_VALUE_BYTES > basalt_base::limits::KEY_BYTES_MAX);

/// A cryptographic hash of a value.
pub type ValueDigest = [u8; 32];

struct Allocation {
    bytes: Box<[UnsafeCell<u8>]>,
    /// The part of `bytes` between the margins.
    values: Range<usize>,
    /// The address and size of the first value that was hashed, and its digest.
    digest: OnceLock<((usize, usize), ValueDigest)>,
}

// SAFETY: The values never change, and only the one row that owns the margins accesses them.
unsafe impl Sync for Allocation {}

impl Allocation {
    /// # Safety
    /// `range` must not be written while the result is in use.
    unsafe fn read(&self, range: Range<usize>) -> &[u8] {
        let cells = &self.bytes[range];
        unsafe { std::slice::from_raw_parts(cells.as_ptr().cast(), cells.len()) }
    }

    /// # Safety
    /// The bytes from `start` must be in a margin that nothing else accesses meanwhile.
    unsafe fn write(&self, start: usize, bytes: &[u8]) {
        let target = UnsafeCell::raw_get(self.bytes[start..][..bytes.len()].as_ptr());
        unsafe { target.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) }
    }
}

/// An encoded row, of which one range is shared. A clone shares it too, but never owns the margins.
pub struct SharedRow {
    allocation: Arc<Allocation>,
    /// The row without the shared values.
    rest: Arc<[u8]>,
    /// The offset of the shared values in the row.
    offset: usize,
    /// Whether the margins contain `rest`. This holds for at most one row per allocation.
    owns_margins: bool,
    /// The row in one piece, if it was read without owning the margins.
    copy: OnceLock<Box<[u8]>>,
}

impl SharedRow {
    /// Copies `row` to a new allocation, whose shared part is the range `values` of the row.
    pub fn new(row: &[u8], values: Range<usize>) -> SharedRow {
        let rest = [&row[..values.start], &row[values.end..]].concat().into();
        // Only the simulator shares values that are smaller than the usual room.
        let room = &[0; GROWTH_BYTES][..GROWTH_BYTES.min(values.len())];
        let bytes = [room, row, room].concat();
        let bytes = Box::into_raw(bytes.into_boxed_slice());
        let allocation = Arc::new(Allocation {
            // SAFETY: An `UnsafeCell<u8>` has the layout of a `u8`.
            bytes: unsafe { Box::from_raw(bytes as *mut [UnsafeCell<u8>]) },
            values: room.len() + values.start..room.len() + values.end,
            digest: OnceLock::new(),
        });
        SharedRow {
            allocation,
            rest,
            offset: values.start,
            owns_margins: true,
            copy: OnceLock::new(),
        }
    }

    /// Returns the row that consists of `rest`, with the shared values of this row at `offset`.
    pub fn with_rest(&self, rest: Arc<[u8]>, offset: usize) -> SharedRow {
        assert!(offset <= rest.len(), "shared values at {offset} of {} bytes", rest.len());
        let allocation = self.allocation.clone();
        SharedRow { allocation, rest, offset, owns_margins: false, copy: OnceLock::new() }
    }

    /// Returns the length of the whole row in bytes.
    pub fn size(&self) -> usize {
        self.rest.len() + self.allocation.values.len()
    }

    /// Returns the memory in bytes that the row takes if it is the last one to use the allocation.
    pub fn heap_bytes(&self) -> usize {
        self.allocation.bytes.len() + self.rest.len()
    }

    /// Returns the parts of the row before and after the shared values.
    pub fn rest(&self) -> (&[u8], &[u8]) {
        self.rest.split_at(self.offset)
    }

    pub fn values(&self) -> &[u8] {
        // SAFETY: The values are never written.
        unsafe { self.allocation.read(self.allocation.values.clone()) }
    }

    /// Returns the location of the shared values in the row.
    pub fn shared_range(&self) -> Range<usize> {
        self.offset..self.offset + self.allocation.values.len()
    }

    /// Returns whether both rows use the same allocation.
    pub fn shares_with(&self, other: &SharedRow) -> bool {
        Arc::ptr_eq(&self.allocation, &other.allocation)
    }

    /// Returns the row in one piece. Unless it owns the margins, the first call copies it.
    pub fn whole(&self) -> &[u8] {
        let (before, after) = self.rest();
        if !self.owns_margins {
            return self.copy.get_or_init(|| [before, self.values(), after].concat().into());
        }
        let values = &self.allocation.values;
        // SAFETY: The margins are written only after an exclusive borrow of their owner.
        unsafe { self.allocation.read(values.start - before.len()..values.end + after.len()) }
    }

    pub fn owns_margins(&self) -> bool {
        self.owns_margins
    }

    /// Returns whether `owner` has the margins around this row's values, and they are wide enough.
    pub fn can_take_margins(&self, owner: &SharedRow) -> bool {
        let ((before, after), values) = (self.rest(), &self.allocation.values);
        owner.owns_margins
            && self.shares_with(owner)
            && before.len() <= values.start
            && after.len() <= self.allocation.bytes.len() - values.end
    }

    /// Takes the margins from `owner` [if possible](SharedRow::can_take_margins), and returns
    /// whether it has.
    pub fn take_margins(&mut self, owner: &mut SharedRow) -> bool {
        if !self.can_take_margins(owner) {
            return false;
        }
        (owner.owns_margins, self.owns_margins, self.copy) = (false, true, OnceLock::new());
        let ((before, after), values) = (self.rest(), &self.allocation.values);
        // SAFETY: Both parts fit in the margins, whose last owner is borrowed exclusively.
        unsafe {
            self.allocation.write(values.start - before.len(), before);
            self.allocation.write(values.end, after);
        }
        true
    }

    /// Returns `hash(value)`. If `value` is borrowed from the shared values, only the first of the
    /// rows that share it computes that.
    pub fn digest_of(&self, value: &[u8], hash: impl Fn(&[u8]) -> ValueDigest) -> ValueDigest {
        let (shared, wanted) = (self.values().as_ptr_range(), value.as_ptr_range());
        if wanted.start < shared.start || wanted.end > shared.end {
            return hash(value);
        }
        let location = (wanted.start.addr(), value.len());
        let (hashed, digest) = self.allocation.digest.get_or_init(|| (location, hash(value)));
        if *hashed == location { *digest } else { hash(value) }
    }
}

impl Clone for SharedRow {
    fn clone(&self) -> SharedRow {
        self.with_rest(self.rest.clone(), self.offset)
    }
}

impl PartialEq for SharedRow {
    fn eq(&self, other: &SharedRow) -> bool {
        self.rest() == other.rest() && self.values() == other.values()
    }
}

impl Eq for SharedRow {}

impl std::fmt::Debug for SharedRow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} around {} shared bytes", self.rest(), self.values().len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_version_keeps_its_bytes_whichever_owns_the_margins(
            sizes in prop::collection::vec((0..9_usize, 0..9_usize), 1..6),
            owners in prop::collection::vec(any::<prop::sample::Index>(), 0..12),
        ) {
            let mut owner = (SharedRow::new(b"<values>", 1..7), b"<values>".to_vec());
            let mut others = Vec::from_iter((1..).zip(sizes).map(|(byte, (before, after))| {
                let row = owner.0.with_rest(vec![byte; before + after].into(), before);
                (row, [vec![byte; before], b"values".to_vec(), vec![byte; after]].concat())
            }));
            for next in owners {
                let next = next.get_mut(&mut others);
                let (before, after) = next.0.rest();
                let fits = before.len().max(after.len()) <= "<values".len();
                prop_assert_eq!(next.0.take_margins(&mut owner.0), fits);
                if fits {
                    std::mem::swap(next, &mut owner);
                }
                prop_assert!(owner.0.owns_margins() && !owner.0.clone().owns_margins());
                for (row, expected) in others.iter().chain([&owner]) {
                    prop_assert_eq!(row.whole(), &expected[..]);
                }
            }
        }
    }
}
