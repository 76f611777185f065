//! The shell around an instance: one pinned thread, its sockets, timers and disk.
//!
//! `basalt-core` is a pure function of its events. This crate owns what the function must not:
//! clocks, sockets, files and threads. One *reactor* a thread turns what happens into events, gives
//! them to the [`Machine`], and carries out the effects that come back.
//!
//! ```text
//!   listeners      readers (a task a connection)      disk thread     other instances
//!       │                    │                             │               │
//!       └────────┬───────────┴──────────┬──────────────────┴───────┬───────┘
//!              inbox              completions                  mailboxes
//!                └──────────────── doorbell ──────────────────────┘
//!                                     │ one wake a turn
//!   turn:  drain inbox, mailboxes → disk completions → timer → step each event → end_turn
//!          → carry out effects → one write a connection and a link
//! ```
//!
//! A turn handles everything that arrived while the last one ran, so batches grow with load and no
//! timer delays anything. [`reactor`] holds the turn; every loop is written over [`Platform`], which
//! [`tokio_platform`] implements for production and the simulator implements over madsim's network.
//! A [`flight_recorder`] between reactor and machine keeps what the machine was given in a file.
//! Instances talk only to those that know the cluster's [`secret`]: the [`handshake`] of each connection proves it.
//!
//! [`tokio_platform`] ends TLS: what is above it reads and writes plain bytes.

mod affinity;
pub mod clients;
mod core_instance;
pub mod counters;
pub mod disk;
pub mod doorbell;
mod fd_limit;
pub mod flight_recorder;
pub mod flow_control;
pub mod frame;
pub mod handshake;
pub mod http;
pub mod inbound;
pub mod inbox;
pub mod instance;
pub mod machine;
pub mod mailbox;
pub mod memory;
pub mod outbound;
pub mod peer_auth;
pub mod peer_client;
pub mod platform;
pub mod reactor;
pub mod secret;
pub mod slab;
pub mod stall_detector;
pub mod tokio_platform;
pub mod write_buffer;

pub use doorbell::Doorbell;
pub use flight_recorder::{FlightRecorder, RecordingFile};
pub use instance::{InstanceThread, ThreadConfig};
pub use machine::{Machine, Wire};
pub use mailbox::Neighbours;
pub use memory::ProcessMemory;
pub use platform::Platform;
pub use reactor::{Bound, Config, StartError};
pub use secret::Secrets;
pub use tokio_platform::Tls;
