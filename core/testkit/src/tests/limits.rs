//! Tests of the limits that the binder enforces.

use basalt_base::SqlState;
use basalt_base::limits::TARGETS_MAX;

use crate::database::TestDb;

/// Every kind of target list accepts PostgreSQL's maximum number of columns and rejects more.
#[test]
fn results_have_a_bounded_number_of_columns() {
    let mut db = TestDb::new();
    let columns: Vec<String> = (0..800).map(|k| format!("c{k} int")).collect();
    db.run(&format!("CREATE TABLE wide (id int PRIMARY KEY, {})", columns.join(", ")));
    let items = |count: usize| vec!["1"; count].join(", ");
    let stars = "*, ".repeat(2);
    let rest = TARGETS_MAX - 2 * 801;
    for (head, tail, fits) in [
        ("SELECT ".to_owned(), "", TARGETS_MAX),
        ("VALUES (".to_owned(), ")", TARGETS_MAX),
        ("SELECT 1 UNION VALUES (".to_owned(), ")", 0),
        (format!("SELECT {stars}"), " FROM wide", rest),
        (format!("DELETE FROM wide RETURNING {stars}"), "", rest),
    ] {
        for count in [fits, fits + 1, 70_000].into_iter().filter(|count| *count > 1) {
            let planned = db.prepare(&format!("{head}{}{tail}", items(count)));
            let state = planned.map(|_| ()).map_err(|error| error.state);
            let expected = if count <= fits { Ok(()) } else { Err(SqlState::TooManyColumns) };
            assert_eq!(state, expected, "{count} items after {head}");
        }
    }
}

#[test]
fn nested_between_does_not_grow_exponentially() {
    let db = TestDb::new();
    let nest = |inner: String, _| format!("({inner} BETWEEN 0 AND 1)::int");
    let query = |levels| {
        format!("SELECT {} FROM (VALUES (1)) v(x)", (0..levels).fold("x".to_owned(), nest))
    };
    assert!(db.prepare(&query(5)).is_ok());
    let state = db.prepare(&query(18)).map(|_| ()).map_err(|error| error.state);
    assert_eq!(state, Err(SqlState::StatementTooComplex));
}

#[test]
fn chain_of_inlined_ctes_does_not_grow_exponentially() {
    let mut db = TestDb::new();
    let link =
        |n: usize| format!(", c{n} AS NOT MATERIALIZED (SELECT x.a FROM c{0} x, c{0} y)", n - 1);
    let chain: String = (1..=12).map(link).collect();
    let plan = db.run(&format!("EXPLAIN WITH c0 AS (SELECT 1 AS a){chain} SELECT a FROM c12"));
    assert!(plan.contains("CTE") && plan.lines().count() < 1_000, "{plan}");
}
