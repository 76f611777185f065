//! Tests of instances that rejoin after losing their data or identity, and of how they find a peer
//! to contact.

use super::*;
use basalt_core::internals::identity;
use basalt_core::internals::membership::state::peer_file::{FILE, PeerList};

/// Corrupts the WAL of the bootstrap instance, whose only configured peer is itself, and restarts
/// it.
fn restart_first_with_corrupt_wal(world: &mut World) {
    assert_eq!(world.nodes[0].config.peers, ["i1:3301"]);
    world.kill(0);
    corrupt_wal(world, 0);
    world.start(0);
    world.run(Duration::from_secs(8));
}

/// Checks that an instance that is killed before it receives its join reply gets the same id after
/// a restart. No other instance can bootstrap the replica set that was assigned to it.
#[test]
fn instance_killed_while_joining_keeps_its_id() {
    let mut world = three_instances();
    for node in &mut world.nodes {
        node.drops_outgoing =
            |body| matches!(body, Body::JoinReply(message::JoinReply::Accepted { .. }));
    }
    let founder = world.add(3);
    world.run(Duration::from_secs(2));
    world.kill(founder);
    world.nodes.iter_mut().for_each(|node| node.drops_outgoing = |_| false);
    world.add(3);
    world.run(Duration::from_secs(2));
    world.start(founder);
    world.run(Duration::from_secs(8));
    assert_eq!(
        (world.state(founder, |state| state.env.instance_id()), world.online_count(0)),
        (InstanceId(4), 5)
    );
    assert!(!world.nodes[founder].disk.paths().contains(&identity::JOINING_FILE.to_owned()));
}

#[test]
fn new_instance_finds_a_ring_leader_that_joined_after_it() {
    let mut world = one_replica_set_of(1);
    let slow = world.add(1);
    world.nodes[slow].drops_outgoing = |body| !matches!(body, Body::Join(_));
    world.run(Duration::from_secs(1));
    let later = [(); 2].map(|()| world.add_with(|config| config.peers.truncate(1)));
    world.run(Duration::from_secs(3));
    world.transfer_leadership(GroupId::RING, later[1]);
    assert_eq!(world.online_count(0), 3);
    world.nodes[slow].drops_outgoing = |_| false;
    world.run(Duration::from_secs(8));
    assert_eq!(world.online_count(0), 4);
}

#[test]
fn instance_joins_without_a_link_to_the_ring_leader() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId::RING)[0];
    let joining = world.add(3);
    world.nodes[leader].unreachable.push(joining);
    world.nodes[joining].unreachable.push(leader);
    world.run(Duration::from_secs(15));
    assert_eq!(world.leaders(GroupId::RING), [leader]);
    assert_eq!((world.online_count(leader), world.online_count(joining)), (4, 4));
}

pub fn corrupt_wal(world: &mut World, at: usize) {
    let disk = &mut world.nodes[at].disk;
    let log = disk.paths().into_iter().find(|path| path.starts_with("wal/")).unwrap();
    disk.file(&log)[3] ^= 1;
}

#[test]
fn bootstrap_instance_rejoins_through_peer_file() {
    let mut world = three_instances();
    let cluster = world.state(1, |state| state.env.cluster_tag());
    restart_first_with_corrupt_wal(&mut world);
    assert_eq!(world.nodes[0].stopped, None);
    assert_eq!(world.state(0, |s| s.env.instance_id()), InstanceId(4));
    assert_eq!(world.online_count(1), 3);
    assert_eq!(world.voters(0, GroupId(1)), [2, 3, 4]);
    // A crash after discarding the old identity and before getting a new one must not bootstrap a
    // new cluster.
    world.kill(0);
    world.nodes[0].disk.remove(identity::FILE);
    world.start(0);
    world.run(Duration::from_secs(12));
    assert_eq!(world.state(0, |state| state.env.cluster_tag()), cluster);
    assert_eq!(world.state(0, |s| s.env.instance_id()), InstanceId(5));
    assert_eq!(world.online_count(1), 3);
}

#[test]
fn bootstrap_instance_needed_for_ring_quorum_keeps_its_data() {
    let mut world = World::new();
    world.add(2);
    world.run(Duration::from_millis(100));
    world.add(2);
    world.run(Duration::from_secs(3));
    assert_eq!(world.voters(0, GroupId::RING), [1, 2]);
    restart_first_with_corrupt_wal(&mut world);
    let stopped = world.nodes[0].stopped.clone();
    assert!(matches!(stopped, Some(StopReason::Unusable(_))), "{stopped:?}");
    assert!(world.nodes[0].disk.paths().contains(&identity::FILE.to_owned()));
}

/// Returns three instances in replica sets of at most `replication_factor` members. All are ring
/// voters, so the ring tolerates the loss of any one.
fn three_in_sets_of(replication_factor: u8) -> World {
    let mut world = World::new();
    for _ in 0..3 {
        world.add(replication_factor);
        world.run(Duration::from_secs(2));
    }
    assert_eq!(world.voters(0, GroupId::RING), [1, 2, 3]);
    world
}

#[test]
fn bootstrap_instance_needed_for_replica_set_quorum_keeps_its_data() {
    for (replication_factor, voters) in [(2, vec![1, 2]), (1, vec![1])] {
        let mut world = three_in_sets_of(replication_factor);
        assert_eq!(world.voters(0, GroupId(1)), voters);
        restart_first_with_corrupt_wal(&mut world);
        let stopped = world.nodes[0].stopped.clone();
        assert!(
            matches!(&stopped, Some(StopReason::Unusable(text)) if text.contains("left in place")),
            "{stopped:?}"
        );
        let paths = world.nodes[0].disk.paths();
        assert!(paths.contains(&identity::FILE.to_owned()), "{paths:?}");
        assert!(!paths.iter().any(|path| path.starts_with("damaged/")), "{paths:?}");
        let members = world.state(1, |s| {
            let ring = &s.replicas.ring.as_ref().unwrap().state;
            ring.instances.values().filter(|i| i.is_member()).map(|i| i.id.0).collect::<Vec<_>>()
        });
        assert_eq!(members, [1, 2, 3], "the instance should remain a member");
    }
}

#[test]
fn instance_needed_for_replica_set_quorum_is_not_replaced() {
    let mut world = three_in_sets_of(2);
    assert_eq!(world.voters(0, GroupId(1)), [1, 2]);
    let members = |world: &World| {
        let ring = |s: &State| s.replicas.ring.as_ref().unwrap().state.clone();
        let all = world.state(0, ring).instances.into_values();
        all.filter(|i| i.is_member()).map(|i| i.id.0).collect::<Vec<_>>()
    };
    world.kill(1);
    let intact = world.nodes[1].disk.clone();
    corrupt_wal(&mut world, 1);
    // Try a corrupt disk, then an empty one, as when the volume is not mounted.
    for disk in [world.nodes[1].disk.clone(), ModelDisk::default()] {
        world.kill(1);
        world.nodes[1].disk = disk;
        let before = world.nodes[1].disk.paths();
        world.start(1);
        world.run(Duration::from_secs(8));
        assert_eq!(world.nodes[1].stopped, None);
        assert_eq!(world.state(1, |s| s.env.phase), Phase::Joining);
        let mut after = world.nodes[1].disk.paths();
        after.retain(|path| path != identity::JOINING_FILE);
        assert_eq!(after, before, "no file should be moved");
        assert_eq!(members(&world), [1, 2, 3], "the instance should remain a member");
    }
    world.kill(1);
    world.nodes[1].disk = intact;
    world.start(1);
    world.run(Duration::from_secs(3));
    assert_eq!(world.online_count(0), 3);
    assert_eq!(world.leaders(GroupId(1)).len(), 1);
}

#[test]
fn instance_without_configured_peers_or_rows_rejoins_in_a_new_replica_set() {
    let mut world = three_in_sets_of(2);
    assert_eq!(world.voters(2, GroupId(2)), [3]);
    world.nodes[2].config.peers = vec![world.nodes[2].config.address.clone()];
    world.kill(2);
    corrupt_wal(&mut world, 2);
    world.start(2);
    world.run(Duration::from_secs(8));
    assert_eq!(world.nodes[2].stopped, None);
    assert_eq!(world.voters(2, GroupId(3)), [4]);
    assert_eq!(world.online_count(0), 3);
}

#[test]
fn no_bootstrap_after_identity_loss_in_a_two_instance_cluster() {
    for replication_factor in 1..3 {
        let mut world = World::new();
        world.add(replication_factor);
        world.run(Duration::from_secs(2));
        assert!(!world.nodes[0].disk.paths().contains(&FILE.to_owned()), "there are no peers yet");
        world.add(replication_factor);
        world.run(Duration::from_secs(2));
        assert_eq!(read_peer_file(&mut world).addresses, [""; 0]);
        world.kill(0);
        world.nodes[0].disk.remove(identity::FILE);
        world.start(0);
        world.run(Duration::from_secs(2));
        assert_stopped_for_missing_peer(&world);
    }
}

#[test]
fn corrupt_peer_file_provides_no_peers() {
    let mut world = three_instances();
    let file = world.nodes[0].disk.file(FILE);
    let at = file.len() / 2;
    file[at] ^= 1;
    world.kill(0);
    world.start(0);
    world.run(Duration::from_secs(3));
    assert_eq!(world.online_count(1), 3, "the peer file is only a hint");
    restart_first_with_corrupt_wal(&mut world);
    assert_eq!(world.nodes[0].stopped, None, "the peer file should be rewritten");
    assert_eq!(world.online_count(1), 3);
    // If the WAL is corrupt as well, the operator has to supply a peer.
    world.nodes[0].disk.file(FILE)[12] ^= 1;
    restart_first_with_corrupt_wal(&mut world);
    assert_stopped_for_missing_peer(&world);
    world.kill(0);
    world.nodes[0].config.peers.push("i2:3301".into());
    world.start(0);
    world.run(Duration::from_secs(8));
    assert_eq!(world.nodes[0].stopped, None);
    assert_eq!(world.online_count(1), 3);
    world.nodes[0].config.peers.pop();
    // Without an identity file, even an unreadable peer file prevents bootstrapping a new cluster.
    world.kill(0);
    world.nodes[0].disk.remove(identity::FILE);
    world.nodes[0].disk.file(FILE)[12] ^= 1;
    world.start(0);
    world.run(Duration::from_secs(1));
    assert_stopped_for_missing_peer(&world);
}

#[test]
fn peer_file_of_another_cluster_provides_no_peers() {
    let mut world = three_instances();
    let own = world.nodes[0].disk.file(FILE);
    let cluster_at = 9..25;
    own[cluster_at].fill(7);
    let body = own.len() - 4;
    let crc = crc32fast::hash(&own[..body]).to_le_bytes();
    own[body..].copy_from_slice(&crc);
    restart_first_with_corrupt_wal(&mut world);
    assert_stopped_for_missing_peer(&world);
}

fn assert_stopped_for_missing_peer(world: &World) {
    let stopped = world.nodes[0].stopped.as_ref();
    assert!(
        matches!(stopped, Some(StopReason::NeedsPeer(reason)) if reason.contains("--peer")),
        "{stopped:?}"
    );
}

fn read_peer_file(world: &mut World) -> PeerList {
    PeerList::decode(Bytes::copy_from_slice(world.nodes[0].disk.file(FILE))).unwrap()
}

#[test]
fn io_error_on_peer_file_does_not_prevent_startup() {
    let mut world = three_instances();
    let before = read_peer_file(&mut world);
    world.kill(0);
    world.nodes[0].fail_peer_file_open = true;
    world.nodes[0].disk.file(FILE).clear();
    world.start(0);
    world.run(Duration::from_secs(3));
    assert_eq!(world.nodes[0].stopped, None);
    assert_eq!(world.online_count(1), 3);
    assert_eq!(read_peer_file(&mut world), before, "the peer file should be rewritten");
}

/// Sends a forced expel request for `uuid` to node `contacted`, as an operator would, and runs the
/// cluster for three seconds.
pub(super) fn expel(world: &mut World, contacted: usize, uuid: uuid::Uuid) {
    let body = Body::Expel { request: 1, uuid, force: true };
    let event = Event::Peer { from: PeerAddr::new("operator:1"), msg: Msg::new(0, body) };
    world.push(contacted, MS, event);
    world.run(Duration::from_secs(3));
}

/// Returns a three-instance cluster from which one instance, other than node 0, has been expelled.
fn three_with_one_expelled() -> World {
    let mut world = three_instances();
    let expelled = (1..3).find(|at| !world.leaders(GroupId::RING).contains(at)).unwrap();
    let uuid = world.state(expelled, |s| s.env.identity.as_ref().unwrap().uuid);
    expel(&mut world, 0, uuid);
    assert_eq!(world.voters(0, GroupId::RING).len(), 2);
    world
}

#[test]
fn instance_expelled_before_it_receives_ring_state_stops() {
    let mut world = three_instances();
    world.kill(0);
    corrupt_wal(&mut world, 0);
    world.start(0);
    let has_rejoined = |world: &World| {
        world.state(0, |s| s.env.identity.as_ref().is_some_and(|own| own.id == InstanceId(4)))
    };
    while !has_rejoined(&world) {
        world.run(Duration::from_micros(100));
    }
    // The new identity is now durable, but no ring state is.
    world.run(Duration::from_millis(2));
    let knows_the_cluster =
        |s: &State| s.replicas.ring.as_ref().is_some_and(|ring| ring.state.cluster.is_some());
    assert!(!world.state(0, knows_the_cluster));
    let uuid = world.state(0, |s| s.env.identity.as_ref().unwrap().uuid);
    world.kill(0);
    expel(&mut world, 1, uuid);
    world.start(0);
    world.run(Duration::from_secs(5));
    let stopped = world.nodes[0].stopped.clone();
    assert!(matches!(stopped, Some(StopReason::Expelled)), "{stopped:?}");
}

#[test]
fn no_bootstrap_while_another_member_may_exist() {
    let mut world = three_with_one_expelled();
    assert_eq!(read_peer_file(&mut world).addresses, [""; 0], "the peers have no quorum alone");
    world.kill(0);
    world.nodes[0].disk.remove(identity::FILE);
    let before = world.nodes[0].disk.paths();
    world.start(0);
    world.run(Duration::from_secs(2));
    assert_stopped_for_missing_peer(&world);
    assert_eq!(world.nodes[0].disk.paths(), before, "no file should be moved");
}

#[test]
fn instance_without_identity_contacts_only_configured_peers() {
    let mut world = three_instances();
    // Add an instance that will later bootstrap a separate cluster.
    world.add(3);
    world.kill(3);
    world.nodes[3].config.peers = vec!["i4:3301".into()];
    world.kill(0);
    world.nodes[0].disk.remove(identity::FILE);
    world.nodes[0].config.peers = vec!["i1:3301".into(), "i4:3301".into()];
    world.start(0);
    world.run(Duration::from_secs(5));
    assert_eq!(world.state(0, |s| s.env.phase), Phase::Joining);
    world.start(3);
    world.run(Duration::from_secs(8));
    assert_eq!(
        world.state(0, |state| state.env.cluster_tag()),
        world.state(3, |state| state.env.cluster_tag())
    );
    assert_ne!(
        world.state(0, |state| state.env.cluster_tag()),
        world.state(1, |state| state.env.cluster_tag())
    );
}
