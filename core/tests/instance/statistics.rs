//! Tests of `pg_stat_statements`, the slow statement log, lock waits and hot buckets, with clients
//! on three instances.

use super::activity::log_in;
use super::transactions::{run_local_and_forwarded, run_script, three_clients};
use super::*;

#[test]
fn statement_counts_once_wherever_it_runs() {
    run_local_and_forwarded(
        "c: select * from pg_stat_statements => 42P01
         c: create extension pg_stat_statements => CREATE EXTENSION
         a: select v from t where id = 1 => 10
         b: SELECT v FROM t WHERE id=-7 => SELECT 0
         c: prepare p as select v from t where id = $1 => PREPARE
         c: execute p(2) => 20
         a: select v / 0 from t where id = 1 => 22012
         b: select calls || '/' || rows || '/' || count(*) over () from pg_stat_statements where query ilike '%select v%' => 3/2/1
         a: begin => BEGIN
         a: update t set v = 11 where id = 1 => UPDATE 1
         b: update t set v = 12 where id = 1 => ...
         c: select query || '/' || calls from pg_stat_statements s where queryid = (select query_id from pg_stat_activity where wait_event_type = 'Lock') => update t set v = $1 where id = $2/1
         c: select locktype || '/' || relname || '/' || blocking_state || '/' || blocking_query from basalt_stat_lock_waits => transactionid/t/idle in transaction/update t set v = 11
         a: commit => COMMIT
         b => UPDATE 1
         c: select 'n' || calls || (max_exec_time >= 900) || (min_exec_time < 300) from pg_stat_statements where query like 'update%' => n2truetrue
         c: select pg_stat_statements_reset(queryid => queryid) from pg_stat_statements where query like 'update%' => SELECT 1
         a: select 'n' || count(*) filter (where query like 'update%') || count(*) filter (where query = 'commit') from pg_stat_statements => n01
         a: select pg_sleep(0.5), 'hush' => ...
         b: select pg_stat_statements_reset() => SELECT 1
         a => hush
         c: select string_agg(query, '; ' order by query) from pg_stat_statements => select pg_sleep($1), $2; select pg_stat_statements_reset()
         c: select 'n' || dealloc || (now() - stats_reset < '2 s') from pg_stat_statements_info => n0true",
    );
}

#[test]
fn other_roles_see_no_text_and_change_no_tracking() {
    let (mut world, at) = three_clients(true);
    run_script(
        &mut world,
        at,
        "c: create user bob with password 'T0psecret' => CREATE ROLE
         c: grant create on database basalt to bob => GRANT",
    );
    let bob = ConnId(11);
    log_in(&mut world, at[0], bob, "bob");
    world.expect(at[0], bob, &[("create extension pg_stat_statements", "42501")]);
    run_script(&mut world, at, "c: create extension pg_stat_statements => CREATE EXTENSION");
    let others = "select 'n' || count(queryid) || min(query) || max(query) from pg_stat_statements \
                  where userid <> 'bob'::regrole";
    world.expect(
        at[0],
        bob,
        &[
            (others, "n0<insufficient privilege><insufficient privilege>"),
            ("select query from pg_stat_statements where queryid is not null", "count(queryid)"),
            ("select pg_stat_statements_reset()", "42501"),
            ("set pg_stat_statements.track = none", "42501"),
            ("set log_min_duration_statement = -1", "42501"),
            ("alter role bob set log_min_duration_statement = -1", "42501"),
            ("alter role bob reset log_min_duration_statement", "42501"),
            ("select 'n' || count(*) from basalt_stat_hot_buckets", "n0"),
        ],
    );
    run_script(&mut world, at, "c: grant pg_monitor to bob => GRANT");
    world.expect(
        at[0],
        bob,
        &[
            ("select query from pg_stat_statements", "create user bob with password $1"),
            ("select 'n' || min(relname) from basalt_stat_hot_buckets", "nt"),
        ],
    );
}

#[test]
fn slow_statements_follow_the_cluster_and_the_session_setting() {
    let (mut world, at) = three_clients(true);
    let slow =
        |world: &World| world.state(at[0], |state| state.monitor.statements.slow_statements());
    for (script, count) in [
        ("a: select pg_sleep(0.2) => SELECT 1", 0),
        ("c: alter system set log_min_duration_statement = '1 day' => 22023", 0),
        ("c: alter system set log_min_duration_statement = '150ms' => ALTER SYSTEM", 0),
        ("a: show log_min_duration_statement => 150ms", 0),
        ("a: select pg_sleep(0.1) => SELECT 1", 0),
        ("a: select pg_sleep(0.2) => SELECT 1", 1),
        ("a: set statement_timeout = 200; select pg_sleep(9) => 57014", 2),
        ("a: set pg_stat_statements.track = none; select pg_sleep(0.2) => SELECT 1", 3),
        ("a: set log_min_duration_statement = -1; select pg_sleep(0.2) => SELECT 1", 3),
        ("a: reset all; select pg_sleep(0.2) => SELECT 1", 4),
    ] {
        run_script(&mut world, at, script);
        assert_eq!(slow(&world), count, "{script}");
    }
}

#[test]
fn home_with_most_accesses_is_named_with_its_busiest_tables() {
    let mut world = super::distributed::replica_sets(1);
    let fill = |world: &mut World, table: &str, clause: &str, rows: u32| {
        let sql = format!(
            "create table {table} (id int primary key) {clause};
             insert into {table} select generate_series(1, {rows})"
        );
        world.expect(0, ConnId(1), &[(&sql, "INSERT")]);
        let home = world.nodes[0].instance.as_ref().unwrap().busiest_home();
        home.map(|home| format!("{}: {}", home.database, home.tables.join(" ")))
    };
    world.expect(0, ConnId(1), &[("alter system set default_placement = home", "ALTER")]);
    assert_eq!(fill(&mut world, "wide", "distributed by (id)", 3_000), None);
    assert_eq!(fill(&mut world, "small", "", 1_000), None);
    assert_eq!(fill(&mut world, "large", "", 9_000).unwrap(), "basalt: public.large public.small");
}

#[test]
fn explain_and_the_cluster_page_show_the_placement() {
    let mut world = super::distributed::replica_sets(2);
    let tables = "drop table account; create table near (id int primary key);
        create table wide (id int primary key, k int) distributed by (k);
        create table copied (id int) distributed globally;
        insert into near values (1), (2), (3)";
    world.expect(
        0,
        ConnId(1),
        &[
            ("alter system set default_placement = home", "ALTER"),
            (tables, "INSERT 0 3"),
            ("explain select * from near", "Placement: home"),
            ("explain select * from near where id = 1", "Placement: home"),
        ],
    );
    let page = world.state(0, |state| {
        let ring = &state.replicas.ring.as_ref().unwrap().state;
        basalt_cluster::admin::activity_json(&Default::default(), ring, 0, str::to_owned)
    });
    for (table, placement) in [
        ("near", "home on default_1"),
        ("wide", "sharded by (k) in tier default"),
        ("copied", "global"),
    ] {
        let entry = format!(r#""table":"{table}","placement":"{placement}""#);
        assert!(page.contains(&entry), "{page}");
    }
}
