//! An executable model of the distributed commit protocol, including concurrent bucket migration.
//!
//! `basalt-sim` runs the whole database, in which this protocol is one component among many. This
//! crate isolates it in a few hundred lines: replica sets with one log each, clients that
//! coordinate their own transactions, a network that delays and drops messages, leader elections,
//! coordinator crashes and bucket migrations. The `basalt-jepsen` checker must find the resulting
//! history strictly serializable.
//!
//! Each [`Rule`] of the protocol can be disabled. The model then shows why the rule is needed, by
//! reporting how many seeds fail and explaining one of the failures.
//!
//! ```text
//!   client ──► world: event queue, network ──► replica_set: log, rows, transactions, buckets
//!     │                   └────────────────────► follower: a prefix of the committed log
//!     └──────► history ──► basalt_jepsen::check_list_append
//! ```
//!
//! The production counterparts are the two-phase commit coordinator and the participant's record of
//! prepared transactions and bucket ownership. The model has no tables: each key is a bucket with
//! one row, which lists the transactions that wrote to it. One key is global, and has a copy on
//! every replica set. Snapshots have smaller models of their own, in `snapshots` and
//! `strict_snapshots`.

mod client;
mod follower;
mod replica_set;
mod snapshots;
mod strict_snapshots;
mod world;

pub use world::RunStats;

/// A key. Each key is a separate bucket.
pub type Key = u8;
/// The key that every replica set stores. It follows the others and never moves.
const GLOBAL_KEY: Key = 6;
/// The index of a replica set.
pub type SetId = usize;
/// A transaction ID.
pub type TxnId = u32;

macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident $text:literal;)*) => {
        /// A rule that the protocol needs for correctness.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Rule { $($(#[$doc])* $rule,)* }

        impl Rule {
            pub const ALL: [Rule; [$($text),*].len()] = [$(Rule::$rule),*];

            /// Returns a one-line statement of the rule.
            pub fn text(self) -> &'static str {
                match self { $(Rule::$rule => $text,)* }
            }
        }
    };
}

rules! {
    ValidateReads "reads from several replica sets are validated at commit";
    ValidateAfterPrepare "reads are validated only after all writes are prepared";
    PrimaryPreparesLast "the primary skips the final validation only if it prepared last";
    DurableVotes "a participant other than the primary votes only after its prepare is committed";
    ValidateRanges "whole ranges are validated, not only the rows found";
    ValidateInDoubtSnapshots "a snapshot taken during a prepare is always validated";
    RespondAfterCommit "a response waits until the entries it reflects are committed";
    CheckTerm "a transaction aborts if a participant's leader term has changed";
    AskPrimary "an in-doubt participant asks the primary and never decides alone";
    KeepDecisions "the primary keeps a commit decision until all have applied it";
    AbortIsFinal "the primary never prepares a transaction it reported as aborted";
    OnlyWrittenReads "a vote is final only if the participant has written every row that it read";
    DurableFinalVotes "the primary too gives a final vote only after its prepare is committed";
    WaitForLostVotes "a coordinator that has lost a final vote does not abort";
    AskForVotes "a primary whose vote is final asks for the other votes before it aborts";
    RefusalIsFinal "a participant never prepares a transaction for which it reported no vote";
    FenceRefused "a leader that has reported no vote or an abort rejects the transaction's first request";
    BindToTerm "a first request that prepares is valid only in a term that its sender knew";
    LogSharedLocks "a final vote logs its shared locks, and a new leader takes them again";
    DurableAnswers "a participant reports its vote only after its log is committed";
    RememberCommit "a participant remembers a commit that the primary may not have logged";
    DrainPrepared "a bucket is frozen only when no prepared transaction writes to it";
    CatchUp "the writes that follow the copy of a bucket are sent before its release";
    FreezeBucket "a bucket is not served from its last part until its release";
    KeepReleasedCopy "a copy is discarded only if the source has not released the bucket";
    OwnAfterRelease "the destination serves a bucket only after the source released it";
    IgnoreStaleAttempts "rows from a superseded migration attempt are ignored";
    RejectOlderSnapshots "a migrated bucket rejects snapshots older than its arrival";
    CoverRange "a range read that misses a bucket is retried";
    WriteAllCopies "a write to a global key reaches every replica set";
    ValidateGlobalRead "a read of a global key is validated on the copy that it used";
    ReadIndex "a follower reads only after it has reached the leader's read index";
    ReadIndexCoversPrepares "a read index includes prepare entries that are not committed yet";
    FollowerWaitsForPrepared "a follower does not read past a prepared write";
    ValidateWithReadIndex "a follower needs a new read index to validate reads";
    PinAtHighestClock "the stamp of a snapshot is the highest clock of the replica sets";
    AdvanceToStamp "a replica set advances its clock to the stamp of a snapshot";
    AwaitCommitted "a snapshot waits for the prepared transactions that have committed";
    AwaitFinalVotes "a snapshot waits for the prepared transactions with final votes up to its stamp";
    ReportFinalVotes "the clock that a replica set reports to a snapshot covers its final votes";
    LogStamp "a primary logs the stamp of a snapshot before it reports a transaction as undecided";
    PatchLateCommits "a snapshot includes the commits that are applied after its stamp";
    FreezeCommits "a strict snapshot holds back commits, and not only their replies";
    DrainBeforePin "a strict snapshot waits for the decisions on prepared transactions";
}

impl Rule {
    fn concerns_global_key(self) -> bool {
        matches!(self, Rule::WriteAllCopies | Rule::ValidateGlobalRead)
    }

    fn concerns_snapshots(self) -> bool {
        matches!(
            self,
            Rule::PinAtHighestClock
                | Rule::AdvanceToStamp
                | Rule::AwaitCommitted
                | Rule::AwaitFinalVotes
                | Rule::ReportFinalVotes
                | Rule::LogStamp
                | Rule::PatchLateCommits
        )
    }

    fn concerns_final_votes(self) -> bool {
        matches!(
            self,
            Rule::OnlyWrittenReads
                | Rule::DurableFinalVotes
                | Rule::WaitForLostVotes
                | Rule::AskForVotes
                | Rule::RefusalIsFinal
                | Rule::DurableAnswers
                | Rule::RememberCommit
        ) || self.concerns_first_requests()
    }

    fn concerns_first_requests(self) -> bool {
        matches!(self, Rule::FenceRefused | Rule::BindToTerm | Rule::LogSharedLocks)
    }

    fn concerns_followers(self) -> bool {
        matches!(
            self,
            Rule::ReadIndex
                | Rule::ReadIndexCoversPrepares
                | Rule::FollowerWaitsForPrepared
                | Rule::ValidateWithReadIndex
        )
    }
}

/// The set of rules that are enabled in a run: all of them except `without`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    pub without: Option<Rule>,
}

impl Rules {
    /// Returns whether `rule` is enabled.
    pub fn is_enabled(self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

/// Runs the models with `seed` and `rules`.
///
/// # Errors
/// A description of the anomaly, if there is one.
pub fn run(seed: u64, rules: Rules) -> Result<RunStats, String> {
    match rules.without {
        Some(Rule::FreezeCommits | Rule::DrainBeforePin) => {
            return strict_snapshots::run(seed, rules).map(|()| RunStats::default());
        }
        None => strict_snapshots::run(seed, rules)?,
        Some(_) => {}
    }
    if rules.without.is_none_or(Rule::concerns_snapshots) {
        snapshots::run(seed, rules)?;
    }
    if rules.without.is_some_and(Rule::concerns_snapshots) {
        return Ok(RunStats::default());
    }
    world::run(seed, rules)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_all_rules_every_history_is_strictly_serializable() {
        let (mut moves, mut in_one_round) = (0, 0);
        for seed in 0..300 {
            let stats =
                run(seed, Rules::default()).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            moves += stats.moves;
            in_one_round += stats.in_one_round;
        }
        assert!(moves > 1_000, "{moves} buckets moved");
        assert!(in_one_round > 300, "{in_one_round} transactions committed in one round");
    }

    #[test]
    fn every_rule_is_necessary() {
        for rule in Rule::ALL {
            let rules = Rules { without: Some(rule) };
            assert!(
                (0..2_000).any(|seed| run(seed, rules).is_err()),
                "redundant rule: {}",
                rule.text()
            );
        }
    }
}
