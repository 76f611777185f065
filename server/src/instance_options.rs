//! Derives the configuration of each instance from the options of the server process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use basalt_core::Times;
use basalt_core::base::format::{FormatMismatch, FormatRange};
use basalt_core::cluster::parameters::DEGRADED_WRITES;
use basalt_core::cluster::topology::FailureDomain;
use basalt_core::config::Host;
use basalt_core::runtime::PeerAddr;
use basalt_net::shared_port::SharedPorts;
use basalt_net::{Secrets, reactor};
use tokio::sync::watch;

use crate::machine;
use crate::settings::{HostPort, ServerOptions};

/// How long a reactor busy-polls before it sleeps. Used only if the machine has a spare core.
const SPIN: Duration = Duration::from_micros(20);

/// The number of subdirectories (`DIR/0`, `DIR/1`, ...) that are probed to detect a data directory
/// that was created with one instance per core.
const INSTANCE_DIRS_MAX: usize = 256;

/// The file that marks the directory of an expelled instance.
const EXPELLED_FILE: &str = "expelled";

/// The configuration of one instance in this process.
#[derive(Clone, Debug)]
pub struct InstanceOptions {
    /// The position among the instances of the process, from 0.
    pub number: usize,
    pub data_dir: PathBuf,
    /// The directory of the WAL, if it should not be inside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The directory that holds the files of plugins.
    pub share_dir: PathBuf,
    /// The address advertised to other instances.
    pub address: HostPort,
    pub core: Option<usize>,
    /// The directory for flight recordings, or `None` if recording is disabled.
    pub record: Option<PathBuf>,
    pub reactor: reactor::Config,
    pub instance: basalt_core::Config,
}

impl InstanceOptions {
    /// Returns whether the data directory belongs to a member of a cluster.
    pub fn has_joined(&self) -> bool {
        holds_instance(&self.data_dir)
    }
}

/// Returns the configuration of each instance of a server: one per core in `--cores`, or a single
/// instance if that is not set.
///
/// With several instances, instance `k` (from 0) adds `k` to each port and stores its data in
/// `DIR/k`. An instance that has run alone in `DIR` stays there as instance 0, so no file ever
/// moves. If no peer is given, the other instances join through instance 0. Its PostgreSQL port is
/// shared by all of them. The instances that have joined a cluster are peers of the others.
///
/// # Errors
/// Fails if a port would exceed 65535.
pub fn for_server(
    options: &ServerOptions,
    secrets: &watch::Receiver<Secrets>,
) -> Result<Vec<InstanceOptions>> {
    let count = options.cores.len().max(1);
    let spin = if count < available_cores() { SPIN } else { Duration::ZERO };
    let host = Host { machine: machine::detect(), has_tls: options.tls.is_some() };
    let needs = Vec::from_iter((0..count).map(|k| needed_memory(options, k)));
    let defaults = machine::default_limits(host.machine, available_cores(), &needs);
    let limits = defaults.into_iter().map(|default| options.memory_bytes.unwrap_or(default));
    let configure = |(k, memory)| instance_options(options, k, host, memory, spin, secrets.clone());
    limits.enumerate().map(configure).collect()
}

/// Returns whether the paths and the name of the instance `k` contain its number.
fn is_numbered(options: &ServerOptions, k: usize) -> bool {
    k > 0 || options.cores.len() > 1 && !holds_instance(&options.data_dir)
}

/// Returns the directory of the instance `k`, if all instances together have `shared`.
fn own_directory(options: &ServerOptions, shared: &Path, k: usize) -> PathBuf {
    if is_numbered(options, k) { shared.join(k.to_string()) } else { shared.to_owned() }
}

/// Returns the memory limit, in bytes, that the instance `k` has recorded as necessary for its
/// data, or 0 if it has recorded none.
fn needed_memory(options: &ServerOptions, k: usize) -> u64 {
    let path = own_directory(options, &options.data_dir, k).join(basalt_core::MEMORY_FILE);
    std::fs::read_to_string(path).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Returns whether the server bootstraps a new cluster when its data directory is empty, which is
/// the case if every `--peer` refers to the server itself.
pub fn bootstraps_cluster(options: &ServerOptions) -> Result<bool> {
    for peer in &options.peers {
        if own_address(options, options.cores.len().max(1), peer)?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

fn instance_options(
    options: &ServerOptions,
    k: usize,
    host: Host,
    memory: u64,
    spin: Duration,
    secrets: watch::Receiver<Secrets>,
) -> Result<InstanceOptions> {
    let count = options.cores.len().max(1);
    let several = count > 1;
    let listen = options.listen.with_port_offset(k)?;
    let advertised = options.advertise.as_ref().unwrap_or(&options.listen);
    let address = advertised.with_port_offset(k)?;
    let pg_listen = options.pg_listen.with_port_offset(k)?;
    let pg_address = match &options.pg_advertise {
        Some(advertised) => advertised.with_port_offset(k)?,
        None => client_address(&pg_listen, &address),
    };
    let http_listen = options.http_listen.with_port_offset(k)?;
    let data_dir = own_directory(options, &options.data_dir, k);
    let admin_socket = match &options.admin_sock {
        Some(path) if is_numbered(options, k) => PathBuf::from(format!("{}.{k}", path.display())),
        Some(path) => path.clone(),
        None => data_dir.join("admin.sock"),
    };
    let mut peers = options
        .peers
        .iter()
        .map(|peer| {
            Ok(own_address(options, count, peer)?.unwrap_or_else(|| peer.clone()).to_string())
        })
        .collect::<Result<Vec<String>>>()?;
    let is_first_start = !holds_instance(&data_dir);
    for other in (0..count).filter(|other| *other != k) {
        let is_member = holds_instance(&own_directory(options, &options.data_dir, other));
        // An instance without data must not bootstrap beside the members of a cluster. And members
        // have no other way to find each other after the process has changed its address.
        let is_peer =
            is_member && (is_first_start || other < k) || other == 0 && options.peers.is_empty();
        let sibling = advertised.with_port_offset(other)?.to_string();
        if is_peer && !peers.contains(&sibling) {
            peers.push(sibling);
        }
    }
    let instance_name = options.instance_name.as_ref().map(|name| match is_numbered(options, k) {
        true => format!("{name}_{k}"),
        false => name.clone(),
    });
    let limits = basalt_core::Limits::for_memory(memory);
    let reactor = reactor::Config {
        listen: listen.to_string(),
        // With port 0, the reactor advertises the address that it binds.
        advertise: (address.port != 0).then(|| address.to_string()),
        pg_listen: Some(pg_listen.to_string()),
        shared_ports: several.then(|| shared_ports(options, k)).transpose()?,
        http_listen: Some(http_listen.to_string()),
        http_auth: options.http_auth,
        plugin_listen: plugin_ports(&options.plugin_listen, k)?,
        admin_socket: Some(admin_socket),
        connections_max: limits.connections,
        peer_connections_max: reactor::PEER_CONNECTIONS_MAX,
        spin,
        memory: None,
        secrets,
        access_rules: None,
        backup_worker: None,
    };
    let instance = basalt_core::Config {
        address: address.to_string(),
        pg_address: pg_address.to_string(),
        http_address: client_address(&http_listen, &address).to_string(),
        peers,
        cluster_name: options.cluster_name.clone(),
        instance_name,
        replicaset_name: options.replicaset_name.clone(),
        tier: options.tier.clone(),
        tiers: options.tiers.clone(),
        replication_factor: options.init_replication_factor.unwrap_or(1),
        has_default_factor: options.init_replication_factor.is_none(),
        parameters: BTreeMap::from_iter(
            options
                .init_degraded_writes
                .map(|value| (DEGRADED_WRITES.to_owned(), value.to_string())),
        ),
        locale: options.locale.clone(),
        failure_domain: failure_domain(options),
        formats: supported_formats()?,
        access_rules: None,
        host,
        limits,
        times: Times { drain_timeout: options.drain_timeout, ..Times::production() },
    };
    Ok(InstanceOptions {
        number: k,
        data_dir,
        wal_dir: options.wal_dir.as_ref().map(|shared| own_directory(options, shared, k)),
        address,
        core: options.cores.get(k).copied(),
        share_dir: options.share_dir.clone(),
        record: options.record.clone(),
        reactor,
        instance,
    })
}

/// Returns the failure domain of the server's instances. Several instances also get a label for
/// their process, because they fail together wherever it runs.
fn failure_domain(options: &ServerOptions) -> BTreeMap<String, String> {
    let mut labels = options.failure_domain.clone();
    if options.cores.len() > 1 {
        let first = options.advertise.as_ref().unwrap_or(&options.listen);
        labels.entry(FailureDomain::PROCESS.to_owned()).or_insert(first.to_string());
    }
    labels
}

/// Returns the ports of the first instance, which the instance `k` serves once those before it have
/// stopped.
fn shared_ports(options: &ServerOptions, k: usize) -> Result<SharedPorts> {
    let first = options.advertise.as_ref().unwrap_or(&options.listen);
    let address = |offset| Ok(PeerAddr::new(first.with_port_offset(offset)?.to_string()));
    Ok(SharedPorts {
        pg: options.pg_listen.to_string(),
        http: options.http_listen.to_string(),
        peer: options.listen.to_string(),
        predecessors: (0..k).map(address).collect::<Result<_>>()?,
    })
}

/// Returns the addresses of the `ports` of plugins for the instance `k` of a machine.
pub fn plugin_ports(
    ports: &BTreeMap<String, HostPort>,
    k: usize,
) -> Result<BTreeMap<String, String>> {
    ports.iter().map(|(name, at)| Ok((name.clone(), at.with_port_offset(k)?.to_string()))).collect()
}

/// Returns the advertised address of the instance that `peer` refers to among this server's `count`
/// instances, or `None` if `peer` is remote. An instance must recognize its own address, or it
/// would wait forever to join through itself.
fn own_address(options: &ServerOptions, count: usize, peer: &HostPort) -> Result<Option<HostPort>> {
    let advertised = options.advertise.as_ref().unwrap_or(&options.listen);
    for k in 0..count {
        let (listen, advertised) =
            (options.listen.with_port_offset(k)?, advertised.with_port_offset(k)?);
        if listen.is_reached_at(peer) || advertised == *peer {
            return Ok(Some(advertised));
        }
    }
    Ok(None)
}

/// Checks the data directory before anything, such as the copy of the cluster secret, is written.
///
/// # Errors
/// Fails if release 0.1 has written it. Also fails if it has an instance that the server would not
/// run, because its rows would be unavailable.
pub fn check_data_directory(options: &ServerOptions) -> Result<()> {
    let identity = instance_directories(&options.data_dir)
        .find_map(|directory| std::fs::read(directory.join(basalt_core::IDENTITY_FILE)).ok());
    if identity.is_some_and(|bytes| basalt_core::is_from_release_0_1(bytes.into())) {
        return Err(FormatMismatch::Retired.into());
    }
    check_directory_layout(&options.data_dir, options.cores.len().max(1))
}

/// Returns the directories that hold an instance: `data_dir` itself, or one per core within it.
pub fn instance_directories(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let numbered = (0..INSTANCE_DIRS_MAX).map(|k| data_dir.join(k.to_string()));
    std::iter::once(data_dir.to_owned()).chain(numbered).filter(|path| holds_instance(path))
}

/// Records in `directory` that its instance was expelled, so that `--cores` may omit it. The record
/// is a copy of the identity, and therefore does not apply to a later instance in that directory.
pub fn record_expulsion(directory: &Path) {
    let identity = directory.join(basalt_core::IDENTITY_FILE);
    if let Err(error) = std::fs::copy(identity, directory.join(EXPELLED_FILE)) {
        tracing::warn!(%error, "could not record the expulsion in the data directory");
    }
}

/// Returns whether `directory` holds an instance that is not known to be expelled.
fn holds_member(directory: &Path) -> bool {
    let read = |name| std::fs::read(directory.join(name)).ok();
    read(basalt_core::IDENTITY_FILE).is_some_and(|identity| Some(identity) != read(EXPELLED_FILE))
}

fn check_directory_layout(data_dir: &Path, count: usize) -> Result<()> {
    let dir_name = data_dir.display();
    let is_alone = holds_instance(data_dir);
    if is_alone && holds_instance(&data_dir.join("0")) {
        // The numbered subdirectories belong to another server.
        if count == 1 {
            return Ok(());
        }
        bail!(
            "data directory {dir_name} holds one instance, and {dir_name}/0 another: move one of \
             them elsewhere"
        );
    }
    let numbered = (0..INSTANCE_DIRS_MAX).find(|k| holds_instance(&data_dir.join(k.to_string())));
    if let Some(k) = numbered.filter(|_| count == 1 && !is_alone) {
        bail!(
            "data directory {dir_name} holds one instance per core (for example in {dir_name}/{k}): \
             use the same --cores as before, or --data-dir {dir_name}/{k} to run only that instance"
        );
    }
    let mut omitted = count..INSTANCE_DIRS_MAX;
    if let Some(k) = omitted.rfind(|k| holds_member(&data_dir.join(k.to_string()))) {
        bail!(
            "data directory {dir_name} holds an instance in {dir_name}/{k}, but --cores specifies \
             only {count}, so its rows would be unavailable: start with {} cores and expel the \
             surplus instances, or remove their directories if they have been expelled",
            k + 1
        );
    }
    Ok(())
}

fn holds_instance(directory: &Path) -> bool {
    directory.join(basalt_core::IDENTITY_FILE).exists()
}

/// Returns the address at which clients reach `listen`, replacing a wildcard host with the
/// advertised host.
pub fn client_address(listen: &HostPort, advertised: &HostPort) -> HostPort {
    match listen.is_wildcard() {
        true => HostPort { host: advertised.host.clone(), port: listen.port },
        false => listen.clone(),
    }
}

fn available_cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The environment variable that makes a test build act as the next release.
const TRIAL_VARIABLE: &str = "BASALT_TRIAL_FORMAT";

/// Returns the formats that this process's instances support. Fails if the trial format is
/// requested from a build that lacks it.
fn supported_formats() -> Result<FormatRange> {
    match std::env::var_os(TRIAL_VARIABLE) {
        None => Ok(FormatRange::RELEASE),
        Some(_) => FormatRange::trial()
            .with_context(|| format!("{TRIAL_VARIABLE} is supported only by test builds")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Sources;

    fn for_server(options: &ServerOptions) -> Result<Vec<InstanceOptions>> {
        let secrets = Secrets::parse(&Secrets::new_file([0; 32]))?;
        check_data_directory(options)?;
        super::for_server(options, &watch::channel(secrets).1)
    }

    fn options(flags: &[(&'static str, &str)]) -> ServerOptions {
        let mut sources = Sources::default();
        for (name, text) in flags {
            sources.flags.set(name, *text, format!("--{name}"));
        }
        sources.resolve().unwrap()
    }

    #[test]
    fn single_instance_uses_server_options() {
        let all = for_server(&options(&[
            ("data-dir", "d"),
            ("listen", "0.0.0.0:3301"),
            ("advertise", "db1:3301"),
            ("pg-listen", "0.0.0.0:4327"),
            ("memory", "2G"),
        ]));
        let [one] = &all.unwrap()[..] else { panic!("one instance") };
        assert_eq!(one.data_dir, PathBuf::from("d"));
        assert_eq!(one.reactor.listen, "0.0.0.0:3301");
        assert_eq!(one.instance.address, "db1:3301");
        assert_eq!(one.instance.pg_address, "db1:4327");
        assert_eq!(one.instance.limits.memory, 2 << 30);
        assert!(one.instance.peers.is_empty());
        assert_eq!(one.core, None);
    }

    #[test]
    fn clients_are_given_the_advertised_postgres_address() {
        let all = for_server(&options(&[("cores", "0,1"), ("pg-advertise", "nat:7000")])).unwrap();
        assert_eq!(all[1].instance.pg_address, "nat:7001");
        assert_eq!(all[1].reactor.pg_listen.as_deref(), Some("127.0.0.1:4328"));
    }

    #[test]
    fn local_peer_resolves_to_advertised_address() {
        let peers = |flags: &[(&'static str, &str)]| {
            let all = for_server(&options(flags)).unwrap();
            all.into_iter()
                .map(|one| (one.instance.address, one.instance.peers))
                .collect::<Vec<_>>()
        };
        let own = "127.0.0.1:3301".to_owned();
        assert_eq!(peers(&[("peer", "localhost:3301")]), [(own.clone(), vec![own.clone()])]);
        let remote =
            [("listen", "0.0.0.0:3301"), ("advertise", "db1:3301"), ("peer", ":3301,db2:3301")];
        assert_eq!(
            peers(&remote),
            [("db1:3301".into(), vec!["db1:3301".into(), "db2:3301".into()])]
        );
        let starts = |peer: &str| bootstraps_cluster(&options(&[("peer", peer)])).unwrap();
        assert!(starts("") && starts("localhost:3301") && !starts("localhost:3301,db2:3301"));
        let both = peers(&[("cores", "0,1"), ("peer", "localhost:3302")]);
        assert!(both.iter().all(|(_, peers)| *peers == ["127.0.0.1:3302"]), "{both:?}");
    }

    #[test]
    fn instance_that_has_run_alone_keeps_its_paths_and_is_never_left_without_the_others() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_str().unwrap().to_owned();
        let start = |cores: &str| {
            let named = [("wal-dir", "w"), ("instance-name", "i")];
            for_server(&options(&[("data-dir", &path), ("cores", cores), named[0], named[1]]))
        };
        let identity =
            |holder: &str| directory.path().join(holder).join(basalt_core::IDENTITY_FILE);
        std::fs::write(identity(""), "x").unwrap();
        let [first, second] = &start("0-1").unwrap()[..] else { panic!("two instances") };
        assert_eq!(
            [&first.data_dir, &second.data_dir],
            [directory.path(), &directory.path().join("1")]
        );
        assert_eq!(
            [first.wal_dir.clone(), second.wal_dir.clone()],
            [Some("w".into()), Some("w/1".into())]
        );
        assert_eq!(first.instance.instance_name.as_deref(), Some("i"));

        std::fs::create_dir(directory.path().join("1")).unwrap();
        std::fs::write(identity("1"), "y").unwrap();
        assert!(start("0").unwrap_err().to_string().contains("start with 2 cores"));
        std::fs::remove_file(identity("")).unwrap();
        let error = start("0").unwrap_err().to_string();
        assert!(error.contains(&path) && error.contains("--cores"), "{error}");
    }

    #[test]
    fn list_of_cores_may_omit_only_expelled_instances() {
        let directory = tempfile::tempdir().unwrap();
        let holders = ["0", "1", "2"].map(|name| directory.path().join(name));
        for holder in &holders {
            std::fs::create_dir_all(holder).unwrap();
            std::fs::write(holder.join(basalt_core::IDENTITY_FILE), "x").unwrap();
        }
        let path = directory.path().to_str().unwrap();
        let start = |cores| for_server(&options(&[("data-dir", path), ("cores", cores)]));
        assert!(start("0-2").is_ok());
        assert!(start("0-1").unwrap_err().to_string().contains("start with 3 cores"));
        record_expulsion(&holders[2]);
        assert!(start("0-1").is_ok());
        std::fs::write(holders[2].join(basalt_core::IDENTITY_FILE), "y").unwrap();
        assert!(start("0-1").is_err());
    }

    #[test]
    fn members_in_the_process_are_peers_of_its_other_instances() {
        let peers = |members: &[&str], peer: &str| {
            let directory = tempfile::tempdir().unwrap();
            for holder in members.iter().map(|name| directory.path().join(name)) {
                std::fs::create_dir_all(&holder).unwrap();
                std::fs::write(holder.join(basalt_core::IDENTITY_FILE), "x").unwrap();
            }
            let path = directory.path().to_str().unwrap();
            let flags =
                [("data-dir", path), ("cores", "0-2"), ("advertise", "a:1"), ("peer", peer)];
            let all = for_server(&options(&flags)).unwrap();
            Vec::from_iter(all.iter().map(|one| one.instance.peers.join(" ")))
        };
        assert_eq!(peers(&["1"], ""), ["a:2", "a:1", "a:1 a:2"]);
        assert_eq!(peers(&["0", "1", "2"], "b:1"), ["b:1", "b:1 a:1", "b:1 a:1 a:2"]);
        // New processes agree on a founder only if their lists are equal.
        assert_eq!(peers(&[], "a:1,b:1"), ["a:1 b:1"; 3]);
    }

    #[test]
    fn mixed_directory_layout_allows_only_single_instance() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_str().unwrap().to_owned();
        for holder in ["", "0"] {
            let holder = directory.path().join(holder);
            std::fs::create_dir_all(&holder).unwrap();
            std::fs::write(holder.join(basalt_core::IDENTITY_FILE), "x").unwrap();
        }
        let start = |cores: &str| for_server(&options(&[("data-dir", &path), ("cores", cores)]));
        assert_eq!(start("0").unwrap()[0].data_dir, directory.path());
        assert!(start("0-1").unwrap_err().to_string().contains("holds one instance"));
    }

    #[test]
    fn instances_of_one_process_have_their_own_ports_directories_and_cores() {
        let all =
            for_server(&options(&[("data-dir", "d"), ("cores", "4,7"), ("instance-name", "i")]));
        let [first, second] = &all.unwrap()[..] else { panic!("two instances") };
        assert_eq!((first.core, second.core), (Some(4), Some(7)));
        assert_eq!(second.data_dir, PathBuf::from("d/1"));
        assert_eq!(second.reactor.pg_listen.as_deref(), Some("127.0.0.1:4328"));
        assert_eq!(second.reactor.admin_socket, Some(PathBuf::from("d/1/admin.sock")));
        assert_eq!(second.instance.instance_name.as_deref(), Some("i_1"));
        assert_eq!(first.instance.peers, Vec::<String>::new());
        assert_eq!(second.instance.peers, ["127.0.0.1:3301"]);
    }
}
