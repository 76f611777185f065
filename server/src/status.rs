//! `basalt status`: fetches the cluster's status from one instance and prints it.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use basalt_core::rpc::message::{Body, Msg};
use basalt_net::Secrets;
use basalt_net::peer_client::PeerClient;

use crate::arguments::ClusterArguments;
use crate::{peers, say, secret};

const PATIENCE: Duration = Duration::from_secs(5);

/// Prints the cluster status as reported by the first peer that responds.
pub fn run(cluster: &ClusterArguments) -> Result<ExitCode> {
    let secrets = secret::of_command(&cluster.cluster_secret_file)?;
    let text = peers::first_of(&cluster.peer, |peer| ask(peer, &secrets))?;
    say(&format!("{}\n", text.trim_end()));
    Ok(ExitCode::SUCCESS)
}

fn ask(peer: &str, secrets: &Secrets) -> Result<String> {
    let mut client = PeerClient::connect(peer, PATIENCE, secrets)?;
    let request = 1;
    client.send(&Msg { cluster: 0, body: Body::Status { request } })?;
    match client.receive::<Msg>(PATIENCE)?.body {
        Body::StatusReply { text, .. } => Ok(text),
        other => bail!("unexpected response from {peer}: {other:?}"),
    }
}
