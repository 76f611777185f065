//! The client side of joining a cluster.
//!
//! New instances with identical settings would wait for each other. The first in their common list
//! of peers therefore bootstraps the cluster, once every other one has answered that it is new too.
//! A majority would not do, because the silent peer may be the one that has the data.

pub mod format4;

use std::collections::{BTreeMap, BTreeSet};

use basalt_runtime::{Lane, PeerAddr, StopReason};

use super::boot_error::BootError;
use super::peer_file_update::has_configured_peers;
use super::state::MembershipState;
use super::state::discovery::WARNING_PERIOD;
use crate::context::env::Env;
use crate::context::state::InstanceHandle;
use crate::foundations::config::Config;
use crate::foundations::identity::Identity;
use crate::foundations::message::{Body, Join, JoinReply};
use crate::foundations::phase::Phase;

/// The maximum number of unprocessed join replies to buffer.
const JOIN_REPLIES_MAX: usize = 16;

/// Sends join requests to the peers in round-robin order until the cluster admits this instance as
/// `uuid`, and returns the assigned identity. `replaces` is the instance's previous UUID, if it
/// lost its data. Returns `None` if this instance is to bootstrap the cluster instead. Fails only
/// if the cluster refuses permanently.
pub async fn join(
    instance: &InstanceHandle,
    uuid: uuid::Uuid,
    replaces: Option<uuid::Uuid>,
) -> Result<Option<Identity>, BootError> {
    let peers = {
        let mut state = instance.borrow_mut();
        state.env.phase = Phase::Joining;
        if !has_configured_peers(&state.env) {
            basalt_runtime::sometimes!("boot: peers known only from the members file");
        }
        state.membership.join_request = Some(join_request(&state.env.config, uuid, replaces));
        state.membership.join_candidates(&state.env)
    };
    let mut next = 0;
    let mut redirect: Option<String> = None;
    let mut progress = JoinProgress::default();
    let mut last_warning = instance.borrow().env.now.mono;
    // The peers that have reported in this round of requests that they are new.
    let mut new_peers = BTreeSet::new();
    loop {
        let address = redirect.take().unwrap_or_else(|| {
            if next % peers.len() == 0 {
                new_peers.clear();
            }
            next += 1;
            peers[(next - 1) % peers.len()].clone()
        });
        let now = instance.borrow().env.now.mono;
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
            let request = state.membership.join_request.clone().expect("it is set above");
            state.send(to, Lane::Fast, Body::Join(Box::new(request)));
            let at = state.env.now.mono + state.env.config.times.join_retry;
            state.env.sleep_until(at)
        };
        pause.await;
        let replies = std::mem::take(&mut instance.borrow_mut().membership.join_replies);
        for reply in replies {
            match reply {
                JoinReply::Accepted { uuid: accepted, .. } if accepted != uuid => {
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
                        instance.borrow_mut().rpc.learn_address(id, &PeerAddr::new(address));
                    }
                    return Ok(Some(Identity {
                        cluster,
                        uuid,
                        id,
                        group,
                        ring_founder,
                        group_founder,
                        name,
                        detachment: None,
                    }));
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
                JoinReply::SendChoices => {}
                JoinReply::Unjoined { uuid: asking, address, peers: listed } => {
                    let is_same_list = listed == instance.borrow().env.config.peers;
                    let other_list =
                        if is_same_list { "" } else { ", with a different --peer list" };
                    if let Some(status) = progress.0.get_mut(&address) {
                        *status = format!("is also waiting to join a cluster{other_list}");
                    }
                    new_peers.extend((is_same_list && asking == uuid).then_some(address));
                }
                JoinReply::Refused(reason) => {
                    return Err(BootError::Stop(StopReason::Rejected(reason)));
                }
            }
        }
        let may_found = {
            let state = &*instance.borrow();
            state.membership.may_found_cluster(&state.env)
        };
        if may_found && peers.iter().all(|peer| new_peers.contains(peer)) {
            basalt_runtime::sometimes!("boot: new peers agree on a founder");
            tracing::info!("all peers are new: bootstrapping a cluster");
            instance.borrow_mut().env.phase = Phase::Booting;
            return Ok(None);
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
        f.write_str("; --peer must list a running member of the cluster, or be the same list of their advertised \
             addresses on all instances of a new one")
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
        choices: None,
    }
}

impl MembershipState {
    /// Returns whether this instance is new, and is the first of its own peers.
    fn may_found_cluster(&self, env: &Env) -> bool {
        self.is_new && env.config.peers.first() == Some(&env.config.address)
    }

    /// Returns the reply to the request `join` while this instance is not yet a cluster member
    /// itself and so cannot admit others.
    pub fn defer_join(&self, env: &Env, join: &Join) -> JoinReply {
        let reason = if join.address == env.config.address {
            "the peer address is the joining instance's own"
        } else if env.phase != Phase::Joining || env.identity.is_some() {
            "the peer is starting up"
        } else if self.is_new {
            let (address, peers) = (env.config.address.clone(), env.config.peers.clone());
            return JoinReply::Unjoined { uuid: join.uuid, address, peers };
        } else {
            "the peer has lost its data, and is waiting to rejoin its cluster"
        };
        JoinReply::RetryLater(reason.into())
    }

    /// Buffers a reply to this instance's join request. Replies that arrive after joining are
    /// dropped.
    pub fn on_join_reply(&mut self, env: &Env, reply: JoinReply) {
        if env.phase == Phase::Joining && self.join_replies.len() < JOIN_REPLIES_MAX {
            self.join_replies.push(reply);
        }
    }
}
