//! Tests of databases whose tables are kept together in a home.

use basalt_base::{BucketId, DatabaseId, TierBuckets};

use super::cold_tables::change_limits;
use super::commit_cost::requests;
use super::distributed::{move_bucket, one_account_per_set, replica_sets, served_buckets};
use super::operations::{metric, status};
use super::transaction_budgets::simple_query;
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

/// A serial key, a global index, a foreign key, a secondary index, partitions and a trigger.
const SCHEMA: &str = "
    create table team (id serial primary key, size int default 0);
    create table member (id serial primary key, team int references team, email text unique);
    create index on member (team);
    create table log (team int, email text) partition by hash (team);
    create table log_0 partition of log for values with (modulus 1, remainder 0);
    create function audit() returns trigger language plpgsql as
      'begin insert into log values (new.team, new.email); return new; end';
    create trigger audit after insert on member for each row execute function audit();
    insert into team select from generate_series(1, 20);
    insert into member (team, email) select 1 + g % 20, 'm' || g from generate_series(1, 400) g";

const TOTALS: &str = "select '<' || count(*) || ' ' || count(distinct t.id) || ' ' || \
    (select count(*) from log) || '>' from member m join team t on t.id = m.team";

/// Returns three replica sets whose default database has only the tables of [`SCHEMA`], at home.
fn cluster() -> World {
    let mut world = replica_sets(3);
    let enable = "alter system set default_placement = home";
    world.expect(
        0,
        A,
        &[("drop table account", "DROP"), (enable, "ALTER"), (SCHEMA, "INSERT 0 400")],
    );
    world
}

fn home_of(world: &World, database: &str) -> TierBuckets {
    world.state(0, |state| {
        let ring = state.replicas.ring.as_ref().unwrap();
        ring.homes()[&ring.state.catalog.databases.by_name(database).unwrap().id].buckets
    })
}

/// Runs the cluster until the nodes own these numbers of the buckets of `home`.
fn await_owners(world: &mut World, home: TierBuckets, expected: &[usize]) {
    let owned = |world: &World| {
        let count = |state: &State| state.replicas.shard.as_ref().unwrap().ledger.owned_count(home);
        Vec::from_iter((0..expected.len()).map(|at| world.state(at, count)))
    };
    for _ in 0..100 {
        if owned(world) == expected {
            return world.run(Duration::from_secs(2));
        }
        world.run(Duration::from_millis(200));
    }
    assert_eq!(owned(world), expected);
}

#[test]
fn large_table_in_a_home_is_sampled_from_some_of_its_buckets() {
    let mut world = replica_sets(1);
    let create = "create table big as select g id from generate_series(1, 260000) g";
    world.expect(0, A, &[("alter system set default_placement = home", "ALTER")]);
    world.expect(0, A, &[(create, "SELECT 260000")]);
    world.run(Duration::from_secs(3));
    // A scan of all rows would take 127 turns.
    world.turn_time = MS;
    let start = world.now;
    world.expect(0, A, &[("analyze big", "ANALYZE")]);
    let turns = (world.response(0, A).unwrap().1 - start) / MS;
    assert!((30..100).contains(&turns), "{turns} turns");
    let rows =
        "select 'ok=' || (abs(reltuples - 260000) < 5000) from pg_class where relname = 'big'";
    world.expect(0, A, &[(rows, "ok=true")]);
}

#[test]
fn instances_outside_the_home_have_its_statistics() {
    let mut world = cluster();
    world.expect(1, A, &[("analyze member", "ANALYZE")]);
    for at in 0..3 {
        world.expect(at, A, &[("select 'ok=' || (pg_relation_size('member') > 4000)", "ok=true")]);
        let rows = "select 'rows=' || reltuples from pg_class where relname = 'member'";
        let values = "select 'teams=' || n_distinct from pg_stats where attname = 'team'";
        world.expect(
            at,
            A,
            &[(rows, "rows=400"), (values, "teams=20"), ("explain table member", "rows=400")],
        );
    }
}

#[test]
fn statements_at_the_home_send_no_requests() {
    let mut world = cluster();
    for (sql, result) in [
        ("insert into member (team, email) values (3, 'new')", "INSERT 0 1"),
        ("select * from member where email = 'new'", "SELECT 1"),
        ("select * from member where team = 3", "SELECT 21"),
        ("begin; update team set size = 1; delete from member where id < 9; commit", "COMMIT"),
        ("begin read only; select * from team; select * from member; commit", "COMMIT"),
        (TOTALS, "<393 20 401>"),
    ] {
        assert_eq!(requests(&mut world, sql, result), [""; 0], "{sql}");
    }
}

#[test]
fn statements_elsewhere_are_forwarded_whole() {
    let mut world = cluster();
    // The copy's home is not on the first replica set, whose requests are counted.
    let copy = (0..20).map(|n| format!("copy_{n}")).find(|name| {
        let create = format!("create database {name} template basalt");
        (1..3).for_each(|at| world.disconnect(at, A));
        world.expect(0, A, &[(&create, "CREATE DATABASE")]);
        let home = home_of(&world, name);
        world.run(Duration::from_secs(2));
        world.state(0, |state| !state.replicas.owns(home.first()))
    });
    world.disconnect(0, A);
    world.connect_to(0, A, &copy.unwrap());
    for (sql, result) in [
        ("insert into team default values returning '<' || id || '>'", "<21>"),
        ("select * from member where email = 'm7'", "SELECT 1"),
        ("update team set size = size + 1", "UPDATE 21"),
        (TOTALS, "<400 20 400>"),
    ] {
        // The first write also learns the leader's log position.
        requests(&mut world, "update team set size = 0 where id = 1", "UPDATE 1");
        assert_eq!(requests(&mut world, sql, result), ["execute"], "{sql}");
    }
}

#[test]
fn a_home_spreads_and_gathers_while_it_is_used() {
    let mut world = cluster();
    let home = home_of(&world, "basalt");
    world.connect(1, B);
    for (round, (setting, owners)) in
        [("all", [22, 21, 21]), ("2", [32, 32, 0]), ("default", [64, 0, 0])].iter().enumerate()
    {
        let (count, insert) =
            (400 + round, format!("insert into member (team, email) values (1, '{round}')"));
        let totals = format!("<{count} 20 {count}>");
        world.expect(1, B, &[(&format!("begin read only; {TOTALS}"), &totals)]);
        let alter = format!("alter database basalt set basalt.replicasets to {setting}");
        world.expect(0, A, &[(&alter, "ALTER DATABASE"), (&insert, "INSERT 0 1")]);
        // The handover waits for the reader.
        world.expect(1, B, &[(TOTALS, &totals), ("commit", "COMMIT")]);
        await_owners(&mut world, home, owners);
        let totals = format!("<{0} 20 {0}>", count + 1);
        for at in 0..3 {
            world.expect(at, A, &[(TOTALS, &totals), (&insert, "23505")]);
        }
        assert_eq!([0, 1, 2].map(|at| served_buckets(&world, at)), [1_000; 3]);
    }
    world.check_stores();
}

#[test]
fn rebalancing_keeps_a_home_whole() {
    let mut world = replica_sets(1);
    let enable = "alter system set default_placement = home";
    world.expect(0, A, &[(enable, "ALTER SYSTEM")]);
    for n in 0..6 {
        let name = format!("tenant_{n}");
        world.expect(0, A, &[(&format!("create database {name}"), "CREATE DATABASE")]);
        world.connect_to(0, ConnId(10 + n), &name);
        world.expect(0, ConnId(10 + n), &[(SCHEMA, "INSERT 0 400")]);
    }
    world.add(1);
    world.add(1);
    world.run(Duration::from_secs(20));
    assert_eq!([0, 1, 2].map(|at| served_buckets(&world, at)), [1_000; 3]);
    let owners = world.state(0, |state| {
        let homes = state.replicas.ring.as_ref().unwrap().homes().values();
        Vec::from_iter(homes.map(|home| state.replicas.bucket_map.sole_owner_of(home.buckets)))
    });
    assert!(owners.iter().all(Option::is_some), "{owners:?}");
    let distinct: std::collections::BTreeSet<_> = owners.iter().collect();
    assert_eq!(distinct.len(), 3, "{owners:?}");
    (0..6).for_each(|n| world.expect(0, ConnId(10 + n), &[(TOTALS, "<400 20 400>")]));
}

#[test]
fn only_tables_that_declare_no_placement_go_home() {
    let mut world = cluster();
    let at_home = "select '<' || string_agg(name, ' ' order by name) || '>' from _pico_table \
        where distribution::text like '%Home%' and name like 't\\_%'";
    let options = "select '<' || reloptions::text || '>' from pg_class where relname = 't_engine'";
    world.expect(
        0,
        A,
        &[
            (
                "create table t_plain (id int primary key); create table t_keyless (id int);
                 create table t_as as select 1; create table t_engine (id int primary key) using memtx;
                 create table t_key (id int primary key) distributed by (id);
                 create table t_tier (id int primary key) with (tier = 'default');
                 create table t_global (id int primary key) distributed globally;
                 insert into t_plain select generate_series(1, 500);
                 insert into t_key select generate_series(1, 500)",
                "INSERT 0 500",
            ),
            (at_home, "<t_as t_keyless t_plain>"),
            (options, "<{tier=default}>"),
            ("select '<' || max(bucket_id('t_plain', id)) || '>' from t_plain", "<64>"),
            ("select '<' || count(*) || '>' from t_plain join t_key using (id)", "<500>"),
            ("alter table t_plain distributed by (id)", "ALTER TABLE"),
            ("alter table t_key reset (distributed_by, tier)", "ALTER TABLE"),
            (at_home, "<t_as t_key t_keyless>"),
            ("select '<' || count(*) || '>' from t_plain join t_key using (id)", "<500>"),
            ("alter system set default_placement = local", "Use sharded or home"),
            ("alter database basalt set basalt.replicasets = 0", "22023"),
            ("set basalt.replicasets = 2", "can only be set for a database"),
            ("set default_placement = sharded", "use ALTER SYSTEM"),
            ("alter role admin set basalt.replicasets = 2", "can only be set for a database"),
        ],
    );
    let home =
        world.state(0, |state| state.replicas.ring.as_ref().unwrap().homes()[&DatabaseId::DEFAULT]);
    assert!(!home.has_all_tables);
    world.check_stores();
}

/// Returns a [`cluster`] that moves no buckets by itself, the replica set of the home, and a bucket
/// of another replica set.
fn cluster_without_rebalancing() -> (World, GroupId, BucketId) {
    let mut world = cluster();
    world.connect(0, B);
    world.expect(0, B, &[("alter system set governor_move_buckets = false", "ALTER")]);
    world.run(Duration::from_secs(5));
    let (own, foreign) = world.state(0, |state| {
        let mut buckets = (1..=3000).map(BucketId);
        let own = state.replicas.own_group();
        (own, buckets.find(|bucket| state.replicas.bucket_map.owner(*bucket) != own).unwrap())
    });
    (world, own, foreign)
}

#[test]
fn transactions_at_a_home_outlive_the_arrival_of_other_buckets() {
    for (begin, concurrent, last, result) in [
        ("begin", "select", "update team set size = 1", "UPDATE 20"),
        ("begin", "update team set size = 1", "select from member", "SELECT 400"),
        ("begin read only", "update team set size = 1", "select from member", "SELECT 400"),
    ] {
        let (mut world, own, foreign) = cluster_without_rebalancing();
        world.expect(0, A, &[(begin, "BEGIN"), ("select size from team", "SELECT 20")]);
        world.expect(0, B, &[(concurrent, "Z")]);
        move_bucket(&mut world, foreign, own);
        world.expect(0, A, &[(last, result), ("commit", "COMMIT")]);
    }
}

/// Checks that the query is not restarted on a global snapshot, which could not agree with the
/// transaction's first query.
#[test]
fn a_running_query_at_a_home_outlives_the_arrival_of_other_buckets() {
    let (mut world, own, foreign) = cluster_without_rebalancing();
    world.expect(0, A, &[("begin read only; select size from team", "SELECT 20")]);
    world.expect(0, B, &[("update team set size = 1", "UPDATE 20")]);
    world.query(0, A, "select 0 from pg_sleep(5) union all select id from team where size = 0");
    world.run(Duration::from_millis(10));
    move_bucket(&mut world, foreign, own);
    assert!(!world.is_ready(0, A), "{:?}", world.response(0, A));
    world.run(Duration::from_secs(5));
    assert!(world.received(0, A, "SELECT 21"), "{:?}", world.response(0, A));
}

#[test]
fn a_growing_home_spreads_without_waiting_for_the_balancing_of_leaders() {
    let mut world = cluster();
    let home = home_of(&world, "basalt");
    change_limits(&mut world, |limits| limits.memory = 32 << 20);
    let schema = "create table wide (id serial primary key, pad text) distributed by (id);
        create table tall (id serial primary key, pad text)";
    world.expect(0, A, &[(schema, "CREATE TABLE")]);
    // The other replica sets are a third full, and one could not hold the rest.
    for table in [["wide"; 60], ["tall"; 60]].concat() {
        let sql = format!(
            "insert into {table} (pad) select repeat('x', 5000) from generate_series(1, 90)"
        );
        world.exchange(0, A, simple_query(&sql));
        assert!(world.received(0, A, "INSERT 0 90"), "{:?}", world.response(0, A));
        world.run(Duration::from_millis(100));
    }
    assert!(world.state(0, |state| state.replicas.bucket_map.sole_owner_of(home)).is_none());
}

/// Returns the number of sessions that each instance has once the second has assigned `count`
/// clients of the default database, as if `instances` were one process.
pub(super) fn assign_sessions(world: &World, instances: &[usize], count: usize) -> Vec<usize> {
    let address = |at| {
        world.state(at, |state| {
            state.rpc.address_of(&state.replicas, state.env.instance_id()).unwrap()
        })
    };
    let (user, database) = ("admin".into(), "basalt".into());
    let startup = basalt_pgwire::Startup {
        user,
        database,
        has_database: true,
        minor: 0,
        settings: Vec::new(),
        is_replication: false,
    };
    let mut sessions = vec![0; world.nodes.len()];
    for assigned in 1..=count {
        let others = instances.iter().filter(|at| **at != 1);
        let neighbors = others.map(|at| (address(*at), sessions[*at])).collect();
        let clients = basalt_core::ProcessClients { own: sessions[1], neighbors, assigned };
        let chosen = world.state(1, |state| state.assign_session(&startup, &clients));
        sessions[(0..world.nodes.len()).find(|at| Some(address(*at)) == chosen).unwrap_or(1)] += 1;
    }
    sessions
}

#[test]
fn the_shared_port_leads_to_the_home_unless_a_table_is_sharded() {
    let mut world = cluster();
    for (number, clause, sessions) in [(1, "globally", [1, 0, 0]), (2, "by (id)", [0, 0, 1])] {
        let sql = format!("create table t_{number} (id int primary key) distributed {clause}");
        world.expect(1, A, &[(&sql, "CREATE TABLE")]);
        assert_eq!(assign_sessions(&world, &[0, 1, 2], 1), sessions);
    }
}

#[test]
fn idle_cores_take_the_further_sessions_of_a_home() {
    let mut world = cluster();
    let deferred = "create constraint trigger late after insert on member initially deferred
        for each row execute function audit()";
    world.expect(1, A, &[(deferred, "CREATE TRIGGER")]);
    assert_eq!(assign_sessions(&world, &[0, 1, 2], 22), [8, 7, 7]);
    assert_eq!(assign_sessions(&world, &[0, 1], 64), [32, 32, 0]);
}

/// A reader at a home has no global snapshot, so it relies on the leader's old snapshot.
#[test]
fn a_reader_at_a_home_ignores_prepared_writes_of_another_database() {
    const C: ConnId = ConnId(3);
    let (mut world, ..) = cluster_without_rebalancing();
    world.expect(0, A, &[("create database other", "CREATE DATABASE")]);
    world.connect_to(1, C, "other");
    let create = "create table s (id int primary key, v int) distributed by (id); \
        insert into s select g, 0 from generate_series(1, 30) g";
    world.expect(1, C, &[(create, "INSERT 0 30"), ("begin", "BEGIN")]);
    world.expect(1, C, &[("update s set v = 1", "UPDATE 30")]);
    world.query(1, C, "commit");
    let is_prepared = |state: &State| state.replicas.shard.as_ref().unwrap().ledger.has_prepared();
    while !world.state(0, is_prepared) {
        world.run(Duration::from_micros(100));
    }
    world.nodes[1].delay_requests_to = Some(0);
    let sum = "select '<' || sum(size) || '>' from team";
    world.query(0, A, &format!("begin isolation level repeatable read; {sum}"));
    world.run(Duration::from_millis(20));
    assert!(world.received(0, A, "<0>") && world.state(0, is_prepared));
    world.query(0, B, "update team set size = 1");
    world.run(Duration::from_millis(20));
    assert!(world.received(0, B, "UPDATE 20"));
    world.nodes[1].delay_requests_to = None;
    world.expect(0, A, &[(sum, "<0>"), ("commit", "COMMIT")]);
}

/// The second query of the function uses only the home, but its snapshot includes the first.
#[test]
fn a_retained_snapshot_does_not_ignore_prepared_writes_of_an_earlier_query() {
    let (mut world, ..) = cluster_without_rebalancing();
    let create = "create table account (id int primary key, balance int) distributed by (id); \
        insert into account select g, 0 from generate_series(1, 30) g";
    world.expect(0, A, &[(create, "INSERT 0 30")]);
    let [id, other] = one_account_per_set(&world, 2)[..] else { unreachable!() };
    let probe = format!(
        "create function probe() returns int stable language plpgsql as 'declare n int; begin
           select balance into n from account where id = {id}; perform pg_sleep(0.1);
           return 100 * n + (select sum(size) from team); end'"
    );
    world.expect(0, A, &[(&probe, "CREATE"), ("begin isolation level read committed", "BEGIN")]);
    let update = |id| format!("update account set balance = 1 where id = {id}");
    world.expect(1, A, &[(&format!("begin; {}; {}", update(id), update(other)), "UPDATE 1")]);
    world.query(0, A, "select '<' || probe() || '>'");
    world.run(Duration::from_millis(20));
    world.query(1, A, "commit");
    let is_prepared = |state: &State| state.replicas.shard.as_ref().unwrap().ledger.has_prepared();
    while !world.state(0, is_prepared) {
        world.run(Duration::from_micros(100));
    }
    world.nodes[1].delay_requests_to = Some(0);
    world.run(Duration::from_millis(20));
    assert!(world.received(1, A, "COMMIT") && world.state(0, is_prepared));
    world.query(0, B, "update team set size = 1");
    world.run(Duration::from_millis(100));
    assert!(world.received(0, B, "UPDATE 20"));
    world.deliver_delayed();
    world.run(Duration::from_secs(1));
    // `<20>` would have the second commit without the first.
    assert!(world.received(0, A, "<120>"), "{:?}", world.response(0, A));
}

#[test]
fn a_reader_at_a_home_keeps_its_snapshot_after_a_table_lock() {
    let (mut world, ..) = cluster_without_rebalancing();
    let sum = "select '<' || sum(size) || '>' from team";
    world.expect(0, A, &[("begin read only", "BEGIN"), (sum, "<0>")]);
    world.expect(0, B, &[("update team set size = 1", "UPDATE 20")]);
    world.expect(0, A, &[("lock team in access share mode", "LOCK"), (sum, "<0>")]);
    world.expect(0, A, &[("commit", "COMMIT")]);
    world.expect(1, A, &[("begin; lock team nowait; commit", "COMMIT")]);
}

#[test]
fn a_reader_at_a_home_keeps_its_snapshot_when_its_database_gains_a_sharded_table() {
    let (mut world, ..) = cluster_without_rebalancing();
    let sum = "select '<' || sum(size) || '>' from team";
    world.expect(0, A, &[("begin read only", "BEGIN"), ("select from member", "SELECT 400")]);
    let create = "create table account (id int primary key) distributed by (id)";
    world.expect(0, B, &[("update team set size = 1", "UPDATE 20"), (create, "CREATE")]);
    world.expect(0, A, &[(sum, "<0>"), ("select from account", "40001")]);
}

/// A prepared write would make the snapshots of the home's readers unusable.
#[test]
fn a_writer_at_a_home_does_not_prepare_because_of_a_table_lock() {
    let (mut world, ..) = cluster_without_rebalancing();
    for mode in ["row exclusive", "exclusive"] {
        let write = format!("begin; lock team in {mode} mode; update team set size = 1");
        world.expect(0, A, &[(&write, "UPDATE 20")]);
        let sent = requests(&mut world, "commit", "COMMIT");
        assert!(!sent.contains(&"validate") && !sent.contains(&"end"), "{mode}: {sent:?}");
        world.expect(1, A, &[("begin; lock team nowait; commit", "COMMIT")]);
    }
}

/// Runs `sql` on connection [`A`] of node `at` for up to five seconds, and asserts that the
/// response contains `text` and no error.
fn expect_soon(world: &mut World, at: usize, sql: &str, text: &str) {
    world.query(at, A, sql);
    for _ in 0..50 {
        world.run(Duration::from_millis(100));
        if world.is_ready(at, A) {
            break;
        }
    }
    let is_right = world.received(at, A, text) && !world.received(at, A, "ERROR");
    assert!(is_right, "{sql}: {:?}", world.response(at, A));
}

#[test]
fn a_database_needs_only_the_owners_of_its_home() {
    // The client is on the owner or elsewhere, and the ring may not know of the failure yet.
    for (client, engine, outage) in [(0, "memory", 0), (1, "memory", 10), (1, "cold", 0)] {
        let mut world = cluster();
        if engine == "cold" {
            world.expect(0, A, &[("alter table member set access method vinyl", "ALTER TABLE")]);
        }
        world.kill(2);
        world.run(Duration::from_secs(outage));
        for (sql, result) in [
            ("create temp table scratch as select * from member", "SELECT 400"),
            ("insert into scratch select * from scratch; drop table scratch", "DROP TABLE"),
            ("begin isolation level repeatable read, read only", "BEGIN"),
            ("lock team, member, log in access share mode; copy member to stdout", "COPY 400"),
            ("select pg_export_snapshot(); commit", "COMMIT"),
            ("create index on member (email, id)", "CREATE INDEX"),
            ("create index concurrently on team (size)", "CREATE INDEX"),
            ("alter table member alter id type bigint, add age int default 3", "ALTER TABLE"),
            ("begin; savepoint s; alter table team add n int; rollback to s", "ROLLBACK"),
            ("update team set size = 2; truncate log; commit", "COMMIT"),
            ("analyze", "ANALYZE"),
            (TOTALS, "<400 20 0>"),
        ] {
            expect_soon(&mut world, client, sql, result);
        }
        // The replica set that has missed the changes can take its share afterward.
        world.start(2);
        world.run(Duration::from_secs(3));
        expect_soon(&mut world, 0, "alter database basalt set basalt.replicasets = 3", "ALTER");
        let home = home_of(&world, "basalt");
        await_owners(&mut world, home, &[22, 21, 21]);
        world.expect(0, A, &[("select '<' || sum(age) || '>' from member", "<1200>")]);
        world.check_stores();
    }
}

#[test]
fn a_destination_discards_the_staged_rows_of_a_table_that_changes_without_it() {
    for (change, query, result) in [
        ("alter table member alter team type bigint", TOTALS, "<400 20 400>"),
        ("create index on member (id desc)", "select from member where id > 100", "SELECT 300"),
        ("truncate log", TOTALS, "<400 20 0>"),
    ] {
        let mut world = cluster();
        world.connect(0, B);
        // The reader delays the handover, so the rows stay staged during the change.
        world.expect(0, B, &[("create table other (id int primary key)", "CREATE")]);
        world.expect(0, B, &[("begin; select from other", "SELECT 0")]);
        world.expect(0, A, &[("alter database basalt set basalt.replicasets = 2", "ALTER")]);
        let staged =
            |state: &State| state.replicas.shard.as_ref().unwrap().ledger.staged_attempts();
        assert!(!world.state(1, staged).is_empty());
        expect_soon(&mut world, 0, change, "Z");
        world.expect(0, B, &[("commit", "COMMIT")]);
        let home = home_of(&world, "basalt");
        await_owners(&mut world, home, &[32, 32, 0]);
        world.expect(1, A, &[(query, result)]);
        world.check_stores();
    }
}

#[test]
fn table_locks_are_not_left_behind_by_a_home_that_moves() {
    for lock in ["lock team in access share mode", "select from team"] {
        let mut world = cluster();
        let home = home_of(&world, "basalt");
        world.connect(1, B);
        world.expect(1, B, &[(&format!("begin isolation level read committed; {lock}"), "Z")]);
        let command = Body::ExpelReplicaset { request: 1, name: "default_1".into(), force: true };
        super::controls::ask(&mut world, command).unwrap();
        world.run(Duration::from_secs(5));
        world.expect(2, A, &[("begin; lock team nowait", "55P03"), ("rollback", "ROLLBACK")]);
        world.expect(1, B, &[("commit", "COMMIT")]);
        world.run(Duration::from_secs(3));
        let owner = world.state(1, |state| state.replicas.bucket_map.sole_owner_of(home));
        assert!(owner.is_some_and(|owner| owner != GroupId(1)), "{owner:?}");
    }
}

#[test]
fn a_lock_follows_a_table_that_is_sharded_while_it_waits() {
    let mut world = cluster();
    let create = "create table t (id int primary key); insert into t select generate_series(1, 90)";
    world.connect(0, B);
    world.expect(
        0,
        A,
        &[(create, "INSERT"), ("begin; alter table t distributed by (id)", "ALTER")],
    );
    assert!(!world.returns(0, B, "begin; lock t", "LOCK"));
    world.expect(0, A, &[("commit", "COMMIT")]);
    assert!(world.received(0, B, "LOCK TABLE"), "{:?}", world.response(0, B));
    for at in 0..3 {
        assert!(world.state(at, |state| !state.transactions.table_locks.is_empty()), "node {at}");
    }
}

/// Returns two replica sets of `factor` instances with 16 MB each, and the table `t` in a home.
fn small_cluster(factor: u8) -> World {
    let mut world = World::new();
    for _ in 0..2 * factor {
        world.add_with(|config| {
            (config.replication_factor, config.limits.buckets) = (factor, 200);
            (config.limits.memory, config.limits.log_before_snapshot) = (16 << 20, 2 << 20);
        });
        world.run(Duration::from_secs(1));
    }
    world.run(Duration::from_secs(3));
    world.connect(0, A);
    world.connect(0, B);
    let create = "create table t (id int primary key, v text); create sequence s";
    world.expect(
        0,
        A,
        &[("alter system set default_placement = home", "ALTER"), (create, "CREATE")],
    );
    world
}

/// Adds `percent` of the memory of [`small_cluster`] to `table`, and asserts that no write fails.
fn grow(world: &mut World, table: &str, percent: u32) {
    let rows = "select nextval('s'), repeat('x', 5000) from generate_series(1, 32)";
    for _ in 0..percent {
        world.exchange(0, A, simple_query(&format!("insert into {table} {rows}")));
        assert!(world.received(0, A, "INSERT 0 32"), "{:?}", world.response(0, A));
        world.run(Duration::from_millis(100));
    }
}

fn is_whole(world: &World) -> bool {
    let home = home_of(world, "basalt");
    world.state(0, |state| state.replicas.bucket_map.sole_owner_of(home)).is_some()
}

#[test]
fn a_temporary_table_does_not_spread_a_home() {
    for factor in [1, 3] {
        let mut world = small_cluster(factor);
        grow(&mut world, "t", 27);
        let sent = metric(&mut world, 0, "basalt_migration_rows_total");
        world.expect(0, A, &[("create temp table scratch (like t)", "CREATE TABLE")]);
        grow(&mut world, "scratch", 38);
        world.run(Duration::from_secs(3));
        assert!(is_whole(&world));
        assert_eq!(metric(&mut world, 0, "basalt_migration_rows_total"), sent);
    }
}

#[test]
fn a_home_is_announced_before_it_spreads_and_returns_when_it_fits() {
    let mut world = small_cluster(1);
    let counts = |world: &mut World| {
        ["basalt_homes_near_spread", "basalt_homes_spread"].map(|name| metric(world, 0, name))
    };
    for (percent, expected, text) in [
        (
            40,
            [0, 0],
            "attention:\n  risk    rows have one copy and no backup: run `basalt backup`, or add replicas\n\n",
        ),
        (14, [1, 0], "database basalt will spread to other replica sets"),
        (16, [0, 1], "database basalt is spread over 2 replica sets"),
    ] {
        grow(&mut world, "t", percent);
        world.run(Duration::from_secs(2));
        let report = status(&mut world);
        assert!(report.contains(text), "{report}");
        assert_eq!(counts(&mut world), expected);
    }
    world.expect(0, A, &[("delete from t where id > 42 * 32", "DELETE")]);
    world.run(Duration::from_secs(10));
    assert!(is_whole(&world));
    assert_eq!(counts(&mut world), [0, 0]);
}

#[test]
fn an_open_transaction_is_named_and_fails_before_memory_runs_out() {
    for factor in [1, 3] {
        let mut world = small_cluster(factor);
        world.expect(0, B, &[("begin; insert into t values (0, '')", "INSERT 0 1")]);
        grow(&mut world, "t", 61);
        world.run(Duration::from_secs(6));
        let report = status(&mut world);
        assert!(report.contains("has kept buckets from leaving replica set"), "{report}");
        grow(&mut world, "t", 50);
        assert!(!is_whole(&world));
        // The transaction may commit if its own bucket has stayed, but must not lose its row.
        let is_committed = !world.returns(0, B, "commit", "C40001");
        let found = format!("SELECT {}", u8::from(is_committed));
        world.expect(0, A, &[("select from t where id = 0", &found)]);
    }
}
