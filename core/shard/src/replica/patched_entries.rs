//! Leaves unchanged large values out of proposed entries, and puts them back before an entry is
//! applied. See [`RowPatch`].
//!
//! Only tables in memory take part, because applying an entry must not read the disk.

use basalt_base::LogIndex;
use basalt_consensus::raft::{Entry, ProposeError};
use basalt_runtime::Now;
use basalt_storage::version::VersionRef;
use basalt_types::row::parts::LARGE_VALUE_BYTES;
use basalt_types::{RowBytes, RowWrite};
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
    /// The size of the omitted values that a replica must copy to apply the writes.
    copied_bytes: usize,
}

/// Returns the size of the values that `patch` omits from `row`, other than shared ones.
fn copied_bytes(patch: &RowPatch, row: &RowBytes) -> usize {
    patch.omitted_bytes().saturating_sub(row.parts().shared().map_or(0, |row| row.values().len()))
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
            Some(patched) => self.append_patched(now, &encode(&patched.writes), &patched),
        }
    }

    /// Like [`ShardReplica::append`], for an encoded `entry` with the writes of `patched`.
    pub(super) fn append_patched(
        &mut self,
        now: Now,
        entry: &[u8],
        patched: &PatchedWrites,
    ) -> Result<LogIndex, ProposeError> {
        basalt_runtime::sometimes!("shard: an entry omits unchanged values");
        let omitted: usize = patched.patches.iter().map(RowPatch::omitted_bytes).sum();
        let encoded = ShardEntry::encode_patched(entry, &patched.patches);
        // Backpressure must count the whole rows, because the memory of each version does.
        let index = self.append_with_size(now, encoded, entry.len() + omitted)?;
        self.omitted_bytes += patched.copied_bytes as u64;
        Ok(index)
    }

    /// Returns `writes` without the large values that they leave unchanged, or `None` if there are
    /// none. The writes must be those of the next entry.
    #[inline]
    pub(super) fn patch(&self, writes: &[RowWrite]) -> Option<PatchedWrites> {
        let is_eager = basalt_runtime::buggify!("shard: small values are omitted from the log");
        let bytes_min = if is_eager { 4 } else { LARGE_VALUE_BYTES };
        let has_large_row = writes.iter().any(|write| write.row_len() > bytes_min);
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
            let RowWrite { table, bucket, ref key, .. } = *write;
            let row = write.row.as_ref().filter(|row| row.len() > bytes_min)?;
            let newest = self.store.version_headers(table, bucket, key).next_back()?;
            if newest.is_intent() || self.store.is_cold(table) {
                return None;
            }
            let base = self.store.row_parts(table, bucket, key, |_| true)?;
            // The rows of a global table can also arrive as a copy, which a leader applies late.
            let stored = self.store.table_with_layout(write.table);
            let (_, layout) = stored.filter(|(table, _)| !table.is_global())?;
            let (patch, rest) = RowPatch::split(position, layout, base, row.parts(), bytes_min)?;
            Some((copied_bytes(&patch, row), patch, rest))
        };
        let mut patched = None;
        for (copied, patch, rest) in writes.iter().enumerate().filter_map(split) {
            let logged = patched.get_or_insert_with(|| PatchedWrites {
                writes: writes.to_vec(),
                patches: Vec::new(),
                copied_bytes: 0,
            });
            logged.writes[patch.position].row = Some(rest);
            logged.patches.push(patch);
            logged.copied_bytes += copied;
        }
        patched
    }

    /// Decodes the command `entry` with whole rows, and returns it with the size of the omitted
    /// values that were copied. The store must have applied all earlier entries, and may have
    /// applied later ones speculatively.
    pub(super) fn decode_whole(&self, entry: &Entry) -> (ShardEntry, usize) {
        let index = entry.index;
        let (mut whole, patches) = match ShardEntry::decode(entry.data.clone()) {
            Ok(ShardEntry::Patched { entry, patches }) => (*entry, patches),
            Ok(decoded) => return (decoded, 0),
            Err(error) => panic!("could not decode log entry {index}: {error}"),
        };
        let writes = whole.patchable_writes().expect("a patched entry has writes");
        let is_base = |version: VersionRef<'_>| !version.is_intent() && version.log_index < index;
        let mut copied = 0;
        for patch in &patches {
            let write = &mut writes[patch.position];
            // The store ignores the writes to a table that it does not have.
            if self.store.table(write.table).is_none() {
                continue;
            }
            let base = self.store.row_parts(write.table, write.bucket, &write.key, is_base);
            let rows = base.zip(write.row.as_deref());
            let Some(row) = rows.and_then(|(base, rest)| patch.restore(base, rest)) else {
                panic!("the row that log entry {index} updates is missing or differs");
            };
            copied += copied_bytes(patch, &row);
            write.row = Some(row);
        }
        (whole, copied)
    }

    /// Returns the number of logged bytes that take as long to replay as the values that entries
    /// have omitted since the last snapshot. They make the next snapshot due earlier, which bounds
    /// the time of recovery.
    pub fn omitted_replay_bytes(&self) -> u64 {
        self.omitted_bytes / OMITTED_PER_LOGGED_BYTE
    }
}
