//! The large values that an evaluation has computed and still uses.
//!
//! One row can need any number of them at once: as its columns, as the elements of an array, or as
//! the pending operands of nested calls. Values are reference counted, so instead of following each
//! such use, this list keeps a reference to every large value, and checks whether it is the last.

use basalt_types::Datum;

/// The size in bytes from which a value is large. Each smaller one stems from a token of the
/// statement, whose planning takes a similar amount of memory.
pub const LARGE_BYTES_MIN: usize = 1 << 10;
/// The size of the new values, in bytes, above which the unused ones are freed.
const UNCHECKED_BYTES_MAX: usize = 32 << 10;

/// Returns whether `value` takes at least about [`LARGE_BYTES_MIN`], in constant time.
#[inline]
pub fn is_large(value: &Datum) -> bool {
    const ELEMENTS_MIN: usize = LARGE_BYTES_MIN / size_of::<Datum>();
    match value {
        Datum::Array(elements) if elements.len() >= ELEMENTS_MIN => true,
        Datum::Ranges(ranges) if ranges.len() >= ELEMENTS_MIN => true,
        _ => value.data_bytes() >= LARGE_BYTES_MIN,
    }
}

/// A list of values that may still be in use.
#[derive(Debug, Default)]
pub struct HeldValues {
    /// The values in the order of their creation, with their sizes in bytes.
    values: Vec<(Datum, usize)>,
    /// The size of the values that were added since the last check.
    unchecked_bytes: usize,
}

impl HeldValues {
    /// Adds the new `value`, which takes `bytes` of memory.
    pub fn add(&mut self, value: &Datum, bytes: usize) {
        self.values.push((value.clone(), bytes));
        self.unchecked_bytes += bytes;
        // A long list is checked less often, so that the checks take linear time in all.
        if self.unchecked_bytes > UNCHECKED_BYTES_MAX + self.values.len() * LARGE_BYTES_MIN / 4 {
            self.used_bytes();
        }
    }

    /// Frees the values that are no longer used, and returns the size of the others in bytes.
    pub fn used_bytes(&mut self) -> usize {
        self.unchecked_bytes = 0;
        // An array or a row is newer than its elements, and keeps them in use until it is freed.
        self.values.reverse();
        self.values.retain(|(value, _)| value.is_shared());
        self.values.reverse();
        self.values.iter().map(|(_, bytes)| bytes).sum()
    }
}
