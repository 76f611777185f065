//! The TPC-C workload: the order processing of a wholesale supplier with several warehouses.
//!
//! The schema, the initial data, the input distributions and the transactions follow the
//! specification, including remote warehouses and the 1% of orders that roll back. Terminals do not
//! pause, nothing is displayed, and Delivery is not queued, so the results are not tpmC ratings.
//!
//! Source: TPC Benchmark C, Standard Specification, revision 5.11. Comments cite its clauses.

mod checks;
mod population;
mod random;
mod schema;
mod transactions;

use anyhow::{Result, ensure};
use basalt_client::{Client, Error};
use clap::{Args, ValueEnum, value_parser};
use fastrand::Rng;

use crate::loader::{self, Schema};
use crate::report::LoadReport;
use crate::workload::{Check, Terminal, Workload};
use random::{DISTRICTS, Scale};
use transactions::Transactions;

const OPERATIONS: [&str; 5] = ["new-order", "payment", "order-status", "delivery", "stock-level"];

#[derive(Args, Debug)]
pub struct TpccOptions {
    /// Number of warehouses to load
    #[arg(short, long, value_name = "N", default_value_t = 4, value_parser = value_parser!(i32).range(1..=1_000_000))]
    warehouses: i32,
    /// Load this many times fewer items, customers and orders, from 1 to 100. A full warehouse has
    /// 500,000 rows
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(i32).range(1..=100))]
    scale_down: i32,
    /// Schema to load. Defaults to distributed on Basalt, and to standard on PostgreSQL
    #[arg(long)]
    schema: Option<SchemaKind>,
    /// Load the tables without their foreign keys
    #[arg(long)]
    no_foreign_keys: bool,
    /// Relative frequencies of new-order, payment, order-status, delivery and stock-level
    #[arg(long, value_name = "N,N,N,N,N", default_value = "45,43,4,4,4", value_parser = mix)]
    mix: [u16; 5],
    /// Keep every transaction within its home warehouse
    #[arg(long)]
    no_remote: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SchemaKind {
    /// Plain PostgreSQL DDL
    Standard,
    /// Tables distributed by warehouse, and item as a global table
    Distributed,
}

fn mix(text: &str) -> Result<[u16; 5], &'static str> {
    let weights: Option<Vec<u16>> = text.split(',').map(|weight| weight.parse().ok()).collect();
    let weights = weights.and_then(|weights| <[u16; 5]>::try_from(weights).ok());
    weights.filter(|weights| *weights != [0; 5]).ok_or("expected five numbers, not all zero")
}

pub struct Tpcc {
    mix: [u16; 5],
    transactions: Transactions,
}

impl Workload for Tpcc {
    type Options = TpccOptions;
    const NAME: &'static str = "tpcc";
    const OPERATIONS: &'static [&'static str] = &OPERATIONS;

    async fn load(client: &Client, options: &TpccOptions, seed: u64) -> Result<LoadReport> {
        let is_distributed =
            options.schema.map_or(client.is_basalt(), |kind| kind == SchemaKind::Distributed);
        ensure!(client.is_basalt() || !is_distributed, "--schema distributed requires Basalt");
        let mut after_load = schema::INDEXES.map(str::to_owned).to_vec();
        if !options.no_foreign_keys {
            after_load.extend(schema::foreign_keys());
        }
        let scale = Scale::new(options.warehouses, options.scale_down);
        let now = client.query_one("SELECT localtimestamp(0)::text", &[]).await?.try_get(0)?;
        let schema = Schema { tables: &schema::TABLES, is_distributed, after_load };
        loader::load(client, schema, population::batches(scale, now, seed), scale.expected_rows())
            .await
    }

    async fn open(client: &Client, options: &TpccOptions) -> Result<Tpcc> {
        let customers = "SELECT max(c_id) FROM tpcc_customer WHERE c_w_id = 1 AND c_d_id = 1";
        let scale = Scale {
            warehouses: loader::read_scale(client, "SELECT max(w_id) FROM tpcc_warehouse").await?,
            items: loader::read_scale(client, "SELECT max(i_id) FROM tpcc_item").await?,
            customers: loader::read_scale(client, customers).await?,
        };
        Ok(Tpcc { mix: options.mix, transactions: Transactions::new(scale, !options.no_remote) })
    }

    fn choose(&self, rng: &mut Rng) -> usize {
        let drawn = rng.u32(..self.mix.iter().copied().map(u32::from).sum::<u32>());
        let mut sum = 0;
        let reached = self.mix.iter().position(|weight| {
            sum += u32::from(*weight);
            drawn < sum
        });
        reached.expect("the drawn number is below the sum of the weights")
    }

    async fn perform(&self, kind: usize, terminal: &Terminal, rng: &mut Rng) -> Result<(), Error> {
        let all = &self.transactions;
        let home = terminal.home(all.scale.warehouses, rng);
        match kind {
            0 => all.new_order(terminal, home, rng).await,
            1 => all.payment(terminal, home, rng).await,
            2 => all.order_status(terminal, home, rng).await,
            3 => transactions::delivery(terminal, home, rng).await,
            _ => {
                // Each terminal of a warehouse watches its own district (2.8.1.1).
                let district = terminal.index / all.scale.warehouses % DISTRICTS + 1;
                transactions::stock_level(terminal, home, district, rng).await
            }
        }
    }

    fn checks(&self) -> Vec<Check> {
        checks::all(self.transactions.scale)
    }
}
