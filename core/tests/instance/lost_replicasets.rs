//! Tests of giving up a replica set whose every replica is lost.

use basalt_base::BucketId;
use basalt_core::Control;
use basalt_shard::txn::ledger::OwnershipState;

use super::upgrades::command;
use super::world::{TableKind, cluster_of};
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);
const BUCKETS: u16 = 120;
const FILL: &str = "insert into t select generate_series(1, 600) on conflict do nothing";

fn control(world: &mut World, at: usize, control: Control) -> String {
    match command(world, at, Body::Control { request: 1, command: control }) {
        Body::CommandReply { outcome, .. } => outcome.unwrap_or_else(|error| error.message),
        other => panic!("{other:?}"),
    }
}

fn request(world: &mut World, at: usize, names: &str, plan: Option<&str>) -> String {
    let replicasets = names.split(',').map(str::to_owned).collect();
    control(world, at, Control::GiveUp { replicasets, plan: plan.map(str::to_owned) })
}

/// Kills the nodes in `lost`, gives up the replica sets `names` through node `at`, and returns the
/// plan's description.
fn give_up(world: &mut World, lost: &[usize], at: usize, names: &str) -> String {
    lost.iter().for_each(|at| world.kill(*at));
    world.run(Duration::from_secs(3));
    let plan = request(world, at, names, None);
    let applied = request(world, at, names, plan.split("--apply ").nth(1));
    assert!(applied.starts_with("applied plan"), "{plan}\n{applied}");
    world.run(Duration::from_secs(8));
    plan
}

fn fill(world: &mut World, kind: TableKind) {
    kind.create(world, A, "t (id int primary key)");
    let global =
        "create table g (id int primary key) distributed globally; insert into g values (1)";
    world.expect(0, A, &[(FILL, "INSERT 0 600"), (global, "INSERT 0 1")]);
}

fn ownership(world: &World, at: usize, bucket: BucketId) -> Option<OwnershipState> {
    world.state(at, |state| Some(state.replicas.shard.as_ref()?.ledger.ownership(bucket)?.state))
}

fn owns(world: &World, at: usize, bucket: u16) -> bool {
    ownership(world, at, BucketId(bucket)) == Some(OwnershipState::Owned)
}

fn owned_count(world: &World, at: usize) -> usize {
    (1..=BUCKETS).filter(|bucket| owns(world, at, *bucket)).count()
}

/// Asserts that one of `survivors`, a node of each replica set, owns each bucket, and that all
/// tables work through the first. Returns the number of rows of `t` that were lost.
fn assert_recovered(world: &mut World, survivors: &[usize]) -> usize {
    for bucket in 1..=BUCKETS {
        let owners = survivors.iter().filter(|at| owns(world, **at, bucket));
        assert_eq!(owners.count(), 1, "bucket {bucket}");
    }
    let at = survivors[0];
    world.connect(at, B);
    world.expect(at, B, &[(FILL, "INSERT 0 ")]);
    let (response, _) = world.response(at, B).unwrap();
    let count = response.rsplit_once("INSERT 0 ").unwrap().1;
    let lost = count.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap();
    world.expect(
        at,
        B,
        &[
            ("select 'n=' || count(*) || '.' from t", "n=600."),
            ("update g set id = 2", "UPDATE 1"),
            ("create index on t (id)", "CREATE INDEX"),
        ],
    );
    let verified = command(world, at, Body::Verify { request: 1 });
    assert!(matches!(verified, Body::CommandReply { outcome: Ok(_), .. }), "{verified:?}");
    lost
}

#[test]
fn cluster_continues_with_the_rows_of_the_other_replica_sets() {
    use TableKind::{Cold, Home, Sharded};
    for (kind, lost, survivors) in
        [(Sharded, 0, [1, 2]), (Cold, 2, [0, 1]), (Home, 0, [1, 2]), (Home, 1, [2, 0])]
    {
        let mut world = cluster_of(3, 1, |_| {});
        fill(&mut world, kind);
        let plan = give_up(&mut world, &[lost], survivors[0], &format!("default_{}", lost + 1));
        let lost_rows = assert_recovered(&mut world, &survivors);
        let expected = match (kind, lost) {
            (Home, 0) => 600..601,
            (Home, _) => 0..1,
            _ => 150..250,
        };
        assert!(expected.contains(&lost_rows), "{kind:?} {lost}: {lost_rows}");
        assert_eq!(plan.contains("basalt.public.t\n"), lost_rows > 0, "{plan}");
        assert_eq!(survivors.map(|at| owned_count(&world, at)), [60, 60]);
        // The lost instance turns out to have its disk.
        world.start(lost);
        world.run(Duration::from_secs(3));
        assert_eq!(world.nodes[lost].stopped, Some(StopReason::Expelled));
        survivors.into_iter().for_each(|at| world.kill(at));
        survivors.into_iter().for_each(|at| world.start(at));
        world.run(Duration::from_secs(3));
        world.connect(survivors[1], B);
        world.expect(survivors[1], B, &[(FILL, "INSERT 0 0")]);
    }
}

#[test]
fn ring_is_recovered_together_with_the_loss() {
    for (sets, factor, lost, at, names) in [
        (2, 1, &[0][..], 1, "default_1"),
        (3, 1, &[0, 1], 2, "default_1,default_2"),
        (2, 3, &[0, 1, 2], 3, "default_1"),
    ] {
        let mut world = cluster_of(sets, factor, |_| {});
        fill(&mut world, TableKind::Sharded);
        world.run(Duration::from_secs(1));
        let plan = give_up(&mut world, lost, at, names);
        assert!(plan.contains("the ring, from"), "{plan}");
        assert!((250..450).contains(&assert_recovered(&mut world, &[at])));
    }
}

#[test]
fn only_a_lost_replica_set_is_given_up_and_only_by_name() {
    let mut world = cluster_of(2, 3, |_| {});
    (3..5).for_each(|at| world.kill(at));
    world.run(Duration::from_secs(8));
    assert!(request(&mut world, 0, "default_2", None).ends_with("has a surviving replica"));
    assert!(request(&mut world, 0, "other", None).starts_with("no replica set has the name"));
    world.kill(5);
    let Body::CommandReply { outcome, .. } =
        command(&mut world, 0, Body::Recover { request: 1, plan: None })
    else {
        panic!("no reply")
    };
    assert!(outcome.unwrap_err().fields.hint.as_deref().unwrap().contains("--give-up default_2"));
    assert!(request(&mut world, 0, "default_2", Some("0")).contains("does not match"));
}

#[test]
fn either_side_of_a_handover_can_be_lost_at_any_step() {
    use OwnershipState::{Arriving, Given, Owned};
    type Step = (usize, fn(OwnershipState) -> bool);
    let steps: [Step; 3] = [
        (3, |state| matches!(state, Arriving { is_complete: true, .. })),
        (0, |state| matches!(state, Given { .. })),
        (3, |state| state == Owned),
    ];
    for (bucket, (observed, is_reached)) in [BucketId::GLOBAL, BucketId(40)]
        .into_iter()
        .flat_map(|bucket| steps.map(|step| (bucket, step)))
    {
        for lost in [0, 3] {
            let mut world = cluster_of(3, 1, |_| {});
            fill(&mut world, TableKind::Sharded);
            assert!(owns(&world, 0, 40));
            world.transfer_leadership(GroupId::RING, 1);
            world.add_with(|config| config.limits.buckets = BUCKETS);
            let deadline = world.now + 10_000 * MS;
            while !ownership(&world, observed, bucket).is_some_and(is_reached) {
                assert!(world.now < deadline, "{bucket:?} does not move");
                world.step();
            }
            give_up(&mut world, &[lost], 1, &format!("default_{}", lost + 1));
            let survivors = [1, 2, 3 - lost];
            assert!(assert_recovered(&mut world, &survivors) < 300);
            assert_eq!(survivors.map(|at| owned_count(&world, at)), [40; 3]);
        }
    }
}

#[test]
fn buckets_of_a_tier_wait_for_its_next_replica_set() {
    let (mut world, tiers) = (World::new(), r#"{"cold": {"bucket_count": 10}}"#);
    for tier in ["hot", "hot", "cold"] {
        world.add_in_tier(tier, tiers, "a");
    }
    world.run(Duration::from_secs(3));
    world.connect(0, A);
    let create = "create table t (id int primary key) with (tier = 'cold')";
    world.expect(0, A, &[(create, "CREATE TABLE"), (FILL, "INSERT 0 600")]);
    give_up(&mut world, &[2], 0, "cold_1");
    assert!(operations::status(&mut world).contains("start a replica set in tier cold"));
    world.add_in_tier("cold", tiers, "a");
    world.run(Duration::from_secs(3));
    world.expect(0, A, &[(FILL, "INSERT 0 600")]);
}

#[test]
fn global_index_that_has_lost_entries_is_reported_and_rebuilt() {
    let mut world = cluster_of(3, 1, |_| {});
    let create = "create table u (id serial primary key, name text constraint named unique)";
    let insert = "insert into u (name) select 'n' || g from generate_series(1, 300) g";
    world.expect(0, A, &[(create, "CREATE TABLE"), (insert, "INSERT 0 300")]);
    let plan = give_up(&mut world, &[2], 0, "default_3");
    assert!(plan.contains("setval:\n  basalt.public.u_id_seq\n"), "{plan}");
    let verify = |world: &mut World| match command(world, 0, Body::Verify { request: 1 }) {
        Body::CommandReply { outcome, .. } => outcome,
        other => panic!("{other:?}"),
    };
    let finding = verify(&mut world).unwrap_err().message;
    assert!(finding.contains("named"), "{finding}");
    let rebuild = "alter table u drop constraint named; alter table u add unique (name)";
    world.expect(0, A, &[(rebuild, "ALTER TABLE")]);
    verify(&mut world).unwrap();
}
