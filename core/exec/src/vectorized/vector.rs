//! Column vectors: the values of one column or expression for all rows of a batch.

use basalt_base::SqlResult;
use basalt_types::{
    ColumnReader, Datum, Numeric, RowLayout, RowRef, SqlType, binary_format, memcomparable,
};

use crate::key_encoding::group_key;

/// The exclusive bound on the magnitude of unscaled values in [`Values::Decimals`]. It ensures that
/// the sum of a batch cannot overflow.
pub const DIGITS_LIMIT: u128 = 1 << 100;

/// A row index that refers to no row. All its values are NULL.
pub const NO_ROW: u32 = u32::MAX;

/// The physical representation of a vector. The slot of a NULL holds an arbitrary value.
#[derive(Clone, Debug, PartialEq)]
pub enum Values {
    /// Integers of any width, dates in days, and times and timestamps in microseconds.
    Integers(Vec<i64>),
    Floats(Vec<f64>),
    /// Numerics with a common scale. Each value is `digits × 10^-scale`.
    Decimals {
        digits: Vec<i128>,
        scale: u16,
    },
    Bools(Vec<bool>),
    /// Concatenated strings, with the end offset of each.
    Texts {
        text: String,
        ends: Vec<usize>,
    },
    /// Values that have no specialized representation.
    Others(Vec<Datum>),
    /// One constant for all rows.
    Repeated(Datum),
}

/// A column of values of one SQL type, with a null mask.
#[derive(Clone, Debug, PartialEq)]
pub struct Vector {
    ty: SqlType,
    len: usize,
    values: Values,
    /// Whether each value is NULL. May be empty, which means that none is.
    nulls: Vec<bool>,
}

/// Returns whether values of the type are represented as [`Values::Integers`].
pub fn is_integral(ty: SqlType) -> bool {
    is_integer(ty)
        || matches!(ty, SqlType::Date | SqlType::Timestamp | SqlType::TimestampTz | SqlType::Time)
}

pub fn is_integer(ty: SqlType) -> bool {
    matches!(ty, SqlType::Int2 | SqlType::Int4 | SqlType::Int8)
}

/// Returns whether values of the type are represented as [`Values::Texts`]. Such values are equal
/// if their bytes are, except for the trailing spaces of `char(n)`.
pub fn is_text(ty: SqlType) -> bool {
    matches!(ty.equality_type(), SqlType::Text | SqlType::Varchar | SqlType::Bpchar)
}

impl Vector {
    /// Creates a vector. An empty `nulls` means that no value is NULL.
    pub fn new(ty: SqlType, values: Values, nulls: Vec<bool>) -> Vector {
        let len = match &values {
            Values::Integers(values) => values.len(),
            Values::Floats(values) => values.len(),
            Values::Decimals { digits, .. } => digits.len(),
            Values::Bools(values) => values.len(),
            Values::Texts { ends, .. } => ends.len(),
            Values::Others(values) => values.len(),
            Values::Repeated(_) => nulls.len(),
        };
        let nulls = if nulls.contains(&true) { nulls } else { Vec::new() };
        Vector { ty, len, values, nulls }
    }

    /// Creates a vector that repeats `value` for `len` rows.
    pub fn repeated(ty: SqlType, value: &Datum, len: usize) -> Vector {
        let values = match value {
            Datum::Float8(value) => Values::Floats(vec![*value; len]),
            Datum::Bool(value) => Values::Bools(vec![*value; len]),
            Datum::Numeric(Numeric::Small { digits, scale }) => {
                Values::Decimals { digits: vec![(*digits).into(); len], scale: *scale }
            }
            value => match integer(value).filter(|_| is_integral(ty)) {
                Some(integer) => Values::Integers(vec![integer; len]),
                None => Values::Repeated(value.clone()),
            },
        };
        let nulls = if value.is_null() { vec![true; len] } else { Vec::new() };
        Vector { ty, len, values, nulls }
    }

    /// Decodes one column from encoded rows.
    ///
    /// # Errors
    /// Fails if a row is malformed.
    pub fn decode(
        ty: SqlType,
        layout: &RowLayout,
        column: usize,
        rows: &[&[u8]],
    ) -> SqlResult<Vector> {
        let source = EncodedColumn { layout, column, rows };
        let (values, nulls) = match ty {
            _ if layout.is_generated(column) => return Vector::decode_each(ty, source),
            SqlType::Int2 => integers(source, |b: [u8; 2]| i16::from_be_bytes(b).into())?,
            SqlType::Int4 | SqlType::Date => {
                integers(source, |b: [u8; 4]| i32::from_be_bytes(b).into())?
            }
            ty if is_integral(ty) => integers(source, i64::from_be_bytes)?,
            SqlType::Float8 => {
                let float = |b: Option<&[u8]>| f64::from_be_bytes(fixed(b.unwrap_or_default()));
                let (values, nulls) = read(source, float)?;
                (Values::Floats(values), nulls)
            }
            SqlType::Bool => {
                let (values, nulls) = read(source, |bytes| bytes == Some(&[1]))?;
                (Values::Bools(values), nulls)
            }
            ty if is_text(ty) => texts(source)?,
            SqlType::Numeric => match numerics(source)? {
                Some(found) => found,
                None => return Vector::decode_each(ty, source),
            },
            _ => return Vector::decode_each(ty, source),
        };
        Ok(Vector::new(ty, values, nulls))
    }

    fn decode_each(ty: SqlType, source: EncodedColumn<'_>) -> SqlResult<Vector> {
        let EncodedColumn { layout, column, rows } = source;
        let value = |row: &&[u8]| RowRef::new(layout, row)?.datum(column);
        Ok(Vector::from_datums(ty, rows.iter().map(value).collect::<SqlResult<_>>()?))
    }

    /// Creates a vector from datums of type `ty`, using a specialized representation if possible.
    pub fn from_datums(ty: SqlType, values: Vec<Datum>) -> Vector {
        let nulls = values.iter().map(Datum::is_null).collect();
        let packed = match ty {
            ty if is_integral(ty) => {
                values.iter().map(integer).collect::<Option<_>>().map(Values::Integers)
            }
            SqlType::Float8 => values.iter().map(float).collect::<Option<_>>().map(Values::Floats),
            SqlType::Bool => values.iter().map(bool).collect::<Option<_>>().map(Values::Bools),
            SqlType::Numeric => decimals(&values),
            _ => None,
        };
        Vector::new(ty, packed.unwrap_or(Values::Others(values)), nulls)
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns the approximate size of the vector in bytes.
    pub fn memory_bytes(&self) -> usize {
        let values = match &self.values {
            Values::Integers(_) | Values::Floats(_) => 8 * self.len,
            Values::Decimals { .. } => 16 * self.len,
            Values::Bools(_) => self.len,
            Values::Texts { text, .. } => text.len() + 8 * self.len,
            Values::Others(values) => values.iter().map(Datum::memory_bytes).sum(),
            Values::Repeated(value) => value.memory_bytes(),
        };
        values + self.nulls.len()
    }

    /// Returns the size in bytes of the longest variable-length value, or 0 for fixed-width and
    /// constant vectors.
    pub fn longest_bytes(&self) -> usize {
        match &self.values {
            Values::Texts { ends, .. } => {
                let starts = std::iter::once(&0).chain(ends);
                starts.zip(ends).map(|(start, end)| end - start).max().unwrap_or(0)
            }
            Values::Others(values) => values.iter().map(Datum::memory_bytes).max().unwrap_or(0),
            _ => 0,
        }
    }

    /// Returns whether the values are stored in one array, without a buffer or allocation each.
    pub fn is_fixed_width(&self) -> bool {
        !matches!(self.values, Values::Texts { .. } | Values::Others(_))
    }

    pub fn ty(&self) -> SqlType {
        self.ty
    }

    pub fn values(&self) -> &Values {
        &self.values
    }

    /// Returns whether each value is NULL. An empty slice means that none is.
    pub fn nulls(&self) -> &[bool] {
        &self.nulls
    }

    pub fn is_null(&self, row: usize) -> bool {
        self.nulls.get(row).is_some_and(|null| *null)
    }

    /// Relabels the values as `ty`, which must have the same representation.
    pub fn with_type(&self, ty: SqlType) -> Vector {
        Vector { ty, ..self.clone() }
    }

    /// Returns the value at index `row`.
    pub fn datum(&self, row: usize) -> Datum {
        if self.is_null(row) {
            return Datum::Null;
        }
        match &self.values {
            Values::Integers(values) => {
                let value = values[row];
                match self.ty {
                    SqlType::Int2 => Datum::Int2(value as i16),
                    SqlType::Int4 => Datum::Int4(value as i32),
                    SqlType::Date => Datum::Date(value as i32),
                    SqlType::Timestamp | SqlType::TimestampTz => Datum::Timestamp(value),
                    SqlType::Time => Datum::Time(value),
                    _ => Datum::Int8(value),
                }
            }
            Values::Floats(values) => Datum::Float8(values[row]),
            Values::Decimals { digits, scale } => {
                Datum::Numeric(Numeric::from_digits(digits[row], *scale))
            }
            Values::Bools(values) => Datum::Bool(values[row]),
            Values::Texts { text, ends } => Datum::text(text_at(text, ends, row)),
            Values::Others(values) => values[row].clone(),
            Values::Repeated(value) => value.clone(),
        }
    }

    /// Appends the grouping key of the value at index `row` to `out`. Values that are not distinct
    /// have equal keys.
    ///
    /// # Errors
    /// 42883 for a type without equality.
    pub fn group_key(&self, row: usize, out: &mut Vec<u8>) -> SqlResult<()> {
        match &self.values {
            Values::Texts { text, ends } if !self.is_null(row) => {
                memcomparable::encode_text(self.ty.uncollated(), text_at(text, ends, row), out);
                Ok(())
            }
            Values::Integers(values) if is_integer(self.ty) && !self.is_null(row) => {
                memcomparable::encode_int8(values[row], out);
                Ok(())
            }
            _ => group_key(self.ty, &self.datum(row), out),
        }
    }

    /// Returns the values at the given row indexes, with NULL for [`NO_ROW`].
    pub fn take(&self, rows: &[u32]) -> Vector {
        fn some<T: Copy + Default>(values: &[T], rows: &[u32]) -> Vec<T> {
            rows.iter().map(|row| values.get(*row as usize).copied().unwrap_or_default()).collect()
        }
        let is_null = |row: &u32| *row == NO_ROW || self.is_null(*row as usize);
        let nulls = match self.nulls.is_empty() && !rows.contains(&NO_ROW) {
            true => Vec::new(),
            false => rows.iter().map(is_null).collect(),
        };
        let values = match &self.values {
            Values::Integers(values) => Values::Integers(some(values, rows)),
            Values::Floats(values) => Values::Floats(some(values, rows)),
            Values::Decimals { digits, scale } => {
                Values::Decimals { digits: some(digits, rows), scale: *scale }
            }
            Values::Bools(values) => Values::Bools(some(values, rows)),
            Values::Texts { text, ends } => {
                let (mut taken, mut taken_ends) = (String::new(), Vec::with_capacity(rows.len()));
                for row in rows {
                    if *row != NO_ROW {
                        taken.push_str(text_at(text, ends, *row as usize));
                    }
                    taken_ends.push(taken.len());
                }
                Values::Texts { text: taken, ends: taken_ends }
            }
            Values::Others(values) => {
                let value = |row: &u32| values.get(*row as usize).cloned().unwrap_or(Datum::Null);
                Values::Others(rows.iter().map(value).collect())
            }
            Values::Repeated(value) => Values::Repeated(value.clone()),
        };
        Vector { len: rows.len(), ..Vector::new(self.ty, values, nulls) }
    }

    /// Appends the values of `next`. Returns true if the two representations were incompatible, so
    /// that the whole vector had to be converted to [`Values::Others`].
    pub fn append(&mut self, next: &Vector) -> bool {
        if self.len == 0 || next.len == 0 {
            if self.len == 0 {
                *self = next.clone();
            }
            return false;
        }
        let (was_null, is_null) = (self.is_all_null(), next.is_all_null());
        let mut is_mixed = false;
        if !(self.nulls.is_empty() && next.nulls.is_empty()) {
            self.nulls.resize(self.len, false);
            self.nulls.extend_from_slice(&next.nulls);
            self.nulls.resize(self.len + next.len, false);
        }
        match (&mut self.values, &next.values) {
            (Values::Integers(values), Values::Integers(next)) => values.extend_from_slice(next),
            (Values::Floats(values), Values::Floats(next)) => values.extend_from_slice(next),
            (
                Values::Decimals { digits, scale },
                Values::Decimals { digits: next, scale: other },
            ) if scale == other || was_null || is_null => {
                // An all-NULL vector is compatible with any scale.
                *scale = if was_null { *other } else { *scale };
                digits.extend_from_slice(next);
            }
            (Values::Bools(values), Values::Bools(next)) => values.extend_from_slice(next),
            (Values::Texts { text, ends }, Values::Texts { text: next, ends: next_ends }) => {
                ends.extend(next_ends.iter().map(|end| text.len() + end));
                text.push_str(next);
            }
            (Values::Texts { text, ends }, _) => {
                for row in 0..next.len {
                    if let Datum::Text(next) = next.datum(row) {
                        text.push_str(&next);
                    }
                    ends.push(text.len());
                }
            }
            (Values::Repeated(value), Values::Repeated(next))
                if *value == *next && matches!(value, Datum::Text(_) | Datum::Null) => {}
            (Values::Others(values), _) => values.extend((0..next.len).map(|row| next.datum(row))),
            _ => {
                let all = (0..self.len).map(|row| self.datum(row));
                let all = all.chain((0..next.len).map(|row| next.datum(row)));
                self.values = Values::Others(all.collect());
                is_mixed = true;
            }
        }
        self.len += next.len;
        is_mixed
    }

    fn is_all_null(&self) -> bool {
        self.nulls.len() == self.len && self.nulls.iter().all(|is_null| *is_null)
    }
}

/// Returns the elements of `values` for which `keep` is true.
pub fn filter_values<T: Copy>(values: &[T], keep: &[bool]) -> Vec<T> {
    true_positions(keep.iter().copied()).iter().map(|at| values[*at as usize]).collect()
}

/// Returns the positions of the `flags` that are true.
pub fn true_positions(flags: impl ExactSizeIterator<Item = bool>) -> Vec<u32> {
    // Avoid an unpredictable branch: write every position, and advance only past the true ones.
    let (mut positions, mut count) = (vec![0; flags.len()], 0);
    for (at, is_true) in flags.enumerate() {
        positions[count] = at as u32;
        count += usize::from(is_true);
    }
    positions.truncate(count);
    positions
}

/// Returns the string at index `row` of a string column, where `text` is the concatenation of all
/// strings and `ends` holds the end offset of each.
pub fn text_at<'a>(text: &'a str, ends: &[usize], row: usize) -> &'a str {
    let start = row.checked_sub(1).map_or(0, |before| ends[before]);
    &text[start..ends[row]]
}

/// Copies the `bytes` of an encoded fixed-width value into an `N`-byte array. The empty slice of a
/// NULL yields zeros.
fn fixed<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.try_into().unwrap_or([0; N])
}

/// A column to decode: the row layout, the column position and the encoded rows.
#[derive(Clone, Copy)]
struct EncodedColumn<'a> {
    layout: &'a RowLayout,
    column: usize,
    rows: &'a [&'a [u8]],
}

/// Decodes a column by calling `read` on each value's bytes, or on `None` for NULL. Returns the
/// values and the null mask, which is empty if there are no NULLs.
fn read<T>(
    source: EncodedColumn<'_>,
    mut read: impl FnMut(Option<&[u8]>) -> T,
) -> SqlResult<(Vec<T>, Vec<bool>)> {
    let EncodedColumn { layout, column, rows } = source;
    let mut reader = ColumnReader::new(layout, column);
    let (mut values, mut nulls) = (Vec::with_capacity(rows.len()), Vec::new());
    for (at, row) in rows.iter().enumerate() {
        let bytes = reader.raw(row)?;
        values.push(read(bytes));
        if bytes.is_none() {
            nulls.resize(rows.len(), false);
            nulls[at] = true;
        }
    }
    Ok((values, nulls))
}

fn integers<const N: usize>(
    source: EncodedColumn<'_>,
    integer: impl Fn([u8; N]) -> i64,
) -> SqlResult<(Values, Vec<bool>)> {
    let EncodedColumn { layout, column, rows } = source;
    let (mut values, mut nulls) = (vec![0; rows.len()], Vec::new());
    let (mut reader, mut at) = (ColumnReader::new(layout, column), 0);
    while let Some(row) = rows.get(at) {
        if let Some(bytes) = reader.raw(row)? {
            values[at] = integer(fixed(bytes));
        } else {
            nulls.resize(rows.len(), false);
            nulls[at] = true;
        }
        at += 1 + reader.read_alike(&rows[at + 1..], &mut values[at + 1..], &integer);
    }
    Ok((Values::Integers(values), nulls))
}

fn texts(source: EncodedColumn<'_>) -> SqlResult<(Values, Vec<bool>)> {
    let mut bytes = Vec::new();
    let (ends, nulls) = read(source, |text| {
        bytes.extend_from_slice(text.unwrap_or_default());
        bytes.len()
    })?;
    // Validate all strings as one buffer, which is faster than validating each.
    let are_texts =
        |all: &str| !all.contains('\0') && ends.iter().all(|end| all.is_char_boundary(*end));
    let text = match String::from_utf8(bytes) {
        Ok(all) if are_texts(&all) => all,
        _ => {
            let mut text = String::new();
            let mut reader = ColumnReader::new(source.layout, source.column);
            for row in source.rows {
                let bytes = reader.raw(row)?.unwrap_or_default();
                text.push_str(binary_format::decode_text(bytes)?);
            }
            text
        }
    };
    Ok((Values::Texts { text, ends }, nulls))
}

/// Decodes a `numeric` column into unscaled integers with a common scale, and returns them with the
/// null mask. Returns `None` unless all values have the same scale and their digits fit in 64 bits.
fn numerics(source: EncodedColumn<'_>) -> SqlResult<Option<(Values, Vec<bool>)>> {
    let (mut common, mut is_uniform) = (None, true);
    let (digits, nulls) = read(source, |bytes| {
        let Some(bytes) = bytes else { return 0 };
        match binary_format::decode_small_numeric(bytes) {
            Some((digits, scale)) if *common.get_or_insert(scale) == scale => i128::from(digits),
            _ => {
                is_uniform = false;
                0
            }
        }
    })?;
    let values = Values::Decimals { digits, scale: common.unwrap_or(0) };
    Ok(is_uniform.then_some((values, nulls)))
}

fn integer(value: &Datum) -> Option<i64> {
    match value {
        Datum::Null => Some(0),
        Datum::Int2(v) => Some((*v).into()),
        Datum::Int4(v) | Datum::Date(v) => Some((*v).into()),
        Datum::Int8(v) | Datum::Timestamp(v) | Datum::Time(v) => Some(*v),
        _ => None,
    }
}

fn float(value: &Datum) -> Option<f64> {
    match value {
        Datum::Null => Some(0.0),
        Datum::Float8(v) => Some(*v),
        _ => None,
    }
}

fn bool(value: &Datum) -> Option<bool> {
    match value {
        Datum::Null => Some(false),
        Datum::Bool(v) => Some(*v),
        _ => None,
    }
}

/// Packs numerics as [`Values::Decimals`]. Returns `None` unless all have the same scale and their
/// digits fit in 64 bits.
fn decimals(values: &[Datum]) -> Option<Values> {
    let mut common = None;
    let mut digits = Vec::with_capacity(values.len());
    for value in values {
        match value {
            Datum::Null => digits.push(0),
            Datum::Numeric(Numeric::Small { digits: own, scale })
                if *common.get_or_insert(*scale) == *scale =>
            {
                digits.push(i128::from(*own));
            }
            _ => return None,
        }
    }
    Some(Values::Decimals { digits, scale: common.unwrap_or(0) })
}
