//! Tests of statements that span many turns, and of their interaction with concurrent writes and
//! DDL.

use super::*;

const ROWS: usize = 20_000;
const LONG: ConnId = ConnId(1);
const SHORT: ConnId = ConnId(2);

/// Returns one instance with two connections and a table `t` in which every `v` is 1. A turn takes
/// 1 ms.
fn one_with_rows() -> World {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_secs(2));
    world.connect(0, LONG);
    world.connect(0, SHORT);
    fill(&mut world, 0);
    world.turn_time = MS;
    world
}

fn fill(world: &mut World, at: usize) {
    world.query(at, LONG, "create table t (id int primary key, v bigint) distributed globally");
    world.run(Duration::from_secs(1));
    world.query(at, LONG, &format!("insert into t select g, 1 from generate_series(1, {ROWS}) g"));
    world.run(Duration::from_secs(1));
    let (answer, _) = world.response(at, LONG).unwrap();
    assert!(answer.contains("INSERT 0 20000"), "{answer}");
}

/// Returns three instances with the filled table `t`, and the leader's index. A turn takes 1 ms.
fn three_with_rows() -> (World, usize) {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    for conn in [LONG, SHORT] {
        world.connect(leader, conn);
    }
    fill(&mut world, leader);
    world.turn_time = MS;
    (world, leader)
}

#[test]
fn list_that_is_searched_sequentially_yields() {
    let list: Vec<String> = (0..5_000).map(|n| n.to_string()).collect();
    let mut world = one_with_rows();
    let query = format!(
        "select 'n' || count(*) from t where id <= 500 and -id not in (v, {})",
        list.join(",")
    );
    world.query(0, LONG, &query);
    world.query(0, SHORT, "select 1");
    world.run(Duration::from_secs(1));
    let ((count, counted), (_, answered)) =
        (world.response(0, LONG).unwrap(), world.response(0, SHORT).unwrap());
    assert!(count.contains("n500"), "{count}");
    assert!(answered + 2 * MS < counted, "the search ran in one turn");
}

#[test]
fn long_list_that_a_follower_forwards_unseats_no_leader() {
    let (mut world, leader) = three_with_rows();
    let follower = (leader + 1) % 3;
    world.connect(follower, LONG);
    let terms = |world: &World| {
        let term = |group| world.state(leader, |s| s.replicas.group(group).unwrap().term());
        [GroupId::RING, GroupId(1)].map(term)
    };
    let (before, list) = (terms(&world), Vec::from_iter((2..=ROWS).map(|n| n.to_string())));
    let query = format!("select 'n' || count(*) from t where id not in ({})", list.join(","));
    world.query(follower, LONG, &query);
    world.nodes.iter_mut().flat_map(|node| &mut node.instance).for_each(|instance| {
        instance.take_work();
    });
    while !world.is_ready(follower, LONG) {
        world.step();
        // Turns take no time in this cluster, so only their cost shows a missed heartbeat.
        for instance in world.nodes.iter_mut().flat_map(|node| &mut node.instance) {
            let work = instance.take_work();
            assert!(work.cost_ns() <= basalt_runtime::cost_meter::TURN_NS_MAX, "{work:?}");
        }
    }
    assert!(world.received(follower, LONG, "n1CSELECT 1"), "{:?}", world.response(follower, LONG));
    assert_eq!(terms(&world), before);
}

#[test]
fn long_query_reads_a_snapshot_and_does_not_block_writers() {
    let mut world = one_with_rows();
    world.query(0, LONG, "select 'sum', sum(v) from t, generate_series(1, 50) g");
    world.query(0, SHORT, "update t set v = 500000 where id = 20000");
    world.run(Duration::from_secs(1));
    let ((sum, summed), (update, updated)) =
        (world.response(0, LONG).unwrap(), world.response(0, SHORT).unwrap());
    assert!(sum.contains("sum") && sum.contains("1000000CSELECT 1"), "{sum}");
    assert!(update.contains("UPDATE 1"), "{update}");
    assert!(updated < summed, "the short statement should finish first");
    world.query(0, LONG, "select sum(v) from t");
    world.run(Duration::from_secs(1));
    assert!(world.response(0, LONG).unwrap().0.contains("519999"));
}

/// Checks that MVCC garbage collection retains the versions that a running query can see, and frees
/// them when the query ends.
#[test]
fn long_query_pins_its_versions_against_gc() {
    let mut world = one_with_rows();
    world.query(0, LONG, "select sum(a.v) from t a, generate_series(1, 200) g");
    for _ in 0..5 {
        world.query(0, SHORT, "update t set v = v + 1 where id > 19000");
        world.run(Duration::from_millis(5));
    }
    assert!(world.response(0, LONG).is_none(), "the query should still be running");
    let superseded =
        |world: &World| world.state(0, |s| s.replicas.shard.as_ref().unwrap().store.superseded());
    assert!(superseded(&world) >= 1000);
    world.run(Duration::from_secs(2));
    let (answer, _) = world.response(0, LONG).unwrap();
    assert!(answer.contains("4000000CSELECT 1"), "{answer}");
    assert_eq!(superseded(&world), 0);
}

/// Checks that a query's accounted memory returns to zero when it finishes or its client
/// disconnects.
#[test]
fn long_query_releases_its_memory() {
    let mut world = one_with_rows();
    let memory_used = |world: &World| world.usage(0).statement_bytes;
    for client_disconnects in [false, true] {
        let query = "select count(distinct a.id + 100000 * g) from t a, generate_series(1, 10) g";
        world.query(0, LONG, query);
        world.run(Duration::from_millis(10));
        assert!(memory_used(&world) > 0);
        if client_disconnects {
            world.disconnect(0, LONG);
            world.run(Duration::from_millis(100));
        } else {
            world.run(Duration::from_secs(2));
            assert!(world.received(0, LONG, "200000"), "{:?}", world.response(0, LONG));
        }
        assert_eq!(memory_used(&world), 0);
    }
}

#[test]
fn long_update_restarts_on_conflict() {
    let mut world = one_with_rows();
    world.query(0, LONG, "update t set v = v * 2");
    world.run(Duration::from_millis(1));
    world.query(0, SHORT, "update t set v = 10 where id = 20000");
    world.run(Duration::from_secs(2));
    assert!(world.response(0, LONG).unwrap().0.contains("UPDATE 20000"));
    world.query(0, LONG, "select sum(v) from t");
    world.run(Duration::from_secs(1));
    assert!(world.response(0, LONG).unwrap().0.contains("40018"), "19,999 twos and a twenty");
}

/// Checks that a long `UPDATE` finishes although another client writes to the table continuously.
/// That client must eventually be made to wait.
#[test]
fn long_update_is_not_starved() {
    let mut world = one_with_rows();
    world.query(0, LONG, "update t set v = v * 2");
    world.query(0, SHORT, "update t set v = v + 1 where id = 20000");
    let mut writes = 1;
    while !world.received(0, LONG, "UPDATE 20000") {
        if world.received(0, SHORT, "UPDATE 1") {
            world.query(0, SHORT, "update t set v = v + 1 where id = 20000");
            writes += 1;
        }
        world.run(Duration::from_millis(1));
        assert!(writes < 500, "the long update is starved");
    }
    assert!(writes > 3, "too few concurrent writes: {writes}");
    assert!(world.state(0, |s| !s.env.scheduler.has_waiters()));
}

/// Checks that a long statement keeps its turn if the holder has deleted and reinserted the row, in
/// which case the waiters are woken without the lock.
#[test]
fn long_update_keeps_its_turn_for_a_reinserted_row() {
    let (mut world, holder) = (one_with_rows(), ConnId(3));
    world.connect(0, holder);
    let replace = "begin; delete from t where id = 1; insert into t values (1, 1)";
    world.expect(0, holder, &[(replace, "INSERT 0 1")]);
    world.expect(0, LONG, &[("begin isolation level read committed", "BEGIN")]);
    world.query(0, LONG, "update t set v = v * 10 where id % 100000 = 1");
    world.run(Duration::from_millis(500));
    world.query(0, SHORT, "update t set v = v + 1 where id = 1");
    world.run(Duration::from_millis(100));
    world.expect(0, holder, &[("commit", "COMMIT")]);
    assert!(world.received(0, LONG, "UPDATE 1"), "{:?}", world.response(0, LONG));
    world.expect(0, LONG, &[("commit", "COMMIT")]);
    world.expect(0, holder, &[("select 'n' || v from t where id = 1", "n11C")]);
}

#[test]
fn forwarded_statement_outlasts_rpc_timeout_and_is_canceled_on_disconnect() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    world.connect(leader, LONG);
    fill(&mut world, leader);
    world.turn_time = 50 * MS;
    world.connect(other, SHORT);
    world.run(Duration::from_secs(1));
    world.query(other, SHORT, "select count(*) from t a, t b");
    // Run longer than the timeout for an unresponsive instance.
    world.run(Duration::from_secs(15));
    let running = |world: &World| world.state(leader, |s| s.env.scheduler.has_waiters());
    assert!(world.response(other, SHORT).is_none());
    assert!(running(&world));
    let closed = Event::Closed { conn: SHORT };
    world.push(other, 0, closed);
    world.run(Duration::from_secs(1));
    assert!(!running(&world));
}

/// Checks that a leader that runs a query string of many statements keeps its leadership and sends
/// results as the statements commit.
#[test]
fn multi_statement_query_yields_between_statements() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    world.connect(leader, LONG);
    fill(&mut world, leader);
    world.turn_time = 5 * MS;
    let insert = |k: usize| format!("insert into t values ({}, 1);", ROWS + 1 + k);
    world.query(leader, LONG, &(0..5_000).map(insert).collect::<String>());
    let (mut steps, mut last) = (0, 0);
    while last < 5_000 {
        world.run(Duration::from_micros(20));
        let answer = world.response(leader, LONG);
        let now = answer.map_or(0, |(output, _)| output.matches("INSERT 0 1").count());
        steps += u32::from(now > last);
        last = now;
        assert_eq!(world.leaders(GroupId(1)), [leader]);
        assert!(world.now < 100_000 * MS, "{last}");
    }
    assert!(steps > 1, "all results arrived at once");
}

#[test]
fn session_functions_agree_for_local_and_forwarded_statements() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    world.connect(leader, LONG);
    fill(&mut world, leader);
    world.connect(other, SHORT);
    let mut run_query = |at, conn| {
        let (mut output, requested) = (String::new(), [
            "set work_mem = '77MB'",
            "select current_schema(), version(), current_user, session_user, current_database(),
                 (select setting from pg_settings where name = 'work_mem'),
                 (select count(*) > 50 from pg_settings)
             from t where v = 1 and id = 7 or id < 0",
        ]);
        for sql in requested {
            world.query(at, conn, sql);
            world.run(Duration::from_secs(1));
            output = world.response(at, conn).unwrap().0;
        }
        output
    };
    let (local, forwarded) = (run_query(leader, LONG), run_query(other, SHORT));
    assert_eq!(local, forwarded);
    assert!(local.contains("PostgreSQL 15") && local.contains("public"), "{local}");
    assert!(local.contains("78848") && local.contains("t"), "{local}");
}

/// Checks that DDL that times out before its commit reports a definite failure, whether or not it
/// has proposed anything to the ring.
#[test]
fn ddl_timeout_before_commit_is_a_definite_failure() {
    for is_leader in [false, true] {
        let mut world = three_instances();
        let leader = world.leaders(GroupId::RING)[0];
        let at = if is_leader { leader } else { (leader + 1) % 3 };
        world.connect(at, LONG);
        assert!(world.returns(at, LONG, "set statement_timeout = 50", "SET"));
        for other in (0..3).filter(|other| *other != at) {
            world.kill(other);
        }
        if !is_leader {
            // Wait until the surviving instance knows that there is no leader.
            world.run(Duration::from_secs(3));
        }
        world.query(at, LONG, "create table t (id int primary key)");
        world.run(Duration::from_millis(200));
        let (answer, _) = world.response(at, LONG).unwrap();
        assert!(answer.contains("57014"), "{answer}");
    }
}

#[test]
fn forwarded_statement_sees_session_settings() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    world.connect(leader, LONG);
    fill(&mut world, leader);
    world.connect(other, SHORT);
    let mut run_query = |sql| {
        world.run(Duration::from_secs(1));
        world.query(other, SHORT, sql);
        world.run(Duration::from_secs(1));
        world.response(other, SHORT).unwrap().0
    };
    run_query("set application_name = 'one of mine'");
    run_query("set my.own = 'a,b'");
    let pid = run_query("select 'pid', pg_backend_pid()").split("pid").last().unwrap().to_owned();
    let seen = run_query(
        "select current_setting('application_name'), current_setting('my.own'), 'pid', pg_backend_pid()
         from t where v = 1 and id = 7 or id < 0",
    );
    assert!(seen.contains("one of mine") && seen.contains("a,b"), "{seen}");
    assert!(seen.ends_with(&pid), "{seen} does not end with {pid}");
    run_query("select set_config('my.own', 'changed', false) from t where id < 2 and v = 1");
    let shown = run_query("show my.own");
    assert!(shown.contains("changed"), "{shown}");
}

/// Starts the DDL `change` and then the multi-turn `statement`, with a range of delays, so that the
/// DDL takes effect at every stage of the statement. Passes the responses to `change` and
/// `statement` to `check`.
fn race(change: &str, statement: &str, check: impl Fn(&mut World, &str, &str)) {
    let mut world = one_with_rows();
    // Use short time slices, so that the DDL can take effect between two of them.
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.slice_rows = 100;
    for delay in 0..40 {
        assert!(world.returns(0, LONG, "drop table t", "DROP TABLE"));
        assert!(world.returns(
            0,
            LONG,
            "create table t (id int primary key, v int)",
            "CREATE TABLE"
        ));
        let fill = "insert into t select g, g from generate_series(1, 2000) g";
        world.query(0, LONG, fill);
        world.run(Duration::from_secs(3));
        assert!(world.received(0, LONG, "INSERT 0 2000"), "{:?}", world.response(0, LONG));
        world.query(0, SHORT, change);
        world.run(Duration::from_millis(delay));
        world.query(0, LONG, statement);
        world.run(Duration::from_secs(4));
        let answer = |world: &World, conn| world.response(0, conn).unwrap().0;
        let (changed, ran) = (answer(&world, SHORT), answer(&world, LONG));
        check(&mut world, &changed, &ran);
        world.check_stores();
    }
}

/// Checks that a transaction's first statement completes under memory pressure, even if its
/// snapshot falls far behind concurrent writes. It is not restarted to free old versions, because a
/// second attempt would be no faster.
#[test]
fn first_statement_of_a_transaction_completes_under_memory_pressure() {
    let mut world = one_with_rows();
    assert!(world.returns(0, LONG, "drop table t", "DROP TABLE"));
    assert!(world.returns(0, LONG, "create table t (id int primary key, v int)", "CREATE TABLE"));
    let fill = "insert into t select g, g from generate_series(1, 20000) g";
    assert!(world.returns(0, LONG, fill, "INSERT 0 20000"));
    assert!(world.returns(0, LONG, "begin", "BEGIN"));
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.slice_rows = 100;
    world.query(0, LONG, "select count(*), 'rows' from t where v > 0");
    world.run(Duration::from_millis(100));
    instance.borrow_mut().env.config.limits.slice_rows = 10_000;
    assert!(world.returns(0, SHORT, "update t set v = 1", "UPDATE 20000"));
    assert!(world.response(0, LONG).is_none(), "the query finished too early for this test");
    let bytes = instance.borrow().replicas.shard.as_ref().unwrap().store.bytes();
    instance.borrow_mut().env.config.limits.memory = bytes * 10 / 8;
    world.run(Duration::from_secs(10));
    let (answer, _) = world.response(0, LONG).expect("a response");
    assert!(answer.contains("D20000rows"), "{answer}");
}

#[test]
fn a_long_query_sees_all_of_a_table_that_is_truncated_or_nothing() {
    race("truncate table t", "select count(*), 'rows' from t", |_, truncated, counted| {
        assert!(truncated.contains("TRUNCATE"), "{truncated}");
        assert!(counted.contains("D2000rows") || counted.contains("D0rows"), "{counted}");
    });
}

#[test]
fn long_update_does_not_resurrect_truncated_rows() {
    race("truncate table t", "update t set v = 7", |world, truncated, updated| {
        assert!(truncated.contains("TRUNCATE"), "{truncated}");
        assert!(updated.contains("UPDATE"), "{updated}");
        assert!(world.returns(0, LONG, "select * from t", "SELECT 0"), "{updated}");
    });
}

#[test]
fn long_update_respects_concurrently_created_unique_index() {
    race("create unique index u on t (v)", "update t set v = 7", |world, created, updated| {
        assert!(created.contains("CREATE") || created.contains("23505"), "{created}");
        let (created, updated) = (created.contains("CREATE"), updated.contains("UPDATE"));
        assert!(created != updated, "created {created}, updated {updated}");
        let rows = if created { "SELECT 1" } else { "SELECT 2000" };
        assert!(world.returns(0, LONG, "select * from t where v = 7", rows));
    });
}

#[test]
fn index_build_runs_concurrently_with_writes() {
    let (mut world, leader) = three_with_rows();
    world.query(leader, LONG, "create index by_v on t (v)");
    let mut updates = 0;
    while !world.received(leader, LONG, "CREATE INDEX") {
        if world.usage(leader).indexes_under_way > 0 {
            updates += 1;
            world.query(leader, SHORT, &format!("update t set v = 0 where id = {updates}"));
        }
        world.run(Duration::from_micros(20));
    }
    assert!(updates > 0, "the index was built in one turn");
    world.run(Duration::from_secs(1));
    world.check_stores();
    let schemas = (0..3).map(|at| world.state(at, |s| s.replicas.shard.as_ref().unwrap().schema));
    assert_eq!(schemas.collect::<std::collections::BTreeSet<_>>().len(), 1);
    // The last update may have arrived after the old table definition was replaced.
    let rows = |world: &mut World, rows: usize| {
        world.returns(leader, LONG, "select id from t where v = 0", &format!("SELECT {rows}"))
    };
    assert!(rows(&mut world, updates) || rows(&mut world, updates - 1));
    assert!(world.returns(leader, LONG, "explain select id from t where v = 0", "by_v"));
}

#[test]
fn failed_unique_index_is_removed_from_all_replicas() {
    let (mut world, leader) = three_with_rows();
    assert!(world.returns(leader, LONG, "update t set v = id where id < 19999", "UPDATE 19998"));
    world.query(leader, LONG, "create unique index by_v on t (v)");
    world.run(Duration::from_secs(2));
    let (refused, _) = world.response(leader, LONG).unwrap();
    assert!(refused.contains("23505"), "{refused}");
    world.check_stores();
    assert!(world.returns(leader, LONG, "update t set v = id where id >= 19999", "UPDATE 2"));
    // A concurrent write waits for a build in a block, and is then checked against the new index.
    world.query(leader, LONG, "begin; create unique index by_v on t (v); commit");
    while world.usage(leader).indexes_under_way == 0 {
        assert!(!world.received(leader, LONG, "CREATE INDEX"), "the index was built in one turn");
        world.run(Duration::from_micros(20));
    }
    world.query(leader, SHORT, "update t set v = 5 where id = 6");
    world.run(Duration::from_secs(2));
    let answer = world.response(leader, LONG);
    assert!(
        answer.as_ref().is_some_and(|(output, _)| output.contains("CREATE INDEX")),
        "{answer:?}"
    );
    assert!(!world.received(leader, SHORT, "UPDATE 1"));
    assert!(world.returns(leader, SHORT, "update t set v = 5 where id = 6", "23505"));
    world.check_stores();
    for at in 0..3 {
        assert_eq!(world.usage(at).indexes_under_way, 0);
    }
}

#[test]
fn garbage_collection_is_incremental_and_keeps_up() {
    let mut world = one_with_rows();
    let superseded = |world: &World| world.usage(0).superseded as usize;
    let mut peak = 0;
    for _ in 0..10 {
        world.query(0, LONG, "update t set v = v + 1");
        while !world.received(0, LONG, "UPDATE 20000") {
            let before = superseded(&world);
            world.run(Duration::from_micros(500));
            let freed = before.saturating_sub(superseded(&world));
            assert!(
                freed <= basalt_exec::time_slice::SLICE_ROWS * 4,
                "{freed} rows in half a millisecond"
            );
            peak = peak.max(superseded(&world));
        }
    }
    assert!(peak <= 2 * ROWS, "{peak}");
    world.run(Duration::from_secs(1));
    assert_eq!(superseded(&world), 0);
    world.check_stores();
}

/// Checks that backpressure bounds the size of uncommitted writes when a client pipelines inserts
/// without waiting for responses.
#[test]
fn uncommitted_bytes_limit_applies_backpressure() {
    let mut world = one_with_rows();
    world.kill(0);
    world.nodes[0].config.limits.uncommitted = 1_000;
    world.start(0);
    world.run(Duration::from_secs(2));
    world.connect(0, LONG);
    let insert = |id: usize| {
        let sql = format!("insert into t values ({}, 1)", id + 2 * ROWS);
        [b"Q", &(sql.len() as u32 + 5).to_be_bytes()[..], sql.as_bytes(), b"\0"].concat()
    };
    world.send(0, LONG, (0..200).flat_map(insert).collect());
    let mut peak = 0;
    for _ in 0..4_000 {
        world.run(Duration::from_millis(1));
        peak = peak.max(world.usage(0).uncommitted_bytes);
    }
    assert!((1..1_100).contains(&peak), "{peak}");
    assert!(world.returns(0, LONG, "select * from t where id > 40000", "SELECT 199"));
    assert_eq!(world.usage(0).uncommitted_bytes, 0);
}

#[test]
fn an_index_that_would_not_fit_is_refused() {
    let mut world = one_with_rows();
    let used = world.state(0, |state| state.memory.counted_bytes(&state.replicas));
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    instance.borrow_mut().env.config.limits.memory = (used + 100_000) * 100 / 85;
    assert!(world.returns(0, LONG, "create index by_v on t (v)", "53200"));
    assert!(world.returns(0, LONG, "insert into t values (40000, 1)", "INSERT 0 1"));
    instance.borrow_mut().env.config.limits.memory = 1 << 30;
    // The replica adopts the limit during housekeeping.
    world.run(Duration::from_millis(200));
    assert!(world.returns(0, LONG, "create index by_v on t (v)", "CREATE INDEX"));
    world.check_stores();
}

#[test]
fn error_caused_by_stale_catalog_is_not_reported() {
    let mut world = three_instances();
    let leaders = [GroupId::RING, GroupId(1)].map(|group| world.leaders(group)[0]);
    let isolated = (0..3).find(|at| !leaders.contains(at)).unwrap();
    let [leader, _] = leaders;
    let (local, remote) = (ConnId(1), ConnId(2));
    world.connect(leader, local);
    world.connect(isolated, remote);
    let isolate = |world: &mut World| {
        for (at, node) in world.nodes.iter_mut().enumerate() {
            node.unreachable =
                (0..3).filter(|to| *to != at && [*to, at].contains(&isolated)).collect();
        }
    };
    let heal = |world: &mut World| world.nodes.iter_mut().for_each(|node| node.unreachable.clear());
    isolate(&mut world);
    world.query(leader, local, "create table t (id int primary key)");
    world.run(Duration::from_secs(2));
    assert!(world.received(leader, local, "CREATE TABLE"), "{:?}", world.response(leader, local));
    // Heal the partition and send a query before the instance can catch up on the catalog.
    heal(&mut world);
    assert!(
        world.returns(isolated, remote, "select id from t", "SELECT 0"),
        "{:?}",
        world.response(isolated, remote)
    );
    assert!(
        world.returns(isolated, remote, "select id from u", "42P01"),
        "{:?}",
        world.response(isolated, remote)
    );
    // If the instance cannot confirm that its catalog is current, it reports that it is
    // unavailable.
    isolate(&mut world);
    world.query(isolated, remote, "select id from u");
    world.run(Duration::from_secs(3));
    assert!(world.received(isolated, remote, "57P03"), "{:?}", world.response(isolated, remote));
}

/// Runs `CREATE TABLE` with `clause` while one instance is down but still marked online. Returns
/// the latency and the response.
fn create_table_with_one_down(clause: &str) -> (Duration, String) {
    let mut world = three_instances();
    let at = world.leaders(GroupId::RING)[0];
    let killed = (0..3).find(|k| *k != at && world.leaders(GroupId(1)) != [*k]).unwrap();
    world.connect(at, SHORT);
    world.kill(killed);
    let requested = world.now;
    world.query(at, SHORT, &format!("create table w (id int primary key) {clause}"));
    world.run(Duration::from_secs(15));
    let (output, received_at) = world.response(at, SHORT).unwrap();
    assert!(output.contains("CREATE TABLE"), "{clause}: {output}");
    (Duration::from_nanos(received_at - requested), output)
}

#[test]
fn ddl_honors_wait_applied_clause() {
    let (locally, output) = create_table_with_one_down("wait applied locally");
    assert!(locally < Duration::from_millis(500) && !output.contains("WARNING"), "{output}");
    let (by_default, output) = create_table_with_one_down("");
    assert!(
        (1_000..1_500).contains(&by_default.as_millis()) && !output.contains("WARNING"),
        "{output}"
    );
    let (globally, output) =
        create_table_with_one_down("wait applied globally option (timeout = 2.5)");
    assert!((2_500..2_600).contains(&globally.as_millis()), "{globally:?}");
    assert!(
        output.contains("WARNING")
            && output.contains("not every instance applied it in time: default_1_")
    );
    // With a long timeout, the wait ends when the instance is marked offline.
    let (globally, output) =
        create_table_with_one_down("wait applied globally option (timeout = 14)");
    assert!((3_000..12_000).contains(&globally.as_millis()), "{globally:?}");
    assert!(!output.contains("WARNING"), "{output}");
}

#[test]
fn wait_applied_globally_waits_for_lagging_instance() {
    let mut world = three_instances();
    let at = world.leaders(GroupId::RING)[0];
    let lagging = (0..3).find(|k| *k != at && world.leaders(GroupId(1)) != [*k]).unwrap();
    world.connect(at, SHORT);
    world.connect(lagging, LONG);
    // For a few seconds the instance receives no messages, while its own still arrive, so it stays
    // online.
    for from in (0..3).filter(|from| *from != lagging) {
        world.nodes[from].unreachable.push(lagging);
    }
    world.query(at, SHORT, "create table w (id int primary key) wait applied globally");
    world.run(Duration::from_millis(2_500));
    assert!(
        !world.received(at, SHORT, "CREATE TABLE"),
        "the DDL should wait for the lagging instance"
    );
    world.nodes.iter_mut().for_each(|node| node.unreachable.clear());
    world.run(Duration::from_secs(3));
    assert!(world.received(at, SHORT, "CREATE TABLE") && !world.received(at, SHORT, "WARNING"));
    assert!(world.returns(lagging, LONG, "select count(*) from w", "SELECT 1"));
}

/// Checks that DDL with `WAIT APPLIED GLOBALLY` polls an instance that has applied the change only
/// once and omits it from the timeout warning, even if it misses a later change. Another instance,
/// which cannot receive messages, causes the timeout.
#[test]
fn up_to_date_instance_is_polled_once_and_not_named_in_warning() {
    let mut world = four_instances();
    let at = world.leaders(GroupId::RING)[0];
    let (isolated, lagging) = (3, (0..3).find(|k| *k != at).unwrap());
    assert!(![isolated, lagging].contains(&world.leaders(GroupId(1))[0]));
    let isolate = |world: &mut World, to: usize| {
        for from in (0..4).filter(|from| *from != to) {
            world.nodes[from].unreachable.push(to);
        }
    };
    for conn in [SHORT, LONG] {
        world.connect(at, conn);
    }
    isolate(&mut world, isolated);
    let peer = PeerAddr::new(world.nodes[isolated].config.address.as_str());
    world.push(at, 0, Event::LinkDown { peer });
    world.run(Duration::from_secs(2));
    world.nodes[at].ring_reached_requests.clear();
    let create = "create table w (id int primary key)";
    let sent_at = world.now;
    world.query(at, SHORT, &format!("{create} wait applied globally option (timeout = 3.5)"));
    world.run(Duration::from_millis(1_500));
    assert!(
        !world.received(at, SHORT, "CREATE TABLE"),
        "the DDL should wait for the unreachable instance"
    );
    isolate(&mut world, lagging);
    world.query(at, LONG, "create user ann with password 'Xx123456'");
    world.run(Duration::from_secs(3));
    assert!(world.received(at, LONG, "CREATE ROLE"), "{:?}", world.response(at, LONG));
    let (output, received_at) = world.response(at, SHORT).unwrap();
    assert!(output.contains("CREATE TABLE") && output.contains("in time: default_1_4"), "{output}");
    assert!(
        (3_500 * MS..3_600 * MS).contains(&(received_at - sent_at)),
        "{}",
        received_at - sent_at
    );
    let name = format!("default_1_{}", lagging + 1);
    assert!(!output.contains(&name), "{name} has applied the change: {output}");
    // Each reachable instance is asked once for each of the two changes.
    let others = (0..3).filter(|k| *k != at);
    assert_eq!(world.nodes[at].ring_reached_requests, others.map(|k| (k, 2)).collect());
}

#[test]
fn formatting_with_a_long_template_can_time_out() {
    let mut world = one_with_rows();
    world.expect(0, LONG, &[("set statement_timeout = 10", "SET")]);
    for call in ["to_char(g", "to_char(g * interval '1s'", "to_number(g::text"] {
        let value = format!("{call}, '9' || repeat(' ', 2000))");
        let query = format!("select count({value}) from generate_series(1, 1000) g");
        world.expect(0, LONG, &[(&query, "57014")]);
    }
}
