//! Tests of cold tables in tiers, beside arbiters, and in the recovery from a loss of quorum.

use super::cold_faults::cold_paths;
use super::cold_tables::{LOADED, TOTALS, change_limits};
use super::golden::Session;
use super::quorum_loss::plan_and_apply;
use super::*;

/// Returns the numbers of the nodes that have cold files.
fn nodes_with_files(world: &World) -> Vec<usize> {
    (0..world.nodes.len()).filter(|at| !cold_paths(world, *at).is_empty()).collect()
}

#[test]
fn table_moves_between_tiers_and_engines() {
    let mut world = World::new();
    let tiers = r#"{"cold": {"bucket_count": 50}, "compute": {"bucket_count": 0}}"#;
    for tier in ["hot", "cold", "compute"] {
        world.add_in_tier(tier, tiers, "a");
    }
    world.run(Duration::from_secs(2));
    let mut session = Session::in_world(world);
    let columns = "id int primary key, v int, note text unique";
    session.expect(&format!("create table t ({columns}) using vinyl in tier cold"), "CREATE");
    session.expect("create index on t (v)", "CREATE INDEX");
    session.expect("insert into t select g, g, md5(g::text) from generate_series(1, 600) g", "600");
    // The buckets that move to the second replica set have IDs outside the default tier's.
    session.world.add_in_tier("cold", tiers, "a");
    session.world.run(Duration::from_secs(3));
    session.expect("select 'n' || count(*) from basalt_stat_cold_storage", "n2");
    let to = |tier| format!("alter table t distributed by (id) in tier {tier}");
    let engine = |name| format!("alter table t set access method {name}");
    for (change, expected) in [
        (format!("begin; {}; {}; rollback", to("hot"), engine("memtx")), vec![1, 3]),
        (to("hot"), vec![0]),
        (engine("memtx"), vec![]),
        (format!("begin; {}; {}; commit", engine("vinyl"), to("cold")), vec![1, 3]),
    ] {
        assert!(!session.run(&change).contains("ERROR"), "{change}");
        session.world.run(Duration::from_secs(4));
        assert_eq!(nodes_with_files(&session.world), expected, "{change}");
        session.expect(TOTALS, LOADED);
        session.expect("select 'id' || id from t where v = 7", "id7\nSELECT 1");
        session.expect("insert into t values (0, 0, md5('7'))", "23505");
        session.world.check_stores();
    }
}

#[test]
fn replica_beside_a_witness_catches_up_from_files() {
    let mut world = World::new();
    let tiers = r#"{"hot": {"replication_factor": 2}, "arbiter": {"arbiter": true}}"#;
    for (tier, dc) in [("hot", "a"), ("hot", "b"), ("arbiter", "c")] {
        world.add_in_tier(tier, tiers, dc);
    }
    change_limits(&mut world, |limits| limits.log_before_snapshot = 8 << 10);
    world.kill(1);
    world.run(Duration::from_secs(1));
    let mut session = Session::in_world(world);
    session.load();
    session.world.start(1);
    session.world.run(Duration::from_secs(3));
    assert_eq!(nodes_with_files(&session.world), [0, 1]);
    assert!(
        session
            .world
            .state(2, |state| state.cold.statistics(&state.env, &state.replicas, &state.disk_space))
            .is_none()
    );
    session.world.check_stores();
    session.world.kill(0);
    session.world.run(Duration::from_secs(1));
    session.world.connect(1, ConnId(1));
    session.world.expect(1, ConnId(1), &[("select 'sum ' || sum(v) from t", "sum 180300")]);
}

#[test]
fn sole_survivor_recovers_and_refills_its_replica_set() {
    let mut world = World::new();
    for dc in ["a", "b"] {
        world.add_in_tier("hot", r#"{"hot": {"replication_factor": 2}}"#, dc);
    }
    change_limits(&mut world, |limits| limits.log_before_snapshot = 8 << 10);
    let mut session = Session::in_world(world);
    session.load();
    let world = &mut session.world;
    world.kill(1);
    world.run(Duration::from_secs(2));
    world.nodes[1].disk = ModelDisk::default();
    world.nodes[1].config.peers = vec![world.nodes[0].config.address.clone()];
    world.start(1);
    plan_and_apply(world, 0);
    world.run(Duration::from_secs(8));
    assert_eq!((world.voters(0, GroupId(1)).len(), nodes_with_files(world)), (2, vec![0, 1]));
    session.expect(TOTALS, LOADED);
    session.world.check_stores();
}
