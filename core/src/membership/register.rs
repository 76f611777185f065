//! Self-registration in the ring: the bootstrap entry of a new cluster, and updates to this
//! instance's addresses, failure domain and version.

use std::time::Duration;

use basalt_base::GroupId;
use basalt_catalog::roles::Secret;
use basalt_catalog::tier::Tier;
use basalt_cluster::RingEntry;
use basalt_cluster::entry::Bootstrap;
use basalt_cluster::topology::{
    Endpoints, FORMAT_VERSION, FailureDomain, InstanceSeed, ReplicasetSeed,
};
use basalt_runtime::StopReason;

use super::identity::Identity;
use crate::config::Config;
use crate::replication::ring_replica::Proposed;
use crate::rpc::client;
use crate::rpc::message::{RequestKind, ResponseKind};
use crate::rpc::pending::Answer;
use crate::state::{Shared, State};
use crate::wait;

/// The timeout of a governor step, after which it is planned again.
pub const STEP_PATIENCE: Duration = Duration::from_secs(5);

/// The message logged when a new cluster has been bootstrapped.
const FOUNDED: &str = "bootstrapped a new cluster; once it has other instances, pass one of them as --peer \
     to this one, which would otherwise bootstrap again if its data directory were lost";

/// Proposes the ring's bootstrap entry if this instance is the ring's first voter, is its leader,
/// and the entry has not been applied yet.
pub fn found_when_due(me: &Shared, state: &mut State) {
    let now = state.now;
    let Some(identity) = &state.identity else { return };
    let due = identity.ring_founder == identity.id
        && !state.governing.founding
        && state.ring.as_ref().is_some_and(|r| {
            r.state.cluster.is_none()
                && r.group.may_serve(now.mono)
                && r.applied >= r.group.committed()
        });
    if !due {
        return;
    }
    let identity = identity.clone();
    state.governing.founding = true;
    let secret = Secret(state.random());
    let entry = RingEntry::Bootstrap(Box::new(bootstrap(state, &identity)), Some(secret));
    let me = me.clone();
    state.spawner.clone().spawn(async move {
        let proposed = {
            let state = &mut *me.borrow_mut();
            state.ring.as_mut().and_then(|r| r.propose(&state.spawner, &entry))
        };
        if let Some(proposed) = proposed {
            match proposed.await {
                Some(Proposed::Applied(_, Ok(_))) => tracing::info!("{FOUNDED}"),
                Some(Proposed::Applied(_, Err(error))) => {
                    return me.borrow_mut().stop(StopReason::Refused(error.message));
                }
                _ => {}
            }
        }
        me.borrow_mut().governing.founding = false;
    });
}

fn bootstrap(state: &mut State, identity: &Identity) -> Bootstrap {
    let mut tier = Tier::default_with_factor(state.config.replication_factor);
    tier.name = state.config.tier.clone();
    let replicaset = ReplicasetSeed {
        id: identity.group,
        name: state.config.replicaset_name.clone().unwrap_or_else(|| format!("{}_1", tier.name)),
        uuid: state.random_uuid(),
        tier: tier.name.clone(),
    };
    Bootstrap {
        cluster_uuid: identity.cluster,
        cluster_name: state.config.cluster_name.clone().unwrap_or_else(|| "basalt".into()),
        version: FORMAT_VERSION,
        tiers: vec![tier],
        replicaset,
        instance: InstanceSeed {
            id: identity.id,
            name: identity.name.clone(),
            uuid: identity.uuid,
            replicaset: identity.group,
            failure_domain: FailureDomain(state.config.failure_domain.clone()),
            endpoints: endpoints(&state.config),
            version: env!("CARGO_PKG_VERSION").into(),
            format_version: FORMAT_VERSION,
        },
        admin: None,
        at: state.now.wall,
    }
}

/// Updates this instance's record in the ring if it restarted with different addresses, failure
/// domain or version. Stops the instance if the cluster's format version is too new for this build.
pub fn update_when_due(me: &Shared, state: &mut State) {
    let Some(ring) = &state.ring else { return };
    if state.governing.known_at == ring.applied {
        return;
    }
    let Some(own) = ring.state.instances.get(&state.me()) else { return };
    let written = ring.state.cluster.as_ref().map_or(0, |cluster| cluster.version);
    if written > FORMAT_VERSION && own.is_member() {
        let why = format!(
            "the cluster writes format {written} by now, and this build reads up to {FORMAT_VERSION}: start it with \
             a newer one"
        );
        return state.stop(StopReason::Refused(why));
    }
    let version = env!("CARGO_PKG_VERSION");
    // Without a configured failure domain, keep the recorded one.
    let failure_domain = match &state.config.failure_domain {
        told if told.is_empty() => own.failure_domain.clone(),
        told => FailureDomain(told.clone()),
    };
    let known = is_reached_at(&own.endpoints, &state.config)
        && own.failure_domain == failure_domain
        && (own.version.as_str(), own.format_version) == (version, FORMAT_VERSION);
    if known {
        state.governing.known_at = ring.applied;
    }
    // The ring rejects updates from an instance that is being expelled.
    if state.governing.updating || known || !own.is_member() {
        return;
    }
    state.governing.updating = true;
    let entry = RingEntry::UpdateInstance {
        id: own.id,
        endpoints: endpoints(&state.config),
        failure_domain,
        version: version.into(),
        format_version: FORMAT_VERSION,
    };
    let me = me.clone();
    let deadline = state.now.mono + STEP_PATIENCE;
    state.spawner.spawn(async move {
        let request = RequestKind::Ring { entry: entry.encode() };
        let answer = client::ask_leader(&me, GroupId::RING, request, deadline).await;
        if let Answer::Response(ResponseKind::Failed(error)) = answer {
            // Back off, because every attempt appends an entry to the ring log.
            tracing::warn!(%error, "the ring rejected this instance's registration update");
            wait::pause_for(&me, STEP_PATIENCE).await;
        }
        me.borrow_mut().governing.updating = false;
    });
}

fn is_reached_at(endpoints: &Endpoints, config: &Config) -> bool {
    endpoints.peer == config.address
        && endpoints.pg == config.pg_address
        && endpoints.http == config.http_address
}

fn endpoints(config: &Config) -> Endpoints {
    Endpoints {
        peer: config.address.clone(),
        pg: config.pg_address.clone(),
        http: config.http_address.clone(),
    }
}
