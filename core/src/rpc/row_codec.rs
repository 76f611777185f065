//! The encoding of result rows that are sent between instances. Rows are encoded as they are
//! produced and decoded as they are consumed.
//!
//! ```text
//! rows    varint count, count × row
//! row     varint number of values, then for each value:
//!           0                      NULL
//!           1, varint length, …    the value in PostgreSQL's binary format
//! ```
//! Rows are buffered in this form, so a result uses no more memory than its wire size. A result is
//! limited to [`FORWARDED_BYTES_MAX`], and a statement that exceeds the limit fails before it
//! changes anything.

use std::rc::Rc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::limits::FORWARDED_BYTES_MAX;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{Memory, Pool, RowSink};
use basalt_types::{Datum, SqlType, binary_format};
use bytes::Bytes;

/// The granularity of memory accounting for a result, in bytes. Smaller results are not accounted.
const UNCOUNTED_BYTES: usize = 64 << 10;

/// Encoded result rows. The column types are transmitted separately.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResultRows {
    count: u64,
    /// The encoding of exactly `count` rows.
    encoded: Bytes,
}

impl ResultRows {
    pub fn write(&self, w: &mut Writer) {
        w.varint(self.count);
        w.raw(&self.encoded);
    }

    pub fn read(r: &mut Reader) -> CodecResult<ResultRows> {
        let count = r.varint()?;
        let mut encoded = r.clone();
        for _ in 0..count {
            let values = r.varint()?;
            for _ in 0..values {
                r.option(Reader::bytes)?;
            }
        }
        let len = encoded.remaining() - r.remaining();
        Ok(ResultRows { count, encoded: encoded.raw(len)? })
    }

    /// Decodes the rows and calls `visit` for each.
    ///
    /// # Errors
    /// Any error of `visit`, or `XX000` if the values do not match `types`.
    pub fn for_each_row(
        &self,
        types: &[SqlType],
        mut visit: impl FnMut(&[Datum]) -> SqlResult<()>,
    ) -> SqlResult<()> {
        let mut reader = self.reader();
        let mut row = Vec::with_capacity(types.len());
        for _ in 0..self.count {
            read_row(&mut reader, types, &mut row)?;
            visit(&row)?;
        }
        Ok(())
    }

    /// Returns an iterator that decodes the rows. It ends with an `XX000` error if the values do
    /// not match `types`.
    pub fn rows(&self, types: &[SqlType]) -> impl Iterator<Item = SqlResult<Vec<Datum>>> + use<> {
        let (mut reader, types, mut left) = (self.reader(), types.to_vec(), self.count);
        std::iter::from_fn(move || {
            left = left.checked_sub(1)?;
            let mut row = Vec::with_capacity(types.len());
            let read = read_row(&mut reader, &types, &mut row);
            left = if read.is_ok() { left } else { 0 };
            Some(read.map(|()| row))
        })
    }

    fn reader(&self) -> Reader {
        Reader::new(self.encoded.clone(), "result rows")
    }
}

fn read_row(reader: &mut Reader, types: &[SqlType], row: &mut Vec<Datum>) -> SqlResult<()> {
    let malformed = |error| SqlError::internal(format!("malformed response: {error}"));
    row.clear();
    let values = reader.varint().map_err(malformed)?;
    if values != types.len() as u64 {
        let columns = types.len();
        return Err(SqlError::internal(format!(
            "response row has {values} values for {columns} columns"
        )));
    }
    for ty in types {
        row.push(match reader.option(Reader::bytes).map_err(malformed)? {
            None => Datum::Null,
            Some(bytes) => binary_format::decode(*ty, &bytes)?,
        });
    }
    Ok(())
}

/// A [`RowSink`] that encodes result rows for another instance.
#[derive(Debug)]
pub struct ResultWriter {
    types: Vec<SqlType>,
    count: u64,
    encoded: Writer,
    /// The memory reservation for `encoded`. It may lag behind the encoded size but never exceeds
    /// it.
    memory: Memory,
    /// A scratch buffer for one value, reused to avoid allocations.
    value: Vec<u8>,
}

impl ResultWriter {
    /// Creates a writer for rows of `types`, whose memory is charged to the pool `results`.
    pub fn new(types: Vec<SqlType>, results: &Rc<Pool>) -> ResultWriter {
        let memory = Memory::new(usize::MAX, results);
        ResultWriter { types, count: 0, encoded: Writer::new(), memory, value: Vec::new() }
    }

    pub fn types(&self) -> &[SqlType] {
        &self.types
    }

    /// Returns a copy of the rows so far, or `None` if their encoding exceeds `bytes_max`.
    pub fn copy_rows(&self, bytes_max: usize) -> Option<ResultRows> {
        let encoded = Some(self.encoded.as_slice()).filter(|encoded| encoded.len() <= bytes_max)?;
        Some(ResultRows { count: self.count, encoded: Bytes::copy_from_slice(encoded) })
    }

    /// Returns the encoded rows and their memory reservation.
    pub fn finish(self) -> (ResultRows, Memory) {
        (ResultRows { count: self.count, encoded: self.encoded.into_bytes() }, self.memory)
    }
}

impl RowSink for ResultWriter {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        if values.len() != self.types.len() {
            let (values, columns) = (values.len(), self.types.len());
            return Err(SqlError::internal(format!(
                "row has {values} values for {columns} columns"
            )));
        }
        self.encoded.varint(values.len() as u64);
        for (ty, value) in self.types.iter().zip(values) {
            self.encoded.bool(!value.is_null());
            if !value.is_null() {
                self.value.clear();
                binary_format::encode(*ty, value, &mut self.value)?;
                self.encoded.bytes(&self.value);
            }
            // Check after each value. Values have a size limit, so the overshoot is bounded.
            if self.encoded.len() > FORWARDED_BYTES_MAX {
                return Err(too_large());
            }
            let uncounted = self.encoded.len() - self.memory.used();
            if uncounted > UNCOUNTED_BYTES {
                self.memory.reserve(uncounted)?;
            }
        }
        self.count += 1;
        Ok(())
    }

    fn restart(&mut self) {
        (self.count, self.encoded) = (0, Writer::new());
        self.memory.shrink_to(0);
    }
}

fn too_large() -> SqlError {
    let message = format!(
        "result exceeds the maximum of {FORWARDED_BYTES_MAX} bytes for a forwarded statement"
    );
    SqlError::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Connect to the leader of the replica set.")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(types: &[SqlType]) -> ResultWriter {
        ResultWriter::new(types.to_vec(), &Pool::new(usize::MAX, "All"))
    }

    fn written(rows: &[Vec<Datum>], types: &[SqlType]) -> ResultRows {
        let mut writer = writer(types);
        rows.iter().for_each(|row| writer.row(row).unwrap());
        writer.finish().0
    }

    #[test]
    fn rows_round_trip() {
        let types = [SqlType::Int4, SqlType::Text];
        let rows = [
            vec![Datum::Int4(7), Datum::text("seven")],
            vec![Datum::Null, Datum::text("")],
            vec![Datum::Int4(-1), Datum::Null],
        ];
        let result = written(&rows, &types);
        let mut w = Writer::new();
        result.write(&mut w);
        w.u8(99);
        let mut r = Reader::new(w.into_bytes(), "a test");
        let read = ResultRows::read(&mut r).unwrap();
        assert_eq!((&read, r.remaining()), (&result, 1), "trailing bytes are not consumed");
        let mut seen = Vec::new();
        read.for_each_row(&types, |row| seen.row(row)).unwrap();
        assert_eq!(seen, rows);
        let error = read.for_each_row(&types[..1], |_| Ok(())).unwrap_err();
        assert_eq!(error.state, SqlState::InternalError, "column count mismatch");
    }

    #[test]
    fn result_without_columns_keeps_its_row_count() {
        let result = written(&[vec![], vec![]], &[]);
        let mut count = 0;
        let mut visit = |_: &[Datum]| {
            count += 1;
            Ok(())
        };
        result.for_each_row(&[], &mut visit).unwrap();
        assert_eq!(count, 2);
    }

    #[test]
    fn restart_discards_rows_and_memory() {
        let mut writer = writer(&[SqlType::Text]);
        writer.row(&[Datum::text("x".repeat(1 << 20))]).unwrap();
        writer.restart();
        let (rows, memory) = writer.finish();
        assert_eq!((rows, memory.used()), (ResultRows::default(), 0));
    }

    #[test]
    fn result_size_is_limited() {
        let mut writer = writer(&[SqlType::Text]);
        let row = [Datum::text("x".repeat(1 << 20))];
        let accepted = (0..100).take_while(|_| writer.row(&row).is_ok()).count();
        assert_eq!(accepted, FORWARDED_BYTES_MAX / (1 << 20) - 1);
        assert!(writer.encoded.len() < FORWARDED_BYTES_MAX + (2 << 20));
    }

    #[test]
    fn results_share_a_memory_limit() {
        let pool = Pool::new(3 << 20, "Results");
        let row = [Datum::text("x".repeat(1 << 20))];
        let mut first = ResultWriter::new(vec![SqlType::Text], &pool);
        let mut second = ResultWriter::new(vec![SqlType::Text], &pool);
        first.row(&row).unwrap();
        second.row(&row).unwrap();
        assert_eq!(second.row(&row).unwrap_err().state, SqlState::OutOfMemory);
        second.restart();
        second.row(&[Datum::text("short")]).unwrap();
        first.row(&row).unwrap();
        let (_, memory) = first.finish();
        assert!((2 << 20..3 << 20).contains(&pool.used()), "{}", pool.used());
        drop((memory, second));
        assert_eq!(pool.used(), 0);
    }
}
