//! The choice of the instance that serves a client of a process's shared port.
//!
//! A statement costs least on the leader of its rows, so the first session of a home goes there.
//! Further ones are shared evenly with the cores that have no home of their own. These take over
//! the sockets and the protocol, and once they have a
//! [mirror](crate::statements::follower::mirror), the reads. A follower of the home gets no
//! sessions while its process has such a core, because it would forward all their reads.

use basalt_base::{DatabaseId, GroupId, InstanceId};
use basalt_pgwire::Startup;
use basalt_runtime::PeerAddr;

use crate::context::replicas::Replicas;
use crate::context::state::State;

/// The startup parameters by which a shard-aware driver is recognized.
const EXACT_INSTANCE_SETTINGS: [&str; 2] = ["pico_query_metadata", "routing_notices"];

/// The clients of the instances of one process.
#[derive(Clone, Debug, Default)]
pub struct ProcessClients {
    /// The number of open connections of the instance that chooses.
    pub own: usize,
    /// The other instances, each with its number of open connections.
    pub neighbors: Vec<(PeerAddr, usize)>,
    /// The number of clients that have been assigned so far.
    pub assigned: usize,
}

/// An online instance of the process.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    id: InstanceId,
    /// The address, or `None` for this instance.
    address: Option<&'a PeerAddr>,
    sessions: usize,
}

impl State {
    /// Returns the one of the neighbors in `clients` that should serve the session of `startup`, or
    /// `None` for this instance.
    ///
    /// If one replica set has all rows of the session's database, that is its leader or an instance
    /// that relieves it. Otherwise, or if the process has neither, the online instances take turns.
    pub fn assign_session(&self, startup: &Startup, clients: &ProcessClients) -> Option<PeerAddr> {
        // A shard-aware driver has chosen this instance.
        if startup.settings.iter().any(|(name, _)| EXACT_INSTANCE_SETTINGS.contains(&&**name)) {
            return None;
        }
        let ring = &self.replicas.ring.as_ref()?.state;
        let database = ring.catalog.databases.by_name(&startup.database)?.id;
        let neighbors = clients.neighbors.iter().filter_map(|(address, sessions)| {
            let id = self.rpc.instance_at(&self.replicas, address)?;
            (ring.instances.get(&id)?.is_online() && !self.rpc.is_link_broken(address))
                .then_some(Candidate { id, address: Some(address), sessions: *sessions })
        });
        let own = Candidate { id: self.env.instance_id(), address: None, sessions: clients.own };
        let candidates: Vec<Candidate<'_>> = neighbors.chain([own]).collect();
        let in_turn = candidates[clients.assigned % candidates.len()];
        let Some(owner) = owner_of_rows(&self.replicas, database) else {
            return in_turn.address.cloned();
        };
        let member = |id| candidates.iter().copied().find(|candidate| candidate.id == id);
        let leader = self.replicas.leader_of(owner).and_then(member);
        if startup.is_replication {
            return leader.unwrap_or(in_turn).address.cloned();
        }
        let homes = self.replicas.ring.as_ref()?.homes().keys();
        let mut busy: Vec<InstanceId> = homes
            .filter_map(|home| self.replicas.leader_of(self.replicas.home_owner(*home)?))
            .collect();
        busy.extend(ring.members(owner).map(|member| member.id));
        let idle = candidates.iter().copied().filter(|candidate| !busy.contains(&candidate.id));
        // Of equally busy instances, the first is chosen.
        let least = leader.into_iter().chain(idle).min_by_key(|candidate| candidate.sessions);
        least.unwrap_or(in_turn).address.cloned()
    }
}

/// Returns the replica set that has or will have all rows of `database`, if any.
fn owner_of_rows(replicas: &Replicas, database: DatabaseId) -> Option<GroupId> {
    let ring = &replicas.ring.as_ref()?.state;
    // A pool can connect before the first table is created, and stay indefinitely.
    let is_empty = ring.catalog.databases.objects(database).tables.stored().next().is_none();
    let future_home = ring.tiers.values().find_map(|tier| tier.home_of(database));
    let future_home = future_home.filter(|_| is_empty && ring.uses_homes());
    // The home's leader has a copy of the global tables.
    let mut tables = ring.catalog.databases.objects(database).tables.stored();
    replicas.sole_owner(database).or_else(|| match future_home {
        Some(home) => replicas.bucket_map.sole_owner_of(home),
        None if tables.all(|table| table.is_at_home() || table.is_global()) => {
            replicas.home_owner(database)
        }
        None => None,
    })
}
