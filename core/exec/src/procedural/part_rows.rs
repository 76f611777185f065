//! The rows of one [part](Part) of a procedural statement, or of its search for the children that a
//! referential action changes.
//!
//! | consumer | rows |
//! |---|---|
//! | may stop early | fetched in pages of growing size, and kept |
//! | reads them once, to the end | kept until they are read, in a temporary file if necessary |
//! | may read them again | kept, in a temporary file if necessary |
//!
//! A page is the part's statement with a limit. All pages read the same snapshot, but they need not
//! return its rows in the same order. The rows that are already known are therefore removed from
//! each page by value.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, ready};

use basalt_base::codec::{Reader, Writer};
use basalt_base::{SqlError, SqlResult, Wire};
use basalt_plan::procedural::Part;
use basalt_plan::{Plan, Prepared};
use basalt_types::Datum;

use crate::memory::row_bytes;
use crate::operator::Row;
use crate::spill::row_store::{RowStore, StoreSink};
use crate::{ExecContext, Memory, RowSink, Spool, is_deferrable_error};

/// The limits of the successive pages. The last page has none.
const PAGE_ROWS: [u64; 3] = [64, 1_024, 16_384];

/// One execution of a part.
pub struct PartRows {
    statement: Arc<Prepared>,
    params: Vec<Datum>,
    /// Whether each row is read only once, and is then dropped.
    is_read_once: bool,
    /// The limits of the pages that have not been fetched, or `None` after the last page.
    pages: Option<&'static [u64]>,
    /// The rows in memory, and the position of the first of them in the result.
    rows: Vec<Row>,
    first: usize,
    /// The encoded rows that follow `rows`.
    spool: Option<Spool>,
    /// All rows, in place of `rows`, if they are fetched at once and may be read again.
    store: Option<RowStore>,
    /// The reservation for the rows of the CTEs that `statement` contains, if any.
    pub inputs_memory: Option<Memory>,
    /// The error that follows all rows. Only a lazy query postpones one.
    error: Option<SqlError>,
    /// Whether a scan has asked for rows.
    pub is_scanned: bool,
}

impl PartRows {
    /// Prepares to run `statement`, which is that of `part` with the rows of its inputs.
    /// `procedural` is the statement that the part belongs to.
    pub fn new(
        procedural: &Prepared,
        part: &Part,
        statement: Arc<Prepared>,
        params: Vec<Datum>,
        is_read_once: bool,
    ) -> Self {
        let is_paged = part.is_paged && matches!(statement.plan, Plan::Query(_));
        let has_tiny_pages =
            is_paged && basalt_runtime::buggify!("statement: a part has tiny pages");
        let pages: &[u64] = if has_tiny_pages { &[1, 2] } else { &PAGE_ROWS };
        PartRows {
            statement,
            params,
            is_read_once: is_read_once && !is_paged,
            pages: Some(if is_paged { pages } else { &[] }),
            rows: Vec::new(),
            first: 0,
            spool: None,
            store: (!is_read_once && !is_paged).then(|| RowStore::for_statement(procedural)),
            inputs_memory: None,
            error: None,
            is_scanned: false,
        }
    }

    /// Runs the internal `statement`, which sees the procedural statement's writes so far, and
    /// returns its rows. They can be read once.
    pub fn of_step(statement: Arc<Prepared>, context: &ExecContext<'_>) -> SqlResult<PartRows> {
        let mut sink = PartSink::new(context.memory, Some(context.memory.buffer_bytes()));
        context.sql_runner()?.run(&statement, &[], &mut sink)?;
        Ok(PartRows {
            statement,
            params: Vec::new(),
            is_read_once: true,
            pages: None,
            spool: sink.take_spool(),
            rows: sink.rows,
            first: 0,
            store: None,
            inputs_memory: None,
            error: None,
            is_scanned: false,
        })
    }

    /// Returns whether no row has been fetched.
    pub fn is_empty(&self) -> bool {
        self.first + self.rows.len() == 0
    }

    /// Fetches the first page before a scan asks for it.
    pub fn fetch_early(&mut self, context: &ExecContext<'_>) -> SqlResult<()> {
        self.pages.map_or(Ok(()), |pages| self.fetch_page(pages, context))
    }

    /// Frees the rows and releases their memory.
    pub fn free(self, memory: &Memory) {
        memory.release(
            self.rows.iter().filter(|row| !row.is_empty()).map(|row| row_bytes(row)).sum(),
        );
        if let Some(store) = self.store {
            store.free(memory);
        }
    }

    /// Returns the batch that starts at row `at`, or `None` at the end.
    pub fn batch_at(
        &mut self,
        at: usize,
        context: &ExecContext<'_>,
    ) -> Poll<SqlResult<Option<Vec<Row>>>> {
        if self.store.is_some() {
            self.fetch_early(context)?;
        }
        if let Some(store) = &mut self.store {
            let batch = ready!(store.poll_rows(at, context))?.to_vec();
            self.is_scanned = true;
            let end = || self.error.clone().map_or(Ok(None), Err);
            return Poll::Ready(if batch.is_empty() { end() } else { Ok(Some(batch)) });
        }
        self.is_scanned = true;
        while at == self.first + self.rows.len() {
            if let Some(pages) = self.pages {
                self.fetch_page(pages, context)?;
            } else if !ready!(self.read_block(context))? {
                return Poll::Ready(self.error.clone().map_or(Ok(None), Err));
            }
        }
        let rows = self.rows[at - self.first..].iter_mut().take(context.slice.batch_rows());
        let batch: Vec<Row> = if self.is_read_once {
            rows.map(std::mem::take).inspect(|row| context.memory.release(row_bytes(row))).collect()
        } else {
            rows.map(|row| row.clone()).collect()
        };
        context.slice.charge_rows(batch.len());
        Poll::Ready(Ok(Some(batch)))
    }

    /// Fetches the first of the remaining `pages`, or all remaining rows if that list is empty.
    fn fetch_page(&mut self, pages: &'static [u64], context: &ExecContext<'_>) -> SqlResult<()> {
        let (sql_runner, mut statement) = (context.sql_runner()?, self.statement.clone());
        if let Some(limit) = pages.first()
            && let Plan::Query(plan) = &mut Arc::make_mut(&mut statement).plan
        {
            *plan = plan.clone().first_rows(*limit);
        }
        // The writes of a statement, and its triggers, need the memory more than its source does.
        let kept_bytes_max = match sql_runner.statement().plan {
            Plan::Query(_) => usize::MAX,
            _ => context.memory.buffer_bytes(),
        };
        let mut sink = PartSink::new(context.memory, self.is_read_once.then_some(kept_bytes_max));
        let is_lazy = sql_runner.statement().is_lazy();
        let read = match &mut self.store {
            Some(rows) => {
                let sink = &mut StoreSink { rows, memory: context.memory };
                sql_runner.read(&statement, &self.params, sink)
            }
            None => sql_runner.read(&statement, &self.params, &mut sink),
        };
        match read {
            Err(error) if is_lazy && is_deferrable_error(&error) => self.error = Some(error),
            result => result?,
        }
        let is_full = self.error.is_none()
            && pages.first().is_some_and(|limit| sink.rows.len() as u64 == *limit);
        self.pages = is_full.then(|| &pages[1..]);
        self.spool = sink.take_spool();
        if self.rows.is_empty() {
            self.rows = sink.rows;
            return Ok(());
        }
        basalt_runtime::sometimes!("statement: a part needs another page");
        let mut known = BTreeMap::<_, usize>::new();
        for row in &self.rows {
            *known.entry(encode(row)).or_default() += 1;
            sql_runner.charge(1)?;
        }
        for row in sink.rows {
            if let Some(count) = known.get_mut(&encode(&row)).filter(|count| **count > 0) {
                *count -= 1;
                context.memory.release(row_bytes(&row));
            } else {
                self.rows.push(row);
            }
            sql_runner.charge(1)?;
        }
        Ok(())
    }

    /// Replaces `rows` with the next block of the spool. Returns false if there is none.
    fn read_block(&mut self, context: &ExecContext<'_>) -> Poll<SqlResult<bool>> {
        let Some(spool) = &mut self.spool else { return Poll::Ready(Ok(false)) };
        let Poll::Ready(block) = spool.poll_pop() else {
            context.memory.wait_for_disk();
            return Poll::Pending;
        };
        let Some(block) = block? else { return Poll::Ready(Ok(false)) };
        self.first += std::mem::take(&mut self.rows).len();
        let mut block = Reader::new(block, "a temporary file");
        while block.remaining() > 0 {
            let row =
                Row::read(&mut block).map_err(|error| SqlError::internal(error.to_string()))?;
            context.memory.overcommit(|| context.memory.reserve_row(&row))?;
            self.rows.push(row);
        }
        Poll::Ready(Ok(true))
    }
}

fn encode(row: &Row) -> bytes::Bytes {
    let mut encoded = Writer::new();
    row.write(&mut encoded);
    encoded.into_bytes()
}

/// The destination of the rows of a page.
struct PartSink<'a> {
    memory: &'a Memory,
    /// The size of `rows` at which further rows are spooled even if memory is not short, or `None`
    /// if they are never spooled.
    kept_bytes_max: Option<usize>,
    rows: Vec<Row>,
    /// The memory of `rows`, in bytes.
    bytes: usize,
    /// The rows after `rows`, and their unfinished last block.
    spool: Option<(Spool, Writer)>,
}

impl<'a> PartSink<'a> {
    fn new(memory: &'a Memory, kept_bytes_max: Option<usize>) -> PartSink<'a> {
        PartSink { memory, kept_bytes_max, rows: Vec::new(), bytes: 0, spool: None }
    }

    /// Returns the complete spool of the rows after `rows`, if there is one.
    fn take_spool(&mut self) -> Option<Spool> {
        let (mut spool, block) = self.spool.take()?;
        spool.push_last(block.into_bytes());
        Some(spool)
    }
}

impl RowSink for PartSink<'_> {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        if let Some((spool, block)) = &mut self.spool {
            block.varint(values.len() as u64);
            values.iter().for_each(|value| value.write(block));
            if block.len() >= spool.block_bytes() {
                spool.push(std::mem::replace(block, Writer::new()).into_bytes())?;
            }
            return Ok(());
        }
        let bytes = row_bytes(values);
        self.memory.reserve(bytes)?;
        self.bytes += bytes;
        self.rows.push(values.to_vec());
        if let Some(bytes_max) = self.kept_bytes_max
            && (self.bytes > bytes_max || self.memory.should_spill(self.bytes))
        {
            basalt_runtime::sometimes!("statement: the rows of a part are spooled");
            self.spool = self.memory.spool().map(|spool| (spool, Writer::new()));
        }
        Ok(())
    }

    fn restart(&mut self) {
        self.memory.release(self.bytes);
        *self = PartSink::new(self.memory, self.kept_bytes_max);
    }

    fn poll_ready(&mut self) -> Poll<SqlResult<()>> {
        self.spool.as_mut().map_or(Poll::Ready(Ok(())), |(spool, _)| spool.poll_flush())
    }
}
