//! Tests of constraint enforcement under concurrent writes from clients on different instances.

use super::*;

const CONN: ConnId = ConnId(7);
const OTHER: ConnId = ConnId(8);
const ROUNDS: u32 = 16;

/// Creates `schema` on three instances. Returns one client of the replica set leader and one of a
/// follower.
fn two_clients(schema: &str) -> (World, [(usize, ConnId); 2]) {
    let mut world = three();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    world.connect(leader, CONN);
    world.connect(other, OTHER);
    for statement in schema.split(';') {
        assert!(world.says(leader, CONN, statement, "CREATE"), "{:?}", world.answer(leader, CONN));
    }
    (world, [(leader, CONN), (other, OTHER)])
}

/// Sends one statement from each client at the same time and returns both responses. A response is
/// empty if none arrives within four seconds.
fn at_once(world: &mut World, clients: [(usize, ConnId); 2], statements: [&str; 2]) -> [String; 2] {
    for ((at, conn), statement) in clients.into_iter().zip(statements) {
        world.query(at, conn, statement);
    }
    let is_done = |world: &World| clients.iter().all(|(at, c)| world.answer(*at, *c).is_some());
    for _ in 0..2_000 {
        if is_done(world) {
            break;
        }
        world.run(Duration::from_millis(2));
    }
    // A response may arrive in several writes.
    world.run(Duration::from_millis(20));
    clients.map(|(at, conn)| world.answer(at, conn).map_or_else(String::new, |(text, _)| text))
}

#[test]
fn of_two_who_write_the_same_value_one_is_refused() {
    let (mut world, clients) =
        two_clients("create table t (id int primary key, email text unique)");
    for round in 0..ROUNDS {
        let one = format!("insert into t values ({}, 'a{round}')", 2 * round);
        let other = format!("insert into t values ({}, 'a{round}')", 2 * round + 1);
        let answers = at_once(&mut world, clients, [&one, &other]);
        let refused = answers.iter().filter(|answer| answer.contains("t_email_key")).count();
        assert_eq!(refused, 1, "{answers:?}");
    }
    let (at, conn) = clients[1];
    let count = "select count(*) || ' of ' || count(distinct email) as n from t";
    assert!(
        world.says(at, conn, count, &format!("{ROUNDS} of {ROUNDS}")),
        "{:?}",
        world.answer(at, conn)
    );
    world.check_stores();
}

/// At least one of the two statements fails, whether they run in autocommit mode or in transaction
/// blocks.
#[test]
fn no_row_refers_to_one_that_is_deleted_at_the_same_time() {
    let (mut world, clients) = two_clients(
        "create table p (id int primary key); create table c (id int primary key, p int references p)",
    );
    let (at, conn) = clients[0];
    assert!(world.says(at, conn, "insert into p select g from generate_series(0, 39) g", "0 40"));
    let orphans =
        "select 'orphans: ' || count(*) as n from c left join p on p.id = c.p where p.id is null";
    for round in 0..ROUNDS {
        let child = format!("insert into c values ({round}, {round})");
        let parent = format!("delete from p where id = {round}");
        let within = |statement: &str| format!("begin; select 1; {statement}; commit");
        let answers = match round % 4 {
            0 => at_once(&mut world, clients, [&child, &parent]),
            1 => at_once(&mut world, clients, [&within(&child), &parent]),
            2 => at_once(&mut world, clients, [&parent, &within(&child)]),
            _ => at_once(&mut world, clients, [&within(&parent), &within(&child)]),
        };
        let refused = answers.iter().filter(|answer| answer.contains("ERROR")).count();
        assert!(refused > 0, "round {round}: {answers:?}");
        for (at, conn) in clients {
            world.says(at, conn, "rollback", "ROLLBACK");
        }
        let (at, conn) = clients[1];
        assert!(
            world.says(at, conn, orphans, "orphans: 0"),
            "{round}: {:?}",
            world.answer(at, conn)
        );
    }
    world.check_stores();
}

/// Adds constraints while another session writes violating rows or removes the referenced rows, key
/// or table. Asserts that every constraint that remains is validated and holds.
fn what_is_added_is_true(world: &mut World, clients: [(usize, ConnId); 2]) {
    let (at, conn) = clients[0];
    world.expect(
        at,
        conn,
        &[
            (
                "create table p (id int primary key, code int, constraint once unique (code))",
                "CREATE",
            ),
            ("create table c (id int primary key, p int)", "CREATE TABLE"),
            ("insert into p select g, g from generate_series(1, 9) g", "INSERT 0 9"),
        ],
    );
    let within = |sql: &str| format!("begin; select 1; {sql}; commit");
    let by_id = "alter table c add constraint up foreign key (p) references p";
    let by_code = "alter table c add constraint up foreign key (p) references p (code)";
    let small = "alter table c add constraint small check (p < 500)";
    let not_null = "alter table c alter p set not null";
    let wrong = "select 'wrong: ' || count(*) as n from c left join p on p.code = c.p where \
        p.id is null and c.p is not null and exists (select 1 from pg_constraint where conname = 'up') \
        or c.p >= 500 and exists (select 1 from pg_constraint where conname = 'small') \
        or c.p is null and exists (select 1 from pg_attribute where attname = 'p' and attnotnull \
            and attrelid = 'c'::regclass)";
    for (round, (constraint, other)) in [
        (by_id, "insert into c values (2, 700)"),
        (by_code, "insert into c values (2, 700)"),
        (by_id, "delete from p where id = 1"),
        (by_code, "update p set code = 100 where id = 1"),
        (by_code, "alter table p drop constraint once"),
        (by_id, "drop table p"),
        (by_id, "alter table c add constraint up foreign key (p) references p"),
        (by_id, "alter table c add constraint also foreign key (id) references p"),
        (small, "insert into c values (2, 700)"),
        (not_null, "insert into c values (2, null)"),
    ]
    .into_iter()
    .enumerate()
    {
        for is_within in [false, true] {
            if is_within && (other.starts_with("alter") || other.starts_with("drop")) {
                continue;
            }
            assert!(world.says(at, conn, "insert into c values (1, 1)", "INSERT 0 1"));
            let other = if is_within { within(other) } else { other.to_owned() };
            let told = at_once(world, clients, [constraint, &other]);
            assert!(told.iter().all(|told| !told.is_empty()), "{round}: {told:?}");
            let there = "create table if not exists p (id int primary key, code int unique)";
            assert!(world.says(at, conn, there, "CREATE"), "{:?}", world.answer(at, conn));
            let is_right = world.says(at, conn, wrong, "wrong: 0");
            assert!(is_right, "{round}: {told:?}, {:?}", world.answer(at, conn));
            let unsure =
                "select 'unsure: ' || count(*) as n from pg_constraint where not convalidated";
            let is_known = world.says(at, conn, unsure, "unsure: 0");
            assert!(is_known, "{round}: {told:?}, {:?}", world.answer(at, conn));
            for sql in [
                "rollback",
                "drop table c",
                "delete from p",
                "insert into p select g, g from generate_series(1, 9) g",
                "alter table p drop constraint if exists once",
                "alter table p add constraint once unique (code)",
                "create table c (id int primary key, p int)",
            ] {
                let is_done = world.says(at, conn, sql, "") && !world.said(at, conn, "ERROR");
                assert!(is_done, "{round}: {sql}: {:?}", world.answer(at, conn));
            }
            let (at, conn) = clients[1];
            world.says(at, conn, "rollback", "");
        }
    }
    world.check_stores();
}

#[test]
fn a_constraint_that_is_added_under_writers_is_true() {
    let mut world = three();
    let leader = world.leaders(GroupId(1))[0];
    let clients = [(leader, CONN), ((leader + 1) % 3, OTHER)];
    clients.into_iter().for_each(|(at, conn)| world.connect(at, conn));
    what_is_added_is_true(&mut world, clients);
}

#[test]
fn a_constraint_that_is_added_under_writers_is_true_in_several_replica_sets() {
    let mut world = distributed::sets(2);
    let clients = [(0, CONN), (1, OTHER)];
    clients.into_iter().for_each(|(at, conn)| world.connect(at, conn));
    what_is_added_is_true(&mut world, clients);
}

/// The table rewrite runs concurrently with a write and completes after a leader failure.
#[test]
fn a_table_is_rewritten_under_its_writers_and_by_the_next_leader() {
    let (mut world, clients) = two_clients("create table t (id int primary key, a int)");
    let (leader, conn) = clients[0];
    let fill = "insert into t select g, g from generate_series(1, 5000) g";
    assert!(world.says(leader, conn, fill, "0 5000"), "{:?}", world.answer(leader, conn));
    let (away, other) = clients[1];
    world.query(
        away,
        other,
        "alter table t alter a type text, add b int not null default 7, add unique (a)",
    );
    world.run(Duration::from_millis(4));
    world.query(leader, conn, "insert into t (id, a) values (0, 0)");
    world.run(Duration::from_millis(2));
    let term = world.leaders(GroupId(1));
    world.kill(leader);
    world.run(Duration::from_secs(8));
    assert_ne!(world.leaders(GroupId(1)), term, "a new leader should be elected");
    assert!(world.said(away, other, "ALTER TABLE"), "{:?}", world.answer(away, other));
    let sum =
        "select count(*) || ' rows, ' || sum(b) || ', ' || max(length(a)) as n from t where id > 0";
    assert!(world.says(away, other, sum, "5000 rows, 35000, 4"), "{:?}", world.answer(away, other));
    world.start(leader);
    world.run(Duration::from_secs(8));
    world.check_stores();
}
