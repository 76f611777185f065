//! TBD

pub mod broadcast;
pub mod client;
pub mod dispatch;
pub mod inflight;
pub mod leader_hints;
pub mod message;
pub mod pending;
pub mod relay;
pub mod relay_state;
pub mod request;
pub mod row_codec;
pub mod signal;
pub(crate) mod state;
