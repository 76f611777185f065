//! Leaves unchanged large values out of proposed entries, and puts them back before an entry is
//! applied. See [`RowPatch`].
//!
//! Only tables in memory take part, because applying an entry must not read the disk.

use basalt_base::LogIndex;
use basalt_consensus::raft::{Entry, ProposeError};
use basalt_runtime::Now;
use basalt_storage::version::VersionRef;
use basalt_types::RowWrite;
use basalt_types::row::narrow::LARGE_VALUE_BYTES;
use bytes::Bytes;

use super::ShardReplica;
use crate::txn::ShardEntry;
use crate::txn::entry::PATCHES_SINCE;
use crate::txn::row_patch::RowPatch;

/// The number of omitted bytes whose replay takes about as long as that of one logged byte.
const OMITTED_PER_LOGGED_BYTE: u64 = 16;

/// The writes of an entry as they are logged.
pub(super) struct PatchedWrites {
    pub writes: Vec<RowWrite>,
    pub patches: Vec<RowPatch>,
}

impl ShardReplica {
    /// Like [`ShardReplica::append`], for the entry that `encode` makes of `writes`.
    #[inline]
    pub(super) fn append_writes(
        &mut self,
        now: Now,
        writes: &[RowWrite],
        encode: impl FnOnce(&[RowWrite]) -> Bytes,
    ) -> Result<LogIndex, ProposeError> {
        match self.patch(writes) {
            None => self.append(now, encode(writes)),
            Some(patched) => self.append_patched(now, &encode(&patched.writes), &patched.patches),
        }
    }

    /// Like [`ShardReplica::append`], for an encoded `entry` whose rows need `patches`.
    pub(super) fn append_patched(
        &mut self,
        now: Now,
        entry: &[u8],
        patches: &[RowPatch],
    ) -> Result<LogIndex, ProposeError> {
        basalt_runtime::sometimes!("shard: an entry omits unchanged values");
        let omitted: usize = patches.iter().map(RowPatch::omitted_bytes).sum();
        let patched = ShardEntry::encode_patched(entry, patches);
        // Backpressure must count the whole rows, because each is a version in memory.
        let index = self.append_with_size(now, patched, entry.len() + omitted)?;
        self.omitted_bytes += omitted as u64;
        Ok(index)
    }

    /// Returns `writes` without the large values that they leave unchanged, or `None` if there are
    /// none. The writes must be those of the next entry.
    #[inline]
    pub(super) fn patch(&self, writes: &[RowWrite]) -> Option<PatchedWrites> {
        let is_eager = basalt_runtime::buggify!("shard: small values are omitted from the log");
        let bytes_min = if is_eager { 4 } else { LARGE_VALUE_BYTES };
        let is_large = |row: &Bytes| row.len() > bytes_min;
        let has_large_row = writes.iter().any(|write| write.row.as_ref().is_some_and(is_large));
        if has_large_row { self.omit_values(writes, bytes_min) } else { None }
    }

    fn omit_values(&self, writes: &[RowWrite], bytes_min: usize) -> Option<PatchedWrites> {
        // Other replicas would have other rows by the time that they apply the entry, if it follows
        // deferred writes or a schema change that this leader has not applied yet.
        let is_settled = !self.store.has_deferred_writes()
            && self.drafts.is_empty()
            && self.last_schema_entry <= self.applied;
        if !is_settled || self.format() < PATCHES_SINCE {
            return None;
        }
        let split = |(position, write): (usize, &RowWrite)| {
            let row = write.row.as_deref().filter(|row| row.len() > bytes_min)?;
            let base = self.store.versions(write.table, write.bucket, &write.key).next_back();
            let base = base.filter(|base| !base.is_intent() && !self.store.is_cold(write.table))?;
            // The rows of a global table can also arrive as a copy, which a leader applies late.
            let stored = self.store.table_with_layout(write.table);
            let (_, layout) = stored.filter(|(table, _)| !table.is_global())?;
            RowPatch::split(position, layout, base.row?, row, bytes_min)
        };
        let mut patched = None;
        for (patch, rest) in writes.iter().enumerate().filter_map(split) {
            let PatchedWrites { writes: logged, patches } = patched.get_or_insert_with(|| {
                PatchedWrites { writes: writes.to_vec(), patches: Vec::new() }
            });
            logged[patch.position].row = Some(rest);
            patches.push(patch);
        }
        patched
    }

    /// Decodes the command `entry` with whole rows, and returns it with the size of the values that
    /// the log omits. The store must have applied all earlier entries, and may have applied later
    /// ones speculatively.
    pub(super) fn decode_whole(&self, entry: &Entry) -> (ShardEntry, usize) {
        let index = entry.index;
        let (mut whole, patches) = match ShardEntry::decode(entry.data.clone()) {
            Ok(ShardEntry::Patched { entry, patches }) => (*entry, patches),
            Ok(decoded) => return (decoded, 0),
            Err(error) => panic!("could not decode log entry {index}: {error}"),
        };
        let writes = whole.patchable_writes().expect("a patched entry has writes");
        let is_base = |version: &VersionRef<'_>| !version.is_intent() && version.log_index < index;
        for patch in &patches {
            let write = &mut writes[patch.position];
            // The store ignores the writes to a table that it does not have.
            if self.store.table(write.table).is_none() {
                continue;
            }
            let base = self.store.versions(write.table, write.bucket, &write.key).rfind(is_base);
            let rows = base.and_then(|base| base.row).zip(write.row.as_deref());
            let row = rows.and_then(|(base, rest)| patch.restore(base, rest));
            assert!(row.is_some(), "the row that log entry {index} updates is missing or differs");
            write.row = row;
        }
        (whole, patches.iter().map(RowPatch::omitted_bytes).sum())
    }

    /// Returns the number of logged bytes that take as long to replay as the values that entries
    /// have omitted since the last snapshot. They make the next snapshot due earlier, which bounds
    /// the time of recovery.
    pub fn omitted_replay_bytes(&self) -> u64 {
        self.omitted_bytes / OMITTED_PER_LOGGED_BYTE
    }
}
