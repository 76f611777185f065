//! A conformance test for hosts: a state machine that requests each behavior guaranteed by
//! [`Effect`] in turn, and passes if the events arrive as [`Event`] specifies.
//!
//! Two instances run a [`ConformanceTest`]. One of them also has a [`ConformanceClient`], which
//! follows its commands:
//!
//! ```text
//!   other instance ◄── echo, stop ── ConformanceTest ── commands ──► ConformanceClient
//!
//!   commands, one per line: say TEXT · take N · leave TEXT · over VERDICT
//! ```
//! Each case emits some effects and passes once the expected events have been observed. A
//! [`Contract`] detects any other host misbehavior along the way. Disk failures, network partitions
//! and power loss are left to the simulator.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{ConnId, OpId};
use bytes::Bytes;

use super::disk::{DiskErrorKind, DiskOk, DiskOp, DiskResult, FileId, OpenMode, Sync};
use super::effect::{Effect, Effects, Lane, StopReason};
use super::event::{Event, PeerAddr};
use super::time::{Mono, Now};
use crate::host_contract::Contract;

/// The time after which a case that has not passed fails.
const CASE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between ticks, except in cases that test timers.
const TICK_INTERVAL: Duration = Duration::from_millis(10);
/// A response size in bytes that exceeds the socket buffers between a host and a client.
const LONG_REPLY_BYTES: usize = 8 << 20;
const SHORT_PAUSE: Duration = Duration::from_millis(50);
const FILE: FileId = FileId(1);

/// An event observed since the current case began.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Observation {
    /// A line from the client, without its line terminator.
    Line(String),
    Closed,
    Tick,
    Message {
        from: PeerAddr,
        text: String,
    },
    Up(PeerAddr),
    Down(PeerAddr),
    Disk(DiskResult),
}

/// A test case for one host guarantee.
struct Case<M> {
    name: &'static str,
    start: fn(&mut CaseContext<M>),
    holds: fn(&CaseContext<M>) -> bool,
    /// The time that must elapse before the case can pass. Except in timer cases, the case's pass
    /// condition must hold for all of that time.
    min_duration: Duration,
    /// Whether the case tests timers, in which case the periodic tick is disabled.
    tests_timers: bool,
}

impl<M> Case<M> {
    /// Creates a test case that begins by calling `start` and passes as soon as `holds` returns
    /// true.
    fn new(
        name: &'static str,
        start: fn(&mut CaseContext<M>),
        holds: fn(&CaseContext<M>) -> bool,
    ) -> Case<M> {
        Case { name, start, holds, min_duration: Duration::ZERO, tests_timers: false }
    }
}

fn cases<M: ConformanceMessage>() -> Vec<Case<M>> {
    vec![
        Case::new(
            "client bytes are delivered",
            |context| context.send_line("say hello"),
            |context| context.received_line("hello"),
        ),
        Case::new(
            "a short response to an idle client is reported as flushed before the next tick",
            |context| context.send_line("hush"),
            |context| {
                context.observed.last() == Some(&Observation::Tick)
                    && context.unflushed_bytes() == 0
            },
        ),
        Case::new(
            "a response larger than the socket buffers is delivered and reported as flushed",
            |context| context.send_long(),
            |context| {
                context.received_line(&format!("took {LONG_REPLY_BYTES}"))
                    && context.unflushed_bytes() == 0
            },
        ),
        Case {
            name: "a paused connection is not read",
            start: |context| {
                context.throttle(true);
                context.send_line("say later");
            },
            holds: |context| !context.received_line("later"),
            min_duration: SHORT_PAUSE,
            tests_timers: false,
        },
        Case::new(
            "bytes sent to a paused connection are delivered when it resumes",
            |context| context.throttle(false),
            |context| context.received_line("later"),
        ),
        Case::new(
            "a client's last bytes are delivered before `Closed`",
            |context| context.send_line("leave bye"),
            |context| {
                context.observed_in_order(&[Observation::Line("bye".into()), Observation::Closed])
                    && context.client_reconnected()
            },
        ),
        Case::new(
            "closing a connection flushes all output and then reports `Closed`",
            |context| {
                context.send_long();
                let conn = context.conn;
                context.effects.extend(conn.map(|conn| Effect::Close { conn }));
            },
            |context| {
                context.observed.contains(&Observation::Closed) && context.client_reconnected()
            },
        ),
        Case {
            name: "a `Wake` in the past ticks immediately",
            start: |context| context.effects.push(Effect::Wake { at: Mono(0) }),
            holds: |context| context.observed.contains(&Observation::Tick),
            min_duration: Duration::ZERO,
            tests_timers: true,
        },
        Case {
            name: "a later `Wake` replaces an earlier one",
            start: |context| {
                for after in [CASE_TIMEOUT * 100, SHORT_PAUSE] {
                    context.effects.push(Effect::Wake { at: context.now + after });
                }
            },
            holds: |context| context.observed.contains(&Observation::Tick),
            min_duration: SHORT_PAUSE,
            tests_timers: true,
        },
        Case::new(
            "operations on a file execute in order",
            |context| {
                let data = Bytes::from_static(b"words");
                let open =
                    DiskOp::Open { file: FILE, path: "exam".into(), mode: OpenMode::Truncate };
                context.disk(open);
                context.disk(DiskOp::WriteAt { file: FILE, offset: 0, data, then: Sync::Data });
                context.disk(DiskOp::ReadAt { file: FILE, offset: 2, len: 10 });
                context.disk(DiskOp::Close { file: FILE });
            },
            // The execution order is guaranteed, but the order of the completion events is not.
            |context| {
                let times = |ok: DiskOk| {
                    let wanted = Observation::Disk(Ok(ok));
                    context.observed.iter().filter(|seen| **seen == wanted).count()
                };
                times(DiskOk::Opened { len: 0 }) == 1
                    && times(DiskOk::Read(Bytes::from_static(b"rds"))) == 1
                    && times(DiskOk::Done) == 2
            },
        ),
        Case::new(
            "a failed disk operation reports its error",
            |context| {
                let mode = OpenMode::Existing;
                context.disk(DiskOp::Open { file: FILE, path: "nothing".into(), mode });
            },
            |context| {
                let not_found = |seen: &Observation| matches!(seen, Observation::Disk(Err(error)) if error.kind == DiskErrorKind::NotFound);
                context.observed.iter().any(not_found)
            },
        ),
        Case::new(
            "a message to the instance itself is delivered",
            |context| context.send(&context.own.clone(), "to myself"),
            |context| {
                let (from, text) = (context.own.clone(), "to myself".to_owned());
                context.observed.contains(&Observation::Message { from, text })
            },
        ),
        Case::new(
            "a new link is reported with `LinkUp`",
            |context| context.send(&context.other.clone(), "echo first"),
            |context| context.contract.is_up(&context.other),
        ),
        Case::new(
            "messages of a lane arrive in order",
            |context| {
                (0..100).for_each(|k| context.send(&context.other.clone(), &format!("echo {k}")))
            },
            |context| context.observed_in_order(&[0, 50, 99].map(|k| context.echo(&k.to_string()))),
        ),
        Case::new(
            "a peer restart is reported with `LinkDown` and then `LinkUp`",
            |context| context.send(&context.other.clone(), "stop"),
            |context| {
                context.observed_in_order(&[
                    Observation::Down(context.other.clone()),
                    Observation::Up(context.other.clone()),
                ])
            },
        ),
    ]
}

/// A peer message type that can carry arbitrary bytes, as the conformance test requires.
pub trait ConformanceMessage: From<Bytes> + AsRef<[u8]> {}

impl<M: From<Bytes> + AsRef<[u8]>> ConformanceMessage for M {}

/// The state that test cases read and modify.
struct CaseContext<M> {
    own: PeerAddr,
    other: PeerAddr,
    contract: Contract,
    now: Mono,
    conn: Option<ConnId>,
    /// The number of bytes written to the test client's current connection.
    written: usize,
    /// The number of bytes written to the test client's previous connection.
    written_before: usize,
    next_op: u64,
    observed: Vec<Observation>,
    effects: Effects<M>,
}

/// The state machine that runs the conformance test.
pub struct ConformanceTest<M> {
    context: CaseContext<M>,
    cases: Vec<Case<M>>,
    /// The index and start time of the current case.
    current_case: Option<(usize, Mono)>,
    /// The incomplete last line received on each open connection.
    lines: BTreeMap<ConnId, Vec<u8>>,
    /// The first contract violation, if any.
    violation: Option<String>,
    is_over: bool,
}

impl<M: ConformanceMessage> ConformanceTest<M> {
    /// Creates the test for the instance at address `own`, whose peer is at `other`. The instance
    /// that the client connects to runs the cases, and its peer only responds.
    pub fn new(own: PeerAddr, other: PeerAddr) -> ConformanceTest<M> {
        let context = CaseContext {
            own,
            other,
            contract: Contract::default(),
            now: Mono(0),
            conn: None,
            written: 0,
            written_before: 0,
            next_op: 1,
            observed: Vec::new(),
            effects: Vec::new(),
        };
        ConformanceTest {
            context,
            cases: cases(),
            current_case: None,
            lines: BTreeMap::new(),
            violation: None,
            is_over: false,
        }
    }

    pub fn step(&mut self, now: Now, event: Event<M>, effects: &mut Effects<M>) {
        self.context.now = now.mono;
        if let Err(violation) = self.context.contract.event(now, &event) {
            self.violation.get_or_insert(violation);
        }
        match event {
            Event::Accepted { conn, .. } => {
                self.context.conn = Some(conn);
                self.context.written_before = std::mem::take(&mut self.context.written);
            }
            Event::Bytes { conn, bytes } => self.receive(conn, &bytes),
            Event::Closed { conn } => {
                self.lines.remove(&conn);
                self.context.observed.push(Observation::Closed);
            }
            Event::Tick => self.context.observed.push(Observation::Tick),
            Event::LinkUp { peer } => self.context.observed.push(Observation::Up(peer)),
            Event::LinkDown { peer } => self.context.observed.push(Observation::Down(peer)),
            Event::DiskDone { result, .. } => self.context.observed.push(Observation::Disk(result)),
            Event::Peer { from, msg } => self.message(from, msg.as_ref()),
            Event::Inspect { request, .. } => {
                effects.push(Effect::Inspected { request, body: String::new() });
            }
            Event::Shutdown => effects.push(Effect::Stop(StopReason::Shutdown)),
            Event::Boot
            | Event::Encrypted { .. }
            | Event::Flushed { .. }
            | Event::Memory(_)
            | Event::TurnEnded(_)
            | Event::Plugin { .. } => {}
        }
    }

    pub fn end_turn(&mut self, now: Now, effects: &mut Effects<M>) {
        if !self.is_over && self.current_case.is_some() {
            self.evaluate_case();
        }
        if !self.current_case.is_some_and(|(at, _)| self.cases[at].tests_timers) && !self.is_over {
            self.context.effects.push(Effect::Wake { at: now.mono + TICK_INTERVAL });
        }
        effects.append(&mut self.context.effects);
        effects.iter().for_each(|effect| self.context.contract.effect(effect));
        self.context.contract.end_turn();
    }

    fn receive(&mut self, conn: ConnId, bytes: &[u8]) {
        let mut buffer = self.lines.remove(&conn).unwrap_or_default();
        buffer.extend_from_slice(bytes);
        while let Some(line) = take_line(&mut buffer) {
            if line.starts_with("here ") {
                self.context.send_line("welcome");
                if self.current_case.is_none() {
                    self.begin(0);
                }
            }
            self.context.observed.push(Observation::Line(line));
        }
        self.lines.insert(conn, buffer);
    }

    fn message(&mut self, from: PeerAddr, text: &[u8]) {
        let text = String::from_utf8_lossy(text).into_owned();
        if let Some(word) = text.strip_prefix("echo ") {
            self.context.send(&from, word);
        } else if text == "stop" {
            self.context.effects.push(Effect::Stop(StopReason::Shutdown));
        } else {
            self.context.observed.push(Observation::Message { from, text });
        }
    }

    fn begin(&mut self, at: usize) {
        self.current_case = Some((at, self.context.now));
        self.context.observed.clear();
        (self.cases[at].start)(&mut self.context);
    }

    /// Evaluates the current case, then keeps waiting, starts the next case or ends the test.
    fn evaluate_case(&mut self) {
        let Some((at, since)) = self.current_case else { return };
        let (case, elapsed) = (&self.cases[at], self.context.now.since(since));
        let holds = (case.holds)(&self.context);
        if let Some(violation) = &self.violation {
            self.end(&format!("{}: {violation}", case.name));
        } else if elapsed > CASE_TIMEOUT
            || (!holds && !case.min_duration.is_zero() && !case.tests_timers)
        {
            self.end(&format!("{}: failed; observed {:?}", case.name, self.context.observed));
        } else if !holds || elapsed < case.min_duration {
            // The case is still in progress.
        } else if at + 1 < self.cases.len() {
            self.begin(at + 1);
        } else {
            self.end("passed");
        }
    }

    fn end(&mut self, verdict: &str) {
        self.is_over = true;
        self.context.send_line(&format!("over {verdict}"));
    }
}

impl<M: ConformanceMessage> CaseContext<M> {
    fn write(&mut self, bytes: Vec<u8>) {
        let Some(conn) = self.conn else { return };
        self.written += bytes.len();
        self.effects.push(Effect::Write { conn, bytes: bytes.into() });
    }

    fn send_line(&mut self, line: &str) {
        self.write(format!("{line}\n").into_bytes());
    }

    fn send_long(&mut self) {
        self.send_line(&format!("take {LONG_REPLY_BYTES}"));
        self.write(vec![b'x'; LONG_REPLY_BYTES]);
    }

    fn throttle(&mut self, paused: bool) {
        self.effects.extend(self.conn.map(|conn| Effect::Throttle { conn, paused }));
    }

    fn disk(&mut self, operation: DiskOp) {
        self.effects.push(Effect::Disk { op: OpId(self.next_op), operation });
        self.next_op += 1;
    }

    fn send(&mut self, to: &PeerAddr, text: &str) {
        let msg = M::from(Bytes::from(text.to_owned()));
        self.effects.push(Effect::Send { to: to.clone(), lane: Lane::Fast, msg });
    }

    fn unflushed_bytes(&self) -> usize {
        self.conn.map_or(0, |conn| self.contract.unflushed_bytes(conn))
    }

    fn received_line(&self, line: &str) -> bool {
        self.observed.contains(&Observation::Line(line.to_owned()))
    }

    /// Returns whether the client has reconnected after reading everything written to its previous
    /// connection.
    fn client_reconnected(&self) -> bool {
        self.received_line(&format!("here {}", self.written_before))
    }

    fn echo(&self, text: &str) -> Observation {
        Observation::Message { from: self.other.clone(), text: text.to_owned() }
    }

    /// Returns whether all of `wanted` were observed in this order, possibly with other events in
    /// between.
    fn observed_in_order(&self, wanted: &[Observation]) -> bool {
        let mut seen = self.observed.iter();
        wanted.iter().all(|wanted| seen.any(|one| one == wanted))
    }
}

/// The next action for the conformance client's socket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientAction {
    /// Keep reading.
    Read,
    /// Close the connection and reconnect.
    Reconnect,
    /// The test has ended. An error describes the failure.
    Finished(Result<(), String>),
}

/// The client of the conformance test, without I/O. The caller must reconnect whenever the
/// connection ends.
#[derive(Clone, Default, Debug)]
pub struct ConformanceClient {
    buffer: Vec<u8>,
    /// The remaining and total bytes of the long response that is being received.
    long_reply: Option<(usize, usize)>,
    /// The number of bytes received on the current connection.
    read: usize,
}

impl ConformanceClient {
    /// Resets the client for a new connection and returns the first bytes to send.
    pub fn greeting(&mut self) -> Vec<u8> {
        let last = std::mem::take(self);
        format!("here {}\n", last.read).into_bytes()
    }

    /// Processes bytes from the server and appends the response to `out`. Returns whether the
    /// caller should keep reading, reconnect or finish.
    pub fn receive(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> ClientAction {
        self.read += bytes.len();
        self.buffer.extend_from_slice(bytes);
        loop {
            if let Some((left, all)) = self.long_reply {
                let taken = left.min(self.buffer.len());
                self.buffer.drain(..taken);
                if taken < left {
                    self.long_reply = Some((left - taken, all));
                    return ClientAction::Read;
                }
                self.long_reply = None;
                out.extend_from_slice(format!("took {all}\n").as_bytes());
            }
            let Some(line) = take_line(&mut self.buffer) else { return ClientAction::Read };
            match line.split_once(' ') {
                Some(("say", text)) => out.extend_from_slice(format!("{text}\n").as_bytes()),
                Some(("take", count)) => {
                    let count = count.parse().unwrap_or(0);
                    self.long_reply = Some((count, count));
                }
                Some(("leave", text)) => {
                    out.extend_from_slice(format!("{text}\n").as_bytes());
                    return ClientAction::Reconnect;
                }
                Some(("over", "passed")) => return ClientAction::Finished(Ok(())),
                Some(("over", reason)) => return ClientAction::Finished(Err(reason.to_owned())),
                _ => {}
            }
        }
    }
}

/// Removes the first complete line from the buffer and returns it without its terminator.
fn take_line(buffer: &mut Vec<u8>) -> Option<String> {
    let end = buffer.iter().position(|byte| *byte == b'\n')?;
    let line: Vec<u8> = buffer.drain(..=end).collect();
    Some(String::from_utf8_lossy(&line[..end]).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_follows_commands_with_any_chunk_size() {
        let commands = b"hush\nsay a b\ntake 5\nsay x\nsay y\nleave bye\n";
        for piece in 1..=commands.len() {
            let (mut client, mut out) = (ConformanceClient::default(), Vec::new());
            let actions: Vec<ClientAction> =
                commands.chunks(piece).map(|b| client.receive(b, &mut out)).collect();
            assert_eq!(String::from_utf8_lossy(&out), "a b\ntook 5\ny\nbye\n", "chunks of {piece}");
            assert_eq!(actions.last(), Some(&ClientAction::Reconnect));
            assert_eq!(client.greeting(), format!("here {}\n", commands.len()).into_bytes());
        }
        let over = ConformanceClient::default().receive(b"over no tick\n", &mut Vec::new());
        assert_eq!(over, ClientAction::Finished(Err("no tick".into())));
    }
}
