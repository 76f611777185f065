//! Tests of autocommit inserts that commit on several replica sets without reading first.

use super::commit_cost::requests;
use super::distributed::{one_account_per_set, replica_sets};
use super::rebalance::shard_request;
use super::*;
use basalt_core::message::{Response, ResponseKind, ShardRequest};

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);
const CARDS: &str = "select '<' || count(*) || '>' from card";

/// Returns three replica sets with the table `card`, whose first instance knows the terms of all,
/// and a key in each. Client `B` is on the third.
fn with_cards() -> (World, Vec<u32>) {
    let mut world = replica_sets(3);
    world.connect(2, B);
    let ids = one_account_per_set(&world, 3);
    let create =
        "create table card (id int primary key, account int references account, code text unique)";
    world.expect(0, A, &[(create, "CREATE TABLE")]);
    world.expect(0, A, &[(&insert(ids[1], ids[2], "'first'"), "INSERT 0 1")]);
    world.expect(0, A, &[("delete from card", "DELETE 1")]);
    world.run(Duration::from_secs(1));
    (world, ids)
}

fn insert(id: u32, account: u32, code: &str) -> String {
    format!("insert into card values ({id}, {account}, {code})")
}

fn is_insert(body: &Body) -> bool {
    matches!(shard_request(body), Some(ShardRequest::Insert(_)))
}

fn has_prepared(world: &World, at: usize) -> bool {
    world.state(at, |state| state.replicas.shard.as_ref().unwrap().ledger.prepared().count() > 0)
}

#[test]
fn an_insert_takes_one_request_per_replica_set_and_one_sync() {
    const WRITE_TIME: u64 = 100 * MS;
    let (mut world, ids) = with_cards();
    let mut sent = requests(&mut world, &insert(ids[1], ids[2], "'a'"), "INSERT 0 1");
    sent.retain(|kind| !["end", "delivered"].contains(kind));
    assert_eq!(sent, ["insert", "insert"]);
    world.run(Duration::from_secs(1));
    world.nodes.iter_mut().for_each(|node| node.write_time = WRITE_TIME);
    let query = format!("{} returning code", insert(ids[2], ids[1], "'second'"));
    let query = super::transaction_budgets::simple_query(&query);
    assert_eq!(world.exchange(0, A, query) / WRITE_TIME, 1);
    world.assert_received(0, A, "second");
}

#[test]
fn a_false_assumption_gives_the_error_of_its_constraint_and_leaves_nothing() {
    let (mut world, ids) = with_cards();
    world.expect(0, A, &[(&insert(ids[1], ids[2], "'a'"), "INSERT 0 1")]);
    world.expect(0, A, &[(&insert(ids[1], ids[0], "'b'"), "card_pkey")]);
    for id in [ids[0], ids[2]] {
        world.expect(0, A, &[(&insert(id, ids[1], "'a'"), "card_code_key")]);
        world.expect(0, A, &[(&insert(id, 5_000, "'b'"), "card_account_fkey")]);
    }
    world.expect(0, A, &[(&insert(ids[0], ids[1], "'b'"), "INSERT 0 1"), (CARDS, "<2>")]);
    world.run(Duration::from_secs(1));
    assert!((0..3).all(|at| world.state(at, |state| state.transactions.locks.count() == 0)));
}

#[test]
fn an_insert_that_meets_a_lock_waits_and_draws_one_serial_key() {
    let (mut world, ids) = with_cards();
    let create = "create table visit (id serial primary key, account int references account)";
    world.expect(0, A, &[(create, "CREATE TABLE")]);
    for number in 1..=6 {
        let lock = format!("select from account where id = {} for update", ids[2]);
        world.expect(2, B, &[("begin", "BEGIN"), (&lock, "SELECT 1")]);
        let insert = format!("insert into visit (account) values ({})", ids[2]);
        world.query(0, A, &format!("{insert} returning '<' || id || '>'"));
        world.run(Duration::from_millis(200));
        assert!(!world.is_ready(0, A));
        world.expect(2, B, &[("commit", "COMMIT")]);
        world.run(Duration::from_millis(200));
        world.assert_received(0, A, &format!("<{number}>"));
    }
}

#[test]
fn a_parent_stays_locked_after_its_leader_restarts() {
    let (mut world, ids) = with_cards();
    // Only the parent's replica set gets its share, so the deletion finds no child.
    world.nodes[0].delay_requests_to = Some(1);
    world.query(0, A, &insert(ids[1], ids[2], "null"));
    world.run(Duration::from_millis(20));
    assert!(has_prepared(&world, 2) && !has_prepared(&world, 1));
    world.kill(2);
    world.start(2);
    while !world.state(2, |state| state.is_shard_leader()) {
        world.step();
    }
    assert_eq!(world.state(2, |state| state.transactions.locks.count()), 1);
    // The steps must take less than the in-doubt timeout, which would abort the insert.
    world.run(Duration::from_millis(100));
    world.begin_login(2, ConnId(3));
    while !world.is_ready(2, ConnId(3)) {
        world.step();
    }
    world.query(2, ConnId(3), &format!("delete from account where id = {}", ids[2]));
    world.run(Duration::from_millis(100));
    assert!(!world.is_ready(2, ConnId(3)), "{:?}", world.response(2, ConnId(3)));
    world.nodes[0].delay_requests_to = None;
    world.deliver_delayed();
    world.run(Duration::from_secs(10));
    let orphans = format!("{CARDS} where account not in (select id from account)");
    world.expect(0, A, &[(&orphans, "<0>")]);
}

#[test]
fn a_lost_share_or_vote_inserts_the_row_once() {
    let is_vote = |body: &Body| {
        matches!(body, Body::Response(Response { kind: ResponseKind::FinalVote(_), .. }))
    };
    for (at, is_lost) in [(0, is_insert as fn(&Body) -> bool), (2, is_vote)] {
        let (mut world, ids) = with_cards();
        world.nodes[at].drops_outgoing = is_lost;
        world.query(0, A, &insert(ids[1], ids[2], "'a'"));
        world.run(Duration::from_millis(100));
        assert!(!world.is_ready(0, A));
        world.nodes[at].drops_outgoing = |_| false;
        world.run(Duration::from_secs(10));
        world.assert_received(0, A, "INSERT 0 1");
        world.expect(2, B, &[(CARDS, "<1>")]);
    }
}
