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
