//! Tests of which rows a statement locks and in which order, on one replica set and on three. The
//! expected results are those of PostgreSQL, except that it also locks the row that follows any
//! ties.

use super::isolation::{Cluster, READ_COMMITTED, SERIALIZABLE, on_both};

/// Creates `job` and the partitioned `part` with the IDs 1 to 9, which refer to the one row of `q`.
fn create_jobs(cluster: &mut Cluster) {
    cluster.run(
        "c: create table q (id int primary key); insert into q values (1) => INSERT
         c: create table job (id int primary key, q int, due int) => CREATE
         c: insert into job select g, 1, -g from generate_series(1, 9) g => INSERT
         c: create table part (id int, due int) partition by range (id) => CREATE
         c: create table low partition of part for values from (1) to (5) => CREATE
         c: create table high partition of part default => CREATE
         c: insert into part select id, due from job => INSERT
         c: create view dues as select -due as n from job => CREATE
         c: create function same(n int) returns int stable language plpgsql as \
            'begin loop return n; end loop; end' => CREATE",
    );
}

/// Returns a query for the IDs in `table` that cannot be locked in `mode`, in the form `<1 2>`.
fn locked(table: &str, mode: &str) -> String {
    format!(
        "select '<' || coalesce(string_agg(id::text, ' ' order by id), '') || '>' from {table} \
         where id not in (select id from {table} for {mode} skip locked)"
    )
}

/// Statements, each with the rows that it locks in `job`, `q` and `part`.
const CASES: &str = "
    select from job order by id limit 1 for update => 1||
    select from job order by due limit 2 offset 1 for share => 7 8 9||
    select from job order by id / 3 fetch first 1 row with ties for update => 1 2||
    (select id from job) order by id limit 1 for update => 1||
    select from job join q on q.id = job.q where job.id = 1 for update of job => 1||
    select from job join q on q.id = job.q where job.id = 1 for update of q => |1|
    select from job join part on part.id = job.id * 4 for update => 1 2||4 8
    select from job where id in (select id from q) for update => 1||
    select from job where id = 2 and exists (select from q for update) => |1|
    select from dues order by n desc limit 1 for update skip locked => 9||
    select (select n from q) from dues, (select -due m from part) p where n = m + 8 for update => 9||1
    select from dues, generate_series(8, n) for update of dues => 8 9||
    select from (select * from job for update) j where due = -5 => 5||
    select from (select * from job order by id limit 2) j where id = 1 for update => 1 2||
    with j as (select * from job where id < 3 for update) select from j where id = 1 => 1 2||
    with j as (select * from job) select from j, q for update => |1|
    select from part where id > 3 order by id limit 2 for update => ||4 5
    select from job where same(id) > 3 order by id limit 1 for update => 4||
    select from job order by same(due) limit 2 for update skip locked => 8 9||
    select from part where same(id) in (2, 7) for update nowait => ||2 7
    select same(id) from job order by id limit 1 for update => 1||
    update job set due = 0 where same(id) = 3 => 3||
    delete from part using q where same(part.id) = q.id => ||1";

#[test]
fn only_returned_rows_of_the_named_tables_are_locked() {
    on_both(|cluster| {
        create_jobs(cluster);
        for (statement, expected) in CASES.lines().filter_map(|line| line.split_once(" => ")) {
            cluster.run(&format!("a: begin; {statement}; select 'done' => done"));
            for (table, ids) in ["job", "q", "part"].into_iter().zip(expected.split('|')) {
                cluster.run(&format!("b: {} -- {statement} => <{ids}>", locked(table, "update")));
            }
            cluster.run("a: rollback => ROLLBACK");
        }
    });
}

#[test]
fn a_policy_keeps_an_update_from_locking_hidden_rows() {
    on_both(|cluster| {
        create_jobs(cluster);
        cluster.run(&format!(
            "c: create role tenant; grant all on job to tenant => GRANT
             c: alter table job enable row level security => ALTER
             c: create policy own on job using (same(id) = 2) => CREATE
             a: begin; set local role tenant; update job set q = 1 => UPDATE 1
             b: {} => <2>
             a: rollback => ROLLBACK",
            locked("job", "update")
        ));
    });
}

#[test]
fn each_clause_has_its_own_mode_and_wait_policy() {
    on_both(|cluster| {
        create_jobs(cluster);
        cluster.run(
            "a: begin; select from job, q where job.id = 1 for update of job for share of q => SELECT 1
             b: select from q for share nowait => SELECT 1
             b: select from job for share nowait => 55P03
             b: select from job where same(id) < 3 for share nowait => 55P03
             b: select from job where same(id) < 3 for share skip locked => SELECT 1
             b: select from job, q for update of job skip locked for share of q skip locked => SELECT 8
             b: with j as (select id from job where id = 2 for update nowait) \
                update job set due = j.id from j where job.id = 1 => ...
             a: commit => COMMIT
             b => UPDATE 1",
        );
    });
}

#[test]
fn rows_are_locked_in_output_order() {
    on_both(|cluster| {
        cluster.run("c: insert into h select g, 0 from generate_series(1, 100) g => INSERT");
        let begins =
            [READ_COMMITTED, SERIALIZABLE].map(|at| format!("begin isolation level {at};"));
        // Few rows are locked one after another, and many optimistically.
        for (blocked, last) in [(1, 9), (2, 9), (3, 9), (4, 9), (1, 100), (50, 100)] {
            for begin in [&begins[0], &begins[1], ""] {
                let (later, free) = (last - blocked, 100 - blocked);
                let rows = format!("select from h where id <= {last}");
                cluster.run(&format!(
                    "a: begin; select from h where id = {blocked} for update => SELECT 1
                     b: {begin} select => SELECT 1
                     b: {rows} order by id for update => ...
                     c: select from h for update skip locked => SELECT {free}
                     a: {rows} and id > {blocked} order by id for update => SELECT {later}
                     a: commit => COMMIT
                     b => SELECT {last}"
                ));
                let free = if begin.is_empty() { 100 } else { 100 - last };
                cluster.run(&format!(
                    "c: select from h for update skip locked => SELECT {free}
                     b: rollback => ROLLBACK"
                ));
            }
        }
    });
}

#[test]
fn a_row_that_changes_after_user_code_has_chosen_it_is_read_again() {
    on_both(|cluster| {
        create_jobs(cluster);
        cluster.run(
            "a: begin; update job set due = 10 where id = 1 => UPDATE 1
             b: select '<' || due || '>' from job where same(id) = 1 for update => ...
             a: commit => COMMIT
             b => <10>",
        );
    });
}

#[test]
fn a_key_violation_waits_only_for_the_transactions_that_could_resolve_it() {
    on_both(|cluster| {
        cluster.run(
            "c: insert into h values ($1, 1); create table child (id int references h) => CREATE
             c: insert into child values ($1) => INSERT
             a: begin; select from h for update => SELECT 1
             b: insert into h values ($1, 2) => 23505
             b: delete from h where v = 1 => ...
             a: delete from child; commit => COMMIT
             b => DELETE 1",
        );
    });
}

#[test]
fn rows_that_are_not_table_rows_cannot_be_locked() {
    Cluster::one_replica_set().run(
        "c: select count(*) from h for share => FOR SHARE is not allowed with aggregate functions
         c: select from (select distinct v from h) d for update => not allowed with DISTINCT clause
         c: select v from h union select 1 for update => not allowed with UNION/INTERSECT/EXCEPT
         c: with w as (select * from h) select from w for update of w => applied to a WITH query
         c: select from h left join h o on false for update skip locked => nullable side
         c: create materialized view m as select 1 => SELECT
         c: select from m for update => cannot lock rows in materialized view",
    );
}

#[test]
fn the_next_statement_finds_the_locks_of_an_ended_transaction_released() {
    on_both(|cluster| {
        cluster
            .run("c: delete from h; insert into h values ($1, 0), ($2, 0), ($3, 0) => INSERT 0 3");
        for locks in ["update h set v = v + 1", "select from h for update"] {
            for (end, next) in [("commit", "begin"), ("rollback", "begin")] {
                for probe in ["skip locked", "nowait"] {
                    cluster.run(&format!(
                        "a: begin; {locks}; {end}; {next}; \
                            select '<' || count(*) || '>' from (select from h for update {probe}) s; \
                            rollback => <3>"
                    ));
                }
            }
        }
    });
}
