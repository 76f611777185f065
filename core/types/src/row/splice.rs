//! Derives an encoded row from another that has the same variable-width values.
//!
//! ```text
//!   source   header │ nulls │ a  b       │ ends, variable-width data
//!   result   header │ nulls │ a  b  key  │ ends, variable-width data       copied as a whole
//! ```
//! This covers most rows of a bulk load: `COPY` adds at most a hidden key, `ADD PRIMARY KEY`
//! removes it, and many updates change only numbers.

use std::ops::Range;

use basalt_base::SqlResult;

use super::{ColumnSlot, HEADER_BYTES, RowLayout, RowRef, check_readable, row_end};
use crate::Datum;

/// The steps that produce the fixed-width section of the result.
#[derive(Debug)]
pub struct RowSplice {
    /// For each column of the result, the source column that it is a copy of, if any.
    copies: Vec<Option<usize>>,
    /// The parts of the source's fixed-width section, each with its offset in the result's.
    ranges: Vec<(Range<usize>, usize)>,
    /// The other columns, each with its offset and width.
    computed: Vec<(usize, usize, usize)>,
}

impl RowSplice {
    /// Returns the splice for a `target` whose columns are the `copies` of columns with the same
    /// types in `source`, or are computed for `None`. Returns `None` if their variable-width
    /// columns differ.
    pub fn new(
        source: &RowLayout,
        target: &RowLayout,
        copies: &[Option<usize>],
    ) -> Option<RowSplice> {
        if source.sizes[source.len()].1 != target.sizes[target.len()].1 {
            return None;
        }
        let (mut ranges, mut computed) = (Vec::<(Range<usize>, usize)>::new(), Vec::new());
        for (column, (slot, copy)) in target.slots.iter().zip(copies).enumerate() {
            match (*slot, copy.map(|from| source.slots[from])) {
                (ColumnSlot::Variable { .. }, from) if from == Some(*slot) => {}
                (ColumnSlot::Fixed { offset, width }, None) => {
                    computed.push((column, offset, width))
                }
                (
                    ColumnSlot::Fixed { offset, width },
                    Some(ColumnSlot::Fixed { offset: from, .. }),
                ) => match ranges.last_mut() {
                    Some((last, to)) if last.end == from && *to + last.len() == offset => {
                        last.end += width;
                    }
                    _ => ranges.push((from..from + width, offset)),
                },
                _ => return None,
            }
        }
        Some(RowSplice { copies: copies.to_vec(), ranges, computed })
    }

    /// Replaces the contents of `out` with the bytes that [`RowLayout::encode`] gives for the
    /// result in the layout `target`. `values` has the computed columns. Returns `false` instead if
    /// `source` lacks a column, or if a column is NULL that `is_nullable` rejects.
    ///
    /// Errors: as [`RowLayout::encode`].
    pub fn encode(
        &self,
        source: RowRef<'_>,
        target: &RowLayout,
        values: &[Datum],
        is_nullable: impl Fn(usize) -> bool,
        out: &mut Vec<u8>,
    ) -> SqlResult<bool> {
        if source.present != source.len() {
            return Ok(false);
        }
        out.clear();
        out.extend_from_slice(&[0; HEADER_BYTES]);
        let is_null = |column: usize| match self.copies[column] {
            Some(from) => source.is_null_bit(from),
            None => values[column].is_null(),
        };
        if source.fixed > HEADER_BYTES || self.computed.iter().any(|(column, ..)| is_null(*column))
        {
            for column in (0..target.len()).filter(|column| is_null(*column)) {
                if !is_nullable(column) {
                    return Ok(false);
                }
                out.resize(HEADER_BYTES + target.len().div_ceil(8), 0);
                out[HEADER_BYTES + column / 8] |= 1 << (column % 8);
            }
        }
        let fixed = out.len();
        out[..HEADER_BYTES].copy_from_slice(&target.header(source.end_width, fixed > HEADER_BYTES));
        out.resize(fixed + target.sizes[target.len()].0, 0);
        for (range, to) in &self.ranges {
            let bytes = &source.bytes[source.fixed + range.start..source.fixed + range.end];
            out[fixed + to..][..bytes.len()].copy_from_slice(bytes);
        }
        for &(column, offset, width) in &self.computed {
            if !values[column].is_null() {
                check_readable(&values[column])?;
                target.encode_fixed(column, &values[column], fixed + offset, width, out)?;
            }
        }
        out.extend_from_slice(&source.bytes[source.ends..]);
        row_end(out.len()).map(|_| true)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::SqlType;

    fn column() -> impl Strategy<Value = (SqlType, Datum)> {
        prop_oneof![
            Just((SqlType::Int8, Datum::Null)),
            Just((SqlType::Text, Datum::Null)),
            any::<i32>().prop_map(|value| (SqlType::Int4, Datum::Int4(value))),
            any::<bool>().prop_map(|value| (SqlType::Bool, Datum::Bool(value))),
            (0..400_usize).prop_map(|length| (SqlType::Text, Datum::text("x".repeat(length)))),
        ]
    }

    proptest! {
        #[test]
        fn spliced_rows_equal_encoded_rows(columns in prop::collection::vec((column(), 0..6_u8), 0..12)) {
            let (mut old, mut new, mut copies) = (Vec::new(), Vec::new(), Vec::new());
            for (column, change) in columns {
                // A fixed-width column is added for 0, and removed for 1.
                let change = if column.0 == SqlType::Text { 2 } else { change };
                if change != 1 {
                    copies.push((change != 0).then_some(old.len()));
                    new.push(column.clone());
                }
                old.extend((change != 0).then_some(column));
            }
            let [(source, _, old), (target, values, expected)] = [old, new].map(|columns| {
                let (types, values): (Vec<SqlType>, Vec<Datum>) = columns.into_iter().unzip();
                let (layout, mut bytes) = (RowLayout::from_types(types, 7), Vec::new());
                layout.encode(&values, &mut bytes).unwrap();
                (layout, values, bytes)
            });
            let splice = RowSplice::new(&source, &target, &copies).unwrap();
            let (row, mut found) = (RowRef::new(&source, &old).unwrap(), vec![1]);
            assert!(splice.encode(row, &target, &values, |_| true, &mut found).unwrap());
            assert_eq!(found, expected);
            let is_valid = splice.encode(row, &target, &values, |_| false, &mut found).unwrap();
            assert_eq!(is_valid, !values.contains(&Datum::Null));
        }
    }
}
