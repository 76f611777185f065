//! Tests of a WAL that loses its end after a clean shutdown.

use basalt_core::internals::membership::shutdown_file;
use basalt_core::offline::{self, OfflineError};

use super::controls::ask;
use super::world::TableKind;
use super::*;

const A: ConnId = ConnId(1);

/// A way to damage the segment `path`, whose last batch starts at the offset `last`.
type Damage = fn(disk: &mut ModelDisk, path: &str, last: usize);

const DAMAGES: [Damage; 4] = [
    |disk, path, last| disk.file(path)[last + 50] ^= 1,
    |disk, path, last| disk.file(path).truncate(last - 1_000),
    |disk, path, last| disk.file(path).truncate(last),
    |disk, path, last| disk.file(path)[last - 2_048..].fill(0),
];

/// Commits 20 rows through node 0, each in its own WAL batch.
fn with_rows(mut world: World, kind: TableKind) -> World {
    world.connect(0, A);
    kind.create(&mut world, A, "t (id int primary key)");
    for id in 0..20 {
        world.query(0, A, &format!("insert into t values ({id})"));
        world.run(Duration::from_millis(20));
    }
    world
}

fn single_instance(kind: TableKind) -> World {
    let mut world = one_replica_set_of(1);
    world.run(Duration::from_secs(1));
    with_rows(world, kind)
}

fn shut_down(world: &mut World, at: usize) {
    world.push(at, 0, Event::Shutdown);
    world.run(Duration::from_secs(1));
    assert_eq!(world.nodes[at].stopped, Some(StopReason::Shutdown));
    world.kill(at);
}

fn restart(world: &mut World, at: usize) {
    world.kill(at);
    world.start(at);
    world.run(Duration::from_secs(1));
}

fn damage_end(disk: &mut ModelDisk, damage: Damage) {
    let mut segments = disk.paths().into_iter().rev().filter(|path| path.starts_with("wal/"));
    let last_batch = |path: String| {
        let sector =
            disk.file(&path).chunks(512).rposition(|sector| sector.starts_with(b"BWAL"))?;
        Some((path, sector * 512))
    };
    let (path, last) = segments.find_map(last_batch).unwrap();
    damage(disk, &path, last);
}

fn verify_offline(disk: &mut ModelDisk) -> Result<u64, OfflineError> {
    offline::verify_wal(|operation| disk.run(operation).unwrap())
}

fn contents(disk: &mut ModelDisk) -> Vec<Vec<u8>> {
    disk.paths().iter().map(|path| disk.file(path).clone()).collect()
}

#[test]
fn only_replica_refuses_to_start_until_the_loss_is_accepted() {
    for (damage, kind) in DAMAGES.into_iter().zip(TableKind::ALL.into_iter().cycle()) {
        let mut world = single_instance(kind);
        shut_down(&mut world, 0);
        let disk = &mut world.nodes[0].disk;
        verify_offline(disk).unwrap();
        damage_end(disk, damage);
        let before = contents(disk);
        assert!(verify_offline(disk).unwrap_err().0.contains("at its last clean shutdown"));
        restart(&mut world, 0);
        let stopped = &world.nodes[0].stopped;
        assert!(
            matches!(stopped, Some(StopReason::Unusable(text)) if text.contains("clean shutdown")),
            "{stopped:?}"
        );
        assert!(contents(&mut world.nodes[0].disk) == before, "a file has changed");
        world.nodes[0].disk.remove(shutdown_file::FILE);
        restart(&mut world, 0);
        assert!(world.state(0, State::is_ready));
    }
}

#[test]
fn torn_write_after_a_restart_is_not_damage() {
    let mut world = single_instance(TableKind::Sharded);
    shut_down(&mut world, 0);
    restart(&mut world, 0);
    world.connect(0, A);
    world.expect(0, A, &[("insert into t values (20)", "INSERT 0 1")]);
    world.kill(0);
    damage_end(&mut world.nodes[0].disk, DAMAGES[0]);
    restart(&mut world, 0);
    world.connect(0, A);
    world.expect(0, A, &[("select 'n=' || count(*) from t", "n=20")]);
}

#[test]
fn one_of_three_replicas_rejoins() {
    for (at, kind) in [(0, TableKind::Sharded), (2, TableKind::Cold), (2, TableKind::Home)] {
        let mut world = with_rows(three_instances(), kind);
        shut_down(&mut world, at);
        damage_end(&mut world.nodes[at].disk, DAMAGES[0]);
        // No leader remembers what the instance has acknowledged.
        (0..3).for_each(|at| restart(&mut world, at));
        world.run(Duration::from_secs(6));
        assert_eq!(world.state(at, |state| state.env.instance_id()), InstanceId(4));
        // The position of the old WAL does not apply to the new one.
        restart(&mut world, at);
        world.connect(at, A);
        world.expect(at, A, &[("select 'n=' || count(*) from t", "n=20")]);
        assert_eq!(world.state(at, |state| state.env.instance_id()), InstanceId(4));
    }
}

#[test]
fn verify_finds_the_lost_end_of_a_running_instance() {
    for damage in DAMAGES {
        let mut world = single_instance(TableKind::Sharded);
        damage_end(&mut world.nodes[0].disk, damage);
        let error = ask(&mut world, Body::Verify { request: 1 }).unwrap_err();
        assert!(error.message.contains("wal/"), "{error}");
    }
}
