//! Tests of the recovery from a permanent loss of quorum.

use super::rebalance::{has_prepared, shard_request};
use super::*;
use basalt_core::message::ShardRequest;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

/// Sends `basalt recover` to node `at`, and returns the text or the error message of its reply.
fn recover(world: &mut World, at: usize, plan: Option<&str>) -> String {
    let body = Body::Recover { request: 1, plan: plan.map(str::to_owned) };
    let from = PeerAddr::new("operator");
    let event = Event::Peer { from, msg: Msg::new(0, body) };
    world.push(at, 0, event);
    world.run(Duration::from_secs(4));
    let Some(Body::CommandReply { outcome, .. }) = world.operator_replies.pop() else {
        panic!("no reply")
    };
    outcome.unwrap_or_else(|error| error.message)
}

/// Plans a recovery through node `at` and applies it. Returns the plan's description.
pub(super) fn plan_and_apply(world: &mut World, at: usize) -> String {
    let plan = recover(world, at, None);
    let applied = recover(world, at, plan.split("--apply ").nth(1));
    assert!(applied.starts_with("applied plan"), "{plan}\n{applied}");
    plan
}

/// Returns a cluster of `count` instances with 100 rows in `t`, and `A` connected to each instance.
fn cluster(count: usize, factor: u8) -> World {
    let mut world = World::new();
    for _ in 0..count {
        world.add(factor);
        world.run(Duration::from_millis(700));
    }
    world.run(Duration::from_secs(if count > usize::from(factor) { 8 } else { 1 }));
    (0..count).for_each(|at| world.connect(at, A));
    let fill = "create table t (id int primary key); insert into t select generate_series(1, 100)";
    world.expect(0, A, &[(fill, "INSERT 0 100")]);
    world
}

/// Kills the nodes in `lost`, and runs until the others have noticed.
fn lose(world: &mut World, lost: &[usize]) {
    lost.iter().for_each(|at| world.kill(*at));
    world.run(Duration::from_secs(2));
}

fn expect_rows(world: &mut World, at: usize, count: usize) {
    world.expect(at, A, &[("select 'n', count(*) from t", &format!("n{count}"))]);
}

#[test]
fn replication_factor_2_recovers_every_committed_row() {
    for (lost, survivor) in [(0, 1), (1, 0)] {
        let mut world = cluster(2, 2);
        // The follower has the last row but does not know yet that it is committed.
        world.query(0, A, "insert into t values (101)");
        while !world.received(0, A, "INSERT 0 1") {
            world.run(Duration::from_micros(50));
        }
        lose(&mut world, &[lost]);
        world.nodes[lost].disk = ModelDisk::default();
        world.nodes[lost].config.peers = vec![world.nodes[survivor].config.address.clone()];
        world.start(lost);
        let plan = plan_and_apply(&mut world, survivor);
        assert_eq!(plan.matches("Nothing that was committed is lost").count(), 2, "{plan}");
        expect_rows(&mut world, survivor, 101);
        world.run(Duration::from_secs(8));
        assert_eq!(world.voters(survivor, GroupId(1)).len(), 2, "the empty instance has rejoined");
        world.connect(lost, B);
        world.expect(lost, B, &[("create table u (); insert into t values (102)", "INSERT 0 1")]);
        world.check_stores();
    }
}

#[test]
fn lone_survivor_continues_and_returning_members_are_fenced() {
    let mut world = cluster(3, 3);
    lose(&mut world, &[0, 1]);
    let plan = plan_and_apply(&mut world, 2);
    assert!(plan.contains("Recent commits MAY BE LOST"), "{plan}");
    world.expect(2, A, &[("insert into t values (101)", "INSERT 0 1")]);
    // The former majority runs without hearing that it was expelled.
    world.nodes[2].drops_outgoing = |body| matches!(body, Body::Expelled(_));
    (0..2).for_each(|at| world.start(at));
    world.run(Duration::from_secs(3));
    world.expect(2, A, &[("insert into t values (102)", "INSERT 0 1")]);
    world.nodes[2].drops_outgoing = |_| false;
    world.kill(2);
    world.start(2);
    world.run(Duration::from_secs(3));
    assert!((0..2).all(|at| world.nodes[at].stopped == Some(StopReason::Expelled)));
    world.connect(2, A);
    expect_rows(&mut world, 2, 102);
}

#[test]
fn most_up_to_date_survivor_is_chosen() {
    for lagging in [3, 4] {
        let mut world = cluster(5, 5);
        world.nodes[lagging].drops_raft = |group, _| group != GroupId::RING;
        world.expect(0, A, &[("insert into t values (101)", "INSERT 0 1")]);
        lose(&mut world, &[0, 1, 2]);
        world.nodes[lagging].drops_raft = |_, _| false;
        plan_and_apply(&mut world, lagging);
        expect_rows(&mut world, lagging, 101);
        assert_eq!(world.voters(lagging, GroupId(1)), [4, 5]);
    }
}

#[test]
fn one_replica_set_is_recovered_while_the_ring_has_a_quorum() {
    let mut world = cluster(6, 3);
    lose(&mut world, &[3, 5]);
    let plan = plan_and_apply(&mut world, 0);
    assert!(plan.contains("Constraints between") && !plan.contains("the ring,"), "{plan}");
    assert!(!plan.contains("PARTLY APPLIED"), "{plan}");
    expect_rows(&mut world, 0, 100);
    world.expect(1, A, &[("alter table t add v int; update t set v = 1", "UPDATE 100")]);
    assert!(recover(&mut world, 0, None).contains("every Raft group has a leader"));
}

#[test]
fn transaction_is_completed_on_a_survivor_that_missed_only_its_commit() {
    let mut world = cluster(6, 3);
    let ends = |body: &Body| shard_request(body).is_some_and(ShardRequest::has_end);
    (0..3).for_each(|at| world.nodes[at].drops_outgoing = ends);
    (3..6).for_each(|at| {
        world.nodes[at].drops_outgoing =
            |body| matches!(shard_request(body), Some(ShardRequest::ResolveOutcome { .. }));
    });
    world.expect(0, A, &[("delete from t where id > 50", "DELETE 50")]);
    world.run(Duration::from_millis(100));
    world.nodes[5].drops_raft = |group, _| group != GroupId::RING;
    (0..6).for_each(|at| world.nodes[at].drops_outgoing = |_| false);
    // The primary participant forgets its decision once the other replica set has acknowledged it.
    world.run(Duration::from_secs(15));
    assert!(has_prepared(&world, 5) && !has_prepared(&world, 3));
    lose(&mut world, &[3, 4]);
    let plan = plan_and_apply(&mut world, 0);
    assert!(plan.contains("that will be completed: 1") && !plan.contains("PARTLY"), "{plan}");
    expect_rows(&mut world, 0, 50);
}

#[test]
fn plan_reports_a_transaction_whose_writes_the_survivor_has_missed() {
    let mut world = cluster(6, 3);
    world.nodes[5].drops_raft = |group, _| group != GroupId::RING;
    world.expect(0, A, &[("delete from t where id > 50", "DELETE 50")]);
    lose(&mut world, &[3, 4]);
    let plan = recover(&mut world, 0, None);
    assert!(plan.contains("default_2 has lost their writes: at least 1"), "{plan}");
}

#[test]
fn plan_is_not_applied_after_the_cluster_has_changed() {
    let mut world = cluster(3, 3);
    lose(&mut world, &[0]);
    assert!(recover(&mut world, 2, None).contains("every Raft group has a leader"));
    lose(&mut world, &[1]);
    let plan = recover(&mut world, 2, None);
    assert!(recover(&mut world, 2, Some("00000000")).contains("does not match"));
    world.start(1);
    let applied = recover(&mut world, 2, plan.split("--apply ").nth(1));
    assert!(applied.starts_with("cannot recover"), "{applied}");
    assert_eq!(world.voters(2, GroupId(1)).len(), 3);
}

#[test]
fn survivor_that_missed_a_rewrite_or_a_bucket_move_is_refused() {
    let mut world = cluster(3, 3);
    world.nodes[2].drops_raft = |group, _| group != GroupId::RING;
    world.expect(0, A, &[("alter table t alter id type text", "ALTER TABLE")]);
    lose(&mut world, &[0, 1]);
    let refusal = recover(&mut world, 2, None);
    assert!(refusal.contains("has missed a change of table \"t\""), "{refusal}");

    let mut world = cluster(3, 3);
    world.nodes[2].drops_raft = |group, _| group != GroupId::RING;
    (0..3).for_each(|_| _ = world.add(3));
    world.run(Duration::from_secs(8));
    lose(&mut world, &[0, 1]);
    let refusal = recover(&mut world, 2, None);
    assert!(refusal.contains("disagree on a bucket move"), "{refusal}");
}

#[test]
fn schema_change_in_progress_is_completed_if_only_the_ring_may_have_lost_entries() {
    // The ring has three voters, and the replica set has four.
    let mut world = cluster(4, 4);
    let schema = |world: &World| world.state(2, |s| s.recovery_facts().unwrap().catalog_schema);
    let before = schema(&world);
    world.query(0, A, "alter table t alter id type text");
    while schema(&world) == before {
        world.run(Duration::from_micros(50));
    }
    lose(&mut world, &[0, 1]);
    assert!(world.state(2, |s| s.recovery_facts().unwrap().outdated_table.is_some()));
    plan_and_apply(&mut world, 2);
    world.expect(2, A, &[("select 'n', max(id), count(*) from t", "n99100")]);
}

#[test]
fn replica_set_without_a_survivor_is_refused() {
    let mut world = cluster(2, 1);
    lose(&mut world, &[1]);
    let refusal = recover(&mut world, 0, None);
    assert!(refusal.contains("default_2 has no surviving replica"), "{refusal}");
}

#[test]
fn survivor_without_a_quorum_reads_global_tables_from_another_replica_set() {
    let mut world = cluster(4, 2);
    let create = "create table g (id int) distributed globally; insert into g values (7)";
    world.expect(0, A, &[(create, "INSERT 0 1")]);
    lose(&mut world, &[3]);
    world.run(Duration::from_secs(6));
    world.expect(2, A, &[("select 'n', id from g", "n7")]);
}

#[test]
fn schema_change_without_a_ring_leader_names_the_ring() {
    let mut world = cluster(2, 2);
    lose(&mut world, &[0]);
    world.query(1, A, "create table u ()");
    world.run(Duration::from_secs(11));
    let message = "could not reach a leader of the ring";
    assert!(world.received(1, A, message), "{:?}", world.response(1, A));
}
