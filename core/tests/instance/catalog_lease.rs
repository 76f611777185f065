//! Revocations of roles, privileges and definitions while instances are down or cut off.

use basalt_core::plugin::abi::protocol::{HttpResponse, decode, encode};
use basalt_core::security::http::{GRANTED, access_request};
use basalt_runtime::PluginExchange;

use super::privileges::log_in;
use super::*;

const ADMIN: ConnId = ConnId(1);
const ANN: ConnId = ConnId(2);
const SETUP: &str = "create user ann password 'Secret-word1'; grant pg_monitor to ann; \
    create table t (id int primary key, v text); \
    insert into t select g, 'secret' from generate_series(1, 50) g; grant all on t to ann; \
    create function f() returns text language sql as $$select 'old'$$";
const REVOKE: &str = "revoke all on t from ann";
const READ: &str = "select v from t limit 1";
const STALE: &str = "set read_preference = any; set max_staleness = -1";
const UNCONFIRMED: &str = "08007";
const NO_LEASE: &str = "could not confirm that the roles and definitions";

/// Returns `sets` replica sets of `factor` instances. Node 0 leads the ring and has an admin
/// session, and the last node has a session of `ann`.
fn cluster(sets: u8, factor: u8) -> (World, usize) {
    let mut world = world::cluster_of(sets, factor, |_| {});
    let last = world.nodes.len() - 1;
    lead(&mut world, GroupId::RING, 0);
    world.expect(0, ADMIN, &[(SETUP, "CREATE FUNCTION")]);
    assert_eq!(log_in(&mut world, last, ANN), Ok(()));
    (world, last)
}

fn lead(world: &mut World, group: GroupId, leader: usize) {
    if world.leaders(group) != [leader] {
        world.transfer_leadership(group, leader);
    }
}

/// Cuts the links between `side` and all other nodes.
fn cut_off(world: &mut World, side: &[usize]) {
    let all = 0..world.nodes.len();
    for (at, node) in world.nodes.iter_mut().enumerate() {
        let is_across = |other: &usize| side.contains(other) != side.contains(&at);
        node.unreachable = all.clone().filter(is_across).collect();
    }
}

/// Runs `sql` until its reply, which must contain `text`, and returns the time that this took.
#[track_caller]
fn expect(world: &mut World, at: usize, conn: ConnId, sql: &str, text: &str) -> Duration {
    let began = world.now;
    world.query(at, conn, sql);
    while !world.is_ready(at, conn) {
        assert!(world.now < began + 30_000 * MS, "no reply to {sql}");
        world.run(Duration::from_millis(1));
    }
    assert!(world.received(at, conn, text), "{sql}: {:?}", world.response(at, conn));
    Duration::from_nanos(world.now - began)
}

fn http_status(world: &mut World, at: usize) -> u16 {
    let request = access_request(b"ann:Secret-word1".to_vec(), "10.0.0.1:1".to_owned(), false);
    let (exchange, message) = (PluginExchange::Inbound(1), encode(&request).into());
    world.push(at, 0, Event::Plugin { exchange, message });
    world.run(Duration::from_secs(1));
    decode::<HttpResponse>(&world.nodes[at].http_responses.pop().unwrap()).unwrap().status
}

#[test]
fn instance_that_is_cut_off_stops_before_a_revocation_succeeds() {
    let replace = "create or replace function f() returns text language sql as $$select 'new'$$";
    for (change, tag, attempt, old, new) in [
        (REVOKE, "REVOKE", READ, "secret", "42501"),
        ("alter table t enable row level security", "ALTER TABLE", READ, "secret", "SELECT 0"),
        ("drop table t", "DROP TABLE", READ, "secret", "42P01"),
        (replace, "CREATE FUNCTION", "select f()", "old", "new"),
    ] {
        for leader in [0, 2] {
            let (mut world, last) = cluster(1, 3);
            lead(&mut world, GroupId::FIRST, leader);
            expect(&mut world, last, ANN, STALE, "SET");
            expect(&mut world, last, ANN, attempt, old);
            cut_off(&mut world, &[last]);
            let time = expect(&mut world, 0, ADMIN, change, tag);
            assert!(time < Duration::from_secs(3), "{change} took {time:?}");
            expect(&mut world, last, ANN, attempt, NO_LEASE);

            // A statement that waits for the lease gets the new catalog with it.
            world.query(last, ANN, attempt);
            world.run(Duration::from_millis(100));
            cut_off(&mut world, &[]);
            world.run(Duration::from_secs(3));
            world.assert_received(last, ANN, new);
        }
    }
}

#[test]
fn instance_that_is_cut_off_refuses_an_old_password_except_on_its_admin_socket() {
    let (mut world, last) = cluster(1, 3);
    assert_eq!(http_status(&mut world, last), GRANTED);
    expect(&mut world, last, ANN, "begin", "BEGIN");
    cut_off(&mut world, &[last]);
    expect(&mut world, 0, ADMIN, "alter role ann password 'Secret-word2'", "ALTER ROLE");
    assert_eq!(log_in(&mut world, last, ConnId(3)), Err("57P03".to_owned()));
    assert_eq!(http_status(&mut world, last), 503);
    expect(&mut world, last, ANN, "rollback", "ROLLBACK");
    expect(&mut world, last, ANN, "set statement_timeout = 100", "SET");
    expect(&mut world, last, ANN, "set role pg_monitor", "57014");
    world.connect(last, ADMIN);
    expect(&mut world, last, ADMIN, "select from _pico_instance", "SELECT 3");

    cut_off(&mut world, &[]);
    world.run(Duration::from_secs(2));
    assert_eq!(log_in(&mut world, last, ConnId(4)), Err("28P01".to_owned()));
}

#[test]
fn routine_stops_reading_on_a_follower_whose_lease_has_expired() {
    let (mut world, last) = cluster(1, 3);
    lead(&mut world, GroupId::FIRST, 0);
    expect(&mut world, last, ANN, STALE, "SET");
    world.query(
        last,
        ANN,
        "begin read only; do $$ begin perform pg_sleep(4); \
                            raise notice '%', (select v from t limit 1); end $$",
    );
    world.run(Duration::from_millis(100));
    cut_off(&mut world, &[last]);
    expect(&mut world, 0, ADMIN, REVOKE, "REVOKE");
    world.run(Duration::from_secs(30));
    assert!(world.received(last, ANN, "ERROR") && !world.received(last, ANN, "secret"));
}

#[test]
fn revocation_names_a_replica_set_that_it_cannot_reach() {
    for (sets, factor, side) in [(3, 1, &[2][..]), (3, 3, &[7, 8])] {
        let (mut world, last) = cluster(sets, factor);
        let name = world.state(last, |s| {
            s.replicas.replica_set_name(s.replicas.own_group()).unwrap().to_owned()
        });
        assert_eq!(log_in(&mut world, 0, ANN), Ok(()));
        cut_off(&mut world, side);
        // The second statement changes nothing, and must not succeed either.
        for _ in 0..2 {
            expect(&mut world, 0, ADMIN, REVOKE, UNCONFIRMED);
            world.assert_received(0, ADMIN, &format!("replica set \"{name}\" has not confirmed"));
        }
        expect(&mut world, 0, ANN, READ, "42501");
        for addition in [
            "create role bob",
            "grant select on t to bob",
            "create view w as select 1",
            "create function pg_temp.g() returns int language sql as 'select 1'",
            "drop function pg_temp.g",
        ] {
            expect(&mut world, 0, ADMIN, addition, "");
            assert!(!world.received(0, ADMIN, "ERROR"), "{:?}", world.response(0, ADMIN));
        }

        cut_off(&mut world, &[]);
        world.run(Duration::from_secs(3));
        expect(&mut world, 0, ADMIN, REVOKE, "REVOKE");
        expect(&mut world, last, ANN, READ, "42501");
    }
}

#[test]
fn repeated_drop_succeeds_only_once_the_first_is_confirmed() {
    const OTHER: ConnId = ConnId(3);
    let (mut world, last) = cluster(3, 1);
    expect(&mut world, 0, ADMIN, "create view v as select 1; create schema s", "CREATE SCHEMA");
    let drops = ["drop function if exists f", "drop view if exists v", "drop schema if exists s"];
    world.connect(1, OTHER);
    cut_off(&mut world, &[last]);
    for drop in drops {
        for (at, conn) in [(0, ADMIN), (0, ADMIN), (1, OTHER)] {
            expect(&mut world, at, conn, drop, UNCONFIRMED);
        }
    }
    expect(&mut world, 0, ADMIN, "drop table if exists missing", "DROP TABLE");

    cut_off(&mut world, &[]);
    world.run(Duration::from_secs(3));
    for drop in drops {
        expect(&mut world, 0, ADMIN, drop, "does not exist, skipping");
        assert!(!world.received(0, ADMIN, "ERROR"), "{:?}", world.response(0, ADMIN));
    }
    let before = world.rpc_messages;
    expect(&mut world, 0, ADMIN, drops[0], "DROP FUNCTION");
    assert_eq!(world.rpc_messages, before);
}

#[test]
fn later_leader_without_the_ring_finds_the_fence_in_its_log() {
    let (mut world, last) = cluster(3, 3);
    let group = world.state(last, |s| s.replicas.own_group());
    lead(&mut world, group, 6);
    for at in [7, 8] {
        world.nodes[at].drops_raft = |group, m| group == GroupId::RING && m.entry_bytes() > 0;
    }
    expect(&mut world, 0, ADMIN, "drop function f", "DROP FUNCTION");
    cut_off(&mut world, &[7, 8]);
    world.run(Duration::from_secs(3));
    assert!(world.leaders(group).iter().any(|leader| *leader > 6));
    expect(&mut world, last, ANN, "select f()", NO_LEASE);
}

#[test]
fn tables_stay_available_while_the_ring_has_no_quorum() {
    for (sets, factor) in [(3, 1), (1, 3)] {
        let (mut world, last) = cluster(sets, factor);
        world.nodes.iter_mut().for_each(|node| node.drops_raft = |group, _| group == GroupId::RING);
        world.run(Duration::from_secs(5));
        assert!(world.leaders(GroupId::RING).is_empty());
        if factor > 1 {
            lead(&mut world, GroupId::FIRST, 0);
            world.kill(0);
        }
        world.run(Duration::from_secs(5));
        assert_eq!(log_in(&mut world, last, ConnId(3)), Ok(()));
        expect(&mut world, last, ANN, "update t set v = 'written'", "UPDATE 50");
    }
}

#[test]
fn stale_reads_need_only_the_ring_leader() {
    let (mut world, last) = cluster(3, 3);
    expect(&mut world, last, ANN, STALE, "SET");
    let group = world.state(last, |s| s.replicas.own_group());
    lead(&mut world, group, 6);
    world.kill(6);
    world.kill(7);
    world.run(Duration::from_secs(5));
    for key in 1..=50 {
        expect(&mut world, last, ANN, &format!("select v from t where id = {key}"), "secret");
    }
}

#[test]
fn revocation_waits_only_for_leases_that_may_be_valid() {
    let (mut world, last) = cluster(1, 3);
    lead(&mut world, GroupId::FIRST, 0);
    let mut cost = |sql: &str, tag: &str| {
        let before = world.rpc_messages;
        (expect(&mut world, 0, ADMIN, sql, tag), world.rpc_messages - before)
    };
    let (grant, revoke) = (cost("grant all on t to public", "GRANT"), cost(REVOKE, "REVOKE"));
    assert!(revoke.0 <= grant.0 && revoke.1 <= grant.1, "{revoke:?} against {grant:?}");

    world.kill(last);
    world.run(Duration::from_secs(15));
    assert_eq!(world.online_count(0), 2);
    let time = expect(&mut world, 0, ADMIN, "drop function f", "DROP FUNCTION");
    assert!(time < Duration::from_millis(100), "{time:?}");
}

#[test]
fn revocation_needs_no_arbiter() {
    let tiers = r#"{"hot": {"replication_factor": 2}, "arbiter": {"arbiter": true}}"#;
    let mut world = World::new();
    for (tier, dc) in [("hot", "a"), ("hot", "b"), ("arbiter", "c")] {
        world.add_in_tier(tier, tiers, dc);
    }
    world.connect(0, ADMIN);
    world.expect(0, ADMIN, &[(SETUP, "CREATE FUNCTION")]);
    assert_eq!(http_status(&mut world, 2), GRANTED);
    cut_off(&mut world, &[2]);
    expect(&mut world, 0, ADMIN, "revoke pg_monitor from ann", "REVOKE ROLE");
    assert_eq!(http_status(&mut world, 2), 503);
}
