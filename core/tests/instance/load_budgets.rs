//! The budgets of messages and log entries per transaction for 64 clients of four busy instances,
//! whose turns combine the work of several clients. `tests/bench/counts` measures the same
//! workloads on a real server. `--nocapture` prints the counts.

use basalt_runtime::Rng;

use super::transaction_budgets::last_indexes;
use super::*;

const A: ConnId = ConnId(1);
const SETS: usize = 4;
const CLIENTS: u64 = 64;
const TRANSACTIONS: u32 = 500;
/// The duration of every turn, and of a message and a WAL write.
const TURN: Duration = Duration::from_micros(250);

const SCHEMA: &str = "
    create table branch (id int primary key, balance int default 0);
    create table teller (id int primary key, balance int default 0);
    create table client (id int primary key, balance int default 0);
    create table history (teller int, branch int, client int, delta int);
    create table member (id serial primary key, branch int references branch, email text unique);
    create table stock (tenant int, id int, count int, primary key (tenant, id))
      distributed by (tenant);
    create table sale (tenant int, id bigint, primary key (tenant, id)) distributed by (tenant);
    create function sell(t int, s bigint) returns int language plpgsql as $$
      declare result int;
      begin
        select count into result from stock where tenant = t and id = 1;
        update stock set count = count - 1 where tenant = t and id = 1;
        update stock set count = count + 1 where tenant = t and id = 2;
        insert into sale values (t, s);
        return result;
      end $$;
    create function pay(c int, t int, b int) returns int language plpgsql as $$
      declare result int;
      begin
        update client set balance = balance + 1 where id = c;
        select balance into result from client where id = c;
        update teller set balance = balance + 1 where id = t;
        update branch set balance = balance + 1 where id = b;
        insert into history values (t, b, c, 1);
        return result;
      end $$;
    insert into branch select generate_series(0, 1999);
    insert into teller select generate_series(0, 1999);
    insert into client select generate_series(0, 1999);
    insert into stock select g / 2, 1 + g % 2, 0 from generate_series(0, 3999) g";

/// A statement with its parameters.
type Bound = (&'static str, Vec<u64>);

/// A function that returns the statements of a random transaction.
type Workload = fn(&mut Rng) -> Vec<Bound>;

fn key(rng: &mut Rng) -> u64 {
    rng.below(2_000)
}

fn tpcb(rng: &mut Rng) -> Vec<Bound> {
    let (client, teller, branch) = (key(rng), key(rng), key(rng));
    vec![
        ("begin", vec![]),
        ("update client set balance = balance + 1 where id = $1", vec![client]),
        ("select balance from client where id = $1", vec![client]),
        ("update teller set balance = balance + 1 where id = $1", vec![teller]),
        ("update branch set balance = balance + 1 where id = $1", vec![branch]),
        ("insert into history values ($1, $2, $3, 1)", vec![teller, branch, client]),
        ("commit", vec![]),
    ]
}

fn tpcb_function(rng: &mut Rng) -> Vec<Bound> {
    vec![("select pay($1, $2, $3)", vec![key(rng), key(rng), key(rng)])]
}

fn tenant_function(rng: &mut Rng) -> Vec<Bound> {
    vec![("select sell($1, $2)", vec![key(rng), rng.below(1 << 60)])]
}

fn sign_up(rng: &mut Rng) -> Vec<Bound> {
    vec![("insert into member (branch, email) values ($1, $2)", vec![key(rng), rng.next_u64()])]
}

fn send(world: &mut World, at: usize, conn: ConnId, (sql, params): Bound) {
    let params: Vec<String> = params.iter().map(u64::to_string).collect();
    let params: Vec<Option<&str>> = params.iter().map(|param| Some(param.as_str())).collect();
    let mut request = bytes::BytesMut::new();
    basalt_pgwire::client::extended_query(&mut request, sql, &params);
    world.send(at, conn, request.to_vec());
}

fn clients() -> impl Iterator<Item = (usize, ConnId)> {
    (0..CLIENTS).map(|number| (number as usize % SETS, ConnId(100 + number)))
}

/// Runs `count` transactions of `workload`, and returns the messages and log entries of each.
fn run(world: &mut World, rng: &mut Rng, workload: Workload, count: u32) -> (f64, f64) {
    let (messages, entries) = (world.rpc_messages, last_indexes(world));
    let mut clients: Vec<_> = clients().map(|client| (client, Vec::new().into_iter())).collect();
    let (mut started, mut conflicts, deadline) = (0, 0, world.now + 10_000 * MS);
    while !clients.is_empty() {
        clients.retain_mut(|((at, conn), statements)| {
            if !world.is_ready(*at, *conn) {
                return true;
            }
            if world.received(*at, *conn, "SERROR") {
                assert!(world.received(*at, *conn, "40001"), "{:?}", world.response(*at, *conn));
                (*statements, conflicts) = (vec![("rollback", vec![])].into_iter(), conflicts + 1);
            } else if statements.len() == 0 && started < count {
                (*statements, started) = (workload(rng).into_iter(), started + 1);
            }
            statements.next().map(|next| send(world, *at, *conn, next)).is_some()
        });
        world.run_busy(TURN);
        assert!(world.now < deadline, "only {started} transactions have started");
    }
    // This includes the delivery of the last outcomes.
    world.run(Duration::from_millis(20));
    let commits = f64::from(count - conflicts);
    let entries = (last_indexes(world) - entries) as f64;
    ((world.rpc_messages - messages) as f64 / commits, entries / commits)
}

#[test]
fn transactions_under_load_stay_within_their_budgets() {
    let (mut world, mut rng) = (world::replica_sets(SETS), Rng::from_u64(1));
    for (at, conn) in clients() {
        world.begin_login(at, conn);
    }
    world.expect(0, A, &[(SCHEMA, "INSERT 0 4000")]);
    world.latency = TURN.as_nanos() as u64;
    for node in &mut world.nodes {
        node.write_time = world.latency;
    }
    let budgets: [(&str, Workload, Option<f64>, Option<f64>); 4] = [
        ("a tenant's function", tenant_function, Some(1.6), None),
        ("TPC-B", tpcb, None, Some(2.6)),
        ("TPC-B as a function", tpcb_function, Some(6.0), None),
        ("sign-up", sign_up, Some(6.0), None),
    ];
    for (name, workload, messages_max, entries_max) in budgets {
        // The first transactions teach the instances their plans and routes.
        run(&mut world, &mut rng, workload, 200);
        let (messages, entries) = run(&mut world, &mut rng, workload, TRANSACTIONS);
        println!("{name:20} {messages:4.1} messages {entries:4.1} entries");
        assert!(messages_max.is_none_or(|max| messages <= max), "{name}: {messages} messages");
        assert!(entries_max.is_none_or(|max| entries <= max), "{name}: {entries} entries");
    }
    world.check_stores();
}
