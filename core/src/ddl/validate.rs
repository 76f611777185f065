//! Cluster-wide validation of new constraints that no replica set can check alone. A
//! [`GlobalValidation`] lists the constraints, and each is validated by a distributed query.
//!
//! Validation runs on the ring leader and keeps no durable state. After a failover, the new leader
//! starts over.

use std::time::Duration;

use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::GlobalValidation;
use basalt_cluster::RingEntry;
use basalt_exec::constraint_queries::{Constraint, ConstraintKind};
use basalt_session::Interrupt;
use basalt_types::Datum;

use crate::query::distributed::coordinator;
use crate::query::side_effects::SideEffects;
use crate::query::statement::Statement;
use crate::rpc::message::ForwardedStatement;
use crate::state::{InstanceHandle, State};
use crate::wait;

/// The delay before retrying a validation that failed with a transient error.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Validates the constraints of the pending schema change `version`, and returns the ring entry
/// that commits or aborts the change. Returns `None` if the change is no longer pending or this
/// instance is no longer the ring leader.
pub async fn validate_change(
    instance: &InstanceHandle,
    version: CatalogVersion,
    check: &GlobalValidation,
) -> Option<RingEntry> {
    loop {
        let constraints = instance.borrow().constraints_to_validate(version, check)?;
        let mut checked = Ok(());
        for constraint in &constraints {
            checked = check_rows(instance, constraint).await;
            if checked.is_err() {
                break;
            }
        }
        match checked {
            Ok(()) => return Some(RingEntry::DdlCommit { version }),
            Err(error) if is_transient(&error) => wait::pause_for(instance, RETRY_DELAY).await,
            Err(error) => return Some(RingEntry::DdlAbort { version, error }),
        }
        basalt_runtime::sometimes!("schema: cluster-wide validation retried");
    }
}

/// Returns whether `error` is transient, as opposed to being caused by the data.
fn is_transient(error: &SqlError) -> bool {
    matches!(
        error.state,
        SqlState::SerializationFailure
            | SqlState::DeadlockDetected
            | SqlState::LockNotAvailable
            | SqlState::CannotConnectNow
            | SqlState::StatementCompletionUnknown
            | SqlState::TransactionResolutionUnknown
    )
}

impl State {
    /// Returns the constraints to validate, or `None` unless this instance is the ring leader and
    /// the change `version` is pending.
    fn constraints_to_validate(
        &self,
        version: CatalogVersion,
        check: &GlobalValidation,
    ) -> Option<Vec<Constraint>> {
        let ring = self.ring.as_ref().filter(|ring| ring.group.is_leader())?;
        ring.state.ddl.pending.as_ref().filter(|pending| pending.change.version == version)?;
        let catalog = &ring.state.catalog;
        let Some(table) = catalog.by_id(check.table) else { return Some(Vec::new()) };
        let indexes = table.indexes.iter().filter(|index| check.indexes.contains(&index.id));
        let indexes = indexes.map(|index| ConstraintKind::Unique(index.clone()));
        let keys = table.constraints.foreign_keys.iter().filter(|key| check.covers(key));
        let keys = keys.filter_map(|key| {
            let parent = catalog.by_id(key.references)?.clone();
            Some(ConstraintKind::ForeignKey { key: key.clone(), parent })
        });
        Some(indexes.chain(keys).map(|kind| Constraint { table: table.clone(), kind }).collect())
    }
}

/// Checks that all rows in the cluster satisfy `constraint`.
///
/// # Errors
/// `23503` or `23505` for a violation, or any error of the validation query.
async fn check_rows(instance: &InstanceHandle, constraint: &Constraint) -> SqlResult<()> {
    let (sql, columns) = constraint.query();
    first_row(instance, sql)
        .await?
        .map_or(Ok(()), |values| Err(constraint.violation(&columns, values)))
}

/// Runs an internal query across all replica sets as the superuser, and returns its first row.
async fn first_row(instance: &InstanceHandle, sql: String) -> SqlResult<Option<Vec<Datum>>> {
    let (context, prepared) = {
        let state = &mut *instance.borrow_mut();
        let forwarded = ForwardedStatement::as_superuser(sql);
        let context = state.forwarded_context(&forwarded)?;
        let prepared = state.prepare(&context, &forwarded.sql, &[])?;
        (context, prepared)
    };
    let side_effects = &SideEffects::default();
    let statement = Statement {
        prepared: &prepared,
        params: &[],
        context: &context,
        side_effects,
        receipt: None,
    };
    let mut rows: Vec<Vec<Datum>> = Vec::new();
    coordinator::run(instance, statement, &Interrupt::default(), &mut rows).await?;
    Ok(rows.into_iter().next())
}
