//! Logged rows that omit the large values which they share with the rows that they replace.
//!
//! An update of a counter beside a large document would otherwise write the document to the WAL of
//! every replica. Each replica has the same previous version of the row, the *base*, when it applies
//! the entry, and takes the document from there:
//!
//! ```text
//!   base       header │ views = 7 │ title │ document
//!   logged     header │ views = 8 │ title │             patch: the document's range in the base
//! ```

use basalt_base::Wire;
use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_types::RowRef;
use basalt_types::row::RowLayout;
use bytes::Bytes;

/// The values that one logged row omits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowPatch {
    /// The position of the row among the writes of its entry.
    pub position: usize,
    /// The size of the base, by which a replica recognizes that it has a different one.
    pub base_bytes: usize,
    /// The omitted values, in the order of the row.
    pub values: Vec<OmittedValue>,
}

/// The location of a value in a logged row and in its base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OmittedValue {
    /// The offset in the logged row at which the value is missing.
    pub offset: usize,
    pub base_offset: usize,
    pub bytes: usize,
}

impl RowPatch {
    /// Removes from `row` the values of at least `bytes_min` bytes that `base` has in the same
    /// columns. Returns the patch for the write at `position` and the rest of the row, or `None` if
    /// there are no such values.
    pub fn split(
        position: usize,
        layout: &RowLayout,
        base: &[u8],
        row: &[u8],
        bytes_min: usize,
    ) -> Option<(RowPatch, Bytes)> {
        let (old, new) = (RowRef::new(layout, base).ok()?, RowRef::new(layout, row).ok()?);
        let (mut values, mut rest, mut end) = (Vec::new(), Vec::new(), 0);
        for column in 0..layout.len() {
            let Ok(Some(value)) = new.raw(column) else { continue };
            let Ok(Some(previous)) = old.raw(column) else { continue };
            if value.len() < bytes_min || value != previous {
                continue;
            }
            // The value of a column that was added after a row was written is not in that row.
            let start = offset_in(row, value).filter(|start| *start >= end);
            let Some((start, base_offset)) = start.zip(offset_in(base, previous)) else { continue };
            rest.extend_from_slice(&row[end..start]);
            values.push(OmittedValue { offset: rest.len(), base_offset, bytes: value.len() });
            end = start + value.len();
        }
        if values.is_empty() {
            return None;
        }
        rest.extend_from_slice(&row[end..]);
        Some((RowPatch { position, base_bytes: base.len(), values }, rest.into()))
    }

    /// Returns the total size of the omitted values.
    pub fn omitted_bytes(&self) -> usize {
        self.values.iter().map(|value| value.bytes).sum()
    }

    /// Returns the whole row, given the `rest` that was logged. Returns `None` if the patch does
    /// not fit `base` or `rest`.
    pub fn restore(&self, base: &[u8], rest: &[u8]) -> Option<Bytes> {
        if base.len() != self.base_bytes {
            return None;
        }
        let (mut row, mut end) = (Vec::with_capacity(rest.len() + self.omitted_bytes()), 0);
        for &OmittedValue { offset, base_offset, bytes } in &self.values {
            row.extend_from_slice(rest.get(end..offset)?);
            row.extend_from_slice(base.get(base_offset..)?.get(..bytes)?);
            end = offset;
        }
        row.extend_from_slice(&rest[end..]);
        Some(row.into())
    }
}

/// Returns the offset of `value` in `row`, or `None` if it is stored elsewhere.
fn offset_in(row: &[u8], value: &[u8]) -> Option<usize> {
    row.element_offset(value.first()?)
}

impl Wire for RowPatch {
    fn write(&self, w: &mut Writer) {
        w.varint(self.position as u64);
        w.varint(self.base_bytes as u64);
        w.list(&self.values, |w, value| {
            for number in [value.offset, value.base_offset, value.bytes] {
                w.varint(number as u64);
            }
        });
    }

    fn read(r: &mut Reader) -> CodecResult<RowPatch> {
        let (position, base_bytes) = (r.varint_as()?, r.varint_as()?);
        let values = r.list(|r| {
            let (offset, base_offset) = (r.varint_as()?, r.varint_as()?);
            Ok(OmittedValue { offset, base_offset, bytes: r.varint_as()? })
        })?;
        Ok(RowPatch { position, base_bytes, values })
    }
}
