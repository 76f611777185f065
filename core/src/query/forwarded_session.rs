//! The description of a statement and its session as a [template](crate::transport::templates), and
//! their reconstruction on the instance to which the statement is forwarded.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::SessionValues;
use basalt_parser::SetScope;
use basalt_plan::{Plan, Prepared};
use basalt_session::settings::{LoginInfo, Settings};
use basalt_session::{
    Call, Channels, Interrupt, SessionContext, Transaction, depends_on_schema, session_values,
};
use basalt_types::{Datum, SqlType, binary_format};
use bytes::Bytes;

use super::planning::prepare_long;
use crate::errors::starting;
use crate::message::{ForwardedStatement, StatementTemplate};
use crate::readiness::wait_for_known_catalog;
use crate::state::{InstanceHandle, State};
use crate::transport::templates::{ResolvedTemplate, SentTemplates};
use crate::wait::boxed;

/// Returns the template of `call`, with its handle in `sent` if it has one.
pub fn template_of(
    sent: &mut SentTemplates,
    Call { prepared, context, .. }: &Call<'_>,
) -> (Option<u64>, Arc<StatementTemplate>) {
    let SessionValues { session_user, current_user, .. } = &context.values;
    let session_user = (session_user != current_user).then_some(&**session_user);
    let settings = context.settings.borrow();
    let (changed, result_types) = (settings.changed(), hash_result_types(prepared));
    let definitions = &prepared.access.relations.definitions;
    let is_match = |known: &StatementTemplate| {
        // Name every field, so that a new one cannot be left out of the comparison.
        let StatementTemplate {
            user,
            session_user: known_session_user,
            database,
            sql,
            parameter_types,
            search_path,
            settings: known_settings,
            is_hot_standby,
            definitions: known_definitions,
            result_types: known_result_types,
        } = known;
        (*user, *database, *is_hot_standby)
            == (context.user, context.database, settings.is_hot_standby())
            && known_session_user.as_deref() == session_user
            && **sql == *prepared.text
            && *parameter_types == prepared.params
            && **search_path == *context.search_path
            && *known_settings == changed
            && (known_definitions, *known_result_types) == (definitions, result_types)
    };
    if let Some((handle, template)) = sent.find(prepared.query_id, is_match) {
        return (Some(handle), template);
    }
    let template = Arc::new(StatementTemplate {
        user: context.user,
        session_user: session_user.map(str::to_owned),
        database: context.database,
        sql: prepared.text.to_string(),
        parameter_types: prepared.params.clone(),
        search_path: context.search_path.to_vec(),
        settings: changed,
        is_hot_standby: settings.is_hot_standby(),
        definitions: definitions.clone(),
        result_types,
    });
    (sent.insert(prepared.query_id, template.clone()), template)
}

/// Returns an FNV-1a hash of the OIDs of the result types of `prepared`.
fn hash_result_types(prepared: &Prepared) -> u32 {
    let oids =
        prepared.columns.iter().flat_map(|all| all.iter()).map(|column| column.ty.info().oid);
    oids.fold(0x811c_9dc5, |hash, oid| (hash ^ oid).wrapping_mul(0x0100_0193))
}

/// A forwarded statement that is ready to execute.
pub struct ResolvedStatement {
    pub context: SessionContext,
    pub prepared: Arc<Prepared>,
    pub params: Vec<Datum>,
}

/// Reconstructs the session of a forwarded statement and plans it, first catching up with the ring
/// if the sender's catalog is newer.
///
/// # Errors
/// [`SqlError::table_changed`] if the plan uses other definitions than the sender's, because the
/// client relies on the sender's column descriptions. [`SqlError::other_release`] if the sender
/// has inferred other result types, or has accepted syntax that this instance does not.
pub async fn resolve(
    instance: &InstanceHandle,
    forwarded: &ForwardedStatement,
    interrupt: &Interrupt,
) -> SqlResult<ResolvedStatement> {
    let template = forwarded.template.as_deref();
    let template = template.ok_or_else(|| SqlError::internal("the statement has no template"))?;
    let params = decode_parameters(&template.parameter_types, &forwarded.parameters)?;
    let renewed = wait_for_known_catalog(instance, interrupt).await;
    interrupt.check()?;
    // Report a retryable error, because a leader with a stale catalog will soon transfer
    // leadership.
    renewed.map_err(|_| SqlError::table_changed())?;
    let (resolved, context) = {
        let state = &mut *instance.borrow_mut();
        if let Some((resolved, prepared)) = remembered(state, forwarded) {
            state.env.collector.metrics.plan_cache_hits += 1;
            let context = session_context(state, forwarded, template, resolved)?;
            return Ok(ResolvedStatement { context, prepared, params });
        }
        let resolved = resolve_session(state, template)?;
        (resolved.clone(), session_context(state, forwarded, template, resolved)?)
    };
    let (sql, types) = (&template.sql, &template.parameter_types);
    let attempt = instance.borrow_mut().prepare_in_turn(&context, sql, types);
    let planned = match attempt {
        Some(planned) => planned,
        None => boxed(|| prepare_long(instance, &context, sql, types, interrupt)).await,
    };
    let prepared = check_plan(planned, template)?;
    if let Some(place) = instance.borrow_mut().rpc.received_templates.resolved(forwarded)
        && !matches!(prepared.plan, Plan::Ddl(..) | Plan::Session(_))
    {
        *place = Some(ResolvedTemplate { plan: Arc::downgrade(&prepared), ..resolved });
    }
    Ok(ResolvedStatement { context, prepared, params })
}

/// Decodes the binary `values` of parameters that have these `types`. `None` is NULL.
pub fn decode_parameters(types: &[SqlType], values: &[Option<Bytes>]) -> SqlResult<Vec<Datum>> {
    let decode = |(ty, value): (&SqlType, &Option<Bytes>)| {
        value.as_ref().map_or(Ok(Datum::Null), |bytes| binary_format::decode(*ty, bytes))
    };
    types.iter().zip(values).map(decode).collect()
}

/// Returns the session and plan of an earlier execution of `forwarded`, if they are still valid.
/// Roles, privileges and databases cannot change without a new version of the catalog.
fn remembered(
    state: &mut State,
    forwarded: &ForwardedStatement,
) -> Option<(ResolvedTemplate, Arc<Prepared>)> {
    // Planning also checks whether the statement may run during a restore.
    let ring =
        &state.replicas.ring.as_ref().filter(|ring| ring.state.slots.restore.is_none())?.state;
    let resolved = state.rpc.received_templates.resolved(forwarded)?.as_ref()?;
    let plan =
        resolved.plan.upgrade().filter(|_| resolved.catalog_version == ring.catalog.version)?;
    Some((resolved.clone(), plan))
}

fn resolve_session(state: &State, template: &StatementTemplate) -> SqlResult<ResolvedTemplate> {
    let catalog = &state.replicas.ring.as_ref().ok_or_else(starting)?.state.catalog;
    let Some(user) = catalog.users.get(template.user) else {
        return Err(SqlError::new(SqlState::UndefinedObject, "the user was dropped"));
    };
    let database = catalog.databases.get(template.database).ok_or_else(SqlError::table_changed)?;
    let session_user = template.session_user.as_deref().unwrap_or(&user.name);
    let is_superuser = user.is_superuser();
    let mut settings = Settings::new(&LoginInfo { user: session_user, superuser: is_superuser });
    for (name, value) in &template.settings {
        match name.as_str() {
            "session_authorization" => continue,
            // Skip the membership check, because the template's user determines the privileges.
            "role" => settings.allow_role(value),
            _ => {}
        }
        // The session was allowed to change its settings, although its current user may not be.
        settings.set_superuser(true);
        settings.set_text(SetScope::Session, name, value)?;
    }
    if template.is_hot_standby {
        settings.enter_hot_standby();
    }
    settings.set_superuser(is_superuser);
    settings.set_ctype(catalog.databases.ctype(template.database));
    let values = SessionValues {
        session_user: session_user.into(),
        database: database.name.as_str().into(),
        ..session_values(&user.name.as_str().into(), 0, settings.text_style())
    };
    Ok(ResolvedTemplate {
        catalog_version: catalog.version,
        is_superuser,
        values,
        search_path: template.search_path.as_slice().into(),
        settings,
        plan: Weak::new(),
    })
}

fn session_context(
    state: &State,
    forwarded: &ForwardedStatement,
    template: &StatementTemplate,
    resolved: ResolvedTemplate,
) -> SqlResult<SessionContext> {
    let catalog = &state.replicas.ring.as_ref().ok_or_else(starting)?.state.catalog;
    let (pid, session_user) = (forwarded.backend_pid, &resolved.values.session_user);
    let memory = state.memory.budgets.guest(catalog, pid, template.user, session_user);
    let transaction =
        |progress| Rc::new(Transaction::from_progress(state.replicas.own_group(), progress));
    Ok(SessionContext {
        memory,
        user: template.user,
        superuser: resolved.is_superuser,
        database: template.database,
        values: SessionValues { backend_pid: forwarded.backend_pid, ..resolved.values },
        search_path: resolved.search_path,
        settings: Rc::new(RefCell::new(resolved.settings)),
        objects: Rc::default(),
        sequences: Rc::new(RefCell::new(forwarded.sequences.clone().unwrap_or_default())),
        channels: Rc::new(Channels::remote(forwarded.channels.clone())),
        reads: Rc::default(),
        routines: Rc::default(),
        is_remote: true,
        statement_time: forwarded.statement_time,
        transaction: forwarded.transaction.map(transaction),
    })
}

/// Returns the plan that was `planned` for `template`, if it agrees with the sender's.
fn check_plan(
    planned: SqlResult<Arc<Prepared>>,
    template: &StatementTemplate,
) -> SqlResult<Arc<Prepared>> {
    match planned {
        Ok(prepared) if prepared.access.relations.definitions == template.definitions => {
            let is_same = hash_result_types(&prepared) == template.result_types;
            is_same.then_some(prepared).ok_or_else(SqlError::other_release)
        }
        Err(error) if !depends_on_schema(&error) => match error.state {
            SqlState::SyntaxError | SqlState::FeatureNotSupported => Err(SqlError::other_release()),
            _ => Err(error),
        },
        _ => {
            basalt_runtime::sometimes!("statement: sender has a different catalog");
            Err(SqlError::table_changed())
        }
    }
}
