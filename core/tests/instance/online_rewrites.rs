//! Tests of rewrites and new unique indexes that run while writers continue.

use basalt_cluster::rewrite_progress::{RewritePhase, RewriteProgress};

use super::concurrent_indexes::FUNCTIONS;
use super::memory_limit::set_memory;
use super::world::{audit, change_limits, cluster_of, served_buckets};
use super::*;

const DDL: ConnId = ConnId(7);
const WRITER: ConnId = ConnId(8);
const IDLE: ConnId = ConnId(9);
const ROWS: u64 = 300;
const COLUMNS: &str = "id int primary key, tenant int not null, k int, pad text";
const DIFFERENCES: &str = "select 'differ ' || count(*) || '.' from (
    (select id::int, tenant, k::int from t except all select id, tenant, k from mirror) union all
    (select id, tenant, k from mirror except all select id::int, tenant, k::int from t)) d";

/// Returns a cluster with the table `t`, which is defined by `table`, and its copy `mirror`.
fn cluster_with(sets: u8, factor: u8, table: &str) -> World {
    let mut world = cluster_of(sets, factor, |limits| limits.page_rows = 16);
    for conn in [DDL, WRITER, IDLE] {
        world.connect(0, conn);
    }
    let setup = format!(
        "create table t ({COLUMNS}) {table}; create table mirror ({COLUMNS});
         insert into mirror select g, g % 50, g, null from generate_series(1, {ROWS}) g;
         insert into t select id, tenant, k, repeat('x', 4000) from mirror"
    );
    world.expect(0, DDL, &[(&setup, &format!("INSERT 0 {ROWS}"))]);
    world
}

/// Returns the statement with this `number` of a writer that changes `t` and `mirror` alike. The
/// values of `k` stay unique, but pass from one row to another.
fn write(number: u64) -> String {
    let (id, other) = (number * 37 % ROWS + 1, number * 101 % ROWS + 1);
    let change = match number % 5 {
        0 => format!("delete from @ where id = {id}"),
        1 => format!("insert into @ values ({0}, 7, {0})", ROWS + number),
        2 => format!("update @ set tenant = tenant + 1 where id = {id}"),
        3 => format!("update @ set id = -{number} where id = {id}"),
        _ => format!("update @ set k = {} - k where k in ({id}, {other})", id + other),
    };
    format!("with m as ({}) {}", change.replace('@', "mirror"), change.replace('@', "t"))
}

fn progress(world: &World) -> Option<RewriteProgress> {
    world.state(0, |state| state.monitor.rewrites().pop())
}

/// Runs the next write to its end, and calls `on_step` before each event. It must get no error.
fn run_write(world: &mut World, writes: &mut u64, on_step: &mut impl FnMut(&mut World)) {
    let deadline = world.now + 30_000 * MS;
    *writes += 1;
    world.query(0, WRITER, &write(*writes));
    while !world.is_ready(0, WRITER) {
        assert!(world.now < deadline, "{}: {:?}", write(*writes), progress(world));
        on_step(world);
        world.step();
    }
    let response = world.response(0, WRITER);
    assert!(!world.received(0, WRITER, "ERROR"), "{}: {response:?}", write(*writes));
}

/// Runs `change` beside a writer that must get no error, and calls `on_step` before each event.
/// Returns the number of rows that the change has copied again.
fn change_under_load(
    world: &mut World,
    change: &str,
    writes: &mut u64,
    mut on_step: impl FnMut(&mut World),
) -> u64 {
    let (deadline, mut rows_changed) = (world.now + 60_000 * MS, 0);
    world.query(0, DDL, change);
    while !world.is_ready(0, DDL) {
        assert!(world.now < deadline, "{change}: {:?}", progress(world));
        run_write(world, writes, &mut |world| {
            rows_changed = rows_changed.max(progress(world).map_or(0, |of| of.rows_changed));
            on_step(world);
        });
    }
    rows_changed
}

/// Asserts that `t` has all writes, and that no replica keeps storage outside the catalog.
fn assert_intact(world: &mut World) {
    world.expect(0, IDLE, &[(DIFFERENCES, "differ 0.")]);
    audit(world);
    world.check_stores();
    for at in (0..world.nodes.len()).filter(|at| world.nodes[*at].instance.is_some()) {
        world.state(at, |state| {
            let (shard, ring) = (state.replicas.shard.as_ref(), state.replicas.ring.as_ref());
            let (shard, catalog) = (shard.unwrap(), &ring.unwrap().state.catalog);
            assert!(shard.drafts().is_empty());
            assert!(shard.store.tables().all(|table| catalog.databases.table(table.id).is_some()));
        });
    }
}

#[test]
fn each_kind_of_change_keeps_the_writes_that_arrive_while_it_runs() {
    for sets in [1, 3] {
        let (mut world, mut writes) = (cluster_with(sets, 1, "distributed by (id)"), 0);
        world.expect(0, DDL, &[("create index by_tenant on t (tenant)", "CREATE INDEX")]);
        world.expect(0, DDL, &[(FUNCTIONS, "CREATE FUNCTION")]);
        // The rows do not fit in one batch, so the change also catches up during its scan.
        change_limits(&mut world, |limits| limits.statement_memory = 1 << 20);
        for change in [
            "create unique index by_k on t (k)",
            "alter table t distributed by (tenant)",
            "alter table t alter id type bigint",
            "create unique index on t (tenant, k)",
            "alter table t alter k type numeric using k + 0",
            "alter table t set access method vinyl",
            "alter table t drop constraint t_pkey, add primary key (tenant, id)",
            "alter table t set access method memtx",
            "alter table t distributed globally",
            "alter table t distributed by (id)",
            "alter index by_tenant set (global)",
            "create index concurrently on t ((100 / (tenant + 1)))",
            "create unique index on t (stored(id::int))",
            "alter table t alter tenant type int using -stored(tenant)",
            "alter table t drop constraint t_pkey",
            "alter table t add primary key (id)",
        ] {
            let rows_changed = change_under_load(&mut world, change, &mut writes, |_| {});
            assert!(!world.received(0, DDL, "ERROR"), "{change}: {:?}", world.response(0, DDL));
            // A single replica set can complete the change during one write.
            assert!(rows_changed > 0 || sets == 1, "{change} has met no write");
            assert_intact(&mut world);
        }
    }
}

#[test]
fn values_that_cannot_be_computed_again_follow_the_writes() {
    let functions = "create table offsets as select 1000 as n;
        create function shifted(k int) returns int language plpgsql
            as 'begin return k + (select n from offsets); end';
        create function exists_in_t(key int) returns bool language plpgsql
            as 'begin return exists (select from t where id = key) or key is not null; end'";
    for (sets, table) in
        [(3, "distributed by (id)"), (2, "using vinyl"), (2, "distributed globally")]
    {
        let (mut world, mut writes) = (cluster_with(sets, 1, table), 0);
        world.expect(0, DDL, &[(functions, "CREATE FUNCTION")]);
        change_limits(&mut world, |limits| limits.statement_memory = 1 << 20);
        for change in [
            "alter table t add token uuid unique default gen_random_uuid()",
            "alter table t drop constraint t_pkey, add number serial primary key, add unique (id)",
            "alter table t alter k type bigint using shifted(k) - 1000, add check (exists_in_t(id))",
            "alter table t drop number, drop token, add primary key (id)",
        ] {
            let rows_changed = change_under_load(&mut world, change, &mut writes, |_| {});
            world.assert_received(0, DDL, "ALTER TABLE");
            assert!(rows_changed > 0, "{change} has met no write");
            assert_intact(&mut world);
        }
    }
}

/// Starts `change`, and returns once it has copied the tables and waits for `IDLE` to commit.
fn hold_change(world: &mut World, tables: &str, change: &str) {
    world.expect(0, IDLE, &[(&format!("begin; lock {tables} in row exclusive mode"), "LOCK")]);
    world.query(0, DDL, change);
    world.run(Duration::from_secs(2));
    let phase = progress(world).map(|of| of.phase);
    assert_eq!(phase, Some(RewritePhase::WaitingForTransactions), "{change}");
}

#[test]
fn foreign_key_on_converted_values_follows_the_writes_to_both_tables() {
    let mut world = cluster_with(2, 1, "distributed by (id)");
    let setup = "create table parent (id numeric primary key) partition by hash (id);
        create table child (id int primary key, parent numeric references parent);
        create table parent_0 partition of parent for values with (modulus 2, remainder 0);
        create table parent_1 partition of parent for values with (modulus 2, remainder 1);
        insert into parent values (1), (1.2), (2.2), (3.2), (3);
        insert into child values (1, 1.2), (2, 2.2)";
    world.expect(0, DDL, &[(setup, "INSERT 0 2")]);
    let round = "alter table child alter parent type numeric using round(parent)";
    for (write, result) in [
        ("select", "Key (parent)=(2) is not present"),
        ("delete from child where id = 2; delete from parent where id = 1", "Key (parent)=(1) is"),
        ("insert into parent values (1); insert into child values (4, 2.2)", "Key (parent)=(2) is"),
        ("update child set parent = 3.2 where id = 4", "ALTER TABLE"),
    ] {
        hold_change(&mut world, "child", round);
        world.expect(0, WRITER, &[(&format!("{write}; select 'written'"), "written")]);
        world.expect(0, IDLE, &[("commit", "COMMIT")]);
        world.run(Duration::from_secs(1));
        world.assert_received(0, DDL, result);
    }
    assert_intact(&mut world);
}

#[test]
fn parent_that_exists_only_between_two_rounds_does_not_satisfy_a_foreign_key() {
    let mut world = cluster_with(1, 1, "");
    let setup = "create table parent (id int primary key, code int unique);
        create table child (id int primary key, parent int, delay int);
        create function slowly(delay int) returns int language plpgsql
            as 'begin perform pg_sleep(delay); return delay; end';
        insert into parent values (1, 1); insert into child values (1, 2, 0), (2, null, 0)";
    world.expect(0, DDL, &[(setup, "INSERT 0 2")]);
    let change = "alter table child alter delay type bigint using slowly(delay),
        add foreign key (parent) references parent (code)";
    for (add, remove) in [
        ("insert into parent values (2, 2)", "delete from parent where id = 2"),
        ("update parent set code = 2", "update parent set code = 1"),
    ] {
        hold_change(&mut world, "child", change);
        // The conversion of this row delays a round between its snapshots and its query.
        world.expect(0, WRITER, &[("update child set delay = 3 where id = 2", "UPDATE 1")]);
        world.expect(0, WRITER, &[(add, " 1")]);
        while progress(&world).is_some_and(|of| of.rows_changed == 0) {
            world.step();
        }
        world.run(Duration::from_millis(10));
        world.expect(0, WRITER, &[(&format!("{remove}; update child set delay = 0"), "UPDATE 2")]);
        world.expect(0, IDLE, &[("commit", "COMMIT")]);
        world.run(Duration::from_secs(1));
        world.assert_received(0, DDL, "Key (parent)=(2) is not present");
    }
}

#[test]
fn deferrable_keys_and_exclusion_constraints_follow_the_writes() {
    let mut world = cluster_with(2, 1, "distributed by (id)");
    let exclude = "alter table t add exclude using gist (int4range(k, k + 1) with &&)";
    for (change, violation) in [
        ("alter table t add unique (k) deferrable", "Key (k)=(2) is duplicated"),
        ("alter table t add z int unique, add unique (k), alter k set not null", "is duplicated"),
        (exclude, "C23P01"),
    ] {
        for (write, result) in [("k = 2 where id = 1", violation), ("k = 1 where id = 1", "ALTER")]
        {
            hold_change(&mut world, "t", change);
            world.expect(0, WRITER, &[(&format!("update t set {write}"), "UPDATE 1")]);
            world.expect(0, IDLE, &[("commit", "COMMIT")]);
            world.run(Duration::from_secs(1));
            world.assert_received(0, DDL, result);
        }
        let drop = "alter table t drop constraint if exists t_k_key";
        world.expect(0, DDL, &[(drop, "ALTER TABLE")]);
        assert_intact(&mut world);
    }
}

#[test]
fn switch_does_not_scan_the_tables_of_a_foreign_key() {
    let mut events = Vec::new();
    for rows in [100, 3000] {
        let mut world = cluster_with(2, 1, "distributed by (id)");
        let setup = format!(
            "create table child (id int primary key, parent int references t) distributed by (id);
             insert into child select g, g % {ROWS} + 1 from generate_series(1, {rows}) g"
        );
        world.expect(0, DDL, &[(&setup, "INSERT")]);
        world.query(0, DDL, "alter table child alter parent type bigint using parent + 0");
        while progress(&world).is_none_or(|of| of.phase != RewritePhase::Switching) {
            world.step();
        }
        let mut count = 0;
        while !world.is_ready(0, DDL) {
            world.step();
            count += 1;
        }
        world.assert_received(0, DDL, "ALTER TABLE");
        events.push(count);
    }
    assert!(events[1] < 3 * events[0] / 2, "{events:?}");
}

#[test]
fn open_transaction_delays_the_switch_but_no_writer() {
    let mut world = cluster_with(2, 1, "distributed by (id)");
    let child = "create table child (id int primary key references t, n int)";
    let phase = "select relid::regclass || ': ' || phase || ', ' || (tuples_done >= 300)
                 from pg_stat_progress_rewrite";
    world.expect(0, DDL, &[(child, "CREATE TABLE")]);
    for (open, change) in [
        ("insert into child values (1)", "alter table t distributed by (tenant)"),
        ("lock table t in access share mode", "alter table t alter id type bigint"),
    ] {
        world.expect(0, IDLE, &[(&format!("begin; {open}; select 'open'"), "open")]);
        world.query(0, DDL, change);
        world.run(Duration::from_secs(2));
        world.expect(0, WRITER, &[(phase, "t: waiting for transactions, true")]);
        world.query(0, WRITER, &write(2));
        world.run(Duration::from_millis(20));
        world.assert_received(0, WRITER, "UPDATE 1");
        assert!(!world.is_ready(0, DDL));
        world.expect(0, IDLE, &[("commit", "COMMIT"), (phase, "SELECT 0")]);
        world.assert_received(0, DDL, "ALTER TABLE");
        assert_intact(&mut world);
    }
}

#[test]
fn violation_that_is_written_during_the_change_fails_only_the_change() {
    let mut world = cluster_with(2, 1, "distributed by (id)");
    for (change, value, error) in [
        ("create unique index on t (k)", 5, "Key (k)=(5) is duplicated"),
        ("alter table t drop constraint t_pkey, add primary key (k)", 6, "Key (k)=(6) is dup"),
        ("alter table t alter k type smallint", 100_000, "C22003"),
        ("create index concurrently on t ((1 / k))", 0, "C22012"),
    ] {
        let violate = format!("begin; update t set k = {value} where id = 1");
        world.expect(0, IDLE, &[(&violate, "UPDATE 1")]);
        world.query(0, DDL, change);
        world.run(Duration::from_secs(1));
        world.expect(0, IDLE, &[("commit", "COMMIT")]);
        world.assert_received(0, DDL, error);
        world.expect(0, IDLE, &[("update t set k = 1 where id = 1", "UPDATE 1")]);
        assert_intact(&mut world);
    }
}

#[test]
fn local_key_is_checked_across_pages_and_for_later_writes() {
    for table in ["distributed by (k)", "using vinyl distributed by (k)", "distributed globally"] {
        let mut world = cluster_with(2, 1, table);
        let create = "create unique index on t (k)";
        // Of these adjacent pairs, one is at the end of a page.
        for id in 2..=18 {
            let share = format!("update t set k = k - 1 where id = {id}");
            let restore = format!("update t set k = id where id = {id}");
            let error = format!("Key (k)=({}) is duplicated", id - 1);
            world.expect(0, DDL, &[(&share, "UPDATE 1"), (create, &error), (&restore, "UPDATE 1")]);
        }
        for (change, value, result) in [
            (create, "k + 1", "Key (k)=(2) is duplicated"),
            ("alter table t alter k type bigint, add unique (k)", "k + 1", "Key (k)=(2) is dup"),
            (create, "-1", "CREATE INDEX"),
        ] {
            let update = format!("begin; update t set k = {value} where id = 1");
            world.expect(0, IDLE, &[(&update, "UPDATE 1")]);
            world.query(0, DDL, change);
            world.run(Duration::from_secs(1));
            world.expect(
                0,
                IDLE,
                &[("commit", "COMMIT"), ("update t set k = 1 where id = 1", "UPD")],
            );
            world.assert_received(0, DDL, result);
        }
        assert_intact(&mut world);
    }
}

#[test]
fn event_triggers_share_the_transaction_of_an_online_change() {
    let mut world = cluster_with(2, 1, "distributed by (id)");
    let setup = "create table log (n int, event text);
        create function note() returns event_trigger language plpgsql
            as 'begin insert into log values (1, tg_event); end';
        create event trigger first on ddl_command_start execute function note();
        create event trigger last on ddl_command_end execute function note()";
    let count = "select 'n' || count(*) || '.' from log";
    world.expect(0, DDL, &[(setup, "CREATE EVENT TRIGGER")]);
    for (change, before, after) in [
        ("alter table t distributed by (tenant)", "n0.", "n2."),
        ("create unique index concurrently on t (k)", "n2.", "n4."),
    ] {
        world.expect(0, IDLE, &[("begin; update t set k = k where id = 1", "UPDATE 1")]);
        world.query(0, DDL, change);
        world.run(Duration::from_secs(1));
        assert_eq!(progress(&world).unwrap().phase, RewritePhase::WaitingForTransactions);
        world.expect(0, WRITER, &[(&write(2), "UPDATE 1"), (count, before)]);
        world.expect(0, IDLE, &[("commit", "COMMIT"), (count, after)]);
        assert!(!world.received(0, DDL, "ERROR"), "{:?}", world.response(0, DDL));
        assert_intact(&mut world);
    }
    // A copy would lack the row that the first trigger has inserted.
    world.expect(0, DDL, &[("alter table log alter n type bigint", "ALTER TABLE"), (count, "n6.")]);
}

#[test]
fn keys_are_checked_between_event_triggers_that_read() {
    for (sets, event) in [(1, "start"), (2, "start"), (1, "end"), (2, "end")] {
        let mut world = cluster_with(sets, 1, "distributed by (id)");
        let setup = format!(
            "create table log (n bigint primary key);
             create function note() returns event_trigger language plpgsql as 'declare m int; begin
                 select count(*) into m from log; perform from mirror; insert into log values (m); end';
             create event trigger note on ddl_command_{event} execute function note()"
        );
        world.expect(0, DDL, &[(&setup, "CREATE EVENT TRIGGER")]);
        for (change, result) in [
            ("alter table t add seat int unique deferrable", "ALTER TABLE"),
            ("alter table t alter k type bigint, add unique (tenant) deferrable", "23505"),
            ("alter table t alter k type bigint, add unique (k) deferrable", "ALTER TABLE"),
            ("select 'n' || count(*) || '.' from log", "n2."),
        ] {
            world.query(0, DDL, change);
            world.run(Duration::from_secs(3));
            world.assert_received(0, DDL, result);
        }
    }
}

#[test]
fn buckets_move_after_the_change_and_delay_no_writer() {
    let (mut world, mut writes) = (cluster_with(2, 1, "distributed by (id)"), 0);
    world.expect(0, IDLE, &[("begin; lock t in row exclusive mode", "LOCK TABLE")]);
    world.query(0, DDL, "alter table t distributed by (tenant)");
    world.run(Duration::from_secs(1));
    let started = progress(&world).unwrap().started;
    let joiner =
        world.add_with(|config| (config.replication_factor, config.limits.buckets) = (1, 120));
    for _ in 0..50 {
        world.run(Duration::from_millis(100));
        let began = world.now;
        run_write(&mut world, &mut writes, &mut |_| {});
        assert!(
            world.now - began < 250 * MS,
            "a writer has waited {} ms",
            (world.now - began) / MS
        );
    }
    assert_eq!(progress(&world).unwrap().started, started);
    world.expect(0, IDLE, &[("commit", "COMMIT")]);
    world.assert_received(0, DDL, "ALTER TABLE");
    // These changes begin while buckets are on their way.
    for key in ["id", "tenant"].into_iter().cycle().take(40) {
        if served_buckets(&world, joiner) == 40 {
            break;
        }
        let change = format!("alter table t distributed by ({key})");
        change_under_load(&mut world, &change, &mut writes, |_| {});
        world.assert_received(0, DDL, "ALTER TABLE");
        world.run(Duration::from_millis(200));
    }
    assert_eq!(served_buckets(&world, joiner), 40);
    assert_intact(&mut world);
}

#[test]
fn change_of_several_tables_that_queues_behind_a_copy_delays_no_writer() {
    let mut world = cluster_with(2, 1, "distributed by (id)");
    let (queued, child) = (ConnId(1), "create table child (id int primary key, n int)");
    world.expect(0, IDLE, &[(child, "CREATE"), ("begin; insert into child values (1)", "INSERT")]);
    world.query(0, DDL, "alter table child alter n type bigint");
    world.run(Duration::from_secs(1));
    world.query(0, queued, "alter table child add foreign key (id) references t");
    world.run(Duration::from_secs(1));
    world.query(0, WRITER, &write(2));
    world.run(Duration::from_millis(20));
    world.assert_received(0, WRITER, "UPDATE 1");
    world.expect(0, IDLE, &[("commit", "COMMIT")]);
    world.run(Duration::from_secs(1));
    world.assert_received(0, DDL, "ALTER TABLE");
    world.assert_received(0, queued, "ALTER TABLE");
}

#[test]
fn transaction_that_has_read_a_converted_column_can_still_write() {
    let mut world = cluster_with(2, 1, "distributed by (id)");
    let read = ("begin; select k from t where id = 1", "SELECT 1");
    world.expect(0, IDLE, &[read]);
    world.query(0, DDL, "alter table t alter k type bigint");
    while progress(&world).is_none_or(|of| of.phase != RewritePhase::WaitingForTransactions) {
        world.step();
    }
    world.query(0, WRITER, &write(2));
    world.run(Duration::from_millis(20));
    world.assert_received(0, WRITER, "UPDATE 1");
    world.run(Duration::from_secs(3));
    world.expect(0, IDLE, &[("update t set pad = null where id = 1; commit", "COMMIT")]);
    world.run(Duration::from_secs(1));
    world.assert_received(0, DDL, "ALTER TABLE");
    // A long one does not prevent the change.
    world.expect(0, IDLE, &[read]);
    world.query(0, DDL, "alter table t alter k type int");
    world.run(Duration::from_secs(7));
    world.assert_received(0, DDL, "ALTER TABLE");
}

#[test]
fn canceled_change_leaves_no_trace() {
    let mut world = cluster_with(2, 1, "distributed by (id)");
    let cancel = "select pg_cancel_backend(pid) from pg_stat_progress_rewrite";
    for change in ["alter table t distributed by (tenant)", "create unique index on t (k, id)"] {
        world.expect(0, IDLE, &[("begin; update t set k = k where id = 1", "UPDATE 1")]);
        world.query(0, DDL, change);
        world.run(Duration::from_secs(1));
        world.expect(0, WRITER, &[(cancel, "SELECT 1")]);
        world.assert_received(0, DDL, "C57014");
        let indexes = "select 'n' || count(*) from pg_index where indrelid = 't'::regclass";
        world.expect(0, IDLE, &[("commit", "COMMIT"), (indexes, "n1")]);
        assert_intact(&mut world);
    }
}

#[test]
fn change_continues_after_a_failover_in_any_phase() {
    let (mut world, mut writes) = (cluster_with(1, 3, "distributed by (id)"), 0);
    let group = world.state(0, |state| state.replicas.shard.as_ref().unwrap().group.id());
    change_limits(&mut world, |limits| limits.statement_memory = 1 << 20);
    for (phase, change) in [
        (RewritePhase::Copying, "alter table t distributed by (tenant)"),
        (RewritePhase::Copying, "create unique index on t (k)"),
        (RewritePhase::CatchingUp, "alter table t distributed by (id)"),
        (RewritePhase::Switching, "alter table t distributed by (tenant)"),
        (RewritePhase::Copying, "alter table t add token uuid unique default gen_random_uuid()"),
        (RewritePhase::CatchingUp, "alter table t add n serial unique deferrable"),
    ] {
        world.transfer_leadership(group, 1);
        let mut starts = std::collections::BTreeSet::new();
        change_under_load(&mut world, change, &mut writes, |world| {
            starts.extend(progress(world).map(|of| of.started));
            let is_due =
                progress(world).is_some_and(|of| of.phase == phase && of.rows_copied > 150);
            if is_due && world.nodes[1].instance.is_some() {
                world.kill(1);
            }
        });
        assert!(!world.received(0, DDL, "ERROR"), "{change}: {:?}", world.response(0, DDL));
        assert!(world.nodes[1].instance.is_none(), "{phase:?} was not reached");
        assert_eq!(starts.len(), 1, "{change} has started over in {phase:?}");
        world.start(1);
        world.run(Duration::from_secs(5));
        assert_intact(&mut world);
    }
}

/// Makes node `at` the leader of `group` for now. The governor may move the leadership again.
fn make_leader(world: &mut World, group: GroupId, at: usize) {
    let id = world.state(at, |state| state.env.instance_id());
    for _ in 0..100 {
        let leaders = world.leaders(group);
        if leaders == [at] {
            return;
        }
        for leader in leaders {
            let state = world.nodes[leader].instance.as_ref().unwrap().state();
            state.borrow_mut().replicas.group_mut(group).unwrap().transfer_leader(id);
        }
        world.run(Duration::from_millis(50));
    }
    panic!("node {at} does not become the leader");
}

/// Kills the leader or the instance of the session at evenly spaced events of a change, from its
/// first request to its commit.
#[test]
fn kill_at_any_step_leaves_the_old_table_or_the_new_one() {
    const KILLS: usize = 12;
    let (mut world, mut writes) = (cluster_with(1, 3, "distributed by (id)"), 0);
    let group = world.state(0, |state| state.replicas.shard.as_ref().unwrap().group.id());
    world.expect(0, DDL, &[("update t set pad = null; create unique index on t (k)", "CREATE")]);
    let is_bigint = "select 'is ' || (pg_typeof(id) = 'bigint'::regtype) from t limit 1";
    let mut events = 0;
    for run in 0..=2 * KILLS {
        let victim = 1 + run % 2;
        let was_bigint = world.returns(0, IDLE, is_bigint, "is true");
        make_leader(&mut world, group, 1);
        let session = ConnId(100 + run as u64);
        world.connect(2, session);
        let ty = if was_bigint { "int" } else { "bigint" };
        world.query(2, session, &format!("alter table t alter id type {ty}"));
        // The first run only counts the events.
        let (mut step, kill_at) = (0, (run > 0).then(|| 1 + events * (run - 1) / (2 * KILLS)));
        while world.nodes[2].instance.is_some() && !world.is_ready(2, session) {
            run_write(&mut world, &mut writes, &mut |world| {
                step += 1;
                if Some(step) == kill_at {
                    world.kill(victim);
                }
            });
        }
        events = if run == 0 { step } else { events };
        if world.nodes[2].instance.is_some() {
            world.assert_received(2, session, "ALTER TABLE");
            world.expect(0, IDLE, &[(is_bigint, &format!("is {}", !was_bigint))]);
        }
        if world.nodes[victim].instance.is_none() {
            world.start(victim);
        }
        world.run(Duration::from_secs(5));
        assert_intact(&mut world);
    }
}

#[test]
fn change_without_room_for_a_copy_is_refused_before_it_starts() {
    let mut world = cluster_with(1, 1, "distributed by (id)");
    let rows = "update t set pad = repeat('y', 30000)";
    world.expect(0, DDL, &[(rows, "UPDATE 300")]);
    let stored = world.state(0, |state| state.replicas.shard.as_ref().unwrap().store.bytes());
    set_memory(&world, 0, stored * 3 / 2 / 85 * 100);
    let change = "alter table t distributed by (tenant)";
    world.expect(0, DDL, &[(change, "not enough memory to change table \"t\" online")]);
    world.assert_received(0, DDL, "In a transaction block");
}

#[test]
fn room_is_needed_for_the_size_that_the_rows_get() {
    let mut world = cluster_with(1, 1, "distributed by (id)");
    set_memory(&world, 0, 24 << 20);
    let refusal = "not enough memory to change table \"t\" online";
    let all_grow = "alter table t alter pad type text using repeat(pad, 25)";
    // The memo has a second copy of these values, and only one would fit.
    let all_vary = "alter table t add wide text default repeat(gen_random_uuid()::text, 1200)";
    // A few large values must not stand for the others.
    let few_grow = "alter table t add wide text generated always as
        (case when id % 16 = 0 then repeat(pad, 50) end) stored";
    world.expect(0, DDL, &[(all_grow, refusal), (all_vary, refusal), (few_grow, "ALTER TABLE")]);
    assert_intact(&mut world);
}
