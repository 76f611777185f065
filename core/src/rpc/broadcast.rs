//! Broadcasts to all online instances: `NOTIFY` delivery, and waiting for catalog changes to
//! propagate, so that a client sees an acknowledged change on any instance that it connects to.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, LogIndex};
use basalt_parser::WaitApplied;
use basalt_runtime::Mono;
use basalt_session::{Interrupt, Notification};

use super::client::ask;
use super::message::{RequestKind, ResponseKind};
use super::pending::Answer;
use crate::state::Shared;
use crate::wait;

/// The interval between polls of the online instances that have not confirmed a catalog change.
const EVERYONE_ROUND: Duration = Duration::from_secs(1);

/// Returns the online members of the cluster, excluding this instance.
pub fn others_online(me: &Shared) -> BTreeSet<InstanceId> {
    let state = me.borrow();
    let Some(ring) = &state.ring else { return BTreeSet::new() };
    let online = ring.state.instances.values().filter(|i| i.is_online() && i.is_member());
    online.map(|instance| instance.id).filter(|id| *id != state.me()).collect()
}

pub fn names(me: &Shared, of: &BTreeSet<InstanceId>) -> Vec<String> {
    let state = me.borrow();
    let Some(ring) = &state.ring else { return Vec::new() };
    let known = ring.state.instances.values().filter(|instance| of.contains(&instance.id));
    known.map(|instance| instance.name.clone()).collect()
}

/// Sends the same request to each of `others` concurrently, and returns the outcome for each.
pub async fn ask_each(
    me: &Shared,
    others: &BTreeSet<InstanceId>,
    what: &RequestKind,
    deadline: Mono,
) -> BTreeMap<InstanceId, Answer> {
    let answers = RefCell::new(BTreeMap::new());
    let ask = async |other| {
        let answer = ask(me, (other, GroupId::RING), what.clone(), deadline).await;
        answers.borrow_mut().insert(other, answer);
    };
    let mut asked: Vec<_> = others.iter().map(|other| Box::pin(ask(*other))).collect();
    poll_fn(|context| {
        asked.retain_mut(|answer| answer.as_mut().poll(context).is_pending());
        if asked.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    drop(asked);
    answers.into_inner()
}

/// The timeout for delivering a batch of notifications to the other instances.
const NOTIFY_PATIENCE: Duration = Duration::from_secs(1);
/// The target size of a batch of notifications, in bytes.
const NOTIFY_BYTES: usize = 4 << 20;

/// Delivers notifications to the listening sessions of all instances. Waits for each batch to be
/// acknowledged, so that a session's notifications arrive in order.
pub async fn notify(me: &Shared, notifications: Vec<Notification>) {
    me.borrow().clients.notify(&notifications);
    let others = others_online(me);
    let mut rest = notifications.into_iter().peekable();
    while !others.is_empty() && rest.peek().is_some() {
        let mut bytes = 0;
        let mut portion = Vec::new();
        while bytes < NOTIFY_BYTES
            && let Some(notification) = rest.next()
        {
            let Notification { channel, payload, .. } = &notification;
            bytes += size_of::<Notification>() + channel.len() + payload.len();
            portion.push(notification);
        }
        let deadline = me.borrow().now.mono + NOTIFY_PATIENCE;
        ask_each(me, &others, &RequestKind::Notify(portion), deadline).await;
    }
}

/// Waits for each of `others` to confirm that it has applied the ring log up to `index`. Returns
/// the instances that are unreachable or did not confirm by `deadline`.
pub async fn who_is_late(
    me: &Shared,
    index: LogIndex,
    others: &BTreeSet<InstanceId>,
    deadline: Mono,
) -> BTreeSet<InstanceId> {
    let answers = ask_each(me, others, &RequestKind::RingReached { index }, deadline).await;
    let is_late = |answer: &Answer| !matches!(answer, Answer::Response(ResponseKind::Done));
    answers.into_iter().filter(|(_, answer)| is_late(answer)).map(|(other, _)| other).collect()
}

/// Waits, on a best-effort basis, until every online instance has applied the ring log as far as
/// this instance has. An instance that does not respond by `deadline` is ignored, because it is
/// about to be marked offline.
pub async fn everyone_reached(me: &Shared, deadline: Mono) {
    let index = ring_applied(me);
    let others = others_online(me);
    who_is_late(me, index, &others, deadline).await;
}

/// Like [`wait_for_propagation`], but retries each instance until it confirms or `deadline` passes.
/// Returns the names of the online instances that did not confirm.
pub async fn everyone_surely_reached(me: &Shared, deadline: Mono) -> Vec<String> {
    let index = ring_applied(me);
    let mut reached = BTreeSet::new();
    loop {
        let until = deadline.min(me.borrow().now.mono + EVERYONE_ROUND);
        let asked = &others_online(me) - &reached;
        let late = who_is_late(me, index, &asked, until).await;
        if late.is_empty() {
            return Vec::new();
        }
        reached.extend(&asked - &late);
        // Requests to unreachable instances fail immediately, so sleep to avoid a busy loop.
        let round = me.borrow_mut().sleep_until(until);
        round.await;
        if me.borrow().now.mono >= deadline {
            return names(me, &(&late & &others_online(me)));
        }
    }
}

/// Waits for a schema change to propagate as its `WAIT APPLIED` option requires. Without the
/// option, waits for the other instances until `soon`. Returns a warning if a global wait ends
/// before every instance has confirmed.
pub async fn in_force(
    me: &Shared,
    interrupt: &Interrupt,
    wait: Option<WaitApplied>,
    soon: Mono,
    deadline: Mono,
) -> Option<String> {
    let late = match wait {
        None => {
            everyone_reached(me, soon).await;
            return None;
        }
        Some(WaitApplied::Locally) => return None,
        Some(WaitApplied::Globally) => everyone_surely_reached(me, deadline),
    };
    let why = match wait::unless_interrupted(interrupt, late).await {
        Some(late) if late.is_empty() => return None,
        Some(late) => format!("in time: {}", late.join(", ")),
        None => "before the statement was interrupted".to_owned(),
    };
    Some(format!("the change is committed, but not every instance applied it {why}"))
}

fn ring_applied(me: &Shared) -> LogIndex {
    me.borrow().ring.as_ref().map_or(LogIndex(0), |ring| ring.applied)
}
