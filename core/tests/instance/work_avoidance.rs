//! Tests of the work that plans avoid: wrong estimates that they recover from, conditions that
//! indexes serve, and rows that nothing needs.

use basalt_expr::index_expression::ExpressionMeter;

use super::distributed::replica_sets;
use super::golden::Session;

/// `k = 7`, `tags @> '{7}'` and `doc @> '{"a": 7}'` each match four rows. Half of the rows have the
/// tag
/// -1, but they all come last in key order.
const NOTES: &str = "
    create table notes (id int primary key, k int, tags int[], doc jsonb);
    create index on notes (k);
    create index on notes using gin (tags);
    create index on notes using gin (doc);
    insert into notes select g, g % 3000, array[g % 3000, -1 - (g <= 6000)::int],
        jsonb_build_object('a', g % 3000, 'b', jsonb_build_array('s' || g % 3000, true))
    from generate_series(1, 12000) g";

/// Creates tables with `setup` on this many replica sets, and samples them.
fn analyzed(set_count: usize, setup: &str) -> Session {
    let mut session = Session::in_world(replica_sets(set_count));
    session.examine(setup);
    session.examine("analyze");
    session
}

/// Checks that `sql` outputs the lines `expected` and examines at most `limit` rows and buckets.
#[track_caller]
fn check(session: &mut Session, sql: &str, expected: &str, limit: u64) {
    let (result, examined) = session.examine(sql);
    let rows = result.lines().skip(1).take(result.lines().count().saturating_sub(2));
    assert_eq!(rows.collect::<Vec<_>>().join(" "), expected, "{sql}");
    if examined > limit {
        let plan = session.run(&format!("explain analyze {sql}"));
        panic!("{sql}\nexamined {examined} rows\n{plan}");
    }
}

#[test]
fn frequencies_of_terms_decide_between_an_inverted_index_and_an_ordered_scan() {
    for set_count in [1, 3] {
        let mut session = analyzed(set_count, NOTES);
        for condition in [
            "tags @> '{7}'",
            "tags && '{7, 5000}'",
            "k = 7 or tags @> '{7}'",
            r#"doc @> '{"a": 7}'"#,
            "doc @? '$.a ? (@ == 7)'",
            r#"doc @@ '$.b[*] == "s7"'"#,
            r#"doc @> any (array['{"a": 7}', '{"a": -1}']::jsonb[])"#,
        ] {
            let sql = format!("select id from notes where {condition} order by id limit 20");
            check(&mut session, &sql, "7 3007 6007 9007", 30);
        }
        session.examine("prepare q as select id from notes where tags @> $1 order by id limit 2");
        check(&mut session, "execute q ('{7}')", "7 3007", 30);
        check(&mut session, "execute q ('{-2}')", "1 2", 100);
    }
}

#[test]
fn gist_index_finds_the_ranges_on_one_side_of_a_bound() {
    let setup = "create table stays (id int primary key, r int4range);
        create index on stays using gist (r);
        insert into stays select g, int4range(g * 7, g * 7 + 5) from generate_series(1, 3000) g";
    for set_count in [1, 3] {
        let mut session = analyzed(set_count, setup);
        for (condition, expected) in [
            ("r << '[20,30)'", "1 2"),
            ("'[20,30)' >> r", "1 2"),
            ("r &< '[20,30)'", "1 2 3"),
            ("'[20,30)' &> r", "1 2"),
            ("r >> '[20980,20990)'", "2999 3000"),
            ("'[20980,20990)' << r", "2999 3000"),
            ("r &> '[20980,20990)'", "2998 2999 3000"),
            ("'[20980,20990)' &< r", "2998 2999 3000"),
            ("r >> '{[1,2),[20980,20990)}'::int4multirange", "2999 3000"),
            ("r && '[20990,)'", "2998 2999 3000"),
            ("r <@ '(,20)'", "1 2"),
            ("r << 'empty'", ""),
        ] {
            let sql = format!("select id from stays where {condition} order by r");
            check(&mut session, &sql, expected, 100);
        }
        session.expect("explain select id from stays where r >> '[20,30)'", "Seq Scan");
    }
}

#[test]
fn small_subquery_under_an_or_is_looked_up() {
    for set_count in [1, 3] {
        let mut session = analyzed(set_count, NOTES);
        session.examine("update notes set k = null where id = 8");
        for (subquery, expected) in [
            ("select k from notes where id in (7, 8, 9, 3009)", "7 9 3007 6007 9007"),
            ("select id from notes where id = 8", "7 8 3007 6007 9007"),
        ] {
            let sql = format!("select id from notes where k = 7 or id in ({subquery}) order by id");
            check(&mut session, &sql, expected, 200);
        }
    }
}

#[test]
fn ordered_scan_that_finds_too_few_rows_gives_way_to_its_alternative() {
    let setup = "create table tasks (id int primary key, state int); create index on tasks (state);
        insert into tasks select g, g / 11701 from generate_series(1, 12000) g";
    for set_count in [1, 3] {
        let mut session = analyzed(set_count, setup);
        let first = "select id from tasks where state > 0 order by id limit 1 offset 1";
        session.expect(&format!("explain {first}"), "in key order");
        session.expect(&format!("explain analyze {first}"), "Switched To: sort of all matches");
        check(&mut session, first, "11702", 3_000);
        check(&mut session, "select min(id) from tasks where state > 0", "11701", 3_000);
        let last = "select id from tasks where state > 0 order by id desc limit 1";
        check(&mut session, last, "12000", 100);
    }
}

#[test]
fn ordered_scan_is_not_chosen_for_a_slight_advantage() {
    // Both plans are expected to cost the same at a limit of about 42.
    let setup = "create table tasks (id int primary key, state int); create index on tasks (state);
        insert into tasks select g, g / 11101 from generate_series(1, 12000) g";
    let mut session = analyzed(1, setup);
    let first =
        |limit| format!("explain select id from tasks where state > 0 order by id limit {limit}");
    session.expect(&first(25), "in key order");
    session.expect(&first(38), "tasks_state_idx");
}

/// Half of the users are in country 0, and have the newest orders. A quarter are in country 1, and
/// have the oldest.
const ORDERS: &str = "
    create table users (id int primary key, country int);
    create table orders (id int primary key, buyer int);
    create index on users (country);
    create index on orders (buyer);
    insert into users select g, case when g > 6000 then 0 when g <= 3000 then 1 else g end
    from generate_series(1, 12000) g;
    insert into orders select g, (g + 1) / 2 from generate_series(1, 24000) g";

fn newest_orders(country: u32) -> String {
    format!(
        "select o.id from orders o join users u on u.id = o.buyer
        where u.country = (select {country}) order by o.id desc limit 2"
    )
}

#[test]
fn sort_that_finds_many_rows_tries_an_ordered_scan() {
    let mut session = analyzed(1, ORDERS);
    session.expect(&format!("explain analyze {}", newest_orders(0)), "Switched To: ordered scan");
    check(&mut session, &newest_orders(0), "24000 23999", 7_000);
    // The attempt fails, and the sort continues.
    session.expect(&format!("explain analyze {}", newest_orders(1)), "Switched To: ordered scan");
    check(&mut session, &newest_orders(1), "6000 5999", 36_000);
    check(&mut session, &newest_orders(4_000), "8000 7999", 10);
}

/// Half of the users belong to tenant 0, and the rest to `modulus / 2` small ones. An average
/// tenant's newest orders are best found by an ordered scan for the first modulus, and by a sort
/// for the second.
#[test]
fn unknown_value_that_is_common_needs_few_rows_of_an_ordered_scan() {
    for (modulus, small_tenant_limit) in [(80, 1_700), (120, 700)] {
        let setup = format!(
            "create table users (id int primary key, tenant int);
            create table orders (id int primary key, buyer int);
            create index on users (tenant); create index on orders (buyer);
            insert into users select g, case when g % 2 = 0 then 0 else g % {modulus} end
            from generate_series(1, 12000) g;
            insert into orders select g, (g + 1) / 2 from generate_series(1, 24000) g"
        );
        let mut session = analyzed(1, &setup);
        for (user, step, limit) in [(2, 2, 300), (1, modulus, small_tenant_limit)] {
            let newest = format!(
                "select o.id from orders o join users u on u.id = o.buyer
                where u.tenant = (select tenant from users where id = {user})
                order by o.id desc limit 20"
            );
            let users = (user..12_001).step_by(step).rev().take(10);
            let ids = users.map(|user: usize| format!("{} {}", 2 * user, 2 * user - 1));
            check(&mut session, &newest, &ids.collect::<Vec<_>>().join(" "), limit);
        }
    }
}

#[test]
fn value_that_the_sample_lacks_is_not_preferred_to_a_selective_key() {
    let setup = "create table tasks (id int primary key, owner int, status text);
        create index on tasks (status); create index on tasks (owner);
        insert into tasks select g, g % 3000, case when g % 20 = 0 then 'open' else 'done' end
        from generate_series(1, 12000) g";
    let mut session = analyzed(1, setup);
    session.examine(
        "insert into tasks select g, g % 3000, 'new' from generate_series(12001, 12900) g",
    );
    check(&mut session, "select id from tasks where status = 'new' and owner = 7", "12007", 10);
    check(&mut session, "select id from tasks where status = 'lost' order by id limit 1", "", 10);
}

#[test]
fn policy_with_a_stable_function_or_a_small_subquery_reads_few_rows() {
    let setup = format!(
        "{NOTES}; create role member; grant select on notes to member;
        create function me() returns int stable language plpgsql as 'begin return 7; end';
        alter table notes enable row level security;
        create policy own on notes using (k = me())"
    );
    let mut session = analyzed(1, &setup);
    let shared = "explain select count(*) from notes n
        where id = 1 or exists (select from notes m where m.id = n.k and m.k = 7)";
    session.expect(shared, "Hash Left Join");
    session.examine("set role member");
    check(&mut session, "select count(*) from notes", "4", 10);
}

#[test]
fn rows_that_nothing_needs_are_not_read() {
    let mut session = analyzed(1, NOTES);
    for (sql, expected) in [
        (
            "select id from notes where ctid = any (array(select ctid from notes where k = 7))
            order by id",
            "7 3007 6007 9007",
        ),
        (
            "with c as materialized (select id from notes order by id)
            update notes set k = k where id = (select id from c limit 1) returning id",
            "1",
        ),
        (
            "select id from notes n where not exists (select from notes m where m.id = -n.k)
            order by id limit 1 for update skip locked",
            "1",
        ),
        ("select id from (select id, (select sum(k) from notes) from notes) n where id = 5", "5"),
    ] {
        check(&mut session, sql, expected, 70);
    }
}

#[test]
fn anti_join_hashes_a_large_table_instead_of_searching_it_for_many_rows() {
    let setup = "create table products (id int primary key);
        create table items (id int primary key, product int); create index on items (product);
        insert into products select generate_series(1, 4000);
        insert into items select g, g % 3900 from generate_series(1, 40000) g";
    let mut session = analyzed(1, setup);
    let unsold = "explain select count(*) from products p
        where not exists (select from items i where i.product = p.id)";
    session.expect(unsold, "Hash Anti Join");
    session.expect(&format!("{unsold} and id < 500"), "Nested Loop Anti Join");
}

#[test]
fn local_claim_reads_only_the_rows_that_it_locks() {
    let mut session = analyzed(1, NOTES);
    for condition in [
        "not exists (select from notes m where m.id = -n.k - 1)",
        "(k is null or k not in (select id from notes where id = 5))",
    ] {
        let sql = format!(
            "select k from notes n where {condition} order by k limit 1 for update skip locked"
        );
        check(&mut session, &sql, "0", 3);
    }
}

#[test]
fn writes_and_locks_do_not_compute_index_expressions_that_they_do_not_need() {
    // The rows are older than the index, so they compute its expression whenever it is read.
    let setup = "create table posts (id int primary key, body text);
        create table likes (id int primary key, n int);
        insert into posts select g, repeat('many words ', 300) from generate_series(1, 20) g;
        insert into likes select g, 0 from generate_series(1, 20) g;
        create index on posts using gin (to_tsvector('english', body))";
    let mut session = analyzed(1, setup);
    let mut computed_rows = |sql: &str| {
        session.examine("begin");
        let meter = ExpressionMeter::start();
        session.examine(sql);
        let rows = meter.rows();
        session.examine("rollback");
        rows
    };
    assert!(computed_rows("update posts set id = -id") > 0, "the meter counts the expression");
    let wasteful = [
        "select id from posts for update",
        "update likes l set n = p.id from posts p where p.id = l.id",
        "delete from likes l using posts p where p.id = l.id returning p.id",
        "delete from posts where id in (select id from likes)",
        "merge into likes l using posts p on p.id = l.id when matched then update set n = p.id",
    ];
    assert_eq!(wasteful.map(computed_rows), [0; 5]);
}

#[test]
fn system_sample_reads_only_its_blocks() {
    let mut session = analyzed(1, NOTES);
    let total = "select sum((select count(*) from notes tablesample system (10) where id > -g))
        between 18000 and 30000 from generate_series(1, 20) g";
    check(&mut session, total, "t", u64::MAX);
    check(&mut session, "select count(*) from notes tablesample system (100)", "12000", u64::MAX);
    let plan = session.run("explain analyze select id from notes tablesample system (0)");
    assert!(plan.contains("actual rows=0") && !plan.contains("Rows Examined"), "{plan}");
}

#[test]
fn range_partitions_are_read_in_turn() {
    let mut setup = "create table log (at int, n int) partition by range (at);".to_owned();
    for start in (0..2_400).step_by(100) {
        let bounds = format!("from ({start}) to ({})", start + 100);
        setup += &format!("create table log_{start} partition of log for values {bounds};");
    }
    setup +=
        "create index on log (at); insert into log select g, g from generate_series(0, 2399) g";
    let mut session = analyzed(1, &setup);
    check(&mut session, "select n from log order by at desc limit 2", "2399 2398", 4);
    check(&mut session, "select n from log order by at limit 2 offset 99", "99 100", 210);
    check(&mut session, "select max(at) - min(at) from log", "2399", 4);
    session.examine("create table rest partition of log default; insert into log values (-1, -1)");
    check(&mut session, "select n from log order by at limit 2", "-1 0", 20);
}

#[test]
fn newest_rows_of_a_join_do_not_hash_the_matches_of_a_common_value() {
    let setup = "create table plan (id int primary key, name text unique);
        create table team (id int primary key, plan_id int);
        create table call (id int primary key, team_id int, at int);
        create index on team (plan_id); create index on call (team_id); create index on call (at);
        insert into plan select g, 'p' || g from generate_series(1, 50) g;
        insert into team select g, case when g % 4 = 0 then 1 else 2 + g % 49 end
            from generate_series(1, 8000) g;
        insert into call select g, 1 + g % 8000, g from generate_series(1, 16000) g";
    let mut session = analyzed(1, setup);
    let newest = |plan: &str| {
        format!(
            "select call.id from call join team on team.id = team_id join plan on plan.id = plan_id
            where plan.name = '{plan}' order by at desc limit 3"
        )
    };
    check(&mut session, &newest("p1"), "15999 15995 15991", 300);
    check(&mut session, &newest("p2"), "15986 15937 15888", 2_000);
}

#[test]
fn write_reads_a_materialized_cte_only_as_far_as_its_volatile_condition_needs() {
    let mut session = analyzed(1, NOTES);
    let take = "with c as materialized (select id from notes order by id)
        delete from notes where id in (select id from c where pg_try_advisory_xact_lock(id) limit 2)
        returning id > 0";
    session.examine("select id from notes order by id limit 1; begin");
    check(&mut session, take, "t t", 100);
    let locked =
        "select array_agg(objid order by objid)::text from pg_locks where locktype = 'advisory'";
    session.expect(locked, "{1,2}");
    check(&mut session, "select min(id) from notes", "3", 100);
}

#[test]
fn cursor_computes_little_more_than_its_fetches_need() {
    let replicated = super::world::cluster_of(1, 2, |_| ());
    let follower = 1 - replicated.leaders(basalt_base::GroupId(1))[0];
    let mut forwarding = Session::on_node(replicated, follower);
    forwarding.examine(
        "create table notes (id int primary key, k int);
        insert into notes select g, g from generate_series(1, 12000) g",
    );
    forwarding.examine("analyze");
    check_first_pages(&mut forwarding);
    check_first_pages(&mut analyzed(1, NOTES));
}

fn check_first_pages(session: &mut Session) {
    session.examine("select id from notes order by id limit 1");
    for query in ["select * from notes order by id", "select id, k + 1 from notes"] {
        session.examine("begin");
        let (_, declared) = session.examine(&format!("declare c cursor for {query}"));
        let (_, fetched) = session.examine("fetch 50 from c");
        assert!(declared + fetched <= 200, "{query}: {declared} + {fetched}");
        session.expect("move 500 in c", "MOVE 500");
        session.expect("move all in c", "MOVE 11450");
        session.examine("commit");
    }
}

#[test]
fn change_of_type_that_keeps_the_values_does_not_rewrite_the_table() {
    let mut session = Session::new();
    let mut change = |old: &str, value: &str, new: &str| {
        session.examine(&format!("create table t (id int primary key, c {old})"));
        session.examine(&format!("create index on t (c); insert into t values (1, '{value}')"));
        let storage = |session: &Session| {
            session.world.state(0, |state| {
                let store = &state.replicas.shard.as_ref().unwrap().store;
                let table = store.tables().find(|table| table.name == "t").unwrap();
                store.newest_write(table.id)
            })
        };
        let before = storage(&session);
        session.examine(&format!("alter table t alter c type {new}"));
        let is_kept = storage(&session) == before;
        let result = session.run("select c from t");
        session.examine("drop table t");
        (is_kept, result.lines().nth(1).unwrap().to_owned())
    };
    for (old, value, new) in [
        ("numeric(10,2)", "1.50", "numeric(14,2)"),
        ("numeric(10,2)", "1.50", "numeric"),
        ("numeric(10,2)", "1.50", "numeric(14,2) using c::numeric(14,2)"),
        ("varchar(5)", "abc", "varchar(9) using c::varchar(9)"),
        ("varchar(5)", "abc", "text using c::text"),
        ("varchar(5)[]", "{abc}", "varchar(9)[]"),
        ("varbit(3)", "101", "varbit(4)"),
        ("timestamp(1)", "2026-01-01 00:00:00.5", "timestamp(3)"),
        ("time", "00:00:00.123456", "time(6)"),
        ("interval hour", "02:00:00", "interval second(1)"),
    ] {
        assert_eq!(change(old, value, new), (true, value.to_owned()), "{old} to {new}");
    }
    for (old, value, new, converted) in [
        ("numeric(10,2)", "1.50", "numeric(14,3)", "1.500"),
        ("numeric", "1.555", "numeric(14,2)", "1.56"),
        ("numeric(10,2)", "1.55", "numeric(14,2) using c::numeric(10,1)", "1.60"),
        ("varchar(5)", "abc", "varchar(9) using c::varchar(2)", "ab"),
        ("char(2)", "a", "char(3)", "a  "),
        ("time", "00:00:00.126", "time(2)", "00:00:00.13"),
        ("interval minute", "02:30:00", "interval hour", "02:00:00"),
    ] {
        assert_eq!(change(old, value, new), (false, converted.to_owned()), "{old} to {new}");
    }
}
