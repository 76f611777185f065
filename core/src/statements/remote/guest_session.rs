//! Guest sessions: the session and the plan that a leader keeps for each
//! [statement handle](crate::context::transport::statement_handles).
//!
//! The sender describes a statement and its session as a template. The recipient builds a session
//! from it once per version of the catalog. All sessions of the sender that have the same user and
//! settings share that guest, and a request replaces only the parts that differ between executions.

use std::rc::Rc;
use std::sync::{Arc, Weak};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::Budget;
use basalt_expr::{SessionUse, SessionValues};
use basalt_parser::SetScope;
use basalt_plan::{Plan, Prepared};
use basalt_session::settings::{LoginInfo, Settings};
use basalt_session::{
    Call, Channels, Interrupt, SessionContext, Transaction, depends_on_schema, session_values,
};
use basalt_types::SqlType;

use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::statement_handles::{
    ReceivedTemplates, ResolvedTemplate, SentTemplates,
};
use crate::foundations::errors::starting;
use crate::foundations::message::{
    Execute, ForwardedStatement, ShortList, StatementTemplate, list_of,
};
use crate::services::memory::state::budgets::Budgets;
use crate::services::readiness::wait_for_known_catalog;
use crate::services::wait::{self, boxed};
use crate::statements::query::planning::{needs_routine_context, prepare_long};
use crate::transactions::txn::commit::{roll_back_in_slices, try_roll_back};

/// The cost of routing, resolving or starting one of several statements, as a number of rows in a
/// time slice.
pub(super) const STATEMENT_ROWS: usize = 16;

/// Returns the template of `call`, with its handle in `sent` if it has one.
pub fn template_of(
    sent: &mut SentTemplates,
    Call { prepared, context, .. }: &Call<'_>,
) -> (Option<u64>, Arc<StatementTemplate>) {
    let SessionValues { session_user, current_user, .. } = &context.values;
    let session_user = (session_user != current_user).then_some(&**session_user);
    let settings = context.settings.borrow();
    let result_types = hash_result_types(prepared);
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
            && SqlType::are_identical(parameter_types, &prepared.params)
            && **search_path == *context.search_path
            && settings.has_changes(known_settings)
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
        settings: settings.changed().into(),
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

/// The session of a request, and the generic plan of each of its statements.
pub struct Resolved {
    pub context: Rc<SessionContext>,
    pub plans: ShortList<Arc<Prepared>>,
}

/// Builds the session of `request` and plans its statements, after rolling back the statements that
/// its transaction has abandoned, and catching up with the ring if the sender's catalog is newer.
///
/// # Errors
/// [`SqlError::table_changed`] if a plan uses other definitions than the sender's, because the
/// client relies on the sender's column descriptions. [`SqlError::other_release`] if the sender
/// has inferred other result types, or has accepted syntax that this instance does not.
pub async fn resolve(
    instance: &InstanceHandle,
    request: &Execute,
    interrupt: &Interrupt,
) -> SqlResult<Resolved> {
    if let Some(progress) = request.transaction.filter(|_| request.follower.is_none()) {
        roll_back_in_slices(instance, progress).await;
    }
    let (mut context, mut plans) = (None, ShortList::new());
    for forwarded in &request.statements {
        if context.is_some() {
            charge_statement(instance).await;
        }
        let is_behind = instance.borrow().replicas.is_catalog_behind();
        let renewed = if is_behind {
            boxed(|| wait_for_known_catalog(instance, interrupt)).await
        } else {
            Ok(())
        };
        interrupt.check()?;
        // Report a retryable error, because a leader with a stale catalog will soon transfer
        // leadership.
        renewed.map_err(|_| SqlError::table_changed())?;
        let known = remembered(&mut instance.borrow_mut(), request, forwarded);
        let (session, prepared) = match known {
            Some(known) => known,
            None => boxed(|| plan(instance, request, forwarded, interrupt)).await?,
        };
        context.get_or_insert(session);
        plans.push(prepared);
    }
    Ok(Resolved { context: context.expect("a request has a statement"), plans })
}

/// Returns the result of [`resolve`], or `None` if that would have to wait, to plan or to fail.
#[inline]
pub fn try_resolve(state: &mut State, request: &Execute) -> Option<Resolved> {
    if state.replicas.is_catalog_behind()
        || request.transaction.is_some_and(|progress| !try_roll_back(state, progress))
    {
        return None;
    }
    let (first, others) = request.statements.split_first()?;
    let (context, prepared) = remembered(state, request, first)?;
    let mut plans = list_of(prepared);
    for forwarded in others {
        plans.push(current_plan(&state.replicas, &mut state.rpc.received_templates, forwarded)?.1);
    }
    Some(Resolved { context, plans })
}

/// Charges one of several statements to the turn, and yields if that ends its time slice.
pub async fn charge_statement(instance: &InstanceHandle) {
    instance.borrow().env.scheduler.rows_this_turn.update(|rows| rows + STATEMENT_ROWS);
    wait::yield_if_slice_spent(instance).await;
}

/// Builds the session of `request` from the template of its statement `forwarded` and plans that,
/// and remembers both. Has the errors of [`resolve`].
async fn plan(
    instance: &InstanceHandle,
    request: &Execute,
    forwarded: &ForwardedStatement,
    interrupt: &Interrupt,
) -> SqlResult<(Rc<SessionContext>, Arc<Prepared>)> {
    let template = forwarded.template.as_deref();
    let template = template.ok_or_else(|| SqlError::internal("the statement has no template"))?;
    let (resolved, context) = {
        let state = &*instance.borrow();
        let (resolved, budgets) = (resolve_session(state, template)?, &state.memory.budgets);
        let mut context = new_session(template, &resolved, budgets.instance.clone());
        enter_execution(&state.replicas, budgets, &mut context, request)?;
        (resolved, context)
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
    Ok((Rc::new(context), prepared))
}

/// Returns the session and plan of an earlier execution of `forwarded`, if they are still valid.
fn remembered(
    state: &mut State,
    request: &Execute,
    forwarded: &ForwardedStatement,
) -> Option<(Rc<SessionContext>, Arc<Prepared>)> {
    let template = forwarded.template.as_deref()?;
    let State { env, replicas, rpc, memory, .. } = state;
    let (resolved, plan) = current_plan(replicas, &mut rpc.received_templates, forwarded)?;
    env.collector.metrics.plan_cache_hits += 1;
    // A follower's session remembers its read index, which another session must not use.
    let is_reusable = request.follower.is_none() && keeps_session(&plan);
    let idle = resolved.guest.take().filter(|guest| {
        is_reusable
            && Rc::strong_count(guest) == 1
            && guest.settings.borrow().version() == resolved.settings.version()
            && !basalt_runtime::buggify!("statement: a guest session is evicted")
    });
    let mut context = idle.unwrap_or_else(|| {
        Rc::new(new_session(template, resolved, memory.budgets.instance.clone()))
    });
    let guest = Rc::get_mut(&mut context).expect("no other execution uses the session");
    enter_execution(replicas, &memory.budgets, guest, request).ok()?;
    resolved.guest = is_reusable.then(|| context.clone());
    Some((context, plan))
}

/// Returns the resolved template of `forwarded` and its plan, if they are still valid. Roles,
/// privileges and databases cannot change without a new version of the catalog.
#[inline]
pub(super) fn current_plan<'t>(
    replicas: &Replicas,
    templates: &'t mut ReceivedTemplates,
    forwarded: &ForwardedStatement,
) -> Option<(&'t mut ResolvedTemplate, Arc<Prepared>)> {
    // Planning also checks whether the statement may run during a restore.
    let ring = &replicas.ring.as_ref().filter(|ring| ring.state.slots.restore.is_none())?.state;
    let resolved = templates.resolved(forwarded)?.as_mut()?;
    let plan =
        resolved.plan.upgrade().filter(|_| resolved.catalog_version == ring.catalog.version)?;
    Some((resolved, plan))
}

/// Returns whether an execution of `prepared` changes no part of its session other than those that
/// [`enter_execution`] replaces, so that the next execution can use the same session.
fn keeps_session(prepared: &Prepared) -> bool {
    let effects = &prepared.access.effects;
    effects.session_use != Some(SessionUse::Changes)
        && !effects.notifies
        && !effects.reads_channels
        && !needs_routine_context(prepared)
}

fn resolve_session(state: &State, template: &StatementTemplate) -> SqlResult<ResolvedTemplate> {
    let catalog = &state.replicas.ring.as_ref().ok_or_else(starting)?.state.catalog;
    let Some(user) = catalog.users.get(template.user) else {
        let message = format!("role with OID {} does not exist", template.user.0);
        return Err(SqlError::new(SqlState::UndefinedObject, message));
    };
    let database = catalog.databases.get(template.database).ok_or_else(SqlError::table_changed)?;
    let session_user = template.session_user.as_deref().unwrap_or(&user.name);
    let is_superuser = user.is_superuser();
    let mut settings = Settings::new(&LoginInfo { user: session_user, superuser: is_superuser });
    for (name, value) in template.settings.iter() {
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
    // The current user differs from the selected one if the statement runs as an object's owner.
    let selected = catalog.users.by_name(settings.role().unwrap_or(session_user));
    let selected = selected.unwrap_or(user);
    settings.set_superuser(selected.is_superuser());
    if selected.id != user.id {
        settings = settings.restricted(is_superuser);
    }
    settings.set_locale(catalog.databases.locale(template.database));
    settings.set_instance(state.env.config.settings());
    settings.make_values_local();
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
        guest: None,
    })
}

/// Returns a session for `template`, which is charged to `memory` until [`enter_execution`].
fn new_session(
    template: &StatementTemplate,
    resolved: &ResolvedTemplate,
    memory: Rc<Budget>,
) -> SessionContext {
    let (values, settings) = (resolved.values.clone(), resolved.settings.clone());
    SessionContext {
        superuser: resolved.is_superuser,
        database: template.database,
        search_path: resolved.search_path.clone(),
        is_remote: true,
        channels: Rc::new(Channels::remote(Vec::new(), false)),
        ..SessionContext::detached(template.user, values, settings, memory)
    }
}

/// Gives `context` the parts of the sender's session that differ between executions.
fn enter_execution(
    replicas: &Replicas,
    budgets: &Budgets,
    context: &mut SessionContext,
    request: &Execute,
) -> SqlResult<()> {
    let forwarded = &request.session;
    let catalog = &replicas.ring.as_ref().ok_or_else(starting)?.state.catalog;
    let pid = forwarded.backend_pid;
    context.memory = budgets.guest(catalog, pid, context.user, &context.values.session_user);
    context.memory.set_temp_file_limit(context.settings.borrow().temp_file_limit());
    context.values.backend_pid = pid;
    context.sequences.replace(forwarded.sequences.clone().unwrap_or_default());
    if !forwarded.channels.is_empty() || forwarded.may_notify {
        let channels = Channels::remote(forwarded.channels.clone(), forwarded.may_notify);
        context.channels = Rc::new(channels);
    }
    context.statement_time = forwarded.statement_time;
    let group = replicas.own_group();
    match (request.transaction, context.transaction.as_mut().and_then(Rc::get_mut)) {
        (Some(progress), Some(idle)) => idle.replace_from_progress(group, progress),
        (Some(progress), None) => {
            context.transaction = Some(Rc::new(Transaction::from_progress(group, progress)));
        }
        (None, _) => context.transaction = None,
    }
    Ok(())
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
