//! Basalt's core: a database as a pure function of its events.
//!
//! Nothing here reads a clock, opens a file or a socket, starts a thread or draws a random number.
//! An [`instance::Instance`] is given one event at a time and answers with effects; a shell (pinned
//! threads in `net`, the simulated world in `sim`) owns everything that is not a function.
//!
//! # The map
//!
//! A folder is a layer; each uses only earlier ones, and a test reads the paths that are named.
//!
//! | layer | what it is | what it never does |
//! |---|---|---|
//! | [`base`] | ids, types, values, rows, keys, codecs, errors | know what a table's rows are for |
//! | [`seam`] | events, effects, time, randomness, the local executor, the trace hash, recordings | decide anything |
//! | [`expr`] | typed expressions; operators, functions, casts, aggregates as tables | see a row's place |
//! | [`storage`] | versions of rows in memory, their indexes; the write-ahead log; snapshots; temporary files | know Raft |
//! | [`pgwire`] | PostgreSQL messages, connection, SCRAM | know SQL |
//! | [`raft`] | raft-rs, behind our own words | persist or send |
//! | [`group`] | one Raft group: ticks, lease, answers held until durable | know what entries mean |
//! | [`txn`] | the hybrid clock, the log entries of a replica set, its ledger of buckets and prepared transactions, what a transaction has read | wait |
//! | [`bucket`] | which bucket a row belongs to | know who owns it |
//! | [`topology`] | the ring's state: catalog, users, instances; the governor's plan | send or propose |
//! | [`sql`] | text to plan | read rows |
//! | [`exec`] | plan to rows and writes, over a reader; what does not fit in memory, by way of temporary files | change a row |
//! | [`session`] | one client: statements, portals, settings, gated output | know where rows live |
//! | [`shard`] | one replica's rows: log to memory, transactions and locks of its leader | know another instance, or a task |
//! | [`admin`] | status and metrics as text | change anything |
//! | [`instance`] | all of it behind one `step` | block |
//!
//! # The life of a statement
//!
//! `UPDATE account SET balance = $1 WHERE id = $2`, prepared, on the leader of the replica set:
//!
//! 1. The shell read bytes from a socket: `Event::Bytes`. [`instance`] hands them to the session.
//! 2. [`pgwire`] cuts frames; the [`session`] finds the prepared statement and binds the parameters.
//! 3. The plan, made once by [`sql`], gets its one row by the primary key. (A SELECT by the primary key
//!    has a plan of its own that needs no operators at all. Where the values stand in the text, statements of
//!    one shape share a plan, too: [`sql::parse::lift`].)
//! 4. The instance checks that it leads, under a lease ([`group::lease`]), and that its memory shows
//!    its whole log.
//! 5. [`exec`] encodes the key, hashes the bucket ([`bucket`]), reads the row, evaluates the new values,
//!    and returns one write.
//! 6. The write gets a timestamp ([`txn::clock`]), is proposed to [`raft`] and applied to
//!    [`storage`] in the same turn: the next statement sees it.
//! 7. The reply is encoded into the session's output behind a gate on the log index.
//! 8. The turn ends: one `Ready` a group; entries of all groups go into one batch of the
//!    write-ahead log, and appends leave for the followers at once.
//! 9. A majority has it on disk: the commit index passes the gate, and the reply leaves.
//!
//! What changes these steps:
//!
//! - **The leader is replaced before step 9.** The reply stays behind its gate until the log of the next leader shows
//!   what became of the entry. If it is committed, the reply leaves. If another entry has its place, the client gets an
//!   error: nothing was written. If this cannot be found out in time, the error is "outcome unknown"
//!   ([`group::gates`]).
//! - **The catalog here is outdated.** A statement may fail because of that: a table is missing in step 3, or has
//!   another definition in step 5. The instance asks the ring's leader for the current version of the catalog, catches
//!   up with it, and prepares the statement again.
//! - **Another instance leads.** Step 4 forwards the statement to the leader, together with the versions of the tables
//!   it was planned with, and receives the rows. If the connection to the leader is broken, a third instance relays the
//!   messages.
//! - **The statement only reads.** It needs no log entry: the lease is enough. If it has seen a row that is not
//!   committed yet, its reply waits behind the same gate as the reply to that write.
//! - **The rows are in several replica sets.** If the statement needs only one of them, it is forwarded there.
//!   Otherwise it runs on the instance of its client. Each replica set filters, aggregates and sorts its own rows
//!   before it sends them, and writes commit in two phases ([`instance`]'s `statement::spread` and
//!   `transaction::two_phase`).
//! - **The statement is between `BEGIN` and `COMMIT`.** Step 5 reads a snapshot with the transaction's own writes on
//!   top. Step 6 only buffers the writes in the leader's memory and locks their rows. `COMMIT` checks that what the
//!   transaction has read is unchanged, makes one log entry of all its writes, and goes on with step 6
//!   ([`shard::transactions`]).
//! - **The writes are too large for one log entry.** They take several, with other work in between. All of them become
//!   visible together, with the last entry ([`storage`]).
//!
//! No statement keeps the others waiting for long. One that reads thousands of rows, or computes much for a row, runs
//! in slices ([`exec::slice`], [`expr::work`]). Sorts, groups and joins that do not fit in memory spill to temporary
//! files ([`storage::temporary`]). Sessions share each turn ([`session`]), and an index is built a few rows a turn
//! ([`shard::index_build`]).

mod advisory;
mod clients;
pub mod config;
mod ddl;
mod deadlines;
mod errors;
mod governor;
mod instance;
mod membership;
mod memory;
pub mod monitor;
mod query;
mod rebalance;
pub mod replay;
mod replication;
pub mod rpc;
mod state;
mod term_scoped;
#[cfg(test)]
mod tests;
mod timers;
mod turn;
mod txn;
mod wait;

pub use basalt_base as base;
pub use basalt_catalog as catalog;
pub use basalt_cluster as cluster;
pub use basalt_consensus as consensus;
pub use basalt_exec as exec;
pub use basalt_expr as expr;
pub use basalt_parser as parser;
pub use basalt_pgwire as pgwire;
pub use basalt_plan as plan;
pub use basalt_planner as planner;
pub use basalt_runtime as runtime;
pub use basalt_session as session;
pub use basalt_shard as shard;
pub use basalt_storage as storage;
pub use basalt_sysviews as sysviews;
pub use basalt_types as types;

pub use config::{Config, Limits, Times};
pub use instance::Instance;
pub use membership::identity::FILE as IDENTITY_FILE;
pub use rpc::message::Msg;
