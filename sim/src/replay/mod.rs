//! Replays the inputs that a real instance recorded with `basalt run --record`.
//!
//! A recording is read in chunks and executed one turn at a time, so its size is not limited by
//! memory. The replay stops at the first turn that diverges, because all later differences follow
//! from it.

use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use basalt_core::replay::{Replay, Turn};

use crate::run::catch_panic;

/// The file name extension of recordings.
const EXTENSION: &str = "flight";
const CHUNK_BYTES: usize = 1 << 20;
/// The maximum number of lines printed for a divergent turn.
const LINES_MAX: usize = 40;
const LINE_CHARS_MAX: usize = 300;

/// The result of a replay.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum ReplayOutcome {
    /// Every turn matched the recording.
    #[default]
    Same,
    /// `turn` is the first turn that diverged. `lines` lists its events and its replayed effects.
    Diverged { turn: u64, lines: Vec<String> },
    /// The instance panicked during `turn`.
    Crashed { turn: u64, message: String },
}

/// The outcome and statistics of a replay.
#[derive(Debug, Default)]
pub struct ReplayReport {
    pub outcome: ReplayOutcome,
    pub turns: u64,
    pub events: u64,
    /// The time between the first and the last replayed turn.
    pub nanoseconds: u64,
    /// The trace hash of the replay.
    pub hash: u64,
    /// Whether the last turn is incomplete, because the process died or the recording was
    /// truncated.
    pub ends_mid_turn: bool,
    /// The number of trailing bytes that do not form a complete record. Nonzero if the recording
    /// was truncated.
    pub bytes_left: usize,
    /// The program version that made the recording, if it differs from this one.
    pub other_version: Option<String>,
}

/// Returns the recordings in the directory `path`, sorted by name, or `path` itself if it is a
/// file.
pub fn recordings(path: &Path) -> Result<Vec<PathBuf>, String> {
    let with_path = |error| format!("{}: {error}", path.display());
    if path.is_file() {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = Vec::new();
    for entry in std::fs::read_dir(path).map_err(with_path)? {
        let file = entry.map_err(with_path)?.path();
        if file.extension().is_some_and(|extension| extension == EXTENSION) {
            found.push(file);
        }
    }
    found.sort();
    Ok(found)
}

/// Replays a recording. `name` is its path, used to print the command that reproduces a panic.
///
/// # Errors
///
/// Fails if the input cannot be read, is corrupt or is not a recording.
pub fn replay(name: &str, recording: impl Read) -> Result<ReplayReport, String> {
    let mut player = Player { replay: Replay::new(), report: Default::default(), start_ns: None };
    let repeat = format!("basalt-sim replay {name}");
    match catch_panic(repeat, || player.play(recording)) {
        Ok(played) => played?,
        Err(message) => {
            player.report.outcome =
                ReplayOutcome::Crashed { turn: player.report.turns + 1, message };
        }
    }
    Ok(player.report)
}

struct Player {
    replay: Replay,
    report: ReplayReport,
    start_ns: Option<u64>,
}

impl Player {
    fn play(&mut self, mut recording: impl Read) -> Result<(), String> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let read = match recording.read(&mut chunk) {
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error.to_string()),
            };
            self.replay.feed(&chunk[..read]);
            while let Some(turn) = self.replay.next_turn().map_err(|error| error.to_string())? {
                self.record_turn(turn);
                if self.report.outcome != ReplayOutcome::Same {
                    return Ok(());
                }
            }
            if read == 0 {
                return self.end();
            }
        }
    }

    fn end(&mut self) -> Result<(), String> {
        let Some(program) = self.replay.program() else {
            return Err("not a recording: the header is incomplete".to_owned());
        };
        let program = program.to_owned();
        self.report.other_version = Some(program).filter(|p| p != env!("CARGO_PKG_VERSION"));
        self.report.bytes_left = self.replay.bytes_left();
        if let Some(turn) = self.replay.unfinished_turn() {
            self.report.ends_mid_turn = true;
            self.record_turn(turn);
        }
        Ok(())
    }

    fn record_turn(&mut self, turn: Turn) {
        let start_ns = *self.start_ns.get_or_insert(turn.now.mono.0);
        let report = &mut self.report;
        report.turns = turn.number;
        report.events += turn.events.len() as u64;
        report.nanoseconds = turn.now.mono.0.saturating_sub(start_ns);
        report.hash = turn.replayed;
        if !turn.matches_recording() {
            report.outcome =
                ReplayOutcome::Diverged { turn: turn.number, lines: format_turn(&turn) };
        }
    }
}

/// Formats a turn's events and effects for display, truncating long output.
fn format_turn(turn: &Turn) -> Vec<String> {
    let events = turn.events.iter().map(|(_, event)| format!("{event:?}"));
    let effects = turn.effects.iter().map(|effect| format!("=> {effect:?}"));
    let all = turn.events.len() + turn.effects.len();
    let short = |line: String| match line.char_indices().nth(LINE_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    };
    let mut lines: Vec<String> = events.chain(effects).take(LINES_MAX).map(short).collect();
    if all > lines.len() {
        lines.push(format!("… and {} more", all - lines.len()));
    }
    lines
}

impl ReplayReport {
    /// Returns the process exit status, as for `basalt-sim run`: 0 for a match, 1 for a divergence
    /// and 3 for a panic.
    pub fn exit_status(&self) -> u8 {
        match self.outcome {
            ReplayOutcome::Same => 0,
            ReplayOutcome::Diverged { .. } => 1,
            ReplayOutcome::Crashed { .. } => 3,
        }
    }

    /// Returns a multi-line report of the replay.
    pub fn describe(&self) -> String {
        let mut text = match &self.outcome {
            ReplayOutcome::Same => "same".to_owned(),
            ReplayOutcome::Diverged { turn, lines } => {
                format!("turn {turn} diverged:\n  {}", lines.join("\n  "))
            }
            ReplayOutcome::Crashed { turn, message } => format!("turn {turn} crashed: {message}"),
        };
        text.push_str(&format!(
            "\nturns {}, events {}, {:.1} s, trace hash {:016x}",
            self.turns,
            self.events,
            self.nanoseconds as f64 / 1e9,
            self.hash
        ));
        if self.ends_mid_turn || self.bytes_left > 0 {
            text.push_str("\nthe recording has no end: the process died or the file was truncated");
        }
        if let Some(program) = &self.other_version {
            text.push_str(&format!(
                "\nrecorded by version {program}; this is {}, whose behavior may differ",
                env!("CARGO_PKG_VERSION")
            ));
        }
        text
    }
}
