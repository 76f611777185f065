//! Tests of statements whose trigger calls, foreign key work, changed keys and row locks do not fit
//! in their memory.

use basalt_runtime::probe;

use super::cold_tables::OTHER;
use super::golden::Session;
use super::world::{change_limits, cluster_of};
use super::*;

const STATEMENT_MEMORY: usize = 1 << 20;
/// The number of rows in each table. Their keys, or the locks on them, exceed [`STATEMENT_MEMORY`].
const ROWS: u32 = 7_000;
/// The numbers of replica sets, each with the isolation level that is tested on it.
const CLUSTERS: [(u8, &str); 4] =
    [(1, "serializable"), (1, "read committed"), (3, "serializable"), (3, "read committed")];

/// Parents and children with long keys, and trigger functions that count their calls in a sequence.
const SCHEMA: &str = "create sequence calls minvalue 0 start 1;
    create function key(n int) returns text language sql immutable
        as $$ select lpad(n::text, 160, '0') $$;
    create table p (id text primary key, n int, v int default 0);
    create table c (id int primary key, p text, v int default 0);
    create index on c (p);
    create function counted() returns trigger language plpgsql as $$
        begin perform nextval('calls'); return coalesce(new, old); end $$;
    create function ordered() returns trigger language plpgsql as $$ begin
        if nextval('calls') <> new.id then raise 'row % is out of order', new.id; end if;
        return null;
    end $$;
    create function pass() returns trigger language plpgsql as $$
        begin return coalesce(new, old); end $$";
const PARENTS: &str = "insert into p select key(g), g from generate_series(1, 7000) g";
const CHILDREN: &str = "insert into c select g, key(g) from generate_series(1, 7000) g";
const CALLS: &str = "select nextval('calls') - 1, setval('calls', 0)";

/// Returns a session at the isolation `level` on `sets` replica sets that have the empty tables.
fn session_on(sets: u8, level: &str) -> Session {
    session_within(sets, level, basalt_core::Limits::default().working_memory)
}

/// Like [`session_on`], where all sessions of an instance together have `working_memory` bytes.
fn session_within(sets: u8, level: &str, working_memory: usize) -> Session {
    let world = cluster_of(sets, 1, |limits| {
        limits.working_memory = working_memory;
        (limits.statement_memory, limits.spill_from) = (STATEMENT_MEMORY, STATEMENT_MEMORY / 4 * 3);
        limits.entry_rows = 128;
        limits.cold = ColdLimits::for_memory(4 * STATEMENT_MEMORY as u64);
    });
    let mut session = Session::in_world(world);
    session.expect("alter system set default_placement = sharded", "ALTER SYSTEM");
    session.expect(SCHEMA, "CREATE FUNCTION");
    session.expect(&format!("set default_transaction_isolation = '{level}'"), "SET");
    probe::begin_run(vec![], None);
    session
}

/// Calls `test` on each of the [`CLUSTERS`] after loading both tables and running `setup`.
fn on_loaded_clusters(setup: &str, test: impl Fn(&mut Session)) {
    for (sets, level) in CLUSTERS {
        println!("{sets} replica sets at {level}");
        let session = &mut session_on(sets, level);
        expect_all(session, &[(PARENTS, "INSERT 0 7000"), (CHILDREN, "INSERT 0 7000")]);
        let result = session.run(setup);
        assert!(!result.contains("ERROR"), "{result}");
        test(session);
        check_released(&mut session.world);
    }
}

fn expect_all(session: &mut Session, statements: &[(&str, &str)]) {
    for (sql, expected) in statements {
        session.expect(sql, expected);
    }
}

fn check_released(world: &mut World) {
    world.run(Duration::from_secs(2));
    world.check_stores();
    for at in 0..world.nodes.len() {
        assert_eq!(world.usage(at).locked_rows, 0);
        assert!(!world.state(at, |state| state.env.temporary.has_files()));
    }
}

fn assert_reached(mark: &str) {
    assert!(probe::marks_reached().contains_key(mark), "{mark}");
}

/// Runs the cluster until the connection [`OTHER`] is ready, and returns its response.
fn other_response(world: &mut World) -> String {
    let deadline = world.now + 60_000 * MS;
    while !world.is_ready(0, OTHER) {
        assert!(world.now < deadline, "{:?}", world.response(0, OTHER));
        world.run(Duration::from_millis(20));
    }
    world.response(0, OTHER).unwrap().0
}

/// Copies a child for each of `parents` into `c`, and returns the response.
fn copy_children(world: &mut World, parents: impl Iterator<Item = u32>) -> String {
    let data: String = (1..).zip(parents).map(|(id, n)| format!("{id}\t{n:0160}\n")).collect();
    copy(world, "c (id, p)", &data)
}

/// Copies the lines of `data` into `target`, and returns the response.
fn copy(world: &mut World, target: &str, data: &str) -> String {
    world.expect(0, OTHER, &[(&format!("copy {target} from stdin"), "G")]);
    let length = (4 + data.len() as u32).to_be_bytes();
    world.send(0, OTHER, [b"d", &length[..], data.as_bytes(), b"c\0\0\0\x04"].concat());
    other_response(world)
}

#[test]
fn load_fires_after_triggers_in_order_and_checks_its_foreign_keys() {
    for (sets, level) in CLUSTERS {
        let session = &mut session_on(sets, level);
        let setup = "alter table c add foreign key (p) references p;
            create trigger a after insert on c for each row execute function ordered();
            create trigger b after insert on c for each row execute function pass();
            create trigger c after insert on c for each row execute function pass();
            create trigger d after insert on c for each row execute function pass()";
        let orphan = format!("{CHILDREN} union all select 7001, key(0)");
        expect_all(session, &[(PARENTS, "INSERT 0 7000"), (setup, "CREATE TRIGGER")]);
        expect_all(session, &[(&orphan, "ERROR 23503"), (CALLS, "\n0 |")]);
        expect_all(session, &[("begin", "BEGIN"), (CHILDREN, "INSERT 0 7000")]);
        expect_all(session, &[("rollback", "ROLLBACK"), (CALLS, "\n7000 |")]);
        let world = &mut session.world;
        world.connect(0, OTHER);
        world.expect(0, OTHER, &[(&format!("set default_transaction_isolation = '{level}'"), "")]);
        let response = copy_children(world, 0..ROWS);
        assert!(response.contains("23503"), "{sets} {level}: {response}");
        let response = copy_children(world, 1..=ROWS);
        assert!(response.contains("COPY 7000"), "{sets} {level}: {response}");
        expect_all(session, &[(CALLS, "\n7000 |"), ("select count(*) from c", "\n7000\n")]);
        assert_reached("statement: foreign key work is spilled");
        check_released(&mut session.world);
    }
}

#[test]
fn row_triggers_fire_for_more_rows_than_can_be_locked() {
    let setup = "alter table c add foreign key (p) references p;
        alter table c add check (v < 2 or id < 7000);
        create trigger a before update or delete on c for each row execute function counted();
        create trigger b after update or delete on c for each row execute function pass();
        create trigger b after delete on p for each row execute function counted()";
    on_loaded_clusters(setup, |session| {
        let statements = [
            ("update c set v = v + 1, p = key(7001 - id)", "UPDATE 7000"),
            (CALLS, "\n7000 |"),
            ("update c set v = v + 1", "ERROR 23514"),
            ("begin; savepoint s; delete from c; rollback to s", "ROLLBACK"),
            ("select count(*), sum(v) from c", "7000 | 7000\n"),
            ("delete from c where id > 1; commit", "COMMIT"),
            ("delete from p", "ERROR 23503"),
            (CALLS, ""),
            ("delete from p where n < 7000", "DELETE 6999"),
            (CALLS, "\n6999 |"),
        ];
        expect_all(session, &statements);
        assert_reached("statement: selects a whole bucket for locking");
    });
}

#[test]
fn escalated_locks_wait_for_writers_and_keep_them_out() {
    let setup = "create trigger a before update on c for each row execute function pass()";
    for (sets, level) in [(1, "read committed"), (3, "read committed")] {
        let session = &mut session_on(sets, level);
        expect_all(session, &[(CHILDREN, "INSERT 0 7000"), (setup, "CREATE TRIGGER")]);
        // One of these rows follows the first ones that the statement locks one by one.
        session.expect("begin; select from c where id % 1000 = 0 for update", "SELECT 7");
        let world = &mut session.world;
        world.connect(0, OTHER);
        let lock = "begin isolation level read committed; \
            select 'sum=' || sum(v) from (select v from c for update) locked";
        assert!(!world.returns(0, OTHER, lock, "sum="));
        session.run("rollback");
        assert!(other_response(&mut session.world).contains("sum=0"));
        for id in (1..ROWS).step_by(500) {
            session.expect(&format!("select from c where id = {id} for share nowait"), "55P03");
        }
        session.world.query(0, OTHER, "update c set v = v + 1; commit");
        session.expect("update c set v = v + 1 where id % 1000 = 0", "UPDATE 7");
        assert!(other_response(&mut session.world).contains("COMMIT"));
        session.expect("select sum(v) from c", "\n7007\n");
        check_released(&mut session.world);
    }
}

#[test]
fn actions_cascade_through_two_large_tables() {
    let setup = "create unique index on c (p);
        alter table c add foreign key (p) references p on update cascade on delete cascade;
        create table g (id int primary key,
            c text references c (p) on update cascade on delete set null);
        create index on g (c);
        insert into g select id, p from c;
        create table pin (c text references c (p))";
    on_loaded_clusters(setup, |session| {
        let moved = "select count(*) from g where c = key(id + 10000)";
        let statements = [
            ("update p set id = key(n + 10000)", "UPDATE 7000"),
            (moved, "\n7000\n"),
            ("insert into pin values (key(13500))", "INSERT 0 1"),
            ("update p set id = key(n)", "ERROR 23503"),
            ("delete from p", "ERROR 23503"),
            (moved, "\n7000\n"),
            ("delete from p where n <> 3500", "DELETE 6999"),
            ("select (select count(*) from c), count(c), count(*) from g", "1 | 1 | 7000\n"),
        ];
        expect_all(session, &statements);
    });
}

#[test]
fn cascade_keeps_apart_the_children_of_rows_that_take_each_others_keys() {
    let session = &mut session_on(1, "serializable");
    let setup = "alter table c add foreign key (p) references p on update cascade";
    expect_all(session, &[(PARENTS, "7000"), (CHILDREN, "7000"), (setup, "ALTER TABLE")]);
    // Each row takes the key that the previous one has given up.
    let shift = |done: u32| {
        format!(
            "insert into p select key(g - {done}) from generate_series(1, 7000) g
            on conflict (id) do update set id = key(p.n - {done} - 1)"
        )
    };
    let statements = [
        (&shift(0)[..], "INSERT 0 7000"),
        ("select count(*) from c where p = key(id - 1)", "\n7000\n"),
        ("create trigger a after update on p for each row execute function counted()", "CREATE"),
        (&shift(1), "INSERT 0 7000"),
        (CALLS, "\n7000 |"),
        ("select count(*) from c where p = key(id - 2)", "\n7000\n"),
    ];
    expect_all(session, &statements);
    assert_reached("statement: foreign key work is spilled");
}

#[test]
fn table_that_references_itself_is_loaded_updated_and_emptied() {
    for (sets, level) in CLUSTERS {
        let session = &mut session_on(sets, level);
        let create = "create table tree (id text primary key, n int,
            parent text references tree on update cascade on delete cascade);
            create index on tree (parent)";
        // Each row precedes its parent.
        let load = "insert into tree
            select key(g), g, key(g / 100) from generate_series(6999, 0, -1) g";
        let statements = [
            (create, "CREATE INDEX"),
            (&format!("{load} where g <> 7"), "ERROR 23503"),
            (load, "INSERT 0 7000"),
            ("update tree set id = key(n + 10000)", "UPDATE 7000"),
            ("select count(*) from tree where parent = key(n / 100 + 10000)", "\n7000\n"),
            ("delete from tree where n = 0", "DELETE 1"),
            ("select count(*) from tree", "\n0\n"),
        ];
        expect_all(session, &statements);
        check_released(&mut session.world);
    }
}

#[test]
fn join_changes_each_row_once() {
    on_loaded_clusters("insert into c select id + 7000, p from c", |session| {
        // A row's second match follows the first matches of all other rows.
        let twice = "(select p from c order by id offset 0) c where p.id = c.p";
        let statements = [
            (&format!("update p set v = p.v + 1 from {twice}")[..], "UPDATE 7000"),
            ("select min(v), max(v) from p", "1 | 1\n"),
            (&format!("begin; delete from p using {twice} and n > 1"), "DELETE 6999"),
            ("commit; select count(*) from p", "\n1\n"),
        ];
        expect_all(session, &statements);
    });
}

#[test]
fn upsert_notices_a_row_that_it_has_changed_long_before() {
    on_loaded_clusters("delete from p where n % 7 = 0", |session| {
        // A call of `key` would cost a round trip for each row.
        let upsert = |last: u32| {
            format!(
                "insert into p select lpad((1 + g % 7000)::text, 160, '0'), g, 1
                from generate_series(0, {last}) g on conflict (id) do update set v = p.v + 2"
            )
        };
        let statements = [
            (&upsert(ROWS)[..], "ERROR 21000"),
            (&upsert(ROWS - 1), "INSERT 0 7000"),
            ("select count(*), sum(v) from p", "7000 | 13000\n"),
        ];
        expect_all(session, &statements);
        assert_reached("statement: finds a key that it has spilled");
    });
}

#[test]
fn transition_tables_are_read_in_pages() {
    let setup = "create table log (id int primary key, p text);
        create table summary (changes bigint, delta bigint);
        create function audit() returns trigger language plpgsql as $$ declare r record; begin
            insert into log select id, p from later;
            insert into summary select count(*), sum(later.v - earlier.v)
                from earlier join later using (id);
            for r in select id from earlier loop perform nextval('calls'); end loop;
            update p set v = later.v from later where p.id = later.p and later.id <= 10;
            return null;
        end $$;
        create trigger a after update on c referencing old table earlier new table later
            execute function audit()";
    on_loaded_clusters(setup, |session| {
        let statements = [
            ("update c set v = v + 2", "UPDATE 7000"),
            (CALLS, "\n7000 |"),
            ("update c set v = v + 2", "ERROR 23505"),
            ("select * from summary", "\n7000 | 14000\n"),
            ("select count(*), sum(v) from log join c using (id, p)", "7000 | 14000\n"),
            ("select sum(v) from p", "\n20\n"),
            // The same statements then read a small table.
            ("delete from log where id < 3; update c set v = 0 where id < 3", "UPDATE 2"),
            ("select delta from summary where changes = 2", "\n-4\n"),
        ];
        expect_all(session, &statements);
        assert_reached("statement: a transition table is read in pages");
    });
}

#[test]
fn deferred_triggers_fire_in_order_and_again_after_a_rollback() {
    for (sets, level) in CLUSTERS {
        let session = &mut session_on(sets, level);
        let setup = "create constraint trigger a after insert on c initially deferred
                for each row execute function ordered();
            create constraint trigger b after insert on c initially deferred
                for each row execute function pass()";
        let statements = [
            (setup, "CREATE TRIGGER"),
            ("begin; insert into c values (1); savepoint s", "SAVEPOINT"),
            (&format!("{CHILDREN} where g > 100"), "INSERT 0 6900"),
            ("rollback to s", "ROLLBACK"),
            (&format!("{CHILDREN} where g > 1"), "INSERT 0 6999"),
            ("savepoint s; set constraints a immediate", "SET CONSTRAINTS"),
            (CALLS, "\n7000 |"),
            ("truncate c", "ERROR 55006"),
            ("rollback to s; commit", "COMMIT"),
            (CALLS, "\n7000 |"),
            ("begin; delete from c; insert into c values (2); commit", "row 2 is out of order"),
            ("select count(*) from c", "\n7000\n"),
        ];
        expect_all(session, &statements);
        check_released(&mut session.world);
    }
}

#[test]
fn deleted_parents_stay_protected_at_read_committed() {
    for sets in [1, 3] {
        let session = &mut session_on(sets, "read committed");
        let load = "insert into p select g::text from generate_series(1, 24000) g";
        let setup = "alter table c add foreign key (p) references p";
        expect_all(session, &[(load, "INSERT 0 24000"), (setup, "ALTER TABLE")]);
        session.expect("begin; savepoint s; delete from p; rollback to s", "ROLLBACK");
        session.world.connect(0, OTHER);
        session.world.expect(0, OTHER, &[("insert into c values (1, '1')", "INSERT 0 1")]);
        session.expect("delete from p where id <> '1'", "DELETE 23999");
        let world = &mut session.world;
        let conns = (100..120).map(ConnId);
        for conn in conns.clone() {
            world.connect(0, conn);
            world.query(0, conn, &format!("insert into c values ({0}, '{0}')", conn.0 * 197));
        }
        world.run(Duration::from_secs(1));
        assert!(conns.clone().all(|conn| !world.is_ready(0, conn)));
        session.expect("commit", "COMMIT");
        session.world.run(Duration::from_secs(3));
        for conn in conns {
            assert!(
                session.world.received(0, conn, "23503"),
                "{:?}",
                session.world.response(0, conn)
            );
        }
        check_released(&mut session.world);
    }
}

#[test]
fn rows_take_the_keys_that_later_batches_give_up() {
    let setup = "create unique index on p (n);
        create table g (p text primary key references p on update cascade on delete cascade, n int);
        insert into g select id, n from p;
        alter table c add foreign key (p) references p on update cascade on delete set null";
    on_loaded_clusters(setup, |session| {
        let children = "select (select count(*) from c join p on p.id = c.p where c.id = p.n - 1),
            (select count(*) from g join p on p.id = g.p where g.n = p.n - 1)";
        // Every second row takes the key of a row that is deleted.
        let merge = "merge into p using (select id from p) source on source.id = p.id
            when matched and n % 2 = 0 then delete
            when matched then update set id = lpad((n - 3)::text, 160, '0')";
        let statements = [
            ("update p set id = lpad((n - 1)::text, 160, '0'), n = n + 1", "UPDATE 7000"),
            (children, "7000 | 7000\n"),
            ("update p set n = least(n + 1, 7001)", "ERROR 23505"),
            ("select min(n), max(n) from p", "2 | 7001\n"),
            (merge, "MERGE 7000"),
            (children, "3500 | 3500\n"),
        ];
        expect_all(session, &statements);
        assert_reached("statement: an action spans several batches");
    });
}

#[test]
fn trigger_shifts_keys_unless_the_table_is_published() {
    let session = &mut session_on(1, "serializable");
    let setup = "create function shift() returns trigger language plpgsql as $$
            begin new.id := new.id + new.v - old.v; return new; end $$;
        create trigger a before update on c for each row execute function shift();
        create trigger b after update on c for each row execute function counted()";
    let statements = [
        (CHILDREN, "INSERT 0 7000"),
        (setup, "CREATE TRIGGER"),
        ("update c set v = v - 1", "UPDATE 7000"),
        (CALLS, "\n7000 |"),
        ("begin; savepoint s; update c set v = v + 1; rollback to s; commit", "COMMIT"),
        ("select count(*) from c where p = key(id + 1)", "\n7000\n"),
        ("create publication changes for table c", "CREATE PUBLICATION"),
        ("update c set v = v + 1", "ERROR 23505"),
    ];
    expect_all(session, &statements);
    check_released(&mut session.world);
}

#[test]
fn merge_and_writes_in_with_run_in_batches() {
    on_loaded_clusters("delete from p where n % 7 = 0", |session| {
        let merge = "merge into p using c on p.id = c.p when matched then update set v = 2
            when not matched then insert values (c.p, c.id, 1)";
        let join = "with changed as (update c set v = 1 returning *)
            select count(*), sum(c.v) from changed join c on changed.id % 7001 = c.id % 7001";
        let archive = "with moved as (delete from c returning *)
            insert into p select p || '.', id from moved";
        let statements = [
            (merge, "MERGE 7000"),
            ("select count(*), sum(v) from p", "7000 | 13000\n"),
            (join, "7000 | 0\n"),
            (&format!("{archive} union all select key(1), 0"), "ERROR 23505"),
            ("select sum(v) from c", "\n7000\n"),
            (archive, "INSERT 0 7000"),
            ("select (select count(*) from c), count(*) from p", "0 | 14000\n"),
        ];
        expect_all(session, &statements);
    });
}

#[test]
fn source_that_is_not_one_scan_continues_in_a_temporary_file() {
    let session = &mut session_on(1, "serializable");
    let function = "create function same(n int) returns int language plpgsql
        as $$ begin return n; end $$";
    expect_all(session, &[(PARENTS, "INSERT 0 7000"), (function, "CREATE FUNCTION")]);
    for source in [
        "select same(n), id from p where n > 1 union all select 1, ''",
        "select n, id from p order by same(n)",
        "with copied as materialized (select n, id from p) select * from copied",
    ] {
        session.expect(&format!("begin; insert into c {source}"), "INSERT 0 7000");
        expect_all(session, &[("select sum(id) from c", "24503500"), ("rollback", "ROLLBACK")]);
    }
    check_released(&mut session.world);
}

#[test]
fn copy_loads_children_before_their_parents() {
    for (sets, level) in CLUSTERS {
        let session = &mut session_on(sets, level);
        session
            .expect("create table tree (id text primary key, up text references tree)", "CREATE");
        let line = |n: u32| format!("{n:0160}\t{:0160}\n", n / 100);
        let world = &mut session.world;
        world.connect(0, OTHER);
        world.expect(0, OTHER, &[(&format!("set default_transaction_isolation = '{level}'"), "")]);
        let orphaned: String = (0..ROWS).rev().filter(|n| *n != 7).map(line).collect();
        let response = copy(world, "tree", &orphaned);
        assert!(response.contains("23503"), "{sets} {level}: {response}");
        let response = copy(world, "tree", &(0..ROWS).rev().map(line).collect::<String>());
        assert!(response.contains("COPY 7000"), "{sets} {level}: {response}");
        assert_reached("transaction: deferred foreign key checks are spooled");
        check_released(world);
    }
}

#[test]
fn deferred_foreign_key_is_violated_by_all_rows_until_the_commit() {
    let setup = "update c set p = key(1);
        alter table c add foreign key (p) references p initially deferred";
    on_loaded_clusters(setup, |session| {
        let orphan = "begin; delete from p where n = 1";
        let statements = [
            (orphan, "DELETE 1"),
            // A row that moves must take its check along.
            (
                "update c set id = -id where id % 1000 = 0; delete from c where id > 0",
                "DELETE 6993",
            ),
            ("commit", "ERROR 23503"),
            (orphan, "DELETE 1"),
            ("savepoint s; insert into c select -id, key(0) from c; rollback to s", "ROLLBACK"),
            ("insert into c select -id, key(1) from c", "INSERT 0 7000"),
            ("savepoint s; set constraints all immediate", "ERROR 23503"),
            ("rollback to s; insert into p values (key(1)); commit", "COMMIT"),
            ("select count(*) from c", "\n14000\n"),
        ];
        expect_all(session, &statements);
    });
}

#[test]
fn copy_of_narrow_rows_leaves_room_for_their_foreign_keys() {
    let session = &mut session_on(1, "serializable");
    let setup = "create table kind (id int primary key); insert into kind values (1);
        create table item (id int primary key, a int references kind, b int references kind)";
    session.expect(setup, "CREATE TABLE");
    session.world.connect(0, OTHER);
    let data: String = (0..4 * ROWS).map(|id| format!("{id}\t1\t1\n")).collect();
    let response = copy(&mut session.world, "item", &data);
    assert!(response.contains("COPY 28000"), "{response}");
}

#[test]
fn analyzed_statement_and_one_with_lasting_effects_run_in_batches() {
    let session = &mut session_on(1, "serializable");
    let statements = [
        (&format!("explain analyze {PARENTS}")[..], "Execution Time"),
        ("explain analyze update p set v = q.n from p q where p.id = q.id", "Execution Time"),
        ("select count(*) from p where v = n", "\n7000\n"),
        ("update p set v = 1 where pg_try_advisory_xact_lock(1)", "UPDATE 7000"),
    ];
    expect_all(session, &statements);
    // The size of a join is not predicted, so the first attempt sends notifications and fails.
    let join = "update p set v = p.v + 1 from p q where p.id = q.id
        returning case when p.n % 1000 = 0 then pg_notify('changes', 'sent=' || random()) end";
    session.world.connect(0, OTHER);
    session.world.expect(0, OTHER, &[("listen changes", "LISTEN")]);
    session.expect(join, "UPDATE 7000");
    session.world.run(Duration::from_secs(1));
    assert_eq!(session.world.response(0, OTHER).unwrap().0.matches("sent=").count(), 7);
    session.expect("select min(v), max(v) from p", "2 | 2\n");
    check_released(&mut session.world);
}

#[test]
fn changed_keys_of_a_published_table_are_decoded_as_updates() {
    let setup = "create publication changes for table p";
    on_loaded_clusters(setup, |session| {
        let change = "update p set id = lpad((n + 10000)::text, 160, '0')";
        // Each change has its old key, its new key and `n`, in this order.
        let updates = r"select count(*), count(*) filter (where
                m[1]::int = m[3]::int and m[2]::int = m[3]::int + 10000)
            from pg_logical_slot_get_changes('s', null, null),
                regexp_match(data, 'UPDATE: old-key: \D*(\d+)\D*(\d+)\D*(\d+)') m
            where data like 'table%'";
        let statements = [
            ("select pg_create_logical_replication_slot('s', 'test_decoding')", "(s,"),
            ("begin; savepoint s; update p set id = id || '0' where n % 2 = 0", "UPDATE 3500"),
            (&format!("rollback to s; {change} where n > 1; {change} where n = 1"), "UPDATE 1"),
            ("commit", "COMMIT"),
        ];
        expect_all(session, &statements);
        change_limits(&mut session.world, |limits| limits.statement_memory = 64 << 20);
        session.expect(updates, "7000 | 7000\n");
        session.expect("select pg_drop_replication_slot('s')", "SELECT 1");
        assert_reached("transaction: the ranks of its writes are spooled");
    });
}

#[test]
fn statement_with_a_trigger_joins_a_large_with_query() {
    let setup =
        "create trigger a before update or delete on p for each row execute function pass();
        analyze";
    for (sets, level) in [(1, "read committed"), (3, "serializable")] {
        let session = &mut session_within(sets, level, 3 * STATEMENT_MEMORY);
        expect_all(session, &[(PARENTS, "7000"), (CHILDREN, "7000"), (setup, "ANALYZE")]);
        let copied = "with copied as materialized (select id, p from c)
            update p set v = copied.id from copied where p.id = copied.p";
        let moved = "with moved as (delete from c where id > 0 returning *)
            delete from p using moved where p.id = moved.p and moved.id > 1";
        let statements = [
            (copied, "UPDATE 7000"),
            ("select count(*) from p where v = n", "\n7000\n"),
            (moved, "DELETE 6999"),
            ("select (select count(*) from c), count(*) from p", "0 | 1\n"),
        ];
        expect_all(session, &statements);
        check_released(&mut session.world);
    }
}
