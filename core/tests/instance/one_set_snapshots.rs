//! Tests of `READ ONLY` and `REPEATABLE READ` transactions that stay on one replica set.

use super::commit_cost::requests;
use super::distributed::{one_account_per_set, replica_sets};
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);
const READ_ONLY: &str = "begin read only";
const REPEATABLE: &str = "begin isolation level repeatable read";

fn read(id: u32) -> String {
    format!("select '<' || balance || '>' from account where id = {id}")
}

fn write(id: u32, balance: u32) -> String {
    format!("update account set balance = {balance} where id = {id}")
}

/// Returns three replica sets on whose first instance 16 transactions have begun with `begin` and
/// read one account, and the key of an account on each. With `writes`, they have also updated it.
fn trained(begin: &str, writes: bool) -> (World, Vec<u32>) {
    let mut world = replica_sets(3);
    world.connect(1, B);
    world.run(Duration::from_secs(10));
    let ids = one_account_per_set(&world, 3);
    for id in ids.iter().cycle().take(16) {
        world.expect(0, A, &[(begin, "BEGIN"), (&read(*id), "<100>")]);
        if writes {
            world.expect(0, A, &[(&write(*id, 100), "UPDATE 1")]);
        }
        world.expect(0, A, &[("commit", "COMMIT")]);
    }
    (world, ids)
}

/// Returns whether a transaction that begins with `begin` sends its first query and nothing else.
fn stays_on_one_set(world: &mut World, begin: &str, id: u32) -> bool {
    world.expect(0, A, &[(begin, "BEGIN")]);
    let sent = requests(world, &read(id), "SELECT 1");
    world.expect(0, A, &[("rollback", "ROLLBACK")]);
    sent == ["execute"]
}

#[test]
fn only_transactions_that_may_fail_in_postgresql_skip_the_global_snapshot() {
    for (begin, writes, is_expected) in [
        (READ_ONLY, false, true),
        ("begin read only deferrable", false, false),
        (REPEATABLE, true, true),
        (REPEATABLE, false, false),
        ("begin isolation level repeatable read read only", false, false),
    ] {
        let (mut world, ids) = trained(begin, writes);
        assert_eq!(stays_on_one_set(&mut world, begin, ids[1]), is_expected, "{begin}");
    }
}

#[test]
fn a_transaction_on_one_set_keeps_its_snapshot() {
    let (mut world, ids) = trained(READ_ONLY, false);
    for id in [ids[0], ids[1]] {
        world.expect(0, A, &[(READ_ONLY, "BEGIN"), (&read(id), "<100>")]);
        world.expect(1, B, &[(&write(id, 7), "UPDATE 1")]);
        world.expect(0, A, &[(&read(id), "<100>"), ("commit", "COMMIT")]);
    }
    assert!(stays_on_one_set(&mut world, READ_ONLY, ids[1]));
}

#[test]
fn a_second_set_gets_a_global_snapshot_and_ends_the_prediction() {
    for (begin, writes) in [(READ_ONLY, false), (REPEATABLE, true)] {
        let (mut world, ids) = trained(begin, writes);
        world.expect(0, A, &[(begin, "BEGIN"), (&read(ids[1]), "<100>"), (&read(ids[2]), "<100>")]);
        let update = format!("update account set balance = 7 where id in ({}, {})", ids[0], ids[1]);
        world.expect(1, B, &[(&update, "UPDATE 2")]);
        world.expect(0, A, &[(&read(ids[0]), "<100>"), ("commit", "COMMIT")]);
        assert!(!stays_on_one_set(&mut world, begin, ids[1]), "{begin}");
    }
}

#[test]
fn a_second_set_never_shows_half_of_a_transfer() {
    let (mut world, ids) = trained(READ_ONLY, false);
    world.expect(0, A, &[(READ_ONLY, "BEGIN"), (&read(ids[1]), "<100>")]);
    let update = format!("update account set balance = 7 where id in ({}, {})", ids[1], ids[2]);
    world.expect(1, B, &[(&update, "UPDATE 2")]);
    world.expect(0, A, &[(&read(ids[2]), "40001"), ("rollback", "ROLLBACK")]);
    assert!(!stays_on_one_set(&mut world, READ_ONLY, ids[1]));
}

#[test]
fn a_leader_with_prepared_writes_leaves_the_snapshot_to_the_coordinator() {
    let (mut world, ids) = trained(READ_ONLY, false);
    let others: Vec<u32> = super::distributed::accounts_in(&world, 2).skip(1).take(1).collect();
    world.nodes[2].write_time = 100 * MS;
    let update = format!("update account set balance = 7 where id in ({}, {})", others[0], ids[2]);
    world.query(1, B, &update);
    while !world.state(1, |state| state.replicas.shard.as_ref().unwrap().ledger.has_prepared()) {
        world.step();
    }
    world.nodes[2].write_time = 0;
    world.expect(0, A, &[(READ_ONLY, "BEGIN")]);
    world.query(0, A, &read(ids[1]));
    world.run(Duration::from_secs(2));
    world.assert_received(0, A, "<100>");
    world.expect(1, B, &[(&write(ids[1], 1), "UPDATE 1")]);
    world.expect(0, A, &[(&read(others[0]), "SELECT 1"), ("commit", "COMMIT")]);
    assert!(stays_on_one_set(&mut world, READ_ONLY, ids[1]));
}
