//! Tests of statements that wait in the middle of their execution, and of their side effects.

use basalt_runtime::{Rng, probe};

use super::distributed::replica_sets;
use super::transactions::run_local_and_forwarded;
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

/// Runs `sql` to completion and asserts that its response contains `expected`.
fn check(world: &mut World, at: usize, sql: &str, expected: &str) {
    world.query(at, A, sql);
    for _ in 0..6000 {
        if world.response(at, A).is_some_and(|(output, _)| is_complete(&output)) {
            break;
        }
        world.run(Duration::from_millis(10));
    }
    assert!(world.received(at, A, expected), "at {at}: {sql}: {:?}", world.response(at, A));
}

/// Returns whether `output` ends with a ReadyForQuery message.
fn is_complete(output: &str) -> bool {
    ["ZI", "ZT", "ZE"].iter().any(|ready| output.ends_with(ready))
}

/// Runs a script of `statement => expected` lines.
fn check_script(world: &mut World, at: usize, script: &str) {
    for line in script.lines().map(str::trim) {
        let (sql, expected) = line.rsplit_once(" => ").expect("the line should contain ` => `");
        check(world, at, sql, expected);
    }
}

/// Runs a script on the leader and on a follower of one replica set, and on three replica sets.
/// Each runs with and without forced suspensions.
fn check_everywhere(script: &str) {
    for is_forced in [false, true] {
        let (on_leader, on_follower) = (three_instances(), three_instances());
        let leader = on_leader.leaders(GroupId(1))[0];
        let follower = (on_follower.leaders(GroupId(1))[0] + 1) % 3;
        for (mut world, at) in [(on_leader, leader), (on_follower, follower), (replica_sets(3), 1)]
        {
            if world.response(at, A).is_none() {
                world.connect(at, A);
            }
            probe::begin_run(
                vec![],
                is_forced.then(|| enabling_rng("statement: forced suspension")),
            );
            check_script(&mut world, at, script);
            probe::begin_run(vec![], None);
            world.run(Duration::from_secs(1));
            for at in 0..3 {
                assert_eq!((fibers(&world, at), world.usage(at).statement_bytes), (0, 0));
            }
        }
    }
}

/// Returns a generator that enables the `buggify!` site with the name `site`.
fn enabling_rng(site: &str) -> Rng {
    let enables = |rng: &Rng| rng.fork(site).chance(250_000);
    (0..).map(Rng::from_u64).find(enables).unwrap()
}

fn fibers(world: &World, at: usize) -> usize {
    world.state(at, |state| state.query.stacks.in_use())
}

/// Returns the number of messages that three instances receive while `sql` runs on the first.
fn count_messages(world: &mut World, sql: &str, expected: &str) -> u64 {
    let total = |world: &World| -> u64 {
        let received = |state: &State| state.env.collector.metrics.messages_received;
        (0..3).map(|at| world.state(at, received)).sum()
    };
    let before = total(world);
    check(world, 0, sql, expected);
    total(world) - before
}

#[test]
fn functions_run_only_for_rows_that_qualify() {
    check_everywhere(
        "create table cfg (k int primary key); create sequence s start 500 => CREATE SEQUENCE
         insert into cfg select generate_series(1, 50) => INSERT 0 50
         select setval('s', g) from generate_series(1, 50) g \
           where (select k from cfg where k = g) is null => SELECT 0
         select 'n' || nextval('s') => n500
         listen c => LISTEN
         select set_config('a.b', 'x', false), pg_notify('c', 'phantom') \
           from generate_series(1, 50) g \
           where not exists (select from cfg where k = g offset 0) => SELECT 0
         select coalesce(current_setting('a.b', true), 'unset') => unset",
    );
}

#[test]
fn routing_does_not_draw_sequence_values() {
    check_everywhere(
        "create table p (id serial primary key); create table c (p int, id serial primary key) \
           => CREATE TABLE
         select nextval('c_id_seq') => SELECT 1
         insert into c (p) values (lastval()) returning 'n' || p || ',' || id => n1,2
         insert into p default values returning 'n' || id => n1",
    );
}

#[test]
fn side_effects_of_a_long_statement_happen_once() {
    check_everywhere(
        "set a.n = 0 => SET
         select count(set_config('a.n', (current_setting('a.n')::int + 1)::text, false)) \
           from generate_series(1, 5000) => 5000
         select 'n' || current_setting('a.n') || '.' => n5000.",
    );
}

#[test]
fn advisory_locks_cost_one_request_each() {
    let mut world = replica_sets(3);
    check(&mut world, 0, "create sequence calls", "CREATE SEQUENCE");
    let lock = "select count(pg_advisory_lock(nextval('calls'))) from generate_series(1, 2000)";
    check(&mut world, 1, lock, "2000");
    check(&mut world, 1, "select 'n' || currval('calls') || '.'", "n2000.");
    let unlock =
        "select 'n' || count(*) from generate_series(1, 2001) g where pg_advisory_unlock(g)";
    check(&mut world, 1, unlock, "n2000");
}

#[test]
fn forwarded_statement_changes_its_session() {
    check_everywhere(
        "create table job (id int primary key); listen c => LISTEN
         with n as (insert into job values (1) returning id) \
           select set_config('a.b', 'v' || id, false) from n => v1
         show a.b => v1
         with n as (insert into job values (2) returning id) \
           select pg_notify('c', 'job' || id) from n => SELECT 1
         begin; select set_config('a.b', 'w' || id, true) from job where id = 1 => w1
         show a.b => w1
         commit; show a.b => v1",
    );
}

#[test]
fn notification_of_a_forwarded_statement_is_delivered_once() {
    let mut world = replica_sets(3);
    world.connect(2, B);
    assert!(world.returns(2, B, "listen c", "LISTEN"));
    for at in 0..3 {
        let notify = format!("select pg_notify('c', 'from{at}') from account where id = 1");
        check(&mut world, at, &notify, "SELECT 1");
    }
    let phantom = "select pg_notify('c', 'phantom') from generate_series(1, 50) g
                   where not exists (select from account where id = g offset 0)";
    check(&mut world, 0, phantom, "SELECT 0");
    world.run(Duration::from_secs(1));
    let (output, _) = world.response(2, B).unwrap_or_default();
    assert!((0..3).all(|at| world.received(2, B, &format!("from{at}"))), "{output:?}");
    assert!(!world.received(2, B, "phantom"));
}

#[test]
fn volatile_function_sees_earlier_changes_of_its_statement() {
    check_everywhere(
        "create table t (id int primary key, v int) => CREATE TABLE
         insert into t select generate_series(1, 10), 0 => INSERT 0 10
         create function more_than(n int) returns bool volatile language sql \
           as 'select count(*) > n from t' => CREATE FUNCTION
         create function next_v() returns int volatile language sql \
           as 'select max(v) + 1 from t' => CREATE FUNCTION
         delete from t where more_than(5) => DELETE 5
         update t set v = next_v() => UPDATE 5
         select 'n' || sum(v) from t => n15
         insert into t values (21, next_v()), (22, next_v()) => INSERT 0 2
         select 'n' || sum(v) from t => n28",
    );
}

#[test]
fn clock_timestamp_advances_within_a_statement() {
    check_everywhere(
        "create table e (id int primary key, at timestamptz unique default clock_timestamp()) \
           => CREATE TABLE
         insert into e (id) select generate_series(1, 100) => INSERT 0 100
         select 'n' || (clock_timestamp() < clock_timestamp()) => ntrue
         select 'n' || (max(at) - min(at) >= '190 ms') from \
           (select clock_timestamp() at, pg_sleep(0.1) from generate_series(1, 3)) s => ntrue",
    );
}

#[test]
fn retried_attempt_rolls_back_its_settings() {
    run_local_and_forwarded(
        "a: set a.n = 0 => SET
         a: update t set v = v + length(set_config('a.n', current_setting('a.n') || 'x', false)) \
              + 0 * (pg_sleep(0.45) is null)::int where id = 1 => ...
         b: update t set v = 100 where id = 1 => UPDATE 1
         c: select pg_sleep(0.1) => SELECT 1
         a => UPDATE 1
         a: select current_setting('a.n') || '.' || v from t where id = 1 => 0x.102",
    );
}

#[test]
fn attempt_that_set_a_sequence_is_not_retried() {
    run_local_and_forwarded(
        "a: create sequence s => CREATE SEQUENCE
         a: update t set v = v + setval('s', 7) + (pg_sleep(0.45) is null)::int where id = 1 => ...
         b: update t set v = 100 where id = 1 => UPDATE 1
         a => 40001",
    );
}

#[test]
fn cascade_sends_messages_in_proportion_to_its_depth() {
    let mut world = replica_sets(3);
    let create =
        "create table chain (id int primary key, up int references chain on delete cascade);
                  create index on chain (up)";
    check(&mut world, 0, create, "CREATE INDEX");
    let mut delete_chain = |depth: u64| {
        let insert = format!(
            "insert into chain select g, nullif(g - 1, 0) from generate_series(1, {depth}) g"
        );
        check(&mut world, 0, &insert, "INSERT");
        let messages = count_messages(&mut world, "delete from chain where id = 1", "DELETE 1");
        check(&mut world, 0, "select 'n' || count(*) from chain", "n0");
        messages
    };
    let (short, long) = (delete_chain(50), delete_chain(400));
    println!("cascade: {short} and {long} messages");
    assert!(long < short * 10 && long < 400 * 12, "{short} messages, then {long}");
}

#[test]
fn bulk_insert_batches_its_remote_reads() {
    let mut world = replica_sets(3);
    let create =
        "create table item (id serial primary key, code int unique, a int references account)";
    check(&mut world, 0, create, "CREATE TABLE");
    for (sql, expected) in [
        (
            "insert into item (code, a) select g, g % 1000 + 1 from generate_series(1, 5000) g",
            "5000",
        ),
        ("update item set code = code + 5000, a = 1001 - a", "UPDATE 5000"),
        ("select count(*) from generate_series(1, 1000) g join account on id = g", "1000"),
    ] {
        let messages = count_messages(&mut world, sql, expected);
        println!("{messages} messages: {sql}");
        assert!(messages < 400, "{messages} messages: {sql}");
    }
}

#[test]
fn large_statement_has_few_forced_batches() {
    const SITE: &str = "statement: a batch of writes ends early";
    let mut world = replica_sets(3);
    let create = "create table item (id int primary key);
                  create function f() returns trigger language plpgsql as 'begin return null; end';
                  create trigger f before insert on item execute function f()";
    check(&mut world, 0, create, "CREATE TRIGGER");
    probe::begin_run(vec![], Some(enabling_rng(SITE)));
    check(&mut world, 0, "insert into item select generate_series(1, 1000)", "INSERT 0 1000");
    let batches = probe::marks_reached().get(SITE).copied().unwrap_or(0);
    probe::begin_run(vec![], None);
    assert!((1..50).contains(&batches), "{batches} batches ended early");
}

#[test]
fn suspended_statement_unwinds_on_timeout_and_crash() {
    let mut world = replica_sets(3);
    let sleep = "update account set balance = (pg_sleep(100) is null)::int";
    check(&mut world, 0, "set statement_timeout = 200", "SET");
    check(&mut world, 0, sleep, "57014");
    assert_eq!((fibers(&world, 0), world.usage(0).statement_bytes), (0, 0));

    world.query(1, A, sleep);
    world.run(Duration::from_secs(1));
    assert_eq!(fibers(&world, 1), 1);
    world.kill(1);
    world.start(1);
    world.run(Duration::from_secs(10));
    check(&mut world, 0, "select sum(balance) from account", "100000");
}
