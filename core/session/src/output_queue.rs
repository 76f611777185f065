//! A session's output queue, which holds replies back until the data that they depend on is
//! committed.
//!
//! The leader executes a statement when it appends to the log, and releases the reply when that log
//! position commits. The output is therefore one ordered byte stream in which a segment may start
//! with a *commit barrier*:
//!
//! ```text
//!   bytes     [reply 1][reply 2        ][reply 3][reply 4]
//!   barriers           ▲ Pending                 ▲ Open
//!   drain     ────────►│   nothing after a pending barrier is sent, even past an open one
//! ```
//!
//! Pipelined writes thus do not wait for each other: statement 3 runs while reply 2 is held. This
//! is safe on the same leader, because if statement 2's log entry is lost, so is everything after
//! it. Statement 3 does not run on another instance, or after a leader change, until the outcome of
//! statement 2 is known.
//!
//! A barrier can also be *aborted* (another leader's entry replaced the awaited one) or have an
//! *unknown* outcome. A *response* is all output up to one `ReadyForQuery`, and each succeeds or
//! fails independently. When a barrier fails, the rest of its response is retracted and replaced by
//! an error, and the connection stays open:
//!
//! ```text
//!   before    [UPDATE 1][Ready][INSERT 0 1][Ready][SELECT 1][Ready]
//!   barriers  ▲ Open           ▲ Aborted          (none)
//!   sent      [UPDATE 1][Ready][ERROR 40001][Ready][SELECT 1][Ready]
//! ```
//!
//! If the session is still writing that response, it sees the failure through
//! [`OutputQueue::failure`]. If the response left a transaction block open, the block fails
//! ([`OutputQueue::take_failed_block`]), so a block does no further work until its earlier barriers
//! are resolved. Session state that outlives a transaction, such as settings, changes only once
//! nothing in the current response can be retracted.
//!
//! Resolving a barrier adds the connections that wait for it to the [`FlushList`], which the
//! instance processes at the end of each turn.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use basalt_base::{ConnId, SqlError, SqlState};
use basalt_exec::{Budget, Memory};
use basalt_pgwire::{Severity, backend};
use basalt_runtime::{Resolver, Spawner};
use bytes::{Bytes, BytesMut};

/// The commit status of the log position that a reply depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BarrierState {
    Pending,
    /// Still pending, but leadership has changed, so a different leader will decide the outcome.
    InDoubt,
    Open,
    /// The log entry was replaced and will never commit.
    Aborted,
    /// This instance will never learn whether the entry committed.
    Unknown,
}

/// A barrier that holds replies back until a log position commits. Clones refer to the same
/// barrier, and one barrier may serve all replies of a turn.
#[derive(Clone, Debug)]
pub struct CommitBarrier {
    inner: Rc<BarrierInner>,
}

#[derive(Debug)]
struct BarrierInner {
    state: Cell<BarrierState>,
    /// The connections to flush when the barrier is resolved.
    waiting: RefCell<Vec<FlushTicket>>,
    /// The tasks to wake when the barrier is resolved.
    tasks: RefCell<Vec<Resolver<()>>>,
}

impl Default for CommitBarrier {
    fn default() -> CommitBarrier {
        CommitBarrier::new()
    }
}

impl CommitBarrier {
    /// Creates a pending barrier.
    pub fn new() -> CommitBarrier {
        let state = Cell::new(BarrierState::Pending);
        let inner = BarrierInner { state, waiting: RefCell::default(), tasks: RefCell::default() };
        CommitBarrier { inner: Rc::new(inner) }
    }

    /// Waits until the barrier is resolved, and returns its final state.
    pub async fn resolved(&self, spawner: &Spawner) -> BarrierState {
        if self.is_unresolved() {
            let (completion, resolver) = spawner.completion();
            self.inner.tasks.borrow_mut().push(resolver);
            completion.await;
        }
        self.state()
    }

    /// Returns whether `other` is a clone of this barrier.
    pub fn is_same(&self, other: &CommitBarrier) -> bool {
        Rc::ptr_eq(&self.inner, &other.inner)
    }

    pub fn state(&self) -> BarrierState {
        self.inner.state.get()
    }

    /// Returns whether the barrier's outcome is still undecided.
    pub fn is_unresolved(&self) -> bool {
        matches!(self.state(), BarrierState::Pending | BarrierState::InDoubt)
    }

    fn is_in_doubt(&self) -> bool {
        !matches!(self.state(), BarrierState::Pending | BarrierState::Open)
    }

    /// Marks the barrier as in doubt after a leader change. It may now take longer to resolve and
    /// have any outcome.
    pub fn mark_in_doubt(&self) {
        assert!(self.is_unresolved(), "barrier is already resolved as {:?}", self.state());
        self.inner.state.set(BarrierState::InDoubt);
    }

    /// Resolves the barrier as committed, releasing the replies that it holds.
    pub fn open(&self) {
        self.resolve(BarrierState::Open);
    }

    /// Resolves the barrier as aborted. The replies that it holds are replaced by SQLSTATE 40001.
    pub fn abort(&self) {
        self.resolve(BarrierState::Aborted);
    }

    /// Resolves the barrier with an unknown outcome. The replies that it holds are replaced by
    /// SQLSTATE 08007.
    pub fn mark_unknown(&self) {
        self.resolve(BarrierState::Unknown);
    }

    fn resolve(&self, state: BarrierState) {
        let before = self.state();
        assert!(
            self.is_unresolved() || before == state,
            "barrier went from {before:?} to {state:?}"
        );
        self.inner.state.set(state);
        self.inner.tasks.take().into_iter().for_each(|task| task.resolve(()));
        for ticket in self.inner.waiting.borrow_mut().drain(..) {
            ticket.request();
        }
    }

    fn add_waiter(&self, ticket: &FlushTicket) {
        self.inner.waiting.borrow_mut().push(ticket.clone());
    }
}

/// The connections that need flushing, in request order and without duplicates.
#[derive(Clone, Debug, Default)]
pub struct FlushList {
    conns: Rc<RefCell<Vec<ConnId>>>,
}

impl FlushList {
    /// Moves all listed connections to the end of `into`.
    pub fn take(&self, into: &mut Vec<ConnId>) {
        into.append(&mut self.conns.borrow_mut());
    }

    pub fn is_empty(&self) -> bool {
        self.conns.borrow().is_empty()
    }

    /// Creates the ticket with which connection `conn` requests a flush.
    pub fn ticket(&self, conn: ConnId) -> FlushTicket {
        let inner = TicketInner { conn, listed: Cell::new(false), list: self.clone() };
        FlushTicket { inner: Rc::new(inner) }
    }
}

/// A handle that adds one connection to the [`FlushList`].
#[derive(Clone, Debug)]
pub struct FlushTicket {
    inner: Rc<TicketInner>,
}

#[derive(Debug)]
struct TicketInner {
    conn: ConnId,
    /// Whether the connection is on the list and has not been flushed yet.
    listed: Cell<bool>,
    list: FlushList,
}

impl FlushTicket {
    pub fn request(&self) {
        if !self.inner.listed.replace(true) {
            self.inner.list.conns.borrow_mut().push(self.inner.conn);
        }
    }

    fn mark_flushed(&self) {
        self.inner.listed.set(false);
    }
}

/// A buffer into which a session writes replies, together with their commit barriers.
#[derive(Debug)]
pub struct OutputSegment {
    pub bytes: Vec<u8>,
    /// The memory accounting for large results in `bytes`. It never exceeds the buffer's length.
    pub memory: Memory,
    /// The barriers, each with the offset in `bytes` from which it applies. Offsets never decrease.
    barriers: VecDeque<(usize, CommitBarrier)>,
}

impl OutputSegment {
    /// Creates an empty segment whose large results are charged to `budget`.
    pub fn new(budget: &Rc<Budget>) -> OutputSegment {
        let memory = Memory::new(usize::MAX, budget);
        OutputSegment { bytes: Vec::new(), memory, barriers: VecDeque::new() }
    }

    /// Discards all bytes from offset `len` on.
    pub fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
        self.memory.shrink_to(len);
    }

    /// Makes the barriers that start after the offset `at` start there, so that the bytes from
    /// there on can be moved.
    pub fn advance_barriers_to(&mut self, at: usize) {
        for (offset, _) in &mut self.barriers {
            *offset = at.min(*offset);
        }
    }

    /// Holds the bytes from offset `at` on until `barrier` opens. Offsets must not decrease between
    /// calls.
    pub fn add_barrier(&mut self, at: usize, barrier: &CommitBarrier) {
        assert!(at <= self.bytes.len(), "barrier at {at} is past the end {}", self.bytes.len());
        match self.barriers.back() {
            _ if barrier.state() == BarrierState::Open => return,
            Some((before, _)) => assert!(*before <= at, "barrier at {at} precedes one at {before}"),
            None => {}
        }
        self.barriers.push_back((at, barrier.clone()));
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.barriers.is_empty()
    }

    /// Returns whether the segment contains any barrier.
    pub fn has_barriers(&self) -> bool {
        !self.barriers.is_empty()
    }

    /// Returns whether all barriers in the segment are open.
    pub fn is_confirmed(&self) -> bool {
        are_open(&self.barriers)
    }

    /// Returns whether the segment's last barrier is in doubt or has failed.
    pub fn is_in_doubt(&self) -> bool {
        self.barriers.back().is_some_and(|(_, barrier)| barrier.is_in_doubt())
    }

    /// Empties the segment. The buffer is kept for reuse unless it has grown large.
    fn clear(&mut self) {
        self.barriers.clear();
        self.memory.shrink_to(0);
        if self.bytes.capacity() > RETAINED_BYTES {
            self.bytes = Vec::new();
        } else {
            self.bytes.clear();
        }
    }
}

/// The largest buffer capacity that an idle session retains.
const RETAINED_BYTES: usize = 8 << 10;
/// A connection may buffer the free memory divided by this number, and at least the minimum.
const WINDOW_DIVISOR: usize = 64;
const WINDOW_BYTES_MIN: usize = 64 << 10;

/// Returns whether a connection that buffers `bytes` in one direction must pause. It may buffer
/// `limit` bytes, or fewer if few bytes of its budget are `free`.
#[inline]
pub(crate) fn exceeds_window(bytes: usize, limit: usize, free: impl FnOnce() -> usize) -> bool {
    bytes > limit || bytes > WINDOW_BYTES_MIN && bytes > free() / WINDOW_DIVISOR
}

/// The output that can be sent now.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DrainedOutput {
    /// The bytes to send. May be empty.
    pub bytes: Bytes,
    /// Whether to close the connection after sending the bytes.
    pub close: bool,
    /// The SQLSTATEs of the responses whose barriers failed.
    pub errors: Vec<SqlState>,
}

/// The output queue of one connection.
#[derive(Debug)]
pub struct OutputQueue {
    bytes: BytesMut,
    /// The memory accounting for large results in `bytes` and in flight.
    memory: Memory,
    /// The barriers, each with the offset in `bytes` from which it applies. Offsets never decrease.
    barriers: VecDeque<(usize, CommitBarrier)>,
    ticket: FlushTicket,
    /// The number of bytes drained but not yet reported as flushed by the host.
    in_flight: usize,
    /// The error that replaced the response still being written. The rest of that response is
    /// dropped.
    failure: Option<SqlError>,
    /// Whether a complete response that left a transaction block open has failed, which aborts the
    /// block.
    has_failed_block: bool,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Open,
    /// The connection closes once all output has been drained.
    Closing,
    Closed,
}

impl OutputQueue {
    pub fn new(ticket: FlushTicket, budget: &Rc<Budget>) -> OutputQueue {
        OutputQueue {
            bytes: BytesMut::new(),
            memory: Memory::new(usize::MAX, budget),
            barriers: VecDeque::new(),
            ticket,
            in_flight: 0,
            failure: None,
            has_failed_block: false,
            phase: Phase::Open,
        }
    }

    /// Charges later output to `budget`, which must also be that of the appended segments.
    pub fn set_budget(&mut self, budget: &Rc<Budget>) {
        self.memory = Memory::new(usize::MAX, budget);
    }

    pub fn budget(&self) -> &Rc<Budget> {
        self.memory.budget()
    }

    /// Returns whether more output is pending than the client may leave unread. That amount is at
    /// most `limit` bytes, and shrinks with the free memory, so that any number of clients that do
    /// not read suspend their statements before they exhaust it.
    #[inline]
    pub fn is_full(&self, limit: usize) -> bool {
        exceeds_window(self.pending(), limit, || self.budget().free())
    }

    /// Moves the contents of `written` to the end of the queue, leaving it empty for reuse.
    pub fn append(&mut self, written: &mut OutputSegment) {
        if written.is_empty() {
            return;
        }
        if self.phase == Phase::Open {
            let base = self.bytes.len();
            self.bytes.extend_from_slice(&written.bytes);
            self.memory.transfer_from(&written.memory, usize::MAX);
            for (at, barrier) in written.barriers.drain(..) {
                barrier.add_waiter(&self.ticket);
                self.barriers.push_back((base + at, barrier));
            }
            if self.failure.is_some() && self.replace_response(base, &[]) {
                self.failure = None;
            }
            self.ticket.request();
        }
        written.clear();
    }

    /// Appends `messages` that depend on no commit. All earlier replies must be final.
    pub fn append_final(&mut self, messages: &[u8]) {
        assert!(self.is_confirmed(), "rows are released after a reply that may be retracted");
        if self.phase == Phase::Open {
            self.bytes.extend_from_slice(messages);
            // The output limit bounds these bytes even if the budget has no room for them.
            self.memory.charge(messages.len());
            self.ticket.request();
        }
    }

    /// Marks the output as complete. The connection closes once everything has been drained.
    pub fn finish(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::Closing;
            self.ticket.request();
        }
    }

    /// Discards all output, because the client has disconnected.
    pub fn abandon(&mut self) {
        self.phase = Phase::Closed;
        self.bytes = BytesMut::new();
        self.barriers.clear();
        self.in_flight = 0;
        self.memory.shrink_to(0);
    }

    /// Removes and returns the output up to the first pending barrier, replacing failed responses
    /// with errors.
    pub fn drain(&mut self) -> DrainedOutput {
        self.ticket.mark_flushed();
        if self.phase == Phase::Closed {
            return DrainedOutput::default();
        }
        let mut errors = Vec::new();
        while let Some((at, barrier)) = self.barriers.front() {
            let at = *at;
            let error = match barrier.state() {
                BarrierState::Pending | BarrierState::InDoubt => break,
                BarrierState::Open => {
                    self.barriers.pop_front();
                    continue;
                }
                BarrierState::Aborted => commit_aborted(),
                BarrierState::Unknown => outcome_unknown(),
            };
            errors.push(error.state);
            self.fail_response(at, error);
        }
        let free = self.barriers.front().map_or(self.bytes.len(), |(at, _)| *at);
        let len = if free > 1 && basalt_runtime::buggify!("session: output in pieces") {
            self.ticket.request();
            free / 2
        } else {
            free
        };
        for (at, _) in &mut self.barriers {
            *at -= len;
        }
        let bytes = self.bytes.split_to(len).freeze();
        if self.bytes.is_empty() && len > RETAINED_BYTES {
            // Replace the buffer, because even an empty one would keep the large allocation alive.
            self.bytes = BytesMut::new();
        }
        self.in_flight += len;
        let close = self.phase != Phase::Open && self.bytes.is_empty() && self.barriers.is_empty();
        if close {
            self.phase = Phase::Closed;
        }
        DrainedOutput { bytes, close, errors }
    }

    /// Records that the host has sent `bytes` of the drained bytes.
    pub fn flushed(&mut self, bytes: usize) {
        self.in_flight = self.in_flight.saturating_sub(bytes);
        self.memory.shrink_to(self.pending());
    }

    /// Returns the number of bytes not yet known to be sent: held by a barrier, queued, or buffered
    /// in the host.
    pub fn pending(&self) -> usize {
        self.bytes.len() + self.in_flight
    }

    /// Returns whether the next statement must wait for the outcome of an earlier reply, because
    /// the leader changed before that reply was released.
    pub fn is_in_doubt(&self) -> bool {
        // No statement runs after an in-doubt barrier, so only the last one needs checking.
        self.failure.is_some()
            || self.barriers.back().is_some_and(|(_, barrier)| barrier.is_in_doubt())
    }

    /// Returns whether all queued replies are final: none depends on a commit that could still fail
    /// and replace the reply with an error.
    pub fn is_confirmed(&self) -> bool {
        self.failure.is_none() && are_open(&self.barriers)
    }

    /// Returns the error that replaced the response still being written, if any.
    pub fn failure(&self) -> Option<&SqlError> {
        self.failure.as_ref()
    }

    /// Returns whether there is a [failure](OutputQueue::failure) or a
    /// [failed block](OutputQueue::take_failed_block).
    pub fn has_any_failure(&self) -> bool {
        self.failure.is_some() || self.has_failed_block
    }

    /// Returns whether a failed commit barrier has replaced a response inside a transaction block
    /// with an error, so that the session must abort the block. Resets that flag.
    pub fn take_failed_block(&mut self) -> bool {
        std::mem::take(&mut self.has_failed_block)
    }

    /// Stops discarding output after a failed response, so that a fatal error still reaches the
    /// client.
    pub fn clear_failure(&mut self) {
        self.failure = None;
    }

    /// Replaces the rest of the response from offset `at` with `error`.
    fn fail_response(&mut self, at: usize, error: SqlError) {
        let is_last = end_of_response(&self.bytes[at..]).is_none();
        let ends_connection = is_last && self.phase == Phase::Closing;
        let severity = if ends_connection { Severity::Fatal } else { Severity::Error };
        let mut reply = Vec::new();
        backend::error_response(&mut reply, severity, &error);
        if !self.replace_response(at, &reply) {
            self.failure = Some(error);
        } else if let Some(status) = self.status_after(at).filter(|s| **s == backend::IN_BLOCK) {
            *status = backend::IN_FAILED_BLOCK;
            self.has_failed_block = true;
        }
        self.memory.shrink_to(self.pending());
    }

    /// Returns the status byte of the first `ReadyForQuery` at or after offset `at`.
    fn status_after(&mut self, at: usize) -> Option<&mut u8> {
        let ready = at + end_of_response(&self.bytes[at..])?;
        self.bytes.get_mut(ready + 5)
    }

    /// Replaces everything from `at` up to the next `ReadyForQuery` with `reply`, but keeps
    /// `ParameterStatus` messages. Returns `false` if that `ReadyForQuery` has not been written
    /// yet.
    fn replace_response(&mut self, at: usize, reply: &[u8]) -> bool {
        let old = self.bytes.split_off(at);
        let end = end_of_response(&old);
        self.bytes.extend_from_slice(reply);
        for message in messages(&old[..end.unwrap_or(old.len())]) {
            if message[0] == backend::PARAMETER_STATUS {
                self.bytes.extend_from_slice(message);
            }
        }
        let (old_end, new_end) = (at + end.unwrap_or(old.len()), self.bytes.len());
        self.barriers.retain(|(offset, _)| end.is_some() && *offset > old_end);
        self.barriers.iter_mut().for_each(|(offset, _)| *offset = *offset - old_end + new_end);
        self.bytes.extend_from_slice(&old[end.unwrap_or(old.len())..]);
        end.is_some()
    }
}

fn are_open(barriers: &VecDeque<(usize, CommitBarrier)>) -> bool {
    barriers.iter().all(|(_, barrier)| barrier.state() == BarrierState::Open)
}

/// Iterates over the complete protocol messages in `bytes`.
fn messages(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = bytes.get(1..5)?.try_into().ok().map(u32::from_be_bytes)?;
        let (message, rest) = bytes.split_at_checked(1 + length as usize)?;
        bytes = rest;
        Some(message)
    })
}

/// Returns the offset of the first `ReadyForQuery` in `bytes`, if any.
fn end_of_response(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    for message in messages(bytes) {
        if message[0] == backend::READY_FOR_QUERY {
            return Some(at);
        }
        at += message.len();
    }
    None
}

fn commit_aborted() -> SqlError {
    let message = "could not serialize access: leadership changed before the commit";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_detail("Nothing was changed, because the log entry was replaced by a new leader.")
        .with_hint("Retry the transaction.")
}

/// Returns the error (SQLSTATE 08007) for a commit that was not confirmed before a leader change or
/// the end of the session.
pub fn outcome_unknown() -> SqlError {
    let message = "outcome of the transaction is unknown";
    SqlError::new(SqlState::TransactionResolutionUnknown, message)
        .with_detail(
            "A leader was replaced, or the session ended, before the commit was confirmed.",
        )
        .with_hint("Check whether the change was applied before retrying it.")
}

/// Returns the `08007` error for a transaction that has committed, but whose result cannot be sent
/// because of `error`.
pub fn result_not_sent(error: &SqlError) -> SqlError {
    outcome_unknown().with_detail(format!("The result cannot be sent: {}.", error.message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn unlimited_budget() -> Rc<Budget> {
        Budget::unlimited()
    }

    fn output() -> (OutputQueue, FlushList) {
        let list = FlushList::default();
        (OutputQueue::new(list.ticket(ConnId(1)), &unlimited_budget()), list)
    }

    fn write(output: &mut OutputQueue, text: &str, barrier: Option<&CommitBarrier>) {
        let mut segment = output.segment();
        if let Some(barrier) = barrier {
            segment.add_barrier(0, barrier);
        }
        segment.bytes.extend_from_slice(text.as_bytes());
        output.append(&mut segment);
    }

    impl OutputQueue {
        fn segment(&self) -> OutputSegment {
            OutputSegment::new(self.memory.budget())
        }
    }

    fn drained(output: &mut OutputQueue) -> String {
        String::from_utf8(output.drain().bytes.to_vec()).unwrap()
    }

    #[test]
    fn result_memory_is_released_as_bytes_are_sent() {
        let (mut output, _) = output();
        let budget = output.memory.budget().clone();
        let barrier = CommitBarrier::new();
        let mut segment = output.segment();
        segment.add_barrier(0, &barrier);
        segment.bytes.resize(1_000, 7);
        segment.memory.reserve(900).unwrap();
        output.append(&mut segment);
        segment.bytes.resize(500, 7);
        segment.memory.reserve(400).unwrap();
        segment.truncate(100);
        assert_eq!((segment.memory.used(), budget.used()), (100, 1_000));
        drop(segment);
        barrier.open();
        assert_eq!(output.drain().bytes.len(), 1_000);
        output.flushed(50);
        assert_eq!(budget.used(), 900, "they are not sent yet");
        output.flushed(700);
        assert_eq!(budget.used(), 250);
        output.abandon();
        assert_eq!(budget.used(), 0, "abandoned output is released");
    }

    #[test]
    fn replies_are_sent_in_order_once_barriers_open() {
        let (mut output, _) = output();
        let (first, second) = (CommitBarrier::new(), CommitBarrier::new());
        write(&mut output, "a", None);
        write(&mut output, "b", Some(&first));
        write(&mut output, "c", None);
        write(&mut output, "d", Some(&second));
        assert_eq!(drained(&mut output), "a");
        second.open();
        assert_eq!(drained(&mut output), "");
        first.open();
        assert_eq!(drained(&mut output), "bcd");
    }

    /// Checks that all releasable output is sent in order when fault injection (`buggify!`) defers
    /// part of it to a later turn.
    #[test]
    fn partial_drains_send_everything_in_order() {
        use basalt_runtime::{Rng, probe};
        let mut in_pieces = 0;
        for seed in 0..400 {
            probe::begin_run(Vec::new(), Some(Rng::from_u64(seed)));
            let (mut output, list) = output();
            let (open, closed) = (CommitBarrier::new(), CommitBarrier::new());
            open.open();
            write(&mut output, "one", None);
            write(&mut output, "two", Some(&open));
            write(&mut output, "three", Some(&closed));
            let (mut sent, mut turns) = (String::new(), 0);
            let mut conns = Vec::new();
            while !list.is_empty() {
                list.take(&mut conns);
                sent += &drained(&mut output);
                turns += 1;
            }
            assert_eq!(sent, "onetwo", "seed {seed}");
            assert_eq!(output.pending(), "onetwothree".len());
            closed.open();
            output.finish();
            let mut has_closed = false;
            while !list.is_empty() {
                list.take(&mut conns);
                let last = output.drain();
                sent += std::str::from_utf8(&last.bytes).unwrap();
                has_closed = last.close;
            }
            assert_eq!((sent.as_str(), has_closed), ("onetwothree", true), "seed {seed}");
            in_pieces += u32::from(turns > 1);
        }
        probe::begin_run(Vec::new(), None);
        assert!(in_pieces > 10, "{in_pieces} of 400 seeds");
    }

    #[test]
    fn opened_barrier_lists_the_connection_once() {
        let (mut output, list) = output();
        let barrier = CommitBarrier::new();
        write(&mut output, "a", Some(&barrier));
        write(&mut output, "b", Some(&barrier));
        let mut conns = Vec::new();
        list.take(&mut conns);
        output.drain();
        assert_eq!(conns, [ConnId(1)]);
        barrier.open();
        list.take(&mut conns);
        assert_eq!(conns, [ConnId(1), ConnId(1)]);
        assert_eq!(drained(&mut output), "ab");
        assert!(list.is_empty());
    }

    /// Writes one empty protocol message to `output` per character of `tags`, held by `barrier` if
    /// one is given. The tag `Z` (`ReadyForQuery`) ends a response.
    fn write_messages(output: &mut OutputQueue, tags: &str, barrier: Option<&CommitBarrier>) {
        let text: String = tags.chars().map(|tag| format!("{tag}\0\0\0\u{4}")).collect();
        write(output, &text, barrier);
    }

    /// Returns the tags of the drained messages, with errors shown as their SQLSTATE.
    fn sent_tags(drained: &DrainedOutput) -> String {
        let visible = messages(&drained.bytes).map(|message| {
            let text = String::from_utf8_lossy(message);
            let code = ["40001", "08007"].into_iter().find(|code| text.contains(code));
            code.map_or_else(|| text[..1].to_owned(), |code| format!("({code})"))
        });
        visible.collect()
    }

    fn settle(barriers: &mut Vec<(CommitBarrier, u8)>) {
        for (barrier, outcome) in barriers.drain(..) {
            match outcome {
                0 => barrier.open(),
                1 => barrier.abort(),
                _ => barrier.mark_unknown(),
            }
        }
    }

    #[test]
    fn failed_response_does_not_affect_others() {
        let (mut output, _) = output();
        let [open, undone, lost] = [(); 3].map(|()| CommitBarrier::new());
        write_messages(&mut output, "aa", Some(&open));
        write_messages(&mut output, "bSbZ", Some(&undone));
        write_messages(&mut output, "cZ", None);
        write_messages(&mut output, "dZ", Some(&undone));
        write_messages(&mut output, "e", Some(&lost));
        open.open();
        assert_eq!(sent_tags(&output.drain()), "aa");
        undone.abort();
        let drained = output.drain();
        assert_eq!(sent_tags(&drained), "(40001)SZcZ(40001)Z");
        assert_eq!((drained.errors.len(), output.failure()), (2, None));
        lost.mark_unknown();
        assert_eq!(sent_tags(&output.drain()), "(08007)");
        assert!(output.is_in_doubt(), "the response is still incomplete");
        write_messages(&mut output, "fS", Some(&CommitBarrier::new()));
        assert_eq!(sent_tags(&output.drain()), "S");
        write_messages(&mut output, "gZh", None);
        let drained = output.drain();
        assert_eq!((sent_tags(&drained).as_str(), drained.close), ("Zh", false));
        assert!(output.is_confirmed() && !output.is_in_doubt());
    }

    #[test]
    fn closing_session_reports_the_outcome_of_its_last_write() {
        let (mut output, _) = output();
        let barrier = CommitBarrier::new();
        write_messages(&mut output, "ab", Some(&barrier));
        output.finish();
        barrier.abort();
        let last = output.drain();
        assert!(last.close && String::from_utf8_lossy(&last.bytes).contains("FATAL"));
        assert_eq!(sent_tags(&last), "(40001)");
        write_messages(&mut output, "more", None);
        assert_eq!(output.drain(), DrainedOutput::default());
    }

    #[test]
    fn finish_waits_for_barriers() {
        let (mut output, _) = output();
        let barrier = CommitBarrier::new();
        write(&mut output, "a", Some(&barrier));
        output.finish();
        assert_eq!(output.drain(), DrainedOutput::default());
        barrier.open();
        let last = output.drain();
        assert_eq!((&last.bytes[..], last.close), (&b"a"[..], true));
    }

    #[test]
    fn pending_includes_bytes_buffered_in_the_host() {
        let (mut output, _) = output();
        write(&mut output, "abc", None);
        assert_eq!(output.pending(), 3);
        output.drain();
        assert_eq!(output.pending(), 3);
        output.flushed(2);
        assert_eq!(output.pending(), 1);
    }

    proptest! {
        /// Checks that responses are sent in order and that each is complete or ends with its
        /// error, regardless of when barriers are resolved and replies are submitted.
        #[test]
        fn each_response_is_complete_or_ends_with_an_error(
            responses in prop::collection::vec((1usize..4, 0usize..5, 0u8..3), 1..12),
            order in any::<u64>(),
        ) {
            let (mut output, _) = output();
            let mut rng = basalt_runtime::Rng::from_u64(order);
            let (mut expected, mut sent) = (String::new(), String::new());
            let mut barriers = Vec::new();
            for (length, barrier_at, outcome) in responses {
                let barrier = CommitBarrier::new();
                let fails = barrier_at < length && outcome > 0;
                let visible = if fails { barrier_at } else { length };
                expected += &"m".repeat(visible);
                expected += if fails { ["(40001)", "(08007)"][usize::from(outcome) - 1] } else { "" };
                expected += "Z";
                for position in 0..length {
                    write_messages(&mut output, "m", (position == barrier_at).then_some(&barrier));
                }
                barriers.push((barrier, outcome));
                if rng.below(2) == 0 {
                    settle(&mut barriers);
                    sent += &sent_tags(&output.drain());
                }
                write_messages(&mut output, "Z", None);
            }
            settle(&mut barriers);
            sent += &sent_tags(&output.drain());
            prop_assert_eq!(sent, expected);
        }

        /// Checks that the bytes sent are the prefix of the written bytes up to the first pending
        /// barrier, in any order of writing, releasing and draining.
        #[test]
        fn sent_bytes_are_the_longest_released_prefix(
            steps in prop::collection::vec((0u8..3, 0usize..6), 1..60),
        ) {
            let (mut output, _) = output();
            let barriers: Vec<CommitBarrier> = (0..6).map(|_| CommitBarrier::new()).collect();
            let (mut written, mut sent) = (Vec::new(), Vec::new());
            for (step, k) in steps {
                match step {
                    0 => {
                        let byte = written.len() as u8;
                        let barrier = (k > 0).then_some(&barriers[k]);
                        let mut segment = output.segment();
                        if let Some(barrier) = barrier {
                            segment.add_barrier(0, barrier);
                        }
                        segment.bytes.extend_from_slice(&[byte]);
                        output.append(&mut segment);
                        written.push((byte, barrier.cloned()));
                    }
                    1 => barriers[k].open(),
                    _ => sent.extend_from_slice(&output.drain().bytes),
                }
            }
            sent.extend_from_slice(&output.drain().bytes);
            let open = |g: &Option<CommitBarrier>| g.as_ref().is_none_or(|g| g.state() == BarrierState::Open);
            let expected: Vec<u8> =
                written.iter().take_while(|(_, g)| open(g)).map(|(b, _)| *b).collect();
            prop_assert_eq!(sent, expected);
        }
    }
}
