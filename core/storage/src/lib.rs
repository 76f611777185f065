//! Storage: in-memory MVCC tables and indexes, snapshots, the write-ahead log and spill files.

mod btree;
mod buckets;
mod deque;
pub mod disk;
mod dropped_buckets;
mod intents;
pub mod key;
mod merge_iter;
#[cfg(any(test, feature = "testing"))]
pub mod model_disk;
mod mvcc_tree;
pub mod ordered_map;
mod read_ahead;
mod scan;
pub mod secondary;
pub mod snapshot;
mod sorted_runs;
pub mod spill;
pub mod store;
#[cfg(test)]
mod store_tests;
pub mod table;
mod verify;
pub mod version;
pub mod wal;

pub use btree::AllVisibleRows;
pub use disk::DiskHandle;
pub use ordered_map::{ALL_KEYS, KeyRange};
pub use scan::BucketScan;
pub use spill::{SpillFile, SpillSpace};
pub use store::{GcPin, Store};
pub use table::{IndexHit, VisibleVersion};
pub use version::AsOf;
