//! Generates the clients of a plan and their operations.

pub(super) mod contended;

use std::collections::BTreeSet;

use basalt_core::runtime::Rng;

use super::batched_statements::{MESSAGE_IDS, Message};
use super::op::{
    ACCOUNTS, BATCH_ROWS_MAX, ForeignKeyChange, GROUPS, ITEM_ROWS, Item, ItemChange, ItemKey, Op,
    PAIRS, REGISTERS, SchemaChange, TEXT_BYTES_MAX, UNIQUES, text_number,
};
use super::pg::OWN_ROWS;
use super::settings::generate_settings;
use crate::plan::{ClientPlan, Topology};

/// The operations that a system under test supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkloadMix {
    Nothing,
    /// Register reads and writes only.
    Registers,
    /// All SQL operations.
    Sql,
}

/// Generates `count` clients with about `ops` operations each, drawn from `mix` and paced to last
/// `chaos_ms`. Some seeds add a DDL client or a client that cancels statements.
pub fn generate_clients(
    mix: WorkloadMix,
    count: u16,
    ops: u64,
    chaos_ms: u64,
    topology: &Topology,
    rng: &mut Rng,
) -> Vec<ClientPlan> {
    if mix == WorkloadMix::Nothing {
        return Vec::new();
    }
    let features = Features::generate(mix, rng);
    let weights = Weights::generate(mix, features, rng);
    let draw = |weights: &Weights, client: u16, ops: u64, rng: &mut Rng| {
        let ops_here = rng.range(ops / 2 + 1, ops + ops / 2 + 1);
        ClientPlan {
            dc: rng.below(u64::from(topology.dcs())) as u8,
            think_us: chaos_ms * 1_000 / ops_here,
            ops: (0..ops_here).map(|k| weights.op(client, k, rng)).collect(),
            followers: 0,
            stays_on: None,
        }
    };
    let mut clients: Vec<ClientPlan> =
        (0..count).map(|client| draw(&weights, client, ops, rng)).collect();
    for (times, make) in features.expensive_ops(mix) {
        replace(&mut clients, rng.range(1, times), make, rng);
    }
    clients.iter_mut().for_each(|client| append_final_reads(&mut client.ops));
    if features.ddl {
        clients.push(draw(&Weights::ddl(), count, DDL_OPS, rng));
    }
    if features.cancels {
        let cancels = Weights { generators: vec![(1, cancel)], keys: 1 };
        clients.push(draw(&cancels, count + 1, CANCEL_OPS, rng));
    }
    clients
}

/// Generates `count` clients that each run `ops` operations from `mix` on a few contended rows,
/// without think time.
pub fn generate_hot(mix: WorkloadMix, count: u16, ops: u64, rng: &mut Rng) -> Vec<ClientPlan> {
    let registers: [(u64, OpGenerator); 2] = [(3, write), (3, read)];
    let others: [(u64, OpGenerator); 6] =
        [(2, pair_write), (2, pair_read), (1, transfer), (1, bank_read), (1, insert), (1, message)];
    let mut generators = registers.to_vec();
    if mix == WorkloadMix::Sql {
        generators.extend(others);
    }
    let weights = Weights { generators, keys: rng.range(1, 3) };
    let ops = if mix == WorkloadMix::Nothing { 0 } else { ops };
    let mut ops_of = |client| (0..ops).map(|k| weights.op(client, k, rng)).collect();
    let plan = |ops| ClientPlan { dc: 0, think_us: 0, ops, followers: 0, stays_on: None };
    (0..count).map(|client| plan(ops_of(client))).collect()
}

/// Generates clients that transfer money, write pairs of rows, and read both to test atomicity,
/// during a fault phase of `chaos_ms`. Generates ordinary clients instead if `mix` excludes SQL.
pub fn generate_bank(
    mix: WorkloadMix,
    chaos_ms: u64,
    topology: &Topology,
    rng: &mut Rng,
) -> Vec<ClientPlan> {
    let (count, ops) = (rng.range(3, 6) as u16, rng.range(40, 120));
    if mix != WorkloadMix::Sql {
        return generate_clients(mix, count, ops, chaos_ms, topology, rng);
    }
    let generators: Vec<(u64, OpGenerator)> =
        vec![(6, transfer), (3, bank_read), (2, snapshot), (3, pair_write), (3, pair_read)];
    let weights = Weights { generators, keys: PAIRS };
    // Vary the think time, so that some seeds have few conflicts and others many.
    let think_us = (chaos_ms * 1_000 / ops) >> rng.below(3);
    let mut draw = |client| ClientPlan {
        dc: rng.below(u64::from(topology.dcs())) as u8,
        think_us,
        ops: (0..ops).map(|k| weights.op(client, k, rng)).collect(),
        followers: 0,
        stays_on: None,
    };
    (0..count).map(&mut draw).collect()
}

/// Appends to one client's `ops` a read of each private row that they update, so that the last
/// update is verified too.
fn append_final_reads(ops: &mut Vec<Op>) {
    let own: BTreeSet<u64> = ops.iter().filter_map(own_row_written).collect();
    ops.extend(own.into_iter().map(|row| Op::OwnRead { row }));
}

/// The approximate number of operations of the DDL client.
const DDL_OPS: u64 = 60;

/// The approximate number of operations of the client that cancels other sessions' statements.
const CANCEL_OPS: u64 = 12;

/// The optional workload features of a seed. Each is enabled in only some seeds, so that those
/// seeds exercise it heavily.
#[derive(Clone, Copy, Debug)]
struct Features {
    items: bool,
    long_texts: bool,
    batches: bool,
    /// Whether one client changes the schema.
    ddl: bool,
    /// Whether one client cancels statements and terminates sessions.
    cancels: bool,
}

impl Features {
    fn generate(mix: WorkloadMix, rng: &mut Rng) -> Features {
        let mut one_in = |n: u64| mix == WorkloadMix::Sql && rng.below(n) == 0;
        let (items, long_texts) = (one_in(2), one_in(4));
        let (batches, ddl) = (one_in(4), one_in(4));
        let cancels = one_in(8);
        Features { items: items || ddl, long_texts, batches, ddl, cancels }
    }

    /// Returns the generators of the enabled expensive operations, each with its maximum count per
    /// run, regardless of the number of clients.
    fn expensive_ops(self, mix: WorkloadMix) -> Vec<(u64, OpGenerator)> {
        let sql = mix == WorkloadMix::Sql;
        let all: [(bool, u64, OpGenerator); 6] = [
            (sql, 12, read_inserted),
            (self.items, 24, item_read_all),
            (self.long_texts, 4, item_long_text),
            (self.batches, 6, batch_insert),
            (self.batches, 12, batch_read),
            (self.ddl, 24, scratch_read),
        ];
        let wanted = all.into_iter().filter(|(wanted, ..)| *wanted);
        wanted.map(|(_, times, make)| (times, make)).collect()
    }
}

/// Replaces a random operation of a random client with one generated by `make`, and repeats this
/// `times` times.
fn replace(clients: &mut [ClientPlan], times: u64, make: OpGenerator, rng: &mut Rng) {
    for _ in 0..times {
        let client = rng.below(clients.len() as u64) as usize;
        let ops = &mut clients[client].ops;
        let k = rng.below(ops.len() as u64);
        ops[k as usize] = make(client as u16, k, 1, rng);
    }
}

/// Generates clients that load about a million rows into a table, in statements of up to
/// [`BATCH_ROWS_MAX`] rows.
pub fn generate_fill(
    clients: u16,
    chaos_ms: u64,
    topology: &Topology,
    rng: &mut Rng,
) -> Vec<ClientPlan> {
    let mut ops: Vec<Vec<Op>> = vec![Vec::new(); usize::from(clients)];
    let mut left = FILL_ROWS;
    while left > 0 {
        let client = rng.below(u64::from(clients)) as u16;
        let max = *rng.choose(&[3_000, 30_000, BATCH_ROWS_MAX]).expect("not empty");
        let rows = rng.range(1, max).min(left);
        left -= rows;
        let list = &mut ops[usize::from(client)];
        list.push(Op::BatchInsert { batch: unique(client, list.len() as u64), rows });
        if rng.below(FILL_READ_EVERY) == 0 {
            list.push(Op::BatchRead);
        }
    }
    let plan = |ops: Vec<Op>, rng: &mut Rng| ClientPlan {
        dc: rng.below(u64::from(topology.dcs())) as u8,
        think_us: chaos_ms * 1_000 / (ops.len() as u64 + 1),
        ops,
        followers: 0,
        stays_on: None,
    };
    ops.into_iter().map(|ops| plan(ops, rng)).collect()
}

/// The number of rows that [`generate_fill`] inserts. It exceeds the target of one million because
/// some statements fail.
const FILL_ROWS: u64 = 1_200_000;
/// One in this many batch inserts is followed by a full scan.
const FILL_READ_EVERY: u64 = 12;

/// Generates one or two clients that run bulk statements on their own rows, inserting at most
/// `rows_max` rows at a time.
pub fn generate_bulk(
    rows_max: u64,
    chaos_ms: u64,
    topology: &Topology,
    rng: &mut Rng,
) -> Vec<ClientPlan> {
    let draw = |client: u64, rng: &mut Rng| {
        let first = |k: u64| unique(client as u16, k) * (rows_max as i64 + 1);
        let insert = |k, rng: &mut Rng| {
            let max = *rng.choose(&[rows_max / 16, rows_max / 2, rows_max]).expect("not empty");
            Op::BulkInsert { first: first(k), rows: rng.range(max / 2, max) }
        };
        let mut ops = vec![insert(0, rng)];
        ops.extend((1..rng.range(4, 9)).map(|k| match rng.below(8) {
            0 => insert(k, rng),
            1..5 => Op::BulkUpdate,
            5 => Op::BulkDelete,
            _ => Op::BulkRead,
        }));
        ops.push(Op::BulkRead);
        ClientPlan {
            dc: rng.below(u64::from(topology.dcs())) as u8,
            think_us: chaos_ms * 1_000 / ops.len() as u64,
            ops,
            followers: 0,
            stays_on: None,
        }
    };
    let clients = rng.range(1, 2);
    (0..clients).map(|client| draw(client, rng)).collect()
}

/// Turns about a third of the bulk updates into multi-statement transactions.
pub fn add_bulk_transactions(clients: &mut [ClientPlan], rng: &mut Rng) {
    for op in clients.iter_mut().flat_map(|client| &mut client.ops) {
        if *op == Op::BulkUpdate && rng.below(3) == 0 {
            *op = Op::BulkBlock;
        }
    }
}

/// Adds frequent truncations and reads of the `scratch` table to half of the seeds with schema
/// changes. This tests that `TRUNCATE` is atomic across replica sets.
pub fn add_truncations(clients: &mut [ClientPlan], rng: &mut Rng) {
    let mut ops = clients.iter().flat_map(|client| &client.ops);
    if !ops.any(|op| matches!(op, Op::Schema { .. })) || rng.below(2) != 0 {
        return;
    }
    for op in clients.iter_mut().flat_map(|client| &mut client.ops) {
        match *op {
            Op::Schema { change } if change != SchemaChange::CreateScratch && rng.below(3) == 0 => {
                *op = Op::Schema { change: SchemaChange::TruncateScratch };
            }
            Op::Read { .. } | Op::BankRead | Op::PairRead { .. } => *op = Op::ScratchRead,
            _ => {}
        }
    }
}

/// The number of distinct parent keys in the foreign key workload.
const PARENTS: u64 = 3;

/// Generates two clients that use a sequence, modify tables linked by a foreign key, and read the
/// bank in read-only transactions. `first` is the ID of the first client.
pub fn generate_sequence_fk_clients(
    first: u16,
    chaos_ms: u64,
    topology: &Topology,
    rng: &mut Rng,
) -> Vec<ClientPlan> {
    let op_count = rng.range(6, 24);
    let weights = Weights {
        generators: vec![(3, next_value), (6, foreign_key_change), (1, orphans), (2, snapshot)],
        keys: 1,
    };
    let mut draw = |client| ClientPlan {
        dc: rng.below(u64::from(topology.dcs())) as u8,
        think_us: chaos_ms * 1_000 / op_count,
        ops: (0..op_count).map(|k| weights.op(client, k, rng)).collect(),
        followers: 0,
        stays_on: None,
    };
    (first..first + 2).map(&mut draw).collect()
}

/// Gives each client one or two follower clients, in half of the seeds.
pub fn add_followers(clients: &mut [ClientPlan], rng: &mut Rng) {
    if rng.below(2) == 0 {
        for client in clients {
            client.followers = *rng.choose(&[1, 1, 1, 2]).expect("not empty");
        }
    }
}

/// A function that generates an operation from the client ID, the position in that client's list
/// and the number of keys.
type OpGenerator = fn(u16, u64, u64, &mut Rng) -> Op;

/// A seed's operation mix: the weighted operation generators and the number of keys that they use.
struct Weights {
    generators: Vec<(u64, OpGenerator)>,
    keys: u64,
}

impl Weights {
    fn generate(mix: WorkloadMix, features: Features, rng: &mut Rng) -> Weights {
        let registers: [OpGenerator; 2] = [write, read];
        let sql: [OpGenerator; 7] =
            [insert, pair_write, pair_read, transfer, bank_read, own_update, own_read];
        let items: [OpGenerator; 2] = [item_write, item_read];
        let mut generators: Vec<_> = registers.iter().map(|op| (rng.range(1, 8), *op)).collect();
        if mix == WorkloadMix::Sql {
            generators.extend(sql.iter().map(|op| (rng.below(6), *op)));
            generators.extend([message, settings].map(|op: OpGenerator| (rng.below(3), op)));
        }
        if features.items {
            generators.extend(items.iter().map(|op| (rng.range(2, 8), *op)));
        }
        if features.ddl {
            generators.push((rng.range(1, 5), scratch_insert));
            generators.push((rng.range(1, 3), scratch_block));
        }
        Weights { generators, keys: rng.range(1, REGISTERS) }
    }

    /// Returns the operation mix of the DDL client.
    fn ddl() -> Weights {
        Weights { generators: vec![(3, schema), (1, scratch_read), (1, scratch_listed)], keys: 1 }
    }

    fn op(&self, client: u16, k: u64, rng: &mut Rng) -> Op {
        let total: u64 = self.generators.iter().map(|(weight, _)| weight).sum();
        let mut draw = rng.below(total);
        for (weight, make) in &self.generators {
            if draw < *weight {
                return make(client, k, self.keys, rng);
            }
            draw -= weight;
        }
        unreachable!("a value below the total selects an operation")
    }
}

fn own_row_written(op: &Op) -> Option<u64> {
    let Op::OwnUpdate { row, .. } = op else { return None };
    Some(*row)
}

/// Returns the value for operation number `k` of `client` to write. It is unique within the run and
/// is never 0, the initial value of a register.
fn unique(client: u16, k: u64) -> i64 {
    (i64::from(client) + 1) * 1_000_000 + k as i64
}

fn write(client: u16, k: u64, keys: u64, rng: &mut Rng) -> Op {
    Op::Write { key: rng.below(keys), value: unique(client, k) }
}

fn read(_: u16, _: u64, keys: u64, rng: &mut Rng) -> Op {
    Op::Read { key: rng.below(keys) }
}

fn insert(client: u16, k: u64, _: u64, _: &mut Rng) -> Op {
    Op::Insert { id: unique(client, k) }
}

fn pair_write(client: u16, k: u64, keys: u64, rng: &mut Rng) -> Op {
    Op::PairWrite { pair: rng.below(PAIRS.min(keys)), value: unique(client, k) }
}

fn pair_read(_: u16, _: u64, keys: u64, rng: &mut Rng) -> Op {
    Op::PairRead { pair: rng.below(PAIRS.min(keys)) }
}

fn transfer(_: u16, _: u64, _: u64, rng: &mut Rng) -> Op {
    let from = rng.below(ACCOUNTS);
    let to = (from + rng.range(1, ACCOUNTS - 1)) % ACCOUNTS;
    Op::Transfer { from, to, amount: rng.range(1, 9) as i64 }
}

fn bank_read(_: u16, _: u64, _: u64, _: &mut Rng) -> Op {
    Op::BankRead
}

fn own_update(_: u16, _: u64, _: u64, rng: &mut Rng) -> Op {
    Op::OwnUpdate {
        row: rng.below(OWN_ROWS),
        factor: rng.range(2, 9) as i64,
        add: rng.range(1, 999) as i64,
    }
}

fn own_read(_: u16, _: u64, _: u64, rng: &mut Rng) -> Op {
    Op::OwnRead { row: rng.below(OWN_ROWS) }
}

fn item_write(client: u16, k: u64, keys: u64, rng: &mut Rng) -> Op {
    let row = rng.below(ITEM_ROWS as u64) as usize;
    // Seeds with few keys also use few unique values, to raise the conflict rate.
    let uniques = UNIQUES.min(keys as i64 + 2);
    match rng.below(8) {
        0..3 => {
            let item = Item {
                u: value_or_null(uniques, rng),
                g: value_or_null(GROUPS, rng),
                t: text(client, k, rng),
            };
            Op::ItemInsert { row, item }
        }
        3 => Op::ItemUpdate { row, to: ItemChange::U(value_or_null(uniques, rng)) },
        4 => Op::ItemUpdate { row, to: ItemChange::G(value_or_null(GROUPS, rng)) },
        5 => Op::ItemUpdate { row, to: ItemChange::T(text(client, k, rng)) },
        6 => Op::ItemDelete { row },
        _ => Op::ItemDeleteGroup { g: rng.below(GROUPS as u64) as i64 },
    }
}

/// Returns a random column value in `0..count` or, one time in six, `None` for NULL.
fn value_or_null(count: i64, rng: &mut Rng) -> Option<i64> {
    (rng.below(6) != 0).then(|| rng.below(count as u64) as i64)
}

/// Picks the value that operation number `k` of `client` writes to the text column of `items`: the
/// number from which a short string is generated, or occasionally `None` for NULL.
fn text(client: u16, k: u64, rng: &mut Rng) -> Option<i64> {
    (rng.below(12) != 0).then(|| text_number(rng.below(60), text_tag(client, k)))
}

/// Returns a number that makes the string written by operation `k` of `client` differ from the
/// other strings in the run.
fn text_tag(client: u16, k: u64) -> u64 {
    (u64::from(client) << 12) | k
}

fn item_long_text(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    let max = *rng.choose(&[10_000, 10_000, TEXT_BYTES_MAX]).expect("not empty");
    let text = text_number(rng.range(1_000, max), text_tag(client, k));
    let row = rng.below(ITEM_ROWS as u64) as usize;
    let item = Item { u: None, g: value_or_null(GROUPS, rng), t: Some(text) };
    match rng.below(2) {
        0 => Op::ItemInsert { row, item },
        _ => Op::ItemUpdate { row, to: ItemChange::T(item.t) },
    }
}

fn item_read(_: u16, _: u64, _: u64, rng: &mut Rng) -> Op {
    let by = match rng.below(5) {
        0 | 1 => ItemKey::Row(rng.below(ITEM_ROWS as u64) as usize),
        2 => ItemKey::U(rng.below(UNIQUES as u64) as i64),
        _ => ItemKey::Group(rng.below(GROUPS as u64) as i64),
    };
    Op::ItemRead { by }
}

fn item_read_all(_: u16, _: u64, _: u64, rng: &mut Rng) -> Op {
    let by = match rng.below(2) {
        0 => ItemKey::GroupByScan(rng.below(GROUPS as u64) as i64),
        _ => ItemKey::All,
    };
    Op::ItemRead { by }
}

fn read_inserted(_: u16, _: u64, _: u64, _: &mut Rng) -> Op {
    Op::ReadInserted
}

fn batch_insert(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    let max = *rng.choose(&[10, 100, 3_000]).expect("not empty");
    Op::BatchInsert { batch: unique(client, k), rows: rng.range(1, max) }
}

fn batch_read(_: u16, _: u64, _: u64, _: &mut Rng) -> Op {
    Op::BatchRead
}

fn scratch_insert(client: u16, k: u64, _: u64, _: &mut Rng) -> Op {
    Op::ScratchInsert { id: unique(client, k) }
}

fn scratch_read(_: u16, _: u64, _: u64, _: &mut Rng) -> Op {
    Op::ScratchRead
}

fn scratch_block(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    Op::ScratchBlock { id: unique(client, k), pause_us: rng.below(20_000) as u32 }
}

fn scratch_listed(_: u16, _: u64, _: u64, _: &mut Rng) -> Op {
    Op::ScratchListed
}

/// Generates a random multi-statement message as operation number `k` of `client`, with row IDs
/// that are disjoint from those of single inserts.
fn message(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    let first = unique(client, 500_000 + k * MESSAGE_IDS as u64);
    Op::Message { first, message: *rng.choose(&Message::ALL).expect("not empty") }
}

/// Generates an operation on the state of a session: its settings or its statistics.
fn settings(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    let steps = generate_settings(rng);
    if k % 4 == 3 { Op::Statistics { id: unique(client, k) } } else { Op::Settings { steps } }
}

fn next_value(_: u16, _: u64, _: u64, _: &mut Rng) -> Op {
    Op::TakeNumber
}

fn foreign_key_change(client: u16, k: u64, _: u64, rng: &mut Rng) -> Op {
    let p = rng.below(PARENTS) as i64;
    let change = match rng.below(8) {
        0 | 1 => ForeignKeyChange::AddParent(p),
        2 | 3 => ForeignKeyChange::RemoveParent(p),
        4 => ForeignKeyChange::RemoveChildren(p),
        _ => ForeignKeyChange::AddChild { id: unique(client, k), p },
    };
    Op::Family { change }
}

fn orphans(_: u16, _: u64, _: u64, _: &mut Rng) -> Op {
    Op::Orphans
}

fn snapshot(_: u16, _: u64, _: u64, _: &mut Rng) -> Op {
    Op::Snapshot
}

fn cancel(_: u16, _: u64, _: u64, rng: &mut Rng) -> Op {
    Op::Cancel { part: rng.below(3) as u8, ends: rng.below(4) == 0 }
}

fn schema(_: u16, _: u64, _: u64, rng: &mut Rng) -> Op {
    let change = match rng.below(22) {
        0..3 => SchemaChange::CreateScratch,
        3 => SchemaChange::DropScratch,
        4 => SchemaChange::TruncateScratch,
        5 => SchemaChange::AddColumn,
        6 | 7 => SchemaChange::CreateIndex,
        8 | 9 => SchemaChange::DropIndex,
        10 | 11 => SchemaChange::CreateUnique,
        12..15 => SchemaChange::CreateOnce,
        15 | 16 => SchemaChange::DropOnce,
        17 => SchemaChange::AlterLists,
        18 => SchemaChange::AlterListsBack,
        19 | 20 => SchemaChange::KeyInserted,
        _ => SchemaChange::DropUnique,
    };
    Op::Schema { change }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_finally_reads_the_rows_it_updated() {
        let weights = Weights { generators: vec![(1, own_update), (3, read)], keys: 2 };
        let mut rng = Rng::from_u64(1);
        let mut ops: Vec<Op> = (0..40).map(|k| weights.op(1, k, &mut rng)).collect();
        append_final_reads(&mut ops);
        let changed: BTreeSet<u64> = ops.iter().filter_map(own_row_written).collect();
        let last: Vec<Op> = changed.iter().map(|row| Op::OwnRead { row: *row }).collect();
        assert!(!last.is_empty() && ops.ends_with(&last), "{ops:?}");
        assert_eq!(ops.len(), 40 + last.len());
    }
}
