//! Ranges of byte-string keys, and the memory that an ordered map with such keys uses.

use std::ops::Bound;

use basalt_runtime::memory::allocation_bytes;

use crate::inline_key::Key;

/// A key range, given as its start and end bounds.
pub type KeyRange<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The unbounded key range.
pub const ALL_KEYS: KeyRange<'static> = (Bound::Unbounded, Bound::Unbounded);

/// Returns the estimated bytes per entry of a `BTreeMap<Key, V>`, including a share of unused node
/// capacity. A node holds 11 entries, and ascending inserts leave 6 in each node and move one to
/// its parent.
pub const fn map_entry_bytes<V>() -> u64 {
    let leaf = 11 * (size_of::<Key>() + size_of::<V>()) + 16;
    let branch = leaf + 12 * size_of::<usize>();
    (allocation_bytes(leaf) + allocation_bytes(branch) / 7) / 7
}

/// Returns whether the range is inverted, or empty because its equal bounds exclude the key.
pub fn is_inverted((start, end): KeyRange<'_>) -> bool {
    use Bound::{Excluded, Included, Unbounded};
    match (start, end) {
        (Unbounded, _) | (_, Unbounded) => false,
        (Included(start), Included(end)) => start > end,
        (Included(start) | Excluded(start), Included(end) | Excluded(end)) => start >= end,
    }
}
