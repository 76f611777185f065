//! Tests of an instance that runs out of disk space or memory, and of its way back.

use super::cold_tables::change_limits;
use super::golden::Session;
use super::*;

const CONN: ConnId = ConnId(7);
const CAPACITY: u64 = 2 << 20;

/// Returns an instance with a small disk and the empty table `m`.
fn with_small_disk() -> World {
    let mut world = one_replica_set_of(1);
    world.nodes[0].disk.capacity = Some(CAPACITY);
    world.connect(0, CONN);
    world.expect(0, CONN, &[("create table m (id int primary key, v text)", "CREATE TABLE")]);
    world
}

/// Inserts batches of 20 rows of 1 kB into `m` until one fails with `state`. Returns their number.
fn fill(world: &mut World, state: &str) -> u32 {
    let insert = |batch: u32| {
        let ids = format!("generate_series({}, {})", batch * 20, batch * 20 + 19);
        format!("insert into m select {ids}, repeat('x', 1000)")
    };
    let failed = (0..500).find(|batch| !world.returns(0, CONN, &insert(*batch), "INSERT 0 20"));
    assert!(world.received(0, CONN, state), "{:?}", world.response(0, CONN));
    failed.unwrap()
}

#[test]
fn full_disk_refuses_rows_in_memory_and_recovers_after_deletes() {
    let mut world = with_small_disk();
    for remove in ["delete from m", "truncate m", "delete from m"] {
        let batches = fill(&mut world, "53100");
        assert!(u64::from(batches) * 20_000 > CAPACITY / 5, "only {batches} batches fit");
        let count = format!("n{}n", batches * 20);
        world.expect(0, CONN, &[("select 'n', count(*), 'n' from m", &count)]);
        assert!(!world.returns(0, CONN, remove, "ERROR"), "{:?}", world.response(0, CONN));
        world.run(Duration::from_secs(10));
    }
    world.kill(0);
    world.start(0);
    world.run(Duration::from_secs(5));
    world.connect(0, CONN);
    world.expect(0, CONN, &[("insert into m values (1, '')", "INSERT 0 1")]);
}

#[test]
fn updates_continue_on_a_disk_that_is_smaller_than_a_snapshot_interval() {
    let mut world = with_small_disk();
    let load = "insert into m select generate_series(1, 30), repeat('x', 1000)";
    world.expect(0, CONN, &[(load, "INSERT 0 30")]);
    for _ in 0..4 * CAPACITY / 30_000 {
        world.expect(0, CONN, &[("update m set v = reverse(v)", "UPDATE 30")]);
    }
}

#[test]
fn temporary_files_leave_the_reserve_free() {
    let mut world = with_small_disk();
    change_limits(&mut world, |limits| limits.spill_from = 64 << 10);
    let sort = "select count(*) from (select repeat(g::text, 200) v
                from generate_series(1, 5000) g order by 1 offset 1) s";
    world.expect(0, CONN, &[(sort, "temporary files need more than")]);
}

#[test]
fn a_table_can_move_to_the_disk_when_the_memory_is_full() {
    let mut world = with_small_disk();
    world.nodes[0].disk.capacity = None;
    change_limits(&mut world, |limits| (limits.memory, limits.page_rows) = (4 << 20, 20));
    fill(&mut world, "53200");
    world.query(0, CONN, "alter table m set access method vinyl");
    world.run(Duration::from_secs(30));
    assert!(world.received(0, CONN, "ALTER TABLE"), "{:?}", world.response(0, CONN));
    world.expect(0, CONN, &[("insert into m values (-1, '')", "INSERT 0 1")]);
}

#[test]
fn deleted_rows_of_an_idle_cold_table_free_their_files() {
    let mut session = Session::new();
    session.load();
    session.world.run(Duration::from_secs(3));
    change_limits(&mut session.world, |limits| {
        (limits.cold.flush_at, limits.cold.write_buffer) = (1 << 20, 4 << 20);
    });
    let file_bytes = |world: &World| -> u64 {
        world.state(0, |s| {
            s.replicas.shard.as_ref().unwrap().store.cold_files().map(|f| f.bytes()).sum()
        })
    };
    let loaded = file_bytes(&session.world);
    session.expect("delete from t where id % 4 > 0", "DELETE 450");
    session.world.run(Duration::from_secs(40));
    assert!(file_bytes(&session.world) < loaded, "{} of {loaded}", file_bytes(&session.world));
}

#[test]
fn an_instance_is_not_ready_until_it_has_replayed_its_log() {
    let mut world = with_small_disk();
    world.nodes[0].disk.capacity = None;
    world.expect(0, CONN, &[("insert into m select generate_series(1, 50000)", "INSERT 0 50000")]);
    world.kill(0);
    world.start(0);
    while !world.state(0, State::is_ready) {
        world.step();
    }
    let rows = |state: &State| {
        let store = &state.replicas.shard.as_ref().unwrap().store;
        store.tables().map(|table| store.table_keys(table.id)).max()
    };
    assert_eq!(world.state(0, rows), Some(50_000));
}

#[test]
fn the_publication_of_a_live_copy_needs_no_replica_identity() {
    let mut session = Session::new();
    session.expect("create table log (v int); insert into log values (1)", "INSERT 0 1");
    let publish = |name, options| format!("create publication {name} for all tables {options}");
    session.expect(&publish("live", "with (publish_schema = true)"), "CREATE PUBLICATION");
    session.expect("update log set v = 2", "UPDATE 1");
    session.expect(&publish("rows", ""), "CREATE PUBLICATION");
    session.expect("update log set v = 3", "ERROR 55000");
}

#[test]
fn dropping_a_column_needs_no_memory_and_an_update_frees_its_values() {
    let mut world = with_small_disk();
    world.nodes[0].disk.capacity = None;
    change_limits(&mut world, |limits| limits.memory = 4 << 20);
    world.expect(0, CONN, &[("alter table m add n int", "ALTER TABLE")]);
    fill(&mut world, "53200");
    world.expect(0, CONN, &[("alter table m drop n", "ALTER TABLE")]);
    world.expect(0, CONN, &[("alter table m drop v, add v text", "ALTER TABLE")]);
    world.expect(0, CONN, &[("select m::text from m where id = 1", "(1,)")]);
    change_limits(&mut world, |limits| limits.memory = 64 << 20);
    let bytes = |state: &State| state.replicas.shard.as_ref().unwrap().store.bytes();
    let before = world.state(0, bytes);
    world.expect(0, CONN, &[("update m set v = ''", "UPDATE")]);
    world.run(Duration::from_secs(5));
    assert!(world.state(0, bytes) < before / 2, "{} of {before}", world.state(0, bytes));
}
