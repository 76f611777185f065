//! Cluster membership: startup, joining, status reports to the ring leader, and shutdown.
//!
//! ```text
//!   boot ─ recover │ join ──> status reports ──> governor on the ring leader ──> steps ──> shutdown
//!                    admit ◄─┘
//! ```

pub mod accepted_loss;
pub mod admit;
pub mod boot_error;
pub mod controls;
pub mod detachment;
pub mod duplicates;
pub mod heartbeat;
pub mod history;
pub mod instance_startup;
pub mod join;
pub mod memory_file;
pub(crate) mod message;
pub mod peer_file_update;
pub mod recovery;
pub mod registration;
pub mod resignation;
pub mod shutdown;
pub mod shutdown_file;
pub mod state;
pub mod upgrade;
