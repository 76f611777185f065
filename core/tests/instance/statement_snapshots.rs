//! Tests of what a statement at READ COMMITTED sees of concurrent transactions, on one replica set
//! and on three. The expected results are those of PostgreSQL, unless a test allows for a restart.

use super::isolation::{Cluster, on_both};

/// Fills `h` with two rows whose sum is 100, and creates functions that cannot be inlined. `gate()`
/// waits for the advisory lock 1.
fn prepare(cluster: &mut Cluster) {
    let lookup = "(k int) returns int language plpgsql \
                  as 'declare n int; begin select v into n from h where id = k; return n; end'";
    cluster.run(&format!(
        "c: insert into h values ($1, 50), ($2, 50) => INSERT
         c: create function v_of{lookup} stable => CREATE
         c: create function newest_v_of{lookup} volatile => CREATE
         c: create function gate() returns int language plpgsql \
            as 'begin perform pg_advisory_xact_lock(1); return 0; end' => CREATE
         c: create function pass() returns trigger language plpgsql \
            as 'begin return coalesce(new, old); end' => CREATE
         a: set default_transaction_isolation = 'read committed' => SET
         b: set default_transaction_isolation = 'read committed' => SET
         c: set default_transaction_isolation = 'read committed' => SET"
    ));
}

const TRANSFER: &str = "update h set v = v + case id when $1 then 1 else -1 end where id <= $2";

#[test]
fn a_statement_sees_all_of_a_commit_or_none() {
    let sums = [
        "v + gate() + v_of($2) from h where id = $1",
        "v_of($1) + gate() + v_of($2)",
        "v + gate() + (select sum(v) from h where id > $1) from h where id = $1",
        "v + gate() + 0 * newest_v_of($2) + v_of($2) from h where id = $1",
    ];
    on_both(|cluster| {
        prepare(cluster);
        for (sum, reader) in sums.iter().flat_map(|sum| [(sum, 'a'), (sum, 'c')]) {
            cluster.run(&format!(
                "b: begin; select gate(); {TRANSFER} => UPDATE 2
                 {reader}: select 'sum ' || {sum} => ...
                 b: commit => COMMIT
                 {reader} => sum 100"
            ));
        }
    });
}

#[test]
fn a_volatile_function_sees_a_later_commit_than_its_caller() {
    let mut cluster = Cluster::one_replica_set();
    prepare(&mut cluster);
    cluster.run(&format!(
        "b: begin; select gate(); {TRANSFER} => UPDATE 2
         c: select concat_ws(' ', v_of($1), gate(), newest_v_of($1), v_of($1)) => ...
         b: commit => COMMIT
         c => 50 0 51 50"
    ));
}

#[test]
fn a_statement_that_keeps_restarting_ends_on_a_global_snapshot() {
    on_both(|cluster| {
        prepare(cluster);
        cluster.run(
            "c: create table log (n int) => CREATE
             c: create function slow() returns int language plpgsql \
                as 'begin insert into log values (1); perform pg_sleep(5); return 0; end' => CREATE
             c: insert into h values ($3, 0) => INSERT
             a: begin => BEGIN
             a: update h set v = (select v_of($1) + slow() + v_of($2)) where id = $3 => ...",
        );
        for _ in 0..20 {
            cluster.run(&format!("b: {TRANSFER} => UPDATE 2"));
            cluster.world.run(std::time::Duration::from_secs(1));
        }
        cluster.run("a => UPDATE 1");
        assert!((0..3).all(|node| cluster.world.usage(node).gc_pins == 0), "a snapshot is left");
        cluster.run(
            "a: commit => COMMIT
             c: select concat_ws(' ', v_of($3), count(*), 'row') from log => 100 1 row",
        );
    });
}

#[test]
fn an_update_that_user_code_filters_loses_no_concurrent_change() {
    on_both(|cluster| {
        prepare(cluster);
        cluster.run(&format!(
            "b: begin; {TRANSFER} => UPDATE 2
             a: begin => BEGIN
             a: update h set v = v * 2 where v_of(id) > 0 => ...
             b: commit => COMMIT
             a => UPDATE 2
             a: commit => COMMIT
             c: VALUES_OF h => <102 98>"
        ));
    });
}

/// Schedules that start with the row `($1, 0)`.
const CONFLICTS: [&str; 5] = [
    "a: begin; delete from h => DELETE 1
     b: insert into h values ($1, 5), ($2, 6) on conflict do nothing => ...
     a: commit => COMMIT
     b => INSERT 0 2
     c: VALUES_OF h => <5 6>",
    "a: begin; update h set v = 9 => UPDATE 1
     b: insert into h values ($1, 0) on conflict (id) do update set v = excluded.v \
        where h.v is distinct from excluded.v => ...
     a: commit => COMMIT
     b => INSERT 0 1
     c: VALUES_OF h => <0>",
    "a: begin; insert into h values ($1, 1) on conflict (id) do update set v = 1 where false => 0 0
     b: delete from h => ...
     a: commit => COMMIT
     b => DELETE 1",
    // `DO NOTHING` holds no lock, even after a wait.
    "a: begin; update h set v = 9 => UPDATE 1
     b: begin => BEGIN
     b: insert into h values ($1, 5) on conflict do nothing => ...
     a: commit => COMMIT
     b => INSERT 0 0
     a: delete from h => DELETE 1
     b: commit => COMMIT",
    "a: begin; select from h for update => SELECT 1
     b: insert into h values ($1, 5) on conflict do nothing => INSERT 0 0
     a: commit => COMMIT",
];

#[test]
fn on_conflict_waits_for_its_arbiter_before_it_fails_on_another_key() {
    on_both(|cluster| {
        prepare(cluster);
        cluster.run("c: create table tag (id int primary key, name int unique, n int) => CREATE");
        for _ in ["without a trigger", "with a trigger"] {
            cluster.run(
                "a: begin; insert into tag values (1, 3, 0) => INSERT
                 c: begin; insert into tag values (2, 5, 0) => INSERT
                 b: insert into tag values (1, 5, 0) on conflict (name) do update set n = 9 => ...
                 a: commit => COMMIT
                 c: commit => COMMIT
                 b => INSERT 0 1
                 c: delete from tag where n = 9 or id = 1 => DELETE 2
                 c: create or replace trigger pass before insert or update on tag \
                    for each row execute function pass() => CREATE",
            );
        }
    });
}

#[test]
fn on_conflict_waits_and_locks_even_if_it_does_not_write() {
    on_both(|cluster| {
        prepare(cluster);
        for _ in ["without a trigger", "with a trigger"] {
            for schedule in CONFLICTS {
                cluster.run("c: delete from h; insert into h values ($1, 0) => INSERT");
                cluster.run(schedule);
            }
            cluster.run(
                "c: create or replace trigger pass before insert or update or delete on h \
                 for each row execute function pass() => CREATE",
            );
        }
    });
}
