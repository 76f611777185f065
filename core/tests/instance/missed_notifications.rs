//! Tests that a listener either receives every notification or is disconnected.

use super::distributed::replica_sets;
use super::*;

const SENDER: ConnId = ConnId(11);
const LISTENER: ConnId = ConnId(12);
const BYSTANDER: ConnId = ConnId(13);
const MISSED: &str = "terminating connection because it may have missed notifications";

/// Returns clusters of one and of three replica sets, each with a sender on node 0 and a listener
/// and a session that does not listen on node 2.
fn clusters() -> [World; 2] {
    [three_instances(), replica_sets(3)].map(|mut world| {
        world.connect(0, SENDER);
        world.connect(2, BYSTANDER);
        listen(&mut world, LISTENER);
        world
    })
}

fn listen(world: &mut World, conn: ConnId) {
    world.connect(2, conn);
    world.expect(2, conn, &[("listen jobs", "LISTEN")]);
}

/// Checks that the listener was disconnected, but no other session, and that a new listener stays
/// connected and is notified.
fn assert_only_listener_was_disconnected(world: &mut World) {
    assert!(world.received(2, LISTENER, MISSED), "{:?}", world.response(2, LISTENER));
    world.expect(2, BYSTANDER, &[("select 1", "SELECT 1")]);
    let (sender, listener) = (ConnId(21), ConnId(22));
    world.connect(0, sender);
    listen(world, listener);
    world.expect(0, sender, &[("notify jobs, 'later'", "NOTIFY")]);
    world.run(Duration::from_secs(12));
    assert!(world.received(2, listener, "later") && !world.received(2, listener, MISSED));
}

fn lose_a_notification(world: &mut World) {
    world.expect(0, SENDER, &[("notify jobs, 'first'", "NOTIFY")]);
    world.nodes[0].drops_outgoing = |body| matches!(body, Body::Request(_));
    world.query(0, SENDER, "notify jobs, 'lost'");
    world.run(Duration::from_millis(2_500));
    assert!(world.received(0, SENDER, "NOTIFY"));
    assert!(!world.received(2, LISTENER, "lost"));
    world.nodes[0].drops_outgoing = |_| false;
}

#[test]
fn listener_is_disconnected_after_a_lost_notification() {
    for mut world in clusters() {
        lose_a_notification(&mut world);
        world.run(Duration::from_secs(2));
        assert_only_listener_was_disconnected(&mut world);
    }
}

#[test]
fn listener_is_disconnected_if_the_sender_restarts_before_reporting_the_loss() {
    for mut world in clusters() {
        lose_a_notification(&mut world);
        world.kill(0);
        world.start(0);
        world.run(Duration::from_secs(5));
        assert_only_listener_was_disconnected(&mut world);
    }
}

#[test]
fn listener_is_disconnected_if_the_commit_of_a_routine_has_an_unknown_outcome() {
    for (action, is_lost) in [("null", false), ("perform pg_notify('jobs', 'lost')", true)] {
        let mut world = three_instances();
        world.connect(0, SENDER);
        listen(&mut world, LISTENER);
        world.expect(0, SENDER, &[("create table done (id int)", "CREATE TABLE")]);
        world.expect(0, SENDER, &[("notify jobs, 'first'", "NOTIFY")]);
        (0..3).for_each(|at| world.nodes[at].drops_raft = |group, _| group != GroupId::RING);
        let block = format!("do $$ begin insert into done values (1); {action}; commit; end $$");
        world.query(0, SENDER, &block);
        world.run(Duration::from_secs(25));
        assert!(world.received(0, SENDER, "08007"), "{:?}", world.response(0, SENDER));
        assert_eq!(world.received(2, LISTENER, MISSED), is_lost);
    }
}

#[test]
fn listener_on_an_isolated_instance_is_disconnected() {
    for mut world in clusters() {
        world.nodes[2].unreachable = vec![0, 1];
        (0..2).for_each(|at| world.nodes[at].unreachable = vec![2]);
        world.run(Duration::from_secs(13));
        assert!(world.received(2, LISTENER, MISSED), "{:?}", world.response(2, LISTENER));
    }
}

#[test]
fn listener_is_disconnected_if_the_sender_stays_down() {
    for mut world in clusters() {
        lose_a_notification(&mut world);
        world.kill(0);
        world.run(Duration::from_secs(25));
        assert!(world.received(2, LISTENER, MISSED), "{:?}", world.response(2, LISTENER));
    }
}

#[test]
fn listener_survives_instances_that_have_nothing_to_deliver() {
    for mut world in clusters() {
        world.expect(0, SENDER, &[("notify jobs, 'first'", "NOTIFY")]);
        // An instance that has never notified crashes, and then the sender shuts down.
        for (at, is_clean) in [(1, false), (0, true)] {
            if is_clean {
                world.push(at, 0, Event::Shutdown);
                world.run(Duration::from_secs(5));
            }
            world.kill(at);
            world.run(Duration::from_secs(15));
            world.start(at);
            world.run(Duration::from_secs(5));
            assert!(!world.received(2, LISTENER, MISSED), "after instance {at} was down");
        }
        world.connect(1, SENDER);
        world.expect(1, SENDER, &[("notify jobs, 'later'", "NOTIFY")]);
        assert!(world.received(2, LISTENER, "later"));
    }
}

#[test]
fn a_notification_goes_only_to_the_instances_that_listen_on_its_channel() {
    let mut world = replica_sets(3);
    listen(&mut world, LISTENER);
    let mut recipients = |channel: &str| {
        let sent = super::commit_cost::requests(&mut world, &format!("notify {channel}"), "NOTIFY");
        sent.iter().filter(|kind| **kind == "notify").count()
    };
    assert_eq!([recipients("jobs"), recipients("jobs"), recipients("unheard")], [2, 1, 0]);
}

#[test]
fn a_new_listener_gets_the_next_notification_even_if_the_sender_misses_its_announcement() {
    for (is_announced, restarts) in [(true, false), (false, false), (true, true), (false, true)] {
        let mut world = replica_sets(3);
        world.connect(0, SENDER);
        world.expect(0, SENDER, &[("notify jobs, 'unheard'", "NOTIFY")]);
        if restarts {
            world.kill(2);
            world.start(2);
            world.run(Duration::from_millis(800));
        }
        if !is_announced {
            world.nodes[2].drops_outgoing = |body| {
                matches!(body, Body::Request(Request { kind: RequestKind::Listening { .. }, .. }))
            };
        }
        world.connect(2, LISTENER);
        world.exchange(2, LISTENER, super::transaction_budgets::simple_query("listen jobs"));
        world.expect(0, SENDER, &[("notify jobs, 'heard'", "NOTIFY")]);
        assert!(
            world.received(2, LISTENER, "heard") || restarts && world.received(2, LISTENER, MISSED),
            "{:?}",
            world.response(2, LISTENER)
        );
    }
}
