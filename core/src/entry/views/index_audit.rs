//! An audit that compares the entries of global indexes with the rows of their tables, for the
//! simulator and tests.
//!
//! An entry and its row are usually on different replica sets. Each leader therefore adds a hash of
//! the entry that each of its rows should have, and subtracts one for each entry that it stores.
//! The balances of all leaders add up to zero if no entry is missing, left over or wrong.

use std::collections::BTreeMap;

use basalt_base::{BucketId, GroupId, IndexId, SqlResult, TableId};
use basalt_exec::global_index::IndexTable;
use basalt_exec::key_encoding::{bucket, primary_key};
use basalt_plan::layout_of;
use basalt_shard::ShardReplica;
use basalt_types::RowRef;
use basalt_types::schema::{IndexDef, TableDef};
use xxhash_rust::xxh3::xxh3_64;

use crate::entry::instance::Instance;

/// One replica set's part of the audit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexAudit {
    group: GroupId,
    owned_buckets: usize,
    all_buckets: usize,
    /// The balance and the name of each global index.
    balances: BTreeMap<IndexId, (Balance, String)>,
}

/// The difference between the entries that rows should have and the stored entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Balance {
    count: i64,
    hash: u64,
}

impl Balance {
    fn add(&mut self, other: Balance) {
        self.count += other.count;
        self.hash = self.hash.wrapping_add(other.hash);
    }

    /// Returns the balance of the entry at `entry` that points to `row`. `sign` is 1 if the entry
    /// is expected, and -1 if it is stored.
    fn of(sign: i64, entry: (BucketId, &[u8]), row: &(BucketId, Vec<u8>)) -> Balance {
        let bytes =
            [&entry.0.0.to_be_bytes()[..], entry.1, &row.0.0.to_be_bytes(), &row.1].concat();
        Balance { count: sign, hash: xxh3_64(&bytes).wrapping_mul(sign.cast_unsigned()) }
    }
}

impl IndexAudit {
    /// Checks the `audits` of the leaders of an idle cluster. Returns the number of indexes
    /// checked, which is 0 unless the audits cover every bucket.
    ///
    /// # Errors
    /// A description of the first index whose entries do not match its table.
    pub fn check(audits: impl Iterator<Item = IndexAudit>) -> Result<usize, String> {
        let audits: BTreeMap<GroupId, IndexAudit> = audits.map(|one| (one.group, one)).collect();
        let covered: usize = audits.values().map(|audit| audit.owned_buckets).sum();
        if audits.values().any(|audit| audit.all_buckets != covered) {
            return Ok(0);
        }
        let mut totals: BTreeMap<IndexId, (Balance, &str)> = BTreeMap::new();
        for (index, (balance, name)) in audits.values().flat_map(|audit| &audit.balances) {
            totals.entry(*index).or_insert((Balance::default(), name)).0.add(*balance);
        }
        match totals.values().find(|(balance, _)| *balance != Balance::default()) {
            None => Ok(totals.len()),
            Some((Balance { count, .. }, name)) => Err(format!(
                "the global index {name} does not match its table, which has {count} more keys"
            )),
        }
    }
}

impl Instance {
    /// Audits the global indexes in the buckets of this instance's replica set. Returns `None`
    /// unless it leads that set and has no unfinished commit or schema change. This scans all
    /// indexed rows.
    pub fn audit_global_indexes(&self) -> Option<IndexAudit> {
        let state = self.state.borrow();
        let (ring, shard) = (&state.replicas.ring.as_ref()?.state, state.replicas.shard.as_ref()?);
        let is_settled = !shard.ledger.has_prepared()
            && shard.drafts().is_empty()
            && shard.schema == ring.catalog.schema_version;
        if !state.is_shard_leader() || !is_settled {
            return None;
        }
        let mut balances = BTreeMap::new();
        for table in ring.catalog.databases.relations() {
            for index in table.valid_indexes() {
                let balance = audit(shard, table, index);
                let balance = balance.expect("stored rows can be decoded");
                balances.extend(balance.map(|balance| (index.id, (balance, index.name.clone()))));
            }
        }
        let all_buckets = ring.assigned_buckets().map(|tier| usize::from(tier.count())).sum();
        let (group, owned_buckets) = (shard.group.id(), state.replicas.owned_bucket_count());
        Some(IndexAudit { group, owned_buckets, all_buckets, balances })
    }
}

/// Returns the balance of `index` of `table` on `shard`, or `None` if the index is local.
fn audit(shard: &ShardReplica, table: &TableDef, index: &IndexDef) -> SqlResult<Option<Balance>> {
    let Some(hidden) = IndexTable::of(table, index) else { return Ok(None) };
    let (mut balance, layout) = (Balance::default(), layout_of(table));
    for_each_row(shard, table.id, |_, _, row| {
        let row = RowRef::new(&layout, row)?.datums()?;
        if hidden.has_entry(&row) {
            let row_bucket = bucket(table, |column| &row[usize::from(column)])?;
            let (entry_bucket, key) = hidden.locate_key_of(&row)?;
            let location = (row_bucket, primary_key(table, &row)?);
            let key = [key, hidden.covered_values(&row)?].concat();
            balance.add(Balance::of(1, (entry_bucket, &key), &location));
        }
        Ok(())
    })?;
    for_each_row(shard, hidden.definition().id, |bucket, key, entry| {
        let key = [key.to_vec(), hidden.covered_values(&hidden.row_of(entry)?)?].concat();
        balance.add(Balance::of(-1, (bucket, &key), &hidden.target_of(entry)?));
        Ok(())
    })?;
    Ok(Some(balance))
}

/// Calls `visit` with the bucket, key and encoding of each row of `table` that `shard` owns.
fn for_each_row(
    shard: &ShardReplica,
    table: TableId,
    mut visit: impl FnMut(BucketId, &[u8], &[u8]) -> SqlResult<()>,
) -> SqlResult<()> {
    let mut result = Ok(());
    for bucket in shard.store.buckets_from(table, BucketId(0)).filter(|b| shard.ledger.owns(*b)) {
        shard.store.audit_rows(table, bucket, &mut |key, row| {
            result = result.clone().and_then(|()| visit(bucket, key, row));
        });
    }
    result
}
