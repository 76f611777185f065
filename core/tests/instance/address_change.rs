//! Tests of instances that restart at new addresses and find each other through `--peer`.

use super::*;

/// A node index and the node's new address.
type AddressChange = (usize, &'static str);

/// Kills the given nodes and restarts them at their new addresses, with `peers` as their only
/// configured peers.
fn restart_at_new_addresses(world: &mut World, moved: &[AddressChange], peers: &[&str]) {
    for (at, _) in moved {
        world.kill(*at);
    }
    for (at, address) in moved {
        let config = &mut world.nodes[*at].config;
        config.address = (*address).to_owned();
        config.peers = peers.iter().map(|peer| (*peer).to_owned()).collect();
    }
    for (at, _) in moved {
        world.start(*at);
    }
}

pub fn addresses_in_ring(world: &World, at: usize) -> Vec<String> {
    world.state(at, |state| {
        let instances = &state.replicas.ring.as_ref().unwrap().state.instances;
        instances.values().map(|instance| instance.endpoints.peer.clone()).collect()
    })
}

#[test]
fn all_instances_moved_at_once_find_each_other() {
    // Either all addresses are new or the old ones are rotated. The configured peers are all
    // instances or a single one.
    let new = [(0, "a:1"), (1, "b:1"), (2, "c:1")];
    let rotated = [(0, "i2:3301"), (1, "i3:3301"), (2, "i1:3301")];
    let cases: [(&[AddressChange], &[&str]); 5] = [
        (&new, &["a:1", "b:1", "c:1"]),
        (&new, &["a:1"]),
        (&new, &["c:1"]),
        (&rotated, &["i1:3301", "i2:3301", "i3:3301"]),
        (&rotated, &["i2:3301"]),
    ];
    for (moved, peers) in cases {
        let mut world = three_instances();
        restart_at_new_addresses(&mut world, moved, peers);
        world.run(Duration::from_secs(5));
        let expected: Vec<&str> = moved.iter().map(|(_, address)| *address).collect();
        for at in 0..3 {
            assert_eq!(world.online_count(at), 3, "{moved:?} through {peers:?}, as seen by {at}");
            assert_eq!(addresses_in_ring(&world, at), expected, "{moved:?} through {peers:?}");
        }
    }
}

#[test]
fn instance_whose_ring_replica_lags_registers_its_address_once() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId::RING)[0];
    let (moved, address) = ((leader + 1) % 3, world.nodes[leader].config.address.clone());
    restart_at_new_addresses(&mut world, &[(moved, "b:1")], &[&address]);
    world.nodes[moved].drops_raft =
        |group, message| group == GroupId::RING && message.entry_bytes() > 0;
    let applied =
        |world: &World| world.state(leader, |s| s.replicas.ring.as_ref().unwrap().applied);
    world.run(Duration::from_secs(3));
    assert!(addresses_in_ring(&world, leader).contains(&"b:1".to_owned()));
    let before = applied(&world);
    world.run(Duration::from_secs(2));
    assert_eq!(applied(&world), before);
}

#[test]
fn two_of_three_moved_at_once_find_each_other_and_the_third() {
    for peers in [&["b:1", "c:1"][..], &["i1:3301"]] {
        let mut world = three_instances();
        restart_at_new_addresses(&mut world, &[(1, "b:1"), (2, "c:1")], peers);
        world.run(Duration::from_secs(5));
        for at in 0..3 {
            assert_eq!(world.online_count(at), 3, "through {peers:?}, as seen by {at}");
            assert_eq!(addresses_in_ring(&world, at), ["i1:3301", "b:1", "c:1"]);
        }
    }
}

/// Checks that all instances learn each other's new addresses after a restart, although their only
/// configured peer is an instance that cannot become leader.
#[test]
fn new_addresses_propagate_through_one_common_peer() {
    let mut world = one_replica_set_of(5);
    world.run(Duration::from_secs(3));
    let moved = [(0, "a:1"), (1, "b:1"), (2, "c:1"), (3, "d:1"), (4, "e:1")];
    restart_at_new_addresses(&mut world, &moved, &["a:1"]);
    world.nodes[0].drops_raft =
        |_, message| message.to() == InstanceId(1) && message.entry_bytes() > 0;
    world.run(Duration::from_secs(5));
    for at in 0..5 {
        for (other, address) in moved {
            let id = InstanceId(other as u64 + 1);
            let known = world.state(at, |s| s.rpc.address_of(&s.replicas, id));
            assert_eq!(known, Some(PeerAddr::new(address)), "of {id} as seen by {at}");
        }
    }
}

#[test]
fn foreign_or_unjoined_peer_is_reported_and_ignored() {
    let mut world = three_instances();
    // Add two outsiders: one bootstraps its own cluster, and the other waits for an unreachable
    // peer.
    for peers in [&["i4:3301"][..], &["nobody:1"]] {
        let at = world.nodes.len();
        world.add(1);
        world.kill(at);
        world.nodes[at].disk = ModelDisk::default();
        world.nodes[at].config.peers = peers.iter().map(|peer| (*peer).to_owned()).collect();
        world.start(at);
    }
    world.run(Duration::from_secs(1));
    for at in 0..3 {
        world.kill(at);
    }
    let config = &mut world.nodes[0].config;
    config.address = "a:1".into();
    config.peers = vec!["i4:3301".into(), "i5:3301".into(), "away:1".into()];
    world.start(0);
    world.run(Duration::from_secs(8));
    assert_eq!(world.online_count(3), 1, "the other cluster should gain no member");
    let reason = world.state(0, |state| state.not_ready_reason()).unwrap();
    for part in [
        "1 of 3 voters",
        "default_1_2 at i2:3301",
        "--peer i4:3301 belongs to another cluster, \"basalt\"",
        "--peer i5:3301 has not joined any cluster yet",
        "--peer away:1 does not answer",
    ] {
        assert!(reason.contains(part), "{part}: {reason}");
    }
}
