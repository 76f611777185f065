//! The [streaming](crate::statements::query::local::streaming) of a forwarded query's rows to the
//! session's instance.
//!
//! The request names an *inbox* on that instance, and stays in progress until the query ends. The
//! executing instance sends released rows to the inbox, and each reply carries the session's
//! demand:
//!
//! ```text
//!   session's instance                       leader or follower
//!   Statement ──►
//!                          ◄── Deliver rows  computes the next rows meanwhile
//!   Paused    ──►          ◄── Deliver none  suspended until this is answered
//!   Open      ──►
//!                          ◄── response      the remaining rows
//! ```
//! The response waits for the reply to the last rows, so it cannot overtake them. If a message is
//! lost, the query counts as not executed.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use basalt_base::{GroupId, SqlError, SqlResult};
use basalt_exec::{Flow, RowSink, Spool};
use basalt_plan::Plan;
use basalt_session::Interrupt;
use basalt_types::schema::ColumnIndex;
use basalt_types::{Datum, RowRef};

use crate::context::state::InstanceHandle;
use crate::context::transport::inflight_requests::KEEPALIVE_TIMEOUT;
use crate::context::transport::pending_requests::RpcOutcome;
use crate::context::transport::streams::{BATCH_BYTES_MAX, Delivery, Lifetime, Streams};
use crate::foundations::message::stream::{Shipment, StreamRef, StreamRequest};
use crate::foundations::message::{Execute, RequestKind, ResponseKind};
use crate::services::rpc::client;
use crate::services::rpc::row_codec::{ResultWriter, RowEncoding};
use crate::services::rpc::stream_reader::read_result;
use crate::services::wait::boxed;
use crate::statements::query::local::streaming::{self, has_final_definitions};
use crate::statements::query::statement::Statement;

/// The size in bytes up to which a result is not streamed, so that its query can still be retried.
/// It also limits the rows that are computed during a delivery, and those that travel with its
/// request.
const BUFFERED_BYTES_MAX: usize = 64 << 10;

/// The receiver of the rows that a forwarded query releases before its response.
pub struct Inbox<'a> {
    instance: &'a InstanceHandle,
    statement: Statement<'a>,
    /// The replica set whose leader executes the query, or `None` for a follower.
    leader_of: Option<GroupId>,
    encoding: RowEncoding,
    streams: Rc<Streams>,
    /// The ID of the inbox, or `None` if all rows must wait for the response.
    id: Option<u64>,
}

impl<'a> Inbox<'a> {
    /// Creates the inbox for one `request`, which forwards `statement`. Names it in the request if
    /// rows can be released to `sink` before the response.
    pub fn new(
        instance: &'a InstanceHandle,
        statement: Statement<'a>,
        request: &mut Arc<Execute>,
        sink: &dyn RowSink,
    ) -> Inbox<'a> {
        let (state, transaction) = (instance.borrow(), statement.context.transaction.as_ref());
        let is_streamed = sink.can_release()
            && !matches!(statement.prepared.plan, Plan::Point(_))
            && !transaction.is_some_and(|own| own.needs_validation_after(request.group));
        let streams = state.rpc.streams.clone();
        let id = is_streamed.then(|| streams.next_id());
        if let Some(id) = id {
            let execution = &mut Arc::make_mut(request).executions[0];
            execution.inbox = Some(StreamRef { instance: state.env.instance_id(), id });
            execution.is_paged = sink.reads_pages();
        }
        let leader_of = request.follower.is_none().then_some(request.group);
        let encoding = RowEncoding::of(&request.executions[0], statement.prepared);
        Inbox { instance, statement, leader_of, encoding, streams, id }
    }

    /// Awaits the `response` to the request, and passes the rows that precede it to `sink`. The
    /// caller must restart the sink unless the response has the remaining rows.
    ///
    /// # Errors
    /// `40001` if some rows are lost, or the error of `interrupt` or `sink`.
    pub async fn receive_until<T>(
        &self,
        mut response: Pin<&mut impl Future<Output = T>>,
        interrupt: &Interrupt,
        sink: &mut dyn RowSink,
    ) -> SqlResult<T> {
        let Some(id) = self.id else { return Ok(response.await) };
        let mut receiving = pin!(self.receive(id, interrupt, sink));
        poll_fn(|context| match receiving.as_mut().poll(context) {
            Poll::Ready(error) => Poll::Ready(Err(error)),
            Poll::Pending => response.as_mut().poll(context).map(Ok),
        })
        .await
    }

    /// Answers the deliveries to the inbox `id` until one of them fails the statement.
    async fn receive(&self, id: u64, interrupt: &Interrupt, sink: &mut dyn RowSink) -> SqlError {
        loop {
            let next = self.streams.listen(id, &self.instance.borrow().env.spawner);
            let Some(Delivery { rows, reply }) = next.await else { continue };
            match boxed(|| self.accept(rows, interrupt, sink)).await {
                Ok(flow) => reply.resolve(flow),
                Err(error) => return error,
            }
        }
    }

    /// Passes `rows` to `sink`, and returns the demand for more. If there are none, first waits
    /// while the reader is behind.
    async fn accept(
        &self,
        rows: Shipment,
        interrupt: &Interrupt,
        sink: &mut dyn RowSink,
    ) -> SqlResult<Flow> {
        let Inbox { instance, statement, leader_of, .. } = *self;
        let waits_for_reader = rows == Shipment::default();
        read_result(instance, rows, self.encoding, interrupt, sink).await?;
        poll_fn(|_| sink.poll_ready()).await?;
        if sink.reads_pages() && !waits_for_reader {
            sink.end_page();
        }
        let demand = poll_fn(|_| {
            if sink.flow() == Some(Flow::Open)
                && has_final_definitions(&instance.borrow().replicas, statement)
            {
                basalt_runtime::sometimes!("statement: forwarded rows are released before its end");
                if let Some((transaction, group)) =
                    statement.context.transaction.as_ref().zip(leader_of)
                {
                    transaction.record_response(group);
                }
                streaming::release(statement, sink);
            }
            match sink.flow() {
                Some(Flow::Paused) if waits_for_reader => Poll::Pending,
                flow => Poll::Ready(flow.unwrap_or(Flow::Open)),
            }
        });
        Ok(demand.await)
    }
}

impl Drop for Inbox<'_> {
    fn drop(&mut self) {
        self.id.into_iter().for_each(|id| self.streams.stop_listening(id));
    }
}

/// The state of the exchange with an inbox.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Exchange {
    /// Rows are on their way.
    Sending,
    /// The inbox has all released rows, and last reported this demand.
    Answered(Flow),
    Lost,
}

/// The sender of the rows that a forwarded query releases.
pub struct Outbox<'a> {
    instance: &'a InstanceHandle,
    /// The inbox, or `None` if all rows must wait for the response.
    inbox: Option<StreamRef>,
    writer: &'a RefCell<ResultWriter>,
    exchange: Cell<Exchange>,
    /// The released rows whose delivery has not begun.
    released: Cell<Option<Spool>>,
    /// The size in bytes beyond which the rows in `writer` are due.
    buffered_bytes_max: Cell<usize>,
    /// Whether the query pauses until the last released rows are read, because they take much
    /// memory or end a page.
    awaits_reader: Cell<bool>,
    is_paged: bool,
    /// Whether the rows in `writer` end a page.
    ends_page: Cell<bool>,
}

impl<'a> Outbox<'a> {
    /// Creates the sender for a query whose [sink](Outbox::sink) adds its rows to `writer`.
    pub fn new(
        instance: &'a InstanceHandle,
        inbox: Option<StreamRef>,
        writer: &'a RefCell<ResultWriter>,
    ) -> Outbox<'a> {
        let is_eager =
            inbox.is_some() && basalt_runtime::buggify!("statement: few rows are delivered early");
        let buffered_bytes_max = Cell::new(if is_eager { 0 } else { BUFFERED_BYTES_MAX });
        let (exchange, released) = (Cell::new(Exchange::Answered(Flow::Open)), Cell::default());
        Outbox {
            instance,
            inbox,
            writer,
            exchange,
            released,
            buffered_bytes_max,
            awaits_reader: Cell::new(false),
            is_paged: false,
            ends_page: Cell::new(false),
        }
    }

    /// Sets whether the reader of the inbox [fetches pages](RowSink::reads_pages).
    #[must_use]
    pub fn with_pages(self, is_paged: bool) -> Outbox<'a> {
        Outbox { is_paged, ..self }
    }

    pub fn sink(&self) -> impl RowSink {
        OutboxSink(self)
    }

    /// Runs `query`, and delivers the rows that it releases. Returns `None` if a delivery has
    /// failed.
    pub async fn deliver_during<T>(
        &self,
        mut query: Pin<&mut impl Future<Output = T>>,
    ) -> Option<T> {
        let (mut output, mut call) = (None, None);
        poll_fn(|context| {
            loop {
                if output.is_none()
                    && let Poll::Ready(ended) = query.as_mut().poll(context)
                {
                    output = Some(ended);
                }
                let exchange = self.exchange.get();
                if output.is_some() && exchange != Exchange::Sending {
                    return Poll::Ready(output.take().filter(|_| exchange != Exchange::Lost));
                }
                if !matches!(exchange, Exchange::Sending | Exchange::Answered(Flow::Paused)) {
                    return Poll::Pending;
                }
                let running = call.get_or_insert_with(|| boxed(|| self.call()));
                self.exchange.set(std::task::ready!(running.as_mut().poll(context)));
                call = None;
            }
        })
        .await
    }

    /// Delivers the released rows, or waits for demand if there are none.
    async fn call(&self) -> Exchange {
        let StreamRef { instance: to, id } = self.inbox.expect("rows were released to an inbox");
        let (rows, deadline) = {
            let state = self.instance.borrow();
            let ship = |spool| {
                state.rpc.ship(&state.env, spool, BUFFERED_BYTES_MAX, Lifetime::WhileFetched)
            };
            (
                self.released.take().map(ship).unwrap_or_default(),
                state.env.now.mono + KEEPALIVE_TIMEOUT,
            )
        };
        let request = RequestKind::Stream(StreamRequest::Deliver { id, rows });
        match client::call_instance(self.instance, to, GroupId::RING, request, deadline).await {
            RpcOutcome::Response(ResponseKind::Demand(flow)) => Exchange::Answered(flow),
            _ => {
                basalt_runtime::sometimes!("statement: a delivery of rows fails");
                Exchange::Lost
            }
        }
    }
}

struct OutboxSink<'a>(&'a Outbox<'a>);

impl RowSink for OutboxSink<'_> {
    fn row(&mut self, values: &[Datum]) -> SqlResult<()> {
        self.0.writer.borrow_mut().row(values)
    }

    fn stored(&mut self, row: RowRef<'_>, columns: &[ColumnIndex]) -> SqlResult<()> {
        self.0.writer.borrow_mut().stored(row, columns)
    }

    fn restart(&mut self) {
        self.0.writer.borrow_mut().restart();
    }

    fn poll_ready(&mut self) -> Poll<SqlResult<()>> {
        self.0.writer.borrow_mut().poll_ready()
    }

    fn can_release(&self) -> bool {
        self.0.inbox.is_some()
    }

    fn flow(&self) -> Option<Flow> {
        let Outbox { inbox, writer, exchange, buffered_bytes_max, .. } = self.0;
        let exceeds = |limit| writer.borrow().releasable_bytes().is_some_and(|bytes| bytes > limit);
        match inbox.map(|_| exchange.get())? {
            Exchange::Sending if self.0.awaits_reader.get() => Some(Flow::Paused),
            Exchange::Sending => exceeds(BUFFERED_BYTES_MAX).then_some(Flow::Paused),
            Exchange::Answered(Flow::Open) => {
                exceeds(buffered_bytes_max.get()).then_some(Flow::Open)
            }
            // Rows on disk wait for the response, so a pause would gain nothing.
            Exchange::Answered(Flow::Paused) => {
                writer.borrow().releasable_bytes().map(|_| Flow::Paused)
            }
            Exchange::Answered(Flow::Closed) | Exchange::Lost => Some(Flow::Closed),
        }
    }

    fn reads_pages(&self) -> bool {
        self.0.is_paged && self.can_release()
    }

    fn end_page(&mut self) {
        self.0.ends_page.set(true);
        self.0.buffered_bytes_max.set(0);
    }

    fn release(&mut self) {
        let Outbox { writer, exchange, released, buffered_bytes_max, .. } = self.0;
        assert_eq!(exchange.replace(Exchange::Sending), Exchange::Answered(Flow::Open));
        let writer = &mut *writer.borrow_mut();
        let is_large = writer.releasable_bytes() > Some(BATCH_BYTES_MAX);
        self.0.awaits_reader.set(self.0.ends_page.take() || is_large);
        released.set(Some(writer.take_rows()));
        buffered_bytes_max.set(0);
    }
}
