//! Tests of cold tables on replicas that fall behind, and on full and damaged disks.

use super::cold_tables::{LOADED, OTHER, TOTALS, change_limits, statistics};
use super::golden::Session;
use super::*;
use basalt_core::internals::cold::admission;
use basalt_core::internals::disk_space;

/// Returns a session on the leader of three replicas that take snapshots often and hold the table
/// `t`.
pub(super) fn loaded_replica_set() -> Session {
    let mut world = three_instances();
    change_limits(&mut world, |limits| limits.log_before_snapshot = 8 << 10);
    if world.leaders(GroupId(1)) != [0] {
        world.transfer_leadership(GroupId(1), 0);
    }
    let mut session = Session::in_world(world);
    session.load();
    session
}

pub(super) fn cold_paths(world: &World, at: usize) -> Vec<String> {
    world.nodes[at].disk.paths().into_iter().filter(|path| path.starts_with("cold/")).collect()
}

/// Flips the first byte of a data block in every cold file of node `at`.
pub(super) fn damage_files(world: &mut World, at: usize) {
    for path in cold_paths(world, at) {
        world.nodes[at].disk.file(&path)[6] ^= 1;
    }
}

#[test]
fn wiped_follower_fetches_the_files() {
    let mut session = loaded_replica_set();
    session.world.kill(2);
    session.world.nodes[2].disk = ModelDisk::default();
    session.world.nodes[2].config.peers.retain(|peer| peer != "i3:3301");
    session.world.start(2);
    session.world.run(Duration::from_secs(8));
    let (leader, fetched) = (cold_paths(&session.world, 0), cold_paths(&session.world, 2));
    assert!(fetched.iter().any(|path| leader.contains(path)), "{fetched:?}");
    session.world.transfer_leadership(GroupId(1), 2);
    session.expect(TOTALS, LOADED);
    session.world.check_stores();
}

#[test]
fn damaged_leader_steps_down_and_is_repaired() {
    let mut session = loaded_replica_set();
    damage_files(&mut session.world, 0);
    session.expect(TOTALS, "ERROR XX001");
    session.world.run(Duration::from_secs(5));
    session.expect(TOTALS, LOADED);
    let repaired = statistics(&session.world, 0);
    assert_eq!((repaired.repairs, repaired.damaged_files), (1, 0));
    assert_eq!(session.world.state(0, |s| s.env.instance_id()), InstanceId(1));
    session.world.kill(0);
    session.world.start(0);
    session.world.run(Duration::from_secs(2));
    if session.world.leaders(GroupId(1)) != [0] {
        session.world.transfer_leadership(GroupId(1), 0);
    }
    let mut session = Session::in_world(session.world);
    session.expect(TOTALS, LOADED);
    session.world.check_stores();
}

#[test]
fn sole_damaged_replica_reports_errors_and_serves_other_tables() {
    let mut session = Session::new();
    session.load();
    session.expect("create table m (id int primary key); insert into m values (1)", "INSERT 0 1");
    damage_files(&mut session.world, 0);
    session.expect(TOTALS, "ERROR XX001");
    session.expect("select damaged_files > 0 from basalt_stat_cold_storage", "\nt\n");
    session.world.run(Duration::from_secs(3));
    session.expect("insert into m values (2)", "INSERT 0 1");
    session.expect("drop table t", "DROP TABLE");
    session.world.run(Duration::from_secs(5));
    assert_eq!(cold_paths(&session.world, 0), [""; 0]);
}

#[test]
fn compaction_resumes_after_a_transient_read_error() {
    let mut session = Session::new();
    session.load();
    damage_files(&mut session.world, 0);
    session.expect(TOTALS, "ERROR XX001");
    // Flipping the same bits again restores the files.
    damage_files(&mut session.world, 0);
    session.expect("delete from t", "DELETE 600");
    session.world.run(Duration::from_secs(5));
    assert_eq!(cold_paths(&session.world, 0), [""; 0]);
}

/// A write that a deposed leader has applied must leave no trace in the files or in an index.
#[test]
fn uncommitted_writes_are_rolled_back_across_flushes() {
    let mut session = loaded_replica_set();
    let world = &mut session.world;
    change_limits(world, |limits| limits.cold.flush_at = 1);
    world.connect(0, OTHER);
    world.nodes[0].unreachable = vec![1, 2];
    let swap = "delete from t where id = 2; update t set v = 2, note = md5('2') where id = 1";
    world.query(0, OTHER, swap);
    world.run(Duration::from_secs(3));
    world.nodes[0].unreachable.clear();
    world.run(Duration::from_secs(2));
    if world.leaders(GroupId(1)) != [0] {
        world.transfer_leadership(GroupId(1), 0);
    }
    session.expect("select 'id' || id from t where v = 2", "id2\nSELECT 1");
    session.expect("select 'id' || id from t where note = md5('1')", "id1\nSELECT 1");
    session.expect(TOTALS, LOADED);
    session.world.check_stores();
}

#[test]
fn full_disk_refuses_rows_until_some_are_deleted() {
    let mut session = Session::new();
    change_limits(&mut session.world, |limits| limits.log_before_snapshot = 8 << 10);
    session.load();
    session.world.run(Duration::from_secs(5));
    let disk = &mut session.world.nodes[0].disk;
    let used: usize = disk.paths().iter().map(|path| disk.file(path).len()).sum();
    let reserve =
        session.world.state(0, |state| disk_space::disk_reserve(&state.env, &state.replicas));
    session.world.nodes[0].disk.capacity = Some(used as u64 + reserve - (8 << 10));
    session.world.run(Duration::from_secs(1));
    session.expect("insert into t values (0, 0, '')", "ERROR 53100");
    let caught = "do $$ begin insert into t values (0, 0, '');
                  exception when disk_full then raise notice 'caught'; end $$";
    session.expect(caught, "NOTICE caught");
    session.expect("select is_disk_low from basalt_stat_cold_storage", "\nt\n");
    session.expect(TOTALS, LOADED);
    session.expect("create table m (id int primary key); insert into m values (1)", "INSERT 0 1");
    session.expect("delete from t where id > 10", "DELETE 590");
    session.world.run(Duration::from_secs(10));
    session.expect("insert into t values (0, 0, '')", "INSERT 0 1");
    session.world.check_stores();
}

#[test]
fn full_disk_reclaims_the_space_of_a_few_rows() {
    let mut session = Session::new();
    session.load();
    session.world.run(Duration::from_secs(3));
    let file_bytes = |world: &World| -> u64 {
        world.state(0, |s| {
            s.replicas.shard.as_ref().unwrap().store.cold_files().map(|f| f.bytes()).sum()
        })
    };
    let loaded = file_bytes(&session.world);
    let disk = &mut session.world.nodes[0].disk;
    let used: usize = disk.paths().iter().map(|path| disk.file(path).len()).sum();
    let reserve =
        session.world.state(0, |state| disk_space::disk_reserve(&state.env, &state.replicas));
    session.world.nodes[0].disk.capacity = Some(used as u64 + reserve - (200 << 10));
    session.expect("delete from t where id % 12 = 0", "DELETE 50");
    session.world.run(Duration::from_secs(5));
    assert!(file_bytes(&session.world) < loaded, "{} of {loaded}", file_bytes(&session.world));
    session.world.check_stores();
}

/// The operating system's cache can serve some reads while the disk hangs.
#[test]
fn leader_steps_down_if_a_read_hangs_while_others_complete() {
    let mut session = loaded_replica_set();
    change_limits(&mut session.world, |limits| limits.cold.cache = 0);
    session.world.run(Duration::from_secs(3));
    session.world.connect(0, OTHER);
    session.world.nodes[0].hung_reads = 1;
    session.world.query(0, OTHER, "select v from t where id = 1");
    session.world.run(Duration::from_millis(10));
    let has_stepped_down = (0..50).any(|_| {
        session.expect("select v from t where id = 500", "\n500\n");
        session.world.run(Duration::from_millis(100));
        session.world.leaders(GroupId(1)) != [0]
    });
    assert!(has_stepped_down);
}

/// The allocator returns the memory of a flush to the operating system only after a delay.
#[test]
fn write_waits_for_the_memory_that_a_flush_has_freed() {
    let mut session = Session::new();
    session.load();
    change_limits(&mut session.world, |limits| limits.cold.flush_at = 1);
    session.world.connect(0, OTHER);
    session.expect("insert into t values (0, 0, '')", "INSERT 0 1");
    let world = &mut session.world;
    world.run(Duration::from_millis(200));
    let set_resident = |world: &World, resident| {
        let mut state = world.nodes[0].instance.as_ref().unwrap().state().borrow_mut();
        state.memory.set_resident_bytes(resident);
    };
    change_limits(world, |limits| limits.memory = 1 << 30);
    set_resident(world, 2 << 30);
    world.query(0, OTHER, "insert into t values (-1, 0, 'late')");
    world.run(Duration::from_millis(200));
    assert_eq!(world.response(0, OTHER), None);
    set_resident(world, 0);
    world.run(Duration::from_millis(200));
    assert!(world.received(0, OTHER, "INSERT 0 1"));
}

/// Asserts that node 0, a former leader, has emptied its write buffers and applied the whole log.
fn assert_former_leader_follows(world: &World) {
    let applied = |at| world.state(at, |s| s.replicas.shard.as_ref().unwrap().applied);
    assert!(!world.state(0, |state| admission::are_cold_buffers_full(&state.env, &state.replicas)));
    assert_eq!(applied(0), applied(1));
    world.check_stores();
}

/// The other replicas commit entries that a leader with a stalled disk can neither apply nor flush.
#[test]
fn former_leader_applies_the_entries_that_fill_its_buffers() {
    let mut session = loaded_replica_set();
    change_limits(&mut session.world, |limits| limits.cold.write_buffer = 32 << 10);
    let write_time = std::mem::replace(&mut session.world.nodes[0].write_time, 2_000 * MS);
    let rows = "select -g, 0, repeat('x', 200) || g from generate_series(1, 300) g";
    session.expect(&format!("insert into t {rows}"), "INSERT 0 300");
    let world = &mut session.world;
    world.transfer_leadership(GroupId(1), 1);
    assert!(world.state(0, |state| admission::are_cold_buffers_full(&state.env, &state.replicas)));
    world.nodes[0].write_time = write_time;
    world.run(Duration::from_secs(10));
    assert_former_leader_follows(world);
}

/// A write copies the cached row that it replaces to the write buffer, where a rollback leaves it.
#[test]
fn former_leader_evicts_the_rows_under_its_rolled_back_writes() {
    let mut session = loaded_replica_set();
    change_limits(&mut session.world, |limits| {
        (limits.cold.write_buffer, limits.cold.cache) = (32 << 10, 64 << 20)
    });
    session.world.connect(0, OTHER);
    session.expect(TOTALS, LOADED);
    let world = &mut session.world;
    world.nodes[0].unreachable = vec![1, 2];
    world.query(0, OTHER, "delete from t where id <= 400");
    world.run(Duration::from_millis(50));
    assert!(world.state(0, |state| admission::are_cold_buffers_full(&state.env, &state.replicas)));
    world.run(Duration::from_secs(3));
    world.nodes[0].unreachable.clear();
    world.run(Duration::from_secs(5));
    assert_former_leader_follows(world);
}

/// A follower that cannot flush stops accepting entries, but its repair needs those up to the
/// leader's snapshot.
#[test]
fn damaged_follower_with_a_full_log_is_repaired() {
    let change_damaged = |world: &World, change: fn(&mut State)| {
        change(&mut world.nodes[0].instance.as_ref().unwrap().state().borrow_mut());
    };
    let mut session = loaded_replica_set();
    session.expect("create table m (note text)", "CREATE TABLE");
    change_damaged(&session.world, |state| state.replication.delay_repair(Mono::NEVER));
    damage_files(&mut session.world, 0);
    session.expect(TOTALS, "ERROR XX001");
    let world = &mut session.world;
    world.transfer_leadership(GroupId(1), 1);
    // The leader retains its log, so Raft does not offer a snapshot.
    change_limits(world, |limits| limits.log_before_snapshot = 128 << 20);
    change_damaged(world, |state| {
        state.env.config.limits.log_before_snapshot = 8 << 10;
        state.env.config.limits.cold.write_buffer = 1;
        state.cold.delay_flush(Mono::NEVER);
    });
    world.connect(1, OTHER);
    world.expect(1, OTHER, &[("insert into t values (0, 0, '')", "INSERT 0 1")]);
    world.expect(1, OTHER, &[("insert into m values (repeat('x', 1000000))", "INSERT 0 1"); 7]);
    assert!(world.state(0, |state| state.refuses_entries(GroupId(1), false)));
    change_damaged(world, |state| state.replication.delay_repair(Mono::default()));
    world.run(Duration::from_secs(10));
    assert_eq!(statistics(world, 0).damaged_files, 0);
}

/// The feed cannot read the rows that an entry replaces, so the entries that the replica has
/// speculated as the leader are never applied. Its repair must not wait for them.
#[test]
fn damaged_former_leader_with_unapplied_entries_is_repaired() {
    let delay_repair = |world: &World, until| {
        let instance = world.nodes[0].instance.as_ref().unwrap();
        instance.state().borrow_mut().replication.delay_repair(until);
    };
    let mut session = loaded_replica_set();
    session.expect("select pg_create_logical_replication_slot('s', 'test_decoding')", "SELECT 1");
    let world = &mut session.world;
    change_limits(world, |limits| limits.cold.cache = 0);
    world.transfer_leadership(GroupId(1), 1);
    delay_repair(world, Mono::NEVER);
    damage_files(world, 0);
    world.connect(1, OTHER);
    world.expect(1, OTHER, &[("delete from t", "DELETE 600")]);
    world.transfer_leadership(GroupId(1), 0);
    assert!(world.state(0, |s| s.replicas.shard.as_ref().unwrap().has_speculative_entries()));
    delay_repair(world, Mono::default());
    world.run(Duration::from_secs(10));
    let repaired = statistics(world, 0);
    assert_eq!((repaired.repairs, repaired.damaged_files), (1, 0));
    world.check_stores();
}
