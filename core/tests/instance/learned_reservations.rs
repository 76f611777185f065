//! Tests of the reservations that an instance has learned: their tables, their order, and how long
//! it remembers them.

use super::isolation::{Cluster, on_both};

const READ: &str = "c: begin; VALUES_OF h where id = $1 => SELECT 1";
const OVERWRITE: &str = "b: update h set v = v + 1 where id = $1";

/// Asserts that [`READ`] delays a writer of its row.
fn assert_reserves(cluster: &mut Cluster) {
    cluster.run(&format!("{READ}\n {OVERWRITE} => ...\n c: commit => COMMIT\n b => UPDATE 1"));
}

#[test]
fn a_query_also_reserves_another_table_of_the_same_name() {
    on_both(|cluster| {
        cluster.run(&format!(
            "c: insert into h values ($1, 10) => INSERT
             {READ}
             c: update h set v = 11 where id = $1; commit => COMMIT
             c: alter table h rename to original => ALTER TABLE
             c: create table h (id int primary key, v int) => CREATE TABLE
             c: insert into h table original => INSERT 0 1"
        ));
        assert_reserves(cluster);
    });
}

#[test]
fn a_scan_waits_for_a_reserved_key_on_every_leader() {
    on_both(|cluster| {
        cluster.run(
            "c: insert into h values ($1, 0), ($2, 0), ($3, 0) => INSERT
             a: begin; VALUES_OF h where id = $1 => <0>
             a: update h set v = 0 where id = $1; commit => COMMIT
             b: begin; VALUES_OF h => <0 0 0>
             b: update h set v = 0 where id = $1; commit => COMMIT",
        );
        for (key, values) in [("$1", "<1 0 0>"), ("$2", "<1 1 0>"), ("$3", "<1 1 1>")] {
            cluster.run(&format!(
                "a: begin; VALUES_OF h where id = {key} => <0>
                 b: begin => BEGIN
                 b: VALUES_OF h => ...
                 a: update h set v = 1 where id = {key}; commit => COMMIT
                 b => {values}
                 b: commit => COMMIT"
            ));
        }
    });
}

#[test]
fn a_writer_that_has_reserved_its_key_waits_for_a_reader_of_an_index() {
    on_both(|cluster| {
        let (by_key, by_index) = ("VALUES_OF h where id = $1", "VALUES_OF h where v = 10");
        cluster.run(&format!(
            "c: insert into h select g, -g from generate_series(100001, 100300) g => INSERT
             c: insert into h values ($1, 10), ($2, 20) => INSERT
             c: create index on h (v) => CREATE INDEX
             c: analyze h => ANALYZE
             c: explain {by_index} => h_v_idx
             a: begin; {by_key} => <10>
             a: update h set v = 21 where id = $2; commit => COMMIT
             b: begin; {by_index} => <10>
             b: update h set v = 22 where id = $2; commit => COMMIT
             a: begin; {by_key} => <10>
             b: begin; {by_index} => <10>
             a: update h set v = 11 where id = $1; commit => ...
             b: update h set v = 23 where id = $2; commit => COMMIT
             a => COMMIT"
        ));
    });
}

#[test]
fn a_query_that_fails_again_is_remembered_for_longer() {
    let mut cluster = Cluster::one_replica_set();
    cluster.run("c: insert into h values ($1, 10) => INSERT");
    let blocks = "begin; VALUES_OF h where id = $1; commit; ".repeat(50);
    // The second failure shows that the first one has been forgotten.
    for _ in 0..2 {
        cluster.run(&format!(
            "{READ}
             {OVERWRITE} => UPDATE 1
             c: update t set v = v + 1; commit => 40001
             c: rollback => ROLLBACK"
        ));
        assert_reserves(&mut cluster);
        cluster.run(&format!("c: {blocks} => COMMIT\n").repeat(21));
    }
    assert_reserves(&mut cluster);
}
