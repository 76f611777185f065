//! Tests of bucket rebalancing, including replica sets that join and leave the cluster.

use std::collections::BTreeSet;

use basalt_base::{BucketId, SqlState, TransactionId};
use basalt_cluster::RingEntry;
use basalt_shard::txn::ledger::{OwnershipState, PreparedTransaction};
use basalt_types::{Datum, RowWrite};

use super::distributed::{bucket_of, one_account_per_set, replica_sets, served_buckets};
use super::global_tables::report_link;
use super::*;
use basalt_core::internals::rebalance::migration::{self, handover_timeout};
use basalt_core::internals::replicas::handovers::is_handing_over;
use basalt_core::internals::txn::commit::in_doubt::DECISIONS_PER_TURN;
use basalt_core::internals::wait;
use basalt_core::message::ShardRequest;
use basalt_core::views::sim_view::has_bucket_without_sole_owner;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

/// Returns the shard request that a message carries, if any.
pub fn shard_request(body: &Body) -> Option<&ShardRequest> {
    match body {
        Body::Request(Request { kind: RequestKind::Shard { request, .. }, .. }) => Some(request),
        _ => None,
    }
}

/// Starts migrating `buckets` from node `from` to replica set `to`, as the governor would.
pub fn start_migration(world: &World, from: usize, buckets: Vec<BucketId>, to: GroupId) {
    let instance = world.nodes[from].instance.as_ref().unwrap().state().clone();
    let spawner = instance.borrow().env.spawner.clone();
    spawner.spawn(async move {
        migration::migrate(&instance, buckets, to).await;
    });
}

/// Makes handovers abort the transactions that use their buckets, as they do after their timeout.
pub fn disable_draining(world: &mut World) {
    if !world.state(0, |s| handover_timeout(&s.env, &s.replicas).is_zero()) {
        world.connect(0, ConnId(99));
        world.expect(0, ConnId(99), &[("alter system set governor_handover_timeout = 0", "ALTER")]);
    }
}

fn owned_by(world: &World, at: usize, set: GroupId) -> Vec<BucketId> {
    let all = (1..=3000).map(BucketId);
    world.state(at, |s| all.filter(|bucket| s.replicas.bucket_map.owner(*bucket) == set).collect())
}

/// Returns a cluster of two balanced replica sets of three instances each, with client `A`
/// connected to node 0.
fn two_sets_of_three() -> World {
    let mut world = three_instances();
    (0..3).for_each(|_| _ = world.add(3));
    world.run(Duration::from_secs(30));
    world.connect(0, A);
    world
}

pub fn has_prepared(world: &World, at: usize) -> bool {
    world.state(at, |s| s.replicas.shard.as_ref().unwrap().ledger.has_prepared())
}

/// Checks that a transaction's primary participant is not removed from the cluster while other
/// participants are in doubt, because only its log records the commit decision.
#[test]
fn replica_set_is_not_removed_while_participants_are_in_doubt() {
    let mut world = replica_sets(2);
    let ids = one_account_per_set(&world, 2);
    let [local_id, remote_id] = ids[..] else { unreachable!() };
    world.nodes[1].drops_outgoing = |body| shard_request(body).is_some_and(ShardRequest::has_end);
    world.nodes[0].drops_outgoing =
        |body| matches!(shard_request(body), Some(ShardRequest::ResolveOutcome { .. }));
    world.expect(
        1,
        A,
        &[
            ("begin", "BEGIN"),
            (
                &*format!("update account set balance = 7 where id in ({local_id}, {remote_id})"),
                "UPDATE 2",
            ),
            ("commit", "COMMIT"),
        ],
    );
    assert!(has_prepared(&world, 0));
    let id = world.state(1, |s| s.env.identity.as_ref().unwrap().uuid);
    let instance =
        world.nodes[world.leaders(GroupId::RING)[0]].instance.as_ref().unwrap().state().clone();
    let expel = basalt_core::internals::membership::shutdown::expel(
        instance.clone(),
        PeerAddr::new("operator"),
        1,
        id,
        false,
    );
    instance.borrow().env.spawner.spawn(expel);
    for _ in 0..100 {
        world.run(Duration::from_secs(1));
        if served_buckets(&world, 1) == 0 {
            break;
        }
    }
    assert_eq!(served_buckets(&world, 1), 0);
    world.run(Duration::from_secs(30));
    assert_eq!(world.nodes[1].stopped, None, "a participant is still in doubt");
    assert!(has_prepared(&world, 0));
    world.nodes[1].drops_outgoing = |_| false;
    world.run(Duration::from_secs(40));
    assert_eq!(world.nodes[1].stopped, Some(StopReason::Expelled));
    assert!(!has_prepared(&world, 0));
    let both = "select 'n', count(*) from account where balance = 7";
    assert!(world.returns(0, A, both, "n2"), "{:?}", world.response(0, A));

    // A prepared participant aborts if its primary participant no longer exists.
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let spawner = instance.borrow().env.spawner.clone();
    spawner.spawn(async move {
        let state = &mut *instance.borrow_mut();
        let (now, shard) = (state.env.now, state.replicas.shard.as_mut().unwrap());
        let table = shard.store.tables().next().unwrap().id;
        let write = RowWrite { table, bucket: BucketId(1), key: Bytes::new(), row: None };
        let id = TransactionId { instance: InstanceId(2), number: 1 };
        let writes = basalt_shard::feed::LoggedWrites { writes: vec![write], ..Default::default() };
        shard.prepare(now, id, GroupId(2), None, writes, None).unwrap();
    });
    world.run(Duration::from_millis(100));
    assert!(has_prepared(&world, 0));
    world.run(Duration::from_secs(3));
    assert!(!has_prepared(&world, 0));
}

/// Checks that a transaction is not torn when its primary participant is expelled by force after it
/// has delivered its decision to only some of the others.
#[test]
fn forced_expulsion_of_a_primary_completes_a_partly_delivered_commit() {
    let mut world = replica_sets(3);
    world.nodes[2].drops_outgoing = |body| {
        let Body::Request(Request { kind: RequestKind::Shard { group, request }, .. }) = body
        else {
            return false;
        };
        *group == GroupId(1) && request.has_end()
    };
    world.nodes[0].drops_outgoing =
        |body| matches!(shard_request(body), Some(ShardRequest::ResolveOutcome { .. }));
    world.expect(2, A, &[("update account set balance = 7", "UPDATE 1000")]);
    world.run(Duration::from_millis(200));
    assert!(has_prepared(&world, 0) && !has_prepared(&world, 1));
    let id = world.state(2, |s| s.env.identity.as_ref().unwrap().uuid);
    let expel = |world: &mut World, force| {
        let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
        let operator = PeerAddr::new("operator");
        let expel = basalt_core::internals::membership::shutdown::expel(
            instance.clone(),
            operator,
            1,
            id,
            force,
        );
        instance.borrow().env.spawner.spawn(expel);
        world.run(Duration::from_secs(30));
    };
    // Only a replica set without buckets can lose its last instance.
    expel(&mut world, false);
    assert_eq!(served_buckets(&world, 2), 0);
    assert!(has_prepared(&world, 0));
    world.kill(2);
    world.run(Duration::from_secs(10));
    expel(&mut world, true);
    assert!(!has_prepared(&world, 0));
    world.expect(0, A, &[("select 'n', min(balance), max(balance) from account", "n77")]);
}

/// Checks that expulsion and `TRUNCATE` take a migration's destination into account before the
/// bucket map lists it as an owner, because it may already hold the only copy of some rows.
#[test]
fn migration_destination_counts_as_owner_before_bucket_map_is_updated() {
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
    start_migration(&world, 0, vec![BucketId::GLOBAL], GroupId(3));
    world.run(Duration::from_secs(1));
    world.nodes[0].drops_outgoing =
        |body| matches!(shard_request(body), Some(ShardRequest::TakeOwnership { .. }));
    start_migration(&world, 0, (1..=100).map(BucketId).collect(), GroupId(3));
    let is_handed_off = |world: &World| {
        world.state(0, |s| {
            let held = s.replicas.shard.as_ref().unwrap().ledger.ownership(BucketId(1)).unwrap();
            matches!(held.state, OwnershipState::Given { .. })
        })
    };
    while !is_handed_off(&world) {
        world.run(Duration::from_millis(1));
        assert!(world.now < 60_000 * MS, "timed out");
    }
    world.kill(2);
    report_link(&mut world, 2, |peer| Event::LinkDown { peer });
    world.run(Duration::from_secs(8));
    let refused = world.state(0, |s| {
        let mut ring = s.replicas.ring.as_ref().unwrap().state.clone();
        let expel = RingEntry::Expel { id: InstanceId(3), force: true, at: Wall(0) };
        ring.apply(LogIndex(ring.applied.0 + 1), &expel)
    });
    assert_eq!(refused.unwrap_err().state, SqlState::DependentObjectsStillExist);
    world.query(0, A, "truncate t");
    world.run(Duration::from_secs(3));
    assert_eq!(world.response(0, A), None, "the offline replica set also has rows");
    world.nodes[0].drops_outgoing = |_| false;
    world.start(2);
    report_link(&mut world, 2, |peer| Event::LinkUp { peer });
    world.run(Duration::from_secs(10));
    assert!(world.received(0, A, "TRUNCATE"), "{:?}", world.response(0, A));
    assert!(world.returns(0, A, "select 'n', count(*) from t", "n0"), "{:?}", world.response(0, A));
    assert_eq!(owned_by(&world, 0, GroupId(3)).len(), 100);
    assert!(world.state(0, |s| {
        s.replicas.ring.as_ref().unwrap().state.migration_destinations_of(GroupId(1)).is_empty()
    }));
}

/// Checks that a replica set that has given away all its buckets immediately rejects requests that
/// a stale bucket map still routes to it.
#[test]
fn emptied_replica_set_rejects_stale_routes_immediately() {
    disable_replays();
    let mut world = replica_sets(3);
    let off = "alter system set governor_move_buckets = false";
    assert!(world.returns(0, A, off, "ALTER SYSTEM"));
    disable_draining(&mut world);
    world.connect(1, B);
    let ids = one_account_per_set(&world, 3);
    let [_, other, moved] = ids[..] else { unreachable!() };
    let update = format!("update account set balance = 7 where id = {moved}");
    assert!(world.returns(1, B, "begin", "BEGIN"));
    assert!(world.returns(1, B, &update, "UPDATE 1"), "{:?}", world.response(1, B));
    world.nodes[1].drops_raft =
        |group, message| group == GroupId::RING && message.entry_bytes() > 0;
    start_migration(&world, 2, owned_by(&world, 0, GroupId(3)), GroupId(1));
    for _ in 0..100 {
        world.run(Duration::from_millis(100));
        if owned_by(&world, 0, GroupId(3)).is_empty() {
            break;
        }
    }
    assert_eq!(owned_by(&world, 0, GroupId(3)), []);
    assert!(!owned_by(&world, 1, GroupId(3)).is_empty());
    assert!(world.returns(1, B, "commit", "40001"), "{:?}", world.response(1, B));
    let both = format!("select 'n', count(*) from account where id in ({other}, {moved})");
    world.query(1, A, &both);
    world.run(Duration::from_millis(300));
    world.nodes[1].drops_raft = |_, _| false;
    world.run(Duration::from_millis(700));
    assert!(world.received(1, A, "n2"), "{:?}", world.response(1, A));
}

/// Checks that rows that reached the destination of an aborted migration are removed, because they
/// would otherwise use memory and fail later schema changes.
#[test]
fn aborted_migration_leaves_no_rows_at_destination() {
    let mut world = replica_sets(2);
    // The source must be the ring leader, because the destination will drop its responses.
    let key = super::distributed::accounts_in(&world, 1).next().unwrap() as i32;
    let insert = format!("insert into t select {key}, g, null from generate_series(1, 3000) g");
    world.expect(
        0,
        A,
        &[
            ("alter system set governor_move_buckets = false", "ALTER SYSTEM"),
            (
                "create table t (w int, id int, v text, primary key (w, id)) distributed by (w)",
                "CREATE TABLE",
            ),
            (&insert, "INSERT 0 3000"),
        ],
    );
    let key = Datum::Int4(key);
    let (table, bucket) = world.state(0, |s| {
        let tables = &s.replicas.ring.as_ref().unwrap().state.catalog.tables;
        let table = tables.iter().find(|table| table.name == "t").unwrap();
        let bucket = basalt_exec::key_encoding::bucket(table, |_| &key).unwrap();
        (table.id, bucket)
    });
    let from = world.state(0, |s| s.replicas.bucket_map.owner(bucket)).0 as usize - 1;
    let rows = |world: &World| {
        world.state(1 - from, |s| s.replicas.shard.as_ref().unwrap().store.table_keys(table))
    };
    // First drop one chunk of rows. Then let all rows arrive and drop the responses instead.
    for at in [from, 1 - from] {
        world.nodes[at].drops_outgoing = match at == from {
            true => {
                |body| matches!(shard_request(body), Some(ShardRequest::IngestRows { arrival, .. }) if arrival.part == 2)
            }
            false => |body| matches!(body, Body::Response(_)),
        };
        start_migration(&world, from, vec![bucket], GroupId(2 - from as u64));
        let mut peak = 0;
        for _ in 0..30 {
            world.run(Duration::from_millis(100));
            peak = peak.max(rows(&world));
        }
        assert!(peak > 1000, "{peak} rows arrived");
        world.run(Duration::from_secs(2));
        world.nodes[at].drops_outgoing = |_| false;
        world.run(Duration::from_secs(3));
        assert_eq!(world.state(0, |s| s.replicas.bucket_map.owner(bucket)).0 as usize - 1, from);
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

/// Checks that a long `UPDATE` finishes during continuous migrations. It would restart whenever a
/// bucket that it may have read migrates, so handovers wait for it.
#[test]
fn long_update_completes_during_migrations() {
    let mut world = replica_sets(2);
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
    let set = world.state(0, |s| s.replicas.bucket_map.owner(bucket_of(1)));
    let at = set.0 as usize - 1;
    // Shrink the time slice so that a small update behaves like a long one.
    let instance = world.nodes[at].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.slice_rows = 100;
    world.query(at, A, "update t set v = 1 where w = 1");
    let others: Vec<BucketId> = owned_by(&world, 0, set);
    for other in others.into_iter().filter(|bucket| *bucket != bucket_of(1)).take(100) {
        start_migration(&world, at, vec![other], GroupId(3 - set.0));
        world.run(Duration::from_millis(100));
        if world.response(at, A).is_some() {
            break;
        }
    }
    assert!(world.received(at, A, "UPDATE 2000"), "{:?}", world.response(at, A));
}

/// Checks that a primary participant processes its commit decisions in batches of bounded size. A
/// busy one accumulates many, because it retains each for as long as the coordinator may ask for
/// it.
#[test]
fn commit_decisions_are_processed_in_bounded_batches() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(1));
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    {
        let shard = &mut *instance.borrow_mut();
        let shard = shard.replicas.shard.as_mut().unwrap();
        let index = shard.applied;
        for number in 0..100_000 {
            let id = TransactionId { instance: InstanceId(1), number };
            let (primary, intents) = (GroupId(1), BTreeSet::new());
            shard.ledger.prepare(
                index,
                id,
                PreparedTransaction { primary, writes: Vec::new(), intents, final_vote: None },
            );
            shard.ledger.end(index, id, Some(basalt_base::Timestamp(1)), &[]);
        }
    }
    // Reset the in-memory state, so that the decisions are discovered as by a new leader.
    instance.borrow_mut().replicas.current_leader_state_mut().unwrap().two_phase =
        Default::default();
    let known = |world: &World| {
        world.state(0, |s| {
            let two_phase = &s.replicas.current_leader_state().unwrap().two_phase;
            let decisions = &two_phase.decisions;
            (decisions.undelivered.len() + decisions.delivered.len(), two_phase.resolving.len())
        })
    };
    let mut before = 0;
    while before < 100_000 {
        world.run(Duration::from_millis(500));
        let (now, requesting) = known(&world);
        assert!(now <= before + DECISIONS_PER_TURN && requesting <= 1_000, "{before}, then {now}");
        assert!(now > before, "no progress");
        before = now;
    }
    world.run(Duration::from_secs(90));
    assert!(!world.state(0, |s| s.replicas.shard.as_ref().unwrap().ledger.has_transactions()));
    assert_eq!(known(&world), (0, 0));
}

/// Checks that a lost request for sequence values is retried. This is safe, because the statement
/// has written nothing yet and a lost value only leaves a gap.
#[test]
fn lost_sequence_request_is_retried() {
    let mut world = replica_sets(2);
    assert!(world.returns(0, A, "create table s (id serial primary key, v int)", "CREATE TABLE"));
    for at in 0..2 {
        world.nodes[at].drops_outgoing =
            |body| matches!(body, Body::Request(Request { kind: RequestKind::Execute(_), .. }));
        world.query(at, A, "insert into s (v) values (1), (2), (3)");
        world.run(Duration::from_millis(200));
        world.nodes[at].drops_outgoing = |_| false;
        let peer = PeerAddr::new(world.nodes[1 - at].config.address.as_str());
        world.push(at, 0, Event::LinkDown { peer: peer.clone() });
        world.push(at, MS, Event::LinkUp { peer });
        world.run(Duration::from_secs(3));
        assert!(world.received(at, A, "INSERT 0 3"), "{at}: {:?}", world.response(at, A));
    }
}

/// Checks that two concurrent transactions both commit although each is large enough to lock the
/// same table in every replica set.
#[test]
fn two_large_transactions_on_one_table_both_commit() {
    let mut world = replica_sets(2);
    for at in 0..2 {
        assert!(world.returns(at, A, "begin", "BEGIN"));
        for part in 1..=4 {
            let first = 10_000 * (at + 1) + 1000 * part;
            let insert = format!(
                "insert into account select g, 'load', 1 from generate_series({first}, {}) g",
                first + 899
            );
            assert!(world.returns(at, A, &insert, "INSERT 0 900"), "{:?}", world.response(at, A));
        }
    }
    (0..2).for_each(|at| world.query(at, A, "commit"));
    world.run(Duration::from_millis(900));
    for at in 0..2 {
        assert!(world.received(at, A, "COMMIT"), "{at}: {:?}", world.response(at, A));
    }
    let all = "select 'n', count(*) from account where owner = 'load'";
    assert!(world.returns(0, A, all, "n7200"), "{:?}", world.response(0, A));
}

/// Checks that buckets can still migrate after earlier migrations were canceled. The future that
/// drives a migration may be dropped at any await point.
#[test]
fn migration_works_after_earlier_ones_were_canceled() {
    let mut world = replica_sets(2);
    assert!(world.returns(0, A, "alter system set governor_move_buckets = false", "ALTER SYSTEM"));
    let buckets = owned_by(&world, 0, GroupId(1));
    for (n, bucket) in buckets[..20].iter().enumerate() {
        let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
        let (spawner, bucket) = (instance.borrow().env.spawner.clone(), *bucket);
        spawner.spawn(async move {
            let deadline = {
                let state = &mut *instance.borrow_mut();
                let at = state.env.now.mono + Duration::from_millis(n as u64);
                state.env.deadline(at)
            };
            let migration =
                async { Some(migration::migrate(&instance, vec![bucket], GroupId(2)).await) };
            wait::with_timeout(migration, deadline).await;
        });
        world.run(Duration::from_secs(1));
    }
    world.run(Duration::from_secs(5));
    assert!(
        !world.state(0, |s| s.replicas.outbound_migration().is_some()
            || is_handing_over(&s.replicas))
    );
    start_migration(&world, 0, vec![buckets[20]], GroupId(2));
    world.run(Duration::from_secs(5));
    assert!(owned_by(&world, 0, GroupId(2)).contains(&buckets[20]));
}

/// Checks that no bucket is left without an owner when the source's leadership moves away and back
/// during a migration. The original leader's rows reach the destination first, followed by the
/// delayed rows of the interim leader.
#[test]
fn buckets_keep_an_owner_when_source_loses_and_regains_leadership() {
    let mut world = two_sets_of_three();
    assert!(world.returns(0, A, "alter system set governor_move_buckets = false", "ALTER SYSTEM"));
    let (first, destination) = (world.leaders(GroupId(1))[0], world.leaders(GroupId(2))[0]);
    let second = (first + 1) % 3;
    (world.nodes[first].delay_requests_to, world.nodes[second].delay_requests_to) =
        (Some(destination), Some(destination));
    let bucket = owned_by(&world, first, GroupId(1))[0];
    start_migration(&world, first, vec![bucket], GroupId(2));
    world.run(Duration::from_millis(150));
    let sent_first = world.delayed.len();
    world.transfer_leadership_within(GroupId(1), second, Duration::from_millis(250));
    start_migration(&world, second, vec![bucket], GroupId(2));
    world.run(Duration::from_millis(150));
    let sent_second = world.delayed.split_off(sent_first);
    assert!(sent_first > 0 && !sent_second.is_empty());
    world.transfer_leadership_within(GroupId(1), first, Duration::from_millis(250));

    world.nodes[first].drops_outgoing =
        |body| matches!(shard_request(body), Some(ShardRequest::TakeOwnership { .. }));
    world.deliver_delayed();
    start_migration(&world, first, vec![bucket], GroupId(2));
    world.run(Duration::from_millis(150));
    assert!(!world.state(first, |s| s.replicas.owns(bucket)));
    world.delayed = sent_second;
    world.deliver_delayed();
    world.run(Duration::from_millis(50));
    world.nodes[first].drops_outgoing = |_| false;
    world.run(Duration::from_secs(8));
    assert_eq!(served_buckets(&world, first) + served_buckets(&world, destination), 3000);
}

#[test]
fn expelled_replica_set_keeps_all_replicas_until_drained() {
    let mut world = two_sets_of_three();
    assert!(world.returns(0, A, "create table t (id int primary key)", "CREATE TABLE"));
    assert!(world.returns(0, A, "insert into t select generate_series(1, 500)", "INSERT 0 500"));
    let expel = |world: &mut World, name: &str| {
        let body = Body::ExpelReplicaset { request: 1, name: name.into(), force: false };
        let event = Event::Peer { from: PeerAddr::new("operator"), msg: Msg::new(0, body) };
        world.push(0, 0, event);
    };
    let ring = |world: &World| world.state(0, |s| s.replicas.ring.as_ref().unwrap().state.clone());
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
    for (at, node) in (3..).zip(&world.nodes[3..6]) {
        assert_eq!(node.stopped, Some(StopReason::Expelled), "instance {at}");
    }
    assert!(
        world.returns(0, A, "select 'n', count(*) from t", "n500"),
        "{:?}",
        world.response(0, A)
    );

    let mut ring = ring(&world);
    let last = RingEntry::ExpelReplicaset { id: GroupId(1) };
    let refused = ring.apply(LogIndex(ring.applied.0 + 1), &last).unwrap_err();
    assert!(refused.message.ends_with("no other replica set can receive its buckets"), "{refused}");
}

/// Checks that a transaction does not find its deleted row on the replica set to which the row's
/// bucket has moved, and which knows nothing of the deletion.
#[test]
fn deleted_row_does_not_reappear_after_its_bucket_has_moved() {
    disable_replays();
    for level in ["serializable", "read committed"] {
        let mut world = replica_sets(2);
        world.expect(0, A, &[("alter system set governor_move_buckets = false", "ALTER SYSTEM")]);
        disable_draining(&mut world);
        let id = one_account_per_set(&world, 2)[1];
        let (update, delete) = (
            format!("update account set owner = 'gone' where id = {id}"),
            format!("delete from account where id = {id}"),
        );
        let begin = format!("begin isolation level {level}; savepoint s");
        world.expect(0, A, &[(&update, "UPDATE 1"), (&begin, "SAVEPOINT"), (&delete, "DELETE 1")]);
        start_migration(&world, 1, vec![bucket_of(id)], GroupId(1));
        world.run(Duration::from_secs(2));
        assert!(world.state(0, |s| s.replicas.owns(bucket_of(id))));
        world.expect(0, A, &[("select id from account where owner = 'gone'", "40001")]);
    }
}

#[test]
fn migration_survives_the_loss_of_a_part() {
    let mut world = replica_sets(2);
    world.expect(0, A, &[("alter system set governor_move_buckets = false", "ALTER SYSTEM")]);
    let bucket = bucket_of(one_account_per_set(&world, 2)[1]);
    world.nodes[1].drops_outgoing =
        |body| matches!(shard_request(body), Some(ShardRequest::IngestRows { .. }));
    start_migration(&world, 1, vec![bucket], GroupId(1));
    world.run(Duration::from_millis(100));
    world.nodes[1].drops_outgoing = |_| false;
    world.run(Duration::from_secs(1));
    assert!(world.state(0, |s| s.replicas.owns(bucket)));
}

#[test]
fn buckets_do_not_stay_frozen_for_a_schema_change_at_their_destination() {
    let mut world = replica_sets(2);
    world.expect(0, A, &[("alter system set governor_move_buckets = false", "ALTER SYSTEM")]);
    world.expect(0, A, &[("alter system set default_placement = home", "ALTER SYSTEM")]);
    world.expect(1, A, &[("create table other (id int primary key)", "CREATE TABLE")]);
    world.nodes[1].drops_outgoing =
        |body| matches!(body, Body::Request(Request { kind: RequestKind::CommitDraft(_), .. }));
    world.query(1, A, "begin; alter table other add n int; commit");
    world.run(Duration::from_millis(50));
    let has_draft = |s: &State| !s.replicas.shard.as_ref().unwrap().drafts().is_empty();
    let source = usize::from(world.state(0, has_draft));
    let bucket = bucket_of(one_account_per_set(&world, 2)[source]);
    start_migration(&world, source, vec![bucket], GroupId(2 - source as u64));
    let is_frozen = |s: &State| !s.replicas.shard.as_ref().unwrap().ledger.frozen().is_empty();
    let mut frozen_ms = 0;
    for _ in 0..550 {
        world.run(Duration::from_millis(1));
        frozen_ms += usize::from(world.state(source, is_frozen));
    }
    assert!((10..150).contains(&frozen_ms), "the bucket was frozen for {frozen_ms} ms");
}

/// Checks that a leaving replica set keeps its copy of the global tables while it may still get
/// buckets. Without the copy, it would accept writes that the change feed does not read.
#[test]
fn leaving_destination_keeps_the_global_tables_until_its_handover_ends() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_millis(300));
    world.connect(0, A);
    world.nodes[0].drops_outgoing = |body| match shard_request(body) {
        Some(ShardRequest::TakeOwnership { buckets, .. }) => !buckets.contains(&BucketId::GLOBAL),
        _ => false,
    };
    world.expect(0, A, &[("alter system set governor_move_buckets = true", "ALTER SYSTEM")]);
    world.add(1);
    world.run(Duration::from_secs(5));
    assert!(served_buckets(&world, 0) < 3000 && served_buckets(&world, 1) == 0);
    let body = Body::ExpelReplicaset { request: 1, name: "default_2".into(), force: false };
    let event = Event::Peer { from: PeerAddr::new("operator"), msg: Msg::new(0, body) };
    world.push(0, 0, event);
    world.run(Duration::from_secs(15));
    assert!(world.state(0, |s| {
        s.replicas.ring.as_ref().unwrap().state.feed_sources().contains(&GroupId(2))
    }));
    world.nodes[0].drops_outgoing = |_| false;
    world.run(Duration::from_secs(60));
    assert_eq!(served_buckets(&world, 0), 3000);
    assert_eq!(world.nodes[1].stopped, Some(StopReason::Expelled));
}

/// Checks that a replica set refuses to migrate a bucket that it has given away and is receiving
/// again. Its stale bucket map names it as the owner, and its ledger shows no unfinished handover.
#[test]
fn returning_bucket_is_not_migrated_before_it_is_owned() {
    let mut world = replica_sets(3);
    world.expect(0, A, &[("alter system set governor_move_buckets = false", "ALTER SYSTEM")]);
    let bucket = owned_by(&world, 0, GroupId(2))[0];
    start_migration(&world, 1, vec![bucket], GroupId(1));
    let deadline = world.now + 1_000 * MS;
    while !world.state(1, |s| s.replicas.has_frozen_buckets()) {
        assert!(world.now < deadline, "the bucket is not frozen");
        world.step();
    }
    world.nodes[1].drops_raft =
        |group, message| group == GroupId::RING && message.entry_bytes() > 0;
    world.run(Duration::from_secs(1));
    world.nodes[0].drops_outgoing =
        |body| matches!(shard_request(body), Some(ShardRequest::TakeOwnership { .. }));
    start_migration(&world, 0, vec![bucket], GroupId(2));
    world.run(Duration::from_secs(4));
    assert!(owned_by(&world, 1, GroupId(2)).contains(&bucket));
    assert!(world.state(1, |s| !is_handing_over(&s.replicas) && !s.replicas.owns(bucket)));
    start_migration(&world, 1, vec![bucket], GroupId(3));
    world.run(Duration::from_secs(1));
    world.nodes[0].drops_outgoing = |_| false;
    world.nodes[1].drops_raft = |_, _| false;
    world.run(Duration::from_secs(5));
    assert_eq!([0, 1, 2].map(|at| served_buckets(&world, at)), [1000; 3]);
}

/// Migrates a bucket from the node `source` to `to`, and restarts node 1 from its disk as of before
/// the migration. Asserts that only the restart leaves the bucket without a sole owner.
fn forget_migration(source: usize, to: GroupId) {
    let is_broken = |world: &World| {
        has_bucket_without_sole_owner(world.nodes.iter().filter_map(|node| node.instance.as_ref()))
    };
    let mut world = replica_sets(2);
    world.expect(0, A, &[("alter system set governor_move_buckets = false", "ALTER SYSTEM")]);
    let old = world.nodes[1].disk.clone();
    // Without new marks, the other instance does not notice the old disk.
    world.nodes[1].drops_outgoing = |body| matches!(body, Body::History(_));
    let bucket = owned_by(&world, 0, world.state(source, |s| s.replicas.own_group()))[0];
    start_migration(&world, source, vec![bucket], to);
    world.run(Duration::from_secs(2));
    assert!(owned_by(&world, 0, to).contains(&bucket));
    assert!(!is_broken(&world));
    world.kill(1);
    world.nodes[1].disk = old;
    world.nodes[1].disk.close_all();
    world.start(1);
    world.run(Duration::from_secs(1));
    assert!(is_broken(&world));
}

#[test]
fn bucket_has_no_owner_if_its_destination_restarts_from_an_old_disk() {
    forget_migration(0, GroupId(2));
}

#[test]
fn bucket_has_two_owners_if_its_source_restarts_from_an_old_disk() {
    forget_migration(1, GroupId(1));
}
