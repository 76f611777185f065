//! Updates whose reply does not wait for the row that they replace to commit.
//!
//! A leader applies a commit before it is replicated, and a reply normally waits for every version
//! that its statement has read. In a transaction block, the row's lock is held during that wait, so
//! a hot row would commit only once per round of replication.
//!
//! The reply to a *blind* update reveals only that the row exists. If that much is committed, the
//! reply is sent at once, and the transaction keeps a
//! [dependency](basalt_shard::reader::Dependency) on the version instead:
//!
//! ```text
//!   A: UPDATE … COMMIT ──────── entry 7 is replicated ────────► COMMIT
//!   B:              UPDATE 1, COMMIT ──────── entry 8 is replicated ────────► COMMIT
//! ```
//! The commit or prepare of B follows entry 7 in the log of the same term, so it cannot outlive it.

use basalt_base::LogIndex;
use basalt_exec::ExecOutcome;
use basalt_expr::Expr;
use basalt_plan::physical::Access;
use basalt_plan::{Physical, Plan, Prepared};
use basalt_shard::ShardReplica;
use basalt_shard::reader::Dependency;
use basalt_shard::transactions::Transactions;
use basalt_shard::txn::Revealed;
use basalt_types::schema::ColumnIndex;
use basalt_types::{RowWrite, SqlType};

use super::attempt::StatementAttempt;
use crate::context::replicas::Replicas;

/// The maximum number of uncommitted versions of a row that one statement examines.
const VERSIONS_MAX: usize = 256;

/// Returns whether the success of `prepared` says nothing about the values of the rows that it
/// finds: it updates rows by primary key, and neither returns, filters nor constrains them.
fn is_blind(prepared: &Prepared) -> bool {
    let Plan::Update(update) = &prepared.plan else { return false };
    let Physical::Scan(scan) = &update.source else { return false };
    let is_assigned = |column| update.assignments.iter().any(|(assigned, _)| *assigned == column);
    let access = &prepared.access;
    matches!(scan.access, Access::Get { .. })
        && scan.filter.is_none()
        && update.returning.is_none()
        && update.checks.is_empty()
        && update.policies.is_empty()
        && prepared.subqueries.is_empty()
        && prepared.foreign_keys.is_none()
        && prepared.routings.is_empty()
        && !access.effects.is_volatile
        && update.assignments.iter().all(|(column, value)| is_adjustment(value, *column))
        && !update.table.primary_key.iter().any(|column| is_assigned(*column))
        && !update.table.indexes.iter().flat_map(|index| index.entry_columns()).any(is_assigned)
}

/// Returns whether the new `value` of `column` is independent of the row, or only adds to its old
/// value. No old value can then make it fail, except by an overflow.
fn is_adjustment(value: &Expr, column: ColumnIndex) -> bool {
    let adds = |name: &str| ["pl", "mi", "_add", "_sub"].iter().any(|end| name.ends_with(end));
    let is_number = |ty| {
        use SqlType::{Float4, Float8, Int2, Int4, Int8, Numeric};
        matches!(ty, Int2 | Int4 | Int8 | Float4 | Float8 | Numeric)
    };
    let is_operand = |operand: &Expr| is_number(operand.ty()) && is_adjustment(operand, column);
    match value {
        Expr::Column { index, .. } => *index == usize::from(column),
        _ if !value.reads_columns() => true,
        Expr::Call { function, args } => adds(&function.name) && args.iter().all(is_operand),
        Expr::Cast { input, ty, .. } => is_number(*ty) && is_operand(input),
        Expr::Coalesce { args, .. } => args.iter().all(is_operand),
        _ => false,
    }
}

/// Returns how much the success of `attempt`, which has produced `writes`, reveals about its rows.
pub fn revealed_by(attempt: &StatementAttempt<'_>, writes: &[RowWrite]) -> Revealed {
    // No stored row can have the generated key of a new row, so looking for it reveals nothing.
    if let Plan::Insert(insert) = &attempt.statement.prepared.plan
        && attempt.statement.prepared.access.relations.reads.is_empty()
        && insert.table.primary_key.iter().any(|at| insert.table.columns[usize::from(*at)].hidden)
        && attempt.reads.borrow().reads_only_keys(|table, _| table == insert.table.id)
    {
        return Revealed::Nothing;
    }
    let [write] = writes else { return Revealed::Values };
    let is_written = |table, key: &[u8]| table == write.table && key == write.key;
    if is_blind(attempt.statement.prepared) && attempt.reads.borrow().reads_only_keys(is_written) {
        Revealed::Existence
    } else {
        Revealed::Values
    }
}

/// Returns whether the row of `write` exists in the committed state and in every later one.
fn exists_throughout(shard: &ShardReplica, write: &RowWrite) -> bool {
    let versions = shard.store.version_headers(write.table, write.bucket, &write.key).rev();
    let mut rows = versions.take(VERSIONS_MAX).take_while(|version| version.row.is_some());
    rows.any(|version| version.log_index <= shard.group.committed())
}

/// Returns the log index that must commit before the success of `attempt` is reported, given that
/// it has read up to the uncommitted index `observed`. If that is a lower one, the attempt's
/// transaction now depends on `observed`.
pub fn revealed_index(
    replicas: &Replicas,
    transactions: &mut Transactions,
    attempt: &StatementAttempt<'_>,
    outcome: &ExecOutcome,
    observed: LogIndex,
) -> Option<LogIndex> {
    let (Some(progress), Some(shard), [write]) =
        (attempt.transaction, &replicas.shard, &outcome.writes[..])
    else {
        return Some(observed);
    };
    if revealed_by(attempt, &outcome.writes) != Revealed::Existence
        || !exists_throughout(shard, write)
    {
        return Some(observed);
    }
    basalt_runtime::sometimes!("transaction: an update replies before its row is committed");
    let revealed = shard.last_presumed_abort;
    let dependency = Dependency { table: write.table, index: observed };
    transactions.add_dependency(progress.id, dependency);
    replicas.uncommitted_index(revealed)
}
