//! Tests of backpressure on results. Unread results of all clients share one memory budget, which
//! is freed as they are read.

use basalt_pgwire::client::{self, BindRequest};
use bytes::BytesMut;

use super::*;

const STALLED: ConnId = ConnId(7);
const OTHER: ConnId = ConnId(8);
/// A query that returns 30 MiB, of a budget of 40 MiB.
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

fn kept(world: &World) -> usize {
    world.state(0, |s| s.workbench.results.used())
}

/// Asserts that the stalled client's result is still buffered, so that the other client's large
/// query fails while a small one succeeds.
fn finds_no_room(world: &mut World) {
    assert!((28 << 20..31 << 20).contains(&kept(world)), "{}", kept(world));
    assert!(world.says(0, OTHER, LONG, "C53200"), "{:?}", world.answer(0, OTHER));
    assert!(world.says(0, OTHER, "select 1", "SELECT 1"));
    assert!((28 << 20..31 << 20).contains(&kept(world)), "the failed query should hold no memory");
}

fn finds_room(world: &mut World) {
    world.run(Duration::from_secs(1));
    assert_eq!(kept(world), 0);
    assert!(world.says(0, OTHER, LONG, "SELECT 30"));
    world.run(Duration::from_secs(1));
    assert_eq!(kept(world), 0);
}

#[test]
fn what_is_not_read_takes_the_room_of_others() {
    let mut world = two_clients();
    assert!(world.says(0, STALLED, LONG, "SELECT 30"));
    finds_no_room(&mut world);
    world.reads(0, STALLED);
    finds_room(&mut world);
}

#[test]
fn a_client_that_goes_makes_room() {
    let mut world = two_clients();
    assert!(world.says(0, STALLED, LONG, "SELECT 30"));
    finds_no_room(&mut world);
    world.push(0, 0, Happening::Event(Box::new(Event::Closed { conn: STALLED })));
    finds_room(&mut world);
}

#[test]
fn the_rows_of_a_portal_count_until_it_ends() {
    let mut world = two_clients();
    let mut message = BytesMut::new();
    client::parse(&mut message, "", LONG, &[]);
    client::bind(&mut message, BindRequest { portal: "p", ..BindRequest::default() });
    client::execute(&mut message, "p", 1);
    client::flush(&mut message);
    world.send(0, STALLED, message.to_vec());
    world.run(Duration::from_secs(1));
    finds_no_room(&mut world);
    let mut goes_on = |world: &mut World, max_rows| {
        message.clear();
        client::execute(&mut message, "p", max_rows);
        client::flush(&mut message);
        world.send(0, STALLED, message.to_vec());
        world.run(Duration::from_secs(1));
    };
    goes_on(&mut world, 2);
    finds_no_room(&mut world);
    world.reads(0, STALLED);
    goes_on(&mut world, 0);
    assert!(world.said(0, STALLED, "SELECT 27"), "the rows should be accounted only once");
    finds_room(&mut world);
}
