//! The order in which the subscribers of a live copy receive the writes that it applies.
//!
//! A live copy gets only the net effect of its source's transactions, in which rows can take each
//! other's unique keys, even in a cycle. A row whose key another update takes is therefore published
//! as a delete and an insert, with all other updates of unique keys in between.

use std::collections::BTreeSet;

use basalt_base::{IndexId, SqlResult};
use basalt_exec::key_encoding::unique_prefix;
use basalt_exec::{ExecContext, Prefetch, Rank, RankedWrite, RowOrder};
use basalt_plan::layout_of;
use basalt_types::schema::TableDef;
use basalt_types::{RowRef, RowWrite};

use crate::query::distributed::fetch::RemoteExecutor;
use crate::query::distributed::row_cache::RemoteRowCache;
use crate::wait;

/// The number of rows that are compared with the stored ones per turn.
const ROWS_PER_TURN: usize = 500;

type UniqueKeys = Vec<(IndexId, Vec<u8>)>;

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
    // For each write, the keys that it gives up, or `None` unless it updates a unique key.
    let (mut released, mut taken) = (Vec::with_capacity(writes.len()), BTreeSet::new());
    for batch in writes.chunks(ROWS_PER_TURN) {
        let compare = |ExecContext { reader, .. }: &ExecContext<'_>| -> SqlResult<()> {
            for write in batch.iter().filter(|write| write.row.is_some()) {
                reader.prefetch(table, Prefetch::Row(write.bucket, &write.key));
            }
            for RowWrite { bucket, key, row, .. } in batch {
                let stored = row.as_ref().map(|_| reader.get(table, *bucket, key)).transpose()?;
                let Some((old, new)) = stored.flatten().zip(row.as_ref()) else {
                    released.push(None);
                    continue;
                };
                let (mut old, new) = (unique_keys(table, &old)?, unique_keys(table, new)?);
                let is_changed = old != new;
                taken.extend(new.iter().filter(|key| !old.contains(key)).cloned());
                old.retain(|key| !new.contains(key));
                released.push(is_changed.then_some(old));
            }
            Ok(())
        };
        executor.run_internal(cache, compare).await??;
        wait::next_turn(executor.instance).await;
    }
    let rank = |number| Rank { number, is_move: false };
    let order = |released: Option<UniqueKeys>| {
        let ranked = match released?.iter().any(|key| taken.contains(key)) {
            true => RankedWrite { last: rank(2), earlier: vec![(rank(0), None)] },
            false => RankedWrite { last: rank(1), earlier: Vec::new() },
        };
        Some(RowOrder::Ranked(ranked.into()))
    };
    Ok(released.into_iter().map(|released| order(released).unwrap_or_default()).collect())
}
