//! Tests that leadership transfers and shutdowns let open transactions finish.

use basalt_core::Control;

use super::operations::{health, status};
use super::upgrades::send_command;
use super::*;

const ADMIN: ConnId = ConnId(100);

/// Returns `sets` replica sets of three instances, and the sharded table `t` with the keys 0 to 99.
fn cluster(sets: usize) -> World {
    let mut world = World::new();
    for at in 0..3 * sets {
        world.add_with(|config| {
            (config.replication_factor, config.limits.buckets) = (3, 12);
            config.failure_domain = [("DC".into(), format!("dc{}", at % 3))].into();
        });
        world.run(Duration::from_millis(700));
    }
    world.connect(0, ADMIN);
    let create = "create table t (id int primary key, n int); \
                  insert into t select g, 0 from generate_series(0, 99) g";
    let pin = "alter system set governor_balance_leaders_period = 0";
    world.expect(0, ADMIN, &[(pin, "ALTER SYSTEM"), (create, "INSERT 0 100")]);
    world
}

/// A client that repeats a transaction on rows that no other client writes.
struct Client {
    at: usize,
    conn: ConnId,
    statements: Vec<String>,
    /// The number of statements sent, and the time of the last one.
    sent: usize,
    sent_at: u64,
}

/// Clients whose transactions overlap, so that a leader is never without an open one by chance.
struct Load {
    clients: Vec<Client>,
    /// The longest time for which a statement has run, in nanoseconds.
    longest_wait: u64,
}

impl Load {
    /// Connects four clients to each of `nodes`. Each has other kinds of statements.
    fn new(world: &mut World, nodes: &[usize]) -> Load {
        let mut clients = Vec::new();
        for number in 0..4 * nodes.len() {
            let (at, conn, id) = (nodes[number / 4], ConnId(number as u64 + 1), number * 4);
            world.begin_login(at, conn);
            let update = |id| format!("update t set n = n + 1 where id = {id}");
            let keys = format!("id in ({id}, {} + 1, {id} + 2, {id} + 3)", id);
            let body = match number % 4 {
                0 => vec![update(id), update(id + 1), update(id + 2)],
                1 => vec![format!("update t set n = n + 1 where {keys}"), update(id)],
                2 => vec![
                    format!("insert into t values ({id} + 100), ({id} + 101)"),
                    format!("delete from t where id in ({id} + 100, {id} + 101)"),
                ],
                _ => vec![format!("select sum(n) from t where {keys}"), update(id)],
            };
            let statements = [vec!["begin".to_owned()], body, vec!["commit".to_owned()]].concat();
            clients.push(Client { at, conn, statements, sent: 0, sent_at: 0 });
        }
        world.run(Duration::from_millis(100));
        clients.iter_mut().for_each(|client| client.sent_at = world.now);
        Load { clients, longest_wait: 0 }
    }

    /// Runs the clients until `is_done`, and then for 100 ms. Asserts that no statement fails.
    fn run_until(&mut self, world: &mut World, is_done: impl Fn(&World) -> bool) {
        let (deadline, mut ticks_left) = (world.now + 2_000 * MS, 50);
        while ticks_left > 0 {
            assert!(world.now < deadline, "it never ends");
            ticks_left -= u32::from(is_done(world));
            for client in &mut self.clients {
                let Client { at, conn, .. } = *client;
                if world.is_ready(at, conn) {
                    assert!(!world.received(at, conn, "ERROR"), "{:?}", world.response(at, conn));
                    world.query(
                        at,
                        conn,
                        &client.statements[client.sent % client.statements.len()],
                    );
                    (client.sent, client.sent_at) = (client.sent + 1, world.now);
                }
                self.longest_wait = self.longest_wait.max(world.now - client.sent_at);
            }
            world.run(Duration::from_millis(2));
        }
    }
}

#[test]
fn promotion_under_load_fails_no_transaction() {
    for sets in [1, 2] {
        let mut world = cluster(sets);
        let mut load = Load::new(&mut world, &[0, 3 * sets - 1]);
        load.run_until(&mut world, |_| true);
        for to in [1, 2, 0] {
            let command = Control::Promote { instance: format!("default_1_{}", to + 1) };
            send_command(&mut world, 0, Body::Control { request: 1, command });
            load.run_until(&mut world, |world| world.leaders(GroupId(1)) == [to]);
            world.run(Duration::from_millis(600));
            load.clients.iter_mut().for_each(|client| client.sent_at = world.now);
        }
        assert!(load.longest_wait < 250 * MS, "{sets} sets: {} ms", load.longest_wait / MS);
    }
}

fn stop(world: &mut World, at: usize) {
    world.push(at, 0, Event::Shutdown);
}

#[test]
fn shutdown_of_a_leader_under_load_fails_no_transaction() {
    for sets in [1, 2] {
        let mut world = cluster(sets);
        let mut load = Load::new(&mut world, &[1, 3 * sets - 1]);
        load.run_until(&mut world, |_| true);
        assert_eq!(world.leaders(GroupId(1)), [0]);
        stop(&mut world, 0);
        load.run_until(&mut world, |world| world.nodes[0].stopped.is_some());
        assert!(load.longest_wait < 250 * MS, "{sets} sets: {} ms", load.longest_wait / MS);
    }
}

#[test]
fn open_transaction_finishes_while_idle_sessions_are_closed() {
    let (busy, idle) = (ConnId(1), ConnId(2));
    // The stopping instance is the client's, the leader, or both.
    for (stopping, client) in [(1, 1), (0, 1), (0, 0)] {
        let mut world = cluster(1);
        world.nodes[stopping]
            .instance
            .as_ref()
            .unwrap()
            .state()
            .borrow_mut()
            .env
            .config
            .times
            .drain_timeout = Duration::from_secs(30);
        world.connect(client, busy);
        world.connect(stopping, idle);
        world.expect(client, busy, &[("begin; update t set n = 1 where id = 1", "UPDATE 1")]);
        stop(&mut world, stopping);
        // This outlasts the time after which the governor would mark a silent instance Offline.
        world.run(Duration::from_secs(8));
        assert!(world.received(stopping, idle, "57P01"));
        assert!(world.received(stopping, idle, "DThe session was idle"));
        assert!(health(&mut world, stopping).contains(r#""ready":false"#));
        let (report, name) = (status(&mut world), format!("default_1_{}", stopping + 1));
        assert!(report.contains(&format!("instance {name} is draining")), "{report}");
        assert!(report.contains(&format!("\n{name}  Draining ")), "{report}");
        let statements = [("update t set n = 1 where id = 2", "UPDATE 1"), ("commit", "COMMIT")];
        world.expect(client, busy, &statements);
        assert_eq!(world.received(client, busy, "57P01"), stopping == client);
        assert_eq!(world.nodes[stopping].stopped, Some(StopReason::Shutdown));
        world.connect(2, idle);
        world.expect(2, idle, &[("select 'n=' || sum(n) from t", "n=2")]);
    }
}

#[test]
fn transaction_that_outlasts_the_drain_is_aborted() {
    disable_replays();
    let conn = ConnId(1);
    for (client, state) in [(0, "57P01"), (1, "40001")] {
        let mut world = cluster(1);
        world.connect(client, conn);
        world.expect(client, conn, &[("begin; update t set n = 1 where id = 1", "UPDATE 1")]);
        stop(&mut world, 0);
        world.run(Times::default().drain_timeout - Duration::from_millis(100));
        assert_eq!(world.nodes[0].stopped, None);
        world.run(Duration::from_millis(500));
        assert_eq!(world.nodes[0].stopped, Some(StopReason::Shutdown));
        assert!(
            world.received(client, conn, state) || world.returns(client, conn, "commit", state)
        );
    }
}
