//! The flight recorder: wraps a state machine and logs its events to a file for deterministic
//! replay.
//!
//! ```text
//!   reactor ──step──▶ buffer ──end_turn──▶ 1. write the events  2. deliver them to the machine
//!                                          3. write the hash of all events and effects so far
//! ```
//!
//! A turn's events are written before the machine sees any of them, so the recording includes a
//! turn in which the process crashes. The file is never synced, so it survives a process crash but
//! not a power loss.
//!
//! A recording contains all input from clients, peers and the disk, so only its owner can read the
//! file. Each start of an instance creates a new file. If a write fails, the recording stops and
//! the instance keeps running.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use basalt_core::ProcessClients;
use basalt_core::pgwire::Startup;
use basalt_core::runtime::PeerAddr;
use basalt_core::runtime::{
    Effect, Effects, Event, Now, RecordTooLarge, Recorded, RecordingWriter, Traced, TurnWork,
};
use uuid::Uuid;

use crate::state_machine::Machine;

/// The file name extension of recordings.
pub const EXTENSION: &str = "flight";

/// A newly created recording file. It is deleted on drop if nothing was written to it.
#[derive(Debug)]
pub struct RecordingFile {
    path: PathBuf,
    file: File,
    is_empty: bool,
}

impl Drop for RecordingFile {
    fn drop(&mut self) {
        if self.is_empty {
            // The instance failed to start, and that error matters more than a failed cleanup.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

impl RecordingFile {
    /// Creates `NAME-001.flight` in `directory`, or the file with the next free number. The
    /// directory is created if necessary.
    pub fn create(directory: &Path, name: &str) -> io::Result<RecordingFile> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        for number in 1u32.. {
            let path = directory.join(format!("{name}-{number:03}.{EXTENSION}"));
            match OpenOptions::new().append(true).create_new(true).mode(0o600).open(&path) {
                Ok(file) => return Ok(RecordingFile { path, file, is_empty: true }),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::ErrorKind::AlreadyExists.into())
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// A state machine wrapper that optionally records every event.
pub struct FlightRecorder<M: Machine> {
    machine: M,
    recording: Option<ActiveRecording<M::Msg>>,
}

struct ActiveRecording<T> {
    file: RecordingFile,
    writer: RecordingWriter,
    /// The events of the current turn, which have not been delivered yet.
    pending: Vec<(Now, Event<T>)>,
}

/// An error that stops a recording.
#[derive(Debug, thiserror::Error)]
enum RecordingWriteError {
    #[error(transparent)]
    Write(#[from] io::Error),
    #[error(transparent)]
    TooLong(#[from] RecordTooLarge),
}

impl<M: Machine> FlightRecorder<M> {
    /// Wraps `machine` without recording.
    pub fn off(machine: M) -> FlightRecorder<M> {
        FlightRecorder { machine, recording: None }
    }

    /// Wraps `machine` and records all of its events to `file`. `writer` encodes the events and
    /// must already contain the recording's header.
    pub fn on(machine: M, file: RecordingFile, writer: RecordingWriter) -> FlightRecorder<M> {
        FlightRecorder {
            machine,
            recording: Some(ActiveRecording { file, writer, pending: Vec::new() }),
        }
    }
}

impl<T: Recorded + Traced> ActiveRecording<T> {
    /// Writes the events of the turn, before they are delivered to the machine.
    fn begin(&mut self) -> Result<(), RecordingWriteError> {
        for (now, event) in &self.pending {
            self.writer.event(*now, event)?;
        }
        self.write()
    }

    fn end(&mut self, now: Now, effects: &[Effect<T>]) -> Result<(), RecordingWriteError> {
        self.writer.end_turn(now, effects);
        self.write()
    }

    fn write(&mut self) -> Result<(), RecordingWriteError> {
        self.file.is_empty = false;
        self.file.file.write_all(self.writer.bytes())?;
        self.writer.clear();
        Ok(())
    }
}

impl<M: Machine> Machine for FlightRecorder<M>
where
    M::Msg: Recorded + Traced,
{
    type Msg = M::Msg;

    fn step(&mut self, now: Now, event: Event<M::Msg>, effects: &mut Effects<M::Msg>) {
        match &mut self.recording {
            Some(recording) => recording.pending.push((now, event)),
            None => self.machine.step(now, event, effects),
        }
    }

    fn counted_bytes(&self) -> u64 {
        self.machine.counted_bytes()
    }

    fn measures_turn(&self) -> bool {
        self.machine.measures_turn()
    }

    fn assign_session(&self, startup: &Startup, clients: &ProcessClients) -> Option<PeerAddr> {
        self.machine.assign_session(startup, clients)
    }

    fn report_saturation(&self, percent: u8) {
        self.machine.report_saturation(percent);
    }

    fn serves_http(&self) -> bool {
        self.machine.serves_http()
    }

    fn cluster(&self) -> Option<Uuid> {
        self.machine.cluster()
    }

    fn end_turn(&mut self, now: Now, effects: &mut Effects<M::Msg>) {
        let Some(recording) = &mut self.recording else {
            return self.machine.end_turn(now, effects);
        };
        let begun = recording.begin();
        let first_effect = effects.len();
        for (now, event) in recording.pending.drain(..) {
            self.machine.step(now, event, effects);
        }
        self.machine.end_turn(now, effects);
        let recorded = begun.and_then(|()| recording.end(now, &effects[first_effect..]));
        if let Err(error) = recorded {
            let path = recording.file.path.display();
            tracing::error!(%path, %error, "could not write flight recording; recording stopped");
            self.recording = None;
        }
    }

    fn take_work(&mut self) -> TurnWork {
        self.machine.take_work()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_core::base::ConnId;
    use basalt_core::base::codec::CodecResult;
    use basalt_core::runtime::{
        Mono, RecordingHeader, RecordingItem, RecordingReader, Trace, Wall,
    };
    use bytes::Bytes;

    use crate::state_machine::Wire;

    #[derive(Debug)]
    struct EmptyMessage;

    impl Wire for EmptyMessage {
        fn encode(&self, _out: &mut Vec<u8>) {}
        fn decode(_bytes: Bytes) -> CodecResult<EmptyMessage> {
            Ok(EmptyMessage)
        }
    }

    impl Recorded for EmptyMessage {
        fn to_wire(&self) -> Vec<u8> {
            Vec::new()
        }
        fn from_wire(_bytes: Bytes) -> CodecResult<EmptyMessage> {
            Ok(EmptyMessage)
        }
    }

    impl Traced for EmptyMessage {
        fn with_wire(&self, see: &mut dyn FnMut(&[u8])) {
            see(&[]);
        }
    }

    /// A machine that closes each connection that sent bytes at the end of the turn. It can also
    /// check that the recording was written first.
    struct Closer {
        senders: Vec<ConnId>,
        watched: Option<PathBuf>,
    }

    impl Machine for Closer {
        type Msg = EmptyMessage;

        fn step(
            &mut self,
            _now: Now,
            event: Event<EmptyMessage>,
            _effects: &mut Effects<EmptyMessage>,
        ) {
            let Event::Bytes { conn, .. } = event else { return };
            if let Some(path) = &self.watched {
                let written = std::fs::read(path).unwrap();
                assert!(
                    written.windows(4).any(|bytes| bytes == b"word"),
                    "event was not recorded first"
                );
            }
            self.senders.push(conn);
        }

        fn end_turn(&mut self, _now: Now, effects: &mut Effects<EmptyMessage>) {
            effects.extend(self.senders.drain(..).map(|conn| Effect::Close { conn }));
        }
    }

    fn writer() -> RecordingWriter {
        let header = RecordingHeader { seed: [1; 32], program: "1".into(), config: "{}".into() };
        RecordingWriter::new(&header).unwrap()
    }

    /// Runs one turn of `machine` at time `at`, in which two connections each send some bytes.
    /// Returns the effects, starting with a placeholder from an earlier turn.
    fn turn(machine: &mut impl Machine<Msg = EmptyMessage>, at: u64) -> Effects<EmptyMessage> {
        let now = Now { mono: Mono(at), wall: Wall(at) };
        // An effect left over from an earlier turn must not be recorded as part of this one.
        let mut effects = vec![Effect::Wake { at: Mono(at) }];
        for conn in [1, 2] {
            let event = Event::Bytes { conn: ConnId(conn), bytes: Bytes::from_static(b"word") };
            machine.step(now, event, &mut effects);
        }
        machine.end_turn(now, &mut effects);
        effects
    }

    #[test]
    fn recording_preserves_behavior_and_matches_the_trace() {
        let directory = tempfile::tempdir().unwrap();
        let file = RecordingFile::create(&directory.path().join("new"), "a").unwrap();
        let path = file.path().to_owned();
        let closer = Closer { senders: Vec::new(), watched: Some(path.clone()) };
        let mut recorded = FlightRecorder::on(closer, file, writer());
        let mut plain = FlightRecorder::off(Closer { senders: Vec::new(), watched: None });
        for at in 0..3 {
            let (a, b) = (turn(&mut recorded, at), turn(&mut plain, at));
            assert_eq!(format!("{a:?}"), format!("{b:?}"));
        }
        let mut reader = RecordingReader::new();
        reader.feed(&std::fs::read(path).unwrap());
        assert_eq!(reader.header().unwrap().unwrap().config, "{}");
        let (mut trace, mut turns) = (Trace::new(), 0);
        while let Some(item) = reader.next_item::<EmptyMessage>().unwrap() {
            match item {
                RecordingItem::Event(now, event) => trace.event(now, &event),
                RecordingItem::EndOfTurn(_, hash) => {
                    turns += 1;
                    for conn in [1, 2] {
                        trace.effect::<EmptyMessage>(&Effect::Close { conn: ConnId(conn) });
                    }
                    assert_eq!(hash, trace.digest(), "turn {turns}");
                }
            }
        }
        assert_eq!((turns, reader.buffered_bytes()), (3, 0));
    }

    #[test]
    fn each_recording_gets_a_new_owner_only_file() {
        use std::os::unix::fs::PermissionsExt;
        let directory = tempfile::tempdir().unwrap();
        let unused = RecordingFile::create(directory.path(), "basalt-0").unwrap();
        let path = unused.path().to_owned();
        drop(unused);
        assert!(!path.exists(), "nothing was recorded");
        let names = [(); 3].map(|()| {
            let mut file = RecordingFile::create(directory.path(), "basalt-0").unwrap();
            file.is_empty = false;
            let mode = std::fs::metadata(file.path()).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
            file.path().file_name().unwrap().to_str().unwrap().to_owned()
        });
        assert_eq!(names, [1, 2, 3].map(|k| format!("basalt-0-00{k}.flight")));
        let inside_a_file = directory.path().join(&names[0]).join("deeper");
        assert!(RecordingFile::create(&inside_a_file, "a").is_err());
    }

    #[test]
    fn a_full_disk_stops_only_the_recording() {
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let file = RecordingFile { path: "/dev/full".into(), file: full, is_empty: false };
        let closer = Closer { senders: Vec::new(), watched: None };
        let mut machine = FlightRecorder::on(closer, file, writer());
        for at in 0..3 {
            assert_eq!(turn(&mut machine, at).len(), 3, "turn {at}");
        }
        assert!(machine.recording.is_none());
    }
}
