//! Tests of instances whose data directories go back in time.

use super::world::{TableKind, cluster_of, replica_sets};
use super::*;

const A: ConnId = ConnId(1);
const TOTAL: &str = "select 'sum=' || sum(balance) || '.' from account";
const TRANSFERS: &str =
    "update account set balance = balance + case when id <= 500 then 1 else -1 end";

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Kills node `at`, and starts it on a copy of `disk`.
pub(super) fn revert(world: &mut World, at: usize, disk: &ModelDisk) {
    world.kill(at);
    world.nodes[at].disk = disk.clone();
    world.nodes[at].disk.close_all();
    world.start(at);
}

fn restart(world: &mut World, at: usize) {
    world.kill(at);
    world.start(at);
}

/// Runs until node `at` stops, asserts that it has not accepted clients, and returns the reason.
fn run_until_stopped(world: &mut World, at: usize) -> StopReason {
    for _ in 0..5_000 {
        world.run(Duration::from_millis(1));
        assert!(!world.state(at, |state| state.replicas.caught_up), "node {at} serves");
        if let Some(reason) = world.nodes[at].stopped.clone() {
            return reason;
        }
    }
    panic!("node {at} keeps running");
}

fn assert_refuses(world: &mut World, at: usize, text: &str) {
    let reason = run_until_stopped(world, at);
    assert!(matches!(&reason, StopReason::Unusable(found) if found.contains(text)), "{reason:?}");
}

fn accept_loss(world: &mut World, at: usize) {
    world.kill(at);
    world.nodes[at].disk.remove(identity::REVERTED_FILE);
    world.start(at);
}

#[test]
fn only_copy_serves_again_once_its_loss_is_accepted() {
    // The ring needs the reverted instance, has it as its leader, as a voter, or as a learner.
    for (sets, at) in [(2, 1), (3, 0), (3, 2), (4, 3)] {
        let mut world = replica_sets(sets);
        let (other, old) = ((at + 1) % sets, world.nodes[at].disk.clone());
        let slot = "select 'slot=' || slot_name from \
                    pg_create_logical_replication_slot('s', 'test_decoding')";
        world.expect(other, A, &[(slot, "slot=s"), (TRANSFERS, "UPDATE 1000")]);
        revert(&mut world, at, &old);
        assert_refuses(&mut world, at, "has gone back in time");
        restart(&mut world, at);
        assert_refuses(&mut world, at, "remove the file `reverted`");

        accept_loss(&mut world, at);
        world.run(seconds(4));
        assert!(world.state(at, State::is_ready), "{sets}, {at}: {:?}", world.nodes[at].stopped);
        let status = "select wal_status from pg_replication_slots";
        world.expect(other, A, &[(status, "lost"), (TRANSFERS, "UPDATE 1000")]);
        restart(&mut world, at);
        world.run(seconds(3));
        assert!(world.state(at, State::is_ready));

        // The acceptance does not cover a second revert.
        revert(&mut world, at, &old);
        assert_refuses(&mut world, at, "has gone back in time");
    }
}

#[test]
fn newer_directory_can_replace_one_that_has_missed_a_schema_change_or_a_move() {
    let changes = [
        ("alter table account alter balance type int", "a change of table \"account\""),
        ("", "a bucket move"),
    ];
    for (statement, missed) in changes {
        let mut world = replica_sets(3);
        let old = world.nodes[2].disk.clone();
        if statement.is_empty() {
            controls::set_weight(&mut world, "default_3", 2).unwrap();
            world.run(seconds(10));
        } else {
            world.expect(0, A, &[(statement, "ALTER TABLE")]);
        }
        world.kill(2);
        let newest = world.nodes[2].disk.clone();
        revert(&mut world, 2, &old);
        assert_refuses(&mut world, 2, "has gone back in time");
        accept_loss(&mut world, 2);
        assert_refuses(&mut world, 2, missed);
        revert(&mut world, 2, &newest);
        world.run(seconds(3));
        assert!(world.state(2, State::is_ready), "{missed}: {:?}", world.nodes[2].stopped);
        world.expect(0, A, &[(TOTAL, "sum=100000.")]);
    }
}

#[test]
fn loss_that_only_the_leader_of_the_ring_knows_of_can_be_accepted_too() {
    let mut world = replica_sets(3);
    let at = (world.leaders(GroupId::RING)[0] + 1) % 3;
    let old = world.nodes[at].disk.clone();
    world.nodes[at].drops_outgoing = |body| matches!(body, Body::History(_));
    world.expect(0, A, &[("create role app", "CREATE ROLE")]);
    revert(&mut world, at, &old);
    world.nodes[at].drops_outgoing = |_| false;
    assert_refuses(&mut world, at, "has gone back in time");
    accept_loss(&mut world, at);
    world.run(seconds(4));
    assert!(world.state(at, State::is_ready), "{:?}", world.nodes[at].stopped);
}

#[test]
fn peers_remember_across_a_shutdown_of_the_whole_cluster() {
    let mut world = replica_sets(3);
    world.kill(2);
    let old = world.nodes[2].disk.clone();
    world.start(2);
    world.run(seconds(2));
    world.expect(0, A, &[(TRANSFERS, "UPDATE 1000")]);
    (0..3).for_each(|at| world.push(at, 0, Event::Shutdown));
    world.run(seconds(20));
    (0..3).for_each(|at| world.kill(at));
    // The reverted instance starts first, and finds nobody to ask.
    revert(&mut world, 2, &old);
    world.run(seconds(2));
    (0..2).for_each(|at| world.start(at));
    assert_refuses(&mut world, 2, "has gone back in time");
}

#[test]
fn reverted_replica_does_not_elect_a_leader_that_lacks_its_commits() {
    for kind in TableKind::ALL {
        let mut world = three_instances();
        let leader = world.leaders(GroupId(1))[0];
        let (reverted, lagging) = ((leader + 1) % 3, (leader + 2) % 3);
        world.connect(0, A);
        kind.create(&mut world, A, "t (id int primary key)");
        let old = world.nodes[reverted].disk.clone();
        world.nodes[lagging].drops_raft = |_, _| true;
        world.connect(leader, ConnId(2));
        world.expect(leader, ConnId(2), &[("insert into t values (1)", "INSERT 0 1")]);
        world.kill(leader);
        world.nodes[lagging].drops_raft = |_, _| false;
        revert(&mut world, reverted, &old);
        let reason = run_until_stopped(&mut world, reverted);
        assert!(matches!(reason, StopReason::LostEntries(_)), "{reason:?}");

        restart(&mut world, reverted);
        world.start(leader);
        world.run(seconds(10));
        assert_eq!(world.state(reverted, |state| state.env.instance_id()), InstanceId(4));
        world.connect(reverted, ConnId(3));
        world.expect(reverted, ConnId(3), &[("select 'n=' || count(*) from t", "n=1")]);
        restart(&mut world, reverted);
        world.run(seconds(2));
        assert!(world.state(reverted, State::is_ready));
    }
}

#[test]
fn revert_is_noticed_when_the_only_peer_that_knows_of_it_returns() {
    let mut world = three_instances();
    world.connect(0, A);
    world.expect(0, A, &[("create table t (id int primary key)", "CREATE TABLE")]);
    world.run(seconds(1));
    let old = [1, 2].map(|at| world.nodes[at].disk.clone());
    world.expect(0, A, &[("insert into t values (1)", "INSERT 0 1")]);
    world.run(seconds(1));
    world.push(0, 0, Event::Shutdown);
    world.run(seconds(20));
    (0..3).for_each(|at| world.kill(at));
    // To these two, this is the same as a crash of all three before the insert, which they must
    // survive without the third.
    (1..3).for_each(|at| revert(&mut world, at, &old[at - 1]));
    world.run(seconds(3));
    world.connect(1, ConnId(2));
    world.expect(1, ConnId(2), &[("insert into t values (2)", "INSERT 0 1")]);

    world.start(0);
    world.run(seconds(3));
    for at in [1, 2] {
        let reason = &world.nodes[at].stopped;
        assert!(matches!(reason, Some(StopReason::LostEntries(_))), "{reason:?}");
    }
    assert_eq!(world.nodes[0].stopped, None);
}

#[test]
fn crashes_and_reverts_of_the_whole_cluster_stop_no_instance() {
    for (sets, factor) in [(3, 1), (1, 3)] {
        let mut world = cluster_of(sets, factor, |_| {});
        TableKind::Sharded.create(&mut world, A, "t (id serial primary key)");
        let old = [0, 1, 2].map(|at| world.nodes[at].disk.clone());
        for round in 0..8u64 {
            world.connect(0, A);
            world.query(0, A, "insert into t select from generate_series(1, 50)");
            world.run(Duration::from_micros(300 * round));
            (0..3usize).filter(|at| (round >> *at) & 1 == 1).for_each(|at| restart(&mut world, at));
            world.run(seconds(3));
            world.disconnect(0, A);
            assert!((0..3).all(|at| world.state(at, State::is_ready)), "round {round}");
        }
        (0..3).for_each(|at| revert(&mut world, at, &old[at]));
        world.run(seconds(3));
        assert!((0..3).all(|at| world.state(at, State::is_ready)));
    }
}
