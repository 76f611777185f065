//! Tests of instances that own no buckets and serve clients by forwarding their statements.

use std::cell::Cell;

use super::batches::message;
use super::transactional_ddl::run_on_one_and_three;
use super::*;

const CONN: ConnId = ConnId(7);
const FORWARDER: usize = 2;

/// Returns three single-instance replica sets with rebalancing disabled, so that the first owns
/// every bucket.
fn three_of_factor_one() -> World {
    let mut world = World::new();
    world.add(1);
    world.run(Duration::from_millis(100));
    world.connect(0, CONN);
    assert!(world.returns(
        0,
        CONN,
        "alter system set governor_move_buckets = false",
        "ALTER SYSTEM"
    ));
    world.add(1);
    world.add(1);
    world.run(Duration::from_secs(3));
    world
}

fn row_count(world: &World, at: usize) -> u64 {
    world.state(at, |s| {
        let store = &s.replicas.shard.as_ref().unwrap().store;
        store.tables().map(|table| store.table_keys(table.id)).sum()
    })
}

/// Inserts and reads row `id` through the third instance, and asserts that only the first instance
/// stores rows.
fn assert_forwards(world: &mut World, id: u64) {
    world.connect(FORWARDER, CONN);
    let insert = format!("insert into t values ({id})");
    assert!(
        world.returns(FORWARDER, CONN, &insert, "INSERT 0 1"),
        "{:?}",
        world.response(FORWARDER, CONN)
    );
    assert!(world.returns(
        FORWARDER,
        CONN,
        &format!("select * from t where id = {id}"),
        "SELECT 1"
    ));
    assert_eq!([0, 1, FORWARDER].map(|at| row_count(world, at)), [id, 0, 0]);
}

#[test]
fn instance_without_buckets_serves_clients_and_survives_disk_loss() {
    let mut world = three_of_factor_one();
    let set =
        |world: &World, at| world.state(at, |s| s.replicas.shard.as_ref().unwrap().group.id().0);
    assert_eq!([0, 1, FORWARDER].map(|at| set(&world, at)), [1, 2, 3]);
    world.connect(FORWARDER, CONN);
    assert!(world.returns(FORWARDER, CONN, "create table t (id int primary key)", "CREATE TABLE"));
    assert_forwards(&mut world, 1);
    world.kill(FORWARDER);
    world.nodes[FORWARDER].disk = ModelDisk::default();
    world.nodes[FORWARDER].config.peers.retain(|peer| peer != "i3:3301");
    world.start(FORWARDER);
    world.run(Duration::from_secs(10));
    assert_eq!(world.nodes[FORWARDER].stopped, None);
    assert_eq!(
        (set(&world, FORWARDER), world.online_count(0)),
        (4, 3),
        "alone in a new replica set"
    );
    assert_forwards(&mut world, 2);
}

#[test]
fn duplicate_forwarded_statement_is_not_rerun_after_restart() {
    let mut world = three_of_factor_one();
    world.connect(FORWARDER, CONN);
    assert!(world.returns(
        FORWARDER,
        CONN,
        "create table t (id int primary key, v int)",
        "CREATE TABLE"
    ));
    assert!(world.returns(FORWARDER, CONN, "insert into t values (1, 0)", "INSERT 0 1"));
    world.nodes[FORWARDER].delay_requests_to = Some(0);
    world.query(FORWARDER, CONN, "update t set v = v + 1");
    world.run(Duration::from_millis(10));
    let copy = |(to, event): &(usize, Event<Msg>)| match event {
        Event::Peer { from, msg } => (*to, Event::Peer { from: from.clone(), msg: msg.clone() }),
        other => panic!("{other:?} is not a message"),
    };
    let copies: Vec<_> = world.delayed.iter().map(copy).collect();
    world.deliver_delayed();
    world.run(Duration::from_millis(50));
    assert!(world.received(FORWARDER, CONN, "UPDATE 1"), "{:?}", world.response(FORWARDER, CONN));
    world.kill(0);
    world.start(0);
    world.run(Duration::from_secs(3));
    world.delayed = copies;
    world.deliver_delayed();
    world.run(Duration::from_millis(50));
    assert!(world.returns(FORWARDER, CONN, "select 'v', v from t where v = 1", "SELECT 1"));
}

#[test]
fn custom_setting_is_empty_after_reset_or_rollback() {
    run_on_one_and_three(
        "a: set my.a = 1; reset my.a => RESET
         a: begin; set local my.b = 1; commit => COMMIT
         a: begin; savepoint s; set my.c = 1; rollback to s; rollback => ROLLBACK
         a: select set_config('my.d', '1', true) from t where id = 1 => SELECT 1
         a: select '<' || current_setting('my.a') || current_setting('my.b') \
            || current_setting('my.c') || current_setting('my.d') || '>' from t where id = 1 => <>
         a: show my.e => 42704",
    );
}

#[test]
fn custom_setting_is_empty_after_a_failed_statement() {
    for client in ["a", "b", "c"] {
        run_on_one_and_three(&format!(
            "{client}: select 1 / (length(set_config('my.a', id::text, false)) - 1) from t \
                       where id = 1 => 22012
             {client}: select 1 / (length(set_config('my.b', 'x', false)) - 1) => 22012
             {client}: set local my.c = 1 => SET
             {client}: select '<' || current_setting('my.a') || current_setting('my.b') \
                       || current_setting('my.c') || '>' => <>"
        ));
    }
}

#[test]
fn sessions_that_share_a_guest_see_only_their_own_state() {
    let mut world = super::distributed::replica_sets(2);
    let id = super::distributed::one_account_per_set(&world, 2)[1];
    let (first, second) = (ConnId(1), ConnId(2));
    world.connect(0, second);
    let from = format!("from account where id = {id}");
    let set = |value| format!("select set_config('app.x', '{value}', false) {from}");
    let mut pids = Vec::new();
    for conn in [first, second, first, second] {
        world.expect(0, conn, &[("select '<' || pg_backend_pid() || '>'", "<")]);
        let (reply, _) = world.response(0, conn).unwrap();
        let pid = &reply[reply.rfind('<').unwrap()..=reply.rfind('>').unwrap()];
        world.expect(0, conn, &[(&format!("select '<' || pg_backend_pid() || '>' {from}"), pid)]);
        pids.push(pid.to_owned());
    }
    assert_ne!(pids[0], pids[1]);
    let show = format!("select '<' || coalesce(current_setting('app.x', true), '') || '>' {from}");
    for _ in 0..3 {
        world.expect(0, second, &[(&show, "<>")]);
        world.expect(0, first, &[(&set("set"), "SELECT 1"), (&show, "<set>")]);
    }
}

#[test]
fn the_statements_of_one_turn_share_a_message_to_their_leader() {
    let mut world = super::distributed::replica_sets(2);
    let id = super::distributed::one_account_per_set(&world, 2)[1];
    let sql = format!("select '<' || balance || '>' from account where id = {id}");
    let conns = Vec::from_iter((10..30).map(ConnId));
    conns.iter().for_each(|conn| world.begin_login(0, *conn));
    world.run(Duration::from_secs(1));
    world.expect(0, conns[0], &[(&sql, "<100>")]);
    let sent = |world: &World| {
        [0, 1].map(|at| world.state(at, |s| s.env.collector.metrics.routing.request_messages))
    };
    let before = sent(&world);
    let bytes = Bytes::from(super::transaction_budgets::simple_query(&sql));
    let queries = conns.iter().map(|&conn| Event::Bytes { conn, bytes: bytes.clone() });
    world.nodes[0].output.clear();
    world.push(0, 0, NodeInput::Events(queries.collect()));
    world.run(Duration::from_millis(3));
    assert!(conns.iter().all(|conn| world.received(0, *conn, "<100>")));
    assert_eq!(sent(&world), before.map(|count| count + 1));
}

#[test]
fn forwarded_statement_gets_a_task_only_if_it_waits() {
    const STATEMENTS: u64 = 20;
    let mut world = three_of_factor_one();
    world.connect(FORWARDER, CONN);
    let create = "create table t (id int primary key, v int); insert into t values (1, 7)";
    world.expect(FORWARDER, CONN, &[(create, "INSERT 0 1")]);
    let mut tasks_for = |sql: &str, tag: &str| {
        // The first execution is planned in a task.
        world.expect(FORWARDER, CONN, &[(sql, tag)]);
        let before = world.state(0, |state| state.rpc.inflight.task_count());
        for _ in 0..STATEMENTS {
            world.expect(FORWARDER, CONN, &[(sql, tag)]);
        }
        world.state(0, |state| state.rpc.inflight.task_count()) - before
    };
    // The instances also exchange a few requests of their own.
    assert!(tasks_for("select v from t where id = 1", "SELECT 1") < STATEMENTS / 2);
    assert!(tasks_for("select sum(v) from t", "SELECT 1") < STATEMENTS / 2);
    // The response to an autocommit write waits for its log entry in a queue.
    assert!(tasks_for("update t set v = v + 1 where id = 1", "UPDATE 1") < STATEMENTS / 2);
    assert!(tasks_for("select pg_sleep(0.001) from t", "SELECT 1") >= STATEMENTS);
}

#[test]
fn steps_of_commits_get_no_task() {
    const TRANSACTIONS: u64 = 40;
    let mut world = super::distributed::replica_sets(3);
    world.connect(0, CONN);
    let create = "create table t (id int primary key, v int);
                  insert into t select g, g + 100 from generate_series(1, 200) g";
    world.expect(0, CONN, &[(create, "INSERT 0 200")]);
    let mut tasks_after_run = || {
        for id in 1..=TRANSACTIONS {
            let update = |id| format!("update t set v = v where id = {id}");
            let read = format!("select v from t where id = {}", id + 50);
            // The first transaction has one participant, and the second usually has several.
            let statements = [
                ("begin", "BEGIN"),
                (&update(id), "UPDATE 1"),
                ("commit", "COMMIT"),
                ("begin", "BEGIN"),
                (&read, "SELECT 1"),
                (&update(id), "UPDATE 1"),
                (&update(id + 100), "UPDATE 1"),
                ("commit", "COMMIT"),
            ];
            world.expect(0, CONN, &statements);
        }
        (1..3).map(|at| world.state(at, |state| state.rpc.inflight.task_count())).sum::<u64>()
    };
    // The first run plans its statements in tasks.
    let before = tasks_after_run();
    let tasks = tasks_after_run() - before;
    assert!(tasks < TRANSACTIONS / 2, "{tasks} tasks");
}

thread_local! {
    /// Whether the latest forwarded statement has asked for `DataRow` messages.
    static HAS_FORMATS: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Makes node `at` record its statements for [`asked_for_messages`].
pub(super) fn watch_row_encoding(world: &mut World, at: usize) {
    world.nodes[at].drops_outgoing = |body| {
        if let Body::Request(request) = body
            && let Some(forwarded) = request.kind.forwarded()
        {
            HAS_FORMATS.set(Some(forwarded.executions[0].formats.is_some()));
        }
        false
    };
}

/// Returns whether the latest statement has asked for `DataRow` messages, or `None` if none was
/// forwarded since the last call.
pub(super) fn asked_for_messages() -> Option<bool> {
    HAS_FORMATS.take()
}

/// Returns the messages that run `sql` with these result `formats`. With a `limit` above zero, they
/// fetch that number of rows twice.
fn bound_query(sql: &str, formats: &[u16], limit: u32) -> Vec<u8> {
    let codes = Vec::from_iter(formats.iter().flat_map(|code| code.to_be_bytes()));
    let count = (formats.len() as u16).to_be_bytes();
    let parse = message(b'P', &[b"\0", sql.as_bytes(), b"\0\0\0"]);
    let bind = message(b'B', &[&[0; 6], &count, &codes]);
    let execute = message(b'E', &[b"\0", &limit.to_be_bytes()]);
    [parse, bind, execute.repeat(if limit > 0 { 2 } else { 1 }), message(b'S', &[])].concat()
}

/// Asserts that `request` gets the same bytes from the leader and through another instance, both
/// when it is planned and when its handle is known.
fn assert_same_reply(world: &mut World, request: &[u8], expected: &str) {
    let [local, first, second] = [0, FORWARDER, FORWARDER].map(|at| {
        world.exchange(at, CONN, request.to_vec());
        world.nodes[at].output[&CONN].0.clone()
    });
    let [request, reply] =
        [request, &second].map(|bytes| bytes[..bytes.len().min(400)].escape_ascii());
    assert!(world.received(0, CONN, expected), "{request}: {:?}", world.response(0, CONN));
    assert!(local == first && local == second, "{request}: {reply}");
}

/// Returns instances that have a table with values of which many settings change the text.
fn with_styled_values() -> World {
    let mut world = three_of_factor_one();
    world.connect(FORWARDER, CONN);
    let create = "create type mood as enum ('calm'); create table t (id int primary key, \
        at timestamptz, f float8, b bytea, i interval, s text, m mood, n numeric[])";
    let insert = "insert into t select g, '2024-03-01 12:00+00', 0.1::float8 + 0.2, '\\x01ff', \
        '1 day 2 hours', case g when 2 then repeat('x', 99999) when 3 then '€' else 'käse' end, \
        'calm', case when g < 9 then array[1.50, null] end from generate_series(1, 2000) g";
    world.expect(0, CONN, &[(create, "CREATE TABLE"), (insert, "INSERT 0 2000")]);
    watch_row_encoding(&mut world, FORWARDER);
    world
}

fn set_on_both(world: &mut World, sql: &str) {
    for at in [0, FORWARDER] {
        world.exchange(at, CONN, super::transaction_budgets::simple_query(sql));
        assert!(!world.received(at, CONN, "ERROR"), "{sql}: {:?}", world.response(at, CONN));
    }
}

#[test]
fn the_leader_writes_the_same_messages_as_for_a_client_of_its_own() {
    let mut world = with_styled_values();
    let statements = [
        ("select * from t where id = 1", 0, "SELECT 1"),
        ("select * from t where id = 2", 0, "SELECT 1"),
        ("select * from t where id = 0", 0, "SELECT 0"),
        ("select * from t where id = 1", 1, "calm"),
        ("select * from t where id > 3 order by id", 0, "SELECT 1997"),
        ("select * from t where id > 3 order by id", 2, "calm"),
        ("update t set f = f where id = 9 returning *", 0, "UPDATE 1"),
    ];
    for setting in [
        "reset all",
        "set datestyle = German; set timezone = 'Asia/Tokyo'; set intervalstyle = iso_8601",
        "set extra_float_digits = -3; set bytea_output = escape",
        "begin; set local timezone = 'America/Lima'",
        "rollback",
    ] {
        set_on_both(&mut world, setting);
        for formats in [&[][..], &[1], &[1, 0, 0, 1, 1, 0, 1, 0]] {
            // In transactions, the two sessions cannot both update the row.
            let count = statements.len() - usize::from(setting.starts_with("begin"));
            for &(sql, limit, expected) in &statements[..count] {
                assert_same_reply(&mut world, &bound_query(sql, formats, limit), expected);
                assert_eq!(asked_for_messages(), Some(true), "{setting}; {sql}");
            }
        }
    }
}

#[test]
fn rows_are_values_if_the_leader_could_not_write_the_same_messages() {
    let mut world = with_styled_values();
    let wide = format!("select {} from t where id = 1", ["id"; 66].join(", "));
    let last_is_binary = Vec::from_iter((0..66).map(|column| u16::from(column == 65)));
    let set_zone = "select set_config('timezone', 'Asia/Tokyo', false), at from t where id = 1";
    for (setting, sql, formats, expected, has_messages) in [
        ("reset all", &*wide, &[1][..], "SELECT 1", true),
        ("reset all", &wide, &last_is_binary, "SELECT 1", false),
        ("set client_encoding = latin1", "select s from t where id = 1", &[], "SELECT 1", false),
        ("set client_encoding = latin1", "select s from t where id = 3", &[], "22P05", false),
        ("reset all", set_zone, &[], "21:00:00+09", false),
    ] {
        set_on_both(&mut world, setting);
        // Only the first execution of `set_config` reports a change.
        for at in [0, FORWARDER] {
            world.exchange(at, CONN, bound_query(sql, formats, 0));
        }
        assert_same_reply(&mut world, &bound_query(sql, formats, 0), expected);
        assert_eq!(asked_for_messages(), Some(has_messages), "{setting}; {sql}");
    }
}

#[test]
fn a_forwarded_read_by_key_waits_for_a_table_lock_only_once() {
    let mut world = with_styled_values();
    let select = "select s from t where id = 1";
    world.expect(FORWARDER, CONN, &[("set lock_timeout = 600", "SET"), (select, "SELECT 1")]);
    world.expect(0, CONN, &[("begin; lock table t", "LOCK TABLE")]);
    world.expect(FORWARDER, CONN, &[(select, "55P03")]);
}

#[test]
fn a_forwarded_read_by_key_is_repeated_if_its_response_is_lost() {
    let mut world = with_styled_values();
    world.nodes[0].drops_outgoing = |body| matches!(body, Body::Response(_));
    assert!(!world.returns(FORWARDER, CONN, "select s from t where id = 1", "SELECT 1"));
    world.nodes[0].drops_outgoing = |_| false;
    world.run(Duration::from_secs(3));
    assert!(world.received(FORWARDER, CONN, "SELECT 1"), "{:?}", world.response(FORWARDER, CONN));
}
