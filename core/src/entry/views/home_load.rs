//! Finds the home that causes most of an instance's load.
//!
//! The core has no clock with which to measure its own CPU time. A host that finds its thread
//! saturated asks for the cause, which is estimated from the sampled accesses to buckets.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use basalt_base::{DatabaseId, TableId};

use crate::entry::instance::Instance;

/// The number of busiest buckets that are examined.
const BUCKETS_MAX: usize = 4_096;
/// The number of tables that are reported.
const TABLES_MAX: usize = 5;

/// A home that receives most of the accesses to an instance's rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BusyHome {
    pub database: String,
    /// The qualified names of its busiest tables, in descending order of their accesses.
    pub tables: Vec<String>,
}

impl Instance {
    /// Returns the home with more than half of the recent accesses to this instance's rows, if any.
    pub fn busiest_home(&self) -> Option<BusyHome> {
        let state = self.state.borrow();
        let (shard, databases) = (
            state.replicas.shard.as_ref()?,
            &state.replicas.ring.as_ref()?.state.catalog.databases,
        );
        let mut homes: BTreeMap<DatabaseId, BTreeMap<TableId, u64>> = BTreeMap::new();
        let mut total = 0;
        for ((id, _), rates) in shard.load.rates(state.env.now.mono, BUCKETS_MAX) {
            total += rates.total();
            let id = shard.store.table(id).and_then(|table| table.indexed_table()).unwrap_or(id);
            if let Some(database) = databases.database_of(id)
                && databases.table(id).is_some_and(|table| table.is_at_home())
            {
                *homes.entry(database).or_default().entry(id).or_default() += rates.total();
            }
        }
        let (database, tables) =
            homes.into_iter().find(|(_, tables)| 2 * tables.values().sum::<u64>() > total)?;
        let mut tables = Vec::from_iter(tables);
        tables.sort_by_key(|(_, accesses)| Reverse(*accesses));
        let tables = tables.iter().filter_map(|(id, _)| databases.table(*id));
        let names =
            tables.filter(|of| of.has_rows()).map(|of| format!("{}.{}", of.schema, of.name));
        let database = databases.name(database).to_owned();
        Some(BusyHome { database, tables: names.take(TABLES_MAX).collect() })
    }
}
