//! The clusters that several tests start from.

use std::time::Duration;

use basalt_base::{BucketId, ConnId};
use basalt_core::Limits;
use basalt_core::views::index_audit::IndexAudit;
pub use basalt_scripted_host::*;

/// Returns the number of buckets that node `at` owns as a replica set leader, or 0 if it is not a
/// leader.
pub fn served_buckets(world: &World, at: usize) -> usize {
    world.state(at, |s| {
        let shard = s.replicas.shard.as_ref().unwrap();
        let is_leader = shard.group.is_leader();
        (1..=3000).filter(|b| is_leader && shard.ledger.owns(BucketId(*b))).count()
    })
}

/// Returns `count` single-instance replica sets with 1,000 rows of `account` balanced over them.
/// Connection 1 is connected to every instance.
pub fn replica_sets(count: usize) -> World {
    replica_sets_in(World::new(), count)
}

/// Like [`replica_sets`], but adds the instances to `world`, which has none yet.
pub fn replica_sets_in(mut world: World, count: usize) -> World {
    const A: ConnId = ConnId(1);
    world.add(1);
    world.run(Duration::from_millis(300));
    world.connect(0, A);
    assert!(world.returns(0, A, "alter system set governor_move_buckets = true", "ALTER SYSTEM"));
    let create = "create table account (id int primary key, owner text, balance bigint); create index on account (owner)";
    assert!(world.returns(0, A, create, "CREATE INDEX"), "{:?}", world.response(0, A));
    let insert = "insert into account select g, 'o' || g % 10, 100 from generate_series(1, 1000) g";
    assert!(world.returns(0, A, insert, "INSERT 0 1000"));
    for at in 1..count {
        world.add(1);
        world.run(Duration::from_millis(500));
        world.connect(at, A);
    }
    for _ in 0..200 {
        let counts: Vec<usize> = (0..count).map(|at| served_buckets(&world, at)).collect();
        if counts.iter().all(|n| *n >= 3000 / count) {
            world.run(Duration::from_secs(1));
            return world;
        }
        world.run(Duration::from_millis(100));
    }
    let counts: Vec<usize> = (0..count).map(|at| served_buckets(&world, at)).collect();
    panic!("buckets were not rebalanced: {counts:?}");
}

/// A way to store a table, over which the tests of operational faults vary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableKind {
    Sharded,
    Cold,
    Home,
}

impl TableKind {
    pub const ALL: [TableKind; 3] = [TableKind::Sharded, TableKind::Cold, TableKind::Home];

    /// Returns the statements that create a table of this kind with the name and columns
    /// `definition`. Each must be sent on its own.
    pub fn statements(self, definition: &str) -> [String; 2] {
        let placement = if self == TableKind::Home { "home" } else { "sharded" };
        let engine = if self == TableKind::Cold { "using vinyl" } else { "" };
        [
            format!("alter system set default_placement = {placement}"),
            format!("create table {definition} {engine}"),
        ]
    }

    /// Runs [`TableKind::statements`] on the connection `conn` of node 0.
    pub fn create(self, world: &mut World, conn: ConnId, definition: &str) {
        let [place, create] = self.statements(definition);
        world.expect(0, conn, &[(&place, "ALTER SYSTEM"), (&create, "CREATE TABLE")]);
    }
}

/// Returns `sets` replica sets of `factor` instances, which share 120 buckets and have the limits
/// that `change` sets. Connection 1 is connected to node 0.
pub fn cluster_of(sets: u8, factor: u8, change: impl Fn(&mut Limits)) -> World {
    let mut world = World::new();
    for _ in 0..sets * factor {
        world.add_with(|config| {
            (config.replication_factor, config.limits.buckets) = (factor, 120);
            change(&mut config.limits);
        });
        world.run(Duration::from_secs(1));
    }
    world.run(Duration::from_secs(3));
    world.connect(0, ConnId(1));
    world
}

/// Applies `change` to the limits of every instance, now and after its restarts.
pub fn change_limits(world: &mut World, change: impl Fn(&mut Limits)) {
    for node in &mut world.nodes {
        change(&mut node.config.limits);
        change(&mut node.instance.as_ref().unwrap().state().borrow_mut().env.config.limits);
    }
}

/// Makes transactions spill at `bytes` if they have several writes, and replicas flush their
/// intents.
pub fn spill_early(world: &mut World, bytes: u64) {
    change_limits(world, |limits| (limits.cold.spill_at, limits.cold.stage_at) = (bytes, 0));
    let entry_rows = if bytes == 1 { 1 } else { 8 };
    change_limits(world, |limits| limits.entry_rows = entry_rows);
    for node in &world.nodes {
        let transactions = &mut node.instance.as_ref().unwrap().state().borrow_mut().transactions;
        *transactions = std::mem::take(transactions).with_entry_rows(entry_rows);
    }
}

/// Asserts that the global indexes match their tables, and returns how many there are.
pub fn audit(world: &mut World) -> usize {
    world.run(Duration::from_millis(500));
    let instances = world.nodes.iter().filter_map(|node| node.instance.as_ref());
    IndexAudit::check(instances.filter_map(|instance| instance.audit_global_indexes())).unwrap()
}
