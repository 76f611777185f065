//! Deferred foreign key checks.
//!
//! A leader checks every foreign key at the end of its statement, and knows nothing of
//! `SET CONSTRAINTS`. A key that holds then needs no later check, because its parent is locked. If
//! a key of a statement with deferrable keys is violated, the statement runs again on the
//! coordinator, which keeps the violating rows with the session's transaction.
//!
//! A row's parent may be on any replica set. Before the commit, the coordinator therefore looks up
//! and locks the parents like a final distributed statement of the transaction.

use crate::ddl::ring_view::RingView;
use basalt_base::{DatabaseId, SqlError, SqlResult};
use basalt_exec::{DeferredFkCheck, Slice};
use basalt_parser::identifiers::QualifiedName;
use basalt_plan::TableAccess;
use basalt_session::{Interrupt, Transaction};
use basalt_types::schema::TableDef;

use super::coordinator;
use crate::query::distributed::fetch::RemoteExecutor;
use crate::query::distributed::reader::DistributedReader;
use crate::query::distributed::row_cache::RemoteRowCache;
use crate::query::fiber::FiberHost;
use crate::rpc::message::WaitingSession;
use crate::state::InstanceHandle;
use crate::wait::{self, next_turn};

/// The number of rows that are checked per turn.
const ROWS_PER_TURN: usize = 256;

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
    let names = instance.borrow().resolve_deferrable(database, Some(transaction), names)?;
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
/// from the replica sets that own them. Fails with `23503` on a violation. The checks remain pending
/// afterward, and are skipped once the transaction has changed a table that they were planned for.
pub async fn check_if(
    instance: &InstanceHandle,
    transaction: &Transaction,
    is_selected: impl Fn(&DeferredFkCheck) -> bool,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    let mut checks = transaction.deferred_checks();
    checks.retain(is_selected);
    if !checks.is_empty() && transaction.has_draft() {
        let state = instance.borrow();
        let ring = RingView::new(state.ring.as_ref(), Some(transaction))?;
        let draft = transaction.draft.borrow();
        let is_superseded = |table: &TableDef| {
            draft.as_ref().is_some_and(|draft| draft.relations().contains_key(&table.id))
                && ring.catalog.by_id(table.id).is_none_or(|now| now.version != table.version)
        };
        checks.retain(|check| !check.tables().any(is_superseded));
    }
    if checks.is_empty() {
        return Ok(());
    }
    basalt_runtime::sometimes!("transaction: distributed deferred foreign key check");
    let deadline = instance.borrow().leader_wait_deadline();
    let waiter = WaitingSession { pid: 0, timeout_ms: None };
    let mut access = TableAccess::default();
    checks.iter().for_each(|pending| pending.add_columns_to(&mut access.relations.columns_read));
    let executor = RemoteExecutor { instance, transaction, access: &access, waiter, interrupt };
    transaction.begin_statement();
    loop {
        transaction.next_attempt();
        let mut checked = executor.check_deferred_keys(&checks).await;
        if transaction.is_read_committed() && coordinator::depends_on_reads(&checked) {
            let valid = coordinator::validate_participants(instance, transaction, interrupt).await;
            checked = valid.and(checked);
        }
        // Waiting for a lock can take longer than the deadline.
        let may_retry = |error: &SqlError| match error.is_statement_outdated() {
            true => transaction.is_read_committed() || instance.borrow().now.mono < deadline,
            false => error.is_bucket_not_owned() && instance.borrow().now.mono < deadline,
        };
        match checked {
            // A bucket is migrating, or a parent row was concurrently inserted or deleted.
            Err(error) if may_retry(&error) => {
                transaction.restart_statement();
                wait::pause(instance).await;
            }
            result => return result,
        }
    }
}

impl RemoteExecutor<'_> {
    async fn check_deferred_keys(&self, checks: &[DeferredFkCheck]) -> SqlResult<()> {
        let host = FiberHost { instance: self.instance, interrupt: self.interrupt, hooks: None };
        for chunk in checks.chunks(ROWS_PER_TURN) {
            self.interrupt.check()?;
            // A cache keeps whole rows, so it must not outlive its chunk.
            let cache = RemoteRowCache::new(&self.instance.borrow(), self.transaction);
            let (internal, memory) = {
                let state = self.instance.borrow();
                (state.internal_context(), state.statement_memory(&state.budgets.instance))
            };
            let checked = host.run_unlimited(|fiber| {
                let reader =
                    DistributedReader { fiber, executor: self, cache: &cache, statement: None };
                internal.with_reader(&reader, &memory, &Slice::unlimited(), |context| {
                    DeferredFkCheck::check_all(chunk, context)
                })
            });
            match checked.await? {
                Ok(parents) => {
                    self.send_in_order(self.divide(&cache, parents, Vec::new()).await?).await?
                }
                Err(error) => return Err(self.confirm_error(&cache, error).await),
            }
            next_turn(self.instance).await;
        }
        Ok(())
    }
}
