//! Tests of statements in which one expression, or the text itself, takes many turns.

use basalt_runtime::WorkKind;

use super::*;

const LONG: ConnId = ConnId(7);
const SHORT: ConnId = ConnId(8);
/// The longest turn that the cost meter may report, in nanoseconds.
const TURN_NS_MAX: u64 = 30 * MS;

/// Runs `test` on one replica set and on three, with two sessions. A turn takes 1 ms.
fn on_one_and_three_replica_sets(test: impl Fn(&mut World)) {
    for count in [1, 3] {
        let mut world = distributed::replica_sets(count);
        world.connect(0, LONG);
        world.connect(0, SHORT);
        world.turn_time = MS;
        test(&mut world);
        world.run(Duration::from_millis(100));
        for at in 0..count {
            assert_eq!(world.state(at, |state| state.query.stacks.in_use()), 0);
        }
    }
}

/// Runs `sql` to its end, and asserts that it returns `expected`, that it takes several turns, and
/// that none of them is long. Returns the cost of the longest turn, in nanoseconds.
fn expect_in_slices(world: &mut World, sql: &str, expected: &str) -> u64 {
    let mut longest_ns = 0;
    let (mut busy_turns, name) = (0, &sql[..sql.len().min(100)]);
    world.nodes.iter_mut().flat_map(|node| &mut node.instance).for_each(|instance| {
        instance.take_work();
    });
    world.query(0, LONG, sql);
    while !world.is_ready(0, LONG) {
        world.step();
        for instance in world.nodes.iter_mut().flat_map(|node| &mut node.instance) {
            let work = instance.take_work();
            assert!(work.cost_ns() <= TURN_NS_MAX, "{name}: {work:?}");
            longest_ns = longest_ns.max(work.cost_ns());
            busy_turns += usize::from(work.units(WorkKind::Evaluate) >= 100_000);
        }
    }
    let (response, _) = world.response(0, LONG).unwrap();
    assert!(response.contains(expected), "{name}: {response}");
    assert!(busy_turns > 1, "{name} ran in one turn");
    longest_ns
}

/// Returns an expression that parses a JSON array of 200,000 + `extra` elements, and counts them.
fn costly(extra: &str) -> String {
    format!("jsonb_array_length(('[' || repeat('1,', 199999 + {extra}) || '1]')::jsonb)")
}

#[test]
fn a_costly_expression_yields_wherever_it_is_evaluated() {
    on_one_and_three_replica_sets(|world| {
        let (constant, of_row) = (costly("0"), costly("id"));
        let setup = format!(
            "create table one (id int primary key); insert into one values (1);
             create function f(id int) returns int language plpgsql
                 as $$ begin return {of_row}; end $$"
        );
        world.expect(0, LONG, &[(&setup, "CREATE FUNCTION")]);
        for (sql, expected) in [
            (format!("select 'n' || {constant}"), "n200000"),
            (format!("select 'n' || {of_row} from account where id = 2"), "n200002"),
            (format!("update account set balance = {of_row} where id = 3"), "UPDATE 1"),
            (format!("select 'n' || sum({of_row}) from account where id < 3"), "n400003"),
            (format!("select 'n' || id from one where {of_row} = 200001"), "n1"),
            (format!("do $$ begin raise notice 'n%', {constant}; end $$"), "n200000"),
            ("select 'n' || f(id) from account where id = 4".into(), "n200004"),
            (format!("alter table one alter id type bigint using {of_row}"), "ALTER TABLE"),
        ] {
            expect_in_slices(world, &sql, expected);
        }
        world.expect(0, SHORT, &[("select 'n' || balance from account where id = 3", "n200003")]);
    });
}

#[test]
fn large_trees_are_freed_in_slices_however_their_statement_ends() {
    let mut world = distributed::replica_sets(1);
    world.connect(0, LONG);
    world.turn_time = MS;
    let document = |end| format!("select ('[' || repeat('[1],', 200000) || '{end}')::jsonb -> 7");
    let rows = vec![format!("({}1)", "1,".repeat(99)); 1_200].join(",");
    let has_garbage = |world: &World| world.state(0, |state| !state.env.garbage.is_empty());
    for (sql, expected) in [
        (document("1]"), "[1]"),
        (document("1"), "22P02"),
        (format!("values {rows}; syntax error"), "42601"),
        (format!("set statement_timeout = 8; {}", document("1]")), "57014"),
    ] {
        world.query(0, LONG, &sql);
        let (mut turns, end) = (0, world.now + 1_000 * MS);
        while !world.is_ready(0, LONG) || has_garbage(&world) {
            assert!(world.now < end, "{expected}: the garbage remains");
            world.step();
            turns += usize::from(has_garbage(&world));
        }
        assert!(world.received(0, LONG, expected), "{:?}", world.response(0, LONG));
        assert!(turns > 1, "{expected}: the tree was freed in {turns} further turns");
    }
}

#[test]
fn the_sort_of_an_ordered_aggregate_yields_within_ten_milliseconds() {
    on_one_and_three_replica_sets(|world| {
        let sql = "select 'n' || cardinality(array_agg(g order by g * 7919 % 10007))
                   from generate_series(1, 40000) g";
        let longest_ns = expect_in_slices(world, sql, "n40000");
        assert!(longest_ns <= 10 * MS, "a turn took {longest_ns} ns");
    });
}

/// Returns a query that joins `account` with itself, in a star of this many `tables`.
fn star_join(tables: usize) -> String {
    let join = |at| format!(" join account t{at} on t{at}.id = t.id + 0 * {at}");
    let joins: String = (1..tables).map(join).collect();
    format!("select 'n' || count(*) from account t{joins} where t.id = 1")
}

#[test]
fn a_prepared_statement_is_planned_again_in_slices() {
    let mut world = distributed::replica_sets(1);
    world.connect(0, LONG);
    world.turn_time = MS;
    let prepare = format!("prepare q as {}", star_join(50));
    world.expect(0, LONG, &[(&prepare, "PREPARE")]);
    world.expect(0, LONG, &[("set enable_hashjoin = off", "SET")]);
    let longest_ns = expect_in_slices(&mut world, "execute q", "n1");
    assert!(longest_ns <= 10 * MS, "a turn took {longest_ns} ns");
}

#[test]
fn a_large_system_view_is_computed_in_slices() {
    on_one_and_three_replica_sets(|world| {
        let columns = Vec::from_iter((0..500).map(|at| format!("c{at} int"))).join(", ");
        let create = format!(
            "create table wide ({columns}); do $$ begin for n in 1..39 loop
             execute format('create table wide%s (like wide)', n); end loop; end $$"
        );
        world.expect(0, LONG, &[(&create, "DO")]);
        let count = "select 'n' || count(*) from information_schema.columns";
        for value in ["'c7'", "(select 'c' || min(id) from account)"] {
            expect_in_slices(world, &format!("{count} where column_name = {value}"), "n40");
        }
    });
}

#[test]
fn a_lookup_in_a_system_view_computes_no_rows_of_other_tables() {
    let mut world = distributed::replica_sets(1);
    world.connect(0, LONG);
    world.expect(0, LONG, &[("create table t (id int primary key, k int)", "CREATE TABLE")]);
    let costs = |world: &mut World| {
        [
            ("information_schema.columns where table_name = 't'", "n2"),
            ("pg_class where relname = 't'", "n1"),
            ("pg_class where oid = 't'::regclass", "n1"),
            ("pg_attribute where attrelid = 't'::regclass and attnum > 0", "n2"),
            ("pg_index where indrelid = 't'::regclass", "n1"),
            ("pg_type where typname = 't'", "n1"),
            // No lookup serves this condition, which shows that the cost is measured.
            ("pg_class where relname || '' = 't'", "n1"),
        ]
        .map(|(rows, expected)| {
            world.nodes[0].instance.as_mut().unwrap().take_work();
            world.expect(0, LONG, &[(&format!("select 'n' || count(*) from {rows}"), expected)]);
            let work = world.nodes[0].instance.as_mut().unwrap().take_work();
            (rows, work.units(WorkKind::Evaluate))
        })
    };
    let few = costs(&mut world);
    let many = "do $$ begin for n in 1..300 loop execute format('create table t%s (like t)', n);
                end loop; end $$";
    world.expect(0, LONG, &[(many, "DO")]);
    for ((rows, before), (_, after)) in few.into_iter().zip(costs(&mut world)) {
        let has_grown = after > before + 300 * 100;
        assert_eq!(has_grown, rows.contains("||"), "{rows}: {before} steps, and then {after}");
    }
}

#[test]
fn a_write_that_has_yielded_does_not_lose_a_concurrent_update() {
    on_one_and_three_replica_sets(|world| {
        let sql = format!("update account set balance = balance + {} where id = 3", costly("id"));
        world.query(0, LONG, &sql);
        world.run(Duration::from_millis(1));
        world.expect(
            0,
            SHORT,
            &[("update account set balance = balance + 1000 where id = 3", "UPDATE 1")],
        );
        assert!(world.received(0, LONG, "UPDATE 1"), "{:?}", world.response(0, LONG));
        world.expect(0, SHORT, &[("select 'n' || balance from account where id = 3", "n201103")]);
    });
}

#[test]
fn a_timeout_ends_a_call_that_would_take_hours() {
    on_one_and_three_replica_sets(|world| {
        let like = "repeat('a', 1000000 + id) like '%' || repeat('a_', 20000) || 'b%'";
        let in_block = format!("do $$ declare id int = 1; begin if {like} then end if; end $$");
        let statements = [
            ("set statement_timeout = 6", "SET"),
            (&format!("select count(*) from account where {like}"), "57014"),
            (&format!("update account set balance = 0 where id = 1 and {like}"), "57014"),
            (&in_block, "57014"),
            ("select 'n' || sum(balance) from account where id = 1", "n100"),
        ];
        world.expect(0, LONG, &statements);
    });
}

/// Returns an `INSERT` of `count` accounts from the ID `first`, whose text has semicolons.
fn long_insert(first: usize, count: usize) -> String {
    let rows: Vec<String> =
        (first..first + count).map(|id| format!("({id}, 'a; {id}', 1)")).collect();
    format!("insert into account values {}", rows.join(", "))
}

#[test]
fn a_long_text_is_planned_in_slices() {
    on_one_and_three_replica_sets(|world| {
        let list: Vec<String> = (0..20_000).map(|id| (-id).to_string()).collect();
        let list =
            format!("select 'n' || count(*) from account where id in (7, {})", list.join(", "));
        let dynamic = format!("do $$ begin execute $x${}$x$; end $$", long_insert(20_000, 5_000));
        for (sql, expected) in [
            (long_insert(10_000, 5_000), "INSERT 0 5000"),
            (dynamic, "DO"),
            (list, "n1"),
            (format!("delete from account; {} oops", long_insert(30_000, 8_000)), "42601"),
        ] {
            expect_in_slices(world, &sql, expected);
        }
        world.expect(0, SHORT, &[("select 'n' || count(*) from account", "n11000")]);
    });
}

#[test]
fn a_short_text_over_many_columns_is_planned_in_slices() {
    let mut world = distributed::replica_sets(1);
    world.connect(0, LONG);
    let columns: Vec<String> = (0..1_000).map(|n| format!("c{n} int")).collect();
    let create = format!("create table wide (id int primary key, {})", columns.join(", "));
    let from = |count: usize| (0..count).map(|n| format!("wide w{n}")).collect::<Vec<_>>();
    let too_wide = format!("select 1 from {}", from(33).join(" cross join "));
    world.expect(0, LONG, &[(&create, "CREATE TABLE"), (&too_wide, "C54000")]);
    world.turn_time = MS;
    let subqueries = ["(select 1)"; 50].join(", ");
    let query = format!("select {subqueries} from {}", from(10).join(" cross join "));
    expect_in_slices(&mut world, &query, "SELECT 0");
}

#[test]
fn costly_work_outside_queries_runs_in_slices() {
    let mut world = distributed::replica_sets(1);
    world.connect(0, LONG);
    let setup = "create extension pgcrypto;
                 create procedure p(inout n int) language plpgsql as $$ begin end $$";
    world.expect(0, LONG, &[(setup, "CREATE PROCEDURE")]);
    world.turn_time = MS;
    let lengths = ["octet_length(repeat('x', 4000000))"; 4].join(" + ");
    let statements = "null;".repeat(30_000);
    for (sql, expected) in [
        (format!("call p({lengths})"), "16000000"),
        (format!("explain select {lengths}"), "EXPLAIN"),
        (format!("do $$ begin return; {statements} end $$"), "DO"),
        ("select crypt('secret', '$2a$10$abcdefghijklmnopqrstuu')".to_owned(), "$2a$10$"),
    ] {
        expect_in_slices(&mut world, &sql, expected);
    }
    let endless = "select crypt('secret', gen_salt('bf', 31))";
    world.expect(0, LONG, &[("set statement_timeout = 3", "SET"), (endless, "57014")]);
}

#[test]
fn a_step_of_an_index_build_ends_after_a_costly_expression() {
    for engine in ["memtx", "vinyl"] {
        let mut world = distributed::replica_sets(1);
        world.connect(0, LONG);
        let setup = format!(
            "create table t (id int primary key, v text) using {engine};
             insert into t select g, 'x' from generate_series(1, 20) g"
        );
        world.expect(0, LONG, &[(&setup, "INSERT 0 20")]);
        // This flushes the rows of a cold table.
        world.run(Duration::from_secs(35));
        world.query(0, LONG, "create index on t (length(repeat(v, 1000000)))");
        let (mut steps, end) = (0, world.now + 2_000 * MS);
        while world.now < end {
            world.step();
            let work = world.nodes[0].instance.as_mut().unwrap().take_work();
            steps += usize::from(work.units(WorkKind::Apply) + work.units(WorkKind::Merge) >= 500);
        }
        assert!(world.received(0, LONG, "CREATE INDEX"), "{:?}", world.response(0, LONG));
        assert!(steps >= 10, "{engine}: 20 rows were indexed in {steps} turns");
    }
}

#[test]
fn copy_parses_a_large_value_in_slices() {
    let mut world = distributed::replica_sets(1);
    world.connect(0, LONG);
    world.expect(0, LONG, &[("create table documents (body jsonb)", "CREATE TABLE")]);
    world.query(0, LONG, "copy documents from stdin");
    world.run(Duration::from_secs(1));
    world.turn_time = MS;
    world.send(0, LONG, message(b'd', &[b"[", &b"1,".repeat(200_000), b"1]\n[]\n"]));
    world.run(Duration::from_micros(500));
    assert_eq!(world.state(0, |state| state.query.stacks.in_use()), 1);
    world.send(0, LONG, message(b'c', &[]));
    world.run(Duration::from_secs(1));
    assert!(world.received(0, LONG, "COPY 2"));
}

/// Returns the protocol message with `tag` whose body consists of `parts`.
pub(super) fn message(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&[tag][..], &(body.len() as u32 + 4).to_be_bytes(), &body].concat()
}

#[test]
fn large_parameters_are_decoded_in_slices() {
    on_one_and_three_replica_sets(|world| {
        for (last, expected) in [("1]", "n300001"), ("", "22P02")] {
            let value = format!("[{}{last}", "1,".repeat(300_000));
            let length = (value.len() as u32).to_be_bytes();
            let messages = [
                message(b'P', &[b"\0select 'n' || jsonb_array_length($1)\0\0\0"]),
                message(b'B', &[b"\0\0\0\0\0\x01", &length, value.as_bytes(), b"\0\0"]),
                message(b'H', &[]),
            ];
            world.send(0, LONG, messages.concat());
            world.run(Duration::from_micros(500));
            assert_eq!(world.state(0, |state| state.query.stacks.in_use()), 1);
            world.send(0, LONG, [message(b'E', &[&[0; 5]]), message(b'S', &[])].concat());
            world.run(Duration::from_secs(1));
            assert!(world.received(0, LONG, expected), "{:?}", world.response(0, LONG));
        }
    });
}

#[test]
fn a_forwarded_long_text_is_planned_in_slices_by_the_leader() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let follower = (leader + 1) % 3;
    world.connect(follower, LONG);
    world.connect(leader, SHORT);
    let create = "create table account (id int primary key, owner text, balance bigint)";
    world.expect(follower, LONG, &[(create, "CREATE TABLE")]);
    world.turn_time = MS;
    world.query(follower, LONG, &long_insert(1, 10_000));
    let mut has_yielded = false;
    while !world.is_ready(follower, LONG) {
        world.step();
        has_yielded |= world.state(leader, |state| state.query.stacks.in_use() > 0);
    }
    assert!(has_yielded && world.received(follower, LONG, "INSERT 0 10000"));
}

#[test]
fn long_texts_wait_for_each_other_and_can_time_out() {
    on_one_and_three_replica_sets(|world| {
        let (second, third) = (ConnId(9), ConnId(10));
        world.connect(0, second);
        world.connect(0, third);
        world.expect(0, second, &[("set statement_timeout = 1", "SET")]);
        world.query(0, LONG, &long_insert(10_000, 8_000));
        world.query(0, second, &long_insert(20_000, 3_500));
        world.query(0, third, &long_insert(30_000, 3_500));
        world.query(0, SHORT, "select 'served'");
        world.run(Duration::from_millis(2));
        assert!(world.received(0, SHORT, "served"));
        assert_eq!(world.state(0, |state| state.query.stacks.in_use()), 1);
        world.run(Duration::from_secs(3));
        for (conn, expected) in
            [(LONG, "INSERT 0 8000"), (second, "57014"), (third, "INSERT 0 3500")]
        {
            assert!(world.received(0, conn, expected), "{:?}", world.response(0, conn));
        }
    });
}

#[test]
fn commit_observes_lock_timeout_while_it_waits_for_a_deferred_parent() {
    on_one_and_three_replica_sets(|world| {
        let child =
            "create table child (id int primary key, a int references account initially deferred)";
        let orphans = "begin isolation level read committed;
                       insert into child select g, 5000 + g / 600 from generate_series(1, 600) g";
        world.expect(0, LONG, &[(child, "CREATE TABLE"), (orphans, "INSERT 0 600")]);
        let parents = "insert into account values (5000, '', 0), (5001, '', 0)";
        let delete = "begin; delete from account where id = 5001";
        world.expect(0, SHORT, &[(parents, "INSERT 0 2"), (delete, "DELETE 1")]);
        world.expect(0, LONG, &[("set local lock_timeout = 100", "SET"), ("commit", "55P03")]);
        world.expect(
            0,
            SHORT,
            &[("commit", "COMMIT"), ("select 'n' || count(*) from child", "n0")],
        );
    });
}

#[test]
fn short_text_that_expands_to_a_large_plan_is_charged_to_its_session() {
    let mut world = privileges::with_ann(&[]);
    let list = |count: usize, item: &dyn Fn(usize) -> String, separator: &str| {
        Vec::from_iter((0..count).map(item)).join(separator)
    };
    let columns = list(1_200, &|at| format!("c{at} int"), ", ");
    let setup = format!(
        "create table wide ({columns}); grant all on wide to ann;
         alter role ann set basalt.memory_limit = '16MB'"
    );
    world.expect(0, ConnId(1), &[(&setup, "ALTER ROLE")]);
    let session = ConnId(3);
    assert_eq!(privileges::log_in(&mut world, 0, session), Ok(()));
    let doubled =
        (0..20).fold("c0 = 1".to_owned(), |inner, _| format!("(({inner}, c1) < (true, c2))"));
    let group =
        |group: usize| format!("({})", list(100, &|at| format!("c{}", 100 * group + at), ", "));
    for (sql, expected) in [
        (
            format!("select count(*) from wide group by cube ({})", list(12, &group, ", ")),
            "SELECT 1",
        ),
        (format!("select {doubled} from wide"), "C53200"),
        (format!("select {} from wide w", ["w"; 1_000].join(", ")), "C53200"),
        (format!("insert into wide (c0) values {}", ["(1)"; 1_000].join(", ")), "C53200"),
        (format!("begin; declare c cursor for select {doubled} from wide"), "C53200"),
    ] {
        world.expect(0, session, &[(&sql, expected), ("rollback", "ROLLBACK")]);
    }
}
