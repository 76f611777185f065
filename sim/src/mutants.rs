//! Mutation testing: plants each known bug and measures how many seeds it takes to detect it, and
//! with which check.

use basalt_core::runtime::probe::Canary;

use crate::plan::Plan;
use crate::run::run;
use crate::scenario::SCENARIOS;
use crate::toy;

/// A bug that can be planted in a subject.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    pub name: &'static str,
    /// The scenario that exposes the bug soonest.
    pub best_scenario: &'static str,
    /// The names of the checks that are expected to detect the bug, separated by spaces.
    pub expected_checks: &'static str,
}

/// The scenario that exposes each bug soonest. Bugs that are not listed use `everything`.
const BEST_SCENARIOS: &[(&str, &[&str])] = &[
    (
        "disk",
        &[
            "AckBeforeCommit",
            "AckBeforePersist",
            "IgnoreSyncError",
            "IgnoreBatchChecksum",
            "KeepIdentity",
            "LeakGcPin",
        ],
    ),
    (
        "net",
        &["AckAfterStepDown", "KeepSpeculation", "ExecuteTwice", "SliceReadsNewest", "CommitHalf"],
    ),
    ("clock", &["KeepLeaseOnTransfer", "RunOldPlan"]),
    ("dc3", &["ServeOldCatalog", "ForgetMembership"]),
    (
        "rebalance",
        &[
            "ServeLeavingBucket",
            "MoveDropsRow",
            "KeepRowsOfFailedMove",
            "LocalIndexOnly",
            "ServeForeignBucket",
            "ScanMissesBuckets",
            "IgnoreBucketMoves",
            "SnapshotOmitsTransactions",
        ],
    ),
    (
        "txn",
        &[
            "OwnBeforeHandoff",
            "SendRowsEarly",
            "SkipReadValidation",
            "SkipStatementValidation",
            "SkipParentLock",
            "TornSnapshot",
            "ReadPastPrepared",
            "SnapshotWithoutFreeze",
            "SnapshotWithoutDrain",
            "VoteBeforeDurable",
            "DecideBeforeDurable",
            "ForgetDecisionEarly",
            "PresumeCommit",
            "NeverResolveInDoubt",
            "AbortUnilaterally",
            "IgnoreDistributedDeadlock",
            "KeepUncommittedPrepare",
        ],
    ),
    ("bulk", &["CommitInOneTurn"]),
    ("storm", &["ReadUncommitted"]),
    // These bugs need statements that touch many rows.
    ("calm-big", &["SliceWritesBlindly", "LockNothing"]),
];

impl Mutant {
    /// Returns whether `check` is one of the checks that are expected to detect this bug.
    pub fn expects(&self, check: &str) -> bool {
        self.expected_checks.split(' ').any(|name| name == check)
    }
}

/// A failure caused by a planted bug.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Detection {
    /// The number of seeds that were run, including the failing one.
    pub seeds: u64,
    pub check: &'static str,
    pub message: String,
}

/// The result of testing one mutant.
#[derive(Clone, Debug)]
pub struct MutantResult {
    pub mutant: Mutant,
    /// The first failure of an unexpected check, such as a crash, if one came first.
    pub unexpected: Option<Detection>,
    /// The first failure of an expected check, or `None` if the bug was missed.
    pub expected: Option<Detection>,
}

/// Returns the bugs that can be planted in `subject`.
pub fn mutants(subject: &str) -> Vec<Mutant> {
    let of = |name: &'static str, expected_checks: &'static str| {
        let home = BEST_SCENARIOS.iter().find(|(_, names)| names.contains(&name));
        Mutant {
            name,
            best_scenario: home.map_or("everything", |(scenario, _)| scenario),
            expected_checks,
        }
    };
    if subject.starts_with("toy-") {
        return toy::BUGS.iter().map(|(name, expected_checks)| of(name, expected_checks)).collect();
    }
    Canary::ALL.iter().map(|(canary, expected_checks)| of(canary.name(), expected_checks)).collect()
}

/// Plants the bug `mutant` and runs plans until a check that should detect it fails. Tries `seeds`
/// seeds of its best scenario, then `seeds` more across the other scenarios. `make` builds the plan
/// for a seed and scenario name.
pub fn test_mutant(mutant: Mutant, seeds: u64, make: &dyn Fn(u64, &str) -> Plan) -> MutantResult {
    let mut result = MutantResult { mutant, unexpected: None, expected: None };
    let others = SCENARIOS.iter().map(|s| s.name).filter(|name| *name != mutant.best_scenario);
    let others: Vec<&str> = others.collect();
    let elsewhere = (0..seeds).zip(others.into_iter().cycle());
    let runs = (0..seeds).map(|seed| (seed, mutant.best_scenario)).chain(elsewhere);
    for ((seed, scenario), count) in runs.zip(1..) {
        let mut plan = make(seed, scenario);
        plan.canaries = vec![mutant.name.to_owned()];
        let Some(failure) = run(&plan).failure else { continue };
        let check = failure.check.name();
        let message = format!("{scenario} seed {seed}: {}", failure.message);
        let detection = Detection { seeds: count, check, message };
        if mutant.expects(check) {
            result.expected = Some(detection);
            break;
        }
        result.unexpected.get_or_insert(detection);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    #[test]
    fn best_scenarios_name_existing_scenarios_and_bugs() {
        let all = mutants("basalt");
        for (scenario, names) in BEST_SCENARIOS {
            assert!(Scenario::by_name(scenario).is_some(), "{scenario}");
            let unknown = names.iter().find(|name| !all.iter().any(|mutant| mutant.name == **name));
            assert_eq!(unknown, None, "unknown bug name");
        }
    }
}
