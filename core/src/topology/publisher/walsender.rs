//! Executes the commands of the replication protocol, including the stream of a slot.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_cluster::replication_activity::SenderActivity;
use basalt_pgwire::backend;
use basalt_pgwire::replication::{self, Feedback};
use basalt_pgwire::replication_command::{Command, CommandOption};
use basalt_runtime::{Completion, Mono};
use basalt_session::{ReplicationCall, ReplicationClient, StreamInput};
use basalt_types::SqlType::{Int4, Text};
use basalt_types::lsn;

use super::decoder::{CHANGES_PER_STEP, Decoder};
use super::session_slots::{SessionSlots, confirm};
use crate::context::state::InstanceHandle;
use crate::services::wait;
use crate::topology::feed::position::Position;
use crate::topology::feed::reader::{FeedEvent, FeedReader};
use crate::topology::feed::slots::{IfActive, current_position, sync_with_ring, with_ring};
use crate::topology::feed::state::Lease;

/// The interval at which a stream checks its timeout, and sends a keepalive if it has been silent.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// Implements [`Engine::replicate`](basalt_session::Engine::replicate).
pub async fn execute(
    instance: &InstanceHandle,
    call: ReplicationCall<'_>,
    mut client: ReplicationClient<'_>,
) -> SqlResult<()> {
    let slots = SessionSlots { instance, context: call.context, interrupt: call.interrupt };
    match call.command {
        Command::IdentifySystem => {
            let position = lsn::format(current_position(instance).await?.0);
            client.send_row(&[
                ("systemid", Text, Some(&system_identifier(instance).to_string())),
                ("timeline", Int4, Some("1")),
                ("xlogpos", Text, Some(&position)),
                ("dbname", Text, Some(&call.context.values.database)),
            ])
        }
        Command::CreateSlot { name, is_temporary, plugin, .. } => {
            let position = slots.create(name, plugin, *is_temporary, call.snapshot).await?;
            client.send_row(&[
                ("slot_name", Text, Some(name)),
                ("consistent_point", Text, Some(&lsn::format(position.0))),
                ("snapshot_name", Text, call.snapshot_name.as_deref()),
                ("output_plugin", Text, Some(plugin)),
            ])
        }
        Command::AlterSlot { name } => {
            sync_with_ring(instance).await?;
            with_ring(instance, |ring| ring.slots.get(name).map(drop))?
        }
        Command::DropSlot { name, waits } => {
            slots.drop_slot(name, if *waits { IfActive::Wait } else { IfActive::Fail }).await
        }
        Command::Start { slot, lsn, options } => {
            start(slots, client, slot, Position(*lsn), options).await
        }
    }
}

/// Returns a positive 64-bit number that identifies the cluster.
fn system_identifier(instance: &InstanceHandle) -> u64 {
    let state = instance.borrow();
    let cluster = state.env.identity.as_ref().map(|identity| identity.cluster.as_bytes());
    let leading = cluster.and_then(|uuid| uuid.first_chunk().copied());
    u64::from_be_bytes(leading.unwrap_or_default()) >> 1
}

/// Streams the slot `name` until the client ends the stream.
async fn start(
    slots: SessionSlots<'_>,
    client: ReplicationClient<'_>,
    name: &str,
    from: Position,
    options: &[CommandOption],
) -> SqlResult<()> {
    let (mut reader, plugin) = slots.open(name, from).await?;
    let mut decoder = Decoder::new(plugin, options, slots.context, reader.catalog())?;
    let mut stream = Stream::begin(slots, client, &reader);
    if let Err(End::Failed(error)) = stream.send_all(&mut reader, &mut decoder).await {
        return Err(error);
    }
    slots.release(&stream.lease).await?;
    backend::copy_done(stream.client.output());
    // Clients expect this in addition to the command's own tag.
    backend::command_complete(stream.client.output(), "COPY", Some(0));
    Ok(())
}

/// The reason for which a stream ends.
enum End {
    /// The client has sent `CopyDone`.
    Done,
    Failed(SqlError),
}

impl From<SqlError> for End {
    fn from(error: SqlError) -> End {
        End::Failed(error)
    }
}

/// The exchange with a client after `START_REPLICATION`.
struct Stream<'s, 'c> {
    slots: SessionSlots<'s>,
    client: ReplicationClient<'c>,
    lease: Lease,
    activity: Rc<Cell<SenderActivity>>,
    /// The value of `wal_sender_timeout`.
    timeout: Option<Duration>,
    last_reply: Mono,
    /// Whether anything has been written since the last tick.
    has_written: bool,
    tick: Completion<()>,
}

impl<'s, 'c> Stream<'s, 'c> {
    fn begin(slots: SessionSlots<'s>, client: ReplicationClient<'c>, reader: &FeedReader) -> Self {
        let (pid, sent_lsn) = (slots.context.values.backend_pid, reader.position().0);
        let activity = Rc::new(Cell::new(SenderActivity { pid, sent_lsn, ..Default::default() }));
        let (last_reply, tick) = {
            let state = &mut *slots.instance.borrow_mut();
            state.logical.add_sender(&activity);
            (state.env.now.mono, state.env.deadline(state.env.now.mono + TICK_INTERVAL))
        };
        let timeout = slots.context.settings.borrow().timeouts().wal_sender;
        let lease = reader.lease().clone();
        let mut stream = Stream {
            slots,
            client,
            lease,
            activity,
            timeout,
            last_reply,
            has_written: false,
            tick,
        };
        replication::copy_both_response(stream.client.output());
        stream.send_keepalive(false);
        stream
    }

    /// Sends the transactions that `reader` returns. It ends only with an [`End`].
    async fn send_all(
        &mut self,
        reader: &mut FeedReader,
        decoder: &mut Decoder,
    ) -> Result<(), End> {
        let instance = self.slots.instance;
        loop {
            let event = match self.serve_during(reader.next(instance)).await? {
                // A replica set without a leader delays the stream, but loses nothing.
                Err(error) if error.state == SqlState::CannotConnectNow => {
                    self.serve_during(wait::pause(instance)).await?;
                    continue;
                }
                event => event?,
            };
            decoder.set_catalog(reader.catalog());
            match event {
                FeedEvent::Begin(group) => decoder.begin(group),
                FeedEvent::Truncate(tables, options, position) => {
                    decoder.truncate(tables, options, position, &mut self.sink())?
                }
                FeedEvent::Changes(changes) => {
                    for step in changes.chunks(CHANGES_PER_STEP) {
                        self.serve_during(wait::yield_if_slice_spent(instance)).await?;
                        decoder.changes(step, &mut self.sink())?;
                        instance.borrow().env.charge_rows(step.len());
                    }
                }
                FeedEvent::Commit(group) => {
                    decoder.commit(&mut self.sink());
                    self.update(|activity| activity.sent_lsn = group.commit_end().0);
                }
                FeedEvent::Keepalive(position) => {
                    self.update(|of| (of.sent_lsn, of.is_caught_up) = (position.0, true));
                    self.send_keepalive(false);
                }
                FeedEvent::Catalog { .. } => {}
            }
        }
    }

    fn sink(&mut self) -> impl FnMut(Position, &[u8]) {
        let now = self.slots.instance.borrow().env.now.wall.since_2000();
        let (out, has_written) = (self.client.output(), &mut self.has_written);
        move |position: Position, message: &[u8]| {
            *has_written = true;
            replication::data(out, position.0, now, |out| out.extend_from_slice(message));
        }
    }

    /// Waits for `future`, which pauses while the client is not reading, and meanwhile handles the
    /// client's messages and the timer.
    async fn serve_during<T>(&mut self, future: impl Future<Output = T>) -> Result<T, End> {
        let mut future = pin!(future);
        poll_fn(|context| {
            self.serve(context)?;
            let output =
                if self.client.is_full() { Poll::Pending } else { future.as_mut().poll(context) };
            if output.is_pending() {
                self.client.flush();
            }
            output.map(Ok)
        })
        .await
    }

    fn serve(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        // A client that has left may have confirmed a position first.
        while let Some(input) = self.client.receive()? {
            match input {
                StreamInput::Feedback(feedback) => self.accept(feedback),
                StreamInput::Done => return Err(End::Done),
            }
        }
        self.slots.interrupt.check()?;
        while Pin::new(&mut self.tick).poll(context).is_ready() {
            self.on_tick()?;
        }
        Ok(())
    }

    fn accept(&mut self, feedback: Feedback) {
        let now = self.slots.instance.borrow().env.now;
        self.last_reply = now.mono;
        self.update(|activity| {
            activity.written_lsn = feedback.written;
            activity.flushed_lsn = feedback.flushed;
            activity.applied_lsn = feedback.applied;
            (activity.reply_sent_at, activity.reply_received_at) =
                (feedback.time, now.wall.since_2000());
        });
        let sent = self.activity.get().sent_lsn;
        let flushed =
            if basalt_runtime::canary!(ConfirmSentPosition) { sent } else { feedback.flushed };
        confirm(&self.lease, Position(flushed.min(sent)));
        if feedback.wants_reply && !self.client.is_full() {
            self.send_keepalive(false);
        }
    }

    /// Closes the connection if the client has not replied in time. Halfway there, asks for a
    /// reply.
    fn on_tick(&mut self) -> SqlResult<()> {
        let now = self.slots.instance.borrow().env.now.mono;
        self.tick = self.slots.instance.borrow_mut().env.deadline(now + TICK_INTERVAL);
        let silence = now - self.last_reply;
        if self.timeout.is_some_and(|timeout| silence > timeout.max(2 * TICK_INTERVAL)) {
            let message = "terminating walsender process due to replication timeout";
            tracing::warn!(pid = self.activity.get().pid, "{message}");
            return Err(self
                .client
                .close(Some(SqlError::new(SqlState::ConnectionFailure, message))));
        }
        let wants_reply = self.timeout.is_some_and(|timeout| silence >= timeout / 2);
        if (wants_reply || !self.has_written) && !self.client.is_full() {
            self.send_keepalive(wants_reply);
        }
        self.has_written = false;
        Ok(())
    }

    fn send_keepalive(&mut self, wants_reply: bool) {
        let now = self.slots.instance.borrow().env.now.wall.since_2000();
        replication::keepalive(
            self.client.output(),
            self.activity.get().sent_lsn,
            now,
            wants_reply,
        );
        self.has_written = true;
    }

    fn update(&self, change: impl FnOnce(&mut SenderActivity)) {
        let mut activity = self.activity.get();
        change(&mut activity);
        self.activity.set(activity);
    }
}
