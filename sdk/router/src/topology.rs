//! A snapshot of a cluster's instances, leaders and bucket map.
//!
//! A snapshot is always replaced as a whole. Merging ranges into an older map could leave gaps or
//! overlaps.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;

use crate::Address;
use crate::key::Key;

/// The reason that the result of [`Topology::QUERY`] could not be parsed.
#[derive(Debug)]
pub struct TopologyError(serde_json::Error);

impl fmt::Display for TopologyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid cluster topology: {}", self.0)
    }
}

impl std::error::Error for TopologyError {}

#[derive(Deserialize)]
struct TopologyRow {
    cluster: String,
    version: u64,
    instances: Vec<InstanceRow>,
    tiers: Vec<TierRow>,
}

#[derive(Deserialize)]
struct InstanceRow {
    address: String,
    replica_set: String,
    /// `None` while the replica set has no leader.
    leader: Option<bool>,
    /// The name of the state, and the number of times that the instance has come online.
    state: (String, u64),
}

#[derive(Debug, Deserialize)]
struct TierRow {
    name: String,
    is_default: bool,
    bucket_count: u16,
    ranges: Vec<RangeRow>,
}

#[derive(Debug, Deserialize)]
struct RangeRow {
    bucket_id_start: u16,
    bucket_id_end: u16,
    current_replicaset_uuid: Option<String>,
}

/// The online instances of one replica set or of the whole cluster.
#[derive(Debug, Default)]
pub(crate) struct Members {
    pub leaders: Vec<Address>,
    pub followers: Vec<Address>,
    pub all: Vec<Address>,
}

/// The properties of an online instance whose change suggests that it can be reached again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InstanceStatus {
    is_leader: bool,
    incarnation: u64,
}

/// The topology of a cluster at one version.
#[derive(Debug)]
pub struct Topology {
    pub(crate) cluster: String,
    pub(crate) version: u64,
    pub(crate) members: Members,
    online: BTreeMap<Address, InstanceStatus>,
    /// The replica sets by UUID.
    replica_sets: BTreeMap<String, Members>,
    /// The tiers, each with its ranges in ascending order.
    tiers: Vec<TierRow>,
}

impl Topology {
    /// The query that returns the topology as one JSON value. Any role can run it on any instance.
    ///
    /// The version is read first, so the other parts are at least as new.
    pub const QUERY: &str = "\
SELECT json_build_object(
    'version', (SELECT value::bigint FROM pg_catalog._pico_property WHERE key = 'topology_version'),
    'cluster', (SELECT value FROM pg_catalog._pico_property WHERE key = 'cluster_uuid'),
    'instances', (
        SELECT json_agg(json_build_object(
            'address', a.address, 'replica_set', r.uuid, 'state', i.current_state,
            'leader', r.current_master_name = i.name))
        FROM pg_catalog._pico_instance i
        JOIN pg_catalog._pico_replicaset r ON r.name = i.replicaset_name
        JOIN pg_catalog._pico_peer_address a ON a.raft_id = i.raft_id
        WHERE a.connection_type = 'pgproto'),
    'tiers', (
        SELECT json_agg(json_build_object(
            'name', name, 'is_default', is_default, 'bucket_count', bucket_count,
            'ranges', _pico_bucket(name)))
        FROM pg_catalog._pico_tier))";

    /// Parses the result of [`Topology::QUERY`].
    ///
    /// # Errors
    /// Fails if `json` does not have the expected structure.
    pub fn parse(json: &str) -> Result<Topology, TopologyError> {
        let TopologyRow { cluster, version, instances, mut tiers } =
            serde_json::from_str(json).map_err(TopologyError)?;
        tiers.retain(|tier| tier.bucket_count > 0);
        tiers.iter_mut().for_each(|tier| tier.ranges.sort_by_key(|range| range.bucket_id_start));
        let (members, online, replica_sets) = Default::default();
        let mut topology = Topology { cluster, version, members, online, replica_sets, tiers };
        for instance in instances.into_iter().filter(|instance| instance.state.0 == "Online") {
            topology.add(instance);
        }
        Ok(topology)
    }

    fn add(&mut self, instance: InstanceRow) {
        let address = Address::from(instance.address);
        let is_leader = instance.leader == Some(true);
        let replica_set = self.replica_sets.entry(instance.replica_set).or_default();
        for members in [replica_set, &mut self.members] {
            let role = if is_leader { &mut members.leaders } else { &mut members.followers };
            role.push(address.clone());
            members.all.push(address.clone());
        }
        self.online.insert(address, InstanceStatus { is_leader, incarnation: instance.state.1 });
    }

    /// Returns the status of the instance at `address`, or `None` if it is not online.
    pub(crate) fn status(&self, address: &str) -> Option<InstanceStatus> {
        self.online.get(address).copied()
    }

    /// Returns the replica set that owns `key`, or `None` if it is unknown or entirely offline.
    pub(crate) fn owner(&self, key: &Key) -> Option<&Members> {
        let is_of_key = |tier: &&TierRow| match &key.tier {
            Some(name) => tier.name == **name,
            None => tier.is_default,
        };
        let tier = self.tiers.iter().find(is_of_key)?;
        let bucket = key.bucket_id(tier.bucket_count);
        let after = tier.ranges.partition_point(|range| range.bucket_id_start <= bucket);
        let range = tier.ranges[..after].last().filter(|range| bucket <= range.bucket_id_end)?;
        self.replica_sets.get(range.current_replicaset_uuid.as_ref()?)
    }
}
