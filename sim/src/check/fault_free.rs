//! Checks that a run without faults has no unexplained errors and no unknown outcomes.

use std::collections::BTreeMap;

use crate::plan::Plan;
use crate::workload::{History, Op, Outcome, TightLimit};

/// The properties of a fault-free run that determine which errors are legitimate.
#[derive(Clone, Copy, Debug, Default)]
pub struct FaultFreeCheck {
    /// The resource limit that the plan sets low on purpose, if any.
    tight_limit: Option<TightLimit>,
    /// Whether statements can be canceled or time out, and sessions can be terminated.
    is_interrupted: bool,
    /// Whether `buggify!` is enabled, which can abort transactions early, among other things.
    buggify: bool,
    /// Whether data spans several replica sets, which makes serialization failures from read
    /// validation legitimate.
    has_several_sets: bool,
    /// The time of the last bucket migration. A transaction that began earlier may be aborted by a
    /// migration regardless of its locks.
    last_migration_ns: u64,
}

impl FaultFreeCheck {
    pub fn new(plan: &Plan, last_migration_ns: u64) -> FaultFreeCheck {
        let options = plan.session_options();
        FaultFreeCheck {
            tight_limit: options.tight_limit,
            is_interrupted: options.may_be_canceled || options.timeout_ms.is_some(),
            buggify: plan.buggify,
            has_several_sets: plan.topology.has_several_sets(),
            last_migration_ns,
        }
    }

    /// Returns whether SQLSTATE `code` reports a conflict that `op`, started at `began_ns`, cannot
    /// have had, because it locked its only row, is read-only, runs at READ COMMITTED, or
    /// changes only its own client's rows.
    fn cannot_conflict(self, op: Op, began_ns: u64, code: &str) -> bool {
        let is_conflict_free = match op {
            Op::Transaction(transaction) => {
                transaction.locks_its_only_row() && began_ns >= self.last_migration_ns
            }
            Op::Race { race } => race.is_read_committed && began_ns >= self.last_migration_ns,
            Op::BulkBlock | Op::Snapshot => !self.has_several_sets,
            _ => false,
        };
        is_conflict_free && !self.buggify && ["40001", "40P01"].contains(&code)
    }

    /// Checks that every error and unknown outcome in `history` has a legitimate cause.
    ///
    /// Errors that depend on the data or the schema are accepted, because other checks verify them.
    /// After the first schema change, any statement may fail with SQLSTATE 40001.
    pub fn check(self, history: &History) -> Result<(), String> {
        let mut has_ddl = false;
        let mut began_ns = BTreeMap::new();
        for entry in &history.entries {
            let op = entry.op;
            if entry.outcome == Outcome::Invoked {
                began_ns.insert(entry.process, entry.time_ns);
            }
            let began_ns = began_ns.get(&entry.process).copied().unwrap_or(entry.time_ns);
            has_ddl |= matches!(op, Op::Schema { .. });
            let is_explained = |reason: &str| {
                let code = reason.split(' ').next().unwrap_or_default();
                let hit_limit = self.tight_limit.is_some_and(|tight| tight.explains(op, code));
                let is_interrupted = self.is_interrupted && INTERRUPTIONS.contains(&code);
                let is_expected =
                    op.may_fail_with(code) && !self.cannot_conflict(op, began_ns, code);
                hit_limit || is_interrupted || is_expected || (has_ddl && code == "40001")
            };
            let problem = match &entry.outcome {
                Outcome::Fail(reason) if !is_explained(reason) => format!("failed: {reason}"),
                Outcome::Info(reason) if !is_explained(reason) => {
                    format!("had an unknown outcome: {reason}")
                }
                _ => continue,
            };
            return Err(format!("c{} {op:?} {problem}, in a run without faults", entry.client));
        }
        Ok(())
    }
}

/// The SQLSTATEs that result from cancellation, session termination or a timeout. The last two mean
/// that a commit was in progress.
const INTERRUPTIONS: &[&str] = &["57014", "57P01", "55P03", "25P03", "08007", "40003"];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{Entry, SchemaChange};

    fn run(ends: &[(Op, Outcome)]) -> Result<(), String> {
        run_in(None, ends)
    }

    fn run_in(tight_limit: Option<TightLimit>, ends: &[(Op, Outcome)]) -> Result<(), String> {
        let mut history = History::default();
        for (op, outcome) in ends {
            let outcome = outcome.clone();
            history.push(Entry { time_ns: 0, process: 0, client: 0, op: *op, outcome });
        }
        FaultFreeCheck { tight_limit, ..FaultFreeCheck::default() }.check(&history)
    }

    #[test]
    fn tight_limit_explains_only_its_own_errors() {
        let fail = |op, code: &str| [(op, Outcome::Fail(format!("{code} because")))];
        let write = Op::Write { key: 1, value: 2 };
        assert!(run(&fail(write, "53200")).is_err());
        assert!(run_in(Some(TightLimit::Rows), &fail(write, "53200")).is_ok());
        assert!(run_in(Some(TightLimit::Rows), &fail(Op::BankRead, "53200")).is_err());
        assert!(run_in(Some(TightLimit::Rows), &fail(write, "40001")).is_err());
        assert!(run_in(Some(TightLimit::Statement), &fail(write, "57P03")).is_err());
        let unknown = [(write, Outcome::Info("timed out".to_owned()))];
        assert!(run_in(Some(TightLimit::Statement), &unknown).is_err());
    }

    #[test]
    fn only_data_and_schema_changes_explain_errors() {
        let fail = |op, code: &str| (op, Outcome::Fail(format!("{code} because")));
        let schema = (Op::Schema { change: SchemaChange::DropIndex }, Outcome::Ok(vec![]));
        assert!(run(&[fail(Op::BankRead, "40001")]).is_err());
        assert!(run(&[schema.clone(), fail(Op::BankRead, "40001")]).is_ok());
        assert!(run(&[fail(Op::BankRead, "40001"), schema.clone()]).is_err(), "DDL comes later");
        assert!(run(&[schema, fail(Op::BankRead, "57P03")]).is_err());
        assert!(run(&[fail(Op::ScratchRead, "42P01")]).is_ok());
        assert!(run(&[(Op::BankRead, Outcome::Info("timed out".to_owned()))]).is_err());
    }
}
