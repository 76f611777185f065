//! Tests of [`basalt_sim::check::databases`].

use DatabaseAction::{Connect, Create, CreateTable, Drop, Insert, Read};
use basalt_sim::check::databases::*;
use basalt_sim::workload::{DatabaseAction, History, Op, Outcome, UNDEFINED_DATABASE};

/// Checks `then` after database 0 has got row 7, has been copied to 1, and has got row 8.
fn run(then: &[(usize, DatabaseAction, Outcome)]) -> Result<(), String> {
    let first = [
        (0, Create { template: None }),
        (0, CreateTable),
        (0, Insert { id: 7 }),
        (1, Create { template: Some(0) }),
        (0, Insert { id: 8 }),
    ];
    let first = first.map(|(number, action)| (number, action, rows(&[])));
    let steps = first.iter().chain(then).cloned();
    check(&History::sequential(
        steps.map(|(number, action, outcome)| (0, Op::Database { number, action }, outcome)),
    ))
}

fn rows(ids: &[i64]) -> Outcome {
    Outcome::Ok(ids.iter().map(|id| (*id, None)).collect())
}

#[test]
fn copy_has_only_the_earlier_rows_of_its_template() {
    assert_eq!(run(&[(0, Read, rows(&[7, 8])), (1, Read, rows(&[7]))]), Ok(()));
    assert!(run(&[(1, Read, rows(&[7, 8]))]).is_err());
    assert!(run(&[(1, Read, rows(&[]))]).is_err());
}

#[test]
fn database_is_undefined_only_when_possibly_dropped() {
    let refused = || (1, Connect, Outcome::Fail(UNDEFINED_DATABASE.to_owned()));
    let drop = |outcome| (1, Drop { force: false }, outcome);
    assert!(run(&[refused()]).is_err());
    assert_eq!(run(&[drop(Outcome::Info(String::new())), refused()]), Ok(()));
    assert!(run(&[drop(rows(&[])), (1, Read, rows(&[7]))]).is_err());
    assert!(run(&[drop(rows(&[])), drop(rows(&[]))]).is_err());
}
