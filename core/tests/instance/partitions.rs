//! Tests of partitioned tables, exclusion constraints and deferrable keys.

use super::cold_faults::cold_paths;
use super::distributed::{one_account_per_set, replica_sets};
use super::golden::Session;
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

const LEVELS: [&str; 2] =
    ["begin isolation level serializable", "begin isolation level read committed"];

/// Returns three replica sets with `definitions`, and with the connections `A` on node 0 and `B` on
/// node 2.
fn two_sessions(definitions: &str) -> World {
    let mut world = replica_sets(3);
    world.connect(2, B);
    world.expect(0, A, &[(&format!("{definitions}; select 'ready'"), "ready")]);
    world
}

/// Sends `sql` on `B`, asserts that it waits until `A` runs `end`, and returns its response.
fn wait_for(world: &mut World, sql: &str, end: &str) -> String {
    world.query(2, B, sql);
    world.run(Duration::from_millis(300));
    assert_eq!(world.response(2, B), None, "{sql}");
    world.expect(0, A, &[(end, &end.to_uppercase())]);
    world.response(2, B).expect(sql).0
}

#[test]
fn conflicting_rows_on_different_replica_sets_wait_for_each_other() {
    let mut world = two_sessions(
        "create table stay (id int primary key, room int, during int4range, \
         exclude using gist (room with =, during with &&)); \
         create table seat (id int primary key, place int unique initially deferred)",
    );
    let ids = one_account_per_set(&world, 3);
    let cases = [
        ("stay", "1, '[1,5)'", "1, '[4,9)'", "", "23P01"),
        ("stay", "1, '[1,5)'", "1, '[4,9)'", "on conflict do nothing", "INSERT 0 0"),
        ("seat", "1", "1", "", "23505"),
    ];
    for (table, first, second, clause, outcome) in cases {
        for (begin, end) in LEVELS.into_iter().flat_map(|of| [(of, "commit"), (of, "rollback")]) {
            let first = format!("{begin}; insert into {table} values ({}, {first})", ids[0]);
            world.expect(
                0,
                A,
                &[(&format!("delete from {table}"), "DELETE"), (&first, "INSERT 0 1")],
            );
            world.expect(2, B, &[(begin, "BEGIN")]);
            let second =
                format!("insert into {table} values ({}, {second}) {clause}; commit", ids[1]);
            let response = wait_for(&mut world, &second, end);
            let is_expected = match end {
                "commit" => {
                    response.contains(outcome) || begin == LEVELS[0] && response.contains("40001")
                }
                _ => response.contains("COMMIT"),
            };
            assert!(is_expected, "{begin}: {second}: {response}");
            let count = format!("rollback; select 'n' || count(*) from {table}");
            world.expect(2, B, &[(&count, "n1")]);
        }
    }
}

const WALLETS: &str = "create table wallet (id int, zone int, balance int) partition by list (zone); \
    create table wallet_1 partition of wallet for values in (1); \
    create table wallet_2 partition of wallet for values in (2); \
    insert into wallet values (1, 1, 0)";

#[test]
fn update_at_read_committed_follows_a_moved_row() {
    let mut world = two_sessions(WALLETS);
    world.expect(0, A, &[("begin; update wallet set zone = 2", "UPDATE 1")]);
    world.expect(2, B, &[(LEVELS[1], "BEGIN")]);
    let update = "update wallet set balance = balance + 1 returning 'z' || zone";
    assert!(wait_for(&mut world, update, "commit").contains("z2"));
}

#[test]
fn new_partition_conflicts_with_a_read_of_its_keys() {
    let mut world = two_sessions(WALLETS);
    let read = "begin; select 'n' || count(*) from wallet where zone = 3";
    world.expect(
        2,
        B,
        &[(read, "n0"), ("update account set balance = 1 where id = 1", "UPDATE 1")],
    );
    let add = "create table wallet_3 partition of wallet for values in (3); insert into wallet values (3, 3, 0)";
    world.expect(0, A, &[(add, "INSERT 0 1")]);
    world.expect(2, B, &[("commit", "40001"), (read, "n1")]);
}

#[test]
fn new_partition_waits_for_rows_of_the_default_partition() {
    let mut world =
        two_sessions(&format!("{WALLETS}; create table rest partition of wallet default"));
    world.expect(
        0,
        A,
        &[(LEVELS[1], "BEGIN"), ("insert into rest values (3, 3, 0)", "INSERT 0 1")],
    );
    let add = "create table wallet_3 partition of wallet for values in (3)";
    let response = wait_for(&mut world, add, "commit");
    assert!(response.contains("23514"), "{response}");
}

#[test]
fn plans_skip_partitions_that_cannot_match() {
    let mut session = Session::in_world(replica_sets(1));
    session.expect(WALLETS, "INSERT 0 1");
    for sql in
        ["select * from wallet where zone = 2", "select * from wallet where zone > 1 and zone < 3"]
    {
        let plan = session.run(&format!("explain {sql}"));
        assert!(plan.contains("wallet_2") && !plan.contains("wallet_1"), "{plan}");
    }
}

#[test]
fn partition_moves_to_disk_in_another_tier() {
    let mut world = World::new();
    for tier in ["hot", "cold"] {
        world.add_in_tier(tier, r#"{"cold": {"bucket_count": 50}}"#, "a");
    }
    world.run(Duration::from_secs(2));
    let mut session = Session::in_world(world);
    session.expect(WALLETS, "INSERT 0 1");
    session.expect("insert into wallet select g, 1, 1 from generate_series(2, 600) g", "599");
    session.expect("alter table wallet_1 set access method vinyl", "ALTER TABLE");
    session.expect("alter table wallet_1 distributed by (id) in tier cold", "ALTER TABLE");
    session.expect("update wallet set zone = 2 where id <= 100", "UPDATE 100");
    session.world.run(Duration::from_secs(4));
    assert!(cold_paths(&session.world, 0).is_empty() && !cold_paths(&session.world, 1).is_empty());
    session.expect("select count(*) || ' ' || sum(zone) from wallet", "600 700");
    session.world.check_stores();
}

/// Returns one replica set and three with [`WALLETS`], each with the instance of the connection
/// `B`.
fn wallets() -> [(World, usize); 2] {
    [(1, 0), (3, 2)].map(|(count, node)| {
        let mut world = replica_sets(count);
        world.connect(node, B);
        let key = "alter table wallet add unique (id, zone)";
        world.expect(0, A, &[(WALLETS, "INSERT 0 1"), (key, "ALTER TABLE")]);
        (world, node)
    })
}

#[test]
fn write_waits_only_for_the_partitions_that_it_uses() {
    let unaffected = [
        ("insert into wallet values (2, 2, 0)", "INSERT 0 1"),
        ("insert into wallet values (2, 2, 0) on conflict do nothing", "INSERT 0 0"),
        ("update wallet set balance = 1 where zone = 2", "UPDATE 1"),
        ("select 'n' || count(*) from wallet where zone = 2", "n1"),
        ("prepare p as delete from wallet where zone = $1 and id = 9; execute p(2)", "DELETE 0"),
    ];
    let waiting = [
        ("insert into wallet values (3, 2, 0), (3, 1, 0)", "INSERT 0 2"),
        ("insert into wallet values (1, 1, 0) on conflict do nothing", "INSERT 0 0"),
        ("update wallet set zone = 1 where zone = 2 and id = 2", "UPDATE 1"),
        ("select 'n' || count(*) from wallet where zone = 1", "n3"),
    ];
    for (mut world, node) in wallets() {
        world.expect(0, A, &[("begin; lock wallet_1", "LOCK TABLE")]);
        world.expect(node, B, &unaffected);
        for (sql, expected) in waiting {
            world.query(node, B, sql);
            world.run(Duration::from_millis(300));
            assert_eq!(world.response(node, B), None, "{sql}");
            world.expect(0, A, &[("commit", "COMMIT")]);
            world.run(Duration::from_millis(300));
            assert!(world.response(node, B).expect(sql).0.contains(expected), "{sql}");
            world.expect(0, A, &[("begin; lock wallet_1", "LOCK TABLE")]);
        }
    }
}

#[test]
fn transaction_holds_only_the_partitions_that_it_has_used() {
    for (mut world, node) in wallets() {
        for (id, level) in (2..).zip(LEVELS) {
            let insert = format!(
                "{level}; select from wallet where zone = 2 and id = {id}; \
                 insert into wallet values ({id}, 2, 0)"
            );
            world.expect(node, B, &[(&insert, "INSERT 0 1")]);
            world.expect(0, A, &[("begin; lock wallet_1 nowait; end", "COMMIT")]);
            world.expect(0, A, &[("truncate wallet_1", "TRUNCATE TABLE")]);
            world.expect(0, A, &[("begin; lock wallet_2 nowait", "55P03"), ("end", "ROLLBACK")]);
            world.expect(node, B, &[("select count(*) from wallet_2", "1"), ("end", "COMMIT")]);
            world.expect(0, A, &[("delete from wallet", "DELETE 1")]);
        }
    }
}

#[test]
fn new_partition_does_not_abort_a_transaction_that_only_inserts() {
    for (mut world, node) in wallets() {
        for (zone, level) in (10..).zip(LEVELS) {
            let first = zone * 100;
            let rows = format!("select g, 2, 0 from generate_series({first}, {first} + 19) g");
            let table = format!("create table wallet_{zone} (like wallet including all)");
            world.expect(0, A, &[(&table, "CREATE TABLE")]);
            world.expect(node, B, &[(&format!("{level}; insert into wallet {rows}"), "0 20")]);
            let attach = format!("attach partition wallet_{zone} for values in ({zone})");
            world.query(0, A, &format!("alter table wallet {attach}"));
            world.run(Duration::from_millis(300));
            let insert = format!("insert into wallet values ({first} + 20, 2, 0)");
            world.expect(node, B, &[(&insert, "INSERT 0 1"), ("commit", "COMMIT")]);
            assert!(world.received(0, A, "ALTER TABLE"), "{:?}", world.response(0, A));
        }
    }
}
