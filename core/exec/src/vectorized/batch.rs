//! Batches of encoded or joined rows, whose columns are decoded on demand.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult};
use basalt_expr::EvalContext;
use basalt_expr::context::ColumnSource;
use basalt_expr::step_budget::StepBudget;
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, RowLayout, RowRef, SqlType};
use bytes::Bytes;

use super::vector::{NO_ROW, Vector, true_positions};
use crate::ExecContext;
use crate::operator::Row;
use crate::storage_reader::ScanSink;
use crate::time_slice::SLICE_STEPS;

/// The smallest batch worth vectorizing. It is lower in tests, so that small tables exercise both
/// paths.
pub const BATCH_ROWS_MIN: usize = 16;

/// The greatest number of bytes that are allocated for rows that a scan has yet to find.
const PRESIZED_BYTES_MAX: usize = 2_048;

/// Owned copies of encoded rows, stored contiguously.
#[derive(Debug, Default)]
pub struct RowCopies {
    bytes: Vec<u8>,
    /// The end offset of each row in `bytes`.
    ends: Vec<usize>,
}

impl RowCopies {
    /// Copies `rows`.
    pub fn of<'r>(rows: impl Iterator<Item = &'r [u8]> + Clone) -> RowCopies {
        let (count, bytes) = rows.clone().fold((0, 0), |sum, row| (sum.0 + 1, sum.1 + row.len()));
        let mut copies =
            RowCopies { bytes: Vec::with_capacity(bytes), ends: Vec::with_capacity(count) };
        rows.for_each(|row| copies.push(row));
        copies
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the row at the 0-based position `number`.
    pub fn row(&self, number: usize) -> &[u8] {
        let start = number.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[number]]
    }

    fn push(&mut self, row: &[u8]) {
        self.bytes.extend_from_slice(row);
        self.ends.push(self.bytes.len());
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }
}

/// The rows returned by one scan step. Either all of them are borrowed from storage, or all are
/// copied.
#[derive(Default)]
pub struct ScannedRows<'s> {
    stored: Vec<&'s [u8]>,
    copies: RowCopies,
}

impl<'s> ScannedRows<'s> {
    /// Creates an empty collection with capacity for `expected` rows. `buffer` is cleared and
    /// reused for copies.
    pub fn new(mut buffer: RowCopies, expected: usize) -> ScannedRows<'s> {
        buffer.clear();
        ScannedRows { stored: Vec::with_capacity(expected), copies: buffer }
    }

    pub fn rows(&self) -> Cow<'_, [&[u8]]> {
        match self.copies.len() {
            0 => Cow::Borrowed(&self.stored),
            count => (0..count).map(|number| self.copies.row(number)).collect(),
        }
    }

    pub fn into_copies(mut self) -> RowCopies {
        self.copies.bytes.reserve(self.stored.iter().map(|row| row.len()).sum());
        self.copies.ends.reserve(self.stored.len());
        self.copy();
        self.copies
    }

    fn copy(&mut self) {
        self.stored.drain(..).for_each(|row| self.copies.push(row));
    }
}

impl From<RowCopies> for ScannedRows<'_> {
    fn from(copies: RowCopies) -> Self {
        ScannedRows { stored: Vec::new(), copies }
    }
}

impl<'s> ScanSink<'s> for ScannedRows<'s> {
    fn add(&mut self, row: &'s [u8]) {
        match self.copies.len() {
            0 => self.stored.push(row),
            _ => self.copies.push(row),
        }
    }

    fn stored(&mut self) -> Option<&mut Vec<&'s [u8]>> {
        (self.copies.len() == 0).then_some(&mut self.stored)
    }

    fn add_shared(&mut self, row: &Bytes) {
        self.add_copy(row);
    }

    fn add_copy(&mut self, row: &[u8]) {
        if self.copies.len() == 0 {
            let expected = self.stored.capacity();
            self.copies.bytes.reserve((expected * row.len()).min(PRESIZED_BYTES_MAX));
            self.copies.ends.reserve(expected);
            self.copy();
        }
        self.copies.push(row);
    }
}

/// A batch of rows, possibly filtered. Each column is decoded on first use and then cached.
#[derive(Clone)]
pub struct Batch<'a> {
    rows: BatchRows<'a>,
    /// The mapping from column numbers in expressions to columns of the rows. `None` is the
    /// identity.
    columns: Option<Cow<'a, [ColumnIndex]>>,
    /// The columns decoded so far, by position in the underlying rows.
    decoded: RefCell<BTreeMap<usize, Rc<Vector>>>,
}

#[derive(Clone)]
enum BatchRows<'a> {
    /// Encoded rows of a table.
    Stored(&'a RowLayout, Vec<&'a [u8]>),
    Joined(JoinedRows<'a>),
    /// The rows of an operator that has no vectorized form.
    Decoded(Vec<&'a Row>),
    /// This many rows, of which the batch already has all columns.
    Computed(usize),
}

/// The output of a join, as pairs of row indexes into the columns of its two sides.
#[derive(Clone)]
pub struct JoinedRows<'a> {
    pub left: &'a [Rc<Vector>],
    pub right: &'a [Vector],
    /// The left and right row index of each pair. The right index is [`NO_ROW`] for an unmatched
    /// left row.
    pub pairs: (Vec<u32>, Vec<u32>),
}

impl<'a> Batch<'a> {
    /// Creates a batch of encoded table rows.
    pub fn stored(layout: &'a RowLayout, rows: Vec<&'a [u8]>) -> Batch<'a> {
        Batch { rows: BatchRows::Stored(layout, rows), columns: None, decoded: RefCell::default() }
    }

    pub fn joined(rows: JoinedRows<'a>) -> Batch<'a> {
        Batch { rows: BatchRows::Joined(rows), columns: None, decoded: RefCell::default() }
    }

    pub fn decoded(rows: &'a [Row]) -> Batch<'a> {
        let rows = BatchRows::Decoded(rows.iter().collect());
        Batch { rows, columns: None, decoded: RefCell::default() }
    }

    /// Creates a batch of `len` rows from their `columns`.
    pub fn computed(len: usize, columns: Vec<Rc<Vector>>) -> Batch<'a> {
        let decoded = RefCell::new(columns.into_iter().enumerate().collect());
        Batch { rows: BatchRows::Computed(len), columns: None, decoded }
    }

    /// Projects the batch, so that column `i` in an expression refers to its column `columns[i]`.
    pub fn with_columns(self, columns: impl Into<Cow<'a, [ColumnIndex]>>) -> Batch<'a> {
        let mut columns = columns.into();
        if let Some(earlier) = &self.columns {
            let position =
                |at: &ColumnIndex| *earlier.get(usize::from(*at)).unwrap_or(&ColumnIndex::MAX);
            columns = columns.iter().map(position).collect();
        }
        Batch { columns: Some(columns), ..self }
    }

    pub fn len(&self) -> usize {
        match &self.rows {
            BatchRows::Stored(_, rows) => rows.len(),
            BatchRows::Joined(rows) => rows.pairs.0.len(),
            BatchRows::Decoded(rows) => rows.len(),
            BatchRows::Computed(len) => *len,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn rows(&self) -> impl Iterator<Item = BatchRow<'_>> {
        (0..self.len()).map(|row| BatchRow { batch: self, row })
    }

    /// Copies the encoded rows of a table, with all their columns. Fails for any other rows.
    pub fn to_copies(&self) -> SqlResult<RowCopies> {
        match &self.rows {
            BatchRows::Stored(_, rows) => Ok(RowCopies::of(rows.iter().copied())),
            _ => Err(SqlError::internal("the rows of the batch are not encoded")),
        }
    }

    /// Materializes the first `width` columns of each row.
    ///
    /// # Errors
    /// Fails if a value cannot be decoded.
    pub fn to_rows(&self, width: usize) -> SqlResult<Vec<Row>> {
        let mut rows = Vec::with_capacity(self.len());
        if let (BatchRows::Stored(layout, stored), Some(columns)) = (&self.rows, &self.columns) {
            let columns = columns.get(..width).ok_or_else(missing_column)?;
            for row in stored {
                rows.push(RowRef::new(layout, row)?.project(columns)?);
            }
            return Ok(rows);
        }
        for row in self.rows() {
            let mut values = Vec::with_capacity(width);
            for column in 0..width {
                values.push(row.datum(column)?);
            }
            rows.push(values);
        }
        Ok(rows)
    }

    /// Returns the values of the 0-based column `number`, whose type is `ty`, for all rows of the
    /// batch. The values are decoded on first use and then cached.
    pub fn column(&self, number: usize, ty: SqlType) -> SqlResult<Rc<Vector>> {
        let column = self.column_position(number);
        if let Some(decoded) = self.decoded.borrow().get(&column) {
            return Ok(decoded.clone());
        }
        let values = match &self.rows {
            BatchRows::Stored(layout, rows) => Rc::new(Vector::decode(ty, layout, column, rows)?),
            BatchRows::Joined(rows) => rows.column(column)?,
            BatchRows::Decoded(rows) => {
                let values = rows.iter().map(|row| row.datum(column));
                Rc::new(Vector::from_datums(ty, values.collect::<SqlResult<_>>()?))
            }
            BatchRows::Computed(_) => return Err(missing_column()),
        };
        self.decoded.borrow_mut().insert(column, values.clone());
        Ok(values)
    }

    /// Returns the batch with only the rows for which `keep` is true.
    pub fn filter(self, keep: &[bool]) -> Batch<'a> {
        if !keep.contains(&false) {
            return self;
        }
        self.take(&true_positions(keep.iter().copied()))
    }

    /// Returns a batch of the rows at the given positions.
    pub fn take(&self, positions: &[u32]) -> Batch<'a> {
        fn pick<T: Copy>(values: &[T], positions: &[u32]) -> Vec<T> {
            positions.iter().map(|at| values[*at as usize]).collect()
        }
        let rows = match &self.rows {
            BatchRows::Stored(layout, rows) => BatchRows::Stored(layout, pick(rows, positions)),
            BatchRows::Joined(JoinedRows { left, right, pairs }) => {
                let pairs = (pick(&pairs.0, positions), pick(&pairs.1, positions));
                BatchRows::Joined(JoinedRows { left, right, pairs })
            }
            BatchRows::Decoded(rows) => BatchRows::Decoded(pick(rows, positions)),
            BatchRows::Computed(_) => BatchRows::Computed(positions.len()),
        };
        // Copying the strings that remain would cost as much as decoding them again.
        let (is_computed, all) = (matches!(rows, BatchRows::Computed(_)), self.decoded.borrow());
        let kept = all.iter().filter(|(_, values)| is_computed || values.is_fixed_width());
        let decoded = kept.map(|(at, values)| (*at, Rc::new(values.take(positions)))).collect();
        Batch { rows, columns: self.columns.clone(), decoded: RefCell::new(decoded) }
    }

    /// Maps a column number in an expression to its position in the underlying rows.
    fn column_position(&self, number: usize) -> usize {
        // An out-of-range number maps to a position that is also out of range.
        let at = |columns: &[ColumnIndex]| columns.get(number).map(|at| usize::from(*at));
        self.columns.as_deref().map_or(number, |columns| at(columns).unwrap_or(usize::MAX))
    }
}

impl JoinedRows<'_> {
    /// Returns the input vector, from the left or right side of the join, that supplies the output
    /// `column`, together with the index into that vector for each output row.
    fn side(&self, column: usize) -> SqlResult<(&Vector, &[u32])> {
        if let Some(values) = self.left.get(column) {
            return Ok((values, &self.pairs.0));
        }
        let values = self.right.get(column - self.left.len());
        Ok((values.ok_or_else(missing_column)?, &self.pairs.1))
    }

    fn column(&self, column: usize) -> SqlResult<Rc<Vector>> {
        let is_whole = |values: &Vector| {
            values.len() == self.pairs.0.len() && (0..).zip(&self.pairs.0).all(|(a, b)| a == *b)
        };
        if let Some(values) = self.left.get(column).filter(|values| is_whole(values)) {
            return Ok(values.clone());
        }
        let (values, rows) = self.side(column)?;
        Ok(Rc::new(values.take(rows)))
    }

    fn datum(&self, column: usize, row: usize) -> SqlResult<Datum> {
        let (values, rows) = self.side(column)?;
        Ok(match rows[row] {
            NO_ROW => Datum::Null,
            row => values.datum(row as usize),
        })
    }
}

fn missing_column() -> SqlError {
    SqlError::internal("column index is out of range for a batch")
}

/// Runs `work`, a vectorized evaluation, with the step budget of one slice. Returns `None` if it
/// fails or exceeds the budget. The caller must then process the batch one row at a time, which can
/// yield between rows and attribute an error to its row.
pub fn try_vectorized<T>(
    context: &ExecContext<'_>,
    work: impl FnOnce(&EvalContext<'_>) -> SqlResult<T>,
) -> Option<T> {
    let steps = StepBudget::for_one_turn(SLICE_STEPS);
    let found = work(&EvalContext { budget: &steps, ..context.eval }).ok()?;
    context.eval.budget.record(steps.spent());
    context.slice.check_steps();
    Some(found)
}

/// A view of one row of a batch.
pub struct BatchRow<'a> {
    batch: &'a Batch<'a>,
    row: usize,
}

impl ColumnSource for BatchRow<'_> {
    fn datum(&self, index: usize) -> SqlResult<Datum> {
        let column = self.batch.column_position(index);
        match &self.batch.rows {
            BatchRows::Stored(layout, rows) => RowRef::new(layout, rows[self.row])?.datum(column),
            BatchRows::Joined(rows) => rows.datum(column, self.row),
            BatchRows::Decoded(rows) => rows[self.row].datum(column),
            BatchRows::Computed(_) => {
                let columns = self.batch.decoded.borrow();
                Ok(columns.get(&column).ok_or_else(missing_column)?.datum(self.row))
            }
        }
    }
}
