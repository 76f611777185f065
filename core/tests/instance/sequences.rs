//! Tests that a sequence never returns a value twice, across instances and leader changes.

use super::*;

const CONN: ConnId = ConnId(7);
const RECONNECTED: ConnId = ConnId(8);

fn nextval(world: &mut World, at: usize, conn: ConnId) -> String {
    assert!(world.returns(at, conn, "select 'v' || nextval('s') || 'v'", "SELECT 1"));
    let (output, _) = world.response(at, conn).unwrap();
    output.split('v').rev().nth(1).expect("the value is delimited by 'v'").to_owned()
}

#[test]
fn values_are_unique_across_leader_failures() {
    let mut world = three_instances();
    for at in 0..3 {
        world.connect(at, CONN);
    }
    assert!(world.returns(0, CONN, "create sequence s", "CREATE SEQUENCE"));
    let table = "create table t (id serial primary key, v int)";
    assert!(world.returns(0, CONN, table, "CREATE TABLE"));
    let mut values = BTreeSet::new();
    let mut conns = [CONN; 3];
    for round in 0..3 {
        for (at, conn) in conns.into_iter().enumerate() {
            let value = nextval(&mut world, at, conn);
            assert!(values.insert(value.clone()), "round {round}, instance {at}: {value} again");
            // A duplicate value would violate the primary key.
            let insert = "insert into t (v) values (1), (2)";
            assert!(world.returns(at, conn, insert, "INSERT 0 2"), "round {round}, at {at}");
        }
        let leader = world.leaders(GroupId(1))[0];
        world.kill(leader);
        world.run(Duration::from_secs(2));
        world.start(leader);
        world.run(Duration::from_secs(2));
        conns[leader] = ConnId(RECONNECTED.0 + round);
        world.connect(leader, conns[leader]);
    }
    world.check_stores();
}

#[test]
fn currval_is_per_session_and_rows_get_values_in_order() {
    let mut world = three_instances();
    for at in 0..3 {
        world.connect(at, CONN);
    }
    assert!(world.returns(
        0,
        CONN,
        "create table t (id serial primary key, v int)",
        "CREATE TABLE"
    ));
    let insert = |at| format!("insert into t (v) values ({at}), ({at}) returning 'v' || id || 'v'");
    for at in 0..3 {
        assert!(world.returns(at, CONN, &insert(at), &format!("v{}v", 2 * at + 1)));
    }
    for at in 0..3 {
        let last = format!("v{}v", 2 * at + 2);
        assert!(world.returns(at, CONN, "select 'v' || currval('t_id_seq') || 'v'", &last));
        assert!(world.returns(at, CONN, "select 'v' || lastval() || 'v'", &last));
    }
}

/// Returns three sharded replica sets with a table `t` whose key comes from a sequence `s` with the
/// given `options`, and a node that does not own that sequence.
fn remote_sequence(options: &str) -> (World, usize) {
    let mut world = super::distributed::replica_sets(3);
    let create = format!(
        "create sequence s {options};
         create table t (id int8 primary key default nextval('s'), n int) distributed by (id)"
    );
    (0..3).for_each(|at| world.connect(at, CONN));
    world.expect(
        0,
        CONN,
        &[("alter system set default_placement = sharded", "ALTER"), (&create, "CREATE")],
    );
    let owns_sequence = |state: &State| {
        let table = state
            .replicas
            .ring
            .as_ref()
            .unwrap()
            .state
            .catalog
            .lookup(Some("public"), "s")
            .unwrap();
        state.replicas.owns(basalt_shard::sequences::row_location(table).unwrap().0)
    };
    let at = (0..3).find(|at| !world.state(*at, owns_sequence)).unwrap();
    (world, at)
}

/// Inserts a row for each of `keys` through node `at`, and checks that it gets that key.
fn expect_keys(world: &mut World, at: usize, conn: ConnId, keys: impl IntoIterator<Item = i64>) {
    for key in keys {
        let insert = "insert into t (n) values (0) returning 'key ' || id || '.'";
        world.expect(at, conn, &[(insert, &format!("key {key}."))]);
    }
}

#[test]
fn sessions_fetch_the_cached_values_of_a_remote_sequence_at_once() {
    let (mut world, at) = remote_sequence("cache 10");
    world.connect(at, RECONNECTED);
    expect_keys(&mut world, at, CONN, [1]);
    expect_keys(&mut world, at, RECONNECTED, [11, 12]);
    expect_keys(&mut world, at, CONN, (2..=10).chain([21]));

    let rows = "insert into t (n) values (0), (0), (0), (0), (0), (0), (0), (0), (0)";
    world.expect(
        at,
        RECONNECTED,
        &[(rows, "INSERT 0 9"), ("select 'key ' || lastval()", "key 31")],
    );

    // Any statement uses the cached values, until the sequence is changed.
    world.expect(at, CONN, &[("select 'key ' || nextval('s')", "key 22")]);
    expect_keys(&mut world, at, CONN, [23]);
    world.expect(at, CONN, &[("select setval('s', 100, false)", "100")]);
    expect_keys(&mut world, at, CONN, [100]);
    world.expect(at, CONN, &[("discard sequences", "DISCARD")]);
    expect_keys(&mut world, at, CONN, [110]);
    world.expect(at, CONN, &[("alter sequence s restart 200", "ALTER")]);
    expect_keys(&mut world, at, CONN, [200]);
}

#[test]
fn a_cache_stops_at_the_limit_of_its_sequence() {
    let (mut world, at) = remote_sequence("cache 10 maxvalue 3");
    expect_keys(&mut world, at, CONN, 1..=3);
    world.expect(at, CONN, &[("insert into t (n) values (0)", "2200H")]);
}

#[test]
fn dropped_sequences_leave_the_cache_of_their_leader() {
    let mut world = three_instances();
    world.connect(0, CONN);
    for _ in 0..50 {
        assert!(world.returns(0, CONN, "create sequence s", "CREATE SEQUENCE"));
        assert_eq!(nextval(&mut world, 0, CONN), "1");
        assert!(world.returns(0, CONN, "drop sequence s", "DROP SEQUENCE"));
    }
    let states = world.nodes.iter().map(|node| node.instance.as_ref().unwrap().state().borrow());
    let cached: usize = states.map(|state| state.query.sequences.borrow().cached_count()).sum();
    assert!((1..25).contains(&cached), "{cached} sequences are cached");
}
