//! The work that produces and maintains the [`SpilledWrites`] in a transaction's write buffer.
//!
//! Each piece of work runs in time slices, and has no effect until it is installed. The caller must
//! run one at a time per transaction, and abandon it if the buffer changes in the meantime.

use std::rc::Rc;

use basalt_base::{BucketId, LogIndex, TableId, Timestamp};
use basalt_lsm::{
    Access, Compaction, Cursor, FileSpace, LsmError, Pins, RunWriter, ScanOptions, SortedFile, Tree,
};
use basalt_runtime::WorkKind;

use super::files::{Identity, IndexFiles, index_value};
use super::flush::{IndexChanges, buffered_after};
use super::index_build::ENTRY_BYTES;
use super::read::ColdWait;
use super::spilled_writes::{
    SpilledWrites, decode_key, unversioned_key, version_suffix, without_version,
};
use crate::growth::GrowthEstimate;
use crate::inline_key::Key;
use crate::key_directory::DIRECTORY_INDEX;
use crate::store::Store;
use crate::table::Table;

/// One in this number of spilled rows is compared with the row that it replaces.
const SAMPLE_INTERVAL: usize = 251;

/// The next piece of work on the spilled writes to one table.
#[derive(Debug)]
pub enum SpillWork {
    /// A compaction of the tree at this position, counting from the tree of rows.
    Compact(Compaction, usize),
    Write(Box<Spill>),
}

/// The writing of one run for the rows and each index, or one step of building a new index.
#[derive(Debug)]
pub struct Spill {
    space: FileSpace,
    table: TableId,
    /// The spilled writes as they will be, except for the new runs.
    result: SpilledWrites,
    source: Source,
    indexes: Vec<IndexChanges>,
    /// The memory of the collected index entries, in bytes.
    entry_bytes: u64,
    growth: GrowthEstimate,
    /// The blocks that have been read for the next row of the sample.
    pins: Pins,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a transaction has at most one spill at a time")]
enum Source {
    /// The buffer, after the given key. The writer is gone once its files are written.
    Buffer { after: Option<(BucketId, Key)>, rows: Option<RunWriter>, written: Vec<Rc<SortedFile>> },
    /// The spilled rows, with the key from which a later step continues, or `None` at their end.
    Spilled { rows: Cursor, rest: Option<Vec<u8>> },
}

impl SpilledWrites {
    fn trees(&self) -> impl Iterator<Item = &Tree> {
        std::iter::once(&self.rows).chain(self.indexes.iter().map(|index| &index.tree))
    }

    /// Returns a copy with trees for exactly the indexes of `table`.
    fn with_indexes_of(&self, table: &Table) -> SpilledWrites {
        let directory = self.directory.get().map(|index| &**index);
        let indexes = table.indexes().iter().chain(directory).map(|index| {
            let known = self.indexes.iter().find(|files| index.implements(&files.def));
            let new = || IndexFiles::new(index.def(), Identity::default(), self.versions > 0);
            known.cloned().unwrap_or_else(new)
        });
        SpilledWrites { indexes: indexes.collect(), ..self.clone() }
    }
}

impl Store {
    /// Returns the next compaction or index build step that the spilled writes need, with its
    /// table.
    pub fn plan_spill_maintenance(&self, space: &FileSpace) -> Option<(TableId, SpillWork)> {
        self.tables.iter().find_map(|(id, table)| {
            let spilled = table.spilled.as_deref()?;
            let compact = |(at, tree): (usize, &Tree)| {
                Some(SpillWork::Compact(tree.plan_compaction(&space.options())?, at))
            };
            let build = || Spill::of_new_index(table, spilled, space).map(Box::new);
            let work = spilled.trees().enumerate().find_map(compact);
            Some((*id, work.or_else(|| build().map(SpillWork::Write))?))
        })
    }

    /// Starts spilling the buffered writes to the table `id`. Returns `None` if there is no such
    /// table.
    pub fn begin_spill(&self, id: TableId, space: &FileSpace) -> Option<SpillWork> {
        let table = self.tables.get(&id)?;
        let mut result = match &table.spilled {
            Some(spilled) => spilled.with_indexes_of(table),
            None => SpilledWrites::default().with_indexes_of(table),
        };
        result.positions.push((LogIndex(u64::MAX), LogIndex(0)));
        let indexes = result.indexes.iter().map(|index| IndexChanges::new(space, index)).collect();
        let rows = Some(RunWriter::new(space, &result.rows));
        let source = Source::Buffer { after: None, rows, written: Vec::new() };
        Some(SpillWork::Write(Box::new(Spill::new(space, id, result, source, indexes))))
    }

    /// Completes the [`SpillWork::Compact`] of the tree at position `at` of `table`.
    pub fn install_spill_compaction(
        &mut self,
        table: TableId,
        compaction: &Compaction,
        at: usize,
        outputs: Vec<Rc<SortedFile>>,
    ) {
        let Some(spilled) = self.tables.get_mut(&table).and_then(|table| table.spilled.as_mut())
        else {
            return;
        };
        match at.checked_sub(1) {
            None => spilled.rows.install(compaction, outputs),
            Some(index) => spilled.indexes[index].tree.install(compaction, outputs),
        }
    }
}

impl Spill {
    fn new(
        space: &FileSpace,
        table: TableId,
        result: SpilledWrites,
        source: Source,
        indexes: Vec<IndexChanges>,
    ) -> Spill {
        let (space, growth, pins) = (space.clone(), GrowthEstimate::default(), Pins::default());
        Spill { space, table, result, source, indexes, entry_bytes: 0, growth, pins }
    }

    /// Starts the next step for an index of `table` that does not cover `spilled`, if there is one.
    fn of_new_index(table: &Table, spilled: &SpilledWrites, space: &FileSpace) -> Option<Spill> {
        let result = spilled.with_indexes_of(table);
        let index = result.indexes.iter().find(|index| index.unbuilt_from.is_some())?;
        basalt_runtime::sometimes!("cold: an index is built over spilled writes");
        let (rest, indexes) = (index.unbuilt_from.clone(), vec![IndexChanges::new(space, index)]);
        let all = ScanOptions::all(Access::Compaction, space.options().read_ahead_blocks);
        let rows = Cursor::new(&result.rows, ScanOptions { start: rest.clone()?, ..all });
        Some(Spill::new(space, table.def().id, result, Source::Spilled { rows, rest }, indexes))
    }

    /// Examines up to `budget` more rows of the write buffer `store` or of its files, and returns
    /// whether that was the last of them. A step of an index build also ends when its entries take
    /// `bytes_max`. The caller must then call [`Spill::write_rows`]. `replica` has the committed
    /// rows.
    ///
    /// # Errors
    /// The next rows are on disk. Pass the loaded blocks to [`Spill::hold`].
    pub fn scan(
        &mut self,
        store: &Store,
        replica: &Store,
        budget: usize,
        bytes_max: u64,
    ) -> Result<bool, ColdWait> {
        let Some(table) = store.tables.get(&self.table) else { return Ok(true) };
        let stored = replica.tables.get(&self.table).filter(|stored| stored.cold.is_none());
        let Spill { result, source, indexes, entry_bytes, growth, pins, .. } = self;
        let directory = result.directory.get().cloned();
        let mut add_entries = |bucket: BucketId, key: &[u8], row: &[u8]| {
            for changes in indexes.iter_mut() {
                let id = changes.index.def.id;
                let index =
                    table.index(id).or(directory.as_deref().filter(|_| id == DIRECTORY_INDEX));
                for entry in index.iter().flat_map(|index| index.keys_of(table.layout(), row, key))
                {
                    *entry_bytes += ENTRY_BYTES + entry.len() as u64;
                    changes.entries.add(Key::new(&entry), Some(index_value(bucket, key)));
                }
            }
            store.work().add(WorkKind::Merge, 1 + indexes.len());
            *entry_bytes
        };
        match source {
            Source::Buffer { after, rows, .. } => {
                let (rows, from) =
                    (rows.as_mut().expect("the rows are not complete"), after.clone());
                let spill = result.positions.len() - 1;
                let mut keys = buffered_after(table, from.as_ref());
                for _ in 0..budget {
                    let Some((bucket, key, chain)) = keys.next() else { return Ok(true) };
                    let (key, newest) = (key.to_key(), chain.newest.row);
                    if let Some(stored) = stored
                        && growth.is_sampled(newest, SAMPLE_INTERVAL)
                    {
                        let key = key.as_slice();
                        let own =
                            table.spilled.as_ref().map(|own| own.get(bucket, key, Timestamp::MAX));
                        let own = own.transpose()?.flatten();
                        let old =
                            own.as_ref().map_or(stored.newest_row(bucket, key), Option::as_deref);
                        growth.sample(stored, key, old, newest);
                        *pins = Pins::default();
                    }
                    growth.add(key.as_slice(), newest);
                    for version in chain.versions().rev() {
                        let mut encoded = unversioned_key(bucket, key.as_slice());
                        encoded.extend(version_suffix(spill as u32, version.log_index));
                        rows.add(&encoded, Some(version.row.unwrap_or_default()));
                        version.row.map(|row| add_entries(bucket, key.as_slice(), row));
                        result.note_version(bucket, version.log_index);
                    }
                    *after = Some((bucket, key));
                    if rows.is_full() {
                        break;
                    }
                }
            }
            Source::Spilled { rows, rest } => {
                for _ in 0..budget {
                    let Some(entry) = rows.peek()? else {
                        *rest = None;
                        return Ok(true);
                    };
                    let (bucket, key) = decode_key(without_version(entry.key));
                    let row = entry.value.filter(|row| !row.is_empty());
                    let bytes = row.map_or(0, |row| add_entries(bucket, &key, row));
                    *rest = Some([entry.key, &[0]].concat());
                    rows.step();
                    if bytes >= bytes_max {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    /// Returns whether this spills the buffer, as opposed to building an index.
    pub fn empties_buffer(&self) -> bool {
        matches!(self.source, Source::Buffer { .. })
    }

    /// Keeps the blocks that were loaded for a wait in memory until they have been scanned.
    pub fn hold(&mut self, pins: Pins) {
        match &mut self.source {
            Source::Spilled { rows, .. } => rows.hold(&pins),
            Source::Buffer { .. } => self.pins.absorb(pins),
        }
    }

    /// Writes the rows that [`Spill::scan`] has encoded. `is_last` is its result.
    pub async fn write_rows(&mut self, is_last: bool) -> Result<(), LsmError> {
        let Source::Buffer { rows, written, .. } = &mut self.source else { return Ok(()) };
        if let Some(rows) = rows.take_if(|_| is_last) {
            *written = rows.finish().await?;
        } else if let Some(rows) = rows {
            rows.write().await?;
        }
        Ok(())
    }

    /// Writes up to `budget` index entries after the last rows, and returns whether all are
    /// written.
    pub async fn write_indexes(&mut self, budget: usize) -> Result<bool, LsmError> {
        IndexChanges::write_next(&mut self.indexes, &self.space, budget).await
    }

    /// Adds the new runs to the spilled writes in `store`, and frees the rows that were spilled.
    pub fn install(self, store: &mut Store) {
        let Spill { table, mut result, source, indexes, growth, .. } = self;
        for IndexChanges { index, written, .. } in indexes {
            let files = result.indexes.iter_mut().find(|files| files.identity == index.identity);
            let files = files.expect("the spill began with this index");
            files.tree.add_run(written);
            if let Source::Spilled { rest, .. } = &source {
                files.unbuilt_from.clone_from(rest);
            }
        }
        let table = match source {
            Source::Buffer { written, .. } => {
                result.rows.add_run(written);
                result.growth.push(growth.growth());
                result.buffered_bytes += store.table_bytes(table);
                store.clear_table(table)
            }
            Source::Spilled { .. } => store.tables.get_mut(&table),
        };
        if let Some(table) = table {
            table.spilled = (result.versions > 0).then(|| Box::new(result));
        }
    }
}

impl SpilledWrites {
    /// Counts a version in `bucket` at `position` as part of the last spill.
    fn note_version(&mut self, bucket: BucketId, position: LogIndex) {
        let (lowest, highest) = self.positions.last_mut().expect("a spill is in progress");
        (*lowest, *highest) = (position.min(*lowest), position.max(*highest));
        self.buckets.insert(bucket);
        self.versions += 1;
    }
}
