//! The entry points of statements that change the catalog or the cluster's parameters. They choose
//! the transactions in which a [statement](super::statement) runs, and build its response.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::DdlRequest;
use basalt_catalog::ddl::replication_request::ReplicationRequest;
use basalt_cluster::RingEntry;
use basalt_cluster::parameters::READ_ONLY;
use basalt_plan::{Ddl, Plan, Prepared};
use basalt_session::{Call, CommandCompletion, Notice, SessionContext, Tag, write_command};

use super::draft_steps::{timeout_option, wait_deadline};
use super::statement::{Scope, apply, apply_and_commit};
use super::{commit, roles_and_parameters};
use crate::context::read_only::is_read_only_for;
use crate::context::state::InstanceHandle;
use crate::foundations::errors::starting;
use crate::services::rpc::broadcast;
use crate::services::rpc::propose::propose;
use crate::transactions::txn;

/// Executes `ALTER SYSTEM`, which is not transactional.
pub async fn alter_system(
    instance: &InstanceHandle,
    call: &Call<'_>,
) -> SqlResult<CommandCompletion> {
    let (entries, deadline) = {
        let state = instance.borrow();
        let (Plan::AlterSystem(stmt), Some(ring)) = (&call.prepared.plan, &state.replicas.ring)
        else {
            return Err(starting());
        };
        let entries =
            roles_and_parameters::alter_system_entries(&ring.state, call.context.user, stmt)?;
        (entries, state.env.leader_wait_deadline())
    };
    let sets_read_only = entries
        .iter()
        .any(|entry| matches!(entry, RingEntry::SetConfig { key, .. } if key == READ_ONLY));
    for entry in entries {
        propose(instance, call.interrupt, &entry, deadline).await?;
    }
    broadcast::wait_for_propagation(instance, commit::propagation_deadline(instance)).await;
    if sets_read_only {
        Box::pin(fence_writes(instance, call)).await?;
    }
    Ok(CommandCompletion { tag: Tag { command: "ALTER SYSTEM", rows: None }, notices: Vec::new() })
}

/// If the cluster is [read-only](crate::context::read_only), waits until no client's write can
/// commit any more.
async fn fence_writes(instance: &InstanceHandle, call: &Call<'_>) -> SqlResult<()> {
    if !is_read_only_for(&instance.borrow().replicas, call.context) {
        return Ok(());
    }
    let request = DdlRequest::Replication(Box::new(ReplicationRequest::FenceWrites));
    let plan = Plan::Ddl(Ddl::new("ALTER SYSTEM", request), Default::default());
    let prepared = &Arc::new(Prepared { plan, ..Prepared::clone(call.prepared) });
    let databases = {
        let state = instance.borrow();
        state.replicas.ring.as_ref().ok_or_else(starting)?.state.catalog.databases.clone()
    };
    for def in databases.iter().filter(|def| !databases.objects(def.id).tables.is_empty()) {
        let context = &SessionContext { database: def.id, ..call.context.clone() };
        execute(instance, &Call { prepared, context, ..*call }).await.map_err(|error| {
            error.with_hint(
                "The parameter is set, but earlier writes may still commit. Repeat the statement.",
            )
        })?;
    }
    Ok(())
}

/// Executes a statement that changes the schema, roles or privileges. Outside a transaction block,
/// it runs in a transaction of its own, which is retried after a conflict.
pub async fn execute(instance: &InstanceHandle, call: &Call<'_>) -> SqlResult<CommandCompletion> {
    let requested_end = timeout_option(call).map(|_| wait_deadline(instance, call));
    let mut messages = match &call.context.transaction {
        Some(transaction) => {
            let done = transaction.completed_statements();
            // An event trigger may have changed the catalog before the command.
            let is_sole = call.context.routines.is_sole_command.take() && !transaction.has_draft();
            let scope = if is_sole { Scope::Statement } else { Scope::Block };
            let applied = apply(instance, call, transaction, scope).await;
            applied.inspect_err(|_| {
                transaction.roll_back_to(done);
                txn::commit::rollback_to_savepoint(instance, transaction);
            })?
        }
        None => apply_and_commit(instance, call).await?,
    };
    let Plan::Ddl(ddl, options) = &call.prepared.plan else {
        let command = write_command(&call.prepared.plan).unwrap_or_default();
        let notices = messages.into_iter().map(|message| match message.state {
            SqlState::SuccessfulCompletion => Notice { severity: "NOTICE", message },
            _ => Notice::warning(message),
        });
        let tag = Tag { command, rows: None };
        return Ok(CommandCompletion { tag, notices: notices.collect() });
    };
    let skipped =
        ddl.notices.iter().map(|text| SqlError::new(SqlState::SuccessfulCompletion, text));
    messages.splice(0..0, skipped);
    let mut warnings = ddl.warnings();
    if call.context.transaction.is_none() {
        let deadline = requested_end.unwrap_or_else(|| wait_deadline(instance, call));
        warnings.extend(
            broadcast::wait_applied_option(instance, call.interrupt, options.wait, deadline).await,
        );
    }
    let notices = messages.into_iter().map(|message| match message.state {
        SqlState::Warning => Notice::warning(message),
        _ => Notice { severity: "NOTICE", message },
    });
    let warnings =
        warnings.into_iter().map(|text| Notice::warning(SqlError::new(SqlState::Warning, text)));
    let tag = Tag { command: ddl.tag, rows: None };
    Ok(CommandCompletion { tag, notices: notices.chain(warnings).collect() })
}
