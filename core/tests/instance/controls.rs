//! Tests of an operator's controls: weights, leadership transfers, the rate of copies and
//! checkpoints.

use basalt_base::{SqlResult, SqlState};

use super::distributed::replica_sets;
use super::snapshot_interval::CONN;
use super::*;
use basalt_core::Control;

/// Sends `command` to node 0, and returns its reply.
fn control(world: &mut World, command: Control) -> SqlResult<String> {
    ask(world, Body::Control { request: 1, command })
}

pub(super) fn ask(world: &mut World, body: Body) -> SqlResult<String> {
    let msg = Msg::new(0, body);
    let event = Event::Peer { from: PeerAddr::new("operator"), msg };
    world.push(0, MS, event);
    loop {
        world.step();
        match world.operator_replies.pop() {
            Some(Body::CommandReply { outcome, .. }) => return outcome,
            Some(Body::StatusReply { text, .. }) => return Ok(text),
            _ => {}
        }
    }
}

pub(super) fn set_weight(world: &mut World, replicaset: &str, weight: u32) -> Result<(), SqlState> {
    let command = Control::SetWeight { replicaset: replicaset.into(), weight };
    control(world, command).map(drop).map_err(|error| error.state)
}

/// Creates the table `wide` with 8 MB of rows.
fn load_wide_rows(world: &mut World) {
    let create = "create table wide (id int primary key, pad text)";
    let insert = "insert into wide select g, repeat('x', 8192) from generate_series(1, 1024) g";
    world.connect(0, CONN);
    world.expect(0, CONN, &[(create, "CREATE TABLE"), (insert, "INSERT 0 1024")]);
}

/// Runs until `is_done`, and returns the whole seconds that this took.
fn seconds_until(world: &mut World, is_done: impl Fn(&World) -> bool) -> u64 {
    let began = world.now;
    while !is_done(world) {
        assert!(world.now < began + 30_000 * MS, "it never ends");
        world.run(Duration::from_millis(10));
    }
    (world.now - began) / (1_000 * MS)
}

#[test]
fn buckets_follow_weights_at_the_limited_rate() {
    let mut world = replica_sets(2);
    load_wide_rows(&mut world);
    assert_eq!(set_weight(&mut world, "default_2", 0), Err(SqlState::InvalidParameterValue));
    assert_eq!(set_weight(&mut world, "unknown", 2), Err(SqlState::UndefinedObject));
    let owned = |world: &World, at| world.state(at, |state| state.replicas.owned_bucket_count());
    let all = owned(&world, 0) + owned(&world, 1);
    world.expect(0, CONN, &[("alter system set copy_rate_limit = 1", "ALTER SYSTEM")]);
    set_weight(&mut world, "default_2", 9).unwrap();
    // Two fifths of the rows move.
    let seconds = seconds_until(&mut world, |world| owned(world, 1) == all / 10 * 9);
    assert!((3..=5).contains(&seconds), "{seconds} s");
    world.expect(0, CONN, &[("select 'n=' || count(*) from wide", "n=1024")]);
}

#[test]
fn snapshot_is_received_at_the_limited_rate() {
    let mut world = three_instances();
    world.connect(0, CONN);
    world.expect(0, CONN, &[("alter system set copy_rate_limit = 2", "ALTER SYSTEM")]);
    world.kill(2);
    world.run(Duration::from_secs(8));
    let (create, insert) = (
        "create table wide (id int primary key, pad text)",
        "insert into wide select g, repeat('x', 8192) from generate_series(1, 1024) g",
    );
    world.expect(0, CONN, &[(create, "CREATE"), (insert, "INSERT"), ("checkpoint", "CHECKPOINT")]);
    let last = world.state(0, |s| s.replicas.shard.as_ref().unwrap().applied);
    world.start(2);
    let has_caught_up =
        |s: &State| s.replicas.shard.as_ref().is_some_and(|shard| shard.has_applied(last));
    assert_eq!(seconds_until(&mut world, |world| world.state(2, has_caught_up)), 4);
}

#[test]
fn promoted_instance_leads_its_replica_set() {
    let mut world = three_instances();
    let promote = |world: &mut World, at: usize| {
        let command = Control::Promote { instance: format!("default_1_{}", at + 1) };
        control(world, command).map(drop).map_err(|error| error.state)
    };
    let term = |world: &World| world.state(0, |s| s.replicas.group(GroupId(1)).unwrap().term());
    for at in [2, 1, 0] {
        assert_eq!((promote(&mut world, at), world.leaders(GroupId(1))), (Ok(()), vec![at]));
    }
    let before = term(&world);
    world.kill(2);
    world.run(Duration::from_secs(1));
    assert_eq!(promote(&mut world, 2), Err(SqlState::ObjectNotInPrerequisiteState));
    assert_eq!(promote(&mut world, 7), Err(SqlState::UndefinedObject));
    assert_eq!((promote(&mut world, 0), term(&world)), (Ok(()), before));
}

#[test]
fn instance_with_a_full_disk_is_not_promoted() {
    let mut world = three_instances();
    let leaders = world.leaders(GroupId(1));
    for at in (0..3).filter(|at| !leaders.contains(at)) {
        world.nodes[at].disk.capacity = Some(0);
        world.run(Duration::from_secs(6));
        let command = Control::Promote { instance: format!("default_1_{}", at + 1) };
        let message = control(&mut world, command).unwrap_err().message;
        assert!(message.ends_with("has a full disk"), "{message}");
        assert_eq!(world.leaders(GroupId(1)), leaders);
        world.nodes[at].disk.capacity = None;
    }
}

#[test]
fn checkpoint_writes_a_snapshot_on_every_replica_or_reports_why_not() {
    let mut world = three_instances();
    world.connect(0, CONN);
    let create = "create table t (id int primary key)";
    world.expect(0, CONN, &[(create, "CREATE TABLE"), ("checkpoint", "CHECKPOINT")]);
    for at in 0..3 {
        world.state(at, |s| {
            let node = s.replicas.group(GroupId(1)).unwrap().node();
            assert_eq!(node.snapshot().index, node.last_index(), "node {at}");
        });
    }
    world.nodes[1].fail_snapshot_create = true;
    world.expect(0, CONN, &[("insert into t values (1)", "INSERT"), ("checkpoint", "58030")]);
    world.kill(1);
    world.query(0, CONN, "checkpoint");
    seconds_until(&mut world, |world| world.is_ready(0, CONN));
    assert!(world.received(0, CONN, "no checkpoint was confirmed by default_1_2"));
}

#[test]
fn checkpoint_waits_for_a_slow_replica_across_a_leader_change() {
    let mut world = three_instances();
    world.connect(0, CONN);
    world.expect(0, CONN, &[("create table t as select 1", "SELECT 1")]);
    world.nodes[2].write_time = 500 * MS;
    world.query(0, CONN, "checkpoint");
    world.run(Duration::from_millis(20));
    world.transfer_leadership(GroupId::RING, 1);
    seconds_until(&mut world, |world| world.is_ready(0, CONN));
    assert!(world.received(0, CONN, "CHECKPOINT"));
    assert!(!world.received(0, CONN, "no checkpoint was confirmed"));
}

#[test]
fn expel_and_status_name_the_slot_that_keeps_a_drained_replica_set() {
    let mut world = replica_sets(2);
    world.connect(0, CONN);
    let slot = "select pg_create_logical_replication_slot('nightly', 'test_decoding')";
    world.expect(0, CONN, &[(slot, "SELECT 1"), ("update account set balance = 1", "UPDATE")]);
    let expel = Body::ExpelReplicaset { request: 1, name: "default_2".into(), force: false };
    let reply = ask(&mut world, expel).unwrap();
    assert!(reply.ends_with("replication slots: nightly"), "{reply}");
    seconds_until(&mut world, |world| !world.state(1, |state| state.replicas.has_buckets()));
    world.run(Duration::from_secs(2));
    let status = ask(&mut world, Body::Status { request: 1 }).unwrap();
    assert!(status.contains("replication slots: nightly"), "{status}");
}
