//! Tests of backpressure on results. Unread results of all clients share one memory budget, beyond
//! which they wait in temporary files. Both are freed as the results are read.

use basalt_pgwire::client::{self, BindRequest};
use bytes::BytesMut;

use super::spill::temporary_files;
use super::*;

const STALLED: ConnId = ConnId(7);
const OTHER: ConnId = ConnId(8);
/// A query that returns 30 MiB, which is most of the 40 MiB statement memory budget in these tests.
const LONG: &str = "select repeat('x', 1048576) from generate_series(1, 30)";

/// Returns one instance with a 40 MiB statement memory budget and two clients, of which [`STALLED`]
/// does not read.
fn two_clients() -> World {
    let mut world = World::new();
    world.add(1);
    world.kill(0);
    world.nodes[0].config.limits.statements_memory = 40 << 20;
    world.start(0);
    world.run(Duration::from_secs(1));
    for conn in [STALLED, OTHER] {
        world.connect(0, conn);
    }
    world.nodes[0].unread.insert(STALLED, 0);
    world
}

fn buffered_bytes(world: &World) -> usize {
    world.state(0, |s| s.query.resources.results.used())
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
    world.push(0, 0, NodeInput::Event(Box::new(Event::Closed { conn: STALLED })));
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
