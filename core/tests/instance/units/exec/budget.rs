//! Tests of [`basalt_exec::budget`].

use std::rc::Rc;

use basalt_exec::Memory;
use basalt_exec::budget::*;

const MB: usize = 1 << 20;

fn account(role: &Rc<Budget>) -> Memory {
    Memory::new(usize::MAX, &role.add_session(false))
}

#[test]
fn a_large_consumer_leaves_room_for_small_ones() {
    let instance = Budget::for_instance(90 * MB);
    let role = instance.add_role();
    let (large, small) = (account(&role), account(&role));
    while large.reserve(MB).is_ok() {}
    assert_eq!(large.used(), 80 * MB);
    small.reserve(8 * MB).unwrap();
    assert!(!instance.has_revoked_sessions());
    assert_eq!((instance.used(), role.used()), (88 * MB, 88 * MB));
    drop((large, small));
    assert_eq!(instance.used(), 0);
}

#[test]
fn the_largest_session_loses_its_memory_to_a_smaller_request() {
    let instance = Budget::for_instance(90 * MB);
    let (large, other) = (account(&instance.add_role()), account(&instance.add_role()));
    large.reserve(78 * MB).unwrap();
    other.reserve(15 * MB).unwrap();
    assert!(large.budget().is_revoked() && instance.has_revoked_sessions());
    assert_eq!(large.reserve(1).unwrap_err(), revoked_error());
    assert!(other.reserve(10 * MB).is_err(), "the credit is bounded");
    large.release(40 * MB);
    large.reserve(1).unwrap();
    assert!(!instance.has_revoked_sessions());
}

#[test]
fn a_small_session_continues_when_unchecked_charges_exceed_the_credit() {
    let instance = Budget::for_instance(90 * MB);
    let (large, small) = (account(&instance), account(&instance));
    large.charge(120 * MB);
    small.reserve(100).unwrap();
    assert!(large.budget().is_revoked());
    small.reserve(100).unwrap();
    assert!(small.reserve(MB).is_err());
}

#[test]
fn a_session_of_similar_size_is_not_revoked() {
    let instance = Budget::for_instance(90 * MB);
    let (first, second) = (account(&instance), account(&instance));
    first.reserve(50 * MB).unwrap();
    assert!(second.reserve(40 * MB).is_err());
    assert_eq!((instance.has_revoked_sessions(), instance.used()), (false, 50 * MB));
}

#[test]
fn a_role_limit_affects_no_other_role() {
    let instance = Budget::for_instance(90 * MB);
    let limited = instance.add_role();
    limited.set_limit(9 * MB);
    let other = account(&instance.add_role());
    other.reserve(50 * MB).unwrap();
    let error = account(&limited).reserve(9 * MB).unwrap_err();
    assert!(error.fields.detail.unwrap().starts_with("The role's sessions"));
    assert!(!instance.has_revoked_sessions());
}

#[test]
fn a_superuser_can_reserve_a_little_in_a_full_instance() {
    let instance = Budget::for_instance(0);
    assert!(account(&instance).reserve(1).is_err());
    let superuser = Memory::new(usize::MAX, &instance.add_session(true));
    superuser.reserve(SUPERUSER_BYTES).unwrap();
    assert!(superuser.reserve(1).is_err());
}
