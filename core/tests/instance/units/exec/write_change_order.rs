//! Tests of [`basalt_exec::write::change_order`].

use basalt_exec::write::change_order::*;

#[test]
fn ranks_are_freed_a_few_at_a_time() {
    let changes = (1..=130).map(|number| (number, Node::default())).collect();
    let graph = Dependencies { changes, ..Dependencies::default() };
    let mut order = ChangeOrder::Decoded(Box::new(graph));
    assert_eq!(Vec::from_iter(std::iter::from_fn(|| order.free_some())), [64, 64, 2]);
}
