//! Access to encoded rows that may be [shared](super::shared), without joining their parts.

use std::ops::{Deref, Range};

use basalt_base::{SqlError, SqlResult};
use bytes::Bytes;

use super::shared::{SHARED_VALUE_BYTES, SharedRow};
use super::{ColumnSlot, END_WIDTH, RowLayout, RowRef, end_width, row_end};

/// The size in bytes from which it pays to avoid copying, logging or indexing a value again.
/// PostgreSQL moves values of about this size out of their rows.
pub const LARGE_VALUE_BYTES: usize = 2 << 10;

/// An owned encoded row. Dereferencing it copies a shared row, which code that every write passes
/// through avoids with [`RowBytes::len`] and [`RowBytes::parts`].
#[derive(Clone, Debug)]
pub enum RowBytes {
    Whole(Bytes),
    Shared(Box<SharedRow>),
}

impl RowBytes {
    #[inline]
    pub fn copy_from_slice(row: &[u8]) -> RowBytes {
        RowBytes::Whole(Bytes::copy_from_slice(row))
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.parts().size()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn parts(&self) -> RowParts<'_> {
        match self {
            RowBytes::Whole(row) => RowParts::Whole(row),
            RowBytes::Shared(row) => RowParts::Shared(row),
        }
    }

    /// Returns the row in one piece.
    #[inline]
    pub fn into_bytes(self) -> Bytes {
        match self {
            RowBytes::Whole(row) => row,
            RowBytes::Shared(row) => [row.rest().0, row.values(), row.rest().1].concat().into(),
        }
    }
}

impl Deref for RowBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            RowBytes::Whole(row) => row,
            RowBytes::Shared(row) => row.whole(),
        }
    }
}

impl From<Bytes> for RowBytes {
    #[inline]
    fn from(row: Bytes) -> RowBytes {
        RowBytes::Whole(row)
    }
}

impl From<Vec<u8>> for RowBytes {
    #[inline]
    fn from(row: Vec<u8>) -> RowBytes {
        RowBytes::Whole(row.into())
    }
}

impl From<SharedRow> for RowBytes {
    fn from(row: SharedRow) -> RowBytes {
        RowBytes::Shared(Box::new(row))
    }
}

impl PartialEq for RowBytes {
    fn eq(&self, other: &RowBytes) -> bool {
        **self == **other
    }
}

impl Eq for RowBytes {}

impl std::hash::Hash for RowBytes {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

/// A borrowed encoded row. Ranges refer to the whole row.
#[derive(Clone, Copy, Debug)]
pub enum RowParts<'a> {
    Whole(&'a [u8]),
    Shared(&'a SharedRow),
}

impl<'a> RowParts<'a> {
    /// Returns the length of the whole row in bytes.
    #[inline]
    pub fn size(self) -> usize {
        match self {
            RowParts::Whole(row) => row.len(),
            RowParts::Shared(row) => row.size(),
        }
    }

    /// Returns the row up to its shared values.
    #[inline]
    pub fn head(self) -> &'a [u8] {
        match self {
            RowParts::Whole(row) => row,
            RowParts::Shared(row) => row.rest().0,
        }
    }

    pub fn shared(self) -> Option<&'a SharedRow> {
        if let RowParts::Shared(row) = self { Some(row) } else { None }
    }

    /// Returns whether `range` lies within the shared values.
    pub fn is_shared(self, range: &Range<usize>) -> bool {
        let shared = self.shared().map(SharedRow::shared_range);
        shared.is_some_and(|shared| shared.start <= range.start && range.end <= shared.end)
    }

    /// Returns the bytes in `range`, or `None` if it is out of bounds. Copies a shared row only if
    /// `range` crosses an end of its shared values, which the range of a value never does.
    pub fn get(self, range: Range<usize>) -> Option<&'a [u8]> {
        let row = match self {
            RowParts::Whole(row) => return row.get(range),
            RowParts::Shared(row) => row,
        };
        let ((before, after), shared) = (row.rest(), row.shared_range());
        let within = |part: &'a [u8], start: usize| {
            part.get(range.start.checked_sub(start)?..range.end.checked_sub(start)?)
        };
        within(before, 0)
            .or_else(|| within(row.values(), shared.start))
            .or_else(|| within(after, shared.end))
            .or_else(|| row.whole().get(range.clone()))
    }

    /// Returns the location of each column that the row stores, which is empty for NULL. Returns
    /// `None` if the row does not match `layout`.
    pub fn column_ranges(self, layout: &RowLayout) -> Option<Vec<Range<usize>>> {
        let row = RowRef::new(layout, self.head()).ok()?;
        let end = |index: usize| {
            let is_last = row.ends + (index << row.end_width) == row.variable;
            if is_last { self.size() } else { row.variable + row.end(index) }
        };
        let locate = |(column, slot): (usize, &ColumnSlot)| {
            let range = match *slot {
                ColumnSlot::Fixed { .. } if row.is_null_bit(column) => 0..0,
                ColumnSlot::Fixed { offset, width } => {
                    row.fixed + offset..row.fixed + offset + width
                }
                ColumnSlot::Variable { index } => {
                    index.checked_sub(1).map_or(row.variable, end)..end(index)
                }
            };
            (range.start <= range.end && range.end <= self.size()).then_some(range)
        };
        layout.slots[..row.present].iter().enumerate().map(locate).collect()
    }

    /// Returns the range from the first to the last value of at least `bytes_min` bytes, if there
    /// are any.
    pub fn span_of_values(self, layout: &RowLayout, bytes_min: usize) -> Option<Range<usize>> {
        let columns = self.column_ranges(layout)?.into_iter().zip(&layout.slots);
        let large = columns.filter(|(range, slot)| slot.is_variable() && range.len() >= bytes_min);
        large.map(|(range, _)| range).reduce(|first, last| first.start..last.end)
    }

    /// Returns a copy in which each large value has only as many leading bytes as `kept` returns
    /// for its column and its bytes. Returns `None` if that shortens no value, or if a column that
    /// `is_used` may be computed from them.
    pub fn shortened(
        self,
        layout: &RowLayout,
        is_used: impl Fn(usize) -> bool,
        kept: impl Fn(usize, &[u8]) -> usize,
    ) -> Option<Vec<u8>> {
        let row = RowRef::new(layout, self.head()).ok()?;
        if (row.present..row.len()).any(|column| is_used(column) && !row.has_bytes(column)) {
            return None;
        }
        let (mut values, mut is_shorter) = (Vec::new(), false);
        for (column, range) in self.column_ranges(layout)?.into_iter().enumerate() {
            if layout.slots[column].is_variable() {
                let value = self.get(range)?;
                let is_large = value.len() >= LARGE_VALUE_BYTES;
                let bytes = if is_large { kept(column, value) } else { value.len() };
                is_shorter |= bytes < value.len();
                values.push(&value[..bytes]);
            }
        }
        is_shorter.then(|| {
            let mut copy = head_for(row, values.iter().map(|value| value.len()));
            for value in values {
                copy.extend_from_slice(value);
            }
            copy
        })
    }

    /// Returns a copy of a shared row in which the values that are too large for a key are empty.
    /// Returns `None` if the row must be read whole instead.
    pub fn keys_only(self, layout: &RowLayout) -> Option<Vec<u8>> {
        self.shared()?;
        let kept = |_, value: &[u8]| if value.len() < SHARED_VALUE_BYTES { value.len() } else { 0 };
        self.shortened(layout, |_| true, kept)
    }

    /// Returns the row `new`, but with this row's values in the variable-width columns that are
    /// `carried`. The result shares this row's shared values unless `new` changes one of them.
    ///
    /// # Errors
    /// XX000 if a row does not match `layout`, or if a carried column is NULL in only one of them.
    /// 54000 if the result is too large.
    pub fn carry_into(
        self,
        layout: &RowLayout,
        new: &[u8],
        carried: &[bool],
    ) -> SqlResult<RowBytes> {
        let mismatch = || SqlError::internal("an updated row does not match its previous version");
        let (old_row, new_row) = (RowRef::new(layout, self.head())?, RowRef::new(layout, new)?);
        let ranges = self.column_ranges(layout).zip(RowParts::Whole(new).column_ranges(layout));
        let (old_ranges, new_ranges) = ranges.ok_or_else(mismatch)?;
        let mut values = Vec::new();
        for (column, range) in new_ranges.into_iter().enumerate() {
            if !layout.slots[column].is_variable() {
                continue;
            }
            let (value, old) = (&new[range], old_ranges.get(column).cloned());
            let is_carried = carried[column] && old.is_some();
            if is_carried && old_row.is_null_bit(column) != new_row.is_null_bit(column) {
                return Err(mismatch());
            }
            let is_equal =
                |old: &Range<usize>| self.is_shared(old) && self.get(old.clone()) == Some(value);
            values.push((value, old.filter(|old| is_carried || is_equal(old))));
        }
        let sizes = values.iter().map(|(new, old)| old.as_ref().map_or(new.len(), Range::len));
        let head = head_for(new_row, sizes.clone());
        row_end(head.len() + sizes.sum::<usize>())?;
        let mut row = RowComposer::new(self);
        row.push(&head);
        for (value, old) in values {
            match old {
                Some(range) => row.push_from_base(range).ok_or_else(mismatch)?,
                None => row.push(value),
            }
        }
        Ok(row.finish())
    }
}

/// Returns the start of a row that equals `row` up to its variable-width values, which have `sizes`.
fn head_for(row: RowRef<'_>, sizes: impl Iterator<Item = usize>) -> Vec<u8> {
    let mut ends = Vec::from_iter(sizes.scan(0, |end, size| {
        *end += size;
        Some(*end)
    }));
    // The last value ends with the row.
    ends.pop();
    let width = end_width(ends.last().copied().unwrap_or(0));
    let mut head = row.bytes[..row.ends].to_vec();
    head[2] = (head[2] & !(END_WIDTH as u8)) | width as u8;
    for end in ends {
        head.extend_from_slice(&end.to_le_bytes()[..1 << width]);
    }
    head
}

/// A builder of a row from new bytes and from ranges of a *base* row. If those ranges include the
/// shared values of the base in one piece, the result shares them.
pub struct RowComposer<'a> {
    base: RowParts<'a>,
    bytes: Vec<u8>,
    /// The part of the base's shared values that follows `bytes`.
    pending: Range<usize>,
    /// The offset in `bytes` at which the shared values belong, once they are complete.
    offset: Option<usize>,
}

impl<'a> RowComposer<'a> {
    pub fn new(base: RowParts<'a>) -> RowComposer<'a> {
        RowComposer { base, bytes: Vec::new(), pending: 0..0, offset: None }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.flush();
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// Appends `range` of the base. Returns `None` if it is out of bounds.
    pub fn push_from_base(&mut self, range: Range<usize>) -> Option<()> {
        let bytes = self.base.get(range.clone())?;
        if range.is_empty() || !self.base.is_shared(&range) {
            self.push(bytes);
        } else if !self.pending.is_empty() && self.pending.end == range.start {
            self.pending.end = range.end;
        } else {
            self.flush();
            self.pending = range;
        }
        Some(())
    }

    fn flush(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        let Some(base) = self.base.shared().filter(|_| !pending.is_empty()) else { return };
        let shared = base.shared_range();
        if pending == shared && self.offset.is_none() {
            self.offset = Some(self.bytes.len());
        } else {
            let values = &base.values()[pending.start - shared.start..][..pending.len()];
            self.bytes.extend_from_slice(values);
        }
    }

    pub fn finish(mut self) -> RowBytes {
        self.flush();
        match self.base.shared().zip(self.offset) {
            Some((base, offset)) => base.with_rest(self.bytes.into(), offset).into(),
            None => self.bytes.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Datum, SqlType};

    fn text() -> impl Strategy<Value = Datum> {
        let sizes = prop_oneof![Just(0_usize), 1..300_usize, Just(3_000), Just(70_000)];
        let value = (sizes, "[a-z]").prop_map(|(size, letter)| Datum::text(letter.repeat(size)));
        prop_oneof![1 => Just(Datum::Null), 4 => value]
    }

    proptest! {
        #[test]
        fn carrying_values_into_a_shortened_row_gives_the_updated_row(
            columns in prop::collection::vec((text(), prop::option::weighted(0.3, text())), 1..6),
        ) {
            let types = std::iter::once(SqlType::Int4).chain(columns.iter().map(|_| SqlType::Text));
            let layout = RowLayout::from_types(types, 3);
            let encode = |values: &[Datum]| {
                let mut row = Vec::new();
                layout.encode(values, &mut row).unwrap();
                row
            };
            let update = |row: &[u8]| {
                let mut values = RowRef::new(&layout, row).unwrap().datums().unwrap();
                for (value, (_, assigned)) in values[1..].iter_mut().zip(&columns) {
                    *value = assigned.clone().unwrap_or(value.clone());
                }
                encode(&values)
            };
            let values = columns.iter().map(|(value, _)| value.clone());
            let old = encode(&Vec::from_iter([Datum::Int4(7)].into_iter().chain(values)));
            let kept = columns.iter().map(|(_, assigned)| assigned.is_none());
            let carried = Vec::from_iter([false].into_iter().chain(kept));
            let span = RowParts::Whole(&old).span_of_values(&layout, 3_000);
            let shared = span.map(|span| SharedRow::new(&old, span));
            let base = shared.as_ref().map_or(RowParts::Whole(&old), RowParts::Shared);
            let short = base.shortened(&layout, |_| false, |_, _| 9).unwrap_or(old.clone());
            let new = base.carry_into(&layout, &update(&short), &carried).unwrap();
            prop_assert!(*new == update(&old)[..]);
            if shared.is_some() && !carried[1..].contains(&false) {
                prop_assert!(new.parts().shared().is_some());
            }
        }
    }
}
