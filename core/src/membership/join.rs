//! The client side of joining a cluster.

use std::collections::BTreeMap;

use basalt_runtime::{Lane, PeerAddr, StopReason};

use super::boot_error::Failure;
use super::discovery::WARNING_PERIOD;
use super::identity::Identity;
use super::phase::Phase;
use crate::config::Config;
use crate::rpc::message::{Body, Join, JoinReply};
use crate::state::{Shared, State};

/// The maximum number of unprocessed join replies to buffer.
const JOIN_REPLIES_MAX: usize = 16;

/// Sends join requests to the peers in round-robin order until the cluster admits this instance as
/// `uuid`, and returns the assigned identity. `replaces` is the instance's previous UUID, if it
/// lost its data. Fails only if the cluster refuses permanently.
pub async fn join(
    me: &Shared,
    uuid: uuid::Uuid,
    replaces: Option<uuid::Uuid>,
) -> Result<Identity, Failure> {
    let (request, peers) = {
        let mut state = me.borrow_mut();
        state.phase = Phase::Joining;
        if !state.is_told_of_others() {
            basalt_runtime::sometimes!("boot: peers known only from the members file");
        }
        (join_request(&state.config, uuid, replaces), state.peers_to_ask())
    };
    let mut next = 0;
    let mut ask: Option<String> = None;
    let mut answers = Answers::default();
    let mut warned = me.borrow().now.mono;
    loop {
        let address = ask.take().unwrap_or_else(|| {
            next += 1;
            peers[(next - 1) % peers.len()].clone()
        });
        let now = me.borrow().now.mono;
        if next <= peers.len() {
            tracing::info!(peer = address, "requesting to join");
        } else if now.since(warned) >= WARNING_PERIOD {
            warned = now;
            tracing::warn!("{answers}");
        }
        answers.0.entry(address.clone()).or_insert_with(|| "does not answer".to_owned());
        let pause = {
            let mut state = me.borrow_mut();
            state.join_replies.clear();
            let to = PeerAddr::new(address.as_str());
            state.send(to, Lane::Fast, Body::Join(Box::new(request.clone())));
            let at = state.now.mono + state.config.times.join_retry;
            state.sleep_until(at)
        };
        pause.await;
        let replies = std::mem::take(&mut me.borrow_mut().join_replies);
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
                        me.borrow_mut().learned(id, &PeerAddr::new(address));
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
                JoinReply::Elsewhere(leader) => {
                    let why = match &leader {
                        Some(leader) => format!("redirects to {leader}"),
                        None => "belongs to a cluster without a majority".to_owned(),
                    };
                    answers.0.insert(address.clone(), why);
                    ask = leader;
                }
                JoinReply::Later(why) => {
                    answers.0.insert(address.clone(), format!("says \"{why}\""));
                }
                JoinReply::Refused(why) => return Err(Failure::Stop(StopReason::Refused(why))),
            }
        }
    }
}

/// The latest result of a join request to each peer address, for the periodic warning.
#[derive(Debug, Default)]
struct Answers(BTreeMap<String, String>);

impl std::fmt::Display for Answers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("no cluster has accepted this instance yet")?;
        for (address, answer) in &self.0 {
            write!(f, "; {address} {answer}")?;
        }
        f.write_str(
            "; pass --peer HOST:PORT of a running member, or omit --peer to bootstrap a new cluster",
        )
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
        failure_domain: config.failure_domain.clone().into_iter().collect(),
        version: env!("CARGO_PKG_VERSION").into(),
        cluster_name: config.cluster_name.clone(),
        replaces,
    }
}

impl State {
    /// Returns the reason to give a joining instance while this instance has no identity itself.
    pub fn why_nobody_joins_here(&self, join: &Join) -> &'static str {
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
    pub fn join_replied(&mut self, reply: JoinReply) {
        if self.phase == Phase::Joining && self.join_replies.len() < JOIN_REPLIES_MAX {
            self.join_replies.push(reply);
        }
    }
}
