//! Checks that every error and every unknown outcome has a cause.
//!
//! The other checks accept any operation that fails without an effect, so a database that aborted
//! transactions at random would pass them. This check demands a cause that was present while the
//! operation ran:
//!
//! | cause | explains |
//! |---|---|
//! | a fault or a change of leader | any other error and any unknown outcome |
//! | a full or failing disk | 53100 or 58030, which nothing else explains |
//! | earlier damage to the files of a cold table | XX001, which nothing else explains |
//! | an earlier fault | the disconnection of a listener |
//! | a bucket migration that may not wait for transactions | 40001 and 40P01 |
//! | a schema change | 40001, 40P01 and 55P03 |
//! | a forced `DROP DATABASE` | the termination of a session in that database |
//! | a concurrent write to the same table | 40001 and 40P01, if the operation can conflict |
//! | a concurrent write that may have been flushed | a 40001 that says so |
//! | a timeout that the operation outlasted | the errors of that timeout, in plans with faults |
//! | a low resource limit or a cancellation | their own errors |
//!
//! A conflict explains the failure of a `COMMIT` only if the error names the row. Faults of wall
//! clocks explain nothing. The requests of all workloads are judged by the same rules.
//!
//! Errors that depend on the rows or the schema are accepted, because other checks verify them.

use std::collections::BTreeSet;

use basalt_core::base::SqlError;

use super::conflict_evidence::named_row;
use super::disturbances::{Disturbances, Period};
use super::waivers::Waiver;
use crate::feature::Feature;
use crate::plan::{Limit, Plan, ServerTimeouts};
use crate::workload::program::RequestRecord;
use crate::workload::program::wire::AT_COMMIT;
use crate::workload::{
    DatabaseAction, Ending, History, Op, Operation, Outcome, Step, TIMED_OUT, TightLimit,
};

/// The SQLSTATEs of a serialization failure and of a deadlock.
const CONFLICTS: &[&str] = &["40001", "40P01"];
/// The SQLSTATEs that result from cancellation, session termination or a session's own timeout. The
/// last two mean that a commit was in progress.
const INTERRUPTIONS: &[&str] = &["57014", "57P01", "55P03", "25P03", "08007", "40003"];
/// The SQLSTATEs of a statement that has waited too long for a leader, a lock or a commit.
const LEADER_WAIT_ERRORS: &[&str] = &["57P03", "55P03", "08007", "40003"];
/// The start of the message for a block of a cold table that cannot be read.
const COLD_READ_ERROR: &str = "could not read rows from disk";
/// The shortest wait that derives from the leader wait timeout is that timeout divided by this.
const LEADER_WAIT_DIVISOR: u64 = 5;

/// The properties of a run that determine which errors are legitimate.
#[derive(Clone, Debug, Default)]
pub struct ErrorCauses {
    disturbances: Disturbances,
    /// The instances' timeouts, or `None` if the plan has no faults, so that none may expire.
    timeouts: Option<ServerTimeouts>,
    /// The resource limit that the plan sets low on purpose, if any.
    tight_limit: Option<TightLimit>,
    /// Whether statements can be canceled or time out, and sessions can be terminated.
    is_interrupted: bool,
    /// Whether `buggify!` is enabled, which can abort transactions early, among other things.
    buggify: bool,
    has_several_sets: bool,
    /// Whether handovers abort the transactions that use their buckets, instead of waiting.
    has_impatient_moves: bool,
    has_cold_tables: bool,
    /// Whether the errors of the shared workload may withhold their rows.
    has_policies: bool,
    /// The requests of the workloads that have no operations.
    requests: Vec<RequestRecord>,
}

/// A table, or tables linked by a foreign key, on which operations can conflict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Table {
    Registers,
    Inserted,
    Pairs,
    Accounts,
    Own,
    Items,
    Batches,
    Bulk,
    Family,
    Scratch,
    Lists,
    /// The tables of all remaining operations, which are assumed to be shared.
    Other,
}

/// The circumstances of one failure.
struct Context {
    during: Period,
    /// The period in which a fault may have caused the failure.
    exposure: Period,
    /// Whether a concurrent write may make the transaction fail.
    can_conflict: bool,
    /// Whether the server cannot retry the transaction, or only a bounded number of times.
    can_abort: bool,
    may_see_keys: bool,
    overlaps_write: bool,
    overlaps_schema_change: bool,
    /// Whether a resource limit of the plan explains the error.
    is_at_limit: bool,
    is_interrupted: bool,
}

impl ErrorCauses {
    pub fn new(
        plan: &Plan,
        disturbances: Disturbances,
        requests: Vec<RequestRecord>,
    ) -> ErrorCauses {
        let options = plan.session_options();
        ErrorCauses {
            disturbances,
            timeouts: (!plan.faults.is_empty()).then(|| ServerTimeouts::of(&plan.limits)),
            tight_limit: options.tight_limit,
            is_interrupted: options.may_be_canceled || options.timeout_ms.is_some(),
            buggify: plan.has(Feature::Buggify),
            has_several_sets: plan.topology.has_several_sets(),
            has_impatient_moves: plan.has(Feature::ImpatientMoves),
            has_cold_tables: plan.limits.contains_key(&Limit::FlushBytes)
                || plan.has(Feature::Maintenance),
            has_policies: plan.has(Feature::Policies),
            requests,
        }
    }

    /// Checks that every error and unknown outcome in `history` has a cause, and counts the causes.
    pub fn check(&self, history: &History) -> Result<(), String> {
        let operations = history.operations();
        let faults = self.fault_periods(&operations);
        for operation in &operations {
            let (problem, error) = match operation.outcome() {
                Some(Outcome::Fail(error)) => ("failed", error),
                Some(Outcome::Info(error)) => ("had an unknown outcome", error),
                _ => continue,
            };
            let (op, code) = (operation.invocation.op, error.split(' ').next().unwrap_or_default());
            if op.may_fail_with(code) && !CONFLICTS.contains(&code) {
                continue;
            }
            let failed = FailedOperation { operation, code, all: &operations };
            let Some(cause) = self.cause_of(error, &self.operation_context(&failed), &faults)
            else {
                let (client, at_ms) =
                    (operation.invocation.client, period(operation).until_ns / 1_000_000);
                return Err(format!(
                    "c{client} {op:?} {problem} at {at_ms} ms without a cause: {error}"
                ));
            };
            cause.record();
        }
        for request in &self.requests {
            let RequestRecord { client, text, error: Some(error), .. } = request else { continue };
            let at_ms = request.until_ns / 1_000_000;
            let cause =
                self.cause_of(error, &self.request_context(request, error, &operations), &faults);
            cause
                .ok_or_else(|| {
                    format!("c{client} {text} failed at {at_ms} ms without a cause: {error}")
                })?
                .record();
        }
        Ok(())
    }

    /// Returns `history` without the catalog lookups that ran during a fault, because a partitioned
    /// instance may serve a stale catalog. Only schema changes and the other lookups remain.
    pub fn undisturbed_catalog_lookups(&self, history: &History) -> History {
        let operations = history.operations();
        let faults = self.fault_periods(&operations);
        let mut dropped = BTreeSet::new();
        for lookup in operations.iter().filter(|o| o.invocation.op == Op::ScratchListed) {
            if faults.iter().any(|fault| fault.overlaps(period(lookup))) {
                dropped.insert(lookup.invoked_at);
                dropped.extend(lookup.completion.map(|(_, at)| at));
            }
        }
        let kept = (1u64..).zip(&history.entries).filter(|(at, entry)| {
            matches!(entry.op, Op::Schema { .. } | Op::ScratchListed) && !dropped.contains(at)
        });
        History { entries: kept.map(|(_, entry)| entry.clone()).collect(), ..History::default() }
    }

    /// Returns the periods in which a fault can explain an error. Each lasts until the operations
    /// that the fault may have delayed have ended, because they can hold up others.
    fn fault_periods(&self, operations: &[Operation<'_>]) -> Vec<Period> {
        let extend = |fault: &Period| {
            let delayed = operations
                .iter()
                .map(period)
                .chain(self.requests.iter().map(request_period))
                .filter(|other| other.overlaps(*fault));
            let until_ns = delayed.fold(fault.until_ns, |until, other| until.max(other.until_ns));
            Period { until_ns, ..*fault }.with_grace()
        };
        self.disturbances.faults.iter().map(extend).collect()
    }

    fn operation_context(&self, failed: &FailedOperation<'_>) -> Context {
        let op = failed.operation.invocation.op;
        Context {
            during: period(failed.operation),
            exposure: failed.exposure(),
            can_conflict: self.can_conflict(op),
            can_abort: op.is_multi_statement()
                || matches!(op, Op::Message { .. })
                || self.has_several_sets,
            may_see_keys: true,
            overlaps_write: failed.overlaps_write(),
            overlaps_schema_change: failed.overlaps_schema_change(),
            is_at_limit: self.tight_limit.is_some_and(|tight| tight.explains(op, failed.code)),
            is_interrupted: self.is_interrupted || failed.overlaps_forced_drop(),
        }
    }

    fn request_context(
        &self,
        request: &RequestRecord,
        error: &str,
        operations: &[Operation<'_>],
    ) -> Context {
        let during = request_period(request);
        let is_own = |other: &RequestRecord| {
            other.client == request.client && other.from_ns >= request.from_ns
        };
        let is_active = |other: &&RequestRecord| {
            !is_own(other)
                && match other.is_abandoned {
                    true => other.from_ns <= during.until_ns,
                    false => {
                        other.client != request.client
                            && request_period(other).with_grace().overlaps(during)
                    }
                }
        };
        let others = || self.requests.iter().filter(is_active);
        // Workloads share nothing but the catalog.
        let changes_catalog = self.requests.iter().any(|own| {
            (own.client, own.from_ns) == (request.client, request.from_ns) && is_ddl(own)
        });
        let is_related = |other: &RequestRecord| other.workload == request.workload;
        let has_sqlstate = error.starts_with(|first: char| first.is_ascii_digit());
        Context {
            during,
            exposure: if has_sqlstate {
                during
            } else {
                Period { from_ns: request.last_answered_ns.min(request.from_ns), ..during }
            },
            can_conflict: true,
            can_abort: true,
            may_see_keys: request.workload != Feature::Programs && !self.has_policies,
            overlaps_write: others().any(is_related),
            overlaps_schema_change: others()
                .any(|other| (changes_catalog || is_related(other)) && is_ddl(other))
                || changes_catalog
                    && operations.iter().any(|other| {
                        other.invocation.op.is_ddl() && period(other).with_grace().overlaps(during)
                    }),
            is_at_limit: false,
            is_interrupted: false,
        }
    }

    /// Returns the most specific cause of `error`, or `None` if it has none.
    fn cause_of(&self, error: &str, context: &Context, faults: &[Period]) -> Option<Waiver> {
        let (code, during) = (error.split(' ').next().unwrap_or_default(), context.during);
        let is_conflict = CONFLICTS.contains(&code);
        let migrations = || self.disturbances.migrations.iter().map(|period| period.with_grace());
        let is_misrouted = error.contains(&SqlError::bucket_not_owned().message);
        let lacks_evidence =
            error.contains(AT_COMMIT) && context.may_see_keys && named_row(error).is_none();
        let is_flushed = self.has_cold_tables
            && (error.contains("flushed") || error.contains("snapshot too old"));
        let is_disturbed = faults.iter().any(|fault| fault.overlaps(context.exposure));
        if code == "XX001" {
            let is_damaged =
                self.disturbances.cold_damage_ns.is_some_and(|at| at <= during.until_ns);
            (is_damaged && error.contains(COLD_READ_ERROR)).then_some(Waiver::Fault)
        } else if matches!(code, "53100" | "58030") {
            let has_failed =
                self.disturbances.disk_errors.get(code).is_some_and(|at| *at <= during.until_ns);
            (has_failed && is_disturbed).then_some(Waiver::Fault)
        } else if context.is_at_limit {
            Some(Waiver::ResourceLimit)
        } else if is_conflict
            && !is_misrouted
            && !lacks_evidence
            && context.can_conflict
            && context.overlaps_write
        {
            Some(Waiver::Conflict)
        } else if (is_conflict || code == "55P03") && context.overlaps_schema_change {
            Some(Waiver::SchemaChange)
        } else if is_conflict
            && self.has_impatient_moves
            && migrations().any(|m| m.overlaps(during))
        {
            Some(Waiver::Migration)
        } else if is_disturbed {
            Some(Waiver::Fault)
        } else if context.is_interrupted && INTERRUPTIONS.contains(&code) {
            Some(Waiver::Interruption)
        } else if is_conflict
            && context.can_abort
            && (self.buggify
                || self.tight_limit == Some(TightLimit::Rows)
                || is_flushed && context.overlaps_write)
        {
            Some(Waiver::SnapshotTooOld)
        } else {
            let timeouts = self.timeouts?;
            let lasted_ms = (during.until_ns - during.from_ns) / 1_000_000;
            let expired = error == TIMED_OUT
                || is_conflict && lasted_ms >= timeouts.in_doubt_ms
                || LEADER_WAIT_ERRORS.contains(&code)
                    && lasted_ms >= timeouts.leader_wait_ms / LEADER_WAIT_DIVISOR;
            expired.then_some(Waiver::Timeout)
        }
    }

    /// Returns whether a concurrent write may make `op` fail.
    fn can_conflict(&self, op: Op) -> bool {
        match op {
            Op::Transaction(transaction) if transaction.locks_its_only_row() => false,
            // On one replica set, a transaction that only reads continues on its old snapshot.
            Op::Transaction(transaction) if transaction.ending != Ending::Alone => {
                self.has_several_sets || writes_or_locks(op)
            }
            Op::Race { race } => !race.is_read_committed,
            Op::ScratchBlock { .. } | Op::Message { .. } => true,
            // A query falls back to a global snapshot, and a local write to a table lock.
            _ => (self.has_several_sets || table_of(op) == Table::Other) && writes_or_locks(op),
        }
    }
}

/// An operation that failed or had an unknown outcome, with its context.
#[derive(Clone, Copy)]
struct FailedOperation<'a> {
    operation: &'a Operation<'a>,
    /// The first word of the error, which is a SQLSTATE if the server reported the error.
    code: &'a str,
    /// All operations of the run, in invocation order.
    all: &'a [Operation<'a>],
}

impl FailedOperation<'_> {
    /// Returns the period in which a fault may have caused the failure. A connection can break
    /// unnoticed at any time after the client's last successful operation.
    fn exposure(&self) -> Period {
        let during = period(self.operation);
        // The loss of a notification is reported only when the fault has healed.
        if self.operation.invocation.op == Op::Listen && self.code == "57P01" {
            return Period { from_ns: 0, ..during };
        }
        if self.code.starts_with(|first: char| first.is_ascii_digit()) {
            return during;
        }
        let client = self.operation.invocation.client;
        let last_success = self.all.iter().rfind(|other| {
            other.invocation.client == client
                && other.invoked_at < self.operation.invoked_at
                && matches!(other.outcome(), Some(Outcome::Ok(_)))
        });
        Period { from_ns: last_success.map_or(0, |other| other.invocation.time_ns), ..during }
    }

    /// Returns whether another operation may have been writing or locking the same table.
    fn overlaps_write(&self) -> bool {
        let table = table_of(self.operation.invocation.op);
        self.overlaps(|other| {
            let op = other.invocation.op;
            other.invoked_at != self.operation.invoked_at
                && table_of(op) == table
                && writes_or_locks(op)
        })
    }

    fn overlaps_schema_change(&self) -> bool {
        self.overlaps(|other| other.invocation.op.is_ddl())
    }

    /// Returns whether the operation's database may have been dropped with `FORCE` meanwhile.
    fn overlaps_forced_drop(&self) -> bool {
        let Op::Database { number, action } = self.operation.invocation.op else { return false };
        let drop = Op::Database { number, action: DatabaseAction::Drop { force: true } };
        action.is_inside() && self.overlaps(|other| other.invocation.op == drop)
    }

    /// Returns whether an operation that `is_selected` accepts may have been in progress on the
    /// server. One with an unknown outcome may be in progress at any later time.
    fn overlaps(&self, is_selected: impl Fn(&Operation<'_>) -> bool) -> bool {
        let during = period(self.operation);
        self.all.iter().filter(|other| is_selected(other)).any(|other| {
            let mut active = period(other).with_grace();
            if matches!(other.outcome(), Some(Outcome::Info(_))) {
                active.until_ns = u64::MAX;
            }
            active.overlaps(during)
        })
    }
}

fn period(operation: &Operation<'_>) -> Period {
    let until_ns = operation.completion.map_or(u64::MAX, |(entry, _)| entry.time_ns);
    Period { from_ns: operation.invocation.time_ns, until_ns }
}

fn writes_or_locks(op: Op) -> bool {
    let locks = |(_, step): (usize, Step)| matches!(step, Step::Lock(_));
    !op.is_read() || matches!(op, Op::Transaction(transaction) if transaction.steps().any(locks))
}

fn table_of(op: Op) -> Table {
    match op {
        Op::Write { .. } | Op::Read { .. } | Op::StaleRead { .. } => Table::Registers,
        Op::Insert { .. } | Op::Message { .. } => Table::Inserted,
        Op::PairWrite { .. } => Table::Pairs,
        Op::Transfer { .. } => Table::Accounts,
        Op::OwnUpdate { .. } => Table::Own,
        Op::ItemInsert { .. }
        | Op::ItemUpdate { .. }
        | Op::ItemDelete { .. }
        | Op::ItemDeleteGroup { .. } => Table::Items,
        Op::BatchInsert { .. } => Table::Batches,
        Op::Family { .. } | Op::Race { .. } => Table::Family,
        Op::ScratchInsert { .. } | Op::ScratchBlock { .. } => Table::Scratch,
        Op::Transaction(_) => Table::Lists,
        _ if op.is_bulk() => Table::Bulk,
        _ => Table::Other,
    }
}

fn request_period(request: &RequestRecord) -> Period {
    Period { from_ns: request.from_ns, until_ns: request.until_ns }
}

fn is_ddl(request: &RequestRecord) -> bool {
    let verbs = ["create", "alter", "drop", "truncate", "grant", "revoke", "comment", "refresh"];
    let mut first_words =
        request.text.split(';').filter_map(|statement| statement.split_whitespace().next());
    first_words.any(|word| verbs.iter().any(|verb| word.eq_ignore_ascii_case(verb)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{Entry, SchemaChange, Transaction};

    const SECOND_NS: u64 = 1_000_000_000;
    const WRITE: Op = Op::Write { key: 1, value: 2 };

    /// Builds a history from (second, operation, outcome) tuples. Each operation takes 1 ms.
    fn history(operations: &[(u64, Op, Outcome)]) -> History {
        let mut history = History::default();
        for (process, (second, op, outcome)) in (0..).zip(operations) {
            let entry = |time_ns, outcome| Entry { time_ns, process, client: 0, op: *op, outcome };
            history.push(entry(second * SECOND_NS, Outcome::Invoked));
            history.push(entry(second * SECOND_NS + 1_000_000, outcome.clone()));
        }
        history
    }

    fn accepts(causes: &ErrorCauses, operations: &[(u64, Op, Outcome)]) -> bool {
        causes.check(&history(operations)).is_ok()
    }

    fn failed(second: u64, op: Op, code: &str) -> (u64, Op, Outcome) {
        (second, op, Outcome::Fail(format!("{code} because")))
    }

    fn done(second: u64, op: Op) -> (u64, Op, Outcome) {
        (second, op, Outcome::Ok(Vec::new()))
    }

    fn block(step: Step) -> Op {
        Op::Transaction(Transaction { ending: Ending::Commit, ..Transaction::autocommit(8, step) })
    }

    fn after_fault_at(second: u64) -> ErrorCauses {
        let mut causes = ErrorCauses::default();
        causes.disturbances.instance_is_disturbed(second * SECOND_NS, None);
        causes.disturbances.cluster_is_steady((second + 1) * SECOND_NS);
        causes
    }

    #[test]
    fn tight_limit_explains_only_its_own_errors() {
        let with = |limit| ErrorCauses { tight_limit: Some(limit), ..ErrorCauses::default() };
        assert!(!accepts(&ErrorCauses::default(), &[failed(0, WRITE, "53200")]));
        assert!(accepts(&with(TightLimit::Rows), &[failed(0, WRITE, "53200")]));
        assert!(!accepts(&with(TightLimit::Rows), &[failed(0, Op::BankRead, "53200")]));
        assert!(!accepts(&with(TightLimit::Rows), &[failed(0, WRITE, "40001")]));
        assert!(!accepts(&with(TightLimit::Statement), &[failed(0, WRITE, "57P03")]));
        let unknown = (0, WRITE, Outcome::Info(TIMED_OUT.to_owned()));
        assert!(!accepts(&with(TightLimit::Statement), &[unknown]));
    }

    #[test]
    fn schema_change_explains_conflicts_only_while_it_runs() {
        let calm = ErrorCauses::default();
        let change = || done(10, Op::Schema { change: SchemaChange::DropIndex });
        assert!(accepts(&calm, &[change(), failed(11, Op::BankRead, "40001")]));
        assert!(!accepts(&calm, &[change(), failed(11, Op::BankRead, "57P03")]));
        assert!(!accepts(&calm, &[change(), failed(20, Op::BankRead, "40001")]));
        assert!(!accepts(&calm, &[failed(9, Op::BankRead, "40001"), change()]));
        assert!(accepts(&calm, &[failed(0, Op::ScratchRead, "42P01")]));
    }

    #[test]
    fn conflict_needs_a_concurrent_writer_and_spares_readers() {
        let one_set = ErrorCauses::default();
        let several = ErrorCauses { has_several_sets: true, ..ErrorCauses::default() };
        let append = block(Step::Append(1));
        assert!(accepts(&one_set, &[done(0, append), failed(0, append, "40001")]));
        assert!(!accepts(&one_set, &[done(0, append), failed(9, append, "40001")]));
        assert!(!accepts(&one_set, &[done(0, WRITE), failed(0, append, "40001")]));
        assert!(!accepts(&one_set, &[done(0, append), failed(0, block(Step::ReadAll), "40001")]));
        assert!(!accepts(&several, &[done(0, append), failed(0, block(Step::Lock(1)), "40001")]));
        let transfer = Op::Transfer { from: 0, to: 1, amount: 1 };
        assert!(accepts(&several, &[done(0, transfer), failed(0, transfer, "40001")]));
        assert!(!accepts(&one_set, &[done(0, transfer), failed(0, transfer, "40001")]));
        assert!(!accepts(&several, &[done(0, transfer), failed(0, Op::Snapshot, "40001")]));
    }

    #[test]
    fn fault_explains_unknown_outcomes_only_around_its_time() {
        let causes = after_fault_at(10);
        let unknown = |second, error: &str| (second, WRITE, Outcome::Info(error.to_owned()));
        assert!(accepts(&causes, &[unknown(12, "08007 unknown")]));
        assert!(!accepts(&causes, &[unknown(5, "08007 unknown")]));
        assert!(!accepts(&causes, &[unknown(20, "08007 unknown")]));
        assert!(accepts(&causes, &[done(5, WRITE), unknown(20, "connection closed")]));
        assert!(!accepts(&causes, &[done(19, WRITE), unknown(20, "connection closed")]));
    }

    #[test]
    fn only_a_failing_disk_explains_disk_errors() {
        let mut causes = after_fault_at(10);
        causes.disturbances.disk_errors.insert("53100", 10 * SECOND_NS);
        assert!(accepts(&causes, &[failed(11, WRITE, "53100")]));
        assert!(!accepts(&causes, &[failed(11, WRITE, "58030")]));
        assert!(!accepts(&causes, &[failed(20, WRITE, "53100")]));
    }

    #[test]
    fn only_corruption_explains_corrupt_data() {
        let (mut causes, error) = (after_fault_at(10), format!("XX001 {COLD_READ_ERROR}"));
        assert!(!accepts(&causes, &[failed(10, WRITE, &error)]));
        causes.disturbances.cold_damage_ns = Some(15 * SECOND_NS);
        assert!(accepts(&causes, &[failed(20, WRITE, &error)]));
        assert!(!accepts(&causes, &[failed(10, WRITE, &error)]));
        assert!(!accepts(&causes, &[failed(20, WRITE, "XX001")]));
    }

    #[test]
    fn only_an_impatient_migration_explains_conflicts() {
        let mut causes = ErrorCauses { has_several_sets: true, ..ErrorCauses::default() };
        causes.disturbances.buckets_are_moving(10 * SECOND_NS);
        assert!(!accepts(&causes, &[failed(11, Op::Snapshot, "40001")]));
        let misrouted = format!("40001 {}", SqlError::bucket_not_owned().message);
        assert!(!accepts(&causes, &[done(11, WRITE), failed(11, WRITE, &misrouted)]));
        causes.has_impatient_moves = true;
        assert!(accepts(&causes, &[failed(11, Op::Snapshot, "40001")]));
        assert!(!accepts(&causes, &[(11, WRITE, Outcome::Info("08007 unknown".to_owned()))]));
    }

    #[test]
    fn catalog_lookups_during_a_fault_are_dropped() {
        let lookups = [5, 11, 20].map(|second| done(second, Op::ScratchListed));
        let kept = after_fault_at(10).undisturbed_catalog_lookups(&history(&lookups));
        let seconds: Vec<u64> =
            kept.entries.iter().map(|entry| entry.time_ns / SECOND_NS).collect();
        assert_eq!(seconds, [5, 5, 20, 20]);
    }
}
