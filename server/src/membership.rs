//! The commands that maintain a cluster's members: `basalt expel`, `promote`, `set-weight`,
//! `move`, `recover` and `verify`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use basalt_core::base::BucketId;
use basalt_core::message::{Body, Msg};
use basalt_core::{Control, MoveSubject};
use basalt_net::peer_client::PeerClient;

use crate::arguments::{
    ClusterArguments, ExpelArguments, MoveArguments, PromoteArguments, RecoverArguments,
    SetWeightArguments,
};
use crate::{peer_failover, print_stderr, print_stdout, secret, tls};

/// Timeout for connecting and for the response. It exceeds the time that an instance waits for a
/// ring leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for the response to `basalt verify`, which reads all data.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Runs `basalt expel`, which removes an instance or a replica set.
pub fn expel(arguments: &ExpelArguments) -> Result<ExitCode> {
    let body = match (arguments.replicaset.clone(), arguments.uuid.or(arguments.instance_uuid)) {
        (Some(name), _) => Body::ExpelReplicaset { request: 1, name, force: arguments.force },
        (None, Some(uuid)) => Body::Expel { request: 1, uuid, force: arguments.force },
        (None, None) => bail!("an instance UUID or --replicaset is required"),
    };
    send_command(&arguments.cluster, body)
}

/// Runs `basalt promote`, which transfers the leadership of a replica set.
pub fn promote(PromoteArguments { instance, cluster }: PromoteArguments) -> Result<ExitCode> {
    send_command(&cluster, Body::Control { request: 1, command: Control::Promote { instance } })
}

/// Runs `basalt set-weight`, after which the governor moves buckets.
pub fn set_weight(arguments: SetWeightArguments) -> Result<ExitCode> {
    let SetWeightArguments { replicaset, weight, cluster } = arguments;
    let command = Control::SetWeight { replicaset, weight };
    send_command(&cluster, Body::Control { request: 1, command })
}

/// Runs `basalt move`, which pins a bucket or a home to a replica set, or unpins it.
pub fn move_buckets(arguments: MoveArguments) -> Result<ExitCode> {
    let MoveArguments { bucket, database, to, unpin, cluster } = arguments;
    let subject = match (bucket, database) {
        (Some(bucket), _) => MoveSubject::Bucket(BucketId(bucket)),
        (None, Some(database)) => MoveSubject::Home(database),
        (None, None) => bail!("--bucket or --database is required"),
    };
    let command = Control::Move { subject, to: to.filter(|_| !unpin) };
    send_command(&cluster, Body::Control { request: 1, command })
}

/// Runs `basalt recover`, which prints or applies a plan for the groups that have lost their
/// quorum.
pub fn recover(arguments: &RecoverArguments) -> Result<ExitCode> {
    let (replicasets, plan) = (arguments.give_up.clone(), arguments.apply.clone());
    let body = if replicasets.is_empty() {
        Body::Recover { request: 1, plan }
    } else {
        Body::Control { request: 1, command: Control::GiveUp { replicasets, plan } }
    };
    send_command(&arguments.cluster, body)
}

/// Runs `basalt verify`, which fails unless all data was read and no damage was found.
pub fn verify(cluster: &ClusterArguments) -> Result<ExitCode> {
    send_command(cluster, Body::Verify { request: 1 })
}

/// Sends `body` to the first peer that accepts a connection, prints the response and returns the
/// process's exit status. Once sent, the request is not retried on another peer.
pub fn send_command(cluster: &ClusterArguments, body: Body) -> Result<ExitCode> {
    let secrets = secret::read_for_command(cluster)?;
    let tls = tls::load_for_command(cluster.tls_ca.as_deref())?;
    let (mut client, peer) = peer_failover::try_each(&cluster.peer, |peer| {
        Ok((PeerClient::connect(peer, REQUEST_TIMEOUT, &secrets, tls.as_ref())?, peer.to_owned()))
    })?;
    let is_verify = matches!(body, Body::Verify { .. });
    let timeout = if is_verify { VERIFY_TIMEOUT } else { REQUEST_TIMEOUT };
    client.send(&Msg::new(0, body))?;
    match client.receive::<Msg>(timeout)?.into_body() {
        Body::CommandReply { outcome: Ok(text), .. } => {
            print_stdout(&format!("{text}\n"));
            Ok(ExitCode::SUCCESS)
        }
        // The report has one line per finding. An error would be printed as a single line.
        Body::CommandReply { outcome: Err(error), .. } if is_verify => {
            print_stderr(&format!("basalt: {}\n", error.message));
            Ok(ExitCode::FAILURE)
        }
        Body::CommandReply { outcome: Err(error), .. } => match &error.fields.hint {
            Some(hint) => bail!("{}. {}", error.message, hint.trim_end_matches('.')),
            None => bail!("{}", error.message),
        },
        other => bail!("unexpected response from {peer}: {other:?}"),
    }
}
