//! The cluster parameter `read_only`, under which only subscriptions write.
//!
//! An instance refuses its clients' writes once its replica of the ring has the parameter. That
//! alone would let open transactions and lagging instances commit later. `ALTER SYSTEM` therefore
//! continues with a schema change that gives every table a new version. The change waits for the
//! transactions that have written, and afterward a replica set accepts only statements that were
//! planned with a catalog from after the parameter was set. Schema changes are checked again by the
//! ring leader.

use basalt_base::{SqlError, SqlResult};
use basalt_catalog::ddl::DdlRequest;
use basalt_cluster::parameters::read_only_error;
use basalt_plan::{Ddl, Plan, Prepared};
use basalt_planner::bind::is_temporary;
use basalt_session::{SessionContext, write_command};

use crate::context::replicas::Replicas;

/// Fails with `25006` if the cluster is read-only and `prepared` is a client's write.
#[inline(always)]
pub fn check_cluster_writable(
    replicas: &Replicas,
    prepared: &Prepared,
    context: &SessionContext,
) -> SqlResult<()> {
    let command = write_command(&prepared.plan);
    let writes = command.is_some() || !prepared.access.relations.writes.is_empty();
    match writes && is_read_only_for(replicas, context) && !is_allowed(prepared) {
        true => Err(refusal(replicas, command.unwrap_or("this statement"))),
        false => Ok(()),
    }
}

#[cold]
fn refusal(replicas: &Replicas, command: &str) -> SqlError {
    let error = read_only_error(command);
    if !replicas.ring.as_ref().is_some_and(|ring| ring.state.is_protected_copy()) {
        return error;
    }
    error
        .with_detail("The cluster is a live copy of another.")
        .with_hint("Write to its source, or drop the subscription to release the copy.")
}

/// Returns whether `read_only` is set and applies to the session of `context`.
pub fn is_read_only_for(replicas: &Replicas, context: &SessionContext) -> bool {
    replicas.ring.as_ref().is_some_and(|ring| ring.state.is_read_only()) && !is_worker(context)
}

/// Returns whether `context` is that of a subscription's worker. No client has the process ID 0,
/// and only a superuser can choose the replication role.
pub fn is_worker(context: &SessionContext) -> bool {
    context.values.backend_pid == 0 && context.settings.borrow().is_replica_session()
}

/// Returns whether `prepared` changes nothing that is replicated to or from a cluster.
pub fn is_allowed(prepared: &Prepared) -> bool {
    match &prepared.plan {
        Plan::Explain(_) => true,
        Plan::Ddl(Ddl { request: Some(DdlRequest::Drop(drop)), .. }, _) => {
            // The name of a schema has no schema of its own.
            drop.names
                .iter()
                .all(|of| is_temporary(if of.schema.is_empty() { &of.name } else { &of.schema }))
        }
        Plan::Ddl(ddl, _) => ddl.replication().is_some() || ddl.temporary.is_some(),
        _ => prepared.access.relations.changes_only_temporary_tables,
    }
}
