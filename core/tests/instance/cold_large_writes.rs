//! Tests of statements and transactions whose writes to cold tables do not fit in memory.

use basalt_core::config::ColdLimits;

use super::cold_faults::{cold_paths, loaded_replica_set};
use super::cold_tables::{LOADED, OTHER, TOTALS, change_limits};
use super::distributed::replica_sets;
use super::golden::Session;
use super::world::cluster_of;
pub use super::world::spill_early;
use super::*;

/// A statement that adds 600 rows to the loaded table, after which it has [`DOUBLED`].
const DOUBLE: &str = "insert into t select id + 600, v, note || 'x' from t";
const DOUBLED: &str = "1200 | 360600 | 1200";

/// Leaves statements too little memory for [`DOUBLE`].
fn limit_memory(world: &mut World) {
    spill_early(world, 16 << 10);
    change_limits(world, |limits| {
        (limits.statement_memory, limits.spill_from) = (400 << 10, 32 << 10)
    });
}

fn has_staged_intents(world: &World, at: usize) -> bool {
    world.state(at, |s| s.replicas.shard.as_ref().unwrap().store.staged_since().is_some())
}

/// Runs `sql` on the connection [`OTHER`] until its commit has been logging intents for a while.
fn run_into_commit(world: &mut World, sql: &str) {
    world.connect(0, OTHER);
    world.query(0, OTHER, sql);
    let flushed = |world: &World| world.state(0, |s| s.cold.flush_rounds());
    assert!((0..20_000).any(|_| {
        world.run(Duration::from_millis(1));
        has_staged_intents(world, 0)
    }));
    let before = flushed(world);
    while flushed(world) < before + 3 {
        world.run(Duration::from_micros(100));
    }
    assert!(has_staged_intents(world, 0), "the commit has ended too early");
}

#[test]
fn statements_larger_than_memory_are_atomic() {
    for mut session in [Session::new(), Session::in_world(replica_sets(2))] {
        limit_memory(&mut session.world);
        session.run("create table t (id int primary key, v int, note text) using vinyl");
        let insert = |last: &str| {
            format!(
                "insert into t select g % {last}, g, repeat('x', 4000) from generate_series(1, 300) g"
            )
        };
        session.expect(&insert("299"), "ERROR 23505");
        session.expect("select count(*) from t", "\n0\n");
        session.expect(&format!("{} returning id", insert("1000")), "\n300\nINSERT 0 300");
        session.expect("insert into t select id + 300, v, note from t", "INSERT 0 300");
        session.expect("update t set v = v + 1 where id > 100", "UPDATE 500");
        session.expect("select count(*), sum(v) from t", "600 | 90800");
        let upsert = "on conflict (id) do update set v = 0";
        session.expect(&format!("{} {upsert}", insert("1000")), "INSERT 0 300");
        session.expect(&format!("{} {upsert}", insert("299")), "ERROR 21000");
        session.expect("update t set v = 1 from t o where o.id = t.id + 1", "UPDATE 599");
        // As in a small statement, the keys need to be unique only at the end.
        session.expect("update t set id = least(id + 1, 600)", "ERROR 23505");
        session.expect("select count(*), min(id), max(id) from t", "600 | 1 | 600");
        session.expect("update t set id = id + 1", "UPDATE 600");
        session.expect("select count(*), min(id), max(id) from t", "600 | 2 | 601");
        session.expect("begin isolation level read committed; update t set v = 0", "UPDATE 600");
        session.run("rollback");
        session.world.check_stores();
    }
}

#[test]
fn statement_larger_than_memory_enforces_its_foreign_keys() {
    let mut session = Session::new();
    // The keys of 2,000 rows exceed this limit, but their locks do not.
    limit_memory(&mut session.world);
    change_limits(&mut session.world, |limits| limits.statement_memory = 1 << 20);
    session.run(
        "create table parent (name text primary key, id int) using vinyl;
         create table child (id int primary key, parent text references parent) using vinyl;
         create table note (id int primary key, parent text references parent on delete cascade)",
    );
    let name = |id: &str| format!("lpad(({id})::text, 600)");
    for first in (1..2_000).step_by(250) {
        let rows = format!("{}, g from generate_series({first}, {first} + 249) g", name("g"));
        session.expect(&format!("insert into parent select {rows}"), "INSERT 0 250");
    }
    let insert = |table: &str, count: u32, parent: &str| {
        format!("insert into {table} select g, {} from generate_series(1, {count}) g", name(parent))
    };
    session.expect(&insert("note", 20, "g * 100"), "INSERT 0 20");
    session.expect(&insert("child", 2_000, "g / 100"), "ERROR 23503");
    session.expect(&insert("child", 2_000, "(2099 - g) / 100"), "ERROR 23503");
    session.expect(&insert("child", 2_000, "g / 100 + 1"), "INSERT 0 2000");
    session.expect("delete from parent where id > 20", "ERROR 23503");
    session.expect("delete from parent where id > 100", "DELETE 1900");
    session.expect("select count(*) from note", "\n1\n");
}

#[test]
fn spilled_writes_are_read_indexed_and_rolled_back() {
    let mut session = Session::new();
    session.load();
    spill_early(&mut session.world, 8 << 10);
    session.expect(&format!("begin; {DOUBLE}"), "INSERT 0 600");
    session.expect("savepoint s; delete from t where id % 2 = 0", "DELETE 600");
    session.expect("update t set v = -v where id > 900", "UPDATE 150");
    session.expect("select count(*) from t where v < 0", "\n150\n");
    session.expect("select id from t where v < 0 order by v limit 1", "\n1199\n");
    session.expect("insert into t values (0, 0, md5('7') || 'x')", "ERROR 23505");
    session.expect("rollback to s; update t set v = v where id <= 200", "UPDATE 200");
    session.expect("select count(*) from t where v = 2", "\n2\n");
    session.expect("create index on t (note, v)", "CREATE INDEX");
    session.expect("select id from t where note like 'c4ca%' and v = 1 order by note", "1\n601\n");
    session.expect(TOTALS, DOUBLED);
    session.expect("commit", "COMMIT");
    session.expect(TOTALS, DOUBLED);
    session.world.check_stores();
    session.expect("begin; update t set v = 0; rollback; drop table t", "DROP TABLE");
    session.world.run(Duration::from_secs(5));
    assert_eq!(cold_paths(&session.world, 0), [""; 0]);
}

#[test]
fn flushed_intents_are_invisible_before_their_commit() {
    let mut session = loaded_replica_set();
    spill_early(&mut session.world, 8 << 10);
    run_into_commit(&mut session.world, &format!("begin; {DOUBLE}; commit"));
    session.expect(&format!("begin read only; {TOTALS}"), LOADED);
    session.world.kill(2);
    session.world.start(2);
    session.world.run(Duration::from_secs(5));
    assert!(session.world.received(0, OTHER, "COMMIT"));
    session.expect(TOTALS, LOADED);
    session.expect(&format!("commit; {TOTALS}"), DOUBLED);
    session.world.transfer_leadership(GroupId(1), 2);
    session.expect(TOTALS, DOUBLED);
    session.world.check_stores();
}

#[test]
fn failover_discards_flushed_intents() {
    let mut session = loaded_replica_set();
    spill_early(&mut session.world, 8 << 10);
    run_into_commit(&mut session.world, "begin; update t set v = 0; commit");
    session.world.kill(0);
    session.world.run(Duration::from_secs(3));
    session.world.start(0);
    session.world.run(Duration::from_secs(3));
    let mut session = Session::in_world(session.world);
    session.expect(TOTALS, LOADED);
    assert!((0..3).all(|at| !has_staged_intents(&session.world, at)));
    session.world.check_stores();
}

/// A table with intents cannot be flushed, and a follower that catches up nearly always has some.
#[test]
fn follower_flushes_between_the_large_commits_that_it_has_missed() {
    let mut world = cluster_of(1, 3, |limits| limits.cold = ColdLimits::for_memory(16 << 20));
    let create = "create table t (id int primary key, note text) using vinyl";
    world.expect(0, ConnId(1), &[(create, "CREATE TABLE")]);
    world.kill(2);
    for first in (0..3000).step_by(200) {
        let rows = format!("{first} + g, repeat('x', 4096) from generate_series(1, 200) g");
        world.expect(0, ConnId(1), &[(&format!("insert into t select {rows}"), "INSERT 0 200")]);
    }
    world.start(2);
    let applied = |s: &State| s.replicas.shard.as_ref().map(|shard| shard.applied);
    let (last, mut peak) = (world.state(0, applied), 0);
    while world.state(2, applied) < last {
        world.step();
        peak = peak.max(world.state(2, |s| s.replicas.row_bytes()));
    }
    assert!((1 << 20..4 << 20).contains(&peak), "the rows took {peak} bytes");
}

#[test]
fn read_committed_gives_up_its_locks_and_then_detects_writers() {
    let mut session = Session::new();
    session.run("create table t (id int primary key, v int) using vinyl");
    limit_memory(&mut session.world);
    session.world.connect(0, OTHER);
    for (first, other, outcome) in
        [(1, "select 1", "COMMIT"), (5001, "insert into t values (8000, 0)", "40001")]
    {
        session.run("begin isolation level read committed");
        for first in (first..first + 4_000).step_by(500) {
            let rows = format!("generate_series({first}, {first} + 499) g");
            session.expect(&format!("insert into t select g, g from {rows}"), "INSERT 0 500");
        }
        session.world.expect(0, OTHER, &[(other, " 1")]);
        session.expect("commit", outcome);
    }
    session.expect("select count(*) from t", "\n4001\n");
}

#[test]
fn spill_keeps_a_lock_that_precedes_the_write_of_its_row() {
    let mut session = Session::new();
    session.expect("create table t (id int primary key, v int) using vinyl", "CREATE TABLE");
    session.expect("create table child (id int primary key references t)", "CREATE TABLE");
    session.expect("insert into t values (0, 0)", "INSERT 0 1");
    limit_memory(&mut session.world);
    session.world.connect(0, OTHER);
    session.run("begin isolation level read committed");
    session.expect("insert into child values (0)", "INSERT 0 1");
    session.run("savepoint s");
    for first in (1..4_000).step_by(500) {
        session.expect("update t set v = v + 1 where id = 0", "UPDATE 1");
        let rows = format!("generate_series({first}, {first} + 499) g");
        session.expect(&format!("insert into t select g, g from {rows}"), "INSERT 0 500");
    }
    session.run("rollback to s");
    session.world.expect(0, OTHER, &[("begin isolation level read committed", "BEGIN")]);
    assert!(!session.world.returns(0, OTHER, "delete from t where id = 0", "DELETE 1"));
    session.expect("commit", "COMMIT");
    session.world.run(Duration::from_secs(1));
    assert!(session.world.received(0, OTHER, "23503"));
}
