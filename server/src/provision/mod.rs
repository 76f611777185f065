//! `basalt provision`: writes the files that extend one server to several hosts with TLS.
//!
//! ```text
//!   OUTPUT/ca.key, ca.pem     the certificate authority, which later runs reuse
//!   OUTPUT/HOST/              basalt.yaml, cluster.secret, ca.pem, server.pem, server.key
//! ```
//! The command contacts no instance, and changes nothing outside `OUTPUT`.

mod certificates;

use std::collections::BTreeSet;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};

use crate::arguments::ProvisionArguments;
use crate::settings::{HostPort, ServerOptions, Values};
use crate::{instance_options, print_stdout, secret};
use certificates::{HOST_VALIDITY_DAYS, Identity};

const CONFIG_FILE: &str = "basalt.yaml";
const AUTHORITY_CERTIFICATE_FILE: &str = "ca.pem";
const AUTHORITY_KEY_FILE: &str = "ca.key";
const CERTIFICATE_FILE: &str = "server.pem";
const KEY_FILE: &str = "server.key";
/// The settings that identify the existing server, and that other hosts must not share.
const IDENTIFYING_SETTINGS: [&str; 3] = ["instance-name", "replicaset-name", "pg-advertise"];
/// The replication factor that is proposed if there are enough hosts.
const REPLICATION_FACTOR: usize = 3;

/// Writes a directory for each host, and prints the remaining steps.
pub fn run(arguments: &ProvisionArguments) -> Result<ExitCode> {
    let sources = arguments.server.sources()?;
    let (given, options) = (sources.given()?, sources.resolve()?);
    ensure!(
        instance_options::instance_directories(&options.data_dir).next().is_some(),
        "{} holds no instance; pass the --data-dir or --config of the existing server",
        options.data_dir.display()
    );
    let secret_file = options.data_dir.join(secret::FILE);
    let secret = read(&secret_file)?;
    let peers = peer_addresses(&arguments.hosts, options.listen.port)?;
    create_directory(&arguments.output)?;
    let authority = load_or_create_authority(&arguments.output)?;
    for peer in &peers {
        let identity = certificates::issue(&authority, peer.host.trim_matches(['[', ']']))
            .with_context(|| format!("cannot create a certificate for {}", peer.host))?;
        let settings = host_settings(given.clone(), &options, arguments, &peers, peer)?;
        let directory = arguments.output.join(&peer.host);
        create_directory(&directory)?;
        for (name, text) in [
            (CONFIG_FILE, &settings.to_file()),
            (secret::FILE, &secret),
            (AUTHORITY_CERTIFICATE_FILE, &authority.certificate),
            (CERTIFICATE_FILE, &identity.certificate),
            (KEY_FILE, &identity.key),
        ] {
            write(&directory.join(name), text)?;
        }
    }
    print_stdout(&next_steps(arguments, &peers));
    Ok(ExitCode::SUCCESS)
}

/// Returns the advertised address of each of `hosts`. Fails if one is invalid or repeated.
fn peer_addresses(hosts: &[String], port: u16) -> Result<Vec<HostPort>> {
    let mut seen = BTreeSet::new();
    let address = |host: &String| {
        let is_plain = |at: char| at.is_ascii_alphanumeric() || ".-_:[]".contains(at);
        let parsed = HostPort::parse(&format!("{host}:{port}")).ok().filter(|address| {
            host.contains(char::is_alphanumeric)
                && host.chars().all(is_plain)
                && !address.is_wildcard()
        });
        ensure!(seen.insert(host.to_ascii_lowercase()), "--hosts: {host} is listed twice");
        parsed.with_context(|| {
            format!("--hosts: {host:?} is not a host name or an IP address without a port")
        })
    };
    hosts.iter().map(address).collect()
}

/// Returns the settings of the host `own`, which extend those `given` to the existing server.
fn host_settings(
    mut given: Values,
    options: &ServerOptions,
    arguments: &ProvisionArguments,
    peers: &[HostPort],
    own: &HostPort,
) -> Result<Values> {
    if *own != peers[0] {
        IDENTIFYING_SETTINGS.into_iter().for_each(|name| given.remove(name));
    }
    let absolute = |path: &Path| anyhow::Ok(std::path::absolute(path)?.display().to_string());
    let installed = |name: &str| absolute(&arguments.install_dir.join(name));
    let wildcard = if own.host.starts_with('[') { "[::]" } else { "0.0.0.0" };
    for (name, text) in [
        ("data-dir", absolute(&options.data_dir)?),
        ("listen", format!("{wildcard}:{}", own.port)),
        ("pg-listen", format!("{wildcard}:{}", options.pg_listen.port)),
        ("advertise", own.to_string()),
        // With the same list everywhere, a host that loses its disk does not start a new cluster.
        ("peer", Vec::from_iter(peers.iter().map(HostPort::to_string)).join(",")),
        ("failure-domain", format!("host={}", own.host)),
        ("init-replication-factor", replication_factor(peers).to_string()),
        ("cluster-secret-file", installed(secret::FILE)?),
        ("tls-cert", installed(CERTIFICATE_FILE)?),
        ("tls-key", installed(KEY_FILE)?),
        ("tls-ca", installed(AUTHORITY_CERTIFICATE_FILE)?),
        ("tls-required", "all".to_owned()),
    ] {
        given.set(name, text, "basalt provision");
    }
    Ok(given)
}

fn replication_factor(peers: &[HostPort]) -> usize {
    // Two replicas would both be needed for every write.
    if peers.len() < REPLICATION_FACTOR { 1 } else { REPLICATION_FACTOR }
}

fn load_or_create_authority(directory: &Path) -> Result<Identity> {
    let [certificate, key] =
        [AUTHORITY_CERTIFICATE_FILE, AUTHORITY_KEY_FILE].map(|name| directory.join(name));
    if certificate.exists() {
        return Ok(Identity { certificate: read(&certificate)?, key: read(&key)? });
    }
    let authority = certificates::new_authority()?;
    write(&key, &authority.key)?;
    write(&certificate, &authority.certificate)?;
    Ok(authority)
}

fn next_steps(arguments: &ProvisionArguments, peers: &[HostPort]) -> String {
    let (output, installed) = (arguments.output.display(), arguments.install_dir.display());
    let (first, factor) = (&peers[0].host, replication_factor(peers));
    format!(
        "Wrote the files of each host. Its certificate is valid for {HOST_VALIDITY_DAYS} days.\n\
         1. Copy the files in {output}/HOST to {installed} on each host, for the server's user.\n\
         2. Restart {first} with: basalt run --config {installed}/{CONFIG_FILE}\n\
         3. Run: ALTER SYSTEM SET replication_factor = {factor}\n\
         4. Start the other hosts with the command of step 2.\n\
         Keep {output}/{AUTHORITY_KEY_FILE} off the hosts. It renews certificates and adds hosts.\n"
    )
}

fn create_directory(path: &Path) -> Result<()> {
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.with_context(|| format!("cannot create directory {}", path.display()))
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Atomically replaces the file `path` with one that only its owner can read.
fn write(path: &Path, text: &str) -> Result<()> {
    let directory = path.parent().expect("the file is in the output directory");
    let written = secret::write_temporary(directory, text)
        .and_then(|file| file.persist(path).map_err(|error| error.error));
    written.map(drop).with_context(|| format!("cannot write {}", path.display()))
}
