//! Copies of an encoded row without the large values that a statement does not use.

use super::{ColumnSlot, RowRef};

/// The size in bytes from which it pays to avoid copying, logging or indexing a value again.
/// PostgreSQL moves values of about this size out of their rows.
pub const LARGE_VALUE_BYTES: usize = 2 << 10;

impl RowRef<'_> {
    /// Returns a copy of this row in which the large values of the columns that fail `is_used` are
    /// empty, and must not be decoded. Returns `None` if there are no such values.
    pub fn without_unused_values(&self, is_used: impl Fn(usize) -> bool) -> Option<Vec<u8>> {
        // A column that the row lacks may be computed from any other.
        if (self.present..self.len()).any(|column| is_used(column) && !self.has_bytes(column)) {
            return None;
        }
        let (mut copy, mut is_narrower) = (self.bytes[..self.variable].to_vec(), false);
        let mut kept = Vec::new();
        for (column, slot) in self.layout.slots[..self.present].iter().enumerate() {
            if let ColumnSlot::Variable { .. } = slot {
                let value = self.raw(column).ok()?.unwrap_or_default();
                let is_omitted = value.len() >= LARGE_VALUE_BYTES && !is_used(column);
                is_narrower |= is_omitted;
                kept.push(if is_omitted { &[][..] } else { value });
            }
        }
        if !is_narrower {
            return None;
        }
        let width = 1 << self.end_width;
        for (index, value) in kept.into_iter().enumerate() {
            copy.extend_from_slice(value);
            let (at, end) = (self.ends + index * width, copy.len() - self.variable);
            // The last value ends with the row.
            if at < self.variable {
                copy[at..at + width].copy_from_slice(&end.to_le_bytes()[..width]);
            }
        }
        Some(copy)
    }
}
