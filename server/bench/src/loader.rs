//! The creation of tables and their population with `COPY`.
//!
//! Rows are sent in batches of one transaction each, so that the client can retry a batch after a
//! failover or bucket move. A batch with one distribution key goes straight to its owner.

use std::fmt::{self, Write};
use std::ops::RangeInclusive;
use std::time::Instant;

use anyhow::{Context, Result};
use basalt_client::{Client, KeyValue};
use fastrand::Rng;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::progress;
use crate::report::LoadReport;

/// The maximum number of rows in a batch.
const BATCH_ROWS: i32 = 4_096;
const CONCURRENT_BATCHES: usize = 4;

/// Rows of one table in the text format of `COPY`.
pub struct Batch {
    pub table: &'static str,
    /// The distribution key that the rows share, if any.
    key: Option<i32>,
    pub text: String,
}

impl Batch {
    pub fn new(table: &'static str, key: Option<i32>) -> Batch {
        Batch { table, key, text: String::new() }
    }

    /// Appends a row. The fields must not contain tabs, line breaks or backslashes other than
    /// [`NULL`].
    pub fn push(&mut self, fields: &[&dyn fmt::Display]) {
        for field in fields {
            write!(self.text, "{field}\t").expect("writing to a string cannot fail");
        }
        self.text.pop();
        self.text.push('\n');
    }
}

/// The field that stands for NULL.
pub const NULL: &str = "\\N";

/// Splits the numbers `1..=count` into ranges that each fill a batch.
pub fn ranges(count: i32) -> impl Iterator<Item = RangeInclusive<i32>> {
    let starts = (1..=count).step_by(BATCH_ROWS as usize);
    starts.map(move |start| start..=count.min(start.saturating_add(BATCH_ROWS - 1)))
}

/// Returns random letters and digits, with a random length within `length`.
pub fn text(length: RangeInclusive<usize>, rng: &mut Rng) -> String {
    (0..rng.usize(length)).map(|_| rng.alphanumeric()).collect()
}

/// The definition of a table.
pub struct Table {
    pub name: &'static str,
    pub columns: &'static str,
    /// The words after `DISTRIBUTED` in a schema that is tuned for Basalt.
    pub distribution: &'static str,
}

/// The tables of a workload, and the statements that complete them after loading.
pub struct Schema<'a> {
    pub tables: &'a [Table],
    pub is_distributed: bool,
    pub after_load: Vec<String>,
}

/// Replaces the tables of `schema` with new ones that hold `batches`. `expected_rows` scales the
/// progress bar.
pub async fn load(
    client: &Client,
    schema: Schema<'_>,
    batches: impl Iterator<Item = Batch>,
    expected_rows: i64,
) -> Result<LoadReport> {
    let started = Instant::now();
    let bar = progress::bar("loading", expected_rows.unsigned_abs());
    let names: Vec<&str> = schema.tables.iter().map(|table| table.name).collect();
    execute(client, &format!("DROP TABLE IF EXISTS {}", names.join(", "))).await?;
    for Table { name, columns, distribution } in schema.tables {
        let clause = if schema.is_distributed {
            format!(" DISTRIBUTED {distribution}")
        } else {
            String::new()
        };
        execute(client, &format!("CREATE TABLE {name} ({columns}){clause}")).await?;
    }
    let copies = stream::iter(batches).map(|batch| copy(client, batch));
    let mut copies = copies.buffer_unordered(CONCURRENT_BATCHES);
    let mut rows = 0;
    while let Some(copied) = copies.try_next().await? {
        rows += copied;
        bar.inc(copied);
    }
    bar.set_message("adding indexes and constraints");
    for statement in &schema.after_load {
        execute(client, statement).await?;
    }
    if !client.is_basalt() {
        execute(client, &format!("VACUUM ANALYZE {}", names.join(", "))).await?;
    }
    Ok(LoadReport { rows, seconds: started.elapsed().as_secs_f64() })
}

async fn execute(client: &Client, sql: &str) -> Result<u64> {
    let start = || sql.split(" (").next().unwrap_or(sql).to_owned();
    client.execute(sql, &[]).await.with_context(start)
}

async fn copy(client: &Client, Batch { table, key, text }: Batch) -> Result<u64> {
    let owner = key.map(|key| client.with_key(&[KeyValue::Integer(key.into())]));
    let sql = format!("COPY {table} FROM STDIN");
    let copied = owner.as_ref().unwrap_or(client).copy_in(&sql, text.into()).await;
    copied.with_context(|| sql.clone())
}

/// Returns the result of `query`, which computes the positive size of one dimension of the data.
pub async fn read_scale(client: &Client, query: &str) -> Result<i32> {
    let size: Option<i32> = client.query_one(query, &[]).await?.try_get(0)?;
    size.filter(|size| *size > 0).context("a table is empty")
}
