//! Tests of [`basalt_sim::check::past_reads`].

use basalt_sim::check::past_reads::{check, record_time};
use basalt_sim::clock::EPOCH_US;
use basalt_sim::workload::{ACCOUNT_START, ACCOUNTS, History, Op, Outcome, Rows};

/// Checks a history in which 5 is transferred at the time 10 ms. Each of `reads` has a time in
/// milliseconds and the amount that had been transferred then.
fn run(reads: &[(u64, i64)]) -> Result<(), String> {
    check(&history(reads))
}

fn history(reads: &[(u64, i64)]) -> History {
    let read = |(ms, moved): &(u64, i64)| {
        let mut rows: Rows = (0..ACCOUNTS as i64).map(|k| (k, Some(ACCOUNT_START))).collect();
        (rows[0].1, rows[1].1) = (Some(ACCOUNT_START - moved), Some(ACCOUNT_START + moved));
        rows.push(((EPOCH_US + ms * 1_000).cast_signed(), None));
        (0, Op::ReadPast { ago_ms: 0 }, Outcome::Ok(rows))
    };
    let transfer = (0, Op::Transfer { from: 0, to: 1, amount: 5 }, Outcome::Ok(Vec::new()));
    let mut history = History::sequential([transfer].into_iter().chain(reads.iter().map(read)));
    history.entries.iter_mut().for_each(|entry| entry.time_ns += 10_000_000);
    history
}

#[test]
fn read_has_exactly_the_transfers_before_its_time() {
    assert_eq!(run(&[(5, 0), (9, 5), (11, 0), (15, 5)]), Ok(()));
    assert!(run(&[(5, 5)]).is_err(), "it has a later transfer");
    assert!(run(&[(15, 0)]).is_err(), "it lacks an earlier transfer");
    assert!(run(&[(10, 0), (10, 5)]).is_err(), "the past has changed");
}

#[test]
fn wrong_clock_excuses_only_the_times_that_it_has_shown() {
    let with_clock = |at_ms: u64, shown_ms: u64, read| {
        let mut history = history(&[read]);
        record_time(&mut history, at_ms * 1_000_000, EPOCH_US + shown_ms * 1_000);
        check(&history).is_ok()
    };
    assert!(with_clock(1, 50, (45, 0)));
    assert!(!with_clock(1, 50, (55, 0)), "no clock has shown that time");
    assert!(!with_clock(20, 50, (45, 0)), "the transfer precedes the jump");
    assert!(!with_clock(8, 1, (5, 5)), "the clock was right again");
}
