//! Arbitration between two addresses from which the same instance sends messages.
//!
//! A message from a new address is a *claim*. Its sender has either moved, or was started from a
//! copy of the data directory while the original still runs. Raft would be unsafe with both: the
//! leader would count the acknowledgments of one process for the other, and each could vote. The
//! receiver therefore ignores the claimant, and probes the *holder* at the known address:
//!
//! ```text
//!   the holder stays silent     ──►  the instance has moved, and the claim is granted
//!   the holder keeps answering  ──►  the claimant gets notices, and eventually stops
//! ```
//! A notice is a [`Hello`] that lists the recipient itself as reached at another address.
//!
//! A copy that advertises the address of its original makes no claim. It receives no messages,
//! because they go to the original, so it can only send probes and reports that say so. Those are
//! dropped and reported while the link works with another process.
//!
//! Time is counted in the probe periods that this instance has been through, so that its own pause
//! is not mistaken for the silence of a holder.

use basalt_base::InstanceId;
use basalt_runtime::{Lane, PeerAddr};

use super::relay_state::Interest;
use super::state::RpcState;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::foundations::message::{Body, Hello};

impl RpcState {
    /// Returns the boot ID of this process.
    pub fn own_boot(&self) -> u64 {
        self.request_dedup.boot.0
    }

    /// Returns whether to process a message from the address `from` that names the instance `id` as
    /// its sender, and if so learns that address.
    #[inline]
    pub fn accept_sender(
        &mut self,
        env: &Env,
        replicas: &Replicas,
        id: InstanceId,
        from: &PeerAddr,
    ) -> bool {
        if self.addresses.get(id) == Some(from) {
            self.claims.record_holder(id);
            return true;
        }
        self.accept_new_address(env, replicas, id, from)
    }

    fn accept_new_address(
        &mut self,
        env: &Env,
        replicas: &Replicas,
        id: InstanceId,
        from: &PeerAddr,
    ) -> bool {
        if id == env.instance_id() {
            return *from.0 == *env.config.address;
        }
        let registered = registered_address(replicas, id);
        let is_known = self.address_of(replicas, id).is_none_or(|known| known == *from);
        let is_registered =
            registered.as_ref() == Some(from) && self.claims.superseded.get(&id) != Some(from);
        if !is_known && !is_registered {
            self.reachability.watch(id, Interest::Active, env.now.mono);
            if !self.claims.record_claim(id, from) && !basalt_runtime::canary!(AcceptCopy) {
                return false;
            }
            tracing::info!(%id, address = %from.0, "an instance has moved to a new address");
            self.claims.superseded.extend(registered.map(|address| (id, address)));
        }
        self.claims.record_holder(id);
        self.learn_address(id, from);
        true
    }

    /// Records a peer's report that it has a working link to the instance `id` at `address`. The
    /// peer has already arbitrated, so it is believed unless this instance knows better.
    pub(super) fn accept_gossip(
        &mut self,
        replicas: &Replicas,
        id: InstanceId,
        address: &PeerAddr,
    ) {
        if self.address_of(replicas, id).as_ref() == Some(address) {
            self.claims.record_holder(id);
        } else if self.reachability.hears(id) {
            return;
        }
        self.learn_address(id, address);
    }

    /// Ends a probe period, and sends the notices that are due.
    pub fn advance_claims(&mut self, env: &mut Env, replicas: &Replicas) {
        for (claimant, id) in self.claims.end_period() {
            // Only the registered process is defended. Peers that disagree on the holder would
            // otherwise stop both processes.
            let holder = self.address_of(replicas, id);
            let Some(holder) =
                holder.filter(|at| registered_address(replicas, id).as_ref() == Some(at))
            else {
                continue;
            };
            let reached = vec![(id, holder.0.to_string())];
            let notice = Hello { from: env.instance_id(), to: id, reached, ..Hello::default() };
            self.send(env, replicas, claimant, Lane::Fast, Body::Hello(notice));
        }
    }
}

/// Returns the address that the local replica of the ring has for the instance `id`.
fn registered_address(replicas: &Replicas, id: InstanceId) -> Option<PeerAddr> {
    let known = replicas.ring.as_ref()?.state.instances.get(&id)?;
    Some(PeerAddr::new(known.endpoints.peer.as_str()))
}
