//! Tests of the kinds and the order of published changes.

use basalt_base::{Timestamp, golden};

use super::cold_large_writes::spill_early;
use super::cold_tables::change_limits;
use super::distributed::replica_sets;
use super::golden::Session;
use super::*;

const OTHER: ConnId = ConnId(1);
const SCRIPTS: [&str; 2] = ["change_order.txt", "published_writes.txt"];
/// The first letter of each message of the publication `p` that changes a row.
const KINDS: &str = "select '<' || string_agg(kind, '' order by number) || '>' from (
    select chr(get_byte(data, 0)) as kind, number from pg_logical_slot_get_binary_changes(
        's', null, null, 'proto_version', '1', 'publication_names', 'p')
    with ordinality as change (lsn, xid, data, number)) c where kind in ('I', 'U', 'D')";

/// Returns a session with a slot and a publication, which does not have the table `t` yet.
fn with_slot() -> Session {
    let mut session = Session::new();
    session.expect("create table t (id int primary key, u int unique, n int)", "CREATE TABLE");
    session.expect("insert into t values (1, 1, 0), (2, 2, 0)", "INSERT 0 2");
    session.expect("create publication p", "CREATE PUBLICATION");
    session.expect("select pg_create_logical_replication_slot('s', 'pgoutput')", "SELECT 1");
    session
}

#[test]
fn scripts_give_the_same_results_in_short_slices() {
    for name in SCRIPTS {
        let mut session = Session::new();
        change_limits(&mut session.world, |limits| limits.slice_rows = 16);
        golden::check_rows(name, &read_script(name), |statement| session.run(statement));
    }
}

#[test]
fn scripts_give_the_same_results_for_spilled_and_global_rows() {
    for name in SCRIPTS {
        let mut session = Session::in_world(replica_sets(2));
        spill_early(&mut session.world, 2 << 10);
        change_limits(&mut session.world, |limits| limits.cold.flush_at = 4 << 10);
        session.expect("set default_table_access_method = vinyl", "SET");
        golden::check_rows(name, &read_script(name), |statement| session.run(statement));
        session.world.check_stores();
    }
    let name = SCRIPTS[0];
    let script =
        read_script(name).replace("u int unique)\n", "u int unique) distributed globally\n");
    let mut session = Session::in_world(replica_sets(2));
    golden::check_rows(name, &script, |statement| session.run(statement));
}

#[test]
fn replica_sets_that_rank_their_own_rows_send_whole_updates() {
    let mut session = Session::in_world(replica_sets(3));
    let create = "create table t (a int, b int, primary key (a, b)) distributed by (a)";
    session.expect(create, "CREATE TABLE");
    let rows = "generate_series(1, 12) a, generate_series(1, 2) b";
    session.expect(&format!("insert into t select a, b from {rows}"), "INSERT 0 24");
    session.expect("select pg_create_logical_replication_slot('s', 'test_decoding')", "SELECT 1");
    session.expect("update t set b = b + 1", "UPDATE 24");
    let updates = r"select count(*) || ' rows', max(steps), min(steps) from (
        select string_agg(m[2] || '>' || m[3], ' ' order by number) as steps
        from pg_logical_slot_get_changes('s', null, null) with ordinality c (l, x, data, number),
        regexp_match(data, 'old-key: (a\S+) b\S+(\d) new-tuple: \1 b\S+(\d)') m
        where m is not null group by m[1]) c";
    session.expect(updates, "12 rows | 2>3 1>2 | 2>3 1>2");
}

#[test]
fn rows_of_a_published_table_cannot_exchange_keys() {
    let mut session = with_slot();
    let swaps = ["update t set u = 3 - u", "update t set id = 3 - id"];
    swaps.iter().for_each(|swap| session.expect(swap, "UPDATE 2"));
    session.expect("alter publication p add table t", "ALTER PUBLICATION");
    swaps.iter().for_each(|swap| session.expect(swap, "0A000 cannot exchange unique keys"));
    session.expect("update t set id = id + 1, u = u + 1", "UPDATE 2");
    session.expect(KINDS, "<UU>");
}

#[test]
fn transaction_fails_if_its_table_is_published_after_it_has_changed_keys() {
    disable_replays();
    let mut session = with_slot();
    session.world.connect(0, OTHER);
    session.world.expect(0, OTHER, &[("begin; update t set u = u + 1", "UPDATE 2")]);
    session.expect("alter publication p add table t", "ALTER PUBLICATION");
    session.world.expect(0, OTHER, &[("commit", "concurrent change of a publication")]);
    session.world.expect(0, OTHER, &[("begin; update t set u = u + 1; commit", "COMMIT")]);
    session.expect(KINDS, "<UU>");
}

#[test]
fn only_a_published_table_has_a_history() {
    let mut session = with_slot();
    let updates =
        "do $$ begin for i in 1..9000 loop update t set n = i where id = 1; end loop; end $$";
    let cost = |session: &mut Session| {
        let read = |session: &Session| {
            session.world.state(0, |state| {
                let shard = state.replicas.shard.as_ref().unwrap();
                (shard.applied.0, shard.feed.bytes())
            })
        };
        let (entries, bytes) = read(session);
        session.expect(updates, "DO");
        (read(session).0 - entries, read(session).1 - bytes)
    };
    let (entries, bytes) = cost(&mut session);
    assert!(entries < 5 && bytes < 200, "{entries} entries, {bytes} bytes");
    session.expect("alter publication p add table t", "ALTER PUBLICATION");
    assert!(cost(&mut session).0 >= 9, "the history should take several entries");
    session.expect(KINDS, &format!("<{}>", "U".repeat(9000)));
}

/// The consumer orders the changes of a key by their positions, and ignores their order of arrival.
#[test]
fn each_change_has_its_own_increasing_position() {
    let changes = r"(select lsn, xid, number, data, substring(data, 'id\[integer\]:(\d+)') as id
        from pg_logical_slot_peek_changes('s', null, null) with ordinality c (lsn, xid, data, number))";
    let disorder = format!(
        "select count(id), count(*) filter (where id is not null and lsn <= of_key),
             count(*) filter (where lsn <= of_transaction)
         from (select id, lsn, lag(lsn) over (partition by id order by number) as of_key,
                 lag(lsn) over (partition by xid::text order by number) as of_transaction
             from {changes} c where data not like 'BEGIN%') c"
    );
    for sets in [1, 2] {
        let mut session = Session::in_world(replica_sets(sets));
        session.expect("create table t (id int primary key, n int)", "CREATE TABLE");
        session.expect("select pg_create_logical_replication_slot('s', 'test_decoding')", "SELECT");
        // One replica set's clock is ahead, so its stamps are as dense as they can be.
        let state = session.world.nodes[0].instance.as_ref().unwrap().state().clone();
        let ahead = Timestamp::from_micros(state.borrow().env.now.wall.0 + 4_000_000);
        state.borrow_mut().replicas.shard.as_mut().unwrap().clock.observe(ahead);
        for sql in [
            "insert into t select g, 0 from generate_series(1, 20) g",
            "update t set n = 1; update t set n = 2",
            "delete from t; insert into t select g, 7 from generate_series(1, 20) g",
            "update t set n = 3 where id = 1",
            "update t set n = 4; insert into t select g, 0 from generate_series(21, 3000) g",
            "update t set n = 5 where id = 1; truncate t; insert into t values (1, 6)",
        ] {
            assert!(!session.run(sql).contains("ERROR"), "{sql}");
        }
        session.expect(&disorder, "\n3103 | 0 | 0\n");
        let digest = format!("select md5(string_agg(lsn || data, '')) from {changes} c");
        assert_eq!(session.run(&digest), session.run(&digest));
    }
}
