//! Tests of schema changes that neither copy their table nor block its writers.

use super::concurrent_indexes::FUNCTIONS;
use super::memory_limit::set_memory;
use super::*;

const DDL: ConnId = ConnId(7);
const WRITER: ConnId = ConnId(8);

/// Runs `test` on one replica set and on three, with two sessions that have run `setup`.
fn on_one_and_three_replica_sets(setup: &str, test: impl Fn(&mut World)) {
    for count in [1, 3] {
        let mut world = distributed::replica_sets(count);
        world.connect(0, DDL);
        world.connect(0, WRITER);
        world.expect(0, DDL, &[(&format!("{setup}; select 'ready'"), "ready")]);
        test(&mut world);
        world.check_stores();
    }
}

#[test]
fn partial_and_expression_indexes_need_no_room_for_a_copy_of_the_table() {
    let mut world = distributed::replica_sets(1);
    world.connect(0, DDL);
    let rows = "create table t (id int primary key, k int, v text);
                insert into t select g, g, repeat('x', 20000) from generate_series(1, 300) g";
    world.expect(0, DDL, &[(rows, "INSERT 0 300"), (FUNCTIONS, "CREATE FUNCTION")]);
    set_memory(
        &world,
        0,
        (world.state(0, |state| state.memory.counted_bytes(&state.replicas)) + (1 << 20)) / 85
            * 100,
    );
    for index in [
        "index on t (k) where k = 5",
        "index on t ((k + 1))",
        "unique index on t ((-k))",
        "index on t using gin ((array[k])) where k > 5",
        "index on t (in_sql(k))",
        "unique index on t (in_plpgsql(k))",
        "index on t ((k::float8::text))",
        "index on t using gin (to_tsvector('simple', left(v, 9)))",
    ] {
        world.expect(0, DDL, &[(&format!("create {index}"), "CREATE INDEX")]);
    }
    // The rows must store this expression. A plain build updates them in place, and needs room for
    // a few pages of them. A concurrent build copies them all.
    let counted = world.state(0, |state| state.memory.counted_bytes(&state.replicas));
    set_memory(&world, 0, (counted + (4 << 20)) / 85 * 100);
    let statements = [
        ("create index concurrently by_call on t (stored(k))", "C53200"),
        ("create index by_call on t (stored(k))", "CREATE INDEX"),
        ("select 'is ' || indisvalid from pg_index where indexrelid = 'by_call'::regclass", "is t"),
    ];
    world.expect(0, DDL, &statements);
}

#[test]
fn indexes_and_generated_columns_call_any_immutable_function() {
    let setup = format!(
        "{FUNCTIONS};
         create or replace function changing(k int) returns int stable language plpgsql
             as 'begin k := -k; return k; end';
         create table t (id int primary key, k int, g int generated always as (stored(k + 1)) stored)
             distributed by (id);
         insert into t select g, g from generate_series(1, 2000) g"
    );
    on_one_and_three_replica_sets(&setup, |world| {
        let upsert = "insert into t values (0, 9) on conflict (stored(k)) do update set k = 5000";
        let definition = "select pg_get_indexdef('by_call'::regclass)";
        let statements = [
            ("create index on t (changing(k))", "C42P17"),
            ("create index on t (k) where changing(k) < 0", "C42P17"),
            ("alter table t add h int generated always as (changing(k)) stored", "C42P17"),
            ("create unique index on t (stored(k / 2))", "C23505"),
            ("create unique index by_call on t (stored(k))", "CREATE INDEX"),
            ("create index by_body on t (in_plpgsql(id)); analyze t", "ANALYZE"),
            (definition, "btree (stored(k))"),
            ("insert into t values (0, 9)", "C23505"),
            ("insert into t values (0, 9)", "Key (stored(k))=(-9) already exists"),
            (upsert, "INSERT 0 1"),
            ("select id || ' has ' || g from t where stored(k) = -5000", "9 has -5001"),
            ("explain select k from t where in_plpgsql(id) = -7", "by_body"),
            ("select 'k' || k from t where in_plpgsql(id) = -7", "k7"),
            ("alter function stored rename to negated", "ALTER FUNCTION"),
            ("explain delete from t where negated(k) = -7", "by_call"),
            ("explain delete from t where negated(k) = -7", "negated(k) = "),
            ("alter function in_plpgsql rename to opposite", "ALTER FUNCTION"),
            ("explain select k from t where opposite(id) = -7", "opposite(id) = "),
            ("update t set k = 0 where negated(k) = -7", "UPDATE 1"),
            ("select id || ' has ' || g from t where negated(k) = 0", "7 has -1"),
            (definition, "btree (negated(k))"),
            ("drop function negated", "C2BP01"),
        ];
        world.expect(0, DDL, &statements);
    });
}

#[test]
fn index_build_calls_functions_as_the_owner_of_the_table() {
    let setup = "create role maker; create table t (id int primary key); insert into t values (1);
        alter table t owner to maker;
        create function who(k int) returns int immutable language plpgsql
            as $$begin raise 'called by %', current_user; end$$";
    on_one_and_three_replica_sets(setup, |world| {
        let statements = [
            ("create index on t (who(id))", "called by maker"),
            ("create index concurrently on t (who(id))", "called by maker"),
            (
                "delete from t; create index on t (who(id)) where id > 1; insert into t values (1)",
                "INSERT",
            ),
            ("alter table t alter id type int using id + 1", "called by maker"),
            ("select 'restored ' || (current_user = session_user)", "restored true"),
        ];
        world.expect(0, DDL, &statements);
    });
}

#[test]
fn stored_expressions_call_sql_functions_that_would_become_subqueries() {
    let setup = "create function twice(k int) returns int immutable language sql
            as 'select sum(x)::int from unnest(array[k, k]) x';
        create table t (id int primary key, k int, g int generated always as (twice(k)) stored);
        create unique index on t (twice(k + 1))";
    on_one_and_three_replica_sets(setup, |world| {
        let statements = [
            ("insert into t values (1, 4)", "INSERT 0 1"),
            ("insert into t values (2, 4)", "C23505"),
            ("select 'g' || g from t where twice(k + 1) = 10", "g8"),
        ];
        world.expect(0, DDL, &statements);
    });
}

#[test]
fn rows_that_are_older_than_an_index_compute_its_expressions() {
    let setup = "create table t (id int primary key, k int, v text) distributed by (id);
                 insert into t select g, g, 'Name ' || g from generate_series(1, 2000) g";
    on_one_and_three_replica_sets(setup, |world| {
        let statements = [
            ("create index on t ((1 / (k - 7)))", "C22012"),
            ("create unique index on t ((k / 2))", "C23505"),
            ("create unique index on t (lower(v)); create index on t ((-k))", "CREATE INDEX"),
            ("create index on t (v) where k % 100 = 0; alter table t add c int default 3", "ALTER"),
            ("insert into t values (0, 0, 'NAME 9')", "C23505"),
            ("select 'id ' || id from t where lower(v) = 'name 9'", "id 9"),
            ("select lower(v) from t order by lower(v) desc limit 1", "name 999"),
            ("select 'n' || count(*) from t where k % 100 = 0 and v > ''", "n20"),
            ("select 'n' || count(*) from t where -k <> -5 and lower(v) like '%5'", "n199"),
            (
                "update t set v = 'other', k = 100 where id = 9; delete from t where id = 8",
                "DELETE",
            ),
            ("insert into t values (0, 0, 'NAME 9'), (-1, 1, 'NAME 8')", "INSERT 0 2"),
            ("update t set c = 4 where id < 1000", "UPDATE 1000"),
            ("select 'n' || count(*) from t where k % 100 = 0 and v > ''", "n22"),
            ("alter table t alter c type bigint", "ALTER TABLE"),
            ("select 'id ' || id from t where -k = -1500", "id 1500"),
        ];
        world.expect(0, DDL, &statements);
    });
}

#[test]
fn writers_continue_while_a_partial_or_expression_index_is_built() {
    for engine in ["memtx", "vinyl"] {
        let setup = format!(
            "create table t (id int primary key, state varchar(9), v text, j jsonb)
                 using {engine} distributed by (id);
             insert into t select g, 'done', 'Name ' || g from generate_series(1, 600) g"
        );
        on_one_and_three_replica_sets(&setup, |world| {
            let indexes = "create index by_name on t (lower(v), (j ->> 'k'));
                           create index pending on t (v) where state in ('new', 'held')";
            let early =
                "begin isolation level read committed; insert into t values (0, 'new', 'Early')";
            let writes = "update t set state = 'new', v = 'Other' where id in (1, 2);
                          update t set v = 'OTHER' where id = 2; delete from t where id = 3";
            for end in ["rollback", "commit"] {
                world.expect(0, DDL, &[(&format!("begin; {indexes}"), "CREATE INDEX")]);
                world.expect(0, WRITER, &[(writes, "DELETE")]);
                if end == "commit" {
                    world.expect(0, WRITER, &[(early, "INSERT 0 1")]);
                }
                world.expect(0, DDL, &[(end, &end.to_uppercase())]);
            }
            let named =
                |name: &str| format!("select 'n' || count(*) from t where lower(v) = '{name}'");
            let pending = "select 'n' || count(*) from t where state in ('new', 'held') and v > ''";
            let statements = [
                (&*named("early"), "n1"),
                ("update t set v = 'other' where id = 0; commit", "COMMIT"),
                ("set enable_seqscan = off", "SET"),
                (&format!("explain {}", named("other")), "by_name"),
                (&named("other"), "n3"),
                (&named("name 2"), "n0"),
                (&named("early"), "n0"),
                (&format!("explain {pending}"), "pending"),
                (pending, "n3"),
            ];
            world.expect(0, WRITER, &statements);

            // Only a lock keeps a row from being added for which this expression fails.
            world.expect(
                0,
                DDL,
                &[("begin; create index on t ((1 / (id - 700)))", "CREATE INDEX")],
            );
            let insert = "set lock_timeout = 50; insert into t values (700)";
            world.expect(0, WRITER, &[(insert, "55P03")]);
            world.expect(0, DDL, &[("commit", "COMMIT")]);
        });
    }
}

const NOT_VALID: &str = "
    create table parent (id int primary key) distributed by (id);
    create table t (id int primary key, k int) distributed by (id);
    insert into parent select generate_series(1, 3000);
    insert into t select g, g from generate_series(1, 3000) g;
    alter table t add constraint positive check (k > 0) not valid,
                  add constraint known foreign key (k) references parent not valid";

#[test]
fn writers_continue_while_a_constraint_is_validated() {
    let partitioned = "k int) partition by hash (id);
        create table t0 partition of t for values with (modulus 2, remainder 0);
        create table t1 partition of t for values with (modulus 2, remainder 1)";
    for table in
        ["k int, u int unique) using vinyl distributed by (id)", "k int) distributed globally"]
    {
        let setup = NOT_VALID.replace("k int) distributed by (id)", table).replace("3000", "30");
        validate_beside_a_writer(&setup);
    }
    validate_beside_a_writer(NOT_VALID);
    // As in PostgreSQL, a partitioned table cannot have a foreign key that is not valid.
    let setup = NOT_VALID.replace("k int) distributed by (id)", partitioned).replace("3000", "30");
    validate_beside_a_writer(&setup.replace("foreign key (k) references parent", "check (id > 0)"));
}

fn validate_beside_a_writer(setup: &str) {
    on_one_and_three_replica_sets(setup, |world| {
        for (name, id) in [("positive", 4000), ("known", 4001)] {
            let validate = format!("begin; alter table t validate constraint {name}");
            let write = format!(
                "insert into parent values ({id}); insert into t values ({id}, {id});
                 update t set k = {id} where id = 1"
            );
            world.expect(0, DDL, &[(&validate, "ALTER TABLE")]);
            world.expect(0, WRITER, &[(&write, "UPDATE 1"), ("update t set k = 0", "C23514")]);
            world.expect(0, DDL, &[("commit", "COMMIT")]);
        }
        let pending = "select 'n' || count(*) from pg_constraint where not convalidated";
        world.expect(0, WRITER, &[(pending, "n0")]);
    });
}

#[test]
fn validation_finds_old_violations_unless_its_transaction_has_repaired_them() {
    let setup = NOT_VALID.replace("select g, g from", "select g, 2999 - g from");
    on_one_and_three_replica_sets(&setup, |world| {
        let repair = "begin; delete from t where k <= 0;
                      alter table t validate constraint positive, validate constraint known; commit";
        let statements = [
            ("alter table t validate constraint positive", "C23514"),
            ("alter table t validate constraint known", "C23503"),
            (repair, "COMMIT"),
        ];
        world.expect(0, DDL, &statements);
    });
}

#[test]
fn uncommitted_drop_leaves_the_expressions_of_indexes_intact() {
    for engine in ["memtx", "vinyl"] {
        let setup = format!(
            "create table t (id int primary key, v text) using {engine} distributed by (id);
             insert into t select g, 'V' || g from generate_series(1, 300) g;
             create index lowered on t (lower(v)); create index on t (id) where v = 'V7'"
        );
        let queries = [
            ("select 'is ' || min(v) from t where lower(v) = 'v7'", "is V7"),
            ("select 'is ' || max(v) from t where v = 'V7'", "is V7"),
        ];
        on_one_and_three_replica_sets(&setup, |world| {
            for change in ["drop index lowered", "alter table t drop column v"] {
                world.expect(0, DDL, &[(&format!("begin; {change}; select 'open'"), "open")]);
                world.expect(0, WRITER, &queries);
                world.check_stores();
                world.expect(0, DDL, &[("rollback", "ROLLBACK")]);
                world.expect(0, WRITER, &queries);
            }
        });
    }
}

#[test]
fn indexes_that_are_dropped_with_a_column_are_no_longer_computed() {
    let setup = "create table t (id int primary key, v text, n int);
                 create index on t (lower(v), (1 / n)); insert into t values (1, 'a', 1)";
    on_one_and_three_replica_sets(setup, |world| {
        let statements = [
            ("alter table t drop column v", "ALTER TABLE"),
            ("insert into t values (1) on conflict (id) do update set n = 2", "INSERT 0 1"),
            ("insert into t values (2, 0)", "INSERT 0 1"),
        ];
        world.expect(0, DDL, &statements);
    });
}

#[test]
fn a_change_among_many_tables_synchronizes_only_its_own() {
    let mut world = distributed::replica_sets(1);
    world.connect(0, DDL);
    let many = "do $$ begin for n in 1..150 loop
                execute format('create table t%s (id int primary key)', n); end loop; end $$";
    world.expect(0, DDL, &[(many, "DO")]);
    let catalog =
        |world: &World| world.state(0, |s| s.replicas.ring.as_ref().unwrap().state.catalog.clone());
    for (change, name) in [
        ("create table extra (id int primary key)", "extra"),
        ("alter table t70 add k int", "t70"),
        ("drop table t1", "t1"),
    ] {
        let old = catalog(&world);
        world.expect(0, DDL, &[(change, " TABLE")]);
        let new = catalog(&world);
        let id = new.lookup(None, name).or(old.lookup(None, name)).unwrap().id;
        assert_eq!(Vec::from_iter(new.databases.tables_changed_since(&old.databases)), [id]);
        let stored =
            world.state(0, |s| s.replicas.shard.as_ref().unwrap().store.table(id).cloned());
        assert_eq!(stored.as_ref(), new.by_id(id));
    }
}

#[test]
fn schema_changes_visit_no_unrelated_tables() {
    const TABLES: usize = 300;
    let mut world = distributed::replica_sets(1);
    world.connect(0, DDL);
    let many = format!(
        "do $$ begin for n in 1..{TABLES} loop execute format('create table t%s ()', n); end loop;
         end $$"
    );
    world.expect(0, DDL, &[(&many, "DO")]);
    for change in [
        "create type mood as enum ('low'); create domain level int",
        "create function one() returns int immutable language sql as 'select 1'",
        "create table t (id serial primary key, m mood, l level, k int default one())",
        "alter type mood add value 'high'; alter type mood rename value 'low' to 'lower'",
        "alter domain level add check (value > 0)",
        "create or replace function one() returns int immutable language sql as 'select 2 - 1'",
        "alter table t add c int; alter table t rename c to d; alter table t drop d",
        "create unique index concurrently i on t (k)",
        "alter index i rename to j; alter table t rename to u; grant select on u to public",
        "drop function one cascade; drop table u; drop type mood; drop domain level",
    ] {
        let steps = std::cell::Cell::new(0);
        let meter = |charged: basalt_fiber::preemption::Usage| {
            steps.set(steps.get() + charged.steps as usize);
            Ok::<(), ()>(())
        };
        let fails =
            basalt_fiber::preemption::metered(meter, || world.returns(0, DDL, change, "ERROR"));
        assert_eq!(fails, Ok(false), "{change}: {:?}", world.response(0, DDL));
        // A commit occasionally measures the catalog, in one pass. A search would take at least
        // two, because each statement is resolved again at its commit.
        let one_pass = TABLES * basalt_catalog::ddl::Tables::RELATION_STEPS;
        assert!(steps.get() < 2 * one_pass, "{change}: {steps:?}");
    }
}
