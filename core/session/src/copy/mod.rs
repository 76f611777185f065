//! `COPY FROM STDIN` and `COPY TO STDOUT` in text, CSV and PostgreSQL's binary format.
//!
//! ```text
//!   CopyData ─► lines ─► fields ─► values ─► INSERT … VALUES ($1, $2), …   in one transaction
//!   CopyData ◄─ lines ◄─ the rows of a query
//! ```
//!
//! Incoming rows are inserted a few hundred at a time with ordinary prepared statements, which
//! route them to the replica sets that own them. Only one batch is held in memory, and a faster
//! client is slowed by backpressure on its socket. If a batch violates a constraint, it is bisected
//! to find the offending row.
//!
//! | module | purpose |
//! |---|---|
//! | [`lines`], [`fields`] | splitting text and CSV into rows and fields |
//! | [`input`] | parsing column values from text or binary input |
//! | [`output`] | formatting outgoing rows |
//! | [`pagination`] | paginated output of tables of any size |
//!
//! The `csv` crate is not used because it cannot distinguish a quoted empty string from an unquoted
//! one, which is NULL.
//!
//! Server-side files and programs are not supported. The result of a query is materialized before
//! its first row is sent, in a temporary file if it is large. Copying a table needs no such file
//! ([`pagination`]).

mod fields;
mod input;
mod lines;
mod output;
mod pagination;

use std::ops::Range;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_cluster::activity::CopyProgress;
use basalt_pgwire::backend::{self, CopyDirection};
use basalt_pgwire::{Encoding, Format, Message};
use basalt_plan::copy::{Copy, CopyFormat, CopyIn, CopyKind, CopyOut};
use basalt_plan::{Plan, Prepared};
use basalt_types::{Datum, TextContext};

use super::engine::{Engine, Tag};
use super::execution::{self, RowDestination};
use crate::cursors::WireFormat;
use crate::message_loop::{Session, execution};
use crate::result_rows::ResultFormats;
use crate::routines::CopyEvents;
use crate::spooled_rows::SpooledRows;
use input::{CopyBatch, CopyParser};
use output::CopyWriter;

/// The maximum number of rows per `INSERT`. Like all batch sizes, it is a power of two.
const ROWS_MAX: usize = 512;
/// The maximum number of values per `INSERT`.
const VALUES_MAX: usize = 4_096;
/// The input size at which a batch is inserted, regardless of its row count.
const BATCH_BYTES: usize = 1 << 20;
/// The number of result bytes written before yielding to other sessions.
const CHUNK_BYTES: usize = 32 << 10;
/// The row size in bytes by which the size of a page is converted to a number of rows.
const SHORT_ROW_BYTES: usize = 32;
/// The approximate cost of parsing input relative to writing output. `COPY TO` divides its output
/// bytes by this ratio before charging them to the session's per-turn parsing quota.
const READ_TO_WRITE_COST_RATIO: usize = 8;

impl<E: Engine> Session<E> {
    /// Executes a `COPY` statement to completion.
    pub(super) async fn copy(&mut self, prepared: &Prepared, copy: &Copy) -> SqlResult<Tag> {
        self.check_may_run(prepared)?;
        let (table, is_from) = match copy {
            Copy::In(copy) => (Some(copy.table), true),
            Copy::Out(copy) => (copy.table, false),
        };
        let progress = CopyProgress { table, is_from, ..CopyProgress::default() };
        self.client.shared.status.set_copy_progress(Some(progress));
        let rows = match copy {
            Copy::In(copy) => self.copy_in(copy).await,
            Copy::Out(copy) => self.copy_out(copy).await,
        };
        self.context.routines.copy.take();
        self.client.shared.status.set_copy_progress(None);
        Ok(Tag { command: "COPY", rows: Some(rows?) })
    }

    fn copy_encoding(&self, format: &CopyFormat) -> SqlResult<Encoding> {
        let named = format.encoding.as_deref().and_then(Encoding::from_name);
        let encoding = named.unwrap_or(self.client.encoding);
        if encoding.embeds_ascii() && format.kind != CopyKind::Binary {
            return Err(SqlError::unsupported(format_args!("COPY of text in {}", encoding.name())));
        }
        Ok(encoding)
    }

    /// Inserts the rows that the client sends and returns the number inserted.
    async fn copy_in(&mut self, copy: &CopyIn) -> SqlResult<u64> {
        let encoding = self.copy_encoding(&copy.format)?;
        self.begin_implicit();
        // With triggers, the batches count as one statement, which this one ends.
        let ending = format!("INSERT INTO {} SELECT WHERE false", copy.target);
        let ending = self.plan(&ending, &[]).await.ok().filter(|ending| ending.hosted.is_some());
        self.context.routines.copy.replace(ending.as_ref().map(|_| CopyEvents::default()));
        let format = wire_format(&copy.format);
        let (direction, columns) = (CopyDirection::In, copy.columns.len());
        backend::copy_response(&mut self.client.out.bytes, direction, format, columns)?;
        self.client.flush();
        let timeout = self.settings.borrow().timeouts().statement;
        let until = timeout.map(|timeout| self.engine.now() + timeout);
        let mut input = CopyParser::new(copy, encoding);
        let mut loader = CopyLoader::new(copy);
        let mut batch = CopyBatch::default();
        let mut is_done = false;
        while !is_done {
            let frame = self.client.copy_frame(&*self.engine, until).await?;
            let decoded = self.client.encoding.decode_frame(&frame)?;
            match decoded.message()? {
                Message::CopyData(data) => {
                    self.client.shared.status.count_copied(|done| done.bytes += data.len() as u64);
                    input.push(data);
                }
                Message::CopyDone => {
                    input.finish();
                    is_done = true;
                }
                Message::CopyFail(reason) => {
                    let message = format!("COPY from stdin failed: {reason}");
                    return Err(input.add_context(SqlError::new(SqlState::QueryCanceled, message)));
                }
                // A client may send these after `Execute`, before it knows that the statement is a
                // COPY.
                Message::Flush | Message::Sync => {}
                _ => {
                    return Err(basalt_pgwire::protocol_violation(format!(
                        "unexpected message type 0x{:02X} during COPY from stdin",
                        frame.tag
                    )));
                }
            }
            let now = self.text_context().now();
            loop {
                let style = &self.context.values.style;
                let context = TextContext::new(style, now);
                let has_row = input.next_row(copy, &context, &mut batch)?;
                if !has_row && !is_done {
                    break;
                }
                if !has_row || loader.is_full(&batch) {
                    self.yield_if_needed(batch.text_bytes).await?;
                    self.insert_batch(&mut loader, &batch).await?;
                    batch = CopyBatch::default();
                }
                if !has_row {
                    break;
                }
            }
        }
        if let Some(ending) = ending {
            self.context.routines.copy.borrow_mut().iter_mut().for_each(|copy| copy.is_last = true);
            let ending = self.revalidate(&ending).await.map_err(without_replan)?;
            self.run_insert(&ending, &[]).await?;
        }
        self.queue_channel_actions(None).await?;
        Ok(loader.inserted)
    }

    async fn insert_batch(
        &mut self,
        loader: &mut CopyLoader<'_>,
        batch: &CopyBatch,
    ) -> SqlResult<()> {
        let mut at = 0;
        while at < batch.positions.len() {
            let rows = at..at + loader.next_count(batch.positions.len() - at);
            let inserted = match self.insert_range(loader, batch, rows.clone()).await {
                Ok(inserted) => inserted,
                Err(error) => return Err(self.locate_failed_row(loader, batch, rows, error).await),
            };
            loader.inserted += inserted;
            self.client.shared.status.count_copied(|done| {
                done.rows += inserted;
                done.rows_excluded += (rows.len() as u64).saturating_sub(inserted);
            });
            at = rows.end;
        }
        Ok(())
    }

    async fn insert_range(
        &mut self,
        loader: &mut CopyLoader<'_>,
        batch: &CopyBatch,
        rows: Range<usize>,
    ) -> SqlResult<u64> {
        let width = loader.copy.columns.len();
        let params = &batch.values[rows.start * width..rows.end * width];
        let slot = rows.len().ilog2() as usize;
        let prepared = match loader.inserts.get(slot) {
            Some(Some(prepared)) => self.revalidate(&prepared.clone()).await,
            _ => {
                let types = loader.copy.columns.iter().map(|column| column.ty);
                let types: Vec<_> = types.cycle().take(params.len()).collect();
                self.plan(&loader.statement(rows.len()), &types).await
            }
        };
        let prepared = prepared.map_err(without_replan)?;
        loader.inserts.resize(loader.inserts.len().max(slot + 1), None);
        loader.inserts[slot] = Some(prepared.clone());
        self.run_insert(&prepared, params).await
    }

    async fn run_insert(&mut self, prepared: &Arc<Prepared>, params: &[Datum]) -> SqlResult<u64> {
        let formats = ResultFormats::default();
        let execution = execution(&self.context, &self.settings, prepared, params, &formats);
        let run =
            execution::run(&mut self.client, &*self.engine, execution, RowDestination::Reply).await;
        Ok(run.map_err(without_replan)?.rows.unwrap_or(0))
    }

    /// Bisects the range `rows` of `batch`, whose insertion failed with `error`, to find the row
    /// that violates a constraint. Returns the violation with that row's line as context, or any
    /// other `error` unchanged. The transaction is about to abort, so rows inserted by these
    /// attempts do not matter.
    async fn locate_failed_row(
        &mut self,
        loader: &mut CopyLoader<'_>,
        batch: &CopyBatch,
        mut rows: Range<usize>,
        mut error: SqlError,
    ) -> SqlError {
        let violations =
            [SqlState::UniqueViolation, SqlState::NotNullViolation, SqlState::CheckViolation];
        // User code must not run twice for a row.
        let is_hosted = loader.inserts.iter().flatten().any(|insert| insert.hosted.is_some());
        if !violations.contains(&error.state) || is_hosted {
            return error;
        }
        while rows.len() > 1 {
            self.roll_back_statement();
            let middle = rows.start + rows.len() / 2;
            match self.insert_range(loader, batch, rows.start..middle).await {
                Ok(_) => rows.start = middle,
                Err(other) if violations.contains(&other.state) => {
                    (error, rows.end) = (other, middle)
                }
                Err(_) => return error,
            }
        }
        let Some(position) = batch.positions.get(rows.start) else { return error };
        position.add_context(&loader.copy.relation, error)
    }

    /// Sends the result of a query to the client and returns the row count.
    async fn copy_out(&mut self, copy: &CopyOut) -> SqlResult<u64> {
        let encoding = self.copy_encoding(&copy.format)?;
        // The limit keeps other instances from buffering a whole table that turns out to need pages.
        let rows_max = copy.pages.as_ref().map(|_| (self.page_bytes() / SHORT_ROW_BYTES) as u64);
        let suffix = rows_max.map_or(String::new(), |rows| format!(" LIMIT {rows}"));
        let query = format!("{}{suffix}", copy.query);
        let prepared = self.plan(&query, &[]).await.map_err(without_position)?;
        self.check_may_run(&prepared)?;
        let Some(columns) = &prepared.columns else {
            let message = "COPY query must have a RETURNING clause";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        };
        if matches!(prepared.plan, Plan::Session(_)) {
            return Err(SqlError::unsupported("COPY of this statement"));
        }
        let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
        let output = CopyWriter::new(copy, &names)?;
        let header = output.header(&names, encoding)?;
        let format = wire_format(&copy.format);
        let limit = if copy.pages.is_some() { self.page_bytes() } else { usize::MAX };
        let rows = match self
            .materialize(&prepared, &[], WireFormat { format, encoding }, limit)
            .await
        {
            Ok(rows) => Some(rows).filter(|rows| Some(rows.count()) != rows_max),
            Err(error) if error.state == SqlState::ProgramLimitExceeded && copy.pages.is_some() => {
                None
            }
            Err(error) => return Err(without_position(error)),
        };
        if rows.is_none() {
            self.roll_back_statement();
        }
        let out = &mut self.client.out.bytes;
        backend::copy_response(out, CopyDirection::Out, format, columns.len())?;
        out.extend_from_slice(&header);
        let sent = match (rows, &copy.pages) {
            (None, Some(pages)) => {
                self.copy_pages(pages, &output, WireFormat { format, encoding }).await
            }
            (Some(rows), _) => self.send_copied(rows, &output).await,
            (None, None) => Ok(0),
        };
        let count = sent.map_err(without_replan)?;
        output.end(&mut self.client.out.bytes);
        backend::copy_done(&mut self.client.out.bytes);
        Ok(count)
    }

    async fn send_copied(
        &mut self,
        mut rows: SpooledRows,
        output: &CopyWriter<'_>,
    ) -> SqlResult<u64> {
        while !rows.is_exhausted() {
            let (block, _) = rows.take(usize::MAX).await?;
            let mut sent = 0;
            while sent < block.len() {
                let chunk_bytes = self.write_copied(output, &block[sent..], CHUNK_BYTES);
                sent += chunk_bytes;
                self.yield_if_needed(chunk_bytes / READ_TO_WRITE_COST_RATIO).await?;
            }
        }
        Ok(rows.count())
    }

    /// Sends about `limit` bytes of the `DataRow` messages in `rows` to the client as `CopyData`
    /// messages, and updates the progress counters. Returns the number of bytes of `rows` consumed.
    fn write_copied(&mut self, output: &CopyWriter<'_>, rows: &[u8], limit: usize) -> usize {
        /// The size of the tag and length fields of a `CopyData` message.
        const HEADER_BYTES: u64 = 5;
        let before = self.client.out.bytes.len();
        let (taken, count) = output.rows(rows, limit, &mut self.client.out.bytes);
        let written = (self.client.out.bytes.len() - before) as u64;
        self.client.shared.status.count_copied(|done| {
            done.rows += count;
            done.bytes += written - count * HEADER_BYTES;
        });
        taken
    }
}

/// The prepared `INSERT` statements and progress of one `COPY FROM`.
struct CopyLoader<'a> {
    copy: &'a CopyIn,
    /// The statements for 1, 2, 4, … rows, prepared on first use.
    inserts: Vec<Option<Arc<Prepared>>>,
    rows_max: usize,
    inserted: u64,
}

impl CopyLoader<'_> {
    fn new(copy: &CopyIn) -> CopyLoader<'_> {
        let fit = (VALUES_MAX / copy.columns.len().max(1)).clamp(1, ROWS_MAX);
        CopyLoader { copy, inserts: Vec::new(), rows_max: 1 << fit.ilog2(), inserted: 0 }
    }

    fn is_full(&self, batch: &CopyBatch) -> bool {
        batch.positions.len() >= self.rows_max || batch.text_bytes >= BATCH_BYTES
    }

    /// Returns the row count for the next `INSERT` when `left` rows remain: the largest power of
    /// two that fits, capped at the per-statement limit.
    fn next_count(&self, left: usize) -> usize {
        (1 << left.ilog2()).min(self.rows_max)
    }

    fn statement(&self, rows: usize) -> String {
        let CopyIn { target, columns, condition, relation, .. } = self.copy;
        if columns.is_empty() {
            let condition = condition.as_deref().unwrap_or("true");
            let source = format!("pg_catalog.generate_series(1, {rows})");
            return format!("INSERT INTO {target} SELECT FROM {source} WHERE {condition}");
        }
        let names: Vec<String> =
            columns.iter().map(|column| basalt_types::quote_identifier(&column.name)).collect();
        let names = names.join(", ");
        let row = |row: usize| {
            let first = row * columns.len() + 1;
            let params: Vec<String> =
                (first..first + columns.len()).map(|number| format!("${number}")).collect();
            format!("({})", params.join(", "))
        };
        let values: Vec<String> = (0..rows).map(row).collect();
        let values = values.join(", ");
        // As in PostgreSQL, COPY stores the supplied value in an identity column.
        let insert = format!("INSERT INTO {target} ({names}) OVERRIDING SYSTEM VALUE");
        match condition {
            None => format!("{insert} VALUES {values}"),
            Some(condition) => {
                let relation = basalt_types::quote_identifier(relation);
                format!(
                    "{insert} SELECT * FROM (VALUES {values}) AS {relation} ({names}) WHERE {condition}"
                )
            }
        }
    }
}

fn wire_format(format: &CopyFormat) -> Format {
    if format.kind == CopyKind::Binary { Format::Binary } else { Format::Text }
}

/// Removes the error position, because it refers to internally generated SQL and not to the
/// client's statement.
fn without_position(mut error: SqlError) -> SqlError {
    error.fields.position = None;
    error
}

/// Converts a "table changed" error into a serialization failure. The statement cannot be replanned
/// and restarted, because the COPY data cannot be transferred again.
fn without_replan(error: SqlError) -> SqlError {
    if !error.is_table_changed() {
        return without_position(error);
    }
    let message = "could not serialize access due to concurrent update";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_detail("The table was altered during COPY.")
        .with_hint("The transaction might succeed if retried.")
}
