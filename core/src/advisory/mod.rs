//! TBD

pub mod functions;
pub mod held_locks;
pub mod lock_table;
pub mod message;
pub mod service;
pub mod state;
