//! Client sessions: from messages of the protocol to statements and back to replies.
//!
//! A session is one `async fn` ([`task`]) on the instance's own executor; the only things it waits
//! for are events: bytes of the client, the end of a statement that another instance runs, a timer.
//!
//! ```text
//!  Handle::receive ─► inbox ─► pgwire::Connection ─► Conversation ─► Engine::try_execute
//!                                                        │   │            └► rows, gate
//!                                             settings ──┘   └── statements, portals
//!  Handle::drain ◄── Output (bytes behind commit gates) ◄── replies
//! ```
//!
//! A write is answered in memory when it is appended to the log; the reply is released when the log
//! position commits ([`output`]). The session goes on to the next message meanwhile, so pipelined
//! writes share their commit; what has to run on another instance, or for long, waits for it.
//!
//! | file | holds |
//! |---|---|
//! | [`engine`] | what a session asks of the database |
//! | [`sessions`], [`handle`] | what the owner of the sessions sees |
//! | [`task`] | login, then messages to the end |
//! | [`conversation`] | the state of a session, and what takes each message |
//! | [`simple_query`], [`extended_query`] | what the messages of the two protocols do |
//! | [`planning`] | plans, and when they are made anew |
//! | [`block`] | transactions from `BEGIN` to `COMMIT` |
//! | [`channels`] | `LISTEN` and `NOTIFY` |
//! | [`copy`] | `COPY` |
//! | [`named`], [`cursors`] | `PREPARE` and `EXECUTE`; cursors |
//! | [`command`], [`settings`] | other statements the session carries out by itself |
//! | [`temporary`] | temporary tables |
//! | [`undo`], [`reversal`] | what `ROLLBACK` undoes of changes of the schema |
//! | [`adoption`] | changes of tables that the transaction has written to |
//! | [`functions`] | SQL functions that look at the session |
//! | [`execution`], [`rows`] | one execution; result rows in the client's formats |
//! | [`statement`] | prepared statements and portals |
//! | [`status`], [`pid`] | what others see of a session, and name it by |
//! | [`turns`] | how much a session does at once |
//! | [`output`] | replies and the gates they wait for |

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
pub mod rows;
pub mod sequences;
pub mod sessions;
pub mod settings;
mod simple_query;
mod temporary;
#[cfg(test)]
mod tests;
mod text;
mod transaction_block;
mod utility;

pub use engine::{
    Attempt, Call, Credentials, Done, Engine, Interrupt, LockWait, LocksEnd, Notice, Outcome,
    Reason, Role, SessionContext, Tag, Transaction, depends_on_schema, session_values,
};
pub use fairness::Turns;
pub use handle::{Flush, Handle};
pub use lifecycle::SUPERUSER;
pub use listen_notify::Notification;
pub use message_loop::DATABASE;
pub use output::{FlushList, Gate, GateState, outcome_unknown};
pub use rows::{ResultFormats, RowWriter};
pub use sequences::SessionSequences;
pub use sessions::{Counters, SessionLimits, Sessions};
pub use settings::SERVER_VERSION;
pub use utility::writing;
