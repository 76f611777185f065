//! Asks to be taken into a cluster.

use std::collections::BTreeMap;

use basalt_runtime::{Lane, PeerAddr, StopReason};

use super::boot_error::Failure;
use super::discovery::WARNING_PERIOD;
use super::identity::Identity;
use super::phase::Phase;
use crate::config::Config;
use crate::rpc::message::{Body, Join, JoinReply};
use crate::state::{Shared, State};

/// Answers to a request to join that wait to be read, at most.
const JOIN_REPLIES_MAX: usize = 16;

/// Asks the peers, in turn, until one of them makes this instance a member under `uuid`, in the place of the one
/// it was before, if any.
pub async fn join(
    me: &Shared,
    uuid: uuid::Uuid,
    replaces: Option<uuid::Uuid>,
) -> Result<Identity, Failure> {
    let (request, peers) = {
        let mut state = me.borrow_mut();
        state.phase = Phase::Joining;
        if !state.is_told_of_others() {
            basalt_runtime::sometimes!("boot: the others are known from the list of members only");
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
            tracing::info!(peer = address, "asking to join");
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
                    tracing::warn!("a late answer to an earlier request to join was dropped");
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
                        Some(leader) => format!("says that {leader} decides"),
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

/// What each of those that were asked to take this instance in said last, by address.
#[derive(Debug, Default)]
struct Answers(BTreeMap<String, String>);

impl std::fmt::Display for Answers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("no cluster has taken this instance in yet")?;
        for (address, answer) in &self.0 {
            write!(f, "; {address} {answer}")?;
        }
        f.write_str(
            "; give --peer HOST:PORT of a running member, or leave --peer out to found a new cluster",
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
    /// What to answer to who wants to join, while this instance has no identity itself.
    pub fn why_nobody_joins_here(&self, join: &Join) -> &'static str {
        if join.address == self.config.address {
            "you ask yourself"
        } else if self.phase == Phase::Joining {
            "I am waiting to join a cluster, too"
        } else {
            "I am starting up"
        }
    }

    /// Takes an answer to this instance's request to join; later ones are of no use.
    pub fn join_replied(&mut self, reply: JoinReply) {
        if self.phase == Phase::Joining && self.join_replies.len() < JOIN_REPLIES_MAX {
            self.join_replies.push(reply);
        }
    }
}
