//! The knowledge of which instances listen on which channels, so that a notification goes only to
//! those that may need it.
//!
//! A sender asks a peer for its channels along with a notification, and relies on the answer for a
//! short lease. `LISTEN` revokes the leases that its instance has granted before it returns:
//!
//! ```text
//!   sender                                  peer
//!   Notify, and which channels? ──────────► none; remembers the sender
//!   NOTIFY sends nothing to the peer
//!   forgets the answer ◄─────────────────── LISTEN jobs: waits for this, or for the lease to end
//!   Notify, and which channels? ──────────► jobs
//! ```
//!
//! A list of channels in the ring would do the same, but every `LISTEN` would then be a log entry
//! on all instances, and would fail without a ring leader.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId};
use basalt_runtime::Mono;
use xxhash_rust::xxh3::xxh3_64;

use super::state::{ChannelLease, NotificationDelivery};
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::message::{RequestKind, ResponseKind, format4};
use crate::services::rpc::client::call_instance;
use crate::services::wait;

/// How long a sender relies on a peer's answer, from the time at which it asked.
const LEASE: Duration = Duration::from_secs(2);

/// How long a peer assumes that a sender relies on its answer. The excess covers clock drift.
const GRANT: Duration = Duration::from_millis(2_500);

/// The number of different channel hashes, which bounds the size of an answer.
const HASHES: u64 = 1_024;

/// Returns the number that stands for `channel` in an answer.
pub(super) fn channel_hash(channel: &str) -> u16 {
    (xxh3_64(channel.as_bytes()) % HASHES) as u16
}

/// Returns the instances of the cluster other than this one, whether or not they are online.
pub(super) fn other_member_ids(env: &Env, replicas: &Replicas) -> BTreeSet<InstanceId> {
    let instances = replicas.ring.iter().flat_map(|ring| ring.state.instances.values());
    let members = instances.filter(|instance| instance.is_member()).map(|instance| instance.id);
    members.filter(|id| *id != env.instance_id()).collect()
}

impl NotificationDelivery {
    /// Returns whether `peer` listens on a channel with one of `hashes`, or `None` if that is not
    /// known at `now`.
    pub(super) fn is_heard(
        &self,
        peer: InstanceId,
        hashes: &BTreeSet<u16>,
        now: Mono,
    ) -> Option<bool> {
        let lease = self.leases.get(&peer).filter(|lease| now < lease.until)?;
        Some(!lease.hashes.is_disjoint(hashes))
    }

    /// Records the answer of `peer` to a question that was asked at the time `asked`, when this
    /// instance had received `revocations` in all.
    pub(super) fn record_answer(
        &mut self,
        peer: InstanceId,
        hashes: BTreeSet<u16>,
        asked: Mono,
        revocations: u64,
    ) {
        // A revocation can overtake the answer that it revokes.
        if revocations == self.revocations {
            self.leases.insert(peer, ChannelLease { hashes, until: asked + LEASE });
        }
    }

    /// Forgets the channels of `peer`, on which a session has started to listen.
    pub fn revoke_lease(&mut self, peer: InstanceId) {
        self.revocations += 1;
        self.leases.remove(&peer);
    }
}

/// Returns the hashes of the channels of this instance, on which `sender` may then rely.
pub fn answer(state: &mut State, sender: InstanceId) -> ResponseKind {
    state.notifications.grants.insert(sender, state.env.now.mono + GRANT);
    let channels = state.clients.listening_channels();
    ResponseKind::Channels(channels.iter().map(|channel| channel_hash(channel)).collect())
}

/// Waits until no sender relies on an answer that lacks the channels on which the sessions of this
/// instance now listen.
pub async fn announce_listener(instance: &InstanceHandle) {
    let (own_id, grants) = {
        let state = &mut *instance.borrow_mut();
        if format4::applies(state.replicas.cluster_format()) {
            return;
        }
        let (now, earlier) = (state.env.now.mono, state.env.collector.booted + GRANT);
        let grants = &mut state.notifications.grants;
        grants.retain(|_, until| now < *until);
        let mut grants = grants.clone();
        if now < earlier {
            // An earlier process of this instance may have answered any sender.
            for member in other_member_ids(&state.env, &state.replicas) {
                grants.entry(member).or_insert(earlier);
            }
        }
        (state.env.instance_id(), grants)
    };
    let revoke = async |(sender, until): (InstanceId, Mono)| {
        while instance.borrow().env.now.mono < until {
            let request = RequestKind::Listening { instance: own_id };
            let outcome = call_instance(instance, sender, GroupId::RING, request, until);
            if matches!(outcome.await, RpcOutcome::Response(ResponseKind::Done)) {
                return;
            }
            wait::pause(instance).await;
        }
    };
    wait::join(grants.into_iter().map(revoke)).await;
}
