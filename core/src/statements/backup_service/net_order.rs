//! The order in which the subscribers of a live copy receive the writes that it applies.
//!
//! A live copy gets only the net effect of its source's transactions, in which rows can take each
//! other's unique keys, even in a cycle. A row whose key another update takes is therefore
//! published as a delete and an insert, with the updates that take such keys in between. A rank
//! must be kept until the commit, so no other write gets one.

use std::collections::BTreeSet;

use basalt_base::{IndexId, SqlResult};
use basalt_exec::key_encoding::unique_prefix;
use basalt_exec::{ExecContext, Prefetch, Rank, RankedWrite, RowOrder};
use basalt_plan::layout_of;
use basalt_types::schema::TableDef;
use basalt_types::{RowRef, RowWrite};

use crate::services::wait;
use crate::statements::query::distributed::fetch::RemoteExecutor;
use crate::statements::query::distributed::row_cache::RemoteRowCache;

/// The number of rows that are compared with the stored ones per turn.
const ROWS_PER_TURN: usize = 500;

type UniqueKeys = Vec<(IndexId, Vec<u8>)>;

/// The unique keys that an update gives up, and those that it takes instead.
#[derive(Default)]
struct KeyChanges {
    released: UniqueKeys,
    taken: UniqueKeys,
}

fn unique_keys(table: &TableDef, row: &[u8]) -> SqlResult<UniqueKeys> {
    let (row, mut keys) = (RowRef::new(&layout_of(table), row)?.datums()?, Vec::new());
    for index in table.indexes.iter().filter(|index| index.unique) {
        keys.extend(unique_prefix(table, index, &row)?.map(|key| (index.id, key)));
    }
    Ok(keys)
}

/// Returns the order of each of `writes` to `table`, which the current statement of `executor` is
/// about to send.
///
/// # Errors
/// The errors of reading the stored rows.
pub async fn of_writes(
    executor: &RemoteExecutor<'_>,
    cache: &RemoteRowCache,
    table: &TableDef,
    writes: &[RowWrite],
) -> SqlResult<Vec<RowOrder>> {
    let mut changes = Vec::with_capacity(writes.len());
    let (mut all_released, mut all_taken) = (BTreeSet::new(), BTreeSet::new());
    for batch in writes.chunks(ROWS_PER_TURN) {
        let compare = |ExecContext { reader, .. }: &ExecContext<'_>| -> SqlResult<()> {
            for write in batch.iter().filter(|write| write.row.is_some()) {
                reader.prefetch(table, Prefetch::UnvalidatedRow(write.bucket, &write.key));
            }
            for RowWrite { bucket, key, row, .. } in batch {
                // Validating the reads would take memory for every row of the transaction.
                let read = |_| reader.get_unvalidated(table, *bucket, key);
                let stored = row.as_ref().map(read).transpose()?;
                let Some((old, new)) = stored.flatten().zip(row.as_ref()) else {
                    changes.push(KeyChanges::default());
                    continue;
                };
                let (old, new) = (unique_keys(table, &old)?, unique_keys(table, new)?);
                let released = Vec::from_iter(old.iter().filter(|key| !new.contains(key)).cloned());
                let taken = Vec::from_iter(new.into_iter().filter(|key| !old.contains(key)));
                all_released.extend(released.iter().cloned());
                all_taken.extend(taken.iter().cloned());
                changes.push(KeyChanges { released, taken });
            }
            Ok(())
        };
        executor.run_internal(cache, compare).await??;
        wait::next_turn(executor.instance).await;
    }
    let rank = |number| Rank { number, is_move: false };
    let order = |KeyChanges { released, taken }| {
        let ranked = if released.iter().any(|key| all_taken.contains(key)) {
            RankedWrite { last: rank(2), earlier: vec![(rank(0), None)] }
        } else if taken.iter().any(|key| all_released.contains(key)) {
            RankedWrite { last: rank(1), earlier: Vec::new() }
        } else {
            return RowOrder::Independent;
        };
        RowOrder::Ranked(ranked.into())
    };
    Ok(changes.into_iter().map(order).collect())
}
