//! Tests of processes that are started from copies of data directories.

use basalt_core::Config;

use super::controls::ask;
use super::world::{TableKind, cluster_of, replica_sets};
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

/// Creates the sharded table `t` with 100 rows through node 0.
fn with_rows(world: World) -> World {
    with_rows_in(world, TableKind::Sharded)
}

fn with_rows_in(mut world: World, kind: TableKind) -> World {
    world.connect(0, A);
    kind.create(&mut world, A, "t (id int primary key)");
    world.expect(0, A, &[("insert into t select generate_series(1, 100)", "INSERT 0 100")]);
    world
}

/// Adds a stopped node with a copy of the disk of each of `originals`. The copies have new
/// addresses, and only each other as peers.
fn copy(world: &mut World, originals: &[usize]) -> Vec<usize> {
    let first = world.nodes.len();
    let addresses: Vec<String> =
        (0..originals.len()).map(|k| format!("c{}:1", first + k)).collect();
    for (original, address) in originals.iter().zip(&addresses) {
        let at = world.add(1);
        world.kill(at);
        let world::Node { config, disk, .. } = &world.nodes[*original];
        let config =
            Config { address: address.clone(), peers: addresses.clone(), ..config.clone() };
        let disk = disk.clone();
        (world.nodes[at].config, world.nodes[at].disk) = (config, disk);
        world.nodes[at].disk.close_all();
    }
    (first..world.nodes.len()).collect()
}

fn restart(world: &mut World, at: usize, downtime: Duration) {
    world.kill(at);
    world.run(downtime);
    world.start(at);
}

fn assert_stopped_as_duplicate(world: &World, at: usize, holder: &str) {
    let (stopped, finding) = (&world.nodes[at].stopped, format!("found running at {holder}"));
    assert!(
        matches!(stopped, Some(StopReason::Unusable(text)) if text.contains(&finding)),
        "{stopped:?}"
    );
    assert!(!world.nodes[at].disk.paths().contains(&identity::LOST_FILE.to_owned()));
}

/// Asserts that the first `count` nodes are the cluster, under their first IDs and addresses.
fn assert_originals_serve(world: &mut World, count: usize) {
    let addresses: Vec<String> = (1..=count).map(|k| format!("i{k}:3301")).collect();
    for at in 0..count {
        assert_eq!(world.nodes[at].stopped, None);
        assert_eq!(address_change::addresses_in_ring(world, at), addresses);
        assert!(world.state(at, State::is_ready), "node {at}");
    }
    world.connect(0, B);
    world.expect(0, B, &[("select 'n=' || count(*) from t where id <= 100", "n=100")]);
}

#[test]
fn copies_of_running_instances_stop_for_good() {
    use TableKind::{Cold, Home, Sharded};
    for (sets, factor, kind) in
        [(1, 1, Sharded), (1, 3, Sharded), (1, 3, Cold), (2, 1, Sharded), (2, 1, Home)]
    {
        let mut world = with_rows_in(cluster_of(sets, factor, |_| {}), kind);
        let originals: Vec<usize> = (0..world.nodes.len()).collect();
        let copies = copy(&mut world, &originals);
        copies.iter().for_each(|at| world.start(*at));
        world.expect(0, A, &[("insert into t values (101)", "INSERT 0 1")]);
        for (original, at) in copies.into_iter().enumerate() {
            let holder = world.nodes[original].config.address.clone();
            assert_stopped_as_duplicate(&world, at, &holder);
            // A supervisor restarts the copy while the original is down.
            world.kill(original);
            restart(&mut world, at, Duration::ZERO);
            world.run(Duration::from_secs(4));
            assert_stopped_as_duplicate(&world, at, &holder);
            world.start(original);
            world.run(Duration::from_secs(2));
        }
        assert_originals_serve(&mut world, originals.len());
    }
}

#[test]
fn copy_that_cannot_reach_its_original_is_ignored_reported_and_stopped() {
    for (world, original) in [(three_instances(), 0), (three_instances(), 2), (replica_sets(3), 2)]
    {
        let mut world = with_rows(world);
        let at = copy(&mut world, &[original])[0];
        world.nodes[at].unreachable.push(original);
        world.start(at);
        for id in 101..105 {
            world.expect(0, A, &[(&format!("insert into t values ({id})"), "INSERT 0 1")]);
        }
        world.run(Duration::from_secs(1));
        assert!(!world.state(at, |state| state.replicas.caught_up));
        let metrics = world.state(1, |state| state.inspect(basalt_runtime::Inspect::Metrics));
        assert!(metrics.contains("basalt_duplicate_instances 1\n"));
        if world.leaders(GroupId::RING) != [original] {
            let status = ask(&mut world, Body::Status { request: 1 }).unwrap();
            assert!(status.contains("a second process claims to be instance"), "{status}");
        }
        restart(&mut world, original, Duration::from_secs(2));
        world.run(Duration::from_secs(12));
        assert_stopped_as_duplicate(&world, at, &format!("i{}:3301", original + 1));
        assert_originals_serve(&mut world, 3);
    }
}

#[test]
fn administrator_of_a_copy_cannot_change_the_rows_of_other_replica_sets() {
    let mut world = with_rows(replica_sets(3));
    let at = copy(&mut world, &[2])[0];
    // In a large cluster, most instances get only requests from the copy, which name no sender.
    world.nodes[at].unreachable.push(2);
    world.nodes[at].drops_outgoing = |body| !body.is_rpc();
    world.start(at);
    world.run(Duration::from_secs(2));
    (1..=6).for_each(|id| world.begin_login(at, ConnId(id)));
    world.run(Duration::from_secs(2));
    for id in 1..=6 {
        assert!(world.is_ready(at, ConnId(id)));
        world.query(at, ConnId(id), &format!("delete from t where id = {id}"));
    }
    world.run(Duration::from_secs(12));
    assert_originals_serve(&mut world, 3);
}

#[test]
fn copies_that_advertise_the_addresses_of_their_originals_disturb_nothing() {
    for world in [three_instances(), replica_sets(3)] {
        let mut world = with_rows(world);
        let copies = copy(&mut world, &[0, 1, 2]);
        for (original, at) in copies.iter().enumerate() {
            // Messages go to the first node that has the address.
            world.nodes[*at].config = world.nodes[original].config.clone();
            world.run(Duration::from_millis(30));
            world.start(*at);
        }
        let applied = |world: &World| world.state(0, |s| s.replicas.ring.as_ref().unwrap().applied);
        let before = applied(&world);
        for round in 0..100 {
            if round == 60 {
                let status = ask(&mut world, Body::Status { request: 1 }).unwrap();
                assert!(status.contains("a second process claims to be instance"), "{status}");
                world.push(copies[2], 0, Event::Shutdown);
            }
            world.run(Duration::from_millis(50));
            assert!((0..3).all(|at| world.state(at, State::is_ready)), "round {round}");
        }
        assert_eq!(applied(&world), before, "the governor has reacted");
        assert!(copies.iter().all(|at| !world.state(*at, |state| state.replicas.caught_up)));
    }
}

#[test]
fn copied_majority_that_ran_in_isolation_cannot_capture_the_rest() {
    let mut world = with_rows(three_instances());
    let copies = copy(&mut world, &[0, 1]);
    for at in &copies {
        world.nodes[*at].unreachable = vec![0, 1, 2];
        world.start(*at);
    }
    world.run(Duration::from_secs(5));
    world.connect(copies[0], A);
    world.expect(copies[0], A, &[("delete from t", "DELETE 100")]);
    copies.iter().for_each(|at| world.nodes[*at].unreachable.clear());
    world.run(Duration::from_secs(12));
    assert_stopped_as_duplicate(&world, copies[0], "i1:3301");
    assert_originals_serve(&mut world, 3);
}

#[test]
fn original_that_returns_after_a_move_stops_with_its_data() {
    let mut world = with_rows(three_instances());
    world.kill(2);
    let moved = copy(&mut world, &[2])[0];
    world.start(moved);
    world.run(Duration::from_secs(4));
    assert!(world.state(moved, State::is_ready));
    world.expect(0, A, &[("insert into t values (101)", "INSERT 0 1")]);
    world.start(2);
    world.run(Duration::from_secs(12));
    assert_stopped_as_duplicate(&world, 2, "c3:1");
    assert_eq!(world.nodes[moved].stopped, None);
    assert!(world.state(moved, State::is_ready));
}

#[test]
fn damaged_copy_does_not_replace_an_original_that_restarts() {
    let mut world = with_rows(three_instances());
    let at = copy(&mut world, &[2])[0];
    rejoin::corrupt_wal(&mut world, at);
    world.start(at);
    restart(&mut world, 2, Duration::from_secs(4));
    world.run(Duration::from_secs(2));
    assert_eq!(world.state(at, |state| state.env.phase), Phase::Joining);
    assert_originals_serve(&mut world, 3);

    // The operator confirms that the instance has moved.
    let uuid = world.state(2, |state| state.env.identity.as_ref().unwrap().uuid);
    world.kill(2);
    ask(&mut world, Body::Expel { request: 1, uuid, force: true }).unwrap();
    world.run(Duration::from_secs(8));
    assert_eq!(world.voters(0, GroupId(1)), [1, 2, 4]);
}

#[test]
fn detached_copies_form_a_separate_cluster() {
    TableKind::ALL.into_iter().for_each(detach_copies);
}

fn detach_copies(kind: TableKind) {
    let mut world = with_rows_in(three_instances(), kind);
    let copies = copy(&mut world, &[0, 1, 2]);
    // One copy was started by mistake, and another one is detached twice.
    world.start(copies[0]);
    world.run(Duration::from_secs(1));
    world.kill(copies[0]);
    let mut detach = |at: usize| {
        let disk = &mut world.nodes[at].disk;
        basalt_core::offline::detach(|operation| disk.run(operation).unwrap(), "staging").unwrap()
    };
    let uuid = detach(copies[1]);
    assert!(copies.iter().all(|at| detach(*at) == uuid));
    copies.iter().for_each(|at| world.start(*at));
    world.run(Duration::from_secs(5));
    world.connect(copies[2], A);
    world.expect(copies[2], A, &[("delete from t where id > 10", "DELETE 90")]);
    assert_originals_serve(&mut world, 3);

    let joined = world.add_with(|config| config.peers = vec!["c3:1".into()]);
    copies.iter().for_each(|at| restart(&mut world, *at, Duration::ZERO));
    world.run(Duration::from_secs(5));
    let cluster = world.state(joined, |s| s.replicas.ring.as_ref().unwrap().state.cluster.clone());
    assert_eq!(cluster.map(|cluster| (cluster.uuid, cluster.name)), Some((uuid, "staging".into())));
    world.connect(joined, A);
    world.expect(joined, A, &[("select 'n=' || count(*) || '.' from t", "n=10.")]);
}

#[test]
fn detachment_can_be_undone_until_the_new_cluster_has_run() {
    use basalt_core::offline::{detach, undo_detach};
    let mut world = with_rows(three_instances());
    world.kill(2);
    let disk = &mut world.nodes[2].disk;
    assert!(undo_detach(|operation| disk.run(operation).unwrap()).is_err());
    for name in ["staging", "testing"] {
        detach(|operation| disk.run(operation).unwrap(), name).unwrap();
    }
    // Alone, it elects no leader.
    world.start(2);
    world.run(Duration::from_secs(3));
    world.kill(2);
    let disk = &mut world.nodes[2].disk;
    undo_detach(|operation| disk.run(operation).unwrap()).unwrap();
    assert!(disk.paths().iter().all(|path| !path.ends_with(".attached")));
    world.start(2);
    world.run(Duration::from_secs(3));
    assert_originals_serve(&mut world, 3);

    let mut world = with_rows(cluster_of(1, 1, |_| {}));
    world.kill(0);
    let disk = &mut world.nodes[0].disk;
    detach(|operation| disk.run(operation).unwrap(), "staging").unwrap();
    world.start(0);
    world.run(Duration::from_secs(1));
    world.kill(0);
    let disk = &mut world.nodes[0].disk;
    let refusal = undo_detach(|operation| disk.run(operation).unwrap()).unwrap_err();
    assert!(refusal.0.contains("has already run"), "{refusal:?}");
}
