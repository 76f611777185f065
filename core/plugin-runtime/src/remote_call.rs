//! A `CALL` from an instance whose tier does not run the procedure's service.
//!
//! A shard-aware driver connects to the instances that store the rows, while the service may run in
//! a compute tier. An autocommit call is then sent to an instance of that tier, which runs it as a
//! transaction of its own. The catalog does not say which service registers a procedure, so the
//! sender tries the plugin's tiers in turn.
//!
//! Unlike a routed call, the transaction may span replica sets. Its result is not logged, so a lost
//! response leaves the outcome unknown.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{DatabaseId, InstanceId, SqlError, SqlResult, SqlState, wire_struct};
use basalt_plan::CallPlan;
use basalt_routine::payload::{decode, encode};
use basalt_routine::{RoutineContext, draw};
use basalt_session::{Call, Interrupt, RoutineState, outcome_unknown};
use basalt_types::Datum;
use basalt_types::function_def::{FunctionBody, FunctionDef};
use bytes::Bytes;

use crate::admission::Lookup;
use crate::engine::Delivery;
use crate::manager::PluginManager;
use crate::message::{CallRequest, PluginRequest, PluginResponse};
use crate::procedure::{self, plugin_of, service_tiers};
use crate::{invoke, rpc};

/// The result of a call that has committed.
pub struct CallResult {
    pub outputs: Vec<Datum>,
    pub notices: Vec<SqlError>,
}

wire_struct!(CallResult { outputs, notices });

/// Returns whether only another tier could run the plugin procedure `def`.
pub fn is_needed(manager: &PluginManager, def: &FunctionDef) -> bool {
    let is_other = |tier: &String| *tier != manager.state.tier;
    manager.defs().is_some_and(|defs| service_tiers(&defs, def).any(is_other))
        && matches!(procedure::find(manager, def), Lookup::Missing)
}

/// Runs an autocommit call in another tier. Returns `None` if no tier has the procedure.
///
/// # Errors
/// The procedure's error, `57P03` if no instance can be reached, or `08007` if the outcome is
/// unknown.
pub async fn send(
    manager: &PluginManager,
    call: &Call<'_>,
    plan: &CallPlan,
    arguments: &[Datum],
) -> SqlResult<Option<CallResult>> {
    let (def, arguments) = (&*plan.procedure, encode(&arguments.to_vec()));
    rpc::check_size(&arguments)?;
    let engine = &manager.engine;
    let mut tiers: BTreeSet<String> =
        service_tiers(&engine.ring()?.catalog.plugins, def).cloned().collect();
    tiers.remove(&manager.state.tier);
    let (index, deadline) = (engine.ring_applied(), engine.leader_wait_deadline());
    let is_read_only = call.context.settings.borrow().read_only();
    let database = call.context.database;
    procedure::check_database(manager, def, database)?;
    let request = CallRequest { database, procedure: def.oid, arguments, is_read_only, index };
    while !tiers.is_empty() {
        call.interrupt.check()?;
        if manager.engine.now() >= deadline {
            let message =
                format!("no instance that runs procedure {} is reachable", def.signature());
            return Err(SqlError::new(SqlState::CannotConnectNow, message));
        }
        let Some((to, tier)) = choose(manager, def, &tiers) else {
            manager.pause().await;
            continue;
        };
        match engine
            .send_interruptible(to, PluginRequest::Call(request.clone()), deadline, call.interrupt)
            .await
        {
            Delivery::Response(PluginResponse::Payload(result)) => {
                match decode(result).map_err(|_| outcome_unknown())? {
                    Some(result) => return Ok(Some(result)),
                    None => drop(tiers.remove(&tier)),
                }
            }
            Delivery::Response(PluginResponse::Failed(error)) => {
                let cause = call.interrupt.check().err();
                return Err(cause
                    .filter(|_| error.state == SqlState::QueryCanceled)
                    .unwrap_or(error));
            }
            Delivery::NotExecuted | Delivery::Response(PluginResponse::NotReady) => {
                manager.pause().await
            }
            _ => return Err(outcome_unknown()),
        }
    }
    Ok(None)
}

/// Returns a random online instance of `tiers` and its tier. Prefers one on which no service of the
/// plugin of `def` is failing.
fn choose(
    manager: &PluginManager,
    def: &FunctionDef,
    tiers: &BTreeSet<String>,
) -> Option<(InstanceId, String)> {
    let hosts: Vec<(InstanceId, String)> = {
        let (plugin, ring) = (plugin_of(manager, def)?.to_owned(), manager.engine.ring().ok()?);
        let (failing, healthy): (Vec<_>, Vec<_>) = ring.online_in(tiers).partition(|host| {
            let failing = ring.failing_services.get(&(host.id, plugin.clone()));
            failing.is_some_and(|services| !services.is_empty())
        });
        let hosts = if healthy.is_empty() { failing } else { healthy };
        hosts.iter().map(|host| (host.id, host.tier.clone())).collect()
    };
    draw(manager.routine_engine(), |rng| rng.choose(&hosts).cloned())
}

/// Runs `request` for another instance. The response is an encoded [`CallResult`], an encoded
/// `None` if this tier does not have the procedure, or `NotReady` if the sender should try again.
pub(crate) async fn serve(
    manager: &PluginManager,
    request: CallRequest,
    interrupt: &Interrupt,
) -> SqlResult<PluginResponse> {
    let find = || local_procedure(manager, request.database, request.procedure);
    // The procedure or the placement of its service may be new to this instance.
    let deadline = manager.engine.leader_wait_deadline();
    let is_behind =
        find().is_none() && !manager.engine.wait_ring_applied(request.index, deadline).await;
    if is_behind || manager.state.is_closing.get() {
        return Ok(PluginResponse::NotReady);
    }
    let Some(def) = find() else { return Ok(PluginResponse::Payload(encode(&None::<CallResult>))) };
    let arguments: Vec<Datum> = decode(request.arguments)?;
    // The handler runs with the context of its own version, whatever the dialect of this one.
    let context = invoke::new_context(
        manager,
        plugin_of(manager, &def).as_deref().unwrap_or_default(),
        true,
    )?;
    let routines = RoutineState { is_read_only: request.is_read_only, ..RoutineState::default() };
    RoutineContext::run(manager.routine_engine(), interrupt, context, |routine_context| {
        let mut retries = routine_context.retry_policy();
        loop {
            routine_context.begin(false);
            routine_context.transaction()?.routines.set(routines);
            let error = match attempt(manager, routine_context, &def, &arguments) {
                Ok(result) => return Ok(PluginResponse::Payload(result)),
                Err(error) => routine_context.abort(error),
            };
            routine_context.notices.clear();
            routine_context.retry(error, &mut retries)?;
        }
    })
    .await
}

/// Returns the plugin procedure `oid`, unless no service in this instance's tier registers it.
fn local_procedure(
    manager: &PluginManager,
    database: DatabaseId,
    oid: u32,
) -> Option<Arc<FunctionDef>> {
    let ring = manager.engine.ring().ok()?;
    let def = ring.catalog.databases.objects(database).functions.by_oid(oid)?;
    let is_local = def.body == FunctionBody::Plugin
        && !matches!(procedure::find(manager, def), Lookup::Missing);
    is_local.then(|| def.clone())
}

/// Runs the procedure `def` once, commits its transaction, and returns the encoded result.
fn attempt(
    manager: &PluginManager,
    routine_context: &mut RoutineContext<'_>,
    def: &FunctionDef,
    arguments: &[Datum],
) -> SqlResult<Bytes> {
    let outputs = procedure::call(manager, routine_context, def, arguments)?;
    let notices = routine_context.notices.drain(..).map(|notice| notice.message).collect();
    let result = encode(&Some(CallResult { outputs, notices }));
    rpc::check_size(&result)?;
    routine_context.commit_durably()?;
    routine_context.send_notifications();
    Ok(result)
}
