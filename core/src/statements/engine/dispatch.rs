//! The choice of a statement's next step, as a pure function of its attempts so far.
//!
//! ```text
//!   Route ─► Follower ─┬► Point ─► Local ── deposed ──┐
//!     ▲                ├► Forward ◄───────────────────┘
//!     │                └► Distribute
//!     └── Wait ◄── no leader, no response, or a bucket is moving
//! ```
//!
//! A step that produces the statement's result or error ends the statement. Any other step reports
//! an [`Outcome`]. [`steps`](super::steps) carries the steps out. For a statement with user code,
//! `Local` means that it runs in its own session, from where its parts are routed one by one.

use basalt_base::{GroupId, SqlError};
use basalt_runtime::Mono;

use crate::foundations::deadline::LeaderDeadline;
use crate::foundations::errors::{no_leader, outcome_unknown};
use crate::foundations::message::Reason;
use crate::statements::remote::sender::Miss;

/// The location of a statement's rows relative to this instance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Placement {
    /// This instance can run the statement, and nothing delays it.
    Ready,
    /// This instance leads the replica set, but the statement may have to wait.
    Own,
    /// Another instance leads the replica set, or none does.
    Remote(GroupId),
    Several,
}

/// The result of a step that has not ended its statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Routed(Placement),
    /// No follower has served the statement, which now has this placement.
    FollowersDeclined(Placement),
    /// The lookup needs the general executor.
    PointDeclined,
    /// This instance or another one has found that it cannot end the statement.
    Declined(Reason),
    /// This instance lost the leadership during the statement.
    Deposed(GroupId),
    /// The receiver of the request is not a serving leader, and has not executed it.
    NotLeader(GroupId),
    /// The serving leader has confirmed that it has not executed the write.
    NotExecuted,
    /// The request may have been executed.
    NoResponse(GroupId),
    /// The request was executed, but the stream of its rows was lost.
    RowsLost(GroupId),
    /// A bucket is between two owners.
    BucketMoving,
    Waited,
}

impl Outcome {
    /// Returns the outcome of an attempt on the leader of `group` that has ended with `miss`.
    pub fn of(group: GroupId, miss: Miss) -> Outcome {
        match miss {
            Miss::NotServing => Outcome::NotLeader(group),
            Miss::NotExecuted => Outcome::NotExecuted,
            Miss::NoResponse => Outcome::NoResponse(group),
            Miss::RowsLost => Outcome::RowsLost(group),
            Miss::Declined(reason) => Outcome::Declined(reason),
        }
    }
}

/// An action toward a statement's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Determine the statement's [`Placement`].
    Route,
    Follower,
    Point,
    Local,
    Forward(GroupId),
    Distribute,
    Wait(Delay),
    Fail(Failure),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delay {
    Leader(GroupId),
    Handover,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    NoLeader(GroupId),
    OutcomeUnknown,
}

impl Failure {
    /// Returns the error for the client.
    pub fn error(self) -> SqlError {
        match self {
            Failure::NoLeader(group) => no_leader(group),
            Failure::OutcomeUnknown => outcome_unknown(),
        }
    }
}

/// The properties of a statement, and the history of its attempts, that determine its next step.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attempts {
    /// Whether the statement is a primary key lookup.
    pub is_point: bool,
    pub may_use_followers: bool,
    /// Whether the statement runs functions, a procedure or triggers.
    pub has_user_code: bool,
    /// Whether the statement must not be forwarded, because it has no text, reads the state of its
    /// session, or has effects that a lost response would hide.
    pub is_unforwardable: bool,
    /// Whether the statement is an autocommit write. Only such a write is unsafe to repeat, because
    /// those of a transaction are buffered until it commits.
    pub commits: bool,
    /// Whether an attempt has found that the statement needs the coordinator.
    pub is_distributed: bool,
    /// Whether a request has gone unanswered.
    pub has_lost_response: bool,
    /// The time of the latest outcome.
    pub now: Mono,
    pub deadline: LeaderDeadline,
    /// The time until which the latest request could go without a response or a keepalive.
    pub silent_until: Mono,
}

impl Attempts {
    /// Records an `outcome` at the time `now`.
    pub fn record(&mut self, outcome: Outcome, now: Mono) {
        let began = std::mem::replace(&mut self.now, now);
        self.is_distributed |= matches!(outcome, Outcome::Declined(_));
        self.has_lost_response |= matches!(outcome, Outcome::NoResponse(_) | Outcome::RowsLost(_));
        // The time of an execution that was lost does not count as waiting for a leader.
        match outcome {
            Outcome::Deposed(_) | Outcome::RowsLost(_) | Outcome::NotExecuted => {
                self.deadline.restart(now);
            }
            Outcome::NoResponse(_) => self.deadline.record_attempt(self.silent_until, now),
            Outcome::NotLeader(_) | Outcome::Declined(_) | Outcome::BucketMoving => {
                self.deadline.record_attempt(began, now);
            }
            Outcome::Routed(_)
            | Outcome::FollowersDeclined(_)
            | Outcome::PointDeclined
            | Outcome::Waited => {}
        }
    }
}

/// Returns the step that follows `outcome`, which has been [recorded](Attempts::record).
#[inline(always)]
pub fn next_step(attempts: &Attempts, outcome: Outcome) -> Step {
    let leave =
        |group| if attempts.is_unforwardable { Step::Distribute } else { Step::Forward(group) };
    match outcome {
        Outcome::Routed(_) if attempts.may_use_followers => Step::Follower,
        Outcome::Routed(placement) | Outcome::FollowersDeclined(placement) => match placement {
            Placement::Ready if attempts.is_point => Step::Point,
            Placement::Ready | Placement::Own => Step::Local,
            Placement::Remote(group) if attempts.deadline.has_passed(attempts.now) => {
                Step::Fail(Failure::NoLeader(group))
            }
            Placement::Remote(group) => leave(group),
            Placement::Several => Step::Distribute,
        },
        Outcome::PointDeclined => Step::Local,
        Outcome::Deposed(group) => leave(group),
        Outcome::NoResponse(_) | Outcome::RowsLost(_) if attempts.commits => {
            Step::Fail(Failure::OutcomeUnknown)
        }
        // A transaction block can return to the start of the statement, and need not wait.
        Outcome::NoResponse(_) | Outcome::RowsLost(_) | Outcome::NotLeader(_)
            if attempts.has_user_code && !attempts.commits =>
        {
            Step::Local
        }
        Outcome::Declined(_) if attempts.has_user_code => Step::Local,
        Outcome::NoResponse(group) | Outcome::RowsLost(group) | Outcome::NotLeader(group) => {
            Step::Wait(Delay::Leader(group))
        }
        Outcome::BucketMoving => Step::Wait(Delay::Handover),
        Outcome::Declined(_) | Outcome::NotExecuted | Outcome::Waited => Step::Route,
    }
}
