//! A model of one strict snapshot, which must be a prefix of the serial order.
//!
//! Each replica set has one row. A transaction reads one row and writes another in two phases. The
//! snapshot takes three rounds, with a freeze from the first to the last.
//!
//! Without [`Rule::FreezeCommits`], it is a snapshot by stamp instead, and replica sets keep
//! committing but hold back the replies that reveal newer entries. That preserves real-time order,
//! but stamps do not order a transaction before those that overwrite its reads:
//!
//! ```text
//!   A   read x   prepare y   validate x                                decide, stamp 9
//!   B                                     write x, stamp 5
//!                                                          snapshot at 5 has B but not A
//! ```

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng};

use crate::{Rule, Rules, SetId};

const SETS: usize = 3;
const TRANSACTIONS: usize = 4;
/// The number of snapshots per seed, each in a new cluster.
const SNAPSHOTS: u32 = 100;
const STEPS: u32 = 300;

#[derive(Default)]
struct ReplicaSet {
    clock: usize,
    /// The stamps of the row's versions, oldest first.
    versions: Vec<usize>,
    is_prepared: bool,
    /// The number of the snapshot's rounds that are complete on this replica set.
    rounds: usize,
    /// The clock at which the snapshot's first request arrived, until its last one does.
    paused_at: Option<usize>,
    /// The highest stamp that the snapshot includes.
    pinned: usize,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Step {
    #[default]
    Read,
    Prepare,
    Validate,
    Decide,
    Reply,
    Committed,
    Aborted,
}

#[derive(Default)]
struct Transaction {
    source: SetId,
    target: SetId,
    next: Step,
    /// The stamp of the version that it has read.
    read: usize,
    /// The timestamp of its latest entry, which is finally its stamp.
    stamp: usize,
    began_at: u32,
    replied_at: u32,
}

/// Takes [`SNAPSHOTS`] snapshots, and describes the first that is wrong.
pub fn run(seed: u64, rules: Rules) -> Result<(), String> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut below = |bound: usize| (rng.next_u64() % bound as u64) as usize;
    for _ in 0..SNAPSHOTS {
        let mut sets = [(); SETS].map(|()| ReplicaSet { clock: below(6), ..Default::default() });
        let mut transactions = [(); TRANSACTIONS].map(|()| {
            let source = below(SETS);
            Transaction { source, target: (source + 1 + below(2)) % SETS, ..Default::default() }
        });
        // Unequal speeds let one actor fall far behind the others.
        let actors = (0..TRANSACTIONS + SETS).flat_map(|actor| vec![actor; 1 << below(4)]);
        let actors: Vec<usize> = actors.collect();
        for now in 0..STEPS {
            match actors[below(actors.len())] {
                id @ 0..TRANSACTIONS => transactions[id].advance(&mut sets, now, rules),
                actor => advance_snapshot(&mut sets, actor - TRANSACTIONS, rules),
            }
        }
        if sets.iter().all(|set| set.rounds == 3) {
            check(&sets, &transactions)?;
        }
    }
    Ok(())
}

impl Transaction {
    fn advance(&mut self, sets: &mut [ReplicaSet], now: u32, rules: Rules) {
        let [source, target] =
            sets.get_disjoint_mut([self.source, self.target]).expect("the rows differ");
        let freezes = rules.is_enabled(Rule::FreezeCommits);
        let is_held = |set: &ReplicaSet, at| !freezes && set.paused_at.is_some_and(|t| t < at);
        let newest = source.versions.last().copied().unwrap_or(0);
        self.next = match self.next {
            Step::Read if !source.is_prepared && !is_held(source, newest) => {
                (self.read, self.began_at) = (newest, now);
                Step::Prepare
            }
            Step::Prepare if target.is_prepared || freezes && target.paused_at.is_some() => return,
            Step::Prepare => {
                target.clock += 1;
                (self.stamp, target.is_prepared) = (target.clock, true);
                Step::Validate
            }
            Step::Validate | Step::Reply if is_held(target, self.stamp) => return,
            Step::Validate if source.is_prepared || newest != self.read => {
                target.is_prepared = false;
                Step::Aborted
            }
            Step::Validate => {
                self.stamp = source.clock;
                Step::Decide
            }
            Step::Decide => {
                target.clock = target.clock.max(self.stamp) + 1;
                (self.stamp, target.is_prepared) = (target.clock, false);
                target.versions.push(self.stamp);
                Step::Reply
            }
            Step::Reply => {
                self.replied_at = now;
                Step::Committed
            }
            Step::Read | Step::Committed | Step::Aborted => return,
        };
    }
}

/// Takes the next round of the snapshot on the replica set `at`, if all have taken the last one.
fn advance_snapshot(sets: &mut [ReplicaSet], at: SetId, rules: Rules) {
    let round = sets[at].rounds;
    if round == 3 || sets.iter().any(|set| set.rounds < round) {
        return;
    }
    let stamp = sets.iter().filter_map(|set| set.paused_at).max().unwrap_or(0);
    let (set, freezes) = (&mut sets[at], rules.is_enabled(Rule::FreezeCommits));
    match round {
        0 => {
            set.paused_at = Some(set.clock);
            if freezes && set.is_prepared && rules.is_enabled(Rule::DrainBeforePin) {
                return;
            }
        }
        1 if freezes => set.pinned = set.clock,
        1 => (set.pinned, set.clock) = (stamp, set.clock.max(stamp)),
        _ => set.paused_at = None,
    }
    set.rounds += 1;
}

fn check(sets: &[ReplicaSet], transactions: &[Transaction]) -> Result<(), String> {
    let committed = transactions.iter().filter(|transaction| transaction.next == Step::Committed);
    let (included, missing): (Vec<_>, Vec<_>) =
        committed.partition(|transaction| transaction.stamp <= sets[transaction.target].pinned);
    for (later, earlier) in included.iter().flat_map(|a| missing.iter().map(move |b| (a, b))) {
        let reason = if earlier.replied_at < later.began_at {
            "was acknowledged before it began"
        } else if later.source == earlier.target && later.read >= earlier.stamp {
            "wrote the row that it read"
        } else if later.target == earlier.source && later.stamp > earlier.read {
            "read the row that it overwrote"
        } else {
            continue;
        };
        return Err(format!("a snapshot has a transaction, but not one that {reason}"));
    }
    Ok(())
}
