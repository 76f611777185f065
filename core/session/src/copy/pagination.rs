//! Keyset pagination for `COPY TO` of a large table.
//!
//! Each page is a query for the rows after the last primary key sent, and all pages are read in one
//! transaction. The session holds only one page at a time, regardless of the table's size and where
//! its rows are stored:
//!
//! ```text
//!   SELECT a, b, k FROM t ORDER BY k LIMIT 10000                    … k = 70
//!   SELECT a, b, k FROM t WHERE k > $1 ORDER BY k LIMIT 16384       $1 = 70
//! ```
//! If the first key column is an integer, the next page scans a key range twice as wide as the
//! previous page covered. Otherwise, or after a range with too few rows, it scans all remaining
//! rows.

use basalt_base::{SqlResult, SqlState};
use basalt_exec::{Memory, RowSink};
use basalt_plan::ResultColumn;
use basalt_plan::copy::CopyPages;
use basalt_plan::physical::TOP_ROWS_MAX;
use basalt_types::{Datum, SqlType};

use super::output::CopyWriter;
use super::{CHUNK_BYTES, READ_TO_WRITE_COST_RATIO};
use crate::cursors::{BINARY, WireFormat};
use crate::engine::Engine;
use crate::message_loop::Session;
use crate::result_rows::{ResultEncoding, ResultFormats, RowWriter};
use crate::spooled_rows::SpooledRows;

/// The approximate maximum size of a page. A smaller table is sent as an ordinary result.
pub const PAGE_BYTES: usize = 16 << 20;
/// The row count of the first page. Later pages adapt to the byte limit.
const FIRST_PAGE_ROWS: u64 = 10_000;
/// The maximum number of rows per page. Up to [`TOP_ROWS_MAX`], a top-N sort needs memory only for
/// the page. A larger limit would sort the whole table.
const ROWS_MAX: u64 = TOP_ROWS_MAX;

/// Returns the first value of `key` if it is an integer.
fn leading_integer(key: &[Datum]) -> Option<i64> {
    match key.first()? {
        Datum::Int2(value) => Some((*value).into()),
        Datum::Int4(value) => Some((*value).into()),
        Datum::Int8(value) => Some(*value),
        _ => None,
    }
}

impl<E: Engine> Session<E> {
    /// Executes `COPY TO` for a table by running one query per page of rows, all in one
    /// transaction, so that the whole table is never buffered. Returns the number of rows sent.
    pub(super) async fn copy_pages(
        &mut self,
        pages: &CopyPages,
        output: &CopyWriter<'_>,
        wire: WireFormat,
    ) -> SqlResult<u64> {
        self.begin_implicit();
        // At READ COMMITTED, each page would otherwise get a snapshot of its own.
        let is_read_committed = self.settings.borrow().is_read_committed();
        let transaction = self.context.transaction.clone().filter(|_| is_read_committed);
        transaction.iter().for_each(|transaction| transaction.set_shares_snapshot(true));
        let sent = self.send_pages(pages, output, wire).await;
        if let Some(transaction) = transaction {
            transaction.set_shares_snapshot(false);
            // This notifies the participants, which then release the snapshot.
            self.roll_back_statement();
            self.engine.rollback_to_savepoint(&transaction);
        }
        sent
    }

    async fn send_pages(
        &mut self,
        pages: &CopyPages,
        output: &CopyWriter<'_>,
        wire: WireFormat,
    ) -> SqlResult<u64> {
        let (mut after, mut types): (Vec<Datum>, Vec<SqlType>) = (Vec::new(), Vec::new());
        let (mut rows_per_page, mut sent) = (FIRST_PAGE_ROWS, 0);
        let mut end = None;
        loop {
            let statement = pages.statement(!after.is_empty(), end, rows_per_page);
            let page = self.plan(&statement, &types).await?;
            self.check_may_run(&page)?;
            let limit = self.page_bytes();
            let mut rows = match self.materialize(&page, &after, BINARY, limit).await {
                Err(error)
                    if error.state == SqlState::ProgramLimitExceeded && rows_per_page > 1 =>
                {
                    self.roll_back_statement();
                    rows_per_page = (rows_per_page / 4).max(1);
                    continue;
                }
                gathered => gathered?,
            };
            let columns = page.columns.as_deref().unwrap_or_default();
            let width = columns.len() - pages.key.len();
            self.send_page(&mut rows, columns, width, output, wire).await?;
            let before = leading_integer(&after);
            if rows.count() > 0 {
                after = rows.row(rows.count(), columns).await?.split_off(width);
            }
            types = columns[width..].iter().map(|column| column.ty).collect();
            sent += rows.count();
            if rows.count() < rows_per_page {
                if end.take().is_none() {
                    return Ok(sent);
                }
                continue;
            }
            end = before.zip(leading_integer(&after)).and_then(|(before, now)| {
                now.checked_add(now.checked_sub(before)?.max(1).checked_mul(2)?)
            });
            if rows.bytes() < limit / 4 {
                rows_per_page = (2 * rows_per_page).min(ROWS_MAX);
            }
        }
    }

    /// Sends one page of `rows` to the client as COPY data, in the format and encoding `wire`.
    /// `columns` describes the rows, and only the first `width` columns are sent.
    async fn send_page(
        &mut self,
        rows: &mut SpooledRows,
        columns: &[ResultColumn],
        width: usize,
        output: &CopyWriter<'_>,
        wire: WireFormat,
    ) -> SqlResult<()> {
        let WireFormat { format, encoding } = wire;
        let formats = ResultFormats::all(format);
        let mut number = 0;
        while number < rows.count() {
            let mut chunk = Vec::new();
            let memory = Memory::new(usize::MAX, &self.client.sessions.results);
            let presentation =
                ResultEncoding { formats: &formats, style: &self.context.values.style, encoding };
            let mut writer =
                RowWriter::new(&mut chunk, &columns[..width], presentation, usize::MAX, &memory);
            let mut written = 0;
            while number < rows.count() && written < CHUNK_BYTES {
                number += 1;
                let values = rows.row(number, columns).await?;
                writer.row(&values[..width])?;
                written += values.iter().map(Datum::memory_bytes).sum::<usize>();
            }
            self.write_copied(output, &chunk, usize::MAX);
            self.yield_if_needed(chunk.len() / READ_TO_WRITE_COST_RATIO).await?;
        }
        Ok(())
    }

    pub(super) fn page_bytes(&self) -> usize {
        PAGE_BYTES.min(self.client.sessions.limits.result_bytes)
    }
}
