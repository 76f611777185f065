//! Rows as bytes: what storage keeps, the log ships and the point path sends.
//!
//! Values are in PostgreSQL's binary form, so a driver that asks for it gets the stored bytes.
//! Header fields are little-endian.
//!
//! | bytes | field |
//! |---|---|
//! | 2 | schema version the row was written under: it is refused where its table has another one |
//! | 2 | 8 × n, the columns it was written with, plus the form: 4 if there is a null bitmap, and the binary logarithm of w |
//! | ⌈n/8⌉ | null bitmap: bit k of byte j is set where column 8j + k is NULL. Not there if none is |
//! | sum of widths | fixed-width columns in order, zeros where NULL |
//! | w each | end of each variable-width column's bytes but the last one's, counted from the start of those |
//! | | bytes of the variable-width columns, in order |
//!
//! ```text
//!   (a int4, b text, c bool, d text) = (7, 'hi', NULL, 'you'), schema version 1: 4 columns, some NULL, ends of 1 byte
//!
//!   01 00   24 00    04      00 00 00 07  00   02         68 69  79 6f 75
//!   version columns  nulls   a            c    end of b   b      d
//! ```
//!
//! Columns are only ever added at the end, so where a column lies follows from n and the columns
//! before it: a row written with fewer columns is read in place, the missing ones as NULL, or as what
//! [`ColumnDef::missing`] says. A [`RowLayout`] holds those positions for every n.

use basalt_base::{SqlError, SqlResult, SqlState, limits};
use bytes::Bytes;

use super::schema::ColumnDef;
use super::{Datum, SqlType, binary_format, datetime};

/// Bytes before the null bitmap.
const HEADER_BYTES: usize = 4;
/// Bytes of one end of a variable-width column while a row is being written.
const END_BYTES: usize = 4;
/// The bit of the header that says that there is a null bitmap.
const HAS_NULLS: usize = 4;
/// The bits of the header with the binary logarithm of the bytes of an end.
const END_WIDTH: usize = 3;
/// The logarithm of four bytes, the longest ends.
const END_WIDTH_MAX: usize = 2;
/// Bits of the header below the number of columns.
const FORM_BITS: u32 = 3;

const _: () = assert!(limits::TABLE_COLUMNS_MAX << FORM_BITS <= u16::MAX as usize);

/// Where the bytes of a column are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// Bytes from the start of the fixed part.
    Fixed { offset: usize, width: usize },
    /// Position among the variable-width columns.
    Variable { index: usize },
}

/// Positions of a table's columns in its rows; computed once for a version of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowLayout {
    version: u16,
    types: Vec<SqlType>,
    places: Vec<Place>,
    /// At n: bytes of the fixed part, and count of variable-width columns, of the first n columns.
    sizes: Vec<(usize, usize)>,
    /// What each column has in rows without it; empty where that is NULL for all.
    missing: Vec<Option<Bytes>>,
}

impl RowLayout {
    /// The layout of rows with these columns, written under schema `version`.
    pub fn new(columns: &[ColumnDef], version: u16) -> RowLayout {
        let mut layout = RowLayout::of_types(columns.iter().map(|c| c.ty), version);
        if columns.iter().any(|column| column.missing.is_some()) {
            layout.missing = columns.iter().map(|column| column.missing.clone()).collect();
        }
        layout
    }

    /// The layout of rows with columns of these types.
    pub fn of_types(types: impl IntoIterator<Item = SqlType>, version: u16) -> RowLayout {
        let mut layout = RowLayout {
            version,
            types: types.into_iter().collect(),
            places: Vec::new(),
            sizes: vec![(0, 0)],
            missing: Vec::new(),
        };
        let count = layout.types.len();
        assert!(count <= limits::TABLE_COLUMNS_MAX, "a table of {count} columns");
        let (mut offset, mut index) = (0, 0);
        for ty in &layout.types {
            match usize::try_from(ty.info().len) {
                Ok(width) if !matches!(ty, SqlType::Name | SqlType::Void) && !ty.is_object() => {
                    layout.places.push(Place::Fixed { offset, width });
                    offset += width;
                }
                // A name is as long as it is, not always its 64 bytes; an object has one behind its oid.
                _ => {
                    layout.places.push(Place::Variable { index });
                    index += 1;
                }
            }
            layout.sizes.push((offset, index));
        }
        layout
    }

    /// What a column has in a row that was written without it.
    fn missing(&self, column: usize) -> Option<&[u8]> {
        self.missing.get(column)?.as_deref()
    }

    /// How many columns rows of this layout have.
    pub fn len(&self) -> usize {
        self.types.len()
    }

    pub fn is_empty(&self) -> bool {
        self.types.is_empty()
    }

    /// The column's type.
    pub fn column_type(&self, column: usize) -> Option<SqlType> {
        self.types.get(column).copied()
    }

    /// Appends the row. Values have the columns' types, one a column.
    ///
    /// Errors: XX000 for values that do not match the layout, 54000 for a row that is too large; what reading
    /// the row would give for a value that cannot be read.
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
        out.resize(variable, 0);
        for (k, value) in values.iter().enumerate() {
            check_readable(value)?;
            if value.is_null() {
                out[bitmap + k / 8] |= 1 << (k % 8);
            }
            match self.places[k] {
                Place::Fixed { offset, width } => {
                    if !value.is_null() {
                        self.encode_fixed(k, value, fixed + offset, width, out)?;
                    }
                }
                Place::Variable { index } => {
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
        let form = width | if has_nulls { HAS_NULLS } else { 0 };
        let header = (count << FORM_BITS | form) as u16;
        out[start..start + 2].copy_from_slice(&self.version.to_le_bytes());
        out[start + 2..bitmap].copy_from_slice(&header.to_le_bytes());
        Ok(())
    }

    /// Encodes at the end, then moves the bytes to their place.
    fn encode_fixed(
        &self,
        column: usize,
        value: &Datum,
        place: usize,
        width: usize,
        out: &mut Vec<u8>,
    ) -> SqlResult<()> {
        let end = out.len();
        binary_format::encode(self.types[column], value, out)?;
        let written = out.len() - end;
        assert_eq!(written, width, "bytes of fixed-width column {column}");
        out.copy_within(end.., place);
        out.truncate(end);
        Ok(())
    }
}

/// Leaves the last end out and writes the others as short as they can be; gives the binary logarithm of their bytes.
fn narrow_ends(out: &mut Vec<u8>, ends: usize, variable: usize) -> usize {
    let count = ((variable - ends) / END_BYTES).saturating_sub(1);
    let end = |out: &[u8], index: usize| read_end(&out[ends + index * END_BYTES..], END_WIDTH_MAX);
    let width = match count.checked_sub(1).map_or(0, |last| end(out, last)) {
        0..=0xFF => 0,
        0x100..=0xFFFF => 1,
        _ => 2,
    };
    let bytes = 1 << width;
    for index in 0..count {
        let narrow = end(out, index).to_le_bytes();
        let at = ends + index * bytes;
        out[at..at + bytes].copy_from_slice(&narrow[..bytes]);
    }
    out.drain(ends + count * bytes..variable);
    width
}

/// A number of 1, 2 or 4 bytes, of which this is the binary logarithm.
#[inline]
fn read_end(bytes: &[u8], width: usize) -> usize {
    match (width, bytes) {
        (0, [end, ..]) => usize::from(*end),
        (1, [low, high, ..]) => usize::from(u16::from_le_bytes([*low, *high])),
        (_, [a, b, c, d, ..]) => u32::from_le_bytes([*a, *b, *c, *d]) as usize,
        _ => 0,
    }
}

/// Refuses what [`binary_format::decode`] refuses: a row with it could be neither read nor deleted. No
/// expression gives such a value unless we have missed one.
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
        _ => Ok(()),
    }
}

/// A length within a row, checked against the bound of values.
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

/// The schema version that a row was written under; `None` for bytes that are no row.
pub fn schema_version(row: &[u8]) -> Option<u16> {
    row.first_chunk().map(|version| u16::from_le_bytes(*version))
}

/// A row's bytes, read through a layout. Reading never looks outside the bytes, whatever they are.
#[derive(Clone, Copy, Debug)]
pub struct RowRef<'a> {
    layout: &'a RowLayout,
    bytes: &'a [u8],
    /// Columns in the bytes that the layout knows.
    present: usize,
    /// Binary logarithm of the bytes of an end. Wide, as all fields: rows are made and copied by the thousand.
    end_width: usize,
    /// Start of the fixed part. There is a null bitmap before it if it is not right behind the header.
    fixed: usize,
    /// Start of the ends.
    ends: usize,
    /// Start of the variable-width bytes.
    variable: usize,
}

impl<'a> RowRef<'a> {
    /// Reads the header. XX001 for bytes shorter than their header says, or with more columns than
    /// the layout knows.
    pub fn new(layout: &'a RowLayout, bytes: &'a [u8]) -> SqlResult<RowRef<'a>> {
        let Some([_, _, low, high]) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(corrupt(format!("a row of {} bytes has no header", bytes.len())));
        };
        let header = usize::from(u16::from_le_bytes([*low, *high]));
        let (present, has_nulls) = (header >> FORM_BITS, header & HAS_NULLS != 0);
        if header & END_WIDTH == END_WIDTH {
            return Err(corrupt(format!("a row has {header:#06x} for its columns")));
        }
        let Some((fixed_bytes, variable_count)) = layout.sizes.get(present) else {
            let known = layout.types.len();
            return Err(corrupt(format!("a row of {present} columns in a table of {known}")));
        };
        let fixed = HEADER_BYTES + if has_nulls { present.div_ceil(8) } else { 0 };
        let ends = fixed + fixed_bytes;
        let end_width = header & END_WIDTH;
        let variable = ends + (variable_count.saturating_sub(1) << end_width);
        if bytes.len() < variable {
            return Err(corrupt(format!("a row of {} bytes needs {variable}", bytes.len())));
        }
        Ok(RowRef { layout, bytes, present, end_width, fixed, ends, variable })
    }

    /// How many columns the layout has; all can be asked for.
    pub fn len(&self) -> usize {
        self.layout.types.len()
    }

    pub fn is_empty(&self) -> bool {
        self.layout.types.is_empty()
    }

    /// The column's bytes in PostgreSQL's binary form; `None` is NULL.
    pub fn raw(&self, column: usize) -> SqlResult<Option<&'a [u8]>> {
        let Some(place) = self.layout.places.get(column) else {
            return Err(SqlError::internal(format!("column {column} of {}", self.len())));
        };
        if column >= self.present {
            return Ok(self.layout.missing(column));
        }
        if self.is_null_bit(column) {
            return Ok(None);
        }
        let range = match *place {
            Place::Fixed { offset, width } => self.fixed + offset..self.fixed + offset + width,
            Place::Variable { index } => {
                let start = if index == 0 { 0 } else { self.end(index - 1) };
                self.variable + start..self.variable + self.end(index)
            }
        };
        match self.bytes.get(range) {
            Some(bytes) => Ok(Some(bytes)),
            None => Err(corrupt(format!("column {column} lies outside its row"))),
        }
    }

    /// The column's value.
    pub fn datum(&self, column: usize) -> SqlResult<Datum> {
        match self.raw(column)? {
            Some(bytes) => binary_format::decode(self.layout.types[column], bytes),
            None => Ok(Datum::Null),
        }
    }

    /// Every column's value.
    pub fn datums(&self) -> SqlResult<Vec<Datum>> {
        (0..self.len()).map(|column| self.datum(column)).collect()
    }

    fn is_null_bit(&self, column: usize) -> bool {
        self.fixed > HEADER_BYTES
            && self.bytes[HEADER_BYTES + column / 8] & (1 << (column % 8)) != 0
    }

    /// The last one is the row's.
    fn end(&self, index: usize) -> usize {
        let at = self.ends + (index << self.end_width);
        if at == self.variable {
            return self.bytes.len() - self.variable;
        }
        read_end(&self.bytes[at..], self.end_width)
    }
}

/// Reads one column of many rows. Where it lies is worked out once for neighbours with the same header.
#[derive(Debug)]
pub struct ColumnReader<'a> {
    layout: &'a RowLayout,
    column: usize,
    /// The header of the row that was read last.
    header: Option<[u8; HEADER_BYTES]>,
    /// Where the column is in such rows; `None` where they lack it.
    place: Option<PlaceInRow>,
    has_nulls: bool,
}

/// Where rows with one header have a column, from their first byte.
#[derive(Clone, Copy, Debug)]
enum PlaceInRow {
    Fixed {
        start: usize,
        end: usize,
    },
    /// Where the end of the column before stands, and its own: the first one begins at 0, the last one ends with the row.
    Variable {
        start_at: Option<usize>,
        end_at: Option<usize>,
        end_width: usize,
        /// What ends are counted from.
        variable: usize,
    },
}

impl<'a> ColumnReader<'a> {
    pub fn new(layout: &'a RowLayout, column: usize) -> ColumnReader<'a> {
        ColumnReader { layout, column, header: None, place: None, has_nulls: false }
    }

    /// As [`RowRef::raw`].
    #[inline(always)]
    pub fn raw<'r>(&mut self, row: &'r [u8]) -> SqlResult<Option<&'r [u8]>>
    where
        'a: 'r,
    {
        let header = row.first_chunk::<HEADER_BYTES>();
        if header.is_none() || self.header.as_ref() != header {
            self.locate(row)?;
        }
        let Some(place) = self.place else { return Ok(self.layout.missing(self.column)) };
        if self.has_nulls {
            let nulls = row.get(HEADER_BYTES + self.column / 8).ok_or_else(|| self.outside())?;
            if nulls & (1 << (self.column % 8)) != 0 {
                return Ok(None);
            }
        }
        let range = match place {
            PlaceInRow::Fixed { start, end } => start..end,
            PlaceInRow::Variable { start_at, end_at, end_width, variable } => {
                let end = |at: usize| row.get(at..).map(|bytes| read_end(bytes, end_width));
                let start = start_at.map_or(Some(0), end).ok_or_else(|| self.outside())?;
                let end = match end_at {
                    None => row.len(),
                    Some(at) => variable + end(at).ok_or_else(|| self.outside())?,
                };
                variable + start..end
            }
        };
        row.get(range).map(Some).ok_or_else(|| self.outside())
    }

    #[cold]
    fn locate(&mut self, row: &[u8]) -> SqlResult<()> {
        let found = RowRef::new(self.layout, row)?;
        let RowRef { fixed, ends, variable, end_width, .. } = found;
        let Some(place) = self.layout.places.get(self.column) else {
            let (column, count) = (self.column, self.layout.len());
            return Err(SqlError::internal(format!("column {column} of {count}")));
        };
        let place = match *place {
            Place::Fixed { offset, width } => {
                PlaceInRow::Fixed { start: fixed + offset, end: fixed + offset + width }
            }
            Place::Variable { index } => {
                let end_at = |index: usize| ends + (index << end_width);
                PlaceInRow::Variable {
                    start_at: index.checked_sub(1).map(end_at),
                    end_at: Some(end_at(index)).filter(|at| *at < variable),
                    end_width,
                    variable,
                }
            }
        };
        self.place = (self.column < found.present).then_some(place);
        self.has_nulls = fixed > HEADER_BYTES;
        self.header = row.first_chunk::<HEADER_BYTES>().copied();
        Ok(())
    }

    #[cold]
    fn outside(&self) -> SqlError {
        corrupt(format!("column {} lies outside its row", self.column))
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

    /// Rows are on disk: these bytes may never change.
    #[test]
    fn golden_bytes() {
        let hex = |types: &[SqlType], values: &[Datum]| -> String {
            let row = encoded(&RowLayout::of_types(types.iter().copied(), 0x0102), values);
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
    fn what_could_not_be_read_is_not_written() {
        let refused = |ty: SqlType, value: Datum| {
            RowLayout::of_types([ty], 1).encode(&[value], &mut Vec::new()).unwrap_err()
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
            let unread = binary_format::decode(ty, &bytes).unwrap_err();
            let error = refused(ty, value);
            assert_eq!((error.state.code(), &error), (state, &unread));
        }
        let last = RowLayout::of_types([SqlType::Timestamp, SqlType::Date], 1);
        encoded(&last, &[Datum::Timestamp(i64::MAX), Datum::Date(i32::MIN)]);
    }

    #[test]
    fn rows_with_fewer_columns_read_as_null() {
        let old = RowLayout::of_types([SqlType::Text, SqlType::Int4], 1);
        let row = encoded(&old, &[Datum::text("a"), Datum::Int4(1)]);
        let types = [SqlType::Text, SqlType::Int4, SqlType::Text, SqlType::Int8];
        let new = RowLayout::of_types(types, 2);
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
    fn raw_bytes_are_the_wire_form() {
        let layout = RowLayout::of_types([SqlType::Int8, SqlType::Text, SqlType::Text], 1);
        let row = encoded(&layout, &[Datum::Int8(1), Datum::Null, Datum::text("xy")]);
        let row = RowRef::new(&layout, &row).unwrap();
        assert_eq!(row.raw(0).unwrap(), Some(&[0, 0, 0, 0, 0, 0, 0, 1][..]));
        assert_eq!(row.raw(1).unwrap(), None);
        assert_eq!(row.raw(2).unwrap(), Some(&b"xy"[..]));
        assert!(row.raw(3).is_err());
    }

    #[test]
    fn values_must_match_the_layout() {
        let layout = RowLayout::of_types([SqlType::Int4], 1);
        assert!(layout.encode(&[Datum::text("x")], &mut Vec::new()).is_err());
        assert!(layout.encode(&[], &mut Vec::new()).is_err());
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(
            a in any::<Option<i32>>(), b in any::<Option<String>>(), c in any::<Option<Vec<u8>>>(),
            d in any::<Option<bool>>(), e in any::<Option<i64>>(),
            long in prop_oneof![3 => 0..300_usize, 1 => 65_000..66_000_usize],
        ) {
            let types = [SqlType::Int4, SqlType::Text, SqlType::Bytea, SqlType::Bool, SqlType::Int8];
            let b = b.map(|text| text + &"b".repeat(long));
            let layout = RowLayout::of_types(types, 1);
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
        fn no_bytes_panic(mut bytes in any::<Vec<u8>>(), header in 0u8..40) {
            if bytes.len() > 3 {
                bytes[2] = header;
                bytes[3] = 0;
            }
            let types = [SqlType::Text, SqlType::Int4, SqlType::Numeric, SqlType::TextArray];
            let layout = RowLayout::of_types(types, 1);
            for column in 0..4 {
                let raw = ColumnReader::new(&layout, column).raw(&bytes);
                if let Ok(row) = RowRef::new(&layout, &bytes) {
                    let _ = row.datum(column);
                    prop_assert_eq!(raw.ok(), row.raw(column).ok());
                }
            }
        }
    }
}
