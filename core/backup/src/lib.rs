//! Backups: the archive format, and the jobs that write, check and restore an archive.
//!
//! A cluster offers its contents as one *stream*: its catalog, then its rows interleaved with the
//! transactions that commit while they are read, and then every later transaction. A backup stores
//! that stream, and a restore passes it to an empty cluster, up to a chosen time.
//!
//! ```text
//!   cluster ── Read ──► back_up ──► object store ──► restore ── Apply ──► empty cluster
//!      ▲                   │
//!      └──── Confirm ──────┘  once the object is durable
//! ```
//!
//! The rows of sharded tables bypass the stream. Between two of its batches, a backup stores a
//! *round* of them from all replica sets at once, and a restore loads the round in the same way.
//!
//! A job only coordinates. *Tasks* carry all data, one object each, and run in the processes of the
//! instances if those can reach the store. Otherwise they run in the job's process.
//!
//! | module | contents |
//! |---|---|
//! | [`protocol`] | the requests to a cluster |
//! | [`environment`] | the cluster connection and the object store, which the caller provides |
//! | [`archive`] | the objects of a backup; listing, verifying and deleting backups |
//! | [`backup`], [`restore`] | the two jobs |
//! | `compression` | the LZ4 block within an object |
//! | [`offline`] | a backup whose stream does not come from a running cluster |
//! | [`tasks`] | the transfer of one object |
//! | [`worker`] | the execution of tasks on behalf of an instance |
//!
//! # Invariants
//!
//! - Objects are never modified. All state of a backup is in the object store, and all state of a
//!   restore is in the target cluster, so a job can be killed at any time and started again.
//! - A restore writes nothing until it has verified every object that it needs.
//!
//! # Boundaries
//!
//! This crate does no I/O and has no clock. It does not know the contents of the stream.

pub mod archive;
pub mod backup;
mod compression;
pub mod environment;
pub mod offline;
pub mod protocol;
pub mod restore;
pub mod tasks;
pub mod worker;
