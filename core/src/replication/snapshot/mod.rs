//! TBD

pub mod create;
pub mod file;
pub mod install;
pub mod progress;
pub mod send;
pub mod state;
