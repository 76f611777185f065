//! Self-registration in the ring: the bootstrap entry of a new cluster, and updates to this
//! instance's addresses, failure domain and version.

use std::time::Duration;

use basalt_base::GroupId;
use basalt_base::format::FormatVersion;
use basalt_catalog::roles::Secret;
use basalt_catalog::tier::DEFAULT_TIER;
use basalt_cluster::ring_entry::Bootstrap;
use basalt_cluster::topology::{Endpoints, FailureDomain, InstanceSeed, ReplicasetSeed};
use basalt_cluster::{RingEntry, RingState, tiers};
use basalt_runtime::StopReason;

use super::peer_file_update::has_configured_peers;
use crate::context::replicas::ring_replica::ProposalOutcome;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::config::Config;
use crate::foundations::identity::Identity;
use crate::foundations::message::{RequestKind, ResponseKind};
use crate::services::rpc::client;
use crate::services::wait;

/// The timeout of a governor step, after which it is planned again.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The advice that an instance without peers logs when it has bootstrapped a cluster.
const PEER_ADVICE: &str = "; once it has other instances, pass one of them as --peer to this one, \
     which would otherwise bootstrap again if its data directory were lost";

/// Proposes the ring's bootstrap entry if this instance is the ring's first voter, is its leader,
/// and the entry has not been applied yet.
pub fn bootstrap_if_due(instance: &InstanceHandle, state: &mut State) {
    let now = state.env.now;
    let Some(identity) = &state.env.identity else { return };
    let due = identity.ring_founder == identity.id
        && !state.membership.reports.is_bootstrapping
        && state.replicas.ring.as_ref().is_some_and(|r| {
            r.state.cluster.is_none()
                && r.group.may_serve(now.mono)
                && r.applied >= r.group.committed()
        });
    if !due {
        return;
    }
    let identity = identity.clone();
    state.membership.reports.is_bootstrapping = true;
    let secret = Secret(state.env.random());
    let entry = RingEntry::Bootstrap(Box::new(bootstrap(state, &identity)), Some(secret));
    let instance = instance.clone();
    state.env.spawner.clone().spawn(async move {
        let proposed = {
            let state = &mut *instance.borrow_mut();
            state.replicas.ring.as_mut().and_then(|r| r.propose(&state.env.spawner, &entry))
        };
        if let Some(proposed) = proposed {
            match proposed.await {
                Some(ProposalOutcome::Applied(_, Ok(_))) => {
                    let has_peers = has_configured_peers(&instance.borrow().env);
                    let advice = if has_peers { "" } else { PEER_ADVICE };
                    tracing::info!("bootstrapped a new cluster{advice}");
                }
                Some(ProposalOutcome::Applied(_, Err(error))) => {
                    return instance.borrow_mut().env.stop(StopReason::Rejected(error.message));
                }
                _ => {}
            }
        }
        instance.borrow_mut().membership.reports.is_bootstrapping = false;
    });
}

fn bootstrap(state: &mut State, identity: &Identity) -> Bootstrap {
    let tier = state.env.config.tier.clone();
    let replicaset = ReplicasetSeed {
        id: identity.group,
        name: state.env.config.replicaset_name.clone().unwrap_or_else(|| format!("{tier}_1")),
        uuid: state.env.random_uuid(),
        tier,
    };
    Bootstrap {
        cluster_uuid: identity.cluster,
        cluster_name: state.env.config.cluster_name.clone().unwrap_or_else(|| "basalt".into()),
        // A test can configure an instance to act as the previous release or as the next one.
        version: FormatVersion::CURRENT.min(state.env.config.formats.newest),
        tiers: state.env.config.bootstrap_tiers(),
        replicaset,
        instance: InstanceSeed {
            id: identity.id,
            name: identity.name.clone(),
            uuid: identity.uuid,
            replicaset: identity.group,
            failure_domain: FailureDomain(state.env.config.failure_domain.clone().into()),
            endpoints: endpoints(&state.env.config),
            version: env!("CARGO_PKG_VERSION").into(),
            format_version: state.env.config.formats.newest,
        },
        admin: None,
        at: state.env.now.wall,
        parameters: state.env.config.parameters.clone(),
        locale: state.env.config.bootstrap_locale(),
    }
}

/// Updates this instance's record in the ring if it restarted with different addresses, failure
/// domain or version, and adds the tiers of its configuration. Stops the instance if the cluster's
/// tiers contradict the configuration.
pub fn register_if_changed(instance: &InstanceHandle, state: &mut State) {
    let Some(ring) = &state.replicas.ring else { return };
    // A replica that lags, for example on a full disk, does not show the accepted update yet.
    let reports = &state.membership.reports;
    if reports.registered_at == ring.applied || ring.applied < reports.update_index {
        return;
    }
    let Some(own) = ring.state.instances.get(&state.env.instance_id()) else { return };
    let format_version = state.env.config.formats.newest;
    let version = env!("CARGO_PKG_VERSION");
    let failure_domain = own.failure_domain.after_restart(&state.env.config.failure_domain);
    let has_new_tiers = match has_new_tiers(&state.env.config, &ring.state, &own.tier) {
        Ok(has_new_tiers) => has_new_tiers,
        Err(reason) => return state.env.stop(StopReason::Rejected(reason)),
    };
    let mut endpoints = endpoints(&state.env.config);
    if ring.state.is_arbiter(own) {
        // Drivers must not connect to an instance that accepts no clients.
        endpoints.pg.clear();
    }
    let renaming = state.env.identity.as_ref().and_then(|own| renaming(own, &ring.state));
    let is_current = own.endpoints == endpoints
        && own.failure_domain == failure_domain
        && (own.version.as_str(), own.format_version) == (version, format_version)
        && !has_new_tiers
        && renaming.is_none();
    if is_current {
        state.membership.reports.registered_at = ring.applied;
    }
    // The ring rejects updates from an instance that is being expelled.
    if state.membership.reports.is_registering || is_current || !own.is_member() {
        return;
    }
    // A leader is known only once it has accepted the new address, which it does not while the
    // instance answers at the former one.
    let is_accepted = state.replicas.groups().all(|group| group.leader().is_some());
    if !is_accepted && state.replicas.former_address(&state.env).is_some() {
        return;
    }
    state.membership.reports.is_registering = true;
    let entry = match renaming {
        Some(entry) => entry,
        None if has_new_tiers => RingEntry::DefineTiers(state.env.config.tiers.clone()),
        None => RingEntry::UpdateInstance {
            id: own.id,
            endpoints,
            failure_domain,
            version: version.into(),
            format_version,
        },
    };
    let instance = instance.clone();
    let deadline = state.env.now.mono + STEP_TIMEOUT;
    state.env.spawner.spawn(async move {
        let request = RequestKind::Ring { entry: entry.encode() };
        let outcome = client::call_leader(&instance, GroupId::RING, request, deadline).await;
        match outcome {
            RpcOutcome::Response(ResponseKind::Applied { index }) => {
                instance.borrow_mut().membership.reports.update_index = index;
            }
            RpcOutcome::Response(ResponseKind::Failed(error)) => {
                // Back off, because every attempt appends an entry to the ring log.
                tracing::warn!(%error, "the ring rejected this instance's registration update");
                wait::pause_for(&instance, STEP_TIMEOUT).await;
            }
            _ => {}
        }
        instance.borrow_mut().membership.reports.is_registering = false;
    });
}

/// Returns the entry that names a detached cluster in its ring, if that is still to be done and the
/// cluster's format allows it.
fn renaming(identity: &Identity, ring: &RingState) -> Option<RingEntry> {
    let (uuid, name) = (identity.cluster, &identity.detachment.as_ref()?.cluster_name);
    let is_due =
        ring.cluster.as_ref()?.uuid != uuid && ring.format() >= RingState::DETACHMENT_FORMAT;
    is_due.then(|| RingEntry::RenameCluster { uuid, name: name.clone() })
}

/// Returns whether `config` defines a tier that `ring` lacks. `actual` is the tier that the
/// instance joined.
///
/// # Errors
/// A message for the operator if the configuration contradicts the cluster.
fn has_new_tiers(config: &Config, ring: &RingState, actual: &str) -> Result<bool, String> {
    if config.tier != actual && config.tier != DEFAULT_TIER {
        return Err(format!(
            "this instance belongs to tier \"{actual}\" and cannot move to tier \"{}\": expel it, and \
             start a new one with an empty data directory",
            config.tier
        ));
    }
    tiers::define(&mut ring.tiers.clone(), &config.tiers).map_err(|error| error.message)
}

fn endpoints(config: &Config) -> Endpoints {
    Endpoints {
        peer: config.address.clone(),
        pg: config.pg_address.clone(),
        http: config.http_address.clone(),
    }
}
