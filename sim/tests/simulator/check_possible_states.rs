//! Tests of [`basalt_sim::check::possible_states`].

use std::collections::BTreeSet;

use basalt_sim::check::possible_states::*;

/// Computes `x * factor + add`, or returns `None` if the result is 1,000 or more.
fn next(x: &i64, (factor, add): &(i64, i64)) -> Option<i64> {
    Some(x * factor + add).filter(|x| *x < 1_000)
}

#[test]
fn pending_change_applies_once_at_any_time_or_never() {
    let confirm = |possible: &mut PossibleStates<i64, (i64, i64)>| {
        possible.apply(|x| next(x, &(3, 1))).unwrap();
    };
    let mut possible = PossibleStates::new(0, next);
    possible.add_pending((2, 5));
    confirm(&mut possible);
    assert_eq!(possible.states(), Some(BTreeSet::from([1, 7, 16])));
    possible.apply(|x| (*x == 7).then_some(7)).unwrap();
    assert_eq!(possible.apply(|x| (*x == 1).then_some(1)), Err(BTreeSet::from([7])), "undone");
}

#[test]
fn applied_changes_are_pruned_and_overflow_disables_checking() {
    let mut possible = PossibleStates::new(0, next);
    for k in 0..20 {
        possible.add_pending((1, 1));
        possible.apply(|x| (*x == k + 1).then_some(k + 1)).unwrap();
    }
    assert_eq!(possible.states(), Some(BTreeSet::from([20])));
    (0..=PENDING_MAX).for_each(|_| possible.add_pending((1, 1)));
    assert_eq!(possible.states(), None);
    assert_eq!(possible.apply(|_| None), Ok(()));
}

#[test]
fn windows_overlap_during_an_operation() {
    let mut timeline = Timeline::new('a');
    timeline.push(10, 20, Some(BTreeSet::from(['b'])));
    let had =
        |from, until, expected: char| timeline.any_during(from, until, |state| *state == expected);
    assert!(had(1, 5, 'a') && !had(1, 5, 'b'));
    assert!(had(12, 14, 'a') && had(12, 14, 'b'));
    assert!(!had(21, 30, 'a') && had(21, 30, 'b'));
}
