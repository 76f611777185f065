//! Tests of statements that run as fragments on several replica sets, and of the streams that carry
//! their rows.

use std::cell::Cell;

use basalt_base::BucketId;

use super::distributed::replica_sets;
use super::golden::Session;
use super::rebalance::start_migration;
use super::*;
use basalt_core::message::{Response, ResponseKind};

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

thread_local! {
    /// The number and total size of the requests and responses that were sent.
    static TRAFFIC: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
    /// The number of batches that pass before one is dropped.
    static BATCHES_TO_PASS: Cell<usize> = const { Cell::new(0) };
}

fn count_traffic(body: &Body) -> bool {
    if matches!(body, Body::Request(_) | Body::Response(_)) {
        let mut bytes = Vec::new();
        Msg::new(0, body.clone()).encode(&mut bytes);
        TRAFFIC.set((TRAFFIC.get().0 + 1, TRAFFIC.get().1 + bytes.len()));
    }
    false
}

fn drop_one_batch(body: &Body) -> bool {
    matches!(body, Body::Response(Response { kind: ResponseKind::Batch(_), .. }))
        && BATCHES_TO_PASS.replace(BATCHES_TO_PASS.get().wrapping_sub(1)) == 0
}

/// Runs `sql` on the first instance, and returns the number and size of all RPC messages.
fn traffic(world: &mut World, sql: &str, expected: &str) -> (usize, usize) {
    world.nodes.iter_mut().for_each(|node| node.drops_outgoing = count_traffic);
    TRAFFIC.take();
    world.expect(0, A, &[(sql, expected)]);
    TRAFFIC.take()
}

/// Returns three replica sets that take no samples for the optimizer, which would add to the
/// traffic.
fn without_sampling() -> World {
    let world = replica_sets(3);
    for node in &world.nodes {
        node.instance.as_ref().unwrap().state().borrow_mut().analyze.stop_refreshing();
    }
    world
}

/// Makes spools use blocks of a few hundred bytes, and temporary files after a few of them.
fn shrink_spools(world: &World) {
    for node in &world.nodes {
        node.instance.as_ref().unwrap().state().borrow_mut().env.config.limits.spill_from = 20_000;
    }
}

fn assert_nothing_held(world: &World) {
    for at in 0..world.nodes.len() {
        let held = world.usage(at);
        assert_eq!((held.streams, held.requests, held.serving), (0, 0, 0), "instance {at}");
        // An open transaction keeps its read set.
        let allowed = held.transactions * 100;
        assert!(held.statement_bytes <= allowed, "instance {at}: {}", held.statement_bytes);
    }
}

const ORDERS: &str = "create table orders (account int8, n int, amount int, note text, \
        primary key (account, n)) distributed by (account); \
    insert into orders select a, n, a % 7, repeat('x', 100) \
        from generate_series(1, 1000) a, generate_series(1, 3) n";

#[test]
fn colocated_statements_move_no_rows() {
    let mut world = without_sampling();
    world.expect(0, A, &[(ORDERS, "INSERT 0 3000")]);
    let join = "select owner, sum(amount) from account join orders on account = id group by 1";
    // Each of the two other replica sets gets the fragment, a validation and the end.
    let (messages, bytes) = traffic(&mut world, join, "SELECT 10");
    assert!(messages <= 12 && bytes < 2_000, "{messages} messages, {bytes} bytes");
    for (sql, tag) in [
        ("update orders set amount = balance from account where account = id", "UPDATE 3000"),
        ("insert into orders select account, -n, amount, note from orders", "INSERT 0 3000"),
        ("delete from orders where n < 0", "DELETE 3000"),
    ] {
        // Four of the messages close the gates of a commit that may be large.
        let (messages, bytes) = traffic(&mut world, sql, tag);
        assert!(messages <= 26 && bytes < 3_000, "{sql}: {messages} messages, {bytes} bytes");
    }
    let (_, bytes) = traffic(&mut world, "select amount from orders", "SELECT 3000");
    assert!(bytes < 20_000, "only one column should be sent: {bytes} bytes");
    assert_nothing_held(&world);
    world.check_stores();
}

#[test]
fn index_join_from_a_global_table_runs_at_the_owners() {
    let mut world = without_sampling();
    let tables = "create table site (id int primary key, name text) distributed globally; \
        create table sale (site int, n int, item int, note text, primary key (site, n)); \
        create table stock (site int, item int, price int, primary key (site, item)); \
        insert into site select g, repeat('s', 50) from generate_series(1, 12) g; \
        insert into stock select s, i, 2 from generate_series(1, 12) s, generate_series(0, 99) i; \
        insert into sale select s, n, n % 100, repeat('x', 5000) \
            from generate_series(1, 12) s, generate_series(1, 100) n";
    world.expect(0, A, &[(tables, "INSERT 0 1200")]);
    let sales = "from site join sale on sale.site = id";
    for from in [sales.to_owned(), format!("{sales} join stock using (site, item)")] {
        let join = format!("select 'n', count(*) {from} where name <> ''");
        world.expect(0, A, &[(&format!("explain analyze {join}"), "Index Cond: (site = $1)")]);
        let (_, bytes) = traffic(&mut world, &join, "n1200");
        assert!(bytes < 4_000, "{join}: {bytes} bytes");
    }
}

#[test]
fn nested_subqueries_read_a_small_table_once() {
    let mut world = replica_sets(3);
    let table = "create table t (id int primary key, k int); \
        insert into t select g, g % 3 from generate_series(1, 8) g";
    world.expect(0, A, &[(table, "INSERT 0 8")]);
    let nested = "select 'n', sum((select max((select count(*) + a.id + b.id \
        from t c full join t d on c.k = d.id)) from t b)) from t a";
    let (messages, _) = traffic(&mut world, nested, "n212");
    assert!(messages <= 20, "{messages} messages");
}

const TABLES: &str = "create table a (id int primary key, k int, v text); \
    create table b (id int8, n int, k int, primary key (id, n)) distributed by (id); \
    create table g (k int primary key, name text) distributed globally; \
    create table child (id int references a on delete cascade, n int, k int references g, \
        primary key (id, n)) distributed by (id); \
    create table keyless (k int, v text); \
    insert into a select i, nullif(i % 13, 0), 'v' || i % 5 from generate_series(1, 150) i; \
    insert into b select i / 2 + 40, i % 2, nullif(i % 17, 3) from generate_series(1, 300) i; \
    insert into g select i, 'g' || i % 3 from generate_series(5, 20) i";

/// Returns queries with every combination of join type and location of the inputs.
fn join_queries() -> Vec<String> {
    let mut queries = Vec::new();
    for (left, right, condition) in [
        ("a", "b", "l.id = r.id"),
        ("a", "b", "l.k = r.id - 40"),
        ("a", "b", "l.id = r.k"),
        ("a", "b", "l.k = r.k and l.id < r.id - 150"),
        ("a", "g", "l.k = r.k"),
        ("g", "b", "l.k = r.k"),
        ("(select * from a where id in (1, 50))", "b", "l.k = r.k"),
        ("(select * from a order by id limit 9)", "b", "l.id + 40 = r.id"),
    ] {
        for kind in ["inner", "left", "right", "full"] {
            queries.push(format!(
                "select count(*), count(l.k), sum(l.k), sum(r.k) \
                 from {left} l {kind} join {right} r on {condition}"
            ));
        }
        for test in ["exists", "not exists"] {
            let subquery = format!("select from {right} r where {condition}");
            queries
                .push(format!("select count(*), sum(k) from {left} l where {test} ({subquery})"));
        }
    }
    queries
}

const STATEMENTS: &[&str] = &[
    "select count(*) from a where k not in (select k from b where k > 9)",
    "select count(*) from a where k not in (select k from b)",
    "select v, count(distinct k), avg(k), string_agg(id::text, ',' order by id) from a group by v order by v",
    "select count(distinct k), count(distinct id) from b",
    "select distinct k, n from b order by 1, 2",
    "select sum(r * id) from (select id, rank() over (partition by k order by id) r from b) x",
    "select id, (select max(k) from b where b.id = a.id) from a order by 2 nulls last, 1 limit 5",
    "select k from a except select k from b order by 1",
    "select count(*) from a join b on a.k = 1 / (b.n - b.n) where false or a.id < 0",
    "select sum(1 / (k - 5)) from a",
    "set timezone = 'Asia/Tokyo'",
    "select min(to_timestamp(id)::text), bool_and(v <> current_user) from a",
    "select id, json_agg(to_timestamp(k) order by n) from b group by id order by id",
    "select to_jsonb(a), json_build_object('k', k), array_to_json(array[k]) from a order by id",
    "begin",
    "insert into child select id, 0, 5 from a",
    "insert into child select id - 40, n + 1, 6 from b where id > 40",
    "update a set v = name from g where g.k = a.k",
    "with gone as (delete from a where k = 2 returning id) select sum(id) from gone",
    "delete from a using b where b.id = a.id and b.k = 1",
    "select v, count(*) from a join child using (id) group by 1 order by 1",
    "savepoint s",
    "insert into child select id, 7, 99 from a where id % 200 = 1",
    "rollback to s",
    "insert into b select id + 189, 0, 0 from a where id % 200 = 1",
    "rollback to s",
    "insert into b select id, 0, k from a on conflict (id, n) do update set k = excluded.k + b.k",
    "insert into keyless select k, v from a",
    "update keyless set k = k + 1 where v = 'g0'",
    "update a set id = id + 1000 where id not in (select id from child)",
    "update b set k = -k where id % 1000 = 77 and n = 1 returning *",
    "commit",
    "select (select sum(id * k) from a), (select sum(id * k) from b), sum(k) from keyless",
];

#[test]
fn three_replica_sets_return_what_one_does() {
    let world = replica_sets(3);
    shrink_spools(&world);
    let (mut one, mut three) = (Session::new(), Session::in_world(world));
    let statements = STATEMENTS.iter().map(|sql| (*sql).to_owned());
    for sql in [TABLES.to_owned()].into_iter().chain(join_queries()).chain(statements) {
        let expected = one.run(&sql);
        assert!(!expected.starts_with("ERROR 42") && !expected.contains("25P02"), "{expected}");
        assert_eq!(three.run(&sql), expected, "{sql}");
    }
}

const REPARTITIONED: &str = "select 'n', count(*), sum(length(note)) from account a full join orders o on a.id = o.account + 1";

#[test]
fn statement_survives_a_lost_batch_until_it_has_sent_rows() {
    let mut world = replica_sets(3);
    world.expect(0, A, &[(ORDERS, "INSERT 0 3000")]);
    shrink_spools(&world);
    world.nodes[1].drops_outgoing = drop_one_batch;
    for (sql, expected) in [
        (REPARTITIONED, "n3001300000"),
        ("select account, n from orders", "SELECT 3000"),
        // The client has already received some of these rows.
        ("select * from orders", "C40001"),
    ] {
        BATCHES_TO_PASS.set(2);
        world.query(0, A, sql);
        world.run(Duration::from_secs(15));
        assert!(BATCHES_TO_PASS.get() > 2, "no batch was dropped");
        assert!(world.received(0, A, expected), "{:?}", world.response(0, A));
        assert_nothing_held(&world);
    }
}

#[test]
fn streams_end_with_their_statement() {
    let mut world = replica_sets(3);
    world.expect(0, A, &[(ORDERS, "INSERT 0 3000"), ("begin", "BEGIN")]);
    shrink_spools(&world);
    let stops_early =
        "select note from orders where pg_backend_pid() > amount + 0 * nextval('s') limit 1";
    world.expect(0, A, &[("create sequence s", "CREATE"), (stops_early, "SELECT 1")]);
    assert_nothing_held(&world);
    world.expect(0, A, &[("commit", "COMMIT")]);
    world.connect(0, B);
    world.query(0, A, "select note, pg_sleep(1) from orders");
    world.run(Duration::from_millis(500));
    assert!((0..3).all(|at| world.usage(at).streams == 1));
    let cancel =
        "select pg_cancel_backend(pid) from pg_stat_activity where query like 'select note%'";
    world.expect(0, B, &[(cancel, "SELECT 1")]);
    assert!(world.received(0, A, "57014"), "{:?}", world.response(0, A));
    assert_nothing_held(&world);
}

#[test]
fn repartitioned_join_is_right_while_buckets_move() {
    let mut world = replica_sets(3);
    let pause = "alter system set governor_move_buckets = false";
    world.expect(0, A, &[(ORDERS, "INSERT 0 3000"), (pause, "ALTER SYSTEM")]);
    for delay in [0, 2, 4, 7] {
        let owned = |bucket: &BucketId| world.state(1, |s| s.replicas.owns(*bucket));
        let buckets = (1..=3000).map(BucketId).filter(owned).take(50).collect();
        start_migration(&world, 1, buckets, GroupId(3));
        world.run(Duration::from_millis(delay));
        world.query(0, A, REPARTITIONED);
        world.run(Duration::from_secs(3));
        assert!(world.received(0, A, "n3001300000"), "{:?}", world.response(0, A));
    }
    assert_nothing_held(&world);
}

#[test]
fn forwarded_result_is_streamed_through_temporary_files() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    world.connect(other, A);
    world.expect(
        other,
        A,
        &[(ORDERS.replace(" distributed by (account)", "").as_str(), "INSERT 0 3000")],
    );
    shrink_spools(&world);
    (0..3).for_each(|at| world.state(at, |s| s.memory.budgets.instance.set_limit(4 << 20)));
    let large = "select repeat(note, 30) from orders";
    world.nodes[leader].drops_outgoing = drop_one_batch;
    BATCHES_TO_PASS.set(3);
    world.query(other, A, large);
    world.run(Duration::from_secs(25));
    assert!(BATCHES_TO_PASS.get() > 3, "no batch was dropped");
    assert!(world.received(other, A, "SELECT 3000"), "{:?}", world.response(other, A));
    assert!(world.nodes[other].output[&A].0.len() / 3000 == 3011, "each row should come once");
    let cursor =
        "begin; declare c scroll cursor for select account, n, note from orders order by 1, 2";
    world.expect(
        other,
        A,
        &[(cursor, "DECLARE"), ("fetch last c", "10003"), ("fetch absolute 1500 c", "5003")],
    );
    world.expect(
        other,
        A,
        &[("commit", "COMMIT"), ("delete from orders returning *", "DELETE 3000")],
    );
    assert_nothing_held(&world);
}
