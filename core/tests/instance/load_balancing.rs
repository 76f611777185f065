//! Tests of buckets and homes that move because of their load, or on an operator's command.

use basalt_base::{BucketId, SqlResult, SqlState};
use basalt_core::{Control, MoveSubject};
use basalt_runtime::Inspect;

use super::controls::ask;
use super::world::{replica_sets, served_buckets};
use super::*;

const A: ConnId = ConnId(1);

fn ring<T>(world: &World, read: impl FnOnce(&basalt_cluster::RingState) -> T) -> T {
    world.state(0, |state| read(&state.replicas.ring.as_ref().unwrap().state))
}

fn moves(world: &World) -> usize {
    ring(world, |ring| ring.moves.len())
}

fn owner(world: &World, bucket: BucketId) -> u64 {
    ring(world, |ring| ring.buckets.range_of(bucket).unwrap().owner.0)
}

/// A tenant with 20 rows of the table `stock`, and its bucket.
type Tenant = (i32, BucketId);

/// Returns `sets` replica sets, and for each the tenants that it owns, which are in different
/// buckets.
fn with_tenants(sets: usize) -> (World, Vec<Vec<Tenant>>) {
    let mut world = replica_sets(sets);
    let setup = "create table stock (tenant int, id int, n int, primary key (tenant, id))
                     distributed by (tenant);
                 insert into stock select t, i, 0 from generate_series(1, 120) t, generate_series(1, 20) i";
    let least = "alter system set governor_balance_load_min = 200";
    world.expect(0, A, &[(setup, "INSERT 0 2400"), (least, "ALTER SYSTEM")]);
    let list = "select '<' || string_agg(t || ' ' || bucket_id('stock', t), ' ') || '>'
                from generate_series(1, 120) t";
    world.expect(0, A, &[(list, "SELECT 1")]);
    let (text, _) = world.response(0, A).unwrap();
    let text = text.rsplit_once('<').unwrap().1.split_once('>').unwrap().0;
    let numbers: Vec<u16> = text.split(' ').map(|word| word.parse().unwrap()).collect();
    let by_bucket: BTreeMap<u16, u16> = numbers.chunks(2).map(|pair| (pair[1], pair[0])).collect();
    let mut tenants = vec![Vec::new(); sets];
    for (bucket, tenant) in by_bucket {
        tenants[owner(&world, BucketId(bucket)) as usize - 1]
            .push((i32::from(tenant), BucketId(bucket)));
    }
    (world, tenants)
}

/// Runs each of the `statements` four times per second for `seconds`, in a session of its own. None
/// may fail.
fn keep_busy(world: &mut World, statements: &[String], seconds: u64) {
    let sessions = || (0..statements.len() as u64).map(|number| ConnId(100 + number));
    for conn in sessions() {
        if !world.nodes[0].output.contains_key(&conn) {
            world.connect(0, conn);
        }
    }
    for _ in 0..4 * seconds {
        for (conn, sql) in sessions().zip(statements) {
            world.query(0, conn, sql);
        }
        world.run(Duration::from_millis(250));
        for conn in sessions() {
            assert!(world.received(0, conn, "UPDATE 20"), "{:?}", world.response(0, conn));
        }
    }
}

fn updates(tenants: &[Tenant]) -> Vec<String> {
    let update =
        |(tenant, _): &Tenant| format!("update stock set n = n + 1 where tenant = {tenant}");
    tenants.iter().map(update).collect()
}

/// Returns the number of the `tenants` on each of four replica sets.
fn spread(world: &World, tenants: &[Tenant]) -> [usize; 4] {
    [1, 2, 3, 4]
        .map(|set| tenants.iter().filter(|(_, bucket)| owner(world, *bucket) == set).count())
}

fn move_to(world: &mut World, subject: MoveSubject, to: Option<&str>) -> SqlResult<String> {
    let command = Control::Move { subject, to: to.map(str::to_owned) };
    ask(world, Body::Control { request: 1, command })
}

#[test]
fn sixteen_busy_tenants_of_one_replica_set_spread_over_four() {
    let (mut world, tenants) = with_tenants(4);
    // These buckets are the first that rebalancing would send in return.
    let busy = &tenants[0][tenants[0].len() - 16..];
    keep_busy(&mut world, &updates(busy), 20);
    assert_eq!(moves(&world), 0, "a burst moves nothing");
    keep_busy(&mut world, &updates(busy), 70);
    let after = spread(&world, busy);
    assert!(after.iter().all(|count| 10 * count <= 13 * 4), "{after:?}");
    assert!(moves(&world) <= 14, "{} moves", moves(&world));
    assert_eq!([0, 1, 2, 3].map(|at| served_buckets(&world, at)), [750; 4]);
    let page = world.state(0, |state| state.inspect(Inspect::Cluster));
    assert!(page.contains("accesses per second, on a replica set with"), "{page}");
    // The buckets also stay once they have rested.
    world.expect(0, A, &[("alter system set governor_balance_load_period = 2", "ALTER SYSTEM")]);
    world.run(Duration::from_secs(5));
    assert_eq!((ring(&world, |ring| ring.pins().count()), spread(&world, busy)), (0, after));
    world.expect(0, A, &[("select 'n' || sum(n) from stock", "n115200")]);
}

#[test]
fn even_light_or_disabled_load_moves_nothing() {
    let (mut world, tenants) = with_tenants(4);
    let even: Vec<Tenant> = tenants.iter().flat_map(|own| &own[..4]).copied().collect();
    keep_busy(&mut world, &updates(&even), 100);
    assert_eq!(moves(&world), 0);
    for (name, value) in [("min", 100_000), ("period", 0)] {
        let set = format!("alter system set governor_balance_load_{name} = {value}");
        let least = "alter system set governor_balance_load_min = 200";
        world.expect(0, A, &[(least, "ALTER SYSTEM"), (&set, "ALTER SYSTEM")]);
        keep_busy(&mut world, &updates(&tenants[0][..8]), 45);
        assert_eq!(moves(&world), 0, "{set}");
        world.run(Duration::from_secs(40));
    }
}

#[test]
fn bucket_that_alone_overloads_its_replica_set_stays_and_is_reported() {
    let (mut world, tenants) = with_tenants(2);
    let (tenant, bucket) = tenants[1][0];
    keep_busy(&mut world, &updates(&[(tenant, bucket); 4]), 45);
    let status = ask(&mut world, Body::Status { request: 1 }).unwrap();
    assert!(status.contains(&format!("bucket {} alone", bucket.0)), "{status}");
    assert_eq!(moves(&world), 0);
}

#[test]
fn operator_pins_a_bucket_until_its_replica_set_is_drained() {
    let (mut world, tenants) = with_tenants(3);
    let bucket = tenants[0][0].1;
    let subject = || MoveSubject::Bucket(bucket);
    let failure = |result: SqlResult<String>| result.unwrap_err().state;
    assert_eq!(failure(move_to(&mut world, subject(), Some("none"))), SqlState::UndefinedObject);
    assert_eq!(
        failure(move_to(&mut world, subject(), None)),
        SqlState::ObjectNotInPrerequisiteState
    );
    let missing = MoveSubject::Bucket(BucketId(3_001));
    assert_eq!(failure(move_to(&mut world, missing, Some("default_2"))), SqlState::UndefinedObject);
    let reply = move_to(&mut world, subject(), Some("default_2")).unwrap();
    assert!(reply.contains("is on replica set default_2"), "{reply}");
    // The destination gives away nearly all of its other buckets.
    super::controls::set_weight(&mut world, "default_1", 1_000).unwrap();
    world.run(Duration::from_secs(30));
    assert!(served_buckets(&world, 1) <= 3 && owner(&world, bucket) == 2);
    let name = "default_2".to_owned();
    ask(&mut world, Body::ExpelReplicaset { request: 1, name, force: false }).unwrap();
    world.run(Duration::from_secs(10));
    assert!(owner(&world, bucket) != 2 && ring(&world, |ring| ring.pins().count()) == 0);
}

#[test]
fn busy_homes_part_and_an_idle_one_takes_their_place() {
    let mut world = replica_sets(2);
    for sql in ["default_placement = home", "governor_balance_load_min = 200"] {
        world.expect(0, A, &[(&format!("alter system set {sql}"), "ALTER SYSTEM")]);
    }
    let mut session = golden::Session::in_world(world);
    for name in ["a", "b", "c", "d"] {
        session.run(&format!("create database {name}"));
        session.run(&format!("\\c {name}"));
        session.run("create table t as select g id, 0 n from generate_series(1, 200) g");
    }
    session.world.run(Duration::from_secs(20));
    let owners = |world: &World| {
        let homes = ring(world, |ring| ring.homes());
        Vec::from_iter(homes.values().map(|home| {
            ring(world, |ring| ring.owner_of_all(home.buckets.first(), home.buckets.last()))
        }))
    };
    let before = owners(&session.world);
    let partner = (1..4).find(|at| before[*at] == before[0]).unwrap();
    for _ in 0..50 {
        let end = session.world.now + 1_000 * MS;
        for name in ["a", ["a", "b", "c", "d"][partner]] {
            session.run(&format!("\\c {name}"));
            assert_eq!(session.run("update t set n = n + 1").trim(), "UPDATE 200");
        }
        session.world.run(Duration::from_nanos(end.saturating_sub(session.world.now)));
    }
    let after = owners(&session.world);
    assert_ne!(after[0], after[partner], "{after:?}");
    let counts =
        [1, 2].map(|set| after.iter().filter(|owner| **owner == Some(GroupId(set))).count());
    assert_eq!((counts, moves(&session.world)), ([2, 2], 1), "{after:?}");
    // An operator can overrule the governor.
    let name = format!("default_{}", after[partner].unwrap().0);
    move_to(&mut session.world, MoveSubject::Home("a".into()), Some(&name)).unwrap();
    session.world.run(Duration::from_secs(20));
    assert_eq!(owners(&session.world)[0], after[partner]);
}
