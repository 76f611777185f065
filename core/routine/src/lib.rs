//! Procedural code: functions, procedures and triggers, and the routine context through which they
//! and plugins run SQL.
//!
//! ```text
//!   CALL ─► evaluate the arguments ─► forward to the leader of basalt.route_by, if possible
//!                                  └► on a fiber: begin ─► the body's statements ─► commit
//!                                                   ▲───────── after a conflict ────────┘
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `engine`, `wait` | the services of the instance, as the trait [`RoutineEngine`] |
//! | `state`, `tracked_ids` | the data that all routines of an instance share |
//! | `routine_context` | statements, transactions and retries for synchronous code on a fiber |
//! | `frames` | the routines that are running in a routine context |
//! | `function` | one call of a function, trigger or PL/pgSQL procedure, with its role and settings |
//! | `procedural` | statements that call functions or fire triggers, and deferred triggers |
//! | `pending_writes` | the internal statements that write the changes of such a statement |
//! | `block` | `DO` blocks in Picodata's dialect |
//! | `lazy_query` | the statements that open and fetch from a query with side effects |
//! | `event_triggers` | schema changes and grants that fire event triggers |
//! | `frontend` | a routine context's use of the [statement runner](basalt_session::runner) |
//! | `snapshots` | the snapshot of such a statement, and its restart at READ COMMITTED |
//! | `aggregate`, `domains` | user-defined aggregates, and the domains of arguments and results |
//! | `audit` | the audit of a routine's statements |
//! | `batches` | groups of statements that go to their replica sets together |
//! | `services` | subtransactions, cursors and messages for PL/pgSQL |
//! | `transaction_ids` | ordered transaction IDs and `pg_current_snapshot()` |
//! | `own_transaction` | the transactions of an autocommit statement, and `COMMIT` in procedures |
//!
//! Procedural code runs at the coordinator of its transaction. Its statements go through the same
//! engine as a client's, so they behave alike wherever their rows are.
//!
//! # Invariants
//!
//! - A routine is synchronous code on a fiber, and every wait suspends that fiber.
//! - No result leaves the instance before the commits that it depends on are durable.
//!
//! # Boundaries
//!
//! This crate reaches its instance only through the [statement runner](basalt_session::runner) and
//! [`RoutineEngine`]. It must not know about Raft, the messages between instances, plugins or
//! subscriptions.

mod aggregate;
mod audit;
mod batches;
mod block;
mod domains;
mod engine;
mod event_triggers;
mod frames;
mod frontend;
mod function;
mod lazy_query;
mod own_transaction;
pub mod payload;
mod pending_writes;
mod procedural;
mod routine_context;
mod services;
mod snapshots;
mod state;
mod tracked_ids;
mod transaction_ids;
mod vector_trigger;
pub mod wait;

pub use engine::{BuiltInFunctions, Evaluation, RoutineEngine, TurnUsage, draw, random_bytes};
pub use own_transaction::must_be_serializable;
pub use routine_context::{RoutineContext, is_fatal};
pub use state::Routines;
pub use transaction_ids::snapshot_of;
