//! What is asked of all instances: whether they have applied the ring's log, above all, so that a client that heard of a
//! change finds it wherever it connects.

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

/// Between two looks at who is online and has not said that it has a change.
const EVERYONE_ROUND: Duration = Duration::from_secs(1);

/// The members that are online, but for this one.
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

/// Asks each of these instances the same, and waits for all of their answers.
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

/// How long the other instances may take to tell their sessions of a notification.
const NOTIFY_PATIENCE: Duration = Duration::from_secs(1);
/// Texts of notifications that are sent at once.
const NOTIFY_BYTES: usize = 4 << 20;

/// Tells the sessions of all instances that listen. Waits for the others, so that notifications of a session arrive in their
/// order.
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

/// Asks these whether they have applied the ring up to `index`, and waits for all of their answers. Gives
/// those that did not say by `deadline` that they have, or cannot be asked.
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

/// Waits until every instance that is online has applied the ring as far as this one has, so that a
/// client that heard of a change finds it wherever it connects. An instance that does not answer by
/// `deadline` is about to be called offline.
pub async fn everyone_reached(me: &Shared, deadline: Mono) {
    let index = ring_applied(me);
    let others = others_online(me);
    who_is_late(me, index, &others, deadline).await;
}

/// As [`everyone_reached`], but asks again until `deadline`, each instance until it says once that it is as
/// far as this one was at the beginning: gives the names of those that are online and did not.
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
        // Who cannot be reached at all is known at once.
        let round = me.borrow_mut().sleep_until(until);
        round.await;
        if me.borrow().now.mono >= deadline {
            return names(me, &(&late & &others_online(me)));
        }
    }
}

/// Waits until a schema change is in force where `WAIT APPLIED` says; a warning where it may not be.
/// Where the statement says nothing, the others are waited for until `soon`.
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
    Some(format!("the change is made, but not every instance has it {why}"))
}

fn ring_applied(me: &Shared) -> LogIndex {
    me.borrow().ring.as_ref().map_or(LogIndex(0), |ring| ring.applied)
}
