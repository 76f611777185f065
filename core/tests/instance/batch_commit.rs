//! Tests of batches that are a whole transaction, and carry its commit.

use super::batches::pipeline;
use super::commit_cost::requests;
use super::distributed::{accounts_in, one_account_per_set, replica_sets};
use super::transaction_budgets::{cost_of, simple_query};
use super::*;
use basalt_core::message::{Response, ResponseKind};

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);
const ADD: &str = "update account set balance = balance + 1 where id =";

/// A cluster of three replica sets, whose first instance coordinates changes of two other accounts.
struct Bank {
    world: World,
    /// An account on the second replica set, and one on the third.
    ids: [u32; 2],
    /// The call of a function that adds 1 to both, and returns the new balance of the first.
    call: String,
}

impl Bank {
    /// Returns a cluster in which both accounts have 102, and the next call can commit early.
    fn new() -> Bank {
        let mut world = replica_sets(3);
        let ids = one_account_per_set(&world, 3);
        let function = format!(
            "create function add(a int, b int) returns bigint language plpgsql as $$
             declare x bigint; begin {ADD} a returning balance into x; {ADD} b; return x; end $$"
        );
        let call = format!("select add({}, {})", ids[1], ids[2]);
        // The first call plans the statements, and the second learns the terms of the leaders.
        world.expect(0, A, &[(&function, "CREATE"), (&call, "101"), (&call, "102")]);
        Bank { world, ids: [ids[1], ids[2]], call }
    }

    fn expect_balances(&mut self, balance: u32) {
        let [a, b] = self.ids;
        let both = format!("select from account where id in ({a}, {b}) and balance = {balance}");
        self.world.expect(0, A, &[(&both, "SELECT 2")]);
    }

    /// Asserts that the last call has returned `balance`, which both accounts now have.
    fn expect_result(&mut self, balance: u32) {
        let result = format!("{balance}C");
        assert!(self.world.received(0, A, &result), "{:?}", self.world.response(0, A));
        self.expect_balances(balance);
    }
}

fn is_payload(body: &Body) -> bool {
    matches!(body, Body::Response(Response { kind: ResponseKind::Executed(_), .. }))
}

#[test]
fn a_function_a_procedure_and_a_pipeline_take_one_round_trip() {
    let mut bank = Bank::new();
    let ([a, b], world) = (bank.ids, &mut bank.world);
    let sent = requests(world, &bank.call, "103");
    assert_eq!(sent[..3], ["batch and prepare", "batch and prepare", "end"]);
    let procedure = format!(
        "create procedure p(a int, b int) language plpgsql as 'begin {ADD} a; {ADD} b; end'"
    );
    let call = format!("call p({a}, {b})");
    world.expect(0, A, &[(&procedure, "CREATE"), (&call, "CALL")]);
    for request in [simple_query(&call), pipeline(&format!("{ADD} $1"), [a, b], false)] {
        let cost = cost_of(world, 0, vec![request]);
        assert!(cost.round_trips < 1.1, "{cost:?}");
    }
    bank.expect_balances(106);
}

#[test]
fn a_call_that_can_fail_after_its_batch_commits_nothing() {
    let mut bank = Bank::new();
    let [a, b] = bank.ids;
    let small = "create domain small as bigint check (value < 103)";
    bank.world.expect(0, A, &[(small, "CREATE")]);
    let (pair, into) = (format!("{ADD} a; {ADD} b"), "returning balance into x");
    let bigint = "x bigint";
    // Each is the result type, the variable, the body, the use of the call, and the error.
    let cases = [
        ("bigint", bigint, format!("{pair} {into}; return 1 / (x - 103);"), "f", "22012"),
        ("bigint", bigint, format!("{pair} {into}; return x;"), "1 / (f - 103)", "22012"),
        ("bigint", bigint, format!("{pair} {into}; return x;"), "f, 1 / (random() * 0)", "22012"),
        ("small", bigint, format!("{pair} {into}; return x;"), "f", "23514"),
        ("bigint", "x small", format!("{pair} {into}; return x;"), "f", "23514"),
        ("int2", bigint, format!("{pair} returning balance * 999 into x; return x;"), "f", "22003"),
        (
            "int2",
            "x int2",
            format!("{pair} returning balance * 999 into x; return x;"),
            "f",
            "22003",
        ),
        (
            "text",
            "x varchar(2)",
            format!("{pair} returning balance::text::varchar into x; return x;"),
            "f",
            "22001",
        ),
        (
            "bigint",
            "x bigint not null = 0",
            format!("{pair} returning null::bigint into x; return x;"),
            "f",
            "22004",
        ),
        (
            "bigint",
            bigint,
            format!("{pair} and balance < 0 returning balance into strict x; return x;"),
            "f",
            "P0002",
        ),
        ("bigint", bigint, format!("{pair} returning balance; return x;"), "f", "42601"),
        ("bigint", bigint, format!("{pair};"), "f", "2F005"),
        ("void", bigint, format!("begin {pair}; end; raise 'no';"), "f", "P0001"),
        ("void", bigint, "x = add(a, b); raise 'no';".to_owned(), "f", "P0001"),
    ];
    for (number, (result, variable, body, expression, error)) in cases.into_iter().enumerate() {
        let function = format!(
            "create function f{number}(a int, b int) returns {result} language plpgsql as $$
             declare {variable}; begin {body} end $$"
        );
        let call = format!("select {}", expression.replace('f', &format!("f{number}({a}, {b})")));
        bank.world.expect(0, A, &[(&function, "CREATE"), (&call, error), (&call, error)]);
        bank.expect_balances(102);
    }
}

#[test]
fn a_pipeline_commits_nothing_if_an_execution_or_a_later_statement_fails() {
    let mut bank = Bank::new();
    let ([a, b], world) = (bank.ids, &mut bank.world);
    let divide = format!("update account set balance = 1 / ({b} - id) where id = $1");
    world.exchange(0, A, pipeline(&divide, [a, b], false));
    assert!(world.received(0, A, "UPDATE 1") && world.received(0, A, "22012"));
    let mut updates = pipeline(&format!("{ADD} $1"), [a, b], false);
    // This removes the `Sync`.
    updates.truncate(updates.len() - 5);
    world.exchange(0, A, [updates, pipeline("select 1 / $1", [0], false)].concat());
    assert!(world.received(0, A, "22012"), "{:?}", world.response(0, A));
    world.expect(0, A, &[("begin", "BEGIN")]);
    world.exchange(0, A, pipeline(&format!("{ADD} $1"), [a, b], false));
    world.expect(0, A, &[("rollback", "ROLLBACK")]);
    bank.expect_balances(102);
}

#[test]
fn a_batch_that_meets_a_lock_is_aborted_and_runs_in_order() {
    let mut bank = Bank::new();
    let ([a, b], world) = (bank.ids, &mut bank.world);
    world.connect(0, B);
    world.expect(0, B, &[(&format!("begin; {ADD} {a}"), "UPDATE 1")]);
    world.query(0, A, &bank.call);
    world.run(Duration::from_millis(50));
    world.expect(0, B, &[(&format!("{ADD} {b}; commit"), "COMMIT")]);
    bank.expect_result(104);
}

#[test]
fn a_batch_that_reads_other_rows_validates_them_after_the_prepares() {
    let mut bank = Bank::new();
    let ([a, b], world) = (bank.ids, &mut bank.world);
    let function = format!(
        "create function peek(a int, b int, c int) returns bigint language plpgsql as $$
         declare x bigint; begin
           {ADD} a; {ADD} b; select balance into x from account where id = c; return x;
         end $$"
    );
    let call = format!("select peek({a}, {b}, {})", accounts_in(world, 3).nth(1).unwrap());
    world.expect(0, A, &[(&function, "CREATE"), (&call, "100")]);
    let sent = requests(world, &call, "100");
    assert_eq!(sent[..4], ["batch and prepare", "batch and prepare", "validate", "decide"]);
    bank.expect_balances(104);
}

#[test]
fn a_share_that_needs_several_log_entries_is_prepared_by_a_separate_request() {
    let mut bank = Bank::new();
    let ([a, b], world) = (bank.ids, &mut bank.world);
    let set = "update account set balance = balance + 1, note = repeat('x', n) where id =";
    let function = format!(
        "create function annotate(a int, b int, n int) returns bigint language plpgsql as $$
         declare x bigint; begin {set} a returning balance into x; {set} b; return x; end $$"
    );
    let call = |bytes: usize| format!("select annotate({a}, {b}, {bytes})");
    let column = "alter table account add note text";
    world.expect(0, A, &[(column, "ALTER"), (&function, "CREATE"), (&call(1), "103")]);
    let sent = requests(world, &call(300_000), "104");
    assert!(sent.contains(&"batch and prepare") && sent.contains(&"prepare"), "{sent:?}");
    bank.expect_balances(104);
}

#[test]
fn a_timeout_during_the_commit_is_not_reported() {
    let mut bank = Bank::new();
    bank.world.nodes[2].write_time = 100 * MS;
    bank.world.expect(0, A, &[("set statement_timeout = 50", "SET")]);
    bank.world.exchange(0, A, simple_query(&bank.call));
    bank.world.run(Duration::from_secs(1));
    bank.expect_result(103);
}

#[test]
fn a_lost_result_is_found_in_the_log_after_a_restart() {
    let mut bank = Bank::new();
    let world = &mut bank.world;
    world.nodes[1].drops_outgoing = is_payload;
    world.query(0, A, &bank.call);
    world.run(Duration::from_millis(100));
    assert!(!world.is_ready(0, A));
    world.kill(1);
    world.nodes[1].drops_outgoing = |_| false;
    world.start(1);
    world.run(Duration::from_secs(8));
    bank.expect_result(103);
}

/// The second replica set is the primary, which is asked for the outcome, and asks the third.
#[test]
fn a_share_that_arrives_after_its_transaction_was_given_up_is_refused() {
    for late in [1, 2] {
        let mut bank = Bank::new();
        let world = &mut bank.world;
        world.nodes[0].delay_requests_to = Some(late);
        world.query(0, A, &bank.call);
        world.run(Duration::from_millis(2_500));
        let has_prepared =
            |state: &State| state.replicas.shard.as_ref().unwrap().ledger.has_prepared();
        assert!(!world.state(3 - late, has_prepared), "the other share should have been aborted");
        world.deliver_delayed();
        world.run(Duration::from_secs(3));
        bank.expect_result(103);
    }
}

#[test]
fn a_share_for_an_earlier_term_is_refused() {
    let mut bank = Bank::new();
    let world = &mut bank.world;
    world.kill(2);
    world.start(2);
    world.run(Duration::from_secs(5));
    let sent = requests(world, &bank.call, "103");
    assert!(sent.contains(&"batch and prepare") && sent.contains(&"prepare"), "{sent:?}");
    // After a second failure, the routine does not batch these statements for one call.
    world.expect(0, A, &[(&bank.call, "104")]);
    assert!(!requests(world, &bank.call, "105").contains(&"prepare"));
    bank.expect_balances(105);
}
