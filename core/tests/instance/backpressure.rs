//! Tests of backpressure on results. Unread results of all clients share one memory budget, beyond
//! which they wait in temporary files. Both are freed as the results are read.

use basalt_pgwire::client::{self, BindRequest};
use bytes::BytesMut;

use super::spill::temporary_files;
use super::*;

const STALLED: ConnId = ConnId(7);
const OTHER: ConnId = ConnId(8);
/// A query that returns 30 MiB, which is most of the 40 MiB statement memory budget in these tests.
/// It is not streamed, because it may wait.
const LONG: &str = "select repeat('x', 1048576) from pg_sleep(0), generate_series(1, 30)";

/// Returns one instance with a 40 MiB statement memory budget and two clients, of which [`STALLED`]
/// does not read.
fn two_clients() -> World {
    let mut world = World::new();
    world.add(1);
    world.kill(0);
    world.nodes[0].config.limits.working_memory = 40 << 20;
    world.start(0);
    world.run(Duration::from_secs(1));
    for conn in [STALLED, OTHER] {
        world.connect(0, conn);
    }
    world.nodes[0].unread.insert(STALLED, 0);
    world
}

fn buffered_bytes(world: &World) -> usize {
    world.state(0, |s| s.memory.budgets.statement_bytes())
}

/// Asserts that the stalled client's result is still buffered, partly on disk, and that this does
/// not keep the other client from getting a large result.
fn assert_result_waits(world: &mut World) {
    assert!(world.returns(0, OTHER, LONG, "SELECT 30"));
    assert!((10 << 20..25 << 20).contains(&buffered_bytes(world)), "{}", buffered_bytes(world));
    assert!(temporary_files(world) > 0);
}

fn assert_budget_free(world: &mut World) {
    world.run(Duration::from_secs(1));
    assert_eq!((buffered_bytes(world), temporary_files(world)), (0, 0));
}

#[test]
fn unread_results_count_against_the_shared_budget() {
    let mut world = two_clients();
    assert!(!world.returns(0, STALLED, LONG, "SELECT 30"));
    assert_result_waits(&mut world);
    world.resume_reading(0, STALLED);
    assert_budget_free(&mut world);
    assert!(world.received(0, STALLED, "SELECT 30"));
}

#[test]
fn result_that_exceeds_the_temporary_files_fails_and_leaves_nothing() {
    let mut world = two_clients();
    world.nodes[0].fail_spill_open = true;
    assert!(world.returns(0, OTHER, LONG, "C53100"), "{:?}", world.response(0, OTHER));
    assert_budget_free(&mut world);
}

#[test]
fn disconnect_frees_unread_results() {
    let mut world = two_clients();
    assert!(!world.returns(0, STALLED, LONG, "SELECT 30"));
    assert_result_waits(&mut world);
    world.disconnect(0, STALLED);
    assert_budget_free(&mut world);
}

#[test]
fn suspended_portal_rows_count_until_it_completes() {
    let mut world = two_clients();
    let mut message = BytesMut::new();
    client::parse(&mut message, "", LONG, &[]);
    client::bind(&mut message, BindRequest { portal: "p", ..BindRequest::default() });
    client::execute(&mut message, "p", 1);
    client::flush(&mut message);
    world.send(0, STALLED, message.to_vec());
    world.run(Duration::from_secs(1));
    assert_result_waits(&mut world);
    let mut resume = |world: &mut World, max_rows| {
        message.clear();
        client::execute(&mut message, "p", max_rows);
        client::flush(&mut message);
        world.send(0, STALLED, message.to_vec());
        world.run(Duration::from_secs(1));
    };
    resume(&mut world, 2);
    assert_result_waits(&mut world);
    world.resume_reading(0, STALLED);
    resume(&mut world, 0);
    assert!(world.received(0, STALLED, "SELECT 27"), "the rows should be accounted only once");
    assert_budget_free(&mut world);
}

/// Calls `send` to request a large result for the stalled client, and cancels the statement while
/// its rows are being sent. Asserts that the response has `expected` and `log` has `rows` rows.
fn cancel_while_sending(send: impl FnOnce(&mut World), expected: &str, rows: u32) {
    let mut world = two_clients();
    let setup = "create table log (n int);
                 create function f(writes bool) returns int language plpgsql as
                 $$ begin if writes then insert into log values (1); end if;
                 return 1048576; end $$";
    world.expect(0, OTHER, &[(setup, "CREATE FUNCTION")]);
    send(&mut world);
    world.run(Duration::from_secs(1));
    let cancel = "select pg_cancel_backend(pid) from pg_stat_activity
                  where query like '%repeat%' and pid <> pg_backend_pid()";
    world.expect(0, OTHER, &[(cancel, "SELECT 1")]);
    world.resume_reading(0, STALLED);
    assert_budget_free(&mut world);
    assert!(world.received(0, STALLED, expected), "the response should contain {expected}");
    assert!(world.returns(0, OTHER, "select 'n' || count(*) from log", &format!("n{rows}")));
}

#[test]
fn result_of_a_function_is_cancelable_unless_it_has_committed_writes() {
    for (writes, expected, rows) in [(false, "C57014", 0), (true, "SELECT 15", 15)] {
        let sql = format!("select repeat('x', f({writes})) from generate_series(1, 15)");
        cancel_while_sending(|world| world.query(0, STALLED, &sql), expected, rows);
    }
}

#[test]
fn committed_portal_with_a_row_limit_is_not_reported_as_canceled() {
    let sql = "insert into log select generate_series(1, 15) returning repeat('x', 1048576)";
    let mut message = BytesMut::new();
    client::parse(&mut message, "", sql, &[]);
    client::bind(&mut message, BindRequest::default());
    client::execute(&mut message, "", 100);
    client::sync(&mut message);
    cancel_while_sending(|world| world.send(0, STALLED, message.to_vec()), "INSERT 0 15", 15);
}
