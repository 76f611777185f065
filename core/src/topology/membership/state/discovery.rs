//! Peer discovery after address changes, and diagnostics for groups without a quorum.
//!
//! An instance reaches a peer at the address recorded in the ring, or at the address from which the
//! peer last sent a message. If several instances restart at new addresses, both can be wrong for
//! all of them, and only `--peer` remains:
//!
//! ```text
//!   n2, without a leader            the instance at one of its --peer addresses
//!        Report ─────────────────────►  learns n2's address (`RpcState::accept_sender`)
//!        ◄───────────────────── Hello   sends its own address, and those of the peers that n2 misses
//! ```
//! One correct address is therefore enough to reconnect many instances. Once there is a leader, the
//! new addresses are written to the ring.
//!
//! An address may belong to another cluster, or to an instance that has not joined one. Such an
//! instance replies to a report with [`Body::UnknownPeer`]. While a group has no leader, a warning
//! is logged every [`WARNING_PERIOD`] with the unreachable voters, the peers' replies and the
//! suggested remedy.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId};
use basalt_consensus::group::Group;
use basalt_runtime::{Lane, PeerAddr};

use super::MembershipState;
use super::discovery_state::UnknownPeer;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::transport::state::RpcState;
use crate::foundations::message::{Body, Hello};

/// How long a group may be leaderless before a warning is logged. A normal election finishes
/// sooner.
const LEADERLESS_WARNING_DELAY: Duration = Duration::from_secs(5);
/// The minimum interval between repeated warnings.
pub const WARNING_PERIOD: Duration = Duration::from_secs(10);
/// The maximum number of foreign peer addresses to remember. It exceeds any realistic `--peer`
/// list.
const UNKNOWN_PEERS_MAX: usize = 64;

/// The interval at which the ring leader sends its address to instances that have not found it.
const GREETING_PERIOD: Duration = Duration::from_secs(2);

/// A voter of a leaderless group, as shown in diagnostics.
pub struct Voter {
    /// The voter's name and address, if known.
    pub name: String,
    /// Whether this instance reaches the voter.
    pub is_reachable: bool,
}

/// A diagnosis of why a Raft group has no leader, from one member's point of view.
pub struct LeaderlessDiagnosis {
    /// The group's display name: `the ring` or `replica set N`.
    pub group: String,
    /// The group's voters.
    pub voters: Vec<Voter>,
    /// Each `--peer` address, with a description of its status.
    pub peers: Vec<(String, String)>,
}

impl std::fmt::Display for LeaderlessDiagnosis {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (reachable, all) =
            (self.voters.iter().filter(|v| v.is_reachable).count(), self.voters.len());
        let needed = all / 2 + 1;
        write!(
            f,
            "{} has no leader: this instance reaches {reachable} of {all} voters",
            self.group
        )?;
        if reachable < needed {
            write!(f, " and {needed} are needed")?;
        }
        let missing = self.voters.iter().filter(|v| !v.is_reachable).map(|v| v.name.as_str());
        let missing: Vec<&str> = missing.collect();
        if !missing.is_empty() {
            write!(f, "; missing: {}", missing.join(", "))?;
        }
        for (address, status) in &self.peers {
            write!(f, "; --peer {address} {status}")?;
        }
        f.write_str(if reachable < needed {
            "; start the missing instances, and if their addresses have changed, restart one side with --peer \
             HOST:PORT of the other; if their data is lost, run `basalt recover`"
        } else {
            "; an election is under way"
        })
    }
}

/// Returns the leader of the ring or of the local replica set, if this instance cannot exchange
/// messages with it. A leader's heartbeats keep it known even if no message to it arrives.
pub fn unreachable_leader(replicas: &Replicas, rpc: &RpcState) -> Option<InstanceId> {
    let groups = [GroupId::RING, replicas.own_group()];
    let mut leaders = groups.into_iter().filter_map(|group| replicas.leader_of(group));
    leaders.find(|leader| rpc.reachability.is_cut_off_from(*leader))
}

impl MembershipState {
    /// Sends the ring leader's address to the admitted instances that remain outside the ring.
    ///
    /// An instance is added to the ring after it has reported to the leader. Until then, it knows
    /// only the addresses from the time of its admission, which may not include the current leader.
    pub fn greet_new_instances(&mut self, env: &mut Env, replicas: &Replicas, rpc: &mut RpcState) {
        let (own_id, now) = (env.instance_id(), env.now.mono);
        let discovery = &mut self.discovery;
        let is_due = now >= discovery.next_greeting;
        let Some(ring) = replicas.ring.as_ref().filter(|ring| is_due && ring.group.is_leader())
        else {
            return;
        };
        let inside: BTreeSet<_> = ring.group.membership().members().collect();
        let admitted = ring.state.instances.values().filter(|instance| instance.is_member());
        let outside: BTreeSet<_> =
            admitted.map(|i| i.id).filter(|id| !inside.contains(id)).collect();
        let overdue = &outside & &discovery.outside_ring;
        (discovery.outside_ring, discovery.next_greeting) = (outside, now + GREETING_PERIOD);
        for to in overdue {
            let Some(address) = rpc.address_of(replicas, to) else { continue };
            let hello = Hello {
                from: own_id,
                to,
                is_watching: false,
                hears_recipient: rpc.reachability.hears(to),
                suspects: Vec::new(),
                reached: Vec::new(),
                boot: Some(rpc.own_boot()),
                memory: None,
            };
            rpc.send(env, replicas, address, Lane::Fast, Body::Hello(hello));
        }
    }

    /// Logs a periodic warning while this instance has lacked a usable leader for too long.
    pub fn warn_if_leaderless(&mut self, env: &Env, replicas: &Replicas, rpc: &RpcState) {
        let now = env.now.mono;
        let Some(diagnosis) = self.diagnose_leaderless(env, replicas, rpc) else {
            self.discovery.leaderless_since = None;
            self.discovery.unknown_peers.clear();
            return;
        };
        let since = *self.discovery.leaderless_since.get_or_insert(now);
        if now.since(since) >= LEADERLESS_WARNING_DELAY && now >= self.discovery.next_warning {
            self.discovery.next_warning = now + WARNING_PERIOD;
            basalt_runtime::sometimes!("discovery: leaderless warning logged");
            tracing::warn!("{diagnosis}");
        }
    }

    /// Returns a diagnosis if this instance knows no leader of the ring or of its replica set, or
    /// cannot reach one that it knows.
    pub fn diagnose_leaderless(
        &self,
        env: &Env,
        replicas: &Replicas,
        rpc: &RpcState,
    ) -> Option<String> {
        let groups =
            [replicas.ring.as_ref().map(|r| &r.group), replicas.shard.as_ref().map(|s| &s.group)];
        if let Some(group) = groups.into_iter().flatten().find(|group| group.leader().is_none()) {
            return Some(self.diagnose_group(env, replicas, rpc, group).to_string());
        }
        let leader =
            replicas.ring.as_ref()?.state.instances.get(&unreachable_leader(replicas, rpc)?)?;
        Some(format!(
            "this instance cannot reach the leader {} at {}, directly or through another instance; \
             check that both can open connections to each other",
            leader.name, leader.endpoints.peer
        ))
    }

    fn diagnose_group(
        &self,
        env: &Env,
        replicas: &Replicas,
        rpc: &RpcState,
        group: &Group,
    ) -> LeaderlessDiagnosis {
        let instances = replicas.ring.as_ref().map(|ring| &ring.state.instances);
        let voters = group.membership().voters.iter().map(|voter| {
            let id = &voter.host();
            let known = instances.and_then(|instances| instances.get(id));
            let name = known.map_or_else(|| format!("instance {id}"), |i| i.name.clone());
            let at = rpc
                .address_of(replicas, *id)
                .map_or_else(String::new, |at| format!(" at {}", at.0));
            let is_reachable = *id == env.instance_id() || rpc.reachability.hears(*id);
            Voter { name: format!("{name}{at}"), is_reachable }
        });
        let others = env.config.peers.iter().filter(|peer| **peer != env.config.address);
        LeaderlessDiagnosis {
            group: match group.id() {
                GroupId::RING => "the ring".to_owned(),
                id => format!("replica set {id}"),
            },
            voters: voters.collect(),
            peers: others
                .map(|peer| (peer.clone(), self.describe_peer(replicas, rpc, peer)))
                .collect(),
        }
    }

    fn describe_peer(&self, replicas: &Replicas, rpc: &RpcState, peer: &str) -> String {
        let address = PeerAddr::new(peer);
        let member = rpc.instance_at(replicas, &address).filter(|id| rpc.reachability.hears(*id));
        match (member, self.discovery.unknown_peers.get(&address)) {
            (Some(_), _) => "answers".to_owned(),
            (None, Some(unknown_peer)) => unknown_peer.to_string(),
            (None, None) => "does not answer".to_owned(),
        }
    }

    /// Handles a message that does not belong to this instance's cluster, or that arrives before it
    /// has joined one. `cluster` is the cluster tag in the message, or 0 if the sender has none. If
    /// the message is a status report, tells the sender that it has the wrong address.
    pub fn handle_foreign_message(
        &mut self,
        env: &mut Env,
        replicas: &Replicas,
        rpc: &mut RpcState,
        from: PeerAddr,
        cluster: u64,
        body: &Body,
    ) {
        let is_member = env.identity.is_some();
        if is_member && cluster != 0 && env.now.mono >= self.discovery.next_foreign_warning {
            self.discovery.next_foreign_warning = env.now.mono + WARNING_PERIOD;
            tracing::warn!(from = %from.0, "dropping messages from another cluster");
        }
        if cluster == 0 || !matches!(body, Body::Report(_)) {
            return;
        }
        let own = replicas.ring.as_ref().and_then(|ring| ring.state.cluster.as_ref());
        let own = own.map(|cluster| cluster.name.clone());
        if own.is_some() || !is_member {
            rpc.send(env, replicas, from, Lane::Fast, Body::UnknownPeer { cluster: own });
        }
    }

    /// Records that the peer at `from` belongs to another cluster, or to none if `cluster` is
    /// `None`.
    pub fn record_unknown_peer(&mut self, from: PeerAddr, cluster: Option<String>) {
        let unknown_peers = &mut self.discovery.unknown_peers;
        if unknown_peers.len() < UNKNOWN_PEERS_MAX || unknown_peers.contains_key(&from) {
            let unknown_peer = cluster.map_or(UnknownPeer::NotJoined, UnknownPeer::OtherCluster);
            unknown_peers.insert(from, unknown_peer);
        }
    }
}
