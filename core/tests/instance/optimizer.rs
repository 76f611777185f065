//! Tests of plan choice: the rows that statements examine, and the statistics behind the plans.

use super::distributed::replica_sets;
use super::golden::Session;
use super::transaction_budgets::{cost_of, simple_query};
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
    create index on customer (upper(email));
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

    /// Runs `sql` and returns its result and the number of rows and buckets that all instances
    /// examined for it.
    pub(super) fn examine(&mut self, sql: &str) -> (String, u64) {
        let examined = |world: &World| -> u64 {
            let count = |s: &State| {
                let load = s.replicas.shard.as_ref().map(|shard| &shard.load);
                load.map_or(0, |load| load.examined() + load.scanned_buckets())
            };
            (0..world.nodes.len()).map(|at| world.state(at, count)).sum()
        };
        let before = examined(&self.world);
        let result = self.run(sql);
        assert!(!result.starts_with("ERROR"), "{sql}: {result}");
        (result, examined(&self.world) - before)
    }
}

pub(super) fn shop(set_count: usize) -> Session {
    let mut session = Session::in_world(replica_sets(set_count));
    session.expect(SCHEMA, "CREATE INDEX");
    session.add_customers(1, CUSTOMERS);
    session
}

fn selective_queries() -> Vec<String> {
    let text = read_script("selective_queries.sql");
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
fn replica_sets_share_the_rows_of_an_ordered_limit() {
    let mut sessions = [shop(1), shop(3)];
    sessions.iter_mut().for_each(|session| session.expect("analyze", "ANALYZE"));
    for sql in [
        "select * from orders order by id limit 50",
        "select * from orders order by created desc limit 10 offset 300",
        // No replica set has all wanted rows, so each would search to its end.
        "select * from orders where id + 0 <= 30 order by created limit 30",
        "select * from orders where total + 0 > 200 order by id limit 30",
    ] {
        let [one, three] = sessions.each_mut().map(|session| session.examine(sql));
        assert_eq!(one.0, three.0, "{sql}");
        assert!(three.1 <= 2 * one.1, "{sql}: {} and {} rows", one.1, three.1);
    }
}

#[test]
fn replica_sets_stop_a_filtered_limit_when_they_have_enough_rows_together() {
    let mut sessions = [1, 3].map(|count| {
        let mut session = Session::in_world(replica_sets(count));
        let setup = "create table post (id int primary key, tenant int, created int);
            create index on post (created);
            insert into post select g, g % 3, g from generate_series(1, 6000) g";
        session.expect(setup, "INSERT 0");
        session.expect("analyze", "ANALYZE");
        session
    });
    for (tenant, limit) in (0..3).flat_map(|tenant| (10..40).map(move |limit| (tenant, limit))) {
        let sql = format!(
            "select * from post where tenant = {tenant} order by created desc limit {limit}"
        );
        let [one, three] = sessions.each_mut().map(|session| session.examine(&sql));
        assert_eq!(one.0, three.0, "{sql}");
        assert!(
            one.1 <= 5 * limit && three.1 <= 3 * one.1,
            "{sql}: {} and {} rows",
            one.1,
            three.1
        );
    }
}

#[test]
fn a_negated_condition_is_not_expected_to_match_nulls() {
    let mut session = Session::in_world(replica_sets(1));
    let setup = "create table post (id int primary key, removed int);
        insert into post select g, case when g % 200 = 0 then g end
          from generate_series(1, 6000) g";
    session.expect(setup, "INSERT 0");
    session.expect("analyze", "ANALYZE");
    session.expect("explain select * from post where removed <> 200", "rows=29 ");
    session.expect("explain select * from post where removed not in (200, 400)", "rows=28 ");
}

#[test]
fn limit_without_an_order_stops_a_distributed_lookup_join() {
    let mut session = shop(3);
    session.examine("analyze");
    let (_, examined) = session.examine(
        "select o.total from customer c join orders o on o.customer = c.id
        where c.name < 'n000050' limit 1",
    );
    assert!(examined < 20, "{examined} rows");
}

#[test]
fn merged_range_without_a_match_is_not_read_to_its_end() {
    let mut session = shop(1);
    session.expect("create index on orders (status, total)", "CREATE INDEX");
    let (_, examined) = session.examine(
        "select id from orders where status in ('open', 'done') and coalesce(shipped, 0) < 10
        order by total limit 2",
    );
    assert!(examined < 100, "{examined} rows");
}

#[test]
fn index_only_scan_restores_each_of_similar_keys() {
    let mut session = Session::new();
    session.examine(
        "create table t (id int primary key, a text, b int2, c timestamp, d date);
        create index on t (a, b desc, c nulls first, d);
        insert into t select g - 99, nullif(g % 3, 0), nullif(g % 7 - 3, 1),
            timestamp '2000-01-01' + nullif(g % 5 - 2, 1) * interval '1 day', date '1999-10-01' + g
        from generate_series(1, 300) g",
    );
    for columns in ["*", "b", "id, c"] {
        let sql =
            format!("select {columns} from t where a > '' order by a, b desc, c nulls first, d");
        session.examine("set enable_indexonlyscan = off");
        let expected = session.examine(&sql).0;
        session.examine("reset all");
        session.expect(&format!("explain {sql}"), "Index Only Scan");
        assert_eq!(session.examine(&sql).0, expected);
    }
}

#[test]
fn results_do_not_depend_on_the_plan() {
    let (mut expected, queries) = (Vec::new(), selective_queries());
    for set_count in [1, 3] {
        let mut session = shop(set_count);
        for setup in [
            "set enable_indexscan = off; set enable_nestloop = off",
            "reset all; set enable_indexonlyscan = off",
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
fn scan_in_key_order_sees_own_writes_and_records_only_what_it_read() {
    const B: ConnId = ConnId(2);
    let page =
        "select string_agg(id::text, ',') from (select id from product order by id limit 4) p";
    for set_count in [1, 3] {
        let mut session = shop(set_count);
        session.world.connect(0, B);
        session.expect("begin isolation level serializable", "BEGIN");
        session.expect("delete from product where id = 2", "DELETE 1");
        session.expect("insert into product values (0, 'own', 0)", "INSERT 0 1");
        session.expect(page, "0,1,3,4");
        session.world.expect(
            0,
            B,
            &[("insert into product values (5000, 'far', 0)", "INSERT 0 1")],
        );
        session.expect("commit", "COMMIT");

        session.expect("begin isolation level serializable", "BEGIN");
        session.expect(page, "0,1,3,4");
        session.expect("update customer set region = 9 where id = 1", "UPDATE 1");
        session.world.expect(0, B, &[("insert into product values (2, 'near', 0)", "INSERT 0 1")]);
        session.expect("commit", "40001");
    }
}

#[test]
fn large_offset_stops_an_ordered_scan() {
    let mut session = Session::new();
    session.expect("create table t (id int primary key)", "CREATE TABLE");
    for first in (0..300_000).step_by(50_000) {
        let rows = format!("generate_series({first}, {first} + 49999)");
        session.expect(&format!("insert into t select * from {rows}"), "INSERT 0");
    }
    let (result, examined) =
        session.examine("select id from t order by id desc offset 17000 limit 2");
    assert_eq!(result, "id\n282999\n282998\nSELECT 2");
    assert!(examined < 20_000, "{examined} rows");
}

#[test]
fn offset_of_a_third_of_the_rows_is_not_sorted() {
    let mut session = Session::new();
    let setup = "create table t (id int primary key, k int, v int); create index on t (k);
        insert into t select g, -g, g from generate_series(1, 15000) g";
    session.expect(setup, "INSERT 0");
    session.expect("analyze", "ANALYZE");
    let (result, examined) = session.examine("select v from t order by k offset 5500 limit 1");
    assert_eq!(result, "v\n9500\nSELECT 1");
    assert!(examined < 6_000, "{examined} rows");
}

#[test]
fn not_in_without_nulls_looks_up_its_keys() {
    let mut session = shop(1);
    let query =
        "select count(*) from customer where id < 9 and id not in (select orders from item)";
    let (result, examined) = session.examine(query);
    assert_eq!(result, "count\n0\nSELECT 1");
    assert!(examined < 100, "{examined} rows and buckets");
}

#[test]
fn limit_above_a_filter_or_sorted_groups_needs_few_round_trips() {
    let mut session = shop(3);
    session.expect("analyze", "ANALYZE");
    for (sql, round_trips) in [
        ("select id from orders where total % 20 in (1, 2) order by created limit 30", 5.0),
        ("select distinct customer from orders order by 1 limit 100", 3.0),
        ("select customer, sum(total) from orders group by 1 order by 1 limit 100", 3.0),
    ] {
        let cost = cost_of(&mut session.world, 0, vec![simple_query(sql)]);
        println!("{sql}: {cost:?}");
        assert!(cost.round_trips <= round_trips, "{sql}: {cost:?}");
    }
}

#[test]
fn offset_skips_rows_without_fetching_them() {
    let mut session = shop(1);
    session.expect("analyze", "ANALYZE");
    let query = "select total from orders order by created limit 2 offset 100";
    session.expect(query, "101\n102\n");
    assert_eq!(index_usage(&mut session, "orders_created_idx")[1], 2);
    session.expect("begin; delete from orders where id <= 3 or id = 2399", "DELETE 4");
    session.expect("insert into orders (id, created, total) values (9000, 50, 7)", "INSERT 0 1");
    session.expect(query, "103\n104\n");
    session.expect("select id from orders order by id desc limit 2 offset 3", "2397\n2396\n");
    session.expect("select id from orders order by id limit 2 offset 5000", "SELECT 0");
    let ranges = "select id from orders where customer in (3, 4) order by created desc";
    session.expect(&format!("{ranges} limit 2 offset 1"), "7\n6\n");
}

#[test]
fn exists_under_an_alternative_reads_its_table_once() {
    let mut session = shop(1);
    session.expect("analyze", "ANALYZE");
    let (result, examined) = session.examine(
        "select count(*) from customer c
         where region = 9 or exists (select from orders where total = c.id and id > 900)",
    );
    assert!(result.contains("899") && examined < 20_000, "{result} from {examined} rows");
}

#[test]
fn long_query_reads_its_rows_once() {
    let mut session = shop(1);
    session.expect("analyze", "ANALYZE");
    let (_, examined) = session.examine("select count(*) from orders where created > 100");
    // The 2,400 rows are in about 1,700 buckets, and a discarded time slice would add 2,048.
    assert!(examined < 4_500, "{examined} rows and buckets");
}

#[test]
fn query_that_sorts_or_returns_many_rows_of_a_small_table_reads_them_once() {
    let mut session = Session::in_world(replica_sets(1));
    for (table, rows, order) in [("sorted", 900, "order by name"), ("returned", 1_500, "")] {
        let setup = format!(
            "create table {table} (id int primary key, name text) distributed globally;
             insert into {table} select g, md5(g::text) from generate_series(1, {rows}) g"
        );
        session.expect(&setup, "INSERT 0");
        session.expect("analyze", "ANALYZE");
        let (_, examined) = session.examine(&format!("select name from {table} {order}"));
        assert!(examined < rows + 100, "{table}: {examined} rows and buckets");
    }
}

#[test]
fn anti_join_without_an_index_scans_its_inner_table_once() {
    let mut session = shop(1);
    session.expect("analyze", "ANALYZE");
    let query = "select count(*) from customer c where id between 1 and 20
        and not exists (select from item i where i.quantity = c.id)";
    let (_, examined) = session.examine(query);
    assert!(examined < 10_000, "{examined} rows and buckets");
}

#[test]
fn join_with_no_rows_on_one_side_does_not_read_the_other() {
    let query = "select from orders o join customer c on c.region = o.total where c.email = 'none'";
    assert!(shop(1).examine(query).1 < 10);
}

#[test]
fn join_with_no_outer_rows_builds_no_hash_table() {
    let mut session = shop(1);
    session.expect("analyze", "ANALYZE");
    for rest in ["", "limit 1"] {
        let query = format!(
            "select from customer c where id < 90 and name like '%none' and not exists
                (select from item i where i.quantity = c.id) {rest}"
        );
        let (_, examined) = session.examine(&query);
        assert!(examined < 200, "{examined} rows and buckets");
    }
}

#[test]
fn join_that_rejects_many_candidates_follows_the_selective_joins() {
    let mut session = shop(1);
    session.expect("update item set quantity = 1", "UPDATE");
    session.expect("analyze", "ANALYZE");
    let plan = session.run(
        "explain select count(*) from item a join product p on p.id = a.product where p.price < 50
         and exists (select from item b where b.line = a.line and b.quantity <> a.quantity)",
    );
    assert!(plan.lines().find(|line| line.contains("Join")).unwrap().contains("Semi"), "{plan}");
}

#[test]
fn colocated_tables_are_joined_before_rows_move() {
    let mut session = Session::in_world(replica_sets(2));
    for table in ["a", "b", "c", "d"] {
        let create = format!(
            "create table {table} (id int primary key, k int) distributed by (id);
             insert into {table} select g, 2001 - g from generate_series(1, 2000) g"
        );
        session.expect(&create, "INSERT");
    }
    session.expect("analyze", "ANALYZE");
    let plan = session.run(
        "explain select count(*)
         from a join c on c.id = a.k join b on b.id = a.id join d on d.id = c.id",
    );
    assert_eq!(plan.matches("->  Repartition").count(), 1, "{plan}");
}

#[test]
fn index_on_a_predicate_that_cannot_fail_reads_the_rows_once() {
    let mut session = shop(1);
    let [plain, partial] = ["", "where total is not null"]
        .map(|rest| session.examine(&format!("create index on orders (total) {rest}")).1);
    assert!(partial <= plain + 100, "{partial} rows, and {plain} without the predicate");
}

#[test]
fn lists_and_alternatives_imply_that_a_column_is_not_null() {
    let mut session = Session::new();
    let create =
        "create table t (id int primary key, v int); create index on t (v) where v is not null";
    session.expect(create, "CREATE INDEX");
    for (condition, scan) in [
        ("v in (1, 2)", "using t_v_idx"),
        ("v = any ('{1,2}')", "using t_v_idx"),
        ("v = 1 or v = 2", "using t_v_idx"),
        ("v = 1 or v is null", "Seq Scan"),
    ] {
        session.expect(&format!("explain select * from t where {condition}"), scan);
    }
}

#[test]
fn scans_of_tables_and_indexes_are_counted_on_all_replica_sets() {
    let mut session = Session::in_world(replica_sets(2));
    session.expect("create table t (id int primary key, v int, w int)", "CREATE TABLE");
    session.expect("create index used on t (v); create index unused on t (w)", "CREATE INDEX");
    session.expect("insert into t select g, g, g from generate_series(1, 500) g", "INSERT 0 500");
    session.expect("select sum(id) from t", "125250");
    session.expect("select sum(id) from t where v between 1 and 10", "55");
    let table = "select seq_scan > 0, seq_tup_read >= 500, idx_scan > 0 from pg_stat_user_tables
        where relname = 't'";
    session.expect(table, "t | t | t\nSELECT 1");
    let indexes = "select indexrelname, idx_scan > 0, idx_tup_read from pg_stat_user_indexes
        where indexrelname like '%used' order by 1";
    session.expect(indexes, "unused | f | 0\nused | t | 10\n");
}

/// Returns the numbers of entries and of rows that scans of `index` have read.
fn index_usage(session: &mut Session, index: &str) -> [u64; 2] {
    let usage = format!(
        "select idx_tup_read, idx_tup_fetch from pg_stat_user_indexes where indexrelname = '{index}'"
    );
    let result = session.run(&usage);
    let (read, fetched) = result.lines().nth(1).unwrap().split_once(" | ").unwrap();
    [read, fetched].map(|count| count.parse().unwrap())
}

#[test]
fn index_only_scan_fetches_no_rows() {
    let query = "select sum(id) from orders where created between 1 and 20";
    for set_count in [1, 3] {
        let mut session = shop(set_count);
        session.expect(&format!("explain {query}"), "Index Only Scan using orders_created_idx");
        session.expect(query, "210");
        assert_eq!(index_usage(&mut session, "orders_created_idx"), [20, 0]);
        for other in
            ["id from orders where created = 1 for update", "total from orders where created = 1"]
        {
            session.expect(&format!("explain select {other}"), "Index Scan using");
        }
        session.expect("set enable_indexonlyscan = off", "SET");
        session.expect(&format!("explain {query}"), "Index Scan using orders_created_idx");
        session.expect(query, "210");
        assert_eq!(index_usage(&mut session, "orders_created_idx"), [40, 20]);
    }
}

#[test]
fn index_only_scan_restores_included_and_inexact_values() {
    let mut session = Session::new();
    let setup = "
        create table t (
            id int primary key, k int, price numeric(8, 2), code char(4), x float8, y float8,
            note text, free numeric
        );
        create unique index covering on t (k) include (price, code, x, note, free);
        create index descending on t (y desc, price);
        insert into t select g, g, g / 2.0, 'c' || g % 10, g, g, 'n' || g, 1.50
            from generate_series(1, 50) g;
        update t set x = '-0', y = '-0', note = 'new' where id = 2";
    session.expect(setup, "UPDATE 1");
    session.world.run(Duration::from_secs(5));
    for (query, result) in [
        ("price, code || '', code, x, note from t where k = 3", "1.50 | c3 | c3   | 3 | n3"),
        ("x, note from t where k = 2", "-0 | new"),
        ("y, price from t where y = 0", "-0 | 1.00"),
        ("y, price from t where y = 4", "4 | 2.00"),
    ] {
        session.expect(&format!("explain select {query}"), "Index Only Scan");
        session.expect(&format!("select {query}"), result);
    }
    assert_eq!(index_usage(&mut session, "descending"), [2, 1]);
    session.expect("explain select free from t where k = 3", "Index Scan using covering");
    session.expect("insert into t (id, k, note) values (99, 3, 'other')", "23505");
    session.expect("update t set note = 'changed' where k = 3", "UPDATE 1");
    session.expect("select count(*), min(note) from t where k = 3", "1 | changed");
}

#[test]
fn materialized_cte_has_the_size_of_its_query() {
    let mut session = shop(1);
    session.expect("analyze", "ANALYZE");
    let query = "with o as materialized (select * from orders)
                 select count(*) from o join item on item.orders = o.id where quantity = 1";
    let plan = session.run(&format!("explain {query}"));
    let scan = plan.lines().find(|line| line.contains("CTE Scan")).unwrap();
    assert!(scan.contains("rows=2400 "), "{plan}");
}

#[test]
fn index_only_scan_keeps_its_snapshot_and_is_validated() {
    const B: ConnId = ConnId(2);
    disable_replays();
    let query = "select count(*), sum(id) from orders where created between 1 and 20";
    let mut session = shop(1);
    session.world.connect(0, B);
    for (change, before) in [
        ("insert into orders (id, created) values (9000, 5)", "20 | 210"),
        ("update orders set created = 5 where id = 100", "21 | 9210"),
        ("update orders set created = 50 where id = 1", "22 | 9310"),
        ("delete from orders where id = 2", "21 | 9309"),
    ] {
        session.expect("begin isolation level serializable", "BEGIN");
        session.expect(query, before);
        session.expect("update customer set region = 9 where id = 1", "UPDATE 1");
        session.world.expect(0, B, &[(change, " 1")]);
        session.expect(query, before);
        session.expect("commit", "40001");
    }
}

#[test]
fn contradictory_conditions_read_no_rows() {
    let mut session = shop(1);
    for condition in [
        "line = 1 and line = 2",
        "line > 2 and line <= 2",
        "product in (1, 2) and product between 3 and 9",
        "quantity is null and quantity < 5",
    ] {
        let query =
            format!("select from orders o join item i on i.orders = o.id where {condition}");
        assert_eq!(session.examine(&query).1, 0, "{condition}");
    }
    assert!(session.examine("select max(line) from item where line = 1").1 < 20);
}

#[test]
fn indexes_are_compact() {
    let mut session = Session::new();
    session.expect("create table t (id bigint primary key, code int)", "CREATE TABLE");
    session.expect("create index maintained on t (code)", "CREATE INDEX");
    let rows = "select g, g * 7919 % 20000 from generate_series(1, 20000) g";
    session.expect(&format!("insert into t {rows}"), "INSERT 0 20000");
    session.expect("create index built on t (code)", "CREATE INDEX");
    for index in ["maintained", "built"] {
        // An entry of PostgreSQL 15 for a distinct integer takes 22 bytes.
        let is_small = format!("select 'ok=' || (pg_relation_size('{index}') < 22 * 20000)");
        session.expect(&is_small, "ok=true");
    }
    // With deduplication, it takes 7 bytes for a repeated one.
    session.expect("create index repeated on t ((code % 100))", "CREATE INDEX");
    session.expect("select 'ok=' || (pg_relation_size('repeated') < 7 * 20000)", "ok=true");
}

#[test]
fn catalog_lookups_find_the_same_rows_as_scans() {
    let mut session = Session::new();
    session.expect(SCHEMA, "CREATE INDEX");
    session.expect(
        "create schema other; create type pair as (a int, b text); create domain small as int;
        create table other.item (
            id int generated always as identity primary key, p pair default null, s small,
            customer int not null references customer check (customer > 0), c customer
        );
        create view recent as select * from orders; comment on column other.item.p is 'a pair'",
        "COMMENT",
    );
    for sql in [
        "select c.oid, a.attname, t.typname, d.adbin, e.description from pg_class c
            join pg_attribute a on a.attrelid KEY = c.oid join pg_type t on t.oid KEY = a.atttypid
            left join pg_attrdef d on d.adrelid KEY = a.attrelid and d.adnum = a.attnum
            left join pg_description e on e.objoid KEY = c.oid and e.objsubid = a.attnum
            where c.relname NAME in ('item', 'pair', 'item_pkey', 'pg_index') order by 1, 2",
        "select i.relname, k.conname from pg_index x join pg_class i on i.oid KEY = x.indexrelid
            left join pg_constraint k on k.conrelid KEY = x.indrelid
            where x.indrelid KEY = 'other.item'::regclass order by 1, 2",
        "select * from information_schema.columns where table_name NAME = $1 order by 2, 5 \\bind item",
        "select oid from pg_type where typname NAME = any ('{_small,_customer,_int4,recent}') order by 1",
    ] {
        let lookups = sql.replace("KEY", "").replace("NAME", "");
        let scans = sql.replace("KEY", "::int8::oid").replace("NAME", "|| ''");
        let plan = session.run(&format!("explain {lookups}"));
        assert!(plan.contains("Virtual Lookup") && !plan.contains("Virtual Scan"), "{plan}");
        assert!(!session.run(&format!("explain {scans}")).contains("Virtual Lookup on pg_type"));
        let found = session.examine(&lookups).0;
        assert_eq!(found, session.examine(&scans).0, "{sql}");
        assert!(found.lines().count() > 4, "{sql}: {found}");
    }
}

#[test]
fn lookup_join_with_unexpectedly_many_rows_becomes_a_hash_join() {
    for set_count in [1, 3] {
        let mut session = shop(set_count);
        session.expect("analyze", "ANALYZE");
        // Each condition on an expression is expected to leave one row in 200.
        let outer = "(select * from orders where id * 0 = 0 and total * 0 = 0) o";
        for (join, result) in [
            ("join item i on i.product = o.customer and i.line < o.id", "9594"),
            ("left join product p on p.id = o.id and price < 50 where p.id is null", "1800"),
            ("where not exists (select from product p where p.id = o.id)", "1200"),
            (
                "left join (product p join customer c using (id)) on p.id = o.id where c.id is null",
                "1200",
            ),
            ("join (select product, count(*) from item group by 1) i on product = o.id", "1201"),
        ] {
            let query = format!("select count(*) from {outer} {join}");
            session.expect(&query, result);
            let plan = session.run(&format!("explain analyze {query}"));
            assert!(plan.contains("Nested Loop") && !plan.contains("loops=2400"), "{plan}");
            session.expect("set enable_hashjoin = off", "SET");
            session.expect(&query, result);
            session.expect(&format!("explain analyze {query}"), "loops=2400");
            session.expect("reset all", "RESET");
        }
    }
}

#[test]
fn repeated_subplans_build_their_hash_tables_once() {
    let mut session = shop(1);
    session.expect("analyze", "ANALYZE");
    for (query, expected) in [
        (
            "select sum((select p.id from orders o join product p on p.price = o.total
                where o.customer = c.id order by p.id + 0 limit 1)) from customer c where id < 50",
            "2398",
        ),
        (
            "with recursive r (n) as (select 1 union select price + 1 from r join product on price = n)
                select sum(n) from r",
            "5050",
        ),
    ] {
        let (result, examined) = session.examine(query);
        assert!(result.contains(expected) && examined < 5_000, "{result} from {examined} rows");
    }
}

#[test]
fn subquery_without_an_index_reads_its_table_once_and_raises_no_needless_error() {
    for set_count in [1, 3] {
        let mut session = Session::in_world(replica_sets(set_count));
        let setup = "
            create table o (id int primary key, k int8);
            create table i (id int primary key, k int, v int);
            insert into o select g, g from generate_series(1, 200) g union select 0, 9999999999;
            insert into i select g, g, 1 from generate_series(1, 200) g;
            insert into i values (0, -1, 2147483647)";
        session.expect(setup, "INSERT");
        session.expect("analyze", "ANALYZE");
        for (value, sum) in [
            ("case when k < 1000 then exists (select from i where i.k = o.k::int) end", 200),
            ("k > 1000 or exists (select from i where i.k = o.k::int)", 201),
            ("case when k < 1000 then (select count(*) from i where i.k = o.k::int) end", 200),
            ("select sum(v * 2) from i where i.k = o.k", 400),
            ("id = 1 or exists (select from i where i.k + 1 = o.k)", 200),
            ("id = 1 or exists (select from i where i.k = o.k and v % 2 = 0)", 1),
        ] {
            let (result, examined) = session.examine(&format!("select sum(({value})::int) from o"));
            assert_eq!(result, format!("sum\n{sum}\nSELECT 1"), "{value}");
            assert!(examined < 2_000, "{value}: {examined} rows and buckets");
        }
    }
}

#[test]
fn columns_of_one_key_are_not_assumed_to_be_independent() {
    let mut session = Session::new();
    let setup =
        "create table t (id int primary key, city int, zip int); create index on t (city, zip);
        insert into t select g, g % 50, g % 100 from generate_series(1, 5000) g";
    session.expect(setup, "INSERT");
    session.expect("analyze", "ANALYZE");
    session.expect("explain select * from t where city = 7 and zip = 7", "rows=50 ");
}

#[test]
fn explain_analyze_counts_the_rows_that_scans_examine() {
    for set_count in [1, 3] {
        let (mut session, query) = (shop(set_count), "select * from product where price = 7");
        session.expect(&format!("explain analyze {query}"), "Rows Examined: 1200");
        session.expect(&format!("explain (analyze, format json) {query}"), "Buckets Visited");
    }
}

#[test]
fn a_partial_index_does_not_lower_the_estimate_of_a_range_within_its_predicate() {
    let mut session = Session::in_world(replica_sets(1));
    session.expect("create table w (id int primary key, a int)", "CREATE TABLE");
    let rows = "select g, case when g <= 40 then 999 else 1 end from generate_series(1, 2000) g";
    session.expect(&format!("insert into w {rows}"), "INSERT 0");
    let estimate = |session: &mut Session, scan: &str| -> String {
        session.examine("analyze");
        let (plan, _) = session.examine("explain select * from w where a > 995");
        assert!(plan.contains(scan), "{plan}");
        let (_, rest) = plan.split_once("rows=").expect("the plan has an estimate");
        rest.chars().take_while(char::is_ascii_digit).collect()
    };
    let without_index = estimate(&mut session, "Seq Scan");
    session.expect("create index on w (a) where a > 990", "CREATE INDEX");
    assert_eq!(estimate(&mut session, "w_a_idx"), without_index);
}

#[test]
fn explain_has_estimates_qualified_names_and_the_execution_time() {
    let mut session = shop(1);
    session.examine("create table w (id int primary key)");
    session.examine("insert into w select generate_series(1, 12000)");
    session.examine("analyze");
    // This builds the key directory, which adds bytes but no rows.
    session.examine("select max(id) from w");
    session.world.run(Duration::from_secs(1));
    session.expect("explain select * from w", "rows=12000 ");
    session.expect("select reltuples from pg_class where relname = 'w_pkey'", "12000");
    session.expect("explain select distinct status from orders", "rows=2 ");
    session.expect("explain select * from generate_series(1, 10)", "rows=10 ");
    session.expect("explain select from orders a, orders b where a.id + b.id = 0", "a.id + b.id");
    session.expect("explain (analyze, format json) select 1", "Execution Time");
}

#[test]
fn join_keeps_the_whole_groups_that_match_its_few_keys() {
    let mut session = shop(1);
    session.examine("analyze");
    let sum = "select sum(g.ids) from (select total, sum(id) as ids from orders group by 1) g
        join product p on p.id = g.total where p.price = 7";
    let expected = session.examine("select sum(id) from orders where total % 100 = 7").0;
    assert_eq!(session.examine(sum).0, expected);
    session.expect(&format!("explain (analyze, costs off) {sum}"), "HashAggregate (actual rows=9 ");
}

#[test]
fn lookups_through_a_global_index_count_as_its_scans() {
    let mut session = shop(3);
    let [before, _] = index_usage(&mut session, "customer_email_key");
    for id in 1..300 {
        session.examine(&format!("select * from customer where email = 'c{id}'"));
    }
    assert!(index_usage(&mut session, "customer_email_key")[0] > before);
}

#[test]
fn lists_on_several_columns_bound_a_key_if_that_is_cheaper() {
    for set_count in [1, 3] {
        let mut session = Session::in_world(replica_sets(set_count));
        session.examine(
            "create table t (id int primary key, a int, b int);
            create index on t (a, b desc) where id > 0;
            insert into t select g, g % 20, g / 20 from generate_series(1, 4000) g",
        );
        session.examine("analyze");
        let list = |last: u32| format!("any (array(select generate_series(1, {last})))");
        for (second, bound, count, rows_max) in
            [(3, 0, 6, 20), (3, 2, 2, 20), (50_000, 0, 398, 420)]
        {
            let (a, b) = (list(2), list(second));
            let (result, examined) = session.examine(&format!(
                "select count(*) from t where id > 0 and a = {a} and b = {b} and b > {bound}"
            ));
            assert_eq!(result, format!("count\n{count}\nSELECT 1"));
            assert!(examined <= rows_max, "{examined} rows");
        }
    }
}

#[test]
fn join_on_a_composite_foreign_key_has_one_match_per_referencing_row() {
    let mut session = Session::new();
    session.examine(
        "create table parent (a int, b int, primary key (a, b));
        create table child (id int primary key, a int, b int, foreign key (a, b) references parent);
        insert into parent select g / 2, g % 2 from generate_series(1, 2000) g;
        insert into child select g, g, 1 from generate_series(1, 30) g",
    );
    session.examine("analyze");
    let plan = session.run("explain select * from child join parent using (a, b)");
    assert!(plan.lines().nth(1).unwrap().contains("rows=30 "), "{plan}");
}

#[test]
fn every_instance_knows_a_tenant_that_one_replica_set_stores() {
    let mut session = Session::in_world(replica_sets(3));
    session.examine(
        "create table t (tenant int, id int, primary key (tenant, id)) distributed by (tenant)",
    );
    let expect_rows = |world: &mut World, tenant: u32, rows: &str| {
        let query = format!("explain select * from t where tenant in ({tenant}, null)");
        (0..3).for_each(|at| world.expect(at, A, &[(&query, rows)]));
    };
    session.examine("insert into t select 1, generate_series(1, 1500)");
    session.examine("analyze");
    expect_rows(&mut session.world, 1, "rows=1500 ");
    session.examine("insert into t select 2, generate_series(1, 4500)");
    session.world.run(Duration::from_secs(4));
    expect_rows(&mut session.world, 2, "rows=4500 ");
    for at in 0..3 {
        session.world.kill(at);
        session.world.start(at);
        session.world.run(Duration::from_secs(5));
        session.world.connect(at, A);
        expect_rows(&mut session.world, 1, "rows=");
        session.world.run(Duration::from_secs(4));
        expect_rows(&mut session.world, 1, "rows=1500 ");
    }
}

#[test]
fn lost_sample_delays_statistics_only_briefly() {
    let mut session = Session::in_world(replica_sets(3));
    session.examine(
        "create table t (tenant int, id int, primary key (tenant, id)) distributed by (tenant)",
    );
    session.examine("insert into t select 1, generate_series(1, 1500)");
    session.examine("analyze");
    for node in &mut session.world.nodes {
        // The counts of keys, which cover no buckets, still arrive.
        node.drops_outgoing = |body| {
            let Body::Response(response) = body else { return false };
            matches!(&response.kind, message::ResponseKind::Sample(Some(of)) if of.buckets > 0)
        };
    }
    session.examine("insert into t select 2, generate_series(1, 4500)");
    let world = &mut session.world;
    world.run(Duration::from_secs(4));
    world.nodes.iter_mut().for_each(|node| node.drops_outgoing = |_| false);
    world.run(Duration::from_secs(6));
    world.expect(0, A, &[("explain select * from t where tenant in (2, null)", "rows=4500 ")]);
}
