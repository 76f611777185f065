//! `basalt debug bundle`: collects the diagnostic files of a cluster and of its reachable instances
//! in one archive. The instances decide on the contents, and leave out secrets and user data.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use basalt_core::message::{Body, Msg};
use basalt_core::{Control, DiagnosisScope};
use basalt_net::peer_client::PeerClient;
use basalt_net::{PeerTls, Secrets};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Deserialize;

use crate::arguments::BundleArguments;
use crate::{format_error_chain, peer_failover, print_stderr, print_stdout, secret, tls};

/// The timeout for connecting to an instance, and for its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of instances that are asked at the same time.
const CONCURRENT_REQUESTS: usize = 32;
/// The directory in the archive that contains all files.
const ROOT: &str = "basalt-debug";

/// The contents of files, by relative path.
type Files = BTreeMap<String, String>;
type Archive = tar::Builder<GzEncoder<File>>;

/// The parts of `cluster.json` that list the instances.
#[derive(Deserialize)]
struct Topology {
    tiers: Vec<Tier>,
}

#[derive(Deserialize)]
struct Tier {
    replicasets: Vec<Replicaset>,
}

#[derive(Deserialize)]
struct Replicaset {
    instances: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    name: String,
    address: String,
    current_state: String,
}

/// Writes the bundle. An instance that does not respond is noted in it, and is no error.
pub fn run(BundleArguments { output, cluster }: &BundleArguments) -> Result<ExitCode> {
    let secrets = secret::read_for_command(cluster)?;
    let tls = tls::load_for_command(cluster.tls_ca.as_deref())?;
    let fetch = |peer: &str, scope| request_files(peer, scope, &secrets, tls.as_ref());
    let files =
        peer_failover::try_each(&cluster.peer, |peer| fetch(peer, DiagnosisScope::Cluster))?;
    let topology = files.get("cluster.json").and_then(|json| serde_json::from_str(json).ok());
    let Topology { tiers } =
        topology.context("the peer has not joined a cluster yet; see its log")?;
    let replicasets = tiers.into_iter().flat_map(|tier| tier.replicasets);
    let members = replicasets.flat_map(|set| set.instances);
    let members: Vec<Member> =
        members.filter(|member| member.current_state != "Expelled").collect();

    let cannot_write = || format!("cannot write {}", output.display());
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(output);
    let file = file.with_context(|| format!("cannot create {}", output.display()))?;
    let mut archive = Archive::new(GzEncoder::new(file, Compression::default()));
    append_files(&mut archive, "", &files).with_context(cannot_write)?;
    let mut reached = 0;
    for batch in members.chunks(CONCURRENT_REQUESTS) {
        let outcomes = std::thread::scope(|scope| {
            let start = |member| {
                let Member { address, .. }: &Member = member;
                scope.spawn(|| fetch(address, DiagnosisScope::Instance))
            };
            let requests: Vec<_> = batch.iter().map(start).collect();
            requests.into_iter().filter_map(|request| request.join().ok()).collect::<Vec<_>>()
        });
        for (Member { name, .. }, outcome) in batch.iter().zip(outcomes) {
            reached += usize::from(outcome.is_ok());
            let files = outcome.unwrap_or_else(|error| {
                let reason = format_error_chain(&error);
                print_stderr(&format!("Skipped instance {name}: {reason}\n"));
                Files::from([("error.txt".to_owned(), format!("{reason}\n"))])
            });
            let directory = format!("instances/{}", name.replace(['/', '.'], "_"));
            append_files(&mut archive, &directory, &files).with_context(cannot_write)?;
        }
    }
    archive.into_inner().and_then(GzEncoder::finish).with_context(cannot_write)?;
    print_stdout(&format!(
        "Wrote {} with {reached} of {} instances\n",
        output.display(),
        members.len()
    ));
    Ok(ExitCode::SUCCESS)
}

fn request_files(
    peer: &str,
    scope: DiagnosisScope,
    secrets: &Secrets,
    tls: Option<&PeerTls>,
) -> Result<Files> {
    let mut client = PeerClient::connect(peer, REQUEST_TIMEOUT, secrets, tls)?;
    client.send(&Msg::new(0, Body::Control { request: 1, command: Control::Diagnose(scope) }))?;
    match client.receive::<Msg>(REQUEST_TIMEOUT)?.into_body() {
        Body::CommandReply { outcome: Ok(json), .. } => Ok(serde_json::from_str(&json)?),
        other => bail!("unexpected response from {peer}: {other:?}"),
    }
}

/// Adds `files` to the subdirectory `directory` of [`ROOT`]. Fails if a path leads elsewhere,
/// because the names come from the network.
fn append_files(archive: &mut Archive, directory: &str, files: &Files) -> Result<()> {
    for (name, text) in files {
        let relative = Path::new(directory).join(name);
        let is_inside = relative.components().all(|part| matches!(part, Component::Normal(_)));
        ensure!(is_inside, "an instance has sent the invalid file name {name:?}");
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        archive.append_data(&mut header, Path::new(ROOT).join(relative), text.as_bytes())?;
    }
    Ok(())
}
