//! The ring's replicated state machine, which holds the topology, catalog and configuration.
//!
//! [`RingState::apply`] runs on every instance and only for committed entries, so it never has to
//! undo anything. It is deterministic: it reads only the state and the entry and iterates in key
//! order, so the same log yields a byte-identical state ([`RingState::hash`]).
//!
//! An entry that lost a race, for example because its name was taken or its user was dropped in the
//! meantime, is *rejected*. On every replica, `apply` then returns the same error and changes only
//! `applied`, and the proposer passes the error on. An entry that changes nothing yields
//! [`Applied::NoChange`], so proposing it twice is harmless.
//!
//! See [`RingState::encode_snapshot`] for the snapshot format.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use basalt_base::codec::{CodecResult, Writer};
use basalt_base::format::{self, FormatVersion};
use basalt_base::{
    BucketId, DatabaseId, GroupId, InstanceId, LogIndex, SqlError, SqlResult, SqlState, TableId,
    TierBuckets, Timestamp, Wire,
};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::replication::is_publishable;
use basalt_catalog::roles::{ADMIN, Secret, User};
use basalt_catalog::tier::Tier;
use basalt_runtime::Wall;
use basalt_types::schema::{Expiry, TableDef};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::bucket_moves::BucketMove;
use crate::bucket_owners::{BucketOwners, BucketRange};
use crate::catalog_history::{CatalogChange, apply_change};
use crate::draft_registry::{DraftEntry, DraftRegistry, ResolvedChange};
use crate::ring_entry::{Bootstrap, RingEntry};
use crate::slots::{SlotEntry, SlotRegistry};
use crate::tiers::CopyChoices;
use crate::topology::{
    Cluster, IncarnationState, Instance, InstanceSeed, InstanceState, LostReplicaset, Replicaset,
    ReplicasetSeed, ReplicasetState,
};
use crate::{parameters, tiers};

/// The first format in which the ring leader [checks](crate::governor::check_removal) a removal,
/// and in which a drain can be canceled. A log of an earlier format also has the entries that were
/// rejected for that reason, and its replay must reject them again.
pub const CHECKED_REMOVAL_FORMAT: FormatVersion = FormatVersion(4);

/// The result of applying a ring entry that was not rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    Done,
    /// The entry changed nothing. The text is a notice for the client and may be empty.
    NoChange(String),
}

/// The result of [`RingState::apply`]. An error is a deterministic rejection of the entry.
pub type ApplyOutcome = SqlResult<Applied>;

/// The cluster's replicated metadata as of log index `applied`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RingState {
    /// The index of the last applied entry.
    pub applied: LogIndex,
    /// The index of the last entry that may have changed the tiers, the instances, the leaders or
    /// the bucket map. Drivers reload their copy of these when it rises.
    pub topology_version: LogIndex,
    /// The cluster's identity, or `None` until the bootstrap entry is applied.
    pub cluster: Option<Cluster>,
    pub tiers: BTreeMap<String, Tier>,
    /// The tiers whose replication factor is 1 only because the operator has not chosen any.
    pub(crate) default_factors: BTreeSet<String>,
    pub replicasets: BTreeMap<GroupId, Replicaset>,
    /// The replica sets that were given up. The bucket map can still name them.
    pub lost_replicasets: BTreeMap<GroupId, LostReplicaset>,
    /// All instances. Expelled ones are kept, so that their IDs are not reused and their data
    /// directories cannot rejoin.
    pub instances: BTreeMap<InstanceId, Instance>,
    /// The instances that may have undelivered notifications, each with the ring index at which it
    /// last registered as a sender.
    pub notifiers: BTreeMap<InstanceId, LogIndex>,
    /// The bucket map, which can lag a migration.
    pub buckets: BucketOwners,
    /// The index of the entry that last moved buckets to each replica set.
    pub(crate) buckets_received_at: BTreeMap<GroupId, LogIndex>,
    /// The [moves](crate::bucket_moves) that are pinned or recent, oldest first.
    pub moves: Arc<Vec<BucketMove>>,
    /// The replica sets that store a copy of the global tables, in the order in which they got it.
    pub global_copies: Vec<GroupId>,
    /// For each source replica set, the `order` of its latest
    /// [`RingEntry::SetMigrationDestinations`] and the destinations to which it may be migrating
    /// buckets. A destination may hold the only copy of some rows before `buckets` lists it as
    /// their owner.
    pub migration_destinations: BTreeMap<GroupId, (u64, Vec<GroupId>)>,
    /// The whole catalog, or the view of one database after [`RingState::in_database`].
    pub catalog: Arc<Catalog>,
    pub drafts: DraftRegistry,
    pub slots: SlotRegistry,
    /// The services of each instance and plugin that could not start or fail their health check.
    /// There are no empty sets.
    pub failing_services: BTreeMap<(InstanceId, String), BTreeSet<String>>,
    /// The explicitly set configuration parameters, keyed by name and tier. An empty tier means the
    /// whole cluster.
    pub config: BTreeMap<(String, String), String>,
    /// The cluster secret, or `None` if the cluster was bootstrapped without one.
    pub secret: Option<Secret>,
    /// Derived from `instances` and `replicasets`, and therefore not part of a snapshot.
    pub(crate) used_names: NameFilter,
}

/// The hashes of all names and UUIDs that instances and replica sets have had. It spares a joining
/// instance the comparison with every other one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NameFilter(BTreeSet<u64>);

impl NameFilter {
    fn insert(&mut self, name: impl AsRef<[u8]>) {
        self.0.insert(xxh3_64(name.as_ref()));
    }

    fn may_contain(&self, name: impl AsRef<[u8]>) -> bool {
        self.0.contains(&xxh3_64(name.as_ref()))
    }
}

impl RingState {
    /// Returns whether logical decoding can show the changes of `table`, because it is published or
    /// a slot decodes its whole database.
    pub fn is_decoded(&self, table: &TableDef) -> bool {
        let database = self.catalog.databases.database_of(table.id);
        match database.filter(|_| is_publishable(table)) {
            None => false,
            Some(database) if self.slots.decodes_all_of(database) => true,
            Some(database) if database == self.catalog.database_id() => {
                self.catalog.is_published(table)
            }
            Some(database) => self.catalog.in_database(database).is_published(table),
        }
    }

    pub fn new() -> RingState {
        RingState::default()
    }

    /// Returns this state as the sessions of `database` see it.
    pub fn in_database(&self, database: DatabaseId) -> RingState {
        RingState { catalog: Arc::new(self.catalog.in_database(database)), ..self.clone() }
    }

    /// Returns the ID to assign to the next instance.
    pub fn next_instance_id(&self) -> InstanceId {
        InstanceId(self.instances.keys().next_back().map_or(1, |id| id.0 + 1))
    }

    /// Returns the ID to assign to the next replica set.
    pub fn next_group_id(&self) -> GroupId {
        GroupId(self.replicasets.keys().next_back().map_or(1, |id| id.0 + 1))
    }

    /// Returns whether an instance is the only member of its replica set that can have all its
    /// rows. Members that have never been Online do not count, because they may still be catching
    /// up.
    pub fn has_only_copy(&self, id: InstanceId) -> bool {
        let Some(own) = self.instances.get(&id) else { return false };
        let others = || self.members(own.replicaset).filter(|other| other.id != id);
        others().next().is_none()
            || own.has_been_online() && !others().any(Instance::has_been_online)
    }

    /// Returns the instances of a replica set that are neither expelled nor being expelled, in ID
    /// order.
    pub fn members(&self, set: GroupId) -> impl Iterator<Item = &Instance> {
        self.instances_of(set).filter(|instance| instance.is_member())
    }

    /// Returns all instances that a replica set has ever had, in ID order.
    pub fn instances_of(&self, set: GroupId) -> impl Iterator<Item = &Instance> {
        let ids = self.replicasets.get(&set).into_iter().flat_map(|set| &set.instances);
        ids.filter_map(|id| self.instances.get(id))
    }

    /// Returns the arbiter that is the witness of a replica set, if it has one.
    pub fn arbiter_of(&self, set: GroupId) -> Option<&Instance> {
        self.instances.get(&self.replicasets.get(&set)?.arbiter?)
    }

    /// Returns the members of a replica set, followed by its arbiter.
    fn voters_of(&self, set: GroupId) -> impl Iterator<Item = &Instance> {
        self.members(set).chain(self.arbiter_of(set))
    }

    pub fn tier_of(&self, set: GroupId) -> Option<&Tier> {
        self.tiers.get(&self.replicasets.get(&set)?.tier)
    }

    /// Returns whether an instance belongs to a tier of arbiters.
    pub fn is_arbiter(&self, instance: &Instance) -> bool {
        self.tiers.get(&instance.tier).is_some_and(|tier| tier.is_arbiter)
    }

    /// Returns whether more than half of a replica set's voters are `Online`.
    pub fn has_online_majority(&self, set: GroupId) -> bool {
        let online = self.voters_of(set).filter(|voter| voter.is_online()).count();
        2 * online > self.voters_of(set).count()
    }

    pub fn instance_by_name(&self, name: &str) -> Option<&Instance> {
        let named = || self.instances.values().filter(|i| i.name == name);
        named().find(|i| i.is_member()).or_else(|| named().next())
    }

    pub fn replicaset_by_name(&self, name: &str) -> Option<&Replicaset> {
        self.replicasets.values().find(|set| set.name == name)
    }

    /// Returns the replica set that owns a bucket according to the ring's bucket map, which can lag
    /// a migration. Returns `None` if the tier has no such bucket.
    pub fn bucket_owner(&self, tier: &str, bucket: u16) -> Option<GroupId> {
        let tier = self.tiers.get(tier)?.buckets;
        let id = (1..=tier.count()).contains(&bucket).then(|| tier.id(bucket))?;
        Some(self.buckets.range_of(id)?.owner)
    }

    /// Returns all buckets of the tier of a replica set, which are empty if it is unknown.
    pub fn buckets_in_tier_of(&self, set: GroupId) -> TierBuckets {
        self.tier_of(set).map(|tier| tier.buckets).unwrap_or_default()
    }

    /// Returns the buckets of each tier whose buckets have owners.
    pub fn assigned_buckets(&self) -> impl Iterator<Item = TierBuckets> {
        self.tiers.values().filter(|tier| tier.founder.is_some()).map(|tier| tier.buckets)
    }

    /// Returns whether automatic rebalancing is enabled in the tier of a replica set.
    pub fn may_rebalance(&self, set: GroupId) -> bool {
        self.tier_of(set).is_some_and(|tier| self.tier_bool(parameters::MOVE_BUCKETS, &tier.name))
    }

    /// Returns whether a replica set may hold rows. This includes migration destinations, because
    /// the bucket map is updated only after buckets have moved, and drained replica sets whose
    /// changes a replication slot has yet to consume.
    pub fn owns_buckets(&self, set: GroupId) -> bool {
        self.global_copies.contains(&set)
            || self.slots.drained.contains(&set)
            || self.buckets.ranges().iter().any(|range| range.owner == set)
            || self
                .migration_destinations
                .values()
                .any(|(_, destinations)| destinations.contains(&set))
    }

    /// Returns the name of a replica set, or `the ring`.
    pub fn group_name(&self, group: GroupId) -> &str {
        self.replicasets.get(&group).map_or("the ring", |set| &set.name)
    }

    /// Returns the number of buckets that the bucket map assigns to a replica set.
    pub fn bucket_count(&self, set: GroupId) -> u64 {
        let owned = self.buckets.ranges().iter().filter(|range| range.owner == set);
        owned.map(|range| u64::from(range.count())).sum()
    }

    /// Returns the replica sets that can have changes which a replication slot needs. A replica set
    /// gets a copy of the global tables before its first bucket.
    pub fn feed_sources(&self) -> BTreeSet<GroupId> {
        self.global_copies.iter().chain(&self.slots.drained).copied().collect()
    }

    /// Returns whether a replica set's last instance is being expelled but the replica set is not
    /// yet Expelled.
    pub fn is_retiring(&self, set: GroupId) -> bool {
        let had_instances = self.replicasets.get(&set).is_some_and(|s| s.founder.is_some());
        had_instances && self.members(set).next().is_none() && !self.is_replicaset_expelled(set)
    }

    /// Returns whether a replica set is [`ReplicasetState::Expelled`].
    pub fn is_replicaset_expelled(&self, set: GroupId) -> bool {
        self.replicasets.get(&set).is_some_and(|s| s.state == ReplicasetState::Expelled)
    }

    /// Returns whether `instance` has reported that it cannot run `service` of `plugin`.
    pub fn is_service_failing(&self, instance: InstanceId, plugin: &str, service: &str) -> bool {
        let failing = self.failing_services.get(&(instance, plugin.to_owned()));
        failing.is_some_and(|services| services.contains(service))
    }

    /// Returns the online instances of `tiers`.
    pub fn online_in<'a>(
        &'a self,
        tiers: &'a BTreeSet<String>,
    ) -> impl Iterator<Item = &'a Instance> {
        let online = self.instances.values().filter(|i| i.is_online() && i.is_member());
        online.filter(|instance| tiers.contains(&instance.tier))
    }

    /// Returns the replica sets to which `source` may be migrating buckets.
    pub fn migration_destinations_of(&self, source: GroupId) -> &[GroupId] {
        self.migration_destinations.get(&source).map_or(&[], |(_, destinations)| destinations)
    }

    /// Returns a parameter's value for `tier`, falling back to the cluster-wide value and then to
    /// the default. Fails with 42704 if the parameter is unknown.
    pub fn config_value(&self, key: &str, tier: &str) -> SqlResult<String> {
        let parameter = parameters::find(key)?;
        let own = self.config.get(&(key.to_owned(), tier.to_owned()));
        let value = own.or_else(|| self.config.get(&(key.to_owned(), String::new())));
        // All instances of a cluster must use the default of the release that has its format.
        let was_on = key == parameters::DEGRADED_WRITES && self.format() < CopyChoices::FORMAT;
        let default = if was_on { "true" } else { parameter.default };
        Ok(value.cloned().unwrap_or_else(|| default.to_owned()))
    }

    /// Returns the cluster-wide value of an integer parameter. Panics unless `key` is an integer
    /// parameter in [`crate::parameters::PARAMETERS`].
    pub fn config_number(&self, key: &str) -> u64 {
        self.tier_number(key, "")
    }

    /// Returns the cluster-wide value of a duration parameter. Panics unless `key` is one.
    pub fn config_milliseconds(&self, key: &str) -> i64 {
        let value = self.config_value(key, "").expect("the parameter is defined");
        value.parse().expect("values are checked when they are set")
    }

    /// Returns the failure domain in which the leaders of `tier` should be, if one is set.
    pub fn leader_domain(&self, tier: &str) -> Option<String> {
        self.config_value(parameters::LEADER_DOMAIN, tier).ok().filter(|label| !label.is_empty())
    }

    /// Returns the name of the replica set that owns `bucket`, or `None` for that of global tables.
    pub fn owner_name(&self, bucket: basalt_base::BucketId) -> Option<&str> {
        Some(&self.replicasets.get(&self.buckets.range_of(bucket)?.owner)?.name)
    }

    /// Returns the value of an integer parameter in `tier`. Panics as [`RingState::config_number`].
    pub fn tier_number(&self, key: &str, tier: &str) -> u64 {
        let value = self.config_value(key, tier).expect("the parameter is defined");
        value.parse().expect("values are checked when they are set")
    }

    /// Returns the cluster-wide value of a boolean parameter. Panics unless `key` is in
    /// [`crate::parameters::PARAMETERS`].
    pub fn config_bool(&self, key: &str) -> bool {
        self.tier_bool(key, "")
    }

    /// Returns the value of a boolean parameter in `tier`. Panics as [`RingState::config_bool`].
    pub fn tier_bool(&self, key: &str, tier: &str) -> bool {
        self.config_value(key, tier).expect("the parameter is defined") == "true"
    }

    /// Applies the committed entry at `index`, which must be greater than `applied`. An error means
    /// that the entry was rejected and only `applied` changed.
    pub fn apply(&mut self, index: LogIndex, entry: &RingEntry) -> ApplyOutcome {
        assert!(index > self.applied, "entry {index} applied after {}", self.applied);
        self.applied = index;
        if self.cluster.is_none() && !matches!(entry, RingEntry::Bootstrap(..)) {
            return Err(conflict("there is no cluster yet"));
        }
        let applied = self.apply_entry(entry)?;
        self.choose_heirs();
        self.track_live_copy(entry);
        if applied == Applied::Done && entry.may_change_topology() {
            self.topology_version = index;
        }
        Ok(applied)
    }

    fn apply_entry(&mut self, entry: &RingEntry) -> ApplyOutcome {
        match entry {
            RingEntry::Bootstrap(bootstrap, secret) => self.bootstrap(bootstrap, secret.clone()),
            RingEntry::RecoverCommits(ids) => {
                self.cluster.iter_mut().for_each(|cluster| cluster.recovered_commits.extend(ids));
                Ok(Applied::Done)
            }
            RingEntry::RenameCluster { uuid, name } => Ok(self.rename_cluster(*uuid, name)),
            RingEntry::DefineTiers(new) => self.define_tiers(new).map(done_if),
            RingEntry::AssignBuckets { set } => self.assign_buckets(*set),
            RingEntry::SetArbiter { set, arbiter } => self.set_arbiter(*set, *arbiter),
            RingEntry::AddReplicaset(seed) => self.add_replicaset(seed),
            RingEntry::AddInstance { seed, at } => self.add_instance(seed, *at),
            RingEntry::UpdateInstance { .. } => self.update_instance(entry),
            RingEntry::SetInstanceState { id, current, target, reason, at } => {
                self.set_instance_state(*id, *current, *target, reason, *at)
            }
            RingEntry::Expel { id, force, at } => self.expel(*id, *force, *at),
            RingEntry::ExpelReplicaset { id } => self.expel_replicaset(*id),
            RingEntry::GiveUpReplicasets { sets, at } => self.give_up(sets, *at),
            RingEntry::SetReplicasetMaster { id, current, target } => {
                self.set_master(*id, *current, *target)
            }
            RingEntry::SetReplicasetState { id, state, weight } => {
                self.check_not_lost(*id)?;
                let set = self.replicaset_mut(*id)?;
                let before = (set.state, set.weight);
                (set.state, set.weight) = (*state, *weight);
                if *state == ReplicasetState::Expelled {
                    self.migration_destinations.remove(id);
                    if self.feed_sources().contains(id) {
                        self.slots.invalidate(Timestamp::MAX);
                    }
                }
                Ok(done_if(before != (*state, *weight)))
            }
            RingEntry::SetReplicasetWeight { id, weight } => self.set_weight(*id, *weight),
            RingEntry::AddNotifier { id } => {
                self.instance_mut(*id)?;
                self.notifiers.insert(*id, self.applied);
                Ok(Applied::Done)
            }
            RingEntry::RemoveNotifier { id, since } => {
                let is_current = self.notifiers.get(id).is_some_and(|added| added <= since);
                Ok(done_if(is_current && self.notifiers.remove(id).is_some()))
            }
            RingEntry::SetFailingServices { instance, plugin, services } => {
                let key = (*instance, plugin.clone());
                let before = match services.is_empty() {
                    true => self.failing_services.remove(&key),
                    false => self.failing_services.insert(key, services.clone()),
                };
                Ok(done_if(before.unwrap_or_default() != *services))
            }
            RingEntry::Draft(entry) => self.apply_draft_entry(entry),
            RingEntry::Slot(entry) => {
                if *entry == SlotEntry::FinishRestore && self.slots.restore.is_some() {
                    self.pause_after_restore();
                }
                let format = self.format();
                self.slots.apply(self.applied, entry, &self.catalog, format).map(done_if)
            }
            RingEntry::SetConfig { key, tier, value } => {
                self.set_config(key, tier, value.as_deref())
            }
            RingEntry::SetClusterVersion { version } => self.finalize_upgrade(*version),
            RingEntry::SetBucketOwner { first, last, owner, source } => {
                self.set_bucket_owner(*first, *last, *owner, *source)
            }
            RingEntry::PinBuckets(moves) => self.pin_buckets(moves),
            RingEntry::UnpinBuckets { first, at } => Ok(self.unpin_buckets(*first, *at)),
            RingEntry::AddGlobalCopy { set } => Ok(self.add_global_copy(*set)),
            RingEntry::RemoveGlobalCopy { set } => self.remove_global_copy(*set),
            RingEntry::SetMigrationDestinations { source, order, destinations } => {
                self.set_migration_destinations(*source, *order, destinations)
            }
        }
    }

    fn bootstrap(&mut self, bootstrap: &Bootstrap, secret: Option<Secret>) -> ApplyOutcome {
        if let Some(cluster) = &self.cluster {
            return Err(conflict(format!("cluster \"{}\" already exists", cluster.name)));
        }
        let mut state = RingState { applied: self.applied, secret, ..RingState::default() };
        state.cluster = Some(Cluster {
            uuid: bootstrap.cluster_uuid,
            name: bootstrap.cluster_name.clone(),
            version: bootstrap.version,
            recovered_commits: Default::default(),
        });
        state.tiers = tiers::bootstrap(&bootstrap.replicaset.tier, &bootstrap.tiers)?;
        state.record_default_factors(&bootstrap.replicaset.tier, &bootstrap.tiers);
        state.add_replicaset(&bootstrap.replicaset)?;
        state.global_copies.push(bootstrap.replicaset.id);
        state.add_instance(&bootstrap.instance, bootstrap.at)?;
        if let Some(admin) = state.catalog.users.get(ADMIN).filter(|_| bootstrap.admin.is_some()) {
            let admin = User { verifier: bootstrap.admin.clone(), ..admin.clone() };
            Arc::make_mut(&mut state.catalog).users.put(admin);
        }
        Arc::make_mut(&mut state.catalog).databases.set_initial_locale(&bootstrap.locale);
        for (key, value) in &bootstrap.parameters {
            state.set_config(key, "", Some(value))?;
        }
        *self = state;
        Ok(Applied::Done)
    }

    fn assign_buckets(&mut self, id: GroupId) -> ApplyOutcome {
        let Replicaset { tier, weight, .. } = self.replicaset_mut(id)?.clone();
        if weight == 0 || !self.global_copies.contains(&id) {
            return Err(conflict(format!("replica set {id} is not ready for buckets")));
        }
        let is_new = |tier: &&mut Tier| tier.founder.is_none() && !tier.buckets.is_empty();
        let tier = self.tiers.get_mut(&tier).filter(is_new);
        Ok(done_if(tier.map(|tier| tiers::assign_buckets(tier, id, &mut self.buckets)).is_some()))
    }

    /// Changes the witness of a replica set. One that is still a member stays, even if a delayed
    /// entry chooses another, because an arbiter must never return to a group that has removed it.
    fn set_arbiter(&mut self, set: GroupId, arbiter: Option<InstanceId>) -> ApplyOutcome {
        if self.arbiter_of(set).is_some_and(Instance::is_member) {
            return Ok(done_if(false));
        }
        if let Some(id) = arbiter {
            self.member_mut(id)?;
            if !self.tier_of(set).is_some_and(Tier::needs_witnesses) {
                return Err(conflict(format!("replica set {set} no longer needs a witness")));
            }
        }
        Ok(done_if(std::mem::replace(&mut self.replicaset_mut(set)?.arbiter, arbiter) != arbiter))
    }

    /// Records in the bucket map that the replica set `owner` owns the buckets with the ids
    /// `first..=last`, and merges adjacent ranges that have the same owner. Fails with 40001 unless
    /// the range is in the tier of `owner`.
    ///
    /// Only buckets that the map assigns to the `source` move. The entry also fails with 40001 if
    /// the source has received buckets since it made the entry, because these may have returned.
    /// The source repeats an entry that is still needed.
    fn set_bucket_owner(
        &mut self,
        first: u16,
        last: u16,
        owner: GroupId,
        source: Option<(GroupId, LogIndex)>,
    ) -> ApplyOutcome {
        self.replicaset_mut(owner)?;
        self.check_not_lost(owner)?;
        let range = BucketRange { first: BucketId(first), last: BucketId(last), owner };
        let tier = self.buckets_in_tier_of(owner);
        if !tier.contains(range.first) || !tier.contains(range.last) || first > last {
            return Err(conflict(format!("invalid bucket range {first}..={last}")));
        }
        let Some((from, seen)) = source else { return Ok(done_if(self.buckets.assign(range))) };
        if self.buckets_received_at.get(&from).is_some_and(|received| *received > seen) {
            return Err(conflict(format!("replica set {from} has received buckets since {seen}")));
        }
        let (before, mut has_changed) = (self.buckets.clone(), false);
        for old in before.ranges().iter().filter(|old| old.owner == from) {
            let (first, last) = (old.first.max(range.first), old.last.min(range.last));
            has_changed |= first <= last && self.buckets.assign(BucketRange { first, last, owner });
        }
        if has_changed {
            self.buckets_received_at.insert(owner, self.applied);
        }
        Ok(done_if(has_changed))
    }

    /// Lists `set` as storing a copy of the global tables. A delayed duplicate of the entry can
    /// list a copy that was dropped since, in which case the governor removes it again.
    fn add_global_copy(&mut self, set: GroupId) -> Applied {
        let is_new = !self.global_copies.contains(&set) && self.members(set).next().is_some();
        self.global_copies.extend(is_new.then_some(set));
        done_if(is_new)
    }

    fn remove_global_copy(&mut self, set: GroupId) -> ApplyOutcome {
        if self.global_copies == [set] {
            return Err(conflict(format!("replica set {set} has the last copy of global tables")));
        }
        let was_listed = self.global_copies.contains(&set);
        self.global_copies.retain(|listed| *listed != set);
        if was_listed && self.slots.needed_after().is_some() {
            self.slots.drained.insert(set);
        }
        Ok(done_if(was_listed))
    }

    fn set_migration_destinations(
        &mut self,
        source: GroupId,
        order: u64,
        destinations: &[GroupId],
    ) -> ApplyOutcome {
        let has_no_members = |set: &GroupId| self.members(*set).next().is_none();
        if let Some(set) = destinations.iter().chain([&source]).find(|set| has_no_members(set)) {
            return Err(conflict(format!("replica set {set} has no instances")));
        }
        let is_newer =
            self.migration_destinations.get(&source).is_none_or(|(known, _)| order > *known);
        if is_newer {
            self.migration_destinations.insert(source, (order, destinations.to_vec()));
        }
        Ok(done_if(is_newer))
    }

    fn add_replicaset(&mut self, seed: &ReplicasetSeed) -> ApplyOutcome {
        if seed.id < self.next_group_id() || seed.id == GroupId::RING {
            return Err(conflict(format!("replica set id {} is taken", seed.id)));
        }
        if self.used_names.may_contain(&seed.name) && self.replicaset_by_name(&seed.name).is_some()
        {
            return Err(conflict(format!("replica set \"{}\" already exists", seed.name)));
        }
        let Some(tier) = self.tiers.get_mut(&seed.tier) else {
            return Err(conflict(format!("tier \"{}\" does not exist", seed.tier)));
        };
        if tier.is_default && tier.founder.is_none() {
            tiers::assign_buckets(tier, seed.id, &mut self.buckets);
        }
        self.used_names.insert(&seed.name);
        self.replicasets.insert(seed.id, Replicaset::new(seed.clone()));
        Ok(Applied::Done)
    }

    fn add_instance(&mut self, seed: &InstanceSeed, at: Wall) -> ApplyOutcome {
        self.check_member_format(seed.format_version)?;
        if seed.id < self.next_instance_id() {
            return Err(conflict(format!("instance id {} is taken", seed.id)));
        }
        let duplicate =
            |i: &&Instance| i.uuid == seed.uuid || (i.is_member() && i.name == seed.name);
        if (self.used_names.may_contain(seed.uuid) || self.used_names.may_contain(&seed.name))
            && let Some(duplicate) = self.instances.values().find(duplicate)
        {
            return Err(conflict(format!(
                "instance {} ({}) already exists",
                duplicate.name, duplicate.uuid
            )));
        }
        let count = self.members(seed.replicaset).count();
        let Some(set) = self.replicasets.get_mut(&seed.replicaset) else {
            return Err(conflict(format!("replica set {} does not exist", seed.replicaset)));
        };
        let factor = self.tiers.get(&set.tier).map_or(0, |t| usize::from(t.replication_factor));
        let is_closed =
            set.state == ReplicasetState::Expelled || (set.founder.is_some() && count == 0);
        if count >= factor || is_closed {
            return Err(conflict(format!(
                "replica set \"{}\" does not accept more instances",
                set.name
            )));
        }
        set.founder.get_or_insert(seed.id);
        set.instances.push(seed.id);
        let tier = set.tier.clone();
        let mut instance = Instance::new(seed.clone(), tier, at);
        let mut domains = self.instances.values().rev().map(|other| &other.failure_domain);
        if let Some(equal) = domains.find(|other| **other == seed.failure_domain) {
            instance.failure_domain = equal.clone();
        }
        self.used_names.insert(seed.uuid);
        self.used_names.insert(&seed.name);
        self.instances.insert(seed.id, instance);
        Ok(Applied::Done)
    }

    fn update_instance(&mut self, entry: &RingEntry) -> ApplyOutcome {
        let RingEntry::UpdateInstance { id, endpoints, failure_domain, version, format_version } =
            entry
        else {
            return Err(SqlError::internal("expected an UpdateInstance entry"));
        };
        self.check_member_format(*format_version)?;
        let instance = self.member_mut(*id)?;
        let before = instance.clone();
        instance.endpoints.clone_from(endpoints);
        instance.failure_domain.clone_from(failure_domain);
        instance.version.clone_from(version);
        instance.format_version = *format_version;
        Ok(done_if(*instance != before))
    }

    pub(super) fn set_instance_state(
        &mut self,
        id: InstanceId,
        current: Option<InstanceState>,
        target: Option<InstanceState>,
        reason: &str,
        at: Wall,
    ) -> ApplyOutcome {
        let instance = self.instance_mut(id)?;
        let before = (instance.current, instance.target);
        if instance.current.state == InstanceState::Expelled {
            return Err(conflict(format!("instance {} is expelled", instance.name)));
        }
        if !instance.is_member() && target.is_some_and(|t| t != InstanceState::Expelled) {
            return Err(conflict(format!("instance {} is being expelled", instance.name)));
        }
        if let Some(new_state) = target.filter(|t| *t != instance.target.state) {
            let increment = u64::from(new_state == InstanceState::Online);
            let incarnation = instance.target.incarnation + increment;
            instance.target = IncarnationState { state: new_state, incarnation };
            reason.clone_into(&mut instance.target_reason);
            instance.target_changed = at;
        }
        if let Some(new_state) = current {
            // Only becoming Online advances the current incarnation, because an instance that goes
            // offline earlier has never had the rows.
            let reached =
                if new_state == InstanceState::Online { instance.target } else { instance.current };
            instance.current =
                IncarnationState { state: new_state, incarnation: reached.incarnation };
        }
        Ok(done_if((instance.current, instance.target) != before))
    }

    fn expel(&mut self, id: InstanceId, force: bool, at: Wall) -> ApplyOutcome {
        let instance = self.instance_mut(id)?;
        if !instance.is_member() {
            return Ok(Applied::NoChange(format!("instance {} is expelled", instance.name)));
        }
        let (name, set, online) =
            (instance.name.clone(), instance.replicaset, instance.is_online());
        let (has_only_copy, is_alone) = (self.has_only_copy(id), self.members(set).count() == 1);
        if has_only_copy && self.owns_buckets(set) {
            if !is_alone || !online || !self.can_be_drained(set) {
                return Err(SqlError::new(
                    SqlState::DependentObjectsStillExist,
                    format!(
                        "instance {name} is the last instance of a replica set that owns buckets"
                    ),
                )
                .with_hint(match online {
                    true => "Add another instance to the replica set first.",
                    false => "Start it with its data directory. If that is lost, restore a backup into a new cluster, or see `basalt recover --give-up`.",
                }));
            }
            self.replicaset_mut(set)?.weight = 0;
            return Ok(Applied::NoChange(format!(
                "instance {name} will be expelled after its replica set's buckets have moved to other replica sets"
            )));
        }
        // Without the ring leader's check, a running instance might be needed for a quorum.
        if online && !force && self.format() < CHECKED_REMOVAL_FORMAT {
            return Err(SqlError::new(SqlState::ObjectInUse, format!("instance {name} is Online"))
                .with_hint(
                    "Stop it and wait until `basalt status` shows it Offline, or use --force.",
                ));
        }
        // A witness keeps a replica that has missed commits from being elected.
        let lacks_successor = !online
            && self.arbiter_of(set).is_some()
            && self.replicasets.get(&set).is_some_and(|set| set.current_master == Some(id));
        if !force && self.owns_buckets(set) && (self.has_lost_quorum(set) || lacks_successor) {
            let message = format!(
                "the replica set of instance {name} has lost its quorum and cannot change its membership"
            );
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(
                "Restart the stopped instances with their data directories. If those are lost, run `basalt recover`.",
            ));
        }
        if is_alone {
            // Weight 0 keeps the governor from moving buckets to this replica set.
            self.replicaset_mut(set)?.weight = 0;
        }
        self.set_instance_state(id, None, Some(InstanceState::Expelled), "expel", at)
    }

    /// Starts draining a replica set by setting its weight to 0. The governor then moves its
    /// buckets away and afterward expels its instances.
    fn expel_replicaset(&mut self, id: GroupId) -> ApplyOutcome {
        let set = self.replicaset_mut(id)?;
        let name = set.name.clone();
        let reject = |reason: &str, hint: String| {
            let message = format!("replica set {name} cannot be expelled: {reason}");
            Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(hint))
        };
        if set.is_leaving() || set.state == ReplicasetState::Expelled {
            return Ok(done_if(false));
        }
        if set.state == ReplicasetState::NotReady {
            return reject(
                "it has never reached its replication factor",
                "Expel its instances one by one.".into(),
            );
        }
        if self.owns_buckets(id) && self.has_lost_quorum(id) {
            let hint =
                "Restart its stopped instances, or run `basalt recover` if their data is lost.";
            return reject("it has lost its quorum", hint.into());
        }
        if self.owns_buckets(id) && !self.has_drain_destination(id) {
            let hint = "Add instances until another replica set is ready.";
            return reject("no other replica set can receive its buckets", hint.into());
        }
        if self.owns_buckets(id) && !self.may_rebalance(id) {
            let hint = format!("Run ALTER SYSTEM SET {} = true first.", parameters::MOVE_BUCKETS);
            return reject("rebalancing is disabled", hint);
        }
        self.replicaset_mut(id)?.weight = 0;
        Ok(done_if(true))
    }

    /// Sets the weight of a replica set that is ready, which cancels its drain.
    fn set_weight(&mut self, id: GroupId, weight: u32) -> ApplyOutcome {
        const WEIGHT_MAX: u32 = 1_000;
        if !(1..=WEIGHT_MAX).contains(&weight) {
            let message = format!("a weight must be between 1 and {WEIGHT_MAX}");
            return Err(SqlError::new(SqlState::InvalidParameterValue, message)
                .with_hint("Use `basalt expel --replicaset` to drain a replica set."));
        }
        let (format, has_buckets) = (self.format(), self.bucket_count(id) > 0);
        let set = self.replicaset_mut(id)?;
        let reject = |hint: &str| {
            let message = format!("replica set {} is {}", set.name, set.display_state());
            Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(hint))
        };
        if set.state != ReplicasetState::Ready {
            return reject("Only a ready replica set has a weight.");
        }
        if set.is_leaving() {
            // After the last bucket, the governor may already be dropping the global tables or
            // expelling the instances.
            if !has_buckets {
                return reject("It has no buckets left, so its removal cannot be canceled.");
            }
            format.check_feature(CHECKED_REMOVAL_FORMAT, "canceling a drain")?;
        }
        Ok(done_if(std::mem::replace(&mut set.weight, weight) != weight))
    }

    /// Returns whether a replica set has lost its quorum: at most half of its voters that have
    /// ever been Online are Online now.
    fn has_lost_quorum(&self, set: GroupId) -> bool {
        let replicas = || self.voters_of(set).filter(|voter| voter.has_been_online());
        let offline = replicas().filter(|member| !member.is_online()).count();
        offline > 0 && 2 * offline >= replicas().count()
    }

    /// Returns whether a replica set can be drained: rebalancing is enabled and a destination
    /// exists.
    fn can_be_drained(&self, id: GroupId) -> bool {
        self.may_rebalance(id) && self.has_drain_destination(id)
    }

    /// Returns whether a replica set is ready and its tier has another ready replica set with a
    /// nonzero weight.
    fn has_drain_destination(&self, id: GroupId) -> bool {
        let Some(leaving) = self.replicasets.get(&id) else { return false };
        let can_receive = |set: &Replicaset| {
            set.id != id
                && set.tier == leaving.tier
                && set.state == ReplicasetState::Ready
                && set.weight > 0
        };
        leaving.state == ReplicasetState::Ready && self.replicasets.values().any(can_receive)
    }

    fn set_master(
        &mut self,
        id: GroupId,
        current: Option<InstanceId>,
        target: Option<InstanceId>,
    ) -> ApplyOutcome {
        for master in [current, target].into_iter().flatten() {
            if self.instances.get(&master).is_none_or(|i| i.replicaset != id) {
                return Err(conflict(format!(
                    "instance {master} is not a member of replica set {id}"
                )));
            }
        }
        let set = self.replicaset_mut(id)?;
        let before = (set.current_master, set.target_master);
        (set.current_master, set.target_master) = (current, target);
        Ok(done_if(before != (current, target)))
    }

    fn apply_draft_entry(&mut self, entry: &DraftEntry) -> ApplyOutcome {
        match entry {
            DraftEntry::Reserve { transaction, oids, versions } => {
                let first_oid = self.catalog.next_oid;
                let is_valid = |next: &u32| *next <= TableId::IMPORT_PROGRESS.0;
                let Some(next_oid) = first_oid.checked_add(*oids).filter(is_valid) else {
                    return Err(SqlError::new(
                        SqlState::ProgramLimitExceeded,
                        "OIDs are exhausted",
                    ));
                };
                let oids = first_oid..next_oid;
                self.drafts.reserve(
                    *transaction,
                    self.applied,
                    oids,
                    *versions,
                    self.catalog.version,
                );
                Arc::make_mut(&mut self.catalog).next_oid = next_oid;
            }
            DraftEntry::Commit(commit) => {
                if self.drafts.committed.contains_key(&commit.transaction) {
                    return Ok(done_if(false));
                }
                if !self.drafts.is_open(commit.transaction, commit.opened_at) {
                    return Err(conflict("the transaction's schema changes were aborted"));
                }
                if commit.base != self.catalog.version {
                    return Err(conflict("the catalog was changed concurrently"));
                }
                let mut next = self.in_database(commit.database);
                commit.changes.iter().try_for_each(|change| next.apply_change(change))?;
                let catalog = Arc::make_mut(&mut next.catalog);
                catalog.set_scope(None);
                let stamp =
                    Timestamp(commit.clock.max(self.slots.catalog_stamp).0.saturating_add(1));
                catalog.version = next.drafts.commit(commit, catalog.version, stamp);
                if commit.changes.iter().any(|change| matches!(change, ResolvedChange::Import(_))) {
                    // The imported objects may have the OIDs that other drafts have reserved.
                    next.drafts.open.clear();
                }
                if commit.concerns_replicasets() {
                    catalog.schema_version = catalog.version;
                }
                next.slots
                    .record_catalog_change(stamp, || CatalogChange::new(stamp, catalog, commit));
                next.slots.drop_orphans(catalog);
                *self = next;
            }
            DraftEntry::Exclude { transaction, database } => {
                let Some(open) = self.drafts.open.get_mut(transaction) else {
                    return Err(conflict("the transaction's schema changes were aborted"));
                };
                open.excluded.insert(*database);
            }
            DraftEntry::Abort { transaction } => {
                return Ok(done_if(self.drafts.open.remove(transaction).is_some()));
            }
            DraftEntry::Forget { transactions } => {
                self.drafts.forget(transactions);
            }
        }
        Ok(Applied::Done)
    }

    /// [Applies](apply_change) one statement's change to the catalog, whose database must exist.
    pub(crate) fn apply_change(&mut self, change: &ResolvedChange) -> SqlResult<()> {
        self.catalog.database()?;
        apply_change(Arc::make_mut(&mut self.catalog), change);
        Ok(())
    }

    fn set_config(&mut self, key: &str, tier: &str, value: Option<&str>) -> ApplyOutcome {
        if !tier.is_empty() && !self.tiers.contains_key(tier) {
            return Err(SqlError::new(
                SqlState::UndefinedObject,
                format!("tier \"{tier}\" does not exist"),
            ));
        }
        if key == tiers::REPLICATION_FACTOR {
            return self.set_replication_factor(tier, value).map(done_if);
        }
        // The replay of an older log must accept and reject the same entries as its release.
        let retired = &parameters::HOME_LEADER_SESSIONS;
        let is_retired = key == retired.name && self.format() == FormatVersion(4);
        let parameter = if is_retired { retired } else { parameters::find(key)? };
        if !tier.is_empty() && !parameter.is_per_tier() {
            let message = format!("parameter \"{key}\" cannot be set for a single tier");
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        }
        if key == parameters::EXPIRY_PAUSED {
            self.format().check_feature(Expiry::PAUSED_FORMAT, "pausing row expiry")?;
        }
        if [parameters::HISTORY_MEMORY_PERCENT, parameters::HISTORY_RETENTION].contains(&key) {
            self.format().check_feature(crate::history::FORMAT, key)?;
        }
        if key == parameters::MIRROR_LOAD_MIN {
            self.format().check_feature(crate::health::MirrorSummary::FORMAT, key)?;
        }
        if [parameters::LAUNCH_JOBS, parameters::JOB_TIME_ZONE].contains(&key) {
            self.format().check_feature(FormatVersion(5), key)?;
        }
        if [parameters::BALANCE_LOAD_MIN, parameters::BALANCE_LOAD_PERIOD].contains(&key) {
            self.format().check_feature(BucketMove::FORMAT, "load balancing")?;
        }
        let config_key = (key.to_owned(), tier.to_owned());
        let before = match value {
            Some(value) => {
                let value = parameter.check(value)?;
                self.config.insert(config_key.clone(), value)
            }
            None => self.config.remove(&config_key),
        };
        Ok(done_if(self.config.get(&config_key) != before.as_ref()))
    }

    /// Fails with `40001` if an upgrade beyond `newest` was finalized after an instance that
    /// supports only that format had sent its request.
    fn check_member_format(&self, newest: FormatVersion) -> SqlResult<()> {
        match self.format() {
            format if newest < format => Err(conflict(format!("the cluster uses format {format}"))),
            _ => Ok(()),
        }
    }

    /// Fails with `40001` if the replica set `id` was given up after an entry about it was made.
    fn check_not_lost(&self, id: GroupId) -> SqlResult<()> {
        if self.lost_replicasets.contains_key(&id) {
            return Err(conflict(format!("replica set {id} was given up")));
        }
        Ok(())
    }

    fn instance_mut(&mut self, id: InstanceId) -> SqlResult<&mut Instance> {
        self.instances.get_mut(&id).ok_or_else(|| conflict(format!("instance {id} does not exist")))
    }

    fn member_mut(&mut self, id: InstanceId) -> SqlResult<&mut Instance> {
        let instance = self.instance_mut(id)?;
        if instance.is_member() {
            Ok(instance)
        } else {
            Err(conflict(format!("instance {} is expelled", instance.name)))
        }
    }

    fn replicaset_mut(&mut self, id: GroupId) -> SqlResult<&mut Replicaset> {
        self.replicasets
            .get_mut(&id)
            .ok_or_else(|| conflict(format!("replica set {id} does not exist")))
    }

    /// Encodes the whole state as a frame.
    pub fn encode_snapshot(&self) -> Bytes {
        format::frame(|w| self.write_fields(w))
    }

    fn write_fields(&self, w: &mut Writer) {
        self.applied.write(w);
        self.topology_version.write(w);
        self.cluster.write(w);
        self.tiers.write(w);
        self.replicasets.write(w);
        self.instances.write(w);
        self.notifiers.write(w);
        self.buckets.write(w);
        self.global_copies.write(w);
        self.catalog.write(w);
        self.drafts.write(w);
        self.slots.write(w);
        self.config.write(w);
        self.secret.write(w);
        self.migration_destinations.write(w);
        self.failing_services.write(w);
        self.buckets_received_at.write(w);
        w.field_since(BucketMove::FORMAT, &self.moves);
        w.field_since(CopyChoices::FORMAT, &self.default_factors);
        w.field_since(LostReplicaset::FORMAT, &self.lost_replicasets);
    }

    pub fn decode_snapshot(bytes: Bytes) -> CodecResult<RingState> {
        let mut r = format::open(bytes, "ring snapshot")?;
        let mut state = RingState {
            applied: Wire::read(&mut r)?,
            topology_version: Wire::read(&mut r)?,
            cluster: Wire::read(&mut r)?,
            tiers: Wire::read(&mut r)?,
            replicasets: Wire::read(&mut r)?,
            instances: Wire::read(&mut r)?,
            notifiers: Wire::read(&mut r)?,
            buckets: Wire::read(&mut r)?,
            global_copies: Wire::read(&mut r)?,
            catalog: Wire::read(&mut r)?,
            drafts: Wire::read(&mut r)?,
            slots: Wire::read(&mut r)?,
            config: Wire::read(&mut r)?,
            secret: Wire::read(&mut r)?,
            migration_destinations: Wire::read(&mut r)?,
            failing_services: Wire::read(&mut r)?,
            buckets_received_at: Wire::read(&mut r)?,
            moves: r.field_since(BucketMove::FORMAT)?,
            default_factors: r.field_since(CopyChoices::FORMAT)?,
            lost_replicasets: r.field_since(LostReplicaset::FORMAT)?,
            used_names: NameFilter::default(),
        };
        r.finish()?;
        state.replicasets.values().for_each(|set| state.used_names.insert(&set.name));
        for instance in state.instances.values() {
            state.used_names.insert(instance.uuid);
            state.used_names.insert(&instance.name);
        }
        Ok(state)
    }

    /// Returns a hash of the whole state, which is equal on all replicas that have applied the same
    /// entries.
    pub fn hash(&self) -> u64 {
        xxh3_64(&self.encode_snapshot())
    }
}

fn done_if(changed: bool) -> Applied {
    if changed { Applied::Done } else { Applied::NoChange(String::new()) }
}

/// Returns the 40001 error that rejects an entry based on stale state. The proposer should reread
/// the state and retry.
fn conflict(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::SerializationFailure, message)
}
