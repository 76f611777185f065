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
use basalt_exec::{Memory, Pool};
use basalt_pgwire::{Severity, backend};
use bytes::{Bytes, BytesMut};

/// The commit status of the log position that a reply depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GateState {
    Pending,
    /// Still pending, but leadership has changed, so a different leader will decide the outcome.
    Doubtful,
    Open,
    /// The log entry was replaced and will never commit.
    Undone,
    /// This instance will never learn whether the entry committed.
    Lost,
}

/// A barrier that holds replies back until a log position commits. Clones refer to the same
/// barrier, and one barrier may serve all replies of a turn.
#[derive(Clone, Debug)]
pub struct Gate {
    inner: Rc<GateInner>,
}

#[derive(Debug)]
struct GateInner {
    state: Cell<GateState>,
    /// The connections to flush when the barrier is resolved.
    waiting: RefCell<Vec<FlushTicket>>,
}

impl Default for Gate {
    fn default() -> Gate {
        Gate::new()
    }
}

impl Gate {
    /// Creates a pending barrier.
    pub fn new() -> Gate {
        let state = Cell::new(GateState::Pending);
        Gate { inner: Rc::new(GateInner { state, waiting: RefCell::default() }) }
    }

    pub fn state(&self) -> GateState {
        self.inner.state.get()
    }

    /// Returns whether the barrier's outcome is still undecided.
    fn is_closed(&self) -> bool {
        matches!(self.state(), GateState::Pending | GateState::Doubtful)
    }

    fn is_in_doubt(&self) -> bool {
        !matches!(self.state(), GateState::Pending | GateState::Open)
    }

    /// Marks the barrier as in doubt after a leader change. It may now take longer to resolve and
    /// have any outcome.
    pub fn doubt(&self) {
        assert!(self.is_closed(), "barrier is already resolved as {:?}", self.state());
        self.inner.state.set(GateState::Doubtful);
    }

    /// Resolves the barrier as committed, releasing the replies that it holds.
    pub fn open(&self) {
        self.settle(GateState::Open);
    }

    /// Resolves the barrier as aborted. The replies that it holds are replaced by SQLSTATE 40001.
    pub fn undo(&self) {
        self.settle(GateState::Undone);
    }

    /// Resolves the barrier with an unknown outcome. The replies that it holds are replaced by
    /// SQLSTATE 08007.
    pub fn lose(&self) {
        self.settle(GateState::Lost);
    }

    fn settle(&self, state: GateState) {
        let before = self.state();
        assert!(self.is_closed() || before == state, "barrier went from {before:?} to {state:?}");
        self.inner.state.set(state);
        for ticket in self.inner.waiting.borrow_mut().drain(..) {
            ticket.request();
        }
    }

    fn notify(&self, ticket: &FlushTicket) {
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

    fn served(&self) {
        self.inner.listed.set(false);
    }
}

/// A buffer into which a session writes replies, together with their commit barriers.
#[derive(Debug)]
pub struct Stretch {
    pub bytes: Vec<u8>,
    /// The memory accounting for large results in `bytes`. It never exceeds the buffer's length.
    pub kept: Memory,
    /// The barriers, each with the offset in `bytes` from which it applies. Offsets never decrease.
    gates: VecDeque<(usize, Gate)>,
}

impl Stretch {
    /// Creates an empty segment whose large results are charged to the `results` pool.
    pub fn new(results: &Rc<Pool>) -> Stretch {
        let kept = Memory::new(usize::MAX, results);
        Stretch { bytes: Vec::new(), kept, gates: VecDeque::new() }
    }

    /// Discards all bytes from offset `len` on.
    pub fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
        self.kept.keep_at_most(len);
    }

    /// Holds the bytes from offset `at` on until `barrier` opens. Offsets must not decrease between
    /// calls.
    pub fn gate(&mut self, at: usize, gate: &Gate) {
        assert!(at <= self.bytes.len(), "barrier at {at} is past the end {}", self.bytes.len());
        match self.gates.back() {
            _ if gate.state() == GateState::Open => return,
            Some((before, _)) => assert!(*before <= at, "barrier at {at} precedes one at {before}"),
            None => {}
        }
        self.gates.push_back((at, gate.clone()));
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.gates.is_empty()
    }

    /// Returns whether the segment contains any barrier.
    pub fn is_gated(&self) -> bool {
        !self.gates.is_empty()
    }

    /// Returns whether all barriers in the segment are open.
    pub fn is_certain(&self) -> bool {
        are_open(&self.gates)
    }

    /// Returns whether the segment's last barrier is in doubt or has failed.
    pub fn is_in_doubt(&self) -> bool {
        self.gates.back().is_some_and(|(_, gate)| gate.is_in_doubt())
    }

    /// Empties the segment. The buffer is kept for reuse unless it has grown large.
    fn clear(&mut self) {
        self.gates.clear();
        self.kept.keep_at_most(0);
        if self.bytes.capacity() > KEPT_BYTES {
            self.bytes = Vec::new();
        } else {
            self.bytes.clear();
        }
    }
}

/// The largest buffer capacity that an idle session retains.
const KEPT_BYTES: usize = 8 << 10;

/// The output that can be sent now.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Drained {
    /// The bytes to send. May be empty.
    pub bytes: Bytes,
    /// Whether to close the connection after sending the bytes.
    pub close: bool,
    /// The SQLSTATEs of the responses whose barriers failed.
    pub errors: Vec<SqlState>,
}

/// The output queue of one connection.
#[derive(Debug)]
pub struct Output {
    bytes: BytesMut,
    /// The memory accounting for large results in `bytes` and in flight.
    kept: Memory,
    /// The barriers, each with the offset in `bytes` from which it applies. Offsets never decrease.
    gates: VecDeque<(usize, Gate)>,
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

impl Output {
    pub fn new(ticket: FlushTicket, results: &Rc<Pool>) -> Output {
        Output {
            bytes: BytesMut::new(),
            kept: Memory::new(usize::MAX, results),
            gates: VecDeque::new(),
            ticket,
            in_flight: 0,
            failure: None,
            has_failed_block: false,
            phase: Phase::Open,
        }
    }

    /// Moves the contents of `written` to the end of the queue, leaving it empty for reuse.
    pub fn absorb(&mut self, written: &mut Stretch) {
        if written.is_empty() {
            return;
        }
        if self.phase == Phase::Open {
            let base = self.bytes.len();
            self.bytes.extend_from_slice(&written.bytes);
            self.kept.take_over(&written.kept, usize::MAX);
            for (at, gate) in written.gates.drain(..) {
                gate.notify(&self.ticket);
                self.gates.push_back((base + at, gate));
            }
            if self.failure.is_some() && self.replace_response(base, &[]) {
                self.failure = None;
            }
            self.ticket.request();
        }
        written.clear();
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
        self.gates.clear();
        self.in_flight = 0;
        self.kept.keep_at_most(0);
    }

    /// Removes and returns the output up to the first pending barrier, replacing failed responses
    /// with errors.
    pub fn drain(&mut self) -> Drained {
        self.ticket.served();
        if self.phase == Phase::Closed {
            return Drained::default();
        }
        let mut errors = Vec::new();
        while let Some((at, gate)) = self.gates.front() {
            let at = *at;
            let error = match gate.state() {
                GateState::Pending | GateState::Doubtful => break,
                GateState::Open => {
                    self.gates.pop_front();
                    continue;
                }
                GateState::Undone => undone(),
                GateState::Lost => outcome_unknown(),
            };
            errors.push(error.state);
            self.fail_response(at, error);
        }
        let free = self.gates.front().map_or(self.bytes.len(), |(at, _)| *at);
        let len = if free > 1 && basalt_runtime::buggify!("session: output in pieces") {
            self.ticket.request();
            free / 2
        } else {
            free
        };
        for (at, _) in &mut self.gates {
            *at -= len;
        }
        let bytes = self.bytes.split_to(len).freeze();
        if self.bytes.is_empty() && len > KEPT_BYTES {
            // Replace the buffer, because even an empty one would keep the large allocation alive.
            self.bytes = BytesMut::new();
        }
        self.in_flight += len;
        let close = self.phase != Phase::Open && self.bytes.is_empty() && self.gates.is_empty();
        if close {
            self.phase = Phase::Closed;
        }
        Drained { bytes, close, errors }
    }

    /// Records that the host has sent `bytes` of the drained bytes.
    pub fn flushed(&mut self, bytes: usize) {
        self.in_flight = self.in_flight.saturating_sub(bytes);
        self.kept.keep_at_most(self.pending());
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
        self.failure.is_some() || self.gates.back().is_some_and(|(_, gate)| gate.is_in_doubt())
    }

    /// Returns whether no queued reply can still be retracted.
    pub fn is_certain(&self) -> bool {
        self.failure.is_none() && are_open(&self.gates)
    }

    /// Returns the error that replaced the response still being written, if any.
    pub fn failure(&self) -> Option<&SqlError> {
        self.failure.as_ref()
    }

    /// Returns and clears the flag indicating that the client was told that its transaction block
    /// failed, which the session has yet to handle.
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
        self.kept.keep_at_most(self.pending());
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
        self.gates.retain(|(gated, _)| end.is_some() && *gated > old_end);
        self.gates.iter_mut().for_each(|(gated, _)| *gated = *gated - old_end + new_end);
        self.bytes.extend_from_slice(&old[end.unwrap_or(old.len())..]);
        end.is_some()
    }
}

fn are_open(gates: &VecDeque<(usize, Gate)>) -> bool {
    gates.iter().all(|(_, gate)| gate.state() == GateState::Open)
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

fn undone() -> SqlError {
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

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn plenty() -> Rc<Pool> {
        Pool::new(usize::MAX, "All")
    }

    fn output() -> (Output, FlushList) {
        let list = FlushList::default();
        (Output::new(list.ticket(ConnId(1)), &plenty()), list)
    }

    fn write(output: &mut Output, text: &str, gate: Option<&Gate>) {
        let mut stretch = output.stretch();
        if let Some(gate) = gate {
            stretch.gate(0, gate);
        }
        stretch.bytes.extend_from_slice(text.as_bytes());
        output.absorb(&mut stretch);
    }

    impl Output {
        fn stretch(&self) -> Stretch {
            Stretch::new(self.kept.pool())
        }
    }

    fn drained(output: &mut Output) -> String {
        String::from_utf8(output.drain().bytes.to_vec()).unwrap()
    }

    #[test]
    fn what_long_results_count_goes_as_they_are_sent() {
        let (mut output, _) = output();
        let pool = output.kept.pool().clone();
        let gate = Gate::new();
        let mut stretch = output.stretch();
        stretch.gate(0, &gate);
        stretch.bytes.resize(1_000, 7);
        stretch.kept.take(900).unwrap();
        output.absorb(&mut stretch);
        stretch.bytes.resize(500, 7);
        stretch.kept.take(400).unwrap();
        stretch.truncate(100);
        assert_eq!((stretch.kept.used(), pool.used()), (100, 1_000));
        drop(stretch);
        gate.open();
        assert_eq!(output.drain().bytes.len(), 1_000);
        output.flushed(50);
        assert_eq!(pool.used(), 900, "they are not sent yet");
        output.flushed(700);
        assert_eq!(pool.used(), 250);
        output.abandon();
        assert_eq!(pool.used(), 0, "abandoned output is released");
    }

    #[test]
    fn replies_leave_in_order_and_only_behind_open_gates() {
        let (mut output, _) = output();
        let (first, second) = (Gate::new(), Gate::new());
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

    /// `buggify!` sometimes holds back part of the releasable output, and puts the connection on
    /// the flush list again for a later turn.
    #[test]
    fn what_leaves_in_pieces_leaves_whole_and_in_order() {
        use basalt_runtime::{Rng, probe};
        let mut in_pieces = 0;
        for seed in 0..400 {
            probe::begin_run(Vec::new(), Some(Rng::from_u64(seed)));
            let (mut output, list) = output();
            let (open, closed) = (Gate::new(), Gate::new());
            open.open();
            write(&mut output, "one", None);
            write(&mut output, "two", Some(&open));
            write(&mut output, "three", Some(&closed));
            let (mut left, mut turns) = (String::new(), 0);
            let mut conns = Vec::new();
            while !list.is_empty() {
                list.take(&mut conns);
                left += &drained(&mut output);
                turns += 1;
            }
            assert_eq!(left, "onetwo", "seed {seed}");
            assert_eq!(output.pending(), "onetwothree".len());
            closed.open();
            output.finish();
            let mut has_closed = false;
            while !list.is_empty() {
                list.take(&mut conns);
                let last = output.drain();
                left += std::str::from_utf8(&last.bytes).unwrap();
                has_closed = last.close;
            }
            assert_eq!((left.as_str(), has_closed), ("onetwothree", true), "seed {seed}");
            in_pieces += u32::from(turns > 1);
        }
        probe::begin_run(Vec::new(), None);
        assert!(in_pieces > 10, "{in_pieces} of 400 seeds");
    }

    #[test]
    fn an_opened_gate_lists_the_connection_once() {
        let (mut output, list) = output();
        let gate = Gate::new();
        write(&mut output, "a", Some(&gate));
        write(&mut output, "b", Some(&gate));
        let mut conns = Vec::new();
        list.take(&mut conns);
        output.drain();
        assert_eq!(conns, [ConnId(1)]);
        gate.open();
        list.take(&mut conns);
        assert_eq!(conns, [ConnId(1), ConnId(1)]);
        assert_eq!(drained(&mut output), "ab");
        assert!(list.is_empty());
    }

    /// Writes one empty message per character of `tags`. `Z` ends a response.
    fn say(output: &mut Output, tags: &str, gate: Option<&Gate>) {
        let text: String = tags.chars().map(|tag| format!("{tag}\0\0\0\u{4}")).collect();
        write(output, &text, gate);
    }

    /// Returns the tags of the drained messages, with errors shown as their SQLSTATE.
    fn heard(drained: &Drained) -> String {
        let told = messages(&drained.bytes).map(|message| {
            let text = String::from_utf8_lossy(message);
            let code = ["40001", "08007"].into_iter().find(|code| text.contains(code));
            code.map_or_else(|| text[..1].to_owned(), |code| format!("({code})"))
        });
        told.collect()
    }

    fn settle(gates: &mut Vec<(Gate, u8)>) {
        for (gate, fate) in gates.drain(..) {
            match fate {
                0 => gate.open(),
                1 => gate.undo(),
                _ => gate.lose(),
            }
        }
    }

    #[test]
    fn a_response_fails_alone() {
        let (mut output, _) = output();
        let [open, undone, lost] = [(); 3].map(|()| Gate::new());
        say(&mut output, "aa", Some(&open));
        say(&mut output, "bSbZ", Some(&undone));
        say(&mut output, "cZ", None);
        say(&mut output, "dZ", Some(&undone));
        say(&mut output, "e", Some(&lost));
        open.open();
        assert_eq!(heard(&output.drain()), "aa");
        undone.undo();
        let drained = output.drain();
        assert_eq!(heard(&drained), "(40001)SZcZ(40001)Z");
        assert_eq!((drained.errors.len(), output.failure()), (2, None));
        lost.lose();
        assert_eq!(heard(&output.drain()), "(08007)");
        assert!(output.is_in_doubt(), "the response is still incomplete");
        say(&mut output, "fS", Some(&Gate::new()));
        assert_eq!(heard(&output.drain()), "S");
        say(&mut output, "gZh", None);
        let drained = output.drain();
        assert_eq!((heard(&drained).as_str(), drained.close), ("Zh", false));
        assert!(output.is_certain() && !output.is_in_doubt());
    }

    #[test]
    fn a_session_that_ends_ends_with_what_became_of_its_last_change() {
        let (mut output, _) = output();
        let gate = Gate::new();
        say(&mut output, "ab", Some(&gate));
        output.finish();
        gate.undo();
        let last = output.drain();
        assert!(last.close && String::from_utf8_lossy(&last.bytes).contains("FATAL"));
        assert_eq!(heard(&last), "(40001)");
        say(&mut output, "more", None);
        assert_eq!(output.drain(), Drained::default());
    }

    #[test]
    fn finishing_waits_for_gates() {
        let (mut output, _) = output();
        let gate = Gate::new();
        write(&mut output, "a", Some(&gate));
        output.finish();
        assert_eq!(output.drain(), Drained::default());
        gate.open();
        let last = output.drain();
        assert_eq!((&last.bytes[..], last.close), (&b"a"[..], true));
    }

    #[test]
    fn pending_counts_what_the_shell_still_holds() {
        let (mut output, _) = output();
        write(&mut output, "abc", None);
        assert_eq!(output.pending(), 3);
        output.drain();
        assert_eq!(output.pending(), 3);
        output.flushed(2);
        assert_eq!(output.pending(), 1);
    }

    proptest! {
        /// Regardless of when barriers are resolved and replies are submitted, responses are sent
        /// in order and each is complete or ends with its error.
        #[test]
        fn each_response_is_told_to_its_end_or_has_an_error(
            responses in prop::collection::vec((1usize..4, 0usize..5, 0u8..3), 1..12),
            order in any::<u64>(),
        ) {
            let (mut output, _) = output();
            let mut rng = basalt_runtime::Rng::from_u64(order);
            let (mut expected, mut left) = (String::new(), String::new());
            let mut gates = Vec::new();
            for (length, gated_at, fate) in responses {
                let gate = Gate::new();
                let fails = gated_at < length && fate > 0;
                let told = if fails { gated_at } else { length };
                expected += &"m".repeat(told);
                expected += if fails { ["(40001)", "(08007)"][usize::from(fate) - 1] } else { "" };
                expected += "Z";
                for place in 0..length {
                    say(&mut output, "m", (place == gated_at).then_some(&gate));
                }
                gates.push((gate, fate));
                if rng.below(2) == 0 {
                    settle(&mut gates);
                    left += &heard(&output.drain());
                }
                say(&mut output, "Z", None);
            }
            settle(&mut gates);
            left += &heard(&output.drain());
            prop_assert_eq!(left, expected);
        }

        /// In any order of writing, opening and draining, the bytes sent are the prefix of the
        /// written bytes up to the first pending barrier.
        #[test]
        fn what_leaves_is_the_longest_released_prefix(
            steps in prop::collection::vec((0u8..3, 0usize..6), 1..60),
        ) {
            let (mut output, _) = output();
            let gates: Vec<Gate> = (0..6).map(|_| Gate::new()).collect();
            let (mut written, mut left) = (Vec::new(), Vec::new());
            for (step, k) in steps {
                match step {
                    0 => {
                        let byte = written.len() as u8;
                        let gate = (k > 0).then_some(&gates[k]);
                        let mut stretch = output.stretch();
                        if let Some(gate) = gate {
                            stretch.gate(0, gate);
                        }
                        stretch.bytes.extend_from_slice(&[byte]);
                        output.absorb(&mut stretch);
                        written.push((byte, gate.cloned()));
                    }
                    1 => gates[k].open(),
                    _ => left.extend_from_slice(&output.drain().bytes),
                }
            }
            left.extend_from_slice(&output.drain().bytes);
            let open = |g: &Option<Gate>| g.as_ref().is_none_or(|g| g.state() == GateState::Open);
            let expected: Vec<u8> =
                written.iter().take_while(|(_, g)| open(g)).map(|(b, _)| *b).collect();
            prop_assert_eq!(left, expected);
        }
    }
}
