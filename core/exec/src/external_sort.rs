//! External merge sort.
//!
//! Rows are sorted in runs as they come. When memory gets short, those so far become one run on the disk, and in the end
//! all runs are merged, as many at a time as there is room to read:
//!
//! ```text
//!   rows ─► 8,192 in order ─┐ memory is short
//!           8,192 in order ─┴────────────────► run on the disk ─┐
//!           …                                  run on the disk ─┴─► rows in order
//! ```
//! Runs are in the order in which their rows came, and equal rows keep theirs. As each run is an open file, as many as can
//! be merged at once do not wait for the end: the last ones become one of the next level. With four at a time:
//!
//! ```text
//!   level 1 1 1 0 0 0 0 ─► 1 1 1 1 ─► 2          and then 0, 0, …
//! ```
//!
//! Whatever else does not fit in memory is sorted, too: [groups](super::aggregate), [the rows of a
//! DISTINCT](super::firsts), [both sides of a join](super::join).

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

/// The values that a row is sorted by, and the row.
pub type Keyed = (Row, Row);

/// Rows are sorted in runs of so many as they come, and the runs merged as they are asked for: no
/// single step is long.
const RUN_ROWS: usize = 8 * BATCH_ROWS;

/// The order of sort keys' values.
#[derive(Clone, Default)]
pub struct Order {
    columns: Vec<(SqlType, KeyOrder)>,
}

impl Order {
    pub fn new(keys: &[SortKey]) -> Order {
        Order { columns: keys.iter().map(|key| (key.expr.ty(), key.order())).collect() }
    }

    /// And then by values of these types, ascending.
    #[must_use]
    pub fn then(mut self, types: impl Iterator<Item = SqlType>) -> Order {
        self.columns.extend(types.map(|ty| (ty, KeyOrder::ASCENDING)));
        self
    }

    /// The order by values of these types, ascending.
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

/// What rows are sorted by.
pub struct SortedBy {
    order: Order,
    /// For each key the column that it is; `None` for a value that the row does not have.
    columns: Vec<Option<usize>>,
}

impl SortedBy {
    pub fn new(order: Order, columns: Vec<Option<usize>>) -> SortedBy {
        SortedBy { order, columns }
    }

    /// Bytes of a row with its keys. What a key that is a column points to is counted with the row.
    fn bytes(&self, (keys, row): &Keyed) -> usize {
        let beyond = self.computed(keys).map(|key| key.memory_bytes() - size_of::<Datum>());
        row_bytes(row) + size_of_val(keys.as_slice()) + beyond.sum::<usize>()
    }

    /// The values of a row and those of its keys that it does not have: what is written to the disk.
    fn add_to(&self, run: &mut RowFile, (keys, row): &Keyed) {
        run.add(row.iter().chain(self.computed(keys)));
    }

    /// The keys that are no columns of the row.
    fn computed<'k>(&'k self, keys: &'k [Datum]) -> impl Iterator<Item = &'k Datum> + Clone {
        let keys = keys.iter().zip(&self.columns).filter(|(_, column)| column.is_none());
        keys.map(|(key, _)| key)
    }

    /// The row again.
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

/// Takes rows in any order.
pub struct Sorter {
    by: Rc<SortedBy>,
    /// Rows that are enough; `None` for all.
    wanted: Option<usize>,
    /// In order, each of [`RUN_ROWS`].
    sorted: Vec<Vec<Keyed>>,
    rows: Vec<Keyed>,
    /// Of all these rows, as counted.
    bytes: usize,
    /// On the disk. None has a higher level than the one before it.
    runs: Vec<Run>,
    writing: Option<Box<Writing>>,
    disk_bytes: u64,
}

struct Run {
    rows: RowFile,
    /// How often its rows were merged.
    level: u32,
}

/// A run on its way to the disk.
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

    /// Sorts by keys that are no columns, of these types, ascending.
    pub fn by_keys<const N: usize>(types: [SqlType; N]) -> Sorter {
        Sorter::new(SortedBy::new(Order::of(types), vec![None; N]), None)
    }

    /// Bytes that were written to the disk, not counting what was merged there.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// Takes a row. Some rows later, [`Sorter::poll_room`] has to be called.
    ///
    /// # Errors
    /// 53200 where nothing can be written to the disk.
    pub fn add(&mut self, keys: Row, row: Row, memory: &Memory) -> SqlResult<()> {
        let keyed = (keys, row);
        let bytes = self.by.bytes(&keyed);
        if let Err(error) = memory.overcommit(|| memory.take(bytes)) {
            // Where little would go, each row to come would sort them all.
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

    /// Writes the rows to the disk if memory is short; ready when more may be taken.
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

    /// The keys of the last one of so many first rows; `None` if there are fewer in memory.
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

    /// All rows in order, or as many as are wanted, once no more come. None are left here.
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

    /// Takes rows that come in another order, as far as `pick` wants them and with the keys that it gives them.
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

    /// Puts all rows on the disk, in no more runs than can be read at the same time.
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

    /// Begins to make one run of the last ones.
    fn begin_merge(&mut self, count: usize, memory: &Memory) -> SqlResult<()> {
        basalt_runtime::sometimes!("exec: runs are merged to the disk");
        let some = self.runs.split_off(self.runs.len() - count);
        let level = some.first().map_or(0, |run| run.level) + 1;
        let from = Source::Disk(Merging::new(some, self.by.clone()));
        let to = Run { rows: new_file(memory)?, level };
        self.writing = Some(Box::new(Writing { from, to }));
        Ok(())
    }

    /// Begins to write the rows in memory.
    fn begin_run(&mut self, memory: &Memory) -> SqlResult<()> {
        basalt_runtime::sometimes!("exec: rows are written to the disk");
        let to = Run { rows: new_file(memory)?, level: 0 };
        self.writing = Some(Box::new(Writing { from: self.take_rows(), to }));
        Ok(())
    }

    /// Goes on with the run that is being written.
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

    /// The wanted rows, if enough others go when only these stay.
    fn worth_cutting_to(&self) -> Option<usize> {
        self.wanted.filter(|wanted| self.rows.len() > wanted + wanted / 8)
    }

    /// Drops the rows behind the first `wanted` and gives back what they took.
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

    /// The rows in memory, in order; none are left here.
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
        // Of equal rows those of the earlier run come first.
        let merged = runs
            .kmerge_by(move |a, b| by.order.compare(&a.0.0, &b.0.0).then(a.1.cmp(&b.1)).is_lt());
        Source::Memory(Box::new(merged.map(|(keyed, _)| keyed)))
    }
}

fn new_file(memory: &Memory) -> SqlResult<RowFile> {
    let spill = memory.spill().ok_or_else(|| SqlError::internal("a run without a disk"))?;
    Ok(RowFile::new(spill))
}

/// Where rows come from in order.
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

/// Runs on the disk, of whose next rows the first is taken again and again.
struct Merging {
    by: Rc<SortedBy>,
    /// Those that have ended are closed.
    runs: Vec<Option<RowFile>>,
    /// The next row of each run and its number; the first row last.
    heads: Vec<(Keyed, usize)>,
    /// Runs whose next row has to be read.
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

/// Gives rows in order.
pub struct Sorted {
    source: Source,
    by: Rc<SortedBy>,
    /// Rows that are still wanted.
    left: usize,
    /// Of the rows in memory, as counted.
    bytes: usize,
    disk_bytes: u64,
}

impl Sorted {
    /// As [`Sorter::disk_bytes`].
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// The next row; `None` behind the last.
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

    /// The next rows, without their keys; none behind the last.
    pub fn poll_batch(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<Vec<Row>>> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_ROWS && bytes < BATCH_BYTES {
            match self.poll_next(context) {
                Poll::Ready(Ok(Some((_, row)))) => {
                    // In memory they are already.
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
