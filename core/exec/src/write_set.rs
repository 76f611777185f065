//! The write set of one statement: its buffered row changes and their constraint checks.
//!
//! A [`WriteSet`] overlays the snapshot. An entry holds the new version of a row or its deletion,
//! and all other rows come from the reader. Uniqueness is checked against the combination. An
//! UPDATE of key columns first removes all its old rows and then inserts the new ones, so row order
//! never matters: `UPDATE t SET id = id + 1` succeeds, as the SQL standard requires.

use std::cell::RefCell;
use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;
use std::task::Poll;

use basalt_base::{BucketId, SqlError, SqlResult};
use basalt_expr::domain_violation;
use basalt_plan::{Arbiter, CheckKind, RowCheckStep};
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{Datum, RowLayout, RowRef, RowWrite};
use bytes::Bytes;

use super::operator::Row;
use super::{CommandTag, ExecContext, ExecOutcome, Slice};
use crate::constraint_locks::{ConstraintLock, ConstraintLocks};
use crate::global_index::{EntryChanges, IndexTable};
use crate::key_encoding::{bucket, check_length, prefix_range, primary_key, unique_prefix};
use crate::storage_reader::{ScanPosition, ScanRequest, ScanSource};
use crate::{constraint_errors, prefetch};

/// The location of a row: its bucket and encoded primary key.
pub type RowLocation = (BucketId, Vec<u8>);

/// The number of buffered changes that can be converted to writes for the time slice cost of
/// reading one row.
const CHANGES_PER_STEP: usize = 2;

/// The number of rows fetched per call when probing a unique index.
const PROBE_ROWS: usize = 16;

/// The buffered changes of one statement to one table.
pub struct WriteSet<'a> {
    table: &'a TableDef,
    layout: &'a RowLayout,
    checks: &'a [RowCheckStep],
    rows: BTreeMap<RowLocation, Option<Bytes>>,
    /// For each index of the table, the unique keys of the rows written so far and their locations.
    /// Empty for non-unique indexes.
    uniques: Vec<BTreeMap<Vec<u8>, RowLocation>>,
    global_entries: EntryChanges,
    /// The old and new locations of rows whose primary key changed.
    moved: BTreeMap<RowLocation, RowLocation>,
    /// The inverse of `moved`, from new location to old.
    origins: BTreeMap<RowLocation, RowLocation>,
    /// The writes that [`WriteSet::finish`] has drained from `rows` so far, or those of the batch path.
    writes: Vec<RowWrite>,
    /// The locks in this table that the constraint checks so far rely on.
    locks: RefCell<ConstraintLocks>,
}

impl WriteSet<'_> {
    /// Frees up to `count` buffered rows, so that a large write set can be dropped in time slices.
    /// Returns false once it is empty.
    pub fn free(&mut self, count: usize) -> bool {
        (0..count).all(|_| {
            let unique = self.uniques.iter_mut().find_map(BTreeMap::pop_first);
            let row = (self.rows.pop_first(), self.writes.pop());
            let moved = (self.moved.pop_first(), self.origins.pop_first());
            let lock = self.locks.get_mut().pop_first();
            self.global_entries.free_one()
                || unique.is_some()
                || lock.is_some()
                || row != (None, None)
                || moved != (None, None)
        })
    }
}

/// An existing row that has the same unique key as a new row.
#[derive(Debug)]
pub struct Conflict {
    pub arbiter: Arbiter,
    pub location: RowLocation,
    /// The values of the existing row.
    pub row: Vec<Datum>,
    /// Whether the current statement wrote the existing row.
    pub is_own_write: bool,
}

impl<'a> WriteSet<'a> {
    pub fn new(
        table: &'a TableDef,
        layout: &'a RowLayout,
        checks: &'a [RowCheckStep],
    ) -> WriteSet<'a> {
        let uniques = table.indexes.iter().map(|_| BTreeMap::new()).collect();
        WriteSet {
            table,
            layout,
            checks,
            rows: BTreeMap::new(),
            uniques,
            global_entries: EntryChanges::default(),
            moved: BTreeMap::new(),
            origins: BTreeMap::new(),
            writes: Vec::new(),
            locks: RefCell::default(),
        }
    }

    /// Returns this write set with its row constraint checks replaced by those of `other`, so that
    /// another part of the statement can continue writing to the same table.
    pub fn with_checks_of(self, other: WriteSet<'a>) -> WriteSet<'a> {
        WriteSet { checks: other.checks, ..self }
    }

    /// Computes the bucket and encoded primary key of a row.
    pub fn locate(&self, row: &[Datum]) -> SqlResult<RowLocation> {
        let bucket = bucket(self.table, |column| &row[usize::from(column)])?;
        Ok((bucket, primary_key(self.table, row)?))
    }

    /// Returns a statement's first new `row`, with a hidden key whose bucket the reader prefers if
    /// that key alone distributes the table. A transaction that appends to a log then needs no
    /// further replica set. Later rows keep their random keys, so bulk loads spread evenly.
    pub fn place_nearby(&self, mut row: Row, context: &ExecContext<'_>) -> SqlResult<Row> {
        let &[column] = self.table.distribution_columns() else { return Ok(row) };
        let column = usize::from(column);
        let (true, &Datum::Uuid(key)) = (self.table.columns[column].hidden, &row[column]) else {
            return Ok(row);
        };
        for offset in 0..u128::from(self.table.buckets().count()) {
            let key = Datum::Uuid(u128::from_be_bytes(key).wrapping_add(offset).to_be_bytes());
            if context.reader.prefers_bucket(bucket(self.table, |_| &key)?) {
                row[column] = key;
                break;
            }
        }
        Ok(row)
    }

    pub fn table(&self) -> &'a TableDef {
        self.table
    }

    pub fn layout(&self) -> &'a RowLayout {
        self.layout
    }

    /// Returns whether [`WriteSet::complete_row`] does more than check NOT NULL constraints.
    pub fn has_checks(&self) -> bool {
        !self.checks.is_empty()
    }

    /// Removes and returns the changed rows, for the batch path to continue with them.
    pub fn take_rows(&mut self) -> BTreeMap<RowLocation, Option<Bytes>> {
        std::mem::take(&mut self.rows)
    }

    /// Sets all changes of the statement to the table, in bucket and key order. Only
    /// [`WriteSet::finish`] sees them.
    pub fn set_sorted_writes(&mut self, writes: Vec<RowWrite>) {
        assert!(self.rows.is_empty() && self.writes.is_empty(), "rows are written on both paths");
        self.writes = writes;
    }

    /// Returns the location of the next row that the statement has changed, in bucket and key
    /// order, starting past `after` or from the beginning for `None`. Returns `None` if there are
    /// no more.
    pub fn next_location(&self, after: Option<&RowLocation>) -> Option<RowLocation> {
        self.changes_after(after).next().map(|(location, _)| location.clone())
    }

    /// Iterates over the changed rows past the location `after`, or over all of them for `None`, in
    /// bucket and key order. Each has its new encoding, or `None` if it was deleted.
    pub fn changes_after(
        &self,
        after: Option<&RowLocation>,
    ) -> btree_map::Range<'_, RowLocation, Option<Bytes>> {
        self.rows.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    /// Returns the encoded row that the statement has written at `location`, if any.
    pub fn written_row(&self, location: &RowLocation) -> Option<&Bytes> {
        self.rows.get(location)?.as_ref()
    }

    /// Announces the reads that will check the keys of the new `row`, whose generated columns need
    /// not be computed yet. `arbiter` is the key, if any, that is also checked before the others.
    pub fn announce_insert(&self, row: &Row, arbiter: Option<Arbiter>, context: &ExecContext<'_>) {
        prefetch::announce(context, |context| self.check_insert(row, arbiter, context));
    }

    /// Announces the reads of the existing rows that the new `rows` conflict with in global indexes.
    /// The rows must have been [announced](WriteSet::announce_insert).
    pub fn announce_conflicts(
        &self,
        rows: &[Row],
        arbiter: Option<Arbiter>,
        context: &ExecContext<'_>,
    ) {
        if self.table.has_global_indexes() {
            prefetch::announce_indexed_rows(context, |context| {
                rows.iter().for_each(|row| drop(self.check_insert(row, arbiter, context)));
            });
        }
    }

    fn check_insert(
        &self,
        row: &Row,
        arbiter: Option<Arbiter>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        let mut row = row.clone();
        self.generate_columns(&mut row, context)?;
        if self.table.primary_key.iter().any(|column| row[usize::from(*column)].is_null()) {
            return Ok(None);
        }
        let location = self.locate(&row)?;
        if let Some(arbiter) = arbiter {
            self.conflict_in(arbiter, &location, &row, context)?;
        }
        self.conflict(&location, &row, context)
    }

    /// Records that a row's primary key changed, moving it from `from` to `to`.
    pub fn record_move(&mut self, from: RowLocation, to: RowLocation) {
        self.origins.insert(to.clone(), from.clone());
        self.moved.insert(from, to);
    }

    /// Returns the new location of the row that was at `location`, or `None` if it did not move.
    pub fn destination_of(&self, location: &RowLocation) -> Option<&RowLocation> {
        self.moved.get(location)
    }

    /// Returns the old location of the row now at `location`, or `None` if it did not move.
    pub fn origin_of(&self, location: &RowLocation) -> Option<&RowLocation> {
        self.origins.get(location)
    }

    /// Returns whether the row that was at `location` has moved to another primary key.
    pub fn has_moved(&self, location: &RowLocation) -> bool {
        self.moved.contains_key(location)
    }

    /// Returns the row at `location` in the snapshot, ignoring this statement's changes.
    pub fn stored_row(
        &self,
        location: &RowLocation,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Row>> {
        let stored = context.reader.get(self.table, location.0, &location.1)?;
        stored.map(|bytes| RowRef::new(self.layout, &bytes)?.datums()).transpose()
    }

    /// Returns the row at `location` with this statement's changes applied.
    pub fn current_row(
        &self,
        location: &RowLocation,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Row>> {
        Ok(self.row_at(location, context)?.map(|found| found.row))
    }

    /// Returns whether a row exists, with this statement's changes applied, that equals `row` in
    /// the columns of the unique `key`. If so, records that the row must be locked as the parent of
    /// a foreign key.
    pub fn has_row_with(
        &self,
        key: Arbiter,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let found = match key {
            Arbiter::PrimaryKey => {
                let location = self.locate(row)?;
                let exists = match self.rows.get(&location) {
                    Some(changed) => changed.is_some(),
                    None => context.reader.has_row(self.table, location.0, &location.1)?,
                };
                exists.then_some(location)
            }
            Arbiter::Index(at) => self.locate_in_index(at, row, context)?,
        };
        let Some(location) = found else { return Ok(false) };
        if !self.is_changed(&location) {
            self.require_lock((self.table.id, location.0, location.1));
        }
        Ok(true)
    }

    /// Returns the location of the row that has the same key as `row` in the unique index at position
    /// `at`, with this statement's changes applied.
    fn locate_in_index(
        &self,
        at: usize,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<RowLocation>> {
        let index = &self.table.indexes[at];
        // The entry of a global index is proof enough, so a remote row need not be fetched.
        let Some(hidden) = IndexTable::of(self.table, index).filter(|_| context.reader.is_remote())
        else {
            return Ok(self
                .conflict_in_index(at, None, row, None, context)?
                .map(|row| row.location));
        };
        let Some(key) = unique_prefix(self.table, index, row)? else { return Ok(None) };
        if let Some(own) = self.uniques[at].get(&key).filter(|own| self.has_written(own)) {
            return Ok(Some(own.clone()));
        }
        let stored = hidden.find(&hidden.locate_key_of(row)?, context)?;
        Ok(stored.filter(|location| !self.is_changed(location)))
    }

    /// Records a lock in this table that a constraint check relies on.
    pub fn require_lock(&self, lock: ConstraintLock) {
        self.locks.borrow_mut().insert(lock);
    }

    /// Takes the locks that the constraint checks so far rely on.
    pub fn take_locks(&self) -> ConstraintLocks {
        self.locks.take()
    }

    /// Replaces the row at `location` with `new`, checking its constraints immediately. Returns the
    /// new location, which differs if the primary key changed.
    pub fn update(
        &mut self,
        location: RowLocation,
        old: &Row,
        mut new: Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<RowLocation> {
        self.complete_row(&mut new, context)?;
        let new_location = self.locate(&new)?;
        let is_in_place = new_location == location;
        let conflict = if is_in_place {
            self.unique_conflict(&location, &new, Some(old), context)?
        } else {
            self.delete(location.clone(), old, context)?;
            self.record_move(location, new_location.clone());
            self.conflict(&new_location, &new, context)?
        };
        if let Some(conflict) = conflict {
            return Err(self.unique_violation(&conflict, &new, context));
        }
        self.put(new_location.clone(), is_in_place.then_some(old), &new, context)?;
        Ok(new_location)
    }

    /// Returns whether the statement has already written or deleted the row at `location`.
    pub fn is_changed(&self, location: &RowLocation) -> bool {
        self.rows.contains_key(location)
    }

    /// Returns whether the statement has written a row at `location` and not deleted it since.
    pub fn has_written(&self, location: &RowLocation) -> bool {
        matches!(self.rows.get(location), Some(Some(_)))
    }

    /// Buffers the deletion of the row at `location`, which is currently `old`.
    pub fn delete(
        &mut self,
        location: RowLocation,
        old: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        self.global_entries.record(self.table, Some(old), None, context)?;
        context.memory.reserve_key(&location.1)?;
        self.rows.insert(location, None);
        Ok(())
    }

    /// Buffers an insert, or an in-place update of the row `old`. The caller must have checked for
    /// unique conflicts.
    pub fn put(
        &mut self,
        location: RowLocation,
        old: Option<&[Datum]>,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let mut bytes = Vec::new();
        self.layout.encode(row, &mut bytes)?;
        context.memory.reserve(2 * location.1.len() + bytes.len())?;
        for (index, keys) in self.table.indexes.iter().zip(&mut self.uniques) {
            if index.unique
                && let Some(key) = unique_prefix(self.table, index, row)?
            {
                check_length(&key)?;
                keys.insert(key, location.clone());
            }
        }
        self.rows.insert(location, Some(bytes.into()));
        self.global_entries.record(self.table, old, Some(row), context)
    }

    /// Returns the first row that conflicts with inserting `row` at `location`, checking the
    /// primary key and then each unique index.
    pub fn conflict(
        &self,
        location: &RowLocation,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        if let Some(found) = self.row_at(location, context)? {
            return Ok(Some(found));
        }
        self.unique_conflict(location, row, None, context)
    }

    /// Returns the existing row, if any, that conflicts with inserting `row` at `location`. Only
    /// `arbiter`, which is the primary key or one unique index, is checked.
    pub fn conflict_in(
        &self,
        arbiter: Arbiter,
        location: &RowLocation,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        match arbiter {
            Arbiter::PrimaryKey => self.row_at(location, context),
            Arbiter::Index(at) => self.conflict_in_index(at, None, row, None, context),
        }
    }

    /// Returns the first row, other than the one at `location`, that has the same key as `row` in a
    /// unique index. `before` holds the row's old values: the snapshot is not probed for an index
    /// whose key is unchanged.
    pub fn unique_conflict(
        &self,
        location: &RowLocation,
        row: &[Datum],
        before: Option<&[Datum]>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        for at in 0..self.table.indexes.len() {
            let found = self.conflict_in_index(at, Some(location), row, before, context)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Returns an existing row that has the same key as `row` in the table's index at position
    /// `at`, or `None` if there is none or the index is not unique. For an update, `except` is the
    /// location of the replaced row, which is ignored, and `before` holds its old values, so that
    /// the snapshot is not searched for an unchanged key.
    fn conflict_in_index(
        &self,
        at: usize,
        except: Option<&RowLocation>,
        row: &[Datum],
        before: Option<&[Datum]>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        let index = &self.table.indexes[at];
        if !index.unique {
            return Ok(None);
        }
        let Some(key) = unique_prefix(self.table, index, row)? else { return Ok(None) };
        if let Some(other) = self.uniques[at].get(&key)
            && Some(other) != except
            && self.has_written(other)
            && let Some(found) = self.row_at(other, context)?
        {
            return Ok(Some(Conflict { arbiter: Arbiter::Index(at), ..found }));
        }
        let unchanged = match before {
            Some(before) => unique_prefix(self.table, index, before)?.as_ref() == Some(&key),
            None => false,
        };
        if unchanged {
            return Ok(None);
        }
        let Some(hidden) = IndexTable::of(self.table, index) else {
            return self.probe(at, row, key, except, context);
        };
        let stored = hidden.find(&hidden.locate_key_of(row)?, context)?;
        let other = stored.filter(|other| Some(other) != except && !self.is_changed(other));
        // If the entry is outdated and its row is gone, the statement fails validation.
        let found = other.map_or(Ok(None), |other| self.row_at(&other, context))?;
        Ok(found.map(|found| Conflict { arbiter: Arbiter::Index(at), ..found }))
    }

    /// Returns the current row at `location`, if any, as a primary key conflict.
    fn row_at(
        &self,
        location: &RowLocation,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        let (bytes, is_own_write) = match self.rows.get(location) {
            Some(Some(bytes)) => (bytes.clone(), true),
            Some(None) => return Ok(None),
            None => match context.reader.get(self.table, location.0, &location.1)? {
                Some(bytes) => (bytes, false),
                None => return Ok(None),
            },
        };
        let row = RowRef::new(self.layout, &bytes)?.datums()?;
        Ok(Some(Conflict {
            arbiter: Arbiter::PrimaryKey,
            location: location.clone(),
            row,
            is_own_write,
        }))
    }

    /// Searches the snapshot for a row with the encoded `key`, which `row` has in the local unique
    /// index at position `at`. Ignores the row at `except`, and rows that the statement has changed,
    /// whose new keys are checked separately.
    fn probe(
        &self,
        at: usize,
        row: &[Datum],
        key: Vec<u8>,
        except: Option<&RowLocation>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        let (table, index) = (self.table, &self.table.indexes[at]);
        let is_confined =
            !table.distribution_columns().is_empty() && table.is_distribution_key_in(index);
        let bucket = is_confined.then(|| bucket(table, |column| &row[usize::from(column)]));
        let source = ScanSource::new(Some(index.id), bucket.transpose()?);
        let request = ScanRequest {
            table: self.table,
            source,
            range: prefix_range(key),
            skips_validation: false,
            filter: None,
        };
        let mut position = ScanPosition::default();
        while !position.done {
            let mut found = Vec::new();
            context.reader.scan(&request, &mut position, PROBE_ROWS, &mut found)?;
            for bytes in found {
                let row = RowRef::new(self.layout, &bytes)?.datums()?;
                let location = self.locate(&row)?;
                if Some(&location) != except && !self.is_changed(&location) {
                    let arbiter = Arbiter::Index(at);
                    return Ok(Some(Conflict { arbiter, location, row, is_own_write: false }));
                }
            }
        }
        Ok(None)
    }

    /// Converts the buffered changes to storage writes and returns them with the command `tag` as
    /// the statement's outcome. Returns `Pending` if the time `slice` runs out first. The write set
    /// must not be modified after the first call.
    pub fn finish(&mut self, tag: CommandTag, slice: &Slice) -> Poll<ExecOutcome> {
        if self.writes.is_empty() {
            self.writes.reserve_exact(self.rows.len());
        }
        // Drain the maps incrementally, because dropping a million entries takes longer than a
        // slice.
        while self.drain_step() {
            slice.charge_rows(1);
            if slice.is_exhausted() {
                return Poll::Pending;
            }
        }
        let writes = std::mem::take(&mut self.writes);
        Poll::Ready(ExecOutcome { tag, writes, locks: self.take_locks() })
    }

    /// Converts a few buffered row changes to writes or, once none remain, frees a few entries of
    /// the auxiliary maps. One call costs about as much as reading a row. Returns false once
    /// everything is drained.
    fn drain_step(&mut self) -> bool {
        let table = self.table.id;
        for _ in 0..CHANGES_PER_STEP {
            if let Some(((bucket, key), row)) = self.rows.pop_first() {
                self.writes.push(RowWrite { table, bucket, key: key.into(), row });
            } else if self.global_entries.drain_one(self.table, &mut self.writes) {
                continue;
            } else if let Some(keys) = self.uniques.last_mut() {
                if keys.pop_first().is_none() {
                    self.uniques.pop();
                }
            } else if self.moved.pop_first().is_none() && self.origins.pop_first().is_none() {
                return false;
            }
        }
        true
    }

    /// Computes the generated columns of a new row and checks its NOT NULL, CHECK and domain
    /// constraints.
    ///
    /// # Errors
    /// 23502 or 23514 for a violated constraint, and any error from evaluating the expressions.
    pub fn complete_row(&self, row: &mut Row, context: &ExecContext<'_>) -> SqlResult<()> {
        self.generate_columns(row, context)?;
        self.check_row(row, context)
    }

    /// Computes the generated columns of `row`.
    pub fn generate_columns(&self, row: &mut Row, context: &ExecContext<'_>) -> SqlResult<()> {
        for check in self.checks {
            let Some(column) = check.generates else { break };
            row[usize::from(column)] = check.condition.eval(row, &context.eval)?;
        }
        Ok(())
    }

    /// Checks the policies and constraints of a `row` whose generated columns are computed.
    pub fn check_row(&self, row: &Row, context: &ExecContext<'_>) -> SqlResult<()> {
        for check in self.checks.iter().filter(|check| check.kind == CheckKind::Policy) {
            if !check.condition.eval_condition(row, &context.eval)? {
                return Err(constraint_errors::policy(&check.name));
            }
        }
        let columns = self.table.columns.iter().zip(row);
        if let Some((column, _)) = columns.into_iter().find(|(c, v)| !c.nullable && v.is_null()) {
            return Err(constraint_errors::not_null(self.table, &column.name, row));
        }
        let is_constraint =
            |of: &&RowCheckStep| of.generates.is_none() && of.kind != CheckKind::Policy;
        for check in self.checks.iter().filter(is_constraint) {
            if check.condition.eval(row, &context.eval)? == Datum::Bool(false) {
                return Err(match &check.domain {
                    Some(domain) => {
                        let constraint = Some(&*check.name).filter(|name| !name.is_empty());
                        domain_violation(domain, constraint)
                    }
                    None if check.kind == CheckKind::Partition => {
                        constraint_errors::partition(self.table, row)
                    }
                    None => constraint_errors::check(self.table, &check.name, row),
                });
            }
        }
        Ok(())
    }

    /// Returns the unique violation (23505) for a new `row` that collides with the existing row in
    /// `conflict`. Also reports the existing row to the reader, because the failure is not final if
    /// a concurrent transaction is about to change that row.
    pub fn unique_violation(
        &self,
        conflict: &Conflict,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlError {
        let (bucket, key) = &conflict.location;
        context.reader.note_conflict(self.table, *bucket, key);
        let (name, columns) = self.key(conflict.arbiter);
        constraint_errors::unique(self.table, name, &columns, row)
    }

    /// Returns the name and columns of a unique key.
    fn key(&self, arbiter: Arbiter) -> (&str, Vec<ColumnIndex>) {
        match arbiter {
            Arbiter::PrimaryKey => (&self.table.primary_key_name, self.table.primary_key.clone()),
            Arbiter::Index(at) => {
                let index = &self.table.indexes[at];
                (&index.name, index.declared_columns().iter().map(|c| c.column).collect())
            }
        }
    }
}
