//! Contended workloads: clients without think time that all work on one invariant and a few keys,
//! with readers right after the writers.

use basalt_core::runtime::Rng;

use super::{
    OpGenerator, Weights, bank_read, batch_read, foreign_key_change, insert, item_read,
    item_read_all, item_write, message, next_value, orphans, pair_read, pair_write, read,
    read_inserted, schema, scratch_block, scratch_insert, scratch_read, snapshot, statistics,
    transfer, unique, write,
};
use crate::feature::Feature;
use crate::plan::{ClientPlan, Topology};
use crate::workload::block_ddl::{BlockDdl, TableChange};
use crate::workload::databases::{generate_changes, generate_visits};
use crate::workload::op::{ForeignKeyChange, Op, SchemaChange};
use crate::workload::read_committed::{COUNTERS, Race, RaceAction};
use crate::workload::transaction::{
    add_long_updates, add_slow_transactions, generate_contended_transactions,
};

/// Returns the weighted operations of the clients that do not run list-append transactions.
fn generators(workload: Feature) -> Vec<(u64, OpGenerator)> {
    match workload {
        Feature::Bank => {
            vec![(6, transfer), (4, bank_read), (2, snapshot), (2, pair_write), (2, pair_read)]
        }
        Feature::SchemaChanges => vec![
            (3, scratch_insert),
            (3, scratch_read),
            (1, scratch_block),
            (4, item_write),
            (2, item_read_all),
            (1, insert),
            (1, read_inserted),
        ],
        Feature::Items => vec![(6, item_write), (2, item_read), (2, item_read_all)],
        Feature::Bulk => vec![(6, small_bulk), (1, small_batch), (2, batch_read)],
        Feature::Registers => vec![(3, write), (3, read)],
        Feature::ForeignKeys => vec![(6, foreign_key_change), (3, orphans), (2, next_value)],
        Feature::Inserts => {
            vec![(8, insert), (3, message), (1, read_inserted), (1, statistics)]
        }
        Feature::Rewrites => vec![(8, racing_block), (3, restock), (2, orphans)],
        Feature::Exports => vec![(2, transfer), (1, |_, _, _, _| Op::ImportSnapshot)],
        Feature::Notifications => vec![(1, notify)],
        Feature::Databases => vec![(2, insert), (1, read_inserted)],
        _ => Vec::new(),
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
const OPS: u64 = 300;
/// The maximum number of rows that one statement inserts.
const ROWS_MAX: u64 = 30;
/// The number of parent rows that racing blocks compete for.
const RACE_PARENTS: u64 = 2;
/// The average pause between schema changes, which leaves time for statements to succeed.
const DDL_THINK_US: u64 = 25_000;
/// The average pause between notifications, which keeps their table small.
const NOTIFY_THINK_US: u64 = 30_000;

/// Generates the clients of a contended workload for a fault phase of `chaos_ms`.
pub fn generate_contended(
    workload: Feature,
    chaos_ms: u64,
    topology: &Topology,
    rng: &mut Rng,
) -> Vec<ClientPlan> {
    let count = rng.range(4, 6) as u16;
    let mut weights = Weights { generators: generators(workload), keys: rng.range(1, 2) };
    let focus = rng.choose(FOCUSES).expect("not empty");
    if workload == Feature::SchemaChanges {
        weights.generators.extend(focus.generators);
    }
    let mut clients = match workload {
        Feature::Lists | Feature::SlowLists => generate_contended_transactions(count, rng),
        _ => (0..count).map(|client| client_with(&weights, client, rng)).collect(),
    };
    match workload {
        Feature::SlowLists => {
            add_slow_transactions(&mut clients, rng);
            add_long_updates(&mut clients, chaos_ms);
        }
        Feature::SchemaChanges => {
            clients.push(ddl_client(count, focus, rng));
            clients.extend(generate_contended_transactions(focus.list_clients, rng));
        }
        Feature::Rewrites => {
            let cycle = *rng.choose(TableChange::CYCLES).expect("not empty");
            clients.push(rewriting_client(count, cycle, rng));
        }
        Feature::Exports => {
            clients.push(client_of(|k| Op::ExportSnapshot { name: unique(count, k) }));
        }
        Feature::Notifications => {
            clients.iter_mut().for_each(|client| client.think_us = NOTIFY_THINK_US);
            clients[..2].fill(client_of(|_| Op::Listen));
        }
        Feature::Databases => {
            clients.iter_mut().for_each(|client| client.think_us = DDL_THINK_US);
            clients[0].ops = generate_changes(2 * OPS, |k| unique(count, k), rng);
            clients[1].ops = generate_visits(8 * OPS, rng);
            clients[2].ops = generate_visits(8 * OPS, rng);
            clients[..3].iter_mut().for_each(|client| client.think_us = 0);
            // The position determines a client's protocol.
            clients.rotate_right(rng.below(4) as usize);
        }
        Feature::Registers | Feature::Inserts => {
            clients.iter_mut().take(2).for_each(|client| client.followers = 1);
        }
        _ => {}
    }
    for client in &mut clients {
        client.dc = topology.random_dc(rng);
    }
    clients
}

/// Adds a client whose schema changes compete with those of `clients`, and one that writes to the
/// tables that it changes.
pub fn add_schema_changers(clients: &mut Vec<ClientPlan>, topology: &Topology, rng: &mut Rng) {
    let cycle = *rng.choose(TableChange::CONCURRENT_CYCLES).expect("not empty");
    let (changer, writer) = (clients.len() as u16, clients.len() as u16 + 1);
    let write = |k: u64| {
        let action = match cycle.contains(&TableChange::BuildClaimsIndex) {
            // New values alternate with earlier ones, which the newest index must still have.
            true => {
                let number = if k.is_multiple_of(2) { k } else { rng.below(k) / 2 * 2 };
                RaceAction::Claim { id: unique(writer, k), u: unique(writer, number) }
            }
            false => increment(rng),
        };
        Op::Race { race: race(action, rng) }
    };
    let writer = client_of(write);
    for client in [rewriting_client(changer, cycle, rng), writer] {
        clients.push(ClientPlan { dc: topology.random_dc(rng), ..client });
    }
}

/// Generates a client that reads and writes only the register `key`, about ten times per second.
/// `client` makes its values unique.
pub fn generate_probe(client: u16, key: u64) -> ClientPlan {
    let op = |k: u64| match k % 2 {
        0 => Op::Write { key, value: unique(client, k) },
        _ => Op::Read { key },
    };
    let ops = (0..OPS / 5).map(op).collect();
    ClientPlan::new(0, 100_000, ops)
}

fn client_with(weights: &Weights, client: u16, rng: &mut Rng) -> ClientPlan {
    client_of(|k| weights.op(client, k, rng))
}

/// Returns a client without think time whose operation number `k` is `op(k)`.
fn client_of(op: impl FnMut(u64) -> Op) -> ClientPlan {
    ClientPlan::new(0, 0, (0..OPS).map(op).collect())
}

fn ddl_client(client: u16, focus: &Focus, rng: &mut Rng) -> ClientPlan {
    let mut changes = focus.changes.iter().cycle();
    let op = |k| match (k, rng.below(5)) {
        (0, _) => Op::Schema { change: SchemaChange::CreateScratch },
        (_, 0) => schema(client, k, 1, rng),
        _ => Op::Schema { change: *changes.next().expect("a cycle has no end") },
    };
    ClientPlan { think_us: DDL_THINK_US, ..client_of(op) }
}

/// Generates a client whose racing blocks repeat a cycle of schema changes and write to the changed
/// tables. After each block it looks for orphans, which later writes would soon remove.
fn rewriting_client(client: u16, cycle: &[TableChange], rng: &mut Rng) -> ClientPlan {
    let op = |k: u64| {
        if k % 2 == 1 {
            return Op::Orphans;
        }
        let change = cycle[k as usize / 2 % cycle.len()];
        let action = match change {
            // An increment excuses no 23505, which an index build must not report.
            TableChange::RewriteCounters | TableChange::BuildClaimsIndex => increment(rng),
            TableChange::RewriteClaims | TableChange::SwapClaimsIndex => claim(client, k),
            _ => family_action(client, k, rng),
        };
        Op::Race { race: Race { ddl: Some(BlockDdl::generate(change, rng)), ..race(action, rng) } }
    };
    ClientPlan { think_us: DDL_THINK_US / 2, ..client_of(op) }
}

fn racing_block(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    let action = match rng.below(8) {
        0 | 1 => increment(rng),
        2 => claim(client, k),
        _ => family_action(client, k, rng),
    };
    Op::Race { race: race(action, rng) }
}

fn race(action: RaceAction, rng: &mut Rng) -> Race {
    Race { action, is_read_committed: rng.below(4) != 0, pause_us: 3_000, ddl: None }
}

fn increment(rng: &mut Rng) -> RaceAction {
    let (upserted, locked) = (rng.below(COUNTERS), COUNTERS + rng.below(COUNTERS));
    RaceAction::Increment { upserted: upserted as i64, locked: locked as i64 }
}

/// Returns a claim of the value that the other clients claim at about the same time.
fn claim(client: u16, k: u64) -> RaceAction {
    RaceAction::Claim { id: unique(client, k), u: k as i64 / 8 }
}

fn family_action(client: u16, k: u64, rng: &mut Rng) -> RaceAction {
    let (id, p) = (unique(client, k), rng.below(RACE_PARENTS) as i64);
    if rng.below(2) == 0 { RaceAction::AddChild { id, p } } else { RaceAction::RemoveParent { p } }
}

/// Generates a write after which a parent can get children or be removed again.
fn restock(_: u16, _: u64, _: u64, rng: &mut Rng) -> Op {
    let change = [ForeignKeyChange::AddParent, ForeignKeyChange::RemoveChildren];
    let change = change[usize::from(rng.below(3) == 0)];
    Op::Family { change: change(rng.below(RACE_PARENTS) as i64) }
}

fn notify(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    match rng.below(4) {
        0 | 1 => Op::Notify { id: unique(client, k) },
        kind => Op::NotifyBlock { id: unique(client, k), commits: kind == 2 },
    }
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
