//! The task's side of a connection: the next item, replies, and waiting.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_pgwire::{Connection, Encoding, Frame, Item, Severity, backend};
use basalt_runtime::{Completion, Mono};

use super::engine::{Engine, Notice, Reason};
use super::handle::Shared;
use super::output::{Gate, Stretch};
use super::sessions::Sessions;
use crate::listen_notify::Notification;

/// Replies are handed over in pieces of about this size while more are being written.
const HAND_OVER_BYTES: usize = 64 << 10;

/// How long a client may say nothing, and the reason for which its session ends then.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdleLimit {
    pub timeout: Duration,
    pub reason: Reason,
}

/// One connection, as the task of its session reads and writes it.
#[derive(Debug)]
pub(super) struct ClientStream {
    pub connection: Connection,
    /// Replies not yet handed over to the output.
    pub out: Stretch,
    /// From where on `out` announces a reply that is still to come (`ParseComplete`, `RowDescription`): it
    /// leaves with that reply, in one piece.
    announced: Option<usize>,
    pub shared: Rc<Shared>,
    pub sessions: Rc<Sessions>,
    /// The encoding in which the client sends and reads text.
    pub encoding: Encoding,
    /// The least notice that is sent, by `client_min_messages`: 0 for notices, 1 for warnings, 2 for errors only.
    pub least_notice: usize,
    /// The client has asked for something that is not answered to its end.
    pub answering: bool,
    /// The client is in a transaction block.
    in_block: bool,
    /// Set while the client is to say what comes next: from `ReadyForQuery` to its next message.
    pub idle_limit: Option<IdleLimit>,
    /// The last statement has found what it was to make, and left it as it is.
    pub has_skipped: bool,
    /// Something in the present response waits for a gate.
    is_gated: bool,
    /// Something in an earlier response of the open block did: the block fails with it.
    has_gated_block: bool,
    /// The session ends in a statement whose outcome nobody knows: more than that the server stops, this
    /// is what the client has to hear.
    unknown: Option<SqlError>,
}

impl ClientStream {
    pub fn new(sessions: Rc<Sessions>, shared: Rc<Shared>) -> ClientStream {
        let connection = Connection::new(sessions.limits.message_bytes);
        let out = Stretch::new(&sessions.results);
        ClientStream {
            connection,
            out,
            announced: None,
            shared,
            sessions,
            encoding: Encoding::UTF8,
            least_notice: 0,
            answering: false,
            in_block: false,
            idle_limit: None,
            has_skipped: false,
            is_gated: false,
            has_gated_block: false,
            unknown: None,
        }
    }

    /// The next thing to deal with; `None` when the session is over (the client was told why).
    pub async fn next(&mut self, engine: &impl Engine) -> Option<Item> {
        loop {
            match self.shared.ending() {
                Some(
                    reason @ (Reason::Shutdown
                    | Reason::Terminated
                    | Reason::LocksLost
                    | Reason::LoginTimedOut
                    | Reason::IdleInTransaction
                    | Reason::IdleSession),
                ) => {
                    if reason == Reason::Terminated {
                        self.sessions.counters.borrow_mut().terminated += 1;
                    }
                    let error = self.unknown.take().unwrap_or_else(|| reason.error());
                    self.fatal(&error);
                    return None;
                }
                Some(_) => return None,
                None if self.shared.is_winding_down() && !self.answering => {
                    self.fatal(&Reason::Shutdown.error());
                    return None;
                }
                None => {}
            }
            if self.is_output_full() {
                self.room().await;
                continue;
            }
            if !self.answering && !self.in_block {
                self.tell_notifications();
            }
            match self.connection.next(&mut self.out.bytes) {
                Item::Wait => match self.shared.take_input() {
                    Some(bytes) => self.connection.push(bytes),
                    None => match self.idle_limit {
                        Some(limit) => self.change_within(limit, engine).await,
                        None => self.change().await,
                    },
                },
                Item::Terminate => return None,
                Item::Fatal(error) => {
                    self.fatal(&error);
                    return None;
                }
                // Outside of COPY these are ignored, as in PostgreSQL: a client may have sent them before it learnt
                // that its COPY failed. It asks for nothing, and stays as idle as it was.
                Item::Frame(frame) if frame.is_of_copy() => {}
                item => {
                    self.idle_limit = None;
                    self.answering = matches!(item, Item::Frame(_));
                    return Some(item);
                }
            }
        }
    }

    /// The next message of a client that was asked for the data of a COPY; `until` is when it has to be done.
    ///
    /// # Errors
    /// That of an interrupt; what has ended the connection.
    pub async fn copy_frame(
        &mut self,
        engine: &impl Engine,
        until: Option<Mono>,
    ) -> SqlResult<Frame> {
        loop {
            match self.connection.next(&mut self.out.bytes) {
                Item::Frame(frame) => return Ok(frame),
                Item::Wait => match self.shared.take_input() {
                    Some(bytes) => self.connection.push(bytes),
                    None => self.more_input(engine, until).await?,
                },
                ended => {
                    if let Item::Fatal(error) = &ended {
                        self.fatal(error);
                    }
                    self.shared.end(Reason::Disconnected);
                    return Err(Reason::Disconnected.error());
                }
            }
        }
    }

    async fn more_input(&mut self, engine: &impl Engine, until: Option<Mono>) -> SqlResult<()> {
        self.hand_over();
        let shared = self.shared.clone();
        let timer = until.map(|at| engine.deadline(at));
        shared.begin_statement();
        let come = poll_fn(|_| match shared.interrupt.check() {
            Err(error) => Poll::Ready(Err(error)),
            Ok(()) if shared.has_input() => Poll::Ready(Ok(())),
            Ok(()) => Poll::Pending,
        });
        let come = drive(&shared, &self.sessions, timer, come).await;
        shared.end_statement();
        come
    }

    /// Whether the next message of the client is `Sync`. Waits for it: no reply is due before that or `Flush`.
    pub async fn sync_follows(&mut self) -> bool {
        while self.connection.next_tag().is_none() && self.shared.ending().is_none() {
            match self.shared.take_input() {
                Some(bytes) => self.connection.push(bytes),
                None => self.change().await,
            }
        }
        self.connection.next_tag() == Some(b'S')
    }

    /// Lets the replies written so far go to the client, as their gates allow.
    pub fn hand_over(&mut self) {
        if self.announced == Some(0) && !self.out.is_gated() {
            return;
        }
        let announcement = self.announced.map(|at| self.out.bytes.split_off(at));
        self.shared.output.borrow_mut().absorb(&mut self.out);
        if let Some(announcement) = announcement {
            self.out.bytes = announcement;
            self.announced = Some(0);
        }
    }

    /// As [`ClientStream::hand_over`], with what announces a reply that is still to come.
    pub fn flush(&mut self) {
        self.announced = None;
        self.hand_over();
    }

    /// What is written next announces a reply.
    pub fn announce(&mut self) {
        self.announced.get_or_insert(self.out.bytes.len());
    }

    /// Ends the current reply: what announced it may now leave with it.
    pub fn end_reply(&mut self) {
        self.announced = None;
    }

    /// Takes back what announced a reply that is not to come.
    pub fn withdraw_announcement(&mut self) {
        if let Some(at) = self.announced.take() {
            self.out.truncate(at);
        }
    }

    /// A reply whose rows begin at `rows` waits for `gate`, with what announced it.
    pub fn gate(&mut self, rows: usize, gate: &Gate) {
        self.out.gate(self.announced.unwrap_or(rows), gate);
        self.is_gated = true;
    }

    /// Whether the present response may still fail, or has, for what became of a gate.
    pub fn is_gated(&self) -> bool {
        self.is_gated
    }

    /// Whether the client was told an error in the place of the present response: nothing more is done for it.
    pub fn has_failed(&self) -> bool {
        self.shared.output.borrow().failure().is_some()
    }

    /// As [`Output::is_certain`](super::output::Output::is_certain), of everything written so far.
    pub fn is_certain(&self) -> bool {
        self.out.is_certain() && self.shared.output.borrow().is_certain()
    }

    /// Whether nothing may be done in the open block before it is certain that it has not failed. Asked once.
    pub fn take_gated_block(&mut self) -> bool {
        std::mem::take(&mut self.has_gated_block)
    }

    /// As [`Output::take_failed_block`](super::output::Output::take_failed_block).
    pub fn take_failed_block(&mut self) -> bool {
        self.shared.output.borrow_mut().take_failed_block()
    }

    /// Ends a response.
    pub fn ready(&mut self, status: u8) {
        self.in_block = status != b'I';
        if !self.in_block {
            self.tell_notifications();
        }
        backend::ready_for_query(&mut self.out.bytes, status);
        self.end_reply();
        self.has_gated_block = std::mem::take(&mut self.is_gated) && status == backend::IN_BLOCK;
        if self.has_failed() {
            self.flush();
        }
    }

    /// Tells the client what it listens for.
    fn tell_notifications(&mut self) {
        let shared = self.shared.clone();
        for Notification { pid, channel, payload } in shared.channels.take_waiting() {
            self.message(|out| backend::notification_response(out, pid, &channel, &payload));
        }
    }

    /// Reports an error, unless the session ends anyway: then its end is what the client is told.
    pub fn error(&mut self, error: &SqlError) {
        if self.shared.ending().is_some() {
            if is_unknown(error.state) {
                self.unknown = Some(error.clone());
            }
            return;
        }
        if !self.has_failed() {
            self.sessions.counters.borrow_mut().error(error.state);
            self.message(|out| backend::error_response(out, Severity::Error, error));
        }
        self.end_reply();
    }

    pub fn fatal(&mut self, error: &SqlError) {
        if self.has_failed() {
            self.flush();
            self.shared.output.borrow_mut().clear_failure();
        }
        self.sessions.counters.borrow_mut().error(error.state);
        self.message(|out| backend::error_response(out, Severity::Fatal, error));
    }

    pub fn notice(&mut self, notice: &Notice) {
        // Those of INFO are always sent.
        let rank = ["NOTICE", "WARNING"].iter().position(|known| *known == notice.severity);
        if rank.is_some_and(|rank| rank < self.least_notice) {
            return;
        }
        self.message(|out| backend::notice_response(out, notice.severity, &notice.message));
    }

    /// Writes one message that is text but for its frame, in the client's encoding.
    pub fn message<T>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let start = self.out.bytes.len();
        let result = write(&mut self.out.bytes);
        if self.out.bytes.len() > start {
            self.encoding.encode_message(&mut self.out.bytes, start);
        }
        result
    }

    /// Waits for the owner to do something.
    async fn change(&mut self) {
        self.hand_over();
        let _ = self.shared.next_change(&self.sessions.spawner).await;
    }

    /// As [`ClientStream::change`]; ends the session if the client does nothing for longer than it may. While it
    /// still reads an answer it is not idle.
    async fn change_within(&mut self, limit: IdleLimit, engine: &impl Engine) {
        self.hand_over();
        let mut change = self.shared.next_change(&self.sessions.spawner);
        let mut timer = engine.deadline(engine.now() + limit.timeout);
        poll_fn(|context| {
            if Pin::new(&mut change).poll(context).is_ready() {
                return Poll::Ready(());
            }
            while Pin::new(&mut timer).poll(context).is_ready() {
                if self.shared.output.borrow().pending() == 0 {
                    self.shared.end(limit.reason);
                    return Poll::Ready(());
                }
                timer = engine.deadline(engine.now() + limit.timeout);
            }
            Poll::Pending
        })
        .await;
    }

    /// As [`ClientStream::change`], where the client has to read more before there is anything to do.
    async fn room(&mut self) {
        self.shared.waits_for_room.set(true);
        self.change().await;
        self.shared.waits_for_room.set(false);
    }

    /// Waits for a later turn in the middle of a message, and until the client has read most of what
    /// it was told. Error: the session was interrupted meanwhile.
    pub async fn pause(&mut self) -> SqlResult<()> {
        self.hand_over();
        self.shared.begin_statement();
        let _ = self.sessions.turns.later(&self.sessions.spawner).await;
        while self.shared.interrupt.reason().is_none() && self.is_output_full() {
            self.room().await;
        }
        let interrupted = self.shared.interrupt.check();
        self.shared.end_statement();
        interrupted
    }

    /// As [`Output::is_in_doubt`](super::output::Output::is_in_doubt), of everything written so far.
    pub fn is_in_doubt(&self) -> bool {
        self.out.is_in_doubt() || self.shared.output.borrow().is_in_doubt()
    }

    pub fn is_output_full(&mut self) -> bool {
        let limit = self.sessions.limits.output_bytes;
        if self.out.bytes.len() > HAND_OVER_BYTES.min(limit) {
            self.flush();
        }
        self.shared.output.borrow().pending() > limit
    }
}

/// Whether a statement that failed so may have been carried out all the same.
fn is_unknown(state: SqlState) -> bool {
    matches!(state, SqlState::TransactionResolutionUnknown | SqlState::StatementCompletionUnknown)
}

/// Polls `future` to its end. It is polled again whenever the session is interrupted, and when
/// `timer` is up, which interrupts it.
pub(super) async fn drive<F: Future>(
    shared: &Shared,
    sessions: &Sessions,
    mut timer: Option<Completion<()>>,
    future: F,
) -> F::Output {
    let mut future = pin!(future);
    let mut change = shared.next_change(&sessions.spawner);
    poll_fn(|context| {
        while Pin::new(&mut change).poll(context).is_ready() {
            change = shared.next_change(&sessions.spawner);
        }
        let time_is_up = timer.as_mut().is_some_and(|t| Pin::new(t).poll(context).is_ready());
        if time_is_up {
            shared.interrupt.raise(Reason::TimedOut);
            timer = None;
        }
        future.as_mut().poll(context)
    })
    .await
}
