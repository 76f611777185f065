//! The budgets of ordinary transactions on three replica sets: messages, sequential round trips and
//! log entries. `--nocapture` prints the counts.

use super::distributed::replica_sets;
use super::*;

const A: ConnId = ConnId(1);
const TRANSACTIONS: u32 = 150;

const SCHEMA: &str = "
    create table branch (id int primary key, balance bigint default 0);
    create table teller (id int primary key, balance bigint default 0);
    create table client (id int primary key, balance bigint default 0);
    create table history (teller int, branch int, client int, delta int);
    create table team (id int primary key);
    create table member (id serial primary key, team int references team, email text unique);
    create table post (id serial primary key, team int references team initially deferred);
    create table note (id int primary key, author int);
    create index on note (author);
    create table item (id int primary key);
    create table item_log (item int);
    create function log_item() returns trigger language plpgsql as
      'begin insert into item_log values (new.id); return new; end';
    create trigger log_item after insert on item for each row execute function log_item();
    create function pay(c int, t int, b int) returns bigint language plpgsql as $$
      declare result bigint;
      begin
        update client set balance = balance + 1 where id = c returning balance into result;
        update teller set balance = balance + 1 where id = t;
        update branch set balance = balance + 1 where id = b;
        insert into history values (t, b, c, 1);
        return result;
      end $$;
    insert into branch select generate_series(0, 29);
    insert into teller select generate_series(0, 299);
    insert into client select generate_series(0, 2999);
    insert into team select generate_series(0, 299);
    insert into note select g, g / 3 from generate_series(0, 2999) g";

/// A function that returns the statements of the transaction with the given number.
type Workload = fn(u32) -> Vec<String>;

fn tpcb(n: u32) -> Vec<String> {
    let (client, teller, branch) = (n * 19 % 3000, n * 7 % 300, n * 11 % 30);
    vec![
        "begin".into(),
        format!("update client set balance = balance + 1 where id = {client}"),
        format!("select balance from client where id = {client}"),
        format!("update teller set balance = balance + 1 where id = {teller}"),
        format!("update branch set balance = balance + 1 where id = {branch}"),
        format!("insert into history values ({teller}, {branch}, {client}, 1)"),
        "commit".into(),
    ]
}

fn tpcb_function(n: u32) -> Vec<String> {
    vec![format!("select pay({}, {}, {})", n * 19 % 3000, n * 7 % 300, n * 11 % 30)]
}

fn sign_up(n: u32) -> Vec<String> {
    vec![format!("insert into member (team, email) values ({}, 'm{n}')", n * 7 % 300)]
}

fn sign_up_in_a_block(n: u32) -> Vec<String> {
    ["begin".into()].into_iter().chain(sign_up(n + 500)).chain(["commit".into()]).collect()
}

/// Inserts a row whose foreign key is deferred, as all keys of a Django application are.
fn deferred_key(n: u32) -> Vec<String> {
    let insert = format!("insert into post (team) values ({}) returning id", n * 7 % 300);
    vec!["begin".into(), insert, "commit".into()]
}

fn audited_insert(n: u32) -> Vec<String> {
    vec![format!("insert into item values ({n})")]
}

fn index_read(n: u32) -> Vec<String> {
    vec![format!("select * from note where author = {}", n * 7 % 1000)]
}

fn ten_reads(n: u32) -> Vec<String> {
    let read = |k| format!("select * from note where id = {}", (n * 10 + k) * 7 % 3000);
    ["begin".into()].into_iter().chain((0..10).map(read)).chain(["commit".into()]).collect()
}

/// The average cost of a transaction.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    pub messages: f64,
    pub round_trips: f64,
    pub entries: f64,
}

/// Returns the total cost of `requests`, each of which is sent to node `at` when the previous
/// one has been answered. None may fail.
pub(super) fn cost_of(world: &mut World, at: usize, requests: Vec<Vec<u8>>) -> Cost {
    for node in &mut world.nodes {
        // Only messages take time then, so the latency counts the sequential ones.
        node.write_time = 0;
    }
    world.rpc_messages = 0;
    let (entries_before, mut latency) = (last_indexes(world), 0);
    for request in requests {
        latency += world.exchange(at, A, request);
        assert!(!world.received(at, A, "SERROR"), "{:?}", world.response(at, A));
    }
    world.run(Duration::from_millis(20));
    Cost {
        messages: world.rpc_messages as f64,
        round_trips: latency as f64 / (2 * MS) as f64,
        entries: (last_indexes(world) - entries_before) as f64,
    }
}

/// Returns the sum of the last log indexes of all replicas of replica sets.
pub(super) fn last_indexes(world: &World) -> u64 {
    let last = |state: &State| state.replicas.shard.as_ref().unwrap().group.last_index().0;
    (0..world.nodes.len()).map(|at| world.state(at, last)).sum()
}

pub(super) fn simple_query(sql: &str) -> Vec<u8> {
    [b"Q", &(sql.len() as u32 + 5).to_be_bytes()[..], sql.as_bytes(), b"\0"].concat()
}

/// Returns and prints the average cost of `workload` for clients of the nodes `coordinators`.
fn measure(world: &mut World, coordinators: &[usize], name: &str, workload: Workload) -> Cost {
    let mut totals = [0.0; 3];
    for at in coordinators.iter().copied() {
        let requests = |numbers: std::ops::Range<u32>| {
            let first = at as u32 * 1_000;
            numbers.flat_map(|n| workload(first + n)).map(|sql| simple_query(&sql)).collect()
        };
        // The first transactions learn the other leaders' positions.
        cost_of(world, at, requests(0..10));
        let cost = cost_of(world, at, requests(10..10 + TRANSACTIONS));
        totals =
            [totals[0] + cost.messages, totals[1] + cost.round_trips, totals[2] + cost.entries];
    }
    let count = f64::from(TRANSACTIONS) * coordinators.len() as f64;
    let [messages, round_trips, entries] = totals.map(|total| total / count);
    println!(
        "{name:28} {messages:5.1} messages {round_trips:4.1} round trips {entries:4.1} entries"
    );
    Cost { messages, round_trips, entries }
}

fn cluster(placement: &str) -> World {
    let mut world = replica_sets(3);
    let set = format!("alter system set default_placement = {placement}");
    world.expect(
        0,
        A,
        &[("drop table account", "DROP"), (&set, "ALTER"), (SCHEMA, "INSERT 0 3000")],
    );
    world
}

#[test]
fn sharded_transactions_stay_within_their_budgets() {
    let mut world = cluster("sharded");
    let budgets: [(&str, Workload, [f64; 3]); 6] = [
        ("sharded TPC-B", tpcb, [12.0, 4.8, 4.5]),
        ("sharded TPC-B as a function", tpcb_function, [5.0, 1.2, 4.5]),
        ("sharded sign-up", sign_up, [6.0, 1.8, 4.5]),
        ("sharded sign-up in a block", sign_up_in_a_block, [13.5, 5.2, 3.5]),
        ("sharded index read", index_read, [4.5, 1.3, 0.1]),
        ("sharded ten reads", ten_reads, [17.0, 7.5, 0.1]),
    ];
    for (name, workload, budget) in budgets {
        // The cost depends on the coordinator, because only one of them leads the sequence.
        let cost = measure(&mut world, &[0, 1, 2], name, workload);
        let spent = [cost.messages, cost.round_trips, cost.entries];
        assert!(spent.into_iter().zip(budget).all(|(spent, max)| spent <= max), "{name}: {cost:?}");
    }
}

#[test]
fn a_home_needs_no_message_at_its_leader_and_two_per_statement_elsewhere() {
    let mut world = cluster("home");
    // Each workload is listed with the number of its statements and commits that need the leader.
    let workloads: [(&str, Workload, f64); 7] = [
        ("TPC-B", tpcb, 6.0),
        ("TPC-B as a function", tpcb_function, 1.0),
        ("sign-up", sign_up, 1.0),
        ("deferred key", deferred_key, 2.0),
        ("audited insert", audited_insert, 1.0),
        ("index read", index_read, 1.0),
        ("ten reads", ten_reads, 10.0),
    ];
    for (name, workload, requests) in workloads {
        let cost = measure(&mut world, &[0], &format!("home: {name}"), workload);
        assert!(cost.messages < 0.1 && cost.entries < 1.1, "{name}: {cost:?}");
        let cost = measure(&mut world, &[1], &format!("away: {name}"), workload);
        assert!(cost.messages < 2.0 * requests + 0.1, "{name}: {cost:?}");
        assert!(cost.round_trips < requests + 0.1 && cost.entries < 1.1, "{name}: {cost:?}");
    }
}

#[test]
fn a_sharded_table_does_not_slow_down_the_rest_of_a_home() {
    let mut world = cluster("home");
    world.expect(
        0,
        A,
        &[("create table event (id int primary key) distributed by (id)", "CREATE")],
    );
    let cost = measure(&mut world, &[1], "away: sign-up beside a sharded table", sign_up);
    assert!(cost.messages < 2.1 && cost.round_trips < 1.1, "{cost:?}");
    let explain = format!("explain {}", sign_up(0)[0]);
    world.expect(0, A, &[(&explain, "Round Trips: 0")]);
    world.expect(1, A, &[(&explain, "Round Trips: 1 (execute)")]);
}

#[test]
fn a_deferred_violation_skips_no_sequence_value() {
    for (placement, at) in [("home", 0), ("home", 1), ("sharded", 1)] {
        let many = "insert into post (team) select g / 3000 * 400 from generate_series(1, 3000) g";
        cluster(placement).expect(
            at,
            A,
            &[
                ("begin; insert into post (team) values (300) returning 'id ' || id", "id 1"),
                ("insert into team values (300); commit", "COMMIT"),
                ("begin", "BEGIN"),
                (many, "INSERT 0 3000"),
                ("select 'last ' || max(id) from post", "last 3001"),
                ("commit", "23503"),
                ("begin; set constraints all immediate", "SET CONSTRAINTS"),
                ("update post set team = 400 where id = 1", "23503"),
            ],
        );
    }
}

#[test]
fn explain_predicts_the_round_trips_of_a_small_write() {
    let mut world = cluster("sharded");
    for sql in [
        "insert into client (id) values (-1), (-2), (-3), (-4), (-5), (-6), (-7), (-8)",
        "delete from client where id in (1, 2, 3, 4, 5, 6, 7, 8)",
    ] {
        world.expect(0, A, &[(&format!("explain {sql}"), "at least 2 (read, prepare)")]);
        let cost = cost_of(&mut world, 0, vec![simple_query(sql)]);
        assert!((1.9..2.5).contains(&cost.round_trips), "{sql}: {cost:?}");
    }
}

/// Runs TPC-B on one branch, with 16 clients in the data center of the leader.
#[test]
fn a_hot_row_commits_several_times_per_round_trip_between_data_centers() {
    const ROUND_TRIP: u64 = 20 * MS;
    const ROUND_TRIPS: u64 = 25;
    let (mut world, _) = super::transactions::three_clients(true);
    let leader = (0..3).find(|at| world.state(*at, State::is_shard_leader)).unwrap();
    let mut clients: Vec<_> = (10..26).map(|id| (ConnId(id), Vec::new().into_iter())).collect();
    clients.iter().for_each(|(conn, _)| world.connect(leader, *conn));
    world.expect(leader, clients[0].0, &[(SCHEMA, "INSERT 0 3000")]);
    world.latency = ROUND_TRIP / 2;
    let (end, mut started, mut commits) = (world.now + ROUND_TRIPS * ROUND_TRIP, 0, 0);
    while world.now < end {
        for (conn, statements) in &mut clients {
            if !world.is_ready(leader, *conn) {
                continue;
            }
            commits += u64::from(world.received(leader, *conn, "COMMIT"));
            if statements.len() == 0 {
                started += 1;
                // These transactions all use branch 0 and its ten tellers.
                *statements = tpcb(30 * started).into_iter();
            }
            world.query(leader, *conn, &statements.next().unwrap());
        }
        // This is the round-trip time between a client and the leader.
        world.run(Duration::from_micros(250));
    }
    println!("{commits} commits in {ROUND_TRIPS} round trips");
    assert!(commits >= 4 * ROUND_TRIPS);
}
