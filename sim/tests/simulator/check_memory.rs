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
