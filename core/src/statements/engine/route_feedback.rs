//! Feedback to clients about the routes of their statements: the `forward` restriction, routing
//! notices and counters. `docs/cluster/drivers.md` specifies them.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::ForwardMode;
use basalt_session::{Call, Notice, Outcome};
use serde_json::json;

use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::statements::query::route::Route;
use crate::transactions::txn::reads::ring_reads::reads_ring_only;

/// Checks that the `forward` option or setting of `call` permits `route`.
///
/// # Errors
/// `55000` if it does not.
pub fn check_forwarding(
    env: &Env,
    replicas: &Replicas,
    call: &Call<'_>,
    route: Route,
) -> SqlResult<()> {
    let setting = call.context.settings.borrow().routing().forward;
    let mode = call.prepared.access.forward.unwrap_or(setting);
    if mode == ForwardMode::On || call.prepared.access.is_internal || reads_ring_only(call.prepared)
    {
        return Ok(());
    }
    let group = match route {
        Route::One(group) => Some(group),
        // Some statements need the coordinator even if there is only one replica set.
        Route::Several => replicas.sole_owner(call.context.database),
    };
    let detail = match group {
        None => "The statement may need several replica sets.".to_owned(),
        Some(_) if mode == ForwardMode::OneReplicaSet => return Ok(()),
        Some(group) if replicas.leader_of(group) == Some(env.instance_id()) => return Ok(()),
        Some(group) => {
            let name = replicas.replica_set_name(group).unwrap_or_default();
            format!("The statement needs the leader of replica set \"{name}\".")
        }
    };
    let message = format!("cannot satisfy \"forward = {}\"", mode.name());
    Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_detail(detail))
}

/// Counts a statement that ran on this instance.
pub fn record_local_statement(env: &mut Env, call: &Call<'_>) {
    let counters = &mut env.collector.metrics.routing;
    counters.local_statements += u64::from(!reads_ring_only(call.prepared));
}

/// Counts a statement that was forwarded or distributed along `route`, and adds the routing notice
/// to a successful `outcome` if the session has asked for it.
pub fn record_remote_statement(
    env: &mut Env,
    replicas: &Replicas,
    call: &Call<'_>,
    route: Route,
    outcome: &mut Outcome,
) {
    let counters = &mut env.collector.metrics.routing;
    match route {
        _ if reads_ring_only(call.prepared) => return,
        Route::One(_) => counters.forwarded_statements += 1,
        Route::Several => counters.distributed_statements += 1,
    }
    if let (Ok(done), Some(ring)) = (&mut outcome.result, &replicas.ring)
        && call.context.settings.borrow().routing().sends_notices
    {
        let version = ring.state.topology_version.0;
        let message = match route {
            Route::One(group) => {
                let name = replicas.replica_set_name(group);
                json!({"route": "forwarded", "replicaset": name, "topology_version": version})
            }
            Route::Several => json!({"route": "distributed", "topology_version": version}),
        };
        done.notices.push(Notice::info(message.to_string()));
    }
}
