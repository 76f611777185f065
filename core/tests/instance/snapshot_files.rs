//! Tests of Raft snapshots: failed writes, transfer to followers, fallback to the older snapshot,
//! and WAL retention.

use std::cell::RefCell;

use basalt_storage::wal::Wal;

use super::*;
use basalt_core::message::{SnapshotChunk, SnapshotPull};

const CONN: ConnId = ConnId(7);

/// Returns one instance with a table of one row and a client on [`CONN`].
fn one_with_a_row() -> World {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(2));
    world.connect(0, CONN);
    assert!(world.returns(0, CONN, "create table t (id int primary key, v int)", "CREATE TABLE"));
    assert!(world.returns(0, CONN, "insert into t values (1, 1)", "INSERT 0 1"));
    world
}

/// Makes node 0 attempt a snapshot after every write. The attempts fail if `disk_full`.
fn snapshot_after_every_write(world: &mut World, disk_full: bool) {
    world.nodes[0].fail_snapshot_create = disk_full;
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.log_before_snapshot = 1;
}

#[test]
fn failed_snapshot_is_retried_after_a_delay_and_does_not_block_gc() {
    let mut world = one_with_a_row();
    let written = |w: &World| w.state(0, |s| s.env.collector.metrics.snapshots_written);
    snapshot_after_every_write(&mut world, true);
    let before = written(&world);
    for _ in 0..5 {
        assert!(world.returns(0, CONN, "update t set v = v + 1", "UPDATE 1"));
    }
    let failures = world.nodes[0].snapshot_failures.clone();
    // Each of the two groups retries at most once per second.
    assert!((4..=12).contains(&failures.len()), "{} attempts in five seconds", failures.len());
    let second = |k: usize| failures[k + 2] - failures[k] >= 1_000 * MS;
    assert!((0..failures.len() - 2).all(second), "{failures:?}");
    assert_eq!(written(&world), before);
    let usage = world.usage(0);
    assert_eq!((usage.gc_pins, usage.superseded, usage.snapshots_under_way), (0, 0, 0));
    snapshot_after_every_write(&mut world, false);
    world.run(Duration::from_secs(2));
    assert!(written(&world) > before, "a snapshot should succeed once space is free");
}

/// Sends node 0 a request for one chunk of its latest snapshot, as a follower would.
fn request_chunk(world: &mut World, group: GroupId, chunk: u32) {
    let cluster = world.state(0, |state| state.env.cluster_tag());
    let index = world.state(0, |s| s.replicas.group(group).unwrap().node().snapshot().index);
    let body = Body::SnapshotPull(SnapshotPull { group, index, chunk, count: 1 });
    let event = Event::Peer { from: PeerAddr::new("x:1"), msg: Msg::new(cluster, body) };
    world.push(0, MS, event);
}

fn pull(world: &mut World, group: GroupId, chunk: u32) {
    request_chunk(world, group, chunk);
    world.run(Duration::from_millis(50));
}

#[test]
fn snapshot_file_is_closed_after_transfer_or_idle_timeout() {
    let mut world = one_with_a_row();
    snapshot_after_every_write(&mut world, false);
    assert!(world.returns(0, CONN, "update t set v = v + 1", "UPDATE 1"));
    world.nodes[0]
        .instance
        .as_ref()
        .unwrap()
        .state()
        .borrow_mut()
        .env
        .config
        .limits
        .log_before_snapshot = 1 << 30;
    world.run(Duration::from_secs(1));
    let group = GroupId(1);
    let pull = |world: &mut World, chunk: u32| {
        pull(world, group, chunk);
        (world.usage(0).snapshot_readers, world.nodes[0].disk.open_files())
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
    assert_eq!(world.usage(0).snapshot_readers, 1);
    world.run(Duration::from_secs(2));
    assert_eq!((world.usage(0).snapshot_readers, world.nodes[0].disk.open_files()), (0, files));
}

/// Returns the path of replica set 1's snapshot at `index`.
fn snapshot_path(index: LogIndex) -> String {
    format!("snap/{:016x}/{:016x}", 1, index.0)
}

#[test]
fn late_or_duplicate_chunk_request_does_not_reread_the_file() {
    let mut world = one_with_a_row();
    let rows: Vec<String> = (2..100).map(|id| format!("({id}, 1)")).collect();
    let insert = format!("insert into t values {}", rows.join(", "));
    assert!(world.returns(0, CONN, &insert, "INSERT 0 98"));
    take_snapshot(&world, 0, 64);
    world.run(Duration::from_secs(1));
    let group = GroupId(1);
    let files = world.nodes[0].disk.open_files();
    (0..30).for_each(|chunk| pull(&mut world, group, chunk));
    world.run(Duration::from_secs(6));
    assert_eq!((world.usage(0).snapshot_readers, world.nodes[0].disk.open_files()), (0, files));
    let path =
        snapshot_path(world.state(0, |s| s.replicas.group(group).unwrap().node().snapshot().index));
    world.nodes[0].disk.mark_bad_sector(&path, 0);
    // Two simultaneous requests open the file once and read from that chunk, not from the
    // unreadable start.
    let before = world.now;
    request_chunk(&mut world, group, 30);
    request_chunk(&mut world, group, 30);
    while world.now < before + 2 * MS {
        world.run(Duration::from_micros(5));
        assert!(world.nodes[0].disk.open_files() <= files + 1);
    }
    assert_eq!(world.usage(0).snapshot_readers, 1);
    assert_eq!(world.state(0, |s| s.env.collector.metrics.snapshots_unreadable), 0);
    pull(&mut world, group, 0);
    assert_eq!(world.state(0, |s| s.env.collector.metrics.snapshots_unreadable), 1);
}

/// Starts a snapshot of replica set 1 on node `at`, with chunks of `chunk` bytes.
fn take_snapshot(world: &World, at: usize, chunk: usize) {
    let instance = world.nodes[at].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.snapshot_chunk = chunk;
    let spawner = instance.borrow().env.spawner.clone();
    spawner.spawn(create::create_snapshot(instance, GroupId(1)));
}

/// Returns three instances and two node indexes: the replica set leader, which has a snapshot of
/// all rows in many small chunks, and a killed follower that needs the snapshot.
fn three_with_lagging_follower() -> (World, usize, usize) {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let follower =
        (0..3).find(|at| *at != leader && world.leaders(GroupId::RING) != [*at]).unwrap();
    world.connect(leader, CONN);
    assert!(world.returns(leader, CONN, "create table t (id int primary key)", "CREATE TABLE"));
    for _ in 0..2 {
        assert!(world.returns(leader, CONN, "create index on t (id)", "CREATE INDEX"));
    }
    for from in 0..3 {
        let rows: Vec<String> = (0..100).map(|id| format!("({})", from * 100 + id)).collect();
        let sql = format!("insert into t values {}", rows.join(", "));
        assert!(world.returns(leader, CONN, &sql, "INSERT 0 100"));
    }
    world.kill(follower);
    world.run(Duration::from_secs(1));
    assert!(world.returns(leader, CONN, "insert into t values (1000)", "INSERT 0 1"));
    take_snapshot(&world, leader, 64);
    world.run(Duration::from_secs(2));
    (world, leader, follower)
}

fn applied(world: &World, at: usize) -> LogIndex {
    world.state(at, |s| s.replicas.shard.as_ref().unwrap().applied)
}

fn latest_snapshot(world: &World, at: usize) -> LogIndex {
    world.state(at, |s| s.replicas.group(GroupId(1)).unwrap().node().snapshot().index)
}

fn is_fetching(world: &World, at: usize) -> bool {
    world.state(at, |s| s.replication.snapshots.fetch_index(GroupId(1)).is_some())
}

/// Checks that the leader retains its log for a follower that has fetched a snapshot and then
/// builds indexes for longer than the timeout for an idle snapshot receiver.
#[test]
fn leader_retains_log_while_follower_builds_indexes() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    let index = latest_snapshot(&world, leader);
    world.nodes[follower].config.limits.slice_rows = 1;
    world.start(follower);
    for readers in [1, 0] {
        while world.usage(leader).snapshot_readers != readers {
            world.run(Duration::from_micros(100));
        }
    }
    world.turn_time = 50 * MS;
    // The leader would compact its log here if it had forgotten the receiver.
    for id in 2_000..2_003 {
        world.run(Duration::from_secs(2));
        assert!(is_fetching(&world, follower));
        assert!(world.returns(leader, CONN, &format!("insert into t values ({id})"), "INSERT 0 1"));
        take_snapshot(&world, leader, 2_000);
    }
    world.turn_time = 0;
    world.run(Duration::from_secs(1));
    assert_eq!(
        (latest_snapshot(&world, follower), applied(&world, follower)),
        (index, applied(&world, leader))
    );
    world.check_stores();
}

#[test]
fn new_leader_does_not_wait_for_old_leaders_snapshot_transfer() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    let successor = 3 - leader - follower;
    take_snapshot(&world, successor, 64);
    world.run(Duration::from_secs(1));
    world.start(follower);
    while !is_fetching(&world, follower) {
        world.run(Duration::from_millis(1));
    }
    world.run(Duration::from_millis(50));
    let id = world.state(successor, |s| s.env.instance_id());
    let instance = world.nodes[leader].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().replicas.group_mut(GroupId(1)).unwrap().transfer_leader(id);
    let before = world.now;
    while applied(&world, follower) < applied(&world, successor) {
        world.run(Duration::from_millis(1));
    }
    let took = (world.now - before) / MS;
    assert_eq!(world.leaders(GroupId(1)), [successor]);
    assert!(took < 700, "{took} ms");
}

#[test]
fn follower_is_eligible_only_once_its_snapshot_is_durable() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    let index = latest_snapshot(&world, leader);
    let path = snapshot_path(index);
    world.start(follower);
    let is_fetched = (0..200_000).any(|_| {
        world.run(Duration::from_micros(20));
        world.nodes[follower].disk.paths().contains(&path)
    });
    assert!(is_fetched);
    let is_eligible = |world: &World| {
        world.state(follower, |s| s.replicas.group(GroupId(1)).unwrap().node().may_campaign())
    };
    world.nodes[follower].write_time = 2_000 * MS;
    world.run(Duration::from_secs(1));
    assert!(!is_eligible(&world));
    let durable =
        world.state(follower, |s| s.replicas.group(GroupId(1)).unwrap().node().durable_index());
    assert!(durable < index && applied(&world, follower) == index, "{durable} {index}");
    world.nodes[follower].write_time = MS / 5;
    world.run(Duration::from_secs(4));
    assert!(is_eligible(&world));
}

#[test]
fn obsolete_snapshots_are_deleted_after_install_and_at_startup() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    let files = |world: &World| {
        let mut paths = world.nodes[follower].disk.paths();
        paths.retain(|path| path.starts_with("snap/0000000000000001/"));
        paths
    };
    // Have the follower take its own snapshot before it receives the leader's.
    world.nodes.iter_mut().for_each(|node| node.unreachable = vec![follower]);
    world.start(follower);
    world.run(Duration::from_secs(1));
    take_snapshot(&world, follower, 2_000);
    world.run(Duration::from_secs(1));
    let own = snapshot_path(latest_snapshot(&world, follower));
    assert!(files(&world).contains(&own));
    world.nodes.iter_mut().for_each(|node| node.unreachable.clear());
    let fetched = latest_snapshot(&world, leader);
    while latest_snapshot(&world, follower) < fetched {
        world.run(Duration::from_millis(10));
    }
    world.run(Duration::from_secs(1));
    assert_eq!(files(&world), [snapshot_path(fetched)]);
    world.kill(follower);
    world.nodes[follower].disk.put(&own, vec![0; 100]);
    world.start(follower);
    world.run(Duration::from_secs(1));
    assert_eq!(files(&world), [snapshot_path(fetched)]);
}

#[test]
fn incoming_snapshot_survives_cleanup_after_local_snapshot() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    let newest = world.state(leader, |s| s.replicas.group(GroupId(1)).unwrap().last_index());
    world.start(follower);
    while world.state(follower, |s| s.env.phase) != Phase::Running {
        world.run(Duration::from_millis(1));
    }
    take_snapshot(&world, follower, 2_000);
    let part = format!("{}.part", snapshot_path(self::latest_snapshot(&world, leader)));
    let fetching = (0..300).any(|_| {
        world.run(Duration::from_millis(1));
        world.nodes[follower].disk.paths().contains(&part)
    });
    assert!(fetching, "{:?}", world.nodes[follower].disk.paths());
    // This is too short for the leader to offer the snapshot a second time.
    world.run(Duration::from_secs(3));
    assert_eq!(applied(&world, follower), newest);
}

#[test]
fn fetch_waits_for_a_local_snapshot_on_a_slow_disk() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    let is_creating =
        |world: &World| world.state(follower, |s| s.replication.is_creating_snapshot(&s.replicas));
    world.nodes.iter_mut().for_each(|node| node.unreachable = vec![follower]);
    world.start(follower);
    world.run(Duration::from_secs(1));
    let instance = world.nodes[follower].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.log_before_snapshot = 1;
    // Only the first write of the local snapshot is slow, so a fetch could overtake it.
    world.nodes[follower].write_time = 4_000 * MS;
    world.run(Duration::from_millis(300));
    world.nodes[follower].write_time = MS / 5;
    world.nodes.iter_mut().for_each(|node| node.unreachable.clear());
    world.run(Duration::from_secs(3));
    assert!(is_creating(&world) && is_fetching(&world, follower));
    world.run(Duration::from_secs(3));
    assert_eq!(applied(&world, follower), applied(&world, leader));
    world.check_stores();
}

#[test]
fn offer_of_a_newer_snapshot_does_not_interrupt_the_loading_of_one() {
    thread_local!(static OFFERS: RefCell<Vec<Message>> = RefCell::default());
    let (mut world, leader, follower) = three_with_lagging_follower();
    world.nodes[follower].drops_raft = |group, message| {
        let is_offer = group == GroupId(1) && message.snapshot().is_some();
        OFFERS.with_borrow_mut(|offers| offers.extend(is_offer.then(|| message.clone())));
        is_offer
    };
    world.start(follower);
    world.run(Duration::from_secs(2));
    world.expect(leader, CONN, &[("insert into t values (1001)", "INSERT 0 1")]);
    take_snapshot(&world, leader, 2_000);
    world.run(Duration::from_secs(6));
    let mut offers = OFFERS.take();
    let (older, newer) = (offers.remove(0), offers.pop().unwrap());
    assert!(older.snapshot().unwrap().index < newer.snapshot().unwrap().index);
    let deliver = |world: &mut World, offer: Message| {
        let cluster = world.state(leader, |state| state.env.cluster_tag());
        let msg = Msg::new(cluster, Body::Raft(vec![(GroupId(1), offer)]));
        let from = PeerAddr::new(world.nodes[leader].config.address.as_str());
        world.push(follower, 0, Event::Peer { from, msg });
    };
    deliver(&mut world, older);
    let deadline = world.now + 3_000 * MS;
    while !world.state(follower, |s| s.replicas.shard.as_ref().unwrap().is_loading()) {
        assert!(world.now < deadline, "the older snapshot is not installed");
        world.step();
    }
    deliver(&mut world, newer);
    world.nodes[follower].drops_raft = |_, _| false;
    world.run(Duration::from_secs(10));
    assert_eq!(applied(&world, follower), applied(&world, leader));
    world.check_stores();
}

#[test]
fn snapshot_of_an_isolated_leader_omits_its_uncommitted_write() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    world.connect(leader, CONN);
    world.expect(leader, CONN, &[("create table t (id int primary key)", "CREATE TABLE")]);
    let committed = applied(&world, leader);
    world.nodes[leader].unreachable = (0..3).filter(|at| *at != leader).collect();
    world.query(leader, CONN, "insert into t values (1)");
    world.run(Duration::from_millis(10));
    assert!(world.state(leader, |s| s.replicas.shard.as_ref().unwrap().has_speculative_entries()));
    take_snapshot(&world, leader, 2_000);
    world.run(Duration::from_millis(100));
    assert_eq!(latest_snapshot(&world, leader), committed);
    world.kill(leader);
    world.run(Duration::from_secs(5));
    world.nodes[leader].unreachable.clear();
    world.start(leader);
    world.run(Duration::from_secs(3));
    world.check_stores();
}

/// Corrupts the snapshot of `leader`, which must cover its whole log, and returns its index.
fn corrupt_current_snapshot(world: &mut World, leader: usize) -> LogIndex {
    let index =
        world.state(leader, |s| s.replicas.group(GroupId(1)).unwrap().node().snapshot().index);
    assert_eq!(applied(world, leader), index, "the snapshot should cover the whole log");
    let name = format!("{:016x}", index.0);
    let disk = &mut world.nodes[leader].disk;
    let is_replica_set_snapshot =
        |path: &String| path.contains(&format!("{:016x}/", 1)) && path.ends_with(&name);
    let path = disk.paths().into_iter().find(is_replica_set_snapshot).unwrap();
    let file = disk.file(&path);
    let at = file.len() - 40;
    file[at] ^= 1;
    index
}

/// Checks the documented remedy for a leader that has no quorum for the entry that the replacement
/// of its snapshot needs.
#[test]
fn restart_replaces_a_corrupt_snapshot_that_the_quorum_needs() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    corrupt_current_snapshot(&mut world, leader);
    world.kill(3 - leader - follower);
    world.start(follower);
    world.run(Duration::from_secs(10));
    assert!(applied(&world, follower) < applied(&world, leader), "no restart is needed");
    world.kill(leader);
    world.start(leader);
    world.run(Duration::from_secs(10));
    world.connect(leader, CONN);
    world.expect(leader, CONN, &[("insert into t values (1001)", "INSERT 0 1")]);
}

#[test]
fn corrupt_snapshot_is_replaced_when_a_follower_needs_it() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    let index = corrupt_current_snapshot(&mut world, leader);
    world.start(follower);
    // The follower is notified immediately that the snapshot is unavailable, and is offered a new
    // one a second later.
    world.run(Duration::from_secs(4));
    assert!(applied(&world, follower) > index);
    assert_eq!(applied(&world, follower), applied(&world, leader));
    world.check_stores();
}

#[test]
fn snapshot_in_transfer_is_retained_while_newer_ones_are_taken() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    let index =
        world.state(leader, |s| s.replicas.group(GroupId(1)).unwrap().node().snapshot().index);
    let pulled = format!("{:016x}/{:016x}", 1, index.0);
    let has_file = |world: &World, at: usize, name: &str| {
        world.nodes[at].disk.paths().iter().any(|path| path.ends_with(name))
    };
    assert!(world.returns(leader, CONN, "insert into t values (1001)", "INSERT 0 1"));
    world.start(follower);
    while !has_file(&world, follower, &format!("{pulled}.part")) {
        world.run(Duration::from_millis(1));
    }
    // A chunk is lost twice, and the leader takes two snapshots before the follower requests it
    // again.
    let drop_messages_to = |world: &mut World, to: &[usize]| {
        world.nodes.iter_mut().for_each(|node| node.unreachable = to.to_vec());
    };
    drop_messages_to(&mut world, &[follower]);
    take_snapshot(&world, leader, 2_000);
    assert!(world.returns(leader, CONN, "insert into t values (1002)", "INSERT 0 1"));
    take_snapshot(&world, leader, 2_000);
    world.run(Duration::from_millis(100));
    drop_messages_to(&mut world, &[]);
    assert_eq!(latest_snapshot(&world, leader).0, index.0 + 2);
    assert!(has_file(&world, leader, &pulled), "{:?}", world.nodes[leader].disk.paths());
    // The original transfer must complete, sooner than a new snapshot could be offered.
    world.run(Duration::from_millis(1_500));
    assert_eq!(applied(&world, follower), applied(&world, leader));
    assert_eq!(latest_snapshot(&world, follower), index);
    assert!(!has_file(&world, leader, &pulled), "the sent snapshot should be deleted");
}

#[test]
fn log_retained_for_a_receiver_triggers_no_extra_snapshots() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    let index =
        world.state(leader, |s| s.replicas.group(GroupId(1)).unwrap().node().snapshot().index);
    world.start(follower);
    while receivers(&world, leader) == 0 {
        world.run(Duration::from_millis(1));
    }
    world.nodes.iter_mut().for_each(|node| node.unreachable = vec![follower]);
    let bytes = |world: &World| {
        world.state(leader, |s| s.replicas.group(GroupId(1)).unwrap().node().log_bytes())
    };
    let insert = |world: &mut World, from: usize| {
        let rows: Vec<String> = (from..from + 100).map(|id| format!("({id})")).collect();
        let sql = format!("insert into t values {}", rows.join(", "));
        assert!(world.returns(leader, CONN, &sql, "INSERT 0 100"));
    };
    let before = bytes(&world);
    insert(&mut world, 2_000);
    let one = (bytes(&world) - before) as u64;
    let instance = world.nodes[leader].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.log_before_snapshot = 5 * one / 2;
    let written =
        |world: &World| world.state(leader, |s| s.env.collector.metrics.snapshots_written);
    let before = written(&world);
    (1..4).for_each(|k| insert(&mut world, 2_000 + k * 100));
    assert!(bytes(&world) as u64 <= 5 * one / 2, "the log should be retained only on disk");
    let start = world.state(leader, |s| s.replicas.group(GroupId(1)).unwrap().node().log_start());
    assert_eq!((receivers(&world, leader), start), (1, index));
    assert_eq!(written(&world) - before, 1, "only the third insert should trigger one");
}

#[test]
fn sole_member_evicts_log_from_memory_and_new_members_catch_up() {
    let mut world = World::new();
    world.add(3);
    world.run(Duration::from_secs(2));
    let limit = |world: &World, at: usize| {
        let instance = world.nodes[at].instance.as_ref().unwrap().state().clone();
        instance.borrow_mut().env.config.limits.log_before_snapshot = 20_000;
    };
    limit(&world, 0);
    world.connect(0, CONN);
    assert!(world.returns(0, CONN, "create table t (id int primary key)", "CREATE TABLE"));
    let insert = |world: &mut World, from: usize| {
        let rows: Vec<String> = (from..from + 100).map(|id| format!("({id})")).collect();
        world.returns(0, CONN, &format!("insert into t values {}", rows.join(", ")), "INSERT 0 100")
    };
    assert!((0..10).all(|k| insert(&mut world, k * 100)));
    world.run(Duration::from_secs(1));
    let log = |world: &World| {
        world.state(0, |state| {
            let node = state.replicas.group(GroupId(1)).unwrap().node();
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
    assert!(world.returns(0, CONN, "select count(*) from t", "1000"));
    assert!(insert(&mut world, 1_000));

    world.add(3);
    world.add(3);
    world.run(Duration::from_secs(5));
    assert!(insert(&mut world, 1_100));
    world.run(Duration::from_secs(1));
    let rows = |at| world.state(at, |s| s.replicas.shard.as_ref().unwrap().store.state_hash());
    assert_eq!((world.voters(0, GroupId(1)).len(), rows(1), rows(2)), (3, rows(0), rows(0)));
}

/// Returns the paths of `group`'s snapshots on node 0, oldest first.
fn snapshot_paths(world: &World, group: GroupId) -> Vec<String> {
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
    let mut world = one_with_a_row();
    snapshot_after_every_write(&mut world, false);
    for id in 2..12 {
        assert!(world.returns(0, CONN, &format!("insert into t values ({id}, 1)"), "INSERT 0 1"));
    }
    assert!(world.returns(0, CONN, "create table u (id int primary key)", "CREATE TABLE"));
    world.run(Duration::from_secs(2));
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.log_before_snapshot = 1 << 20;
    for id in 12..16 {
        assert!(world.returns(0, CONN, &format!("insert into t values ({id}, 1)"), "INSERT 0 1"));
    }
    for group in [GroupId::RING, GroupId(1)] {
        assert_eq!(snapshot_paths(&world, group).len(), 2, "of {group}");
    }
    world
}

fn restart(world: &mut World) {
    world.kill(0);
    world.start(0);
    world.run(Duration::from_secs(3));
}

fn has_all_rows(world: &mut World) -> bool {
    world.connect(0, CONN);
    world.returns(0, CONN, "select count(*), sum(id) from t", "15120")
        && world.returns(0, CONN, "select count(*) from u", "SELECT 1")
}

#[test]
fn recovery_from_fallback_snapshot_loses_nothing() {
    for group in [GroupId::RING, GroupId(1)] {
        let mut world = one_with_two_snapshots();
        let before = snapshot_paths(&world, group);
        flip_a_bit(&mut world, &before[1]);
        restart(&mut world);
        assert_eq!(world.nodes[0].stopped, None, "{group}");
        assert!(has_all_rows(&mut world), "{group}: {:?}", world.response(0, CONN));
        world.check_stores();
        assert_eq!(world.state(0, |s| s.env.collector.metrics.snapshots_unreadable), 1);
        // A new snapshot has replaced the corrupt one, with the same older snapshot as its
        // fallback.
        let after = snapshot_paths(&world, group);
        assert_eq!((after.len(), &after[0]), (2, &before[0]), "{group}: {before:?} {after:?}");
        flip_a_bit(&mut world, &after[1]);
        restart(&mut world);
        assert!(has_all_rows(&mut world), "{group}: {:?}", world.response(0, CONN));
        restart(&mut world);
        assert_eq!(world.state(0, |s| s.env.collector.metrics.snapshots_unreadable), 0);
        assert!(has_all_rows(&mut world), "{group}: {:?}", world.response(0, CONN));
    }
}

#[test]
fn initial_state_is_the_fallback_for_the_first_snapshot() {
    let mut world = one_with_a_row();
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    for group in [GroupId::RING, GroupId(1)] {
        instance.borrow().env.spawner.spawn(create::create_snapshot(instance.clone(), group));
    }
    drop(instance);
    world.run(Duration::from_secs(1));
    for group in [GroupId::RING, GroupId(1)] {
        let taken = snapshot_paths(&world, group);
        assert_eq!(taken.len(), 1, "{group}");
        flip_a_bit(&mut world, &taken[0]);
    }
    restart(&mut world);
    world.connect(0, CONN);
    assert!(world.returns(0, CONN, "select v from t where id = 1", "SELECT 1"));
}

/// Inserts and deletes 40 rows, `statements` times. Returns the peak WAL size in bytes.
fn generate_wal(world: &mut World, statements: usize) -> u64 {
    let many: Vec<String> = (0..40).map(|id| format!("({}, 0)", id + 1_000)).collect();
    let mut peak = 0;
    for _ in 0..statements {
        world.query(0, CONN, &format!("insert into t values {}", many.join(", ")));
        world.run(Duration::from_millis(20));
        assert!(world.received(0, CONN, "INSERT 0 40"), "{:?}", world.response(0, CONN));
        world.query(0, CONN, "delete from t where id >= 1000");
        world.run(Duration::from_millis(20));
        peak = peak.max(world.usage(0).log_bytes);
    }
    peak
}

#[test]
fn instance_with_two_corrupt_snapshots_stops_with_an_error() {
    for group in [GroupId::RING, GroupId(1)] {
        let mut world = one_with_two_snapshots();
        generate_wal(&mut world, 120);
        assert!(world.returns(0, CONN, "create table v (id int primary key)", "CREATE TABLE"));
        snapshot_after_every_write(&mut world, false);
        assert!(world.returns(0, CONN, "create table x (id int primary key)", "CREATE TABLE"));
        world.run(Duration::from_secs(2));
        generate_wal(&mut world, 120);
        for path in snapshot_paths(&world, group) {
            flip_a_bit(&mut world, &path);
        }
        restart(&mut world);
        let stopped = &world.nodes[0].stopped;
        let is_reported =
            matches!(stopped, Some(StopReason::Unusable(reason)) if reason.contains("snapshot"));
        assert!(is_reported, "{group}: {stopped:?}");
    }
}

#[test]
fn wal_retained_for_fallback_snapshot_is_bounded() {
    let mut world = one_with_a_row();
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let limit = 100 << 10;
    instance.borrow_mut().env.config.limits.log_before_snapshot = limit;
    let segment = world.nodes[0].config.limits.wal_segment;
    let peak = generate_wal(&mut world, 300);
    assert!(peak > limit + 2 * segment, "the WAL never grew: {peak}");
    // This is the bound documented for log compaction.
    assert!(peak <= 3 * limit + 5 * segment, "{peak}");
    // The ring was idle, but the WAL must still reach back to the older of its two snapshots.
    for group in [GroupId::RING, GroupId(1)] {
        let paths = snapshot_paths(&world, group);
        assert_eq!(paths.len(), 2, "{paths:?}");
        flip_a_bit(&mut world, &paths[1]);
    }
    restart(&mut world);
    world.connect(0, CONN);
    assert!(
        world.returns(0, CONN, "select count(*), sum(v) from t", "11"),
        "{:?}",
        world.response(0, CONN)
    );
}

/// The number of logged bytes that triggers a snapshot.
const LOG_LIMIT: u64 = 100 << 10;

/// Returns one instance with one row and two snapshots of each group. The WAL after the older
/// snapshot spans more than one segment.
fn one_with_long_wal_and_two_snapshots() -> World {
    let mut world = one_with_a_row();
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.log_before_snapshot = LOG_LIMIT;
    generate_wal(&mut world, 250);
    for group in [GroupId::RING, GroupId(1)] {
        assert_eq!(snapshot_paths(&world, group).len(), 2, "of {group}");
    }
    world
}

/// Returns the WAL size, in bytes, above which the WAL is no longer retained for the fallback
/// snapshot.
fn fallback_wal_limit(world: &World) -> u64 {
    3 * LOG_LIMIT + 3 * world.nodes[0].config.limits.wal_segment
}

#[test]
fn fallback_wal_is_retained_while_latest_snapshot_is_corrupt() {
    let mut world = one_with_long_wal_and_two_snapshots();
    let rows = GroupId(1);
    world.nodes[0].fail_snapshot_create = true;
    let before = snapshot_paths(&world, rows);
    flip_a_bit(&mut world, &before[1]);
    pull(&mut world, rows, 1);
    assert_eq!(world.state(0, |s| s.env.collector.metrics.snapshots_unreadable), 1);
    while world.usage(0).log_bytes <= 2 * fallback_wal_limit(&world) {
        generate_wal(&mut world, 1);
    }
    // The WAL is also retained after a restart from the older snapshot.
    world.nodes[0].config.limits.log_before_snapshot = LOG_LIMIT;
    for _ in 0..2 {
        restart(&mut world);
        assert_eq!(world.nodes[0].stopped, None);
        // The corrupt snapshot was deleted to free space for its replacement.
        assert_eq!(snapshot_paths(&world, rows), before[..1]);
        world.connect(0, CONN);
        assert!(world.returns(0, CONN, "select count(*), sum(v) from t", "11"));
    }
    // Once a new snapshot is written, the WAL shrinks to its usual bound.
    world.nodes[0].fail_snapshot_create = false;
    world.run(Duration::from_secs(3));
    let log = world.usage(0).log_bytes;
    assert!(log <= fallback_wal_limit(&world), "{log}");
    restart(&mut world);
    world.connect(0, CONN);
    assert!(world.returns(0, CONN, "select count(*), sum(v) from t", "11"));
}

#[test]
fn fallback_wal_is_dropped_when_no_new_snapshot_can_be_written() {
    let mut world = one_with_long_wal_and_two_snapshots();
    world.nodes[0].fail_snapshot_create = true;
    let written = |w: &World| w.state(0, |s| s.env.collector.metrics.snapshots_written);
    let before = written(&world);
    let bound = fallback_wal_limit(&world);
    let mut log = world.usage(0).log_bytes;
    let shrunk = (0..500).find(|_| {
        generate_wal(&mut world, 1);
        let was = std::mem::replace(&mut log, world.usage(0).log_bytes);
        log < was
    });
    assert!(shrunk.is_some() && log <= bound, "{log}");
    assert_eq!(written(&world), before);
    world.nodes[0].fail_snapshot_create = false;
    restart(&mut world);
    world.connect(0, CONN);
    assert!(world.returns(0, CONN, "select count(*), sum(v) from t", "11"));
}

#[test]
fn restart_retains_wal_after_fallback_snapshot() {
    for group in [GroupId::RING, GroupId(1)] {
        let mut world = one_with_long_wal_and_two_snapshots();
        let log = world.usage(0).log_bytes;
        restart(&mut world);
        assert!(world.usage(0).log_bytes >= log, "{} of {log}", world.usage(0).log_bytes);
        let newest = snapshot_paths(&world, group).remove(1);
        flip_a_bit(&mut world, &newest);
        restart(&mut world);
        assert_eq!(world.nodes[0].stopped, None, "{group}");
        assert_eq!(world.state(0, |s| s.env.collector.metrics.snapshots_unreadable), 1);
        world.connect(0, CONN);
        assert!(world.returns(0, CONN, "select count(*), sum(v) from t", "11"), "{group}");
    }
}

/// Checks that recovery keeps an intact snapshot as the fallback, not a corrupt one that is still
/// on disk. The instance crashes after the corrupt snapshot's replacement is durable, but before
/// the corrupt file is deleted.
#[test]
fn restart_skips_corrupt_snapshot_when_choosing_the_fallback() {
    let mut world = one_with_long_wal_and_two_snapshots();
    // Snapshot the ring twice, so that only the replica set retains old WAL segments.
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    for table in ["u", "w"] {
        let create = format!("create table {table} (id int primary key)");
        assert!(world.returns(0, CONN, &create, "CREATE TABLE"));
        instance
            .borrow()
            .env
            .spawner
            .spawn(create::create_snapshot(instance.clone(), GroupId::RING));
        world.run(Duration::from_secs(1));
    }
    drop(instance);
    let rows = GroupId(1);
    let before = snapshot_paths(&world, rows);
    let log = world.usage(0).log_bytes;
    flip_a_bit(&mut world, &before[1]);
    world.kill(0);
    world.start(0);
    let is_marked = |s: &State| {
        let is_durable = |wal: &Wal| wal.durable() == wal.last_lsn();
        s.env.collector.metrics.snapshots_written > 0
            && s.replication.persistence.wal().is_some_and(is_durable)
    };
    while !world.state(0, is_marked) {
        world.run(Duration::from_micros(50));
    }
    let after = snapshot_paths(&world, rows);
    assert_eq!((after.len(), &after[..2]), (3, &before[..]), "{after:?}");
    restart(&mut world);
    assert_eq!(world.state(0, |s| s.env.collector.metrics.snapshots_unreadable), 0);
    assert!(world.usage(0).log_bytes >= log, "{} of {log}", world.usage(0).log_bytes);
    flip_a_bit(&mut world, &after[2]);
    restart(&mut world);
    assert_eq!(world.nodes[0].stopped, None);
    world.connect(0, CONN);
    assert!(world.returns(0, CONN, "select count(*), sum(v) from t", "11"));
}

/// Returns three instances and the indexes of the leader and of a follower that has just restarted.
/// The follower has missed enough writes to need a snapshot of the replica set.
fn restart_follower_that_needs_snapshot() -> (World, usize, usize) {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let follower = (leader + 1) % 3;
    world.connect(leader, CONN);
    assert!(world.returns(leader, CONN, "create table t (id int primary key, v int)", "CREATE"));
    assert!(world.returns(leader, CONN, "insert into t values (1, 1)", "INSERT 0 1"));
    world.kill(follower);
    let instance = world.nodes[leader].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.log_before_snapshot = 1;
    for _ in 0..4 {
        assert!(world.returns(leader, CONN, "update t set v = v + 1", "UPDATE 1"));
        world.run(Duration::from_millis(200));
    }
    instance.borrow_mut().env.config.limits.log_before_snapshot = 1 << 30;
    world.run(Duration::from_millis(200));
    world.start(follower);
    (world, leader, follower)
}

fn receivers(world: &World, leader: usize) -> usize {
    world.state(leader, |s| {
        s.replicas.shard.as_ref().unwrap().group.node().snapshot_receivers().count()
    })
}

/// Runs for `time` and returns whether the follower has reached the leader's applied index.
fn catches_up_within(world: &mut World, leader: usize, follower: usize, time: Duration) -> bool {
    world.run(time);
    let applied = |at: usize| world.state(at, |s| s.replicas.shard.as_ref().unwrap().applied);
    applied(follower) == applied(leader)
}

#[test]
fn follower_catches_up_after_lost_snapshot_acknowledgment() {
    let (mut world, leader, follower) = restart_follower_that_needs_snapshot();
    let snapshot =
        world.state(leader, |s| s.replicas.group(GroupId(1)).unwrap().node().snapshot().index);
    let has_installed = |world: &World| {
        world.state(follower, |s| {
            s.replicas.shard.as_ref().is_some_and(|shard| shard.applied >= snapshot)
        })
    };
    while !has_installed(&world) {
        world.run(Duration::from_micros(50));
    }
    world.nodes[follower].unreachable = vec![leader];
    world.run(Duration::from_millis(10));
    world.nodes[follower].unreachable.clear();
    assert_eq!(receivers(&world, leader), 1, "the acknowledgment should be lost");
    assert!(world.returns(leader, CONN, "update t set v = v + 1", "UPDATE 1"));
    assert!(catches_up_within(&mut world, leader, follower, Duration::from_millis(100)));
}

#[test]
fn lost_snapshot_offer_is_repeated() {
    let mut lost = 0;
    for delay in 1..20 {
        let (mut world, leader, follower) = restart_follower_that_needs_snapshot();
        world.run(Duration::from_millis(delay));
        world.nodes[leader].unreachable = vec![follower];
        let before = receivers(&world, leader);
        world.run(Duration::from_millis(3));
        world.nodes[leader].unreachable.clear();
        if before == 0 && receivers(&world, leader) == 1 {
            lost += 1;
            assert!(catches_up_within(&mut world, leader, follower, Duration::from_millis(1_500)));
        }
    }
    assert!(lost > 0, "no offer was lost");
}

/// Checks that an instance keeps running when preallocating a WAL segment fails. The segment is
/// allocated long before it is needed, so the allocation can be retried.
#[test]
fn failed_wal_preallocation_does_not_stop_the_instance() {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(1));
    world.kill(0);
    world.nodes[0].fail_wal_allocate = true;
    world.start(0);
    world.run(Duration::from_secs(2));
    assert_eq!(world.nodes[0].stopped, None);
    world.connect(0, ConnId(50));
    assert!(world.returns(0, ConnId(50), "create table room (id int primary key)", "CREATE TABLE"));
    // The first segment has room for about 7 of these inserts, and the largest for 120.
    for id in 0..200 {
        world.nodes[0].fail_wal_allocate = id < 5;
        let insert = format!("insert into room values ({id})");
        assert!(world.returns(0, ConnId(50), &insert, "INSERT 0 1"), "{id}");
    }
    assert!(world.returns(0, ConnId(50), "select count(*) from room", "200"));
}

#[test]
fn writes_wait_for_wal_space() {
    let mut world = one_with_a_row();
    world.nodes[0].fail_wal_allocate = true;
    // Fill the rest of the current segment and the preallocated one.
    let first_blocked = (2..500).find(|id| {
        world.query(0, CONN, &format!("insert into t values ({id}, 1)"));
        world.run(Duration::from_millis(100));
        !world.received(0, CONN, "INSERT 0 1")
    });
    assert!(first_blocked.is_some());
    world.run(Duration::from_secs(60));
    assert_eq!((world.nodes[0].stopped.clone(), world.received(0, CONN, "INSERT")), (None, false));
    world.nodes[0].fail_wal_allocate = false;
    world.run(Duration::from_secs(2));
    assert!(world.received(0, CONN, "INSERT 0 1"));
}

#[test]
fn snapshot_chunks_are_pipelined() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    world.start(follower);
    while !is_fetching(&world, follower) {
        world.run(Duration::from_millis(1));
    }
    let mut peak = 0;
    while is_fetching(&world, follower) {
        let early = |s: &State| s.replication.snapshots.buffered_chunks(GroupId(1));
        peak = peak.max(world.state(follower, early));
        world.run(Duration::from_micros(100));
    }
    assert!((4..8).contains(&peak), "{peak} chunks waited for the disk");
    world.run(Duration::from_secs(1));
    assert_eq!(applied(&world, follower), applied(&world, leader));
}

#[test]
fn final_chunk_from_another_member_does_not_end_a_transfer() {
    let (mut world, leader, follower) = three_with_lagging_follower();
    let (group, index) = (GroupId(1), latest_snapshot(&world, leader));
    let from = PeerAddr::new(world.nodes[3 - leader - follower].config.address.as_str());
    let cluster = world.state(leader, |state| state.env.cluster_tag());
    world.start(follower);
    while !is_fetching(&world, follower) {
        world.run(Duration::from_micros(500));
    }
    while is_fetching(&world, follower) {
        let end = SnapshotChunk { group, index, chunk: 20, last: true, data: Bytes::new() };
        let msg = Msg::new(cluster, Body::SnapshotChunk(end));
        world.push(follower, 0, Event::Peer { from: from.clone(), msg });
        world.run(Duration::from_micros(500));
    }
    world.run(Duration::from_secs(1));
    let hash = |at| world.state(at, |s| s.replicas.shard.as_ref().unwrap().state_hash());
    assert_eq!(hash(follower), hash(leader));
}
