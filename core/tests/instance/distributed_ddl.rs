//! Tests of DDL on tables that are sharded across several replica sets.

use super::distributed::{one_account_per_set, replica_sets};
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

/// Checks that new unique and foreign key constraints are validated against the existing rows of
/// all replica sets.
#[test]
fn new_constraints_are_validated_across_replica_sets() {
    let mut world = replica_sets(2);
    for at in 0..2 {
        for (sql, expected) in [
            ("create table p (id int primary key, email text)", "CREATE TABLE"),
            ("insert into p select g, 'e' || g / 2 from generate_series(1, 60) g", "INSERT 0 60"),
            ("create table c (id int primary key, p int)", "CREATE TABLE"),
            ("insert into c select g, g + 1 from generate_series(1, 60) g", "INSERT 0 60"),
            ("create unique index on p (email)", "23505"),
            ("alter table p add unique (email)", "could not create unique index"),
            ("alter table c add constraint up foreign key (p) references p", "23503"),
            (
                "select 'n', count(*) from pg_constraint where conname in ('up', 'p_email_key')",
                "n0C",
            ),
            ("update p set email = 'e' || id", "UPDATE 60"),
            ("delete from c where p > 60", "DELETE 1"),
            ("alter table p add unique (email)", "ALTER TABLE"),
            ("alter table c add constraint up foreign key (p) references p", "ALTER TABLE"),
            ("select 'n' || convalidated from pg_constraint where conname = 'up'", "ntrue"),
            ("insert into p values (100, 'e7')", "23505"),
            ("insert into c values (100, 777)", "23503"),
            ("delete from p where id = 7", "23503"),
            ("alter table c drop constraint up", "ALTER TABLE"),
            ("insert into c values (100, 777)", "INSERT 0 1"),
            (
                "alter table c add constraint up foreign key (p) references p not valid",
                "ALTER TABLE",
            ),
            ("select 'n' || convalidated from pg_constraint where conname = 'up'", "nfalse"),
            ("alter table c validate constraint up", "23503"),
            ("delete from c where id = 100", "DELETE 1"),
            ("alter table c validate constraint up", "ALTER TABLE"),
            ("select 'n' || convalidated from pg_constraint where conname = 'up'", "ntrue"),
            ("truncate p, c", "TRUNCATE"),
            ("select 'n', (select count(*) from p) + (select count(*) from c)", "n0C"),
            ("drop table c, p", "DROP TABLE"),
        ] {
            assert!(
                world.returns(at, A, sql, expected),
                "{at}: {sql}: {:?}",
                world.response(at, A)
            );
        }
    }
    world.check_stores();
}

/// Checks that a new constraint that existing rows violate is removed even if the instance that ran
/// the DDL crashes before cluster-wide validation finishes.
#[test]
fn constraint_is_validated_after_its_coordinator_crashes() {
    let mut world = replica_sets(2);
    let ids = one_account_per_set(&world, 2);
    let insert = format!("insert into p values ({}, 'e'), ({}, 'e')", ids[0], ids[1]);
    world.expect(
        0,
        A,
        &[
            ("create table p (id int primary key, email text)", "CREATE TABLE"),
            (&*insert, "INSERT 0 2"),
            ("create table c (id int primary key, p int)", "CREATE TABLE"),
            ("insert into c values (1, 1001)", "INSERT 0 1"),
        ],
    );
    let remaining = "select 'n', (select count(*) from pg_class where relname = 'once') \
                + (select count(*) from pg_constraint where conname = 'up')";
    for after in [3, 6, 10, 20, 40, 80] {
        for sql in [
            "create unique index once on p (email)",
            "alter table c add constraint up foreign key (p) references p",
        ] {
            world.query(1, A, sql);
            world.run(Duration::from_millis(after));
            world.kill(1);
            world.run(Duration::from_secs(1));
            world.start(1);
            world.run(Duration::from_secs(6));
            world.connect(1, A);
            assert!(
                world.returns(0, A, remaining, "n0C"),
                "{after}: {sql}: {:?}",
                world.response(0, A)
            );
        }
    }
    assert!(world.returns(1, A, "insert into c values (2, 2002)", "INSERT 0 1"));
    world.check_stores();
}

#[test]
fn concurrent_index_builds_report_only_their_own_errors() {
    let mut world = replica_sets(2);
    world.connect(1, B);
    let ids = one_account_per_set(&world, 2);
    // The duplicates are in different replica sets, so each local index build succeeds.
    let insert = format!("insert into p values ({}, 'e'), ({}, 'e')", ids[0], ids[1]);
    assert!(world.returns(0, A, "create table p (id int primary key, email text)", "CREATE TABLE"));
    assert!(world.returns(0, A, &insert, "INSERT 0 2"));
    world.query(0, A, "create unique index once on p (email)");
    world.query(1, B, "create unique index both on p (email, id)");
    let is_pending = |world: &mut World| {
        world.run(Duration::from_millis(2));
        world.usage(0).schema_lag == 1
    };
    assert!((0..1_000).filter(|_| is_pending(&mut world)).count() > 0);
    assert!(!is_pending(&mut world), "all schema changes should be complete");
    let responses = [world.response(0, A), world.response(1, B)];
    assert!(world.received(0, A, "could not create unique index \"once\""), "{responses:?}");
    assert!(world.received(1, B, "CREATE INDEX"), "{responses:?}");
    let remaining = "select 'n', relname from pg_class where relname in ('once', 'both')";
    assert!(world.returns(0, A, remaining, "nbothCSELECT 1"), "{:?}", world.response(0, A));
}

/// Checks that DDL leaves a table unchanged in all replica sets if a row in any one of them cannot
/// be converted.
#[test]
fn ddl_rejected_by_one_replica_set_changes_no_other() {
    let mut world = replica_sets(2);
    for odd in one_account_per_set(&world, 2) {
        let name = |owner: &str| format!("update account set owner = '{owner}' where id = {odd}");
        assert!(world.returns(0, A, &name("odd"), "UPDATE 1"));
        let alter = "alter table account alter owner type int using substr(owner, 2)::int";
        assert!(world.returns(0, A, alter, "22P02"), "{:?}", world.response(0, A));
        let all = "select 'n', count(*), min(owner), max(owner), sum(balance) from account";
        assert!(world.returns(1, A, all, "n1000o0odd"), "{:?}", world.response(1, A));
        assert!(world.returns(0, A, &name("o1"), "UPDATE 1"));
    }
    let alter = "alter table account alter owner type int using substr(owner, 2)::int";
    assert!(world.returns(0, A, alter, "ALTER TABLE"), "{:?}", world.response(0, A));
    let all = "select 'n', count(*), min(owner), max(owner) from account";
    assert!(world.returns(1, A, all, "n100009"), "{:?}", world.response(1, A));
    world.check_stores();
}

/// Checks that changing a table's primary key moves its rows to the replica sets that own them
/// under the new key, while concurrent writers wait.
#[test]
fn new_primary_key_redistributes_rows() {
    let mut world = replica_sets(3);
    let check = |world: &mut World, at: usize, sql: &str, expected: &str| {
        assert!(world.returns(at, A, sql, expected), "{at}: {sql}: {:?}", world.response(at, A));
    };
    world.connect(1, B);
    for (at, table) in [(0, "loaded"), (1, "other"), (2, "third")] {
        check(&mut world, at, &format!("create table {table} (id int, v text)"), "CREATE TABLE");
        let insert =
            format!("insert into {table} select g, 'v' || g from generate_series(1, 3000) g");
        check(&mut world, at, &insert, "INSERT 0 3000");
        world.query(at, A, &format!("alter table {table} add primary key (id)"));
        // Write to all replica sets, some of which have the new definition while the catalog still
        // has the old one.
        let mut concurrent_rows = 0;
        while !world.received(at, A, "ALTER TABLE") {
            let (first, last) = (5000 + concurrent_rows, 5009 + concurrent_rows);
            let insert = format!(
                "insert into {table} select g, 'late' from generate_series({first}, {last}) g"
            );
            world.query(1, B, &insert);
            while world.response(1, B).is_none() {
                world.run(Duration::from_millis(1));
            }
            assert!(world.received(1, B, "INSERT 0 10"), "{table}: {:?}", world.response(1, B));
            concurrent_rows += 10;
        }
        for reader in 0..3 {
            let sum = format!("select 'n', count(*), count(distinct v) from {table}");
            check(&mut world, reader, &sum, &format!("n{}3001", 3000 + concurrent_rows));
            let one = format!("select v from {table} where id = {}", 17 + reader);
            check(&mut world, reader, &one, &format!("v{}", 17 + reader));
        }
        check(&mut world, at, &format!("insert into {table} values (8, 'twice')"), "23505");
        check(
            &mut world,
            at,
            &format!("alter table {table} alter column id type bigint"),
            "ALTER TABLE",
        );
        check(&mut world, at, &format!("select v from {table} where id = 2999"), "v2999");
    }
    check(&mut world, 0, "create table twice (id int)", "CREATE TABLE");
    check(
        &mut world,
        0,
        "insert into twice select g % 2999 from generate_series(1, 3000) g",
        "INSERT 0 3000",
    );
    check(&mut world, 1, "alter table twice add primary key (id)", "23505");
    check(&mut world, 2, "insert into twice values (1)", "INSERT 0 1");
    check(&mut world, 2, "select 'n', count(*) from twice", "n3001");
    check(&mut world, 2, "alter table third drop constraint third_pkey", "ALTER TABLE");
    world.run(Duration::from_secs(1));
    world.check_stores();
}

/// Checks that DDL loses no data when its cluster-wide constraint validation fails.
#[test]
fn failed_global_validation_loses_no_data() {
    let mut world = replica_sets(2);
    let ids = one_account_per_set(&world, 2);
    let rows = format!("insert into t values ({}, 7, 'a'), ({}, 8, 'a')", ids[0], ids[1]);
    world.expect(
        0,
        A,
        &[
            ("create table t (id int primary key, old int, email text)", "CREATE TABLE"),
            (&rows, "INSERT 0 2"),
            ("alter table t drop column old, add unique (email)", "23505"),
            ("alter table t add unique (email)", "23505"),
            ("select 'n', sum(old), count(*) from t", "n152"),
            ("update t set email = 'A' where old = 7", "UPDATE 1"),
            ("alter table t add unique (email)", "ALTER TABLE"),
            ("alter table t alter email type text using lower(email)", "23505"),
            ("select 'n', count(*) from t where email = 'A'", "n1"),
            ("insert into t values (5, 9, 'a')", "23505"),
            ("alter table t alter old type bigint, alter email type varchar", "ALTER TABLE"),
        ],
    );
}
