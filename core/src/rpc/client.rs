//! Requests to other instances, and to whoever leads a group.
//!
//! A request has three ends: it was answered; nobody did anything, and it may be asked again; or nobody knows
//! ([`Answer`]). A request to this instance itself goes to its [handler](super::state::Handler).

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

/// Between two attempts with a leader that says each time that it leads and cannot do it yet, at most.
const RETRY_MAX: Duration = Duration::from_millis(320);
/// How long whoever carries a request out may take to say what became of it, once nobody wants it any more. An instance
/// that stops waits a little longer than that for statements it has interrupted.
const WITHDRAWAL_PATIENCE: Duration = Duration::from_millis(300);

/// Asks whoever leads `group`, until an answer or `deadline`. Leadership changes that certainly did
/// nothing are retried here.
pub async fn ask_leader(me: &Shared, group: GroupId, what: RequestKind, deadline: Mono) -> Answer {
    ask_leader_telling(me, group, what, deadline, &Cell::new(false)).await
}

/// As [`ask_leader`]; `sent` is true while a leader may be carrying the request out.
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
        // Short again but for one that leads and says that it cannot do it yet.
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

/// Asks the leader of a replica set to take part.
pub async fn ask_part(me: &Shared, group: GroupId, what: PartRequest, deadline: Mono) -> Answer {
    ask_leader(me, group, RequestKind::Part { group, what }, deadline).await
}

/// What an answer says, if it is not what was hoped for.
pub fn refused(answer: Answer) -> SqlError {
    match answer {
        Answer::Response(ResponseKind::Failed(error)) => error,
        _ => lost(),
    }
}

/// Asks whoever leads `group`, once; `NotDone` if nobody but this instance does.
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

/// As [`ask_once`], until `interrupt` is raised. Whoever carries the request out is told so, and its answer is still
/// taken if it comes soon: most often it says that it was in time. `None`: nobody knows.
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

/// Asks one instance once.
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

/// Notes whom to ask next if `to` does not lead the group or cannot be reached; returns the answer as it is.
fn note_redirect(me: &Shared, (to, group): (InstanceId, GroupId), answer: Answer) -> Answer {
    let leader = match &answer {
        Answer::Response(ResponseKind::NotLeader(leader)) => *leader,
        Answer::NotDone => None,
        _ => return answer,
    };
    me.borrow_mut().note_not_leader(group, to, leader);
    answer
}

/// Sends a request, if there is a way.
fn begin(
    me: &Shared,
    (to, group): (InstanceId, GroupId),
    what: RequestKind,
    deadline: Mono,
) -> Option<(Asked<'_>, Completion<Answer>)> {
    let state = &mut *me.borrow_mut();
    let address = state.address_of(to)?;
    // What is sent into a broken link is lost without a word.
    if state.broken_links.contains(&address) && state.reach.detour(&address).is_none() {
        return None;
    }
    let (request, waiting) = state.requests.open(&state.spawner, (to, group), what, deadline);
    let id = request.id;
    state.send_to(to, Lane::Fast, Body::Request(request));
    Some((Asked { me, to, id }, waiting))
}

/// A request on its way. Dropped before its end, it is withdrawn.
struct Asked<'a> {
    me: &'a Shared,
    to: InstanceId,
    id: u64,
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        // Tasks end while nobody has borrowed the instance; where it ends as a whole, nobody is told.
        let Ok(mut state) = self.me.try_borrow_mut() else { return };
        if state.requests.withdraw(self.id) {
            state.send_to(self.to, Lane::Fast, Body::Withdraw { request: self.id });
        }
    }
}
