//! Delivery of `NOTIFY` to the instances that have an [`interest`] in its channel.
//!
//! Notifications are not logged, so a failure can lose them. A client learns that it must poll
//! again only from a closed connection, so listeners that may have missed one are terminated:
//!
//! - If an instance does not acknowledge a notification, the sender keeps reporting the loss to it
//!   until it acknowledges that.
//! - A sender that stops takes its undelivered notifications and loss reports with it. It therefore
//!   registers in the ring as a *notifier* before a transaction can notify, and withdraws once it
//!   has nothing left to deliver. A notifier reports a loss when it restarts, and every instance
//!   terminates its listeners when a notifier stays offline.
//! - An instance that has no ring leader for long cannot learn of that, and terminates them too.

pub mod interest;
pub mod state;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex, SqlError, SqlResult, SqlState};
use basalt_cluster::RingEntry;
use basalt_runtime::Mono;
use basalt_session::{Channels, Interrupt, Notification};

use self::interest::other_member_ids;
use self::state::NotificationDelivery;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::context::state::{InstanceHandle, State};
use crate::context::transport::pending_requests::RpcOutcome;
use crate::foundations::errors::no_leader;
use crate::foundations::message::{RequestKind, ResponseKind, format4};
use crate::services::rpc::broadcast::{broadcast, online_peers};
use crate::services::rpc::client::call_leader;
use crate::services::rpc::propose::propose;

/// The timeout for delivering a batch of notifications, or a loss report, to the other instances.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// The target size of a batch of notifications, in bytes.
const NOTIFY_BATCH_BYTES: usize = 4 << 20;
/// How long an instance stays a notifier after the last of its notifying sessions has ended.
const NOTIFIER_LINGER: Duration = Duration::from_secs(10);
/// How long a notifier may be offline before listeners are terminated. An instance that shuts down
/// withdraws within this time.
const OFFLINE_GRACE: Duration = Duration::from_secs(3);

/// Allows the session that owns `channels` to notify. Unless this instance is a notifier already,
/// registers it in the ring.
///
/// # Errors
/// `57P03` if the ring has no leader, the error of `interrupt`, or [`SqlError::needs_session`] for
/// the copy of a session, whose own instance sends the notifications.
pub async fn admit_sender(
    instance: &InstanceHandle,
    channels: &Channels,
    interrupt: &Interrupt,
) -> SqlResult<()> {
    if channels.is_remote() {
        return Err(SqlError::needs_session());
    }
    let (id, deadline, permit) = {
        let state = &mut *instance.borrow_mut();
        state.notifications.check_predecessor(&state.env, &state.replicas);
        (
            state.env.instance_id(),
            state.env.leader_wait_deadline(),
            state.notifications.permit.clone(),
        )
    };
    while !instance.borrow().notifications.is_registered {
        let added = propose(instance, interrupt, &RingEntry::AddNotifier { id }, deadline).await;
        interrupt.check()?;
        match added {
            Ok(_) => instance.borrow_mut().notifications.is_registered = true,
            Err(error) if error.state != SqlState::TransactionResolutionUnknown => {
                return Err(error);
            }
            Err(_) if instance.borrow().env.now.mono >= deadline => {
                return Err(no_leader(GroupId::RING));
            }
            Err(_) => {}
        }
    }
    channels.permit.replace(Some(permit));
    Ok(())
}

/// Removes this instance from the ring's notifiers if it has nothing left to deliver. This is best
/// effort, because a notifier that stays listed only makes listeners reconnect needlessly.
pub async fn withdraw(instance: &InstanceHandle) {
    let (entry, deadline) = {
        let state = &mut *instance.borrow_mut();
        let Some(since) = notifies_since(&state.env, &state.replicas)
            .filter(|_| state.notifications.has_delivered_all())
        else {
            return;
        };
        state.notifications.is_registered = false;
        let entry = RingEntry::RemoveNotifier { id: state.env.instance_id(), since };
        (entry.encode(), state.env.now.mono + NOTIFY_TIMEOUT / 2)
    };
    // The first request to a leader that has restarted has an unknown outcome.
    let request = RequestKind::Ring { entry };
    let remove = || call_leader(instance, GroupId::RING, request.clone(), deadline);
    if matches!(remove().await, RpcOutcome::Unknown) {
        remove().await;
    }
}

/// Delivers notifications to the listening sessions of all instances. Waits for each batch to be
/// acknowledged, so that a session's notifications arrive in order.
pub async fn notify(instance: &InstanceHandle, notifications: Vec<Notification>) {
    let online = online_peers(instance);
    {
        let state = &mut *instance.borrow_mut();
        state.clients.notify(&notifications);
        let offline = &other_member_ids(&state.env, &state.replicas) - &online;
        state.notifications.missed.extend(offline);
        state.notifications.may_have_sent = true;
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
        deliver_batch(instance, &online, batch).await;
    }
}

/// Sends `notifications` to those of `peers` that may listen on one of their channels.
async fn deliver_batch(
    instance: &InstanceHandle,
    peers: &BTreeSet<InstanceId>,
    notifications: Vec<Notification>,
) {
    let hashes = notifications.iter().map(|one| interest::channel_hash(&one.channel)).collect();
    let (mut recipients, mut asker) = (BTreeSet::new(), None);
    {
        let state = instance.borrow();
        for peer in peers {
            let is_heard = state.notifications.is_heard(*peer, &hashes, state.env.now.mono);
            if is_heard != Some(false) {
                recipients.insert(*peer);
            }
            if is_heard.is_none() && !format4::applies(state.replicas.cluster_format()) {
                asker = Some(state.env.instance_id());
            }
        }
    }
    deliver(instance, &recipients, &RequestKind::Notify { notifications, asker }).await;
}

/// Sends `request` to `peers`, and schedules a loss report for each that does not acknowledge it.
async fn deliver(instance: &InstanceHandle, peers: &BTreeSet<InstanceId>, request: &RequestKind) {
    let (sent, revocations) = {
        let state = instance.borrow();
        (state.env.now.mono, state.notifications.revocations)
    };
    let outcomes = broadcast(instance, peers, request, sent + NOTIFY_TIMEOUT).await;
    let delivery = &mut instance.borrow_mut().notifications;
    for (peer, outcome) in outcomes {
        match outcome {
            RpcOutcome::Response(ResponseKind::Done) => {}
            RpcOutcome::Response(ResponseKind::Channels(hashes)) => {
                delivery.record_answer(peer, hashes, sent, revocations);
            }
            _ => delivery.missed.extend([peer]),
        }
    }
}

/// Terminates the local listeners if another instance may have lost notifications, and sends the
/// loss reports that are due. Runs as part of housekeeping.
pub fn advance(instance: &InstanceHandle) {
    let state = &mut *instance.borrow_mut();
    let now = state.env.now.mono;
    state.notifications.observe_notifiers(&state.env, &state.replicas);
    let has_lost_sender = state.notifications.take_lost_notifier(&state.env);
    if state.notifications.is_isolation_timeout_due(&state.env, &state.replicas) || has_lost_sender
    {
        state.clients.terminate_listeners();
    }
    if state.notifications.is_withdrawal_due(&state.env, &state.replicas) {
        let instance = instance.clone();
        state.env.spawner.spawn(async move { withdraw(&instance).await });
    }
    if state.notifications.missed.is_empty() || now < state.notifications.next_report {
        return;
    }
    let members = other_member_ids(&state.env, &state.replicas);
    let (delivery, reachability) = (&mut state.notifications, &state.rpc.reachability);
    delivery.next_report = now + state.env.config.times.report;
    delivery.missed.retain(|id| members.contains(id));
    let (peers, silent): (BTreeSet<InstanceId>, _) =
        delivery.missed.iter().partition(|id| !reachability.is_silent(**id));
    delivery.missed = silent;
    if !peers.is_empty() {
        let (instance, permit) = (instance.clone(), delivery.permit.clone());
        state.env.spawner.spawn(async move {
            deliver(&instance, &peers, &RequestKind::NotificationsLost).await;
            drop(permit);
        });
    }
}

impl NotificationDelivery {
    /// Returns whether no notification or loss report is pending or can become pending.
    fn has_delivered_all(&self) -> bool {
        self.has_checked_predecessor
            && self.missed.is_empty()
            && Rc::strong_count(&self.permit) == 1
    }

    /// Returns `true` each time that this notifier has had nothing to deliver for a while.
    fn is_withdrawal_due(&mut self, env: &Env, replicas: &Replicas) -> bool {
        let (now, is_idle) = (env.now.mono, self.has_delivered_all());
        let is_due = now >= self.next_withdrawal;
        if is_due || !is_idle {
            self.next_withdrawal = now + NOTIFIER_LINGER;
        }
        is_due && is_idle && notifies_since(env, replicas).is_some()
    }

    /// Schedules loss reports, once per process, unless the ring shows that no earlier process of
    /// this instance stopped as a notifier.
    fn check_predecessor(&mut self, env: &Env, replicas: &Replicas) {
        let is_first = !std::mem::replace(&mut self.has_checked_predecessor, true);
        if is_first && (!replicas.caught_up || notifies_since(env, replicas).is_some()) {
            let others = other_member_ids(env, replicas);
            self.missed.extend(others);
            self.may_have_sent = true;
        }
    }

    /// Updates the known peers and the offline notifiers from the ring.
    fn observe_notifiers(&mut self, env: &Env, replicas: &Replicas) {
        let (own_id, is_current) = (env.instance_id(), replicas.caught_up);
        if is_current {
            self.check_predecessor(env, replicas);
        }
        let Some(ring) = &replicas.ring else { return };
        if std::mem::replace(&mut self.observed_at, ring.applied) == ring.applied {
            return;
        }
        // An instance that is still starting has no listeners that could have missed anything.
        let grace_end = if is_current { env.now.mono + OFFLINE_GRACE } else { Mono::NEVER };
        let instances = &ring.state.instances;
        for id in instances.range(InstanceId(self.newest_peer.0 + 1)..).map(|(id, _)| *id) {
            // The peer may have had listeners before this process learned of it.
            if id != own_id && self.may_have_sent {
                self.missed.insert(id);
            }
            self.newest_peer = id;
        }
        let notifiers = &ring.state.notifiers;
        let is_lost = |id: &&InstanceId| {
            notifiers.contains_key(id) && instances.get(id).is_some_and(|peer| !peer.is_running())
        };
        self.offline_notifiers.retain(|id, _| is_lost(&id));
        for id in notifiers.keys().filter(is_lost).filter(|id| **id != own_id) {
            self.offline_notifiers.entry(*id).or_insert(grace_end);
        }
    }

    /// Returns whether the grace period of an offline notifier has ended since the last call.
    fn take_lost_notifier(&mut self, env: &Env) -> bool {
        let now = env.now.mono;
        let ended = self.offline_notifiers.values_mut().filter(|end| **end <= now);
        ended.map(|end| *end = Mono::NEVER).count() > 0
    }

    /// Returns `true` once per leader wait timeout for as long as the ring has no known leader.
    fn is_isolation_timeout_due(&mut self, env: &Env, replicas: &Replicas) -> bool {
        let (now, timeout) = (env.now.mono, env.config.times.leader_wait_timeout);
        let has_leader = replicas.leader_of(GroupId::RING).is_some();
        let since = &mut self.leaderless_since;
        *since = since.or(Some(now)).filter(|_| !has_leader);
        since.take_if(|since| now.since(*since) >= timeout).is_some()
    }
}

/// Returns the index of the ring entry that made this instance a notifier, if it is one.
fn notifies_since(env: &Env, replicas: &Replicas) -> Option<LogIndex> {
    replicas.ring.as_ref()?.state.notifiers.get(&env.instance_id()).copied()
}

impl State {
    /// Terminates the listeners of all instances, because a transaction that may have committed
    /// could not send its notifications.
    pub fn lose_notifications(&mut self) {
        self.clients.terminate_listeners();
        let others = other_member_ids(&self.env, &self.replicas);
        self.notifications.missed.extend(others);
    }
}
