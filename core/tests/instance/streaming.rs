//! Tests of results whose rows are sent while the query runs, and of cursors and portals that
//! compute their rows on demand.

use basalt_pgwire::client::{self, BindRequest};
use bytes::BytesMut;

use super::distributed::replica_sets;
use super::spill::temporary_files;
use super::*;

const READER: ConnId = ConnId(7);
const OTHER: ConnId = ConnId(8);
const ROWS: u64 = 20_000;
/// A query that returns 20 MB.
const WIDE: &str = "select 'v' || v, repeat('x', 1000) from t";
const COMPLETE: &str = "SELECT 20000";
const NO_RESTART: &str = "could not restart a query that has already returned rows";

/// Adds the table `t` and two clients to the first instance of `world`.
fn with_table(mut world: World, distribution: &str) -> World {
    world.run(Duration::from_secs(2));
    for conn in [READER, OTHER] {
        world.connect(0, conn);
    }
    let fill = format!("insert into t select g, 0 from generate_series(1, {ROWS}) g");
    let create = format!(
        "create table t (id int primary key, v int) {distribution}; create table log (n int)"
    );
    world.expect(
        0,
        OTHER,
        &[(&create, "CREATE TABLE"), (&fill, "INSERT 0"), ("analyze", "ANALYZE")],
    );
    world
}

fn one_instance() -> World {
    let mut world = World::new();
    world.add(1);
    with_table(world, "")
}

/// Returns a replica set whose leader is not the clients' instance.
fn with_remote_leader() -> World {
    let mut world = with_table(three_instances(), "");
    if world.leaders(GroupId(1)) != [1] {
        world.transfer_leadership(GroupId(1), 1);
    }
    world
}

fn two_replica_sets() -> World {
    with_table(replica_sets(2), "distributed by (id)")
}

/// Returns a cluster for each place in which the reader's queries can run.
fn on_each_route() -> impl Iterator<Item = World> {
    let on_follower = |at| {
        let mut world = with_remote_leader();
        // A client of the leader reads on another instance.
        if at == 0 {
            world.transfer_leadership(GroupId(1), 0);
        }
        world.expect(0, READER, &[("set read_preference = replica", "SET")]);
        world
    };
    let on_leaders = [one_instance, with_remote_leader, two_replica_sets];
    on_leaders.into_iter().map(|create| create()).chain([0, 1].into_iter().map(on_follower))
}

/// Returns the sum of `count` over all instances.
fn total(world: &World, count: impl Fn(&State) -> u64) -> u64 {
    (0..world.nodes.len()).map(|at| world.state(at, &count)).sum()
}

/// Calls `run` and asserts that the cluster examines less than half of the table meanwhile.
#[track_caller]
fn assert_reads_part(world: &mut World, run: impl FnOnce(&mut World)) {
    let count =
        |world: &World| total(world, |s| s.replicas.shard.as_ref().unwrap().load.examined());
    let before = count(world);
    run(world);
    let examined = count(world) - before;
    assert!((1..ROWS / 2).contains(&examined), "{examined} rows");
}

/// Sends [`WIDE`] from a client that does not read, and asserts that the query waits for it.
fn stall(world: &mut World) {
    world.nodes[0].unread.insert(READER, 0);
    assert_reads_part(world, |world| assert!(world.returns(0, READER, WIDE, "v0")));
    assert_eq!(temporary_files(world), 0);
}

/// Lets the stalled client read, and asserts that its response contains `text`.
#[track_caller]
fn resume(world: &mut World, text: &str) {
    world.resume_reading(0, READER);
    world.run(Duration::from_secs(1));
    assert!(world.is_ready(0, READER) && world.received(0, READER, text), "no {text}");
    assert_nothing_held(world);
}

fn assert_nothing_held(world: &mut World) {
    world.run(Duration::from_secs(1));
    let memory = |s: &State| s.memory.budgets.statement_bytes();
    assert_eq!((total(world, |s| memory(s) as u64), temporary_files(world)), (0, 0));
    assert_eq!(total(world, |s| (s.rpc.streams.count() + s.rpc.inflight.count()) as u64), 0);
}

#[test]
fn cursor_in_the_order_of_a_key_computes_its_rows_on_demand() {
    for mut world in on_each_route() {
        let declare = "begin; declare c cursor for select 'id' || id, repeat('x', 99) from t order by id desc";
        assert_reads_part(&mut world, |world| {
            world.expect(0, READER, &[(declare, "DECLARE"), ("fetch 2 from c", "id19999")]);
        });
        let rest = [("move 19990 in c", "MOVE 19990"), ("fetch c", "id8"), ("commit", "COMMIT")];
        world.expect(0, READER, &rest);
        assert_nothing_held(&mut world);
    }
}

#[test]
fn query_waits_for_its_client_and_keeps_its_snapshot() {
    for mut world in on_each_route() {
        stall(&mut world);
        world.expect(0, OTHER, &[("update t set v = 1 where id % 10 = 0", "UPDATE 2000")]);
        assert_eq!(temporary_files(&mut world), 0);
        resume(&mut world, COMPLETE);
        assert!(!world.received(0, READER, "v1"));
    }
}

#[test]
fn waiting_query_runs_to_its_end_if_it_retains_too_many_versions() {
    let mut world = one_instance();
    stall(&mut world);
    world.expect(0, OTHER, &[("update t set v = 1", "UPDATE"); 6]);
    assert!(world.state(0, |s| s.memory.budgets.statement_bytes()) > 0);
    world.expect(0, OTHER, &[("truncate t", "TRUNCATE")]);
    resume(&mut world, COMPLETE);
    assert!(!world.received(0, READER, "v1"));
}

#[test]
fn waiting_query_ends_with_its_client_or_a_cancel_request() {
    for mut world in on_each_route() {
        stall(&mut world);
        let cancel = "select pg_cancel_backend(pid) from pg_stat_activity
                  where query like '%repeat%' and pid <> pg_backend_pid()";
        world.expect(0, OTHER, &[(cancel, "SELECT 1")]);
        resume(&mut world, "C57014");
        stall(&mut world);
        world.disconnect(0, READER);
        assert_nothing_held(&mut world);
    }
}

#[test]
fn query_that_has_sent_rows_fails_instead_of_restarting() {
    let mut world = with_table(three_instances(), "");
    if world.leaders(GroupId(1)) != [0] {
        world.transfer_leadership(GroupId(1), 0);
    }
    stall(&mut world);
    world.transfer_leadership(GroupId(1), 1);
    resume(&mut world, NO_RESTART);
    stall(&mut world);
    world.transfer_leadership(GroupId(1), 2);
    resume(&mut world, NO_RESTART);

    let mut world = one_instance();
    stall(&mut world);
    world.expect(0, OTHER, &[("truncate t", "TRUNCATE")]);
    resume(&mut world, NO_RESTART);
}

#[test]
fn waiting_query_outlives_a_new_index_and_a_new_foreign_key() {
    for mut world in on_each_route() {
        let parent = "create table kind (v int primary key); insert into kind values (0), (1)";
        world.expect(0, OTHER, &[(parent, "INSERT 0 2")]);
        stall(&mut world);
        let changes = [
            ("create index concurrently on t (v)", "CREATE INDEX"),
            ("create index concurrently on t (abs(v))", "CREATE INDEX"),
            ("alter table t add foreign key (v) references kind", "ALTER TABLE"),
            ("update t set v = 1 where id % 10 = 0", "UPDATE 2000"),
        ];
        world.expect(0, OTHER, &changes);
        resume(&mut world, COMPLETE);
        assert!(!world.received(0, READER, "v1"));
    }
}

#[test]
fn cursor_outlives_a_new_index() {
    for mut world in on_each_route() {
        let declare = format!("begin; declare c cursor for {WIDE}");
        world.expect(0, READER, &[(&declare, "DECLARE"), ("fetch 10 from c", "FETCH 10")]);
        world.expect(0, OTHER, &[("create index concurrently on t (v)", "CREATE INDEX")]);
        world.expect(0, READER, &[("move all in c", "MOVE 19990"), ("commit", "COMMIT")]);
        assert_nothing_held(&mut world);
    }
}

#[test]
fn materialized_cte_computes_rows_as_they_are_fetched() {
    for mut world in on_each_route() {
        let declare = "begin; declare c cursor for with w as materialized (select v from t)
                       select 'v' || v, repeat('x', 1000) from w";
        assert_reads_part(&mut world, |world| {
            world.expect(0, READER, &[(declare, "DECLARE"), ("fetch 10 from c", "FETCH 10")]);
        });
        world.expect(0, READER, &[("move all in c", "MOVE 19990"), ("commit", "COMMIT")]);
        assert_nothing_held(&mut world);
    }
}

#[test]
fn query_can_reach_another_replica_set_after_many_rows() {
    let query = "select repeat('x', 1000) from generate_series(1, 20000)
                 union all select 'v' || v from t";
    two_replica_sets().expect(0, READER, &[(query, "SELECT 40000")]);
}

#[test]
fn forwarded_query_stays_suspended_for_longer_than_a_request_timeout() {
    let mut world = with_remote_leader();
    stall(&mut world);
    world.run(Duration::from_secs(40));
    assert_eq!(world.state(1, |s| s.rpc.inflight.count()), 1);
    resume(&mut world, COMPLETE);
}

#[test]
fn distributed_query_releases_its_snapshot_if_its_client_stalls() {
    let mut world = two_replica_sets();
    stall(&mut world);
    world.run(Duration::from_secs(12));
    assert_eq!(total(&world, |s| s.transactions.has_pinned_buckets().into()), 0);
    resume(&mut world, COMPLETE);
}

#[test]
fn gathered_rows_are_released_once_their_reads_are_validated() {
    let mut world = two_replica_sets();
    let join = "select distinct 'v' || a.v, id, repeat('x', 1000) from t a join t b using (id)";
    for begin in
        ["", "begin isolation level serializable;", "begin isolation level read committed;"]
    {
        world.expect(0, OTHER, &[("update t set v = 0", "UPDATE 20000")]);
        world.nodes[0].unread.insert(READER, 0);
        assert!(world.returns(0, READER, &format!("{begin} {join}"), "v0"));
        assert!(total(&world, |s| s.rpc.streams.count() as u64) > 0);
        world.expect(0, OTHER, &[("update t set v = 1 where id % 10 = 0", "UPDATE 2000")]);
        world.resume_reading(0, READER);
        world.run(Duration::from_secs(1));
        assert!(world.received(0, READER, COMPLETE) && !world.received(0, READER, "v1"));
        world.expect(0, READER, &[("commit", "COMMIT")]);
        assert_nothing_held(&mut world);
    }
}

#[test]
fn distributed_join_computes_rows_as_they_are_fetched() {
    let mut world = two_replica_sets();
    let create = "create table kind (v int primary key, name text) distributed by (v);
                  insert into kind select g, 'v' || g from generate_series(0, 99) g; analyze";
    world.expect(0, OTHER, &[(create, "ANALYZE")]);
    for (setting, query) in [
        ("enable_nestloop", "select name, repeat('x', 1000) from t join kind using (v)"),
        ("enable_hashjoin", "select name, repeat('x', 1000) from t left join kind using (v)"),
        ("enable_nestloop", "select 'v' || v, v in (select v from kind), repeat('x', 1000) from t"),
        ("enable_nestloop", &format!("{WIDE} limit 20000")),
    ] {
        let set = format!("reset all; set {setting} = off");
        world.expect(0, OTHER, &[("update t set v = 0", "UPDATE 20000")]);
        world.expect(0, READER, &[(&set, "SET")]);
        world.nodes[0].unread.insert(READER, 0);
        assert_reads_part(&mut world, |world| assert!(world.returns(0, READER, query, "v0")));
        world.expect(0, OTHER, &[("update t set v = 1 where id % 10 = 0", "UPDATE 2000")]);
        resume(&mut world, COMPLETE);
        assert!(!world.received(0, READER, "v1"), "{query}");
    }
}

#[test]
fn cursor_computes_rows_as_they_are_fetched() {
    for mut world in on_each_route() {
        let declare = format!("begin; declare c scroll cursor for {WIDE}");
        for (end, tag) in
            [("close c; commit", "COMMIT"), ("commit", "COMMIT"), ("abort", "ROLLBACK")]
        {
            let statements = [
                (declare.as_str(), "DECLARE CURSOR"),
                ("fetch 10 from c", "FETCH 10"),
                ("show work_mem", "SHOW"),
                ("move 3000 in c", "MOVE 3000"),
                ("move backward all in c", "MOVE 3009"),
                (end, tag),
            ];
            assert_reads_part(&mut world, |world| world.expect(0, READER, &statements));
            assert_nothing_held(&mut world);
        }
    }
}

#[test]
fn cursor_does_not_see_later_writes_of_its_transaction() {
    let mut world = one_instance();
    let declare = "begin; update t set v = 7 where id = 1;
                   declare c cursor for select 'v' || v, repeat('x', 100) from t";
    let statements = [(declare, "DECLARE CURSOR"), ("update t set v = 1", "UPDATE 20000")];
    world.expect(0, READER, &statements);
    world.expect(0, READER, &[("fetch all from c", "FETCH 20000")]);
    assert!(world.received(0, READER, "v7") && !world.received(0, READER, "v1"));
}

#[test]
fn error_in_a_late_row_fails_the_fetch_that_needs_it() {
    let mut world = one_instance();
    let declare = "declare c cursor for
                   select 1 / (20000 - g), repeat('x', 100) from generate_series(1, 20000) g, log";
    let statements = [
        ("insert into log values (1)", "INSERT 0 1"),
        ("begin; savepoint s", "SAVEPOINT"),
        (declare, "DECLARE CURSOR"),
        ("fetch 5 from c", "FETCH 5"),
        ("move all in c", "C22012"),
        ("rollback to s", "ROLLBACK"),
        (declare, "DECLARE CURSOR"),
        ("rollback to s; select count(*) from t; commit", "COMMIT"),
    ];
    world.expect(0, READER, &statements);
    assert_nothing_held(&mut world);
}

#[test]
fn serializable_transaction_depends_on_the_rows_of_a_cursor_that_it_closed_early() {
    for mut world in [one_instance(), with_remote_leader(), two_replica_sets()] {
        for end in ["close c", "rollback to s"] {
            let read = format!(
                "begin isolation level serializable; savepoint s;
             declare c cursor for {WIDE}; fetch 1 from c; {end}; insert into log values (1)"
            );
            world.expect(0, READER, &[(&read, "INSERT 0 1")]);
            world.expect(0, OTHER, &[("update t set v = v + 1", "UPDATE 20000")]);
            world.expect(0, READER, &[("commit", "C40001")]);
        }
    }
}

#[test]
fn portal_in_a_transaction_block_computes_rows_as_they_are_fetched() {
    let mut world = one_instance();
    let fetch = |world: &mut World, mut message: BytesMut, max_rows| {
        client::execute(&mut message, "p", max_rows);
        client::sync(&mut message);
        world.send(0, READER, message.to_vec());
        world.run(Duration::from_secs(1));
        assert!(world.is_ready(0, READER) && world.received(0, READER, "v0"));
    };
    world.expect(0, READER, &[("begin", "BEGIN")]);
    let mut open = BytesMut::new();
    client::parse(&mut open, "", WIDE, &[]);
    client::bind(&mut open, BindRequest { portal: "p", ..BindRequest::default() });
    assert_reads_part(&mut world, |world| {
        fetch(world, open, 100);
        fetch(world, BytesMut::new(), 2900);
    });
    let truncate = [("savepoint s; truncate t", "C55006"), ("rollback to s", "ROLLBACK")];
    world.expect(0, READER, &truncate);
    fetch(&mut world, BytesMut::new(), 0);
    assert!(world.received(0, READER, "SELECT 17000"));
    world.expect(0, READER, &[("commit", "COMMIT")]);
    assert_nothing_held(&mut world);
}

#[test]
fn portal_fails_if_a_setting_in_its_condition_changes() {
    let mut world = one_instance();
    let fetch = |world: &mut World, mut message: BytesMut| {
        client::execute(&mut message, "p", 1);
        client::sync(&mut message);
        world.send(0, READER, message.to_vec());
        world.run(Duration::from_secs(1));
        world.received(0, READER, "C0A000")
    };
    world.expect(0, READER, &[("begin; set my.id = 2", "SET")]);
    let (mut open, query) = (
        BytesMut::new(),
        "select from generate_series(1, 9) g where g::text <> current_setting('my.id')",
    );
    client::parse(&mut open, "", query, &[]);
    client::bind(&mut open, BindRequest { portal: "p", ..BindRequest::default() });
    assert!(!fetch(&mut world, open));
    world.expect(0, READER, &[("set my.other = 3", "SET")]);
    assert!(!fetch(&mut world, BytesMut::new()));
    world.expect(0, READER, &[("set my.id = 5", "SET")]);
    assert!(fetch(&mut world, BytesMut::new()));
}
