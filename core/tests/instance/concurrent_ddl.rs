//! Tests of statements that run concurrently with DDL on their tables.

use super::*;

const CONN: ConnId = ConnId(7);
const OTHER: ConnId = ConnId(8);

/// Returns three instances with table `t`, and the indexes of the replica set leader and of a
/// follower that leads no group.
fn three_with_a_table() -> (World, usize, usize) {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let follower =
        (0..3).find(|at| *at != leader && world.leaders(GroupId::RING) != [*at]).unwrap();
    world.connect(leader, CONN);
    world.connect(follower, OTHER);
    assert!(world.returns(
        leader,
        CONN,
        "create table t (k int primary key, s int)",
        "CREATE TABLE"
    ));
    (world, leader, follower)
}

/// Checks that a string literal takes its type from the table definition on the executing instance,
/// not from the stale catalog of the instance that the client is connected to.
#[test]
fn string_literal_gets_the_current_column_type() {
    let (mut world, leader, follower) = three_with_a_table();
    world.nodes[follower].drops_raft = |group, m| group == GroupId::RING && m.entry_bytes() > 0;
    world.query(leader, CONN, "drop table t; create table t (k int primary key, s text)");
    world.run(Duration::from_secs(4));
    assert!(world.received(leader, CONN, "CREATE TABLE"), "{:?}", world.response(leader, CONN));
    world.query(
        follower,
        OTHER,
        "insert into t values (1, '007'); select s from t where s = '007'",
    );
    world.run(Duration::from_secs(1));
    assert_eq!(world.response(follower, OTHER), None, "the follower's catalog is stale");
    world.nodes[follower].drops_raft = |_, _| false;
    world.run(Duration::from_secs(2));
    let (answer, _) = world.response(follower, OTHER).unwrap();
    assert!(answer.contains("INSERT 0 1") && answer.contains("007CSELECT 1"), "{answer}");
}

/// Checks that DDL that takes effect between two transactions causes no error or extra message for
/// the client.
#[test]
fn statements_succeed_during_concurrent_add_column() {
    let (mut world, leader, follower) = three_with_a_table();
    let mut columns = 0;
    world.query(leader, CONN, "alter table t add c0 int");
    for k in 0..400 {
        let at = [leader, follower][k % 2];
        let conn = if k % 2 == 0 { ConnId(9) } else { OTHER };
        if k == 0 {
            world.connect(leader, conn);
        }
        let insert = format!("insert into t (k, s) values ({k}, '5')\0");
        let select = format!("select s from t where k = {k}\0");
        let queries = [frame(b'Q', insert.as_bytes()), frame(b'Q', select.as_bytes())];
        world.send(at, conn, queries.concat());
        while !world.received(at, conn, "SELECT 1") {
            world.run(Duration::from_millis(1));
        }
        assert_eq!(
            tags(&world.nodes[at].output[&conn].0),
            "CZTDCZ",
            "{k}: {:?}",
            world.response(at, conn)
        );
        if world.received(leader, CONN, "ALTER TABLE") {
            columns += 1;
            world.query(leader, CONN, &format!("alter table t add c{columns} int"));
        }
    }
    assert!(columns > 20, "{columns}");
}

/// Returns the type byte of each backend message in `messages`, as a string.
fn tags(mut messages: &[u8]) -> String {
    let mut tags = String::new();
    while let [tag, len @ .., _] = messages
        && let Some(len) = len.first_chunk()
    {
        tags.push(char::from(*tag));
        messages = &messages[1 + u32::from_be_bytes(*len) as usize..];
    }
    tags
}

fn frame(tag: u8, body: &[u8]) -> Vec<u8> {
    [&[tag][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// Checks that a bound portal can still be executed after concurrent DDL adds a column to its
/// table, and fails if the table is dropped or recreated. In PostgreSQL the portal's lock would
/// make the DDL wait.
#[test]
fn portal_survives_ddl_that_keeps_its_result_columns() {
    let (mut world, leader, _) = three_with_a_table();
    world.connect(leader, OTHER);
    let bind = [
        frame(b'P', b"\0select s from t where k = $1\0\0\0"),
        frame(b'B', b"\0\0\0\0\0\x01\0\0\0\x011\0\0"),
        frame(b'H', b""),
    ];
    let execute = [frame(b'E', b"\0\0\0\0\0"), frame(b'S', b"")].concat();
    for (change, answer) in [
        ("alter table t add c int", "SELECT 0"),
        ("drop table t; create table t (k int primary key, s text)", "cached plan must not change"),
        ("drop table t", "does not exist"),
    ] {
        world.send(leader, OTHER, bind.concat());
        world.run(Duration::from_secs(1));
        world.query(leader, CONN, change);
        world.run(Duration::from_secs(3));
        world.send(leader, OTHER, execute.clone());
        world.run(Duration::from_secs(1));
        assert!(
            world.received(leader, OTHER, answer),
            "{change}: {:?}",
            world.response(leader, OTHER)
        );
    }
}

/// Checks that a prepared statement resolves its table names with the `search_path` in effect at
/// execution.
#[test]
fn a_prepared_statement_follows_the_search_path() {
    let (mut world, leader, follower) = three_with_a_table();
    for sql in [
        "create schema a; create table a.o (k int primary key, who text)",
        "create schema b; create table b.o (k int primary key, who text)",
        "create schema c; create table c.o (k int primary key, who int)",
        "insert into a.o values (1, 'tenant a'); insert into b.o values (1, 'tenant b')",
    ] {
        world.query(leader, CONN, sql);
        world.run(Duration::from_secs(2));
        assert!(!world.received(leader, CONN, "ERROR"), "{:?}", world.response(leader, CONN));
    }
    for (at, conn) in [(leader, CONN), (follower, OTHER)] {
        world.expect(
            at,
            conn,
            &[
                ("set search_path = a", "SET"),
                ("prepare p as select who from o where k = 1", "PREPARE"),
                ("prepare w as update o set who = who || '+'", "PREPARE"),
                ("execute p", "tenant a"),
                ("set search_path = b", "SET"),
                ("execute p", "tenant b"),
                ("execute w", "UPDATE 1"),
                ("set search_path = c", "SET"),
                ("execute p", "cached plan must not change result type"),
                ("set search_path = a", "SET"),
                ("execute p", "tenant aC"),
            ],
        );
    }
    assert!(world.returns(leader, CONN, "select who from b.o", "tenant b++"));
}
