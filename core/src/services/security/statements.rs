//! The audit records of statements that change the schema, roles, privileges or parameters, and
//! the output of the [statement audit](basalt_session::statement_audit).
//!
//! A statement is recorded on the instance that runs it, whether a client, a routine or a plugin
//! has issued it.

use basalt_base::{SqlError, SqlState};
use basalt_catalog::ddl::DdlRequest;
use basalt_catalog::ddl::replication_request::{ReplicationRequest, SubscriptionChange};
use basalt_parser::Stmt;
use basalt_plan::{Plan, Prepared};
use basalt_session::audit::{
    AuditEvent, AuditOutcome, AuditRecord, Issuer, PendingRecord, StatementReport, without_literals,
};
use basalt_session::{Call, SessionContext};

use super::state::SecurityState;
use crate::entry::clients::state::Clients;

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
        // In syntax that Basalt does not understand, a secret need not be a string constant.
        if matches!(error.state, SqlState::SyntaxError | SqlState::FeatureNotSupported) {
            return;
        }
        if context.settings.borrow().logs_all_statements() && context.statement_time.is_none() {
            let statement = &basalt_parser::normalize(sql);
            self.report_statement(
                clients,
                context,
                StatementReport::Logged { statement, parameters: None },
            );
        }
        let Some(log) = &self.audit else { return };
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

    /// Writes `report`, which is about a statement of `context`. Audit entries go to the audit log if
    /// there is one, and everything else to the server log.
    pub fn report_statement(
        &self,
        clients: &Clients,
        context: &SessionContext,
        report: StatementReport<'_>,
    ) {
        let issuer = issuer(clients, context);
        let Issuer { user, role, client, database, pid } = &issuer;
        let (user, role, client, database) = (&**user, &**role, client.as_deref(), &**database);
        let list = |values: &[Option<String>]| serde_json::json!(values).to_string();
        match (report, &self.audit) {
            (StatementReport::Audited(entry), Some(log)) => log.write_entry(&issuer, entry),
            (StatementReport::Audited(entry), None) => tracing::info!(
                audit_type = entry.audit_type,
                statement_id = entry.statement_id,
                substatement_id = entry.substatement_id,
                class = entry.class.name(),
                command = entry.command.as_str(),
                object_type = entry.object.as_ref().map(|(kind, _)| *kind),
                object_name = entry.object.as_ref().map(|(_, name)| name.as_str()),
                pid,
                user,
                role,
                client,
                database,
                rows = entry.rows,
                query_id = entry.query_id,
                statement = entry.statement.as_deref(),
                parameters = entry.parameters.as_deref().map(list),
                "audit"
            ),
            (StatementReport::Logged { statement, parameters }, _) => {
                let parameters = parameters.map(list);
                tracing::info!(
                    pid,
                    user,
                    role,
                    client,
                    database,
                    statement,
                    parameters,
                    "statement"
                );
            }
            (StatementReport::LargeChange { query_id, statement, rows }, _) => tracing::info!(
                rows,
                pid,
                user,
                role,
                client,
                database,
                query_id,
                statement,
                "a statement has changed many rows"
            ),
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
    let Issuer { user, role, client, database, pid } = issuer(clients, context);
    AuditRecord {
        event: AuditEvent::Statement { role, text: without_literals(sql) },
        outcome: AuditOutcome::of(error),
        user: Some(user),
        client,
        database: Some(database),
        pid,
    }
}

fn issuer(clients: &Clients, context: &SessionContext) -> Issuer {
    let values = &context.values;
    let pid = Some(values.backend_pid).filter(|pid| *pid != 0);
    let session = pid.and_then(|pid| clients.session(pid.cast_unsigned()));
    Issuer {
        user: context.settings.borrow().login_user().to_owned(),
        role: values.current_user.to_string(),
        client: session.and_then(|session| session.client_address()),
        database: values.database.to_string(),
        pid,
    }
}
