//! The record of the statements that are worth sending to the leader of their rows.
//!
//! A statement that runs user code sends each of its parts to the leader that has the rows. If one
//! replica set has all of them, [delegating](crate::user_code::call::delegation) the statement to
//! that leader takes a single round trip instead.
//!
//! The plan does not show what user code will do. It may use no table or several replica sets, or
//! need its session, in which case the leader sends it back after using up sequence values. A
//! statement therefore first runs at its session, and each execution shows which [`Predictor`]s
//! would have named its replica set. For `SELECT sell($1, $2)`, which sells the item `$2` of the
//! tenant `$1`, the hash of `$1` is always right, and that of `$2` only by chance.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use basalt_base::{DatabaseId, TierBuckets};
use basalt_runtime::Mono;

/// The number of statements that are remembered.
const STATEMENTS_MAX: usize = 4_096;
/// The time for which a statement stays at its session after its predictor has been dropped.
const PAUSE: Duration = Duration::from_secs(60);
/// The number of a statement's first arguments that can be its predictor.
pub const ARGUMENTS_MAX: usize = 16;
/// A predictor gains one point if it is right, and loses this many if it is wrong. It must thus be
/// right for eight of nine executions, so that repeated work costs less than the delegation saves.
const PENALTY: u8 = 8;
/// The score at which a predictor is chosen. On two replica sets, one that is right by chance
/// reaches it in one of 4,096 attempts.
const SCORE_TO_CHOOSE: u8 = 12;
const SCORE_MAX: u8 = 64;

/// The executions that share a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StatementKey {
    pub database: DatabaseId,
    /// The query ID, which ignores the statement's literals.
    pub query_id: i64,
    /// Whether the statement is in a transaction block, where it can leave more to its session.
    pub is_in_block: bool,
}

/// A rule that names the replica set of an execution before it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Predictor {
    /// The owner of the database's home.
    Home,
    /// The owner of the bucket of `tier` to which the argument at `position` hashes.
    Argument { position: usize, tier: TierBuckets },
}

impl Predictor {
    fn index(self) -> usize {
        match self {
            Predictor::Home => 0,
            Predictor::Argument { position, .. } => position + 1,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The statement runs at its session. These are the scores of the predictors, by index.
    Undecided([u8; ARGUMENTS_MAX + 1]),
    Delegate {
        predictor: Predictor,
        score: u8,
    },
    /// The statement must not be delegated before this time.
    SentBack(Mono),
}

/// The verdicts on the statements that have run on this instance.
#[derive(Debug, Default)]
pub struct Delegation {
    verdicts: BTreeMap<StatementKey, Verdict>,
    /// The keys of `verdicts`, oldest first.
    order: VecDeque<StatementKey>,
    /// The keys of `verdicts` whose statements have been seen to notify.
    notifying: BTreeSet<StatementKey>,
    /// The keys of `verdicts` whose statements have been seen to write or lock rows.
    writing: BTreeSet<StatementKey>,
}

impl Delegation {
    /// Returns the predictor of the statement, or `None` if it is not delegated.
    pub fn predictor(&self, key: StatementKey) -> Option<Predictor> {
        match self.verdicts.get(&key)? {
            Verdict::Delegate { predictor, .. } => Some(*predictor),
            _ => None,
        }
    }

    /// Returns whether an execution at the session can lead to the choice of a predictor.
    pub fn is_undecided(&self, key: StatementKey, now: Mono) -> bool {
        match self.verdicts.get(&key) {
            None | Some(Verdict::Undecided(_)) => true,
            Some(Verdict::Delegate { .. }) => false,
            Some(Verdict::SentBack(until)) => now >= *until,
        }
    }

    /// Chooses `predictor` for an undecided statement, until it is wrong once.
    pub fn choose(&mut self, key: StatementKey, predictor: Predictor) {
        self.insert(key, Verdict::Delegate { predictor, score: 0 });
    }

    /// Records an execution of an undecided statement, for which only the predictors in `right`
    /// named its replica set. Chooses the first of them that has a high enough score.
    pub fn record_execution(&mut self, key: StatementKey, right: &[Predictor]) {
        let before = match self.verdicts.get(&key) {
            Some(Verdict::Undecided(scores)) => *scores,
            _ => Default::default(),
        };
        let mut scores = before.map(|score| score.saturating_sub(PENALTY));
        for predictor in right.iter().copied() {
            let score = before[predictor.index()] + 1;
            if score >= SCORE_TO_CHOOSE {
                return self.insert(key, Verdict::Delegate { predictor, score });
            }
            scores[predictor.index()] = score;
        }
        self.insert(key, Verdict::Undecided(scores));
    }

    /// Returns whether an execution of the statement at its session has notified.
    pub fn has_notified(&self, key: StatementKey) -> bool {
        self.notifying.contains(&key)
    }

    /// Records that an execution of a statement with a verdict has notified.
    pub fn record_notification(&mut self, key: StatementKey) {
        if self.verdicts.contains_key(&key) {
            self.notifying.insert(key);
        }
    }

    /// Returns whether an execution of the statement at its session has written or locked rows.
    pub fn has_written(&self, key: StatementKey) -> bool {
        self.writing.contains(&key)
    }

    /// Records that an execution of a statement with a verdict has written or locked rows.
    pub fn record_write(&mut self, key: StatementKey) {
        if self.verdicts.contains_key(&key) {
            self.writing.insert(key);
        }
    }

    /// Records that a leader has completed the statement.
    pub fn record_success(&mut self, key: StatementKey) {
        if let Some(Verdict::Delegate { predictor: Predictor::Argument { .. }, score }) =
            self.verdicts.get_mut(&key)
        {
            *score = SCORE_MAX.min(*score + 1);
        }
    }

    /// Records that a leader has sent the statement back.
    pub fn record_return(&mut self, key: StatementKey, now: Mono) {
        match self.verdicts.get_mut(&key) {
            Some(Verdict::Delegate { score, .. }) if *score >= PENALTY => *score -= PENALTY,
            _ => self.insert(key, Verdict::SentBack(now + PAUSE)),
        }
    }

    fn insert(&mut self, key: StatementKey, verdict: Verdict) {
        if self.verdicts.insert(key, verdict).is_none() {
            self.order.push_back(key);
        }
        if self.order.len() > STATEMENTS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.verdicts.remove(&oldest);
            self.notifying.remove(&oldest);
            self.writing.remove(&oldest);
        }
    }
}
