//! The instance's part in [cold tables](basalt_storage::cold): the tasks that do their disk I/O,
//! and the policies that bound their memory and disk space.
//!
//! | module | contents |
//! |---|---|
//! | [`read`] | waiting for the blocks that a read needs |
//! | [`flush`], [`compaction`] | the two background tasks, which run in short time slices |
//! | `maintenance` | the checks that decide when a flush is due |
//! | [`admission`] | write throttling, the disk space reserve and the size of the cache |
//! | [`spill`] | the task that moves the writes of a large transaction to disk |
//! | [`statistics`] | the statistics of cold tables |
//!
//! Snapshots refer to cold files, so [`replication`](crate::persistence::replication) starts these
//! tasks, and retains, transfers and repairs the files.

pub mod admission;
pub mod compaction;
pub mod flush;
mod maintenance;
pub(crate) mod message;
pub mod page_scan;
pub mod read;
pub mod spill;
pub mod state;
pub mod statistics;
