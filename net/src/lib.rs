//! The production host of an instance: one pinned thread with its sockets, timers and disk.
//!
//! `basalt-core` is a pure function of its events. This crate owns everything that the core must
//! not touch: clocks, sockets, files and threads. Each thread runs one *reactor*, which turns I/O
//! into events, passes them to the [`Machine`], and executes the resulting effects.
//!
//! ```text
//!   listeners      readers (task per connection)      disk thread     other instances
//!       │                    │                             │               │
//!       └────────┬───────────┴──────────┬──────────────────┴───────┬───────┘
//!              inbox              completions                  mailboxes
//!                └──────────────── doorbell ──────────────────────┘
//!                                     │ one wakeup per turn
//!   turn:  drain inbox, mailboxes → disk completions → timer → step each event → end_turn
//!          → execute effects → one write per connection and link
//! ```
//!
//! A turn handles everything that arrived during the previous one, so batches grow with load and no
//! batching timer adds latency. [`reactor`] implements the turn. All loops are generic over
//! [`Platform`], which [`tokio_platform`] implements for production and the simulator implements on
//! madsim's network. An optional [`flight_recorder`] between the reactor and the machine logs all
//! events to a file.
//!
//! Instances communicate only with peers that know the cluster's [`secret`], as proved by the
//! [`handshake`] on each connection. TLS terminates in [`tokio_platform`], so all other code sees
//! plaintext. The instances of a process use [`shared_links`] to reach other processes.

mod affinity;
mod certificate;
mod client_watchdog;
pub mod clients;
pub mod disk;
mod fd_limit;
pub mod flight_recorder;
pub mod flow_control;
pub mod frame;
mod greeting;
pub mod handshake;
pub mod http;
pub mod inbound;
pub mod inbox;
mod instance_adapter;
pub mod instance_thread;
pub mod mailbox;
pub mod memory;
pub mod metrics;
pub mod outbound;
pub mod peer_auth;
pub mod peer_client;
pub mod platform;
mod plugin_network;
pub mod reactor;
pub mod recent_log;
pub mod roster;
mod saturation;
pub mod secret;
pub mod shared_links;
pub mod shared_port;
pub mod slab;
pub mod stall_detector;
pub mod state_machine;
pub mod tls_client;
pub mod tokio_platform;
pub mod wakeup;
pub mod write_buffer;

pub use affinity::usable_cores;
pub use flight_recorder::{FlightRecorder, RecordingFile};
pub use http::HttpAuth;
pub use instance_thread::{InstanceThread, ThreadConfig};
pub use mailbox::Neighbors;
pub use memory::ProcessMemory;
pub use platform::{Platform, TlsRequired};
pub use plugin_network::BackupCall;
pub use reactor::{BoundAddresses, Config, StartError};
pub use secret::Secrets;
pub use state_machine::{Machine, Wire};
pub use tokio_platform::{PeerTls, Tls};
pub use wakeup::Doorbell;

/// Returns the cryptography that all TLS connections use.
#[expect(deprecated, reason = "the provider with post-quantum key exchange takes minutes to build")]
pub fn tls_provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}
