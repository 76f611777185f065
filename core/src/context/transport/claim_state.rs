//! The state of the [claims](super::address_claims) that an instance has yet to decide.

use std::collections::BTreeMap;

use basalt_base::InstanceId;
use basalt_cluster::placement::INSTANCES_MAX;
use basalt_runtime::PeerAddr;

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
    pub(super) superseded: BTreeMap<InstanceId, PeerAddr>,
    notices: Option<Notices>,
    /// The instances whose own address a second process advertises. Such a claim is never granted,
    /// and is contested in each period in which it is made.
    at_same_address: BTreeMap<InstanceId, Claim>,
}

impl AddressClaims {
    /// Returns whether the process at `address` has an undecided claim, and so must be ignored.
    #[inline]
    pub fn is_claimant(&self, address: &PeerAddr) -> bool {
        !self.by_claimant.is_empty() && self.by_claimant.contains_key(address)
    }

    /// Returns the instances that are running in two processes, once for each claimant.
    pub fn duplicates(&self) -> impl Iterator<Item = InstanceId> {
        let is_contested = |claim: &&Claim| claim.contested_periods >= CONTESTED_PERIODS_MIN;
        let claims = self.by_claimant.values().chain(self.at_same_address.values());
        claims.filter(is_contested).map(|claim| claim.id)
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

    /// Records a probe from a second process that advertises `address`, where the instance `id` is
    /// running.
    pub(super) fn record_copy(&mut self, id: InstanceId, address: &PeerAddr) {
        let claim = self.at_same_address.entry(id).or_insert(Claim { id, ..Claim::default() });
        if std::mem::take(&mut claim.idle_periods) == 0 {
            return;
        }
        claim.contested_periods = claim.contested_periods.saturating_add(1);
        if claim.contested_periods == CONTESTED_PERIODS_MIN {
            tracing::warn!(
                %id,
                advertised = %address.0,
                "a second process has the identity and address of a running instance: ignoring it"
            );
        }
    }

    /// Forgets the claim of `address`, which has been granted.
    pub(super) fn remove(&mut self, address: &PeerAddr) {
        self.by_claimant.remove(address);
    }

    /// Records a message from `from` that claims to be of `id`. Returns whether the holder has been
    /// silent for long enough.
    pub(super) fn record_claim(&mut self, id: InstanceId, from: &PeerAddr) -> bool {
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
    pub(super) fn end_period(&mut self) -> Vec<(PeerAddr, InstanceId)> {
        self.notices.take_if(|notices| {
            notices.idle_periods += 1;
            notices.idle_periods > EXPIRY_PERIODS
        });
        self.at_same_address.retain(|_, claim| {
            claim.idle_periods += 1;
            claim.idle_periods <= EXPIRY_PERIODS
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
