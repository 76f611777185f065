//! The tiers, replica sets and data centers of a demo cluster.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use basalt_core::cluster::tiers::{TierDefinition, TierDefinitions};

use crate::arguments::{DemoArguments, DemoTopology};

const DEFAULT_INSTANCES: u8 = 3;
/// The maximum number of instances of a local cluster.
pub const INSTANCES_MAX: usize = 32;
const DEFAULT_REPLICATION_FACTOR: u8 = 3;
const DATA_CENTERS: [&str; 3] = ["dc1", "dc2", "dc3"];

/// The instances of a demo cluster. The first belongs to the default tier.
#[derive(Clone, Default, Debug)]
pub struct Topology {
    pub tiers: TierDefinitions,
    pub members: Vec<Member>,
    /// Whether this is one of the topologies of `basalt demo`, whose voters are predictable.
    pub is_built_in: bool,
}

/// The position of one instance in a [`Topology`].
#[derive(Clone, Debug)]
pub struct Member {
    pub name: String,
    pub replica_set: String,
    pub tier: String,
    pub data_center: Option<&'static str>,
    pub is_arbiter: bool,
    /// The addresses of the TCP ports of plugins, by `plugin.service`.
    pub plugin_listen: BTreeMap<String, String>,
}

impl Topology {
    /// Returns the topology that `arguments` describe. Fails if it has too few instances.
    pub fn of(arguments: &DemoArguments) -> Result<Topology> {
        let storage =
            |factor| TierDefinition { replication_factor: Some(factor), ..Default::default() };
        let mut topology = Topology { is_built_in: true, ..Topology::default() };
        let has_size = arguments.nodes.or(arguments.replication_factor).is_some();
        let of_workload = arguments.workload.filter(|_| !has_size).map(|_| DemoTopology::ThreeDc);
        match arguments.topology.or(of_workload) {
            None => {
                let nodes = arguments.nodes.unwrap_or(DEFAULT_INSTANCES);
                let factor =
                    arguments.replication_factor.unwrap_or(nodes.min(DEFAULT_REPLICATION_FACTOR));
                if factor > nodes {
                    bail!("--replication-factor {factor} requires at least --nodes {factor}");
                }
                topology.add_tier("default", storage(factor), nodes, &[]);
            }
            Some(DemoTopology::ThreeDc) => {
                topology.add_tier("default", storage(3), 6, &DATA_CENTERS)
            }
            Some(DemoTopology::Arbiter) => {
                let arbiter = TierDefinition { arbiter: Some(true), ..storage(1) };
                topology.add_tier("default", storage(2), 4, &DATA_CENTERS[..2]);
                topology.add_tier("arbiter", arbiter, 1, &DATA_CENTERS[2..]);
            }
            Some(DemoTopology::Tiers) => {
                let follows = |definition| TierDefinition { can_vote: Some(false), ..definition };
                let compute = TierDefinition { bucket_count: Some(0), ..storage(1) };
                topology.add_tier("hot", storage(3), 3, &DATA_CENTERS);
                topology.add_tier("cold", follows(storage(3)), 3, &DATA_CENTERS);
                topology.add_tier("compute", follows(compute), 2, &DATA_CENTERS);
            }
        }
        Ok(topology)
    }

    /// Adds a replica set to the default tier, in the data centers of the tier's first replica set.
    /// Fails if the cluster would have too many instances.
    pub fn add_replica_set(&mut self) -> Result<()> {
        let tier = self.members[0].tier.clone();
        let factor = usize::from(self.tiers[&tier].replication_factor.unwrap_or(1));
        if self.members.len() + factor > INSTANCES_MAX {
            bail!("a demo can have at most {INSTANCES_MAX} instances");
        }
        let in_tier = self.members.iter().filter(|member| member.tier == tier);
        let sets: BTreeSet<_> = in_tier.map(|member| &member.replica_set).collect();
        let replica_set = format!("{tier}_{}", sets.len() + 1);
        for k in 0..factor {
            self.members.push(Member {
                name: format!("{replica_set}_{}", k + 1),
                replica_set: replica_set.clone(),
                plugin_listen: BTreeMap::new(),
                ..self.members[k].clone()
            });
        }
        Ok(())
    }

    /// Adds `count` instances of a tier, assigned to `data_centers` round-robin.
    pub fn add_tier(
        &mut self,
        tier: &str,
        definition: TierDefinition,
        count: u8,
        data_centers: &[&'static str],
    ) {
        let factor = definition.replication_factor.unwrap_or(1);
        let mut data_centers = data_centers.iter().copied().cycle();
        self.members.extend((0..count).map(|k| {
            let replica_set = format!("{tier}_{}", k / factor + 1);
            Member {
                name: format!("{replica_set}_{}", k % factor + 1),
                replica_set,
                tier: tier.to_owned(),
                data_center: data_centers.next(),
                is_arbiter: definition.arbiter == Some(true),
                plugin_listen: BTreeMap::new(),
            }
        }));
        self.tiers.insert(tier.to_owned(), definition);
    }
}
