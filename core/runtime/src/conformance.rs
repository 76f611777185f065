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

use super::contract::Contract;
use super::disk::{DiskErrorKind, DiskOk, DiskOp, DiskResult, FileId, OpenMode, Sync};
use super::effect::{Effect, Effects, Lane, StopReason};
use super::event::{Event, PeerAddr};
use super::time::{Mono, Now};

/// The time after which a case that has not passed fails.
const PATIENCE: Duration = Duration::from_secs(10);
/// The interval between ticks, except in cases that test timers.
const BEAT: Duration = Duration::from_millis(10);
/// A response size in bytes that exceeds the socket buffers between a host and a client.
const LONG_REPLY: usize = 8 << 20;
const SHORT_PAUSE: Duration = Duration::from_millis(50);
const FILE: FileId = FileId(1);

/// An event observed since the current case began.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Seen {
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
    ask: fn(&mut Room<M>),
    holds: fn(&Room<M>) -> bool,
    /// The minimum duration of the case. Except in timer cases, the condition must hold throughout.
    lasts: Duration,
    /// Whether the case tests timers, in which case the periodic tick is disabled.
    is_of_time: bool,
}

impl<M> Case<M> {
    /// Creates a case that passes as soon as `holds` returns true.
    fn new(name: &'static str, ask: fn(&mut Room<M>), holds: fn(&Room<M>) -> bool) -> Case<M> {
        Case { name, ask, holds, lasts: Duration::ZERO, is_of_time: false }
    }
}

fn cases<M: Note>() -> Vec<Case<M>> {
    vec![
        Case::new(
            "client bytes are delivered",
            |room| room.tell("say hello"),
            |room| room.heard("hello"),
        ),
        Case::new(
            "a short response to an idle client is reported as flushed before the next tick",
            |room| room.tell("hush"),
            |room| room.seen.last() == Some(&Seen::Tick) && room.unreported() == 0,
        ),
        Case::new(
            "a response larger than the socket buffers is delivered and reported as flushed",
            |room| room.send_long(),
            |room| room.heard(&format!("took {LONG_REPLY}")) && room.unreported() == 0,
        ),
        Case {
            name: "a paused connection is not read",
            ask: |room| {
                room.throttle(true);
                room.tell("say later");
            },
            holds: |room| !room.heard("later"),
            lasts: SHORT_PAUSE,
            is_of_time: false,
        },
        Case::new(
            "bytes sent to a paused connection are delivered when it resumes",
            |room| room.throttle(false),
            |room| room.heard("later"),
        ),
        Case::new(
            "a client's last bytes are delivered before `Closed`",
            |room| room.tell("leave bye"),
            |room| room.come_in_order(&[Seen::Line("bye".into()), Seen::Closed]) && room.is_back(),
        ),
        Case::new(
            "closing a connection flushes all output and then reports `Closed`",
            |room| {
                room.send_long();
                let conn = room.conn;
                room.effects.extend(conn.map(|conn| Effect::Close { conn }));
            },
            |room| room.seen.contains(&Seen::Closed) && room.is_back(),
        ),
        Case {
            name: "a `Wake` in the past ticks immediately",
            ask: |room| room.effects.push(Effect::Wake { at: Mono(0) }),
            holds: |room| room.seen.contains(&Seen::Tick),
            lasts: Duration::ZERO,
            is_of_time: true,
        },
        Case {
            name: "a later `Wake` replaces an earlier one",
            ask: |room| {
                for after in [PATIENCE * 100, SHORT_PAUSE] {
                    room.effects.push(Effect::Wake { at: room.now + after });
                }
            },
            holds: |room| room.seen.contains(&Seen::Tick),
            lasts: SHORT_PAUSE,
            is_of_time: true,
        },
        Case::new(
            "operations on a file execute in order",
            |room| {
                let data = Bytes::from_static(b"words");
                let open =
                    DiskOp::Open { file: FILE, path: "exam".into(), mode: OpenMode::Truncate };
                room.disk(open);
                room.disk(DiskOp::WriteAt { file: FILE, offset: 0, data, then: Sync::Data });
                room.disk(DiskOp::ReadAt { file: FILE, offset: 2, len: 10 });
                room.disk(DiskOp::Close { file: FILE });
            },
            // The execution order is guaranteed, but the order of the completion events is not.
            |room| {
                let times = |ok: DiskOk| {
                    let wanted = Seen::Disk(Ok(ok));
                    room.seen.iter().filter(|seen| **seen == wanted).count()
                };
                times(DiskOk::Opened { len: 0 }) == 1
                    && times(DiskOk::Read(Bytes::from_static(b"rds"))) == 1
                    && times(DiskOk::Done) == 2
            },
        ),
        Case::new(
            "a failed disk operation reports its error",
            |room| {
                let mode = OpenMode::Existing;
                room.disk(DiskOp::Open { file: FILE, path: "nothing".into(), mode });
            },
            |room| {
                let not_found = |seen: &Seen| matches!(seen, Seen::Disk(Err(error)) if error.kind == DiskErrorKind::NotFound);
                room.seen.iter().any(not_found)
            },
        ),
        Case::new(
            "a message to the instance itself is delivered",
            |room| room.send(&room.own.clone(), "to myself"),
            |room| {
                let (from, text) = (room.own.clone(), "to myself".to_owned());
                room.seen.contains(&Seen::Message { from, text })
            },
        ),
        Case::new(
            "a new link is reported with `LinkUp`",
            |room| room.send(&room.other.clone(), "echo first"),
            |room| room.contract.is_up(&room.other),
        ),
        Case::new(
            "messages of a lane arrive in order",
            |room| (0..100).for_each(|k| room.send(&room.other.clone(), &format!("echo {k}"))),
            |room| room.come_in_order(&[0, 50, 99].map(|k| room.echo(&k.to_string()))),
        ),
        Case::new(
            "a peer restart is reported with `LinkDown` and then `LinkUp`",
            |room| room.send(&room.other.clone(), "stop"),
            |room| {
                room.come_in_order(&[Seen::Down(room.other.clone()), Seen::Up(room.other.clone())])
            },
        ),
    ]
}

/// A peer message type that can carry arbitrary bytes, as the conformance test requires.
pub trait Note: From<Bytes> + AsRef<[u8]> {}

impl<M: From<Bytes> + AsRef<[u8]>> Note for M {}

/// The state that test cases read and modify.
struct Room<M> {
    own: PeerAddr,
    other: PeerAddr,
    contract: Contract,
    now: Mono,
    conn: Option<ConnId>,
    /// The bytes written to the client's current connection. `written_before` is the same for its
    /// previous connection.
    written: usize,
    written_before: usize,
    next_op: u64,
    seen: Vec<Seen>,
    effects: Effects<M>,
}

/// The state machine that runs the conformance test.
pub struct Examiner<M> {
    room: Room<M>,
    cases: Vec<Case<M>>,
    /// The index and start time of the current case.
    at: Option<(usize, Mono)>,
    /// The incomplete last line received on each open connection.
    lines: BTreeMap<ConnId, Vec<u8>>,
    /// The first contract violation, if any.
    breach: Option<String>,
    is_over: bool,
}

impl<M: Note> Examiner<M> {
    /// Creates the test for the instance at `own`. The instance that the client connects to runs
    /// the cases, and the other instance only responds.
    pub fn new(own: PeerAddr, other: PeerAddr) -> Examiner<M> {
        let room = Room {
            own,
            other,
            contract: Contract::default(),
            now: Mono(0),
            conn: None,
            written: 0,
            written_before: 0,
            next_op: 1,
            seen: Vec::new(),
            effects: Vec::new(),
        };
        Examiner {
            room,
            cases: cases(),
            at: None,
            lines: BTreeMap::new(),
            breach: None,
            is_over: false,
        }
    }

    pub fn step(&mut self, now: Now, event: Event<M>, effects: &mut Effects<M>) {
        self.room.now = now.mono;
        if let Err(breach) = self.room.contract.event(now, &event) {
            self.breach.get_or_insert(breach);
        }
        match event {
            Event::Accepted { conn, .. } => {
                self.room.conn = Some(conn);
                self.room.written_before = std::mem::take(&mut self.room.written);
            }
            Event::Bytes { conn, bytes } => self.hear(conn, &bytes),
            Event::Closed { conn } => {
                self.lines.remove(&conn);
                self.room.seen.push(Seen::Closed);
            }
            Event::Tick => self.room.seen.push(Seen::Tick),
            Event::LinkUp { peer } => self.room.seen.push(Seen::Up(peer)),
            Event::LinkDown { peer } => self.room.seen.push(Seen::Down(peer)),
            Event::DiskDone { result, .. } => self.room.seen.push(Seen::Disk(result)),
            Event::Peer { from, msg } => self.message(from, msg.as_ref()),
            Event::Inspect { request, .. } => {
                effects.push(Effect::Inspected { request, body: String::new() });
            }
            Event::Shutdown => effects.push(Effect::Stop(StopReason::Shutdown)),
            Event::Boot | Event::Flushed { .. } | Event::Memory(_) => {}
        }
    }

    pub fn end_turn(&mut self, now: Now, effects: &mut Effects<M>) {
        if !self.is_over && self.at.is_some() {
            self.judge();
        }
        if !self.at.is_some_and(|(at, _)| self.cases[at].is_of_time) && !self.is_over {
            self.room.effects.push(Effect::Wake { at: now.mono + BEAT });
        }
        effects.append(&mut self.room.effects);
        effects.iter().for_each(|effect| self.room.contract.effect(effect));
        self.room.contract.end_turn();
    }

    fn hear(&mut self, conn: ConnId, bytes: &[u8]) {
        let mut held = self.lines.remove(&conn).unwrap_or_default();
        held.extend_from_slice(bytes);
        while let Some(line) = take_line(&mut held) {
            if line.starts_with("here ") {
                self.room.tell("welcome");
                if self.at.is_none() {
                    self.begin(0);
                }
            }
            self.room.seen.push(Seen::Line(line));
        }
        self.lines.insert(conn, held);
    }

    fn message(&mut self, from: PeerAddr, text: &[u8]) {
        let text = String::from_utf8_lossy(text).into_owned();
        if let Some(word) = text.strip_prefix("echo ") {
            self.room.send(&from, word);
        } else if text == "stop" {
            self.room.effects.push(Effect::Stop(StopReason::Shutdown));
        } else {
            self.room.seen.push(Seen::Message { from, text });
        }
    }

    fn begin(&mut self, at: usize) {
        self.at = Some((at, self.room.now));
        self.room.seen.clear();
        (self.cases[at].ask)(&mut self.room);
    }

    /// Evaluates the current case, then keeps waiting, starts the next case or ends the test.
    fn judge(&mut self) {
        let Some((at, since)) = self.at else { return };
        let (case, lasted) = (&self.cases[at], self.room.now.since(since));
        let holds = (case.holds)(&self.room);
        if let Some(breach) = &self.breach {
            self.end(&format!("{}: {breach}", case.name));
        } else if lasted > PATIENCE || (!holds && !case.lasts.is_zero() && !case.is_of_time) {
            self.end(&format!("{}: failed; observed {:?}", case.name, self.room.seen));
        } else if !holds || lasted < case.lasts {
            // The case is still in progress.
        } else if at + 1 < self.cases.len() {
            self.begin(at + 1);
        } else {
            self.end("passed");
        }
    }

    fn end(&mut self, verdict: &str) {
        self.is_over = true;
        self.room.tell(&format!("over {verdict}"));
    }
}

impl<M: Note> Room<M> {
    fn write(&mut self, bytes: Vec<u8>) {
        let Some(conn) = self.conn else { return };
        self.written += bytes.len();
        self.effects.push(Effect::Write { conn, bytes: bytes.into() });
    }

    fn tell(&mut self, line: &str) {
        self.write(format!("{line}\n").into_bytes());
    }

    fn send_long(&mut self) {
        self.tell(&format!("take {LONG_REPLY}"));
        self.write(vec![b'x'; LONG_REPLY]);
    }

    fn throttle(&mut self, paused: bool) {
        self.effects.extend(self.conn.map(|conn| Effect::Throttle { conn, paused }));
    }

    fn disk(&mut self, what: DiskOp) {
        self.effects.push(Effect::Disk { op: OpId(self.next_op), what });
        self.next_op += 1;
    }

    fn send(&mut self, to: &PeerAddr, text: &str) {
        let msg = M::from(Bytes::from(text.to_owned()));
        self.effects.push(Effect::Send { to: to.clone(), lane: Lane::Fast, msg });
    }

    fn unreported(&self) -> usize {
        self.conn.map_or(0, |conn| self.contract.unreported(conn))
    }

    fn heard(&self, line: &str) -> bool {
        self.seen.contains(&Seen::Line(line.to_owned()))
    }

    /// Returns whether the client has reconnected after reading everything written to its previous
    /// connection.
    fn is_back(&self) -> bool {
        self.heard(&format!("here {}", self.written_before))
    }

    fn echo(&self, text: &str) -> Seen {
        Seen::Message { from: self.other.clone(), text: text.to_owned() }
    }

    /// Returns whether all of `wanted` were observed in this order, possibly with other events in
    /// between.
    fn come_in_order(&self, wanted: &[Seen]) -> bool {
        let mut seen = self.seen.iter();
        wanted.iter().all(|wanted| seen.any(|one| one == wanted))
    }
}

/// The next action for the conformance client's socket.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Next {
    /// Keep reading.
    Read,
    /// Close the connection and reconnect.
    Leave,
    /// The test has ended. An error describes the failure.
    Over(Result<(), String>),
}

/// The client of the conformance test, without I/O. The caller must reconnect whenever the
/// connection ends.
#[derive(Clone, Default, Debug)]
pub struct Puppet {
    held: Vec<u8>,
    /// The remaining and total bytes of the long response that is being received.
    taking: Option<(usize, usize)>,
    /// The number of bytes received on the current connection.
    read: usize,
}

impl Puppet {
    /// Resets the client for a new connection and returns the first bytes to send.
    pub fn greeting(&mut self) -> Vec<u8> {
        let last = std::mem::take(self);
        format!("here {}\n", last.read).into_bytes()
    }

    /// Processes bytes from the server and appends the response to `out`.
    pub fn hear(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Next {
        self.read += bytes.len();
        self.held.extend_from_slice(bytes);
        loop {
            if let Some((left, all)) = self.taking {
                let taken = left.min(self.held.len());
                self.held.drain(..taken);
                if taken < left {
                    self.taking = Some((left - taken, all));
                    return Next::Read;
                }
                self.taking = None;
                out.extend_from_slice(format!("took {all}\n").as_bytes());
            }
            let Some(line) = take_line(&mut self.held) else { return Next::Read };
            match line.split_once(' ') {
                Some(("say", text)) => out.extend_from_slice(format!("{text}\n").as_bytes()),
                Some(("take", count)) => {
                    let count = count.parse().unwrap_or(0);
                    self.taking = Some((count, count));
                }
                Some(("leave", text)) => {
                    out.extend_from_slice(format!("{text}\n").as_bytes());
                    return Next::Leave;
                }
                Some(("over", "passed")) => return Next::Over(Ok(())),
                Some(("over", why)) => return Next::Over(Err(why.to_owned())),
                _ => {}
            }
        }
    }
}

/// Removes the first complete line from the buffer and returns it without its terminator.
fn take_line(held: &mut Vec<u8>) -> Option<String> {
    let end = held.iter().position(|byte| *byte == b'\n')?;
    let line: Vec<u8> = held.drain(..=end).collect();
    Some(String::from_utf8_lossy(&line[..end]).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_puppet_does_as_it_is_told_however_the_bytes_are_cut() {
        let told = b"hush\nsay a b\ntake 5\nsay x\nsay y\nleave bye\n";
        for piece in 1..=told.len() {
            let (mut puppet, mut out) = (Puppet::default(), Vec::new());
            let nexts: Vec<Next> = told.chunks(piece).map(|b| puppet.hear(b, &mut out)).collect();
            assert_eq!(String::from_utf8_lossy(&out), "a b\ntook 5\ny\nbye\n", "chunks of {piece}");
            assert_eq!(nexts.last(), Some(&Next::Leave));
            assert_eq!(puppet.greeting(), format!("here {}\n", told.len()).into_bytes());
        }
        let over = Puppet::default().hear(b"over no tick\n", &mut Vec::new());
        assert_eq!(over, Next::Over(Err("no tick".into())));
    }
}
