//! Tests of statements that make several catalog changes, such as `GRANT` or `DROP USER` with a
//! list of names.

use super::transactional_ddl::run_on_one_and_three;
use super::*;

const FIRST: ConnId = ConnId(1);
const SECOND: ConnId = ConnId(2);

/// Returns three instances with table `t` and `users` users, and the index of the ring leader, to
/// which [`FIRST`] and [`SECOND`] are connected.
fn with_users(users: usize) -> (World, usize) {
    let mut world = three_instances();
    let at = world.leaders(GroupId::RING)[0];
    world.connect(at, FIRST);
    world.connect(at, SECOND);
    assert!(world.returns(at, FIRST, "create table t (id int primary key)", "CREATE TABLE"));
    for user in 0..users {
        let create = format!("create user u{user} with password 'Xx123456'");
        assert!(
            world.returns(at, FIRST, &create, "CREATE ROLE"),
            "{:?}",
            world.response(at, FIRST)
        );
    }
    (world, at)
}

fn user_list(users: usize) -> String {
    (0..users).map(|user| format!("u{user}")).collect::<Vec<_>>().join(", ")
}

fn grant_count(world: &World, at: usize) -> usize {
    world.state(at, |s| {
        let acls = s.replicas.ring.as_ref().unwrap().state.catalog.acls.iter();
        acls.flat_map(|(_, acl)| &acl.items).filter(|item| item.grantee != item.grantor).count()
    })
}

#[test]
fn statement_that_would_fail_midway_changes_nothing() {
    let (mut world, at) = with_users(2);
    let users = |world: &World| {
        world.state(at, |s| s.replicas.ring.as_ref().unwrap().state.catalog.users.iter().count())
    };
    let before = users(&world);
    assert!(world.returns(at, FIRST, "drop user u0, pg_monitor, u1", "2BP01"));
    assert!(!world.received(at, FIRST, "applied before"), "{:?}", world.response(at, FIRST));
    assert_eq!(users(&world), before);
    assert!(world.returns(at, FIRST, "drop user u0, u1", "DROP ROLE"));
    assert_eq!(users(&world), before - 2);
}

#[test]
fn repeated_names_are_one_change() {
    let (mut world, at) = with_users(2);
    let before = grant_count(&world, at);
    let grant = "grant read, read on table t, t to u0, u1, u0";
    assert!(world.returns(at, FIRST, grant, "GRANT"));
    assert_eq!(grant_count(&world, at), before + 2);
    assert!(world.returns(at, FIRST, "truncate t, t", "TRUNCATE TABLE"));
}

#[test]
fn a_statement_makes_a_bounded_number_of_changes() {
    let (mut world, at) = with_users(1);
    let before = grant_count(&world, at);
    let grant = format!("grant read on table t{} to u0{}", ", t".repeat(400), ", u0".repeat(249));
    assert!(world.returns(at, FIRST, &grant, "54000"), "{:?}", world.response(at, FIRST));
    assert!(world.received(at, FIRST, "The statement would make 100250."));
    assert_eq!(grant_count(&world, at), before);
}

/// Checks that a `GRANT` grants nothing if a grantee is dropped before it commits.
#[test]
fn grant_conflicts_with_a_concurrent_drop_of_its_grantee() {
    let (mut world, at) = with_users(3);
    let grant = format!("begin; grant select on table t to {}", user_list(3));
    assert!(world.returns(at, FIRST, &grant, "GRANT"));
    assert!(world.returns(at, SECOND, "drop user u2", "DROP ROLE"));
    let granted = "select has_table_privilege('u0', 't', 'select')::text";
    world.expect(at, FIRST, &[("commit", "40001"), (granted, "false")]);
}

#[test]
fn prepare_accepts_user_defined_parameter_types() {
    run_on_one_and_three(
        "a: create schema s; create type s.mood as enum ('sad', 'glad') => CREATE TYPE
         a: prepare p (s.mood, s.mood[], t) as \
            select concat($1, $2, v) from t where id = ($3).id => PREPARE
         a: execute p ('sad', '{glad}', '(2,0)') => sad{glad}20
         a: execute p ('mad', null, null) => 22P02
         a: create domain positive int check (value > 0) => CREATE DOMAIN
         a: prepare q (positive) as select $1 => 0A000
         a: prepare q (missing) as select $1 => 42704",
    );
}
