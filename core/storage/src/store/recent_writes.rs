//! A filter that tells most keys from those that were written after a snapshot, so that the
//! validation of a point read rarely has to look up its row.

use basalt_base::{TableId, Timestamp};
use basalt_types::RowWrite;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of slots. It far exceeds the writes that commit during a short transaction.
const SLOTS: usize = 4_096;
/// The number of rows in a log entry above which the entry counts as a write of every key.
const HASHED_WRITES_MAX: usize = 256;

/// An upper bound of the commit timestamp of each key's newest version.
#[derive(Debug, Default)]
pub(super) struct RecentWrites {
    /// The newest write to any key that hashes to each slot. Empty until a write is hashed.
    slots: Vec<Timestamp>,
    /// The newest write that was not hashed.
    unhashed: Timestamp,
}

fn slot_of(table: TableId, key: &[u8]) -> usize {
    (xxh3_64_with_seed(key, u64::from(table.0)) % SLOTS as u64) as usize
}

impl RecentWrites {
    /// Records `writes` with the timestamp `ts`. Unless a snapshot `has_readers`, they are not
    /// worth hashing.
    pub fn record(&mut self, ts: Timestamp, writes: &[RowWrite], has_readers: bool) {
        if !has_readers || writes.len() > HASHED_WRITES_MAX {
            self.unhashed = self.unhashed.max(ts);
            return;
        }
        self.slots.resize(SLOTS, Timestamp(0));
        for write in writes {
            let newest = &mut self.slots[slot_of(write.table, &write.key)];
            *newest = ts.max(*newest);
        }
    }

    pub fn may_have_write_after(&self, table: TableId, key: &[u8], at: Timestamp) -> bool {
        self.unhashed > at || self.slots.get(slot_of(table, key)).is_some_and(|ts| *ts > at)
    }
}
