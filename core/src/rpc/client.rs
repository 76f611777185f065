//! The RPC client: requests to a specific instance or to the current leader of a Raft group.
//!
//! A request has one of three outcomes ([`RpcOutcome`]): it got a response, it was definitely not
//! executed and is safe to retry, or its outcome is unknown. A request to the local instance calls
//! its `Handler` directly.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId, SqlError};
use basalt_runtime::{Completion, Lane, Mono};
use basalt_session::Interrupt;
use basalt_shard::transactions::lost;

use super::message::{Body, PartRequest, RequestKind, ResponseKind};
use super::pending::Answer;
use crate::membership::phase::Phase;
use crate::state::Shared;
use crate::wait::{self, RETRY, in_time, pause_for, pause_for_leader};

/// The maximum backoff between retries to a leader that reports that it is not ready yet.
const RETRY_MAX: Duration = Duration::from_millis(320);
/// How long to wait for the response to a canceled request. A stopping instance waits slightly
/// longer than this for the statements that it has interrupted.
const WITHDRAWAL_PATIENCE: Duration = Duration::from_millis(300);

/// Sends a request to the leader of `group`, following redirects and retrying whenever the request
/// was definitely not executed. Returns [`RpcOutcome::NotExecuted`] if `deadline` passes or the
/// instance stops first.
pub async fn ask_leader(me: &Shared, group: GroupId, what: RequestKind, deadline: Mono) -> Answer {
    ask_leader_telling(me, group, what, deadline, &Cell::new(false)).await
}

/// Like [`call_leader`], but sets `sent` whenever a leader may be executing the request, so that a
/// caller that drops the future knows whether the outcome is ambiguous.
pub async fn ask_leader_telling(
    me: &Shared,
    group: GroupId,
    what: RequestKind,
    deadline: Mono,
    sent: &Cell<bool>,
) -> Answer {
    let mut hint = None;
    let mut retry = RETRY;
    loop {
        // Reset the backoff. It grows only while the same leader reports that it is not ready.
        let pause = std::mem::replace(&mut retry, RETRY);
        let (leader, here) = {
            let state = me.borrow();
            if state.phase == Phase::Stopped || state.now.mono >= deadline {
                return Answer::NotDone;
            }
            let leader = hint.take().or_else(|| state.presumed_leader(group));
            (leader, leader == Some(state.me()))
        };
        if let Some(leader) = leader {
            sent.set(true);
            let answer = if here {
                let handler = me.borrow().handler;
                Answer::Response(handler(me, what.clone()).await)
            } else {
                ask(me, (leader, group), what.clone(), deadline).await
            };
            match answer {
                Answer::Response(ResponseKind::NotLeader(other)) => {
                    if other == Some(leader) {
                        retry = RETRY_MAX.min(pause * 2);
                    }
                    hint = other;
                }
                Answer::NotDone => {}
                decided => return decided,
            }
            sent.set(false);
        }
        match hint {
            Some(_) => pause_for(me, retry).await,
            None => pause_for_leader(me, group, retry, deadline).await,
        }
    }
}

/// Sends a [`ShardRequest`] to the leader of the replica set `group`, retrying like
/// [`call_leader`].
pub async fn ask_part(me: &Shared, group: GroupId, what: PartRequest, deadline: Mono) -> Answer {
    ask_leader(me, group, RequestKind::Part { group, what }, deadline).await
}

/// Converts an unsuccessful outcome into an error: the remote error if there is one, and otherwise
/// SQLSTATE `40001`.
pub fn refused(answer: Answer) -> SqlError {
    match answer {
        Answer::Response(ResponseKind::Failed(error)) => error,
        _ => lost(),
    }
}

/// Sends a request to the presumed leader of `group` without retrying. Returns
/// [`RpcOutcome::NotExecuted`] if no leader is known or this instance is the leader.
pub async fn ask_once(me: &Shared, group: GroupId, what: RequestKind, deadline: Mono) -> Answer {
    let leader = {
        let state = me.borrow();
        state.presumed_leader(group).filter(|id| *id != state.me())
    };
    match leader {
        Some(leader) => ask(me, (leader, group), what, deadline).await,
        None => Answer::NotDone,
    }
}

/// Like [`call_leader_once`], but cancels the request when `interrupt` is raised. It then waits
/// briefly for the response, which usually settles whether the request was executed. Returns `None`
/// if the outcome remains unknown.
pub async fn ask_once_unless(
    me: &Shared,
    group: GroupId,
    what: RequestKind,
    deadline: Mono,
    interrupt: &Interrupt,
) -> Option<Answer> {
    let leader = me.borrow().presumed_leader(group).filter(|id| *id != me.borrow().me());
    let Some(leader) = leader else { return Some(Answer::NotDone) };
    let Some((asked, waiting)) = begin(me, (leader, group), what, deadline) else {
        return Some(note_redirect(me, (leader, group), Answer::NotDone));
    };
    let mut waiting = pin!(waiting);
    if let Some(answer) = wait::unless_interrupted(interrupt, &mut waiting).await {
        return Some(note_redirect(me, (leader, group), answer.unwrap_or(Answer::Unknown)));
    }
    let late = {
        let state = &mut *me.borrow_mut();
        state.requests.end_if_unnamed(asked.id);
        state.send_to(asked.to, Lane::Fast, Body::Withdraw { request: asked.id });
        let at = state.now.mono + WITHDRAWAL_PATIENCE;
        state.deadline(at)
    };
    in_time(waiting, late).await
}

/// Sends a request to one instance without retrying. `to` is the instance and the Raft group that
/// the request concerns.
pub async fn ask(
    me: &Shared,
    to: (InstanceId, GroupId),
    what: RequestKind,
    deadline: Mono,
) -> Answer {
    let answer = match begin(me, to, what, deadline) {
        Some((_asked, waiting)) => waiting.await.unwrap_or(Answer::Unknown),
        None => Answer::NotDone,
    };
    note_redirect(me, to, answer)
}

/// Updates the leader hint for `group` if the instance `to` is unreachable or not the leader.
/// Returns the outcome unchanged.
fn note_redirect(me: &Shared, (to, group): (InstanceId, GroupId), answer: Answer) -> Answer {
    let leader = match &answer {
        Answer::Response(ResponseKind::NotLeader(leader)) => *leader,
        Answer::NotDone => None,
        _ => return answer,
    };
    me.borrow_mut().note_not_leader(group, to, leader);
    answer
}

/// Sends a request and returns its guard and completion, or `None` if the recipient's address is
/// unknown or its link is down.
fn begin(
    me: &Shared,
    (to, group): (InstanceId, GroupId),
    what: RequestKind,
    deadline: Mono,
) -> Option<(Asked<'_>, Completion<Answer>)> {
    let state = &mut *me.borrow_mut();
    let address = state.address_of(to)?;
    // Fail fast, because a message sent over a broken link is dropped silently.
    if state.broken_links.contains(&address) && state.reach.detour(&address).is_none() {
        return None;
    }
    let (request, waiting) = state.requests.open(&state.spawner, (to, group), what, deadline);
    let id = request.id;
    state.send_to(to, Lane::Fast, Body::Request(request));
    Some((Asked { me, to, id }, waiting))
}

/// A guard for a request in flight. Dropping it before the request has ended cancels the request.
struct Asked<'a> {
    me: &'a Shared,
    to: InstanceId,
    id: u64,
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        // The borrow fails only while the whole instance is being dropped, when no cancellation can
        // be sent.
        let Ok(mut state) = self.me.try_borrow_mut() else { return };
        if state.requests.withdraw(self.id) {
            state.send_to(self.to, Lane::Fast, Body::Withdraw { request: self.id });
        }
    }
}
