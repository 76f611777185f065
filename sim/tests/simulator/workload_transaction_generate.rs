//! Tests of [`basalt_sim::workload::transaction::generate`].

use std::collections::BTreeSet;

use basalt_core::runtime::Rng;
use basalt_sim::plan::Topology;
use basalt_sim::workload::op::Op;
use basalt_sim::workload::transaction::generate::*;
use basalt_sim::workload::transaction::{Ending, LISTS, Step, Transaction};

fn generated(seed: u64) -> Vec<Transaction> {
    let (topology, rng) = (Topology::local(1, 1), &mut Rng::from_u64(seed));
    let clients = generate_transactions(seed.is_multiple_of(4), 10_000, &topology, rng);
    let ops = clients.into_iter().flat_map(|client| client.ops);
    ops.map(|op| match op {
        Op::Transaction(transaction) => transaction,
        other => panic!("{other:?}"),
    })
    .collect()
}

#[test]
fn elements_are_unique_across_attempts_and_keys_are_in_range() {
    for seed in 0..50 {
        let transactions = generated(seed);
        assert!(transactions.len() as u64 <= TRANSACTIONS_MAX);
        let mut elements = BTreeSet::new();
        for transaction in &transactions {
            let step_count = transaction.steps().count();
            assert_eq!(step_count, transaction.steps.iter().flatten().count(), "no gaps");
            for attempt in [0, 1, 6] {
                let again = transaction.attempt(attempt);
                assert!((0..step_count).all(|index| elements.insert(again.element(index))));
            }
            for (_, step) in transaction.steps() {
                if let Step::Append(key)
                | Step::Renew(key)
                | Step::Read(key)
                | Step::Lock(key)
                | Step::ReadRange(key, _) = step
                {
                    assert!(key < LISTS, "{step:?}");
                }
            }
        }
    }
}

#[test]
fn all_steps_and_endings_are_generated() {
    let transactions: Vec<Transaction> = (0..50).flat_map(generated).collect();
    let share = |fits: &dyn Fn(&Transaction) -> bool| {
        transactions.iter().filter(|t| fits(t)).count() * 100 / transactions.len()
    };
    let has = |step: Step| share(&|t: &Transaction| t.steps.contains(&Some(step)));
    assert!(has(Step::Savepoint) > 10 && has(Step::RollBack) > 10 && has(Step::Stumble) > 2);
    assert!(has(Step::ReadAll) > 10 && share(&Transaction::appends) > 50);
    assert!(has(Step::Release) > 2 && share(&Transaction::locks_its_only_row) > 5);
    let renews = |t: &Transaction| t.steps().any(|(_, step)| matches!(step, Step::Renew(_)));
    assert!(share(&renews) > 5);
    assert!(share(&|t| t.ending == Ending::Alone) > 10);
    assert!(share(&|t| t.ending == Ending::RollBack) > 3);
}
