//! Tests of where rows are stored and where statements run: changes of distribution, bucket pruning
//! and global unique indexes.

use super::commit_cost::requests;
use super::distributed::{accounts_in, bucket_of, move_bucket, replica_sets};
pub use super::world::audit;
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

const MEMBER: &str = "create table member (id int primary key, email text unique, n int)";
const MEMBERS: &str = "insert into member select g, 'e' || g, 0 from generate_series(1, 2000) g";

/// Returns the number of open transactions on each of three replica sets.
fn open_transactions(world: &World) -> Vec<usize> {
    (0..3).map(|at| world.state(at, |state| state.transactions.count())).collect()
}

/// Runs `statements` in a transaction of the client on instance 0, and returns how many replica
/// sets it has used by then.
fn participants(world: &mut World, statements: &[(&str, &str)]) -> usize {
    world.expect(0, A, &[("begin", "BEGIN")]);
    world.expect(0, A, statements);
    let count = open_transactions(world).iter().sum();
    world.expect(0, A, &[("rollback", "ROLLBACK")]);
    world.run(Duration::from_millis(50));
    count
}

#[test]
fn statements_with_a_distribution_key_use_one_replica_set() {
    let mut world = replica_sets(3);
    let create =
        "create table line (w int, id int, c int, u int, primary key (w, id), unique (u, w));
        create index on line (c);
        insert into line select w, g, g, g from generate_series(1, 20) w, generate_series(1, 10) g";
    world.expect(0, A, &[(create, "INSERT 0 200")]);
    let w = accounts_in(&world, 2).next().unwrap();
    for (sql, expected) in [
        ("select from account a join line on w = a.id where a.id = $", "SELECT 10"),
        ("select from account a left join line on w = a.id where a.id in ($, $)", "SELECT 10"),
        ("select from account where id in (select w from line where w = $)", "SELECT 1"),
        ("select (select sum(c) from line where w = a.id) from account a where id = $", "SELECT 1"),
        ("select from line where w = $ and c = 5", "SELECT 1"),
        ("select count(*) from line where w = any (array[$])", "10"),
        ("insert into line values ($, 11, 11, 11)", "INSERT 0 1"),
        ("update line set u = 12 from account a where w = a.id and a.id = $ and c = 1", "UPDATE 1"),
    ] {
        let sql = sql.replace('$', &w.to_string());
        assert_eq!(participants(&mut world, &[(&sql, expected)]), 1, "{sql}");
    }
}

#[test]
fn unique_key_involves_at_most_two_replica_sets() {
    let mut world = replica_sets(3);
    world.expect(0, A, &[(MEMBER, "CREATE TABLE"), (MEMBERS, "INSERT 0 2000")]);
    for n in 1..=6 {
        for (sql, expected) in [
            (format!("insert into member values (200{n}0, 'new{n}')"), "INSERT 0 1"),
            (format!("select from member where email = 'e{n}'"), "SELECT 1"),
            (format!("update member set n = 1 where email = 'e{n}'"), "UPDATE 1"),
            (format!("delete from member where id = {n}"), "DELETE 1"),
        ] {
            assert!(participants(&mut world, &[(&sql, expected)]) <= 2, "{sql}");
        }
        // Object-relational mappers assign every column, whether or not it has changed.
        let unchanged = format!("update member set email = 'e{n}', n = 1 where id = {n}");
        assert_eq!(participants(&mut world, &[(&unchanged, "UPDATE 1")]), 1);
    }
}

#[test]
fn global_index_is_read_and_written_in_batches() {
    let mut world = replica_sets(3);
    let child = "create table badge (id int primary key, email text references member (email))";
    world.expect(0, A, &[(MEMBER, "CREATE TABLE"), (child, "CREATE TABLE")]);
    let duplicates = "insert into member select -g, 'e' || g, 1 from generate_series(1, 2000) g";
    let upsert = format!("{duplicates} on conflict (email) do update set n = 1");
    let lateral = "select from generate_series(1, 500) g,
        lateral (select from member where email = 'e' || g offset 0) m";
    for (sql, expected) in [
        (MEMBERS, "INSERT 0 2000"),
        (&upsert, "INSERT 0 2000"),
        (lateral, "SELECT 500"),
        ("update member set email = 'f' || id", "UPDATE 2000"),
        ("insert into badge select g, 'f' || g from generate_series(1, 2000) g", "INSERT 0 2000"),
    ] {
        let count = requests(&mut world, sql, expected).len();
        assert!(count <= 25, "{count} requests: {sql}");
    }
    assert_eq!(audit(&mut world), 1);
}

#[test]
fn index_entries_move_with_their_buckets() {
    let mut world = replica_sets(2);
    let (id, number) =
        (accounts_in(&world, 1).next().unwrap(), accounts_in(&world, 2).next().unwrap());
    let create = "create table card (id int primary key, number int unique)";
    let insert = format!("insert into card values ({id}, {number})");
    world.expect(0, A, &[(create, "CREATE TABLE"), (&insert, "INSERT 0 1")]);
    world.expect(0, A, &[("alter system set governor_move_buckets = false", "ALTER SYSTEM")]);
    move_bucket(&mut world, bucket_of(number), GroupId(1));
    move_bucket(&mut world, bucket_of(id), GroupId(2));
    let lookup = format!("select from card where number = {number}");
    let duplicate = format!("insert into card values (-1, {number})");
    world.expect(1, A, &[(&lookup, "SELECT 1"), (&duplicate, "23505")]);
    assert_eq!(audit(&mut world), 1);
    let delete = format!("delete from card where id = {id}");
    world.expect(1, A, &[(&delete, "DELETE 1"), (&duplicate, "INSERT 0 1")]);
    assert_eq!(audit(&mut world), 1);
}

/// Checks that a writer of a unique value waits for another, whichever replica sets have their
/// rows.
#[test]
fn writers_of_one_unique_value_wait_for_each_other() {
    let mut world = replica_sets(3);
    world.connect(1, B);
    world.expect(0, A, &[(MEMBER, "CREATE TABLE")]);
    let ids: Vec<u32> = (1..=3).flat_map(|set| accounts_in(&world, set).take(4)).collect();
    let cases = [("serializable", "commit", "23505"), ("read committed", "commit", "23505")];
    let cases = cases.into_iter().chain([("read committed", "rollback", "INSERT 0 1")]);
    for (n, (level, end, expected)) in cases.enumerate() {
        let begin = format!("begin isolation level {level}");
        let insert = |id: u32| format!("insert into member values ({id}, 'e{n}')");
        world.expect(0, A, &[(&begin, "BEGIN"), (&insert(ids[n]), "INSERT 0 1")]);
        world.expect(1, B, &[(&begin, "BEGIN")]);
        world.query(1, B, &insert(ids[11 - n]));
        world.run(Duration::from_millis(200));
        assert_eq!(world.response(1, B), None);
        world.expect(0, A, &[(end, &end.to_uppercase())]);
        world.run(Duration::from_millis(200));
        assert!(world.received(1, B, expected), "{level}: {:?}", world.response(1, B));
        world.expect(1, B, &[("rollback", "ROLLBACK")]);
    }
    assert_eq!(audit(&mut world), 1);
}

/// Checks that a snapshot from before the entries of a new index were written does not miss rows.
#[test]
fn new_global_index_is_not_read_at_an_older_snapshot() {
    disable_replays();
    let mut world = replica_sets(2);
    world.connect(1, B);
    let create = "create table member (id int primary key, email text, n int)";
    world.expect(0, A, &[(create, "CREATE TABLE"), (MEMBERS, "INSERT 0 2000")]);
    world.expect(1, B, &[("begin read only", "BEGIN"), ("select count(*) from member", "2000")]);
    world.expect(0, A, &[("create unique index on member (email)", "CREATE INDEX")]);
    world.expect(1, B, &[("select from member where email = 'e7'", "40001")]);
}

#[test]
fn insert_with_a_serial_key_is_forwarded_to_its_owner() {
    let mut world = replica_sets(3);
    let create =
        "create table event (id serial primary key, n bigint generated always as identity)";
    world.expect(0, A, &[(create, "CREATE TABLE")]);
    for id in 1..=6 {
        let insert = "insert into event default values returning 'n' || id || '.' || n";
        // One request for each sequence, and one for the statement.
        assert!(requests(&mut world, insert, &format!("n{id}.{id}")).len() <= 3);
    }
    world.expect(
        0,
        A,
        &[
            ("select 'n' || currval('event_id_seq')", "n6"),
            ("insert into event (id) values (default), (default), (100), (default)", "INSERT 0 4"),
            ("select 'n' || nextval('event_id_seq')", "n10"),
            ("create role guest; grant insert on event to guest; set role guest", "SET"),
            ("insert into event default values", "42501"),
            ("reset role; select 'n' || nextval('event_id_seq')", "n11"),
        ],
    );
}

const PROJECT: &str = "
    create table project (id int primary key, tenant int, n int) distributed by (tenant);
    create table task (id int primary key, project int references project on delete cascade)";

#[test]
fn statements_of_one_tenant_use_one_replica_set_unless_they_write_a_key() {
    let mut world = replica_sets(3);
    let rows = "insert into project select g, g % 20, 0 from generate_series(1, 200) g";
    world.expect(0, A, &[(PROJECT, "CREATE TABLE"), (rows, "INSERT 0 200")]);
    for tenant in 1..=6 {
        for (sql, expected, limit) in [
            ("select from project where tenant = $", "SELECT 10", 1),
            ("update project set n = 1 where tenant = $ and id = $", "UPDATE 1", 1),
            ("update project set tenant = $, id = $ where tenant = $ and id = $", "UPDATE 1", 1),
            ("update project set n = 1 where id = $", "UPDATE 1", 2),
            ("insert into project values (1000, $)", "INSERT 0 1", 2),
        ] {
            let sql = sql.replace('$', &tenant.to_string());
            assert!(participants(&mut world, &[(&sql, expected)]) <= limit, "{sql}");
        }
    }
}

/// Checks that a statement that waits for a row finds it after it has moved to another replica set.
#[test]
fn waiters_follow_a_row_to_its_new_distribution_key() {
    let mut world = replica_sets(3);
    world.connect(1, B);
    let tenants: Vec<u32> = (1..=3).flat_map(|set| accounts_in(&world, set).take(1)).collect();
    let insert = format!("insert into project values (1, {}, 0)", tenants[0]);
    world.expect(0, A, &[(PROJECT, "CREATE TABLE"), (&insert, "INSERT 0 1")]);
    let waiters = [
        ("update project set n = n + 1 where id = 1", "UPDATE 1"),
        ("select from project where id = 1 for update", "SELECT 1"),
        ("insert into task values (1, 1)", "INSERT 0 1"),
        ("insert into project values (1, 0) on conflict (id) do update set n = 5", "INSERT 0 1"),
        ("insert into project values (1, 0)", "23505"),
        ("delete from project where id = 1", "DELETE 1"),
    ];
    for (at, (sql, expected)) in waiters.into_iter().enumerate() {
        let update = format!("update project set tenant = {} where id = 1", tenants[(at + 1) % 3]);
        world.expect(0, A, &[("begin", "BEGIN"), (&update, "UPDATE 1")]);
        world.expect(1, B, &[("begin isolation level read committed", "BEGIN")]);
        world.query(1, B, sql);
        world.run(Duration::from_millis(200));
        assert_eq!(world.response(1, B), None, "{sql}");
        world.expect(0, A, &[("commit", "COMMIT")]);
        world.run(Duration::from_millis(200));
        assert!(world.received(1, B, expected), "{sql}: {:?}", world.response(1, B));
        world.expect(1, B, &[("commit", if expected == "23505" { "ROLLBACK" } else { "COMMIT" })]);
    }
    world.expect(0, A, &[("select from task", "SELECT 0")]);
    assert_eq!(audit(&mut world), 1);
}

/// Checks that a child locks its parent even if only the parent's index entry is in its replica
/// set.
#[test]
fn child_waits_for_the_deletion_of_a_parent_with_a_global_index() {
    let mut world = replica_sets(2);
    world.connect(1, B);
    let create = "create table card (id int primary key, number int unique);
        create table charge (number int primary key references card (number))";
    world.expect(0, A, &[(create, "CREATE TABLE")]);
    let (id, number) =
        (accounts_in(&world, 1).next().unwrap(), accounts_in(&world, 2).next().unwrap());
    for (level, expected) in [("read committed", "23503"), ("serializable", "Key (number)=")] {
        world.expect(0, A, &[(&format!("insert into card values ({id}, {number})"), "INSERT 0 1")]);
        world.expect(0, A, &[("begin", "BEGIN"), ("delete from card", "DELETE 1")]);
        world.expect(1, B, &[(&format!("begin isolation level {level}"), "BEGIN")]);
        world.query(1, B, &format!("insert into charge values ({number})"));
        world.run(Duration::from_millis(200));
        assert_eq!(world.response(1, B), None, "{level}");
        world.expect(0, A, &[("commit", "COMMIT")]);
        world.run(Duration::from_millis(200));
        assert!(world.received(1, B, expected), "{level}: {:?}", world.response(1, B));
        world.expect(1, B, &[("rollback", "ROLLBACK")]);
    }
}

/// Checks that a writer that waits for a row holds none of its index entries, wherever they are.
#[test]
fn writers_of_one_indexed_row_do_not_deadlock() {
    let mut world = replica_sets(3);
    world.connect(1, B);
    world.expect(0, A, &[(PROJECT, "CREATE TABLE"), ("drop table task", "DROP TABLE")]);
    let schema = "create table coded (id int primary key, code int unique)";
    world.expect(0, A, &[(schema, "CREATE TABLE")]);
    let keys: Vec<u32> = (1..=3).flat_map(|set| accounts_in(&world, set).take(1)).collect();
    let begin = "begin isolation level read committed";
    let changes = [
        ("project", "delete from project"),
        ("project", "update project set tenant = tenant + 1"),
        ("coded", "update coded set code = code + 1"),
    ];
    for (table, change) in changes {
        for (id, other) in keys.iter().flat_map(|id| keys.iter().map(move |other| (id, other))) {
            let fill = format!("delete from {table}; insert into {table} values ({id}, {other})");
            let lock = format!("select from {table} where id = {id} for update");
            let change = format!("{change} where id = {id}");
            world.expect(0, A, &[(&fill, "INSERT 0 1"), (begin, "BEGIN"), (&lock, "SELECT 1")]);
            world.expect(1, B, &[(begin, "BEGIN")]);
            world.query(1, B, &change);
            world.run(Duration::from_millis(200));
            world.expect(0, A, &[(&change, "TE 1"), ("rollback", "ROLLBACK")]);
            world.run(Duration::from_millis(200));
            assert!(world.received(1, B, "TE 1"), "{change}: {:?}", world.response(1, B));
            world.expect(1, B, &[("commit", "COMMIT")]);
        }
    }
}
