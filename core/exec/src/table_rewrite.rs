//! Rewrites and validates the existing rows of a table for `ALTER TABLE`.
//!
//! Each row is read, recomputed if its columns change, and checked against the new constraints.
//! Violations use PostgreSQL's wording for rows that existed before the constraint.

use std::sync::Arc;
use std::task::Poll;

use basalt_base::{BucketId, CatalogVersion, SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_plan::{Arbiter, RowCheckStep, layout_of};
use basalt_types::row::RowLayout;
use basalt_types::schema::{ForeignKeyDef, TableRef};
use basalt_types::sequence::SequenceValue;
use basalt_types::{Datum, RowRef, RowWrite, SqlType};
use bytes::Bytes;

use super::operator::{Row, eval_exprs};
use super::{CommandTag, ExecContext};
use crate::constraint_errors;
use crate::foreign_key::ParentKey;
use crate::foreign_key_values::KeyTypes;
use crate::storage_reader::{KeyRange, ScanPosition, ScanRequest, ScanSource};
use crate::write_set::{RowLocation, WriteSet};

/// A conversion of a table's rows from its old definition to a new one.
pub struct TableRewrite {
    from: TableRef,
    from_layout: Arc<RowLayout>,
    into: TableRef,
    layout: Arc<RowLayout>,
    columns: Vec<Expr>,
    pub sequence_columns: Vec<SequenceColumn>,
    checks: Vec<RowCheckStep>,
    /// Whether any rewritten row belongs in a different bucket than before.
    pub redistributes: bool,
}

/// A column that is filled from a sequence during a table rewrite.
pub struct SequenceColumn {
    pub column: usize,
    pub sequence: TableRef,
    /// The current state of the sequence.
    pub state: SequenceValue,
}

impl TableRewrite {
    /// Creates a rewrite. `columns` computes a row of `into` from a row of `from`. If it is empty,
    /// rows are only validated.
    ///
    /// # Errors
    /// XX001 if a stored constraint expression cannot be decoded.
    pub fn new(from: TableRef, into: TableRef, columns: Vec<Expr>) -> SqlResult<TableRewrite> {
        let checks =
            RowCheckStep::for_constraints(&into)?.into_iter().zip(&into.constraints.checks);
        let validated = checks.filter(|(_, def)| def.is_validated).map(|(check, _)| check);
        let checks = RowCheckStep::for_generated_columns(&into)?.into_iter().chain(validated);
        let checks = checks.chain(RowCheckStep::for_domains(&into)?).collect();
        let (from_layout, layout) = (layout_of(&from), layout_of(&into));
        Ok(TableRewrite {
            from,
            from_layout,
            into,
            layout,
            columns,
            sequence_columns: Vec::new(),
            checks,
            redistributes: false,
        })
    }

    /// Returns the catalog version of the old table definition.
    pub fn old_version(&self) -> CatalogVersion {
        self.from.version
    }

    /// Scans up to `limit` more rows and returns the writes for the rewritten rows whose bucket
    /// satisfies `is_local`.
    ///
    /// # Errors
    /// Fails if a row does not satisfy the new definition.
    pub fn next(
        &mut self,
        position: &mut ScanPosition,
        limit: usize,
        context: &ExecContext<'_>,
        is_local: &dyn Fn(BucketId) -> bool,
    ) -> SqlResult<Vec<RowWrite>> {
        let source = ScanSource::AllBuckets;
        let request = ScanRequest {
            table: &self.from,
            source,
            range: KeyRange::default(),
            skips_validation: false,
            filter: None,
        };
        let mut found = Vec::new();
        context.reader.scan(&request, position, limit, &mut found)?;
        self.write(found, context, is_local)
    }

    /// Rewrites the given encoded rows and returns the writes for the rows whose new bucket
    /// satisfies `is_local`.
    ///
    /// # Errors
    /// Fails if a row does not satisfy the new definition.
    pub fn write(
        &mut self,
        found: Vec<Bytes>,
        context: &ExecContext<'_>,
        is_local: &dyn Fn(BucketId) -> bool,
    ) -> SqlResult<Vec<RowWrite>> {
        let mut changes = WriteSet::new(&self.into, &self.layout, &self.checks);
        for bytes in found {
            if self.columns.is_empty() {
                // Decode with the new layout, in which added columns read as NULL.
                let mut row = RowRef::new(&self.layout, &bytes)?.datums()?;
                changes
                    .complete_row(&mut row, context)
                    .map_err(constraint_errors::for_existing_row)?;
                continue;
            }
            let old = RowRef::new(&self.from_layout, &bytes)?.datums()?;
            let (bucket, _) =
                WriteSet::new(&self.from, &self.from_layout, &[]).locate(&old, context)?;
            let mut row = eval_exprs(self.columns.iter(), &old, context)?;
            for serial in &mut self.sequence_columns {
                row[serial.column] = serial.next(&self.into)?;
            }
            changes.complete_row(&mut row, context).map_err(constraint_errors::for_existing_row)?;
            let location = changes.locate(&row, context)?;
            self.redistributes |= location.0 != bucket;
            if is_local(location.0) {
                put(row, location, &mut changes, context)?;
            }
        }
        match changes.finish(CommandTag::Insert(0), context.slice) {
            Poll::Ready(outcome) => Ok(outcome.writes),
            Poll::Pending => Err(SqlError::internal("execution yielded in an unlimited slice")),
        }
    }
}

/// A validation of a table's existing rows against a new foreign key.
pub struct FkValidator {
    /// The child table's definition as storage currently knows it.
    stored: TableRef,
    /// The child table's new definition, which may have more columns.
    child: TableRef,
    child_layout: Arc<RowLayout>,
    parent: TableRef,
    parent_layout: Arc<RowLayout>,
    key: ForeignKeyDef,
}

impl FkValidator {
    pub fn new(
        stored: TableRef,
        child: TableRef,
        parent: TableRef,
        key: ForeignKeyDef,
    ) -> FkValidator {
        let (child_layout, parent_layout) = (layout_of(&child), layout_of(&parent));
        FkValidator { stored, child, child_layout, parent, parent_layout, key }
    }

    /// Checks up to `limit` more rows of the referencing table against the foreign key, starting at
    /// the scan `position` and advancing it. Fails with 23503 if a row references a missing parent
    /// row.
    pub fn next(
        &self,
        position: &mut ScanPosition,
        limit: usize,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let FkValidator { stored, child, parent, key, .. } = self;
        let source = ScanSource::AllBuckets;
        let request = ScanRequest {
            table: stored,
            source,
            range: KeyRange::default(),
            skips_validation: false,
            filter: None,
        };
        let mut found = Vec::new();
        context.reader.scan(&request, position, limit, &mut found)?;
        let arbiter = match parent.indexes.iter().position(|index| index.id == key.index) {
            Some(at) => Arbiter::Index(at),
            None => Arbiter::PrimaryKey,
        };
        let parents = ParentKey {
            rows: &WriteSet::new(parent, &self.parent_layout, &[]),
            columns: &key.referenced,
            arbiter,
            types: &KeyTypes::new(child, &key.columns, parent, &key.referenced),
            match_full: key.match_full,
        };
        for bytes in found {
            let row = RowRef::new(&self.child_layout, &bytes)?.datums()?;
            let values: Vec<Datum> =
                key.columns.iter().map(|column| row[usize::from(*column)].clone()).collect();
            if !parents.is_satisfied_by(&values, context)? {
                return Err(constraint_errors::no_parent(
                    child,
                    parent,
                    &key.name,
                    &key.columns,
                    &row,
                ));
            }
        }
        Ok(())
    }
}

fn put(
    row: Row,
    location: RowLocation,
    changes: &mut WriteSet<'_>,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    match changes.conflict(&location, &row, context)? {
        Some(conflict) => Err(changes.duplicate_key_error(conflict.arbiter, &row)),
        None => changes.put(location, &row, context).map(drop),
    }
}

impl SequenceColumn {
    fn next(&mut self, table: &TableRef) -> SqlResult<Datum> {
        let Some(def) = self.sequence.sequence() else {
            return Err(SqlError::internal(format!(
                "\"{}\" is not a sequence",
                self.sequence.name
            )));
        };
        let last = def.next(&self.sequence.name, self.state)?;
        self.state = SequenceValue { last, is_called: true };
        // The sequence has the column's type, so its values are in range.
        Ok(match table.columns[self.column].ty {
            SqlType::Int2 => Datum::Int2(last as i16),
            SqlType::Int4 => Datum::Int4(last as i32),
            _ => Datum::Int8(last),
        })
    }
}
