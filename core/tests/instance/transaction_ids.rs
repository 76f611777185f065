//! Tests of tracked transaction IDs and `pg_current_snapshot()`.

use super::distributed::replica_sets;
use super::transactions::{run_local_and_forwarded, run_script};
use super::*;

const SETUP: &str = "c: select basalt_track_transaction_ids(true) => SELECT 1
    c: create table outbox (xid xid8 default pg_current_xact_id(), event text primary key) => CREATE
    c: create view ready as select '<' || coalesce(string_agg(event, ' ' order by xid), '') || '>' \
       from outbox where xid < pg_snapshot_xmin(pg_current_snapshot()) => CREATE VIEW
    c: create view running as select 'running ' || count(*) \
       from pg_snapshot_xip(pg_current_snapshot()) => CREATE VIEW";

/// Returns three replica sets that track IDs, with one client on each.
fn tracking_replica_sets() -> (World, [usize; 3]) {
    let (mut world, at) = (replica_sets(3), [0, 1, 2]);
    world.connect(1, ConnId(2));
    world.connect(2, ConnId(3));
    run_script(&mut world, at, SETUP);
    (world, at)
}

const OPEN_TRANSACTION_HOLDS_BACK_LATER_ONES: &str = "a: begin => BEGIN
    a: insert into outbox (event) values ('first') => INSERT 0 1
    b: insert into outbox (event) values ('second') => INSERT 0 1
    c: select * from ready => <>
    c: select * from running => running 1
    a: select * from running => running 0
    a: select * from ready => <>
    c: select pg_sleep(2) => ...
    b: select * from ready => <>
    b: select * from ready => <>
    b: select * from ready => <>
    b: select * from ready => <>
    b: select * from ready => <>
    b: select * from ready => <>
    a: commit => COMMIT
    b: select * from ready => <first second>
    a: begin => BEGIN
    a: insert into outbox (event) values ('undone') => INSERT 0 1
    b: insert into outbox (event) values ('third') => INSERT 0 1
    a: rollback => ROLLBACK
    b: select * from ready => <first second third>";

#[test]
fn open_transaction_holds_back_later_ones() {
    run_local_and_forwarded(&format!("{SETUP}\n{OPEN_TRANSACTION_HOLDS_BACK_LATER_ONES}"));
    let (mut world, at) = tracking_replica_sets();
    run_script(&mut world, at, OPEN_TRANSACTION_HOLDS_BACK_LATER_ONES);
}

#[test]
fn functions_can_be_called_in_from() {
    run_local_and_forwarded(&format!(
        "{SETUP}
         a: select 'same ' || (id = txid_current()) from txid_current() id => same true
         a: select 'same ' || (s::text = pg_current_snapshot()::text) from pg_current_snapshot() s => same true
         a: select * from basalt_track_transaction_ids(false) => SELECT 1
         a: select * from pg_current_snapshot() => 55000"
    ));
}

#[test]
fn id_survives_a_rollback_to_a_savepoint() {
    run_local_and_forwarded(&format!(
        "{SETUP}
         a: begin => BEGIN
         a: savepoint s => SAVEPOINT
         a: select 'visible ' || pg_visible_in_snapshot(pg_current_xact_id(), pg_current_snapshot()) => visible false
         a: rollback => ROLLBACK
         a: begin isolation level read committed => BEGIN
         a: savepoint s => SAVEPOINT
         a: insert into outbox (event) values ('undone') => INSERT 0 1
         a: rollback to s => ROLLBACK
         b: insert into outbox (event) values ('second') => INSERT 0 1
         c: select * from ready => <>
         a: insert into outbox (event) values ('first') => INSERT 0 1
         a: set transaction read only => SET
         a: commit => COMMIT
         c: select * from ready => <first second>"
    ));
}

#[test]
fn snapshot_is_that_of_the_transaction() {
    let (mut world, at) = tracking_replica_sets();
    run_script(
        &mut world,
        at,
        "a: begin isolation level repeatable read => BEGIN
         a: select count(*) from outbox => SELECT 1
         b: insert into outbox (event) values ('later') => INSERT 0 1
         a: select 'visible ' || pg_visible_in_snapshot((txid_current() - 1)::text::xid8, pg_current_snapshot()) => visible false
         a: commit => COMMIT
         a: select * from ready => <later>
         a: select * from running => running 0",
    );
}

#[test]
fn ids_increase_across_batches_and_periods_of_tracking() {
    run_local_and_forwarded(&format!(
        "c: create table old as select txid_current() as id => SELECT 1
         {SETUP}
         c: do 'begin for n in 1..70 loop insert into old select txid_current(); commit; end loop; end' => DO
         c: select basalt_track_transaction_ids(false) => SELECT 1
         b: select pg_current_snapshot() => 55000
         c: select basalt_track_transaction_ids(true) => SELECT 1
         b: select 'finished ' || count(distinct id) from old \
            where txid_visible_in_snapshot(id, txid_current_snapshot()) and id < txid_current() => finished 71"
    ));
}

#[test]
fn id_of_a_crashed_instance_is_removed() {
    let (mut world, at) = tracking_replica_sets();
    run_script(
        &mut world,
        at,
        "a: begin => BEGIN
         a: insert into outbox (event) values ('lost') => INSERT 0 1
         b: insert into outbox (event) values ('kept') => INSERT 0 1",
    );
    world.kill(at[0]);
    world.start(at[0]);
    world.run(Duration::from_secs(10));
    for _ in 0..5 {
        world.returns(at[1], ConnId(2), "select * from ready", "");
    }
    run_script(&mut world, at, "b: select * from ready => <kept>");
}

#[test]
fn transaction_whose_id_was_removed_cannot_commit_writes() {
    disable_replays();
    run_local_and_forwarded(&format!(
        "{SETUP}
         a: begin isolation level read committed => BEGIN
         a: insert into outbox (event) values ('late') => INSERT 0 1
         c: delete from pg_transaction.transaction_ids where id = \
            pg_snapshot_xmin(pg_current_snapshot())::text::bigint => DELETE 1
         a: commit => 40001
         c: select 'rows ' || count(*) from outbox => rows 0"
    ));
}

#[test]
fn predefined_roles_cannot_change_the_table_of_ids() {
    run_local_and_forwarded(&format!(
        "{SETUP}
         c: create role app => CREATE ROLE
         c: grant pg_read_all_data, pg_write_all_data to app => GRANT
         c: grant pg_create_tables, pg_alter_tables, pg_drop_tables to app => GRANT
         a: set role app => SET
         a: select 'rows ' || count(*) from pg_transaction.transaction_ids where id = 0 => rows 1
         a: delete from pg_transaction.transaction_ids => 42501
         a: select setval('pg_transaction.transaction_ids_seq', 1) => 42501
         a: alter table pg_transaction.transaction_ids add column extra int => 42501
         a: drop table pg_transaction.transaction_ids => 42501
         a: create table pg_transaction.own (id bigint) => 42501"
    ));
}

#[test]
fn any_role_uses_ids_but_only_a_superuser_controls_them() {
    run_local_and_forwarded(&format!(
        "{SETUP}
         c: create role app => CREATE ROLE
         c: grant all on outbox, ready to app => GRANT
         a: set role app => SET
         a: insert into outbox (event) values ('own') => INSERT 0 1
         a: select * from ready => <own>
         a: select basalt_track_transaction_ids(false) => 42501
         a: delete from pg_transaction.transaction_ids => 42501"
    ));
}

#[test]
fn default_privileges_do_not_open_the_table_of_ids() {
    run_local_and_forwarded(&format!(
        "c: create role app => CREATE ROLE
         c: grant pg_read_all_data to app => GRANT
         c: alter default privileges for role admin grant all on tables to app => ALTER
         {SETUP}
         a: set role app => SET
         a: delete from pg_transaction.transaction_ids => 42501"
    ));
}

#[test]
fn constraint_sees_an_assigned_id() {
    run_local_and_forwarded(&format!(
        "{SETUP}
         a: create table own (x bigint default txid_current() check (x = txid_current())) => CREATE
         a: insert into own default values => INSERT 0 1
         a: insert into own values (txid_current() - 1) => 23514
         a: insert into own values (1) => 0A000"
    ));
}

#[test]
fn own_rollback_is_shown_at_once() {
    run_local_and_forwarded(&format!(
        "{SETUP}
         a: do 'declare old xid8; begin old := pg_current_xact_id(); rollback; \
            assert pg_visible_in_snapshot(old, pg_current_snapshot()); end' => DO"
    ));
}

#[test]
fn copy_of_a_template_tracks_ids_although_its_template_is_locked() {
    let mut world = replica_sets(3);
    let (admin, locker, own, copy) = (ConnId(1), ConnId(2), ConnId(3), ConnId(4));
    world.expect(0, admin, &[("create database original", "CREATE DATABASE")]);
    world.connect_to(0, own, "original");
    let fill = "create table stored as select txid_current() as id";
    let track = "select basalt_track_transaction_ids(true)";
    world.expect(0, own, &[(track, "SELECT 1"), (fill, "SELECT 1")]);
    world.expect(0, own, &[("create database copy template original", "CREATE DATABASE")]);
    world.connect_to(0, locker, "original");
    world.connect_to(0, copy, "copy");
    world.connect_to(1, copy, "copy");
    world.expect(0, own, &[("begin; select txid_current()", "SELECT 1")]);
    world.expect(0, locker, &[("begin; lock pg_transaction.transaction_ids", "LOCK TABLE")]);
    world.expect(0, own, &[("rollback", "ROLLBACK")]);
    world.expect(0, copy, &[("begin; select txid_current(); rollback", "ROLLBACK")]);
    let ended = "select 'ended ' || (txid_snapshot_xmin(txid_current_snapshot()) > id + 1) \
                 from stored";
    world.expect(1, copy, &[(ended, "ended true")]);
}

#[test]
fn ids_increase_without_tracking() {
    let (first, second) = (ConnId(1), ConnId(2));
    let mut world = world::replica_sets(2);
    world.connect(1, second);
    let create = "create table log (n int primary key, tx bigint default txid_current())";
    world.expect(0, first, &[(create, "CREATE TABLE")]);
    for n in (0..120).step_by(6) {
        let (at, conn) = if n % 12 == 0 { (0, first) } else { (1, second) };
        let insert = |k: i32| format!("insert into log values ({})", n + k);
        let block = format!("begin; {}; {}; commit", insert(1), insert(2));
        let procedure =
            format!("do 'begin {}; commit; {}; commit; {}; end'", insert(3), insert(4), insert(5));
        world.expect(at, conn, &[(&insert(0), "INSERT"), (&block, "COMMIT"), (&procedure, "DO")]);
    }
    // Only the two rows of each transaction block have the same ID.
    let ordered = "select 'ordered ' || count(*) from log a join log b on b.n = a.n + 1
                   where case when a.n % 6 = 1 then a.tx = b.tx else a.tx < b.tx end";
    world.expect(0, first, &[(ordered, "ordered 119")]);
}
