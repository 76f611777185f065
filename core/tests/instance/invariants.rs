//! Tests that the assertions of transactions, replication and rebalancing stop a planted mistake.
//!
//! An assertion whose mistake needs a change of the protocol itself has no test here. To check one,
//! skip the step that establishes its invariant, and run the instance tests or the simulator.

use basalt_base::{BucketId, LogIndex, Term, TransactionId};
use basalt_consensus::raft::SnapshotMeta;
use basalt_core::internals::rebalance::handover::apply_bucket_change;
use basalt_core::internals::state::InstanceHandle;
use basalt_shard::feed::LoggedWrites;
use basalt_shard::txn::ledger::BucketChange;
use basalt_types::RowWrite;

use super::*;

const BUCKET: BucketId = BucketId(1);

/// Runs `mistake` as a task of a single instance that has one table.
fn plant(mistake: impl AsyncFnOnce(&InstanceHandle) + 'static) {
    let mut world = world::replica_sets(1);
    let instance = world.nodes[0].instance.as_ref().unwrap().state().clone();
    let spawner = instance.borrow().env.spawner.clone();
    spawner.spawn(async move { mistake(&instance).await });
    world.run(Duration::from_millis(100));
}

fn deletion(state: &State) -> RowWrite {
    let table = state.replicas.shard.as_ref().unwrap().store.tables().next().unwrap().id;
    RowWrite { table, bucket: BUCKET, key: Bytes::new(), row: None }
}

/// Prepares [`deletion`] without validation, in the transaction with this `number`.
fn prepare(state: &mut State, number: u64) -> TransactionId {
    let (id, write) = (TransactionId { instance: InstanceId(9), number }, deletion(state));
    let (now, shard) = (state.env.now, state.replicas.shard.as_mut().unwrap());
    let writes = LoggedWrites { writes: vec![write], ..LoggedWrites::default() };
    shard.prepare(now, id, GroupId(1), None, writes, None).unwrap();
    id
}

fn freeze(state: &mut State) {
    state.replicas.shard.as_mut().unwrap().ledger.freeze(&[BUCKET].into());
}

#[test]
#[should_panic(expected = "writes to a bucket that is not served")]
fn commit_to_a_frozen_bucket() {
    plant(async |instance| {
        let state = &mut *instance.borrow_mut();
        freeze(state);
        let write = deletion(state);
        state.commit(&[write], &Default::default(), None).unwrap();
    });
}

#[test]
#[should_panic(expected = "overwrites a row of the prepared")]
fn commit_over_a_prepared_row() {
    plant(async |instance| {
        let state = &mut *instance.borrow_mut();
        prepare(state, 1);
        let write = deletion(state);
        state.commit(&[write], &Default::default(), None).unwrap();
    });
}

#[test]
#[should_panic(expected = "have prepared the same row")]
fn two_prepares_of_one_row() {
    plant(async |instance| {
        let state = &mut *instance.borrow_mut();
        let [first, _] = [1, 2].map(|number| prepare(state, number));
        state.apply_outcome(first, None, false).unwrap();
    });
}

#[test]
#[should_panic(expected = "a bucket has left while")]
fn freeze_of_a_prepared_row() {
    plant(async |instance| {
        let state = &mut *instance.borrow_mut();
        let id = prepare(state, 1);
        freeze(state);
        state.apply_outcome(id, None, false).unwrap();
    });
}

#[test]
#[should_panic(expected = "given up without being frozen")]
fn handover_of_a_bucket_that_is_served() {
    plant(async |instance| {
        let term = instance.borrow().replicas.leading_term().unwrap();
        let given = BucketChange::Given { buckets: vec![BUCKET], to: GroupId(2), attempt: 1 };
        apply_bucket_change(instance, term, given).await.unwrap();
    });
}

/// Registers a snapshot whose position is that of the last applied entry, changed by `mistake`.
fn register_snapshot(mistake: fn(&mut SnapshotMeta)) {
    plant(async move |instance| {
        let State { replication, env, replicas, .. } = &mut *instance.borrow_mut();
        let shard = replicas.shard.as_ref().unwrap();
        let membership = shard.group.membership().clone();
        let mut meta = SnapshotMeta { index: shard.applied, term: shard.applied_term, membership };
        mistake(&mut meta);
        replication.register_snapshot(env, replicas, GroupId(1), meta);
    });
}

#[test]
#[should_panic(expected = "covers uncommitted entries")]
fn snapshot_beyond_the_commit_index() {
    register_snapshot(|meta| meta.index = LogIndex(meta.index.0 + 1));
}

#[test]
#[should_panic(expected = "has a wrong term")]
fn snapshot_with_a_later_term() {
    register_snapshot(|meta| meta.term = Term(meta.term.0 + 1));
}
