//! Builds encoded rows from values that are already in their stored format, so that they need not
//! be decoded.

use basalt_base::SqlResult;

use super::{
    ColumnSlot, END_BYTES, FIXED_BYTES_MAX, HEADER_BYTES, RowLayout, RowRef, check_readable,
    end_width, row_end,
};
use crate::{Datum, SqlType, binary_format, text_format};

/// The padding of a `character` value.
const BLANKS: &[u8] = &[b' '; 128];

/// The values of one row, in column order. The buffers are reused for the next row.
#[derive(Debug, Default)]
pub struct RowAssembler {
    bytes: Vec<u8>,
    /// The range of each value in `bytes`, or `None` for NULL.
    values: Vec<Option<(usize, usize)>>,
}

impl RowAssembler {
    /// Creates an assembler with room for a row that is slightly larger than `row`.
    pub fn for_copy_of(row: RowRef<'_>) -> RowAssembler {
        let bytes = Vec::with_capacity(row.bytes.len() + 2 * FIXED_BYTES_MAX);
        RowAssembler { bytes, values: Vec::with_capacity(row.len()) }
    }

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
        match (ty, value) {
            (_, Datum::Null) => {}
            (SqlType::Int4, Datum::Int4(value)) => {
                self.bytes.extend_from_slice(&value.to_be_bytes())
            }
            (SqlType::Int8, Datum::Int8(value)) => {
                self.bytes.extend_from_slice(&value.to_be_bytes())
            }
            (SqlType::Uuid, Datum::Uuid(value)) => self.bytes.extend_from_slice(value),
            _ => {
                check_readable(value)?;
                binary_format::encode_column(ty, value, &mut self.bytes)?;
            }
        }
        self.values.push((!value.is_null()).then_some((start, self.bytes.len())));
        Ok(())
    }

    /// Appends the value that [`text_format::parse_in`] returns for `text`, if it is a plain
    /// integer or an ASCII string that fits `typmod`. Returns `false` and appends nothing
    /// otherwise.
    #[inline]
    pub fn push_simple_text(&mut self, ty: SqlType, typmod: i32, text: &[u8]) -> bool {
        let (start, ty) = (self.bytes.len(), ty.uncollated());
        if matches!(ty, SqlType::Text | SqlType::Varchar | SqlType::Bpchar) {
            let length = usize::try_from(typmod - 4).ok().filter(|_| ty != SqlType::Text);
            if length.is_some_and(|length| text.len() > length)
                || !text.is_ascii()
                || text.contains(&0)
            {
                return false;
            }
            self.bytes.extend_from_slice(text);
            if let Some(length) = length.filter(|_| ty == SqlType::Bpchar) {
                for blanks in (text.len()..length).step_by(BLANKS.len()) {
                    self.bytes.extend_from_slice(&BLANKS[..BLANKS.len().min(length - blanks)]);
                }
            }
        } else {
            match text_format::parse_short_integer(ty, text) {
                Some(Datum::Int4(value)) => self.bytes.extend_from_slice(&value.to_be_bytes()),
                Some(Datum::Int8(value)) => self.bytes.extend_from_slice(&value.to_be_bytes()),
                _ => return false,
            }
        }
        self.values.push(Some((start, self.bytes.len())));
        true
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
        let (fixed_bytes, variable_count) = layout.sizes[count];
        // The last variable-width value ends with the row, so its end is not stored.
        let (mut has_nulls, mut variable_bytes, mut last_start) = (false, 0, 0);
        for (value, slot) in self.values.iter().zip(&layout.slots) {
            has_nulls |= value.is_none();
            if let ColumnSlot::Variable { .. } = slot {
                last_start = variable_bytes;
                variable_bytes += value.map_or(0, |(start, end)| end - start);
            }
        }
        let (width, bitmap_bytes) =
            (end_width(last_start), usize::from(has_nulls) * count.div_ceil(8));
        row_end(
            HEADER_BYTES + bitmap_bytes + fixed_bytes + variable_count * END_BYTES + variable_bytes,
        )?;
        out.extend_from_slice(&layout.header(width, has_nulls));
        let (bitmap, fixed) = (out.len(), out.len() + bitmap_bytes);
        let ends = fixed + fixed_bytes;
        let variable = ends + (variable_count.saturating_sub(1) << width);
        out.resize(variable, 0);
        for (column, (value, slot)) in self.values.iter().zip(&layout.slots).enumerate() {
            let bytes = value.map(|(start, end)| &self.bytes[start..end]);
            match (bytes, *slot) {
                (None, _) => out[bitmap + column / 8] |= 1 << (column % 8),
                (Some(bytes), ColumnSlot::Fixed { offset, width }) => {
                    // A copy of a constant size needs no call.
                    let slot = &mut out[fixed + offset..][..width];
                    match width {
                        4 => slot[..4].copy_from_slice(&bytes[..4]),
                        8 => slot[..8].copy_from_slice(&bytes[..8]),
                        _ => slot.copy_from_slice(bytes),
                    }
                }
                (Some(bytes), ColumnSlot::Variable { .. }) => out.extend_from_slice(bytes),
            }
            if let ColumnSlot::Variable { index } = *slot
                && index + 1 < variable_count
            {
                let end = ((out.len() - variable) as u32).to_le_bytes();
                out[ends + (index << width)..][..1 << width].copy_from_slice(&end[..1 << width]);
            }
        }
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
        fn spliced_rows_equal_encoded_rows(
            columns in prop::collection::vec((column(), prop::option::of(0..200_usize)), 0..9),
        ) {
            let layout = RowLayout::from_types(columns.iter().map(|((ty, _), _)| *ty), 1);
            let mut row: Vec<Datum> = columns.iter().map(|((_, value), _)| value.clone()).collect();
            let (mut old, mut values) = (Vec::new(), Vec::new());
            layout.encode(&row, &mut old).unwrap();
            for (at, (_, length)) in columns.iter().enumerate() {
                if let (Datum::Text(_), Some(length)) = (&row[at], length) {
                    row[at] = Datum::text(at.to_string().repeat(*length));
                    values.push((at, row[at].clone()));
                }
            }
            let (mut expected, mut found) = (vec![7], vec![7]);
            layout.encode(&row, &mut expected).unwrap();
            if RowRef::new(&layout, &old).unwrap().encode_with(&values, &mut found).unwrap() {
                assert_eq!(found, expected);
            } else {
                assert_eq!(found, [7]);
                assert!(values.len() > 1 || old[..HEADER_BYTES] != expected[1..=HEADER_BYTES]);
            }
        }

        #[test]
        fn simple_text_is_stored_like_its_parsed_value(
            ty in prop::sample::select(
                vec![SqlType::Int4, SqlType::Int8, SqlType::Text, SqlType::Varchar, SqlType::Bpchar],
            ),
            typmod in prop_oneof![Just(-1), 5..12, Just(300)],
            text in "-?[0-9]{0,20}|[a é\\x00]{0,9}",
        ) {
            let (mut simple, mut parsed) = (RowAssembler::default(), RowAssembler::default());
            if simple.push_simple_text(ty, typmod, text.as_bytes()) {
                parsed.push(ty, &text_format::parse(ty, typmod, &text).unwrap()).unwrap();
            }
            assert_eq!((simple.bytes, simple.values), (parsed.bytes, parsed.values));
        }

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
