//! Raft snapshots of a group's rows, taken without blocking writes.
//!
//! [`SnapshotScan`] reads the tables in slices of a bounded number of keys. It sees every row as of
//! one timestamp and log index, and pins these versions against garbage collection. Its output is a
//! series of checksummed chunks, which [`SnapshotLoad`] restores into an empty store. On disk, the
//! chunks form one [`file`]. Between instances, they are sent one at a time.
//!
//! ```text
//!   scan:  ─ slice ─┬─ slice ─┬─ slice ─┐        writes between slices are invisible, because
//!                 chunk 1   chunk 2   chunk 3     their timestamp or log index is later
//!   file:  meta │ chunk 1 │ chunk 2 │ chunk 3 │ footer
//! ```
//!
//! The intents of a large transaction that is undecided at the snapshot's index precede the rows. A
//! snapshot cannot always wait for the decision, which needs a quorum and the primary participant.
//!
//! If a table or bucket is dropped during the scan, its rows are retained for the scan. Replaying
//! the log after the snapshot's index repeats the drop.

pub mod chunk;
pub mod file;
mod load;
mod scan;
#[cfg(test)]
mod tests;

pub use chunk::SnapshotMeta;
pub use file::{ChunkPosition, SNAPSHOT_DIR, SnapshotReader, SnapshotWriter};
pub use load::SnapshotLoad;
pub use scan::{ScanStep, SliceLimits, SnapshotScan};

use basalt_base::codec::CodecError;
use basalt_runtime::DiskError;

/// An error that makes a snapshot unusable. Another snapshot, local or from a peer, may still work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    #[error("the snapshot is corrupt: {0}")]
    Corrupt(String),
    #[error("the snapshot was written by a newer version ({0})")]
    NewerVersion(CodecError),
    #[error("the snapshot cannot be read or written: {}", .0.message)]
    Disk(DiskError),
    /// The snapshot is intact, but needs more memory than the reader has.
    #[error("the rows of the snapshot do not fit in memory")]
    TooLarge,
}

impl From<DiskError> for SnapshotError {
    fn from(error: DiskError) -> SnapshotError {
        SnapshotError::Disk(error)
    }
}

impl From<CodecError> for SnapshotError {
    fn from(error: CodecError) -> SnapshotError {
        match error {
            CodecError::NewerVersion { .. } => SnapshotError::NewerVersion(error),
            other => SnapshotError::Corrupt(other.to_string()),
        }
    }
}
