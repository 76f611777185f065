//! `COPY`: the rows of a table as text, CSV or in PostgreSQL's binary form, from the client and to it.
//!
//! ```text
//!   CopyData ─► lines ─► fields ─► values ─► INSERT … VALUES ($1, $2), ($3, $4) …      in one transaction
//!   CopyData ◄─ lines ◄─ the rows of a query
//! ```
//!
//! Rows of the client are inserted some hundred at a time, by prepared statements like those of any client. So they find
//! their way to whoever has them, and no more than these are kept here; what the client sends faster waits in its socket.
//! Where such a statement finds a row that violates a constraint, its halves tell which one.
//!
//! | file | holds |
//! |---|---|
//! | [`lines`], [`fields`] | text and CSV, cut into rows and values |
//! | [`input`] | values of a table's columns, from text and from the binary form |
//! | [`output`] | rows as they are sent |
//! | [`pages`] | tables of any size |
//!
//! The crate `csv` does not tell a quoted empty value from an unquoted one, which is NULL here.
//!
//! Left out: files and programs of the server. The rows of a query are gathered before the first one leaves, within the
//! bounds of any result; a table has none ([`pages`]).

mod fields;
mod input;
mod lines;
mod output;
mod pages;

use std::ops::Range;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_cluster::activity::CopyProgress;
use basalt_pgwire::backend::{self, CopyDirection};
use basalt_pgwire::{Encoding, Format, Message};
use basalt_plan::copy::{Copy, CopyFormat, CopyIn, CopyKind, CopyOut};
use basalt_plan::{Plan, Prepared};
use basalt_types::TextContext;

use super::cursors::Kept;
use super::engine::{Engine, Tag};
use super::execution::{self, Rows};
use super::extended_query::forget_sent;
use super::rows::ResultFormats;
use crate::message_loop::{Conversation, execution};
use input::{Batch, Input};
use output::Output;

/// Most rows that are inserted at once: a power of two, as all numbers of them.
const ROWS_MAX: usize = 512;
/// Most values of them.
const VALUES_MAX: usize = 4_096;
/// Bytes of values from which on rows are inserted, however few they are.
const BATCH_BYTES: usize = 1 << 20;
/// Bytes of a result that are written before others have their turn.
const PORTION_BYTES: usize = 32 << 10;
/// To read a row takes as long as to write so many.
const WRITES_A_READ: usize = 8;

impl<E: Engine> Conversation<E> {
    /// Carries out a `COPY`, to its end.
    pub(super) async fn copy(&mut self, prepared: &Prepared, copy: &Copy) -> SqlResult<Tag> {
        self.check_may_run(prepared)?;
        let (table, is_from) = match copy {
            Copy::In(copy) => (Some(copy.table), true),
            Copy::Out(copy) => (copy.table, false),
        };
        let progress = CopyProgress { table, is_from, ..CopyProgress::default() };
        self.client.shared.status.copying(Some(progress));
        let rows = match copy {
            Copy::In(copy) => self.copy_in(copy).await,
            Copy::Out(copy) => self.copy_out(copy).await,
        };
        self.client.shared.status.copying(None);
        Ok(Tag { words: "COPY", rows: Some(rows?) })
    }

    fn copy_encoding(&self, format: &CopyFormat) -> SqlResult<Encoding> {
        let named = format.encoding.as_deref().and_then(Encoding::named);
        let encoding = named.unwrap_or(self.client.encoding);
        if encoding.embeds_ascii() && format.kind != CopyKind::Binary {
            return Err(SqlError::unsupported(format_args!("COPY of text in {}", encoding.name())));
        }
        Ok(encoding)
    }

    /// Inserts what the client sends; how many rows that are.
    async fn copy_in(&mut self, copy: &CopyIn) -> SqlResult<u64> {
        let encoding = self.copy_encoding(&copy.format)?;
        self.begin_implicitly();
        let format = wire_format(&copy.format);
        let (direction, columns) = (CopyDirection::In, copy.columns.len());
        backend::copy_response(&mut self.client.out.bytes, direction, format, columns)?;
        self.client.flush();
        let timeout = self.settings.borrow().timeouts().statement;
        let until = timeout.map(|timeout| self.engine.now() + timeout);
        let mut input = Input::new(copy, encoding);
        let mut loading = Loading::new(copy);
        let mut batch = Batch::default();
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
                Message::CopyFail(why) => {
                    let message = format!("COPY from stdin failed: {why}");
                    return Err(input.place(SqlError::new(SqlState::QueryCanceled, message)));
                }
                // A client that does not know yet what it has executed sends them behind it.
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
                if !has_row || loading.is_full(&batch) {
                    self.take_turn(batch.text_bytes).await?;
                    self.insert(&mut loading, &batch).await?;
                    batch = Batch::default();
                }
                if !has_row {
                    break;
                }
            }
        }
        Ok(loading.inserted)
    }

    async fn insert(&mut self, loading: &mut Loading<'_>, batch: &Batch) -> SqlResult<()> {
        let mut at = 0;
        while at < batch.places.len() {
            let rows = at..at + loading.next_count(batch.places.len() - at);
            let inserted = match self.insert_some(loading, batch, rows.clone()).await {
                Ok(inserted) => inserted,
                Err(error) => return Err(self.blame(loading, batch, rows, error).await),
            };
            loading.inserted += inserted;
            self.client.shared.status.count_copied(|done| {
                done.rows += inserted;
                done.rows_excluded += (rows.len() as u64).saturating_sub(inserted);
            });
            at = rows.end;
        }
        Ok(())
    }

    async fn insert_some(
        &mut self,
        loading: &mut Loading<'_>,
        batch: &Batch,
        rows: Range<usize>,
    ) -> SqlResult<u64> {
        let width = loading.copy.columns.len();
        let params = &batch.values[rows.start * width..rows.end * width];
        let slot = rows.len().ilog2() as usize;
        let prepared = match loading.inserts.get(slot) {
            Some(Some(prepared)) => self.current(&prepared.clone()).await,
            _ => {
                let types = loading.copy.columns.iter().map(|column| column.ty);
                let types: Vec<_> = types.cycle().take(params.len()).collect();
                self.plan(&loading.statement(rows.len()), &types).await
            }
        };
        let prepared = prepared.map_err(for_good)?;
        loading.inserts.resize(loading.inserts.len().max(slot + 1), None);
        loading.inserts[slot] = Some(prepared.clone());
        let formats = ResultFormats::default();
        let execution = execution(&self.context, &self.settings, &prepared, params, &formats);
        let run = execution::run(&mut self.client, &*self.engine, execution, Rows::Reply).await;
        Ok(run.map_err(for_good)?.rows.unwrap_or(0))
    }

    /// The error with the line of the row that is to blame, if it is one of a row. The transaction fails with it, so it
    /// does not matter what these attempts leave in it.
    async fn blame(
        &mut self,
        loading: &mut Loading<'_>,
        batch: &Batch,
        mut rows: Range<usize>,
        mut error: SqlError,
    ) -> SqlError {
        let violations =
            [SqlState::UniqueViolation, SqlState::NotNullViolation, SqlState::CheckViolation];
        if !violations.contains(&error.state) {
            return error;
        }
        while rows.len() > 1 {
            self.take_back_statement();
            let middle = rows.start + rows.len() / 2;
            match self.insert_some(loading, batch, rows.start..middle).await {
                Ok(_) => rows.start = middle,
                Err(other) if violations.contains(&other.state) => {
                    (error, rows.end) = (other, middle)
                }
                Err(_) => return error,
            }
        }
        let Some(place) = batch.places.get(rows.start) else { return error };
        place.blame(&loading.copy.relation, error)
    }

    /// Sends the rows of a query; how many they are.
    async fn copy_out(&mut self, copy: &CopyOut) -> SqlResult<u64> {
        let encoding = self.copy_encoding(&copy.format)?;
        let prepared = self.plan(&copy.query, &[]).await.map_err(without_position)?;
        self.check_may_run(&prepared)?;
        let Some(columns) = &prepared.columns else {
            let message = "COPY query must have a RETURNING clause";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        };
        if matches!(prepared.plan, Plan::Session(_)) {
            return Err(SqlError::unsupported("COPY of this statement"));
        }
        let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
        let output = Output::new(copy, &names)?;
        let format = wire_format(&copy.format);
        let limit = if copy.pages.is_some() { self.page_bytes() } else { usize::MAX };
        let rows = match self.gather(&prepared, &[], (format, encoding), limit).await {
            Ok(rows) => Some(rows),
            Err(error) if error.state == SqlState::ProgramLimitExceeded && copy.pages.is_some() => {
                self.take_back_statement();
                None
            }
            Err(error) => return Err(without_position(error)),
        };
        let out = &mut self.client.out.bytes;
        backend::copy_response(out, CopyDirection::Out, format, columns.len())?;
        output.begin(&names, out);
        let sent = match (rows, &copy.pages) {
            (None, Some(pages)) => self.copy_pages(pages, &output, (format, encoding)).await,
            (Some(rows), _) => self.send_copied(rows, &output).await,
            (None, None) => Ok(0),
        };
        let count = sent.map_err(for_good)?;
        output.end(&mut self.client.out.bytes);
        backend::copy_done(&mut self.client.out.bytes);
        Ok(count)
    }

    async fn send_copied(&mut self, rows: Kept, output: &Output<'_>) -> SqlResult<u64> {
        let Kept { bytes: mut rows, memory, count, .. } = rows;
        let mut sent = 0;
        while sent < rows.len() {
            let portion = self.write_copied(output, &rows[sent..], PORTION_BYTES);
            sent += portion;
            forget_sent(&mut rows, &mut sent);
            memory.keep_at_most(rows.len());
            self.take_turn(portion / WRITES_A_READ).await?;
        }
        Ok(count)
    }

    /// Writes rows for the client, as [`Output::rows`] does, and counts them. Returns the bytes of `rows` that are done.
    fn write_copied(&mut self, output: &Output<'_>, rows: &[u8], limit: usize) -> usize {
        /// The tag and the length of a `CopyData`.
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

/// The statements that insert the rows of a client.
struct Loading<'a> {
    copy: &'a CopyIn,
    /// For 1, 2, 4… rows, as far as they were needed.
    inserts: Vec<Option<Arc<Prepared>>>,
    rows_max: usize,
    inserted: u64,
}

impl Loading<'_> {
    fn new(copy: &CopyIn) -> Loading<'_> {
        let fit = (VALUES_MAX / copy.columns.len().max(1)).clamp(1, ROWS_MAX);
        Loading { copy, inserts: Vec::new(), rows_max: 1 << fit.ilog2(), inserted: 0 }
    }

    fn is_full(&self, batch: &Batch) -> bool {
        batch.places.len() >= self.rows_max || batch.text_bytes >= BATCH_BYTES
    }

    /// How many of `left` rows the next statement inserts.
    fn next_count(&self, left: usize) -> usize {
        (1 << left.ilog2()).min(self.rows_max)
    }

    fn statement(&self, rows: usize) -> String {
        let CopyIn { target, columns, condition, relation, .. } = self.copy;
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
        // An identity column takes what comes.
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

/// A place in the text of a statement of ours is none in the client's.
fn without_position(mut error: SqlError) -> SqlError {
    error.fields.position = None;
    error
}

/// What a client has sent cannot be asked for once more, so nothing is planned anew.
fn for_good(error: SqlError) -> SqlError {
    if !error.is_table_changed() {
        return without_position(error);
    }
    let message = "could not serialize access due to concurrent update";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_detail("The table was changed while its rows came.")
        .with_hint("The transaction might succeed if retried.")
}
