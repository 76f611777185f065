//! TODO

pub mod address_book;
pub mod inflight_requests;
pub mod leader_hints;
pub mod pending_requests;
pub mod relay_state;
pub mod riders;
pub mod send;
pub mod state;
pub mod streams;
pub mod templates;
