//! Tests of cold tables in the situations where LSM engines are prone to bugs.

use super::cold_tables::{LOADED, OTHER, TOTALS, change_limits, statistics};
use super::golden::Session;
use super::*;

/// Returns a session on the first of three replica sets.
fn three_replica_sets() -> Session {
    let mut world = World::new();
    for _ in 0..3 {
        world.add_in_tier("default", "{}", "a");
    }
    world.run(Duration::from_secs(2));
    assert_eq!(world.state(2, |state| state.replicas.owned_bucket_count()), 20);
    Session::in_world(world)
}

/// Checks that an index has one entry per row, however the writes to a row are grouped into
/// transactions and flushes.
#[test]
fn index_follows_every_sequence_of_writes() {
    let writes = [
        "insert into t values (1, 10, 0)",
        "update t set v = 10",
        "delete from t",
        "insert into t values (1, 20, 0)",
        "update t set v = 21; update t set w = 1",
        "update t set v = 22; update t set v = 21",
        "begin; delete from t; rollback",
        "drop index i; update t set v = 30; create index i on t (v)",
        "delete from t; insert into t values (1, 40, 0)",
        "drop index i; insert into t values (1) on conflict (id) do update set v = t.v + 1",
        "create unique index i on t (v)",
        "begin; update t set v = 50; savepoint s; delete from t; rollback to s; commit",
    ];
    let mut session = three_replica_sets();
    for period in 1..4 {
        session.run("drop table if exists t");
        session.run("create table t (id int primary key, v int, w int) using vinyl");
        session.run("create index i on t (v)");
        for (step, write) in writes.into_iter().enumerate() {
            let flush_at = if step % period == 0 { 1 } else { 1 << 20 };
            change_limits(&mut session.world, |limits| limits.cold.flush_at = flush_at);
            assert!(!session.run(write).contains("ERROR"), "{write}");
            session.world.run(Duration::from_millis(600));
            assert_eq!(session.run("select * from t where v > 0"), session.run("select * from t"));
            session.world.check_stores();
        }
    }
}

#[test]
fn bounded_and_backward_scans_match_a_table_in_memory() {
    let mut session = three_replica_sets();
    for (table, engine) in [("c", "vinyl"), ("m", "memtx")] {
        let columns = "p int, id int, v int, primary key (p, id)";
        session.run(&format!("create table {table} ({columns}) using {engine}"));
        session.run(&format!("create index on {table} (v)"));
        let rows = "select g % 2, g, nullif(g, 7) from generate_series(-20, 300) g";
        session.expect(&format!("insert into {table} {rows}"), "INSERT 0 321");
        session.run(&format!("delete from {table} where id between 100 and 200 or id % 9 = 0"));
    }
    for bound in [-21, -1, 0, 99, 150, 255, 256, 300, 301] {
        for query in [
            "select max(v) from _ where v < ?",
            "select min(v) from _ where v > ?",
            "select v from _ where v between ? and 2000 order by v desc limit 70",
            "select id from _ where p = 1 and id <= ? order by id desc limit 3",
            "select id from _ where p = 0 and id >= ? order by id desc",
            "select p, id from _ where id < ? order by p desc, id desc limit 2",
        ] {
            let query = query.replace('?', &bound.to_string());
            let [cold, memory] = ["c", "m"].map(|table| session.run(&query.replace('_', table)));
            assert_eq!(cold, memory, "{query}");
        }
    }
}

#[test]
fn old_snapshot_sees_rows_that_were_deleted_later() {
    let mut session = Session::new();
    session.load();
    change_limits(&mut session.world, |limits| limits.cold.write_buffer = 32 << 10);
    session.expect("begin; select v from t where id = 30", "SELECT 1");
    session.world.connect(0, OTHER);
    session.world.expect(0, OTHER, &[("delete from t where id % 2 = 0", "DELETE 300")]);
    session.expect("select v from t where v < 5 order by v desc", "4\n3\n2\n1\n");
    session.expect(TOTALS, LOADED);
    session.expect("commit; select count(*) from t where v > 0", "\n300\n");
}

#[test]
fn unique_index_build_sees_a_concurrent_duplicate() {
    for delay_ms in [0, 1, 3, 10] {
        let mut session = Session::new();
        session.expect("create table t (id int primary key, v int) using vinyl", "CREATE");
        session.expect("insert into t select g, g from generate_series(1, 200) g", "INSERT");
        session.world.connect(0, OTHER);
        session.world.query(0, OTHER, "create unique index on t (v)");
        session.world.run(Duration::from_millis(delay_ms));
        let is_inserted = session.run("insert into t values (0, 200)") == "INSERT 0 1";
        session.world.run(Duration::from_secs(2));
        assert_eq!(session.world.received(0, OTHER, "23505"), is_inserted, "{delay_ms}");
        session.world.check_stores();
    }
}

#[test]
fn table_dropped_during_a_compaction_leaves_no_files() {
    let mut session = Session::new();
    session.load();
    session.world.nodes[0].write_time = 3 * MS;
    while !session.world.state(0, |s| s.cold.is_compacting()) {
        session.expect("update t set v = v + 1 where id < 60", "UPDATE 59");
    }
    session.expect("drop table t", "DROP TABLE");
    session.world.run(Duration::from_secs(10));
    let paths = session.world.nodes[0].disk.paths();
    assert!(!paths.iter().any(|path| path.starts_with("cold/")), "{paths:?}");
}

#[test]
fn row_larger_than_the_cache_and_a_file_is_readable() {
    let mut session = Session::new();
    session.expect("create table t (id int primary key, v text) using vinyl", "CREATE");
    let value = "(select string_agg(md5(g::text), '') from generate_series(1, 1000) g)";
    session.expect(&format!("insert into t values (1, {value}), (2, '')"), "INSERT 0 2");
    session.world.run(Duration::from_secs(1));
    session.expect(&format!("select 'id' || id from t where v = {value}"), "id1\nSELECT 1");
    session.expect("select length(v) from t where id = 1", "32000");
}

#[test]
fn failed_schema_change_leaves_the_rows_as_they_were() {
    let mut session = three_replica_sets();
    session.expect("create table t (a int, b int) using vinyl", "CREATE");
    session.expect("insert into t select g % 199, g from generate_series(1, 200) g", "INSERT");
    for (change, error) in [
        ("alter table t add primary key (a)", "23505"),
        ("create unique index on t (a)", "23505"),
        ("alter table t alter b type int using 1 / (200 - b)", "22012"),
        ("truncate t; insert into t values (1, 1 / (select count(*) from t))", "22012"),
    ] {
        session.expect(change, error);
        session.expect("select count(*), sum(b) from t", "200 | 20100");
        session.world.check_stores();
    }
}

/// Checks that a power loss on all instances leaves a schema change either complete or undone.
#[test]
fn schema_change_survives_a_power_loss_at_any_time() {
    let mut session = three_replica_sets();
    change_limits(&mut session.world, |limits| limits.log_before_snapshot = 8 << 10);
    session.load();
    let refill = "create table u as select * from t; truncate t; insert into t select * from u; \
                  drop table u";
    let changes = [
        "drop index t_v_idx; create index t_v_idx on t (v)",
        "alter table t set access method memtx; alter table t set access method vinyl",
        refill,
    ];
    for (change, delay_ms) in changes.into_iter().flat_map(|c| [(c, 5), (c, 25), (c, 400)]) {
        let mut world = session.world;
        world.connect(0, OTHER);
        world.query(0, OTHER, change);
        world.run(Duration::from_millis(delay_ms));
        assert!(!world.received(0, OTHER, "ERROR"), "{:?}", world.response(0, OTHER));
        for at in 0..3 {
            world.kill(at);
            world.nodes[at].disk.crash(&mut basalt_runtime::Rng::from_u64(delay_ms));
            world.start(at);
        }
        world.run(Duration::from_secs(2));
        session = Session::in_world(world);
        session.expect(TOTALS, LOADED);
        session.expect("select 'n' || count(*) from t where v between 1 and 9", "n9");
        session.world.check_stores();
    }
}

/// Checks that finding the head of a queue does not scan the tombstones of all its past entries.
#[test]
fn queue_does_not_accumulate_tombstones() {
    let mut session = three_replica_sets();
    session.expect("create table q (id int primary key, due int) using vinyl", "CREATE");
    session.expect("create index on q (due)", "CREATE");
    session.expect("insert into q select g, g from generate_series(1, 50) g", "INSERT");
    for round in 1..20 {
        let (first, last) = (50 * round + 1, 50 * round + 50);
        session.run(&format!("insert into q select g, g from generate_series({first}, {last}) g"));
        session.expect("delete from q where id in (select id from q order by due limit 50)", "50");
        session.expect("select 'head' || min(due) from q", &format!("head{first}"));
    }
    session.world.run(Duration::from_secs(4));
    session.expect(
        "select sum(disk_bytes) < sum(flushed_bytes) / 5 from basalt_stat_cold_storage",
        "\nt\n",
    );
}

/// The stamp of an evicted write is on disk, so the error cannot name the other transaction. Its
/// key stays listed until the earlier write to `u` has been flushed too.
#[test]
fn conflict_names_the_writer_or_the_flush_at_every_step_of_an_eviction() {
    let mut session = Session::new();
    session.load();
    session.run("create table u (id int primary key) using vinyl");
    let world = &mut session.world;
    change_limits(world, |limits| (limits.cold.write_buffer, limits.cold.cache) = (16 << 10, 0));
    let readers = (100..160).map(ConnId);
    for reader in readers.clone() {
        let begin = format!(
            "begin isolation level serializable; select * from t where id < 9;
             insert into t values (-{}, 0)",
            reader.0
        );
        world.connect(0, reader);
        world.expect(0, reader, &[(&begin, "INSERT 0 1")]);
    }
    world.connect(0, OTHER);
    world.query(
        0,
        OTHER,
        "begin; insert into u values (1); commit; update t set v = 0 where id < 99",
    );
    while !world.is_ready(0, OTHER) {
        world.step();
    }
    let mut flushed = 0;
    for reader in readers {
        world.query(0, reader, "commit");
        while !world.is_ready(0, reader) {
            world.step();
        }
        let (error, _) = world.response(0, reader).unwrap();
        flushed += usize::from(error.contains("flushed"));
        assert!(error.contains("flushed") || error.contains("that committed at"), "{error}");
        world.run(Duration::from_micros(200));
    }
    assert!(flushed > 0);
}

/// Validation cannot read the disk, and must not assume that an uncached row was in an index range.
#[test]
fn index_range_conflicts_only_with_its_own_rows() {
    disable_replays();
    let mut session = Session::new();
    session.load();
    change_limits(&mut session.world, |limits| limits.cold.cache = 0);
    session.world.connect(0, OTHER);
    session.world.run(Duration::from_secs(1));
    let changes = [
        ("update t set v = 9000 where id = 400", "COMMIT"),
        ("update t set v = 9001 where id = 6", "ERROR 40001"),
        ("update t set v = 6 where id = 401", "ERROR 40001"),
    ];
    for (change, outcome) in changes {
        session.run("begin");
        session.expect("select count(*) > 0 from t where v between 5 and 7", "\nt\n");
        session.expect("update t set v = v where id = 1", "UPDATE 1");
        session.world.expect(0, OTHER, &[(change, "UPDATE 1")]);
        session.expect("commit", outcome);
    }
}

#[test]
fn large_index_range_is_read_by_a_table_scan() {
    let mut session = Session::new();
    change_limits(&mut session.world, |limits| limits.cold = ColdLimits::for_memory(8 << 20));
    session.run("create table t (id int primary key, v int) using vinyl; create index on t (v)");
    session.expect("insert into t select g, g from generate_series(1, 8000) g", "INSERT 0 8000");
    session.world.run(Duration::from_secs(1));
    let mut blocks_for = |condition: &str, count: &str| {
        let used =
            |world: &World| statistics(world, 0).cache_hits + statistics(world, 0).cache_misses;
        let before = used(&session.world);
        session.expect(&format!("select count(id) from t where {condition}"), count);
        used(&session.world) - before
    };
    // An index scan uses a block for each row, and a table scan about one for each bucket.
    assert!(blocks_for("v > 1000", "\n7000\n") < 3_500);
    assert!(blocks_for("v > 7990", "\n10\n") < 30);
}

/// Checks that sampling ends although the cache cannot hold a block of every file at once.
#[test]
fn analyze_finishes_without_a_cache() {
    let mut session = three_replica_sets();
    change_limits(&mut session.world, |limits| (limits.cold.flush_at, limits.cold.cache) = (1, 0));
    session.expect("create table t (id int primary key, v int) using vinyl", "CREATE TABLE");
    for part in 0..3 {
        let rows = format!("select g, g from generate_series({part}, 899, 3) g");
        session.expect(&format!("insert into t {rows}"), "INSERT 0 300");
        session.world.run(Duration::from_millis(600));
    }
    session.expect("analyze t", "ANALYZE");
    session.expect("select 'n' || count(*) from pg_stats where tablename = 't'", "n2");
}
