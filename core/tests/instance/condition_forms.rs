//! Tests of the ways to write a selective condition. Each must use a key, and find the same rows as
//! an evaluation of the condition for every row.

use super::distributed::replica_sets;
use super::golden::Session;

/// The rows span the changes of the clocks in March and November.
const SCHEMA: &str = "
    create table t (
        id int primary key, a int, b int, name varchar(20), state text, score real, address inet,
        day date, wall timestamp, instant timestamptz
    );
    insert into t select g, g % 2, nullif(g, 7), g || '_x', case when g > 1990 then 'new' end,
        g / 10.0, inet '10.0.0.0' + g, date '2024-01-01' + g, at, at
    from generate_series(1, 2000) g, lateral (
        select timestamp '2024-03-05' + g % 2 * interval '238 days' + g * interval '10 min'
    ) s (at);
    create index on t (a, b);
    create index on t (name);
    create index on t (upper(name));
    create index on t (b) where state = 'new';
    create index on t (score);
    create index on t (address);
    create index on t (day desc);
    create index on t (wall);
    create index on t (instant)";
const EXAMINED_MAX: u64 = 200;

fn sessions() -> impl Iterator<Item = Session> {
    [1, 3].into_iter().map(|set_count| {
        let mut session = Session::in_world(replica_sets(set_count));
        for sql in [SCHEMA, "analyze", "set timezone = 'America/New_York'", "select max(id) from t"]
        {
            session.examine(sql);
        }
        session.world.run(std::time::Duration::from_secs(1));
        session
    })
}

/// Checks `condition` with each of the `arguments`, and the examined rows with the first.
fn check(session: &mut Session, condition: &str, arguments: &[&str]) {
    let ids = "array_agg(id order by id)";
    session.examine("deallocate all");
    session.examine(&format!("prepare keyed as select {ids} from t where {condition}"));
    session.examine(&format!("prepare plain as select {ids} filter (where {condition}) from t"));
    for (at, values) in arguments.iter().enumerate() {
        let (found, examined) = session.examine(&format!("execute keyed {values}"));
        let (expected, _) = session.examine(&format!("execute plain {values}"));
        assert_eq!(found, expected, "{condition} {values}");
        assert!(at > 0 || examined < EXAMINED_MAX, "{condition} examines {examined} rows");
    }
}

#[test]
fn conditions_on_constants_use_keys() {
    for mut session in sessions() {
        for condition in [
            "wall between timestamptz '2024-03-10 07:10Z' and timestamptz '2024-03-10 07:40Z'",
            "wall > timestamptz '2024-11-03 04:30Z' and wall < timestamptz '2024-11-03 06:30Z'",
            "instant between timestamp '2024-03-10 02:20' and timestamp '2024-03-10 04:00'",
            "instant = date '2024-03-11' or instant >= date 'infinity'",
            "wall <= date '2024-03-06'",
            "day < timestamp '2024-01-05 12:00' or day = timestamptz '2024-02-01'",
            "score = 5 or score = 0.3 or score <= 0.2 or score > 199.8",
            "name::text = '5_x' or name::text like '77%'",
            "upper(name::text) = '5_X'",
            "not (id > 10 and id < 1990)",
            "not (a <> 1 or b is not null)",
            "(id = 5) = true",
            "case when 1 = 1 then id = 5 else true end",
            r"name like '1!_%' escape '!' or name like '2\_%'",
            r"name ~ '^123?_' or name ~ '^45\d' or name similar to '67%'",
            "name ilike '123_X' or starts_with(name, '99')",
            "address << '10.0.1.0/28' or address <<= '10.0.0.9'",
            "a = 1 and (a, b) > (1, 1980)",
            "(a, b) > (1, 1000) and (a, b) < (1, 1010)",
            "current_user = 'nobody'",
            "exists (select from t where id = -1)",
            "ctid in (select ctid from t where name = '5_x' limit 3)",
        ] {
            check(&mut session, condition, &[""]);
        }
    }
}

#[test]
fn conditions_on_parameters_use_keys_in_their_classes() {
    for mut session in sessions() {
        for (condition, arguments) in [
            ("$1 or id = 5", ["(false)", "(true)", "(null)"]),
            ("not ($1 and id <> 5)", ["(true)", "(null)", "(false)"]),
            ("$1 = '' or name = $1", ["('5_x')", "('')", "('6_x')"]),
            ("id = coalesce($1, id)", ["(5)", "(null)", "(6)"]),
            ("case when $1::int is null then true else id = $1 end", ["(5)", "(null)", "(6)"]),
            ("cardinality($1::int[]) = 0 or id = any ($1)", ["('{5}')", "('{}')", "(null)"]),
            ("state = $1 and b > 0", ["('new')", "('old')", "(null)"]),
            ("a = $1 and (a, b) > ($2, 1980)", ["(1, 1)", "(1, 0)", "(0, 1)"]),
            ("name ~ $1", ["('^123')", "('^12|3')", "('^(?:12)?(3_x)$')"]),
        ] {
            check(&mut session, condition, &arguments);
        }
    }
}

#[test]
fn queries_stop_at_the_rows_that_they_need() {
    for mut session in sessions() {
        session.examine(
            "prepare sorted as select name from t
            order by case when $1 = 'd' then day end, case when $1 = 's' then score end limit 1",
        );
        for (sql, expected) in [
            ("execute sorted ('d')", "1_x"),
            ("execute sorted ('s')", "1_x"),
            ("select max(upper(name)) from t", "9_X"),
            ("select name from t where random() < 2 order by score limit 1", "1_x"),
            (
                "select l.name || r.id from t l full join t r on l.id = r.b + 1 where r.id = 5",
                "6_x5",
            ),
            (
                "select name from t o where id < 3 and b = (select min(b) from t where a = o.a)",
                "2_x",
            ),
            ("select name, 1 / (id - 3) from t order by id limit 2", "2_x"),
        ] {
            let (found, examined) = session.examine(sql);
            assert!(found.contains(expected), "{sql}: {found}");
            assert!(examined < EXAMINED_MAX, "{sql} examines {examined} rows");
        }
    }
}
