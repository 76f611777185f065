//! Checks the bank: its total balance is constant, and each transfer is applied at most once.
//!
//! A read of the accounts must reflect every transfer that was acknowledged before the read began
//! and none that failed. It may reflect any subset of the indeterminate transfers, which are those
//! that are concurrent or have an unknown outcome. If there are few of them, a single subset must
//! explain all accounts together.

use std::collections::BTreeSet;

use super::waivers::Waiver;
use crate::workload::{ACCOUNT_START, ACCOUNTS, History, Op, Operation, Outcome, Rows};

/// The maximum number of transfers with an unknown outcome for which all balances are checked
/// together. Above it, each account is checked separately, because the number of subsets of
/// transfers that may have committed is exponential.
const JOINT_CHECK_MAX: usize = 10;

type Balances = [i64; ACCOUNTS as usize];

/// Checks every read of the accounts, even if its transaction did not commit, and
/// returns the first violation.
pub fn check(history: &History) -> Result<(), String> {
    let operations = history.operations();
    let is_transfer = |o: &&Operation<'_>| matches!(o.invocation.op, Op::Transfer { .. });
    let all_transfers: Vec<&Operation<'_>> = operations.iter().filter(is_transfer).collect();
    for operation in &operations {
        let Some(rows) = history.rows_read(operation) else { continue };
        if let Op::BankRead | Op::Snapshot | Op::ExportSnapshot { .. } = operation.invocation.op {
            let began = all_transfers.partition_point(|of| of.invoked_at < operation.ended_at());
            let precedes = |transfer: &Operation<'_>| transfer.ended_at() < operation.invoked_at;
            check_read(rows, &all_transfers[..began], precedes)?;
        }
    }
    Ok(())
}

/// Checks that the `rows` of a read reflect only `transfers`, and all acknowledged ones for which
/// `precedes` holds.
pub(super) fn check_read(
    rows: &Rows,
    transfers: &[&Operation<'_>],
    precedes: impl Fn(&Operation<'_>) -> bool,
) -> Result<(), String> {
    let balances = parse_balances(rows)?;
    let (base, pending) = expected_balances(transfers, precedes);
    check_reachable(&balances, base, &pending)
        .map_err(|reason| format!("the balances are {balances:?}, but {reason}"))
}

/// Extracts the balances from a read. Fails if an account is missing or the total has changed.
fn parse_balances(rows: &Rows) -> Result<Balances, String> {
    let balances: Vec<i64> = rows.iter().filter_map(|(_, balance)| *balance).collect();
    let total: i64 = balances.iter().sum();
    let expected = ACCOUNTS as i64 * ACCOUNT_START;
    match balances.try_into() {
        Ok(balances) if total == expected => Ok(balances),
        _ => Err(format!(
            "the total is {total} over {} accounts, expected {expected}: {rows:?}",
            rows.len()
        )),
    }
}

/// Returns the balances after the acknowledged `transfers` for which `precedes` holds, and the
/// balance changes of each other one that has not failed.
fn expected_balances(
    transfers: &[&Operation<'_>],
    precedes: impl Fn(&Operation<'_>) -> bool,
) -> (Balances, Vec<Balances>) {
    let mut base = [ACCOUNT_START; ACCOUNTS as usize];
    let mut pending = Vec::new();
    for transfer in transfers {
        let Op::Transfer { from, to, amount } = transfer.invocation.op else { continue };
        let mut delta = [0; ACCOUNTS as usize];
        delta[from as usize] -= amount;
        delta[to as usize] += amount;
        match transfer.outcome() {
            Some(Outcome::Fail(_)) => {}
            Some(Outcome::Ok(_)) if precedes(transfer) => base = sum(base, delta),
            _ => pending.push(delta),
        }
    }
    (base, pending)
}

fn sum(a: Balances, b: Balances) -> Balances {
    std::array::from_fn(|k| a[k] + b[k])
}

/// Checks that the balances `seen` equal `base` plus some subset of `pending`, the changes of the
/// transfers that may or may not have committed.
pub fn check_reachable(
    seen: &Balances,
    base: Balances,
    pending: &[Balances],
) -> Result<(), String> {
    if pending.len() <= JOINT_CHECK_MAX {
        if subset_sums(base, pending, sum).contains(seen) {
            return Ok(());
        }
        return Err(format!("expected {base:?} plus some of {} pending transfers", pending.len()));
    }
    Waiver::AccountsCheckedSeparately.record();
    for (k, balance) in seen.iter().enumerate() {
        let delta: Vec<i64> = pending.iter().map(|delta| delta[k]).filter(|m| *m != 0).collect();
        if !subset_sums(base[k], &delta, |a, b| a + b).contains(balance) {
            return Err(format!("account {k} should be {} plus a subset of {delta:?}", base[k]));
        }
    }
    Ok(())
}

/// Returns every value that results from adding a subset of `pending` to `base`, using `sum` for
/// addition.
fn subset_sums<T: Copy + Ord>(base: T, pending: &[T], sum: impl Fn(T, T) -> T) -> BTreeSet<T> {
    let mut reached = BTreeSet::from([base]);
    for change in pending {
        let more: Vec<T> = reached.iter().map(|from| sum(*from, *change)).collect();
        reached.extend(more);
    }
    reached
}
