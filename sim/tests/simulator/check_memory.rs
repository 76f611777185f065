//! Tests of [`basalt_sim::check::memory`].

use basalt_core::views::sim_view::MemoryView;
use basalt_sim::check::memory::*;
use basalt_sim::heap;

#[test]
fn exceeded_budgets_and_unaccounted_allocations_are_found() {
    let holding = |mib: u64| MemoryView {
        session_bytes: mib << 20,
        session_limit: 80 << 20,
        ..MemoryView::default()
    };
    assert_eq!(check(0, holding(90), 0, || 0), Ok(()));
    assert!(check(0, holding(91), 0, || 0).is_err());
    heap::start();
    let block = std::hint::black_box(Vec::<u8>::with_capacity(40 << 20));
    assert_eq!(check(0, holding(40), heap::growth(), || 40 << 20), Ok(()));
    assert!(check(0, holding(0), heap::growth(), || 0).is_err());
    drop(block);
    assert_eq!(check(0, holding(0), heap::growth(), || 0), Ok(()));
}

#[test]
fn rows_of_a_full_replica_may_grow_only_if_garbage_collection_has_made_room() {
    let before = MemoryView { row_bytes: 110_000, limit: 100_000, ..MemoryView::default() };
    let may_grow = |collected_bytes| {
        check_rows(0, before, MemoryView { row_bytes: 120_000, collected_bytes, ..before }).is_ok()
    };
    assert_eq!([0, 9_999, 10_000].map(may_grow), [false, false, true]);
}
