//! Tests of graceful shutdown and of the errors that clients of a stopping instance receive.

use super::*;
use basalt_core::internals::salt_secret;

const CLIENT: ConnId = ConnId(3);

/// Returns three instances with a filled table, and the indexes of the replica set leader and of a
/// follower. [`CLIENT`] is connected to the follower.
fn cluster() -> (World, usize, usize) {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    world.connect(other, CLIENT);
    assert!(world.returns(
        other,
        CLIENT,
        "create table t (id int primary key, v bigint)",
        "CREATE"
    ));
    let fill = "insert into t select g, 1 from generate_series(1, 5000) g";
    assert!(world.returns(other, CLIENT, fill, "INSERT 0 5000"));
    world.turn_time = 20 * MS;
    (world, leader, other)
}

fn stop(world: &mut World, at: usize) {
    world.push(at, 0, Event::Shutdown);
}

/// Runs until node `at` has stopped, and returns the elapsed time.
fn until_stopped(world: &mut World, at: usize) -> Duration {
    let start = world.now;
    while world.nodes[at].stopped.is_none() {
        world.run(Duration::from_millis(1));
        assert!(world.now - start < 10_000 * MS, "the instance did not stop");
    }
    Duration::from_nanos(world.now - start)
}

#[test]
fn stopping_leader_transfers_leadership_regardless_of_timing() {
    for offset in 0..20 {
        let mut world = three_instances();
        world.run(Duration::from_millis(10 * offset));
        let leader = world.leaders(GroupId(1))[0];
        stop(&mut world, leader);
        let elapsed = until_stopped(&mut world, leader);
        assert!(elapsed < Duration::from_secs(1), "after {elapsed:?}");
        for group in [GroupId::RING, GroupId(1)] {
            let has_new_leader = world.leaders(group).iter().any(|at| *at != leader);
            assert!(has_new_leader, "shutdown at offset {offset}: group {group} has no leader");
        }
    }
}

#[test]
fn shutdown_waits_for_running_statement() {
    let (mut world, _, other) = cluster();
    world.query(
        other,
        CLIENT,
        "insert into t select 9000, count(*) from t, generate_series(1, 40) g",
    );
    world.run(Duration::from_millis(100));
    stop(&mut world, other);
    world.run(Duration::from_millis(100));
    assert_eq!(world.response(other, CLIENT), None, "the statement should still be running");
    let elapsed = until_stopped(&mut world, other);
    assert!(
        elapsed < Duration::from_millis(2500),
        "the statement should finish uninterrupted: {elapsed:?}"
    );
    let (output, _) = world.response(other, CLIENT).unwrap();
    assert!(output.starts_with("CINSERT 0 1Z"), "{output}");
    assert!(output.contains("57P01"), "{output}");
}

#[test]
fn client_of_expelled_instance_gets_shutdown_error() {
    let (mut world, leader, other) = cluster();
    let uuid = world.state(other, |s| {
        s.replicas.ring.as_ref().unwrap().state.instances[&s.env.instance_id()].uuid
    });
    assert!(world.returns(other, CLIENT, "select 1", "SELECT 1"));
    super::rejoin::expel(&mut world, leader, uuid);
    assert_eq!(world.nodes[other].stopped, Some(StopReason::Expelled));
    let (output, _) = world.response(other, CLIENT).unwrap();
    assert!(output.contains("57P01"), "{output}");
}

/// Checks the error for a forwarded write that a shutdown interrupts: `57P01` if the leader
/// confirms that the statement had no effect, and `08007` (outcome unknown) if the leader is
/// unreachable.
#[test]
fn interrupted_write_reports_whether_its_outcome_is_known() {
    for leader_reachable in [true, false] {
        let (mut world, leader, other) = cluster();
        world.query(other, CLIENT, "insert into t select 9000, count(*) from t a, t b");
        world.run(Duration::from_millis(100));
        stop(&mut world, other);
        world.run(Duration::from_millis(1_500));
        if !leader_reachable {
            world.nodes[leader].unreachable.push(other);
        }
        let elapsed = until_stopped(&mut world, other);
        assert!(
            elapsed > Duration::from_millis(500),
            "the grace period was too short: {elapsed:?}"
        );
        let (output, _) = world.response(other, CLIENT).unwrap();
        let code = if leader_reachable { "57P01" } else { "08007" };
        assert!(output.contains("FATAL") && output.contains(code), "{leader_reachable}: {output}");
    }
}

#[test]
fn shutdown_rolls_back_open_transactions() {
    let (mut world, leader, other) = cluster();
    assert!(world.returns(other, CLIENT, "begin", "BEGIN"));
    assert!(world.returns(other, CLIENT, "drop table t", "DROP TABLE"));
    stop(&mut world, other);
    until_stopped(&mut world, other);
    world.connect(leader, CLIENT);
    assert!(world.returns(leader, CLIENT, "select count(*) from t", "5000"));
}

#[test]
fn new_connections_are_rejected_during_shutdown() {
    let (mut world, _, other) = cluster();
    world.query(other, CLIENT, "select count(*) from t a, t b");
    stop(&mut world, other);
    world.run(Duration::from_millis(100));
    let late = ConnId(4);
    world.connect(other, late);
    assert!(world.received(other, late, "57P03"), "{:?}", world.response(other, late));
    // An `SSLRequest` is answered first, because clients do not display an error sent in place of
    // that answer.
    let tls_conn = ConnId(5);
    world.accept(other, tls_conn, ConnKind::Postgres);
    world.send(other, tls_conn, vec![0, 0, 0, 8, 4, 210, 22, 47]);
    world.run(Duration::from_millis(10));
    assert_eq!(world.response(other, tls_conn).unwrap().0, "N");
    world.connect(other, tls_conn);
    assert!(world.received(other, tls_conn, "57P03"), "{:?}", world.response(other, tls_conn));
}

/// Checks that a forwarded statement completes when the leader sees its link to the forwarding
/// instance go down, while that instance stays up and notices nothing.
#[test]
fn a_forwarded_statement_survives_a_broken_link() {
    let mut world = World::new();
    world.add(2);
    world.run(Duration::from_millis(100));
    world.add(2);
    world.run(Duration::from_secs(2));
    let leader = world.leaders(GroupId(1))[0];
    let other = 1 - leader;
    world.connect(other, CLIENT);
    assert!(world.returns(
        other,
        CLIENT,
        "create table t (id int primary key, v bigint)",
        "CREATE"
    ));
    let fill = "insert into t select g, 1 from generate_series(1, 20000) g";
    assert!(world.returns(other, CLIENT, fill, "INSERT 0 20000"));
    world.turn_time = 20 * MS;
    world.query(other, CLIENT, "update t set v = v * 2");
    world.run(Duration::from_millis(10));
    assert!(world.state(leader, |s| !s.rpc.inflight.is_idle()), "should be running on the leader");
    let peer = PeerAddr::new(world.nodes[other].config.address.as_str());
    for event in [Event::LinkDown { peer: peer.clone() }, Event::LinkUp { peer }] {
        world.push(leader, 0, event);
    }
    world.run(Duration::from_secs(5));
    let (output, _) = world.response(other, CLIENT).unwrap();
    assert!(output.contains("UPDATE 20000"), "{output}");
    assert!(world.returns(other, CLIENT, "select sum(v) from t", "40000"));
}

#[test]
fn every_instance_serves_the_ring_leaders_cluster_status() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId::RING)[0];
    let page = |world: &mut World, at: usize| {
        let subject = basalt_runtime::Inspect::Cluster;
        world.push(at, 0, Event::Inspect { request: 1, subject });
        world.run(Duration::from_secs(2));
        std::mem::take(&mut world.nodes[at].inspect_response)
    };
    let leader_page = page(&mut world, leader);
    assert!(leader_page.contains(r#""reachable":true"#), "{leader_page}");
    let other = (leader + 1) % 3;
    assert_eq!(page(&mut world, other), leader_page);

    // An isolated instance still knows the members of its own groups, and that they do not answer.
    for killed in (0..3).filter(|at| *at != other) {
        world.kill(killed);
    }
    world.run(Duration::from_millis(50));
    let alone = page(&mut world, other);
    assert!(
        alone.contains(r#""role":"voter""#) && alone.matches(r#""reachable":false"#).count() == 2,
        "{alone}"
    );
}

#[test]
fn superuser_can_connect_without_a_quorum() {
    let mut world = three_instances();
    for at in 0..3 {
        world.kill(at);
    }
    world.start(0);
    world.run(Duration::from_secs(2));
    world.connect(0, CLIENT);
    assert!(world.received(0, CLIENT, "WARNING"), "{:?}", world.response(0, CLIENT));
    assert!(world.returns(0, CLIENT, "select count(*) from _pico_instance", "SELECT 1"));
    let ordinary_conn = ConnId(4);
    world.accept(0, ordinary_conn, ConnKind::Postgres);
    world.run(Duration::from_secs(4));
    assert_eq!(world.response(0, ordinary_conn), None, "the error should wait for the login");
    world.run(Duration::from_secs(2));
    assert!(
        world.received(0, ordinary_conn, "57P03"),
        "the wait for the login should time out: {:?}",
        world.response(0, ordinary_conn)
    );
    for at in 1..3 {
        world.start(at);
    }
    world.run(Duration::from_secs(2));
    assert!(world.returns(0, CLIENT, "create table t (id int primary key)", "CREATE TABLE"));
}

#[test]
fn mock_salt_secret_is_cluster_wide_and_not_the_cluster_uuid() {
    let world = three_instances();
    let secrets: Vec<_> =
        (0..3).map(|at| world.state(at, |s| salt_secret(&s.env, &s.replicas))).collect();
    assert!(secrets.iter().all(|secret| *secret == secrets[0]));
    let uuid = world.state(0, |s| s.env.identity.as_ref().unwrap().cluster);
    assert!(!secrets[0].starts_with(uuid.as_bytes()));
}
