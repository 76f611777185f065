//! Tests of the decision where a statement runs next.

use std::time::Duration;

use basalt_base::GroupId;
use basalt_runtime::Mono;

use basalt_core::internals::LeaderDeadline;
use basalt_core::internals::engine::dispatch::Outcome::*;
use basalt_core::internals::engine::dispatch::Placement::*;
use basalt_core::internals::engine::dispatch::{Attempts, Delay, Failure, Step, next_step};
use basalt_core::message::Reason;

const SET: GroupId = GroupId(2);

#[test]
fn next_step_follows_the_table() {
    let read = Attempts { deadline: Mono(10).into(), ..Attempts::default() };
    let point = Attempts { is_point: true, ..read };
    let replica = Attempts { may_use_followers: true, ..read };
    let internal = Attempts { is_unforwardable: true, ..read };
    let write = Attempts { commits: true, ..read };
    let late = Attempts { now: Mono(10), ..read };
    let (wait, unknown) = (Step::Wait(Delay::Leader(SET)), Step::Fail(Failure::OutcomeUnknown));
    for (attempts, outcome, expected) in [
        (point, Routed(Ready), Step::Point),
        (point, PointDeclined, Step::Local),
        (point, Routed(Own), Step::Local),
        (read, Routed(Ready), Step::Local),
        (read, Routed(Remote(SET)), Step::Forward(SET)),
        (read, Routed(Several), Step::Distribute),
        (replica, Routed(Own), Step::Follower),
        (replica, Routed(Several), Step::Follower),
        (replica, FollowersDeclined(Own), Step::Local),
        (replica, FollowersDeclined(Remote(SET)), Step::Forward(SET)),
        (replica, FollowersDeclined(Several), Step::Distribute),
        (internal, Routed(Own), Step::Local),
        (internal, Routed(Remote(SET)), Step::Distribute),
        (internal, Deposed(SET), Step::Distribute),
        (late, Routed(Own), Step::Local),
        (late, Routed(Remote(SET)), Step::Fail(Failure::NoLeader(SET))),
        (read, NoResponse(SET), wait),
        (read, RowsLost(SET), wait),
        (write, NoResponse(SET), unknown),
        (write, RowsLost(SET), unknown),
        (write, NotLeader(SET), wait),
        (write, NotExecuted, Step::Route),
        (write, Deposed(SET), Step::Forward(SET)),
        (write, Declined(Reason::NeedsCoordinator), Step::Route),
        (write, BucketMoving, Step::Wait(Delay::Handover)),
        (write, Waited, Step::Route),
    ] {
        assert_eq!(next_step(&attempts, outcome), expected, "{outcome:?} with {attempts:?}");
    }
}

fn second(number: u64) -> Mono {
    Mono(0) + Duration::from_secs(number)
}

/// Returns the attempts of a statement that starts at time 0, with a timeout of 10 seconds.
fn started() -> Attempts {
    let deadline = LeaderDeadline::new(second(0), Duration::from_secs(10));
    Attempts { deadline, silent_until: second(3), ..Attempts::default() }
}

#[test]
fn lost_work_postpones_the_deadline_a_limited_number_of_times() {
    let mut attempts = started();
    let deadline_after = |now| {
        attempts.record(Deposed(SET), second(now));
        attempts.deadline.at()
    };
    assert_eq!([2, 3, 4, 5, 6].map(deadline_after), [12, 13, 14, 15, 15].map(second));
}

#[test]
fn only_the_search_for_a_leader_counts_toward_the_deadline() {
    for (outcome, ended, deadline) in [
        (NotLeader(SET), 0, 10),
        (NoResponse(SET), 3, 10),
        (Waited, 9, 10),
        (NotLeader(SET), 60, 70),
        (NoResponse(SET), 60, 70),
        (Declined(Reason::NeedsCoordinator), 60, 70),
        (BucketMoving, 60, 70),
    ] {
        let mut attempts = started();
        attempts.record(outcome, second(ended));
        assert_eq!(attempts.deadline.at(), second(deadline), "{outcome:?} after {ended} s");
    }
}
