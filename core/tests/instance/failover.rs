//! Tests of the outcome that a client receives when the leader fails or is partitioned during a
//! write.

use basalt_base::TransactionId;

use super::*;
use basalt_core::internals::AdvisoryRequest;
use basalt_core::internals::txn::locks::freeze;

const CONN: ConnId = ConnId(7);
const UPDATE: &str = "update t set v = 2 where id = 1";

/// Returns three instances with one row in `t` and a client on each, and the index of the replica
/// set leader.
fn three_with_a_row() -> (World, usize) {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    for at in 0..3 {
        world.connect(at, CONN);
    }
    assert!(world.returns(
        leader,
        CONN,
        "create table t (id int primary key, v int)",
        "CREATE TABLE"
    ));
    assert!(world.returns(leader, CONN, "insert into t values (1, 1)", "INSERT 0 1"));
    (world, leader)
}

/// Partitions node `isolated` from the other two, in both directions.
fn isolate(world: &mut World, isolated: usize) {
    for (at, node) in world.nodes.iter_mut().enumerate() {
        node.unreachable =
            (0..3).filter(|other| (*other == isolated) != (at == isolated)).collect();
    }
}

fn heal(world: &mut World) {
    world.nodes.iter_mut().for_each(|node| node.unreachable.clear());
}

/// Returns the replica set leader other than `old`, which may still consider itself leader.
fn next_leader(world: &World, old: usize) -> usize {
    let leaders = world.leaders(GroupId(1));
    *leaders.iter().find(|at| **at != old).expect("the majority should elect a leader")
}

#[test]
fn write_succeeds_if_next_leader_has_its_entry() {
    let (mut world, old) = three_with_a_row();
    world.query(old, CONN, UPDATE);
    // The entry has been sent to the followers, but their acknowledgments will be lost.
    world.run(Duration::from_micros(500));
    isolate(&mut world, old);
    world.run(Duration::from_secs(1));
    let next = next_leader(&world, old);
    assert_eq!(world.response(old, CONN), None, "the outcome is not known yet");
    heal(&mut world);
    world.run(Duration::from_secs(1));
    assert!(world.received(old, CONN, "UPDATE 1"), "{:?}", world.response(old, CONN));
    assert!(world.returns(next, CONN, "select v, 'v' from t", "D2v"));
    assert!(
        world.returns(old, CONN, "select v, 'v' from t", "D2v"),
        "the connection should remain usable"
    );
}

#[test]
fn write_fails_if_next_leader_overwrites_its_entry() {
    let (mut world, old) = three_with_a_row();
    isolate(&mut world, old);
    world.query(old, CONN, UPDATE);
    world.run(Duration::from_secs(1));
    let next = next_leader(&world, old);
    assert!(world.returns(next, CONN, "update t set v = v + 10", "UPDATE 1"));
    assert_eq!(world.response(old, CONN), None);
    heal(&mut world);
    world.run(Duration::from_secs(1));
    assert!(world.received(old, CONN, "40001"), "{:?}", world.response(old, CONN));
    assert!(world.returns(next, CONN, "select v, 'v' from t", "D11v"));
    assert!(
        world.returns(old, CONN, UPDATE, "UPDATE 1"),
        "a retry on the same connection should succeed"
    );
}

/// Partitions the leader while it commits a transaction that added one column and dropped another.
/// If `is_sent`, the ring's commit entry has already been sent to the followers. Returns the
/// cluster and the old leader's index.
fn isolate_during_ddl_commit(is_sent: bool) -> (World, usize) {
    let (mut world, old) = three_with_a_row();
    world.expect(
        old,
        CONN,
        &[
            ("begin", "BEGIN"),
            ("alter table t add column w int", "ALTER TABLE"),
            ("update t set w = v + 1", "UPDATE 1"),
            ("alter table t drop column v", "ALTER TABLE"),
        ],
    );
    world.query(old, CONN, "commit");
    if is_sent {
        assert_eq!(world.leaders(GroupId::RING), [old]);
        while world.usage(old).ring_waiters == 0 {
            world.run(Duration::from_micros(100));
        }
        world.run(Duration::from_micros(500));
    }
    isolate(&mut world, old);
    (world, old)
}

#[test]
fn schema_changes_roll_back_when_commit_fails() {
    let (mut world, old) = isolate_during_ddl_commit(false);
    world.run(Duration::from_secs(1));
    heal(&mut world);
    world.run(Duration::from_secs(3));
    assert!(world.received(old, CONN, "40001"), "{:?}", world.response(old, CONN));
    world.expect(old, CONN, &[("select v, 'v' from t", "D1v"), ("select w from t", "42703")]);
}

#[test]
fn schema_changes_remain_when_commit_outcome_is_unknown() {
    let (mut world, old) = isolate_during_ddl_commit(true);
    for _ in 0..600 {
        if !world.received(old, CONN, "08007") {
            world.run(Duration::from_millis(100));
        }
    }
    assert!(world.received(old, CONN, "08007"), "{:?}", world.response(old, CONN));
    heal(&mut world);
    world.run(Duration::from_secs(3));
    world.expect(old, CONN, &[("select w, 'w' from t", "D2w")]);
}

/// A second client, which writes the row that the transaction of [`CONN`] reads.
const OTHER: ConnId = ConnId(8);

/// Partitions the leader, then has a transaction on it read a row that [`OTHER`] has just updated
/// but cannot commit. Returns the cluster and the old leader's index.
fn isolate_and_read_uncommitted_write() -> (World, usize) {
    let (mut world, old) = three_with_a_row();
    world.connect(old, OTHER);
    assert!(world.returns(old, CONN, "begin", "BEGIN"));
    isolate(&mut world, old);
    world.query(old, OTHER, UPDATE);
    world.run(Duration::from_millis(1));
    world.query(old, CONN, "select v from t");
    (world, old)
}

/// Checks that a transaction gets a definite failure, not an unknown outcome, when it has read
/// another session's uncommitted write and the leader is then deposed. Its own writes are lost with
/// the leadership, whatever happens to that write.
#[test]
fn transaction_that_read_a_write_of_unknown_outcome_fails_definitely() {
    let (mut world, old) = isolate_and_read_uncommitted_write();
    world.run(Duration::from_secs(12));
    assert!(world.received(old, OTHER, "08007"), "{:?}", world.response(old, OTHER));
    assert!(world.received(old, CONN, "40001"), "{:?}", world.response(old, CONN));
    assert!(world.returns(old, CONN, "select 1", "25P02"));
}

/// Sends a query on [`CONN`] without discarding the output of earlier queries.
fn pipeline_query(world: &mut World, at: usize, sql: &str) {
    let output = world.nodes[at].output.remove(&CONN);
    world.query(at, CONN, sql);
    world.nodes[at].output.extend(output.map(|output| (CONN, output)));
}

#[test]
fn transaction_that_read_a_lost_write_aborts_its_block() {
    let (mut world, old) = isolate_and_read_uncommitted_write();
    world.run(Duration::from_millis(1));
    pipeline_query(&mut world, old, "insert into t values (2, 2)");
    pipeline_query(&mut world, old, "commit");
    world.run(Duration::from_secs(1));
    assert_eq!(world.response(old, CONN), None, "the row that was read is not committed yet");
    let next = next_leader(&world, old);
    assert!(world.returns(next, CONN, "update t set v = v + 10", "UPDATE 1"));
    heal(&mut world);
    world.run(Duration::from_secs(1));
    let (answer, _) = world.response(old, CONN).unwrap();
    let states = ["40001", "25P02", "ROLLBACK"].map(|state| answer.find(state));
    assert!(states.is_sorted() && states[0].is_some(), "{answer}");
    assert!(world.returns(old, CONN, "select id from t", "SELECT 1"));
}

#[test]
fn pipelined_statements_do_not_overtake_an_unresolved_write() {
    let (mut world, old) = three_with_a_row();
    isolate(&mut world, old);
    world.query(old, CONN, UPDATE);
    world.run(Duration::from_millis(1));
    world.query(old, CONN, "insert into t values (2, 2)");
    world.run(Duration::from_secs(1));
    world.query(old, CONN, "insert into t values (3, 3)");
    let next = next_leader(&world, old);
    assert!(
        world.returns(next, CONN, "select id from t", "SELECT 1"),
        "the pipelined insert should wait"
    );
    heal(&mut world);
    world.run(Duration::from_secs(1));
    let (answer, _) = world.response(old, CONN).unwrap();
    assert_eq!(answer.matches("40001").count(), 2, "{answer}");
    assert!(
        answer.contains("INSERT 0 1"),
        "the last query should run, as after any error: {answer}"
    );
    assert!(world.returns(next, CONN, "select v, 'v' from t where id <> 2", "SELECT 2"));
    assert!(world.returns(next, CONN, "select v, 'v' from t where id = 2", "SELECT 0"));
}

#[test]
fn pipelined_ddl_does_not_overtake_an_unresolved_write() {
    let mut rolled_back = 0;
    for delay in 1..16 {
        let (mut world, old) = three_with_a_row();
        // Move the ring leadership to another instance, where the DDL could commit immediately.
        let ring = (old + 1) % 3;
        world.transfer_leadership(GroupId::RING, ring);
        // The first append is lost, and the leader is partitioned again around the time it
        // retransmits.
        isolate(&mut world, old);
        world.query(old, CONN, UPDATE);
        world.run(Duration::from_micros(500));
        heal(&mut world);
        world.query(old, CONN, "create user joe with password 'Xx123456'");
        world.run(Duration::from_millis(delay));
        isolate(&mut world, old);
        world.run(Duration::from_secs(1));
        let next = next_leader(&world, old);
        let user_exists = !world.returns(next, CONN, "drop user joe", "42704");
        heal(&mut world);
        world.run(Duration::from_secs(2));
        if world.received(old, CONN, "40001") {
            rolled_back += 1;
            assert!(!user_exists && world.received(old, CONN, "CREATE"), "after {delay} ms");
        }
    }
    assert!(rolled_back > 0, "the update was always retransmitted in time");
}

#[test]
fn write_outcome_is_unknown_after_timeout() {
    let (mut world, old) = three_with_a_row();
    isolate(&mut world, old);
    world.query(old, CONN, UPDATE);
    world.run(Duration::from_secs(9));
    assert_eq!(world.response(old, CONN), None);
    world.run(Duration::from_secs(3));
    assert!(world.received(old, CONN, "08007"), "{:?}", world.response(old, CONN));
}

#[test]
fn forwarded_write_is_retried_on_next_leader() {
    let (mut world, old) = three_with_a_row();
    let other = (old + 1) % 3;
    world.query(other, CONN, UPDATE);
    // The statement reaches the leader, which is partitioned before it can replicate the write.
    world.run(Duration::from_micros(500));
    isolate(&mut world, old);
    world.run(Duration::from_millis(250));
    heal(&mut world);
    world.run(Duration::from_secs(2));
    assert!(world.received(other, CONN, "UPDATE 1"), "{:?}", world.response(other, CONN));
}

#[test]
fn in_flight_response_is_accepted_after_link_failure() {
    let (mut world, leader) = three_with_a_row();
    let other = (leader + 1) % 3;
    world.query(other, CONN, UPDATE);
    world.run(Duration::from_millis(2));
    let peer = PeerAddr::new(world.nodes[leader].config.address.as_str());
    world.push(other, 0, Event::LinkDown { peer });
    assert_eq!(world.response(other, CONN), None);
    world.run(Duration::from_secs(1));
    assert!(world.received(other, CONN, "UPDATE 1"), "{:?}", world.response(other, CONN));
}

#[test]
fn transaction_survives_a_connection_reset_but_not_a_lasting_link_failure() {
    disable_replays();
    let (mut world, leader) = three_with_a_row();
    let other = (leader + 1) % 3;
    for (outage_ms, expected) in [(20, "COMMIT"), (500, "40001")] {
        world.expect(other, CONN, &[("begin", "BEGIN"), (UPDATE, "UPDATE 1")]);
        let peer = PeerAddr::new(world.nodes[other].config.address.as_str());
        world.push(leader, 0, Event::LinkDown { peer: peer.clone() });
        world.push(leader, outage_ms * MS, Event::LinkUp { peer });
        world.run(Duration::from_secs(1));
        world.expect(other, CONN, &[("commit", expected)]);
    }
}

/// Returns three instances with a client on each, and the index of the ring leader.
fn three_with_clients() -> (World, usize) {
    let mut world = three_instances();
    (0..3).for_each(|at| world.connect(at, CONN));
    let leader = world.leaders(GroupId::RING)[0];
    (world, leader)
}

const CREATE: &str = "create table made (id int primary key)";

/// Returns whether node `at` has the table in its catalog or knows of an open draft.
fn knows_of_table(world: &World, at: usize) -> bool {
    world.state(at, |s| {
        let ring = &s.replicas.ring.as_ref().unwrap().state;
        ring.catalog.table(None, "made").is_ok() || !ring.drafts.open.is_empty()
    })
}

#[test]
fn ddl_is_completed_by_next_ring_leader() {
    let cases = [
        // The entry was sent before the partition and is in the next leader's log.
        (0, Some(Duration::from_micros(500))),
        (1, Some(Duration::from_millis(1))),
        // The entry never leaves the old leader and is overwritten.
        (0, None),
    ];
    for (other, isolate_after) in cases {
        let (mut world, old) = three_with_clients();
        let contacted = (old + other) % 3;
        if isolate_after.is_none() {
            isolate(&mut world, old);
        }
        world.query(contacted, CONN, CREATE);
        world.run(isolate_after.unwrap_or_default());
        isolate(&mut world, old);
        world.run(Duration::from_millis(900));
        let leaders = world.leaders(GroupId::RING);
        let next =
            *leaders.iter().find(|at| **at != old).expect("the majority should elect a leader");
        assert_eq!(
            knows_of_table(&world, next),
            isolate_after.is_some(),
            "{other} {isolate_after:?}"
        );
        assert_eq!(world.response(contacted, CONN), None, "the outcome is not known yet");
        heal(&mut world);
        world.run(Duration::from_secs(3));
        assert!(
            world.received(contacted, CONN, "CREATE TABLE"),
            "{:?}",
            world.response(contacted, CONN)
        );
        assert!(world.returns(contacted, CONN, CREATE, "42P07"));
    }
}

#[test]
fn ddl_fails_without_effect_after_timeout() {
    let cases = [
        ("create user joe with password 'Xx123456'", [9, 3]),
        ("create table made (id int primary key) option (timeout = 2)", [1, 2]),
    ];
    for (change, seconds) in cases {
        let (mut world, old) = three_with_clients();
        isolate(&mut world, old);
        world.query(old, CONN, change);
        world.run(Duration::from_secs(seconds[0]));
        assert_eq!(world.response(old, CONN), None);
        assert_eq!(world.usage(old).ring_waiters, 1);
        world.run(Duration::from_secs(seconds[1]));
        assert!(world.received(old, CONN, "57P03"), "{:?}", world.response(old, CONN));
        world.run(Duration::from_secs(9));
        assert_eq!(world.usage(old).ring_waiters, 0);
    }
}

/// Returns the cluster of [`three_with_a_row`] and its leader, after `change` has waited for a lock
/// for longer than a wait for a leader may take. The next instance has both sessions.
fn after_a_long_lock_wait(change: &str, holder: ConnId) -> (World, usize) {
    let (mut world, leader) = three_with_a_row();
    let follower = (leader + 1) % 3;
    world.connect(follower, holder);
    world.expect(follower, holder, &[("begin; lock table t", "LOCK TABLE")]);
    world.query(follower, CONN, change);
    world.run(Duration::from_secs(12));
    assert!(!world.is_ready(follower, CONN), "{:?}", world.response(follower, CONN));
    (world, leader)
}

#[test]
fn ddl_that_has_run_for_long_is_retried_after_a_failover() {
    let (mut world, leader) = after_a_long_lock_wait("create index on t (v)", ConnId(8));
    let follower = (leader + 1) % 3;
    world.kill(leader);
    world.run(Duration::from_secs(8));
    let response = world.response(follower, CONN);
    assert!(world.received(follower, CONN, "CREATE INDEX"), "{response:?}");
}

#[test]
fn ddl_that_has_run_for_long_still_waits_until_it_is_applied() {
    let change = "create index on t (v) wait applied globally";
    let (mut world, leader) = after_a_long_lock_wait(change, ConnId(8));
    let follower = (leader + 1) % 3;
    world.expect(follower, ConnId(8), &[("commit", "COMMIT")]);
    let (response, _) = world.response(follower, CONN).unwrap();
    assert!(response.contains("CREATE INDEX") && !response.contains("WARNING"), "{response}");
}

#[test]
fn conflict_does_not_call_a_write_committed_before_it_has_a_quorum() {
    disable_replays();
    let ((mut world, leader), reader) = (three_with_a_row(), ConnId(8));
    world.connect(leader, reader);
    let begin = "begin isolation level serializable; select v from t; insert into t values (2, 2)";
    world.expect(leader, reader, &[(begin, "INSERT 0 1")]);
    isolate(&mut world, leader);
    world.query(leader, CONN, UPDATE);
    world.run(Duration::from_millis(10));
    world.query(leader, reader, "commit");
    world.run(Duration::from_millis(10));
    let response = world.response(leader, reader);
    assert!(world.received(leader, reader, "by a transaction that is committing"), "{response:?}");
}

#[test]
fn forwarded_ddl_completes_when_ring_leader_dies() {
    let (mut world, old) = three_with_clients();
    let contacted = (old + 1) % 3;
    world.query(contacted, CONN, CREATE);
    world.run(Duration::from_millis(1));
    world.kill(old);
    world.run(Duration::from_secs(6));
    let response = world.response(contacted, CONN);
    assert!(world.received(contacted, CONN, "CREATE TABLE"), "{response:?}");
    assert!(world.returns(contacted, CONN, CREATE, "42P07"), "the table should exist");
}

/// Checks that the write freeze for a global snapshot is invalid if leadership moved away and back
/// during it. The interim leader did not freeze writes, so the snapshot may be inconsistent.
#[test]
fn write_freeze_is_invalidated_by_an_interim_leader() {
    for is_interrupted in [false, true] {
        let mut world = three_instances();
        let first = world.leaders(GroupId(1))[0];
        let reader = TransactionId { instance: InstanceId(1), number: 1 };
        let instance = world.nodes[first].instance.as_ref().unwrap().state().clone();
        let frozen = instance.clone();
        let freeze = async move { freeze::begin(&frozen, reader, Default::default()).await };
        instance.borrow().env.spawner.spawn(freeze);
        world.run(Duration::from_millis(50));
        if is_interrupted {
            world.transfer_leadership_within(
                GroupId(1),
                (first + 1) % 3,
                Duration::from_millis(100),
            );
            world.transfer_leadership_within(GroupId(1), first, Duration::from_millis(100));
        }
        let state = &mut *instance.borrow_mut();
        assert_eq!(freeze::thaw(&state.env, &mut state.replicas, reader).is_err(), is_interrupted);
    }
}

#[test]
fn leader_state_is_dropped_when_its_term_ends() {
    let mut world = three_instances();
    let first = world.leaders(GroupId(1))[0];
    let instance = world.nodes[first].instance.as_ref().unwrap().state().clone();
    let term = instance.borrow().replicas.leading_term().unwrap();
    let spawner = instance.borrow().env.spawner.clone();
    let (resolved, resolver) = spawner.completion();
    let is_woken = std::rc::Rc::new(std::cell::Cell::new(false));
    let woken = is_woken.clone();
    spawner.spawn(async move { woken.set(resolved.await.is_none()) });
    {
        let state = &mut *instance.borrow_mut();
        let leader = state.replicas.leader_state_in(term).unwrap();
        let transaction = TransactionId { instance: InstanceId(1), number: 1 };
        leader.two_phase.waiting.push((transaction, resolver));
    }
    world.run(Duration::from_secs(1));
    assert!(!is_woken.get());

    world.transfer_leadership(GroupId(1), (first + 1) % 3);
    assert_eq!(instance.borrow().replicas.leader.term(), None);
    assert!(is_woken.get(), "the end of the term should wake its waiters");

    world.transfer_leadership(GroupId(1), first);
    let state = &mut *instance.borrow_mut();
    assert!(
        state.replicas.leader_state_in(term).is_none(),
        "an old task reached the new term's state"
    );
    assert!(state.replicas.current_leader_state().unwrap().two_phase.waiting.is_empty());
}

#[test]
fn ring_leader_state_is_dropped_when_its_term_ends() {
    let mut world = three_instances();
    let first = world.leaders(GroupId::RING)[0];
    let terms =
        |world: &World| world.state(first, |s| [s.governor.term(), s.advisory.table.term()]);
    let old = world.state(first, |s| s.replicas.ring_leader_term());
    assert_eq!(terms(&world), [old; 2]);

    world.transfer_leadership(GroupId::RING, (first + 1) % 3);
    assert_eq!(terms(&world), [None; 2]);

    world.transfer_leadership(GroupId::RING, first);
    let new = world.state(first, |s| s.replicas.ring_leader_term());
    assert!(new > old);
    assert_eq!(terms(&world), [new; 2]);
}

#[test]
fn broken_connection_to_the_leader_starts_the_election_without_random_delay() {
    let mut world = three_instances();
    let timeout = Times::default().group.election_timeout();
    for _ in 0..5 {
        let leader = world.leaders(GroupId(1))[0];
        world.kill(leader);
        for at in (0..3).filter(|at| *at != leader) {
            let peer = PeerAddr::new(world.nodes[leader].config.address.as_str());
            world.push(at, 0, Event::LinkDown { peer: peer.clone() });
            world.push(at, 500 * MS, Event::LinkUp { peer });
        }
        world.run(timeout + Duration::from_millis(18));
        assert_eq!(world.leaders(GroupId(1)).len(), 1);
        world.start(leader);
        world.run(Duration::from_secs(1));
    }
}

/// Checks that a write is not mistaken for the entry that has replaced it, if its leader is deposed
/// and reelected while the statement releases an advisory lock.
#[test]
fn overwritten_write_fails_although_its_leader_is_reelected() {
    let (mut world, old) = three_with_a_row();
    assert_eq!(world.state(old, |state| state.env.instance_id()), InstanceId(1));
    world.transfer_leadership(GroupId::RING, (old + 1) % 3);
    world.run(Duration::from_secs(4));
    let update = format!("{UPDATE} and pg_try_advisory_xact_lock(1)");
    world.expect(old, CONN, &[(&update, "UPDATE 1"), ("update t set v = 1", "UPDATE 1")]);
    world.nodes[old].drops_outgoing = |body| {
        let Body::Request(Request { kind, .. }) = body else { return false };
        matches!(kind, RequestKind::Advisory(AdvisoryRequest::Release { .. }))
    };
    for node in &mut world.nodes {
        node.drops_raft = |group, m| group != GroupId::RING && m.from() == InstanceId(1);
    }
    world.query(old, CONN, &update);
    world.run(Duration::from_millis(20));
    assert!(world.state(old, |state| state.replicas.last_uncommitted_index()).is_some());
    let deadline = world.now + 1_000 * MS;
    while world.leaders(GroupId(1)).iter().all(|at| *at == old) {
        assert!(world.now < deadline, "the majority should elect a leader");
        world.run(Duration::from_millis(1));
    }
    for node in &mut world.nodes {
        node.drops_raft = |_, _| false;
    }
    world.run(Duration::from_millis(50));
    world.transfer_leadership_within(GroupId(1), old, Duration::from_millis(50));
    assert_eq!(world.response(old, CONN), None, "the release should still be pending");
    world.run(Duration::from_secs(1));
    assert!(world.received(old, CONN, "40001"), "{:?}", world.response(old, CONN));
    world.expect(old, CONN, &[("select 'v=' || v from t", "v=1")]);
}

/// Checks that a routed call whose writes cancel out, so that it logs nothing, still waits for the
/// writes that it has read.
#[test]
fn routed_call_without_net_writes_waits_for_its_reads() {
    let (mut world, leader) = three_with_a_row();
    let client = (leader + 1) % 3;
    let create = "create procedure peek(who int, out seen text) language sql \
        set basalt.route_by = 't(who)' as $$ insert into t values (9, 0); \
        delete from t where id = 9; select 'v=' || v from t where id = who $$";
    let call = "call peek(1, null)";
    world.expect(client, CONN, &[(create, "CREATE PROCEDURE"), (call, "v=1")]);
    world.nodes.iter_mut().for_each(|node| node.write_time = 100 * MS);
    world.query(leader, CONN, UPDATE);
    world.query(client, CONN, call);
    world.run(Duration::from_millis(50));
    assert!(world.state(leader, |state| state.replicas.last_uncommitted_index()).is_some());
    assert_eq!(world.response(client, CONN), None);
    world.run(Duration::from_secs(1));
    assert!(world.received(client, CONN, "v=2"), "{:?}", world.response(client, CONN));
}

/// The sender gets no link event when a response is lost, for example at a relay.
#[test]
fn forwarded_read_is_retried_when_its_response_is_lost() {
    let (mut world, leader) = three_with_a_row();
    let follower = (leader + 1) % 3;
    world.expect(follower, CONN, &[("select v from t", "SELECT 1")]);
    world.nodes[leader].drops_outgoing = |body| matches!(body, Body::Response(_));
    assert!(!world.returns(follower, CONN, "select v from t", "SELECT 1"));
    world.nodes[leader].drops_outgoing = |_| false;
    world.run(Duration::from_secs(10));
    assert!(world.received(follower, CONN, "SELECT 1"), "{:?}", world.response(follower, CONN));
}

#[test]
fn relay_is_abandoned_as_soon_as_its_connection_closes() {
    let (mut world, leader) = three_with_a_row();
    let [follower, relay] = [(leader + 1) % 3, (leader + 2) % 3];
    let address = PeerAddr::new(world.nodes[follower].config.address.as_str());
    let is_relayed = |state: &State| state.rpc.reachability.relay_for(&address).is_some();
    world.nodes[leader].unreachable.push(follower);
    world.run(Duration::from_secs(3));
    assert!(world.state(leader, is_relayed));
    world.kill(relay);
    global_tables::report_link(&mut world, relay, |peer| Event::LinkDown { peer });
    // The relay's last probe stays recent for two more periods, and must not restore the route.
    for _ in 0..100 {
        world.run(Duration::from_millis(10));
        assert!(!world.state(leader, is_relayed));
    }
}

#[test]
fn forwarded_read_is_canceled_before_it_is_retried() {
    let (mut world, leader) = three_with_a_row();
    let follower = (leader + 1) % 3;
    world.expect(follower, CONN, &[("select v from t", "SELECT 1")]);
    world.nodes[leader].drops_outgoing = |body| matches!(body, Body::Response(_));
    world.query(follower, CONN, "select pg_sleep(60) from t");
    world.run(Duration::from_secs(5));
    assert_eq!(world.state(leader, |state| state.rpc.inflight.count()), 1);
}

/// A leader that resumes after a pause reads a request and its cancellation together.
#[test]
fn request_is_canceled_in_the_turn_of_its_arrival() {
    let (mut world, leader) = three_with_a_row();
    let follower = (leader + 1) % 3;
    world.expect(follower, CONN, &[("select v from t", "SELECT 1")]);
    world.nodes[follower].delay_requests_to = Some(leader);
    world.query(follower, CONN, "select pg_sleep(60) from t");
    world.run(Duration::from_millis(10));
    let (_, event) = world.delayed.pop().unwrap();
    let Event::Peer { from, msg } = &event else { panic!("only messages are delayed") };
    let Body::Request(request) = msg.body() else { panic!("only requests are delayed") };
    let msg = Msg::new(msg.cluster, Body::CancelRequest { request: request.id });
    let cancel = Event::Peer { from: from.clone(), msg };
    world.push(leader, 0, NodeInput::Events(vec![event, cancel]));
    world.run(Duration::from_secs(1));
    assert!(world.received(follower, CONN, "57014"), "{:?}", world.response(follower, CONN));
}
