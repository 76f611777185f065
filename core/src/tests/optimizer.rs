//! Tests of plan choice: the rows that statements examine, and the statistics behind the plans.

use basalt_base::golden;

use super::distributed::replica_sets;
use super::golden::Session;
use super::*;

const A: ConnId = ConnId(1);
const SCHEMA: &str = "
    create table customer (id int primary key, email text unique, region int, name text);
    create table product (id int primary key, sku text unique, price int);
    create table orders (
        id int primary key, customer int, status text, created int, total int, shipped int
    );
    create table item (
        orders int, line int, product int, quantity int, primary key (orders, line)
    ) distributed by (orders);
    create index on customer (region);
    create index on customer (name);
    create index on orders (status);
    create index on orders (customer, created);
    create index on orders (created);
    create index on orders (shipped);
    create index on orders (total) where total > 990;
    create index on item (product)";

/// The number of customers before the tables grow.
const CUSTOMERS: u32 = 1_200;

impl Session {
    /// Adds the customers `first..=last`, as many products, and two orders of two items each for
    /// every customer. The rare values occur among the first rows only.
    fn add_customers(&mut self, first: u32, last: u32) {
        let ids = format!("generate_series({first}, {last}) g");
        let orders = format!("generate_series({first} * 2 - 1, {last} * 2) g");
        for rows in [
            format!("customer select g, 'c' || g, g % 4, 'n' || lpad(g::text, 6, '0') from {ids}"),
            format!("product select g, 's' || g, g % 100 from {ids}"),
            format!(
                "orders select g, (g + 1) / 2, case when g <= 10 then 'open' else 'done' end, g,
                    case when g <= 5 then 999 else g % 900 end, case when g > 8 then g end
                from {orders}"
            ),
            format!("item select g, l, (g + l) / 2, l from {orders}, generate_series(1, 2) l"),
        ] {
            self.expect(&format!("insert into {rows}"), "INSERT 0");
        }
    }

    /// Runs `sql` and returns its result and the number of rows that all instances examined for it.
    fn examine(&mut self, sql: &str) -> (String, u64) {
        let examined = |world: &World| -> u64 {
            let count = |s: &State| s.shard.as_ref().map_or(0, |shard| shard.load.examined());
            (0..world.nodes.len()).map(|at| world.state(at, count)).sum()
        };
        let before = examined(&self.world);
        let result = self.run(sql);
        assert!(!result.starts_with("ERROR"), "{sql}: {result}");
        (result, examined(&self.world) - before)
    }
}

fn shop(set_count: usize) -> Session {
    let mut session = Session::in_world(replica_sets(set_count));
    session.expect(SCHEMA, "CREATE INDEX");
    session.add_customers(1, CUSTOMERS);
    session
}

fn selective_queries() -> Vec<String> {
    let text = include_str!("scripts/selective_queries.sql");
    let lines = text.lines().filter(|line| !line.starts_with("--"));
    let text = lines.collect::<Vec<_>>().join("\n");
    text.split_terminator(';').map(|query| query.trim().to_owned()).collect()
}

/// Checks that no query examines noticeably more rows after the tables have grown tenfold. Nothing
/// runs `ANALYZE`.
fn check_growth(set_count: usize) {
    let (mut session, queries) = (shop(set_count), selective_queries());
    let measure = |session: &mut Session| -> Vec<u64> {
        // The first executions ask for statistics.
        queries.iter().for_each(|sql| drop(session.run(sql)));
        session.world.run(Duration::from_secs(3));
        queries.iter().map(|sql| session.examine(sql).1).collect()
    };
    let small = measure(&mut session);
    for step in 1..10 {
        session.add_customers(step * CUSTOMERS + 1, (step + 1) * CUSTOMERS);
    }
    let large = measure(&mut session);
    let mut failures = String::new();
    for ((sql, small), large) in queries.iter().zip(small).zip(large) {
        if large > small + small / 2 + 10 || large > u64::from(CUSTOMERS) / 2 {
            let plan = session.run(&format!("explain analyze {sql}"));
            failures += &format!("{sql}\nexamined {small} rows, then {large}\n{plan}\n\n");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn selective_queries_examine_no_more_rows_in_larger_tables() {
    check_growth(1);
}

#[test]
fn selective_queries_examine_no_more_rows_in_larger_tables_on_three_replica_sets() {
    check_growth(3);
}

#[test]
fn results_do_not_depend_on_the_plan() {
    let (mut expected, queries) = (Vec::new(), selective_queries());
    for set_count in [1, 3] {
        let mut session = shop(set_count);
        for setup in [
            "set enable_indexscan = off; set enable_nestloop = off",
            "reset all",
            "analyze",
            "set enable_seqscan = off; set enable_hashjoin = off",
        ] {
            session.examine(setup);
            for (at, sql) in queries.iter().enumerate() {
                let mut rows: Vec<String> =
                    session.examine(sql).0.lines().map(From::from).collect();
                if !sql.rsplit(')').next().unwrap().contains("order by") {
                    rows.sort();
                }
                if at == expected.len() {
                    expected.push(rows.clone());
                }
                assert_eq!(rows, expected[at], "{sql} after {setup} on {set_count} replica sets");
            }
        }
    }
}

#[test]
fn prepared_statement_follows_the_data_and_its_parameters() {
    let mut session = shop(1);
    let query = "select count(*) from orders where status = $1 and created > $2";
    session.expect(&format!("prepare q (text, int) as {query}"), "PREPARE");
    let (rare_status, few_recent) = ("execute q ('open', 0)", "execute q ('done', 2390)");
    session.world.run(Duration::from_secs(2));
    for sql in [rare_status, few_recent, rare_status] {
        let (_, examined) = session.examine(sql);
        assert!(examined <= 20, "{sql}: {examined} rows");
    }
    // The table keeps its size, but the rare value becomes the common one.
    session.expect("update orders set status = 'open' where id > 20", "UPDATE 2380");
    session.world.run(Duration::from_secs(62));
    for sql in ["execute q ('done', 0)", "execute q ('open', 2390)"] {
        let (_, examined) = session.examine(sql);
        assert!(examined <= 20, "{sql}: {examined} rows");
    }
}

#[test]
fn analyze_estimates_the_whole_cluster_on_every_instance() {
    let mut session = shop(3);
    session.expect("analyze orders", "ANALYZE");
    let query = "select 'ok=' || (reltuples between 2000 and 2800) from pg_class
        where relname = 'orders'";
    for at in 0..3 {
        session.world.expect(at, A, &[(query, "ok=true")]);
    }
}

#[test]
fn statistics_script() {
    let mut session = Session::new();
    let script = include_str!("scripts/analyze.txt");
    golden::check("analyze.txt", script, |statement| session.run(statement));
}
