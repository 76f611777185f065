//! Tests of `AS OF SYSTEM TIME` under faults, moves and limits. The script `past.txt` has its SQL.

use basalt_backup::archive::format_stamp;
use basalt_base::Timestamp;

use super::distributed::{accounts_in, bucket_of, move_bucket, one_account_per_set, replica_sets};
use super::world::change_limits;
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);
const TOTAL: &str = "select concat('<', count(*), ' ', sum(balance), '>') from account";

/// Returns the statement that begins a transaction as of the true time `at`, in nanoseconds.
fn begin_at(at: u64) -> String {
    format!(
        "begin as of system time '{}'",
        format_stamp(Timestamp::from_micros(EPOCH_US + at / 1_000))
    )
}

/// Returns a time before the next statement, which can commit without any time passing.
fn just_before(world: &World) -> u64 {
    world.now - MS
}

/// Asserts that the response to `query`, as of the time `at`, contains `text`.
fn assert_past(world: &mut World, node: usize, at: u64, query: &str, text: &str) {
    let sql = format!("{}; {query}", begin_at(at));
    world.expect(node, A, &[(&sql, text), ("rollback", "ROLLBACK")]);
}

fn with_accounts(mut world: World) -> World {
    (0..world.nodes.len()).for_each(|at| world.connect(at, A));
    let create = "create table account (id int primary key, balance bigint)";
    let insert = "insert into account select g, 100 from generate_series(1, 1000) g";
    world.expect(0, A, &[(create, "CREATE TABLE"), (insert, "INSERT 0 1000")]);
    world
}

#[test]
fn rows_that_were_deleted_ten_minutes_ago_are_read_until_the_retention_ends() {
    let mut world = replica_sets(3);
    world.expect(0, A, &[("alter system set history_retention = 630", "ALTER SYSTEM")]);
    let before = just_before(&world);
    world.expect(1, A, &[("delete from account where id > 10", "DELETE 990")]);
    world.run(Duration::from_mins(10));
    (0..3).for_each(|node| assert_past(&mut world, node, before, TOTAL, "<1000 100000>"));
    world.run(Duration::from_secs(30));
    assert_past(&mut world, 0, before, TOTAL, "kept only for history_retention");
    let bytes = "select concat('<', limited_by, ' ', bytes, '>') from basalt_stat_history";
    world.expect(0, A, &[(bytes, "<retention 0>")]);
    assert!((0..3).all(|at| world.usage(at).gc_pins == 0));
}

#[test]
fn distributed_commit_is_whole_at_every_time() {
    let mut world = replica_sets(2);
    let [a, b] = one_account_per_set(&world, 2)[..] else { unreachable!() };
    let small = format!(
        "update account set balance = balance + 7 * sign({a} + {b} - 2 * id) where id in ({a}, {b})"
    );
    let replace = format!(
        "with old as (delete from account where id in ({a}, {b}) returning *)
         insert into account select 2000 + g, 'new', balance from old, generate_series(id, id) g"
    );
    for sql in [small, replace] {
        let start = world.now;
        world.query(0, A, &sql);
        world.run(Duration::from_secs(1));
        let end = world.response(0, A).unwrap().1 + 3 * MS;
        for at in (start..end).step_by((end - start) as usize / 12) {
            assert_past(&mut world, 1, at, TOTAL, "<1000 100000>");
        }
    }
}

#[test]
fn history_survives_a_failover_but_not_a_restart() {
    let mut world = with_accounts(three_instances());
    let (before, old) = (just_before(&world), world.leaders(GroupId(1))[0]);
    let other = (old + 1) % 3;
    world.expect(0, A, &[("delete from account", "DELETE 1000")]);
    world.connect(other, B);
    world.expect(other, B, &[(&begin_at(before), "BEGIN")]);
    world.kill(old);
    world.run(Duration::from_secs(2));
    // The open transaction must not continue in the present.
    world.expect(other, B, &[(TOTAL, "40001"), ("rollback", "ROLLBACK")]);
    assert_past(&mut world, other, before, TOTAL, "<1000 100000>");
    world.start(old);
    world.run(Duration::from_secs(3));
    world.transfer_leadership(GroupId(1), old);
    assert_past(&mut world, other, before, TOTAL, "does not survive the restart");
    let now = world.now;
    assert_past(&mut world, other, now, TOTAL, "<0 >");
}

#[test]
fn moved_bucket_ends_the_history_of_its_tables() {
    let mut world = replica_sets(2);
    let id = accounts_in(&world, 1).next().unwrap();
    let before = just_before(&world);
    world.expect(0, A, &[("update account set balance = 1", "UPDATE 1000")]);
    move_bucket(&mut world, bucket_of(id), GroupId(2));
    assert_past(&mut world, 0, before, TOTAL, "moved to another replica set");
    let after = just_before(&world);
    world.expect(0, A, &[("delete from account", "DELETE 1000")]);
    assert_past(&mut world, 0, after, TOTAL, "<1000 1000>");
}

#[test]
fn busy_table_loses_its_history_to_the_memory_limit_and_a_quiet_one_does_not() {
    let mut world = replica_sets(1);
    change_limits(&mut world, |limits| limits.memory = 64 << 20);
    let create = "create table busy as select g as id, repeat('x', 10000) as v from generate_series(1, 100) g";
    world.expect(0, A, &[(create, "SELECT 100")]);
    let before = just_before(&world);
    world.expect(0, A, &[("delete from account", "DELETE 1000")]);
    (0..6).for_each(|_| world.expect(0, A, &[("update busy set id = id + 1", "UPDATE 100")]));
    let bytes = world.state(0, |s| s.replicas.shard.as_ref().unwrap().store.old_versions.bytes());
    assert!((2 << 20..=(64 << 20) / 20).contains(&bytes), "{bytes}");
    assert_past(&mut world, 0, before, TOTAL, "<1000 100000>");
    assert_past(&mut world, 0, before, "select min(id) from busy", "did not fit in the memory");
    // The history gives way to rows, so that as many fit as without it.
    let insert = "insert into busy select g, repeat('y', 10000) from generate_series(1, 100) g";
    assert!((0..100).any(|_| world.returns(0, A, insert, "53200")));
    let (history, free) = world.state(0, |s| {
        let usage = s.memory.usage(&s.env, &s.replicas);
        let history = s.replicas.shard.as_ref().unwrap().store.old_versions.bytes();
        (history, usage.available(basalt_runtime::memory::MemoryDemand::Growth))
    });
    assert!(history <= free, "{history} > {free}");
}

#[test]
fn times_of_a_clock_that_was_set_back_are_refused() {
    let mut world = replica_sets(1);
    world.nodes[0].clock_offset_us = 60_000_000;
    world.run(Duration::from_secs(5));
    world.expect(0, A, &[("update account set balance = 1", "UPDATE 1000")]);
    world.nodes[0].clock_offset_us = 0;
    world.run(Duration::from_secs(5));
    world.expect(0, A, &[("update account set balance = 2", "UPDATE 1000")]);
    let at = world.now;
    assert_past(&mut world, 0, at, TOTAL, "have wrong times");
}

#[test]
fn many_old_versions_are_loaded_in_several_turns() {
    let mut world = replica_sets(1);
    let insert = "insert into account select g, 'o', 100 from generate_series(1001, 20000) g";
    world.expect(0, A, &[(insert, "INSERT 0 19000")]);
    let before = just_before(&world);
    world.expect(0, A, &[("delete from account", "DELETE 20000"), (&begin_at(before), "BEGIN")]);
    let last = "select concat('<', id, '>') from account order by account.id desc limit 1";
    world.expect(0, A, &[(TOTAL, "<20000 2000000>"), (last, "<20000>"), ("commit", "COMMIT")]);
    world.expect(0, A, &[(TOTAL, "<0 >")]);
    world.check_stores();
}

/// The number of rows of the table that [`with_sales`] creates.
const SALES: &str = "select concat('<', count(*), '>') from sale";

/// Returns two replica sets with a partitioned table of 100 rows, whose days are below 10.
fn with_sales() -> World {
    let mut world = replica_sets(2);
    let create =
        "create table sale (id int, day int, primary key (id, day)) partition by range (day)";
    let insert = "insert into sale select g, g % 10 from generate_series(1, 100) g";
    world.expect(0, A, &[(create, "CREATE TABLE"), (&new_partition(0), "CREATE TABLE")]);
    world.expect(0, A, &[(insert, "INSERT 0 100")]);
    world
}

fn new_partition(day: u32) -> String {
    format!("create table sale_{day} partition of sale for values from ({day}) to ({day} + 10)")
}

#[test]
fn new_partition_keeps_the_history_of_its_parent() {
    let mut world = with_sales();
    let before = just_before(&world);
    world.expect(0, A, &[("delete from sale", "DELETE 100"), (&new_partition(10), "CREATE")]);
    world.expect(0, A, &[("insert into sale values (1, 11)", "INSERT 0 1")]);
    assert_past(&mut world, 1, before, SALES, "<100>");
    let after = just_before(&world);
    let default = "create table rest partition of sale default";
    world.expect(0, A, &[("delete from sale", "DELETE 1"), (default, "CREATE TABLE")]);
    assert_past(&mut world, 1, before, SALES, "<100>");
    assert_past(&mut world, 1, after, SALES, "<1>");
}

#[test]
fn new_partition_does_not_hide_the_earlier_rows_of_its_keys() {
    let default = "create table rest partition of sale default";
    for (earlier, removal) in
        [(default, "delete from rest"), (&*new_partition(10), "drop table sale_10")]
    {
        let mut world = with_sales();
        world.expect(0, A, &[(earlier, "CREATE"), ("insert into sale values (1, 11)", "INSERT")]);
        let before = just_before(&world);
        world.expect(0, A, &[(&format!("{removal}; {}", new_partition(10)), "CREATE TABLE")]);
        assert_past(&mut world, 1, before, &format!("{SALES} where day = 11"), "72000");
        assert_past(&mut world, 1, before, "table sale_10", "72000");
    }
}

#[test]
fn rows_that_are_loaded_into_a_new_partition_are_not_read_before_their_commit() {
    let mut world = with_sales();
    let before = just_before(&world);
    let load = "insert into sale_10 select g, 11 from generate_series(1, 20000) g";
    world.expect(0, A, &[("begin", "BEGIN"), (&new_partition(10), "CREATE"), (load, "INSERT")]);
    let uncommitted = just_before(&world);
    world.expect(0, A, &[("commit", "COMMIT")]);
    assert_past(&mut world, 1, before, SALES, "<100>");
    assert_past(&mut world, 1, uncommitted, SALES, "A large transaction was committing");
    let after = just_before(&world);
    assert_past(&mut world, 1, after, SALES, "<20100>");
}
