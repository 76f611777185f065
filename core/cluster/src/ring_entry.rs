//! The entries of the ring's log and their encoding.
//!
//! An entry is a [frame](basalt_base::format) with the variant's tag and then its fields in
//! declaration order. An entry with an unknown format or tag stops the replica.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::format::{self, FormatVersion};
use basalt_base::{BucketId, GroupId, InstanceId, LogIndex, TransactionId, Wire, wire_struct};
use basalt_catalog::roles::{Secret, Verifier};
use basalt_runtime::Wall;
use bytes::Bytes;
use uuid::Uuid;

use crate::bucket_moves::BucketMove;
use crate::draft_registry::DraftEntry;
use crate::slot_entry::SlotEntry;
use crate::tiers::TierDefinitions;
use crate::topology::{
    Endpoints, FailureDomain, InstanceSeed, InstanceState, LostReplicaset, ReplicasetSeed,
    ReplicasetState,
};

/// The first entry in the ring's log, which creates the cluster with its first replica set and
/// instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    pub cluster_uuid: Uuid,
    pub cluster_name: String,
    pub version: FormatVersion,
    /// The tiers to create. The tier of `replicaset` becomes the default tier.
    pub tiers: TierDefinitions,
    pub replicaset: ReplicasetSeed,
    pub instance: InstanceSeed,
    /// The superuser's password verifier, if a password was supplied at bootstrap.
    pub admin: Option<Verifier>,
    pub at: Wall,
    /// The cluster-wide parameters that do not start with their default values.
    pub parameters: BTreeMap<String, String>,
    /// The locale of the initial databases.
    pub locale: basalt_types::collation::DatabaseLocale,
}

/// An entry in the ring's log: one change to the topology, catalog, roles or configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RingEntry {
    /// Creates the cluster, with its secret if it has one.
    Bootstrap(Box<Bootstrap>, Option<Secret>),
    /// Adds the tiers that the cluster lacks. Rejected if a definition contradicts an existing
    /// tier.
    DefineTiers(TierDefinitions),
    /// Gives all buckets of its tier to a replica set, unless they have an owner.
    AssignBuckets {
        set: GroupId,
    },
    /// Chooses the arbiter that is the witness of a replica set, or removes the witness.
    SetArbiter {
        set: GroupId,
        arbiter: Option<InstanceId>,
    },
    /// Records that these transactions have committed, even if their primary participants have lost
    /// the decision.
    RecoverCommits(Vec<TransactionId>),
    AddReplicaset(ReplicasetSeed),
    /// Adds an instance to the existing replica set that placement chose for it.
    AddInstance {
        seed: Box<InstanceSeed>,
        at: Wall,
    },
    /// Updates the record of a restarted instance, whose addresses, failure domain or version may
    /// have changed.
    UpdateInstance {
        id: InstanceId,
        endpoints: Endpoints,
        failure_domain: FailureDomain,
        version: String,
        format_version: FormatVersion,
    },
    /// Sets an instance's current and target states. `None` leaves the respective state unchanged.
    SetInstanceState {
        id: InstanceId,
        current: Option<InstanceState>,
        target: Option<InstanceState>,
        reason: String,
        at: Wall,
    },
    /// Requests the permanent removal of an instance. Unless `force` is set, its replica set must
    /// have a quorum and, before format 4, the instance must not be Online.
    Expel {
        id: InstanceId,
        force: bool,
        at: Wall,
    },
    /// Requests the permanent removal of a replica set. It keeps all its instances until its
    /// buckets have moved to other replica sets.
    ExpelReplicaset {
        id: GroupId,
    },
    /// Expels replica sets that have no replica left, and accepts the loss of their rows. Needs
    /// format 5.
    GiveUpReplicasets {
        sets: BTreeSet<GroupId>,
        at: Wall,
    },
    SetReplicasetMaster {
        id: GroupId,
        current: Option<InstanceId>,
        target: Option<InstanceId>,
    },
    SetReplicasetState {
        id: GroupId,
        state: ReplicasetState,
        weight: u32,
    },
    /// Changes the share of its tier's buckets that a ready replica set gets, and cancels its
    /// drain.
    SetReplicasetWeight {
        id: GroupId,
        weight: u32,
    },
    /// Opens, commits or aborts the catalog changes of a transaction.
    Draft(DraftEntry),
    /// Creates, advances or drops a replication slot.
    Slot(SlotEntry),
    /// Sets a configuration parameter. An empty `tier` means the whole cluster, and a `value` of
    /// `None` resets the parameter.
    SetConfig {
        key: String,
        tier: String,
        value: Option<String>,
    },
    /// Finalizes an upgrade. Rejected unless every member supports the format.
    SetClusterVersion {
        version: FormatVersion,
    },
    /// Records that the buckets with the ids `first..=last` have moved to `owner`, after the
    /// move committed in the replica sets' own logs.
    SetBucketOwner {
        first: u16,
        last: u16,
        owner: GroupId,
        /// The previous owner, and the ring index that it had applied while its log showed the
        /// move. They make a delayed entry harmless. Without them, the entry is unconditional.
        source: Option<(GroupId, LogIndex)>,
    },
    /// Pins buckets to replica sets, all or none. Needs format 4.
    PinBuckets(Vec<BucketMove>),
    /// Ends the pin of the move that begins with the bucket `first` and was decided `at` that time.
    UnpinBuckets {
        first: BucketId,
        at: Wall,
    },
    /// Records that a replica set has received a copy of the global tables, which every later write
    /// to them must reach.
    AddGlobalCopy {
        set: GroupId,
    },
    /// Records that a replica set has dropped its copy of the global tables.
    RemoveGlobalCopy {
        set: GroupId,
    },
    /// Records the destination replica sets to which a source replica set may be migrating buckets.
    /// The destinations may hold the only copy of some rows, so they cannot be expelled. The entry
    /// is ignored unless `order` is higher than in the source's previous such entry.
    SetMigrationDestinations {
        source: GroupId,
        order: u64,
        destinations: Vec<GroupId>,
    },
    /// Gives a cluster that consists of detached copies its own UUID and name. Needs format 4. From
    /// format 5 on, it also disables the inherited subscriptions and drops the inherited slots.
    RenameCluster {
        uuid: Uuid,
        name: String,
    },
    /// Records that an instance may have notifications to deliver from now on.
    AddNotifier {
        id: InstanceId,
    },
    /// Records that an instance has no notifications left to deliver. The entry is ignored if the
    /// instance was added again after the index `since`.
    RemoveNotifier {
        id: InstanceId,
        since: LogIndex,
    },
    /// Records which services of `plugin` could not start on `instance` or fail their health check.
    SetFailingServices {
        instance: InstanceId,
        plugin: String,
        services: BTreeSet<String>,
    },
}

/// The encoding tags of the [`RingEntry`] variants.
mod tag {
    pub const BOOTSTRAP: u8 = 1;
    pub const ADD_REPLICASET: u8 = 2;
    pub const ADD_INSTANCE: u8 = 3;
    pub const UPDATE_INSTANCE: u8 = 4;
    pub const SET_INSTANCE_STATE: u8 = 5;
    pub const EXPEL: u8 = 6;
    pub const SET_REPLICASET_MASTER: u8 = 7;
    pub const SET_REPLICASET_STATE: u8 = 8;
    pub const DRAFT: u8 = 9;
    pub const SLOT: u8 = 210;
    pub const SET_CONFIG: u8 = 17;
    pub const SET_CLUSTER_VERSION: u8 = 18;
    pub const BOOTSTRAP_WITH_SECRET: u8 = 19;
    pub const SET_BUCKET_OWNER: u8 = 20;
    pub const SET_MIGRATION_DESTINATIONS: u8 = 21;
    pub const EXPEL_REPLICASET: u8 = 23;
    pub const SET_REPLICASET_WEIGHT: u8 = 24;
    pub const ADD_GLOBAL_COPY: u8 = 10;
    pub const REMOVE_GLOBAL_COPY: u8 = 11;
    pub const DEFINE_TIERS: u8 = 80;
    pub const ASSIGN_BUCKETS: u8 = 81;
    pub const SET_ARBITER: u8 = 82;
    pub const RECOVER_COMMITS: u8 = 83;
    pub const SET_BUCKET_OWNER_WITH_SOURCE: u8 = 84;
    pub const RENAME_CLUSTER: u8 = 94;
    pub const PIN_BUCKETS: u8 = 95;
    pub const UNPIN_BUCKETS: u8 = 96;
    pub const GIVE_UP_REPLICASETS: u8 = 109;
    pub const ADD_NOTIFIER: u8 = 28;
    pub const REMOVE_NOTIFIER: u8 = 29;
    pub const SET_FAILING_SERVICES: u8 = 50;
}

impl RingEntry {
    pub fn encode(&self) -> Bytes {
        format::encode(self)
    }

    pub fn decode(bytes: Bytes) -> CodecResult<RingEntry> {
        format::decode(bytes, "ring entry")
    }

    /// Returns whether the entry can change the instance to which a driver should send a key.
    pub(crate) fn may_change_topology(&self) -> bool {
        match self {
            RingEntry::Bootstrap(..)
            | RingEntry::DefineTiers(_)
            | RingEntry::AssignBuckets { .. }
            | RingEntry::AddReplicaset(_)
            | RingEntry::AddInstance { .. }
            | RingEntry::UpdateInstance { .. }
            | RingEntry::SetInstanceState { .. }
            | RingEntry::Expel { .. }
            | RingEntry::ExpelReplicaset { .. }
            | RingEntry::GiveUpReplicasets { .. }
            | RingEntry::SetReplicasetMaster { .. }
            | RingEntry::SetReplicasetState { .. }
            | RingEntry::SetBucketOwner { .. } => true,
            RingEntry::SetArbiter { .. }
            | RingEntry::RecoverCommits(_)
            | RingEntry::RenameCluster { .. }
            | RingEntry::SetReplicasetWeight { .. }
            | RingEntry::Draft(_)
            | RingEntry::Slot(_)
            | RingEntry::SetConfig { .. }
            | RingEntry::SetClusterVersion { .. }
            | RingEntry::PinBuckets(_)
            | RingEntry::UnpinBuckets { .. }
            | RingEntry::AddGlobalCopy { .. }
            | RingEntry::RemoveGlobalCopy { .. }
            | RingEntry::SetMigrationDestinations { .. }
            | RingEntry::AddNotifier { .. }
            | RingEntry::RemoveNotifier { .. }
            | RingEntry::SetFailingServices { .. } => false,
        }
    }
}

/// Writes a variant's tag followed by its fields.
macro_rules! put {
    ($w:ident, $tag:expr $(, $field:expr)* $(,)?) => {{
        $w.u8($tag);
        $($field.write($w);)*
    }};
}

impl Wire for RingEntry {
    fn write(&self, w: &mut Writer) {
        match self {
            RingEntry::Bootstrap(bootstrap, None) => put!(w, tag::BOOTSTRAP, bootstrap),
            RingEntry::Bootstrap(bootstrap, Some(secret)) => {
                put!(w, tag::BOOTSTRAP_WITH_SECRET, bootstrap, secret);
            }
            RingEntry::RecoverCommits(ids) => put!(w, tag::RECOVER_COMMITS, ids),
            RingEntry::RenameCluster { uuid, name } => {
                w.require(FormatVersion(4));
                put!(w, tag::RENAME_CLUSTER, uuid, name);
            }
            RingEntry::PinBuckets(moves) => {
                w.require(BucketMove::FORMAT);
                put!(w, tag::PIN_BUCKETS, moves);
            }
            RingEntry::UnpinBuckets { first, at } => {
                w.require(BucketMove::FORMAT);
                put!(w, tag::UNPIN_BUCKETS, first, at);
            }
            RingEntry::GiveUpReplicasets { sets, at } => {
                w.require(LostReplicaset::FORMAT);
                put!(w, tag::GIVE_UP_REPLICASETS, sets, at);
            }
            RingEntry::DefineTiers(tiers) => put!(w, tag::DEFINE_TIERS, tiers),
            RingEntry::AssignBuckets { set } => put!(w, tag::ASSIGN_BUCKETS, set),
            RingEntry::SetArbiter { set, arbiter } => put!(w, tag::SET_ARBITER, set, arbiter),
            RingEntry::AddReplicaset(seed) => put!(w, tag::ADD_REPLICASET, seed),
            RingEntry::AddInstance { seed, at } => put!(w, tag::ADD_INSTANCE, seed, at),
            RingEntry::UpdateInstance {
                id,
                endpoints,
                failure_domain,
                version,
                format_version,
            } => put!(
                w,
                tag::UPDATE_INSTANCE,
                id,
                endpoints,
                failure_domain,
                version,
                format_version
            ),
            RingEntry::SetInstanceState { id, current, target, reason, at } => {
                put!(w, tag::SET_INSTANCE_STATE, id, current, target, reason, at);
            }
            RingEntry::Expel { id, force, at } => put!(w, tag::EXPEL, id, force, at),
            RingEntry::ExpelReplicaset { id } => put!(w, tag::EXPEL_REPLICASET, id),
            RingEntry::SetReplicasetMaster { id, current, target } => {
                put!(w, tag::SET_REPLICASET_MASTER, id, current, target);
            }
            RingEntry::SetReplicasetState { id, state, weight } => {
                put!(w, tag::SET_REPLICASET_STATE, id, state, weight);
            }
            RingEntry::SetReplicasetWeight { id, weight } => {
                put!(w, tag::SET_REPLICASET_WEIGHT, id, weight);
            }
            RingEntry::AddNotifier { id } => put!(w, tag::ADD_NOTIFIER, id),
            RingEntry::RemoveNotifier { id, since } => put!(w, tag::REMOVE_NOTIFIER, id, since),
            RingEntry::SetFailingServices { instance, plugin, services } => {
                put!(w, tag::SET_FAILING_SERVICES, instance, plugin, services);
            }
            RingEntry::Draft(entry) => put!(w, tag::DRAFT, entry),
            RingEntry::Slot(entry) => put!(w, tag::SLOT, entry),
            RingEntry::SetConfig { key, tier, value } => {
                put!(w, tag::SET_CONFIG, key, tier, value);
            }
            RingEntry::SetClusterVersion { version } => {
                put!(w, tag::SET_CLUSTER_VERSION, version);
            }
            RingEntry::AddGlobalCopy { set } => put!(w, tag::ADD_GLOBAL_COPY, set),
            RingEntry::RemoveGlobalCopy { set } => put!(w, tag::REMOVE_GLOBAL_COPY, set),
            RingEntry::SetBucketOwner { first, last, owner, source: Some(source) } => {
                put!(w, tag::SET_BUCKET_OWNER_WITH_SOURCE, first, last, owner, source);
            }
            RingEntry::SetBucketOwner { first, last, owner, source: None } => {
                put!(w, tag::SET_BUCKET_OWNER, first, last, owner);
            }
            RingEntry::SetMigrationDestinations { source, order, destinations } => {
                put!(w, tag::SET_MIGRATION_DESTINATIONS, source, order, destinations);
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<Self> {
        Ok(match r.u8()? {
            tag::BOOTSTRAP => RingEntry::Bootstrap(Wire::read(r)?, None),
            tag::RECOVER_COMMITS => RingEntry::RecoverCommits(Wire::read(r)?),
            tag::RENAME_CLUSTER if r.format() >= FormatVersion(4) => {
                RingEntry::RenameCluster { uuid: Wire::read(r)?, name: Wire::read(r)? }
            }
            tag::PIN_BUCKETS if r.format() >= BucketMove::FORMAT => {
                RingEntry::PinBuckets(Wire::read(r)?)
            }
            tag::UNPIN_BUCKETS if r.format() >= BucketMove::FORMAT => {
                RingEntry::UnpinBuckets { first: Wire::read(r)?, at: Wire::read(r)? }
            }
            tag::GIVE_UP_REPLICASETS if r.format() >= LostReplicaset::FORMAT => {
                RingEntry::GiveUpReplicasets { sets: Wire::read(r)?, at: Wire::read(r)? }
            }
            tag::DEFINE_TIERS => RingEntry::DefineTiers(Wire::read(r)?),
            tag::ASSIGN_BUCKETS => RingEntry::AssignBuckets { set: Wire::read(r)? },
            tag::SET_ARBITER => {
                RingEntry::SetArbiter { set: Wire::read(r)?, arbiter: Wire::read(r)? }
            }
            tag::ADD_REPLICASET => RingEntry::AddReplicaset(Wire::read(r)?),
            tag::ADD_INSTANCE => {
                RingEntry::AddInstance { seed: Wire::read(r)?, at: Wire::read(r)? }
            }
            tag::UPDATE_INSTANCE => RingEntry::UpdateInstance {
                id: Wire::read(r)?,
                endpoints: Wire::read(r)?,
                failure_domain: Wire::read(r)?,
                version: Wire::read(r)?,
                format_version: Wire::read(r)?,
            },
            tag::SET_INSTANCE_STATE => RingEntry::SetInstanceState {
                id: Wire::read(r)?,
                current: Wire::read(r)?,
                target: Wire::read(r)?,
                reason: Wire::read(r)?,
                at: Wire::read(r)?,
            },
            tag::EXPEL => {
                RingEntry::Expel { id: Wire::read(r)?, force: Wire::read(r)?, at: Wire::read(r)? }
            }
            tag::EXPEL_REPLICASET => RingEntry::ExpelReplicaset { id: Wire::read(r)? },
            tag::SET_REPLICASET_MASTER => RingEntry::SetReplicasetMaster {
                id: Wire::read(r)?,
                current: Wire::read(r)?,
                target: Wire::read(r)?,
            },
            tag::SET_REPLICASET_STATE => RingEntry::SetReplicasetState {
                id: Wire::read(r)?,
                state: Wire::read(r)?,
                weight: Wire::read(r)?,
            },
            tag::SET_REPLICASET_WEIGHT => {
                RingEntry::SetReplicasetWeight { id: Wire::read(r)?, weight: Wire::read(r)? }
            }
            tag::ADD_NOTIFIER => RingEntry::AddNotifier { id: Wire::read(r)? },
            tag::REMOVE_NOTIFIER => {
                RingEntry::RemoveNotifier { id: Wire::read(r)?, since: Wire::read(r)? }
            }
            tag::SET_FAILING_SERVICES => RingEntry::SetFailingServices {
                instance: Wire::read(r)?,
                plugin: Wire::read(r)?,
                services: Wire::read(r)?,
            },
            tag::DRAFT => RingEntry::Draft(Wire::read(r)?),
            tag::SLOT => RingEntry::Slot(Wire::read(r)?),
            tag::SET_CONFIG => RingEntry::SetConfig {
                key: Wire::read(r)?,
                tier: Wire::read(r)?,
                value: Wire::read(r)?,
            },
            tag::SET_CLUSTER_VERSION => RingEntry::SetClusterVersion { version: Wire::read(r)? },
            tag::ADD_GLOBAL_COPY => RingEntry::AddGlobalCopy { set: Wire::read(r)? },
            tag::REMOVE_GLOBAL_COPY => RingEntry::RemoveGlobalCopy { set: Wire::read(r)? },
            tag::SET_BUCKET_OWNER => RingEntry::SetBucketOwner {
                first: Wire::read(r)?,
                last: Wire::read(r)?,
                owner: Wire::read(r)?,
                source: None,
            },
            tag::SET_BUCKET_OWNER_WITH_SOURCE => RingEntry::SetBucketOwner {
                first: Wire::read(r)?,
                last: Wire::read(r)?,
                owner: Wire::read(r)?,
                source: Some(Wire::read(r)?),
            },
            tag::SET_MIGRATION_DESTINATIONS => RingEntry::SetMigrationDestinations {
                source: Wire::read(r)?,
                order: Wire::read(r)?,
                destinations: Wire::read(r)?,
            },
            tag::BOOTSTRAP_WITH_SECRET => {
                RingEntry::Bootstrap(Wire::read(r)?, Some(Wire::read(r)?))
            }
            tag => return r.unknown_tag(tag),
        })
    }
}

wire_struct!(Bootstrap {
    cluster_uuid,
    cluster_name,
    version,
    tiers,
    replicaset,
    instance,
    admin,
    at,
    parameters,
    #[since(5)]
    locale
});
