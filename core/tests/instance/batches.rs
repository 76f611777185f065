//! Tests of pipelined executions that run as a batch.

use super::distributed::{one_account_per_set, replica_sets};
use super::transaction_budgets::cost_of;
use super::*;

const A: ConnId = ConnId(1);

pub(super) fn message(tag: u8, body: &[&[u8]]) -> Vec<u8> {
    let body = body.concat();
    [&[tag], &(body.len() as u32 + 4).to_be_bytes()[..], &body].concat()
}

/// Returns the messages that execute `sql` once for each of `values`, followed by `Sync`. With
/// `parses_each`, the statement is parsed again for every execution.
pub(super) fn pipeline<T: ToString>(
    sql: &str,
    values: impl IntoIterator<Item = T>,
    parses_each: bool,
) -> Vec<u8> {
    let mut bytes = Vec::new();
    for value in values.into_iter().map(|value| value.to_string()) {
        if parses_each || bytes.is_empty() {
            bytes.extend(message(b'P', &[b"\0", sql.as_bytes(), b"\0\0\0"]));
        }
        let length = (value.len() as u32).to_be_bytes();
        bytes.extend(message(b'B', &[b"\0\0\0\0\0\x01", &length, value.as_bytes(), b"\0\0"]));
        bytes.extend(message(b'D', &[b"P\0"]));
        bytes.extend(message(b'E', &[b"\0\0\0\0\0"]));
    }
    [bytes, message(b'S', &[])].concat()
}

fn completions(world: &World) -> usize {
    world.response(0, A).unwrap().0.matches("INSERT 0 1").count()
}

#[test]
fn a_batch_costs_a_few_messages_per_replica_set() {
    let mut world = replica_sets(3);
    world.expect(0, A, &[("create table t (id serial primary key, a int)", "CREATE TABLE")]);
    for (first, parses_each, end) in [(1, false, ""), (501, true, ""), (1001, true, ";\n")] {
        let request = pipeline(
            &format!("insert into t (a) values ($1){end}"),
            first..first + 500,
            parses_each,
        );
        let cost = cost_of(&mut world, 0, vec![request]);
        assert_eq!(completions(&world), 500);
        assert!(cost.messages <= 30.0, "{cost:?}");
    }
    world.expect(0, A, &[("select '<' || count(*) || '>' from t where id = a", "<1500>")]);
}

#[test]
fn merged_inserts_are_published_in_the_order_of_their_executions() {
    let mut world = replica_sets(3);
    let schema = "create table t (id int primary key) partition by range (id);
        create table low partition of t for values from (0) to (5);
        create table high partition of t for values from (5) to (10)";
    let slot = "select pg_create_logical_replication_slot('s', 'test_decoding')";
    world.expect(0, A, &[(schema, "CREATE TABLE"), (slot, "SELECT 1")]);
    cost_of(&mut world, 0, vec![pipeline("insert into t values ($1)", [7, 2, 9, 1, 5, 3], false)]);
    assert_eq!(completions(&world), 6);
    let ids = "select '<' || string_agg(right(data, 1), '') || '>'
        from pg_logical_slot_get_changes('s', null, null) where data like 'table%'";
    world.expect(0, A, &[(ids, "<729153>")]);
}

/// Returns three replica sets with the table `t` in `placement`. Node 1 does not have the home.
fn cluster(placement: &str) -> World {
    let mut world = replica_sets(3);
    let set = format!("alter system set default_placement = {placement}");
    let schema = "create table t (id serial primary key, n int check (n < 5))";
    world.expect(0, A, &[("drop table account", "DROP"), (&set, "ALTER"), (schema, "CREATE")]);
    world
}

/// Returns the values between angle brackets in the last response of node `at`.
fn returned(world: &World, at: usize) -> Vec<u32> {
    let (response, _) = world.response(at, A).unwrap();
    response.split('<').filter_map(|rest| rest.split_once('>')?.0.parse().ok()).collect()
}

#[test]
fn every_kind_of_statement_is_batched_and_answered_in_order() {
    let id = "'<' || t.id || '>'";
    let statements = [
        format!("insert into t (n) values ($1 * 0) returning {id}"),
        format!("update t set n = n + 1 where id = $1 returning {id}"),
        format!("insert into t values ($1) on conflict (id) do update set n = 2 returning {id}"),
        format!("select {id} from t where id = $1 and n = 2"),
        format!("delete from t where id = $1 returning {id}"),
    ];
    for (placement, messages_max) in [("home", 12.0), ("sharded", 30.0)] {
        for level in ["serializable", "read committed"] {
            let mut world = cluster(placement);
            let set = format!("set default_transaction_isolation = '{level}'");
            world.expect(1, A, &[(&set, "SET")]);
            for sql in &statements {
                let cost = cost_of(&mut world, 1, vec![pipeline(sql, 1..=500, false)]);
                println!("{placement}, {level}: {} messages for {sql}", cost.messages);
                assert_eq!(returned(&world, 1), Vec::from_iter(1..=500), "{sql}");
                // Unlocked rows must be read in order at READ COMMITTED.
                let is_batched =
                    (placement, level, &sql[..6]) != ("sharded", "read committed", "select");
                assert_eq!(cost.messages <= messages_max, is_batched, "{sql}: {cost:?}");
            }
            world.expect(0, A, &[("select from t", "SELECT 0")]);
        }
    }
}

#[test]
fn an_execution_sees_the_earlier_ones_and_reports_its_own_error() {
    for placement in ["home", "sharded"] {
        let mut world = cluster(placement);
        let fill = "insert into t (n) select 0 from generate_series(1, 9)";
        world.expect(1, A, &[(fill, "INSERT 0 9"), ("begin; savepoint s", "SAVEPOINT")]);
        let add = "update t set n = n + 1 where id = $1 returning '<' || n || '>'";
        world.exchange(1, A, pipeline(add, (0..60).map(|n| 1 + n % 9), false));
        assert_eq!(returned(&world, 1), Vec::from_iter((0..36).map(|n| 1 + n / 9)));
        assert!(world.received(1, A, "23514"));
        world.expect(1, A, &[("rollback to s", "ROLLBACK")]);
        world.exchange(1, A, pipeline(add, (0..18).map(|n| 1 + n % 9), false));
        world.expect(1, A, &[("commit", "COMMIT"), ("select from t where n = 2", "SELECT 9")]);
    }
}

/// Checks that a batch keeps neither the locks nor the reads of the rows after one that it must
/// wait for. The first would cause a deadlock, and the second a serialization failure.
#[test]
fn a_batch_waits_for_locks_in_the_order_of_its_executions() {
    const B: ConnId = ConnId(2);
    for at in 0..3 {
        let mut world = replica_sets(3);
        world.connect(0, B);
        let ids = one_account_per_set(&world, 3);
        let add = "update account set balance = balance + 1 where id =";
        world.expect(0, B, &[(&format!("begin; {add} {}", ids[0]), "UPDATE 1")]);
        world.send(at, A, pipeline(&format!("{add} $1"), &ids, false));
        world.run(Duration::from_millis(50));
        world.expect(0, B, &[(&format!("{add} {}; {add} {}; commit", ids[1], ids[2]), "COMMIT")]);
        world.run(Duration::from_millis(200));
        assert!(!world.received(at, A, "SERROR"), "{:?}", world.response(at, A));
        world.expect(0, B, &[("select from account where balance = 102", "SELECT 3")]);
    }
}

#[test]
fn a_batch_whose_response_is_lost_is_applied_once() {
    use basalt_core::message::{Response, ResponseKind};
    for placement in ["home", "sharded"] {
        let mut world = cluster(placement);
        world.expect(1, A, &[("insert into t (n) select 0 from generate_series(1, 8)", "0 8")]);
        world.nodes[0].drops_outgoing =
            |body| matches!(body, Body::Response(Response { kind: ResponseKind::Executed(_), .. }));
        world.expect(1, A, &[("begin", "BEGIN")]);
        world.send(1, A, pipeline("update t set n = n + 1 where id = $1", 1..=8, false));
        world.run(Duration::from_millis(100));
        assert!(!world.is_ready(1, A));
        world.nodes[0].drops_outgoing = |_| false;
        world.run(Duration::from_secs(5));
        world.expect(1, A, &[("commit", "COMMIT"), ("select from t where n = 1", "SELECT 8")]);
    }
}

#[test]
fn a_batch_is_routed_to_partitions() {
    for sets in [1, 3] {
        let mut world = replica_sets(sets);
        let schema = "create table t (a int primary key) partition by range (a);
            create table low partition of t for values from (1) to (101);
            create table high partition of t for values from (101) to (301)";
        world.expect(0, A, &[(schema, "CREATE TABLE")]);
        let cost =
            cost_of(&mut world, 0, vec![pipeline("insert into t values ($1)", 1..=250, false)]);
        assert_eq!(completions(&world), 250);
        assert!(cost.messages <= 30.0, "{cost:?}");
        world.exchange(0, A, pipeline("insert into t values ($1)", 299..=302, false));
        assert!(world.received(0, A, "23514"));
        assert_eq!(completions(&world), 2);
        let counts = [("select from low", "SELECT 100"), ("select from high", "SELECT 150")];
        world.expect(0, A, &counts);
    }
}

#[test]
fn an_error_is_reported_by_the_execution_that_causes_it() {
    for sets in [1, 3] {
        let mut world = replica_sets(sets);
        let schema = "create table t (a int primary key check (a < 100));
            create table tree (id int primary key, parent int references tree)";
        world.expect(0, A, &[(schema, "CREATE TABLE")]);
        for (sql, values, completed, state) in [
            ("insert into t values ($1)", ["1", "2", "1", "200"], 2, "23505"),
            ("insert into t values ($1)", ["1", "200", "1", "3"], 1, "23514"),
            ("insert into t values ($1)", ["1", "2", "3", "x"], 3, "22P02"),
            ("insert into t values (9 / $1)", ["1", "2", "0", "1"], 2, "22012"),
            // Each row has the next one as its parent, and the last one itself.
            ("insert into tree values ($1, least($1 + 1, 4))", ["1", "2", "3", "4"], 0, "23503"),
        ] {
            world.exchange(0, A, pipeline(sql, values, false));
            assert!(world.received(0, A, state), "{values:?}: {:?}", world.response(0, A));
            assert_eq!(completions(&world), completed, "{values:?}");
            world.expect(0, A, &[("select from t", "SELECT 0")]);
        }
        world.exchange(0, A, pipeline("insert into t values ($1)", 1..=4, false));
        world.expect(0, A, &[("select from t", "SELECT 4")]);
    }
}

#[test]
fn new_sequence_values_do_not_hide_an_error() {
    let mut world = replica_sets(1);
    let schema = "create table t (id serial primary key, a int); insert into t values (3, 0)";
    world.expect(0, A, &[(schema, "INSERT 0 1")]);
    world.exchange(0, A, pipeline("insert into t (a) values ($1)", 1..=5, false));
    assert!(world.received(0, A, "23505"), "{:?}", world.response(0, A));
    world.expect(0, A, &[("select from t", "SELECT 1")]);
}

#[test]
fn each_execution_has_its_own_timeout() {
    const B: ConnId = ConnId(2);
    let mut world = replica_sets(1);
    world.connect(0, B);
    world.expect(0, B, &[("create table t (a int primary key)", "CREATE TABLE")]);
    world.expect(0, B, &[("begin; insert into t values (3)", "INSERT 0 1")]);
    world.expect(0, A, &[("set statement_timeout = 100", "SET")]);
    world.exchange(0, A, pipeline("insert into t values ($1)", 1..=4, false));
    assert!(world.received(0, A, "57014"), "{:?}", world.response(0, A));
    assert_eq!(completions(&world), 2);
}

#[test]
fn each_execution_has_its_own_statement_timestamp() {
    let mut world = replica_sets(3);
    let schema = "create table t (a int primary key, at timestamptz default statement_timestamp())";
    world.expect(0, A, &[(schema, "CREATE TABLE")]);
    world.exchange(0, A, pipeline("insert into t (a) values ($1)", 1..=9, false));
    // Only messages advance this clock, so a row that is inserted locally can share its time.
    world.expect(0, A, &[("select from t having count(distinct at) > 4", "SELECT 1")]);
}

#[test]
fn a_portal_calls_built_in_functions_only_for_the_rows_that_it_returns() {
    for (sets, begin) in [(1, "begin"), (3, "begin"), (3, "select")] {
        let mut world = replica_sets(sets);
        let schema =
            "create table t (a int primary key); insert into t select generate_series(1, 9)";
        world.expect(0, A, &[(schema, "INSERT 0 9"), (begin, "")]);
        let messages = [
            message(b'P', &[b"\0select pg_try_advisory_lock(a) from t\0\0\0"]),
            message(b'B', &[b"\0\0\0\0\0\0\0\0"]),
            message(b'E', &[b"\0\0\0\0\x02"]),
            message(b'S', &[]),
        ];
        world.exchange(0, A, messages.concat());
        let held = "select '<' || count(*) || '>' from pg_locks where locktype = 'advisory'";
        world.expect(0, A, &[(held, "<2>")]);
    }
}
