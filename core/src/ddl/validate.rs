//! Looks whether the rows of all replica sets satisfy constraints that no replica set can judge alone, by a query over all
//! of them: [`row_check`](crate::topology::ddl::RowCheck) tells when.
//!
//! The ring's leader does, and nothing is remembered: if it dies, the next one begins anew.

use std::time::Duration;

use basalt_base::{CatalogVersion, SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::RowCheck;
use basalt_cluster::RingEntry;
use basalt_exec::validation::{Constraint, ConstraintKind};
use basalt_session::Interrupt;
use basalt_types::Datum;

use crate::query::async_calls::{ClusterAccess, Statement};
use crate::query::distributed::coordinator;
use crate::rpc::message::Forwarded;
use crate::state::{Shared, State};
use crate::wait;

/// Between two attempts to look.
const PAUSE: Duration = Duration::from_millis(100);

/// What the ring is to decide about the pending change of this version. `None`: that is not for this instance to say.
pub async fn decide(me: &Shared, version: CatalogVersion, check: &RowCheck) -> Option<RingEntry> {
    loop {
        let constraints = me.borrow().constraints_of(version, check)?;
        let mut checked = Ok(());
        for constraint in &constraints {
            checked = check_rows(me, constraint).await;
            if checked.is_err() {
                break;
            }
        }
        match checked {
            Ok(()) => return Some(RingEntry::DdlCommit { version }),
            Err(error) if may_pass(&error) => wait::pause_for(me, PAUSE).await,
            Err(error) => return Some(RingEntry::DdlAbort { version, error }),
        }
        basalt_runtime::sometimes!("schema: the rows of all replica sets are looked at again");
    }
}

/// Whether an error tells nothing of the rows, and may be gone the next time.
fn may_pass(error: &SqlError) -> bool {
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
    /// What is to be looked at, if the change is pending and this instance leads the ring.
    fn constraints_of(&self, version: CatalogVersion, check: &RowCheck) -> Option<Vec<Constraint>> {
        let ring = self.ring.as_ref().filter(|ring| ring.group.is_leader())?;
        ring.state.ddl.pending.as_ref().filter(|pending| pending.change.version == version)?;
        let catalog = &ring.state.catalog;
        let Some(table) = catalog.by_id(check.table) else { return Some(Vec::new()) };
        let indexes = table.indexes.iter().filter(|index| check.indexes.contains(&index.id));
        let indexes = indexes.map(|index| ConstraintKind::Unique(index.clone()));
        let keys = table.constraints.foreign_keys.iter().filter(|key| check.is_about(key));
        let keys = keys.filter_map(|key| {
            let parent = catalog.by_id(key.references)?.clone();
            Some(ConstraintKind::ForeignKey { key: key.clone(), parent })
        });
        Some(indexes.chain(keys).map(|kind| Constraint { table: table.clone(), kind }).collect())
    }
}

/// Whether all rows satisfy a constraint.
///
/// # Errors
/// `23503`, `23505`; those of the query.
async fn check_rows(me: &Shared, constraint: &Constraint) -> SqlResult<()> {
    let (sql, columns) = constraint.query();
    first_row(me, sql).await?.map_or(Ok(()), |values| Err(constraint.violation(&columns, values)))
}

/// Runs a query of nobody's session over all replica sets; gives its first row.
async fn first_row(me: &Shared, sql: String) -> SqlResult<Option<Vec<Datum>>> {
    let (context, prepared) = {
        let state = &mut *me.borrow_mut();
        let asked = Forwarded::of_admin(sql);
        let context = state.forwarded_context(&asked)?;
        let prepared = state.prepare(&context, &asked.sql, &[])?;
        (context, prepared)
    };
    let access = ClusterAccess::default();
    let statement =
        Statement { prepared: &prepared, params: &[], context: &context, access: &access };
    let mut rows: Vec<Vec<Datum>> = Vec::new();
    coordinator::run(me, statement, &Interrupt::default(), &mut rows).await?;
    Ok(rows.into_iter().next())
}
