//! The check that the replica sets have memory for the copies of an online change. The old rows are
//! freed only after the switch, and writers would fail if the copies took all of their room.
//!
//! The first estimate assumes that the rows keep their size. It is raised as the converted rows show
//! how much they grow.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{GroupId, SqlError, SqlResult, SqlState, TableId};
use basalt_types::schema::TableDef;
use basalt_types::write_block::WriteBlock;
use bytes::Bytes;

use super::source::{read_source, source_groups};
use super::table_copy::TableCopy;
use crate::services::wait;
use crate::statements::ddl::message::SourceRequest;
use crate::transactions::txn::locks::table_owners::Owners;

/// The approximate memory in bytes of one entry of an index table or a memo with short keys.
const INDEX_ENTRY_BYTES: u64 = 32;
/// The least number of bytes by which an estimate is raised.
const GROWTH_STEP_BYTES: u64 = 1 << 20;

/// The memory that the copies of a change are expected to need, and the memory that is free.
pub struct Room {
    /// The approximate number of rows to copy.
    pub rows_total: u64,
    /// The bytes on each replica set.
    needed: BTreeMap<GroupId, u64>,
    free: BTreeMap<GroupId, u64>,
    /// The growth of each rewritten table in memory, by its ID, and of each memo in memory.
    growth: BTreeMap<TableId, Growth>,
}

/// The bytes by which the rows of one copy exceed the first estimate.
#[derive(Default)]
struct Growth {
    /// The approximate number of rows that the scan has yet to convert.
    unscanned_rows: u64,
    /// The excess of the rows that it has converted.
    scanned_bytes: u64,
    /// The part of [`Room::needed`] that is due to the excess of all rows.
    counted_bytes: u64,
}

impl Growth {
    /// Records the `excess` of each row of a page, and returns the further bytes to count.
    fn add_page(&mut self, mut excess: Vec<i64>) -> u64 {
        self.unscanned_rows = self.unscanned_rows.saturating_sub(excess.len() as u64);
        self.scanned_bytes = self.scanned_bytes.saturating_add_signed(excess.iter().sum());
        // With the mean, one large value would stand for many, and refuse a change that fits.
        let middle = (excess.len() - 1) / 2;
        let median = u64::try_from(*excess.select_nth_unstable(middle).1).unwrap_or(0);
        let expected = self.scanned_bytes + median * self.unscanned_rows;
        if expected < self.counted_bytes + GROWTH_STEP_BYTES {
            return 0;
        }
        expected - std::mem::replace(&mut self.counted_bytes, expected)
    }
}

impl Room {
    /// Raises the estimate for `copy`, whose scan has [derived](TableCopy::derive) `blocks` from the
    /// encoded `rows`.
    ///
    /// # Errors
    /// `53200` if a replica set lacks room.
    pub fn add_page(
        &mut self,
        owners: Owners<'_>,
        copy: &TableCopy,
        rows: &[Bytes],
        blocks: &[WriteBlock],
    ) -> SqlResult<()> {
        let tables = [Some(&copy.new), copy.memo()].into_iter().flatten();
        for (table, block) in tables.zip(blocks) {
            let Some(growth) = self.growth.get_mut(&table.id) else { continue };
            let is_memo = table.id != copy.new.id;
            let excess = block.iter().zip(rows).map(|(write, old)| {
                let assumed = if is_memo { INDEX_ENTRY_BYTES as i64 } else { old.len() as i64 };
                write.row.map_or(0, <[u8]>::len) as i64 - assumed
            });
            let bytes = growth.add_page(excess.collect());
            if bytes > 0 {
                self.require(owners, table, bytes);
                self.ensure_free(owners, &copy.old)?;
            }
        }
        Ok(())
    }

    /// Adds `bytes` of `table` to the needs of its replica sets.
    fn require(&mut self, owners: Owners<'_>, table: &TableDef, bytes: u64) {
        for (group, share) in divide(owners, table, bytes) {
            *self.needed.entry(group).or_default() += share;
        }
    }

    /// Fails with `53200` for the change of `table` if a replica set needs more than it has free.
    fn ensure_free(&self, owners: Owners<'_>, table: &TableDef) -> SqlResult<()> {
        for (group, free) in &self.free {
            let needed = self.needed.get(group).copied().unwrap_or(0);
            if needed > *free {
                return Err(no_room(owners, table, *group, needed, *free));
            }
        }
        Ok(())
    }
}

/// Checks that `copies` fit in memory if their rows keep their size.
///
/// # Errors
/// `53200` if a replica set lacks room.
pub async fn check(owners: Owners<'_>, copies: &[TableCopy]) -> SqlResult<Room> {
    let tables = copies.iter().flat_map(|copy| [&*copy.old, &*copy.new]);
    let groups = owners.groups(&owners.placement(tables));
    owners.transaction.next_attempt();
    let measure = |group: &GroupId| {
        let tables = copies.iter().map(|copy| copy.old.id).collect();
        read_source(owners, *group, SourceRequest::Measure { tables })
    };
    let reports = wait::join(groups.iter().map(measure)).await;
    let reports = reports.into_iter().collect::<SqlResult<Vec<_>>>()?;
    let free = groups.iter().copied().zip(reports.iter().map(|report| report.free_bytes)).collect();
    let mut room = Room { rows_total: 0, needed: BTreeMap::new(), free, growth: BTreeMap::new() };
    for (position, copy) in copies.iter().enumerate().filter(|(_, copy)| !copy.is_only_watched) {
        let sources = BTreeSet::from_iter(source_groups(owners, &copy.old));
        let shares = groups.iter().zip(&reports).filter(|(group, _)| sources.contains(group));
        let sizes = shares.filter_map(|(_, report)| report.sizes.get(position));
        let (rows, bytes) = sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1));
        room.rows_total += rows;
        let growth = || Growth { unscanned_rows: rows, ..Growth::default() };
        if let Some(memo) = copy.memo().filter(|memo| !memo.is_cold()) {
            room.require(owners, memo, rows * INDEX_ENTRY_BYTES);
            room.growth.insert(memo.id, growth());
        }
        // A cold table and its index tables are written to disk as they are filled.
        if copy.new.is_cold() {
            continue;
        }
        let entry_bytes = copy.index_table_count() as u64 * rows * INDEX_ENTRY_BYTES;
        let bytes = entry_bytes + if copy.is_rewrite() { bytes } else { 0 };
        room.require(owners, &copy.new, bytes);
        if copy.is_rewrite() {
            room.growth.insert(copy.new.id, growth());
        }
    }
    room.ensure_free(owners, &copies[0].old)?;
    Ok(room)
}

/// Returns the part of `bytes` of `table` that each replica set stores if no bucket is skewed.
fn divide(owners: Owners<'_>, table: &TableDef, bytes: u64) -> Vec<(GroupId, u64)> {
    let map = &owners.instance.borrow().replicas.bucket_map;
    if table.is_global() {
        return map.global_copies().iter().map(|group| (*group, bytes)).collect();
    }
    let counts = map.bucket_counts(table.buckets());
    let total = counts.values().sum::<usize>().max(1) as u64;
    counts.iter().map(|(group, count)| (*group, bytes / total * *count as u64)).collect()
}

/// Returns the error for a change of `table` that needs more bytes on `group` than are free.
fn no_room(
    owners: Owners<'_>,
    table: &TableDef,
    group: GroupId,
    needed: u64,
    free: u64,
) -> SqlError {
    let state = owners.instance.borrow();
    let known = state.replicas.ring.as_ref().and_then(|ring| ring.state.replicasets.get(&group));
    let name = known.map_or_else(|| group.to_string(), |set| set.name.to_string());
    let message = format!("not enough memory to change table \"{}\" online", table.name);
    SqlError::new(SqlState::OutOfMemory, message)
        .with_detail(format!(
            "The copy needs about {} MB on replica set \"{name}\", which has {} MB free.",
            needed.div_ceil(1 << 20),
            free >> 20
        ))
        .with_hint(
            "Start the instances with more --memory, or add replica sets. In a transaction block, \
             the change needs less memory, but writers wait until it commits.",
        )
}
