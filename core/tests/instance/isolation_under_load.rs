//! Tests of READ COMMITTED with clients that run random, heavily conflicting transactions.

use std::collections::VecDeque;

use basalt_runtime::Rng;

use super::isolation::{Cluster, READ_COMMITTED, SERIALIZABLE, on_both};
use super::*;

const CLIENTS: u64 = 9;
/// The interval at which clients check for a response.
const STEP: Duration = Duration::from_micros(500);
const STEPS: usize = 4_000;

/// A query that returns `<ok>` if the balances add up and the constraints hold.
const AUDIT: &str = "select '<' || case when (select sum(v) from h) = 0 \
    and not exists (select from child c where not exists (select from parent p where p.id = c.p)) \
    and (select count(v) = count(distinct v) from counter) then 'ok' else 'broken' end || '>'";
/// A value from 0 to 3 that takes a while to compute, from rows that change all the time.
const SLOW_CHOICE: &str = "(select abs(sum(v * id)) % 4 + (pg_sleep(0.02) is null)::int from h)";

/// A client and its current transaction.
struct Client {
    at: usize,
    conn: ConnId,
    level: &'static str,
    /// The statements that remain, starting with the one in flight.
    statements: VecDeque<String>,
    increments: bool,
}

impl Client {
    /// Draws a transaction. Most lock rows in ascending order, like pgbench's TPC-B.
    fn begin(&mut self, ids: &[u32], rng: &mut Rng) {
        let (from, to) = (ids[rng.below(2) as usize], ids[2 + rng.below(2) as usize]);
        let (new_id, key, kind) = (rng.below(1 << 30), rng.below(4), rng.below(12));
        let upsert = |key: &str| {
            format!(
                "insert into counter values ({new_id}, {key}, 1) \
                 on conflict (v) do update set n = counter.n + 1"
            )
        };
        let body = match kind {
            0 => vec![upsert(&key.to_string())],
            1 => vec![upsert(&format!("{SLOW_CHOICE} + {}", rng.below(20)))],
            2 => vec![format!("delete from parent where id = {SLOW_CHOICE}")],
            3 => vec![format!("insert into child values ({new_id}, {SLOW_CHOICE})")],
            4 | 5 => vec![
                format!("insert into parent values ({key}) on conflict do nothing"),
                format!("insert into child values ({new_id}, {key})"),
            ],
            6 => vec![AUDIT.to_owned()],
            _ => vec![
                format!("update h set v = v - 1 where id = {from}"),
                format!("select v from h where id = {to}"),
                format!("update h set v = v + 1 where id = {to}"),
            ],
        };
        self.increments = kind < 2;
        self.statements = body.into();
        self.statements.push_front(format!("begin isolation level {}", self.level));
        self.statements.push_back("commit".to_owned());
    }

    /// Processes the response to the statement in flight. Returns whether it committed.
    fn on_response(&mut self, response: &str) -> bool {
        let sql = self.statements.pop_front().unwrap();
        assert!(!response.contains("<broken>"), "{}", self.level);
        if !response.contains("ERROR") {
            return sql == "commit";
        }
        let may_deadlock = !sql.starts_with("update h");
        let is_expected = response.contains("23503")
            || response.contains("40P01") && may_deadlock
            || response.contains("40001") && self.level == SERIALIZABLE;
        assert!(is_expected, "{}: {sql}: {response}", self.level);
        self.statements = ["rollback".to_owned()].into();
        false
    }
}

/// Runs the clients until they have all finished, and returns the number of committed increments.
fn run_clients(cluster: &mut Cluster) -> usize {
    let (world, mut rng) = (&mut cluster.world, Rng::from_u64(1));
    let connect = |number| {
        let (at, conn) = (number as usize % 3, ConnId(10 + number));
        world.connect(at, conn);
        let level = if number < 7 { READ_COMMITTED } else { SERIALIZABLE };
        Client { at, conn, level, statements: VecDeque::new(), increments: false }
    };
    let mut clients: Vec<Client> = (0..CLIENTS).map(connect).collect();
    let mut increments = 0;
    for step in 0..2 * STEPS {
        for client in &mut clients {
            if !client.statements.is_empty() {
                let Some((response, _)) = world.response(client.at, client.conn) else { continue };
                increments += usize::from(client.on_response(&response) && client.increments);
            }
            if client.statements.is_empty() && step < STEPS {
                client.begin(&cluster.ids, &mut rng);
            }
            if let Some(sql) = client.statements.front() {
                world.query(client.at, client.conn, sql);
            }
        }
        if clients.iter().all(|client| client.statements.is_empty()) {
            return increments;
        }
        world.run(STEP);
    }
    panic!("clients are stuck: {:?}", clients.iter().map(|c| &c.statements).collect::<Vec<_>>());
}

#[test]
fn read_committed_loses_nothing_and_never_fails_under_contention() {
    on_both(|cluster| {
        cluster.run(
            "c: insert into h values ($1, 0), ($2, 0), ($3, 0), ($4, 0) => INSERT 0 4
             c: create table counter (id int primary key, v int unique, n int) => CREATE TABLE
             c: create table parent (id int primary key) => CREATE TABLE
             c: create table child (id int primary key, p int references parent on delete cascade) => CREATE",
        );
        let increments = run_clients(cluster);
        assert!(increments > 10, "only {increments} increments committed");
        cluster.run(&format!(
            "c: {AUDIT} => <ok>
             c: select '<' || sum(n) || '>' from counter => <{increments}>"
        ));
    });
}
