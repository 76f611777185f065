//! The batch path of INSERT, UPDATE and DELETE, for statements that change many rows.
//!
//! ```text
//!   source ──► encoded rows ──► WriteSorter ──► duplicate and stored keys ──► sorted writes
//! ```
//! The row-by-row path keeps its changes in an ordered map, because later rows must see them. If
//! [nothing does](basalt_plan::Prepared::allows_bulk_writes), a statement switches to this path after
//! a few rows. It collects its writes unsorted, and checks the primary key of an INSERT at the end, in
//! key order, so that each bucket is visited once.
//!
//! Both paths produce the same writes and report the same error. An error in a row is therefore held
//! back until it is known that no earlier row has a duplicate key. This path may have evaluated later
//! rows by then, which shows only as a gap in a sequence.

use std::task::Poll;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_expr::Expr;
use basalt_plan::physical::TableScan;
use basalt_plan::{Arbiter, Insert, Update};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, RowLayout, RowRef, RowWrite};

use crate::dml::apply_assignments;
use crate::operator::Row;
use crate::prefetch::announce_nextval;
use crate::row_builder::{RowBuilder, column_of};
use crate::storage_reader::KeyProbe;
use crate::vectorized::RowCopies;
use crate::vectorized_plan::BatchOutput;
use crate::write_set::{Conflict, RowLocation, WriteSet};
use crate::write_sorter::WriteSorter;
use crate::{ExecContext, Slice, packed_rows};

/// The number of leading rows of an INSERT that are looked up at once, so that a statement whose rows
/// belong to other replica sets finds out early.
const ROUTING_ROWS: usize = 16;
/// The number of inserted rows beyond which a read set would no longer list their keys.
const RECORDED_KEYS_MAX: usize = 65_536;
/// The number of bytes that can be encoded for the time slice cost of reading a row.
const BYTES_PER_ROW: usize = 256;

/// Returns the number of rows at which a statement switches to this path. It is 64 unless time slices
/// are shortened to imitate large statements.
pub fn threshold(slice: &Slice) -> u64 {
    (slice.batch_rows() as u64 / 16).max(2)
}

/// The kind of statement, with the part of its plan that derives a write from a source row.
#[derive(Clone, Copy)]
pub enum BulkKind<'p> {
    Insert,
    Update(&'p Update),
    Delete,
}

/// The state of a statement on the batch path.
pub struct BulkDml<'p> {
    kind: BulkKind<'p>,
    /// The layout of encoded source rows and the builder for them, if the source has such rows.
    encoded: Option<(RowLayout, RowBuilder)>,
    /// The source rows of the current batch, and the number of them that are processed.
    batch: BatchOutput<RowCopies>,
    processed: usize,
    /// For packed rows, the index of the parameter with the next batch.
    next_packed: Option<usize>,
    /// Set once no more source rows are needed, to the error of the row that failed if there is one.
    end: Option<SqlResult<()>>,
    sorter: WriteSorter,
    row: Vec<u8>,
    /// The writes that have left the sorter.
    writes: Vec<RowWrite>,
    /// The earliest row that is known to have a duplicate key.
    duplicate: Option<(u32, RowWrite)>,
}

impl<'p> BulkDml<'p> {
    /// Takes over the rows that a statement has written to `changes`, and continues with the source
    /// rows in `batch`. `scan` is the statement's source if that is a table scan.
    pub fn new(
        kind: BulkKind<'p>,
        scan: Option<&TableScan>,
        batch: Vec<Row>,
        changes: &mut WriteSet<'_>,
    ) -> BulkDml<'p> {
        let mut sorter = WriteSorter::default();
        for ((bucket, key), row) in changes.take_rows() {
            sorter.push(bucket, &key, row.as_deref());
        }
        let builder = |scan: &TableScan| builder_for_scan(kind, scan, changes.layout());
        BulkDml {
            kind,
            encoded: scan.map(|scan| (RowLayout::clone(&scan.layout), builder(scan))),
            batch: BatchOutput::Rows(batch),
            processed: 0,
            next_packed: None,
            end: None,
            sorter,
            row: Vec::new(),
            writes: Vec::new(),
            duplicate: None,
        }
    }

    /// Starts inserting the packed rows in the statement's parameters, which have the layout `source`.
    /// Panics unless `plan` inserts a single row.
    pub fn for_packed_rows(
        plan: &Insert,
        source: RowLayout,
        changes: &mut WriteSet<'_>,
    ) -> BulkDml<'p> {
        let row = plan.only_row().expect("packed rows replace a single row of parameters");
        let columns = plan.table.columns.iter();
        let exprs = row.into_iter().zip(columns).map(|(expr, of)| over_packed_row(expr, of.typmod));
        let builder = RowBuilder::new(exprs.enumerate(), &source, &plan.layout);
        let encoded = Some((source, builder.with_consecutive_keys(hidden_key(&plan.table))));
        let empty = BulkDml::new(BulkKind::Insert, None, Vec::new(), changes);
        BulkDml { encoded, next_packed: Some(0), ..empty }
    }

    /// Returns whether [`BulkDml::add_batch`] must be called before the statement can continue.
    pub fn needs_batch(&self) -> bool {
        self.end.is_none() && self.processed == self.batch.row_count()
    }

    /// Returns the next batch of packed rows, or `None` if the statement has another source.
    pub fn next_packed_batch(&mut self, context: &ExecContext<'_>) -> Option<Option<RowCopies>> {
        let at = self.next_packed?;
        let Some(Datum::Bytea(batch)) = context.eval.params.get(at) else { return Some(None) };
        self.next_packed = Some(at + 1);
        let rows = RowCopies::of(packed_rows::rows(batch));
        context.slice.charge_rows(2 * rows.len());
        if let Some((_, builder)) = self.encoded.as_ref().filter(|_| context.reader.is_remote()) {
            announce_nextval(builder.exprs(), rows.len(), context);
        }
        Some(Some(rows))
    }

    /// Continues with the result of reading the source, which is `None` at its end.
    pub fn add_batch(&mut self, batch: SqlResult<Option<BatchOutput<RowCopies>>>) {
        match batch {
            Ok(Some(batch)) => (self.batch, self.processed) = (batch, 0),
            ended => self.end = Some(ended.map(drop)),
        }
    }

    /// Does the next part of the work. Returns the number of affected rows once their writes are in
    /// `changes`, and `Pending` if there is more to do, even if the time slice is not exhausted.
    pub fn step(
        &mut self,
        changes: &mut WriteSet<'_>,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<u64>> {
        let Some(end) = &self.end else {
            self.end = self.process_batch(changes, context).err().map(Err);
            return Poll::Pending;
        };
        let is_insert = matches!(self.kind, BulkKind::Insert);
        if let Err(error) = end
            && !(is_insert && error.state.is_data_error())
        {
            return Poll::Ready(Err(error.clone()));
        }
        if !self.sorter.is_drained() {
            self.sort_and_check(changes.table(), context)?;
            return Poll::Pending;
        }
        if let Some((_, write)) = self.duplicate.take().filter(|_| is_insert) {
            return Poll::Ready(Err(unique_violation(&write, changes, context)?));
        }
        end.clone()?;
        let count = self.writes.len() as u64;
        changes.set_sorted_writes(std::mem::take(&mut self.writes));
        Poll::Ready(Ok(count))
    }

    /// Frees about `count` writes. Returns false once none are left.
    pub fn free(&mut self, count: usize) -> bool {
        self.writes.truncate(self.writes.len().saturating_sub(count));
        self.sorter.drain(TableId(0), count, &mut |_, _| ());
        !self.writes.is_empty() || !self.sorter.is_drained()
    }

    /// Adds the writes for the rest of the current batch to the sorter, unless its rows are so
    /// expensive that the time slice ends first.
    fn process_batch(
        &mut self,
        changes: &WriteSet<'_>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let mut bytes = 0;
        while self.processed < self.batch.row_count()
            && bytes / BYTES_PER_ROW <= context.slice.batch_rows()
        {
            let BulkDml { kind, batch, encoded, processed, sorter, row, .. } = self;
            let ((bucket, key), row) = match (batch, encoded) {
                (BatchOutput::Rows(rows), _) => {
                    kind.write_of(std::mem::take(&mut rows[*processed]), row, changes, context)?
                }
                (BatchOutput::Batch(rows), Some((layout, builder))) => {
                    let source = RowRef::new(layout, rows.row(*processed))?;
                    match kind {
                        BulkKind::Delete => (builder.locate(source, changes)?, None),
                        _ => builder
                            .build(source, changes, context)
                            .map(|(at, row)| (at, Some(row)))?,
                    }
                }
                (BatchOutput::Batch(_), None) => unreachable!("only a scan returns encoded rows"),
            };
            match row {
                Some(row) => context.memory.reserve(2 * key.len() + row.len())?,
                None => context.memory.reserve_key(&key)?,
            }
            let is_routing = matches!(kind, BulkKind::Insert) && sorter.pushed() < ROUTING_ROWS;
            if is_routing && !context.reader.is_remote() {
                context.reader.get_unvalidated(changes.table(), bucket, &key)?;
            }
            sorter.push(bucket, &key, row);
            bytes += row.map_or(0, <[u8]>::len);
            *processed += 1;
            if context.slice.check_steps() {
                break;
            }
        }
        context.slice.charge_rows(bytes / BYTES_PER_ROW);
        Ok(())
    }

    /// Takes the next writes from the sorter, and looks for duplicates of their keys.
    fn sort_and_check(&mut self, table: &TableDef, context: &ExecContext<'_>) -> SqlResult<()> {
        let BulkDml { sorter, writes, duplicate, .. } = self;
        let mut note_duplicate = |number: u32, write: &RowWrite| {
            if duplicate.as_ref().is_none_or(|(first, _)| number < *first) {
                *duplicate = Some((number, write.clone()));
            }
        };
        let (start, mut numbers) = (writes.len(), Vec::new());
        writes.reserve_exact(sorter.pushed() - start);
        sorter.drain(table.id, 3 * context.slice.batch_rows(), &mut |number, write| match writes
            .last()
        {
            Some(last) if last.bucket == write.bucket && last.key == write.key => {
                note_duplicate(number, &write);
            }
            _ => {
                numbers.push(number);
                writes.push(write);
            }
        });
        context.slice.charge_rows(numbers.len().max(1));
        // A hidden key is random, so no stored row has it.
        let may_exist = matches!(self.kind, BulkKind::Insert) && hidden_key(table).is_none();
        if !may_exist || numbers.is_empty() {
            return Ok(());
        }
        let keys: Vec<_> = writes[start..].iter().map(|new| (new.bucket, &new.key[..])).collect();
        let probe = KeyProbe { keys: &keys, reads_table: sorter.pushed() > RECORDED_KEYS_MAX };
        for at in context.reader.existing_keys(table, probe)? {
            note_duplicate(numbers[at], &writes[start + at]);
        }
        Ok(())
    }
}

impl BulkKind<'_> {
    /// Returns the location and the new row, encoded in `buffer`, for the decoded `source` row.
    fn write_of<'b>(
        self,
        source: Row,
        buffer: &'b mut Vec<u8>,
        changes: &WriteSet<'_>,
        context: &ExecContext<'_>,
    ) -> SqlResult<(RowLocation, Option<&'b [u8]>)> {
        let width = changes.table().columns.len();
        let mut new = match self {
            BulkKind::Insert => source,
            BulkKind::Update(plan) => {
                apply_assignments(&source, width, &plan.assignments, context)?
            }
            BulkKind::Delete => return Ok((changes.locate(&source[..width])?, None)),
        };
        changes.complete_row(&mut new, context)?;
        let location = changes.locate(&new)?;
        buffer.clear();
        changes.layout().encode(&new, buffer)?;
        Ok((location, Some(buffer)))
    }
}

/// Returns the builder of the rows, in the layout `target`, that `kind` derives from those of `scan`.
fn builder_for_scan(kind: BulkKind<'_>, scan: &TableScan, target: &RowLayout) -> RowBuilder {
    let stored = |at: usize| usize::from(scan.columns[at]);
    let copies = (0..target.len()).map(|at| (at, column_of(&scan.layout, stored(at))));
    let assignments = match kind {
        BulkKind::Update(plan) => &plan.assignments[..],
        BulkKind::Insert | BulkKind::Delete => &[],
    };
    let assignments = assignments.iter().cloned().map(|(column, mut expr)| {
        expr.rewrite(&mut |expr| {
            if let Expr::Column { index, .. } = expr {
                *index = stored(*index);
            }
        });
        (usize::from(column), expr)
    });
    RowBuilder::new(copies.chain(assignments), &scan.layout, target)
}

/// Converts the value `expr` of a column with the modifier `typmod` from an expression over parameters
/// to one over a packed row. The parser of the row has already applied the modifier.
fn over_packed_row(expr: Expr, typmod: i32) -> Expr {
    let is_applied =
        |input: &Expr, to| matches!(input, Expr::Param { ty, .. } if (*ty, typmod) == to);
    let mut expr = match expr {
        Expr::Cast { input, ty, typmod, .. } if is_applied(&input, (ty, typmod)) => *input,
        expr => expr,
    };
    expr.rewrite(&mut |expr| {
        if let Expr::Param { index, ty } = *expr {
            *expr = Expr::column(index, ty);
        }
    });
    expr
}

/// Returns the hidden column that completes the primary key of a table that declares none.
fn hidden_key(table: &TableDef) -> Option<usize> {
    table.primary_key.iter().map(|column| usize::from(*column)).find(|at| table.columns[*at].hidden)
}

/// Returns the error for the inserted row of `write`, whose primary key is not unique.
fn unique_violation(
    write: &RowWrite,
    changes: &WriteSet<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<SqlError> {
    let row = RowRef::new(changes.layout(), write.row.as_deref().unwrap_or_default())?.datums()?;
    let location = (write.bucket, write.key.to_vec());
    let conflict = Conflict { arbiter: Arbiter::PrimaryKey, location, row, is_own_write: false };
    Ok(changes.unique_violation(&conflict, &conflict.row, context))
}
