//! Tests of temporary tables: isolation between sessions, and cleanup after a session or an
//! instance ends.

use super::*;

const ANN: ConnId = ConnId(7);
const BOB: ConnId = ConnId(8);
const SCHEMAS: &str =
    "select count(*) || ' left' as n from pg_namespace where nspname ~ '^pg_temp_'";

fn world() -> World {
    let mut world = three();
    for at in 0..2 {
        world.connect(at, ANN);
        world.connect(at, BOB);
    }
    world
}

#[test]
fn each_session_has_its_own_and_drops_them() {
    let mut world = world();
    for (at, conn) in [(0, ANN), (0, BOB), (1, ANN)] {
        assert!(world.says(at, conn, "create temp table t (n int)", "CREATE TABLE"));
    }
    assert!(world.says(0, ANN, "insert into t values (1), (2)", "INSERT 0 2"));
    assert!(world.says(1, ANN, "insert into t values (3)", "INSERT 0 1"));
    for (at, conn, found) in [(0, ANN, "2 rows"), (0, BOB, "0 rows"), (1, ANN, "1 rows")] {
        assert!(
            world.says(at, conn, "select count(*) || ' rows' as n from t", found),
            "{at} {conn:?}"
        );
    }
    assert!(world.says(1, BOB, "select * from t", "does not exist"));
    assert!(world.says(1, BOB, SCHEMAS, "3 left"));
    world.push(0, 0, Happening::Event(Box::new(Event::Closed { conn: ANN })));
    world.run(Duration::from_secs(2));
    assert!(world.says(1, BOB, SCHEMAS, "2 left"), "{:?}", world.answer(1, BOB));
    assert!(world.says(0, BOB, "select count(*) || ' rows' as n from t", "0 rows"));
}

#[test]
fn what_an_instance_left_goes_with_the_next_one_there() {
    let mut world = world();
    let at = (world.leaders(GroupId(1))[0] + 1) % 3;
    world.connect(at, ANN);
    assert!(world.says(at, ANN, "create temp table t (n int)", "CREATE TABLE"));
    world.kill(at);
    world.run(Duration::from_secs(1));
    world.start(at);
    world.run(Duration::from_secs(5));
    world.connect(at, BOB);
    assert!(world.says(at, BOB, SCHEMAS, "1 left"), "{:?}", world.answer(at, BOB));
    assert!(world.says(at, BOB, "create temp table other (n int)", "CREATE TABLE"));
    assert!(world.says(at, BOB, SCHEMAS, "1 left"), "{:?}", world.answer(at, BOB));
    assert!(world.says(
        at,
        BOB,
        "select count(*) || ' tables' as n from pg_class where relpersistence = 't'",
        "1 tables"
    ));
}
