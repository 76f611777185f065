//! Cold tables (`USING VINYL`), whose rows are on disk.
//!
//! A cold table is an ordinary in-memory table, the *write buffer*, on top of [LSM
//! trees](basalt_lsm) that hold one version per key: the state as of the last flush.
//!
//! ```text
//!   write buffer    key 7: (ts 90) (ts 70)     key 9: (ts 80, deleted)     versions, undo, intents
//!   ─────────────── flushed up to ts 60 ───────────────────────────────
//!   files           rows: bucket, key → row    one tree per index: columns, key → bucket
//! ```
//!
//! **Reads** take the buffer's version that is visible to them, and otherwise the row in the files.
//! They use only cached blocks, and return a [`ColdWait`] if they need others.
//!
//! **Writes** go to the buffer and never wait for the disk. A write does not need the row that it
//! replaces. If that row is cached, it is copied to the buffer as the key's oldest version, which
//! spares validation and the next flush a disk read.
//!
//! **A [`Flush`]** writes the state as of a *horizon*, which is committed and not after the
//! snapshot of any reader, so the new files are valid for all of them. It compares each row with
//! the one that it replaces to derive the changes of the indexes, and then evicts the flushed
//! versions.
//!
//! **A long-running reader** would hold back the horizon until the buffer is full. The flush stops
//! exactly at its snapshot first, so the resulting files *are* that snapshot. When later flushes
//! pass it, the reader keeps those files, which costs disk space instead of memory. The versions
//! that validation would compare are then gone, so its reads of the table count as outdated.
//!
//! **A transaction that is larger than memory** has its buffered writes [spilled](Spill) to private
//! files on the leader. Its commit logs them as intents, which replicas flush to a copy of the
//! table's files that the `staging` module keeps invisible until the decision.
//!
//! **Recovery** needs no log or manifest file of its own. A Raft snapshot holds the manifests of
//! the trees and the buffered rows, and keeps its files from being removed. The flushes and
//! compactions after the snapshot are simply repeated.

mod buffer;
mod files;
mod flush;
mod index_build;
mod maintenance;
mod read;
mod spill;
mod spilled_writes;
mod staging;
mod verify;

pub(crate) use files::ColdTable;
pub use flush::{Eviction, Flush, FlushHorizon};
pub use index_build::IndexBuildStep;
pub use maintenance::{ColdUsage, TreeCompaction};
pub use read::{ColdEntry, ColdError, ColdReader, ColdRow, ColdWait, NotCached, RowScan, ScanPlan};
pub use spill::{Spill, SpillWork};
pub use spilled_writes::{OwnVersion, SpilledRows, SpilledVersion, SpilledWrites};
