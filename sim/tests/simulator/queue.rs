//! Tests of [`basalt_sim::queue`].

use basalt_sim::queue::*;

#[test]
fn pops_earliest_first_and_ties_in_insertion_order() {
    let mut queue = Queue::default();
    for (at, name) in [(5, "c"), (1, "a"), (5, "d"), (2, "b")] {
        queue.push(at, name);
    }
    let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
    assert_eq!(order, vec![(1, "a"), (2, "b"), (5, "c"), (5, "d")]);
}

#[test]
fn past_events_are_due_now() {
    let mut queue = Queue::default();
    queue.push(10, 1);
    queue.pop();
    queue.push(3, 2);
    assert_eq!(queue.pop(), Some((10, 2)));
}
