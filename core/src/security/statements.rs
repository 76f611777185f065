//! The audit records of statements that change the schema, roles, privileges or parameters.
//!
//! A statement is recorded on the instance that runs it, whether a client, a routine or a plugin
//! has issued it.

use basalt_base::{SqlError, SqlState};
use basalt_catalog::ddl::DdlRequest;
use basalt_catalog::ddl::replication_request::{ReplicationRequest, SubscriptionChange};
use basalt_parser::Stmt;
use basalt_plan::{Plan, Prepared};
use basalt_session::audit::{
    AuditEvent, AuditOutcome, AuditRecord, PendingRecord, without_literals,
};
use basalt_session::{Call, SessionContext};

use super::state::SecurityState;
use crate::clients::state::Clients;

/// Returns whether an execution of `prepared` is recorded.
fn is_audited(prepared: &Prepared) -> bool {
    match &prepared.plan {
        // A statement that fires triggers runs again without them.
        Plan::Ddl(..) | Plan::Access(_) if prepared.procedural.is_some() => false,
        Plan::Ddl(ddl, _) => match (&ddl.request, ddl.replication()) {
            // This is one step of a plugin statement, which is recorded as a whole.
            (Some(DdlRequest::Plugin(_)), _) => false,
            (_, Some(ReplicationRequest::Subscription(request))) => {
                !matches!(request.change, SubscriptionChange::Report { .. })
            }
            _ => true,
        },
        Plan::Access(_) | Plan::AlterSystem(_) | Plan::Plugin(_) => true,
        _ => false,
    }
}

/// Returns whether `prepared` replaces the rows of a materialized view.
fn is_refresh(prepared: &Prepared) -> bool {
    let Plan::Ddl(ddl, _) = &prepared.plan else { return false };
    ddl.populate.as_ref().is_some_and(|filling| filling.clear.is_some())
}

impl SecurityState {
    /// Records that `call` has ended with `error`, or has succeeded for `None`. `completed_before`
    /// is the number of statements that its transaction had completed when it began.
    pub fn audit_execution(
        &self,
        clients: &Clients,
        call: &Call<'_>,
        completed_before: Option<u64>,
        error: Option<&SqlError>,
    ) {
        let Some(log) = self.audit.as_ref().filter(|_| is_audited(call.prepared)) else {
            return;
        };
        let record = statement_record(clients, call.context, &call.prepared.text, error);
        // A statement that has changed nothing, such as `DROP … IF EXISTS`, has nothing to commit.
        match call.context.transaction.as_deref() {
            Some(own) if error.is_none() && Some(own.completed_statements()) > completed_before => {
                let pending = PendingRecord::new(log.clone(), record);
                own.audit_records.borrow_mut().push((own.completed_statements(), pending));
            }
            // The rows are replaced after this step, which can still fail or be rolled back.
            _ if error.is_none() && is_refresh(call.prepared) => {}
            _ => log.write(&record),
        }
    }

    /// Records that planning has rejected `sql` with `error`, for example for lack of a privilege.
    pub fn audit_rejection(
        &self,
        clients: &Clients,
        context: &SessionContext,
        sql: &str,
        error: &SqlError,
    ) {
        let Some(log) = &self.audit else { return };
        // In syntax that Basalt does not understand, a secret need not be a string constant.
        if matches!(error.state, SqlState::SyntaxError | SqlState::FeatureNotSupported) {
            return;
        }
        let Ok(Some(parsed)) = basalt_parser::parse_cached(sql) else { return };
        if let Stmt::Ddl(_)
        | Stmt::Definition(..)
        | Stmt::Access(_)
        | Stmt::AlterSystem(_)
        | Stmt::Plugin(_) = parsed.stmt
        {
            log.write(&statement_record(clients, context, sql, Some(error)));
        }
    }

    /// Records that the replication `command`, or its SQL function, has ended with `error` for the
    /// slot `name`. Slots are not transactional, so the outcome is final.
    pub fn audit_slot(
        &self,
        clients: &Clients,
        context: &SessionContext,
        command: &str,
        name: &str,
        error: Option<&SqlError>,
    ) {
        let Some(log) = &self.audit else { return };
        let text = format!("{command} {}", basalt_types::quote_identifier(name));
        log.write(&statement_record(clients, context, &text, error));
    }
}

fn statement_record(
    clients: &Clients,
    context: &SessionContext,
    sql: &str,
    error: Option<&SqlError>,
) -> AuditRecord {
    let values = &context.values;
    let pid = Some(values.backend_pid).filter(|pid| *pid != 0);
    let session = pid.and_then(|pid| clients.session(pid.cast_unsigned()));
    let (role, text) = (values.current_user.to_string(), without_literals(sql));
    AuditRecord {
        event: AuditEvent::Statement { role, text },
        outcome: AuditOutcome::of(error),
        user: Some(context.settings.borrow().login_user().to_owned()),
        client: session.and_then(|session| session.client_address()),
        database: Some(values.database.to_string()),
        pid,
    }
}
