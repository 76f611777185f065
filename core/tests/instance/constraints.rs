//! Tests of constraint enforcement under concurrent writes from clients on different instances.

use super::transactional_ddl::run_on_one_and_three;
use super::*;

const CONN: ConnId = ConnId(7);
const OTHER: ConnId = ConnId(8);
const ROUNDS: u32 = 16;

/// Creates `schema` on three instances. Returns one client of the replica set leader and one of a
/// follower.
fn two_clients(schema: &str) -> (World, [(usize, ConnId); 2]) {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    world.connect(leader, CONN);
    world.connect(other, OTHER);
    for statement in schema.split(';') {
        assert!(
            world.returns(leader, CONN, statement, "CREATE"),
            "{:?}",
            world.response(leader, CONN)
        );
    }
    (world, [(leader, CONN), (other, OTHER)])
}

/// Sends one statement from each client at the same time and returns both responses. A response is
/// empty if none arrives within four seconds.
fn run_concurrently(
    world: &mut World,
    clients: [(usize, ConnId); 2],
    statements: [&str; 2],
) -> [String; 2] {
    for ((at, conn), statement) in clients.into_iter().zip(statements) {
        world.query(at, conn, statement);
    }
    let is_done = |world: &World| clients.iter().all(|(at, c)| world.response(*at, *c).is_some());
    for _ in 0..2_000 {
        if is_done(world) {
            break;
        }
        world.run(Duration::from_millis(2));
    }
    // A response may arrive in several writes.
    world.run(Duration::from_millis(20));
    clients.map(|(at, conn)| world.response(at, conn).map_or_else(String::new, |(text, _)| text))
}

#[test]
fn one_of_two_concurrent_duplicate_inserts_fails() {
    let (mut world, clients) =
        two_clients("create table t (id int primary key, email text unique)");
    for round in 0..ROUNDS {
        let one = format!("insert into t values ({}, 'a{round}')", 2 * round);
        let other = format!("insert into t values ({}, 'a{round}')", 2 * round + 1);
        let answers = run_concurrently(&mut world, clients, [&one, &other]);
        let refused = answers.iter().filter(|answer| answer.contains("t_email_key")).count();
        assert_eq!(refused, 1, "{answers:?}");
    }
    let (at, conn) = clients[1];
    let count = "select count(*) || ' of ' || count(distinct email) as n from t";
    assert!(
        world.returns(at, conn, count, &format!("{ROUNDS} of {ROUNDS}")),
        "{:?}",
        world.response(at, conn)
    );
    world.check_stores();
}

/// Checks that when a child row is inserted while its parent is deleted, at least one of the two
/// statements fails, both in autocommit mode and in transaction blocks.
#[test]
fn concurrent_child_insert_and_parent_delete_leave_no_orphan() {
    let (mut world, clients) = two_clients(
        "create table p (id int primary key); create table c (id int primary key, p int references p)",
    );
    let (at, conn) = clients[0];
    assert!(world.returns(
        at,
        conn,
        "insert into p select g from generate_series(0, 39) g",
        "0 40"
    ));
    let orphans =
        "select 'orphans: ' || count(*) as n from c left join p on p.id = c.p where p.id is null";
    for round in 0..ROUNDS {
        let child = format!("insert into c values ({round}, {round})");
        let parent = format!("delete from p where id = {round}");
        let in_block = |statement: &str| format!("begin; select 1; {statement}; commit");
        let answers = match round % 4 {
            0 => run_concurrently(&mut world, clients, [&child, &parent]),
            1 => run_concurrently(&mut world, clients, [&in_block(&child), &parent]),
            2 => run_concurrently(&mut world, clients, [&parent, &in_block(&child)]),
            _ => run_concurrently(&mut world, clients, [&in_block(&parent), &in_block(&child)]),
        };
        let refused = answers.iter().filter(|answer| answer.contains("ERROR")).count();
        assert!(refused > 0, "round {round}: {answers:?}");
        for (at, conn) in clients {
            world.returns(at, conn, "rollback", "ROLLBACK");
        }
        let (at, conn) = clients[1];
        assert!(
            world.returns(at, conn, orphans, "orphans: 0"),
            "{round}: {:?}",
            world.response(at, conn)
        );
    }
    world.check_stores();
}

/// Adds constraints while another session writes violating rows or removes the referenced rows, key
/// or table. Asserts that every constraint that remains is validated and holds.
fn check_constraints_added_under_writes(world: &mut World, clients: [(usize, ConnId); 2]) {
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
    let in_block = |sql: &str| format!("begin; select 1; {sql}; commit");
    let by_id = "alter table c add constraint up foreign key (p) references p";
    let by_code = "alter table c add constraint up foreign key (p) references p (code)";
    let small = "alter table c add constraint small check (p < 500)";
    let not_null = "alter table c alter p set not null";
    let violations = "select 'wrong: ' || count(*) as n from c left join p on p.code = c.p where \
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
        for is_in_block in [false, true] {
            if is_in_block && (other.starts_with("alter") || other.starts_with("drop")) {
                continue;
            }
            assert!(world.returns(at, conn, "insert into c values (1, 1)", "INSERT 0 1"));
            let other = if is_in_block { in_block(other) } else { other.to_owned() };
            let responses = run_concurrently(world, clients, [constraint, &other]);
            assert!(
                responses.iter().all(|responses| !responses.is_empty()),
                "{round}: {responses:?}"
            );
            let recreate = "create table if not exists p (id int primary key, code int unique)";
            assert!(world.returns(at, conn, recreate, "CREATE"), "{:?}", world.response(at, conn));
            let is_right = world.returns(at, conn, violations, "wrong: 0");
            assert!(is_right, "{round}: {responses:?}, {:?}", world.response(at, conn));
            let unvalidated =
                "select 'unsure: ' || count(*) as n from pg_constraint where not convalidated";
            let all_validated = world.returns(at, conn, unvalidated, "unsure: 0");
            assert!(all_validated, "{round}: {responses:?}, {:?}", world.response(at, conn));
            for sql in [
                "rollback",
                "drop table c",
                "delete from p",
                "insert into p select g, g from generate_series(1, 9) g",
                "alter table p drop constraint if exists once",
                "alter table p add constraint once unique (code)",
                "create table c (id int primary key, p int)",
            ] {
                let is_done =
                    world.returns(at, conn, sql, "") && !world.received(at, conn, "ERROR");
                assert!(is_done, "{round}: {sql}: {:?}", world.response(at, conn));
            }
            let (at, conn) = clients[1];
            world.returns(at, conn, "rollback", "");
        }
    }
    world.check_stores();
}

#[test]
fn constraint_added_under_concurrent_writes_holds() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let clients = [(leader, CONN), ((leader + 1) % 3, OTHER)];
    clients.into_iter().for_each(|(at, conn)| world.connect(at, conn));
    check_constraints_added_under_writes(&mut world, clients);
}

#[test]
fn constraint_added_under_concurrent_writes_holds_across_replica_sets() {
    let mut world = distributed::replica_sets(2);
    let clients = [(0, CONN), (1, OTHER)];
    clients.into_iter().for_each(|(at, conn)| world.connect(at, conn));
    check_constraints_added_under_writes(&mut world, clients);
}

/// Checks that an `ALTER TABLE` that rewrites a table completes despite a concurrent insert and a
/// leader failure.
#[test]
fn table_rewrite_survives_concurrent_writes_and_failover() {
    let (mut world, clients) = two_clients("create table t (id int primary key, a int)");
    let (leader, conn) = clients[0];
    let fill = "insert into t select g, g from generate_series(1, 5000) g";
    assert!(world.returns(leader, conn, fill, "0 5000"), "{:?}", world.response(leader, conn));
    let (follower, other) = clients[1];
    world.query(
        follower,
        other,
        "alter table t alter a type text, add b int not null default 7, add unique (a)",
    );
    world.run(Duration::from_millis(4));
    world.query(leader, conn, "insert into t (id, a) values (0, 0)");
    world.run(Duration::from_millis(2));
    let old_leaders = world.leaders(GroupId(1));
    world.kill(leader);
    world.run(Duration::from_secs(8));
    assert_ne!(world.leaders(GroupId(1)), old_leaders, "a new leader should be elected");
    assert!(
        world.received(follower, other, "ALTER TABLE"),
        "{:?}",
        world.response(follower, other)
    );
    let sum =
        "select count(*) || ' rows, ' || sum(b) || ', ' || max(length(a)) as n from t where id > 0";
    assert!(
        world.returns(follower, other, sum, "5000 rows, 35000, 4"),
        "{:?}",
        world.response(follower, other)
    );
    world.start(leader);
    world.run(Duration::from_secs(8));
    world.check_stores();
}

#[test]
fn alter_table_validates_only_affected_constraints() {
    run_on_one_and_three(
        "a: create domain recent int check (value > current_setting('my.min')::int) => CREATE DOMAIN
         a: create table r (x int, y int, d recent, \
            c int check (c > current_setting('my.min')::int)) => CREATE TABLE
         a: set my.min = 0; insert into r values (1, 1, 1, 1) => INSERT 0 1
         a: set my.min = 5 => SET
         a: alter table r drop x, alter y type bigint => ALTER TABLE
         a: alter table r add check (y > 0) => ALTER TABLE
         a: alter domain recent add check (value < 9) => ALTER DOMAIN
         a: alter domain recent add check (value > 1) => 23514
         a: alter table r alter c type bigint => 23514
         a: alter table r alter y type bigint using -y => 23514
         a: alter table r drop d, add d recent default 1 => 23514",
    );
}

#[test]
fn no_inherit_is_refused() {
    run_on_one_and_three(
        "a: create table n (a int check (a > 0) no inherit) => 0A000
         a: alter table t add check (v > 0) no inherit not valid => 0A000
         a: create domain d int check (value > 0) no inherit => 42P17",
    );
}

#[test]
fn one_replica_set_defers_more_checks_than_one_turn_can_run() {
    let tables = "create table parent (id int primary key);
        create table child (id int primary key references parent initially deferred)";
    super::distributed::replica_sets(1).expect(
        0,
        ConnId(1),
        &[
            (tables, "CREATE"),
            ("begin; insert into child select generate_series(1, 21000)", "INSERT 0 21000"),
            ("insert into parent select id from child; commit", "COMMIT"),
        ],
    );
}

const DEFERRED_KEY: &str = "create table parent (id int primary key);
    create table child (id serial primary key, parent int references parent initially deferred)";

#[test]
fn a_deferred_violation_continues_on_the_row_that_it_has_waited_for() {
    let (mut world, [first, second]) = two_clients(DEFERRED_KEY);
    let rows = "insert into parent values (1), (2); insert into child values (1, 1)";
    world.expect(first.0, first.1, &[(rows, "INSERT 0 1")]);
    for ((at, conn), (holder_at, holder)) in [(first, second), (second, first)] {
        world.expect(
            holder_at,
            holder,
            &[("begin; update child set parent = 3 - parent", "UPDATE 1")],
        );
        world.query(at, conn, "begin; update child set parent = parent + 8 where id = 1");
        world.run(Duration::from_millis(50));
        world.expect(holder_at, holder, &[("commit", "COMMIT")]);
        world.run(Duration::from_millis(200));
        assert!(world.received(at, conn, "UPDATE 1"), "{:?}", world.response(at, conn));
        world.expect(at, conn, &[("commit", "23503")]);
    }
}

#[test]
fn a_delegated_function_checks_its_deferred_keys_on_the_leader() {
    let (mut world, [_, (at, conn)]) = two_clients(DEFERRED_KEY);
    let function =
        "create function add_pair(wanted int, added int) returns text language plpgsql as
        $$ declare result int; begin
            insert into child (parent) values (wanted) returning id into result;
            insert into parent values (added);
            return 'id ' || result;
        end $$";
    world.expect(
        at,
        conn,
        &[
            (function, "CREATE"),
            ("select add_pair(10, 10)", "id 1"),
            ("select add_pair(11, 11)", "id 2"),
            ("select add_pair(12, 12)", "id 3"),
            ("select add_pair(13, 14)", "23503"),
            ("select 'rows ' || count(*) from child", "rows 3"),
        ],
    );
}
