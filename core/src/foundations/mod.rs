//! The messages between instances, and the types that depend on no state.

pub(crate) mod atomic_file;
pub(crate) mod cluster_clock;
pub mod config;
pub(crate) mod deadline;
pub(crate) mod errors;
pub(crate) mod housekeeping;
pub(crate) mod identity;
pub mod message;
pub(crate) mod metrics;
pub(crate) mod phase;
pub(crate) mod scheduler;
pub(crate) mod term_scoped;
pub(crate) mod timers;
