//! An examination of a shell: a machine that asks for everything that [`Effect`] promises, one thing after another,
//! and passes when all of it came as [`Event`] says.
//!
//! Two instances run the [`Examiner`], one of them with a client, the [`Puppet`], which does what it is told:
//!
//! ```text
//!   other instance ◄── echo, stop ── Examiner ── say TEXT · take N · leave TEXT · over VERDICT ──► Puppet
//!                                     cases            each but the first is a line
//! ```
//! A case asks for something and holds as soon as what was promised has been seen. Whatever else the shell does wrong
//! on the way is found by the [`Contract`]. Left out: what a shell does when the machine is cut off from its disk,
//! its peers or its power, which is the simulator's business.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{ConnId, OpId};
use bytes::Bytes;

use super::contract::Contract;
use super::disk::{DiskErrorKind, DiskOk, DiskOp, DiskResult, FileId, OpenMode, Sync};
use super::effect::{Effect, Effects, Lane, StopReason};
use super::event::{Event, PeerAddr};
use super::time::{Mono, Now};

/// A case that does not hold by then has failed.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often the machine wakes up, unless a case is about that.
const BEAT: Duration = Duration::from_millis(10);
/// More than the sockets between a shell and a client take at once.
const LONG_REPLY: usize = 8 << 20;
const SHORT_PAUSE: Duration = Duration::from_millis(50);
const FILE: FileId = FileId(1);

/// What the machine has seen since a case began.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Seen {
    /// What the client said, without the end of the line.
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

/// One promise.
struct Case<M> {
    name: &'static str,
    ask: fn(&mut Room<M>),
    holds: fn(&Room<M>) -> bool,
    /// It has to hold for so long.
    lasts: Duration,
    /// It is about time: nothing else asks for ticks.
    is_of_time: bool,
}

impl<M> Case<M> {
    /// One that holds at some time.
    fn new(name: &'static str, ask: fn(&mut Room<M>), holds: fn(&Room<M>) -> bool) -> Case<M> {
        Case { name, ask, holds, lasts: Duration::ZERO, is_of_time: false }
    }
}

fn cases<M: Note>() -> Vec<Case<M>> {
    vec![
        Case::new(
            "what a client sends arrives",
            |room| room.tell("say hello"),
            |room| room.heard("hello"),
        ),
        Case::new(
            "a short answer to a client that then says nothing is reported before a tick",
            |room| room.tell("hush"),
            |room| room.seen.last() == Some(&Seen::Tick) && room.unreported() == 0,
        ),
        Case::new(
            "an answer longer than a socket takes arrives, and is reported",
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
            "what a client sent to a paused connection comes when it is resumed",
            |room| room.throttle(false),
            |room| room.heard("later"),
        ),
        Case::new(
            "a client's last words come before its end",
            |room| room.tell("leave bye"),
            |room| room.come_in_order(&[Seen::Line("bye".into()), Seen::Closed]) && room.is_back(),
        ),
        Case::new(
            "a connection that is closed delivers everything first, and its end is told",
            |room| {
                room.send_long();
                let conn = room.conn;
                room.effects.extend(conn.map(|conn| Effect::Close { conn }));
            },
            |room| room.seen.contains(&Seen::Closed) && room.is_back(),
        ),
        Case {
            name: "a tick whose time has passed comes at once",
            ask: |room| room.effects.push(Effect::Wake { at: Mono(0) }),
            holds: |room| room.seen.contains(&Seen::Tick),
            lasts: Duration::ZERO,
            is_of_time: true,
        },
        Case {
            name: "a later wish for a tick replaces an earlier one",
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
            "operations on a file are carried out in order",
            |room| {
                let data = Bytes::from_static(b"words");
                let open =
                    DiskOp::Open { file: FILE, path: "exam".into(), mode: OpenMode::Truncate };
                room.disk(open);
                room.disk(DiskOp::WriteAt { file: FILE, offset: 0, data, then: Sync::Data });
                room.disk(DiskOp::ReadAt { file: FILE, offset: 2, len: 10 });
                room.disk(DiskOp::Close { file: FILE });
            },
            // Only the order of what is done is promised, not that of the words of it.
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
            "an operation that fails says so",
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
            "a message to oneself comes back",
            |room| room.send(&room.own.clone(), "to myself"),
            |room| {
                let (from, text) = (room.own.clone(), "to myself".to_owned());
                room.seen.contains(&Seen::Message { from, text })
            },
        ),
        Case::new(
            "a link that comes up is told",
            |room| room.send(&room.other.clone(), "echo first"),
            |room| room.contract.is_up(&room.other),
        ),
        Case::new(
            "messages of a lane arrive in order",
            |room| (0..100).for_each(|k| room.send(&room.other.clone(), &format!("echo {k}"))),
            |room| room.come_in_order(&[0, 50, 99].map(|k| room.echo(&k.to_string()))),
        ),
        Case::new(
            "a peer that ends takes its link down, and brings it up when it is back",
            |room| room.send(&room.other.clone(), "stop"),
            |room| {
                room.come_in_order(&[Seen::Down(room.other.clone()), Seen::Up(room.other.clone())])
            },
        ),
    ]
}

/// What the instances of an exam say to each other: any bytes.
pub trait Note: From<Bytes> + AsRef<[u8]> {}

impl<M: From<Bytes> + AsRef<[u8]>> Note for M {}

/// What a case works with.
struct Room<M> {
    own: PeerAddr,
    other: PeerAddr,
    contract: Contract,
    now: Mono,
    conn: Option<ConnId>,
    /// Bytes written on the present connection of the client, and on the one before.
    written: usize,
    written_before: usize,
    next_op: u64,
    seen: Vec<Seen>,
    effects: Effects<M>,
}

/// The machine.
pub struct Examiner<M> {
    room: Room<M>,
    cases: Vec<Case<M>>,
    /// The case under way, and when it began.
    at: Option<(usize, Mono)>,
    /// What came behind the last whole line of each open connection.
    lines: BTreeMap<ConnId, Vec<u8>>,
    /// The first promise that was broken.
    breach: Option<String>,
    is_over: bool,
}

impl<M: Note> Examiner<M> {
    /// An instance at `own`. The one with the client examines; `other` only answers it.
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

    /// Goes on to the next case, or ends.
    fn judge(&mut self) {
        let Some((at, since)) = self.at else { return };
        let (case, lasted) = (&self.cases[at], self.room.now.since(since));
        let holds = (case.holds)(&self.room);
        if let Some(breach) = &self.breach {
            self.end(&format!("{}: {breach}", case.name));
        } else if lasted > PATIENCE || (!holds && !case.lasts.is_zero() && !case.is_of_time) {
            self.end(&format!("{}: not so; seen {:?}", case.name, self.room.seen));
        } else if !holds || lasted < case.lasts {
            // Not yet.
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

    /// Whether the client has connected again, after it had read all of its last connection.
    fn is_back(&self) -> bool {
        self.heard(&format!("here {}", self.written_before))
    }

    fn echo(&self, text: &str) -> Seen {
        Seen::Message { from: self.other.clone(), text: text.to_owned() }
    }

    /// Whether all of these were seen, one after the other.
    fn come_in_order(&self, wanted: &[Seen]) -> bool {
        let mut seen = self.seen.iter();
        wanted.iter().all(|wanted| seen.any(|one| one == wanted))
    }
}

/// What a client of the exam does next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Next {
    /// Reads on.
    Read,
    /// Closes the connection, and connects again.
    Leave,
    /// The exam is over; the text says what went wrong.
    Over(Result<(), String>),
}

/// The client of an exam, without its socket. One connects again whenever its connection ends.
#[derive(Clone, Default, Debug)]
pub struct Puppet {
    held: Vec<u8>,
    /// Bytes yet to come of a long answer, of so many.
    taking: Option<(usize, usize)>,
    /// Bytes that came over this connection.
    read: usize,
}

impl Puppet {
    /// What to send first on a new connection.
    pub fn greeting(&mut self) -> Vec<u8> {
        let last = std::mem::take(self);
        format!("here {}\n", last.read).into_bytes()
    }

    /// Takes what the server sent; adds the answer to `out`.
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

/// Takes the first whole line, without its end.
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
            assert_eq!(String::from_utf8_lossy(&out), "a b\ntook 5\ny\nbye\n", "pieces of {piece}");
            assert_eq!(nexts.last(), Some(&Next::Leave));
            assert_eq!(puppet.greeting(), format!("here {}\n", told.len()).into_bytes());
        }
        let over = Puppet::default().hear(b"over no tick\n", &mut Vec::new());
        assert_eq!(over, Next::Over(Err("no tick".into())));
    }
}
