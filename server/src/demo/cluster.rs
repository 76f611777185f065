//! The configuration of a demo cluster's instances, and the wait for their readiness.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::TcpListener;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use basalt_core::cluster::parameters::DEGRADED_WRITES;
use basalt_core::cluster::placement::voter_count;
use basalt_core::plugin::abi::protocol::{HttpFetch, HttpRequest};
use basalt_net::http::Client;
use basalt_net::{Secrets, reactor};
use serde_json::Value;
use tokio::sync::watch;

use super::directory::PORTS_FILE;
use super::topology::{Member, Topology};
use crate::instance_options::InstanceOptions;
use crate::secret::SecretFile;
use crate::settings::HostPort;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_TIMEOUT_US: u64 = 1_000_000;
const RESPONSE_BYTES_MAX: u64 = 16 << 20;
/// The ports that a new cluster picks from. They are below the ephemeral range, so outgoing
/// connections cannot take them while the cluster is stopped.
const PORTS: Range<u16> = 10_000..32_000;
/// Each instance has a port for peers, one for PostgreSQL clients and one for HTTP.
const PORTS_PER_INSTANCE: usize = 3;

/// The topology of a cluster, with the addresses and directories of its instances.
///
/// Addresses are part of the cluster's state, so a restarted cluster must listen on the same ports.
/// [`PORTS_FILE`] therefore has one line with the ports of the initial instances, and one more line
/// for each replica set that has been added.
pub struct Layout {
    topology: Topology,
    /// The number of instances without the added replica sets.
    initial_instances: usize,
    /// [`PORTS_PER_INSTANCE`] ports for each member of `topology`.
    ports: Vec<u16>,
    directory: PathBuf,
    share_dir: PathBuf,
    secrets: watch::Receiver<Secrets>,
}

impl Layout {
    /// Returns the layout of `topology` and of any replica sets that an earlier run has added. The
    /// data directories, the cluster secret and the list of ports are kept in `directory`, and the
    /// plugins in `share_dir`. Fails if `directory` holds a cluster of another size.
    pub fn open(topology: Topology, directory: &Path, share_dir: &Path) -> Result<Layout> {
        let mut layout = Layout {
            initial_instances: topology.members.len(),
            topology,
            ports: Vec::new(),
            directory: directory.to_owned(),
            share_dir: share_dir.to_owned(),
            secrets: watch::channel(SecretFile::in_directory(directory)?.read()?).1,
        };
        let file = directory.join(PORTS_FILE);
        let Ok(text) = std::fs::read_to_string(&file) else {
            layout.assign_ports(layout.initial_instances)?;
            return Ok(layout);
        };
        for (number, line) in text.split('\n').enumerate() {
            if number > 0 {
                layout.topology.add_replica_set()?;
            }
            for port in line.split_whitespace() {
                let invalid = || format!("{} does not list ports", file.display());
                layout.ports.push(port.parse().with_context(invalid)?);
            }
            if layout.ports.len() != layout.topology.members.len() * PORTS_PER_INSTANCE {
                bail!(
                    "the existing cluster has {} nodes; restart it with the same --nodes, \
                     --topology and --workload",
                    layout.ports.len() / PORTS_PER_INSTANCE
                );
            }
        }
        Ok(layout)
    }

    /// Returns every instance with its configuration.
    pub fn instances(&self) -> Vec<(Member, InstanceOptions)> {
        let members = self.topology.members.iter().enumerate();
        members.map(|(number, member)| (member.clone(), self.options(number))).collect()
    }

    /// Adds a replica set to the default tier, and returns its instances.
    pub fn add_replica_set(&mut self) -> Result<Vec<(Member, InstanceOptions)>> {
        let (mut grown, existing) = (self.topology.clone(), self.topology.members.len());
        grown.add_replica_set()?;
        self.assign_ports(grown.members.len() - existing)?;
        self.topology = grown;
        Ok(self.instances().split_off(existing))
    }

    /// Picks free ports for `instances` more instances, and records them on a new line of the file.
    fn assign_ports(&mut self, instances: usize) -> Result<()> {
        // The offset keeps clusters that start at the same time from picking the same ports.
        let offset = std::process::id() as usize * 64 % PORTS.len();
        // The ports of a stopped instance can be bound, but are not free.
        let ports: Vec<u16> = (PORTS.skip(offset).chain(PORTS.take(offset)))
            .filter(|port| !self.ports.contains(port))
            .filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
            .take(instances * PORTS_PER_INSTANCE)
            .collect();
        if ports.len() < instances * PORTS_PER_INSTANCE {
            bail!("too few ports from {} to {} are free", PORTS.start, PORTS.end - 1);
        }
        let words: Vec<_> = ports.iter().map(ToString::to_string).collect();
        let line = [if self.ports.is_empty() { "" } else { "\n" }, &words.join(" ")].concat();
        let path = self.directory.join(PORTS_FILE);
        let file = std::fs::File::options().create(true).append(true).open(&path);
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .with_context(|| format!("cannot write {}", path.display()))?;
        self.ports.extend(ports);
        Ok(())
    }

    /// Returns the peer, PostgreSQL and HTTP addresses of the instance at position `number`.
    fn addresses(&self, number: usize) -> [HostPort; PORTS_PER_INSTANCE] {
        let ports = &self.ports[number * PORTS_PER_INSTANCE..];
        std::array::from_fn(|k| HostPort { host: "127.0.0.1".to_owned(), port: ports[k] })
    }

    fn options(&self, number: usize) -> InstanceOptions {
        let (member, tiers) = (&self.topology.members[number], &self.topology.tiers);
        let [listen, pg, http] = self.addresses(number);
        // The first instance creates the cluster, but may be stopped when a replica set is added.
        let peers = if number < self.initial_instances { 1 } else { self.initial_instances };
        let data_dir = self.directory.join(format!("node{}", number + 1));
        // The instances share one process, and therefore its limit on open files.
        let limits = basalt_core::Limits { connections: 1_000, ..basalt_core::Limits::default() };
        let reactor = reactor::Config {
            listen: listen.to_string(),
            advertise: None,
            pg_listen: Some(pg.to_string()),
            shared_ports: None,
            http_listen: Some(http.to_string()),
            http_auth: basalt_net::HttpAuth::Auto,
            access_rules: None,
            backup_worker: None,
            plugin_listen: member.plugin_listen.clone(),
            admin_socket: Some(data_dir.join("admin.sock")),
            connections_max: limits.connections,
            peer_connections_max: reactor::PEER_CONNECTIONS_MAX,
            // Busy polling would take CPU time from the other instances and from the client.
            spin: Duration::ZERO,
            memory: None,
            secrets: self.secrets.clone(),
        };
        let instance = basalt_core::Config {
            address: listen.to_string(),
            pg_address: pg.to_string(),
            access_rules: None,
            host: Default::default(),
            http_address: http.to_string(),
            peers: (0..peers).map(|peer| self.addresses(peer)[0].to_string()).collect(),
            cluster_name: Some("demo".to_owned()),
            instance_name: Some(member.name.clone()),
            replicaset_name: Some(member.replica_set.clone()),
            tier: member.tier.clone(),
            tiers: tiers.clone(),
            formats: Default::default(),
            // A demo with an arbiter shows writes that continue after the loss of a data center.
            parameters: BTreeMap::from_iter(
                member.is_arbiter.then(|| (DEGRADED_WRITES.to_owned(), true.to_string())),
            ),
            has_default_factor: false,
            locale: Default::default(),
            replication_factor: tiers[&member.tier].replication_factor.unwrap_or(1),
            failure_domain: member
                .data_center
                .iter()
                .map(|dc| ("DC".to_owned(), dc.to_string()))
                .collect(),
            limits,
            times: basalt_core::Times::production(),
        };
        InstanceOptions {
            number,
            data_dir,
            wal_dir: None,
            share_dir: self.share_dir.clone(),
            address: listen,
            core: None,
            record: None,
            reactor,
            instance,
        }
    }
}

/// Waits until the readiness endpoint at each HTTP address reports success.
pub fn wait_until_ready(http: &[String]) -> Result<()> {
    wait_for_each(http, "/health/ready", |_| true)
}

/// Waits until the ring and every replica set of a new cluster have all their voters. Instances are
/// ready slightly earlier, when stopping a data center could still leave a group without a quorum.
pub fn wait_for_voters(http: &[String]) -> Result<()> {
    wait_for_each(http, "/api/v1/cluster", has_all_voters)
}

/// Waits until every replica set has its share of the buckets.
pub fn wait_until_balanced(http: &[String]) -> Result<()> {
    wait_for_each(http, "/api/v1/cluster", |cluster| {
        let mut sets = items(&cluster["tiers"]).flat_map(|tier| items(&tier["replicasets"]));
        sets.all(|set| set["buckets"] == set["buckets_wanted"])
    })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns whether the Raft groups that one instance reports in `cluster` have all their voters.
fn has_all_voters(cluster: &Value) -> bool {
    let sets_where = |flag: &'static str, value: bool| {
        let tiers = items(&cluster["tiers"]).filter(move |tier| tier[flag] == value);
        tiers.flat_map(|tier| items(&tier["replicasets"]))
    };
    let candidates = sets_where("can_vote", true).flat_map(|set| items(&set["instances"])).count();
    let has_arbiter = sets_where("is_arbiter", true).next().is_some();
    cluster["is_changing_membership"] == false
        && items(&cluster["ring"]["voters"]).count() == voter_count(candidates)
        && sets_where("is_arbiter", false).all(|set| set["arbiter"].is_string() == has_arbiter)
}

/// Waits until the JSON document at `path` satisfies `condition` at each HTTP address.
fn wait_for_each(http: &[String], path: &str, condition: fn(&Value) -> bool) -> Result<()> {
    let (start, runtime) = (Instant::now(), tokio::runtime::Builder::new_current_thread().build()?);
    for address in http {
        while !runtime.block_on(get_json(address, path)).is_some_and(|body| condition(&body)) {
            if start.elapsed() > READY_TIMEOUT {
                bail!("the cluster was not ready within {} s", READY_TIMEOUT.as_secs());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

/// Returns the body of a successful response to a request for `path`.
async fn get_json(address: &str, path: &str) -> Option<Value> {
    let target = format!("http://{address}{path}");
    let fetch = HttpFetch {
        request: HttpRequest { method: "GET".to_owned(), target, ..HttpRequest::default() },
        timeout_us: REQUEST_TIMEOUT_US,
        response_bytes_max: RESPONSE_BYTES_MAX,
    };
    let response = Client::default().send(fetch).await.ok().filter(|of| of.status == 200)?;
    serde_json::from_slice(&response.body).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_cluster_keeps_its_ports_and_its_size() {
        let directory = tempfile::tempdir().unwrap();
        let open = |count| {
            let mut topology = Topology::default();
            topology.add_tier("default", Default::default(), count, &[]);
            Layout::open(topology, directory.path(), Path::new(""))
        };
        let addresses = |layout: &Layout| -> Vec<_> {
            let instances = layout.instances().into_iter();
            instances.map(|(member, options)| (member.name, options.instance.pg_address)).collect()
        };
        let mut layout = open(3).unwrap();
        assert_eq!(addresses(&layout), addresses(&open(3).unwrap()));
        assert_eq!(layout.add_replica_set().unwrap()[0].0.name, "default_4_1");
        assert_eq!(addresses(&layout), addresses(&open(3).unwrap()));
        let error = open(4).err().unwrap().to_string();
        assert!(error.contains("has 3 nodes"), "{error}");

        while layout.add_replica_set().is_ok() {}
        let ports = std::collections::BTreeSet::from_iter(open(3).unwrap().ports);
        assert_eq!(ports.len(), 32 * PORTS_PER_INSTANCE);
    }
}
