//! Tests of [`basalt_sim::check::sequences_fk`].

use basalt_sim::check::sequences_fk::*;
use basalt_sim::workload::{History, Op, Outcome};

fn returned(op: Op, number: i64) -> (u16, Op, Outcome) {
    (0, op, Outcome::Ok(vec![(number, None)]))
}

#[test]
fn sequence_values_are_unique_and_increasing() {
    let run = |numbers: &[i64]| {
        check(&History::sequential(numbers.iter().map(|number| returned(Op::TakeNumber, *number))))
    };
    assert_eq!(run(&[1, 2, 34]), Ok(()));
    assert!(run(&[1, 2, 2]).is_err(), "twice");
    assert!(run(&[1, 34, 2]).is_err(), "decreasing");
}

#[test]
fn cached_values_are_unique_and_increase_for_each_client() {
    let run = |cached: &[i64]| {
        let taken = |(number, value): (i64, &i64)| {
            (0, Op::TakeNumber, Outcome::Ok(vec![(number, Some(*value))]))
        };
        check(&History::sequential((1..).zip(cached).map(taken)))
    };
    assert_eq!(run(&[1, 2, 7]), Ok(()));
    assert!(run(&[1, 2, 2]).is_err(), "twice");
    assert!(run(&[1, 7, 2]).is_err(), "decreasing");
}

#[test]
fn the_last_value_is_not_below_a_taken_one() {
    let run = |last| {
        check(&History::sequential([(3, Op::TakeNumber, Outcome::Ok(vec![(5, Some(last))]))]))
    };
    assert_eq!((run(5), run(6)), (Ok(()), Ok(())));
    assert!(run(4).is_err());
}

#[test]
fn concurrent_sequence_values_may_arrive_in_any_order() {
    let mut history = History::sequential([7, 6].map(|number| returned(Op::TakeNumber, number)));
    // Start the second call before the first one ends.
    history.entries.swap(1, 2);
    assert_eq!(check(&history), Ok(()));
}

#[test]
fn orphaned_rows_are_detected() {
    assert_eq!(check(&History::sequential([returned(Op::Orphans, 0)])), Ok(()));
    assert!(check(&History::sequential([returned(Op::Orphans, 1)])).is_err());
}
