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
//! an [`Outcome`]. [`steps`](super::steps) carries the steps out.

use basalt_base::GroupId;
use basalt_runtime::Mono;

use crate::deadline::LeaderDeadline;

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
    /// The statement needs rows that its replica set lacks, or the leader cannot plan it.
    NeedsCoordinator,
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

/// The properties of a statement, and the history of its attempts, that determine its next step.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attempts {
    /// Whether the statement is a primary key lookup.
    pub is_point: bool,
    pub may_use_followers: bool,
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
        self.is_distributed |= outcome == Outcome::NeedsCoordinator;
        self.has_lost_response |= matches!(outcome, Outcome::NoResponse(_) | Outcome::RowsLost(_));
        // The time of an execution that was lost does not count as waiting for a leader.
        match outcome {
            Outcome::Deposed(_) | Outcome::RowsLost(_) | Outcome::NotExecuted => {
                self.deadline.restart(now);
            }
            Outcome::NoResponse(_) => self.deadline.record_attempt(self.silent_until, now),
            Outcome::NotLeader(_) | Outcome::NeedsCoordinator | Outcome::BucketMoving => {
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
        Outcome::NoResponse(group) | Outcome::RowsLost(group) | Outcome::NotLeader(group) => {
            Step::Wait(Delay::Leader(group))
        }
        Outcome::BucketMoving => Step::Wait(Delay::Handover),
        Outcome::NeedsCoordinator | Outcome::NotExecuted | Outcome::Waited => Step::Route,
    }
}
