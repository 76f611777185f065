//! A stable external merge sort.
//!
//! Incoming rows are sorted in small in-memory runs. Under memory pressure, these are merged into
//! one run on disk. At the end all runs are merged, with a fan-in limited by the memory for read
//! buffers:
//!
//! ```text
//!   rows ─► 8,192 sorted ─┐ memory pressure
//!           8,192 sorted ─┴────────────────► run on disk ─┐
//!           …                                run on disk ─┴─► sorted rows
//! ```
//!
//! Runs are kept in input order, which makes the sort stable. Each run is an open file, so merging
//! does not wait for the end: as soon as a level has as many runs as the fan-in, they are merged
//! into one run of the next level. With a fan-in of four:
//!
//! ```text
//!   level 1 1 1 0 0 0 0 ─► 1 1 1 1 ─► 2          and then 0, 0, …
//! ```
//!
//! Hash aggregation, DISTINCT, set operations and hash joins also use this sorter to spill.

use std::cmp::Ordering;
use std::rc::Rc;
use std::task::{Poll, ready};

use basalt_base::{SqlError, SqlResult};
use basalt_plan::logical::SortKey;
use basalt_types::{Datum, KeyOrder, SqlType, compare};
use itertools::Itertools;

use super::ExecContext;
use super::memory::{Memory, row_bytes};
use super::operator::{BATCH_BYTES, BATCH_ROWS, Row};
use crate::spill_file::RowFile;

/// A row's sort key values, and the row.
pub type Keyed = (Row, Row);

/// The number of rows per in-memory run. Runs are sorted as they fill and merged lazily, so that no
/// single step takes long.
const RUN_ROWS: usize = 8 * BATCH_ROWS;

/// A comparator for sort key values, with a type and direction per key.
#[derive(Clone, Default)]
pub struct Order {
    columns: Vec<(SqlType, KeyOrder)>,
}

impl Order {
    pub fn new(keys: &[SortKey]) -> Order {
        Order { columns: keys.iter().map(|key| (key.expr.ty(), key.order())).collect() }
    }

    /// Appends ascending keys of the given types.
    #[must_use]
    pub fn then(mut self, types: impl Iterator<Item = SqlType>) -> Order {
        self.columns.extend(types.map(|ty| (ty, KeyOrder::ASCENDING)));
        self
    }

    /// Creates a comparator for ascending keys of the given types.
    pub fn of<const N: usize>(types: [SqlType; N]) -> Order {
        Order::default().then(types.into_iter())
    }

    pub fn compare(&self, a: &[Datum], b: &[Datum]) -> Ordering {
        let pairs = self.columns.iter().zip(a.iter().zip(b));
        pairs
            .map(|((ty, order), (a, b))| compare::compare_ordered(*ty, a, b, *order))
            .find(|order| order.is_ne())
            .unwrap_or(Ordering::Equal)
    }
}

/// The sort order, and the mapping of sort keys to row columns.
pub struct SortedBy {
    order: Order,
    /// For each key, the row column that holds it, or `None` for a computed key.
    columns: Vec<Option<usize>>,
}

impl SortedBy {
    pub fn new(order: Order, columns: Vec<Option<usize>>) -> SortedBy {
        SortedBy { order, columns }
    }

    /// Returns the size in bytes of a row and its keys. The heap data of a key that is a column is
    /// counted only once, with the row.
    fn bytes(&self, (keys, row): &Keyed) -> usize {
        let beyond = self.computed(keys).map(|key| key.memory_bytes() - size_of::<Datum>());
        row_bytes(row) + size_of_val(keys.as_slice()) + beyond.sum::<usize>()
    }

    /// Appends a row, followed by its computed keys, to a run on disk.
    fn add_to(&self, run: &mut RowFile, (keys, row): &Keyed) {
        run.add(row.iter().chain(self.computed(keys)));
    }

    /// Returns the keys that are not columns of the row.
    fn computed<'k>(&'k self, keys: &'k [Datum]) -> impl Iterator<Item = &'k Datum> + Clone {
        let keys = keys.iter().zip(&self.columns).filter(|(_, column)| column.is_none());
        keys.map(|(key, _)| key)
    }

    /// Reconstructs the keys and row from the values that [`SortSpec::write_row`] wrote.
    fn keyed(&self, mut values: Row) -> Keyed {
        let others = self.columns.iter().filter(|column| column.is_none()).count();
        let mut others = values.split_off(values.len().saturating_sub(others)).into_iter();
        let keys = self.columns.iter().map(|column| match column {
            Some(at) => values.get(*at).cloned(),
            None => others.next(),
        });
        let keys = keys.map(|key| key.unwrap_or(Datum::Null)).collect();
        (keys, values)
    }
}

/// The input phase of an external sort. It accepts rows in any order.
pub struct Sorter {
    by: Rc<SortedBy>,
    /// The number of rows needed by a top-N sort, or `None` for a full sort.
    wanted: Option<usize>,
    /// The sorted in-memory runs, each of [`RUN_ROWS`] rows.
    sorted: Vec<Vec<Keyed>>,
    rows: Vec<Keyed>,
    /// The bytes reserved for the rows in memory.
    bytes: usize,
    /// The runs on disk, in input order. Their levels never increase.
    runs: Vec<Run>,
    writing: Option<Box<Writing>>,
    disk_bytes: u64,
}

struct Run {
    rows: RowFile,
    /// The number of merge passes that produced the run.
    level: u32,
}

/// A run that is being written to disk, and the source of its rows.
struct Writing {
    from: Source,
    to: Run,
}

impl Sorter {
    pub fn new(by: SortedBy, wanted: Option<usize>) -> Sorter {
        Sorter {
            by: Rc::new(by),
            wanted,
            sorted: Vec::new(),
            rows: Vec::new(),
            bytes: 0,
            runs: Vec::new(),
            writing: None,
            disk_bytes: 0,
        }
    }

    /// Creates a sorter for ascending computed keys of the given types.
    pub fn by_keys<const N: usize>(types: [SqlType; N]) -> Sorter {
        Sorter::new(SortedBy::new(Order::of(types), vec![None; N]), None)
    }

    /// Returns the bytes written for the initial runs, excluding merge passes.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// Adds a row. The caller must call [`Sorter::poll_ready`] regularly, such as once per batch.
    ///
    /// # Errors
    /// 53200 if the memory limit is exceeded and spilling is disabled.
    pub fn add(&mut self, keys: Row, row: Row, memory: &Memory) -> SqlResult<()> {
        let keyed = (keys, row);
        let bytes = self.by.bytes(&keyed);
        if let Err(error) = memory.overcommit(|| memory.take(bytes)) {
            // Truncate only if that frees enough rows. Otherwise every new row would trigger a
            // sort.
            self.cut(self.worth_cutting_to().ok_or(error)?, memory);
            memory.take(bytes)?;
        }
        self.bytes += bytes;
        self.rows.push(keyed);
        match self.wanted {
            None if self.rows.len() == RUN_ROWS => {
                self.sort();
                self.sorted.push(std::mem::take(&mut self.rows));
            }
            Some(wanted) if self.rows.len() >= 2 * wanted.max(BATCH_ROWS) => {
                self.cut(wanted, memory);
            }
            _ => {}
        }
        Ok(())
    }

    /// Spills a run under memory pressure and merges full levels. Ready when more rows can be
    /// added.
    pub fn poll_room(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        if self.writing.is_none() && context.memory.is_short(self.bytes) {
            match self.worth_cutting_to() {
                Some(wanted) => self.cut(wanted, context.memory),
                None => self.begin_run(context.memory)?,
            }
        }
        loop {
            ready!(self.poll_write(context))?;
            let Some(spill) = context.memory.spill() else { return Poll::Ready(Ok(())) };
            let at_once = spill.files_at_once();
            let last = self.runs.last().map_or(0, |run| run.level);
            let of_last_level = self.runs.iter().rev().take_while(|run| run.level == last);
            if of_last_level.count() < at_once {
                return Poll::Ready(Ok(()));
            }
            self.begin_merge(at_once, context.memory)?;
        }
    }

    /// Discards all but the first `count` rows in sort order and returns the keys of the last one.
    /// Returns `None` if fewer rows are in memory.
    pub fn last_of(&mut self, count: usize, memory: &Memory) -> Option<&[Datum]> {
        if self.rows.len() < count {
            return None;
        }
        self.cut(count, memory);
        self.rows.last().map(|(keys, _)| keys.as_slice())
    }

    pub fn rows_in_memory(&self) -> usize {
        self.rows.len()
    }

    /// Finishes the input and returns the rows in sorted order, up to any top-N limit. Leaves the
    /// sorter empty.
    pub fn poll_end(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Sorted>> {
        let is_on_disk = self.writing.is_some() || !self.runs.is_empty();
        let source = match context.memory.spill() {
            Some(spill) if is_on_disk => {
                ready!(self.poll_few_runs(spill.files_at_once(), context))?;
                Source::Disk(Merging::new(std::mem::take(&mut self.runs), self.by.clone()))
            }
            _ => self.take_rows(),
        };
        Poll::Ready(Ok(Sorted {
            source,
            by: self.by.clone(),
            left: self.wanted.unwrap_or(usize::MAX),
            bytes: std::mem::take(&mut self.bytes),
            disk_bytes: self.disk_bytes,
        }))
    }

    /// Adds the rows from another sort. `pick` returns each row with its new keys, or `None` to
    /// drop it.
    pub fn poll_take(
        &mut self,
        from: &mut Sorted,
        context: &ExecContext<'_>,
        mut pick: impl FnMut(Keyed) -> SqlResult<Option<Keyed>>,
    ) -> Poll<SqlResult<()>> {
        loop {
            ready!(self.poll_room(context))?;
            let (mut rows, mut bytes) = (0, 0);
            while rows < BATCH_ROWS && bytes < BATCH_BYTES {
                if context.slice.is_spent() {
                    return Poll::Pending;
                }
                let Some(keyed) = ready!(from.poll_next(context))? else {
                    return Poll::Ready(Ok(()));
                };
                context.slice.look_at(1);
                rows += 1;
                if let Some((keys, row)) = pick(keyed)? {
                    bytes += row_bytes(&row);
                    self.add(keys, row, context.memory)?;
                }
            }
        }
    }

    /// Spills the remaining rows and merges runs until at most `fan_in` are left.
    fn poll_few_runs(&mut self, at_once: usize, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        loop {
            ready!(self.poll_write(context))?;
            if !self.rows.is_empty() || !self.sorted.is_empty() {
                self.begin_run(context.memory)?;
            } else if self.runs.len() > at_once {
                let too_many = self.runs.len() - at_once;
                self.begin_merge(at_once.min(too_many + 1), context.memory)?;
            } else {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Starts merging the last `count` runs into one.
    fn begin_merge(&mut self, count: usize, memory: &Memory) -> SqlResult<()> {
        basalt_runtime::sometimes!("exec: sort merges runs on disk");
        let some = self.runs.split_off(self.runs.len() - count);
        let level = some.first().map_or(0, |run| run.level) + 1;
        let from = Source::Disk(Merging::new(some, self.by.clone()));
        let to = Run { rows: new_file(memory)?, level };
        self.writing = Some(Box::new(Writing { from, to }));
        Ok(())
    }

    /// Starts writing the in-memory rows as a new run.
    fn begin_run(&mut self, memory: &Memory) -> SqlResult<()> {
        basalt_runtime::sometimes!("exec: sort spills a run");
        let to = Run { rows: new_file(memory)?, level: 0 };
        self.writing = Some(Box::new(Writing { from: self.take_rows(), to }));
        Ok(())
    }

    /// Continues writing the current run, if any. Ready when it is complete.
    fn poll_write(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        let Some(writing) = &mut self.writing else { return Poll::Ready(Ok(())) };
        let Writing { from, to } = &mut **writing;
        loop {
            if context.slice.is_spent() {
                return Poll::Pending;
            }
            ready!(to.rows.poll_room(context))?;
            let Some(keyed) = ready!(from.poll_next(context))? else { break };
            self.by.add_to(&mut to.rows, &keyed);
            context.slice.look_at(1);
        }
        ready!(to.rows.poll_end(context))?;
        if to.level == 0 {
            context.memory.give(std::mem::take(&mut self.bytes));
            self.disk_bytes += to.rows.bytes();
        }
        self.runs.extend(self.writing.take().map(|writing| writing.to));
        Poll::Ready(Ok(()))
    }

    /// Returns the top-N limit if truncating to it would discard enough rows to be worth a sort.
    fn worth_cutting_to(&self) -> Option<usize> {
        self.wanted.filter(|wanted| self.rows.len() > wanted + wanted / 8)
    }

    /// Sorts the rows, discards all but the first `limit`, and releases their memory.
    fn cut(&mut self, wanted: usize, memory: &Memory) {
        self.sort();
        let dropped = self.rows.split_off(wanted.min(self.rows.len()));
        let bytes = dropped.iter().map(|keyed| self.by.bytes(keyed)).sum();
        self.bytes -= bytes;
        memory.give(bytes);
    }

    fn sort(&mut self) {
        self.rows.sort_by(|a, b| self.by.order.compare(&a.0, &b.0));
    }

    /// Removes the in-memory rows and returns them as a sorted stream.
    fn take_rows(&mut self) -> Source {
        self.sort();
        let (mut sorted, rows) = (std::mem::take(&mut self.sorted), std::mem::take(&mut self.rows));
        if sorted.is_empty() {
            return Source::Memory(Box::new(rows.into_iter()));
        }
        sorted.push(rows);
        let by = self.by.clone();
        let numbered =
            |(number, run): (usize, Vec<Keyed>)| run.into_iter().map(move |keyed| (keyed, number));
        let runs = sorted.into_iter().enumerate().map(numbered);
        // Break ties in favor of the earlier run, to keep the sort stable.
        let merged = runs
            .kmerge_by(move |a, b| by.order.compare(&a.0.0, &b.0.0).then(a.1.cmp(&b.1)).is_lt());
        Source::Memory(Box::new(merged.map(|(keyed, _)| keyed)))
    }
}

fn new_file(memory: &Memory) -> SqlResult<RowFile> {
    let spill = memory
        .spill()
        .ok_or_else(|| SqlError::internal("cannot spill a sort run without temporary files"))?;
    Ok(RowFile::new(spill))
}

/// A stream of sorted rows, from memory or from disk.
enum Source {
    Memory(Box<dyn Iterator<Item = Keyed>>),
    Disk(Merging),
}

impl Source {
    fn poll_next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Keyed>>> {
        match self {
            Source::Memory(rows) => Poll::Ready(Ok(rows.next())),
            Source::Disk(runs) => runs.poll_next(context),
        }
    }
}

/// A k-way merge of runs on disk.
struct Merging {
    by: Rc<SortedBy>,
    /// The runs. An exhausted run is closed and set to `None`.
    runs: Vec<Option<RowFile>>,
    /// The next row of each run, with the run's index, in descending order.
    heads: Vec<(Keyed, usize)>,
    /// The indexes of the runs whose next row must be read into `heads`.
    unread: Vec<usize>,
}

impl Merging {
    fn new(runs: Vec<Run>, by: Rc<SortedBy>) -> Merging {
        let (heads, unread) = (Vec::with_capacity(runs.len()), (0..runs.len()).collect());
        let runs = runs.into_iter().map(|run| Some(run.rows)).collect();
        Merging { by, runs, heads, unread }
    }

    fn poll_next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Keyed>>> {
        while let Some(number) = self.unread.last().copied() {
            let row = match &mut self.runs[number] {
                Some(run) => ready!(run.poll_next(context))?,
                None => None,
            };
            self.unread.pop();
            match row {
                Some(values) => self.insert(self.by.keyed(values), number),
                None => self.runs[number] = None,
            }
        }
        let first = self.heads.pop();
        self.unread.extend(first.as_ref().map(|(_, number)| *number));
        Poll::Ready(Ok(first.map(|(keyed, _)| keyed)))
    }

    fn insert(&mut self, keyed: Keyed, number: usize) {
        let is_behind = |(other, of): &(Keyed, usize)| {
            self.by.order.compare(&other.0, &keyed.0).then(of.cmp(&number)).is_gt()
        };
        let at = self.heads.partition_point(is_behind);
        self.heads.insert(at, (keyed, number));
    }
}

/// The output phase of an external sort. It returns rows in order.
pub struct Sorted {
    source: Source,
    by: Rc<SortedBy>,
    /// The number of rows that the top-N limit still allows.
    left: usize,
    /// The bytes reserved for the rows that are still in memory.
    bytes: usize,
    disk_bytes: u64,
}

impl Sorted {
    /// Returns the bytes written for the initial runs, excluding merge passes.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// Returns the next row with its keys, or `None` at the end.
    pub fn poll_next(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Option<Keyed>>> {
        let next = match self.left {
            0 => None,
            _ => ready!(self.source.poll_next(context))?,
        };
        self.left = self.left.saturating_sub(1);
        let released = match &next {
            Some(_) if self.bytes == 0 => 0,
            Some(keyed) => self.by.bytes(keyed),
            None => self.bytes,
        };
        self.bytes -= released;
        context.memory.give(released);
        Poll::Ready(Ok(next))
    }

    /// Returns the next batch of rows without their keys, or an empty batch at the end.
    pub fn poll_batch(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Vec<Row>>> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_ROWS && bytes < BATCH_BYTES {
            match self.poll_next(context) {
                Poll::Ready(Ok(Some((_, row)))) => {
                    // Rows of an in-memory sort need no byte limit, because they are already
                    // allocated.
                    bytes += if self.bytes == 0 { row_bytes(&row) } else { 0 };
                    batch.push(row);
                }
                Poll::Ready(Ok(None)) => break,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending if batch.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        Poll::Ready(Ok(batch))
    }
}
