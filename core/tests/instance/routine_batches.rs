//! Tests of the statements of a routine that run as a batch.

use super::commit_cost::requests;
use super::distributed::{accounts_in, one_account_per_set, replica_sets};
use super::*;
use basalt_core::message::{Response, ResponseKind};
use basalt_runtime::Rng;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

const ADD: &str = "create function add(a int, b int, c int) returns text language plpgsql as $$
    declare x bigint;
    begin
      update account set balance = balance + 1 where id = a returning balance into x;
      update account set balance = balance + 1 where id = b;
      update account set balance = balance + 1 where id = c;
      return 'balance ' || x;
    end $$";

/// Returns three replica sets with the function `add`, an account on each, and the call that
/// changes those. Each instance has planned the function.
fn cluster() -> (World, Vec<u32>, String) {
    let mut world = replica_sets(3);
    let ids = one_account_per_set(&world, 3);
    world.expect(0, A, &[(ADD, "CREATE FUNCTION")]);
    let call = format!("select add({}, {}, {})", ids[0], ids[1], ids[2]);
    for at in 0..3 {
        world.expect(
            at,
            A,
            &[("begin", "BEGIN"), (&call, "balance 101"), ("rollback", "ROLLBACK")],
        );
    }
    (world, ids, call)
}

#[test]
fn independent_statements_take_one_request_per_replica_set() {
    let (mut world, _, call) = cluster();
    // At READ COMMITTED, the statements of user code are always validated against each other.
    for (level, balance, expected) in [
        ("serializable", 101, "batch batch prepare prepare"),
        ("read committed", 102, "batch batch validate validate prepare prepare"),
    ] {
        world.expect(0, A, &[(&format!("set default_transaction_isolation = '{level}'"), "SET")]);
        let mut sent = requests(&mut world, &call, &format!("balance {balance}"));
        sent.retain(|name| !["end", "delivered", "other"].contains(name));
        assert_eq!(sent.join(" "), expected, "{level}");
    }
}

#[test]
fn a_batch_is_sent_again_to_a_leader_that_has_forgotten_its_statements() {
    let (mut world, _, call) = cluster();
    let leader = world.nodes[1].instance.as_ref().unwrap().state().clone();
    leader.borrow_mut().rpc.received_templates = Default::default();
    for (balance, batches) in [(101, 3), (102, 2)] {
        let sent = requests(&mut world, &call, &format!("balance {balance}"));
        assert_eq!(sent.iter().filter(|name| **name == "batch").count(), batches, "{sent:?}");
    }
}

/// A batch that kept the locks after the one that it must wait for would cause a deadlock.
#[test]
fn a_group_waits_for_locks_in_the_order_of_its_statements() {
    for at in 0..3 {
        let (mut world, ids, call) = cluster();
        world.connect(0, B);
        let add = "update account set balance = balance + 1 where id =";
        world.expect(0, B, &[(&format!("begin; {add} {}", ids[0]), "UPDATE 1")]);
        world.query(at, A, &call);
        world.run(Duration::from_millis(50));
        world.expect(0, B, &[(&format!("{add} {}; {add} {}; commit", ids[1], ids[2]), "COMMIT")]);
        world.run(Duration::from_millis(200));
        assert!(world.received(at, A, "balance 102"), "{:?}", world.response(at, A));
        world.expect(0, B, &[("select from account where balance = 102", "SELECT 3")]);
    }
}

#[test]
fn a_statement_after_a_failed_strict_query_waits_for_no_lock() {
    let mut world = replica_sets(2);
    let ids: Vec<u32> = accounts_in(&world, 2).take(2).collect();
    let function = "create function f(a int, b int, least_balance int) returns void
        language plpgsql as $$ declare x bigint; begin
          select balance into strict x from account where id = a and balance >= least_balance;
          update account set balance = 0 where id = b;
        end $$";
    let call = |least: u32| format!("select f({}, {}, {least})", ids[0], ids[1]);
    let (succeeds, fails) = (call(0), call(1_000));
    // The session uses another replica set first, so that the whole call is not sent to the rows.
    let local =
        format!("begin; select from account where id = {}", one_account_per_set(&world, 1)[0]);
    world.expect(0, A, &[(function, "CREATE"), (&local, "SELECT 1"), (&succeeds, "SELECT 1")]);
    world.expect(0, A, &[("rollback", "ROLLBACK")]);
    world.connect(1, B);
    let lock = format!("begin; update account set balance = 1 where id = {}", ids[1]);
    world.expect(1, B, &[(&lock, "UPDATE 1")]);
    world.expect(0, A, &[(&local, "SELECT 1"), (&fails, "P0002")]);
}

#[test]
fn a_group_whose_response_is_lost_is_applied_once() {
    let (mut world, _, call) = cluster();
    world.nodes[1].drops_outgoing =
        |body| matches!(body, Body::Response(Response { kind: ResponseKind::Executed(_), .. }));
    world.query(0, A, &call);
    world.run(Duration::from_millis(100));
    assert!(!world.is_ready(0, A));
    world.nodes[1].drops_outgoing = |_| false;
    world.run(Duration::from_secs(5));
    assert!(world.received(0, A, "balance 101"), "{:?}", world.response(0, A));
    world.expect(0, A, &[("select from account where balance = 101", "SELECT 3")]);
}

/// Returns the statements of a random routine over the tables `t` and `log`.
fn random_statements(rng: &mut Rng) -> String {
    const STATEMENTS: [&str; 14] = [
        "update t set n = n + 1 where id = KEY",
        "update t set n = n - 1 where id = KEY",
        "update t set n = n + 1 where id = KEY returning n into x",
        "update t set n = found::int where id = KEY",
        "select n into y from t where id = KEY",
        "select n into strict x from t where id = KEY",
        "select * into r from t where id = KEY",
        "select n * 20000 into small from t where id = KEY",
        "select n into checked from t where id = KEY",
        "perform from t where id = KEY for update",
        "insert into t values (KEY, 0)",
        "delete from t where id = KEY",
        "insert into log values (KEY)",
        "insert into log values (KEY + nextval('s'))",
    ];
    const KEYS: [&str; 8] = ["a", "b", "c", "a", "b", "c", "(a + 1)", "coalesce(x, r.n, 0)"];
    let statement = |_| {
        let text = STATEMENTS[rng.below(STATEMENTS.len() as u64) as usize];
        text.replace("KEY", KEYS[rng.below(KEYS.len() as u64) as usize]) + ";\n"
    };
    (0..4).map(statement).collect()
}

/// One replica set runs no batch, so it shows the results of running each statement in its turn.
#[test]
fn batches_have_the_results_and_errors_of_single_statements() {
    const SCHEMA: &str = "create table t (id int primary key, n int check (n < 4));
        create table log (id bigint);
        create sequence s;
        create function total() returns bigint language plpgsql as
          'begin return (select sum(n) from t); end';
        create domain even_total as int check (total() % 2 = 0 or value is null);
        insert into t select g, 1 from generate_series(0, 9) g";
    thread_local!(static BATCHES: std::cell::Cell<u32> = const { std::cell::Cell::new(0) });
    let mut worlds = [replica_sets(1), replica_sets(3)];
    worlds[1].nodes[0].drops_outgoing = |body| {
        let is_batch = matches!(body, Body::Request(Request { kind: RequestKind::Execute(request), .. })
                if request.result_bytes_max.is_some());
        BATCHES.set(BATCHES.get() + u32::from(is_batch));
        false
    };
    let mut run = |sql: &str| {
        let [single, batched] = worlds.each_mut().map(|world| {
            world.exchange(0, A, super::transaction_budgets::simple_query(sql));
            world.response(0, A).unwrap().0
        });
        assert_eq!(batched, single, "{sql}");
        assert!(!batched.contains("SERROR"), "{sql}: {batched}");
    };
    run(SCHEMA);
    let mut rng = Rng::from_u64(1);
    for number in 0..60 {
        let level = ["serializable", "read committed"][number % 2];
        run(&format!("set default_transaction_isolation = '{level}'"));
        run(&format!(
            "create function f{number}(a int, b int, c int) returns text language plpgsql as $$
            declare x int; y bigint; small int2; r t; checked even_total; count int; context text;
            begin
              {}
              get diagnostics count = row_count;
              return concat_ws(' ', found, count, x, y, small, r, checked);
            exception when others then
              get stacked diagnostics context = pg_exception_context;
              return concat_ws(' ', sqlstate, sqlerrm, context, found, x, y, small, r);
            end $$",
            random_statements(&mut rng)
        ));
        for _ in 0..8 {
            let [a, b, c] = [(); 3].map(|()| rng.below(12));
            run(&format!("select f{number}({a}, {b}, {c})"));
        }
        run("select (select array_agg(t order by id) from t), count(*), sum(id) from log");
        run("delete from t; insert into t select g, 1 from generate_series(0, 9) g");
    }
    assert!(BATCHES.get() > 100, "only {} batches were sent", BATCHES.get());
}
