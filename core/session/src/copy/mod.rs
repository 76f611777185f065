//! `COPY FROM STDIN` and `COPY TO STDOUT` in text, CSV and PostgreSQL's binary format.
//!
//! ```text
//!   CopyData ─► lines ─► fields ─► packed rows ─► INSERT, INSERT, …   in one transaction
//!   CopyData ◄─ lines ◄─ the rows of a query
//! ```
//!
//! Incoming rows are inserted with prepared statements, which route them to the replica sets that
//! own them. If the table allows it, each statement takes more [packed
//! rows](basalt_exec::write::packed_rows) than the previous one, up to 16 MiB, because a statement
//! sorts its rows and visits each bucket once. Otherwise it takes the values of a few hundred rows
//! as parameters. A faster client is slowed by backpressure on its socket. If a statement violates
//! a constraint, its rows are inserted again in smaller parts to find the offending one. A row may
//! precede its parent in the same table, so missing parents there are looked up again after the
//! last statement.
//!
//! | module | purpose |
//! |---|---|
//! | [`lines`], [`fields`] | splitting text and CSV into rows and fields |
//! | [`input`] | parsing column values from text or binary input |
//! | [`batch`] | parsed rows that wait to be inserted |
//! | [`output`] | formatting outgoing rows |
//! | [`pagination`] | paginated output of tables of any size |
//!
//! The `csv` crate is not used because it cannot distinguish a quoted empty string from an unquoted
//! one, which is NULL.
//!
//! Server-side files and programs are not supported. The result of a query is materialized before
//! its first row is sent, in a temporary file if it is large. Copying a sharded table needs no
//! such file ([`pagination`]).

mod batch;
mod fields;
mod input;
mod lines;
mod output;
mod pagination;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_cluster::activity::CopyProgress;
use basalt_exec::Memory;
use basalt_pgwire::backend::{self, CopyDirection};
use basalt_pgwire::{Encoding, Format, Message};
use basalt_plan::copy::{Copy, CopyFormat, CopyIn, CopyKind, CopyOut};
use basalt_plan::{Insert, Plan, Prepared};
use basalt_types::{Datum, TextContext};

use super::engine::{Engine, InterruptReason, Tag};
use super::execution::{self, Execution, RowDestination};
use crate::cursors::WireFormat;
use crate::message_loop::{Session, execution};
use crate::replay::journal::Obstacle;
use crate::result_rows::ResultFormats;
use crate::retry::{RetryPolicy, RetryScope, is_conflict};
use crate::routines::CopyEvents;
use crate::spooled_rows::SpooledRows;
use batch::{BatchBuilder, CopyBatch};
use input::CopyParser;
use output::CopyWriter;

/// The maximum number of rows per batch. Like all batch sizes, it is a power of two.
const ROWS_MAX: usize = 512;
/// The maximum number of values per `INSERT`.
const VALUES_MAX: usize = 4_096;
/// The input size at which a batch ends, regardless of its row count.
const BATCH_BYTES: usize = 1 << 20;
/// The size of the buffered input, in bytes, above which it is reserved and parsed in time slices.
const LONG_INPUT_BYTES: usize = 256 << 10;
/// The number of result bytes written before yielding to other sessions, and the size of the short
/// input messages that are parsed together.
const CHUNK_BYTES: usize = 32 << 10;
/// The size in bytes of the packed rows at which they are inserted.
const PACKED_BYTES_MAX: usize = 16 << 20;
/// The free memory that inserting packed rows needs, as a multiple of their size. The write set and
/// the transaction's buffer each have a larger copy.
const PACKED_COPIES: usize = 6;
/// The memory in bytes that the check of one key of a row takes, besides the values.
const KEY_CHECK_BYTES: usize = 64;
/// The maximum number of packed rows per `INSERT`, as a multiple of the rows inserted before.
const PACKED_GROWTH: u64 = 3;
/// The number of rows from which a table is sent in pages.
const PAGED_ROWS_MIN: u64 = 32_768;
/// The errors for which the offending input line is searched.
const VIOLATIONS: [SqlState; 3] =
    [SqlState::UniqueViolation, SqlState::NotNullViolation, SqlState::CheckViolation];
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
        let timeout = self.settings.borrow().timeouts().statement;
        self.copy_deadline = timeout.map(|timeout| self.engine.now() + timeout);
        let rows = match copy {
            Copy::In(copy) => self.copy_in(copy).await,
            Copy::Out(copy) => self.copy_out(copy).await,
        };
        // The error names a line of the input, which the journal does not have.
        if is_from && rows.is_err() {
            self.client.journal.give_up(Obstacle::Copy);
        }
        self.copy_deadline = None;
        self.context.routines.copy.take();
        self.context.transaction.iter().for_each(|transaction| transaction.end_copy());
        self.client.shared.status.set_copy_progress(None);
        Ok(Tag { command: "COPY", rows: Some(rows?) })
    }

    /// Returns the timeout for the next execution, or `None` if there is none. All executions of a
    /// `COPY` share one `statement_timeout`. Fails with SQLSTATE 57014 once that has expired.
    pub(super) fn remaining_timeout(&self) -> SqlResult<Option<Duration>> {
        let Some(deadline) = self.copy_deadline else {
            return Ok(self.settings.borrow().timeouts().statement);
        };
        let left = deadline.since(self.engine.now());
        if left.is_zero() { Err(InterruptReason::TimedOut.error()) } else { Ok(Some(left)) }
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
        self.begin_batches();
        // With triggers, the batches count as one statement, which this one ends.
        let ending = format!("INSERT INTO {} SELECT WHERE false", copy.target);
        let ending =
            self.plan(&ending, &[]).await.ok().filter(|ending| ending.procedural.is_some());
        if ending.is_some() {
            self.client.journal.give_up(Obstacle::Copy);
        }
        self.context
            .routines
            .copy
            .replace(ending.as_ref().map(|_| Box::new(CopyEvents::default())));
        let format = wire_format(&copy.format);
        let (direction, columns) = (CopyDirection::In, copy.columns.len());
        backend::copy_response(&mut self.client.out.bytes, direction, format, columns)?;
        self.client.flush();
        let mut input = CopyParser::new(copy, encoding);
        let mut loader = CopyLoader::new(copy, Memory::new(usize::MAX, &self.context.memory));
        let mut batch = BatchBuilder::new(copy);
        let input_memory = Memory::new(usize::MAX, &self.context.memory);
        let mut is_done = false;
        while !is_done {
            let frame = self.client.copy_frame(&*self.engine, self.copy_deadline).await?;
            let decoded = self.client.encoding.decode_frame(&frame)?;
            match decoded.message()? {
                Message::CopyData(data) => {
                    let mut bytes = 0;
                    let mut push = |data: &[u8]| {
                        bytes += data.len() as u64;
                        input.push(data);
                    };
                    push(data);
                    self.client.connection.take_copy_data(CHUNK_BYTES, push);
                    self.client.shared.status.count_copied(|done| done.bytes += bytes);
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
            input_memory.shrink_to(0);
            if input.buffered_bytes() > LONG_INPUT_BYTES {
                input_memory.reserve(input.buffered_bytes())?;
            }
            loop {
                let is_full = match self.fill_batch(&mut input, &loader, &mut batch).await {
                    Ok(is_full) => is_full,
                    // An error in an earlier batch takes precedence.
                    Err(error) => return self.insert_pending(&mut loader).await.and(Err(error)),
                };
                if is_full || is_done {
                    self.yield_if_needed(batch.text_bytes).await?;
                    if loader.add(batch.take(), self.client.sessions.limits.result_bytes)
                        || !is_full
                    {
                        self.insert_pending(&mut loader).await?;
                    }
                }
                if !is_full {
                    break;
                }
            }
        }
        if let Some(transaction) =
            self.context.transaction.clone().filter(|own| own.has_copy_checks())
        {
            self.client.submit_output();
            let timeout = self.remaining_timeout()?;
            execution::check_copied_keys(&mut self.client, &*self.engine, &transaction, timeout)
                .await?;
        }
        self.context.transaction.iter().for_each(|transaction| transaction.end_copy());
        if let Some(ending) = ending {
            self.context.routines.copy.borrow_mut().iter_mut().for_each(|copy| copy.is_last = true);
            let ending = self.revalidate(&ending).await.map_err(without_replan)?;
            self.run_insert(&ending, &[]).await.map_err(without_replan)?;
        }
        self.queue_channel_actions().await?;
        Ok(loader.inserted)
    }

    /// Parses the complete rows of `input` until `batch` is full, and returns whether it is.
    async fn fill_batch(
        &mut self,
        input: &mut CopyParser,
        loader: &CopyLoader<'_>,
        batch: &mut BatchBuilder,
    ) -> SqlResult<bool> {
        let may_have_large_value = input.buffered_bytes() > LONG_INPUT_BYTES;
        let mut fill = |context: &TextContext<'_>| {
            while input.next_row(loader.copy, context, batch)? {
                if loader.is_full(batch) {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        if !may_have_large_value {
            return fill(&self.text_context());
        }
        let (style, now) = (self.context.values.style.clone(), self.text_context().now());
        Box::pin(self.parse_in_slices("", || fill(&TextContext::new(&style, now)))).await
    }

    /// Inserts the batches that `loader` has collected.
    async fn insert_pending(&mut self, loader: &mut CopyLoader<'_>) -> SqlResult<()> {
        let batches = std::mem::take(&mut loader.pending);
        let rows: usize = batches.iter().map(CopyBatch::row_count).sum();
        // Short input is not worth planning another statement for.
        let is_long =
            batches.len() > 1 || rows >= loader.rows_max || rows > 0 && loader.received > 0;
        let packed = match is_long && loader.may_pack {
            true => self.plan_insert(loader, 1).await?.with_packed_rows(batches.len()),
            false => None,
        };
        let packed = packed.filter(|packed| has_same_modifiers(loader.copy, packed));
        loader.may_pack &= packed.is_some() || !is_long;
        if let Some(packed) = packed {
            self.insert_packed(loader, packed, &batches).await?;
        } else {
            self.insert_batches(loader, &batches).await?;
        }
        (loader.received, loader.pending_rows) = (loader.received + rows as u64, 0);
        loader.pending_bytes = 0;
        loader.memory.shrink_to(0);
        Ok(())
    }

    /// Inserts `batches` with the statement `packed`, which takes each as a parameter.
    async fn insert_packed(
        &mut self,
        loader: &mut CopyLoader<'_>,
        packed: Prepared,
        batches: &[CopyBatch],
    ) -> SqlResult<()> {
        basalt_runtime::sometimes!("copy: packed rows are inserted");
        let params: Vec<Datum> = batches.iter().map(CopyBatch::packed).collect();
        let error = match self.run_insert(&Arc::new(packed), &params).await {
            Ok(inserted) => {
                loader.inserted += inserted;
                self.client.shared.status.count_copied(|done| done.rows += inserted);
                return Ok(());
            }
            Err(error) if error.is_table_changed() => {
                self.refresh_catalog(&error).await?;
                return self.insert_batches(loader, batches).await;
            }
            Err(error) if VIOLATIONS.contains(&error.state) => error,
            Err(error) => return Err(without_position(error)),
        };
        self.roll_back_statement();
        let located = self.insert_batches(loader, batches).await.err();
        let located = located.filter(|located| VIOLATIONS.contains(&located.state));
        Err(located.unwrap_or_else(|| without_position(error)))
    }

    async fn insert_batches(
        &mut self,
        loader: &mut CopyLoader<'_>,
        batches: &[CopyBatch],
    ) -> SqlResult<()> {
        for batch in batches {
            self.yield_if_needed(batch.packed_bytes()).await?;
            self.insert_batch(loader, batch).await?;
        }
        Ok(())
    }

    /// Inserts `batch` with statements that take its values as parameters.
    async fn insert_batch(
        &mut self,
        loader: &mut CopyLoader<'_>,
        batch: &CopyBatch,
    ) -> SqlResult<()> {
        let (values, mut at) = (batch.values()?, 0);
        while at < batch.row_count() {
            let rows = at..at + loader.next_count(batch.row_count() - at);
            let inserted = match self.insert_range(loader, &values, rows.clone()).await {
                Ok(inserted) => inserted,
                Err(error) => {
                    return Err(self.locate_failed_row(loader, batch, &values, rows, error).await);
                }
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
        values: &[Datum],
        rows: Range<usize>,
    ) -> SqlResult<u64> {
        let width = loader.copy.columns.len();
        let params = &values[rows.start * width..rows.end * width];
        let mut retry = RetryPolicy::new(RetryScope::Plan);
        loop {
            let prepared = self.plan_insert(loader, rows.len()).await?;
            match self.run_insert(&prepared, params).await {
                // User code must not run twice for a row.
                Err(error)
                    if prepared.procedural.is_none() && self.may_replan(&mut retry, &error) =>
                {
                    self.refresh_catalog(&error).await?;
                }
                done => return done.map_err(without_replan),
            }
        }
    }

    /// Returns the current plan of the `INSERT` for a number of `rows` that is a power of two.
    async fn plan_insert(
        &mut self,
        loader: &mut CopyLoader<'_>,
        rows: usize,
    ) -> SqlResult<Arc<Prepared>> {
        let slot = rows.ilog2() as usize;
        let prepared = match loader.inserts.get(slot) {
            Some(Some(prepared)) => self.revalidate(&prepared.clone()).await,
            _ => {
                let types = loader.copy.columns.iter().map(|column| column.ty);
                let types: Vec<_> = types.cycle().take(rows * loader.copy.columns.len()).collect();
                self.plan(&loader.statement(rows), &types).await
            }
        };
        let prepared = prepared.map_err(without_replan)?;
        if let Plan::Insert(Insert { table, .. }) = &prepared.plan {
            let indexes = table.indexes.iter().filter(|index| index.has_entries());
            loader.other_keys = indexes.count() + table.constraints.foreign_keys.len();
        }
        loader.inserts.resize(loader.inserts.len().max(slot + 1), None);
        loader.inserts[slot] = Some(prepared.clone());
        Ok(prepared)
    }

    /// Runs one `INSERT` of a `COPY`. A conflict replays the block up to this statement, because the
    /// client does not send its earlier input again.
    async fn run_insert(&mut self, prepared: &Arc<Prepared>, params: &[Datum]) -> SqlResult<u64> {
        let (formats, mut replays) = (ResultFormats::default(), None);
        self.client.journal.free_if_outgrown();
        loop {
            let attempt = self.begin_attempt(prepared, replays.as_deref());
            let execution = execution(&self.context, &self.settings, prepared, params, &formats);
            let execution = Execution { timeout: self.remaining_timeout()?, ..execution };
            // The statement has no reply of its own, in which a replay could correct its count.
            let rows = &mut SpooledRows::new(&self.client.spools);
            let to = RowDestination::Portal(rows);
            match execution::run(&mut self.client, &*self.engine, execution, to).await {
                Err(error) if is_conflict(&error) && !error.is_table_changed() => {
                    Box::pin(self.recover(error, attempt, Some(prepared), &mut replays)).await?;
                    self.begin_batches();
                }
                run => return Ok(run?.rows.unwrap_or(0)),
            }
        }
    }

    /// Marks the next statements of the transaction as the batches of one `COPY FROM`.
    fn begin_batches(&self) {
        if let Some(transaction) = &self.context.transaction {
            transaction.begin_copy(self.retained_statements());
        }
    }

    /// Bisects the range `rows` of `batch`, whose insertion failed with `error`, to find the row
    /// that violates a constraint. Returns the violation with that row's line as context, or any
    /// other `error` unchanged. The transaction is about to abort, so rows inserted by these
    /// attempts do not matter.
    async fn locate_failed_row(
        &mut self,
        loader: &mut CopyLoader<'_>,
        batch: &CopyBatch,
        values: &[Datum],
        mut rows: Range<usize>,
        mut error: SqlError,
    ) -> SqlError {
        // User code must not run twice for a row.
        let is_procedural =
            loader.inserts.iter().flatten().any(|insert| insert.procedural.is_some());
        if !VIOLATIONS.contains(&error.state) || is_procedural {
            return error;
        }
        while rows.len() > 1 {
            self.roll_back_statement();
            let middle = rows.start + rows.len() / 2;
            match self.insert_range(loader, values, rows.start..middle).await {
                Ok(_) => rows.start = middle,
                Err(other) if VIOLATIONS.contains(&other.state) => {
                    (error, rows.end) = (other, middle)
                }
                Err(_) => return error,
            }
        }
        batch.add_context(rows.start, &loader.copy.relation, error)
    }

    /// Sends the result of a query to the client and returns the row count.
    async fn copy_out(&mut self, copy: &CopyOut) -> SqlResult<u64> {
        let encoding = self.copy_encoding(&copy.format)?;
        let pages = self.plan_pages(copy).await;
        // The limit keeps other instances from buffering a whole table that turns out to need
        // pages.
        let rows_max = pages.as_ref().map(|_| PAGED_ROWS_MIN);
        let suffix = rows_max.map_or(String::new(), |rows| format!(" LIMIT {rows}"));
        let query = format!("{}{suffix}", copy.query);
        let prepared = self.plan(&query, &[]).await.map_err(without_position)?;
        // Sending the rows can still fail or be canceled, which must undo the query's writes.
        if !prepared.access.relations.writes.is_empty() || prepared.procedural.is_some() {
            self.begin_implicit();
        }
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
        let limit = if pages.is_some() { self.page_bytes() } else { usize::MAX };
        let rows = match self
            .materialize(&prepared, &[], WireFormat { format, encoding }, limit)
            .await
        {
            Ok(rows) => Some(rows).filter(|rows| Some(rows.count()) != rows_max),
            Err(error) if error.state == SqlState::ProgramLimitExceeded && pages.is_some() => None,
            Err(error) => return Err(without_position(error)),
        };
        if rows.is_none() {
            self.client.journal.give_up(Obstacle::LargeResult);
            self.roll_back_statement();
        }
        let out = &mut self.client.out.bytes;
        backend::copy_response(out, CopyDirection::Out, format, columns.len())?;
        out.extend_from_slice(&header);
        let sent = match (rows, pages) {
            (None, Some(query)) => {
                self.copy_pages(&query, copy.buckets, &output, WireFormat { format, encoding })
                    .await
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
                self.remaining_timeout()?;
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
    /// The number of rows that were passed to statements, and the number that those have inserted.
    received: u64,
    inserted: u64,
    /// Whether the table is not known to need the values of its rows as parameters.
    may_pack: bool,
    /// The number of keys that a statement buffers for each row, besides the primary key.
    other_keys: usize,
    /// The batches for the next statement, with their total number of rows and size in bytes.
    pending: Vec<CopyBatch>,
    pending_rows: u64,
    pending_bytes: usize,
    /// The reservation for `pending`.
    memory: Memory,
}

impl CopyLoader<'_> {
    fn new(copy: &CopyIn, memory: Memory) -> CopyLoader<'_> {
        let fit = (VALUES_MAX / copy.columns.len().max(1)).clamp(1, ROWS_MAX);
        let fit = if basalt_runtime::buggify!("copy: one row per batch") { 1 } else { fit };
        CopyLoader {
            copy,
            inserts: Vec::new(),
            rows_max: 1 << fit.ilog2(),
            received: 0,
            inserted: 0,
            // Names must be looked up, and the fields of rows checked against their domains.
            may_pack: copy.columns.iter().all(|of| of.named_type.is_none() && !of.ty.has_rows()),
            other_keys: 0,
            pending: Vec::new(),
            pending_rows: 0,
            pending_bytes: 0,
            memory,
        }
    }

    fn is_full(&self, batch: &BatchBuilder) -> bool {
        batch.row_count() >= self.rows_max || batch.text_bytes >= BATCH_BYTES
    }

    /// Adds `batch` to the pending ones, and returns whether they should be inserted now. A
    /// statement may use `statement_bytes` of memory.
    fn add(&mut self, batch: CopyBatch, statement_bytes: usize) -> bool {
        let has_memory = self.memory.reserve(batch.memory_bytes()).is_ok();
        self.pending_rows += batch.row_count() as u64;
        self.pending_bytes += batch.packed_bytes();
        self.pending.push(batch);
        let key_bytes = self.pending_bytes + self.pending_rows as usize * KEY_CHECK_BYTES;
        !self.may_pack
            || self.other_keys * key_bytes >= statement_bytes / 8
            || !has_memory
            || self.pending_rows >= PACKED_GROWTH * self.received
            || self.pending_bytes >= PACKED_BYTES_MAX.min(statement_bytes / 4)
            || self.pending_bytes * PACKED_COPIES >= self.memory.budget().free()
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
            let params =
                columns.iter().zip(first..).map(|(column, number)| match column.named_type {
                    Some(ty) => format!("${number}::{}", ty.sql_name()),
                    None => format!("${number}"),
                });
            let params: Vec<String> = params.collect();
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

/// Returns whether the target columns of `insert` still have the type modifiers with which `copy`
/// parses its input. Packed rows are stored without applying them again, and the table can be
/// altered until the first rows are inserted.
fn has_same_modifiers(copy: &CopyIn, insert: &Prepared) -> bool {
    let Plan::Insert(insert) = &insert.plan else { return false };
    copy.columns.iter().all(|parsed| {
        let at = insert.table.column(&parsed.name);
        at.is_some_and(|at| insert.table.columns[usize::from(at)].typmod == parsed.typmod)
    })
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
