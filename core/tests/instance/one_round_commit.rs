//! Tests of distributed commits whose votes are final, and of their recovery.

use super::distributed::{one_account_per_set, replica_sets};
use super::operations::{metric, status};
use super::rebalance::shard_request;
use super::*;
use basalt_core::message::{Response, ResponseKind, ShardRequest};

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);
const UPDATED: &str = "select '<' || count(*) || '>' from account where balance = 7";

/// Returns three replica sets, on each of which client `A` of the first has an uncommitted update,
/// and the keys of those rows. Client `B` is on the second.
fn with_open_transaction() -> (World, Vec<u32>) {
    let mut world = replica_sets(3);
    world.connect(1, B);
    let ids = one_account_per_set(&world, 3);
    world.expect(0, A, &[("create table other (n int) distributed globally", "CREATE TABLE")]);
    world.expect(0, A, &[("begin", "BEGIN")]);
    for id in &ids {
        let update = format!("update account set balance = 7 where id = {id}");
        world.expect(0, A, &[(&update, "UPDATE 1")]);
    }
    (world, ids)
}

fn is_end(body: &Body) -> bool {
    shard_request(body).is_some_and(ShardRequest::has_end)
}

fn is_final_vote(body: &Body) -> bool {
    matches!(body, Body::Response(Response { kind: ResponseKind::FinalVote(_), .. }))
}

fn has_records(world: &World) -> bool {
    (0..3)
        .any(|at| world.state(at, |s| s.replicas.shard.as_ref().unwrap().ledger.has_transactions()))
}

#[test]
fn a_commit_takes_one_round_of_replication_unless_it_has_read_other_rows() {
    const WRITE_TIME: u64 = 100 * MS;
    for (read, is_one_round) in [("select 1", true), ("select count(*) from account", false)] {
        let (mut world, _) = with_open_transaction();
        world.expect(0, A, &[(read, "SELECT 1")]);
        world.nodes.iter_mut().for_each(|node| node.write_time = WRITE_TIME);
        let commit = super::transaction_budgets::simple_query("commit");
        assert_eq!(world.exchange(0, A, commit) / WRITE_TIME == 1, is_one_round, "{read}");
        assert!(world.received(0, A, "COMMIT"));
    }
}

#[test]
fn a_commit_survives_the_loss_of_its_coordinator_and_of_all_outcomes() {
    let (mut world, _) = with_open_transaction();
    world.nodes[0].drops_outgoing = is_end;
    world.query(0, A, "commit");
    while !world.is_ready(0, A) {
        world.step();
    }
    assert!(world.received(0, A, "COMMIT"));
    world.kill(0);
    world.start(0);
    world.run(Duration::from_secs(8));
    world.expect(1, B, &[(UPDATED, "<3>")]);
    world.nodes[0].drops_outgoing = |_| false;
    world.run(Duration::from_secs(30));
    assert!(!has_records(&world));
}

#[test]
fn the_coordinator_gets_a_lost_vote_from_the_primary() {
    let (mut world, _) = with_open_transaction();
    world.nodes[2].drops_outgoing = is_final_vote;
    world.query(0, A, "commit");
    world.run(Duration::from_millis(100));
    world.nodes[2].drops_outgoing = |_| false;
    world.run(Duration::from_secs(15));
    assert!(world.received(0, A, "COMMIT"), "{:?}", world.response(0, A));
    world.expect(1, B, &[(UPDATED, "<3>")]);
}

#[test]
fn a_paused_coordinator_does_not_take_a_forgotten_commit_for_an_abort() {
    let mut world = replica_sets(3);
    world.connect(1, B);
    let id = one_account_per_set(&world, 3)[0];
    let update = format!("update account set balance = 7 where id = {id}");
    world.expect(1, B, &[("begin", "BEGIN"), (UPDATED, "<0>"), (&update, "UPDATE 1")]);
    let has_decision = |state: &State| {
        let ledger = &state.replicas.shard.as_ref().unwrap().ledger;
        ledger.has_transactions() && !ledger.has_prepared()
    };
    world.query(1, B, "commit");
    while !world.state(0, has_decision) {
        assert!(!world.is_ready(1, B), "the commit should need a decision");
        world.step();
    }
    world.nodes[0].drops_outgoing = |body| matches!(body, Body::Response(_));
    world.run(Duration::from_millis(50));
    let peer = PeerAddr::new(world.nodes[0].config.address.as_str());
    let link = vec![Event::LinkDown { peer: peer.clone() }, Event::LinkUp { peer }];
    world.push(1, 0, NodeInput::Events(link));
    world.nodes[0].drops_outgoing = |_| false;
    // The coordinator repeats its request, which is delayed for as long as it pauses.
    let is_repeated = |(_, event): &(usize, Event<Msg>)| {
        let Event::Peer { msg, .. } = event else { return false };
        matches!(msg.body(), Body::Request(Request { boot: Some(_), .. }))
            && matches!(shard_request(msg.body()), Some(ShardRequest::Decide { .. }))
    };
    while !world.delayed.iter().any(is_repeated) {
        assert!(!world.is_ready(1, B), "{:?}", world.response(1, B));
        world.deliver_delayed();
        world.nodes[1].delay_requests_to = Some(0);
        world.step();
    }
    let paused = world.nodes[1].instance.take();
    world.run(Duration::from_secs(30));
    assert!(!world.state(0, has_decision));
    world.deliver_delayed();
    // The answer must be the first event after the pause, or the request would time out.
    let is_answer = |input: &NodeInput| {
        let NodeInput::Event(event) = input else { return false };
        let Event::Peer { msg, .. } = &**event else { return false };
        matches!(msg.body(), Body::Response(Response { kind: ResponseKind::Failed(_), .. }))
    };
    let deadline = world.now + 1_000 * MS;
    while !is_answer(&world.queue.values().next().unwrap().2) {
        assert!(world.now < deadline, "the primary should answer that it has no decision");
        world.step();
    }
    world.nodes[1].instance = paused;
    world.run(Duration::from_secs(10));
    assert!(world.received(1, B, "08007"), "{:?}", world.response(1, B));
    world.expect(0, A, &[(UPDATED, "<1>")]);
}

#[test]
fn a_participant_that_has_reported_no_vote_refuses_a_late_prepare() {
    disable_replays();
    let (mut world, _) = with_open_transaction();
    world.nodes[0].delay_requests_to = Some(2);
    world.query(0, A, "commit");
    world.run(Duration::from_millis(100));
    world.nodes[0].delay_requests_to = None;
    world.run(Duration::from_secs(5));
    world.expect(1, B, &[(UPDATED, "<0>")]);
    world.deliver_delayed();
    world.run(Duration::from_secs(15));
    assert!(world.received(0, A, "40001"), "{:?}", world.response(0, A));
    world.expect(1, B, &[(UPDATED, "<0>")]);
}

#[test]
fn snapshots_include_a_commit_that_is_still_prepared() {
    for level in ["repeatable read", "serializable read only"] {
        let (mut world, _) = with_open_transaction();
        world.nodes[0].drops_outgoing = is_end;
        world.expect(0, A, &[("commit", "COMMIT")]);
        world.query(1, B, &format!("begin isolation level {level}; {UPDATED}"));
        world.run(Duration::from_secs(5));
        assert!(world.received(1, B, "<3>"), "{level}: {:?}", world.response(1, B));
    }
}

#[test]
fn a_vote_that_is_down_blocks_only_the_tables_of_its_transaction() {
    let (mut world, ids) = with_open_transaction();
    world.nodes[2].drops_outgoing = is_final_vote;
    world.query(0, A, "commit");
    world.run(Duration::from_millis(100));
    world.kill(2);
    world.run(Duration::from_secs(20));
    assert!(world.received(0, A, "08007"), "{:?}", world.response(0, A));
    let other = "begin isolation level repeatable read; select count(*) from other; commit";
    world.expect(1, B, &[(other, "COMMIT")]);
    world.query(1, B, &format!("select * from account where id = {}", ids[1]));
    world.run(Duration::from_secs(15));
    assert!(world.received(1, B, "57P03"), "{:?}", world.response(1, B));

    world.nodes[2].drops_outgoing = |_| false;
    world.start(2);
    world.run(Duration::from_secs(10));
    world.expect(1, B, &[(UPDATED, "<3>")]);
}

#[test]
fn an_in_doubt_transaction_is_reported_by_replica_sets_of_three() {
    use super::world::{TableKind, cluster_of};
    let mut world = cluster_of(2, 3, |_| {});
    TableKind::Cold.create(&mut world, A, "t (id int primary key)");
    world.expect(0, A, &[("begin; insert into t select generate_series(1, 20)", "INSERT 0 20")]);
    // The second replica set loses its quorum, but the ring does not.
    let leader = world.leaders(GroupId(2))[0];
    world.kill(leader);
    world.kill(if leader == 5 { 4 } else { 5 });
    world.query(0, A, "commit");
    world.run(Duration::from_secs(25));
    let report = status(&mut world);
    assert!(report.contains("default_1 has 1 in-doubt transaction(s)"), "{report}");
}

#[test]
fn an_in_doubt_transaction_is_reported_until_it_is_resolved() {
    let (mut world, _) = with_open_transaction();
    world.kill(2);
    world.query(0, A, "commit");
    world.run(Duration::from_secs(25));
    let view = "select 'waits for ' || waits_for[1] from basalt_stat_in_doubt \
                where replicaset_name = 'default_1' and age_seconds > 5";
    world.expect(1, B, &[(view, "waits for default_3")]);
    let report = status(&mut world);
    assert!(report.contains("default_1 has 1 in-doubt transaction(s)"), "{report}");
    assert!(report.contains(" s for default_3;"), "{report}");
    assert!(metric(&mut world, 0, "basalt_in_doubt_age_seconds") > 5);
    world.start(2);
    world.run(Duration::from_secs(10));
    assert_eq!(metric(&mut world, 0, "basalt_in_doubt_transactions"), 0);
    world.expect(1, B, &[("select * from basalt_stat_in_doubt", "SELECT 0")]);
}

#[test]
fn an_outcome_shares_the_next_sync_unless_a_reader_waits_for_it() {
    let mut world = replica_sets(2);
    let ids = one_account_per_set(&world, 2);
    let syncs = |world: &World| world.state(1, |state| state.env.collector.metrics.wal_batches);
    let exchange = |world: &mut World, sql: &str| {
        world.exchange(0, A, super::transaction_budgets::simple_query(sql))
    };
    world.run(Duration::from_secs(10));
    let before = syncs(&world);
    for n in 0..10 {
        let (a, b) = (10 * n + 2_001, 10 * n + 2_010);
        exchange(&mut world, &format!("insert into account select generate_series({a}, {b})"));
    }
    world.run(Duration::from_millis(20));
    assert!(syncs(&world) - before <= 13, "{} syncs", syncs(&world) - before);
    exchange(
        &mut world,
        &format!("update account set balance = 7 where id in ({}, {})", ids[0], ids[1]),
    );
    let waited =
        exchange(&mut world, &format!("select balance from account where id = {}", ids[1]));
    assert!(waited < 4 * MS, "the read took {waited}");
}
