//! Tests of the decision where a statement runs next.

use std::time::Duration;

use basalt_base::GroupId;
use basalt_runtime::Mono;

use basalt_core::internals::engine::dispatch::Outcome::*;
use basalt_core::internals::engine::dispatch::Placement::*;
use basalt_core::internals::engine::dispatch::{Attempts, Delay, Failure, Step, next_step};

const SET: GroupId = GroupId(2);

#[test]
fn next_step_follows_the_table() {
    let read = Attempts { deadline: Mono(10), ..Attempts::default() };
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
        (write, NeedsCoordinator, Step::Route),
        (write, BucketMoving, Step::Wait(Delay::Handover)),
        (write, Waited, Step::Route),
    ] {
        assert_eq!(next_step(&attempts, outcome), expected, "{outcome:?} with {attempts:?}");
    }
}

#[test]
fn lost_work_postpones_the_deadline_a_limited_number_of_times() {
    let mut attempts = Attempts { deadline: Mono(10), ..Attempts::default() };
    let mut deadline_after = |outcome, now| {
        attempts.record(outcome, Mono(now), Duration::from_nanos(10));
        attempts.deadline.0
    };
    assert_eq!(deadline_after(NotLeader(SET), 1), 10);
    assert_eq!([2, 3, 4, 5, 6].map(|now| deadline_after(Deposed(SET), now)), [12, 13, 14, 15, 15]);
}
