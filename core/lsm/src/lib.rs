//! Log-structured merge (LSM) trees: the files of cold tables.
//!
//! A [`Tree`] maps byte keys to byte values, with one version per key. It consists of immutable
//! sorted files and has no write buffer of its own: the caller writes a batch of changes as a new
//! sorted *run*, and compaction later merges the runs (O'Neil et al., 1996).
//!
//! Reads are synchronous and use only cached blocks. A read that needs another block returns a
//! [`Miss`], which the caller passes to [`FileSpace::load`] before it tries again.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`block`], `filter` | the format of blocks, and Bloom filters |
//! | `cache` | the block cache |
//! | `file`, `space` | sorted files, their lifetime, and reading their blocks from disk |
//! | `writer`, `transfer` | writing a run, and copying a file to another instance |
//! | `tree`, `cursor` | lookups and range scans |
//! | `compaction` | choosing and merging files |
//!
//! # Invariants
//!
//! - A block that is not cached is reported as a miss, never as an absent key.
//! - Every block is verified against a checksum that also covers its file and offset.
//! - A file is removed only after the last reference to it is dropped, so a clone of a tree is a
//!   snapshot.
//! - Compaction never changes the contents of a tree.
//!
//! # Boundaries
//!
//! This crate must not know about rows, timestamps or the log. It does not record which trees
//! exist: the caller stores their [manifests](Tree::write_manifest).

pub mod block;
mod cache;
mod compaction;
mod cursor;
mod file;
mod filter;
mod space;
#[cfg(test)]
mod tests;
mod transfer;
mod tree;
mod writer;

pub use cache::Pins;
pub use compaction::{Compaction, Merge};
pub use cursor::{Cursor, Entry, ScanOptions};
pub use file::{Access, Archive, COLD_DIR, Counters, FileName, Miss, SortedFile};
pub use space::{Disk, DiskFuture, FileSpace, LsmError, Options};
pub use transfer::FileReceiver;
pub use tree::{Tree, TreeKind, VERSION_BYTES};
pub use writer::RunWriter;
