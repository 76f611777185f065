//! The rules of charging. Each function is one transaction, and keeps the sum of an account's
//! `balance`, `held` and `spent` constant.

use std::time::Duration;

use basalt_plugin::prelude::*;
use serde::Serialize;

/// The maximum number of holds that one transaction removes.
const EXPIRY_BATCH: usize = 20;

#[derive(Row, Serialize)]
pub struct Account {
    id: i64,
    tariff: i32,
    balance: i64,
    held: i64,
    spent: i64,
}

/// The column that version 0.2.0 adds to an account.
#[derive(Row)]
struct LastCharge {
    id: i64,
    last_charge: Option<Timestamp>,
}

#[derive(Row)]
struct Tariff {
    price: i64,
}

/// A reservation. It outlives its settlement until it expires, so that retries are recognized.
#[derive(Row)]
struct Hold {
    account: i64,
    request: i64,
    amount: i64,
    expires: Timestamp,
    is_settled: bool,
}

/// The plugin's tables.
#[derive(Clone, Copy)]
pub struct Ledger {
    accounts: Table<i64, Account>,
    tariffs: Table<i32, Tariff>,
    holds: Table<(i64, i64), Hold>,
    last_charges: Option<Table<i64, LastCharge>>,
}

impl Ledger {
    pub fn open(context: &PicoContext) -> Result<Ledger, Error> {
        let has_last_charge = context.plugin_version() != "0.1.0";
        Ok(Ledger {
            accounts: context.table("account")?,
            tariffs: context.table("tariff")?,
            holds: context.table("hold")?,
            last_charges: has_last_charge.then(|| context.table("account")).transpose()?,
        })
    }

    pub fn account(self, access: &impl basalt_plugin::Access, id: i64) -> Result<Account, Error> {
        self.accounts
            .get(access, id)?
            .ok_or_else(|| Error::not_found(format!("account {id} does not exist")))
    }

    /// Holds the price of `units` for `lifetime`, and returns it. Repeating a request has no
    /// effect.
    pub fn reserve(
        self,
        t: &Transaction,
        id: i64,
        request: i64,
        units: i64,
        lifetime: Duration,
    ) -> CallbackResult<i64> {
        if let Some(hold) = self.holds.get(t, (id, request))? {
            return Ok(hold.amount);
        }
        let mut account = self.account(t, id)?;
        let tariff = self.tariffs.get(t, account.tariff)?.ok_or("the account has no tariff")?;
        let amount = tariff
            .price
            .checked_mul(units)
            .filter(|amount| *amount > 0)
            .ok_or("invalid number of units")?;
        if amount > account.balance {
            return Err("insufficient funds".into());
        }
        account.balance -= amount;
        account.held += amount;
        self.accounts.update(t, &account)?;
        self.holds.insert(
            t,
            &Hold { account: id, request, amount, expires: t.now() + lifetime, is_settled: false },
        )?;
        Ok(amount)
    }

    /// Charges a hold. Repeating a request has no effect.
    pub fn settle(self, t: &Transaction, id: i64, request: i64) -> CallbackResult<()> {
        let hold = self
            .holds
            .get(t, (id, request))?
            .ok_or_else(|| Error::not_found("the hold has expired"))?;
        if hold.is_settled {
            return Ok(());
        }
        let mut account = self.account(t, id)?;
        account.held -= hold.amount;
        account.spent += hold.amount;
        self.accounts.update(t, &account)?;
        self.holds.update(t, &Hold { is_settled: true, ..hold })?;
        if let Some(last_charges) = self.last_charges {
            last_charges.update(t, &LastCharge { id, last_charge: Some(t.now()) })?;
        }
        Ok(())
    }

    /// Returns the keys of some expired holds of the replica set that this instance leads.
    pub fn expired(self) -> Result<Vec<(i64, i64)>, Error> {
        let query = sql::query(
            "SELECT account, request FROM hold WHERE expires <= now() ORDER BY expires LIMIT 1000",
        );
        let mut keys: Vec<(i64, i64)> = query.fetch()?;
        keys.retain(|key| self.holds.is_local(*key).unwrap_or(false));
        keys.truncate(EXPIRY_BATCH);
        Ok(keys)
    }

    /// Removes the holds with `keys` that have expired, and refunds those that were not settled.
    pub fn expire(self, t: &Transaction, keys: &[(i64, i64)]) -> Result<(), Error> {
        for hold in self.holds.get_many(t, keys)?.into_iter().filter(|hold| hold.expires <= t.now())
        {
            self.holds.delete(t, (hold.account, hold.request))?;
            if !hold.is_settled {
                let mut account = self.account(t, hold.account)?;
                account.held -= hold.amount;
                account.balance += hold.amount;
                self.accounts.update(t, &account)?;
            }
        }
        Ok(())
    }
}
