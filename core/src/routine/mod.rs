//! Procedural code: `CALL`, and the host through which procedures and plugins run SQL.
//!
//! ```text
//!   CALL ─► evaluate the arguments ─► forward to the leader of basalt.route_by, if possible
//!                                  └► on a fiber: begin ─► the body's statements ─► commit
//!                                                   ▲───────── after a conflict ────────┘
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`host`] | statements, transactions and retries for synchronous code on a fiber |
//! | [`body`] | one execution of a procedure, in SQL or in a plugin |
//! | [`call`] | the `CALL` statement |
//! | [`routed`] | both ends of a `CALL` that runs at the leader of its rows |
//!
//! Procedural code runs at the coordinator of its transaction. Its statements go through the same
//! engine as a client's, so they behave alike wherever their rows are.

mod body;
pub mod call;
pub mod host;
pub mod routed;
