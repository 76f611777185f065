//! Simulated clients: their operations, retry logic and history.
//!
//! - [`Op`]: an operation, as stored in a plan.
//! - [`ClientProtocol`]: encodes operations and decodes responses. The database uses the PostgreSQL
//!   protocol, and the toy systems use a line protocol.
//! - [`Transaction`]: a multi-statement list-append operation.
//! - [`Client`]: connects, sends requests, times out, retries and fails over.
//! - [`program`]: clients that run generated SQL instead of operations.
//! - [`shared`]: clients that run generated transactions on the same tables.
//! - [`feed`]: the consumers of logical replication.
//! - [`intruder`]: a client that guesses passwords.
//! - [`History`]: the invocation and outcome of every operation, for the checks and for EDN export.

mod batched_statements;
mod block_ddl;
mod bulk_transaction;
mod client;
mod databases;
mod ddl;
mod exported_snapshot;
pub mod feed;
mod generate;
mod history;
pub mod intruder;
mod multi_statement;
mod notifications;
mod op;
mod pg;
pub mod program;
mod protocol;
mod read_committed;
mod settings;
pub mod shared;
mod snapshot_read;
mod statistics;
mod transaction;

pub use batched_statements::{MESSAGE_IDS, Message};
pub use block_ddl::{BlockDdl, COUNTER_SHIFT, Position, TableChange};
pub use client::{Client, ClientAction, ClientContext, RESPONSE_NS_MAX, Role, TIMED_OUT};
pub use databases::{DATABASES, DUPLICATE_DATABASE, DatabaseAction, UNDEFINED_DATABASE};
pub use generate::contended::{add_schema_changers, generate_contended, generate_probe};
pub use generate::{
    WorkloadMix, add_bulk_transactions, add_followers, add_truncations, generate_bulk,
    generate_canceler, generate_clients, generate_fill, generate_sequence_fk_clients,
};
pub use history::{BlockReads, Entry, History, Operation, Outcome, Rows};
pub use op::{
    ACCOUNT_START, ACCOUNTS, ATTEMPT_SHIFT, ForeignKeyChange, ITEM_ROWS, Item, ItemChange, ItemKey,
    OWN_MODULUS, Op, PAIRS, REGISTERS, SchemaChange, own_row_next,
};
pub use pg::{KEYS_PER_CLIENT, PASSWORD, PgWire, SETUP_ROWS, own_keys};
pub use protocol::{
    ClientProtocol, ENGINE_CHOICES, NoWire, ReadOptions, Request, Response, ServerEvent,
    SessionOptions, SetupOption, TightLimit,
};
pub use read_committed::{COUNTERS, Race, RaceAction, generate_race_clients};
pub use transaction::{
    Ending, MicroOp, Step, Transaction, add_long_updates, add_slow_transactions,
    generate_transactions,
};
#[cfg(test)]
pub use transaction::{EngineBug, run_in_memory};
