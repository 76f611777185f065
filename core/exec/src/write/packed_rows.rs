//! Packed rows: the format in which `COPY` passes a batch of rows to an `INSERT` as one parameter.
//!
//! A batch is a sequence of [encoded rows](basalt_types::row), each after its length as a
//! little-endian `u32`.

use basalt_base::SqlResult;
use basalt_types::row::assembler::RowAssembler;
use basalt_types::{RowLayout, SqlType};

const LENGTH_BYTES: usize = size_of::<u32>();

/// Returns the layout of packed rows whose columns have `types`.
pub fn layout(types: impl IntoIterator<Item = SqlType>) -> RowLayout {
    RowLayout::from_types(types, 0)
}

/// Appends `row` to `batch`. Fails with 54000 if it is too large, which leaves `batch` invalid.
pub fn append(row: &RowAssembler, layout: &RowLayout, batch: &mut Vec<u8>) -> SqlResult<()> {
    let start = batch.len() + LENGTH_BYTES;
    batch.resize(start, 0);
    row.encode(layout, batch)?;
    let length = (batch.len() - start) as u32;
    batch[start - LENGTH_BYTES..start].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

/// Returns the encoded row at the byte `offset` of `batch`, and advances that offset to the next.
/// Panics if no row starts there.
#[inline]
pub fn read<'a>(batch: &'a [u8], offset: &mut usize) -> &'a [u8] {
    let (length, rest) = batch[*offset..].split_first_chunk().expect("a row has a length");
    let row = &rest[..u32::from_le_bytes(*length) as usize];
    *offset += LENGTH_BYTES + row.len();
    row
}

/// Returns the encoded rows in `batch`.
pub fn rows(batch: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut offset = 0;
    std::iter::from_fn(move || (offset < batch.len()).then(|| read(batch, &mut offset)))
}
