//! `basalt status`: fetches the cluster's status from one instance and prints it.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use basalt_core::message::{Body, Msg};
use basalt_net::peer_client::PeerClient;
use basalt_net::{PeerTls, Secrets};

use crate::arguments::ClusterArguments;
use crate::{peer_failover, print_stdout, secret, tls};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the cluster status as reported by the first peer that responds.
pub fn run(cluster: &ClusterArguments) -> Result<ExitCode> {
    let secrets = secret::read_for_command(cluster)?;
    let tls = tls::load_for_command(cluster.tls_ca.as_deref())?;
    let text = peer_failover::try_each(&cluster.peer, |peer| {
        request_status(peer, &secrets, tls.as_ref())
    })?;
    print_stdout(&format!("{}\n", text.trim_end()));
    Ok(ExitCode::SUCCESS)
}

fn request_status(peer: &str, secrets: &Secrets, tls: Option<&PeerTls>) -> Result<String> {
    let mut client = PeerClient::connect(peer, REQUEST_TIMEOUT, secrets, tls)?;
    let request = 1;
    client.send(&Msg::new(0, Body::Status { request }))?;
    match client.receive::<Msg>(REQUEST_TIMEOUT)?.into_body() {
        Body::StatusReply { text, .. } if text.trim().is_empty() => {
            bail!("{peer} has not joined a cluster yet; see its log")
        }
        Body::StatusReply { text, .. } => Ok(text),
        other => bail!("unexpected response from {peer}: {other:?}"),
    }
}
