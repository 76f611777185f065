//! Tests of backups of clusters whose histories fork: by a revert, a clone or a wrong clock.

use super::*;
use crate::reverts::revert;

/// Restarts all instances of `cluster` from `disks`.
fn restart_from(cluster: &mut Cluster, disks: &[ModelDisk]) {
    disks.iter().enumerate().for_each(|(at, disk)| revert(&mut cluster.world, at, disk));
    cluster.world.run(Duration::from_secs(3));
    cluster.connect("admin", "basalt");
}

fn disks_of(cluster: &Cluster) -> Vec<ModelDisk> {
    cluster.world.nodes.iter().map(|node| node.disk.clone()).collect()
}

#[test]
fn new_backup_begins_after_a_revert_but_not_after_a_crash() {
    use TableKind::{Cold, Home, Sharded};
    for (sets, factor, kind) in [(1, 1, Home), (1, 3, Cold), (2, 1, Sharded)] {
        let mut source = Cluster::new(crate::world::cluster_of(sets, factor, |_| {}));
        let mut store = Store::new();
        for statement in kind.statements("t (id int primary key, code text unique)") {
            source.run(&statement);
        }
        let first = source.back_up(&mut store, Mode::Incremental).unwrap().id;
        let old = disks_of(&source);
        restart_from(&mut source, &old);
        source.run("insert into t values (1, 'a')");
        assert_eq!(source.back_up(&mut store, Mode::Incremental).unwrap().id, first);
        let crashed = disks_of(&source);
        restart_from(&mut source, &crashed);
        assert_eq!(source.back_up(&mut store, Mode::Incremental).unwrap().id, first);

        restart_from(&mut source, &old);
        source.run("insert into t values (2, 'a')");
        assert_ne!(source.back_up(&mut store, Mode::Incremental).unwrap().id, first);
        let mut target = Cluster::empty(1, 60);
        target.restore(&mut store, None).unwrap();
        assert_eq!(target.sql("select * from t"), "2 a", "{kind:?}");
    }
}

/// Returns a cluster on detached copies of the disks of `original`.
fn clone_of(original: &Cluster) -> Cluster {
    let mut clone = Cluster::empty(original.world.nodes.len(), 60);
    clone.world.run(Duration::from_nanos(original.world.now));
    let mut disks = disks_of(original);
    for disk in &mut disks {
        disk.close_all();
        basalt_core::offline::detach(|operation| disk.run(operation).unwrap(), "staging").unwrap();
    }
    restart_from(&mut clone, &disks);
    clone
}

#[test]
fn clone_has_neither_the_slots_nor_the_subscriptions_nor_the_backups_of_its_origin() {
    const SUBSCRIPTIONS: &str = "select subenabled, subslotname from pg_subscription";
    for sets in [1, 3] {
        let (mut original, mut store) = (Cluster::empty(sets, 60), Store::new());
        original.run("create table t as select 'production' as name");
        let production = original.back_up(&mut store, Mode::Incremental).unwrap().id;
        original.run("create database other");
        original.connect("admin", "other");
        original
            .run("create subscription s connection 'host=h' publication p with (connect = off)");
        original.run("alter subscription s enable");
        assert_eq!(original.sql(SUBSCRIPTIONS), "t s");

        let mut clone = clone_of(&original);
        assert_eq!(clone.slots(), 0);
        clone.run("update t set name = 'staging'");
        clone.back_up(&mut store, Mode::Incremental).unwrap();
        clone.connect("admin", "other");
        assert_eq!(clone.sql(SUBSCRIPTIONS), "f null");
        assert_eq!(clone.sql("alter subscription s enable"), "55000");
        clone.run("drop subscription s");
        assert!(clone.world.nodes.iter().all(|node| node.network_requests.is_empty()));
        let disks = disks_of(&clone);
        restart_from(&mut clone, &disks);
        assert_eq!(clone.slots(), 1);

        let mut target = Cluster::empty(1, 60);
        let error = target.restore(&mut store, None).unwrap_err();
        let detail = error.fields.detail.clone().unwrap();
        assert!(detail.contains(&production) && detail.contains("\"staging\""), "{error:?}");
        let options = restore::Options { backup: Some(production), ..Default::default() };
        run_blocking(restore(&mut target, &mut store, &options)).unwrap();
        assert_eq!(target.sql("select name from t"), "production");
    }
}

#[test]
fn restore_refuses_a_time_at_which_the_clock_of_an_earlier_process_was_ahead() {
    for is_corrected_while_down in [false, true] {
        let (mut source, mut store) = (Cluster::empty(1, 60), Store::new());
        source.run("create table t (id int primary key)");
        source.back_up(&mut store, Mode::Incremental).unwrap();
        source.world.nodes[0].clock_offset_us = crate::clocks::DAY_US;
        source.world.run(Duration::from_secs(1));
        source.run("insert into t select generate_series(1, 100)");
        let true_time = Timestamp::from_micros(EPOCH_US + source.world.now / 1_000);
        source.world.run(Duration::from_secs(1));
        if is_corrected_while_down {
            source.world.nodes[0].clock_offset_us = 0;
        }
        let disks = disks_of(&source);
        restart_from(&mut source, &disks);
        source.world.nodes[0].clock_offset_us = 0;
        source.world.run(Duration::from_secs(1));
        source.back_up(&mut store, Mode::Incremental).unwrap();

        let mut target = Cluster::empty(1, 60);
        let error = target.restore(&mut store, Some(true_time)).unwrap_err();
        assert!(error.message.contains("clock had been wrong"), "{error}");
        let hint = error.fields.hint.clone().unwrap();
        let position = hint.split("--lsn ").nth(1).unwrap().split(' ').next().unwrap();
        let position = basalt_types::lsn::parse(position).unwrap();
        let until = basalt_cluster::feed_position::Position(position).confirmed_stamp();
        assert_eq!(until.micros(), true_time.micros());
        let options =
            restore::Options { until: Some(until), is_position: true, ..Default::default() };
        run_blocking(restore(&mut target, &mut store, &options)).unwrap();
        assert_eq!(target.sql("select count(*) from t"), "0");
    }
}
