//! Statements: planned, routed to the replica set that has their rows, run there in slices, or over several sets from here.

pub mod access;
pub mod activity;
pub mod advisory_calls;
pub mod asking;
pub mod catalog_view;
pub mod committing;
pub mod deferred_keys;
pub mod ending;
pub mod evaluate;
pub mod forwarding;
pub mod gathered;
pub mod placement;
pub mod planning;
pub mod point;
pub mod questions;
pub mod route;
pub mod run;
pub mod running;
pub mod sequences;
pub mod signals;
pub mod spread;
