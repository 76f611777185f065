//! The catalog and the topology, as the local replica of the ring knows them.

use std::rc::Rc;
use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_base::{
    BucketId, CatalogVersion, DatabaseId, GroupId, LogIndex, SqlResult, Term, TransactionId,
};
use basalt_catalog::catalog::Catalog;
use basalt_cluster::RingState;
use basalt_cluster::topology::LostReplicaset;
use basalt_session::SessionContext;

use super::Replicas;
use super::ring_view::RingView;
use crate::context::env::Env;

impl Replicas {
    /// Returns the term in which this instance leads the ring, or `None` if it does not.
    pub fn ring_leader_term(&self) -> Option<Term> {
        self.ring.as_ref().filter(|ring| ring.group.is_leader()).map(|ring| ring.group.term())
    }

    pub fn catalog_version(&self) -> CatalogVersion {
        self.ring.as_ref().map_or(CatalogVersion(0), |ring| ring.state.catalog.version)
    }

    /// Returns the highest catalog version that this instance has applied or heard of.
    pub fn known_catalog_version(&self) -> CatalogVersion {
        self.catalog_version().max(self.catalog_clock.reported())
    }

    /// Returns whether another instance has reported a catalog that this one has yet to apply.
    #[inline]
    pub fn is_catalog_behind(&self) -> bool {
        self.catalog_clock.reported() > self.catalog_version()
    }

    /// Returns whether this instance knows of a newer catalog than the one in which a transaction's
    /// definitions were `validated`.
    pub fn has_newer_catalog(&self, validated: Option<CatalogVersion>) -> bool {
        validated.is_some_and(|version| version < self.known_catalog_version())
    }

    /// Returns whether the ring lists too few voters of `group` as online to elect a leader.
    pub fn is_down(&self, group: GroupId) -> bool {
        self.ring.as_ref().is_some_and(|ring| !ring.state.has_online_majority(group))
    }

    /// Returns whether the replica set `group` has been removed from the cluster, either after it
    /// was drained and delivered its commit decisions, or because it stayed unreachable after being
    /// expelled.
    pub fn is_group_removed(&self, group: GroupId) -> bool {
        self.ring.as_ref().is_some_and(|ring| ring.state.is_replicaset_expelled(group))
    }

    /// Returns the record of the replica set `group` if it was given up with its rows.
    pub fn lost_replicaset(&self, group: GroupId) -> Option<LostReplicaset> {
        self.ring.as_ref()?.state.lost_replicasets.get(&group).copied()
    }

    /// Returns the replica set that owns bucket 1, which in a cluster with one replica set has all
    /// the data.
    pub fn data_group(&self) -> GroupId {
        self.bucket_map.owner(BucketId(1))
    }

    /// Returns the name of this instance's tier.
    pub fn own_tier<'a>(&'a self, env: &'a Env) -> &'a str {
        let tier = self.ring.as_ref().and_then(|ring| ring.state.tier_of(self.own_group()));
        tier.map_or(&env.config.tier, |tier| &tier.name)
    }

    /// Returns whether a recovery has found that transaction `id` committed.
    pub fn is_recovered_commit(&self, id: TransactionId) -> bool {
        let cluster = self.ring.as_ref().and_then(|ring| ring.state.cluster.as_ref());
        cluster.is_some_and(|cluster| cluster.recovered_commits.contains(&id))
    }

    /// Returns the ring state, including the catalog, that a running statement of the session
    /// `context` sees.
    ///
    /// # Errors
    /// `57P03` if the instance has no catalog yet, or `3D000` if the database was dropped.
    pub fn ring_for(&self, context: &SessionContext) -> SqlResult<RingView<'_>> {
        RingView::of(self.ring.as_ref(), context.database, context.transaction.as_deref())
    }

    /// Returns the state of [`Replicas::ring_for`] in a form that can be kept across turns.
    pub fn shared_ring_for(&self, context: &SessionContext) -> SqlResult<Rc<RingState>> {
        RingView::shared(self.ring.as_ref(), context.database, context.transaction.as_deref())
    }

    /// Returns the catalog of `database` without any uncommitted changes.
    pub fn committed_catalog(&self, database: DatabaseId) -> SqlResult<Arc<Catalog>> {
        Ok(RingView::of(self.ring.as_ref(), database, None)?.catalog.clone())
    }

    /// Returns the cluster's format according to the local replica of the ring. New fields,
    /// messages and SQL features may be used once this has reached their format. Code that applies
    /// a replica set's log must use the replica set's format instead.
    pub fn cluster_format(&self) -> FormatVersion {
        self.ring.as_ref().map_or(FormatVersion::BASE, |ring| ring.state.format())
    }

    /// Returns the peer address that the ring has for this instance, if the instance has been
    /// started at another one that is not registered yet.
    pub fn former_address(&self, env: &Env) -> Option<&str> {
        let own = self.ring.as_ref()?.state.instances.get(&env.instance_id())?;
        let address = own.endpoints.peer.as_str();
        (own.is_member() && address != env.config.address).then_some(address)
    }

    /// Returns whether this instance is known to belong to a tier of arbiters.
    pub fn is_arbiter(&self) -> bool {
        let tier = self.ring.as_ref().and_then(|ring| ring.state.tier_of(self.own_group()));
        tier.is_some_and(|tier| tier.is_arbiter)
    }

    /// Returns the index up to which this instance has applied the ring.
    pub fn seen_ring_index(&self) -> LogIndex {
        self.ring.as_ref().map_or(LogIndex(0), |ring| ring.applied)
    }

    pub fn replica_set_name(&self, group: GroupId) -> Option<&str> {
        Some(&self.ring.as_ref()?.state.replicasets.get(&group)?.name)
    }

    /// Returns the replica set that owns all data of `database`, or `None` if there are several.
    pub fn sole_owner(&self, database: DatabaseId) -> Option<GroupId> {
        self.bucket_map.sole_owner().or_else(|| self.owner_of_home(database))
    }

    /// Returns the replica set that owns the whole home of `database`, which may have other tables.
    pub fn home_owner(&self, database: DatabaseId) -> Option<GroupId> {
        self.bucket_map.sole_owner().or_else(|| {
            self.bucket_map.sole_owner_of(self.ring.as_ref()?.homes().get(&database)?.buckets)
        })
    }

    /// Returns the replica set that owns the whole home of `database`, if all its tables are there.
    pub fn owner_of_home(&self, database: DatabaseId) -> Option<GroupId> {
        let home = self.ring.as_ref()?.homes().get(&database)?;
        self.bucket_map.sole_owner_of(home.buckets).filter(|_| home.has_all_tables)
    }
}
