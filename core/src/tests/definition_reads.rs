//! Tests of serializable transactions whose definitions change concurrently, on one replica set and
//! on three.

use super::isolation::{Cluster, on_both};

/// Replaces the objects that the tests change, and has `a` use them as an ordinary role.
fn reset(cluster: &mut Cluster) {
    cluster.run(
        "c: drop schema if exists early, s cascade; drop role if exists reader => DROP ROLE
         c: create role reader; create schema early; create schema s; set search_path = s; \
            create table cfg (v int, w int); insert into cfg values (1, 2); \
            create table next (v int, w int); insert into next values (2, 2); \
            create table log (v int); create view shown as select v from cfg; \
            create table part (v int, w int) partition by list (v); \
            create table one partition of part for values in (1); insert into part values (1, 1); \
            create function inlined(bigint) returns int language sql as 'select 1'; \
            create function called() returns int language plpgsql as \
              'begin loop return inlined(0); end loop; end'; \
            create type mood as enum ('sad'); create domain amount as int; \
            grant usage on schema early, s to reader; \
            grant all on all tables in schema s to reader => GRANT
         a: set role reader; set search_path = early, s => SET",
    );
}

const SWAP: &str = "alter table cfg rename to old; alter table next rename to cfg";
const REPLACE: &str = "create or replace function inlined(bigint) returns int return 2";
/// Queries that return one row, each with a change of its meaning.
const CONFLICTS: [(&str, &str); 13] = [
    ("select v from cfg", SWAP),
    ("select v from cfg", "alter table cfg rename v to x; alter table cfg rename w to v"),
    ("select v from cfg", "create view early.cfg as select 2 v; grant all on early.cfg to reader"),
    ("select v from cfg", "alter table cfg enable row level security"),
    ("select v from shown", "create or replace view shown as select w as v from cfg"),
    ("select v from part", "alter table part detach partition one"),
    ("select v from part", "alter table part attach partition next for values in (2)"),
    ("select inlined(0)", REPLACE),
    ("select inlined(0)", "create function inlined(int) returns int return 2"),
    ("select called()", REPLACE),
    ("select called()", "create or replace function called() returns int return 2"),
    ("select enum_first(null::mood)", "alter type mood rename value 'sad' to 'glad'"),
    ("select 1.5::amount", "drop domain amount; create domain amount as numeric"),
];

#[test]
fn a_changed_definition_fails_the_next_use_and_the_commit_of_writes() {
    on_both(|cluster| {
        for (query, change) in CONFLICTS {
            for (begin, last) in [
                ("begin read only", query),
                ("begin", query),
                ("begin; insert into log values (1)", "commit"),
            ] {
                reset(cluster);
                cluster.run(&format!(
                    "a: {begin}; {query} => SELECT 1
                     c: begin; select from log; {change}; commit => COMMIT
                     a: {last} -- {begin}, {change} => 40001
                     a: rollback; reset role => RESET
                     c: select from log => SELECT 0"
                ));
            }
        }
    });
}

#[test]
fn an_old_snapshot_is_not_read_with_new_definitions() {
    on_both(|cluster| {
        for begin in ["begin", "begin read only"] {
            reset(cluster);
            cluster.run(&format!(
                "a: {begin}; select from log => SELECT 0
                 c: begin; insert into log values (1); {SWAP}; commit => COMMIT
                 a: select v from cfg => 40001
                 a: rollback; reset role => RESET"
            ));
        }
    });
}

#[test]
fn other_schema_changes_do_not_conflict() {
    on_both(|cluster| {
        reset(cluster);
        cluster.run(&format!(
            "a: begin; insert into log select v + called() from shown => INSERT 0 1
             c: create table early.other (v int); alter type mood add value 'glad' => ALTER TYPE
             c: create index on cfg (w); comment on view shown is 'v' => COMMENT
             c: alter table cfg add x int; alter table next rename w to y => ALTER TABLE
             a: insert into log select y + called() from shown, next; commit => COMMIT
             a: begin; select from cfg => SELECT 1
             b: begin isolation level read committed; insert into s.log select v from s.cfg => INSERT
             c: {SWAP} => ALTER TABLE
             a: commit => COMMIT
             b: select '<' || v || '>' from s.cfg => <2>
             b: commit => COMMIT
             c: begin; select from cfg; alter table cfg rename to own; select from own; commit => COMMIT"
        ));
    });
}
