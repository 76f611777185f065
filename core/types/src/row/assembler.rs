//! Builds encoded rows from values that are already in their stored format, so that they need not
//! be decoded.

use basalt_base::SqlResult;

use super::{ColumnSlot, END_BYTES, HEADER_BYTES, RowLayout, check_readable, end_width, row_end};
use crate::{Datum, SqlType, binary_format};

/// The values of one row, in column order. The buffers are reused for the next row.
#[derive(Debug, Default)]
pub struct RowAssembler {
    bytes: Vec<u8>,
    /// The range of each value in `bytes`, or `None` for NULL.
    values: Vec<Option<(usize, usize)>>,
}

impl RowAssembler {
    /// Discards the values, to start another row.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.values.clear();
    }

    /// Appends a valid value in its stored format, or NULL for `None`.
    #[inline]
    pub fn push_stored(&mut self, value: Option<&[u8]>) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(value.unwrap_or_default());
        self.values.push(value.map(|_| (start, self.bytes.len())));
    }

    /// Appends `value`, which has the type `ty`.
    ///
    /// Errors: as [`RowLayout::encode`].
    pub fn push(&mut self, ty: SqlType, value: &Datum) -> SqlResult<()> {
        let start = self.bytes.len();
        if !value.is_null() {
            check_readable(value)?;
            binary_format::encode(ty, value, &mut self.bytes)?;
        }
        self.values.push((!value.is_null()).then_some((start, self.bytes.len())));
        Ok(())
    }

    /// Returns whether the value at the position `column` is NULL.
    #[inline]
    pub fn is_null(&self, column: usize) -> bool {
        self.values[column].is_none()
    }

    /// Appends the same bytes to `out` as [`RowLayout::encode`] would for these values. Panics if
    /// they do not match `layout`.
    ///
    /// Errors: 54000 if the row is too large.
    pub fn encode(&self, layout: &RowLayout, out: &mut Vec<u8>) -> SqlResult<()> {
        let count = layout.len();
        assert_eq!(self.values.len(), count, "values of a row");
        let value = |column: usize| self.values[column].map(|(start, end)| &self.bytes[start..end]);
        let variable = || {
            let is_variable = |at: &usize| matches!(layout.slots[*at], ColumnSlot::Variable { .. });
            (0..count).filter(is_variable).map(|column| value(column).unwrap_or_default())
        };
        let (fixed_bytes, variable_count) = layout.sizes[count];
        let ends = || variable().take(variable_count.saturating_sub(1)).map(<[u8]>::len);
        let (has_nulls, width) = (self.values.contains(&None), end_width(ends().sum()));
        let (bitmap, bitmap_bytes) =
            (out.len() + HEADER_BYTES, usize::from(has_nulls) * count.div_ceil(8));
        let variable_bytes: usize = variable().map(<[u8]>::len).sum();
        row_end(
            HEADER_BYTES + bitmap_bytes + fixed_bytes + variable_count * END_BYTES + variable_bytes,
        )?;
        out.extend_from_slice(&layout.header(width, has_nulls));
        let fixed = bitmap + bitmap_bytes;
        out.resize(fixed + fixed_bytes, 0);
        for (column, slot) in layout.slots.iter().enumerate() {
            match (value(column), *slot) {
                (None, _) => out[bitmap + column / 8] |= 1 << (column % 8),
                (Some(bytes), ColumnSlot::Fixed { offset, width }) => {
                    out[fixed + offset..][..width].copy_from_slice(bytes);
                }
                (Some(_), ColumnSlot::Variable { .. }) => {}
            }
        }
        let mut end = 0;
        for length in ends() {
            end += length as u32;
            out.extend_from_slice(&end.to_le_bytes()[..1 << width]);
        }
        variable().for_each(|bytes| out.extend_from_slice(bytes));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn column() -> impl Strategy<Value = (SqlType, Datum)> {
        let length = prop_oneof![4 => 0..200_usize, 1 => 30_000..70_000_usize];
        prop_oneof![
            Just((SqlType::Int8, Datum::Null)),
            Just((SqlType::Text, Datum::Null)),
            any::<i32>().prop_map(|value| (SqlType::Int4, Datum::Int4(value))),
            any::<bool>().prop_map(|value| (SqlType::Bool, Datum::Bool(value))),
            length.prop_map(|length| (SqlType::Text, Datum::text("x".repeat(length)))),
        ]
    }

    proptest! {
        #[test]
        fn assembled_rows_equal_encoded_rows(columns in prop::collection::vec(column(), 0..20)) {
            let layout = RowLayout::from_types(columns.iter().map(|(ty, _)| *ty), 0x1234);
            let values: Vec<Datum> = columns.iter().map(|(_, value)| value.clone()).collect();
            let (mut row, mut expected, mut found) = (RowAssembler::default(), vec![7], vec![7]);
            layout.encode(&values, &mut expected).unwrap();
            columns.iter().for_each(|(ty, value)| row.push(*ty, value).unwrap());
            row.encode(&layout, &mut found).unwrap();
            assert_eq!(found, expected);
        }
    }
}
