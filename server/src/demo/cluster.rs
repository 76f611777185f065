//! The configuration and data directory of a demo cluster.

use std::net::TcpListener;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use basalt_core::cluster::placement::voter_count;
use basalt_core::plugin::abi::protocol::{HttpFetch, HttpRequest};
use basalt_net::http::Client;
use basalt_net::reactor;
use serde_json::Value;
use tokio::sync::watch;

use super::topology::Topology;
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
const PORTS_FILE: &str = "ports";

/// The directory that holds the data of all instances.
pub struct Directory {
    pub path: PathBuf,
    /// Deletes the directory when dropped. `None` if the user chose the directory.
    pub temporary: Option<tempfile::TempDir>,
    /// Whether no cluster has been started in the directory before.
    pub is_new: bool,
}

impl Directory {
    /// Opens or creates `path`, or creates a temporary directory if it is `None`.
    pub fn open(path: Option<&Path>) -> Result<Directory> {
        if let Some(path) = path {
            std::fs::create_dir_all(path)
                .with_context(|| format!("cannot create directory {}", path.display()))?;
            let is_new = !path.join(PORTS_FILE).exists();
            return Ok(Directory { path: path.to_owned(), temporary: None, is_new });
        }
        let temporary = tempfile::Builder::new()
            .prefix("basalt-demo-")
            .tempdir()
            .context("cannot create a temporary directory")?;
        Ok(Directory {
            path: temporary.path().to_owned(),
            temporary: Some(temporary),
            is_new: true,
        })
    }
}

/// Returns the configurations of the instances of `topology`. Their data directories, cluster
/// secret and list of ports are kept in `directory`, and their plugins in `share_dir`.
pub fn instances(
    topology: &Topology,
    directory: &Path,
    share_dir: &Path,
) -> Result<Vec<InstanceOptions>> {
    let secrets = watch::channel(SecretFile::in_directory(directory)?.read()?).1;
    let ports = ports(topology.members.len() * 3, &directory.join(PORTS_FILE))?;
    let address = |port: u16| HostPort { host: "127.0.0.1".to_owned(), port };
    let first = address(ports[0]);
    let instances =
        ports.chunks(3).zip(&topology.members).enumerate().map(|(k, (ports, member))| {
            let [listen, pg, http] = [0, 1, 2].map(|index| address(ports[index]));
            let data_dir = directory.join(format!("node{}", k + 1));
            // The instances share one process, and therefore its limit on open files.
            let limits =
                basalt_core::Limits { connections: 1_000, ..basalt_core::Limits::default() };
            let reactor = reactor::Config {
                listen: listen.to_string(),
                advertise: None,
                pg_listen: Some(pg.to_string()),
                shares_pg_port: false,
                http_listen: Some(http.to_string()),
                http_auth: basalt_net::HttpAuth::Auto,
                access_rules: None,
                plugin_listen: member.plugin_listen.clone(),
                admin_socket: Some(data_dir.join("admin.sock")),
                connections_max: limits.connections,
                peer_connections_max: reactor::PEER_CONNECTIONS_MAX,
                // Busy polling would take CPU time from the other instances and from the client.
                spin: Duration::ZERO,
                memory: None,
                secrets: secrets.clone(),
            };
            let instance = basalt_core::Config {
                address: listen.to_string(),
                pg_address: pg.to_string(),
                access_rules: None,
                http_address: http.to_string(),
                peers: vec![first.to_string()],
                cluster_name: Some("demo".to_owned()),
                instance_name: Some(member.name.clone()),
                replicaset_name: Some(member.replica_set.clone()),
                tier: member.tier.clone(),
                tiers: topology.tiers.clone(),
                formats: Default::default(),
                parameters: Default::default(),
                replication_factor: topology.tiers[&member.tier].replication_factor.unwrap_or(1),
                failure_domain: member
                    .data_center
                    .iter()
                    .map(|dc| ("DC".to_owned(), dc.to_string()))
                    .collect(),
                limits,
                times: basalt_core::Times::production(),
            };
            InstanceOptions {
                number: k,
                data_dir,
                wal_dir: None,
                share_dir: share_dir.to_owned(),
                address: listen,
                core: None,
                record: None,
                reactor,
                instance,
            }
        });
    Ok(instances.collect())
}

/// Returns the `count` ports recorded in `file`, or picks free ports and records them. Addresses
/// are part of the cluster's state, so a restarted cluster must listen on the same ports. Fails if
/// the file lists a different number.
fn ports(count: usize, file: &Path) -> Result<Vec<u16>> {
    if let Ok(text) = std::fs::read_to_string(file) {
        let ports: Result<Vec<u16>, _> = text.split_whitespace().map(str::parse).collect();
        let ports = ports.with_context(|| format!("{} does not list ports", file.display()))?;
        if ports.len() != count {
            let nodes = ports.len() / 3;
            bail!(
                "the existing cluster has {nodes} nodes; restart it with the same --nodes or --topology"
            );
        }
        return Ok(ports);
    }
    // The offset keeps clusters that start at the same time from picking the same ports.
    let offset = std::process::id() as usize * 16 % PORTS.len();
    let ports: Vec<u16> = (PORTS.skip(offset).chain(PORTS))
        .filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .take(count)
        .collect();
    let text: Vec<_> = ports.iter().map(ToString::to_string).collect();
    std::fs::write(file, text.join(" "))
        .with_context(|| format!("cannot write {}", file.display()))?;
    Ok(ports)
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

/// Returns whether the Raft groups that one instance reports in `cluster` have all their voters.
fn has_all_voters(cluster: &Value) -> bool {
    fn items(list: &Value) -> impl Iterator<Item = &Value> {
        list.as_array().into_iter().flatten()
    }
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
        let of_size = |count| {
            let mut topology = Topology::default();
            topology.add_tier("default", Default::default(), count, &[]);
            topology
        };
        let addresses = || {
            let instances = instances(&of_size(3), directory.path(), Path::new("")).unwrap();
            instances.into_iter().map(|options| options.instance.pg_address).collect::<Vec<_>>()
        };
        assert_eq!(addresses(), addresses());
        let error =
            instances(&of_size(2), directory.path(), Path::new("")).unwrap_err().to_string();
        assert!(error.contains("has 3 nodes"), "{error}");
    }
}
