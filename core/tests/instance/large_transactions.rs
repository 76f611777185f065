//! Tests of transactions on tables in memory whose writes do not fit beside the rows that they
//! replace.

use basalt_core::Limits;
use basalt_runtime::probe;

use super::cold_faults::cold_paths;
use super::cold_tables::OTHER;
use super::concurrent_indexes::FUNCTIONS;
use super::golden::Session;
use super::world::{change_limits, cluster_of, replica_sets};
use super::*;

const MEMORY: u64 = 8 << 20;
/// The number of rows in the loaded table, which then takes 60% of the memory.
const ROWS: u32 = 2_400;
const TOTALS: &str = "select count(*), sum(v) from t";
const LOADED: &str = "2400 | 0\n";
const UPDATED: &str = "2400 | 2400\n";

/// Gives an instance 8 MB of memory, and derives its other limits from that.
pub(super) fn use_little_memory(limits: &mut Limits) {
    let statement_memory = MEMORY as usize / 4;
    *limits = Limits {
        memory: MEMORY,
        statement_memory,
        spill_from: statement_memory / 4 * 3,
        log_before_snapshot: MEMORY / 8,
        cold: ColdLimits::for_memory(MEMORY),
        ..limits.clone()
    };
}

/// Returns a session on the leader of `replicas` instances with little memory, and the empty table
/// `t`.
fn small_replica_set(replicas: u8) -> Session {
    let mut world = World::new();
    for at in 0..replicas {
        world.add_with(|config| {
            config.replication_factor = replicas;
            config.limits.buckets = 30;
            use_little_memory(&mut config.limits);
        });
        world.run(Duration::from_millis(if at == 0 { 100 } else { 0 }));
    }
    world.run(Duration::from_secs(3));
    if world.leaders(GroupId(1)) != [0] {
        world.transfer_leadership(GroupId(1), 0);
    }
    let mut session = Session::in_world(world);
    let create = "create table t (id int primary key, v int, note text); create index on t (v)";
    session.expect(create, "CREATE INDEX");
    session
}

/// Returns a session on a single instance with few buckets, whose other limits `adjust` changes.
fn instance_with(adjust: fn(Limits) -> Limits) -> Session {
    let mut world = World::new();
    world
        .add_with(|config| config.limits = adjust(Limits { buckets: 30, ..config.limits.clone() }));
    world.run(Duration::from_secs(3));
    Session::in_world(world)
}

/// Returns one statement for every 50 IDs up to `rows`. `statement` gets the first and the last ID.
fn in_batches(rows: u32, statement: impl Fn(u32, u32) -> String) -> String {
    (1..rows).step_by(50).map(|first| statement(first, first + 49) + ";").collect()
}

fn inserts(rows: u32) -> String {
    in_batches(rows, |first, last| {
        format!(
            "insert into t select g, 0, repeat('x', 2000) from generate_series({first}, {last}) g"
        )
    })
}

fn updates() -> String {
    in_batches(ROWS, |first, last| {
        format!("update t set v = v + 1 where id between {first} and {last}")
    })
}

fn loaded_replica_set(replicas: u8) -> Session {
    let mut session = small_replica_set(replicas);
    session.expect(&format!("begin; {} commit", inserts(ROWS)), "COMMIT");
    session.expect(TOTALS, LOADED);
    session
}

fn store<T>(world: &World, at: usize, read: impl FnOnce(&basalt_storage::Store) -> T) -> T {
    world.state(at, |state| read(&state.replicas.shard.as_ref().unwrap().store))
}

/// Runs the cluster turn by turn until `is_done` holds, and asserts that the rows always fit in
/// memory.
fn step_until(world: &mut World, is_done: impl Fn(&World) -> bool) {
    let deadline = world.now + 60_000 * MS;
    while !is_done(world) {
        assert!(world.now < deadline, "{:?}", world.response(0, OTHER));
        world.step();
        for at in (0..world.nodes.len()).filter(|at| world.nodes[*at].instance.is_some()) {
            let bytes = store(world, at, |store| store.bytes());
            assert!(bytes <= MEMORY / 100 * 95, "instance {at} has {bytes} bytes");
        }
    }
}

/// Sends `sql` on the connection [`OTHER`], and runs the cluster until `is_done` holds.
fn run_until(world: &mut World, sql: &str, is_done: impl Fn(&World) -> bool) {
    world.connect(0, OTHER);
    world.query(0, OTHER, sql);
    step_until(world, is_done);
}

fn has_stored_entries(world: &World) -> bool {
    store(world, 0, |store| store.table_keys(basalt_base::TableId::DEFERRED_WRITES) > 4)
}

/// Asserts that the replicas agree, and have nothing left of a large transaction.
fn check_clean(world: &mut World) {
    world.run(Duration::from_secs(8));
    world.check_stores();
    for at in 0..world.nodes.len() {
        assert!(store(world, at, |store| !store.has_intents() && !store.has_cold_tables()));
        assert_eq!(cold_paths(world, at), [""; 0], "on instance {at}");
    }
}

#[test]
fn table_of_most_of_the_memory_is_loaded_updated_and_emptied() {
    let mut session = loaded_replica_set(3);
    let update = format!("begin; {} commit", updates());
    run_until(&mut session.world, &update, |world| world.is_ready(0, OTHER));
    session.expect(TOTALS, UPDATED);
    check_clean(&mut session.world);
    session.world.transfer_leadership(GroupId(1), 2);
    session.expect("select count(*) from t where v = 1", "\n2400\n");
    let delete = |first, last| format!("delete from t where id between {first} and {last}");
    session.expect(&format!("begin; {} commit; {TOTALS}", in_batches(ROWS, delete)), "\n0 |");
    check_clean(&mut session.world);
}

#[test]
fn spilled_writes_are_read_in_every_way_and_rolled_back() {
    let mut session = loaded_replica_set(1);
    session.run(&format!("begin; savepoint s; {}", updates()));
    assert_ne!(cold_paths(&session.world, 0), [""; 0]);
    session.expect("delete from t where id in (2, 2399)", "DELETE 2");
    session.expect("select v from t where id = 7", "\n1\n");
    session.expect("select count(*) from t where v = 0", "\n0\n");
    session.expect("select count(*) from t where v = 1", "\n2398\n");
    session.expect("select id, v from t order by id limit 2", "1 | 1\n3 | 1\n");
    session.expect("select id, v from t order by id desc limit 2", "2400 | 1\n2398 | 1\n");
    session.expect(TOTALS, "2398 | 2398\n");
    session.expect("insert into t values (9, 0, '')", "ERROR 23505");
    session.expect(&format!("rollback to s; {TOTALS}"), LOADED);
    session.expect("commit", "COMMIT");
    check_clean(&mut session.world);
}

#[test]
fn vector_search_sees_spilled_writes() {
    let mut session = small_replica_set(1);
    session.expect("create extension vector; alter table t add at vector(2)", "ALTER TABLE");
    session.expect("create index on t using hnsw (at vector_l2_ops)", "CREATE INDEX");
    let place = |offset: u32| {
        in_batches(ROWS, |first, last| {
            format!("update t set at = array[id + {offset}, 1] where id between {first} and {last}")
        })
    };
    session.expect(&format!("begin; {} commit", inserts(ROWS)), "COMMIT");
    session.expect(&format!("begin; {} commit; analyze t", place(0)), "ANALYZE");
    let search = "select id from t order by at <-> '[107,1]' limit 1";
    session.expect(&format!("explain {search}"), "Index Scan");
    session.run(&format!("begin; {}", place(100)));
    assert_ne!(cold_paths(&session.world, 0), [""; 0]);
    session.expect(search, "\n7\n");
}

#[test]
fn readers_see_all_deferred_writes_or_none() {
    let mut session = loaded_replica_set(1);
    let update = format!("begin; {} commit", updates());
    run_until(&mut session.world, &update, |world| store(world, 0, |s| s.has_unapplied_writes()));
    session.expect("select count(*), min(v) from t", "2400 | 1\n");
}

#[test]
fn readers_do_not_wait_for_deferred_writes() {
    let mut world = loaded_replica_set(1).world;
    let (reader, old_reader) = (ConnId(7), ConnId(8));
    world.connect(0, reader);
    world.connect(0, old_reader);
    world.expect(0, reader, &[("select id from t order by id limit 1", "1")]);
    // This snapshot retains the replaced rows, which holds the writes back.
    world.expect(0, old_reader, &[("begin; select sum(v) from t", "SELECT")]);
    let changes = "delete from t where id = 2; insert into t values (0, 5, '')";
    let update =
        format!("begin; {} {changes}; savepoint s; delete from t where id = 3;", updates());
    run_until(&mut world, &format!("{update} rollback to s; commit"), |world| {
        store(world, 0, |s| s.has_unapplied_writes())
    });
    for (query, expected) in [
        ("select 'n', v, 'x' from t where id = 2399", "n1x"),
        ("select 'n', count(*), 'x' from t where id in (0, 2, 3)", "n2x"),
        ("select 'n', id, 'x' from t where v = 5", "n0x"),
        ("select 'n', sum(id), 'x' from (select id from t order by id limit 3) first", "n4x"),
    ] {
        world.query(0, reader, query);
        step_until(&mut world, |world| world.is_ready(0, reader));
        assert!(world.received(0, reader, expected), "{query}: {:?}", world.response(0, reader));
        assert!(store(&world, 0, |s| s.has_unapplied_writes()), "{query} has waited");
    }
    // A long scan can begin in the files and end in memory.
    world.query(0, reader, "select 'n', sum(v), 'x' from t");
    world.query(0, old_reader, "rollback");
    step_until(&mut world, |world| world.is_ready(0, reader));
    assert!(world.received(0, reader, "n2404x"));
    check_clean(&mut world);
}

#[test]
fn reader_that_retains_the_replaced_rows_loses_its_snapshot() {
    disable_replays();
    const READER: ConnId = ConnId(77);
    let sleeping =
        "select 'sum=' || sum(v), count(pg_sleep(case id when 1 then 20 else 0 end)) from t";
    for (replicas, at, begin, outcome) in [
        (1, 0, "begin; select count(*) from t", Some("C40001")),
        (
            3,
            2,
            "set read_preference = replica; begin read only; select count(*) from t",
            Some("C40001"),
        ),
        (1, 0, sleeping, None),
    ] {
        let mut world = loaded_replica_set(replicas).world;
        world.connect(at, READER);
        world.query(at, READER, begin);
        world.run(Duration::from_millis(100));
        assert!(store(&world, at, |store| store.pins() > 0), "{:?}", world.response(at, READER));
        let end = world.now + 15_000 * MS;
        run_until(&mut world, &format!("begin; {} commit", updates()), |world| world.now > end);
        assert!(world.received(0, OTHER, "COMMIT"), "{:?}", world.response(0, OTHER));
        assert!(store(&world, at, |store| !store.has_intents()));
        match outcome {
            Some(error) => world.expect(at, READER, &[(TOTALS, error)]),
            None => {
                // The statement starts again, and sums the new rows.
                world.run(Duration::from_secs(30));
                assert!(world.received(0, READER, "sum=2400"), "{:?}", world.response(0, READER));
            }
        }
        check_clean(&mut world);
    }
}

#[test]
fn crash_keeps_all_deferred_writes_or_none() {
    let is_half_applied = |world: &World| {
        let writes = store(world, 0, |s| s.tables().map(|t| s.table_writes(t.id)).max());
        store(world, 0, |s| s.has_unapplied_writes()) && writes > Some(u64::from(ROWS) * 3 / 2)
    };
    for replicas in [1, 3] {
        for (is_committed, totals) in [(false, LOADED), (true, UPDATED)] {
            let is_due = |world: &World| {
                if is_committed { is_half_applied(world) } else { has_stored_entries(world) }
            };
            let mut world = loaded_replica_set(replicas).world;
            run_until(&mut world, &format!("begin; {} commit", updates()), is_due);
            world.kill(0);
            world.run(Duration::from_secs(3));
            world.start(0);
            check_clean(&mut world);
            Session::in_world(world).expect(TOTALS, totals);
        }
    }
}

#[test]
fn slow_read_of_spilled_writes_does_not_cost_the_leader_its_transaction() {
    let mut world = loaded_replica_set(3).world;
    run_until(&mut world, &format!("begin; {}", updates()), |world| world.is_ready(0, OTHER));
    world.nodes[0].hung_reads = usize::MAX;
    world.query(0, OTHER, "commit");
    step_until(&mut world, |world| world.nodes[0].hung_reads < usize::MAX);
    world.run(Duration::from_secs(1));
    assert_eq!(world.leaders(GroupId(1)), [0]);
    // A disk that really hangs still does.
    step_until(&mut world, |world| world.leaders(GroupId(1)).iter().any(|at| *at != 0));
}

#[test]
fn follower_that_restarts_during_the_commit_gets_all_writes() {
    let mut session = loaded_replica_set(3);
    run_until(&mut session.world, &format!("begin; {} commit", updates()), has_stored_entries);
    session.world.kill(2);
    session.world.start(2);
    check_clean(&mut session.world);
    session.world.transfer_leadership(GroupId(1), 2);
    session.expect(TOTALS, UPDATED);
}

#[test]
fn table_of_most_of_the_memory_is_rewritten_and_reloaded() {
    let mut session = loaded_replica_set(3);
    let change_key = "begin; alter table t drop constraint t_pkey, add primary key";
    // The rows with the same key are spilled at different times.
    let number =
        |first, last| format!("update t set v = id % 2399 where id between {first} and {last}");
    session.expect(&in_batches(ROWS, number), "UPDATE 50");
    session.expect(&format!("{change_key} (v)"), "ERROR 23505");
    session.expect("rollback", "ROLLBACK");
    run_until(&mut session.world, &format!("{change_key} (v, id); commit"), |world| {
        world.is_ready(0, OTHER)
    });
    assert!(session.world.received(0, OTHER, "ALTER TABLE"));
    session.expect("select count(*) from t", "\n2400\n");
    session.expect(&format!("begin; truncate t; {} commit", inserts(ROWS)), "COMMIT");
    session.expect(TOTALS, LOADED);
    check_clean(&mut session.world);
}

#[test]
fn table_of_most_of_the_memory_is_rewritten_while_a_slot_exists() {
    for (sets, factor) in [(1, 3), (3, 1)] {
        let mut session = loaded_sets(sets, factor);
        session.expect("select pg_create_logical_replication_slot('s', 'test_decoding')", "(s,");
        let rewrite = "begin; update t set v = 1 where id = 1; commit;
                       begin; alter table t alter v type bigint using v + id;
                       update t set v = -v where id = 2; delete from t where id = 3; commit";
        session.expect(rewrite, "COMMIT");
        session.expect("alter table t alter v type int", "ERROR 53200");
        session.expect("begin; alter table t alter v type int; commit", "COMMIT");
        let rows = ROWS * u32::from(sets);
        session.expect("select count(*) + 3 from t where v = id", &format!("\n{rows}\n"));
        let changes = "select string_agg(split_part(split_part(data, ' note', 1), ': ', 3), ', ')
                       from pg_logical_slot_get_changes('s', null, null) where data like 'table%'";
        let expected = "id[integer]:1 v[integer]:1, id[integer]:2 v[bigint]:-2, id[integer]:3\n";
        session.expect(changes, &format!("\n{expected}"));
        session.expect("select pg_drop_replication_slot('s')", "SELECT 1");
        check_clean(&mut session.world);
    }
}

#[test]
fn rows_take_the_room_of_another_table_that_is_dropped_or_emptied() {
    let mut session = small_replica_set(3);
    let into_other = inserts(ROWS).replace("into t ", "into other ");
    session.expect("create table other (like t including all)", "CREATE TABLE");
    session.expect(&format!("begin; {into_other} commit"), "COMMIT");
    session.expect(&format!("begin; delete from other; {} commit", inserts(ROWS)), "COMMIT");
    session.expect(TOTALS, LOADED);
    session.expect(&format!("begin; drop table t; {into_other} commit"), "COMMIT");
    session.expect("select count(*), sum(v) from other", LOADED);
    check_clean(&mut session.world);
}

const BUILD: &str = "create unique index by_call on t (stored(id)) nulls not distinct";
const SEARCH: &str = "select count(*) from t where stored(id) between -10 and -1";
const BUILT: &str = "select count(*) from pg_class where relname = 'by_call'";

/// Returns `sets` replica sets of `factor` instances, in which `t` takes most of the memory.
fn loaded_sets(sets: u8, factor: u8) -> Session {
    let mut session = match sets {
        1 => small_replica_set(factor),
        _ => Session::in_world(cluster_of(sets, factor, use_little_memory)),
    };
    let create = "create table if not exists t (id int primary key, v int, note text)
                  distributed by (id)";
    session.expect(&format!("{FUNCTIONS}; {create}"), "CREATE TABLE");
    session.expect(&format!("begin; {} commit", inserts(ROWS * u32::from(sets))), "COMMIT");
    session
}

#[test]
fn table_of_most_of_the_memory_stores_an_index_expression() {
    for (sets, factor) in [(1, 3), (3, 1)] {
        let mut session = loaded_sets(sets, factor);
        let setup = "create table child (id int references t); create publication p for table t";
        session.expect(setup, "CREATE PUBLICATION");
        session.expect("select pg_create_logical_replication_slot('s', 'test_decoding')", "(s,");
        // The files keep the rows of the first index, whose expression has another type.
        let undone = "begin isolation level read committed; savepoint s;
                      create index on t ((stored(id)::text)); rollback to s";
        session.expect(&format!("{undone}; {BUILD}; {SEARCH}"), "\n10\n");
        assert_ne!(cold_paths(&session.world, 0), [""; 0]);
        session.expect("commit", "COMMIT");
        session.expect(&format!("explain {SEARCH}"), "by_call");
        session.expect(SEARCH, "\n10\n");
        let trigger = "create function noted() returns event_trigger language plpgsql
                       as 'begin raise notice ''noted''; end';
                       create event trigger noted on ddl_command_end execute function noted()";
        session.expect(trigger, "CREATE EVENT TRIGGER");
        session.expect("create index on t (stored(v))", "NOTICE noted\nCREATE INDEX");
        let changes = "select count(*) from pg_logical_slot_get_changes('s', null, null)
                       where data like 'table%'";
        session.expect(changes, "\n0\n");
        session.expect("select pg_drop_replication_slot('s')", "SELECT 1");
        check_clean(&mut session.world);
    }
}

#[test]
fn interrupted_index_build_stores_all_expressions_or_none() {
    let has_spilled: fn(&World) -> bool =
        |world| world.state(0, |s| s.transactions.has_spilled_writes());
    let is_decided: fn(&World) -> bool = |world| store(world, 0, |s| s.has_unapplied_writes());
    for (sets, factor) in [(1, 1), (1, 3), (3, 1)] {
        let mut session = loaded_sets(sets, factor);
        session.world.connect(0, OTHER);
        session.world.query(0, OTHER, &format!("set application_name = builder; {BUILD}"));
        step_until(&mut session.world, has_spilled);
        let cancel = "select pg_cancel_backend(pid) from pg_stat_activity
                      where application_name = 'builder'";
        session.expect(cancel, "\nt\n");
        check_clean(&mut session.world);
        assert!(session.world.received(0, OTHER, "C57014"));
        for (is_due, built) in
            [(has_spilled, "\n0\n"), (has_stored_entries, "\n0\n"), (is_decided, "\n1\n")]
        {
            let mut world = session.world;
            // Outside a block, the build would copy the table instead of updating it.
            world.query(0, OTHER, &format!("begin; {BUILD}; commit"));
            step_until(&mut world, is_due);
            world.kill(0);
            world.run(Duration::from_secs(3));
            world.start(0);
            world.run(Duration::from_secs(10));
            check_clean(&mut world);
            if world.leaders(GroupId(1)) != [0] {
                world.transfer_leadership(GroupId(1), 0);
            }
            world.connect(0, OTHER);
            session = Session::in_world(world);
            session.expect(BUILT, built);
            session.expect(SEARCH, "\n10\n");
        }
    }
}

#[test]
fn result_that_cannot_fit_fails_before_the_commit_and_names_a_limit() {
    let mut world = small_replica_set(1).world;
    run_until(&mut world, &format!("begin; {}", inserts(3 * ROWS)), |world| {
        world.is_ready(0, OTHER)
    });
    let (response, _) = world.response(0, OTHER).unwrap();
    assert!(response.contains("53200") && response.contains("with --memory 1"), "{response}");
    assert!(response.matches("INSERT 0 50").count() < 2 * ROWS as usize / 50);
    world.expect(0, OTHER, &[("rollback", "ROLLBACK")]);
    check_clean(&mut world);
}

#[test]
fn single_statements_change_most_of_the_memory() {
    let mut session = small_replica_set(1);
    let rows = "select g id, 0 v, repeat('x', 2000) note from generate_series(1, 2400) g";
    session.expect(&format!("create table copy as {rows}"), "SELECT 2400");
    session.expect("drop table copy", "DROP TABLE");
    session.world.run(Duration::from_secs(1));
    session.expect(&format!("insert into t {rows}"), "INSERT 0 2400");
    session.expect(TOTALS, LOADED);
    session.expect("update t set v = v + 1 where note <> ''", "UPDATE 2400");
    session.expect(TOTALS, UPDATED);
    // A second reading of the table would take further values.
    session.run("create sequence s");
    session.expect("update t set v = nextval('s')", "UPDATE 2400");
    session.expect("select min(v), max(v) from t", "1 | 2400\n");
    session.expect("begin isolation level read committed; update t set v = 0", "UPDATE 2400");
    session.world.connect(0, OTHER);
    assert!(!session.world.returns(0, OTHER, "insert into t values (0, 0, '')", "INSERT"));
    session.expect("commit", "COMMIT");
    check_clean(&mut session.world);
    session.expect(TOTALS, "2401 | 0\n");
}

/// Returns `count` replica sets with the empty table `t`, which has `options`, and the sequence
/// `s`. The changes of 2,400 rows of 2,000 bytes take over twice the memory of a statement.
fn sets_with_small_statements(count: usize, placement: &str, options: &str) -> World {
    let (mut world, conn) = (replica_sets(count), ConnId(1));
    change_limits(&mut world, |limits| {
        (limits.statement_memory, limits.spill_from) = (2 << 20, 3 << 19);
        limits.cold = ColdLimits::for_memory(MEMORY);
    });
    let placement = format!("alter system set default_placement = {placement}");
    let create = format!("create table t (id int primary key, v int, note text) {options}");
    let statements = ["drop table account", &placement, &create, "create sequence s"];
    world.expect(0, conn, &statements.map(|sql| (sql, "")));
    world.run(Duration::from_secs(2));
    probe::begin_run(vec![], None);
    world
}

fn marks(name: &str) -> u64 {
    probe::marks_reached().get(name).copied().unwrap_or(0)
}

const OUTGROWN: &str = "statement: a write outgrows its memory";
const BATCHED: &str = "statement: runs as a query and batches of writes";
const NUMBERS: &str = "select min(v) || ' ' || max(v) || ' ' || count(distinct v) from t";
const LOAD: &str =
    "insert into t select g, nextval('s'), repeat('x', 2000) from generate_series(1, 2400) g";

#[test]
fn write_of_twice_the_limit_reads_its_source_once() {
    for (count, at, placement, options) in [
        (1, 0, "sharded", ""),
        (1, 0, "sharded", "using vinyl"),
        (3, 0, "sharded", ""),
        (2, 0, "home", ""),
        (2, 1, "home", ""),
    ] {
        let mut world = sets_with_small_statements(count, placement, options);
        let update = "update t set v = nextval('s') where id % 10 <> 0 and note like '%x'";
        let grow = "update t set v = nextval('s'), note = repeat(note, 4) where id % 4 = 0";
        let statements = [
            (LOAD, "INSERT 0 2400"),
            (NUMBERS, "1 2400 2400"),
            (update, "UPDATE 2160"),
            (NUMBERS, "10 4560 2400"),
            (grow, "UPDATE 600"),
            (NUMBERS, "10 5160 2400"),
        ];
        for (sql, expected) in statements {
            world.query(at, ConnId(1), sql);
            let deadline = world.now + 60_000 * MS;
            while !world.is_ready(at, ConnId(1)) && world.now < deadline {
                world.run(Duration::from_millis(100));
            }
            let response = world.response(at, ConnId(1));
            assert!(
                world.received(at, ConnId(1), expected),
                "{count} {placement} {sql}: {response:?}"
            );
        }
        assert_eq!((marks(BATCHED), marks(OUTGROWN)), (3, 0), "{count} {placement} {options}");
        world.expect(at, ConnId(1), &[("update t set v = 0 where id % 50 = 0", "UPDATE 48")]);
        assert_eq!(marks(BATCHED), 3, "a small write was divided");
    }
}

#[test]
fn oversized_write_leaves_its_memory_to_the_writes() {
    let (mut world, mut held) = (sets_with_small_statements(1, "sharded", ""), 0);
    world.query(0, ConnId(1), LOAD);
    // The source has been read completely when the first batch is written.
    while world.usage(0).locked_rows == 0 {
        assert!(!world.is_ready(0, ConnId(1)), "{:?}", world.response(0, ConnId(1)));
        held = world.usage(0).statement_bytes;
        world.step();
    }
    assert!(held < 3 << 19, "the statement holds {held} bytes");
}

#[test]
fn write_of_an_unforeseen_size_skips_no_sequence_values() {
    let mut world = sets_with_small_statements(1, "sharded", "");
    let join = format!("{LOAD} join generate_series(1, 2400) h on g = h");
    world.expect(0, ConnId(1), &[(&join, "INSERT 0 2400"), (NUMBERS, "1 2400 2400")]);
    assert_eq!((marks(BATCHED), marks(OUTGROWN)), (1, 1));
}

#[test]
fn keys_of_most_of_the_memory_are_updated() {
    let mut session = loaded_replica_set(1);
    session.expect("update t set id = -id", "UPDATE 2400");
    session.expect("select count(*), min(id), max(id) from t", "2400 | -2400 | -1\n");
    check_clean(&mut session.world);
    session.expect("update t set v = id", "UPDATE 2400");
    session.expect("create unique index on t (v)", "CREATE INDEX");
    session.expect("update t set v = -v", "UPDATE 2400");
    session.expect("update t set v = v % 2399", "ERROR 23505");
    session.expect("select count(*) from t where v = -id", "\n2400\n");
    check_clean(&mut session.world);
}

#[test]
fn load_references_more_parents_than_it_can_lock() {
    for level in ["serializable", "read committed"] {
        // The locks on all parents would take 6.4 MB.
        let mut session = instance_with(|limits| Limits {
            statement_memory: 6 << 20,
            spill_from: 4 << 20,
            ..limits
        });
        let create = "create table p (id int primary key, n int);
            create table c (id int primary key, p int references p)";
        session.expect(create, "CREATE TABLE");
        session.expect("insert into p select generate_series(1, 40000)", "INSERT 0 40000");
        session.run(&format!("begin isolation level {level}"));
        let load = "insert into c select g, g from generate_series(1, 40000) g";
        session.expect(load, "INSERT 0 40000");
        let world = &mut session.world;
        world.connect(0, OTHER);
        world.expect(0, OTHER, &[("update p set n = 1 where id = 39999", "UPDATE 1")]);
        assert!(!world.returns(0, OTHER, "delete from p where id = 39999", "DELETE"));
        session.expect("commit", "COMMIT");
        step_until(&mut session.world, |world| world.is_ready(0, OTHER));
        let response = session.world.response(0, OTHER).unwrap().0;
        assert!(response.contains("23503"), "{level}: {response}");
    }
}

#[test]
fn cascade_deletes_more_children_than_it_can_lock() {
    let mut session =
        instance_with(|limits| Limits { statement_memory: 6 << 20, spill_from: 4 << 20, ..limits });
    let create = "create table p (id int primary key, note text);
        create table c (id int primary key, p int references p on delete cascade);
        create index on c (p)";
    session.expect(create, "CREATE INDEX");
    session.expect("insert into p select generate_series(0, 39999)", "INSERT 0 40000");
    session.expect("insert into c select id, id from p", "INSERT 0 40000");
    session.expect("delete from p", "DELETE 40000");
    session.expect("select count(*) from c", "\n0\n");
}

#[test]
fn narrow_rows_whose_intents_would_not_fit_are_deleted() {
    let mut session = small_replica_set(1);
    session.expect("create table n (id int primary key)", "CREATE TABLE");
    for first in (1..60_000).step_by(5_000) {
        let load = format!("insert into n select {first} + g from generate_series(0, 4999) g");
        session.expect(&load, "INSERT 0 5000");
    }
    session.expect("delete from n where id % 1000 <> 0", "DELETE 59940");
    session.expect("select count(*) from n", "\n60\n");
    check_clean(&mut session.world);
}

#[test]
fn action_of_one_parent_changes_children_that_take_most_of_the_memory() {
    for level in ["serializable", "read committed"] {
        let mut session = loaded_replica_set(1);
        let create = "create table p (id int primary key); insert into p values (0);
            alter table t add foreign key (v) references p on update cascade on delete set null";
        session.expect(create, "ALTER TABLE");
        session.expect(&format!("begin isolation level {level}"), "BEGIN");
        session.expect("update p set id = 1 where id = 0", "UPDATE 1");
        session.expect("commit", "COMMIT");
        session.expect(TOTALS, UPDATED);
        session.expect("delete from p where id = 1", "DELETE 1");
        session.expect("select count(*) from t where v is null", "\n2400\n");
        check_clean(&mut session.world);
    }
}

#[test]
fn after_triggers_fire_for_rows_that_take_most_of_the_memory() {
    let mut session = loaded_replica_set(1);
    let create = "create sequence s;
        create function f() returns trigger language plpgsql as $$ begin
            if new.v = old.v + 1 and new.note = old.note then perform nextval('s'); end if;
            return null;
        end $$;
        create trigger counter after update on t for each row execute function f()";
    session.expect(create, "CREATE TRIGGER");
    session.expect("update t set v = v + 1", "UPDATE 2400");
    session.expect("select currval('s')", "\n2400\n");
    session.expect(TOTALS, UPDATED);
    check_clean(&mut session.world);
}

#[test]
fn large_update_shrinks_its_batches_to_the_memory_of_all_sessions() {
    let mut session = instance_with(|limits| Limits { working_memory: 8 << 20, ..limits });
    session.expect("create table t (id int primary key, v int, note text)", "CREATE TABLE");
    for first in (0..6_000).step_by(300) {
        let rows = format!("generate_series({first}, {first} + 299) g");
        session.expect(&format!("insert into t select g, 0, repeat('x', 2000) from {rows}"), "300");
    }
    session.expect("update t set v = v + 1", "UPDATE 6000");
    session.expect(TOTALS, "6000 | 6000\n");
}

#[test]
fn rows_of_a_truncated_table_are_not_locked() {
    let mut session = small_replica_set(1);
    for level in ["serializable", "read committed"] {
        session.run(&format!("begin isolation level {level}; truncate t"));
        session.expect(&inserts(100), "INSERT 0 50");
        assert_eq!(session.world.state(0, |state| state.transactions.locks.count()), 0);
        session.expect(&format!("commit; {TOTALS}"), "100 | 0\n");
    }
}
