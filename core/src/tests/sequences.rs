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
