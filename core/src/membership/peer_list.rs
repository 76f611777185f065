//! Maintenance of the `members` file, which records the peers through which this instance can
//! rejoin its cluster.

use std::time::Duration;

use super::atomic_file;
use super::peer_file::{FILE, Members, decides_without};
use super::phase::Phase;
use crate::state::{Shared, State};

/// Rewrites the `members` file, as part of housekeeping, if the cluster membership has changed.
pub fn advance(me: &Shared) {
    let members = {
        let state = &mut *me.borrow_mut();
        if state.phase != Phase::Running || state.members.writing {
            return;
        }
        let Some((ring, shard)) = state.ring.as_ref().zip(state.shard.as_ref()) else { return };
        let now = (ring.applied, decides_without(shard.group.membership(), state.me()));
        if state.members.seen == Some(now) {
            return;
        }
        state.members.seen = Some(now);
        let Some(members) = state.members_to_remember() else { return };
        if state.members.is(&members) {
            return;
        }
        state.members.writing = true;
        members
    };
    let task = remember(me.clone(), members);
    me.borrow().spawner.spawn(task);
}

async fn remember(me: Shared, members: Members) {
    let disk = me.borrow().disk.clone();
    match atomic_file::write(&disk, FILE, members.encode()).await {
        Ok(()) => me.borrow_mut().members.recall(members),
        Err(error) => {
            tracing::warn!(error = error.message, "could not write the members file");
            let pause = {
                let state = &mut *me.borrow_mut();
                state.members.seen = None;
                let at = state.now.mono + AFTER_FAILURE;
                state.sleep_until(at)
            };
            pause.await;
        }
    }
    me.borrow_mut().members.writing = false;
}

impl State {
    /// Returns the desired contents of the `members` file, or `None` if no file is needed because
    /// this instance is not a cluster member yet or has always been the only one.
    fn members_to_remember(&self) -> Option<Members> {
        let cluster = self.identity.as_ref()?.cluster;
        let ring = self.ring.as_ref().filter(|r| r.state.instances.contains_key(&self.me()))?;
        let others = ring.state.instances.values().filter(|i| i.is_member() && i.id != self.me());
        let mut addresses: Vec<String> = others.map(|i| i.endpoints.peer.clone()).collect();
        if addresses.is_empty() && !self.members.had_others() {
            return None;
        }
        if !self.can_be_given_up() {
            addresses.clear();
        }
        addresses.sort_unstable();
        addresses.truncate(ADDRESSES_MAX);
        Some(Members { cluster, addresses })
    }

    /// Returns whether the cluster can survive the loss of this instance and its data. Without it,
    /// the ring needs a quorum to readmit it and its replica set needs a quorum to elect a leader.
    /// A single-member replica set qualifies only if it owns no buckets.
    fn can_be_given_up(&self) -> bool {
        let Some((ring, shard)) = self.ring.as_ref().zip(self.shard.as_ref()) else { return false };
        let set = shard.group.id();
        let ends_empty = ring.state.members(set).count() == 1 && !ring.state.owns_buckets(set);
        decides_without(ring.group.membership(), self.me())
            && (ends_empty || decides_without(shard.group.membership(), self.me()))
    }

    /// Returns whether a peer other than this instance is configured.
    pub fn is_told_of_others(&self) -> bool {
        self.config.peers.iter().any(|peer| *peer != self.config.address)
    }

    /// Returns the addresses to send join requests to: the configured peers, then those in the
    /// `members` file, without duplicates or this instance's own address.
    pub fn peers_to_ask(&self) -> Vec<String> {
        let own = &self.config.address;
        let mut all: Vec<String> = Vec::new();
        for peer in self.config.peers.iter().chain(&self.members.addresses) {
            if peer != own && !all.contains(peer) {
                all.push(peer.clone());
            }
        }
        all
    }
}

/// The delay before retrying a failed write, for example on a full disk.
const AFTER_FAILURE: Duration = Duration::from_secs(1);
/// The maximum number of addresses in the file. Only one of them needs to respond.
const ADDRESSES_MAX: usize = 64;
