//! The receiving side of streams.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker, ready};

use basalt_base::{GroupId, InstanceId, SqlResult};
use basalt_exec::RowSink;
use basalt_exec::remote::motion::BlockSource;
use basalt_runtime::{Completion, Resolver, Spawner};
use basalt_session::Interrupt;
use bytes::Bytes;

use super::client;
use super::row_codec::RowEncoding;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::context::transport::streams::{Streams, stream_lost};
use crate::foundations::message::stream::{Shipment, StreamRef, StreamRequest};
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::wait::{self, next_turn, unless_interrupted};

/// The number of times that a request to close streams is sent within one leader wait timeout. The
/// sender discards them later even if it gets none.
const CLOSE_ATTEMPTS: u32 = 3;

/// A set of streams that are closed when it is dropped, which may happen while the instance's state
/// is borrowed.
pub struct StreamGuard {
    /// The instance, which must not be kept alive by a task that its own destruction spawns.
    instance: Weak<RefCell<State>>,
    spawner: Spawner,
    own_id: InstanceId,
    own_streams: Rc<Streams>,
    streams: Vec<StreamRef>,
}

impl StreamGuard {
    pub fn new(instance: &InstanceHandle) -> StreamGuard {
        let state = instance.borrow();
        StreamGuard {
            instance: Rc::downgrade(instance),
            spawner: state.env.spawner.clone(),
            own_id: state.env.instance_id(),
            own_streams: state.rpc.streams.clone(),
            streams: Vec::new(),
        }
    }

    /// Adds the streams of `shipments`.
    pub fn add<'s>(&mut self, shipments: impl IntoIterator<Item = &'s Shipment>) {
        self.streams.extend(shipments.into_iter().filter_map(|shipment| shipment.rest));
    }

    /// Ends the guard without closing any stream, because another owner has taken over.
    pub fn disarm(mut self) {
        self.streams.clear();
    }

    /// Closes only the streams that this instance holds, and ends the guard.
    pub fn close_local(mut self) {
        let own_id = self.own_id;
        self.streams.retain(|stream| stream.instance == own_id);
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let mut remote: BTreeMap<InstanceId, Vec<u64>> = BTreeMap::new();
        for stream in &self.streams {
            match stream.instance == self.own_id {
                true => self.own_streams.close(stream.id),
                false => remote.entry(stream.instance).or_default().push(stream.id),
            }
        }
        for (holder, ids) in remote {
            self.spawner.spawn(close(self.instance.clone(), holder, ids));
        }
    }
}

async fn close(instance: Weak<RefCell<State>>, holder: InstanceId, ids: Vec<u64>) {
    let Some(instance) = instance.upgrade() else { return };
    basalt_runtime::sometimes!("stream: closed before its end");
    let timeout = instance.borrow().env.config.times.leader_wait_timeout / CLOSE_ATTEMPTS;
    for _ in 0..CLOSE_ATTEMPTS {
        let request = RequestKind::Stream(StreamRequest::Close { ids: ids.clone() });
        let deadline = instance.borrow().env.now.mono + timeout;
        let outcome =
            client::call_instance(&instance, holder, GroupId::RING, request, deadline).await;
        if !matches!(outcome, RpcOutcome::Unknown) {
            return;
        }
    }
}

async fn call(instance: &InstanceHandle, holder: InstanceId, request: StreamRequest) -> RpcOutcome {
    let (own_id, handler, deadline) = {
        let state = instance.borrow();
        (state.env.instance_id(), state.handler, state.env.leader_wait_deadline())
    };
    let request = RequestKind::Stream(request);
    match holder == own_id {
        true => RpcOutcome::Response(handler(instance, request).await),
        false => client::call_instance(instance, holder, GroupId::RING, request, deadline).await,
    }
}

/// A position in a stream.
#[derive(Clone, Copy)]
struct Cursor {
    stream: StreamRef,
    /// The number of the next batch.
    number: u64,
}

struct FetchedBlock {
    bytes: Bytes,
    /// The position of the next block, or `None` at the end of the stream.
    next: Option<Cursor>,
}

/// Fetches the block at `cursor`.
async fn fetch_block(instance: &InstanceHandle, mut cursor: Cursor) -> SqlResult<FetchedBlock> {
    let (StreamRef { instance: holder, id }, mut pieces) = (cursor.stream, Vec::new());
    loop {
        let request = StreamRequest::Fetch { id, number: cursor.number };
        let batch = match call(instance, holder, request).await {
            RpcOutcome::Response(ResponseKind::Batch(batch)) => batch,
            RpcOutcome::Response(ResponseKind::Failed(error)) => return Err(error),
            _ => {
                basalt_runtime::sometimes!("stream: a batch is lost");
                return Err(stream_lost());
            }
        };
        cursor.number += 1;
        if !batch.ends_block {
            pieces.extend_from_slice(&batch.bytes);
            continue;
        }
        let bytes = if pieces.is_empty() {
            batch.bytes
        } else {
            pieces.extend_from_slice(&batch.bytes);
            Bytes::from(pieces)
        };
        return Ok(FetchedBlock { bytes, next: (!batch.ends_stream).then_some(cursor) });
    }
}

/// A task that fetches one block.
struct RunningFetch {
    block: Completion<SqlResult<FetchedBlock>>,
    /// Dropping this ends the task.
    _cancel: Resolver<()>,
}

/// The blocks of several shipments, one shipment after another. The next block is fetched while the
/// previous one is being processed. Dropping the reader closes the streams that it has not
/// finished.
pub struct StreamReader {
    /// The shipments that have not been read completely. A first block is emptied once it is read.
    shipments: VecDeque<Shipment>,
    /// The fetch from the first of `shipments`, if one has started.
    fetch: Option<RunningFetch>,
    guard: StreamGuard,
}

impl StreamReader {
    pub fn new(instance: &InstanceHandle, shipments: Vec<Shipment>) -> StreamReader {
        let mut guard = StreamGuard::new(instance);
        guard.add(&shipments);
        StreamReader { shipments: shipments.into(), fetch: None, guard }
    }

    fn start_fetch(&self, cursor: Cursor) -> RunningFetch {
        let (instance, spawner) = (self.guard.instance.clone(), &self.guard.spawner);
        let ((block, resolver), (canceled, _cancel)) = (spawner.completion(), spawner.completion());
        spawner.spawn(async move {
            let Some(instance) = instance.upgrade().filter(|_| !resolver.is_abandoned()) else {
                return;
            };
            let fetch = async { Some(fetch_block(&instance, cursor).await) };
            if let Some(fetched) = wait::with_timeout(fetch, canceled).await {
                resolver.resolve(fetched);
            }
        });
        RunningFetch { block, _cancel }
    }
}

impl BlockSource for StreamReader {
    fn poll_next(&mut self) -> Poll<SqlResult<Option<Bytes>>> {
        loop {
            let Some(shipment) = self.shipments.front_mut() else { return Poll::Ready(Ok(None)) };
            if !shipment.first.is_empty() {
                return Poll::Ready(Ok(Some(std::mem::take(&mut shipment.first))));
            }
            let Some(stream) = shipment.rest else {
                self.shipments.pop_front();
                continue;
            };
            let fetch = self.fetch.take();
            let fetch = fetch.unwrap_or_else(|| self.start_fetch(Cursor { stream, number: 0 }));
            let block = Pin::new(&mut self.fetch.insert(fetch).block);
            let fetched = ready!(block.poll(&mut Context::from_waker(Waker::noop())));
            let FetchedBlock { bytes, next } = fetched.unwrap_or_else(|| Err(stream_lost()))?;
            self.fetch = next.map(|cursor| self.start_fetch(cursor));
            if next.is_none() {
                self.shipments.pop_front();
                self.guard.streams.retain(|unfinished| *unfinished != stream);
            }
            return Poll::Ready(Ok(Some(bytes)));
        }
    }
}

/// Sends the result `rows` of a forwarded statement, which have this `encoding`, to `sink`.
///
/// # Errors
/// `40001` if some rows are lost, or the error of `interrupt` or `sink`.
pub async fn read_result(
    instance: &InstanceHandle,
    rows: Shipment,
    encoding: RowEncoding,
    interrupt: &Interrupt,
    sink: &mut dyn RowSink,
) -> SqlResult<()> {
    if rows.rest.is_none() {
        return encoding.read(rows.first, sink);
    }
    wait::boxed(|| read_stream(instance, rows, encoding, interrupt, sink)).await
}

/// Like [`read_result`], for rows of which some must be fetched.
async fn read_stream(
    instance: &InstanceHandle,
    rows: Shipment,
    encoding: RowEncoding,
    interrupt: &Interrupt,
    sink: &mut dyn RowSink,
) -> SqlResult<()> {
    basalt_runtime::sometimes!("statement: forwarded result is streamed");
    let mut blocks = StreamReader::new(instance, vec![rows]);
    let mut next = async || {
        poll_fn(|_| sink.poll_ready()).await?;
        let Some(block) = poll_fn(|_| blocks.poll_next()).await? else { return Ok(false) };
        next_turn(instance).await;
        encoding.read(block, sink).map(|()| true)
    };
    loop {
        let has_more = unless_interrupted(interrupt, next()).await;
        interrupt.check()?;
        if !has_more.expect("only an interrupt ends a wait early")? {
            return Ok(());
        }
    }
}
