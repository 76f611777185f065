//! Tests of serializable transactions whose definitions change concurrently, on one replica set and
//! on three.

use super::isolation::{Cluster, on_both};
use super::*;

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
fn a_definition_that_changes_during_the_first_statement_is_newer_than_its_rows() {
    disable_replays();
    on_both(|cluster| {
        let mut old_reads = 0;
        for begin in ["begin", "begin read only"] {
            reset(cluster);
            cluster.run(&format!(
                "c: {begin} => BEGIN
                 c: select '<' || v || '>', pg_sleep(2) from cfg => ...
                 b: update s.cfg set v = 3 => UPDATE 1
                 b: create or replace view s.shown as select 4 as v => CREATE VIEW"
            ));
            cluster.world.run(Duration::from_secs(5));
            // A statement that has restarted has read the new row, and may see the new view.
            let is_old = cluster.world.received(cluster.at[2], ConnId(3), "<1>");
            old_reads += usize::from(is_old);
            cluster.run(&format!(
                "c => SELECT 1
                 c: select v from shown -- {begin} => {}
                 c: rollback => ROLLBACK
                 a: reset role => RESET",
                if is_old { "40001" } else { "SELECT 1" }
            ));
        }
        assert!(old_reads > 0);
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

/// Creates the view `shown`, whose value is 1, and two rows. Client `c` then leads the ring.
fn prepare_view(cluster: &mut Cluster) {
    if cluster.world.leaders(GroupId::RING) != [cluster.at[2]] {
        cluster.world.transfer_leadership(GroupId::RING, cluster.at[2]);
    }
    cluster.run(
        "c: create or replace view shown as select 1 as n => CREATE VIEW
         c: create or replace function called() returns int language plpgsql as \
              'begin loop return 0; end loop; end' => CREATE FUNCTION
         c: delete from h; insert into h values ($2, 0), ($3, 0) => INSERT 0 2",
    );
}

/// Makes the instances of `clients` miss the new entries of the ring, and all others receive them.
fn withhold_ring_from(cluster: &mut Cluster, clients: &[usize]) {
    for (client, at) in cluster.at.into_iter().enumerate() {
        cluster.world.nodes[at].drops_raft = match clients.contains(&client) {
            true => |group, message| group == GroupId::RING && message.entry_bytes() > 0,
            false => |_, _| false,
        };
    }
    cluster.world.run(Duration::from_secs(if clients.is_empty() { 2 } else { 0 }));
}

/// Replaces the view while the instance of client `a` receives no ring entries.
fn replace_view_without_a(cluster: &mut Cluster) {
    withhold_ring_from(cluster, &[0]);
    cluster.run("c: create or replace view shown as select 2 as n => ...");
    cluster.world.run(Duration::from_secs(2));
    cluster.run("c => CREATE VIEW");
}

#[test]
fn a_committing_change_holds_the_tables_that_it_has_read() {
    disable_replays();
    on_both(|cluster| {
        for (write, result, value) in [
            ("commit", "40001", 0),
            ("update h set v = n from shown where id = $2", "UPDATE 1", 2),
            ("update h set v = n + called() from shown", "UPDATE 2", 2),
        ] {
            prepare_view(cluster);
            cluster.run(
                "c: begin; select v from h; create or replace view shown as select 2 as n => CREATE",
            );
            if write == "commit" {
                cluster.run("a: begin; update h set v = n from shown where id = $2 => UPDATE 1");
            }
            withhold_ring_from(cluster, &[0, 1]);
            cluster.run(&format!("c: commit => ...\n a: {write} => ..."));
            withhold_ring_from(cluster, &[]);
            cluster.run(&format!(
                "c => COMMIT
                 a => {result}
                 a: rollback; VALUES_OF h where id = $2 => <{value}>"
            ));
        }
    });
}

#[test]
fn a_lagging_instance_does_not_read_newer_rows_with_its_old_definitions() {
    on_both(|cluster| {
        for (query, result) in [
            ("select '<' || n || v || '>' from shown, h where id = $2", "<22>"),
            ("select '<' || n || sum(v) || '>' from shown, h group by n", "<22>"),
            ("select '<' || n + called() || v || '>' from shown, h where id = $2", "<22>"),
        ] {
            prepare_view(cluster);
            replace_view_without_a(cluster);
            cluster.run(&format!(
                "b: update h set v = n from shown where id = $2 => UPDATE 1
                 a: {query} => ..."
            ));
            withhold_ring_from(cluster, &[]);
            cluster.run(&format!("a => {result}"));
        }
    });
}

#[test]
fn a_lagging_instance_validates_its_definitions_with_the_catalog_of_the_leader() {
    disable_replays();
    on_both(|cluster| {
        for (value, result) in [("(select n from shown)", "40001"), ("1", "COMMIT")] {
            prepare_view(cluster);
            cluster.run(&format!("a: begin; update h set v = {value} where id = $2 => UPDATE 1"));
            replace_view_without_a(cluster);
            cluster.run(
                "b: select '<' || n || v || '>' from shown, h where id = $2 => <20>
                 a: commit => ...",
            );
            withhold_ring_from(cluster, &[]);
            cluster.run(&format!("a => {result}"));
        }
    });
}

#[test]
fn an_autocommit_statement_that_has_waited_uses_the_new_definitions() {
    on_both(|cluster| {
        for rows in ["id = $2", "id in ($2, $3)"] {
            prepare_view(cluster);
            cluster.run(&format!(
                "b: begin; select from h where id = $2 for update => SELECT 1
                 a: update h set v = n from shown where {rows} => ...
                 c: create or replace view shown as select 2 as n => CREATE VIEW
                 b: select '<' || n || v || '>' from shown, h where id = $2 => <20>
                 b: commit => COMMIT
                 a => UPDATE
                 a: VALUES_OF h where id = $2 => <2>"
            ));
        }
    });
}

#[test]
fn a_catalog_change_during_a_large_commit_is_validated() {
    disable_replays();
    let mut cluster = Cluster::one_replica_set();
    cluster.world.turn_time = MS;
    for (change, result, rows) in [
        ("create or replace view shown as select 2 as n", "40001", 2),
        ("create table other (id int)", "COMMIT", 60_002),
    ] {
        prepare_view(&mut cluster);
        let load = "begin; insert into h select g, n from shown, generate_series(11, 60010) g";
        cluster.world.expect(cluster.at[0], ConnId(1), &[(load, "INSERT 0 60000")]);
        cluster.world.query(cluster.at[0], ConnId(1), "commit");
        cluster.world.run(Duration::from_millis(5));
        cluster.world.query(cluster.at[1], ConnId(2), change);
        cluster.world.run(Duration::from_secs(2));
        cluster
            .run(&format!("a => {result}\n a: select '<' || count(*) || '>' from h => <{rows}>"));
    }
    cluster.check_idle();
}

#[test]
fn a_catalog_version_that_the_ring_has_lost_is_not_waited_for() {
    let mut cluster = Cluster::one_replica_set();
    let instance = cluster.world.nodes[cluster.at[2]].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().replicas.catalog_clock.observe(basalt_base::CatalogVersion(1 << 40));
    cluster.run("c: select from h => SELECT 0\n a: insert into h values (1, 1) => INSERT 0 1");
}

#[test]
fn view_that_is_changed_back_while_the_snapshot_is_taken_conflicts() {
    disable_replays();
    const CONN: ConnId = ConnId(1);
    let mut world = crate::world::replica_sets(2);
    let replace = |n: u32| format!("create or replace view setting as select {n} as n");
    world.expect(0, CONN, &[(&*replace(1), "CREATE VIEW"), ("begin read only", "BEGIN")]);
    world.nodes[0].delay_requests_to = Some(1);
    world.query(0, CONN, "select 'total', sum(balance) from account");
    world.run(Duration::from_millis(5));
    world.expect(1, CONN, &[(&*replace(2), "CREATE VIEW"), (&*replace(1), "CREATE VIEW")]);
    world.deliver_delayed();
    world.run(Duration::from_millis(200));
    assert!(world.received(0, CONN, "total100000"), "{:?}", world.response(0, CONN));
    world.expect(0, CONN, &[("select n from setting", "40001")]);
}
