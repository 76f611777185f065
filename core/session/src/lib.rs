//! Client sessions, which turn protocol messages into statements and their results into replies.
//!
//! Each session is one `async fn` on the instance's executor. It waits only for events: bytes from
//! the client, the result of a statement running on another instance, or a timer.
//!
//! ```text
//!  receive ─► inbox ─► pgwire::Connection ─► Session ─► Engine::try_execute
//!                                              │   │          └► rows, commit barrier
//!                                   settings ──┘   └── statements, portals
//!  drain ◄── output queue (held by commit barriers) ◄── replies
//! ```
//!
//! The reply to a write is produced as soon as the write is appended to the log, but it is released
//! only when that log position commits ([`output`]). Meanwhile the session continues with the next
//! message, so pipelined writes share a commit. A statement that must run on another instance, or
//! that runs for long, waits for the earlier commits first.
//!
//! | module | purpose |
//! |---|---|
//! | [`engine`] | the database interface that sessions use |
//! | [`sessions`], [`handle`] | the instance's interface to its sessions |
//! | `lifecycle` | the session task, from login to cleanup |
//! | `message_loop` | session state and message dispatch |
//! | [`simple_query`], [`extended_query`] | the simple and extended query protocols |
//! | [`planning`] | planning, and replanning of stale plans |
//! | `transaction_block` | transaction blocks and savepoints |
//! | `listen_notify` | `LISTEN` and `NOTIFY` |
//! | [`copy`] | `COPY` |
//! | `prepare_cursor`, [`cursors`] | `PREPARE`, `EXECUTE` and cursors |
//! | `utility`, [`settings`] | other utility statements and run-time parameters |
//! | [`temporary`] | temporary tables |
//! | `undo_log`, `undo_table`, `undo_object` | rollback of schema changes |
//! | `own_ddl` | DDL on tables that the transaction has written to |
//! | [`functions`] | SQL functions that access session state |
//! | [`execution`], [`rows`] | statement execution and result row encoding |
//! | `portal` | prepared statements and portals |
//! | `activity`, [`pid`] | `pg_stat_activity` state and process IDs |
//! | `fairness` | limits on a session's work per turn |
//! | [`output`] | the output queue and commit barriers |

mod activity;
mod client_stream;
mod copy;
mod cursors;
pub mod ddl;
pub mod engine;
mod execution;
mod extended_query;
mod fairness;
pub mod functions;
pub mod handle;
mod lifecycle;
pub mod listen_notify;
mod message_loop;
pub mod output;
pub mod pid;
mod planning;
mod portal;
mod prepare_cursor;
mod query_text;
pub mod rows;
pub mod sequences;
pub mod sessions;
pub mod settings;
mod simple_query;
mod temporary_tables;
#[cfg(test)]
mod tests;
mod transaction_block;
mod utility;

pub use engine::{
    Call, CommandCompletion, Credentials, Engine, FastPathResult, Interrupt, InterruptReason,
    LockReleaseScope, LockWait, Notice, Outcome, Role, SessionContext, Tag, Transaction,
    depends_on_schema, session_values,
};
pub use fairness::TurnQueue;
pub use handle::{FlushAction, SessionHandle};
pub use lifecycle::SUPERUSER;
pub use listen_notify::Notification;
pub use message_loop::DATABASE;
pub use output::{BarrierState, CommitBarrier, FlushList, outcome_unknown};
pub use rows::{ResultFormats, RowWriter};
pub use sequences::SessionSequences;
pub use sessions::{SessionCounters, SessionLimits, Sessions};
pub use settings::SERVER_VERSION;
pub use utility::write_command;
