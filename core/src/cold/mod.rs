//! The instance's part in [cold tables](basalt_storage::cold): the tasks that do their disk I/O, and
//! the policies that bound their memory and disk space.
//!
//! | module | contents |
//! |---|---|
//! | [`read`] | waiting for the blocks that a read needs |
//! | [`maintenance`] | starting the background work that is due |
//! | [`flush`], [`compaction`] | the two background tasks, which run in short time slices |
//! | [`admission`] | write throttling, the disk space reserve and the size of the cache |
//! | [`spill`] | the task that moves the writes of a large transaction to disk |
//! | [`snapshot_files`], [`transfer`] | the files that snapshots refer to, and sending them |
//! | [`repair`] | replacing damaged files with the leader's |
//! | [`state`], [`statistics`], [`message`] | shared state, statistics, and requests between replicas |

pub mod admission;
pub mod compaction;
pub mod flush;
pub mod page_scan;
pub mod read;
pub mod spill;
pub mod statistics;
