//! Tests that cursors, loops and limits lock rows and call functions only on demand, on one replica
//! set and on three.

use super::isolation::{Cluster, on_both};

const SETUP: &str = "
    a: set default_transaction_isolation = 'read committed' => SET
    b: set default_transaction_isolation = 'read committed' => SET
    c: create table job (id int primary key, v int) => CREATE
    c: create table part (id int primary key, v int) partition by range (id) => CREATE
    c: create table low partition of part for values from (1) to (3) => CREATE
    c: create table high partition of part default => CREATE
    c: insert into part select g, 0 from generate_series(1, 9) g => INSERT
    c: create function same(n int) returns int stable language plpgsql as \
       'begin loop return n; end loop; end' => CREATE
    c: create function count_call() returns int language plpgsql as \
       'begin update job set v = v + 1 where id = 1; return 1; end' => CREATE
    c: create function stop_at(n int) returns void language plpgsql as 'declare r record; begin \
       for r in select id from job order by id for update loop exit when r.id = n; end loop; \
       end' => CREATE
    c: create function calls_until(n int) returns void language plpgsql as 'declare r record; \
       begin for r in select id, count_call() from job order by id loop exit when r.id = n; \
       end loop; end' => CREATE";

const RESET: &str =
    "c: delete from job; insert into job select g, 0 from generate_series(1, 100) g => INSERT";

/// Replaces `LOCKED t` in `line` with a query for the locked rows of `t`.
fn expand(line: &str) -> String {
    let Some((client, rest)) = line.split_once("LOCKED ") else { return line.to_owned() };
    let (table, expected) = rest.split_once(' ').expect("a result follows the table");
    format!(
        "{client}select coalesce('<' || min(id) || ' ' || max(id) || ' ' || count(*) || '>', '<none>') \
         from {table} where id not in (select id from {table} for update skip locked) {expected}"
    )
}

fn run_case(cluster: &mut Cluster, script: &str) {
    let lines = script.lines().filter(|line| !line.starts_with('#')).map(expand);
    cluster.run(RESET);
    cluster.run(&lines.collect::<Vec<_>>().join("\n"));
    cluster.run("a: rollback => ROLLBACK\nb: rollback => ROLLBACK");
}

#[test]
fn only_the_rows_that_are_read_are_locked() {
    on_both(|cluster| {
        cluster.run(SETUP);
        for script in super::read_test_file("instance/locks_on_demand.txt").split("\n\n") {
            run_case(cluster, script);
        }
    });
}

#[test]
fn a_loop_cannot_alter_the_table_that_it_locks() {
    on_both(|cluster| {
        cluster.run(SETUP);
        let alters = "c: do 'declare r record; begin for r in select id from job for update loop \
                      alter table job add if not exists note text; end loop; end' => 55006";
        run_case(cluster, alters);
    });
}

#[test]
fn an_update_does_not_overtake_the_waiter_that_it_must_wait_for() {
    let mut cluster = Cluster::one_replica_set();
    cluster.run(SETUP);
    // The update visits the two rows in the order of their buckets, which one of the cases
    // reverses.
    for order in ["id", "id desc"] {
        let both = format!("select from job where id <= 2 order by {order}");
        let script = format!(
            "c: begin isolation level read committed => BEGIN
             c: select from job where id = (select id from job where id <= 2 \
                order by {order} offset 1) for key share => SELECT 1
             a: begin => BEGIN
             a: {both} for update => ...
             b: begin => BEGIN
             b: update job set v = 1 where id <= 2 and v = 0 => ...
             c: commit => COMMIT
             a => SELECT 2
             a: commit => COMMIT
             b => UPDATE 2"
        );
        run_case(&mut cluster, &script);
    }
}

#[test]
fn a_delete_does_not_wait_for_the_children_of_rows_that_no_longer_qualify() {
    let script = "c: create table step (id int primary key, job int references job \
            on delete set null) => CREATE
         c: insert into step select g, g from generate_series(1, 6) g => INSERT
         c: begin isolation level read committed; select from step for update => SELECT 6
         a: begin; update job set v = 1 where id <= 6 => UPDATE 6
         b: delete from job where id <= 6 and v = 0 => ...
         a: commit => COMMIT
         b => DELETE 0
         c: commit => COMMIT";
    on_both(|cluster| {
        cluster.run(SETUP);
        run_case(cluster, script);
    });
}

#[test]
fn alter_sequence_waits_for_the_transactions_that_have_used_it() {
    let mut cluster = Cluster::one_replica_set();
    cluster.run(SETUP);
    run_case(
        &mut cluster,
        "c: create table ticket (id serial primary key) => CREATE
         a: begin; insert into ticket select from generate_series(1, 9) => INSERT
         b: alter sequence ticket_id_seq restart with 100 => ...
         a: select '<' || max(nextval('ticket_id_seq')) || '>' from job where id < 9 => <17>
         a: commit => COMMIT
         b => ALTER SEQUENCE
         a: begin; select '<' || nextval('ticket_id_seq') || '>' => <100>
         b: alter sequence ticket_id_seq restart => ...
         a: commit => COMMIT
         b => ALTER SEQUENCE",
    );
}

#[test]
fn a_waiter_does_not_wait_for_the_next_row_with_a_deleted_key() {
    let mut cluster = Cluster::one_replica_set();
    cluster.run(SETUP);
    run_case(
        &mut cluster,
        "c: begin isolation level read committed; delete from job where id = 3 => DELETE 1
         a: begin => BEGIN
         a: insert into job values (3, 2) on conflict (id) do update set v = 1 => ...
         b: update job set v = 3 where id = 3 and v = 0 => ...
         c: commit => COMMIT
         a => INSERT 0 1
         b => UPDATE 0",
    );
}

#[test]
fn a_cursor_finds_a_row_under_its_new_primary_key() {
    on_both(|cluster| {
        cluster.run(SETUP);
        let open = "c: update job set v = 10 * id => UPDATE 100
            a: begin; declare c cursor for select '<' || id || '>' from job \
               where v between 10 and 40 order by v for update; fetch c => <1>";
        for (change, ids) in [
            ("update job set id = 200 where id = 2", &[200, 3, 4][..]),
            ("update job set id = 200, v = 35 where id = 2", &[3, 200, 4]),
            ("update job set id = 200, v = 40 - v where id = 3", &[2, 200, 4]),
            ("update job set id = 200, v = 99 where id = 2", &[3, 4]),
            ("update job set v = 99 where id = 2; insert into job values (200, 20)", &[3, 4]),
        ] {
            let fetches: String = ids.iter().map(|id| format!("a: fetch c => <{id}>\n")).collect();
            let script =
                format!("{open}\nb: {change} => UPDATE 1\n{fetches}a: fetch all from c => FETCH 0");
            run_case(cluster, &script);
        }
    });
}

#[test]
fn a_computed_name_locks_its_sequence() {
    let mut cluster = Cluster::one_replica_set();
    cluster.run(SETUP);
    let next = "select '<' || nextval((select 'ticket' || '')) || '>'";
    let script = format!(
        "c: create sequence ticket => CREATE
         a: begin; {next} => <1>
         b: alter sequence ticket restart with 100 => ...
         a: {next} => <2>
         a: commit => COMMIT
         b => ALTER SEQUENCE
         b: begin; alter sequence ticket restart with 500 => ALTER SEQUENCE
         a: {next} => ...
         b: commit => COMMIT
         a => <500>"
    );
    run_case(&mut cluster, &script);
}

#[test]
fn a_transaction_never_sees_a_sequence_change_after_it_has_advanced_it() {
    let mut cluster = Cluster::three_replica_sets();
    cluster.run(SETUP);
    run_case(
        &mut cluster,
        "c: create sequence ticket => CREATE
         a: begin; update job set v = nextval('ticket') => UPDATE 100
         b: alter sequence ticket restart => ALTER SEQUENCE
         a: update job set v = nextval('ticket') => 40001
         a: rollback; begin; update job set v = nextval('ticket') => UPDATE 100
         a: alter sequence ticket restart; update job set v = nextval('ticket') => UPDATE 100",
    );
}
