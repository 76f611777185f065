//! Stored rows, and columns of them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult};
use basalt_expr::EvalContext;
use basalt_expr::budget::Work;
use basalt_expr::context::ColumnSource;
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, RowLayout, RowRef, SqlType};
use bytes::Bytes;

use super::vector::{NO_ROW, Vector, kept};
use crate::ExecContext;
use crate::operator::Row;
use crate::reader::StoredRows;
use crate::slice::SLICE_STEPS;

/// Copies of stored rows, one behind the other.
#[derive(Debug, Default)]
pub struct RowCopies {
    bytes: Vec<u8>,
    /// Where each row ends.
    ends: Vec<usize>,
}

impl RowCopies {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// The row with this number, from 0.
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

/// The rows that a scan has found: all of them where they are stored, or all of them copied.
#[derive(Default)]
pub struct FoundRows<'s> {
    stored: Vec<&'s [u8]>,
    copies: RowCopies,
}

impl<'s> FoundRows<'s> {
    /// None so far; `room` is for copies. About `expected` will come.
    pub fn new(mut room: RowCopies, expected: usize) -> FoundRows<'s> {
        room.clear();
        FoundRows { stored: Vec::with_capacity(expected), copies: room }
    }

    pub fn rows(&self) -> Vec<&[u8]> {
        match self.copies.len() {
            0 => self.stored.clone(),
            count => (0..count).map(|number| self.copies.row(number)).collect(),
        }
    }

    pub fn into_copies(mut self) -> RowCopies {
        self.copy();
        self.copies
    }

    fn copy(&mut self) {
        self.stored.drain(..).for_each(|row| self.copies.push(row));
    }
}

impl<'s> StoredRows<'s> for FoundRows<'s> {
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
        self.copy();
        self.copies.push(row);
    }
}

/// Rows, or those of them that a filter has kept. A column is worked out when somebody first looks at it.
pub struct Batch<'a> {
    rows: Rows<'a>,
    /// The columns that expressions number; without them those of the rows.
    columns: Option<&'a [ColumnIndex]>,
    /// Columns of the rows that have been looked at.
    known: RefCell<BTreeMap<usize, Rc<Vector>>>,
}

enum Rows<'a> {
    /// Of a table.
    Stored(&'a RowLayout, Vec<&'a [u8]>),
    Joined(JoinedRows<'a>),
}

/// Pairs of rows.
pub struct JoinedRows<'a> {
    pub left: &'a [Rc<Vector>],
    pub right: &'a [Vector],
    /// Which row of the left side each has, and which of the right side, or [`NO_ROW`].
    pub places: (Vec<u32>, Vec<u32>),
}

impl<'a> Batch<'a> {
    /// Rows of a table.
    pub fn stored(layout: &'a RowLayout, rows: Vec<&'a [u8]>) -> Batch<'a> {
        Batch { rows: Rows::Stored(layout, rows), columns: None, known: RefCell::default() }
    }

    pub fn joined(rows: JoinedRows<'a>) -> Batch<'a> {
        Batch { rows: Rows::Joined(rows), columns: None, known: RefCell::default() }
    }

    /// From now on, expressions number these columns.
    pub fn with_columns(self, columns: &'a [ColumnIndex]) -> Batch<'a> {
        Batch { columns: Some(columns), ..self }
    }

    pub fn len(&self) -> usize {
        match &self.rows {
            Rows::Stored(_, rows) => rows.len(),
            Rows::Joined(rows) => rows.places.0.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn rows(&self) -> impl Iterator<Item = BatchRow<'_>> {
        (0..self.len()).map(|row| BatchRow { batch: self, row })
    }

    /// The first `width` columns of each row.
    ///
    /// # Errors
    /// Those of values that cannot be read.
    pub fn to_rows(&self, width: usize) -> SqlResult<Vec<Row>> {
        let mut rows = Vec::with_capacity(self.len());
        for row in self.rows() {
            let mut values = Vec::with_capacity(width);
            for column in 0..width {
                values.push(row.datum(column)?);
            }
            rows.push(values);
        }
        Ok(rows)
    }

    /// The values of the column with this number.
    pub fn column(&self, number: usize, ty: SqlType) -> SqlResult<Rc<Vector>> {
        let column = self.place(number);
        if let Some(known) = self.known.borrow().get(&column) {
            return Ok(known.clone());
        }
        let values = match &self.rows {
            Rows::Stored(layout, rows) => Rc::new(Vector::decode(ty, layout, column, rows)?),
            Rows::Joined(rows) => rows.column(column)?,
        };
        self.known.borrow_mut().insert(column, values.clone());
        Ok(values)
    }

    /// The rows that are to be kept.
    pub fn filter(self, keep: &[bool]) -> Batch<'a> {
        if !keep.contains(&false) {
            return self;
        }
        let rows = match self.rows {
            Rows::Stored(layout, rows) => Rows::Stored(layout, kept(&rows, keep)),
            Rows::Joined(JoinedRows { left, right, places }) => {
                let places = (kept(&places.0, keep), kept(&places.1, keep));
                Rows::Joined(JoinedRows { left, right, places })
            }
        };
        let known = self.known.into_inner().into_iter();
        let known = known.map(|(column, values)| (column, Rc::new(values.filter(keep))));
        Batch { rows, columns: self.columns, known: RefCell::new(known.collect()) }
    }

    /// Where the rows have the column with this number.
    fn place(&self, number: usize) -> usize {
        // A number beyond the columns names none of the rows' either.
        let at = |columns: &[ColumnIndex]| columns.get(number).map(|at| usize::from(*at));
        self.columns.map_or(number, |columns| at(columns).unwrap_or(usize::MAX))
    }
}

impl JoinedRows<'_> {
    /// A column of one side, and which of its rows each pair has.
    fn side(&self, column: usize) -> SqlResult<(&Vector, &[u32])> {
        if let Some(values) = self.left.get(column) {
            return Ok((values, &self.places.0));
        }
        let values = self.right.get(column - self.left.len());
        let values = values.ok_or_else(|| SqlError::internal("no such column of a join"))?;
        Ok((values, &self.places.1))
    }

    fn column(&self, column: usize) -> SqlResult<Rc<Vector>> {
        let is_whole = |values: &Vector| {
            values.len() == self.places.0.len() && (0..).zip(&self.places.0).all(|(a, b)| a == *b)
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

/// Runs `work` over columns. `None` where it fails, or where it takes so many steps that others must have their turn
/// before it ends: then the rows are to be gone through one by one.
pub fn try_vectorized<T>(
    context: &ExecContext<'_>,
    work: impl FnOnce(&EvalContext<'_>) -> SqlResult<T>,
) -> Option<T> {
    let steps = Work::new(SLICE_STEPS);
    let found = work(&EvalContext { work: &steps, ..context.eval }).ok()?;
    context.eval.work.spend(steps.spent()).ok()?;
    context.slice.charge();
    Some(found)
}

/// One row of a batch.
pub struct BatchRow<'a> {
    batch: &'a Batch<'a>,
    row: usize,
}

impl ColumnSource for BatchRow<'_> {
    fn datum(&self, index: usize) -> SqlResult<Datum> {
        let column = self.batch.place(index);
        match &self.batch.rows {
            Rows::Stored(layout, rows) => RowRef::new(layout, rows[self.row])?.datum(column),
            Rows::Joined(rows) => rows.datum(column, self.row),
        }
    }
}
