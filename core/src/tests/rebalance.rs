//! Tests of bucket rebalancing, including replica sets that join and leave the cluster.

use std::collections::BTreeSet;

use basalt_base::{BucketId, SqlState, TransactionId};
use basalt_cluster::RingEntry;
use basalt_shard::txn::ledger::{BucketChange, HoldingState, Prepared};
use basalt_types::{Datum, RowWrite};

use super::distributed::{bucket_of, one_of_each, served, sets};
use super::*;
use crate::rebalance::migration;
use crate::rpc::message::PartRequest;
use crate::txn::in_doubt::DECISIONS_A_TURN;
use crate::wait;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

/// Returns the shard request that a message carries, if any.
pub fn part_of(body: &Body) -> Option<&PartRequest> {
    match body {
        Body::Request(Request { what: RequestKind::Part { what, .. }, .. }) => Some(what),
        _ => None,
    }
}

/// Starts migrating `buckets` from node `from` to replica set `to`, as the governor would.
pub fn give(world: &World, from: usize, buckets: Vec<BucketId>, to: GroupId) {
    let me = world.nodes[from].instance.as_ref().unwrap().state.clone();
    let spawner = me.borrow().spawner.clone();
    spawner.spawn(async move {
        migration::give(&me, buckets, to).await;
    });
}

fn owned_by(world: &World, at: usize, set: GroupId) -> Vec<BucketId> {
    let all = (1..=3000).map(BucketId);
    world.state(at, |s| all.filter(|bucket| s.routes.owner(*bucket) == set).collect())
}

/// Returns a cluster of two balanced replica sets of three instances each, with client `A`
/// connected to node 0.
fn two_sets_of_three() -> World {
    let mut world = three();
    (0..3).for_each(|_| _ = world.add(3));
    world.run(Duration::from_secs(30));
    world.connect(0, A);
    world
}

fn has_prepared(world: &World, at: usize) -> bool {
    world.state(at, |s| s.shard.as_ref().unwrap().ledger.has_prepared())
}

/// A two-phase commit decision is recorded only in the primary participant's log, so that replica
/// set must outlive every in-doubt participant.
#[test]
fn a_replica_set_does_not_end_before_others_know_what_it_has_decided() {
    let mut world = sets(2);
    let ids = one_of_each(&world, 2);
    let [here, there] = ids[..] else { unreachable!() };
    world.nodes[1].loses = |body| matches!(part_of(body), Some(PartRequest::End { .. }));
    world.nodes[0].loses = |body| matches!(part_of(body), Some(PartRequest::Outcome { .. }));
    world.expect(
        1,
        A,
        &[
            ("begin", "BEGIN"),
            (&*format!("update account set balance = 7 where id in ({here}, {there})"), "UPDATE 2"),
            ("commit", "COMMIT"),
        ],
    );
    assert!(has_prepared(&world, 0));
    let id = world.state(1, |s| s.identity.as_ref().unwrap().uuid);
    let me = world.nodes[world.leaders(GroupId::RING)[0]].instance.as_ref().unwrap().state.clone();
    let expel =
        crate::membership::shutdown::expel(me.clone(), PeerAddr::new("operator"), 1, id, false);
    me.borrow().spawner.spawn(expel);
    for _ in 0..100 {
        world.run(Duration::from_secs(1));
        if served(&world, 1) == 0 {
            break;
        }
    }
    assert_eq!(served(&world, 1), 0);
    world.run(Duration::from_secs(30));
    assert_eq!(world.nodes[1].stopped, None, "a participant is still in doubt");
    assert!(has_prepared(&world, 0));
    world.nodes[1].loses = |_| false;
    world.run(Duration::from_secs(40));
    assert_eq!(world.nodes[1].stopped, Some(StopReason::Expelled));
    assert!(!has_prepared(&world, 0));
    let both = "select 'n', count(*) from account where balance = 7";
    assert!(world.says(0, A, both, "n2"), "{:?}", world.answer(0, A));

    // A prepared participant aborts if its primary participant no longer exists.
    let me = world.nodes[0].instance.as_ref().unwrap().state.clone();
    let spawner = me.borrow().spawner.clone();
    spawner.spawn(async move {
        let state = &mut *me.borrow_mut();
        let (now, shard) = (state.now, state.shard.as_mut().unwrap());
        let table = shard.store.tables().next().unwrap().id;
        let write = RowWrite { table, bucket: BucketId(1), key: Bytes::new(), row: None };
        let id = TransactionId { instance: InstanceId(2), number: 1 };
        shard.prepare(now, id, GroupId(2), vec![write]).unwrap();
    });
    world.run(Duration::from_millis(100));
    assert!(has_prepared(&world, 0));
    world.run(Duration::from_secs(3));
    assert!(!has_prepared(&world, 0));
}

/// A new replica set can hold the only copy of some rows before the ring's bucket map lists it as
/// an owner. Expulsion and `TRUNCATE` must still take it into account.
#[test]
fn the_first_rows_of_a_replica_set_count_before_the_ring_has_heard_of_them() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_millis(300));
    world.connect(0, A);
    world.expect(
        0,
        A,
        &[
            ("alter system set governor_move_buckets = false", "ALTER SYSTEM"),
            ("create table t (id int primary key)", "CREATE TABLE"),
            ("insert into t select generate_series(1, 1000)", "INSERT 0 1000"),
        ],
    );
    for _ in 0..2 {
        world.add(1);
        world.run(Duration::from_secs(1));
    }
    world.nodes[0].loses = |body| matches!(part_of(body), Some(PartRequest::Own { .. }));
    give(&world, 0, (1..=100).map(BucketId).collect(), GroupId(3));
    let is_given = |world: &World| {
        world.state(0, |s| {
            let held = s.shard.as_ref().unwrap().ledger.holding(BucketId(1)).unwrap();
            matches!(held.state, HoldingState::Given { .. })
        })
    };
    while !is_given(&world) {
        world.run(Duration::from_millis(1));
        assert!(world.now < 60_000 * MS, "timed out");
    }
    world.kill(2);
    world.run(Duration::from_secs(8));
    let refused = world.state(0, |s| {
        let mut ring = s.ring.as_ref().unwrap().state.clone();
        let expel = RingEntry::Expel { id: InstanceId(3), force: true, at: Wall(0) };
        ring.apply(LogIndex(ring.applied.0 + 1), &expel)
    });
    assert_eq!(refused.unwrap_err().state, SqlState::DependentObjectsStillExist);
    world.query(0, A, "truncate t");
    world.run(Duration::from_secs(3));
    assert_eq!(world.answer(0, A), None, "the offline replica set also has rows");
    world.nodes[0].loses = |_| false;
    world.start(2);
    world.run(Duration::from_secs(10));
    assert!(world.said(0, A, "TRUNCATE"), "{:?}", world.answer(0, A));
    assert!(world.says(0, A, "select 'n', count(*) from t", "n0"), "{:?}", world.answer(0, A));
    assert_eq!(owned_by(&world, 0, GroupId(3)).len(), 100);
    assert!(world.state(0, |s| s.ring.as_ref().unwrap().state.takers_of(GroupId(1)).is_empty()));
}

/// The coordinator's bucket map is stale and still routes to the emptied replica set.
#[test]
fn a_replica_set_without_buckets_says_so_at_once() {
    let mut world = sets(3);
    let off = "alter system set governor_move_buckets = false";
    assert!(world.says(0, A, off, "ALTER SYSTEM"));
    world.connect(1, B);
    let ids = one_of_each(&world, 3);
    let [_, other, moved] = ids[..] else { unreachable!() };
    let update = format!("update account set balance = 7 where id = {moved}");
    assert!(world.says(1, B, "begin", "BEGIN"));
    assert!(world.says(1, B, &update, "UPDATE 1"), "{:?}", world.answer(1, B));
    world.nodes[1].misses = |group, message| group == GroupId::RING && message.entry_bytes() > 0;
    give(&world, 2, owned_by(&world, 0, GroupId(3)), GroupId(1));
    for _ in 0..100 {
        world.run(Duration::from_millis(100));
        if owned_by(&world, 0, GroupId(3)).is_empty() {
            break;
        }
    }
    assert_eq!(owned_by(&world, 0, GroupId(3)), []);
    assert!(!owned_by(&world, 1, GroupId(3)).is_empty());
    assert!(world.says(1, B, "commit", "40001"), "{:?}", world.answer(1, B));
    let both = format!("select 'n', count(*) from account where id in ({other}, {moved})");
    world.query(1, A, &both);
    world.run(Duration::from_millis(300));
    world.nodes[1].misses = |_, _| false;
    world.run(Duration::from_millis(700));
    assert!(world.said(1, A, "n2"), "{:?}", world.answer(1, A));
}

/// Rows that reached the destination of an aborted migration must be removed, or they would use
/// memory and fail later schema changes.
#[test]
fn a_bucket_that_stays_after_all_leaves_nothing_where_it_was_sent() {
    let mut world = sets(2);
    world.expect(
        0,
        A,
        &[
            ("alter system set governor_move_buckets = false", "ALTER SYSTEM"),
            (
                "create table t (w int, id int, v text, primary key (w, id)) distributed by (w)",
                "CREATE TABLE",
            ),
            ("insert into t select 1, g, null from generate_series(1, 3000) g", "INSERT 0 3000"),
        ],
    );
    let (table, bucket) = world.state(0, |s| {
        let tables = &s.ring.as_ref().unwrap().state.catalog.tables;
        let table = tables.iter().find(|table| table.name == "t").unwrap();
        let bucket = basalt_exec::key::bucket(table, || 3000, |_| &Datum::Int4(1)).unwrap();
        (table.id, bucket)
    });
    let from = world.state(0, |s| s.routes.owner(bucket)).0 as usize - 1;
    let rows = |world: &World| {
        world.state(1 - from, |s| s.shard.as_ref().unwrap().store.table_keys(table))
    };
    // First drop one chunk of rows. Then let all rows arrive and drop the responses instead.
    for at in [from, 1 - from] {
        world.nodes[at].loses = match at == from {
            true => {
                |body| matches!(part_of(body), Some(PartRequest::Arrive { arrival, .. }) if arrival.part == 2)
            }
            false => |body| matches!(body, Body::Response(_)),
        };
        give(&world, from, vec![bucket], GroupId(2 - from as u64));
        let mut most = 0;
        for _ in 0..30 {
            world.run(Duration::from_millis(100));
            most = most.max(rows(&world));
        }
        assert!(most > 1000, "{most} rows arrived");
        world.run(Duration::from_secs(2));
        world.nodes[at].loses = |_| false;
        world.run(Duration::from_secs(3));
        assert_eq!(world.state(0, |s| s.routes.owner(bucket)).0 as usize - 1, from);
        assert_eq!(rows(&world), 0);
    }
    world.expect(
        0,
        A,
        &[
            ("update t set v = id", "UPDATE 3000"),
            ("alter table t alter v set not null", "ALTER TABLE"),
            ("alter table t alter v type int using v::int", "ALTER TABLE"),
            ("create unique index on t (w, v)", "CREATE INDEX"),
            ("select 'n', count(*), sum(v) from t", "n30004501500"),
        ],
    );
    world.check_stores();
}

/// The statement restarts whenever a bucket that it may have read migrates. After a few restarts it
/// blocks migrations, so that it can finish.
#[test]
fn a_long_change_comes_to_its_end_while_buckets_leave() {
    let mut world = sets(2);
    world.expect(
        0,
        A,
        &[
            ("alter system set governor_move_buckets = false", "ALTER SYSTEM"),
            (
                "create table t (w int, id int, v int, primary key (w, id)) distributed by (w)",
                "CREATE TABLE",
            ),
            ("insert into t select 1, g, 0 from generate_series(1, 2000) g", "INSERT 0 2000"),
        ],
    );
    let set = world.state(0, |s| s.routes.owner(bucket_of(1)));
    let at = set.0 as usize - 1;
    // Shrink the time slice so that a small update behaves like a long one.
    let me = world.nodes[at].instance.as_ref().unwrap().state.clone();
    me.borrow_mut().config.limits.slice_rows = 100;
    world.query(at, A, "update t set v = 1 where w = 1");
    let others: Vec<BucketId> = owned_by(&world, 0, set);
    for other in others.into_iter().filter(|bucket| *bucket != bucket_of(1)).take(100) {
        give(&world, at, vec![other], GroupId(3 - set.0));
        world.run(Duration::from_millis(100));
        if world.answer(at, A).is_some() {
            break;
        }
    }
    assert!(world.said(at, A, "UPDATE 2000"), "{:?}", world.answer(at, A));
}

/// A busy primary participant accumulates many commit decisions, because it retains each for as
/// long as its coordinator may ask for it.
#[test]
fn many_decisions_are_looked_at_some_at_a_time() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(1));
    let me = world.nodes[0].instance.as_ref().unwrap().state.clone();
    {
        let shard = &mut *me.borrow_mut();
        let shard = shard.shard.as_mut().unwrap();
        let index = shard.applied;
        for number in 0..100_000 {
            let id = TransactionId { instance: InstanceId(1), number };
            let (anchor, intents) = (GroupId(1), BTreeSet::new());
            shard.ledger.prepare(index, id, Prepared { anchor, writes: Vec::new(), intents });
            shard.ledger.end(index, id, true, &[]);
        }
    }
    // Reset the in-memory state, so that the decisions are discovered as by a new leader.
    me.borrow_mut().two_phase = Default::default();
    let known = |world: &World| {
        world.state(0, |s| {
            let decisions = &s.two_phase.decisions;
            (decisions.waiting.len() + decisions.carried_out.len(), s.two_phase.asking.len())
        })
    };
    let mut before = 0;
    while before < 100_000 {
        world.run(Duration::from_millis(500));
        let (now, asking) = known(&world);
        assert!(now <= before + DECISIONS_A_TURN && asking <= 1_000, "{before}, then {now}");
        assert!(now > before, "no progress");
        before = now;
    }
    world.run(Duration::from_secs(90));
    assert!(!world.state(0, |s| s.shard.as_ref().unwrap().ledger.has_transactions()));
    assert_eq!(known(&world), (0, 0));
}

/// Retrying is safe, because the statement has written nothing yet and a lost sequence value only
/// leaves a gap.
#[test]
fn values_of_a_sequence_are_asked_for_again() {
    let mut world = sets(2);
    assert!(world.says(0, A, "create table s (id serial primary key, v int)", "CREATE TABLE"));
    for at in 0..2 {
        world.nodes[at].loses = |body| {
            matches!(body, Body::Request(Request { what: RequestKind::Statement { .. }, .. }))
        };
        world.query(at, A, "insert into s (v) values (1), (2), (3)");
        world.run(Duration::from_millis(200));
        world.nodes[at].loses = |_| false;
        let peer = PeerAddr::new(world.nodes[1 - at].config.address.as_str());
        world.push(at, 0, Happening::Event(Box::new(Event::LinkDown { peer: peer.clone() })));
        world.push(at, MS, Happening::Event(Box::new(Event::LinkUp { peer })));
        world.run(Duration::from_secs(3));
        assert!(world.said(at, A, "INSERT 0 3"), "{at}: {:?}", world.answer(at, A));
    }
}

/// Each transaction is large enough to lock the table in every replica set when it commits.
#[test]
fn two_loads_of_small_statements_commit_one_after_the_other() {
    let mut world = sets(2);
    for at in 0..2 {
        assert!(world.says(at, A, "begin", "BEGIN"));
        for part in 1..=4 {
            let first = 10_000 * (at + 1) + 1000 * part;
            let insert = format!(
                "insert into account select g, 'load', 1 from generate_series({first}, {}) g",
                first + 899
            );
            assert!(world.says(at, A, &insert, "INSERT 0 900"), "{:?}", world.answer(at, A));
        }
    }
    (0..2).for_each(|at| world.query(at, A, "commit"));
    world.run(Duration::from_millis(900));
    for at in 0..2 {
        assert!(world.said(at, A, "COMMIT"), "{at}: {:?}", world.answer(at, A));
    }
    let all = "select 'n', count(*) from account where owner = 'load'";
    assert!(world.says(0, A, all, "n7200"), "{:?}", world.answer(0, A));
}

/// The future that drives a migration may be dropped at any await point.
#[test]
fn buckets_leave_again_after_nobody_waited_for_them() {
    let mut world = sets(2);
    assert!(world.says(0, A, "alter system set governor_move_buckets = false", "ALTER SYSTEM"));
    let buckets = owned_by(&world, 0, GroupId(1));
    for (n, bucket) in buckets[..20].iter().enumerate() {
        let me = world.nodes[0].instance.as_ref().unwrap().state.clone();
        let (spawner, bucket) = (me.borrow().spawner.clone(), *bucket);
        spawner.spawn(async move {
            let late = {
                let state = &mut *me.borrow_mut();
                let at = state.now.mono + Duration::from_millis(n as u64);
                state.deadline(at)
            };
            let given = async { Some(migration::give(&me, vec![bucket], GroupId(2)).await) };
            wait::in_time(given, late).await;
        });
        world.run(Duration::from_secs(1));
    }
    world.run(Duration::from_secs(5));
    assert!(!world.state(0, |s| s.moves_buckets()));
    give(&world, 0, vec![buckets[20]], GroupId(2));
    world.run(Duration::from_secs(5));
    assert!(owned_by(&world, 0, GroupId(2)).contains(&buckets[20]));
}

/// The rows that the first leader sent arrive first, and are then replaced by the rows that the
/// interim leader sent.
#[test]
fn buckets_get_an_owner_when_their_giver_loses_its_lead_and_gets_it_back() {
    let mut world = two_sets_of_three();
    assert!(world.says(0, A, "alter system set governor_move_buckets = false", "ALTER SYSTEM"));
    let (first, taker) = (world.leaders(GroupId(1))[0], world.leaders(GroupId(2))[0]);
    let second = (first + 1) % 3;
    (world.nodes[first].slow_to, world.nodes[second].slow_to) = (Some(taker), Some(taker));
    let bucket = owned_by(&world, first, GroupId(1))[0];
    give(&world, first, vec![bucket], GroupId(2));
    world.run(Duration::from_millis(150));
    let sent_first = world.late.len();
    world.transfer_within(GroupId(1), second, Duration::from_millis(250));
    let sent_second = world.late.split_off(sent_first);
    assert!(sent_first > 0 && !sent_second.is_empty());
    world.transfer_within(GroupId(1), first, Duration::from_millis(250));

    world.nodes[first].loses = |body| matches!(part_of(body), Some(PartRequest::Own { .. }));
    world.deliver_late();
    world.run(Duration::from_millis(50));
    world.late = sent_second;
    world.deliver_late();
    world.run(Duration::from_millis(50));
    world.nodes[first].loses = |_| false;
    world.run(Duration::from_secs(8));
    assert_eq!(served(&world, first) + served(&world, taker), 3000);
}

#[test]
fn an_expelled_replica_set_keeps_all_its_copies_until_its_last_bucket_has_left() {
    let mut world = two_sets_of_three();
    assert!(world.says(0, A, "create table t (id int primary key)", "CREATE TABLE"));
    assert!(world.says(0, A, "insert into t select generate_series(1, 500)", "INSERT 0 500"));
    let expel = |world: &mut World, name: &str| {
        let body = Body::ExpelReplicaset { request: 1, name: name.into() };
        let event = Event::Peer { from: PeerAddr::new("operator"), msg: Msg { cluster: 0, body } };
        world.push(0, 0, Happening::Event(Box::new(event)));
    };
    let ring = |world: &World| world.state(0, |s| s.ring.as_ref().unwrap().state.clone());
    assert!(ring(&world).owns_buckets(GroupId(2)));
    expel(&mut world, "default_2");
    for _ in 0..3_000 {
        world.run(Duration::from_millis(10));
        let ring = ring(&world);
        if !ring.owns_buckets(GroupId(2)) {
            break;
        }
        assert_eq!(ring.members(GroupId(2)).count(), 3);
    }
    world.run(Duration::from_secs(30));
    for at in 3..6 {
        assert_eq!(world.nodes[at].stopped, Some(StopReason::Expelled), "instance {at}");
    }
    assert!(world.says(0, A, "select 'n', count(*) from t", "n500"), "{:?}", world.answer(0, A));

    let mut ring = ring(&world);
    let last = RingEntry::ExpelReplicaset { id: GroupId(1) };
    let refused = ring.apply(LogIndex(ring.applied.0 + 1), &last).unwrap_err();
    assert!(refused.message.ends_with("no other replica set can receive its buckets"), "{refused}");
}

/// The departing bucket's rows must be checked for duplicates. Otherwise the result would depend on
/// how far each replica's index build had progressed.
#[test]
fn a_bucket_that_leaves_while_a_unique_index_is_built_is_judged() {
    let mut world = sets(2);
    world.expect(
        0,
        A,
        &[
            ("alter system set governor_move_buckets = false", "ALTER SYSTEM"),
            (
                "create table t (w int, id int, v int, primary key (w, id)) distributed by (w)",
                "CREATE TABLE",
            ),
            ("insert into t select 1, g, least(g, 9999) from generate_series(1, 10000) g", "10000"),
        ],
    );
    let bucket = world.state(0, |s| {
        let tables = &s.ring.as_ref().unwrap().state.catalog.tables;
        let table = tables.iter().find(|table| table.name == "t").unwrap();
        basalt_exec::key::bucket(table, || 3000, |_| &Datum::Int4(1)).unwrap()
    });
    let from = world.state(0, |s| s.routes.owner(bucket)).0 as usize - 1;
    world.turn_time = MS;
    world.query(0, A, "create unique index on t (w, v)");
    while world.state(from, |s| s.shard.as_ref().unwrap().building().is_none()) {
        world.run(Duration::from_micros(100));
    }
    let me = world.nodes[from].instance.as_ref().unwrap().state.clone();
    let leave = BucketChange::Leave { buckets: vec![bucket], to: GroupId(2 - from as u64) };
    for change in [leave, BucketChange::Given { buckets: vec![bucket], attempt: 1 }] {
        let state = &mut *me.borrow_mut();
        state.shard.as_mut().unwrap().change_buckets(state.now, change).unwrap();
    }
    world.run(Duration::from_secs(1));
    assert!(world.said(0, A, "C23505"), "{:?}", world.answer(0, A));
}
