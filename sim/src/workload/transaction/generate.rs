//! Generates the list-append transactions of a plan.

use basalt_core::runtime::Rng;

use super::{ATTEMPTS_MAX, Ending, LIST_GROUPS, LISTS, SETUP_LISTS, STEPS_MAX, Step, Transaction};
use crate::plan::{ClientPlan, Topology};
use crate::workload::op::Op;

/// The maximum number of transactions in a run, across all clients.
pub const TRANSACTIONS_MAX: u64 = 160;
/// The number of transactions per client in a contended workload.
const CONTENDED_TRANSACTIONS: u64 = 50;
/// The number of clients in a high-concurrency run.
const MANY_CLIENTS: u64 = 12;
/// The number of list elements reserved for one transaction, across all of its attempts.
const ELEMENTS: u32 = ATTEMPTS_MAX * STEPS_MAX as u32;
/// The maximum number of reads and writes in a transaction, not counting savepoint steps.
const ACCESSES_MAX: u64 = 5;
/// The upper bound on the average pause between statements. It is short because other transactions
/// wait for locks during the pause.
const PAUSE_US_MAX: u64 = 40_000;
/// The average pause between the statements of a slow transaction, in microseconds.
const SLOW_PAUSE_US: u32 = 70_000;
/// The average pause between the statements of a long update, in microseconds. It is long enough
/// for a bucket migration followed by another client's commit.
const LONG_PAUSE_US: u32 = 200_000;
/// The number of clients that run long updates.
const LONG_UPDATE_CLIENTS: usize = 3;

/// Generates clients that contend on a few lists: `MANY_CLIENTS` if `has_many` is set, and
/// otherwise two to five.
pub fn generate_transactions(
    has_many: bool,
    chaos_ms: u64,
    topology: &Topology,
    rng: &mut Rng,
) -> Vec<ClientPlan> {
    let few = rng.range(2, 5);
    let clients = if has_many { MANY_CLIENTS } else { few };
    let per_client = rng.range(8, TRANSACTIONS_MAX / clients);
    let hot = rng.range(2, u64::from(SETUP_LISTS)) as u8;
    let think_us = chaos_ms * 1_000 / per_client;
    let mut draw = |client: u64| {
        let dc = topology.random_dc(rng);
        let op = |k| {
            let first = (client * per_client + k + 1) as u32 * ELEMENTS;
            let keys = KeyWindow { hot, next: next_key(k, per_client) };
            Op::Transaction(transaction(first, keys, think_us, rng))
        };
        ClientPlan::new(dc, think_us, (0..per_client).map(op).collect())
    };
    (0..clients).map(&mut draw).collect()
}

/// Generates `clients` clients that run transactions on a few lists without any pause. In half of
/// the plans, the last one only runs reports.
pub fn generate_contended_transactions(clients: u16, rng: &mut Rng) -> Vec<ClientPlan> {
    let hot = rng.range(2, u64::from(SETUP_LISTS)) as u8;
    let skew = *rng.choose(&SKEWS).expect("not empty");
    let has_reports = rng.fork("reports").below(2) == 0;
    let mut draw = |client: u64| {
        let op = |k: u64| {
            let first = (client * CONTENDED_TRANSACTIONS + k + 1) as u32 * ELEMENTS;
            let keys = KeyWindow { hot, next: next_key(k, CONTENDED_TRANSACTIONS) };
            Op::Transaction(match rng.below(2) {
                _ if has_reports && client + 1 == u64::from(clients) => Transaction::report(first),
                0 => skewed(first, skew, hot, rng),
                _ => transaction(first, keys, 0, rng),
            })
        };
        let ops = (0..CONTENDED_TRANSACTIONS).map(op).collect();
        ClientPlan::new(0, 0, ops)
    };
    (0..u64::from(clients)).map(&mut draw).collect()
}

/// A function that returns steps that depend on one list.
type Skew = fn(u8) -> Vec<Step>;

const SKEWS: [Skew; 5] = [
    |key| vec![Step::Read(key)],
    |key| vec![Step::Savepoint, Step::StumbleOver(key), Step::RollBack],
    |key| vec![Step::ReadRange(key, key + 1)],
    |key| vec![Step::ReadGroup(key % LIST_GROUPS)],
    |key| vec![Step::Append(key)],
];

/// Generates a transaction that runs `skew` on one of `hot` lists and then appends to another. Two
/// of them in opposite directions cause a write skew or a deadlock unless one is aborted.
fn skewed(first: u32, skew: Skew, hot: u8, rng: &mut Rng) -> Transaction {
    let key = rng.below(u64::from(hot)) as u8;
    let other = (key + rng.range(1, u64::from(hot) - 1) as u8) % hot;
    Transaction::block(first, &[skew(key), vec![Step::Append(other)]].concat())
}

/// Replaces about a third of the transactions with slow ones, which read one list and then read or
/// append to another. Leader changes and migrations can then happen between their statements, while
/// they hold almost no locks.
pub fn add_slow_transactions(clients: &mut [ClientPlan], rng: &mut Rng) {
    for op in clients.iter_mut().flat_map(|client| &mut client.ops) {
        let Op::Transaction(transaction) = op else { continue };
        if rng.below(3) != 0 {
            continue;
        }
        let [read, other] = [(); 2].map(|()| rng.below(u64::from(SETUP_LISTS)) as u8);
        let then = if rng.below(3) == 0 { Step::Read(other) } else { Step::Append(other) };
        let block = Transaction::block(transaction.first, &[Step::Read(read), then]);
        *transaction = Transaction { pause_us: SLOW_PAUSE_US, ..block };
    }
}

/// Adds clients that repeatedly read one list, pause without holding a lock, and append to it.
///
/// If the list migrates during the pause, its old owner never sees later appends, so only the
/// migration itself can invalidate the read. The list is the one that other clients use least,
/// because an append before the migration would invalidate the read anyway.
pub fn add_long_updates(clients: &mut Vec<ClientPlan>, chaos_ms: u64) {
    let transactions = clients.iter().map(|client| client.ops.len() as u32).sum::<u32>();
    let mut firsts = (transactions + 1..).map(|number| number * ELEMENTS);
    let steps = [Step::Read(SETUP_LISTS - 1), Step::Append(SETUP_LISTS - 1)];
    let update =
        |first| Transaction { pause_us: LONG_PAUSE_US, ..Transaction::block(first, &steps) };
    // A transaction pauses three times.
    let count = (chaos_ms * 1_000).div_ceil(3 * u64::from(LONG_PAUSE_US)) as usize;
    for _ in 0..LONG_UPDATE_CLIENTS {
        let ops = firsts.by_ref().take(count).map(update).map(Op::Transaction).collect();
        clients.push(ClientPlan::new(0, 0, ops));
    }
}

/// The keys that transactions use at one point in the run.
#[derive(Clone, Copy)]
struct KeyWindow {
    /// The number of hot keys, which start at 0 and are used throughout the run.
    hot: u8,
    /// The first of `NEXT_KEYS` consecutive list keys that setup did not create, and that
    /// transactions at this point in the run race to insert and read.
    next: u8,
}

/// Returns the lowest of the list keys without an initial row that a client uses in transaction `k`
/// out of `count`. All clients advance through these keys together, so that one often inserts a row
/// while another searches for it.
fn next_key(k: u64, count: u64) -> u8 {
    let fresh = u64::from(LISTS - SETUP_LISTS - (NEXT_KEYS - 1));
    SETUP_LISTS + (k * fresh / count) as u8
}

/// The number of list keys without an initial row that a transaction chooses from. Using several
/// lets clients collide even if their progress differs.
const NEXT_KEYS: u8 = 3;

impl KeyWindow {
    fn choose(self, rng: &mut Rng) -> u8 {
        match rng.below(3) {
            0 => self.next + rng.below(u64::from(NEXT_KEYS)) as u8,
            _ => rng.below(u64::from(self.hot)) as u8,
        }
    }
}

fn transaction(first: u32, keys: KeyWindow, think_us: u64, rng: &mut Rng) -> Transaction {
    if rng.below(5) == 0 {
        let step = match access(keys, rng) {
            // A renewal needs several statements, so it cannot run in autocommit mode.
            Step::Renew(key) => Step::Append(key),
            step => step,
        };
        return Transaction::autocommit(first, step);
    }
    let mut accesses: Vec<Step> =
        (0..rng.range(1, ACCESSES_MAX)).map(|_| access(keys, rng)).collect();
    if rng.below(5) == 0 {
        // Generate a transaction that first locks the only row that it accesses.
        let key = rng.below(u64::from(keys.hot)) as u8;
        accesses
            .iter_mut()
            .for_each(|step| *step = *rng.choose(&single_row_steps(key)).expect("some"));
        accesses[0] = Step::Lock(key);
    }
    let with_savepoint = match rng.below(8) {
        0 | 1 => add_savepoint(&accesses, keys, rng),
        2 => add_nested_savepoints(&accesses, rng),
        _ => accesses,
    };
    let ending = if rng.below(12) == 0 { Ending::RollBack } else { Ending::Commit };
    // Some transactions run without pauses and others slowly.
    let pause_us = *rng.choose(&[0, think_us / 16, think_us / 4]).expect("not empty");
    let pause_us = pause_us.min(PAUSE_US_MAX) as u32;
    Transaction { ending, pause_us, ..Transaction::block(first, &with_savepoint) }
}

/// Returns the steps to choose from for a transaction that accesses only the list `key`. The append
/// is listed twice to make it twice as likely as the read.
fn single_row_steps(key: u8) -> [Step; 3] {
    [Step::Append(key), Step::Append(key), Step::Read(key)]
}

fn access(keys: KeyWindow, rng: &mut Rng) -> Step {
    match rng.below(12) {
        0..5 => Step::Append(keys.choose(rng)),
        5 | 6 => Step::Read(keys.choose(rng)),
        7 => {
            let from = keys.choose(rng);
            Step::ReadRange(from, from + rng.range(1, u64::from(LISTS - from)) as u8)
        }
        8 => Step::ReadGroup(rng.below(u64::from(LIST_GROUPS)) as u8),
        9 => Step::Lock(keys.choose(rng)),
        10 => Step::Renew(keys.choose(rng)),
        _ => Step::ReadAll,
    }
}

/// Returns `steps` with a savepoint at a random position, and usually a later rollback to it. The
/// rollback may follow a failing statement, which may read one of the lists in `keys`.
fn add_savepoint(steps: &[Step], keys: KeyWindow, rng: &mut Rng) -> Vec<Step> {
    let from = rng.below(steps.len() as u64 + 1) as usize;
    let to = rng.range(from as u64, steps.len() as u64) as usize;
    let over = [Step::StumbleOver(keys.choose(rng)), Step::RollBack];
    let rollback: &[Step] = match rng.below(6) {
        0 => &[],
        1 => &[Step::Stumble, Step::RollBack],
        2 | 3 => &over,
        _ => &[Step::RollBack],
    };
    [&steps[..from], &[Step::Savepoint], &steps[from..to], rollback, &steps[to..]].concat()
}

/// Inserts a savepoint before each of the first two steps, and then rolls back to one or both.
fn add_nested_savepoints(steps: &[Step], rng: &mut Rng) -> Vec<Step> {
    let (first, rest) = steps.split_at(steps.len().min(1));
    let (second, rest) = rest.split_at(rest.len().min(1));
    let rollback: &[Step] = match rng.below(3) {
        0 => &[Step::RollBack],
        1 => &[Step::Release, Step::RollBack],
        _ => &[Step::RollBack, Step::Release, Step::RollBack],
    };
    [&[Step::Savepoint], first, &[Step::Savepoint], second, rollback, rest].concat()
}
