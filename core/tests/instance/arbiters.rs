//! Two replicas and a witness: failover, degraded operation, and the replacement of each of them.

use basalt_core::internals::membership::shutdown::apply_in_ring;

use super::*;

const CONN: ConnId = ConnId(1);
const SET: GroupId = GroupId::FIRST;
const ARBITER: usize = 2;
const TIERS: &str = r#"{"hot": {"replication_factor": 2}, "arbiter": {"arbiter": true}}"#;
const SECRET: &str = "a value that only the replicas may store";

/// Returns a replica set that node 0 leads, with one row in the table `t`, and a client on each
/// node.
fn two_replicas_and_a_witness() -> World {
    let mut world = World::new();
    for (tier, dc) in [("hot", "a"), ("hot", "b"), ("arbiter", "c")] {
        world.add_in_tier(tier, TIERS, dc);
    }
    (0..3).for_each(|at| world.connect(at, CONN));
    assert_eq!(world.voters(0, SET), [1, 2, InstanceId(3).as_witness().0]);
    let setup =
        format!("CREATE TABLE t (k int PRIMARY KEY, v text); INSERT INTO t VALUES (1, '{SECRET}')");
    world.expect(0, CONN, &[(&setup, "INSERT 0 1")]);
    world
}

fn status(world: &World) -> String {
    let leader = world.leaders(GroupId::RING)[0];
    world.state(leader, |s| {
        s.render_description(message::DescribeFormat::Status, &Default::default())
    })
}

fn disk_contains(world: &mut World, at: usize, text: &str) -> bool {
    let disk = &mut world.nodes[at].disk;
    disk.paths()
        .iter()
        .any(|path| disk.file(path).windows(text.len()).any(|at| at == text.as_bytes()))
}

#[test]
fn any_one_instance_may_fail_and_the_arbiter_stores_no_rows() {
    let mut world = two_replicas_and_a_witness();
    for (round, failed) in [0, 1, ARBITER].into_iter().enumerate() {
        let at = (failed + 1) % 2;
        world.kill(failed);
        world.run(Duration::from_millis(500));
        world.expect(
            at,
            CONN,
            &[(&format!("INSERT INTO t VALUES ({}, '{SECRET}')", round + 2), "INSERT")],
        );
        assert_eq!(
            status(&world).contains("hot_1 is degraded"),
            failed != ARBITER,
            "{}",
            status(&world)
        );
        world.start(failed);
        world.run(Duration::from_secs(1));
        world.connect(failed, CONN);
        assert!(!status(&world).contains("degraded"), "{}", status(&world));
    }
    world.expect(1, CONN, &[("SELECT 'rows ' || count(*) FROM t", "rows 4")]);
    assert_eq!(
        [0, 1, ARBITER].map(|at| disk_contains(&mut world, at, SECRET)),
        [true, true, false]
    );
    world.accept(ARBITER, ConnId(2), ConnKind::Postgres);
    world.run(Duration::from_secs(6));
    assert!(world.received(ARBITER, ConnId(2), "is an arbiter and accepts no clients"));
}

#[test]
fn stale_replica_is_neither_elected_nor_given_a_new_peer() {
    let mut world = two_replicas_and_a_witness();
    world.kill(1);
    world.expect(0, CONN, &[("INSERT INTO t VALUES (2)", "INSERT")]);
    world.kill(0);
    let disk = std::mem::take(&mut world.nodes[0].disk);
    world.nodes[0].config.peers = vec!["i2:3301".into()];
    world.start(0);
    world.start(1);
    world.run(Duration::from_secs(8));
    assert_eq!((world.leaders(SET), world.state(0, |s| s.env.phase)), (vec![], Phase::Joining));
    world.kill(0);
    world.nodes[0].disk = disk;
    world.start(0);
    world.run(Duration::from_secs(1));
    world.connect(1, CONN);
    world.expect(1, CONN, &[("SELECT 'rows ' || count(*) FROM t", "rows 2")]);
}

#[test]
fn degraded_writes_can_be_refused() {
    let mut world = two_replicas_and_a_witness();
    world.expect(0, CONN, &[("CREATE SEQUENCE s", "CREATE SEQUENCE")]);
    world.expect(0, CONN, &[("ALTER SYSTEM SET degraded_writes = off FOR TIER hot", "ALTER")]);
    world.kill(1);
    assert!(!world.returns(0, CONN, "INSERT INTO t VALUES (2)", "INSERT"), "it has only one copy");
    world.start(1);
    world.run(Duration::from_secs(1));
    assert!(world.received(0, CONN, "INSERT 0 1"));

    world.connect(1, CONN);
    world.kill(0);
    world.run(Duration::from_secs(1));
    assert!(status(&world).contains("rejects writes"), "{}", status(&world));
    world.expect(
        1,
        CONN,
        &[
            ("SELECT 'rows ' || count(*) FROM t", "rows 2"),
            ("INSERT INTO t VALUES (3)", "25006"),
            ("SELECT nextval('s')", "25006"),
            ("TRUNCATE t", "25006"),
            ("BEGIN; DELETE FROM t; COMMIT", "25006"),
            ("ROLLBACK", "ROLLBACK"),
        ],
    );
    // ALTER SYSTEM waits for the lost instance until it is offline.
    world.query(1, CONN, "ALTER SYSTEM RESET degraded_writes FOR TIER hot");
    world.run(Duration::from_secs(6));
    world.expect(1, CONN, &[("INSERT INTO t VALUES (3)", "INSERT 0 1")]);
}

#[test]
fn leader_that_withholds_a_schema_change_is_still_reported() {
    let mut world = two_replicas_and_a_witness();
    world.expect(0, CONN, &[("ALTER SYSTEM SET degraded_writes = off", "ALTER")]);
    world.kill(1);
    world.run(Duration::from_secs(7));
    world.query(0, CONN, "CREATE TABLE u (k int)");
    world.run(Duration::from_secs(9));
    let status = status(&world);
    assert!(status.contains("rejects writes") && !status.contains("no leader"), "{status}");
}

/// Applies the ring entry of `basalt expel` to a copy of the ring of node `at`, and returns the
/// message of its refusal.
fn refusal_to_expel(world: &World, at: usize, id: InstanceId) -> Option<String> {
    let mut ring = world.state(at, |state| state.replicas.ring.as_ref().unwrap().state.clone());
    let entry = basalt_cluster::RingEntry::Expel { id, force: false, at: basalt_runtime::Wall(0) };
    ring.apply(basalt_base::LogIndex(ring.applied.0 + 1), &entry).err().map(|error| error.message)
}

#[test]
fn only_current_replica_is_not_expelled_without_force() {
    let mut world = two_replicas_and_a_witness();
    world.kill(1);
    world.run(Duration::from_secs(1));
    world.expect(0, CONN, &[("INSERT INTO t VALUES (2)", "INSERT 0 1")]);
    world.kill(0);
    world.start(1);
    world.run(Duration::from_secs(10));
    let refusal = refusal_to_expel(&world, 1, InstanceId(1));
    assert!(refusal.is_some_and(|message| message.contains("has lost its quorum")));
}

#[test]
fn degraded_writes_stay_refused_after_the_arbiter_is_expelled() {
    let mut world = two_replicas_and_a_witness();
    world.expect(0, CONN, &[("ALTER SYSTEM SET degraded_writes = off", "ALTER")]);
    world.kill(1);
    world.run(Duration::from_secs(1));
    let uuid =
        world.state(0, |s| s.replicas.ring.as_ref().unwrap().state.instances[&InstanceId(3)].uuid);
    let refusal = controls::ask(&mut world, Body::Expel { request: 1, uuid, force: true });
    assert!(refusal.unwrap_err().message.ends_with("needs it for its quorum"));
    // The entry still reaches the ring if the replica fails after that check.
    let entry = basalt_cluster::RingEntry::Expel { id: InstanceId(3), force: true, at: Wall(0) };
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    world.state(0, |state| {
        state.env.spawner.spawn(async move { apply_in_ring(&instance, entry).await.unwrap() });
    });
    world.run(Duration::from_secs(2));
    assert!(world.state(0, |s| s.replicas.ring.as_ref().unwrap().state.arbiter_of(SET).is_none()));
    world.expect(0, CONN, &[("INSERT INTO t VALUES (2)", "25006")]);
}

#[test]
fn status_warns_of_a_replica_beside_its_witness() {
    let mut world = two_replicas_and_a_witness();
    world.kill(1);
    world.nodes[1].config.failure_domain = world.nodes[ARBITER].config.failure_domain.clone();
    world.start(1);
    world.run(Duration::from_secs(3));
    assert!(status(&world).contains("failure domain of its witness"), "{}", status(&world));
}

#[test]
fn status_shows_a_witness_only_once_it_votes_and_warns_when_it_is_offline() {
    let mut world = World::new();
    world.add_in_tier("hot", TIERS, "a");
    world.add_in_tier("hot", TIERS, "b");
    world.nodes[0].drops_outgoing =
        |body| matches!(body, Body::Raft(all) if all.iter().any(|(_, one)| one.to().is_witness()));
    world.add_in_tier("arbiter", TIERS, "c");
    assert!(!status(&world).contains("2/2 + "), "{}", status(&world));
    world.nodes[0].drops_outgoing = |_| false;
    world.run(Duration::from_secs(2));
    assert!(status(&world).contains("2/2 + "), "{}", status(&world));
    world.kill(ARBITER);
    world.run(Duration::from_secs(7));
    assert!(status(&world).contains("has an offline witness"), "{}", status(&world));
}

#[test]
fn replica_and_arbiter_are_replaced_after_losing_their_disks() {
    let mut world = two_replicas_and_a_witness();
    for at in [0, ARBITER] {
        world.kill(at);
        world.nodes[at].disk = ModelDisk::default();
        world.nodes[at].config.peers = vec!["i2:3301".into()];
        world.start(at);
        world.run(Duration::from_secs(6));
    }
    assert_eq!(world.voters(1, SET), [2, 4, InstanceId(5).as_witness().0], "{}", status(&world));
    world.connect(0, CONN);
    world.kill(1);
    world.run(Duration::from_millis(500));
    world.expect(0, CONN, &[("UPDATE t SET v = 'new' RETURNING 'key ' || k", "key 1")]);
}

#[test]
fn witness_bounds_its_wal_and_restarts_from_a_snapshot_mark() {
    let mut world = two_replicas_and_a_witness();
    let witness = |s: &State| {
        let (group, applied) = s.replication.witnesses().find(|(own, _)| own.id() == SET).unwrap();
        (group.node().snapshot().index, applied)
    };
    for round in 0..1_100 {
        world.query(0, CONN, &format!("UPDATE t SET v = '{round}'"));
        world.run(Duration::from_millis(4));
    }
    world.run(Duration::from_millis(100));
    let before = world.state(ARBITER, witness);
    assert!(before.0 > LogIndex(1_000), "{before:?}");
    world.kill(ARBITER);
    world.start(ARBITER);
    world.run(Duration::from_secs(1));
    assert_eq!(world.state(ARBITER, witness), before);
}

#[test]
fn witness_follows_changes_of_the_replication_factor() {
    let (mut world, tiers) = (World::new(), TIERS.replace('2', "1"));
    for (tier, dc) in [("hot", "a"), ("arbiter", "c")] {
        world.add_in_tier(tier, &tiers, dc);
    }
    world.connect(0, CONN);
    let set = |factor, scope| format!("ALTER SYSTEM SET replication_factor = {factor} {scope}");
    world.expect(
        0,
        CONN,
        &[
            (&set(2, ""), "Add FOR TIER"),
            (&set(2, "FOR TIER arbiter"), "is for arbiters"),
            (&set(2, "FOR TIER hot"), "ALTER SYSTEM"),
        ],
    );
    assert_eq!(world.voters(0, SET), [1]);
    world.add_in_tier("hot", &tiers, "b");
    world.run(Duration::from_secs(2));
    assert_eq!(world.voters(0, SET), [1, 3, InstanceId(2).as_witness().0]);
    world.expect(0, CONN, &[(&set(3, "FOR TIER hot"), "Expel the arbiter")]);

    let uuid =
        world.state(0, |s| s.replicas.ring.as_ref().unwrap().state.instances[&InstanceId(2)].uuid);
    super::rejoin::expel(&mut world, 0, uuid);
    world.run(Duration::from_secs(3));
    world.expect(0, CONN, &[(&set(3, "FOR TIER hot"), "ALTER SYSTEM")]);
    world.add_in_tier("hot", &tiers, "c");
    world.run(Duration::from_secs(2));
    assert_eq!(world.voters(0, SET), [1, 3, 4]);
}

#[test]
fn leader_is_replaced_if_its_disk_stalls_on_an_entry_of_the_ring() {
    let mut world = two_replicas_and_a_witness();
    world.run(Duration::from_secs(1));
    assert_eq!((world.leaders(SET), world.leaders(GroupId::RING)), (vec![0], vec![0]));
    let last_index = |world: &World| {
        world.state(0, |state| state.replicas.shard.as_ref().unwrap().group.last_index())
    };
    let before = last_index(&world);
    world.nodes[0].write_time = 10_000 * MS;
    world.query(1, CONN, "CREATE VIEW v AS SELECT 1");
    world.run(Duration::from_millis(200));
    assert_eq!(last_index(&world), before, "the replica set has nothing to sync");
    world.run(Duration::from_millis(600));
    assert_eq!(world.leaders(SET), [1]);
}
