//! Writes down where the others are ([`members`](crate::instance::state::members)), and tells whom to ask.

use std::time::Duration;

use super::atomic_file;
use super::peer_file::{FILE, Members, decides_without};
use super::phase::Phase;
use crate::state::{Shared, State};

/// Runs in every housekeeping turn: writes down the other members when they have changed.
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
            tracing::warn!(error = error.message, "the other members were not written down");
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
    /// What the file is to say; `None` where there is to be none: this instance knows of no cluster that
    /// it is a member of, or has always been alone in it.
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

    /// Whether the others can do without this instance and its data: the ring, which is to take it back,
    /// and its replica set, which is to be led. One that it has to itself ends with it, rows and all.
    fn can_be_given_up(&self) -> bool {
        let Some((ring, shard)) = self.ring.as_ref().zip(self.shard.as_ref()) else { return false };
        let set = shard.group.id();
        let ends_empty = ring.state.members(set).count() == 1 && !ring.state.owns_buckets(set);
        decides_without(ring.group.membership(), self.me())
            && (ends_empty || decides_without(shard.group.membership(), self.me()))
    }

    /// Whether a peer other than this instance is configured.
    pub fn is_told_of_others(&self) -> bool {
        self.config.peers.iter().any(|peer| *peer != self.config.address)
    }

    /// Everybody this instance was told of who may take it as a member, in the order in which to ask.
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

/// Pause after a write that failed: the disk is full, perhaps.
const AFTER_FAILURE: Duration = Duration::from_secs(1);
/// Addresses in it, at most: enough that one of them answers.
const ADDRESSES_MAX: usize = 64;
