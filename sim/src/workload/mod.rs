//! Simulated clients: their operations, retry logic and history.
//!
//! - [`Client`]: the one kind of client, whose work is an `async` function of a [`Session`].
//! - [`operations`]: clients that run the fixed operations ([`Op`]) that a plan stores.
//! - [`Transaction`]: a multi-statement list-append operation.
//! - [`program`]: clients that run generated SQL instead of operations.
//! - [`shared`]: clients that run generated transactions on the same tables.
//! - [`feed`]: the consumers of logical replication.
//! - [`locks`]: clients that compete for advisory locks and row locks.
//! - [`outbox`]: clients that compare rows with the snapshots of transaction IDs.
//! - [`expiry`]: clients that renew rows while they expire.
//! - [`jobs`]: scheduled jobs, which must run once for each occasion.
//! - [`loads`]: clients that read a table while it is loaded again.
//! - [`revocations`]: clients that try to use what another one has taken away.
//! - [`hot_spots`]: clients whose load makes buckets move.
//! - [`greedy`]: a client that asks for too much memory.
//! - [`intruder`]: a client that guesses passwords.
//! - [`History`]: the invocation and outcome of every operation, for the checks and for EDN export.

mod client;
mod databases;
pub mod expiry;
pub mod feed;
mod generate;
pub mod greedy;
pub mod history;
pub mod hot_spots;
pub mod intruder;
pub mod jobs;
pub mod loads;
pub mod locks;
pub mod multi_statement;
mod notifications;
pub mod op;
pub mod operations;
pub mod outbox;
pub mod pg;
pub mod program;
pub mod protocol;
mod read_committed;
pub mod revocations;
mod session;
pub mod shared;
pub mod snapshots;
mod statistics;
pub mod transaction;
pub mod wire;

pub use client::{Client, ClientAction, ClusterView, Input, Problem, RequestRecord, Wait};
pub use databases::{DATABASES, DUPLICATE_DATABASE, DatabaseAction, UNDEFINED_DATABASE};
pub use generate::contended::{generate_contended, generate_probe};
pub use generate::{
    add_followers, generate_bulk, generate_canceler, generate_clients, generate_fill,
    generate_sequence_fk_clients,
};
pub use history::{BlockReads, Entry, History, Operation, Outcome, Rows};
pub use op::{ACCOUNT_START, ACCOUNTS, ATTEMPT_SHIFT, Op, REGISTERS, SchemaChange};
pub use operations::RESPONSE_NS_MAX;
pub use pg::{PASSWORD, final_reads, final_writes};
pub use protocol::{
    ENGINE_CHOICES, ReadOptions, Response, SessionOptions, SetupOption, TightLimit,
};
pub use session::{Interruption, Retries, SECOND_NS, Session, StreamEvent, TIMED_OUT};
pub use transaction::{
    Ending, MicroOp, Step, Transaction, add_long_updates, add_slow_transactions,
    generate_transactions,
};
