//! The changes of one statement, before they become writes.
//!
//! [`Changes`] lies over the snapshot like a sheet: a row it holds is the row's new state (or its
//! deletion), everything else is as the reader says. Uniqueness is decided against both. An UPDATE
//! takes all its rows out first and puts the new ones in at the end, so the order of rows never
//! matters: `UPDATE t SET id = id + 1` works, as the SQL standard asks.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::task::Poll;

use basalt_base::{BucketId, SqlError, SqlResult};
use basalt_expr::domain_violation;
use basalt_plan::{Arbiter, Check};
use basalt_types::schema::{ColumnIndex, IndexDef, TableDef};
use basalt_types::{Datum, RowLayout, RowRef, RowWrite};
use bytes::Bytes;

use super::key::{bucket, check_length, prefix_range, primary_key, unique_prefix};
use super::operator::Row;
use super::reader::{ScanPosition, ScanRequest, ScanSource};
use super::{CommandTag, ExecContext, ExecOutcome, Slice, violation};

/// Where a row is: its bucket and primary key.
pub type Place = (BucketId, Vec<u8>);

/// Changes that become writes in the time that a row takes to be looked at.
const CHANGES_A_STEP: usize = 2;

/// Rows looked at in one go when a unique index is probed.
const PROBE_ROWS: usize = 16;

/// The changes of a statement to one table.
pub struct Changes<'a> {
    table: &'a TableDef,
    layout: &'a RowLayout,
    checks: &'a [Check],
    rows: BTreeMap<Place, Option<Bytes>>,
    /// Per unique index, in the table's order: keys of rows that the statement put, and where.
    uniques: Vec<BTreeMap<Vec<u8>, Place>>,
    /// Rows that got another primary key: where they were, and where they are.
    moved: BTreeMap<Place, Place>,
    /// The same the other way round.
    origins: BTreeMap<Place, Place>,
    /// What has been taken from `rows` at the end.
    writes: Vec<RowWrite>,
}

impl Changes<'_> {
    /// Frees up to `count` of the rows that it keeps; `false` once there are none.
    pub fn free(&mut self, count: usize) -> bool {
        (0..count).all(|_| {
            let unique = self.uniques.iter_mut().find_map(BTreeMap::pop_first);
            let row = (self.rows.pop_first(), self.writes.pop());
            let moved = (self.moved.pop_first(), self.origins.pop_first());
            unique.is_some() || row != (None, None) || moved != (None, None)
        })
    }
}

/// A row that is in the way of a new one.
#[derive(Debug)]
pub struct Conflict {
    pub arbiter: Arbiter,
    pub place: Place,
    /// Its values.
    pub row: Vec<Datum>,
    /// Whether this same statement put it there.
    pub is_ours: bool,
}

impl<'a> Changes<'a> {
    pub fn new(table: &'a TableDef, layout: &'a RowLayout, checks: &'a [Check]) -> Changes<'a> {
        let uniques = table.indexes.iter().map(|_| BTreeMap::new()).collect();
        Changes {
            table,
            layout,
            checks,
            rows: BTreeMap::new(),
            uniques,
            moved: BTreeMap::new(),
            origins: BTreeMap::new(),
            writes: Vec::new(),
        }
    }

    /// These changes, with what is checked of those to come.
    pub fn checked_as(self, other: Changes<'a>) -> Changes<'a> {
        Changes { checks: other.checks, ..self }
    }

    /// The place of a row with these values.
    pub fn place(&self, row: &[Datum], context: &ExecContext<'_>) -> SqlResult<Place> {
        let count = || context.reader.bucket_count(self.table);
        let bucket = bucket(self.table, count, |column| &row[usize::from(column)])?;
        Ok((bucket, primary_key(self.table, row)?))
    }

    pub fn table(&self) -> &'a TableDef {
        self.table
    }

    /// The next place behind `after` that changes.
    pub fn next_place(&self, after: Option<&Place>) -> Option<Place> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.rows.range((start, Bound::Unbounded)).next().map(|(place, _)| place.clone())
    }

    /// Notes that a row has another place now.
    pub fn note_move(&mut self, from: Place, to: Place) {
        self.origins.insert(to.clone(), from.clone());
        self.moved.insert(from, to);
    }

    /// Where the row is now that was at this place, if it has another one.
    pub fn destination_of(&self, place: &Place) -> Option<&Place> {
        self.moved.get(place)
    }

    /// Where the row was before that is at this place now, if it had another one.
    pub fn origin_of(&self, place: &Place) -> Option<&Place> {
        self.origins.get(place)
    }

    /// Whether the row that was at this place has another one now.
    pub fn has_left(&self, place: &Place) -> bool {
        self.moved.contains_key(place)
    }

    /// The row at a place before the statement.
    pub fn stored_row(&self, place: &Place, context: &ExecContext<'_>) -> SqlResult<Option<Row>> {
        let stored = context.reader.get(self.table, place.0, &place.1)?;
        stored.map(|bytes| RowRef::new(self.layout, &bytes)?.datums()).transpose()
    }

    /// The row at a place as the statement has it now.
    pub fn current_row(&self, place: &Place, context: &ExecContext<'_>) -> SqlResult<Option<Row>> {
        Ok(self.row_at(place, context)?.map(|found| found.row))
    }

    /// Whether there is a row now with the values that `row` has in the columns of a key.
    pub fn has_row_with(
        &self,
        key: Arbiter,
        row: &Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        match key {
            Arbiter::PrimaryKey => {
                let place = self.place(row, context)?;
                match self.rows.get(&place) {
                    Some(changed) => Ok(changed.is_some()),
                    None => context.reader.has_row(self.table, place.0, &place.1),
                }
            }
            Arbiter::Index(at) => {
                Ok(self.conflict_in_index(at, None, row, None, context)?.is_some())
            }
        }
    }

    /// Gives a row new values, as an UPDATE does; gives its place.
    pub fn renew(
        &mut self,
        place: Place,
        old: &Row,
        mut new: Row,
        context: &ExecContext<'_>,
    ) -> SqlResult<Place> {
        self.complete_row(&mut new, context)?;
        let new_place = self.place(&new, context)?;
        let conflict = if new_place == place {
            self.unique_conflict(&place, &new, Some(old), context)?
        } else {
            self.delete(place.clone(), context)?;
            self.note_move(place, new_place.clone());
            self.conflict(&new_place, &new, context)?
        };
        if let Some(conflict) = conflict {
            return Err(self.violation(&conflict, &new, context));
        }
        self.put(new_place.clone(), &new, context)?;
        Ok(new_place)
    }

    /// Whether the statement already changed the row at this place.
    pub fn has(&self, place: &Place) -> bool {
        self.rows.contains_key(place)
    }

    /// Whether the statement has put a row there.
    pub fn puts(&self, place: &Place) -> bool {
        matches!(self.rows.get(place), Some(Some(_)))
    }

    pub fn delete(&mut self, place: Place, context: &ExecContext<'_>) -> SqlResult<()> {
        context.memory.take_key(&place.1)?;
        self.rows.insert(place, None);
        Ok(())
    }

    /// Puts a row that conflicts with nothing, or that takes the place of its older self.
    pub fn put(&mut self, place: Place, row: &[Datum], context: &ExecContext<'_>) -> SqlResult<()> {
        let mut bytes = Vec::new();
        self.layout.encode(row, &mut bytes)?;
        context.memory.take(2 * place.1.len() + bytes.len())?;
        for (index, keys) in self.table.indexes.iter().zip(&mut self.uniques) {
            if index.unique
                && let Some(key) = unique_prefix(self.table, index, row)?
            {
                check_length(&key)?;
                keys.insert(key, place.clone());
            }
        }
        self.rows.insert(place, Some(bytes.into()));
        Ok(())
    }

    /// The first row in the way of `row` at `place`: by primary key, then by unique index.
    pub fn conflict(
        &self,
        place: &Place,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        if let Some(found) = self.row_at(place, context)? {
            return Ok(Some(found));
        }
        self.unique_conflict(place, row, None, context)
    }

    /// The row in the way of `row` at `place` by this key alone.
    pub fn conflict_in(
        &self,
        arbiter: Arbiter,
        place: &Place,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        match arbiter {
            Arbiter::PrimaryKey => self.row_at(place, context),
            Arbiter::Index(at) => self.conflict_in_index(at, None, row, None, context),
        }
    }

    /// The first row other than the one at `place` that has the same key in a unique index.
    /// `before` are the values the row had: an index whose key did not change is not probed.
    pub fn unique_conflict(
        &self,
        place: &Place,
        row: &[Datum],
        before: Option<&[Datum]>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        for at in 0..self.table.indexes.len() {
            let found = self.conflict_in_index(at, Some(place), row, before, context)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// As [`Changes::unique_conflict`], in one index, which need not be unique. `except`: the row that `row`
    /// takes the place of.
    fn conflict_in_index(
        &self,
        at: usize,
        except: Option<&Place>,
        row: &[Datum],
        before: Option<&[Datum]>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        let index = &self.table.indexes[at];
        if !index.unique || basalt_runtime::canary!(SkipUniqueCheck) {
            return Ok(None);
        }
        let Some(key) = unique_prefix(self.table, index, row)? else { return Ok(None) };
        if let Some(other) = self.uniques[at].get(&key)
            && Some(other) != except
            && self.puts(other)
            && let Some(found) = self.row_at(other, context)?
        {
            return Ok(Some(Conflict { arbiter: Arbiter::Index(at), ..found }));
        }
        let unchanged = match before {
            Some(before) => unique_prefix(self.table, index, before)?.as_ref() == Some(&key),
            None => false,
        };
        if unchanged { Ok(None) } else { self.probe(at, index, key, except, context) }
    }

    /// The row at a place as the statement sees it now.
    fn row_at(&self, place: &Place, context: &ExecContext<'_>) -> SqlResult<Option<Conflict>> {
        let (bytes, is_ours) = match self.rows.get(place) {
            Some(Some(bytes)) => (bytes.clone(), true),
            Some(None) => return Ok(None),
            None => match context.reader.get(self.table, place.0, &place.1)? {
                Some(bytes) => (bytes, false),
                None => return Ok(None),
            },
        };
        let row = RowRef::new(self.layout, &bytes)?.datums()?;
        Ok(Some(Conflict { arbiter: Arbiter::PrimaryKey, place: place.clone(), row, is_ours }))
    }

    /// Looks for a stored row with this key in a unique index. Rows that the statement changed are
    /// passed over: their new keys are in `uniques`.
    fn probe(
        &self,
        at: usize,
        index: &IndexDef,
        key: Vec<u8>,
        except: Option<&Place>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        let source = ScanSource::Index(index.id);
        let request = ScanRequest {
            table: self.table,
            source,
            range: prefix_range(key),
            is_unchecked: false,
            filter: None,
        };
        let mut position = ScanPosition::default();
        while !position.done {
            let mut found = Vec::new();
            context.reader.scan(&request, &mut position, PROBE_ROWS, &mut found)?;
            for bytes in found {
                let row = RowRef::new(self.layout, &bytes)?.datums()?;
                let place = self.place(&row, context)?;
                if Some(&place) != except && !self.has(&place) {
                    let arbiter = Arbiter::Index(at);
                    return Ok(Some(Conflict { arbiter, place, row, is_ours: false }));
                }
            }
        }
        Ok(None)
    }

    /// The outcome of the statement, as soon as all of its changes have become writes. Nothing may be changed after
    /// the first call.
    pub fn finish(&mut self, tag: CommandTag, slice: &Slice) -> Poll<ExecOutcome> {
        if self.writes.is_empty() {
            self.writes.reserve_exact(self.rows.len());
        }
        // Trees are taken apart piece by piece: to drop one with a million rows takes longer than a slice.
        while self.take_some() {
            slice.look_at(1);
            if slice.is_spent() {
                return Poll::Pending;
            }
        }
        Poll::Ready(ExecOutcome { tag, writes: std::mem::take(&mut self.writes) })
    }

    /// Makes writes of some changes, about as much work as looking at a row; `false` once nothing is left.
    fn take_some(&mut self) -> bool {
        let table = self.table.id;
        for _ in 0..CHANGES_A_STEP {
            if let Some(((bucket, key), row)) = self.rows.pop_first() {
                self.writes.push(RowWrite { table, bucket, key: key.into(), row });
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

    /// Gives a new row the values of its generated columns.
    ///
    /// # Errors
    /// Those of their expressions; `23502` or `23514` for a row that violates a constraint which no other row is needed for.
    pub fn complete_row(&self, row: &mut Row, context: &ExecContext<'_>) -> SqlResult<()> {
        for check in self.checks {
            let Some(column) = check.generates else { break };
            row[usize::from(column)] = check.condition.eval(row, &context.eval)?;
        }
        self.check_row(row, context)
    }

    fn check_row(&self, row: &Row, context: &ExecContext<'_>) -> SqlResult<()> {
        let columns = self.table.columns.iter().zip(row);
        if let Some((column, _)) = columns.into_iter().find(|(c, v)| !c.nullable && v.is_null()) {
            return Err(violation::not_null(self.table, &column.name, row));
        }
        for check in self.checks.iter().filter(|check| check.generates.is_none()) {
            if check.condition.eval(row, &context.eval)? == Datum::Bool(false) {
                return Err(match &check.domain {
                    Some(domain) => {
                        let constraint = Some(&*check.name).filter(|name| !name.is_empty());
                        domain_violation(domain, constraint)
                    }
                    None => violation::check(self.table, &check.name, row),
                });
            }
        }
        Ok(())
    }

    /// `23505` for a conflict of `row` with one that is there.
    pub fn violation(
        &self,
        conflict: &Conflict,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlError {
        let (bucket, key) = &conflict.place;
        context.reader.note_conflict(self.table, *bucket, key);
        let (name, columns) = self.key(conflict.arbiter);
        violation::unique(self.table, name, &columns, row)
    }

    /// `23505` for a conflict of `row` with one that was there as well.
    pub fn duplicated(&self, arbiter: Arbiter, row: &[Datum]) -> SqlError {
        let (name, columns) = self.key(arbiter);
        violation::duplicated(self.table, name, &columns, row)
    }

    /// Name and columns of a unique key.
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
