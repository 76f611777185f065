//! Parsed rows of `COPY FROM`, which wait to be inserted, and their positions in the input.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::write::packed_rows;
use basalt_plan::copy::CopyIn;
use basalt_types::row::assembler::RowAssembler;
use basalt_types::{Datum, RowLayout, RowRef};

/// The maximum number of characters of a line or value shown in an error.
const DISPLAY_CHARS_MAX: usize = 100;
/// The number of leading bytes that are enough to show a line or value.
const DISPLAY_BYTES_MAX: usize = 4 * DISPLAY_CHARS_MAX + 4;

/// Returns `bytes` as text, truncated for display in an error.
pub fn truncate_for_display(bytes: &[u8]) -> Box<str> {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(DISPLAY_BYTES_MAX)]);
    match text.char_indices().nth(DISPLAY_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]).into(),
        None => text.into(),
    }
}

/// The rows that were parsed since the last batch was taken.
#[derive(Debug)]
pub struct BatchBuilder {
    /// The values of the row that is being parsed.
    pub values: RowAssembler,
    /// The number of input bytes that the complete rows were parsed from.
    pub text_bytes: usize,
    layout: Arc<RowLayout>,
    rows: Vec<u8>,
    lines: Vec<(u64, Option<usize>)>,
    text: Vec<u8>,
}

impl BatchBuilder {
    pub fn new(copy: &CopyIn) -> BatchBuilder {
        BatchBuilder {
            values: RowAssembler::default(),
            text_bytes: 0,
            layout: Arc::new(packed_rows::layout(copy.columns.iter().map(|column| column.ty))),
            rows: Vec::new(),
            lines: Vec::new(),
            text: Vec::new(),
        }
    }

    pub fn row_count(&self) -> usize {
        self.lines.len()
    }

    /// Adds `values` as the row of the input line number `line`, whose `text` is `None` in binary
    /// format. Fails with 54000 if the row is too large.
    pub fn end_row(&mut self, line: u64, text: Option<&[u8]>) -> SqlResult<()> {
        packed_rows::append(&self.values, &self.layout, &mut self.rows)?;
        let shown = text.map_or(&[][..], |text| &text[..text.len().min(DISPLAY_BYTES_MAX)]);
        self.text.extend_from_slice(shown);
        self.lines.push((line, text.map(|_| self.text.len())));
        Ok(())
    }

    /// Removes and returns the complete rows.
    pub fn take(&mut self) -> CopyBatch {
        let batch = CopyBatch {
            layout: self.layout.clone(),
            rows: self.rows[..].into(),
            lines: self.lines[..].into(),
            text: self.text[..].into(),
        };
        self.rows.clear();
        self.lines.clear();
        self.text.clear();
        self.text_bytes = 0;
        batch
    }
}

/// A few hundred parsed rows.
#[derive(Debug)]
pub struct CopyBatch {
    layout: Arc<RowLayout>,
    /// The [packed rows](packed_rows).
    rows: Arc<[u8]>,
    /// The line number of each row and, except in binary format, where it ends in `text`.
    lines: Box<[(u64, Option<usize>)]>,
    /// The start of each line.
    text: Box<[u8]>,
}

impl CopyBatch {
    pub fn row_count(&self) -> usize {
        self.lines.len()
    }

    /// Returns the size of the packed rows in bytes.
    pub fn packed_bytes(&self) -> usize {
        self.rows.len()
    }

    /// Returns the memory that the batch uses, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.rows.len() + size_of_val(&*self.lines) + self.text.len()
    }

    /// Returns the rows as one parameter of a statement that takes packed rows.
    pub fn packed(&self) -> Datum {
        Datum::Bytea(self.rows.clone())
    }

    /// Returns the values of all rows, in row-major order.
    pub fn values(&self) -> SqlResult<Vec<Datum>> {
        let mut values = Vec::with_capacity(self.row_count() * self.layout.len());
        for row in packed_rows::rows(&self.rows) {
            let row = RowRef::new(&self.layout, row)?;
            for column in 0..row.len() {
                values.push(row.datum(column)?);
            }
        }
        Ok(values)
    }

    /// Returns `error` with a context line that names the target table `relation` and the input
    /// line of the row at the position `row`.
    pub fn add_context(&self, row: usize, relation: &str, error: SqlError) -> SqlError {
        let (line, end) = self.lines[row];
        let start = self.lines[..row].last().and_then(|(_, end)| *end).unwrap_or(0);
        // PostgreSQL omits the line's text for unique violations, because it checks them after
        // discarding the line.
        let text = match end.filter(|_| error.state != SqlState::UniqueViolation) {
            Some(end) => format!(": \"{}\"", truncate_for_display(&self.text[start..end])),
            None => String::new(),
        };
        error.with_context(format!("COPY {relation}, line {line}{text}"))
    }
}
