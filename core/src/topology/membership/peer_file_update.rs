//! Maintenance of the `members` file, which records the peers through which this instance can
//! rejoin its cluster.

use std::time::Duration;

use super::state::MembershipState;
use super::state::peer_file::{FILE, PeerList, has_quorum_without};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::InstanceHandle;
use crate::foundations::atomic_file;
use crate::foundations::phase::Phase;

/// Rewrites the `members` file, as part of housekeeping, if the cluster membership has changed.
pub fn advance(instance: &InstanceHandle) {
    let members = {
        let state = &mut *instance.borrow_mut();
        if state.env.phase != Phase::Running || state.membership.peer_file.writing {
            return;
        }
        let Some((ring, shard)) = state.replicas.ring.as_ref().zip(state.replicas.shard.as_ref())
        else {
            return;
        };
        let now =
            (ring.applied, has_quorum_without(shard.group.membership(), state.env.instance_id()));
        if state.membership.peer_file.last_checked == Some(now) {
            return;
        }
        state.membership.peer_file.last_checked = Some(now);
        let Some(members) = state.membership.desired_peer_file(&state.env, &state.replicas) else {
            return;
        };
        if state.membership.peer_file.contains_exactly(&members) {
            return;
        }
        state.membership.peer_file.writing = true;
        members
    };
    let task = write_peer_file(instance.clone(), members);
    instance.borrow().env.spawner.spawn(task);
}

async fn write_peer_file(instance: InstanceHandle, members: PeerList) {
    let disk = instance.borrow().env.disk.clone();
    match atomic_file::write(&disk, FILE, members.encode()).await {
        Ok(()) => instance.borrow_mut().membership.peer_file.set_contents(members),
        Err(error) => {
            tracing::warn!(error = error.message, "could not write the members file");
            let pause = {
                let state = &mut *instance.borrow_mut();
                state.membership.peer_file.last_checked = None;
                let at = state.env.now.mono + RETRY_DELAY;
                state.env.sleep_until(at)
            };
            pause.await;
        }
    }
    instance.borrow_mut().membership.peer_file.writing = false;
}

impl MembershipState {
    /// Returns the desired contents of the `members` file, or `None` if no file is needed because
    /// this instance is not a cluster member yet or has always been the only one.
    fn desired_peer_file(&self, env: &Env, replicas: &Replicas) -> Option<PeerList> {
        let cluster = env.identity.as_ref()?.cluster;
        let ring = replicas
            .ring
            .as_ref()
            .filter(|r| r.state.instances.contains_key(&env.instance_id()))?;
        let others =
            ring.state.instances.values().filter(|i| i.is_member() && i.id != env.instance_id());
        let mut addresses: Vec<String> =
            others.take(ADDRESSES_MAX).map(|i| i.endpoints.peer.clone()).collect();
        if addresses.is_empty() && !self.peer_file.had_others() {
            return None;
        }
        if !is_expendable(env, replicas) {
            addresses.clear();
        }
        addresses.sort_unstable();
        Some(PeerList { cluster, addresses })
    }

    /// Returns the addresses to send join requests to: the configured peers, then those in the
    /// `members` file, without duplicates or this instance's own address.
    pub fn join_candidates(&self, env: &Env) -> Vec<String> {
        let own = &env.config.address;
        let mut all: Vec<String> = Vec::new();
        for peer in env.config.peers.iter().chain(&self.peer_file.addresses) {
            if peer != own && !all.contains(peer) {
                all.push(peer.clone());
            }
        }
        all
    }
}

/// Returns whether the cluster can survive the loss of this instance and its data. Without it, the
/// ring needs a quorum to readmit it and its replica set needs a quorum to elect a leader. A
/// single-member replica set qualifies only if it owns no buckets.
fn is_expendable(env: &Env, replicas: &Replicas) -> bool {
    let Some((ring, shard)) = replicas.ring.as_ref().zip(replicas.shard.as_ref()) else {
        return false;
    };
    let set = shard.group.id();
    let ends_empty = ring.state.members(set).count() == 1 && !ring.state.owns_buckets(set);
    has_quorum_without(ring.group.membership(), env.instance_id())
        && (ends_empty || has_quorum_without(shard.group.membership(), env.instance_id()))
}

/// Returns whether a peer other than this instance is configured.
pub fn has_configured_peers(env: &Env) -> bool {
    env.config.peers.iter().any(|peer| *peer != env.config.address)
}

/// The delay before retrying a failed write, for example on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of addresses in the file. Only one of them needs to respond.
const ADDRESSES_MAX: usize = 64;
