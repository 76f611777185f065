//! Maintenance of the `members` file, which records the peers through which this instance can
//! rejoin its cluster.

use std::time::Duration;

use super::peer_file::{FILE, PeerList, has_quorum_without};
use crate::atomic_file;
use crate::phase::Phase;
use crate::state::{InstanceHandle, State};

/// Rewrites the `members` file, as part of housekeeping, if the cluster membership has changed.
pub fn advance(instance: &InstanceHandle) {
    let members = {
        let state = &mut *instance.borrow_mut();
        if state.phase != Phase::Running || state.membership.peer_file.writing {
            return;
        }
        let Some((ring, shard)) = state.ring.as_ref().zip(state.shard.as_ref()) else { return };
        let now = (ring.applied, has_quorum_without(shard.group.membership(), state.instance_id()));
        if state.membership.peer_file.last_checked == Some(now) {
            return;
        }
        state.membership.peer_file.last_checked = Some(now);
        let Some(members) = state.desired_peer_file() else { return };
        if state.membership.peer_file.contains_exactly(&members) {
            return;
        }
        state.membership.peer_file.writing = true;
        members
    };
    let task = write_peer_file(instance.clone(), members);
    instance.borrow().spawner.spawn(task);
}

async fn write_peer_file(instance: InstanceHandle, members: PeerList) {
    let disk = instance.borrow().disk.clone();
    match atomic_file::write(&disk, FILE, members.encode()).await {
        Ok(()) => instance.borrow_mut().membership.peer_file.set_contents(members),
        Err(error) => {
            tracing::warn!(error = error.message, "could not write the members file");
            let pause = {
                let state = &mut *instance.borrow_mut();
                state.membership.peer_file.last_checked = None;
                let at = state.now.mono + RETRY_DELAY;
                state.sleep_until(at)
            };
            pause.await;
        }
    }
    instance.borrow_mut().membership.peer_file.writing = false;
}

impl State {
    /// Returns the desired contents of the `members` file, or `None` if no file is needed because
    /// this instance is not a cluster member yet or has always been the only one.
    fn desired_peer_file(&self) -> Option<PeerList> {
        let cluster = self.membership.identity.as_ref()?.cluster;
        let ring =
            self.ring.as_ref().filter(|r| r.state.instances.contains_key(&self.instance_id()))?;
        let others =
            ring.state.instances.values().filter(|i| i.is_member() && i.id != self.instance_id());
        let mut addresses: Vec<String> =
            others.take(ADDRESSES_MAX).map(|i| i.endpoints.peer.clone()).collect();
        if addresses.is_empty() && !self.membership.peer_file.had_others() {
            return None;
        }
        if !self.is_expendable() {
            addresses.clear();
        }
        addresses.sort_unstable();
        Some(PeerList { cluster, addresses })
    }

    /// Returns whether the cluster can survive the loss of this instance and its data. Without it,
    /// the ring needs a quorum to readmit it and its replica set needs a quorum to elect a leader.
    /// A single-member replica set qualifies only if it owns no buckets.
    fn is_expendable(&self) -> bool {
        let Some((ring, shard)) = self.ring.as_ref().zip(self.shard.as_ref()) else { return false };
        let set = shard.group.id();
        let ends_empty = ring.state.members(set).count() == 1 && !ring.state.owns_buckets(set);
        has_quorum_without(ring.group.membership(), self.instance_id())
            && (ends_empty || has_quorum_without(shard.group.membership(), self.instance_id()))
    }

    /// Returns whether a peer other than this instance is configured.
    pub fn has_configured_peers(&self) -> bool {
        self.config.peers.iter().any(|peer| *peer != self.config.address)
    }

    /// Returns the addresses to send join requests to: the configured peers, then those in the
    /// `members` file, without duplicates or this instance's own address.
    pub fn join_candidates(&self) -> Vec<String> {
        let own = &self.config.address;
        let mut all: Vec<String> = Vec::new();
        for peer in self.config.peers.iter().chain(&self.membership.peer_file.addresses) {
            if peer != own && !all.contains(peer) {
                all.push(peer.clone());
            }
        }
        all
    }
}

/// The delay before retrying a failed write, for example on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of addresses in the file. Only one of them needs to respond.
const ADDRESSES_MAX: usize = 64;
