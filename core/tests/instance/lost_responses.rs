//! Tests that a forwarded write whose response is lost takes effect exactly once, and that its
//! client gets the result.

use super::distributed::bucket_of;
use super::*;

const CONN: ConnId = ConnId(7);
const CREATE: &str = "create table t (id int primary key, v int)";

/// A cluster in which a client's writes to one row are forwarded.
struct Forwarding {
    world: World,
    /// The node that the client is connected to.
    client: usize,
    /// The replica set of the row, and the node that leads it.
    group: GroupId,
    leader: usize,
}

impl Forwarding {
    /// Returns one replica set of three, with the client on a follower.
    fn within_a_set() -> Forwarding {
        let mut world = three_instances();
        let leader = world.leaders(GroupId(1))[0];
        let client = (leader + 1) % 3;
        world.connect(client, CONN);
        let insert = ("insert into t values (1, 0)", "INSERT 0 1");
        world.expect(client, CONN, &[(CREATE, "CREATE TABLE"), insert]);
        Forwarding { world, client, group: GroupId(1), leader }
    }

    /// Returns three replica sets of three, with the client outside the replica set of the row.
    fn across_sets() -> Forwarding {
        let mut world = three_instances();
        world.connect(0, CONN);
        world.expect(0, CONN, &[("alter system set governor_move_buckets = true", "ALTER SYSTEM")]);
        for _ in 3..9 {
            world.add(3);
            world.run(Duration::from_millis(300));
        }
        let is_balanced = |world: &World| {
            (0..9).filter(|at| distributed::served_buckets(world, *at) == 1000).count() == 3
        };
        for _ in 0..300 {
            if !is_balanced(&world) {
                world.run(Duration::from_millis(100));
            }
        }
        assert!(is_balanced(&world));
        let insert = ("insert into t values (1, 0)", "INSERT 0 1");
        world.expect(0, CONN, &[(CREATE, "CREATE TABLE"), insert]);
        let group = world.state(0, |s| s.replicas.bucket_map.owner(bucket_of(1)));
        let client = (1..9)
            .find(|at| world.state(*at, |state| state.replicas.own_group()) != group)
            .unwrap();
        world.connect(client, CONN);
        world.expect(client, CONN, &[("update t set v = 0 where id = 1", "UPDATE 1")]);
        Forwarding { leader: world.leaders(group)[0], world, client, group }
    }

    /// Sends `sql` and kills the leader once it has executed the statement, before it can respond.
    /// Its entries reach the followers only if `is_replicated`. Restarts the leader afterward.
    fn lose_leader(&mut self, sql: &str, is_replicated: bool) {
        let Forwarding { world, client, leader, group } = self;
        world.nodes[*leader].drops_outgoing = match is_replicated {
            true => |body| matches!(body, Body::Response(_)),
            false => |_| true,
        };
        world.query(*client, CONN, sql);
        world.run(Duration::from_millis(100));
        world.kill(*leader);
        world.run(Duration::from_secs(5));
        world.nodes[*leader].drops_outgoing = |_| false;
        world.start(*leader);
        world.run(Duration::from_secs(3));
        *leader = world.leaders(*group)[0];
        if leader == client {
            let other = (*client + 1) % 3;
            world.transfer_leadership(*group, other);
            *leader = other;
        }
    }

    fn assert_received(&self, text: &str) {
        let response = self.world.response(self.client, CONN);
        assert!(self.world.received(self.client, CONN, text), "{text}: {response:?}");
    }

    fn expect(&mut self, sql: &str, text: &str) {
        self.world.expect(self.client, CONN, &[(sql, text)]);
    }
}

fn check_writes_survive_their_leader(mut cluster: Forwarding) {
    for (count, is_replicated) in [(1, true), (2, false)] {
        let update = "update t set v = v + 1 where id = 1 returning 'v=' || v";
        cluster.lose_leader(update, is_replicated);
        cluster.assert_received(&format!("v={count}"));
        cluster.assert_received("UPDATE 1");
        cluster.expect("select 'v=' || v from t where id = 1", &format!("v={count}"));
    }
    // A commit that was not replicated is replayed.
    for (count, is_replicated) in [(3, true), (4, false)] {
        cluster.expect("begin; update t set v = v + 1 where id = 1", "UPDATE 1");
        cluster.lose_leader("commit", is_replicated);
        cluster.assert_received("COMMIT");
        cluster.expect("select 'v=' || v from t where id = 1", &format!("v={count}"));
    }
    cluster.world.check_stores();
}

#[test]
fn writes_within_a_set_survive_their_leader() {
    check_writes_survive_their_leader(Forwarding::within_a_set());
}

#[test]
fn writes_across_sets_survive_their_leader() {
    check_writes_survive_their_leader(Forwarding::across_sets());
}

#[test]
fn large_write_and_sequence_state_survive_their_leader() {
    let mut cluster = Forwarding::within_a_set();
    cluster.expect("create table s (id serial primary key, v int)", "CREATE TABLE");
    cluster.lose_leader("insert into s (v) select generate_series(1, 2500)", true);
    cluster.assert_received("INSERT 0 2500");
    cluster.expect("select 'n=' || count(*) || ',' || lastval() from s", "n=2500,2500");
    cluster.lose_leader("update s set v = 0 returning *", true);
    cluster.assert_received("The statement committed, but the rows that it returned were lost.");
    cluster.world.check_stores();
}

/// Checks that a request that arrives after its sender was told that it had not been executed has
/// no effect, although the leader and its term are unchanged.
#[test]
fn delayed_write_is_fenced() {
    let Forwarding { mut world, client, leader, .. } = Forwarding::within_a_set();
    world.nodes[client].delay_requests_to = Some(leader);
    world.query(client, CONN, "update t set v = v + 1 where id = 1");
    world.run(Duration::from_millis(100));
    world.nodes[client].delay_requests_to = None;
    world.run(Duration::from_secs(12));
    assert!(world.received(client, CONN, "UPDATE 1"), "{:?}", world.response(client, CONN));
    assert_eq!(world.delayed.len(), 1);
    world.deliver_delayed();
    world.run(Duration::from_secs(1));
    world.expect(client, CONN, &[("select 'v=' || v from t", "v=1")]);
}

/// Checks that effects that no rollback undoes happen once and are known to the session, although
/// the leader that serves the statement's reads loses its responses and is replaced.
#[test]
fn advisory_locks_and_setval_are_not_lost_or_repeated() {
    let mut cluster = Forwarding::within_a_set();
    cluster.expect("create sequence s", "CREATE SEQUENCE");
    cluster.lose_leader("select pg_advisory_lock(id), 'got' || id from t where id = 1", true);
    cluster.assert_received("got1");
    cluster.expect("select 'u=' || pg_advisory_unlock(1) || pg_advisory_unlock(1)", "u=truefalse");
    let Forwarding { world, leader, .. } = &mut cluster;
    world.connect(*leader, ConnId(8));
    world.expect(*leader, ConnId(8), &[("select 'l=' || pg_try_advisory_lock(1)", "l=true")]);
    cluster
        .lose_leader("select 's=' || setval('s', nextval('s') + 1000) from t where id = 1", true);
    cluster.expect("select 'n=' || (nextval('s') < 2000)", "n=true");
}
