//! Tests of long statements, schema changes and table locks that contend with other transactions.

use super::isolation::on_both;
use super::world::{change_limits, cluster_of};
use super::*;

const LONG: ConnId = ConnId(1);
const WRITERS: u64 = 3;
const ROWS: u64 = 2_000;
const STEP: Duration = Duration::from_millis(1);
/// The time for about eight attempts.
const STEPS_MAX: u64 = 8_000;

/// Runs `sql` after `setup` and beside writers that change another table first, so that they hold
/// row locks. Asserts that it ends with `expected`, and that no writer fails.
fn assert_finishes(sets: u8, setup: &str, sql: &str, expected: &str) {
    let mut world = cluster_of(sets, 1, |_| {});
    let tables = format!(
        "create table u (id int primary key, n int) distributed by (id);
         create table t (id int primary key, code int, n int) distributed by (id);
         insert into u select g, 0 from generate_series(0, {WRITERS}) g; {setup}"
    );
    let fill = format!("insert into t select g, g, 0 from generate_series(1, {ROWS}) g");
    world.expect(0, LONG, &[(&tables, "INSERT"), (&fill, "INSERT")]);
    change_limits(&mut world, |limits| limits.slice_rows = 50);
    world.turn_time = MS;
    let conn = |writer: u64| ConnId(10 + writer);
    (0..WRITERS).for_each(|writer| world.connect(0, conn(writer)));
    let mut sent = [0; WRITERS as usize];
    world.query(0, LONG, sql);
    for step in 0..STEPS_MAX {
        if world.is_ready(0, LONG) {
            world.assert_received(0, LONG, expected);
            return;
        }
        for (writer, sent) in (0..).zip(&mut sent) {
            if !world.is_ready(0, conn(writer)) {
                continue;
            }
            assert!(!world.received(0, conn(writer), "ERROR"), "{sql}: a writer has failed");
            let next = match *sent % 3 {
                0 => format!("begin; update u set n = n + 1 where id = {writer}"),
                1 => format!("update t set n = n + 1 where id = {}", (step * 37 + writer) % ROWS),
                _ => "commit".to_owned(),
            };
            world.query(0, conn(writer), &next);
            *sent += 1;
        }
        world.run(STEP);
    }
    panic!("{sql} has not finished");
}

const UPDATE: &str = "update t set code = -code";

#[test]
fn update_of_all_rows_finishes() {
    assert_finishes(1, "", UPDATE, "UPDATE 2000");
    assert_finishes(1, "", &format!("begin; {UPDATE}; commit"), "COMMIT");
}

#[test]
fn query_that_locks_all_rows_finishes() {
    let lock = "begin; select count(*) from (select from t for update) locked; commit";
    assert_finishes(1, "", lock, "COMMIT");
}

#[test]
fn update_with_a_trigger_finishes() {
    let trigger = "create function f() returns trigger language plpgsql as 'begin return new; end';
        create trigger f before update on t for each row execute function f()";
    assert_finishes(1, trigger, UPDATE, "UPDATE 2000");
}

#[test]
fn update_of_a_global_index_finishes() {
    assert_finishes(3, "create unique index on t (code)", UPDATE, "UPDATE 2000");
}

#[test]
fn change_of_a_partitioned_table_waits_for_its_writers_without_a_deadlock() {
    on_both(|cluster| {
        cluster.run(
            "c: create table p (id int primary key, v int) partition by hash (id) => CREATE
             c: create table p0 partition of p for values with (modulus 2, remainder 0) => CREATE
             c: create table p1 partition of p for values with (modulus 2, remainder 1) => CREATE
             c: insert into p values ($1, 0), ($2, 0), ($3, 0) => INSERT 0 3",
        );
        for (column, first) in [
            ("x", "select from p where id = $1 for update"),
            ("y", "update p set v = 1 where id = $1"),
            ("z", "update p set v = 1"),
        ] {
            // A deadlock would take longer to resolve than a statement of the script may.
            cluster.run(&format!(
                "a: begin; {first} => BEGIN
                 b: alter table p add {column} int => ...
                 a: update p set v = 2 where id = $1 => UPDATE 1
                 a: update p set v = 2 => UPDATE 3
                 a: commit => COMMIT
                 b => ALTER TABLE"
            ));
        }
    });
}

#[test]
fn deadlock_of_table_locks_names_the_table_and_the_other_process() {
    disable_replays();
    on_both(|cluster| {
        cluster.run(
            "c: create table g (id int primary key) => CREATE
             a: begin; lock h => LOCK TABLE
             b: begin; lock g => LOCK TABLE
             a: lock g => ...
             b: lock h => ...",
        );
        cluster.world.run(Duration::from_secs(3));
        let response = |client: usize| {
            cluster.world.response(cluster.at[client], ConnId(client as u64 + 1)).unwrap().0
        };
        let responses = response(0) + &response(1);
        assert!(responses.contains("waits for AccessExclusiveLock on relation"), "{responses}");
        assert!(responses.contains("; blocked by process "), "{responses}");
        cluster.run("a: rollback => ROLLBACK\n b: rollback => ROLLBACK");
    });
}
