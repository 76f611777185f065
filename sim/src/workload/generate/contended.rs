//! Contended workloads: clients without think time that all work on one invariant and a few keys,
//! with readers right behind the writers.

use basalt_core::runtime::Rng;

use super::{
    OpGenerator, Weights, bank_read, batch_read, foreign_key_change, insert, item_read,
    item_read_all, item_write, message, next_value, orphans, own_read, own_update, pair_read,
    pair_write, read, read_inserted, schema, scratch_block, scratch_insert, scratch_listed,
    scratch_read, settings, snapshot, transfer, unique, write,
};
use crate::plan::{ClientPlan, Topology};
use crate::workload::op::{Op, SchemaChange};
use crate::workload::transaction::{
    add_long_updates, add_slow_transactions, generate_contended_transactions,
};

/// The invariant that the clients of a contended workload put under stress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Contention {
    /// List-append transactions.
    Lists,
    /// Transfers and pair writes, read by queries and read-only transactions.
    Bank,
    /// Schema changes, and statements on the tables that they change.
    Schema,
    /// A unique column and a secondary index.
    Items,
    /// List-append transactions that pause long enough for a migration or an election.
    SlowLists,
    /// Statements and transactions that need several log entries.
    Bulk,
    /// Single rows: registers, and arithmetic that must not be applied twice.
    Registers,
    /// A foreign key and a sequence.
    ForeignKeys,
    /// Insert-only rows, implicit transactions and settings.
    Inserts,
}

impl Contention {
    pub const ALL: [Contention; 9] = {
        use Contention::*;
        [Lists, Bank, Schema, Items, SlowLists, Bulk, Registers, ForeignKeys, Inserts]
    };

    /// Returns the workload of `seed`. Workloads take turns, so that a short sweep covers them all.
    pub fn of_seed(seed: u64) -> Contention {
        Contention::ALL[(seed % Contention::ALL.len() as u64) as usize]
    }

    /// Returns the weighted operations of the clients that do not run list-append transactions.
    fn generators(self) -> Vec<(u64, OpGenerator)> {
        match self {
            Contention::Lists | Contention::SlowLists => Vec::new(),
            Contention::Bank => {
                vec![(6, transfer), (4, bank_read), (2, snapshot), (2, pair_write), (2, pair_read)]
            }
            Contention::Schema => vec![
                (3, scratch_insert),
                (3, scratch_read),
                (1, scratch_block),
                (1, scratch_listed),
                (4, item_write),
                (2, item_read_all),
                (1, insert),
                (1, read_inserted),
            ],
            Contention::Items => vec![(6, item_write), (2, item_read), (2, item_read_all)],
            Contention::Bulk => vec![(6, small_bulk), (1, small_batch), (2, batch_read)],
            Contention::Registers => vec![(3, write), (3, read), (2, own_update), (1, own_read)],
            Contention::ForeignKeys => vec![(6, foreign_key_change), (3, orphans), (2, next_value)],
            Contention::Inserts => {
                vec![(8, insert), (3, message), (1, read_inserted), (1, settings)]
            }
        }
    }
}

/// The table on which a workload with schema changes concentrates.
struct Focus {
    /// The additional operations of the ordinary clients.
    generators: &'static [(u64, OpGenerator)],
    /// The changes that make up most of the schema changes, in the order in which they repeat.
    changes: &'static [SchemaChange],
    /// The number of additional clients that run list-append transactions.
    list_clients: u16,
}

const FOCUSES: &[Focus] = {
    use SchemaChange::*;
    &[
        Focus {
            generators: &[(12, scratch_insert), (12, scratch_read), (4, scratch_block)],
            changes: &[AddColumn, TruncateScratch, TruncateScratch, DropScratch, CreateScratch],
            list_clients: 1,
        },
        Focus {
            generators: &[(20, item_write), (30, item_read)],
            changes: &[CreateIndex, DropIndex],
            list_clients: 1,
        },
        Focus {
            generators: &[(30, item_write), (10, item_read)],
            changes: &[CreateOnce, CreateUnique, DropUnique, DropOnce],
            list_clients: 1,
        },
        Focus {
            generators: &[(20, insert), (5, read_inserted)],
            changes: &[AlterLists, AlterListsBack, KeyInserted],
            list_clients: 5,
        },
    ]
};

/// The number of operations per client, which is more than most clients complete during the fault
/// phase. The rest is discarded when the faults heal.
const OPS: u64 = 120;
/// The maximum number of rows that one statement inserts.
const ROWS_MAX: u64 = 30;
/// The average pause between schema changes, which leaves time for statements to succeed.
const DDL_THINK_US: u64 = 25_000;

/// Generates the clients of a contended workload for a fault phase of `chaos_ms`.
pub fn generate_contended(
    contention: Contention,
    chaos_ms: u64,
    topology: &Topology,
    rng: &mut Rng,
) -> Vec<ClientPlan> {
    let count = rng.range(4, 6) as u16;
    let mut weights = Weights { generators: contention.generators(), keys: rng.range(1, 2) };
    let focus = rng.choose(FOCUSES).expect("not empty");
    if contention == Contention::Schema {
        weights.generators.extend(focus.generators);
    }
    let mut clients = match contention {
        Contention::Lists | Contention::SlowLists => generate_contended_transactions(count, rng),
        _ => (0..count).map(|client| client_with(&weights, client, rng)).collect(),
    };
    match contention {
        Contention::SlowLists => {
            add_slow_transactions(&mut clients, rng);
            add_long_updates(&mut clients, chaos_ms);
        }
        Contention::Schema => {
            clients.push(ddl_client(count, focus, rng));
            clients.extend(generate_contended_transactions(focus.list_clients, rng));
        }
        Contention::Registers | Contention::Inserts => {
            clients.iter_mut().take(2).for_each(|client| client.followers = 1);
        }
        _ => {}
    }
    for client in &mut clients {
        client.dc = rng.below(u64::from(topology.dcs())) as u8;
    }
    clients
}

/// Generates a client that reads and writes only the register `key`, about ten times per second.
/// `client` makes its values unique.
pub fn generate_probe(client: u16, key: u64) -> ClientPlan {
    let op = |k: u64| match k % 2 {
        0 => Op::Write { key, value: unique(client, k) },
        _ => Op::Read { key },
    };
    let ops = (0..OPS / 2).map(op).collect();
    ClientPlan { dc: 0, think_us: 100_000, ops, followers: 0, stays_on: None }
}

fn client_with(weights: &Weights, client: u16, rng: &mut Rng) -> ClientPlan {
    let ops = (0..OPS).map(|k| weights.op(client, k, rng)).collect();
    ClientPlan { dc: 0, think_us: 0, ops, followers: 0, stays_on: None }
}

fn ddl_client(client: u16, focus: &Focus, rng: &mut Rng) -> ClientPlan {
    let mut changes = focus.changes.iter().cycle();
    let op = |k| match (k, rng.below(5)) {
        (0, _) => Op::Schema { change: SchemaChange::CreateScratch },
        (_, 0) => schema(client, k, 1, rng),
        _ => Op::Schema { change: *changes.next().expect("a cycle has no end") },
    };
    let ops = (0..OPS).map(op).collect();
    ClientPlan { dc: 0, think_us: DDL_THINK_US, ops, followers: 0, stays_on: None }
}

fn small_bulk(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    match rng.below(8) {
        0 | 1 => {
            let first = unique(client, k) * (ROWS_MAX as i64 + 1);
            Op::BulkInsert { first, rows: rng.range(2, ROWS_MAX) }
        }
        2 | 3 => Op::BulkUpdate,
        4 => Op::BulkBlock,
        5 => Op::BulkDelete,
        _ => Op::BulkRead,
    }
}

fn small_batch(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    Op::BatchInsert { batch: unique(client, k), rows: rng.range(2, ROWS_MAX) }
}
