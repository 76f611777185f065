//! Contended workloads: clients without think time that all work on one invariant and a few keys,
//! with readers right after the writers.

use basalt_core::runtime::Rng;

use super::{
    OpGenerator, Weights, family_action, insert, item_write, race, racing_block, read, restock,
    schema, statistics, transfer, unique, write,
};
use crate::feature::Feature;
use crate::plan::{ClientPlan, Topology};
use crate::workload::databases::{generate_changes, generate_visits};
use crate::workload::op::Op;
use crate::workload::read_committed::{Race, TableChange};
use crate::workload::transaction::{
    add_long_updates, add_slow_transactions, generate_contended_transactions,
};

/// Returns the weighted operations of the clients that do not run list-append transactions.
fn generators(workload: Feature) -> Vec<(u64, OpGenerator)> {
    let read_inserted: OpGenerator = |_, _, _, _| Op::ReadInserted;
    let read_items: OpGenerator = |_, _, _, _| Op::ItemRead;
    let orphans: OpGenerator = |_, _, _, _| Op::Orphans;
    match workload {
        Feature::Bank => {
            vec![(6, transfer), (4, |_, _, _, _| Op::BankRead), (2, |_, _, _, _| Op::Snapshot)]
        }
        Feature::SchemaChanges => {
            vec![(4, item_write), (1, read_items), (4, insert), (1, read_inserted)]
        }
        Feature::Items => vec![(3, item_write), (1, read_items)],
        Feature::Bulk => vec![(3, small_batch), (1, |_, _, _, _| Op::BatchRead)],
        Feature::Registers => vec![(3, write), (3, read)],
        Feature::Inserts => vec![(10, insert), (1, read_inserted), (1, statistics)],
        Feature::Rewrites => {
            vec![(8, racing_block), (3, restock), (2, orphans), (2, |_, _, _, _| Op::TakeNumber)]
        }
        Feature::Exports => vec![(2, transfer), (1, |_, _, _, _| Op::ImportSnapshot)],
        Feature::Past => vec![(3, transfer), (2, read_past)],
        Feature::Notifications => vec![(1, notify)],
        Feature::Databases => vec![(2, insert), (1, read_inserted)],
        _ => Vec::new(),
    }
}

/// The number of operations per client, which is more than most clients complete during the fault
/// phase. The rest is discarded when the faults heal.
const OPS: u64 = 300;
/// The maximum number of rows that one statement inserts.
const ROWS_MAX: u64 = 30;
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
    let weights = Weights { generators: generators(workload), keys: rng.range(1, 2) };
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
            clients.push(client_of(|k| schema(count, k, 1, rng)));
            clients[usize::from(count)].think_us = DDL_THINK_US;
            clients.extend(generate_contended_transactions(rng.range(1, 5) as u16, rng));
        }
        Feature::Rewrites => {
            let ids = count..count + rng.range(0, 2) as u16;
            clients.extend(ids.map(|client| rewriting_client(client, rng)));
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

/// Generates a client whose racing blocks repeat a cycle of schema changes and write to the changed
/// tables. After each block it looks for orphans, which later writes would soon remove.
fn rewriting_client(client: u16, rng: &mut Rng) -> ClientPlan {
    use TableChange::*;
    let add = AddForeignKey { is_deferred: rng.below(3) == 0 };
    let cycles: [&[TableChange]; 3] = [
        &[RewriteParents, RewriteChildren, TruncateChildren],
        &[TruncateBoth, RewriteChildren, RewriteParents],
        &[DropForeignKey, add, add, RewriteParents],
    ];
    let cycle = *rng.choose(&cycles).expect("not empty");
    let op = |k: u64| {
        let ddl = Some(cycle[k as usize / 2 % cycle.len()]);
        let race = Race { ddl, ..race(family_action(client, k, rng), rng) };
        if k % 2 == 1 { Op::Orphans } else { Op::Race { race } }
    };
    ClientPlan { think_us: DDL_THINK_US / 2, ..client_of(op) }
}

/// Generates a read of a time at which transactions may still be committing, or of one that may
/// precede a fault.
fn read_past(_: u16, _: u64, _: u64, rng: &mut Rng) -> Op {
    let ago_ms_max = *rng.choose(&[1, 20, 200, 2_000]).expect("not empty");
    Op::ReadPast { ago_ms: rng.below(ago_ms_max) }
}

fn notify(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    match rng.below(4) {
        0 | 1 => Op::Notify { id: unique(client, k) },
        kind => Op::NotifyBlock { id: unique(client, k), commits: kind == 2 },
    }
}

/// Generates a new batch, or a rewrite of a recent one, which may not exist.
fn small_batch(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    match k % 4 {
        0 => Op::BatchInsert { batch: unique(client, k), rows: rng.range(2, ROWS_MAX) },
        back => Op::BatchRewrite { batch: unique(client, k - back), moves: rng.below(2) == 0 },
    }
}
