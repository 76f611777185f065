//! The key-value workload: reads and updates of uniformly chosen rows, each in its own transaction.

use anyhow::Result;
use basalt_client::{Client, Error};
use clap::{Args, value_parser};
use fastrand::Rng;

use crate::loader::{self, Batch, Schema, Table};
use crate::report::LoadReport;
use crate::workload::{Check, Terminal, Workload, percent};

const TABLE: Table = Table {
    name: "kv_pair",
    columns: "k integer PRIMARY KEY, v text NOT NULL",
    distribution: "BY (k)",
};
const READ: usize = 0;

#[derive(Args, Debug)]
pub struct KeyValueOptions {
    /// Number of rows to load
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = value_parser!(i32).range(1..))]
    keys: i32,
    /// Length of the values
    #[arg(long, value_name = "BYTES", default_value_t = 100)]
    value_bytes: u16,
    /// Share of reads. The other operations are updates
    #[arg(long, value_name = "PERCENT", default_value_t = 95, value_parser = value_parser!(u8).range(..=100))]
    read_percent: u8,
}

impl KeyValueOptions {
    fn value(&self, rng: &mut Rng) -> String {
        loader::text(self.value_bytes.into()..=self.value_bytes.into(), rng)
    }
}

pub struct KeyValue(KeyValueOptions);

impl Workload for KeyValue {
    type Options = KeyValueOptions;
    const NAME: &'static str = "kv";
    const OPERATIONS: &'static [&'static str] = &["read", "update"];

    async fn load(client: &Client, options: &KeyValueOptions, seed: u64) -> Result<LoadReport> {
        let rng = &mut Rng::with_seed(seed);
        let batches = loader::ranges(options.keys).map(|keys| {
            let mut batch = Batch::new(TABLE.name, None);
            keys.for_each(|key| batch.push(&[&key, &options.value(rng)]));
            batch
        });
        let schema =
            Schema { tables: &[TABLE], is_distributed: client.is_basalt(), after_load: Vec::new() };
        loader::load(client, schema, batches, options.keys.into()).await
    }

    async fn open(client: &Client, options: &KeyValueOptions) -> Result<KeyValue> {
        let keys = loader::read_scale(client, "SELECT max(k) FROM kv_pair").await?;
        Ok(KeyValue(KeyValueOptions { keys, ..*options }))
    }

    fn choose(&self, rng: &mut Rng) -> usize {
        usize::from(!percent(self.0.read_percent, rng))
    }

    async fn perform(&self, kind: usize, terminal: &Terminal, rng: &mut Rng) -> Result<(), Error> {
        let (client, key) = (&terminal.client, rng.i32(1..=self.0.keys));
        if kind == READ {
            return client.query_one("SELECT v FROM kv_pair WHERE k = $1", &[&key]).await.map(drop);
        }
        let update = "UPDATE kv_pair SET v = $2 WHERE k = $1";
        client.execute(update, &[&key, &self.0.value(rng)]).await.map(drop)
    }

    fn checks(&self) -> Vec<Check> {
        let query = "SELECT max(k) - count(*) FROM kv_pair".to_owned();
        vec![Check { condition: "no key is missing", query }]
    }
}
