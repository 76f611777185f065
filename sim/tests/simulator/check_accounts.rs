//! Tests of [`basalt_sim::check::accounts`].

use basalt_sim::check::accounts::*;
use basalt_sim::workload::{ACCOUNT_START, ACCOUNTS, BlockReads, History, Op, Outcome, Rows};

fn run(transfer: Outcome, delta: i64) -> Result<(), String> {
    let op = Op::Transfer { from: 0, to: 1, amount: 5 };
    let mut rows: Rows = (0..ACCOUNTS as i64).map(|k| (k, Some(ACCOUNT_START))).collect();
    rows[0].1 = Some(ACCOUNT_START - delta);
    rows[1].1 = Some(ACCOUNT_START + delta);
    check(&History::sequential([(0, op, transfer), (0, Op::BankRead, Outcome::Ok(rows))]))
}

#[test]
fn acknowledged_transfer_applies_once_and_failed_transfer_never() {
    let (ok, fail, info) = (
        || Outcome::Ok(Vec::new()),
        || Outcome::Fail(String::new()),
        || Outcome::Info(String::new()),
    );
    assert!(run(ok(), 5).is_ok());
    assert!(run(ok(), 0).is_err(), "lost");
    assert!(run(ok(), 10).is_err(), "twice");
    assert!(run(fail(), 0).is_ok());
    assert!(run(fail(), 5).is_err(), "failed but applied");
    assert!(run(info(), 0).is_ok() && run(info(), 5).is_ok());
    assert!(run(info(), 10).is_err(), "unknown outcome applied twice");
}

#[test]
fn balances_read_by_a_failed_transaction_are_checked() {
    let check_after = |first_balance| {
        let mut history = History::sequential([(0, Op::Snapshot, Outcome::Fail(String::new()))]);
        let mut rows: Rows = (0..ACCOUNTS as i64).map(|k| (k, Some(ACCOUNT_START))).collect();
        rows[0].1 = Some(first_balance);
        history.block_reads.insert(0, BlockReads { steps: 2, rows });
        check(&history)
    };
    assert_eq!(check_after(ACCOUNT_START), Ok(()));
    assert!(check_after(ACCOUNT_START - 5).is_err());
}

#[test]
fn few_pending_transfers_are_checked_jointly_and_many_per_account() {
    let delta = |from: usize, to: usize| {
        let mut delta = [0; ACCOUNTS as usize];
        (delta[from], delta[to]) = (-1, 1);
        delta
    };
    let base = [0; ACCOUNTS as usize];
    let half = [-1, 0, 1, 0, 0, 0];
    assert!(check_reachable(&half, base, &[delta(0, 1), delta(1, 2)]).is_ok());
    assert!(check_reachable(&half, base, &[delta(0, 1), delta(3, 2)]).is_err());
    assert!(check_reachable(&half, base, &[delta(0, 2); 20]).is_ok());
    assert!(check_reachable(&[-1, 0, 0, 1, 0, 0], base, &[delta(0, 2); 20]).is_err());
}
