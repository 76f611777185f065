//! Deferred foreign key checks.
//!
//! A leader checks every foreign key at the end of its statement, and knows nothing of
//! `SET CONSTRAINTS`. A key that holds then needs no later check, because its parent is locked. If
//! a key of a statement with deferrable keys is violated, the statement runs again on the
//! coordinator, which keeps the violating rows with the session's transaction.
//!
//! A row's parent may be on any replica set. Before the commit, the coordinator therefore looks up
//! and locks the parents like a final distributed statement of the transaction.

use std::future::poll_fn;

use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState};
use basalt_exec::{CheckRun, DeferredFkCheck, ExecContext};
use basalt_parser::identifiers::QualifiedName;
use basalt_plan::TableAccess;
use basalt_session::{Interrupt, SessionContext, Transaction};
use basalt_types::schema::TableDef;

use crate::context::replicas::ring_view::RingView;
use crate::context::state::InstanceHandle;
use crate::foundations::message::WaitingSession;
use crate::services::wait::{self, next_turn};
use crate::statements::query::distributed::fetch::RemoteExecutor;
use crate::statements::query::distributed::row_cache::RemoteRowCache;
use crate::statements::query::planning::catalog_view::CatalogView;
use crate::transactions::txn::commit::coordinator;
use crate::transactions::txn::open_transactions::resolve_deferrable;

/// The time slice cost of skipping a chunk of checks, in rows.
const CHUNK_ROWS: usize = 256;

/// Adds the `runs` of the current statement of the session `context` to the checks of
/// `transaction`.
///
/// # Errors
/// Fails if memory or temporary space is exhausted.
pub async fn defer(
    instance: &InstanceHandle,
    transaction: &Transaction,
    context: &SessionContext,
    runs: Vec<CheckRun>,
) -> SqlResult<()> {
    for run in runs {
        instance.borrow().env.charge_rows(run.check_count());
        let memory = || instance.borrow().env.statement_memory(&context.memory);
        transaction.defer(run, context, memory)?;
        poll_fn(|_| transaction.deferred_checks.borrow_mut().poll_written()).await?;
        wait::yield_if_slice_spent(instance).await;
    }
    Ok(())
}

/// Executes `SET CONSTRAINTS`. An empty `names` means `ALL`.
///
/// # Errors
/// `23503` if a constraint becomes immediate and is violated. `42704` or `42809` for a name that is
/// not a deferrable constraint.
pub async fn set_constraints(
    instance: &InstanceHandle,
    database: DatabaseId,
    transaction: &Transaction,
    names: &[QualifiedName],
    is_deferred: bool,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let names =
        resolve_deferrable(&instance.borrow().replicas, database, Some(transaction), names)?;
    if !is_deferred {
        check_if(
            instance,
            transaction,
            |check| names.is_empty() || check.matches_any(&names),
            interrupt,
        )
        .await?;
    }
    transaction.next_statement();
    Ok(())
}

/// Runs all of the transaction's deferred foreign key checks. They remain pending afterward,
/// because the transaction may roll back to a savepoint.
///
/// # Errors
/// `23503`, or any error from reading the parent rows.
pub async fn check(
    instance: &InstanceHandle,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    if transaction.has_deferred_checks() {
        check_if(instance, transaction, |_| true, interrupt).await?;
        transaction.next_statement();
    }
    Ok(())
}

/// Runs the checks that wait for the end of the running `COPY`. Fails like [`check`].
pub async fn check_copied(
    instance: &InstanceHandle,
    transaction: &Transaction,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    transaction.enter_statement(transaction.is_read_committed());
    check_if(instance, transaction, |check| check.ends_with_copy, interrupt).await?;
    transaction.next_statement();
    Ok(())
}

/// Runs the deferred checks of `transaction` that `is_selected` accepts, reading the parent rows
/// from the replica sets that own them. Fails with `23503` on a violation. The checks remain
/// pending afterward, and are skipped once the transaction has changed a table that they were
/// planned for.
pub async fn check_if(
    instance: &InstanceHandle,
    transaction: &Transaction,
    is_selected: impl Fn(&DeferredFkCheck) -> bool,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let Some((pid, timeout)) = transaction.deferring_session() else { return Ok(()) };
    let due = DueChecks { instance, transaction, is_selected: &is_selected };
    let Some(Chunk { start: first, .. }) = due.next_chunk(0).await? else { return Ok(()) };
    basalt_runtime::sometimes!("transaction: distributed deferred foreign key check");
    let (deadline, waiter) =
        (instance.borrow().env.leader_wait_deadline(), WaitingSession::new(pid, timeout));
    transaction.begin_statement();
    loop {
        transaction.next_attempt();
        let mut checked = due.check_from(first, waiter, interrupt).await;
        if transaction.is_read_committed() && coordinator::depends_on_reads(&checked) {
            let valid = coordinator::validate_participants(instance, transaction, interrupt).await;
            checked = valid.and(checked);
        }
        // Waiting for a lock can take longer than the deadline.
        let may_retry = |error: &SqlError| match error.is_statement_outdated() {
            true => transaction.is_read_committed() || instance.borrow().env.now.mono < deadline,
            false => {
                (error.is_bucket_not_owned() || error.is_table_changed())
                    && instance.borrow().env.now.mono < deadline
            }
        };
        match checked {
            // A bucket is migrating, a schema change has not reached every instance, or a parent
            // row was concurrently inserted or deleted.
            Err(error) if may_retry(&error) => {
                transaction.restart_statement();
                wait::pause(instance).await;
            }
            result => return result,
        }
    }
}

/// The deferred checks of a transaction that must run now.
struct DueChecks<'a> {
    instance: &'a InstanceHandle,
    transaction: &'a Transaction,
    is_selected: &'a dyn Fn(&DeferredFkCheck) -> bool,
}

/// The due checks between two positions among the deferred checks. They run in one turn.
struct Chunk {
    start: usize,
    end: usize,
    checks: Vec<DeferredFkCheck>,
}

impl DueChecks<'_> {
    /// Returns the first chunk from the position `start` in which any check is due, or `None` if
    /// none is left.
    async fn next_chunk(&self, mut start: usize) -> SqlResult<Option<Chunk>> {
        loop {
            let all = &self.transaction.deferred_checks;
            let chunk = poll_fn(|_| all.borrow_mut().poll_chunk(start, self.is_selected)).await?;
            let Some((mut checks, end)) = chunk else { return Ok(None) };
            self.drop_superseded(&mut checks)?;
            if !checks.is_empty() {
                self.replan(&mut checks)?;
                return Ok(Some(Chunk { start, end, checks }));
            }
            start = end;
            self.instance.borrow().env.charge_rows(CHUNK_ROWS);
            wait::yield_if_slice_spent(self.instance).await;
        }
    }

    /// Removes the `checks` that were planned for a table that the transaction has since changed.
    fn drop_superseded(&self, checks: &mut Vec<DeferredFkCheck>) -> SqlResult<()> {
        if checks.is_empty() || !self.transaction.has_draft() {
            return Ok(());
        }
        let state = self.instance.borrow();
        let ring = RingView::new(state.replicas.ring.as_ref(), Some(self.transaction))?;
        let draft = self.transaction.draft.borrow();
        let is_superseded = |table: &TableDef| {
            draft.as_ref().is_some_and(|draft| draft.relations().contains_key(&table.id))
                && ring.catalog.by_id(table.id).is_none_or(|now| now.version != table.version)
        };
        checks.retain(|check| !check.tables().any(is_superseded));
        Ok(())
    }

    /// Plans `checks` for the current definitions of their tables, which another transaction may
    /// have changed. Fails with `40001` if that is impossible.
    fn replan(&self, checks: &mut [DeferredFkCheck]) -> SqlResult<()> {
        let state = self.instance.borrow();
        let ring = RingView::new(state.replicas.ring.as_ref(), Some(self.transaction))?;
        DeferredFkCheck::replan_all(checks, &CatalogView::of_tables(&state, &ring)).map_err(|_| {
            let message = "could not serialize access due to a concurrent schema change";
            SqlError::new(SqlState::SerializationFailure, message)
                .with_detail("A table with a pending foreign key check was altered.")
        })
    }

    /// Runs the checks from the position `start`, one chunk per turn.
    async fn check_from(
        &self,
        mut start: usize,
        waiter: WaitingSession,
        interrupt: &Interrupt,
    ) -> SqlResult<()> {
        let DueChecks { instance, transaction, .. } = *self;
        while let Some(Chunk { end, checks, .. }) = self.next_chunk(start).await? {
            interrupt.check()?;
            let mut access = TableAccess::default();
            checks
                .iter()
                .for_each(|check| check.add_columns_to(&mut access.relations.columns_read));
            let executor =
                RemoteExecutor { instance, transaction, access: &access, waiter, interrupt };
            // A cache keeps whole rows, so it must not outlive its chunk.
            let cache = RemoteRowCache::new(&instance.borrow(), transaction);
            let check = |context: &ExecContext<'_>| DeferredFkCheck::check_all(&checks, context);
            match executor.run_internal(&cache, check).await? {
                Ok(parents) => {
                    let shares = executor.divide(&cache, parents, Vec::new(), Vec::new()).await?;
                    executor.send_in_order(shares).await?;
                }
                Err(error) => return Err(executor.confirm_error(&cache, error).await),
            }
            start = end;
            next_turn(instance).await;
        }
        Ok(())
    }
}
