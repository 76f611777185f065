//! Storage: MVCC tables in memory and on disk, snapshots, the write-ahead log and spill files.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`store`], [`table`] | the MVCC store of one Raft group, and its tables |
//! | `mvcc_tree`, [`version`], `scan` | row versions and visibility within one bucket |
//! | [`version_log`] | the versions that garbage collection has removed, for reads of the past |
//! | `btree`, [`inline_key`] | the B+trees that hold the newest row versions and index entries |
//! | `bucket_trees` | the buckets of a table |
//! | [`secondary`], `index_tree` | secondary indexes, and the primary keys of all buckets in order |
//! | `row_fetcher` | the lookup of the rows that index entries point to |
//! | [`posting_lists`], [`term_search`] | the entries of inverted indexes, and their search |
//! | [`cold`] | tables whose rows are on disk |
//! | `detached_bucket` | the rows of a migrated bucket, until they are freed |
//! | `intents`, `deferred_writes` | the provisional rows of large transactions, in memory and on disk |
//! | `growth` | estimates of the memory that the result of a transaction needs |
//! | [`wal`] | the write-ahead log and its recovery |
//! | [`snapshot`], `dropped_buckets` | Raft snapshots, taken without blocking writes |
//! | [`spill`] | temporary files for operators that exceed their memory budget |
//! | [`disk`], `read_ahead` | submission of disk operations |
//! | `deque`, [`ordered_map`], `sorted_runs`, `table_map` | supporting data structures |
//! | `row_changes` | comparison of row versions, for validation and locking |
//! | `verify`, `model_disk` | consistency checks and a crash model, for tests |
//!
//! # Invariants
//!
//! - Stores that have applied the same log entries have the same contents, except for uncollected
//!   garbage.
//! - Every version records the index of its log entry, so uncommitted versions can be rolled back.
//! - Garbage collection never frees a version that a pinned reader can see.
//! - A WAL record is reported as durable only after its batch has been synced.
//! - WAL batches, snapshot chunks and spill blocks are checksummed.
//!
//! # Boundaries
//!
//! This crate must not know about the Raft protocol, SQL statements or other instances. It accesses
//! files only by submitting disk operations to the host.

mod btree;
mod bucket_trees;
mod changed_keys;
pub mod cold;
mod deferred_writes;
mod deque;
mod detached_bucket;
pub mod disk;
mod dropped_buckets;
mod growth;
mod index_tree;
pub mod inline_key;
mod intents;
mod key_directory;
#[cfg(any(test, feature = "testing"))]
pub mod model_disk;
mod mvcc_tree;
pub mod ordered_map;
pub mod posting_lists;
mod read_ahead;
mod row_changes;
mod row_fetcher;
mod scan;
pub mod secondary;
mod shared_rows;
pub mod snapshot;
pub mod sorted_runs;
pub mod spill;
pub mod store;
#[cfg(test)]
mod store_tests;
pub mod table;
mod table_map;
pub mod term_search;
mod verify;
pub mod version;
pub mod version_log;
pub mod wal;

pub use basalt_lsm as lsm;
pub use btree::{AllVisibleRows, prefetch};
pub use bucket_trees::SparseBuckets;
pub use changed_keys::{ChangeTracker, ChangedKey, TrackedRows};
pub use disk::DiskHandle;
pub use key_directory::DIRECTORY_INDEX;
pub use ordered_map::{ALL_KEYS, KeyRange};
pub use row_changes::UniqueKeyChanges;
pub use scan::BucketScan;
pub use spill::{SpillFile, SpillLimit, SpillSpace};
pub use store::{GcPin, Store};
pub use table::{Fetch, IndexHit, VisibleVersion};
pub use version::AsOf;
