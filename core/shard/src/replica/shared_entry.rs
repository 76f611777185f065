//! Logs the consecutive two-phase commit steps of a turn as one entry.
//!
//! A distributed transaction needs a `Prepare` and an `End` on each writer. A leader applies each
//! step at once, and adds it to the last entry of its log if that has only such steps and Raft has
//! not output it yet:
//!
//! ```text
//!   steps     End 7   Prepare 9   End 8   │ Write │   End 9   │ end of the turn │   Prepare 10
//!   entries   └─────────── 41 ────────────┘  42        43                            44
//! ```
//! The log thus always matches the store, and a reply that reveals a step waits for its entry like
//! any other.

use basalt_base::LogIndex;
use basalt_consensus::raft::ProposeError;
use basalt_runtime::{Now, WorkKind};
use bytes::Bytes;

use super::{ShardReplica, SharedEntry, TURN_ROWS};
use crate::txn::ShardEntry;

/// The size in bytes above which steps are not joined, because each addition copies the entry.
const SHARED_BYTES_MAX: usize = 8 << 10;

impl ShardReplica {
    /// Like [`ShardReplica::append`], for a `Prepare` or an `End` of `rows` rows and no intents.
    /// The returned index may be that of earlier steps.
    pub(super) fn append_step(
        &mut self,
        now: Now,
        step: Bytes,
        rows: usize,
    ) -> Result<LogIndex, ProposeError> {
        let SharedEntry { index, rows: earlier_rows } = self.shared_entry;
        // The feed identifies a commit by its log index, and compares the writes of an entry with
        // the rows before that entry.
        let may_be_recorded = self.feed.is_recording() || self.last_retention > self.applied;
        let has_room = |entry: &&Bytes| {
            entry.len() + step.len() <= SHARED_BYTES_MAX && earlier_rows + rows <= TURN_ROWS
        };
        let unsent = self.group.node().unsent_last(index).filter(has_room);
        let Some(entry) = unsent.filter(|_| !may_be_recorded) else {
            let index = self.append(now, step)?;
            self.shared_entry = SharedEntry { index, rows };
            return Ok(index);
        };
        basalt_runtime::sometimes!("shard: two-phase commit steps share an entry");
        assert!(self.may_serve(now), "step proposed while the replica may not serve");
        let joined = ShardEntry::append_step(entry, &step);
        self.store.work().add(WorkKind::Code, step.len());
        self.uncommitted.extend_last(joined.len() - entry.len());
        self.group.amend(index, &joined);
        self.shared_entry.rows += rows;
        Ok(index)
    }
}
