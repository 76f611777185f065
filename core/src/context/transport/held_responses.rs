//! Responses that wait for a log entry to commit.
//!
//! A leader applies an entry as soon as it has proposed it, so a response can reflect writes that a
//! later leader discards. Such a response is *held* until the entry's outcome is known. Most
//! requests wait for nothing else, so their responses wait in one queue instead of a task each.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use basalt_base::LogIndex;
use basalt_consensus::group::commit_waiters::EntryOutcome;
use basalt_runtime::Completion;
use basalt_shard::transactions::transaction_lost;

use super::inflight_requests::Caller;
use crate::context::env::Env;
use crate::context::replicas::Replicas;
use crate::foundations::errors::outcome_unknown;
use crate::foundations::message::{End, ResponseKind};

/// The meaning of the awaited log entry for a request. It determines the response if that entry is
/// not known to have committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryRole {
    /// The request has only read the entry, or is otherwise safe to repeat on the next leader.
    Repeatable,
    /// The entry commits a statement, which the next leader can run again if it was overwritten.
    Statement,
    /// The entry commits a transaction, whose writes only this leader had.
    Commit,
    /// The entry is a final vote. Its caller would take `NotLeader` for a request that was never
    /// executed, and might abort.
    FinalVote,
}

impl EntryRole {
    /// Returns the response to a request whose entry `is_overwritten`, or else has an unknown
    /// outcome.
    fn failure(self, is_overwritten: bool) -> ResponseKind {
        match self {
            EntryRole::Repeatable => ResponseKind::NotLeader(None),
            EntryRole::Statement if is_overwritten => ResponseKind::NotLeader(None),
            EntryRole::Commit if is_overwritten => ResponseKind::Failed(transaction_lost()),
            EntryRole::Statement | EntryRole::Commit | EntryRole::FinalVote => {
                ResponseKind::Failed(outcome_unknown())
            }
        }
    }
}

/// A response, with the log entry that must commit before it is sent.
pub struct HeldResponse {
    response: ResponseKind,
    role: EntryRole,
    /// The index of the entry and the wait for its outcome, or `None` if there is no such entry.
    entry: Option<(LogIndex, Completion<EntryOutcome>)>,
}

impl From<ResponseKind> for HeldResponse {
    /// Wraps a response that waits for no entry.
    fn from(response: ResponseKind) -> HeldResponse {
        HeldResponse { response, role: EntryRole::Repeatable, entry: None }
    }
}

impl HeldResponse {
    /// Holds `response` until the replica set's log is committed up to `index`, if there is one.
    /// Call it before any wait, because the index can name another entry in a later term.
    #[inline]
    pub fn new(
        env: &Env,
        replicas: &mut Replicas,
        index: Option<LogIndex>,
        role: EntryRole,
        response: ResponseKind,
    ) -> HeldResponse {
        let entry = index.zip(replicas.shard.as_mut());
        let entry = entry.map(|(index, shard)| (index, shard.wait_committed(&env.spawner, index)));
        HeldResponse { response, role, entry }
    }

    /// Replaces the response that is sent if the entry commits.
    pub fn map(self, change: impl FnOnce(ResponseKind) -> ResponseKind) -> HeldResponse {
        HeldResponse { response: change(self.response), ..self }
    }

    /// Returns the response if it waits for no entry, and otherwise `self` as the error.
    #[inline]
    pub fn try_release(self) -> Result<ResponseKind, Box<HeldResponse>> {
        if self.entry.is_none() { Ok(self.response) } else { Err(Box::new(self)) }
    }

    /// Waits for the outcome of the entry, and returns the response to send.
    pub async fn release(mut self) -> ResponseKind {
        let Some((_, commit)) = self.entry.take() else { return self.response };
        self.after(commit.await)
    }

    /// Returns the response for this `outcome` of the entry. `None` means that the replica is gone.
    fn after(self, outcome: Option<EntryOutcome>) -> ResponseKind {
        let mut response = self.response;
        if outcome == Some(EntryOutcome::Committed) {
            return response;
        }
        if let (EntryRole::FinalVote, ResponseKind::Executed(executed)) = (self.role, &mut response)
            && let End::Voted { vote, .. } = &mut executed.end
        {
            // The vote may have survived, and its sender then needs the results.
            *vote = None;
            return response;
        }
        self.role.failure(outcome == Some(EntryOutcome::Overwritten))
    }

    fn index(&self) -> Option<LogIndex> {
        self.entry.as_ref().map(|(index, _)| *index)
    }
}

/// The held responses that no task waits for, with their callers, in the order of their entries.
/// The outcomes of entries become known in that order too.
#[derive(Default)]
pub struct HeldResponses(VecDeque<(Caller, Box<HeldResponse>)>);

/// The number of responses for which an empty queue keeps room.
const CAPACITY_KEPT: usize = 256;

impl HeldResponses {
    /// Adds the `response` to `caller`, which must wait for an entry.
    pub fn push(&mut self, caller: Caller, response: Box<HeldResponse>) {
        assert!(response.entry.is_some(), "a queued response waits for an entry");
        // A read may wait for an earlier entry than the latest write.
        let position = self.0.partition_point(|(_, other)| other.index() <= response.index());
        self.0.insert(position, (caller, response));
    }

    /// Removes the first response if the outcome of its entry is known. Returns its caller and the
    /// response to send.
    #[inline]
    pub fn pop_released(&mut self) -> Option<(Caller, ResponseKind)> {
        let (_, commit) = self.0.front_mut()?.1.entry.as_mut()?;
        let Poll::Ready(outcome) = Pin::new(commit).poll(&mut Context::from_waker(Waker::noop()))
        else {
            return None;
        };
        let (caller, response) = self.0.pop_front()?;
        if self.0.is_empty() {
            self.0.shrink_to(CAPACITY_KEPT);
        }
        Some((caller, response.after(outcome)))
    }
}
