//! Tests of the ring's record of each instance: readiness, online state, format version and failure
//! domain.

use basalt_cluster::topology::{FORMAT_VERSION, PresenceAt};

use super::*;

const CONN: ConnId = ConnId(7);

/// Returns the ring's record of node `node`, as seen by node 0.
fn in_ring(world: &World, of: usize) -> basalt_cluster::topology::Instance {
    let id = world.state(of, |s| s.me());
    world.state(0, |s| s.ring.as_ref().unwrap().state.instances[&id].clone())
}

fn why_not_ready(world: &World, at: usize) -> Option<String> {
    world.state(at, State::why_not_ready)
}

#[test]
fn an_instance_is_ready_once_it_has_the_rows_and_stays_so() {
    let mut world = three();
    let leader = world.leaders(GroupId(1))[0];
    let away = (0..3).find(|at| *at != leader && world.leaders(GroupId::RING) != [*at]).unwrap();
    world.connect(leader, CONN);
    assert!(world.says(leader, CONN, "create table t (id int primary key)", "CREATE TABLE"));
    assert_eq!(why_not_ready(&world, away), None);
    // The outage is too short for the ring to mark the instance offline.
    world.kill(away);
    assert!(world.says(leader, CONN, "insert into t values (1)", "INSERT 0 1"));
    let misses_rows = |group, m: &Message| group == GroupId(1) && m.entry_bytes() > 0;
    world.nodes[away].misses = misses_rows;
    world.start(away);
    world.run(Duration::from_secs(4));
    assert!(in_ring(&world, away).is_online());
    assert_eq!(why_not_ready(&world, away).as_deref(), Some("the rows of its replica set"));
    world.nodes[away].misses = |_, _| false;
    world.run(Duration::from_secs(1));
    assert_eq!(why_not_ready(&world, away), None);
    // Once ready, an instance stays ready even if it falls behind again.
    world.nodes[away].misses = misses_rows;
    assert!(world.says(leader, CONN, "insert into t values (2)", "INSERT 0 1"));
    assert_eq!(why_not_ready(&world, away), None);
}

#[test]
fn a_newcomer_is_ready_when_the_ring_calls_it_online() {
    let mut world = World::new();
    world.add(2);
    while why_not_ready(&world, 0).is_some() {
        world.run(Duration::from_millis(1));
        assert!(world.now < 100 * MS, "a sole instance should be ready immediately");
    }
    world.run(Duration::from_secs(1));
    world.add(2);
    while why_not_ready(&world, 1).is_some() {
        world.run(Duration::from_millis(1));
        assert!(world.now < 60_000 * MS, "timed out");
    }
    assert!(in_ring(&world, 1).is_online());
    assert_eq!(world.voters(1, GroupId(1)), [1, 2]);
}

#[test]
fn an_instance_that_is_too_old_for_the_cluster_stops_and_writes_nothing() {
    let mut world = three();
    for node in &world.nodes {
        let me = node.instance.as_ref().unwrap().state.clone();
        let ring = &mut me.borrow_mut().ring;
        ring.as_mut().unwrap().state.cluster.as_mut().unwrap().version = FORMAT_VERSION + 1;
    }
    let applied = |world: &World| world.state(0, |s| s.ring.as_ref().unwrap().applied.0);
    let before = applied(&world);
    let me = world.nodes[2].instance.as_ref().unwrap().state.clone();
    me.borrow_mut().governing.known_at = LogIndex(0);
    me.borrow_mut().config.pg_address = "elsewhere:1".into();
    world.run(Duration::from_secs(1));
    let stopped = &world.nodes[2].stopped;
    assert!(
        matches!(stopped, Some(StopReason::Refused(why)) if why.contains("newer")),
        "{stopped:?}"
    );
    assert!(applied(&world) < before + 10, "{before}, then {}", applied(&world));
    assert_ne!(in_ring(&world, 2).endpoints.pg, "elsewhere:1");
}

#[test]
fn an_instance_with_a_new_format_or_place_says_so() {
    let mut world = three();
    let place = |world: &World| in_ring(world, 2).failure_domain.0;
    for (told, known) in [(Some("dc9"), "dc9"), (None, "dc9"), (Some("dc3"), "dc3")] {
        world.kill(2);
        world.nodes[2].config.failure_domain =
            told.map(|dc| ("DC".to_owned(), dc.to_owned())).into_iter().collect();
        world.start(2);
        world.run(Duration::from_secs(2));
        assert_eq!(place(&world), [("DC".to_owned(), known.to_owned())].into(), "{told:?}");
    }
    // Simulate a record written by an older build with a lower format version.
    for node in &world.nodes {
        let me = node.instance.as_ref().unwrap().state.clone();
        let ring = &mut me.borrow_mut().ring;
        let instances = &mut ring.as_mut().unwrap().state.instances;
        instances.get_mut(&InstanceId(3)).unwrap().format_version = FORMAT_VERSION - 1;
    }
    let me = world.nodes[2].instance.as_ref().unwrap().state.clone();
    me.borrow_mut().governing.known_at = LogIndex(0);
    world.run(Duration::from_secs(1));
    assert_eq!(in_ring(&world, 2).format_version, FORMAT_VERSION);
}

#[test]
fn a_new_leader_of_the_ring_wakes_nobody_who_is_away() {
    let mut world = three();
    let leader = world.leaders(GroupId::RING)[0];
    let [away, next] = [(leader + 1) % 3, (leader + 2) % 3];
    let id = world.state(away, |s| s.me());
    world.kill(away);
    world.run(Duration::from_secs(8));
    world.transfer(GroupId::RING, next);
    let target = world.state(next, |s| s.ring.as_ref().unwrap().state.instances[&id].target);
    assert_eq!(target, PresenceAt { presence: Presence::Offline, incarnation: 1 });
}

#[test]
fn rows_are_found_at_their_new_leader_though_the_ring_has_none() {
    let mut world = World::new();
    for _ in 0..4 {
        world.add(3);
        world.run(Duration::from_secs(1));
    }
    assert_eq!(world.voters(3, GroupId(2)), [4], "node 3 is in a replica set without rows");
    world.connect(3, CONN);
    assert!(world.says(3, CONN, "create table t (id int primary key)", "CREATE TABLE"));
    assert!(world.says(3, CONN, "insert into t values (1)", "INSERT 0 1"));
    world.nodes.iter_mut().for_each(|node| node.misses = |group, _| group == GroupId::RING);
    world.run(Duration::from_secs(2));
    // Kill the leader that the ring has on record.
    let first = world.leaders(GroupId(1))[0];
    world.kill(first);
    let peer = PeerAddr::new(world.nodes[first].config.address.as_str());
    world.push(3, 0, Happening::Event(Box::new(Event::LinkDown { peer })));
    world.run(Duration::from_secs(2));
    let insert = "insert into t values (2)";
    assert!(world.says(3, CONN, insert, "INSERT 0 1"), "{:?}", world.answer(3, CONN));
    // After a leadership transfer, the former leader redirects requests to its successor.
    let second = world.leaders(GroupId(1))[0];
    world.transfer(GroupId(1), 3 - first - second);
    assert!(world.says(3, CONN, "select * from t", "SELECT 2"), "{:?}", world.answer(3, CONN));
}
