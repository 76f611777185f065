//! Tests of Raft snapshots: failed writes, transfer to followers, fallback to the older snapshot,
//! and WAL retention.

use basalt_base::Timestamp;
use basalt_shard::ShardPosition;
use basalt_storage::Store;
use basalt_storage::wal::Wal;
use basalt_types::RowWrite;

use super::*;
use crate::replication::snapshot::state::Staged;
use crate::rpc::message::{SnapshotChunk, SnapshotPull};

const CONN: ConnId = ConnId(7);

/// Returns one instance with a table of one row and a client on [`CONN`].
fn one_that_snapshots_often() -> World {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(2));
    world.connect(0, CONN);
    assert!(world.says(0, CONN, "create table t (id int primary key, v int)", "CREATE TABLE"));
    assert!(world.says(0, CONN, "insert into t values (1, 1)", "INSERT 0 1"));
    world
}

/// Makes node 0 attempt a snapshot after every write. The attempts fail if `disk_full`.
fn no_room(world: &mut World, no_room: bool) {
    world.nodes[0].no_room = no_room;
    let me = world.nodes[0].instance.as_ref().unwrap().state.clone();
    me.borrow_mut().config.limits.log_before_snapshot = 1;
}

#[test]
fn a_snapshot_that_fails_is_tried_again_after_a_pause_and_holds_nothing_back() {
    let mut world = one_that_snapshots_often();
    let written = |w: &World| w.state(0, |s| s.counting.metrics.snapshots_written);
    no_room(&mut world, true);
    let before = written(&world);
    for _ in 0..5 {
        assert!(world.says(0, CONN, "update t set v = v + 1", "UPDATE 1"));
    }
    let refused = world.nodes[0].refused.clone();
    // Each of the two groups retries at most once per second.
    assert!((4..=12).contains(&refused.len()), "{} attempts in five seconds", refused.len());
    let second = |k: usize| refused[k + 2] - refused[k] >= 1_000 * MS;
    assert!((0..refused.len() - 2).all(second), "{refused:?}");
    assert_eq!(written(&world), before);
    let kept = world.kept(0);
    assert_eq!((kept.holds, kept.superseded, kept.snapshots_under_way), (0, 0, 0));
    no_room(&mut world, false);
    world.run(Duration::from_secs(2));
    assert!(written(&world) > before, "a snapshot should succeed once space is free");
}

/// Sends node 0 a request for one chunk of its latest snapshot, as a follower would.
fn ask_chunk(world: &mut World, group: GroupId, chunk: u32) {
    let cluster = world.state(0, State::cluster_tag);
    let index = world.state(0, |s| s.group(group).unwrap().node().snapshot().index);
    let body = Body::SnapshotPull(SnapshotPull { group, index, chunk, count: 1 });
    let event = Event::Peer { from: PeerAddr::new("x:1"), msg: Msg { cluster, body } };
    world.push(0, MS, Happening::Event(Box::new(event)));
}

fn pull(world: &mut World, group: GroupId, chunk: u32) {
    ask_chunk(world, group, chunk);
    world.run(Duration::from_millis(50));
}

#[test]
fn the_file_of_a_snapshot_is_closed_when_it_is_sent_and_when_nobody_asks_for_more() {
    let mut world = one_that_snapshots_often();
    no_room(&mut world, false);
    assert!(world.says(0, CONN, "update t set v = v + 1", "UPDATE 1"));
    world.nodes[0]
        .instance
        .as_ref()
        .unwrap()
        .state
        .borrow_mut()
        .config
        .limits
        .log_before_snapshot = 1 << 30;
    world.run(Duration::from_secs(1));
    let group = GroupId(1);
    let pull = |world: &mut World, chunk: u32| {
        pull(world, group, chunk);
        (world.kept(0).snapshot_readers, world.nodes[0].disk.open_files())
    };
    let files = world.nodes[0].disk.open_files();
    // The snapshot has three chunks: the header, the single row and the end marker.
    assert_eq!(pull(&mut world, 0), (1, files + 1));
    assert_eq!(pull(&mut world, 1), (1, files + 1));
    assert_eq!(pull(&mut world, 2), (0, files));
    // A receiver requests an earlier chunk and then goes silent.
    assert_eq!(pull(&mut world, 1), (1, files + 1));
    assert_eq!(pull(&mut world, 0), (1, files + 1));
    world.run(Duration::from_secs(4));
    assert_eq!(world.kept(0).snapshot_readers, 1);
    world.run(Duration::from_secs(2));
    assert_eq!((world.kept(0).snapshot_readers, world.nodes[0].disk.open_files()), (0, files));
}

/// Returns the path of replica set 1's snapshot at `index`.
fn path_of(index: LogIndex) -> String {
    format!("snap/{:016x}/{:016x}", 1, index.0)
}

#[test]
fn who_asks_late_or_twice_has_nothing_read_again() {
    let mut world = one_that_snapshots_often();
    let rows: Vec<String> = (2..100).map(|id| format!("({id}, 1)")).collect();
    let insert = format!("insert into t values {}", rows.join(", "));
    assert!(world.says(0, CONN, &insert, "INSERT 0 98"));
    take(&world, 0, 64);
    world.run(Duration::from_secs(1));
    let group = GroupId(1);
    let files = world.nodes[0].disk.open_files();
    (0..30).for_each(|chunk| pull(&mut world, group, chunk));
    world.run(Duration::from_secs(6));
    assert_eq!((world.kept(0).snapshot_readers, world.nodes[0].disk.open_files()), (0, files));
    let path = path_of(world.state(0, |s| s.group(group).unwrap().node().snapshot().index));
    world.nodes[0].disk.spoil(&path, 0);
    // Two simultaneous requests open the file once and read from that chunk, not from the
    // unreadable start.
    let before = world.now;
    ask_chunk(&mut world, group, 30);
    ask_chunk(&mut world, group, 30);
    while world.now < before + 2 * MS {
        world.run(Duration::from_micros(5));
        assert!(world.nodes[0].disk.open_files() <= files + 1);
    }
    assert_eq!(world.kept(0).snapshot_readers, 1);
    assert_eq!(world.state(0, |s| s.counting.metrics.snapshots_unreadable), 0);
    pull(&mut world, group, 0);
    assert_eq!(world.state(0, |s| s.counting.metrics.snapshots_unreadable), 1);
}

/// Starts a snapshot of replica set 1 on node `at`, with chunks of `chunk` bytes.
fn take(world: &World, at: usize, chunk: usize) {
    let me = world.nodes[at].instance.as_ref().unwrap().state.clone();
    me.borrow_mut().config.limits.snapshot_chunk = chunk;
    let spawner = me.borrow().spawner.clone();
    spawner.spawn(create::take(me, GroupId(1)));
}

/// Returns three instances and two node indexes: the replica set leader, which has a snapshot of
/// all rows in many small chunks, and a killed follower that needs the snapshot.
fn three_with_one_far_behind() -> (World, usize, usize) {
    let mut world = three();
    let leader = world.leaders(GroupId(1))[0];
    let away = (0..3).find(|at| *at != leader && world.leaders(GroupId::RING) != [*at]).unwrap();
    world.connect(leader, CONN);
    assert!(world.says(leader, CONN, "create table t (id int primary key)", "CREATE TABLE"));
    for _ in 0..2 {
        assert!(world.says(leader, CONN, "create index on t (id)", "CREATE INDEX"));
    }
    for from in 0..3 {
        let rows: Vec<String> = (0..100).map(|id| format!("({})", from * 100 + id)).collect();
        let sql = format!("insert into t values {}", rows.join(", "));
        assert!(world.says(leader, CONN, &sql, "INSERT 0 100"));
    }
    world.kill(away);
    world.run(Duration::from_secs(1));
    assert!(world.says(leader, CONN, "insert into t values (1000)", "INSERT 0 1"));
    take(&world, leader, 64);
    world.run(Duration::from_secs(2));
    (world, leader, away)
}

fn applied(world: &World, at: usize) -> LogIndex {
    world.state(at, |s| s.shard.as_ref().unwrap().applied)
}

fn newest(world: &World, at: usize) -> LogIndex {
    world.state(at, |s| s.group(GroupId(1)).unwrap().node().snapshot().index)
}

fn is_fetching(world: &World, at: usize) -> bool {
    world.state(at, |s| s.snapshots.fetching.contains_key(&GroupId(1)))
}

/// The rows arrive quickly, but building their indexes takes longer than the leader's timeout for
/// an idle snapshot receiver.
#[test]
fn a_follower_that_fills_its_indexes_is_waited_for() {
    let (mut world, leader, away) = three_with_one_far_behind();
    let index = newest(&world, leader);
    world.nodes[away].config.limits.slice_rows = 1;
    world.start(away);
    for readers in [1, 0] {
        while world.kept(leader).snapshot_readers != readers {
            world.run(Duration::from_micros(100));
        }
    }
    world.turn_time = 50 * MS;
    // The leader would compact its log here if it had forgotten the receiver.
    for id in 2_000..2_003 {
        world.run(Duration::from_secs(2));
        assert!(is_fetching(&world, away));
        assert!(world.says(leader, CONN, &format!("insert into t values ({id})"), "INSERT 0 1"));
        take(&world, leader, 2_000);
    }
    world.turn_time = 0;
    world.run(Duration::from_secs(1));
    assert_eq!((newest(&world, away), applied(&world, away)), (index, applied(&world, leader)));
    world.check_stores();
}

#[test]
fn a_later_leader_does_not_wait_for_the_end_of_what_an_earlier_one_sends() {
    let (mut world, leader, away) = three_with_one_far_behind();
    let heir = 3 - leader - away;
    take(&world, heir, 64);
    world.run(Duration::from_secs(1));
    world.start(away);
    while !is_fetching(&world, away) {
        world.run(Duration::from_millis(1));
    }
    world.run(Duration::from_millis(50));
    let id = world.state(heir, |s| s.me());
    let me = world.nodes[leader].instance.as_ref().unwrap().state.clone();
    me.borrow_mut().group_mut(GroupId(1)).unwrap().transfer_leader(id);
    let before = world.now;
    while applied(&world, away) < applied(&world, heir) {
        world.run(Duration::from_millis(1));
    }
    let took = (world.now - before) / MS;
    assert_eq!(world.leaders(GroupId(1)), [heir]);
    assert!(took < 700, "{took} ms");
}

#[test]
fn files_that_no_start_needs_go_after_a_takeover_and_after_a_start() {
    let (mut world, leader, away) = three_with_one_far_behind();
    let files = |world: &World| {
        let mut paths = world.nodes[away].disk.paths();
        paths.retain(|path| path.starts_with("snap/0000000000000001/"));
        paths
    };
    // Have the follower take its own snapshot before it receives the leader's.
    world.nodes.iter_mut().for_each(|node| node.deaf = vec![away]);
    world.start(away);
    world.run(Duration::from_secs(1));
    take(&world, away, 2_000);
    world.run(Duration::from_secs(1));
    let own = path_of(newest(&world, away));
    assert!(files(&world).contains(&own));
    world.nodes.iter_mut().for_each(|node| node.deaf.clear());
    let fetched = newest(&world, leader);
    while newest(&world, away) < fetched {
        world.run(Duration::from_millis(10));
    }
    world.run(Duration::from_secs(1));
    assert_eq!(files(&world), [path_of(fetched)]);
    world.kill(away);
    world.nodes[away].disk.put(&own, vec![0; 100]);
    world.start(away);
    world.run(Duration::from_secs(1));
    assert_eq!(files(&world), [path_of(fetched)]);
}

#[test]
fn a_fetched_state_that_nobody_takes_over_is_freed_little_by_little() {
    let mut world = one_that_snapshots_often();
    let me = world.nodes[0].instance.as_ref().unwrap().state.clone();
    {
        let state = &mut *me.borrow_mut();
        let store = &state.shard.as_ref().unwrap().store;
        let (before, row) = (store.bytes(), store.writes().next().unwrap());
        let mut fetched = Store::new();
        fetched.create_table(store.table(row.table).unwrap().clone());
        let rows = (0..30_000_u32)
            .map(|id| RowWrite { key: id.to_be_bytes().to_vec().into(), ..row.clone() });
        fetched.apply(LogIndex(1), Timestamp(1), &rows.collect::<Vec<_>>());
        let staged = Staged::Shard(Box::new((fetched, ShardPosition::default())));
        state.snapshots.staged.insert(GroupId(1), (LogIndex(9_999), staged));
        state.drop_staged();
        let store = &state.shard.as_ref().unwrap().store;
        assert!(store.doomed() == 1 && store.bytes() > before + 30_000 * 10);
    }
    world.run(Duration::from_millis(1));
    assert_eq!(
        me.borrow().shard.as_ref().unwrap().store.doomed(),
        1,
        "should be freed incrementally"
    );
    world.run(Duration::from_secs(1));
    assert_eq!(me.borrow().shard.as_ref().unwrap().store.doomed(), 0);
}

#[test]
fn a_snapshot_that_is_fetched_is_not_swept_away_at_the_end_of_the_own_one() {
    let (mut world, leader, away) = three_with_one_far_behind();
    let newest = world.state(leader, |s| s.group(GroupId(1)).unwrap().last_index());
    world.start(away);
    while world.state(away, |s| s.phase) != Phase::Running {
        world.run(Duration::from_millis(1));
    }
    take(&world, away, 2_000);
    let part = format!("{}.part", path_of(self::newest(&world, leader)));
    let fetching = (0..300).any(|_| {
        world.run(Duration::from_millis(1));
        world.nodes[away].disk.paths().contains(&part)
    });
    assert!(fetching, "{:?}", world.nodes[away].disk.paths());
    // This is too short for the leader to offer the snapshot a second time.
    world.run(Duration::from_secs(3));
    assert_eq!(applied(&world, away), newest);
}

#[test]
fn a_damaged_snapshot_is_replaced_when_somebody_needs_it() {
    let (mut world, leader, away) = three_with_one_far_behind();
    let index = world.state(leader, |s| s.group(GroupId(1)).unwrap().node().snapshot().index);
    assert_eq!(applied(&world, leader), index, "the snapshot should cover the whole log");
    let name = format!("{:016x}", index.0);
    let disk = &mut world.nodes[leader].disk;
    let of_rows = |path: &String| path.contains(&format!("{:016x}/", 1)) && path.ends_with(&name);
    let path = disk.paths().into_iter().find(of_rows).unwrap();
    let file = disk.file(&path);
    let at = file.len() - 40;
    file[at] ^= 1;
    world.start(away);
    // The follower is notified immediately that the snapshot is unavailable, and is offered a new
    // one a second later.
    world.run(Duration::from_secs(4));
    assert!(applied(&world, away) > index);
    assert_eq!(applied(&world, away), applied(&world, leader));
    world.check_stores();
}

#[test]
fn a_snapshot_that_is_being_pulled_stays_while_newer_ones_are_taken() {
    let (mut world, leader, away) = three_with_one_far_behind();
    let index = world.state(leader, |s| s.group(GroupId(1)).unwrap().node().snapshot().index);
    let pulled = format!("{:016x}/{:016x}", 1, index.0);
    let is_there = |world: &World, at: usize, name: &str| {
        world.nodes[at].disk.paths().iter().any(|path| path.ends_with(name))
    };
    assert!(world.says(leader, CONN, "insert into t values (1001)", "INSERT 0 1"));
    world.start(away);
    while !is_there(&world, away, &format!("{pulled}.part")) {
        world.run(Duration::from_millis(1));
    }
    // A chunk is lost twice, and the leader takes two snapshots before the follower requests it
    // again.
    let silent = |world: &mut World, to: &[usize]| {
        world.nodes.iter_mut().for_each(|node| node.deaf = to.to_vec());
    };
    silent(&mut world, &[away]);
    take(&world, leader, 2_000);
    assert!(world.says(leader, CONN, "insert into t values (1002)", "INSERT 0 1"));
    take(&world, leader, 2_000);
    world.run(Duration::from_millis(100));
    silent(&mut world, &[]);
    assert_eq!(newest(&world, leader).0, index.0 + 2);
    assert!(is_there(&world, leader, &pulled), "{:?}", world.nodes[leader].disk.paths());
    // The original transfer must complete, sooner than a new snapshot could be offered.
    world.run(Duration::from_millis(1_500));
    assert_eq!(applied(&world, away), applied(&world, leader));
    assert_eq!(newest(&world, away), index);
    assert!(!is_there(&world, leader, &pulled), "the sent snapshot should be deleted");
}

#[test]
fn a_log_that_is_kept_for_somebody_makes_no_more_snapshots() {
    let (mut world, leader, away) = three_with_one_far_behind();
    let index = world.state(leader, |s| s.group(GroupId(1)).unwrap().node().snapshot().index);
    world.start(away);
    while receivers(&world, leader) == 0 {
        world.run(Duration::from_millis(1));
    }
    world.nodes.iter_mut().for_each(|node| node.deaf = vec![away]);
    let bytes =
        |world: &World| world.state(leader, |s| s.group(GroupId(1)).unwrap().node().log_bytes());
    let insert = |world: &mut World, from: usize| {
        let rows: Vec<String> = (from..from + 100).map(|id| format!("({id})")).collect();
        let sql = format!("insert into t values {}", rows.join(", "));
        assert!(world.says(leader, CONN, &sql, "INSERT 0 100"));
    };
    let before = bytes(&world);
    insert(&mut world, 2_000);
    let one = (bytes(&world) - before) as u64;
    let me = world.nodes[leader].instance.as_ref().unwrap().state.clone();
    me.borrow_mut().config.limits.log_before_snapshot = 5 * one / 2;
    let written = |world: &World| world.state(leader, |s| s.counting.metrics.snapshots_written);
    let before = written(&world);
    (1..4).for_each(|k| insert(&mut world, 2_000 + k * 100));
    assert!(bytes(&world) as u64 > 3 * one, "the whole log should be retained");
    let first = world.state(leader, |s| s.group(GroupId(1)).unwrap().node().first_index());
    assert_eq!((receivers(&world, leader), first.0 <= index.0 + 1), (1, true));
    assert_eq!(written(&world) - before, 1, "only the third insert should trigger one");
}

#[test]
fn one_that_is_alone_keeps_its_log_on_disk_and_members_that_join_get_everything() {
    let mut world = World::new();
    world.add(3);
    world.run(Duration::from_secs(2));
    let limit = |world: &World, at: usize| {
        let me = world.nodes[at].instance.as_ref().unwrap().state.clone();
        me.borrow_mut().config.limits.log_before_snapshot = 20_000;
    };
    limit(&world, 0);
    world.connect(0, CONN);
    assert!(world.says(0, CONN, "create table t (id int primary key)", "CREATE TABLE"));
    let insert = |world: &mut World, from: usize| {
        let rows: Vec<String> = (from..from + 100).map(|id| format!("({id})")).collect();
        world.says(0, CONN, &format!("insert into t values {}", rows.join(", ")), "INSERT 0 100")
    };
    assert!((0..10).all(|k| insert(&mut world, k * 100)));
    world.run(Duration::from_secs(1));
    let log = |world: &World| {
        world.state(0, |state| {
            let node = state.group(GroupId(1)).unwrap().node();
            (node.first_index(), node.snapshot().index, node.log_bytes())
        })
    };
    // Entries are evicted from memory even though no snapshot covers them yet.
    let (first, snapshot, bytes) = log(&world);
    assert!(snapshot.0 > 0 && first > snapshot && bytes < 1_000, "{first} {snapshot} {bytes}");

    world.kill(0);
    world.start(0);
    world.run(Duration::from_secs(2));
    limit(&world, 0);
    world.connect(0, CONN);
    assert!(world.says(0, CONN, "select count(*) from t", "1000"));
    assert!(insert(&mut world, 1_000));

    world.add(3);
    world.add(3);
    world.run(Duration::from_secs(5));
    assert!(insert(&mut world, 1_100));
    world.run(Duration::from_secs(1));
    let rows = |at| world.state(at, |s| s.shard.as_ref().unwrap().store.state_hash());
    assert_eq!((world.voters(0, GroupId(1)).len(), rows(1), rows(2)), (3, rows(0), rows(0)));
}

/// Returns the paths of `group`'s snapshots on node 0, oldest first.
fn files(world: &World, group: GroupId) -> Vec<String> {
    let dir = format!("snap/{:016x}/", group.0);
    let mut paths = world.nodes[0].disk.paths();
    paths.retain(|path| path.starts_with(&dir));
    paths
}

fn flip_a_bit(world: &mut World, path: &str) {
    let file = world.nodes[0].disk.file(path);
    let at = file.len() / 2;
    file[at] ^= 1;
}

/// Returns one instance with fifteen rows and two snapshots of each group. The last four rows are
/// only in the log.
fn one_with_two_snapshots() -> World {
    let mut world = one_that_snapshots_often();
    no_room(&mut world, false);
    for id in 2..12 {
        assert!(world.says(0, CONN, &format!("insert into t values ({id}, 1)"), "INSERT 0 1"));
    }
    assert!(world.says(0, CONN, "create table u (id int primary key)", "CREATE TABLE"));
    world.run(Duration::from_secs(2));
    let me = world.nodes[0].instance.as_ref().unwrap().state.clone();
    me.borrow_mut().config.limits.log_before_snapshot = 1 << 20;
    for id in 12..16 {
        assert!(world.says(0, CONN, &format!("insert into t values ({id}, 1)"), "INSERT 0 1"));
    }
    for group in [GroupId::RING, GroupId(1)] {
        assert_eq!(files(&world, group).len(), 2, "of {group}");
    }
    world
}

fn start_again(world: &mut World) {
    world.kill(0);
    world.start(0);
    world.run(Duration::from_secs(3));
}

fn is_all_there(world: &mut World) -> bool {
    world.connect(0, CONN);
    world.says(0, CONN, "select count(*), sum(id) from t", "15120")
        && world.says(0, CONN, "select count(*) from u", "SELECT 1")
}

#[test]
fn a_start_from_the_older_snapshot_loses_nothing() {
    for group in [GroupId::RING, GroupId(1)] {
        let mut world = one_with_two_snapshots();
        let before = files(&world, group);
        flip_a_bit(&mut world, &before[1]);
        start_again(&mut world);
        assert_eq!(world.nodes[0].stopped, None, "{group}");
        assert!(is_all_there(&mut world), "{group}: {:?}", world.answer(0, CONN));
        world.check_stores();
        assert_eq!(world.state(0, |s| s.counting.metrics.snapshots_unreadable), 1);
        // A new snapshot has replaced the corrupt one, with the same older snapshot as its
        // fallback.
        let after = files(&world, group);
        assert_eq!((after.len(), &after[0]), (2, &before[0]), "{group}: {before:?} {after:?}");
        flip_a_bit(&mut world, &after[1]);
        start_again(&mut world);
        assert!(is_all_there(&mut world), "{group}: {:?}", world.answer(0, CONN));
        start_again(&mut world);
        assert_eq!(world.state(0, |s| s.counting.metrics.snapshots_unreadable), 0);
        assert!(is_all_there(&mut world), "{group}: {:?}", world.answer(0, CONN));
    }
}

#[test]
fn the_state_a_group_begins_with_backs_its_first_snapshot() {
    let mut world = one_that_snapshots_often();
    let me = world.nodes[0].instance.as_ref().unwrap().state.clone();
    for group in [GroupId::RING, GroupId(1)] {
        me.borrow().spawner.spawn(create::take(me.clone(), group));
    }
    drop(me);
    world.run(Duration::from_secs(1));
    for group in [GroupId::RING, GroupId(1)] {
        let taken = files(&world, group);
        assert_eq!(taken.len(), 1, "{group}");
        flip_a_bit(&mut world, &taken[0]);
    }
    start_again(&mut world);
    world.connect(0, CONN);
    assert!(world.says(0, CONN, "select v from t where id = 1", "SELECT 1"));
}

/// Inserts and deletes 40 rows, `statements` times. Returns the peak WAL size in bytes.
fn write_much(world: &mut World, statements: usize) -> u64 {
    let many: Vec<String> = (0..40).map(|id| format!("({}, 0)", id + 1_000)).collect();
    let mut most = 0;
    for _ in 0..statements {
        world.query(0, CONN, &format!("insert into t values {}", many.join(", ")));
        world.run(Duration::from_millis(20));
        assert!(world.said(0, CONN, "INSERT 0 40"), "{:?}", world.answer(0, CONN));
        world.query(0, CONN, "delete from t where id >= 1000");
        world.run(Duration::from_millis(20));
        most = most.max(world.kept(0).log_bytes);
    }
    most
}

#[test]
fn an_instance_whose_snapshots_are_both_damaged_says_so() {
    for group in [GroupId::RING, GroupId(1)] {
        let mut world = one_with_two_snapshots();
        write_much(&mut world, 120);
        assert!(world.says(0, CONN, "create table v (id int primary key)", "CREATE TABLE"));
        no_room(&mut world, false);
        assert!(world.says(0, CONN, "create table x (id int primary key)", "CREATE TABLE"));
        world.run(Duration::from_secs(2));
        write_much(&mut world, 120);
        for path in files(&world, group) {
            flip_a_bit(&mut world, &path);
        }
        start_again(&mut world);
        let stopped = &world.nodes[0].stopped;
        let told = matches!(stopped, Some(StopReason::Unusable(why)) if why.contains("snapshot"));
        assert!(told, "{group}: {stopped:?}");
    }
}

#[test]
fn the_log_that_is_kept_for_two_snapshots_is_bounded() {
    let mut world = one_that_snapshots_often();
    let me = world.nodes[0].instance.as_ref().unwrap().state.clone();
    let limit = 100 << 10;
    me.borrow_mut().config.limits.log_before_snapshot = limit;
    let segment = world.nodes[0].config.limits.wal_segment;
    let most = write_much(&mut world, 300);
    assert!(most > limit + 2 * segment, "the WAL never grew: {most}");
    // This is the bound documented for log compaction.
    assert!(most <= 3 * limit + 5 * segment, "{most}");
    // The ring was idle, but the WAL must still reach back to the older of its two snapshots.
    for group in [GroupId::RING, GroupId(1)] {
        let of_group = files(&world, group);
        assert_eq!(of_group.len(), 2, "{of_group:?}");
        flip_a_bit(&mut world, &of_group[1]);
    }
    start_again(&mut world);
    world.connect(0, CONN);
    assert!(
        world.says(0, CONN, "select count(*), sum(v) from t", "11"),
        "{:?}",
        world.answer(0, CONN)
    );
}

/// The number of logged bytes that triggers a snapshot.
const LOG_LIMIT: u64 = 100 << 10;

/// Returns one instance with one row and two snapshots of each group. The WAL after the older
/// snapshot spans more than one segment.
fn one_with_much_log_for_two_snapshots() -> World {
    let mut world = one_that_snapshots_often();
    let me = world.nodes[0].instance.as_ref().unwrap().state.clone();
    me.borrow_mut().config.limits.log_before_snapshot = LOG_LIMIT;
    write_much(&mut world, 250);
    for group in [GroupId::RING, GroupId(1)] {
        assert_eq!(files(&world, group).len(), 2, "of {group}");
    }
    world
}

/// Returns the WAL size, in bytes, above which the WAL is no longer retained for the fallback
/// snapshot.
fn bound_for_two(world: &World) -> u64 {
    3 * LOG_LIMIT + 3 * world.nodes[0].config.limits.wal_segment
}

#[test]
fn the_log_of_the_older_snapshot_is_kept_while_the_newest_is_known_to_be_damaged() {
    let mut world = one_with_much_log_for_two_snapshots();
    let rows = GroupId(1);
    world.nodes[0].no_room = true;
    let before = files(&world, rows);
    flip_a_bit(&mut world, &before[1]);
    pull(&mut world, rows, 1);
    assert_eq!(world.state(0, |s| s.counting.metrics.snapshots_unreadable), 1);
    while world.kept(0).log_bytes <= 2 * bound_for_two(&world) {
        write_much(&mut world, 1);
    }
    // The WAL is also retained after a restart from the older snapshot.
    world.nodes[0].config.limits.log_before_snapshot = LOG_LIMIT;
    for _ in 0..2 {
        start_again(&mut world);
        assert_eq!(world.nodes[0].stopped, None);
        // The corrupt snapshot was deleted to free space for its replacement.
        assert_eq!(files(&world, rows), before[..1]);
        world.connect(0, CONN);
        assert!(world.says(0, CONN, "select count(*), sum(v) from t", "11"));
    }
    // Once a new snapshot is written, the WAL shrinks to its usual bound.
    world.nodes[0].no_room = false;
    world.run(Duration::from_secs(3));
    let log = world.kept(0).log_bytes;
    assert!(log <= bound_for_two(&world), "{log}");
    start_again(&mut world);
    world.connect(0, CONN);
    assert!(world.says(0, CONN, "select count(*), sum(v) from t", "11"));
}

#[test]
fn the_log_of_the_older_snapshot_is_given_up_where_no_newer_one_comes() {
    let mut world = one_with_much_log_for_two_snapshots();
    world.nodes[0].no_room = true;
    let written = |w: &World| w.state(0, |s| s.counting.metrics.snapshots_written);
    let before = written(&world);
    let bound = bound_for_two(&world);
    let mut log = world.kept(0).log_bytes;
    let shrunk = (0..500).find(|_| {
        write_much(&mut world, 1);
        let was = std::mem::replace(&mut log, world.kept(0).log_bytes);
        log < was
    });
    assert!(shrunk.is_some() && log <= bound, "{log}");
    assert_eq!(written(&world), before);
    world.nodes[0].no_room = false;
    start_again(&mut world);
    world.connect(0, CONN);
    assert!(world.says(0, CONN, "select count(*), sum(v) from t", "11"));
}

#[test]
fn a_start_keeps_the_log_behind_the_older_snapshot() {
    for group in [GroupId::RING, GroupId(1)] {
        let mut world = one_with_much_log_for_two_snapshots();
        let log = world.kept(0).log_bytes;
        start_again(&mut world);
        assert!(world.kept(0).log_bytes >= log, "{} of {log}", world.kept(0).log_bytes);
        let newest = files(&world, group).remove(1);
        flip_a_bit(&mut world, &newest);
        start_again(&mut world);
        assert_eq!(world.nodes[0].stopped, None, "{group}");
        assert_eq!(world.state(0, |s| s.counting.metrics.snapshots_unreadable), 1);
        world.connect(0, CONN);
        assert!(world.says(0, CONN, "select count(*), sum(v) from t", "11"), "{group}");
    }
}

/// The instance crashes after the replacement for a corrupt snapshot is durable, but before the
/// corrupt file is deleted.
#[test]
fn a_start_between_two_snapshots_and_a_damaged_one_is_backed_by_the_sound_one() {
    let mut world = one_with_much_log_for_two_snapshots();
    // Snapshot the ring twice, so that only the replica set retains old WAL segments.
    let me = world.nodes[0].instance.as_ref().unwrap().state.clone();
    for table in ["u", "w"] {
        let create = format!("create table {table} (id int primary key)");
        assert!(world.says(0, CONN, &create, "CREATE TABLE"));
        me.borrow().spawner.spawn(create::take(me.clone(), GroupId::RING));
        world.run(Duration::from_secs(1));
    }
    drop(me);
    let rows = GroupId(1);
    let before = files(&world, rows);
    let log = world.kept(0).log_bytes;
    flip_a_bit(&mut world, &before[1]);
    world.kill(0);
    world.start(0);
    let is_marked = |s: &State| {
        let is_durable = |wal: &Wal| wal.durable() == wal.last_lsn();
        s.counting.metrics.snapshots_written > 0 && s.durability.wal().is_some_and(is_durable)
    };
    while !world.state(0, is_marked) {
        world.run(Duration::from_micros(50));
    }
    let after = files(&world, rows);
    assert_eq!((after.len(), &after[..2]), (3, &before[..]), "{after:?}");
    start_again(&mut world);
    assert_eq!(world.state(0, |s| s.counting.metrics.snapshots_unreadable), 0);
    assert!(world.kept(0).log_bytes >= log, "{} of {log}", world.kept(0).log_bytes);
    flip_a_bit(&mut world, &after[2]);
    start_again(&mut world);
    assert_eq!(world.nodes[0].stopped, None);
    world.connect(0, CONN);
    assert!(world.says(0, CONN, "select count(*), sum(v) from t", "11"));
}

/// Returns three instances and the indexes of the leader and of a follower that has just restarted.
/// The follower has missed enough writes to need a snapshot of the replica set.
fn one_needs_a_snapshot() -> (World, usize, usize) {
    let mut world = three();
    let leader = world.leaders(GroupId(1))[0];
    let away = (leader + 1) % 3;
    world.connect(leader, CONN);
    assert!(world.says(leader, CONN, "create table t (id int primary key, v int)", "CREATE"));
    assert!(world.says(leader, CONN, "insert into t values (1, 1)", "INSERT 0 1"));
    world.kill(away);
    let me = world.nodes[leader].instance.as_ref().unwrap().state.clone();
    me.borrow_mut().config.limits.log_before_snapshot = 1;
    for _ in 0..4 {
        assert!(world.says(leader, CONN, "update t set v = v + 1", "UPDATE 1"));
        world.run(Duration::from_millis(200));
    }
    me.borrow_mut().config.limits.log_before_snapshot = 1 << 30;
    world.run(Duration::from_millis(200));
    world.start(away);
    (world, leader, away)
}

fn receivers(world: &World, leader: usize) -> usize {
    world.state(leader, |s| s.shard.as_ref().unwrap().group.node().snapshot_receivers().count())
}

/// Runs for `time` and returns whether the follower has reached the leader's applied index.
fn has_all_within(world: &mut World, (leader, away): (usize, usize), time: Duration) -> bool {
    world.run(time);
    let applied = |at: usize| world.state(at, |s| s.shard.as_ref().unwrap().applied);
    applied(away) == applied(leader)
}

#[test]
fn a_follower_whose_word_of_its_snapshot_is_lost_gets_the_rest_soon() {
    let (mut world, leader, away) = one_needs_a_snapshot();
    let snapshot = world.state(leader, |s| s.group(GroupId(1)).unwrap().node().snapshot().index);
    let has_it = |world: &World| {
        world.state(away, |s| s.shard.as_ref().is_some_and(|shard| shard.applied >= snapshot))
    };
    while !has_it(&world) {
        world.run(Duration::from_micros(50));
    }
    world.nodes[away].deaf = vec![leader];
    world.run(Duration::from_millis(10));
    world.nodes[away].deaf.clear();
    assert_eq!(receivers(&world, leader), 1, "the acknowledgment should be lost");
    assert!(world.says(leader, CONN, "update t set v = v + 1", "UPDATE 1"));
    assert!(has_all_within(&mut world, (leader, away), Duration::from_millis(100)));
}

#[test]
fn a_follower_that_did_not_get_the_offer_of_a_snapshot_gets_another_soon() {
    let mut lost = 0;
    for delay in 1..20 {
        let (mut world, leader, away) = one_needs_a_snapshot();
        world.run(Duration::from_millis(delay));
        world.nodes[leader].deaf = vec![away];
        let before = receivers(&world, leader);
        world.run(Duration::from_millis(3));
        world.nodes[leader].deaf.clear();
        if before == 0 && receivers(&world, leader) == 1 {
            lost += 1;
            assert!(has_all_within(&mut world, (leader, away), Duration::from_millis(1_500)));
        }
    }
    assert!(lost > 0, "no offer was lost");
}

/// The next WAL segment is preallocated long before it is needed, so a failed allocation can be
/// retried.
#[test]
fn no_room_for_the_next_file_of_the_log_stops_nobody_yet() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(1));
    world.kill(0);
    world.nodes[0].no_room_for_log = true;
    world.start(0);
    world.run(Duration::from_secs(2));
    assert_eq!(world.nodes[0].stopped, None);
    world.connect(0, ConnId(50));
    assert!(world.says(0, ConnId(50), "create table room (id int primary key)", "CREATE TABLE"));
    // A segment holds about 120 of these inserts.
    for id in 0..200 {
        world.nodes[0].no_room_for_log = id < 80;
        let insert = format!("insert into room values ({id})");
        assert!(world.says(0, ConnId(50), &insert, "INSERT 0 1"), "{id}");
    }
    assert!(world.says(0, ConnId(50), "select count(*) from room", "200"));
}

#[test]
fn writes_wait_while_the_log_has_no_room_and_not_for_ever() {
    for has_room_again in [true, false] {
        let mut world = one_that_snapshots_often();
        world.nodes[0].no_room_for_log = true;
        // Fill the rest of the current segment and the preallocated one.
        let answered = (2..500).find(|id| {
            let insert = format!("insert into t values ({id}, 1)");
            world.query(0, CONN, &insert);
            world.run(Duration::from_millis(100));
            !world.said(0, CONN, "INSERT 0 1")
        });
        assert!(answered.is_some());
        world.run(Duration::from_secs(4));
        assert_eq!((world.nodes[0].stopped.clone(), world.said(0, CONN, "INSERT")), (None, false));
        world.nodes[0].no_room_for_log = !has_room_again;
        world.run(Duration::from_secs(2));
        let stopped = &world.nodes[0].stopped;
        let has_failed = matches!(stopped, Some(StopReason::DiskFailed(_)));
        assert_eq!(
            (has_failed, world.said(0, CONN, "INSERT 0 1")),
            (!has_room_again, has_room_again)
        );
    }
}

#[test]
fn a_round_trip_brings_several_chunks() {
    let (mut world, leader, away) = three_with_one_far_behind();
    world.start(away);
    while !is_fetching(&world, away) {
        world.run(Duration::from_millis(1));
    }
    let mut most = 0;
    while is_fetching(&world, away) {
        let early = |s: &State| s.snapshots.fetching[&GroupId(1)].early.len();
        most = most.max(world.state(away, early));
        world.run(Duration::from_micros(100));
    }
    assert!((4..8).contains(&most), "{most} chunks waited for the disk");
    world.run(Duration::from_secs(1));
    assert_eq!(applied(&world, away), applied(&world, leader));
}

#[test]
fn the_end_of_another_members_file_does_not_end_a_fetch() {
    let (mut world, leader, away) = three_with_one_far_behind();
    let (group, index) = (GroupId(1), newest(&world, leader));
    let from = PeerAddr::new(world.nodes[3 - leader - away].config.address.as_str());
    let cluster = world.state(leader, State::cluster_tag);
    world.start(away);
    while !is_fetching(&world, away) {
        world.run(Duration::from_micros(500));
    }
    while is_fetching(&world, away) {
        let end = SnapshotChunk { group, index, chunk: 20, last: true, data: Bytes::new() };
        let msg = Msg { cluster, body: Body::SnapshotChunk(end) };
        world.push(away, 0, Happening::Event(Box::new(Event::Peer { from: from.clone(), msg })));
        world.run(Duration::from_micros(500));
    }
    world.run(Duration::from_secs(1));
    let hash = |at| world.state(at, |s| s.shard.as_ref().unwrap().state_hash());
    assert_eq!(hash(away), hash(leader));
}
