//! A replica's handlers for [`VerifyRequest`]s.

use std::ops::Bound;

use basalt_base::{BucketId, SqlError, SqlResult, SqlState, TableId, Timestamp, TransactionId};
use basalt_session::Interrupt;
use basalt_shard::ShardReplica;
use basalt_storage::Fetch;
use basalt_storage::{AsOf, Store};
use basalt_types::RowWrite;
use basalt_types::inverted::split_key;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::message::{Position, RangeDigest, VerifyRequest, VerifyResponse};
use super::state::Pin;
use crate::context::state::{InstanceHandle, State};
use crate::foundations::errors::starting;
use crate::foundations::message::ResponseKind;
use crate::persistence::cold::page_scan::{PageScan, read_page};
use crate::services::wait;

/// Executes `request`. A response of `40001` means that the comparison can be repeated, and
/// `57P03` that this replica should be left out of the verification.
pub async fn handle_request(
    instance: &InstanceHandle,
    request: VerifyRequest,
    interrupt: &Interrupt,
) -> ResponseKind {
    let response = match request {
        VerifyRequest::Pin { id } => {
            pin(&mut instance.borrow_mut(), id).map(VerifyResponse::Pinned)
        }
        VerifyRequest::Digest { id, at, table, buckets } => {
            digest(instance, id, at, table, &buckets, interrupt).await.map(VerifyResponse::Digest)
        }
        VerifyRequest::ReadFiles => {
            super::files::read_all(instance, interrupt).await.map(VerifyResponse::DamagedFiles)
        }
    };
    response.map_or_else(ResponseKind::Failed, |found| ResponseKind::Verify(Box::new(found)))
}

fn retry(reason: &str) -> SqlError {
    SqlError::new(SqlState::SerializationFailure, reason)
}

fn pin(state: &mut State, id: TransactionId) -> SqlResult<Position> {
    let expires = state.env.leader_wait_deadline();
    let shard = state.replicas.shard.as_mut().ok_or_else(starting)?;
    if shard.is_loading() {
        return Err(retry("it is loading a snapshot"));
    }
    let versions = shard.store.pin(AsOf::ts(shard.applied_at));
    state.verify.pins.insert(id, Pin { versions, bucket_changes: shard.ledger.changes(), expires });
    Ok(Position { index: shard.applied, timestamp: shard.applied_at })
}

async fn digest(
    instance: &InstanceHandle,
    id: TransactionId,
    at: Position,
    table: TableId,
    buckets: &[BucketId],
    interrupt: &Interrupt,
) -> SqlResult<RangeDigest> {
    let pin = instance.borrow_mut().verify.pins.remove(&id);
    let mut pin = pin.ok_or_else(|| retry("its snapshot has expired"))?;
    while instance.borrow().replicas.shard.as_ref().is_none_or(|shard| !shard.has_applied(at.index))
    {
        if instance.borrow().env.now.mono >= pin.expires {
            let message = "it lags behind the other replicas";
            return Err(SqlError::new(SqlState::CannotConnectNow, message));
        }
        wait::pause(instance).await;
    }
    let (mut digest, scan) = {
        let state = &mut *instance.borrow_mut();
        let garbage_max = state.env.config.limits.statement_memory as u64;
        let shard = state.replicas.shard.as_mut().ok_or_else(starting)?;
        pin.versions = shard.store.pin(AsOf::ts(at.timestamp));
        let owned = buckets.iter().filter(|bucket| shard.ledger.owns(**bucket));
        let digest = RangeDigest {
            version: shard.store.table(table).map(|stored| stored.version),
            buckets: owned.map(|bucket| (*bucket, Default::default())).collect(),
            incomplete_indexes: Vec::new(),
        };
        let (generation, bucket_changes) = (shard.store.generation(table), pin.bucket_changes);
        (digest, RangeScan { table, at: at.timestamp, generation, bucket_changes, garbage_max })
    };
    for (bucket, sum) in digest.buckets.iter_mut().filter(|_| digest.version.is_some()) {
        let mut after = Some(bytes::Bytes::new());
        while let Some(key) = after {
            interrupt.check()?;
            let read = || scan.page(instance.borrow().replicas.shard.as_ref(), *bucket, &key);
            let (page, is_last) = read_page(instance, read).await?;
            let state = instance.borrow();
            for write in &page.rows {
                let row = write.row.as_deref().unwrap_or_default();
                sum.rows += 1;
                sum.hash = sum.hash.wrapping_add(xxh3_64_with_seed(row, xxh3_64(&write.key)));
                let store = &state.replicas.shard.as_ref().ok_or_else(starting)?.store;
                state.env.charge_rows(check_indexes(
                    store,
                    write,
                    scan.at,
                    &mut digest.incomplete_indexes,
                ));
            }
            after = page.last_key.filter(|_| !is_last);
        }
    }
    Ok(digest)
}

/// A scan of some buckets of a table, and the conditions under which its snapshot is complete.
struct RangeScan {
    table: TableId,
    at: Timestamp,
    generation: Option<u64>,
    bucket_changes: u64,
    /// The bytes of old row versions that the snapshot may retain.
    garbage_max: u64,
}

impl RangeScan {
    /// Returns the next rows of `bucket` after the key `after`, and whether they are the last.
    fn page(
        &self,
        shard: Option<&ShardReplica>,
        bucket: BucketId,
        after: &[u8],
    ) -> SqlResult<(PageScan, bool)> {
        let ShardReplica { store, ledger, .. } = shard.ok_or_else(starting)?;
        store.check_readable(self.at)?;
        if store.generation(self.table) != self.generation
            || !ledger.has_owned_since(bucket, self.bucket_changes)
        {
            return Err(retry("the table or its buckets keep changing"));
        }
        if store.writes_after(self.at) as u64 * store.garbage_bytes_per_write() > self.garbage_max {
            return Err(retry("concurrent writes leave too many old row versions"));
        }
        let mut page = PageScan::at(self.at);
        let is_last = page.scan(store, self.table, bucket, after, Bound::Unbounded)?;
        Ok((page, is_last))
    }
}

/// Adds the indexes in memory that lack an entry for `write` at the timestamp `at` to `incomplete`.
/// Returns the number of lookups.
pub fn check_indexes(
    store: &Store,
    write: &RowWrite,
    at: Timestamp,
    incomplete: &mut Vec<String>,
) -> usize {
    let table = store.table(write.table).filter(|_| !store.is_cold(write.table));
    let (row, mut lookups) = (write.row.as_deref().unwrap_or_default(), 0);
    for index in table.iter().flat_map(|table| &table.indexes) {
        for key in store.index_keys(write.table, index.id, row, &write.key) {
            let is_missing = if let Some(lists) = store.posting_lists(write.table, index.id) {
                // In a vector index, a code lies between the term and the primary key.
                let (term, rest) = split_key(&key);
                lists.cursor(term).seek(rest).is_none_or(|found| found.primary_key != rest)
            } else {
                let range = (Bound::Included(&key[..]), Bound::Included(&key[..]));
                store.index_scan(write.table, index.id, range, at, Fetch::Always).next().is_none()
            };
            if is_missing && !incomplete.contains(&index.name) {
                incomplete.push(index.name.clone());
            }
            lookups += 1;
        }
    }
    lookups
}
