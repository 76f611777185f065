//! A model of one snapshot by stamp, beside a few distributed commits.
//!
//! Each step is atomic, and the steps of the transactions, the snapshot and elections interleave at
//! random. The snapshot must have each transaction on all of its replica sets or on none, and must
//! have those that were acknowledged before it began.

use std::collections::{BTreeMap, BTreeSet};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng};

use crate::{Rule, Rules, SetId};

const SETS: usize = 3;
const TRANSACTIONS: usize = 3;
/// The number of snapshots per seed, each in a new cluster.
const ROUNDS: u32 = 100;
/// The number of steps after which a snapshot is abandoned.
const STEPS_MAX: u32 = 2_000;
/// The largest difference between the initial clocks.
const SKEW_MAX: usize = 12;

/// The position of a transaction in [`Cluster::transactions`].
type Txn = usize;

#[derive(Default)]
struct ReplicaSet {
    clock: usize,
    /// The highest timestamp in the log, from which the next leader's clock starts.
    logged: usize,
    /// The prepared transactions, each with the timestamp in its vote if that is final.
    prepared: BTreeMap<Txn, Option<usize>>,
    /// The committed transactions, each with the timestamp of its rows.
    applied: Vec<(Txn, usize)>,
    snapshot: Part,
}

/// A replica set's part of the snapshot.
#[derive(Default)]
enum Part {
    #[default]
    Closed,
    Open,
    /// The prepared transactions whose primaries have yet to be asked, and those that may
    /// have committed.
    Pinning {
        unknown: Vec<Txn>,
        committed: Vec<Txn>,
    },
    Pinned(BTreeSet<Txn>),
    /// The leader has changed, so the part cannot be read.
    Lost,
}

struct Transaction {
    /// The participants, the primary first.
    sets: Vec<SetId>,
    /// Whether the votes are final, so that the highest of their timestamps is the stamp.
    is_one_round: bool,
    steps_done: usize,
    /// The highest clock in a vote.
    clock: usize,
    stamp: Option<usize>,
}

struct Cluster {
    rules: Rules,
    sets: [ReplicaSet; SETS],
    transactions: Vec<Transaction>,
    /// The clocks that the replica sets have reported to the snapshot.
    clocks: Vec<usize>,
    /// The transactions that were acknowledged before the snapshot began.
    acknowledged: Vec<Txn>,
}

/// Takes [`ROUNDS`] snapshots, and describes the first that is wrong.
pub fn run(seed: u64, rules: Rules) -> Result<(), String> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut below = |bound: usize| (rng.next_u64() % bound as u64) as usize;
    for _ in 0..ROUNDS {
        let mut cluster = Cluster::new(rules, &mut below);
        // Unequal speeds let one actor fall far behind the others.
        let actors = (0..TRANSACTIONS + SETS).flat_map(|actor| vec![actor; 1 << below(4)]);
        let actors: Vec<usize> = actors.chain([TRANSACTIONS + SETS]).collect();
        for _ in 0..STEPS_MAX {
            match actors[below(actors.len())] {
                id @ 0..TRANSACTIONS => cluster.advance_transaction(id),
                actor if actor < TRANSACTIONS + SETS => {
                    cluster.advance_snapshot(actor - TRANSACTIONS)
                }
                _ => cluster.elect(below(SETS)),
            }
            if cluster.sets.iter().all(|set| matches!(set.snapshot, Part::Pinned(_) | Part::Lost)) {
                cluster.check()?;
                break;
            }
        }
    }
    Ok(())
}

impl Cluster {
    fn new(rules: Rules, below: &mut impl FnMut(usize) -> usize) -> Cluster {
        let sets = std::array::from_fn(|_| {
            let clock = below(SKEW_MAX);
            ReplicaSet { clock, logged: clock, ..ReplicaSet::default() }
        });
        let transaction = |_| {
            let (primary, count) = (below(SETS), 1 + below(SETS));
            let sets = (primary..primary + count).map(|set| set % SETS).collect();
            Transaction { sets, is_one_round: below(2) == 0, steps_done: 0, clock: 0, stamp: None }
        };
        let transactions = (0..TRANSACTIONS).map(transaction).collect();
        Cluster { rules, sets, transactions, clocks: Vec::new(), acknowledged: Vec::new() }
    }

    /// Prepares the transaction on its next participant, or else commits it on the next one.
    fn advance_transaction(&mut self, id: Txn) {
        let transaction = &mut self.transactions[id];
        let (step, count) = (transaction.steps_done, transaction.sets.len());
        if step == 2 * count {
            return;
        }
        transaction.steps_done += 1;
        let set = &mut self.sets[transaction.sets[step % count]];
        if step < count {
            set.clock += usize::from(transaction.is_one_round);
            set.prepared.insert(id, transaction.is_one_round.then_some(set.clock));
            transaction.clock = transaction.clock.max(set.clock);
            if transaction.is_one_round && step + 1 == count {
                transaction.stamp = Some(transaction.clock);
            }
            return;
        }
        set.clock = set.clock.max(transaction.stamp.unwrap_or(transaction.clock)) + 1;
        set.logged = set.clock;
        transaction.stamp.get_or_insert(set.clock);
        set.prepared.remove(&id);
        set.applied.push((id, set.clock));
    }

    fn elect(&mut self, set: SetId) {
        let set = &mut self.sets[set];
        set.clock = set.logged;
        if !matches!(set.snapshot, Part::Closed) {
            set.snapshot = Part::Lost;
        }
    }

    /// Returns the snapshot's stamp, or `None` until all replica sets have reported their clocks.
    fn stamp(&self) -> Option<usize> {
        let considered = if self.rules.is_enabled(Rule::PinAtHighestClock) { SETS } else { 1 };
        self.clocks.iter().take(considered).max().copied().filter(|_| self.clocks.len() == SETS)
    }

    /// Takes the next step of the snapshot on the replica set `at`, if it can.
    fn advance_snapshot(&mut self, at: SetId) {
        self.sets[at].snapshot = match (std::mem::take(&mut self.sets[at].snapshot), self.stamp()) {
            (Part::Closed, _) => {
                if self.clocks.is_empty() {
                    let is_decided = |id: &Txn| self.transactions[*id].stamp.is_some();
                    self.acknowledged = (0..TRANSACTIONS).filter(is_decided).collect();
                }
                let set = &self.sets[at];
                let votes = set.prepared.values().flatten().copied();
                let votes = votes.filter(|_| self.rules.is_enabled(Rule::ReportFinalVotes));
                self.clocks.push(votes.fold(set.clock, usize::max));
                Part::Open
            }
            (Part::Open, Some(stamp)) => {
                let set = &mut self.sets[at];
                if self.rules.is_enabled(Rule::AdvanceToStamp) {
                    set.clock = set.clock.max(stamp);
                }
                let (mut unknown, mut committed) = (Vec::new(), Vec::new());
                for (id, vote) in &set.prepared {
                    match vote {
                        None if self.transactions[*id].sets[0] != at => unknown.push(*id),
                        Some(vote)
                            if *vote <= stamp && self.rules.is_enabled(Rule::AwaitFinalVotes) =>
                        {
                            committed.push(*id);
                        }
                        _ => {}
                    }
                }
                Part::Pinning { unknown, committed }
            }
            (Part::Pinning { mut unknown, mut committed }, Some(stamp)) => match unknown.pop() {
                Some(id) => {
                    committed.extend(self.ask_primary(id, stamp).then_some(id));
                    Part::Pinning { unknown, committed }
                }
                None if self.rules.is_enabled(Rule::AwaitCommitted)
                    && committed.iter().any(|id| self.sets[at].prepared.contains_key(id)) =>
                {
                    Part::Pinning { unknown, committed }
                }
                None => Part::Pinned(self.visible(at, stamp)),
            },
            (part, _) => part,
        };
    }

    /// Returns whether the transaction `id` has committed, and otherwise rules out `stamp` for it.
    fn ask_primary(&mut self, id: Txn, stamp: usize) -> bool {
        let transaction = &self.transactions[id];
        let primary = &mut self.sets[transaction.sets[0]];
        if transaction.stamp.is_none() {
            primary.clock = primary.clock.max(stamp);
            if self.rules.is_enabled(Rule::LogStamp) {
                primary.logged = primary.logged.max(stamp);
            }
        }
        transaction.stamp.is_some()
    }

    fn visible(&self, at: SetId, stamp: usize) -> BTreeSet<Txn> {
        let is_visible = |(id, applied_at): &&(Txn, usize)| {
            *applied_at <= stamp
                || self.rules.is_enabled(Rule::PatchLateCommits)
                    && self.transactions[*id].stamp <= Some(stamp)
        };
        self.sets[at].applied.iter().filter(is_visible).map(|(id, _)| *id).collect()
    }

    fn check(&self) -> Result<(), String> {
        for (id, transaction) in self.transactions.iter().enumerate() {
            let seen = transaction.sets.iter().filter_map(|at| match &self.sets[*at].snapshot {
                Part::Pinned(visible) => Some(visible.contains(&id)),
                _ => None,
            });
            let seen: Vec<bool> = seen.collect();
            if seen.contains(&false) && seen.contains(&true) {
                return Err(format!("a snapshot has only a part of transaction {id}"));
            }
            if seen.contains(&false) && self.acknowledged.contains(&id) {
                return Err(format!("a snapshot lacks the acknowledged transaction {id}"));
            }
        }
        Ok(())
    }
}
