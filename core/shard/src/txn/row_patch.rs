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
use basalt_types::row::parts::RowComposer;
use basalt_types::{RowBytes, RowLayout, RowParts};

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
        base: RowParts<'_>,
        row: RowParts<'_>,
        bytes_min: usize,
    ) -> Option<(RowPatch, RowBytes)> {
        // Shared values are known to be equal, and are omitted as a whole.
        let shared = row.shared().zip(base.shared()).filter(|(new, old)| new.shares_with(old));
        let mut omitted =
            Vec::from_iter(shared.map(|(new, old)| (new.shared_range(), old.shared_range())));
        for (new, old) in row.column_ranges(layout)?.into_iter().zip(base.column_ranges(layout)?) {
            let is_candidate = new.len() >= bytes_min && (shared.is_none() || !row.is_shared(&new));
            if is_candidate && row.get(new.clone()) == base.get(old.clone()) {
                omitted.push((new, old));
            }
        }
        if omitted.is_empty() {
            return None;
        }
        omitted.sort_by_key(|(new, _)| new.start);
        let (mut values, mut rest, mut end) = (Vec::new(), Vec::new(), 0);
        for (new, old) in omitted {
            rest.extend_from_slice(row.get(end..new.start)?);
            let (offset, base_offset) = (rest.len(), old.start);
            values.push(OmittedValue { offset, base_offset, bytes: new.len() });
            end = new.end;
        }
        rest.extend_from_slice(row.get(end..row.size())?);
        Some((RowPatch { position, base_bytes: base.size(), values }, rest.into()))
    }

    /// Returns the total size of the omitted values.
    pub fn omitted_bytes(&self) -> usize {
        self.values.iter().map(|value| value.bytes).sum()
    }

    /// Returns the whole row, given the `rest` that was logged. Returns `None` if the patch does
    /// not fit `base` or `rest`.
    pub fn restore(&self, base: RowParts<'_>, rest: &[u8]) -> Option<RowBytes> {
        if base.size() != self.base_bytes {
            return None;
        }
        let (mut row, mut end) = (RowComposer::new(base), 0);
        for &OmittedValue { offset, base_offset, bytes } in &self.values {
            row.push(rest.get(end..offset)?);
            row.push_from_base(base_offset..base_offset.checked_add(bytes)?)?;
            end = offset;
        }
        row.push(&rest[end..]);
        Some(row.finish())
    }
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
