//! Tests of the log entries that the two-phase commit steps of several transactions share.

use basalt_base::{Timestamp, TransactionId};
use basalt_shard::txn::ShardEntry;

use super::transaction_budgets::last_indexes;
use super::world::{TableKind, cluster_of};
use super::*;

const A: ConnId = ConnId(1);
const SESSIONS: u64 = 8;
const ROWS: &str = "select '<' || count(*) || '>' from item";

/// Returns two replica sets of three instances, with an uncommitted insert into both by each of the
/// sessions of node 0. Runs the statement `first` before those.
fn with_open_transactions(first: &str) -> World {
    let mut world = cluster_of(2, 3, |_| {});
    TableKind::Sharded.create(&mut world, A, "item (id int primary key)");
    world.expect(0, A, &[(first, "SELECT 1")]);
    for number in 0..SESSIONS {
        let insert =
            format!("begin; insert into item select {number} * 30 + generate_series(1, 30)");
        world.connect(0, ConnId(100 + number));
        world.expect(0, ConnId(100 + number), &[(&insert, "INSERT 0 30")]);
    }
    world
}

/// Commits all sessions in one turn, and returns the number of new entries in each log.
fn commit_all(world: &mut World) -> u64 {
    let before = last_indexes(world);
    for number in 0..SESSIONS {
        world.query(0, ConnId(100 + number), "commit");
    }
    for _ in 0..50 {
        world.run_busy(Duration::from_millis(1));
    }
    assert!((0..SESSIONS).all(|number| world.received(0, ConnId(100 + number), "COMMIT")));
    world.run(Duration::from_millis(500));
    (last_indexes(world) - before) / 6
}

#[test]
fn the_steps_of_a_turn_share_an_entry_that_followers_and_recovery_apply() {
    let mut world = with_open_transactions("select 1");
    assert_eq!(commit_all(&mut world), 2);
    world.check_stores();
    for at in 0..6 {
        world.kill(at);
    }
    for at in 0..6 {
        world.start(at);
    }
    world.run(Duration::from_secs(10));
    world.connect(0, A);
    world.expect(0, A, &[(ROWS, "<240>")]);
    world.check_stores();
}

#[test]
fn steps_have_their_own_entries_while_the_feed_records_them() {
    let mut world =
        with_open_transactions("select pg_create_logical_replication_slot('s', 'test_decoding')");
    assert!(commit_all(&mut world) >= 2 * SESSIONS);
    let changes = "select '<' || count(*) || '>'
        from pg_logical_slot_get_changes('s', null, null) where data like 'table%'";
    world.expect(0, A, &[(changes, "<240>")]);
}

#[test]
fn a_shared_entry_has_the_last_timestamp_of_its_steps_and_does_not_nest() {
    let end = |number, commit: Option<u64>| ShardEntry::End {
        receipt: None,
        commit: commit.map(Timestamp),
        transaction: TransactionId { instance: InstanceId(3), number },
        others: Vec::new(),
        stamp: Timestamp(0),
    };
    let steps = vec![end(1, None), end(2, None), end(3, Some(7)), end(4, Some(9)), end(5, None)];
    let mut bytes = steps[0].encode();
    for (step, timestamp) in steps[1..].iter().zip([None, Some(7), Some(9), Some(9)]) {
        bytes = ShardEntry::append_step(&bytes, &step.encode());
        assert_eq!(ShardEntry::timestamp(&bytes), timestamp.map(Timestamp));
        assert_eq!(ShardEntry::adds_rows(&bytes), timestamp.is_some());
    }
    let entry = ShardEntry::Steps(steps);
    assert_eq!(entry.encode(), bytes);
    assert_eq!(ShardEntry::decode(bytes.clone()).unwrap(), entry);
    assert!(ShardEntry::decode(bytes.slice(..bytes.len() - 1)).is_err());
    assert!(ShardEntry::decode(ShardEntry::Steps(vec![entry]).encode()).is_err());
}
