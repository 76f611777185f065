//! `basalt expel`: permanently removes an instance or a replica set from its cluster.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use basalt_core::rpc::message::{Body, Msg};
use basalt_net::peer_client::PeerClient;

use crate::arguments::ExpelArguments;
use crate::{peer_failover, print_stdout, secret};

/// Timeout for connecting and for the response. It exceeds the time that an instance waits for a
/// ring leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs `basalt expel`: asks the first peer that accepts a connection to remove an instance or
/// replica set, prints the response and returns the process's exit status. Once sent, the request
/// is not retried on another peer.
pub fn run(arguments: &ExpelArguments) -> Result<ExitCode> {
    let body = match (arguments.replicaset.clone(), arguments.uuid.or(arguments.instance_uuid)) {
        (Some(name), _) => Body::ExpelReplicaset { request: 1, name },
        (None, Some(uuid)) => Body::Expel { request: 1, uuid, force: arguments.force },
        (None, None) => bail!("an instance UUID or --replicaset is required"),
    };
    let secrets = secret::read_for_command(&arguments.cluster.cluster_secret_file)?;
    let (mut client, peer) = peer_failover::try_each(&arguments.cluster.peer, |peer| {
        Ok((PeerClient::connect(peer, REQUEST_TIMEOUT, &secrets)?, peer.to_owned()))
    })?;
    client.send(&Msg { cluster: 0, body })?;
    match client.receive::<Msg>(REQUEST_TIMEOUT)?.body {
        Body::ExpelReply { outcome: Ok(text), .. } => {
            print_stdout(&format!("{text}\n"));
            Ok(ExitCode::SUCCESS)
        }
        Body::ExpelReply { outcome: Err(error), .. } => match &error.fields.hint {
            Some(hint) => bail!("{}. {}", error.message, hint.trim_end_matches('.')),
            None => bail!("{}", error.message),
        },
        other => bail!("unexpected response from {peer}: {other:?}"),
    }
}
