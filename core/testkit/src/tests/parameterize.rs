//! Checks that replacing constants with parameters does not change a result.

use proptest::prelude::*;

use crate::database::TestDb;

fn condition() -> impl Strategy<Value = String> {
    let operand = prop::sample::select(
        &[
            "a",
            "b",
            "c",
            "s",
            "a + 1",
            "b - 2",
            "5",
            "1",
            "0",
            "-1",
            "2 + 3",
            "length(s)",
            "'5'",
            "' 3'",
            "(a)",
            "a % 3",
        ][..],
    );
    let operator = prop::sample::select(&["=", "<", ">", "<>", "<=", "=-", "!=", "/"][..]);
    let string = prop::sample::select(&["''", "'x'", "'it''s'", "'s'", "' 7 '"][..]);
    let text = prop::sample::select(&["s =", "s <", "s <>", "s <= s AND s >"][..]);
    // One column for each type that a string literal can be inferred to have.
    let column = prop::sample::select(&["f", "v", "w", "x", "d", "p", "z", "u", "j"][..]);
    let value = prop::sample::select(
        &[
            "'t'",
            "'ab '",
            "'abcd'",
            "' off'",
            "'2024-02-29'",
            "'2024-02-29 23:59:59.6'",
            "'2024-02-29 23:59:59.6+02'",
            "'5.5'",
            "'infinity'",
            "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'",
        ][..],
    );
    let comparison = prop::sample::select(&["=", "<", ">=", "<>"][..]);
    let leaf = prop_oneof![
        (column, comparison, value).prop_map(|(c, o, v)| format!("{c} {o} {v}")),
        (text, string.clone()).prop_map(|(left, right)| format!("{left} {right}")),
        (string.clone(), string).prop_map(|(a, b)| format!("s IN ({a}, {b}, s)")),
        (operand.clone(), operator, operand.clone()).prop_map(|(l, o, r)| format!("{l} {o} {r}")),
        (operand.clone(), operand.clone()).prop_map(|(l, r)| format!("{l} IN ({r}, 3)")),
        (operand.clone(), any::<bool>(), operand.clone(), operand).prop_map(|(l, not, f, t)| {
            format!("{l} {}BETWEEN {f} AND {t}", if not { "NOT " } else { "" })
        }),
    ];
    leaf.prop_recursive(3, 8, 2, |inner| {
        (inner.clone(), prop::sample::select(&["AND", "OR", "AND NOT"][..]), inner)
            .prop_map(|(l, o, r)| format!("({l}) {o} {r}"))
    })
}

fn db() -> TestDb {
    let mut db = TestDb::new();
    db.run(
        "create table t (a int primary key, b bigint, c numeric, s text, f boolean, v varchar(3), w char(4), \
         x double precision, d date, p timestamp(0), z timestamptz, u uuid, j json)",
    );
    db.run("insert into t values (0, 5, 1, 'x'), (1, -1, 5, 'yyyyy'), (5, null, 2.5, '')");
    let day = "2024-02-29 23:59:59.6";
    let uuid = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    db.run(&format!(
        "insert into t values (3, 3, 3, 's', 't', 'ab ', 'ab', 5.5, '{day}', '{day}', '{day}', '{uuid}', '5')"
    ));
    db
}

proptest! {
    /// Checks that replacing the literals of a random condition with parameters does not change a
    /// query's result. [`TestDb`] runs both forms and compares them.
    #[test]
    fn parameterization_preserves_results(condition in condition()) {
        let mut db = db();
        db.run(&format!("SELECT a, b FROM t WHERE {condition}"));
        db.run(&format!("UPDATE t SET b = b + 1 WHERE {condition}"));
    }
}
