//! A `CALL` from an instance whose tier does not run the procedure's service.
//!
//! A shard-aware driver connects to the instances that store the rows, while the service may run in
//! a compute tier. An autocommit call is then sent to an instance of that tier, which runs it as a
//! transaction of its own. The catalog does not say which service registers a procedure, so the
//! sender tries the plugin's tiers in turn.
//!
//! Unlike a [routed call](crate::call::routed), the transaction may span replica sets. Its
//! result is not logged, so a lost response leaves the outcome unknown.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{DatabaseId, GroupId, InstanceId, SqlError, SqlResult, SqlState, wire_struct};
use basalt_plan::CallPlan;
use basalt_session::{Call, Interrupt, RoutineState};
use basalt_types::Datum;
use basalt_types::function_def::{FunctionBody, FunctionDef};
use bytes::Bytes;

use super::admission::Lookup;
use super::procedure::{self, plugin_of, service_tiers};
use super::{invoke, rpc};
use crate::errors::{outcome_unknown, starting};
use crate::message::plugin::{CallRequest, PluginRequest};
use crate::message::{RequestKind, ResponseKind};
use crate::readiness;
use crate::routine::payload::{decode, encode};
use crate::routine::routine_context::RoutineContext;
use crate::rpc::client;
use crate::state::{InstanceHandle, State};
use crate::transport::pending_requests::RpcOutcome;
use crate::wait;

/// The result of a call that has committed.
pub struct CallResult {
    pub outputs: Vec<Datum>,
    pub notices: Vec<SqlError>,
}

wire_struct!(CallResult { outputs, notices });

/// Returns whether only another tier could run the procedure `def`.
pub fn is_needed(state: &State, def: &FunctionDef) -> bool {
    def.body == FunctionBody::Plugin
        && service_tiers(state, def).any(|tier| *tier != state.env.config.tier)
        && matches!(procedure::find(state, def), Lookup::Missing)
}

/// Runs an autocommit call in another tier. Returns `None` if no tier has the procedure.
///
/// # Errors
/// The procedure's error, `57P03` if no instance can be reached, or `08007` if the outcome is
/// unknown.
pub async fn send(
    instance: &InstanceHandle,
    call: &Call<'_>,
    plan: &CallPlan,
    arguments: &[Datum],
) -> SqlResult<Option<CallResult>> {
    let (def, arguments) = (&*plan.procedure, encode(&arguments.to_vec()));
    rpc::check_size(&arguments)?;
    let (mut tiers, index, deadline) = {
        let state = instance.borrow();
        let others = service_tiers(&state, def).filter(|tier| **tier != state.env.config.tier);
        let tiers: BTreeSet<String> = others.cloned().collect();
        (
            tiers,
            state.replicas.ring.as_ref().ok_or_else(starting)?.applied,
            state.env.leader_wait_deadline(),
        )
    };
    let is_read_only = call.context.settings.borrow().read_only();
    let database = call.context.database;
    procedure::check_database(&instance.borrow(), def, database)?;
    let request = CallRequest { database, procedure: def.oid, arguments, is_read_only, index };
    while !tiers.is_empty() {
        call.interrupt.check()?;
        if instance.borrow().env.now.mono >= deadline {
            let message =
                format!("no instance that runs procedure {} is reachable", def.signature());
            return Err(SqlError::new(SqlState::CannotConnectNow, message));
        }
        let Some((to, tier)) = choose(&mut instance.borrow_mut(), def, &tiers) else {
            wait::pause(instance).await;
            continue;
        };
        let kind = RequestKind::Plugin(Box::new(PluginRequest::Call(request.clone())));
        let (group, interrupt) = (GroupId::RING, call.interrupt);
        match client::call_instance_interruptible(instance, to, group, kind, deadline, interrupt)
            .await
        {
            Some(RpcOutcome::Response(ResponseKind::Payload(result))) => {
                match decode(result).map_err(|_| outcome_unknown())? {
                    Some(result) => return Ok(Some(result)),
                    None => drop(tiers.remove(&tier)),
                }
            }
            Some(RpcOutcome::Response(ResponseKind::Failed(error))) => {
                let cause = interrupt.check().err();
                return Err(cause
                    .filter(|_| error.state == SqlState::QueryCanceled)
                    .unwrap_or(error));
            }
            Some(RpcOutcome::NotExecuted | RpcOutcome::Response(ResponseKind::NotLeader(_))) => {
                wait::pause(instance).await;
            }
            _ => return Err(outcome_unknown()),
        }
    }
    Ok(None)
}

/// Returns a random online instance of `tiers` and its tier. Prefers one on which no service of the
/// plugin of `def` is failing.
fn choose(
    state: &mut State,
    def: &FunctionDef,
    tiers: &BTreeSet<String>,
) -> Option<(InstanceId, String)> {
    let (plugin, ring) = (plugin_of(state, def)?.to_owned(), &state.replicas.ring.as_ref()?.state);
    let (failing, healthy): (Vec<_>, Vec<_>) = ring.online_in(tiers).partition(|routine_context| {
        let failing = ring.failing_services.get(&(routine_context.id, plugin.clone()));
        failing.is_some_and(|services| !services.is_empty())
    });
    let hosts = if healthy.is_empty() { failing } else { healthy };
    let chosen = state.env.rng.choose(&hosts)?;
    Some((chosen.id, chosen.tier.clone()))
}

/// Runs `request` for another instance. The response is an encoded [`CallResult`], an encoded
/// `None` if this tier does not have the procedure, or `NotLeader` if the sender should try again.
pub async fn serve(
    instance: &InstanceHandle,
    request: CallRequest,
    interrupt: &Interrupt,
) -> SqlResult<ResponseKind> {
    let find = || procedural_procedure(&instance.borrow(), request.database, request.procedure);
    // The procedure or the placement of its service may be new to this instance.
    let deadline = instance.borrow().env.leader_wait_deadline();
    let is_behind =
        find().is_none() && !readiness::wait_ring_applied(instance, request.index, deadline).await;
    if is_behind || instance.borrow().plugins.is_closing {
        return Ok(ResponseKind::NotLeader(None));
    }
    let Some(def) = find() else { return Ok(ResponseKind::Payload(encode(&None::<CallResult>))) };
    let arguments: Vec<Datum> = decode(request.arguments)?;
    let context = {
        let state = instance.borrow();
        // The handler runs with the context of its own version, whatever the dialect of this one.
        invoke::new_context(&state, plugin_of(&state, &def).unwrap_or_default(), true)?
    };
    let routines = RoutineState { is_read_only: request.is_read_only, ..RoutineState::default() };
    RoutineContext::run(instance, interrupt, context, |routine_context| {
        let mut retries = routine_context.retry_policy();
        loop {
            routine_context.begin(false);
            routine_context.transaction()?.routines.set(routines);
            let error = match attempt(routine_context, &def, &arguments) {
                Ok(result) => return Ok(ResponseKind::Payload(result)),
                Err(error) => routine_context.abort(error),
            };
            routine_context.notices.clear();
            routine_context.retry(error, &mut retries)?;
        }
    })
    .await
}

/// Returns the plugin procedure `oid`, unless no service in this instance's tier registers it.
fn procedural_procedure(state: &State, database: DatabaseId, oid: u32) -> Option<Arc<FunctionDef>> {
    let def = state
        .replicas
        .ring
        .as_ref()?
        .state
        .catalog
        .databases
        .objects(database)
        .functions
        .by_oid(oid)?;
    let is_procedural =
        def.body == FunctionBody::Plugin && !matches!(procedure::find(state, def), Lookup::Missing);
    is_procedural.then(|| def.clone())
}

/// Runs the procedure `def` once, commits its transaction, and returns the encoded result.
fn attempt(
    routine_context: &mut RoutineContext<'_>,
    def: &FunctionDef,
    arguments: &[Datum],
) -> SqlResult<Bytes> {
    let outputs = procedure::call(routine_context, def, arguments)?;
    let notices = routine_context.notices.drain(..).map(|notice| notice.message).collect();
    let result = encode(&Some(CallResult { outputs, notices }));
    rpc::check_size(&result)?;
    routine_context.commit_durably()?;
    routine_context.send_notifications();
    Ok(result)
}
