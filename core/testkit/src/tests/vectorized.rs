//! Checks that vectorized aggregation and joins return the same results as row-at-a-time execution.

use proptest::prelude::*;

use crate::database::TestDb;

/// A no-op clause that disables vectorization, because it contains a volatile function.
const FORCE_ROW_MODE: &str = "having count(*) filter (where random() < 0) = 0";

const COLUMNS: &str =
    "id int primary key, i int, b bigint, n numeric, f float8, s text, c char(3), k bool, d date";

/// Generates SQL literals for all columns after `id`.
fn row() -> impl Strategy<Value = String> {
    let one_of = |values: &'static [&'static str]| prop::sample::select(values);
    (
        one_of(&["null", "0", "1", "2", "3", "-1", "2147483647"]),
        one_of(&["null", "0", "1", "2", "70000", "9223372036854775807", "-9223372036854775808"]),
        one_of(&["null", "0", "1.5", "1.50", "-2.25", "3", "12345678901234567890.5", "'NaN'"]),
        one_of(&["null", "0", "-0.0", "0.1", "1e300", "1e308", "-1e308", "'inf'"]),
        one_of(&[
            "null",
            "''",
            "'a'",
            "'ab'",
            "'a '",
            "'seven..'",
            "'eight...'",
            "'longer than that'",
        ]),
        one_of(&["null", "''", "'a'", "'ab'", "'a b'"]),
        one_of(&["null", "true", "false"]),
        one_of(&["null", "'2024-01-31'", "'1999-12-31'"]),
    )
        .prop_map(|(i, b, n, f, s, c, k, d)| format!("{i}, {b}, {n}, {f}, {s}, {c}, {k}, {d}"))
}

fn rows() -> impl Strategy<Value = Vec<String>> {
    prop::collection::vec(row(), 0..40)
}

fn database(t: &[String], u: &[String]) -> TestDb {
    let mut db = TestDb::new();
    db.scan_rows = 16;
    for (table, rows) in [("t", t), ("u", u)] {
        db.run(&format!("create table {table} ({COLUMNS})"));
        let rows = rows.iter().enumerate().map(|(id, row)| format!("({id}, {row})"));
        let rows = rows.collect::<Vec<_>>().join(", ");
        if !rows.is_empty() {
            let inserted = db.run(&format!("insert into {table} values {rows}"));
            assert!(inserted.starts_with("INSERT"), "{inserted}");
        }
    }
    db
}

/// Asserts that a query has the same result with and without vectorization. The query must be able
/// to take a trailing HAVING clause.
fn check(db: &mut TestDb, query: &str) {
    let by_rows = db.run(&format!("{query} {FORCE_ROW_MODE}"));
    assert_eq!(db.run(query), by_rows, "{query}");
}

/// Checks a vectorized join in which one side scans an empty key range and so produces no batch at
/// all, not even an empty one.
#[test]
fn join_with_empty_side() {
    let mut db = database(&["1, 1, 1, 1, 'a', 'a', true, null".into()], &[]);
    for nothing in ["where id = 3000000000", "where id < 0", ""] {
        let join = format!("join (select * from u {nothing}) v on t.i = v.i");
        check(&mut db, &format!("select count(*), max(v.s), sum(v.n) from t left {join}"));
        check(&mut db, &format!("select count(*), max(v.s) from t {join}"));
    }
    assert_eq!(db.run("select count(*) from t left join u on t.i = u.i"), "count\n1\nSELECT 1");
}

const AGGREGATES: &[&str] = &[
    "count(*)",
    "count(t.s)",
    "sum(t.i)",
    "avg(t.i)",
    "min(t.i)",
    "max(t.i)",
    "sum(t.b)",
    "min(t.b)",
    "sum(t.n)",
    "avg(t.n)",
    "max(t.n)",
    "sum(t.f)",
    "avg(t.f)",
    "min(t.f)",
    "max(t.f)",
    "min(t.s)",
    "max(t.c)",
    "max(t.d)",
    "bool_or(t.k)",
    "stddev(t.i)",
    "string_agg(t.s, ',')",
    "sum(t.i + 1)",
    "sum(t.i * t.b)",
    "sum(t.n * t.i)",
    "sum(t.f * 2)",
    "count(*) filter (where t.i > 1)",
    "sum(t.f) filter (where t.k)",
    "max(t.i) filter (where t.n > 1 or t.s = 'a')",
];

const KEYS: &[&str] = &["t.i", "t.b", "t.n", "t.f", "t.s", "t.c", "t.k", "t.d", "t.i / 2"];

fn some(of: &'static [&'static str], most: usize) -> impl Strategy<Value = Vec<&'static str>> {
    prop::collection::vec(prop::sample::select(of), 1..=most)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn table_aggregation_matches_row_mode(rows in rows(), aggregates in some(AGGREGATES, 4), keys in some(KEYS, 3)) {
        let mut db = database(&rows, &[]);
        let (aggregates, keys) = (aggregates.join(", "), keys.join(", "));
        check(&mut db, &format!("select {aggregates} from t"));
        check(&mut db, &format!("select {keys}, {aggregates} from t group by {keys}"));
    }

    #[test]
    fn join_aggregation_matches_row_mode(
        t in rows(), u in rows(), aggregates in some(AGGREGATES, 3), keys in some(KEYS, 2),
        kind in prop::sample::select(vec!["join", "left join", "right join", "full join"]),
        on in prop::sample::select(vec![
            "t.id = u.id",
            "t.id = u.i",
            "t.i = u.b",
            "t.b = u.b",
            "t.n = u.n",
            "t.f = u.f",
            "t.s = u.s",
            "t.c = u.c",
            "t.i = u.i and t.s = u.s",
            "t.i = u.i and t.id < u.id",
            "t.k = u.k and 6 / t.i > u.i",
        ]),
    ) {
        let mut db = database(&t, &u);
        let (aggregates, keys) = (aggregates.join(", "), keys.join(", "));
        let from = format!("from t {kind} u on {on}");
        // The `string_agg` also checks the order of the joined rows.
        check(&mut db, &format!("select string_agg(t.id || '-' || u.id, ' '), {aggregates} {from}"));
        check(&mut db, &format!("select {keys}, {aggregates}, max(u.s), sum(u.n) {from} group by {keys}"));
        check(&mut db, &format!("select v.i, count(*) {from} join t v on v.id = u.i group by v.i"));
    }

    #[test]
    fn pipelines_match_row_mode(
        t in rows(), u in rows(), aggregates in some(AGGREGATES, 3), keys in some(KEYS, 2),
        source in prop::sample::select(vec![
            "(select * from t union all select * from u where k) t",
            "(select * from c where i > 0 or s = 'a' union all select * from c) t",
            "(select id, i + 1 as i, b, coalesce(n, 2.5) as n, f, coalesce(s, 'x') as s, c, k,
                null::date as d from c where c = 'a') t join c on c.id = t.id",
            "(select id, 6 / i as i, b, n, f, 'a'::text as s, c, k, d from t union all select * from u) t
                left join u on u.s = t.s",
            "t where exists (select from u where u.i = t.i)",
            "t where not exists (select from u where u.s = t.s)",
            "t where exists (select from u where u.k = t.k and u.b > t.b)",
            "t where not exists (select from u where u.b = t.i and u.c = t.c and u.id <> t.id)",
        ]),
    ) {
        let mut db = database(&t, &u);
        let (aggregates, keys) = (aggregates.join(", "), keys.join(", "));
        let select = "with c as materialized (select * from t) select";
        check(&mut db, &format!("{select} string_agg(t.id::text, ' '), {aggregates} from {source}"));
        check(&mut db, &format!("{select} {keys}, {aggregates} from {source} group by cube ({keys})"));
    }

    #[test]
    fn top_n_sort_matches_full_sort(
        t in rows(), u in rows(), key in prop::sample::select(KEYS), count in 1..20_usize,
        order in prop::sample::select(vec!["", "desc", "nulls first", "desc nulls last"]),
    ) {
        let mut db = database(&t, &u);
        let rows = "(select * from t union all select * from u) t";
        let query = format!("select id, {key}, s from {rows} order by 2 {order}, 1");
        // Only a limit directly above a sort makes it a top-N sort.
        let all = db.run(&format!("select * from ({query} offset 0) t limit {count}"));
        prop_assert_eq!(db.run(&format!("{query} limit {count}")), all);
    }
}
