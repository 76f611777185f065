//! Rows in memory, their versions and indexes; the write-ahead log; temporary files.

mod bucket_tree;
mod buckets;
mod check;
pub mod disk;
mod dropped_buckets;
mod intents;
pub mod key;
pub mod memory;
mod merge;
#[cfg(test)]
pub(crate) mod model_disk;
pub mod ordered;
mod packed;
mod queue;
mod read_ahead;
mod scan;
pub mod secondary;
pub mod snapshot;
mod sorted_runs;
pub mod store;
#[cfg(test)]
mod store_tests;
pub mod table;
pub mod temporary;
pub mod version;
pub mod wal;

pub use disk::DiskHandle;
pub use memory::{Demand, MemoryUse, Wanted};
pub use ordered::{ALL_KEYS, KeyRange};
pub use packed::SettledRows;
pub use scan::BucketScan;
pub use store::{Hold, Store};
pub use table::{IndexHit, Seen};
pub use temporary::{TemporaryFile, TemporarySpace};
pub use version::AsOf;
