//! Tests of the ring's record of each instance: readiness, online state and failure domain.

use basalt_cluster::topology::IncarnationState;

use super::*;

const CONN: ConnId = ConnId(7);

/// Returns the ring's record of node `node`, as seen by node 0.
fn ring_record(world: &World, node: usize) -> basalt_cluster::topology::Instance {
    let id = world.state(node, |s| s.env.instance_id());
    world.state(0, |s| s.replicas.ring.as_ref().unwrap().state.instances[&id].clone())
}

fn not_ready_reason(world: &World, at: usize) -> Option<String> {
    world.state(at, State::not_ready_reason)
}

#[test]
fn instance_becomes_ready_after_catching_up_and_stays_ready() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let offline = (0..3).find(|at| *at != leader && world.leaders(GroupId::RING) != [*at]).unwrap();
    world.connect(leader, CONN);
    assert!(world.returns(leader, CONN, "create table t (id int primary key)", "CREATE TABLE"));
    assert_eq!(not_ready_reason(&world, offline), None);
    // The outage is too short for the ring to mark the instance offline.
    world.kill(offline);
    assert!(world.returns(leader, CONN, "insert into t values (1)", "INSERT 0 1"));
    let drops_row_entries = |group, m: &Message| group == GroupId(1) && m.entry_bytes() > 0;
    world.nodes[offline].drops_raft = drops_row_entries;
    world.start(offline);
    world.run(Duration::from_secs(4));
    assert!(ring_record(&world, offline).is_online());
    assert_eq!(not_ready_reason(&world, offline).as_deref(), Some("the rows of its replica set"));
    world.nodes[offline].drops_raft = |_, _| false;
    world.run(Duration::from_secs(1));
    assert_eq!(not_ready_reason(&world, offline), None);
    // Once ready, an instance stays ready even if it falls behind again.
    world.nodes[offline].drops_raft = drops_row_entries;
    assert!(world.returns(leader, CONN, "insert into t values (2)", "INSERT 0 1"));
    assert_eq!(not_ready_reason(&world, offline), None);
}

#[test]
fn new_instance_is_ready_once_marked_online() {
    let mut world = World::new();
    world.add(2);
    while not_ready_reason(&world, 0).is_some() {
        world.run(Duration::from_millis(1));
        assert!(world.now < 100 * MS, "a sole instance should be ready immediately");
    }
    world.run(Duration::from_secs(1));
    world.add(2);
    while not_ready_reason(&world, 1).is_some() {
        world.run(Duration::from_millis(1));
        assert!(world.now < 60_000 * MS, "timed out");
    }
    assert!(ring_record(&world, 1).is_online());
    assert_eq!(world.voters(1, GroupId(1)), [1, 2]);
}

#[test]
fn instance_registers_new_failure_domain() {
    let mut world = three_instances();
    let domain = |world: &World| ring_record(world, 2).failure_domain.0.as_ref().clone();
    for (configured, recorded) in [(Some("dc9"), "dc9"), (None, "dc9"), (Some("dc3"), "dc3")] {
        world.kill(2);
        world.nodes[2].config.failure_domain =
            configured.map(|dc| ("DC".to_owned(), dc.to_owned())).into_iter().collect();
        world.start(2);
        world.run(Duration::from_secs(2));
        assert_eq!(
            domain(&world),
            [("DC".to_owned(), recorded.to_owned())].into(),
            "{configured:?}"
        );
    }
}

/// Returns a cluster with the table `t`, the leader of its replica set, and a restarted instance
/// that accepts clients but is not online, because it does not receive the rows.
fn cluster_with_lagging_instance() -> (World, usize, usize) {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let lagging = (1..3).find(|at| *at != leader && world.leaders(GroupId::RING) != [*at]).unwrap();
    world.connect(leader, CONN);
    let setup = [
        ("alter system set governor_catch_up_lag_max = 0", "ALTER SYSTEM"),
        ("create table t (id int primary key)", "CREATE TABLE"),
    ];
    world.expect(leader, CONN, &setup);
    world.kill(lagging);
    world.run(Duration::from_secs(15));
    world.expect(leader, CONN, &[("insert into t values (1)", "INSERT 0 1")]);
    world.nodes[lagging].drops_raft = |group, m| group == GroupId(1) && m.entry_bytes() > 0;
    world.start(lagging);
    world.run(Duration::from_secs(2));
    assert!(!ring_record(&world, lagging).is_online());
    world.connect(lagging, CONN);
    (world, leader, lagging)
}

#[test]
fn transaction_commits_through_an_instance_that_is_catching_up() {
    let (mut world, _, lagging) = cluster_with_lagging_instance();
    world.expect(lagging, CONN, &[("begin; insert into t values (2)", "INSERT 0 1")]);
    world.run(Duration::from_secs(8));
    world.expect(lagging, CONN, &[("commit", "COMMIT"), ("select sum(id) from t", "3")]);
    assert!(!ring_record(&world, lagging).is_online());
}

#[test]
fn transaction_of_an_offline_instance_is_aborted_once_it_stops_responding() {
    let (mut world, leader, lagging) = cluster_with_lagging_instance();
    world.expect(lagging, CONN, &[("begin; insert into t values (2)", "INSERT 0 1")]);
    world.run(Duration::from_secs(1));
    assert_eq!(world.state(leader, |s| s.transactions.count()), 1);
    world.nodes[lagging].unreachable = vec![0, 1, 2];
    world.run(Duration::from_secs(2));
    assert_eq!(world.state(leader, |s| s.transactions.count()), 0);
}

#[test]
fn temporary_slot_outlasts_the_catch_up_of_its_instance() {
    let (mut world, leader, lagging) = cluster_with_lagging_instance();
    let create = "select pg_create_logical_replication_slot('s', 'test_decoding', true)";
    world.expect(lagging, CONN, &[(create, "(s,")]);
    world.run(Duration::from_secs(8));
    let count = "select 'slots: ' || count(*) from pg_replication_slots";
    world.expect(leader, CONN, &[(count, "slots: 1")]);
}

#[test]
fn notify_on_an_instance_that_is_catching_up_terminates_no_listener() {
    let (mut world, leader, lagging) = cluster_with_lagging_instance();
    world.expect(leader, CONN, &[("listen jobs", "LISTEN")]);
    world.expect(lagging, CONN, &[("notify jobs, 'wake up'", "NOTIFY")]);
    world.run(Duration::from_secs(8));
    assert!(world.received(leader, CONN, "wake up"));
    assert!(!world.received(leader, CONN, "57P01"));
}

#[test]
fn new_ring_leader_does_not_mark_offline_instance_online() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId::RING)[0];
    let [offline, next] = [(leader + 1) % 3, (leader + 2) % 3];
    let id = world.state(offline, |s| s.env.instance_id());
    world.kill(offline);
    world.run(Duration::from_secs(8));
    world.transfer_leadership(GroupId::RING, next);
    let target =
        world.state(next, |s| s.replicas.ring.as_ref().unwrap().state.instances[&id].target);
    assert_eq!(target, IncarnationState { state: InstanceState::Offline, incarnation: 1 });
}

#[test]
fn new_replica_set_leader_is_found_while_ring_has_no_leader() {
    let mut world = World::new();
    for _ in 0..4 {
        world.add(3);
        world.run(Duration::from_secs(1));
    }
    assert_eq!(world.voters(3, GroupId(2)), [4], "node 3 is in a replica set without rows");
    world.connect(3, CONN);
    assert!(world.returns(3, CONN, "create table t (id int primary key)", "CREATE TABLE"));
    assert!(world.returns(3, CONN, "insert into t values (1)", "INSERT 0 1"));
    world.nodes.iter_mut().for_each(|node| node.drops_raft = |group, _| group == GroupId::RING);
    world.run(Duration::from_secs(2));
    // Kill the leader that the ring has on record.
    let first = world.leaders(GroupId(1))[0];
    world.kill(first);
    let peer = PeerAddr::new(world.nodes[first].config.address.as_str());
    world.push(3, 0, Event::LinkDown { peer });
    world.run(Duration::from_secs(2));
    let insert = "insert into t values (2)";
    assert!(world.returns(3, CONN, insert, "INSERT 0 1"), "{:?}", world.response(3, CONN));
    // After a leadership transfer, the former leader redirects requests to its successor.
    let second = world.leaders(GroupId(1))[0];
    world.transfer_leadership(GroupId(1), 3 - first - second);
    assert!(world.returns(3, CONN, "select * from t", "SELECT 2"), "{:?}", world.response(3, CONN));
}

/// Adds a new instance that has the first three addresses as its peers.
fn add_with_common_peers(world: &mut World) {
    world.add_with(|config| {
        config.peers = (1..=3).map(|number| format!("i{number}:3301")).collect();
        config.replication_factor = 3;
    });
}

#[test]
fn new_instances_with_the_same_peers_found_one_cluster_once_all_have_answered() {
    let mut world = World::new();
    let has_identity = |world: &World, at| world.state(at, |s| s.env.identity.is_some());
    (0..3).for_each(|_| add_with_common_peers(&mut world));
    world.kill(2);
    world.run(Duration::from_secs(5));
    assert!(!has_identity(&world, 0) && !has_identity(&world, 1));
    world.start(2);
    world.run(Duration::from_secs(5));
    assert_eq!(world.voters(0, GroupId::FIRST), [1, 2, 3]);

    // Two instances lose their disks, and the one with the data is down at first.
    (0..3).for_each(|at| world.kill(at));
    for at in 0..2 {
        world.nodes[at].disk = ModelDisk::default();
        world.start(at);
    }
    world.run(Duration::from_secs(5));
    world.start(2);
    world.run(Duration::from_secs(5));
    assert!(!has_identity(&world, 0) && !has_identity(&world, 1));
}

#[test]
fn new_instances_with_different_peers_found_no_cluster() {
    let mut world = World::new();
    (0..2).for_each(|_| add_with_common_peers(&mut world));
    world.add_with(|config| config.peers = vec!["i1:3301".into(), "elsewhere:3301".into()]);
    world.run(Duration::from_secs(5));
    assert!(world.state(0, |state| state.env.identity.is_none()));
}
