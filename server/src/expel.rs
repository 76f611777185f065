//! `basalt expel`: takes an instance or a replica set out of its cluster for good.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use basalt_core::rpc::message::{Body, Msg};
use basalt_net::peer_client::PeerClient;

use crate::arguments::ExpelArguments;
use crate::{peers, say, secret};

/// Longer than an instance waits for a leader of the ring.
const PATIENCE: Duration = Duration::from_secs(15);

/// Asks an instance of the cluster to have another one, or a replica set, expelled. Once one is asked no other is.
pub fn run(arguments: &ExpelArguments) -> Result<ExitCode> {
    let body = match (arguments.replicaset.clone(), arguments.uuid.or(arguments.instance_uuid)) {
        (Some(name), _) => Body::ExpelReplicaset { request: 1, name },
        (None, Some(uuid)) => Body::Expel { request: 1, uuid, force: arguments.force },
        (None, None) => bail!("no UUID is given"),
    };
    let secrets = secret::of_command(&arguments.cluster.cluster_secret_file)?;
    let (mut client, peer) = peers::first_of(&arguments.cluster.peer, |peer| {
        Ok((PeerClient::connect(peer, PATIENCE, &secrets)?, peer.to_owned()))
    })?;
    client.send(&Msg { cluster: 0, body })?;
    match client.receive::<Msg>(PATIENCE)?.body {
        Body::ExpelReply { outcome: Ok(text), .. } => {
            say(&format!("{text}\n"));
            Ok(ExitCode::SUCCESS)
        }
        Body::ExpelReply { outcome: Err(error), .. } => match &error.fields.hint {
            Some(hint) => bail!("{}. {}", error.message, hint.trim_end_matches('.')),
            None => bail!("{}", error.message),
        },
        other => bail!("{peer} answered something else: {other:?}"),
    }
}
