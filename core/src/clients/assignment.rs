//! The choice of the instance that serves a client of a process's shared port.

use basalt_pgwire::Startup;
use basalt_runtime::PeerAddr;

use crate::state::State;

/// The startup parameters by which a shard-aware driver is recognized.
const EXACT_INSTANCE_SETTINGS: [&str; 2] = ["pico_query_metadata", "routing_notices"];

impl State {
    /// Returns the one of `neighbors`, the other instances of this process, that should serve the
    /// session of `startup`, or `None` for this instance.
    ///
    /// That is the leader that has all rows of the session's database, if it is in the process.
    /// Otherwise the online instances take turns, by the `number` of the connection.
    pub fn assign_session(
        &self,
        startup: &Startup,
        neighbors: &[PeerAddr],
        number: usize,
    ) -> Option<PeerAddr> {
        // A shard-aware driver has chosen this instance.
        if startup.settings.iter().any(|(name, _)| EXACT_INSTANCE_SETTINGS.contains(&&**name)) {
            return None;
        }
        let ring = &self.replicas.ring.as_ref()?.state;
        let database = ring.catalog.databases.by_name(&startup.database)?.id;
        // A pool can connect before the first table is created, and stay for good.
        let is_empty = ring.catalog.databases.objects(database).tables.stored().next().is_none();
        let future_home = ring.tiers.values().find_map(|tier| tier.home_of(database));
        let future_home = future_home.filter(|_| is_empty && ring.uses_homes());
        // The home's leader has a copy of the global tables.
        let mut tables = ring.catalog.databases.objects(database).tables.stored();
        let owner = self.replicas.sole_owner(database).or_else(|| match future_home {
            Some(home) => self.replicas.bucket_map.sole_owner_of(home),
            None if tables.all(|table| table.is_at_home() || table.is_global()) => {
                self.replicas.home_owner(database)
            }
            None => None,
        });
        let leader = owner.and_then(|group| self.replicas.leader_of(group));
        if leader == Some(self.env.instance_id()) {
            return None;
        }
        let mut online = Vec::new();
        for address in neighbors.iter().filter(|at| !self.rpc.broken_links.contains(at)) {
            let instance = self
                .rpc
                .instance_at(&self.replicas, address)
                .and_then(|id| ring.instances.get(&id));
            match instance.filter(|instance| instance.is_online()) {
                Some(instance) if Some(instance.id) == leader => return Some(address.clone()),
                Some(_) => online.push(address),
                None => {}
            }
        }
        online.get(number % (online.len() + 1)).copied().cloned()
    }
}
