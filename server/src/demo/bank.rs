//! The workload of `basalt demo --workload bank`: transfers between accounts, and a continuous
//! check that no failure loses, repeats or splits one.
//!
//! Tellers run transfers through the routing client. A transfer is one transaction that debits an
//! account, increments that account's `transfers` column and credits another account. Once a
//! second, an auditor reads all accounts in one statement and compares them with the tellers'
//! [`Ledger`]:
//!
//! - The balances must add up to the initial total. Otherwise a transfer was not atomic.
//! - An account's `transfers` must include those that were acknowledged before the read began.
//!   Otherwise a commit was lost, or the read was stale.
//! - It must not exceed those that may have committed when the read ended. Otherwise a transfer was
//!   repeated, or took effect although it failed.
//!
//! The first condition is that of Jepsen's bank test, which alone cannot detect a lost transfer.
//! Counters, unlike a table of all transfers, need constant memory however long the demo runs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use basalt_client::{Client, Error};
use tokio::time::{MissedTickBehavior, interval, interval_at, sleep, timeout};

use crate::print_stdout;

const ACCOUNTS: i32 = 1_000;
const INITIAL_BALANCE: i64 = 1_000;
const TOTAL: i64 = ACCOUNTS as i64 * INITIAL_BALANCE;
const AMOUNT_MAX: i64 = 100;
/// The number of concurrent transfers.
const TELLERS: u32 = 16;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between the reports of a demo that has no shell.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which `\bank` waits for a check, which outlasts any failover.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for which the last check may delay the demo's exit.
const LAST_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const CREATE: &str = "CREATE TABLE IF NOT EXISTS bank_account (
    id integer PRIMARY KEY, balance bigint NOT NULL, transfers bigint NOT NULL
) DISTRIBUTED BY (id)";
const LOAD: &str = "INSERT INTO bank_account SELECT id, $2, 0 FROM generate_series(1, $1) AS id";
/// With the defaults, the buckets of so few rows would move too quickly to watch, and leaders would
/// return to a restarted data center too slowly.
const SETTINGS: [&str; 2] = [
    "ALTER SYSTEM SET governor_buckets_at_once = 25",
    "ALTER SYSTEM SET governor_balance_leaders_period = 5",
];
const DEBIT: &str = "UPDATE bank_account SET balance = balance - $2, transfers = transfers + 1 \
                     WHERE id = $1 AND balance >= $2";
const CREDIT: &str = "UPDATE bank_account SET balance = balance + $2 WHERE id = $1";
const READ: &str = "SELECT id, balance, transfers FROM bank_account";

/// A row of `bank_account`.
struct Account {
    id: i32,
    balance: i64,
    /// The number of committed transfers from this account.
    transfers: i64,
}

/// A number of transfers for each paying account, by its ID.
type Counts = BTreeMap<i32, i64>;

/// The knowledge of the tellers and the auditor.
struct Ledger {
    /// The transfers that are known to have committed, including those of earlier runs.
    acknowledged: Counts,
    /// The acknowledged transfers, the running ones, and those whose outcome is unknown.
    possible: Counts,
    /// The numbers of transfers of this run, by outcome.
    committed: u64,
    unknown: u64,
    failed: u64,
    period: Period,
    /// The start of the latest check that has read the accounts.
    checked_at: Option<Instant>,
    /// The error of the latest check, if it could not read the accounts.
    read_error: Option<Error>,
    /// The first violation that a check has found. It is never cleared.
    violation: Option<String>,
}

/// The progress since the previous report.
struct Period {
    began: Instant,
    committed: u64,
    slowest_transfer: Duration,
}

impl Period {
    fn new() -> Period {
        Period { began: Instant::now(), committed: 0, slowest_transfer: Duration::ZERO }
    }
}

/// A handle to the running workload.
#[derive(Clone)]
pub struct Bank(Arc<Shared>);

struct Shared {
    client: Client,
    ledger: Mutex<Ledger>,
    is_closed: AtomicBool,
}

/// Returns the description of a workload that starts up to `rate` transfers per second.
pub fn introduction(rate: u32) -> String {
    format!(
        "Up to {} transfers per second run between the {} rows of bank_account. Every second,\n\
         the demo checks the total, and that no acknowledged transfer is lost or repeated.\n",
        with_commas(rate),
        with_commas(ACCOUNTS)
    )
}

impl Bank {
    /// Connects to `url`, creates the accounts unless an earlier run has, and spawns the auditor
    /// and the tellers, who together start up to `rate` transfers per second.
    pub async fn start(url: &str, rate: u32) -> Result<Bank> {
        let client = Client::connect(url.parse()?).await?;
        client.execute(CREATE, &[]).await?;
        if read_accounts(&client).await?.is_empty() {
            for setting in SETTINGS {
                client.execute(setting, &[]).await?;
            }
            client.execute(LOAD, &[&ACCOUNTS, &INITIAL_BALANCE]).await?;
        }
        let accounts = read_accounts(&client).await?;
        let counts: Counts = accounts.iter().map(|row| (row.id, row.transfers)).collect();
        let ledger = Mutex::new(Ledger {
            acknowledged: counts.clone(),
            possible: counts,
            committed: 0,
            unknown: 0,
            failed: 0,
            period: Period::new(),
            checked_at: None,
            read_error: None,
            violation: None,
        });
        let bank = Bank(Arc::new(Shared { client, ledger, is_closed: AtomicBool::new(false) }));
        let spacing = Duration::from_secs(1) / rate;
        for number in 0..TELLERS {
            tokio::spawn(bank.clone().run_teller(spacing * number, spacing * TELLERS));
        }
        tokio::spawn(bank.clone().run_auditor());
        Ok(bank)
    }

    /// Blocks until a check that began after this call has read the accounts, and returns a report.
    /// Fails if any check has found a violation, after a timeout, or once `interrupted` is true.
    pub fn check_now(&self, interrupted: &AtomicBool) -> Result<String> {
        let requested = Instant::now();
        while self.ledger().checked_at < Some(requested) {
            ensure!(!interrupted.load(Ordering::Relaxed), "canceled by user");
            if requested.elapsed() > CHECK_TIMEOUT {
                bail!(self.ledger().unreadable());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.ledger().report()
    }

    /// Prints a report at regular intervals. Returns the first violation.
    pub async fn print_reports(&self) -> anyhow::Error {
        loop {
            let began = Instant::now();
            sleep(REPORT_INTERVAL).await;
            match self.ledger().report_if_checked_since(began) {
                Ok(report) => print_stdout(&report),
                Err(violation) => return violation,
            }
        }
    }

    /// Stops the workload, checks the accounts once more and returns a report. Fails if any check
    /// has found a violation.
    pub async fn finish(self) -> Result<String> {
        self.0.is_closed.store(true, Ordering::Relaxed);
        let began = Instant::now();
        let _ = timeout(LAST_CHECK_TIMEOUT, self.check()).await;
        self.ledger().report_if_checked_since(began)
    }

    /// Starts a transfer after `delay`, and then at most one per `period`.
    async fn run_teller(self, delay: Duration, period: Duration) {
        let mut ticks = interval_at((Instant::now() + delay).into(), period);
        // Catching up after a failover would hide it in the chart of throughput.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            if self.0.is_closed.load(Ordering::Relaxed) {
                return;
            }
            let from = fastrand::i32(1..=ACCOUNTS);
            let to = (from + fastrand::i32(0..ACCOUNTS - 1)) % ACCOUNTS + 1;
            // The transfer is counted first, because a check may see it before it is acknowledged.
            *self.ledger().possible.entry(from).or_default() += 1;
            let began = Instant::now();
            let outcome = transfer(&self.0.client, from, to, fastrand::i64(1..=AMOUNT_MAX)).await;
            self.ledger().record(from, outcome, began.elapsed());
        }
    }

    async fn run_auditor(self) {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.0.is_closed.load(Ordering::Relaxed) {
            self.check().await;
            ticks.tick().await;
        }
    }

    /// Reads the accounts, and records the result of their check in the ledger.
    async fn check(&self) {
        let (began, at_least) = (Instant::now(), self.ledger().acknowledged.clone());
        let accounts = read_accounts(&self.0.client).await;
        let ledger = &mut *self.ledger();
        ledger.read_error = accounts.as_ref().err().cloned();
        let Ok(accounts) = accounts else { return };
        ledger.checked_at = ledger.checked_at.max(Some(began));
        if ledger.violation.is_none() {
            ledger.violation = find_violation(&accounts, &at_least, &ledger.possible);
        }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Moves `amount` between two accounts. Returns `false`, and changes nothing, if the funds of
/// `from` are insufficient. The client retries the transaction after a conflict or a failover.
async fn transfer(client: &Client, from: i32, to: i32, amount: i64) -> Result<bool, Error> {
    let transaction = client.transaction(|transaction| async move {
        if transaction.execute(DEBIT, &[&from, &amount]).await? == 0 {
            return Ok(false);
        }
        transaction.execute(CREDIT, &[&to, &amount]).await?;
        Ok(true)
    });
    transaction.await
}

async fn read_accounts(client: &Client) -> Result<Vec<Account>, Error> {
    let rows = client.query(READ, &[]).await?;
    let accounts = rows.iter().map(|row| {
        Ok(Account { id: row.try_get(0)?, balance: row.try_get(1)?, transfers: row.try_get(2)? })
    });
    accounts.collect()
}

/// Describes the first condition that `accounts` violate, if any. The number of transfers from each
/// account must be between its counts in `at_least` and `at_most`.
fn find_violation(accounts: &[Account], at_least: &Counts, at_most: &Counts) -> Option<String> {
    let total: i128 = accounts.iter().map(|account| i128::from(account.balance)).sum();
    if total != i128::from(TOTAL) {
        return Some(format!(
            "the total is {} instead of {}",
            with_commas(total),
            with_commas(TOTAL)
        ));
    }
    let stored: Counts = accounts.iter().map(|account| (account.id, account.transfers)).collect();
    (1..=ACCOUNTS).find_map(|id| {
        let [least, found, most] =
            [at_least, &stored, at_most].map(|counts| counts.get(&id).copied().unwrap_or(0));
        if found < least {
            Some(format!("account {id} has {found} transfers, but {least} were acknowledged"))
        } else if found > most {
            Some(format!("account {id} has {found} transfers, but at most {most} were made"))
        } else {
            None
        }
    })
}

impl Ledger {
    /// Records the `outcome` of [`transfer`] from the account `from`, which took `duration`.
    fn record(&mut self, from: i32, outcome: Result<bool, Error>, duration: Duration) {
        self.period.slowest_transfer = self.period.slowest_transfer.max(duration);
        match outcome {
            Ok(true) => {
                *self.acknowledged.entry(from).or_default() += 1;
                self.committed += 1;
                self.period.committed += 1;
            }
            Err(Error::OutcomeUnknown(_)) => self.unknown += 1,
            Ok(false) | Err(_) => {
                *self.possible.entry(from).or_default() -= 1;
                self.failed += u64::from(outcome.is_err());
            }
        }
    }

    /// Returns the progress and the result of the checks, and begins a new period. Fails if a check
    /// has found a violation.
    fn report(&mut self) -> Result<String> {
        if let Some(violation) = &self.violation {
            bail!("the bank check failed: {violation}");
        }
        let period = std::mem::replace(&mut self.period, Period::new());
        let seconds = period.began.elapsed().as_secs_f64();
        Ok(format!(
            "Transfers: {} committed, {} failed, {} with an unknown outcome.\n\
             Last {seconds:.1} s: {} per second. The slowest took {} ms, including retries.\n\
             All checks passed: the total is {}, and no acknowledged transfer is lost or \
             repeated.\n",
            with_commas(self.committed),
            with_commas(self.failed),
            with_commas(self.unknown),
            with_commas((period.committed as f64 / seconds).round() as u64),
            with_commas(period.slowest_transfer.as_millis()),
            with_commas(TOTAL),
        ))
    }

    /// Returns [`Ledger::report`], or a notice if no check since `time` could read the accounts.
    fn report_if_checked_since(&mut self, time: Instant) -> Result<String> {
        if self.checked_at < Some(time) && self.violation.is_none() {
            return Ok(format!("Not checked: {}.\n", self.unreadable()));
        }
        self.report()
    }

    fn unreadable(&self) -> String {
        match &self.read_error {
            Some(error) => format!("cannot read the accounts: {error}"),
            None => "cannot read the accounts; a replica set may have lost its quorum".to_owned(),
        }
    }
}

/// Formats an integer with thousands separators, as in `-1,000`.
fn with_commas(number: impl ToString) -> String {
    let mut text = number.to_string();
    let first_digit = usize::from(text.starts_with('-'));
    for position in (first_digit + 1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(position, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_violation_is_found() {
        let check = |balance, transfers| {
            let untouched = |id| Account { id, balance: INITIAL_BALANCE, transfers: 0 };
            let mut accounts: Vec<_> = (1..=ACCOUNTS).map(untouched).collect();
            accounts[6] = Account { id: 7, balance, transfers };
            find_violation(&accounts, &[(7, 4)].into(), &[(7, 5)].into()).unwrap_or_default()
        };
        assert_eq!([check(1_000, 4), check(1_000, 5)], ["", ""]);
        assert_eq!(check(999, 4), "the total is 999,999 instead of 1,000,000");
        assert_eq!(check(-1_099_000, 4), "the total is -100,000 instead of 1,000,000");
        assert_eq!(check(1_000, 3), "account 7 has 3 transfers, but 4 were acknowledged");
        assert_eq!(check(1_000, 6), "account 7 has 6 transfers, but at most 5 were made");
    }
}
