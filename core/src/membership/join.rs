//! The client side of joining a cluster.

use std::collections::BTreeMap;

use basalt_runtime::{Lane, PeerAddr, StopReason};

use super::boot_error::BootError;
use super::discovery::WARNING_PERIOD;
use super::identity::Identity;
use super::phase::Phase;
use crate::config::Config;
use crate::rpc::message::{Body, Join, JoinReply};
use crate::state::{InstanceHandle, State};

/// The maximum number of unprocessed join replies to buffer.
const JOIN_REPLIES_MAX: usize = 16;

/// Sends join requests to the peers in round-robin order until the cluster admits this instance as
/// `uuid`, and returns the assigned identity. `replaces` is the instance's previous UUID, if it
/// lost its data. Fails only if the cluster refuses permanently.
pub async fn join(
    instance: &InstanceHandle,
    uuid: uuid::Uuid,
    replaces: Option<uuid::Uuid>,
) -> Result<Identity, BootError> {
    let (request, peers) = {
        let mut state = instance.borrow_mut();
        state.phase = Phase::Joining;
        if !state.has_configured_peers() {
            basalt_runtime::sometimes!("boot: peers known only from the members file");
        }
        (join_request(&state.config, uuid, replaces), state.join_candidates())
    };
    let mut next = 0;
    let mut redirect: Option<String> = None;
    let mut progress = JoinProgress::default();
    let mut last_warning = instance.borrow().now.mono;
    loop {
        let address = redirect.take().unwrap_or_else(|| {
            next += 1;
            peers[(next - 1) % peers.len()].clone()
        });
        let now = instance.borrow().now.mono;
        if next <= peers.len() {
            tracing::info!(peer = address, "requesting to join");
        } else if now.since(last_warning) >= WARNING_PERIOD {
            last_warning = now;
            tracing::warn!("{progress}");
        }
        progress.0.entry(address.clone()).or_insert_with(|| "does not answer".to_owned());
        let pause = {
            let mut state = instance.borrow_mut();
            state.membership.join_replies.clear();
            let to = PeerAddr::new(address.as_str());
            state.send(to, Lane::Fast, Body::Join(Box::new(request.clone())));
            let at = state.now.mono + state.config.times.join_retry;
            state.sleep_until(at)
        };
        pause.await;
        let replies = std::mem::take(&mut instance.borrow_mut().membership.join_replies);
        for reply in replies {
            match reply {
                JoinReply::Accepted { uuid, .. } if uuid != request.uuid => {
                    tracing::warn!("dropped a stale reply to an earlier join request");
                }
                JoinReply::Accepted {
                    cluster,
                    uuid,
                    id,
                    name,
                    group,
                    ring_founder,
                    group_founder,
                    addresses,
                } => {
                    for (id, address) in addresses {
                        instance.borrow_mut().learn_address(id, &PeerAddr::new(address));
                    }
                    return Ok(Identity {
                        cluster,
                        uuid,
                        id,
                        group,
                        ring_founder,
                        group_founder,
                        name,
                    });
                }
                JoinReply::Redirect(leader) => {
                    let reason = match &leader {
                        Some(leader) => format!("redirects to {leader}"),
                        None => "belongs to a cluster without a majority (see `basalt recover` if \
                                 the data of its other instances is lost)"
                            .to_owned(),
                    };
                    progress.0.insert(address.clone(), reason);
                    redirect = leader;
                }
                JoinReply::RetryLater(reason) => {
                    progress.0.insert(address.clone(), format!("says \"{reason}\""));
                }
                JoinReply::Refused(reason) => {
                    return Err(BootError::Stop(StopReason::Rejected(reason)));
                }
            }
        }
    }
}

/// The latest result of a join request to each peer address, for the periodic warning.
#[derive(Debug, Default)]
struct JoinProgress(BTreeMap<String, String>);

impl std::fmt::Display for JoinProgress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("no cluster has accepted this instance yet")?;
        for (address, status) in &self.0 {
            write!(f, "; {address} {status}")?;
        }
        f.write_str("; --peer must list a running member of the cluster")
    }
}

fn join_request(config: &Config, uuid: uuid::Uuid, replaces: Option<uuid::Uuid>) -> Join {
    Join {
        uuid,
        address: config.address.clone(),
        pg_address: config.pg_address.clone(),
        http_address: config.http_address.clone(),
        name: config.instance_name.clone(),
        replicaset: config.replicaset_name.clone(),
        tier: config.tier.clone(),
        tiers: config.tiers.clone(),
        failure_domain: config.failure_domain.clone().into_iter().collect(),
        version: env!("CARGO_PKG_VERSION").into(),
        formats: config.formats,
        cluster_name: config.cluster_name.clone(),
        replaces,
    }
}

impl State {
    /// Returns the reason that the request `join` must be retried later, for use while this
    /// instance is not yet a cluster member itself and so cannot admit others.
    pub fn join_deferral_reason(&self, join: &Join) -> &'static str {
        if join.address == self.config.address {
            "the peer address is the joining instance's own"
        } else if self.phase == Phase::Joining {
            "the peer is also waiting to join a cluster"
        } else {
            "the peer is starting up"
        }
    }

    /// Buffers a reply to this instance's join request. Replies that arrive after joining are
    /// dropped.
    pub fn on_join_reply(&mut self, reply: JoinReply) {
        if self.phase == Phase::Joining && self.membership.join_replies.len() < JOIN_REPLIES_MAX {
            self.membership.join_replies.push(reply);
        }
    }
}
