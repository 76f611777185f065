//! Flushes, which move a table's write buffer to its files.
//!
//! ```text
//!   scan the buffer ─► write the indexes ─► install ─► evict
//!   rows are written; index entries are collected and sorted
//! ```
//! Every step but the installation runs in time slices. The table can be changed or dropped between
//! them, and a flush that is abandoned before its installation has no effect. A table must not have
//! two flushes at once, or a flush and an [`IndexBuildStep`](super::IndexBuildStep).

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::{BucketId, LogIndex, TableId, Timestamp};
use basalt_expr::index_expression::ExpressionMeter;
use basalt_lsm::{Access, FileSpace, LsmError, RunWriter, SortedFile};
use basalt_runtime::WorkKind;
use itertools::{EitherOrBoth, Itertools};

use super::files::{ColdTable, IndexFiles, IndexValue, TableHandle, index_value, row_key};
use super::read::{ColdReader, ColdWait};
use crate::dropped_buckets::{KeyPosition, keys_after};
use crate::inline_key::{Key, KeyRef};
use crate::mvcc_tree::VersionChain;
use crate::sorted_runs::SortedRuns;
use crate::store::Store;
use crate::table::Table;
use crate::version::AsOf;

/// The number of further keys whose replaced rows are requested together with a missing one.
const LOOKAHEAD_KEYS: usize = 64;
/// The number of index entries that are sorted at once, which takes about as long as a short slice.
const SORTED_ENTRIES: usize = 512;

/// The limits on the position up to which a table is flushed.
#[derive(Clone, Copy, Debug)]
pub struct FlushHorizon {
    /// The position of the last applied entry, which is committed.
    pub applied: AsOf,
    /// Whether the flush may pass the readers at whose snapshot the previous flush stopped.
    pub may_pass_readers: bool,
    /// Whether the flush may be the first of staged intents. Their commit then passes all readers.
    pub may_stage: bool,
}

/// The changes to one index tree, which are sorted in memory and then written as a run.
#[derive(Debug)]
pub(super) struct IndexChanges {
    pub index: IndexFiles,
    pub entries: SortedRuns<Option<IndexValue>>,
    writer: Option<RunWriter>,
    /// The key of the last written entry.
    last: Key,
    pub written: Vec<Rc<SortedFile>>,
}

impl IndexChanges {
    pub fn new(space: &FileSpace, index: &IndexFiles) -> IndexChanges {
        let writer = Some(RunWriter::new(space, &index.tree));
        IndexChanges {
            index: index.clone(),
            entries: SortedRuns::with_run_entries(SORTED_ENTRIES),
            writer,
            last: Key::new(&[]),
            written: vec![],
        }
    }

    /// Writes up to `budget` entries of the first incomplete run of `all`, and returns whether
    /// there was none.
    pub async fn write_next(
        all: &mut [IndexChanges],
        space: &FileSpace,
        budget: usize,
    ) -> Result<bool, LsmError> {
        match all.iter_mut().find(|changes| changes.writer.is_some()) {
            Some(changes) => changes.write(space, budget).await.map(|_| false),
            None => Ok(true),
        }
    }

    /// Writes up to `budget` entries, and returns whether the run is complete. Of equal entries,
    /// which the versions of a spilled row can have, only one is written.
    pub async fn write(&mut self, space: &FileSpace, budget: usize) -> Result<bool, LsmError> {
        let Some(writer) = &mut self.writer else { return Ok(true) };
        let (mut count, mut is_done) = (0, false);
        while !is_done && count < budget && !writer.is_full() {
            match self.entries.pop() {
                Some((key, _)) if key == self.last => {}
                Some((key, value)) => {
                    writer.add(key.as_slice(), value.as_ref().map(|v| &v[..]));
                    self.last = key;
                }
                None => is_done = true,
            }
            count += 1;
        }
        space.work().add(WorkKind::Merge, count);
        writer.write().await?;
        if let Some(writer) = self.writer.take_if(|_| is_done) {
            self.written = writer.finish().await?;
        }
        Ok(is_done)
    }
}

/// A flush of one table.
#[derive(Debug)]
pub struct Flush {
    space: FileSpace,
    table: TableHandle,
    /// The position as of which the table is written. Garbage collection keeps its versions.
    horizon: Rc<AsOf>,
    /// If the flush writes staged intents instead of committed rows, the log index after which they
    /// begin.
    intents_after: Option<LogIndex>,
    /// The epoch of the tree of rows at the start.
    epoch: u64,
    /// The last key that was examined.
    after: Option<(BucketId, Key)>,
    rows: Option<RunWriter>,
    written: Vec<Rc<SortedFile>>,
    indexes: Vec<IndexChanges>,
    /// The change in the number of rows of each bucket.
    counts: BTreeMap<BucketId, i64>,
    /// The timestamp of the newest version that was flushed.
    newest: Timestamp,
}

/// The change of one row between two flushes.
struct RowChange<'a> {
    bucket: BucketId,
    key: &'a [u8],
    old: Option<&'a [u8]>,
    new: Option<&'a [u8]>,
}

/// Returns the buffered keys of `table` that follow `after`, in bucket and key order.
pub(super) fn buffered_after<'a>(
    table: &'a Table,
    after: Option<&(BucketId, Key)>,
) -> impl Iterator<Item = (BucketId, KeyRef<'a>, VersionChain<'a>)> {
    let from = after.map_or(KeyPosition::START, |(bucket, key)| KeyPosition {
        bucket: *bucket,
        after: Some(key.as_slice()),
    });
    keys_after(table.buckets_from(from.bucket), from)
}

impl Store {
    /// Returns the position up to which `cold` can be flushed, if that would be progress.
    fn flush_horizon(&self, cold: &ColdTable, limits: FlushHorizon) -> Option<AsOf> {
        let (flushed, is_complete) = (cold.files.flushed, cold.files.is_complete());
        if limits.applied.log_index < cold.files.complete_at {
            return None;
        }
        let holds_back = |at: &Timestamp| {
            *at > flushed.ts || *at == flushed.ts && !(limits.may_pass_readers && is_complete)
        };
        let ts =
            self.reader_timestamps().filter(holds_back).fold(limits.applied.ts, Timestamp::min);
        let is_progress = ts > flushed.ts
            || cold.last_ingest > flushed.log_index
            || !is_complete
            || cold.has_rolled_back;
        is_progress.then_some(AsOf { ts: ts.max(flushed.ts), log_index: limits.applied.log_index })
    }

    /// Returns whether the write buffer of `table` can be flushed. Intents prevent that unless they
    /// are staged, because they get their position only when they are resolved.
    pub(crate) fn is_flushable(&self, table: TableId) -> bool {
        !self.has_intents_in(table)
            || self.has_staged_intents_in(table) && self.has_undecided_intents()
    }

    /// Starts flushing the table `id`. Returns `None` if it has nothing that can be flushed now.
    pub fn begin_flush(
        &mut self,
        id: TableId,
        limits: FlushHorizon,
        space: &FileSpace,
    ) -> Option<Flush> {
        let is_flushable = self.is_flushable(id);
        let table = self.tables.get_mut(&id).filter(|_| is_flushable)?;
        if limits.may_stage {
            let newest_write = table.newest_write();
            table.cold.as_deref_mut()?.try_copy_files(limits.applied, newest_write);
        }
        let table = self.tables.get(&id)?;
        let cold = table.cold.as_deref();
        let cold = cold.filter(|cold| table.bucket_count() > 0 || !cold.files.is_complete())?;
        assert_eq!(cold.flushing.strong_count(), 0, "table {id} is already being flushed");
        let staged = cold.staging.as_ref().zip(cold.staged());
        let (files, horizon) = match staged {
            None => (&cold.files, self.flush_horizon(cold, limits)?),
            Some((staging, files)) if staging.has_unflushed(limits.applied.log_index) => {
                (files, AsOf { log_index: limits.applied.log_index, ..files.flushed })
            }
            Some(_) => return None,
        };
        let flush = Flush {
            space: space.clone(),
            table: TableHandle { id, identity: files.identity.clone() },
            horizon: Rc::new(horizon),
            intents_after: staged.map(|(staging, _)| staging.flushed),
            epoch: files.rows.epoch(),
            after: None,
            rows: Some(RunWriter::new(space, &files.rows)),
            written: Vec::new(),
            indexes: files.indexes.iter().map(|index| IndexChanges::new(space, index)).collect(),
            counts: BTreeMap::new(),
            newest: files.newest_flushed,
        };
        let cold = self.tables.get_mut(&id)?.cold.as_deref_mut()?;
        cold.flushing = Rc::downgrade(&flush.horizon);
        // A flush of intents evicts nothing else.
        cold.has_rolled_back &= flush.intents_after.is_some();
        Some(flush)
    }
}

impl Flush {
    /// Returns the table, unless it is gone or the intents that the flush writes are resolved.
    fn find_table<'s>(&self, store: &'s Store) -> Option<(&'s Table, &'s ColdTable)> {
        store.find_cold(&self.table).filter(|(_, cold)| {
            self.intents_after.is_some() == (cold.files.identity != self.table.identity)
        })
    }

    /// Examines up to `budget` more buffered keys, and returns whether that was the last of them.
    /// The caller must then call [`Flush::write_rows`].
    ///
    /// # Errors
    /// The next key replaces a row that is not cached.
    pub fn scan(&mut self, store: &Store, budget: usize) -> Result<bool, ColdWait> {
        let Some((table, cold)) = self.find_table(store) else { return Ok(true) };
        // A key has only one intent, so the row that it replaces is also in the current files.
        let reader = ColdReader::current(table, cold, None, Access::Background);
        let (horizon, flushed, after) = (*self.horizon, cold.files.flushed, self.after.clone());
        let intents_after = self.intents_after;
        let unflushed = |chain| match intents_after {
            None => unflushed_version(chain, horizon, flushed),
            Some(after) => unflushed_intent(chain, after, horizon.log_index),
        };
        let mut keys = buffered_after(table, after.as_ref());
        let expressions = ExpressionMeter::start();
        for examined in 0..budget {
            if expressions.rows() >= budget || self.rows.as_ref().is_some_and(RunWriter::is_full) {
                break;
            }
            let Some((bucket, key, chain)) = keys.next() else { return Ok(true) };
            let key = key.to_key();
            store.work().add(WorkKind::Merge, 2 + self.indexes.len());
            if let Some((new, ts)) = unflushed(chain) {
                let buffered = chain.as_of(flushed, None).map(|(version, _)| version.row);
                let stored = match buffered
                    .map_or_else(|| reader.flushed_row(bucket, key.as_slice()), |_| Ok(None))
                {
                    Ok(row) => row,
                    Err(_) if examined > 0 => break,
                    Err(mut wait) => {
                        let ahead = keys.take(LOOKAHEAD_KEYS).filter(|(_, _, chain)| {
                            unflushed(*chain).is_some() && chain.as_of(flushed, None).is_none()
                        });
                        let look_up = |(bucket, key, _): (_, KeyRef<'_>, _)| {
                            reader.flushed_row(bucket, key.to_key().as_slice()).err()
                        };
                        ahead.filter_map(look_up).for_each(|more| wait.absorb(more));
                        basalt_runtime::sometimes!("cold: a flush reads the rows that it replaces");
                        return Err(wait);
                    }
                };
                let old = buffered.unwrap_or(stored.as_deref());
                self.newest = self.newest.max(ts);
                self.add(table, RowChange { bucket, key: key.as_slice(), old, new });
            }
            self.after = Some((bucket, key));
        }
        Ok(false)
    }

    fn add(&mut self, table: &Table, RowChange { bucket, key, old, new }: RowChange<'_>) {
        if old == new {
            return;
        }
        let stored_key = row_key(bucket, key);
        self.rows.as_mut().expect("the rows are not complete").add(&stored_key, new);
        *self.counts.entry(bucket).or_default() +=
            i64::from(new.is_some()) - i64::from(old.is_some());
        for changes in &mut self.indexes {
            let index = table.all_indexes().find(|index| index.implements(&changes.index.def));
            let Some(index) = index.filter(|_| changes.index.covers(&stored_key)) else {
                continue;
            };
            let keys_of = |row: Option<&[u8]>| {
                row.map(|row| index.keys_of(table.layout(), row, key)).into_iter().flatten()
            };
            for entry in keys_of(old).merge_join_by(keys_of(new), Vec::cmp) {
                match entry {
                    EitherOrBoth::Both(..) => {}
                    EitherOrBoth::Left(removed) => changes.entries.add(Key::new(&removed), None),
                    EitherOrBoth::Right(added) => {
                        changes.entries.add(Key::new(&added), Some(index_value(bucket, key)));
                    }
                }
            }
        }
    }

    /// Writes the rows that [`Flush::scan`] has encoded. `is_last` is its result.
    pub async fn write_rows(&mut self, is_last: bool) -> Result<(), LsmError> {
        if let Some(rows) = self.rows.take_if(|_| is_last) {
            self.written = rows.finish().await?;
        } else if let Some(rows) = &mut self.rows {
            rows.write().await?;
        }
        Ok(())
    }

    /// Writes up to `budget` index entries after the last rows, and returns whether all are
    /// written.
    pub async fn write_indexes(&mut self, budget: usize) -> Result<bool, LsmError> {
        IndexChanges::write_next(&mut self.indexes, &self.space, budget).await
    }

    /// Makes the new files part of the table. Returns the eviction that must follow, or `None` if
    /// the table no longer exists.
    pub fn install(self, store: &mut Store) -> Option<Eviction> {
        let readers: Vec<Timestamp> = store.reader_timestamps().collect();
        self.find_table(store)?;
        let cold = store.find_cold_mut(&self.table)?;
        if readers.iter().any(|at| *at < self.newest && cold.files.is_snapshot_at(*at)) {
            basalt_runtime::sometimes!("cold: a flush passes a reader");
            cold.retained.push(cold.files.clone());
        }
        if let Some(staging) = cold.staging.as_mut().filter(|_| self.intents_after.is_some()) {
            basalt_runtime::sometimes!("cold: intents are flushed");
            staging.flushed = self.horizon.log_index;
        }
        let files = store.find_files_mut(&self.table)?;
        files.rows.add_run(self.written);
        for changes in self.indexes {
            if let Some(index) = files.index_mut(&changes.index.identity) {
                index.tree.add_run(changes.written);
            }
        }
        let counts = Rc::make_mut(&mut files.counts);
        for (bucket, change) in self.counts {
            if !files.rows.is_dropped_since(bucket, self.epoch) {
                let count = counts.remove(&bucket).unwrap_or(0).saturating_add_signed(change);
                counts.extend((count > 0).then_some((bucket, count)));
            }
        }
        (files.flushed, files.newest_flushed) = (*self.horizon, self.newest);
        Some(Eviction { table: self.intents_after.is_none().then_some(self.table), after: None })
    }
}

/// Returns the row and the timestamp of the version in `chain` that is visible at `horizon`, unless
/// it was already visible at `flushed`.
fn unflushed_version(
    chain: VersionChain<'_>,
    horizon: AsOf,
    flushed: AsOf,
) -> Option<(Option<&[u8]>, Timestamp)> {
    let (version, written) = chain.as_of(horizon, None)?;
    (!flushed.includes(written)).then_some((version.row, written.ts))
}

/// Returns the row of the intent in `chain`, if it was logged after `after` and not after `last`.
/// An intent has no timestamp, so it comes with 0.
fn unflushed_intent(
    chain: VersionChain<'_>,
    after: LogIndex,
    last: LogIndex,
) -> Option<(Option<&[u8]>, Timestamp)> {
    let newest = chain.newest;
    let is_due = newest.is_intent() && after < newest.log_index && newest.log_index <= last;
    is_due.then_some((newest.row, Timestamp(0)))
}

/// The removal of flushed versions from a table's write buffer. The default removes the flushed
/// intents of all tables.
#[derive(Debug, Default)]
pub struct Eviction {
    table: Option<TableHandle>,
    /// The last key that was examined.
    after: Option<(BucketId, Key)>,
}

impl Eviction {
    /// Examines up to `budget` more keys, and returns whether that was the last of them. Must not
    /// be called while [`Store::is_eviction_blocked`].
    pub fn advance(&mut self, store: &mut Store, budget: usize) -> bool {
        let Some(table) = &self.table else { return store.evict_flushed_intents(budget) };
        let Some((table, cold)) = store.find_cold(table) else { return true };
        let (id, flushed) = (table.def().id, cold.files.flushed);
        let keys = buffered_after(table, self.after.as_ref()).take(budget);
        let mut keys: Vec<_> = keys.map(|(bucket, key, _)| (bucket, key.to_key())).collect();
        store.work().add(WorkKind::Merge, keys.len() * (1 + table.indexes().len()));
        store.change(id, |table| {
            keys.iter().for_each(|(bucket, key)| table.evict(*bucket, key.as_slice(), flushed));
        });
        let is_done = keys.len() < budget;
        self.after = keys.pop();
        is_done
    }
}
