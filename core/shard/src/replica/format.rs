//! The format of a replica set, which changes through its own log.
//!
//! Replicas learn of a finalized upgrade from the ring at different times. A rule for applying
//! entries must therefore depend on this format, which is the same on all replicas at each index.

use basalt_base::format::FormatVersion;
use basalt_consensus::raft::ProposeError;
use basalt_runtime::Now;

use super::ShardReplica;
use crate::txn::ShardEntry;

impl ShardReplica {
    /// Returns the format under which the next entry is applied, including on a leader that has
    /// applied uncommitted entries.
    pub fn format(&self) -> FormatVersion {
        self.formats.at(self.speculated)
    }

    /// Returns the format as of the index `applied`.
    pub fn applied_format(&self) -> FormatVersion {
        self.formats.at(self.applied)
    }

    /// Proposes the entry that switches the replica set to the newer `format`, and applies it
    /// speculatively.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn switch_format(&mut self, now: Now, format: FormatVersion) -> Result<(), ProposeError> {
        let index = self.append(now, ShardEntry::Format(format).encode())?;
        self.formats.switch(index, format);
        Ok(())
    }
}
