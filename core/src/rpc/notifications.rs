//! Delivery of `NOTIFY` to the listeners of all instances.
//!
//! Notifications are not logged, so a failure can lose them. A client learns that it must poll
//! again only from a closed connection, so listeners that may have missed one are terminated:
//!
//! - If an instance does not acknowledge a notification, the sender keeps reporting the loss to it
//!   until it acknowledges that.
//! - A sender that stops takes its undelivered notifications and loss reports with it. It
//!   therefore reports a loss when it restarts, and every instance terminates its listeners when
//!   another goes offline.
//! - An instance that has no ring leader for long cannot learn of that, and terminates them too.

use std::collections::BTreeSet;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId};
use basalt_session::Notification;

use super::broadcast::{broadcast, online_peers};
use super::message::{RequestKind, ResponseKind};
use super::pending_requests::RpcOutcome;
use crate::state::{InstanceHandle, State};

/// The timeout for delivering a batch of notifications, or a loss report, to the other instances.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// The target size of a batch of notifications, in bytes.
const NOTIFY_BATCH_BYTES: usize = 4 << 20;

/// Delivers notifications to the listening sessions of all instances. Waits for each batch to be
/// acknowledged, so that a session's notifications arrive in order.
pub async fn notify(instance: &InstanceHandle, notifications: Vec<Notification>) {
    let online = online_peers(instance);
    {
        let state = &mut *instance.borrow_mut();
        state.clients.notify(&notifications);
        let offline = &state.other_member_ids() - &online;
        state.rpc.notifications.missed.extend(offline);
        state.rpc.notifications.may_have_sent = true;
    }
    let mut rest = notifications.into_iter().peekable();
    while !online.is_empty() && rest.peek().is_some() {
        let mut bytes = 0;
        let mut batch = Vec::new();
        while bytes < NOTIFY_BATCH_BYTES
            && let Some(notification) = rest.next()
        {
            let Notification { channel, payload, .. } = &notification;
            bytes += size_of::<Notification>() + channel.len() + payload.len();
            batch.push(notification);
        }
        deliver(instance, &online, &RequestKind::Notify(batch)).await;
    }
}

/// Sends `request` to `peers`, and schedules a loss report for each that does not acknowledge it.
async fn deliver(instance: &InstanceHandle, peers: &BTreeSet<InstanceId>, request: &RequestKind) {
    let deadline = instance.borrow().now.mono + NOTIFY_TIMEOUT;
    let mut outcomes = broadcast(instance, peers, request, deadline).await;
    outcomes.retain(|_, outcome| !matches!(outcome, RpcOutcome::Response(ResponseKind::Done)));
    instance.borrow_mut().rpc.notifications.missed.extend(outcomes.into_keys());
}

/// Terminates the local listeners if another instance may have lost notifications, and sends the
/// loss reports that are due. Runs as part of housekeeping.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let has_lost_sender = state.observe_senders();
    if state.is_isolation_timeout_due() || has_lost_sender {
        state.clients.terminate_listeners();
    }
    let now = state.now.mono;
    if state.rpc.notifications.missed.is_empty() || now < state.rpc.notifications.next_report {
        return;
    }
    let members = state.other_member_ids();
    let (delivery, reachability) = (&mut state.rpc.notifications, &state.rpc.reachability);
    delivery.next_report = now + state.config.times.report;
    delivery.missed.retain(|id| members.contains(id));
    let (peers, silent): (BTreeSet<InstanceId>, _) =
        delivery.missed.iter().partition(|id| reachability.has_gossip_from(**id));
    delivery.missed = silent;
    if !peers.is_empty() {
        let instance = instance.clone();
        let report =
            async move { deliver(&instance, &peers, &RequestKind::NotificationsLost).await };
        state.spawner.spawn(report);
    }
}

impl State {
    /// Terminates the listeners of all instances, because a transaction that may have committed
    /// could not send its notifications.
    pub fn lose_notifications(&mut self) {
        self.clients.terminate_listeners();
        let others = self.other_member_ids();
        self.rpc.notifications.missed.extend(others);
    }

    fn other_member_ids(&self) -> BTreeSet<InstanceId> {
        let instances = self.ring.iter().flat_map(|ring| ring.state.instances.values());
        let members = instances.filter(|instance| instance.is_member()).map(|instance| instance.id);
        members.filter(|id| *id != self.instance_id()).collect()
    }

    /// Records which other instances are online. Returns whether one has gone offline since the
    /// last call.
    fn observe_senders(&mut self) -> bool {
        let own_id = self.instance_id();
        let (Some(ring), delivery) = (&self.ring, &mut self.rpc.notifications) else {
            return false;
        };
        if std::mem::replace(&mut delivery.observed_at, ring.applied) == ring.applied {
            return false;
        }
        let mut has_lost_sender = false;
        for peer in ring.state.instances.values().filter(|peer| peer.id != own_id) {
            match delivery.is_online.insert(peer.id, peer.is_online()) {
                Some(was_online) => has_lost_sender |= was_online && !peer.is_online(),
                // The peer may have had listeners before this process learned of it.
                None => delivery.missed.extend(delivery.may_have_sent.then_some(peer.id)),
            }
        }
        has_lost_sender
    }

    /// Returns `true` once per leader wait timeout for as long as the ring has no known leader.
    fn is_isolation_timeout_due(&mut self) -> bool {
        let (now, timeout) = (self.now.mono, self.config.times.leader_wait_timeout);
        let has_leader = self.leader_of(GroupId::RING).is_some();
        let since = &mut self.rpc.notifications.leaderless_since;
        *since = since.or(Some(now)).filter(|_| !has_leader);
        since.take_if(|since| now.since(*since) >= timeout).is_some()
    }
}
