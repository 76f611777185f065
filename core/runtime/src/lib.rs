//! The seam between the core and the world: events in, effects out, time and randomness as data.
//!
//! A shell (pinned tokio threads in `net`, the simulated world in `sim`) owns clocks, sockets and
//! files. It calls the instance with one [`Event`] and carries out the [`Effect`]s it gets back.
//! Nothing else crosses. What a shell promises stands at each event and effect; [`contract`] and [`exam`] hold
//! every shell to it.

pub mod conformance;
pub mod contract;
pub mod cost_meter;
pub mod disk;
pub mod effect;
pub mod event;
pub mod executor;
pub mod memory;
pub mod probe;
pub mod recording;
pub mod rng;
pub mod time;
pub mod trace;

pub use cost_meter::{TurnWork, WorkKind, WorkMeter};
pub use disk::{DiskError, DiskErrorKind, DiskOk, DiskOp, DiskResult, FileId, OpenMode, Sync};
pub use effect::{Effect, Effects, Lane, StopReason};
pub use event::{ConnKind, Event, HeldMemory, Inspect, PeerAddr};
pub use executor::{Completion, Executor, Resolver, Spawner, TaskId};
pub use recording::{
    BadRecording, Item, Recorded, RecordingHeader, RecordingReader, RecordingWriter, TooLong,
};
pub use rng::Rng;
pub use time::{Mono, Now, Wall};
pub use trace::{Trace, Traced};
