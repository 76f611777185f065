//! Tests of mirrors: when they appear and go, and that sessions cannot tell them from the leader.

use basalt_cluster::admin::metrics::Metrics;
use basalt_core::Control;

use super::controls::ask;
use super::operations::{metric, status};
use super::*;

/// A session on the first instance, which leads the home.
const LEADER: Client = Client { at: 0, conn: ConnId(1) };
/// Two sessions on the last instance, which is idle.
const READER: Client = Client { at: 1, conn: ConnId(1) };
const OTHER: Client = Client { at: 1, conn: ConnId(2) };

const SCHEMA: &str = "
    create table author (id int primary key, karma int default 0);
    create table post (id int primary key, author int references author, title text);
    create index on post (author);
    insert into author select generate_series(1, 20);
    insert into post select g, 1 + g % 20, 't' || g from generate_series(1, 3000) g;
    create function karma_of(wanted int) returns text language plpgsql as 'declare found int; begin
      select karma into found from author where id = wanted; return ''<'' || found || ''>''; end'";

const POINT: &str = "select karma from author where id = 1";
const JOIN: &str = "select '<' || karma || ' ' || count(*) || '>' from author a \
    join post p on p.author = a.id where a.id = 1 group by karma";

#[derive(Clone, Copy)]
struct Client {
    at: usize,
    conn: ConnId,
}

impl Client {
    /// Runs the cluster only until the response is complete, and asserts that it contains `text`.
    #[track_caller]
    fn receive(self, world: &mut World, text: &str) {
        let deadline = world.now + 15_000 * MS;
        let is_ready = |world: &World| {
            let output = world.nodes[self.at].output.get(&self.conn);
            output.is_some_and(|(bytes, _)| bytes[..bytes.len() - 1].ends_with(b"Z\0\0\0\x05"))
        };
        while !is_ready(world) {
            assert!(world.now < deadline, "no response");
            world.run(Duration::from_micros(200));
        }
        world.assert_received(self.at, self.conn, text);
    }

    #[track_caller]
    fn expect(self, world: &mut World, sql: &str, text: &str) {
        world.query(self.at, self.conn, sql);
        self.receive(world, text);
    }

    /// Like [`Client::expect`], and asserts that the mirror has served the statement.
    #[track_caller]
    fn expect_mirrored(self, world: &mut World, sql: &str, text: &str) {
        let before = metrics(world, self.at).mirror_reads;
        self.expect(world, sql, text);
        assert!(metrics(world, self.at).mirror_reads > before, "{sql} has run on the leader");
    }

    /// Repeats `statements` for `time`.
    fn repeat(self, world: &mut World, statements: &[&str], time: Duration) {
        let until = world.now + time.as_nanos() as u64;
        for sql in statements.iter().cycle() {
            if world.now >= until {
                break;
            }
            self.expect(world, sql, "");
        }
    }

    /// Reads until the session's instance has a mirror that also serves transactions.
    fn build_mirror(self, world: &mut World) {
        self.repeat(world, &[POINT], Duration::from_millis(1_600));
        assert!(has_mirror(world, self.at));
        self.expect(world, &format!("begin; {POINT}; commit"), "COMMIT");
        world.run(Duration::from_millis(200));
    }
}

fn metrics(world: &World, at: usize) -> Metrics {
    world.state(at, |state| state.env.collector.metrics.clone())
}

fn has_mirror(world: &World, at: usize) -> bool {
    world.state(at, |state| state.replicas.mirror.is_some())
}

/// Returns a cluster with one instance in each of `processes`, and [`SCHEMA`] at home on the first.
fn cluster(processes: &[&str], replication_factor: u8) -> World {
    let mut world = World::new();
    for process in processes {
        world.add_with(|config| {
            config.failure_domain = [("PROCESS".to_owned(), (*process).to_owned())].into();
            config.replication_factor = replication_factor;
            config.parameters.remove("default_placement");
        });
        world.run(Duration::from_millis(500));
        if world.nodes.len() == usize::from(replication_factor) {
            world.run(Duration::from_secs(2));
            world.connect(LEADER.at, LEADER.conn);
            LEADER.expect(
                &mut world,
                "alter system set governor_balance_leaders_period = 0",
                "ALTER",
            );
            LEADER.expect(&mut world, SCHEMA, "CREATE FUNCTION");
        }
    }
    world.run(Duration::from_secs(10));
    for client in [READER, OTHER] {
        world.connect(processes.len() - 1, client.conn);
    }
    world
}

fn with_mirror() -> World {
    let mut world = cluster(&["a", "a"], 1);
    READER.build_mirror(&mut world);
    world
}

#[test]
fn mirror_appears_with_the_load_sees_every_acknowledged_write_and_goes() {
    let mut world = with_mirror();
    for karma in 1..5 {
        let writer = if karma % 2 == 0 { LEADER } else { READER };
        let update = "update author set karma = karma + 1 where id = 1";
        writer.expect(&mut world, update, "UPDATE 1");
        READER.expect_mirrored(&mut world, JOIN, &format!("<{karma} 150>"));
        READER.expect_mirrored(&mut world, "select karma_of(1)", &format!("<{karma}>"));
    }
    world.run(Duration::from_secs(1));
    assert!(status(&mut world).contains("mirrors      1 of default_1 (1 MB each)"));
    assert!(metric(&mut world, READER.at, "basalt_mirror_bytes") > 100_000);
    world.check_stores();

    world.run(Duration::from_secs(32));
    assert!(!has_mirror(&world, READER.at) && !status(&mut world).contains("mirrors"));
    assert_eq!(world.state(LEADER.at, |state| state.replicas.mirror_bytes()), 0);
    assert_eq!(world.usage(LEADER.at).gc_pins, 0);
    READER.expect(&mut world, JOIN, "<4 150>");
}

#[test]
fn no_mirror_appears_for_mostly_writes_or_in_another_process() {
    let (mut world, time) = (cluster(&["a", "a"], 1), Duration::from_secs(2));
    let update = "update author set karma = 1 where id = 2";
    READER.repeat(&mut world, &[update, POINT, update], time);
    assert_eq!(metrics(&world, READER.at).mirrors_built, 0);

    let mut world = cluster(&["a", "b"], 1);
    READER.repeat(&mut world, &[POINT], time);
    assert_eq!(metrics(&world, READER.at).mirrors_built, 0);
}

#[test]
fn transaction_continues_on_the_leader_with_the_reads_that_it_has_made_on_the_mirror() {
    let mut world = with_mirror();
    let write = "update author set karma = 7 where id = 2";
    let cases = [
        ("update author set karma = 1 where id = 3", "UPDATE 1"),
        ("create table unrelated (id int primary key)", "UPDATE 1"),
        ("insert into post values (5000, 2, 'other')", "UPDATE 1"),
        ("insert into post values (5001, 1, 'phantom')", "40001"),
        ("update author set karma = 1 where id = 1", "40001"),
    ];
    for (number, (concurrent, result)) in cases.into_iter().enumerate() {
        world.run(Duration::from_millis(200));
        // A query that has preceded a write reserves its rows on the leader, so each one is new.
        let query = format!("{JOIN}{}", ", karma".repeat(number));
        READER.expect_mirrored(&mut world, &format!("begin; {query}"), "SELECT 1");
        LEADER.expect(&mut world, concurrent, "");
        world.run(Duration::from_millis(300));
        READER.expect(&mut world, write, result);
        READER.expect(&mut world, "commit", if result == "40001" { "ROLLBACK" } else { "COMMIT" });
    }
    assert!(metrics(&world, READER.at).mirror_handovers >= 5);
}

#[test]
fn snapshot_on_the_mirror_moves_as_it_does_on_the_leader() {
    let mut world = with_mirror();
    for (isolation, second) in [("serializable", 1), ("repeatable read", 0), ("read committed", 1)]
    {
        LEADER.expect(&mut world, "update author set karma = 0", "UPDATE 20");
        let begin = format!("begin isolation level {isolation}; {POINT}");
        READER.expect_mirrored(&mut world, &begin, "SELECT 1");
        LEADER.expect(&mut world, "update author set karma = 1 where id = 2", "UPDATE 1");
        let read = "select '<' || karma || '>' from author where id = 2";
        READER.expect_mirrored(&mut world, read, &format!("<{second}>"));
        LEADER.expect(&mut world, "update author set karma = 2", "UPDATE 20");
        let third = if isolation == "read committed" { 2 } else { second };
        READER.expect_mirrored(&mut world, read, &format!("<{third}>"));
        READER.expect(&mut world, "commit", "COMMIT");
    }
}

#[test]
fn first_query_without_a_table_fixes_the_snapshot_on_the_mirror() {
    let mut world = with_mirror();
    let read = "select '<' || karma || '>' from author where id = 1";
    for mode in ["read only", "isolation level repeatable read"] {
        for first in ["select set_config('app.user', 'ann', true)", "select karma_of(2)"] {
            LEADER.expect(&mut world, "update author set karma = 0", "UPDATE 20");
            READER.expect(&mut world, &format!("begin {mode}; {first}"), "SELECT 1");
            LEADER.expect(&mut world, "update author set karma = 1", "UPDATE 20");
            READER.expect_mirrored(&mut world, read, "<0>");
            // The option sends the query to the leader, which adopts the snapshot.
            let on_leader = format!("{read} option (forward = on)");
            READER.expect(&mut world, &format!("{on_leader}; commit"), "<0>");
        }
    }
    assert_eq!(metrics(&world, READER.at).mirror_handovers, 4);
}

#[test]
fn query_returns_to_the_mirror_once_its_blocks_no_longer_write() {
    let mut world = with_mirror();
    let write = "update author set karma = 1 where id = 1";
    READER.expect(&mut world, &format!("begin; {POINT}; {write}; commit"), "COMMIT");
    let read = format!("begin; {POINT}; rollback");
    READER.repeat(&mut world, &[&read], Duration::from_millis(300));
    READER.expect_mirrored(&mut world, &read, "ROLLBACK");
}

#[test]
fn insert_that_finds_its_row_is_a_read() {
    let mut world = with_mirror();
    let function = "create function twice(n int) returns int language plpgsql immutable \
        as 'begin return 2 * n; end'";
    LEADER.expect(&mut world, function, "CREATE FUNCTION");
    for (id, returning) in [(21, ""), (22, "returning twice(id)")] {
        let insert = format!("insert into author values ({id}) on conflict do nothing {returning}");
        let block = format!("begin; {POINT}; {insert}; {JOIN}; commit");
        READER.expect(&mut world, &insert, "INSERT 0 1");
        READER.repeat(&mut world, &[&block], Duration::from_millis(300));
        let before = metrics(&world, READER.at);
        READER.expect(&mut world, &block, "INSERT 0 0");
        let after = metrics(&world, READER.at);
        assert_eq!(after.mirror_reads - before.mirror_reads, 3, "{block}");
        assert_eq!(after.mirror_handovers, before.mirror_handovers);

        // As on the leader, it waits for a transaction that is deleting the row.
        let delete = format!("delete from author where id = {id}");
        LEADER.expect(&mut world, &format!("begin; {delete}"), "DELETE 1");
        world.query(READER.at, READER.conn, &insert);
        world.run(Duration::from_millis(300));
        LEADER.expect(&mut world, "commit", "COMMIT");
        READER.receive(&mut world, "INSERT 0 1");

        // The row that it has found is validated like any other read.
        READER.expect(&mut world, &insert, "INSERT 0 0");
        READER.expect_mirrored(&mut world, &format!("begin; {insert}"), "INSERT 0 0");
        LEADER.expect(&mut world, &delete, "DELETE 1");
        READER.expect(&mut world, "update post set title = 'x' where id = 1", "40001");
        READER.expect(&mut world, &format!("rollback; {insert}"), "INSERT 0 1");
        LEADER.expect(&mut world, &delete, "DELETE 1");
    }
}

#[test]
fn mirror_gives_up_its_memory_without_failing_a_transaction_or_a_cursor() {
    let mut world = with_mirror();
    READER.expect_mirrored(&mut world, &format!("begin; {POINT}"), "SELECT 1");
    let declare = "begin; declare posts cursor for select '<' || id || '>' from post order by id";
    OTHER.expect(&mut world, &format!("{declare}; fetch 1 from posts"), "<1>");
    {
        let instance = world.nodes[READER.at].instance.as_ref().unwrap();
        let state = &mut *instance.state().borrow_mut();
        state.memory.begin_pressure(&state.env);
    }
    world.run(Duration::from_millis(900));
    assert!(!has_mirror(&world, READER.at));
    OTHER.expect(&mut world, "move 2998 from posts; fetch 1 from posts; commit", "<3000>");
    READER.expect(&mut world, "update author set karma = 1 where id = 1; commit", "COMMIT");
    LEADER.expect(&mut world, JOIN, "<1 150>");
}

#[test]
fn rows_that_do_not_fit_are_not_mirrored() {
    let mut world = cluster(&["a", "a"], 1);
    {
        let instance = world.nodes[READER.at].instance.as_ref().unwrap();
        let limit = 2 * instance.counted_bytes() + 100_000;
        instance.state().borrow_mut().env.config.limits.memory = limit;
    }
    READER.repeat(&mut world, &[POINT], Duration::from_secs(2));
    assert_eq!(metrics(&world, READER.at).mirrors_built, 0);
}

#[test]
fn mirror_follows_schema_changes_and_leaves_cold_tables_and_locks_to_the_leader() {
    let mut world = with_mirror();
    for (change, query, result) in [
        ("alter table post add likes int default 3", "select 'n' || sum(likes) from post", "n9000"),
        ("create index on post (title)", "select 'n' || id from post where title = 't7'", "n7"),
        ("alter table post alter likes type text", "select 'n' || max(likes) from post", "n3"),
        ("update post set likes = 'x'", "select 'n' || min(likes) from post", "nx"),
        ("truncate post", "select 'n' || count(*) from post", "n0"),
    ] {
        LEADER.expect(&mut world, change, "");
        READER.expect(&mut world, query, result);
        world.run(Duration::from_millis(300));
        READER.expect_mirrored(&mut world, query, result);
    }
    let cold = "create table old (id int primary key) using vinyl; insert into old values (5)";
    LEADER.expect(&mut world, cold, "INSERT 0 1");
    READER.expect(&mut world, "select 'n' || id from old", "n5");

    LEADER.expect(&mut world, "begin; lock author; update author set karma = 9", "UPDATE 20");
    world.query(READER.at, READER.conn, "select karma_of(1)");
    world.run(Duration::from_millis(300));
    LEADER.expect(&mut world, "commit", "COMMIT");
    READER.receive(&mut world, "<9>");
    world.run(Duration::from_millis(300));
    READER.expect_mirrored(&mut world, "select karma_of(1)", "<9>");
    assert_eq!(metrics(&world, READER.at).mirrors_built, 1);
}

#[test]
fn mirror_that_is_cut_off_serves_nothing() {
    let mut world = with_mirror();
    let served = metrics(&world, READER.at).mirror_reads;
    world.nodes[READER.at].unreachable = vec![LEADER.at];
    LEADER.expect(&mut world, "update author set karma = 5 where id = 1", "UPDATE 1");
    world.query(READER.at, READER.conn, JOIN);
    world.run(Duration::from_millis(500));
    assert_eq!(metrics(&world, READER.at).mirror_reads, served);
    world.nodes[READER.at].unreachable.clear();
    READER.receive(&mut world, "<5 150>");
}

#[test]
fn idle_instance_mirrors_the_follower_in_its_process() {
    let mut world = cluster(&["a", "b", "c", "a", "b", "c"], 3);
    let reader = Client { at: 5, ..READER };
    let promote = |world: &mut World, at: usize| {
        let command = Control::Promote { instance: format!("default_1_{}", at + 1) };
        ask(world, Body::Control { request: 1, command }).unwrap();
        world.run(Duration::from_secs(4));
        assert_eq!(world.leaders(GroupId(1)), [at]);
    };
    promote(&mut world, LEADER.at);
    reader.build_mirror(&mut world);
    assert!(world.state(2, |state| state.replicas.shard.as_ref().unwrap().mirror_log.is_some()));
    for karma in 1..4 {
        let read_and_write =
            "begin; select karma_of(1); update author set karma = karma + 1; commit";
        reader.expect_mirrored(&mut world, read_and_write, &format!("<{}>", karma - 1));
        reader.expect_mirrored(&mut world, JOIN, &format!("<{karma} 150>"));
        promote(&mut world, karma % 3);
    }
    assert_eq!(metrics(&world, reader.at).mirrors_built, 1);
}

#[test]
fn sessions_on_a_follower_machine_go_to_the_core_that_can_mirror() {
    let mut world = cluster(&["a", "b", "c", "a", "b", "c"], 3);
    let command = Control::Promote { instance: "default_1_1".to_owned() };
    ask(&mut world, Body::Control { request: 1, command }).unwrap();
    world.run(Duration::from_secs(4));
    assert_eq!(super::homes::assign_sessions(&world, &[1, 4], 6), [0, 0, 0, 0, 6, 0]);
}
