//! Tests of [`basalt_sim::workload::transaction`].

use basalt_sim::workload::transaction::*;

fn read(key: u8, list: &[i64]) -> MicroOp {
    MicroOp::Read { key, list: Some(list.to_vec()) }
}

#[test]
fn rolled_back_appends_are_omitted_from_micro_ops() {
    use Step::{Append, Read, RollBack, Savepoint};
    let steps = [Append(3), Savepoint, Append(3), Read(3), RollBack, Append(3), Read(3), Savepoint];
    let transaction = Transaction::block(100, &steps);
    let seen = |index, list: &[i64]| {
        list.iter().map(|element| element_seen(index, 3, *element)).collect::<Vec<Row>>()
    };
    let rows = [seen(3, &[7, 100, 102]), seen(6, &[7, 100, 105])].concat();
    assert_eq!(transaction.check_own_writes(&rows), Ok(()));
    let append = |element| MicroOp::Append { key: 3, element };
    assert_eq!(
        transaction.micro_ops(Some(&rows)),
        [append(100), read(3, &[7, 100]), append(105), read(3, &[7, 100, 105])]
    );
    let unknown = MicroOp::Read { key: 3, list: None };
    assert_eq!(
        transaction.micro_ops(None),
        [append(100), unknown.clone(), append(105), unknown],
        "the invocation"
    );
    let still_there = [seen(3, &[7, 100, 102]), seen(6, &[7, 100, 102, 105])].concat();
    assert!(transaction.check_own_writes(&still_there).is_err());
    assert_eq!(transaction.micro_ops(Some(&still_there))[3], read(3, &[7, 100, 102, 105]));
    let never_there = [seen(3, &[7, 100]), seen(6, &[7, 100, 105])].concat();
    assert!(transaction.check_own_writes(&never_there).is_err());
}

#[test]
fn rollback_goes_to_the_latest_savepoint_only() {
    use Step::{Append, RollBack, Savepoint};
    let steps = [Savepoint, Append(1), Savepoint, Append(1), RollBack, Append(1)];
    let transaction = Transaction::block(100, &steps);
    let held = [1, 3, 5].map(|index| transaction.survives(index, STEPS_MAX));
    assert_eq!(held, [true, false, true]);
    assert!(transaction.survives(3, 4), "in effect until the rollback");
}

#[test]
fn release_exposes_the_previous_savepoint() {
    use Step::{Append, Release, RollBack, Savepoint};
    let steps = [Savepoint, Append(1), Savepoint, Append(1), Release, Append(1), RollBack];
    let held = |steps: &[Step], indexes: &[usize]| -> Vec<bool> {
        indexes
            .iter()
            .map(|index| Transaction::block(100, steps).survives(*index, STEPS_MAX))
            .collect()
    };
    assert_eq!(held(&steps, &[1, 3, 5]), [false, false, false]);
    let steps = [Append(1), Savepoint, Append(1), Savepoint, RollBack, Release, Append(1)];
    assert_eq!(held(&steps, &[0, 2, 6]), [true, true, true]);
}

#[test]
fn detects_transactions_that_lock_their_only_row() {
    use Step::{Append, Lock, Read, ReadAll, Savepoint};
    let locks_only_row = |steps: &[Step]| Transaction::block(100, steps).locks_its_only_row();
    assert!(locks_only_row(&[Lock(1), Read(1), Savepoint, Append(1)]));
    assert!(!locks_only_row(&[Read(1), Lock(1), Append(1)]));
    assert!(!locks_only_row(&[Lock(1), Append(2)]));
    assert!(!locks_only_row(&[Lock(1), ReadAll]));
    assert!(!locks_only_row(&[Lock(SETUP_LISTS)]), "the row may not exist");
}

#[test]
fn renew_reads_the_group_and_then_appends() {
    let transaction = Transaction::block(100, &[Step::Renew(1)]);
    let rows = [element_seen(0, 1, 7), element_seen(0, 4, 9)];
    let micro_ops = transaction.micro_ops(Some(&rows));
    let groups = usize::from(LISTS).div_ceil(usize::from(LIST_GROUPS));
    assert_eq!(micro_ops[..2], [read(1, &[7]), read(4, &[9])]);
    assert_eq!(micro_ops.last(), Some(&MicroOp::Append { key: 1, element: 100 }));
    assert!(micro_ops.len() <= groups + 1, "{micro_ops:?}");
}

#[test]
fn missing_list_is_read_as_empty() {
    let transaction = Transaction::block(100, &[Step::ReadRange(4, 6), Step::Append(5)]);
    let rows = vec![element_seen(0, 4, 9), missing(1, 5)];
    assert_eq!(
        transaction.micro_ops(Some(&rows)),
        [read(4, &[9]), read(5, &[]), read(5, &[]), MicroOp::Append { key: 5, element: 101 }]
    );
}
