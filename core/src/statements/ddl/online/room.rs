//! The check that the replica sets have memory for the copies of an online change. The old rows are
//! freed only after the switch, and writers would fail if the copies took all of their room.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::{GroupId, SqlError, SqlResult, SqlState};
use basalt_types::schema::TableDef;

use super::source::{read_source, source_groups};
use super::table_copy::TableCopy;
use crate::services::wait;
use crate::statements::ddl::message::SourceRequest;
use crate::transactions::txn::locks::table_owners::Owners;

/// The approximate memory in bytes of one entry of an index table or a memo with short keys.
const INDEX_ENTRY_BYTES: u64 = 32;

/// Checks that `copies` fit in memory, and returns the approximate number of rows to copy.
///
/// # Errors
/// `53200` if a replica set lacks room.
pub async fn check(owners: Owners<'_>, copies: &[TableCopy]) -> SqlResult<u64> {
    let tables = copies.iter().flat_map(|copy| [&*copy.old, &*copy.new]);
    let groups = owners.groups(&owners.placement(tables));
    owners.transaction.next_attempt();
    let measure = |group: &GroupId| {
        let tables = copies.iter().map(|copy| copy.old.id).collect();
        read_source(owners, *group, SourceRequest::Measure { tables })
    };
    let reports = wait::join(groups.iter().map(measure)).await;
    let reports = reports.into_iter().collect::<SqlResult<Vec<_>>>()?;
    let (mut rows_total, mut needed) = (0, BTreeMap::<GroupId, u64>::new());
    for (position, copy) in copies.iter().enumerate().filter(|(_, copy)| !copy.is_only_watched) {
        let sources = BTreeSet::from_iter(source_groups(owners, &copy.old));
        let shares = groups.iter().zip(&reports).filter(|(group, _)| sources.contains(group));
        let sizes = shares.filter_map(|(_, report)| report.sizes.get(position));
        let (rows, bytes) = sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1));
        rows_total += rows;
        if let Some(memo) = copy.memo().filter(|memo| !memo.is_cold()) {
            for (group, share) in divide(owners, memo, rows * INDEX_ENTRY_BYTES) {
                *needed.entry(group).or_default() += share;
            }
        }
        // A cold table and its index tables are written to disk as they are filled.
        if copy.new.is_cold() {
            continue;
        }
        let entry_bytes = copy.index_table_count() as u64 * rows * INDEX_ENTRY_BYTES;
        let bytes = entry_bytes + if copy.is_rewrite() { bytes } else { 0 };
        for (group, share) in divide(owners, &copy.new, bytes) {
            *needed.entry(group).or_default() += share;
        }
    }
    for (group, report) in groups.iter().zip(&reports) {
        let needed = needed.get(group).copied().unwrap_or(0);
        if needed > report.free_bytes {
            return Err(no_room(owners, &copies[0].old, *group, needed, report.free_bytes));
        }
    }
    Ok(rows_total)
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
