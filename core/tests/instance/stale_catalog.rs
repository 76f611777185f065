//! Tests of a replica set leader whose catalog is older than the schema of its rows.

use super::*;

const CONN: ConnId = ConnId(7);

#[test]
fn leader_without_catalog_transfers_leadership() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let instance = world.nodes[leader].instance.as_ref().unwrap().state().clone();
    let task = {
        let instance = instance.clone();
        async move {
            basalt_core::internals::readiness::transfer_to_current_replica(&instance, None).await
        }
    };
    instance.borrow().env.spawner.spawn(task);
    world.run(Duration::from_millis(200));
    let leaders = world.leaders(GroupId(1));
    assert!(leaders.len() == 1 && leaders != [leader], "{leaders:?}");
}

/// Returns `count` instances with a table that has gained a column, of which the first `stale`
/// instances have not received the change from the ring. Also returns the indexes of the replica
/// set leader, which is stale, and of the ring leader.
fn cluster_with_stale_catalogs(count: u8, stale: usize) -> (World, usize, usize) {
    let mut world = one_replica_set_of(count);
    let [set_leader, ring_leader] = [0, usize::from(count) - 1];
    for (group, to) in [(GroupId(1), set_leader), (GroupId::RING, ring_leader)] {
        if let [leader] = world.leaders(group)[..]
            && leader != to
        {
            let id = world.state(to, |s| s.env.instance_id());
            let instance = world.nodes[leader].instance.as_ref().unwrap().state().clone();
            let state = &mut *instance.borrow_mut();
            let group = if group == GroupId::RING {
                &mut state.replicas.ring.as_mut().unwrap().group
            } else {
                &mut state.replicas.shard.as_mut().unwrap().group
            };
            group.transfer_leader(id);
        }
        world.run(Duration::from_secs(1));
        assert_eq!(world.leaders(group), [to]);
    }
    world.connect(ring_leader, CONN);
    assert!(world.returns(
        ring_leader,
        CONN,
        "create table t (id int primary key)",
        "CREATE TABLE"
    ));
    world.run(Duration::from_secs(1));
    for node in &mut world.nodes[..stale] {
        node.drops_raft = |group, m| group == GroupId::RING && m.entry_bytes() > 0;
    }
    world.query(ring_leader, CONN, "alter table t add v int");
    world.run(Duration::from_millis(1300));
    (world, set_leader, ring_leader)
}

#[test]
fn leader_with_persistently_stale_catalog_transfers_leadership() {
    let (mut world, set_leader, ring_leader) = cluster_with_stale_catalogs(3, 1);
    assert!(world.received(ring_leader, CONN, "ALTER TABLE"));
    world.query(ring_leader, CONN, "select * from t");
    world.run(Duration::from_secs(1));
    assert_eq!(world.response(ring_leader, CONN), None);
    assert_eq!(world.leaders(GroupId(1)), [set_leader], "the leader may still catch up");
    world.run(Duration::from_secs(10));
    let leaders = world.leaders(GroupId(1));
    assert!(leaders.len() == 1 && leaders != [set_leader], "{leaders:?}");
    assert!(
        world.received(ring_leader, CONN, "SELECT 0"),
        "{:?}",
        world.response(ring_leader, CONN)
    );
}

#[test]
fn leadership_is_not_transferred_to_another_stale_replica() {
    let (mut world, set_leader, ring_leader) = cluster_with_stale_catalogs(5, 2);
    for node in 0..5 {
        let [voters, votes] = [GroupId::RING, GroupId(1)].map(|group| {
            world
                .state(node, |s| s.replicas.group(group).map_or(0, |g| g.membership().voters.len()))
        });
        assert_eq!((voters, votes), (5, 5));
    }
    assert_eq!(world.leaders(GroupId(1)), [set_leader]);
    world.run(Duration::from_secs(10));
    let leaders = world.leaders(GroupId(1));
    assert!(leaders.len() == 1 && leaders[0] > 1, "{leaders:?}");
    assert!(world.returns(ring_leader, CONN, "select * from t", "SELECT 0"));
}

#[test]
fn leadership_moves_only_to_a_newer_catalog_while_ring_has_no_leader() {
    for stale in [0, 1] {
        let (mut world, set_leader, _) = cluster_with_stale_catalogs(3, stale);
        let term =
            |world: &World| world.state(0, |s| s.replicas.group(GroupId(1)).unwrap().term().0);
        let before = term(&world);
        world.nodes.iter_mut().for_each(|node| node.drops_raft = |group, _| group == GroupId::RING);
        world.run(Duration::from_secs(30));
        assert_eq!(world.leaders(GroupId(1)) == [set_leader], stale == 0);
        assert_eq!(term(&world), before + stale as u64, "leadership must not circulate");
    }
}

/// A message is relayed at most once, but the only path between the two leaders has two relays.
#[test]
fn leader_that_is_cut_off_from_the_ring_leader_transfers_leadership() {
    let mut world = world::cluster_of(2, 3, |_| {});
    world.expect(0, ConnId(1), &[("create table t (id int primary key)", "CREATE TABLE")]);
    world.transfer_leadership(GroupId::RING, 0);
    world.transfer_leadership(GroupId(2), 5);
    for (near, far) in [(5, 0), (5, 1), (5, 2), (0, 3), (0, 4)] {
        world.nodes[near].unreachable.push(far);
        world.nodes[far].unreachable.push(near);
    }
    world.run(Duration::from_secs(30));
    assert_eq!(world.leaders(GroupId::RING), [0]);
    assert_ne!(world.leaders(GroupId(2)), [5]);
    let insert = "insert into t select generate_series(1, 100)";
    world.expect(0, ConnId(1), &[(insert, "INSERT 0 100")]);
    // The change outwaits the catalog lease of the instance that it cannot reach.
    world.query(0, ConnId(1), "alter table t add v int");
    world.run(Duration::from_secs(2));
    world.assert_received(0, ConnId(1), "ALTER TABLE");
}

#[test]
fn new_session_is_warned_unless_its_catalog_is_current() {
    let (mut world, stale, ring_leader) = cluster_with_stale_catalogs(3, 1);
    assert!(world.received(ring_leader, CONN, "ALTER TABLE"));
    world.connect(stale, CONN);
    assert!(world.is_ready(stale, CONN), "the instance must stay open for diagnosis");
    assert!(world.received(stale, CONN, "may be stale"), "{:?}", world.response(stale, CONN));

    world.nodes[stale].drops_raft = |_, _| false;
    world.run(Duration::from_secs(1));
    let later = ConnId(8);
    world.connect(stale, later);
    assert!(world.is_ready(stale, later) && !world.received(stale, later, "may be stale"));
    let column = "select from pg_attribute where attrelid = 't'::regclass and attname = 'v'";
    world.expect(stale, later, &[(column, "SELECT 1")]);
}

#[test]
fn follower_catches_up_with_ring_leader_whose_disk_hangs() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId::RING)[0];
    let follower = (leader + 1) % 3;
    // The followers commit an entry that the leader cannot persist, and therefore cannot apply.
    world.nodes[leader].write_time = 60_000 * MS;
    let instance = world.nodes[leader].instance.as_ref().unwrap().state().clone();
    let proposed =
        instance.borrow_mut().replicas.ring.as_mut().unwrap().group.propose(Bytes::new());
    let index = proposed.expect("the instance leads the ring");
    let end = world.now + 1_000 * MS;
    while world.state(leader, |s| s.replicas.ring.as_ref().unwrap().group.committed() < index) {
        assert!(world.now < end, "the entry was not committed");
        world.step();
    }

    world.connect(follower, CONN);
    assert!(world.state(leader, |s| s.replicas.ring.as_ref().unwrap().applied < index));
    assert_eq!(world.usage(leader).serving, 0);
    assert!(world.is_ready(follower, CONN) && !world.received(follower, CONN, "may be stale"));
}

#[test]
fn schema_change_fires_an_event_trigger_that_its_instance_has_not_seen() {
    let (mut world, stale, ring_leader) = cluster_with_stale_catalogs(3, 1);
    world.connect(stale, CONN);
    let create = "create function never() returns event_trigger language plpgsql as \
                  $$ begin raise 'refused'; end $$; \
                  create event trigger never on ddl_command_start execute function never()";
    world.query(ring_leader, CONN, create);
    world.run(Duration::from_secs(3));
    assert!(world.received(ring_leader, CONN, "CREATE EVENT TRIGGER"));
    world.query(stale, CONN, "create table unwatched (a int)");
    world.run(Duration::from_millis(100));
    world.nodes[stale].drops_raft = |_, _| false;
    world.run(Duration::from_secs(3));
    assert!(world.received(stale, CONN, "refused"), "{:?}", world.response(stale, CONN));
}
