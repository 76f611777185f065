//! Tests of [`basalt_exec::memory`].

use basalt_exec::budget::Budget;
use basalt_exec::memory::*;

#[test]
fn accounts_have_limits_and_share_a_budget() {
    let budget = Budget::for_instance(110);
    let one = Memory::new(80, &budget);
    one.reserve(80).unwrap();
    assert!(one.reserve(1).unwrap_err().fields.detail.unwrap().contains("more than 80 bytes"));
    let other = Memory::new(80, &budget);
    other.reserve(20).unwrap();
    assert!(other.reserve(10).unwrap_err().fields.detail.unwrap().contains("100 of 110"));
    one.release(10);
    other.reserve(10).unwrap();
    drop(one);
    assert_eq!((budget.used(), other.used()), (30, 30));
    let third = Memory::new(80, &budget);
    third.transfer_from(&other, usize::MAX);
    third.shrink_to(20);
    assert_eq!((budget.used(), other.used(), third.used()), (20, 0, 20));
    third.release(1_000);
    assert_eq!(budget.used(), 0);
}
