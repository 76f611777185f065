//! The prepared writes that a snapshot lacks.
//!
//! A prepared transaction may already have committed on another replica set. A snapshot that was
//! taken meanwhile is therefore not a point in the serial order, as far as the written tables are
//! concerned, and must not be read once it cannot be refreshed. For all other tables it is such a
//! point, because each of their writers either had been applied or had yet to prepare.
//!
//! Tables are distinguished only by their range of buckets, which they share with their partitions
//! and global indexes. That suffices to keep a home independent of other databases.

use basalt_base::TierBuckets;
use basalt_types::schema::TableRef;

use crate::ShardReplica;

/// The tables in which a snapshot may lack writes that are visible elsewhere.
#[derive(Clone, Debug, Default)]
pub(super) enum MissingWrites {
    #[default]
    None,
    /// The tables that are stored in one of these bucket ranges.
    In(Vec<TierBuckets>),
    Anywhere,
}

impl MissingWrites {
    /// Returns what a snapshot of the newest commit of `shard` lacks.
    #[inline(always)]
    pub fn of(shard: &ShardReplica) -> MissingWrites {
        if shard.ledger.has_prepared() { Self::of_prepared(shard) } else { MissingWrites::None }
    }

    fn of_prepared(shard: &ShardReplica) -> MissingWrites {
        let mut ranges = Vec::new();
        for table in shard.ledger.prepared_tables() {
            let Some(table) = shard.store.table(table) else { return MissingWrites::Anywhere };
            if !ranges.contains(&table.buckets()) {
                ranges.push(table.buckets());
            }
        }
        MissingWrites::In(ranges)
    }

    /// Returns whether one of `tables` may lack writes. `None` stands for an unknown table.
    pub fn affects<'a>(&self, mut tables: impl Iterator<Item = Option<&'a TableRef>>) -> bool {
        match self {
            MissingWrites::None => false,
            MissingWrites::In(ranges) => {
                tables.any(|table| table.is_none_or(|table| ranges.contains(&table.buckets())))
            }
            MissingWrites::Anywhere => true,
        }
    }
}
