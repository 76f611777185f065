//! The catalog fence, by which a catalog version reaches every later leader of a replica set, even
//! one that is cut off from the ring.

use basalt_base::{CatalogVersion, LogIndex};
use basalt_consensus::raft::ProposeError;
use basalt_runtime::Now;

use super::ShardReplica;
use crate::txn::ShardEntry;

impl ShardReplica {
    /// Proposes the entry that raises [`ShardReplica::catalog_fence`] to `version`, applies it
    /// speculatively, and returns its index.
    ///
    /// # Errors
    /// Fails without any effect if this replica is not the leader.
    pub fn fence_catalog(
        &mut self,
        now: Now,
        version: CatalogVersion,
    ) -> Result<LogIndex, ProposeError> {
        let index = self.append(now, ShardEntry::CatalogFence(version).encode())?;
        self.catalog_fence = self.catalog_fence.max(version);
        Ok(index)
    }
}
