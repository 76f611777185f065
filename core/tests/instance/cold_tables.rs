//! Tests of SQL on cold tables, and of the paths that move their rows.

use basalt_cluster::activity::ColdStatistics;

use super::distributed::served_buckets;
use super::golden::Session;
pub use super::world::change_limits;
use super::*;

pub const OTHER: ConnId = ConnId(21);

/// The query that [`load`] makes return [`LOADED`].
pub const TOTALS: &str = "select count(*), sum(v), count(distinct note) from t";
pub const LOADED: &str = "600 | 180300 | 600";

impl Session {
    /// Runs `sql` and asserts that its result contains `text`.
    #[track_caller]
    pub(super) fn expect(&mut self, sql: &str, text: &str) {
        let result = self.run(sql);
        assert!(result.contains(text), "{sql}: {result}");
    }

    /// Creates the cold table `t` with two indexes, and loads 600 rows in several transactions.
    pub(super) fn load(&mut self) {
        let columns = "id int primary key, v int, note text unique";
        self.expect(&format!("create table t ({columns}) using vinyl"), "CREATE TABLE");
        self.expect("create index on t (v)", "CREATE INDEX");
        for first in (1..600).step_by(100) {
            let rows = format!("generate_series({first}, {first} + 99) g");
            self.expect(&format!("insert into t select g, g, md5(g::text) from {rows}"), "0 100");
        }
        self.world.run(Duration::from_secs(1));
    }
}

pub fn statistics(world: &World, at: usize) -> ColdStatistics {
    world
        .state(at, |state| state.cold.statistics(&state.env, &state.replicas, &state.disk_space))
        .unwrap_or_default()
}

#[test]
fn rows_leave_memory_and_survive_a_restart() {
    let mut session = Session::new();
    change_limits(&mut session.world, |limits| limits.log_before_snapshot = 8 << 10);
    session.load();
    let loaded = statistics(&session.world, 0);
    assert!(loaded.compacted_bytes > 0 && loaded.buffer_bytes < 2 << 10, "{loaded:?}");
    session.expect("update t set v = v + 1 where id = 1", "UPDATE 1");
    session.expect("update t set v = v - 1 where id = 2", "UPDATE 1");
    session.world.kill(0);
    session.world.nodes[0].disk.crash(&mut basalt_runtime::Rng::from_u64(1));
    session.world.start(0);
    session.world.run(Duration::from_secs(2));
    assert!(statistics(&session.world, 0).flushed_bytes < loaded.flushed_bytes / 2);
    let mut session = Session::in_world(session.world);
    session.expect(TOTALS, LOADED);
    session.expect("select 'id' || id from t where v = 2", "id1\nSELECT 1");
    session.expect("insert into t values (0, 0, md5('7'))", "23505");
    session.world.check_stores();
}

#[test]
fn ordered_and_index_only_scans_read_few_blocks() {
    const ROWS: u64 = 6_000;
    let mut session = Session::new();
    session.expect("create table t (id int primary key, v int, note text) using vinyl", "CREATE");
    session.expect("create index on t (v)", "CREATE INDEX");
    // Every file has keys from the whole range.
    for part in 0..6 {
        let rows = format!("generate_series({part} + 1, {ROWS}, 6) g");
        session.expect(&format!("insert into t select g, g, md5(g::text) from {rows}"), "0 1000");
    }
    session.expect("delete from t where id in (1002, 6000)", "DELETE 2");
    session.expect("analyze", "ANALYZE");
    session.world.run(Duration::from_secs(2));
    let mut blocks = |sql: &str, result: &str| {
        let count = |of: ColdStatistics| of.cache_hits + of.cache_misses;
        let before = count(statistics(&session.world, 0));
        session.expect(sql, result);
        count(statistics(&session.world, 0)) - before
    };
    let all = blocks("select count(note) from t", "5998");
    for (sql, result) in [
        ("select max(id) from t", "5999"),
        (
            "select v from t where id > 1000 order by id limit 3",
            "1001
1003
1004
",
        ),
        (
            "select note, v from t order by id desc limit 2",
            "5998
SELECT 2",
        ),
        ("select sum(v) from t where id between 10 and 12", "33"),
        ("select count(*) from t where v between 2001 and 2200", "200"),
    ] {
        let read = blocks(sql, result);
        assert!((1..all / 20).contains(&read), "{sql}: {read} of {all} blocks");
    }
}

#[test]
fn scan_in_key_order_sees_own_writes_and_records_only_what_it_read() {
    let page = "select string_agg(v::text, ',') from (select v from t order by id limit 3) p";
    let mut session = Session::new();
    session.load();
    session.world.connect(0, OTHER);
    for (id, outcome) in [(700, "COMMIT"), (2, "40001")] {
        session.expect("begin isolation level serializable", "BEGIN");
        session.expect("insert into t values (0, 0) on conflict (id) do update set v = 0", "0 1");
        session.expect("delete from t where id = 1", "DELETE");
        session.expect(page, "0,2,3");
        let write = format!("insert into t values ({id}) on conflict (id) do update set v = 9");
        session.world.expect(0, OTHER, &[(&write, "INSERT 0 1")]);
        session.expect("commit", outcome);
    }
}

#[test]
fn deleted_rows_and_dropped_tables_free_their_files() {
    for statement in ["delete from t", "truncate t", "drop table t"] {
        let mut session = Session::new();
        session.load();
        let loaded = statistics(&session.world, 0).disk_bytes;
        session.run(statement);
        session.world.run(Duration::from_secs(10));
        let disk = &mut session.world.nodes[0].disk;
        let paths = disk.paths().into_iter().filter(|path| path.starts_with("cold/"));
        let left: usize = paths.map(|path| disk.file(&path).len()).sum();
        assert!((left as u64) < loaded / 10, "{statement}: {left} of {loaded} bytes are left");
    }
}

#[test]
fn new_replica_set_receives_sharded_and_global_tables() {
    let mut session = Session::new();
    session.load();
    session
        .expect("create table g (id int primary key) using vinyl distributed globally", "CREATE");
    session.expect("insert into g select generate_series(1, 300)", "INSERT 0 300");
    session.expect("alter system set governor_move_buckets = true", "ALTER SYSTEM");
    session.world.add(1);
    for _ in 0..200 {
        if served_buckets(&session.world, 0) == 1_500 {
            break;
        }
        session.expect("update t set v = 601 - v where id in (100, 501)", "UPDATE 2");
        session.world.run(Duration::from_millis(100));
    }
    session.world.run(Duration::from_secs(2));
    assert_eq!(served_buckets(&session.world, 1), 1_500);
    assert!(statistics(&session.world, 1).disk_bytes > 0);
    session.expect(TOTALS, LOADED);
    session.expect("select 'n' || count(*) from t join g on g.id = t.v", "n300");
    session.expect("insert into t values (0, 0, md5('7'))", "23505");
    session.world.check_stores();
}

#[test]
fn long_reader_keeps_its_snapshot_on_disk() {
    let mut session = Session::new();
    session.load();
    change_limits(&mut session.world, |limits| limits.cold.write_buffer = 64 << 10);
    session.expect("begin", "BEGIN");
    session.expect(TOTALS, LOADED);
    session.world.connect(0, OTHER);
    for _ in 0..3 {
        session.world.expect(0, OTHER, &[("update t set v = v + 1", "UPDATE 600")]);
    }
    assert!(statistics(&session.world, 0).buffer_bytes < 32 << 10);
    session.expect(TOTALS, LOADED);
    session.expect("select 'id' || id from t where v = 7", "id7\nSELECT 1");
    session.expect("update t set v = 0 where id = 1; commit", "40001");
    session.run("rollback");
    session.expect("select 'id' || id from t where v = 7", "id4\nSELECT 1");
    session.world.run(Duration::from_secs(1));
    assert_eq!(session.world.usage(0).cold_snapshots, 0);
}

#[test]
fn follower_serves_rows_from_its_own_files() {
    let mut world = three_instances();
    if world.leaders(GroupId(1)) != [1] {
        world.transfer_leadership(GroupId(1), 1);
    }
    let mut session = Session::in_world(world);
    session.load();
    session.expect("set read_preference = replica", "SET");
    session.expect(TOTALS, LOADED);
    session.expect("select note from t where id = 1", "c4ca4238");
    let misses = |at| statistics(&session.world, at).cache_misses;
    assert!(misses(0) + misses(2) > 0);
    session.world.check_stores();
}
