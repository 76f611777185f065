//! Validation of the [definitions](basalt_plan::definition_reads) that a serializable transaction
//! has used.
//!
//! Each statement is planned with the newest catalog, so a schema change can come between two of
//! them. The transaction must then be serialized on one side of that change:
//!
//! | side | condition | checked |
//! |---|---|---|
//! | after | the definitions that it has used are unchanged | after each statement, and at the commit of writes |
//! | before | it has an older snapshot, and uses no changed definition | after each statement |
//!
//! The checks use the local catalog, which receives a change later than other instances may. Two
//! rules keep a transaction from depending on a change that its instance has not seen:
//!
//! 1. Messages carry a [catalog clock](crate::context::replicas::catalog_clock::CatalogClock), and
//!    a check first waits for every version that the instance has heard of. A transaction that has
//!    read or overwritten a row has therefore seen all changes that the row's earlier users had
//!    seen.
//! 2. A transaction that changes the catalog [holds](crate::statements::ddl::commit) the tables
//!    that it has read until their leader has applied its change, so rule 1 also covers the rows
//!    that it has read.
//!
//! Like rows, definitions are validated after the last writer has prepared. A commit on one replica
//! set has no such step. It names the version with which it was validated instead, and
//! [falls back](crate::transactions::txn::commit) to two phases if the leader knows of a newer one.

use basalt_base::{CatalogVersion, SqlError, SqlResult};
use basalt_cluster::draft::concurrent_change;
use basalt_exec::RowSink;
use basalt_plan::Prepared;
use basalt_plan::definition_reads::{DefinitionReads, TransactionDefinitions};
use basalt_session::{Call, Outcome, SessionContext, Transaction};

use super::coordinator::validate_participants;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::services::readiness::wait_for_known_catalog;
use crate::transactions::txn::reads::ring_reads::reads_ring_only;

/// Returns the session's transaction if it must keep track of `reads`.
fn tracking<'c>(context: &'c SessionContext, reads: &DefinitionReads) -> Option<&'c Transaction> {
    context.transaction.as_deref().filter(|own| !own.is_read_committed() && !reads.is_empty())
}

/// Returns whether `outcome` can depend on the plan, and will not be replaced by planning again.
fn depends_on_plan(outcome: &Outcome) -> bool {
    outcome.result.as_ref().err().is_none_or(|error| error.state.is_data_error())
}

fn fail(outcome: &mut Outcome, rows: &mut dyn RowSink, error: SqlError) {
    rows.restart();
    outcome.result = Err(error);
}

/// Returns whether `prepared` uses a definition that may be newer than the snapshot of the
/// transaction of `context`. It must then end with [`finish_statement`].
pub fn may_postdate_snapshot(prepared: &Prepared, context: &SessionContext) -> bool {
    let reads = &prepared.access.relations.definition_reads;
    tracking(context, reads).is_some_and(|transaction| {
        let known = transaction.definitions.borrow();
        known.as_ref().is_some_and(|known| !known.is_fixed && !reads.held_in(&known.snapshot))
    })
}

/// Like [`finish_definition_reads`], but also checks that the rows that the transaction has
/// read are as new as the statement's definitions.
pub async fn finish_statement(
    instance: &InstanceHandle,
    call: &Call<'_>,
    outcome: &mut Outcome,
    rows: &mut dyn RowSink,
) {
    if let Some(transaction) = call.context.transaction.as_deref()
        && depends_on_plan(outcome)
        && may_postdate_snapshot(call.prepared, call.context)
        && !has_fixed_snapshot(transaction)
        && let Err(error) =
            Box::pin(validate_participants(instance, transaction, call.interrupt)).await
    {
        let error = if error.retry_reason.is_some() { concurrent_change() } else { error };
        return fail(outcome, rows, error);
    }
    if tracking(call.context, &call.prepared.access.relations.definition_reads).is_some()
        && depends_on_plan(outcome)
        && !reads_ring_only(call.prepared)
        && let Err(error) = wait_for_known_catalog(instance, call.interrupt).await
    {
        return fail(outcome, rows, error);
    }
    finish_definition_reads(&instance.borrow().replicas, call, outcome, rows);
}

fn has_fixed_snapshot(transaction: &Transaction) -> bool {
    transaction.has_global_snapshot() || transaction.followers.borrow().has_read
}

/// Records the catalog before a statement that can last several turns. A schema change that
/// commits while the statement runs can be newer than the rows that the statement reads.
pub fn begin_definition_reads(replicas: &Replicas, context: &SessionContext) {
    let Some(transaction) = context.transaction.as_deref() else { return };
    if transaction.is_read_committed() {
        return;
    }
    let mut known = transaction.definitions.borrow_mut();
    let is_recorded = known.as_ref().is_some_and(|known| {
        known.before_statement.version == replicas.catalog_version()
            || has_fixed_snapshot(transaction)
    });
    // The statement itself reports a missing database.
    if !is_recorded && let Ok(current) = replicas.committed_catalog(context.database) {
        match known.as_mut() {
            Some(known) => known.before_statement = current,
            None => *known = Some(TransactionDefinitions::new(current)),
        }
    }
}

/// Records the definitions of a statement that has ended with `outcome`. Replaces that and its
/// `rows` with an error if they contradict the transaction's earlier results.
#[inline(always)]
pub fn finish_definition_reads(
    replicas: &Replicas,
    call: &Call<'_>,
    outcome: &mut Outcome,
    rows: &mut dyn RowSink,
) {
    let reads = &call.prepared.access.relations.definition_reads;
    if call.context.transaction.is_some()
        && depends_on_plan(outcome)
        && let Err(error) = read_definitions(replicas, call.context, reads)
    {
        fail(outcome, rows, error);
    }
}

/// Adds `reads` to the session's transaction, if that is serializable.
///
/// # Errors
/// `40001` if they or the earlier ones conflict with a committed schema change.
#[inline(always)]
pub fn read_definitions(
    replicas: &Replicas,
    context: &SessionContext,
    reads: &DefinitionReads,
) -> SqlResult<()> {
    let Some(transaction) = tracking(context, reads) else { return Ok(()) };
    let mut known = transaction.definitions.borrow_mut();
    if let Some(known) = known.as_mut().filter(|known| !known.is_fixed)
        && [&known.reads, reads].iter().all(|reads| reads.is_valid_at(replicas.catalog_version()))
        && !has_fixed_snapshot(transaction)
    {
        known.reads.absorb(reads);
        return Ok(());
    }
    let current = replicas.committed_catalog(context.database)?;
    let known = known.get_or_insert_with(|| TransactionDefinitions::new(current.clone()));
    let is_current = known.reads.validate(&current);
    if !known.is_fixed {
        // The statement may have waited since it was planned, and then have read newer rows.
        if !is_current || !reads.hold_in(&current) {
            return Err(concurrent_change());
        }
        if has_fixed_snapshot(transaction) {
            (known.snapshot, known.is_fixed) = (known.before_statement.clone(), true);
            known.after_statement = (current.version != known.snapshot.version).then_some(current);
        }
    }
    // A definition that was changed and changed back is equal in both catalogs, but not in between.
    let is_replaced = |after: &_| reads.may_be_replaced(&known.snapshot, after);
    if known.is_fixed
        && (!reads.held_in(&known.snapshot)
            || known.after_statement.as_deref().is_some_and(is_replaced))
    {
        return Err(concurrent_change());
    }
    known.reads.absorb(reads);
    Ok(())
}

/// Checks before a commit that the definitions that `transaction` has used are unchanged. Returns
/// the catalog version in which they hold, or `None` if the commit does not depend on any,
/// because the transaction has only read or runs at READ COMMITTED.
///
/// # Errors
/// `40001` if one has changed.
pub fn validate_definitions(
    replicas: &Replicas,
    transaction: &Transaction,
) -> SqlResult<Option<CatalogVersion>> {
    let mut definitions = transaction.definitions.borrow_mut();
    let Some(TransactionDefinitions { reads, snapshot, .. }) = definitions
        .as_mut()
        .filter(|known| !known.reads.is_empty() && transaction.has_changed_database())
    else {
        return Ok(None);
    };
    let current = replicas.committed_catalog(snapshot.database_id())?;
    if reads.validate(&current) { Ok(Some(current.version)) } else { Err(concurrent_change()) }
}

/// Checks that `prepared` still means the same, if it is a serializable autocommit statement.
/// The definitions of other statements are checked through their transaction.
///
/// # Errors
/// [`SqlError::table_changed`] if the statement must be planned again.
#[inline]
pub fn check_definitions(
    replicas: &Replicas,
    prepared: &Prepared,
    context: &SessionContext,
) -> SqlResult<()> {
    let reads = &prepared.access.relations.definition_reads;
    if prepared.catalog_version == replicas.known_catalog_version()
        || context.transaction.is_some()
        || reads.is_empty()
        || reads_ring_only(prepared)
        || context.settings.borrow().is_read_committed()
        || !replicas.is_catalog_behind()
            && reads.hold_in(&*replicas.committed_catalog(context.database)?)
    {
        return Ok(());
    }
    basalt_runtime::sometimes!("statement: a definition changed while it ran");
    Err(SqlError::table_changed())
}
