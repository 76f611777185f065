//! Tests of [`basalt_sim::scale`].

use basalt_sim::scale::*;

#[test]
fn idle_traffic_of_an_instance_does_not_grow_with_the_cluster() {
    let [small, large] = [12, 36].map(|instances| run(instances, 0, &drop).unwrap());
    let (few, many) = (small.idle_bytes_per_second, large.idle_bytes_per_second);
    assert!(few > 0 && 2 * many <= 3 * few, "{few} bytes/s at 12 instances, {many} at 36");
    assert!(large.failover_ns < 2 * SECOND_NS, "{large:?}");
}

#[test]
fn the_cost_of_a_tpcc_transaction_hardly_grows_with_the_cluster() {
    let [small, large] = [4, 12].map(|sets| tpcc(sets, 300, 0).unwrap());
    let messages = |cost: TransactionCost| cost.rpc_messages + cost.replication_messages;
    assert!(messages(large) <= 1.2 * messages(small), "{small:?}, {large:?}");
    assert!(large.log_entries <= 1.2 * small.log_entries, "{small:?}, {large:?}");
    assert!(small.log_entries > 0.9, "{small:?}");
}
