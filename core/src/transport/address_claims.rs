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
//! dropped while the link works with another process.
//!
//! Time is counted in the probe periods that this instance has been through, so that its own pause
//! is not mistaken for the silence of a holder.

use std::collections::BTreeMap;

use basalt_base::InstanceId;
use basalt_cluster::placement::INSTANCES_MAX;
use basalt_runtime::{Lane, PeerAddr};

use super::relay_state::Interest;
use super::state::RpcState;
use crate::env::Env;
use crate::message::membership::BOOT_ID_SINCE;
use crate::message::{Body, Hello};
use crate::replicas::Replicas;

/// The periods of a holder's silence after which a claim is granted. A holder that has answered
/// during the claim gets as many periods as it has answered in, up to `SILENT_PERIODS_MAX`, so that
/// a copy cannot take over while its original restarts.
const SILENT_PERIODS_MIN: u32 = 5;
const SILENT_PERIODS_MAX: u32 = 240;
/// The periods in which a holder must have answered before the claimant is reported as a duplicate.
/// Fewer can be due to delayed messages of a process that has ended.
const CONTESTED_PERIODS_MIN: u32 = 4;
/// The periods with a notice after which the claimant stops.
const NOTICED_PERIODS_MAX: u32 = 32;
/// The periods after which a claim or a notice that has not been repeated is forgotten.
const EXPIRY_PERIODS: u32 = 8;

/// The attempt of the process at some address to act as the instance `id`.
#[derive(Debug, Default)]
struct Claim {
    id: InstanceId,
    /// The periods since the claimant's last message.
    idle_periods: u32,
    /// The periods since the holder's last message, or since the claim began.
    silent_periods: u32,
    /// The number of periods in which the holder was heard.
    contested_periods: u32,
    /// Whether the holder was heard in the current period.
    is_holder_heard: bool,
}

/// The reports of peers that this instance is running at the address `holder`.
#[derive(Debug)]
struct Notices {
    holder: PeerAddr,
    /// The periods since the last notice.
    idle_periods: u32,
    /// The number of periods with a notice.
    noticed_periods: u32,
}

/// The undecided claims that this instance has received, and the notices about its own.
#[derive(Debug, Default)]
pub struct AddressClaims {
    by_claimant: BTreeMap<PeerAddr, Claim>,
    /// The address that the ring had for an instance when a claim for it was last granted. That
    /// address needs a claim of its own, even if the ring still has it.
    superseded: BTreeMap<InstanceId, PeerAddr>,
    notices: Option<Notices>,
}

impl AddressClaims {
    /// Returns whether the process at `address` has an undecided claim, and so must be ignored.
    #[inline]
    pub fn is_claimant(&self, address: &PeerAddr) -> bool {
        !self.by_claimant.is_empty() && self.by_claimant.contains_key(address)
    }

    /// Returns the instances that are running at two addresses, once for each claimant.
    pub fn duplicates(&self) -> impl Iterator<Item = InstanceId> {
        let is_contested = |claim: &&Claim| claim.contested_periods >= CONTESTED_PERIODS_MIN;
        self.by_claimant.values().filter(is_contested).map(|claim| claim.id)
    }

    /// Returns the address at which peers have persistently reported this instance to be running.
    pub fn own_holder(&self) -> Option<&PeerAddr> {
        let notices = self.notices.as_ref()?;
        (notices.noticed_periods >= NOTICED_PERIODS_MAX).then_some(&notices.holder)
    }

    /// Records a peer's notice that this instance is running at the address `holder`.
    pub(super) fn record_notice(&mut self, holder: PeerAddr) {
        let first = Notices { holder, idle_periods: 0, noticed_periods: 0 };
        let notices = self.notices.get_or_insert(first);
        notices.noticed_periods += u32::from(std::mem::take(&mut notices.idle_periods) > 0);
    }

    /// Records that the instance `id` is alive at its known address.
    #[inline]
    pub(super) fn record_holder(&mut self, id: InstanceId) {
        if self.by_claimant.is_empty() {
            return;
        }
        for claim in self.by_claimant.values_mut().filter(|claim| claim.id == id) {
            (claim.silent_periods, claim.is_holder_heard) = (0, true);
        }
    }

    /// Forgets the claim of `address`, which has been granted.
    pub(super) fn remove(&mut self, address: &PeerAddr) {
        self.by_claimant.remove(address);
    }

    /// Records a message from `from` that claims to be of `id`. Returns whether the holder has been
    /// silent for long enough.
    fn record_claim(&mut self, id: InstanceId, from: &PeerAddr) -> bool {
        if self.by_claimant.len() >= INSTANCES_MAX && !self.is_claimant(from) {
            return false;
        }
        let claim = self.by_claimant.entry(from.clone()).or_default();
        if claim.id != id {
            *claim = Claim { id, ..Claim::default() };
        }
        claim.idle_periods = 0;
        claim.silent_periods > claim.contested_periods.clamp(SILENT_PERIODS_MIN, SILENT_PERIODS_MAX)
    }

    /// Ends a probe period. Returns the claims to which a notice is due.
    fn end_period(&mut self) -> Vec<(PeerAddr, InstanceId)> {
        self.notices.take_if(|notices| {
            notices.idle_periods += 1;
            notices.idle_periods > EXPIRY_PERIODS
        });
        self.by_claimant.retain(|_, claim| claim.idle_periods < EXPIRY_PERIODS);
        let mut contested = Vec::new();
        for (claimant, claim) in &mut self.by_claimant {
            claim.idle_periods += 1;
            claim.silent_periods = claim.silent_periods.saturating_add(1);
            if !std::mem::take(&mut claim.is_holder_heard) {
                continue;
            }
            claim.contested_periods = claim.contested_periods.saturating_add(1);
            if claim.contested_periods == CONTESTED_PERIODS_MIN {
                basalt_runtime::sometimes!("identity: a duplicate is ignored");
                tracing::warn!(
                    id = %claim.id,
                    duplicate = %claimant.0,
                    "a second process claims the identity of a running instance: ignoring it"
                );
            }
            if claim.contested_periods >= CONTESTED_PERIODS_MIN {
                contested.push((claimant.clone(), claim.id));
            }
        }
        contested
    }
}

impl RpcState {
    /// Returns the boot ID of this process, if the cluster's format lets probes and reports have
    /// it.
    pub fn own_boot(&self, replicas: &Replicas) -> Option<u64> {
        (replicas.cluster_format() >= BOOT_ID_SINCE).then_some(self.request_dedup.boot.0)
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
            if !self.claims.record_claim(id, from) {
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
