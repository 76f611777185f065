//! Statements: planned, routed to the replica set that has their rows, run there in slices, or over several sets from here.

pub mod async_calls;
pub mod async_resolve;
pub mod attempt;
pub mod catalog_view;
pub mod distributed;
pub mod engine;
pub mod eval_context;
pub mod finish;
pub mod forward;
pub mod local;
pub mod planning;
pub mod point;
pub mod resources;
pub mod route;
pub mod scheduler;
pub mod sequences;
