//! The interface between the workloads and the steps of a benchmark.

use std::cell::Cell;

use anyhow::Result;
use basalt_client::{Client, Error, KeyValue, Transaction, TransactionOptions};
use fastrand::Rng;

use crate::report::LoadReport;

pub(crate) trait Workload: Sync + Sized {
    type Options;
    const NAME: &'static str;
    /// The names of the kinds of operation, which are identified by their index.
    const OPERATIONS: &'static [&'static str];

    /// Replaces the workload's tables with newly generated ones.
    async fn load(client: &Client, options: &Self::Options, seed: u64) -> Result<LoadReport>;

    /// Prepares to use existing tables, whose scale it reads from the database.
    async fn open(client: &Client, options: &Self::Options) -> Result<Self>;

    /// Draws the kind of the next operation.
    fn choose(&self, rng: &mut Rng) -> usize;

    /// Performs one operation of the given kind with random input.
    async fn perform(&self, kind: usize, terminal: &Terminal, rng: &mut Rng) -> Result<(), Error>;

    /// Returns the conditions that hold after any operations.
    fn checks(&self) -> Vec<Check>;
}

/// One of the concurrent clients of a run.
pub struct Terminal {
    pub client: Client,
    /// The terminal's position among all terminals, from 0.
    pub index: i32,
    /// The number of all terminals.
    pub count: i32,
    pub options: TransactionOptions,
    /// The number of times that the current operation has been retried.
    pub retries: Cell<u32>,
}

impl Terminal {
    /// Runs `body` in a transaction on the owner of the distribution key `key`.
    pub async fn transaction<E, F>(
        &self,
        key: i32,
        body: impl Fn(Transaction) -> F,
    ) -> Result<(), E>
    where
        F: Future<Output = Result<(), E>>,
        E: From<Error>,
    {
        let counted = |transaction: Transaction| {
            self.retries.set(transaction.retries());
            body(transaction)
        };
        let client = self.client.with_key(&[KeyValue::Integer(key.into())]);
        client.transaction_with(self.options, counted).await
    }

    /// Draws the home of the next operation from the partitions `1..=partitions`. The partitions
    /// are dealt out to the terminals, which share one only if there are more terminals than
    /// partitions.
    pub fn home(&self, partitions: i32, rng: &mut Rng) -> i32 {
        let first = self.index % partitions;
        first + 1 + self.count * rng.i32(0..=(partitions - 1 - first) / self.count)
    }
}

/// Draws one of the partitions `1..=partitions` other than `home`, or `home` if it is the only one.
pub fn other_partition(home: i32, partitions: i32, rng: &mut Rng) -> i32 {
    if partitions == 1 { home } else { (home + rng.i32(0..partitions - 1)) % partitions + 1 }
}

/// Returns `true` with the given probability.
pub fn percent(probability: u8, rng: &mut Rng) -> bool {
    rng.u8(0..100) < probability
}

/// A consistency condition.
pub struct Check {
    pub condition: &'static str,
    /// A query that returns the number of violations.
    pub query: String,
}

impl Check {
    /// Creates a check that no group of rows satisfies `violation`, an aggregate expression over
    /// the column `x`. Each query of `parts` returns rows with the columns `keys` and `x`.
    pub fn groups(condition: &'static str, keys: &str, parts: &[&str], violation: &str) -> Check {
        let rows = parts.join(" UNION ALL ");
        let groups = format!("SELECT {keys} FROM ({rows}) AS t ({keys}, x) GROUP BY {keys}");
        Check {
            condition,
            query: format!("SELECT count(*) FROM ({groups} HAVING {violation}) AS v"),
        }
    }

    /// Creates a check that the last column of `parts` adds up to zero for each value of `keys`.
    pub fn balance(condition: &'static str, keys: &str, parts: &[&str]) -> Check {
        Check::groups(condition, keys, parts, "sum(x) <> 0")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn other_partition_covers_all_but_home() {
        let rng = &mut Rng::with_seed(1);
        for home in 1..=4 {
            let drawn: BTreeSet<i32> = (0..100).map(|_| other_partition(home, 4, rng)).collect();
            assert_eq!(drawn, (1..=4).filter(|other| *other != home).collect());
        }
        assert_eq!(other_partition(1, 1, rng), 1);
    }
}
