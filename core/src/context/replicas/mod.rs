//! The instance's two Raft replicas: one of the ring and one of its replica set.
//!
//! Nearly every decision of a subsystem depends on the catalog, the topology, the buckets that the
//! replica set owns, or leadership. [`Replicas`] answers those questions: [`ring`] has the ones
//! about the cluster's metadata, and [`shard`] the ones about the replica set. Persistence and
//! snapshots are in [`replication`](crate::persistence::replication).

pub mod bucket_map;
pub mod catalog_clock;
pub mod definition_stamps;
pub mod handovers;
pub mod leader;
pub mod mirror;
mod mirror_access;
pub mod ring;
pub mod ring_replica;
pub mod ring_view;
mod sequence_stamp;
pub mod shard;

use std::rc::Rc;

use basalt_base::{GroupId, InstanceId, LogIndex};
use basalt_consensus::group::Group;
use basalt_shard::ShardReplica;

use self::bucket_map::BucketMap;
use self::catalog_clock::CatalogClock;
use self::leader::LeaderState;
use self::mirror::Mirror;
use self::ring_replica::RingReplica;
use crate::context::env::Env;
use crate::foundations::term_scoped::TermScoped;

/// The local replicas, and the state that is derived from them.
#[derive(Default)]
pub struct Replicas {
    /// The replica of the ring, or `None` until the instance has recovered or joined.
    pub ring: Option<RingReplica>,
    /// The replica of the instance's replica set, or `None` until it has recovered or joined.
    pub shard: Option<ShardReplica>,
    /// The copy of another replica set from which this instance serves its own sessions, if any.
    pub mirror: Option<Box<Mirror>>,
    /// The bucket-to-replica-set map, as of the end of the last turn.
    pub bucket_map: Rc<BucketMap>,
    /// The state of the term in which this instance leads its replica set.
    pub leader: TermScoped<LeaderState>,
    /// Whether the local ring replica has caught up with the leader at least once since startup.
    /// Until then, the catalog may be stale and must not be used to serve clients.
    pub caught_up: bool,
    /// Whether the local data replica has caught up with its replica set at least once since
    /// startup.
    pub replica_caught_up: bool,
    pub catalog_clock: CatalogClock,
    /// The highest [sequence stamp](sequence_stamp) that other instances have reported.
    reported_sequence_stamp: basalt_base::Timestamp,
}

impl Replicas {
    /// Returns the local replica of `group`, or `None` if this instance is not a member.
    pub fn group(&self, group: GroupId) -> Option<&Group> {
        if group == GroupId::RING {
            return self.ring.as_ref().map(|r| &r.group);
        }
        self.shard.as_ref().map(|s| &s.group).filter(|g| g.id() == group)
    }

    pub fn group_mut(&mut self, group: GroupId) -> Option<&mut Group> {
        if group == GroupId::RING {
            return self.ring.as_mut().map(|r| &mut r.group);
        }
        self.shard.as_mut().map(|s| &mut s.group).filter(|g| g.id() == group)
    }

    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        let ring = self.ring.as_ref().map(|ring| &ring.group);
        ring.into_iter().chain(self.shard.as_ref().map(|shard| &shard.group))
    }

    /// Returns the local Raft groups with their applied indexes.
    pub fn local_groups(&self) -> impl Iterator<Item = (&Group, LogIndex)> {
        let ring = self.ring.as_ref().map(|ring| (&ring.group, ring.applied));
        let shard = self.shard.as_ref().map(|shard| (&shard.group, shard.applied));
        ring.into_iter().chain(shard)
    }

    /// Returns the known leader of `group`: from the local replica if there is one, and otherwise
    /// from the ring.
    pub fn leader_of(&self, group: GroupId) -> Option<InstanceId> {
        if let Some(member) = self.group(group) {
            return member.leader();
        }
        self.ring.as_ref()?.state.replicasets.get(&group)?.current_master
    }

    /// Returns whether this instance is part of a clone whose ring still has the UUID, the
    /// subscriptions and the slots of its origin.
    pub fn is_unnamed_clone(&self, env: &Env) -> bool {
        let cluster = self.ring.as_ref().and_then(|ring| ring.state.cluster.as_ref());
        cluster.zip(env.identity.as_ref()).is_some_and(|(ring, own)| ring.uuid != own.cluster)
    }

    pub fn applied_positions(&self) -> impl Iterator<Item = (GroupId, LogIndex)> + use<> {
        let ring = self.ring.as_ref().map(|r| (GroupId::RING, r.applied));
        let shard = self.shard.as_ref().map(|s| (s.group.id(), s.applied));
        ring.into_iter().chain(shard)
    }
}
