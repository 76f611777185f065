//! Deterministic replay of a recording.
//!
//! The replayed instance gets the recorded configuration and seed, and then the recorded events,
//! turn by turn. The trace hash after each turn must match the recorded one. A mismatch means that
//! the code is nondeterministic or differs from the code that made the recording.
//!
//! A recording lacks the files and behavior of plugins, so a replay ends where the instance first
//! uses one.

use std::cell::OnceCell;
use std::rc::Rc;
use std::task::Poll;

use basalt_plugin_abi::manifest::Manifest;
use basalt_plugin_runtime::{LoadError, Loader, Loading};
use basalt_runtime::{
    BadRecording, Effects, Event, Now, RecordTooLarge, RecordingHeader, RecordingItem,
    RecordingReader, RecordingWriter, Trace,
};

use crate::entry::instance::Instance;
use crate::foundations::config::Config;
use crate::foundations::message::Msg;

impl Config {
    /// Starts a recording of an instance created from this configuration and `seed`.
    ///
    /// # Errors
    /// The serialized configuration exceeds the maximum record length.
    pub fn begin_recording(&self, seed: [u8; 32]) -> Result<RecordingWriter, RecordTooLarge> {
        let program = env!("CARGO_PKG_VERSION").to_owned();
        let config = serde_json::to_string(self).expect("the configuration is serializable");
        RecordingWriter::new(&RecordingHeader { seed, program, config })
    }
}

/// An error that prevents a recording from being replayed to its end.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error(transparent)]
    Damaged(#[from] BadRecording),
    #[error("recorded configuration is not valid for this program: {0}")]
    Config(serde_json::Error),
    #[error(
        "turn {turn} uses plugin \"{plugin}\", and plugins are not recorded; all earlier turns match"
    )]
    Plugin { turn: u64, plugin: String },
}

/// A loader without plugins, which keeps the name of the first one that is requested.
#[derive(Default)]
struct AbsentPlugins(OnceCell<String>);

impl AbsentPlugins {
    fn refuse(&self, plugin: &str) -> LoadError {
        LoadError::Missing(self.0.get_or_init(|| plugin.to_owned()).clone())
    }
}

impl Loader for AbsentPlugins {
    fn manifest(&self, plugin: &str, _: &str) -> Result<Manifest, LoadError> {
        Err(self.refuse(plugin))
    }

    fn read(&self, plugin: &str, _: &str, _: &str) -> Result<String, LoadError> {
        Err(self.refuse(plugin))
    }

    fn load(&self, plugin: &str, _: &str) -> Loading {
        let error = self.refuse(plugin);
        Box::new(move || Poll::Ready(Err(error.clone())))
    }
}

/// A replay in progress: an instance that is fed the events of a recording.
pub struct Replay {
    reader: RecordingReader,
    /// The instance and the recorded program version, once the header has been read.
    started: Option<(Instance, String)>,
    plugins: Rc<AbsentPlugins>,
    trace: Trace,
    turns: u64,
    events: Vec<(Now, Event<Msg>)>,
}

/// The result of replaying one turn.
#[derive(Debug)]
pub struct Turn {
    /// The turn number, starting at 1.
    pub number: u64,
    pub now: Now,
    pub events: Vec<(Now, Event<Msg>)>,
    pub effects: Effects<Msg>,
    /// The recorded trace hash after the turn, or `None` if the turn's end was not recorded.
    pub recorded: Option<u64>,
    pub replayed: u64,
}

impl Turn {
    /// Returns whether the replayed trace hash matches the recorded one, or none was recorded.
    pub fn matches_recording(&self) -> bool {
        self.recorded.is_none_or(|recorded| recorded == self.replayed)
    }
}

impl Default for Replay {
    fn default() -> Replay {
        Replay::new()
    }
}

impl Replay {
    pub fn new() -> Replay {
        Replay {
            reader: RecordingReader::new(),
            started: None,
            plugins: Rc::default(),
            trace: Trace::new(),
            turns: 0,
            events: Vec::new(),
        }
    }

    /// Appends the next bytes of the recording to the input buffer.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.reader.feed(bytes);
    }

    /// Returns the version of the program that made the recording, or `None` until the header has
    /// been read.
    pub fn program(&self) -> Option<&str> {
        self.started.as_ref().map(|(_, program)| program.as_str())
    }

    /// Returns the number of buffered bytes that are not yet consumed. At the end of the input,
    /// these are a truncated record.
    pub fn bytes_left(&self) -> usize {
        self.reader.buffered_bytes()
    }

    /// Replays the next turn. Returns `None` if more input is needed.
    ///
    /// # Errors
    /// The recording is corrupt or was made by an incompatible program, or the turn uses a plugin.
    pub fn next_turn(&mut self) -> Result<Option<Turn>, ReplayError> {
        if self.started.is_none() {
            let Some(header) = self.reader.header()? else { return Ok(None) };
            let config: Config =
                serde_json::from_str(&header.config).map_err(ReplayError::Config)?;
            let instance = Instance::new(config, header.seed).with_plugins(self.plugins.clone());
            self.started = Some((instance, header.program));
        }
        while let Some(item) = self.reader.next_item()? {
            match item {
                RecordingItem::Event(now, event) => self.events.push((now, event)),
                RecordingItem::EndOfTurn(now, hash) => {
                    let turn = self.run_turn(now, Some(hash));
                    return match self.plugins.0.get().cloned() {
                        Some(plugin) => Err(ReplayError::Plugin { turn: self.turns, plugin }),
                        None => Ok(turn),
                    };
                }
            }
        }
        Ok(None)
    }

    /// Replays the events of a final turn whose end was not recorded, because the instance crashed
    /// or the recording was truncated. Returns `None` if there are no such events. No turn may be
    /// replayed afterward.
    pub fn unfinished_turn(&mut self) -> Option<Turn> {
        let (now, _) = *self.events.last()?;
        self.run_turn(now, None)
    }

    fn run_turn(&mut self, now: Now, recorded: Option<u64>) -> Option<Turn> {
        let (instance, _) = self.started.as_mut()?;
        let events = std::mem::take(&mut self.events);
        let mut effects = Vec::new();
        for (now, event) in &events {
            self.trace.event(*now, event);
            instance.step(*now, event.clone(), &mut effects);
        }
        instance.end_turn(now, &mut effects);
        for effect in &effects {
            self.trace.effect(effect);
        }
        self.turns += 1;
        let replayed = self.trace.digest();
        Some(Turn { number: self.turns, now, events, effects, recorded, replayed })
    }
}

impl std::fmt::Debug for Replay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Replay({} turns, {:?})", self.turns, self.trace)
    }
}
