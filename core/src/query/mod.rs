//! Statement execution: planning, routing, and running in time slices on one replica set's leader
//! or distributed over several.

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
pub mod state;
