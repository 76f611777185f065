//! The flight recorder, which serializes every event of an instance so that a run can be replayed.
//!
//! An instance is a deterministic function of its configuration, its seed and its events. A
//! recording holds all three. After each turn it also holds the trace hash of all events and
//! effects so far, so a replay can identify the first turn that diverges.
//!
//! ```text
//! recording  "BSLTREC\0"  version u8 (1)  record*
//! record     len u32  crc32 of the body u32  crc32 of these 8 bytes u32  body
//! body       0 start (first record only): seed 32 bytes, program version,
//!              configuration as JSON
//!            1 event: mono u64, wall u64, tag u8, fields   (tags as in `Trace`)
//!            2 end of turn: mono u64, wall u64, trace hash u64
//! ```
//! A recording truncated at any point is a valid recording of a shorter run. The length field has
//! its own checksum, so that a corrupt length is not mistaken for truncation.

use basalt_base::codec::{CodecError, CodecResult, Reader, Writer};
use basalt_base::{ConnId, OpId};
use bytes::{Buf, Bytes, BytesMut};

use super::disk::{DiskError, DiskErrorKind, DiskOk, DiskResult};
use super::effect::Effect;
use super::event::{AllocatorMemory, ConnKind, Event, Inspect, PeerAddr, PluginExchange};
use super::time::{Mono, Now, Wall};
use super::trace::{Trace, Traced};

const MAGIC: &[u8; 8] = b"BSLTREC\0";
const VERSION: u8 = 1;
/// The size of the magic number and version that precede the first record.
const PROLOGUE_BYTES: usize = MAGIC.len() + 1;
/// The size of a record's header.
const FRAME_BYTES: usize = 12;
/// The maximum size of a record's body. It exceeds the largest peer message and the largest disk
/// read.
const BODY_BYTES_MAX: usize = 512 << 20;

const START: u8 = 0;
const EVENT: u8 = 1;
const END_OF_TURN: u8 = 2;

/// A peer message that can be recorded in its wire format.
pub trait Recorded: Sized {
    fn to_wire(&self) -> Vec<u8>;

    /// Decodes a recorded message.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid message for this build.
    fn from_wire(bytes: Bytes) -> CodecResult<Self>;
}

/// The first record of a recording, with the inputs needed to recreate the instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordingHeader {
    pub seed: [u8; 32],
    /// The version of the recorded program. Another version may legitimately behave differently.
    pub program: String,
    /// The instance's configuration as JSON.
    pub config: String,
}

/// A record that follows the header.
#[derive(Clone, Debug)]
pub enum RecordingItem<M> {
    Event(Now, Event<M>),
    /// The end of a turn, with the trace hash of all events and effects so far.
    EndOfTurn(Now, u64),
}

/// The error for an event that exceeds the maximum record size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an event of {bytes} bytes cannot be recorded")]
pub struct RecordTooLarge {
    pub bytes: usize,
}

/// An encoder that buffers the bytes of a recording for the host to store in order.
#[derive(Debug)]
pub struct RecordingWriter {
    trace: Trace,
    bytes: Vec<u8>,
}

impl RecordingWriter {
    /// Starts a recording and buffers its header.
    ///
    /// # Errors
    /// Fails if the header exceeds the maximum record size.
    pub fn new(header: &RecordingHeader) -> Result<RecordingWriter, RecordTooLarge> {
        let mut bytes = MAGIC.to_vec();
        bytes.push(VERSION);
        let mut w = Writer::new();
        w.u8(START);
        w.raw(&header.seed);
        w.str(&header.program);
        w.str(&header.config);
        append_record(w.as_slice(), &mut bytes)?;
        Ok(RecordingWriter { trace: Trace::new(), bytes })
    }

    /// Records an event that is about to be delivered to the instance.
    ///
    /// # Errors
    /// Fails if the event is too large. The recording must then end with the previous event.
    pub fn event<M: Recorded + Traced>(
        &mut self,
        now: Now,
        event: &Event<M>,
    ) -> Result<(), RecordTooLarge> {
        let mut w = Writer::new();
        w.u8(EVENT);
        write_now(&mut w, now);
        write_event(&mut w, event);
        append_record(w.as_slice(), &mut self.bytes)?;
        self.trace.event(now, event);
        Ok(())
    }

    /// Adds the turn's `effects` to the trace hash and records the end of the turn.
    pub fn end_turn<M: Traced>(&mut self, now: Now, effects: &[Effect<M>]) {
        for effect in effects {
            self.trace.effect(effect);
        }
        let mut w = Writer::new();
        w.u8(END_OF_TURN);
        write_now(&mut w, now);
        w.u64(self.trace.digest());
        append_record(w.as_slice(), &mut self.bytes).expect("an end-of-turn record is small");
    }

    /// Returns the bytes buffered since the last [`RecordingWriter::clear`].
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Discards the buffered bytes after the host has stored them.
    pub fn clear(&mut self) {
        // Shrink the buffer so that one huge event does not hold its memory indefinitely.
        self.bytes.clear();
        self.bytes.shrink_to(1 << 20);
    }
}

fn append_record(body: &[u8], out: &mut Vec<u8>) -> Result<(), RecordTooLarge> {
    let bytes = body.len();
    let len = u32::try_from(bytes).ok().filter(|_| bytes <= BODY_BYTES_MAX);
    let Some(len) = len else { return Err(RecordTooLarge { bytes }) };
    let mut frame = [0; FRAME_BYTES];
    frame[..4].copy_from_slice(&len.to_le_bytes());
    frame[4..8].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
    let check = crc32fast::hash(&frame[..8]);
    frame[8..].copy_from_slice(&check.to_le_bytes());
    out.extend_from_slice(&frame);
    out.extend_from_slice(body);
    Ok(())
}

/// A decoding error in a recording, with its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("at byte {offset}: {reason}")]
pub struct BadRecording {
    /// The byte offset of the unreadable record.
    pub offset: u64,
    pub reason: CodecError,
}

/// An incremental decoder for recordings. It buffers only the current record and the last chunk of
/// input.
#[derive(Debug, Default)]
pub struct RecordingReader {
    buffer: BytesMut,
    /// The offset in the recording at which `buffer` starts.
    offset: u64,
}

impl RecordingReader {
    pub fn new() -> RecordingReader {
        RecordingReader::default()
    }

    /// Appends the next chunk of the recording.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the number of buffered bytes that have not been decoded yet.
    pub fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Reads the header, which must be done before reading any record. Returns `None` if more bytes
    /// are needed.
    ///
    /// # Errors
    /// Fails if the magic number, version or first record is invalid.
    pub fn header(&mut self) -> Result<Option<RecordingHeader>, BadRecording> {
        let offset = self.offset;
        self.try_header().map_err(|reason| BadRecording { offset, reason })
    }

    /// Reads the next record. Returns `None` if more bytes are needed, which includes the end of a
    /// complete or truncated recording.
    ///
    /// # Errors
    /// Fails if the record is corrupt or this build cannot decode it.
    pub fn next_item<M: Recorded>(&mut self) -> Result<Option<RecordingItem<M>>, BadRecording> {
        let offset = self.offset;
        let body = self.body_at(0).map_err(|reason| BadRecording { offset, reason })?;
        body.map(read_item).transpose().map_err(|reason| BadRecording { offset, reason })
    }

    fn try_header(&mut self) -> CodecResult<Option<RecordingHeader>> {
        let subject = "recording";
        let known = self.buffer.len().min(MAGIC.len());
        if self.buffer[..known] != MAGIC[..known] {
            return Err(CodecError::Invalid { subject, reason: "invalid magic number" });
        }
        let Some(&version) = self.buffer.get(MAGIC.len()) else { return Ok(None) };
        if version != VERSION {
            return Err(CodecError::NewerVersion { subject, version: version.into() });
        }
        let Some(body) = self.body_at(PROLOGUE_BYTES)? else { return Ok(None) };
        let mut r = Reader::new(body, "recording header");
        let tag = r.u8()?;
        if tag != START {
            return r.unknown_tag(tag);
        }
        let mut seed = [0; 32];
        seed.copy_from_slice(&r.raw(32)?);
        let header = RecordingHeader { seed, program: r.string()?, config: r.string()? };
        r.finish()?;
        Ok(Some(header))
    }

    /// Consumes `skip` bytes and the record after them, and returns the record's body. Consumes
    /// nothing and returns `None` if the record is incomplete.
    fn body_at(&mut self, skip: usize) -> CodecResult<Option<Bytes>> {
        let subject = "recording";
        let begin = skip + FRAME_BYTES;
        let Some(frame) = self.buffer.get(skip..begin) else { return Ok(None) };
        let field = |k: usize| u32::from_le_bytes([0, 1, 2, 3].map(|byte| frame[4 * k + byte]));
        let (len, crc, check) = (field(0) as usize, field(1), field(2));
        if crc32fast::hash(&frame[..8]) != check || len > BODY_BYTES_MAX {
            return Err(CodecError::Invalid { subject, reason: "corrupt record length" });
        }
        let Some(body) = self.buffer.get(begin..begin + len) else { return Ok(None) };
        if crc32fast::hash(body) != crc {
            return Err(CodecError::Invalid { subject, reason: "record checksum mismatch" });
        }
        // Copy the body, because a slice retained by the instance would keep the whole buffer
        // alive.
        let body = Bytes::copy_from_slice(body);
        self.buffer.advance(begin + len);
        self.offset += (begin + len) as u64;
        Ok(Some(body))
    }
}

fn read_item<M: Recorded>(body: Bytes) -> CodecResult<RecordingItem<M>> {
    let mut r = Reader::new(body, "recorded event");
    let item = match r.u8()? {
        EVENT => RecordingItem::Event(read_now(&mut r)?, read_event(&mut r)?),
        END_OF_TURN => RecordingItem::EndOfTurn(read_now(&mut r)?, r.u64()?),
        tag => return r.unknown_tag(tag),
    };
    r.finish()?;
    Ok(item)
}

fn write_now(w: &mut Writer, now: Now) {
    w.u64(now.mono.0);
    w.u64(now.wall.0);
}

fn read_now(r: &mut Reader) -> CodecResult<Now> {
    Ok(Now { mono: Mono(r.u64()?), wall: Wall(r.u64()?) })
}

fn write_event<M: Recorded>(w: &mut Writer, event: &Event<M>) {
    match event {
        Event::Boot => w.u8(1),
        Event::Tick => w.u8(2),
        Event::Accepted { conn, kind, remote } => {
            w.u8(3);
            w.varint(conn.0);
            w.u8(match kind {
                ConnKind::Postgres => 0,
                ConnKind::Admin => 1,
            });
            w.str(remote);
        }
        Event::Encrypted { conn, certificate_hash } => {
            w.u8(17);
            w.varint(conn.0);
            w.bytes(certificate_hash);
        }
        Event::Bytes { conn, bytes } => {
            w.u8(4);
            w.varint(conn.0);
            w.bytes(bytes);
        }
        Event::Flushed { conn, bytes } => {
            w.u8(5);
            w.varint(conn.0);
            w.varint(*bytes as u64);
        }
        Event::Closed { conn } => {
            w.u8(6);
            w.varint(conn.0);
        }
        Event::Peer { from, msg } => {
            w.u8(7);
            w.str(&from.0);
            w.bytes(&msg.to_wire());
        }
        Event::LinkUp { peer } => {
            w.u8(8);
            w.str(&peer.0);
        }
        Event::LinkDown { peer } => {
            w.u8(9);
            w.str(&peer.0);
        }
        Event::DiskDone { op, result } => {
            w.u8(10);
            w.varint(op.0);
            write_result(w, result);
        }
        Event::Inspect { request, subject } => {
            w.u8(11);
            w.varint(*request);
            w.u8(match subject {
                Inspect::Metrics => 0,
                Inspect::Cluster => 1,
                Inspect::Health => 2,
            });
        }
        Event::Plugin { exchange, message } => {
            let (PluginExchange::Inbound(number) | PluginExchange::Outbound(number)) = exchange;
            w.u8(if matches!(exchange, PluginExchange::Inbound(_)) { 14 } else { 15 });
            w.varint(*number);
            w.bytes(message);
        }
        Event::Shutdown => w.u8(12),
        Event::TurnEnded(at) => {
            w.u8(16);
            w.varint(at.0);
        }
        Event::Memory(memory) => {
            w.u8(13);
            w.varint(memory.allocated);
            w.varint(memory.resident);
        }
    }
}

fn read_event<M: Recorded>(r: &mut Reader) -> CodecResult<Event<M>> {
    Ok(match r.u8()? {
        1 => Event::Boot,
        2 => Event::Tick,
        3 => Event::Accepted {
            conn: ConnId(r.varint()?),
            kind: match r.u8()? {
                0 => ConnKind::Postgres,
                1 => ConnKind::Admin,
                tag => return r.unknown_tag(tag),
            },
            remote: r.string()?.into(),
        },
        17 => Event::Encrypted { conn: ConnId(r.varint()?), certificate_hash: r.bytes()? },
        4 => Event::Bytes { conn: ConnId(r.varint()?), bytes: r.bytes()? },
        5 => Event::Flushed { conn: ConnId(r.varint()?), bytes: r.varint_as()? },
        6 => Event::Closed { conn: ConnId(r.varint()?) },
        7 => Event::Peer { from: PeerAddr::new(r.string()?), msg: M::from_wire(r.bytes()?)? },
        8 => Event::LinkUp { peer: PeerAddr::new(r.string()?) },
        9 => Event::LinkDown { peer: PeerAddr::new(r.string()?) },
        10 => Event::DiskDone { op: OpId(r.varint()?), result: read_result(r)? },
        11 => Event::Inspect {
            request: r.varint()?,
            subject: match r.u8()? {
                0 => Inspect::Metrics,
                1 => Inspect::Cluster,
                2 => Inspect::Health,
                tag => return r.unknown_tag(tag),
            },
        },
        14 => Event::Plugin { exchange: PluginExchange::Inbound(r.varint()?), message: r.bytes()? },
        15 => {
            Event::Plugin { exchange: PluginExchange::Outbound(r.varint()?), message: r.bytes()? }
        }
        12 => Event::Shutdown,
        16 => Event::TurnEnded(Mono(r.varint()?)),
        13 => Event::Memory(AllocatorMemory { allocated: r.varint()?, resident: r.varint()? }),
        tag => return r.unknown_tag(tag),
    })
}

fn write_result(w: &mut Writer, result: &DiskResult) {
    match result {
        Ok(DiskOk::Done) => w.u8(1),
        Ok(DiskOk::Opened { len }) => {
            w.u8(2);
            w.varint(*len);
        }
        Ok(DiskOk::Read(bytes)) => {
            w.u8(3);
            w.bytes(bytes);
        }
        Ok(DiskOk::FreeSpace(bytes)) => {
            w.u8(6);
            w.varint(*bytes);
        }
        Ok(DiskOk::Names(names)) => {
            w.u8(4);
            w.list(names, |w, name| w.str(name));
        }
        Err(error) => {
            w.u8(5);
            w.u8(match error.kind {
                DiskErrorKind::NotFound => 0,
                DiskErrorKind::NoSpace => 1,
                DiskErrorKind::PermissionDenied => 2,
                DiskErrorKind::Io => 3,
            });
            w.str(&error.message);
        }
    }
}

fn read_result(r: &mut Reader) -> CodecResult<DiskResult> {
    Ok(match r.u8()? {
        1 => Ok(DiskOk::Done),
        2 => Ok(DiskOk::Opened { len: r.varint()? }),
        3 => Ok(DiskOk::Read(r.bytes()?)),
        4 => Ok(DiskOk::Names(r.list(Reader::string)?)),
        6 => Ok(DiskOk::FreeSpace(r.varint()?)),
        5 => Err(DiskError {
            kind: match r.u8()? {
                0 => DiskErrorKind::NotFound,
                1 => DiskErrorKind::NoSpace,
                2 => DiskErrorKind::PermissionDenied,
                3 => DiskErrorKind::Io,
                tag => return r.unknown_tag(tag),
            },
            message: r.string()?,
        }),
        tag => return r.unknown_tag(tag),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Debug)]
    struct Word(Vec<u8>);

    impl Recorded for Word {
        fn to_wire(&self) -> Vec<u8> {
            self.0.clone()
        }
        fn from_wire(bytes: Bytes) -> CodecResult<Word> {
            Ok(Word(bytes.to_vec()))
        }
    }

    impl Traced for Word {
        fn with_wire(&self, visit: &mut dyn FnMut(&[u8])) {
            visit(&self.0);
        }
    }

    fn events() -> Vec<Event<Word>> {
        let conn = ConnId(3);
        let error = DiskError { kind: DiskErrorKind::NoSpace, message: "full".into() };
        vec![
            Event::Boot,
            Event::Accepted { conn, kind: ConnKind::Admin, remote: "unix".into() },
            Event::Encrypted { conn, certificate_hash: Bytes::from_static(b"hash") },
            Event::Bytes { conn, bytes: Bytes::from_static(b"Q") },
            Event::Peer { from: PeerAddr::new("a:1"), msg: Word(vec![1, 2]) },
            Event::DiskDone { op: OpId(9), result: Err(error) },
            Event::DiskDone { op: OpId(10), result: Ok(DiskOk::Names(vec!["x".into()])) },
            Event::Inspect { request: 1, subject: Inspect::Health },
            Event::Memory(AllocatorMemory { allocated: 300, resident: 1 << 40 }),
            Event::TurnEnded(Mono(7)),
            Event::Shutdown,
        ]
    }

    /// Returns the header and the bytes of a recording with one event per turn.
    fn recording() -> (RecordingHeader, Vec<u8>) {
        let header = RecordingHeader { seed: [7; 32], program: "1".into(), config: "{}".into() };
        let mut writer = RecordingWriter::new(&header).unwrap();
        let mut bytes = Vec::new();
        for (k, event) in events().into_iter().enumerate() {
            let now = Now { mono: Mono(k as u64), wall: Wall(5) };
            writer.event(now, &event).unwrap();
            writer.end_turn::<Word>(now, &[Effect::Close { conn: ConnId(k as u64) }]);
            bytes.extend_from_slice(writer.bytes());
            writer.clear();
        }
        (header, bytes)
    }

    /// Decodes the recording `bytes`, feeding the reader `chunk` bytes at a time. Returns the
    /// header (`None` if it is incomplete) and all complete records.
    fn read(
        bytes: &[u8],
        chunk: usize,
    ) -> Result<(Option<RecordingHeader>, Vec<RecordingItem<Word>>), BadRecording> {
        let mut reader = RecordingReader::new();
        let (mut header, mut items) = (None, Vec::new());
        for chunk in bytes.chunks(chunk) {
            reader.feed(chunk);
            if header.is_none() {
                header = reader.header()?;
            }
            while header.is_some()
                && let Some(item) = reader.next_item()?
            {
                items.push(item);
            }
        }
        Ok((header, items))
    }

    #[test]
    fn replay_reproduces_the_trace_hash() {
        let (header, bytes) = recording();
        for chunk in [1, 7, bytes.len()] {
            let (found, items) = read(&bytes, chunk).unwrap();
            assert_eq!(found.as_ref(), Some(&header));
            let mut replayed = Trace::new();
            let mut turns = 0;
            for item in items {
                match item {
                    RecordingItem::Event(now, event) => replayed.event(now, &event),
                    RecordingItem::EndOfTurn(_, hash) => {
                        replayed.effect::<Word>(&Effect::Close { conn: ConnId(turns) });
                        assert_eq!(hash, replayed.digest());
                        turns += 1;
                    }
                }
            }
            assert_eq!(turns, events().len() as u64);
        }
    }

    #[test]
    fn truncated_recording_is_a_valid_prefix() {
        let (_, bytes) = recording();
        let mut last = 0;
        for cut in 0..bytes.len() {
            let (header, items) = read(&bytes[..cut], 64).unwrap();
            assert!(items.len() >= last && (header.is_some() || items.is_empty()), "{cut}");
            last = items.len();
        }
        assert_eq!(last, 2 * events().len() - 1);
    }

    #[test]
    fn every_bit_flip_is_detected_and_located() {
        let (_, bytes) = recording();
        for bit in 0..bytes.len() * 8 {
            let mut bytes = bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let bad = read(&bytes, 64).unwrap_err();
            assert!(bad.offset <= bit as u64 / 8, "{bad} for byte {}", bit / 8);
        }
    }

    #[test]
    fn bad_magic_and_newer_version_are_rejected() {
        let refused = |bytes: &[u8]| read(bytes, 64).unwrap_err().to_string();
        let expected = "at byte 0: recording: invalid magic number";
        assert_eq!(refused(b"{\"seed\": 7}"), expected);
        assert_eq!(refused(b"B\0"), expected);
        let newer = [MAGIC.as_slice(), &[VERSION + 1]].concat();
        assert!(refused(&newer).contains("not supported by this build"), "{}", refused(&newer));
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(tail in proptest::collection::vec(0u8.., 0..99)) {
            let (_, mut bytes) = recording();
            // Wrap the garbage in a valid record, so that the field decoders are reached.
            append_record(&tail, &mut bytes).unwrap();
            let _ = read(&bytes, 64);
            let _ = read(&tail, 64);
        }
    }
}
