//! Checks that rows that stay encoded give the same writes and errors as rows that `RETURNING`
//! decodes.

use proptest::prelude::*;

use crate::database::TestDb;

const TABLES: [&str; 6] = [
    "id int primary key, n int, s text, d numeric, unique (n, id)",
    "id int primary key, n int references t on delete cascade, s text, d numeric",
    "id int primary key, n int, s text, d numeric(6, 2)",
    "id int, n int not null, s varchar(9), d numeric, primary key (s, id)",
    "id int primary key, n int check (n <> 7), s char(3), d numeric(6, 2) default 1.5",
    "id bigint primary key, n int, s text, d numeric generated always as (100 / n) stored",
];

const STATEMENTS: [&str; 12] = [
    "insert into t (id, n, s) select id, n, s from source",
    "insert into t select id, n, s from source where n > 1",
    "insert into t (id, n, s) select k, 1 + n % 2, 'a' from source",
    "insert into t (id, n, s) select k + 100, 10 / (n - 5), 'b' from source",
    "insert into t select * from t",
    "update t set n = n + 1",
    "update t set n = nullif(n, 2), d = default where id % 3 > 0",
    "update t set s = s || s, n = id",
    "update t set n = (select max(n) from t) - n",
    "update t set id = id + 1",
    "delete from t where id % 4 = 1",
    "delete from t where 10 / (id - 20) > 0",
];

/// Generates SQL literals for the columns `id`, `n` and `s`. Few rows violate a constraint.
fn row() -> impl Strategy<Value = String> {
    let n = prop_oneof![40 => 1..5, 1 => 0..8].prop_map(|n: i32| n.to_string());
    let n = prop_oneof![60 => n, 1 => Just("null".to_owned())];
    let s = prop_oneof![60 => "'[ab ]{0,3}'", 1 => "null", 1 => "'[a-z]{200,300}'"];
    (0..400, n, s).prop_map(|(id, n, s): (i32, _, _)| format!("{id}, {n}, {s}"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn encoded_rows_match_decoded_rows(
        columns in prop::sample::select(&TABLES[..]),
        rows in prop::collection::vec(row(), 1..40),
        statements in prop::collection::vec(prop::sample::select(&STATEMENTS[..]), 1..8),
    ) {
        let mut db = TestDb::new();
        db.run(&format!("create table t ({columns})"));
        db.run("create table source (k int primary key, id int, n int, s text)");
        let values: Vec<_> = rows.iter().enumerate().map(|(k, row)| format!("({k}, {row})")).collect();
        let loaded = db.run(&format!("insert into source values {}", values.join(", ")));
        assert_eq!(loaded, format!("INSERT 0 {}", rows.len()));
        for statement in [STATEMENTS[2]].into_iter().chain(statements) {
            // `execute` also runs each statement in short slices, where few rows are decoded.
            let Ok(encoded) = db.prepare(statement) else { continue };
            let decoded = db.prepare(&format!("{statement} returning 1")).unwrap();
            let [encoded, decoded] =
                [encoded, decoded].map(|plan| db.execute(&plan, &[]).map(|(_, outcome)| outcome));
            assert_eq!(encoded, decoded, "{statement}");
            db.apply(encoded.map(|outcome| outcome.writes).unwrap_or_default());
        }
    }
}
