//! Results whose first rows leave the statement while it is still running.
//!
//! A statement may restart at any time, so its rows are normally buffered until it ends. Between
//! the time slices of a large query, the engine can instead [release](RowSink::release) the rows so
//! far to an [`Outlet`], and wait while that has no room. The query can then no longer restart.

use std::task::Poll;

use basalt_base::{SqlError, SqlResult};
use basalt_exec::{ColumnFormats, Flow, RowSink};
use basalt_plan::{Plan, Prepared, ResultColumn};
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, FormatSettings, RowRef};
use bytes::Bytes;

use crate::engine::Outcome;
use crate::handle::SessionShared;
use crate::result_rows::RowWriter;

/// The size in bytes up to which a result is not streamed, so that its query can still be retried.
const BUFFERED_BYTES_MAX: usize = 64 << 10;

/// Returns whether `prepared` is a query that has no effect besides its rows.
pub(crate) fn is_streamable(prepared: &Prepared) -> bool {
    let (access, effects) = (&prepared.access, &prepared.access.effects);
    matches!(prepared.plan, Plan::Query(_))
        && prepared.procedural.is_none()
        && prepared.analyze.is_none()
        && access.relations.writes.is_empty()
        && !prepared.has_effects_on_demand()
        && !(effects.has_lasting_effects || effects.exports_snapshot)
}

/// The receiver of released rows.
pub(crate) trait Outlet {
    /// Returns whether more rows are wanted. A change wakes the task that runs the statement.
    fn flow(&self) -> Flow;

    /// Takes a block of whole messages.
    fn send(&self, messages: Bytes);

    /// See [`RowSink::reads_pages`].
    fn reads_pages(&self) -> bool {
        false
    }
}

/// A client's output queue. All earlier replies in it must be final.
pub(crate) struct ClientOutlet<'a> {
    pub shared: &'a SessionShared,
    /// The number of unread bytes above which the statement pauses.
    pub output_bytes: usize,
}

impl Outlet for ClientOutlet<'_> {
    fn flow(&self) -> Flow {
        let is_full = self.shared.output.borrow().is_full(self.output_bytes);
        self.shared.waits_for_capacity.set(is_full);
        if is_full { Flow::Paused } else { Flow::Open }
    }

    fn send(&self, messages: Bytes) {
        self.shared.output.borrow_mut().append_final(&messages);
    }
}

/// A sink that encodes rows, and can release them to an outlet.
pub(crate) struct StreamedRows<'a> {
    pub writer: RowWriter<'a>,
    /// The outlet, or `None` if all rows must wait for the end of the statement.
    outlet: Option<&'a dyn Outlet>,
    buffered_bytes_max: usize,
    /// The size of the messages that have been released.
    released_bytes: usize,
}

impl<'a> StreamedRows<'a> {
    /// Creates a sink for `writer`, which must have an overflow. Any messages that precede the rows
    /// in its buffer are released with the first of them.
    pub fn new(writer: RowWriter<'a>, outlet: Option<&'a dyn Outlet>) -> StreamedRows<'a> {
        let is_eager = outlet.is_some()
            && basalt_runtime::buggify!("session: a small result is released early");
        let buffered_bytes_max = if is_eager { 0 } else { BUFFERED_BYTES_MAX };
        StreamedRows { writer, outlet, buffered_bytes_max, released_bytes: 0 }
    }

    /// Ends the statement, and returns the number of bytes that it has released. If there are any, an
    /// error in its `outcome` no longer asks for a retry.
    pub fn finish(self, outcome: &mut Outcome) -> usize {
        if let Err(SqlError { retry_reason, .. }) = &mut outcome.result
            && self.released_bytes > 0
        {
            *retry_reason = None;
        }
        self.released_bytes
    }
}

impl RowSink for StreamedRows<'_> {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        self.writer.row(values)
    }

    fn stored(&mut self, row: RowRef<'_>, columns: &[ColumnIndex]) -> SqlResult<()> {
        self.writer.stored(row, columns)
    }

    fn message_formats(
        &self,
        columns: &[ResultColumn],
        style: &FormatSettings,
    ) -> Option<ColumnFormats> {
        self.writer.message_formats(columns, style)
    }

    fn messages(&mut self, messages: &[u8]) -> SqlResult<()> {
        self.writer.messages(messages)
    }

    fn restart(&mut self) {
        self.writer.restart();
    }

    fn poll_ready(&mut self) -> Poll<SqlResult<()>> {
        self.writer.poll_ready()
    }

    fn can_release(&self) -> bool {
        self.outlet.is_some()
    }

    fn flow(&self) -> Option<Flow> {
        let is_due = |bytes| self.released_bytes > 0 || bytes > self.buffered_bytes_max;
        let flow = self.outlet?.flow();
        (flow == Flow::Closed || self.writer.releasable_bytes().is_some_and(is_due)).then_some(flow)
    }

    fn reads_pages(&self) -> bool {
        self.outlet.is_some_and(|outlet| outlet.reads_pages())
    }

    fn end_page(&mut self) {
        self.buffered_bytes_max = 0;
    }

    fn release(&mut self) {
        let outlet = self.outlet.expect("the sink has a flow");
        self.writer.release(|messages| {
            self.released_bytes += messages.len();
            outlet.send(messages);
        });
    }
}
