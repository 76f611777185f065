//! Tests that a transaction which skips validation never sees an inconsistent state.

use super::commit_cost::requests;
use super::distributed::{one_account_per_set, replica_sets};
use super::*;

const A: ConnId = ConnId(1);
const B: ConnId = ConnId(2);

fn read(id: u32) -> String {
    format!("select '<' || balance || '>' from account where id = {id}")
}

/// Returns three replica sets and an account of each. The first instance knows all positions.
fn cluster() -> (World, Vec<u32>) {
    let mut world = replica_sets(3);
    world.connect(1, B);
    let ids = one_account_per_set(&world, 3);
    ids.iter().for_each(|id| world.expect(0, A, &[(&read(*id), "<100>")]));
    (world, ids)
}

#[test]
fn only_reads_of_new_versions_are_validated() {
    let (mut world, ids) = cluster();
    world.expect(0, A, &[("begin", "BEGIN"), (&read(ids[1]), "<100>")]);
    assert_eq!(requests(&mut world, &read(ids[2]), "<100>"), ["execute"]);
    assert_eq!(requests(&mut world, &read(ids[0]), "<100>"), [""; 0]);
    world.expect(0, A, &[("commit; begin", "BEGIN"), (&read(ids[1]), "<100>")]);
    world.expect(
        1,
        B,
        &[(&format!("update account set balance = 5 where id = {}", ids[0]), "UPDATE 1")],
    );
    assert_eq!(requests(&mut world, &read(ids[0]), "<5>"), ["validate"]);
    // The validation has advanced the horizon.
    assert_eq!(requests(&mut world, &read(ids[0]), "<5>"), [""; 0]);
}

/// A transaction reads one row, and another then changes that row and the second one together.
#[test]
fn every_kind_of_change_is_noticed() {
    let blind = "update account set balance = balance + 1 where id = {id}";
    let (delete, insert) =
        ("delete from account where id = {id}", "insert into account values ({id}, 'x', 1)");
    let point = "select * from account where id = {id}";
    let scan = "select count(*) from account where owner = 'x'";
    let bulk = "insert into account select g, 'x', 1 from generate_series(2001, 9000) g";
    for (setup, change, second_read) in [
        ("select 1", blind, point),
        ("select 1", blind, &*format!("{blind} returning balance")),
        ("select 1", blind, &*format!("{blind}; {point}")),
        ("select 1", blind, "update account set balance = 1 / (balance - 100) where id = {id}"),
        ("select 1", delete, point),
        ("select 1", delete, insert),
        ("select 1", delete, blind),
        (delete, insert, blind),
        (delete, insert, scan),
        ("select 1", bulk, "select * from account where id in (2001, 2002, 2003, 2004)"),
    ] {
        for second in [0, 2] {
            let (mut world, ids) = cluster();
            let with_id = |sql: &str| sql.replace("{id}", &ids[second].to_string());
            // An open transaction keeps the tombstone of a deleted row.
            world.expect(2, A, &[(&format!("begin; {}", read(ids[second])), "<100>")]);
            world.expect(0, A, &[(&with_id(setup), "Z"), (&with_id(point), "SELECT")]);
            world.expect(0, A, &[("begin", "BEGIN"), (&read(ids[1]), "<100>")]);
            let first = format!("update account set balance = 0 where id = {}", ids[1]);
            world.expect(
                1,
                B,
                &[(&format!("begin; {first}; {}; commit", with_id(change)), "COMMIT")],
            );
            world.run(Duration::from_secs(1));
            world.expect(0, A, &[(&with_id(second_read), "40001")]);
        }
    }
}

#[test]
fn writes_sent_with_the_commit_wait_for_a_lock_in_their_second_attempt() {
    let (mut world, ids) = cluster();
    let both =
        format!("update account set balance = balance + 1 where id in ({}, {})", ids[1], ids[2]);
    assert_eq!(
        requests(&mut world, &both, "UPDATE 2").iter().filter(|kind| **kind == "apply").count(),
        2
    );
    let lock = format!("begin; select * from account where id = {} for update", ids[2]);
    world.expect(1, B, &[(&lock, "SELECT 1")]);
    assert!(!world.returns(0, A, &both, "UPDATE"));
    world.expect(1, B, &[("commit", "COMMIT")]);
    assert!(world.received(0, A, "UPDATE 2"));
    world.expect(0, A, &[(&read(ids[1]), "<102>"), (&read(ids[2]), "<102>")]);
    assert!((0..3).all(|at| world.usage(at).transactions == 0));
}
