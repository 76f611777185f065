//! Tests of [`basalt_sim::check::transactions`].

use basalt_sim::check::transactions::*;
use basalt_sim::workload::Step::{Append, Read};
use basalt_sim::workload::{BlockReads, Entry, History, Op, Outcome, Rows, Transaction};

/// Returns a transaction for building write skew: it reads the list with key `reads` and
/// appends to the list with key `appends`. Its appended values are numbered from `first`.
fn skewed(first: u32, reads: u8, appends: u8) -> Transaction {
    Transaction::block(first, &[Read(reads), Append(appends)])
}

/// Checks a history built from (transaction, start time, end time, outcome) tuples.
fn check_all(transactions: &[(Transaction, u64, u64, Outcome)]) -> Result<(), String> {
    let mut entries = Vec::new();
    for (process, (transaction, began, ended, outcome)) in (0..).zip(transactions) {
        let op = Op::Transaction(*transaction);
        let entry = |time_ns, outcome| Entry { time_ns, process, client: 0, op, outcome };
        entries.push(entry(*began, Outcome::Invoked));
        entries.push(entry(*ended, outcome.clone()));
    }
    entries.sort_by_key(|entry| entry.time_ns);
    check(&History { entries, ..History::default() })
}

/// Returns a successful outcome in which step 0 read `list` at `key`.
fn saw(key: u8, list: &[i64]) -> Outcome {
    Outcome::Ok(list.iter().map(|element| (i64::from(key), Some(*element))).collect::<Rows>())
}

#[test]
fn write_skew_is_detected_and_explained() {
    let (a, b) = (skewed(8, 0, 1), skewed(16, 1, 0));
    let reason = check_all(&[(a, 1, 9, saw(0, &[])), (b, 2, 8, saw(1, &[]))]).unwrap_err();
    assert!(reason.starts_with("G2-item: ") && reason.contains("-rw->"), "{reason}");
    assert!(reason.contains(&format!("T1 is c0 {:?}", Op::Transaction(b))), "{reason}");
    assert_eq!(check_all(&[(a, 1, 9, saw(0, &[])), (b, 2, 8, saw(1, &[9]))]), Ok(()));
}

#[test]
fn stale_read_is_detected_by_real_time_order() {
    let append = Transaction::autocommit(8, Append(0));
    let read = Transaction::autocommit(16, Read(0));
    let done = Outcome::Ok(Vec::new());
    let stale = |from| check_all(&[(append, 1, 3, done.clone()), (read, from, 9, saw(0, &[]))]);
    assert_eq!(stale(2), Ok(()), "at the same time");
    assert!(stale(4).unwrap_err().contains("realtime"));
}

#[test]
fn unknown_outcome_may_be_visible_but_failed_one_may_not() {
    let append = Transaction::autocommit(8, Append(0));
    let read = Transaction::autocommit(16, Read(0));
    let verify = |outcome: Outcome, list: &[i64]| {
        check_all(&[(append, 1, 2, outcome), (read, 3, 4, saw(0, list))])
    };
    let reason = || "because".to_owned();
    assert_eq!(verify(Outcome::Info(reason()), &[8]), Ok(()));
    assert_eq!(verify(Outcome::Info(reason()), &[]), Ok(()));
    assert_eq!(verify(Outcome::Fail(reason()), &[]), Ok(()));
    assert!(verify(Outcome::Fail(reason()), &[8]).unwrap_err().starts_with("G1a: "));
    assert!(verify(Outcome::Ok(Vec::new()), &[]).is_err(), "lost");
    assert!(verify(Outcome::Ok(Vec::new()), &[8, 9]).is_err(), "never appended");
}

#[test]
fn a_torn_read_is_found_in_a_transaction_that_does_not_commit() {
    let block = |first, steps: [_; 2]| Op::Transaction(Transaction::block(first, &steps));
    let (writer, reader) = (block(8, [Append(0), Append(1)]), block(16, [Read(0), Read(1)]));
    for outcome in [Outcome::Fail(String::new()), Outcome::Info(String::new())] {
        let check_after = |steps| {
            let mut history = History::default();
            let entry =
                |time_ns, process, op, outcome| Entry { time_ns, process, client: 0, op, outcome };
            history.push(entry(1, 0, reader, Outcome::Invoked));
            // The reader sees the writer's element in list 0, but none in list 1.
            history.record_block_reads(0, BlockReads { steps, rows: vec![(0, Some(8))] });
            history.push(entry(2, 1, writer, Outcome::Invoked));
            history.push(entry(3, 1, writer, Outcome::Ok(Vec::new())));
            history.push(entry(4, 0, reader, outcome.clone()));
            check(&history)
        };
        assert_eq!(check_after(1), Ok(()), "the second read returned no result");
        assert!(check_after(2).unwrap_err().starts_with("G-single"));
    }
}
