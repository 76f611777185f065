//! Tests of the order of published changes when only some replica sets know their statements.

use super::distributed::{one_account_per_set, replica_sets};
use super::*;

const A: ConnId = ConnId(1);

#[test]
fn a_row_without_a_history_gives_up_a_key_that_another_row_borrows() {
    let mut world = replica_sets(2);
    let [large, small] = one_account_per_set(&world, 2)[..] else { unreachable!() };
    let create = "create table t (id int primary key, u int unique, v text) distributed by (id)";
    let insert = format!("insert into t values ({large}, 1), ({small}, 2)");
    let slot = "select pg_create_logical_replication_slot('s', 'test_decoding')";
    let updates = format!(
        "begin; update t set u = 3 where id = {large};
         update t set u = 1 where id = {small}; update t set u = 2 where id = {small};
         update t set u = 1, v = repeat('x', 300000) where id = {large}; commit"
    );
    let changes = "select string_agg(substr(data, 17, 6), ' ') || '.'
                   from pg_logical_slot_get_changes('s', null, null) where data like 'table%'";
    world.expect(0, A, &[(create, "CREATE"), (&insert, "INSERT 0 2"), (slot, "SELECT 1")]);
    world.expect(0, A, &[(&updates, "COMMIT"), (changes, "DELETE UPDATE UPDATE INSERT.")]);
}
