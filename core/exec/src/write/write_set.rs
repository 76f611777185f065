//! The write set of one statement: its buffered row changes and the enforcement of unique keys.
//!
//! A [`WriteSet`] overlays the snapshot with one [`ChangeMap`] for the rows of a table, and one for
//! each unique or global index. Two new rows with the same key fail at once. The snapshot is
//! normally searched for the new keys after the last row, in key order, which visits each bucket
//! once and needs few round trips. The order of the rows thus causes no conflicts: `UPDATE t SET id
//! = id + 1` succeeds, as the SQL standard requires.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use basalt_base::{BucketId, SqlError, SqlResult};
use basalt_plan::procedural::ConflictTarget;
use basalt_plan::{Arbiter, Arbiters, Prepared, RowLock};
use basalt_types::schema::TableDef;
use basalt_types::{Datum, RowRef, RowWrite};
use bytes::Bytes;

use super::change_map::{ChangeMap, UncheckedKey};
use super::change_order::{ChangeOrder, KeyReuse, RowOrder};
use super::row_rules::{ROUTING_ROWS, RowLocation, RowRules};
use super::unique_key::UniqueKey;
use crate::carried_values::CarriedValues;
use crate::operator::Row;
use crate::remote::prefetch;
use crate::{ConstraintLocks, ExecContext, Reader};

/// The number of bytes that can be buffered for the time slice cost of reading a row.
const BYTES_PER_ROW: usize = 256;
/// The number of changed rows per table that are locked before an error or a referential action.
const EARLY_LOCKS_MAX: usize = 100;

/// An insert, update or delete of one row.
#[derive(Clone, Copy)]
pub struct Change<'r> {
    /// The values of the row before and after the change, or `None` if it does not exist then.
    pub old: Option<&'r [Datum]>,
    pub new: Option<&'r [Datum]>,
    /// The encoding of the new row, if it is known. `old` and `new` then need only the columns of
    /// unique keys, global indexes and foreign keys.
    pub encoded: Option<&'r [u8]>,
    /// The new version, in this table's columns, of a row that is deleted because an update has
    /// moved it to another partition.
    pub moved: Option<&'r [Datum]>,
}

impl<'r> Change<'r> {
    pub fn new(old: Option<&'r [Datum]>, new: Option<&'r [Datum]>) -> Change<'r> {
        Change { old, new, encoded: None, moved: None }
    }
}

/// The time at which the snapshot is searched for the unique keys of a new row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyCheck {
    /// As the row is written.
    Immediate,
    /// In [`WriteSets::check_keys`], which must run before the write set is read.
    Batched,
}

/// An existing row that has the same unique key as a new row.
pub struct Conflict {
    /// The first unique key in which the rows are equal.
    pub key: Arbiter,
    pub location: RowLocation,
    pub row: Row,
}

/// The write sets of a statement, at most one per table, and the locks that its checks rely on.
#[derive(Default)]
pub struct WriteSets<'p> {
    tables: VecDeque<WriteSet<'p>>,
    pub locks: ConstraintLocks,
    /// A counter that orders the rows of a [merged](basalt_plan::TableAccess::is_merged) statement
    /// across its partitions, or `None` for any other statement.
    merged_rank: Option<u32>,
}

/// The writes that have left the write sets.
#[derive(Default)]
pub struct DrainedWrites {
    pub writes: Vec<RowWrite>,
    /// The orders of the first `writes`.
    pub orders: Vec<RowOrder>,
}

impl DrainedWrites {
    /// Keeps only the first `count` writes.
    pub fn truncate(&mut self, count: usize) {
        self.writes.truncate(count);
        self.orders.truncate(count);
    }
}

/// The buffered changes of one statement to one table.
pub struct WriteSet<'p> {
    rules: RowRules<'p>,
    rows: ChangeMap,
    /// The changed entries of each index, by position. Indexes without changes may be missing.
    indexes: Vec<ChangeMap>,
    /// The number of changes so far.
    count: u32,
    /// The earliest row that the running batched check has found to duplicate a stored key.
    duplicate: Option<(Arbiter, UncheckedKey)>,
    /// The reused buffers for the encoded primary key and row of a change.
    buffers: (Vec<u8>, Vec<u8>),
    order: ChangeOrder,
    /// The rank of the next change, if the statement is merged.
    merged_rank: Option<u32>,
}

impl<'p> WriteSets<'p> {
    pub fn new(prepared: &Prepared) -> WriteSets<'p> {
        WriteSets { merged_rank: prepared.access.is_merged.then_some(0), ..WriteSets::default() }
    }

    /// Returns the write set for the table of `rules`.
    pub fn of(&mut self, rules: RowRules<'p>) -> &mut WriteSet<'p> {
        let known = self.tables.iter().position(|set| set.rules.table.id == rules.table.id);
        let position = known.unwrap_or(self.tables.len());
        if known.is_none() {
            self.tables.push_back(WriteSet::new(rules));
        }
        let set = &mut self.tables[position];
        if let Some(rank) = &mut self.merged_rank {
            *rank += 1;
            set.merged_rank = Some(*rank);
        }
        set
    }

    /// Returns whether the table of `rules` has a row that equals `row` in the columns of `key`. If
    /// so, records that the row must be locked as the parent of a foreign key.
    pub fn lock_parent(
        &mut self,
        rules: RowRules<'p>,
        key: Arbiter,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let Some(entry) = UniqueKey::new(rules, key).locate(row)? else { return Ok(false) };
        self.lock_parent_at(rules, key, entry, context)
    }

    /// Like [`WriteSets::lock_parent`], for the row that has this `entry` in `key`.
    pub fn lock_parent_at(
        &mut self,
        rules: RowRules<'p>,
        key: Arbiter,
        entry: RowLocation,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        let set = self.tables.iter().find(|set| set.rules.table.id == rules.table.id);
        let is_indexed = key != Arbiter::PrimaryKey && rules.table.has_global_indexes();
        let found = match set {
            Some(set) => set.find_entry(key, entry, context)?,
            None => UniqueKey::new(rules, key).find_stored(entry, context)?,
        };
        let Some((bucket, key)) = found else { return Ok(false) };
        if set.is_none_or(|set| set.rows.get(bucket, &key).is_none()) {
            // An index entry can point to another replica set, which has the row's locks. Reading
            // the row makes a statement that runs on one replica set notice that.
            if is_indexed && !context.reader.is_remote() {
                context.reader.has_row(rules.table, bucket, &key)?;
            }
            self.locks.insert((rules.table.id, bucket, key));
        }
        Ok(true)
    }

    /// Searches the snapshot for the keys of all [batched](KeyCheck::Batched) changes.
    ///
    /// # Errors
    /// 23505 for the first row, in the order of writing, that duplicates a stored key.
    pub fn check_keys(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        for set in &mut self.tables {
            ready!(set.check_keys(context))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Reports the rows that a failed statement would have written. PostgreSQL waits for their
    /// locks before it checks their keys, and the statement may succeed on their next versions.
    pub fn lock_before_error(&self, reader: &dyn Reader) {
        for set in self.tables.iter().rev() {
            let changes_keys = set.indexes.iter().any(|index| index.count() > 0);
            for (bucket, change) in set.rows.changes().take(EARLY_LOCKS_MAX) {
                let mode = match (change.removes_stored, &change.value) {
                    (false, _) => RowLock::Instant,
                    (true, Some(_)) if !changes_keys => RowLock::NoKeyUpdate,
                    (true, _) => RowLock::Update,
                };
                reader.lock_before_error(set.rules.table, bucket, change.key, mode);
            }
        }
    }

    /// Selects the first rows that the statement has removed so far for locking. A coordinator
    /// buffers writes by replica set, and could otherwise wait for the child of a parent that turns
    /// out not to be removed.
    pub fn lock_removed_rows(&self, reader: &dyn Reader) -> SqlResult<()> {
        for set in &self.tables {
            for (bucket, change) in set.rows.changes().take(EARLY_LOCKS_MAX) {
                if change.removes_stored && change.value.is_none() {
                    reader.lock_row(set.rules.table, bucket, change.key, RowLock::Update.into())?;
                }
            }
        }
        Ok(())
    }

    /// Selects the first stored rows for locking whose changes also reach a global index. A
    /// coordinator buffers writes by replica set, and could otherwise hold an index entry while it
    /// waits for the row, whose holder needs that entry.
    pub fn lock_indexed_rows(&self, reader: &dyn Reader) -> SqlResult<()> {
        for set in self.tables.iter().filter(|set| set.rules.table.has_global_indexes()) {
            let changes_keys = set.indexes.iter().any(|index| index.count() > 0);
            for (bucket, change) in set.rows.changes().take(EARLY_LOCKS_MAX) {
                let mode = match (change.removes_stored, &change.value) {
                    (true, None) => RowLock::Update,
                    (true, Some(_)) if changes_keys => RowLock::NoKeyUpdate,
                    _ => continue,
                };
                reader.lock_row(set.rules.table, bucket, change.key, mode.into())?;
            }
        }
        Ok(())
    }

    /// Computes the [ranks](super::change_order) of the changes, which must be complete.
    ///
    /// # Errors
    /// As [`ChangeOrder::sort`].
    pub fn rank_changes(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        for set in &mut self.tables {
            ready!(set.order.sort(set.rules.table, context))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Moves a few changes to `writes`, in the order of bucket and key. The tables follow each
    /// other in the order of their first use, so the rows of a command are locked before those of
    /// its referential actions. Returns the number of changes, or `None` if none were left.
    pub fn drain_some(&mut self, writes: &mut DrainedWrites) -> Option<usize> {
        loop {
            if let Some(count) = self.tables.front_mut()?.drain_some(writes) {
                return Some(count);
            }
            self.tables.pop_front();
        }
    }
}

impl<'p> WriteSet<'p> {
    fn new(rules: RowRules<'p>) -> WriteSet<'p> {
        let (rows, indexes, buffers, order, merged_rank) = Default::default();
        WriteSet { rules, rows, indexes, count: 0, duplicate: None, buffers, order, merged_rank }
    }

    fn changes(&self, key: Arbiter) -> Option<&ChangeMap> {
        match key {
            Arbiter::PrimaryKey => Some(&self.rows),
            Arbiter::Index(position) => self.indexes.get(position),
        }
    }

    fn changes_mut(&mut self, key: Arbiter) -> &mut ChangeMap {
        let Arbiter::Index(position) = key else { return &mut self.rows };
        if self.indexes.len() <= position {
            self.indexes.resize_with(position + 1, ChangeMap::default);
        }
        &mut self.indexes[position]
    }

    /// Keeps the transaction from committing if logical decoding would show these changes.
    pub fn mark_unordered(&mut self) {
        self.order = ChangeOrder::Undecoded { is_unknown: true };
    }

    /// Returns whether the statement has updated or deleted the stored row at `location`.
    pub fn has_removed(&self, (bucket, key): &RowLocation) -> bool {
        self.rows.get(*bucket, key).is_some_and(|change| change.removes_stored)
    }

    /// Returns whether the statement has written the row that is now at `location`.
    pub fn has_written(&self, (bucket, key): &RowLocation) -> bool {
        self.rows.get(*bucket, key).is_some_and(|change| change.value.is_some())
    }

    /// Returns the row at `location` with this statement's changes applied.
    pub fn current_row(
        &self,
        location: &RowLocation,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Row>> {
        let Some(change) = self.rows.get(location.0, &location.1) else {
            return self.rules.stored_row(location, context);
        };
        change.value.map(|row| RowRef::new(self.rules.layout, row)?.datums()).transpose()
    }

    /// Returns the location of the current row that equals `row` in the columns of `arbiter`.
    fn find(
        &self,
        arbiter: Arbiter,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<RowLocation>> {
        let Some(entry) = UniqueKey::new(self.rules, arbiter).locate(row)? else { return Ok(None) };
        self.find_entry(arbiter, entry, context)
    }

    /// Returns the location of the current row that has this `entry` in the key `arbiter`, if any.
    fn find_entry(
        &self,
        arbiter: Arbiter,
        entry: RowLocation,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<RowLocation>> {
        let unique = UniqueKey::new(self.rules, arbiter);
        match self.changes(arbiter).and_then(|changes| changes.get(entry.0, &entry.1)) {
            Some(change) => change.value.map(|value| unique.target(entry, value)).transpose(),
            None => unique.find_stored(entry, context),
        }
    }

    /// Returns the first current row that the new `row` conflicts with in one of `arbiters`, or in
    /// any unique key for `None`.
    pub fn conflict(
        &self,
        arbiters: Option<Arbiters>,
        row: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        self.conflict_with(arbiters, row, None, context)
    }

    /// Like [`WriteSet::conflict`], but abbreviates the `carried` values of a stored row.
    fn conflict_with(
        &self,
        arbiters: Option<Arbiters>,
        row: &[Datum],
        carried: Option<&CarriedValues<'_>>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Conflict>> {
        let read = |location: &RowLocation| match carried {
            Some(carried) if self.rows.get(location.0, &location.1).is_none() => {
                let copy = |row: &[u8]| {
                    let abbreviated = carried.abbreviate_conflict(self.rules.table.id, row);
                    Bytes::from(abbreviated.unwrap_or_else(|| row.to_vec()))
                };
                let stored =
                    context.reader.get_with(self.rules.table, location.0, &location.1, &copy)?;
                stored.map(|row| RowRef::new(self.rules.layout, &row)?.datums()).transpose()
            }
            _ => self.current_row(location, context),
        };
        for key in unique_keys(self.rules.table) {
            let location = match key {
                _ if arbiters.is_some_and(|arbiters| !arbiters.contains(key)) => None,
                Arbiter::PrimaryKey => Some(self.rules.locate(row)?),
                Arbiter::Index(_) => self.find(key, row, context)?,
            };
            // If an index entry is outdated and its row is gone, the statement fails validation.
            if let Some(location) = location
                && let Some(row) = read(&location)?
            {
                return Ok(Some(Conflict { key, location, row }));
            }
        }
        Ok(None)
    }

    /// Returns whether [`WriteSet::insert_unless_conflict`] would fail with 23505.
    pub fn violates_other_key(
        &self,
        row: &[Datum],
        target: ConflictTarget,
        context: &ExecContext<'_>,
    ) -> SqlResult<bool> {
        Ok(target.arbiters.is_some()
            && unique_keys(self.rules.table).count() > 1
            && self.conflict(target.arbiters, row, context)?.is_none()
            && self.conflict(None, row, context)?.is_some())
    }

    /// Inserts `row`, or returns the row that it conflicts with in `target`, with its `carried`
    /// values abbreviated.
    ///
    /// # Errors
    /// 23505 for a conflict in another unique key.
    pub(crate) fn insert_unless_conflict(
        &mut self,
        row: &[Datum],
        target: ConflictTarget,
        carried: Option<&CarriedValues<'_>>,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<Row>> {
        let Some(conflict) = self.conflict_with(target.arbiters, row, carried, context)? else {
            let inserted = self.apply(Change::new(None, Some(row)), KeyCheck::Immediate, context);
            if let (Err(_), Some(arbiters)) = (&inserted, target.arbiters) {
                // If another transaction commits this value, the row is not inserted at all.
                for key in arbiters.iter() {
                    UniqueKey::new(self.rules, key).lock_entry_before_error(row, context)?;
                }
            }
            return inserted.map(|()| None);
        };
        let Conflict { key: found_in, location, row: existing } = conflict;
        if target.lock.is_some() {
            // PostgreSQL checks the keys in order, and waits for an uncommitted row in each.
            let earlier = unique_keys(self.rules.table).take_while(|key| *key != found_in);
            for key in earlier.filter(|key| target.arbiters.is_none_or(|all| all.contains(*key))) {
                let unique = UniqueKey::new(self.rules, key);
                if let (Some(table), Some(entry)) = (unique.entry_table(), unique.locate(row)?) {
                    context.reader.lock_row(table, entry.0, &entry.1, RowLock::Instant.into())?;
                }
            }
        }
        // Even if the row stays as it is, the decision must not rest on a version that another
        // transaction is replacing.
        if let Some(mode) = target.lock
            && !self.has_written(&location)
        {
            context.reader.lock_row(self.rules.table, location.0, &location.1, mode.into())?;
        }
        Ok(Some(existing))
    }

    /// Buffers `change`, whose new row must have passed its own constraints.
    ///
    /// # Errors
    /// 23505 for a duplicate key, 54000 if a key or row is too large, and 53200.
    pub fn apply(
        &mut self,
        change: Change<'_>,
        check: KeyCheck,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let (Change { old, new, .. }, rules) = (change, self.rules);
        self.count = self.count.saturating_add(1);
        let in_place = old.zip(new).filter(|(old, new)| rules.has_same_key(old, new));
        if let (Some(old), None) = (old, in_place) {
            self.remove_key(Arbiter::PrimaryKey, rules.locate(old)?, context)?;
            if new.is_some() {
                self.order.add_move(rules.table, self.count, context)?;
            }
        }
        if let Some(rank) = self.merged_rank {
            self.order.add_ranked(rules.table, self.count, rank, context)?;
        }
        if let Some(row) = new {
            let (mut key, mut buffer) = std::mem::take(&mut self.buffers);
            let bucket = rules.locate_into(row, &mut key)?;
            buffer.clear();
            if change.encoded.is_none() {
                rules.layout.encode(row, &mut buffer)?;
            }
            let (value, replaces) = (change.encoded.unwrap_or(&buffer), in_place.is_some());
            let replaces = replaces || skips_unique_check(change);
            let entry = NewEntry { bucket, key: &key, value, row, replaces };
            self.add_key(Arbiter::PrimaryKey, entry, check, context)?;
            self.buffers = (key, buffer);
        }
        for arbiter in indexes_with_entries(rules.table) {
            let is_unchanged = match in_place {
                Some((old, new)) => UniqueKey::new(rules, arbiter).has_same_entry(old, new)?,
                None => false,
            };
            if !is_unchanged {
                self.apply_to_index(arbiter, change, check, context)?;
            }
        }
        Ok(())
    }

    fn apply_to_index(
        &mut self,
        arbiter: Arbiter,
        change: Change<'_>,
        check: KeyCheck,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let unique = UniqueKey::new(self.rules, arbiter);
        context.slice.charge_rows(1);
        if let Some(old) = change.old
            && let Some(location) = unique.locate(old)?
        {
            match unique.incomplete_entries() {
                Some(entries) => self.remove_own_entry(arbiter, entries, location, old, context)?,
                None => self.remove_key(arbiter, location, context)?,
            }
        }
        let Some(row) = change.new else { return Ok(()) };
        let Some((bucket, key)) = unique.locate(row)? else { return Ok(()) };
        crate::key_encoding::check_length(&key)?;
        let (key, value) = (&key[..], &unique.index_value(row)?[..]);
        let replaces = skips_unique_check(change);
        self.add_key(arbiter, NewEntry { bucket, key, value, row, replaces }, check, context)
    }

    /// Removes the entry at `location` from the index table `entries` of an invalid index, unless
    /// it belongs to another row with the same key as `old`.
    ///
    /// The entry is written in either case, even if it is absent or stays the same. Its lock keeps
    /// other transactions from changing the answer before this one commits.
    #[cold]
    fn remove_own_entry(
        &mut self,
        arbiter: Arbiter,
        entries: &TableDef,
        location: RowLocation,
        old: &[Datum],
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let (rules, (bucket, key)) = (self.rules, &location);
        let unique = UniqueKey::new(rules, arbiter);
        let stored = context.reader.get(entries, *bucket, key)?;
        context.memory.reserve(2 * key.len() + stored.as_ref().map_or(0, |entry| entry.len()))?;
        let mut entry = self.changes_mut(arbiter).entry(*bucket, key, 0);
        let change = entry.get();
        // A key that the statement has added without a check does not hide the stored entry.
        let is_visible =
            change.unchecked_row.is_none() && (change.removes_stored || change.value.is_some());
        let current = if is_visible { change.value.map(Bytes::copy_from_slice) } else { stored };
        let owner = current.as_ref().map(|value| unique.target(location.clone(), value));
        let own = rules.locate(old)?;
        if owner.transpose()?.is_none_or(|owner| owner == own) {
            entry.change.remove();
        } else if let Some(value) = current.filter(|_| entry.change.value.is_none()) {
            entry.set_value(&value);
            entry.change.removes_stored = true;
        }
        Ok(())
    }

    fn remove_key(
        &mut self,
        arbiter: Arbiter,
        (bucket, key): RowLocation,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let number = self.count;
        let mut entry = self.changes_mut(arbiter).entry(bucket, &key, 0);
        let reuse = KeyReuse::of(&mut entry, number, true);
        entry.change.remove();
        self.add_reuse(reuse, arbiter, bucket, context)?;
        context.memory.reserve_key(&key)
    }

    #[inline]
    fn add_reuse(
        &mut self,
        reuse: Option<KeyReuse>,
        arbiter: Arbiter,
        bucket: BucketId,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let Some(reuse) = reuse else { return Ok(()) };
        let row_bucket = (arbiter == Arbiter::PrimaryKey).then_some(bucket);
        self.order.add_reuse(self.rules.table, reuse, row_bucket, context)
    }

    fn add_key(
        &mut self,
        arbiter: Arbiter,
        new: NewEntry<'_>,
        check: KeyCheck,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let (NewEntry { bucket, key, value, row, replaces }, rules, number) =
            (new, self.rules, self.count);
        context.memory.reserve(2 * key.len() + value.len())?;
        context.slice.charge_rows(value.len() / BYTES_PER_ROW);
        let changes = self.changes_mut(arbiter);
        let mut entry = changes.entry(bucket, key, value.len());
        let reuse = KeyReuse::of(&mut entry, number, false);
        if replaces {
            entry.change.remove();
        }
        if entry.change.value.is_some() {
            return Err(UniqueKey::new(rules, arbiter).violation(row));
        }
        entry.set_value(value);
        // A hidden key has enough random bits that no stored row has it.
        let is_random = || arbiter == Arbiter::PrimaryKey && rules.hidden_key().is_some();
        let is_free =
            entry.change.removes_stored || u64::from(number) > ROUTING_ROWS && is_random();
        if !is_free && check == KeyCheck::Immediate {
            UniqueKey::new(rules, arbiter).require_absent((bucket, key.to_vec()), row, context)?;
        } else if !is_free {
            entry.change.unchecked_row = Some(number);
            changes.note_unchecked();
        }
        self.add_reuse(reuse, arbiter, bucket, context)
    }

    fn check_keys(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        while self.rows.has_unchecked() || self.indexes.iter().any(ChangeMap::has_unchecked) {
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
            self.check_batch(context)?;
        }
        let Some((arbiter, duplicate)) = self.duplicate.take() else { return Poll::Ready(Ok(())) };
        let (unique, entry) =
            (UniqueKey::new(self.rules, arbiter), (duplicate.bucket, duplicate.key.to_vec()));
        let missing = || SqlError::internal("a duplicate key has no row in the write set");
        let change = self.changes(arbiter).and_then(|changes| changes.get(entry.0, &entry.1));
        let value = change.and_then(|change| change.value).ok_or_else(missing)?;
        let location = unique.target(entry.clone(), value)?;
        let row = self.current_row(&location, context)?.ok_or_else(missing)?;
        // This lookup tells the reader which stored row caused the error.
        unique.require_absent(entry, &row, context)?;
        Poll::Ready(Err(unique.violation(&row)))
    }

    /// Checks the next keys of the table and of each index, whose remote reads share a round trip.
    fn check_batch(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        let (rules, mut batches) = (self.rules, Vec::new());
        for arbiter in [Arbiter::PrimaryKey].into_iter().chain(indexes_with_entries(rules.table)) {
            let changes = self.changes_mut(arbiter);
            let limit = prefetch::window_rows(context).min(changes.count());
            let keys = changes.take_unchecked(limit);
            context.slice.charge_rows(keys.len().max(limit / 16));
            UniqueKey::new(rules, arbiter).announce(&keys, context);
            batches.push((arbiter, keys));
        }
        for (arbiter, mut keys) in batches {
            let stored =
                UniqueKey::new(rules, arbiter).stored_among(&keys, self.rows.count(), context)?;
            let Some(first) = stored.into_iter().min_by_key(|at| keys[*at].row) else { continue };
            // PostgreSQL checks the keys of one row in the order of the indexes.
            let found = (keys[first].row, arbiter);
            if self.duplicate.as_ref().is_none_or(|(arbiter, key)| found < (key.row, *arbiter)) {
                self.duplicate = Some((arbiter, keys.swap_remove(first)));
            }
        }
        Ok(())
    }

    fn drain_some(&mut self, output: &mut DrainedWrites) -> Option<usize> {
        if self.rows.count() > 0 {
            output.writes.reserve(self.rows.count());
            return append_writes(self.rules.table, &mut self.rows, &mut self.order, output);
        }
        let Some(position) = self.indexes.iter().position(|changes| changes.count() > 0) else {
            return self.order.free_some();
        };
        let changes = &mut self.indexes[position];
        // Storage maintains the local indexes itself.
        match UniqueKey::new(self.rules, Arbiter::Index(position)).entry_table() {
            Some(table) => append_writes(table, changes, &mut ChangeOrder::default(), output),
            None => changes.pop_leaf(|_, _| ()),
        }
    }
}

/// A row or index entry to add to a [`ChangeMap`].
struct NewEntry<'r> {
    bucket: BucketId,
    key: &'r [u8],
    value: &'r [u8],
    /// The values of the row, for error messages.
    row: &'r [Datum],
    /// Whether the entry is a new version of the current one.
    replaces: bool,
}

/// Returns the primary key and the unique indexes of `table`.
fn unique_keys(table: &TableDef) -> impl Iterator<Item = Arbiter> {
    let indexes = table.indexes.iter().enumerate().filter(|(_, index)| index.unique);
    std::iter::once(Arbiter::PrimaryKey)
        .chain(indexes.map(|(position, _)| Arbiter::Index(position)))
}

/// Returns the indexes of `table` that are unique or have an index table.
pub(super) fn indexes_with_entries(table: &TableDef) -> impl Iterator<Item = Arbiter> {
    let indexes = table.indexes.iter().enumerate();
    indexes
        .filter(|(_, index)| index.unique || table.global_index(index.id).is_some())
        .map(|(position, _)| Arbiter::Index(position))
}

/// Removes the first few `changes`, and appends those that have an effect or an `order` to the
/// output. Returns the number of removed changes, or `None` if none were left.
fn append_writes(
    table: &TableDef,
    changes: &mut ChangeMap,
    order: &mut ChangeOrder,
    DrainedWrites { writes, orders }: &mut DrainedWrites,
) -> Option<usize> {
    changes.pop_leaf(|bucket, change| {
        match order.take(bucket, &change) {
            RowOrder::Independent if change.value.is_none() && !change.removes_stored => return,
            RowOrder::Independent => {}
            order => {
                orders.resize(writes.len(), RowOrder::Independent);
                orders.push(order);
            }
        }
        writes.push(RowWrite {
            table: table.id,
            bucket,
            key: change.key,
            row: change.value.map(Into::into),
        });
    })
}

/// Returns whether a planted bug treats the new keys of `change` as free.
#[inline(always)]
fn skips_unique_check(change: Change<'_>) -> bool {
    change.old.is_some() && basalt_runtime::canary!(SkipUpdateUniqueCheck)
}
