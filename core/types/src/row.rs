//! The row encoding used in storage, in the Raft log and by the point-query path.
//!
//! Values are in PostgreSQL's binary format, so a client that requests that format receives the
//! stored bytes. Header fields are little-endian.
//!
//! | bytes | field |
//! |---|---|
//! | 2 | schema version under which the row was written; a row with another version than its table is rejected |
//! | 2 | 8 × n + flags, where n is the column count; flags are log2(w), plus 4 if there is a null bitmap |
//! | ⌈n/8⌉ | null bitmap: bit k of byte j is set if column 8j + k is NULL; omitted if no column is NULL |
//! | sum of widths | fixed-width columns in order, zero-filled if NULL |
//! | w each | end offset of each variable-width column except the last, relative to the variable-width data |
//! | | variable-width data, in column order |
//!
//! ```text
//!   (a int4, b text, c bool, d text) = (7, 'hi', NULL, 'you'), schema version 1: 4 columns, a null bitmap, w = 1
//!
//!   01 00   24 00    04      00 00 00 07  00   02         68 69  79 6f 75
//!   version columns  nulls   a            c    end of b   b      d
//! ```
//!
//! Columns are only ever appended, so a column's location depends only on n and on the preceding
//! columns. A row written with fewer columns can therefore be read in place, and the absent columns
//! read as [`ColumnDef::missing`] or NULL. A [`RowLayout`] precomputes the locations for every n.
//!
//! An absent column that holds an index expression is instead [computed](ColumnGenerator) from the
//! row's other columns, so that a new index needs no rewrite of its table.

pub mod assembler;
pub mod parts;
pub mod shared;
pub mod splice;

use std::ops::Range;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use bytes::Bytes;

use super::range::Bounds;
use super::schema::{ColumnDef, ColumnIndex};
use super::{Datum, SqlType, binary_format, datetime};

/// The size in bytes of the header, which precedes the null bitmap.
const HEADER_BYTES: usize = 4;
/// The size in bytes of the offset at which a variable-width column ends, while a row is being
/// encoded. The finished row uses the smallest sufficient size.
const END_BYTES: usize = 4;
/// The size in bytes of the widest common fixed-width value, which is encoded after the end of the
/// row and then moved into place.
const FIXED_BYTES_MAX: usize = 16;
/// The header flag that indicates a null bitmap.
const HAS_NULLS: usize = 4;
/// The mask of the row header bits that give the size of the row's variable-width column offsets,
/// as log2 of the size in bytes.
const END_WIDTH: usize = 3;
/// The log2 of the largest size of a variable-width column's end offset, which is 4 bytes.
const END_WIDTH_MAX: usize = 2;
/// The number of flag bits below the column count in the header.
const FLAG_BITS: u32 = 3;

const _: () = assert!(limits::TABLE_COLUMNS_MAX << FLAG_BITS <= u16::MAX as usize);

/// The location of a column within an encoded row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ColumnSlot {
    /// A fixed-width column, at a byte offset from the start of the fixed-width section.
    Fixed { offset: usize, width: usize },
    /// A variable-width column, by its index among the variable-width columns.
    Variable { index: usize },
}

impl ColumnSlot {
    fn is_variable(self) -> bool {
        matches!(self, ColumnSlot::Variable { .. })
    }
}

/// Returns the bytes that a value of type `ty` takes in a row, or `None` if they vary.
#[inline]
pub(crate) fn fixed_width(ty: SqlType) -> Option<usize> {
    // A `name` is stored at its actual length instead of 64 bytes, and an OID alias type stores a
    // name after the OID.
    let varies = || matches!(ty.uncollated(), SqlType::Name | SqlType::Void) || ty.is_oid_alias();
    usize::try_from(ty.info().len).ok().filter(|_| !varies())
}

/// The expression of a hidden generated column, for rows that were written before it was added.
pub trait ColumnGenerator: std::fmt::Debug + Send + Sync {
    /// Returns the column's value in `row`, which must always be the same.
    fn generate(&self, row: RowRef<'_>) -> SqlResult<Datum>;
}

/// Generators are derived from the table's definition, and take no part in comparing layouts.
impl PartialEq for dyn ColumnGenerator {
    fn eq(&self, _: &dyn ColumnGenerator) -> bool {
        true
    }
}

impl Eq for dyn ColumnGenerator {}

/// The locations of a table's columns in encoded rows. Computed once per table version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowLayout {
    version: u16,
    types: Vec<SqlType>,
    slots: Vec<ColumnSlot>,
    /// For each n, the size in bytes of the fixed-width section and the number of variable-width
    /// columns in a row with n columns.
    sizes: Vec<(usize, usize)>,
    /// The value of each column in rows that were written before it was added. Empty if all such
    /// values are NULL.
    missing: Vec<Option<Bytes>>,
    /// The columns that are computed in such rows instead, by position.
    generators: Vec<(usize, Arc<dyn ColumnGenerator>)>,
}

impl RowLayout {
    /// Creates the layout for rows with the given columns and schema `version`.
    #[inline]
    pub fn new(columns: &[ColumnDef], version: u16) -> RowLayout {
        let mut layout = RowLayout::from_types(columns.iter().map(|c| c.ty), version);
        if columns.iter().any(|column| column.missing.is_some()) {
            layout.missing = columns.iter().map(|column| column.missing.clone()).collect();
        }
        layout
    }

    /// Creates a layout from column types alone. Absent columns read as NULL.
    pub fn from_types(types: impl IntoIterator<Item = SqlType>, version: u16) -> RowLayout {
        let types: Vec<SqlType> = types.into_iter().collect();
        let count = types.len();
        let (slots, sizes) = (Vec::with_capacity(count), Vec::with_capacity(count + 1));
        let mut layout =
            RowLayout { version, types, slots, sizes, missing: Vec::new(), generators: Vec::new() };
        layout.sizes.push((0, 0));
        assert!(count <= limits::TABLE_COLUMNS_MAX, "a table of {count} columns");
        let (mut offset, mut index) = (0, 0);
        for ty in &layout.types {
            match fixed_width(*ty) {
                Some(width) => {
                    layout.slots.push(ColumnSlot::Fixed { offset, width });
                    offset += width;
                }
                None => {
                    layout.slots.push(ColumnSlot::Variable { index });
                    index += 1;
                }
            }
            layout.sizes.push((offset, index));
        }
        layout
    }

    /// Returns the value of `column` in rows that were written before it was added, or `None` for
    /// NULL. Fails if the value is computed, and so has no stored bytes.
    fn missing(&self, column: usize) -> SqlResult<Option<&[u8]>> {
        if self.is_generated(column) {
            return Err(SqlError::internal(format!("column {column} is not stored in the row")));
        }
        Ok(self.missing.get(column).and_then(Option::as_deref))
    }

    /// Makes `generator` compute `column` in the rows that lack it.
    pub fn set_generator(&mut self, column: usize, generator: Arc<dyn ColumnGenerator>) {
        self.generators.push((column, generator));
    }

    fn generator(&self, column: usize) -> Option<&dyn ColumnGenerator> {
        self.generators.iter().find(|(at, _)| *at == column).map(|(_, generator)| &**generator)
    }

    /// Returns whether `column` has a generator, so that only [`RowRef::datum`] can read it in
    /// every row.
    #[inline]
    pub fn is_generated(&self, column: usize) -> bool {
        self.generator(column).is_some()
    }

    /// Returns the number of columns.
    #[inline]
    pub fn len(&self) -> usize {
        self.types.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.types.is_empty()
    }

    /// Returns the type of `column`, or `None` if it is out of range.
    #[inline]
    pub fn column_type(&self, column: usize) -> Option<SqlType> {
        self.types.get(column).copied()
    }

    /// Appends an encoded row. `values` must contain one value of the right type per column.
    ///
    /// Errors: XX000 if the values do not match the layout, 54000 if the row is too large. A value
    /// that could not be decoded again fails with its decoding error.
    pub fn encode(&self, values: &[Datum], out: &mut Vec<u8>) -> SqlResult<()> {
        let count = self.types.len();
        if values.len() != count {
            let given = values.len();
            return Err(SqlError::internal(format!("{given} values for a row of {count} columns")));
        }
        let (start, has_nulls) = (out.len(), values.iter().any(Datum::is_null));
        let (fixed_bytes, variable_count) = self.sizes[count];
        let bitmap = start + HEADER_BYTES;
        let fixed = bitmap + if has_nulls { count.div_ceil(8) } else { 0 };
        let ends = fixed + fixed_bytes;
        let variable = ends + variable_count * END_BYTES;
        let texts =
            values.iter().map(|value| if let Datum::Text(text) = value { text.len() } else { 0 });
        out.reserve(variable - start + texts.sum::<usize>() + FIXED_BYTES_MAX);
        out.resize(variable, 0);
        for (k, value) in values.iter().enumerate() {
            check_readable(value)?;
            if value.is_null() {
                out[bitmap + k / 8] |= 1 << (k % 8);
            }
            match self.slots[k] {
                ColumnSlot::Fixed { offset, width } => {
                    if !value.is_null() {
                        self.encode_fixed(k, value, fixed + offset, width, out)?;
                    }
                }
                ColumnSlot::Variable { index } => {
                    if !value.is_null() {
                        binary_format::encode(self.types[k], value, out)?;
                    }
                    let at = ends + index * END_BYTES;
                    let end = row_end(out.len() - variable)?;
                    out[at..at + END_BYTES].copy_from_slice(&end.to_le_bytes());
                }
            }
        }
        row_end(out.len() - start)?;
        let width = narrow_ends(out, ends, variable);
        out[start..bitmap].copy_from_slice(&self.header(width, has_nulls));
        Ok(())
    }

    /// Returns the header of a row with all columns, whose end offsets have `1 << width` bytes.
    fn header(&self, width: usize, has_nulls: bool) -> [u8; HEADER_BYTES] {
        let flags = width | if has_nulls { HAS_NULLS } else { 0 };
        let columns = (self.types.len() << FLAG_BITS | flags) as u32;
        (columns << 16 | u32::from(self.version)).to_le_bytes()
    }

    /// Encodes `value` as the type of `column` into the `width` bytes reserved at `out[slot..]`.
    /// The end of `out` serves as scratch space.
    #[inline(always)]
    fn encode_fixed(
        &self,
        column: usize,
        value: &Datum,
        slot: usize,
        width: usize,
        out: &mut Vec<u8>,
    ) -> SqlResult<()> {
        match (self.types[column], value) {
            (SqlType::Uuid, Datum::Uuid(value)) => {
                out[slot..slot + 16].copy_from_slice(value);
                return Ok(());
            }
            (SqlType::Int4, Datum::Int4(value)) => {
                out[slot..slot + 4].copy_from_slice(&value.to_be_bytes());
                return Ok(());
            }
            (SqlType::Int8, Datum::Int8(value)) => {
                out[slot..slot + 8].copy_from_slice(&value.to_be_bytes());
                return Ok(());
            }
            _ => {}
        }
        let end = out.len();
        binary_format::encode_column(self.types[column], value, out)?;
        let written = out.len() - end;
        assert_eq!(written, width, "bytes of fixed-width column {column}");
        out.copy_within(end.., slot);
        out.truncate(end);
        Ok(())
    }
}

/// Compacts the array of variable-width column end offsets at `out[ends..variable]`. Drops the last
/// offset, which the row's length implies, and rewrites the others at the smallest sufficient
/// width. Returns log2 of that width in bytes.
fn narrow_ends(out: &mut Vec<u8>, ends: usize, variable: usize) -> usize {
    let count = ((variable - ends) / END_BYTES).saturating_sub(1);
    let end = |out: &[u8], index: usize| read_end(&out[ends + index * END_BYTES..], END_WIDTH_MAX);
    let width = end_width(count.checked_sub(1).map_or(0, |last| end(out, last)));
    let bytes = 1 << width;
    for index in 0..count {
        let narrow = end(out, index).to_le_bytes();
        let at = ends + index * bytes;
        out[at..at + bytes].copy_from_slice(&narrow[..bytes]);
    }
    out.drain(ends + count * bytes..variable);
    width
}

/// Returns log2 of the size in bytes of the end offsets of a row, the last of which is `last`.
fn end_width(last: usize) -> usize {
    match last {
        0..=0xFF => 0,
        0x100..=0xFFFF => 1,
        _ => 2,
    }
}

/// Reads a little-endian end offset that is `1 << width` bytes long.
#[inline]
fn read_end(bytes: &[u8], width: usize) -> usize {
    match (width, bytes) {
        (0, [end, ..]) => usize::from(*end),
        (1, [low, high, ..]) => usize::from(u16::from_le_bytes([*low, *high])),
        (_, [a, b, c, d, ..]) => u32::from_le_bytes([*a, *b, *c, *d]) as usize,
        _ => 0,
    }
}

/// Rejects values that [`binary_format::decode`] would reject, because a row containing one could
/// be neither read nor deleted. This is a safeguard: expressions should never produce such values.
fn check_readable(value: &Datum) -> SqlResult<()> {
    match value {
        Datum::Date(days) if !datetime::date_is_valid(*days) => Err(datetime::out_of_range("date")),
        Datum::Timestamp(micros) if !datetime::timestamp_is_valid(*micros) => {
            Err(datetime::out_of_range("timestamp"))
        }
        Datum::Time(micros) if !datetime::time_is_valid(*micros) => {
            Err(datetime::out_of_range("time"))
        }
        Datum::TimeTz(time) if !datetime::timetz_is_valid(*time) => {
            Err(datetime::out_of_range("time"))
        }
        Datum::Text(text) if text.contains('\0') => {
            binary_format::decode_text(text.as_bytes()).map(drop)
        }
        Datum::Array(elements) => elements.iter().try_for_each(check_readable),
        Datum::Record(record) => record.fields().iter().try_for_each(check_readable),
        Datum::Ranges(ranges) => {
            ranges.iter().flat_map(Bounds::values).try_for_each(check_readable)
        }
        _ => Ok(()),
    }
}

/// Converts `bytes`, a length within a row, to the `u32` that is stored as an end offset. Errors:
/// 54000 if it exceeds [`limits::VALUE_BYTES_MAX`].
fn row_end(bytes: usize) -> SqlResult<u32> {
    match u32::try_from(bytes) {
        Ok(end) if bytes <= limits::VALUE_BYTES_MAX => Ok(end),
        _ => Err(SqlError::new(
            SqlState::ProgramLimitExceeded,
            format!("row is too big: size {bytes}, maximum size {}", limits::VALUE_BYTES_MAX),
        )),
    }
}

fn corrupt(message: String) -> SqlError {
    SqlError::new(SqlState::DataCorrupted, message)
}

/// Returns the schema version under which `row` was written, or `None` if `row` is too short.
#[inline]
pub fn schema_version(row: &[u8]) -> Option<u16> {
    row.first_chunk().map(|version| u16::from_le_bytes(*version))
}

/// A view of an encoded row. All accesses are bounds-checked, so corrupt bytes produce errors
/// instead of panics.
#[derive(Clone, Copy, Debug)]
pub struct RowRef<'a> {
    layout: &'a RowLayout,
    bytes: &'a [u8],
    /// The number of columns stored in the row, which may be fewer than the layout has.
    present: usize,
    /// The log2 of the size in bytes of each variable-width column's end offset. A `usize` like the
    /// other fields, because `RowRef`s are created and copied in hot loops.
    end_width: usize,
    /// The offset of the fixed-width section. It exceeds `HEADER_BYTES` exactly when the row has a
    /// null bitmap.
    fixed: usize,
    /// The position in the row of the array that stores where each variable-width column ends.
    ends: usize,
    /// The offset of the variable-width data.
    variable: usize,
}

impl<'a> RowRef<'a> {
    /// Parses the row header. Errors: XX001 if the header is invalid, the row is truncated, or it
    /// has more columns than `layout`.
    pub fn new(layout: &'a RowLayout, bytes: &'a [u8]) -> SqlResult<RowRef<'a>> {
        let Some([_, _, low, high]) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(corrupt(format!(
                "row of {} bytes is too short for its header",
                bytes.len()
            )));
        };
        let header = usize::from(u16::from_le_bytes([*low, *high]));
        let (present, has_nulls) = (header >> FLAG_BITS, header & HAS_NULLS != 0);
        if header & END_WIDTH == END_WIDTH {
            return Err(corrupt(format!("invalid row header {header:#06x}")));
        }
        let Some((fixed_bytes, variable_count)) = layout.sizes.get(present) else {
            let known = layout.types.len();
            return Err(corrupt(format!("row has {present} columns, but table has {known}")));
        };
        let fixed = HEADER_BYTES + if has_nulls { present.div_ceil(8) } else { 0 };
        let ends = fixed + fixed_bytes;
        let end_width = header & END_WIDTH;
        let variable = ends + (variable_count.saturating_sub(1) << end_width);
        if bytes.len() < variable {
            return Err(corrupt(format!(
                "row has {} bytes, expected at least {variable}",
                bytes.len()
            )));
        }
        Ok(RowRef { layout, bytes, present, end_width, fixed, ends, variable })
    }

    /// Returns the number of columns in the layout. All of them can be read, even if the row stores
    /// fewer.
    #[inline]
    pub fn len(&self) -> usize {
        self.layout.types.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.layout.types.is_empty()
    }

    /// Returns the length of the encoded row in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether the row stores `column`, or has a constant for it. Otherwise its value is
    /// computed, and [`RowRef::raw`] fails.
    #[inline]
    pub fn has_bytes(&self, column: usize) -> bool {
        column < self.present || !self.layout.is_generated(column)
    }

    /// Returns the column's bytes in PostgreSQL's binary format, or `None` for NULL.
    #[inline(always)]
    pub fn raw(&self, column: usize) -> SqlResult<Option<&'a [u8]>> {
        let Some(slot) = self.layout.slots.get(column) else {
            return Err(SqlError::internal(format!("column {column} of {}", self.len())));
        };
        if column >= self.present {
            return self.layout.missing(column);
        }
        if self.is_null_bit(column) {
            return Ok(None);
        }
        let range = match *slot {
            ColumnSlot::Fixed { offset, width } => self.fixed + offset..self.fixed + offset + width,
            ColumnSlot::Variable { index } => {
                let start = if index == 0 { 0 } else { self.end(index - 1) };
                self.variable + start..self.variable + self.end(index)
            }
        };
        match self.bytes.get(range) {
            Some(bytes) => Ok(Some(bytes)),
            None => Err(corrupt(format!("column {column} extends past the end of the row"))),
        }
    }

    /// Decodes the value at the zero-based position `column`. Returns `Datum::Null` for NULL, and
    /// fails if the stored bytes are corrupt.
    #[inline]
    pub fn datum(&self, column: usize) -> SqlResult<Datum> {
        if column >= self.present
            && let Some(generator) = self.layout.generator(column)
        {
            // Rows are indexed before they are checked, and a row that will fail the check must
            // remain readable, so that it can be repaired, replicated and restored.
            return generator.generate(*self).or_else(|error| match error.state {
                SqlState::DataCorrupted => Err(error),
                _ => Ok(Datum::Null),
            });
        }
        match self.raw(column)? {
            Some(bytes) => binary_format::decode(self.layout.types[column], bytes),
            None => Ok(Datum::Null),
        }
    }

    /// Decodes the given `columns` into an exactly sized row. Fails as [`RowRef::datum`] does.
    pub fn project(&self, columns: &[ColumnIndex]) -> SqlResult<Vec<Datum>> {
        let mut values = Vec::with_capacity(columns.len());
        for column in columns.iter().map(|column| usize::from(*column)) {
            if column >= self.present {
                values.push(self.datum(column)?);
            } else if let Some(bytes) = self.raw(column)? {
                let ty = self.layout.types[column];
                // An integer is built in place, whereas a `Result` would be copied through memory.
                match binary_format::decode_integer(ty, bytes) {
                    Some(value) => values.push(value),
                    None => values.push(binary_format::decode(ty, bytes)?),
                }
            } else {
                values.push(Datum::Null);
            }
        }
        Ok(values)
    }

    /// Fails with the error of the generator of `column`, for which [`RowRef::datum`] returns NULL.
    pub fn check_generated(&self, column: usize) -> SqlResult<()> {
        let generator = self.layout.generator(column).filter(|_| column >= self.present);
        generator.map_or(Ok(()), |generator| generator.generate(*self).map(drop))
    }

    /// Decodes the value of every column in the layout, in column order. Fails if the stored bytes
    /// are corrupt.
    #[inline]
    pub fn datums(&self) -> SqlResult<Vec<Datum>> {
        (0..self.len()).map(|column| self.datum(column)).collect()
    }

    /// Appends the encoding of this row with other `values` in some columns, without decoding the
    /// rest. Returns `false` and appends nothing if a value is NULL, or if the header or the null
    /// bitmap would change.
    ///
    /// Errors: as [`RowLayout::encode`].
    pub fn encode_with(&self, values: &[(usize, Datum)], out: &mut Vec<u8>) -> SqlResult<bool> {
        if self.present != self.len()
            || schema_version(self.bytes) != Some(self.layout.version)
            || values.iter().any(|(column, value)| value.is_null() || self.is_null_bit(*column))
        {
            return Ok(false);
        }
        let start = out.len();
        out.extend_from_slice(self.bytes);
        for (column, value) in values {
            check_readable(value)?;
            match self.layout.slots[*column] {
                ColumnSlot::Fixed { offset, width } => {
                    let slot = start + self.fixed + offset;
                    self.layout.encode_fixed(*column, value, slot, width, out)?;
                }
                ColumnSlot::Variable { index } => {
                    let row = start..out.len();
                    binary_format::encode(self.layout.types[*column], value, out)?;
                    if !self.splice_variable(index, row, out) {
                        out.truncate(start);
                        return Ok(false);
                    }
                }
            }
        }
        Ok(true)
    }

    /// Moves the bytes that follow `out[row]`, a row with the same header as this one, into its
    /// `index`th variable-width column. Returns `false` if the end offsets would need another
    /// width, or if the row is corrupt or may become too large.
    fn splice_variable(&self, index: usize, row: Range<usize>, out: &mut Vec<u8>) -> bool {
        let copy = RowRef { bytes: &out[row.clone()], ..*self };
        let old = index.checked_sub(1).map_or(0, |previous| copy.end(previous))..copy.end(index);
        let (data, new_bytes) = (row.start + self.variable, out.len() - row.end);
        let stored_ends = (self.variable - self.ends) >> self.end_width;
        let moved = |end: usize| (end + new_bytes).saturating_sub(old.len());
        if old.start > old.end
            || data + old.end > row.end
            || moved(row.len()) + self.len() * END_BYTES > limits::VALUE_BYTES_MAX
            || index < stored_ends && end_width(moved(copy.end(stored_ends - 1))) != self.end_width
        {
            return false;
        }
        if new_bytes == old.len() {
            out.copy_within(row.end.., data + old.start);
            out.truncate(row.end);
            return true;
        }
        let width = 1 << self.end_width;
        for end in out[row.start + self.ends..data].chunks_exact_mut(width).skip(index) {
            end.copy_from_slice(&moved(read_end(end, self.end_width)).to_le_bytes()[..width]);
        }
        out[data + old.end..].rotate_right(new_bytes);
        out.drain(data + old.start..data + old.end);
        true
    }

    /// Returns the offset in the row of `column`, if that has a fixed width and a stored value.
    pub(crate) fn fixed_offset(&self, column: usize) -> Option<usize> {
        let ColumnSlot::Fixed { offset, .. } = self.layout.slots[..self.present].get(column)?
        else {
            return None;
        };
        (!self.is_null_bit(column)).then_some(self.fixed + offset)
    }

    #[inline]
    fn is_null_bit(&self, column: usize) -> bool {
        self.fixed > HEADER_BYTES
            && self.bytes[HEADER_BYTES + column / 8] & (1 << (column % 8)) != 0
    }

    /// Returns the offset at which the `index`th variable-width column ends, relative to the start
    /// of the variable-width data. The last column has no stored offset and ends with the row.
    #[inline]
    fn end(&self, index: usize) -> usize {
        let at = self.ends + (index << self.end_width);
        if at == self.variable {
            return self.bytes.len() - self.variable;
        }
        read_end(&self.bytes[at..], self.end_width)
    }
}

/// A reader for one column across many rows. Caches the column's location while consecutive rows
/// have the same header.
#[derive(Debug)]
pub struct ColumnReader<'a> {
    layout: &'a RowLayout,
    column: usize,
    /// The header of the most recently read row.
    header: Option<[u8; HEADER_BYTES]>,
    /// The column's location in rows with `header`, or `None` if they do not store the column.
    location: Option<ColumnLocation>,
    has_nulls: bool,
}

/// The location of a column in rows with a particular header, as offsets from the start of the row.
#[derive(Clone, Copy, Debug)]
enum ColumnLocation {
    Fixed {
        start: usize,
        end: usize,
    },
    /// A variable-width column. `start_at` and `end_at` are the positions in the row of the stored
    /// offsets at which its data starts and ends. They are `None` for the first and the last
    /// variable-width column, respectively.
    Variable {
        start_at: Option<usize>,
        end_at: Option<usize>,
        end_width: usize,
        /// The start of the variable-width data, to which end offsets are relative.
        variable: usize,
    },
}

impl<'a> ColumnReader<'a> {
    #[inline]
    pub fn new(layout: &'a RowLayout, column: usize) -> ColumnReader<'a> {
        ColumnReader { layout, column, header: None, location: None, has_nulls: false }
    }

    /// Returns this reader's column of the encoded `row` in PostgreSQL's binary format, or `None`
    /// for NULL. Fails if the row is corrupt.
    #[inline(always)]
    pub fn raw<'r>(&mut self, row: &'r [u8]) -> SqlResult<Option<&'r [u8]>>
    where
        'a: 'r,
    {
        let header = row.first_chunk::<HEADER_BYTES>();
        if header.is_none() || self.header.as_ref() != header {
            self.locate(row)?;
        }
        let Some(slot) = self.location else { return self.layout.missing(self.column) };
        if self.has_nulls {
            let nulls =
                row.get(HEADER_BYTES + self.column / 8).ok_or_else(|| self.out_of_bounds())?;
            if nulls & (1 << (self.column % 8)) != 0 {
                return Ok(None);
            }
        }
        let range = match slot {
            ColumnLocation::Fixed { start, end } => start..end,
            ColumnLocation::Variable { start_at, end_at, end_width, variable } => {
                let end = |at: usize| row.get(at..).map(|bytes| read_end(bytes, end_width));
                let start = start_at.map_or(Some(0), end).ok_or_else(|| self.out_of_bounds())?;
                let end = match end_at {
                    None => row.len(),
                    Some(at) => variable + end(at).ok_or_else(|| self.out_of_bounds())?,
                };
                variable + start..end
            }
        };
        row.get(range).map(Some).ok_or_else(|| self.out_of_bounds())
    }

    /// Converts a column of `N` bytes in the leading `rows` that have the same header as the last
    /// row that was read, and a value. Stores the results in `values`, and returns their number.
    ///
    /// The loop is short enough for the cache misses of many rows to overlap.
    #[inline]
    pub fn read_alike<const N: usize, T>(
        &self,
        rows: &[&[u8]],
        values: &mut [T],
        convert: impl Fn([u8; N]) -> T,
    ) -> usize {
        let (Some(header), Some(ColumnLocation::Fixed { start, end })) =
            (self.header, self.location)
        else {
            return 0;
        };
        let (null_byte, null_bit) = match self.has_nulls {
            true => (HEADER_BYTES + self.column / 8, 1 << (self.column % 8)),
            false => (0, 0),
        };
        if end != start + N || end < HEADER_BYTES || end <= null_byte {
            return 0;
        }
        for (count, (row, value)) in rows.iter().zip(values).enumerate() {
            let is_alike =
                |row: &&[u8]| row.first_chunk() == Some(&header) && row[null_byte] & null_bit == 0;
            match row.get(..end).filter(is_alike).and_then(<[u8]>::last_chunk) {
                Some(bytes) => *value = convert(*bytes),
                None => return count,
            }
        }
        rows.len()
    }

    #[cold]
    fn locate(&mut self, row: &[u8]) -> SqlResult<()> {
        let found = RowRef::new(self.layout, row)?;
        let RowRef { fixed, ends, variable, end_width, .. } = found;
        let Some(slot) = self.layout.slots.get(self.column) else {
            let (column, count) = (self.column, self.layout.len());
            return Err(SqlError::internal(format!("column {column} of {count}")));
        };
        let slot = match *slot {
            ColumnSlot::Fixed { offset, width } => {
                ColumnLocation::Fixed { start: fixed + offset, end: fixed + offset + width }
            }
            ColumnSlot::Variable { index } => {
                let end_at = |index: usize| ends + (index << end_width);
                ColumnLocation::Variable {
                    start_at: index.checked_sub(1).map(end_at),
                    end_at: Some(end_at(index)).filter(|at| *at < variable),
                    end_width,
                    variable,
                }
            }
        };
        self.location = (self.column < found.present).then_some(slot);
        self.has_nulls = fixed > HEADER_BYTES;
        self.header = row.first_chunk::<HEADER_BYTES>().copied();
        Ok(())
    }

    #[cold]
    fn out_of_bounds(&self) -> SqlError {
        corrupt(format!("column {} extends past the end of the row", self.column))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text_format;
    use proptest::prelude::*;

    fn encoded(layout: &RowLayout, values: &[Datum]) -> Vec<u8> {
        let mut out = Vec::new();
        layout.encode(values, &mut out).unwrap();
        out
    }

    /// Checks the exact bytes of encoded rows. Rows are persisted, so these encodings must never
    /// change.
    #[test]
    fn golden_bytes() {
        let hex = |types: &[SqlType], values: &[Datum]| -> String {
            let row = encoded(&RowLayout::from_types(types.iter().copied(), 0x0102), values);
            row.iter().map(|byte| format!("{byte:02x}")).collect()
        };
        let (text, long) = (Datum::text, "x".repeat(300));
        let cases = [
            (
                vec![SqlType::Int4, SqlType::Text, SqlType::Bool, SqlType::Text],
                vec![Datum::Int4(7), text("hi"), Datum::Null, text("you")],
                "0201 2400 04 00000007 00 02 6869 796f75".to_owned(),
            ),
            (
                vec![SqlType::Int8, SqlType::Text],
                vec![Datum::Int8(1), text("hi")],
                "0201 1000 0000000000000001 6869".to_owned(),
            ),
            (vec![SqlType::Text], vec![Datum::Null], "0201 0c00 01".to_owned()),
            (vec![], vec![], "0201 0000".to_owned()),
            (
                vec![SqlType::Text, SqlType::Text],
                vec![text(&long), text("y")],
                format!("0201 1100 2c01 {} 79", "78".repeat(300)),
            ),
        ];
        for (types, values, expected) in cases {
            assert_eq!(hex(&types, &values), expected.replace(' ', ""), "{types:?}");
        }

        let types = [SqlType::Numeric, SqlType::Name, SqlType::Timestamp, SqlType::Uuid];
        let text = ["1.5", "n", "2000-01-01 00:00:01", "00000000-0000-0000-0000-000000000001"];
        let values = types.iter().zip(text);
        let values = values.map(|(ty, text)| text_format::parse(*ty, -1, text).unwrap());
        assert_eq!(
            hex(&types, &values.collect::<Vec<Datum>>()),
            "02012000\
             00000000000f4240\
             00000000000000000000000000000001\
             0c\
             000200000000000100011388\
             6e"
        );
    }

    #[test]
    fn undecodable_values_are_rejected_on_write() {
        let encode_error = |ty: SqlType, value: Datum| {
            RowLayout::from_types([ty], 1).encode(&[value], &mut Vec::new()).unwrap_err()
        };
        let array = Datum::Array([Datum::Null, Datum::text("a\0b")].into());
        for (ty, value, state) in [
            (SqlType::Timestamp, Datum::Timestamp(i64::MAX - 1), "22008"),
            (SqlType::TimestampTz, Datum::Timestamp(i64::MIN + 1), "22008"),
            (SqlType::Date, Datum::Date(i32::MAX - 1), "22008"),
            (SqlType::Text, Datum::text("\0"), "22021"),
            (SqlType::TextArray, array, "22021"),
        ] {
            let mut bytes = Vec::new();
            binary_format::encode(ty, &value, &mut bytes).unwrap();
            let decode_error = binary_format::decode(ty, &bytes).unwrap_err();
            let error = encode_error(ty, value);
            assert_eq!((error.state.code(), &error), (state, &decode_error));
        }
        let last = RowLayout::from_types([SqlType::Timestamp, SqlType::Date], 1);
        encoded(&last, &[Datum::Timestamp(i64::MAX), Datum::Date(i32::MIN)]);
    }

    #[test]
    fn rows_with_fewer_columns_read_as_null() {
        let old = RowLayout::from_types([SqlType::Text, SqlType::Int4], 1);
        let row = encoded(&old, &[Datum::text("a"), Datum::Int4(1)]);
        let types = [SqlType::Text, SqlType::Int4, SqlType::Text, SqlType::Int8];
        let new = RowLayout::from_types(types, 2);
        assert_eq!(schema_version(&row), Some(1));
        let row = RowRef::new(&new, &row).unwrap();
        let expected = [Datum::text("a"), Datum::Int4(1), Datum::Null, Datum::Null];
        assert_eq!(row.datums().unwrap(), expected);
        assert!(RowRef::new(&old, &encoded(&new, &expected)).is_err());

        let mut reader = ColumnReader::new(&new, 2);
        let long = encoded(&new, &[Datum::text("a"), Datum::Null, Datum::text("b"), Datum::Null]);
        assert_eq!(reader.raw(&encoded(&old, &expected[..2])).unwrap(), None);
        assert_eq!(reader.raw(&long).unwrap(), Some(&b"b"[..]));
        assert_eq!(reader.raw(&encoded(&old, &expected[..2])).unwrap(), None);
    }

    #[test]
    fn raw_bytes_are_in_binary_format() {
        let layout = RowLayout::from_types([SqlType::Int8, SqlType::Text, SqlType::Text], 1);
        let row = encoded(&layout, &[Datum::Int8(1), Datum::Null, Datum::text("xy")]);
        let row = RowRef::new(&layout, &row).unwrap();
        assert_eq!(row.raw(0).unwrap(), Some(&[0, 0, 0, 0, 0, 0, 0, 1][..]));
        assert_eq!(row.raw(1).unwrap(), None);
        assert_eq!(row.raw(2).unwrap(), Some(&b"xy"[..]));
        assert!(row.raw(3).is_err());
    }

    #[test]
    fn values_must_match_the_layout() {
        let layout = RowLayout::from_types([SqlType::Int4], 1);
        assert!(layout.encode(&[Datum::text("x")], &mut Vec::new()).is_err());
        assert!(layout.encode(&[], &mut Vec::new()).is_err());
    }

    proptest! {
        #[test]
        fn rows_round_trip(
            a in any::<Option<i32>>(), b in any::<Option<String>>(), c in any::<Option<Vec<u8>>>(),
            d in any::<Option<bool>>(), e in any::<Option<i64>>(),
            long in prop_oneof![3 => 0..300_usize, 1 => 65_000..66_000_usize],
        ) {
            let types = [SqlType::Int4, SqlType::Text, SqlType::Bytea, SqlType::Bool, SqlType::Int8];
            let b = b.map(|text| text + &"b".repeat(long));
            let layout = RowLayout::from_types(types, 1);
            let or_null = |v: Option<Datum>| v.unwrap_or(Datum::Null);
            let values = vec![
                or_null(a.map(Datum::Int4)),
                or_null(b.map(|s| Datum::text(s.replace('\0', "")))),
                or_null(c.map(|v| Datum::Bytea(v.into()))),
                or_null(d.map(Datum::Bool)),
                or_null(e.map(Datum::Int8)),
            ];
            let bytes = encoded(&layout, &values);
            prop_assert_eq!(RowRef::new(&layout, &bytes).unwrap().datums().unwrap(), values);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(mut bytes in any::<Vec<u8>>(), header in 0u8..40) {
            if bytes.len() > 3 {
                bytes[2] = header;
                bytes[3] = 0;
            }
            let types = [SqlType::Text, SqlType::Int4, SqlType::Numeric, SqlType::TextArray];
            let layout = RowLayout::from_types(types, 1);
            for column in 0..4 {
                let raw = ColumnReader::new(&layout, column).raw(&bytes);
                if let Ok(row) = RowRef::new(&layout, &bytes) {
                    let _ = row.datum(column);
                    prop_assert_eq!(raw.ok(), row.raw(column).ok());
                }
            }
        }
    }

    proptest! {
        #[test]
        fn overwriting_equals_encoding(
            old in any::<(Option<i32>, Option<String>, Option<i64>, Option<bool>)>(),
            new in any::<(Option<i32>, Option<i64>, Option<bool>)>(),
            stored_columns in 3..=4_usize,
        ) {
            let types = [SqlType::Int4, SqlType::Text, SqlType::Int8, SqlType::Bool];
            let or_null = |value: Option<Datum>| value.unwrap_or(Datum::Null);
            let text = old.1.map(|text| Datum::text(text.replace('\0', "")));
            let mut row =
                [old.0.map(Datum::Int4), text, old.2.map(Datum::Int8), old.3.map(Datum::Bool)].map(or_null);
            let narrow = RowLayout::from_types(types.into_iter().take(stored_columns), 1);
            let stored = encoded(&narrow, &row[..stored_columns]);
            let layout = RowLayout::from_types(types, 1);
            let stored = RowRef::new(&layout, &stored).unwrap();
            let values = [
                (0, or_null(new.0.map(Datum::Int4))),
                (1, Datum::text("a")),
                (2, or_null(new.1.map(Datum::Int8))),
                (3, or_null(new.2.map(Datum::Bool))),
            ];
            let mut values = values.to_vec();
            values.retain(|(at, value)| !row[*at].is_null() && !value.is_null());
            let mut out = vec![9];
            prop_assert_eq!(stored.encode_with(&values, &mut out).unwrap(), stored_columns == 4);
            if stored_columns == 4 {
                values.iter().for_each(|(at, value)| row[*at] = value.clone());
                prop_assert_eq!(&out[1..], encoded(&layout, &row));
            }
        }
    }
}
