//! The TPC-B workload: a deposit or withdrawal that updates an account, a teller and a branch.
//!
//! As in the specification, and unlike in pgbench, 85% of the accounts used belong to the teller's
//! branch. All keys start with the branch, so those transactions need one replica set.
//!
//! Source: TPC Benchmark B, Standard Specification, revision 2.0.

use anyhow::Result;
use basalt_client::{Client, Error};
use clap::{Args, value_parser};
use fastrand::Rng;

use crate::loader::{self, Batch, Schema, Table};
use crate::report::LoadReport;
use crate::workload::{Check, Terminal, Workload, other_partition, percent};

const TELLERS: i32 = 10;
const REMOTE_PERCENT: u8 = 15;

/// The tables. The fillers bring the rows to the specified sizes of 100 and 50 bytes.
const TABLES: [Table; 4] = [
    Table {
        name: "tpcb_branch",
        columns: "branch integer PRIMARY KEY, balance bigint NOT NULL, filler char(88)",
        distribution: "BY (branch)",
    },
    Table {
        name: "tpcb_teller",
        columns: "branch integer, id integer, balance bigint NOT NULL, filler char(84), \
                  PRIMARY KEY (branch, id)",
        distribution: "BY (branch)",
    },
    Table {
        name: "tpcb_account",
        columns: "branch integer, id integer, balance bigint NOT NULL, filler char(84), \
                  PRIMARY KEY (branch, id)",
        distribution: "BY (branch)",
    },
    Table {
        name: "tpcb_history",
        columns: "branch integer, teller integer, account_branch integer, account integer, \
                  delta bigint, recorded timestamp, filler char(18)",
        distribution: "BY (branch)",
    },
];

const UPDATE_ACCOUNT: &str = "UPDATE tpcb_account SET balance = balance + $3 WHERE branch = $1 AND id = $2 RETURNING balance";
const UPDATE_TELLER: &str =
    "UPDATE tpcb_teller SET balance = balance + $3 WHERE branch = $1 AND id = $2";
const UPDATE_BRANCH: &str = "UPDATE tpcb_branch SET balance = balance + $2 WHERE branch = $1";
const INSERT_HISTORY: &str =
    "INSERT INTO tpcb_history VALUES ($1, $2, $3, $4, $5, localtimestamp, '')";

#[derive(Args, Debug)]
pub struct TpcbOptions {
    /// Number of branches to load
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = value_parser!(i32).range(1..=1_000_000))]
    branches: i32,
    /// Number of accounts to load per branch
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = value_parser!(i32).range(1..))]
    accounts: i32,
}

pub struct Tpcb {
    branches: i32,
    accounts: i32,
}

fn branch_batches(branch: i32, accounts: i32) -> impl Iterator<Item = Batch> {
    let mut own = Batch::new("tpcb_branch", Some(branch));
    own.push(&[&branch, &0, &""]);
    let members = move |table, count| {
        loader::ranges(count).map(move |ids| {
            let mut batch = Batch::new(table, Some(branch));
            ids.for_each(|id| batch.push(&[&branch, &id, &0, &""]));
            batch
        })
    };
    [own]
        .into_iter()
        .chain(members("tpcb_teller", TELLERS))
        .chain(members("tpcb_account", accounts))
}

impl Workload for Tpcb {
    type Options = TpcbOptions;
    const NAME: &'static str = "tpcb";
    const OPERATIONS: &'static [&'static str] = &["transaction"];

    async fn load(client: &Client, options: &TpcbOptions, _: u64) -> Result<LoadReport> {
        let batches =
            (1..=options.branches).flat_map(|branch| branch_batches(branch, options.accounts));
        let schema =
            Schema { tables: &TABLES, is_distributed: client.is_basalt(), after_load: Vec::new() };
        let rows = i64::from(options.branches) * i64::from(options.accounts);
        loader::load(client, schema, batches, rows).await
    }

    async fn open(client: &Client, _: &TpcbOptions) -> Result<Tpcb> {
        let accounts = "SELECT max(id) FROM tpcb_account WHERE branch = 1";
        Ok(Tpcb {
            branches: loader::read_scale(client, "SELECT max(branch) FROM tpcb_branch").await?,
            accounts: loader::read_scale(client, accounts).await?,
        })
    }

    fn choose(&self, _: &mut Rng) -> usize {
        0
    }

    async fn perform(&self, _: usize, terminal: &Terminal, rng: &mut Rng) -> Result<(), Error> {
        let (branch, teller) = (terminal.home(self.branches, rng), rng.i32(1..=TELLERS));
        let is_remote = percent(REMOTE_PERCENT, rng);
        let holder = if is_remote { other_partition(branch, self.branches, rng) } else { branch };
        let (account, delta) = (rng.i32(1..=self.accounts), rng.i64(-999_999..=999_999));
        terminal
            .transaction(branch, |tx| async move {
                tx.query_one(UPDATE_ACCOUNT, &[&holder, &account, &delta]).await?;
                tx.execute(INSERT_HISTORY, &[&branch, &teller, &holder, &account, &delta]).await?;
                tx.execute(UPDATE_TELLER, &[&branch, &teller, &delta]).await?;
                tx.execute(UPDATE_BRANCH, &[&branch, &delta]).await.map(drop)
            })
            .await
    }

    fn checks(&self) -> Vec<Check> {
        let branches = "SELECT branch, balance FROM tpcb_branch";
        let accounts = "SELECT branch, id, balance FROM tpcb_account WHERE balance <> 0";
        vec![
            Check::balance(
                "a branch's balance is the sum of its tellers' balances",
                "b",
                &[branches, "SELECT branch, -balance FROM tpcb_teller"],
            ),
            Check::balance(
                "a branch's balance is the sum of its history",
                "b",
                &[branches, "SELECT branch, -delta FROM tpcb_history"],
            ),
            Check::balance(
                "an account's balance is the sum of its history",
                "b, a",
                &[accounts, "SELECT account_branch, account, -delta FROM tpcb_history"],
            ),
        ]
    }
}
