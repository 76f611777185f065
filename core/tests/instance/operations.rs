//! Tests of the conditions that an operator must be told of, and of the commands that are refused.

use basalt_base::{SqlResult, SqlState};
use basalt_core::internals::txn::remote::global_copies::announce;

use super::controls::{ask, set_weight};
use super::world::{TableKind, cluster_of};
use super::*;

const CONN: ConnId = ConnId(1);

pub(super) fn status(world: &mut World) -> String {
    ask(world, Body::Status { request: 1 }).unwrap()
}

/// Returns the value of the metric `name` on node `at`.
pub(super) fn metric(world: &mut World, at: usize, name: &str) -> u64 {
    let metrics = inspect(world, at, basalt_runtime::Inspect::Metrics);
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap().parse().unwrap()
}

pub(super) fn expel(world: &mut World, at: usize, force: bool) -> SqlResult<String> {
    let uuid = world.state(0, |s| {
        s.replicas.ring.as_ref().unwrap().state.instances[&InstanceId(at as u64 + 1)].uuid
    });
    ask(world, Body::Expel { request: 1, uuid, force })
}

fn expel_second_set(world: &mut World, force: bool) -> SqlResult<String> {
    ask(world, Body::ExpelReplicaset { request: 1, name: "default_2".into(), force })
}

/// Returns the response of node `at` to a monitoring request.
fn inspect(world: &mut World, at: usize, subject: basalt_runtime::Inspect) -> String {
    world.push(at, 0, Event::Inspect { request: 1, subject });
    world.run(Duration::from_millis(1));
    std::mem::take(&mut world.nodes[at].inspect_response)
}

pub(super) fn health(world: &mut World, at: usize) -> String {
    inspect(world, at, basalt_runtime::Inspect::Health)
}

#[test]
fn instance_that_cannot_send_is_ready_only_while_it_has_a_relay() {
    let mut world = three_instances();
    assert_eq!([GroupId::RING, GroupId(1)].map(|group| world.leaders(group)), [[0], [0]]);
    for (unreachable, expected) in [
        (vec![0], r#""ready":true"#),
        (vec![0, 1], "cannot reach the leader default_1_1 at i1:3301"),
        (vec![], r#""ready":true"#),
    ] {
        world.nodes[2].unreachable = unreachable;
        world.run(Duration::from_secs(3));
        let health = health(&mut world, 2);
        assert!(health.contains(expected), "{health}");
    }
}

#[test]
fn leader_that_cannot_send_is_not_ready() {
    for (sets, factor, at) in [(1, 3, 0), (3, 1, 0), (3, 1, 2)] {
        let mut world = cluster_of(sets, factor, |_| {});
        world.nodes[at].unreachable = (0..3).filter(|other| *other != at).collect();
        world.run(Duration::from_secs(5));
        assert!(health(&mut world, at).contains(r#""ready":false"#), "node {at} of {sets} sets");
        world.nodes[at].unreachable.clear();
        world.run(Duration::from_secs(5));
        assert!(health(&mut world, at).contains(r#""ready":true"#), "node {at} of {sets} sets");
    }
}

/// Returns two replica sets of one instance, each with 8 MB of memory, and the table `t`, which is
/// created with `clauses` and has `rows` rows of 4 kB.
fn two_small_sets(clauses: &str, rows: u32) -> World {
    let mut world = World::new();
    for _ in 0..2 {
        world.add_with(|config| {
            (config.limits.memory, config.limits.buckets) = (8 << 20, 60);
            config.limits.log_before_snapshot = 128 << 10;
        });
        world.run(Duration::from_secs(3));
    }
    world.connect(0, CONN);
    let create = format!("create table t (id int primary key, v text) {clauses}");
    world.expect(0, CONN, &[(&create, "CREATE TABLE")]);
    for first in (0..rows).step_by(100) {
        let insert = format!(
            "insert into t select {first} + g, repeat('x', 4000) from generate_series(1, 100) g"
        );
        world.expect(0, CONN, &[(&insert, "INSERT 0 100")]);
    }
    world
}

#[test]
fn drain_without_room_is_refused_and_a_forced_one_is_reported_and_canceled() {
    let mut world = two_small_sets("", 1_900);
    for refused in [expel_second_set(&mut world, false), expel(&mut world, 1, false)] {
        let message = refused.unwrap_err().message;
        assert!(message.contains("of memory, but the other replica sets have room"), "{message}");
    }
    expel_second_set(&mut world, true).unwrap();
    world.run(Duration::from_secs(50));
    let stalled = status(&mut world);
    assert!(stalled.contains("the drain of replica set default_2 has stalled"), "{stalled}");
    assert!(stalled.contains("no other replica set has memory"), "{stalled}");
    assert_eq!(metric(&mut world, 0, "basalt_drains_stalled"), 1);

    set_weight(&mut world, "default_2", 1).unwrap();
    world.run(Duration::from_secs(10));
    assert_eq!(world.state(1, |s| s.replicas.owned_bucket_count()), 30);
    assert_eq!(metric(&mut world, 0, "basalt_drains_stalled"), 0);
    world.expect(0, CONN, &[("select 'n=' || count(*) from t", "n=1900")]);
}

#[test]
fn drain_is_refused_if_any_replica_lacks_room_for_any_kind_of_table() {
    for (factor, kind, resource) in [
        (3, TableKind::Sharded, "memory"),
        (1, TableKind::Home, "memory"),
        (3, TableKind::Cold, "disk space"),
    ] {
        let mut world = cluster_of(2, factor, |limits| limits.log_before_snapshot = 128 << 10);
        kind.create(&mut world, CONN, "t (id int primary key, v text)");
        let rows = "select g, repeat(md5(g::text), 125) from generate_series(1, 500) g";
        world.expect(0, CONN, &[(&format!("insert into t {rows}"), "INSERT 0 500")]);
        world.expect(0, CONN, &[("checkpoint", "CHECKPOINT")]);
        // The last node is in the second replica set, and a follower if there are any.
        let last = world.nodes.len() - 1;
        if kind == TableKind::Cold {
            world.nodes[last].disk.capacity = Some(0);
            world.run(Duration::from_secs(12));
        } else {
            // The command follows at once, before the instance has reported its shortage.
            let held = world.state(last, |state| state.replicas.row_bytes());
            super::memory_limit::set_memory(&world, last, held / 4 * 5 + (256 << 10));
        }
        let expel = Body::ExpelReplicaset { request: 1, name: "default_1".into(), force: false };
        let message = ask(&mut world, expel).unwrap_err().message;
        assert!(message.contains(&format!("of {resource}, but")), "{kind:?}: {message}");
    }
}

#[test]
fn global_tables_need_no_room_and_a_finished_drain_cannot_be_canceled() {
    let mut world = two_small_sets("distributed globally", 1_000);
    expel_second_set(&mut world, false).unwrap();
    world.run(Duration::from_secs(5));
    assert_eq!(set_weight(&mut world, "default_2", 1), Err(SqlState::ObjectNotInPrerequisiteState));
}

#[test]
fn voter_that_a_quorum_needs_is_not_expelled() {
    // With a replication factor of 1, only the ring needs the instance.
    for factor in [3, 1] {
        let mut world = World::new();
        for _ in 0..3 {
            world.add(factor);
            world.run(Duration::from_secs(1));
        }
        world.kill(2);
        world.run(Duration::from_secs(2));
        let error = expel(&mut world, 1, true).unwrap_err();
        assert!(error.message.ends_with("the ring needs it for its quorum"), "{error}");
    }
}

#[test]
fn replica_is_expelled_only_after_the_dead_one() {
    let mut world = World::new();
    for _ in 0..6 {
        world.add_with(|config| (config.replication_factor, config.limits.buckets) = (3, 60));
        world.run(Duration::from_millis(700));
    }
    world.kill(2);
    world.run(Duration::from_secs(2));
    let error = expel(&mut world, 1, true).unwrap_err();
    assert!(error.message.ends_with("replica set default_1 needs it for its quorum"), "{error}");
    assert_eq!(error.fields.hint.as_deref(), Some("Restart or expel default_1_3 first."));
    expel(&mut world, 2, false).unwrap();
    expel(&mut world, 1, false).unwrap();
    world.run(Duration::from_secs(3));
    assert_eq!(world.nodes[1].stopped, Some(StopReason::Expelled));
}

#[test]
fn expelled_instance_is_listed_while_it_votes() {
    let mut world = three_instances();
    world.kill(2);
    world.run(Duration::from_secs(2));
    // The ring leader's check would refuse the command, so its entry is proposed directly.
    let entry = basalt_cluster::RingEntry::Expel {
        id: InstanceId(2),
        force: true,
        at: basalt_runtime::Wall(0),
    };
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let propose = async move { announce(&instance, entry).await.map(drop).unwrap() };
    world.state(0, |state| state.env.spawner.spawn(propose));
    world.run(Duration::from_secs(2));
    let status = status(&mut world);
    assert!(status.contains("instance default_1_2 is being expelled, but still votes"), "{status}");
    assert!(status.contains("default_1_2  Online→Expelled"), "{status}");
}

#[test]
fn restarted_instances_keep_their_location_and_report_a_shared_process() {
    let mut world = three_instances();
    let mut restart_with = |process: Option<&str>| {
        for at in 1..3 {
            let labels = process.map(|process| ("PROCESS".to_owned(), process.to_owned()));
            world.nodes[at].config.failure_domain = labels.into_iter().collect();
            world.kill(at);
            world.start(at);
            world.run(Duration::from_secs(2));
        }
        status(&mut world)
    };
    let shared = restart_with(Some("i2:3301"));
    assert!(shared.contains("default_1 has 2 replicas in the process at i2:3301"), "{shared}");
    assert!(shared.contains("DC=dc3,PROCESS=i2:3301"), "{shared}");
    let separate = restart_with(None);
    assert!(separate.contains("Nothing needs attention"), "{separate}");
    assert!(separate.contains("DC=dc3 "), "{separate}");
}

#[test]
fn status_warns_of_instances_that_can_exceed_their_machine() {
    let mut world = World::new();
    for id in [1, 2, 2] {
        world.add_with(|config| {
            config.replication_factor = 3;
            config.host.machine = Some(basalt_cluster::health::Machine { id, memory: 1_536 << 20 });
        });
        world.run(Duration::from_secs(1));
    }
    let status = status(&mut world);
    assert_eq!(status.matches("lower --memory").count(), 1, "{status}");
    assert!(status.contains("instance default_1_2 and 1 more may use 2048 MiB"), "{status}");
    world.connect(1, CONN);
    world.expect(1, CONN, &[("show instance_memory", "1024MB")]);
}

#[test]
fn leader_with_a_full_disk_also_gives_up_the_ring() {
    for (sets, factor) in [(1, 3), (3, 1)] {
        let mut world = cluster_of(sets, factor, |_| {});
        assert_eq!(world.leaders(GroupId::RING), [0]);
        world.nodes[0].disk.capacity = Some(0);
        world.run(Duration::from_secs(16));
        assert!(matches!(world.leaders(GroupId::RING)[..], [1 | 2]), "{sets} sets");
        assert!(factor == 1 || matches!(world.leaders(GroupId(1))[..], [1 | 2]));
        let report = status(&mut world);
        assert!(report.contains("default_1_1 is out of disk space"), "{report}");
        assert_eq!(metric(&mut world, 0, "basalt_disk_available_bytes"), 0);
    }
}
