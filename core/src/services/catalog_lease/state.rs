//! The catalog lease of this instance, and the record of the leases that it has granted.

use std::collections::{BTreeMap, VecDeque};

use basalt_base::{CatalogVersion, InstanceId};
use basalt_runtime::{Mono, Resolver};

use crate::foundations::term_scoped::TermScoped;

/// An instance's state as a holder and as a grantor of catalog leases.
#[derive(Default)]
pub struct CatalogLease {
    /// The expiration time (exclusive) of this instance's lease.
    pub(super) until: Mono,
    /// A grant whose catalog version has yet to arrive, with its expiration time.
    pub(super) pending: Option<(CatalogVersion, Mono)>,
    /// The earliest time of the next request for a renewal.
    pub(super) next_request: Mono,
    /// The tasks that wait for a valid lease, oldest first. Dropping a resolver wakes its task.
    pub(super) waiters: VecDeque<Resolver<()>>,
    /// Whether a revocation of this instance's sessions has remained unconfirmed, and no later one
    /// has reached all instances.
    pub has_unconfirmed_revocation: bool,
    pub(super) ring_grants: TermScoped<Grants>,
    pub(super) shard_grants: TermScoped<Grants>,
}

impl CatalogLease {
    /// Returns whether the local catalog has every revocation that was acknowledged before `now`.
    #[inline(always)]
    pub fn is_valid(&self, now: Mono) -> bool {
        now < self.until
    }

    /// Records a grant until `until` for the catalog `version`. The local catalog has the version
    /// `applied`.
    pub(super) fn accept(&mut self, version: CatalogVersion, until: Mono, applied: CatalogVersion) {
        if version <= applied {
            self.until = self.until.max(until);
        } else {
            // Keep the older grant, which takes effect first. Otherwise a steady stream of schema
            // changes could keep every grant pending.
            self.pending.get_or_insert((version, until));
        }
    }

    /// Puts the pending grant into effect if the local catalog has reached its version, and wakes
    /// the waiters if the lease is valid.
    pub(super) fn settle(&mut self, now: Mono, applied: CatalogVersion) {
        if let Some((version, until)) = self.pending.take().filter(|(_, until)| now < *until) {
            self.accept(version, until, applied);
        }
        if self.is_valid(now) {
            self.waiters.clear();
        }
    }
}

/// The times at which the leaders of one group have granted leases, as far as the current one can
/// tell.
pub struct Grants {
    /// A time in the current term, and therefore after all grants of earlier leaders.
    pub(super) since: Mono,
    /// The grants in this term, by holder.
    pub(super) latest: BTreeMap<InstanceId, LatestGrant>,
}

/// The latest grant to one holder.
pub struct LatestGrant {
    version: CatalogVersion,
    at: Mono,
    /// The time of the latest grant for any other version. A holder that lags keeps getting grants
    /// for the new catalog, which a revocation need not outwait.
    other_version_at: Mono,
}

impl Grants {
    pub(super) fn record(&mut self, holder: InstanceId, version: CatalogVersion, now: Mono) {
        let other_version_at = match self.latest.get(&holder) {
            Some(last) if last.version == version => last.other_version_at,
            Some(last) => last.at,
            None => self.since,
        };
        self.latest.insert(holder, LatestGrant { version, at: now, other_version_at });
    }

    /// Returns a time after which no leader of the group has granted any of `holders` a lease for a
    /// catalog before `version`.
    pub(super) fn latest_before(&self, version: CatalogVersion, holders: &[InstanceId]) -> Mono {
        let known = holders.iter().filter_map(|id| self.latest.get(id));
        let time = |last: &LatestGrant| {
            if last.version < version { last.at } else { last.other_version_at }
        };
        known.map(time).fold(self.since, Mono::max)
    }
}
