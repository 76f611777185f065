//! Tests of the status report while parts of the cluster are unavailable or blocked.

use super::controls::ask;
use super::world::{cluster_of, replica_sets};
use super::*;

fn status(world: &mut World) -> String {
    ask(world, Body::Status { request: 1 }).unwrap()
}

#[test]
fn every_replica_set_without_a_quorum_has_an_outage() {
    let mut world = cluster_of(2, 3, |_| {});
    let set_of = |at| world.state(at, |state| state.replicas.own_group());
    let other = (1..6).find(|at| set_of(*at) != set_of(0)).unwrap();
    (1..6).filter(|at| *at != other).for_each(|at| world.kill(at));
    world.run(Duration::from_secs(8));
    let text = status(&mut world);
    let count = |phrase: &str| text.matches(phrase).count();
    assert_eq!(
        count("has no leader within reach: its 60 buckets are unavailable without"),
        2,
        "{text}"
    );
    assert_eq!((count(" unavailable  "), count(" 1/3 "), count(" ready ")), (2, 2, 0), "{text}");
    assert_eq!((count("2 of 6 online"), count("does not respond")), (1, 4), "{text}");
}

#[test]
fn queue_of_sessions_has_one_alert_that_names_its_head() {
    let mut world = replica_sets(1);
    for conn in (10..35).map(ConnId) {
        world.connect(0, conn);
        world.query(0, conn, "begin; select 1");
    }
    world.run(Duration::from_secs(2));
    let update = "update account set owner = 'secret' where id = 1";
    let begin = "set application_name = holder; begin";
    world.expect(0, ConnId(1), &[(begin, "BEGIN"), (update, "UPDATE 1")]);
    for conn in (2..5).map(ConnId) {
        world.connect(0, conn);
        world.query(0, conn, update);
    }
    world.run(Duration::from_secs(11));
    let text = status(&mut world);
    assert_eq!(text.matches("pg_terminate_backend").count(), 1, "{text}");
    assert!(
        text.contains("of role admin and application \"holder\" has blocked 3 other"),
        "{text}"
    );
    assert!(text.contains("`update account set owner = $1 where id = $2`"), "{text}");
}

#[test]
fn election_after_a_transfer_raises_an_alert_only_if_it_lasts() {
    let mut world = three_instances();
    world.transfer_leadership(GroupId(1), 1);
    // No vote arrives, so the candidate has deposed the leader but cannot win.
    for node in &mut world.nodes {
        node.drops_raft = |group, message| {
            group != GroupId::RING && format!("{message:?}").contains("VoteResponse")
        };
    }
    let candidate = world.state(2, |state| state.env.instance_id());
    let leader = world.nodes[1].instance.as_ref().unwrap().state().clone();
    leader.borrow_mut().replicas.group_mut(GroupId(1)).unwrap().transfer_leader(candidate);
    world.run(Duration::from_millis(100));
    assert_eq!(world.leaders(GroupId(1)), [0; 0]);
    let text = status(&mut world);
    assert!(!text.contains("has no leader"), "{text}");
    world.run(Duration::from_secs(3));
    let text = status(&mut world);
    assert!(text.contains("has no leader"), "{text}");
}
