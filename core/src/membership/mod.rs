//! Cluster membership: startup, joining, status reports to the ring leader, and shutdown.
//!
//! ```text
//!   boot ─ recover │ join ──> status reports ──> governor on the ring leader ──> steps ──> shutdown
//!                    admit ◄─┘
//! ```

pub mod admit;
pub mod boot_error;
pub mod catalog_lag;
pub mod controls;
pub mod discovery;
pub mod discovery_state;
pub mod heartbeat;
pub mod instance_startup;
pub mod join;
pub mod message;
pub mod peer_file;
pub mod peer_file_update;
pub mod readiness;
pub mod recovery;
pub mod registration;
pub mod shutdown;
pub mod state;
pub mod status_report_state;
pub mod upgrade;
