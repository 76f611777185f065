//! Simulated clients: their operations, retry logic and history.
//!
//! - [`Op`]: an operation, as stored in a plan.
//! - [`ClientProtocol`]: encodes operations and decodes responses. The database uses the PostgreSQL
//!   protocol, and the toy systems use a line protocol.
//! - [`Transaction`]: a multi-statement list-append operation.
//! - [`Client`]: connects, sends requests, times out, retries and fails over.
//! - [`History`]: the invocation and outcome of every operation, for the checks and for EDN export.

mod bulk;
mod client;
mod ddl;
mod generate;
mod history;
mod message;
mod multi_statement;
mod op;
mod pg;
mod settings;
mod snapshot;
mod transaction;
mod wire;

pub use client::{ANSWER_NS_MAX, Client, Move, Role, Situation};
pub use generate::{
    Mix, draw_bank, draw_bulk, draw_bulk_blocks, draw_clients, draw_fill, draw_followers, draw_hot,
    draw_truncations, draw_visitors,
};
pub use history::{BlockReads, Entry, History, Operation, Outcome, Rows};
pub use message::{MESSAGE_IDS, Message};
pub use op::{
    ACCOUNT_START, ACCOUNTS, ATTEMPT_SHIFT, FamilyChange, ITEM_ROWS, Item, ItemChange, ItemKey,
    OWN_MODULUS, Op, PAIRS, REGISTERS, SchemaChange, own_row_next,
};
pub use pg::{KEYS_PER_CLIENT, PASSWORD, PgWire, ROWS_OF_SETUP, own_keys};
pub use transaction::{Ending, Fact, Step, Transaction, draw_slow_transactions, draw_transactions};
#[cfg(test)]
pub use transaction::{Flaw, run_in_memory};
pub use wire::{Answer, Extra, Manner, NoWire, Request, Said, Tight, Wire};
