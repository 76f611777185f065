//! Tests of row expiry that need several sessions or a fault. `scripts/row_expiry.txt` has the
//! rest.

use basalt_runtime::Inspect;

use super::clocks::DAY_US;
use super::controls::ask;
use super::isolation::on_both;
use super::world::{replica_sets, served_buckets};
use super::*;

const A: ConnId = ConnId(1);
/// A table whose trigger logs each deletion.
const SCHEMA: &str = "
    create table s (id int primary key, ends timestamptz) with (expires_at = 'ends');
    create table gone (id int);
    create function log() returns trigger language plpgsql
        as $$ begin insert into gone values (old.id); return null; end $$;
    create trigger log after delete on s for each row execute function log()";
/// The numbers of rows, of logged deletions, and of distinct ones.
const COUNTS: &str = "select format('<%s %s %s>', (select count(*) from s), count(*),
                                    count(distinct id)) from gone";

fn deleted_rows(world: &World, at: usize) -> u64 {
    world.state(at, |state| state.expiry.progress().iter().map(|table| table.rows_deleted).sum())
}

/// Creates [`SCHEMA`] through node `at`, with 3,000 rows that expire in 2 seconds and 100 that
/// never do.
fn fill(world: &mut World, at: usize) {
    let insert = "insert into s select g, case when g <= 3000 then now() + interval '2 s' end
                  from generate_series(1, 3100) g";
    world.connect(at, A);
    world.expect(at, A, &[(SCHEMA, "CREATE TRIGGER"), (insert, "INSERT 0 3100")]);
}

#[test]
fn new_leader_deletes_the_rest_and_each_row_once() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    let other = (leader + 1) % 3;
    fill(&mut world, other);
    let end = world.now + 5_000 * MS;
    while deleted_rows(&world, leader) == 0 {
        assert!(world.now < end, "no row has been deleted");
        world.step();
    }
    assert!(deleted_rows(&world, leader) <= 256, "a transaction has a limited number of rows");
    assert_eq!(deleted_rows(&world, other), 0);
    world.kill(leader);
    // An instance is waited for until it is known to be offline.
    world.run(Duration::from_secs(15));
    world.expect(other, A, &[(COUNTS, "<100 3000 3000>")]);
}

#[test]
fn rows_expire_while_their_buckets_move() {
    let mut world = replica_sets(1);
    fill(&mut world, 0);
    // Small steps make the move outlast the first passes that find expired rows.
    world.expect(0, A, &[("alter system set governor_buckets_at_once = 5", "ALTER SYSTEM")]);
    world.add(1);
    world.run(Duration::from_secs(2));
    assert!(deleted_rows(&world, 0) > 0 && served_buckets(&world, 1) < 1_500);
    world.run(Duration::from_secs(60));
    assert_eq!(served_buckets(&world, 1), 1_500);
    world.expect(0, A, &[(COUNTS, "<100 3000 3000>"), ("update s set ends = now()", "UPDATE 100")]);
    let before = deleted_rows(&world, 1);
    world.run(Duration::from_secs(3));
    world.expect(0, A, &[(COUNTS, "<0 3100 3100>")]);
    assert!(before > 0 || deleted_rows(&world, 1) > 0, "the new owner deletes its rows");
}

#[test]
fn locked_row_delays_no_other_and_stays_if_it_is_renewed() {
    on_both(|cluster| {
        cluster.run(
            "c: create table s (id int primary key, v int, ends timestamptz) => CREATE TABLE
             c: insert into s values ($1, 1, now()), ($2, 2, now()), ($3, 3, now()) => INSERT 0 3
             c: insert into s values ($4, 4, now() + interval '3 s') => INSERT 0 1
             c: update s set ends = now() + interval '3 s' => UPDATE 4
             c: alter table s set (expires_at = 'ends') => ALTER TABLE
             a: begin; update s set ends = null where id = $1 => UPDATE 1
             b: begin; update s set ends = null where id = $2 => UPDATE 1",
        );
        cluster.world.run(Duration::from_secs(5));
        cluster.run(
            "c: VALUES_OF s => <1 2>
             c: select 'n' || count(last_error) from basalt_stat_expiry => n0
             a: commit => COMMIT
             b: rollback => ROLLBACK",
        );
        cluster.world.run(Duration::from_secs(2));
        cluster.run("c: VALUES_OF s => <1>");
    });
}

#[test]
fn row_that_cannot_be_deleted_is_reported_until_it_can() {
    let mut world = replica_sets(1);
    let pin = "create table pin (id int references s); insert into pin values (7)";
    fill(&mut world, 0);
    world.expect(0, A, &[(pin, "INSERT 0 1")]);
    let is_reported = |world: &mut World| {
        world.run(Duration::from_secs(4));
        let status = ask(world, Body::Status { request: 1 }).unwrap();
        let metrics = world.state(0, |state| state.inspect(Inspect::Metrics));
        let alert = "table public.s of database basalt has expired rows";
        [status.contains(alert), metrics.contains("basalt_expiry_failing_tables 1")]
    };
    assert_eq!(is_reported(&mut world), [true; 2]);
    world.expect(0, A, &[(COUNTS, "<101 2999 2999>"), ("delete from pin", "DELETE 1")]);
    assert_eq!(is_reported(&mut world), [false; 2]);
    world.expect(0, A, &[(COUNTS, "<100 3000 3000>")]);
}

#[test]
fn clock_that_is_ahead_deletes_nothing() {
    let mut world = three_instances();
    let leader = world.leaders(GroupId(1))[0];
    world.connect(leader, A);
    let insert = "insert into s values (1, now() + interval '1 hour'), (2, now())";
    world.expect(leader, A, &[(SCHEMA, "CREATE TRIGGER"), (insert, "INSERT 0 2")]);
    world.run(Duration::from_secs(2));
    world.nodes[leader].clock_offset_us = DAY_US;
    world.run(Duration::from_secs(5));
    world.expect(leader, A, &[(COUNTS, "<1 1 1>")]);
}

fn has_alert(world: &mut World, text: &str) -> bool {
    ask(world, Body::Status { request: 1 }).unwrap().contains(text)
}

fn restart_all(world: &mut World) {
    (0..world.nodes.len()).for_each(|at| world.kill(at));
    (0..world.nodes.len()).for_each(|at| world.start(at));
    world.run(Duration::from_secs(5));
    world.connect(0, A);
}

#[test]
fn jump_of_all_clocks_pauses_expiry_until_the_operator_resumes_it() {
    for mut world in [replica_sets(1), replica_sets(2), three_instances()] {
        let set_clocks = |world: &mut World, offset_us| {
            world.nodes.iter_mut().for_each(|node| node.clock_offset_us = offset_us);
            world.run(Duration::from_secs(5));
        };
        let insert =
            "insert into s select g, now() + interval '90 days' from generate_series(1, 99) g";
        world.connect(0, A);
        world.expect(0, A, &[(SCHEMA, "CREATE TRIGGER"), (insert, "INSERT 0 99")]);
        let alert = "row expiry is paused because the cluster's time has jumped ahead";
        set_clocks(&mut world, 3_000_000);
        assert!(!has_alert(&mut world, alert), "a small correction is no jump");
        set_clocks(&mut world, 365 * DAY_US);
        assert!(has_alert(&mut world, alert));
        // The new processes have not seen the jump.
        restart_all(&mut world);
        world.expect(0, A, &[(COUNTS, "<99 0 0>")]);
        set_clocks(&mut world, 0);
        world.expect(0, A, &[("update s set ends = now() where id < 10", "UPDATE 9")]);
        world.run(Duration::from_secs(3));
        assert!(has_alert(&mut world, alert));
        let resume = ("alter system reset expiry_paused", "ALTER SYSTEM");
        world.expect(0, A, &[(COUNTS, "<99 0 0>"), resume]);
        world.run(Duration::from_secs(3));
        world.expect(0, A, &[(COUNTS, "<90 9 9>")]);
        assert!(!has_alert(&mut world, "expir"));
    }
}

#[test]
fn clone_keeps_its_expired_rows_until_the_operator_resumes_expiry() {
    for mut world in [replica_sets(1), replica_sets(2), three_instances()] {
        fill(&mut world, 0);
        (0..world.nodes.len()).for_each(|at| world.kill(at));
        for node in &mut world.nodes {
            basalt_core::offline::detach(|operation| node.disk.run(operation).unwrap(), "staging")
                .unwrap();
        }
        world.run(Duration::from_secs(5));
        (0..world.nodes.len()).for_each(|at| world.start(at));
        world.run(Duration::from_secs(10));
        world.connect(0, A);
        let resume = ("alter system set expiry_paused = off", "ALTER SYSTEM");
        let cause = ("select last_error from basalt_stat_expiry", "the cluster is a clone");
        world.expect(0, A, &[(COUNTS, "<3100 0 0>"), cause, resume]);
        restart_all(&mut world);
        world.run(Duration::from_secs(5));
        world.expect(0, A, &[(COUNTS, "<100 3000 3000>")]);
    }
}

#[test]
fn index_spares_the_rows_that_have_not_expired() {
    for (expression, key) in [
        ("ends", "ends"),
        ("ends + interval '1 s'", "ends desc"),
        ("interval '1 s' + ends", "ends"),
        ("(ends at time zone 'UTC' - interval '1 s') at time zone 'UTC'", "ends"),
        ("greatest(ends, other)", "greatest(ends, other)"),
    ] {
        let mut world = replica_sets(1);
        let setup = format!(
            "create table s (id int primary key, ends timestamptz, other timestamptz);
             create index on s ({key});
             insert into s select g, now() + (g - 10.5) * interval '1 hour'
             from generate_series(1, 5000) g;
             alter table s set (expires_at = $${expression}$$)"
        );
        world.expect(0, A, &[(&setup, "ALTER TABLE")]);
        world.run(Duration::from_secs(3));
        let progress = world.state(0, |state| state.expiry.progress().remove(0));
        assert!(progress.rows_deleted == 10 && progress.rows_examined < 100, "{key}: {progress:?}");
    }
}

#[test]
fn trigger_that_does_not_return_is_canceled() {
    let mut world = replica_sets(1);
    let stall = "create or replace function log() returns trigger language plpgsql
                 as $$ begin while old.id = 1 loop end loop; return null; end $$;
                 insert into s values (1, now()), (2, now())";
    world.expect(0, A, &[(SCHEMA, "CREATE TRIGGER")]);
    world.turn_time = 100 * MS;
    world.expect(0, A, &[(stall, "INSERT 0 2")]);
    world.run(Duration::from_secs(70));
    let error = "select last_error from basalt_stat_expiry";
    world.expect(0, A, &[(COUNTS, "<1 0 0>"), (error, "timeout")]);
}
